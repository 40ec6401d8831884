//! Delays the stop of a node's daemons until its gateway ports have left, and no others are moving.
//!
//! ```text
//! hook of ovs-vswitchd ── stop-request ──► agent ── status.stopRequest ──────────► controller
//!                      ◄─ stop-response ──       ◄─ status.lifecycle.stopResponse ─
//! ```
//!
//! The hook repeats its request every few seconds, so it notices if any part of that chain fails.
//! The hooks of the other two daemons wait for this one, because the move needs all three. That of
//! `ovn-controller` sends a request of its own if its daemon stops alone.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::libc::O_NONBLOCK;
use ovn_chassis_api::StopRequest;
use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::time::{Instant, sleep};

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::find_lock_owner;
use crate::host::state_dir::StateDir;
use crate::host::warm_restart::uptime;

/// How long the hook waits for the first response. It repeats its request after half of this time.
const RESPONSE_TIMEOUT: PolicyTimer = PolicyTimer::new("RESPONSE_TIMEOUT", Duration::from_secs(10));
/// Later responses may take this many times as long, so that a move survives a change of leader.
const MOVING_TIMEOUT_FACTOR: u32 = 3;
/// How long to wait for the next step of a stop, such as the SIGTERM that follows a hook.
pub(crate) const HOOK_START_TIMEOUT: Duration = Duration::from_secs(5);
/// How much later than the other hooks of its pod that of `ovs-vswitchd` may begin on a busy node.
/// This leaves a daemon that stops alone time to exit within the default grace period of 30 s.
const SWITCH_HOOK_TIMEOUT: Duration = Duration::from_secs(20);
/// Neither a released lock nor an exiting daemon causes an inotify event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The largest `--move-timeout`.
pub(crate) const MAX_MOVE_SECONDS: u32 = 3600;

const NO_AGENT: &str = "no agent has reported on this node; check that it runs, and that both \
    containers mount the host's /run/ovn-chassis";

/// Keeps the request of a daemon's hook in force until it is dropped.
pub(crate) struct RequestGuard<'a>(&'a StateDir, Daemon);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.write_stop_request(self.1, None);
    }
}

/// Waits until `ovs-vswitchd` may stop, for at most `limit`. The caller must hold the lock of its
/// hook.
pub(crate) async fn delay_switch(node: &LocalNode, limit: Duration) -> RequestGuard<'_> {
    let daemon = Daemon::OvsVswitchd;
    let cause = match node.state_dir.read_has_gateway_rows() {
        Some(has_rows) => ask(node, daemon, has_rows, limit)
            .await
            .filter(|_| has_rows),
        None => Some(NO_AGENT.to_owned()),
    };
    report(node, cause);
    RequestGuard(&node.state_dir, daemon)
}

/// Waits until `ovn-controller` may stop. It asks for at most `limit`, and the caller must hold the
/// lock of its hook.
pub(crate) async fn delay_controller(node: &LocalNode, limit: Duration) -> RequestGuard<'_> {
    let daemon = Daemon::OvnController;
    let request = RequestGuard(&node.state_dir, daemon);
    let Some(has_rows) = node.state_dir.read_has_gateway_rows() else {
        return request;
    };
    if has_rows {
        wait_for_switch(node).await;
    }

    let switch_stops = async {
        while !is_switch_stopping(node) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = switch_stops => wait_for_switch(node).await,
        _ = ask(node, daemon, false, limit) => {}
    }
    request
}

/// Asks the controller whether `daemon` may stop, and waits for its response. Returns the reason if
/// some ports may still be on the node, or on their way.
async fn ask(
    node: &LocalNode,
    daemon: Daemon,
    moves_ports: bool,
    limit: Duration,
) -> Option<String> {
    if !node.is_running(Daemon::OvsVswitchd) {
        // Stopping this container then affects no traffic.
        return Some("this pod's ovs-vswitchd is not running".to_owned());
    }

    let deadline = Instant::now() + limit;
    let id = uptime().as_millis().try_into().unwrap_or_default();
    let send = |generation| {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let request = StopRequest {
            id,
            generation,
            seconds_left: time_left.as_millis().div_ceil(1000).try_into().ok(),
            keeps_ports: Some(!moves_ports),
        };
        node.state_dir.write_stop_request(daemon, Some(request));
        Instant::now()
    };

    let mut response_timeout = RESPONSE_TIMEOUT.get();
    let repeat_interval = response_timeout / 2;
    let mut generation = 1;
    let mut sent_at = send(generation);
    tracing::info!("waiting for gateway ports to move");

    while node.is_running(Daemon::OvsVswitchd) {
        let response = node.state_dir.read_stop_response();
        let response = response.filter(|response| response.id == id);
        let response = response.unwrap_or_default();
        if response.allowed {
            return response.message;
        }
        if Instant::now() >= deadline {
            let seconds = limit.as_secs();
            return Some(format!("--move-timeout has expired after {seconds} s"));
        }

        let is_answered = response.observed_generation >= generation;
        if is_answered && sent_at.elapsed() >= repeat_interval {
            generation += 1;
            response_timeout = RESPONSE_TIMEOUT.get() * MOVING_TIMEOUT_FACTOR;
            sent_at = send(generation);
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

fn is_switch_stopping(node: &LocalNode) -> bool {
    let is_hook_running = node.state_dir.is_hook_running(Daemon::OvsVswitchd);
    is_hook_running.unwrap_or(false)
}

/// Waits until `ovs-vswitchd` has exited, or its hook has not been running for
/// [`SWITCH_HOOK_TIMEOUT`]. In that case, only the caller's container is being stopped.
pub(crate) async fn wait_for_switch(node: &LocalNode) {
    let deadline = Instant::now() + Duration::from_secs(MAX_MOVE_SECONDS.into());
    let mut hook_seen_at = Instant::now();

    while node.is_running(Daemon::OvsVswitchd) && hook_seen_at.elapsed() < SWITCH_HOOK_TIMEOUT {
        if is_switch_stopping(node) {
            hook_seen_at = Instant::now().min(deadline);
        }
        tracing::trace!("waiting for the hook of ovs-vswitchd");
        sleep(POLL_INTERVAL).await;
    }
}
