//! The node's status: written by server-side apply, under the agent's own name, and only when it says something new.

use std::convert::Infallible;
use std::time::Instant;

use backon::BackoffBuilder;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::decide::Report;
use super::metrics::{AgentMetrics, count};
use crate::api::{MOST_CHARACTERS, OVNChassisNode, OVNChassisNodeStatus};
use crate::hook::lock::PodUid;
use crate::k8s::call::{BACKOFF, now};
use crate::k8s::{Cache, ObjectKey, Result, call};
use crate::model::conditions::set_condition;
use crate::model::lists::cut;
use crate::model::names::AGENT_FIELD_MANAGER;
use crate::ops::chain;
use crate::ops::one_thread::sleep_until;

/// The status that the object should have, as far as it is the agent's: `None` when it has it already.
///
/// Times are not compared: a condition keeps its time unless its status flips.
pub fn plan_status(
    report: &Report,
    pod: &PodUid,
    found: Option<&OVNChassisNodeStatus>,
    now: &Time,
) -> Option<OVNChassisNodeStatus> {
    let found = found.cloned().unwrap_or_default();
    let mut conditions = found.conditions.clone();
    conditions.retain(|old| report.conditions.iter().any(|new| new.type_ == old.type_));
    for condition in &report.conditions {
        set_condition(&mut conditions, condition, Some(report.generation), now);
    }
    let reported_by = Some(pod.to_string());
    let status = within_limits(OVNChassisNodeStatus {
        conditions,
        reported_by,
        ..report.status.clone()
    });
    let agents_part = OVNChassisNodeStatus {
        drain: None,
        ..found
    };
    (agents_part != status).then_some(status)
}

/// Keeps the object's status as the last report says, for ever.
pub async fn keep_status(
    api: Api<OVNChassisNode>,
    key: ObjectKey,
    pod: &PodUid,
    cache: &Cache<OVNChassisNode>,
    mut changed: watch::Receiver<()>,
    mut reports: watch::Receiver<Option<Report>>,
    metrics: &AgentMetrics,
) -> Infallible {
    let mut pauses = BACKOFF.build();
    loop {
        let report = reports.borrow_and_update().clone();
        changed.mark_unchanged();
        let plan = report.zip(cache.get(&key)).and_then(|(report, object)| {
            // A report about an older specification than the one that is there now is about to be replaced.
            let is_current = object.metadata.generation.unwrap_or_default() <= report.generation;
            is_current.then(|| plan_status(&report, pod, object.status.as_ref(), &Time(now())))?
        });
        let mut retry = None;
        if let Some(status) = plan {
            match write_status(&api, &key, &status).await {
                Ok(answer) => {
                    count(&metrics.reports, true);
                    pauses = BACKOFF.build();
                    cache.put(answer);
                }
                Err(error) if error.is_not_found() => tracing::debug!("{error}"),
                Err(error) => {
                    count(&metrics.reports, false);
                    let pause = pauses.next().unwrap_or_default();
                    tracing::warn!(
                        "cannot report: {}; trying again in {pause:?}",
                        chain(&error)
                    );
                    retry = Some(Instant::now() + pause);
                }
            }
        }
        // The senders of these channels live as long as this loop: there are no errors.
        tokio::select! {
            _ = reports.changed() => {}
            _ = changed.changed() => {}
            () = sleep_until(retry) => {}
        }
    }
}

async fn write_status(
    api: &Api<OVNChassisNode>,
    key: &ObjectKey,
    status: &OVNChassisNodeStatus,
) -> Result<OVNChassisNode> {
    let body = json!({
        "apiVersion": OVNChassisNode::api_version(&()),
        "kind": OVNChassisNode::kind(&()),
        "metadata": {"name": key.name},
        "status": status,
    });
    let parameters = PatchParams::apply(AGENT_FIELD_MANAGER).force();
    let what = format!("status of OVNChassisNode {key}");
    call(
        what,
        api.patch_status(&key.name, &parameters, &Patch::Apply(&body)),
    )
    .await
}

/// The API server refuses a report with a longer text, and with it everything else that it says.
fn within_limits(status: OVNChassisNodeStatus) -> OVNChassisNodeStatus {
    let mut value = json!(status);
    cut_texts(&mut value);
    serde_json::from_value(value).unwrap_or(status)
}

fn cut_texts(value: &mut Value) {
    match value {
        Value::String(text) => *text = cut(text, MOST_CHARACTERS),
        Value::Array(values) => values.iter_mut().for_each(cut_texts),
        Value::Object(fields) => fields.values_mut().for_each(cut_texts),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::DrainReport;
    use crate::model::conditions::ConditionSpec;
    use k8s_openapi::jiff::Timestamp;

    fn at(second: i64) -> Time {
        Time(Timestamp::from_second(second).unwrap())
    }

    fn report(status: bool, message: &str) -> Report {
        let conditions = vec![ConditionSpec {
            type_: "Applied",
            status,
            reason: "Applied",
            message: message.into(),
        }];
        let applied_hash = status.then(|| "h".to_owned());
        Report {
            status: OVNChassisNodeStatus {
                applied_hash,
                ..Default::default()
            },
            conditions,
            generation: 3,
        }
    }

    /// What the pod `uid` has to write at this second.
    fn plan(
        report: Report,
        uid: &str,
        found: Option<&OVNChassisNodeStatus>,
        second: i64,
    ) -> Option<OVNChassisNodeStatus> {
        plan_status(&report, &uid.parse().unwrap(), found, &at(second))
    }

    #[test]
    fn only_what_is_new_is_written() {
        let first = plan(report(true, "m"), "a", None, 10).unwrap();
        assert_eq!(plan(report(true, "m"), "a", Some(&first), 20), None);
        let by_another_pod = plan(report(true, "m"), "b", Some(&first), 20).unwrap();
        assert_eq!(by_another_pod.reported_by.as_deref(), Some("b"));
        // Somebody else wrote into our part.
        let forged = OVNChassisNodeStatus {
            applied_hash: Some("forged".into()),
            ..first.clone()
        };
        assert_eq!(
            plan(report(true, "m"), "a", Some(&forged), 20),
            Some(first.clone())
        );
        // The controller's part is neither compared nor written.
        let drained = OVNChassisNodeStatus {
            drain: Some(DrainReport::default()),
            ..first
        };
        assert_eq!(plan(report(true, "m"), "a", Some(&drained), 20), None);
        assert_eq!(
            plan(report(false, "m"), "a", Some(&drained), 20)
                .unwrap()
                .drain,
            None
        );
    }

    #[test]
    fn a_condition_keeps_its_time_until_its_status_flips() {
        let first = plan(report(true, "m"), "a", None, 10).unwrap();
        let second = plan(report(true, "other"), "a", Some(&first), 20).unwrap();
        assert_eq!(second.conditions[0].last_transition_time, at(10));
        let third = plan(report(false, "other"), "a", Some(&second), 30).unwrap();
        assert_eq!(third.conditions[0].last_transition_time, at(30));
        assert_eq!(third.applied_hash, None);
    }

    #[test]
    fn field42_a_long_text_is_cut_once_and_is_no_news_afterwards() {
        let long = "x".repeat(400_000);
        let first = plan(report(false, &long), "a", None, 10).unwrap();
        assert_eq!(first.conditions[0].message.len(), MOST_CHARACTERS);
        assert_eq!(plan(report(false, &long), "a", Some(&first), 20), None);
    }
}
