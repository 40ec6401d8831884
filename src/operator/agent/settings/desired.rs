//! Derives the desired contents of the local database from the spec. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_api::service_names::canonical_service_name;
use ovn_chassis_api::{OVNChassisNode, OVNChassisNodeSpec};
use ovn_chassis_ovsdb::endpoint::Endpoint;
use ovn_chassis_ovsdb::{Endpoints, ParseEndpointError};

use crate::agent::apply::setting::{DesiredSettings, Setting};
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::host::Address;

/// A setting that cannot be applied. What the CRD validates is not checked again.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSetting {
    #[error(
        "encap-ip: found {0:?}, expected one IPv4 or IPv6 address of this node (--encap-ip, or \
         HOST_IP from status.hostIP)"
    )]
    EncapIp(String),
    #[error("spec.encapCIDRs: found {0:?}, expected networks like 10.20.0.0/24")]
    EncapCidr(String),
    #[error(
        "spec.encapCIDRs: found {:?}, expected a network in which this node has an address; it \
         has {}"
    , .cidrs.join(", "), format_name_list(.addresses))]
    NoAddressInCidrs {
        cidrs: Vec<String>,
        addresses: Vec<String>,
    },
    #[error("spec.ovnRemote: found {remote:?}, expected ssl:IP:PORT[,…] ({source})")]
    Remote {
        remote: String,
        source: ParseEndpointError,
    },
}

/// The keys of `external_ids` that the agent manages on every node.
pub const MANAGED_KEYS: [&str; 7] = [
    "system-id",
    "hostname",
    "ovn-remote",
    "ovn-remote-probe-interval",
    "ovn-encap-type",
    "ovn-encap-ip",
    "ovn-bridge-mappings",
];

/// Whether the database was configured for OVN. `ovs-ctl` alone sets only `system-id` and
/// `hostname`.
pub fn has_chassis_settings(database: &LocalDatabase) -> bool {
    MANAGED_KEYS
        .iter()
        .any(|key| key.starts_with("ovn-") && database.external_ids.contains_key(*key))
}

/// Chooses `ovn-encap-ip`: the node's address in `spec.encapCIDRs`, or else the Node's
/// `InternalIP`, or else `host_ip`.
///
/// Keeps `current` while it matches, so that an additional address does not move the tunnels. A
/// virtual IP may move to another node, so it is kept only while no other address matches.
/// `addresses` must have the virtual IPs last.
///
/// # Errors
///
/// An address or network is malformed, or the node has no address in the networks.
pub fn choose_encap_ip(
    spec: &OVNChassisNodeSpec,
    host_ip: &str,
    addresses: &[Address],
    current: Option<&str>,
) -> Result<String, InvalidSetting> {
    if spec.settings.encap_cidrs.is_empty() {
        let text = spec.node_ip.as_deref().unwrap_or(host_ip);
        let ip: IpAddr = text
            .parse()
            .map_err(|_| InvalidSetting::EncapIp(text.to_owned()))?;
        return Ok(ip.to_string());
    }

    let networks = spec
        .settings
        .encap_cidrs
        .iter()
        .map(|cidr| {
            cidr.parse()
                .map_err(|_| InvalidSetting::EncapCidr(cidr.clone()))
        })
        .collect::<Result<Vec<IpNet>, _>>()?;
    let candidates: Vec<&Address> = addresses
        .iter()
        .filter(|address| networks.iter().any(|network| network.contains(&address.ip)))
        .collect();
    let Some(preferred) = candidates.first() else {
        return Err(InvalidSetting::NoAddressInCidrs {
            cidrs: spec.settings.encap_cidrs.clone(),
            addresses: addresses
                .iter()
                .map(|address| address.ip.to_string())
                .collect(),
        });
    };

    for candidate in &candidates {
        let ip = candidate.ip.to_string();
        if current == Some(&ip) && candidate.has_host_prefix == preferred.has_host_prefix {
            return Ok(ip);
        }
    }
    Ok(preferred.ip.to_string())
}

/// Returns the desired values of [`MANAGED_KEYS`] and of the gateway flag.
///
/// # Errors
///
/// `spec.ovnRemote` is malformed.
pub fn desired_settings(
    spec: &OVNChassisNodeSpec,
    system_id: &str,
    encap_ip: String,
) -> Result<DesiredSettings, InvalidSetting> {
    let probe_interval = spec.settings.remote_probe_interval_ms.to_string();
    let mut external_ids = vec![
        ("system-id", Some(system_id.to_owned())),
        ("hostname", Some(spec.node_name.clone())),
        ("ovn-encap-type", Some(spec.settings.encap_type.to_string())),
        ("ovn-encap-ip", Some(encap_ip)),
        ("ovn-remote-probe-interval", Some(probe_interval)),
        ("ovn-bridge-mappings", format_bridge_mappings(spec)),
    ];

    // While the OVN central is not ready, the node keeps using its current remote.
    if let Some(remote) = spec.southbound_servers() {
        if let Err(source) = remote.parse::<Endpoints>() {
            return Err(InvalidSetting::Remote {
                remote: remote.clone(),
                source,
            });
        }
        external_ids.push(("ovn-remote", Some(remote.clone())));
    }

    let mut desired: DesiredSettings = external_ids
        .into_iter()
        .map(|(key, value)| (Setting::ExternalId(key.to_owned()), value))
        .collect();
    if let Some(has_flag) = spec.gateway_flag.get() {
        desired.insert(Setting::Gateway, has_flag.then(String::new));
    }
    Ok(desired)
}

