//! Sends the ports of one router to one successor: its gateway ports, and the external ports of its
//! networks. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::northbound::{Candidate, GatewayPort};

use super::Planner;

impl Planner<'_> {
    /// Groups the ports that leave by router, and keeps their order. Any other is planned alone.
    pub(super) fn add_ports(&mut self, ports: &[GatewayPort]) {
        let mut positions = BTreeMap::new();
        let mut groups: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for (position, port) in ports.iter().enumerate() {
            let router = port.router.filter(|_| self.is_leaving(&port.name));
            let first = router.map_or(position, |id| *positions.entry(id).or_insert(position));
            groups.entry(first).or_default().push(port);
        }
        groups.values().for_each(|ports| self.add_router(ports));
    }

    fn is_leaving(&self, port: &String) -> bool {
        let mut outage = self.cause.outage.iter();
        self.bound.contains(port) || outage.any(|own| own.displaced.contains_key(port))
    }

    /// The first port chooses among the gateways that can take all of them.
    ///
    /// Without such a gateway, each port goes its own way. That would cut external ports off from
    /// their router, so these two stay if they can.
    fn add_router(&mut self, ports: &[&GatewayPort]) {
        let Some((first, others)) = ports.split_first() else {
            return;
        };
        if others.is_empty() {
            return self.add_port(first);
        }

        let chassis = self.chassis;
        let rows = Vec::from_iter(ports.iter().flat_map(|port| port.successors(chassis)));
        for flagged in [&mut self.urgent_rows, &mut self.confirmed_rows] {
            if rows.iter().any(|row| flagged.contains(&row.row)) {
                flagged.extend(rows.iter().map(|row| row.row));
            }
        }

        let mut common = self.find_takers(first);
        for port in others {
            common = &common & &self.find_takers(port);
        }
        let has_hosts_behind = !first.is_external && others.iter().any(|port| port.is_external);
        let may_stay = has_hosts_behind && !rows.iter().any(|row| self.must_leave(row));
        if !common.is_empty() || may_stay {
            self.restrict(&rows, |id| common.contains(id));
        }

        self.add_port(first);
        let mut successors = first.successors(chassis).into_iter();
        let chosen = successors.find(|row| self.may_take_now(first, row) == Some(true));
        if let Some(chosen) = chosen.filter(|row| common.contains(&row.chassis)) {
            let rows = Vec::from_iter(others.iter().flat_map(|port| port.successors(chassis)));
            self.restrict(&rows, |id| *id == chosen.chassis);
        }
        others.iter().for_each(|port| self.add_port(port));
    }

    fn find_takers(&self, port: &GatewayPort) -> BTreeSet<SystemId> {
        let rows = port.successors(self.chassis).into_iter();
        let takers = rows.filter(|row| self.can_take(row));
        takers.map(|row| row.chassis.clone()).collect()
    }

    fn restrict(&mut self, rows: &[&Candidate], is_allowed: impl Fn(&SystemId) -> bool) {
        for row in rows {
            if !is_allowed(&row.chassis) && self.can_take(row) {
                self.splitting_rows.insert(row.row);
            }
        }
    }
}
