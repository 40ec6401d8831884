//! What a person says of a node that is to be restarted or taken away: a cordon, an annotation, a drain by force.
use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::controller_crashes::end_lease;
use crate::gateways::bind;
use crate::make_before_break::{priorities, wait_lowered, wait_restored};
use crate::rollout_order::{set_ready, standby};
use test_support::central::Shape;
use test_support::kube_api::{NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, POD};
use test_support::proxy::ProxyMode;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, SOON, World};
use test_support::{until, until_true};

const PARK: &str = "ovn.openstack.c5c3.io/park";
const FORCE: &str = "ovn.openstack.c5c3.io/force-drain";

fn cordon(world: &World, node: &str, is_cordoned: bool) {
    world.kube.merge(
        NODE,
        "",
        node,
        json!({"spec": {"unschedulable": is_cordoned}}),
    );
}

fn annotate(world: &World, node: &str, key: &str, value: Value) {
    world.kube.merge(
        NODE,
        "",
        node,
        json!({"metadata": {"annotations": {key: value}}}),
    );
}

/// Waits until the node's object tells this phase and reason, and returns the message.
fn wait_told(world: &World, node: &str, phase: &str, reason: &str) -> String {
    until(&format!("{node} to be {phase} ({reason})"), SOON, || {
        let record = world.record(node).unwrap_or_default();
        let is_told = record["phase"] == phase && record["reason"] == reason;
        is_told
            .then(|| record["message"].as_str().unwrap_or_default().to_owned())
            .ok_or_else(|| record.to_string())
    })
}

