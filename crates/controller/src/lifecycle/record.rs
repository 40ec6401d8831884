//! A node's entry in `status.nodes` of the OVNChassis, which Jobs and some phases wait for. Pure.

use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::{NodePhase, NodeRecord, OVNChassisNode, Role};

/// Limit for the hash that is copied from an agent's report.
const MAX_HASH_BYTES: usize = 1024;

/// The fields of a [`NodeRecord`] that users and the node reconciler wait for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct DrainState<'a> {
    name: &'a str,
    serves_as_gateway: bool,
    gateway_evacuated: bool,
    leaving: bool,
}

impl<'a> From<&'a NodeRecord> for DrainState<'a> {
    fn from(record: &'a NodeRecord) -> Self {
        Self {
            name: &record.name,
            serves_as_gateway: record.serves_as_gateway,
            gateway_evacuated: record.gateway_evacuated,
            leaving: record.leaving,
        }
    }
}

/// Renders a node's entry in `status.nodes`. A node that is `Gone` has none.
pub fn render_record(node: &OVNChassisNode, stored: Option<&NodeRecord>) -> Option<NodeRecord> {
    let phase = node.phase();
    if phase == NodePhase::Gone {
        return None;
    }

    // A node that only hosts external ports also passes through `MovingTraffic`. It must not be
    // recorded as a gateway because of that.
    let is_giving_up_ports = phase.is_giving_up_ports()
        && (node.spec.gateway_flag.is_set() || phase != NodePhase::MovingTraffic);
    let is_gateway =
        (node.spec.gateway_flag.is_set() && node.has_gateway_flag()) || is_giving_up_ports;
    let was_gateway = stored.is_some_and(|record| record.serves_as_gateway);
    let gateway_evacuated = node.lifecycle().gateway_evacuated;
    let status = node.status.as_ref();
    let applied_hash = status.and_then(|status| status.applied_hash.as_ref());

    Some(NodeRecord {
        name: node.spec.node_name.clone(),
        system_id: node.spec.system_id.clone(),
        // This stays true until the evacuation is confirmed, so both fields change in one write.
        serves_as_gateway: !gateway_evacuated && (is_gateway || was_gateway),
        config_hash: applied_hash.map(|hash| truncate_text(hash, MAX_HASH_BYTES)),
        gateway_evacuated,
        fabric: stored.is_some_and(|record| record.fabric),
        leaving: node.spec.role == Role::None,
    })
}

/// Whether the stored entry reflects the node's current [`DrainState`].
pub fn is_record_current(node: &OVNChassisNode, stored: Option<&NodeRecord>) -> bool {
    let current = render_record(node, stored);
    current.as_ref().map(DrainState::from) == stored.map(DrainState::from)
}
