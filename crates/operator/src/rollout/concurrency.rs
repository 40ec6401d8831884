//! Decides which nodes may start their update now. Pure.
//!
//! At most `maxUnavailable` nodes are updated at a time, and at most one of them is a gateway. A
//! revision goes to one canary first. Concurrency then grows with the number of healthy updated
//! nodes: see [`RevisionCounts`].

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::hash::hash8;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{Change, NodePhase, ParkingCause, UpdateStep};
use ovn_chassis_controller::gateway::plan::successors::MovePlan;
use ovn_chassis_controller::lifecycle::blocked_removal::check_successors;
use ovn_chassis_controller::lifecycle::roles::PortLookup;

use super::node::{RolloutNode, can_host_ports};
use super::results::RevisionCounts;
use super::targets::{PerChange, Targets};
use super::update;

/// An update that a node is ready to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingUpdate<'a> {
    pub change: Change,
    pub revision: &'a str,
    pub attempt: Attempt,
}

/// The kind of a pending update, from the highest to the lowest priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attempt {
    /// The node has failed, and needs the last good pods. This may exceed `maxUnavailable`.
    Rollback,
    First,
    /// The node has tried this revision before. If its replacement pods did not start, this is the
    /// time at which that attempt ended.
    Retry(Option<Timestamp>),
}

/// What happens to a node's `spec.currentUpdate`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Decision {
    /// A running update continues, and no new one starts.
    #[default]
    Unchanged,
    Start,
    /// The update stays in its step, and leaves the daemons alone while the rollout is paused.
    Pause,
    /// The update is canceled or does not start, because the rollout has stopped or the node's
    /// gateway ports cannot move.
    Block,
    /// Like `Block`, until one of these chassis is no longer parked or cordoned.
    AwaitSuccessors(BTreeSet<SystemId>),
}

/// Returns one decision per node. `pending_updates` has one entry per node.
///
/// An update counts against the limits until its end has been stored. `lookup` is called only for
/// the few gateways whose decision depends on it.
pub fn plan(
    nodes: &[RolloutNode],
    pending_updates: &[Option<PendingUpdate<'_>>],
    targets: &Targets<'_>,
    revision_counts: PerChange<RevisionCounts>,
    lookup: PortLookup<'_>,
) -> Vec<Decision> {
    let mut limiter = Limiter::new(nodes, targets, revision_counts, lookup);
    let mut decisions = Vec::from_iter(nodes.iter().map(|node| limiter.review(node)));

    let entries = nodes.iter().zip(pending_updates).zip(&mut decisions);
    let mut queue: Vec<_> = entries
        .filter_map(|((node, pending), decision)| Some((node, (*pending)?, decision)))
        .filter(|(node, pending, _)| limiter.may_start(node, pending))
        .collect();
    // Sorting by hash spreads the updates across racks, whose nodes have similar names.
    queue.sort_by_cached_key(|(node, pending, _)| {
        let rank = limiter.rank(node, pending);
        (
            pending.attempt,
            node.health_state(),
            rank,
            hash8(node.name()),
        )
    });
    for (node, pending, decision) in queue {
        *decision = limiter.assign(node, &pending);
    }
    decisions
}

/// The order of nodes that are equally healthy.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Early,
    Normal,
    Late,
}

/// Tracks how many more updates may start, given the decisions so far.
struct Limiter<'a> {
    targets: &'a Targets<'a>,
    lookup: PortLookup<'a>,
    revision_counts: PerChange<RevisionCounts>,
    remaining: usize,
    is_updating_gateway: bool,
    /// Chassis that cannot take over gateway ports now.
    unavailable: BTreeSet<&'a SystemId>,
    /// Chassis whose gateway ports are moving back.
    returning: BTreeSet<&'a SystemId>,
    healthy: BTreeSet<&'a SystemId>,
}

impl<'a> Limiter<'a> {
    fn new(
        nodes: &'a [RolloutNode],
        targets: &'a Targets<'a>,
        revision_counts: PerChange<RevisionCounts>,
        lookup: PortLookup<'a>,
    ) -> Self {
        let system_ids = |predicate: fn(&RolloutNode) -> bool| {
            let gateways = nodes.iter().filter(|node| predicate(node));
            BTreeSet::from_iter(gateways.filter_map(|node| node.id.as_ref()))
        };
        let mut unavailable = system_ids(|node| node.is_busy || node.current_update().is_some());
        let mut healthy = system_ids(|node| node.is_gateway() && can_host_ports(&node.assessed));
        for other in targets.inputs.other_gateways {
            if other.is_updating {
                unavailable.insert(&other.id);
            } else if other.is_healthy {
                healthy.insert(&other.id);
            }
        }

        let updating = Vec::from_iter(nodes.iter().filter(|node| node.current_update().is_some()));
        Self {
            targets,
            lookup,
            revision_counts,
            remaining: targets
                .inputs
                .max_unavailable
                .saturating_sub(updating.len()),
            is_updating_gateway: updating.iter().any(|node| node.is_gateway()),
            unavailable,
            returning: system_ids(is_returning),
            healthy,
        }
    }

    /// Cancels an update that has not modified its node yet, if it would not be allowed to start
    /// now. A pause may end within seconds, so it does not move the node's gateway ports back.
    fn review(&self, node: &RolloutNode) -> Decision {
        let Some(update) = node
            .current_update()
            .filter(|update| !update.step.has_modified_node())
        else {
            return Decision::Unchanged;
        };
        let is_desired = update.revision == self.targets.revision(update.change).name;
        let counts = self.revision_counts.get(update.change);
        if is_desired && counts.is_stopped() {
            return Decision::Block;
        }
        if is_desired && counts.is_paused() {
            // Ports with an unhealthy successor stay on the node, and would not move even after it
            // has recovered. The update therefore has to start over.
            let ports = update.park.then(|| self.gateway_ports(node)).flatten();
            return match ports.is_some_and(|ports| !ports.faults.is_empty()) {
                true => Decision::Block,
                false => Decision::Pause,
            };
        }
        let obstacle = self.find_obstacle(node, update.change, &update.revision, update.step);
        obstacle.unwrap_or_default()
    }

