//! Field case 57: the product is removed while chassis are at work, and installed again.
use std::time::Duration;

use serde_json::{Value, json};

use test_support::central::Shape;
use test_support::kube_api::{
    CONFIG_MAP, CRD, DAEMON_SET, NAMESPACE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, SECRET,
    SERVICE_ACCOUNT,
};
use test_support::until;
use test_support::world::{GATEWAY_LABEL, SOON, SYSTEM_NAMESPACE, World};

fn kubectl(world: &World, verb: &[&str], folder: &str) {
    let folder = format!("{}/manifests/{folder}", env!("CARGO_MANIFEST_DIR"));
    world
        .lane
        .kubectl(&[verb, &["-k", &folder]].concat())
        .unwrap_or_else(|e| panic!("{verb:?} {folder}: {e}"));
}

/// What belongs to users and to their chassis: kind, name, uid, and whether it is being deleted.
fn belongings(world: &World) -> Vec<[Value; 4]> {
    let here = [
        OVN_CHASSIS,
        OVN_CHASSIS_NODE,
        DAEMON_SET,
        CONFIG_MAP,
        SERVICE_ACCOUNT,
        SECRET,
        NODE,
        CRD,
        NAMESPACE,
    ]
    .map(|kind| (kind, world.namespace.as_str()));
    let kinds = here.into_iter().chain([(SECRET, SYSTEM_NAMESPACE)]);
    let objects = kinds.flat_map(|(kind, namespace)| {
        let objects = world.kube.list(kind, namespace, "");
        assert!(!objects.is_empty(), "no {} in {namespace}", kind.kind);
        objects
            .into_iter()
            .map(move |object| (kind, object["metadata"].clone()))
    });
    objects
        .map(|(k, m)| {
            [
                json!(k.kind),
                m["name"].clone(),
                m["uid"].clone(),
                m["deletionTimestamp"].clone(),
            ]
        })
        .collect()
}

#[test]
fn field57_chassis_outlive_the_controller_and_obey_the_next_one() {
    const A: &str = "field57-a";
    let mut world = World::ready("field57", Shape::default().without_northd(), &[A], &[A]);
    kubectl(&world, &["apply", "--server-side"], "crds");
    kubectl(&world, &["apply", "--server-side"], "base");
    // A user's object in our namespace, as the password for the image's registry is.
    world.write_client_secret(SYSTEM_NAMESPACE, "registry");

    world.controllers[0].terminate(Duration::from_secs(30));
    let before = belongings(&world);
    kubectl(&world, &["delete"], "base");
    assert_eq!(belongings(&world), before);

    // The node loses its disk meanwhile: its agent still may read what the node is to be.
    let remote = world.node(A).external_id("ovn-remote");
    let node = world.node_mut(A);
    node.agent.as_mut().expect("an agent").kill();
    node.lose_database();
    node.agent.as_mut().expect("an agent").start_again();
    until("the node's settings to be back", SOON, || {
        match world.node(A).external_id("ovn-remote") {
            found if found == remote && !found.is_empty() => Ok(()),
            other => Err(other),
        }
    });

    kubectl(&world, &["apply", "--server-side"], "crds");
    kubectl(&world, &["apply", "--server-side"], "base");
    assert_eq!(belongings(&world), before);
    world.start_controller(&[], &[]);
    world.label(A, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(A);
    world
        .lane
        .kubectl(&[
            "delete",
            "-f",
            concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/manifests/base/controller.yaml"
            ),
        ])
        .expect("deleted");
}
