//! What the placement of gateway ports reads: the nodes, and both OVN databases. Pure.

use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{OVNChassis, OVNChassisNode, Role};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::GatewayIndex;
use ovn_chassis_ovn::southbound::ChassisIndex;

use crate::health::Assessment;

/// The current time on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub wall: Timestamp,
    pub monotonic: Instant,
}

/// The objects that describe one node, and its health.
#[derive(Clone, Debug)]
pub struct AssessedNode {
    pub chassis: Arc<OVNChassis>,
    pub chassis_node: Arc<OVNChassisNode>,
    /// `None` once the Node is deleted.
    pub node: Option<Arc<Node>>,
    pub health: Assessment,
}

impl AssessedNode {
    pub fn name(&self) -> &str {
        &self.chassis_node.spec.node_name
    }

    /// The role that the selectors give the node.
    pub fn selected_role(&self) -> Role {
        let node = self.node.as_deref();
        node.map_or(Role::None, |node| self.chassis.desired_role(node))
    }

    /// Formats a problem of the node as `NODE: CAUSE`.
    pub fn format_cause(&self, cause: &str) -> String {
        format!("{}: {cause}", self.name())
    }
}

/// One OVN deployment, which several OVNChassis may share. No method blocks.
pub trait Cloud {
    /// The node with this system-id, or `None` if the controller does not manage the chassis.
    fn node(&self, id: &SystemId) -> Option<AssessedNode>;

    /// All nodes. This is slow in a large cloud.
    fn nodes(&self) -> Vec<AssessedNode>;

    /// Whether another node of this OVNChassis has the gateway role or the gateway flag.
    fn has_gateway_besides(&self, name: &str) -> bool;

    fn northbound<T>(&self, read: impl FnOnce(&GatewayIndex) -> T) -> Result<T, NotSynced>;

    fn southbound<T>(&self, read: impl FnOnce(&ChassisIndex) -> T) -> Result<T, NotSynced>;

    /// The node name of a chassis, or its system-id if the controller does not manage it.
    fn display_name(&self, id: &SystemId) -> String;
}
