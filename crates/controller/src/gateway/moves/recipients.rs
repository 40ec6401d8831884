//! Checks the gateways that get ports in a return, as a move checks its successors. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::northbound::{GatewayPort, PhysicalNetworks, Step};

use super::transaction::read_host;
use crate::gateway::checks::networks;
use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::plan::peers::{Availability, NetworkFault, Peer, rate_health};

/// The ports of a returning chassis, and the gateways that they can go to.
pub struct Recipients<'a, C> {
    cloud: &'a C,
    networks: Arc<PhysicalNetworks>,
    ports: BTreeMap<String, GatewayPort>,
    gateways: BTreeMap<SystemId, Peer>,
}

impl<'a, C: Cloud> Recipients<'a, C> {
    /// Returns `None` while the ports of the chassis `id` or their networks cannot be read.
    pub fn read(cloud: &'a C, id: &SystemId) -> Option<Self> {
        let networks = networks::read_if_mappings_differ(cloud, id)?;
        let view = cloud.northbound(|index| index.view(id, &BTreeSet::new()));
        let view = view.ok()?;

        let ids = view.other_chassis().into_iter().chain([id]);
        let gateways = ids.filter_map(|id| Some((id.clone(), read_gateway(cloud, id)?)));
        let gateways = gateways.collect();
        let ports = view.ports.into_iter().map(|port| (port.name.clone(), port));
        Some(Self {
            cloud,
            networks,
            ports: ports.collect(),
            gateways,
        })
    }

    /// Describes why the gateway that would get the ports of a step could not be their successor. A
    /// restart is awaited instead.
    pub fn describe_ineligible(&self, step: &Step) -> Option<String> {
        let id = read_destination(self.cloud, step)?;
        let gateway = self.gateways.get(id)?;
        if gateway.availability >= Availability::Unknown {
            return gateway.problem.clone();
        }

        match self.find_fault(gateway, step)? {
            NetworkFault::Failed => gateway.problem.clone(),
            NetworkFault::Unmapped(network) => {
                let cause = networks::describe_unmapped(std::slice::from_ref(network));
                Some(format!("{}: {cause}", self.cloud.display_name(id)))
            }
        }
    }

    /// Leaves out the steps that a missing bridge mapping blocks, until only those are left. That
    /// may last, and must not keep the other ports from returning.
    pub fn defer_unmapped(&self, steps: &mut Vec<Step>) {
        let is_unmapped = |step: &Step| {
            let gateway = read_destination(self.cloud, step).and_then(|id| self.gateways.get(id));
            let fault = gateway.and_then(|gateway| self.find_fault(gateway, step));
            matches!(fault, Some(NetworkFault::Unmapped(_)))
        };
        if !steps.iter().all(is_unmapped) {
            steps.retain(|step| !is_unmapped(step));
        }
    }

    fn find_fault(&self, gateway: &Peer, step: &Step) -> Option<NetworkFault<'_>> {
        let mut ports = step.ports.iter().filter_map(|name| self.ports.get(name));
        ports.find_map(|port| {
            let fault = gateway.find_fault(self.networks.get(port, &gateway.networks))?;
            // A port is no worse off if its host lacks the network too.
            (fault == NetworkFault::Failed || self.is_mapped_by_host(port)).then_some(fault)
        })
    }

    fn is_mapped_by_host(&self, port: &GatewayPort) -> bool {
        let host = read_host(self.cloud, &port.name).and_then(|id| self.gateways.get(&id));
        host.is_some_and(|host| {
            networks::find_missing(&self.networks, port, &host.networks).is_none()
        })
    }
}

/// Returns `None` unless the chassis is registered.
fn read_gateway(cloud: &impl Cloud, id: &SystemId) -> Option<Peer> {
    let mut gateway = Peer {
        networks: networks::read_mapped(cloud, id)?,
        ..Peer::default()
    };
    if let Some(node) = cloud.node(id) {
        gateway.availability = rate_health(&node.health);
        gateway.problem = describe_problem(&node);
        // `onFailure: Ignore` lets the ports return if a working uplink is wrongly reported as
        // failed.
        if node.chassis.fails_over() {
            gateway.failed_networks = networks::find_possibly_lost(cloud, &node);
        }
    }
    Some(gateway)
}

/// Describes why a node could not be the successor for any port.
pub fn describe_unhealthy(node: &AssessedNode) -> Option<String> {
    describe_problem(node).filter(|_| rate_health(&node.health) >= Availability::Unknown)
}

fn describe_problem(node: &AssessedNode) -> Option<String> {
    Some(node.format_cause(node.health.problem()?))
}

/// Returns the chassis that the ports of a step go to. In a return that can be a third gateway,
/// which their host was raised to outrank.
pub fn read_destination<'a>(cloud: &impl Cloud, step: &'a Step) -> Option<&'a SystemId> {
    let best_row = cloud.southbound(|index| {
        let rows = step.changes.iter().map(|change| &change.new);
        let registered = rows.filter(|row| index.registered(&row.chassis).is_some());
        registered.max_by_key(|row| row.priority)
    });
    Some(&best_row.ok()??.chassis)
}
