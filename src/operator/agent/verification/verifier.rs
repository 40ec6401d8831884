//! Verifies each revision of the shared settings, and reverts one that breaks the node. Pure.
//!
//! ```text
//!              ┌────► Applying ────┐      nothing to verify, or verification is skipped
//! revision ──► Waiting ──► Trying ─┴─► Verified
//!                 ▲          └─► Reverting ──► Failed
//!                 └── Inconclusive ◄──┘
//! ```
//!
//! The verifier records what works on the node (the baseline), applies the revision, and then
//! watches for symptoms: things that worked in the baseline and no longer do. If the result is
//! inconclusive, it makes another attempt later.
//!
//! [`Verifier`] only selects the settings that the agent applies. A revert therefore
//! changes the same keys, bridges and ports as the revision did, and never the role or identity.
//!
//! All times are uptimes of the machine, which a restart of the agent or a step of the system clock
//! does not affect.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use ovn_chassis_api::{OVNChassisNodeSpec, RevisionState, RevisionStatus, SharedSettings};

use super::changes::{format_changes, may_cause};
use super::observation::{Observation, Progress};
use crate::agent::baseline::signals::{Signals, Symptom, SymptomKind, VERIFICATION_PERIOD};

/// An attempt ends after this long, at the latest. If it has seen a symptom, the revision is
/// reverted.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);
/// If no agent has watched an attempt for this long, the revision is accepted, because it is too
/// late to revert it.
const ABANDONED_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a symptom must be gone after a revert.
const RECOVERY_PERIOD: Duration = Duration::from_secs(3);
/// If a symptom outlasts the revert by this long, the attempt is inconclusive.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);
/// Replaces [`RECOVERY_TIMEOUT`] if a daemon is down. `CrashLoopBackOff` lasts up to five minutes.
const DAEMON_RECOVERY_TIMEOUT: Duration = Duration::from_secs(360);
/// How long a revision waits for a restart to end, so that the baseline is complete.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that stopped working less than this long ago is expected to recover by itself.
const TRANSIENT_FAULT_PERIOD: Duration = Duration::from_secs(15);
/// A shorter wait for the baseline is not reported.
const WAIT_REPORT_DELAY: Duration = Duration::from_secs(2);
/// The first delay before an inconclusive attempt is repeated. It doubles with each attempt.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(15);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);
/// How often [`Verifier::update`] must be called until there is a final result.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// Caps the time that one update adds to the timers, as the node is not observed between updates.
const MAX_UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// The last verified revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Stable {
    name: String,
    settings: SharedSettings,
    /// The last `spec.ovnRemoteMembers` of its address.
    members: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
enum Phase {
    /// The revision is verified as soon as it is written.
    #[default]
    Applying,
    /// The stable settings stay in effect until there is a baseline.
    Waiting,
    Trying(Attempt),
    Reverting(Attempt, Symptom),
    Verified,
    /// Reverting removed the symptom, which the string describes.
    Failed(String),
    /// The revision may not have caused the symptom, which the string describes.
    Inconclusive(String),
}

/// One attempt to run the requested revision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Attempt {
    /// What worked before the revision was applied.
    baseline: Signals,
    /// See [`Signals::has_lost_users`]. The alias is its name in format 1.
    #[serde(alias = "hasLostWorkloadsOrRole")]
    has_lost_users: bool,
    /// A daemon was restarted for a reason other than a crash.
    has_restarted: bool,
}

/// What has been observed in the current phase. A new agent starts over.
#[derive(Debug, Clone, Default)]
struct Timers {
    /// The total time for which each symptom was present.
    symptoms: BTreeMap<SymptomKind, Duration>,
    last_symptom: Option<Symptom>,
    /// The time since the last symptom.
    symptom_free: Duration,
}

