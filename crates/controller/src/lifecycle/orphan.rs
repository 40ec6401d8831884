//! Ends the management of a node without draining it.

use std::sync::Arc;
use std::time::Instant;

use kube::ResourceExt;
use kube::runtime::controller::Action;
use ovn_chassis_api::{HoldDown, OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::Result;
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::ops::format_error_chain;

use super::objects::{self, delete_chassis_node, patch_lifecycle};
use super::observation::find_jobs;
use super::state::NodeState;
use super::transactions::{self, TRANSACTION_RETRY_DELAY};
use super::{jobs, node_metadata, report};
use crate::context::Context;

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
/// database rows stay. After `--cascade=orphan`, so do the pods and the OVNChassisNode.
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

    // The daemons keep running, so the ports would fail back to a gateway that cannot serve them.
    let hold_down = chassis_node.lifecycle().placement.hold_down.as_ref();
    let must_stay_parked = !chassis_node.has_owner() && hold_down.is_some_and(HoldDown::is_failing);
    if must_stay_parked {
        warn_not_restored(ctx, chassis_node, "it has stopped forwarding").await;
    } else if let Err(error) = transactions::restore_orphan_priority(ctx, chassis_node).await {
        let may_connect = ctx.databases(&owner).is_some() || ctx.chassis.get(&owner).is_some();
        if may_connect && orphaned_at.elapsed() < ctx.settings.job_deadline() {
            patch_lifecycle(ctx, chassis_node, report::restoring(chassis_node)).await?;
            return Ok(Action::requeue(TRANSACTION_RETRY_DELAY));
        }
        warn_not_restored(ctx, chassis_node, &format_error_chain(&error)).await;
    }

    for job in find_jobs(ctx, chassis_node).values() {
        if jobs::belongs_to(job, chassis_node) {
            ctx.api.delete(&ctx.jobs, job).await?;
        }
    }

    // This fails if the cache has missed that the garbage collector removed the owner reference.
    objects::check_unchanged(ctx, chassis_node).await?;
    if chassis_node.has_owner() {
        let release = |node: &_| node_metadata::plan_release(chassis_node, node);
        objects::patch_node(ctx, chassis_node, release).await?;
        delete_chassis_node(ctx, chassis_node).await?;
    } else {
        objects::remove_finalizer(ctx, chassis_node).await?;
    }
    Ok(Action::await_change())
}

async fn warn_not_restored(ctx: &Context, chassis_node: &OVNChassisNode, cause: &str) {
    let note = report::format_not_restored(chassis_node, cause);
    tracing::warn!("{note}");
    let event = warning("GatewayPriorityNotRestored", &note);
    ctx.events.publish(&reference(chassis_node), &event).await;
}
