//! The DaemonSets and the other objects that the operator maintains.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, DAEMON_SET, EVENT, Kind, OVN_CHASSIS, POD, ROLE_BINDING, SERVICE_ACCOUNT,
};
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, SYSTEM_NAMESPACE, World};
use test_support::{Mode, poll_until, poll_until_true};

use crate::chart::{find_kind, render_objects};
use crate::gateways::patch_spec;
use crate::gitops::wait_for_health;
use crate::hostile_objects::LAST_SECOND;

const NODE: &str = "node-a";

/// Fetches an object without the metadata that the API server maintains.
fn fetch_content(world: &World, kind: Kind, name: &str) -> Option<Value> {
    let mut object = world.kube.get(kind, &world.namespace, name)?;
    object["metadata"] = json!({
        "labels": object["metadata"]["labels"],
        "ownerReferences": object["metadata"]["ownerReferences"],
    });
    Some(object)
}

#[test]
fn owned_objects_are_restored() {
    let world = World::ready_with_operator(
        "restored",
        Topology::default().without_northd(),
        &[NODE],
        &[],
    );
    let pod_edit = json!({"spec": {"template": {"spec": {"hostNetwork": false}}}});
    assert_restored(&world, ROLE_BINDING, "agent", json!({"subjects": []}));
    assert_restored(
        &world,
        CONFIG_MAP,
        "nodes",
        json!({"data": {NODE: "edited"}}),
    );
    assert_restored(&world, DAEMON_SET, "ovs", pod_edit.clone());
    assert_restored(&world, DAEMON_SET, "ovn-controller", pod_edit);

    // The agent has its permissions again.
    let edit = json!({"spec": {"encapType": "vxlan"}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, edit);
    world.node(NODE).wait_external_id("ovn-encap-type", "vxlan");
    world.wait_applied(NODE);

    // Last, because deleting it invalidates the agent's token.
    assert_restored(
        &world,
        SERVICE_ACCOUNT,
        "agent",
        json!({"automountServiceAccountToken": true}),
    );
}

/// Edits, unlabels, disowns and deletes an object, and waits for its restoration after each.
fn assert_restored(world: &World, kind: Kind, suffix: &str, edit: Value) {
    let name = format!("{}-{suffix}", world.chassis);
    let original = poll_until(&name, DEFAULT_TIMEOUT, || {
        fetch_content(world, kind, &name).ok_or("missing")
    });

    for patch in [
        Some(edit),
        Some(json!({"metadata": {"labels": null}})),
        Some(json!({"metadata": {"ownerReferences": null}})),
        None,
    ] {
        let what = format!("{} {name} to be restored after {patch:?}", kind.kind);
        match patch {
            Some(patch) => {
                world.kube.merge(kind, &world.namespace, &name, patch);
            }
            None => world.kube.delete(kind, &world.namespace, &name),
        }
        poll_until_true(&what, DEFAULT_TIMEOUT, || {
            fetch_content(world, kind, &name).as_ref() == Some(&original)
        });
    }
}

/// Sets the status of a DaemonSet that should have one pod, as the DaemonSet controller would.
fn set_scheduled_pods(world: &World, daemon_set: &str, scheduled: i32) {
    let status = json!({
        "desiredNumberScheduled": 1,
        "currentNumberScheduled": scheduled,
        "numberMisscheduled": 0,
        "numberReady": scheduled,
    });
    world
        .kube
        .merge_status(DAEMON_SET, &world.namespace, daemon_set, status);
}

#[test]
fn rejected_pods_are_reported() {
    let world = World::ready_with_operator(
        "quota",
        Topology::default().without_northd(),
        &["quota-a"],
        &[],
    );
    let name = format!("{}-ovs", world.chassis);
    let daemon_set = poll_until("the DaemonSet", DEFAULT_TIMEOUT, || {
        world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or("not found")
    });

    let now = Timestamp::now().to_string();
    let event = json!({
        "metadata": {"generateName": "drain-ovs."},
        "involvedObject": {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "name": name,
            "namespace": world.namespace,
            "uid": daemon_set["metadata"]["uid"],
        },
        "type": "Warning",
        "reason": "FailedCreate",
        "message": "Error creating: pods \"drain-ovs-\" is forbidden: \
                    exceeded quota: compute, requested: pods=1",
        "source": {"component": "daemonset-controller"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    world.kube.create(EVENT, &world.namespace, event);
    set_scheduled_pods(&world, &name, 0);

    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains("exceeded quota: compute"), "{message}");

    // The quota is raised and the pod is created.
    set_scheduled_pods(&world, &name, 1);
    world.wait_condition("MaintenanceReady", "True", "");
}

#[test]
fn unreadable_event_hides_no_other() {
    let node = "events-a";
    let world =
        World::ready_with_operator("events", Topology::default().without_northd(), &[node], &[]);
    let name = format!("{}-ovs", world.chassis);
    let set = poll_until("the DaemonSet", DEFAULT_TIMEOUT, || {
        world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or("not found")
    });
    let uid = &set["metadata"]["uid"];

    // The last one is not on the first page of the list.
    let kubelet = world.control_plane.kubelet(node);
    let mut events = vec![(LAST_SECOND, "forged"); 10];
    events.push(("2026-01-01T00:00:00Z", "exceeded quota"));
    for (index, (time, message)) in events.into_iter().enumerate() {
        let event = json!({
            "metadata": {"name": format!("event-{index:02}")},
            "involvedObject": {"kind": "DaemonSet", "namespace": world.namespace, "uid": uid},
            "reason": "FailedCreate",
            "message": message,
            "lastTimestamp": time,
        });
        kubelet.create(EVENT, &world.namespace, event);
    }
    set_scheduled_pods(&world, &name, 0);
    world.wait_condition_message("MaintenanceReady", "False", "", &["exceeded quota"]);
}

/// Creates the controller's Pod from the chart, with a pull secret and the pull policy `Never`.
/// The controller runs as a plain process here, and only reads this object.
fn create_controller_pod(world: &World, name: &str) {
    let objects = render_objects(&[
        "--namespace",
        SYSTEM_NAMESPACE,
        "--set",
        "imagePullSecrets[0].name=registry",
        "--set",
        "image.pullPolicy=Never",
    ]);
    let mut pod = find_kind(&objects, "Deployment")["spec"]["template"].clone();
    pod["metadata"]["name"] = json!(name);

    // A service mesh injects its proxy as the first container.
    let proxy = json!({
        "name": "proxy",
        "image": "mesh.example/proxy",
        "imagePullPolicy": "Always",
    });
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers.insert(0, proxy);
    world.kube.create(POD, SYSTEM_NAMESPACE, pod);
}

#[track_caller]
fn assert_pull_settings(pod_spec: &Value) {
    assert_eq!(pod_spec["imagePullSecrets"], json!([{"name": "registry"}]));
    for field in ["initContainers", "containers"] {
        for container in pod_spec[field].as_array().into_iter().flatten() {
            let name = &container["name"];
            assert_eq!(container["imagePullPolicy"], "Never", "{name}");
        }
    }
}

#[test]
fn pull_settings_reach_all_pods() {
    const CONTROLLER_POD: &str = "controller-of-private";
    let mut world = World::with_operator("private", Topology::default().without_northd());
    create_controller_pod(&world, CONTROLLER_POD);
    world.create_chassis(json!({"image": {"repository": "registry.example/ovn", "tag": "v1"}}));
    world.add_node(NODE, true, true);
    world.start_controller(
        &["--job-deadline-seconds", "3"],
        &[("POD_NAME", CONTROLLER_POD)],
    );
    world.start_agent(NODE);
    world.wait_applied(NODE);

    for suffix in ["ovs", "ovn-controller"] {
        let name = format!("{}-{suffix}", world.chassis);
        let daemon_set = poll_until("the DaemonSet", DEFAULT_TIMEOUT, || {
            world
                .kube
                .get(DAEMON_SET, &world.namespace, &name)
                .ok_or("missing")
        });
        assert_pull_settings(&daemon_set["spec"]["template"]["spec"]);
    }

    // A failed Job gets a pod that prints the cause.
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    let job = world.wait_job("evacuate", NODE, "Failed");

    let uid = job["metadata"]["uid"].as_str().unwrap();
    let selector = format!("batch.kubernetes.io/controller-uid={uid}");
    let pods = world.kube.list(POD, &world.namespace, &selector);
    assert_eq!(pods.len(), 1);
    assert_pull_settings(&pods[0]["spec"]);
}

#[test]
fn chassis_without_its_operator_has_failed() {
    let mut world = World::with_operator("kstatus-stalled", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.mode = Mode::Sidecar;
    world.start_controller(&[], &[]);
    wait_for_health(&world, "Failed");

    patch_spec(&world, json!({"drain": {"lastGateway": "Block"}}));
    wait_for_health(&world, "Failed");

    world.mode = Mode::Operator;
    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    world.start_controller(&[], &[]);
    wait_for_health(&world, "Current");
}
