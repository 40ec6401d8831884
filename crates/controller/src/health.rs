//! Assesses whether a node forwards packets, and whether it is in sync with the Southbound
//! database. Nothing else in the controller or the CLI reads the health conditions. Pure.
//!
//! The two are independent. A gateway with a hung ovn-controller forwards packets but is out of
//! sync: if its ports move, two gateways answer for one address. A compute node whose daemons are
//! restarting is out of sync too, and keeps sending to the previous gateway.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use ovn_chassis_api::conditions::node::{
    CONTROLLER_READY, HEALTH, OVS_READY, TUNNELS_READY, UPLINKS_READY, VERSIONS_COMPATIBLE,
};
use ovn_chassis_api::conditions::reported_age;
use ovn_chassis_api::hash::hash8;
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{OVNChassisNode, OVNChassisNodeSpec, PlannedRestart, ProbeStatus};
use ovn_chassis_runtime::k8s::pods::{self, PodView};
use ovn_chassis_runtime::ops::PolicyTimer;

/// How long the failure of a daemon counts as a restart. The agent waits up to a minute for the
/// flows, and an ovn-controller that computes them does not respond.
pub const RESTART_GRACE_PERIOD: PolicyTimer =
    PolicyTimer::new("RESTART_GRACE_PERIOD", Duration::from_secs(90));
/// How long a daemon may be unready before another new pod is tried. This is shorter than the
/// minute that the agent waits for flows, so that a new ovn-controller can still help.
pub const UNHEALTHY_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// Limit for a message that is copied from an agent's report.
const MAX_CAUSE_BYTES: usize = 1024;

const NOT_REPORTED: &str = "not reported yet";
const UNREACHABLE: &str = "its agent has stopped reporting: check that the node runs and reaches the \
    API server";

/// What is known about a node.
#[derive(Clone, Copy)]
pub struct Evidence<'a> {
    pub chassis_node: &'a OVNChassisNode,
    pub is_node_deleted: bool,
    /// The pods of its daemons and its agent. `None` if they cannot be read.
    pub pods: Option<&'a [PodView]>,
    /// When the Southbound database became readable. No daemon can be ready without it, so the
    /// duration of a daemon's failure is counted from this time at the earliest.
    pub southbound_since: Option<Timestamp>,
    pub now: Timestamp,
}

/// The answer to a question about a node. The texts give the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Yes,
    No(String),
    Unknown(String),
}

impl Answer {
    pub fn is_yes(&self) -> bool {
        *self == Self::Yes
    }

    pub fn is_no(&self) -> bool {
        matches!(self, Self::No(_))
    }

    /// Returns `None` for [`Self::Yes`].
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Yes => None,
            Self::No(cause) | Self::Unknown(cause) => Some(cause),
        }
    }
}

/// The state of Open vSwitch or of ovn-controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DaemonState {
    Ready,
    #[default]
    NotReady,
    /// Not ready for [`UNHEALTHY_GRACE_PERIOD`]. Only another new pod may fix it.
    Unhealthy,
}

/// A health condition that is not True. A failed probe counts as a failure of `UplinksReady`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// One of [`HEALTH`].
    pub type_: &'static str,
    pub message: String,
    /// How long the agent has been reporting it.
    pub age: Duration,
}

/// What the kubelet is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopKind {
    /// A pod that was deleted.
    Pod,
    /// Containers of a pod that stays, for example after a failed liveness probe.
    Container,
}

/// The result of [`assess`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    /// Whether the datapath has its flows and the tunnels work. The flows that the kernel keeps
    /// during a restart count. It does not cover `failed_networks`.
    pub forwards: Answer,
    /// The mapped physical networks on which it does not forward.
    pub failed_networks: BTreeSet<String>,
    /// Whether a change in the Southbound database reaches the datapath now.
    pub in_sync: Answer,
    /// The node is out of sync for a reason that ends within [`RESTART_GRACE_PERIOD`].
    pub is_restarting: bool,
    /// The node is a gateway whose daemons run, and have no failure other than that they do not
    /// respond. The other gateways have not lost their BFD sessions with it.
    pub is_busy: bool,
    /// Set while a preStop hook has its gateway ports moved, and is about to stop its switch.
    pub stop: Option<StopKind>,
    /// How much longer a preStop hook can wait, if one is waiting.
    pub time_until_stop: Option<Duration>,
    /// The node is out of sync because of `ovn-match-northd-version`.
    pub is_paused: bool,
    /// ovs-vswitchd has run on the node since it joined.
    pub has_run: bool,
    /// Its agent reports that ovs-vswitchd has yet to run. If its chassis is registered
    /// nevertheless, that is the work of a previous installation, which cannot be assessed.
    pub is_new: bool,
    /// Set if the Node is deleted, its agent is unreachable, or the agent's pod is not ready.
    pub absence: Option<String>,
    pub ovs: DaemonState,
    pub controller: DaemonState,
    /// The failures in the last report, starting with the most fundamental one.
    pub faults: Vec<Fault>,
}

