//! Draining and removing a node while the Raft clusters lose their leaders or a follower lags.

use test_support::central::{Database, Topology};
use test_support::logs::wait_for_count;
use test_support::monitor::RowMonitor;
use test_support::poll_until_true;
use test_support::proxy::ProxyMode;
use test_support::world::{
    CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World, job_has_condition,
};

use crate::gateways::VACATED_SETTLE_PERIOD;
use crate::history;

const PORTS: usize = 200;

/// Starts one gateway that shares its ports with the chassis `foreign`. Returns its system-id.
fn start_gateway(test: &str, node: &str) -> (World, String) {
    let topology = Topology::raft().with_relay().without_northd();
    let world = World::ready(test, topology, &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", PORTS, &[(&id, 2), ("foreign", 1)]);
    (world, id)
}

/// Kills the leader and returns its index.
fn kill_leader(database: &mut Database) -> usize {
    let leader = database.leader();
    database.members[leader].daemon.kill();
    leader
}

/// Returns the database to which a Job of this kind writes.
fn job_database<'a>(world: &'a mut World, kind: &str) -> &'a mut Database {
    if kind == "evacuate" {
        &mut world.central.northbound
    } else {
        &mut world.central.southbound
    }
}

fn remove_node(world: &World, node: &str) {
    world.label(node, &[(CHASSIS_LABEL, None)]);
    world.wait_job("chassis-del", node, "Complete");
    world.wait_removed(node);
}

#[track_caller]
fn assert_removed(world: &World, id: &str) {
    assert_eq!(world.central.gateway_rows(), ["foreign"; PORTS]);
    for table in ["chassis", "chassis_private", "encap"] {
        let names = world.central.southbound_names(table);
        assert!(!names.iter().any(|name| name == id), "{table}: {names:?}");
    }
    history::assert_invariants(world);
}

#[test]
fn leader_dies_before_transaction() {
    let node = "raft-before-a";
    let (mut world, id) = start_gateway("raft-before", node);

    let killed = kill_leader(&mut world.central.northbound);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", node, "Complete");
    world.central.northbound.members[killed].daemon.respawn();

    let killed = kill_leader(&mut world.central.southbound);
    remove_node(&world, node);
    world.central.southbound.members[killed].daemon.respawn();

    assert_removed(&world, &id);
}

/// The connection to the leader stalls and the leader then dies, so the controller does not learn
/// the outcome of its request.
#[test]
fn leader_dies_during_transaction() {
    let node = "raft-during-a";
    let (mut world, id) = start_gateway("raft-during", node);

    for (label, kind) in [(GATEWAY_LABEL, "evacuate"), (CHASSIS_LABEL, "chassis-del")] {
        let database = job_database(&mut world, kind);
        let leader = database.leader();
        database.members[leader].proxy.set_mode(ProxyMode::Stalled);

        world.label(node, &[(label, None)]);
        poll_until_true("the Job's first request", DEFAULT_TIMEOUT, || {
            let job = world.job(kind, node).unwrap_or_default();
            let proxy = &job_database(&mut world, kind).members[leader].proxy;
            let is_stalled = job["status"]["startTime"].is_string() && proxy.has_stalled_request();
            is_stalled || job_has_condition(&job, "Complete")
        });

        let member = &mut job_database(&mut world, kind).members[leader];
        member.daemon.kill();
        member.proxy.set_mode(ProxyMode::Open);
        world.wait_job(kind, node, "Complete");

        let member = &mut job_database(&mut world, kind).members[leader];
        member.daemon.respawn();
    }

    world.wait_removed(node);
    assert_removed(&world, &id);
}

#[test]
fn leader_dies_after_transaction() {
    let node = "raft-after-a";
    let (mut world, id) = start_gateway("raft-after", node);
    let northbound = &world.central.northbound;
    let follower = &northbound.members[northbound.followers()[0]];
    let monitor = RowMonitor::start(
        &follower.socket,
        "OVN_Northbound",
        "Gateway_Chassis",
        "chassis_name",
    );

    world.label(node, &[(GATEWAY_LABEL, None)]);
    poll_until_true(
        "the Gateway_Chassis rows to be deleted",
        DEFAULT_TIMEOUT,
        || monitor.deletions(&id) == PORTS,
    );
    kill_leader(&mut world.central.northbound);
    world.wait_job("evacuate", node, "Complete");

    remove_node(&world, node);
    kill_leader(&mut world.central.southbound);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");

    assert_removed(&world, &id);
}

#[test]
fn controller_does_not_use_the_relay() {
    let node = "raft-relay-a";
    let (world, id) = start_gateway("raft-relay", node);
    let relay = world.central.relay.as_ref().unwrap();

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    remove_node(&world, node);

    // No ovn-controller runs in this test, so any connection would be the controller's.
    assert_eq!(relay.proxy.connections(), 0);
    assert_removed(&world, &id);
}

#[test]
fn stale_follower_is_not_trusted() {
    let node = "raft-stale-a";
    let (world, id) = start_gateway("raft-stale", node);
    let northbound = &world.central.northbound;
    let mut others: Vec<_> = northbound.members.iter().collect();
    let stale = others.remove(northbound.followers()[0]);

    // Make the node a gateway without any rows.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(node);

    let log = || world.controllers[0].log();
    let rejection = format!(
        "failed to connect to database database=OVN_Northbound endpoint=ssl:127.0.0.1:{}",
        stale.proxy.port
    );
    let earlier_rejections = log().matches(&rejection).count();

    // One follower misses the node's new rows, and then becomes the only reachable member. In its
    // copy of the database, the node appears to be evacuated already.
    stale.daemon.pause();
    world.seed_gateway_ports("lr1", 5, &[(&id, 2), ("foreign", 1)]);
    for member in &others {
        member.proxy.set_mode(ProxyMode::Cut);
    }
    for member in &others {
        member.daemon.pause();
    }
    stale.daemon.resume();

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_count(&rejection, earlier_rejections + 1, log);
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    let record = world.node_status(node).unwrap();
    assert_eq!(record["gateway"], true, "{record}");
    assert!(record["gatewayEvacuated"].is_null(), "{record}");

    for member in &others {
        member.daemon.resume();
        member.proxy.set_mode(ProxyMode::Open);
    }
    world.wait_evacuated(node);
    let rows = world.central.gateway_rows();
    assert!(rows.iter().all(|name| name == "foreign"), "{rows:?}");
    history::assert_invariants(&world);
}
