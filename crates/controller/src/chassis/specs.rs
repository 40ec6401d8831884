//! Writes each node's role, and the fields that the provisioner has planned, to its OVNChassisNode.
//! Creates the OVNChassisNodes that are missing.

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::SYSTEM_ID_ANNOTATION;
use ovn_chassis_api::{
    NodeFields, NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role,
};
use ovn_chassis_runtime::k8s::nodes::system_uuid;
use ovn_chassis_runtime::k8s::{KubeError, Result, call, merge_patch};
use ovn_chassis_runtime::ops::fail_point;
use serde_json::Value;

use crate::context::Context;
use crate::lifecycle::blocked_removal::{explain_missing_confirmation, explain_obstacle};
use crate::lifecycle::guard::Cause;
use crate::membership::{Member, Membership};
use crate::provisioner::Plan;
use crate::resources::node::{chassis_node, with_settings};

/// Keeps a large change from delaying the status.
const MAX_WRITES_PER_RECONCILE: usize = 200;
const MAX_CONCURRENT_WRITES: usize = 16;

/// Writes the specs that have changed, and creates the missing OVNChassisNodes. Returns whether
/// there were any.
///
/// # Errors
///
/// Returns the first error in node order, so that every reconcile reports the same one.
pub async fn write(membership: &Membership<'_>, plan: &Plan) -> Result<bool> {
    let ctx = membership.ctx;
    let chassis = membership.chassis;
    if chassis.orphans_nodes() {
        return Ok(false);
    }

    let patches = membership.members.iter().filter_map(|member| {
        let chassis_node = &member.assessed.chassis_node;
        let fields = plan.members.get(member.assessed.name())?;
        let spec = desired_spec(member, fields)?;
        let patch = merge_patch(&chassis_node.spec, &spec)?;
        Some(patch_spec(ctx, chassis_node, patch).boxed())
    });
    let creations = membership
        .new_nodes
        .iter()
        .map(|node| create_chassis_node(ctx, chassis, node, &plan.new_nodes).boxed());
    let writes: Vec<_> = patches
        .chain(creations)
        .take(MAX_WRITES_PER_RECONCILE)
        .collect();
    let has_writes = !writes.is_empty();

    let results: Vec<_> = stream::iter(writes)
        .buffered(MAX_CONCURRENT_WRITES)
        .collect()
        .await;
    results.into_iter().collect::<Result<()>>()?;
    Ok(has_writes)
}

/// Returns the new spec of a member, or `None` if it does not change.
fn desired_spec(member: &Member, fields: &NodeFields) -> Option<OVNChassisNodeSpec> {
    let Member {
        assessed,
        allowed,
        decision,
        ..
    } = member;
    let current = &assessed.chassis_node.spec;
    let machine = assessed.node.as_deref().and_then(system_uuid);
    let machine = machine.or_else(|| current.machine.clone());
    let blocked_removal = decision.obstacle.as_ref().map(explain_obstacle);
    let blocked_removal =
        blocked_removal.or_else(|| explain_missing_confirmation(*allowed, assessed));
    let in_mass_removal = allowed.cause == Some(Cause::MassRemoval);

    let is_unchanged = current.role == decision.role
        && current.blocked_removal == blocked_removal
        && current.in_mass_removal == in_mass_removal
        && current.machine == machine
        && fields.are_in(current);
    if is_unchanged || assessed.chassis_node.phase() == NodePhase::Gone {
        return None;
    }

    let mut spec = OVNChassisNodeSpec {
        role: decision.role,
        blocked_removal,
        in_mass_removal,
        machine,
        ..current.clone()
    };
    if spec.role > current.role {
        spec.removal_time = None;
    } else if spec.role < current.role && allowed.removes_role_in_use {
        spec.removal_time = Some(Time(call::now()));
    }
    fields.copy_to(&mut spec);
    Some(with_settings(&assessed.chassis, spec))
}

async fn patch_spec(ctx: &Context, node: &OVNChassisNode, patch: Value) -> Result<()> {
    match ctx.patch_spec(node, patch).await {
        // The next reconcile sees the newer version.
        Err(error) if error.is_stale() => Ok(()),
        result => result,
    }
}

/// Creates the OVNChassisNode of a node.
///
/// If an earlier one was deleted by hand, the node starts with its previous role, system-id and
/// gateway flag. Only [`crate::lifecycle::roles`] removes a role.
async fn create_chassis_node(
    ctx: &Context,
    chassis: &OVNChassis,
    node: &Node,
    fields: &NodeFields,
) -> Result<()> {
    let name = node.name_any();
    let previous = chassis.node_record(&name).cloned().unwrap_or_default();
    let previous_role = if previous.serves_as_gateway {
        Role::Gateway
    } else {
        Role::Chassis
    };
    let role = chassis.desired_role(node).max(previous_role);

    let mut desired = chassis_node(chassis, &NodeName::new(name), role, system_uuid(node));
    let annotated_id = node.annotations().get(SYSTEM_ID_ANNOTATION);
    desired.spec.system_id = previous.system_id.filter(|id| annotated_id == Some(id));
    let has_flag = previous.serves_as_gateway && desired.spec.system_id.is_some();
    desired.spec.gateway_flag.set(has_flag);
    fields.copy_to(&mut desired.spec);
    desired.spec = with_settings(chassis, desired.spec);

    match ctx.api.create(&desired).await {
        Ok(created) => ctx.chassis_nodes.put(created),
        // Another OVNChassis in the namespace created it first.
        Err(KubeError::AlreadyExists { .. }) => {}
        Err(error) => return Err(error),
    }
    fail_point("node-object-created");
    Ok(())
}
