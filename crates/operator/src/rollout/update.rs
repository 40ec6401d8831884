//! The update of one node, which lasts for as long as `spec.currentUpdate` is set. Pure.
//!
//! ```text
//! Staging ─► Parking ─► ReplacingOVS ─► ReplacingController ─► Verifying
//! ```
//!
//! | Step | What happens | It ends when |
//! | --- | --- | --- |
//! | `Staging` | A replacement pod starts beside each outdated pod | They could take over |
//! | `Parking` | The gateway ports move away | The node is parked |
//! | `ReplacingOVS` | The old pod is deleted, and the new one is adopted | The new daemons work |
//! | `ReplacingController` | The same for the `ovn-controller` pod | The new daemon works |
//! | `Verifying` | New settings are applied | The node has recovered, and its ports may return |
//!
//! An update of the settings skips the steps that replace pods. A rollback of pods is an update to
//! the last good templates. Each step is stored in `spec.currentUpdate` before any pod is changed,
//! and its actions are idempotent, so a new leader can resume it.
//!
//! [`super::concurrency`] decides when an update starts, and [`super::results`] whether it failed.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use ovn_chassis_api::versions::is_downgrade;
use ovn_chassis_api::{
    Change, NodeFields, NodePhase, NodeUpdate, RevisionState, StagingFailure, UpdateHistory,
    UpdateRecord, UpdateStep,
};
use ovn_chassis_controller::gateway::parking;
use ovn_chassis_controller::health::DaemonState;
use ovn_chassis_runtime::ops::PolicyTimer;

use super::node::{HealthState, MAX_SYMPTOM_BYTES, NodePod, RolloutNode, had_working_daemons};
use super::settings;
use super::targets::{Override, Targets, exceeds_restart_grace_period};
use super::templates::{self, COMPONENTS, Templates};

/// How long a step may go without a result. This exceeds the sum of the agent's timeouts for one
/// verification, and is the default progress deadline of a Deployment.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a replacement pod may fail to start. The kubelet first retries a pull after ten
/// seconds.
const START_GRACE_PERIOD: PolicyTimer =
    PolicyTimer::new("START_GRACE_PERIOD", Duration::from_secs(20));
const LOST_REPLACEMENT: &str = "its replacement pod was deleted before it could take over";
/// Two attempts with two pods each.
const MAX_TERMINATING_REPLACEMENTS: usize = 4;

/// What follows the current step.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    Stay,
    Enter(UpdateStep),
    /// The update ends.
    Finish,
    /// The update ends because a replacement pod does not start. The node tries again later.
    Postpone(String),
    /// The revision has failed on the node, because the step has not ended.
    TimeOut(String),
}

/// A write to a pod. Those of one node must be made in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodAction {
    /// Creates the replacement pod of a component from the templates of a revision.
    CreateReplacement {
        component: String,
        revision: String,
    },
    Delete(String),
    /// Removes the owner reference of this replacement pod, so that its DaemonSet adopts it.
    Adopt(String),
    /// Lets the scheduler bind the pod with this name.
    Ungate(String),
}

/// Returns the initial `spec.currentUpdate` for an update to a revision.
pub fn begin(
    node: &RolloutNode,
    targets: &Targets<'_>,
    change: Change,
    revision: &str,
) -> NodeUpdate {
    NodeUpdate {
        change,
        revision: revision.to_owned(),
        step: UpdateStep::Staging,
        step_time: Time(targets.inputs.now),
        park: false,
        prior_failures: node.list_failures(),
    }
}

