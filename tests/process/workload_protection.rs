//! Neither a selector edit nor `kubectl delete --cascade=orphan` stops a node's daemons.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, DAEMON_SET, Kind, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, ROLE_BINDING, SECRET,
    SERVICE_ACCOUNT,
};
use test_support::world::{ALLOW_LEAVING_ANNOTATION, CHASSIS_LABEL, DEFAULT_TIMEOUT, World};
use test_support::{Mode, poll_until_true};

use crate::cordon::{annotate, gateway_pair_in, wait_for_reason};
use crate::gateways::patch_spec;
use crate::make_before_break::{wait_lowered, wait_restored};

const DEPENDENT_KINDS: [Kind; 6] = [
    OVN_CHASSIS_NODE,
    DAEMON_SET,
    SERVICE_ACCOUNT,
    ROLE_BINDING,
    CONFIG_MAP,
    SECRET,
];

fn patch_metadata(world: &World, kind: Kind, name: &str, metadata: Value) {
    let patch = json!({"metadata": metadata});
    world.kube.merge(kind, &world.namespace, name, patch);
}

fn plug_virtual_machine(world: &World, node: &str) {
    let command = "--may-exist add-br br-int -- add-port br-int tap0 -- set Interface tap0 \
                   external_ids:iface-id=vm external_ids:attached-mac=mac";
    let arguments: Vec<_> = command.split_whitespace().collect();
    world.node(node).vsctl(&arguments);
    poll_until_true("the virtual machine to be counted", DEFAULT_TIMEOUT, || {
        world.chassis_node(node).unwrap()["status"]["workloads"] == 1
    });
}

#[test]
fn selector_edit_needs_confirmation() {
    let nodes = ["edit-a", "edit-b", "edit-c"];
    let [gateway, unlabeled, empty] = nodes;
    let topology = Topology::default().without_northd();
    let mut world = World::ready("edit", topology, &nodes, &[gateway]);
    plug_virtual_machine(&world, gateway);
    plug_virtual_machine(&world, unlabeled);
    annotate(&world, gateway, ALLOW_LEAVING_ANNOTATION, Some("chassis"));
    poll_until_true(
        "the early confirmation to be removed",
        DEFAULT_TIMEOUT,
        || {
            let node = world.kube.get(NODE, "", gateway).unwrap();
            node["metadata"]["annotations"][ALLOW_LEAVING_ANNOTATION].is_null()
        },
    );

    world.controllers[0].kill();
    patch_spec(&world, json!({"nodeSelector": {CHASSIS_LABEL: "True"}}));
    world.start_controller(&[], &[]);
    world.wait_removed(empty);
    let fragments = [gateway, unlabeled, "allow-leaving=chassis"];
    world.wait_condition_message("NodesReady", "False", "RemovalBlocked", &fragments);

    world.label(unlabeled, &[(CHASSIS_LABEL, None)]);
    world.wait_removed(unlabeled);
    wait_for_reason(&world, gateway, "Active", "RemovalBlocked");
    assert_eq!(
        world.chassis_node(gateway).unwrap()["spec"]["gatewayFlag"],
        true
    );

    annotate(&world, gateway, ALLOW_LEAVING_ANNOTATION, Some("chassis"));
    world.wait_removed(gateway);
}

fn list_dependents(world: &World) -> Vec<(Kind, Value)> {
    let selector = "app.kubernetes.io/managed-by=ovn-chassis-controller";
    let mut dependents = Vec::new();
    for kind in DEPENDENT_KINDS {
        let objects = world.kube.list(kind, &world.namespace, selector);
        dependents.extend(objects.into_iter().map(|object| (kind, object)));
    }
    dependents
}

/// Returns what changes if a dependent is recreated or gets another spec.
fn list_versions(world: &World) -> Vec<Value> {
    let dependents = list_dependents(world).into_iter();
    dependents
        .map(|(_, object)| json!([object["metadata"]["uid"], object["spec"]]))
        .collect()
}

fn are_owned_by(world: &World, uid: &Value) -> bool {
    let mut dependents = list_dependents(world).into_iter();
    dependents.all(|(_, object)| object["metadata"]["ownerReferences"][0]["uid"] == *uid)
}

/// Deletes the OVNChassis, and then acts as the garbage collector, which is not running.
fn delete_with_orphan_cascade(world: &World) {
    let path = OVN_CHASSIS.path(&world.namespace, &world.chassis);
    let options = json!({"propagationPolicy": "Orphan"});
    let kube = &world.kube;
    kube.request("DELETE", &path, "application/json", Some(&options))
        .unwrap();

    for (kind, object) in list_dependents(world) {
        let name = object["metadata"]["name"].as_str().unwrap();
        patch_metadata(world, kind, name, json!({"ownerReferences": null}));
    }
    let first = json!([
        {"op": "test", "path": "/metadata/finalizers/0", "value": "orphan"},
        {"op": "remove", "path": "/metadata/finalizers/0"},
    ]);
    let second = json!([
        {"op": "test", "path": "/metadata/finalizers/1", "value": "orphan"},
        {"op": "remove", "path": "/metadata/finalizers/1"},
    ]);
    // The controller may or may not have removed its own finalizer yet.
    let content_type = "application/json-patch+json";
    kube.request("PATCH", &path, content_type, Some(&second))
        .or_else(|_| kube.request("PATCH", &path, content_type, Some(&first)))
        .unwrap();
}

#[test]
fn orphan_cascade_keeps_daemons() {
    check_orphan_cascade(Mode::Sidecar, json!({}));
}

/// Deletes an OVNChassis with this `spec` and creates it again, with and without a controller.
pub fn check_orphan_cascade(mode: Mode, spec: Value) {
    let nodes = ["kept-a", "kept-b"];
    let (mut world, [parked, _]) = gateway_pair_in(mode, "kept", nodes, json!({}));
    patch_spec(&world, spec.clone());
    world.make_healthy(nodes[0]);
    annotate(&world, nodes[0], "ovn.openstack.c5c3.io/park", Some("true"));
    wait_lowered(&world, &parked);
    let before = list_versions(&world);
    assert!(!before.is_empty());

    for is_controller_down in [false, true] {
        if is_controller_down {
            world.controllers[0].kill();
        }
        delete_with_orphan_cascade(&world);
        if is_controller_down {
            world.start_controller(&[], &[]);
        }
        poll_until_true("the OVNChassis to be deleted", DEFAULT_TIMEOUT, || {
            world.chassis_object().is_null()
        });
        wait_restored(&world, &parked, &[9]);
        assert!(are_owned_by(&world, &Value::Null));
        assert!(nodes.iter().all(|node| world.owner_label(node).is_some()));

        let chassis = world.create_chassis(spec.clone());
        poll_until_true("all dependents to be adopted", DEFAULT_TIMEOUT, || {
            are_owned_by(&world, &chassis["metadata"]["uid"])
        });
        wait_lowered(&world, &parked);
        assert_eq!(list_versions(&world), before);
    }
}
