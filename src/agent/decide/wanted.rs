//! From a specification to the values that the local database should hold, or to what is wrong with it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::setting::Setting;
use crate::agent::host::Address;
use crate::agent::observe::LocalDatabase;
use crate::api::{DatapathType, OVNChassisNode, OVNChassisNodeSpec};
use crate::model::lists::some_of;
use crate::model::service_names::canonical_service_name;
use crate::ovs::datapath::INTEGRATION_BRIDGE;
use crate::ovsdb::Endpoints;
use crate::ovsdb::endpoint::Endpoint;

/// Says why a setting cannot be applied. What the CRD refuses is not looked for again.
fn refuse(field: &str, found: &str, expected: &str) -> String {
    format!("{field}: found {found:?}, expected {expected}")
}

/// Settings that are ours, whole. `None` means that one should be absent.
pub type Wanted = BTreeMap<Setting, Option<String>>;

/// The keys of `external_ids` that are ours on every node.
pub const OUR_KEYS: [&str; 7] = [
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
    OUR_KEYS
        .iter()
        .any(|key| key.starts_with("ovn-") && database.external_ids.contains_key(*key))
}

/// The address that other chassis send their tunnel packets to: the node's own inside `spec.encapCIDRs`, or the Node's
/// `InternalIP`, or what the pod was told when it started.
///
/// `current` stays if it still fits: a second address on the node is no reason to move the tunnels. A virtual address, which is
/// among the last ones of the node, stays only while no other one fits: it may move to another node.
pub fn choose_encap_ip(
    spec: &OVNChassisNodeSpec,
    told: &str,
    of_node: &[Address],
    current: Option<&str>,
) -> Result<String, String> {
    if spec.encap_cidrs.is_empty() {
        let text = spec.node_ip.as_deref().unwrap_or(told);
        let expected =
            "one IPv4 or IPv6 address of this node (--encap-ip, or HOST_IP from status.hostIP)";
        let address = text
            .parse::<IpAddr>()
            .map_err(|_| refuse("encap-ip", text, expected))?;
        return Ok(address.to_string());
    }
    let mut networks: Vec<IpNet> = Vec::new();
    for text in &spec.encap_cidrs {
        networks.push(
            text.parse()
                .map_err(|_| refuse("spec.encapCIDRs", text, "networks like 10.20.0.0/24"))?,
        );
    }
    let mut fitting = of_node
        .iter()
        .filter(|address| networks.iter().any(|network| network.contains(&address.ip)));
    let Some(first) = fitting.clone().next() else {
        let of_node: Vec<String> = of_node
            .iter()
            .map(|address| address.ip.to_string())
            .collect();
        let expected = format!(
            "a network in which this node has an address; it has {}",
            some_of(&of_node)
        );
        return Err(refuse(
            "spec.encapCIDRs",
            &spec.encap_cidrs.join(", "),
            &expected,
        ));
    };
    let stays = |address: &&Address| {
        address.is_alone == first.is_alone && current == Some(address.ip.to_string().as_str())
    };
    Ok(fitting.find(stays).unwrap_or(first).ip.to_string())
}

/// What a specification wants of the node that has this id.
pub fn read_spec(
    spec: &OVNChassisNodeSpec,
    system_id: &str,
    encap_ip: String,
) -> Result<Wanted, String> {
    let mappings = spec
        .bridge_mappings
        .iter()
        .map(|mapping| format!("{}:{}", mapping.physical_network, mapping.bridge));
    let mappings = mappings.collect::<Vec<_>>().join(",");
    let mut keys = vec![
        ("system-id", Some(system_id.to_owned())),
        ("hostname", Some(spec.node_name.clone())),
        ("ovn-encap-type", Some(spec.encap_type.to_string())),
        ("ovn-encap-ip", Some(encap_ip)),
        (
            "ovn-remote-probe-interval",
            Some(spec.remote_probe_interval_ms.to_string()),
        ),
        (
            "ovn-bridge-mappings",
            Some(mappings).filter(|mappings| !mappings.is_empty()),
        ),
    ];
    // Without an address the central is not ready: what the database holds stays, and the node goes on with it.
    if let Some(remote) = &spec.ovn_remote {
        let refuse = |error| {
            refuse(
                "spec.ovnRemote",
                remote,
                &format!("ssl:IP:PORT[,…] ({error})"),
            )
        };
        remote.parse::<Endpoints>().map_err(refuse)?;
        keys.push(("ovn-remote", Some(remote.clone())));
    }
    let keys = keys
        .into_iter()
        .map(|(key, value)| (Setting::ExternalId(key.to_owned()), value));
    Ok(keys
        .chain([(Setting::Gateway, spec.gateway.then(String::new))])
        .collect())
}

