//! Explains why a node is in its phase, for `status.drain`. This module is pure.

use super::facts::AddressConflict;
use super::gateway_ports::{FailoverPlan, format_waiting};
use super::health;
use super::observation::Observation;
use super::phase::GatewayRows;
use super::row_backoff::RowBackoff;
use super::state::NodeState;
use crate::api::NodePhase::{self, *};
use crate::api::Role;
use crate::controller::chassis::budget::Hold;
use crate::model::lists::{format_count, format_name_list};
use crate::model::names::ALLOW_LEAVING_ANNOTATION;
use crate::model::reason::Reason;
use crate::ops::format_error_chain;

/// Splits the message of `Evacuated`. The part before it is written once, when the phase begins.
const SINCE_DRAIN: &str = "since the drain: ";

/// The values of `reason`, `message` and `ports` in `status.drain`.
pub struct Explanation {
    pub reason: Reason,
    pub message: String,
    /// The ports that the message is about. `None` keeps the stored list.
    pub ports: Option<Vec<String>>,
}

impl Explanation {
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

/// Returns the reason for a phase in which nothing is wrong.
pub fn default_reason(phase: NodePhase, observed: &Observation) -> Reason {
    match phase {
        Pending => Reason::SettingsChanged,
        Active => Reason::UpToDate,
        MovingTraffic | Parked if observed.wants_parking => Reason::Parked,
        MovingTraffic | Parked if observed.is_parked_for_uplink() => Reason::UplinkFailed,
        MovingTraffic if observed.facts.role != Role::Gateway => Reason::MovingTraffic,
        MovingTraffic | Parked if observed.chassis_node.has_failed_return() => Reason::MoveUndone,
        Returning => Reason::MovingTraffic,
        MovingTraffic | Parked => Reason::RollingGateway,
        ClearingFlag => Reason::GatewayFlag,
        RemovingRows => Reason::MovingGateways,
        Evacuated => Reason::NorthboundConfirmed,
        Stopping => Reason::PodsTerminating,
        Deregistering | Gone => Reason::DeletingRows,
    }
}

/// Explains what the node is waiting for in its current phase.
pub fn explain_phase(observed: &Observation, state: &NodeState) -> Explanation {
    let reason = default_reason(observed.phase, observed);
    let last_error = format_last_error(state);
    let database_error = observed.database_error.as_deref().unwrap_or_default();
    let are_rows_handled = matches!(
        observed.facts.gateway_rows,
        GatewayRows::Absent | GatewayRows::BackingOff
    );

    let message = match observed.phase {
        Pending | Active => {
            let settings = explain_settings(observed);
            let pod_failure = observed.pod_failure.as_deref().unwrap_or_default();
            return Explanation::new(settings.reason, join(&[pod_failure, &settings.message]));
        }
        MovingTraffic | Parked if reason == Reason::UplinkFailed => {
            return explain_failover(observed, &last_error);
        }
        MovingTraffic | Parked if reason == Reason::MoveUndone => {
            let retry = "it stays parked until its health changes, or it is parked and unparked";
            join(&[&format_undone(observed), retry, &last_error])
        }
        MovingTraffic => {
            if let Some(plan) = &observed.failover {
                return explain_move(observed, reason, plan, &last_error);
            }
            let unknown = format_list(
                "cannot determine yet which gateway ports have to move",
                observed.database_error.as_slice(),
            );
            join(&[&unknown, &last_error])
        }
        Parked if observed.wants_parking => return explain_parked_by_user(observed, &last_error),
        Parked if observed.facts.must_park && observed.chassis_node.spec.handover.is_some() => {
            "a rollout is updating it; the gateway priority is restored once it has settled".into()
        }
        Parked if observed.facts.must_park => {
            let message = "gateway traffic returns once the node has stayed healthy";
            let failure = observed.chassis_node.health_failures().next();
            let cause = failure.map(health::quote).unwrap_or_default();
            return Explanation::new(Reason::Parked, join(&[message, &cause]));
        }
        Parked | Returning => {
            let moved = format_moved(observed);
            let restoring = "restoring the gateway priority";
            join(&[&moved, restoring, database_error, &last_error])
        }
        ClearingFlag => "waiting for the node's agent to remove the gateway flag".into(),
        RemovingRows if are_rows_handled => {
            let pending = match &observed.failover {
                Some(plan) => format_name_list(&plan.bound),
                None => database_error.to_owned(),
            };
            format!("the Northbound database confirmed; waiting for the Southbound: {pending}")
        }
        Evacuated => return explain_evacuated(observed, &state.row_backoff),
        Stopping => format_list("waiting for the node's pods to terminate", &observed.pods),
        RemovingRows | Deregistering | Gone => join(&[database_error, &last_error]),
    };
    Explanation::new(reason, message)
}

/// Formats how many ports have moved, and which nodes the next batch waits for.
fn format_moved(observed: &Observation) -> String {
    let idle = format_list(
        "waiting for an idle ovn-controller on",
        &observed.awaited_nodes,
    );
    let moved: usize = observed.moved_ports.values().sum();
    if moved == 0 {
        return idle;
    }
    let total = format_count(moved + observed.progress.remaining.len(), "gateway port");
    join(&[&format!("{moved} of {total} moved"), &idle])
}

fn format_undone(observed: &Observation) -> String {
    let failures = observed.failed_successors.iter();
    let messages: Vec<_> = failures.map(|failure| failure.message.clone()).collect();
    format_list("the move was undone", &messages)
}

fn explain_move(
    observed: &Observation,
    reason: Reason,
    plan: &FailoverPlan,
    last_error: &str,
) -> Explanation {
    let subject = match reason {
        Reason::Parked => "parking is waiting",
        Reason::RollingGateway => "the rollout is waiting",
        _ => "waiting",
    };
    let progress = if plan.bound.is_empty() {
        format!("{subject} until the move of the gateway ports has settled")
    } else {
        let ports = format_waiting(&plan.bound, &plan.busy);
        format!("{subject} until other chassis have taken over {ports}")
    };

    let last_resort: Vec<_> = plan.last_resort.iter().map(ToString::to_string).collect();
    let last_resort = format_list(
        "some ports can only move to chassis that are cordoned or drained",
        &last_resort,
    );

    let moved = format_moved(observed);
    Explanation::new(reason, join(&[&moved, &progress, &last_resort, last_error]))
        .with_ports(plan.bound.clone())
}

/// Explains why a gateway is parked for an uplink, and which ports are still on it.
fn explain_failover(observed: &Observation, last_error: &str) -> Explanation {
    let summary = match observed.hold_down {
        Some(period) if !observed.has_lost_uplink => format!(
            "its uplinks have recovered; gateway traffic returns once they have been up for {}s",
            period.as_secs()
        ),
        _ => format!(
            "parked until its uplinks recover: {}",
            health::describe_uplinks(&observed.chassis_node)
        ),
    };

    let mut ports = Vec::new();
    let mut details = Vec::from_iter(observed.database_error.clone());
    if let Some(plan) = &observed.failover {
        if !plan.bound.is_empty() {
            let waiting = format_waiting(&plan.bound, &plan.busy);
            details.push(format!("other chassis have yet to take over {waiting}"));
        }
        if !plan.stranded.is_empty() {
            details.push(format!("it keeps {}", format_unmovable(plan)));
        }
        ports = [plan.bound.clone(), plan.stranded_names()].concat();
    }

    let message = join(&[&summary, &details.join("; "), last_error]);
    Explanation::new(Reason::UplinkFailed, message).with_ports(ports)
}

/// Formats the ports that stay on a parked gateway, and the unhealthy gateways that cause this.
fn format_unmovable(plan: &FailoverPlan) -> String {
    let stranded = plan.stranded_names();
    let ports = format!(
        "{} that no other gateway can take: {}",
        format_count(stranded.len(), "port"),
        format_name_list(&stranded),
    );
    let faults = Vec::from_iter(plan.faults.iter().cloned());
    join(&[&ports, &format_list("unhealthy gateways", &faults)])
}

fn explain_parked_by_user(observed: &Observation, last_error: &str) -> Explanation {
    let database_error = observed.database_error.as_deref().unwrap_or_default();
    let plan = match &observed.failover {
        // It has taken ports as a last resort, or a successor has appeared for those that it kept.
        Some(plan) if !plan.bound.is_empty() => {
            return explain_move(observed, Reason::Parked, plan, last_error);
        }
        Some(plan) => plan,
        None if database_error.is_empty() => &FailoverPlan::default(),
        None => {
            let message =
                format!("cannot determine which gateway ports are still here: {database_error}");
            return Explanation::new(Reason::DatabaseNotSynced, message);
        }
    };

    let stranded = plan.stranded_names();
    if stranded.is_empty() {
        let message = "its gateway traffic returns after it is unparked or uncordoned";
        return Explanation::new(Reason::Parked, message).with_ports(stranded);
    }

    let message = format!("it keeps {}", format_unmovable(plan));
    if observed.failed_successors.is_empty() {
        return Explanation::new(Reason::PortsNotMovable, message).with_ports(stranded);
    }
    let retry = "the move was undone, and is retried when their health changes, or when this node \
        is unparked and parked again";
    Explanation::new(Reason::MoveUndone, join(&[&message, retry])).with_ports(stranded)
}

/// Explains what keeps the node's settings from taking effect, if anything does.
fn explain_settings(observed: &Observation) -> Explanation {
    if let Some(AddressConflict { address, holder }) = &observed.address_conflict {
        let message = format!(
            "node {} has the tunnel address {address}, with which chassis {holder} is already \
             registered, so it gets no tunnels. Give one of them another address (spec.encapCIDRs \
             selects the networks); if that registration is stale, run: \
             ovn-sbctl chassis-del {holder}",
            observed.name
        );
        return Explanation::new(Reason::TunnelAddressTaken, message);
    }
    if let Err(error) = &observed.identity {
        return Explanation::new(error.reason(), error.to_string());
    }

    if observed.facts.is_applied {
        let node = &observed.chassis_node;
        let awaits_uplinks =
            observed.facts.role == Role::Gateway && health::awaits_uplinks(node, &node.spec, true);
        match &observed.certificate_error {
            Some(error) => Explanation::new(Reason::CertificateNotSigned, error),
            None if awaits_uplinks => {
                let message = format!(
                    "it becomes a gateway once its declared uplinks are up: {}",
                    health::describe_uplinks(node)
                );
                Explanation::new(Reason::WaitingForUplinks, message)
            }
            None => Explanation::new(Reason::UpToDate, ""),
        }
    } else if observed.chassis_node.observed().is_some() {
        Explanation::new(
            Reason::SettingsChanged,
            "the agent has not applied the settings yet",
        )
    } else {
        Explanation::new(
            Reason::WaitingForAgent,
            "the node's agent has not reported yet",
        )
    }
}

/// Keeps the message that `Evacuated` began with, and appends what has gone wrong since.
fn explain_evacuated(observed: &Observation, backoff: &RowBackoff) -> Explanation {
    let stored = observed
        .chassis_node
        .drain()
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
        Explanation::new(Reason::GatewayRowsRecreated, message)
    } else if matches!(
        settings.reason,
        Reason::TunnelAddressTaken | Reason::CertificateNotSigned
    ) {
        settings
    } else if backoff.removals() > 0 {
        Explanation::new(Reason::NorthboundConfirmed, removed)
    } else {
        return Explanation::new(Reason::NorthboundConfirmed, initial);
    };

