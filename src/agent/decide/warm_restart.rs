//! Decides when to remove `flow-restore-wait`, and when the flows of a new `ovn-controller` are complete. Pure.

use std::time::Duration;

use crate::hook::warm_restart::{ARRIVAL_AT_MOST, FLAG_AT_MOST, HandOver, Phase};

/// The tables are stable once so many observations in a row show the same number of flows …
const SIGHTINGS: u32 = 4;
/// … over at least this time. An `ovn-controller` that just started asks the Southbound in several rounds.
const CALM: Duration = Duration::from_millis(1200);
/// Two numbers count as the same if they differ by at most one in so many: a busy chassis learns addresses all the time.
const ONE_IN: u64 = 100;
/// How long the tables have to be stable while `ovn-controller` has not reported `nb_cfg` since its start: the Southbound may answer
/// late. Where `nb_cfg` went back to 0, it never reports.
const CALM_UNREPORTED: Duration = Duration::from_secs(10);
/// The same for flows that an `ovn-controller` without Southbound has in its memory: there is nothing to ask for.
const CALM_WITHOUT_SOUTHBOUND: Duration = Duration::from_secs(5);
/// The view of the database may be this old: a flag that was just set is not there yet.
const VIEW_LAG: Duration = Duration::from_secs(5);

/// What was observed at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The machine's uptime.
    pub now: Duration,
    /// `flow-restore-wait` in the database; none while that is not known.
    pub flag: Option<bool>,
    /// The last start of `ovs-vswitchd` and of `ovn-controller`, if its flows are not in as far as is known.
    pub vswitchd: Option<HandOver>,
    pub controller: Option<HandOver>,
    /// `ovn-controller`'s process lives.
    pub controller_runs: bool,
    /// It is connected to the Southbound.
    pub connected: bool,
    /// Since its start it has not reported yet that the Southbound's flows are in.
    pub report_awaited: bool,
    /// How many rules all bridges hold, if `ovs-vswitchd` answers.
    pub rules: Option<u64>,
    /// The age of the integration bridge's oldest flow, where it was looked at and has any: see [`is_time_for_flows`].
    pub oldest_flow: Option<Duration>,
}

/// What earlier observations say about this one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    /// Start time of the observed restart. A new restart resets the count.
    begun: Option<Duration>,
    rules: u64,
    sightings: u32,
    rules_since: Duration,
    /// Since when the flag is seen on.
    flag_since: Option<Duration>,
}

impl Memory {
    /// Records one observation.
    pub fn note(&mut self, facts: &Facts) {
        match facts.flag {
            Some(true) => self.flag_since = self.flag_since.or(Some(facts.now)),
            Some(false) => self.flag_since = None,
            None => {}
        }
        let begun = restarts(facts).map(|restart| restart.since).max();
        match facts.rules {
            // A timeout says nothing about the tables. The count continues with the next answer.
            None if begun == self.begun => {}
            Some(rules)
                if begun == self.begun && rules.abs_diff(self.rules) <= self.rules / ONE_IN =>
            {
                self.sightings = self.sightings.saturating_add(1);
            }
            rules => {
                (self.begun, self.rules_since) = (begun, facts.now);
                (self.rules, self.sightings) =
                    (rules.unwrap_or_default(), u32::from(rules.is_some()));
            }
        }
    }

    fn calm_for(&self, now: Duration) -> Duration {
        if self.sightings < SIGHTINGS {
            Duration::ZERO
        } else {
            now.saturating_sub(self.rules_since)
        }
    }
}

/// Why a wait ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The flows are in.
    FlowsAreIn,
    /// Somebody else undid it already.
    UndoneByOthers,
    /// The time is over.
    Overdue,
}

/// Whether the flag is set or a restart is in progress.
pub fn is_worth_a_look(facts: &Facts) -> bool {
    facts.flag == Some(true) || restarts(facts).next().is_some()
}

/// Whether all waits have timed out, so that only the status still depends on the flows.
pub fn is_only_late(facts: &Facts) -> bool {
    facts.flag != Some(true) && restarts(facts).all(|restart| restart.phase == Phase::Overdue)
}

fn restarts(facts: &Facts) -> impl Iterator<Item = HandOver> {
    [facts.vswitchd, facts.controller].into_iter().flatten()
}

/// Whether a flow dump could end a wait now.
pub fn is_time_for_flows(facts: &Facts, memory: &Memory) -> bool {
    // An overdue restart needs no rule count: on an overloaded node, that query may always time out.
    facts.controller_runs
        && (facts.rules.is_some() || is_only_late(facts))
        && restarts(facts).any(|restart| is_calm(facts, memory, restart))
}

