//! How the status reports pods that cannot start or are no longer ready.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{self, POD};
use test_support::poll_until;
use test_support::sidecar::{pod_manifest, pod_name};
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::cli::{assert_command, assert_exit, spawn_in_namespace};

fn set_ready_condition(world: &World, pod: &str, status: &str, since: &str) {
    let condition = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
    let patch = json!({"conditions": [condition]});
    world.kube.merge_status(POD, &world.namespace, pod, patch);
}

/// Waits until the `OVSReady` condition of the OVNChassis satisfies `predicate`.
#[track_caller]
fn wait_for_ovs_ready(world: &World, predicate: impl Fn(&str) -> bool) {
    poll_until("the OVSReady condition to change", DEFAULT_TIMEOUT, || {
        let text = kube_api::format_condition(&world.chassis_object(), "OVSReady");
        if predicate(&text) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn image_pull_failure_is_reported() {
    let node = "pull-a";
    let world = World::ready("pull", Topology::default().without_northd(), &[node], &[]);
    let pod = pod_name(node);

    let state = json!({"waiting": {"reason": "ImagePullBackOff"}});
    world.set_pod_status(&pod, "False", state);
    let fragments = ["pull-a: ", &pod, "none.example/pod", "cannot be pulled"];
    world.wait_condition_message("MaintenanceReady", "False", "MaintenanceError", &fragments);

    world.force_delete_pod(&pod);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn unready_pod_overrides_stale_status() {
    let node = "silent-a";
    let mut world = World::ready("silent", Topology::default().without_northd(), &[node], &[]);
    let pod = pod_name(node);

    // The agent's last report is that the node is healthy.
    world.stop_agent(node);
    let status = json!({"conditions": [{
        "type": "OVSReady",
        "status": "True",
        "reason": "Test",
        "message": "",
        "lastTransitionTime": "2001-01-01T00:00:00Z",
    }]});
    world.merge_node_status(node, status);

    // The node lifecycle controller does this to the pods of an unreachable kubelet.
    let since = "2001-02-03T04:05:06Z";
    set_ready_condition(&world, &pod, "False", since);
    let message = format!("{node}: pod {pod} has not been ready since {since}");
    wait_for_ovs_ready(&world, |text| text.contains(&message));

    set_ready_condition(&world, &pod, "True", "2001-02-03T05:05:06Z");
    wait_for_ovs_ready(&world, |text| !text.contains(&message));
}

/// The kubelet's probe follows the agent's report, and `status` considers both.
#[test]
fn undrain_waits_for_the_pod() {
    let node = "probed-a";
    let mut world = World::ready("probed", Topology::default().without_northd(), &[node], &[]);
    let pod = pod_name(node);
    world.wait_applied(node);
    world.make_healthy(node);
    assert_command(&world, "undrain probed-a", 0, &["undrained"]);

    set_ready_condition(&world, &pod, "False", "2001-02-03T04:05:06Z");
    let undrain = spawn_in_namespace(&world, "undrain probed-a");
    let cause = format!("pod {pod} has not been ready");
    assert_command(&world, "undrain probed-a --timeout 3s", 124, &[&cause]);

    set_ready_condition(&world, &pod, "True", "2001-02-03T05:05:06Z");
    assert_exit(undrain, 0, &["undrained"]);
    assert_command(&world, "status", 0, &[]);
}

#[test]
fn unschedulable_pod_is_reported() {
    let node = "full-a";
    let mut world = World::new("full", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.create_node_object(node, true, false);
    world.start_controller(&[], &[]);

    add_unschedulable_pod(&world, node, &pod_manifest(node)["metadata"]["labels"]);
    let fragments = [node, "Unschedulable: Too many pods"];
    world.wait_condition_message("OVSReady", "False", "DaemonSetError", &fragments);
}

pub fn add_unschedulable_pod(world: &World, node: &str, labels: &Value) {
    // An unschedulable pod has no nodeName, so only its affinity identifies the node.
    let term =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let pending = json!({
        "metadata": {"name": "pending", "labels": labels},
        "spec": {
            "containers": [{"name": "main", "image": "none.example/pod"}],
            "affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]},
            }},
        },
    });
    world.kube.create(POD, &world.namespace, pending);
    let condition = json!({"type": "PodScheduled", "status": "False", "message": "Too many pods"});
    world.kube.merge_status(
        POD,
        &world.namespace,
        "pending",
        json!({"conditions": [condition]}),
    );
}
