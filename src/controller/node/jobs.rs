//! Plans the Jobs that people wait for. They follow from the phase of a node. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;

use crate::api::{DrainFailure, NodePhase, NodeRecord, OVNChassis, OVNChassisNode, Role};
use crate::controller::chassis::status::is_shown;
use crate::k8s::jobs::{JobPhase, phase};
use crate::model::names::{JOB_MANAGED_BY, JobKind, NODE_ANNOTATION};

/// A node's Jobs, found by name. After a hash collision they may be another node's. Then this node is drained without Jobs.
pub type Jobs = BTreeMap<JobKind, Arc<Job>>;

/// The node that a Job is for; None if the Job is not ours.
pub fn node_of(job: &Job) -> Option<&str> {
    let is_ours = job.spec.as_ref()?.managed_by.as_deref() == Some(JOB_MANAGED_BY);
    job.annotations()
        .get(NODE_ANNOTATION)
        .filter(|_| is_ours)
        .map(String::as_str)
}

pub fn is_for(job: &Job, object: &OVNChassisNode) -> bool {
    node_of(job) == Some(&object.spec.node_name)
}

/// Whether a foreign Job may be replaced: a previous operator ran it for the same OVNChassis, and
/// it has finished.
pub fn is_leftover(job: &Job, chassis: &OVNChassis) -> bool {
    let uid = chassis.metadata.uid.as_ref();
    let is_owned = job
        .owner_references()
        .iter()
        .any(|owner| Some(&owner.uid) == uid);
    let is_finished = matches!(phase(job), JobPhase::Complete(_) | JobPhase::Failed);
    is_owned && is_finished && job.metadata.deletion_timestamp.is_none()
}

/// What a Job is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Want {
    Nothing,
    Waiting,
    Running,
    /// Complete as soon as the status shows its result; one that is not there is not made.
    Complete,
}

/// What the Jobs `apply`, `evacuate` and `chassis-del` are to be.
fn wanted(phase: NodePhase, role: Role) -> [Want; 3] {
    use NodePhase::*;
    use Want::{Complete, Nothing, Running, Waiting};
    match phase {
        // The node keeps its role, or has it back. Old Jobs go, so that nobody mistakes them for those of the next drain.
        _ if role == Role::Gateway => [Nothing, Nothing, Nothing],
        Pending | Active | Parked => [Nothing, Nothing, Nothing],
        MovingTraffic => [Waiting, Running, Nothing],
        ClearingFlag => [Running, Running, Nothing],
        RemovingRows => [Complete, Running, Nothing],
        Evacuated => [Complete, Complete, Nothing],
        Stopping => [Complete, Complete, Waiting],
        Deregistering => [Complete, Complete, Running],
        Gone => [Complete, Complete, Complete],
    }
}

/// The Job that fails when a phase takes too long: the first one that runs in it.
pub fn running<'a>(object: &OVNChassisNode, jobs: &'a Jobs) -> Option<&'a Arc<Job>> {
    let mut all = JobKind::ALL
        .into_iter()
        .zip(wanted(object.phase(), object.spec.role));
    jobs.get(&all.find(|(_, want)| *want == Want::Running)?.0)
        .filter(|job| is_for(job, object))
}

/// What is to be done about a Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    Start,
    /// With this message.
    Complete(String),
    Fail(DrainFailure),
    Delete,
}

/// What is to be done about a node's Jobs. `entry` is what the status of its OVNChassis says of it.
pub fn plan(
    object: &OVNChassisNode,
    entry: Option<&NodeRecord>,
    jobs: &Jobs,
) -> Vec<(JobKind, Step)> {
    let step = |kind: JobKind, want: Want| {
        let is_needed = matches!(want, Want::Waiting | Want::Running);
        let Some(job) = jobs.get(&kind) else {
            return is_needed.then_some(Step::Create);
        };
        if !is_for(job, object) || job.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let failure = object.drain().failure.as_ref();
        let failure = failure.filter(|failure| job.metadata.uid.as_ref() == Some(&failure.uid));
        match (phase(job), want) {
            // It belongs to an earlier transition.
            (_, Want::Nothing) => Some(Step::Delete),
            (JobPhase::Failed, _) if failure.is_some() => None,
            (JobPhase::Waiting | JobPhase::Started, _) if failure.is_some() => {
                failure.cloned().map(Step::Fail)
            }
            (JobPhase::Complete(_) | JobPhase::Failed, _) => is_needed.then_some(Step::Delete),
            (JobPhase::Waiting, Want::Running) => Some(Step::Start),
            (_, Want::Complete) => complete(object, entry, kind),
            _ => None,
        }
    };
    let wanted = JobKind::ALL
        .into_iter()
        .zip(wanted(object.phase(), object.spec.role));
    wanted
        .filter_map(|(kind, want)| Some((kind, step(kind, want)?)))
        .collect()
}