/// The state machine. Its serialized form must be saved before the selected settings are written.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verifier {
    stable: Option<Stable>,
    /// The settings in the spec.
    requested: Option<SharedSettings>,
    /// `spec.ovnRemoteMembers`, which belongs to the address in `requested`.
    members: Option<String>,
    phase: Phase,
    /// When the phase began.
    since: Duration,
    /// The number of inconclusive attempts of the requested revision.
    attempts: u32,
    /// An earlier attempt of the requested revision began with a Southbound connection.
    was_connected: bool,
    #[serde(skip)]
    timers: Timers,
    #[serde(skip)]
    updated_at: Option<Duration>,
    #[serde(skip)]
    last_observation: Observation,
    /// When the node last stopped being steady.
    #[serde(skip)]
    unsteady_at: Option<Duration>,
}

impl Verifier {
    /// The settings that must be in effect. `None` before the first update.
    pub fn settings(&self) -> Option<&SharedSettings> {
        match self.phase {
            Phase::Applying | Phase::Trying(_) | Phase::Verified => self.requested.as_ref(),
            _ => self.stable.as_ref().map(|stable| &stable.settings),
        }
    }

    /// Replaces the settings in `spec` with those that must be in effect, and the Southbound
    /// servers with those of their address.
    pub fn select(&self, spec: &mut OVNChassisNodeSpec) {
        let Some(settings) = self.settings() else {
            return;
        };
        if settings.ovn_remote != spec.settings.ovn_remote {
            let stable = self.stable.as_ref();
            spec.ovn_remote_members = match stable.filter(|stable| stable.settings == *settings) {
                Some(stable) => stable.members.clone(),
                None => self.members.clone(),
            };
        }
        spec.settings = settings.clone();
    }