impl Assessment {
    /// Whether the node is busy, and has not been for too long.
    pub fn is_computing(&self) -> bool {
        self.is_busy && self.is_restarting
    }

    /// Whether the node is in sync, or will be once its daemons have done their current work.
    pub fn follows_southbound(&self) -> bool {
        self.in_sync.is_yes() || self.is_computing()
    }

    /// Whether the agent is present and reports no failure.
    pub fn is_healthy(&self) -> bool {
        self.absence.is_none() && self.faults.is_empty()
    }

    /// Whether the agent's report can be trusted to be up to date.
    pub fn is_current(&self) -> bool {
        !matches!(self.in_sync, Answer::Unknown(_))
    }

    /// Whether the node forwards packets and is in sync, regardless of `failed_networks`.
    pub fn works(&self) -> bool {
        self.forwards.is_yes() && self.in_sync.is_yes()
    }

    /// Why the node is out of sync, or may be. `None` if it is only restarting or new.
    pub fn lasting_cause(&self) -> Option<&str> {
        let is_lasting = !self.is_restarting && !self.is_new;
        self.in_sync.cause().filter(|_| is_lasting)
    }

    /// Describes why the node does not forward on every network, or is out of sync.
    pub fn problem(&self) -> Option<&str> {
        let cause = self.forwards.cause().or(self.uplink_failure());
        cause.or(self.in_sync.cause())
    }

    /// Describes the cause of `failed_networks`, if there are any.
    pub fn uplink_failure(&self) -> Option<&str> {
        self.failed_networks.first()?;
        let fault = self.fault(UPLINKS_READY);
        Some(fault.map_or("an uplink is down", |fault| &fault.message))
    }

    /// The failure of the condition of this type.
    pub fn fault(&self, type_: &str) -> Option<&Fault> {
        self.faults.iter().find(|fault| fault.type_ == type_)
    }

    /// Names the failures as in `spec.updates.pods.priorFailures`.
    pub fn list_failures(&self) -> Vec<String> {
        let types = self.faults.iter().map(|fault| fault.type_.to_owned());
        let networks = self.failed_networks.iter();
        let networks = networks.map(|network| format!("{UPLINKS_READY}/{network}"));
        types.chain(networks).collect()
    }
}

/// Assesses a node.
pub fn assess(evidence: Evidence<'_>) -> Assessment {
    let node = evidence.chassis_node;
    let pods = evidence.pods.map(|pods| pods::in_service(node, pods));
    let evidence = Evidence {
        pods: pods.as_deref(),
        ..evidence
    };

    let tunnels = node.condition(TUNNELS_READY);
    let ovs = evidence.daemon_state(OVS_READY);
    let has_run =
        ovs == DaemonState::Ready || tunnels.is_some_and(|c| !NodeReason::NotObserved.matches(c));

    let unreachable = evidence.find_unreachable_cause();
    let unready_pod = evidence
        .pods
        .and_then(|pods| pods::unreachable_agent(node, pods, evidence.now));
    // Heartbeats show that the report is current even while the agent's pod is not ready. The
    // reported failure may be the very reason why it is not.
    let has_heartbeats = node.lifecycle().placement.has_gateway_rows && has_run;
    let unknown_cause = unreachable.or(unready_pod.as_deref().filter(|_| !has_heartbeats));
    let unknown_cause = unknown_cause.or((!has_run).then_some("ovs-vswitchd has not run yet"));
    let absence = unreachable.map(str::to_owned).or(unready_pod.clone());

    let mut assessment = Assessment {
        forwards: Answer::Yes,
        failed_networks: find_failed_networks(node),
        in_sync: Answer::Yes,
        is_restarting: false,
        is_busy: false,
        stop: None,
        time_until_stop: None,
        is_paused: false,
        has_run,
        is_new: !has_run && tunnels.is_some() && absence.is_none(),
        absence,
        ovs,
        controller: evidence.daemon_state(CONTROLLER_READY),
        faults: evidence.list_faults(),
    };
    if let Some(unknown_cause) = unknown_cause {
        assessment.forwards = Answer::Unknown(unknown_cause.to_owned());
        assessment.in_sync = Answer::Unknown(unknown_cause.to_owned());
        assessment.is_restarting = has_run && unreachable.is_none() && evidence.has_starting_pod();
        return assessment;
    }

    assessment.forwards = evidence.forwards();
    assessment.is_busy = evidence.is_busy();
    assessment.stop = evidence.find_stop();
    assessment.time_until_stop = evidence.find_time_until_stop();
    let pause = node.condition(VERSIONS_COMPATIBLE);
    let pause = pause.filter(|condition| NodeReason::NorthdVersionMismatch.matches(condition));
    assessment.is_paused = pause.is_some();
    if let Some(lasting) = pause.or_else(|| evidence.find_lasting_failure()) {
        assessment.in_sync = Answer::No(quote(lasting));
    } else if let Some(restart) = evidence.find_restart() {
        assessment.in_sync = Answer::No(restart);
        assessment.is_restarting = true;
    }
    assessment
}

