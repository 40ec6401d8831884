//! Has the agents transfer the connections of each batch of gateway ports. Pure.
//!
//! A batch is copied twice. The first copy is made just before its ports move. The second adds the
//! connections that have opened in between, and lets the old gateway delete its entries. Each
//! [`Pass`] makes the old gateway walk its whole table, so one pass serves two batches:
//!
//! ```text
//! wait ─► pass ──────────► batch 1 ─► wait ─► pass ───────────► batch 2 ─► pass
//!         first copy of 1  moves              second copy of 1  moves      second copy of 2
//!                                             first copy of 2
//! ```
//!
//! A pass starts only after the wait for the batch's preconditions. That wait can take many
//! seconds, during which a first copy would become stale. Each pass has a deadline. Nothing but the
//! summary is stored, so a new leader skips the second copy of one batch.
//!
//! If a first copy fails, a move that can wait has the old gateway count the connections, and is
//! blocked if there are any. Any other move goes on without them.

mod batch;
mod obstacle;
mod pass;
mod routes;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{
    ConnectionTransfer, MoveState, OVNChassisNode, TransferAction, TransferProblem, TransferResult,
};

use self::batch::Batch;
use self::obstacle::Obstacle;
pub use self::pass::Assignment;
use self::pass::{Kind, Outcome, Pass};
use self::routes::Route;
use self::summary::Summary;
use super::ports::Progress;
use super::preconditions::BatchReadiness;
use super::transaction::Transaction;
use crate::gateway::cloud::{Cloud, Now};

/// After this many first copies in a row have failed, a batch skips that pair of gateways.
const MAX_FAILURES: u32 = 2;
/// How much time a move that cannot wait may lose in passes that break off or have to be repeated.
/// What is left of it is the timeout of a pass. Once none is left, a pair that is skipped stays
/// skipped.
const LOST_TIME_LIMIT: Duration = Duration::from_secs(60);
/// The shortest timeout of a pass.
const MIN_TIMEOUT: Duration = Duration::from_secs(12);

/// The input of [`Transfers::update`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The node whose ports leave or return.
    pub id: &'a SystemId,
    /// `spec.drain.transferConnections`.
    pub is_enabled: bool,
    /// The move waits rather than lose connections.
    pub can_wait: bool,
    /// Set if the old gateway is going to stop.
    pub time_until_stop: Option<Duration>,
    /// Whether the batch that is due may start, if there is one.
    pub readiness: &'a BatchReadiness,
    pub now: Now,
}

impl Input<'_> {
    fn may_batch_start(&self) -> bool {
        *self.readiness == BatchReadiness::Ready
    }
}

/// What the move has to wait for.
#[derive(Debug)]
pub enum Wait {
    /// A pass, for at most this long. The agents have yet to get these assignments.
    Pass(Duration, Vec<Assignment>),
    /// A first copy has failed, perhaps because a gateway is down. The caller checks the
    /// preconditions again, which include [`Transfers::find_obstacle`] and a new sync request.
    Retry,
}

/// The first copies on one route that have failed in a row.
#[derive(Clone, Debug, Default)]
struct Failures {
    count: u32,
    latest: TransferResult,
}

/// The transfers of the moves of one node.
#[derive(Clone, Debug, Default)]
pub struct Transfers {
    /// The batch whose ports are about to move.
    next: Option<Batch>,
    /// The batch before that, until its second copy has ended.
    previous: Option<Batch>,
    /// The pass that is running.
    pass: Option<Pass>,
    /// See [`LOST_TIME_LIMIT`].
    lost_time: Duration,
    failures: BTreeMap<Route, Failures>,
    /// Set from a blocked attempt until a batch moves.
    obstacle: Option<Obstacle>,
    pub summary: Summary,
}

