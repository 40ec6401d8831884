//! Accessors for Node objects.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use kube::{Resource, ResourceExt};

use crate::api::OVNChassis;

/// The API server does not limit `systemUUID`, which is copied to other objects.
const MAX_UUID_BYTES: usize = 64;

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

/// Whether the node is cordoned.
pub fn is_unschedulable(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

/// Drops third-party annotations and the conditions, which change often and which the controller
/// does not read.
pub fn trim(node: &mut Node) {
    node.annotations_mut()
        .retain(|name, _| name.starts_with(&*OVNChassis::group(&())));
    if let Some(status) = &mut node.status {
        status.conditions = None;
    }
}
