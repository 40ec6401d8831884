//! Holds a batch of gateway ports until the ovn-controllers at both ends are idle. Pure.
//! The caller passes the current time.
//!
//! The release and the claim of a port race, and the ovn-controller that loses recomputes all of
//! its flows. A batch that arrived meanwhile would be down for that long, and would provoke the
//! next recompute. No database shows that work, so the agents are asked: the controller increments
//! `status.lifecycle.barrier`, and the agent copies it to `status.passedBarrier` once its
//! ovn-controller responds promptly.
//!
//! `NB_Global.nb_cfg` is no alternative, because every chassis in the cloud answers each increment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_runtime::ops::PolicyTimer;

use super::pace::time_until;

/// How long a move waits for an agent. It then goes on without that agent until it answers.
const BARRIER_TIMEOUT: PolicyTimer = PolicyTimer::new("BARRIER_TIMEOUT", Duration::from_secs(60));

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
    deadline: Instant,
    /// It was still unanswered at its deadline.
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
    /// `passed` has `status.passedBarrier` of each node that takes part in the next batch.
    pub fn check(&mut self, passed: &BTreeMap<SystemId, i64>, now: Instant) -> Passage {
        let mut unasked = Vec::new();
        let mut awaited = Vec::new();
        let mut delay = Duration::MAX;

        for (id, passed) in passed {
            let Some(request) = self.requests.get_mut(id) else {
                unasked.push(id.clone());
                continue;
            };
            let is_answered = *passed >= request.number;
            if request.is_outdated && (is_answered || !request.is_overdue) {
                unasked.push(id.clone());
            } else if !is_answered {
                let remaining = time_until(request.deadline, now);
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
        let request = Request {
            number,
            deadline: now + BARRIER_TIMEOUT.get(),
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

    fn passed(a: i64, b: i64) -> BTreeMap<SystemId, i64> {
        [("a".into(), a), ("b".into(), b)].into()
    }

    fn ask_both(now: Instant) -> Barrier {
        let mut barrier = Barrier::default();
        let both = vec!["a".into(), "b".into()];
        assert_eq!(barrier.check(&passed(0, 7), now), Passage::Ask(both));
        barrier.record_request("a".into(), 1, now);
        barrier.record_request("b".into(), 8, now);
        barrier
    }

    #[test]
    fn each_batch_needs_new_answers() {
        let now = Instant::now();
        let mut barrier = ask_both(now);
        let waiting = Passage::Wait(vec!["b".into()], BARRIER_TIMEOUT.get());
        assert_eq!(barrier.check(&passed(1, 7), now), waiting);
        // Another move has asked it again.
        assert_eq!(barrier.check(&passed(1, 9), now), Passage::Passed);

        barrier.invalidate();
        let both = vec!["a".into(), "b".into()];
        assert_eq!(barrier.check(&passed(1, 9), now), Passage::Ask(both));
    }

    #[test]
    fn silent_agent_delays_a_move_once() {
        let start = Instant::now();
        let now = start + BARRIER_TIMEOUT.get();
        let mut barrier = ask_both(start);
        assert_eq!(barrier.check(&passed(1, 7), now), Passage::Passed);

        barrier.invalidate();
        assert_eq!(
            barrier.check(&passed(1, 7), now),
            Passage::Ask(vec!["a".into()])
        );
        barrier.record_request("a".into(), 2, now);
        assert_eq!(barrier.check(&passed(2, 7), now), Passage::Passed);

        assert_eq!(
            barrier.check(&passed(2, 8), now),
            Passage::Ask(vec!["b".into()])
        );
    }
}
