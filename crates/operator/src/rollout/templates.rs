//! Revisions of the pod templates. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::ResourceExt;
use ovn_chassis_api::PodRollout;
use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::names::{
    COMPONENT_LABEL, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, TEMPLATE_HASH_ANNOTATION,
};
use serde_json::json;

/// The two DaemonSets, in the order in which a node's pods are replaced.
pub const COMPONENTS: [&str; 2] = [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER];

/// `kubectl rollout restart` sets this annotation in the template of a DaemonSet.
const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

/// Pod templates by component.
pub type Templates = BTreeMap<String, PodTemplateSpec>;

/// Returns the templates of these DaemonSets.
pub fn from_sets<'a>(sets: impl IntoIterator<Item = &'a DaemonSet>) -> Templates {
    sets.into_iter()
        .filter_map(|set| {
            let component = set.labels().get(COMPONENT_LABEL)?;
            Some((component.clone(), set.spec.as_ref()?.template.clone()))
        })
        .collect()
}

/// Whether there is a template for each DaemonSet.
pub fn is_complete(templates: &Templates) -> bool {
    COMPONENTS.iter().all(|name| templates.contains_key(*name))
}

/// Returns the `rendered` templates with the latest restart that has been asked for, and with their
/// hashes. A DaemonSet that has been deleted loses its annotation, which the `stable` one keeps.
pub fn desired(mut rendered: Templates, live: &Templates, stable: &Templates) -> Templates {
    for (component, template) in &mut rendered {
        let restart = [live, stable]
            .into_iter()
            .find_map(|known| annotation(known.get(component)?, RESTART_ANNOTATION));
        if let Some(time) = restart {
            annotate(template, RESTART_ANNOTATION, time.to_owned());
        }
        let hash = sha256_hex(&json!(template).to_string(), 10);
        annotate(template, TEMPLATE_HASH_ANNOTATION, hash);
    }
    rendered
}

/// Gives the DaemonSets these templates. Returns `None` if one of them is missing.
pub fn put_in(mut sets: [DaemonSet; 2], templates: &Templates) -> Option<[DaemonSet; 2]> {
    for set in &mut sets {
        let mut template = templates.get(set.labels().get(COMPONENT_LABEL)?)?.clone();
        // It belongs to kubectl. Applying the previous value would undo a restart.
        let annotations = template.metadata.as_mut()?.annotations.as_mut()?;
        annotations.remove(RESTART_ANNOTATION);
        set.spec.as_mut()?.template = template;
    }
    Some(sets)
}

/// Returns the last good templates.
pub fn stable(status: &PodRollout) -> Templates {
    let stored = status.stable_templates.iter();
    stored
        .filter_map(|(component, text)| Some((component.clone(), serde_json::from_str(text).ok()?)))
        .collect()
}

pub fn set_stable(status: &mut PodRollout, templates: &Templates) {
    status.stable_revision = Some(revision(templates));
    status.stable_templates = templates
        .iter()
        .map(|(component, template)| (component.clone(), json!(template).to_string()))
        .collect();
}

/// Returns the name of the revision that these templates form.
pub fn revision(templates: &Templates) -> String {
    sha256_hex(&templates.values().map(hash).collect::<String>(), 10)
}

/// The hash that the template and its pods are annotated with.
pub fn hash(template: &PodTemplateSpec) -> &str {
    annotation(template, TEMPLATE_HASH_ANNOTATION).unwrap_or_default()
}

fn annotation<'a>(template: &'a PodTemplateSpec, key: &str) -> Option<&'a str> {
    let annotations = template.metadata.as_ref()?.annotations.as_ref()?;
    annotations.get(key).map(String::as_str)
}

fn annotate(template: &mut PodTemplateSpec, key: &str, value: String) {
    let metadata = template.metadata.get_or_insert_default();
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(key.to_owned(), value);
}

/// The images of the daemons.
pub fn images(templates: &Templates) -> BTreeSet<&str> {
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

/// Names what `desired` changes.
pub fn describe_change(stable: &Templates, desired: &Templates) -> String {
    let new_images = Vec::from_iter(&images(desired) - &images(stable));
    if !new_images.is_empty() {
        return format!("image {}", new_images.join(", "));
    }
    let mut changed = Vec::from(COMPONENTS);
    changed.retain(|name| stable.get(*name).map(hash) != desired.get(*name).map(hash));
    match changed.as_slice() {
        [component] => format!("the pod template of {component}"),
        _ => "the pod templates".to_owned(),
    }
}