    fn may_start(&self, node: &RolloutNode, pending: &PendingUpdate<'_>) -> bool {
        let counts = self.revision_counts.get(pending.change);
        let has_capacity =
            self.remaining > 0 && counts.has_capacity() && counts.admits(node.health_state());
        (has_capacity || pending.attempt == Attempt::Rollback)
            && !(node.is_gateway() && self.is_updating_gateway)
    }

    /// Gateways are updated early, because they take longest, test every physical network, and
    /// carry no traffic while they are parked. A gateway that cannot move its ports is the last
    /// choice for the canary.
    fn rank(&self, node: &RolloutNode, pending: &PendingUpdate<'_>) -> Rank {
        let counts = self.revision_counts.get(pending.change);
        if counts.available > 0 && counts.needs_workload_canary() {
            return match node.has_workloads() {
                true => Rank::Early,
                false => Rank::Normal,
            };
        }
        if !node.is_gateway() {
            return Rank::Normal;
        }
        let ports = (counts.available == 0).then(|| self.gateway_ports(node));
        match ports.flatten() {
            Some(ports) if !ports.without_successor.is_empty() => Rank::Late,
            _ => Rank::Early,
        }
    }

    fn assign(&mut self, node: &'a RolloutNode, pending: &PendingUpdate<'_>) -> Decision {
        if !self.may_start(node, pending) {
            return Decision::Unchanged;
        }
        let step = UpdateStep::Staging;
        if let Some(obstacle) = self.find_obstacle(node, pending.change, pending.revision, step) {
            return obstacle;
        }

        self.remaining = self.remaining.saturating_sub(1);
        self.revision_counts.get_mut(pending.change).running_updates += 1;
        self.is_updating_gateway |= node.is_gateway();
        self.unavailable.extend(&node.id);
        Decision::Start
    }

    /// Returns the decision that blocks a gateway's update in this step, if it has to wait.
    fn find_obstacle(
        &self,
        node: &RolloutNode,
        change: Change,
        revision: &str,
        step: UpdateStep,
    ) -> Option<Decision> {
        if !update::must_park(node, self.targets, change, revision) {
            return None;
        }
        let ports = self.gateway_ports(node);
        let parked = self.find_parked_successors(ports.as_ref());
        if !parked.is_empty() {
            return Some(Decision::AwaitSuccessors(parked));
        }

        let may_park = step != UpdateStep::Staging || self.may_park(node, change, ports.as_ref());
        let must_wait = !may_park || self.yields_to_other_gateway(node, ports.as_ref());
        must_wait.then_some(Decision::Block)
    }

    /// Returns the healthy but parked or cordoned gateways that some ports need as their successor.
    fn find_parked_successors(&self, ports: Option<&MovePlan>) -> BTreeSet<SystemId> {
        let successors = ports.iter().flat_map(|ports| &ports.last_resort);
        let working = successors.filter(|id| self.healthy.contains(id));
        working.cloned().collect()
    }

    /// Two OVNChassis may simultaneously start to update gateways that are each other's successors.
    /// The gateway with the smaller system-id goes first.
    fn yields_to_other_gateway(&self, node: &RolloutNode, ports: Option<&MovePlan>) -> bool {
        let other_gateways = self.targets.inputs.other_gateways.iter();
        let ids = other_gateways
            .filter(|other| other.is_updating)
            .map(|other| &other.id);
        let earlier = ids.filter(|id| Some(*id) < node.id.as_ref()).collect();
        ports.is_some_and(|ports| check_successors(ports, &earlier).is_some())
    }

    fn may_park(&self, node: &RolloutNode, change: Change, ports: Option<&MovePlan>) -> bool {
        // The node may host ports that are about to return, and those would move twice.
        let mut returning = self.returning.iter();
        if returning.any(|id| Some(*id) != node.id.as_ref()) {
            return false;
        }
        let Some(ports) = ports else {
            // The new settings may be the reason why the databases cannot be read, so they are
            // tested on other nodes first.
            return change == Change::Pods;
        };

        // Once the update has started, ignore the gateways of other OVNChassis, or two gateways
        // could wait for each other. `yields_to_other_gateway` decides which of them goes first.
        let mut unavailable = self.unavailable.clone();
        if node.current_update().is_some() {
            for other in self.targets.inputs.other_gateways {
                unavailable.remove(&other.id);
            }
        }
        check_successors(ports, &unavailable).is_none()
    }

    fn gateway_ports(&self, node: &RolloutNode) -> Option<MovePlan> {
        match &node.id {
            Some(id) => (self.lookup)(id),
            None => Some(MovePlan::default()),
        }
    }
}

/// Whether the node's gateway ports are moving back, or will do so when its update ends.
fn is_returning(node: &RolloutNode) -> bool {
    let placement = &node.assessed.chassis_node.lifecycle().placement;
    let may_return = placement.parking.as_ref().is_none_or(|parking| {
        let is_ending = matches!(
            parking.cause,
            ParkingCause::Restart | ParkingCause::HoldDown
        );
        is_ending && parking.until.is_some()
    });
    let is_away = matches!(node.phase(), NodePhase::Parked | NodePhase::Returning);
    is_away && may_return && !node.is_move_blocked()
}
