//! A gateway's traffic also moves away before its pods are replaced, and moves back afterwards.

use serde_json::json;
use test_support::central::Topology;
use test_support::timers::{Timer, UNPARK_DELAY};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::gateways::{bind_port, has_gateway_flag, patch_spec, wait_for_message};
use crate::history;
use crate::make_before_break::{
    PORTS, move_ports, priorities, replace_leader, seed_ports, wait_for_crash, wait_lowered,
    wait_preferred, wait_restored,
};

/// Starts a gateway with the ports of [`seed_ports`].
fn gateway_with_ports(test: &str, node: &str) -> (World, String) {
    let topology = Topology::default().without_northd();
    let world = World::ready_with_operator(test, topology, &[node], &[node]);
    let id = world.recorded_system_id(node);
    seed_ports(&world, &id);
    (world, id)
}

#[test]
fn successor_in_rollout_is_avoided() {
    let nodes = ["busy-a", "busy-b"];
    let [draining, updating] = nodes;
    let mut world =
        World::ready_with_operator("busy", Topology::default().without_northd(), &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 8), (&b, 3), ("other", 1)]);
    bind_port(&world, "lr0-p0", &a);
    bind_port(&world, "lr1-p0", &a);
    // The update of the node lasts as long as its hold-down time.
    world.use_timer(Timer::new(UNPARK_DELAY.name, 3_600_000));
    replace_leader(&mut world, None);
    let replacement = world.stage(updating, "ovs");
    world.finish_replacement(updating, &replacement);
    world.wait_for_step(updating, "Verifying");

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

    world.use_timer(UNPARK_DELAY);
    replace_leader(&mut world, None);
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
    let replacement = world.stage(node, "ovs");

    wait_preferred(&world, PORTS[0], "other");
    assert!(
        !world.is_deleted(&replacement.old),
        "the ports have not moved yet"
    );
    move_ports(&world, &PORTS, "other");
    world.wait_for_old_pod_deletion(&replacement);
    assert!(has_gateway_flag(&world, node));
    assert_eq!(world.node_status(node).unwrap()["gateway"], true);

    assert!(
        priorities(&world, &id)
            .iter()
            .all(|priority| *priority == 0),
        "the agent has not reported the node healthy yet"
    );

    // The old pod stays terminating, as if the container runtime had lost one of its containers.
    world.fake_healthy_agent(node, &replacement.new);
    move_ports(&world, &PORTS, &id);
    wait_restored(&world, &id, &original);
    world.wait_for_step(node, "");
}

#[test]
fn priorities_survive_leader_crashes() {
    let node = "leaders-a";
    let (mut world, id) = gateway_with_ports("leaders", node);
    let original = priorities(&world, &id);
    let original_other = priorities(&world, "other");

    replace_leader(&mut world, Some("priority-lowered"));
    let replacement = world.stage(node, "ovs");
    wait_for_crash(&mut world);
    wait_preferred(&world, PORTS[0], "other");

    replace_leader(&mut world, None);
    move_ports(&world, &PORTS, "other");
    world.wait_for_old_pod_deletion(&replacement);
    world.controllers.last_mut().unwrap().kill();
    world.finish_replacement(node, &replacement);

    replace_leader(&mut world, Some("priority-restored"));
    wait_for_crash(&mut world);

    replace_leader(&mut world, None);
    world.wait_for_step(node, "");
    move_ports(&world, &PORTS, &id);
    wait_restored(&world, &id, &original);
    assert_eq!(priorities(&world, "other"), original_other);
    assert!(has_gateway_flag(&world, node));
}

#[test]
fn abandoned_update_restores_priorities() {
    let node = "rollback-a";
    let (mut world, id) = gateway_with_ports("rollback", node);
    let original = priorities(&world, &id);
    let original_other = priorities(&world, "other");
    let replacement = world.stage(node, "ovs");
    wait_preferred(&world, PORTS[0], "other");

    let strategy = json!({"updateStrategy": {"type": "OnDelete"}});
    patch_spec(&world, strategy);
    move_ports(&world, &PORTS, &id);
    wait_restored(&world, &id, &original);
    assert_eq!(priorities(&world, "other"), original_other);
    assert!(world.is_deleted(&replacement.new));
    assert!(!world.is_deleted(&replacement.old));
}

#[test]
fn failed_image_pull_moves_no_traffic() {
    let node = "pull-a";
    let (mut world, id) = gateway_with_ports("pull", node);
    let original = priorities(&world, &id);
    world.add_outdated_pod(node, "ovs");
    let replacement = world.wait_for_replacement(node, "ovs");
    let waiting = json!({"waiting": {"reason": "ImagePullBackOff"}});
    world.set_pod_status(&replacement, "False", waiting);

    let fragments = ["skips pull-a", &replacement, "ImagePullBackOff"];
    world.wait_condition_message("RolloutReady", "True", "RolloutComplete", &fragments);
    poll_until_true("its deletion", DEFAULT_TIMEOUT, || {
        world.is_deleted(&replacement)
    });
    assert_eq!(priorities(&world, &id), original);

    // The node tries again by itself.
    world.start_replacement(node, "ovs");
    wait_preferred(&world, PORTS[0], "other");
}
