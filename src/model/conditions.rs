//! Condition types and reasons that users see, and the one way to change a condition.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use super::lists::cut;

/// Condition types of an OVNChassis.
pub mod chassis {
    pub const SPEC_ACCEPTED: &str = "SpecAccepted";
    pub const CENTRAL_READY: &str = "CentralReady";
    pub const NODES_READY: &str = "NodesReady";
    pub const OVS_READY: &str = "OVSReady";
    pub const CONTROLLER_READY: &str = "ControllerReady";
    pub const MAINTENANCE_READY: &str = "MaintenanceReady";
    /// All of the above together.
    pub const READY: &str = "Ready";
    /// Summarizes the node condition of the same type. Not part of `Ready`.
    pub const VERSIONS_COMPATIBLE: &str = super::node::VERSIONS_COMPATIBLE;
}

/// Condition types of an OVNChassisNode; the agent writes them.
pub mod node {
    pub const APPLIED: &str = "Applied";
    pub const OVS_READY: &str = "OVSReady";
    pub const CONTROLLER_READY: &str = "ControllerReady";
    /// Whether ovn-controller has the node's own certificate, and until when it is valid.
    pub const CERTIFICATE_READY: &str = "CertificateReady";
    /// Nothing depends on it: it names common mistakes.
    pub const CHECKS_PASSED: &str = "ChecksPassed";
    /// Whether OVN supports this ovn-controller with the central's northd. Only a warning.
    pub const VERSIONS_COMPATIBLE: &str = "VersionsCompatible";

    /// Reason of `Applied`: somebody else set something on the node before, and it stays.
    pub const SETTINGS_DIFFER: &str = "SettingsDiffer";
    /// Reason of `OVSReady`: a restarted datapath waits for its flows.
    pub const FLOW_RESTORE_WAIT: &str = "FlowRestoreWait";
    /// Reason of `OVSReady`: it waits no longer, and they are not in.
    pub const FLOW_RESTORE_OVERDUE: &str = "FlowRestoreOverdue";
}

/// Reasons of `VersionsCompatible`.
pub mod versions {
    pub const COMPATIBLE: &str = "Compatible";
    pub const DOWNGRADE: &str = "DowngradePending";
    pub const OLDER_THAN_NORTHD: &str = "OlderThanNorthd";
    pub const PINNED: &str = "PausedByVersionPin";
}

/// Reasons of `MaintenanceReady`.
pub mod maintenance {
    pub const IDLE: &str = "MaintenanceIdle";
    pub const RUNNING: &str = "MaintenanceRunning";
    pub const DEFERRED: &str = "MaintenanceDeferred";
    pub const JOB_FAILED: &str = "MaintenanceJobFailed";
    pub const ERROR: &str = "MaintenanceError";
}

/// A condition's desired content, without its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionSpec {
    pub type_: &'static str,
    pub status: bool,
    pub reason: &'static str,
    pub message: String,
}

/// Longest message the API accepts in a condition (Kubernetes API conventions).
pub const MAX_MESSAGE: usize = 32_768;

/// Sets one condition in a list and keeps `lastTransitionTime` unless the status flips (Kubernetes API conventions).
pub fn set_condition(
    list: &mut Vec<Condition>,
    spec: &ConditionSpec,
    generation: Option<i64>,
    now: &Time,
) {
    let status = if spec.status { "True" } else { "False" };
    let old = list.iter_mut().find(|c| c.type_ == spec.type_);
    let since = old
        .as_ref()
        .filter(|old| old.status == status)
        .map_or(now, |old| &old.last_transition_time)
        .clone();
    let new = Condition {
        type_: spec.type_.to_owned(),
        status: status.to_owned(),
        reason: spec.reason.to_owned(),
        message: cut(&spec.message, MAX_MESSAGE),
        observed_generation: generation,
        last_transition_time: since,
    };
    match old {
        Some(old) => *old = new,
        None => list.push(new),
    }
}
