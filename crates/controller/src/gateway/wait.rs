//! Deadlines and limits for waits. Pure. The caller passes the current time.

use std::time::{Duration, Instant};

/// How often to check for a change that triggers no reconcile, such as the end of a grace period.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval for a state that can last for days.
pub const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// When a decision has to be made again, even if nothing triggers a reconcile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requeue {
    pub delay: Option<Duration>,
}

impl Requeue {
    /// Keeps the shortest of all delays.
    pub fn within(&mut self, delay: impl Into<Option<Duration>>) {
        self.delay = self.delay.into_iter().chain(delay.into()).min();
    }
}

/// Returns the time until `deadline`, or `None` once it has passed.
pub fn time_until(deadline: Instant, now: Instant) -> Option<Duration> {
    (now < deadline).then(|| deadline - now)
}

/// The total time that a batch has waited for one cause. If that reaches its limit, the cause may
/// never end, so the rest of the move does not wait for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TotalWait {
    total: Duration,
    started_at: Option<Instant>,
    has_expired: bool,
}

impl TotalWait {
    /// Starts another wait, and returns how long it may last. Returns `None` if the earlier ones
    /// have reached `limit`.
    pub fn start(&mut self, limit: Duration, now: Instant) -> Option<Duration> {
        self.stop(now);
        self.has_expired = self.total >= limit;
        if self.has_expired {
            return None;
        }
        self.started_at = Some(now);
        Some(limit - self.total)
    }

    /// Adds the current wait, if any, to the total.
    pub fn stop(&mut self, now: Instant) {
        if let Some(started_at) = self.started_at.take() {
            self.total += now - started_at;
        }
    }

    /// Gives the next batch the whole limit, unless this one has reached it.
    pub fn renew(&mut self) {
        if !self.has_expired {
            *self = Self::default();
        }
    }
}
