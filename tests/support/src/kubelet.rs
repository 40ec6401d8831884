//! Stands in for the kubelet, which the harness does not run.

use serde_json::{Value, json};

use crate::kube_api::{JSON, POD, SERVICE_ACCOUNT};
use crate::world::World;

pub(crate) const POD_IMAGE: &str = "none.example/pod";

impl World {
    /// Whether the pod is being deleted, or is gone.
    pub fn is_deleted(&self, pod: &str) -> bool {
        let pod = self.kube.get(POD, &self.namespace, pod);
        pod.is_none_or(|pod| pod["metadata"]["deletionTimestamp"].is_string())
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

    /// Requests a token of a ServiceAccount. With `pod`, it is only valid while that pod exists.
    pub(crate) fn request_token(
        &self,
        namespace: &str,
        service_account: &str,
        pod: Option<&Value>,
    ) -> String {
        let reference = pod.map(|pod| {
            json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "name": pod["metadata"]["name"],
                "uid": pod["metadata"]["uid"],
            })
        });
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"boundObjectRef": reference, "expirationSeconds": 24 * 3600},
        });
        let path = SERVICE_ACCOUNT.path(namespace, service_account) + "/token";

        let response = self
            .kube
            .request("POST", &path, JSON, Some(&request))
            .unwrap_or_else(|error| panic!("failed to request a token: {error}"));
        response["status"]["token"]
            .as_str()
            .expect("the response has no token")
            .to_owned()
    }
}
