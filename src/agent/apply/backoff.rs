//! Limits how often the agent writes to the local database when its writes do not last.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The backoff resets after this long without a failure or repair.
const BACKOFF_RESET_THRESHOLD: Duration = Duration::from_secs(60);

/// Exponential backoff for failed writes and repeated repairs.
#[derive(Debug)]
pub struct WriteBackoff {
    /// The time of the last failure or repair.
    last_attempt: Option<Instant>,
    delay: Duration,
    delays: ExponentialBackoff,
}

impl Default for WriteBackoff {
    fn default() -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(MIN_BACKOFF)
            .with_max_delay(MAX_BACKOFF)
            .without_max_times()
            .build();
        Self {
            last_attempt: None,
            delay: Duration::ZERO,
            delays,
        }
    }
}

impl WriteBackoff {
    /// Returns the end of the current delay, or `None` if it is over.
    pub fn retry_at(&self, now: Instant) -> Option<Instant> {
        let retry_at = self.last_attempt? + self.delay;
        (retry_at > now).then_some(retry_at)
    }

    /// Records the outcome of a write.
    pub fn record(&mut self, now: Instant, succeeded: bool, is_repair: bool) {
        if succeeded && !is_repair {
            *self = Self::default();
            return;
        }

        let is_first = self
            .last_attempt
            .is_none_or(|last| now.duration_since(last) >= BACKOFF_RESET_THRESHOLD);
        if is_first {
            *self = Self::default();
        }
        self.last_attempt = Some(now);
        self.delay = if is_first && succeeded {
            // A single repair does not delay the next write.
            Duration::ZERO
        } else {
            self.delays.next().unwrap_or(MAX_BACKOFF)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_after(
        backoff: &mut WriteBackoff,
        now: Instant,
        succeeded: bool,
        is_repair: bool,
    ) -> Duration {
        backoff.record(now, succeeded, is_repair);
        backoff.retry_at(now).unwrap_or(now) - now
    }

    #[test]
    fn backoff_grows_and_resets() {
        let now = Instant::now();
        for (succeeded, first) in [(false, MIN_BACKOFF), (true, Duration::ZERO)] {
            let backoff = &mut WriteBackoff::default();
            assert_eq!(delay_after(backoff, now, succeeded, true), first);
            let second = (first * 2).max(MIN_BACKOFF);
            assert_eq!(delay_after(backoff, now, succeeded, true), second);

            for _ in 0..20 {
                backoff.record(now, succeeded, true);
            }
            assert_eq!(delay_after(backoff, now, succeeded, true), MAX_BACKOFF);

            let later = now + BACKOFF_RESET_THRESHOLD;
            assert_eq!(delay_after(backoff, later, succeeded, true), first);
            assert_eq!(delay_after(backoff, now, true, false), Duration::ZERO);
            assert_eq!(delay_after(backoff, now, succeeded, true), first);
        }
    }
}
