//! Decides which revision of the shared settings each node should have, and whether a revision has
//! failed or has become the last good one. Pure.
//!
//! A node normally gets a revision with a rollout slot (see [`super::rollout`]). This runs for
//! every node on every reconcile, so it compares settings and avoids hashing or cloning them.

use std::collections::BTreeMap;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::rollout::{RollingNode, Target, Update};
use crate::api::{
    NodePhase, OVNChassisNode, RevisionState, Role, RolloutFailure, RolloutStatus, SharedSettings,
};
use crate::controller::health::{Assessment, DaemonState, UNHEALTHY_GRACE_PERIOD};
use crate::model::conditions::node::{APPLIED, CONTROLLER_READY, OVS_READY, TUNNELS_READY};
use crate::model::conditions::reported_age;
use crate::model::lists::truncate_text;

/// How long a node that reports no result keeps its rollout slot.
const VERIFICATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// How long a node that is reverting or inconclusive keeps its rollout slot. This exceeds the sum
/// of the agent's timeouts for one verification.
pub const REVERT_TIMEOUT: SignedDuration = SignedDuration::from_secs(600);
/// Limit for a symptom that is copied from a node.
pub const MAX_SYMPTOM_BYTES: usize = 1024;

// The names that `changed_fields` returns. They appear in status messages.
const MAPPINGS: &str = "spec.bridgeMappings";
const ENCAP_TYPE: &str = "spec.encapType";
const ENCAP_CIDRS: &str = "spec.encapCIDRs";
const REMOTE: &str = "the Southbound address";
const ZONES: &str = "spec.availabilityZones";
const CMS_OPTIONS: &str = "spec.cmsOptions";
const GATEWAY_CMS_OPTIONS: &str = "spec.gateway.cmsOptions";
const PROBE_INTERVAL: &str = "spec.remoteProbeIntervalMs";
const EXTERNAL_IDS: &str = "spec.ovs.externalIDs";
/// The changes that may restore a connection to the same Southbound address.
const CONNECTION_FIELDS: [&str; 2] = [EXTERNAL_IDS, PROBE_INTERVAL];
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
pub struct Node<'a> {
    pub chassis_node: &'a OVNChassisNode,
    pub health: &'a Assessment,
    pub rolling: &'a RollingNode,
    /// Its pods are about to be replaced. The new settings may depend on the new pods.
    pub awaits_pods: bool,
}

impl Node<'_> {
    fn settings(&self) -> &SharedSettings {
        &self.chassis_node.spec.settings
    }

    /// Whether the node has never forwarded traffic with our settings, so it cannot verify any.
    fn is_new(&self) -> bool {
        !self.health.has_run
            || self.rolling.phase == NodePhase::Pending
            || self.settings().ovn_remote.is_none()
    }

    /// Whether it is giving up a role, which must not wait for a rollout.
    fn is_draining(&self) -> bool {
        let spec = &self.chassis_node.spec;
        spec.role == Role::None || (spec.gateway && spec.role < Role::Gateway)
    }

    /// The result for the revision in its spec. `name` is that revision's name, if it is known.
    fn state(&self, name: Option<&str>) -> RevisionState {
        let is_applied = self.chassis_node.has_current_settings();
        let Some(report) = self.chassis_node.revision_status() else {
            // An agent of an earlier version applies the settings without verifying them.
            return if is_applied {
                RevisionState::Verified
            } else {
                RevisionState::Verifying
            };
        };
        let is_current = match name {
            Some(name) => report.name == name,
            None => is_applied || report.name == self.settings().revision(),
        };
        if is_current {
            report.state
        } else {
            RevisionState::Verifying
        }
    }

    /// Whether it has reported a symptom, but no result yet.
    fn is_reverting(&self) -> bool {
        let report = self.chassis_node.revision_status();
        report.is_some_and(|report| {
            report.state == RevisionState::Verifying && report.message.is_some()
        })
    }

    /// Whether a health condition has been false for longer than a restart or a leader election
    /// takes.
    fn has_lasting_failure(&self, type_: &str) -> bool {
        let fault = self.health.fault(type_);
        fault.is_some_and(|fault| fault.age >= UNHEALTHY_GRACE_PERIOD)
    }

    /// Whether the agent has been unable to apply its settings for as long.
    fn cannot_apply(&self, now: Timestamp) -> bool {
        self.chassis_node.condition(APPLIED).is_some_and(|applied| {
            let age = reported_age(applied.last_transition_time.0, now).unsigned_abs();
            applied.status != "True" && age >= UNHEALTHY_GRACE_PERIOD
        })
    }

    /// Whether the node is broken in a way that the desired revision may fix.
    fn is_corrected_by(&self, rollout: &Rollout<'_>, changes: &[&str], now: Timestamp) -> bool {
        if self.is_new() {
            return self.cannot_apply(now);
        }
        let has_handover = self.chassis_node.spec.handover.is_some();
        let changes_tunnels = changes.contains(&ENCAP_TYPE) || changes.contains(&ENCAP_CIDRS);
        // A tunnel has two ends, so the revision itself may have broken it on another node.
        let may_fix_tunnels = changes_tunnels && !rollout.is_being_verified;

        (!has_handover && self.has_lasting_failure(OVS_READY))
            || (changes.contains(&REMOTE) && self.has_lasting_failure(CONTROLLER_READY))
            || (may_fix_tunnels && self.has_lasting_failure(TUNNELS_READY))
            || (changes == [MAPPINGS] && self.changes_only_failed_networks(rollout.desired))
    }

    /// Whether `desired` changes existing bridge mappings, and only those of failed networks.
    fn changes_only_failed_networks(&self, desired: &SharedSettings) -> bool {
        let failed = &self.health.failed_networks;
        let mappings = self.settings().bridge_mappings.iter();
        let mut changed = mappings
            .filter(|mapping| !desired.bridge_mappings.contains(mapping))
            .peekable();
        changed.peek().is_some() && changed.all(|old| failed.contains(&old.physical_network))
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
        (MAPPINGS, old.bridge_mappings != new.bridge_mappings),
        ("spec.generateChassisMACs", macs),
        (ENCAP_TYPE, old.encap_type != new.encap_type),
        (ENCAP_CIDRS, old.encap_cidrs != new.encap_cidrs),
        (ZONES, old.availability_zones != new.availability_zones),
        (CMS_OPTIONS, old.cms_options != new.cms_options),
        (GATEWAY_CMS_OPTIONS, gateway_options),
        ("spec.hostnameTemplate", hostname),
        (EXTERNAL_IDS, old.external_ids != new.external_ids),
        ("spec.ovs.otherConfig", old.other_config != new.other_config),
        ("spec.ovs.revalidatorThreads", threads),
        (REMOTE, old.ovn_remote != new.ovn_remote),
        (PROBE_INTERVAL, probe_interval),
    ]
    .into_iter()
    .filter_map(|(field, differs)| differs.then_some(field))
    .collect()
}

