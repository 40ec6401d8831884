//! Condition types and reasons, and a helper that updates a list of conditions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::lists::truncate_text;

/// Condition types of an OVNChassis.
pub mod chassis {
    pub const SPEC_ACCEPTED: &str = "SpecAccepted";
    pub const CENTRAL_READY: &str = "CentralReady";
    pub const NODES_READY: &str = "NodesReady";
    pub const OVS_READY: &str = "OVSReady";
    pub const CONTROLLER_READY: &str = "ControllerReady";
    pub const UPLINKS_READY: &str = super::node::UPLINKS_READY;
    pub const TUNNELS_READY: &str = super::node::TUNNELS_READY;
    pub const GATEWAYS_READY: &str = "GatewaysReady";
    pub const MAINTENANCE_READY: &str = "MaintenanceReady";
    pub const ROLLOUT_READY: &str = "RolloutReady";
    pub const OBJECTS_READABLE: &str = "ObjectsReadable";
    /// True if all of the conditions above are true.
    pub const READY: &str = "Ready";
    /// Summarizes the node condition of the same type. Not part of `Ready`.
    pub const VERSIONS_COMPATIBLE: &str = super::node::VERSIONS_COMPATIBLE;

    /// Reason of `CentralReady`: the OVNCentral is changing its image.
    pub const CENTRAL_UPGRADING: &str = "CentralUpgrading";
    /// Reason of `NodesReady`: the controller is not allowed to list Nodes.
    pub const NODE_LIST_ERROR: &str = "NodeListError";
    /// Reason of `NodesReady`: an OVNChassisNode or the ConfigMap cannot be written.
    pub const NODES_ERROR: &str = "NodesError";
    /// Reason of `NodesReady`: a selected node belongs to another OVNChassis.
    pub const NODE_OWNED_ELSEWHERE: &str = "NodeOwnedElsewhere";
}

/// Condition types of an OVNChassisNode, written by the agent.
pub mod node {
    pub const APPLIED: &str = "Applied";
    pub const OVS_READY: &str = "OVSReady";
    pub const CONTROLLER_READY: &str = "ControllerReady";
    /// Whether the declared uplinks are valid, and the node reaches the physical networks that it
    /// needs.
    pub const UPLINKS_READY: &str = "UplinksReady";
    /// Whether the node's tunnels work, as far as BFD shows.
    pub const TUNNELS_READY: &str = "TunnelsReady";
    /// The conditions that make up the health of a node, starting with the most fundamental one.
    pub const HEALTH: [&str; 4] = [OVS_READY, CONTROLLER_READY, UPLINKS_READY, TUNNELS_READY];
    /// Whether ovn-controller has a per-node certificate. The message gives its expiry.
    pub const CERTIFICATE_READY: &str = "CertificateReady";
    /// Reports common misconfigurations. Informational only.
    pub const CHECKS_PASSED: &str = "ChecksPassed";
    /// Whether OVN supports this ovn-controller with the central's northd. Only a warning.
    pub const VERSIONS_COMPATIBLE: &str = "VersionsCompatible";

    /// Reason of `UplinksReady` and `TunnelsReady`: ovs-vswitchd has never reported on them.
    pub const NOT_OBSERVED: &str = "NotObserved";
    /// Reason of `UplinksReady`: the node needs uplinks, and all of them are up.
    pub const UPLINKS_UP: &str = "UplinksUp";
    /// Reason of `Applied`: the node has conflicting settings, which were left in place.
    pub const SETTINGS_DIFFER: &str = "SettingsDiffer";
    /// Reason of `OVSReady` and `ControllerReady`: the daemon does not answer on its control socket.
    pub const NOT_RESPONDING: &str = "NotResponding";
    /// Reason of `OVSReady`: a restarted ovs-vswitchd is waiting for its flows to be restored.
    pub const FLOW_RESTORE_WAIT: &str = "FlowRestoreWait";
    /// Reason of `OVSReady`: the wait timed out before the flows were restored.
    pub const FLOW_RESTORE_OVERDUE: &str = "FlowRestoreOverdue";
    /// Reason of `OVSReady`: ovs-vswitchd cannot set up a bridge or a tunnel.
    pub const INTERFACE_ERROR: &str = "InterfaceError";
    /// Reason of `ControllerReady`: a restarted ovn-controller has not installed its flows in time.
    pub const FLOWS_OVERDUE: &str = "FlowsOverdue";
    /// Reason of `TunnelsReady` while it is still True: the last BFD session has just gone down.
    /// Only nodes with gateway rows report this.
    pub const BFD_SESSIONS_LOST: &str = "BFDSessionsLost";
}

/// Reasons of `VersionsCompatible`.
pub mod versions {
    pub const COMPATIBLE: &str = "Compatible";
    pub const DOWNGRADE: &str = "DowngradePending";
    pub const OLDER_THAN_NORTHD: &str = "OlderThanNorthd";
    pub const PINNED: &str = "PausedByVersionPin";
}

/// The reason and the message of a condition.
pub type Explanation = (&'static str, String);
/// `Ok` if the condition is True.
pub type Outcome = Result<Explanation, Explanation>;

/// Reasons of `RolloutReady`.
pub mod rollout {
    pub const COMPLETE: &str = "RolloutComplete";
    pub const PROGRESSING: &str = "RolloutProgressing";
    pub const SETTINGS_FAILED: &str = "SettingsFailed";
    pub const PODS_FAILED: &str = "PodsFailed";
    pub const STALLED: &str = "RolloutStalled";
    pub const NETWORK_IN_USE: &str = "NetworkInUse";
}

/// Reasons of `MaintenanceReady`.
pub mod maintenance {
    pub const IDLE: &str = "MaintenanceIdle";
    pub const RUNNING: &str = "MaintenanceRunning";
    pub const DEFERRED: &str = "MaintenanceDeferred";
    pub const JOB_FAILED: &str = "MaintenanceJobFailed";
    pub const ERROR: &str = "MaintenanceError";
}

/// The desired content of a condition, without its timestamp and generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionSpec {
    pub type_: &'static str,
    pub status: bool,
    pub reason: &'static str,
    pub message: String,
}

/// The maximum length of `message` in a `metav1.Condition`, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 32_768;

/// Returns how far a time that a node has reported is from `now`. A time in the future must not
/// keep a grace period from ending, whether the node's clock is wrong or the node lies.
pub fn reported_age(since: Timestamp, now: Timestamp) -> SignedDuration {
    now.duration_since(since).abs()
}

/// Adds or updates a condition. `lastTransitionTime` changes only if the status does, as the
/// Kubernetes API conventions require.
pub fn set_condition(
    list: &mut Vec<Condition>,
    spec: &ConditionSpec,
    generation: Option<i64>,
    now: &Time,
) {
    let status = if spec.status { "True" } else { "False" };
    let old = list.iter_mut().find(|c| c.type_ == spec.type_);
    let last_transition_time = match &old {
        Some(old) if old.status == status => old.last_transition_time.clone(),
        _ => now.clone(),
    };

    let new = Condition {
        type_: spec.type_.to_owned(),
        status: status.to_owned(),
        reason: spec.reason.to_owned(),
        message: truncate_text(&spec.message, MAX_MESSAGE_BYTES),
        observed_generation: generation,
        last_transition_time,
    };
    match old {
        Some(old) => *old = new,
        None => list.push(new),
    }
}
