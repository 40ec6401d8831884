//! Decides whether the next batch of a planned move may start. Pure.
//!
//! Every node has to be in sync with the Southbound database during a move: the old gateway must
//! release the ports, and all other nodes must send to the new one. So a batch waits for restarts.
//! Neither the operator nor a preStop hook stops the daemons of a node that is in sync while
//! `status.lifecycle.portMove` is `Running` on any node. That value is stored before the first batch.
//!
//! A batch waits for four things, in this order:
//!
//! 1. In a return, the planned moves away from other gateways. Those may have a deadline, and may
//!    take the same ports.
//! 2. The restart of a gateway that has to release or claim its ports, until that restart would
//!    count as a failure.
//! 3. The restarts of other nodes. In a large cloud some node may always be restarting, so all of
//!    them together get as long as one restart (see [`TotalWait`]).
//! 4. Idle daemons at both ends (see [`crate::gateway::sync_request`]), for [`IDLE_WAIT_LIMIT`].
//!
//! The last batch before a preStop hook gives up waits for none of them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{MAX_QUOTE_BYTES, format_name_list, truncate_text};
use ovn_chassis_api::names::{PARK_ANNOTATION, PARK_FORCED};
use ovn_chassis_api::{MoveState, NodePhase, ParkingCause};

use super::recipients::{Recipients, read_destination};
use super::transaction::Transaction;
use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::sync_request::SyncRequest;
use crate::gateway::wait::{POLL_INTERVAL, TotalWait};
use crate::health::RESTART_GRACE_PERIOD;

/// How long a batch waits for idle daemons.
const IDLE_WAIT_LIMIT: Duration = Duration::from_secs(120);
/// A node counts as restarting this long before its preStop hook gives up, so that the batch in
/// transit can arrive.
const STOP_NOTICE: Duration = Duration::from_secs(30);

/// What the nodes of a cloud are doing that affects moves and restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterActivity {
    /// Gateway ports are moving, so planned restarts have to wait.
    pub is_moving: bool,
    /// A move has begun, or has just ended before a planned restart. Its gateways may be busy with
    /// it.
    pub has_recent_move: bool,
    /// The gateways whose ports are moving away, other than after a failure.
    pub vacating: Vec<String>,
    /// The nodes that are out of sync because they are restarting.
    pub restarting: Vec<String>,
    /// Some of those are more than busy gateways, which only do not respond.
    pub has_real_restart: bool,
    /// The nodes that `ovn-match-northd-version` has paused.
    pub paused: Vec<String>,
    /// The nodes that are out of sync for another lasting reason. No move waits for them.
    pub failed: Vec<String>,
}

impl ClusterActivity {
    pub fn new<'a>(nodes: impl IntoIterator<Item = &'a AssessedNode>) -> Self {
        let mut activity = Self::default();
        for node in nodes {
            let placement = &node.chassis_node.lifecycle().placement;
            if placement.port_move == Some(MoveState::Running) {
                activity.is_moving = true;
                if node.chassis_node.phase() != NodePhase::Returning && !placement.is_failing() {
                    activity.vacating.push(node.name().to_owned());
                }
            }
            activity.has_recent_move |= match node.chassis_node.phase() {
                NodePhase::MovingTraffic | NodePhase::Returning => true,
                _ => node.chassis_node.parking_cause() == Some(ParkingCause::Restart),
            };

            let health = &node.health;
            activity.has_real_restart |=
                (health.is_restarting && !health.is_busy) || is_about_to_stop(node);

            let names = match health {
                health if health.is_paused => &mut activity.paused,
                health if health.is_restarting => &mut activity.restarting,
                _ if is_about_to_stop(node) => &mut activity.restarting,
                health if health.in_sync.is_no() => &mut activity.failed,
                _ => continue,
            };
            names.push(node.name().to_owned());
        }
        activity
    }

    /// Describes why moving ports off `host` would cut their traffic, if it would.
    pub fn find_obstacle(&self, host: &AssessedNode) -> Option<String> {
        if let Some(cause) = host.health.lasting_cause() {
            let cause = truncate_text(cause, MAX_QUOTE_BYTES);
            let name = host.name();
            return Some(format!("{name} may not release the ports: {cause}"));
        }
        self.describe_pause()
    }

    fn describe_pause(&self) -> Option<String> {
        self.paused.first()?;
        let names = format_name_list(&self.paused);
        Some(format!(
            "ovn-match-northd-version has paused {names}, which would not see the ports move"
        ))
    }
}

