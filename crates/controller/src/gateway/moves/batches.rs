//! Divides a planned move into batches. Pure. The caller passes the current time.
//!
//! The old gateway releases a port before the new one has its flows, and each router of a
//! transaction waits for the flows of all others. But every transaction also has a fixed cost, which
//! grows with the cloud. So small batches shorten the gaps, and lengthen the move.

use std::time::{Duration, Instant};

use ovn_chassis_ovn::northbound::Step;

/// The most batches that follow the first. That has a single router, in case its successor claims
/// nothing.
const MAX_BATCHES: usize = 15;
/// Batches with this many routers are not divided further.
const SMALL_SIZE: usize = 10;
/// The least time that is set aside for the last batch before a stop.
const MIN_RESERVE: Duration = Duration::from_secs(10);
/// The same for each of its routers, as measured for a single transaction on two cores.
const RESERVE_PER_ROUTER: Duration = Duration::from_millis(30);

/// The batches of a move so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    count: usize,
    /// When the latest was committed, unless the move has waited for something else since.
    committed_at: Option<Instant>,
    /// The time from the commit before that one.
    interval: Duration,
}

impl Pace {
    pub fn record_batch(&mut self, now: Instant) {
        self.count += 1;
        if let Some(previous) = self.committed_at.replace(now) {
            self.interval = now - previous;
        }
    }

    /// Records a wait that does not show how long a batch takes.
    pub fn interrupt(&mut self) {
        self.committed_at = None;
    }

    /// Whether all remaining `routers` have to move now, because the daemons stop in `time_left`.
    pub fn is_out_of_time(
        &self,
        routers: usize,
        time_left: Option<Duration>,
        now: Instant,
    ) -> bool {
        time_left.is_some_and(|time_left| time_left <= self.reserve(routers, now))
    }

    /// Returns the steps of the next batch.
    pub fn select<'a>(
        &self,
        steps: impl Iterator<Item = &'a Step> + Clone,
        time_left: Option<Duration>,
        now: Instant,
    ) -> Vec<Step> {
        let size = self.size(count_routers(steps.clone()), time_left, now);
        let mut selected = Vec::new();
        let mut routers = 0;
        for step in steps {
            // Routers that share an HA chassis group cannot be divided.
            if routers >= size || (routers > 0 && weigh(step) > size) {
                break;
            }
            selected.push(step.clone());
            routers += weigh(step);
        }
        selected
    }

    /// Returns how many of the remaining `routers` move next.
    fn size(&self, routers: usize, time_left: Option<Duration>, now: Instant) -> usize {
        if self.count == 0 && !self.is_out_of_time(routers, time_left, now) {
            return 1;
        }
        let affordable = time_left.map_or(MAX_BATCHES, |time_left| {
            let available = time_left.saturating_sub(self.reserve(routers, now));
            let interval = self.interval(now).as_millis().max(1);
            usize::try_from(available.as_millis() / interval).unwrap_or(MAX_BATCHES)
        });
        let unused = (1 + MAX_BATCHES).saturating_sub(self.count);
        let batches = routers.div_ceil(SMALL_SIZE).min(unused).min(affordable);
        routers.div_ceil(batches.max(1))
    }

    /// How long the next batch is expected to take.
    fn interval(&self, now: Instant) -> Duration {
        let current = self.committed_at.map(|committed_at| now - committed_at);
        self.interval.max(current.unwrap_or_default())
    }

    /// The last batch may be larger than the others, and the old gateway then removes its flows.
    fn reserve(&self, routers: usize, now: Instant) -> Duration {
        let by_size = RESERVE_PER_ROUTER.saturating_mul(routers.try_into().unwrap_or(u32::MAX));
        (2 * self.interval(now)).max(by_size).max(MIN_RESERVE)
    }
}

pub fn count_routers<'a>(steps: impl Iterator<Item = &'a Step>) -> usize {
    steps.map(weigh).sum()
}

/// External ports have few flows, so they do not count beside their router.
fn weigh(step: &Step) -> usize {
    step.routers.max(1)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn steps(routers: impl IntoIterator<Item = usize>) -> Vec<Step> {
        let steps = routers.into_iter().map(|routers| Step {
            routers,
            ..Step::default()
        });
        steps.collect()
    }

    /// Returns the number of steps in each batch, and the duration of the move. A batch takes
    /// `fixed_seconds`, and 15 ms more for each step.
    fn run(mut steps: &[Step], limit: Option<u64>, fixed_seconds: u64) -> (Vec<usize>, Duration) {
        let start = Instant::now();
        let mut elapsed = Duration::ZERO;
        let mut pace = Pace::default();
        let mut sizes = Vec::new();
        while !steps.is_empty() {
            let time_left = limit.map(|limit| Duration::from_secs(limit).saturating_sub(elapsed));
            let size = pace.select(steps.iter(), time_left, start + elapsed).len();
            pace.record_batch(start + elapsed);
            elapsed += Duration::from_millis(1000 * fixed_seconds + 15 * size as u64);
            steps = &steps[size..];
            sizes.push(size);
        }
        (sizes, elapsed)
    }

    #[rstest]
    #[case(1, &[])]
    #[case(11, &[10])]
    #[case(13, &[6; 2])]
    #[case(41, &[10; 4])]
    #[case(301, &[20; 15])]
    #[case(3001, &[200; 15])]
    fn equal_batches_follow_one_router(#[case] routers: usize, #[case] expected: &[usize]) {
        let (sizes, _) = run(&steps(vec![1; routers]), None, 1);
        assert_eq!(sizes, [&[1], expected].concat());
    }

    #[test]
    fn large_shared_group_is_a_batch_of_its_own() {
        assert_eq!(run(&steps([3, 2, 0, 50, 1]), None, 1).0, [1, 2, 1, 1]);
    }

    #[rstest]
    fn move_ends_before_the_stop(
        #[values(300, 1000)] routers: usize,
        #[values(60, 120, 300)] limit: u64,
        #[values(1, 8, 20)] fixed_seconds: u64,
    ) {
        let steps = steps(vec![1; routers]);
        let (sizes, duration) = run(&steps, Some(limit), fixed_seconds);
        assert!(duration.as_secs() < limit, "{sizes:?} in {duration:?}");

        let (unhurried, duration) = run(&steps, None, fixed_seconds);
        if duration.as_secs() < limit / 2 {
            assert_eq!(sizes, unhurried);
        }
    }

    #[rstest]
    #[case(50, 5)]
    #[case(1000, 25)]
    fn without_time_all_routers_move_at_once(#[case] routers: usize, #[case] limit: u64) {
        assert_eq!(run(&steps(vec![1; routers]), Some(limit), 1).0, [routers]);
    }
}
