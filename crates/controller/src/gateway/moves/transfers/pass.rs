//! The transfers that run together, and so share one walk of the old gateway's table. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{
    ConnectionTransfer, MAX_STATUS_NAME_LENGTH, MAX_TRANSFER_ROUTERS, MAX_TRANSFERS,
    OVNChassisNode, TRANSFER_ID_LENGTH, TransferAction, TransferProblem, TransferResult,
};

use super::Wait;
use super::routes::{Route, hosts_any};
use crate::gateway::checks::transfers::{Endpoint, find_problem};
use crate::gateway::cloud::{Cloud, Now};
use crate::gateway::wait::time_until;

/// The time for an assignment to reach the agent, and for its result to come back.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// A new value for `status.lifecycle.transfers`, and the version of the object that it is for.
pub type Assignment = (Arc<OVNChassisNode>, Vec<ConnectionTransfer>);

/// What the agents do with the connections that take one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// They copy them before the ports move.
    FirstCopy,
    SecondCopy,
    /// The old gateway counts them, because the first copy has failed.
    Count,
}

/// The result for one route.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub route: Route,
    pub kind: Kind,
    /// The number of routers.
    pub routers: usize,
    pub result: TransferResult,
}

/// A copy or a count, and what the agents have to do for it.
#[derive(Clone, Debug)]
struct Transfer {
    outcome: Outcome,
    /// The source's end, then the destination's if it takes part. The last one reports the result.
    /// Empty if it cannot start.
    ends: Vec<(SystemId, ConnectionTransfer)>,
    is_running: bool,
    /// Some routers did not fit into an OVNChassisNode.
    is_truncated: bool,
}

#[derive(Clone, Debug)]
pub struct Pass {
    /// The node whose ports leave or return.
    move_of: SystemId,
    start: Now,
    timeout: Duration,
    transfers: Vec<Transfer>,
    has_cancelled: bool,
}

impl Pass {
    pub fn new(move_of: &SystemId, start: Now, timeout: Duration) -> Self {
        Self {
            move_of: move_of.clone(),
            start,
            timeout,
            transfers: Vec::new(),
            has_cancelled: false,
        }
    }

    pub fn age(&self, now: Instant) -> Duration {
        now - self.start.monotonic
    }

    pub fn add_first_copy(&mut self, cloud: &impl Cloud, route: Route, routers: &BTreeSet<String>) {
        let actions = [TransferAction::Send, TransferAction::Replace];
        self.add_copy(cloud, Kind::FirstCopy, route, routers, actions);
    }

    /// `action` is that of the source.
    pub fn add_second_copy(
        &mut self,
        cloud: &impl Cloud,
        route: Route,
        routers: &BTreeSet<String>,
        action: TransferAction,
    ) {
        let actions = [action, TransferAction::Add];
        self.add_copy(cloud, Kind::SecondCopy, route, routers, actions);
    }

    pub fn add_count(&mut self, route: Route, routers: &BTreeSet<String>) {
        let end = (route.source.clone(), TransferAction::Count, None);
        self.add(Kind::Count, route, routers, Ok(vec![end]));
    }

    fn add_copy(
        &mut self,
        cloud: &impl Cloud,
        kind: Kind,
        route: Route,
        routers: &BTreeSet<String>,
        [sending, receiving]: [TransferAction; 2],
    ) {
        let ends = read_endpoints(cloud, &route).map(|[source, destination]| {
            vec![
                (route.source.clone(), sending, Some(destination)),
                (route.destination.clone(), receiving, Some(source)),
            ]
        });
        self.add(kind, route, routers, ends);
    }

    /// Each of the `ends` is a chassis, its action, and its peer.
    fn add(
        &mut self,
        kind: Kind,
        route: Route,
        routers: &BTreeSet<String>,
        ends: Result<Vec<(SystemId, TransferAction, Option<Endpoint>)>, TransferProblem>,
    ) {
        let listed = self.select_routers(routers, kind);
        let has_room = !listed.is_empty() && self.transfers.len() < MAX_TRANSFERS;
        let (ends, problem) = match ends {
            Ok(ends) if has_room => (ends, None),
            Ok(_) => (Vec::new(), Some(TransferProblem::BatchTooLarge)),
            Err(problem) => (Vec::new(), Some(problem)),
        };

        let unique = format!("{} {route:?} {kind:?} {}", self.move_of, self.start.wall);
        let ends = ends.into_iter().map(|(chassis, action, peer)| {
            let peer = peer.map(|peer| (peer.address.to_string(), peer.fingerprint));
            let (address, fingerprint) = peer.unwrap_or_default();
            let end = ConnectionTransfer {
                id: sha256_hex(&unique, TRANSFER_ID_LENGTH),
                move_of: self.move_of.to_string(),
                action,
                address,
                fingerprint,
                routers: listed.clone(),
                timeout_seconds: self.timeout.as_secs().try_into().unwrap_or(i32::MAX),
            };
            (chassis, end)
        });

        self.transfers.push(Transfer {
            outcome: Outcome {
                route,
                kind,
                routers: routers.len(),
                result: TransferResult {
                    problem,
                    ..TransferResult::default()
                },
            },
            ends: ends.collect(),
            is_running: problem.is_none(),
            is_truncated: listed.len() < routers.len(),
        });
    }

