//! Decides whether a probe without an answer is the fault of the node. Pure.
//!
//! It is if another gateway, a *witness*, was answered after the failure began. A report of answers
//! does not show that, because it may be about to change, as when the router itself has failed. So
//! each gateway is asked to pass a barrier (see [`super::barrier`]), for which it needs new
//! answers.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{OVNChassisNode, ProbeFailure, ProbeState, ProbeStatus};

use super::cloud::{AssessedNode, Cloud};

/// The `maxItems` of `witnesses`.
const MAX_WITNESSES: usize = 1024;

/// By physical network and gateway: the gateway's `lifecycle.barrier` when the failure was first
/// seen. Any later barrier was requested after the failure began.
pub type Inquiries = BTreeMap<(String, SystemId), i64>;

/// The result of [`find_witnesses`].
#[derive(Debug, Default)]
pub struct Testimony {
    /// The new value of `status.lifecycle.probeFailures`.
    pub failures: Vec<ProbeFailure>,
    /// The gateways that have to be asked to pass a barrier.
    pub unasked: BTreeSet<SystemId>,
    /// The inquiries that are open.
    pub inquiries: Inquiries,
}

/// Finds the witnesses for the probes of `node`. `inquiries` stems from the previous call.
pub fn find_witnesses(cloud: &impl Cloud, node: &AssessedNode, inquiries: &Inquiries) -> Testimony {
    let mut testimony = Testimony::default();
    for probe in node.chassis_node.probes() {
        let stored = node.chassis_node.probe_failure(&probe.network);
        let known = stored.iter().flat_map(|failure| &failure.witnesses);
        let mut witnesses: BTreeSet<_> = known.map(SystemId::new).collect();
        witnesses.retain(|id| {
            let witness = find_prober(cloud, id, probe);
            witness.is_some_and(|witness| !has_lost_answers(&witness, probe))
        });

        if probe.state == ProbeState::Unanswered && node.health.is_current() {
            let gateways = cloud.northbound(|index| index.chassis_with_rows());
            for id in &gateways.unwrap_or_default() - &witnesses {
                if let Some(other) = find_prober(cloud, &id, probe)
                    && other.health.is_current()
                    && reports(&other, probe, ProbeState::Answered)
                    && testimony.inquire(&probe.network, &id, &other.chassis_node, inquiries)
                {
                    witnesses.insert(id);
                }
            }
        }

        if !witnesses.is_empty() {
            let witnesses = witnesses.iter().take(MAX_WITNESSES);
            testimony.failures.push(ProbeFailure {
                network: probe.network.clone(),
                witnesses: witnesses.map(SystemId::to_string).collect(),
            });
        }
    }
    testimony
}

impl Testimony {
    /// Returns whether a gateway has passed a barrier since the failure on `network` was seen.
    fn inquire(
        &mut self,
        network: &str,
        id: &SystemId,
        gateway: &OVNChassisNode,
        previous: &Inquiries,
    ) -> bool {
        let key = (network.to_owned(), id.clone());
        let requested = gateway.lifecycle().barrier.unwrap_or(0);
        let before = previous.get(&key).copied().unwrap_or(requested);
        self.inquiries.insert(key, before);

        if requested <= before {
            self.unasked.insert(id.clone());
        }
        gateway.passed_barrier() > before
    }
}

/// Returns another gateway if it probes the same network.
fn find_prober(cloud: &impl Cloud, id: &SystemId, probe: &ProbeStatus) -> Option<AssessedNode> {
    let node = cloud.node(id)?;
    let is_probing = node.chassis_node.probe(&probe.network).is_some();
    is_probing.then_some(node)
}

/// A witness that restarts, falls silent or gets another address has not lost its answers.
fn has_lost_answers(witness: &AssessedNode, probe: &ProbeStatus) -> bool {
    let failed_uplinks = witness.chassis_node.failed_networks();
    failed_uplinks.contains(&probe.network) || reports(witness, probe, ProbeState::Unanswered)
}

/// Whether another gateway reports this state for the same probe. During a rollout, the gateways
/// may probe different addresses.
fn reports(gateway: &AssessedNode, probe: &ProbeStatus, state: ProbeState) -> bool {
    let theirs = gateway.chassis_node.probe(&probe.network);
    theirs.is_some_and(|theirs| theirs.target == probe.target && theirs.state == state)
}
