//! The Jobs that users can wait on, and the pod that logs why a Job failed.
//!
//! The controller manages these Jobs through `spec.managedBy`, so Kubernetes starts no pods for
//! them. The API still requires a pod template, which only prints an explanation.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::{Resource, ResourceExt};
use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::hash::hash8;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::{
    DEFAULT_CONTAINER_ANNOTATION, JOB_MANAGED_BY, JobKind, NODE_ANNOTATION, ObjectKey,
};
use serde_json::{Value, json};

use super::{ControllerImage, labels, manifest, metadata, unprivileged_container};

/// Builds the Job of the given kind for a node.
pub fn job(
    chassis: &OVNChassis,
    image: &ControllerImage,
    deadline_seconds: i64,
    kind: JobKind,
    node: &NodeName,
) -> Job {
    // CobaltCore's guide finds the Job by this component, and by the node of its template.
    let name = ObjectKey::from_object(chassis).job(kind, node);
    let mut metadata = metadata(chassis, name, "maintenance");
    metadata.annotations = Some([(NODE_ANNOTATION.to_owned(), node.to_string())].into());
    let explanation = format!(
        "The controller of {JOB_MANAGED_BY} does this Job's work itself ({kind} of node {node}). \
         A pod of it should not exist: this API server drops spec.managedBy."
    );

    manifest(json!({
        "metadata": metadata,
        "spec": {
            "managedBy": JOB_MANAGED_BY,
            "backoffLimit": 0,
            "activeDeadlineSeconds": deadline_seconds,
            "ttlSecondsAfterFinished": 24 * 3600,
            "parallelism": 1,
            "completions": 1,
            "template": {
                "metadata": { "labels": labels(chassis, &kind.to_string()) },
                "spec": print_pod_spec(image, &explanation, Some(node)),
            },
        },
    }))
}

/// Builds the pod that prints why a Job failed, for `kubectl logs job/…`. It matches the Job's
/// selector and is owned by the Job.
///
/// `job` must be the live object, because the API server generates the selector. The name is
/// derived from the Job's UID, which makes creating the pod idempotent.
pub fn failure_log_pod(job: &Job, image: &ControllerImage, cause: &str) -> Pod {
    let spec = job.spec.clone().unwrap_or_default();
    let mut labels = spec
        .template
        .metadata
        .and_then(|m| m.labels)
        .unwrap_or_default();
    labels.extend(
        spec.selector
            .and_then(|s| s.match_labels)
            .unwrap_or_default(),
    );
    // An injected proxy would keep the pod running forever.
    labels.insert("sidecar.istio.io/inject".to_owned(), "false".to_owned());
    manifest(json!({
        "metadata": {
            "name": format!("{}-{}", job.name_any(), hash8(&job.uid().unwrap_or_default())),
            "namespace": job.namespace(),
            "labels": labels,
            "annotations": {
                DEFAULT_CONTAINER_ANNOTATION: "cause",
                "linkerd.io/inject": "disabled",
            },
            "ownerReferences": job.controller_owner_ref(&()).into_iter().collect::<Vec<_>>(),
        },
        "spec": print_pod_spec(image, cause, None),
    }))
}

/// Builds the spec of a pod that prints `text` and exits. It meets the `restricted` Pod Security
/// Standard and has no credentials.
fn print_pod_spec(image: &ControllerImage, text: &str, node: Option<&NodeName>) -> Value {
    json!({
        "nodeName": node.map(NodeName::as_str),
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 1,
        "imagePullSecrets": image.pull_secrets(),
        // Some clusters only have control plane nodes to run on. The controller then runs there
        // too, so the image is available.
        "tolerations": [{
            "key": "node-role.kubernetes.io/control-plane",
            "operator": "Exists",
            "effect": "NoSchedule",
        }],
        "containers": [unprivileged_container(image, "cause", "echo", text)],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::chassis;

    #[test]
    fn log_pod_is_escaped_and_stable() {
        let image = ControllerImage::default();
        let job = job(
            &chassis(json!({})),
            &image,
            300,
            JobKind::Evacuate,
            &"node-a".into(),
        );
        let pod = json!(failure_log_pod(&job, &image, "price $(HOME) $x"));
        let command = &pod["spec"]["containers"][0]["command"];
        assert_eq!(
            *command,
            json!(["ovn-chassis", "echo", "--", "price $$(HOME) $$x"])
        );
        assert_eq!(
            pod["metadata"]["name"],
            failure_log_pod(&job, &image, "another text").name_any()
        );
    }
}
