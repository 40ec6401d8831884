//! Explains why a node is in its phase, for `status.lifecycle`. Pure.

use ovn_chassis_api::NodePhase::{self, *};
use ovn_chassis_api::conditions::Explanation;
use ovn_chassis_api::ids::as_argument;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{BlockedRemoval, ParkingCause, Role};
use ovn_chassis_runtime::k8s::KubeError;
use ovn_chassis_runtime::ops::format_error_chain;

use super::observation::ObservedNode;
use super::phase::GatewayRows;
use super::row_backoff::RowBackoff;
use super::state::NodeState;
use crate::gateway::checks::networks::describe_unmapped;
use crate::gateway::moves::preconditions::BatchReadiness;
use crate::gateway::parking::hold_down_time;
use crate::gateway::plan::successors::{MovePlan, format_waiting};
use crate::health;
use crate::identity::holders::AddressConflict;

/// Splits the message of `Evacuated`. The part before it is written once, when the phase begins.
const SINCE_DRAIN: &str = "since the drain: ";

/// The values of `reason`, `message` and `ports` in `status.lifecycle`.
pub struct PhaseExplanation {
    pub reason: Reason,
    pub message: String,
    /// The ports that the message is about. `None` keeps the stored list.
    pub ports: Option<Vec<String>>,
}

impl PhaseExplanation {
    /// Creates an explanation that is not about specific ports.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
            ports: None,
        }
    }

    fn with_ports(mut self, ports: Vec<String>) -> Self {
        self.ports = Some(ports);
        self
    }
}

impl From<&BlockedRemoval> for PhaseExplanation {
    fn from(removal: &BlockedRemoval) -> Self {
        Self::new(removal.reason.into(), &removal.message).with_ports(removal.ports.clone())
    }
}

/// Returns the reason for a phase in which nothing is wrong.
pub fn default_reason(phase: NodePhase, observed: &ObservedNode) -> Reason {
    match phase {
        Pending => Reason::SettingsChanged,
        Active | Evacuated => Reason::UpToDate,
        MovingTraffic | Parked | Returning => match observed.placement.cause() {
            Some(ParkingCause::Request | ParkingCause::Cordon | ParkingCause::Stop) => {
                Reason::Parked
            }
            Some(ParkingCause::Failure) => Reason::GatewayFailed,
            Some(ParkingCause::Restart) => Reason::Restarting,
            Some(ParkingCause::FailedReturn) => Reason::MoveUndone,
            Some(ParkingCause::HoldDown) => Reason::HoldDown,
            None => Reason::MovingTraffic,
        },
        ClearingFlag => Reason::GatewayFlag,
        Stopping => Reason::PodsTerminating,
        RemovingRows | Deregistering | Gone => Reason::DeletingRows,
    }
}

/// Explains a write that the API server has rejected, or has not answered.
pub fn explain_rejection(error: &KubeError) -> Explanation<Reason> {
    if !matches!(error, KubeError::AlreadyExists { .. }) {
        return (Reason::PermissionDenied, error.to_string());
    }
    let message = format!(
        "{error} and is not managed by this controller (see spec.managedBy), so it is left \
         untouched: rename or delete it"
    );
    (Reason::JobNameTaken, message)
}

