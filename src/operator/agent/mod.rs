//! The agent in the operator's pods. It applies all settings of the OVNChassisNode, adds the uplinks,
//! renews the node's certificate, and reverts new settings that break the node.

mod certificate;
mod cluster_state;
mod decide;
mod inspect;
mod installation;
mod settings;
mod state_file;
mod uplinks;
mod verification;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::k8s::call;
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use tokio::sync::watch;

use self::certificate::{CHECK_INTERVAL, CertificateStore};
use self::cluster_state::reset_cluster_state;
use self::decide::State;
use self::inspect::inspect_installation;
use self::installation::Installation;
use self::settings::record::Record;
use self::state_file::{RECORD_FILE, REVISION_FILE, read_state_file, write_state_file};
use self::uplinks::{UplinkMonitor, set_up_new_ports};
use self::verification::store::VerifierStore;
use self::verification::verifier::{UPDATE_INTERVAL, Verifier};
use crate::agent::AgentArgs;
use crate::agent::configurator::Configurator;
use crate::agent::decide::{Decision, Inputs};
use crate::agent::observe::probe::Probes;
use crate::agent::observe::snapshot::Snapshot;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::host::warm_restart::uptime;
use crate::ovs::vsctl::DatabaseChange;

/// How often to retry a state file that could not be written.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The [`Configurator`] of a node whose daemons the operator runs.
pub struct ManagedNode {
    state: State,
    /// The object as the controller has written it, even while its settings are reverted.
    chassis_node: OVNChassisNode,
    /// `None` until the first inspection.
    installation: watch::Receiver<Option<Installation>>,
    /// Whether `state.installation` is the result of an inspection.
    is_inspected: bool,
    /// `spec.southboundClusterID`.
    cluster_id: watch::Sender<Option<String>>,
    controller_lock: NodeLock,
    uplinks: UplinkMonitor,
    certificates: CertificateStore,
    verifier_store: VerifierStore,
    record_file: PathBuf,
    /// False after a failed write, for example on a full disk.
    is_record_written: bool,
    requeue_at: Option<Instant>,
}

impl Configurator for ManagedNode {
    fn node_lock(args: &AgentArgs, node: &LocalNode) -> NodeLock {
        NodeLock::new(
            node.state_dir.clone(),
            Daemon::OvsdbServer,
            args.pod_uid.clone(),
        )
    }

    fn start(
        args: &AgentArgs,
        node: &LocalNode,
        database: View,
        probes: watch::Receiver<Probes>,
    ) -> (Self, impl Future<Output = Infallible>) {
        let directory = args.db_dir.as_ref().unwrap_or(&args.run_dir);
        let record_file = directory.join(RECORD_FILE);
        let (verifier_store, verifier) = VerifierStore::load(directory.join(REVISION_FILE));
        let (publish_installation, installation) = watch::channel(None);
        let (publish_cluster_id, cluster_id) = watch::channel(None);
        let state_dir = node.state_dir.clone();

        let managed = Self {
            state: State {
                record: read_state_file(&record_file),
                host_ip: args.encap_ip.clone(),
                kernel_hostname: read_hostname(),
                verifier,
                ..State::default()
            },
            chassis_node: OVNChassisNode::default(),
            installation,
            is_inspected: false,
            cluster_id: publish_cluster_id,
            controller_lock: NodeLock::new(state_dir, Daemon::OvnController, args.pod_uid.clone()),
            uplinks: UplinkMonitor::new(&args.run_dir),
            certificates: CertificateStore::new(args.run_dir.join("tls")),
            verifier_store,
            record_file,
            is_record_written: true,
            requeue_at: None,
        };
        let inspect =
            inspect_installation(node, database.clone(), probes.clone(), publish_installation);
        let reset = reset_cluster_state(node, database, probes, cluster_id);
        let tasks = async move {
            tokio::select! {
                never = inspect => never,
                never = reset => never,
            }
        };
        (managed, tasks)
    }

    async fn changed(&mut self) {
        tokio::select! {
            _ = self.installation.changed() => {}
            () = self.uplinks.changed(&self.state.uplinks.devices) => {}
            () = sleep_until(self.requeue_at) => {}
        }
    }

