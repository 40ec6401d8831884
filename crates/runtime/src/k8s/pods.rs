//! Pure functions that interpret the pods of the daemons and of the agent.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, ContainerStateTerminated, ContainerStatus, Pod, PodCondition, PodSpec,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{Resource, ResourceExt};
use ovn_chassis_api::names::{
    COMPONENT_LABEL, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, DEFAULT_CONTAINER_ANNOTATION,
    VERSION_CONTAINER,
};
use ovn_chassis_api::versions::parse_version_output;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};

/// A field selector that excludes mirror pods. A kubelet can create any number of them, with any
/// labels and in any namespace, but they are the only pods without a ServiceAccount.
pub const NO_MIRROR_PODS: &str = "spec.serviceAccountName!=";

/// How long a pod may be unready before its agent counts as unreachable. Daemon restarts fit into
/// this period, and the agent reports those in more detail.
const UNREADY_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(30);
/// The grace period if an unready container is running. A restarted kubelet reports containers as
/// unready until their next probe, which can take a minute.
const PROBE_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(75);
/// A container that fails within this many seconds of starting is expected to fail again.
const CRASH_LOOP_THRESHOLD_SECONDS: i64 = 60;

/// The fields of a DaemonSet pod that matter for the health of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodView {
    pub uid: String,
    /// The component of one of our DaemonSets. For any other pod, the UID of its owner.
    pub component: String,
    /// All containers are running, so the image has been pulled. A waiting replacement pod counts
    /// as running.
    pub running: bool,
    pub ready: bool,
    /// Set if it is not ready.
    pub unready: Option<Unready>,
    /// The pod has a deletion timestamp.
    pub terminating: bool,
    /// When its daemons have to begin their stop, if it is terminating.
    pub stop_by: Option<Timestamp>,
    pub created: Option<Timestamp>,
    /// See [`is_replacement`].
    pub replacement: bool,
}

impl PodView {
    pub fn from_pod(pod: &Pod) -> Self {
        let owner = pod.owner_references().first();
        let component = match owner {
            Some(owner) if !is_daemon_pod(pod) => owner.uid.clone(),
            _ => label(pod, COMPONENT_LABEL).to_owned(),
        };
        Self {
            uid: pod.uid().unwrap_or_default(),
            component,
            running: all_containers_running(pod),
            ready: is_ready(pod),
            unready: Unready::from_pod(pod),
            terminating: is_terminating(pod),
            stop_by: find_stop_deadline(pod),
            created: pod.metadata.creation_timestamp.as_ref().map(|time| time.0),
            replacement: is_replacement(pod),
        }
    }

    /// Whether the pod belongs to the OVS DaemonSet.
    pub fn is_ovs(&self) -> bool {
        self.component == COMPONENT_OVS
    }
}

/// The deletion timestamp is the end of the grace period. A sixth of that is left for the stop
/// itself, as with the default timeouts.
fn find_stop_deadline(pod: &Pod) -> Option<Timestamp> {
    let end = pod.metadata.deletion_timestamp.as_ref()?.0;
    let grace_period = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds?);
    end.checked_sub(grace_period / 6).ok()
}

/// Whether a pod with our name label belongs to one of the two DaemonSets.
pub fn is_daemon_pod(pod: &Pod) -> bool {
    [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER].contains(&label(pod, COMPONENT_LABEL))
}

/// Whether a rollout has created the pod beside the old one, and its DaemonSet does not own it yet.
pub fn is_replacement(pod: &Pod) -> bool {
    let mut owners = pod.owner_references().iter();
    owners.any(|owner| owner.kind == OVNChassis::kind(&()))
}

/// Whether a scheduling gate keeps the pod from being bound to its node.
pub fn is_gated(pod: &Pod) -> bool {
    let gates = pod.spec.iter().flat_map(|spec| &spec.scheduling_gates);
    gates.flatten().next().is_some()
}

/// Drops everything from the spec except the target node, the gates and the container images.
pub fn trim(pod: &mut Pod) {
    let PodSpec {
        affinity,
        containers,
        node_name,
        scheduling_gates,
        ..
    } = pod.spec.take().unwrap_or_default();
    let containers = containers
        .into_iter()
        .map(|c| Container {
            name: c.name,
            image: c.image,
            ..Container::default()
        })
        .collect();
    pod.spec = Some(PodSpec {
        affinity: affinity.filter(|_| node_name.is_none()),
        containers,
        node_name,
        scheduling_gates,
        ..PodSpec::default()
    });
}

/// Returns the names of the pod's containers, without its init containers.
pub fn container_names(pod: &Pod) -> impl Iterator<Item = &str> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    containers.map(|container| container.name.as_str())
}

