//! The reconcile loop of the active agent: observe, decide, act, report.

mod write;

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use kube::runtime::watcher;
use kube::{Api, Client};
use ovn_chassis_api::{OVNChassisNode, StopRequest, TransferResult};
use ovn_chassis_conntrack::Identity;
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::k8s::watch::{OnMissingKind, watch_into_cache};
use ovn_chassis_runtime::k8s::{Cache, ObjectKey, call, unreadable_fields};
use ovn_chassis_runtime::ops::Health;
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use tokio::sync::watch;
use tokio::time::timeout;

use super::announcements::announce_arrivals;
use super::apply::backoff::WriteBackoff;
use super::apply::history::ApplyHistory;
use super::apply::record::Record;
use super::args::AgentArgs;
use super::barrier::pass_barriers;
use super::certificate::{self, CertificateStore};
use super::decide::{Inputs, Report, decide};
use super::gateway_probe::history::{ProbeResults, Target};
use super::gateway_probe::{self, probe_networks};
use super::metrics::AgentMetrics;
use super::observe::database::{LocalDatabase, monitor_database, read_system_id_file};
use super::observe::host::{read_addresses, read_hostname};
use super::observe::links::{LinkMonitor, Links};
use super::observe::probe::{ProbeError, Probes, count_workloads, probe_daemons};
use super::observe::snapshot::{DatabaseError, Snapshot};
use super::readiness::become_ready;
use super::report::{log_transitions, sync_status};
use super::restart::{Restarts, complete_restarts};
use super::state_file::{read_state_file, write_state_file};
use super::stop_requests::relay_stop_requests;
use super::transfers::Transfers;
use super::uplinks::UplinkMonitor;
use super::verification::store::VerifierStore;
use super::verification::trial::{self, Verifier};
use crate::host::claim::Claim;
use crate::host::daemon::Daemon;
use crate::host::lock::LockError;
use crate::host::pod::Node;
use crate::host::warm_restart::uptime;
use crate::ovs::vsctl::DatabaseChange;

/// How long the first reconcile waits for probe results.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to retry a state file that could not be written.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Watches and reconciles the node until the caller drops the future.
pub async fn run(
    args: &AgentArgs,
    client: Client,
    node: &Node,
    claim: &Claim,
    health: &Health,
    metrics: &AgentMetrics,
) -> anyhow::Result<Infallible> {
    let (database, view) = monitor_database(&node.dirs).await?;
    let links = LinkMonitor::start(&database).await?;
    let api = Api::namespaced(client, &args.namespace);
    let key = ObjectKey::new(&args.namespace, &args.node_name);
    let (chassis_node_changes, chassis_node_changed) = watch::channel(());
    let cache = Cache::<OVNChassisNode>::new(move |_, _| chassis_node_changes.send_replace(()));
    let publish_probes = watch::Sender::new(Probes {
        addresses: read_addresses(),
        ..Probes::default()
    });
    let (restart_steps, restarts) = watch::channel(());
    let (publish_barrier, passed_barrier) = watch::channel(None);
    let (publish_stop, stop_request) = watch::channel(None);
    let (publish_targets, probe_targets) = watch::channel(Vec::new());
    let (publish_results, probe_results) = watch::channel(ProbeResults::new());
    let (publish_report, reports) = watch::channel(None);
    let (verifier_store, verifier) = VerifierStore::load(args.revision_file());
    let (request_probes, in_trial) = watch::channel(verifier.needs_probes());

    let (publish_transfers, transfer_results) = watch::channel(Vec::new());
    let transfers = Transfers {
        identity: Identity::generate().context("cannot generate a key")?,
        port: args.transfer_port.get(),
        key: &key,
        cache: &cache,
        changed: chassis_node_changed.clone(),
        view: view.clone(),
        publish: &publish_transfers,
    };

    let reconciler = Reconciler {
        args,
        node,
        claim,
        metrics,
        key: key.clone(),
        cache: &cache,
        chassis_node_changed: chassis_node_changed.clone(),
        view: view.clone(),
        links,
        probes: publish_probes.subscribe(),
        restarts: restarts.clone(),
        passed_barrier,
        stop_request,
        transfer_results,
        publish_targets,
        probe_results: probe_results.clone(),
        uplinks: UplinkMonitor::new(&args.run_dir),
        publish_report,
        request_probes,
        verifier_store,
        inputs: Inputs {
            transfer_endpoint: Some(transfers.endpoint()),
            verifier,
            snapshot: Snapshot {
                mode: args.mode(),
                host_ip: args.encap_ip.clone(),
                kernel_hostname: read_hostname(),
                ..Snapshot::default()
            },
            applied: ApplyHistory {
                record: read_state_file(&args.record_file()),
                ..ApplyHistory::default()
            },
            ..Inputs::default()
        },
        is_record_written: true,
        backoff: WriteBackoff::default(),
        pending_write: None,
        unreachable_since: None,
    };

    let watcher_config = watcher::Config::default()
        .fields(&format!("metadata.name={}", args.node_name))
        .page_size(1);
    let watch_task = watch_into_cache(api.clone(), watcher_config, &cache, OnMissingKind::Wait);
    let changed = chassis_node_changed.clone();
    let barrier_task = pass_barriers(
        &node.dirs,
        &key,
        &cache,
        changed,
        probe_results,
        &publish_barrier,
    );
    let changed = chassis_node_changed.clone();
    let stop_task = relay_stop_requests(node, &key, &cache, changed, &publish_stop);
    let changed = chassis_node_changed.clone();
    let announce_task = announce_arrivals(&node.dirs, &key, &cache, changed, view.clone());
    let ready_task = become_ready(node, &args.pod_uid, view.clone(), reports.clone(), health);
    let network_task = probe_networks(probe_targets, &publish_results);
    let status_task = sync_status(
        api,
        key.clone(),
        &args.pod_uid,
        &cache,
        chassis_node_changed,
        reports,
        metrics,
    );
    let cluster_id = || cache.get(&key)?.spec.southbound_cluster_id.clone();
    let probe_task = probe_daemons(
        node,
        args.mode(),
        view.clone(),
        restarts,
        in_trial,
        cluster_id,
        &publish_probes,
    );
    let workload_task = count_workloads(&database, view.clone(), &publish_probes);
    let restart_task = complete_restarts(&database, view, node, claim, args.mode(), restart_steps);

    tokio::select! {
        never = watch_task => match never {},
        never = status_task => match never {},
        never = barrier_task => match never {},
        never = stop_task => match never {},
        never = announce_task => match never {},
        never = ready_task => match never {},
        result = transfers.run() => result,
        never = network_task => match never {},
        never = probe_task => match never {},
        never = workload_task => match never {},
        never = restart_task => match never {},
        result = reconciler.run() => result,
    }
}

