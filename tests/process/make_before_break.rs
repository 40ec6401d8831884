//! A gateway's traffic moves before it loses its role.
//!
//! The controller lowers the priorities, waits until the Southbound database shows the ports on
//! other chassis, and only then clears the gateway flag and removes the rows.

use std::path::{Path, PathBuf};
use std::process::Command;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::gateways::{
    VACATED_SETTLE_PERIOD, bind_port, connect_to_physnet1, has_gateway_flag, register_with_network,
    release_port, single_gateway, wait_for_bindings, wait_for_message,
};
use crate::history;

const GATEWAY_TABLES: [&str; 2] = ["gateway_chassis", "ha_chassis"];

/// A Gateway_Chassis or HA_Chassis row.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GatewayRow {
    priority: i64,
    external_ids: String,
}

/// Returns the rows of `chassis` in `table`, sorted by priority.
fn read_rows(world: &World, table: &str, chassis: &str) -> Vec<GatewayRow> {
    let output = world.central.nbctl(&[
        "--format=csv",
        "--data=bare",
        "--no-headings",
        "--columns=priority,external_ids",
        "find",
        table,
        &format!("chassis_name={chassis}"),
    ]);

    let mut rows = Vec::new();
    for line in output.lines() {
        let (priority, external_ids) = line.split_once(',').unwrap();
        rows.push(GatewayRow {
            priority: priority.trim().parse().unwrap(),
            external_ids: external_ids.trim_matches('"').to_owned(),
        });
    }
    rows.sort();
    rows
}

/// Returns the sorted Gateway_Chassis priorities of `chassis`, followed by those in HA_Chassis.
pub fn priorities(world: &World, chassis: &str) -> Vec<i64> {
    GATEWAY_TABLES
        .iter()
        .flat_map(|table| read_rows(world, table, chassis))
        .map(|row| row.priority)
        .collect()
}

/// Returns whether any row has its original priority saved in `external_ids`.
fn has_saved_priorities(world: &World) -> bool {
    GATEWAY_TABLES.iter().any(|table| {
        let external_ids = world
            .central
            .nbctl(&["--columns=external_ids", "list", table]);
        external_ids.contains("ovn-chassis")
    })
}

/// Waits until all rows of `chassis` have priority 0.
#[track_caller]
pub fn wait_lowered(world: &World, chassis: &str) {
    poll_until("the priorities to be lowered", DEFAULT_TIMEOUT, || {
        let actual = priorities(world, chassis);
        if actual.iter().all(|priority| *priority == 0) {
            Ok(())
        } else {
            Err(format!("{actual:?}"))
        }
    });
}

/// Waits until `chassis` has the `expected` priorities and no saved priority is left.
#[track_caller]
pub fn wait_restored(world: &World, chassis: &str, expected: &[i64]) {
    poll_until("the priorities to be restored", DEFAULT_TIMEOUT, || {
        let actual = priorities(world, chassis);
        if actual == expected && !has_saved_priorities(world) {
            Ok(())
        } else {
            Err(format!("{actual:?}"))
        }
    });
}

/// Returns whether `chassis` has the highest priority for `port`. A port without Gateway_Chassis
/// rows must use the only HA chassis group.
pub fn is_preferred(world: &World, port: &str, chassis: &str) -> bool {
    let candidates = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
    if let Some(first) = candidates.lines().next() {
        return first.contains(chassis);
    }
    let own = read_rows(world, "ha_chassis", chassis);
    let all = world
        .central
        .nbctl(&["--bare", "--columns=priority", "list", "ha_chassis"]);
    let highest = all
        .split_whitespace()
        .map(|text| text.parse().unwrap())
        .max();
    own.first().map(|row| row.priority) == highest
}

#[track_caller]
pub fn wait_preferred(world: &World, port: &str, chassis: &str) {
    poll_until_true(
        &format!("{port} to be given to {chassis}"),
        DEFAULT_TIMEOUT,
        || is_preferred(world, port, chassis),
    );
}

