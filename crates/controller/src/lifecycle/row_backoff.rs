//! Rate-limits the removal of gateway rows that another Northbound client keeps recreating.
//!
//! Pure. The caller passes the current time.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBuilder};
use ovn_chassis_api::NodePhase;

/// The delays between removals on an evacuated node.
const REMOVAL_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .with_max_delay(Duration::from_secs(32))
    .without_max_times();
/// After this many removals, the rows are left in place until the backoff resets.
const MAX_REMOVALS: usize = 16;
/// How long after the last removal the backoff resets.
const BACKOFF_RESET_PERIOD: Duration = Duration::from_secs(3600);

/// The recent removals of one node's gateway rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowBackoff {
    removals: usize,
    last_removal: Option<Instant>,
}

impl RowBackoff {
    /// Records a transaction that removed at least one row.
    pub fn record_removal(&mut self, now: Instant) {
        self.removals += 1;
        self.last_removal = Some(now);
    }

    /// Returns the number of removals since the last reset.
    pub fn removals(&self) -> usize {
        self.removals
    }

    /// Returns whether the controller has given up removing the rows.
    pub fn is_exhausted(&self) -> bool {
        self.removals >= MAX_REMOVALS
    }

    /// Discards all recorded removals.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Resets the backoff if the last removal was long enough ago.
    pub fn reset_if_expired(&mut self, now: Instant) {
        if self
            .last_removal
            .is_some_and(|last| now >= last + BACKOFF_RESET_PERIOD)
        {
            self.reset();
        }
    }

    /// Returns the time until the next removal is allowed, or `None` if it is allowed now.
    pub fn remaining_delay(&self, phase: NodePhase, now: Instant) -> Option<Duration> {
        let elapsed = now.saturating_duration_since(self.last_removal?);
        let delay = if self.is_exhausted() && phase.forbids_gateway_rows() {
            BACKOFF_RESET_PERIOD
        } else if phase == NodePhase::Evacuated {
            REMOVAL_BACKOFF.build().take(self.removals).last()?
        } else {
            return None;
        };

        (elapsed < delay).then(|| delay - elapsed)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn after_removals(removals: usize, now: Instant) -> RowBackoff {
        let mut backoff = RowBackoff::default();
        for _ in 0..removals {
            backoff.record_removal(now);
        }
        backoff
    }

    #[rstest]
    #[case(NodePhase::Evacuated, 0, None)]
    #[case(NodePhase::Evacuated, 1, Some(1))]
    #[case(NodePhase::Evacuated, 2, Some(2))]
    #[case(NodePhase::Evacuated, 6, Some(32))]
    #[case(NodePhase::Evacuated, 15, Some(32))]
    #[case(NodePhase::Evacuated, 16, Some(3600))]
    #[case(NodePhase::RemovingRows, 15, None)]
    #[case(NodePhase::RemovingRows, 16, Some(3600))]
    #[case(NodePhase::Deregistering, 16, Some(3600))]
    #[case(NodePhase::Active, 16, None)]
    fn delay_by_phase_and_removals(
        #[case] phase: NodePhase,
        #[case] removals: usize,
        #[case] seconds: Option<u64>,
    ) {
        let now = Instant::now();
        let delay = after_removals(removals, now).remaining_delay(phase, now);
        assert_eq!(delay, seconds.map(Duration::from_secs));
    }

    #[test]
    fn delay_counts_down() {
        let start = Instant::now();
        let backoff = after_removals(3, start);

        let delay = backoff.remaining_delay(NodePhase::Evacuated, start + Duration::from_secs(3));
        assert_eq!(delay, Some(Duration::from_secs(1)));
        let delay = backoff.remaining_delay(NodePhase::Evacuated, start + Duration::from_secs(4));
        assert_eq!(delay, None);
    }

    #[test]
    fn resets_after_an_hour() {
        let start = Instant::now();
        let mut backoff = after_removals(MAX_REMOVALS, start);

        backoff.reset_if_expired(start + Duration::from_secs(3599));
        assert!(backoff.is_exhausted());
        backoff.reset_if_expired(start + Duration::from_secs(3600));
        assert_eq!(backoff.removals(), 0);
    }
}