/// Advances the update in `fields` past all completed steps. With `is_paused`, an update that has
/// not modified the node stays in its step.
pub fn advance(
    node: &RolloutNode,
    targets: &Targets<'_>,
    is_paused: bool,
    fields: &mut NodeFields,
) {
    let now = Time(targets.inputs.now);
    while let Some(mut update) = fields.current_update.take() {
        if update.step == UpdateStep::Parking {
            update.park = must_park(node, targets, update.change, &update.revision);
        }
        let updater = Updater {
            node,
            targets,
            update: &update,
            history: &fields.updates,
        };

        match updater.next(is_paused) {
            Next::Enter(step) => {
                if step.has_modified_node() && !update.step.has_modified_node() {
                    // If a replacement pod took over by itself, the node is already restarting, so
                    // its current failures are not prior ones.
                    if !COMPONENTS.iter().any(|name| updater.has_taken_over(name)) {
                        update.prior_failures = node.list_failures();
                    }
                    apply_revision(&update, targets, fields);
                }
                update.step = step;
                update.step_time = now.clone();
                fields.current_update = Some(update);
                // The node has yet to react to this step, so its reports say nothing about it.
                if step.has_modified_node() {
                    return;
                }
            }
            Next::Stay => {
                fields.current_update = Some(update);
                return;
            }
            Next::Finish => {}
            Next::Postpone(cause) => {
                fields.updates.staging_failure = Some(StagingFailure {
                    revision: update.revision,
                    time: now.clone(),
                    message: truncate_text(&cause, MAX_SYMPTOM_BYTES),
                });
            }
            Next::TimeOut(symptom) => {
                if let Some(record) = fields.updates.record_mut(update.change) {
                    record.failure = Some(symptom);
                }
                // Keep the update until the failure has been counted.
                fields.current_update = Some(update);
                return;
            }
        }
    }
}

/// Gives the node its new settings, if that is the change, and records the update in its history.
fn apply_revision(update: &NodeUpdate, targets: &Targets<'_>, fields: &mut NodeFields) {
    match update.change {
        Change::Pods => fields.updates.staging_failure = None,
        Change::Settings => fields.settings = Some(targets.inputs.settings.clone()),
    }
    // A node that is rolled back keeps the record of its failure.
    if update.revision == targets.revision(update.change).name {
        *fields.updates.record_mut(update.change) = Some(UpdateRecord {
            revision: update.revision.clone(),
            update_time: Time(targets.inputs.now),
            prior_failures: update.prior_failures.clone(),
            broken_since: None,
            failure: None,
        });
    }
}

/// Whether the node's gateway ports have to move away before it gets a revision.
pub fn must_park(
    node: &RolloutNode,
    targets: &Targets<'_>,
    change: Change,
    revision: &str,
) -> bool {
    if !node.assessed.chassis_node.may_host_ports() || node.restarts_in_place {
        return false;
    }
    match change {
        Change::Pods => targets
            .templates(revision)
            .is_some_and(|templates| node.has_outdated_pod(COMPONENT_OVS, templates)),
        Change::Settings => {
            settings::affects_traffic(&node.spec().settings, targets.inputs.settings)
        }
    }
}

/// Returns the pod actions for the node's stored step, and deletes unused replacement pods.
pub fn plan_pods(node: &RolloutNode, targets: &Targets<'_>) -> Vec<PodAction> {
    let updater = node.current_update().map(|update| Updater {
        node,
        targets,
        update,
        history: &node.spec().updates,
    });

    let mut actions = Vec::new();
    for component in COMPONENTS {
        let replacement = updater
            .as_ref()
            .and_then(|updater| updater.replacement(component));
        let pods = node.live_pods(component);
        let unused = pods.filter(|pod| pod.is_replacement && Some(*pod) != replacement);
        actions.extend(unused.map(|pod| PodAction::Delete(pod.name.clone())));

        if let Some(updater) = &updater {
            actions.extend(updater.plan_replacement(component));
        }

        // The old pod has returned its huge pages and devices only once it is gone.
        let mut pods = node.pods.iter().filter(|pod| pod.component == component);
        if let (Some(pod), None) = (pods.next(), pods.next())
            && pod.is_gated
            && !pod.is_replacement
        {
            actions.push(PodAction::Ungate(pod.name.clone()));
        }
    }
    actions
}

/// Decides the next step and the pod actions of a running update.
struct Updater<'a> {
    node: &'a RolloutNode,
    targets: &'a Targets<'a>,
    update: &'a NodeUpdate,
    history: &'a UpdateHistory,
}

