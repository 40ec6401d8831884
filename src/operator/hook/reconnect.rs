//! Lets `ovn-controller` reconnect as soon as a new `ovs-vswitchd` has its bridges.
//!
//! It would try after 1, 3, 7 and 15 seconds, and no command shortens that (`lib/rconn.c` of Open
//! vSwitch). New connections on the node wait meanwhile. A suspended process makes no attempt that
//! could fail, and makes the overdue one when it continues.
//!
//! Only the daemon's own entrypoint suspends it, so the suspension cannot outlast whoever would end
//! it. `debug/pause` would leave out the thread that answers DHCP and neighbor solicitations.

use std::convert::Infallible;
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::time::{sleep, timeout};

use super::pod::Pod;
use crate::host::changes::Changes;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::state_dir::LockError;
use crate::host::warm_restart::Phase;
use crate::ovs::openflow::has_created_bridges;

/// The Southbound database drops a client that leaves its inactivity probe unanswered, by default
/// after five seconds. The agent's probes wait as long.
const SUSPENSION_TIMEOUT: PolicyTimer =
    PolicyTimer::new("SUSPENSION_TIMEOUT", Duration::from_secs(4));
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process that is stopped until this is dropped.
struct Suspension(Pid);

impl Suspension {
    fn begin(pid: Pid) -> Option<Self> {
        kill(pid, Signal::SIGSTOP).ok().map(|()| Self(pid))
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        // This fails only if the process has exited.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

/// Suspends the `ovn-controller` with this PID while a restart of `ovs-vswitchd` has left the node
/// without bridges, once in each phase of that restart.
///
/// Cancel-safe: the daemon then continues.
pub(super) async fn suspend_during_restarts(pod: &Pod, pid: Pid) -> Infallible {
    let node = &pod.node;
    let changes = Changes::watch(&node.state_dir);
    let vswitchd = Daemon::OvsVswitchd.stable_socket(&node.dirs);
    let mut handled = None;

    loop {
        changes.next().await;
        let restart = node.read_restart(Daemon::OvsVswitchd);
        let is_restarting = restart.is_some_and(|restart| restart.phase != Phase::Overdue);
        if !is_restarting || restart == handled || is_old_pod_stopping(pod).unwrap_or(true) {
            continue;
        }
        if has_created_bridges(&vswitchd).await {
            continue;
        }
        handled = restart;

        tokio::select! {
            result = timeout(SUSPENSION_TIMEOUT.get(), wait_for_bridges(&vswitchd)) => match result {
                Ok(()) => tracing::info!("ovn-controller: the bridges are back"),
                Err(_) => tracing::info!("ovn-controller: continuing without bridges"),
            },
            never = suspend(node, pid) => match never {},
        }
    }
}

/// Until that pod releases its node lock, `ovn-controller` may still be connected to the local
/// database. It has to lose that connection first, or the backoff would only begin after the
/// suspension.
fn is_old_pod_stopping(pod: &Pod) -> Result<bool, LockError> {
    match pod.node_lock(Daemon::OvsVswitchd).holder()? {
        Some(holder) => pod.node.state_dir.is_stopping(Daemon::OvsVswitchd, &holder),
        None => Ok(false),
    }
}

/// Suspends the daemon until this is cancelled.
async fn suspend(node: &LocalNode, pid: Pid) -> Infallible {
    // The reply shows that it has noticed the closed connections.
    let reply = Daemon::OvnController.call(&node.dirs, "version", SUSPENSION_TIMEOUT.get());
    let suspension = reply.await.ok().and_then(|_| Suspension::begin(pid));
    if suspension.is_some() {
        tracing::info!("ovn-controller: suspended until ovs-vswitchd has its bridges");
    }
    pending().await
}

async fn wait_for_bridges(socket: &Path) {
    while !has_created_bridges(socket).await {
        sleep(POLL_INTERVAL).await;
    }
}
