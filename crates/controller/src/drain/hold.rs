//! Why a node keeps a role that it is no longer selected for: its gateway ports cannot move, or
//! [`super::guard`] holds it. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, ALLOW_LEAVING_CHASSIS, ALLOW_LEAVING_GATEWAY, FORCE_DRAIN_ANNOTATION,
};
use ovn_chassis_api::{HoldReason, MAX_LISTED_PORTS, Role, RoleHold};

use super::guard::{Cause, Verdict, list_hosted};
use crate::gateway::cloud::AssessedNode;
use crate::gateway::plan::successors::{MovePlan, format_waiting};

/// Why a gateway cannot give up its role now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// These ports would be left without a gateway. Empty while the ports are unknown.
    LastGateway(Vec<String>),
    /// The ports are unknown, because the node's system-id is.
    Unidentified,
    /// These ports can only move to these chassis, which are busy.
    Successors(Vec<String>, BTreeSet<SystemId>),
}

/// Holds a gateway whose ports cannot move to another one now. `ports` is `None` while they are
/// unknown, and `busy` are the chassis that cannot take over any.
pub fn check_evacuation(
    ports: Option<MovePlan>,
    may_strand_ports: bool,
    busy: &BTreeSet<&SystemId>,
) -> Option<Hold> {
    let Some(ports) = ports else {
        return (!may_strand_ports).then(|| Hold::LastGateway(Vec::new()));
    };
    let stranded = ports.stranded_names();
    if !stranded.is_empty() && !may_strand_ports {
        return Some(Hold::LastGateway(stranded));
    }
    check_successors(&ports, busy)
}

/// Holds a gateway if some of its ports have only `busy` successors.
pub fn check_successors(ports: &MovePlan, busy: &BTreeSet<&SystemId>) -> Option<Hold> {
    let mut blocked_ports = Vec::new();
    let mut awaited = BTreeSet::new();
    for (port, successors) in &ports.successors {
        if successors.iter().all(|id| busy.contains(id)) {
            blocked_ports.push(port.clone());
            awaited.extend(successors.iter().cloned());
        }
    }

    if blocked_ports.is_empty() {
        return None;
    }
    Some(Hold::Successors(blocked_ports, awaited))
}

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
        Hold::Unidentified => {
            let message = format!(
                "its gateway ports cannot be moved, because its system-id is not accepted or has \
                 changed; correct that, or set the annotation {FORCE_DRAIN_ANNOTATION}=true on the \
                 Node to drain it without moving them"
            );
            (HoldReason::LastGateway, message, &Vec::new())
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

/// Explains why the guard holds a node, if it does.
pub fn explain_verdict(verdict: Verdict, node: &AssessedNode) -> Option<RoleHold> {
    let (cause, correction) = match verdict.cause? {
        Cause::SelectorEdit => (
            "an edited selector no longer matches this node",
            "Correct spec.nodeSelector or spec.gateway.nodeSelector, or label the node",
        ),
        Cause::MassDeparture => (
            "several nodes in use lost their labels within an hour",
            "Restore the labels",
        ),
    };
    let hosted = list_hosted(node);
    let usage = if verdict.role == Role::Gateway || hosted.is_empty() {
        "is a gateway".to_owned()
    } else {
        format!("hosts {}", hosted.join(" and "))
    };
    let role = match node.selected_role() {
        Role::None => ALLOW_LEAVING_CHASSIS,
        _ => ALLOW_LEAVING_GATEWAY,
    };

    let message = format!(
        "{cause}. It stays because it {usage}. {correction}, or confirm with: kubectl annotate \
         --overwrite node {} {ALLOW_LEAVING_ANNOTATION}={role}",
        node.name()
    );
    Some(RoleHold {
        reason: HoldReason::DepartureHeld,
        message,
        ports: Vec::new(),
    })
}