/// Binds each port to `chassis` once that has the highest priority, as OVN would. `ports` must be
/// sorted, because they move in that order.
#[track_caller]
pub fn move_ports(world: &World, ports: &[&str], chassis: &str) {
    for port in ports {
        wait_preferred(world, port, chassis);
        bind_port(world, port, chassis);
    }
}

/// The ports of [`gateway_with_ports`].
pub const PORTS: [&str; 3] = ["group-port", "lr0-p0", "lr1-p0"];

/// Starts a gateway that hosts three ports, which the chassis `other` can take over.
///
/// `lr0-p0` has ordinary Gateway_Chassis rows, `other` has priority 0 on `lr1-p0`, and
/// `group-port` uses an HA chassis group.
fn gateway_with_ports(test: &str, node: &str) -> (World, String) {
    let (world, id) = single_gateway(test, node);
    seed_ports(&world, &id);
    (world, id)
}

/// Creates the ports of [`gateway_with_ports`] for the chassis `id`.
pub fn seed_ports(world: &World, id: &str) {
    world.central.seed_chassis(&[id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(id, 9), ("other", 3)]);
    world.seed_gateway_ports("lr1", 1, &[(id, 4), ("other", 0)]);
    world.seed_ha_group("lr2", "group", &[(id, 7), ("other", 2)]);
    bind_all(world, id);
}

/// Binds the ports of [`gateway_with_ports`] to `chassis`.
fn bind_all(world: &World, chassis: &str) {
    for port in PORTS {
        bind_port(world, port, chassis);
    }
}

/// Starts two gateways that each host one port and are each other's successor.
fn gateway_pair(test: &str, nodes: [&str; 2]) -> (World, [String; 2]) {
    let world = World::ready(test, Topology::default().without_northd(), &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 4), (&b, 8)]);
    bind_port(&world, "lr0-p0", &a);
    bind_port(&world, "lr1-p0", &b);
    (world, [a, b])
}

/// Starts a gateway under a controller that crashes at `fail_point`, and registers it and `other`.
fn gateway_with_fail_point(test: &str, node: &str, fail_point: &str) -> (World, String) {
    let mut world = World::new(test, Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, true);
    world.start_controller(&[], &[("OVN_CHASSIS_FAIL_POINT", fail_point)]);
    world.start_agent(node);
    world.wait_applied(node);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "other"]);
    (world, id)
}

/// Kills the leader and starts a new one, which crashes at `fail_point` if that is set.
pub fn replace_leader(world: &mut World, fail_point: Option<&str>) {
    world.controllers.last_mut().unwrap().kill();
    world.start_controller(
        &[],
        &[("OVN_CHASSIS_FAIL_POINT", fail_point.unwrap_or_default())],
    );
}

pub fn wait_for_crash(world: &mut World) {
    poll_until_true("the leader to crash", DEFAULT_TIMEOUT, || {
        !world.controllers.last_mut().unwrap().is_running()
    });
}

#[test]
fn waits_for_bound_port_without_row() {
    let node = "no-row-a";
    let (world, id) = gateway_with_ports("no-row", node);
    world
        .central
        .nbctl(&["lrp-del-gateway-chassis", "lr0-p0", &id]);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    move_ports(&world, &["group-port", "lr1-p0"], "other");
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert!(has_gateway_flag(&world, node), "lr0-p0 has not moved yet");

    bind_port(&world, "lr0-p0", "other");
    world.wait_evacuated(node);
}

