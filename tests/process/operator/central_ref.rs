//! An OVNCentral with CobaltCore's defaults: internal IP addresses and DNS-only certificates.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{DAEMON_SET, OVN_CENTRAL, OVN_CHASSIS};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

fn publish_status(world: &World, status: Value) {
    world
        .kube
        .merge_status(OVN_CENTRAL, &world.namespace, &world.central_name, status);
}

#[track_caller]
fn wait_for_daemon_image(world: &World, expected: &str) {
    let name = format!("{}-ovn-controller", world.chassis);
    poll_until(&format!("the image {expected}"), DEFAULT_TIMEOUT, || {
        let set = world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .unwrap_or_default();
        let image = &set["spec"]["template"]["spec"]["containers"][0]["image"];
        (image == expected)
            .then_some(())
            .ok_or_else(|| image.clone())
    });
}

#[test]
fn nodes_use_published_addresses_and_image() {
    const NODE: &str = "published-a";
    let mut world = World::ready_with_operator(
        "published",
        Topology::default().without_northd(),
        &[NODE],
        &[],
    );
    let internal = world.central.southbound.addresses();
    world.node(NODE).wait_external_id("ovn-remote", &internal);
    wait_for_daemon_image(&world, "registry.example/ovn-chassis:test");

    let relay = "ssl:192.0.2.1:6642";
    let image = "registry.example/ovn:26.03";
    publish_status(
        &world,
        json!({"relayAddress": relay, "installedImage": image}),
    );
    wait_for_daemon_image(&world, image);
    world.node(NODE).wait_external_id("ovn-remote", relay);

    // Cleared fields do not reach the node, even if a new leader writes other settings.
    let cleared = json!({"internalDbAddress": ""});
    publish_status(
        &world,
        json!({"northbound": cleared, "southbound": cleared, "relayAddress": "", "installedImage": ""}),
    );
    world.wait_condition_message(
        "CentralReady",
        "False",
        "CentralNotReady",
        &["internalDbAddress"],
    );
    world.restart_controller();
    let patch = json!({"spec": {"encapType": "vxlan"}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    world.node(NODE).wait_external_id("ovn-encap-type", "vxlan");
    assert_eq!(world.node(NODE).external_id("ovn-remote"), relay);
    world.wait_reconciled();
    wait_for_daemon_image(&world, image);

    // NodePort addresses are ignored.
    publish_status(
        &world,
        json!({"southbound": {"dbAddress": "ssl:192.0.2.2:30642"}}),
    );
    world.write_central_status(true);
    world.node(NODE).wait_external_id("ovn-remote", &internal);

    let listener = "ssl:192.0.2.3:16642";
    publish_status(&world, json!({"relayAddress": relay}));
    let patch = json!({"spec": {"centralRef": {"southboundForNodes": listener}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    world.node(NODE).wait_external_id("ovn-remote", listener);
}
