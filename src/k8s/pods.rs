//! Reads the pods of the two DaemonSets. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, ContainerStateTerminated, ContainerStatus, Pod, PodCondition, PodSpec,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use crate::model::names::{COMPONENT_LABEL, COMPONENT_OVS, DEFAULT_CONTAINER_ANNOTATION};

/// How long a pod may be without readiness: its daemons restart, and what the agent says of that is better.
const PATIENCE: SignedDuration = SignedDuration::from_secs(30);
/// The same for one whose daemons run: a kubelet that was restarted calls them not ready until their next probe, which may take a
/// minute.
const UNTIL_PROBED: SignedDuration = SignedDuration::from_secs(75);
/// A container that ended sooner after its start than this is taken for one that will end again.
const SHORT_SECONDS: i64 = 60;

/// A pod of one of the two DaemonSets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodView {
    pub uid: String,
    pub component: String,
    /// All of its containers run: the image is there, and who has to wait stands by.
    pub running: bool,
    pub ready: bool,
    pub ending: bool,
    pub created: Option<Timestamp>,
    /// Which version of the DaemonSet's template it was made from.
    pub revision: String,
}

impl PodView {
    pub fn of(pod: &Pod) -> Self {
        Self {
            uid: pod.uid().unwrap_or_default(),
            component: pod
                .labels()
                .get(COMPONENT_LABEL)
                .cloned()
                .unwrap_or_default(),
            running: all_containers_run(pod),
            ready: is_ready(pod),
            ending: pod.metadata.deletion_timestamp.is_some(),
            created: pod.metadata.creation_timestamp.as_ref().map(|t| t.0),
            revision: pod
                .labels()
                .get("controller-revision-hash")
                .cloned()
                .unwrap_or_default(),
        }
    }

    /// It belongs to the DaemonSet of the datapath.
    pub fn is_ovs(&self) -> bool {
        self.component == COMPONENT_OVS
    }
}

/// Drops the specification, except for the node and the images.
pub fn trim(pod: &mut Pod) {
    let PodSpec {
        affinity,
        containers,
        node_name,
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
        ..PodSpec::default()
    });
}

pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// The node that a pod runs on, or that its DaemonSet created it for.
pub fn target_node(pod: &Pod) -> Option<&str> {
    if let Some(name) = node_name(pod) {
        return Some(name);
    }
    // The DaemonSet controller adds a node affinity for the field `metadata.name`.
    let affinity = pod
        .spec
        .as_ref()?
        .affinity
        .as_ref()?
        .node_affinity
        .as_ref()?;
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?;
    let fields = required
        .node_selector_terms
        .first()?
        .match_fields
        .as_ref()?;
    fields.first()?.values.as_ref()?.first().map(String::as_str)
}

/// The image that all ready pods run, if it is the same one.
pub fn common_image<'a>(pods: impl Iterator<Item = &'a Pod>) -> Option<String> {
    let ready = pods.filter(|pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none());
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

fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == type_)
}

pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

fn all_containers_run(pod: &Pod) -> bool {
    let containers = pod
        .spec
        .as_ref()
        .map(|s| s.containers.len())
        .unwrap_or_default();
    let said = pod
        .status
        .as_ref()
        .and_then(|s| s.container_statuses.as_deref())
        .unwrap_or_default();
    let run = said
        .iter()
        .filter(|c| c.state.as_ref().is_some_and(|s| s.running.is_some()));
    containers > 0 && run.count() == containers
}

