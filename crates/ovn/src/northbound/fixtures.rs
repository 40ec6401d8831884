//! Gateway rows for the unit tests of this crate, and of those that use it.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_ovsdb::{Datum, Row, Uuid};

use super::view::Markers;
use super::{Candidate, GatewayPort, GatewayView, Step};

/// A `Logical_Switch_Port` row with one option.
pub fn switch_port(name: &str, port_type: &str, option: (&str, &str)) -> Row {
    Row::new()
        .with("name", name)
        .with("type", port_type)
        .with("options", Datum::map([option]))
        .with("tag", Datum::empty())
        .with("ha_chassis_group", Datum::empty())
}

fn parse_port(number: usize, spec: &str) -> GatewayPort {
    let mut candidates = Vec::new();
    for list in spec.split("; ") {
        let in_group = list.starts_with("group ");
        let first_row = if in_group { 0 } else { 10 * (number + 1) };

        for (offset, entry) in list.trim_start_matches("group ").split(", ").enumerate() {
            let (chassis, priority) = entry.split_once(' ').unwrap();
            candidates.push(Candidate {
                priority: priority.parse().unwrap(),
                chassis: chassis.into(),
                row: Uuid::from_u128((first_row + offset) as u128),
                in_group,
                markers: Markers::default(),
            });
        }
    }

    let uuid = Uuid::from_u128(1000 + number as u128);
    GatewayPort::new(uuid, format!("lrp-{number}"), candidates)
}

/// Builds the view of `gw1`. The spec `gw1 4, gw2 0; group gw1 2` describes a port with two
/// direct candidates and a group with one member. All ports share the same group.
pub fn view(specs: &[&str]) -> GatewayView {
    let ports: Vec<_> = specs
        .iter()
        .enumerate()
        .map(|(number, spec)| parse_port(number, spec))
        .collect();
    from_ports(ports)
}

fn from_ports(ports: Vec<GatewayPort>) -> GatewayView {
    let rows: BTreeSet<_> = ports.iter().flat_map(|port| &port.candidates).collect();
    let (own, mut raised): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .cloned()
        .partition(|row| row.chassis == "gw1".into());
    raised.retain(|row| row.markers.raise.is_some());

    GatewayView {
        chassis: "gw1".into(),
        own,
        references: vec![],
        ports,
        raised,
        copies: vec![],
    }
}

/// Changes the rows as the commit of `steps` would.
pub fn apply(view: &mut GatewayView, steps: &[Step]) {
    let changes = steps.iter().flat_map(|step| &step.changes);
    let rows: BTreeMap<_, _> = changes.map(|c| (c.old.row, &c.new)).collect();
    let ports = view.ports.iter().map(|port| {
        let candidates = port.candidates.iter();
        let candidates = candidates.map(|old| rows.get(&old.row).copied().unwrap_or(old));
        let sorted = GatewayPort::new(port.uuid, String::new(), candidates.cloned().collect());
        GatewayPort {
            candidates: sorted.candidates,
            ..port.clone()
        }
    });
    *view = from_ports(ports.collect());
}
