//! Probes the node's daemons through their control sockets.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use ovn_chassis_api::versions::parse_version_output;
use ovn_chassis_ovsdb::endpoint::Endpoint;
use ovn_chassis_ovsdb::{Client, Endpoints, Operation, Outcome, View};
use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::database::{next_change, read_settings};
use super::host::{Address, read_addresses, read_conntrack, read_missing_modules};
use super::workloads::Workloads;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::reserve::fill_reserve;
use crate::ovs::appctl::{AppctlError, ControllerUsage, OpenFlowCounts, fetch_openflow_counts};
use crate::ovs::datapath::fetch_max_meters;
use crate::ovs::rundir::RunDirs;

/// Timeout for one request to a daemon.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTHY_PROBE_INTERVAL: PolicyTimer =
    PolicyTimer::new("HEALTHY_PROBE_INTERVAL", Duration::from_secs(10));
const UNHEALTHY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two workload counts.
const WORKLOAD_COUNT_INTERVAL: PolicyTimer =
    PolicyTimer::new("WORKLOAD_COUNT_INTERVAL", Duration::from_secs(30));
/// Minimum time between two counts while there are no virtual machines. The controller removes an
/// empty node without confirmation, so the first one must be reported promptly.
const EMPTY_COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// Delay between a change and the count, so that `ovs-vswitchd` can write a new interface's MTU.
const WORKLOAD_COUNT_DELAY: Duration = Duration::from_secs(1);
/// How often the agent tests the Southbound endpoints while `ovn-controller` is disconnected. The
/// first test waits this long, too.
const SOUTHBOUND_CHECK_INTERVAL: PolicyTimer =
    PolicyTimer::new("SOUTHBOUND_CHECK_INTERVAL", Duration::from_secs(15));
const SOUTHBOUND_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a probe has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("not probed yet")]
    NotProbed,
    #[error("empty version")]
    EmptyVersion,
    #[error(transparent)]
    Request(#[from] AppctlError),
}

/// The meters that one instance of `ovs-vswitchd` supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeterSupport {
    pub max_meters: u32,
    /// When that instance created the socket of the integration bridge.
    pub started_at: SystemTime,
}

/// The latest probe results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probes {
    /// The version reported by `ovs-vswitchd`.
    pub vswitchd: Result<String, ProbeError>,
    /// The `connection-status` reported by `ovn-controller`.
    pub ovn_controller: Result<String, ProbeError>,
    /// The version of the running `ovn-controller`.
    pub ovn_version: Option<String>,
    /// Whether a logical switch or router is local to the node. `None` until the running
    /// `ovn-controller` has installed flows.
    pub has_datapaths: Option<bool>,
    /// Tunnels that forwarded before the last restart of `ovs-vswitchd` and whose BFD sessions are
    /// not up yet.
    pub pending_tunnels: Vec<String>,
    /// Why the last restart of `ovs-vswitchd` lost OpenFlow rules of other programs.
    pub openflow_error: Option<String>,
    /// The state directory, while its file system is nearly full.
    pub full_directory: Option<PathBuf>,
    /// The result of [`read_addresses`].
    pub addresses: Vec<Address>,
    /// Open vSwitch kernel modules that are not loaded. Not all of them are needed.
    pub missing_modules: Vec<&'static str>,
    /// The size of the conntrack table, while it is nearly full.
    pub full_conntrack_size: Option<u64>,
    /// `None` while `ovs-vswitchd` or the integration bridge is missing or starting.
    pub meters: Option<MeterSupport>,
    /// The connection errors, if no Southbound endpoint is reachable.
    pub southbound: Option<String>,
    /// `None` before the first count.
    pub workloads: Option<Workloads>,
    /// `None` unless `is_frequent` is set.
    pub openflow: Option<OpenFlowCounts>,
    /// Whether frequent probes had been requested when these began. That never happens in sidecar
    /// mode.
    pub is_frequent: bool,
}

impl Default for Probes {
    fn default() -> Self {
        Self {
            vswitchd: Err(ProbeError::NotProbed),
            ovn_controller: Err(ProbeError::NotProbed),
            ovn_version: None,
            has_datapaths: None,
            pending_tunnels: Vec::new(),
            openflow_error: None,
            full_directory: None,
            addresses: Vec::new(),
            missing_modules: Vec::new(),
            full_conntrack_size: None,
            meters: None,
            southbound: None,
            workloads: None,
            openflow: None,
            is_frequent: false,
        }
    }
}

