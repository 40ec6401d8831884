//! Paces a planned move of gateway ports. Pure. The caller passes the current time.
//!
//! The old gateway releases a port before the new one has its flows, and each port of a transaction
//! waits for the flows of all others. Ports therefore move in batches. The first has one port, and
//! the size then adapts until a batch is claimed within [`TARGET_CLAIM_TIME`]. The [`super::budget`]
//! may require larger ones.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ovn_chassis_ovn::northbound::Step;
use ovn_chassis_runtime::ops::PolicyTimer;

/// How long a batch may make no progress before its ports count as unclaimed.
pub const CLAIM_TIMEOUT: PolicyTimer = PolicyTimer::new("CLAIM_TIMEOUT", Duration::from_secs(20));
/// How long the claim of a batch should take, unless a single port needs half of that already.
/// ovn-controller computes the flows in that time, so it approximates the gap in the traffic.
const TARGET_CLAIM_TIME: Duration = Duration::from_millis(500);
const MAX_BATCH_PORTS: usize = 256;

/// What the Southbound database shows of a move.
#[derive(Clone, Debug, Default)]
pub struct Bindings {
    /// The ports that are bound nowhere.
    pub unbound: BTreeSet<String>,
    /// The ports that are bound, but whose chassis has not installed their flows.
    pub installing: BTreeSet<String>,
    /// The number of the chassis' `HA_Chassis` rows that have the minimum priority. It changes when
    /// ovn-northd has processed a transaction.
    pub lowest_rows: usize,
}

/// Whether the next batch may start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pace {
    Ready,
    /// Check again after this time, or when a binding changes.
    Wait(Duration),
    /// These ports were not claimed in time.
    Stalled(Vec<String>),
}

/// The measurement of a batch that has yet to be claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stopwatch {
    ports: usize,
    /// The time that ovn-northd needs does not count: traffic still flows, and smaller batches
    /// would not shorten it.
    started_at: Instant,
}

/// Decides when the next batch of a move starts, and how many ports it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pacer {
    /// The ports of the latest batch.
    batch: BTreeSet<String>,
    /// Those that have not been claimed even once.
    unclaimed: BTreeSet<String>,
    stopwatch: Option<Stopwatch>,
    /// [`Bindings::lowest_rows`] at the latest update.
    lowest_rows: usize,
    /// When a change of that number was committed that has yet to reach the Southbound database.
    sent_to_northd_at: Option<Instant>,
    progressed_at: Option<Instant>,
    /// Since when a port that was claimed has been unbound again, or not up.
    unsettled_since: Option<Instant>,
    /// The shortest claim time since the last batch with one port: what even that would take.
    overhead: Duration,
    /// The number of ports for the next batch. It has at least one.
    size: usize,
}

impl Pacer {
    /// Records the state of the latest batch. `in_transit` holds the ports whose priorities have
    /// changed but which have not arrived. They may also stem from a previous leader.
    pub fn update(
        &mut self,
        in_transit: &BTreeSet<String>,
        bindings: &Bindings,
        now: Instant,
    ) -> Pace {
        self.record_claims(in_transit, bindings, now);
        if !self.unclaimed.is_empty() {
            if let Some(sent_at) = self.sent_to_northd_at {
                // No gateway has seen the change yet, so none is to blame.
                let until_outage = time_until(sent_at + CLAIM_TIMEOUT.get(), now);
                return Pace::Wait(until_outage.unwrap_or(CLAIM_TIMEOUT.get()));
            }
            // A failover can exceed a batch, and ovn-controller claims all of its ports together.
            let batches = self.unclaimed.len().div_ceil(MAX_BATCH_PORTS) as u32;
            let deadline = *self.progressed_at.get_or_insert(now) + batches * CLAIM_TIMEOUT.get();
            return wait_or_stall(&self.unclaimed, deadline, now);
        }

        if in_transit.is_empty() && self.batch.is_disjoint(&bindings.installing) {
            self.unsettled_since = None;
            return Pace::Ready;
        }
        // The old gateway's release may follow the claim and undo it. The new one often recomputes
        // all of its flows before it claims the port again, but it is known to work.
        let deadline = *self.unsettled_since.get_or_insert(now) + 3 * CLAIM_TIMEOUT.get();
        wait_or_stall(in_transit, deadline, now)
    }

