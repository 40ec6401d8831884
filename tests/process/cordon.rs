//! Parking a gateway by cordon or annotation, and draining the last gateway of a port.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, POD, RESOURCE_QUOTA};
use test_support::proxy::ProxyMode;
use test_support::sidecar::pod_name;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{Mode, poll_until, poll_until_true, timers};

use crate::chassis_ownership::{delete_chassis, wait_for_chassis_deletion};
use crate::cluster_policies::forbid_creation;
use crate::gateways::{VACATED_SETTLE_PERIOD, bind_port};
use crate::make_before_break::{priorities, wait_lowered, wait_restored};

pub const PARK_ANNOTATION: &str = "ovn.openstack.c5c3.io/park";
const FORCE_DRAIN_ANNOTATION: &str = "ovn.openstack.c5c3.io/force-drain";

fn set_cordoned(world: &World, node: &str, is_cordoned: bool) {
    let patch = json!({"spec": {"unschedulable": is_cordoned}});
    world.kube.merge(NODE, "", node, patch);
}

/// Sets an annotation of a Node, or removes it if `value` is `None`.
pub fn annotate(world: &World, node: &str, key: &str, value: Option<&str>) {
    let patch = json!({"metadata": {"annotations": {key: value}}});
    world.kube.merge(NODE, "", node, patch);
}