/// Whether `flow-restore-wait` ends now. `memory` includes these facts.
pub fn judge_flag(facts: &Facts, memory: &Memory) -> Option<Why> {
    let held = facts
        .vswitchd
        .filter(|restart| restart.phase == Phase::Held);
    // A new ovs-vswitchd begins with empty tables: whatever is in them is of its own time.
    if (held.is_some() || facts.flag == Some(false))
        && facts
            .vswitchd
            .is_some_and(|it| flows_are_in(facts, memory, it))
    {
        return Some(Why::FlowsAreIn);
    }
    let Some(held) = held else {
        // Our entrypoint did not set the flag, or its restart is overdue. The flag gets the full time limit and no more, because
        // it blocks new connections.
        let since = memory.flag_since.filter(|_| facts.flag == Some(true))?;
        return (facts.now.saturating_sub(since) >= FLAG_AT_MOST).then_some(Why::Overdue);
    };
    let age = held.age(facts.now);
    if age >= FLAG_AT_MOST {
        return Some(Why::Overdue);
    }
    (facts.flag == Some(false) && age >= VIEW_LAG).then_some(Why::UndoneByOthers)
}

/// The same for the wait for the flows of a started `ovn-controller`.
pub fn judge_arrival(facts: &Facts, memory: &Memory) -> Option<Why> {
    let restart = facts.controller?;
    if flows_are_in(facts, memory, restart) {
        return Some(Why::FlowsAreIn);
    }
    (restart.phase == Phase::Held && restart.age(facts.now) >= ARRIVAL_AT_MOST)
        .then_some(Why::Overdue)
}

fn calm(facts: &Facts) -> Duration {
    if facts.controller.is_some() && facts.report_awaited {
        CALM_UNREPORTED
    } else if facts.connected {
        CALM
    } else {
        CALM_WITHOUT_SOUTHBOUND
    }
}

/// Whether the tables are stable. An overdue restart counts as stable: the tables of a busy chassis never settle.
fn is_calm(facts: &Facts, memory: &Memory, restart: HandOver) -> bool {
    restart.phase == Phase::Overdue || memory.calm_for(facts.now) >= calm(facts)
}