    fn record_claims(&mut self, in_transit: &BTreeSet<String>, bindings: &Bindings, now: Instant) {
        let mut unclaimed = &self.unclaimed & in_transit;
        unclaimed.extend(in_transit.difference(&self.batch).cloned());
        self.batch.extend(unclaimed.iter().cloned());
        if unclaimed != self.unclaimed {
            self.unclaimed = unclaimed;
            self.progressed_at = Some(now);
        }

        let is_released = !self.unclaimed.is_disjoint(&bindings.unbound);
        let has_arrived = is_released || self.lowest_rows != bindings.lowest_rows;
        self.lowest_rows = bindings.lowest_rows;
        if self.awaits_northd() && has_arrived {
            self.progressed_at = Some(now);
            if let Some(stopwatch) = &mut self.stopwatch {
                stopwatch.started_at = now;
            }
        }
        if has_arrived || self.unclaimed.is_empty() {
            self.sent_to_northd_at = None;
        }

        if let Some(stopwatch) = self.stopwatch.take_if(|_| self.unclaimed.is_empty()) {
            self.resize(stopwatch.ports, now - stopwatch.started_at);
        }
    }

    /// Sets the size to the number of ports that would have met the target. One measurement may be
    /// an outlier, so it doubles or halves the size at most, even if the batch was a larger group.
    fn resize(&mut self, ports: usize, claim_time: Duration) {
        if ports == 1 || claim_time < self.overhead {
            self.overhead = claim_time;
        }
        // Smaller batches do not reduce the overhead, which varies by about its own length.
        let target = TARGET_CLAIM_TIME.max(2 * self.overhead);
        let factor = target.div_duration_f64(claim_time).clamp(0.5, 2.0);
        let limit = MAX_BATCH_PORTS.min(2 * self.size.max(1));
        self.size = ((ports as f64 * factor).round() as usize).min(limit);
    }

    /// Whether the latest transaction has yet to arrive in the Southbound database.
    pub fn awaits_northd(&self) -> bool {
        self.sent_to_northd_at.is_some()
    }

    /// Returns how long ovn-northd has been away, if it is. A shorter wait than [`CLAIM_TIMEOUT`] is
    /// its ordinary work.
    pub fn northd_outage(&self, now: Instant) -> Option<Duration> {
        let duration = now - self.sent_to_northd_at?;
        (duration >= CLAIM_TIMEOUT.get()).then_some(duration)
    }

    /// Lets the timeouts count from the next update.
    pub fn restart_timeouts(&mut self) {
        self.progressed_at = None;
        self.unsettled_since = None;
    }

    /// Returns when the move last made progress.
    pub fn progressed_at(&self) -> Option<Instant> {
        self.progressed_at
    }

    /// Returns the first steps that together fill a batch, whose size is at least `required`. A
    /// step is never split.
    pub fn select<'a>(&self, steps: impl Iterator<Item = &'a Step>, required: usize) -> Vec<Step> {
        let mut selected = Vec::new();
        let mut ports = 0;
        for step in steps {
            ports += step.ports.len();
            if ports > self.size.max(required) && !selected.is_empty() {
                break;
            }
            selected.push(step.clone());
        }
        selected
    }

    /// Records that a batch was committed.
    pub fn start(&mut self, ports: BTreeSet<String>, now: Instant) {
        *self = Self {
            stopwatch: Some(Stopwatch {
                ports: ports.len(),
                started_at: now,
            }),
            batch: ports.clone(),
            unclaimed: ports,
            progressed_at: Some(now),
            unsettled_since: None,
            ..*self
        };
    }

    /// Records that priorities have changed outside of a batch. Its ports may have another
    /// successor now, which gets the full time to claim them.
    pub fn restart(&mut self) {
        *self = Self {
            lowest_rows: self.lowest_rows,
            sent_to_northd_at: self.sent_to_northd_at,
            ..Self::default()
        };
    }

    /// Records that the committed transaction is going to change [`Bindings::lowest_rows`].
    pub fn await_northd(&mut self, now: Instant) {
        self.sent_to_northd_at.get_or_insert(now);
    }
}

fn wait_or_stall(ports: &BTreeSet<String>, deadline: Instant, now: Instant) -> Pace {
    match time_until(deadline, now) {
        Some(delay) => Pace::Wait(delay),
        None if ports.is_empty() => Pace::Ready,
        None => Pace::Stalled(ports.iter().cloned().collect()),
    }
}

/// Returns the time until `deadline`, or `None` once it has passed.
pub fn time_until(deadline: Instant, now: Instant) -> Option<Duration> {
    (now < deadline).then(|| deadline - now)
}

#[cfg(test)]
mod tests;
