//! What the controller creates, as pure functions of an [`OVNChassis`] and a few facts: nothing here reads or writes.
//!
//! | module | objects |
//! | --- | --- |
//! | [`daemon_sets`] | `{chassis}-ovs`, `{chassis}-ovn-controller` |
//! | [`node`] | `OVNChassisNode` and its `configHash` |
//! | [`config_map`] | ConfigMap `{chassis}-nodes` |
//! | [`jobs`] | `{chassis}-{apply,evacuate,chassis-del}-{hash}` and the pod that prints why one failed |
//! | [`access`] | ServiceAccount and RoleBinding of the agents |

pub mod config_map;
pub mod daemon_sets;
pub mod jobs;
pub mod node;
mod pod_options;
pub mod rbac;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{LocalObjectReference, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use crate::api::OVNChassis;
use crate::model::names::{
    APP_NAME, COMPONENT_LABEL, INSTANCE_LABEL, MANAGED_BY, MANAGED_BY_LABEL, NAME_LABEL,
};

/// What rendering needs to know besides the OVNChassis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RenderContext {
    /// Our own image: brings the binary along, prints causes of failure, and holds the daemons where `spec.image` is unset.
    pub image: OwnImage,
    /// Secret with the nodes' client certificate; none where the Southbound database is reached by `tcp:`.
    pub node_client_secret: Option<String>,
    /// How many nodes may hand over at the same time.
    pub most_rolling: usize,
    /// How many standbys of each component wait for more than their turn: Kubernetes may make as many others.
    pub held_up: BTreeMap<&'static str, usize>,
    /// Host and port of the API server for agents, if not those that the kubelet puts into every container: nodes without
    /// kube-proxy, or with one that itself waits for the datapath.
    pub api_server: Option<(String, u16)>,
}

/// The controller's own image and how it is pulled. The pods that the controller creates pull their images in the same way,
/// so that a private registry is set up in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnImage {
    pub reference: String,
    pub pull_policy: String,
    /// Names of Secrets in the namespace of the pod that pulls.
    pub pull_secrets: BTreeSet<String>,
}

impl Default for OwnImage {
    fn default() -> Self {
        Self {
            reference: String::new(),
            pull_policy: "IfNotPresent".to_owned(),
            pull_secrets: BTreeSet::new(),
        }
    }
}

impl OwnImage {
    /// Reads the controller's own pod. A service mesh may inject containers at any position, so
    /// this returns `None` if there are several and none is named `controller`.
    pub fn of_pod(pod: PodSpec) -> Option<Self> {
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

    /// `imagePullSecrets` of a pod.
    fn pull_secrets(&self) -> Option<Vec<LocalObjectReference>> {
        let secrets = self
            .pull_secrets
            .iter()
            .map(|name| LocalObjectReference { name: name.clone() });
        (!self.pull_secrets.is_empty()).then(|| secrets.collect())
    }
}

/// Labels of everything that belongs to an OVNChassis.
pub fn labels(chassis: &OVNChassis, component: &str) -> BTreeMap<String, String> {
    let mut labels = selector_labels(chassis, component);
    labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGED_BY.to_owned());
    labels
}

/// The part of [`labels`] that a DaemonSet selects on. A selector cannot be changed, so it holds what never will.
pub fn selector_labels(chassis: &OVNChassis, component: &str) -> BTreeMap<String, String> {
    BTreeMap::from([
        (NAME_LABEL.to_owned(), APP_NAME.to_owned()),
        (INSTANCE_LABEL.to_owned(), chassis.name_any()),
        (COMPONENT_LABEL.to_owned(), component.to_owned()),
    ])
}

/// Name, namespace, labels and owner: deleting the OVNChassis takes the object along.
pub fn metadata(chassis: &OVNChassis, name: String, component: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: chassis.namespace(),
        labels: Some(labels(chassis, component)),
        owner_references: Some(chassis.controller_owner_ref(&()).into_iter().collect()),
        ..ObjectMeta::default()
    }
}

/// Reads a manifest as its type. A field that the type does not know would be lost: `tests/golden` shows that none is.
#[expect(
    clippy::expect_used,
    reason = "written here, around values that have types"
)]
fn manifest<K: DeserializeOwned>(manifest: serde_json::Value) -> K {
    serde_json::from_value(manifest).expect("a manifest of ours")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The OVNChassis of most tests, as an API server would hand it out.
    pub fn chassis(spec: serde_json::Value) -> OVNChassis {
        let mut whole = serde_json::json!({
            "centralRef": {"name": "controlplane-ovn"},
            "nodeSelector": {"openstack.c5c3.io/chassis": "true"},
        });
        for (key, value) in spec.as_object().unwrap() {
            whole[key] = value.clone();
        }
        serde_json::from_value(serde_json::json!({
            "apiVersion": "ovn.openstack.c5c3.io/v1alpha1",
            "kind": "OVNChassis",
            "metadata": {"name": "controlplane-chassis", "namespace": "openstack", "uid": "0c1d"},
            "spec": whole,
        }))
        .unwrap()
    }

    pub fn context() -> RenderContext {
        RenderContext {
            image: OwnImage {
                reference: "registry.example/ovn-chassis:1".to_owned(),
                ..OwnImage::default()
            },
            node_client_secret: Some("ovn-client".to_owned()),
            most_rolling: 1,
            ..RenderContext::default()
        }
    }

    #[test]
    fn own_image_ignores_sidecars() {
        for (name, expected) in [("controller", Some("ours:1")), ("renamed", None)] {
            let spec = serde_json::json!({"containers": [
                {"name": "istio-proxy", "image": "proxy:1"},
                {"name": name, "image": "ours:1"},
            ]});
            let image = OwnImage::of_pod(serde_json::from_value(spec).unwrap());
            assert_eq!(image.map(|image| image.reference).as_deref(), expected);
        }
    }

    #[test]
    fn images_are_pulled_as_the_controllers_own() {
        let pod = |spec: serde_json::Value| OwnImage::of_pod(serde_json::from_value(spec).unwrap());
        let container = |policy: Option<&str>| serde_json::json!({"name": "c", "image": "a:1", "imagePullPolicy": policy});
        let private = pod(
            serde_json::json!({"containers": [container(Some("Never"))], "imagePullSecrets": [{"name": "b"}]}),
        );
        let [reference, policy, secret] = ["a:1", "Never", "b"].map(str::to_owned);
        assert_eq!(
            private,
            Some(OwnImage {
                reference,
                pull_policy: policy,
                pull_secrets: [secret].into()
            })
        );
        let plain = pod(serde_json::json!({"containers": [container(None)]})).unwrap();
        assert_eq!(
            (plain.pull_policy.as_str(), plain.pull_secrets()),
            ("IfNotPresent", None)
        );
    }
}
