//! The plans for a gateway's ports follow every change, and cover only what that concerns.

use std::collections::BTreeSet;

use ovn_chassis_ovn::northbound::{Step, priority::Change};
use ovn_chassis_ovsdb::{Datum, Row, Uuid};
use rstest::rstest;

use super::{Event, Simulation};
use crate::gateway::cloud::Cloud;
use crate::gateway::plan::Source;
use crate::gateway::plan::hosted::HostedPorts;
use crate::model::database::system_id;
use crate::model::leader::View;
use crate::model::world::Request;

/// Calls `plan` with node 0 as the source.
fn with_source<T>(simulation: &Simulation, plan: impl FnOnce(&View, &Source<View>) -> T) -> T {
    let world = &simulation.world;
    let cloud = View {
        world,
        started_at: 0,
    };
    let id = system_id(0);
    let source = Source::new(&cloud, &cloud.node(&id).unwrap(), &id, world.now());
    plan(&cloud, &source)
}

/// Returns how many ports of node 0 were planned, and how many each successor would get.
fn update(hosted: &mut HostedPorts, simulation: &Simulation) -> (usize, String) {
    with_source(simulation, |cloud, source| {
        let planned = hosted.update(source).unwrap();
        let groups = hosted.by_successor(cloud).into_iter();
        let groups = groups.map(|group| format!("{}: {}", group.next.unwrap(), group.count));
        (planned, Vec::from_iter(groups).join(", "))
    })
}

fn six_ports() -> (Simulation, HostedPorts) {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2][..]; 6]);
    simulation.wait(5);
    let mut hosted = HostedPorts::default();
    assert_eq!(update(&mut hosted, &simulation), (6, "n01: 6".into()));
    (simulation, hosted)
}

#[test]
fn only_a_port_that_arrives_or_changes_is_planned() {
    let (mut simulation, mut hosted) = six_ports();

    simulation.world.databases.bind(3, None);
    assert_eq!(update(&mut hosted, &simulation), (0, "n01: 5".into()));
    simulation.world.databases.bind(3, Some(0));
    assert_eq!(update(&mut hosted, &simulation), (1, "n01: 6".into()));

    let databases = &mut simulation.world.databases;
    let standby = databases.ports[4].rows[1].1.row.as_u128();
    databases.northbound.put("Gateway_Chassis", standby, None);
    let expected = (1, "n01: 5, n02: 1".into());
    assert_eq!(update(&mut hosted, &simulation), expected);
}

#[test]
fn ports_of_one_router_are_planned_together() {
    let (mut simulation, _) = six_ports();
    let databases = &mut simulation.world.databases;
    let router = Row::new().with("ports", Datum::set([3, 4].map(Uuid::from_u128)));
    databases.northbound.put("Logical_Router", 99, Some(router));
    let mut hosted = HostedPorts::default();
    update(&mut hosted, &simulation);

    let databases = &mut simulation.world.databases;
    let standby = databases.ports[4].rows[1].1.row.as_u128();
    databases.northbound.put("Gateway_Chassis", standby, None);
    let expected = (2, "n01: 4, n02: 2".into());
    assert_eq!(update(&mut hosted, &simulation), expected);
}

#[test]
fn ports_that_share_their_rows_are_planned_together() {
    let (mut simulation, mut hosted) = six_ports();
    let databases = &mut simulation.world.databases;
    let shared = databases.ports[0].rows.iter().map(|(_, row)| row.row);
    let port = Row::new()
        .with("name", "lrp-1")
        .with("mac", "0a:00:00:00:00:01")
        .with("peer", Datum::empty())
        .with("gateway_chassis", Datum::set(shared))
        .with("ha_chassis_group", Datum::empty());
    databases
        .northbound
        .put("Logical_Router_Port", 1, Some(port));

    assert_eq!(update(&mut hosted, &simulation), (2, "n01: 6".into()));
}

#[test]
fn all_ports_are_planned_when_a_successor_changes() {
    let (mut simulation, mut hosted) = six_ports();

    simulation.apply(&Event::Ask(1, Request::Park));
    simulation.wait(5);

    assert_eq!(update(&mut hosted, &simulation), (6, "n02: 6".into()));
}

#[rstest]
fn parked_gateway_plans_only_a_port_whose_priority_was_set_anew(#[values(0, 1)] host: usize) {
    let (mut simulation, _) = six_ports();
    let usual = simulation.world.databases.ports[4].rows[0].1.clone();
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(30);

    let change = Change {
        old: usual.clone(),
        new: usual,
    };
    simulation.world.databases.commit(&[Step::from(change)]);
    simulation.world.databases.bind(4, Some(host));

    let plan = with_source(&simulation, |_, source| {
        source.plan_remaining(&BTreeSet::new()).unwrap()
    });
    assert_eq!(Vec::from_iter(plan.successors.keys()), ["lrp-4"]);
    assert_eq!(plan.lowering.len(), 1);
}
