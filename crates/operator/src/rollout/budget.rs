//! The disruption budget: decides whose pods or settings are updated next. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_controller::drain::hold::check_successors;
use ovn_chassis_controller::drain::roles::PortLookup;
use ovn_chassis_controller::gateway::successors::FailoverPlan;

use super::pool::{self, Pool};
use super::stage::{Change, Stage};

/// The budget's view of one node.
#[derive(Clone, Debug, Default)]
pub struct Applicant {
    /// A node without a system-id has no gateway ports.
    pub id: Option<SystemId>,
    /// It cannot take over gateway ports until its own drain or traffic move has finished.
    pub is_busy: bool,
    /// Its gateway ports are moving back, or will once it has no rollout slot.
    pub is_returning: bool,
    /// Moving its ports would cut their traffic, so it is updated without that.
    pub restarts_in_place: bool,
    /// It must not start a handover, because gateway ports are moving.
    pub awaits_move: bool,
    /// It has got a grant or settings with its rollout slot.
    pub has_started: bool,
    pub is_healthy: bool,
    pub rollout: pool::Progress,
}

impl Applicant {
    fn moves_ports_first(&self) -> bool {
        self.rollout.must_park_first && !self.restarts_in_place
    }
}

/// A gateway of another OVNChassis that uses the same databases.
#[derive(Clone, Debug)]
pub struct Neighbor {
    pub id: SystemId,
    pub is_healthy: bool,
    pub has_slot: bool,
}

/// The limits that apply to the whole OVNChassis.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub max_unavailable: usize,
    /// See [`Pool::new`].
    pub trusted: Vec<Change>,
    pub neighbors: Vec<Neighbor>,
}

/// What a node may do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// Its gateway traffic must move to other gateways for its slot.
    pub must_park: bool,
    /// What it may update. A gateway does so once it is parked.
    pub slot: Option<Change>,
    /// It gets no slot until one of these chassis is no longer parked or cordoned.
    pub awaited_successors: BTreeSet<SystemId>,
}

/// Returns one decision per node. Earlier nodes use up the budget first.
///
/// `lookup` is called only for the few gateways whose decision depends on it.
pub fn plan(nodes: &[Applicant], limits: &Limits, lookup: PortLookup<'_>) -> Vec<Decision> {
    let mut budget = Budget::new(nodes, limits, lookup);
    let mut decisions = vec![Decision::default(); nodes.len()];

    let mut queue: Vec<_> = nodes.iter().zip(&mut decisions).collect();
    queue.sort_by_cached_key(|(node, _)| (node.rollout.fitness, budget.rank(node)));
    for (node, decision) in queue {
        budget.decide_slot(node, decision);
    }
    decisions
}

/// What is left of the budget after the decisions so far.
struct Budget<'a> {
    limits: &'a Limits,
    lookup: PortLookup<'a>,
    pool: Pool,
    /// Chassis that cannot take over gateway ports now.
    busy: BTreeSet<&'a SystemId>,
    /// Chassis that have a rollout slot.
    rolling: BTreeSet<&'a SystemId>,
    /// Chassis whose gateway ports are moving back.
    returning: BTreeSet<&'a SystemId>,
    healthy: BTreeSet<&'a SystemId>,
}

impl<'a> Budget<'a> {
    fn new(nodes: &'a [Applicant], limits: &'a Limits, lookup: PortLookup<'a>) -> Self {
        let pool_nodes = Vec::from_iter(nodes.iter().map(|node| node.rollout));
        let mut rolling = system_ids(nodes, |node| node.rollout.held_slot().is_some());
        let mut healthy = system_ids(nodes, |node| node.is_healthy);
        for neighbor in &limits.neighbors {
            if neighbor.has_slot {
                rolling.insert(&neighbor.id);
            } else if neighbor.is_healthy {
                healthy.insert(&neighbor.id);
            }
        }

        Self {
            limits,
            lookup,
            pool: Pool::new(&pool_nodes, limits.max_unavailable, &limits.trusted),
            busy: system_ids(nodes, |node| node.is_busy),
            rolling,
            returning: system_ids(nodes, |node| node.is_returning),
            healthy,
        }
    }

