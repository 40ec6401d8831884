//! The values of `OVNChassisNode.status.lifecycle.reason` and their effect on `MaintenanceReady`.

use super::chassis::MaintenanceReason;

/// The reason why a node is in its current phase.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantNames,
)]
pub enum Reason {
    /// The node's agent has yet to report.
    WaitingForAgent,
    /// Another node uses this node's system-id.
    DuplicateSystemID,
    /// The node's existing system-id is malformed, or it has none and must not be given one.
    InvalidSystemID,
    /// Another host is registered under the node's existing system-id.
    ForeignSystemID,
    /// Another chassis has the node's tunnel address.
    TunnelAddressTaken,
    /// `spec.externalPods` does not select the pod of the node's ovn-controller.
    PodsNotSelected,
    /// The agent has not applied the latest settings yet.
    SettingsChanged,
    /// The issuer has not signed the node's certificate yet.
    CertificateNotSigned,
    /// The node does not announce itself as a gateway until its declared uplinks are up.
    WaitingForUplinks,
    /// The node matches its spec.
    UpToDate,
    /// Gateway ports are moving to other chassis, or back.
    MovingTraffic,
    /// The gateway's traffic has been moved away while the operator restarts it.
    Restarting,
    /// The gateway's traffic has been moved away because it is cordoned, parked or stopping.
    Parked,
    /// The gateway is parked, but no other chassis can take some of its ports.
    PortsNotMovable,
    /// A planned move was undone, because a chassis did not claim its ports.
    MoveUndone,
    /// A planned move waits, because it would cut traffic.
    MoveBlocked,
    /// The gateway is parked because it stopped forwarding.
    GatewayFailed,
    /// The gateway stays parked until it has worked for the hold-down time.
    HoldDown,
    /// The agent has yet to update `enable-chassis-as-gw`.
    GatewayFlag,
    /// Another client keeps recreating the removed gateway rows.
    GatewayRowsRecreated,
    /// Ports would be left without any gateway.
    LastGateway,
    /// Every possible successor is itself being drained or updated.
    SuccessorBusy,
    /// The node is in use, and would lose its role together with others or by a selector edit.
    RemovalBlocked,
    /// The controller has no current view of an OVN database.
    DatabaseNotSynced,
    /// A Job with the required name exists and has a different owner.
    JobNameTaken,
    /// The node's pods are terminating.
    PodsTerminating,
    /// The node's gateway rows, or the rows of its chassis, are being deleted.
    DeletingRows,
    /// The node's maintenance Job failed.
    JobFailed,
    /// The API server denied a request of the controller, or did not answer it.
    PermissionDenied,
}

impl Reason {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The corresponding reason of `MaintenanceReady`, which reports the most severe of all nodes.
    pub fn maintenance(self) -> MaintenanceReason {
        use Reason::*;
        match self {
            WaitingForAgent | DuplicateSystemID | InvalidSystemID | ForeignSystemID
            | TunnelAddressTaken | PodsNotSelected | SettingsChanged | UpToDate => {
                MaintenanceReason::Idle
            }
            CertificateNotSigned | WaitingForUplinks | GatewayFailed | HoldDown | MoveBlocked
            | Parked | PortsNotMovable | LastGateway | SuccessorBusy | RemovalBlocked
            | DatabaseNotSynced | PodsTerminating => MaintenanceReason::Deferred,
            MovingTraffic | Restarting | GatewayFlag | DeletingRows => MaintenanceReason::Running,
            MoveUndone | GatewayRowsRecreated | JobNameTaken | PermissionDenied => {
                MaintenanceReason::Error
            }
            JobFailed => MaintenanceReason::JobFailed,
        }
    }
}
