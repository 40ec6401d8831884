//! Has the agents transfer the connections of each batch of gateway ports. Pure.
//!
//! ```text
//! Idle ──► Before ──────────────► InTransit ──► After ──────────────────────► Idle
//!          The batch has passed   The ports     A second pass adds what has
//!          the gate, and waits    move.         opened since. The next batch
//!          for the first pass.                  and the end of the move wait.
//! ```
//!
//! The first pass follows the barrier, because that can take many seconds, in which the copy would
//! age. Each pass has a deadline, and the ports move whatever its result.
//! Nothing but the summary is stored, so a new leader skips the second pass of one batch.

mod pass;
mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{
    ConnectionTransfer, MoveState, OVNChassisNode, TransferAction, TransferFailure,
    TransferProblem, TransferResult, TransferSummary,
};

pub use self::pass::Assignment;
use self::pass::Pass;
use self::routes::{Route, Routers};
use super::cloud::{Cloud, Now};
use super::port_move::Progress;
use super::successors::Hosts;

/// After this many passes in a row have failed, a batch skips that pair of gateways.
const MAX_FAILED_PASSES: u32 = 2;
/// How much time one move may lose in passes that break off or have to be repeated. What is left
/// of it is the timeout of a pass. Once none is left, a pair that is skipped stays skipped.
const LOST_TIME_LIMIT: Duration = Duration::from_secs(60);
/// The shortest timeout of a pass.
const MIN_TIMEOUT: Duration = Duration::from_secs(12);

/// The input of [`Transfers::update`].
#[derive(Clone, Copy, Debug)]
pub struct Move<'a> {
    /// The node whose ports leave or return.
    pub id: &'a SystemId,
    /// `spec.drain.transferConnections`.
    pub is_enabled: bool,
    /// The batch that is due, if any, has passed the gate.
    pub is_cleared: bool,
    pub now: Now,
}

/// What the move has to wait for.
#[derive(Debug)]
pub enum Wait {
    /// A pass, for at most this long. The agents have yet to get these assignments.
    Pass(Duration, Vec<Assignment>),
    /// A new barrier. The first pass has failed, perhaps because a gateway has failed since it
    /// passed the last one.
    Barrier,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    Before,
    InTransit,
    After,
}

/// The transfers of the moves of one node.
#[derive(Clone, Debug, Default)]
pub struct Transfers {
    stage: Stage,
    /// The pass that is running.
    pass: Option<Pass>,
    /// The ports of the current batch, and where they were.
    hosts: Hosts,
    /// See [`LOST_TIME_LIMIT`].
    lost_time: Duration,
    first_results: BTreeMap<Route, TransferResult>,
    failed_passes: BTreeMap<Route, u32>,
    /// The desired `status.lifecycle.lastTransfer`.
    pub summary: Option<TransferSummary>,
}

impl Transfers {
    /// Returns what to wait for, if anything. Once the first pass is over, it reduces the batch in
    /// `progress` to the ports of that pass.
    pub fn update(
        &mut self,
        cloud: &impl Cloud,
        input: Move<'_>,
        progress: &mut Progress,
    ) -> Option<Wait> {
        // After a failover, the first pass would replace entries that are in use.
        if self.stage == Stage::Before
            && !self.is_batch_pending(progress)
            && let Some(pass) = &mut self.pass
        {
            pass.cancel();
        }

        loop {
            if let Some(mut pass) = self.pass.take() {
                if let Some(time_left) = pass.poll(cloud, input.now.monotonic) {
                    let assignments = pass.plan_assignments(cloud, input.id);
                    self.pass = Some(pass);
                    return Some(Wait::Pass(time_left, assignments));
                }

                let duration = pass.age(input.now.monotonic);
                let results = pass.into_results();
                let is_outdated = self.stage == Stage::Before && !input.is_cleared;
                if is_outdated || results.values().any(has_broken_off) {
                    self.lost_time += duration;
                }

                let needs_barrier = self.stage == Stage::Before && results.values().any(has_failed);
                for (route, result) in results {
                    self.record_result(cloud, route, result);
                }
                if needs_barrier {
                    return Some(Wait::Barrier);
                }
            }
            self.stage = self.next_stage(cloud, input, progress)?;
        }
    }

    /// Completes the summary, unless a batch still lacks its second pass.
    pub fn end_move(&mut self, now: Timestamp) {
        if self.stage != Stage::Idle {
            return;
        }
        self.failed_passes.clear();
        self.lost_time = Duration::ZERO;
        if let Some(summary) = &mut self.summary {
            // The API stores whole seconds.
            let time = Timestamp::from_second(now.as_second()).unwrap_or(now);
            summary.completion_time.get_or_insert(Time(time));
        }
    }

