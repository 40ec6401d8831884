//! Decides when to remove `flow-restore-wait`, and when the flows of a new `ovn-controller` are
//! complete. Pure.

use std::time::Duration;

use crate::host::computation::{Computation, Sample};
use crate::host::warm_restart::{FLOW_TIMEOUT, Phase, WarmRestart};

/// How far the monitor may lag behind. A flag that was just set may not be visible yet.
const MONITOR_LAG_THRESHOLD: Duration = Duration::from_secs(5);

/// One observation of the node.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestartState {
    /// The machine's uptime.
    pub now: Duration,
    /// The uptime at which a new `ovn-controller` was last seen computing its flows.
    pub progress_at: Duration,
    /// `other_config:flow-restore-wait`, or `None` if the database is unreachable.
    pub flow_restore_wait: Option<bool>,
    /// The restart of `ovs-vswitchd`, until its flows are known to be installed.
    pub vswitchd: Option<WarmRestart>,
    /// The restart of `ovn-controller`, until its flows are known to be installed.
    pub controller: Option<WarmRestart>,
    pub controller_running: bool,
    /// `hook start` runs `ovn-controller` and it is not being stopped, so [`Self::controller`]
    /// tells whether it is new.
    pub controller_is_tracked: bool,
    /// Its state, unless [`Self::is_vswitchd_only`].
    pub sample: Sample,
    /// `hook start` has not yet let it install its flows. One that does so nevertheless is of a
    /// release that waits by itself until they are complete.
    pub waits_before_clear: bool,
    /// The number of rules in all bridges if [`Self::is_vswitchd_only`]. 0 if that is unknown.
    pub rules: u64,
    /// The age of OVN's oldest flow in the integration bridge. See [`Self::should_dump_flows`].
    pub oldest_flow: Option<Duration>,
    /// The entrypoint is still restoring the rules of the other bridges, or the tunnels.
    pub restore_pending: bool,
}

impl RestartState {
    /// Whether `flow-restore-wait` is set or a restart is in progress.
    pub fn needs_polling(&self) -> bool {
        self.flow_restore_wait == Some(true) || self.restarts().next().is_some()
    }

    /// Whether all waits have timed out, so that only the status still depends on the flows.
    pub fn is_all_overdue(&self) -> bool {
        self.flow_restore_wait != Some(true)
            && self
                .restarts()
                .all(|restart| restart.phase == Phase::Overdue)
    }

    /// Whether only `ovs-vswitchd` restarted, so that `ovn-controller` still has its flows. It
    /// installs them in one atomic bundle (`ofctrl_put` in its source), so a single flow shows that
    /// all are there. It does not repeat a bundle that the switch has rejected, so waiting would
    /// not help with that.
    pub fn is_vswitchd_only(&self) -> bool {
        self.controller_is_tracked && self.controller.is_none()
    }

    /// Whether a flow dump could complete a restart now.
    pub fn should_dump_flows(&self, history: &History) -> bool {
        let is_still_empty = self.rules == 0 || self.rules == history.rules_while_empty;
        if self.is_vswitchd_only() && !self.is_all_overdue() {
            return !self.restore_pending && !is_still_empty;
        }
        self.controller_running
            && self
                .restarts()
                .any(|restart| self.is_controller_finished(history, restart))
    }

    fn restarts(&self) -> impl Iterator<Item = WarmRestart> {
        [self.vswitchd, self.controller].into_iter().flatten()
    }

    /// Whether the flows that `ovn-controller` has installed, if any, are complete. An overdue
    /// restart has no flows left to protect, and on an overloaded node every query may time out.
    fn is_controller_finished(&self, history: &History, restart: WarmRestart) -> bool {
        if self.is_vswitchd_only() || restart.phase == Phase::Overdue {
            return true;
        }
        self.sample.has_installed()
            && (self.waits_before_clear || history.computation.is_finished(0))
    }

    /// Whether the flows of this restart are complete. Older flows are those of the previous daemon.
    fn are_flows_installed(&self, history: &History, restart: WarmRestart) -> bool {
        let mut ages = self.oldest_flow.iter();
        self.is_controller_finished(history, restart)
            && ages.any(|age| *age <= restart.age(self.now))
    }

    fn has_timed_out(&self, restart: WarmRestart) -> bool {
        restart.phase == Phase::WaitingForFlows
            && restart.stalled_for(self.progress_at, self.now) >= FLOW_TIMEOUT
    }
}

/// State carried from one poll to the next. Times are machine uptimes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct History {
    /// The start of the latest restart. A new restart resets the samples.
    restarted_at: Option<Duration>,
    computation: Computation,
    /// The rule count before the latest dump that found no flow.
    rules_while_empty: u64,
    /// When `flow-restore-wait` was first seen set.
    flag_since: Option<Duration>,
}

