//! What a user provides in sidecar mode: permissions, pods and the settings of the nodes. The
//! permissions are those of the example in `manifests/sidecar`.

use kube::core::WatchEvent;
use serde_json::{Value, json};

use crate::daemon::DaemonCommand;
use crate::kube_api::{JSON, KubeApi, NODE, POD, ROLE, ROLE_BINDING, SERVICE_ACCOUNT};
use crate::kubelet::{Component, POD_IMAGE};
use crate::node::SimNode;
use crate::world::{CLIENT_SECRET, LOG_FILTER, OWNER_LABEL, World, hash8};
use crate::{binaries, repository_root};

/// Returns the contents of a file of the example.
pub fn read_example(file: &str) -> String {
    let path = repository_root().join("manifests/sidecar").join(file);
    std::fs::read_to_string(path).expect("failed to read the example")
}

/// Differs even between nodes whose Job names collide.
fn short_name(node: &str) -> String {
    hash8(&format!("node {node}"))
}

/// Returns the name of the pod with a node's daemons and agent.
pub fn pod_name(node: &str) -> String {
    format!("chassis-{}", short_name(node))
}

/// Returns the system-id that a node is configured with. It differs from the name of the node, so
/// that a test fails if the two are confused.
pub fn system_id(node: &str) -> String {
    format!("id-{}", short_name(node))
}

/// Returns the manifest of the pod with a node's daemons and agent.
pub fn pod_manifest(node: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": pod_name(node), "labels": {"app": "chassis"}},
        "spec": {
            "nodeName": node,
            "serviceAccountName": "chassis",
            "containers": [{"name": "ovn-controller", "image": POD_IMAGE}],
        },
    })
}

/// Creates the ServiceAccount of the pods, and lets the controller read its client certificate and
/// log why a Job failed.
pub fn grant_permissions(kube: &KubeApi, namespace: &str) {
    for file in [
        "agent-rbac.yaml",
        "optional/job-log-rbac.yaml",
        "secret-rbac.yaml",
    ] {
        let yaml = read_example(file)
            .replace("namespace: openstack", &format!("namespace: {namespace}"))
            .replace("[ovn-client]", &format!("[{CLIENT_SECRET}]"));
        let objects: Vec<Value> = serde_saphyr::from_multiple(&yaml).expect("invalid YAML");
        for object in objects {
            let mut kinds = [SERVICE_ACCOUNT, ROLE, ROLE_BINDING].into_iter();
            let kind = kinds.find(|kind| object["kind"] == kind.kind);
            let kind = kind.expect("the example has an unexpected kind");
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            kube.delete(kind, namespace, name);
            kube.create(kind, namespace, object);
        }
    }
}

/// Deletes the pod of each node that is deleted or loses the owner label, as a DaemonSet that
/// selects on this label would.
///
/// It runs no hooks. A test of those calls [`World::keep_pods`], and stops the pod itself.
pub(crate) fn collect_pods(kube: KubeApi, namespace: String) -> Component {
    // The watch reports a Node that stops matching its selector as deleted.
    let uri = format!("{}?watch=1&labelSelector={OWNER_LABEL}", NODE.path("", ""));
    Component::start(kube, uri, move |kube, event| {
        let namespace = namespace.clone();
        async move {
            let WatchEvent::Deleted(node) = event else {
                return;
            };
            let name = pod_name(node["metadata"]["name"].as_str().unwrap_or_default());
            let options = json!({"gracePeriodSeconds": 0});
            let path = POD.path(&namespace, &name);
            // The node may have no pod.
            let _ = kube.send("DELETE", &path, JSON, Some(&options)).await;
        }
    })
}

impl World {
    /// Writes the settings that the script of `ovn-controller` would, except the bridge mappings.
    pub fn configure_node(&self, node: &SimNode) {
        node.set_external_ids(&[
            ("system-id", &system_id(&node.name)),
            ("hostname", &node.name),
            ("ovn-remote", &self.central.southbound.addresses()),
            ("ovn-encap-type", "geneve"),
            ("ovn-encap-ip", &node.encap_ip),
        ]);
    }

    /// Returns the node's pod. If it has none, creates one that is ready.
    pub fn ensure_pod(&self, node: &str) -> Value {
        let name = pod_name(node);
        if let Some(pod) = self.kube.get(POD, &self.namespace, &name) {
            return pod;
        }
        let pod = self.kube.create(POD, &self.namespace, pod_manifest(node));
        self.set_pod_status(&name, "True", json!({"running": {}}));
        pod
    }

    /// Leaves it to the test to delete the pod of a node that leaves.
    pub fn keep_pods(&mut self) {
        self.pod_collector = None;
    }

    /// Returns the preStop hook of a daemon's container.
    pub fn pre_stop(&self, node: &str, daemon: &str) -> DaemonCommand {
        let node = self.node(node);
        let name = format!("{daemon}-hook");
        DaemonCommand::new(&name, binaries::ovn_chassis(), &node.dir)
            .args(["hook", "pre-stop", daemon])
            .path_env("OVS_RUNDIR", &node.ovs_rundir)
            .path_env("OVN_RUNDIR", &node.ovn_rundir)
            .path_env("OVN_CHASSIS_RUN_DIR", &node.run_dir)
            .env("RUST_LOG", LOG_FILTER)
    }
}
