//! Builds the conditions `RolloutReady`, `Reconciling` and `Stalled`. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::conditions::chassis::{RECONCILING, STALLED};
use ovn_chassis_api::conditions::{ConditionSpec, Explanation, Outcome};
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{MAX_QUOTE_BYTES, format_count, format_name_list, truncate_text};
use ovn_chassis_api::names::{FORCE_REVISION_ANNOTATION, ObjectKey, RETRY_REVISION_ANNOTATION};
use ovn_chassis_api::reason::RolloutReason;
use ovn_chassis_api::{Change, RevisionState, RolloutFailure, UpdateStep};

use super::annotations::next_value;
use super::concurrency::Decision;
use super::node::RolloutNode;
use super::progress::{NodeProgress, Rollout};
use super::results::UpdateState;
use super::targets::is_on_delete;

/// Settings come first in messages, because their names are the ones that users look up.
const CHANGES: [Change; 2] = [Change::Settings, Change::Pods];

/// `delays` are results of [`describe_delay`].
pub(super) fn condition(rollout: &Rollout<'_>, delays: BTreeSet<String>) -> Outcome<RolloutReason> {
    let failure = CHANGES
        .into_iter()
        .find_map(|change| explain_failure(rollout, change));
    let obstacle = failure
        .or_else(|| explain_networks_in_use(rollout))
        .or_else(|| explain_staging_failure(rollout))
        .or_else(|| CHANGES.into_iter().find_map(|c| explain_stall(rollout, c)));
    if let Some(explanation) = obstacle {
        return Err(explanation);
    }

    let progress = CHANGES.into_iter();
    let mut parts =
        Vec::from_iter(progress.filter_map(|change| describe_progress(rollout, change)));
    let reason = if parts.is_empty() {
        let [settings, pods] = CHANGES.map(|change| name_revision(rollout, change));
        parts.push(format!("{settings}, {pods}"));
        RolloutReason::RolloutComplete
    } else {
        parts.extend((!delays.is_empty()).then(|| format_name_list(&Vec::from_iter(delays))));
        RolloutReason::RolloutProgressing
    };
    parts.extend(
        CHANGES
            .into_iter()
            .filter_map(|c| describe_skipped(rollout, c)),
    );
    Ok((reason, parts.join("; ")))
}

/// Returns `Reconciling` or `Stalled` until every running node has the desired revisions. `outcome`
/// is the result of [`condition`].
///
/// A rollout can complete without some nodes. A later step, such as the upgrade of `ovn-northd`,
/// has to wait for those too.
pub(super) fn progress(
    rollout: &Rollout<'_>,
    outcome: &Outcome<RolloutReason>,
) -> Option<ConditionSpec> {
    let has_node_in = |state| {
        let mut changes = CHANGES.into_iter();
        changes.any(|change| rollout.nodes_in(change, state).next().is_some())
    };
    let (type_, reason) = match outcome {
        Err((reason, _)) => (STALLED, *reason),
        Ok((reason @ RolloutReason::RolloutProgressing, _)) => (RECONCILING, *reason),
        Ok(_) if has_node_in(UpdateState::Skipped) => (STALLED, RolloutReason::RolloutStalled),
        Ok(_) if has_node_in(UpdateState::Postponed) => {
            (RECONCILING, RolloutReason::RolloutProgressing)
        }
        Ok(_) => return None,
    };
    let (Ok((_, message)) | Err((_, message))) = outcome;
    Some(ConditionSpec::new(type_, Ok((reason, message.clone()))))
}

/// Describes a failure for the condition and the event.
pub fn format_failure(failure: &RolloutFailure) -> String {
    format!(
        "revision {}, which changes {}, failed on node {}: {}",
        failure.revision, failure.change, failure.node, failure.symptom
    )
}

/// Describes what keeps the node from its update or from its next step, if that is another node
/// or a blocked move.
pub(super) fn describe_delay(
    node: &RolloutNode,
    decision: &Decision,
    name_of: &dyn Fn(&SystemId) -> String,
) -> Option<String> {
    if let Decision::AwaitSuccessors(ids) = decision {
        return Some(format!(
            "{} waits until {} is no longer parked or cordoned, and can take its gateway ports",
            node.name(),
            format_name_list(&Vec::from_iter(ids.iter().map(name_of)))
        ));
    }
    if node.is_move_blocked() && node.current_update()?.step == UpdateStep::Parking {
        let cause = node.assessed.chassis_node.lifecycle().message.as_ref()?;
        return Some(format!("{}: {cause}", node.name()));
    }
    let is_blocked = node.awaits_move && node.current_update()?.step == UpdateStep::Staging;
    is_blocked.then(|| "gateway ports are moving".to_owned())
}