/// Bridges that have to be there.
pub fn bridges(spec: &OVNChassisNodeSpec) -> BTreeSet<&str> {
    // ovn-controller would make its own with the kernel's datapath.
    let of_ovn = (spec.datapath_type == DatapathType::Netdev).then_some(INTEGRATION_BRIDGE);
    spec.bridge_mappings
        .iter()
        .map(|mapping| mapping.bridge.as_str())
        .chain(of_ovn)
        .collect()
}

/// Returns `wanted` without `ovn-remote` if `current` has the DNS names that it was resolved from,
/// in any order and with or without the cluster domain.
pub fn without_equivalent_remote(
    wanted: &Wanted,
    chassis_node: &OVNChassisNode,
    current: Option<&String>,
) -> Wanted {
    let namespace = chassis_node.owner().namespace;
    let configured = canonical_remotes(chassis_node.spec.unresolved_remote.as_ref(), &namespace);
    let mut wanted = wanted.clone();
    if configured.is_some() && configured == canonical_remotes(current, &namespace) {
        wanted.remove(&Setting::ExternalId("ovn-remote".to_owned()));
    }
    wanted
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
    use super::*;
    use crate::agent::decide::tests::spec;
    use crate::agent::host::tests::address;

    #[test]
    fn field34_the_tunnel_address_is_the_nodes_own_inside_the_networks_that_are_named() {
        let usual = ["192.0.2.11", "10.20.0.11", "10.20.0.12", "2001:db8::11"];
        let networks = ["10.20.0.0/24", "2001:db8::/64"];
        // (networks, the Node's address, addresses that it has, those without a network with /32, the current one, the chosen one)
        type Case<'a> = (
            &'a [&'a str],
            Option<&'a str>,
            &'a [&'a str],
            &'a str,
            Result<&'a str, &'a str>,
        );
        let cases: [Case; 15] = [
            (&[], None, &usual, "", Ok("192.0.2.10")),
            // field60
            (
                &[],
                Some("192.0.2.11"),
                &usual,
                "192.0.2.10",
                Ok("192.0.2.11"),
            ),
            (
                &[],
                Some("192.0.2.1,192.0.2.2"),
                &usual,
                "",
                Err("encap-ip: found \"192.0.2.1,192.0.2.2\""),
            ),
            (&networks, Some("192.0.2.11"), &usual, "", Ok("10.20.0.11")),
            // field28: a second address is no reason to move the tunnels.
            (&networks, None, &usual, "10.20.0.12", Ok("10.20.0.12")),
            (
                &["10.99.0.0/16", "2001:db8::/64"],
                None,
                &usual,
                "",
                Ok("2001:db8::11"),
            ),
            (&["10.20.0.0"], None, &usual, "", Err("found \"10.20.0.0\"")),
            (
                &["10.99.0.0/16"],
                None,
                &usual,
                "10.20.0.11",
                Err("found \"10.99.0.0/16\""),
            ),
            (
                &["10.99.0.0/16"],
                None,
                &usual,
                "10.20.0.11",
                Err("it has 192.0.2.11, 10.20.0.11"),
            ),
            // The address goes away.
            (
                &networks,
                None,
                &["10.20.0.12"],
                "10.20.0.11",
                Ok("10.20.0.12"),
            ),
            (
                &networks,
                None,
                &["2001:db8::11"],
                "10.20.0.12",
                Ok("2001:db8::11"),
            ),
            // A virtual address carries the tunnels only while the node has no other.
            (
                &networks,
                None,
                &["10.20.0.100/32"],
                "10.20.0.11",
                Ok("10.20.0.100"),
            ),
            (
                &networks,
                None,
                &["10.20.0.11", "10.20.0.100/32"],
                "10.20.0.100",
                Ok("10.20.0.11"),
            ),
            // Hosts that route by BGP have no others.
            (
                &networks,
                None,
                &["10.20.0.11/32", "10.20.0.12/32"],
                "10.20.0.12",
                Ok("10.20.0.12"),
            ),
            (
                &networks,
                None,
                &["10.20.0.11/32", "10.20.0.12/32"],
                "",
                Ok("10.20.0.11"),
            ),
        ];
        for (networks, node_ip, of_node, current, expected) in cases {
            let encap_cidrs = networks.iter().map(|text| (*text).to_owned()).collect();
            let spec = OVNChassisNodeSpec {
                encap_cidrs,
                node_ip: node_ip.map(str::to_owned),
                ..spec()
            };
            let of_node: Vec<Address> = of_node.iter().map(|text| address(text)).collect();
            match (
                choose_encap_ip(&spec, "192.0.2.10", &of_node, Some(current)),
                expected,
            ) {
                (Err(error), Err(words)) => assert!(error.contains(words), "{error}"),
                (found, expected) => assert_eq!(found.ok().as_deref(), expected.ok()),
            }
        }
    }
}
