//! The drain guide, with pods that the operator stops.

use test_support::central::Topology;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{Mode, poll_until};

use crate::drain_guide::{finish_drain, start_drain};
use crate::sidecar::NODE;

#[test]
fn drains_one_of_two_gateways() {
    let mut world = World::with_guide_names_in(Mode::Operator, Topology::default())
        .with_nodes(&[NODE], &[NODE]);
    let node = world.nodes.get_mut(NODE).unwrap();
    node.start_ovn_controller(&world.central);
    let pods = ["ovs", "ovn-controller"].map(|component| world.add_daemon_pod(NODE, component));

    start_drain(&world, &[("foreign", 1)]);

    // Act as the kubelet: without the owner label, the daemons stop and the pods terminate.
    poll_until("the owner label to be removed", DEFAULT_TIMEOUT, || {
        world.owner_label(NODE).map_or(Ok(()), Err)
    });
    world.node_mut(NODE).stop_ovn_controller();
    for pod in &pods {
        world.force_delete_pod(pod);
    }
    finish_drain(&world);
}
