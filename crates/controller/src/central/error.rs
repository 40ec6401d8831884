//! The reasons why a central cannot be used. Each is reported in the `CentralReady` condition.

use ovn_chassis_api::conditions::Explanation;
use ovn_chassis_api::reason::CentralReason;
use ovn_chassis_ovsdb::ClientError;
use ovn_chassis_ovsdb::endpoint::ParseEndpointError;

use super::dns::Unresolved;

/// Why the controller cannot connect to a central.
#[derive(Debug, thiserror::Error)]
pub enum CentralError {
    #[error("OVNCentral {name} cannot be read: {cause}; grant the controller this permission")]
    Forbidden { name: String, cause: String },
    #[error(
        "OVNCentral {name} does not exist in the namespace of this OVNChassis: create it (or \
         install its CustomResourceDefinition), or set the addresses in spec.central"
    )]
    NotFound { name: String },
    #[error(
        "OVNCentral {name} is upgrading from {installed} to {desired}: the nodes get a new \
         image once it has finished"
    )]
    Upgrading {
        name: String,
        installed: String,
        desired: String,
    },
    #[error("OVNCentral {name} {cause}")]
    NotReady { name: String, cause: NotReady },
    #[error("{field} is {value:?}: {cause}")]
    InvalidAddress {
        field: String,
        value: String,
        cause: ParseEndpointError,
    },
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl CentralError {
    /// Returns the reason of the `CentralReady` condition.
    pub fn reason(&self) -> CentralReason {
        match self {
            Self::Forbidden { .. } => CentralReason::CentralReadError,
            Self::NotFound { .. } => CentralReason::CentralNotFound,
            Self::Upgrading { .. } => CentralReason::CentralUpgrading,
            Self::NotReady { .. } => CentralReason::CentralNotReady,
            Self::InvalidAddress { .. } => CentralReason::AddressInvalid,
            Self::Unresolved(_) => CentralReason::AddressNotResolved,
            Self::Secret(SecretError::NotFound { .. }) => CentralReason::ClientSecretPending,
            Self::Secret(SecretError::Unreadable { .. }) => CentralReason::ClientSecretReadError,
            Self::Secret(SecretError::MissingKeys { .. } | SecretError::Invalid { .. }) => {
                CentralReason::ClientSecretIncomplete
            }
            Self::Secret(SecretError::Foreign { .. } | SecretError::Unwritable { .. }) => {
                CentralReason::ClientSecretWriteError
            }
            Self::Client(_) => CentralReason::DatabaseNotReachable,
        }
    }

    /// Returns the reason and the message of the `CentralReady` condition.
    pub fn explain(&self) -> Explanation<CentralReason> {
        (self.reason(), self.to_string())
    }
}

/// What is missing from the status of an OVNCentral.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("has no Ready condition yet: its operator has not reported")]
    NoCondition,
    #[error("is not Ready ({reason}: {message}): check its conditions")]
    Condition { reason: String, message: String },
    #[error("has no status.{database}.internalDbAddress: its operator must publish it")]
    NoAddress { database: &'static str },
    #[error("has ssl: addresses and no status.clientSecretName")]
    NoClientSecret,
}

/// Why a Secret with a client certificate cannot be used.
///
/// Causes are stored as text, because each poll compares its result with the previous one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("Secret {name} does not exist: create it with tls.crt, tls.key and ca.crt")]
    NotFound { name: String },
    #[error(
        "Secret {name} cannot be read: {cause}; check its name, or grant the controller this permission"
    )]
    Unreadable { name: String, cause: String },
    #[error("Secret {name} exists and is not managed by ovn-chassis: rename or delete it")]
    Foreign { name: String },
    #[error("Secret {name}, which holds the certificate in use, cannot be written: {cause}")]
    Unwritable { name: String, cause: String },
    #[error("Secret {name} lacks {}: add the missing keys", keys.join(", "))]
    MissingKeys {
        name: String,
        keys: Vec<&'static str>,
    },
    #[error("Secret {name}: {cause}")]
    Invalid { name: String, cause: String },
}

impl SecretError {
    /// Returns the reason and the message of the `CentralReady` condition.
    pub fn explain(&self) -> Explanation<CentralReason> {
        CentralError::from(self.clone()).explain()
    }
}
