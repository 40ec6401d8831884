//! Stands in for the kubelet and the DaemonSet controller, which the harness does not run.

use serde_json::{Value, json};

use crate::kube_api::{DAEMON_SET, JSON, Kind, POD, SERVICE_ACCOUNT};
use crate::poll_until;
use crate::world::{DEFAULT_TIMEOUT, World};

const POD_IMAGE: &str = "none.example/pod";

impl World {
    /// Creates a ready pod of the DaemonSet `suffix` (`ovs` or `ovn-controller`) and returns its
    /// name. A deleted pod stays in `Terminating` until [`Self::force_delete_pod`].
    pub fn add_daemon_pod(&self, node: &str, suffix: &str) -> String {
        self.add_pod(node, suffix, "True", json!({"running": {}}))
    }

    /// Like [`Self::add_daemon_pod`], for a running pod that has never been ready.
    pub fn add_standby_pod(&self, node: &str, suffix: &str) -> String {
        self.add_pod(node, suffix, "False", json!({"running": {}}))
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

    /// Sets a pod's `Ready` condition (`True` or `False`) and the state of its container.
    pub fn set_pod_status(&self, pod: &str, ready: &str, state: Value) {
        let is_running = !state["running"].is_null();
        let status = json!({
            "phase": if is_running { "Running" } else { "Pending" },
            "conditions": [{"type": "Ready", "status": ready}],
            "containerStatuses": [{
                "name": "main",
                "image": POD_IMAGE,
                "imageID": "",
                "ready": ready == "True",
                "restartCount": 0,
                "state": state,
            }],
        });
        self.kube.merge_status(POD, &self.namespace, pod, status);
    }

    /// Removes a pod, as the kubelet does once its containers have exited.
    pub fn force_delete_pod(&self, name: &str) {
        let path = POD.path(&self.namespace, name);
        let options = json!({"gracePeriodSeconds": 0});
        self.kube
            .request("DELETE", &path, JSON, Some(&options))
            .unwrap_or_else(|error| panic!("failed to delete pod {name}: {error}"));
    }

    /// Creates a pod that an agent's token can be bound to.
    ///
    /// It has none of the DaemonSets' labels, because no kubelet would ever terminate it.
    pub(crate) fn create_agent_pod(&self, node: &str, service_account: &str) -> Value {
        self.wait_for_object(SERVICE_ACCOUNT, service_account);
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

    /// Requests a ServiceAccount token that is bound to `pod`.
    pub(crate) fn request_token(&self, service_account: &str, pod: &Value) -> String {
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {
                "boundObjectRef": {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "name": pod["metadata"]["name"],
                    "uid": pod["metadata"]["uid"],
                },
                "expirationSeconds": 3600,
            },
        });
        let path = SERVICE_ACCOUNT.path(&self.namespace, service_account) + "/token";

        let response = self
            .kube
            .request("POST", &path, JSON, Some(&request))
            .unwrap_or_else(|error| panic!("failed to request a token: {error}"));
        response["status"]["token"]
            .as_str()
            .expect("the response has no token")
            .to_owned()
    }

    fn wait_for_object(&self, kind: Kind, name: &str) -> Value {
        poll_until(&format!("{} {name}", kind.kind), DEFAULT_TIMEOUT, || {
            self.kube
                .get(kind, &self.namespace, name)
                .ok_or("the controller has not created it")
        })
    }
}
