//! Rollouts and gateway moves wait for each other.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{Mode, poll_until_true};

use crate::batched_moves::{PORTS, gateways_in};
use crate::cli::assert_command;
use crate::cordon::{PARK_ANNOTATION, annotate, wait_for_phase};
use crate::gateways::{VACATED_SETTLE_PERIOD, patch_spec};
use crate::make_before_break::{move_ports, priorities, wait_preferred};
use crate::placement::{add_compute_node, paused, report_with};

#[test]
fn paused_node_does_not_stop_the_rollout() {
    let (mut world, [a, b]) = gateways_in(Mode::Operator, ["pin-a", "pin-b"], &[], &[]);
    add_compute_node(&mut world, "pin-c");
    report_with(&world, "pin-c", paused());

    let replacement = world.stage("pin-a", "ovs");
    world.wait_for_old_pod_deletion(&replacement);
    assert_eq!(priorities(&world, &a), [9; 4]);
    assert_eq!(priorities(&world, &b), [6; 4]);
}

#[test]
fn restart_waits_for_a_move() {
    let (mut world, [_, b]) = gateways_in(Mode::Operator, ["turn-a", "turn-b"], &[], &[]);
    add_compute_node(&mut world, "turn-c");
    annotate(&world, "turn-a", PARK_ANNOTATION, Some("true"));
    wait_preferred(&world, PORTS[0], &b);

    let replacement = world.stage("turn-c", "ovs");
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    assert!(!world.is_deleted(&replacement.old));
    move_ports(&world, &PORTS, &b);
    world.wait_for_old_pod_deletion(&replacement);
}

#[test]
fn rollout_waits_for_a_parked_successor() {
    let (world, [a, b]) = gateways_in(Mode::Operator, ["wait-a", "wait-b"], &[], &[]);
    assert_command(&world, "park wait-b", 0, &[]);

    patch_spec(&world, json!({"ovs": {"revalidatorThreads": 3}}));
    // The parked gateway goes first.
    poll_until_true("the new settings", DEFAULT_TIMEOUT, || {
        world.chassis_node("wait-b").unwrap()["spec"]["revalidatorThreads"] == 3
    });
    super::rollout_failures::report(&world, "wait-b", "Verified");

    let cause = "wait-a waits until wait-b is no longer parked";
    world.wait_condition_message("RolloutReady", "True", "RolloutProgressing", &[cause]);
    assert_eq!(priorities(&world, &a), [9; 4]);
    assert_eq!(priorities(&world, &b), [6; 4]);
}

#[test]
fn unpark_respects_rollout_order() {
    let nodes = ["unpark-a", "unpark-b"];
    let topology = Topology::default().without_northd();
    let mut world = World::ready_with_operator("unpark-rollout", topology, &nodes, &["unpark-a"]);
    annotate(&world, "unpark-a", PARK_ANNOTATION, Some("true"));
    wait_for_phase(&world, "unpark-a", "Parked");

    // The rollout stalls on the other node, whose new pod never reports.
    let replacement = world.stage("unpark-b", "ovs");
    world.wait_for_old_pod_deletion(&replacement);

    world.add_outdated_pod("unpark-a", "ovs");
    annotate(&world, "unpark-a", PARK_ANNOTATION, None);
    wait_for_phase(&world, "unpark-a", "Active");

    // The gateway is active again, but was never updated.
    let versions = world.recorder.object_history(OVN_CHASSIS_NODE, "unpark-a");
    assert!(!versions.is_empty());
    for version in versions {
        assert_eq!(version.object["spec"]["currentUpdate"], Value::Null);
    }
}