#[test]
fn traffic_moves_before_flag_and_rows() {
    let node = "order-a";
    let (world, id) = gateway_with_ports("order", node);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_bindings(&world, node, 3);
    move_ports(&world, &PORTS[..2], "other");
    wait_lowered(&world, &id);
    let rows = read_rows(&world, "gateway_chassis", &id);
    let saved: Vec<_> = rows.into_iter().map(|row| row.external_ids).collect();
    assert_eq!(saved, ["ovn-chassis-priority=4", "ovn-chassis-priority=9"]);
    assert_eq!(
        priorities(&world, "other"),
        [1, 3, 2],
        "only the row at priority 0 is raised"
    );
    for kind in ["apply", "evacuate"] {
        poll_until_true(&format!("the {kind} Job"), DEFAULT_TIMEOUT, || {
            world.job(kind, node).is_some()
        });
    }

    wait_for_bindings(&world, node, 1);
    let record = world.node_status(node).unwrap();
    assert_eq!(record["phase"], "MovingTraffic", "{record}");
    assert_eq!(record["reason"], "MovingTraffic", "{record}");
    assert!(
        record["message"].as_str().unwrap().contains("lr1-p0"),
        "{record}"
    );
    assert!(has_gateway_flag(&world, node));

    bind_port(&world, "lr1-p0", "other");
    world.wait_evacuated(node);
    world.wait_job("evacuate", node, "Complete");
    let versions = world.recorder.object_history(OVN_CHASSIS_NODE, node);
    assert!(
        versions
            .iter()
            .any(|version| version.object["status"]["lifecycle"]["phase"] == "ClearingFlag")
    );
    assert!(!has_gateway_flag(&world, node));
    assert_eq!(world.central.gateway_rows(), ["other"; 3]);
    // The raised priority stays, so that no port moves twice.
    assert_eq!(priorities(&world, "other"), [1, 3, 2]);
    assert!(!has_saved_priorities(&world));
    history::assert_invariants(&world);
}

#[test]
fn flapping_binding_keeps_flag() {
    let node = "flap-a";
    let (world, id) = gateway_with_ports("flap", node);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    move_ports(&world, &PORTS[..2], "other");
    wait_lowered(&world, &id);

    bind_port(&world, "lr0-p0", &id);
    bind_port(&world, "lr1-p0", "other");
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert!(has_gateway_flag(&world, node), "lr0-p0 has moved back");
    assert_eq!(world.node_status(node).unwrap()["gateway"], true);

    release_port(&world, "lr0-p0");
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert!(has_gateway_flag(&world, node), "lr0-p0 is unbound");

    bind_all(&world, "other");
    world.wait_evacuated(node);
}

#[test]
fn canceled_drain_restores_priorities() {
    let node = "cancel-a";
    let (world, id) = gateway_with_ports("cancel", node);
    let original = priorities(&world, &id);
    let original_other = priorities(&world, "other");

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_preferred(&world, "group-port", "other");
    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &original);
    assert_eq!(priorities(&world, "other"), original_other);
    poll_until_true("the Job to be deleted", DEFAULT_TIMEOUT, || {
        world.job("evacuate", node).is_none()
    });
    assert!(has_gateway_flag(&world, node));
    world.wait_gateway(node);

    // A priority that another client sets during the drain is kept.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_preferred(&world, "group-port", "other");
    world
        .central
        .nbctl(&["ha-chassis-group-add-chassis", "group", &id, "5"]);
    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &[4, 9, 5]);
    history::assert_invariants(&world);
}

#[test]
fn mutual_successors_both_drain() {
    let nodes = ["mutual-a", "mutual-b"];
    let (world, [a, b]) = gateway_pair("mutual", nodes);
    for node in nodes {
        world.label_confirmed(node, &[(GATEWAY_LABEL, None)]);
    }

    let mut bindings = [("lr0-p0", &a), ("lr1-p0", &b)];
    poll_until("both nodes to be evacuated", DEFAULT_TIMEOUT, || {
        // Like OVN, bind each port to the chassis with the highest priority.
        for (port, bound_to) in &mut bindings {
            let candidates = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
            let Some(first) = candidates.lines().next() else {
                continue;
            };
            let preferred = if first.contains(&a) { &a } else { &b };
            if preferred != *bound_to {
                bind_port(&world, port, preferred);
                *bound_to = preferred;
            }
        }

        let records = nodes.map(|node| world.node_status(node).unwrap_or_default());
        if records
            .iter()
            .all(|record| record["gatewayEvacuated"] == true)
        {
            Ok(())
        } else {
            Err(nodes.map(|node| world.describe_node(node)).join("; "))
        }
    });

    assert_eq!(world.central.gateway_rows(), Vec::<String>::new());
    assert!(!has_saved_priorities(&world));
    history::assert_invariants(&world);
}

