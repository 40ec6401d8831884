//! Maintains `status.rollout`, and derives the nodes' settings and the DaemonSets from it.
//!
//! A change of that status is stored before anything acts on it, so a new leader never repeats a
//! failed revision.

use k8s_openapi::api::apps::v1::DaemonSet;
use kube::ResourceExt;
use ovn_chassis_api::conditions::Outcome;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::names::{
    COMPONENT_LABEL, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, FORCE_REVISION_ANNOTATION,
    RETRY_REVISION_ANNOTATION,
};
use ovn_chassis_api::reason::RolloutReason;
use ovn_chassis_api::{
    OVNCentral, OVNChassis, PodRollout, RevisionState, RolloutFailure, RolloutStatus,
    SharedSettings, SouthboundAddress, UpdateStrategyType,
};
use ovn_chassis_controller::context::Context;
use ovn_chassis_controller::membership::Membership;
use ovn_chassis_controller::resources::node::shared_settings;
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::{ObjectKey, Result, call, merge_patch};
use serde_json::json;

use super::certificates::NodeSecret;
use super::fleet::Fleet;
use crate::resources::{RenderContext, daemon_sets};
use crate::rollout::settings::{self, Override};
use crate::rollout::stage::{self, Change, Target, Update};
use crate::rollout::templates::{self, Templates};

/// The two DaemonSets.
pub const COMPONENTS: [&str; 2] = [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER];

/// The revisions of an OVNChassis during one reconcile.
pub struct Revisions {
    pub status: RolloutStatus,
    desired: SharedSettings,
    /// The name of the templates that the DaemonSets get.
    pub pod_revision: String,
    /// The changes whose revision needs no proof.
    pub trusted: Vec<Change>,
    /// The DaemonSets to apply, `ovs` first.
    pub daemon_sets: Option<[DaemonSet; 2]>,
    /// The condition `RolloutReady`.
    pub condition: Outcome<RolloutReason>,
}

impl Revisions {
    /// Decides on the revisions, and records each member's next [`Update`].
    ///
    /// `live` holds the templates that the DaemonSets have now.
    /// `addresses` starts with the desired Southbound address, followed by the known ones. While
    /// `holds_new_images`, a template with an image that is not in use yet is not applied.
    pub fn plan(
        fleet: &mut Fleet<'_>,
        node_secret: &NodeSecret,
        live: Templates,
        api_server: Option<(String, u16)>,
        addresses: Vec<SouthboundAddress>,
        holds_new_images: bool,
    ) -> Self {
        let Membership {
            ctx, chassis, pods, ..
        } = fleet.membership;
        let now = call::now();
        let stored = chassis.status_or_default().rollout.as_ref();
        let mut pod_status = stored.map(|status| status.pods.clone()).unwrap_or_default();
        let ovn_central = ctx.central_of(chassis);
        if let Some(image) = ovn_central.as_deref().and_then(OVNCentral::installed_image) {
            pod_status.central_image = Some(image.to_owned());
        }

        let mut sets = render_daemon_sets(fleet, node_secret, api_server, &pod_status, &live);
        let desired_templates = templates::from_sets(sets.iter().flatten());
        let is_held = holds_new_images
            && templates::has_new_image(
                &desired_templates,
                [&live, &templates::stable(&pod_status)],
                pods,
            );

        let pod_request = read_override(chassis, &templates::revision(&desired_templates));
        let mut nodes: Vec<_> = fleet.recipients().collect();
        if sets.is_some() && !is_held {
            let rollout = templates::Rollout {
                desired: &desired_templates,
                live: &live,
                nodes: &nodes,
                pods,
                request: pod_request,
                now,
            };
            pod_status = rollout.advance(pod_status);
            if pod_status.failure.is_none() && !is_on_delete(chassis) {
                for node in &mut nodes {
                    let mut pods = node.rolling.pods.iter();
                    node.awaits_pods = pods.any(|pod| !templates::is_from(pod, &desired_templates));
                }
            }
        }

        let desired = SharedSettings {
            ovn_remote: addresses.first().map(|address| address.written.clone()),
            ..shared_settings(chassis)
        };
        let name = desired.revision();
        let request = read_override(chassis, &name);
        let rollout = settings::Rollout::new(&desired, &name, &nodes, request);
        let mut status = rollout.advance(stored);
        status.pods = pod_status;
        status.southbound = addresses_in_use(addresses, &status.stable_settings);
        let updates = rollout.plan(&status);
        let condition = rollout_condition(
            chassis,
            &status,
            &desired,
            &rollout,
            &updates,
            &nodes,
            &desired_templates,
        );

        for (member, update) in fleet.members.iter_mut().zip(updates) {
            member.rolling.update = update;
        }
        if is_held || status.pods.failure.is_some() {
            let stable = templates::stable(&status.pods);
            sets = sets.and_then(|sets| with_templates(sets, &stable));
            // Kubernetes is about to delete these standbys, so they must not get a grant.
            for member in &mut fleet.members {
                for pod in &mut member.rolling.pods {
                    pod.running &= stable.is_empty() || templates::is_from(pod, &stable);
                }
            }
        }

        let trusted = [
            (pod_request == Override::Force).then_some(Change::Pods),
            (status.revision == status.stable_revision).then_some(Change::Settings),
        ];
        let applied = sets.as_ref().map_or(live, templates::from_sets);
        Self {
            pod_revision: templates::revision(&applied),
            trusted: trusted.into_iter().flatten().collect(),
            status,
            desired,
            daemon_sets: sets,
            condition,
        }
    }