/// Whether the flows of the new `ovn-controller` are complete. The tables are stable. The oldest flow is younger than the restart, and
/// as old as the stable time at least: otherwise that could be the stable time of the old flows. The number of flows proves nothing.
fn flows_are_in(facts: &Facts, memory: &Memory, restart: HandOver) -> bool {
    let age = restart.age(facts.now);
    is_calm(facts, memory, restart)
        && facts
            .oldest_flow
            .is_some_and(|oldest| oldest >= calm(facts) && oldest <= age)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Why::{FlowsAreIn, Overdue, UndoneByOthers};

    /// The machine's uptime when the restarts of these tests begin.
    const BEGUN: Duration = Duration::from_secs(1000);

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn restart(phase: Phase) -> Option<HandOver> {
        Some(HandOver {
            phase,
            since: BEGUN,
        })
    }

    /// What ends first, and how long after the restart began. Looks at the node every 400 ms, beginning after a second. All is well,
    /// unless `change` says otherwise: the flows came half a second after the restart began.
    fn end(change: impl Fn(&mut Facts, Duration)) -> Option<(u64, Option<Why>, Option<Why>)> {
        let mut memory = Memory::default();
        (1000..110_000).step_by(400).find_map(|after| {
            let mut look = Facts {
                now: BEGUN + ms(after),
                flag: Some(true),
                vswitchd: restart(Phase::Held),
                controller: None,
                controller_runs: true,
                connected: true,
                report_awaited: false,
                rules: Some(3),
                oldest_flow: Some(ms(after - 500)),
            };
            change(&mut look, ms(after));
            if !is_worth_a_look(&look) {
                return None;
            }
            memory.note(&look);
            look.oldest_flow = look
                .oldest_flow
                .filter(|_| is_time_for_flows(&look, &memory));
            let (flag, arrival) = (judge_flag(&look, &memory), judge_arrival(&look, &memory));
            flag.or(arrival).map(|_| (after, flag, arrival))
        })
    }

    #[test]
    fn flow_restore_wait_ends_once_the_flows_are_in_or_its_time_is_over() {
        #[track_caller]
        fn ends(after: u64, why: Why, name: &str, change: fn(&mut Facts, Duration)) {
            assert_eq!(end(change), Some((after, Some(why), None)), "{name}");
        }
        ends(2200, FlowsAreIn, "all is well", |_, _| {});
        ends(2600, FlowsAreIn, "one answer is missing", |look, after| {
            look.rules = (after != ms(1800)).then_some(3)
        });
        // A restart of ovs-vswitchd alone does not depend on what ovn-controller reports.
        ends(2200, FlowsAreIn, "a report is awaited", |look, _| {
            look.report_awaited = true
        });
        // Flows from the memory of ovn-controller must be stable for longer.
        ends(6200, FlowsAreIn, "no Southbound", |look, _| {
            look.connected = false
        });
        ends(2200, FlowsAreIn, "a busy chassis", |look, after| {
            look.rules = Some(20_000 + 50 * after.as_secs())
        });
        ends(60_200, Overdue, "many rules more", |look, after| {
            look.rules = Some(20_000 + after.as_millis() as u64)
        });
        ends(60_200, Overdue, "a few rules more", |look, after| {
            look.rules = Some(20 + after.as_secs())
        });
        ends(60_200, Overdue, "empty tables", |look, _| {
            look.oldest_flow = None
        });
        ends(
            60_200,
            Overdue,
            "ovs-vswitchd does not answer",
            |look, _| look.rules = None,
        );
        ends(60_200, Overdue, "ovn-controller is away", |look, _| {
            look.controller_runs = false
        });
        ends(
            60_200,
            Overdue,
            "flows that keep being replaced",
            |look, _| look.oldest_flow = Some(ms(300)),
        );
        ends(60_200, Overdue, "old flows", |look, _| {
            look.oldest_flow = Some(ms(900_000))
        });
        ends(5000, UndoneByOthers, "removed by hand", |look, _| {
            (look.flag, look.rules) = (Some(false), None)
        });
        // field05
        ends(61_000, Overdue, "not set by us", |look, _| {
            look.vswitchd = None
        });
        ends(61_000, Overdue, "overdue and set again", |look, _| {
            look.vswitchd = restart(Phase::Overdue)
        });
    }

    #[test]
    fn the_flows_of_a_new_ovn_controller_are_told_from_the_old_ones() {
        #[track_caller]
        fn ends(after: u64, why: Why, name: &str, change: fn(&mut Facts, Duration)) {
            let ended = end(|look, at| {
                (look.flag, look.vswitchd, look.controller) =
                    (Some(false), None, restart(Phase::Held));
                change(look, at);
            });
            assert_eq!(ended, Some((after, None, Some(why))), "{name}");
        }
        ends(2200, FlowsAreIn, "all is well", |_, _| {});
        // The old tables are full and stable, and prove nothing.
        ends(40_200, Overdue, "old flows", |look, _| {
            look.oldest_flow = Some(ms(900_000))
        });
        // The new flows are as many as the old ones. They must be stable themselves.
        ends(6600, FlowsAreIn, "flows that come late", |look, after| {
            look.oldest_flow = Some(after.checked_sub(ms(5200)).unwrap_or(ms(900_000)));
        });
        ends(
            5400,
            FlowsAreIn,
            "a second restart between two polls",
            |look, after| {
                look.rules = look.rules.filter(|_| after < ms(2000) || after > ms(4000));
                if after > ms(3000) {
                    look.controller = Some(HandOver {
                        phase: Phase::Held,
                        since: BEGUN + ms(3000),
                    });
                    look.oldest_flow = Some(after - ms(3000));
                }
            },
        );
        // The flows of the first rounds are stable for eight seconds. Then the last answer comes.
        ends(
            10_200,
            FlowsAreIn,
            "a Southbound that answers late",
            |look, after| {
                look.report_awaited = after < ms(9000);
                look.rules = Some(if look.report_awaited { 300 } else { 5000 });
            },
        );
        ends(
            11_000,
            FlowsAreIn,
            "a Southbound that counts from zero again",
            |look, _| look.report_awaited = true,
        );
    }

    /// Also those that came between the start and the end of its time, and while ovs-vswitchd is too busy to count its rules.
    #[test]
    fn flows_that_come_after_the_time_is_over_end_what_is_reported() {
        fn late(look: &mut Facts, after: Duration) {
            (look.flag, look.vswitchd, look.controller) = (
                Some(false),
                restart(Phase::Overdue),
                restart(Phase::Overdue),
            );
            look.oldest_flow = after.checked_sub(ms(50_000));
            // Never calm.
            look.rules = Some(after.as_millis() as u64);
            assert!(is_only_late(look));
        }
        let both = Some((51_400, Some(FlowsAreIn), Some(FlowsAreIn)));
        assert_eq!(end(late), both);
        let busy = |look: &mut Facts, after| {
            late(look, after);
            look.rules = None;
        };
        assert_eq!(end(busy), both);
    }

    /// Each look costs a process.
    #[test]
    fn the_flows_are_not_looked_at_while_the_tables_change() {
        let mut memory = Memory::default();
        for second in 0..60 {
            let (now, vswitchd, rules) = (
                BEGUN + ms(1000 * second),
                restart(Phase::Held),
                Some(second),
            );
            let look = Facts {
                now,
                vswitchd,
                rules,
                controller_runs: true,
                connected: true,
                ..Facts::default()
            };
            memory.note(&look);
            assert!(!is_time_for_flows(&look, &memory));
        }
    }

    #[test]
    fn without_anything_in_flight_there_is_nothing_to_do() {
        assert_eq!(
            end(|look, _| (look.flag, look.vswitchd) = (Some(false), None)),
            None
        );
        assert_eq!(
            end(|look, _| (look.flag, look.vswitchd) = (None, None)),
            None
        );
    }
}