impl<'a> Updater<'a> {
    fn next(&self, is_paused: bool) -> Next {
        use UpdateStep::{Parking, ReplacingController, ReplacingOVS, Staging, Verifying};

        let node = self.node;
        let replaces_controller = self.is_wanted() && self.replaces(COMPONENT_OVN_CONTROLLER);
        match self.update.step {
            Staging | Parking if !self.is_needed() => Next::Finish,
            Staging | Parking if let Some(cause) = self.find_staging_failure() => {
                Next::Postpone(cause)
            }
            Staging | Parking if self.has_taken_over(COMPONENT_OVS) => Next::Enter(ReplacingOVS),
            Staging | Parking if is_paused => Next::Stay,
            Staging | Parking
                if !self.may_modify_node() || node.health_state() == HealthState::Starting =>
            {
                Next::Stay
            }
            Staging => Next::Enter(Parking),
            Parking if self.update.park && node.phase() != NodePhase::Parked => Next::Stay,
            Parking if self.replaces(COMPONENT_OVS) => Next::Enter(ReplacingOVS),
            Parking if replaces_controller => Next::Enter(ReplacingController),
            Parking => Next::Enter(Verifying),

            _ if node.phase().is_shutting_down() || self.must_roll_back() => Next::Finish,
            _ if self.has_lost_replacement() => Next::Postpone(LOST_REPLACEMENT.to_owned()),
            _ if let Some(awaited) = self.find_awaited() => self.wait_for(&awaited),

            ReplacingOVS if !replaces_controller => Next::Enter(Verifying),
            ReplacingOVS if let Some(cause) = self.find_staging_failure() => Next::Postpone(cause),
            ReplacingOVS if !self.may_modify_node() => Next::Stay,
            ReplacingOVS => Next::Enter(ReplacingController),
            ReplacingController => Next::Enter(Verifying),
            // Updating the next node now would delay the return of this node's ports.
            Verifying if self.is_in_hold_down() && self.age() < STEP_TIMEOUT => Next::Stay,
            Verifying => Next::Finish,
        }
    }

    fn age(&self) -> Duration {
        self.targets.age_of(self.update.step_time.0)
    }

    /// Whether the node should still get the revision of this update.
    fn is_wanted(&self) -> bool {
        self.targets.revision_for(self.update.change, self.history) == Some(&self.update.revision)
    }

    /// Whether an update that has not modified the node yet is still necessary.
    fn is_needed(&self) -> bool {
        let NodeUpdate {
            change, revision, ..
        } = self.update;
        let is_outdated = self.targets.is_outdated(self.node, *change, revision);
        let has_work = is_outdated || COMPONENTS.iter().any(|name| self.has_taken_over(name));
        self.is_wanted() && self.node.is_eligible(*change) && has_work
    }