impl<'a> Evidence<'a> {
    fn pods(&self) -> &'a [PodView] {
        self.pods.unwrap_or_default()
    }

    fn find_unreachable_cause(&self) -> Option<&'static str> {
        if self.is_node_deleted {
            return Some("the Node is deleted");
        }
        let missed = self.chassis_node.lifecycle().placement.missed_heartbeat;
        (missed == Some(self.chassis_node.heartbeat())).then_some(UNREACHABLE)
    }

    fn failure(&self, type_: &str) -> Option<&'a Condition> {
        let condition = self.chassis_node.condition(type_);
        condition.filter(|condition| condition.status != "True")
    }

    /// The failures that keep changes from reaching the datapath. A broken interface does not, nor
    /// does a regression.
    fn daemon_failures(&self) -> impl Iterator<Item = &'a Condition> {
        let failures = [self.failure(OVS_READY), self.failure(CONTROLLER_READY)];
        let failures = failures.into_iter().flatten();
        failures.filter(|failure| {
            !NodeReason::InterfaceError.matches(failure) && !NodeReason::Regression.matches(failure)
        })
    }

    fn age(&self, since: Timestamp) -> Duration {
        reported_age(since, self.now).unsigned_abs()
    }

    /// Whether the failure of a daemon has lasted this long while the Southbound database was up.
    fn has_lasted(&self, failure: &Condition, period: Duration) -> bool {
        let since = failure.last_transition_time.0;
        self.southbound_since
            .is_some_and(|southbound_since| self.age(since.max(southbound_since)) >= period)
    }

    /// Whether the failure of a daemon can no longer be explained by a restart.
    fn is_lasting(&self, failure: &Condition) -> bool {
        let period = RESTART_GRACE_PERIOD.get();
        match NodeReason::of(failure) {
            Some(
                NodeReason::FlowRestoreOverdue
                | NodeReason::FlowsOverdue
                | NodeReason::InterfaceError,
            ) => true,
            // An outage of the Southbound database does not cause this.
            Some(NodeReason::NotRunning | NodeReason::NotResponding) => {
                self.age(failure.last_transition_time.0) >= period
            }
            _ => self.has_lasted(failure, period),
        }
    }

    fn daemon_state(&self, type_: &str) -> DaemonState {
        let Some(condition) = self.chassis_node.condition(type_) else {
            return DaemonState::NotReady;
        };
        let is_overdue =
            NodeReason::FlowRestoreOverdue.matches(condition) && self.southbound_since.is_some();
        if condition.status == "True" {
            DaemonState::Ready
        } else if is_overdue || self.has_lasted(condition, UNHEALTHY_GRACE_PERIOD) {
            DaemonState::Unhealthy
        } else {
            DaemonState::NotReady
        }
    }

    fn list_faults(&self) -> Vec<Fault> {
        let faults = HEALTH.into_iter().filter_map(|type_| {
            let (message, age) = match self.chassis_node.condition(type_) {
                Some(condition) if condition.status == "True" => {
                    let probe = failed_probes(self.chassis_node).next();
                    let failure = probe.filter(|_| type_ == UPLINKS_READY)?.describe_failure();
                    (
                        format!("{failure}, but answers other gateways"),
                        Duration::ZERO,
                    )
                }
                Some(condition) => (quote(condition), self.age(condition.last_transition_time.0)),
                None if is_daemon(type_) => (NOT_REPORTED.to_owned(), Duration::ZERO),
                None => return None,
            };
            Some(Fault {
                type_,
                message,
                age,
            })
        });
        faults.collect()
    }

    fn forwards(&self) -> Answer {
        if let Some(failure) = self.failure(TUNNELS_READY) {
            return Answer::No(quote(failure));
        }
        if let Some(failure) = self.failure(OVS_READY)
            && self.is_lasting(failure)
        {
            return match NodeReason::of(failure) {
                Some(NodeReason::FlowRestoreOverdue | NodeReason::NotRunning) => {
                    Answer::No(quote(failure))
                }
                Some(NodeReason::NotResponding) if !self.is_seen_by_peers() => {
                    Answer::No(quote(failure))
                }
                // ovs-vswitchd keeps forwarding while its main thread is busy, without its
                // database, or with a broken bridge.
                _ => Answer::Unknown(quote(failure)),
            };
        }
        if let Some(failure) = self.failure(CONTROLLER_READY)
            && NodeReason::Regression.matches(failure)
        {
            return Answer::Unknown(quote(failure));
        }
        match self.chassis_node.condition(TUNNELS_READY) {
            Some(tunnels) if NodeReason::BFDSessionsLost.matches(tunnels) => {
                Answer::Unknown(quote(tunnels))
            }
            _ => Answer::Yes,
        }
    }

    /// Whether other gateways still have BFD sessions with the node. This is checked only for
    /// gateways.
    fn is_seen_by_peers(&self) -> bool {
        let placement = &self.chassis_node.lifecycle().placement;
        placement.has_gateway_rows && !placement.lost_bfd
    }

    fn is_busy(&self) -> bool {
        let is_slow = |failure| NodeReason::NotResponding.matches(failure);
        self.is_seen_by_peers()
            && self.daemon_failures().next().is_some()
            && self.daemon_failures().all(is_slow)
    }

    fn find_lasting_failure(&self) -> Option<&'a Condition> {
        self.daemon_failures()
            .find(|failure| self.is_lasting(failure))
    }

    fn find_stop(&self) -> Option<StopKind> {
        let request = self.chassis_node.stop_request();
        request.filter(|request| request.moves_ports())?;
        match self.pods().iter().any(|pod| pod.terminating) {
            true => Some(StopKind::Pod),
            false => Some(StopKind::Container),
        }
    }

    /// The kubelet kills a hook that outlasts the grace period of its pod.
    fn find_time_until_stop(&self) -> Option<Duration> {
        let request = self.chassis_node.stop_request();
        let seconds = request.filter(|_| self.is_stop_delayed())?.seconds_left;
        let of_hook = seconds.map(|seconds| SignedDuration::from_secs(seconds.into()));
        let deadlines = self.pods().iter().filter_map(|pod| pod.stop_by);
        let of_pods = deadlines.map(|deadline| deadline.duration_since(self.now));
        Some(of_pods.chain(of_hook).min()?.try_into().unwrap_or_default())
    }

    /// Whether the preStop hooks keep the daemons running, whatever the state of their pods.
    fn is_stop_delayed(&self) -> bool {
        let response = self.chassis_node.stop_response();
        self.chassis_node.stop_request().is_some() && response.is_none_or(|r| !r.allowed)
    }

    /// Describes a planned or unplanned restart that is in progress.
    fn find_restart(&self) -> Option<String> {
        if let Some(failure) = self.daemon_failures().next() {
            return Some(quote(failure));
        }
        let has_restart = pods::are_restarting(self.pods(), self.now) || self.has_starting_pod();
        if has_restart && !self.is_stop_delayed() {
            return Some("its pods are restarting".to_owned());
        }
        self.has_planned_restart()
            .then(|| "the operator is restarting it".to_owned())
    }

    /// Whether a pod without a predecessor is not ready yet. On a slow node, that takes longer
    /// than its agent's last report is trusted.
    fn has_starting_pod(&self) -> bool {
        let is_recent = |created| self.age(created) < RESTART_GRACE_PERIOD.get();
        self.pods().iter().any(|pod| {
            let is_first = pods::older_than(self.pods(), pod).next().is_none();
            !pod.ready && is_first && pod.created.is_some_and(is_recent)
        })
    }

    /// Whether the node has recently got pods or settings, and has not reported the result.
    fn has_planned_restart(&self) -> bool {
        match self.chassis_node.planned_restart() {
            Some(PlannedRestart::Running(since)) => self.age(since) < RESTART_GRACE_PERIOD.get(),
            _ => false,
        }
    }
}

