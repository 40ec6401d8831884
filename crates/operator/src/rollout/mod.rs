//! How new pods and settings reach the nodes. `docs/operator/rollouts.md` has the rules. Pure.
//!
//! [`targets`] determines the revisions, and `results` and `progress` decide whether they have
//! succeeded or failed. `concurrency` chooses the nodes to update next, and [`update`] takes each
//! of them through its steps. [`plan`] combines these.

pub mod annotations;
mod concurrency;
pub mod node;
mod progress;
mod report;
mod results;
mod settings;
pub mod targets;
pub mod templates;
pub mod update;

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::conditions::{ConditionSpec, Outcome};
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::reason::RolloutReason;
use ovn_chassis_api::{Change, NodeFields, RolloutStatus};
use ovn_chassis_controller::lifecycle::roles::PortLookup;

use self::concurrency::{Decision, PendingUpdate};
use self::node::RolloutNode;
use self::progress::{NodeProgress, Rollout};
pub use self::report::format_failure;
use self::settings::ImmediateSettings;
use self::targets::{Inputs, Targets};
use self::update::PodAction;

/// The result of [`plan`].
pub struct Plan {
    /// If this differs from `status.rollout`, the caller must store it, discard the rest of the
    /// plan and plan again. This ensures that a new leader never repeats a failed revision.
    pub status: RolloutStatus,
    /// One entry per node.
    pub nodes: Vec<NodePlan>,
    /// The condition `RolloutReady`.
    pub condition: Outcome<RolloutReason>,
    /// The condition `Reconciling` or `Stalled`, if either is True.
    pub progress: Option<ConditionSpec>,
    /// The image that the rollout of pods has completed with, if it has.
    pub installed_image: Option<String>,
    /// Whether any node is being updated, or is ready to be.
    pub is_active: bool,
}

/// What is next for one node.
#[derive(Debug, Default)]
pub struct NodePlan {
    /// The new spec fields. The caller fills in `ovn_remote_members`.
    pub fields: NodeFields,
    pub pod_actions: Vec<PodAction>,
}

/// Decides the next step of both rollouts. `name_of` returns the node name of a chassis.
pub fn plan(
    inputs: Inputs<'_>,
    nodes: &[RolloutNode],
    lookup: PortLookup<'_>,
    name_of: &dyn Fn(&SystemId) -> String,
) -> Plan {
    let targets = Targets::new(inputs, nodes);
    let rollout = Rollout::new(&targets, nodes);
    let pending_updates = Vec::from_iter(
        rollout
            .nodes
            .iter()
            .map(|node| rollout.find_pending_update(node)),
    );
    let decisions = concurrency::plan(
        nodes,
        &pending_updates,
        &targets,
        rollout.revision_counts,
        lookup,
    );

    let mut plans = Vec::new();
    let mut delays = BTreeSet::new();
    for ((progress, pending), decision) in
        rollout.nodes.iter().zip(&pending_updates).zip(&decisions)
    {
        plans.push(plan_node(&targets, progress, pending.as_ref(), decision));
        delays.extend(report::describe_delay(progress.node, decision, name_of));
    }

    let pods = rollout.revision_counts.pods;
    let is_installed = pods.is_last_good && pods.available > 0 && pods.waiting + pods.updating == 0;
    let images = templates::images(targets.stable_templates());
    let image = images.first().filter(|_| is_installed);
    let condition = report::condition(&rollout, delays);
    Plan {
        status: rollout.next_status(),
        nodes: plans,
        progress: report::progress(&rollout, &condition),
        condition,
        installed_image: image.map(|image| (*image).to_owned()),
        is_active: pending_updates.iter().any(Option::is_some)
            || nodes.iter().any(|n| n.current_update().is_some()),
    }
}

fn plan_node(
    targets: &Targets<'_>,
    progress: &NodeProgress<'_>,
    pending: Option<&PendingUpdate<'_>>,
    decision: &Decision,
) -> NodePlan {
    let node = progress.node;
    let mut fields = NodeFields {
        current_update: node.current_update().cloned(),
        updates: progress.history.clone(),
        ..NodeFields::default()
    };

    if let Some(settings) = settings::plan_immediate(node, &progress.history, targets) {
        apply_immediate(targets, settings, &mut fields);
    } else {
        match (decision, pending) {
            (Decision::Start, Some(pending)) => {
                let update = update::begin(node, targets, pending.change, pending.revision);
                fields.current_update = Some(update);
            }
            (Decision::Block | Decision::AwaitSuccessors(_), _) => fields.current_update = None,
            (Decision::Start | Decision::Unchanged | Decision::Pause, _) => {}
        }
        update::advance(node, targets, *decision == Decision::Pause, &mut fields);
    }

    // Store the step before changing any pod, so that a new leader can resume it.
    let is_stored = fields.current_update.as_ref() == node.current_update();
    let pod_actions = is_stored.then(|| update::plan_pods(node, targets));
    NodePlan {
        fields,
        pod_actions: pod_actions.unwrap_or_default(),
    }
}

fn apply_immediate(targets: &Targets<'_>, settings: ImmediateSettings, fields: &mut NodeFields) {
    fields.skip_verification = settings == ImmediateSettings::Forced;
    fields.settings = Some(match settings {
        ImmediateSettings::Forced => targets.inputs.settings.clone(),
        ImmediateSettings::LastGood => targets.status.stable_settings.clone(),
    });
    // Forget the update to the replaced settings, so that it can be repeated, unless it failed.
    let record = &mut fields.updates.settings;
    record.take_if(|record| record.failure.is_none());

    // If the node was verifying other settings, its update continues with a new deadline.
    if let Some(update) = &mut fields.current_update
        && update.change == Change::Settings
    {
        update.step_time = Time(targets.inputs.now);
    }
}
