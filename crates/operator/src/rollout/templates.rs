//! Decides whether new pod templates have failed or have become the last good ones. Pure.
//!
//! The DaemonSet controller replaces an old pod that is not Ready regardless of `maxSurge` and
//! grants, so a bad template must not stay in a DaemonSet. A template is on trial until one node is
//! healthy with it. A later failure stops the rollout (see [`super::pool`]), but restores nothing.
//!
//! A default image also fails its trial if it would downgrade OVN. Its pods reveal their version
//! before they can get a grant, so no daemon is replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::names::{COMPONENT_LABEL, TEMPLATE_HASH_ANNOTATION};
use ovn_chassis_api::versions::is_downgrade;
use ovn_chassis_api::{DatapathType, PodRollout, RolloutFailure};
use ovn_chassis_runtime::k8s::pods::{self, PodView};
use serde_json::json;

use super::settings::{MAX_SYMPTOM_BYTES, Override, Recipient};
use super::stage::{RollingNode, SLOT_TIMEOUT, exceeds_restart};

/// How long a pod may fail to pull its image. The kubelet first retries after ten seconds.
const PULL_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(20);

/// Pod templates by component.
pub type Templates = BTreeMap<String, PodTemplateSpec>;

/// Annotates the template with its hash. Unlike `controller-revision-hash`, that is known before
/// the template is applied, and `kubectl rollout restart` does not change it.
pub fn annotate(set: &mut DaemonSet) {
    if let Some(spec) = &mut set.spec {
        let hash = sha256_hex(&json!(spec.template).to_string(), 10);
        let metadata = spec.template.metadata.get_or_insert_default();
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(TEMPLATE_HASH_ANNOTATION.to_owned(), hash);
    }
}

/// Returns the templates of these DaemonSets.
pub fn from_sets<'a>(sets: impl IntoIterator<Item = &'a DaemonSet>) -> Templates {
    sets.into_iter()
        .filter_map(|set| {
            let component = set.labels().get(COMPONENT_LABEL)?;
            Some((component.clone(), set.spec.as_ref()?.template.clone()))
        })
        .collect()
}

/// Returns the last good templates. There are none until pods have been Ready.
pub fn stable(status: &PodRollout) -> Templates {
    let stored = status.stable_templates.iter();
    stored
        .filter_map(|(component, text)| Some((component.clone(), serde_json::from_str(text).ok()?)))
        .collect()
}

/// Returns the name of the revision that these templates form.
pub fn revision(templates: &Templates) -> String {
    sha256_hex(&templates.values().map(hash).collect::<String>(), 10)
}

fn hash(template: &PodTemplateSpec) -> &str {
    let metadata = template.metadata.as_ref();
    metadata
        .and_then(|metadata| metadata.annotations.as_ref()?.get(TEMPLATE_HASH_ANNOTATION))
        .map_or("", String::as_str)
}

/// Whether the pod was created from one of these templates.
pub fn is_from(pod: &PodView, templates: &Templates) -> bool {
    let template = templates.get(&pod.component);
    template.is_some_and(|template| hash(template) == pod.template)
}

fn images(templates: &Templates) -> BTreeSet<&str> {
    let specs = templates.values().flat_map(|template| &template.spec);
    specs
        .flat_map(|spec| &spec.containers)
        .filter_map(|container| container.image.as_deref())
        .collect()
}

/// Whether `desired` has a daemon image that neither a pod nor one of `known` has.
pub fn has_new_image(desired: &Templates, known: [&Templates; 2], pods: &[Arc<Pod>]) -> bool {
    let specs = pods.iter().flat_map(|pod| &pod.spec);
    let mut used: BTreeSet<_> = specs
        .flat_map(|spec| &spec.containers)
        .filter_map(|container| container.image.as_deref())
        .collect();
    used.extend(known.into_iter().flat_map(images));
    !images(desired).is_subset(&used)
}

