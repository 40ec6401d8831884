//! Decides how far a node is in a rollout, and which of its new pods may take over. Pure.
//!
//! A node gets new pods or new settings while it holds a *rollout slot* (`spec.handover`), which
//! [`super::budget`] assigns. A slot is for one of the two, so that a failure has one cause.
//!
//! A *standby* is a new pod that runs beside the old one. Kubernetes deletes the old pod as soon
//! as the standby is Ready, so a standby only becomes Ready with a *grant*: its UID in
//! `spec.handover.grants`. On each node, the DaemonSets hand over one at a time, `ovs` first.

use std::collections::BTreeSet;

use k8s_openapi::jiff::SignedDuration;

use crate::api::NodePhase;
use crate::controller::health::DaemonState;
use crate::k8s::pods::{PodView, has_live_pod, older_than, standbys};
use crate::model::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};

/// Limit for the length of `spec.handover.grants`.
const MAX_GRANTS: usize = 8;

/// What a rollout slot is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Pods,
    Settings,
}

/// How far a node is in the rollout of one [`Change`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The node cannot be updated now, or need not be.
    #[default]
    Old,
    /// The node waits for a rollout slot: standbys are running, or its settings are outdated.
    Waiting,
    /// The node holds a rollout slot and has not yet become healthy again.
    TakingOver,
    /// The node is updated and healthy.
    New,
}

/// The settings that a node gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Desired,
    /// The desired settings, which the node must not verify.
    Forced,
    /// The last good settings.
    Stable,
    /// The last good settings with the desired Southbound address.
    StableWithNewRemote,
}

/// What is next for the shared settings of a node. [`super::settings`] decides it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Update {
    /// No update is due, and the node does not count towards verifying the desired revision.
    #[default]
    None,
    /// It is outdated, but must not get a rollout slot yet.
    Deferred,
    /// It gets the desired revision once it has a rollout slot for that revision.
    Outdated {
        affects_traffic: bool,
        has_slot: bool,
    },
    /// It gets these settings now, without a rollout slot.
    Apply(Target),
    /// The result for the revision in its spec is awaited.
    Verifying,
    /// The desired revision works on it.
    Verified,
}

impl Update {
    /// Whether the node has yet to get the settings that it should have.
    pub fn is_pending(self) -> bool {
        matches!(
            self,
            Self::Deferred | Self::Outdated { .. } | Self::Apply(_)
        )
    }
}

/// The rollout's view of one node.
#[derive(Clone, Debug, Default)]
pub struct RollingNode {
    pub name: String,
    pub pods: Vec<PodView>,
    pub phase: NodePhase,
    /// It may host gateway ports.
    pub is_gateway: bool,
    /// It holds a rollout slot, for which its gateway traffic has moved or is moving.
    pub parked_for_rollout: bool,
    /// It is not parked for its slot, or has been healthy long enough to be unparked.
    pub has_rested: bool,
    /// Ready if the datapath is running and its flows are installed.
    pub ovs: DaemonState,
    /// Ready if ovn-controller is connected.
    pub controller: DaemonState,
    /// An uplink or the tunnels have failed.
    pub has_failures: bool,
    /// One of these failures began during the handover.
    pub has_blocking_failure: bool,
    /// The UID of the pod whose agent reported the health. `None` for an agent outside a pod.
    pub reported_by: Option<String>,
    /// The current `spec.handover.grants`.
    pub granted: Vec<String>,
    /// See [`super::budget::Node::restarts_in_place`].
    pub restarts_in_place: bool,
    /// The move of its ports is blocked.
    pub is_blocked: bool,
    /// See [`super::budget::Node::awaits_move`].
    pub awaits_move: bool,
    /// See [`crate::controller::health::Assessment::absence`].
    pub is_down: bool,
    /// It holds a rollout slot for settings.
    pub has_settings_slot: bool,
    /// The time since it last got a grant or settings with its rollout slot.
    pub slot_age: SignedDuration,
    pub update: Update,
}

impl RollingNode {
    /// Returns the stage of the node's pods. `new_revisions` comes from [`standby_revisions`].
    pub fn stage(&self, southbound_available: bool, new_revisions: &BTreeSet<&str>) -> Stage {
        if self.has_slot() && !(self.is_settled() && self.has_rested) {
            return Stage::TakingOver;
        }

        let has_eligible_standby = self
            .standbys()
            .any(|pod| self.is_granted(pod) || self.can_take_over(pod, southbound_available));
        // A slot for settings is released first, because it hides that the pods need parking.
        if self.may_get_slot() && has_eligible_standby && !self.has_settings_slot {
            return Stage::Waiting;
        }

        let has_new_pod = self.pods.iter().any(|pod| has_revision(pod, new_revisions));
        if has_new_pod && self.standbys().next().is_none() {
            Stage::New
        } else {
            Stage::Old
        }
    }

