//! A DaemonSet that is not ours is left alone and named.
use serde_json::{Value, json};

use test_support::central::Shape;
use test_support::kube_api::DAEMON_SET;
use test_support::until;
use test_support::world::{SOON, World};

fn rolling(world: &World, suffix: &str) -> Value {
    let name = format!("{}-{suffix}", world.chassis);
    let set = world
        .kube
        .get(DAEMON_SET, &world.namespace, &name)
        .unwrap_or(Value::Null);
    set["spec"]["updateStrategy"]["rollingUpdate"].clone()
}

#[test]
fn a_daemon_set_of_another_operator_is_left_alone_and_named_until_it_is_gone() {
    let mut world = World::new("name-taken", Shape::default().without_northd());
    let chassis = world.create_chassis(json!({}));
    // The same OVNChassis may own it: users come from an operator with the same kind.
    let name = format!("{}-ovs", world.chassis);
    let owner = json!({"apiVersion": "ovn.openstack.c5c3.io/v1alpha1", "kind": "OVNChassis", "name": world.chassis, "uid": chassis["metadata"]["uid"], "controller": true});
    let labels = json!({"app": "somebody-elses-ovs"});
    let containers = json!([{"name": "ovsdb-server", "image": "none.example/ovs"}]);
    let theirs = world.kube.create(
        DAEMON_SET,
        &world.namespace,
        json!({
            "metadata": {"name": name, "ownerReferences": [owner]},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}},
        }),
    );
    world.add_node("name-taken-a", true, false);
    world.start_controller(&[], &[]);
    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    let message = condition["message"].as_str().unwrap();
    assert!(
        message.contains(&name) && message.contains("--cascade=orphan"),
        "{message}"
    );
    // The rest of the work goes on.
    world.start_agent("name-taken-a");
    world.wait_applied("name-taken-a");
    until("the other DaemonSet", SOON, || {
        if rolling(&world, "ovn-controller").is_null() {
            Err("not there")
        } else {
            Ok(())
        }
    });
    let now = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
    assert_eq!(
        now["metadata"]["resourceVersion"], theirs["metadata"]["resourceVersion"],
        "left alone"
    );

    world.kube.delete(DAEMON_SET, &world.namespace, &name);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
    until("our own DaemonSet", SOON, || {
        let set = world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or_else(|| "none".to_owned())?;
        if set["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == "ovn-chassis" {
            Ok(())
        } else {
            Err(set["spec"]["selector"].to_string())
        }
    });
}
