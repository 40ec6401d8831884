//! The reconcile loop of the active agent: observe, decide, act, report.

use std::convert::Infallible;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::bail;
use kube::runtime::watcher;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::timeout;

use super::certificate;
use super::decide::checks::find_problems;
use super::decide::record::Record;
use super::decide::{Decision, Inputs, Report, decide};
use super::host::{read_addresses, read_hostname};
use super::metrics::{AgentMetrics, count};
use super::observe::{
    LocalDatabase, Probes, count_workloads, follow_database, probe_daemons, read_system_id_file,
};
use super::report::keep_status;
use super::settings::AgentArgs;
use super::warm_restart::{end_restarts, read_notes};
use crate::api::OVNChassisNode;
use crate::hook::claim::Claim;
use crate::hook::lock::{LockError, PodUid};
use crate::hook::pod::Node;
use crate::k8s::watch::{Absent, follow};
use crate::k8s::{Cache, ObjectKey, call};
use crate::ops::Health;
use crate::ops::one_thread::sleep_until;
use crate::ovs::vsctl::{DatabaseChange, apply_change};
use crate::ovsdb::View;

/// A shorter database outage counts as a restart and is not reported.
const AWAY_IS_NEWS: Duration = Duration::from_secs(5);
/// How long the first answers of the daemons may take.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// How long the database may take to show what was written, before it is written again.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);
/// How often the agent checks whether a person deleted the record: that is how the list of lost settings is dismissed.
const RECORD_EVERY: Duration = Duration::from_secs(5);

/// Pause after a first failure or repair.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Longest pause between two tries, and between two repairs of something that somebody else keeps changing.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The backoff resets after this long without a failure or repair.
const CALM: Duration = Duration::from_secs(60);

/// Watches and reconciles the node until the caller drops the future.
pub async fn work(
    args: &AgentArgs,
    client: Client,
    node: &Node,
    claim: &Claim,
    health: &Health,
    metrics: &AgentMetrics,
) -> anyhow::Result<Infallible> {
    let (database, view) = follow_database(&node.dirs).await?;
    let api: Api<OVNChassisNode> = Api::namespaced(client, &args.namespace);
    let key = ObjectKey::new(&args.namespace, &args.node_name);
    let (object_changes, object_changed) = watch::channel(());
    let cache = Cache::<OVNChassisNode>::new(move |_, _| object_changes.send_replace(()));
    let publish_probes = watch::Sender::new(Probes {
        addresses: read_addresses(),
        ..Probes::default()
    });
    let (host_ip, record) = (args.encap_ip.clone(), read_record(&args.record_file()));
    let (restart_steps, restarts) = watch::channel(());
    let (publish_report, reports) = watch::channel(None);
    let worker = Worker {
        args,
        node,
        claim,
        health,
        metrics,
        key: key.clone(),
        cache: &cache,
        object_changed: object_changed.clone(),
        view: view.clone(),
        probes: publish_probes.subscribe(),
        restarts: restarts.clone(),
        publish_report,
        inputs: Inputs {
            host_ip,
            kernel_hostname: read_hostname(),
            record,
            ..Inputs::default()
        },
        is_record_written: true,
        pace: Pace::default(),
        written: None,
        away_since: None,
    };
    let only_this_node = watcher::Config::default()
        .fields(&format!("metadata.name={}", args.node_name))
        .page_size(1);
    tokio::select! {
        never = follow(api.clone(), only_this_node, &cache, Absent::Wait) => match never {},
        never = keep_status(api, key, &args.pod_uid, &cache, object_changed, reports, metrics) => match never {},
        never = probe_daemons(node, view.clone(), restarts, &publish_probes) => match never {},
        never = count_workloads(&database, view.clone(), &publish_probes) => match never {},
        never = end_restarts(&database, view, node, claim, restart_steps) => match never {},
        result = worker.run() => result,
    }
}

struct Worker<'a> {
    args: &'a AgentArgs,
    node: &'a Node,
    /// The agent acts only while its pod holds this claim.
    claim: &'a Claim,
    health: &'a Health,
    metrics: &'a AgentMetrics,
    key: ObjectKey,
    cache: &'a Cache<OVNChassisNode>,
    object_changed: watch::Receiver<()>,
    view: View,
    probes: watch::Receiver<Probes>,
    restarts: watch::Receiver<()>,
    publish_report: watch::Sender<Option<Report>>,
    /// What is known of the node.
    inputs: Inputs,
    /// The record's file is up to date. It is not after a failed write, as on a full disk.
    is_record_written: bool,
    pace: Pace,
    /// The last change written, and the deadline for it to appear in the database.
    written: Option<(DatabaseChange, Instant)>,
    away_since: Option<Instant>,
}

