//! What must hold throughout a sequence, and what must hold after it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::ensure;
use test_support::kube_api::{condition, format_condition};

use super::pods::Rollout;
use super::snapshot::{NodeState, Snapshot};
use super::topology::PORTS;

/// How long a node must have been in a state before the controller is expected to act on it.
const REACTION_PERIOD: Duration = Duration::from_secs(3);
/// How long after the deletion of a Node its ports may lose their gateway, even if it is back.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long a port may stay away from all working gateways. This allows for a revert, and for
/// killed processes.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(45);

/// Since when something has been true of each node or port.
#[derive(Default)]
struct Timers(BTreeMap<&'static str, Instant>);

impl Timers {
    fn update(&mut self, name: &'static str, is_true: bool, now: Instant) {
        if is_true {
            self.0.entry(name).or_insert(now);
        } else {
            self.0.remove(name);
        }
    }

    fn has_lasted(&self, name: &str, period: Duration, now: Instant) -> bool {
        self.0.get(name).is_some_and(|since| now - *since >= period)
    }
}

/// Compares each snapshot with the earlier ones.
#[derive(Default)]
pub struct Invariants {
    foreign_data: Option<BTreeSet<String>>,
    allows_ports_without_gateway: bool,
    /// The preferred gateway of each port in the previous snapshot, if it could forward.
    working_gateways: BTreeMap<&'static str, &'static str>,
    /// The node that each port was last bound to. A node whose switch stops releases its ports.
    hosts: BTreeMap<&'static str, &'static str>,
    /// The bad revision that each node had in the previous snapshot.
    bad_revisions: BTreeMap<&'static str, Option<usize>>,
    /// The interruption that each node had in the previous snapshot.
    interruptions: BTreeMap<&'static str, Option<usize>>,
    /// The healthy node that received each bad revision.
    canaries: BTreeMap<usize, &'static str>,
    healthy: Timers,
    available: Timers,
    without_uplink: Timers,
    outages: Timers,
}

impl Invariants {
    pub fn allow_ports_without_gateway(&mut self) {
        self.allows_ports_without_gateway = true;
    }

    /// Panics if an invariant is violated.
    pub fn check(&mut self, snapshot: &Snapshot) {
        self.check_foreign_data(snapshot);
        for port in PORTS {
            self.check_last_gateway(snapshot, port.name);
            self.check_outage(snapshot, port.name);
            if let Some(node) = snapshot.ports[port.name].bound_to {
                self.hosts.insert(port.name, node);
            }
        }

        // A canary that has lost its uplink or its pods no longer shows whether a revision is bad.
        self.canaries
            .retain(|_, node| snapshot.nodes[node].is_connected);
        for (name, node) in &snapshot.nodes {
            let update = &node.update;
            let was_healthy =
                node.is_connected && self.healthy.has_lasted(name, REACTION_PERIOD, snapshot.at);

            let previous = self.bad_revisions.insert(name, update.bad_revision);
            if let Some(revision) = find_new(previous, update.bad_revision)
                && was_healthy
            {
                self.check_only_canary(name, revision);
            }
            self.check_canary_is_held_back(name, update.accepted_revision);

            let previous = self.interruptions.insert(name, update.interruption);
            if find_new(previous, update.interruption).is_some() && was_healthy {
                self.check_ports_moved_first(snapshot, name);
            }
        }

        let now = snapshot.at;
        for (name, node) in &snapshot.nodes {
            // A daemon that its hook stops too early must not excuse the node.
            let stays_healthy = node.is_terminating
                && node.is_connected
                && !node.is_impaired
                && self.healthy.has_lasted(name, Duration::ZERO, now);
            self.healthy
                .update(name, node.is_healthy() || stays_healthy, now);
            self.available.update(name, node.is_available(), now);
            self.without_uplink
                .update(name, node.reports_lost_uplink(), now);
        }
    }

    fn check_foreign_data(&mut self, snapshot: &Snapshot) {
        let current = &snapshot.foreign_data;
        let initial = self.foreign_data.get_or_insert_with(|| current.clone());
        let changes: Vec<_> = initial.symmetric_difference(current).collect();
        assert!(changes.is_empty(), "foreign rows changed: {changes:#?}");
    }

    /// A port is never taken from a working gateway, unless another one can forward for it.
    fn check_last_gateway(&mut self, snapshot: &Snapshot, port: &'static str) {
        let preferred = snapshot.preferred_gateway(port);
        let previous = self.working_gateways.remove(port);
        if let Some(node) = preferred
            && snapshot.nodes[node].can_forward
        {
            self.working_gateways.insert(port, node);
            return;
        }
        let Some(previous) = previous else {
            return;
        };

        let node = &snapshot.nodes[previous];
        let was_deleted = node
            .deleted_at
            .is_some_and(|at| snapshot.at - at < DELETION_GRACE_PERIOD);
        let was_requested = was_deleted || self.allows_ports_without_gateway;
        let is_known_loss = preferred.is_none_or(|next| {
            self.without_uplink
                .has_lasted(next, REACTION_PERIOD, snapshot.at)
        });
        assert!(
            !node.can_forward || was_requested || !is_known_loss,
            "{port} lost its last healthy gateway {previous}: {:?}",
            snapshot.ports[port]
        );
    }

    /// A port that has a working gateway is bound to one.
    fn check_outage(&mut self, snapshot: &Snapshot, port: &'static str) {
        let state = &snapshot.ports[port];
        let mut working = state.priorities.keys().copied().collect::<Vec<_>>();
        working.retain(|node| snapshot.nodes[node].can_forward);
        let is_served = state.bound_to.is_some_and(|node| working.contains(&node));

        // Nothing moves off a gateway that cannot report, or to one that hangs.
        let mut gateways = state.priorities.keys();
        let has_excuse = gateways.any(|node| snapshot.nodes[node].is_impaired);
        let is_down = !is_served && !working.is_empty() && !has_excuse;
        self.outages.update(port, is_down, snapshot.at);
        assert!(
            !self.outages.has_lasted(port, OUTAGE_TIMEOUT, snapshot.at),
            "{port} has been down for {OUTAGE_TIMEOUT:?}, although {working:?} work: {state:?}"
        );
    }

    fn check_only_canary(&mut self, node: &'static str, revision: usize) {
        let canary = *self.canaries.entry(revision).or_insert(node);
        assert!(
            canary == node,
            "bad revision {revision} reached two healthy nodes: {canary} and {node}"
        );
    }

    /// This shows at once what would later let a bad revision reach a second node.
    fn check_canary_is_held_back(&self, node: &str, accepted_revision: Option<usize>) {
        if let Some(revision) = accepted_revision {
            assert!(
                self.canaries.get(&revision) != Some(&node),
                "bad revision {revision} counts as working on {node}"
            );
        }
    }

    /// A gateway is interrupted only after its ports have moved, if they can.
    fn check_ports_moved_first(&self, snapshot: &Snapshot, node: &str) {
        for (port, state) in &snapshot.ports {
            let has_successor = state.priorities.keys().any(|other| {
                *other != node
                    && self
                        .available
                        .has_lasted(other, REACTION_PERIOD, snapshot.at)
            });
            // A node that still forwards can finish a move that has begun.
            let is_handing_over =
                snapshot.nodes[node].can_forward && snapshot.preferred_gateway(port) != Some(node);
            let is_host = self.hosts.get(port) == Some(&node) && !is_handing_over;
            assert!(
                !(is_host && has_successor),
                "{node} was interrupted while it hosted {port}: {state:?}"
            );
        }
    }
}

/// Returns `current`, unless a map already had that value.
fn find_new(previous: Option<Option<usize>>, current: Option<usize>) -> Option<usize> {
    current.filter(|_| previous.flatten() != current)
}

fn check_condition(snapshot: &Snapshot, type_: &str, reason: &str) -> anyhow::Result<()> {
    let found = condition(&snapshot.chassis, type_);
    ensure!(
        found.is_some_and(|found| found["reason"] == reason),
        format_condition(&snapshot.chassis, type_)
    );
    Ok(())
}

/// Succeeds if the rollout of the current revision has completed, has failed or is blocked.
pub fn check_rollout_has_ended(snapshot: &Snapshot) -> anyhow::Result<()> {
    let is_progressing = snapshot.rollout == Ok(Rollout::Progressing);
    ensure!(!is_progressing, "the rollout is in progress");
    Ok(())
}

/// Succeeds if all nodes are healthy gateways with the current revision, no priority is lowered,
/// and each port is on its preferred gateway.
pub fn check_converged(snapshot: &Snapshot) -> anyhow::Result<()> {
    for (name, node) in &snapshot.nodes {
        ensure!(
            node.is_available() && node.applied_revision == Some(snapshot.revision),
            describe_node(name, node)
        );
    }

    for port in PORTS {
        let state = &snapshot.ports[port.name];
        for (node, assigned) in port.gateways {
            // A successor keeps a raised priority after a drain.
            ensure!(
                state.priorities.get(node) >= Some(assigned),
                "{node} is left lowered on {}: {state:?}",
                port.name
            );
        }
        let highest = state.priorities.values().max();
        let bound = state.bound_to.and_then(|node| state.priorities.get(node));
        ensure!(
            bound == highest,
            "{} is not on its preferred gateway: {state:?}",
            port.name
        );
    }
    for row in &snapshot.own_rows {
        let has_marker = row["external_ids"].to_string().contains("ovn-chassis");
        ensure!(!has_marker, "a priority is still saved: {row}");
    }

    let rollout = &snapshot.rollout;
    ensure!(
        *rollout == Ok(Rollout::Complete),
        "the rollout: {rollout:?}"
    );
    check_condition(snapshot, "MaintenanceReady", "MaintenanceIdle")?;
    check_condition(snapshot, "Ready", "AllReady")
}

/// Succeeds if no OVNChassisNode and no database row of any node is left.
pub fn check_nothing_is_left(snapshot: &Snapshot) -> anyhow::Result<()> {
    for (name, node) in &snapshot.nodes {
        ensure!(
            node.chassis_node.is_null() && !node.is_registered,
            describe_node(name, node)
        );
    }
    let rows = &snapshot.own_rows;
    ensure!(rows.is_empty(), "rows are left: {rows:?}");
    check_condition(snapshot, "MaintenanceReady", "MaintenanceIdle")
}

fn describe_node(name: &str, node: &NodeState) -> String {
    format!(
        "{name} has revision {:?}, registered: {}, spec {}, status {}",
        node.applied_revision,
        node.is_registered,
        node.chassis_node["spec"],
        node.chassis_node["status"]
    )
}
