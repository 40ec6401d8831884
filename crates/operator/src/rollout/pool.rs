//! The pool of rollout slots, which pods and settings share. Pure.
//!
//! - At most `maxUnavailable` nodes are updated at a time, and of the gateways only one.
//! - A revision starts on one node, and then gets as many slots as nodes have proved it.
//! - A revision waits while a node has failed with it, or while two nodes that worked have no
//!   result or have broken later.
//! - Broken nodes cannot show that a revision does harm, so only two get it before it has proof.

use super::stage::{Change, Fitness, Stage};

/// How many nodes may have a revision without proving it.
pub const MAX_UNPROVEN_NODES: usize = 2;

/// The pool's view of one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub pods: Stage,
    pub settings: Stage,
    /// Its fitness when it got its slot, or now if it has none.
    pub fitness: Fitness,
    pub has_gateway_role: bool,
    /// Its gateway traffic must move before it is updated.
    pub must_park_first: bool,
}

impl Progress {
    pub fn stage(&self, change: Change) -> Stage {
        match change {
            Change::Pods => self.pods,
            Change::Settings => self.settings,
        }
    }

    /// What its slot is for, if it has one.
    pub fn held_slot(&self) -> Option<Change> {
        let mut changes = Change::ALL.into_iter();
        changes.find(|change| self.stage(*change).holds_slot())
    }

    /// What it needs a slot for next.
    pub fn awaited_slot(&self) -> Option<Change> {
        let mut changes = Change::ALL.into_iter();
        changes.find(|change| self.stage(*change) == Stage::Waiting)
    }

    /// Whether no other gateway may be updated at the same time.
    fn is_exclusive(&self) -> bool {
        self.has_gateway_role || self.must_park_first
    }
}

/// The results of one revision so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Results {
    updating: usize,
    proven: usize,
    failed: usize,
    /// Nodes that worked before, and have no result in time or have broken after it.
    doubtful: usize,
    /// Nodes that were broken before, and still are.
    unproven: usize,
}

impl Results {
    /// Counts the results. Those against a revision are ignored if it `is_trusted`.
    pub fn new(nodes: &[Progress], change: Change, is_trusted: bool) -> Self {
        let mut results = Self::default();
        for node in nodes {
            match node.stage(change) {
                Stage::Idle | Stage::Waiting => {}
                Stage::Updating => results.updating += 1,
                Stage::Proven => results.proven += 1,
                _ if is_trusted => {}
                Stage::Failed => results.failed += 1,
                Stage::Overdue if node.fitness != Fitness::Healthy => results.unproven += 1,
                // The next gateway may be the last one that works.
                Stage::Overdue if node.has_gateway_role => results.failed += 1,
                Stage::Overdue | Stage::Relapsed => results.doubtful += 1,
                Stage::Unproven => results.unproven += 1,
            }
        }
        results
    }

    /// Whether the revision waits for nodes that have it already, before a node in this fitness
    /// may get it.
    fn hold_back(&self, fitness: Fitness) -> bool {
        let lacks_proof = self.proven == 0 && self.unproven >= MAX_UNPROVEN_NODES;
        self.failed > 0
            || self.doubtful >= MAX_UNPROVEN_NODES
            || (lacks_proof && fitness != Fitness::Healthy)
    }

    /// Whether a node has proved the revision, and no result is missing or speaks against it.
    pub fn are_good(&self) -> bool {
        self.proven > 0 && self.updating == 0 && !self.hold_back(Fitness::Healthy)
    }

    fn has_room(&self) -> bool {
        self.updating < self.proven.max(1)
    }
}

/// The slots that are left.
pub struct Pool {
    free: usize,
    gateway_has_slot: bool,
    pods: Results,
    settings: Results,
}

impl Pool {
    /// `trusted` lists the changes whose revision needs no proof: it is forced, or the last good
    /// settings.
    pub fn new(nodes: &[Progress], max_unavailable: usize, trusted: &[Change]) -> Self {
        let results = |change| Results::new(nodes, change, trusted.contains(&change));
        let pods = results(Change::Pods);
        let settings = results(Change::Settings);
        let gateway_has_slot = nodes.iter().any(|node| {
            let mut changes = Change::ALL.into_iter();
            changes.any(|change| node.stage(change) == Stage::Updating && node.is_exclusive())
        });

        Self {
            free: max_unavailable
                .max(1)
                .saturating_sub(pods.updating + settings.updating),
            gateway_has_slot,
            pods,
            settings,
        }
    }

    fn results(&self, change: Change) -> &Results {
        match change {
            Change::Pods => &self.pods,
            Change::Settings => &self.settings,
        }
    }

    /// Whether the next slot for this change is the first one.
    pub fn is_starting(&self, change: Change) -> bool {
        let results = self.results(change);
        results.proven == 0 && results.has_room()
    }

    pub fn has_slot_for(&self, node: &Progress, change: Change) -> bool {
        let results = self.results(change);
        let yields_to_gateway = node.is_exclusive() && self.gateway_has_slot;
        self.free > 0
            && results.has_room()
            && !results.hold_back(node.fitness)
            && !yields_to_gateway
    }

    pub fn reserve(&mut self, node: &Progress, change: Change) {
        match change {
            Change::Pods => self.pods.updating += 1,
            Change::Settings => self.settings.updating += 1,
        }
        self.free = self.free.saturating_sub(1);
        self.gateway_has_slot |= node.is_exclusive();
    }

    /// Whether the results so far keep this change from all nodes that wait for it, or from the
    /// rest of the cloud.
    pub fn is_stalled(&self, nodes: &[Progress], change: Change) -> bool {
        let results = self.results(change);
        let mut waiting = nodes
            .iter()
            .filter(|node| node.stage(change) == Stage::Waiting);
        let only_broken_nodes_wait = results.updating == 0
            && waiting.clone().next().is_some()
            && waiting.all(|node| results.hold_back(node.fitness));
        results.hold_back(Fitness::Healthy) || only_broken_nodes_wait
    }
}
