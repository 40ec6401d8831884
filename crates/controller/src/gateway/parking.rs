//! Decides whether a node is parked, why, and until when. Pure.
//!
//! A node is parked for the first of the [`ParkingCause`]s that applies. Once none does, it stays
//! parked until it has forwarded packets and been in sync for the hold-down time. That time doubles
//! with each failure, so that a flapping node does not keep moving the ports.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::names::PARK_ANNOTATION;
use ovn_chassis_api::{HoldDown, Parking, ParkingCause, PlacementStatus};
use ovn_chassis_runtime::k8s::nodes::{is_annotated, is_cordoned};
use ovn_chassis_runtime::ops::PolicyTimer;

use super::cloud::AssessedNode;
use super::wait::{POLL_INTERVAL, Requeue};
use crate::health::{DaemonState, StopKind};

/// The shortest hold-down time. Unparking a gateway earlier drops more packets.
const UNPARK_DELAY: PolicyTimer = PolicyTimer::new("UNPARK_DELAY", Duration::from_secs(15));
/// Limits the hold-down time to four minutes.
const MAX_DOUBLINGS: i32 = 4;
/// Each such period without a failure halves the hold-down time.
const DECAY_PERIOD: Duration = Duration::from_secs(600);

/// Returns who has asked for the node to be parked, if anybody has.
pub fn find_request(node: &AssessedNode) -> Option<ParkingCause> {
    let has_annotation = |node: &_| is_annotated(node, PARK_ANNOTATION);

    if node.node.as_deref().is_some_and(has_annotation) {
        Some(ParkingCause::Request)
    } else if node.chassis.parks_on_cordon() && node.node.as_deref().is_some_and(is_cordoned) {
        Some(ParkingCause::Cordon)
    } else if node.chassis_node.must_park_for_restart() {
        Some(ParkingCause::Restart)
    } else {
        node.health.stop.map(|_| ParkingCause::Stop)
    }
}

/// Whether the node works, and the latest decision found no failure for which it is parked.
pub fn is_operational(node: &AssessedNode) -> bool {
    node.health.works() && !node.chassis_node.lifecycle().placement.is_failing()
}

/// Whether the node is parked after a failure, and has worked for less than the shortest hold-down
/// time. A port that is cut off waits no longer than that, however often the node has failed.
pub fn has_just_recovered(node: &AssessedNode, now: Timestamp) -> bool {
    let placement = &node.chassis_node.lifecycle().placement;
    let (Some(parking), Some(hold_down)) = (&placement.parking, &placement.hold_down) else {
        return false;
    };
    let extension = hold_down_time(Some(hold_down)) - hold_down_time(None);
    node.health.works() && !parking.is_hold_down_over(now + extension)
}

/// The input of [`decide`] that the node's objects do not hold.
#[derive(Clone, Copy, Debug)]
pub struct Findings {
    /// The result of [`super::checks::outage::find_outage`].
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
    let is_operational = node.health.works() && !findings.has_outage;

    let is_failing = findings.has_outage || (stored.is_failing() && !is_operational);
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

    // The hold-down time runs whatever the cause, so a healthy node gets its ports back as soon as
    // it is unparked. The stored time is capped in case a previous leader's clock was ahead.
    let latest = now + hold_down_time(hold_down.as_ref());
    let stored_until = stored.parking.as_ref().and_then(|p| p.until.as_ref());
    let stays_operational = is_operational && node.health.stop.is_none();
    let until = stays_operational.then(|| stored_until.map_or(latest, |until| until.0.min(latest)));

    let parking = Parking {
        cause,
        until: until.map(Time),
    };
    let is_over = cause == ParkingCause::HoldDown && parking.is_hold_down_over(now);
    ((!is_over).then_some(parking), hold_down)
}

/// Requests another decision for the times at which [`decide`] may have another result. `status`
/// has its latest one.
pub fn schedule(
    node: &AssessedNode,
    status: &PlacementStatus,
    now: Timestamp,
    requeue: &mut Requeue,
) {
    let parking = status.parking.as_ref();
    let until = parking.and_then(|parking| parking.until.as_ref());
    let time_left = until.and_then(|until| Duration::try_from(until.0.duration_since(now)).ok());
    requeue.within(time_left);

    let health = &node.health;
    let may_fail = status.has_gateway_rows && health.ovs != DaemonState::Ready;
    if health.is_restarting && (may_fail || parking.is_some()) {
        requeue.within(POLL_INTERVAL);
    }
}

/// A failing liveness probe stops the switch again and again, so each such stop counts as a
/// failure.
fn is_new_container_stop(node: &AssessedNode) -> bool {
    node.health.stop == Some(StopKind::Container) && node.chassis_node.stop_response().is_none()
}

/// How long a node with this history must be operational before it is unparked.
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
