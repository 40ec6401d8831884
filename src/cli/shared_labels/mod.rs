//! Checks which other workloads select the node labels that a drain removes.

mod scheduling;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_runtime::k8s::KubeError;
use ovn_chassis_runtime::k8s::pods::NO_MIRROR_PODS;
use ovn_chassis_runtime::ops::format_error_chain;

use self::workloads::{Workload, find_workloads};
use super::output::CommandError;
use super::target::{Cluster, list};
use super::view::NodeView;

/// A kubelet runs at most this many pods by default.
const MAX_WORKLOADS_PER_NODE: usize = 110;

/// A node, and the labels that it loses, in order.
pub type Removal<'a> = (&'a NodeView, Vec<String>);

type WorkloadsByNode = BTreeMap<String, BTreeSet<Workload>>;

/// The workloads that need the removed labels, or why they are unknown.
pub struct SharedLabels(Result<WorkloadsByNode, KubeError>);

impl SharedLabels {
    /// Reads the workloads of all namespaces, whichever one the OVNChassis is in.
    pub async fn fetch(cluster: &Cluster, mut removals: Vec<Removal<'_>>) -> Self {
        removals.retain(|(_, labels)| !labels.is_empty());
        Self(fetch_workloads(cluster, &removals).await)
    }

    /// Says in one line what the user has to confirm, if anything.
    pub fn summarize(&self) -> Option<String> {
        let by_node = match &self.0 {
            Ok(by_node) => by_node,
            Err(error) => return Some(describe_failure(error)),
        };

        let workloads: BTreeSet<_> = by_node.values().flatten().collect();
        let mut by_label: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for workload in workloads {
            if workload.needs_confirmation() {
                let names = by_label.entry(&workload.label).or_default();
                names.push(workload.name.clone());
            }
        }

        let mut parts = Vec::new();
        for (label, names) in by_label {
            let names = format_name_list(&names);
            parts.push(format!("label {label} is also selected by {names}"));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Fails if there is anything to confirm.
    pub fn check(&self) -> Result<(), CommandError> {
        let Some(summary) = self.summarize() else {
            return Ok(());
        };
        let advice = match &self.0 {
            Ok(_) => {
                "The drain would stop them or make them unschedulable; --dry-run has the details. \
                 Give the OVNChassis a label of its own"
            }
            Err(KubeError::Forbidden { .. }) => {
                "Get the permission to list pods and DaemonSets in all namespaces"
            }
            Err(_) => "Try again",
        };
        Err(CommandError::Rejected(format!(
            "{summary}. {advice}, or use --allow-shared-labels"
        )))
    }

    /// Returns the lines that `--dry-run` prints for a node.
    pub fn describe(&self, node: &str) -> Vec<String> {
        let needs_flag = |cause: &str| format!("would need --allow-shared-labels: {cause}");
        let by_node = match &self.0 {
            Ok(by_node) => by_node,
            Err(error) => return vec![needs_flag(&describe_failure(error))],
        };
        let Some(workloads) = by_node.get(node) else {
            return Vec::new();
        };

        let mut lines = Vec::new();
        if workloads.iter().any(Workload::needs_confirmation) {
            lines.push(needs_flag("other workloads select its labels"));
        }
        let shown = workloads.iter().take(MAX_WORKLOADS_PER_NODE);
        lines.extend(shown.map(Workload::describe));
        let omitted = workloads.len().saturating_sub(MAX_WORKLOADS_PER_NODE);
        if omitted > 0 {
            lines.push(format!("and {omitted} more"));
        }
        lines
    }
}

fn describe_failure(error: &KubeError) -> String {
    let cause = format_error_chain(error);
    format!("other workloads may select the labels to remove: {cause}")
}

async fn fetch_workloads(
    cluster: &Cluster,
    removals: &[Removal<'_>],
) -> Result<WorkloadsByNode, KubeError> {
    let mut by_node = WorkloadsByNode::new();
    if removals.is_empty() {
        return Ok(by_node);
    }

    let api = Api::all(cluster.client.clone());
    let daemon_sets: Vec<DaemonSet> = list(&api, &ListParams::default()).await?;
    for (view, labels) in removals {
        let pods = fetch_other_pods(cluster, view).await?;
        let workloads = find_workloads(view, labels, &pods, &daemon_sets);
        by_node.insert(view.name.clone(), workloads);
    }
    Ok(by_node)
}

/// Lists the pods on a node, without those of its OVNChassis.
async fn fetch_other_pods(cluster: &Cluster, view: &NodeView) -> Result<Vec<Pod>, KubeError> {
    let fields = format!("spec.nodeName={},{NO_MIRROR_PODS}", view.name);
    let on_node = ListParams::default().fields(&fields);
    let mut pods: Vec<Pod> = list(&Api::all(cluster.client.clone()), &on_node).await?;

    let own_pods = cluster.list_pods(&view.chassis, Some(&view.name)).await?;
    pods.retain(|pod| {
        own_pods
            .iter()
            .all(|own| own.metadata.uid != pod.metadata.uid)
    });
    Ok(pods)
}

#[cfg(test)]
mod tests {
    use super::workloads::Effect;
    use super::*;

    #[test]
    fn output_is_bounded() {
        let workloads = (0..200).map(|index| Workload {
            effect: Effect::Unschedulable,
            name: format!("Pod ns/{index:03}"),
            label: "g".to_owned(),
        });
        let by_node = ["a", "b"].map(|node| (node.to_owned(), workloads.clone().collect()));
        let shared = SharedLabels(Ok(WorkloadsByNode::from(by_node)));

        let summary = shared.summarize().unwrap();
        assert!(summary.ends_with("Pod ns/007 and 192 more"), "{summary}");
        assert_eq!(shared.describe("a")[111..], ["and 90 more"]);
    }
}
