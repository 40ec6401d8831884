//! Builds `status.lifecycle` and the events of a node: why it is in its phase, and what the user
//! has to do. Pure.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::runtime::events::Event;
use ovn_chassis_api::NodePhase::{self, *};
use ovn_chassis_api::conditions::node::APPLIED;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::lists::{format_count, truncate_text};
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{
    DrainFailure, Lifecycle, MAX_LISTED_PORTS, MAX_STATUS_STRING_LENGTH, OVNChassisNode,
    StopResponse, TransferSummary,
};
use ovn_chassis_ovn::northbound::priority::ORIGINAL_PRIORITY_KEY;
use ovn_chassis_runtime::k8s::events::{normal, warning};
use ovn_chassis_runtime::ops::format_error_chain;

use super::messages::{self, PhaseExplanation, format_last_error, format_list, join};
use super::observation::ObservedNode;
use super::state::NodeState;
use crate::gateway::plan::successors::MovePlan;

/// The maximum length of an agent's condition when it is quoted in a failure message.
const MAX_CONDITION_BYTES: usize = 1024;

/// The reason of the event that lists the ports which a drain leaves without a gateway.
pub const PORTS_WITHOUT_GATEWAY: &str = "PortsWithoutGateway";

/// What to store and publish when a node enters a phase.
pub struct Transition {
    pub lifecycle: Lifecycle,
    pub events: Vec<Event>,
}

/// Truncates a report to the limits of the CRD, and unsets an empty message.
pub fn truncate(mut lifecycle: Lifecycle) -> Lifecycle {
    lifecycle.ports.truncate(MAX_LISTED_PORTS);
    lifecycle.message = lifecycle.message.and_then(|text| bounded_text(&text));
    lifecycle
}

fn bounded_text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| truncate_text(text, MAX_STATUS_STRING_LENGTH))
}

/// Builds the transition to the phase `next`. `pins` lists the objects pinned to the chassis.
pub fn entering(observed: &ObservedNode, next: NodePhase, pins: &[String]) -> Transition {
    let name = &observed.name;
    let previous = observed.chassis_node.lifecycle();

    let mut events = Vec::new();
    let mut lifecycle = Lifecycle {
        phase: Some(next),
        last_transition_time: Some(Time(observed.now)),
        reason: Some(messages::default_reason(next, observed).as_str().to_owned()),
        message: None,
        remaining_bindings: None,
        gateway_evacuated: next == Evacuated
            || (previous.gateway_evacuated && next.is_shutting_down()),
        placement: observed.placement.status.clone(),
        ..previous.clone()
    };

    if let Some(plan) = plan_lacking_successors(observed, next) {
        let note = format!("draining node {name}: {}", plan.format_without_successor());
        events.push(warning(PORTS_WITHOUT_GATEWAY, &note));
        lifecycle.ports.extend(plan.ports_without_successor());
        lifecycle.ports.sort();
        lifecycle.ports.dedup();
    }

    match next {
        MovingTraffic | Parked => lifecycle.ports.clear(),
        Pending | Active | Returning => {
            lifecycle.ports.clear();
            if observed.phase == Returning {
                let note = format!("restored the gateway priority of node {name}");
                events.push(normal("GatewayPriorityRestored", &note));
            }
        }
        RemovingRows if observed.phase == ClearingFlag && !observed.facts.is_applied => {
            let note = format!(
                "node {name} is leaving and its agent does not respond: the drain continues \
                 without it"
            );
            events.push(warning("AgentUnresponsive", &note));
        }
        Evacuated => {
            let without_successor = format_count(lifecycle.ports.len(), "port");
            let without_successor = format!("{without_successor} without a working gateway now");
            let without_successor = format_list(&without_successor, &lifecycle.ports);
            let pinned = format_count(pins.len(), "object");
            let pinned = format_list(&format!("{pinned} pinned to it and left unchanged"), pins);
            lifecycle.message = Some(join(&[&without_successor, &pinned]));
            lifecycle.gateway_ports.clear();

            if !pins.is_empty() {
                let note = format!("draining node {name}: {pinned}");
                events.push(warning("ChassisPinned", &note));
            }
            let note = format!("node {name} is no longer a gateway");
            events.push(normal("GatewayEvacuated", &note));
        }
        Stopping => events.extend(workloads_warning(observed)),
        ClearingFlag | RemovingRows | Deregistering | Gone => {}
    }

    if observed.chassis_node.spec.blocked_removal.is_some() {
        lifecycle.reason.clone_from(&previous.reason);
        lifecycle.message.clone_from(&previous.message);
        lifecycle.ports.clone_from(&previous.ports);
    }
    Transition { lifecycle, events }
}

