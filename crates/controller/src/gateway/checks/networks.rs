//! Decides which of the networks that a gateway has lost, or does not map, matter to its ports.
//! Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_ovn::northbound::{GatewayIndex, GatewayPort, PhysicalNetworks};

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

    // Looking up the networks of the ports takes a database query. It is skipped if all networks of
    // the node have failed.
    if read_mapped(cloud, &id).is_some_and(|mapped| mapped.is_subset(failed)) {
        return Some(failed.clone());
    }
    let networks = cloud.networks()?;
    let lost = cloud.northbound(|index| select_used(index, &networks, &id, node));
    lost.ok()
}

/// Like [`find_lost`], for a node that is about to get ports. If the networks of its ports cannot
/// be read, it returns all failed networks.
pub fn find_possibly_lost(cloud: &impl Cloud, node: &AssessedNode) -> BTreeSet<String> {
    find_lost(cloud, node).unwrap_or_else(|| node.health.failed_networks.clone())
}

fn select_used(
    index: &GatewayIndex,
    networks: &PhysicalNetworks,
    id: &SystemId,
    node: &AssessedNode,
) -> BTreeSet<String> {
    let failed = &node.health.failed_networks;
    let ports = index.view(id, &BTreeSet::new()).ports;
    let external = ports.iter().filter_map(|port| networks.get(port, failed));

    // A gateway also carries the traffic of the VLAN tenant networks behind its routers. The router
    // of a port is not monitored, but OVN connects these networks on each of its gateways.
    let router_ports = networks.routed.iter();
    let internal = router_ports
        .filter(|(port, _)| !index.has_port(port))
        .flat_map(|(_, segments)| segments)
        .map(|segment| &segment.network)
        .filter(|name| node.chassis_node.used_networks().contains(name));

    let used = external.chain(internal);
    used.filter(|name| failed.contains(*name))
        .cloned()
        .collect()
}

/// Returns the physical networks that a chassis maps, or `None` if it is not known to be
/// registered.
pub fn read_mapped(cloud: &impl Cloud, id: &SystemId) -> Option<BTreeSet<String>> {
    let networks = cloud.southbound(|index| Some(index.registered(id)?.networks.clone()));
    networks.ok()?
}

/// Returns the networks of the ports if they decide where a port of this chassis may go, or `None`
/// while they are being fetched. That takes a query, which gateways with the same mappings skip.
pub fn read_if_mappings_differ(cloud: &impl Cloud, id: &SystemId) -> Option<Arc<PhysicalNetworks>> {
    match has_other_mappings(cloud, id) {
        true => cloud.networks(),
        false => Some(Arc::default()),
    }
}

fn has_other_mappings(cloud: &impl Cloud, id: &SystemId) -> bool {
    let own = read_mapped(cloud, id).unwrap_or_default();
    let peers = cloud.northbound(|index| index.peers_of(id));
    let peers = peers.unwrap_or_default();
    let mut mappings = peers.iter().filter_map(|peer| read_mapped(cloud, peer));
    mappings.any(|mapped| mapped != own)
}

/// Returns the network of a port if a chassis with these mappings lacks it.
pub fn find_missing<'a>(
    networks: &'a PhysicalNetworks,
    port: &GatewayPort,
    mapped: &BTreeSet<String>,
) -> Option<&'a String> {
    let network = networks.get(port, mapped);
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
    let bound = cloud.southbound(|index| index.ports_on(id)).ok()?;
    let mapped = read_mapped(cloud, id)?;
    let mut listed = node.chassis_node.spec.settings.bridge_mappings.iter();
    let lacks_listed = listed.any(|mapping| !mapped.contains(&mapping.physical_network));
    if bound.is_empty() || !(lacks_listed || has_other_mappings(cloud, id)) {
        return None;
    }

    let networks = cloud.networks()?;
    let view = cloud.northbound(|index| index.view(id, &bound)).ok()?;
    let hosted = view.ports.iter().filter(|port| bound.contains(&port.name));
    let unmapped = hosted.filter_map(|port| {
        let network = find_missing(&networks, port, &mapped)?;
        let others = port.successors(id).into_iter();
        let mut mappings = others.filter_map(|other| read_mapped(cloud, &other.chassis));
        Some(UnmappedPort {
            name: port.name.clone(),
            network: network.clone(),
            can_move: mappings.any(|mapped| mapped.contains(network)),
        })
    });
    Some(unmapped.collect())
}

/// Describes the fault of a gateway that lacks these networks.
pub fn describe_unmapped(networks: &[String]) -> String {
    let names = format_name_list(networks);
    format!("its ovn-bridge-mappings lack physical network {names}")
}