    /// Returns the stage of the node's settings.
    pub fn settings_stage(&self) -> Stage {
        // An unhealthy gateway stays parked without a slot.
        let was_updated = !self.slot_age.is_zero();
        let awaits_unpark = was_updated && !self.has_rested;
        let keeps_slot = match self.update {
            Update::Apply(_) | Update::Verifying | Update::Outdated { has_slot: true, .. } => true,
            _ => awaits_unpark && self.is_settled(),
        };

        match self.update {
            _ if self.has_settings_slot && keeps_slot => Stage::TakingOver,
            Update::Outdated { .. } if self.may_get_slot() && !self.has_slot() => Stage::Waiting,
            Update::Verified => Stage::New,
            _ => Stage::Old,
        }
    }

    /// Returns the settings that the node gets now, given what its rollout slot is for.
    pub fn target(&self, slot: Option<Change>) -> Option<Target> {
        let may_start = !self.is_waiting_for_parking() && !self.awaits_move;
        let is_due = slot == Some(Change::Settings) && may_start;
        match self.update {
            Update::Apply(target) => Some(target),
            Update::Outdated { .. } if is_due => Some(Target::Desired),
            _ => None,
        }
    }

    /// Returns the UIDs of the pods that may take over, given that the node holds a rollout slot.
    pub fn grants(&self, southbound_available: bool) -> Vec<String> {
        let mut grants = self.granted.clone();
        grants.retain(|uid| self.pods.iter().any(|pod| pod.uid == *uid));

        for pod in self.standbys() {
            // Replacing the datapath interrupts forwarding, so gateway traffic must move first.
            if self.awaits_move || (pod.is_ovs() && self.is_waiting_for_parking()) {
                continue;
            }
            if !self.is_granted(pod) && self.can_take_over(pod, southbound_available) {
                grants.push(pod.uid.clone());
            }
        }
        grants.truncate(MAX_GRANTS);

        // If the granted pod is gone while the node is unhealthy, the stale grant keeps the slot
        // occupied. Otherwise the rollout would continue on another node.
        if grants.is_empty() {
            return self.granted.clone();
        }
        grants
    }

    /// Whether its gateway traffic must be elsewhere for its current or next handover.
    pub fn needs_parking(&self) -> bool {
        // A gateway that cannot be parked still counts, so that gateways go one at a time.
        let in_progress = self.parked_for_rollout || (self.restarts_in_place && self.has_slot());
        let for_pods = !self.has_settings_slot && self.has_standby(COMPONENT_OVS);
        let for_settings = !self.has_slot()
            && matches!(self.update, Update::Outdated { affects_traffic, .. } if affects_traffic);
        self.is_gateway && (in_progress || for_pods || for_settings)
    }

    /// Whether the agent reports no failure at all.
    pub fn is_healthy(&self) -> bool {
        self.has_ready_daemons() && !self.has_failures
    }

    /// Whether the datapath runs and ovn-controller is connected.
    pub fn has_ready_daemons(&self) -> bool {
        self.ovs == DaemonState::Ready && self.controller == DaemonState::Ready
    }

    /// Whether the node is as healthy as before its handover, and runs one ready pod of each
    /// DaemonSet. Standbys are ignored until the node holds a rollout slot.
    pub fn is_settled(&self) -> bool {
        let pods_are_settled = self
            .pods
            .iter()
            .all(|pod| self.is_waiting_for_slot(pod) || self.has_taken_over(pod));
        self.has_recovered() && pods_are_settled
    }

    /// Whether the node is as healthy as before its handover.
    pub fn has_recovered(&self) -> bool {
        self.report_is_current() && self.has_ready_daemons() && !self.has_blocking_failure
    }

    /// Whether it holds a rollout slot for pods.
    fn has_slot(&self) -> bool {
        !self.has_settings_slot && (!self.granted.is_empty() || self.parked_for_rollout)
    }

    /// A node that is changing its role or moving its ports gets no rollout slot. A blocked move
    /// may be waiting for this very rollout.
    fn may_get_slot(&self) -> bool {
        match self.phase {
            NodePhase::Pending | NodePhase::Active | NodePhase::Evacuated => true,
            NodePhase::Parked => !self.parked_for_rollout,
            NodePhase::MovingTraffic | NodePhase::Returning => self.is_blocked,
            _ => false,
        }
    }

    fn is_waiting_for_parking(&self) -> bool {
        self.needs_parking() && !self.restarts_in_place && self.phase != NodePhase::Parked
    }

    fn standbys(&self) -> impl Iterator<Item = &PodView> {
        standbys(&self.pods)
    }

    fn has_standby(&self, component: &str) -> bool {
        self.standbys().any(|pod| pod.component == component)
    }

    /// Whether the pod may take over.
    pub fn is_granted(&self, pod: &PodView) -> bool {
        self.granted.contains(&pod.uid)
    }

