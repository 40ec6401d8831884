//! Tracks the gateway ports of a node while they move to other chassis.
//!
//! One read of the Southbound database is not enough to call a move finished, because a port
//! binding can flap. [`PortMove`] therefore records how long the ports have been bound to the node
//! or absent from it:
//!
//! ```text
//!            ┌──► Bound { since } ──┐   the last port leaves
//! Untracked ─┤         ▲            ▼
//!            │         └───── Vacated { since }
//!            └──────────────────────▲
//! ```
//!
//! This module is pure: the caller passes the current time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::gateway_ports::FailoverPlan;
use super::phase::PortStatus;
use crate::api::{NodePhase, Role};
use crate::ops::PolicyTimer;

/// How long the Southbound database must show that all ports have left. A binding flaps in about a
/// third of all moves.
const VACATED_SETTLE_PERIOD: Duration = Duration::from_secs(1);
/// How long ports must be bound to a node that stays a gateway before its priority is lowered.
/// After the rollout of another gateway they fail back on their own.
const BOUND_SETTLE_PERIOD: PolicyTimer =
    PolicyTimer::new("BOUND_SETTLE_PERIOD", Duration::from_secs(5));
/// How often to check for a successor while ports are waiting for one.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check for a successor while a parked node hosts ports that no chassis could take.
const STRANDED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// What to do with a [`PortMove`] in the node's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracking {
    /// The ports have to move: call [`PortMove::update`].
    Update,
    /// The ports need not move now, but a drain may follow: call [`PortMove::suspend`].
    Suspend,
    /// No move is in progress: call [`PortMove::reset`].
    Reset,
}

impl Tracking {
    /// Selects the tracking for a node from its phase, its role, whether it must be parked, and
    /// whether that is only for a handover.
    pub fn for_node(phase: NodePhase, role: Role, must_park: bool, in_handover: bool) -> Self {
        use NodePhase::*;

        match phase {
            MovingTraffic | RemovingRows => Self::Update,
            Pending | Active if role == Role::None => Self::Update,
            Parked if must_park && !in_handover => Self::Update,
            Parked => Self::Suspend,
            Pending | Active | ClearingFlag | Evacuated | Stopping | Deregistering | Gone => {
                Self::Reset
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The ports have not been read since the move began or was suspended.
    #[default]
    Untracked,
    /// At least one port that has to move is bound to the node.
    Bound { since: Instant },
    /// No port that has to move is bound to the node.
    Vacated { since: Instant },
}

/// The input of [`PortMove::update`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The ports as both databases show them now.
    pub plan: &'a FailoverPlan,
    /// The node keeps the gateway role, so it is being parked rather than drained.
    pub stays_gateway: bool,
    /// The gateway priority of the chassis is known to be lowered.
    pub is_lowered: bool,
    /// See [`super::gateway_ports::FailoverCause::wants_parking`].
    pub wants_parking: bool,
}

/// The result of [`PortMove::update`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// How far the move has come.
    pub status: PortStatus,
    /// See [`super::phase::Facts::should_lower`].
    pub should_lower: bool,
    /// When the result may change without an event that triggers a reconcile.
    pub requeue_after: Option<Duration>,
}

/// The state of the move of one node's gateway ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortMove {
    state: State,
    ports: BTreeSet<String>,
}

impl PortMove {
    /// Returns all ports that have been bound to the node since the move began.
    pub fn ports(&self) -> &BTreeSet<String> {
        &self.ports
    }

    /// Stops the timers. The port names are kept, because the result of a subsequent drain reports
    /// where they went.
    pub fn suspend(&mut self) {
        self.state = State::Untracked;
    }

    /// Discards the move.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Records the current location of the ports and returns the progress of the move.
    pub fn update(&mut self, input: Input<'_>, now: Instant) -> Progress {
        let plan = input.plan;
        self.ports.extend(plan.bound.iter().cloned());

        let is_vacated = plan.bound.is_empty();
        let elapsed = self.transition(is_vacated, now);
        let mut progress = if is_vacated {
            self.vacated_progress(input, elapsed)
        } else {
            bound_progress(input, elapsed)
        };

        progress.should_lower &= plan.lowering.is_some();
        let timers = [progress.requeue_after, poll_interval(input)];
        progress.requeue_after = timers.into_iter().flatten().min();
        progress
    }

    /// Enters the state that matches the bindings, and returns the time spent in it.
    fn transition(&mut self, is_vacated: bool, now: Instant) -> Duration {
        match (self.state, is_vacated) {
            (State::Bound { since }, false) | (State::Vacated { since }, true) => {
                return now.saturating_duration_since(since);
            }
            (_, false) => self.state = State::Bound { since: now },
            (_, true) => self.state = State::Vacated { since: now },
        }
        Duration::ZERO
    }

    fn vacated_progress(&self, input: Input<'_>, elapsed: Duration) -> Progress {
        // A binding can only flap if something has moved.
        let has_moved = input.is_lowered || !self.ports.is_empty();
        let settles_in = if has_moved {
            remaining(VACATED_SETTLE_PERIOD, elapsed)
        } else {
            None
        };

        let would_fail_back = input.stays_gateway && input.plan.would_fail_back;
        let status = if would_fail_back {
            PortStatus::WouldFailBack
        } else if settles_in.is_some() {
            PortStatus::Settling
        } else {
            PortStatus::Vacated
        };

        Progress {
            status,
            // Even a standby must not be OVN's next choice while it has no uplink.
            should_lower: would_fail_back || input.plan.is_urgent,
            requeue_after: settles_in,
        }
    }
}

fn bound_progress(input: Input<'_>, elapsed: Duration) -> Progress {
    let settles_in = if input.stays_gateway && !input.plan.is_urgent {
        remaining(BOUND_SETTLE_PERIOD.get(), elapsed)
    } else {
        None
    };

    Progress {
        status: PortStatus::Bound,
        should_lower: settles_in.is_none(),
        requeue_after: settles_in,
    }
}

/// Polling is needed because another chassis can also become available when a grace period ends.
fn poll_interval(input: Input<'_>) -> Option<Duration> {
    let plan = input.plan;
    if !plan.bound.is_empty() && plan.lowering.is_none() {
        Some(SUCCESSOR_POLL_INTERVAL)
    } else if input.wants_parking && !plan.stranded.is_empty() {
        Some(STRANDED_POLL_INTERVAL)
    } else {
        None
    }
}

/// Returns the rest of `period`, or `None` once it is over.
fn remaining(period: Duration, elapsed: Duration) -> Option<Duration> {
    (elapsed < period).then(|| period - elapsed)
}

#[cfg(test)]
mod tests;