impl History {
    /// Records one observation.
    pub fn record(&mut self, observed: &RestartState) {
        match observed.flow_restore_wait {
            Some(true) => self.flag_since = self.flag_since.or(Some(observed.now)),
            Some(false) => self.flag_since = None,
            None => {}
        }

        let restarted_at = observed.restarts().map(|restart| restart.since).max();
        if restarted_at > self.restarted_at {
            *self = Self {
                restarted_at,
                flag_since: self.flag_since,
                ..Self::default()
            };
        }
        self.computation.record(observed.sample);
    }

    /// Records that a dump after this observation has found no flow.
    pub fn record_empty_dump(&mut self, observed: &RestartState) {
        self.rules_while_empty = observed.rules;
    }
}

/// The reason to stop waiting for flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completion {
    FlowsInstalled,
    /// Another client removed `flow-restore-wait`.
    ClearedExternally,
    /// The wait timed out.
    Overdue,
}

/// Returns the reason to remove `flow-restore-wait` now, if any. `history` must include `observed`.
pub fn check_flow_restore_wait(observed: &RestartState, history: &History) -> Option<Completion> {
    let waiting = observed
        .vswitchd
        .filter(|restart| restart.phase == Phase::WaitingForFlows);
    let is_cleared = observed.flow_restore_wait == Some(false);

    // A new ovs-vswitchd starts with empty tables, so all of its flows are new.
    if let Some(restart) = observed.vswitchd
        && (waiting.is_some() || is_cleared)
        && !observed.restore_pending
        && observed.are_flows_installed(history, restart)
    {
        return Some(Completion::FlowsInstalled);
    }

    let Some(waiting) = waiting else {
        // Our entrypoint did not set the flag, or its restart is overdue. The flag gets the full
        // timeout and no more, because it blocks new connections.
        if observed.flow_restore_wait != Some(true) {
            return None;
        }
        let age = observed.now.saturating_sub(history.flag_since?);
        return (age >= FLOW_TIMEOUT).then_some(Completion::Overdue);
    };

    if observed.has_timed_out(waiting) {
        return Some(Completion::Overdue);
    }
    let age = waiting.age(observed.now);
    (is_cleared && age >= MONITOR_LAG_THRESHOLD).then_some(Completion::ClearedExternally)
}

