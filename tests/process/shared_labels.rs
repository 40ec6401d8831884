//! `ovn-chassis drain` on nodes whose labels also place other workloads.

use ovn_chassis_api::names::OWNER_LABEL;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{DAEMON_SET, NAMESPACE, NODE, POD, SERVICE_ACCOUNT};
use test_support::sidecar::pod_name;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until_true, repository_root};

use crate::cli::{assert_command, assert_exit, spawn_in_namespace};

fn gateway_world(node: &str) -> World {
    World::ready(node, Topology::default().without_northd(), &[node], &[node])
}

fn has_label(world: &World, node: &str, label: &str) -> bool {
    world.kube.get(NODE, "", node).unwrap()["metadata"]["labels"][label].is_string()
}

fn containers() -> Value {
    json!([{"name": "main", "image": "none.example/pod"}])
}

/// Creates a pod of `owner` on the node.
fn create_pod(world: &World, node: &str, owner: &Value, node_selector: &Value) {
    let metadata = &owner["metadata"];
    let reference = json!({
        "apiVersion": "apps/v1",
        "kind": owner["kind"],
        "name": metadata["name"],
        "uid": metadata["uid"],
        "controller": true,
    });
    let pod = json!({
        "metadata": {
            "generateName": "pod-",
            "labels": owner["spec"]["template"]["metadata"]["labels"],
            "ownerReferences": [reference],
        },
        "spec": {"nodeName": node, "nodeSelector": node_selector, "containers": containers()},
    });
    world
        .kube
        .create(POD, metadata["namespace"].as_str().unwrap(), pod);
}

fn run_database(world: &World, node: &str, label: &str) {
    let metadata = json!({"name": "database", "namespace": world.namespace, "uid": "1"});
    let owner = json!({"kind": "StatefulSet", "metadata": metadata});
    create_pod(world, node, &owner, &json!({label: "true"}));
}