fn name_revision(rollout: &Rollout<'_>, change: Change) -> String {
    let name = &rollout.targets.revision(change).name;
    match change {
        Change::Pods => format!("pod revision {name}"),
        Change::Settings => format!("revision {name}"),
    }
}

/// Returns the command that sets an annotation to the desired revision.
fn format_command(rollout: &Rollout<'_>, annotation: &str, change: Change) -> String {
    let chassis = rollout.targets.inputs.chassis;
    let ObjectKey { namespace, name } = ObjectKey::from_object(chassis);
    let value = next_value(chassis, annotation, &rollout.targets.revision(change).name);
    format!("kubectl annotate --overwrite ovnchassis {name} -n {namespace} {annotation}={value}")
}

fn explain_failure(rollout: &Rollout<'_>, change: Change) -> Option<Explanation<RolloutReason>> {
    let status = &rollout.targets.status;
    let (reason, failure) = match change {
        Change::Pods => (RolloutReason::PodsFailed, status.pods.failure.as_ref()?),
        Change::Settings => (RolloutReason::SettingsFailed, status.failure.as_ref()?),
    };

    let advice = if rollout.targets.revision(change).is_last_good() {
        let force = format_command(rollout, FORCE_REVISION_ANNOTATION, change);
        format!(
            "It is the last good one. Fix the node, correct the spec, or continue with: {force}"
        )
    } else {
        format!(
            "No further node gets it. Correct the spec, or try again with: {}. If the disruption \
             is intended, set {FORCE_REVISION_ANNOTATION}={} instead",
            format_command(rollout, RETRY_REVISION_ANNOTATION, change),
            next_value(
                rollout.targets.inputs.chassis,
                FORCE_REVISION_ANNOTATION,
                &failure.revision
            )
        )
    };
    Some((reason, format!("{}. {advice}", format_failure(failure))))
}

fn explain_networks_in_use(rollout: &Rollout<'_>) -> Option<Explanation<RolloutReason>> {
    let (network, users) = rollout.targets.networks_in_use.first_key_value()?;
    let message = format!(
        "{} removes physical network {network} from spec.bridgeMappings, but ports use it on {}. \
         No node gets it. Correct the spec, remove these ports, or disconnect them with: {}",
        name_revision(rollout, Change::Settings),
        format_name_list(users),
        format_command(rollout, FORCE_REVISION_ANNOTATION, Change::Settings)
    );
    Some((RolloutReason::NetworkInUse, message))
}

fn explain_staging_failure(rollout: &Rollout<'_>) -> Option<Explanation<RolloutReason>> {
    let counts = &rollout.revision_counts.pods;
    let postponed = rollout.nodes_in(Change::Pods, UpdateState::Postponed);
    let mut failures =
        postponed.filter_map(|n| Some((n.node, n.history.staging_failure.as_ref()?)));
    let (node, failure) = failures.next().filter(|_| counts.cannot_start())?;
    let message = format!(
        "{}, which changes {}, does not start on {}, such as {}: {}. The old pods keep running, \
         and the nodes try again by themselves. Correct the spec, or fix the cause",
        name_revision(rollout, Change::Pods),
        rollout.describe_change(Change::Pods),
        format_count(counts.postponed, "node"),
        node.name(),
        failure.message
    );
    Some((RolloutReason::PodsFailed, message))
}

/// Explains that only unhealthy nodes have the revision, and that no other node may get it.
fn explain_stall(rollout: &Rollout<'_>, change: Change) -> Option<Explanation<RolloutReason>> {
    let counts = rollout.revision_counts.get(change);
    let mut waiting = rollout.nodes_in(change, UpdateState::Waiting);
    let is_tested = counts.is_last_good || counts.available > 0;
    let may_be_tested = counts.updating + counts.degraded > 0
        || waiting.any(|progress| counts.admits(progress.node.health_state()));
    if is_tested || may_be_tested || counts.unavailable == 0 {
        return None;
    }

    let unavailable = rollout.nodes_in(change, UpdateState::Unavailable);
    let causes =
        unavailable.map(|progress| quote(progress.node, &progress.node.describe_failure()));
    let message = format!(
        "{} cannot be verified, because only unhealthy nodes have it: {}. Fix one of them, \
         correct the spec, or continue with: {}",
        name_revision(rollout, change),
        format_name_list(&Vec::from_iter(causes)),
        format_command(rollout, FORCE_REVISION_ANNOTATION, change)
    );
    Some((RolloutReason::RolloutStalled, message))
}

