//! The probe with which a gateway checks that a physical network forwards its packets.

use std::fmt;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An address that gateways probe with ARP or Neighbor Solicitation.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GatewayProbe {
    /// IPv4 or IPv6 address of a device on the network, such as the upstream router.
    #[schemars(length(max = 45))]
    #[x_kube(validation = Rule::new("isIP(self) && (ip(self).isGlobalUnicast() || \
        ip(self).isLinkLocalUnicast())")
        .message("spec.bridgeMappings[].probe.address must be a unicast address without a prefix \
            length, like 203.0.113.1 or fe80::1"))]
    pub address: String,
    /// The VLAN ID with which the uplink reaches the address. If unset, probes are not tagged.
    #[serde(rename = "vlanID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4094))]
    pub vlan_id: Option<i32>,
}

impl fmt::Display for GatewayProbe {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vlan_id {
            Some(id) => write!(formatter, "{} in VLAN {id}", self.address),
            None => write!(formatter, "{}", self.address),
        }
    }
}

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
    Unknown,
}

/// A probe that gets no answer on this node, but does on others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeFailure {
    /// Name of the physical network.
    pub network: String,
    /// The system-ids of the gateways that were answered after the failure began. Only they get
    /// the node's ports on this network.
    #[schemars(length(max = 1024))]
    pub witnesses: Vec<String>,
}