    fn record(&self) -> Option<&'a UpdateRecord> {
        let record = self.history.record(self.update.change);
        record.filter(|record| record.revision == self.update.revision)
    }

    /// Failed pods are rolled back by a separate update, and failed settings within this one.
    fn must_roll_back(&self) -> bool {
        let has_failed = self.record().is_some_and(|record| record.failure.is_some());
        has_failed && self.update.change == Change::Pods
    }

    // Staging

    /// The templates from which the new pods are made, if that is the change.
    fn templates(&self) -> Option<&'a Templates> {
        let templates = self.targets.templates(&self.update.revision);
        templates.filter(|_| self.update.change == Change::Pods)
    }

    fn replacement(&self, component: &'a str) -> Option<&'a NodePod> {
        let hash = templates::hash(self.templates()?.get(component)?);
        let mut pods = self.node.live_pods(component);
        pods.find(|pod| pod.is_replacement && pod.template == hash)
    }

    /// Whether the component's pod has yet to be replaced.
    fn replaces(&self, component: &'a str) -> bool {
        let is_outdated = |templates| self.node.has_outdated_pod(component, templates);
        self.templates().is_some_and(is_outdated) || self.replacement(component).is_some()
    }

    /// Whether the component needs no replacement pod, or has one that could take over.
    fn is_staged(&self, component: &'a str) -> bool {
        let replacement = self.replacement(component);
        let is_staged = replacement.is_some_and(|pod| self.node.can_take_over(pod));
        is_staged || !self.replaces(component)
    }

    fn find_staging_failure(&self) -> Option<String> {
        if self.node.rejection.is_some() {
            return self.node.rejection.clone();
        }
        // If the kubelet never confirms a deletion, each attempt would leave more pods behind.
        let pods = self.node.pods.iter();
        let leftovers = Vec::from_iter(pods.filter(|pod| pod.is_replacement && pod.is_terminating));
        if let Some(pod) = leftovers.get(MAX_TERMINATING_REPLACEMENTS)
            && self.update.change == Change::Pods
        {
            return Some(format!(
                "earlier replacement pods do not terminate, such as {}",
                pod.name
            ));
        }

        COMPONENTS.into_iter().find_map(|component| {
            let replacement = self.replacement(component)?;
            let name = &replacement.name;
            if let Some(downgrade) = self.find_downgrade(replacement) {
                return Some(downgrade);
            }
            match &replacement.start_failure {
                Some(cause) if self.age() >= START_GRACE_PERIOD.get() => {
                    Some(format!("pod {name} cannot start: {cause}"))
                }
                _ if self.age() >= STEP_TIMEOUT && !self.is_staged(component) => {
                    Some(format!("pod {name} is not ready after ten minutes"))
                }
                _ => None,
            }
        })
    }

    /// Only a new default image is checked. The last good one is never refused.
    fn find_downgrade(&self, replacement: &NodePod) -> Option<String> {
        let offered = replacement.ovn_version.as_deref()?;
        let running = self.targets.newest_ovn?;
        let images = templates::images(self.targets.templates(&self.update.revision)?);
        let is_new = images != templates::images(self.targets.stable_templates());
        (is_new && is_downgrade(running, offered)).then(|| {
            format!(
                "it would downgrade OVN from {running} to {offered}, which is done only if \
                 spec.image names the image, or if the revision is forced"
            )
        })
    }

    /// Whether the replacement pod has taken the node lock by itself, after a crash or a reboot.
    fn has_taken_over(&self, component: &'a str) -> bool {
        let replacement = self.replacement(component);
        replacement.is_some_and(|pod| self.node.is_served_by(pod))
    }

    fn may_modify_node(&self) -> bool {
        // Without the Southbound database, a new ovn-controller has no flows, and a running one may
        // give none to a new ovs-vswitchd.
        let replaces_pods = COMPONENTS.into_iter().any(|name| self.replaces(name));
        let lacks_database = replaces_pods && !self.targets.inputs.southbound_responds;
        let is_staged = COMPONENTS.into_iter().all(|name| self.is_staged(name));
        is_staged && !lacks_database && !self.node.awaits_move
    }

    // Replacing

    fn plan_replacement(&self, component: &'a str) -> Vec<PodAction> {
        let step = match component {
            COMPONENT_OVS => UpdateStep::ReplacingOVS,
            _ => UpdateStep::ReplacingController,
        };
        if self.update.step > step || !self.replaces(component) {
            return Vec::new();
        }
        let Some(replacement) = self.replacement(component) else {
            return vec![PodAction::CreateReplacement {
                component: component.to_owned(),
                revision: self.update.revision.clone(),
            }];
        };

        if self.update.step < step || !self.is_staged(component) {
            return Vec::new();
        }
        // Deleting the old pod makes the new one take over. It precedes the adoption, because a
        // DaemonSet with two pods on a node deletes the newer one. If the controller dies in
        // between, the DaemonSet may create a pod of its own, which is then deleted here as well.
        let old = self
            .node
            .live_pods(component)
            .filter(|pod| !pod.is_replacement);
        let deletions = old.map(|pod| PodAction::Delete(pod.name.clone()));
        let adoption = PodAction::Adopt(replacement.name.clone());
        deletions.chain([adoption]).collect()
    }

    /// Whether the replacement pod that was to take over has gone before the old pod was deleted.
    fn has_lost_replacement(&self) -> bool {
        let component = match self.update.step {
            UpdateStep::ReplacingOVS => COMPONENT_OVS,
            UpdateStep::ReplacingController => COMPONENT_OVN_CONTROLLER,
            UpdateStep::Staging | UpdateStep::Parking | UpdateStep::Verifying => return false,
        };
        self.replaces(component) && self.replacement(component).is_none()
    }

    /// Describes what the current step waits for, unless there is no point in waiting any longer.
    fn find_awaited(&self) -> Option<String> {
        let health = &self.node.assessed.health;
        let awaited = match self.update.step {
            UpdateStep::Staging | UpdateStep::Parking => None,
            UpdateStep::ReplacingOVS => self.await_pod(COMPONENT_OVS, health.ovs),
            UpdateStep::ReplacingController => {
                self.await_pod(COMPONENT_OVN_CONTROLLER, health.controller)
            }
            UpdateStep::Verifying => self.await_settings().or_else(|| self.await_recovery()),
        };

        let has_had_time =
            exceeds_restart_grace_period(self.update.step_time.0, self.targets.inputs.now);
        let stays_broken = has_had_time && self.node.health_state() == HealthState::Broken;
        let stops_waiting =
            !self.can_fail_revision() && (stays_broken || self.age() >= STEP_TIMEOUT);
        awaited.filter(|_| !stops_waiting)
    }

    /// Waits for the new pod to run the daemon, whether or not the old Pod object still exists. The
    /// wait also ends if the daemon stays unhealthy, because it may need the other new pod, for
    /// example with `ovn-match-northd-version`.
    fn await_pod(&self, component: &'a str, daemon: DaemonState) -> Option<String> {
        let mut pods = self.node.live_pods(component);
        if self.replaces(component) || !pods.any(|pod| self.node.is_served_by(pod)) {
            let mut pods = self.node.pods.iter();
            let old = pods.find(|pod| pod.component == component && pod.is_terminating);
            return Some(match old {
                Some(old) => format!("pod {} has not stopped its daemons", old.name),
                None => format!("the agent does not report on the new {component} pod"),
            });
        }
        (daemon == DaemonState::NotReady).then(|| self.node.describe_failure())
    }

    // Verifying

    fn await_settings(&self) -> Option<String> {
        if self.update.change != Change::Settings {
            return None;
        }
        match self
            .node
            .verification(&self.node.spec().settings.revision())
        {
            RevisionState::Verified | RevisionState::Failed => None,
            RevisionState::Verifying | RevisionState::Inconclusive => {
                let message = self.node.verification_message();
                Some(message.unwrap_or_else(|| "the agent has not verified it".to_owned()))
            }
        }
    }

    fn await_recovery(&self) -> Option<String> {
        let is_broken = self.node.has_broken_since(&self.update.prior_failures);
        let is_restarting = self.node.health_state() == HealthState::Starting;
        (is_broken || is_restarting).then(|| self.node.describe_failure())
    }

    /// Whether a failure of this node would still count against the revision.
    fn can_fail_revision(&self) -> bool {
        let revision = self.targets.revision(self.update.change);
        let counts_failures =
            revision.name == self.update.revision && revision.request != Override::Force;
        let record = self.record().filter(|record| record.failure.is_none());
        counts_failures && record.is_some_and(|record| had_working_daemons(&record.prior_failures))
    }

    fn wait_for(&self, awaited: &str) -> Next {
        if self.age() < STEP_TIMEOUT || self.targets.is_outage {
            return Next::Stay;
        }
        let symptom = format!("after ten minutes, {awaited}");
        Next::TimeOut(truncate_text(&symptom, MAX_SYMPTOM_BYTES))
    }

    /// Whether the node is parked, and its hold-down time is running or about to start. The update
    /// does not wait for an unhealthy gateway, which stays parked afterwards.
    fn is_in_hold_down(&self) -> bool {
        let node = &self.node.assessed;
        let parking = node.chassis_node.lifecycle().placement.parking.as_ref();
        let is_hold_down_over =
            parking.is_some_and(|parking| parking.is_hold_down_over(self.targets.inputs.now));
        let will_start_hold_down = parking::is_operational(node) || node.health.is_restarting;
        self.update.park
            && node.chassis_node.can_be_parked()
            && will_start_hold_down
            && !is_hold_down_over
    }
}
