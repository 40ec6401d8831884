//! Ports move only between nodes that are known to work, and the status shows those that are down.
//!
//! The model test in `crates/controller/src/model` covers combinations. These tests cover what it
//! leaves out: the API, the agent's heartbeats, the commands and the messages.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_until, poll_until_true, timers};

use crate::batched_moves::{PORTS, gateways};
use crate::cli::{assert_command, assert_exit, spawn_in_namespace};
use crate::cordon::{PARK_ANNOTATION, annotate, wait_for_phase, wait_for_reason};
use crate::failover::{condition, report};
use crate::gateways::{bind_port, has_gateway_flag, release_port, wait_for_message};
use crate::make_before_break::{move_ports, priorities, wait_preferred, wait_restored};
use crate::monitoring::scrape;

/// Reports a healthy node, except for one condition.
pub fn report_with(world: &World, node: &str, changed: Value) {
    let types = [
        "OVSReady",
        "ControllerReady",
        "UplinksReady",
        "TunnelsReady",
    ];
    let others = types.into_iter().filter(|type_| changed["type"] != *type_);
    let mut conditions: Vec<_> = others.map(|type_| condition(type_, "Test", None)).collect();
    conditions.push(changed);

    let status = json!({"conditions": conditions});
    world.merge_node_status(node, status);
}

pub fn paused() -> Value {
    condition(
        "VersionsCompatible",
        "NorthdVersionMismatch",
        Some("pinned"),
    )
}

fn status_of(world: &World, node: &str) -> Value {
    world.chassis_node(node).unwrap()["status"].take()
}

/// Adds a healthy node without the gateway label, and stops its agent.
pub fn add_compute_node(world: &mut World, node: &str) {
    world.add_node(node, true, false);
    world.start_agent(node);
    world.wait_applied(node);
    world.stop_agent(node);
    report(world, node, &[]);
}

#[test]
fn silent_gateway_is_shown_and_gets_no_ports() {
    let nodes = ["silent-a", "silent-b", "silent-c"];
    let mut world = World::new("silent", Topology::default().without_northd());
    for timer in timers::HEARTBEATS {
        world.use_timer(timer);
    }
    world.create_chassis(json!({}));
    world.start_controller(&[], &[]);
    for node in nodes {
        world.add_node(node, true, node != "silent-c");
        world.start_agent(node);
        world.wait_applied(node);
    }
    let [a, b, _] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    bind_port(&world, "lr0-p0", &a);
    poll_until_true("heartbeats", DEFAULT_TIMEOUT, || {
        status_of(&world, "silent-b")["heartbeat"].as_i64() > Some(2)
    });

    world.stop_agent("silent-b");
    let cause = "its agent has stopped reporting";
    world.wait_condition_message("OVSReady", "False", "", &[cause]);
    assert_command(&world, "status", 1, &[&format!("node/silent-b: {cause}")]);
    assert_command(&world, "park silent-a", 3, &[&format!("silent-b: {cause}")]);
    assert_eq!(priorities(&world, &a), [9]);
    let gauges = scrape(&world).into_iter();
    let gauges = gauges.filter(|(series, value)| series.contains("_unreachable{") && *value == 1.0);
    assert!(matches!(&Vec::from_iter(gauges)[..], [(series, _)] if series.contains("silent-b")));

    world.node_mut("silent-b").agent.as_mut().unwrap().respawn();
    wait_preferred(&world, "lr0-p0", &b);
    // A node without gateway rows writes nothing while it is idle.
    assert_eq!(status_of(&world, "silent-c")["heartbeat"], Value::Null);
}

#[test]
fn hung_gateway_is_parked_only_by_force() {
    let (world, [a, b]) = gateways(["hung-a", "hung-b"], &[], &[timers::RESTART_GRACE_PERIOD]);
    let hung = condition("ControllerReady", "NotResponding", Some("it hangs"));
    report_with(&world, "hung-a", hung);

    let cause = "hung-a may not release the ports: it hangs";
    assert_command(&world, "park hung-a", 3, &[cause, "--force"]);
    assert_command(
        &world,
        "drain hung-a",
        3,
        &["would cut traffic", "it hangs"],
    );
    assert_eq!(priorities(&world, &a), [9; 4]);

    let park = spawn_in_namespace(&world, "park hung-a --force");
    move_ports(&world, &PORTS, &b);
    assert_exit(park, 0, &["node/hung-a parked"]);
}

#[test]
fn move_waits_for_a_restarting_node_and_refuses_a_paused_one() {
    let (mut world, [a, b]) = gateways(["turn-a", "turn-b"], &[], &[]);
    add_compute_node(&mut world, "turn-c");
    report_with(&world, "turn-c", paused());
    assert_command(&world, "park turn-a", 3, &["has paused turn-c"]);

    let restarting = condition("ControllerReady", "FlowsPending", Some("restarting"));
    report_with(&world, "turn-c", restarting);
    annotate(&world, "turn-a", PARK_ANNOTATION, Some("true"));
    wait_for_message(&world, "turn-a", &["waiting for the restart of: turn-c"]);
    assert_eq!(priorities(&world, &a), [9; 4]);

    report(&world, "turn-c", &[]);
    wait_preferred(&world, PORTS[0], &b);
}

