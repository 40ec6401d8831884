//! Applies the changes that [`jobs::plan`] returns.

use futures::future::join_all;
use k8s_openapi::api::batch::v1::Job;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::JobKind;
use ovn_chassis_api::{DrainFailure, OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::jobs::{completed_patch, failed_patch, started_patch};
use ovn_chassis_runtime::k8s::{KubeError, ObjectKey, Result, call};
use ovn_chassis_runtime::ops::fail_point;
use serde_json::json;

use super::jobs::{self, Step};
use super::observation::find_jobs;
use super::report;
use crate::context::Context;
use crate::resources::jobs::{failure_log_pod, job};

/// Takes one step for each Job of a node that is not in line with its phase.
pub async fn sync(
    ctx: &Context,
    chassis: &OVNChassis,
    chassis_node: &OVNChassisNode,
) -> Result<()> {
    let name = NodeName::new(&chassis_node.spec.node_name);
    let existing = find_jobs(ctx, chassis_node);
    let steps = jobs::plan(chassis_node, chassis.node_record(name.as_str()), &existing);

    let requests = steps
        .iter()
        .map(async |(kind, step)| match existing.get(kind) {
            Some(job) => apply(ctx, chassis, &name, *kind, job, step).await,
            None => create(ctx, chassis, &name, *kind).await,
        });
    // The first error in plan order wins, so that every reconcile reports the same one.
    join_all(requests).await.into_iter().collect()
}

async fn apply(
    ctx: &Context,
    chassis: &OVNChassis,
    name: &NodeName,
    kind: JobKind,
    job: &Job,
    step: &Step,
) -> Result<()> {
    let patch = match step {
        Step::Create => return Ok(()),
        Step::Delete => return ctx.api.delete(&ctx.jobs, job).await,
        Step::Replace => {
            ctx.api.delete(&ctx.jobs, job).await?;
            return create(ctx, chassis, name, kind).await;
        }
        Step::Start => started_patch(call::now()),
        Step::Complete(message) => completed_patch(job, call::now(), message),
        Step::Fail(failure) => return fail(ctx, chassis, name, job, failure).await,
    };
    ctx.api.patch(&ctx.jobs, job, patch).await?;
    fail_point("job-updated");
    Ok(())
}

async fn create(ctx: &Context, chassis: &OVNChassis, name: &NodeName, kind: JobKind) -> Result<()> {
    let deadline_seconds = ctx.settings.job_deadline_seconds.into();
    let job = job(chassis, &ctx.image, deadline_seconds, kind, name);

    let created = match ctx.api.create(&job).await {
        Err(error @ KubeError::AlreadyExists { .. }) => {
            match ctx.api.get::<Job>(&ObjectKey::from_object(&job)).await? {
                // This controller created it, but it is not in the cache yet.
                Some(existing) if jobs::node_name(&existing).is_some() => existing,
                Some(existing) if jobs::is_leftover(&existing, chassis) => {
                    ctx.api.delete(&ctx.jobs, &existing).await?;
                    ctx.api.create(&job).await?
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
    chassis: &OVNChassis,
    name: &NodeName,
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

    let note = report::format_job_failure(failure, name);
    tracing::warn!("{note}");
    let event = warning("ChassisMaintenanceJobFailed", &note);
    ctx.events.publish(&reference(chassis), &event).await;

    let patch = failed_patch(job, call::now(), &failure.reason, &failure.message);
    ctx.api.patch(&ctx.jobs, job, patch).await
}