#[test]
fn draining_successor_is_reported() {
    let (world, [a, b]) = gateway_pair("blocked", ["blocked-a", "blocked-b"]);
    world.label("blocked-b", &[(GATEWAY_LABEL, None)]);
    wait_preferred(&world, "lr1-p0", &a);

    world.label_confirmed("blocked-a", &[(GATEWAY_LABEL, None)]);
    let cause = format!("the drain, restart or hold-down of chassis {b} must");
    poll_until(
        "the status to name the port and the chassis",
        DEFAULT_TIMEOUT,
        || {
            let message = world.node_status("blocked-a").unwrap_or_default()["message"].to_string();
            if message.contains("lr0-p0") && message.contains(&cause) {
                Ok(())
            } else {
                Err(message)
            }
        },
    );

    // Canceling the successor's drain unblocks this one.
    world.label("blocked-b", &[(GATEWAY_LABEL, Some("true"))]);
    move_ports(&world, &["lr0-p0"], &b);
    world.wait_evacuated("blocked-a");
    history::assert_invariants(&world);
}

#[test]
fn successor_must_reach_physnet() {
    let node = "reach-a";
    let (world, id) = single_gateway("reach", node);
    register_with_network(&world, &id, "physnet1");
    register_with_network(&world, "unmapped", "physnet2");
    register_with_network(&world, "mapped", "physnet1");
    world.seed_gateway_ports("lr0", 1, &[(&id, 3), ("unmapped", 2), ("mapped", 1)]);
    connect_to_physnet1(&world);
    bind_port(&world, "lr0-p0", &id);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    assert_eq!(priorities(&world, &id), [0]);
    assert_eq!(priorities(&world, "unmapped"), [2]);
    assert_eq!(priorities(&world, "mapped"), [3]);

    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &[3]);
    assert_eq!(priorities(&world, "unmapped"), [2]);
    assert_eq!(priorities(&world, "mapped"), [1]);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind_port(&world, "lr0-p0", "mapped");
    world.wait_evacuated(node);
    // The raised priority stays, so that the port does not move twice.
    assert_eq!(priorities(&world, "mapped"), [3]);
    assert!(!has_saved_priorities(&world));
    assert_eq!(
        world.node_status(node).unwrap()["message"],
        Value::Null,
        "no port is left without a gateway"
    );
    history::assert_invariants(&world);
}

#[test]
fn next_leader_resumes_move() {
    for fail_point in ["before-lowering", "priority-lowered"] {
        let node = format!("resume-{fail_point}");
        let (mut world, id) = gateway_with_fail_point("resume", &node, fail_point);
        world.seed_gateway_ports("lr0", 2, &[(&id, 9), ("other", 0)]);
        bind_port(&world, "lr0-p0", &id);
        world.label(&node, &[(GATEWAY_LABEL, None)]);
        wait_for_crash(&mut world);
        let phase_start = |world: &World| {
            let status = world.chassis_node(&node).unwrap()["status"].take();
            status["lifecycle"]["lastTransitionTime"].clone()
        };
        let before = phase_start(&world);

        world.start_controller(&[], &[]);
        wait_preferred(&world, "lr0-p0", "other");
        assert!(has_gateway_flag(&world, &node));
        assert_eq!(phase_start(&world), before, "the deadline must not restart");
        bind_port(&world, "lr0-p0", "other");
        world.wait_evacuated(&node);

        world.wait_job("evacuate", &node, "Complete");
        assert_eq!(world.central.gateway_rows(), ["other"; 2]);
        assert!(!has_saved_priorities(&world));
        history::assert_invariants(&world);
    }
}