/// Explains what the node is waiting for in its current phase.
pub fn explain_phase(observed: &ObservedNode, state: &NodeState) -> PhaseExplanation {
    let reason = default_reason(observed.phase, observed);
    let last_error = format_last_error(state);
    let database_error = observed.database_error.as_deref().unwrap_or_default();
    let are_rows_handled = matches!(
        observed.facts.gateway_rows,
        GatewayRows::Absent | GatewayRows::BackingOff
    );

    if let BatchReadiness::Blocked(obstacle) = &observed.placement.port_move.readiness {
        let message = format!("the gateway ports do not move for now, because {obstacle}");
        let ports = observed.placement.port_move.progress.remaining.clone();
        return PhaseExplanation::new(Reason::MoveBlocked, message).with_ports(ports);
    }

    let message = match observed.phase {
        Pending | Active => return explain_settings(observed),
        MovingTraffic | Parked if reason == Reason::GatewayFailed => {
            return explain_failover(observed, state);
        }
        MovingTraffic | Parked if reason == Reason::HoldDown => format_hold_down(observed),
        MovingTraffic | Parked if reason == Reason::MoveUndone => {
            let retry = "it stays parked until its health changes, or it is parked and unparked";
            join(&[&format_undone(observed), retry, &last_error])
        }
        MovingTraffic => {
            if let Some(plan) = &observed.placement.port_move.plan {
                return explain_move(observed, state, reason, plan);
            }
            let unknown = format_list(
                "cannot determine yet which gateway ports have to move",
                observed.database_error.as_slice(),
            );
            join(&[&unknown, &last_error])
        }
        Parked if reason == Reason::Parked => return explain_parked(observed, state),
        Parked if reason == Reason::Restarting => {
            "the operator is restarting it; the gateway priority is restored once it has recovered"
                .into()
        }
        Parked | Returning => {
            let moved = format_moved(observed, state);
            let restoring = "restoring the gateway priority";
            join(&[&moved, restoring, database_error, &last_error])
        }
        ClearingFlag => "waiting for the node's agent to remove the gateway flag".into(),
        RemovingRows if are_rows_handled => {
            let pending = match &observed.placement.port_move.plan {
                Some(plan) => format_name_list(&plan.bound),
                None => database_error.to_owned(),
            };
            format!("the Northbound database confirmed; waiting for the Southbound: {pending}")
        }
        Evacuated => return explain_evacuated(observed, &state.row_backoff),
        Stopping
            if let Some((reason, message)) = &observed.rejection
                && observed.facts.awaits_reporter =>
        {
            return PhaseExplanation::new(*reason, message);
        }
        Stopping => match &observed.provisioning_problem {
            Some((reason, message)) => return PhaseExplanation::new(*reason, message),
            None => format_list("waiting for the node's pods to terminate", &observed.pods),
        },
        RemovingRows | Deregistering | Gone => join(&[database_error, &last_error]),
    };
    PhaseExplanation::new(reason, message)
}

/// Formats how many ports have moved, and what the next batch waits for.
fn format_moved(observed: &ObservedNode, state: &NodeState) -> String {
    let placement = &observed.placement;
    let awaited = match &placement.port_move.readiness {
        BatchReadiness::Moves(nodes) => format_list("waiting for the move away from", nodes),
        BatchReadiness::Restarts(nodes) => format_list("waiting for the restart of", nodes),
        BatchReadiness::Busy(nodes, _) => format_list("waiting for idle daemons on", nodes),
        _ if placement.port_move.transfers.is_some() => "transferring connections".to_owned(),
        _ if let Some(release) = &placement.port_move.release => {
            format_list("waiting for the removal of the flows on", &release.nodes)
        }
        _ if state.placement.port_move.ports.claims.awaits_northd() => {
            "waiting for ovn-northd".to_owned()
        }
        _ => String::new(),
    };
    let ignored = format_list(
        "not waiting for nodes that are out of sync",
        &state.placement.port_move.preconditions.ignored_nodes,
    );

    let moved = placement.port_move.moved_ports;
    let total = format_count(
        moved + placement.port_move.progress.remaining.len(),
        "gateway port",
    );
    let count = match moved {
        0 => String::new(),
        _ => format!("{moved} of {total} moved"),
    };
    join(&[&count, &awaited, &ignored])
}

fn format_hold_down(observed: &ObservedNode) -> String {
    let period = hold_down_time(observed.placement.status.hold_down.as_ref());
    let message = format!(
        "gateway traffic returns once the node has stayed healthy for {}s",
        period.as_secs()
    );
    join(&[&message, observed.health.problem().unwrap_or_default()])
}

fn format_undone(observed: &ObservedNode) -> String {
    let failures = observed.placement.status.failed_successors.iter();
    let messages: Vec<_> = failures.map(|failure| failure.message.clone()).collect();
    format_list("the move was undone", &messages)
}