fn set_drain_spec(world: &World, drain: Value) {
    let patch = json!({"spec": {"drain": drain}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

/// Waits until the node reports this phase and reason, and returns the message.
#[track_caller]
pub fn wait_for_reason(world: &World, node: &str, phase: &str, reason: &str) -> String {
    poll_until(
        &format!("{node} to be {phase} ({reason})"),
        DEFAULT_TIMEOUT,
        || {
            let record = world.node_status(node).unwrap_or_default();
            if record["phase"] == phase && record["reason"] == reason {
                Ok(record["message"].as_str().unwrap_or_default().to_owned())
            } else {
                Err(record.to_string())
            }
        },
    )
}

#[track_caller]
pub fn wait_for_phase(world: &World, node: &str, phase: &str) {
    poll_until(&format!("{node} to be {phase}"), DEFAULT_TIMEOUT, || {
        let record = world.node_status(node).unwrap_or_default();
        if record["phase"] == phase {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
}

/// Waits until the OVNChassisNode reports these gateway ports, grouped by successor.
#[track_caller]
pub fn wait_for_ports(world: &World, node: &str, expected: Value) {
    poll_until(&format!("the ports of {node}"), DEFAULT_TIMEOUT, || {
        let chassis_node = world.chassis_node(node).unwrap_or_default();
        let ports = &chassis_node["status"]["lifecycle"]["gatewayPorts"];
        if *ports == expected {
            Ok(())
        } else {
            Err(ports.to_string())
        }
    });
}

fn timestamp_ago(age: SignedDuration) -> String {
    (Timestamp::now() - age).to_string()
}

/// Reports that the pod has not been ready for a minute.
fn fail_pod(world: &World, pod: &str) {
    let status = json!({"conditions": [{
        "type": "Ready",
        "status": "False",
        "lastTransitionTime": timestamp_ago(SignedDuration::from_mins(1)),
    }]});
    world.kube.merge_status(POD, &world.namespace, pod, status);
}

/// Creates two gateways with this `spec.drain`, and returns their system-ids. The first hosts the
/// port `lr0-p0` with priority 9, and the second is its successor with priority 3.
pub fn gateway_pair(test: &str, nodes: [&str; 2], drain: Value) -> (World, [String; 2]) {
    gateway_pair_in(Mode::Sidecar, test, nodes, drain)
}

pub fn gateway_pair_in(
    mode: Mode,
    test: &str,
    nodes: [&str; 2],
    drain: Value,
) -> (World, [String; 2]) {
    let world = World::in_mode(mode, test, Topology::default().without_northd());
    let world = world.with_nodes(&nodes, &nodes);
    set_drain_spec(&world, drain);

    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    bind_port(&world, "lr0-p0", &a);
    (world, [a, b])
}

#[test]
fn cordon_moves_traffic_and_back() {
    let (mut world, [a, b]) = gateway_pair("cordon", ["cordon-a", "cordon-b"], json!({}));

    set_cordoned(&world, "cordon-a", true);
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    wait_for_reason(&world, "cordon-a", "Parked", "Parked");
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");

    // Unlike a drain, a cordon keeps the registration and the gateway role.
    assert!(world.central.chassis_names().contains(&a));
    let cms_options = world.node("cordon-a").external_id("ovn-cms-options");
    assert!(cms_options.contains("enable-chassis-as-gw"));
    assert!(world.job("evacuate", "cordon-a").is_none());

    set_cordoned(&world, "cordon-a", false);
    poll_until(
        "the controller to wait for a healthy node",
        DEFAULT_TIMEOUT,
        || {
            let record = world.node_status("cordon-a").unwrap_or_default();
            let message = record["message"].as_str().unwrap_or_default();
            if message.contains("once the node has stayed healthy") {
                Ok(())
            } else {
                Err(record.to_string())
            }
        },
    );
    assert_eq!(priorities(&world, &a), [0]);

    world.make_healthy("cordon-a");
    wait_restored(&world, &a, &[9]);
    bind_port(&world, "lr0-p0", &a);
    wait_for_phase(&world, "cordon-a", "Active");
}

#[test]
fn cordoned_successor_gets_no_ports() {
    let (mut world, [a, b]) = gateway_pair("cordon-both", ["both-a", "both-b"], json!({}));
    set_cordoned(&world, "both-b", true);
    wait_for_reason(&world, "both-b", "Parked", "Parked");

    set_cordoned(&world, "both-a", true);
    let message = wait_for_reason(&world, "both-a", "Parked", "PortsNotMovable");
    assert!(message.contains("lr0-p0"), "{message}");
    world.wait_condition_message(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["lr0-p0"],
    );
    assert_eq!(priorities(&world, &a), [9]);
    assert_eq!(priorities(&world, &b), [3]);

    // The port moves as soon as its successor is available.
    set_cordoned(&world, "both-b", false);
    world.make_healthy("both-b");
    wait_lowered(&world, &a);
}

#[test]
fn last_gateway_of_a_port_stays_while_there_is_another_gateway_node() {
    let (world, [a, _]) = gateway_pair("last", ["last-a", "last-b"], json!({}));
    world.seed_gateway_ports("lr1", 1, &[(&a, 9)]);

    world.label("last-a", &[(GATEWAY_LABEL, None)]);
    let message = wait_for_reason(&world, "last-a", "Active", "LastGateway");
    assert!(message.contains("lr1-p0"), "{message}");
    assert_eq!(priorities(&world, &a), [9, 9]);

    world.kube.delete(NODE, "", "last-b");
    world.wait_evacuated("last-a");
}

#[test]
fn force_drain_applies_once() {
    let node = "force-a";
    let world = World::ready(
        "force",
        Topology::default().without_northd(),
        &[node],
        &[node],
    );
    set_drain_spec(&world, json!({"lastGateway": "Block"}));
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9)]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_reason(&world, node, "Active", "LastGateway");

    annotate(&world, node, FORCE_DRAIN_ANNOTATION, Some("true"));
    world.wait_evacuated(node);
    poll_until_true("the annotation to be removed", DEFAULT_TIMEOUT, || {
        let object = world.kube.get(NODE, "", node).unwrap();
        object["metadata"]["annotations"][FORCE_DRAIN_ANNOTATION].is_null()
    });
}

#[test]
fn ports_are_grouped_by_successor() {
    let (world, [a, _]) = gateway_pair("ports", ["ports-a", "ports-b"], json!({}));
    world.seed_gateway_ports("lr1", 2, &[(&a, 9)]);
    bind_port(&world, "lr1-p0", &a);
    bind_port(&world, "lr1-p1", &a);

    let expected = json!([
        {"count": 2, "ports": ["lr1-p0", "lr1-p1"]},
        {"next": "ports-b", "count": 1, "ports": ["lr0-p0"]},
    ]);
    wait_for_ports(&world, "ports-a", expected);
}

#[test]
fn warns_about_disconnected_vms() {
    let node = "vms-a";
    let mut world = World::ready("vms", Topology::default().without_northd(), &[node], &[]);
    world.stop_agent(node);
    let status = json!({"workloads": 3});
    world.merge_node_status(node, status);

    world.label(node, &[(CHASSIS_LABEL, None)]);
    world.wait_removed(node);
    poll_until("the WorkloadsDisconnected event", DEFAULT_TIMEOUT, || {
        let events = json!(world.events("WorkloadsDisconnected")).to_string();
        if events.contains("3 virtual machines") {
            Ok(())
        } else {
            Err(events)
        }
    });
}

#[test]
fn failed_successor_is_unlisted() {
    let (world, _) = gateway_pair("next-fails", ["fails-a", "fails-b"], json!({}));
    let pod = pod_name("fails-b");
    let with_successor = json!([{"next": "fails-b", "count": 1, "ports": ["lr0-p0"]}]);
    wait_for_ports(&world, "fails-a", with_successor);

    fail_pod(&world, &pod);
    poll_until("the port to lose its successor", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node("fails-a").unwrap()["status"].take();
        let ports = &status["lifecycle"]["gatewayPorts"][0];
        let names_cause = ports["message"].to_string().contains(&pod);
        (ports["next"].is_null() && names_cause)
            .then_some(())
            .ok_or(ports.clone())
    });
}

#[test]
fn drain_is_blocked_if_successor_fails() {
    let drain = json!({"lastGateway": "Block"});
    let (world, [a, b]) = gateway_pair("late-hold", ["late-a", "late-b"], drain);
    let pod = pod_name("late-b");
    world.label("late-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &a);

    // The successor fails before it has taken over the port.
    fail_pod(&world, &pod);
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert_eq!(world.central.gateway_rows().len(), 2);
    wait_for_reason(&world, "late-a", "MovingTraffic", "MovingTraffic");

    // The successor recovers.
    world.set_pod_status(&pod, "True", json!({"running": {}}));
    bind_port(&world, "lr0-p0", &b);
    world.wait_evacuated("late-a");
}

#[test]
fn second_gateway_is_blocked_indefinitely() {
    let nodes = ["held-a", "held-b"];
    let (world, [a, b]) = gateway_pair("held", nodes, json!({}));
    world.label("held-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &a);
    world.label("held-b", &[(GATEWAY_LABEL, None)]);
    bind_port(&world, "lr0-p0", &b);
    world.wait_evacuated("held-a");
    wait_for_reason(&world, "held-b", "Active", "RemovalBlocked");

    // Deleting the OVNChassisNode does not unblock the drain, even if it cannot be recreated at once.
    let deleted = world.chassis_node("held-b").unwrap();
    let spec = json!({"chassisName": world.chassis, "nodeName": "probe"});
    forbid_creation(&world, &world.namespace, "no-nodes", OVN_CHASSIS_NODE, spec);
    world
        .kube
        .delete(OVN_CHASSIS_NODE, &world.namespace, "held-b");
    world.wait_condition_message("NodesReady", "False", "", &["exceeded quota"]);
    world
        .kube
        .delete(RESOURCE_QUOTA, &world.namespace, "no-nodes");
    poll_until_true(
        "the OVNChassisNode to be recreated",
        DEFAULT_TIMEOUT,
        || {
            world.chassis_node("held-b").is_some_and(|chassis_node| {
                chassis_node["metadata"]["uid"] != deleted["metadata"]["uid"]
            })
        },
    );
    wait_for_reason(&world, "held-b", "Active", "RemovalBlocked");

    // Neither does the time since the first drain.
    let drained_at = timestamp_ago(SignedDuration::from_hours(2));
    let patch = json!({"spec": {"removalTime": drained_at}});
    world
        .kube
        .merge(OVN_CHASSIS_NODE, &world.namespace, "held-a", patch);
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert_eq!(world.central.gateway_rows(), [b]);
}

#[test]
fn blocked_drain_keeps_node_parked() {
    let drain = json!({"lastGateway": "Block"});
    let (mut world, [a, b]) = gateway_pair("held-parked", ["node-a", "node-b"], drain);
    world.seed_gateway_ports("lr1", 1, &[(&a, 7)]);
    annotate(&world, "node-a", PARK_ANNOTATION, Some("true"));
    bind_port(&world, "lr0-p0", &b);
    wait_for_phase(&world, "node-a", "Parked");
    world.make_healthy("node-a");
    let before = priorities(&world, &a);

    world.label("node-a", &[(GATEWAY_LABEL, None)]);
    wait_for_reason(&world, "node-a", "Parked", "LastGateway");
    world.wait_reconciled_after(timers::UNPARK_DELAY.length);
    assert_eq!(priorities(&world, &a), before);
}

/// Parks the first node and deletes the OVNChassis. The next leader starts with `flags` and cannot
/// reach the Northbound database. Returns the system-id of the parked node.
fn delete_during_outage(nodes: [&str; 2], flags: &[&str]) -> (World, String) {
    let (mut world, [a, _]) = gateway_pair("orphan", nodes, json!({}));
    world.make_healthy(nodes[0]);
    annotate(&world, nodes[0], PARK_ANNOTATION, Some("true"));
    wait_lowered(&world, &a);

    world.controllers[0].kill();
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    world.start_controller(flags, &[]);
    (world, a)
}

/// Nothing would move the ports away if the daemons then start with a dead uplink.
#[test]
fn deletion_returns_no_ports_before_the_daemons_have_run() {
    let (world, [a, _]) = gateway_pair("unborn", ["unborn-a", "unborn-b"], json!({}));
    annotate(&world, "unborn-a", PARK_ANNOTATION, Some("true"));
    wait_lowered(&world, &a);

    delete_chassis(&world);
    wait_for_chassis_deletion(&world);
    assert_eq!(priorities(&world, &a), [0]);
    assert!(!world.events("GatewayPriorityNotRestored").is_empty());
}

#[test]
fn deletion_waits_to_restore_priority() {
    let (world, id) = delete_during_outage(["restored-a", "restored-b"], &[]);
    world.wait_condition_message(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["restored-a", "waiting for the Northbound"],
    );

    world.central.northbound.set_proxy_mode(ProxyMode::Open);
    wait_for_chassis_deletion(&world);
    assert_eq!(priorities(&world, &id), [9]);
}

#[test]
fn deletion_times_out_with_warning() {
    let flags = ["--job-deadline-seconds", "2"];
    let (world, id) = delete_during_outage(["lowered-a", "lowered-b"], &flags);
    wait_for_chassis_deletion(&world);

    let events = json!(world.events("GatewayPriorityNotRestored")).to_string();
    assert!(events.contains(&id), "{events}");
    assert!(events.contains("ovn-chassis-priority"), "{events}");
}
