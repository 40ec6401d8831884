//! Leader failover: wherever the controller is killed, a second replica reaches the same result,
//! without repeating a transaction or losing a Job.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::json;
use test_support::central::{Database, Topology};
use test_support::kube_api::{JOB, LEASE, ROLE_BINDING};
use test_support::logs::wait_for_count;
use test_support::monitor::RowMonitor;
use test_support::world::{
    CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, SYSTEM_NAMESPACE, World, job_has_condition,
};
use test_support::{poll_until, repository_root};

use crate::history;
use crate::monitoring::scrape;

const NODE: &str = "crash-a";

/// Fail points that are reached only if gateway ports have to move, which they do not here.
/// `make_before_break` tests the loss of the leader during a move.
const PORT_MOVE_FAIL_POINTS: [&str; 3] =
    ["before-lowering", "priority-lowered", "priority-restored"];

/// Collects the fail points in the sources under `directory`, so that new ones are always tested.
pub fn collect_fail_points(directory: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_fail_points(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            for call in source.split("fail_point(\"").skip(1) {
                let (name, _) = call.split_once('"').unwrap();
                names.insert(name.to_owned());
            }
        }
    }
}

/// Returns whether [`fail_over_on_crash`] has started the second replica.
fn has_failed_over(world: &World) -> bool {
    world.controllers.len() > 1
}

/// Waits until `is_done` holds or the first replica hits its fail point. In the latter case, starts
/// the second replica. Returns immediately if that has already happened.
fn fail_over_on_crash(world: &mut World, is_done: impl Fn(&World) -> bool) {
    if has_failed_over(world) {
        return;
    }

    let exit_status = poll_until(
        "the first replica to crash or finish",
        DEFAULT_TIMEOUT,
        || {
            let exit_status = world.controllers[0].try_wait();
            if exit_status.is_some() || is_done(world) {
                Ok(exit_status)
            } else {
                Err("still working")
            }
        },
    );
    let Some(status) = exit_status else {
        return;
    };
    assert_eq!(
        status.signal(),
        Some(Signal::SIGKILL as i32),
        "the controller exited with {status}: {}",
        world.controllers[0].log_tail(20)
    );

    world.start_controller(&[], &[]);
}

fn is_job_complete(world: &World, kind: &str) -> bool {
    world
        .job(kind, NODE)
        .is_some_and(|job| job_has_condition(&job, "Complete"))
}

fn monitor_table(database: &Database, table: &str, column: &str) -> RowMonitor {
    let socket = &database.members[0].socket;
    RowMonitor::start(socket, database.schema.database(), table, column)
}

/// Starts the node's agent and waits until the node is a configured gateway.
fn join_node(world: &mut World) {
    world.start_agent(NODE);
    fail_over_on_crash(world, |world| {
        let record = world.node_status(NODE).unwrap_or_default();
        record["configHash"].is_string() && record["gateway"] == true
    });
    world.wait_applied(NODE);
}