    /// Returns those `routers` that fit into an OVNChassisNode, beside the others of their batch.
    fn select_routers(&self, routers: &BTreeSet<String>, kind: Kind) -> Vec<String> {
        let outcomes = self.transfers.iter().map(|transfer| &transfer.outcome);
        let same_batch = outcomes.filter(|other| other.kind == kind);
        let listed: usize = same_batch.map(|other| other.routers).sum();
        let room = MAX_TRANSFER_ROUTERS.saturating_sub(listed);

        let valid = routers
            .iter()
            .filter(|name| name.len() <= MAX_STATUS_NAME_LENGTH);
        valid.take(room).cloned().collect()
    }

    /// Collects the agents' results. Returns what is left to wait for, if anything.
    pub fn poll(&mut self, cloud: &impl Cloud, now: Instant) -> Option<Wait> {
        let time_left = time_until(self.start.monotonic + self.timeout + REPORT_DELAY, now);
        for transfer in &mut self.transfers {
            transfer.poll(cloud, time_left.is_none());
        }
        let is_running = self.transfers.iter().any(|transfer| transfer.is_running);
        let assignments = self.plan_assignments(cloud);
        let is_withdrawing = self.has_cancelled && !assignments.is_empty();
        (is_running || is_withdrawing).then_some(Wait::Pass(time_left?, assignments))
    }

    /// Ends and withdraws the transfers of this kind that have no result yet.
    pub fn cancel_all(&mut self, kind: Kind) {
        self.cancel(|outcome, _| outcome.kind == kind);
    }

    /// Ends and withdraws the copies that delete the entries of a router that has come back.
    pub fn cancel_unsafe_deletions(&mut self, cloud: &impl Cloud) {
        self.cancel(|outcome, sending| {
            let routers = BTreeSet::from_iter(sending.routers.iter().cloned());
            sending.action == TransferAction::SendAndDelete
                && hosts_any(cloud, &outcome.route.source, &routers)
        });
    }

    /// `is_selected` gets the source's end of each transfer that is running.
    fn cancel(&mut self, is_selected: impl Fn(&Outcome, &ConnectionTransfer) -> bool) {
        for transfer in &mut self.transfers {
            if let Some((_, sending)) = transfer.ends.first()
                && transfer.is_running
                && is_selected(&transfer.outcome, sending)
            {
                transfer.time_out();
                transfer.ends.clear();
                self.has_cancelled = true;
            }
        }
    }

    /// Replaces the earlier transfers of this move, and keeps those of other moves.
    fn plan_assignments(&self, cloud: &impl Cloud) -> Vec<Assignment> {
        let mut by_chassis: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for Transfer { outcome, ends, .. } in &self.transfers {
            // A gateway without an end may still have one of an earlier pass.
            by_chassis.entry(&outcome.route.source).or_default();
            by_chassis.entry(&outcome.route.destination).or_default();
            for (chassis, end) in ends {
                by_chassis.entry(chassis).or_default().push(end);
            }
        }

        let assignments = by_chassis.into_iter().filter_map(|(chassis, own)| {
            let node = cloud.node(chassis)?.chassis_node;
            let stored = &node.lifecycle().transfers;
            let others = stored.iter().filter(|t| t.move_of != self.move_of.as_str());
            let mut all = Vec::from_iter(others.chain(own).take(MAX_TRANSFERS).cloned());
            // Two moves must agree on the order, or they would keep rewriting the list.
            all.sort_by(|a, b| a.id.cmp(&b.id));
            (all != *stored).then_some((node, all))
        });
        assignments.collect()
    }

    pub fn into_outcomes(self) -> Vec<Outcome> {
        let transfers = self.transfers.into_iter();
        transfers.map(|transfer| transfer.outcome).collect()
    }
}

impl Transfer {
    fn poll(&mut self, cloud: &impl Cloud, is_overdue: bool) {
        let Some((reporter, end)) = self.ends.last().filter(|_| self.is_running) else {
            return;
        };
        let is_gone = |(chassis, _): &(SystemId, _)| read_agent(cloud, chassis).is_none();

        if let Some(mut result) = read_result(cloud, reporter, &end.id) {
            if self.is_truncated {
                result.missed = None;
                result.problem.get_or_insert(TransferProblem::BatchTooLarge);
            }
            self.outcome.result = result;
            self.is_running = false;
        } else if is_overdue || self.ends.iter().any(is_gone) {
            self.time_out();
        }
    }

    fn time_out(&mut self) {
        self.outcome.result.problem = Some(TransferProblem::TimedOut);
        self.is_running = false;
    }
}

/// Returns the node of a chassis whose agent takes part in transfers.
pub fn read_agent(cloud: &impl Cloud, chassis: &SystemId) -> Option<Arc<OVNChassisNode>> {
    let node = cloud.node(chassis)?;
    node.chassis_node.transfer_endpoint()?;
    node.health.is_current().then_some(node.chassis_node)
}

/// Returns the source and the destination of a route, or why a copy is known to fail on it.
pub fn read_endpoints(cloud: &impl Cloud, route: &Route) -> Result<[Endpoint; 2], TransferProblem> {
    let agents = read_agent(cloud, &route.source).zip(read_agent(cloud, &route.destination));
    let (source, destination) = agents.ok_or(TransferProblem::NotOffered)?;
    if let Some(problem) = find_problem(&source, &destination) {
        return Err(problem);
    }
    let endpoints = Endpoint::of(&source).zip(Endpoint::of(&destination));
    endpoints.map(Into::into).ok_or(TransferProblem::NotOffered)
}

fn read_result(cloud: &impl Cloud, chassis: &SystemId, id: &str) -> Option<TransferResult> {
    let node = cloud.node(chassis)?.chassis_node;
    let mut results = node.transfer_results().iter();
    results.find(|result| result.id == id).cloned()
}
