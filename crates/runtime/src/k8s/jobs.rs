//! Reads and builds the status of the Jobs that the controller manages through `spec.managedBy`.
//!
//! The API server validates status updates: `startTime` must be set first, `Complete` requires
//! `SuccessCriteriaMet`, `Failed` requires `FailureTarget`, and a finished Job stays finished.

use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::lists::truncate_text;
use serde_json::{Value, json};

/// Maximum length of a condition message.
const MAX_MESSAGE_LEN: usize = 4096;

/// The lifecycle phase of a Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobPhase {
    /// Not started yet, so `activeDeadlineSeconds` does not apply.
    Waiting,
    Started,
    Complete(Timestamp),
    Failed,
}

/// Derives the phase from a Job's status.
pub fn phase(job: &Job) -> JobPhase {
    if true_condition(job, "Failed").is_some() {
        return JobPhase::Failed;
    }
    if let Some(complete) = true_condition(job, "Complete") {
        let time = complete.last_transition_time.as_ref();
        return JobPhase::Complete(time.map_or(Timestamp::UNIX_EPOCH, |time| time.0));
    }
    match start_time(job) {
        Some(_) => JobPhase::Started,
        None => JobPhase::Waiting,
    }
}

/// Returns the status patch that marks a Job as started.
pub fn started_patch(now: Timestamp) -> Value {
    json!({ "status": { "startTime": Time(now) } })
}

/// Returns the status patch that marks a Job as complete.
pub fn completed_patch(job: &Job, now: Timestamp, message: &str) -> Value {
    let conditions = ["SuccessCriteriaMet", "Complete"]
        .map(|type_| condition(type_, "CompletionsReached", message, now));
    let start = start_time(job).unwrap_or(now);
    // The clock may have stepped back, and the API server rejects a completion before the start.
    let end = start.max(now);

    json!({
        "status": {
            "startTime": Time(start),
            "completionTime": Time(end),
            "succeeded": 1,
            "conditions": conditions,
        },
    })
}

/// Returns the status patch that marks a Job as failed.
pub fn failed_patch(job: &Job, now: Timestamp, reason: &str, message: &str) -> Value {
    let conditions =
        ["FailureTarget", "Failed"].map(|type_| condition(type_, reason, message, now));
    let start = start_time(job).unwrap_or(now);
    json!({ "status": { "startTime": Time(start), "failed": 1, "conditions": conditions } })
}

fn start_time(job: &Job) -> Option<Timestamp> {
    Some(job.status.as_ref()?.start_time.as_ref()?.0)
}

fn true_condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == "True")
}

fn condition(type_: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    json!({
        "type": type_,
        "status": "True",
        "reason": reason,
        "message": truncate_text(message, MAX_MESSAGE_LEN),
        "lastProbeTime": Time(now),
        "lastTransitionTime": Time(now),
    })
}
