//! Holds a batch of gateway ports until the daemons at both ends are idle. Pure.
//! The caller passes the current time.
//!
//! After the release or the claim of a port, an ovn-controller often recomputes all of its flows
//! (see docs/measurements.md). A batch that arrived meanwhile would be down for that long, and cause
//! the next one. No database shows that work, so the agents are asked: the controller increments
//! `status.lifecycle.barrier`, and the agent copies it to `status.passedBarrier` once its
//! ovn-controller and ovs-vswitchd respond promptly.
//!
//! `NB_Global.nb_cfg` is no alternative, because every chassis in the cloud answers each increment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;

use super::pace::time_until;

/// Whether a batch may start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Passage {
    #[default]
    Passed,
    /// The agents of these chassis have to be asked.
    Ask(Vec<SystemId>),
    /// Wait at most this long for the agents of these chassis.
    Wait(Vec<SystemId>, Duration),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Request {
    number: i64,
    /// Since when the agent owes an answer. Asking it again does not restart the wait.
    unanswered_since: Option<Instant>,
    /// It was not answered in time.
    is_overdue: bool,
    /// Ports have moved since, so its answer proves nothing.
    is_outdated: bool,
}

/// The latest request to each agent during one move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Barrier {
    requests: BTreeMap<SystemId, Request>,
}

impl Barrier {
    /// `passed` has `status.passedBarrier` of each node that takes part in the next batch. After
    /// `limit`, the move goes on without an agent until that answers.
    pub fn check(
        &mut self,
        passed: &BTreeMap<SystemId, i64>,
        limit: Duration,
        now: Instant,
    ) -> Passage {
        let mut unasked = Vec::new();
        let mut awaited = Vec::new();
        let mut delay = Duration::MAX;

        for (id, passed) in passed {
            let Some(request) = self.requests.get_mut(id) else {
                unasked.push(id.clone());
                continue;
            };
            let is_answered = *passed >= request.number;
            request.unanswered_since.take_if(|_| is_answered);
            if request.is_outdated && (is_answered || !request.is_overdue) {
                unasked.push(id.clone());
            } else if let Some(since) = request.unanswered_since {
                let remaining = time_until(since + limit, now);
                request.is_overdue = remaining.is_none();
                awaited.extend(remaining.map(|_| id.clone()));
                delay = delay.min(remaining.unwrap_or(Duration::MAX));
            }
        }

        if !unasked.is_empty() {
            Passage::Ask(unasked)
        } else if !awaited.is_empty() {
            Passage::Wait(awaited, delay)
        } else {
            Passage::Passed
        }
    }

    /// Records that `status.lifecycle.barrier` of a node was set to `number`.
    pub fn record_request(&mut self, id: SystemId, number: i64, now: Instant) {
        let previous = self.requests.get(&id);
        let unanswered_since = previous.and_then(|request| request.unanswered_since);
        let request = Request {
            number,
            unanswered_since: unanswered_since.or(Some(now)),
            is_overdue: false,
            is_outdated: false,
        };
        self.requests.insert(id, request);
    }

    /// Records that ports are moving, so that the next batch needs new answers.
    pub fn invalidate(&mut self) {
        for request in self.requests.values_mut() {
            request.is_outdated = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(80);

    fn passed(a: i64, b: i64) -> BTreeMap<SystemId, i64> {
        [("a".into(), a), ("b".into(), b)].into()
    }

    fn ask_both(now: Instant) -> Barrier {
        let mut barrier = Barrier::default();
        let both = vec!["a".into(), "b".into()];
        assert_eq!(barrier.check(&passed(0, 7), LIMIT, now), Passage::Ask(both));
        barrier.record_request("a".into(), 1, now);
        barrier.record_request("b".into(), 8, now);
        barrier
    }

    #[test]
    fn each_batch_needs_new_answers() {
        let now = Instant::now();
        let mut barrier = ask_both(now);
        let waiting = Passage::Wait(vec!["b".into()], LIMIT);
        assert_eq!(barrier.check(&passed(1, 7), LIMIT, now), waiting);
        // Another move has asked it again.
        assert_eq!(barrier.check(&passed(1, 9), LIMIT, now), Passage::Passed);

        barrier.invalidate();
        let both = vec!["a".into(), "b".into()];
        assert_eq!(barrier.check(&passed(1, 9), LIMIT, now), Passage::Ask(both));
    }

    #[test]
    fn asking_again_does_not_restart_the_wait() {
        let start = Instant::now();
        let mut barrier = ask_both(start);
        barrier.invalidate();
        barrier.check(&passed(1, 7), LIMIT, start + LIMIT / 2);
        barrier.record_request("a".into(), 2, start + LIMIT / 2);
        barrier.record_request("b".into(), 9, start + LIMIT / 2);

        let waiting = Passage::Wait(vec!["a".into()], LIMIT / 2);
        assert_eq!(barrier.check(&passed(1, 7), LIMIT, start + LIMIT), waiting);
    }

    #[test]
    fn silent_agent_delays_a_move_once() {
        let start = Instant::now();
        let now = start + LIMIT;
        let mut barrier = ask_both(start);
        assert_eq!(barrier.check(&passed(1, 7), LIMIT, now), Passage::Passed);

        barrier.invalidate();
        assert_eq!(
            barrier.check(&passed(1, 7), LIMIT, now),
            Passage::Ask(vec!["a".into()])
        );
        barrier.record_request("a".into(), 2, now);
        assert_eq!(barrier.check(&passed(2, 7), LIMIT, now), Passage::Passed);

        assert_eq!(
            barrier.check(&passed(2, 8), LIMIT, now),
            Passage::Ask(vec!["b".into()])
        );
    }
}
