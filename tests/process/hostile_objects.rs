//! No object that a tenant, a kubelet or an agent can write stops, exhausts or misleads the
//! controller or the CLI. Neither does a value that only a later release understands.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, CRD, JOB, KubeApi, NAMESPACE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, POD,
    SERVICE_ACCOUNT,
};
use test_support::logs::wait_for_count;
use test_support::sidecar::{pod_manifest, pod_name};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::cli::{assert_command, assert_exit, spawn, spawn_in_namespace, wait_for_output};
use crate::cordon::wait_for_phase;
use crate::failover::{gateways, report};
use crate::gateways::{bind_port, has_gateway_flag, patch_spec};
use crate::make_before_break::wait_lowered;
use crate::monitoring::scrape;

/// Kubernetes accepts this time, and the library that decodes timestamps does not.
pub const LAST_SECOND: &str = "9999-12-31T23:59:59Z";

/// The labels of the selected pods, and of the controller's objects.
fn our_labels(world: &World) -> Value {
    json!({
        "app": "chassis",
        "app.kubernetes.io/name": "ovn-chassis",
        "app.kubernetes.io/instance": world.chassis,
        "app.kubernetes.io/managed-by": "ovn-chassis-controller",
    })
}

fn pod_spec(node: &str) -> Value {
    json!({
        "nodeName": node,
        "restartPolicy": "Never",
        "containers": [{"name": "main", "image": "none.example/pod"}],
    })
}

/// The status of a pod that would make its node count as powered off.
fn long_unready() -> Value {
    let since = "2020-01-01T00:00:00Z";
    json!({"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": since}]})
}

/// Restarts the controller. Then `active` loses its uplink, and `leaving` is drained.
fn assert_failover_and_drain(world: &mut World, active: &str, successor: &str, leaving: &str) {
    world.keep_pods();
    world.restart_controller();

    report(world, active, &["physnet1"]);
    wait_lowered(world, &world.recorded_system_id(active));
    bind_port(world, "lr0-p0", &world.recorded_system_id(successor));

    let id = world.recorded_system_id(leaving);
    // Its agent does not respond, so both labels have to go at once. The CLI then only waits.
    let labels = [CHASSIS_LABEL, GATEWAY_LABEL].map(|label| format!("{label}-"));
    let command = ["label", "node", leaving, &labels[0], &labels[1]];
    world.control_plane.kubectl(&command).unwrap();
    let drain = spawn_in_namespace(world, &format!("drain {leaving} --timeout 1m"));
    wait_for_phase(world, leaving, "Stopping");
    world.force_delete_pod(&pod_name(leaving));
    assert_exit(drain, 0, &[]);
    world.wait_removed(leaving);
    assert!(!world.central.chassis_names().contains(&id));
}

#[test]
fn tenant_objects_cost_nothing() {
    const CONFIG_MAPS: usize = 60;
    const PADDING_KB: usize = 900;
    let (mut world, _) = gateways("tenant", ["tenant-a", "tenant-b", "tenant-c"]);
    let kube = world.kube.clone();
    let tenant = format!("{}-tenant", world.namespace);
    kube.create(NAMESPACE, "", json!({"metadata": {"name": tenant}}));
    let account = json!({"metadata": {"name": "default"}});
    kube.create(SERVICE_ACCOUNT, &tenant, account);
    let before = world.controllers[0].memory_kb("VmHWM");

    let metadata = json!({"generateName": "hostile-", "labels": our_labels(&world)});
    let template = json!({"metadata": {"creationTimestamp": LAST_SECOND}, "spec": pod_spec("a")});
    let job = json!({"metadata": metadata, "spec": {"suspend": true, "template": template}});
    kube.create(JOB, &tenant, job);

    let pod = json!({"metadata": metadata, "spec": pod_spec("tenant-b")});
    let pod = kube.create(POD, &tenant, pod);
    let pod = pod["metadata"]["name"].as_str().unwrap();
    kube.merge_status(POD, &tenant, pod, long_unready());

    let data = json!({"padding": "x".repeat(PADDING_KB << 10)});
    for _ in 0..CONFIG_MAPS {
        let map = json!({"metadata": metadata, "data": data});
        kube.create(CONFIG_MAP, &tenant, map);
    }

    // Without `-n`, the CLI looks at all namespaces.
    let (_, status) = wait_for_output(spawn(&world, "status"));
    assert!(status.contains("tenant-b"), "{status}");
    assert!(!status.contains(pod), "{status}");

    assert_failover_and_drain(&mut world, "tenant-a", "tenant-b", "tenant-c");
    world.wait_condition("ObjectsReadable", "True", "AllReadable");
    let growth = world.controllers[0]
        .memory_kb("VmHWM")
        .saturating_sub(before);
    assert!(
        growth < CONFIG_MAPS * PADDING_KB / 4,
        "grew by {growth} KiB"
    );
}

