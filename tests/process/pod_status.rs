//! What an OVNChassis says of pods: which one cannot start and holds a roll up, and which nodes are not heard of any more.
use serde_json::json;

use test_support::central::Shape;
use test_support::kube_api::{self, EVENT, OVN_CHASSIS_NODE, POD};
use test_support::until;
use test_support::world::{SOON, World};

#[test]
fn an_image_that_cannot_be_pulled_is_named_until_its_pod_is_gone() {
    let world = World::ready(
        "cannot-start",
        Shape::default().without_northd(),
        &["cannot-start-a"],
        &[],
    );
    world.add_daemon_pod("cannot-start-a", "ovs");
    let standby = world.add_standby_pod("cannot-start-a", "ovs");
    world.kubelet_says(
        &standby,
        "False",
        json!({"waiting": {"reason": "ImagePullBackOff"}}),
    );
    world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    until("the condition to name node, pod and image", SOON, || {
        let object = world.chassis_object();
        let message = kube_api::condition(&object, "MaintenanceReady")
            .cloned()
            .unwrap_or_default()["message"]
            .to_string();
        let words = [
            "cannot-start-a: ",
            &standby,
            "none.example/pod",
            "spec.image",
        ];
        if words.iter().all(|word| message.contains(word)) {
            Ok(())
        } else {
            Err(message)
        }
    });

    world.end_pod(&standby);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn a_node_whose_pod_is_not_ready_any_more_does_not_keep_its_last_words() {
    const NODE: &str = "silent-a";
    let mut world = World::ready("silent", Shape::default().without_northd(), &[NODE], &[]);
    let pod = world.add_daemon_pod(NODE, "ovs");
    // The last that was heard of it: all is well.
    world.node_mut(NODE).agent.as_mut().unwrap().kill();
    let well = json!({"type": "OVSReady", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2001-01-01T00:00:00Z"});
    world.kube.merge_status(
        OVN_CHASSIS_NODE,
        &world.namespace,
        NODE,
        json!({"conditions": [well]}),
    );
    let ready = |status: &str, since: &str| {
        let condition = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
        world.kube.merge_status(
            POD,
            &world.namespace,
            &pod,
            json!({"conditions": [condition]}),
        );
    };
    let says = |wanted: bool| {
        until("the condition", SOON, || {
            let shown = kube_api::show_condition(&world.chassis_object(), "OVSReady");
            let named = shown.contains(&format!(
                "{NODE}: pod {pod} has not been ready since 2001-02-03T04:05:06Z"
            ));
            if named == wanted { Ok(()) } else { Err(shown) }
        });
    };
    // As Kubernetes says of the pods of a kubelet that it has not heard of.
    ready("False", "2001-02-03T04:05:06Z");
    says(true);
    ready("True", "2001-02-03T05:05:06Z");
    says(false);
}

#[track_caller]
fn wait_node_message(world: &World, node: &str, expected: &str) {
    until("the node's message", SOON, || {
        let chassis_node = world.chassis_node(node).unwrap_or_default();
        let message = chassis_node["status"]["drain"]["message"].to_string();
        message.contains(expected).then_some(()).ok_or(message)
    });
}

#[test]
fn start_failures_are_reported_on_the_node() {
    let node = "mount-a";
    let mut world = World::new("mount", Shape::default().without_northd());
    world.create_chassis(json!({}));
    world.create_node_object(node, true, false);
    world.start_controller(&[], &[]);

    let name = world.add_pod(
        node,
        "ovs",
        "False",
        json!({"waiting": {"reason": "PodInitializing"}}),
    );
    let pod = world.kube.get(POD, &world.namespace, &name).unwrap();
    let metadata = &pod["metadata"];
    let event = json!({
        "metadata": {"generateName": "mount."},
        "involvedObject": {"kind": "Pod", "namespace": world.namespace, "uid": metadata["uid"]},
        "type": "Warning",
        "reason": "FailedMount",
        "message": "read-only file system",
        "lastTimestamp": metadata["creationTimestamp"],
    });
    world.kube.create(EVENT, &world.namespace, event);
    let cause = "FailedMount: read-only file system";
    wait_node_message(&world, node, cause);
    world.wait_said("OVSReady", "False", "DaemonSetError", &[node, &name, cause]);

    // The Event outlives the failure.
    world.kubelet_says(&name, "True", json!({"running": {}}));
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");

    // Only its affinity says which node an unschedulable pod is for.
    let term =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let pending = json!({
        "metadata": {"name": "pending", "labels": metadata["labels"]},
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
    wait_node_message(&world, node, "Unschedulable: Too many pods");
}