/// Whether the node's preStop hook is about to give up its wait for the moves of others.
fn is_about_to_stop(node: &AssessedNode) -> bool {
    let has_own_move = node.chassis_node.lifecycle().placement.port_move.is_some();
    let time_left = node.health.time_until_stop;
    time_left.is_some_and(|time_left| time_left <= STOP_NOTICE)
        && !(has_own_move && node.health.stop.is_some())
}

/// Whether a batch may start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BatchReadiness {
    #[default]
    Ready,
    /// It would cut traffic, for this lasting reason.
    Blocked(String),
    /// It waits until the ports of these nodes have left.
    Moves(Vec<String>),
    /// It waits for these nodes to finish their restarts.
    Restarts(Vec<String>),
    /// The agents of these chassis have yet to be sent a sync request: see
    /// [`crate::gateway::sync_request`].
    NeedsSyncRequest(BTreeSet<SystemId>),
    /// It waits at most this long until the daemons are idle on these nodes.
    Busy(Vec<String>, Duration),
}

/// Checks the preconditions of each batch, and tracks how long it has waited for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    pub sync_request: SyncRequest,
    /// Since when a gateway of the next batch has been restarting without a break.
    gateway_restart_since: Option<Instant>,
    restart_wait: TotalWait,
    idle_wait: TotalWait,
    /// [`ClusterActivity::failed`] at the latest check.
    pub ignored_nodes: Vec<String>,
}

impl Preconditions {
    /// Ends the wait of the previous check. Call it for each decision, even if no batch is due.
    pub fn stop_waiting(&mut self, now: Instant) {
        self.restart_wait.stop(now);
        self.idle_wait.stop(now);
    }

    /// Records that a transaction was committed.
    pub fn record_commit(&mut self, transaction: &Transaction) {
        self.sync_request.invalidate();
        if transaction.is_batch() {
            self.restart_wait.renew();
            self.idle_wait.renew();
        }
    }

    /// Checks the next `batch` of `node`. It has `recipients` if the ports return.
    pub(super) fn check<C: Cloud>(
        &mut self,
        cloud: &C,
        node: &AssessedNode,
        recipients: Option<&Recipients<'_, C>>,
        batch: &Transaction,
        may_wait: bool,
        now: Instant,
    ) -> BatchReadiness {
        let activity = ClusterActivity::new(&cloud.nodes());
        self.ignored_nodes.clone_from(&activity.failed);

        let hosts = BTreeSet::from_iter(batch.read_hosts(cloud).into_values().flatten());
        if let Some(obstacle) = find_obstacle(cloud, &activity, node, recipients, batch, &hosts) {
            return BatchReadiness::Blocked(obstacle);
        }
        if !may_wait {
            return BatchReadiness::Ready;
        }

        if recipients.is_some() && !activity.vacating.is_empty() {
            self.interrupt();
            return BatchReadiness::Moves(activity.vacating);
        }

        let destinations = read_destinations(cloud, batch);
        let is_restarting = |id| cloud.node(id).is_some_and(|node| node.health.is_restarting);
        let has_restart = hosts.iter().chain(destinations).any(is_restarting);
        if self.await_gateways(has_restart, now) || self.await_restarts(&activity, now) {
            self.sync_request.invalidate();
            return match activity.has_real_restart {
                true => BatchReadiness::Restarts(activity.restarting),
                false => BatchReadiness::Busy(activity.restarting, POLL_INTERVAL),
            };
        }

        let changes = batch.steps.iter().flat_map(|step| &step.changes);
        let mut ends = hosts;
        ends.extend(changes.map(|change| change.old.chassis.clone()));
        ends.extend(read_claimants(cloud, batch));
        self.await_idle(cloud, &ends, now)
    }

