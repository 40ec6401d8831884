//! Delays the stop of a gateway's daemons until its ports have left.
//!
//! ```text
//! hook of ovs-vswitchd ── stop-request ──► agent ── status.stopRequest ──────────► controller
//!                      ◄─ stop-response ──       ◄─ status.lifecycle.stopResponse ─
//! ```
//!
//! The hook repeats its request every few seconds, so it notices if any part of that chain fails.
//! The hooks of the other two daemons wait for this one, because the move needs all three.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::libc::O_NONBLOCK;
use ovn_chassis_api::StopRequest;
use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::time::{Instant, sleep, timeout};

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::find_lock_owner;
use crate::host::state_dir::StateDir;
use crate::host::warm_restart::uptime;

/// How long the hook waits for the first response. It repeats its request after half of this time.
const RESPONSE_TIMEOUT: PolicyTimer = PolicyTimer::new("RESPONSE_TIMEOUT", Duration::from_secs(10));
/// Later responses may take this many times as long, so that a move survives a change of leader.
const MOVING_TIMEOUT_FACTOR: u32 = 3;
/// How much later than expected the kubelet may start a preStop hook.
pub(crate) const HOOK_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Neither a released lock nor an exiting daemon causes an inotify event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The largest `--move-timeout`.
pub(crate) const MAX_MOVE_SECONDS: u32 = 3600;

const NO_AGENT: &str = "no agent has reported on this node; check that it runs, and that both \
    containers mount the host's /run/ovn-chassis";

/// Keeps the node parked until it is dropped, and then withdraws the request.
pub(crate) struct RequestGuard<'a>(&'a StateDir);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.write_stop_request(None);
    }
}

/// Waits until the node's gateway ports have left or cannot leave, for at most `limit`.
///
/// The caller must hold the lock of the hook of `ovs-vswitchd`.
pub(crate) async fn move_ports(node: &LocalNode, limit: Duration) -> RequestGuard<'_> {
    let cause = match node.state_dir.read_has_gateway_rows() {
        Some(true) => timeout(limit, request_move(node))
            .await
            .unwrap_or_else(|_| {
                let seconds = limit.as_secs();
                Some(format!("--move-timeout has expired after {seconds} s"))
            }),
        Some(false) => None,
        None => Some(NO_AGENT.to_owned()),
    };
    report(node, cause);
    RequestGuard(&node.state_dir)
}

/// Asks the controller to move the ports, and waits for its response. Returns the reason if some
/// ports may still be on the node.
async fn request_move(node: &LocalNode) -> Option<String> {
    if !node.is_running(Daemon::OvsVswitchd) {
        // Stopping this container then affects no traffic.
        return Some("this pod's ovs-vswitchd is not running".to_owned());
    }

    let mut response_timeout = RESPONSE_TIMEOUT.get();
    let repeat_interval = response_timeout / 2;
    let mut request = StopRequest {
        id: uptime().as_millis().try_into().unwrap_or_default(),
        generation: 1,
    };
    let mut sent_at = Instant::now();
    node.state_dir.write_stop_request(Some(request));
    tracing::info!("waiting for the gateway ports to leave");

    while node.is_running(Daemon::OvsVswitchd) {
        let response = node.state_dir.read_stop_response();
        let response = response.filter(|response| response.id == request.id);
        let response = response.unwrap_or_default();
        if response.allowed {
            return response.message;
        }

        let is_answered = response.observed_generation >= request.generation;
        if is_answered && sent_at.elapsed() >= repeat_interval {
            request.generation += 1;
            response_timeout = RESPONSE_TIMEOUT.get() * MOVING_TIMEOUT_FACTOR;
            sent_at = Instant::now();
            node.state_dir.write_stop_request(Some(request));
        } else if sent_at.elapsed() >= response_timeout {
            let no_response = "the agent does not answer".to_owned();
            return Some(response.message.unwrap_or(no_response));
        }
        sleep(POLL_INTERVAL).await;
    }
    Some("ovs-vswitchd has exited".to_owned())
}

/// Reports why ports may have stayed. The kubelet discards the output of a hook that succeeds, so
/// the warning also goes to the daemon's log, and to a file for this agent and the next.
pub(crate) fn report(node: &LocalNode, cause: Option<String>) {
    let warning = cause.map(|cause| format!("gateway ports may have stayed on the node: {cause}"));
    if let Some(warning) = &warning {
        tracing::warn!("{warning}");
        write_to_switch_log(node, &format!("preStop hook: {warning}\n"));
    }
    node.state_dir.write_stop_warning(warning);
}

/// Best effort: the daemon may have exited, or belong to another user.
fn write_to_switch_log(node: &LocalNode, line: &str) -> Option<()> {
    let owner = find_lock_owner(&Daemon::OvsVswitchd.pid_file(&node.dirs));
    let pid = owner.ok()??.pid?;
    let stderr = OpenOptions::new()
        .append(true)
        .custom_flags(O_NONBLOCK)
        .open(format!("/proc/{pid}/fd/2"));
    stderr.ok()?.write_all(line.as_bytes()).ok()
}

/// Whether the hook of `ovs-vswitchd` would wait for gateway ports.
pub(crate) fn may_host_ports(node: &LocalNode) -> bool {
    node.state_dir.read_has_gateway_rows() == Some(true)
}

/// Waits until `ovs-vswitchd` has exited, or its hook has not been running for
/// [`HOOK_START_TIMEOUT`]. In that case, only the caller's container is being stopped.
pub(crate) async fn wait_for_switch(node: &LocalNode) {
    let deadline = Instant::now() + Duration::from_secs(MAX_MOVE_SECONDS.into());
    let mut hook_seen_at = Instant::now();

    while node.is_running(Daemon::OvsVswitchd) && hook_seen_at.elapsed() < HOOK_START_TIMEOUT {
        let is_hook_running = node.state_dir.is_hook_running(Daemon::OvsVswitchd);
        if is_hook_running.unwrap_or(false) {
            hook_seen_at = Instant::now().min(deadline);
        }
        tracing::trace!("waiting for the hook of ovs-vswitchd");
        sleep(POLL_INTERVAL).await;
    }
}
