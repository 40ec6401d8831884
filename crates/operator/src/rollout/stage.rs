//! Decides how far a node is in a rollout, and which of its new pods may take over. Pure.
//!
//! A node gets new pods or new settings while it holds a *rollout slot* (`spec.rolloutSlot`), which
//! [`super::budget`] assigns. A slot is for one of the two, so that a failure has one cause. It
//! ends with a result, or expires after [`SLOT_TIMEOUT`].
//!
//! A *standby* is a new pod that runs beside the old one. Kubernetes deletes the old pod as soon
//! as the standby is Ready, so a standby only becomes Ready with a *grant*: its UID in
//! `spec.rolloutSlot.grants`. On each node, the DaemonSets hand over one at a time, `ovs` first.

use std::collections::BTreeSet;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use ovn_chassis_api::NodePhase;
use ovn_chassis_api::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use ovn_chassis_controller::health::{DaemonState, RESTART_GRACE_PERIOD};
use ovn_chassis_runtime::k8s::pods::{PodView, has_live_pod, older_than, standbys};

/// How long an update may go without a result. This exceeds the sum of the agent's timeouts for one
/// verification, and is the default progress deadline of a Deployment.
pub const SLOT_TIMEOUT: SignedDuration = SignedDuration::from_secs(600);
/// Limit for the length of `spec.rolloutSlot.grants`.
const MAX_GRANTS: usize = 8;

/// What a rollout slot is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Pods,
    Settings,
}

impl Change {
    /// In order of precedence, for a node that waits for both.
    pub const ALL: [Self; 2] = [Self::Pods, Self::Settings];
}

/// The health of a node, in the order in which nodes get a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// It has a lasting failure, which the update may correct.
    Broken,
    #[default]
    Healthy,
    /// A daemon is restarting, or is waiting for the Southbound database.
    Unsettled,
}

/// How far a node is in the rollout of one [`Change`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The node cannot be updated now, or need not be.
    #[default]
    Idle,
    /// It waits for a slot: standbys are running, or its settings are outdated.
    Waiting,
    /// It holds a slot, and has no result yet.
    Updating,
    /// It has had no result within [`SLOT_TIMEOUT`]. The slot stays in its spec as a record, but
    /// is back in the pool.
    Overdue,
    /// It worked before its update, and has not recovered. It keeps its slot until it does.
    Failed,
    /// It was healthy after its update, and has broken since.
    Relapsed,
    /// It is updated, but not healthy.
    Unproven,
    /// It is updated and healthy.
    Proven,
}

impl Stage {
    /// Whether `spec.rolloutSlot` is set for this change.
    pub fn holds_slot(self) -> bool {
        matches!(self, Self::Updating | Self::Overdue | Self::Failed)
    }
}

/// The settings that a node gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Desired,
    /// The desired settings, which the node must not verify.
    Forced,
    /// The last good settings.
    Stable,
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
    /// Its agent has verified the desired revision.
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

/// What is being rolled out, which is the same for all nodes.
#[derive(Clone, Debug, Default)]
pub struct RolloutInputs<'a> {
    /// The name of the desired settings.
    pub settings_revision: &'a str,
    /// The name of the templates that the DaemonSets get.
    pub pod_revision: &'a str,
    pub are_pods_forced: bool,
    /// See [`standby_revisions`].
    pub standby_revisions: BTreeSet<&'a str>,
    /// False while new ovn-controller pods must wait for the Southbound database.
    pub southbound_available: bool,
}

