//! The rule for failures: what each node says about a revision, and what they say together. Pure.
//!
//! 1. A node *fails* if it worked before, and breaks during its update or within [`WATCH_PERIOD`]
//!    of its handover. Nothing counts during a Southbound outage, and neither does a gateway that
//!    is slow while ports move.
//! 2. Failures stop the rollout if one is a gateway's, or if they exceed one per
//!    [`PROOFS_PER_FAILURE`] nodes that have proved the revision.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::{Change, RevisionState, UpdateHistory, UpdateRecord};

use super::goal::{Goal, Override, exceeds_restart};
use super::node::{Fitness, RolloutNode};

/// How long after its handover a node can fail, unless the rollout ends earlier.
pub const WATCH_PERIOD: Duration = Duration::from_secs(600);
const PROOFS_PER_FAILURE: usize = 50;
/// Broken nodes cannot show that a revision does harm, so only this many get it before it has proof.
const MAX_UNPROVED_NODES: usize = 2;

/// Returns the node's next `spec.updates`.
pub fn judge(node: &RolloutNode, goal: &Goal<'_>) -> UpdateHistory {
    let mut history = node.spec().updates.clone();
    for change in Change::ALL {
        let record = history.record_mut(change);
        *record = judge_record(record.take(), node, goal, change);
    }

    let pods = goal.revision(Change::Pods);
    let target = goal.target(Change::Pods, &history);
    history.staging_failure.take_if(|failure| {
        let is_wanted = target == Some(&failure.revision);
        let is_outdated = goal.is_outdated(node, Change::Pods, &failure.revision);
        !is_wanted || !is_outdated || pods.request == Override::Retry
    });
    history
}

fn judge_record(
    stored: Option<UpdateRecord>,
    node: &RolloutNode,
    goal: &Goal<'_>,
    change: Change,
) -> Option<UpdateRecord> {
    let revision = goal.revision(change);
    let now = goal.inputs.now;
    let is_current = |record: &UpdateRecord| record.revision == revision.name;
    let is_judged = revision.request == Override::None;

    // The agent has seen the revert help, so this needs neither a slot nor a deadline.
    let has_reverted = change == Change::Settings
        && node.verification(&revision.name) == RevisionState::Failed
        && goal.has_desired(node, change);
    if has_reverted && is_judged {
        let stored = stored.filter(is_current);
        let symptom = node.verification_message();
        return Some(UpdateRecord {
            revision: revision.name.clone(),
            handover_time: stored.map_or(Time(now), |record| record.handover_time),
            prior_failures: Vec::new(),
            broken_since: None,
            failure: Some(symptom.unwrap_or_else(|| "no details".to_owned())),
        });
    }

    let mut record = stored?;
    let is_judged = is_judged && is_current(&record);
    if record.failure.is_some() {
        // There is nothing to go back to from the last good revision.
        let has_recovered =
            revision.is_last_good() && goal.has_desired(node, change) && node.is_healthy();
        // A correction may not start, so the node goes back first, unless that does not start.
        let is_going_back = change == Change::Pods
            && !is_current(&record)
            && !revision.is_last_good()
            && node.has_outdated_pods(goal.stable_templates())
            && node.spec().updates.staging_failure.is_none();
        return ((is_judged && !has_recovered) || is_going_back).then_some(record);
    }

    // The node still pauses the rollout, because it may turn out to hang.
    let mut faults = node.assessed.health.faults.iter();
    let is_slow = node.is_busy_with_move && faults.all(|fault| fault.age < WATCH_PERIOD);
    let is_excused = goal.is_outage || is_slow;
    if !is_judged || is_excused || !is_suspect(&record, node, goal, change) {
        record.broken_since = None;
    } else if exceeds_restart(record.broken_since.get_or_insert(Time(now)).0, now) {
        record.failure = Some(node.describe_failure());
    }
    Some(record)
}

/// Whether the node has a failure that counts against the desired revision if it lasts.
fn is_suspect(record: &UpdateRecord, node: &RolloutNode, goal: &Goal<'_>, change: Change) -> bool {
    let revision = goal.revision(change);
    let age = goal.age_of(record.handover_time.0);
    let is_recent = age < WATCH_PERIOD || record.broken_since.is_some();
    let is_updating = node.slot().is_some_and(|slot| {
        slot.change == change && slot.revision == revision.name && slot.step.has_touched_node()
    });

    // After new pods and new settings, the later ones are the likely cause, until the node is rid
    // of them.
    let mut records = Change::ALL
        .into_iter()
        .filter_map(|other| node.spec().updates.record(other));
    let is_latest = records.all(|other| {
        let has_gone_back = other.failure.is_some() && node.slot().is_none();
        other.handover_time <= record.handover_time || has_gone_back
    });

    let is_watched = is_updating || (is_recent && is_latest && !revision.is_last_good());
    is_watched && !node.phase().is_shutting_down() && node.has_broken_since(&record.prior_failures)
}

