//! Explains why a node keeps a role that it is no longer selected for. Either its gateway ports
//! cannot move, or [`super::guard`] requires a confirmation. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, ALLOW_LEAVING_CHASSIS, ALLOW_LEAVING_GATEWAY, FORCE_DRAIN_ANNOTATION,
};
use ovn_chassis_api::{BlockedRemoval, BlockedRemovalReason, MAX_LISTED_PORTS, Role};

use super::guard::{AllowedRole, Cause, list_hosted};
use crate::gateway::cloud::AssessedNode;
use crate::gateway::plan::successors::{MovePlan, format_waiting};

/// Why a gateway cannot give up its role now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These ports would be left without a gateway. Empty while the ports are unknown.
    LastGateway(Vec<String>),
    /// The ports are unknown, because the node's system-id is not accepted or has changed.
    UnknownSystemId,
    /// These ports can only move to these chassis, which are busy.
    BusySuccessors(Vec<String>, BTreeSet<SystemId>),
}

/// Returns why the ports of a gateway cannot move now, or `None` if they can. `ports` is `None`
/// while they are unknown, and `busy` are the chassis that cannot take over any.
pub fn check_gateway_removal(
    ports: Option<MovePlan>,
    may_lack_successor: bool,
    busy: &BTreeSet<&SystemId>,
) -> Option<Obstacle> {
    let Some(ports) = ports else {
        return (!may_lack_successor).then(|| Obstacle::LastGateway(Vec::new()));
    };
    let without_successor = ports.ports_without_successor();
    if !without_successor.is_empty() && !may_lack_successor {
        return Some(Obstacle::LastGateway(without_successor));
    }
    check_successors(&ports, busy)
}

/// Returns an obstacle if some of the ports have only `busy` successors.
pub fn check_successors(ports: &MovePlan, busy: &BTreeSet<&SystemId>) -> Option<Obstacle> {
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
    Some(Obstacle::BusySuccessors(blocked_ports, awaited))
}

/// Explains why the ports of a gateway cannot move.
pub fn explain_obstacle(obstacle: &Obstacle) -> BlockedRemoval {
    let (reason, message, ports) = match obstacle {
        Obstacle::LastGateway(ports) => {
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
                "{problem}; add a working gateway to them. To disconnect them, use ovn-chassis \
                 drain --force, or set spec.drain.lastGateway to Proceed"
            );
            (BlockedRemovalReason::LastGateway, message, ports)
        }
        Obstacle::UnknownSystemId => {
            let message = format!(
                "its gateway ports cannot be moved, because its system-id is not accepted or has \
                 changed; correct that, or set the annotation {FORCE_DRAIN_ANNOTATION}=true on the \
                 Node to drain it without moving them"
            );
            (BlockedRemovalReason::LastGateway, message, &Vec::new())
        }
        Obstacle::BusySuccessors(ports, successors) => {
            let waiting = format_waiting(ports, successors);
            let message = format!("waiting until other chassis have taken over {waiting}");
            (BlockedRemovalReason::SuccessorBusy, message, ports)
        }
    };
    BlockedRemoval {
        reason,
        message,
        ports: ports.iter().take(MAX_LISTED_PORTS).cloned().collect(),
    }
}

/// Explains why the removal of a node's role needs a confirmation. Returns `None` if it does not.
pub fn explain_missing_confirmation(
    allowed: AllowedRole,
    node: &AssessedNode,
) -> Option<BlockedRemoval> {
    let (cause, correction) = match allowed.cause? {
        Cause::SelectorEdit => (
            "an edited selector no longer matches this node",
            "Correct spec.nodeSelector or spec.gateway.nodeSelector, or label the node",
        ),
        Cause::MassRemoval => (
            "several nodes in use lost their labels within an hour",
            "Restore the labels",
        ),
    };
    let hosted = list_hosted(node);
    let usage = if allowed.role == Role::Gateway || hosted.is_empty() {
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
    Some(BlockedRemoval {
        reason: BlockedRemovalReason::RemovalBlocked,
        message,
        ports: Vec::new(),
    })
}
