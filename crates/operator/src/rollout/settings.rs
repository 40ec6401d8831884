//! Decides which revision of the shared settings each node should have, and whether a revision has
//! failed or has become the last good one. Pure.
//!
//! New and down nodes get the last good revision, and so does a node on which its own does not
//! work. Every other node needs a rollout slot (see [`super::pool`]), unless the revision is
//! forced.
//!
//! This runs for every node on every reconcile, so it compares settings rather than hashing them.

use std::collections::BTreeMap;

use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::{
    NodePhase, OVNChassisNode, RevisionState, Role, RolloutFailure, RolloutStatus, SharedSettings,
};
use ovn_chassis_controller::health::{Assessment, DaemonState};

use super::pool::{self, Results};
use super::stage::{Change, Fitness, RollingNode, Target, Update};

/// Limit for a symptom that is copied from a node.
pub const MAX_SYMPTOM_BYTES: usize = 1024;

// Some of the names that `changed_fields` returns.
const ZONES: &str = "spec.availabilityZones";
const CMS_OPTIONS: &str = "spec.cmsOptions";
const GATEWAY_CMS_OPTIONS: &str = "spec.gateway.cmsOptions";
const PROBE_INTERVAL: &str = "spec.remoteProbeIntervalMs";
/// The changes for which a gateway is not parked, because forwarding does not depend on them.
const NON_DISRUPTIVE_FIELDS: [&str; 4] = [ZONES, CMS_OPTIONS, GATEWAY_CMS_OPTIONS, PROBE_INTERVAL];

/// What an administrator's annotations request for the desired revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Override {
    #[default]
    None,
    /// Clear its failure and roll it out again.
    Retry,
    /// Apply it without verification, and make it the last good revision.
    Force,
}

/// The state of one node, from its OVNChassisNode and its pods.
#[derive(Clone, Copy)]
pub struct Recipient<'a> {
    pub chassis_node: &'a OVNChassisNode,
    pub health: &'a Assessment,
    pub rolling: &'a RollingNode,
    /// Its pods are about to be replaced. The new settings may depend on the new pods.
    pub awaits_pods: bool,
}

impl Recipient<'_> {
    fn settings(&self) -> &SharedSettings {
        &self.chassis_node.spec.settings
    }

    /// Whether the node has never forwarded traffic with our settings, so it cannot verify any.
    pub fn is_new(&self) -> bool {
        !self.health.has_run
            || self.rolling.phase == NodePhase::Pending
            || self.settings().ovn_remote.is_none()
    }

    /// Whether it is giving up a role, which must not wait for a rollout.
    fn is_draining(&self) -> bool {
        let spec = &self.chassis_node.spec;
        spec.role == Role::None || (spec.gateway && spec.role < Role::Gateway)
    }

    /// Whether it gets the last good revision instead of a rollout slot.
    fn is_skipped(&self) -> bool {
        self.is_new() || self.rolling.is_down
    }

    /// The result for the revision with this name.
    fn state(&self, name: &str) -> RevisionState {
        let report = self.chassis_node.revision_status();
        let report = report.filter(|report| report.name == name);
        report.map_or(RevisionState::Verifying, |report| report.state)
    }

    fn has_verified(&self, name: &str) -> bool {
        self.state(name) == RevisionState::Verified
    }

    /// Whether it has verified the revision in its spec, and has not broken during its update.
    fn works_with_its_settings(&self) -> bool {
        let report = self.chassis_node.revision_status();
        let is_verified = report.is_some_and(|report| {
            let is_current = self.chassis_node.has_current_settings()
                || report.name == self.settings().revision();
            is_current && report.state == RevisionState::Verified
        });
        is_verified && !(self.rolling.has_settings_slot && self.rolling.disproves_revision())
    }

    /// Whether its state is a baseline for a verification. It is none during a restart or another
    /// verification.
    fn can_verify(&self) -> bool {
        let report = self.chassis_node.revision_status();
        let is_busy = report.is_some_and(|report| report.state == RevisionState::Verifying);
        !is_busy && self.rolling.fitness() != Fitness::Unsettled
    }

    /// Describes why the node has not recovered from its update.
    pub fn describe_fault(&self) -> String {
        let fault = self.health.faults.first().map(|fault| &fault.message);
        let cause = fault.or(self.health.absence.as_ref());
        let cause = cause.map_or("its new pod has not taken over", String::as_str);
        truncate_text(cause, MAX_SYMPTOM_BYTES)
    }
}