#[test]
fn gateway_that_lost_its_ports_to_bfd_is_held_down() {
    let (world, [a, b]) = gateways(["bfd-a", "bfd-b"], &[], &[]);

    // The report of another node is no evidence.
    world.reconcile_rows_of(&a, || bind_port(&world, PORTS[0], &b));
    assert_eq!(priorities(&world, &a), [9; 4]);

    let mut lost = condition("TunnelsReady", "BFDSessionsLost", None);
    lost["message"] = json!("no sessions");
    report_with(&world, "bfd-a", lost);
    move_ports(&world, &PORTS, &b);
    wait_for_reason(&world, "bfd-a", "Parked", "GatewayFailed");
    wait_for_message(&world, "bfd-a", &["has stopped forwarding: no sessions"]);

    report(&world, "bfd-a", &[]);
    wait_for_reason(&world, "bfd-a", "Parked", "HoldDown");
    move_ports(&world, &PORTS, &a);
    wait_for_phase(&world, "bfd-a", "Active");
}

#[test]
fn host_without_the_gateway_label_can_be_parked() {
    let (mut world, [a]) = gateways(["host-a"], &[], &[]);
    add_compute_node(&mut world, "host-b");
    let b = world.recorded_system_id("host-b");
    world.central.seed_chassis(&[&b]);
    world.seed_gateway_ports("ext", 1, &[(&b, 7), (&a, 2)]);
    bind_port(&world, "ext-p0", &b);
    poll_until_true("the rows to be seen", DEFAULT_TIMEOUT, || {
        status_of(&world, "host-b")["lifecycle"]["hasGatewayRows"] == true
    });

    let park = spawn_in_namespace(&world, "park host-b");
    move_ports(&world, &["ext-p0"], &a);
    assert_exit(park, 0, &["node/host-b parked"]);
    assert!(!has_gateway_flag(&world, "host-b"));
    assert!(world.job("evacuate", "host-b").is_none());

    let unpark = spawn_in_namespace(&world, "unpark host-b");
    move_ports(&world, &["ext-p0"], &b);
    assert_exit(unpark, 0, &["node/host-b unparked"]);
    wait_restored(&world, &b, &[7]);
}

#[test]
fn ports_without_traffic_are_reported() {
    let (world, [a]) = gateways(["lone-a"], &[], &[timers::CLAIM_TIMEOUT]);
    let wait_for_count = |expected: f64| {
        poll_until("the metric", DEFAULT_TIMEOUT, || {
            let mut metrics = scrape(&world).into_iter();
            let metric = metrics.find(|(series, _)| series.contains("gateway_ports_unavailable"));
            metric
                .filter(|(_, count)| *count == expected)
                .ok_or("another count")
        })
    };

    // The only candidate of this port does not exist.
    world.seed_gateway_ports("lr1", 1, &[("gone", 1)]);
    world.central.seed_chassis(&["gone"]);
    bind_port(&world, "lr1-p0", "gone");
    world.central.sbctl(&["chassis-del", "gone"]);
    wait_for_count(1.0);
    let unbound = "lr1-p0 (bound nowhere)";
    assert_command(&world, "ports", 0, &["lr1-p0  <none>", unbound]);
    assert_command(&world, "status", 0, &[unbound]);

    release_port(&world, PORTS[0]);
    world.wait_condition_message("GatewaysReady", "False", "PortsUnavailable", &[PORTS[0]]);
    assert_command(&world, "status", 1, &["gateway ports carry no traffic"]);
    bind_port(&world, PORTS[0], &a);
    world.wait_condition("GatewaysReady", "True", "PortsAvailable");

    report(&world, "lone-a", &["tunnels"]);
    let cause = "lr0-p3 (on lone-a, which does not forward)";
    world.wait_condition_message("GatewaysReady", "False", "PortsUnavailable", &[cause]);
    wait_for_count(5.0);
}

#[test]
fn failed_tunnels_are_reported_and_move_nothing() {
    let nodes = ["path-a", "path-b", "path-c"];
    let (world, [a, b, c]) = gateways(nodes, &[], &[timers::RESTART_GRACE_PERIOD]);
    let before = priorities(&world, &a);
    let report_peers = |node, peers: Value| {
        world.merge_node_status(node, json!({"unreachablePeers": peers}));
    };

    report(&world, "path-c", &["tunnels"]);
    let peers = [&b, &c, "unmanaged"].map(|id| json!({"systemID": id}));
    report_peers("path-a", json!(peers));
    let odd = json!({"systemID": "o\"dd", "error": "bad address"});
    report_peers("path-b", json!([{"systemID": a}, odd]));

    let down = "the tunnel between path-a and path-b is down";
    let invalid = "path-b cannot create its tunnel to o\"dd (bad address)";
    let causes = [down, invalid, "path-c: BFD is down"];
    world.wait_condition_message("TunnelsReady", "False", "TunnelFailed", &causes);
    assert_command(&world, "status path-b", 1, &[down, invalid, "2 tunnels"]);
    assert_command(&world, "status path-a", 1, &["1 tunnel failed"]);
    poll_until_true("the metric", DEFAULT_TIMEOUT, || {
        let mut metrics = scrape(&world).into_iter();
        metrics.any(|(series, _)| series.contains(r#"gateway="path-a",peer="path-b""#))
    });
    assert_eq!(priorities(&world, &a), before);

    report_peers("path-a", Value::Null);
    report_peers("path-b", Value::Null);
    world.wait_condition_message("TunnelsReady", "False", "NodesUnhealthy", &["path-c"]);
}
