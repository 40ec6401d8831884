//! Finds out whether the daemons of some gateways are idle. Pure.
//!
//! After the release or the claim of a port, an ovn-controller often recomputes all of its flows
//! (see docs/measurements.md). A batch that arrived meanwhile would be down for that long, and cause
//! the next one. No database shows that work, so the agents are asked: the controller increments
//! `status.lifecycle.barrier`, and the agent copies it to `status.passedBarrier` once its
//! ovn-controller and ovs-vswitchd respond promptly.
//!
//! `NB_Global.nb_cfg` is no alternative, because every chassis in the cloud answers each increment.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_api::ids::SystemId;

/// One question to several agents. Only answers to requests that were written after it count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Barrier {
    /// The latest request to each chassis when it was first checked.
    initial: BTreeMap<SystemId, i64>,
}

impl Barrier {
    /// Returns whether the agent of the chassis `id` has answered. Adds the chassis to `unasked`
    /// if the request has yet to be written.
    pub fn check(
        &mut self,
        id: &SystemId,
        node: &OVNChassisNode,
        unasked: &mut BTreeSet<SystemId>,
    ) -> bool {
        let requested = node.lifecycle().barrier.unwrap_or(0);
        let initial = self.ask(id, requested, unasked);
        initial.is_some_and(|initial| node.passed_barrier() > initial)
    }

    /// Like [`Self::check`], for a request to recompute all flows first. A `Barrier` serves only
    /// one of the two kinds.
    pub fn check_recompute(
        &mut self,
        id: &SystemId,
        node: &OVNChassisNode,
        unasked: &mut BTreeSet<SystemId>,
    ) -> bool {
        let requested = node.lifecycle().recompute_barrier.unwrap_or(0);
        self.ask(id, requested, unasked).is_some() && node.passed_barrier() >= requested
    }

    /// Returns the initial request once a later one has been written.
    fn ask(
        &mut self,
        id: &SystemId,
        requested: i64,
        unasked: &mut BTreeSet<SystemId>,
    ) -> Option<i64> {
        let initial = self.initial.entry(id.clone()).or_insert(requested);
        if requested <= *initial {
            // The number is lower if the OVNChassisNode has been recreated.
            *initial = requested;
            unasked.insert(id.clone());
            return None;
        }
        Some(*initial)
    }

    /// Discards all answers, so that the agents are asked again.
    pub fn invalidate(&mut self) {
        self.initial.clear();
    }
}
