//! Decides which of the networks that a gateway has lost, or does not map, matter to its ports.
//! Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_ovn::northbound::{GatewayIndex, GatewayPort};

use crate::gateway::cloud::{AssessedNode, Cloud};

/// Returns the failed networks of `node` that are used by a port for which it is a candidate, or
/// `None` while that cannot be read.
pub fn find_lost(cloud: &impl Cloud, node: &AssessedNode) -> Option<BTreeSet<String>> {
    let failed = &node.health.failed_networks;
    let spec = &node.chassis_node.spec;
    let id = SystemId::new(spec.system_id.as_ref()?);
    if failed.is_empty() || matches!(cloud.northbound(|index| index.count(&id)), Ok(0)) {
        return Some(BTreeSet::new());
    }

    // A gateway without any working network must not get the next router either.
    if read_mapped(cloud, &id).is_some_and(|mapped| mapped.is_subset(failed)) {
        return Some(failed.clone());
    }
    cloud.northbound(|index| select_used(index, &id, node)).ok()
}

/// Like [`find_lost`], for a node that is about to get ports. If the networks of its ports cannot
/// be read, it returns all failed networks.
pub fn find_possibly_lost(cloud: &impl Cloud, node: &AssessedNode) -> BTreeSet<String> {
    find_lost(cloud, node).unwrap_or_else(|| node.health.failed_networks.clone())
}

fn select_used(index: &GatewayIndex, id: &SystemId, node: &AssessedNode) -> BTreeSet<String> {
    let failed = &node.health.failed_networks;
    let is_external = |name: &String| {
        let mut ports = index.ports_of(id);
        ports.any(|port| port.network(failed) == Some(name))
    };

    // A gateway also carries the traffic of the VLAN tenant networks behind its routers. OVN connects
    // these networks on each of their gateways.
    let topology = index.topology();
    let is_internal = |name: &String| {
        let ports = topology.router_ports().filter(|port| !index.has_port(port));
        let mut segments = ports.flat_map(|port| topology.routed(port));
        node.chassis_node.used_networks().contains(name)
            && segments.any(|segment| segment.network == *name)
    };

    let used = failed
        .iter()
        .filter(|name| is_external(name) || is_internal(name));
    used.cloned().collect()
}

/// Returns the physical networks that a chassis maps, or `None` if it is not known to be
/// registered.
pub fn read_mapped(cloud: &impl Cloud, id: &SystemId) -> Option<BTreeSet<String>> {
    let networks = cloud.southbound(|index| Some(index.registered(id)?.networks.clone()));
    networks.ok()?
}

/// Returns the network of a port if a chassis with these mappings lacks it.
pub fn find_missing<'a>(port: &'a GatewayPort, mapped: &BTreeSet<String>) -> Option<&'a String> {
    let network = port.network(mapped);
    network.filter(|network| !mapped.contains(*network))
}

/// A port that carries no traffic, because it is bound to a gateway that does not map its network.
/// OVN binds a port by priority alone.
pub struct UnmappedPort {
    pub name: String,
    pub network: String,
    /// Another of its gateways maps the network.
    pub can_move: bool,
}

/// Returns the ports of this kind on `node`, whose system-id is `id`. There are none while that
/// cannot be read.
pub fn find_unmapped(cloud: &impl Cloud, node: &AssessedNode, id: &SystemId) -> Vec<UnmappedPort> {
    try_find_unmapped(cloud, node, id).unwrap_or_default()
}

fn try_find_unmapped(
    cloud: &impl Cloud,
    node: &AssessedNode,
    id: &SystemId,
) -> Option<Vec<UnmappedPort>> {
    let mapped = read_mapped(cloud, id)?;
    let peers = cloud.northbound(|index| index.peers_of(id)).ok()?;
    let peers = peers.into_iter();
    let peers = peers.filter_map(|peer| Some((read_mapped(cloud, &peer)?, peer)));
    let peers = Vec::from_iter(peers.filter(|(networks, _)| !networks.is_subset(&mapped)));
    let mut listed = node.chassis_node.spec.settings.bridge_mappings.iter();
    if peers.is_empty() && listed.all(|mapping| mapped.contains(&mapping.physical_network)) {
        return None;
    }

    let check_port = |port: GatewayPort| {
        let network = find_missing(&port, &mapped)?.clone();
        let successors = port.successors(id);
        let can_move = peers.iter().any(|(networks, peer)| {
            networks.contains(&network) && successors.iter().any(|row| row.chassis == *peer)
        });
        Some(UnmappedPort {
            name: port.name,
            network,
            can_move,
        })
    };
    let bound = cloud.southbound(|index| index.ports_on(id).clone()).ok()?;
    let unmapped = cloud.northbound(|index| {
        let ports = bound.iter().filter_map(|name| index.find_port(name));
        ports.filter_map(check_port).collect()
    });
    unmapped.ok()
}

/// Describes the fault of a gateway that lacks these networks.
pub fn describe_unmapped(networks: &[String]) -> String {
    let names = format_name_list(networks);
    format!("its ovn-bridge-mappings lack physical network {names}")
}