/// The rollout's view of one node.
#[derive(Clone, Debug, Default)]
pub struct RollingNode {
    pub name: String,
    pub pods: Vec<PodView>,
    pub phase: NodePhase,
    /// It may host gateway ports.
    pub is_candidate: bool,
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
    /// It has a failure that it did not have when it got its slot, and its daemons worked then.
    pub has_new_failure: bool,
    /// Its fitness when it got its slot. `None` without a slot.
    pub prior_fitness: Option<Fitness>,
    /// See [`is_southbound_outage`].
    pub is_in_outage: bool,
    /// The UID of the pod whose agent reported the health. `None` for an agent outside a pod.
    pub reported_by: Option<String>,
    /// The current `spec.rolloutSlot.grants`.
    pub granted: Vec<String>,
    /// The current `spec.rolloutSlot.podRevision`.
    pub granted_revision: Option<String>,
    /// See [`super::budget::Applicant::restarts_in_place`].
    pub restarts_in_place: bool,
    /// The move of its ports is blocked.
    pub is_blocked: bool,
    /// See [`super::budget::Applicant::awaits_move`].
    pub awaits_move: bool,
    /// See [`ovn_chassis_controller::health::Assessment::absence`].
    pub is_down: bool,
    /// It holds a rollout slot for settings.
    pub has_settings_slot: bool,
    /// The time since it last got a grant or settings with its rollout slot.
    pub slot_age: Option<SignedDuration>,
    /// The current `spec.proofTime`.
    pub proof_time: Option<Timestamp>,
    pub update: Update,
}

impl RollingNode {
    /// Returns the stage of the node's pods.
    pub fn pod_stage(&self, inputs: &RolloutInputs<'_>) -> Stage {
        if self.has_slot() && !(self.is_settled() && self.has_rested) {
            // The record of a bad result is kept only while it is evidence. Without it, the node
            // can get a slot for the correction.
            let is_current = self.granted_revision.as_deref() == Some(inputs.pod_revision);
            let is_overridden = inputs.are_pods_forced && self.standbys().next().is_none();
            return match self.slot_stage(self.is_settled()) {
                Stage::Failed | Stage::Overdue if !is_current || is_overridden => Stage::Idle,
                stage => stage,
            };
        }

        let has_eligible_standby = self.standbys().any(|pod| {
            self.is_granted(pod) || self.can_take_over(pod, inputs.southbound_available)
        });
        // A slot for settings is released first, because it hides that the pods need parking.
        if self.may_get_slot() && has_eligible_standby && !self.has_settings_slot {
            return Stage::Waiting;
        }

        let new_pods = self.pods.iter();
        let new_pods = new_pods.filter(|pod| has_revision(pod, &inputs.standby_revisions));
        match new_pods.map(|pod| pod.created).max() {
            Some(created) if self.standbys().next().is_none() => {
                self.updated_stage(self.proof_time.is_some() && self.proof_time >= created)
            }
            _ => Stage::Idle,
        }
    }

    /// Returns the stage of the node's settings, given what is next for them.
    pub fn settings_stage(&self, update: Update) -> Stage {
        // An unhealthy gateway stays parked without a slot.
        let awaits_unpark = self.has_started() && !self.has_rested && self.is_settled();
        if self.has_settings_slot {
            match update {
                Update::Verifying if self.is_overdue() => return Stage::Overdue,
                Update::Verified if !self.has_recovered() => return self.slot_stage(false),
                Update::Verifying | Update::Outdated { has_slot: true, .. } => {
                    return Stage::Updating;
                }
                Update::Apply(_) if !self.is_down => return Stage::Updating,
                _ if awaits_unpark => return Stage::Updating,
                _ => {}
            }
        }

        match update {
            Update::Outdated { .. } if self.may_get_slot() && !self.has_slot() => Stage::Waiting,
            Update::Verified => self.updated_stage(self.proof_time.is_some()),
            _ => Stage::Idle,
        }
    }

    /// Returns the stage of a node that keeps its slot. A gateway that `is_done` keeps it until its
    /// ports may return.
    fn slot_stage(&self, is_done: bool) -> Stage {
        if is_done {
            Stage::Updating
        } else if self.has_failed() {
            Stage::Failed
        } else if self.is_overdue() {
            Stage::Overdue
        } else {
            Stage::Updating
        }
    }