fn explain_move(
    observed: &ObservedNode,
    state: &NodeState,
    reason: Reason,
    plan: &MovePlan,
) -> PhaseExplanation {
    let last_error = &format_last_error(state);
    let subject = match reason {
        _ if observed.health.stop.is_some() => "the preStop hook is waiting",
        Reason::Parked => "parking is waiting",
        Reason::Restarting => "the restart is waiting",
        _ => "waiting",
    };
    let progress = if plan.bound.is_empty() {
        format!("{subject} until the move of the gateway ports has finished")
    } else {
        let ports = format_waiting(&plan.bound, &plan.busy);
        format!("{subject} until other chassis have taken over {ports}")
    };

    let last_resort: Vec<_> = plan.last_resort.iter().map(ToString::to_string).collect();
    let last_resort = format_list(
        "some ports can only move to chassis that are cordoned or drained",
        &last_resort,
    );

    let moved = format_moved(observed, state);
    PhaseExplanation::new(reason, join(&[&moved, &progress, &last_resort, last_error]))
        .with_ports(plan.bound.clone())
}

/// Describes why a gateway does not forward.
pub fn describe_outage(observed: &ObservedNode) -> String {
    match observed.placement.unmapped_networks.as_slice() {
        [] => observed.health.problem().unwrap_or_default().to_owned(),
        networks => describe_unmapped(networks),
    }
}

/// Explains the failure for which a gateway is parked, and which ports are still on it.
fn explain_failover(observed: &ObservedNode, state: &NodeState) -> PhaseExplanation {
    let cause = describe_outage(observed);
    let summary = format!("its ports return once it has recovered: {cause}");

    let mut ports = Vec::new();
    let mut details = Vec::from_iter(observed.database_error.clone());
    if let Some(plan) = &observed.placement.port_move.plan {
        if !plan.bound.is_empty() {
            let waiting = format_waiting(&plan.bound, &plan.busy);
            let waiting = format!("other chassis have yet to take over {waiting}");
            details.push(join(&[&waiting, &format_moved(observed, state)]));
        }
        if !plan.without_successor.is_empty() {
            details.push(format!("it keeps {}", format_unmovable(plan)));
        }
        ports = [plan.bound.clone(), plan.ports_without_successor()].concat();
    }

    let message = join(&[&summary, &details.join("; "), &format_last_error(state)]);
    PhaseExplanation::new(Reason::GatewayFailed, message).with_ports(ports)
}

/// Formats the ports that stay on a parked gateway, and the unhealthy gateways that cause this.
fn format_unmovable(plan: &MovePlan) -> String {
    let without_successor = plan.ports_without_successor();
    let ports = format!(
        "{} that no other gateway can take: {}",
        format_count(without_successor.len(), "port"),
        format_name_list(&without_successor),
    );
    let faults = Vec::from_iter(plan.faults.iter().cloned());
    join(&[&ports, &format_list("unhealthy gateways", &faults)])
}

fn explain_parked(observed: &ObservedNode, state: &NodeState) -> PhaseExplanation {
    let database_error = observed.database_error.as_deref().unwrap_or_default();
    let plan = match &observed.placement.port_move.plan {
        // It has taken ports as a last resort, or a successor has appeared for those that it kept.
        Some(plan) if !plan.bound.is_empty() => {
            return explain_move(observed, state, Reason::Parked, plan);
        }
        Some(plan) => plan,
        None if database_error.is_empty() => &MovePlan::default(),
        None => {
            let message =
                format!("cannot determine which gateway ports are still here: {database_error}");
            return PhaseExplanation::new(Reason::DatabaseNotSynced, message);
        }
    };

    let without_successor = plan.ports_without_successor();
    if without_successor.is_empty() {
        let message = match observed.placement.cause() {
            Some(ParkingCause::Cordon) => "its gateway traffic returns after it is uncordoned",
            Some(ParkingCause::Stop) => "its gateway traffic returns after its daemons restart",
            _ => "its gateway traffic returns after it is unparked",
        };
        return PhaseExplanation::new(Reason::Parked, message).with_ports(without_successor);
    }

    let message = format!("it keeps {}", format_unmovable(plan));
    if observed.placement.status.failed_successors.is_empty() {
        return PhaseExplanation::new(Reason::PortsNotMovable, message)
            .with_ports(without_successor);
    }
    let retry = "the move was undone, and is retried when their health changes, or when this node \
        is unparked and parked again";
    PhaseExplanation::new(Reason::MoveUndone, join(&[&message, retry]))
        .with_ports(without_successor)
}

