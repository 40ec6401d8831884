//! Decides when a new `ovn-controller` has computed all of its flows. Pure.
//!
//! It fetches the Southbound database in rounds: each answer reveals more datapaths, whose rows it
//! requests next. No command shows whether a request is outstanding. So it has finished once it has
//! been idle for a while, and its flows have stopped growing. Time in which it is too busy to
//! answer does not count, nor does time without the database. One that has far fewer flows than the
//! previous daemon is probably waiting for a database that has stalled, and gets much longer.

use std::time::Duration;

use ovn_chassis_runtime::ops::PolicyTimer;

use crate::ovs::appctl::ControllerUsage;

/// The least time between two calls of [`Computation::record`].
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the Southbound database may take for one round of a small node.
const IDLE_PERIOD: PolicyTimer = PolicyTimer::new("IDLE_PERIOD", Duration::from_secs(5));
/// It gets another second for each this many flows that the node had.
const FLOWS_PER_SECOND: u64 = 20_000;
/// The idle time of a daemon that has computed too little is this many times as long.
const SHORTFALL_FACTOR: u32 = 12;
/// No flow needs less memory than this (`struct desired_flow` in `controller/ofctrl.c`).
const MIN_FLOW_BYTES: u64 = 160;
/// Growth below 1 % is not a round: a busy chassis learns addresses all the time.
const TOLERANCE_DIVISOR: u64 = 100;
/// Further growth comes from changes in the cloud. OVN 25.09 has the same limit.
const MAX_ROUNDS: u32 = 20;

/// The state of `ovn-controller` at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sample {
    /// It does not listen on its control socket.
    #[default]
    Absent,
    /// It listens, but has not answered in time.
    Busy,
    Answered {
        /// Whether it is connected to the Southbound database.
        is_connected: bool,
        usage: ControllerUsage,
    },
}

impl Sample {
    /// Whether it is on its way to complete flows, rather than stopped or without its database.
    pub fn is_working(self) -> bool {
        self == Self::Busy || self.computed_kib().is_some()
    }

    /// Whether it has installed flows, and the switch has acknowledged all of them.
    pub fn has_installed(self) -> bool {
        matches!(self, Self::Answered { usage, .. } if usage.has_installed && !usage.has_backlog)
    }

    /// One that has installed flows keeps them without the database, and installs them again.
    fn computed_kib(self) -> Option<u64> {
        match self {
            Self::Answered {
                is_connected,
                usage,
            } if is_connected || usage.has_installed => usage.desired_flows_kib,
            _ => None,
        }
    }
}

/// The progress of one `ovn-controller`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Computation {
    /// The size of its flows after the latest round.
    computed_kib: u64,
    rounds: u32,
    idle_for: Duration,
}

impl Computation {
    /// Records one sample.
    pub fn record(&mut self, sample: Sample) {
        let Some(computed_kib) = sample.computed_kib() else {
            // After a reconnect, it has to fetch the current round again.
            if sample != Sample::Busy {
                self.idle_for = Duration::ZERO;
            }
            return;
        };

        let has_grown = computed_kib > self.computed_kib + self.computed_kib / TOLERANCE_DIVISOR;
        if has_grown && self.rounds < MAX_ROUNDS {
            self.computed_kib = computed_kib;
            self.rounds += 1;
            self.idle_for = Duration::ZERO;
        } else {
            self.idle_for += SAMPLE_INTERVAL;
        }
    }

    /// Whether all flows are computed. `previous_flows` is the number that the switch still has
    /// from the previous daemon, or 0.
    pub fn is_finished(&self, previous_flows: u64) -> bool {
        let extension = Duration::from_secs(previous_flows / FLOWS_PER_SECOND);
        let is_too_little = self.computed_kib * 1024 < previous_flows * MIN_FLOW_BYTES;
        let factor = if is_too_little { SHORTFALL_FACTOR } else { 1 };
        self.idle_for >= IDLE_PERIOD.get() * factor + extension
    }
}

#[cfg(test)]
pub mod tests {
    use rstest::rstest;

    use super::*;

    /// A connected daemon whose flows have this size.
    pub fn computed(kib: u64, has_installed: bool) -> Sample {
        Sample::Answered {
            is_connected: true,
            usage: ControllerUsage {
                desired_flows_kib: (kib > 0).then_some(kib),
                has_installed,
                ..ControllerUsage::default()
            },
        }
    }

    fn held(kib: u64) -> Sample {
        computed(kib, false)
    }

    fn disconnected(mut sample: Sample) -> Sample {
        if let Sample::Answered { is_connected, .. } = &mut sample {
            *is_connected = false;
        }
        sample
    }

    /// Returns the second in which the daemon has finished, given its state in each second.
    fn finished_at(previous_flows: u64, state: fn(u64) -> Sample) -> Option<u64> {
        let mut computation = Computation::default();
        let mut seconds = (0..2400).map(|sample| sample / 4);
        seconds.find(|second| {
            computation.record(state(*second));
            computation.is_finished(previous_flows)
        })
    }

    #[rstest]
    #[case::small_node(|_| held(60), Some(5))]
    #[case::slow_rounds(|s: u64| held(10 << (s / 4).min(3)), Some(17))]
    #[case::busy(|s| if (1..25).contains(&s) { Sample::Busy } else { held(6) }, Some(29))]
    #[case::hung(|s| if s < 1 { held(6) } else { Sample::Busy }, None)]
    #[case::first_answer_is_late(|s| held(if s < 30 { 0 } else { 60 }), Some(35))]
    #[case::database_is_lost(|s| if s < 4 { held(6) } else { disconnected(held(6)) }, None)]
    #[case::reconnect(|s| if s == 4 { disconnected(held(6)) } else { held(6) }, Some(9))]
    #[case::cached_flows(|_| disconnected(computed(60, true)), Some(5))]
    #[case::learns_addresses(|s| held(20_000 + 10 * s), Some(5))]
    #[case::workloads_keep_arriving(|s| held(60 + 10 * s), Some(24))]
    fn finishes_after_idle_time(#[case] state: fn(u64) -> Sample, #[case] expected: Option<u64>) {
        assert_eq!(finished_at(0, state), expected);
    }

    #[rstest]
    #[case::complete(400, |_| held(100), 5)]
    #[case::database_stalls(400, |s| held(if s < 40 { 10 } else { 100 }), 45)]
    #[case::workloads_have_left(400, |_| held(10), 60)]
    #[case::large_node(380_000, |s| held(if s < 15 { 70_000 } else { 90_000 }), 39)]
    fn waits_longer_the_more_flows_it_would_replace(
        #[case] previous_flows: u64,
        #[case] state: fn(u64) -> Sample,
        #[case] expected: u64,
    ) {
        assert_eq!(finished_at(previous_flows, state), Some(expected));
    }
}