impl Probes {
    /// Returns the time until the next probe, unless something changes.
    pub fn interval(&self) -> Duration {
        if self.is_healthy() && !self.is_frequent {
            HEALTHY_PROBE_INTERVAL.get()
        } else {
            UNHEALTHY_PROBE_INTERVAL
        }
    }

    fn is_healthy(&self) -> bool {
        self.vswitchd.is_ok()
            && self.ovn_controller.as_deref() == Ok("connected")
            && self.has_datapaths.is_some()
            && self.pending_tunnels.is_empty()
    }

    /// Whether `ovn-controller` is running but has no Southbound connection.
    pub fn is_disconnected(&self) -> bool {
        matches!(&self.ovn_controller, Ok(status) if status != "connected")
    }
}

/// Probes the daemons periodically and publishes changed results. A database change or a restart
/// step triggers a probe immediately, and so does a change of `is_frequent`.
pub async fn probe_daemons(
    node: &LocalNode,
    mut view: View,
    mut restarts: watch::Receiver<()>,
    mut is_frequent: watch::Receiver<bool>,
    publish: &watch::Sender<Probes>,
) -> Infallible {
    // The time of the last Southbound check, or of the disconnect before the first one.
    let mut southbound_checked_at: Option<Instant> = None;
    loop {
        restarts.mark_unchanged();
        let mut probes = publish.borrow().clone();
        probes.is_frequent = *is_frequent.borrow_and_update();
        query_daemons(node, &mut probes).await;

        if probes.is_disconnected() {
            let checked_at = *southbound_checked_at.get_or_insert_with(Instant::now);
            if checked_at.elapsed() >= SOUTHBOUND_CHECK_INTERVAL.get() {
                probes.southbound = check_southbound(&view).await;
                southbound_checked_at = Some(Instant::now());
            }
        } else {
            // A stopped `ovn-controller` is no reason to suspect the endpoints.
            probes.southbound = None;
            southbound_checked_at = None;
        }
        read_host_state(node, &mut probes).await;
        probes.meters = query_meters(node, &view, &probes).await;

        let interval = probes.interval();
        publish.send_if_modified(|current| {
            // `count_workloads` may have updated this during the probe.
            probes.workloads.clone_from(&current.workloads);
            let is_modified = *current != probes;
            *current = probes;
            is_modified
        });
        tracing::trace!("probed the daemons");

        tokio::select! {
            () = next_change(&mut view) => {}
            _ = restarts.changed() => {}
            _ = is_frequent.changed() => {}
            () = tokio::time::sleep(interval) => {}
        }
    }
}

/// Counts the virtual machines on this node after database changes, at a limited rate.
pub async fn count_workloads(
    database: &Client,
    mut view: View,
    publish: &watch::Sender<Probes>,
) -> Infallible {
    let columns = ["name", "type", "mtu", "external_ids"];
    let query = [Operation::select("Interface", Vec::new(), &columns)];
    loop {
        let mut interval = EMPTY_COUNT_INTERVAL;
        // If the database is unreachable, the reconnect triggers the next count.
        if let Ok(outcomes) = database.transact(&query, QUERY_TIMEOUT).await {
            let workloads = Workloads::parse(outcomes.iter().flat_map(Outcome::rows)).ok();
            if workloads.as_ref().is_some_and(|found| found.count > 0) {
                interval = WORKLOAD_COUNT_INTERVAL.get();
            }
            publish.send_if_modified(|probes| {
                let is_modified = probes.workloads != workloads;
                probes.workloads = workloads;
                is_modified
            });
        }

        tokio::time::sleep(interval).await;
        next_change(&mut view).await;
        tokio::time::sleep(WORKLOAD_COUNT_DELAY).await;
    }
}