    /// Whether the requested revision has its final result.
    fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Verified | Phase::Failed(_))
    }

    /// Whether the node may have to be reverted, or is being reverted.
    pub fn is_verifying(&self) -> bool {
        matches!(self.phase, Phase::Trying(_) | Phase::Reverting(..))
    }

    /// Whether the daemons must be probed now, and then every second.
    pub fn needs_probes(&self) -> bool {
        self.is_verifying() || self.phase == Phase::Waiting
    }

    /// Whether a result can change while the observations do not.
    pub fn needs_updates(&self) -> bool {
        !self.is_finished() && self.phase != Phase::Applying
    }

    /// Whether the requested revision has not been tried yet.
    pub fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    /// Whether the revision is about to be written, so that a report would be outdated at once.
    pub fn is_starting(&self, now: Duration) -> bool {
        self.is_waiting() && now.saturating_sub(self.since) < WAIT_REPORT_DELAY
    }

    /// Continues after a reboot, which has reset the uptime and restarted the daemons.
    pub fn resume_after_reboot(&mut self, now: Duration) {
        self.since = now;
        if let Phase::Trying(attempt) = &mut self.phase {
            attempt.has_restarted = true;
        }
    }

    /// Advances the state. `observed` must describe the node under the current [`Self::settings`].
    ///
    /// Returns whether a new phase has begun, which needs a new observation.
    pub fn update(
        &mut self,
        spec: &OVNChassisNodeSpec,
        observed: Observation,
        now: Duration,
    ) -> bool {
        let previous = self.updated_at.replace(now);
        let elapsed = now.saturating_sub(previous.unwrap_or(now));
        if previous.is_none() || elapsed > ATTEMPT_TIMEOUT {
            self.resume(&observed, now);
        }
        if self.last_observation.is_steady() && !observed.is_steady() {
            self.unsteady_at = Some(now);
        }

        self.members.clone_from(&spec.ovn_remote_members);
        if let Some(stable) = &mut self.stable
            && stable.settings.ovn_remote == spec.settings.ovn_remote
        {
            stable.members.clone_from(&spec.ovn_remote_members);
        }

        let next = if self.requested.as_ref() == Some(&spec.settings) {
            self.advance(spec, &observed, elapsed.min(MAX_UPDATE_INTERVAL), now)
        } else {
            Some(self.start_revision(spec))
        };
        let has_changed = next.is_some();
        if let Some(phase) = next {
            self.enter(phase, &observed, now);
        }
        self.last_observation = observed;
        has_changed
    }

    /// Continues an attempt that was not observed for some time.
    fn resume(&mut self, observed: &Observation, now: Duration) {
        // A damaged file may hold any time.
        self.since = self.since.min(now);
        let is_abandoned = now > self.since + ABANDONED_ATTEMPT_TIMEOUT;
        match &mut self.phase {
            Phase::Trying(_) if is_abandoned => self.phase = Phase::Applying,
            Phase::Trying(attempt) | Phase::Reverting(attempt, _) => {
                attempt.has_restarted |= observed.is_restarting;
                self.since = now;
            }
            _ => {}
        }
    }

    fn enter(&mut self, phase: Phase, observed: &Observation, now: Duration) {
        match (&phase, &self.requested) {
            (Phase::Verified, Some(requested)) => {
                let mut settings = requested.clone();
                // A revision without a remote keeps the node's, which a revert has to restore.
                settings.ovn_remote = settings.ovn_remote.or_else(|| observed.remote.clone());
                self.stable = Some(Stable {
                    name: requested.revision(),
                    settings,
                    members: self.members.clone(),
                });
            }
            (Phase::Trying(attempt), _) => self.was_connected = attempt.baseline.is_connected,
            (Phase::Inconclusive(_), _) => self.attempts = self.attempts.saturating_add(1),
            _ => {}
        }
        self.phase = phase;
        self.since = now;
        self.timers = Timers::default();
    }

    /// Returns the first phase of a new revision.
    fn start_revision(&mut self, spec: &OVNChassisNodeSpec) -> Phase {
        self.requested = Some(spec.settings.clone());
        self.attempts = 0;
        self.was_connected = false;

        let name = spec.settings.revision();
        let can_revert = self
            .stable
            .as_ref()
            .is_some_and(|stable| stable.name != name);
        match &self.phase {
            _ if spec.skip_verification || !can_revert => Phase::Applying,
            // The current state may be the result of the previous revision.
            Phase::Trying(attempt) | Phase::Reverting(attempt, _) => Phase::Trying(attempt.clone()),
            _ => Phase::Waiting,
        }
    }

    /// Returns the next phase of the same revision, if the current one has ended.
    fn advance(
        &mut self,
        spec: &OVNChassisNodeSpec,
        observed: &Observation,
        elapsed: Duration,
        now: Duration,
    ) -> Option<Phase> {
        if let Phase::Trying(attempt) | Phase::Reverting(attempt, _) = &mut self.phase {
            let signals = &observed.signals;
            let previous = &self.last_observation.signals;
            let has_lost_users =
                attempt.baseline.has_lost_users(signals) || previous.has_lost_users(signals);
            attempt.has_lost_users |= signals.is_ovs_running && has_lost_users;
            attempt.has_restarted |= observed.is_stopping;
        }

        let age = now.saturating_sub(self.since);
        match self.phase.clone() {
            Phase::Verified => None,
            Phase::Applying => (observed.progress == Progress::Written).then_some(Phase::Verified),
            _ if spec.skip_verification => Some(Phase::Applying),
            Phase::Waiting => self.take_baseline(observed, age, now),
            Phase::Trying(attempt) => self.check_attempt(attempt, observed, elapsed, age),
            Phase::Reverting(attempt, cause) => {
                self.check_revert(&attempt, cause, observed, elapsed, age)
            }
            Phase::Failed(_) => None,
            Phase::Inconclusive(_) => {
                // Without Open vSwitch there is no baseline, and the revision would pass unchecked.
                let is_due = age >= self.retry_delay();
                let can_verify = observed.signals.is_ovs_running || !self.was_connected;
                (is_due && can_verify).then_some(Phase::Waiting)
            }
        }
    }

    /// Starts the attempt once the node is steady, or after [`BASELINE_TIMEOUT`].
    fn take_baseline(&self, observed: &Observation, age: Duration, now: Duration) -> Option<Phase> {
        let is_transient = self
            .unsteady_at
            .is_some_and(|at| now < at + TRANSIENT_FAULT_PERIOD);
        let mut baseline = observed.signals.clone();
        // A new remote may be the fix for the lost connection, so it is tried without delay.
        let replaces_remote = is_transient && self.changes_remote();
        baseline.is_connected |=
            baseline.is_controller_running && (replaces_remote || self.was_connected);

        let is_complete = baseline.is_ovs_running && baseline.is_connected;
        let may_improve = observed.is_restarting || (is_transient && !is_complete);
        if age < BASELINE_TIMEOUT && (may_improve || !observed.is_fresh) {
            return None;
        }
        if matches!(observed.progress, Progress::Rejected(_)) {
            // There are no working settings to return to.
            return Some(Phase::Applying);
        }
        Some(Phase::Trying(Attempt {
            baseline,
            ..Attempt::default()
        }))
    }

    /// Returns the next phase once the revision has passed or failed. `elapsed` is the time since
    /// the last update, and `age` the time since the phase began.
    fn check_attempt(
        &mut self,
        attempt: Attempt,
        observed: &Observation,
        elapsed: Duration,
        age: Duration,
    ) -> Option<Phase> {
        let is_written = observed.progress == Progress::Written;
        if is_written && !attempt.baseline.may_forward() {
            return Some(Phase::Verified);
        }

        let mut symptoms = find_symptoms(&attempt, observed);
        symptoms.retain(|symptom| !self.is_explained(symptom.kind, &attempt, &observed.signals));
        if symptoms.is_empty() && is_written && !observed.is_restarting {
            self.timers.symptom_free += elapsed;
            return (self.timers.symptom_free >= VERIFICATION_PERIOD.get())
                .then_some(Phase::Verified);
        }

        self.timers.symptom_free = Duration::ZERO;
        for symptom in symptoms {
            let total = self.timers.symptoms.entry(symptom.kind).or_default();
            *total += elapsed;
            if *total >= tolerance(symptom.kind, attempt.has_restarted) {
                return Some(Phase::Reverting(attempt, symptom));
            }
            self.timers.last_symptom = Some(symptom);
        }

        if age < ATTEMPT_TIMEOUT {
            return None;
        }
        if !attempt.baseline.may_forward() {
            return Some(Phase::Applying);
        }
        Some(match self.timers.last_symptom.take() {
            Some(symptom) => Phase::Reverting(attempt, symptom),
            None => Phase::Inconclusive("the node did not reach a steady state".to_owned()),
        })
    }

    /// Whether the removal of a workload or of the gateway role explains the symptom. If not, the
    /// revision is reverted to find out.
    fn is_explained(&self, kind: SymptomKind, attempt: &Attempt, signals: &Signals) -> bool {
        let (Some(stable), Some(requested)) = (&self.stable, &self.requested) else {
            return false;
        };
        let may_have_caused = may_cause(kind, &stable.settings, requested);
        attempt.has_lost_users && signals.is_explained_by_lost_users(kind, may_have_caused)
    }

    /// Returns the result of a revert: the revision has failed only if reverting removed `cause`.
    fn check_revert(
        &mut self,
        attempt: &Attempt,
        cause: Symptom,
        observed: &Observation,
        elapsed: Duration,
        age: Duration,
    ) -> Option<Phase> {
        let symptoms = find_symptoms(attempt, observed);
        // A more fundamental symptom may hide the cause.
        let may_be_hidden = symptoms
            .iter()
            .any(|symptom| symptom.kind <= SymptomKind::ControllerDown);
        let persists = may_be_hidden || !cause.is_resolved(&symptoms, &observed.signals);
        if persists || observed.is_restarting || observed.progress != Progress::Written {
            self.timers.symptom_free = Duration::ZERO;
            let timeout = match cause.kind {
                SymptomKind::OvsDown | SymptomKind::ControllerDown => DAEMON_RECOVERY_TIMEOUT,
                _ => RECOVERY_TIMEOUT,
            };
            let message = format!("{}, and reverting did not help", cause.message);
            return (age >= timeout).then_some(Phase::Inconclusive(message));
        }

        self.timers.symptom_free += elapsed;
        if self.timers.symptom_free < RECOVERY_PERIOD {
            return None;
        }
        // An outage of the database may have ended by itself. A second attempt drops no traffic.
        if cause.kind == SymptomKind::Disconnected && !self.changes_remote() && self.attempts == 0 {
            let message = format!("{}, possibly for another reason", cause.message);
            return Some(Phase::Inconclusive(message));
        }
        Some(Phase::Failed(cause.message))
    }

    fn changes_remote(&self) -> bool {
        let stable = self.stable.as_ref().map(|stable| &stable.settings);
        let old = stable.and_then(|settings| settings.ovn_remote.as_ref());
        let new = self.requested.as_ref().and_then(|s| s.ovn_remote.as_ref());
        new.is_some() && new != old
    }

    fn retry_delay(&self) -> Duration {
        let factor = 2_u32.saturating_pow(self.attempts.saturating_sub(1));
        (MIN_RETRY_DELAY * factor).min(MAX_RETRY_DELAY)
    }

    /// Describes the change and the symptom while the requested revision is reverted.
    pub fn describe_revert(&self) -> Option<String> {
        let (Phase::Reverting(_, Symptom { message, .. })
        | Phase::Failed(message)
        | Phase::Inconclusive(message)) = &self.phase
        else {
            return None;
        };
        let changes = format_changes(&self.stable.as_ref()?.settings, self.requested.as_ref()?);
        Some(format!("{message}; reverted this change: {changes}"))
    }

    /// Returns `status.revision`, or `None` until the agent manages the node.
    pub fn status(&self) -> Option<RevisionStatus> {
        let mut message = self.describe_revert();
        let state = match (&self.phase, &self.last_observation.progress) {
            (Phase::Applying, Progress::Rejected(error)) => {
                message = Some(error.clone());
                RevisionState::Inconclusive
            }
            (Phase::Applying, _) if self.stable.is_none() => return None,
            (Phase::Verified, _) => RevisionState::Verified,
            (Phase::Failed(_), _) => RevisionState::Failed,
            (Phase::Inconclusive(_), _) => RevisionState::Inconclusive,
            _ => RevisionState::Verifying,
        };
        Some(RevisionStatus {
            name: self.requested.as_ref()?.revision(),
            state,
            message,
        })
    }
}

