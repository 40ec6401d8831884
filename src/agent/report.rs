//! Updates the OVNChassisNode status with server-side apply whenever it changes.
//!
//! The agent of a node with gateway rows also updates it regularly, so that the controller can tell
//! a current report from a stale one.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use backon::BackoffBuilder;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource};
use ovn_chassis_api::conditions::{ConditionSpec, set_condition};
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::names::AGENT_FIELD_MANAGER;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{
    MAX_STATUS_NAME_LENGTH, MAX_STATUS_STRING_LENGTH, OVNChassisNode, OVNChassisNodeStatus,
};
use ovn_chassis_runtime::k8s::call::{BACKOFF, now};
use ovn_chassis_runtime::k8s::{Cache, Decoded, KubeError, ObjectKey, Result, call, merge_patch};
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use ovn_chassis_runtime::ops::{PolicyTimer, format_error_chain};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::decide::Report;
use super::metrics::{AgentMetrics, count_outcome};
use crate::host::state_dir::PodUid;

const HEARTBEAT_INTERVAL: PolicyTimer =
    PolicyTimer::new("HEARTBEAT_INTERVAL", Duration::from_secs(10));

/// Returns the agent's part of the status, or `None` if it is up to date.
///
/// A condition keeps its `lastTransitionTime` unless its status changes.
pub fn plan_status(
    report: &Report,
    pod: &PodUid,
    current: Option<&OVNChassisNodeStatus>,
    now: &Time,
) -> Option<OVNChassisNodeStatus> {
    let current = agent_part(current.cloned());
    let mut conditions = current.conditions.clone();
    conditions.retain(|old| report.conditions.iter().any(|new| new.type_ == old.type_));
    for condition in &report.conditions {
        set_condition(&mut conditions, condition, Some(report.generation), now);
    }

    let reported_by = Some(pod.to_string());
    let status = truncate_status(OVNChassisNodeStatus {
        conditions,
        reported_by,
        ..report.status.clone()
    });
    (current != status).then_some(status)
}

/// Logs the conditions that have changed. Unlike the status, the log keeps their history, and does
/// not depend on the API server.
pub fn log_transitions(last: Option<&Report>, report: &Report) {
    let Some(last) = last else {
        return;
    };
    for condition in find_transitions(last, report) {
        let ConditionSpec {
            type_,
            reason,
            message,
            ..
        } = condition;
        if condition.status {
            tracing::info!("{type_} is True ({reason})");
        } else {
            tracing::warn!("{type_} is False ({reason}): {message}");
        }
    }
}

/// Returns the conditions that have become True, or are False for a new reason.
fn find_transitions<'a>(last: &Report, report: &'a Report) -> Vec<&'a ConditionSpec<NodeReason>> {
    let mut transitions = Vec::new();
    for new in &report.conditions {
        let old = last.conditions.iter().find(|old| old.type_ == new.type_);
        let has_changed = if new.status {
            old.is_some_and(|old| !old.status)
        } else {
            old.is_none_or(|old| old.status || old.reason != new.reason)
        };
        if has_changed {
            transitions.push(new);
        }
    }
    transitions
}

/// Keeps the status in sync with the latest report, retrying failed updates with backoff.
pub async fn sync_status(
    api: Api<Decoded<OVNChassisNode>>,
    key: ObjectKey,
    pod: &PodUid,
    cache: &Cache<OVNChassisNode>,
    mut changed: watch::Receiver<()>,
    mut reports: watch::Receiver<Option<Report>>,
    metrics: &AgentMetrics,
) -> Infallible {
    let mut delays = BACKOFF.build();
    let mut heartbeat_at = Instant::now();
    loop {
        let report = reports.borrow_and_update().clone();
        changed.mark_unchanged();

        let chassis_node = cache.get(&key);
        let needs_heartbeats = chassis_node
            .as_ref()
            .is_some_and(|node| node.lifecycle().placement.has_gateway_rows);
        let is_due = needs_heartbeats && Instant::now() >= heartbeat_at;

        let mut retry_at = (needs_heartbeats && !is_due).then_some(heartbeat_at);
        if let Some(chassis_node) = chassis_node
            && let Some(report) = report.map(|report| with_heartbeat(report, &chassis_node, is_due))
            && !is_stale(&report, &chassis_node)
            && let Some(status) =
                plan_status(&report, pod, chassis_node.status.as_ref(), &Time(now()))
        {
            match write_status(&api, &chassis_node, &status).await {
                Ok(Decoded(updated)) => {
                    count_outcome(&metrics.reports, true);
                    delays = BACKOFF.build();
                    if is_due {
                        heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL.get();
                        retry_at = Some(heartbeat_at);
                    }
                    cache.put(updated);
                }
                Err(error) if error.is_not_found() => tracing::debug!("{error}"),
                Err(error) => {
                    count_outcome(&metrics.reports, false);
                    let delay = delays.next().unwrap_or_default();
                    let error = format_error_chain(&error);
                    tracing::warn!("cannot update the status: {error}; retrying in {delay:?}");
                    retry_at = Some(Instant::now() + delay);
                }
            }
        }

        // The senders outlive this loop, so `changed` cannot fail.
        tokio::select! {
            _ = reports.changed() => {}
            _ = changed.changed() => {}
            () = sleep_until(retry_at) => {}
        }
    }
}

