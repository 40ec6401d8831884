//! Decides whether a node is parked, why, and until when. Pure.
//!
//! A node is parked for the first of the [`ParkingCause`]s that applies. Once none does, it stays
//! parked until it has forwarded and followed for the hold-down time. That time doubles with each
//! failure, so that a flapping node does not keep moving the ports.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::names::PARK_ANNOTATION;
use ovn_chassis_api::{HoldDown, NodePhase, Parking, ParkingCause};
use ovn_chassis_runtime::k8s::nodes::{is_annotated, is_cordoned};
use ovn_chassis_runtime::ops::PolicyTimer;

use super::cloud::AssessedNode;
use super::successors::{Hosts, Outage};
use crate::health::{DaemonState, StopKind};

/// The shortest hold-down time. Unparking a gateway earlier drops more packets.
const UNPARK_DELAY: PolicyTimer = PolicyTimer::new("UNPARK_DELAY", Duration::from_secs(15));
/// Limits the hold-down time to four minutes.
const MAX_DOUBLINGS: i32 = 4;
/// Each such period without a failure halves the hold-down time.
const DECAY_PERIOD: Duration = Duration::from_secs(600);

/// Returns the failure for which a node must give up its ports at once, if any.
///
/// `lost_networks` is the result of [`super::networks::find_lost`].
///
/// `find_displaced` returns the ports that the node lacks although it has the highest priority.
/// They count only together with evidence from the node, so no other node can have it parked.
pub fn find_outage(
    node: &AssessedNode,
    lost_networks: Option<BTreeSet<String>>,
    find_displaced: impl FnOnce() -> Hosts,
) -> Option<Outage> {
    let health = &node.health;
    if !node.chassis.fails_over() || !node.chassis_node.is_candidate() || health.is_new {
        return None;
    }

    // Unknown neither starts a parking nor ends one.
    let networks = match lost_networks {
        Some(networks) => networks,
        None if node.chassis_node.lifecycle().placement.is_failing() => {
            health.failed_networks.clone()
        }
        None => BTreeSet::new(),
    };

    let may_have_lost_bfd = !health.forwards.is_yes() || health.ovs != DaemonState::Ready;
    let may_not_claim = !health.forwards.is_yes() || health.lasting_cause().is_some();
    // The ports of a return are on their way to it, and the move limits how long that may take.
    let is_late = health.is_busy && node.chassis_node.phase() == NodePhase::Returning;
    let is_suspect = (may_have_lost_bfd || may_not_claim) && !is_late;
    let mut displaced = is_suspect.then(find_displaced).unwrap_or_default();
    displaced.retain(|_, host| match host {
        Some(_) => may_have_lost_bfd,
        None => may_not_claim,
    });

    // A port may remain bound to a dead node, if OVN has chosen a gateway that does not claim it.
    let has_moved = displaced.values().any(Option::is_some);
    let is_total = health.forwards.is_no() || (has_moved && !health.forwards.is_yes());
    let has_failed = is_total || !displaced.is_empty() || !networks.is_empty();
    let has_lost_network = health.is_current() && !networks.is_empty();
    let mut uplinks = networks.clone();
    uplinks.retain(|network| node.chassis_node.failed_networks().contains(network));
    has_failed.then(|| Outage {
        is_total,
        networks,
        uplinks,
        is_certain: health.forwards.is_no() || (has_lost_network && displaced.is_empty()),
        displaced,
    })
}

/// Returns who has asked for the node to be parked, if anybody has.
pub fn find_request(node: &AssessedNode) -> Option<ParkingCause> {
    let has_annotation = |node: &_| is_annotated(node, PARK_ANNOTATION);
    let slot = node.chassis_node.spec.rollout_slot.as_ref();

    if node.node.as_deref().is_some_and(has_annotation) {
        Some(ParkingCause::Request)
    } else if node.chassis.parks_on_cordon() && node.node.as_deref().is_some_and(is_cordoned) {
        Some(ParkingCause::Cordon)
    } else if slot.is_some_and(|slot| slot.park) {
        Some(ParkingCause::Rollout)
    } else {
        node.health.stop.map(|_| ParkingCause::Stop)
    }
}