impl Transfers {
    /// Returns what to wait for, if anything. Once the batch in `progress` has its first copy, it
    /// is reduced to the ports that were copied.
    pub fn update(
        &mut self,
        cloud: &impl Cloud,
        input: Input<'_>,
        progress: &mut Progress,
    ) -> Option<Wait> {
        loop {
            if let Some(wait) = self.poll_pass(cloud, input, progress) {
                return Some(wait);
            }
            if self.has_current_next(cloud, input, progress) {
                if self.block_for_loss(cloud, input) {
                    return Some(Wait::Retry);
                }
                let mut pass = self.create_pass(input);
                if !self.add_next(cloud, input, &mut pass) {
                    self.let_next_move(cloud, progress);
                    return None;
                }
                self.pass = Some(pass);
                continue;
            }
            // Either the batch has been committed, or it has to wait again. In that case its ports
            // have not moved, so it gets no second copy, and later another first one.
            if let Some(next) = self.next.take() {
                self.previous = Some(next);
            }
            self.pass = Some(self.start_pass(cloud, input, progress)?);
        }
    }

    /// Describes the connections that `batch` would lose, until another attempt is due.
    pub fn find_obstacle(
        &self,
        cloud: &impl Cloud,
        batch: &Transaction,
        now: Instant,
    ) -> Option<String> {
        let obstacle = self.obstacle.as_ref()?;
        let routers = routes::predict(cloud, &batch.read_hosts(cloud), batch);
        let applies = routers.contains_key(obstacle.route()) && obstacle.persists(cloud, now);
        applies.then(|| obstacle.describe(cloud))
    }

    /// Completes the summary, unless a batch still lacks its second copy.
    pub fn end_move(&mut self, now: Timestamp) {
        if self.next.is_none() && self.previous.is_none() {
            self.failures.clear();
            self.lost_time = Duration::ZERO;
            self.obstacle = None;
            self.summary.complete(now);
        }
    }

    fn time_left(&self, input: Input<'_>) -> Duration {
        match input.can_wait {
            true => LOST_TIME_LIMIT,
            false => LOST_TIME_LIMIT.saturating_sub(self.lost_time),
        }
    }

    fn create_pass(&self, input: Input<'_>) -> Pass {
        // Even if all attempts time out, the ports then have time to move.
        let share = input.time_until_stop.unwrap_or(Duration::MAX) / (MAX_FAILURES + 1);
        let timeout = self.time_left(input).max(MIN_TIMEOUT).min(share);
        Pass::new(input.id, input.now, timeout)
    }

    /// Whether the batch that is due still has a port of [`Self::next`].
    fn is_next_due(&self, progress: &Progress) -> bool {
        let is_copied = |port| self.next.iter().any(|next| next.hosts.contains_key(port));
        let due = progress.batch();
        due.is_some_and(|due| due.ports().any(is_copied))
    }

    /// Records the results of the pass once it has ended.
    fn poll_pass(
        &mut self,
        cloud: &impl Cloud,
        input: Input<'_>,
        progress: &Progress,
    ) -> Option<Wait> {
        let mut pass = self.pass.take()?;
        let is_due = self.is_next_due(progress);
        if !is_due {
            // After a failover, a first copy would replace entries that are in use.
            pass.cancel_all(Kind::FirstCopy);
        }
        if !is_due || !input.can_wait {
            pass.cancel_all(Kind::Count);
        }
        pass.cancel_unsafe_deletions(cloud);
        if let Some(wait) = pass.poll(cloud, input.now.monotonic) {
            self.pass = Some(pass);
            return Some(wait);
        }

        let duration = pass.age(input.now.monotonic);
        let outcomes = pass.into_outcomes();
        let is_outdated = self.is_next_outdated(cloud, input, progress);
        if is_outdated || outcomes.iter().any(|copy| has_broken_off(&copy.result)) {
            self.lost_time += duration;
        }

        // A copy that was cancelled says nothing about its route, but cannot be repeated forever.
        let limit = LOST_TIME_LIMIT.min(input.time_until_stop.unwrap_or(Duration::MAX));
        let is_excused = !is_due && self.lost_time < limit;

        let previous = self.previous.take().unwrap_or_default();
        let mut wait = None;
        for outcome in outcomes {
            match outcome.kind {
                Kind::FirstCopy if is_excused && has_failed(&outcome.result) => {
                    wait = Some(Wait::Retry);
                }
                Kind::FirstCopy => {
                    if has_failed(&outcome.result) {
                        wait = Some(Wait::Retry);
                    }
                    self.record_first_copy(outcome);
                }
                Kind::SecondCopy => {
                    let first = previous.first_results.get(&outcome.route);
                    self.summary.add_counts(cloud, first, &outcome);
                }
                Kind::Count => {
                    if let Some(next) = &mut self.next {
                        next.counts.insert(outcome.route, outcome.result.missed);
                    }
                }
            }
        }
        wait
    }

