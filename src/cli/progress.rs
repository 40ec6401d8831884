//! Decides whether a node has reached the state that a command waits for, or never will. Pure.

use anyhow::{Result, bail};
use ovn_chassis_api::conditions::node::UPLINKS_READY;
use ovn_chassis_api::ids::as_argument;
use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{DrainFailure, Lifecycle, NodePhase, OVNChassisNode, ParkingCause, Role};

use super::output::CommandError;
use super::view::NodeView;

/// The state that a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DesiredState {
    /// The node is no longer a gateway for any port.
    Evacuated,
    /// The node is deregistered and no longer belongs to the OVNChassis.
    Gone,
    /// Its daemons are running with the settings of this role.
    Ready(Role),
    /// Its gateway traffic has moved to other gateways.
    Parked,
    /// It takes gateway traffic again.
    Unparked,
}

impl DesiredState {
    fn is_drain(self) -> bool {
        matches!(self, Self::Evacuated | Self::Gone)
    }
}

/// How far a node is from a [`DesiredState`].
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    /// Describes what the node is waiting for.
    Pending(String),
    /// The node gets no further while this fault lasts. Its agent reports a repair only after some
    /// seconds, so the command does not fail at once.
    Faulty(String),
}

/// Compares a node with the `desired` state. `initial` is its state when the wait began.
///
/// # Errors
///
/// Fails if that state cannot be reached without the user: with [`CommandError::Rejected`] if that
/// is because something would be disconnected.
pub fn check(
    desired: DesiredState,
    view: &NodeView,
    initial: &NodeView,
    force: bool,
) -> Result<Progress> {
    let name = &view.name;
    let lifecycle = view.lifecycle();
    let reason = view.chassis_node.as_ref().and_then(OVNChassisNode::reason);
    let description = format_drain(&lifecycle);
    let rejection = CommandError::Rejected(format!("node/{name}: {description}"));

    if is_reached(desired, view, &lifecycle) {
        if desired == DesiredState::Parked && reason != Some(Reason::Parked) {
            return Err(rejection.into());
        }
        return Ok(Progress::Done);
    }
    ensure_reachable(desired, view, initial)?;
    if desired == DesiredState::Unparked && cannot_return(view) {
        return Ok(Progress::Faulty(description));
    }

    let is_blocked = reason == Some(Reason::MoveBlocked);
    if desired == DesiredState::Parked
        && is_blocked
        && lifecycle.phase != Some(NodePhase::Returning)
        && !force
    {
        let hint = "They move by themselves once that is fixed. To move them now, use --force";
        return Err(CommandError::Rejected(format!("node/{name}: {description}. {hint}")).into());
    }

    // An empty list means that the controller does not know yet whether any port would lose its
    // last gateway.
    if reason == Some(Reason::LastGateway) && lifecycle.ports.is_empty() {
        return Ok(Progress::Pending(description));
    }
    if reason == Some(Reason::LastGateway) && desired.is_drain() && !force {
        return Err(rejection.into());
    }

    if let Some(DrainFailure { job, message, .. }) = blocking_failure(view, initial) {
        bail!(
            "node/{name}: Job {job} failed: {message}. Fix the cause, then delete the Job to \
             retry: kubectl delete job {job} -n {}",
            view.owner().namespace
        );
    }
    Ok(Progress::Pending(description))
}

/// Returns a Job failure that the controller will not retry: a new one, or an earlier one for the
/// node's current role.
fn blocking_failure(view: &NodeView, initial: &NodeView) -> Option<DrainFailure> {
    let failure = view.lifecycle().failure?;
    let is_new = initial.lifecycle().failure.as_ref() != Some(&failure);
    (is_new || failure.role == view.role()).then_some(failure)
}

/// Fails if another client has made the desired state unreachable.
fn ensure_reachable(desired: DesiredState, view: &NodeView, initial: &NodeView) -> Result<()> {
    let name = &view.name;
    if view.is_orphaned() {
        let record = initial.record();
        let id = record.and_then(|record| record.system_id.as_deref());
        bail!(
            "node/{name}: OVNChassis {} was deleted with deletionPolicy Orphan, so the node's rows \
             remain in the databases. To deregister it, stop its ovn-controller, then run \
             ovn-sbctl chassis-del {}",
            view.owner(),
            as_argument(id.unwrap_or_default(), "ID")
        );
    }

    let role = view.role();
    match desired {
        DesiredState::Evacuated if role == Role::Gateway => {
            bail!("node/{name}: another client restored its gateway label")
        }
        DesiredState::Gone if role != Role::None => {
            bail!("node/{name}: another client restored its chassis label")
        }
        DesiredState::Ready(desired_role) if role != desired_role => {
            bail!("node/{name}: another client changed its labels")
        }
        DesiredState::Unparked if view.is_parked_by_cordon() => bail!(
            "node/{name} stays parked while it is cordoned or an autoscaler has tainted it for \
             deletion (spec.drain.onCordon). To end a cordon, run: kubectl uncordon {name}"
        ),
        DesiredState::Unparked | DesiredState::Ready(Role::Gateway) if has_failed_return(view) => {
            bail!("node/{name}: {}", format_drain(&view.lifecycle()))
        }
        _ => Ok(()),
    }
}

fn has_failed_return(view: &NodeView) -> bool {
    let chassis_node = view.chassis_node.as_ref();
    let is_reported = view.lifecycle().message.is_some();
    chassis_node.is_some_and(|node| {
        node.failed_return().is_some() && node.reason() == Some(Reason::MoveUndone) && is_reported
    })
}