/// Returns the node that the pod is bound to.
pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// Returns the node that the pod is bound to, or that its DaemonSet created it for.
pub fn target_node(pod: &Pod) -> Option<&str> {
    if let Some(name) = node_name(pod) {
        return Some(name);
    }
    // The DaemonSet controller adds a node affinity for the field `metadata.name`.
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?;
    let required = affinity
        .node_affinity
        .as_ref()?
        .required_during_scheduling_ignored_during_execution
        .as_ref()?;
    let fields = required
        .node_selector_terms
        .first()?
        .match_fields
        .as_ref()?;
    fields.first()?.values.as_ref()?.first().map(String::as_str)
}

/// Returns the image of the ready pods if they all run the same one.
pub fn common_image<'a>(pods: impl Iterator<Item = &'a Pod>) -> Option<String> {
    let ready = pods.filter(|pod| is_ready(pod) && !is_terminating(pod) && !is_replacement(pod));
    let mut images = ready.filter_map(|pod| main_container(pod)?.image.as_ref());
    let first = images.next()?;
    images.all(|image| image == first).then(|| first.clone())
}

/// The container that kubectl selects by default.
fn main_container(pod: &Pod) -> Option<&Container> {
    let containers = &pod.spec.as_ref()?.containers;
    let name = pod.annotations().get(DEFAULT_CONTAINER_ANNOTATION);
    containers
        .iter()
        .find(|container| Some(&container.name) == name)
        .or(containers.first())
}

/// Returns the OVN version of the pod's image, once its [`VERSION_CONTAINER`] has run.
pub fn ovn_version(pod: &Pod) -> Option<&str> {
    let statuses = pod.status.as_ref()?.init_container_statuses.as_ref()?;
    let status = statuses.iter().find(|c| c.name == VERSION_CONTAINER)?;
    let terminated = status.state.as_ref()?.terminated.as_ref()?;
    parse_version_output(terminated.message.as_ref()?)
}

fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == type_)
}

/// Whether the pod's `Ready` condition is true.
pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

/// Returns the value of a label, or an empty string.
fn label<'a>(pod: &'a Pod, key: &str) -> &'a str {
    pod.labels().get(key).map_or("", String::as_str)
}

/// Whether the pod has a deletion timestamp.
pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten())
}

/// Includes those of the init containers, and therefore of the sidecars.
pub fn all_container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().flatten())
        .chain(container_statuses(pod))
}

fn is_running(container: &ContainerStatus) -> bool {
    container
        .state
        .as_ref()
        .is_some_and(|state| state.running.is_some())
}

fn all_containers_running(pod: &Pod) -> bool {
    let total = pod.spec.as_ref().map_or(0, |spec| spec.containers.len());
    let running = container_statuses(pod).filter(|c| is_running(c)).count();
    total > 0 && running == total
}

/// Whether only the object remains: the pod is in a terminal phase, or it was deleted by force but
/// still has a finalizer.
pub fn is_terminated(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
        || pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// Returns the pods of the same DaemonSet that were created before `pod`. The UID breaks ties.
pub fn older_than<'a>(pods: &'a [PodView], pod: &'a PodView) -> impl Iterator<Item = &'a PodView> {
    pods.iter().filter(move |other| {
        other.component == pod.component && (other.created, &other.uid) < (pod.created, &pod.uid)
    })
}

/// Returns the pods whose state reflects that of the node's daemons. A replacement pod is ignored
/// until it has taken over. From then on the old pod is ignored, however long it takes to
/// terminate.
pub fn in_service<'a>(node: &OVNChassisNode, pods: &'a [PodView]) -> Cow<'a, [PodView]> {
    let is_replaced = |old: &PodView| {
        let mut others = pods.iter().filter(|pod| pod.component == old.component);
        old.terminating && others.any(|pod| !pod.terminating && node.is_served_by(&pod.uid))
    };
    let counts =
        |pod: &PodView| node.is_served_by(&pod.uid) || !(pod.replacement || is_replaced(pod));

    if pods.iter().all(counts) {
        return Cow::Borrowed(pods);
    }
    pods.iter().filter(|pod| counts(pod)).cloned().collect()
}

/// When a pod became unready. Ordered by the end of the grace period.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unready {
    pub grace_until: Timestamp,
    pub since: Timestamp,
    pub pod: String,
}

impl Unready {
    fn from_pod(pod: &Pod) -> Option<Self> {
        let since = not_ready_since(pod)?;
        let grace_until = since.checked_add(grace_period(pod));
        Some(Self {
            grace_until: grace_until.unwrap_or(Timestamp::MAX),
            since,
            pod: pod.name_any(),
        })
    }
}

