//! Finds the HA chassis groups that are copies of a router's priorities. See [`GroupCopy`].

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::links::{linked, set_entry};
use ovn_chassis_ovsdb::Uuid;

use super::GatewayIndex;
use crate::northbound::priority::MIN_PRIORITY;
use crate::northbound::view::{Candidate, GatewayPort, GroupCopy};

impl GatewayIndex {
    /// Returns `None` unless `group` is a copy.
    pub(super) fn find_copy(&self, group: Uuid) -> Option<GroupCopy> {
        let router = self.linked_router(group)?;
        let mut users = linked(&self.referenced_by, &group);
        let has_ports = users.len() > 0;
        if users.any(|port| self.is_router_port(*port)) {
            return None;
        }

        let pair_with = |port: GatewayPort| {
            let originals = port.effective();
            let pairs = self.candidates(group).filter_map(|row| {
                let original = originals
                    .iter()
                    .find(|other| other.chassis == row.chassis)?;
                Some((row.clone(), (*original).clone()))
            });
            Vec::from_iter(pairs)
        };
        // Neutron copies any one of several gateway ports.
        let count_equal = |pairs: &Vec<(Candidate, Candidate)>| {
            let equal = pairs.iter().filter(|(a, b)| a.priority == b.priority);
            equal.count()
        };
        let ports = self.topology.ports_of_router(router).iter();
        let lists = ports.filter_map(|port| self.port(*port)).map(pair_with);
        Some(GroupCopy {
            router,
            has_ports,
            rows: lists.max_by_key(count_equal)?,
        })
    }

    /// The router that a group names in its `external_ids`.
    pub(super) fn linked_router(&self, group: Uuid) -> Option<Uuid> {
        let id = self.parents.get(&group)?.router_id.as_ref()?;
        self.topology.find_router(id)
    }

    /// The groups that name a router.
    pub(super) fn groups_of(&self, router: Uuid) -> impl Iterator<Item = &Uuid> {
        let id = self.topology.router_id(router).into_iter();
        id.flat_map(|id| linked(&self.groups_by_router, id))
    }

    /// Checks the copies that depend on a row of any table.
    pub(super) fn update_stale_copies(&mut self, changed: Uuid) {
        let mut groups = BTreeSet::new();
        for &uuid in self.users_of(&changed).chain([&changed]) {
            let router = self.topology.owner_of(uuid).unwrap_or(uuid);
            groups.extend(self.groups_of(router).chain([&uuid]));
        }
        for group in groups {
            let chassis = self.find_left_behind(group).unwrap_or_default();
            let is_stale = !chassis.is_empty();
            set_entry(&mut self.stale_copies, group, chassis, is_stale);
        }
    }

    /// Returns the chassis that are lowered in a copy, but no longer in its original. That happens
    /// if Neutron reads the priorities just before they are restored.
    fn find_left_behind(&self, group: Uuid) -> Option<BTreeSet<SystemId>> {
        let is_unmarked = |row: &Candidate| row.priority == MIN_PRIORITY && !row.is_lowered();
        self.parents.get(&group)?.router_id.as_ref()?;
        self.candidates(group).find(|row| is_unmarked(row))?;

        // Neutron itself may give the last member the minimum priority.
        let rows = self.find_copy(group)?.rows;
        let originals = rows.iter().map(|(_, original)| original);
        let last = originals.map(Candidate::usual_priority).min()?;
        let stale = rows.into_iter().filter(|(row, original)| {
            is_unmarked(row) && original.priority.min(original.usual_priority()) > last
        });
        Some(stale.map(|(row, _)| row.chassis).collect())
    }
}
