//! Reads a Node.

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::{Resource, ResourceExt};

use crate::api::OVNChassis;

/// `status.nodeInfo.systemUUID`. None where the firmware names no machine: the value is empty, all zeros or all `f`.
pub fn machine_of(node: &Node) -> Option<String> {
    let machine = node
        .status
        .as_ref()?
        .node_info
        .as_ref()?
        .system_uuid
        .to_lowercase();
    machine
        .chars()
        .any(|c| c.is_ascii_alphanumeric() && c != '0' && c != 'f')
        .then_some(machine)
}

/// The first `InternalIP`. Kubelet gives it to pods on the host's network.
pub fn internal_ip(node: &Node) -> Option<String> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses
        .iter()
        .find(|address| address.type_ == "InternalIP")
        .map(|address| address.address.clone())
}

/// Whether the annotation is set, to any value but `false`.
pub fn is_annotated(node: &Node, annotation: &str) -> bool {
    node.annotations()
        .get(annotation)
        .is_some_and(|value| value != "false")
}

pub fn is_unschedulable(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

/// Drops the annotations of other programs and most of the status. They change all the time, and we do not read them.
pub fn trim(node: &mut Node) {
    node.annotations_mut()
        .retain(|name, _| name.starts_with(&*OVNChassis::group(&())));
    let NodeStatus {
        addresses,
        node_info,
        ..
    } = node.status.take().unwrap_or_default();
    node.status = Some(NodeStatus {
        addresses,
        node_info,
        ..NodeStatus::default()
    });
}
