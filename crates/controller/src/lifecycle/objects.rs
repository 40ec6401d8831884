//! Writes to a node's OVNChassisNode and Node objects.

use kube::ResourceExt;
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, FORCE_DRAIN_ANNOTATION, OWNER_LABEL, SELECTORS_ANNOTATION,
    SYSTEM_ID_ANNOTATION,
};
use ovn_chassis_api::{Lifecycle, NodePhase, OVNChassisNode, Role, Selectors};
use ovn_chassis_runtime::k8s::{Result, finalizers_with, merge_patch, unreadable_fields};
use serde_json::json;

use super::observation::ObservedNode;
use super::report;
use crate::context::Context;
use crate::gateway::moves::transfers::Assignment;

/// Writes `status.lifecycle.transfers` of some nodes.
pub async fn assign_transfers(ctx: &Context, assignments: &[Assignment]) -> Result<()> {
    for (chassis_node, transfers) in assignments {
        let lifecycle = Lifecycle {
            transfers: transfers.clone(),
            ..chassis_node.lifecycle().clone()
        };
        patch_lifecycle(ctx, chassis_node, lifecycle).await?;
    }
    Ok(())
}

/// Writes `status.lifecycle`.
///
/// # Errors
///
/// Fails with a conflict if the object has changed since `chassis_node` was read.
pub async fn patch_lifecycle(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
    lifecycle: Lifecycle,
) -> Result<()> {
    let Some(lifecycle) = merge_patch(chassis_node.lifecycle(), &report::truncate(lifecycle))
    else {
        return Ok(());
    };
    let patch = json!({ "status": { "lifecycle": lifecycle } });
    ctx.patch_chassis_node(chassis_node, patch).await
}

/// Fails with a conflict if the object has changed since `chassis_node` was read.
pub async fn check_unchanged(ctx: &Context, chassis_node: &OVNChassisNode) -> Result<()> {
    let patch = json!({});
    ctx.api.patch(&ctx.chassis_nodes, chassis_node, patch).await
}

/// Removes our finalizer from an OVNChassisNode.
pub async fn remove_finalizer(ctx: &Context, chassis_node: &OVNChassisNode) -> Result<()> {
    let patch = json!({ "metadata": { "finalizers": finalizers_with(chassis_node, false) } });
    ctx.api.patch(&ctx.chassis_nodes, chassis_node, patch).await
}

/// Removes our finalizer from an OVNChassisNode and deletes it.
pub async fn delete_chassis_node(ctx: &Context, chassis_node: &OVNChassisNode) -> Result<()> {
    remove_finalizer(ctx, chassis_node).await?;
    ctx.api.delete(&ctx.chassis_nodes, chassis_node).await
}

/// Overwrites a field that the controller owns but cannot read, such as an enum value of a later
/// release. The reconcilers then derive its value again. Returns whether there was such a field.
pub async fn reset_unreadable_field(ctx: &Context, chassis_node: &OVNChassisNode) -> Result<bool> {
    for path in unreadable_fields(chassis_node).paths() {
        let patch = match path.split_once('.') {
            // Only the chassis reconciler removes a role.
            Some(("spec", "role")) if chassis_node.spec.gateway => {
                json!({ "spec": { "role": Role::Gateway } })
            }
            Some(("spec", name)) => json!({ "spec": { name: json!(chassis_node.spec).get(name) } }),
            Some(("status", "lifecycle")) => json!({ "status": { "lifecycle": null } }),
            _ => continue,
        };
        ctx.api
            .patch(&ctx.chassis_nodes, chassis_node, patch)
            .await?;
        return Ok(true);
    }
    Ok(false)
}

/// Keeps the owner label, the system-id and the selectors on the Node for as long as its pods are
/// needed. Returns whether the Node was patched.
pub async fn sync_node_metadata(ctx: &Context, observed: &ObservedNode) -> Result<bool> {
    let chassis_node = &observed.chassis_node;
    let Some(node) = &observed.node else {
        return Ok(false);
    };
    if observed.phase.is_shutting_down() {
        return release_node(ctx, chassis_node).await;
    }

    let label = chassis_node.owner().owner_label_value();
    let annotated_id = node.annotations().get(SYSTEM_ID_ANNOTATION);
    let id = chassis_node.spec.system_id.as_ref().or(annotated_id);
    let selectors = Selectors::for_node(&observed.chassis, node).to_json();
    let is_current = node.labels().get(OWNER_LABEL) == Some(&label)
        && annotated_id == id
        && node.annotations().get(SELECTORS_ANNOTATION) == Some(&selectors);
    // `force-drain` applies to one drain. It stays if the labels already request the next step.
    let has_selected_role = observed.chassis.desired_role(node) >= chassis_node.spec.role;
    let is_drained = observed.phase == NodePhase::Evacuated && has_selected_role;

    let metadata = if is_drained && node.annotations().contains_key(FORCE_DRAIN_ANNOTATION) {
        json!({ "annotations": { FORCE_DRAIN_ANNOTATION: null } })
    } else if has_selected_role && node.annotations().contains_key(ALLOW_LEAVING_ANNOTATION) {
        // If the annotation stayed, it would confirm a later removal by accident. The resource
        // version keeps this patch from deleting a confirmation that has just been added.
        json!({
            "resourceVersion": node.resource_version(),
            "annotations": { ALLOW_LEAVING_ANNOTATION: null },
        })
    } else if !is_current {
        json!({
            "labels": { OWNER_LABEL: label },
            "annotations": {
                SELECTORS_ANNOTATION: selectors,
                SYSTEM_ID_ANNOTATION: id,
            },
        })
    } else {
        return Ok(false);
    };

    ctx.api.patch_node(&ctx.nodes, node, metadata).await?;
    Ok(true)
}

/// Removes the owner label from the Node, which terminates its pods. The system-id annotation stays
/// in case the node returns. Returns whether the Node was patched.
pub async fn release_node(ctx: &Context, chassis_node: &OVNChassisNode) -> Result<bool> {
    let Some(node) = ctx.node_of(chassis_node) else {
        return Ok(false);
    };
    if node.labels().get(OWNER_LABEL) != Some(&chassis_node.owner().owner_label_value()) {
        return Ok(false);
    }

    let metadata = json!({
        "labels": { OWNER_LABEL: null },
        "annotations": {
            SELECTORS_ANNOTATION: null,
            ALLOW_LEAVING_ANNOTATION: null,
            FORCE_DRAIN_ANNOTATION: null,
        },
    });
    ctx.api.patch_node(&ctx.nodes, &node, metadata).await?;
    Ok(true)
}
