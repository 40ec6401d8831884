//! Applies the changes that [`jobs::plan`] returns.

use futures::future::join_all;
use k8s_openapi::api::batch::v1::Job;
use ovn_chassis_api::DrainFailure;
use ovn_chassis_api::names::JobKind;
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::jobs::{completed_patch, failed_patch, started_patch};
use ovn_chassis_runtime::k8s::{KubeError, ObjectKey, Result};
use ovn_chassis_runtime::ops::fail_point;
use serde_json::json;

use super::jobs::{self, Step};
use super::observation::ObservedNode;
use super::report;
use crate::context::Context;
use crate::resources::jobs::{failure_log_pod, job};

/// Brings the Jobs of a node in line with its phase. Returns whether anything had to change.
pub async fn sync(ctx: &Context, observed: &ObservedNode) -> Result<bool> {
    let entry = observed.chassis.node_record(observed.name.as_str());
    let changes = jobs::plan(&observed.chassis_node, entry, &observed.jobs);

    // The first error in plan order wins, so that every reconcile reports the same one.
    let requests = changes
        .iter()
        .map(|(kind, change)| apply(ctx, observed, *kind, change));
    for result in join_all(requests).await {
        result?;
    }

    if changes
        .iter()
        .any(|(_, change)| matches!(change, Step::Complete(_)))
    {
        fail_point("job-complete");
    }
    Ok(!changes.is_empty())
}

async fn apply(ctx: &Context, observed: &ObservedNode, kind: JobKind, change: &Step) -> Result<()> {
    let Some(job) = observed.jobs.get(&kind) else {
        return create(ctx, observed, kind).await;
    };

    let patch = match change {
        Step::Create => return Ok(()),
        Step::Delete => return ctx.api.delete(&ctx.jobs, job).await,
        Step::Start => started_patch(observed.now),
        Step::Complete(message) => completed_patch(job, observed.now, message),
        Step::Fail(failure) => return fail(ctx, observed, job, failure).await,
    };
    ctx.api.patch(&ctx.jobs, job, patch).await
}

async fn create(ctx: &Context, observed: &ObservedNode, kind: JobKind) -> Result<()> {
    let deadline_seconds = ctx.settings.job_deadline_seconds;
    let job = job(
        &observed.chassis,
        &ctx.image,
        deadline_seconds,
        kind,
        &observed.name,
    );

    let created = match ctx.api.create(&job).await {
        Err(error @ KubeError::AlreadyExists { .. }) => {
            match ctx.api.get::<Job>(&ObjectKey::from_object(&job)).await? {
                // This controller created it, but it is not in the cache yet.
                Some(existing) if jobs::node_name(&existing).is_some() => existing,
                Some(existing) if jobs::is_leftover(&existing, &observed.chassis) => {
                    return ctx.api.delete(&ctx.jobs, &existing).await;
                }
                _ => return Err(error),
            }
        }
        result => result?,
    };

    ctx.jobs.put(created);
    fail_point("job-created");
    Ok(())
}

/// Fails a Job. The `Failed` condition is set last, because a client that sees it looks for the
/// cause next.
async fn fail(
    ctx: &Context,
    observed: &ObservedNode,
    job: &Job,
    failure: &DrainFailure,
) -> Result<()> {
    // A failed Job must not expire, because its deletion retries the drain.
    let patch = json!({ "spec": { "ttlSecondsAfterFinished": null } });
    ctx.api.patch(&ctx.jobs, job, patch).await?;

    let Some(job) = &ctx.jobs.get(&ObjectKey::from_object(job)) else {
        return Ok(());
    };
    match ctx
        .api
        .create(&failure_log_pod(job, &ctx.image, &failure.message))
        .await
    {
        Ok(_) | Err(KubeError::AlreadyExists { .. }) => {}
        // The Job, the status and the event still report the cause.
        Err(error) if error.is_rejection() => {
            tracing::warn!(%error, "failed to create the pod that logs the cause");
        }
        Err(error) => return Err(error),
    }

    let note = report::format_job_failure(failure, &observed.name);
    tracing::warn!("{note}");
    let event = warning("ChassisMaintenanceJobFailed", &note);
    ctx.events
        .publish(&reference(&*observed.chassis), &event)
        .await;

    let patch = failed_patch(job, observed.now, &failure.reason, &failure.message);
    ctx.api.patch(&ctx.jobs, job, patch).await
}