    fn time_left(&self) -> Duration {
        LOST_TIME_LIMIT.saturating_sub(self.lost_time)
    }

    /// Whether the next batch still has a port of the first pass.
    fn is_batch_pending(&self, progress: &Progress) -> bool {
        let batch = progress.transaction.iter().filter(|t| t.is_batch());
        let mut ports = batch.flat_map(|batch| batch.ports());
        ports.any(|port| self.hosts.contains_key(port))
    }

    /// Returns `None` to stay in the current stage. No pass is running.
    fn next_stage(
        &mut self,
        cloud: &impl Cloud,
        input: Move<'_>,
        progress: &mut Progress,
    ) -> Option<Stage> {
        let is_settled = progress.is_settled();
        let is_pending = self.is_batch_pending(progress);
        let batch = progress.transaction.as_mut().filter(|t| t.is_batch());
        match self.stage {
            Stage::Idle => {
                let batch = batch.filter(|_| input.is_enabled && input.is_cleared)?;
                self.first_results.clear();
                self.hosts = routes::read_hosts(cloud, batch);
                let routers = routes::predict(cloud, &self.hosts, batch);
                self.start_pass(cloud, input, TransferAction::Replace, routers);
                Some(Stage::Before)
            }
            Stage::Before => {
                // A batch that is held up gets a new copy later, if there is time for one.
                let is_due = input.is_cleared || self.time_left().is_zero();
                let is_copied = |port: &String| self.hosts.contains_key(port);
                let Some(batch) = batch.filter(|_| is_due && is_pending) else {
                    return Some(Stage::InTransit);
                };
                batch.steps.retain(|step| step.ports.iter().any(is_copied));
                None
            }
            Stage::InTransit if is_settled => {
                let routers = routes::observe(cloud, &self.hosts);
                let has_moved = !routers.is_empty();
                if has_moved && !self.time_left().is_zero() {
                    self.failed_passes.clear();
                }
                self.start_pass(cloud, input, TransferAction::Add, routers);
                Some(Stage::After)
            }
            Stage::InTransit => None,
            Stage::After => Some(Stage::Idle),
        }
    }

    fn start_pass(
        &mut self,
        cloud: &impl Cloud,
        input: Move<'_>,
        action: TransferAction,
        routers: Routers,
    ) {
        let mut pass = Pass::new(input.now, self.time_left().max(MIN_TIMEOUT));
        for (route, names) in routers {
            let failed = self.failed_passes.get(&route).copied().unwrap_or(0);
            if failed < MAX_FAILED_PASSES {
                pass.add(cloud, input.id, action, route, names);
            }
        }
        self.pass = Some(pass);
    }

    /// The summary gets the problems of both passes of a batch. It gets the counts of the second,
    /// which sees all connections again, unless that was cut short.
    fn record_result(&mut self, cloud: &impl Cloud, route: Route, result: TransferResult) {
        let failed = self.failed_passes.entry(route.clone()).or_default();
        *failed = if has_failed(&result) { *failed + 1 } else { 0 };
        if self.stage == Stage::Before && *failed < MAX_FAILED_PASSES {
            self.first_results.insert(route, result);
            return;
        }
        let first = self.first_results.remove(&route).unwrap_or_default();
        let is_cut_short = !has_counted_all(&result) && result.transferred < first.transferred;
        let counted = if is_cut_short { &first } else { &result };

        self.summary.take_if(|earlier| earlier.is_complete());
        let summary = self.summary.get_or_insert_default();
        summary.transferred += i64::from(counted.transferred.max(0));
        summary.missed += i64::from(counted.missed.max(0));
        for reason in first.problem.into_iter().chain(result.problem) {
            if summary.failures.iter().all(|known| known.reason != reason) {
                summary.failures.push(TransferFailure {
                    reason,
                    source: cloud.display_name(&route.source),
                    destination: cloud.display_name(&route.destination),
                });
            }
        }
    }
}

/// Whether each connection of the batch is either `transferred` or `missed`.
fn has_counted_all(result: &TransferResult) -> bool {
    use TransferProblem::{Conflict, TableFull, UnsupportedProtocol, ZoneMissing};
    matches!(
        result.problem,
        None | Some(ZoneMissing | TableFull | Conflict | UnsupportedProtocol)
    )
}

/// Whether a transfer has taken time for nothing. One that was only too large has not failed: that
/// says nothing about the gateways, or about the routers of the next batch.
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
