//! Writes to a node's OVNChassisNode and Node objects.

use k8s_openapi::api::core::v1::Node;
use ovn_chassis_api::{Lifecycle, OVNChassisNode, Role};
use ovn_chassis_runtime::k8s::{Result, finalizers_with, merge_patch, unreadable_fields};
use serde_json::{Value, json};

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
        let patch = match path.rsplit_once('.') {
            // Only the chassis reconciler removes a role.
            Some(("spec", "role")) if chassis_node.spec.gateway_flag.is_set() => {
                json!({ "spec": { "role": Role::Gateway } })
            }
            Some(("spec", name)) => json!({ "spec": { name: json!(chassis_node.spec).get(name) } }),
            Some(("status.lifecycle", name)) => {
                json!({ "status": { "lifecycle": { name: null } } })
            }
            _ => continue,
        };
        ctx.api
            .patch(&ctx.chassis_nodes, chassis_node, patch)
            .await?;
        return Ok(true);
    }
    Ok(false)
}

/// Writes the labels and annotations that `plan` returns for the Node, if that exists.
pub async fn patch_node(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
    plan: impl FnOnce(&Node) -> Option<Value>,
) -> Result<()> {
    if let Some(node) = ctx.node_of(chassis_node)
        && let Some(metadata) = plan(&node)
    {
        ctx.api.patch_node(&ctx.nodes, &node, metadata).await?;
    }
    Ok(())
}
