//! Words `spec.hold`: why a node keeps a role that it is no longer selected for. Pure.

use super::budget::Hold;
use super::guard::{Cause, Verdict};
use crate::api::{HoldReason, MAX_LISTED_PORTS, OVNChassisNode, Role, RoleHold};
use crate::controller::gateway::successors::format_waiting;
use crate::model::lists::{format_count, format_name_list};
use crate::model::names::{ALLOW_LEAVING_ANNOTATION, ALLOW_LEAVING_CHASSIS, ALLOW_LEAVING_GATEWAY};

/// Explains why the ports of a gateway cannot move.
pub fn explain_hold(hold: &Hold) -> RoleHold {
    let (reason, message, ports) = match hold {
        Hold::LastGateway(ports) => {
            let problem = if ports.is_empty() {
                "whether ports would be left without a gateway is not known until both databases \
                 can be read"
                    .to_owned()
            } else {
                let number = format_count(ports.len(), "port");
                format!(
                    "{number} would be left without a gateway: {}",
                    format_name_list(ports)
                )
            };
            let message = format!(
                "{problem}; add a gateway to them, or set spec.drain.lastGateway to Proceed"
            );
            (HoldReason::LastGateway, message, ports)
        }
        Hold::Successors(ports, successors) => {
            let waiting = format_waiting(ports, successors);
            let message = format!("waiting until other chassis have taken over {waiting}");
            (HoldReason::SuccessorBusy, message, ports)
        }
    };
    RoleHold {
        reason,
        message,
        ports: ports.iter().take(MAX_LISTED_PORTS).cloned().collect(),
    }
}

/// Explains why the guard holds a node, if it does. `selected` is the role that it should have.
pub fn explain_verdict(
    verdict: Verdict,
    node: &OVNChassisNode,
    selected: Role,
) -> Option<RoleHold> {
    let (cause, correction) = match verdict.cause? {
        Cause::SelectorEdit => (
            "an edited selector no longer matches this node",
            "Correct the selector or label the node",
        ),
        Cause::MassDeparture => (
            "several nodes in use lost their labels within an hour",
            "Restore the labels",
        ),
    };
    let usage = match verdict.role {
        Role::Gateway => "is a gateway".to_owned(),
        _ => format!("hosts {}", describe_workloads(node)),
    };
    let role = match selected {
        Role::None => ALLOW_LEAVING_CHASSIS,
        _ => ALLOW_LEAVING_GATEWAY,
    };

    let message = format!(
        "{cause}. It stays because it {usage}. {correction}, or confirm with: kubectl annotate \
         --overwrite node {} {ALLOW_LEAVING_ANNOTATION}={role}",
        node.spec.node_name
    );
    Some(RoleHold {
        reason: HoldReason::DepartureHeld,
        message,
        ports: Vec::new(),
    })
}

fn describe_workloads(node: &OVNChassisNode) -> String {
    let status = node.status.iter();
    let items = Vec::from_iter(status.flat_map(|status| status.describe_workloads()));
    if items.is_empty() {
        return "an unknown number of virtual machines".to_owned();
    }
    items.join(" and ")
}
