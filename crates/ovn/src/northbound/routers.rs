//! Keeps the priority changes of one router together. Pure.
//!
//! On a VLAN or flat network, OVN routes for an external port only while that is on the same
//! chassis as the router's gateway port. Neutron 28 and later therefore give each network of a
//! router an HA chassis group with the router's priorities (`link_network_ha_chassis_group`).

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_ovsdb::Uuid;

use super::priority::{Change, MIN_PRIORITY, Step};
use super::view::{Candidate, GatewayView};

/// Gives `row` the priority and the markers of `original`.
fn copy(row: &Candidate, original: &Candidate) -> Change {
    let new = Candidate {
        priority: original.priority,
        markers: original.markers.clone(),
        ..row.clone()
    };
    let old = row.clone();
    Change { old, new }
}

/// Repeats the changes of `steps` in the copies without ports, so that a new external port starts
/// on its router's chassis.
pub(super) fn plan_unused_copies(view: &GatewayView, steps: &[Step]) -> Vec<Step> {
    let changes = steps.iter().flat_map(|step| &step.changes);
    let changes = changes.filter(|change| change.is_effective());
    let changed = BTreeMap::from_iter(changes.map(|change| (change.old.row, &change.new)));

    let unused = view.copies.iter().filter(|group| !group.has_ports);
    let rows = unused.flat_map(|group| &group.rows);
    let changes = rows.filter_map(|(row, original)| Some(copy(row, changed.get(&original.row)?)));
    changes.map(Step::from).collect()
}

/// Returns the restoration of the copies in which the chassis is lowered, by row. They get the
/// restored priorities of their router. Their own markers may be missing, or stem from the time
/// before Neutron overwrote them.
pub(super) fn restore_copies(view: &GatewayView) -> BTreeMap<Uuid, Change> {
    let chassis = &view.chassis;
    let is_lowered = |(row, original): &(Candidate, Candidate)| {
        let has_our_priority =
            row.priority == original.priority && original.restored(chassis) != *original;
        row.chassis == *chassis && (row.priority == MIN_PRIORITY || has_our_priority)
    };

    let copies = view.copies.iter();
    let lowered = copies.filter(|group| group.rows.iter().any(is_lowered));
    let rows = lowered.flat_map(|group| &group.rows);
    let changes = rows.map(|(row, original)| (row.row, copy(row, &original.restored(chassis))));
    changes.collect()
}

/// Returns one step for each router that has changes, in the order of the view's ports.
pub(super) fn group_by_router(
    view: &GatewayView,
    steps: impl IntoIterator<Item = Step>,
) -> Vec<Step> {
    // A list that several routers share goes with the first of them.
    let mut owners = BTreeMap::new();
    for port in &view.ports {
        for row in &port.candidates {
            let owner = port.router.unwrap_or(port.uuid);
            owners.entry(row.row).or_insert(owner);
        }
    }
    for group in &view.copies {
        owners.extend(group.rows.iter().map(|(row, _)| (row.row, group.router)));
    }
    let owner_of = |change: &Change| *owners.get(&change.old.row).unwrap_or(&change.old.row);

    let mut merged: BTreeMap<Uuid, Step> = BTreeMap::new();
    for step in steps {
        let Some(change) = step.changes.iter().find(|change| change.is_effective()) else {
            continue;
        };
        let router = merged.entry(owner_of(change)).or_default();
        router.ports.extend(step.ports);
        router.changes.extend(step.changes);
    }

    let ports = view.ports.iter().zip(0_usize..);
    let ports = BTreeMap::from_iter(ports.map(|(port, at)| (&port.name, (at, port.router))));
    let mut steps = Vec::from_iter(merged.into_values());
    for step in &mut steps {
        step.ports.sort_by_key(|name| ports.get(name));
        let routers = step.ports.iter().filter_map(|name| ports.get(name)?.1);
        step.routers = BTreeSet::from_iter(routers).len();
    }
    steps.sort_by_key(|step| ports.get(step.ports.first()?));
    steps
}

#[cfg(test)]
mod tests;
