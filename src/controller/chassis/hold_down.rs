//! Decides how long a gateway stays parked after its uplinks have recovered. Pure.
//!
//! The hold-down time doubles with each failure, so that a flapping link does not keep moving the
//! ports. It only ever delays the failback.

use std::time::{Duration, Instant};

use crate::ops::PolicyTimer;

/// How long a parked gateway must be healthy before it is unparked. Unparking it earlier drops
/// more packets.
pub const UNPARK_DELAY: PolicyTimer = PolicyTimer::new("UNPARK_DELAY", Duration::from_secs(15));
/// Limits the hold-down time to four minutes.
const MAX_DOUBLINGS: u32 = 4;
/// Each such period without a failure halves the next hold-down time.
const DECAY_PERIOD: Duration = Duration::from_secs(600);

/// The uplink failures of one gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldDown {
    /// How many times [`UNPARK_DELAY`] is doubled.
    doublings: u32,
    /// `None` while an uplink is down.
    recovered_at: Option<Instant>,
}

impl HoldDown {
    /// Records the state of the uplinks. Returns `None` if no failure is left to remember.
    pub fn update(previous: Option<Self>, has_failed: bool, now: Instant) -> Option<Self> {
        let previous = previous.filter(|hold_down| hold_down.next_doublings(now).is_some());
        if has_failed {
            let doublings = previous.and_then(|hold_down| hold_down.next_doublings(now));
            return Some(Self {
                doublings: doublings.unwrap_or(0),
                recovered_at: None,
            });
        }

        let mut hold_down = previous?;
        hold_down.recovered_at.get_or_insert(now);
        Some(hold_down)
    }

    /// The doublings that apply if an uplink is down at `now`, or `None` once all have decayed.
    fn next_doublings(&self, now: Instant) -> Option<u32> {
        let Some(recovered_at) = self.recovered_at else {
            return Some(self.doublings);
        };
        let stable_for = now.saturating_duration_since(recovered_at);
        let periods = u32::try_from(stable_for.as_secs() / DECAY_PERIOD.as_secs()).ok()?;
        let doublings = self.doublings.checked_sub(periods)? + 1;
        Some(doublings.min(MAX_DOUBLINGS))
    }

    /// How long the uplinks must stay up.
    pub fn period(&self) -> Duration {
        UNPARK_DELAY.get() * 2_u32.pow(self.doublings)
    }

    /// How much longer the gateway stays parked at least, or `None` if the hold-down is over.
    pub fn remaining(&self, now: Instant) -> Option<Duration> {
        let elapsed = now.saturating_duration_since(self.recovered_at.unwrap_or(now));
        (elapsed < self.period()).then(|| self.period() - elapsed)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Returns the hold-down time in seconds after each failure. `gaps` holds the seconds for which
    /// the uplink is up before it.
    fn periods(gaps: &[u64]) -> Vec<u64> {
        let mut now = Instant::now();
        let mut state = None;
        let mut periods = Vec::new();
        for gap in gaps {
            now += Duration::from_secs(*gap);
            for has_failed in [true, true, false] {
                state = HoldDown::update(state, has_failed, now);
            }
            periods.push(state.unwrap().period().as_secs());
        }
        periods
    }

    #[rstest]
    #[case::doubles_up_to_a_bound(&[0, 1, 1, 1, 1, 1], &[15, 30, 60, 120, 240, 240])]
    #[case::decays(&[0, 1, 1, 600, 1200], &[15, 30, 60, 60, 30])]
    #[case::is_forgotten(&[0, 600], &[15, 15])]
    fn damps_flaps(#[case] gaps: &[u64], #[case] expected: &[u64]) {
        assert_eq!(periods(gaps), expected);
    }

    #[test]
    fn counts_from_recovery() {
        let start = Instant::now();
        let later = start + DECAY_PERIOD;
        assert_eq!(HoldDown::update(None, false, start), None);

        let failed = HoldDown::update(None, true, start);
        assert_eq!(failed.unwrap().remaining(later), Some(UNPARK_DELAY.get()));

        let recovered = HoldDown::update(failed, false, later).unwrap();
        assert_eq!(recovered.remaining(later), Some(UNPARK_DELAY.get()));
        let half = UNPARK_DELAY.get() / 2;
        assert_eq!(recovered.remaining(later + half), Some(half));
        assert_eq!(recovered.remaining(later + UNPARK_DELAY.get()), None);
    }
}
