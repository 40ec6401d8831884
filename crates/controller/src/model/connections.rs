//! The connections of the model, and the agents' part in their transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovn_chassis_api::{
    ConnectionTransfer, TransferAction, TransferEndpoint, TransferProblem, TransferResult,
};

use super::database::GATEWAYS;
use super::world::{MAX_LAG, World};

/// How long an agent tries to reach its peer.
pub const CONNECT_SECONDS: i64 = 6;

/// Each router opens one connection per second, on the gateway that hosts its port. It is named
/// after the number of that port.
#[derive(Default)]
pub struct Connections {
    /// The seconds in which the connections were opened, by gateway and port.
    tables: BTreeMap<(usize, usize), BTreeSet<i64>>,
    /// When each transfer was first seen, by ID.
    started: BTreeMap<String, i64>,
    /// The gateways that have walked their table, and when. Transfers that start together share
    /// one.
    pub walks: BTreeSet<(usize, i64)>,
    /// How long a transfer takes, in addition to the lag of the report.
    pub duration: i64,
    /// A firewall drops all transfers.
    pub is_blocked: bool,
    /// Since when that has been so.
    blocked_since: Option<i64>,
    /// The routers have no connections.
    pub is_idle: bool,
    /// The agents send heartbeats, but no results.
    pub is_stuck: bool,
    /// What the agents report of a transfer that got through.
    pub problem: Option<TransferProblem>,
}

impl Connections {
    pub fn tick(&mut self, world: &mut World) {
        if !world.machines[0].chassis_node.spec.transfer_connections {
            return;
        }
        let since = self.blocked_since.unwrap_or(world.second);
        self.blocked_since = self.is_blocked.then_some(since);
        if self.is_idle {
            self.tables.clear();
        }
        for (number, port) in world.databases.ports.iter().enumerate() {
            if let Some(host) = port.host.filter(|_| !self.is_idle) {
                self.tables
                    .entry((host, number))
                    .or_default()
                    .insert(world.second);
            }
        }
        for gateway in 0..GATEWAYS {
            if world.machines[gateway].can_report() && !self.is_stuck {
                self.run_agent(world, gateway);
            }
        }
    }

    /// Returns the second in which the oldest connection was opened that its gateway lacks.
    pub fn oldest_missing(&self, world: &World) -> Option<i64> {
        let missing = self.tables.iter().filter_map(|((_, port), seconds)| {
            let host = world.databases.ports[*port].host?;
            seconds.difference(&self.tables[&(host, *port)]).next()
        });
        missing.min().copied()
    }

    /// The number of entries that a gateway has.
    pub fn count_on(&self, gateway: usize) -> usize {
        let own = self.tables.iter().filter(|((host, _), _)| *host == gateway);
        own.map(|(_, seconds)| seconds.len()).sum()
    }

    fn run_agent(&mut self, world: &mut World, gateway: usize) {
        let node = world.machines[gateway].chassis_node.clone();
        let transfers = node.lifecycle().transfers.iter();
        let incoming = transfers.filter(|transfer| !transfer.action.is_source());
        let results = Vec::from_iter(incoming.filter_map(|transfer| {
            let known = node.transfer_results().iter().find(|r| r.id == transfer.id);
            known
                .cloned()
                .or_else(|| self.pull(world, gateway, transfer))
        }));

        let has_failed_twice = |since| world.second - since >= 2 * CONNECT_SECONDS;
        let checks = node.lifecycle().placement.transfer_checks.iter();
        let failed = checks.filter(|_| self.blocked_since.is_some_and(has_failed_twice));
        let failed = Vec::from_iter(failed.map(|check| TransferResult {
            id: check.id.clone(),
            problem: Some(TransferProblem::Unreachable),
            ..TransferResult::default()
        }));

        if results != node.transfer_results() || failed != node.failed_transfer_checks() {
            let status = world.machines[gateway].status();
            status.transfer_results = results;
            status.failed_transfer_checks = failed;
            world.has_changed = true;
        }
    }

    fn count(&self, gateway: usize, transfer: &ConnectionTransfer) -> TransferResult {
        let ports = transfer.routers.iter().map(|name| name.parse().unwrap());
        let tables = ports.filter_map(|port| self.tables.get(&(gateway, port)));
        TransferResult {
            id: transfer.id.clone(),
            missed: Some(tables.map(|seconds| seconds.len() as i32).sum()),
            ..TransferResult::default()
        }
    }

    /// Returns `None` while the transfer is running.
    fn pull(
        &mut self,
        world: &World,
        gateway: usize,
        transfer: &ConnectionTransfer,
    ) -> Option<TransferResult> {
        if transfer.action == TransferAction::Count {
            return Some(self.count(gateway, transfer));
        }
        let start = *self
            .started
            .entry(transfer.id.clone())
            .or_insert(world.second);
        let age = world.second - start - world.machines[gateway].lag.min(MAX_LAG);
        let mut result = TransferResult {
            id: transfer.id.clone(),
            problem: self.problem,
            ..TransferResult::default()
        };

        let source: usize = transfer.fingerprint.parse().unwrap();
        let mut offers = world.machines[source]
            .chassis_node
            .lifecycle()
            .transfers
            .iter();
        let offer = offers.find(|o| o.id == transfer.id && o.fingerprint == gateway.to_string());
        let Some(offer) = offer.filter(|_| world.machines[source].can_report() && !self.is_blocked)
        else {
            result.problem = Some(TransferProblem::Unreachable);
            return (age >= CONNECT_SECONDS).then_some(result);
        };
        let timeout = i64::from(transfer.timeout_seconds);
        if age < self.duration.min(timeout) {
            return None;
        }
        if self.duration > timeout {
            result.problem = Some(TransferProblem::TimedOut);
            return Some(result);
        }

        self.walks.insert((source, start));
        result.missed = self.problem.is_none().then_some(0);
        for port in offer.routers.iter().map(|name| name.parse().unwrap()) {
            let table = self.tables.entry((source, port)).or_default();
            // The newest connection misses the dump.
            let seconds = Vec::from_iter(table.range(..world.second).copied());
            if offer.action == TransferAction::SendAndDelete {
                table.retain(|second| *second >= world.second);
            }
            result.transferred += seconds.len() as i32;
            self.tables
                .entry((gateway, port))
                .or_default()
                .extend(seconds);
        }
        Some(result)
    }
}

/// Lets the agents take part in transfers. The fingerprint of each gateway is its index.
pub fn enable(world: &mut World) {
    for (index, machine) in world.machines.iter_mut().enumerate().take(GATEWAYS) {
        let spec = &mut Arc::make_mut(&mut machine.chassis_node).spec;
        spec.transfer_connections = true;
        spec.node_ip = Some(format!("192.0.2.{index}"));
        machine.status().transfer_endpoint = Some(TransferEndpoint {
            port: 9479,
            fingerprint: index.to_string(),
            runs_checks: Some(true),
        });
    }
}