/// Builds the events about the difference between the stored placement and the new one.
pub fn placement_events(observed: &ObservedNode) -> Vec<Event> {
    let name = &observed.name;
    let old = &observed.chassis_node.lifecycle().placement;
    let new = &observed.placement.status;
    let mut events = Vec::new();

    if new.is_failing() && !old.is_failing() {
        let cause = messages::describe_outage(observed);
        let note = format!("parking node {name}, which has stopped forwarding: {cause}");
        events.push(warning(Reason::GatewayFailed.as_str(), &note));
    }
    if old.parking.is_some() && new.parking.is_none() && new.hold_down.is_some() {
        let note = format!("node {name} works, and its hold-down is over");
        events.push(normal("GatewayRecovered", &note));
    }
    for failure in &new.failed_successors {
        if !old.failed_successors.contains(failure) {
            let cause = &failure.message;
            let note = format!("gateway ports of node {name} need another host: {cause}");
            events.push(warning(Reason::MoveUndone.as_str(), &note));
        }
    }
    if let Some(cause) = explain_early_stop(old.stop_response.as_ref(), new.stop_response.as_ref())
    {
        let note = format!("node {name} stops before all gateway ports have left: {cause}");
        events.push(warning("StoppedWithPorts", &note));
    }
    if let Some(summary) = new_transfer_summary(observed) {
        let note = format!("moving the gateway ports of node {name}: {summary}");
        events.push(match summary.failures.is_empty() {
            true => normal("ConnectionsTransferred", &note),
            false => warning("ConnectionsNotTransferred", &note),
        });
    }
    events
}

/// Returns why ports stay on a node whose preStop hook has just stopped waiting, if any do.
fn explain_early_stop<'a>(
    old: Option<&'a StopResponse>,
    new: Option<&'a StopResponse>,
) -> Option<&'a str> {
    match (old, new) {
        (_, Some(response)) if response.allowed && new != old => response.message.as_deref(),
        (Some(response), None) if !response.allowed => {
            let unknown = "the preStop hook has ended early; see the log of the node's agent";
            Some(response.message.as_deref().unwrap_or(unknown))
        }
        _ => None,
    }
}

/// Returns the summary of a move that has just ended.
pub fn new_transfer_summary(observed: &ObservedNode) -> Option<&TransferSummary> {
    let old = &observed.chassis_node.lifecycle().placement.last_transfer;
    let new = &observed.placement.status.last_transfer;
    new.as_ref()
        .filter(|summary| summary.is_complete() && new != old)
}

/// Returns the plan of the move if entering `next` leaves ports without a gateway.
fn plan_lacking_successors(observed: &ObservedNode, next: NodePhase) -> Option<MovePlan> {
    let gives_up_ports = match next {
        ClearingFlag => true,
        RemovingRows => observed.phase.is_in_service(),
        Evacuated => observed.facts.is_lost,
        _ => false,
    };
    if !gives_up_ports {
        return None;
    }

    let mut plan = observed.placement.port_move.plan.clone()?;
    if observed.facts.is_lost {
        plan.mark_bound_without_successor();
    }
    (!plan.without_successor.is_empty()).then_some(plan)
}

/// Returns a warning if stopping the node's daemons disconnects workloads.
fn workloads_warning(observed: &ObservedNode) -> Option<Event> {
    let status = observed.chassis_node.status.as_ref()?;
    let workloads = status.describe_workloads().join(" and ");
    if workloads.is_empty() {
        return None;
    }

    let note = format!(
        "node {} leaves, which disconnects {workloads}",
        observed.name
    );
    Some(warning("WorkloadsDisconnected", &note))
}

/// Builds the report of a node that stays in its phase.
pub fn waiting(observed: &ObservedNode, state: &NodeState) -> Lifecycle {
    let mut lifecycle = observed.chassis_node.lifecycle().clone();
    let mut explanation = match &lifecycle.failure {
        Some(failure) => {
            let failure = format_job_failure(failure, &observed.name);
            let message = format!("{failure}; fix the cause, then delete the Job to try again");
            PhaseExplanation::new(Reason::JobFailed, message)
        }
        None => messages::explain_phase(observed, state),
    };

    if let Some(removal) = &observed.chassis_node.spec.blocked_removal
        && explanation.reason != Reason::JobFailed
    {
        let mut blocked = PhaseExplanation::from(removal);
        // A gateway whose removal is blocked takes part in restarts and failovers like any other.
        if matches!(
            explanation.reason,
            Reason::Restarting | Reason::GatewayFailed
        ) {
            blocked.message = join(&[&blocked.message, &explanation.message]);
        }
        explanation = blocked;
    }

    // A rejection is the reason only if nothing else is going on.
    if let Some((reason, message)) = &observed.rejection
        && explanation.reason != *reason
    {
        explanation.message = join(&[&explanation.message, message]);
    }

    lifecycle.phase = Some(observed.phase);
    lifecycle.reason = Some(explanation.reason.as_str().into());
    lifecycle.message = Some(explanation.message);
    if let Some(ports) = explanation.ports {
        lifecycle.ports = ports;
    }
    let bindings = match observed.phase {
        MovingTraffic | Parked | ClearingFlag | RemovingRows | Evacuated => observed.bindings,
        Pending | Active | Returning | Stopping | Deregistering | Gone => None,
    };
    lifecycle.remaining_bindings = bindings.map(|count| count.try_into().unwrap_or(i32::MAX));
    lifecycle
        .last_transition_time
        .get_or_insert(Time(observed.now));
    lifecycle
}

