//! One node's pods at a time: whose turn it is stands in the nodes' objects, so no change of leaders gives it to another.
use std::time::Duration;

use serde_json::{Value, json};

use crate::gateways::bind;
use test_support::central::Shape;
use test_support::kube_api::{DAEMON_SET, OVN_CHASSIS, OVN_CHASSIS_NODE, POD};
use test_support::proxy::ProxyMode;
use test_support::world::{GATEWAY_LABEL, SOON, World};
use test_support::{until, until_true};

pub fn set_ready(world: &World, pod: &str, ready: bool) {
    world.kubelet_says(
        pod,
        if ready { "True" } else { "False" },
        json!({"running": {}}),
    );
}

fn grants(object: &Value) -> Value {
    object["spec"]["handover"]["grants"].clone()
}

fn uid(world: &World, pod: &str) -> Value {
    world.kube.get(POD, &world.namespace, pod).unwrap()["metadata"]["uid"].clone()
}

/// The agent that runs ends, and its successor in this pod says of the node: status and reason of `OVSReady`.
fn successor_says(world: &mut World, node: &str, pod: &str, [status, reason]: [&str; 2]) {
    world.node_mut(node).agent.as_mut().unwrap().kill();
    let since = "2026-01-01T00:00:00Z";
    let condition = |of: &str, status: &str, reason: &str| json!({"type": of, "status": status, "reason": reason, "message": "", "lastTransitionTime": since});
    let conditions = json!([
        condition("OVSReady", status, reason),
        condition("ControllerReady", "True", "Connected")
    ]);
    let said = json!({"conditions": conditions, "reportedBy": uid(world, pod)});
    world
        .kube
        .merge_status(OVN_CHASSIS_NODE, &world.namespace, node, said);
}

/// A pod that waits behind an older one of the same node and set; the older one's name and its own.
pub fn standby(world: &World, node: &str, suffix: &str) -> (String, String) {
    let age = |name: &String| {
        let pod = world.kube.get(POD, &world.namespace, name).unwrap();
        // Times have whole seconds; the uid decides among those of one second.
        ["creationTimestamp", "uid"]
            .map(|field| pod["metadata"][field].as_str().unwrap().to_owned())
    };
    let mut pods = [
        world.add_daemon_pod(node, suffix),
        world.add_daemon_pod(node, suffix),
    ];
    pods.sort_by_key(age);
    let [old, new] = pods;
    set_ready(world, &new, false);
    (old, new)
}

#[test]
fn a_roll_that_stands_at_a_sick_node_stands_there_under_the_next_leader_too() {
    let mut world = World::ready(
        "turns",
        Shape::default().without_northd(),
        &["turns-a", "turns-b"],
        &[],
    );
    let (old, new) = standby(&world, "turns-a", "ovs");
    until_true("the grant", SOON, || {
        grants(&world.chassis_node("turns-a").unwrap()).is_array()
    });
    // Its agent never reports from the new pod: the node is not well.
    set_ready(&world, &new, true);
    world.end_pod(&old);
    standby(&world, "turns-b", "ovs");

    world.controllers[0].kill();
    world.start_controller(&[], &[]);
    // The new leader has looked at everything once it has taken a node in that is new.
    world.add_node("turns-c", true, false);
    world.start_agent("turns-c");
    world.wait_applied("turns-c");
    assert!(
        grants(&world.chassis_node("turns-a").unwrap()).is_array(),
        "its turn is not over"
    );
    let given = world.recorder.of(OVN_CHASSIS_NODE, "turns-b");
    assert!(
        given
            .iter()
            .all(|version| grants(&version.object).is_null()),
        "one node at a time"
    );
    let taken = world.recorder.of(OVN_CHASSIS_NODE, "turns-a");
    let first = taken
        .iter()
        .position(|version| grants(&version.object).is_array())
        .unwrap();
    assert!(
        taken[first..]
            .iter()
            .all(|version| grants(&version.object).is_array()),
        "never taken away in between"
    );
}