/// Names the fields that differ between two revisions.
pub fn changed_fields(old: &SharedSettings, new: &SharedSettings) -> Vec<&'static str> {
    let macs = old.generate_chassis_macs != new.generate_chassis_macs;
    let gateway_options = old.gateway_cms_options != new.gateway_cms_options;
    let hostname = old.hostname_template != new.hostname_template;
    let threads = old.revalidator_threads != new.revalidator_threads;
    let probe_interval = old.remote_probe_interval_ms != new.remote_probe_interval_ms;
    [
        (
            "spec.bridgeMappings",
            old.bridge_mappings != new.bridge_mappings,
        ),
        ("spec.generateChassisMACs", macs),
        ("spec.encapType", old.encap_type != new.encap_type),
        ("spec.encapCIDRs", old.encap_cidrs != new.encap_cidrs),
        (ZONES, old.availability_zones != new.availability_zones),
        (CMS_OPTIONS, old.cms_options != new.cms_options),
        (GATEWAY_CMS_OPTIONS, gateway_options),
        ("spec.hostnameTemplate", hostname),
        ("spec.ovs.externalIDs", old.external_ids != new.external_ids),
        ("spec.ovs.otherConfig", old.other_config != new.other_config),
        ("spec.ovs.revalidatorThreads", threads),
        ("the Southbound address", old.ovn_remote != new.ovn_remote),
        (PROBE_INTERVAL, probe_interval),
    ]
    .into_iter()
    .filter_map(|(field, differs)| differs.then_some(field))
    .collect()
}

/// The rollout of the desired settings during one reconcile.
pub struct Rollout<'a> {
    desired: &'a SharedSettings,
    name: &'a str,
    nodes: &'a [Recipient<'a>],
    request: Override,
    /// The physical networks that `desired` removes, with the nodes that still use them.
    pub networks_in_use: BTreeMap<&'a str, Vec<String>>,
}