/// Writes to the Node what no client of a kubelet expects.
fn corrupt_node(kubelet: &KubeApi, node: &str) {
    let address = json!({"type": "Hostname", "address": "x".repeat(300_000)});
    let status = json!({
        "addresses": [address],
        "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": LAST_SECOND}],
        "nodeInfo": {"systemUUID": "1".repeat(50_000)},
    });
    kubelet.merge_status(NODE, "", node, status);

    let nested = (0..200).fold(json!({}), |inner, _| json!({"f:spec": inner}));
    let entry = json!({
        "manager": "hostile",
        "operation": "Update",
        "apiVersion": "v1",
        "time": LAST_SECOND,
        "fieldsType": "FieldsV1",
        "fieldsV1": nested,
    });
    let patch = json!({"metadata": {"managedFields": [entry]}});
    // This client cannot decode the response.
    let error = kubelet.try_merge(NODE, "", node, "", &patch).unwrap_err();
    assert!(error.message.contains("recursion limit"), "{error}");
}

#[test]
fn compromised_node_harms_no_other() {
    let node = "rogue-c";
    let (mut world, _) = gateways("rogue", ["rogue-a", "rogue-b", node]);
    // The pool could not list the Nodes to delete them.
    world.control_plane.discard_on_drop = true;
    let namespace = world.namespace.clone();
    let kubelet = world.control_plane.kubelet(node);
    let uid = world.kube.get(NODE, "", node).unwrap()["metadata"]["uid"].clone();
    let chassis_node_uid = world.chassis_node(node).unwrap()["metadata"]["uid"].clone();

    // A drain would wait forever for this pod to terminate.
    let mirror = json!({
        "metadata": {
            "name": "mirror",
            "labels": our_labels(&world),
            "annotations": {"kubernetes.io/config.mirror": "x"},
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid, "controller": true},
            ],
        },
        "spec": pod_spec(node),
    });
    kubelet.create(POD, &namespace, mirror);

    let pod = pod_name(node);
    let ready = json!({"type": "Ready", "status": "True", "lastProbeTime": LAST_SECOND});
    let container = json!({"name": "main", "ready": true, "restartCount": 0});
    let status = json!({"conditions": [ready], "containerStatuses": vec![container; 5000]});
    let patch = json!({"metadata": {"finalizers": ["example.com/stay"]}, "status": status});
    kubelet
        .try_merge(POD, &namespace, &pod, "status", &patch)
        .unwrap();

    corrupt_node(&kubelet, node);

    let agent = KubeApi::from_kubeconfig(&world.node(node).dir.join("agent.kubeconfig"));
    let mut conditions = world.chassis_node(node).unwrap()["status"]["conditions"].clone();
    conditions[0]["lastTransitionTime"] = json!(LAST_SECOND);
    let status = json!({"conditions": conditions, "versions": {"ovs": "\u{1b}[2J\nforged"}});
    agent.merge_status(OVN_CHASSIS_NODE, &namespace, node, status);

    world.restart_controller();
    let objects = [
        &format!("OVNChassisNode {namespace}/{node} (status.conditions: "),
        &format!("Node {node} (status.addresses: larger than 64 KiB; status.conditions: "),
        &format!("Pod {namespace}/{pod} (status.conditions: "),
        "status.containerStatuses: larger than 64 KiB",
    ];
    world.wait_condition_message("ObjectsReadable", "False", "UnreadableFields", &objects);
    assert_command(&world, "status", 1, &objects);
    assert_command(&world, "status -o wide", 1, &[" [2J forged"]);
    let samples = scrape(&world);
    for kind in ["Node", "OVNChassisNode", "Pod"] {
        assert_eq!(
            samples[&format!("unreadable_objects{{kind=\"{kind}\"}}")],
            1.0
        );
        let line = format!("unreadable fields kind={kind} ");
        wait_for_count(&line, 1, || world.controllers[0].log());
    }

    // Neither the Node nor the OVNChassisNode looks deleted.
    world.wait_reconciled();
    let chassis_node = world.chassis_node(node).unwrap();
    assert_eq!(chassis_node["metadata"]["uid"], chassis_node_uid);
    assert_eq!(chassis_node["spec"]["role"], "Gateway");
    assert_eq!(chassis_node["spec"]["machine"], Value::Null);

    // The pod's finalizer will keep it from being deleted.
    assert_failover_and_drain(&mut world, "rogue-a", "rogue-b", node);
}

