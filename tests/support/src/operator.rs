//! Worlds with the operator. They stand in for the scheduler and the DaemonSet controller.

use serde_json::{Value, json};

use crate::central::Topology;
use crate::kube_api::{DAEMON_SET, JSON, Kind, POD, SERVICE_ACCOUNT};
use crate::kubelet::POD_IMAGE;
use crate::world::{DEFAULT_TIMEOUT, World};
use crate::{Mode, poll_until, poll_until_true};

const TEMPLATE_HASH: &str = "ovn.openstack.c5c3.io/template-hash";

/// The old pod and its replacement, by name.
pub struct PodReplacement {
    pub old: String,
    pub new: String,
}

impl World {
    /// Like [`Self::new`], with the operator and its permissions.
    pub fn with_operator(test: &str, topology: Topology) -> Self {
        Self::in_mode(Mode::Operator, test, topology)
    }

    /// Like [`Self::ready`], with the operator and its permissions.
    pub fn ready_with_operator(
        test: &str,
        topology: Topology,
        nodes: &[&str],
        gateways: &[&str],
    ) -> Self {
        Self::with_operator(test, topology).with_nodes(nodes, gateways)
    }

    /// Like [`Self::chassis_spec`], for an OVNChassis whose pods the operator runs.
    pub fn operator_chassis_spec(overrides: &Value) -> Value {
        Self::chassis_spec_for(Mode::Operator, "central", overrides)
    }

    /// Like [`Self::make_healthy`], with `pod` running the daemons of its DaemonSet.
    pub fn fake_healthy_agent(&mut self, node: &str, pod: &str) {
        self.stop_agent(node);
        let pod = self
            .kube
            .get(POD, &self.namespace, pod)
            .expect("no such pod");
        let field = match pod["metadata"]["labels"]["app.kubernetes.io/component"].as_str() {
            Some("ovn-controller") => "controllerPod",
            _ => "reportedBy",
        };
        self.report_healthy(node, json!({field: pod["metadata"]["uid"]}));
    }

    /// Creates a ready pod of the DaemonSet `suffix` (`ovs` or `ovn-controller`) and returns its
    /// name. A deleted pod stays in `Terminating` until [`Self::force_delete_pod`].
    pub fn add_daemon_pod(&self, node: &str, suffix: &str) -> String {
        self.add_pod(node, suffix, "True", json!({"running": {}}))
    }

    /// Gives a node a pod of an earlier template and a healthy agent, so that it needs an update.
    /// Returns the name of the pod.
    pub fn add_outdated_pod(&mut self, node: &str, suffix: &str) -> String {
        let pod = self.add_daemon_pod(node, suffix);
        self.fake_healthy_agent(node, &pod);
        self.outdate_pod(&pod);
        pod
    }

    /// Makes a pod one of an earlier template.
    pub fn outdate_pod(&self, pod: &str) {
        let patch = json!({"metadata": {"annotations": {TEMPLATE_HASH: "earlier"}}});
        self.kube.merge(POD, &self.namespace, pod, patch);
    }

    /// Combines [`Self::add_outdated_pod`] and [`Self::start_replacement`].
    pub fn stage(&mut self, node: &str, suffix: &str) -> PodReplacement {
        let old = self.add_outdated_pod(node, suffix);
        let new = self.start_replacement(node, suffix);
        PodReplacement { old, new }
    }

    /// Returns the pod that the controller has created for a node, and has not left to the
    /// DaemonSet yet.
    pub fn find_replacement(&self, node: &str, suffix: &str) -> Option<Value> {
        let selector = format!("app.kubernetes.io/component={suffix}");
        let pods = self.kube.list(POD, &self.namespace, &selector);
        pods.into_iter().find(|pod| {
            pod["metadata"]["ownerReferences"][0]["kind"] == "OVNChassis"
                && pod["metadata"]["deletionTimestamp"].is_null()
                && pod["spec"]["affinity"]
                    .to_string()
                    .contains(&format!("[\"{node}\"]"))
        })
    }

    /// Waits for the replacement pod of a node, and returns its name.
    #[track_caller]
    pub fn wait_for_replacement(&self, node: &str, suffix: &str) -> String {
        let pod = poll_until(
            &format!("a replacement pod on {node}"),
            DEFAULT_TIMEOUT,
            || {
                let replacement = self.find_replacement(node, suffix);
                replacement.ok_or_else(|| self.describe_node(node))
            },
        );
        let name = pod["metadata"]["name"].as_str();
        name.expect("the pod has no name").to_owned()
    }