/// Whether a pod has ended for good: its processes are gone, only the object is left.
pub fn is_over(pod: &Pod) -> bool {
    matches!(
        pod.status.as_ref().and_then(|s| s.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

/// Pods of the same set that were there before this one.
pub fn older_than<'a>(pods: &'a [PodView], pod: &'a PodView) -> impl Iterator<Item = &'a PodView> {
    pods.iter().filter(move |o| {
        o.component == pod.component && (o.created, &o.uid) < (pod.created, &pod.uid)
    })
}

/// Pods that wait behind an older one.
pub fn standbys(pods: &[PodView]) -> impl Iterator<Item = &PodView> {
    pods.iter()
        .filter(|pod| !pod.ending && !pod.ready && older_than(pods, pod).next().is_some())
}

/// Nodes on which no pod with an agent has been ready for a while, and what to say of them. Agents report changes only, so the
/// last report of a node that is switched off would count for ever.
pub fn silent<'a>(
    pods: impl IntoIterator<Item = &'a Pod>,
    now: Timestamp,
) -> BTreeMap<String, String> {
    let has_agent = |pod: &&Pod| {
        pod.labels()
            .get(COMPONENT_LABEL)
            .is_some_and(|component| component == COMPONENT_OVS)
    };
    let mut last: BTreeMap<&str, (Timestamp, Timestamp, &str)> = BTreeMap::new();
    for pod in pods.into_iter().filter(has_agent) {
        let Some(node) = node_name(pod) else { continue };
        let since = not_ready_since(pod);
        let silent_from = since.checked_add(patience(pod)).unwrap_or(Timestamp::MAX);
        // The last one of each node counts.
        let of_node = last.entry(node).or_default();
        *of_node = (
            silent_from,
            since,
            pod.metadata.name.as_deref().unwrap_or_default(),
        )
            .max(*of_node);
    }
    last.retain(|_, (silent_from, ..)| *silent_from <= now);
    let silent = last.into_iter();
    silent
        .map(|(node, (_, since, pod))| {
            (
                node.to_owned(),
                format!("pod {pod} has not been ready since {since}"),
            )
        })
        .collect()
}

fn patience(pod: &Pod) -> SignedDuration {
    let mut containers = pod
        .status
        .iter()
        .filter_map(|s| s.container_statuses.as_ref())
        .flatten();
    let awaits_probe = |c: &ContainerStatus| {
        !c.ready
            && c.state
                .as_ref()
                .is_some_and(|state| state.running.is_some())
    };
    if containers.any(awaits_probe) {
        UNTIL_PROBED
    } else {
        PATIENCE
    }
}

/// Since when a pod is not Ready. `Timestamp::MAX`: it is Ready.
fn not_ready_since(pod: &Pod) -> Timestamp {
    let ready = condition(pod, "Ready");
    let since = ready
        .and_then(|c| c.last_transition_time.as_ref())
        .or(pod.metadata.creation_timestamp.as_ref());
    since
        .filter(|_| ready.is_none_or(|c| c.status != "True"))
        .map_or(Timestamp::MAX, |time| time.0)
}

/// Whether kubelet still has to start a container of this pod.
pub fn is_starting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && !is_over(pod) && !all_containers_run(pod)
}

/// Why a pod cannot start, if its status says so.
pub fn start_failure(pod: &Pod) -> Option<String> {
    if pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let status = pod.status.as_ref()?;
    if is_over(pod) {
        // Kubelet's admission rejected it. That is expected while the node shuts down.
        let reason = status.reason.as_ref()?;
        let message = status.message.as_ref()?;
        let is_rejected = message.starts_with("Pod was rejected") && reason != "NodeShutdown";
        return is_rejected.then(|| format!("{reason}: {message}"));
    }
    if let Some(scheduled) = condition(pod, "PodScheduled").filter(|c| c.status == "False") {
        let reason = scheduled.reason.as_deref().unwrap_or("Unschedulable");
        return Some(format!("{reason}: {}", scheduled.message.as_ref()?));
    }
    status
        .init_container_statuses
        .iter()
        .chain(&status.container_statuses)
        .flatten()
        .find_map(why)
}

fn why(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let last = state
        .terminated
        .as_ref()
        .or_else(|| container.last_state.as_ref()?.terminated.as_ref());
    let reason = match &state.waiting {
        Some(waiting) => waiting.reason.as_deref()?,
        // Between two back-offs it runs for a moment: that is still a crash loop. One restart is no loop yet, and a standby that
        // waits is not ready either.
        None if !container.ready && container.restart_count > 1 && last.is_some_and(ended_soon) => {
            "CrashLoopBackOff"
        }
        None => return None,
    };
    let details = state
        .waiting
        .as_ref()
        .and_then(|waiting| waiting.message.as_ref())
        .map_or_else(String::new, |message| format!(": {message}"));
    let mut text = match reason {
        // Kubelet's own words for what needs nobody's help.
        "ContainerCreating" | "PodInitializing" => return None,
        "ErrImagePull" | "ImagePullBackOff" => {
            return Some(format!(
                "the image {} cannot be pulled (see spec.image): {reason}{details}",
                container.image
            ));
        }
        // Its message only gives the current back-off. The last exit says more.
        "CrashLoopBackOff" => format!("container {} is in {reason}", container.name),
        _ => format!("container {} is in {reason}{details}", container.name),
    };
    if let Some(last) = last {
        text.push_str(&format!(", ended last with exit code {}", last.exit_code));
        let said = last
            .message
            .as_deref()
            .map(str::trim)
            .filter(|said| !said.is_empty());
        text.extend(said.map(|said| format!(": {said}")));
    }
    Some(text)
}

fn ended_soon(last: &ContainerStateTerminated) -> bool {
    let times = last.started_at.as_ref().zip(last.finished_at.as_ref());
    last.exit_code != 0
        && times.is_some_and(|(from, to)| to.0.as_second() - from.0.as_second() < SHORT_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, status: Value) -> Pod {
        let metadata = json!({"name": name, "labels": {COMPONENT_LABEL: COMPONENT_OVS}});
        let spec = json!({"nodeName": "node-c", "containers": []});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status}))
            .unwrap()
    }

    fn agent(name: &str, ready: &str, second: i64) -> Pod {
        let since = Timestamp::from_second(second).unwrap();
        pod(
            name,
            json!({"conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]}),
        )
    }

    fn said(pods: &[Pod]) -> Vec<String> {
        silent(pods, Timestamp::from_second(100).unwrap())
            .into_values()
            .collect()
    }

    #[test]
    fn common_image_ignores_sidecars() {
        let mut pod = agent("a", "True", 0);
        pod.annotations_mut()
            .insert(DEFAULT_CONTAINER_ANNOTATION.into(), "ovs-vswitchd".into());
        let containers = json!([
            {"name": "istio-proxy", "image": "proxy:1"},
            {"name": "ovs-vswitchd", "image": "ovn:1"},
        ]);
        pod.spec.as_mut().unwrap().containers = serde_json::from_value(containers).unwrap();
        trim(&mut pod);
        assert_eq!(common_image([&pod].into_iter()).as_deref(), Some("ovn:1"));
    }

    #[test]
    fn a_node_is_silent_once_none_of_its_pods_has_been_ready_for_a_while() {
        let lines = said(&[agent("a", "False", 10), agent("b", "False", 60)]);
        assert_eq!(
            lines,
            ["pod b has not been ready since 1970-01-01T00:01:00Z"]
        );
        let mut probed = agent("a", "False", 30);
        let container = json!({"name": "d", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {"running": {}}});
        probed.status.as_mut().unwrap().container_statuses =
            Some(vec![serde_json::from_value(container).unwrap()]);
        assert!(
            said(&[probed]).is_empty(),
            "kubelet was restarted a minute ago"
        );
        let mut controller = agent("c", "False", 10);
        controller
            .labels_mut()
            .insert(COMPONENT_LABEL.into(), "ovn-controller".into());
        for (pods, why) in [
            (
                vec![agent("a", "False", 10), agent("b", "False", 80)],
                "b had its last chance a moment ago",
            ),
            (
                vec![agent("a", "False", 10), agent("b", "True", 10)],
                "b is ready",
            ),
            (
                vec![agent("b", "True", 10), agent("a", "False", 10)],
                "b is ready, and comes first",
            ),
            (vec![controller], "the agent speaks for it"),
        ] {
            assert!(said(&pods).is_empty(), "{why}");
        }
    }

    fn container(state: &Value, last: &Value) -> Value {
        json!([{"name": "ovs-vswitchd", "image": "example/none:1", "imageID": "", "ready": false, "restartCount": 2, "state": state, "lastState": last}])
    }

    fn cannot_start(pods: &[Pod]) -> Vec<String> {
        pods.iter().filter_map(start_failure).collect()
    }

    fn waiting(reason: &str) -> Value {
        json!({"waiting": {"reason": reason}})
    }

    #[test]
    fn a_pod_that_cannot_start_is_named_with_what_is_wrong() {
        let last = json!({"terminated": {"exitCode": 1, "message": "the image cannot run ovs-vswitchd\n"}});
        let with = |state: &Value| json!({"containerStatuses": container(state, &Value::Null)});
        let mut pulls = with(&waiting("PodInitializing"));
        pulls["initContainerStatuses"] = container(&waiting("ImagePullBackOff"), &Value::Null);
        let no_room =
            json!({"type": "PodScheduled", "status": "False", "message": "Too many pods."});
        let pods = [
            pod(
                "b",
                json!({"containerStatuses": container(&waiting("CrashLoopBackOff"), &last)}),
            ),
            pod("a", pulls),
            pod("a2", with(&waiting("ErrImagePull"))),
            pod("starts", with(&waiting("ContainerCreating"))),
            pod("runs", with(&json!({"running": {}}))),
            pod("new", json!({})),
            pod("waits", json!({"conditions": [no_room]})),
            pod(
                "config",
                with(&json!({"waiting": {"reason": "CreateContainerConfigError", "message": "x"}})),
            ),
            pod(
                "rejected",
                json!({"phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected"}),
            ),
            pod(
                "rebooted",
                json!({"phase": "Failed", "reason": "NodeShutdown", "message": "Pod was rejected"}),
            ),
        ];
        assert_eq!(
            cannot_start(&pods),
            [
                "container ovs-vswitchd is in CrashLoopBackOff, ended last with exit code 1: the image cannot run ovs-vswitchd",
                "the image example/none:1 cannot be pulled (see spec.image): ImagePullBackOff",
                "the image example/none:1 cannot be pulled (see spec.image): ErrImagePull",
                "Unschedulable: Too many pods.",
                "container ovs-vswitchd is in CreateContainerConfigError: x",
                "OutOfcpu: Pod was rejected",
            ]
        );
    }

    #[test]
    fn a_daemon_that_ends_again_and_again_is_named_while_it_runs_too() {
        let ended = |at: &str, code| json!({"terminated": {"exitCode": code, "startedAt": "2026-01-01T00:00:00Z", "finishedAt": at}});
        let say =
            |containers: Value| cannot_start(&[pod("a", json!({"containerStatuses": containers}))]);
        let running = json!({"running": {"startedAt": "2026-01-02T00:00:00Z"}});
        let soon = ended("2026-01-01T00:00:03Z", 1);
        let rests = say(container(&waiting("CrashLoopBackOff"), &soon));
        assert_eq!(rests.len(), 1);
        assert_eq!(say(container(&running, &soon)), rests);
        assert_eq!(say(container(&soon, &Value::Null)), rests);
        let mut once = container(&running, &soon);
        once[0]["restartCount"] = json!(1);
        // Killed after a day, or told to end: it has only been started again.
        let killed = container(&running, &ended("2026-01-02T00:00:00Z", 137));
        for well in [
            once,
            killed,
            container(&running, &ended("2026-01-01T00:00:03Z", 0)),
        ] {
            assert!(say(well.clone()).is_empty(), "{well}");
        }
    }
}