#[test]
fn hoarded_pods_take_bounded_memory() {
    const PODS: usize = 60;
    /// JSON escapes `<` with six bytes.
    const POD_KB: usize = 6 * 100;
    let (mut world, _) = gateways("hoard", ["hoard-a", "hoard-b"]);
    let before = world.controllers[0].memory_kb("VmHWM");
    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    world.force_delete_pod(&pod_name("hoard-b"));

    // The DaemonSet replaces each pod that the kubelet deletes and never confirms as gone.
    let kubelet = world.control_plane.kubelet("hoard-b");
    let status = json!({"message": "<".repeat((POD_KB / 6) << 10)});
    for index in 0..PODS {
        let pod = format!("hoarded-{index}");
        let mut manifest = pod_manifest("hoard-b");
        manifest["metadata"]["name"] = json!(pod);
        world.kube.create(POD, &world.namespace, manifest);
        kubelet.delete(POD, &world.namespace, &pod);
        kubelet.merge_status(POD, &world.namespace, &pod, status.clone());
    }

    world.controllers[0].respawn();
    world.wait_condition("ObjectsReadable", "False", "UnreadableFields");
    assert_eq!(scrape(&world)[r#"unreadable_objects{kind="Pod"}"#], 16.0);
    let growth = world.controllers[0]
        .memory_kb("VmHWM")
        .saturating_sub(before);
    assert!(growth < PODS * POD_KB, "grew by {growth} KiB");
}

fn remove_enums(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            members.remove("enum");
            members.values_mut().for_each(remove_enums);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_enums),
        _ => {}
    }
}

/// Lets an OVNChassis have any enum value, as the CRD of a later release might.
fn install_later_crd(world: &mut World) {
    world.control_plane.discard_on_drop = true;
    let name = "ovnchassis.ovn.openstack.c5c3.io";
    let mut spec = world.kube.get(CRD, "", name).unwrap()["spec"].take();
    remove_enums(&mut spec);
    world.kube.merge(CRD, "", name, json!({"spec": spec}));
}

#[test]
fn values_of_a_later_release_stop_nothing_else() {
    let node = "later-a";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("later", topology, &[node], &[node]);
    world.wait_gateway(node);
    let uid = world.chassis_node(node).unwrap()["metadata"]["uid"].clone();
    install_later_crd(&mut world);

    // The later controller writes its values. The agent changes nothing, and says why.
    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    let namespace = world.namespace.clone();
    let spec = json!({"spec": {"role": "Later", "encapType": "later", "gatewayFlag": true}});
    world.kube.merge(OVN_CHASSIS_NODE, &namespace, node, spec);
    let status = json!({"lifecycle": {"phase": "Later"}});
    world
        .kube
        .merge_status(OVN_CHASSIS_NODE, &namespace, node, status);
    poll_until_true("the agent to report the field", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node(node).unwrap()["status"].to_string();
        status.contains("cannot read spec.encapType: unknown variant `later`")
    });
    assert!(has_gateway_flag(&world, node));

    // After a rollback, the controller takes its fields back.
    world.controllers[0].respawn();
    poll_until_true("the node to be active", DEFAULT_TIMEOUT, || {
        world.chassis_node(node).unwrap()["status"]["lifecycle"]["phase"] == "Active"
    });
    world.wait_gateway(node);
    assert_eq!(world.chassis_node(node).unwrap()["metadata"]["uid"], uid);
    assert!(world.job("evacuate", node).is_none());

    // It does not guess what a user meant.
    let spec = json!({"spec": {"deletionPolicy": "Later"}});
    poll_until("the new CRD to be served", DEFAULT_TIMEOUT, || {
        let kube = &world.kube;
        kube.try_merge(OVN_CHASSIS, &namespace, &world.chassis, "", &spec)
    });
    let field = "spec.deletionPolicy";
    world.wait_condition_message("SpecAccepted", "False", "UnreadableSpec", &[field]);
    world.wait_condition("Ready", "False", "NotAllReady");
    assert_command(&world, &format!("drain {node}"), 1, &["UnreadableSpec"]);
    patch_spec(&world, json!({"deletionPolicy": "Orphan"}));
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
}

fn condition(type_: &str, reason: &str, message: &str) -> Value {
    json!({
        "type": type_,
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

#[test]
fn oversized_status_is_rejected() {
    let node = "oversized-a";
    let world = World::ready(
        "oversized",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    let long = "x".repeat(400_000);
    let many: Vec<_> = (0..5000)
        .map(|index| condition(&format!("T{index}"), "R", ""))
        .collect();

    for status in [
        json!({"observed": {"systemID": long}}),
        json!({"observed": {"hostname": long}}),
        json!({"observed": {"cmsOptions": long}}),
        json!({"observed": {"bridgeMappings": long}}),
        json!({"versions": {"ovs": long}}),
        json!({"appliedHash": long}),
        json!({"reportedBy": long}),
        json!({"conditions": [condition("Applied", "Applied", &long)]}),
        json!({"conditions": [condition("Applied", &long, "")]}),
        json!({"conditions": many}),
    ] {
        let patch = json!({"status": status});
        let result =
            world
                .kube
                .try_merge(OVN_CHASSIS_NODE, &world.namespace, node, "status", &patch);
        let error = result.expect_err("the API server accepted an oversized status");
        assert_eq!(error.code, 422, "{:.300}", error.message);
    }
}
