//! Plans the Jobs that users wait for during a drain, or when a chassis becomes a gateway. Their
//! state is derived from the node's phase and from `status.lifecycle.failure`. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use ovn_chassis_api::names::{JOB_MANAGED_BY, JobKind, NODE_ANNOTATION};
use ovn_chassis_api::{DrainFailure, NodePhase, NodeRecord, OVNChassis, OVNChassisNode, Role};
use ovn_chassis_runtime::k8s::jobs::{JobPhase, phase};

use super::record::is_record_current;

/// The Jobs of a node, looked up by name.
///
/// After a hash collision they may belong to another node. This node is then drained without Jobs.
pub type Jobs = BTreeMap<JobKind, Arc<Job>>;

/// A change to a Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    Start,
    /// Complete the Job with this message.
    Complete(String),
    Fail(DrainFailure),
    Delete,
    /// Delete it and create it again at once, because `kubectl wait` fails while it is missing.
    Replace,
}

/// The desired state of a Job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Desired {
    Absent,
    Waiting,
    Running,
    /// Complete as soon as the status shows the result. A missing Job is not created.
    Complete,
}

/// Returns the name of the node that a Job belongs to, or `None` if this controller does not manage
/// the Job.
pub fn node_name(job: &Job) -> Option<&str> {
    if job.spec.as_ref()?.managed_by.as_deref() != Some(JOB_MANAGED_BY) {
        return None;
    }
    job.annotations().get(NODE_ANNOTATION).map(String::as_str)
}

/// Returns whether this controller manages the Job for this node.
pub fn belongs_to(job: &Job, chassis_node: &OVNChassisNode) -> bool {
    node_name(job) == Some(&chassis_node.spec.node_name)
}

/// Returns whether a foreign Job may be replaced: a previous operator ran it for the same
/// OVNChassis, and it has finished.
pub fn is_leftover(job: &Job, chassis: &OVNChassis) -> bool {
    let uid = chassis.metadata.uid.as_ref();
    let is_owned = job
        .owner_references()
        .iter()
        .any(|owner| Some(&owner.uid) == uid);
    let is_finished = matches!(phase(job), JobPhase::Complete(_) | JobPhase::Failed);

    is_owned && is_finished && job.metadata.deletion_timestamp.is_none()
}

/// Returns the desired states of the `apply`, `evacuate` and `chassis-del` Jobs, in that order.
fn desired_states(chassis_node: &OVNChassisNode) -> impl Iterator<Item = (JobKind, Desired)> {
    use Desired::{Absent, Complete, Running, Waiting};
    use NodePhase::*;

    let spec = &chassis_node.spec;
    let is_gateway = spec.role == Role::Gateway;
    let states = match chassis_node.phase() {
        // The node has kept or regained its role. Old Jobs are deleted, so that they are not
        // mistaken for those of the next drain.
        Pending => [Absent, Absent, Absent],
        _ if is_gateway && spec.gateway_flag.is_cleared() => [Running, Absent, Absent],
        _ if is_gateway => [Complete, Absent, Absent],
        _ if chassis_node.keeps_rows() => [Absent, Absent, Absent],
        Active | Parked | Returning if spec.gateway_flag.is_set() => [Waiting, Absent, Absent],
        Active | Parked | Returning => [Absent, Absent, Absent],
        MovingTraffic => [Waiting, Running, Absent],
        ClearingFlag => [Running, Running, Absent],
        RemovingRows => [Complete, Running, Absent],
        Evacuated => [Complete, Complete, Absent],
        Stopping => [Complete, Complete, Waiting],
        Deregistering => [Complete, Complete, Running],
        Gone => [Complete, Complete, Complete],
    };
    JobKind::ALL.into_iter().zip(states)
}

/// Returns the Job that fails if the current phase of a drain times out: the first one that runs in
/// it. The Job of a promotion has no deadline, because a failed Job would stop the node's moves.
pub fn running<'a>(chassis_node: &OVNChassisNode, jobs: &'a Jobs) -> Option<&'a Arc<Job>> {
    if chassis_node.keeps_rows() {
        return None;
    }
    let (kind, _) = desired_states(chassis_node).find(|(_, state)| *state == Desired::Running)?;
    jobs.get(&kind).filter(|job| belongs_to(job, chassis_node))
}

/// Plans the changes to a node's Jobs. `entry` is the node's entry in the OVNChassis status.
pub fn plan(
    chassis_node: &OVNChassisNode,
    entry: Option<&NodeRecord>,
    jobs: &Jobs,
) -> Vec<(JobKind, Step)> {
    let mut steps = Vec::new();
    for (kind, desired) in desired_states(chassis_node) {
        if let Some(step) = plan_job(chassis_node, entry, kind, desired, jobs) {
            steps.push((kind, step));
        }
    }
    steps
}

fn plan_job(
    chassis_node: &OVNChassisNode,
    entry: Option<&NodeRecord>,
    kind: JobKind,
    desired: Desired,
    jobs: &Jobs,
) -> Option<Step> {
    let is_needed = matches!(desired, Desired::Waiting | Desired::Running);
    let Some(job) = jobs.get(&kind) else {
        return is_needed.then_some(Step::Create);
    };
    if !belongs_to(job, chassis_node) || job.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let failure = chassis_node.lifecycle().failure.as_ref();
    let failure = failure.filter(|failure| job.metadata.uid.as_ref() == Some(&failure.uid));

    match (phase(job), desired) {
        // The Job belongs to an earlier transition.
        (_, Desired::Absent) => Some(Step::Delete),
        (JobPhase::Failed, _) if failure.is_some() => None,
        (JobPhase::Waiting | JobPhase::Started, _) if failure.is_some() => {
            failure.cloned().map(Step::Fail)
        }
        (JobPhase::Failed, _) if chassis_node.keeps_rows() => Some(Step::Delete),
        (JobPhase::Complete(_) | JobPhase::Failed, _) => is_needed.then_some(Step::Replace),
        (JobPhase::Waiting, Desired::Running) => Some(Step::Start),
        (_, Desired::Complete) => plan_completion(chassis_node, entry, kind),
        _ => None,
    }
}

