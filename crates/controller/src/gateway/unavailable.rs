//! Finds the gateway ports that carry no traffic: those that are bound nowhere, or to a node that
//! does not forward or does not map their network. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{UnavailablePort, UnavailablePorts};
use ovn_chassis_ovn::indexed::NotSynced;

use super::checks::networks;
use super::checks::outage::is_cut_off;
use super::cloud::{AssessedNode, Cloud};
use super::moves::claims::CLAIM_TIMEOUT;
use crate::debounce::Debounce;

/// The `maxItems` of `status.unavailablePorts.ports`.
const MAX_LISTED_PORTS: usize = 256;

/// Since when each port has been unavailable. A port that moves is unbound for a moment, so it is
/// reported only once a gateway should have claimed it.
#[derive(Debug, Default)]
pub struct Tracker {
    debounce: Debounce<String>,
}

impl Tracker {
    /// Returns `status.unavailablePorts` for an OVNChassis with these nodes. The `stored` value
    /// stays while a database cannot be read.
    pub fn update<'a>(
        &mut self,
        cloud: &impl Cloud,
        nodes: impl Iterator<Item = &'a AssessedNode>,
        stored: Option<&UnavailablePorts>,
        now: Instant,
    ) -> Option<UnavailablePorts> {
        let nodes = nodes.filter(|node| node.chassis_node.may_host_ports());
        let nodes = nodes.filter_map(|node| {
            let id = SystemId::new(node.chassis_node.spec.system_id.as_ref()?);
            Some((id, node))
        });
        let Ok(ports) = find_ports(cloud, &nodes.collect()) else {
            return stored.cloned();
        };

        let by_name = ports.into_iter().map(|port| (port.name.clone(), port));
        let listed = stored.iter().flat_map(|stored| &stored.ports);
        let listed = listed.map(|port| port.name.clone()).collect();
        let delay = CLAIM_TIMEOUT.get();
        let mut ports = self.debounce.update(by_name.collect(), &listed, delay, now);

        let count = i32::try_from(ports.len()).unwrap_or(i32::MAX);
        ports.sort_by_key(|port| port.foreign);
        ports.truncate(MAX_LISTED_PORTS);
        (count > 0).then_some(UnavailablePorts { count, ports })
    }
}

fn find_ports(
    cloud: &impl Cloud,
    nodes: &BTreeMap<SystemId, &AssessedNode>,
) -> Result<Vec<UnavailablePort>, NotSynced> {
    let unbound = cloud.southbound(|index| Vec::from_iter(index.unbound_ports().cloned()))?;
    let mut ports: Vec<_> = cloud.northbound(|index| {
        let names = unbound.into_iter().filter(|name| index.has_port(name));
        let ports = names.map(|name| UnavailablePort {
            foreign: !index
                .candidates_of(&name)
                .iter()
                .any(|id| nodes.contains_key(id)),
            name,
            node: None,
        });
        ports.collect()
    })?;

    for (id, node) in nodes {
        let health = &node.health;
        let lost = networks::find_possibly_lost(cloud, node);
        let unmapped = networks::find_unmapped(cloud, node, id);
        let unmapped = BTreeSet::from_iter(unmapped.iter().map(|port| &port.name));
        if !health.forwards.is_no() && lost.is_empty() && unmapped.is_empty() {
            continue;
        }
        let bound = cloud.southbound(|index| index.ports_on(id).clone())?;
        let view = cloud.northbound(|index| index.partial_view(id, &bound))?;

        for port in &view.ports {
            let network = port.network(&lost);
            if health.forwards.is_no()
                || is_cut_off(network, &lost)
                || unmapped.contains(&port.name)
            {
                ports.push(UnavailablePort {
                    name: port.name.clone(),
                    node: Some(node.name().to_owned()),
                    foreign: false,
                });
            }
        }
    }
    Ok(ports)
}
