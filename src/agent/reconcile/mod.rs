//! The reconcile loop of the active agent: observe, decide, act, report.

mod write;

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use kube::runtime::watcher;
use kube::{Api, Client};
use ovn_chassis_api::{OVNChassisNode, StopRequest};
use ovn_chassis_conntrack::Identity;
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::k8s::watch::{OnMissingKind, watch_into_cache};
use ovn_chassis_runtime::k8s::{Cache, ObjectKey, unreadable_fields};
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use tokio::sync::watch;
use tokio::time::timeout;

use super::announcements::announce_arrivals;
use super::args::AgentArgs;
use super::baseline::readiness::Readiness;
use super::configurator::Configurator;
use super::decide::{Inputs, Report};
use super::gateway_probe::history::{GatewayProbeResults, Target};
use super::gateway_probe::{self, probe_networks};
use super::metrics::AgentMetrics;
use super::observe::database::{LocalDatabase, monitor_database, read_system_id_file};
use super::observe::host::read_addresses;
use super::observe::links::{LinkMonitor, Links};
use super::observe::probe::{ProbeError, Probes, count_workloads, probe_daemons};
use super::observe::snapshot::{DatabaseError, Snapshot};
use super::report::{log_transitions, sync_status};
use super::restart::{Restarts, complete_restarts};
use super::stop_requests::relay_stop_requests;
use super::sync_requests::answer_sync_requests;
use super::transfers::{TransferResults, Transfers};
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::host::state_dir::LockError;
use crate::ovs::vsctl::DatabaseChange;

/// How long the first reconcile waits for probe results.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a pod that is not ready is compared with its baseline, which the user may delete.
const READINESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches and reconciles the node until the caller drops the future. `publish_ip` gets the last
/// known address of the node.
pub async fn run<C: Configurator>(
    args: &AgentArgs,
    client: Client,
    node: &LocalNode,
    node_lock: &NodeLock,
    readiness: Option<&mut Readiness>,
    metrics: &AgentMetrics,
    publish_ip: watch::Sender<Option<IpAddr>>,
) -> anyhow::Result<Infallible> {
    let (database, view) = monitor_database(&node.dirs).await?;
    let links = LinkMonitor::start(&database).await?;
    let api = Api::namespaced(client, &args.namespace);
    let key = ObjectKey::new(&args.namespace, &args.node_name);
    let (chassis_node_changes, chassis_node_changed) = watch::channel(());
    let cache = Cache::<OVNChassisNode>::new(move |_, new| {
        if let Some(ip) = new.and_then(OVNChassisNode::ip) {
            publish_ip.send_replace(Some(ip));
        }
        chassis_node_changes.send_replace(());
    });
    let publish_probes = watch::Sender::new(Probes {
        addresses: read_addresses(),
        ..Probes::default()
    });
    let (restart_steps, restarts) = watch::channel(());
    let (publish_sync_generation, observed_sync_generation) = watch::channel(None);
    let (publish_stop, stop_request) = watch::channel(None);
    let (publish_targets, gateway_probe_targets) = watch::channel(Vec::new());
    let (publish_results, gateway_probes) = watch::channel(GatewayProbeResults::new());
    let (publish_report, reports) = watch::channel(None);
    let (configurator, configurator_task) =
        C::start(args, node, view.clone(), publish_probes.subscribe());
    let (request_probes, is_frequent) = watch::channel(configurator.needs_frequent_probes());

    let (publish_transfers, transfer_results) = watch::channel(TransferResults::default());
    let transfers = Transfers {
        identity: Identity::generate().context("cannot generate a key")?,
        port: args.transfer_port.get(),
        dirs: &node.dirs,
        key: &key,
        cache: &cache,
        changed: chassis_node_changed.clone(),
        view: view.clone(),
        publish: &publish_transfers,
    };

    let reconciler = Reconciler {
        configurator,
        args,
        node,
        node_lock,
        readiness,
        metrics,
        key: key.clone(),
        cache: &cache,
        chassis_node_changed: chassis_node_changed.clone(),
        view: view.clone(),
        links,
        probes: publish_probes.subscribe(),
        restarts: restarts.clone(),
        observed_sync_generation,
        stop_request,
        transfer_results,
        publish_targets,
        gateway_probes: gateway_probes.clone(),
        publish_report,
        request_probes,
        inputs: Inputs {
            transfer_endpoint: Some(transfers.endpoint()),
            snapshot: Snapshot {
                is_sidecar_mode: !args.operator,
                ..Snapshot::default()
            },
            ..Inputs::default()
        },
        pending_write: None,
        unreachable_since: None,
    };

    let watcher_config = watcher::Config::default()
        .fields(&format!("metadata.name={}", args.node_name))
        .page_size(1);
    let watch_task = watch_into_cache(api.clone(), watcher_config, &cache, OnMissingKind::Wait);
    let changed = chassis_node_changed.clone();
    let sync_task = answer_sync_requests(
        &node.dirs,
        &key,
        &cache,
        changed,
        gateway_probes,
        &publish_sync_generation,
    );
    let changed = chassis_node_changed.clone();
    let stop_task = relay_stop_requests(node, &key, &cache, changed, &publish_stop);
    let changed = chassis_node_changed.clone();
    let announce_task = announce_arrivals(&node.dirs, &key, &cache, changed, view.clone());
    let gateway_probe_task = probe_networks(gateway_probe_targets, &publish_results);
    let status_task = sync_status(
        api,
        key.clone(),
        &args.pod_uid,
        &cache,
        chassis_node_changed,
        reports,
        metrics,
    );
    let daemon_probe_task =
        probe_daemons(node, view.clone(), restarts, is_frequent, &publish_probes);
    let workload_task = count_workloads(&database, view.clone(), &publish_probes);
    let restart_task = complete_restarts(view, node, node_lock, restart_steps);

    tokio::select! {
        never = watch_task => match never {},
        never = status_task => match never {},
        never = sync_task => match never {},
        never = stop_task => match never {},
        never = announce_task => match never {},
        result = transfers.run() => result,
        never = gateway_probe_task => match never {},
        never = daemon_probe_task => match never {},
        never = workload_task => match never {},
        never = restart_task => match never {},
        never = configurator_task => match never {},
        result = reconciler.run() => result,
    }
}

