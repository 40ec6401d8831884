//! Finds the workloads on a node that need a label which a drain removes. Pure.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use ovn_chassis_api::lists::{MAX_QUOTE_BYTES, truncate_text};
use ovn_chassis_runtime::k8s::pods::is_terminated;

use super::scheduling::matches_node;
use crate::cli::view::NodeView;

/// A workload that no longer matches the node after the drain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    pub effect: Effect,
    /// Such as `StatefulSet openstack/database`.
    pub name: String,
    /// The label with whose removal it stops matching.
    pub label: String,
}

/// What the removal of a label does to a workload, in the order of output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The DaemonSet controller deletes its pod.
    Stopped,
    /// Its pod keeps running, but a replacement cannot be scheduled to the node.
    Unschedulable,
    /// Its pod is deleted, as intended: the DaemonSet runs or uses the node's Open vSwitch or OVN.
    StoppedWithChassis,
}

impl Workload {
    /// Whether the drain must not go on unless the user accepts the effect.
    pub fn needs_confirmation(&self) -> bool {
        self.effect != Effect::StoppedWithChassis
    }

    /// Describes the effect, for `--dry-run`.
    pub fn describe(&self) -> String {
        let name = &self.name;
        let effect = match self.effect {
            Effect::Stopped => format!("stop {name}"),
            Effect::Unschedulable => format!("make {name} unschedulable on this node"),
            Effect::StoppedWithChassis => format!("stop {name} as part of the chassis"),
        };
        format!("would {effect}: it selects {}", self.label)
    }
}

/// Returns the owners of those `pods` that match the node now, but not without the `removed` labels.
pub fn find_workloads(
    view: &NodeView,
    removed: &[String],
    pods: &[Pod],
    daemon_sets: &[DaemonSet],
) -> BTreeSet<Workload> {
    let running = pods.iter().filter(|pod| !is_terminated(pod));
    let workloads = running.filter_map(|pod| {
        // In the pod, the DaemonSet controller has replaced the node affinity with the node's name.
        let template = find_template(pod, daemon_sets);
        let spec = template.or(pod.spec.as_ref())?;
        let label = find_required_label(spec, view, removed)?;

        let effect = match template {
            Some(template) if mounts_chassis_sockets(template) => Effect::StoppedWithChassis,
            Some(_) => Effect::Stopped,
            None => Effect::Unschedulable,
        };
        let name = truncate_text(&format_owner(pod), MAX_QUOTE_BYTES);
        Some(Workload {
            effect,
            name,
            label,
        })
    });
    workloads.collect()
}

/// Removes the labels in order, and returns the one that makes the pod stop matching the node.
fn find_required_label(spec: &PodSpec, view: &NodeView, removed: &[String]) -> Option<String> {
    let mut labels = view.labels();
    if !matches_node(spec, &view.name, &labels) {
        return None;
    }

    for key in removed {
        labels.remove(key);
        if !matches_node(spec, &view.name, &labels) {
            return Some(key.clone());
        }
    }
    None
}

fn controller_of(pod: &Pod) -> Option<&OwnerReference> {
    let mut owners = pod.owner_references().iter();
    owners.find(|owner| owner.controller == Some(true))
}

fn find_template<'a>(pod: &Pod, daemon_sets: &'a [DaemonSet]) -> Option<&'a PodSpec> {
    let uid = &controller_of(pod)?.uid;
    let owner = daemon_sets
        .iter()
        .find(|daemon_set| daemon_set.metadata.uid.as_ref() == Some(uid))?;
    owner.spec.as_ref()?.template.spec.as_ref()
}

/// Whether the pod mounts the run directory of Open vSwitch or OVN, or a socket in it. All of
/// `/run` does not count, because libvirt and storage drivers mount that too.
fn mounts_chassis_sockets(spec: &PodSpec) -> bool {
    let volumes = spec.volumes.iter().flatten();
    let mut host_paths = volumes.filter_map(|volume| volume.host_path.as_ref());
    host_paths.any(|host_path| {
        let path = format!("{}/", host_path.path);
        path.contains("/run/openvswitch/") || path.contains("/run/ovn/")
    })
}