    /// Adds what the rollout is waiting for to `RolloutReady`, if one is in progress.
    pub fn explain_delay(&mut self, delays: &[String]) {
        if let Ok((RolloutReason::RolloutProgressing, message)) = &mut self.condition
            && !delays.is_empty()
        {
            *message = format!("{message}; {}", format_name_list(delays));
        }
    }

    /// Reports that a revision waits for these nodes, unless `RolloutReady` has a failure already.
    pub fn report_stall(&mut self, chassis: &OVNChassis, change: Change, nodes: &[String]) {
        let (kind, name) = match change {
            Change::Pods => ("pod revision", &self.pod_revision),
            Change::Settings => ("revision", &self.status.revision),
        };
        let message = format!(
            "{kind} {name} waits until the nodes that have it are healthy: {}. Fix or remove these \
             nodes, correct the spec, or go on with: {} {FORCE_REVISION_ANNOTATION}={name}",
            format_name_list(nodes),
            format_annotate_command(chassis)
        );
        if self.condition.is_ok() {
            self.condition = Err((RolloutReason::RolloutStalled, message));
        }
    }

    /// Returns the settings that `target` refers to.
    pub fn settings(&self, target: Target) -> &SharedSettings {
        match target {
            Target::Desired | Target::Forced => &self.desired,
            Target::Stable => &self.status.stable_settings,
        }
    }

    /// Stores the status and removes used annotations. Returns whether the OVNChassis changed.
    pub async fn store(&self, ctx: &Context, chassis: &OVNChassis) -> Result<bool> {
        let stored = &chassis.status_or_default().rollout;
        // An override must not apply if the spec later returns to its revision.
        let forced = chassis.annotations().get(FORCE_REVISION_ANNOTATION);
        if forced.is_some_and(|name| !has_revision(&self.status, name)) {
            return remove_annotation(ctx, chassis, FORCE_REVISION_ANNOTATION).await;
        }

        if let Some(patch) = merge_patch(stored, &Some(self.status.clone())) {
            let patch = json!({ "status": { "rollout": patch } });
            ctx.api.patch(&ctx.chassis, chassis, patch).await?;
            for failure in self.status.failures() {
                let mut known = stored.iter().flat_map(RolloutStatus::failures);
                if !known.any(|old| old == failure) {
                    let note = format_failure(failure);
                    tracing::warn!(chassis = %ObjectKey::from_object(chassis), "{note}");
                    let event = warning("RolloutFailed", &note);
                    ctx.events.publish_later(reference(chassis), event);
                }
            }
            return Ok(true);
        }

        if chassis
            .annotations()
            .contains_key(RETRY_REVISION_ANNOTATION)
        {
            return remove_annotation(ctx, chassis, RETRY_REVISION_ANNOTATION).await;
        }
        Ok(false)
    }
}

/// Whether `name` is the desired revision of the settings or of the pod templates.
fn has_revision(status: &RolloutStatus, name: &String) -> bool {
    status.revision == *name || status.pods.revision.as_ref() == Some(name)
}

async fn remove_annotation(ctx: &Context, chassis: &OVNChassis, key: &str) -> Result<bool> {
    let patch = json!({ "metadata": { "annotations": { key: null } } });
    ctx.api.patch(&ctx.chassis, chassis, patch).await?;
    Ok(true)
}

/// Returns the override that the annotations request for `revision`.
fn read_override(chassis: &OVNChassis, revision: &str) -> Override {
    let annotations = chassis.annotations();
    let force = annotations
        .get(FORCE_REVISION_ANNOTATION)
        .map(String::as_str);
    let retry = annotations
        .get(RETRY_REVISION_ANNOTATION)
        .map(String::as_str);
    if force == Some(revision) {
        Override::Force
    } else if retry == Some(revision) {
        Override::Retry
    } else {
        Override::None
    }
}

