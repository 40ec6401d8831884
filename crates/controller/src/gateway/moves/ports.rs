//! Tracks the gateway ports of a node while they move away or return, and chooses the priority
//! changes that are due.
//!
//! 1. Ports that are down move at once: those that a failure has cut off, and the unbound ones.
//! 2. Ports that carry traffic move in batches (see [`Pace`] and [`super::preconditions`]).
//! 3. Rows that move no port change last. ovn-controller processes these too, which would delay a
//!    batch.
//!
//! Pure. The caller passes the current time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ovn_chassis_ovn::northbound::Step;

use super::batches::{Pace, count_routers};
use super::claims::{Bindings, ClaimStatus, Claims};
use super::transaction::{Direction, Transaction};
use crate::gateway::plan::successors::{MovePlan, ReturnPlan};
use crate::gateway::wait::{POLL_INTERVAL, Requeue, SLOW_POLL_INTERVAL, time_until};

/// How long the Southbound database must show that all ports have left. A binding flaps in about a
/// third of all moves.
const VACATED_SETTLE_PERIOD: Duration = Duration::from_secs(1);

/// How far the gateway ports have moved off a node, or back. Ports that no other chassis can take
/// are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortStatus {
    /// The databases cannot be read, or the ports are not tracked in this phase.
    #[default]
    Unknown,
    /// At least one port has not reached a successor.
    Bound,
    /// No port is bound to the node, but one would fail back because of the node's priority.
    WouldFailBack,
    /// The last port left so recently that its binding may still flap.
    Settling,
    /// All ports have left and none is expected to return, or the rest no longer has to leave.
    Vacated,
    /// Priorities remain to be restored, or ports to arrive.
    Returning,
    /// The priorities are restored, and the ports are back.
    Returned,
}

/// The input of [`PortTracker::update_move`].
#[derive(Clone, Copy, Debug)]
pub struct Leaving<'a> {
    /// The ports as both databases show them now.
    pub plan: &'a MovePlan,
    /// The node keeps its rows, so it is being parked rather than drained.
    pub keeps_rows: bool,
    /// The gateway priority of the chassis is known to be lowered.
    pub is_lowered: bool,
    /// The node is being removed and does not respond, so all ports move at once.
    pub is_lost: bool,
    /// The time until its daemons stop, if they are going to.
    pub time_left: Option<Duration>,
}

/// How far a move has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub status: PortStatus,
    pub transaction: Option<Transaction>,
    /// That is a batch which cannot wait, because the node is about to stop.
    pub is_out_of_time: bool,
    /// The ports that have yet to move or arrive.
    pub remaining: Vec<String>,
    /// Ports are on their way, and not overdue.
    pub is_in_transit: bool,
    /// The ports in transit, while they are [`ClaimStatus::Late`].
    pub late: Vec<String>,
    /// The ports that were not claimed in time.
    pub overdue: Vec<String>,
    pub requeue: Requeue,
}

impl Progress {
    /// The batch that is due, if any.
    pub fn batch(&self) -> Option<&Transaction> {
        self.transaction.as_ref().filter(|due| due.is_batch())
    }

    /// Whether no port is on its way, or about to be sent elsewhere because it has not arrived.
    pub fn is_settled(&self) -> bool {
        let urgent = self.transaction.iter().filter(|t| !t.is_batch());
        let is_redirecting = urgent.flat_map(Transaction::ports).next().is_some();
        !self.is_in_transit && self.overdue.is_empty() && !is_redirecting
    }

    /// Stops waiting for some of the `late` ports.
    pub fn add_overdue(&mut self, ports: Vec<String>) {
        self.overdue.extend(ports);
        self.is_in_transit = self.overdue.len() < self.late.len();
    }
}

/// Which ports take part in a move, and which of them are on their way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortTracker {
    direction: Direction,
    ports: BTreeSet<String>,
    /// This starts anew after any other transaction, such as an undo or a failover.
    pub pace: Pace,
    pub claims: Claims,
    /// Since when no port that has to move away has been bound to the node.
    vacated_since: Option<Instant>,
}

impl PortTracker {
    /// Returns the ports that have been bound to the node since they began to move away, or those
    /// that were sent back since the return began.
    pub fn names(&self) -> &BTreeSet<String> {
        &self.ports
    }

    /// Stops the timers. The port names are kept, because the result of a subsequent drain reports
    /// where they went.
    pub fn suspend(&mut self) {
        self.claims = Claims::default();
        self.vacated_since = None;
        self.end();
    }

    /// Ends the move. Ports that find a successor later start a new one.
    pub fn end(&mut self) {
        self.pace = Pace::default();
    }

    /// Discards the move.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Discards the move unless it goes in this direction. Returns whether it did.
    pub fn set_direction(&mut self, direction: Direction) -> bool {
        let is_reversed = self.direction != direction;
        if is_reversed {
            self.reset();
            self.direction = direction;
        }
        is_reversed
    }