    explanation.message = join(&[initial, &format!("{SINCE_DRAIN}{}", explanation.message)]);
    explanation
}

/// Explains why a node keeps a role whose label was removed.
pub fn explain_hold(hold: &Hold) -> Explanation {
    match hold {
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
            Explanation::new(Reason::LastGateway, message).with_ports(ports.clone())
        }
        Hold::Successors(ports, successors) => {
            let waiting = format_waiting(ports, successors);
            let message = format!("waiting until other chassis have taken over {waiting}");
            Explanation::new(Reason::SuccessorBusy, message).with_ports(ports.clone())
        }
        Hold::SelectorChanged { workloads, command } => {
            let message = format!(
                "spec.nodeSelector was changed and no longer selects this node, which stays \
                 because it hosts {workloads}. Correct the selector or label the node. To \
                 disconnect the workloads of all such nodes instead, run: {command}"
            );
            Explanation::new(Reason::SelectorChanged, message).with_ports(Vec::new())
        }
        Hold::DisruptionBudgetExceeded => {
            let message = format!(
                "more than a quarter of the nodes would leave within an hour, which looks like a \
                 mistake, so this node stays. If it is intended, set how many may leave, including \
                 those that already left: \
                 kubectl annotate ovnchassis NAME {ALLOW_LEAVING_ANNOTATION}=N"
            );
            Explanation::new(Reason::DisruptionBudgetExceeded, message).with_ports(Vec::new())
        }
    }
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