/// Whether the return is blocked, or an uplink is down. While the node's daemons are starting, as
/// after a reboot, the uplink may still come up.
fn cannot_return(view: &NodeView) -> bool {
    let (Some(node), Some(health)) = (&view.chassis_node, view.health()) else {
        return false;
    };
    let has_lost_uplink = !health.failed_networks.is_empty()
        && health.faults.first().map(|fault| fault.type_) == Some(UPLINKS_READY);
    match node.reason() {
        Some(Reason::MoveBlocked) => node.phase() == NodePhase::Returning,
        Some(Reason::GatewayFailed) => has_lost_uplink,
        _ => false,
    }
}

fn is_reached(desired: DesiredState, view: &NodeView, lifecycle: &Lifecycle) -> bool {
    let Some(chassis_node) = &view.chassis_node else {
        return desired.is_drain() && !view.is_member() && !view.is_orphaned();
    };
    let spec = &chassis_node.spec;
    let phase = lifecycle.phase.unwrap_or_default();
    let cause = chassis_node.parking_cause();

    match desired {
        DesiredState::Evacuated => {
            let Some(record) = view.record() else {
                return false;
            };
            // The OVNChassisNode holds the result, and its update may arrive after the record's.
            let is_evacuated = record.gateway_evacuated && lifecycle.gateway_evacuated;
            let was_never_gateway = phase.is_in_service();
            let is_or_becomes_gateway = record.serves_as_gateway
                || spec.gateway_flag.is_set()
                || spec.role == Role::Gateway;
            !is_or_becomes_gateway && (is_evacuated || was_never_gateway)
        }
        DesiredState::Gone => false,
        DesiredState::Ready(role) => {
            let has_role =
                spec.role == role && spec.gateway_flag.is_set() == (role == Role::Gateway);
            let is_final_phase = match phase {
                NodePhase::Active => true,
                NodePhase::Parked => {
                    matches!(cause, Some(ParkingCause::Request | ParkingCause::Cordon))
                }
                // A former gateway stays in this phase.
                NodePhase::Evacuated => role == Role::Chassis,
                _ => false,
            };
            // A node that has reverted a revision still takes its role.
            let is_healthy = view.health().is_some_and(|health| health.is_healthy());
            let is_working = chassis_node.has_current_settings() && is_healthy;
            has_role && is_working && is_final_phase
        }
        DesiredState::Parked => {
            // The controller reports the remaining ports shortly after the phase.
            let is_final = match chassis_node.reason() {
                Some(Reason::Parked) => lifecycle.ports.is_empty(),
                Some(Reason::MoveUndone) => !lifecycle.ports.is_empty(),
                reason => reason == Some(Reason::PortsNotMovable),
            };
            let is_requested = cause == Some(ParkingCause::Request);
            phase == NodePhase::Parked && lifecycle.message.is_some() && is_final && is_requested
        }
        DesiredState::Unparked => phase == NodePhase::Active && cause.is_none(),
    }
}

/// Formats a node's phase, remaining gateway ports and message as one line.
pub fn format_drain(lifecycle: &Lifecycle) -> String {
    let mut line = lifecycle.phase.unwrap_or_default().to_string();
    if let Some(bindings) = lifecycle.remaining_bindings
        && bindings > 0
    {
        let ports = format_count(bindings.unsigned_abs() as usize, "gateway port");
        line.push_str(&format!(", {ports} left"));
    }
    match lifecycle.message.as_deref() {
        None | Some("") => line,
        Some(message) => format!("{line}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A node on which a Job failed while it had the chassis role.
    fn with_failed_job(labels: &[&str]) -> NodeView {
        let failure =
            json!({"job": "j", "uid": "u", "reason": "r", "message": "m", "role": "Chassis"});
        NodeView::labeled(labels)
            .with_record(json!({"name": "a"}))
            .with_status(json!({"lifecycle": {"phase": "Stopping", "failure": failure}}))
    }

    #[track_caller]
    fn assert_fails(desired: DesiredState, view: &NodeView, initial: &NodeView, expected: &str) {
        let error = check(desired, view, initial, false)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn fails_if_label_is_restored() {
        let view = with_failed_job(&["n"]);
        assert_fails(
            DesiredState::Gone,
            &view,
            &view,
            "restored its chassis label",
        );
    }

    #[test]
    fn ignores_failure_of_earlier_role() {
        let view = with_failed_job(&[]);
        let progress = check(DesiredState::Gone, &view, &view, false).unwrap();
        assert_eq!(progress, Progress::Pending("Stopping".into()));
    }

    #[test]
    fn fails_on_new_job_failure() {
        let view = with_failed_job(&[]);
        let initial = NodeView::labeled(&[]);
        assert_fails(
            DesiredState::Gone,
            &view,
            &initial,
            "kubectl delete job j -n",
        );
    }

    #[test]
    fn fails_on_failure_of_current_role() {
        let view = with_failed_job(&["n"]);
        assert_fails(
            DesiredState::Evacuated,
            &view,
            &view,
            "kubectl delete job j -n",
        );
    }

    #[test]
    fn former_gateway_becomes_ready() {
        let conditions = ["OVSReady", "ControllerReady"].map(|type_| {
            json!({
                "type": type_,
                "status": "True",
                "reason": "R",
                "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            })
        });
        let view = NodeView::labeled(&["n"]).with_status(json!({
            "appliedHash": "",
            "conditions": conditions,
            "lifecycle": {"phase": "Evacuated"},
        }));

        let progress = check(DesiredState::Ready(Role::Chassis), &view, &view, false).unwrap();
        assert_eq!(progress, Progress::Done);
    }
}