impl Worker<'_> {
    async fn run(mut self) -> anyhow::Result<Infallible> {
        // The first report needs probe results. Err: a daemon hangs, and the settings do not wait for it.
        let not_asked = Probes::default().vswitchd;
        let _ = timeout(
            FIRST_ANSWERS_WITHIN,
            self.probes.wait_for(|probes| probes.vswitchd != not_asked),
        )
        .await;
        loop {
            let wake = self.turn().await?;
            // The senders of these channels live as long as this loop: there are no errors.
            tokio::select! {
                alive = self.view.changed() => if !alive { bail!("the client of the local database ended") },
                _ = self.object_changed.changed() => {}
                _ = self.probes.changed() => {}
                _ = self.restarts.changed() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Reconciles once. Returns when to requeue if nothing changes.
    async fn turn(&mut self) -> Result<Option<Instant>, LockError> {
        let now = Instant::now();
        self.object_changed.mark_unchanged();
        self.restarts.mark_unchanged();
        self.look(now);
        let Some(object) = self.cache.get(&self.key) else {
            let state = if self.cache.is_synced() {
                "there is no OVNChassisNode for this node"
            } else {
                "not read yet"
            };
            self.health.set("specification", Err(state.to_owned()));
            return Ok(None);
        };
        self.health.set("specification", Ok(()));
        let may_act = self.claim.is_own()?;
        // The readiness probes of standby pods read the grants from the run folder.
        let grants: Vec<&String> = object
            .spec
            .handover
            .iter()
            .flat_map(|handover| &handover.grants)
            .collect();
        let pods: Vec<PodUid> = grants
            .iter()
            .filter_map(|grant| grant.parse().ok())
            .collect();
        if may_act && self.node.folder.write_grants(&pods)? {
            tracing::info!("pods that may take over: {grants:?}");
        }
        let record_file = self.args.record_file();
        let inputs = &mut self.inputs;
        if let Some(record) = inputs
            .record
            .as_mut()
            .filter(|record| !record.lost.is_empty() && !record_file.exists())
        {
            record.forget_lost();
            self.is_record_written = false;
        }
        inputs.object = (*object).clone();
        inputs.probes = self.probes.borrow_and_update().clone();
        let database_folder = self.args.db_dir.as_ref();
        inputs.system_id_file =
            database_folder.and_then(|_| read_system_id_file(&self.node.dirs.system_id_conf()));
        inputs.certificate =
            certificate::Folder(self.args.run_dir.join("tls")).keep(&object.spec, call::now());
        // Read from the files: `end_restarts` may not have published the latest step yet.
        [inputs.vswitchd_restart, inputs.controller_restart] =
            read_notes(self.node).map(|note| note.map(|note| note.phase));
        let found = inputs
            .database()
            .map(|database| find_problems(database, &inputs.probes));
        let lasts_at =
            found.and_then(|found| inputs.problems.update(found, object.conditions(), now));

        let mut decision = decide(inputs);
        if let Some(record) = decision.record.take().filter(|_| may_act) {
            (inputs.record, self.is_record_written) = (Some(record), false);
        }
        if let Some(record) = inputs
            .record
            .as_ref()
            .filter(|_| may_act && !self.is_record_written)
        {
            // The record comes first. Without it, our settings would look like those of an earlier installation.
            self.is_record_written = write_record(&record_file, record);
        }
        let has_lost = inputs
            .record
            .as_ref()
            .is_some_and(|record| !record.lost.is_empty());
        let wakes = [
            lasts_at,
            inputs
                .certificate
                .as_ref()
                .map(|_| now + certificate::LOOK_EVERY),
            (has_lost || !self.is_record_written).then(|| now + RECORD_EVERY),
            self.carry_out(decision, now).await,
        ];
        Ok(wakes.into_iter().flatten().min())
    }

    /// Reads the local database. If it is away, notes since when and why.
    fn look(&mut self, now: Instant) {
        let found = match self
            .view
            .current()
            .map(|replica| LocalDatabase::parse(&replica))
        {
            Some(found) => found.map_err(|error| format!("its contents make no sense: {error}")),
            None => Err(format!(
                "no connection to {}",
                self.node.dirs.db_socket().display()
            )),
        };
        self.inputs.away = found.as_ref().err().cloned();
        self.inputs.seen = found.ok().or(self.inputs.seen.take());
        self.health
            .set("database", self.inputs.away.clone().map_or(Ok(()), Err));
        self.away_since = self
            .inputs
            .away
            .as_ref()
            .map(|_| self.away_since.unwrap_or(now));
    }

    /// Writes the change if one is due, and reports otherwise. Returns when to requeue.
    async fn carry_out(&mut self, decision: Decision, now: Instant) -> Option<Instant> {
        if decision.change.is_empty() {
            self.inputs.fault = None;
            self.written = None;
            self.inputs.remember(&decision);
            // A short outage is only a restart of ovsdb-server.
            let news_at = self
                .away_since
                .map(|since| since + AWAY_IS_NEWS)
                .filter(|at| now < *at);
            if news_at.is_none() {
                self.send(decision.report);
            }
            return news_at;
        }
        if let Some(wait) = self.too_early(&decision, now) {
            return Some(wait);
        }
        // The caller notices the loss of the claim by itself and ends this work. A claim that cannot be read is not ours.
        if !self.claim.is_own().unwrap_or(false) {
            return None;
        }
        let result = apply_change(&self.node.dirs, &decision.change).await;
        let (done, change) = (Instant::now(), &decision.change);
        count(&self.metrics.writes, result.is_ok());
        self.pace.note(done, result.is_ok(), decision.is_repair);
        self.inputs.fault = result.as_ref().err().map(ToString::to_string);
        if let Err(error) = result {
            tracing::warn!("cannot write {change}: {error}");
            self.written = None;
            // The next pass reports it.
            return Some(done);
        }
        let milliseconds = (done - now).as_millis();
        if decision.is_repair {
            tracing::warn!(
                "drift repaired, set back after a change on the node: {change} ({milliseconds} ms)"
            );
            self.metrics.repairs.inc();
        } else {
            tracing::info!("written: {change} ({milliseconds} ms)");
        }
        self.inputs.remember(&decision);
        let confirmed_at = done + CONFIRM_WITHIN;
        self.written = Some((decision.change, confirmed_at));
        Some(confirmed_at)
    }

    /// Returns the earliest time to write this change, or None for now.
    fn too_early(&mut self, decision: &Decision, now: Instant) -> Option<Instant> {
        if let Some((change, until)) = &self.written
            && *change == decision.change
        {
            if now < *until {
                return Some(*until);
            }
            // ovs-vsctl reported success, and the change is not there: somebody else undoes it.
            self.pace.note(now, false, decision.is_repair);
            self.written = None;
        }
        let wait = self.pace.wait_until(now)?;
        if !decision.is_repair && self.inputs.fault.is_none() {
            // New settings skip the backoff of earlier repairs.
            self.pace = Pace::default();
            return None;
        }
        self.send(decision.report.clone());
        Some(wait)
    }

    fn send(&self, report: Report) {
        self.metrics.show(&report);
        self.publish_report
            .send_if_modified(|current| current.replace(report.clone()).as_ref() != Some(&report));
    }
}

/// Exponential backoff for failed writes and repeated repairs.
#[derive(Debug, Clone, Default)]
struct Pace {
    /// The last failure or repair, and the pause after it.
    last: Option<(Instant, Duration)>,
}

impl Pace {
    /// The time to wait for, if it is too early for a write.
    fn wait_until(&self, now: Instant) -> Option<Instant> {
        self.last
            .map(|(last, pause)| last + pause)
            .filter(|until| *until > now)
    }

    /// Notes a write.
    fn note(&mut self, now: Instant, succeeded: bool, is_repair: bool) {
        let before = self
            .last
            .filter(|(last, _)| now.duration_since(*last) < CALM);
        let pause = match before {
            Some((_, pause)) => (pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE),
            // The first repair is free.
            None if succeeded => Duration::ZERO,
            None => FIRST_PAUSE,
        };
        self.last = (is_repair || !succeeded).then_some((now, pause));
    }
}

/// Reads the record. Returns None if it is missing or invalid.
fn read_record(path: &Path) -> Option<Record> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Replaces the record atomically and returns whether that worked. The file is synced, because after a power failure it shows
/// what the database lost.
fn write_record(path: &Path, record: &Record) -> bool {
    let fresh = path.with_extension("json.new");
    let written = File::create(&fresh).and_then(|mut file| {
        file.write_all(&serde_json::to_vec_pretty(record)?)?;
        file.sync_all()?;
        std::fs::rename(&fresh, path)
    });
    if let Err(error) = &written {
        tracing::warn!("cannot write {}: {error}", path.display());
    }
    written.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_and_fights_slow_down_and_a_success_or_a_minute_of_calm_ends_that() {
        let now = Instant::now();
        for (succeeded, first) in [(false, FIRST_PAUSE), (true, Duration::ZERO)] {
            let mut pace = Pace::default();
            let mut after = |at: Instant, succeeded, is_repair| {
                pace.note(at, succeeded, is_repair);
                pace.wait_until(at)
                    .map_or(Duration::ZERO, |until| until - at)
            };
            assert_eq!(after(now, succeeded, true), first);
            assert_eq!(after(now, succeeded, true), (first * 2).max(FIRST_PAUSE));
            for _ in 0..20 {
                after(now, succeeded, true);
            }
            assert_eq!(after(now, succeeded, true), LONGEST_PAUSE);
            assert_eq!(after(now + CALM, succeeded, true), first);
            assert_eq!(after(now, true, false), Duration::ZERO);
            assert_eq!(after(now, succeeded, true), first);
        }
    }
}
