//! Whether another gateway can take ports. Pure.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::conditions::node::UPLINKS_READY;
use ovn_chassis_api::conditions::reported_age;
use ovn_chassis_api::names::PARK_ANNOTATION;
use ovn_chassis_api::{MoveState, NodePhase, ParkingCause, PlannedRestart, Role};
use ovn_chassis_runtime::k8s::nodes::{is_annotated, is_cordoned};

use crate::gateway::checks::outage::is_cut_off;
use crate::gateway::cloud::AssessedNode;
use crate::health::{Assessment, RESTART_GRACE_PERIOD};

/// Whether another chassis can take gateway ports, in order of preference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Availability {
    /// It can take ports now. So can a chassis that this controller does not manage.
    #[default]
    Available,
    /// It is cordoned, parked or already drained, or is itself waiting for this chassis. It gets a
    /// port only from a drain, a stop or a failover, and only if no other chassis can take it.
    LastResort,
    /// It is being drained or restarted, or is about to be unparked. Ports wait until that has
    /// finished, unless they are cut off.
    Busy,
    /// It restarts, or computes flows. Ports wait for it, unless they are known to be cut off.
    Restarting,
    /// It has failed to claim ports. A drain cannot be undone, so it still sends its ports there if
    /// no other chassis can take them.
    Overdue,
    /// It is not known to work. It gets only ports that are cut off, and keeps those it has.
    Unknown,
    /// It does not forward or is out of sync, but OVN may still choose it.
    Unhealthy,
    /// OVN skips it.
    Unregistered,
}

/// Another gateway chassis that is a candidate for some of the ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub availability: Availability,
    /// The physical networks for which it has a bridge mapping.
    pub networks: BTreeSet<String>,
    /// Those on which it does not forward.
    pub failed_networks: BTreeSet<String>,
    /// See [`crate::gateway::parking::has_just_recovered`].
    pub has_just_recovered: bool,
    /// Its own ports are returning to it.
    pub is_returning: bool,
    /// What is wrong with it, as `NODE: CAUSE`.
    pub problem: Option<String>,
}

/// Why a gateway that works cannot carry the traffic of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkFault<'a> {
    Unmapped(&'a String),
    Failed,
}

impl Peer {
    /// Checks the gateway for a port on this physical network. Together with [`rate_health`], this
    /// decides whether it may get the port in a move, a failover or a return.
    pub fn find_fault<'a>(&self, network: Option<&'a String>) -> Option<NetworkFault<'a>> {
        if is_cut_off(network, &self.failed_networks) {
            return Some(NetworkFault::Failed);
        }
        let unmapped = network.filter(|network| !self.networks.contains(*network));
        unmapped.map(NetworkFault::Unmapped)
    }
}

/// Returns whether a node could take gateway ports, judging by its health alone.
pub fn rate_health(health: &Assessment) -> Availability {
    if health.is_restarting && !health.forwards.is_no() {
        return Availability::Restarting;
    }
    if !health.works() && !health.is_new {
        // The last report of an unreachable node may still be true.
        let had_fault =
            !health.is_current() && health.faults.iter().any(|f| f.type_ != UPLINKS_READY);
        if had_fault || health.forwards.is_no() || health.in_sync.is_no() {
            return Availability::Unhealthy;
        }
        return Availability::Unknown;
    }

    if health.stop.is_some() {
        return Availability::Restarting;
    }

    Availability::Available
}

/// Returns whether a node can take gateway ports now. With `must_yield`, it has to take them even
/// while it is moving its own.
pub fn availability(
    node: &AssessedNode,
    has_lost_network: bool,
    must_yield: bool,
    now: Timestamp,
) -> Availability {
    let by_health = rate_health(&node.health);
    if by_health != Availability::Available {
        return by_health;
    }

    let spec = &node.chassis_node.spec;
    let placement = &node.chassis_node.lifecycle().placement;
    let is_losing_role = spec.gateway_flag.is_set() && spec.role < Role::Gateway;
    // A restart can last for a whole outage, so ports do not wait for one that is overdue.
    let is_updating = node
        .chassis_node
        .planned_restart()
        .map(|restart| match restart {
            PlannedRestart::Imminent => placement.port_move != Some(MoveState::Blocked),
            PlannedRestart::Running(since) | PlannedRestart::Recovering(since) => {
                reported_age(since, now).unsigned_abs() < RESTART_GRACE_PERIOD.get()
            }
        });

    match node.chassis_node.phase() {
        NodePhase::MovingTraffic if must_yield => Availability::LastResort,
        _ if is_losing_role || is_updating == Some(true) => Availability::Busy,
        // If another client recreates its rows, they are removed again.
        NodePhase::Evacuated => Availability::LastResort,
        phase if phase.forbids_gateway_flag() => Availability::Busy,
        _ if has_lost_network && node.chassis.fails_over() => Availability::LastResort,
        _ if is_updating.is_some() || is_out_of_service(node) => Availability::LastResort,
        NodePhase::Returning if placement.port_move == Some(MoveState::Blocked) => {
            Availability::Available
        }
        phase if placement.parking.is_some() || !phase.is_steady() => Availability::Busy,
        _ => Availability::Available,
    }
}

/// Adjusts the availability of a peer for a chassis that is stopping. Its ports cannot wait for
/// long, and must not wait for a peer that is itself waiting for this chassis.
pub fn adjust_for_stop(node: &AssessedNode, peer: &mut Peer) {
    let chassis_node = &node.chassis_node;
    let is_in_hold_down = chassis_node.parking_cause() == Some(ParkingCause::HoldDown);
    let is_moving = matches!(
        chassis_node.phase(),
        NodePhase::MovingTraffic | NodePhase::Returning
    );

    if node.health.stop.is_some() || !chassis_node.keeps_rows() {
        peer.availability = Availability::Unhealthy;
        peer.problem = Some(node.format_cause("it is being stopped or drained too"));
    } else if peer.availability == Availability::Busy && (is_in_hold_down || is_moving) {
        peer.availability = Availability::LastResort;
    }
}

/// Whether the node is parked or cordoned, and nobody can tell when that ends.
fn is_out_of_service(node: &AssessedNode) -> bool {
    let is_requested = |node: &_| is_cordoned(node) || is_annotated(node, PARK_ANNOTATION);
    let cause = node.chassis_node.parking_cause();

    node.node.as_deref().is_some_and(is_requested) || cause == Some(ParkingCause::FailedReturn)
}
