//! Combines `spec.bridgeMappings[].interface` with the overrides in a Node's annotation.

use std::collections::{BTreeMap, BTreeSet};

use super::OVNChassisNodeSpec;

/// The longest name of a network device: `IFNAMSIZ` without the terminating null, see netdevice(7).
const MAX_INTERFACE_NAME_LENGTH: usize = 15;

/// Why the annotation `ovn.openstack.c5c3.io/uplinks` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUplinks {
    #[error("found {0:?}, expected PHYSICAL_NETWORK=INTERFACE, like physnet1=eno2")]
    Syntax(String),
    #[error("physical network {0} is listed twice")]
    DuplicateNetwork(String),
    #[error("physical network {0} is not in spec.bridgeMappings")]
    UnknownNetwork(String),
    #[error("interface {0} is the uplink of two physical networks")]
    DuplicateInterface(String),
}

impl OVNChassisNodeSpec {
    /// Returns the declared uplink of each physical network that has one.
    ///
    /// `uplinkOverrides` has the form `physnet1=eno2,physnet2=`. An empty value declares no uplink
    /// for that network on this node.
    ///
    /// # Errors
    ///
    /// `uplinkOverrides` is malformed, or does not fit the bridge mappings.
    pub fn declared_uplinks(&self) -> Result<BTreeMap<&str, &str>, InvalidUplinks> {
        let mut overrides = parse_overrides(self.uplink_overrides.as_deref().unwrap_or_default())?;
        let mut uplinks = BTreeMap::new();
        let mut interfaces = BTreeSet::new();

        for mapping in &self.settings.bridge_mappings {
            let network = mapping.physical_network.as_str();
            let interface = overrides.remove(network).or(mapping.interface.as_deref());
            let Some(interface) = interface.filter(|name| !name.is_empty()) else {
                continue;
            };
            if !interfaces.insert(interface) {
                return Err(InvalidUplinks::DuplicateInterface(interface.to_owned()));
            }
            uplinks.insert(network, interface);
        }

        match overrides.into_keys().next() {
            Some(network) => Err(InvalidUplinks::UnknownNetwork(network.to_owned())),
            None => Ok(uplinks),
        }
    }
}

fn parse_overrides(text: &str) -> Result<BTreeMap<&str, &str>, InvalidUplinks> {
    let mut overrides = BTreeMap::new();
    for item in text.split(',').map(str::trim) {
        if item.is_empty() {
            continue;
        }
        let (network, interface) = item
            .split_once('=')
            .filter(|(network, interface)| !network.is_empty() && is_valid_interface(interface))
            .ok_or_else(|| InvalidUplinks::Syntax(item.to_owned()))?;
        if overrides.insert(network, interface).is_some() {
            return Err(InvalidUplinks::DuplicateNetwork(network.to_owned()));
        }
    }
    Ok(overrides)
}

/// Whether `name` is empty, or has the syntax that the CRD requires of an interface.
fn is_valid_interface(name: &str) -> bool {
    name.len() <= MAX_INTERFACE_NAME_LENGTH
        && !name.starts_with(['.', '-'])
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::BridgeMapping;
    use crate::SharedSettings;

    fn spec(overrides: &str) -> OVNChassisNodeSpec {
        let mappings =
            [("a", Some("eth1")), ("b", None)].map(|(network, interface)| BridgeMapping {
                physical_network: network.to_owned(),
                bridge: format!("br-{network}"),
                interface: interface.map(str::to_owned),
                probe: None,
            });
        OVNChassisNodeSpec {
            uplink_overrides: Some(overrides.to_owned()),
            settings: SharedSettings {
                bridge_mappings: mappings.into(),
                ..Default::default()
            },
            ..OVNChassisNodeSpec::default()
        }
    }

    #[rstest]
    #[case::none("", &[("a", "eth1")])]
    #[case::replaces("a=bond0.7", &[("a", "bond0.7")])]
    #[case::moves("a=, b=eth1", &[("b", "eth1")])]
    fn applies_overrides(#[case] overrides: &str, #[case] expected: &[(&str, &str)]) {
        let expected = expected.iter().copied().collect();
        assert_eq!(spec(overrides).declared_uplinks(), Ok(expected));
    }

    #[rstest]
    #[case("a:eth2", InvalidUplinks::Syntax("a:eth2".into()))]
    #[case("a=--help", InvalidUplinks::Syntax("a=--help".into()))]
    #[case("a=eth2,a=eth3", InvalidUplinks::DuplicateNetwork("a".into()))]
    #[case("c=eth2", InvalidUplinks::UnknownNetwork("c".into()))]
    #[case("b=eth1", InvalidUplinks::DuplicateInterface("eth1".into()))]
    fn rejects_invalid_overrides(#[case] overrides: &str, #[case] expected: InvalidUplinks) {
        assert_eq!(spec(overrides).declared_uplinks(), Err(expected));
    }
}
