//! Decides which nodes have a drain blocker. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{LastGateway, MoveState, NodePhase};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_runtime::k8s::nodes::{is_cordoned, is_not_ready};

use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::last_gateway;

/// What to do with the drain blocker of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Create it unless it exists.
    Create,
    /// Neither create nor delete it.
    Keep,
    /// Delete it, so that a drain can finish.
    Delete,
}

/// Decides on a gateway that a cordon parks.
pub fn decide(cloud: &impl Cloud, gateway: &AssessedNode) -> Plan {
    let (Some(node), Some(id)) = (&gateway.node, &gateway.chassis_node.spec.system_id) else {
        return Plan::Delete;
    };
    let id = SystemId::new(id);

    // A node that has only lost its kubelet still carries traffic.
    let is_dead = is_not_ready(node) && !gateway.health.forwards.is_yes();
    if is_dead {
        return Plan::Delete;
    }

    match may_need_to_wait(cloud, gateway, &id) {
        Ok(false) => Plan::Delete,
        // This includes a standby gateway. Eviction ignores the PodDisruptionBudget of a pending
        // pod, so the pod must run before any port arrives.
        Ok(true) if !is_cordoned(node) => Plan::Create,
        Ok(true) if have_ports_left(cloud, gateway, &id).unwrap_or(false) => Plan::Delete,
        // Nothing is created on a cordoned node, so a user can end the wait by deleting the pod.
        Ok(true) | Err(_) => Plan::Keep,
    }
}

/// Whether the chassis is a candidate for any port that a drain would wait for. By default, the
/// only gateway of a cluster is not. Its drain then depends neither on the controller nor on the
/// databases, whose pods it may evict.
fn may_need_to_wait(
    cloud: &impl Cloud,
    gateway: &AssessedNode,
    id: &SystemId,
) -> Result<bool, NotSynced> {
    match last_gateway::policy(cloud, gateway) {
        LastGateway::Proceed => Ok(!find_other_gateways(cloud, id)?.is_empty()),
        LastGateway::Block => cloud.northbound(|index| index.is_candidate(id)),
    }
}

/// Returns the other candidates for the ports of a chassis, except those that no longer exist: they
/// have neither an OVNChassisNode nor a `Chassis` row. One of our nodes counts while it is down.
fn find_other_gateways(cloud: &impl Cloud, id: &SystemId) -> Result<BTreeSet<SystemId>, NotSynced> {
    let mut peers = cloud.northbound(|index| index.peers_of(id))?;
    peers.retain(|peer| {
        let is_registered = || cloud.southbound(|index| index.registered(peer).is_some());
        cloud.node(peer).is_some() || is_registered().unwrap_or(true)
    });
    Ok(peers)
}

/// Whether the move has ended, including its connection transfers, and has left behind only the
/// ports that `spec.drain.lastGateway` allows.
fn have_ports_left(
    cloud: &impl Cloud,
    gateway: &AssessedNode,
    id: &SystemId,
) -> Result<bool, NotSynced> {
    let placement = &gateway.chassis_node.lifecycle().placement;
    if gateway.chassis_node.phase() != NodePhase::Parked || placement.port_move.is_some() {
        return Ok(false);
    }

    // Another gateway may have sent ports here just before the cordon.
    let others = find_other_gateways(cloud, id)?;
    let mut peers = others.iter().filter_map(|peer| cloud.node(peer));
    if peers
        .any(|peer| peer.chassis_node.lifecycle().placement.port_move == Some(MoveState::Running))
    {
        return Ok(false);
    }

    let ports = cloud.southbound(|index| {
        let mut ports = index.ports_on(id).clone();
        // The ports of a move that was undone may still be on their way back.
        if !placement.failed_successors.is_empty() {
            ports.extend(index.unbound_ports().cloned());
        }
        ports
    })?;

    let waits_as_last_gateway = last_gateway::policy(cloud, gateway) == LastGateway::Block;
    cloud.northbound(|index| {
        !ports.iter().any(|port| {
            let rows = index.effective_rows(port);
            let is_candidate = rows.iter().any(|row| row.chassis == *id);
            let has_other_gateway = rows.iter().any(|row| others.contains(&row.chassis));
            is_candidate && (has_other_gateway || waits_as_last_gateway)
        })
    })
}