    /// Orders the nodes of the same fitness. Gateways get settings first: they take longest, and
    /// they use every physical network. One that cannot move its ports is the last choice for the
    /// first node.
    fn rank(&self, node: &Applicant) -> Rank {
        if node.rollout.settings != Stage::Waiting || !node.rollout.has_gateway_role {
            return Rank::Normal;
        }
        let picks_first_node = self.pool.is_starting(Change::Settings);
        let ports = picks_first_node.then(|| self.gateway_ports(node)).flatten();
        match ports {
            Some(ports) if !ports.stranded.is_empty() => Rank::Late,
            _ => Rank::Early,
        }
    }

    /// Lets the node keep its rollout slot, or gives it one that it waits for.
    fn decide_slot(&mut self, node: &'a Applicant, decision: &mut Decision) {
        let held = node.rollout.held_slot();
        let Some(change) = held.or(node.rollout.awaited_slot()) else {
            return;
        };

        let is_next = held.is_some() || self.pool.has_slot_for(&node.rollout, change);
        let must_move = is_next && node.moves_ports_first() && !node.has_started;
        let ports = must_move.then(|| self.gateway_ports(node)).flatten();
        // That may take days, so the node gives up its slot, and no other node yields to it.
        decision.awaited_successors = self.find_parked_successors(ports.as_ref());
        if !decision.awaited_successors.is_empty() || self.yields_to_neighbor(node, ports.as_ref())
        {
            return;
        }

        if held.is_none() {
            let may_move = !must_move || self.may_park(node, change, ports.as_ref());
            if !is_next || !may_move || node.awaits_move {
                return;
            }
            self.pool.reserve(&node.rollout, change);
            self.rolling.extend(&node.id);
        }
        decision.slot = Some(change);
        decision.must_park = node.moves_ports_first();
    }

    /// Returns the successors that some of the ports depend on, and that are only parked or cordoned.
    fn find_parked_successors(&self, ports: Option<&FailoverPlan>) -> BTreeSet<SystemId> {
        let successors = ports.iter().flat_map(|ports| &ports.last_resort);
        let working = successors.filter(|id| self.healthy.contains(id));
        working.cloned().collect()
    }

    /// Two OVNChassis may give slots to each other's successors at the same time. The smaller
    /// system-id goes first.
    fn yields_to_neighbor(&self, node: &Applicant, ports: Option<&FailoverPlan>) -> bool {
        let rolling = self.limits.neighbors.iter().filter(|other| other.has_slot);
        let ids = rolling.map(|other| &other.id);
        let earlier = ids.filter(|id| Some(*id) < node.id.as_ref()).collect();
        ports.is_some_and(|ports| check_successors(ports, &earlier).is_some())
    }

    fn may_park(&self, node: &Applicant, change: Change, ports: Option<&FailoverPlan>) -> bool {
        // The node may host ports that are about to return, and those would move twice.
        if self
            .returning
            .iter()
            .any(|id| Some(*id) != node.id.as_ref())
        {
            return false;
        }
        let Some(ports) = ports else {
            // The new settings may be why the databases cannot be read. Other nodes find that out.
            return change == Change::Pods;
        };
        // A gateway and its only successors would otherwise wait for each other.
        let unavailable = &self.busy | &self.rolling;
        check_successors(ports, &unavailable).is_none()
    }

    fn gateway_ports(&self, node: &Applicant) -> Option<FailoverPlan> {
        match &node.id {
            Some(id) => (self.lookup)(id),
            None => Some(FailoverPlan::default()),
        }
    }
}

fn system_ids(nodes: &[Applicant], predicate: impl Fn(&Applicant) -> bool) -> BTreeSet<&SystemId> {
    nodes
        .iter()
        .filter(|node| predicate(node))
        .filter_map(|node| node.id.as_ref())
        .collect()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Early,
    Normal,
    Late,
}

#[cfg(test)]
pub(crate) mod tests;
