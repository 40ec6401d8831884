//! Planned moves go in batches, and are undone if a batch is not claimed.

use std::time::Duration;

use serde_json::json;
use test_support::central::Topology;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{Mode, poll_until_true, timers};

use crate::cli::{assert_command, assert_exit, spawn_in_namespace};
use crate::cordon::{PARK_ANNOTATION, annotate, wait_for_phase, wait_for_reason};
use crate::failover::report;
use crate::gateways::{VACATED_SETTLE_PERIOD, bind_port, release_port, wait_for_message};
use crate::make_before_break::{move_ports, priorities, wait_preferred, wait_restored};
use crate::monitoring::scrape;

pub const PORTS: [&str; 4] = ["lr0-p0", "lr0-p1", "lr0-p2", "lr0-p3"];

/// Creates healthy gateways with stopped agents and the priorities 9, 6 and 3. The first hosts
/// [`PORTS`]. The controller gets `flags`, and `timers` in addition to the short ones.
pub fn gateways<const N: usize>(
    nodes: [&str; N],
    flags: &[&str],
    timers: &[timers::Timer],
) -> (World, [String; N]) {
    gateways_in(Mode::Sidecar, nodes, flags, timers)
}

pub fn gateways_in<const N: usize>(
    mode: Mode,
    nodes: [&str; N],
    flags: &[&str],
    timers: &[timers::Timer],
) -> (World, [String; N]) {
    let mut world = World::in_mode(mode, nodes[0], Topology::default().without_northd());
    for timer in timers {
        world.use_timer(*timer);
    }
    world.create_chassis(json!({}));
    world.start_controller(flags, &[]);
    for node in nodes {
        world.add_node(node, true, true);
        world.start_agent(node);
    }
    for node in nodes {
        world.wait_gateway(node);
        world.stop_agent(node);
        report(&world, node, &[]);
    }

    let ids = nodes.map(|node| world.recorded_system_id(node));
    let candidates: Vec<_> = ids.iter().map(String::as_str).zip([9, 6, 3]).collect();
    world
        .central
        .seed_chassis(&ids.each_ref().map(String::as_str));
    world.seed_gateway_ports("lr0", PORTS.len(), &candidates);
    for port in &PORTS[1..] {
        bind_port(&world, port, &ids[0]);
    }
    world.reconcile_rows_of(&ids[0], || bind_port(&world, PORTS[0], &ids[0]));
    // The checks of `drain` read this list, which is updated at a limited rate.
    poll_until_true("the list of ports", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node(nodes[0]).unwrap()["status"].take();
        status["lifecycle"]["gatewayPorts"][0]["count"] == PORTS.len()
    });
    (world, ids)
}

#[test]
fn ports_leave_and_return_in_batches() {
    let (world, [a, b]) = gateways(["batch-a", "batch-b"], &[], &[]);

    let park = spawn_in_namespace(&world, "park batch-a");
    wait_preferred(&world, PORTS[0], &b);
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert_eq!(priorities(&world, &a), [0, 9, 9, 9]);
    wait_for_message(&world, "batch-a", &["waiting for ovn-northd"]);
    bind_port(&world, PORTS[0], &b);
    wait_for_message(&world, "batch-a", &["1 of 4 gateway ports moved"]);
    assert_command(&world, "status", 0, &["1 of 4 gateway ports moved"]);
    move_ports(&world, &PORTS[1..], &b);
    assert_exit(park, 0, &["node/batch-a parked"]);

    let unpark = spawn_in_namespace(&world, "unpark batch-a");
    wait_preferred(&world, PORTS[0], &a);
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert_eq!(priorities(&world, &a), [0, 0, 0, 9]);
    wait_for_phase(&world, "batch-a", "Returning");
    move_ports(&world, &PORTS, &a);
    assert_exit(unpark, 0, &["node/batch-a unparked"]);
    wait_restored(&world, &a, &[9; 4]);

    let metrics = scrape(&world);
    for cause in ["park", "return"] {
        let series = format!("gateway_port_moves_total{{cause=\"{cause}\"}}");
        assert_eq!(metrics[&series], 4.0, "{cause}");
    }
}

