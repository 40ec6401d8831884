//! The values of `OVNChassisNode.status.drain.reason`, and what each means for `MaintenanceReady`.

use super::conditions::maintenance;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident: $maintenance:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* $name,)*
        }

        impl Reason {
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            pub fn parse(text: &str) -> Option<Self> {
                match text {
                    $(stringify!($name) => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The reason of `MaintenanceReady` that it leads to; the worst of all nodes' is shown.
            pub fn maintenance(self) -> &'static str {
                match self {
                    $(Self::$name => maintenance::$maintenance,)*
                }
            }
        }
    };
}

reasons! {
    WaitingForAgent: IDLE,
    /// Another node has the id that this one brings along.
    DuplicateSystemID: IDLE,
    /// The id that the node brings along cannot be one.
    InvalidSystemID: IDLE,
    /// Another host is registered under the id that the node brings along.
    ForeignSystemID: IDLE,
    /// Another chassis has the node's tunnel address.
    TunnelAddressTaken: IDLE,
    SettingsChanged: IDLE,
    /// The node waits for its certificate, which others have to sign.
    CertificateNotSigned: DEFERRED,
    AsDesired: IDLE,
    /// Other chassis take the gateway ports over.
    MovingTraffic: RUNNING,
    /// The pods of a gateway are being replaced, and its traffic is elsewhere meanwhile.
    RollingGateway: RUNNING,
    /// A person cordoned or parked the gateway: its traffic is elsewhere meanwhile.
    Parked: DEFERRED,
    /// The gateway is parked, but no other chassis can take some of its ports.
    PortsStay: DEFERRED,
    GatewayFlag: RUNNING,
    /// Rows are being removed from the Northbound.
    MovingGateways: RUNNING,
    /// Both databases confirmed that no gateway duty is left.
    NorthboundConfirmed: IDLE,
    /// Somebody puts the removed rows back, again and again.
    RowsComeBack: ERROR,
    /// Ports would be left without any gateway.
    LastGateway: DEFERRED,
    /// The only ones that could take its ports over are drained or rolled themselves.
    SuccessorBusy: DEFERRED,
    TooManyLeave: DEFERRED,
    DatabaseNotSynced: DEFERRED,
    /// Somebody else's Job has the name.
    JobNameTaken: ERROR,
    PodsEnding: DEFERRED,
    /// Rows are being deleted from the Southbound.
    DeletingRows: RUNNING,
    JobFailed: JOB_FAILED,
    /// The API server does not let the controller do what it has to.
    NotAllowed: ERROR,
}