    /// Records that the move cannot proceed. It waits for its gateways anew once it can.
    pub fn interrupt(&mut self) {
        self.sync_request.invalidate();
        self.gateway_restart_since = None;
    }

    /// Returns whether to wait. A pod that is stuck terminating looks like an endless restart.
    fn await_gateways(&mut self, has_restart: bool, now: Instant) -> bool {
        if !has_restart {
            self.gateway_restart_since = None;
            return false;
        }
        now < *self.gateway_restart_since.get_or_insert(now) + RESTART_GRACE_PERIOD.get()
    }

    /// Returns whether to wait.
    fn await_restarts(&mut self, activity: &ClusterActivity, now: Instant) -> bool {
        let limit = RESTART_GRACE_PERIOD.get();
        !activity.restarting.is_empty() && self.restart_wait.start(limit, now).is_some()
    }

    /// Waits for those `gateways` whose agent can be expected to answer.
    fn await_idle(
        &mut self,
        cloud: &impl Cloud,
        gateways: &BTreeSet<SystemId>,
        now: Instant,
    ) -> BatchReadiness {
        let mut needs_request = BTreeSet::new();
        let mut busy = Vec::new();
        for id in gateways {
            if let Some(node) = cloud.node(id)
                && (node.health.in_sync.is_yes() || node.health.is_restarting)
                && !self
                    .sync_request
                    .check(id, &node.chassis_node, &mut needs_request)
            {
                busy.push(cloud.display_name(id));
            }
        }
        if busy.is_empty() {
            return BatchReadiness::Ready;
        }

        match self.idle_wait.start(IDLE_WAIT_LIMIT, now) {
            None => BatchReadiness::Ready,
            Some(time_left) if needs_request.is_empty() => BatchReadiness::Busy(busy, time_left),
            Some(_) => BatchReadiness::NeedsSyncRequest(needs_request),
        }
    }
}

/// Describes why a batch of `node` that takes ports from `hosts` would cut their traffic.
fn find_obstacle<C: Cloud>(
    cloud: &C,
    activity: &ClusterActivity,
    node: &AssessedNode,
    recipients: Option<&Recipients<'_, C>>,
    batch: &Transaction,
    hosts: &BTreeSet<SystemId>,
) -> Option<String> {
    let Some(recipients) = recipients else {
        // A forced park, or a drain after the removal of a label, proceeds even if nodes are out of
        // sync.
        let ignores_health = is_forced(node) || !node.chassis_node.keeps_rows();
        return activity.find_obstacle(node).filter(|_| !ignores_health);
    };

    if let Some(problem) = recipients.describe_ineligible(&batch.steps) {
        return Some(truncate_text(&problem, MAX_QUOTE_BYTES));
    }
    let mut hosts = hosts.iter().filter_map(|id| cloud.node(id));
    let obstacle = hosts.find_map(|host| activity.find_obstacle(&host));
    obstacle.or_else(|| activity.describe_pause())
}

/// Whether the node is parked with `--force`.
pub fn is_forced(node: &AssessedNode) -> bool {
    let node = node.node.as_ref();
    let annotations = node.and_then(|node| node.metadata.annotations.as_ref());
    annotations.is_some_and(|all| all.get(PARK_ANNOTATION).is_some_and(|v| v == PARK_FORCED))
}

fn read_destinations<'a>(cloud: &impl Cloud, batch: &'a Transaction) -> BTreeSet<&'a SystemId> {
    let steps = batch.steps.iter();
    steps
        .filter_map(|step| read_destination(cloud, step))
        .collect()
}

/// Returns the gateways that may be about to claim a port of the batch, for another move.
fn read_claimants(cloud: &impl Cloud, batch: &Transaction) -> BTreeSet<SystemId> {
    let hosts = batch.read_hosts(cloud);
    let unbound = hosts.iter().filter(|(_, host)| host.is_none());
    let candidates = cloud.northbound(|index| {
        let candidates = unbound.flat_map(|(port, _)| index.candidates_of(port));
        candidates.collect()
    });
    candidates.unwrap_or_default()
}