/// Returns a message if the agent's pods among those of one node are all unready for longer than
/// their grace period, or if an agent in an external pod is gone.
///
/// Most agents only report changes, so the last report of a powered-off node would otherwise be
/// trusted forever.
pub fn unreachable_agent(
    node: &OVNChassisNode,
    pods: &[PodView],
    now: Timestamp,
) -> Option<String> {
    // In sidecar mode, only the agent's own report shows which pod it runs in.
    let runs_agent = |pod: &&PodView| match node.spec.external {
        true => node.reported_by() == Some(&pod.uid),
        false => pod.is_ovs(),
    };
    if node.spec.external && !pods.iter().any(|pod| runs_agent(&pod)) {
        let message = "no agent reports from a pod that spec.externalPods.selector matches: check \
            that the agent runs, and that the selector includes its pod";
        return Some(message.to_owned());
    }

    let mut latest = None;
    for pod in pods.iter().filter(runs_agent) {
        latest = latest.max(Some(pod.unready.as_ref()?));
    }
    let Unready { pod, since, .. } = latest.filter(|unready| unready.grace_until <= now)?;
    Some(format!("pod {pod} has not been ready since {since}"))
}

/// Whether one of a node's pods is stopping, or has just lost or not yet reached readiness. A
/// surge pod of another DaemonSet does not count.
pub fn are_restarting(pods: &[PodView], now: Timestamp) -> bool {
    pods.iter().any(|pod| match &pod.unready {
        Some(unready) => now < unready.grace_until && older_than(pods, pod).next().is_none(),
        None => pod.terminating,
    })
}

/// Groups pods by the node that they are bound to.
pub fn group_by_node<'a>(
    pods: impl IntoIterator<Item = &'a Pod>,
) -> BTreeMap<&'a str, Vec<PodView>> {
    let mut by_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for pod in pods {
        if let Some(node) = node_name(pod) {
            let views = by_node.entry(node).or_default();
            views.push(PodView::from_pod(pod));
        }
    }
    by_node
}

fn grace_period(pod: &Pod) -> SignedDuration {
    if container_statuses(pod).any(|container| !container.ready && is_running(container)) {
        PROBE_GRACE_PERIOD
    } else {
        UNREADY_GRACE_PERIOD
    }
}

/// Returns when the pod became unready, or `None` if it is ready.
fn not_ready_since(pod: &Pod) -> Option<Timestamp> {
    if is_ready(pod) {
        return None;
    }
    condition(pod, "Ready")
        .and_then(|ready| ready.last_transition_time.as_ref())
        .or(pod.metadata.creation_timestamp.as_ref())
        .map(|time| time.0)
}

/// Describes why the pod cannot start, if its status reports a cause.
pub fn start_failure(pod: &Pod) -> Option<String> {
    if is_terminating(pod) || is_gated(pod) {
        return None;
    }
    let status = pod.status.as_ref()?;
    if is_terminated(pod) {
        // Report rejections by kubelet admission, except those expected during a node shutdown.
        // The kubelet has no fixed set of reasons for them, but all messages have this prefix.
        let reason = status.reason.as_ref()?;
        let message = status.message.as_ref()?;
        let is_rejected = message.starts_with("Pod was rejected") && reason != "NodeShutdown";
        return is_rejected.then(|| format!("{reason}: {message}"));
    }
    if let Some(scheduled) = condition(pod, "PodScheduled").filter(|c| c.status == "False") {
        let reason = scheduled.reason.as_deref().unwrap_or("Unschedulable");
        return Some(format!("{reason}: {}", scheduled.message.as_ref()?));
    }
    all_container_statuses(pod).find_map(container_failure)
}

fn container_failure(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let last = state
        .terminated
        .as_ref()
        .or_else(|| container.last_state.as_ref()?.terminated.as_ref());
    let reason = match &state.waiting {
        Some(waiting) => waiting.reason.as_deref()?,
        // A crash-looping container runs briefly between back-offs. Being unready is not enough,
        // because a pod is unready while it starts, and neither is a single restart.
        None if !container.ready
            && container.restart_count > 1
            && last.is_some_and(failed_early) =>
        {
            "CrashLoopBackOff"
        }
        None => return None,
    };
    let details = match state.waiting.as_ref().and_then(|w| w.message.as_ref()) {
        Some(message) => format!(": {message}"),
        None => String::new(),
    };

    let mut text = match reason {
        // These states resolve by themselves.
        "ContainerCreating" | "PodInitializing" => return None,
        "ErrImagePull" | "ImagePullBackOff" => {
            return Some(format!(
                "the image {} cannot be pulled: {reason}{details}",
                container.image
            ));
        }
        // The message only states the current back-off. The last termination is more useful.
        "CrashLoopBackOff" => format!("container {} is in {reason}", container.name),
        _ => format!("container {} is in {reason}{details}", container.name),
    };

    if let Some(last) = last {
        text.push_str(&format!(
            ", last terminated with exit code {}",
            last.exit_code
        ));
        let message = last.message.as_deref().unwrap_or_default().trim();
        if !message.is_empty() {
            text.push_str(&format!(": {message}"));
        }
    }
    Some(text)
}

fn failed_early(last: &ContainerStateTerminated) -> bool {
    let (Some(started), Some(finished)) = (&last.started_at, &last.finished_at) else {
        return false;
    };
    let uptime = finished.0.as_second() - started.0.as_second();
    last.exit_code != 0 && uptime < CRASH_LOOP_THRESHOLD_SECONDS
}

#[cfg(test)]
mod tests;
