//! The controller and the agents keep running while etcd is restored from a snapshot.

use serde_json::json;
use test_support::central::Topology;
use test_support::kube_api::{NODE, resource_version};
use test_support::poll_until_true;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::gateways::has_gateway_flag;
use crate::node_removal::remove_role_labels;

/// More than the rest of the test writes, so that the versions never catch up.
const LOST_WRITES: usize = 300;

#[test]
fn restored_objects_replace_later_ones() {
    let nodes @ [drained, removed] = ["restore-a", "restore-b"];
    let mut world = World::new("restore", Topology::default().without_northd());
    world.control_plane.discard_on_drop = true;
    world.create_chassis(json!({}));
    // With the default duration, the leader would exit while the API server is down.
    world.start_controller(&["--lease-duration-seconds", "300"], &[]);
    for node in nodes {
        world.add_node(node, true, node == drained);
        world.start_agent(node);
    }
    world.wait_gateway(drained);
    world.wait_applied(removed);
    let snapshot = world.control_plane.save_snapshot();

    let mut lost_version = 0;
    for write in 0..LOST_WRITES {
        let patch = json!({"metadata": {"annotations": {"test.example/n": write.to_string()}}});
        lost_version = resource_version(&world.kube.merge(NODE, "", drained, patch));
    }
    world.label(drained, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(drained);
    remove_role_labels(&world, removed);
    world.wait_removed(removed);

    world.control_plane.restore_snapshot(&snapshot);
    poll_until_true("the agent to restore the flag", DEFAULT_TIMEOUT, || {
        has_gateway_flag(&world, drained)
    });

    // Both nodes can be drained again, so the watches deliver changes as well.
    world.label(drained, &[(GATEWAY_LABEL, None)]);
    // Until all caches have been listed again, the status may still show the lost drain.
    poll_until_true("the agent to clear the flag", DEFAULT_TIMEOUT, || {
        !has_gateway_flag(&world, drained)
    });
    world.wait_evacuated(drained);
    remove_role_labels(&world, removed);
    world.wait_removed(removed);

    assert!(resource_version(&world.chassis_object()) < lost_version);
    world.controllers[0].assert_running();
}
