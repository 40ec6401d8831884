//! The controller and the CRDs keep what an earlier or a later release has written.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{KubeApi, OVN_CHASSIS, OVN_CHASSIS_NODE, RequestError};
use test_support::releases::stored;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{Mode, poll_until_true};

use crate::cordon::{PARK_ANNOTATION, annotate, gateway_pair, wait_for_phase};
use crate::gateways::{bind_port, has_gateway_flag};
use crate::make_before_break::{wait_lowered, wait_restored};

/// Writes a status as every release of the agent does.
fn apply_status(
    kube: &KubeApi,
    namespace: &str,
    node: &str,
    mut status: Value,
) -> Result<Value, RequestError> {
    status.as_object_mut().unwrap().remove("lifecycle");
    let path = OVN_CHASSIS_NODE.path(namespace, node);
    let object = json!({
        "apiVersion": "ovn.openstack.c5c3.io/v1alpha1",
        "kind": "OVNChassisNode",
        "status": status,
    });
    kube.request(
        "PATCH",
        &format!("{path}/status?fieldManager=ovn-chassis-agent&force=true"),
        "application/apply-patch+yaml",
        Some(&object),
    )
}

#[test]
fn api_server_keeps_the_objects_of_each_release() {
    let world = World::new("stored", Topology::default().without_northd());
    let (kube, namespace) = (&world.kube, &world.namespace);
    for (kind, file) in [
        (OVN_CHASSIS, "ovnchassis.json"),
        (OVN_CHASSIS_NODE, "parked-node.json"),
        (OVN_CHASSIS_NODE, "active-node.json"),
    ] {
        for stored in stored(file) {
            let object = stored.json();
            let name = object["metadata"]["name"].as_str().unwrap();
            let manifest = json!({"metadata": {"name": name}, "spec": object["spec"]});
            kube.create(kind, namespace, manifest);
            if kind.kind == OVN_CHASSIS_NODE.kind {
                apply_status(kube, namespace, name, object["status"].clone()).unwrap();
            }
            let kept = kube.merge_status(kind, namespace, name, object["status"].clone());
            kube.delete(kind, namespace, name);

            let contents = |object: &Value| json!([object["spec"], object["status"]]);
            stored.assert_whole(kind.kind, &contents(&object), &contents(&kept), &[]);
            assert_eq!(kept["spec"]["gatewayFlag"], object["spec"]["gatewayFlag"]);
        }
    }
}

/// Rewrites the spec of a gateway while no controller runs. Only the agent of the operator's pods
/// would remove a flag outside of a drain.
fn assert_flag_survives(test: &str, node: &str, spec: Value) -> World {
    let topology = Topology::default().without_northd();
    let mut world = World::in_mode(Mode::Operator, test, topology).with_nodes(&[node], &[node]);
    world.wait_gateway(node);
    world.controllers[0].terminate(DEFAULT_TIMEOUT);

    let patch = json!({"spec": spec});
    let rewritten = world
        .kube
        .merge(OVN_CHASSIS_NODE, &world.namespace, node, patch);
    assert_eq!(rewritten["spec"]["gatewayFlag"], Value::Null);
    poll_until_true("the agent to apply the spec", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node(node).unwrap()["status"].take();
        status["observedGeneration"] == rewritten["metadata"]["generation"]
    });
    assert!(has_gateway_flag(&world, node));

    world.controllers[0].respawn();
    poll_until_true("the controller to write the flag", DEFAULT_TIMEOUT, || {
        world.chassis_node(node).unwrap()["spec"]["gatewayFlag"] != Value::Null
    });
    assert_eq!(
        world.chassis_node(node).unwrap()["spec"]["gatewayFlag"],
        true
    );
    world
}

#[test]
fn absent_flag_is_not_false() {
    let spec = json!({"gatewayFlag": null});
    let world = assert_flag_survives("absent-flag", "absent-a", spec);
    assert_eq!(
        world.chassis_node("absent-a").unwrap()["spec"]["gateway"],
        Value::Null
    );
}