/// How long a symptom may last in total during one attempt. It is short where packets are
/// being lost, and long where the existing flows keep forwarding.
fn tolerance(kind: SymptomKind, has_restarted: bool) -> Duration {
    use SymptomKind::*;

    Duration::from_secs(match kind {
        OvsDown | ControllerDown if has_restarted => 60,
        // `ovn-controller` does not respond during a full recompute.
        ControllerDown => 30,
        // A Raft leader election, and the reconnect backoff of `ovn-controller`.
        Disconnected => 15,
        // The host may be about to release an interface, or to put an address on a new bridge.
        NotApplied | Fault => 12,
        // Link negotiation, and the delay with which the recovery of an uplink is reported.
        UplinkLost => 12,
        // The reconnect backoff of `ovn-controller`.
        OpenFlowDisconnected => 10,
        // The peers have to learn a new tunnel address.
        OvsDown | TunnelsLost => 10,
        // The CMS may release a port before it unplugs the interface.
        BindingLost => 10,
        FlowsLost | PatchPortLost => 6,
    })
}

fn find_symptoms(attempt: &Attempt, observed: &Observation) -> Vec<Symptom> {
    let baseline = &attempt.baseline;
    let mut symptoms = Vec::new();
    if let Progress::Rejected(error) = &observed.progress {
        let message = format!("the settings cannot be applied ({error})");
        symptoms.push(Symptom::new(SymptomKind::NotApplied, message));
    }
    if !baseline.may_forward() {
        return symptoms;
    }

    symptoms.extend(baseline.find_stopped_daemon(&observed.signals));
    // If the revision has crashed `ovn-controller`, the new process may never finish starting.
    let are_losses_expected =
        observed.is_ovs_restarting || (observed.is_restarting && attempt.has_restarted);
    if observed.signals.is_ovs_running && !are_losses_expected {
        symptoms.extend(baseline.find_losses(&observed.signals));
    }
    symptoms
}

#[cfg(test)]
mod tests;
