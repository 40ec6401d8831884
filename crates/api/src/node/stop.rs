//! The request of a preStop hook to stop a node's daemons, and the controller's response.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::serialization::is_false;

/// A preStop hook asks whether it may stop its daemon.
#[skip_serializing_none]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StopRequest {
    /// Identifies one run of the hook.
    pub id: i64,
    /// Starts at 1. The hook increments it every few seconds, to notice if nobody answers any more.
    pub generation: i64,
    /// How much longer the hook was going to wait when it sent this generation.
    pub seconds_left: Option<i32>,
    /// True if the hook only waits for the moves that are running. Otherwise it parks the node.
    pub keeps_ports: Option<bool>,
}

impl StopRequest {
    /// Whether the node's gateway ports have to leave first.
    pub fn moves_ports(self) -> bool {
        self.keeps_ports != Some(true)
    }
}

/// The controller's response to a stop request.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StopResponse {
    /// The `id` of the request.
    pub id: i64,
    /// The latest `generation` of the request at which the move was in progress. If this falls
    /// behind, the hook stops waiting.
    pub observed_generation: i64,
    /// Whether the daemons may stop, because the ports have left or cannot leave.
    #[serde(default, skip_serializing_if = "is_false")]
    pub allowed: bool,
    /// Why gateway ports stay on the node. Unset if they are moving or have left.
    pub message: Option<String>,
}
