//! The transfer of connections between two gateways (`spec.drain.transferConnections`).

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use strum::{IntoStaticStr, VariantArray};

use crate::lists::format_count;

/// The most transfers that a node takes part in at once.
pub const MAX_TRANSFERS: usize = 64;
/// The most routers whose connections are transferred in one batch.
pub const MAX_TRANSFER_ROUTERS: usize = 2000;
/// The length of [`ConnectionTransfer::id`].
pub const TRANSFER_ID_LENGTH: usize = 12;

/// How other gateways reach and recognize an agent.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransferEndpoint {
    /// TCP port on `spec.nodeIP`. It is open while the node has transfers or checks.
    pub port: i32,
    /// SHA-256 of the agent's certificate. Its key exists only in the agent's memory.
    #[schemars(length(max = 64))]
    pub fingerprint: String,
    /// Whether the agent knows `lifecycle.transferChecks` and the action `Count`.
    pub runs_checks: Option<bool>,
}

/// A transfer without connections, which two gateways repeat in both directions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferCheck {
    /// The same at both ends. It changes with the address or the key of either.
    pub id: String,
    /// `IP:PORT` of the other end.
    pub address: String,
    /// `transferEndpoint.fingerprint` of the other end.
    pub fingerprint: String,
}

/// One end of a transfer. The agent runs it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionTransfer {
    /// The same at both ends.
    pub id: String,
    /// The system-id of the node that is being drained or parked, or that returns.
    pub move_of: String,
    /// On the old gateway `Send`, or `SendAndDelete` once it no longer needs its entries. On the
    /// new one, `Replace` before the ports move, and `Add` afterwards, which keeps the entries that
    /// it has. `Count` has no other end: the old gateway reports its connections as `missed`.
    pub action: TransferAction,
    /// `IP:PORT` of the other end.
    pub address: String,
    /// `transferEndpoint.fingerprint` of the other end.
    pub fingerprint: String,
    /// Names of the logical routers.
    #[schemars(length(max = MAX_TRANSFER_ROUTERS))]
    pub routers: Vec<String>,
    /// Deadline for the whole transfer, including the time to connect.
    pub timeout_seconds: i32,
}

/// What one end does with the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TransferAction {
    Send,
    SendAndDelete,
    Replace,
    Add,
    Count,
}

impl TransferAction {
    /// Whether this end sends connections.
    pub fn is_source(self) -> bool {
        matches!(self, Self::Send | Self::SendAndDelete)
    }
}

/// The result of a transfer or a check at its receiving end, or of a `Count`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferResult {
    /// The `id` of the transfer.
    #[schemars(length(max = TRANSFER_ID_LENGTH))]
    pub id: String,
    /// Number of the sender's open connections that this node has now.
    pub transferred: i32,
    /// Number of those that it lacks. Unset if the transfer is incomplete, so that the number is
    /// unknown.
    pub missed: Option<i32>,
    /// The most serious problem. The agent's log has the details.
    pub problem: Option<TransferProblem>,
}

/// Why connections were not transferred.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
    VariantArray,
)]
pub enum TransferProblem {
    NotOffered,
    BatchTooLarge,
    Unreachable,
    TimedOut,
    Interrupted,
    ConntrackUnavailable,
    ZoneMissing,
    TableFull,
    Conflict,
    UnsupportedProtocol,
    #[serde(other)]
    Unknown,
}

impl TransferProblem {
    /// Every reason.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// Whether no repair would save the connections that have this problem.
    pub fn is_unavoidable(self) -> bool {
        matches!(self, Self::Conflict | Self::UnsupportedProtocol)
    }

    fn explain(self) -> &'static str {
        match self {
            Self::NotOffered => {
                "give both a running agent, an InternalIP, and an OVNChassis that does not turn \
                 transfers off"
            }
            Self::BatchTooLarge => "split the HA chassis group, or shorten the router's name",
            Self::Unreachable => "allow TCP between their InternalIPs, by default to port 9479",
            Self::TimedOut => "check the CPU limits of both agents, and the MTU between them",
            Self::Interrupted => "read in the log of the old gateway's agent why it stopped",
            Self::ConntrackUnavailable => {
                "give both the kernel datapath, and their agents the capability NET_ADMIN"
            }
            Self::ZoneMissing => {
                "use OVN 23.06.1 or later on both, and routers without options:snat-ct-zone"
            }
            Self::TableFull => "raise net.netfilter.nf_conntrack_max on the new gateway",
            Self::Conflict => "the new gateway had translated their ports differently already",
            Self::UnsupportedProtocol => "only TCP, UDP and ICMP echo are transferred",
            Self::Unknown => "the agent is of a later release, and its log has the cause",
        }
    }
}

/// The result of the connection transfers of one move.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransferSummary {
    /// When the move ended. Unset while it is running.
    pub completion_time: Option<Time>,
    /// Number of connections that the new gateways have got.
    pub transferred: i64,
    /// Number of those that they are known to lack.
    pub missed: i64,
    /// Number of routers whose transfer was skipped or cut short. An unknown number of their
    /// connections is in neither of the other counts.
    #[serde(default)]
    pub incomplete_routers: i64,
    /// The first occurrence of each problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<TransferFailure>,
}

impl TransferSummary {
    pub fn is_complete(&self) -> bool {
        self.completion_time.is_some()
    }
}

/// A problem between two gateways.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferFailure {
    /// Machine-readable reason.
    pub reason: TransferProblem,
    /// Name of the old gateway.
    pub source: String,
    /// Name of the new gateway.
    pub destination: String,
}

impl TransferFailure {
    /// Describes the problem, how to repair it, and how to do without transfers.
    pub fn describe_options(&self) -> String {
        format!(
            "{self}, or set spec.drain.transferConnections to false to move ports without their \
             connections"
        )
    }
}

impl fmt::Display for TransferFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            reason,
            source,
            destination,
        } = self;
        let explanation = reason.explain();
        write!(
            f,
            "{reason:?} from {source} to {destination}: {explanation}"
        )
    }
}

impl fmt::Display for TransferSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = format_count(self.transferred.unsigned_abs() as usize, "connection");
        write!(f, "transferred {count}")?;
        if self.missed > 0 {
            write!(f, " and missed {}", self.missed)?;
        }
        if self.incomplete_routers > 0 {
            let count = format_count(self.incomplete_routers.unsigned_abs() as usize, "router");
            write!(f, ", incomplete for {count}")?;
        }
        for failure in &self.failures {
            write!(f, "; {failure}")?;
        }
        Ok(())
    }
}
