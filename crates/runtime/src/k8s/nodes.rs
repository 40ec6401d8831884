//! Accessors for Node objects.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use kube::{Resource, ResourceExt};
use ovn_chassis_api::OVNChassis;

/// The API server does not limit `systemUUID`, which is copied to other objects.
const MAX_UUID_BYTES: usize = 64;
/// The taints that the cluster autoscaler and Karpenter set, instead of a cordon, on a node that
/// they are going to delete.
const DELETION_TAINTS: [&str; 2] = ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"];

/// Returns `status.nodeInfo.systemUUID` in lower case.
///
/// Returns `None` if the firmware provides no real UUID: the value is empty, too long, all zeros
/// or all `f`.
pub fn system_uuid(node: &Node) -> Option<String> {
    let info = node.status.as_ref()?.node_info.as_ref()?;
    let uuid = info.system_uuid.to_lowercase();
    let is_valid = uuid
        .chars()
        .any(|c| c.is_ascii_alphanumeric() && c != '0' && c != 'f');
    (is_valid && uuid.len() <= MAX_UUID_BYTES).then_some(uuid)
}

/// Returns the first `InternalIP`, which the kubelet assigns to host-network pods. The API server
/// does not validate it, so anything but an IP address is ignored.
pub fn internal_ip(node: &Node) -> Option<String> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses
        .iter()
        .find(|address| address.type_ == "InternalIP")
        .map(|address| address.address.clone())
        .filter(|address| address.parse::<IpAddr>().is_ok())
}

/// Whether the annotation is set to any value other than `false`.
pub fn is_annotated(node: &Node, annotation: &str) -> bool {
    node.annotations()
        .get(annotation)
        .is_some_and(|value| value != "false")
}

/// Whether the node is cordoned, or an autoscaler is about to delete it.
pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| {
        spec.unschedulable == Some(true) || spec.taints.iter().flatten().any(is_deletion_taint)
    })
}

/// Whether the Node's `Ready` condition is False or Unknown, so that it cannot start a pod.
pub fn is_not_ready(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| &status.conditions);
    let mut conditions = conditions.flatten();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status != "True")
}

fn is_deletion_taint(taint: &Taint) -> bool {
    DELETION_TAINTS.contains(&taint.key.as_str())
}

/// Drops the annotations, taints and conditions that the controller does not read.
pub fn trim(node: &mut Node) {
    node.annotations_mut()
        .retain(|name, _| name.starts_with(&*OVNChassis::group(&())));
    if let Some(taints) = node.spec.as_mut().and_then(|spec| spec.taints.as_mut()) {
        taints.retain(is_deletion_taint);
        taints.shrink_to_fit();
    }
    // Without its times, the condition does not change with each heartbeat.
    let not_ready = is_not_ready(node).then(|| NodeCondition {
        type_: "Ready".to_owned(),
        status: "False".to_owned(),
        ..NodeCondition::default()
    });
    if let Some(status) = &mut node.status {
        status.conditions = not_ready.map(|condition| vec![condition]);
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{from_value, json};

    use super::*;

    #[rstest]
    #[case("ToBeDeletedByClusterAutoscaler", true)]
    #[case("karpenter.sh/disrupted", true)]
    #[case("DeletionCandidateOfClusterAutoscaler", false)]
    fn deletion_taint_counts_as_cordon(#[case] key: &str, #[case] expected: bool) {
        let taints = json!([{"key": key, "effect": "NoSchedule"}]);
        let mut node = from_value(json!({"spec": {"taints": taints}})).unwrap();
        trim(&mut node);
        assert_eq!(is_cordoned(&node), expected);
    }
}
