//! Ends the management of a node without draining it.

use std::sync::Arc;
use std::time::Instant;

use kube::ResourceExt;
use kube::runtime::controller::Action;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::{Result, call};
use ovn_chassis_runtime::ops::format_error_chain;

use super::objects::{self, delete_chassis_node, patch_lifecycle};
use super::observation::find_jobs;
use super::state::NodeState;
use super::transactions::{self, TRANSACTION_RETRY_DELAY};
use super::{jobs, node_metadata, report};
use crate::context::Context;
use crate::gateway::cached_cloud::CachedCloud;
use crate::gateway::cloud::Cloud;
use crate::gateway::moves::find_return_obstacle;
use crate::identity::holders;

/// Returns the OVNChassis of a node. One that was recreated under the same name does not count.
pub fn find_owner(ctx: &Context, chassis_node: &OVNChassisNode) -> Option<Arc<OVNChassis>> {
    let chassis = ctx.chassis.get(&chassis_node.owner())?;
    match chassis_node.owner_references().first() {
        Some(owner) if chassis.metadata.uid.as_ref() != Some(&owner.uid) => None,
        _ => Some(chassis),
    }
}

/// Whether the deletion of its OVNChassis leaves the node as it is.
pub fn is_orphaned(ctx: &Context, chassis: &OVNChassis, chassis_node: &OVNChassisNode) -> bool {
    // A namespace that is being deleted loses what a drain needs, and would then never go away.
    let is_namespace_terminating = || {
        let rejection = ctx.rejections_of(chassis_node).jobs;
        rejection.is_some_and(|rejection| rejection.is_namespace_terminating)
    };
    chassis.orphans_nodes()
        || chassis.has_orphan_finalizer()
        || (chassis.is_deleted() && (!chassis_node.has_owner() || is_namespace_terminating()))
}

/// Cleans up a node whose OVNChassis is gone, or is being deleted with the `Orphan` policy. The
/// database rows stay. In sidecar mode, so do the pods. After `--cascade=orphan`, so do the pods and
/// the OVNChassisNode.
pub async fn clean_up(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
    state: &mut NodeState,
) -> Result<Action> {
    let owner = chassis_node.owner();
    let has_orphan_finalizer = ctx
        .chassis
        .get(&owner)
        .is_some_and(|chassis| chassis.has_orphan_finalizer());
    if chassis_node.is_detached() || (has_orphan_finalizer && chassis_node.has_owner()) {
        // In the second case, the owner reference is about to be removed.
        return Ok(Action::await_change());
    }

    let orphaned_at = *state.orphaned_at.get_or_insert_with(Instant::now);
    ctx.api.leadership.check("restore a gateway priority")?;

    match restore_priority(ctx, chassis_node).await {
        Ok(None) => {}
        Ok(Some(obstacle)) => warn_not_restored(ctx, chassis_node, &obstacle).await,
        Err(error) => {
            let may_connect = ctx.databases(&owner).is_some() || ctx.chassis.get(&owner).is_some();
            if may_connect && orphaned_at.elapsed() < ctx.settings.job_deadline() {
                patch_lifecycle(ctx, chassis_node, report::restoring(chassis_node)).await?;
                return Ok(Action::requeue(TRANSACTION_RETRY_DELAY));
            }
            warn_not_restored(ctx, chassis_node, &format_error_chain(error.as_ref())).await;
        }
    }

    for job in find_jobs(ctx, chassis_node).values() {
        if jobs::belongs_to(job, chassis_node) {
            ctx.api.delete(&ctx.jobs, job).await?;
        }
    }

    // This fails if the cache has missed that the garbage collector removed the owner reference.
    objects::check_unchanged(ctx, chassis_node).await?;
    if chassis_node.has_owner() {
        let release = |node: &_| node_metadata::plan_orphaning(chassis_node, node);
        objects::patch_node(ctx, chassis_node, release).await?;
        delete_chassis_node(ctx, chassis_node).await?;
    } else {
        objects::remove_finalizer(ctx, chassis_node).await?;
    }
    Ok(Action::await_change())
}

/// Restores the node's gateway priority, or returns why it stays lowered.
async fn restore_priority(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
) -> anyhow::Result<Option<String>> {
    // The operator's daemons stop, so no port returns to them.
    let keeps_daemons = chassis_node.spec.external || !chassis_node.has_owner();
    if keeps_daemons && let Some(obstacle) = find_obstacle(ctx, chassis_node)? {
        return Ok(Some(obstacle));
    }
    transactions::restore_orphan_priority(ctx, chassis_node).await?;
    Ok(None)
}

/// Describes why the node could not carry the ports that have left it. Nothing would move them
/// away again.
fn find_obstacle(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
) -> std::result::Result<Option<String>, NotSynced> {
    let Some(id) = holders::owned_system_id(ctx, chassis_node) else {
        return Ok(None);
    };
    let cloud = CachedCloud::new(ctx, chassis_node.owner(), call::now());
    let is_lowered = cloud.northbound(|index| index.is_lowered(&id));
    if !is_lowered.unwrap_or(chassis_node.phase().may_be_lowered()) {
        return Ok(None);
    }

    match cloud.node(&id) {
        Some(node) => find_return_obstacle(&cloud, &node, &id),
        None => Ok(Some(
            "its OVNChassis is gone, so its health is unknown".to_owned(),
        )),
    }
}

async fn warn_not_restored(ctx: &Context, chassis_node: &OVNChassisNode, cause: &str) {
    let note = report::format_not_restored(chassis_node, cause);
    tracing::warn!("{note}");
    let event = warning("GatewayPriorityNotRestored", &note);
    ctx.events.publish(&reference(chassis_node), &event).await;
}
