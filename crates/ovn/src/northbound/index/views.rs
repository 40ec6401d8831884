//! Takes the snapshots from which moves are planned.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::links::linked;
use ovn_chassis_ovsdb::Uuid;

use super::{GatewayIndex, raised_for};
use crate::northbound::view::{GatewayPort, GatewayView};

impl GatewayIndex {
    /// Takes a snapshot of the ports that list the chassis as a candidate, plus `extra_ports`.
    pub fn view(&self, chassis: &SystemId, extra_ports: &BTreeSet<String>) -> GatewayView {
        let rows = linked(&self.rows_by_chassis, chassis).chain(linked(&self.raised_for, chassis));
        let ports = self.find_ports(extra_ports);
        self.view_rows(chassis, &rows.copied().collect(), ports)
    }

    /// Like [`Self::view`], without the routers that the chassis has left: those for which all of
    /// its rows are lowered, and that have none of the `extra_ports`.
    pub fn remaining_view(
        &self,
        chassis: &SystemId,
        extra_ports: &BTreeSet<String>,
    ) -> GatewayView {
        let ports = self.find_ports(extra_ports);
        let mut lists = ports.clone();
        lists.extend(linked(&self.unlowered, chassis).flat_map(|row| self.users_of(row)));
        let routers = BTreeSet::from_iter(lists.iter().filter_map(|list| self.router_of(**list)));
        for router in routers {
            lists.extend(self.topology.ports_of_router(router));
            lists.extend(self.groups_of(router));
        }
        let rows = lists.into_iter().flat_map(|list| self.candidates(*list));
        self.view_rows(chassis, &rows.map(|row| row.row).collect(), ports)
    }

    /// Takes a snapshot of these ports alone. That is enough to choose their successors.
    pub fn partial_view(&self, chassis: &SystemId, names: &BTreeSet<String>) -> GatewayView {
        self.view_rows(chassis, &BTreeSet::new(), self.find_ports(names))
    }

    /// Those `rows` count that name the chassis, or were raised for it. The snapshot has their
    /// ports in addition to the `parents`.
    fn view_rows<'a>(
        &'a self,
        chassis: &SystemId,
        rows: &BTreeSet<Uuid>,
        mut parents: BTreeSet<&'a Uuid>,
    ) -> GatewayView {
        let rows = rows.iter().filter_map(|uuid| self.rows.get(uuid));
        let own = Vec::from_iter(rows.clone().filter(|row| row.chassis == *chassis).cloned());
        let raised = rows.filter(|row| raised_for(row).as_ref() == Some(chassis));

        let mut references = Vec::new();
        for candidate in &own {
            let lists = linked(&self.referenced_by, &candidate.row);
            references.extend(lists.map(|list| (*list, candidate.clone())));
            parents.extend(self.users_of(&candidate.row));
        }

        let copies = parents.iter().filter_map(|uuid| self.find_copy(**uuid));
        let mut ports: Vec<GatewayPort> = parents.iter().filter_map(|id| self.port(**id)).collect();
        ports.sort_by(|a, b| (a.is_external, &a.name).cmp(&(b.is_external, &b.name)));
        GatewayView {
            chassis: chassis.clone(),
            own,
            references,
            ports,
            raised: raised.cloned().collect(),
            copies: copies.collect(),
        }
    }

    fn find_ports(&self, names: &BTreeSet<String>) -> BTreeSet<&Uuid> {
        let ports = names.iter().map(|name| linked(&self.ports_by_name, name));
        ports.flatten().collect()
    }
}