    fn record_first_copy(&mut self, Outcome { route, result, .. }: Outcome) {
        if has_failed(&result) {
            let failures = self.failures.entry(route.clone()).or_default();
            failures.count += 1;
            failures.latest = result.clone();
        } else {
            self.failures.remove(&route);
        }
        if let Some(next) = &mut self.next {
            next.first_results.insert(route, result);
        }
    }

    /// Whether the first copy of [`Self::next`] is outdated: its batch has to wait again, or goes
    /// to other gateways now.
    fn is_next_outdated(&self, cloud: &impl Cloud, input: Input<'_>, progress: &Progress) -> bool {
        let Some((next, due)) = self.next.as_ref().zip(progress.batch()) else {
            return false;
        };
        let is_copied = |(route, routers): (&Route, &BTreeSet<String>)| {
            let copied = next.routers.get(route);
            copied.is_some_and(|copied| routers.is_subset(copied))
        };
        !input.may_batch_start()
            || !routes::predict(cloud, &next.hosts, due)
                .iter()
                .all(is_copied)
    }

    /// Whether [`Self::next`] is still the batch that is due, or no time is left for another copy.
    fn has_current_next(&self, cloud: &impl Cloud, input: Input<'_>, progress: &Progress) -> bool {
        let is_usable =
            || self.time_left(input).is_zero() || !self.is_next_outdated(cloud, input, progress);
        self.is_next_due(progress) && is_usable()
    }

    /// Gives up the attempt if [`Self::next`] would lose connections, and the move can wait.
    fn block_for_loss(&mut self, cloud: &impl Cloud, input: Input<'_>) -> bool {
        let next = self.next.as_ref().filter(|_| input.can_wait);
        let Some(loss) = next.and_then(|next| next.find_loss(cloud)) else {
            return false;
        };
        let earlier = self.obstacle.as_ref();
        self.obstacle = Some(Obstacle::new(cloud, loss, earlier, input.now.monotonic));
        self.next = None;
        self.failures.clear();
        true
    }

    /// Adds what [`Self::next`] still needs to a pass. Returns false if that is nothing.
    ///
    /// A route that may block the move goes first. Otherwise each blocked attempt would leave
    /// copies on the other successors, which never see those connections close.
    fn add_next(&self, cloud: &impl Cloud, input: Input<'_>, pass: &mut Pass) -> bool {
        let Some(next) = &self.next else {
            return false;
        };
        let mut routes = Vec::from_iter(next.list_uncopied());
        if input.can_wait {
            let uncounted = next.list_uncounted(cloud);
            if !uncounted.is_empty() {
                next.add_counts(pass, uncounted);
                return true;
            }
            let suspect = self.obstacle.as_ref().map(Obstacle::route);
            if let Some(suspect) = suspect.filter(|route| routes.contains(route)) {
                routes = vec![suspect];
            }
        }

        for (route, routers) in &next.routers {
            if routes.contains(&route) {
                pass.add_first_copy(cloud, route.clone(), routers);
            }
        }
        !routes.is_empty()
    }

    /// Reduces the batch that is due to the ports that were copied, and reports that copy's
    /// problems.
    fn let_next_move(&mut self, cloud: &impl Cloud, progress: &mut Progress) {
        let (Some(next), Some(due)) = (&self.next, &mut progress.transaction) else {
            return;
        };
        let is_copied = |port: &String| next.hosts.contains_key(port);
        due.steps.retain(|step| step.ports.iter().any(is_copied));
        for (route, result) in &next.first_results {
            self.summary.add_problem(cloud, route, result.problem);
        }
        self.obstacle = None;
    }

