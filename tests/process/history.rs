//! Invariants that every recorded version of every object must satisfy, in any test.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::kube_api::{self, JOB, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::monitor::RowMonitor;
use test_support::recorder::Version;
use test_support::world::{World, find_node_status, job_has_condition};

const NODE_ANNOTATION: &str = "ovn.openstack.c5c3.io/node";
const DRAIN_PHASES: [&str; 4] = ["MovingTraffic", "ClearingFlag", "RemovingRows", "Evacuated"];
/// How many versions are printed before the first violation.
const MAX_CONTEXT_VERSIONS: usize = 40;
/// How far a database monitor may lag behind the Kubernetes watch on a loaded machine.
const MAX_MONITOR_LAG: Duration = Duration::from_millis(500);

/// Returns whether an OVNChassisNode is losing its gateway role or has lost it.
fn is_draining(chassis_node: &Value) -> bool {
    let phase = &chassis_node["status"]["lifecycle"]["phase"];
    chassis_node["spec"]["role"] != "Gateway" && DRAIN_PHASES.iter().any(|name| phase == name)
}

/// Returns the entries of an OVNChassis' `status.nodes`.
fn records(chassis: &Value) -> impl Iterator<Item = &Value> {
    chassis["status"]["nodes"].as_array().into_iter().flatten()
}

/// Returns the entry of `node` in `status.nodes`, or null.
fn record_or_null<'a>(chassis: &'a Value, node: &str) -> &'a Value {
    find_node_status(chassis, node).unwrap_or(&Value::Null)
}

fn is_gateway(record: &Value) -> bool {
    record["gateway"] == true
}

fn is_evacuated(record: &Value) -> bool {
    record["gatewayEvacuated"] == true
}

fn job_node(job: &Value) -> &str {
    job["metadata"]["annotations"][NODE_ANNOTATION]
        .as_str()
        .unwrap_or_default()
}

fn job_uid(job: &Value) -> &str {
    job["metadata"]["uid"].as_str().unwrap_or_default()
}

fn has_started(job: &Value) -> bool {
    job["status"]["startTime"].is_string()
}

/// Returns the config hash that a completed apply Job reports as the last word of its message.
///
/// The Job may have been created before the ports moved, when the node still had another hash.
fn reported_hash(job: &Value) -> Option<&str> {
    let message = kube_api::condition(job, "Complete")?["message"].as_str()?;
    message.rsplit(' ').next()
}

struct Violation {
    resource_version: u64,
    message: String,
}

/// Replays the history in order, tracking the state of the cluster and collecting violations.
#[derive(Default)]
struct Checker {
    /// The latest version of the OVNChassis.
    chassis: Value,
    /// All versions of the OVNChassis so far.
    chassis_versions: Vec<Version>,
    /// The OVNChassisNodes, by name.
    nodes: BTreeMap<String, Value>,
    /// The config hashes that each node has had while draining.
    drain_hashes: BTreeMap<String, Vec<Value>>,
    /// The nodes whose drain has stopped waiting for the agent to clear the gateway flag.
    timed_out: BTreeSet<String>,
    /// The Jobs, by UID.
    jobs: BTreeMap<String, Value>,
    /// The first resourceVersion of each Job, by UID.
    job_created_at: BTreeMap<String, u64>,
    violations: Vec<Violation>,
}

impl Checker {
    fn report(&mut self, version: &Version, message: String) {
        self.violations.push(Violation {
            resource_version: version.resource_version(),
            message,
        });
    }

