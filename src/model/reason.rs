//! The values of `OVNChassisNode.status.drain.reason`, and what each means for `MaintenanceReady`.

use super::conditions::maintenance::{DEFERRED, ERROR, IDLE, JOB_FAILED, RUNNING};

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
pub enum Reason {
    WaitingForAgent,
    /// Another node has the id that this one brings along.
    DuplicateSystemID,
    /// The id that the node brings along cannot be one.
    InvalidSystemID,
    /// Another host is registered under the id that the node brings along.
    ForeignSystemID,
    /// Another chassis has the node's tunnel address.
    TunnelAddressTaken,
    SettingsChanged,
    /// The node waits for its certificate, which others have to sign.
    CertificateNotSigned,
    AsDesired,
    /// Other chassis take the gateway ports over.
    MovingTraffic,
    /// The pods of a gateway are being replaced, and its traffic is elsewhere meanwhile.
    RollingGateway,
    /// A person cordoned or parked the gateway: its traffic is elsewhere meanwhile.
    Parked,
    /// The gateway is parked, but no other chassis can take some of its ports.
    PortsStay,
    GatewayFlag,
    /// Rows are being removed from the Northbound.
    MovingGateways,
    /// Both databases confirmed that no gateway duty is left.
    NorthboundConfirmed,
    /// Somebody puts the removed rows back, again and again.
    RowsComeBack,
    /// Ports would be left without any gateway.
    LastGateway,
    /// The only ones that could take its ports over are drained or rolled themselves.
    SuccessorBusy,
    TooManyLeave,
    DatabaseNotSynced,
    /// Somebody else's Job has the name.
    JobNameTaken,
    PodsEnding,
    /// Rows are being deleted from the Southbound.
    DeletingRows,
    JobFailed,
    /// The API server does not let the controller do what it has to.
    NotAllowed,
}

impl Reason {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The reason of `MaintenanceReady` that it leads to. The condition shows the worst of all nodes.
    pub fn maintenance(self) -> &'static str {
        use Reason::*;
        match self {
            WaitingForAgent | DuplicateSystemID | InvalidSystemID | ForeignSystemID
            | TunnelAddressTaken | SettingsChanged | AsDesired | NorthboundConfirmed => IDLE,
            CertificateNotSigned | Parked | PortsStay | LastGateway | SuccessorBusy
            | TooManyLeave | DatabaseNotSynced | PodsEnding => DEFERRED,
            MovingTraffic | RollingGateway | GatewayFlag | MovingGateways | DeletingRows => RUNNING,
            RowsComeBack | JobNameTaken | NotAllowed => ERROR,
            JobFailed => JOB_FAILED,
        }
    }
}