fn format_owner(pod: &Pod) -> String {
    let namespace = pod.namespace().unwrap_or_default();
    let Some(owner) = controller_of(pod) else {
        return format!("Pod {namespace}/{}", pod.name_any());
    };

    // A Deployment names each ReplicaSet after itself and this hash.
    if owner.kind == "ReplicaSet"
        && let Some(hash) = pod.labels().get("pod-template-hash")
        && let Some(name) = owner.name.strip_suffix(&format!("-{hash}"))
    {
        return format!("Deployment {namespace}/{name}");
    }
    format!("{} {namespace}/{}", owner.kind, owner.name)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(kind: &str, owner: &str, spec: &Value) -> Pod {
        let metadata = json!({
            "name": "pod",
            "namespace": "ns",
            "labels": {"pod-template-hash": "5d8f"},
            "ownerReferences": [{"kind": kind, "name": owner, "uid": owner, "controller": true}],
        });
        from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    /// Drains a node that keeps the label `other`. `template` is that of the DaemonSet `daemon`.
    fn drain(pods: &[Pod], template: &Value) -> Vec<Workload> {
        let daemon_set =
            json!({"metadata": {"uid": "daemon"}, "spec": {"template": {"spec": template}}});
        let view = NodeView::labeled(&["n", "g", "other"]);
        let removed = ["g".to_owned(), "n".to_owned()];
        Vec::from_iter(find_workloads(
            &view,
            &removed,
            pods,
            &[from_value(daemon_set).unwrap()],
        ))
    }

    #[test]
    fn names_each_owner_once() {
        let spec = json!({"nodeSelector": {"g": "true"}});
        let replica = pod("ReplicaSet", "api-5d8f", &spec);
        let mut bare = replica.clone();
        bare.metadata.owner_references = None;
        let pods = [
            replica.clone(),
            replica,
            bare,
            pod("StatefulSet", "db", &spec),
        ];

        let workloads = drain(&pods, &json!({}));
        let names: Vec<_> = workloads.iter().map(|workload| &workload.name).collect();
        assert_eq!(
            names,
            ["Deployment ns/api", "Pod ns/pod", "StatefulSet ns/db"]
        );
    }

    #[test]
    fn ignores_pods_that_the_drain_does_not_affect() {
        let selecting = |key: &str| pod("Job", key, &json!({"nodeSelector": {key: "true"}}));
        let mut completed = selecting("g");
        completed.status = from_value(json!({"phase": "Succeeded"})).unwrap();

        let pods = [completed, selecting("other"), selecting("removed-earlier")];
        assert_eq!(drain(&pods, &json!({})), []);
    }

    #[rstest]
    #[case(&["g"], Some("g"))]
    #[case(&["g", "n"], Some("n"))]
    #[case(&["g", "other"], None)]
    fn daemon_set_stops_with_its_last_matching_term(
        #[case] keys: &[&str],
        #[case] label: Option<&str>,
    ) {
        let terms: Vec<_> = keys
            .iter()
            .map(|key| json!({"matchExpressions": [{"key": key, "operator": "Exists"}]}))
            .collect();
        let required = json!({"nodeSelectorTerms": terms});
        let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
        let template = json!({"affinity": {"nodeAffinity": affinity}});

        let workloads = drain(&[pod("DaemonSet", "daemon", &json!({}))], &template);
        assert_eq!(workloads.first().map(|found| found.label.as_str()), label);
    }

    #[rstest]
    #[case("/run/openvswitch", false)]
    #[case("/var/run/openvswitch/db.sock", false)]
    #[case("/run/ovn/", false)]
    #[case("/run/ovn-kubernetes", true)]
    #[case("/run", true)]
    #[case("/", true)]
    fn only_daemon_sets_with_its_sockets_are_part_of_the_chassis(
        #[case] path: &str,
        #[case] needs_confirmation: bool,
    ) {
        let volumes = json!([{"name": "run", "hostPath": {"path": path}}]);
        let spec = json!({"nodeSelector": {"n": "true"}, "volumes": volumes});

        let daemon = drain(&[pod("DaemonSet", "daemon", &spec)], &spec);
        assert_eq!(daemon[0].needs_confirmation(), needs_confirmation);
        let database = drain(&[pod("StatefulSet", "db", &spec)], &spec);
        assert!(database[0].needs_confirmation());
    }
}
