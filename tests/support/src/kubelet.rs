//! Stands in for the kubelet, which the harness does not run.

use std::pin::pin;
use std::time::Duration;

use axum::http::Request;
use futures::StreamExt;
use kube::core::WatchEvent;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::kube_api::{JSON, KubeApi, MERGE_PATCH, POD, SERVICE_ACCOUNT};
use crate::runtime;
use crate::world::{SYSTEM_NAMESPACE, World};

pub(crate) const POD_IMAGE: &str = "none.example/pod";
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// Reacts to the events of a watch, as a component of Kubernetes would. Stops when it is dropped.
pub(crate) struct Component(JoinHandle<()>);

impl Component {
    pub(crate) fn start<F: Future<Output = ()> + Send>(
        kube: KubeApi,
        uri: String,
        react: impl Fn(KubeApi, WatchEvent<Value>) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(runtime().spawn(async move {
            loop {
                let request = Request::get(&uri)
                    .body(Vec::new())
                    .expect("invalid request");
                if let Ok(events) = kube.client.request_events::<Value>(request).await {
                    let mut events = pin!(events);
                    while let Some(Ok(event)) = events.next().await {
                        react(kube.clone(), event).await;
                    }
                }
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }))
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Schedules and starts each new drain blocker.
pub(crate) fn run_blockers(kube: KubeApi) -> Component {
    let selector = "app.kubernetes.io/name%3Dovn-chassis-drain-blocker";
    let pods = POD.path(SYSTEM_NAMESPACE, "");
    let uri = format!("{pods}?watch=1&labelSelector={selector}");

    Component::start(kube, uri, async |kube, event| {
        let WatchEvent::Added(pod) = event else {
            return;
        };
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let node = &pod["metadata"]["annotations"]["ovn.openstack.c5c3.io/node"];
        let path = POD.path(SYSTEM_NAMESPACE, name);
        let (binding_path, status_path) = (format!("{path}/binding"), format!("{path}/status"));

        let binding = json!({"metadata": {"name": name}, "target": {"name": node}});
        let ready = json!({"type": "Ready", "status": "True"});
        let status = json!({"status": {"phase": "Running", "conditions": [ready]}});
        // The pod may have been deleted meanwhile.
        let _ = kube.send("POST", &binding_path, JSON, Some(&binding)).await;
        let _ = kube
            .send("PATCH", &status_path, MERGE_PATCH, Some(&status))
            .await;
    })
}

impl World {
    /// Whether new drain blockers are started, or stay pending.
    pub fn set_blockers_running(&mut self, are_running: bool) {
        self.blocker_kubelet = are_running.then(|| run_blockers(self.kube.clone()));
    }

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