    /// Extracts the kind from a Job name of the form `{chassis}-{kind}-{hash}`.
    fn job_kind<'a>(&self, job: &'a Value) -> &'a str {
        let chassis = self.chassis["metadata"]["name"]
            .as_str()
            .unwrap_or_default();
        let name = job["metadata"]["name"].as_str().unwrap_or_default();
        let suffix = name.strip_prefix(&format!("{chassis}-")).unwrap_or(name);
        suffix.rsplit_once('-').map_or(suffix, |(kind, _)| kind)
    }

    /// `gateway` must turn into `gatewayEvacuated` in a single status update.
    fn check_chassis(&mut self, version: &Version) {
        let previous = std::mem::replace(&mut self.chassis, version.object.clone());
        self.chassis_versions.push(version.clone());

        let nodes: BTreeSet<&str> = records(&previous)
            .chain(records(&version.object))
            .map(|record| record["name"].as_str().unwrap_or_default())
            .collect();
        for node in nodes {
            let old = record_or_null(&previous, node);
            let new = record_or_null(&version.object, node);

            if is_gateway(new) && is_evacuated(new) {
                self.report(version, format!("{node} is both a gateway and evacuated"));
            }
            if is_gateway(old) && !is_gateway(new) && !is_evacuated(new) {
                let message = format!("{node} lost its role without evacuation: {old} -> {new}");
                self.report(version, message);
            }
            if is_evacuated(new) && !is_evacuated(old) && !is_gateway(old) {
                let message = format!("{node} was evacuated but not a gateway: {old} -> {new}");
                self.report(version, message);
            }
        }
    }

    /// A drain must not start while the completed Job of an earlier drain exists.
    fn check_chassis_node(&mut self, version: &Version) {
        let node = version.name();
        if version.deleted {
            self.nodes.remove(node);
            return;
        }

        let new = &version.object;
        let old = self.nodes.insert(node.to_owned(), new.clone());
        if !is_draining(new) {
            self.timed_out.remove(node);
            return;
        }
        let status = &new["status"];
        let has_flag = status["observed"]["gatewayFlag"] == true;
        if status["lifecycle"]["phase"] == "RemovingRows" && has_flag {
            self.timed_out.insert(node.to_owned());
        }
        let hashes = self.drain_hashes.entry(node.to_owned()).or_default();
        hashes.push(new["spec"]["configHash"].clone());

        let was_draining = old.as_ref().is_some_and(is_draining);
        if !was_draining && self.has_completed_evacuate_job(node) {
            let message = format!("a drain of {node} started while a completed Job existed");
            self.report(version, message);
        }
    }

    fn has_completed_evacuate_job(&self, node: &str) -> bool {
        self.jobs.values().any(|job| {
            job_node(job) == node
                && self.job_kind(job) == "evacuate"
                && job_has_condition(job, "Complete")
        })
    }

    /// The apply Job of a leaving node must complete, not vanish, if the agent has done its work in
    /// time.
    fn check_deleted_job(&mut self, version: &Version) {
        let job = &version.object;
        let node = job_node(job);
        self.jobs.remove(job_uid(job));

        let is_finished = job_has_condition(job, "Complete") || job_has_condition(job, "Failed");
        if is_finished || self.job_kind(job) != "apply" || self.timed_out.contains(node) {
            return;
        }
        let chassis_node = self.nodes.get(node).unwrap_or(&Value::Null);
        let spec = &chassis_node["spec"];
        if spec["role"] == "None" && chassis_node["status"]["appliedHash"] == spec["configHash"] {
            let message = format!("the apply Job of {node} was deleted instead of completed");
            self.report(version, message);
        }
    }

    /// A chassis-del Job must not start before the node is evacuated.
    fn check_job(&mut self, version: &Version) {
        let job = &version.object;
        let node = job_node(job);
        let uid = job_uid(job).to_owned();
        let created_at = *self
            .job_created_at
            .entry(uid.clone())
            .or_insert(version.resource_version());
        let old = self.jobs.insert(uid, job.clone()).unwrap_or_default();

        let record = record_or_null(&self.chassis, node);
        let just_started = has_started(job) && !has_started(&old);
        if just_started && self.job_kind(job) == "chassis-del" && is_gateway(record) {
            let message = format!("chassis-del of {node} started before its evacuation: {record}");
            self.report(version, message);
        }

        if job_has_condition(job, "Complete") && !job_has_condition(&old, "Complete") {
            self.check_completed_job(version, created_at);
        }
    }

    /// A Job must not complete before the status shows its result.
    fn check_completed_job(&mut self, version: &Version, created_at: u64) {
        let job = &version.object;
        let node = job_node(job);
        let kind = self.job_kind(job);
        let hash = reported_hash(job);

        if kind == "apply" && !hash.is_some_and(|hash| self.is_drain_hash(node, hash)) {
            let message = format!("the apply Job of {node} reports the hash of no drain: {hash:?}");
            self.report(version, message);
        }

        // The node may have changed again in the meantime, so every status counts, starting with
        // the one that was current when the Job was created.
        let first = self
            .chassis_versions
            .iter()
            .rposition(|chassis| chassis.resource_version() < created_at)
            .unwrap_or(0);
        let shows_result = self.chassis_versions[first..].iter().any(|chassis| {
            let record = record_or_null(&chassis.object, node);
            match kind {
                "evacuate" => is_evacuated(record),
                "chassis-del" => record.is_null(),
                _ => hash.is_some_and(|hash| record["configHash"] == hash),
            }
        });
        if !shows_result {
            let record = record_or_null(&self.chassis, node);
            let message = format!("the {kind} Job of {node} completed ahead of status {record}");
            self.report(version, message);
        }
    }

    fn is_drain_hash(&self, node: &str, hash: &str) -> bool {
        let hashes = self.drain_hashes.get(node);
        hashes.is_some_and(|hashes| hashes.iter().any(|known| known == hash))
    }
}