/// The rollout of the desired templates during one reconcile.
pub struct Rollout<'a> {
    pub desired: &'a Templates,
    /// The templates that the DaemonSets have now.
    pub live: &'a Templates,
    pub nodes: &'a [Recipient<'a>],
    pub pods: &'a [Arc<Pod>],
    pub request: Override,
    pub now: Timestamp,
}

impl Rollout<'_> {
    /// Computes the next status: marks the desired templates as good, as failed, or neither yet.
    pub fn advance(&self, mut status: PodRollout) -> PodRollout {
        if status.stable_revision.is_none() && self.has_ready_pods() {
            set_stable(&mut status, self.live);
        }
        let name = Some(revision(self.desired));
        if status.revision != name {
            status.revision = name;
            status.failure = None;
        }
        if self.request != Override::None {
            status.failure = None;
        }
        let is_on_trial = status.stable_revision.is_some()
            && status.stable_revision != status.revision
            && status.failure.is_none();
        if !is_on_trial || self.request == Override::Retry {
            return status;
        }

        let stable = stable(&status);
        let mut unproven = self.desired.clone();
        unproven.retain(|component, template| {
            let is_changed = stable.get(component).map(hash) != Some(hash(template));
            is_changed && !self.is_proven(component)
        });
        let downgrade = self.find_downgrade(&stable);
        if (unproven.is_empty() && downgrade.is_none()) || self.request == Override::Force {
            set_stable(&mut status, self.desired);
            return status;
        }

        let cause = downgrade
            .or_else(|| self.find_start_failure(&unproven))
            .or_else(|| self.find_failed_handover(&unproven));
        status.failure = cause.map(|(node, symptom)| RolloutFailure {
            revision: revision(self.desired),
            change: describe_change(&stable, self.desired, &unproven),
            node,
            symptom: truncate_text(&symptom, MAX_SYMPTOM_BYTES),
        });
        status
    }

    fn rolling_nodes(&self) -> impl Iterator<Item = &RollingNode> {
        self.nodes.iter().map(|node| node.rolling)
    }

    /// Whether both live templates have a Ready pod.
    fn has_ready_pods(&self) -> bool {
        self.desired.keys().all(|component| {
            let mut pods = self.rolling_nodes().flat_map(|node| &node.pods);
            pods.any(|pod| pod.ready && pod.component == *component && is_from(pod, self.live))
        })
    }

    /// Whether a node has finished its handover to the component's new pod, and is healthy.
    fn is_proven(&self, component: &str) -> bool {
        self.rolling_nodes().any(|node| {
            let is_updated = node.pods.iter().any(|pod| {
                pod.component == component && is_from(pod, self.desired) && node.has_taken_over(pod)
            });
            is_updated && node.granted.is_empty() && node.is_settled() && node.is_healthy()
        })
    }

    /// Returns a node and a symptom if a new default image has an older OVN than that node runs.
    fn find_downgrade(&self, stable: &Templates) -> Option<(String, String)> {
        if images(self.desired) == images(stable) {
            return None;
        }
        let offered = self.pods.iter().find_map(|pod| {
            pods::ovn_version(pod).filter(|_| is_from(&PodView::from_pod(pod), self.desired))
        })?;

        let mut nodes = self.nodes.iter().filter(|node| !node.rolling.is_down);
        nodes.find_map(|node| {
            let versions = node.chassis_node.status.as_ref()?.versions.as_ref()?;
            let running = versions
                .ovn
                .as_ref()
                .filter(|running| is_downgrade(running, offered))?;
            let symptom = format!(
                "it would downgrade OVN from {running} to {offered}, which is done only if \
                 spec.image names the image, or if the revision is forced"
            );
            Some((node.rolling.name.clone(), symptom))
        })
    }

    /// Returns a node and a symptom if a template cannot start there, and runs nowhere.
    fn find_start_failure(&self, unproven: &Templates) -> Option<(String, String)> {
        let down: BTreeSet<_> = self
            .rolling_nodes()
            .filter(|node| node.is_down)
            .map(|node| node.name.as_str())
            .collect();

        unproven.iter().find_map(|(component, template)| {
            let mut failures = Vec::new();
            let mut is_starting = false;
            for pod in self.pods {
                let view = PodView::from_pod(pod);
                let is_new = view.component == *component && view.template == hash(template);
                let node = pods::target_node(pod).filter(|_| is_new && !view.terminating);
                let Some(node) = node else {
                    continue;
                };
                let is_down = down.contains(node);
                match self.start_failure(pod, is_down) {
                    Some(cause) => failures.push((node.to_owned(), cause)),
                    None if is_down => {}
                    None if view.running => return None,
                    None => is_starting = true,
                }
            }
            if is_starting {
                // Kubernetes replaces the pods of broken nodes first.
                failures.retain(|(node, _)| !down.contains(node.as_str()));
            }
            failures.into_iter().min()
        })
    }

    /// Describes why a pod cannot start. Returns `None` while the cause may be transient.
    fn start_failure(&self, pod: &Pod, is_down: bool) -> Option<String> {
        let created = pod.creation_timestamp().map_or(self.now, |time| time.0);
        let age = self.now.duration_since(created);
        if age < PULL_GRACE_PERIOD && has_failed_pull(pod) {
            return None;
        }
        let is_overdue = age >= SLOT_TIMEOUT;
        let cause = match pods::start_failure(pod) {
            // The scheduler may be preempting other pods.
            Some(cause) if pods::node_name(pod).is_some() || is_overdue => cause,
            None if is_overdue && !is_down && pods::is_starting(pod) => {
                format!("it is not running after {SLOT_TIMEOUT:#}")
            }
            _ => return None,
        };
        Some(format!("pod {} cannot start: {cause}", pod.name_any()))
    }

    /// Returns a node that worked before its handover and has not recovered, and the symptom.
    fn find_failed_handover(&self, unproven: &Templates) -> Option<(String, String)> {
        let node = self.nodes.iter().find(|node| {
            let rolling = node.rolling;
            match node.chassis_node.spec.datapath_type {
                DatapathType::System => has_failed_handover(rolling, unproven),
                DatapathType::Netdev => has_failed_restart(rolling, unproven, self.now),
            }
        })?;
        Some((node.rolling.name.clone(), node.describe_fault()))
    }
}