fn wait_phase(world: &World, node: &str, phase: &str) {
    until(&format!("{node} to be {phase}"), SOON, || {
        let record = world.record(node).unwrap_or_default();
        if record["phase"] == phase {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
}

/// Waits until the node's object names these gateway ports. They are written at most twice a minute.
fn wait_ports(world: &World, node: &str, wanted: &Value) {
    until("the ports by their successors", SOON * 3, || {
        let told =
            world.chassis_node(node).unwrap_or_default()["status"]["drain"]["gatewayPorts"].clone();
        if told == *wanted {
            Ok(())
        } else {
            Err(told.to_string())
        }
    });
}

/// Its daemons run and its agent says so. Until then nothing comes back to a parked node.
pub fn get_well(world: &mut World, node: &str) {
    let pod = world.add_daemon_pod(node, "ovs");
    world.agent_is_well(node, &pod);
}

/// Two gateways. One port has both, another one only the first.
fn pair(test: &str, nodes: [&str; 2], drain: Value) -> (World, [String; 2]) {
    let world = World::ready(test, Shape::default().without_northd(), &nodes, &nodes);
    world.kube.merge(
        OVN_CHASSIS,
        &world.namespace,
        &world.chassis,
        json!({"spec": {"drain": drain}}),
    );
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    bind(&world, "lr0-p0", &a);
    (world, [a, b])
}

#[test]
fn a_cordoned_gateway_hands_its_traffic_over_and_gets_it_back() {
    let (mut world, [a, b]) = pair(
        "cordon",
        ["cordon-a", "cordon-b"],
        json!({"onCordon": "MoveGateways"}),
    );
    cordon(&world, "cordon-a", true);
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    wait_told(&world, "cordon-a", "Parked", "Parked");
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    assert!(
        world.central.chassis_names().contains(&a),
        "registered as before"
    );
    assert!(
        world
            .node("cordon-a")
            .external_id("ovn-cms-options")
            .contains("enable-chassis-as-gw")
    );
    assert!(
        world.job("evacuate", "cordon-a").is_none(),
        "a cordon is no drain"
    );

    cordon(&world, "cordon-a", false);
    until("the node to be waited for", SOON, || {
        let record = world.record("cordon-a").unwrap_or_default();
        let is_said = record["message"]
            .as_str()
            .is_some_and(|text| text.contains("once the node has been healthy"));
        if is_said {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
    assert_eq!(priorities(&world, &a), [0]);
    get_well(&mut world, "cordon-a");
    wait_restored(&world, &a, &[9]);
    wait_phase(&world, "cordon-a", "Active");
}

#[test]
fn what_only_a_cordoned_gateway_could_take_stays_and_is_named() {
    let (mut world, [a, b]) = pair(
        "cordon-both",
        ["both-a", "both-b"],
        json!({"onCordon": "MoveGateways"}),
    );
    cordon(&world, "both-b", true);
    wait_told(&world, "both-b", "Parked", "Parked");
    cordon(&world, "both-a", true);
    let said = wait_told(&world, "both-a", "Parked", "PortsNotMovable");
    assert!(said.contains("lr0-p0"), "{said}");
    world.wait_said(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["lr0-p0"],
    );
    assert_eq!(
        (priorities(&world, &a), priorities(&world, &b)),
        (vec![9], vec![3]),
        "nothing was moved"
    );
    // As soon as somebody can take it, it goes.
    cordon(&world, "both-b", false);
    get_well(&mut world, "both-b");
    wait_lowered(&world, &a);
}

#[test]
fn a_gateway_that_is_unparked_during_a_rollout_gets_its_traffic_back_and_waits_for_its_turn() {
    let nodes = ["unpark-a", "unpark-b"];
    let mut world = World::ready(
        "unpark-roll",
        Shape::default().without_northd(),
        &nodes,
        &nodes[..1],
    );
    annotate(&world, "unpark-a", PARK, json!("true"));
    wait_phase(&world, "unpark-a", "Parked");
    // The rollout stands at the other node, which does not get well.
    let (old, new) = standby(&world, "unpark-b", "ovs");
    until_true("the grant", SOON, || world.is_granted("unpark-b"));
    set_ready(&world, &new, true);
    world.end_pod(&old);

    let (running, _) = standby(&world, "unpark-a", "ovs");
    world.agent_is_well("unpark-a", &running);
    annotate(&world, "unpark-a", PARK, Value::Null);
    wait_phase(&world, "unpark-a", "Active");
    let seen = world.recorder.of(OVN_CHASSIS_NODE, "unpark-a");
    assert!(
        seen.iter()
            .all(|version| version.object["spec"]["handover"].is_null()),
        "one node at a time"
    );
}

#[test]
fn a_cordon_alone_moves_nothing_unless_asked_to_and_an_annotation_does() {
    let (mut world, [a, b]) = pair("park", ["park-a", "park-b"], json!({}));
    cordon(&world, "park-a", true);
    annotate(&world, "park-b", PARK, json!("true"));
    wait_told(&world, "park-b", "Parked", "Parked");
    assert_eq!(
        priorities(&world, &a),
        [9],
        "cordoned a while ago, and not touched"
    );
    annotate(&world, "park-b", PARK, Value::Null);
    get_well(&mut world, "park-b");
    wait_phase(&world, "park-b", "Active");
    cordon(&world, "park-a", false);
    annotate(&world, "park-a", PARK, json!("true"));
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    wait_told(&world, "park-a", "Parked", "Parked");
}

#[test]
fn a_parked_gateway_can_be_drained() {
    let (world, [a, b]) = pair("park-drain", ["pdrain-a", "pdrain-b"], json!({}));
    // Only a port that the controller saw here can be counted as moved.
    wait_ports(
        &world,
        "pdrain-a",
        &json!([{"next": "pdrain-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    annotate(&world, "pdrain-a", PARK, json!("true"));
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    wait_told(&world, "pdrain-a", "Parked", "Parked");
    world.label("pdrain-a", &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated("pdrain-a");
    assert_eq!(world.central.gateway_rows(), [b]);
    let result = || world.chassis_node("pdrain-a").unwrap()["status"]["drain"]["result"].clone();
    assert_eq!(
        result(),
        "1 port moved to pdrain-b, 1 Northbound row removed"
    );
}

#[test]
fn an_administrators_word_drains_a_last_gateway_once() {
    let nodes = ["force-a"];
    let world = World::ready("force", Shape::default().without_northd(), &nodes, &nodes);
    let hold = json!({"spec": {"drain": {"lastGateway": "Hold"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, hold);
    let id = world.recorded_system_id("force-a");
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9)]);
    world.label("force-a", &[(GATEWAY_LABEL, None)]);
    wait_told(&world, "force-a", "Active", "LastGateway");
    annotate(&world, "force-a", FORCE, json!("true"));
    world.wait_evacuated("force-a");
    until("the annotation to go with the drain", SOON, || {
        let annotations =
            world.kube.get(NODE, "", "force-a").unwrap()["metadata"]["annotations"].clone();
        if annotations[FORCE].is_null() {
            Ok(())
        } else {
            Err(annotations.to_string())
        }
    });
}

#[test]
fn a_gateway_names_its_ports_by_who_would_take_them() {
    let (world, [a, _]) = pair("ports", ["ports-a", "ports-b"], json!({}));
    world.seed_gateway_ports("lr1", 2, &[(&a, 9)]);
    bind(&world, "lr1-p0", &a);
    bind(&world, "lr1-p1", &a);
    let wanted = json!([{"count": 2, "ports": ["lr1-p0", "lr1-p1"]}, {"next": "ports-b", "count": 1, "ports": ["lr0-p0"]}]);
    wait_ports(&world, "ports-a", &wanted);
}

#[test]
fn a_node_that_leaves_with_virtual_machines_is_named() {
    let mut world = World::ready(
        "machines",
        Shape::default().without_northd(),
        &["machines-a"],
        &[],
    );
    world.node_mut("machines-a").agent.as_mut().unwrap().kill();
    world.kube.merge_status(
        OVN_CHASSIS_NODE,
        &world.namespace,
        "machines-a",
        json!({"workloads": 3}),
    );
    world.label("machines-a", &[(CHASSIS_LABEL, None)]);
    world.wait_forgotten("machines-a");
    until("the event", SOON, || {
        let notes: Vec<String> = world
            .events("WorkloadsDisconnected")
            .iter()
            .map(|event| event.to_string())
            .collect();
        if notes.iter().any(|note| note.contains("3 virtual machines")) {
            Ok(())
        } else {
            Err(format!("{notes:?}"))
        }
    });
}

fn ago(seconds: i64) -> Value {
    json!((Timestamp::now() - SignedDuration::from_secs(seconds)).to_string())
}

/// The pod has not been ready for a minute.
fn die(world: &World, pod: &str) {
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": ago(60)});
    world
        .kube
        .merge_status(POD, &world.namespace, pod, json!({"conditions": [ready]}));
}

#[test]
fn who_would_take_a_port_over_is_told_anew_when_that_node_dies() {
    let (world, _) = pair("next-dies", ["dies-a", "dies-b"], json!({}));
    let pod = world.add_daemon_pod("dies-b", "ovs");
    wait_ports(
        &world,
        "dies-a",
        &json!([{"next": "dies-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    die(&world, &pod);
    wait_ports(
        &world,
        "dies-a",
        &json!([{"count": 1, "ports": ["lr0-p0"]}]),
    );
}

#[test]
fn a_drain_that_has_begun_keeps_a_gateway_that_is_the_last_one_by_now() {
    let (world, [a, b]) = pair(
        "late-hold",
        ["late-a", "late-b"],
        json!({"lastGateway": "Hold"}),
    );
    let pod = world.add_daemon_pod("late-b", "ovs");
    world.label("late-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &a);
    // The other one dies before it has taken the port over.
    die(&world, &pod);
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(world.central.gateway_rows().len(), 2);
    wait_told(&world, "late-a", "MovingTraffic", "MovingTraffic");
    // It is back.
    world.kubelet_says(&pod, "True", json!({"running": {}}));
    bind(&world, "lr0-p0", &b);
    world.wait_evacuated("late-a");
}

#[test]
fn a_last_gateway_is_held_for_as_long_as_nobody_corrects_the_mistake() {
    let nodes = ["held-a", "held-b"];
    let (world, [a, b]) = pair("held", nodes, json!({}));
    nodes
        .iter()
        .for_each(|node| world.label(node, &[(GATEWAY_LABEL, None)]));
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    world.wait_evacuated("held-a");
    wait_told(&world, "held-b", "Active", "LastGateway");
    // It is not let go because somebody deletes its object,
    let uid = || world.chassis_node("held-b").unwrap_or_default()["metadata"]["uid"].clone();
    let before = uid();
    world
        .kube
        .delete(OVN_CHASSIS_NODE, &world.namespace, "held-b");
    until("another object", SOON, || {
        if uid().is_null() || uid() == before {
            Err("none")
        } else {
            Ok(())
        }
    });
    wait_told(&world, "held-b", "Active", "LastGateway");
    // or because hours go by.
    let long_ago = json!({"drain": {"lastTransitionTime": ago(7200)}});
    world
        .kube
        .merge_status(OVN_CHASSIS_NODE, &world.namespace, "held-a", long_ago);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(world.central.gateway_rows(), [b]);
}

#[test]
fn a_parked_gateway_whose_drain_is_held_stays_parked() {
    let (mut world, [a, b]) = pair(
        "held-parked",
        ["hpark-a", "hpark-b"],
        json!({"lastGateway": "Hold"}),
    );
    world.seed_gateway_ports("lr1", 1, &[(&a, 7)]);
    annotate(&world, "hpark-a", PARK, json!("true"));
    bind(&world, "lr0-p0", &b);
    wait_phase(&world, "hpark-a", "Parked");
    get_well(&mut world, "hpark-a");
    let before = priorities(&world, &a);
    world.label("hpark-a", &[(GATEWAY_LABEL, None)]);
    wait_told(&world, "hpark-a", "Parked", "LastGateway");
    // A gateway that comes back does so after 15 seconds.
    std::thread::sleep(Duration::from_secs(18));
    assert_eq!(priorities(&world, &a), before);
}

/// The OVNChassis of a parked gateway is deleted. The next leader starts with these flags and cannot reach the Northbound.
fn orphan_without_northbound(nodes: [&str; 2], flags: &[&str]) -> (World, String) {
    let (mut world, [a, _]) = pair("orphan", nodes, json!({}));
    annotate(&world, nodes[0], PARK, json!("true"));
    wait_lowered(&world, &a);
    world.controllers[0].kill();
    world.central.northbound.set_lines(ProxyMode::Cut);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    world.start_controller(flags, &[]);
    end_lease(&world);
    (world, a)
}

fn wait_deleted(world: &World) {
    until_true("the OVNChassis to go", SOON, || {
        world
            .kube
            .get(OVN_CHASSIS, &world.namespace, &world.chassis)
            .is_none()
    });
}

#[test]
fn a_deletion_waits_for_the_northbound_to_restore_a_priority() {
    let (world, a) = orphan_without_northbound(["restored-a", "restored-b"], &[]);
    world.wait_said(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["restored-a", "waiting for the Northbound"],
    );
    world.central.northbound.set_lines(ProxyMode::Open);
    wait_deleted(&world);
    assert_eq!(priorities(&world, &a), [9]);
}

#[test]
fn a_deletion_ends_with_a_warning_if_the_northbound_stays_away() {
    let (world, a) =
        orphan_without_northbound(["lowered-a", "lowered-b"], &["--job-deadline-seconds", "2"]);
    wait_deleted(&world);
    let events = json!(world.events("GatewayPriorityNotRestored")).to_string();
    assert!(
        events.contains(&a) && events.contains("ovn-chassis-priority"),
        "{events}"
    );
}