struct Reconciler<'a, C> {
    configurator: C,
    args: &'a AgentArgs,
    node: &'a LocalNode,
    /// The agent writes only while its pod holds this node lock.
    node_lock: &'a NodeLock,
    /// `None` in the operator's pods, which have probes of their own.
    readiness: Option<&'a mut Readiness>,
    metrics: &'a AgentMetrics,
    key: ObjectKey,
    cache: &'a Cache<OVNChassisNode>,
    chassis_node_changed: watch::Receiver<()>,
    view: View,
    links: LinkMonitor,
    probes: watch::Receiver<Probes>,
    restarts: watch::Receiver<()>,
    observed_sync_generation: watch::Receiver<Option<i64>>,
    stop_request: watch::Receiver<Option<StopRequest>>,
    transfer_results: watch::Receiver<TransferResults>,
    publish_targets: watch::Sender<Vec<Target>>,
    gateway_probes: watch::Receiver<GatewayProbeResults>,
    publish_report: watch::Sender<Option<Report>>,
    /// Whether the configurator needs frequent probes.
    request_probes: watch::Sender<bool>,
    inputs: Inputs,
    pending_write: Option<PendingWrite>,
    unreachable_since: Option<Instant>,
}

/// A successful write that the monitor has not confirmed yet.
struct PendingWrite {
    change: DatabaseChange,
    deadline: Instant,
}