/// Returns `stable` with the Southbound address of `desired`.
pub fn with_remote(stable: &SharedSettings, desired: &SharedSettings) -> SharedSettings {
    SharedSettings {
        ovn_remote: desired.ovn_remote.clone(),
        unresolved_remote: desired.unresolved_remote.clone(),
        ..stable.clone()
    }
}

/// The rollout of the desired settings during one reconcile.
pub struct Rollout<'a> {
    desired: &'a SharedSettings,
    name: &'a str,
    nodes: &'a [Node<'a>],
    request: Override,
    /// A node has received `desired` with a rollout slot, and has not verified it yet.
    is_being_verified: bool,
    /// The physical networks that `desired` removes, with the nodes that still use them.
    pub networks_in_use: BTreeMap<&'a str, Vec<String>>,
}

impl<'a> Rollout<'a> {
    /// `name` is the revision name of `desired`.
    pub fn new(
        desired: &'a SharedSettings,
        name: &'a str,
        nodes: &'a [Node<'a>],
        request: Override,
    ) -> Self {
        let mut networks_in_use: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in nodes.iter().filter(|_| request != Override::Force) {
            for network in node.chassis_node.used_networks() {
                let is_removed = node.settings().maps(network) && !desired.maps(network);
                if is_removed && node.chassis_node.spec.role != Role::None {
                    let users = networks_in_use.entry(network.as_str()).or_default();
                    users.push(node.rolling.name.clone());
                }
            }
        }
        let is_being_verified = nodes.iter().any(|node| {
            node.rolling.has_settings_slot
                && node.settings() == desired
                && node.state(Some(name)) != RevisionState::Verified
        });
        Self {
            desired,
            name,
            nodes,
            request,
            is_being_verified,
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
        status.ovn_remote.clone_from(&self.desired.ovn_remote);
        status
            .unresolved_remote
            .clone_from(&self.desired.unresolved_remote);
        self.adopt_remote(&mut status);
        if status.stable_revision == self.name || self.is_halted(&status) {
            return status;
        }

        match self.request {
            Override::None => status.failure = self.find_failure(&status.stable_settings),
            // The failed node may not have seen its previous revision yet.
            Override::Retry => return status,
            Override::Force => {}
        }
        if self.request == Override::Force || (status.failure.is_none() && self.is_complete()) {
            self.name.clone_into(&mut status.stable_revision);
            status.stable_settings.clone_from(self.desired);
        }
        status
    }

    /// Returns the settings of [`Target::StableWithNewRemote`], unless they are the desired ones.
    fn stable_with_new_remote(&self, status: &RolloutStatus) -> Option<SharedSettings> {
        let settings = with_remote(&status.stable_settings, self.desired);
        (settings != *self.desired).then_some(settings)
    }

    /// Adds a new address to the last good revision once a node works with the two together.
    fn adopt_remote(&self, status: &mut RolloutStatus) {
        let Some(settings) = self.stable_with_new_remote(status) else {
            return;
        };
        let name = settings.revision();
        let is_proven = self.nodes.iter().any(|node| {
            *node.settings() == settings
                && node.state(Some(name.as_str())) == RevisionState::Verified
                && node.rolling.has_ready_daemons()
        });
        if is_proven {
            status.stable_revision = name;
            status.stable_settings = settings;
        }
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
        // Earlier versions applied these two at once, without recording them in the node's spec.
        let stable = SharedSettings {
            hostname_template: self.desired.hostname_template.clone(),
            gateway_cms_options: self.desired.gateway_cms_options.clone(),
            ..stable.clone()
        };
        RolloutStatus {
            stable_revision: stable.revision(),
            stable_settings: stable,
            ..RolloutStatus::default()
        }
    }

    /// Whether the desired revision has failed, or removes a physical network that is in use.
    fn is_halted(&self, status: &RolloutStatus) -> bool {
        status.failure.is_some() || !self.networks_in_use.is_empty()
    }

    /// Iterates over the nodes that have the desired revision and report `state` for it.
    fn nodes_in(&self, state: RevisionState) -> impl Iterator<Item = &Node<'a>> {
        self.nodes.iter().filter(move |node| {
            node.settings() == self.desired && node.state(Some(self.name)) == state
        })
    }

    fn find_failure(&self, stable: &SharedSettings) -> Option<RolloutFailure> {
        let (node, symptom) = match self.nodes_in(RevisionState::Failed).next() {
            Some(node) => (node, symptom(node)),
            None => (self.find_down_node()?, "it went down".to_owned()),
        };
        Some(RolloutFailure {
            revision: self.name.to_owned(),
            change: changed_fields(stable, self.desired).join(", "),
            node: node.rolling.name.clone(),
            symptom,
        })
    }

    /// Returns a node that went down with the revision, unless that may be a coincidence.
    fn find_down_node(&self) -> Option<&Node<'a>> {
        let verifying = self.nodes_in(RevisionState::Verifying);
        let down: Vec<_> = verifying.filter(|node| node.rolling.is_down).collect();
        let verified = self.nodes_in(RevisionState::Verified).count();
        if down.len() <= verified.max(1) {
            return None;
        }
        down.first().copied()
    }

    /// Describes the nodes that report `state` for the desired revision, with their symptoms.
    pub fn describe_nodes(&self, state: RevisionState) -> Vec<String> {
        self.nodes_in(state)
            .map(|node| format!("{}: {}", node.rolling.name, symptom(node)))
            .collect()
    }

    /// Whether every node that can verify the revision has been updated to it.
    fn is_complete(&self) -> bool {
        if self.nodes.iter().all(Node::is_new) {
            return true;
        }
        let is_pending = self.nodes.iter().any(|node| {
            let is_skipped = node.is_new() || node.is_draining() || node.rolling.is_down;
            let is_verifying = node.rolling.has_settings_slot
                && node.state(Some(self.name)) != RevisionState::Verified;
            !is_skipped && (node.settings() != self.desired || is_verifying)
        });
        let mut verified = self.nodes_in(RevisionState::Verified);
        !is_pending && verified.any(|node| !node.is_new())
    }

    /// Returns one update per node. `status` is a result of [`Self::advance`].
    pub fn plan(&self, status: &RolloutStatus, now: Timestamp) -> Vec<Update> {
        let stable_with_new_remote = self.stable_with_new_remote(status);
        let nodes = self.nodes.iter();
        let mut updates: Vec<_> = nodes
            .map(|node| self.decide(node, status, stable_with_new_remote.as_ref(), now))
            .collect();

        // During a Southbound outage, every node would verify a revision that breaks it.
        let is_proven = updates.contains(&Update::Verified);
        for (node, update) in self.nodes.iter().zip(&mut updates) {
            let must_wait = node.awaits_pods || (!is_proven && self.cannot_verify(node, status));
            if must_wait && matches!(update, Update::Outdated { .. }) {
                *update = Update::Deferred;
            }
            // An inconclusive first node keeps its slot: the revision may have broken it for good.
            let is_overdue = node.rolling.slot_age >= REVERT_TIMEOUT;
            if is_proven && is_overdue && *update == Update::Verifying {
                *update = Update::None;
            }
        }
        updates
    }

    /// Whether the node cannot verify the desired revision, and is unlikely to be fixed by it.
    fn cannot_verify(&self, node: &Node<'_>, status: &RolloutStatus) -> bool {
        match (node.rolling.ovs, node.rolling.controller) {
            (DaemonState::NotReady, _) | (_, DaemonState::NotReady) => true,
            // The Southbound database is readable, but the nodes may connect to a relay.
            (_, DaemonState::Unhealthy) if status.stable_revision != self.name => {
                let changes = changed_fields(node.settings(), self.desired);
                changes
                    .iter()
                    .any(|field| !CONNECTION_FIELDS.contains(field))
            }
            _ => false,
        }
    }

    /// Returns the next update of one node, regardless of the other nodes' updates.
    fn decide(
        &self,
        node: &Node<'_>,
        status: &RolloutStatus,
        stable_with_new_remote: Option<&SharedSettings>,
        now: Timestamp,
    ) -> Update {
        if node.rolling.phase >= NodePhase::Stopping {
            return Update::None;
        }
        let spec = &node.chassis_node.spec;
        let has_desired = spec.settings == *self.desired;
        let has_stable = spec.settings == status.stable_settings;
        let name = match (has_desired, has_stable) {
            (true, _) => Some(self.name),
            (_, true) => Some(status.stable_revision.as_str()),
            _ => None,
        };
        let state = node.state(name);
        let is_verified = state == RevisionState::Verified;

        if self.request == Override::Force && !(has_desired && is_verified) {
            if has_desired && spec.skip_verification {
                return Update::None;
            }
            return Update::Apply(Target::Forced);
        }
        let is_halted = self.is_halted(status);
        if has_desired && !is_halted {
            return verification(node, state);
        }

        let changes = changed_fields(&spec.settings, self.desired);
        let is_down = node.rolling.is_down;
        // The other changes may be bad, and a disconnected node cannot verify them.
        let needs_remote = changes.contains(&REMOTE) && node.has_lasting_failure(CONTROLLER_READY);
        if needs_remote && stable_with_new_remote.is_some() && !is_down && !node.is_new() {
            return Update::Apply(Target::StableWithNewRemote);
        }
        if !is_halted && !is_down && node.is_corrected_by(self, &changes, now) {
            return Update::Apply(Target::Desired);
        }
        // A node keeps an abandoned revision only if it works there. Otherwise one node's report
        // could reconfigure all others at once.
        let is_skipped = node.is_new() || is_down;
        let has_new_remote =
            stable_with_new_remote == Some(&spec.settings) && state != RevisionState::Failed;
        if !has_stable && !has_new_remote && (is_skipped || !is_verified) {
            return Update::Apply(Target::Stable);
        }
        // The node keeps its slot only while it verifies settings that it received with that slot.
        // An inconclusive result may be final, so it releases the slot.
        let was_updated = node.rolling.has_settings_slot && !node.rolling.slot_age.is_zero();
        let is_verifying = was_updated && state == RevisionState::Verifying;
        if is_verifying && verification(node, state) == Update::Verifying {
            return Update::Verifying;
        }
        if is_halted || is_skipped || node.is_draining() {
            return Update::None;
        }
        // Until it has verified a new address, a revert would restore the previous one.
        let report = node.chassis_node.revision_status();
        let is_busy = report.is_some_and(|report| report.state == RevisionState::Verifying);
        if is_busy && !node.rolling.has_settings_slot {
            return Update::Deferred;
        }

        let slot = spec.handover.as_ref();
        Update::Outdated {
            affects_traffic: changes
                .iter()
                .any(|field| !NON_DISRUPTIVE_FIELDS.contains(field)),
            has_slot: slot.is_some_and(|slot| slot.revision.as_deref() == Some(self.name)),
        }
    }
}

/// Returns the update of a node that keeps the revision in its spec.
fn verification(node: &Node<'_>, state: RevisionState) -> Update {
    let rolling = node.rolling;
    let is_overdue = rolling.slot_age >= VERIFICATION_TIMEOUT;
    // A revision that crashes a daemon makes the node look down until the kubelet restarts it.
    let is_reverting = node.is_reverting() && rolling.slot_age < REVERT_TIMEOUT;
    match state {
        RevisionState::Verifying if is_reverting => Update::Verifying,
        _ if rolling.is_down => Update::None,
        RevisionState::Verified if rolling.has_ready_daemons() && !node.is_new() => {
            Update::Verified
        }
        RevisionState::Inconclusive => Update::Verifying,
        RevisionState::Verifying if !is_overdue => Update::Verifying,
        RevisionState::Verifying | RevisionState::Verified | RevisionState::Failed => Update::None,
    }
}

fn symptom(node: &Node<'_>) -> String {
    let report = node.chassis_node.revision_status();
    let message = report.and_then(|report| report.message.as_deref());
    truncate_text(message.unwrap_or("no details"), MAX_SYMPTOM_BYTES)
}

#[cfg(test)]
mod tests;
