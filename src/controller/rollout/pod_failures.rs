//! Finds out why pods of the DaemonSets cannot start.
//!
//! Most causes are in the pod's status. Kubelet reports those before the first container, such as
//! `FailedMount`, only as Events. These are polled for pods that are late, a few at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use crate::controller::context::Context;
use crate::k8s::{IndexKey, ObjectKey, call, pods};
use crate::model::lists::truncate_text;

/// How long a pod may take to start before its Events are read.
const START_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const MAX_PODS_PER_POLL: usize = 8;
/// Limit for the text about one node, which comes from its kubelet.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Reasons of kubelet's Events that keep a pod from starting. Other warnings, such as
/// `DNSConfigForming`, do not.
const FAILURE_REASONS: [&str; 5] = [
    "Failed",
    "FailedCreatePodContainer",
    "FailedCreatePodSandBox",
    "FailedMount",
    "FailedSync",
];
/// Reasons that show that an earlier failure is over.
const PROGRESS_REASONS: [&str; 4] = ["Pulling", "Pulled", "Created", "Started"];

/// What the Events report about the late pods of one OVNChassis.
#[derive(Default)]
pub struct PodFailures {
    by_uid: BTreeMap<String, PolledPod>,
    polled_at: Option<Instant>,
}

#[derive(Default)]
struct PolledPod {
    polled_at: Option<Instant>,
    cause: Option<String>,
}

impl PodFailures {
    /// Returns the failures by node name, and passes them to the node reconciler.
    pub fn publish(&self, ctx: &Context, chassis: &ObjectKey) -> BTreeMap<String, String> {
        let new = self.by_node(&ctx.pods.find(&IndexKey::Owner(chassis.clone())));
        let shared = ctx.shared_state(chassis);
        let old = &shared.pod_failures;
        if *old != new {
            ctx.update_shared_state(chassis, |shared| shared.pod_failures.clone_from(&new));
            let changed = old
                .keys()
                .chain(new.keys())
                .filter(|node| old.get(*node) != new.get(*node));
            ctx.node_reconciler
                .enqueue(changed.map(|node| ObjectKey::new(&chassis.namespace, node)));
        }
        new
    }

    fn by_node(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, String> {
        let mut messages: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for pod in pods {
            if let Some(cause) = pods::start_failure(pod).or_else(|| self.polled_cause(pod)) {
                let node = pods::target_node(pod).unwrap_or("no node yet");
                let message = format!("pod {} cannot start: {cause}", pod.name_any());
                messages.entry(node).or_default().push(message);
            }
        }
        messages
            .into_iter()
            .map(|(node, all)| {
                (
                    node.to_owned(),
                    truncate_text(&all.join("; "), MAX_MESSAGE_BYTES),
                )
            })
            .collect()
    }

    fn polled_cause(&self, pod: &Pod) -> Option<String> {
        let polled = self.by_uid.get(pod.metadata.uid.as_ref()?)?;
        polled.cause.clone().filter(|_| pods::is_starting(pod))
    }

    /// Reads the Events of the late pods that have waited longest for it. Returns whether a cause
    /// changed. After a failed query the last known cause stays.
    pub async fn fetch_events(&mut self, ctx: &Context, pods: &[Arc<Pod>]) -> bool {
        if self
            .polled_at
            .is_some_and(|at| at.elapsed() < POLL_INTERVAL)
        {
            return false;
        }
        let now = call::now();
        let late: BTreeMap<_, _> = pods
            .iter()
            .filter(|pod| needs_events(pod, now))
            .filter_map(|pod| Some((pod.uid()?, ObjectKey::from_object(&**pod))))
            .collect();
        self.by_uid.retain(|uid, _| late.contains_key(uid));

        let mut due = Vec::from_iter(late);
        due.sort_by_key(|(uid, _)| self.by_uid.get(uid).and_then(|pod| pod.polled_at));
        due.truncate(MAX_PODS_PER_POLL);
        self.polled_at = (!due.is_empty()).then(Instant::now);
        let responses =
            join_all(due.iter().map(|(uid, key)| fetch_pod_events(ctx, key, uid))).await;

        let mut changed = false;
        for ((uid, _), events) in due.into_iter().zip(responses) {
            let polled = self.by_uid.entry(uid).or_default();
            polled.polled_at = self.polled_at;
            if let Some(events) = events {
                let cause = current_failure(&events);
                changed |= polled.cause != cause;
                polled.cause = cause;
            }
        }
        changed
    }
}

/// Whether the pod is late, and its status does not show why.
fn needs_events(pod: &Pod, now: Timestamp) -> bool {
    let is_late = pod
        .creation_timestamp()
        .is_some_and(|created| now.duration_since(created.0) >= START_GRACE_PERIOD);
    is_late && pods::is_starting(pod) && pods::start_failure(pod).is_none()
}

async fn fetch_pod_events(ctx: &Context, pod: &ObjectKey, uid: &str) -> Option<Vec<Event>> {
    let selector = format!("involvedObject.uid={uid}");
    let events = ctx.api.list_events(pod, &selector).await;
    events
        .inspect_err(|error| tracing::warn!(%pod, %error, "cannot list Events"))
        .ok()
}

/// The last failure among a pod's Events, unless the pod has made progress since.
fn current_failure(events: &[Event]) -> Option<String> {
    let failure = latest(events, &FAILURE_REASONS)?;
    let progress = latest(events, &PROGRESS_REASONS);
    if progress.is_some_and(|event| event.last_timestamp >= failure.last_timestamp) {
        return None;
    }
    let text = format!(
        "{}: {}",
        failure.reason.as_ref()?,
        failure.message.as_ref()?
    );
    Some(truncate_text(&text, MAX_MESSAGE_BYTES))
}

fn latest<'a>(events: &'a [Event], reasons: &[&str]) -> Option<&'a Event> {
    events
        .iter()
        .filter(|event| reasons.contains(&event.reason.as_deref().unwrap_or_default()))
        .max_by_key(|event| event.last_timestamp.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use rstest::rstest;

    #[rstest]
    #[case(&["Scheduled", "FailedMount"], Some("FailedMount: details"))]
    #[case(&["FailedMount", "DNSConfigForming"], Some("FailedMount: details"))]
    #[case(&["Started", "FailedCreatePodSandBox"], Some("FailedCreatePodSandBox: details"))]
    #[case(&["FailedMount", "Pulling"], None)]
    #[case(&["FailedScheduling", "Unhealthy"], None)]
    fn reports_only_current_failures(#[case] reasons: &[&str], #[case] expected: Option<&str>) {
        let events = reasons.iter().zip(1..).map(|(reason, second)| Event {
            reason: Some((*reason).to_owned()),
            message: Some("details".to_owned()),
            last_timestamp: Some(Time(Timestamp::from_second(second).unwrap())),
            ..Event::default()
        });
        assert_eq!(
            current_failure(&Vec::from_iter(events)).as_deref(),
            expected
        );
    }
}
