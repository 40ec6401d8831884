//! One task that stands in for the agents of any number of nodes.

use std::pin::pin;
use std::time::Duration;

use axum::http::Request;
use futures::StreamExt;
use kube::core::WatchEvent;
use ovn_chassis_api::SharedSettings;
use serde_json::{Value, json};
use test_support::kube_api::{KubeApi, OVN_CHASSIS_NODE, POD};
use test_support::sidecar;

pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// How long a real agent verifies a revision.
const VERIFICATION_PERIOD: Duration = Duration::from_secs(15);
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Acts as the agent of every node: reports each OVNChassisNode spec as applied. Never returns.
pub async fn simulate_agents(kube: KubeApi, namespace: String) {
    let path = OVN_CHASSIS_NODE.path(&namespace, "");
    let mut version = "0".to_owned();

    loop {
        let uri = format!(
            "{path}?watch=1&allowWatchBookmarks=true&timeoutSeconds=280&resourceVersion={version}"
        );
        let request = Request::get(uri).body(Vec::new()).unwrap();
        let Ok(events) = kube.client.request_events::<Value>(request).await else {
            tokio::time::sleep(WATCH_RETRY_DELAY).await;
            continue;
        };

        let mut events = pin!(events);
        while let Some(Ok(event)) = events.next().await {
            match event {
                WatchEvent::Added(chassis_node) | WatchEvent::Modified(chassis_node) => {
                    let metadata = &chassis_node["metadata"];
                    version = metadata["resourceVersion"].as_str().unwrap().to_owned();
                    if chassis_node["status"]["observedGeneration"] != metadata["generation"] {
                        tokio::spawn(report_applied(kube.clone(), path.clone(), chassis_node));
                    }
                }
                WatchEvent::Deleted(_) => {}
                WatchEvent::Bookmark(bookmark) => version = bookmark.metadata.resource_version,
                WatchEvent::Error(_) => {
                    version = "0".to_owned();
                    break;
                }
            }
        }
    }
}

/// Returns the status of a healthy agent that has applied the spec of `chassis_node`.
pub fn applied_status(chassis_node: &Value) -> Value {
    let spec = &chassis_node["spec"];
    let mut observed = json!({"gatewayFlag": spec["gatewayFlag"]});
    if spec["systemID"].is_string() {
        observed["systemID"] = spec["systemID"].clone();
    } else if spec["external"] == true {
        observed["systemID"] = json!(sidecar::system_id(spec["nodeName"].as_str().unwrap()));
    }
    let conditions = ["Applied", "OVSReady", "ControllerReady", "ChecksPassed"].map(true_condition);
    json!({
        "appliedHash": spec["configHash"],
        "observedGeneration": chassis_node["metadata"]["generation"],
        "observed": observed,
        "conditions": conditions,
        "observedSyncGeneration": i32::MAX,
    })
}

/// Returns the name of the settings revision in the spec of `chassis_node`.
pub fn revision_of(chassis_node: &Value) -> String {
    let settings: SharedSettings = serde_json::from_value(chassis_node["spec"].clone()).unwrap();
    settings.revision()
}

/// Reports the spec of `chassis_node` as applied, and later a new revision as verified.
async fn report_applied(kube: KubeApi, collection_path: String, chassis_node: Value) {
    let name = chassis_node["metadata"]["name"].as_str().unwrap();
    let path = format!("{collection_path}/{name}/status");
    let revision = revision_of(&chassis_node);
    let previous = &chassis_node["status"]["revision"]["name"];
    let is_new = *previous != revision;
    let must_verify =
        is_new && previous.is_string() && chassis_node["spec"]["skipVerification"] != true;

    let mut patch = json!({"status": applied_status(&chassis_node)});
    if is_new {
        let state = if must_verify { "Verifying" } else { "Verified" };
        patch["status"]["revision"] = json!({"name": revision, "state": state});
    }
    if chassis_node["spec"]["external"] == true && chassis_node["status"]["reportedBy"].is_null() {
        patch["status"]["reportedBy"] = start_pod(&kube, &chassis_node).await;
    }
    // The object may have been deleted in the meantime.
    let _ = kube.send("PATCH", &path, MERGE_PATCH, Some(&patch)).await;

    if must_verify {
        tokio::time::sleep(VERIFICATION_PERIOD).await;
        let patch = json!({"status": {"revision": {"state": "Verified"}}});
        let _ = kube.send("PATCH", &path, MERGE_PATCH, Some(&patch)).await;
    }
}

/// Gives a node in sidecar mode a ready pod, unless it has one. Returns the UID of the pod.
async fn start_pod(kube: &KubeApi, chassis_node: &Value) -> Value {
    let namespace = chassis_node["metadata"]["namespace"].as_str().unwrap();
    let name = chassis_node["metadata"]["name"].as_str().unwrap();
    let pod = sidecar::pod_manifest(name);
    let path = POD.path(namespace, "");
    let _ = kube
        .send("POST", &path, "application/json", Some(&pod))
        .await;

    let path = POD.path(namespace, &sidecar::pod_name(name)) + "/status";
    let ready = json!({"status": {"phase": "Running", "conditions": [true_condition("Ready")]}});
    let pod = kube.send("PATCH", &path, MERGE_PATCH, Some(&ready)).await;
    pod.unwrap_or_default()["metadata"]["uid"].take()
}

fn true_condition(kind: &str) -> Value {
    json!({
        "type": kind,
        "status": "True",
        "reason": "Test",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}