    /// Waits for the replacement pod of a node, binds it, and makes it ready. Returns its name.
    #[track_caller]
    pub fn start_replacement(&self, node: &str, suffix: &str) -> String {
        let name = self.wait_for_replacement(node, suffix);
        self.run_pod(&name, node);
        name
    }

    /// Binds a pod to a node, and makes it ready.
    pub fn run_pod(&self, name: &str, node: &str) {
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": name},
            "target": {"name": node},
        });
        let path = POD.path(&self.namespace, name) + "/binding";
        self.kube
            .request("POST", &path, JSON, Some(&binding))
            .unwrap_or_else(|error| panic!("failed to bind pod {name}: {error}"));
        self.set_pod_status(name, "True", json!({"running": {}}));
    }

    /// Waits until the controller has deleted the old pod, and left the new one to its DaemonSet.
    #[track_caller]
    pub fn wait_for_old_pod_deletion(&self, replacement: &PodReplacement) {
        poll_until_true("the deletion of the old pod", DEFAULT_TIMEOUT, || {
            let new = self.kube.get(POD, &self.namespace, &replacement.new);
            let is_released = new.is_some_and(|pod| pod["metadata"]["ownerReferences"].is_null());
            self.is_deleted(&replacement.old) && is_released
        });
    }

    /// Waits until the old pod is deleted, and reports that the new daemons work.
    #[track_caller]
    pub fn finish_replacement(&mut self, node: &str, replacement: &PodReplacement) {
        self.wait_for_old_pod_deletion(replacement);
        self.fake_healthy_agent(node, &replacement.new);
        self.force_delete_pod(&replacement.old);
    }

    /// Like [`Self::add_daemon_pod`], with the arguments of [`Self::set_pod_status`].
    pub fn add_pod(&self, node: &str, suffix: &str, ready: &str, state: Value) -> String {
        let daemon_set_name = format!("{}-{suffix}", self.chassis);
        let daemon_set = self.wait_for_object(DAEMON_SET, &daemon_set_name);
        let template = &daemon_set["spec"]["template"]["metadata"];
        let pod = json!({
            "metadata": {
                "generateName": format!("{daemon_set_name}-"),
                "labels": template["labels"],
                "annotations": template["annotations"],
                "ownerReferences": [{
                    "apiVersion": "apps/v1",
                    "kind": "DaemonSet",
                    "name": daemon_set_name,
                    "uid": daemon_set["metadata"]["uid"],
                    "controller": true,
                }],
            },
            "spec": {
                "nodeName": node,
                "containers": [{"name": "main", "image": POD_IMAGE}],
            },
        });

        let pod = self.kube.create(POD, &self.namespace, pod);
        let name = pod["metadata"]["name"]
            .as_str()
            .expect("the pod has no name");
        self.set_pod_status(name, ready, state);
        name.to_owned()
    }

    /// Creates a pod that an agent's token can be bound to.
    ///
    /// It has none of the DaemonSets' labels, because no kubelet would ever terminate it.
    pub(crate) fn create_agent_pod(&self, node: &str) -> Value {
        let service_account = format!("{}-agent", self.chassis);
        self.wait_for_object(SERVICE_ACCOUNT, &service_account);
        let pod = json!({
            "metadata": {"generateName": "agent-"},
            "spec": {
                "nodeName": node,
                "serviceAccountName": service_account,
                "containers": [{"name": "agent", "image": "none.example/agent"}],
            },
        });
        self.kube.create(POD, &self.namespace, pod)
    }

    fn wait_for_object(&self, kind: Kind, name: &str) -> Value {
        poll_until(&format!("{} {name}", kind.kind), DEFAULT_TIMEOUT, || {
            self.kube
                .get(kind, &self.namespace, name)
                .ok_or("the controller has not created it")
        })
    }

    /// Returns the step of the node's update, or an empty string if it is not being updated.
    pub fn update_step(&self, node: &str) -> String {
        let chassis_node = self.chassis_node(node).unwrap_or_default();
        let step = chassis_node["spec"]["currentUpdate"]["step"].as_str();
        step.unwrap_or_default().to_owned()
    }

    /// Waits until [`Self::update_step`] returns `step`.
    #[track_caller]
    pub fn wait_for_step(&self, node: &str, step: &str) {
        poll_until(&format!("step {step:?} on {node}"), DEFAULT_TIMEOUT, || {
            let actual = self.update_step(node);
            (actual == step).then_some(()).ok_or(actual)
        });
    }
}