#[test]
fn flag_of_format_1_stays_until_a_drain() {
    let node = "format-a";
    let spec = json!({"gatewayFlag": null, "gateway": true});
    let world = assert_flag_survives("format-1", node, spec);
    assert_eq!(world.chassis_node(node).unwrap()["spec"]["gateway"], true);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    assert_eq!(world.chassis_node(node).unwrap()["spec"]["gateway"], false);
}

#[test]
fn recreated_object_never_clears_the_flag() {
    let node = "again-a";
    let topology = Topology::default().without_northd();
    let world = World::ready("again", topology, &[node], &[node]);
    world.wait_gateway(node);
    let deleted = world.chassis_node(node).unwrap()["metadata"]["uid"].take();
    let is_new = |object: &Value| object["metadata"]["uid"] != deleted;

    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    poll_until_true("the object to be recreated", DEFAULT_TIMEOUT, || {
        world.chassis_node(node).as_ref().is_some_and(is_new)
    });

    let latest = world.chassis_node(node).unwrap();
    world.recorder.catch_up(OVN_CHASSIS_NODE, &latest);
    let history = world.recorder.object_history(OVN_CHASSIS_NODE, node);
    let first = history.iter().find(|version| is_new(&version.object));
    assert_eq!(first.unwrap().object["spec"]["gatewayFlag"], true);
}

#[test]
fn fields_of_a_later_release_outlast_a_park() {
    let node = "newer-a";
    let (mut world, [a, b]) = gateway_pair("newer", [node, "newer-b"], json!({}));
    world.make_healthy(node);
    let namespace = world.namespace.clone();
    let later = json!({"later": {"enabled": true}});
    let agent = KubeApi::from_kubeconfig(&world.node(node).dir.join("agent.kubeconfig"));
    let mut report = world.chassis_node(node).unwrap()["status"].take();
    report["later"] = later["later"].clone();
    report["observed"]["later"] = later["later"].clone();
    report["probes"] = json!([{"network": "other", "target": "192.0.2.1", "state": "Later"}]);
    apply_status(&agent, &namespace, node, report).unwrap();
    world
        .kube
        .merge(OVN_CHASSIS_NODE, &namespace, node, json!({"spec": later}));
    world.merge_node_status(node, json!({"lifecycle": later}));

    annotate(&world, node, PARK_ANNOTATION, Some("true"));
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    wait_for_phase(&world, node, "Parked");
    annotate(&world, node, PARK_ANNOTATION, None);
    wait_restored(&world, &a, &[9]);

    let object = world.chassis_node(node).unwrap();
    for section in ["/spec", "/status", "/status/observed", "/status/lifecycle"] {
        assert_eq!(
            object.pointer(section).unwrap()["later"],
            later["later"],
            "{section}"
        );
    }
}

#[test]
fn unknown_fields_of_an_agent_are_limited() {
    let node = "padding-a";
    let world = World::ready(
        "padding",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    let agent = KubeApi::from_kubeconfig(&world.node(node).dir.join("agent.kubeconfig"));
    let write = |status: Value| {
        let patch = json!({"status": status});
        agent.try_merge(OVN_CHASSIS_NODE, &world.namespace, node, "status", &patch)
    };

    for padding in [
        json!("x".repeat(200_000)),
        json!({"x".repeat(200_000): null, "y".repeat(200_000): 1.5}),
        json!([{"items": vec![true; 50_000]}]),
    ] {
        let error = write(json!({"observed": {"later": padding}})).unwrap_err();
        assert!(
            error.message.contains("at most 196,608"),
            "{:.300}",
            error.message
        );
    }
    write(json!({"later": ["<".repeat(150_000), 1.5, null, {}]})).unwrap();
    world.merge_node_status(node, json!({"lifecycle": {"later": "x".repeat(300_000)}}));
    write(json!({"later": 1})).unwrap();
}