/// Keeps the first of `addresses`, and the next one that the last good revision has.
fn addresses_in_use(
    addresses: Vec<SouthboundAddress>,
    stable: &SharedSettings,
) -> Vec<SouthboundAddress> {
    let mut addresses = addresses.into_iter();
    let desired = addresses.next();
    let is_stable =
        |address: &SouthboundAddress| Some(&address.written) == stable.ovn_remote.as_ref();
    if desired.as_ref().is_some_and(is_stable) {
        return Vec::from_iter(desired);
    }
    desired
        .into_iter()
        .chain(addresses.find(is_stable))
        .collect()
}

/// Renders the DaemonSets. Without a central, they keep the Secret that they have. They are not
/// created without one, because their pods would need a rollout as soon as the Secret is known.
fn render_daemon_sets(
    fleet: &Fleet<'_>,
    node_secret: &NodeSecret,
    api_server: Option<(String, u16)>,
    pod_status: &PodRollout,
    live: &Templates,
) -> Option<[DaemonSet; 2]> {
    let Membership { ctx, chassis, .. } = fleet.membership;
    let live_template = live.get(COMPONENT_OVN_CONTROLLER);
    let node_client_secret = match node_secret {
        NodeSecret::Shared(name) => Some(name.clone()),
        NodeSecret::Unneeded if !is_tls_in_use(fleet) => None,
        NodeSecret::Unneeded => live_template.and_then(daemon_sets::client_secret),
        NodeSecret::Unknown => daemon_sets::client_secret(live_template?),
    };
    let nodes: Vec<_> = fleet.rolling_nodes().collect();
    let blocked_standbys =
        COMPONENTS.map(|name| (name, stage::count_blocked_standbys(&nodes, name)));

    let context = RenderContext {
        image: ctx.image.clone(),
        central_image: pod_status.central_image.clone(),
        node_client_secret,
        max_handovers: fleet.max_unavailable(),
        blocked_standbys: blocked_standbys.into(),
        api_server,
    };
    let mut sets = [
        daemon_sets::ovs_daemon_set(chassis, &context),
        daemon_sets::ovn_controller_daemon_set(chassis, &context),
    ];
    sets.iter_mut().for_each(templates::annotate);
    Some(sets)
}

/// Whether a node has an `ssl:` address or may return to one, so that it needs its certificate.
fn is_tls_in_use(fleet: &Fleet<'_>) -> bool {
    let rollout = fleet
        .membership
        .chassis
        .status_or_default()
        .rollout
        .as_ref();
    let stable = rollout.map(|rollout| &rollout.stable_settings);
    let members = fleet.members.iter();
    members
        .map(|member| &member.assessed.chassis_node.spec.settings)
        .chain(stable)
        .any(SharedSettings::uses_tls)
}

/// Replaces the pod templates. Returns `None` if `templates` lacks one of them.
fn with_templates(mut sets: [DaemonSet; 2], templates: &Templates) -> Option<[DaemonSet; 2]> {
    for set in &mut sets {
        let template = templates.get(set.labels().get(COMPONENT_LABEL)?)?;
        set.spec.as_mut()?.template = template.clone();
    }
    Some(sets)
}

fn format_failure(failure: &RolloutFailure) -> String {
    format!(
        "revision {}, which changes {}, failed on node {}: {}",
        failure.revision, failure.change, failure.node, failure.symptom
    )
}

fn is_on_delete(chassis: &OVNChassis) -> bool {
    let strategy = chassis.spec.update_strategy.as_ref();
    strategy.is_some_and(|strategy| strategy.type_ == UpdateStrategyType::OnDelete)
}

/// Describes failed pod templates, and what an administrator can do about them.
fn format_pod_failure(chassis: &OVNChassis, failure: &RolloutFailure) -> String {
    let annotate = format_annotate_command(chassis);
    let hint = if is_on_delete(chassis) {
        ", but you have to delete the failed pod"
    } else {
        ""
    };
    format!(
        "{}. The previous pod templates are restored{hint}. Correct the spec, or try again \
         with: {annotate} {RETRY_REVISION_ANNOTATION}={revision}. If the node is at fault, set \
         {FORCE_REVISION_ANNOTATION}={revision} instead",
        format_failure(failure),
        revision = failure.revision
    )
}

/// Returns the `kubectl annotate` command for the OVNChassis, without the annotation.
fn format_annotate_command(chassis: &OVNChassis) -> String {
    let ObjectKey { namespace, name } = ObjectKey::from_object(chassis);
    format!("kubectl annotate --overwrite ovnchassis {name} -n {namespace}")
}

