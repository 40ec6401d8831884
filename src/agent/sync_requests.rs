//! Lets the controller wait until this node has caught up, before it moves more gateway ports.
//!
//! This works like OVN's `nb_cfg` in `ovn-nbctl --wait=hv sync`, but for one node. The controller
//! requests a sync by incrementing `status.lifecycle.syncGeneration`. The agent copies that number
//! to `status.observedSyncGeneration` once the daemons are idle and the results of the gateway
//! probes are current.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_runtime::k8s::{Cache, ObjectKey};
use tokio::sync::watch;

use super::gateway_probe::history::{GatewayProbeResult, GatewayProbeResults};
use crate::host::daemon::Daemon;
use crate::ovs::appctl::ControllerUsage;
use crate::ovs::rundir::RunDirs;

/// How long the daemons must keep responding, and how long one response may take.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A daemon logs a warning for each request that it answers too late, so this is generous.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Acknowledges each sync request by publishing its generation for `status.observedSyncGeneration`.
/// It first waits until the daemons are idle, and until no gateway probe relies on an answer from
/// before the request.
pub async fn answer_sync_requests(
    dirs: &RunDirs,
    key: &ObjectKey,
    cache: &Cache<OVNChassisNode>,
    mut changed: watch::Receiver<()>,
    gateway_probes: watch::Receiver<GatewayProbeResults>,
    publish: &watch::Sender<Option<i64>>,
) -> Infallible {
    loop {
        changed.mark_unchanged();
        let node = cache.get(key);
        let generation = node
            .as_ref()
            .and_then(|node| node.lifecycle().sync_generation);
        if generation == *publish.borrow() {
            // The sender outlives this loop, so `changed` cannot fail.
            let _ = changed.changed().await;
            continue;
        }

        let requested_at = Instant::now();
        let is_old = |result: &GatewayProbeResult| result.is_older_than(requested_at);
        wait_until_idle(dirs).await;
        if node.is_some_and(|node| needs_recompute(&node, *publish.borrow())) {
            recompute(dirs).await;
            wait_until_idle(dirs).await;
        }
        while gateway_probes.borrow().values().any(is_old) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        publish.send_replace(generation);
    }
}

/// `acknowledged` is the generation of the latest sync request that this agent has acknowledged.
/// The status may not show it yet.
pub(super) fn needs_recompute(node: &OVNChassisNode, acknowledged: Option<i64>) -> bool {
    let acknowledged = acknowledged.unwrap_or(node.observed_sync_generation());
    node.lifecycle().recompute_generation > Some(acknowledged)
}

/// An `ovn-controller` has no record of the ports that it had claimed before its restart. If it
/// learns of such a port's new priorities and of its new chassis at once, it keeps the port's flows
/// and goes on answering ARP requests (`consider_nonvif_lport_` in `controller/binding.c`).
async fn recompute(dirs: &RunDirs) {
    let command = "inc-engine/recompute";
    let request = Daemon::OvnController.call_any_instance(dirs, command, REQUEST_TIMEOUT);
    match request.await {
        Ok(_) => tracing::info!("gateway ports have left: ovn-controller recomputes its flows"),
        Err(error) => tracing::warn!("cannot make ovn-controller recompute its flows: {error}"),
    }
}

async fn wait_until_idle(dirs: &RunDirs) {
    while is_sending_flows(dirs).await || !keeps_responding(dirs).await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Both daemons respond promptly while the switch receives a large bundle. But `ovn-controller`
/// postpones its recomputes until then, and with them its claims (`ofctrl_has_backlog`).
async fn is_sending_flows(dirs: &RunDirs) -> bool {
    let request = Daemon::OvnController.call_any_instance(dirs, "memory/show", REQUEST_TIMEOUT);
    ControllerUsage::parse(&request.await.unwrap_or_default()).is_sending
}

/// A daemon serves its control socket only between two iterations of its main loop. An
/// `ovn-controller` that is not running or not connected would miss the move, which the last report
/// may not show yet.
///
/// `ovs-vswitchd` can lag far behind it: it flushes a conntrack zone for each port that has moved,
/// which walks the whole table. Only the time of its response matters here, because a failure is
/// reported as `OVSReady`.
async fn keeps_responding(dirs: &RunDirs) -> bool {
    let idle_since = Instant::now();
    loop {
        let sent_at = Instant::now();
        let request =
            Daemon::OvnController.call_any_instance(dirs, "connection-status", REQUEST_TIMEOUT);
        let is_connected = request.await.is_ok_and(|status| status == "connected");
        let request = Daemon::OvsVswitchd.call(dirs, "version", REQUEST_TIMEOUT);
        let _ = request.await;

        if !is_connected || sent_at.elapsed() >= IDLE_PERIOD {
            return false;
        }
        if idle_since.elapsed() >= IDLE_PERIOD {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