#[test]
fn next_leader_waits_for_southbound() {
    let node = "recheck-a";
    let (mut world, id) = gateway_with_fail_point("recheck", node, "evacuated");
    world.seed_gateway_ports("lr0", 1, &[(&id, 3), ("other", 9)]);
    bind_port(&world, "lr0-p0", "other");
    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_crash(&mut world);
    assert_eq!(world.central.gateway_rows(), ["other"]);

    bind_port(&world, "lr0-p0", &id);
    world.central.southbound.set_proxy_mode(ProxyMode::Cut);
    replace_leader(&mut world, None);
    wait_for_message(
        &world,
        node,
        &["waiting for the Southbound", "Southbound database"],
    );

    world.central.southbound.set_proxy_mode(ProxyMode::Open);
    wait_for_message(&world, node, &["waiting for the Southbound", "lr0-p0"]);
    assert_eq!(
        world.node_status(node).unwrap()["gatewayEvacuated"],
        Value::Null
    );

    bind_port(&world, "lr0-p0", "other");
    world.wait_evacuated(node);
    history::assert_invariants(&world);
}

#[test]
fn unregistered_successor_is_ignored() {
    let node = "no-successor-a";
    let (world, id) = single_gateway("no-successor", node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("dead", 3)]);
    bind_port(&world, "lr0-p0", &id);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    wait_for_message(&world, node, &["lr0-p0", "registered"]);
}

#[test]
fn pinned_resources_are_reported() {
    let node = "pins-a";
    let world = World::ready("pins", Topology::default(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "elsewhere"]);

    let router_pin = format!("options:chassis={id}");
    world.central.nbctl(&["lr-add", "pinned"]);
    world
        .central
        .nbctl(&["set", "logical_router", "pinned", &router_pin]);
    let port_pin = format!("options:requested-chassis=\"elsewhere,{id}\"");
    world
        .central
        .nbctl(&["ls-add", "sw", "--", "lsp-add", "sw", "vm"]);
    world
        .central
        .nbctl(&["set", "logical_switch_port", "vm", &port_pin]);
    poll_until_true(
        "ovn-northd to resolve requested-chassis",
        DEFAULT_TIMEOUT,
        || {
            let columns = "--columns=requested_additional_chassis";
            let chassis = world.central.sbctl(&[
                "--bare",
                columns,
                "find",
                "port_binding",
                "logical_port=vm",
            ]);
            !chassis.trim().is_empty()
        },
    );

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_message(
        &world,
        node,
        &["pinned", "options:chassis", "vm", "one of several"],
    );
    world.wait_evacuated(node);

    let record = world.node_status(node).unwrap();
    assert!(
        record["message"].as_str().unwrap().contains("vm"),
        "the pin must still be reported after the drain: {record}"
    );
}

/// Builds an `LD_PRELOAD` library that sets the wall clock back by five minutes while the file
/// `$STEPPED_BACK` exists.
fn build_clock_shim(directory: &Path) -> PathBuf {
    const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && access(getenv("STEPPED_BACK"), F_OK) == 0) time->tv_sec -= 300;
    return result;
}
"#;
    let source = directory.join("clock.c");
    let library = directory.join("clock.so");
    std::fs::write(&source, SOURCE).unwrap();

    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&source)
        .status()
        .unwrap();
    assert!(status.success());
    library
}

fn log_time(line: &str) -> Timestamp {
    line.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn clock_step_does_not_delay_drain() {
    let node = "clock-a";
    let mut world = World::new("clock", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, true);
    let library = build_clock_shim(&world.node(node).dir);
    let trigger = library.with_file_name("stepped-back");
    let environment = [
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("STEPPED_BACK", trigger.to_str().unwrap()),
    ];
    world.start_controller(&[], &environment);
    world.start_agent(node);
    world.wait_applied(node);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    bind_port(&world, "lr0-p0", &id);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind_port(&world, "lr0-p0", "other");
    std::fs::write(&trigger, "").unwrap();

    world.wait_evacuated(node);
    world.wait_job("evacuate", node, "Complete");

    // The times in the log show that the shim is loaded, and has set the controller's clock back.
    world.wait_reconciled();
    let log = world.controllers[0].log();
    let first = log_time(log.lines().next().unwrap());
    let last = log_time(log.lines().next_back().unwrap());
    assert!(last < first, "the log starts at {first} and ends at {last}");
}