impl<C: Configurator> Reconciler<'_, C> {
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
                _ = self.observed_sync_generation.changed() => {}
                _ = self.stop_request.changed() => {}
                _ = self.transfer_results.changed() => {}
                _ = self.gateway_probes.changed() => {}
                () = self.configurator.changed() => {}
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

        if !self.node_lock.is_held()? {
            // The caller is about to cancel this task.
            return Ok(None);
        }

        let has_chassis_node = self.update_snapshot();
        self.configurator
            .sync_host(&self.inputs.snapshot, now)
            .await;
        if !has_chassis_node {
            return Ok(None);
        }
        let health_due_at = self.inputs.update_health(now);
        let observed_sync_generation = self.sync_gateway_probes();
        let results = self.transfer_results.borrow_and_update().clone();
        self.inputs.transfer_results = results.transfers;
        self.inputs.failed_transfer_checks = results.failed_checks;
        self.inputs.stop_request = *self.stop_request.borrow_and_update();
        if !self.update_configurator() {
            return Ok(Some(now));
        }
        let networks_due_at = self.inputs.update_used_networks(now);
        let problems_due_at = self.update_problems(now);

        let mut decision = self.configurator.decide(&self.inputs);
        decision.report.status.observed_sync_generation = observed_sync_generation;
        let readiness_due_at = self.update_readiness(&mut decision.report, now);
        self.publish_new_failure(&decision.report);
        let write_due_at = self.execute(decision, now).await;

        let due_times = [
            health_due_at,
            networks_due_at,
            problems_due_at,
            readiness_due_at,
            write_due_at,
        ];
        Ok(due_times.into_iter().flatten().min())
    }

    /// Returns the result of [`Configurator::update`].
    fn update_configurator(&mut self) -> bool {
        let is_current = self.configurator.update(&mut self.inputs);
        let needs_probes = self.configurator.needs_frequent_probes();
        self.request_probes
            .send_if_modified(|current| std::mem::replace(current, needs_probes) != needs_probes);
        is_current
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

    /// Copies the OVNChassisNode, the probe results and the restart state into the snapshot. Returns
    /// false, and changes nothing, if there is no OVNChassisNode.
    fn update_snapshot(&mut self) -> bool {
        let cached = self.cache.get(&self.key);
        let is_synced = self.cache.is_synced(&self.key.namespace);
        let Some(chassis_node) = self.configurator.select_node(cached.as_deref(), is_synced) else {
            return false;
        };

        let snapshot = &mut self.inputs.snapshot;
        snapshot.unreadable_spec = unreadable_fields(&chassis_node).in_spec().describe();
        snapshot.chassis_node = chassis_node;
        snapshot.probes = self.probes.borrow_and_update().clone();
        if self.args.db_dir.is_some() {
            snapshot.system_id_file = read_system_id_file(&self.node.dirs.system_id_conf());
        }

        // Read the files, because `complete_restarts` may not have signalled the latest step yet.
        let restarts = Restarts::read(self.node);
        snapshot.vswitchd_restart = restarts.vswitchd.map(|restart| restart.phase);
        snapshot.controller_restart = restarts.controller.map(|restart| restart.phase);
        true
    }

    /// Exchanges the targets and results of the gateway probes. Returns the acknowledged sync
    /// generation. It is read together with the results, so that the status never combines it with
    /// results from before the sync request.
    fn sync_gateway_probes(&mut self) -> Option<i64> {
        let targets = gateway_probe::plan::plan_targets(&self.inputs.snapshot, &self.inputs.health);
        self.publish_targets
            .send_if_modified(|current| std::mem::replace(current, targets) != *current);
        self.inputs.gateway_probes = self.gateway_probes.borrow_and_update().clone();
        *self.observed_sync_generation.borrow_and_update()
    }

    /// Runs the configuration checks. Returns when a new problem is due to be reported.
    fn update_problems(&mut self, now: Instant) -> Option<Instant> {
        let inputs = &mut self.inputs;
        let mut found = inputs.find_problems()?;
        found.extend(self.configurator.find_problems(inputs));
        inputs
            .problems
            .update(found, inputs.snapshot.chassis_node.conditions(), now)
    }

    /// Returns when to do so again.
    fn update_readiness(&mut self, report: &mut Report, now: Instant) -> Option<Instant> {
        let readiness = self.readiness.as_mut()?;
        readiness.update(&self.inputs, report, now);
        (!readiness.is_ready()).then_some(now + READINESS_POLL_INTERVAL)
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