/// Whether the agent reports that `ovs-vswitchd` does not answer on its control socket.
pub fn has_unresponsive_switch(node: &OVNChassisNode) -> bool {
    let condition = node.condition(OVS_READY);
    condition.is_some_and(|condition| NodeReason::NotResponding.matches(condition))
}

/// Whether the condition of this type is about Open vSwitch or ovn-controller.
pub fn is_daemon(type_: &str) -> bool {
    [OVS_READY, CONTROLLER_READY].contains(&type_)
}

fn quote(condition: &Condition) -> String {
    truncate_text(&condition.message, MAX_CAUSE_BYTES)
}

/// Returns the probes that get no answer on the node, but do on another gateway.
fn failed_probes(node: &OVNChassisNode) -> impl Iterator<Item = &ProbeStatus> {
    let probes = node.probes().iter();
    probes.filter(|probe| node.probe_failure(&probe.network).is_some())
}

fn find_failed_networks(node: &OVNChassisNode) -> BTreeSet<String> {
    let unanswered = failed_probes(node).map(|probe| &probe.network);
    let failed = node.failed_networks().iter().chain(unanswered);
    failed.cloned().collect()
}

/// Whether the node is healthy with the current settings, and has not reverted them.
pub fn is_ready(node: &OVNChassisNode, health: &Assessment) -> bool {
    node.has_current_settings() && !node.has_reverted_settings() && health.is_healthy()
}

