//! The results of the probes with which a gateway checks that its physical networks forward.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a gateway's probe of one physical network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeStatus {
    /// Name of the physical network.
    #[schemars(length(max = 64))]
    pub network: String,
    /// The address that is probed, and its VLAN.
    #[schemars(length(max = 64))]
    pub target: String,
    /// `Unanswered` after two seconds without an answer, and `Answered` after five seconds with
    /// answers. `Unknown` until then, and while the uplink is down.
    pub state: ProbeState,
}

impl ProbeStatus {
    /// Describes the state `Unanswered`.
    pub fn describe_failure(&self) -> String {
        let Self {
            network, target, ..
        } = self;
        format!("physical network {network}: {target} does not answer the probe")
    }
}

/// Whether a probe is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ProbeState {
    Answered,
    Unanswered,
    #[default]
    #[serde(other)]
    Unknown,
}

/// A probe that gets no answer on this node, but does on others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProbeFailure {
    /// Name of the physical network.
    pub network: String,
    /// The system-ids of the gateways that were answered after the failure began. Only they get
    /// the node's ports on this network.
    #[schemars(length(max = 1024))]
    pub reachable_from: Vec<String>,
}