/// Builds the condition `RolloutReady`.
fn rollout_condition(
    chassis: &OVNChassis,
    status: &RolloutStatus,
    desired: &SharedSettings,
    rollout: &settings::Rollout<'_>,
    updates: &[Update],
    nodes: &[settings::Recipient<'_>],
    desired_templates: &Templates,
) -> Outcome<RolloutReason> {
    let name = &status.revision;
    let annotate = format_annotate_command(chassis);

    if let Some(failure) = &status.failure {
        let message = format!(
            "{}. No further node gets it. Correct the spec, or try again with: {annotate} \
             {RETRY_REVISION_ANNOTATION}={name}. If the disruption is intended, set \
             {FORCE_REVISION_ANNOTATION}={name} instead",
            format_failure(failure)
        );
        return Err((RolloutReason::SettingsFailed, message));
    }
    if let Some(failure) = &status.pods.failure {
        return Err((
            RolloutReason::PodsFailed,
            format_pod_failure(chassis, failure),
        ));
    }
    if let Some((network, users)) = rollout.networks_in_use.first_key_value() {
        let message = format!(
            "revision {name} removes physical network {network} from spec.bridgeMappings, but \
             ports use it on {}. No node gets it. Correct the spec, remove these ports, or \
             disconnect them with: {annotate} {FORCE_REVISION_ANNOTATION}={name}",
            format_name_list(users)
        );
        return Err((RolloutReason::NetworkInUse, message));
    }
    let failed = rollout.describe_nodes(RevisionState::Failed);
    if *name == status.stable_revision && !failed.is_empty() {
        let message = format!(
            "revision {name} is the last good one, but was reverted on {}. Fix the cause, then \
             apply it there without verification: {annotate} {FORCE_REVISION_ANNOTATION}={name}",
            format_name_list(&failed)
        );
        return Err((RolloutReason::SettingsFailed, message));
    }

    let mut parts = Vec::new();
    let outdated = updates.iter().filter(|update| update.is_pending()).count();
    let is_verifying = nodes.iter().any(|node| node.rolling.has_settings_slot);
    if outdated > 0 || is_verifying || *name != status.stable_revision {
        let changes = settings::changed_fields(&status.stable_settings, desired).join(", ");
        let changes = match changes.as_str() {
            "" => changes,
            _ => format!(", which changes {changes},"),
        };
        let progress = match outdated {
            0 => "waiting until the updated nodes are healthy".to_owned(),
            _ => format!("{} left", format_count(outdated, "node")),
        };
        parts.push(format!(
            "revision {name}{changes} is rolling out: {progress}"
        ));
    }
    if updates.contains(&Update::Deferred) {
        parts.push("some nodes wait for their new pods, or for their daemons to be ready".into());
    }
    let can_prove = |node: &settings::Recipient<'_>| node.rolling.is_healthy() && !node.is_new();
    if *name != status.stable_revision && !is_verifying && !nodes.iter().any(can_prove) {
        parts.push(format!(
            "no node is healthy, so none may prove it. To apply it anyway, run: {annotate} \
             {FORCE_REVISION_ANNOTATION}={name}"
        ));
    }
    let inconclusive = rollout.describe_nodes(RevisionState::Inconclusive);
    if !inconclusive.is_empty() {
        let details = format_name_list(&inconclusive);
        parts.push(format!(
            "the result is inconclusive, and is retried on {details}"
        ));
    }
    let mut pods = nodes.iter().flat_map(|node| &node.rolling.pods);
    if !desired_templates.is_empty() && pods.any(|pod| !templates::is_from(pod, desired_templates))
    {
        parts.push("some nodes run outdated pods".into());
    }

    if parts.is_empty() {
        return Ok((RolloutReason::RolloutComplete, format!("revision {name}")));
    }
    Ok((RolloutReason::RolloutProgressing, parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::rolling_update("RollingUpdate", "are restored. Correct")]
    #[case::on_delete(
        "OnDelete",
        "are restored, but you have to delete the failed pod. Correct"
    )]
    fn pod_failure_hint_follows_strategy(#[case] strategy: &str, #[case] expected: &str) {
        let chassis: OVNChassis = serde_json::from_value(json!({
            "metadata": {"name": "c", "namespace": "ovn"},
            "spec": {"nodeSelector": {"n": "true"}, "updateStrategy": {"type": strategy}},
        }))
        .unwrap();
        let failure = RolloutFailure {
            revision: "r".into(),
            change: "image ovn:new".into(),
            node: "a".into(),
            symptom: "pod p cannot start".into(),
        };

        let message = format_pod_failure(&chassis, &failure);
        assert!(message.contains(expected), "{message}");
    }
}
