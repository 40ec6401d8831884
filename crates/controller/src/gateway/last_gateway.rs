//! Decides whether a gateway stays for the ports that no other can take. Pure.

use ovn_chassis_api::LastGateway;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::names::FORCE_DRAIN_ANNOTATION;
use ovn_chassis_runtime::k8s::nodes::is_annotated;

use super::cloud::{AssessedNode, Cloud};

/// Returns `spec.drain.lastGateway` for a node, or its default.
///
/// The only gateway node may leave by default, because it could never be drained otherwise. The
/// same goes for the gateways of an OVNChassis that is being deleted.
pub fn policy(cloud: &impl Cloud, node: &AssessedNode) -> LastGateway {
    node.chassis.last_gateway().unwrap_or_else(|| {
        match node.chassis.is_deleted() || is_only_gateway(cloud, node) {
            true => LastGateway::Proceed,
            false => LastGateway::Block,
        }
    })
}

/// Whether the removal of the node's role waits for such ports. It does not if it is forced, or if
/// the Node is deleted.
pub fn blocks_drain(cloud: &impl Cloud, node: &AssessedNode) -> bool {
    let mut object = node.node.iter();
    object.any(|node| !is_annotated(node, FORCE_DRAIN_ANNOTATION))
        && policy(cloud, node) == LastGateway::Block
}

/// A gateway counts while it is down or being drained. So does one of another OVNChassis, if it
/// shares a port with the node.
fn is_only_gateway(cloud: &impl Cloud, node: &AssessedNode) -> bool {
    let id = node.chassis_node.spec.system_id.as_ref().map(SystemId::new);
    let peers = id.and_then(|id| cloud.northbound(|index| index.peers_of(&id)).ok());
    let mut peers = peers.iter().flatten().filter_map(|peer| cloud.node(peer));
    if peers.any(|peer| peer.chassis_node.may_host_ports()) {
        return false;
    }
    !cloud.has_gateway_besides(node.name())
}