/// Copies the stored heartbeat into the report, and increments it if the next one is due.
fn with_heartbeat(mut report: Report, chassis_node: &OVNChassisNode, is_due: bool) -> Report {
    let heartbeat = chassis_node.heartbeat().wrapping_add(is_due.into());
    report.status.heartbeat = (heartbeat != 0).then_some(heartbeat);
    report
}

/// Whether the report is for an older generation, or for a deleted object of the same name. The
/// reconcile loop is about to replace it.
fn is_stale(report: &Report, chassis_node: &OVNChassisNode) -> bool {
    let metadata = &chassis_node.metadata;
    report.uid != metadata.uid || report.generation < metadata.generation.unwrap_or_default()
}

/// Writes as much of the status as the installed CRD can store.
///
/// Server-side apply removes what an agent of another release has reported, which would otherwise
/// pass for current. But it fails with status 500 where a merge patch would prune a field, so a dry
/// run of that patch shows which fields to leave out.
async fn write_status(
    api: &Api<Decoded<OVNChassisNode>>,
    chassis_node: &OVNChassisNode,
    status: &OVNChassisNodeStatus,
) -> Result<Decoded<OVNChassisNode>> {
    let key = ObjectKey::from_object(chassis_node);
    match apply_status(api, &key, status).await {
        Err(KubeError::Status { message, .. }) if message.contains("not declared in schema") => {}
        result => return result,
    }

    let patch = merge_patch(&agent_part(chassis_node.status.clone()), status);
    let patch = Patch::Merge(json!({"status": patch.unwrap_or_else(|| json!({}))}));
    let params = PatchParams::default().dry_run();
    let request = api.patch_status(&key.name, &params, &patch);
    let Decoded(pruned) = call(format!("status of OVNChassisNode {key}"), request).await?;
    apply_status(api, &key, &agent_part(pruned.status)).await
}

fn agent_part(status: Option<OVNChassisNodeStatus>) -> OVNChassisNodeStatus {
    OVNChassisNodeStatus {
        lifecycle: None,
        ..status.unwrap_or_default()
    }
}

async fn apply_status(
    api: &Api<Decoded<OVNChassisNode>>,
    key: &ObjectKey,
    status: &OVNChassisNodeStatus,
) -> Result<Decoded<OVNChassisNode>> {
    let body = json!({
        "apiVersion": OVNChassisNode::api_version(&()),
        "kind": OVNChassisNode::kind(&()),
        "metadata": {"name": key.name},
        "status": status,
    });
    let params = PatchParams::apply(AGENT_FIELD_MANAGER).force();
    let description = format!("status of OVNChassisNode {key}");
    call(
        description,
        api.patch_status(&key.name, &params, &Patch::Apply(&body)),
    )
    .await
}

/// Truncates all strings to the CRD's limits. One long string would fail the whole update.
fn truncate_status(status: OVNChassisNodeStatus) -> OVNChassisNodeStatus {
    let mut value = json!(status);
    truncate_strings(&mut value, MAX_STATUS_STRING_LENGTH);
    serde_json::from_value(value).unwrap_or(status)
}

