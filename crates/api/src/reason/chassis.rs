//! The reasons of an OVNChassis's conditions that the controller or the CLI tell apart.

/// The reason of `CentralReady`.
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
pub enum CentralReason {
    CentralResolved,
    CentralReadError,
    CentralNotFound,
    CentralNotReady,
    CentralUpgrading,
    AddressInvalid,
    AddressNotResolved,
    ClientSecretPending,
    ClientSecretReadError,
    ClientSecretIncomplete,
    ClientSecretWriteError,
    ClientCertificateRejected,
    ClientCertificateUnverified,
    DatabaseNotReachable,
}

/// The reasons of `NodesReady` for which a selected node may have no OVNChassisNode.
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
pub enum MissingNodesReason {
    /// The controller is not allowed to list Nodes.
    NodeListError,
    /// An OVNChassisNode or the ConfigMap cannot be written.
    NodesError,
    /// A selected node belongs to another OVNChassis.
    NodeOwnedElsewhere,
}

/// The reason of `RolloutReady`.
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
pub enum RolloutReason {
    RolloutComplete,
    RolloutProgressing,
    RolloutStalled,
    SettingsFailed,
    PodsFailed,
    NetworkInUse,
}

/// The reason of `MaintenanceReady`, from the least to the most severe.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    strum::Display,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[strum(prefix = "Maintenance")]
pub enum MaintenanceReason {
    Idle,
    Deferred,
    Running,
    JobFailed,
    Error,
}
