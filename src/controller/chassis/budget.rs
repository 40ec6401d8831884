//! The disruption budget: decides which nodes may leave, which may give up the gateway role, and
//! whose pods are replaced next. Pure.
//!
//! The chassis reconciler calls [`plan`] and writes the decisions to the specs of the
//! OVNChassisNodes. Each node then proceeds on its own (see [`crate::controller::node::phase`]).
//! A decision stands until the node's labels revert it, so a later reconcile never stops a node
//! halfway.

use std::collections::BTreeSet;

use super::rollout::Stage;
use crate::api::Role;
use crate::controller::node::gateway_ports::FailoverPlan;
use crate::model::ids::SystemId;

/// This many nodes may always leave within an hour, however small the cluster is.
const MIN_DEPARTURES_PER_HOUR: usize = 3;

/// The budget's view of one node.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// A node without a system-id has no gateway ports.
    pub id: Option<SystemId>,
    /// The role that its labels select.
    pub desired_role: Role,
    /// Its current `spec.role`.
    pub role: Role,
    /// The Node was deleted. It forwards no traffic, so there is nothing to protect.
    pub is_deleted: bool,
    /// The Node was deleted, and its machine has rejoined under another name.
    pub is_replaced: bool,
    /// It cannot take over gateway ports until its own drain or traffic move has finished.
    pub is_busy: bool,
    /// It is parked regardless of a rollout: on request, or because it has not yet recovered.
    pub stays_parked: bool,
    /// An administrator forces its drain, whatever that disconnects.
    pub is_forced: bool,
    /// It loses a role because a selector was edited, which nobody has confirmed.
    pub has_unconfirmed_edit: bool,
    /// Its gateway traffic must move before its new pods take over.
    pub must_park_first: bool,
    pub is_healthy: bool,
    pub stage: Stage,
}

impl Node {
    fn gives_up_gateway_role(&self) -> bool {
        self.role == Role::Gateway && self.desired_role < Role::Gateway && !self.is_deleted
    }

    pub(super) fn starts_leaving(&self) -> bool {
        self.desired_role == Role::None && self.role != Role::None && !self.is_replaced
    }
}

/// The limits that apply to the whole OVNChassis.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Nodes that left within the last hour and have not returned.
    pub recent_departures: usize,
    /// Nodes that gave up the gateway role within the last hour and have not regained it.
    pub recent_evacuations: usize,
    /// The `allow-leaving` annotation: how many departures per hour an administrator permits.
    pub allow_leaving: usize,
    /// `spec.drain.lastGateway`, if it is set.
    pub may_drain_last_gateway: Option<bool>,
    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub max_unavailable: usize,
    /// The version pin has paused a gateway. It claims no ports until it is upgraded, so a rollout
    /// that waited for gateway traffic to move would never finish.
    pub gateways_paused: bool,
}

/// Why a node does not get the role that its labels select.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// These ports would be left without a gateway. Empty while the ports are unknown.
    LastGateway(Vec<String>),
    /// These ports can only move to these chassis, which are busy.
    Successors(Vec<String>, BTreeSet<SystemId>),
    /// Too many nodes have left within the last hour.
    DisruptionBudgetExceeded,
    /// A selector edit would disconnect these workloads. The command confirms it.
    SelectorChanged { workloads: String, command: String },
}

/// What a node may do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub role: Role,
    /// Its gateway traffic must move to other gateways.
    pub must_park: bool,
    /// Its new pods may take over. On a gateway they do so once it is parked.
    pub has_rollout_slot: bool,
    pub hold: Option<Hold>,
}

/// Returns the possible successors for the gateway ports of a chassis, or `None` if unknown.
pub type PortLookup<'a> = &'a dyn Fn(&SystemId) -> Option<FailoverPlan>;

/// Returns one decision per node. Earlier nodes use up the budget first.
///
/// `lookup` is called only for the few gateways whose decision depends on it.
pub fn plan(nodes: &[Node], limits: &Limits, lookup: PortLookup<'_>) -> Vec<Decision> {
    let mut budget = Budget::new(nodes, limits, lookup);
    nodes.iter().map(|node| budget.decide(node)).collect()
}

/// What is left of the budget after the decisions so far.
struct Budget<'a> {
    limits: &'a Limits,
    lookup: PortLookup<'a>,
    remaining_departures: usize,
    is_only_evacuation: bool,
    slots: RolloutSlots,
    /// Chassis that cannot take over gateway ports now.
    busy: BTreeSet<&'a SystemId>,
    /// Chassis that have a rollout slot.
    rolling: BTreeSet<&'a SystemId>,
}

impl<'a> Budget<'a> {
    fn new(nodes: &'a [Node], limits: &'a Limits, lookup: PortLookup<'a>) -> Self {
        // By default, the last gateway of a port may be drained only if no other gateway gives up
        // its role within the hour.
        let pending = nodes.iter().filter(|node| node.gives_up_gateway_role());
        let evacuations = limits.recent_evacuations + pending.count();

        Self {
            limits,
            lookup,
            remaining_departures: remaining_departures(nodes, limits),
            is_only_evacuation: evacuations <= 1,
            slots: RolloutSlots::new(nodes, limits),
            busy: system_ids(nodes, |node| node.is_busy),
            rolling: system_ids(nodes, |node| node.stage == Stage::TakingOver),
        }
    }