async fn query_daemons(node: &LocalNode, probes: &mut Probes) {
    let dirs = &node.dirs;
    let (vswitchd, status, ovn_version, usage, pending_tunnels, openflow) = tokio::join!(
        query_version(Daemon::OvsVswitchd, dirs),
        query(Daemon::OvnController, dirs, "connection-status"),
        query_version(Daemon::OvnController, dirs),
        query(Daemon::OvnController, dirs, "memory/show"),
        node.fetch_pending_tunnels(),
        query_openflow(dirs, probes)
    );

    probes.vswitchd = vswitchd;
    probes.ovn_controller = status;
    probes.ovn_version = ovn_version.ok();
    let usage = ControllerUsage::parse(&usage.unwrap_or_default());
    probes.has_datapaths = usage.has_installed.then_some(usage.has_datapaths);
    probes.pending_tunnels = pending_tunnels;
    probes.openflow = openflow;
}

async fn query_openflow(dirs: &RunDirs, probes: &Probes) -> Option<OpenFlowCounts> {
    if !probes.is_frequent {
        return None;
    }
    let socket = Daemon::OvsVswitchd.control_socket(dirs);
    fetch_openflow_counts(&socket, QUERY_TIMEOUT).await.ok()
}

/// Returns a key of `external_ids`, or `None` while the database is unreachable.
pub fn read_external_id(view: &View, key: &str) -> Option<String> {
    read_settings(view)?.external_ids.remove(key)
}

/// The query starts a process, so each instance of `ovs-vswitchd` is asked once, after its restart.
async fn query_meters(node: &LocalNode, view: &View, probes: &Probes) -> Option<MeterSupport> {
    if probes.vswitchd.is_err() || node.read_flow_restore_wait().is_some() {
        return None;
    }
    let bridge = read_settings(view)?.integration_bridge;
    let socket = std::fs::metadata(node.dirs.openflow_socket(&bridge)).ok()?;
    let started_at = socket.modified().ok()?;
    if let Some(known) = probes.meters.filter(|known| known.started_at == started_at) {
        return Some(known);
    }

    let max_meters = fetch_max_meters(&node.dirs, &bridge).await.ok()??;
    Some(MeterSupport {
        max_meters,
        started_at,
    })
}

async fn read_host_state(node: &LocalNode, probes: &mut Probes) {
    probes.openflow_error = node.read_openflow_error();
    let directory = node.state_dir.path();
    let is_full = fill_reserve(directory).is_err_and(|e| e.kind() == ErrorKind::StorageFull);
    probes.full_directory = is_full.then(|| directory.to_owned());
    probes.addresses = read_addresses();
    probes.missing_modules = read_missing_modules();

    let was_full = probes.full_conntrack_size.is_some();
    let full_table = read_conntrack().filter(|table| table.is_nearly_full(was_full));
    probes.full_conntrack_size = full_table.map(|table| table.max);
}

/// Returns the connection errors if no endpoint in `ovn-remote` is reachable.
async fn check_southbound(view: &View) -> Option<String> {
    let endpoints: Endpoints = read_external_id(view, "ovn-remote")?.parse().ok()?;

    let results = join_all(endpoints.iter().map(check_endpoint)).await;
    let errors: Option<Vec<String>> = results.into_iter().collect();
    Some(errors?.join(", "))
}

/// Returns a description of the failure if a TCP connection to the endpoint fails.
async fn check_endpoint(endpoint: &Endpoint) -> Option<String> {
    let (Endpoint::Tcp { host, port } | Endpoint::Ssl { host, port }) = endpoint else {
        return None;
    };
    let connect = TcpStream::connect((host.as_str(), *port));
    match timeout(SOUTHBOUND_CONNECT_TIMEOUT, connect).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(format!("{endpoint} ({error})")),
        Err(_) => Some(format!("{endpoint} (timed out)")),
    }
}

async fn query(daemon: Daemon, dirs: &RunDirs, command: &str) -> Result<String, ProbeError> {
    daemon
        .call_any_instance(dirs, command, QUERY_TIMEOUT)
        .await
        .map_err(ProbeError::Request)
}

async fn query_version(daemon: Daemon, dirs: &RunDirs) -> Result<String, ProbeError> {
    let response = query(daemon, dirs, "version").await?;
    let version = parse_version_output(&response).ok_or(ProbeError::EmptyVersion)?;
    Ok(version.to_owned())
}