/// Explains what keeps the node's settings from taking effect, if anything does.
fn explain_settings(observed: &ObservedNode) -> PhaseExplanation {
    if let Some((reason, message)) = &observed.rejection {
        return PhaseExplanation::new(*reason, message);
    }
    if let Some(AddressConflict { address, holder }) = &observed.address_conflict {
        let message = format!(
            "node {} has the tunnel address {address}, with which chassis {holder} is already \
             registered, so it gets no tunnels. Give one of them another address (spec.encapCIDRs \
             selects the networks); if that registration is stale, run: \
             ovn-sbctl chassis-del {}",
            observed.name,
            as_argument(holder.as_str(), "ID")
        );
        return PhaseExplanation::new(Reason::TunnelAddressTaken, message);
    }
    if let Err(error) = &observed.identity {
        return PhaseExplanation::new(error.reason(), error.to_string());
    }

    if observed.facts.is_applied {
        let node = &observed.chassis_node;
        let uplinks = health::awaited_uplinks(node, &node.spec, true);
        let uplinks = uplinks.filter(|_| observed.facts.role == Role::Gateway);
        match (&observed.provisioning_problem, uplinks) {
            (Some((reason, message)), _) => PhaseExplanation::new(*reason, message),
            (None, Some(cause)) => {
                let message =
                    format!("it becomes a gateway once its declared uplinks are up: {cause}");
                PhaseExplanation::new(Reason::WaitingForUplinks, message)
            }
            (None, None) => PhaseExplanation::new(Reason::UpToDate, ""),
        }
    } else if observed.chassis_node.observed().is_some() {
        PhaseExplanation::new(
            Reason::SettingsChanged,
            "the agent has not applied the settings yet",
        )
    } else {
        PhaseExplanation::new(
            Reason::WaitingForAgent,
            "the node's agent has not reported yet",
        )
    }
}

/// Keeps the message that `Evacuated` began with, and appends what has gone wrong since.
fn explain_evacuated(observed: &ObservedNode, backoff: &RowBackoff) -> PhaseExplanation {
    let stored = observed
        .chassis_node
        .lifecycle()
        .message
        .as_deref()
        .unwrap_or_default();
    let initial = stored.split(SINCE_DRAIN).next().unwrap_or_default();
    let initial = initial.trim_end_matches("; ");

    let settings = explain_settings(observed);
    let removals = format_count(backoff.removals(), "time");
    let removed = format!("recreated gateway rows were removed {removals}");

    let mut explanation = if backoff.is_exhausted() {
        let message = format!(
            "{removed} and are now left in place; stop the client that recreates them, then add \
             the node's gateway label and remove it again"
        );
        PhaseExplanation::new(Reason::GatewayRowsRecreated, message)
    } else if observed.rejection.is_some()
        || observed.address_conflict.is_some()
        || (observed.provisioning_problem.is_some() && observed.facts.is_applied)
    {
        settings
    } else if backoff.removals() > 0 {
        PhaseExplanation::new(Reason::UpToDate, removed)
    } else {
        return PhaseExplanation::new(Reason::UpToDate, initial);
    };

    explanation.message = join(&[initial, &format!("{SINCE_DRAIN}{}", explanation.message)]);
    explanation
}

/// Formats the error of the last transaction. Returns an empty string if there is none.
pub fn format_last_error(state: &NodeState) -> String {
    match &state.phase.last_error {
        Some(error) => format!("last error: {}", format_error_chain(error)),
        None => String::new(),
    }
}

/// Formats `label: a, b`. Returns an empty string if there are no items.
pub fn format_list(label: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    format!("{label}: {}", format_name_list(items))
}

/// Joins the non-empty parts of a message with semicolons.
pub fn join(parts: &[&str]) -> String {
    let mut parts = parts.to_vec();
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}