/// Returns a hash that changes whenever the node's report does, and with each new or unreachable
/// agent.
pub fn hash(node: &OVNChassisNode) -> String {
    let missed_heartbeat = node.lifecycle().placement.missed_heartbeat;
    let mut text = format!("{:?} {missed_heartbeat:?}", node.reported_by());
    for type_ in HEALTH.into_iter().chain([VERSIONS_COMPATIBLE]) {
        if let Some(condition) = node.condition(type_) {
            let time = condition.last_transition_time.0;
            text += &format!(" {type_} {} {time}", condition.status);
        }
    }
    hash8(&text)
}

/// Whether two versions of a node have the same report, as far as [`assess`] reads it.
pub fn has_same_report(old: &OVNChassisNode, new: &OVNChassisNode) -> bool {
    fn summarize<'a>(node: &'a OVNChassisNode, type_: &str) -> Option<[&'a String; 3]> {
        let condition = node.condition(type_)?;
        Some([&condition.status, &condition.reason, &condition.message])
    }
    let mut types = HEALTH.into_iter().chain([VERSIONS_COMPATIBLE]);
    types.all(|type_| summarize(old, type_) == summarize(new, type_))
        && old.failed_networks() == new.failed_networks()
        && old.probes() == new.probes()
        && old.stop_request() == new.stop_request()
}

/// Returns what a node that is not a gateway yet has to wait for, if its declared uplinks are not
/// known to be up.
///
/// `desired` is the spec that is about to be written, and `is_applied` tells whether the agent's
/// report is about the stored one.
pub fn awaited_uplinks(
    node: &OVNChassisNode,
    desired: &OVNChassisNodeSpec,
    is_applied: bool,
) -> Option<String> {
    // Withdrawing the flag would make the CMS delete the node's gateway rows.
    if node.spec.gateway_flag.is_set() || node.has_gateway_flag() {
        return None;
    }

    let uplinks = node.condition(UPLINKS_READY);
    if let Ok(declared) = desired.declared_uplinks() {
        let is_current = is_applied
            && node.spec.settings.bridge_mappings == desired.settings.bridge_mappings
            && node.spec.uplink_overrides == desired.uplink_overrides;
        let are_all_up = uplinks.is_some_and(|condition| NodeReason::UplinksUp.matches(condition));
        let failed = find_failed_networks(node);
        let only_others_failed =
            !failed.is_empty() && declared.keys().all(|network| !failed.contains(*network));
        if declared.is_empty() || (is_current && (are_all_up || only_others_failed)) {
            return None;
        }
    }

    Some(match uplinks {
        Some(condition) if condition.status != "True" => quote(condition),
        _ => "the agent has not reported them as up".to_owned(),
    })
}

#[cfg(test)]
mod tests;
