//! Tells the preStop hook of a gateway whether to keep waiting for its ports. Pure.
//!
//! The ports move like those of any parked or drained node. The hook waits only while that move can
//! still succeed.

use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::{MAX_STATUS_STRING_LENGTH, NodePhase, PlacementStatus, Role, StopResponse};

use super::cloud::AssessedNode;
use super::port_move::PortStatus;
use super::successors::FailoverPlan;
use super::undo::find_failure;

/// The state of the move that a hook waits for.
pub struct Move<'a> {
    /// The placement that is about to be stored.
    pub status: &'a PlacementStatus,
    pub plan: Option<&'a FailoverPlan>,
    pub ports: PortStatus,
    pub is_transferring: bool,
    /// Why no port can move, if that is likely to last.
    pub obstacle: Option<&'a str>,
    /// Why the databases cannot be read. That may be over in a moment, as in a Raft election.
    pub error: Option<&'a str>,
}

/// What the hook should do.
enum Advice {
    Wait,
    /// It gets no answer for now, so its own timeout decides. The text gives the cause.
    Unknown(String),
    /// The text says why ports stay, if any do.
    Stop(Option<String>),
}

/// Returns the new value of `status.lifecycle.stopResponse`. A stop that was allowed stays allowed.
pub fn respond(node: &AssessedNode, current: &Move<'_>) -> Option<StopResponse> {
    let request = node.chassis_node.stop_request()?;
    let stored = node.chassis_node.stop_response();
    let mut response = stored.cloned().unwrap_or_default();
    if response.allowed {
        return Some(response);
    }

    let message = match advise(node, current) {
        Advice::Wait => {
            response.observed_generation = request.generation;
            None
        }
        Advice::Unknown(cause) => Some(cause),
        Advice::Stop(cause) => {
            response.allowed = true;
            cause
        }
    };
    response.id = request.id;
    response.message = message.map(|text| truncate_text(&text, MAX_STATUS_STRING_LENGTH));
    Some(response)
}

fn advise(node: &AssessedNode, current: &Move<'_>) -> Advice {
    let chassis_node = &node.chassis_node;
    if !current.status.has_gateway_rows {
        return Advice::Stop(None);
    }
    if !node.health.is_current() {
        return Advice::Unknown(node.health.problem().unwrap_or_default().to_owned());
    }
    if let Some(failure) = &chassis_node.lifecycle().failure {
        return Advice::Stop(Some(format!("Job {} has failed", failure.job)));
    }
    if let Some(error) = current.error {
        return Advice::Unknown(error.to_owned());
    }
    if let Some(obstacle) = current.obstacle {
        return Advice::Stop(Some(obstacle.to_owned()));
    }

    // No new pod will come, so only this agent can still remove the gateway flag.
    let leaves = chassis_node.spec.role == Role::None;
    match (chassis_node.phase(), current.plan) {
        (NodePhase::Pending | NodePhase::Active | NodePhase::Returning, _) => {
            Advice::Unknown("the move has not started".to_owned())
        }
        (NodePhase::MovingTraffic | NodePhase::Parked, Some(plan)) => {
            match advise_on_move(plan, current) {
                Advice::Stop(None) if leaves => Advice::Wait,
                advice => advice,
            }
        }
        (NodePhase::ClearingFlag, _) if leaves => Advice::Wait,
        _ => Advice::Stop(None),
    }
}

fn advise_on_move(plan: &FailoverPlan, current: &Move<'_>) -> Advice {
    // A drain keeps waiting for ports without a working successor, but a hook does not.
    let failures = &current.status.failed_successors;
    let successors = plan.bound.iter().flat_map(|port| plan.successors.get(port));
    let mut successors = successors.flatten();
    let is_moving = match current.ports {
        PortStatus::Bound => successors.any(|id| find_failure(failures, id).is_none()),
        status => status != PortStatus::Vacated,
    };

    if is_moving || current.is_transferring {
        Advice::Wait
    } else if !plan.stranded.is_empty() {
        Advice::Stop(Some(plan.format_stranded()))
    } else if !plan.bound.is_empty() {
        Advice::Stop(failures.first().map(|failure| failure.message.clone()))
    } else {
        Advice::Stop(None)
    }
}