    /// Returns a pass with the copies that are due, or `None` if there are none yet.
    fn start_pass(
        &mut self,
        cloud: &impl Cloud,
        input: Input<'_>,
        progress: &Progress,
    ) -> Option<Pass> {
        let due = progress.batch().filter(|_| input.is_enabled);
        let awaits_sync = matches!(
            input.readiness,
            BatchReadiness::NeedsSyncRequest(_) | BatchReadiness::Busy(..)
        );
        let is_in_transit = self.previous.is_some() && !progress.is_settled();
        let due = due.filter(|_| input.may_batch_start());
        if is_in_transit || awaits_sync || (due.is_none() && self.previous.is_none()) {
            return None;
        }

        let mut pass = self.create_pass(input);
        self.add_second_copies(cloud, input, &mut pass);
        if let Some(due) = due {
            let mut next = Batch::new(cloud, due);
            for route in next.routers.keys() {
                if let Some(result) = self.find_lasting_failure(route) {
                    next.first_results.insert(route.clone(), result.clone());
                }
            }
            self.next = Some(next);
            self.add_next(cloud, input, &mut pass);
        }
        Some(pass)
    }

    fn add_second_copies(&mut self, cloud: &impl Cloud, input: Input<'_>, pass: &mut Pass) {
        let Some(previous) = &self.previous else {
            return;
        };
        let moved = routes::observe(cloud, &previous.hosts);
        if !moved.is_empty() && !self.time_left(input).is_zero() {
            // Each batch makes one more attempt.
            for failures in self.failures.values_mut() {
                failures.count = failures.count.min(MAX_FAILURES - 1);
            }
        }

        for (route, routers) in moved {
            if self.find_lasting_failure(&route).is_some() {
                self.summary.add_incomplete(routers.len());
                continue;
            }
            let first = previous.first_results.get(&route);
            let action = match may_delete(cloud, &route, &routers, first) {
                true => TransferAction::SendAndDelete,
                false => TransferAction::Send,
            };
            pass.add_second_copy(cloud, route, &routers, action);
        }
    }

    /// Returns the latest result on a route that is skipped.
    fn find_lasting_failure(&self, route: &Route) -> Option<&TransferResult> {
        let failures = self.failures.get(route)?;
        (failures.count >= MAX_FAILURES).then_some(&failures.latest)
    }
}

/// The old gateway keeps its entries if the `first` copy has failed, so that a return can still
/// save the connections. It also needs them for a router that has another gateway port on it.
fn may_delete(
    cloud: &impl Cloud,
    route: &Route,
    routers: &BTreeSet<String>,
    first: Option<&TransferResult>,
) -> bool {
    use TransferProblem::{Conflict, UnsupportedProtocol};
    let is_copied = first.is_some_and(|first| {
        first.missed.is_some()
            && matches!(first.problem, None | Some(Conflict | UnsupportedProtocol))
    });
    is_copied && !routes::hosts_any(cloud, &route.source, routers)
}

/// Whether a transfer broke off before it had copied anything. A partial copy is not repeated: the
/// gateways work, and the next attempt would run out of time at the same place.
fn has_failed(result: &TransferResult) -> bool {
    result.transferred <= 0 && has_broken_off(result)
}

fn has_broken_off(result: &TransferResult) -> bool {
    use TransferProblem::{Interrupted, TimedOut, Unreachable};
    matches!(result.problem, Some(Unreachable | TimedOut | Interrupted))
}

/// Withdraws the transfers of a node whose moves are no longer running, if it has any.
pub fn plan_withdrawal(cloud: &impl Cloud, node: &Arc<OVNChassisNode>) -> Option<Assignment> {
    let is_running = |transfer: &&ConnectionTransfer| {
        let owner = cloud.node(&SystemId::new(&transfer.move_of));
        let state = owner.and_then(|owner| owner.chassis_node.lifecycle().placement.port_move);
        state == Some(MoveState::Running)
    };
    let stored = &node.lifecycle().transfers;
    let running = Vec::from_iter(stored.iter().filter(is_running).cloned());
    (running.len() < stored.len()).then(|| (node.clone(), running))
}
