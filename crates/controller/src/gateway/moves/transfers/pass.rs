//! The transfers that run together, and so share one walk of the old gateway's table. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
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
use crate::gateway::cloud::{Cloud, Now};
use crate::gateway::wait::time_until;

/// The time for an assignment to reach the agent, and for its result to come back.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// A new value for `status.lifecycle.transfers`, and the version of the object that it is for.
pub type Assignment = (Arc<OVNChassisNode>, Vec<ConnectionTransfer>);

/// One copy of the connections that take one route.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub route: Route,
    /// It is made before the ports move.
    pub is_first: bool,
    /// The number of routers.
    pub routers: usize,
    pub result: TransferResult,
}

/// A copy, and what the agents have to do for it.
#[derive(Clone, Debug)]
struct Transfer {
    outcome: Outcome,
    /// The ends at the source and at the destination. `None` if it cannot start.
    ends: Option<[ConnectionTransfer; 2]>,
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

    pub fn add_first_copy(&mut self, cloud: &impl Cloud, route: Route, routers: BTreeSet<String>) {
        let actions = [TransferAction::Send, TransferAction::Replace];
        self.add(cloud, route, routers, actions);
    }

    /// `action` is that of the source.
    pub fn add_second_copy(
        &mut self,
        cloud: &impl Cloud,
        route: Route,
        routers: BTreeSet<String>,
        action: TransferAction,
    ) {
        self.add(cloud, route, routers, [action, TransferAction::Add]);
    }

    fn add(
        &mut self,
        cloud: &impl Cloud,
        route: Route,
        routers: BTreeSet<String>,
        [sending, receiving]: [TransferAction; 2],
    ) {
        let is_first = receiving == TransferAction::Replace;
        let listed = self.select_routers(&routers, is_first);
        let source = read_endpoint(cloud, &route.source);
        let endpoints = source.zip(read_endpoint(cloud, &route.destination));

        let unique = format!(
            "{} {route:?} {receiving:?} {}",
            self.move_of, self.start.wall
        );
        let build_end = |action, (address, fingerprint): (SocketAddr, String)| ConnectionTransfer {
            id: sha256_hex(&unique, TRANSFER_ID_LENGTH),
            move_of: self.move_of.to_string(),
            action,
            address: address.to_string(),
            fingerprint,
            routers: listed.clone(),
            timeout_seconds: self.timeout.as_secs().try_into().unwrap_or(i32::MAX),
        };
        let ends = match endpoints {
            None => Err(TransferProblem::NotOffered),
            Some(_) if listed.is_empty() || self.transfers.len() >= MAX_TRANSFERS => {
                Err(TransferProblem::BatchTooLarge)
            }
            Some((source, destination)) => Ok([
                build_end(sending, destination),
                build_end(receiving, source),
            ]),
        };

        self.transfers.push(Transfer {
            outcome: Outcome {
                route,
                is_first,
                routers: routers.len(),
                result: TransferResult {
                    problem: ends.as_ref().err().copied(),
                    ..TransferResult::default()
                },
            },
            is_running: ends.is_ok(),
            is_truncated: listed.len() < routers.len(),
            ends: ends.ok(),
        });
    }

    /// Returns those `routers` that fit into an OVNChassisNode, beside the others of their batch.
    fn select_routers(&self, routers: &BTreeSet<String>, is_first: bool) -> Vec<String> {
        let outcomes = self.transfers.iter().map(|transfer| &transfer.outcome);
        let same_batch = outcomes.filter(|other| other.is_first == is_first);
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

    /// Ends and withdraws the first copies that have no result yet.
    pub fn cancel_first_copies(&mut self) {
        self.cancel(|outcome, _| outcome.is_first);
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
            if let Some([sending, _]) = &transfer.ends
                && transfer.is_running
                && is_selected(&transfer.outcome, sending)
            {
                transfer.time_out();
                transfer.ends = None;
                self.has_cancelled = true;
            }
        }
    }

    /// Replaces the earlier transfers of this move, and keeps those of other moves.
    fn plan_assignments(&self, cloud: &impl Cloud) -> Vec<Assignment> {
        let mut by_chassis: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for Transfer { outcome, ends, .. } in &self.transfers {
            let route = &outcome.route;
            let sending = ends.iter().map(|[source, _]| source);
            by_chassis.entry(&route.source).or_default().extend(sending);
            let receiving = ends.iter().map(|[_, destination]| destination);
            by_chassis
                .entry(&route.destination)
                .or_default()
                .extend(receiving);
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
        let Some([_, end]) = self.ends.as_ref().filter(|_| self.is_running) else {
            return;
        };
        let route = &self.outcome.route;
        let is_gone = |chassis| read_endpoint(cloud, chassis).is_none();

        if let Some(mut result) = read_result(cloud, &route.destination, &end.id) {
            if self.is_truncated {
                result.missed = None;
                result.problem.get_or_insert(TransferProblem::BatchTooLarge);
            }
            self.outcome.result = result;
            self.is_running = false;
        } else if is_overdue || is_gone(&route.source) || is_gone(&route.destination) {
            self.time_out();
        }
    }

    fn time_out(&mut self) {
        self.outcome.result.problem = Some(TransferProblem::TimedOut);
        self.is_running = false;
    }
}

/// Returns the address and the fingerprint of an agent that can take part in a transfer.
fn read_endpoint(cloud: &impl Cloud, chassis: &SystemId) -> Option<(SocketAddr, String)> {
    let node = cloud
        .node(chassis)
        .filter(|node| node.health.is_current())?;
    let ip = node.chassis_node.transfer_ip()?;
    let endpoint = node
        .chassis_node
        .status
        .as_ref()?
        .transfer_endpoint
        .clone()?;
    let port = endpoint.port.try_into().ok()?;
    Some((SocketAddr::new(ip, port), endpoint.fingerprint))
}

fn read_result(cloud: &impl Cloud, chassis: &SystemId, id: &str) -> Option<TransferResult> {
    let node = cloud.node(chassis)?.chassis_node;
    let mut results = node.transfer_results().iter();
    results.find(|result| result.id == id).cloned()
}