/// Whether the node works, and the latest decision found no failure for which it is parked.
pub fn is_fit(node: &AssessedNode) -> bool {
    node.health.works() && !node.chassis_node.lifecycle().placement.is_failing()
}

/// The input of [`decide`] that the node's objects do not hold.
#[derive(Clone, Copy, Debug)]
pub struct Findings {
    /// The result of [`find_outage`].
    pub has_outage: bool,
    /// The node did not claim its ports when they last returned.
    pub has_failed_return: bool,
}

/// Returns the new values of `status.lifecycle.parking` and `status.lifecycle.holdDown`.
pub fn decide(
    node: &AssessedNode,
    findings: Findings,
    now: Timestamp,
) -> (Option<Parking>, Option<HoldDown>) {
    if !node.chassis_node.can_be_parked() {
        return (None, None);
    }
    let stored = &node.chassis_node.lifecycle().placement;
    let is_fit = node.health.works() && !findings.has_outage;

    let is_failing = findings.has_outage || (stored.is_failing() && !is_fit);
    let mut hold_down = stored.hold_down.clone();
    if is_new_container_stop(node) {
        hold_down = update_hold_down(hold_down.as_ref(), true, now);
    }
    let hold_down = update_hold_down(hold_down.as_ref(), is_failing, now);

    let cause = match find_request(node) {
        Some(cause @ (ParkingCause::Request | ParkingCause::Cordon)) => cause,
        _ if is_failing => ParkingCause::Failure,
        Some(cause) => cause,
        None if findings.has_failed_return => ParkingCause::FailedReturn,
        None if stored.parking.is_some() => ParkingCause::HoldDown,
        None => return (None, hold_down),
    };

    // The time runs whatever the cause, so a healthy node returns as soon as it is unparked. The
    // minimum is for a previous leader whose clock was ahead.
    let latest = now + hold_down_time(hold_down.as_ref());
    let stored_until = stored.parking.as_ref().and_then(|p| p.until.as_ref());
    let stays_fit = is_fit && node.health.stop.is_none();
    let until = stays_fit.then(|| stored_until.map_or(latest, |until| until.0.min(latest)));

    let parking = Parking {
        cause,
        until: until.map(Time),
    };
    let is_over = cause == ParkingCause::HoldDown && parking.has_rested(now);
    ((!is_over).then_some(parking), hold_down)
}

/// A failing liveness probe stops the switch again and again, so each such stop counts as a failure.
fn is_new_container_stop(node: &AssessedNode) -> bool {
    node.health.stop == Some(StopKind::Container) && node.chassis_node.stop_response().is_none()
}

/// How long a node with this history must be fit before it is unparked.
pub fn hold_down_time(hold_down: Option<&HoldDown>) -> Duration {
    let doublings = hold_down.map_or(0, |hold_down| hold_down.doublings);
    UNPARK_DELAY.get() * (1 << doublings.clamp(0, MAX_DOUBLINGS))
}

/// Records whether the node is failing. Returns `None` if no failure is left to remember.
fn update_hold_down(
    stored: Option<&HoldDown>,
    is_failing: bool,
    now: Timestamp,
) -> Option<HoldDown> {
    let Some(stored) = stored else {
        return is_failing.then(HoldDown::default);
    };
    let Some(recovered_at) = &stored.recovery_time else {
        return Some(HoldDown {
            recovery_time: (!is_failing).then_some(Time(now)),
            ..*stored
        });
    };

    let stable_for = now.duration_since(recovered_at.0).unsigned_abs();
    let periods = stable_for.as_secs() / DECAY_PERIOD.as_secs();
    let left = stored
        .doublings
        .saturating_sub(periods.try_into().unwrap_or(i32::MAX));
    if !is_failing {
        return (left >= 0).then(|| stored.clone());
    }
    Some(HoldDown {
        doublings: left.saturating_add(1).clamp(0, MAX_DOUBLINGS),
        recovery_time: None,
    })
}

#[cfg(test)]
mod tests;
