//! The pod and the PodDisruptionBudget that make `kubectl drain` wait for a node's gateway ports.
//!
//! The controller's Deployment owns the PodDisruptionBudget, which owns the pod, so uninstalling
//! the controller deletes both. The policy `ovn-chassis-confinement` checks their names and labels.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use ovn_chassis_api::hash::hash8;
use ovn_chassis_api::names::{
    INSTANCE_LABEL, MANAGED_BY, MANAGED_BY_LABEL, NAME_LABEL, NODE_ANNOTATION,
};
use serde_json::{Value, json};

use super::{ControllerImage, manifest, unprivileged_container};

/// Their `app.kubernetes.io/name`. No selector for the controller or the daemons matches it.
pub const APP_NAME: &str = "ovn-chassis-drain-blocker";
/// Keeps [`name`] within the 63 characters of a label value.
const MAX_NODE_NAME_LENGTH: usize = 40;

/// Returns the name of both objects. It is all that `kubectl drain` prints about them.
pub fn name(node: &str) -> String {
    let host = node.chars().take_while(|character| *character != '.');
    let host: String = host.take(MAX_NODE_NAME_LENGTH).collect();
    format!("gateway-ports-{host}-{}", hash8(node))
}

/// Builds the PodDisruptionBudget of a node.
pub fn disruption_budget(controller: &Deployment, node: &str) -> PodDisruptionBudget {
    manifest(json!({
        "metadata": metadata(controller, node),
        "spec": {
            // `maxUnavailable` and percentages need an owner with a scale subresource.
            "minAvailable": 1,
            "selector": { "matchLabels": { NAME_LABEL: APP_NAME, INSTANCE_LABEL: name(node) } },
        },
    }))
}

/// Builds the pod of a node. `budget` must be the live object.
pub fn pod(budget: &PodDisruptionBudget, image: &ControllerImage, node: &str) -> Pod {
    let text = format!(
        "This pod makes kubectl drain wait until the OVN gateway ports of node {node} have moved. \
         Its events say what they wait for. Delete it to drain the node without moving them."
    );
    let on_node = json!({ "key": "metadata.name", "operator": "In", "values": [node] });
    manifest(json!({
        "metadata": metadata(budget, node),
        "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            // Otherwise the deletion would wait for the kubelet, which may be dead.
            "terminationGracePeriodSeconds": 0,
            "imagePullSecrets": image.pull_secrets(),
            "tolerations": [{ "operator": "Exists" }],
            "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{ "matchFields": [on_node] }],
            }}},
            "containers": [unprivileged_container(image, "pause", "pause", &text)],
        },
    }))
}

fn metadata(owner: &impl Resource<DynamicType = ()>, node: &str) -> Value {
    // `kubectl drain` needs `--force` for a pod without a controller.
    let reference = owner.owner_ref(&()).map(|reference| OwnerReference {
        controller: Some(true),
        ..reference
    });
    json!({
        "name": name(node),
        "namespace": owner.namespace(),
        "labels": {
            NAME_LABEL: APP_NAME,
            INSTANCE_LABEL: name(node),
            MANAGED_BY_LABEL: MANAGED_BY,
            "sidecar.istio.io/inject": "false",
        },
        "annotations": { NODE_ANNOTATION: node, "linkerd.io/inject": "disabled" },
        "ownerReferences": Vec::from_iter(reference),
    })
}