    /// Records the current location of the ports that move away.
    pub fn update_move(
        &mut self,
        input: Leaving<'_>,
        bindings: &Bindings,
        now: Instant,
    ) -> Progress {
        let plan = input.plan;
        self.ports.extend(plan.bound.iter().cloned());

        // Rows that move no port are lowered only in a park, because a drain deletes them anyway. A
        // node that is only a backup gateway stays untouched, unless a port would fail back to it.
        let lowers_all_rows = input.keeps_rows && (input.is_lowered || plan.would_fail_back);
        let steps = plan.lowering.iter();
        let steps = steps.filter(|step| lowers_all_rows || !step.ports.is_empty());
        let (mut progress, is_ready) =
            self.choose_steps(steps, &plan.in_transit, bindings, input.time_left, now);

        if input.is_lost {
            progress.transaction = Transaction::at_once(Direction::Away, &plan.lowering);
        } else if !plan.urgent.is_empty() {
            // Even a standby gateway must not be OVN's next choice while it does not forward.
            progress.transaction = Transaction::at_once(Direction::Away, &plan.urgent);
        } else if !plan.undo.is_empty() {
            progress.transaction = Transaction::at_once(Direction::Back, &plan.undo);
        }

        let settles_in = self.update_settling(input, now);
        progress.status = if !plan.bound.is_empty() {
            PortStatus::Bound
        } else if input.keeps_rows && plan.would_fail_back {
            PortStatus::WouldFailBack
        } else if settles_in.is_some() || !is_ready {
            PortStatus::Settling
        } else {
            PortStatus::Vacated
        };
        progress.remaining.clone_from(&plan.bound);
        progress.requeue.within(settles_in);
        progress.requeue.within(poll_interval(input));
        progress
    }

    /// Returns how much longer the last port that has left may still flap back.
    fn update_settling(&mut self, input: Leaving<'_>, now: Instant) -> Option<Duration> {
        if !input.plan.bound.is_empty() {
            self.vacated_since = None;
            return None;
        }
        let since = *self.vacated_since.get_or_insert(now);
        let has_moved = input.is_lowered || !self.ports.is_empty();
        time_until(since + VACATED_SETTLE_PERIOD, now).filter(|_| has_moved)
    }

    /// Records the current location of the ports that return.
    pub fn update_return(
        &mut self,
        plan: &ReturnPlan,
        bindings: &Bindings,
        now: Instant,
    ) -> Progress {
        // A previous leader may have sent these.
        self.ports.extend(&plan.absent & &bindings.unbound);
        let in_transit = &plan.absent & &self.ports;
        let steps = plan.restoration.iter();
        let (mut progress, is_ready) =
            self.choose_steps(steps.clone(), &in_transit, bindings, None, now);

        progress.status = if is_ready && plan.restoration.is_empty() {
            PortStatus::Returned
        } else {
            PortStatus::Returning
        };
        let waiting = steps.flat_map(|step| &step.ports);
        progress.remaining = in_transit.iter().chain(waiting).cloned().collect();
        progress
    }

    /// Chooses the steps that are due. Also returns whether the last batch has arrived.
    fn choose_steps<'a>(
        &mut self,
        steps: impl Iterator<Item = &'a Step> + Clone,
        in_transit: &BTreeSet<String>,
        bindings: &Bindings,
        time_left: Option<Duration>,
        now: Instant,
    ) -> (Progress, bool) {
        let direction = self.direction;
        let moving = steps.clone().filter(|step| !step.ports.is_empty());
        let is_down = |step: &&Step| step.ports.iter().all(|p| bindings.unbound.contains(p));
        let mut progress = Progress {
            transaction: Transaction::at_once(direction, moving.clone().filter(is_down)),
            ..Progress::default()
        };

        let status = self.claims.update(in_transit, bindings, now);
        let is_ready = status == ClaimStatus::Complete;
        match status {
            ClaimStatus::Pending(delay) => {
                progress.is_in_transit = true;
                progress.requeue.within(delay);
            }
            ClaimStatus::Late(delay) => {
                progress.is_in_transit = true;
                progress.requeue.within(delay);
                progress.late = in_transit.iter().cloned().collect();
            }
            ClaimStatus::Failed => progress.overdue = in_transit.iter().cloned().collect(),
            ClaimStatus::Complete if progress.transaction.is_some() => {}
            ClaimStatus::Complete if moving.clone().next().is_none() => {
                progress.transaction = Transaction::at_once(direction, steps);
            }
            ClaimStatus::Complete => {
                let routers = count_routers(moving.clone());
                progress.is_out_of_time = self.pace.is_out_of_time(routers, time_left, now);
                progress.transaction = Some(Transaction {
                    direction,
                    steps: self.pace.select(moving, time_left, now),
                    is_batch: true,
                });
            }
        }
        (progress, is_ready)
    }

    /// Records that a transaction was committed.
    pub fn record_commit(&mut self, transaction: &Transaction, now: Instant) {
        let ports: BTreeSet<_> = transaction.ports().cloned().collect();
        self.ports.extend(ports.iter().cloned());
        if transaction.is_batch {
            self.pace.record_batch(now);
            self.claims.restart(ports, now);
        } else {
            self.pace = Pace::default();
            self.claims.restart(BTreeSet::new(), now);
        }
        if transaction.changes_lowest_rows() {
            self.claims.await_northd(now);
        }
    }
}

/// Polling is needed because another chassis can also become available when a grace period ends.
fn poll_interval(input: Leaving<'_>) -> Option<Duration> {
    let plan = input.plan;
    if !plan.bound.is_empty() && plan.lowering.is_empty() {
        Some(POLL_INTERVAL)
    } else if input.keeps_rows && !plan.without_successor.is_empty() {
        Some(SLOW_POLL_INTERVAL)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