/// A Job completes only after the status shows its result, because a client that waits for the Job
/// reads the status next.
fn plan_completion(
    chassis_node: &OVNChassisNode,
    entry: Option<&NodeRecord>,
    kind: JobKind,
) -> Option<Step> {
    let spec = &chassis_node.spec;
    let node = &spec.node_name;

    let message = match kind {
        JobKind::Apply if chassis_node.has_current_settings() => {
            let hash = entry?.config_hash.as_ref()?;
            if *hash != spec.config_hash {
                return None;
            }
            format!("node {node} reported {hash}")
        }
        // The drain continued without the agent, so the settings were never applied.
        JobKind::Apply => return (spec.role == Role::None).then_some(Step::Delete),
        _ if !is_record_current(chassis_node, entry) => return None,
        JobKind::Evacuate => {
            format!("no gateway row of node {node} is left in the Northbound database")
        }
        JobKind::ChassisDel => format!("no row of node {node} is left in the Southbound database"),
    };
    Some(Step::Complete(message))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use ovn_chassis_runtime::k8s::jobs::{completed_patch, failed_patch, started_patch};
    use serde_json::json;

    use super::*;
    use crate::fixtures::chassis;
    use crate::lifecycle::record::render_record;
    use crate::resources::jobs::job;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn chassis_node(phase: NodePhase, role: Role) -> OVNChassisNode {
        let manifest = json!({
            "metadata": {"name": "node-a"},
            "spec": {"chassisName": "c", "nodeName": "node-a", "role": role, "configHash": "hash"},
            "status": {"appliedHash": "hash", "lifecycle": {"phase": phase}},
        });
        serde_json::from_value(manifest).unwrap()
    }

    fn apply_step(jobs: &mut Jobs, kind: JobKind, step: Step) {
        let mut job = match jobs.remove(&kind) {
            Some(job) => Arc::unwrap_or_clone(job),
            None => job(
                &chassis(json!({})),
                &Default::default(),
                300,
                kind,
                &"node-a".into(),
            ),
        };
        let patch = match step {
            Step::Delete => return,
            Step::Replace => return apply_step(jobs, kind, Step::Create),
            Step::Create => json!({}),
            Step::Start => started_patch(NOW),
            Step::Complete(message) => completed_patch(&job, NOW, &message),
            Step::Fail(failure) => failed_patch(&job, NOW, &failure.reason, &failure.message),
        };
        job.status = serde_json::from_value(patch["status"].clone()).unwrap();
        jobs.insert(kind, Arc::new(job));
    }

    /// Applies the plan until it is empty, and returns the phases of the three Jobs.
    fn settle(
        jobs: &mut Jobs,
        node_phase: NodePhase,
        role: Role,
        is_reported: bool,
    ) -> [Option<JobPhase>; 3] {
        let chassis_node = chassis_node(node_phase, role);
        let entry = if is_reported {
            render_record(&chassis_node, None)
        } else {
            Some(NodeRecord::default())
        };

        for _ in 0..9 {
            for (kind, step) in plan(&chassis_node, entry.as_ref(), jobs) {
                apply_step(jobs, kind, step);
            }
        }
        JobKind::ALL.map(|kind| jobs.get(&kind).map(|job| phase(job)))
    }

    #[test]
    fn jobs_follow_phase_and_status() {
        use NodePhase::*;
        const WAITING: Option<JobPhase> = Some(JobPhase::Waiting);
        const STARTED: Option<JobPhase> = Some(JobPhase::Started);
        const COMPLETE: Option<JobPhase> = Some(JobPhase::Complete(NOW));

        let mut jobs = Jobs::new();
        for (phase, is_reported, expected) in [
            (Active, true, [None, None, None]),
            (MovingTraffic, true, [WAITING, STARTED, None]),
            (ClearingFlag, true, [STARTED, STARTED, None]),
            (RemovingRows, false, [STARTED, STARTED, None]),
            (RemovingRows, true, [COMPLETE, STARTED, None]),
            (Evacuated, false, [COMPLETE, STARTED, None]),
            (Evacuated, true, [COMPLETE, COMPLETE, None]),
            (Stopping, true, [COMPLETE, COMPLETE, WAITING]),
            (Deregistering, true, [COMPLETE, COMPLETE, STARTED]),
            (Gone, false, [COMPLETE, COMPLETE, STARTED]),
            (Gone, true, [COMPLETE, COMPLETE, COMPLETE]),
        ] {
            let actual = settle(&mut jobs, phase, Role::None, is_reported);
            assert_eq!(actual, expected, "{phase:?}");
        }

        let actual = settle(&mut jobs, Pending, Role::Gateway, true);
        assert_eq!(actual, [None, None, None]);
    }

    #[test]
    fn non_gateway_has_one_job() {
        let actual = settle(&mut Jobs::new(), NodePhase::Stopping, Role::None, true);
        assert_eq!(actual, [None, None, Some(JobPhase::Waiting)]);
    }
}