struct Reconciler<'a> {
    args: &'a AgentArgs,
    node: &'a Node,
    /// The agent writes only while its pod holds this claim.
    claim: &'a Claim,
    metrics: &'a AgentMetrics,
    key: ObjectKey,
    cache: &'a Cache<OVNChassisNode>,
    chassis_node_changed: watch::Receiver<()>,
    view: View,
    links: LinkMonitor,
    probes: watch::Receiver<Probes>,
    restarts: watch::Receiver<()>,
    passed_barrier: watch::Receiver<Option<i64>>,
    stop_request: watch::Receiver<Option<StopRequest>>,
    transfer_results: watch::Receiver<Vec<TransferResult>>,
    publish_targets: watch::Sender<Vec<Target>>,
    probe_results: watch::Receiver<ProbeResults>,
    uplinks: UplinkMonitor,
    publish_report: watch::Sender<Option<Report>>,
    /// Whether a trial needs frequent probes.
    request_probes: watch::Sender<bool>,
    verifier_store: VerifierStore,
    inputs: Inputs,
    /// Whether the record file is up to date. False after a failed write, e.g. on a full disk.
    is_record_written: bool,
    backoff: WriteBackoff,
    pending_write: Option<PendingWrite>,
    unreachable_since: Option<Instant>,
}

/// A successful write that the monitor has not confirmed yet.
struct PendingWrite {
    change: DatabaseChange,
    deadline: Instant,
}

