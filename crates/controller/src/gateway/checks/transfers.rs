//! Finds out before a move whether two gateways could transfer connections. Pure.
//!
//! Gateways that share a port repeat a transfer without connections, and report when it fails.

use std::net::SocketAddr;

use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{
    MAX_TRANSFERS, OVNChassisNode, TRANSFER_ID_LENGTH, TransferCheck, TransferFailure,
    TransferProblem,
};

use crate::gateway::cloud::{AssessedNode, Cloud};

/// How other gateways reach and recognize an agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub fingerprint: String,
}

impl Endpoint {
    pub fn of(node: &OVNChassisNode) -> Option<Self> {
        let endpoint = node.transfer_endpoint()?;
        Some(Self {
            address: SocketAddr::new(node.ip()?, endpoint.port.try_into().ok()?),
            fingerprint: endpoint.fingerprint.clone(),
        })
    }
}

/// Whether the node's agent runs checks and counts connections, which that of 0.1.0 does not.
pub fn runs_checks(node: &OVNChassisNode) -> bool {
    let endpoint = node.transfer_endpoint();
    endpoint.is_some_and(|endpoint| endpoint.runs_checks == Some(true))
}

/// Returns the new values of `transferChecks` and `transferFailure` in `status.lifecycle`.
pub fn check(
    cloud: &impl Cloud,
    node: &AssessedNode,
    id: &SystemId,
) -> (Vec<TransferCheck>, Option<TransferFailure>) {
    let own = &node.chassis_node;
    if own.transfer_endpoint().is_none() {
        return (Vec::new(), None);
    }
    let Ok(ids) = cloud.northbound(|index| index.peers_of(id)) else {
        let stored = &own.lifecycle().placement;
        let failure = stored.transfer_failure.clone();
        return (stored.transfer_checks.clone(), failure);
    };

    let peers = Vec::from_iter(ids.iter().filter_map(|id| cloud.node(id)));
    let checks = peers
        .iter()
        .filter_map(|peer| build_check(own, &peer.chassis_node));

    // The conditions of a node that does not work have the better explanation.
    let can_be_judged =
        |node: &AssessedNode| node.health.works() && node.chassis_node.may_host_ports();
    let mut destinations = peers.iter().filter(|peer| can_be_judged(peer));
    let failed =
        destinations.find_map(|peer| Some((find_problem(own, &peer.chassis_node)?, peer.name())));
    let unmanaged = || {
        let groups = own.lifecycle().gateway_ports.iter();
        let mut successors = groups.filter_map(|group| group.next.as_deref());
        let is_unmanaged = |id: &SystemId| ids.contains(id) && cloud.node(id).is_none();
        let successor = successors.find(|name| is_unmanaged(&SystemId::new(*name)))?;
        Some((TransferProblem::NotOffered, successor))
    };
    let failure = failed.or_else(unmanaged);
    let failure = failure.map(|(reason, destination)| TransferFailure {
        reason,
        source: node.name().to_owned(),
        destination: destination.to_owned(),
    });
    (
        checks.take(MAX_TRANSFERS).collect(),
        failure.filter(|_| can_be_judged(node)),
    )
}

/// Returns why `source` is known to be unable to send connections to `destination`, if it is.
pub fn find_problem(
    source: &OVNChassisNode,
    destination: &OVNChassisNode,
) -> Option<TransferProblem> {
    if Endpoint::of(source)
        .and(Endpoint::of(destination))
        .is_none()
    {
        return Some(TransferProblem::NotOffered);
    }
    let check = build_check(destination, source)?;
    // A source with more peers than checks rejects the others.
    let mut offered = source.lifecycle().placement.transfer_checks.iter();
    offered.find(|offer| offer.id == check.id)?;
    let mut failures = destination.failed_transfer_checks().iter();
    failures.find(|failure| failure.id == check.id)?.problem
}

/// A new agent has a new key, so the failures with its predecessor no longer count.
fn build_check(own: &OVNChassisNode, peer: &OVNChassisNode) -> Option<TransferCheck> {
    let (near, far) = (Endpoint::of(own)?, Endpoint::of(peer)?);
    let ends = [(&near).min(&far), (&near).max(&far)];
    let ends = ends.map(|end| format!("{} {}", end.address, end.fingerprint));

    (runs_checks(own) && runs_checks(peer)).then(|| TransferCheck {
        id: sha256_hex(&ends.join(" "), TRANSFER_ID_LENGTH),
        address: far.address.to_string(),
        fingerprint: far.fingerprint,
    })
}