    fn decide(&mut self, node: &'a Node) -> Decision {
        let hold = self
            .check_evacuation(node)
            .or_else(|| self.reserve_departure(node));
        let role = match hold {
            Some(_) => node.role,
            None => node.desired_role,
        };
        let has_rollout_slot = self.reserve_rollout_slot(node);

        if role < node.role {
            self.busy.extend(&node.id);
        }
        if has_rollout_slot {
            self.rolling.extend(&node.id);
        }

        let stays_parked = role == Role::Gateway && node.stays_parked;
        let parks_for_rollout =
            has_rollout_slot && node.must_park_first && !self.limits.gateways_paused;
        Decision {
            role,
            must_park: stays_parked || parks_for_rollout,
            has_rollout_slot,
            hold,
        }
    }

    /// Holds a gateway whose ports cannot move to another one now.
    fn check_evacuation(&self, node: &Node) -> Option<Hold> {
        if !node.gives_up_gateway_role() {
            return None;
        }

        let is_deliberate = self.is_only_evacuation && !node.has_unconfirmed_edit;
        let may_drain_last_gateway = self.limits.may_drain_last_gateway.unwrap_or(is_deliberate);
        let may_strand_ports = may_drain_last_gateway || node.is_forced;
        let Some(ports) = self.gateway_ports(node) else {
            return (!may_strand_ports).then(|| Hold::LastGateway(Vec::new()));
        };
        let stranded = ports.stranded_names();
        if !stranded.is_empty() && !may_strand_ports {
            return Some(Hold::LastGateway(stranded));
        }
        check_successors(&ports, &self.busy)
    }

    /// Counts a node that starts leaving, and holds it if the hourly limit is used up.
    fn reserve_departure(&mut self, node: &Node) -> Option<Hold> {
        if !node.starts_leaving() {
            return None;
        }
        if self.remaining_departures == 0 && !node.is_forced {
            return Some(Hold::DisruptionBudgetExceeded);
        }
        self.remaining_departures = self.remaining_departures.saturating_sub(1);
        None
    }

    /// Returns whether the node keeps its rollout slot or gets one now.
    fn reserve_rollout_slot(&mut self, node: &Node) -> bool {
        if node.stage != Stage::Waiting {
            return node.stage == Stage::TakingOver;
        }
        if !self.slots.is_available_for(node) {
            return false;
        }
        // A gateway and its only successors would otherwise wait for each other.
        if node.must_park_first && !self.has_idle_successors(node) {
            return false;
        }
        self.slots.reserve(node);
        true
    }

    fn has_idle_successors(&self, node: &Node) -> bool {
        let Some(ports) = self.gateway_ports(node) else {
            return true;
        };
        let unavailable = &self.busy | &self.rolling;
        check_successors(&ports, &unavailable).is_none()
    }

    fn gateway_ports(&self, node: &Node) -> Option<FailoverPlan> {
        match &node.id {
            Some(id) => (self.lookup)(id),
            None => Some(FailoverPlan::default()),
        }
    }
}

fn system_ids(nodes: &[Node], predicate: impl Fn(&Node) -> bool) -> BTreeSet<&SystemId> {
    nodes
        .iter()
        .filter(|node| predicate(node))
        .filter_map(|node| node.id.as_ref())
        .collect()
}

/// Holds a gateway if some of its ports have only `busy` successors.
fn check_successors(ports: &FailoverPlan, busy: &BTreeSet<&SystemId>) -> Option<Hold> {
    let mut blocked_ports = Vec::new();
    let mut awaited = BTreeSet::new();
    for (port, successors) in &ports.successors {
        if successors.iter().all(|id| busy.contains(id)) {
            blocked_ports.push(port.clone());
            awaited.extend(successors.iter().cloned());
        }
    }

    if blocked_ports.is_empty() {
        return None;
    }
    Some(Hold::Successors(blocked_ports, awaited))
}

/// Returns how many more nodes may leave. The hourly limit is a quarter of all nodes.
fn remaining_departures(nodes: &[Node], limits: &Limits) -> usize {
    let counted = nodes.iter().filter(|node| !node.is_replaced);
    let total = counted.clone().count() + limits.recent_departures;
    let leaving = counted.filter(|node| node.role == Role::None).count();

    let allowed = (total / 4)
        .max(MIN_DEPARTURES_PER_HOUR)
        .max(limits.allow_leaving);
    allowed.saturating_sub(limits.recent_departures + leaving)
}

/// Limits how many nodes hand over at the same time.
///
/// A rollout starts with one node. After that there are as many slots as there are updated nodes,
/// up to `maxUnavailable`. A node that does not become healthy keeps its slot. Gateways go one at
/// a time, and nodes that were already unhealthy go last.
struct RolloutSlots {
    free: usize,
    gateway_has_slot: bool,
    healthy_node_is_waiting: bool,
}

impl RolloutSlots {
    fn new(nodes: &[Node], limits: &Limits) -> Self {
        let updated = nodes.iter().filter(|node| node.stage == Stage::New).count();
        let total = updated.clamp(1, limits.max_unavailable.max(1));
        let mut holders = nodes.iter().filter(|node| node.stage == Stage::TakingOver);

        Self {
            free: total.saturating_sub(holders.clone().count()),
            gateway_has_slot: holders.any(|node| node.must_park_first),
            healthy_node_is_waiting: nodes
                .iter()
                .any(|node| node.stage == Stage::Waiting && node.is_healthy),
        }
    }

    fn is_available_for(&self, node: &Node) -> bool {
        let yields_to_healthy_node = !node.is_healthy && self.healthy_node_is_waiting;
        let yields_to_gateway = node.must_park_first && self.gateway_has_slot;
        self.free > 0 && !yields_to_healthy_node && !yields_to_gateway
    }

    fn reserve(&mut self, node: &Node) {
        self.free -= 1;
        self.gateway_has_slot |= node.must_park_first;
    }
}

#[cfg(test)]
pub(super) mod tests;
