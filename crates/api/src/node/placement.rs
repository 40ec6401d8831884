//! The state that the controller stores to decide where a node's gateway ports go.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::announcement::{Announcement, MAX_ANNOUNCEMENTS};
use super::probe::ProbeFailure;
use super::stop::StopResponse;
use super::transfer::{MAX_TRANSFERS, TransferCheck, TransferFailure, TransferSummary};
use crate::serialization::is_false;

/// The fields of `status.lifecycle` that decide where the node's gateway ports go.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlacementStatus {
    /// Whether a `Gateway_Chassis` or `HA_Chassis` row refers to the node. Its agent then sends
    /// heartbeats.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_gateway_rows: bool,
    /// The last `heartbeat`, if no other arrived within 30 seconds. While the two fields are equal,
    /// the rest of the agent's report is stale.
    pub missed_heartbeat: Option<i64>,
    /// The probes that other gateways get answers to, but this one does not. It does not forward on
    /// these networks until it reports `Answered`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probe_failures: Vec<ProbeFailure>,
    /// Set if `ovs-vswitchd` does not respond, and no other gateway sees its BFD sessions. An
    /// unresponsive switch whose sessions are up is considered busy, and keeps its gateway ports.
    #[serde(rename = "lostBFD", default, skip_serializing_if = "is_false")]
    pub lost_bfd: bool,
    /// Set while the node must not host gateway ports.
    pub parking: Option<Parking>,
    /// Set while recent failures are remembered.
    pub hold_down: Option<HoldDown>,
    /// Set while gateway ports have yet to move from or to the node. While it is `Running` on any
    /// node, rollouts and preStop hooks leave the nodes alone that are in sync with the Southbound
    /// database. `Blocked` means that the move would interrupt traffic.
    pub port_move: Option<MoveState>,
    /// The chassis that did not claim the ports of the current move, and are skipped as successors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_successors: Vec<FailedSuccessor>,
    /// The MAC addresses of the ports that have just moved to the node. The agent announces each
    /// one once, when it is added to the list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_ANNOUNCEMENTS))]
    pub announcements: Vec<Announcement>,
    /// The result of the connection transfer in the latest planned move or return of the ports.
    pub last_transfer: Option<TransferSummary>,
    /// One check for each gateway that shares a port with the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_TRANSFERS))]
    pub transfer_checks: Vec<TransferCheck>,
    /// Set while the node could not send its connections to one of those gateways.
    pub transfer_failure: Option<TransferFailure>,
    /// The response to `stopRequest`.
    pub stop_response: Option<StopResponse>,
}

impl PlacementStatus {
    /// Whether the node has yet to recover from a failure for which it was parked.
    pub fn is_failing(&self) -> bool {
        self.hold_down.as_ref().is_some_and(HoldDown::is_failing)
    }
}

/// Why a node is parked.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Parking {
    /// The first of these that applies: `Request`, `Cordon`, `Failure`, `Restart`, `Stop`,
    /// `FailedReturn` or `HoldDown`.
    pub cause: ParkingCause,
    /// The end of the hold-down time. The ports return after it, unless another cause applies.
    /// Unset while the node is unhealthy.
    pub until: Option<Time>,
}

impl Parking {
    /// Whether the node has worked for the whole hold-down time.
    pub fn is_hold_down_over(&self, now: Timestamp) -> bool {
        self.until.as_ref().is_some_and(|until| until.0 <= now)
    }
}

/// Why a node is parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ParkingCause {
    /// The Node has the annotation `ovn.openstack.c5c3.io/park`.
    Request,
    /// The Node is cordoned, and `spec.drain.onCordon` is `MoveGateways`.
    Cordon,
    /// The node has stopped forwarding, and does not work yet.
    Failure,
    /// The operator restarts the node, or changes its settings.
    Restart,
    /// `status.stopRequest` asks for it.
    Stop,
    /// The node did not claim its ports when they returned.
    FailedReturn,
    /// The other causes have ended.
    HoldDown,
}

/// The recent failures of a node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HoldDown {
    /// How many times the hold-down time of 15 seconds is doubled.
    pub doublings: i32,
    /// When the node recovered from its latest failure. Unset until it has.
    pub recovery_time: Option<Time>,
}

impl HoldDown {
    /// Whether the node has yet to recover from its latest failure.
    pub fn is_failing(&self) -> bool {
        self.recovery_time.is_none()
    }
}

/// The state of a move of gateway ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MoveState {
    Running,
    Blocked,
}

/// A chassis that did not claim gateway ports. It is tried again once `request` or `health`
/// changes.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailedSuccessor {
    /// The system-id of the chassis. It is the node's own if its ports did not return.
    #[serde(rename = "systemID")]
    pub system_id: String,
    /// Human-readable name of the chassis, and the ports.
    pub message: String,
    /// The cause of the request to park the node at that time, if there was one.
    pub request: Option<ParkingCause>,
    /// Hash of the health that the chassis reported at that time.
    pub health: String,
}