fn format_bridge_mappings(spec: &OVNChassisNodeSpec) -> Option<String> {
    let mappings: Vec<String> = spec
        .settings
        .bridge_mappings
        .iter()
        .map(|mapping| format!("{}:{}", mapping.physical_network, mapping.bridge))
        .collect();
    (!mappings.is_empty()).then(|| mappings.join(","))
}

/// Returns `desired` without `ovn-remote` if `current` has the DNS names that it was resolved from,
/// in any order and with or without the cluster domain.
pub fn without_equivalent_remote(
    desired: &DesiredSettings,
    chassis_node: &OVNChassisNode,
    current: Option<&String>,
) -> DesiredSettings {
    let namespace = chassis_node.owner().namespace;
    let configured = canonical_remotes(chassis_node.spec.settings.ovn_remote.as_ref(), &namespace);
    let mut desired = desired.clone();
    if configured.is_some() && configured == canonical_remotes(current, &namespace) {
        desired.remove(&Setting::ExternalId("ovn-remote".to_owned()));
    }
    desired
}

fn canonical_remotes(list: Option<&String>, namespace: &str) -> Option<BTreeSet<String>> {
    let endpoints: Endpoints = list?.parse().ok()?;
    let canonical = endpoints.replace_hosts(|host| {
        vec![canonical_service_name(host, namespace).unwrap_or_else(|| host.to_owned())]
    })?;
    Some(canonical.iter().map(Endpoint::to_string).collect())
}

#[cfg(test)]
mod tests {
    use ovn_chassis_api::SharedSettings;

    use super::*;
    use crate::agent::decide::tests::spec;
    use crate::agent::observe::host::tests::address;

    const ADDRESSES: &[&str] = &["192.0.2.11", "10.20.0.11", "10.20.0.12", "2001:db8::11"];
    const CIDRS: &[&str] = &["10.20.0.0/24", "2001:db8::/64"];

    fn choose(
        cidrs: &[&str],
        node_ip: Option<&str>,
        addresses: &[&str],
        current: &str,
    ) -> Result<String, InvalidSetting> {
        let spec = OVNChassisNodeSpec {
            node_ip: node_ip.map(str::to_owned),
            settings: SharedSettings {
                encap_cidrs: cidrs.iter().map(|cidr| (*cidr).to_owned()).collect(),
                ..spec().settings
            },
            ..spec()
        };
        let addresses: Vec<Address> = addresses.iter().map(|text| address(text)).collect();
        choose_encap_ip(&spec, "192.0.2.10", &addresses, Some(current))
    }

    fn choose_in_cidrs(addresses: &[&str], current: &str) -> String {
        choose(CIDRS, None, addresses, current).unwrap()
    }

    #[test]
    fn defaults_to_node_ip() {
        assert_eq!(choose(&[], None, ADDRESSES, "").unwrap(), "192.0.2.10");

        let ip = choose(&[], Some("192.0.2.11"), ADDRESSES, "192.0.2.10");
        assert_eq!(ip.unwrap(), "192.0.2.11");
    }

    #[test]
    fn prefers_address_in_cidrs() {
        let ip = choose(CIDRS, Some("192.0.2.11"), ADDRESSES, "");
        assert_eq!(ip.unwrap(), "10.20.0.11");

        let ip = choose(&["10.99.0.0/16", "2001:db8::/64"], None, ADDRESSES, "");
        assert_eq!(ip.unwrap(), "2001:db8::11");
    }

    #[test]
    fn keeps_address_until_removed() {
        assert_eq!(choose_in_cidrs(ADDRESSES, "10.20.0.12"), "10.20.0.12");
        assert_eq!(choose_in_cidrs(&["10.20.0.12"], "10.20.0.11"), "10.20.0.12");
        assert_eq!(
            choose_in_cidrs(&["2001:db8::11"], "10.20.0.12"),
            "2001:db8::11"
        );
    }

    #[test]
    fn virtual_ip_is_last_resort() {
        let addresses = ["10.20.0.100/32"];
        assert_eq!(choose_in_cidrs(&addresses, "10.20.0.11"), "10.20.0.100");

        let addresses = ["10.20.0.11", "10.20.0.100/32"];
        assert_eq!(choose_in_cidrs(&addresses, "10.20.0.100"), "10.20.0.11");
    }

    /// Hosts that route with BGP have no other addresses.
    #[test]
    fn accepts_host_prefixes() {
        let addresses = ["10.20.0.11/32", "10.20.0.12/32"];
        assert_eq!(choose_in_cidrs(&addresses, "10.20.0.12"), "10.20.0.12");
        assert_eq!(choose_in_cidrs(&addresses, ""), "10.20.0.11");
    }

    #[test]
    fn rejects_invalid_settings() {
        let error = choose(&[], Some("192.0.2.1,192.0.2.2"), ADDRESSES, "").unwrap_err();
        let expected = r#"encap-ip: found "192.0.2.1,192.0.2.2""#;
        assert!(error.to_string().contains(expected), "{error}");

        let error = choose(&["10.20.0.0"], None, ADDRESSES, "").unwrap_err();
        assert!(
            error.to_string().contains(r#"found "10.20.0.0""#),
            "{error}"
        );

        let error = choose(&["10.99.0.0/16"], None, ADDRESSES, "10.20.0.11").unwrap_err();
        for expected in [r#"found "10.99.0.0/16""#, "it has 192.0.2.11, 10.20.0.11"] {
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