fn describe_progress(rollout: &Rollout<'_>, change: Change) -> Option<String> {
    let counts = rollout.revision_counts.get(change);
    let revision = name_revision(rollout, change);
    let left = format_count(counts.waiting + counts.updating, "node");
    if counts.is_last_good && counts.waiting + counts.updating == 0 {
        return None;
    }
    if change == Change::Pods && is_on_delete(rollout.targets.inputs.chassis) {
        return Some(format!(
            "{revision} waits until you delete the old pods of {left}"
        ));
    }
    if change == Change::Pods && rollout.targets.inputs.is_image_blocked {
        return Some(format!(
            "{revision} waits until the OVNCentral has its new image"
        ));
    }

    let mut text = revision;
    if !counts.is_last_good {
        text += &format!(", which changes {},", rollout.describe_change(change));
    }
    text += &format!(" is rolling out: {left} left");

    let nodes = rollout.nodes.iter();
    let states =
        Vec::from_iter(nodes.filter_map(|progress| describe_state(rollout, progress, change)));
    if !states.is_empty() {
        text += &format!(", at {}", format_name_list(&states));
    } else if rollout
        .nodes_in(change, UpdateState::Waiting)
        .any(|n| rollout.find_pending_update(n).is_none())
    {
        text += ", some of which wait for their new pods, or for their daemons to be ready";
    }
    if counts.available == 0
        && !rollout
            .nodes
            .iter()
            .any(|progress| progress.node.is_healthy())
    {
        let force = format_command(rollout, FORCE_REVISION_ANNOTATION, change);
        text += &format!("; no node is healthy, so none can verify it. To continue, run: {force}");
    }
    Some(text)
}

/// Describes a node that the rollout is watching.
fn describe_state(
    rollout: &Rollout<'_>,
    progress: &NodeProgress<'_>,
    change: Change,
) -> Option<String> {
    let node = progress.node;
    let verification = node.verification(&rollout.targets.revision(change).name);
    match progress.states.get(change) {
        UpdateState::Updating if verification == RevisionState::Inconclusive => {
            let details = node.verification_message().unwrap_or_default();
            Some(quote(
                node,
                &format!("inconclusive, and retried: {details}"),
            ))
        }
        UpdateState::Updating => Some(quote(node, &format!("{:?}", node.current_update()?.step))),
        UpdateState::Degraded => Some(quote(node, &node.describe_failure())),
        _ => None,
    }
}

fn describe_skipped(rollout: &Rollout<'_>, change: Change) -> Option<String> {
    let mut has_failures = false;
    let mut nodes = Vec::new();
    let mut down = Vec::new();
    for progress in &rollout.nodes {
        let NodeProgress { node, history, .. } = progress;
        let cause = match progress.states.get(change) {
            UpdateState::Failed | UpdateState::Skipped => {
                has_failures = true;
                history.record(change)?.failure.as_deref()?
            }
            UpdateState::Postponed => &history.staging_failure.as_ref()?.message,
            UpdateState::Ineligible if node.is_down(change) && !node.is_draining() => {
                down.push(quote(node, "down"));
                continue;
            }
            _ => continue,
        };
        nodes.push(quote(node, cause));
    }

    // Nodes that are down come last, because a long list is truncated and they matter least.
    nodes.append(&mut down);
    nodes.first()?;
    let revision = name_revision(rollout, change);
    let mut text = format!("{revision} skips {}", format_name_list(&nodes));
    if has_failures {
        let retry = format_command(rollout, RETRY_REVISION_ANNOTATION, change);
        text += &format!(". To try the failed nodes again, run: {retry}");
    }
    Some(text)
}

fn quote(node: &RolloutNode, text: &str) -> String {
    format!("{} ({})", node.name(), truncate_text(text, MAX_QUOTE_BYTES))
}
