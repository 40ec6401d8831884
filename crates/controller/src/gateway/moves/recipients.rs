//! Checks the gateways that get ports in a return, as a move checks its successors. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::{GatewayPort, Step};

use super::transaction::read_host;
use crate::gateway::checks::networks;
use crate::gateway::cloud::Cloud;
use crate::gateway::plan::peers::{Availability, NetworkFault, Peer, rate_health};

/// The ports of a returning chassis, and the gateways that they can go to.
pub struct Recipients<'a, C> {
    cloud: &'a C,
    id: &'a SystemId,
    ports: BTreeMap<String, GatewayPort>,
    gateways: BTreeMap<SystemId, Peer>,
}

impl<'a, C: Cloud> Recipients<'a, C> {
    /// Fails while the ports of the chassis `id` cannot be read.
    pub fn read(cloud: &'a C, id: &'a SystemId) -> Result<Self, NotSynced> {
        let view = cloud.northbound(|index| index.view(id, &BTreeSet::new()))?;

        let ids = view.other_chassis().into_iter().chain([id]);
        let gateways = ids.map(|id| (id.clone(), read_gateway(cloud, id)));
        let gateways = gateways.collect();
        let ports = view.ports.into_iter().map(|port| (port.name.clone(), port));
        Ok(Self {
            cloud,
            id,
            ports: ports.collect(),
            gateways,
        })
    }

    /// Describes why the returning chassis, or a gateway that would get the ports of these steps,
    /// could not be their successor. A restart is awaited instead.
    pub fn describe_ineligible(&self, steps: &[Step]) -> Option<String> {
        let destinations = steps.iter().filter_map(|s| read_destination(self.cloud, s));
        let mut ids = destinations.chain([self.id]);
        let problem = ids.find_map(|id| describe_unhealthy(self.gateways.get(id)?));
        problem.or_else(|| {
            let (id, network) = steps.iter().find_map(|step| self.find_unmapped(step))?;
            let cause = networks::describe_unmapped(std::slice::from_ref(network));
            Some(format!("{}: {cause}", self.cloud.display_name(id)))
        })
    }

    /// Leaves out the steps that a missing bridge mapping blocks, until only those are left. That
    /// may last, and must not keep the other ports from returning.
    pub fn defer_unmapped(&self, steps: &mut Vec<Step>) {
        if !steps.iter().all(|step| self.find_unmapped(step).is_some()) {
            steps.retain(|step| self.find_unmapped(step).is_none());
        }
    }

    /// Returns the destination of a step, and a network of its ports that it does not map.
    fn find_unmapped<'s>(&self, step: &'s Step) -> Option<(&'s SystemId, &String)> {
        let id = read_destination(self.cloud, step)?;
        let gateway = self.gateways.get(id)?;
        let mut ports = step.ports.iter().filter_map(|name| self.ports.get(name));
        ports.find_map(|port| {
            match gateway.find_fault(port.network(&gateway.networks))? {
                // A port is no worse off if its host lacks the network too.
                NetworkFault::Unmapped(network) if self.is_mapped_by_host(port) => {
                    Some((id, network))
                }
                _ => None,
            }
        })
    }

    fn is_mapped_by_host(&self, port: &GatewayPort) -> bool {
        let host = read_host(self.cloud, &port.name).and_then(|id| self.gateways.get(&id));
        host.is_some_and(|host| networks::find_missing(port, &host.networks).is_none())
    }
}

fn read_gateway(cloud: &impl Cloud, id: &SystemId) -> Peer {
    let mut gateway = Peer {
        networks: networks::read_mapped(cloud, id).unwrap_or_default(),
        ..Peer::default()
    };
    if let Some(node) = cloud.node(id) {
        gateway.availability = rate_health(&node.health);
        gateway.problem = node.health.problem().map(|cause| node.format_cause(cause));
        // `onFailure: Ignore` lets the ports return if a working uplink is wrongly reported as
        // failed.
        if node.chassis.fails_over() {
            gateway.failed_networks = networks::find_possibly_lost(cloud, &node);
        }
    }
    gateway
}

/// Describes why a gateway gets no port back. One that has lost any network that it needs is only
/// the last resort of a move, and a return can wait.
fn describe_unhealthy(gateway: &Peer) -> Option<String> {
    let is_unhealthy =
        gateway.availability >= Availability::Unknown || !gateway.failed_networks.is_empty();
    gateway.problem.clone().filter(|_| is_unhealthy)
}

/// Returns the chassis that the ports of a step go to. In a return that can be a third gateway,
/// which their host was raised to outrank. The step may also change rows that move no port.
pub fn read_destination<'a>(cloud: &impl Cloud, step: &'a Step) -> Option<&'a SystemId> {
    let mut rows = Vec::from_iter(step.changes.iter().map(|change| &change.new));
    if let Some(port) = step.ports.first() {
        let own = cloud.northbound(|index| index.effective_rows(port)).ok()?;
        rows.retain(|row| own.iter().any(|other| other.row == row.row));
    }
    let best_row = cloud.southbound(|index| {
        let registered = rows
            .into_iter()
            .filter(|row| index.registered(&row.chassis).is_some());
        registered.max_by_key(|row| row.priority)
    });
    Some(&best_row.ok()??.chassis)
}
