//! A gateway's traffic also moves away before its pods are replaced, and moves back afterwards.
use std::time::Duration;

use serde_json::json;
use test_support::central::Topology;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use super::{
    PORTS, gateway_with_ports, move_ports, priorities, replace_leader, wait_for_crash,
    wait_lowered, wait_preferred, wait_restored,
};
use crate::cordon::make_healthy;
use crate::gateways::{bind_port, has_gateway_flag, wait_for_message};
use crate::history;

/// The delay between creating a pod and its standby. The younger pod is the standby, and
/// `creationTimestamp` has a resolution of one second.
const STANDBY_DELAY: Duration = Duration::from_millis(1100);

/// Adds an OVS standby pod that is younger than all existing pods, and returns its name.
fn add_standby(world: &World, node: &str) -> String {
    std::thread::sleep(STANDBY_DELAY);
    world.add_standby_pod(node, "ovs")
}

#[test]
fn successor_in_handover_is_avoided() {
    let nodes = ["busy-a", "busy-b"];
    let [draining, updating] = nodes;
    let mut world = World::ready("busy", Topology::default().without_northd(), &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 8), (&b, 3), ("other", 1)]);
    bind_port(&world, "lr0-p0", &a);
    bind_port(&world, "lr1-p0", &a);
    let old_pod = world.add_daemon_pod(updating, "ovs");
    let new_pod = add_standby(&world, updating);
    poll_until_true("the grant", DEFAULT_TIMEOUT, || world.is_granted(updating));

    // lr1-p0 moves to the third chassis. lr0-p0 has no third chassis, so it stays.
    world.label(draining, &[(GATEWAY_LABEL, None)]);
    poll_until("the third chassis to be raised", DEFAULT_TIMEOUT, || {
        let actual = [&a, &b, "other"].map(|chassis| priorities(&world, chassis));
        if actual == [vec![0, 9], vec![3, 3], vec![4]] {
            Ok(())
        } else {
            Err(format!("{actual:?}"))
        }
    });
    bind_port(&world, "lr1-p0", "other");
    let cause = format!("the drain, restart or hold-down of chassis {b} must");
    wait_for_message(&world, draining, &["lr0-p0", &cause]);

    world.set_pod_status(&new_pod, "True", json!({"running": {}}));
    world.force_delete_pod(&old_pod);
    world.fake_healthy_agent(updating, &new_pod);
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    world.wait_evacuated(draining);
    history::assert_invariants(&world);
}

#[test]
fn traffic_moves_away_and_back() {
    let node = "failback-a";
    let (mut world, id) = gateway_with_ports("failback", node);
    let original = priorities(&world, &id);
    let old_pod = world.add_daemon_pod(node, "ovs");
    let new_pod = add_standby(&world, node);

    wait_preferred(&world, PORTS[0], "other");
    assert!(!world.is_granted(node), "the ports have not moved yet");
    move_ports(&world, &PORTS, "other");
    poll_until_true("the grant", DEFAULT_TIMEOUT, || world.is_granted(node));
    assert!(has_gateway_flag(&world, node));
    assert_eq!(world.node_status(node).unwrap()["gateway"], true);

    world.set_pod_status(&new_pod, "True", json!({"running": {}}));
    world.force_delete_pod(&old_pod);
    assert!(
        priorities(&world, &id)
            .iter()
            .all(|priority| *priority == 0),
        "the agent has not reported the node healthy yet"
    );

    world.fake_healthy_agent(node, &new_pod);
    move_ports(&world, &PORTS, &id);
    wait_restored(&world, &id, &original);
    poll_until_true("the grant to be removed", DEFAULT_TIMEOUT, || {
        !world.is_granted(node)
    });
}

#[test]
fn priorities_survive_leader_crashes() {
    let node = "leaders-a";
    let (mut world, id) = gateway_with_ports("leaders", node);
    let original = priorities(&world, &id);
    let original_other = priorities(&world, "other");

    replace_leader(&mut world, Some("priority-lowered"));
    let old_pod = world.add_daemon_pod(node, "ovs");
    let new_pod = add_standby(&world, node);
    wait_for_crash(&mut world);
    wait_preferred(&world, PORTS[0], "other");

    replace_leader(&mut world, None);
    move_ports(&world, &PORTS, "other");
    poll_until_true("the grant", DEFAULT_TIMEOUT, || world.is_granted(node));
    world.controllers.last_mut().unwrap().kill();
    world.set_pod_status(&new_pod, "True", json!({"running": {}}));
    world.force_delete_pod(&old_pod);
    world.fake_healthy_agent(node, &new_pod);

    replace_leader(&mut world, Some("priority-restored"));
    wait_for_crash(&mut world);

    replace_leader(&mut world, None);
    poll_until_true("the grant to be removed", DEFAULT_TIMEOUT, || {
        !world.is_granted(node)
    });
    move_ports(&world, &PORTS, &id);
    wait_restored(&world, &id, &original);
    assert_eq!(priorities(&world, "other"), original_other);
    assert!(has_gateway_flag(&world, node));
}

#[test]
fn rollback_restores_priorities() {
    let node = "rollback-a";
    let (mut world, id) = gateway_with_ports("rollback", node);
    let original = priorities(&world, &id);
    let original_other = priorities(&world, "other");
    make_healthy(&mut world, node);

    for after_grant in [false, true] {
        let new_pod = add_standby(&world, node);
        wait_preferred(&world, PORTS[0], "other");
        if after_grant {
            move_ports(&world, &PORTS, "other");
            poll_until_true("the grant", DEFAULT_TIMEOUT, || world.is_granted(node));
        }

        world.force_delete_pod(&new_pod);
        move_ports(&world, &PORTS, &id);
        wait_restored(&world, &id, &original);
        assert_eq!(
            priorities(&world, "other"),
            original_other,
            "after_grant: {after_grant}"
        );
        poll_until_true("the grant to be removed", DEFAULT_TIMEOUT, || {
            !world.is_granted(node)
        });
    }
}

#[test]
fn failed_image_pull_moves_no_traffic() {
    let node = "pull-a";
    let (mut world, id) = gateway_with_ports("pull", node);
    let original = priorities(&world, &id);
    world.add_daemon_pod(node, "ovs");
    std::thread::sleep(STANDBY_DELAY);
    let waiting = json!({"waiting": {"reason": "ImagePullBackOff"}});
    let new_pod = world.add_pod(node, "ovs", "False", waiting);
    world.wait_condition("MaintenanceReady", "False", "MaintenanceError");

    // By the time a new node is configured, the controller has reconciled the first one too.
    world.add_node("pull-b", true, false);
    world.start_agent("pull-b");
    world.wait_applied("pull-b");
    assert_eq!(priorities(&world, &id), original);

    world.set_pod_status(&new_pod, "False", json!({"running": {}}));
    wait_preferred(&world, PORTS[0], "other");
}