/// Returns the reason to stop waiting for the flows of a new `ovn-controller`, if any.
pub fn check_controller(observed: &RestartState, history: &History) -> Option<Completion> {
    let restart = observed.controller?;
    if observed.are_flows_installed(history, restart) {
        return Some(Completion::FlowsInstalled);
    }
    observed
        .has_timed_out(restart)
        .then_some(Completion::Overdue)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::host::computation::tests::computed;
    use Completion::{ClearedExternally, FlowsInstalled, Overdue};

    /// The machine's uptime when the restarts of these tests begin.
    const RESTARTED_AT: Duration = Duration::from_secs(1000);

    /// Changes what the agent observes this many seconds into the restart.
    type Change = fn(&mut RestartState, u64);

    fn restart(phase: Phase) -> Option<WarmRestart> {
        Some(WarmRestart {
            phase,
            since: RESTARTED_AT,
        })
    }

    /// Polls four times a second until `check` completes a wait, and returns in which second.
    /// Unless `change` overrides it, `ovs-vswitchd` has restarted, and an `ovn-controller` of unknown
    /// age has installed its flows at once.
    fn simulate(
        check: fn(&RestartState, &History) -> Option<Completion>,
        change: impl Fn(&mut RestartState, u64),
    ) -> Option<(u64, Completion)> {
        let mut history = History::default();
        (0..200_000).step_by(250).find_map(|milliseconds| {
            let elapsed = Duration::from_millis(milliseconds);
            let mut observed = RestartState {
                now: RESTARTED_AT + elapsed,
                flow_restore_wait: Some(true),
                vswitchd: restart(Phase::WaitingForFlows),
                controller_running: true,
                sample: computed(60, true),
                oldest_flow: Some(elapsed),
                ..RestartState::default()
            };
            change(&mut observed, elapsed.as_secs());
            if !observed.needs_polling() {
                return None;
            }
            history.record(&observed);
            if !observed.should_dump_flows(&history) {
                observed.oldest_flow = None;
            } else if observed.oldest_flow.is_none() {
                history.record_empty_dump(&observed);
            }
            Some((elapsed.as_secs(), check(&observed, &history)?))
        })
    }

    /// A new daemon has installed a few flows, and then computes the others for this long.
    fn compute_for(seconds: u64, observed: &mut RestartState, second: u64) {
        observed.controller = restart(Phase::WaitingForFlows);
        observed.progress_at = observed.now;
        observed.sample = match second {
            0 => computed(6, true),
            _ if second <= seconds => Sample::Busy,
            _ => computed(60, true),
        };
    }

    #[rstest]
    #[case::at_once(|_: &mut _, _| {}, 3, FlowsInstalled)]
    #[case::new_controller(|o: &mut RestartState, _| o.controller = o.vswitchd, 5, FlowsInstalled)]
    #[case::no_flows(|o: &mut RestartState, _| o.oldest_flow = None, 60, Overdue)]
    #[case::slow_restore(|o: &mut RestartState, s| o.restore_pending = s < 9, 9, FlowsInstalled)]
    #[case::restore_hangs(|o: &mut RestartState, _| o.restore_pending = true, 60, Overdue)]
    fn first_flow_of_a_running_controller_ends_the_wait(
        #[case] change: Change,
        #[case] second: u64,
        #[case] expected: Completion,
    ) {
        let outcome = simulate(check_flow_restore_wait, |observed, second| {
            observed.controller_is_tracked = true;
            observed.oldest_flow = second.checked_sub(3).map(Duration::from_secs);
            observed.rules = if second < 3 { 5000 } else { 5001 };
            change(observed, second);
        });
        assert_eq!(outcome, Some((second, expected)));
    }

    #[rstest]
    #[case::healthy(|_: &mut _, _| {}, 5, FlowsInstalled)]
    #[case::busy_controller(|o: &mut _, s| compute_for(24, o, s), 30, FlowsInstalled)]
    #[case::busy_beyond_the_timeout(|o: &mut _, s| compute_for(99, o, s), 105, FlowsInstalled)]
    #[case::empty_tables(|o: &mut RestartState, _| o.oldest_flow = None, 60, Overdue)]
    #[case::restored(|o: &mut RestartState, _| o.oldest_flow = Some(Duration::MAX), 60, Overdue)]
    #[case::no_controller(|o: &mut RestartState, _| o.controller_running = false, 60, Overdue)]
    #[case::other_bridges(|o: &mut RestartState, s| o.restore_pending = s < 9, 9, FlowsInstalled)]
    #[case::not_set_by_us(|o: &mut RestartState, _| o.vswitchd = None, 60, Overdue)]
    #[case::set_again(|o: &mut RestartState, _| o.vswitchd = restart(Phase::Overdue), 60, Overdue)]
    #[case::removed_by_hand(|o: &mut RestartState, _| {
        o.flow_restore_wait = Some(false);
        o.oldest_flow = None;
    }, 5, ClearedExternally)]
    fn completes_vswitchd_restart(
        #[case] change: Change,
        #[case] second: u64,
        #[case] expected: Completion,
    ) {
        let outcome = simulate(check_flow_restore_wait, change);
        assert_eq!(outcome, Some((second, expected)));
    }

    #[rstest]
    #[case::healthy(|_: &mut _, _| {}, 5, FlowsInstalled)]
    #[case::waits_by_itself(|o: &mut RestartState, s| {
        o.waits_before_clear = true;
        o.sample = computed(60, s >= 2);
    }, 2, FlowsInstalled)]
    #[case::busy(|o: &mut _, s| compute_for(99, o, s), 105, FlowsInstalled)]
    #[case::not_installed(|o: &mut RestartState, _| o.sample = computed(60, false), 60, Overdue)]
    #[case::old_flows(|o: &mut RestartState, _| o.oldest_flow = Some(RESTARTED_AT), 60, Overdue)]
    #[case::second_restart(|o: &mut RestartState, s| if s >= 3 {
        o.controller.as_mut().unwrap().since += Duration::from_secs(3);
        o.oldest_flow = Some(Duration::ZERO);
    }, 8, FlowsInstalled)]
    fn completes_controller_restart(
        #[case] change: Change,
        #[case] second: u64,
        #[case] expected: Completion,
    ) {
        let outcome = simulate(check_controller, |observed, second| {
            observed.flow_restore_wait = Some(false);
            observed.controller = observed.vswitchd.take();
            change(observed, second);
        });
        assert_eq!(outcome, Some((second, expected)));
    }

    /// This includes daemons that are too busy to answer.
    #[test]
    fn late_flows_complete_restart() {
        for check in [check_flow_restore_wait, check_controller] {
            let outcome = simulate(check, |observed, second| {
                observed.flow_restore_wait = Some(false);
                observed.vswitchd = restart(Phase::Overdue);
                observed.controller = restart(Phase::Overdue);
                observed.oldest_flow = second.checked_sub(70).map(Duration::from_secs);
                observed.sample = Sample::Busy;
            });
            assert_eq!(outcome, Some((70, FlowsInstalled)));
        }
    }

    /// Each dump starts a process.
    #[test]
    fn no_dump_before_flows_are_installed() {
        let observed = RestartState {
            vswitchd: restart(Phase::WaitingForFlows),
            controller_running: true,
            sample: computed(60, false),
            waits_before_clear: true,
            ..RestartState::default()
        };
        assert!(!observed.should_dump_flows(&History::default()));
    }

    #[test]
    fn idle_without_restart() {
        for flag in [Some(false), None] {
            let outcome = simulate(check_flow_restore_wait, |observed, _| {
                observed.flow_restore_wait = flag;
                observed.vswitchd = None;
                assert!(!observed.needs_polling());
            });
            assert_eq!(outcome, None);
        }
    }
}
