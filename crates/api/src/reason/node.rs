//! The reasons of the conditions that an agent reports.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// The reason of a condition of an OVNChassisNode, grouped by the type of the condition.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
pub enum NodeReason {
    // `Applied`
    Applied,
    Applying,
    ApplyFailed,
    InvalidSettings,
    Reverted,
    WaitingForSystemID,
    WaitingForCentral,
    /// The node has conflicting settings, which were left in place.
    SettingsDiffer,
    Overridden,
    BridgeMismatch,
    DriftRepaired,
    GatewayFlagKept,

    // `OVSReady`. Those about the database also apply to `Applied` and `ControllerReady`
    Running,
    DatabaseReplaced,
    DatabaseUnreachable,
    DatabaseNotFound,
    ForeignOpenVSwitch,
    /// The daemon has exited, or has not started. Also of `ControllerReady`.
    NotRunning,
    /// The daemon does not answer on its control socket. Also of `ControllerReady`.
    NotResponding,
    /// A restarted ovs-vswitchd is waiting for its flows to be restored.
    FlowRestoreWait,
    /// The wait timed out before the flows were restored.
    FlowRestoreOverdue,
    BFDSessionsPending,
    /// ovs-vswitchd cannot set up a bridge or a tunnel.
    InterfaceError,

    // `ControllerReady`
    Connected,
    NotConnected,
    ForeignOVNController,
    FlowsPending,
    /// A restarted ovn-controller has not installed its flows in time.
    FlowsOverdue,
    /// Something does not work that did under the last pod that was ready.
    Regression,

    // `UplinksReady`
    /// ovs-vswitchd has never reported on the uplinks. Also of `TunnelsReady`.
    NotObserved,
    /// The node needs uplinks, and all of them are up.
    UplinksUp,
    NoUplinksNeeded,
    UplinkDown,
    UplinkMissing,
    UplinkRefused,
    InvalidAnnotation,

    // `TunnelsReady`
    TunnelsUp,
    /// Still True: the last BFD session of a node with gateway rows has just gone down.
    BFDSessionsLost,
    BFDSessionsDown,

    // `CertificateReady`
    CertificateValid,
    WaitingForCertificate,
    CertificateExpired,
    CertificateNotWritten,

    // `ChecksPassed`
    NoProblemsFound,
    ProblemsFound,

    // `VersionsCompatible`
    Compatible,
    DowngradePending,
    OlderThanNorthd,
    NorthdVersionMismatch,
}

impl NodeReason {
    /// Returns `None` if the reason is unknown to this version.
    pub fn of(condition: &Condition) -> Option<Self> {
        condition.reason.parse().ok()
    }

    /// Whether the condition has this reason.
    pub fn matches(self, condition: &Condition) -> bool {
        Self::of(condition) == Some(self)
    }
}
