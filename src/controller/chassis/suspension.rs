//! Reports and ends the suspensions that [`super::acceptance`] decides.

use kube::ResourceExt;
use serde_json::json;

use super::acceptance::{Suspension, accepted_status, suspended_status};
use crate::api::{OVNChassis, OVNChassisStatus};
use crate::controller::context::Context;
use crate::k8s::events::{reference, warning};
use crate::k8s::{ObjectKey, Result, call, merge_patch};
use crate::model::names::{COMPONENT_OVS, CONFIRM_SPEC_ANNOTATION};

/// Reports a suspension in the status, the log and an event, unless the status already shows it.
pub async fn report(ctx: &Context, chassis: &OVNChassis, suspension: &Suspension) -> Result<()> {
    let key = ObjectKey::from_object(chassis);
    let condition = suspension.condition(&key);
    let status = suspended_status(chassis, &condition, call::now());
    if status == *chassis.status_or_default() {
        return Ok(());
    }

    // The event comes first, because the validation rules of a foreign CRD may reject the write.
    tracing::warn!(chassis = %key, "{}", condition.message);
    let event = warning(condition.reason, &condition.message);
    ctx.events.publish_later(reference(chassis), event);
    write_status(ctx, chassis, &status).await
}

/// Removes the confirmation annotation and accepts the spec if it was waiting for one. Returns
/// whether the OVNChassis changed.
///
/// The annotation is removed first, and also when it is premature, so that it can never confirm a
/// later loss of fields.
pub async fn consume_confirmation(
    ctx: &Context,
    chassis: &OVNChassis,
    suspension: Option<&Suspension>,
) -> Result<bool> {
    let annotation = chassis.annotations().get(CONFIRM_SPEC_ANNOTATION);
    if annotation.is_none_or(|value| value != "true") {
        return Ok(false);
    }

    let patch = json!({ "metadata": { "annotations": { CONFIRM_SPEC_ANNOTATION: null } } });
    ctx.api.patch(&ctx.chassis, chassis, patch).await?;

    if suspension == Some(&Suspension::ConfirmationRequired)
        && let Some(chassis) = ctx.chassis.get(&ObjectKey::from_object(chassis))
    {
        if let Some(directory) = deployed_database_directory(ctx, &chassis)
            && directory != chassis.spec.database_directory()
        {
            let note = format!(
                "the nodes keep their database in {directory}: set spec.ovs.databaseDirectory to \
                 that directory, then confirm the spec again"
            );
            let event = warning("ConfirmationRejected", &note);
            ctx.events.publish_later(reference(&*chassis), event);
            return Ok(true);
        }
        let status = accepted_status(&chassis, chassis.status_or_default().clone(), call::now());
        write_status(ctx, &chassis, &status).await?;
    }
    Ok(true)
}

/// The database directory of the live DaemonSet. The CRD cannot keep the field immutable once it
/// has been pruned.
fn deployed_database_directory(ctx: &Context, chassis: &OVNChassis) -> Option<String> {
    let key = ObjectKey::from_object(chassis);
    let key = ObjectKey::new(&key.namespace, key.resource_name(COMPONENT_OVS));
    let daemon_set = ctx.daemon_sets.get(&key)?;
    let pod = daemon_set.spec.as_ref()?.template.spec.as_ref()?;
    let mut variables = pod.containers.iter().flat_map(|c| c.env.iter().flatten());
    variables.find(|v| v.name == "OVS_DBDIR")?.value.clone()
}

async fn write_status(
    ctx: &Context,
    chassis: &OVNChassis,
    status: &OVNChassisStatus,
) -> Result<()> {
    let Some(patch) = merge_patch(chassis.status_or_default(), status) else {
        return Ok(());
    };
    ctx.api
        .patch(&ctx.chassis, chassis, json!({ "status": patch }))
        .await
}
