//! Tells the preStop hook of a node whether to keep waiting. Pure.
//!
//! The ports of a gateway move like those of any parked or drained node. Its hook waits only while
//! that move can still succeed. The hook of any node also waits for the moves of others, because
//! the node would send to the old gateway until its next pod runs.

use std::time::Duration;

use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::{
    MAX_STATUS_STRING_LENGTH, MoveState, NodePhase, Role, StopRequest, StopResponse,
};

use super::cloud::{AssessedNode, Cloud};
use super::moves::decision::Decision;
use super::moves::ports::PortStatus;
use super::moves::preconditions::BatchReadiness;
use super::plan::failed_successors::find_failure;
use super::plan::successors::MovePlan;
use super::wait::{POLL_INTERVAL, Requeue};

/// The state of the move that a hook waits for.
pub struct Input<'a> {
    pub has_gateway_rows: bool,
    pub decision: &'a Decision,
    pub is_northd_down: bool,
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
pub fn respond(
    cloud: &impl Cloud,
    node: &AssessedNode,
    current: &Input<'_>,
    requeue: &mut Requeue,
) -> Option<StopResponse> {
    let request = node.chassis_node.stop_request()?;
    let stored = node.chassis_node.stop_response();
    let mut response = stored.cloned().unwrap_or_default();
    if response.allowed {
        return Some(response);
    }

    // The kubelet would kill the hook before it has saved the flows.
    let is_late = node.health.time_until_stop == Some(Duration::ZERO);
    let advice = match advise(node, current) {
        Advice::Stop(_) if !is_late && would_miss_a_move(cloud, node, current) => Advice::Wait,
        Advice::Wait | Advice::Unknown(_) if is_late => {
            Advice::Stop(Some("the pod's grace period is about to end".to_owned()))
        }
        advice => advice,
    };
    // Neither that time nor the end of another node's move triggers a reconcile.
    requeue.within(node.health.is_current().then_some(POLL_INTERVAL));

    let message = match advice {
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

/// Whether the node follows the Southbound database, and ports are moving. A gateway's own move is
/// left to [`advise`].
fn would_miss_a_move(cloud: &impl Cloud, node: &AssessedNode, current: &Input<'_>) -> bool {
    let is_moving = |other: &AssessedNode| {
        let is_own = other.name() == node.name() && node.health.stop.is_some();
        let state = other.chassis_node.lifecycle().placement.port_move;
        state == Some(MoveState::Running) && !is_own
    };
    node.health.follows_southbound()
        && !current.is_northd_down
        && cloud.nodes().iter().any(is_moving)
}

fn advise(node: &AssessedNode, current: &Input<'_>) -> Advice {
    let chassis_node = &node.chassis_node;
    let request = chassis_node.stop_request();
    if !current.has_gateway_rows || !request.is_some_and(StopRequest::moves_ports) {
        return Advice::Stop(None);
    }
    if !node.health.is_current() {
        return Advice::Unknown(node.health.problem().unwrap_or_default().to_owned());
    }
    if let Some(failure) = &chassis_node.lifecycle().failure {
        return Advice::Stop(Some(format!("Job {} has failed", failure.job)));
    }
    // That may be over in a moment, as in a Raft election.
    if let Some(error) = &current.decision.error {
        return Advice::Unknown(error.clone());
    }
    if let BatchReadiness::Blocked(obstacle) = &current.decision.readiness {
        return Advice::Stop(Some(obstacle.clone()));
    }
    if current.is_northd_down {
        let obstacle = "ovn-northd does not process the new priorities";
        return Advice::Stop(Some(obstacle.to_owned()));
    }

    // No new pod will come, so only this agent can still remove the gateway flag.
    let leaves = chassis_node.spec.role == Role::None;
    match (chassis_node.phase(), &current.decision.plan) {
        (NodePhase::Pending | NodePhase::Active | NodePhase::Returning, _) => {
            Advice::Unknown("the move has not started".to_owned())
        }
        (NodePhase::MovingTraffic | NodePhase::Parked, Some(plan)) => {
            match advise_on_move(node, plan, current.decision) {
                Advice::Stop(None) if leaves => Advice::Wait,
                advice => advice,
            }
        }
        (NodePhase::ClearingFlag, _) if leaves && chassis_node.has_gateway_flag() => Advice::Wait,
        _ => Advice::Stop(None),
    }
}

fn advise_on_move(node: &AssessedNode, plan: &MovePlan, decision: &Decision) -> Advice {
    // A drain keeps waiting for ports without a working successor, but a hook does not.
    let failures = &decision.failed_successors;
    let successors = plan.bound.iter().flat_map(|port| plan.successors.get(port));
    let mut successors = successors.flatten();
    let is_moving = match decision.progress.status {
        PortStatus::Bound => successors.any(|id| find_failure(failures, id).is_none()),
        status => status != PortStatus::Vacated,
    };

    // The return of another gateway also takes ports from this one, and then their last
    // connections.
    let has_transfers = !node.chassis_node.lifecycle().transfers.is_empty();

    if is_moving || decision.transfers.is_some() || has_transfers {
        Advice::Wait
    } else if !plan.without_successor.is_empty() {
        Advice::Stop(Some(plan.format_without_successor()))
    } else if !plan.bound.is_empty() {
        Advice::Stop(failures.first().map(|failure| failure.message.clone()))
    } else {
        Advice::Stop(None)
    }
}
