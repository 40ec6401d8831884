//! Accessors for Node objects.

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::{Resource, ResourceExt};

use crate::api::OVNChassis;

/// Returns `status.nodeInfo.systemUUID` in lower case.
///
/// Returns `None` if the firmware provides no real UUID: the value is empty, all zeros or all `f`.
pub fn system_uuid(node: &Node) -> Option<String> {
    let info = node.status.as_ref()?.node_info.as_ref()?;
    let uuid = info.system_uuid.to_lowercase();
    let is_valid = uuid
        .chars()
        .any(|c| c.is_ascii_alphanumeric() && c != '0' && c != 'f');
    is_valid.then_some(uuid)
}

/// Returns the first `InternalIP`, which the kubelet assigns to host-network pods.
pub fn internal_ip(node: &Node) -> Option<String> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses
        .iter()
        .find(|address| address.type_ == "InternalIP")
        .map(|address| address.address.clone())
}

/// Whether the annotation is set to any value other than `false`.
pub fn is_annotated(node: &Node, annotation: &str) -> bool {
    node.annotations()
        .get(annotation)
        .is_some_and(|value| value != "false")
}

/// Whether the node is cordoned.
pub fn is_unschedulable(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

/// Drops third-party annotations and most of the status, which change often and are never read.
pub fn trim(node: &mut Node) {
    node.annotations_mut()
        .retain(|name, _| name.starts_with(&*OVNChassis::group(&())));

    let status = node.status.take().unwrap_or_default();
    node.status = Some(NodeStatus {
        addresses: status.addresses,
        node_info: status.node_info,
        ..NodeStatus::default()
    });
}