/// Complete comes after the status: who waits for the Job reads that next.
fn complete(object: &OVNChassisNode, entry: Option<&NodeRecord>, kind: JobKind) -> Option<Step> {
    let (node, hash) = (&object.spec.node_name, Some(&object.spec.config_hash));
    let shown_hash = entry
        .and_then(|entry| entry.config_hash.as_ref())
        .filter(|shown| Some(*shown) == hash);
    let message = match kind {
        JobKind::Apply if object.has_settings() => format!("node {node} reported {}", shown_hash?),
        // The agent was given up: it never completed anything.
        JobKind::Apply => return (object.spec.role == Role::None).then_some(Step::Delete),
        _ if !is_shown(object, entry) => return None,
        JobKind::Evacuate => {
            format!("the Northbound database holds no gateway row of node {node} any more")
        }
        JobKind::ChassisDel => format!("no row of node {node} is left in the Southbound database"),
    };
    Some(Step::Complete(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::chassis::status::entry;
    use crate::controller::resources::{jobs::job, tests::chassis};
    use crate::k8s::jobs::{completed, failed, started};
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    /// Does what is planned until nothing is, and says how the three Jobs stand.
    fn settle(
        jobs: &mut Jobs,
        phase: NodePhase,
        role: Role,
        is_reported: bool,
    ) -> [Option<JobPhase>; 3] {
        let spec =
            json!({"chassisName": "c", "nodeName": "node-a", "role": role, "configHash": "hash"});
        let status = json!({"appliedHash": "hash", "drain": {"phase": phase}});
        let object = json!({"metadata": {"name": "node-a"}, "spec": spec, "status": status});
        let object: OVNChassisNode = serde_json::from_value(object).unwrap();
        let entry = if is_reported {
            entry(&object, None)
        } else {
            Some(NodeRecord::default())
        };
        for _ in 0..9 {
            for (kind, step) in plan(&object, entry.as_ref(), jobs) {
                let new = || {
                    Arc::new(job(
                        &chassis(json!({})),
                        &Default::default(),
                        300,
                        kind,
                        &"node-a".into(),
                    ))
                };
                let mut job = Arc::unwrap_or_clone(jobs.remove(&kind).unwrap_or_else(new));
                let patch = match step {
                    Step::Delete => continue,
                    Step::Create => json!({}),
                    Step::Start => started(NOW),
                    Step::Complete(message) => completed(&job, NOW, &message),
                    Step::Fail(failure) => failed(&job, NOW, &failure.reason, &failure.message),
                };
                job.status = serde_json::from_value(patch["status"].clone()).unwrap();
                jobs.insert(kind, Arc::new(job));
            }
        }
        JobKind::ALL.map(|kind| jobs.get(&kind).map(|job| super::phase(job)))
    }

    #[test]
    fn jobs_follow_the_phases_and_complete_once_the_status_shows_their_result() {
        use JobPhase::{Complete, Started, Waiting};
        use NodePhase::*;
        let (mut jobs, role) = (Jobs::new(), Role::None);
        let (waits, runs, done) = (Some(Waiting), Some(Started), Some(Complete(NOW)));
        for (phase, is_reported, wanted) in [
            (Active, true, [None, None, None]),
            (MovingTraffic, true, [waits.clone(), runs.clone(), None]),
            (ClearingFlag, true, [runs.clone(), runs.clone(), None]),
            (RemovingRows, false, [runs.clone(), runs.clone(), None]),
            (RemovingRows, true, [done.clone(), runs.clone(), None]),
            (Evacuated, false, [done.clone(), runs.clone(), None]),
            (Evacuated, true, [done.clone(), done.clone(), None]),
            (Stopping, true, [done.clone(), done.clone(), waits]),
            (
                Deregistering,
                true,
                [done.clone(), done.clone(), runs.clone()],
            ),
            (Gone, false, [done.clone(), done.clone(), runs]),
            (Gone, true, [done.clone(), done.clone(), done]),
        ] {
            assert_eq!(
                settle(&mut jobs, phase, role, is_reported),
                wanted,
                "{phase:?}"
            );
        }
        assert_eq!(
            settle(&mut jobs, Pending, Role::Gateway, true),
            [None, None, None]
        );
    }

    #[test]
    fn a_node_that_was_no_gateway_has_one_job_when_it_leaves() {
        let [apply, evacuate, leave] =
            settle(&mut Jobs::new(), NodePhase::Stopping, Role::None, true);
        assert_eq!(
            (apply, evacuate, leave),
            (None, None, Some(JobPhase::Waiting))
        );
    }
}
