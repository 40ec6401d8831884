//! One copy of the connections of a batch: a transfer for each pair of gateways. Pure.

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

use super::routes::Route;
use crate::gateway::cloud::{Cloud, Now};
use crate::gateway::wait::time_until;

/// The time for an assignment to reach the agent, and for its result to come back.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// A new value for `status.lifecycle.transfers`, and the version of the object that it is for.
pub type Assignment = (Arc<OVNChassisNode>, Vec<ConnectionTransfer>);

#[derive(Clone, Debug)]
pub struct Pass {
    start: Now,
    timeout: Duration,
    /// What the agent of each chassis has to do.
    transfers: BTreeMap<SystemId, Vec<ConnectionTransfer>>,
    routers: usize,
    /// The IDs of the transfers that have no result yet.
    pending: BTreeMap<Route, String>,
    results: BTreeMap<Route, TransferResult>,
    /// The routes for which routers were left out.
    truncated: BTreeSet<Route>,
}

impl Pass {
    pub fn new(start: Now, timeout: Duration) -> Self {
        Self {
            start,
            timeout,
            transfers: BTreeMap::new(),
            routers: 0,
            pending: BTreeMap::new(),
            results: BTreeMap::new(),
            truncated: BTreeSet::new(),
        }
    }

    pub fn age(&self, now: Instant) -> Duration {
        now - self.start.monotonic
    }

    /// Adds a transfer. `action` is that of the destination.
    pub fn add(
        &mut self,
        cloud: &impl Cloud,
        move_of: &SystemId,
        action: TransferAction,
        route: Route,
        names: BTreeSet<String>,
    ) {
        let source = read_endpoint(cloud, &route.source);
        let Some((source, destination)) = source.zip(read_endpoint(cloud, &route.destination))
        else {
            return self.fail(route, TransferProblem::NotOffered);
        };
        let routers = self.take_routers(&route, names);
        if routers.is_empty() || self.pending.len() >= MAX_TRANSFERS {
            return self.fail(route, TransferProblem::BatchTooLarge);
        }

        let unique = format!("{move_of} {route:?} {action:?} {}", self.start.wall);
        let id = sha256_hex(&unique, TRANSFER_ID_LENGTH);
        for (chassis, action, (address, fingerprint)) in [
            (&route.source, TransferAction::Send, destination),
            (&route.destination, action, source),
        ] {
            let transfers = self.transfers.entry(chassis.clone()).or_default();
            transfers.push(ConnectionTransfer {
                id: id.clone(),
                move_of: move_of.to_string(),
                action,
                address: address.to_string(),
                fingerprint,
                routers: routers.clone(),
                timeout_seconds: self.timeout.as_secs().try_into().unwrap_or(i32::MAX),
            });
        }
        self.pending.insert(route, id);
    }

    /// Returns those `names` that fit into an OVNChassisNode.
    fn take_routers(&mut self, route: &Route, names: BTreeSet<String>) -> Vec<String> {
        let total = names.len();
        let mut names = Vec::from_iter(names);
        names.retain(|name| name.len() <= MAX_STATUS_NAME_LENGTH);
        names.truncate(MAX_TRANSFER_ROUTERS - self.routers);

        self.routers += names.len();
        if names.len() < total {
            self.truncated.insert(route.clone());
        }
        names
    }

    /// Collects the agents' results. Returns how long to wait for the others, if at all.
    pub fn poll(&mut self, cloud: &impl Cloud, now: Instant) -> Option<Duration> {
        let time_left = time_until(self.start.monotonic + self.timeout + REPORT_DELAY, now);
        for (route, id) in std::mem::take(&mut self.pending) {
            if let Some(result) = read_result(cloud, &route.destination, &id) {
                self.results.insert(route, result);
            } else if time_left.is_some() && read_endpoint(cloud, &route.destination).is_some() {
                self.pending.insert(route, id);
            } else {
                self.fail(route, TransferProblem::TimedOut);
            }
        }
        time_left.filter(|_| !self.pending.is_empty())
    }

    /// Ends the transfers that have no result yet.
    pub fn cancel(&mut self) {
        for route in std::mem::take(&mut self.pending).into_keys() {
            self.fail(route, TransferProblem::TimedOut);
        }
    }

    /// Replaces the earlier transfers of this move, and keeps those of other moves.
    pub fn plan_assignments(&self, cloud: &impl Cloud, move_of: &SystemId) -> Vec<Assignment> {
        let assignments = self.transfers.iter().filter_map(|(chassis, own)| {
            let node = cloud.node(chassis)?.chassis_node;
            let stored = &node.lifecycle().transfers;
            let others = stored.iter().filter(|t| t.move_of != move_of.as_str());
            let mut all = Vec::from_iter(others.chain(own).take(MAX_TRANSFERS).cloned());
            // Two moves must agree on the order, or they would keep rewriting the list.
            all.sort_by(|a, b| a.id.cmp(&b.id));
            (all != *stored).then_some((node, all))
        });
        assignments.collect()
    }

    pub fn into_results(mut self) -> BTreeMap<Route, TransferResult> {
        for route in self.truncated {
            let result = self.results.entry(route).or_default();
            result.problem.get_or_insert(TransferProblem::BatchTooLarge);
        }
        self.results
    }

    fn fail(&mut self, route: Route, problem: TransferProblem) {
        self.results.entry(route).or_default().problem = Some(problem);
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
