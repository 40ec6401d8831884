//! A DaemonSet of another operator that has one of our names is reported and left untouched.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::DAEMON_SET;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_until, poll_until_true};

/// Returns the DaemonSet, or null if it does not exist.
fn fetch_daemon_set(world: &World, name: &str) -> Value {
    world
        .kube
        .get(DAEMON_SET, &world.namespace, name)
        .unwrap_or_default()
}

/// Creates a DaemonSet that `chassis` owns, as if left by another operator with the same CRD.
fn create_foreign_daemon_set(world: &World, name: &str, chassis: &Value) -> Value {
    let labels = json!({"app": "foreign-ovs"});
    let daemon_set = json!({
        "metadata": {
            "name": name,
            "ownerReferences": [{
                "apiVersion": "ovn.openstack.c5c3.io/v1alpha1",
                "kind": "OVNChassis",
                "name": world.chassis,
                "uid": chassis["metadata"]["uid"],
                "controller": true,
            }],
        },
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "ovsdb-server", "image": "none.example/ovs"}]},
            },
        },
    });
    world.kube.create(DAEMON_SET, &world.namespace, daemon_set)
}

#[test]
fn is_reported_until_deleted() {
    let node = "name-taken-a";
    let mut world = World::with_operator("name-taken", Topology::default().without_northd());
    let chassis = world.create_chassis(json!({}));
    let name = format!("{}-ovs", world.chassis);
    let foreign = create_foreign_daemon_set(&world, &name, &chassis);
    world.add_node(node, true, false);
    world.start_controller(&[], &[]);

    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains(&name), "{message}");
    assert!(message.contains("--cascade=orphan"), "{message}");

    // Everything else is still reconciled.
    world.start_agent(node);
    world.wait_applied(node);
    poll_until_true("the ovn-controller DaemonSet", DEFAULT_TIMEOUT, || {
        let daemon_set = fetch_daemon_set(&world, &format!("{}-ovn-controller", world.chassis));
        daemon_set["spec"]["updateStrategy"]["type"] == "OnDelete"
    });
    assert_eq!(
        fetch_daemon_set(&world, &name)["metadata"]["resourceVersion"],
        foreign["metadata"]["resourceVersion"]
    );

    world.kube.delete(DAEMON_SET, &world.namespace, &name);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
    poll_until("our own DaemonSet", DEFAULT_TIMEOUT, || {
        let selector = fetch_daemon_set(&world, &name)["spec"]["selector"].take();
        if selector["matchLabels"]["app.kubernetes.io/name"] == "ovn-chassis" {
            Ok(())
        } else {
            Err(selector)
        }
    });
}
