//! Keeps the successor of each port that a gateway hosts, for `status.lifecycle.gatewayPorts`. Pure.
//!
//! While the gateways stay as they are, only the routers that have changed are planned again.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::GatewayPorts;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::{GatewayIndex, GatewayPort};
use ovn_chassis_ovsdb::Uuid;

use super::{Basis, Source};
use crate::gateway::cloud::Cloud;

/// The maximum number of port names, across all entries.
const MAX_PORT_NAMES: usize = 1000;
/// The maximum number of entries.
const MAX_SUCCESSORS: usize = 64;

#[derive(Debug)]
struct Port {
    /// See [`list_ties`].
    ties: Vec<Uuid>,
    successor: Option<SystemId>,
}

#[derive(Debug, Default)]
pub struct HostedPorts {
    ports: BTreeMap<String, Port>,
    /// What `ports` was planned from, and the position of the Northbound journal at that time.
    basis: Option<Basis>,
    position: usize,
    /// The unhealthy gateways that could otherwise take a port.
    faults: BTreeSet<String>,
    /// Some ports have only a busy successor, which may turn out to be unhealthy without any event.
    pub is_provisional: bool,
}

impl HostedPorts {
    /// Returns the number of ports that were planned.
    ///
    /// # Errors
    ///
    /// Fails while a database cannot be read.
    pub fn update(&mut self, source: &Source<'_, impl Cloud>) -> Result<usize, NotSynced> {
        let Source { cloud, id, .. } = *source;
        let bound = cloud.southbound(|index| index.ports_on(id).clone())?;
        if !self.faults.is_empty() || self.is_provisional {
            self.ports.clear();
        }
        let (position, changed) = cloud.northbound(|index| {
            let position = index.journal().position();
            (position, self.forget_changed(index, &bound))
        })?;
        let read = |names| {
            let view = cloud.northbound(|index| index.partial_view(id, names))?;
            Ok((source.read_basis(&view, &bound, false)?, view))
        };

        let (mut basis, mut view) = read(&changed)?;
        if self.basis.as_ref() != Some(&basis) && changed != bound {
            (basis, view) = read(&bound)?;
        }
        let plan = basis.plan(&view, &bound);

        for port in &view.ports {
            let successor = plan.successors.get(&port.name).and_then(|ids| ids.first());
            let planned = Port {
                ties: list_ties(port),
                successor: successor.cloned(),
            };
            if !port.candidates.is_empty() {
                self.ports.insert(port.name.clone(), planned);
            }
        }
        self.basis = Some(basis);
        self.position = position;
        self.is_provisional = !plan.busy.is_empty();
        self.faults = plan.faults;
        Ok(view.ports.len())
    }

    /// Forgets the ports that have left or changed, and those that are tied to them. Returns the
    /// `bound` ports that are unknown then.
    fn forget_changed(
        &mut self,
        index: &GatewayIndex,
        bound: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let Some(changed) = index.journal().since(self.position) else {
            self.ports.clear();
            return bound.clone();
        };
        let mut changed = BTreeSet::from_iter(changed.filter(|name| bound.contains(*name)));
        changed.extend(bound.iter().filter(|name| !self.ports.contains_key(*name)));

        let is_outdated = |name: &String| changed.contains(name) || !bound.contains(name);
        let old = self.ports.iter().filter(|(name, _)| is_outdated(name));
        let old = old.flat_map(|(_, port)| port.ties.clone());
        let new = changed.iter().filter_map(|name| index.find_port(name));
        let mut ties = BTreeSet::from_iter(old.chain(new.flat_map(|port| list_ties(&port))));

        self.ports.retain(|name, _| !is_outdated(name));
        loop {
            let is_tied = |_: &_, port: &mut Port| port.ties.iter().any(|tie| ties.contains(tie));
            let tied = Vec::from_iter(self.ports.extract_if(.., is_tied));
            if tied.is_empty() {
                break;
            }
            ties.extend(tied.into_iter().flat_map(|(_, port)| port.ties));
        }
        let unknown = bound.iter().filter(|name| !self.ports.contains_key(*name));
        unknown.cloned().collect()
    }

    pub fn by_successor(&self, cloud: &impl Cloud) -> Vec<GatewayPorts> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, port) in &self.ports {
            groups.entry(&port.successor).or_default().push(name);
        }

        let faults = Vec::from_iter(self.faults.iter().cloned());
        let faults = (!faults.is_empty()).then(|| format_name_list(&faults));
        let mut names_left = MAX_PORT_NAMES;
        let groups = groups.into_iter().take(MAX_SUCCESSORS);
        let groups = groups.map(|(successor, names)| {
            let ports = Vec::from_iter(names.iter().take(names_left).copied().cloned());
            names_left -= ports.len();
            GatewayPorts {
                next: successor.as_ref().map(|id| cloud.display_name(id)),
                message: faults.clone().filter(|_| successor.is_none()),
                count: i32::try_from(names.len()).unwrap_or(i32::MAX),
                ports,
            }
        });
        groups.collect()
    }
}

/// Ports are planned together if they share one of these: their router, or the rows of a group.
fn list_ties(port: &GatewayPort) -> Vec<Uuid> {
    let rows = port.candidates.iter().map(|candidate| candidate.row);
    rows.chain(port.router).collect()
}
