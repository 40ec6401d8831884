//! The fields of an `OVNChassis` that connect its nodes to physical networks and to each other.

use std::fmt;

use derive_more::Display;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Splits a value of `ovn-bridge-mappings` into `(physical network, bridge)` pairs.
///
/// Like `ovn-controller` (`controller/patch.c`), this keeps whitespace as part of a name, and ignores
/// everything from the first entry that lacks one of the two names.
pub fn parse_bridge_mappings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(',').map_while(|entry| {
        let (network, bridge) = entry.split_once(':')?;
        (!network.is_empty() && !bridge.is_empty()).then_some((network, bridge))
    })
}

/// Maps a physical network to a bridge.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeMapping {
    /// Name of the physical network, as in the `network_name` option of a localnet port.
    #[schemars(length(max = 256))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$')")
        .message("spec.bridgeMappings[].physicalNetwork must be 1 to 64 letters, digits, '_', '.' \
            and '-', and not start with '.' or '-'"))]
    pub physical_network: String,
    /// Name of the bridge. At most 15 characters. `br-int` is reserved for OVN.
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && self != \
        'br-int'")
        .message("spec.bridgeMappings[].bridge must be 1 to 15 letters, digits, '_', '.' and '-', \
            not start with '.' or '-', and not be br-int, which is reserved for OVN"))]
    pub bridge: String,
    /// Name of the host interface that connects the bridge to the physical network: a NIC, a kernel
    /// bond or a VLAN device. The node adds it to the bridge and sets it up, unless it has a host
    /// address or belongs to another bridge or bond. The Node annotation
    /// `ovn.openstack.c5c3.io/uplinks` takes precedence. If unset, add the uplink yourself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && \
        !(self in ['br-int', 'lo', 'ovs-system'])")
        .message("spec.bridgeMappings[].interface must be the name of a NIC, bond or VLAN device: \
            1 to 15 letters, digits, '_', '.' and '-', and not br-int, lo or ovs-system"))]
    pub interface: Option<String>,
    /// An address that gateways probe, to detect a network that fails behind a working link. A
    /// gateway that gets no answer loses its ports to one that does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<GatewayProbe>,
}

/// Tunnel protocol between chassis.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum EncapType {
    #[default]
    Geneve,
    Vxlan,
}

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

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::two("a:br-a,b:br-b", &[("a", "br-a"), ("b", "br-b")])]
    #[case::space("a:br-a, b:br-b", &[("a", "br-a"), (" b", "br-b")])]
    #[case::newline("a:br-a\n", &[("a", "br-a\n")])]
    #[case::leading_comma(",a:br-a", &[])]
    #[case::no_bridge("a:br-a,b:,c:br-c", &[("a", "br-a")])]
    #[case::no_network(":br-a,b:br-b", &[])]
    #[case::no_colon("a=br-a,b:br-b", &[])]
    fn reads_mappings_as_ovn_does(#[case] text: &str, #[case] expected: &[(&str, &str)]) {
        assert_eq!(Vec::from_iter(parse_bridge_mappings(text)), expected);
    }
}