impl Reconciler<'_> {
    async fn run(mut self) -> anyhow::Result<Infallible> {
        // The first report needs probe results, but a hanging daemon must not block the settings.
        let first_probe = self
            .probes
            .wait_for(|probes| probes.vswitchd != Err(ProbeError::NotProbed));
        let _ = timeout(FIRST_PROBE_TIMEOUT, first_probe).await;

        loop {
            let requeue_at = self.reconcile().await?;
            let version = &self.inputs.snapshot.chassis_node.metadata.resource_version;
            tracing::trace!(kind = %"OVNChassisNode", object = %self.key, version, "reconciled");

            // The senders outlive this loop, so `changed` cannot fail.
            tokio::select! {
                is_alive = self.view.changed() => {
                    if !is_alive {
                        bail!("the client of the local database terminated");
                    }
                }
                () = self.links.changed() => {}
                _ = self.chassis_node_changed.changed() => {}
                _ = self.probes.changed() => {}
                _ = self.restarts.changed() => {}
                _ = self.passed_barrier.changed() => {}
                _ = self.stop_request.changed() => {}
                _ = self.transfer_results.changed() => {}
                _ = self.probe_results.changed() => {}
                () = self.uplinks.changed(&self.inputs.uplinks.devices) => {}
                () = sleep_until(requeue_at) => {}
            }
        }
    }

    /// Reconciles once. Returns when to requeue if nothing changes.
    async fn reconcile(&mut self) -> Result<Option<Instant>, LockError> {
        let now = Instant::now();
        self.chassis_node_changed.mark_unchanged();
        self.restarts.mark_unchanged();
        self.observe_database(now);

        // `execute` checks the claim again, for the one change that sidecar mode makes too.
        let manages_node = self.claim.is_held()? && self.args.mode().owns_daemons();
        let Some(chassis_node) = self.observe_chassis_node() else {
            // After a boot, the API server may be reachable only through an uplink.
            self.sync_uplinks(manages_node, now).await;
            return Ok(None);
        };
        self.update_snapshot(&chassis_node);
        self.sync_uplinks(manages_node, now).await;
        let health_due_at = self.inputs.update_health(now);
        let passed_barrier = self.sync_gateway_probes();
        self.inputs.transfer_results = self.transfer_results.borrow_and_update().clone();
        self.inputs.stop_request = *self.stop_request.borrow_and_update();
        let may_verify = manages_node && self.inputs.snapshot.unreadable_spec.is_none();
        if may_verify && self.verify(&chassis_node) {
            // The observations refer to the previous settings.
            return Ok(Some(now));
        }
        let networks_due_at = self.inputs.update_used_networks(now);
        let problems_due_at = self.update_problems(now);

        let mut decision = decide(&self.inputs);
        decision.report.status.passed_barrier = passed_barrier;
        self.publish_new_failure(&decision.report);
        if manages_node {
            // Save the record before the change. Without it, our settings would look like those
            // of an earlier installation.
            self.save_record(decision.record.take());
        }

        let has_certificate = self.inputs.certificate.is_some();
        let requeue_times = [
            health_due_at,
            networks_due_at,
            problems_due_at,
            self.inputs
                .verifier
                .needs_updates()
                .then(|| now + trial::UPDATE_INTERVAL),
            has_certificate.then(|| now + certificate::CHECK_INTERVAL),
            self.has_unsaved_state().then(|| now + SAVE_RETRY_INTERVAL),
            self.execute(decision, now).await,
        ];
        Ok(requeue_times.into_iter().flatten().min())
    }

    /// Returns the OVNChassisNode, and writes its certificate to disk. Until the API server has
    /// responded, returns the copy that an interrupted verification saved.
    fn observe_chassis_node(&mut self) -> Option<OVNChassisNode> {
        let Some(chassis_node) = self.cache.get(&self.key) else {
            if self.cache.is_synced(&self.key.namespace) {
                return None;
            }
            return self.verifier_store.interrupted_chassis_node();
        };

        if !self.verifier_store.belongs_to(&chassis_node) {
            self.inputs.verifier = Verifier::default();
        }
        let store = CertificateStore::new(self.args.run_dir.join("tls"));
        self.inputs.certificate = store.reconcile(&chassis_node.spec, call::now());
        Some(OVNChassisNode::clone(&chassis_node))
    }

    /// Advances the verification of the shared settings, and saves its state. Returns whether the
    /// node must be observed again before anything is written.
    fn verify(&mut self, chassis_node: &OVNChassisNode) -> bool {
        let observed = self.inputs.observe();
        let verifier = &mut self.inputs.verifier;
        let before = verifier.status();
        let has_changed = verifier.update(&chassis_node.spec, observed, uptime());
        self.verifier_store.save(verifier, chassis_node);

        let needs_probes = verifier.needs_probes();
        self.request_probes
            .send_if_modified(|current| std::mem::replace(current, needs_probes) != needs_probes);
        if let Some(status) = verifier.status()
            && before.as_ref() != Some(&status)
        {
            let name = &status.name;
            let state = status.state;
            match &status.message {
                Some(message) => tracing::warn!("revision {name}: {state:?}: {message}"),
                None => tracing::info!("revision {name}: {state:?}"),
            }
        }

        if verifier.settings() != Some(&self.inputs.snapshot.chassis_node.spec.settings) {
            // A revert or retry must not count as drift, or inherit the backoff of earlier writes.
            let hash = &self.inputs.snapshot.chassis_node.spec.config_hash;
            self.inputs.applied.forget_writes(hash);
            self.backoff = WriteBackoff::default();
        }
        has_changed
    }

    /// Updates the database snapshot. During an outage, the last snapshot is kept.
    fn observe_database(&mut self, now: Instant) {
        match self.read_database() {
            Ok((database, links)) => {
                self.inputs.snapshot.links = links;
                self.inputs.snapshot.last_database = Some(database);
                self.inputs.snapshot.database_error = None;
                self.unreachable_since = None;
            }
            Err(error) => {
                self.inputs.snapshot.links = None;
                self.inputs.snapshot.database_error = Some(error);
                self.unreachable_since.get_or_insert(now);
            }
        }
    }

    fn read_database(&self) -> Result<(LocalDatabase, Option<Links>), DatabaseError> {
        let Some(replica) = self.view.current() else {
            return Err(DatabaseError::NotConnected(self.node.dirs.db_socket()));
        };
        let database = LocalDatabase::parse(&replica)?;
        let links = self.links.read(&replica, &database.integration_bridge)?;
        Ok((database, links))
    }

    /// Copies the OVNChassisNode, the probe results and the restart state into the snapshot.
    fn update_snapshot(&mut self, chassis_node: &OVNChassisNode) {
        let snapshot = &mut self.inputs.snapshot;
        snapshot.chassis_node = chassis_node.clone();
        snapshot.unreadable_spec = unreadable_fields(chassis_node).in_spec().describe();
        if !snapshot.mode.owns_daemons()
            && let Some(status) = &chassis_node.status
        {
            // An init container may have changed the flag while no agent was running.
            let applied = &mut self.inputs.applied;
            applied.last_applied.get_or_insert_with(|| status.clone());
        }
        self.inputs.verifier.select(&mut snapshot.chassis_node.spec);
        snapshot.probes = self.probes.borrow_and_update().clone();
        if self.args.db_dir.is_some() {
            snapshot.system_id_file = read_system_id_file(&self.node.dirs.system_id_conf());
        }

        // The old pod records the restart before it releases the claim. In the other order, a
        // report could name the new pod and still describe the old daemon.
        let state_dir = self.node.state_dir.clone();
        let claim = Claim::new(state_dir, Daemon::OvnController, self.args.pod_uid.clone());
        let holder = claim.holder().ok().flatten();
        snapshot.controller_pod = holder.map(|uid| uid.to_string());

        // Read the files, because `complete_restarts` may not have signalled the latest step yet.
        let restarts = Restarts::read(self.node);
        snapshot.vswitchd_restart = restarts.vswitchd.map(|restart| restart.phase);
        snapshot.controller_restart = restarts.controller.map(|restart| restart.phase);
    }

    /// Observes the devices of the uplinks, and sets up those that are ports already.
    async fn sync_uplinks(&mut self, manages_node: bool, now: Instant) {
        let Inputs {
            snapshot, uplinks, ..
        } = &mut self.inputs;
        self.uplinks.observe(snapshot, uplinks, now).await;
        if manages_node {
            self.uplinks.activate(snapshot, uplinks).await;
        }
    }

    /// Exchanges the targets and results of the gateway probes. Returns the passed barrier, which
    /// must not be newer than those results.
    fn sync_gateway_probes(&mut self) -> Option<i64> {
        let targets = gateway_probe::plan::plan_targets(&self.inputs.snapshot, &self.inputs.health);
        self.publish_targets
            .send_if_modified(|current| std::mem::replace(current, targets) != *current);
        self.inputs.gateway_probes = self.probe_results.borrow_and_update().clone();
        *self.passed_barrier.borrow_and_update()
    }

    /// Runs the configuration checks. Returns when a new problem is due to be reported.
    fn update_problems(&mut self, now: Instant) -> Option<Instant> {
        let inputs = &mut self.inputs;
        let found = inputs.find_problems()?;
        inputs
            .problems
            .update(found, inputs.snapshot.chassis_node.conditions(), now)
    }

    /// Writes the record if it has changed or if the last write failed.
    fn save_record(&mut self, changed: Option<Record>) {
        if changed.is_some() {
            self.inputs.applied.record = changed;
            self.is_record_written = false;
        }

        if !self.is_record_written
            && let Some(record) = &self.inputs.applied.record
        {
            let path = self.args.record_file();
            match write_state_file(&path, record) {
                Ok(()) => self.is_record_written = true,
                Err(error) => tracing::warn!("cannot write {}: {error}", path.display()),
            }
        }
    }

    fn has_unsaved_state(&self) -> bool {
        !self.is_record_written || self.verifier_store.has_failed()
    }

    /// Publishes a report with a newly failed network without waiting for a pending write, because
    /// the failover depends on it.
    fn publish_new_failure(&self, report: &Report) {
        let is_new = self.publish_report.borrow().as_ref().is_some_and(|last| {
            let mut failed = report.status.failed_networks.iter();
            failed.any(|network| !last.status.failed_networks.contains(network))
        });
        if is_new {
            self.publish(report.clone());
        }
    }

    fn publish(&self, report: Report) {
        self.metrics.set_report(&report);
        self.publish_report.send_if_modified(|current| {
            log_transitions(current.as_ref(), &report);
            let is_modified = !current
                .as_ref()
                .is_some_and(|last| last.has_same_status(&report));
            *current = Some(report);
            is_modified
        });
    }
}
