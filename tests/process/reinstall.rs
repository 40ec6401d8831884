//! Uninstalling and reinstalling the controller leaves running chassis untouched.

use std::time::Duration;

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, CRD, Kind, NAMESPACE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, SECRET, SERVICE_ACCOUNT,
};
use test_support::world::{GATEWAY_LABEL, SYSTEM_NAMESPACE, World};

const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests");
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The kinds of the objects that belong to users and to their chassis.
const RETAINED_KINDS: [Kind; 8] = [
    OVN_CHASSIS,
    OVN_CHASSIS_NODE,
    CONFIG_MAP,
    SERVICE_ACCOUNT,
    SECRET,
    NODE,
    CRD,
    NAMESPACE,
];

#[track_caller]
fn kubectl(world: &World, arguments: &[&str]) {
    if let Err(error) = world.control_plane.kubectl(arguments) {
        panic!("kubectl {arguments:?}: {error}");
    }
}

fn install(world: &World) {
    for directory in ["crds", "base"] {
        let path = format!("{MANIFESTS}/{directory}");
        kubectl(world, &["apply", "--server-side", "-k", &path]);
    }
}

/// Returns the identity and the deletion timestamp of each object that must be retained.
fn list_retained(world: &World) -> Vec<Value> {
    let mut scopes = Vec::from(RETAINED_KINDS.map(|kind| (kind, world.namespace.as_str())));
    scopes.push((SECRET, SYSTEM_NAMESPACE));

    let mut retained = Vec::new();
    for (kind, namespace) in scopes {
        let objects = world.kube.list(kind, namespace, "");
        assert!(!objects.is_empty(), "no {} in {namespace}", kind.kind);
        for object in objects {
            let metadata = &object["metadata"];
            retained.push(json!({
                "kind": kind.kind,
                "name": metadata["name"],
                "uid": metadata["uid"],
                "deletionTimestamp": metadata["deletionTimestamp"],
            }));
        }
    }
    retained
}

#[test]
fn chassis_survive_reinstall() {
    let name = "reinstall-a";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("reinstall", topology, &[name], &[name]);
    world.control_plane.discard_on_drop = true;
    install(&world);
    // A user's object in the controller's namespace, such as an image pull secret.
    world.write_client_secret(SYSTEM_NAMESPACE, "registry");

    world.controllers[0].terminate(SHUTDOWN_TIMEOUT);
    let before = list_retained(&world);
    kubectl(&world, &["delete", "-k", &format!("{MANIFESTS}/base")]);
    assert_eq!(list_retained(&world), before);

    // The agent keeps its RBAC permissions, so a new one can still restore the gateway flag.
    world.stop_agent(name);
    let node = world.node(name);
    node.vsctl(&["remove", "open", ".", "external_ids", "ovn-cms-options"]);
    world.start_agent(name);
    let node = world.node(name);
    node.wait_external_id("ovn-cms-options", "enable-chassis-as-gw");

    install(&world);
    assert_eq!(list_retained(&world), before);
    world.start_controller(&[], &[]);
    world.label(name, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(name);
}