fn truncate_strings(value: &mut Value, max_bytes: usize) {
    match value {
        Value::String(text) => *text = truncate_text(text, max_bytes),
        Value::Array(items) => {
            for item in items {
                truncate_strings(item, MAX_STATUS_NAME_LENGTH);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match name.as_str() {
                    "message" => truncate_strings(field, MAX_STATUS_STRING_LENGTH),
                    "versions" => truncate_strings(field, MAX_STATUS_NAME_LENGTH),
                    _ => truncate_strings(field, max_bytes),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use ovn_chassis_api::{Lifecycle, NodeVersions};
    use rstest::rstest;

    use super::*;

    fn at(second: i64) -> Time {
        Time(Timestamp::from_second(second).unwrap())
    }

    fn report(status: bool, message: &str) -> Report {
        let conditions = vec![ConditionSpec {
            type_: "Applied",
            status,
            reason: NodeReason::Applied,
            message: message.into(),
        }];
        let applied_hash = status.then(|| "h".to_owned());
        Report {
            status: OVNChassisNodeStatus {
                applied_hash,
                ..Default::default()
            },
            conditions,
            uid: Some("first".into()),
            generation: 3,
            uplinks: Vec::new(),
        }
    }

    /// Returns the status that the pod `uid` writes at the given time.
    fn plan(
        report: Report,
        uid: &str,
        current: Option<&OVNChassisNodeStatus>,
        second: i64,
    ) -> Option<OVNChassisNodeStatus> {
        plan_status(&report, &uid.parse().unwrap(), current, &at(second))
    }

    #[test]
    fn writes_only_changes() {
        let first = plan(report(true, "m"), "a", None, 10).unwrap();
        assert_eq!(plan(report(true, "m"), "a", Some(&first), 20), None);
        let by_another_pod = plan(report(true, "m"), "b", Some(&first), 20).unwrap();
        assert_eq!(by_another_pod.reported_by.as_deref(), Some("b"));
        // Another client modified the agent's fields.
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
            lifecycle: Some(Lifecycle::default()),
            ..first
        };
        assert_eq!(plan(report(true, "m"), "a", Some(&drained), 20), None);
        assert_eq!(
            plan(report(false, "m"), "a", Some(&drained), 20)
                .unwrap()
                .lifecycle,
            None
        );
    }

    #[rstest]
    #[case::current("first", 3, false)]
    #[case::edited("first", 4, true)]
    #[case::recreated("second", 1, true)]
    fn report_is_for_one_object(
        #[case] uid: &str,
        #[case] generation: i64,
        #[case] expected: bool,
    ) {
        let mut chassis_node = OVNChassisNode::default();
        chassis_node.metadata.uid = Some(uid.into());
        chassis_node.metadata.generation = Some(generation);
        assert_eq!(is_stale(&report(true, "m"), &chassis_node), expected);
    }

    #[test]
    fn keeps_transition_time() {
        let first = plan(report(true, "m"), "a", None, 10).unwrap();
        let second = plan(report(true, "other"), "a", Some(&first), 20).unwrap();
        assert_eq!(second.conditions[0].last_transition_time, at(10));
        let third = plan(report(false, "other"), "a", Some(&second), 30).unwrap();
        assert_eq!(third.conditions[0].last_transition_time, at(30));
        assert_eq!(third.applied_hash, None);
    }

    #[test]
    fn finds_only_transitions() {
        for (old, new, expected) in [
            (true, true, 0),
            (true, false, 1),
            (false, false, 0),
            (false, true, 1),
        ] {
            let new = report(new, "other");
            assert_eq!(find_transitions(&report(old, "m"), &new).len(), expected);
        }
    }

    #[test]
    fn truncation_is_idempotent() {
        let long = "x".repeat(400_000);
        let first = plan(report(false, &long), "a", None, 10).unwrap();
        assert_eq!(first.conditions[0].message.len(), MAX_STATUS_STRING_LENGTH);
        assert_eq!(plan(report(false, &long), "a", Some(&first), 20), None);
    }

    #[test]
    fn truncates_versions() {
        let mut report = report(true, "m");
        report.status.versions = Some(NodeVersions {
            ovs: Some("x".repeat(1000)),
            ..Default::default()
        });
        let versions = plan(report, "a", None, 10).unwrap().versions.unwrap();
        assert_eq!(versions.ovs.unwrap().len(), MAX_STATUS_NAME_LENGTH);
    }

    #[test]
    fn truncates_names_in_lists() {
        let mut report = report(true, "m");
        report.status.workload_ports = vec!["x".repeat(1000)];
        let status = plan(report, "a", None, 10).unwrap();
        assert_eq!(status.workload_ports[0].len(), MAX_STATUS_NAME_LENGTH);
    }
}