/// Creates a DaemonSet and its pod. As in a real cluster, the pod lacks the template's affinity.
fn run_daemon_set(world: &World, node: &str, namespace: &str, name: &str, mut spec: Value) {
    spec["containers"] = containers();
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let daemon_set = json!({
        "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    });
    let owner = world.kube.create(DAEMON_SET, namespace, daemon_set);
    create_pod(world, node, &owner, &spec["nodeSelector"]);
}

fn requiring(label: &str) -> Value {
    let terms = json!([{"matchExpressions": [{"key": label, "operator": "Exists"}]}]);
    let affinity =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
    json!({"affinity": {"nodeAffinity": affinity}})
}

#[test]
fn other_workloads_need_their_own_confirmation() {
    let node = "shared-a";
    let mut world = gateway_world(node);
    world
        .kube
        .create(NAMESPACE, "", json!({"metadata": {"name": "edge"}}));
    world.kube.create(
        SERVICE_ACCOUNT,
        "edge",
        json!({"metadata": {"name": "default"}}),
    );
    run_daemon_set(&world, node, "edge", "ingress", requiring(GATEWAY_LABEL));
    run_daemon_set(&world, node, "edge", "logs", requiring(OWNER_LABEL));
    run_database(&world, node, GATEWAY_LABEL);

    let database = format!("StatefulSet {}/database", world.namespace);
    let expected = [
        "DaemonSet edge/ingress",
        "DaemonSet edge/logs",
        &database,
        GATEWAY_LABEL,
        "--allow-shared-labels",
    ];
    assert_command(&world, "drain shared-a --dry-run", 0, &expected);
    assert_command(&world, "drain shared-a", 3, &expected);
    assert_command(&world, "drain shared-a --force", 3, &expected);
    let output = assert_command(&world, "drain shared-a --gateway-only", 3, &[&database]);
    assert!(!output.contains("edge/logs"), "{output}");

    world.stop_agent(node);
    world.merge_node_status(node, json!({"workloads": 2}));
    let confirmed = "drain shared-a --allow-shared-labels";
    assert_command(&world, confirmed, 3, &["2 virtual machines"]);
    assert!(has_label(&world, node, GATEWAY_LABEL));

    world.merge_node_status(node, json!({"workloads": 0}));
    world.start_agent(node);
    assert_command(
        &world,
        confirmed,
        0,
        &["Warning: ", &database, "node/shared-a drained"],
    );
}

#[test]
fn daemons_and_agents_need_no_confirmation() {
    let node = "beside-a";
    let world = gateway_world(node);
    run_database(&world, "another-node", CHASSIS_LABEL);

    for file in [
        "tests/e2e/openstack-helm-pods.yaml",
        "manifests/sidecar/daemonset.yaml",
    ] {
        let yaml = std::fs::read_to_string(repository_root().join(file)).unwrap();
        for document in yaml.split("\n---\n") {
            let daemon_set: Value = serde_saphyr::from_str(document).unwrap();
            let name = daemon_set["metadata"]["name"].as_str().unwrap();
            let volumes = &daemon_set["spec"]["template"]["spec"]["volumes"];
            let spec = json!({"nodeSelector": {GATEWAY_LABEL: "true"}, "volumes": volumes});
            run_daemon_set(&world, node, &world.namespace, name, spec);
        }
    }

    let expected = ["/openvswitch as part of the chassis"];
    let output = assert_command(&world, "drain beside-a --dry-run", 0, &expected);
    assert!(!output.contains("--allow-shared-labels"), "{output}");
    assert_command(&world, "drain beside-a --gateway-only", 0, &["evacuated"]);
}

#[test]
fn each_node_is_checked_again_before_its_drain() {
    let nodes = ["again-a", "again-b"];
    let mut world = World::ready("again", Topology::default().without_northd(), &nodes, &[]);
    // The drain of the first node waits for its pod.
    world.keep_pods();
    let drain = spawn_in_namespace(&world, "drain again-a again-b");
    poll_until_true("the drain to start", DEFAULT_TIMEOUT, || {
        !has_label(&world, "again-a", CHASSIS_LABEL)
    });

    run_database(&world, "again-b", CHASSIS_LABEL);
    world.force_delete_pod(&pod_name("again-a"));
    assert_exit(
        drain,
        3,
        &[
            "node/again-a drained",
            "node/again-b unchanged",
            "/database",
        ],
    );
    assert!(has_label(&world, "again-b", CHASSIS_LABEL));
}

#[test]
fn missing_permission_needs_the_confirmation() {
    let world = gateway_world("limited-a");
    for command in [
        "create clusterrole drainer --verb=get,patch --resource=nodes",
        "create clusterrolebinding drainer --clusterrole=drainer --user=drainer",
        "create clusterrolebinding drainer-view --clusterrole=ovn-chassis-view --user=drainer",
    ] {
        let arguments: Vec<_> = command.split(' ').collect();
        world.control_plane.kubectl(&arguments).unwrap();
    }
    poll_until_true("the bindings to take effect", DEFAULT_TIMEOUT, || {
        let arguments = ["get", "ovnchassis", "-A", "--as=drainer"];
        world.control_plane.kubectl(&arguments).is_ok()
    });
    let kubeconfig = world.dir.join("drainer.kubeconfig");
    world
        .control_plane
        .kubeconfig_as(&kubeconfig, "drainer", &[]);
    let drain = format!("drain limited-a --kubeconfig {}", kubeconfig.display());

    let expected = ["cannot list daemonsets", "--allow-shared-labels"];
    assert_command(&world, &format!("{drain} --dry-run"), 0, &expected);
    assert_command(&world, &drain, 3, &expected);
    assert!(has_label(&world, "limited-a", GATEWAY_LABEL));

    let expected = ["Warning: other workloads may select", "limited-a drained"];
    assert_command(
        &world,
        &format!("{drain} --allow-shared-labels"),
        0,
        &expected,
    );
    // No label is left to remove.
    assert_command(&world, &drain, 0, &["already drained"]);
}