#[test]
fn a_gateway_whose_drain_failed_holds_up_no_other_nodes_roll() {
    const NODES: [&str; 2] = ["turns-failed", "turns-other"];
    let mut world = World::new("turns-drain", Shape::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(NODES[0], true, true);
    world.add_node(NODES[1], true, false);
    world.start_controller(&["--job-deadline-seconds", "3"], &[]);
    NODES.iter().for_each(|node| world.start_agent(node));
    NODES.iter().for_each(|node| world.wait_applied(node));
    let id = world.recorded_system_id(NODES[0]);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    bind(&world, "lr0-p0", &id);
    // Its port stays where it is.
    world.label(NODES[0], &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", NODES[0], "Failed");
    world.wait_condition("MaintenanceReady", "False", "MaintenanceJobFailed");

    standby(&world, NODES[0], "ovs");
    until("room for a standby on another node", SOON, || {
        let set = world
            .kube
            .get(
                DAEMON_SET,
                &world.namespace,
                &format!("{}-ovs", world.chassis),
            )
            .unwrap();
        let surge = set["spec"]["updateStrategy"]["rollingUpdate"]["maxSurge"].clone();
        if surge == json!(2) {
            Ok(())
        } else {
            Err(surge)
        }
    });
    standby(&world, NODES[1], "ovs");
    until_true("the grant of the other one", SOON, || {
        grants(&world.chassis_node(NODES[1]).unwrap()).is_array()
    });
    let given = world.recorder.of(OVN_CHASSIS_NODE, NODES[0]);
    assert!(
        given
            .iter()
            .all(|version| grants(&version.object).is_null()),
        "its port is still there"
    );
}

#[test]
fn a_node_whose_flows_never_came_gets_the_ovn_controller_that_may_bring_them_and_the_next_node_waits()
 {
    let mut world = World::ready(
        "turns-flows",
        Shape::default().without_northd(),
        &["flows-a", "flows-b"],
        &[],
    );
    let (old, new) = standby(&world, "flows-a", "ovs");
    until_true("the grant", SOON, || {
        grants(&world.chassis_node("flows-a").unwrap()).is_array()
    });
    set_ready(&world, &new, true);
    world.end_pod(&old);
    successor_says(&mut world, "flows-a", &new, ["False", "FlowRestoreOverdue"]);

    standby(&world, "flows-b", "ovs");
    let (_, cure) = standby(&world, "flows-a", "ovn-controller");
    until("the grant of the standby of ovn-controller", SOON, || {
        let given = grants(&world.chassis_node("flows-a").unwrap());
        if given
            .as_array()
            .is_some_and(|all| all.contains(&uid(&world, &cure)))
        {
            Ok(())
        } else {
            Err(given)
        }
    });
    let given = world.recorder.of(OVN_CHASSIS_NODE, "flows-b");
    assert!(
        given
            .iter()
            .all(|version| grants(&version.object).is_null()),
        "the node before is not well"
    );
}

#[test]
fn a_roll_of_ovn_controller_waits_for_the_southbound_and_says_so() {
    southbound_is_away("turns-southbound", ProxyMode::Cut);
}

/// Its connection still looks as if it worked.
#[test]
fn a_roll_of_ovn_controller_waits_for_a_southbound_that_fell_silent_just_now() {
    southbound_is_away("turns-silent", ProxyMode::Stalled);
}

fn southbound_is_away(name: &str, how: ProxyMode) {
    let world = World::ready(name, Shape::default().without_northd(), &["away-a"], &[]);
    world.central.southbound.set_lines(how);
    standby(&world, "away-a", "ovn-controller");
    let said = world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred")["message"]
        .to_string();
    assert!(
        said.contains("Southbound") && said.contains("away-a"),
        "{said}"
    );
    let given = world.recorder.of(OVN_CHASSIS_NODE, "away-a");
    assert!(
        given
            .iter()
            .all(|version| grants(&version.object).is_null()),
        "it would start without its flows"
    );
    world.central.southbound.set_lines(ProxyMode::Open);
    until_true("the grant", SOON, || {
        grants(&world.chassis_node("away-a").unwrap()).is_array()
    });
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn a_gateway_that_is_held_for_its_last_port_is_rolled_and_gets_its_role_back() {
    const HELD: &str = "turns-held";
    let mut world = World::new("turns-hold", Shape::default().without_northd());
    world.create_chassis(json!({"drain": {"lastGateway": "Hold"}}));
    world.add_node(HELD, true, true);
    world.start_controller(&[], &[]);
    world.start_agent(HELD);
    world.wait_applied(HELD);
    let id = world.recorded_system_id(HELD);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("movable", 1, &[(&id, 9), ("other", 3)]);
    world.seed_gateway_ports("sole", 1, &[(&id, 4)]);
    ["movable-p0", "sole-p0"]
        .iter()
        .for_each(|port| bind(&world, port, &id));
    world.label(HELD, &[(GATEWAY_LABEL, None)]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");

    let first_choice = |world: &World, wanted: &str| {
        until(
            &format!("{wanted} to be the port's first choice"),
            SOON,
            || {
                let candidates = world
                    .central
                    .nbctl(&["lrp-get-gateway-chassis", "movable-p0"]);
                if candidates
                    .lines()
                    .next()
                    .is_some_and(|first| first.contains(wanted))
                {
                    Ok(())
                } else {
                    Err(candidates)
                }
            },
        );
    };
    let (old, new) = standby(&world, HELD, "ovs");
    first_choice(&world, "other");
    bind(&world, "movable-p0", "other");
    until_true("the grant", SOON, || {
        grants(&world.chassis_node(HELD).unwrap()).is_array()
    });
    set_ready(&world, &new, true);
    world.end_pod(&old);
    successor_says(&mut world, HELD, &new, ["True", "Running"]);
    first_choice(&world, &id);
    until_true("the turn to end", SOON, || {
        grants(&world.chassis_node(HELD).unwrap()).is_null()
    });
    let record = world.record(HELD).unwrap();
    assert_eq!(
        (&record["reason"], &record["gateway"]),
        (&json!("LastGateway"), &json!(true)),
        "{record}"
    );
}

/// A new leader may find both on their way: two administrators drained them, or they belong to two OVNChassis.
#[test]
fn two_gateways_that_move_their_ports_to_each_other_both_come_to_an_end() {
    let nodes = ["mutual-a", "mutual-b"];
    let mut world = World::ready("mutual", Shape::default().without_northd(), &nodes, &nodes);
    world.kube.merge(
        OVN_CHASSIS,
        &world.namespace,
        &world.chassis,
        json!({"spec": {"drain": {"lastGateway": "Proceed"}}}),
    );
    let ids = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&ids[0], &ids[1]]);
    world.seed_gateway_ports("of-a", 1, &[(&ids[0], 2), (&ids[1], 1)]);
    world.seed_gateway_ports("of-b", 1, &[(&ids[1], 2), (&ids[0], 1)]);
    bind(&world, "of-a-p0", &ids[0]);
    bind(&world, "of-b-p0", &ids[1]);
    world.controllers[0].terminate(Duration::from_secs(30));
    for node in nodes {
        world.label(node, &[(GATEWAY_LABEL, None)]);
        world.kube.merge(
            OVN_CHASSIS_NODE,
            &world.namespace,
            node,
            json!({"spec": {"role": "Chassis"}}),
        );
        let moving = json!({"drain": {"phase": "MovingTraffic"}});
        world
            .kube
            .merge_status(OVN_CHASSIS_NODE, &world.namespace, node, moving);
    }
    world.start_controller(&[], &[]);
    let (first, port) = if ids[0] < ids[1] {
        (0, "of-a-p0")
    } else {
        (1, "of-b-p0")
    };
    until("the first one's port to prefer the other one", SOON, || {
        let candidates = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
        if candidates
            .lines()
            .next()
            .is_some_and(|line| line.contains(&ids[1 - first]))
        {
            Ok(())
        } else {
            Err(candidates)
        }
    });
    bind(&world, port, &ids[1 - first]);
    nodes.iter().for_each(|node| world.wait_evacuated(node));
}