/// Removes the gateway role and then the chassis role.
fn drain_node(world: &mut World) {
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    fail_over_on_crash(world, |world| is_job_complete(world, "evacuate"));
    world.wait_job("evacuate", NODE, "Complete");
    world.wait_evacuated(NODE);

    world.label(NODE, &[(CHASSIS_LABEL, None)]);
    fail_over_on_crash(world, |world| is_job_complete(world, "chassis-del"));
    world.wait_job("chassis-del", NODE, "Complete");
    world.wait_removed(NODE);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

/// Waits for an event that names only the port without a gateway, whichever replica publishes it.
fn wait_for_ports_without_gateway_event(world: &World) {
    poll_until("the PortsWithoutGateway event", DEFAULT_TIMEOUT, || {
        let events = world.events("PortsWithoutGateway");
        for event in &events {
            let text = format!("{}{}", event["note"], event["message"]);
            if text.contains("alone-p0") && !text.contains("lr0-") {
                return Ok(());
            }
        }
        Err(format!("{events:?}"))
    });
}

fn assert_job_created_once(world: &World, kind: &str) {
    let versions = world
        .recorder
        .object_history(JOB, &world.job_name(kind, NODE));
    let uids: BTreeSet<&str> = versions
        .iter()
        .map(|version| version.object["metadata"]["uid"].as_str().unwrap())
        .collect();
    assert_eq!(uids.len(), 1, "{kind} Jobs: {uids:?}");
}

/// Adds and drains a node while the first replica is set to crash at `fail_point`. Returns whether
/// the fail point was reached.
fn run_node_lifecycle(fail_point: &str) -> bool {
    let mut world = World::new("crash", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(NODE, true, true);
    world.start_controller(&[], &[("OVN_CHASSIS_FAIL_POINT", fail_point)]);
    join_node(&mut world);

    let id = world.recorded_system_id(NODE);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 3, &[(&id, 2), ("foreign", 1)]);
    world.seed_ha_group("lr0", "group0", &[(&id, 2), ("foreign", 1)]);
    world.seed_gateway_ports("alone", 1, &[(&id, 2)]);
    let gateway_monitors = ["Gateway_Chassis", "HA_Chassis"]
        .map(|table| monitor_table(&world.central.northbound, table, "chassis_name"));
    let chassis_monitor = monitor_table(&world.central.southbound, "Chassis", "name");

    drain_node(&mut world);
    wait_for_ports_without_gateway_event(&world);
    assert_eq!(world.central.gateway_rows(), ["foreign"; 4]);
    assert_eq!(world.central.chassis_names(), ["foreign"]);

    // Each row was deleted exactly once.
    let gateway_deletions: usize = gateway_monitors
        .iter()
        .map(|monitor| monitor.deletions(&id))
        .sum();
    assert_eq!(gateway_deletions, 5);
    assert_eq!(chassis_monitor.deletions(&id), 1);

    assert_job_created_once(&world, "evacuate");
    assert_job_created_once(&world, "chassis-del");
    history::assert_invariants(&world);
    history::assert_confirmed_first(&world, &gateway_monitors.each_ref());
    has_failed_over(&world)
}

#[test]
fn recovers_from_every_fail_point() {
    let sources = repository_root().join("crates/controller/src");
    let mut fail_points = BTreeSet::new();
    collect_fail_points(&sources, &mut fail_points);
    assert!(fail_points.len() >= 5, "found only {fail_points:?}");

    let mut missed = Vec::new();
    for fail_point in &fail_points {
        // Identifies the iteration in the output of a failed test.
        println!("fail point: {fail_point}");
        let was_reached = run_node_lifecycle(fail_point);
        if !was_reached && !PORT_MOVE_FAIL_POINTS.contains(&fail_point.as_str()) {
            missed.push(fail_point);
        }
    }
    assert!(missed.is_empty(), "fail points not reached: {missed:?}");
}

#[test]
fn second_replica_takes_over_expired_lease() {
    let topology = Topology::default().without_northd();
    let mut world = World::ready("expired-lease", topology, &[NODE], &[NODE]);
    world.start_controller(&[], &[]);
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);

    world.controllers[0].kill();
    world.label(NODE, &[(GATEWAY_LABEL, None)]);

    world.wait_evacuated(NODE);
    history::assert_invariants(&world);
}

#[test]
fn stale_leader_writes_nothing() {
    let topology = Topology::default().without_northd();
    let mut world = World::ready("stale-leader", topology, &[NODE], &[NODE]);
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 2, &[(&id, 1)]);
    world.start_controller(&[], &[]);

    // Let the Lease expire instead of deleting it, so that the paused leader sees it expire too.
    world.controllers[0].pause();
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(NODE);
    world.label(NODE, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(NODE);
    let before = world.chassis_object();

    // The old leader receives the outdated events of the drain. It exits on losing the Lease.
    world.controllers[0].resume();
    world.controllers[0].wait(DEFAULT_TIMEOUT);

    let after = world.chassis_object();
    assert_eq!(before["status"]["nodes"], after["status"]["nodes"]);
    assert!(world.central.gateway_rows().is_empty());
    history::assert_invariants(&world);
}

#[test]
fn unsynced_replica_does_not_lead() {
    let mut world = World::new("unsynced", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.delete_lease();

    // This replica may write the Lease, but may not list anything.
    let binding = json!({
        "metadata": {"generateName": "unsynced-"},
        "roleRef": {"kind": "Role", "name": "ovn-chassis-leader"},
        "subjects": [{"kind": "User", "name": "unsynced"}],
    });
    world.kube.create(ROLE_BINDING, SYSTEM_NAMESPACE, binding);
    let command = world.controller_command(&[], &[]);
    let kubeconfig = world.dir.join("controller0.kubeconfig");
    let control_plane = &world.control_plane;
    control_plane.kubeconfig_as(&kubeconfig, "unsynced", &["system:authenticated"]);
    world.controllers.push(command.start());
    wait_for_count("kind=Node ", 4, || world.controllers[0].log());
    assert_eq!(scrape(&world)["is_leader"], 0.0);

    world.start_controller(&[], &[]);
    world.wait_condition("CentralReady", "True", "");
    let leases = world.kube.list(LEASE, SYSTEM_NAMESPACE, "");
    assert_eq!(leases[0]["spec"]["holderIdentity"], "replica-1");
}