    fn is_waiting_for_slot(&self, pod: &PodView) -> bool {
        !self.has_slot() && self.standbys().any(|standby| standby.uid == pod.uid)
    }

    fn has_predecessor(&self, pod: &PodView) -> bool {
        older_than(&self.pods, pod).next().is_some()
    }

    /// Whether the pod is ready and its predecessor is gone.
    pub fn has_taken_over(&self, pod: &PodView) -> bool {
        pod.ready && !pod.terminating && !self.has_predecessor(pod)
    }

    /// Whether a standby is next in line on this node.
    fn can_take_over(&self, standby: &PodView, southbound_available: bool) -> bool {
        // Without this check, a gateway would be parked for an image that cannot be pulled.
        if !standby.running {
            return false;
        }
        if standby.is_ovs() {
            return !self.is_handing_over(COMPONENT_OVN_CONTROLLER);
        }
        // An ovn-controller that starts without the Southbound database clears the flows when it
        // connects, which drops packets.
        southbound_available
            && !self.has_standby(COMPONENT_OVS)
            && !self.is_handing_over(COMPONENT_OVS)
    }

    /// Whether a handover of this DaemonSet is in progress: an old pod is terminating, or a granted
    /// pod still has a predecessor or is not healthy yet.
    fn is_handing_over(&self, component: &str) -> bool {
        let daemon_is_up = self.need_not_wait_for(component);
        // A pod that has a standby of its own is not awaited: that standby may be the fix.
        let is_superseded = self.has_standby(component);

        let mut pods = self.pods.iter().filter(|pod| pod.component == component);
        pods.any(|pod| {
            let has_settled = (pod.ready && daemon_is_up) || is_superseded;
            let is_taking_over = !has_settled || self.has_predecessor(pod);
            pod.terminating || (self.is_granted(pod) && is_taking_over)
        })
    }

    /// Whether a daemon is ready, or unhealthy in a way that another new pod may fix.
    fn need_not_wait_for(&self, component: &str) -> bool {
        let health = if component == COMPONENT_OVS {
            self.ovs
        } else {
            self.controller
        };
        // An unhealthy datapath may need the new ovn-controller: the old one installs no flows
        // while northd is newer (`ovn-match-northd-version`).
        let needs_new_pod = self.ovs == DaemonState::Unhealthy && health != DaemonState::NotReady;
        (health == DaemonState::Ready || needs_new_pod) && self.report_is_current()
    }

    /// Whether the health was reported by a pod that is not terminating. The old pod's report does
    /// not apply to the new one.
    fn report_is_current(&self) -> bool {
        has_live_pod(&self.pods, self.reported_by.as_ref())
    }

    /// Whether the node holds a slot, is unhealthy, and lacks the standby that may fix it.
    fn needs_standby(&self, component: &str, new_revisions: &BTreeSet<&str>) -> bool {
        let is_unhealthy =
            self.ovs == DaemonState::Unhealthy || self.controller == DaemonState::Unhealthy;
        if !is_unhealthy || self.granted.is_empty() || self.has_standby(component) {
            return false;
        }
        self.pods
            .iter()
            .any(|pod| pod.component == component && !has_revision(pod, new_revisions))
    }

    fn has_pending_controller_standby(&self) -> bool {
        self.standbys()
            .any(|pod| pod.running && !self.is_granted(pod) && !pod.is_ovs())
    }
}

fn has_revision(pod: &PodView, revisions: &BTreeSet<&str>) -> bool {
    revisions.contains(pod.revision.as_str())
}

/// Returns the DaemonSet revisions of all standbys, which are the revisions being rolled out.
pub fn standby_revisions<'a>(nodes: impl Iterator<Item = &'a RollingNode>) -> BTreeSet<&'a str> {
    nodes
        .flat_map(RollingNode::standbys)
        .map(|pod| pod.revision.as_str())
        .collect()
}

/// Returns the nodes whose ovn-controller standby needs the Southbound database to get a grant.
pub fn nodes_needing_southbound<'a>(nodes: impl Iterator<Item = &'a RollingNode>) -> Vec<String> {
    nodes
        .filter(|node| node.has_pending_controller_standby())
        .map(|node| node.name.clone())
        .collect()
}

/// Counts the standbys of a DaemonSet that cannot get a rollout slot now.
///
/// `maxSurge` is raised by this number, so that Kubernetes creates standbys on other nodes.
pub fn count_blocked_standbys(nodes: &[&RollingNode], component: &str) -> usize {
    // An unhealthy node keeps its slot, so all standbys are blocked until it gets its own.
    let new_revisions = standby_revisions(nodes.iter().copied());
    let all_blocked = nodes
        .iter()
        .any(|node| node.needs_standby(component, &new_revisions));

    nodes
        .iter()
        .filter(|node| node.has_standby(component))
        .filter(|node| all_blocked || !(node.has_slot() || node.may_get_slot()))
        .count()
}

#[cfg(test)]
mod tests;
