//! The objects that the controller creates, as pure functions of an [`OVNChassis`].
//!
//! | module | objects |
//! | --- | --- |
//! | [`node`] | `OVNChassisNode` and its `configHash` |
//! | [`config_map`] | ConfigMap `{chassis}-nodes` |
//! | [`drain_blocker`] | Pod and PodDisruptionBudget `gateway-ports-{node}-{hash}` |
//! | [`jobs`] | `{chassis}-{apply,evacuate,chassis-del}-{hash}` and the pod that logs a failure |
//!
//! The policy `ovn-chassis-confinement` lists the fields, labels and annotations of the pods and
//! Jobs, and rejects any other.

pub mod config_map;
pub mod drain_blocker;
pub mod jobs;
pub mod node;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{LocalObjectReference, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource, ResourceExt};
use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::names::{
    APP_NAME, COMPONENT_LABEL, INSTANCE_LABEL, MANAGED_BY, MANAGED_BY_LABEL, NAME_LABEL,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The controller's image and its pull settings. The pods that the controller creates inherit these
/// settings, so that a private registry is configured in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerImage {
    pub reference: String,
    pub pull_policy: String,
    /// The names of Secrets in the namespace of the pulling pod.
    pub pull_secrets: BTreeSet<String>,
}

impl Default for ControllerImage {
    fn default() -> Self {
        Self {
            reference: String::new(),
            pull_policy: "IfNotPresent".to_owned(),
            pull_secrets: BTreeSet::new(),
        }
    }
}

impl ControllerImage {
    /// Reads the controller's own pod. A service mesh may inject containers at any position, so
    /// this returns `None` if there are several and none is named `controller`.
    pub fn from_pod(pod: PodSpec) -> Option<Self> {
        let is_single = pod.containers.len() == 1;
        let container = pod
            .containers
            .into_iter()
            .find(|container| is_single || container.name == "controller")?;
        let image = Self::default();
        Some(Self {
            reference: container.image?,
            pull_policy: container.image_pull_policy.unwrap_or(image.pull_policy),
            pull_secrets: pod
                .image_pull_secrets
                .into_iter()
                .flatten()
                .map(|secret| secret.name)
                .collect(),
        })
    }

    /// Returns the value for a pod's `imagePullSecrets`.
    pub fn pull_secrets(&self) -> Option<Vec<LocalObjectReference>> {
        let secrets = self
            .pull_secrets
            .iter()
            .map(|name| LocalObjectReference { name: name.clone() });
        (!self.pull_secrets.is_empty()).then(|| secrets.collect())
    }
}

/// Returns the labels of an object that belongs to an OVNChassis.
pub fn labels(chassis: &OVNChassis, component: &str) -> BTreeMap<String, String> {
    let mut labels = selector_labels(chassis, component);
    labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGED_BY.to_owned());
    labels
}

/// Returns the subset of [`labels`] for a DaemonSet's selector. Selectors are immutable, so these
/// labels must never change.
pub fn selector_labels(chassis: &OVNChassis, component: &str) -> BTreeMap<String, String> {
    BTreeMap::from([
        (NAME_LABEL.to_owned(), APP_NAME.to_owned()),
        (INSTANCE_LABEL.to_owned(), chassis.name_any()),
        (COMPONENT_LABEL.to_owned(), component.to_owned()),
    ])
}

/// Returns the metadata of an object that is garbage collected with its OVNChassis.
pub fn metadata(chassis: &OVNChassis, name: String, component: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: chassis.namespace(),
        labels: Some(labels(chassis, component)),
        owner_references: Some(chassis.controller_owner_ref(&()).into_iter().collect()),
        ..ObjectMeta::default()
    }
}

/// Builds a container that runs `ovn-chassis SUBCOMMAND -- TEXT`, and meets the `restricted` Pod
/// Security Standard.
fn unprivileged_container(
    image: &ControllerImage,
    name: &str,
    subcommand: &str,
    text: &str,
) -> Value {
    // Kubernetes expands `$(NAME)` in arguments. `$$` is an escaped dollar sign.
    let text = text.replace('$', "$$");
    json!({
        "name": name,
        "image": image.reference,
        "imagePullPolicy": image.pull_policy,
        "command": ["ovn-chassis", subcommand, "--", text],
        // Quotas and common admission policies reject containers without requests and limits.
        "resources": {
            "requests": { "cpu": "10m", "memory": "16Mi" },
            "limits": { "cpu": "1", "memory": "64Mi" },
        },
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": 65_532,
            "runAsGroup": 65_532,
            "privileged": false,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
            "seccompProfile": { "type": "RuntimeDefault" },
        },
    })
}

/// Deserializes a manifest. Unknown fields would be dropped silently, which `tests/golden` catches.
#[expect(
    clippy::expect_used,
    reason = "manifests are literals around typed values"
)]
pub fn manifest<K: DeserializeOwned>(manifest: Value) -> K {
    serde_json::from_value(manifest).expect("built-in manifests are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_image_ignores_sidecars() {
        for (name, expected) in [("controller", Some("ours:1")), ("renamed", None)] {
            let spec = serde_json::json!({"containers": [
                {"name": "istio-proxy", "image": "proxy:1"},
                {"name": name, "image": "ours:1"},
            ]});
            let image = ControllerImage::from_pod(serde_json::from_value(spec).unwrap());
            assert_eq!(image.map(|image| image.reference).as_deref(), expected);
        }
    }

    #[test]
    fn inherits_pull_settings() {
        let spec = serde_json::json!({
            "containers": [{"name": "c", "image": "a:1", "imagePullPolicy": "Never"}],
            "imagePullSecrets": [{"name": "b"}],
        });
        let expected = ControllerImage {
            reference: "a:1".to_owned(),
            pull_policy: "Never".to_owned(),
            pull_secrets: ["b".to_owned()].into(),
        };
        assert_eq!(
            ControllerImage::from_pod(serde_json::from_value(spec).unwrap()),
            Some(expected)
        );
    }

    #[test]
    fn defaults_pull_settings() {
        let spec = serde_json::json!({"containers": [{"name": "c", "image": "a:1"}]});
        let image = ControllerImage::from_pod(serde_json::from_value(spec).unwrap()).unwrap();
        assert_eq!(image.pull_policy, "IfNotPresent");
        assert_eq!(image.pull_secrets(), None);
    }
}
