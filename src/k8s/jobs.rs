//! The status of our Jobs. Their `spec.managedBy` is ours, so the controller writes it, by the Job API's rules: `startTime`
//! first; `SuccessCriteriaMet` with `Complete`, `FailureTarget` with `Failed`; a finished Job stays finished.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::call::{ClusterError, call, retried};
use crate::model::lists::cut;
use crate::model::names::JOB_MANAGED_BY;

/// The feature gate `JobManagedBy` is on by default since Kubernetes 1.32.
const MANAGED_BY_MINOR_VERSION: u32 = 32;

/// How far a Job is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobPhase {
    /// Its work has not begun; no deadline runs.
    Waiting,
    Started,
    Complete(Timestamp),
    Failed,
}

/// Reads a Job's status.
pub fn phase(job: &Job) -> JobPhase {
    let condition = |type_: &str| {
        let mut all = job
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        all.find(|condition| condition.type_ == type_ && condition.status == "True")
    };
    if condition("Failed").is_some() {
        JobPhase::Failed
    } else if let Some(complete) = condition("Complete") {
        JobPhase::Complete(
            complete
                .last_transition_time
                .as_ref()
                .map_or(Timestamp::UNIX_EPOCH, |time| time.0),
        )
    } else if job
        .status
        .as_ref()
        .is_some_and(|status| status.start_time.is_some())
    {
        JobPhase::Started
    } else {
        JobPhase::Waiting
    }
}

/// The patch that says that the work begins.
pub fn started(now: Timestamp) -> Value {
    json!({ "status": { "startTime": Time(now) } })
}

/// The patch that says that the work is done.
pub fn completed(job: &Job, now: Timestamp, message: &str) -> Value {
    let conditions = ["SuccessCriteriaMet", "Complete"]
        .map(|type_| condition(type_, "CompletionsReached", message, now));
    // The clock may have stepped back. The API server refuses an end before the start.
    let (start, end) = (start_time(job, now), start_time(job, now).max(Time(now)));
    json!({ "status": { "startTime": start, "completionTime": end, "succeeded": 1, "conditions": conditions } })
}

/// The patch that says that the work failed, and why.
pub fn failed(job: &Job, now: Timestamp, reason: &str, message: &str) -> Value {
    let conditions =
        ["FailureTarget", "Failed"].map(|type_| condition(type_, reason, message, now));
    json!({ "status": { "startTime": start_time(job, now), "failed": 1, "conditions": conditions } })
}

fn start_time(job: &Job, now: Timestamp) -> Time {
    job.status
        .as_ref()
        .and_then(|s| s.start_time.clone())
        .unwrap_or(Time(now))
}

fn condition(type_: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    json!({
        "type": type_,
        "status": "True",
        "reason": reason,
        "message": cut(message, 4096),
        "lastProbeTime": Time(now),
        "lastTransitionTime": Time(now),
    })
}

/// Whether the API server keeps `spec.managedBy`. If not, Kubernetes starts pods for our Jobs.
///
/// Only a dry run reveals a disabled feature gate. If a quota or an admission policy rejects the
/// dry run, the server's version decides. Retries while the API server is unreachable.
pub async fn keeps_managed_by(
    client: &Client,
    namespace: &str,
    image: &str,
) -> Result<bool, ClusterError> {
    let version = retried(|| call("get the server version", client.apiserver_version())).await?;
    match dry_run_job(client, namespace, image).await {
        Ok(is_kept) => Ok(is_kept),
        Err(error) => {
            tracing::info!(%error, "cannot probe the Job API; relying on the server version");
            // Managed distributions report minor versions like "32+".
            let minor = version.minor.trim_end_matches('+').parse::<u32>();
            Ok(!minor.is_ok_and(|minor| minor < MANAGED_BY_MINOR_VERSION))
        }
    }
}

/// Returns whether `spec.managedBy` survived the dry run.
async fn dry_run_job(client: &Client, namespace: &str, image: &str) -> Result<bool, ClusterError> {
    let container = Container {
        name: "never".into(),
        image: Some(image.into()),
        ..Container::default()
    };
    let pod = PodSpec {
        restart_policy: Some("Never".into()),
        containers: vec![container],
        ..PodSpec::default()
    };
    let template = PodTemplateSpec {
        spec: Some(pod),
        ..PodTemplateSpec::default()
    };
    let spec = JobSpec {
        managed_by: Some(JOB_MANAGED_BY.into()),
        template,
        ..JobSpec::default()
    };
    let metadata = ObjectMeta {
        name: Some("ovn-chassis-managed-by-check".into()),
        ..ObjectMeta::default()
    };
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let params = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let job = Job {
        metadata,
        spec: Some(spec),
        status: None,
    };
    let answer = call(
        format!("create Job (dry run) in {namespace}"),
        api.create(&params, &job),
    )
    .await?;
    Ok(answer.spec.and_then(|s| s.managed_by).as_deref() == Some(JOB_MANAGED_BY))
}