#[test]
fn batch_waits_until_both_gateways_are_idle() {
    let nodes = ["idle-a", "idle-b"];
    let (world, [a, b]) = gateways(nodes, &[], &[]);
    let answer_sync = |node: &str, number: i64| {
        let status = json!({"observedSyncGeneration": number});
        world.merge_node_status(node, status);
    };
    for node in nodes {
        answer_sync(node, 0);
    }

    annotate(&world, "idle-a", PARK_ANNOTATION, Some("true"));
    wait_for_message(&world, "idle-a", &["idle daemons on: idle-"]);
    answer_sync("idle-b", 1);
    wait_for_message(&world, "idle-a", &["idle daemons on: idle-a;"]);
    assert_eq!(priorities(&world, &a), [9; 4]);
    answer_sync("idle-a", 1);
    move_ports(&world, &PORTS[..1], &b);

    answer_sync("idle-a", 2);
    wait_for_message(&world, "idle-a", &["1 of 4", "idle daemons on: idle-b;"]);
    assert_eq!(priorities(&world, &a), [0, 9, 9, 9]);
    answer_sync("idle-b", 2);
    wait_preferred(&world, PORTS[1], &b);
}

#[test]
fn unclaimed_park_is_undone() {
    let (mut world, [a, b]) = gateways(["undo-a", "undo-b"], &[], &[timers::CLAIM_TIMEOUT]);

    let park = spawn_in_namespace(&world, "park undo-a");
    wait_preferred(&world, PORTS[0], &b);
    release_port(&world, PORTS[0]);
    let cause = "undo-b: did not claim 1 gateway port in time (lr0-p0)";
    assert_exit(park, 3, &[cause, "the move was undone"]);
    wait_restored(&world, &a, &[9; 4]);
    bind_port(&world, PORTS[0], &a);
    world.wait_condition_message("MaintenanceReady", "False", "MaintenanceError", &[cause]);
    wait_for_message(&world, "undo-a", &["need another host", cause]);

    // Neither time nor a new leader is a reason for another attempt.
    world.restart_controller();
    world.wait_reconciled_after(timers::CLAIM_TIMEOUT.length);
    assert_eq!(priorities(&world, &a), [9; 4]);

    // A change of the successor's health is.
    report(&world, "undo-b", &["tunnels"]);
    wait_for_reason(&world, "undo-a", "Parked", "PortsNotMovable");
    report(&world, "undo-b", &[]);
    wait_preferred(&world, PORTS[0], &b);
}

#[test]
fn unclaimed_return_is_undone() {
    let (world, [a, b]) = gateways(["back-a", "back-b"], &[], &[timers::CLAIM_TIMEOUT]);
    annotate(&world, "back-a", PARK_ANNOTATION, Some("true"));
    move_ports(&world, &PORTS, &b);
    wait_for_phase(&world, "back-a", "Parked");

    // Even a gateway that is parked itself gets the port back.
    assert_command(&world, "park back-b", 3, &[]);
    let unpark = spawn_in_namespace(&world, "unpark back-a");
    wait_preferred(&world, PORTS[0], &a);
    release_port(&world, PORTS[0]);
    move_ports(&world, &PORTS[..1], &b);
    assert_exit(unpark, 1, &["back-a: did not claim", "stays parked"]);
    wait_for_reason(&world, "back-a", "Parked", "MoveUndone");
    assert_eq!(priorities(&world, &a), [0; 4]);
    let drain = world.chassis_node("back-a").unwrap()["status"]["lifecycle"].take();
    assert_eq!(drain["failedSuccessors"].as_array().unwrap().len(), 1);
    assert_command(&world, "unpark back-b", 0, &[]);

    // A new request is a reason for another attempt.
    assert_command(&world, "park back-a", 0, &[]);
    annotate(&world, "back-a", PARK_ANNOTATION, None);
    move_ports(&world, &PORTS, &a);
    wait_for_phase(&world, "back-a", "Active");
}