/// Where a node stands with the desired revision of one [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has the revision without having been updated to it.
    Idle,
    /// It is down, new or draining, and catches up when that ends.
    Absent,
    Waiting,
    /// Its standbys have not started. It tries again from time to time.
    Postponed,
    Updating,
    Proved,
    /// It has the revision and is not healthy, for a reason that does not count against that.
    Unproved,
    /// It has broken since its update, too recently to have failed.
    Suspect,
    Failed,
    /// It has failed and gone back, and the rollout has completed without it.
    LeftOut,
}

impl Standing {
    /// `history` is the result of [`judge`].
    pub fn of(
        node: &RolloutNode,
        history: &UpdateHistory,
        goal: &Goal<'_>,
        change: Change,
    ) -> Self {
        let revision = goal.revision(change);
        let has_desired = goal.has_desired(node, change);
        let record = history.record(change);
        let record = record.filter(|record| record.revision == revision.name);
        let slot = node.slot().filter(|slot| slot.change == change);
        let is_postponed = change == Change::Pods && history.staging_failure.is_some();

        match record {
            Some(record) if record.failure.is_some() => match revision.is_last_good() {
                true if !has_desired => Self::LeftOut,
                _ => Self::Failed,
            },
            _ if is_postponed && node.takes_part(change) => Self::Postponed,
            _ if slot.is_some_and(|slot| slot.revision == revision.name) => Self::Updating,
            Some(record) if is_suspect(record, node, goal, change) => Self::Suspect,
            _ if !has_desired && node.takes_part(change) => Self::Waiting,
            _ if !has_desired => Self::Absent,
            Some(record) if is_proof(record, node, goal, change) => Self::Proved,
            Some(_) => Self::Unproved,
            None => Self::Idle,
        }
    }
}

fn is_proof(record: &UpdateRecord, node: &RolloutNode, goal: &Goal<'_>, change: Change) -> bool {
    let is_verified =
        change == Change::Pods || node.verification(&record.revision) == RevisionState::Verified;
    let is_cut_off = goal.is_outage && record.prior_failures.is_empty();
    is_verified && (node.is_healthy() || is_cut_off)
}

/// What all nodes say about the desired revision of one [`Change`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub is_last_good: bool,
    /// The nodes that hold a slot for this kind of change, whatever its revision.
    pub slots: usize,
    pub waiting: usize,
    pub postponed: usize,
    pub updating: usize,
    pub proved: usize,
    pub unproved: usize,
    pub suspect: usize,
    pub failed: usize,
    pub has_failed_gateway: bool,
    pub has_suspect_gateway: bool,
    /// A healthy node with workloads has yet to get the revision.
    pub awaits_workloads: bool,
    pub has_workload_proof: bool,
}

impl Tally {
    pub fn add(&mut self, node: &RolloutNode, change: Change, standing: Standing) {
        self.slots += usize::from(node.slot().is_some_and(|slot| slot.change == change));
        match standing {
            Standing::Idle | Standing::Absent | Standing::LeftOut => {}
            Standing::Waiting => {
                self.waiting += 1;
                self.awaits_workloads |= node.has_workloads() && node.is_healthy();
            }
            Standing::Postponed => self.postponed += 1,
            Standing::Updating => {
                self.updating += 1;
                self.awaits_workloads |= node.has_workloads();
            }
            Standing::Proved => {
                self.proved += 1;
                self.has_workload_proof |= node.has_workloads();
            }
            Standing::Unproved => self.unproved += 1,
            Standing::Suspect => {
                self.suspect += 1;
                self.has_suspect_gateway |= node.is_gateway();
            }
            Standing::Failed => {
                self.failed += 1;
                self.has_failed_gateway |= node.is_gateway();
            }
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.has_failed_gateway || self.failed * PROOFS_PER_FAILURE > self.proved
    }

    /// Whether it would be stopped if the suspect nodes failed.
    pub fn is_paused(&self) -> bool {
        let doubts = self.failed + self.suspect;
        self.has_failed_gateway
            || self.has_suspect_gateway
            || doubts * PROOFS_PER_FAILURE > self.proved
    }

    /// Whether the revision has yet to be proved by a node with workloads, and can be.
    pub fn needs_workload_proof(&self) -> bool {
        self.awaits_workloads && !self.has_workload_proof
    }

    /// Whether a node in this fitness may get the revision, once there is room.
    pub fn admits(&self, fitness: Fitness) -> bool {
        let lacks_proof = self.proved == 0 && !self.is_last_good;
        let holds_back_broken = lacks_proof && self.unproved >= MAX_UNPROVED_NODES;
        !self.is_paused() && (fitness == Fitness::Healthy || !holds_back_broken)
    }

    /// Whether the revision has earned another slot.
    pub fn has_room(&self) -> bool {
        let earned = if self.needs_workload_proof() {
            0
        } else {
            self.proved
        };
        self.slots < earned.max(1)
    }

    /// Whether its pods start on fewer nodes than they do not. An image that only one node has
    /// cached must not become the last good one.
    pub fn cannot_start(&self) -> bool {
        let is_undecided = self.proved > 0 && self.waiting + self.updating > 0;
        self.postponed > self.proved && !is_undecided && !self.is_last_good
    }

    /// Whether the revision has enough proof to become the last good one.
    pub fn is_proved(&self) -> bool {
        self.proved > 0 && !self.cannot_start() && !self.is_paused()
    }
}