/// Whether a node has failed after its handover to an unproven template.
fn has_failed_handover(node: &RollingNode, unproven: &Templates) -> bool {
    let mut granted = node.pods.iter().filter(|pod| node.is_granted(pod));
    node.disproves_revision() && granted.any(|pod| is_from(pod, unproven))
}

/// Whether a node whose pods are replaced without a handover has not recovered.
fn has_failed_restart(node: &RollingNode, unproven: &Templates, now: Timestamp) -> bool {
    let has_old_pod = node.pods.iter().any(|pod| {
        let age = now.duration_since(pod.created.unwrap_or(now));
        pod.running && is_from(pod, unproven) && exceeds_restart(age)
    });
    has_old_pod && !node.has_ready_daemons() && !node.is_in_outage
}

fn has_failed_pull(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };
    let init_containers = status.init_container_statuses.iter().flatten();
    init_containers
        .chain(status.container_statuses.iter().flatten())
        .filter_map(|container| container.state.as_ref()?.waiting.as_ref())
        .filter_map(|waiting| waiting.reason.as_deref())
        .any(|reason| matches!(reason, "ErrImagePull" | "ImagePullBackOff"))
}

fn set_stable(status: &mut PodRollout, templates: &Templates) {
    status.stable_revision = Some(revision(templates));
    status.stable_templates = templates
        .iter()
        .map(|(component, template)| (component.clone(), json!(template).to_string()))
        .collect();
}

fn describe_change(stable: &Templates, desired: &Templates, unproven: &Templates) -> String {
    let new_images = Vec::from_iter(&images(desired) - &images(stable));
    if !new_images.is_empty() {
        let text = format!("image {}", new_images.join(", "));
        return truncate_text(&text, MAX_SYMPTOM_BYTES);
    }
    let components = Vec::from_iter(unproven.keys().map(String::as_str));
    format!("the pod template of {}", components.join(" and "))
}

#[cfg(test)]
mod tests;