impl<'a> Rollout<'a> {
    /// `name` is the revision name of `desired`.
    pub fn new(
        desired: &'a SharedSettings,
        name: &'a str,
        nodes: &'a [Recipient<'a>],
        request: Override,
    ) -> Self {
        let mut networks_in_use: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in nodes.iter().filter(|_| request != Override::Force) {
            let is_serving = !node.rolling.is_down && node.chassis_node.spec.role != Role::None;
            for network in node.chassis_node.used_networks() {
                if is_serving && node.settings().maps(network) && !desired.maps(network) {
                    let users = networks_in_use.entry(network.as_str()).or_default();
                    users.push(node.rolling.name.clone());
                }
            }
        }
        Self {
            desired,
            name,
            nodes,
            request,
            networks_in_use,
        }
    }

    /// Computes the next status from `stored`. Leaves `pods` unchanged.
    pub fn advance(&self, stored: Option<&RolloutStatus>) -> RolloutStatus {
        let mut status = stored.cloned().unwrap_or_else(|| self.initial_status());
        if status.revision != self.name || self.request != Override::None {
            status.failure = None;
        }
        self.name.clone_into(&mut status.revision);
        if status.stable_revision == self.name || self.is_halted(&status) {
            return status;
        }

        match self.request {
            Override::None => status.failure = self.find_failure(&status.stable_settings),
            // The failed node may not have seen its previous revision yet.
            Override::Retry => return status,
            Override::Force => {}
        }
        if self.request == Override::Force || (status.failure.is_none() && self.is_good(&status)) {
            self.name.clone_into(&mut status.stable_revision);
            status.stable_settings.clone_from(self.desired);
        }
        status
    }

    /// Without a stored status, the settings that most nodes have are the last good ones.
    fn initial_status(&self) -> RolloutStatus {
        let mut counts: BTreeMap<String, (usize, &SharedSettings)> = BTreeMap::new();
        for node in self.nodes {
            let settings = node.settings();
            counts.entry(settings.revision()).or_insert((0, settings)).0 += 1;
        }
        let most_common = counts.into_values().max_by_key(|(count, _)| *count);
        let stable = most_common.map_or(self.desired, |(_, settings)| settings);
        RolloutStatus {
            stable_revision: stable.revision(),
            stable_settings: stable.clone(),
            ..RolloutStatus::default()
        }
    }

    /// Whether the desired revision has failed, or removes a physical network that is in use.
    fn is_halted(&self, status: &RolloutStatus) -> bool {
        status.failure.is_some() || !self.networks_in_use.is_empty()
    }

    /// Iterates over the nodes that have the desired revision and report `state` for it.
    fn nodes_in(&self, state: RevisionState) -> impl Iterator<Item = &Recipient<'a>> {
        self.nodes
            .iter()
            .filter(move |node| node.settings() == self.desired && node.state(self.name) == state)
    }

    /// Returns the failure of a node that has reverted the revision, or has verified it and broken.
    fn find_failure(&self, stable: &SharedSettings) -> Option<RolloutFailure> {
        let reverted = self.nodes_in(RevisionState::Failed);
        let reverted = reverted.map(|node| (node, symptom(node)));
        let broken = self
            .nodes_in(RevisionState::Verified)
            .filter(|node| node.rolling.has_settings_slot && node.rolling.disproves_revision())
            .map(|node| (node, node.describe_fault()));

        let (node, symptom) = reverted.chain(broken).next()?;
        Some(RolloutFailure {
            revision: self.name.to_owned(),
            change: changed_fields(stable, self.desired).join(", "),
            node: node.rolling.name.clone(),
            symptom,
        })
    }

    /// Describes the nodes that report `state` for the desired revision, with their symptoms.
    pub fn describe_nodes(&self, state: RevisionState) -> Vec<String> {
        self.nodes_in(state)
            .map(|node| format!("{}: {}", node.rolling.name, symptom(node)))
            .collect()
    }

    /// Whether the revision has proof, and every node that is up has had its turn.
    fn is_good(&self, status: &RolloutStatus) -> bool {
        if self.nodes.iter().all(Recipient::is_new) {
            return true;
        }

        let mut stages = Vec::new();
        for node in self.nodes {
            let update = self.decide(node, status);
            if update.is_pending() && !node.is_skipped() {
                return false;
            }
            stages.push(pool::Progress {
                settings: node.rolling.settings_stage(update),
                fitness: node.rolling.fitness_for_slot(),
                ..pool::Progress::default()
            });
        }
        Results::new(&stages, Change::Settings, false).are_good()
    }

    /// Returns one update per node. `status` is a result of [`Self::advance`].
    pub fn plan(&self, status: &RolloutStatus) -> Vec<Update> {
        let nodes = self.nodes.iter();
        nodes.map(|node| self.decide(node, status)).collect()
    }

    fn decide(&self, node: &Recipient<'_>, status: &RolloutStatus) -> Update {
        let spec = &node.chassis_node.spec;
        let has_desired = spec.settings == *self.desired;
        let is_forced = has_desired && (spec.skip_verification || node.has_verified(self.name));

        if node.rolling.phase.is_shutting_down() {
            Update::None
        } else if self.request == Override::Force && !is_forced {
            Update::Apply(Target::Forced)
        } else if has_desired && !self.is_halted(status) {
            self.read_result(node, status)
        } else {
            self.plan_outdated(node, status)
        }
    }

    /// Returns the update of a node that has the desired revision.
    fn read_result(&self, node: &Recipient<'_>, status: &RolloutStatus) -> Update {
        // An expired slot is kept only as evidence against a revision that is on trial.
        let is_good = status.stable_revision == self.name;
        if node.is_new() || (is_good && node.rolling.is_overdue()) {
            return Update::None;
        }
        match node.state(self.name) {
            RevisionState::Verifying | RevisionState::Inconclusive => Update::Verifying,
            RevisionState::Verified => Update::Verified,
            RevisionState::Failed => Update::None,
        }
    }

    /// Returns the update of a node that has another revision, or one that is halted.
    fn plan_outdated(&self, node: &Recipient<'_>, status: &RolloutStatus) -> Update {
        let rolling = node.rolling;
        let has_stable = *node.settings() == status.stable_settings;
        // A node keeps an abandoned revision that works there. Otherwise one node's report could
        // reconfigure all others at once.
        if !has_stable && (node.is_skipped() || !node.works_with_its_settings()) {
            return Update::Apply(Target::Stable);
        }
        if node.is_skipped() {
            return Update::None;
        }

        let is_returning = has_stable
            && rolling.has_settings_slot
            && rolling.has_started()
            && node.state(&status.stable_revision) == RevisionState::Verifying;
        if is_returning && !rolling.is_overdue() {
            return Update::Verifying;
        }
        if self.is_halted(status) || node.is_draining() {
            return Update::None;
        }

        let slot = node.chassis_node.spec.rollout_slot.as_ref();
        let has_slot = slot.is_some_and(|slot| slot.revision.as_deref() == Some(self.name));
        // Without a connection, the node would pass almost any revision.
        let is_cut_off = rolling.is_in_outage && rolling.controller != DaemonState::Ready;
        let keeps_address = node.settings().ovn_remote == self.desired.ovn_remote;
        let is_on_trial = status.stable_revision != self.name;
        if node.awaits_pods || !node.can_verify() || (is_cut_off && keeps_address && is_on_trial) {
            return Update::Deferred;
        }
        let changes = changed_fields(node.settings(), self.desired);
        Update::Outdated {
            affects_traffic: changes
                .iter()
                .any(|field| !NON_DISRUPTIVE_FIELDS.contains(field)),
            has_slot: has_slot && !rolling.has_started(),
        }
    }
}

fn symptom(node: &Recipient<'_>) -> String {
    let report = node.chassis_node.revision_status();
    let message = report.and_then(|report| report.message.as_deref());
    truncate_text(message.unwrap_or("no details"), MAX_SYMPTOM_BYTES)
}

#[cfg(test)]
mod tests;