    fn updated_stage(&self, was_proven: bool) -> Stage {
        match self.fitness() {
            Fitness::Broken if was_proven => Stage::Relapsed,
            _ if self.is_down => Stage::Idle,
            Fitness::Healthy => Stage::Proven,
            Fitness::Broken | Fitness::Unsettled => Stage::Unproven,
        }
    }

    pub fn fitness(&self) -> Fitness {
        let daemons = [self.ovs, self.controller];
        if daemons.contains(&DaemonState::Unhealthy) {
            Fitness::Broken
        } else if daemons.contains(&DaemonState::NotReady) {
            Fitness::Unsettled
        } else if self.has_failures {
            Fitness::Broken
        } else {
            Fitness::Healthy
        }
    }

    /// Its fitness when it got its slot, or now if it has none.
    pub fn fitness_for_slot(&self) -> Fitness {
        self.prior_fitness.unwrap_or_else(|| self.fitness())
    }

    /// Whether it has got a grant or settings with its slot.
    pub fn has_started(&self) -> bool {
        self.slot_age.is_some()
    }

    pub fn is_overdue(&self) -> bool {
        self.slot_age.is_some_and(|age| age >= SLOT_TIMEOUT)
    }

    /// Whether its update has broken something that worked, for longer than a restart takes.
    pub fn has_failed(&self) -> bool {
        let is_stuck = self.prior_fitness == Some(Fitness::Healthy)
            && self.pods.iter().any(|pod| {
                let is_superseded = self.has_standby(&pod.component) && !self.has_predecessor(pod);
                self.is_granted(pod) && !self.has_taken_over(pod) && !is_superseded
            });
        let is_lasting = self.slot_age.is_some_and(exceeds_restart);
        (self.has_new_failure || is_stuck) && is_lasting
    }

    /// Whether it has failed, and no outage can be the cause. Only then is a revision withdrawn.
    pub fn disproves_revision(&self) -> bool {
        self.has_failed() && !self.is_in_outage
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
        self.is_candidate && (in_progress || for_pods || for_settings)
    }

    /// Whether it is up, and its agent reports no failure at all.
    pub fn is_healthy(&self) -> bool {
        self.fitness() == Fitness::Healthy && !self.is_down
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
            .all(|pod| self.is_waiting_for_slot(pod) || self.is_in_place(pod));
        self.has_recovered() && pods_are_settled
    }

    /// Whether the node is as healthy as before its handover.
    pub fn has_recovered(&self) -> bool {
        self.report_is_current() && self.fitness() != Fitness::Unsettled && !self.has_new_failure
    }

    /// Whether it holds a rollout slot for pods.
    fn has_slot(&self) -> bool {
        !self.has_settings_slot && (!self.granted.is_empty() || self.parked_for_rollout)
    }

    /// A node that is down, changing its role or moving its ports gets no rollout slot. A blocked
    /// move may be waiting for this very rollout.
    fn may_get_slot(&self) -> bool {
        match self.phase {
            _ if self.is_down => false,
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

    /// Whether the pod has taken over. On a node that was broken, it need not be ready.
    fn is_in_place(&self, pod: &PodView) -> bool {
        let was_broken = self.prior_fitness == Some(Fitness::Broken);
        (pod.ready || was_broken) && !pod.terminating && !self.has_predecessor(pod)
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

/// Whether a restart should have finished after this time.
pub fn exceeds_restart(age: SignedDuration) -> bool {
    age.is_positive() && age.unsigned_abs() >= RESTART_GRACE_PERIOD.get()
}

/// Whether the Southbound database, rather than its update, may be why a node does not recover.
/// `readable_since` is when the controller connected to it.
pub fn is_southbound_outage<'a>(
    nodes: impl Iterator<Item = &'a RollingNode>,
    readable_since: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    if !readable_since.is_some_and(|since| exceeds_restart(now.duration_since(since))) {
        return true;
    }
    // The nodes may connect to a relay, whose outage the controller does not see.
    let mut others = nodes.filter(|node| !node.has_started()).peekable();
    others.peek().is_some() && others.all(|node| node.controller != DaemonState::Ready)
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