#[test]
fn failover_that_waits_for_northd_blames_no_successor() {
    let nodes = ["late-a", "late-b", "late-c"];
    let (world, [_, b, c]) = gateways(nodes, &[], &[timers::CLAIM_TIMEOUT]);

    report(&world, "late-a", &["tunnels"]);
    wait_preferred(&world, PORTS[0], &b);
    world.wait_reconciled_after(timers::CLAIM_TIMEOUT.length);
    assert_eq!(priorities(&world, &c), [3; 4]);
    wait_for_message(&world, "late-a", &["waiting for ovn-northd"]);
}

#[test]
fn failed_drain_does_not_prevent_a_failover_by_probe() {
    let flags = ["--job-deadline-seconds", "2"];
    let (world, _) = gateways(["stuck-a", "stuck-b"], &flags, &[]);
    let sync_generation = || {
        let status = world.chassis_node("stuck-b").unwrap()["status"].take();
        status["lifecycle"]["syncGeneration"].as_i64()
    };

    world.label("stuck-a", &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", "stuck-a", "Failed");
    let previous = sync_generation();

    for (node, state) in [("stuck-b", "Answered"), ("stuck-a", "Unanswered")] {
        let probe = json!({"network": "physnet1", "target": "203.0.113.1", "state": state});
        world.merge_node_status(
            node,
            json!({"probes": [probe], "observedSyncGeneration": null}),
        );
    }
    poll_until_true("a sync request to another gateway", DEFAULT_TIMEOUT, || {
        sync_generation() > previous
    });
    world.merge_node_status(
        "stuck-b",
        json!({"observedSyncGeneration": sync_generation()}),
    );
    poll_until_true("the failure of the probe", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node("stuck-a").unwrap()["status"].take();
        status["lifecycle"]["probeFailures"][0]["network"] == "physnet1"
    });
}

#[test]
fn port_that_is_already_down_blocks_no_other() {
    let (world, [a, b]) = gateways(["down-a", "down-b"], &[], &[]);
    world.reconcile_rows_of(&a, || release_port(&world, PORTS[0]));

    annotate(&world, "down-a", PARK_ANNOTATION, Some("true"));
    move_ports(&world, &PORTS[1..], &b);
}

#[test]
fn progress_extends_the_deadline_of_a_drain() {
    let flags = ["--job-deadline-seconds", "6"];
    let (mut world, [_, b]) = gateways(["slow-a", "slow-b"], &flags, &[]);

    world.label("slow-a", &[(GATEWAY_LABEL, None)]);
    for port in PORTS {
        wait_preferred(&world, port, &b);
        // Together, the four ports take longer than the deadline.
        std::thread::sleep(Duration::from_millis(1600));
        bind_port(&world, port, &b);
    }
    world.node_mut("slow-a").agent.as_mut().unwrap().respawn();
    world.wait_job("evacuate", "slow-a", "Complete");
}

#[test]
fn restored_backup_leaves_no_priority_lowered() {
    let (world, [a, b]) = gateways(["backup-a", "backup-b"], &[], &[]);

    // The row as it was while the node was parked.
    let condition = format!("chassis_name={a}");
    let rows = world.central.nbctl(&[
        "--bare",
        "--columns=_uuid",
        "find",
        "gateway_chassis",
        &condition,
    ]);
    let row = rows.lines().next().unwrap();
    let marker = "external_ids:ovn-chassis-priority=9";
    world
        .central
        .nbctl(&["set", "gateway_chassis", row, "priority=0", marker]);
    wait_restored(&world, &a, &[9; 4]);
    assert_eq!(priorities(&world, &b), [6; 4]);
    wait_for_phase(&world, "backup-a", "Active");
}