/// Checks the whole recorded history.
///
/// # Panics
///
/// Panics with a list of all violations, if there are any.
#[track_caller]
pub fn assert_invariants(world: &World) {
    let chassis = world.chassis_object();
    if !chassis.is_null() {
        world.recorder.catch_up(OVN_CHASSIS, &chassis);
    }

    let history = world.recorder.history();
    let mut checker = Checker::default();
    for version in &history {
        match version.kind {
            OVN_CHASSIS if version.name() == world.chassis && !version.deleted => {
                checker.check_chassis(version);
            }
            OVN_CHASSIS_NODE => checker.check_chassis_node(version),
            JOB if version.deleted => checker.check_deleted_job(version),
            JOB => checker.check_job(version),
            _ => {}
        }
    }

    let Some(first) = checker.violations.first() else {
        return;
    };
    print_versions_up_to(&history, first.resource_version);
    let lines: Vec<_> = checker
        .violations
        .iter()
        .map(|violation| format!("{}: {}", violation.resource_version, violation.message))
        .collect();
    panic!(
        "invariants violated, by resourceVersion:\n{}",
        lines.join("\n")
    );
}

/// Prints the versions that led up to `resource_version`, one per line.
fn print_versions_up_to(history: &[Version], resource_version: u64) {
    let last = history
        .iter()
        .position(|version| version.resource_version() == resource_version)
        .unwrap_or_default();

    for version in &history[last.saturating_sub(MAX_CONTEXT_VERSIONS)..=last] {
        let object = &version.object;
        let summary = match version.kind {
            OVN_CHASSIS => &object["status"]["nodes"],
            OVN_CHASSIS_NODE => &object["spec"],
            JOB => &object["status"]["conditions"],
            _ => &object["metadata"]["labels"],
        };
        let deleted = if version.deleted { " deleted" } else { "" };
        eprintln!(
            "{} {} {}{deleted}: {summary}",
            version.resource_version(),
            version.kind.kind,
            version.name()
        );
    }
}

/// Checks that `gatewayEvacuated` was only ever set after the chassis' rows had been removed from
/// the monitored Northbound tables. Returns the number of evacuations.
#[track_caller]
pub fn assert_confirmed_first(world: &World, monitors: &[&RowMonitor]) -> usize {
    let mut previous = Value::Null;
    let mut evacuations = 0;

    for version in world.recorder.object_history(OVN_CHASSIS, &world.chassis) {
        for record in records(&version.object) {
            let node = record["name"].as_str().unwrap_or_default();
            if !is_evacuated(record) || is_evacuated(record_or_null(&previous, node)) {
                continue;
            }
            evacuations += 1;

            let started = drain_start(world, node, version.at);
            for monitor in monitors {
                assert!(
                    was_cleared(monitor, &record["systemID"], started, version.at),
                    "{node} was reported as evacuated while it still had Northbound rows"
                );
            }
        }
        previous = version.object;
    }
    evacuations
}

/// Returns whether the table had no row of `system_id` at some point during a drain.
///
/// Any point will do: another client may recreate rows before the status is written, and the
/// controller then removes them again. Because of [`MAX_MONITOR_LAG`], this cannot catch a status
/// that is only slightly early. The tests in `drain_failures` cover that with a stalled database.
fn was_cleared(monitor: &RowMonitor, system_id: &Value, start: Instant, end: Instant) -> bool {
    let mut instants: Vec<_> = monitor.changes().iter().map(|change| change.at).collect();
    instants.retain(|at| *at > start && *at <= end + MAX_MONITOR_LAG);
    instants.extend([start, end]);

    instants.into_iter().any(|at| {
        monitor
            .values_at(at)
            .iter()
            .all(|value| *value != *system_id)
    })
}

/// Returns when the last drain of `node` before `instant` started.
///
/// That drain may already have been canceled: the status can lag behind the label.
fn drain_start(world: &World, node: &str, instant: Instant) -> Instant {
    let versions = world.recorder.object_history(OVN_CHASSIS_NODE, node);
    let first_of_drain = versions
        .iter()
        .rev()
        .filter(|version| version.at <= instant)
        .skip_while(|version| !is_draining(&version.object))
        .take_while(|version| is_draining(&version.object))
        .last();
    first_of_drain.map_or(instant, |version| version.at)
}