    /// Until the API server has responded, this uses the copy that an interrupted verification has
    /// saved.
    fn select_node(
        &mut self,
        cached: Option<&OVNChassisNode>,
        is_synced: bool,
    ) -> Option<OVNChassisNode> {
        self.requeue_at = None;
        self.chassis_node = match cached {
            Some(chassis_node) => {
                self.sync_chassis_node(chassis_node);
                chassis_node.clone()
            }
            None if is_synced => return None,
            None => self.verifier_store.interrupted_chassis_node()?,
        };
        let installation = self.installation.borrow_and_update().clone();
        self.is_inspected = installation.is_some();
        self.state.installation = installation.unwrap_or_default();

        // This must be read before the state of the restarts. The old pod records its restart
        // before it releases the node lock, so a report could otherwise name the new pod and
        // describe the old daemon.
        let holder = self.controller_lock.holder().ok().flatten();
        self.state.controller_pod = holder.map(|uid| uid.to_string());

        let mut selected = self.chassis_node.clone();
        self.state.verifier.select(&mut selected.spec);
        Some(selected)
    }

    /// Sets up the uplinks that are ports already. After a boot, the API server may be reachable
    /// only through one of them.
    async fn sync_host(&mut self, snapshot: &Snapshot, now: Instant) {
        let uplinks = &mut self.state.uplinks;
        self.uplinks.observe(snapshot, uplinks, now).await;
        self.uplinks.activate(snapshot, uplinks).await;
    }

    /// Advances the verification of the shared settings, and saves its state.
    fn update(&mut self, inputs: &mut Inputs) -> bool {
        if inputs.snapshot.unreadable_spec.is_some() {
            return true;
        }
        let observed = self.state.observe(inputs);
        let verifier = &mut self.state.verifier;
        let before = verifier.status();
        let has_changed = verifier.update(&self.chassis_node.spec, observed, uptime());
        self.verifier_store.save(verifier, &self.chassis_node);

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

        let spec = &inputs.snapshot.chassis_node.spec;
        if verifier.settings() != Some(&spec.settings) {
            // A revert or retry must not count as drift, or inherit the backoff of earlier writes.
            inputs.applied.forget_writes(&spec.config_hash);
        }
        !has_changed
    }

    fn needs_frequent_probes(&self) -> bool {
        self.state.verifier.needs_probes()
    }

    fn decide(&mut self, inputs: &Inputs) -> Decision {
        let (decision, record) = self.state.decide(inputs);
        // Save the record before the change is written. Without it, our settings would look like
        // those of an earlier installation.
        self.save_record(record);
        self.requeue_at = self.next_delay().map(|delay| Instant::now() + delay);
        decision
    }

    fn may_report(&self) -> bool {
        self.is_inspected && !self.state.verifier.is_starting(uptime())
    }

    async fn prepare_write(&self, change: &DatabaseChange) {
        set_up_new_ports(&change.uplinks, &self.state.uplinks.devices).await;
    }

    /// A change of the uplinks that fails must not block the other settings.
    fn handle_failed_write(&mut self, failed: &DatabaseChange, error: &str) -> bool {
        if failed.uplinks.is_empty() {
            return false;
        }
        let change = failed.uplinks.clone();
        self.uplinks
            .suspend(&mut self.state.uplinks, change, error.to_owned());
        true
    }
}

impl ManagedNode {
    /// Passes on what the API server has just reported.
    fn sync_chassis_node(&mut self, chassis_node: &OVNChassisNode) {
        if !self.verifier_store.belongs_to(chassis_node) {
            self.state.verifier = Verifier::default();
        }
        self.state.certificate = self.certificates.reconcile(&chassis_node.spec, call::now());

        let id = &chassis_node.spec.southbound_cluster_id;
        if *self.cluster_id.borrow() != *id {
            self.cluster_id.send_replace(id.clone());
        }
    }

    /// Writes the record if it has changed or if the last write failed.
    fn save_record(&mut self, changed: Option<Record>) {
        if changed.is_some() {
            self.state.record = changed;
            self.is_record_written = false;
        }

        if !self.is_record_written
            && let Some(record) = &self.state.record
        {
            match write_state_file(&self.record_file, record) {
                Ok(()) => self.is_record_written = true,
                Err(error) => {
                    tracing::warn!("cannot write {}: {error}", self.record_file.display())
                }
            }
        }
    }

    /// Returns the time until a reconcile is due even if nothing changes.
    fn next_delay(&self) -> Option<Duration> {
        let has_unsaved_state = !self.is_record_written || self.verifier_store.has_failed();
        let delays = [
            self.state
                .verifier
                .needs_updates()
                .then_some(UPDATE_INTERVAL),
            self.state.certificate.is_some().then_some(CHECK_INTERVAL),
            has_unsaved_state.then_some(SAVE_RETRY_INTERVAL),
        ];
        delays.into_iter().flatten().min()
    }
}

/// The kernel's hostname. A pod on the host network shares it with the host.
fn read_hostname() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(text.trim().to_owned())
}
