//! The time budget of a planned move, and the batch size that meets it. Pure.
//!
//! The deadline is stored in `status.lifecycle.moveBudget`, so a new leader continues the budget.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::MoveBudget;

/// Whether a move uses its budget now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// There is no move, or it has ended.
    Stopped,
    Running,
    /// The move has been unable to proceed for this long.
    Paused(Duration),
}

/// The budget of a move at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    total: Duration,
    pub time_left: Duration,
}

impl Budget {
    /// Reads the `stored` budget. A move that has yet to begin has all of `total`.
    pub fn read(stored: Option<&MoveBudget>, total: Duration, now: Timestamp) -> Self {
        let time_left = stored.map_or(total, |stored| {
            let pause_time = stored.pause_time.as_ref().map(|time| time.0);
            let time_left = stored.deadline.0.duration_since(pause_time.unwrap_or(now));
            time_left.try_into().unwrap_or_default()
        });
        Self {
            total,
            // The previous leader may have had other flags, or a clock that was ahead.
            time_left: time_left.min(total),
        }
    }

    /// How long a move waits for all restarts of other nodes together, and for one idle daemon.
    pub fn wait_limit(self) -> Duration {
        self.total / 3
    }
}

/// Returns the new value of `status.lifecycle.moveBudget`. It changes only with the `clock`.
pub fn update(
    stored: Option<&MoveBudget>,
    clock: Clock,
    total: Duration,
    now: Timestamp,
) -> Option<MoveBudget> {
    match clock {
        Clock::Stopped => None,
        Clock::Paused(duration) => {
            let mut budget = stored?.clone();
            budget.pause_time.get_or_insert(to_time(now - duration));
            Some(budget)
        }
        Clock::Running => {
            let time_left = Budget::read(stored, total, now).time_left;
            let deadline = to_time(now + time_left);
            let running = stored.filter(|stored| stored.pause_time.is_none());
            let unchanged = running.filter(|stored| stored.deadline <= deadline);
            Some(unchanged.cloned().unwrap_or(MoveBudget {
                deadline,
                pause_time: None,
            }))
        }
    }
}

/// The API stores whole seconds.
pub fn to_time(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

/// Measures how much of the budget a batch takes, including the waits before the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    time_left: Option<Duration>,
    time_left_at_last_batch: Option<Duration>,
    batches: u32,
    total_time: Duration,
    longest_time: Duration,
}

impl Schedule {
    /// Records [`Budget::time_left`]. Call it before the other methods.
    pub fn set_time_left(&mut self, time_left: Duration) {
        self.time_left = Some(time_left);
    }

    /// Leaves `time` out of the measurement of the latest batch.
    pub fn exclude(&mut self, time: Duration) {
        if let Some(time_left) = &mut self.time_left_at_last_batch {
            *time_left = time_left.saturating_sub(time);
        }
    }

    /// Records that a batch starts, which ends the measurement of the previous one.
    pub fn record_batch(&mut self) {
        if let Some((before, now)) = self.time_left_at_last_batch.zip(self.time_left) {
            let time = before.saturating_sub(now);
            self.batches += 1;
            self.total_time += time;
            self.longest_time = self.longest_time.max(time);
        }
        self.time_left_at_last_batch = self.time_left;
    }

    /// Returns how many of the `remaining` ports a batch that starts now must have, so that batches
    /// of this size end in time. That is 0 until two batches have been measured.
    pub fn required_size(&self, remaining: usize) -> usize {
        let Some(time_left) = self.time_left else {
            return 0;
        };
        let mut schedule = self.clone();
        schedule.record_batch();
        let batch_time = schedule.mean_time();
        if batch_time >= time_left {
            return remaining;
        }
        (remaining as f64 * batch_time.div_duration_f64(time_left)).ceil() as usize
    }

    /// Leaves out the longest batch: one long wait says nothing about the batches to come.
    fn mean_time(&self) -> Duration {
        let time = self.total_time - self.longest_time;
        let mean = time.checked_div(self.batches.saturating_sub(1));
        mean.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::fixtures::time;

    const TOTAL: Duration = Duration::from_secs(240);
    const PAUSED: Clock = Clock::Paused(Duration::ZERO);
    const PAUSED_EARLIER: Clock = Clock::Paused(Duration::from_secs(20));

    #[rstest]
    #[case::runs(&[(0, Clock::Running), (100, Clock::Running)], 140)]
    #[case::runs_out(&[(0, Clock::Running), (300, Clock::Running)], 0)]
    #[case::blocked_from_the_start(&[(0, PAUSED), (900, Clock::Running)], 240)]
    #[case::paused(&[(0, Clock::Running), (40, PAUSED), (50, PAUSED), (900, Clock::Running)], 200)]
    #[case::noticed_late(&[(0, Clock::Running), (250, PAUSED_EARLIER), (900, Clock::Running)], 10)]
    #[case::next_move(&[(0, Clock::Running), (300, Clock::Stopped), (301, Clock::Running)], 240)]
    #[case::clock_was_ahead(&[(900, Clock::Running), (0, Clock::Running), (40, PAUSED)], 200)]
    fn counts_only_running_time(#[case] history: &[(i64, Clock)], #[case] expected: u64) {
        let mut stored = None;
        let mut time_left = TOTAL;
        for (second, clock) in history {
            stored = update(stored.as_ref(), *clock, TOTAL, time(*second));
            time_left = Budget::read(stored.as_ref(), TOTAL, time(*second)).time_left;
        }
        assert_eq!(time_left.as_secs(), expected);
    }

    #[test]
    fn running_budget_causes_no_writes() {
        let stored = update(None, Clock::Running, TOTAL, time(0));
        for millis in [1, 1500, 240_000, 900_000] {
            let now = time(0) + Duration::from_millis(millis);
            assert_eq!(update(stored.as_ref(), Clock::Running, TOTAL, now), stored);
        }
    }

    /// The last of the `batch_times` repeats.
    #[rstest]
    #[case::enough_time(5, &[10], &[1; 5])]
    #[case::even_batches(302, &[30], &[1, 1, 50, 50, 50, 50, 50, 50])]
    #[case::one_long_wait(9, &[80, 20], &[1; 9])]
    #[case::out_of_time(1000, &[240], &[1, 999])]
    fn batches_grow_as_needed(
        #[case] mut remaining: usize,
        #[case] batch_times: &[u64],
        #[case] expected: &[usize],
    ) {
        let mut schedule = Schedule::default();
        let mut time_left = TOTAL;
        let mut sizes = Vec::new();
        while remaining > 0 {
            schedule.set_time_left(time_left);
            let size = schedule.required_size(remaining).max(1);
            schedule.record_batch();

            let seconds = batch_times.get(sizes.len()).or(batch_times.last());
            time_left = time_left.saturating_sub(Duration::from_secs(*seconds.unwrap()));
            remaining -= size;
            sizes.push(size);
        }
        assert_eq!(sizes, expected);
    }
}