/// Builds the report of a drain that fails in `job`.
pub fn failing(observed: &ObservedNode, state: &NodeState, job: &Job, reason: &str) -> Lifecycle {
    let mut lifecycle = observed.chassis_node.lifecycle().clone();

    let cause = if observed.phase == ClearingFlag {
        format_agent_timeout(observed)
    } else if let Some(plan) = &observed.placement.port_move.plan
        && !plan.bound.is_empty()
    {
        lifecycle.ports = plan.bound.iter().take(MAX_LISTED_PORTS).cloned().collect();
        let summary = format!(
            "the Southbound database still shows {} on node {} although other chassis could take \
             over; check that they are running and reachable over their tunnels",
            format_count(plan.bound.len(), "gateway port"),
            observed.name,
        );
        // The names come last, because an event is truncated after 1,000 characters.
        let names = format!("ports: {}", lifecycle.ports.join(", "));
        join(&[&summary, &format_last_error(state), &names])
    } else if let Some(error) = &state.phase.last_error {
        format_error_chain(error)
    } else if let Some(error) = &observed.database_error {
        error.clone()
    } else {
        "timed out".to_owned()
    };

    lifecycle.failure = Some(DrainFailure {
        job: job.name_any(),
        uid: job.uid().unwrap_or_default(),
        reason: reason.into(),
        message: truncate_text(&cause, MAX_STATUS_STRING_LENGTH),
        role: observed.facts.role,
    });
    lifecycle
}

fn format_agent_timeout(observed: &ObservedNode) -> String {
    let chassis_node = &observed.chassis_node;
    let last_report = match chassis_node.condition(APPLIED) {
        Some(applied) if applied.status != "True" => {
            let text = format!("it last reported {}: {}", applied.reason, applied.message);
            truncate_text(&text, MAX_CONDITION_BYTES)
        }
        _ if chassis_node.observed().is_some() => {
            "its last report is about earlier settings".into()
        }
        _ => "it has never reported".into(),
    };

    format!(
        "the agent of node {} did not report the settings as applied in time; {last_report}",
        observed.name
    )
}

/// Formats the failure of a Job for the status, events and logs.
pub fn format_job_failure(failure: &DrainFailure, node: &NodeName) -> String {
    format!(
        "Job {} of node {node} failed: {}",
        failure.job, failure.message
    )
}

/// Builds the report of a gateway whose OVNChassis is deleted while its priority is lowered.
pub fn restoring(chassis_node: &OVNChassisNode) -> Lifecycle {
    let message = "deletion is waiting for the Northbound database to restore the gateway priority";
    Lifecycle {
        reason: Some(Reason::DatabaseNotSynced.as_str().into()),
        message: Some(message.into()),
        ..chassis_node.lifecycle().clone()
    }
}

/// Formats the warning about an orphaned gateway whose priority could not be restored.
pub fn format_not_restored(chassis_node: &OVNChassisNode, cause: &str) -> String {
    let name = &chassis_node.spec.node_name;
    let id = chassis_node.spec.system_id.as_deref().unwrap_or_default();
    format!(
        "node {name} may keep a lowered gateway priority: {cause}. The Northbound rows of chassis \
         {id} have the original priority in external_ids:{}",
        ORIGINAL_PRIORITY_KEY
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_fits_the_crd() {
        let lifecycle = truncate(Lifecycle {
            message: Some("x".repeat(MAX_STATUS_STRING_LENGTH + 1)),
            ports: vec!["lrp".to_owned(); MAX_LISTED_PORTS + 1],
            ..Lifecycle::default()
        });

        let message = lifecycle.message.unwrap();
        assert!(message.starts_with("xxx"), "{message}");
        assert!(message.len() <= MAX_STATUS_STRING_LENGTH);
        assert_eq!(lifecycle.ports.len(), MAX_LISTED_PORTS);
    }
}
