//! Graceful shutdown of a daemon, used by the preStop hook and by the entrypoint on SIGTERM.

use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, timeout, timeout_at};

use super::migration::{export_if_requested, prepare_export};
use super::pod::Pod;
use crate::hook::exit::{
    CONNECT_RETRY_INTERVAL, EXIT_CALL_TIMEOUT, exit_arguments, save_switch_state,
};
use crate::host::daemon::Daemon;
use crate::host::state_dir::{LockError, poll};
use crate::ovs::appctl;
use crate::ovs::datapath::remove_wait_before_clear;

/// An accepted `exit` is repeated, because a daemon that was still starting may have missed it.
const EXIT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The part of the timeout that is reserved for `ovsdb-server` while it waits for `ovs-vswitchd`.
const OVSDB_SERVER_STOP_PERIOD: Duration = Duration::from_secs(5);

/// Stops `daemon` if this pod holds its node lock, and releases the node lock after the last
/// daemon.
///
/// Idempotent. Fails if the daemon is still running after `timeout`.
pub(super) async fn stop_daemon(
    pod: &Pod,
    daemon: Daemon,
    timeout: Duration,
) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let deadline = started_at + timeout;
    let node_lock = pod.node_lock(daemon);
    prepare_stop(pod, daemon, timeout).await?;

    let mut last_attempt = "the exit command was never sent".to_owned();
    loop {
        // A command that is sent while the holder file is locked cannot reach a daemon of the
        // replacement pod, which starts nothing before it has taken the node lock.
        if let Ok(holder_guard) = timeout_at(deadline, node_lock.lock_holder_file()).await {
            let holder_guard = holder_guard?;
            if !node_lock.is_held()? {
                tracing::info!("{daemon}: this pod no longer holds the node lock; nothing to stop");
                return Ok(());
            }
            if !pod.node.state_dir.is_daemon_locked(daemon)? {
                if daemon == Daemon::OvnController {
                    // The next pod may be of another release, and take the value for the user's.
                    let _ = remove_wait_before_clear(&pod.node.dirs).await;
                }
                return finish_stop(pod, daemon, started_at);
            }

            let socket = daemon.control_socket(&pod.node.dirs);
            let call_timeout = EXIT_CALL_TIMEOUT.min(remaining(deadline));
            let reply =
                appctl::send_command(&socket, "exit", exit_arguments(daemon), call_timeout).await;
            drop(holder_guard);

            let retry_interval = match reply {
                Ok(_) => {
                    last_attempt = "it accepted the exit command".to_owned();
                    EXIT_RETRY_INTERVAL
                }
                Err(error) => {
                    last_attempt = error.to_string();
                    CONNECT_RETRY_INTERVAL
                }
            };
            if wait_for_exit(pod, daemon, retry_interval.min(remaining(deadline))).await? {
                continue;
            }
        }

        if Instant::now() >= deadline {
            let seconds = started_at.elapsed().as_secs_f64();
            bail!("{daemon} is still running after {seconds:.0} s ({last_attempt})");
        }
    }
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits for the daemons that must go first, and records what the next daemon needs.
async fn prepare_stop(pod: &Pod, daemon: Daemon, timeout: Duration) -> Result<(), LockError> {
    if daemon == Daemon::OvsdbServer {
        return prepare_ovsdb_server_stop(pod, timeout).await;
    }

    let is_running_here =
        pod.node.state_dir.is_daemon_locked(daemon)? && pod.node_lock(daemon).is_held()?;
    if is_running_here && let Err(error) = prepare_warm_restart(pod, daemon, timeout).await {
        // Stopping with packet loss is better than not stopping.
        tracing::warn!("{daemon}: cannot prepare the warm restart: {error}");
    }
    Ok(())
}

/// How long the hook of `ovsdb-server` waits for `ovs-vswitchd`. The other hook handles one that
/// hangs. Without this limit, no time would be left to stop `ovsdb-server`.
fn vswitchd_timeout(timeout: Duration) -> Duration {
    timeout
        .saturating_sub(OVSDB_SERVER_STOP_PERIOD)
        .max(timeout.mul_f64(0.6))
}

async fn prepare_ovsdb_server_stop(pod: &Pod, timeout: Duration) -> Result<(), LockError> {
    let vswitchd_timeout = vswitchd_timeout(timeout);
    if !wait_for_exit(pod, Daemon::OvsVswitchd, vswitchd_timeout).await? {
        let seconds = vswitchd_timeout.as_secs_f64();
        tracing::warn!("ovs-vswitchd did not exit within {seconds:.0} s; stopping ovsdb-server");
    }

    if let Err(error) = prepare_export(pod).await {
        tracing::error!("flow-restore-wait may be left in the exported database: {error:#}");
    }
    Ok(())
}

async fn prepare_warm_restart(pod: &Pod, daemon: Daemon, timeout: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    pod.node.begin_stop(daemon, timeout).await?;
    if daemon != Daemon::OvsVswitchd {
        return Ok(());
    }
    save_switch_state(&pod.node, remaining(deadline)).await
}

/// Runs after the daemon has exited. The caller must have locked the holder file.
fn finish_stop(pod: &Pod, daemon: Daemon, started_at: Instant) -> anyhow::Result<()> {
    if daemon == Daemon::OvsdbServer
        && let Err(error) = export_if_requested(pod)
    {
        tracing::error!("cannot refresh the exported database: {error:#}");
    }

    let lock_released = release_if_last(pod, daemon)?;
    let seconds = started_at.elapsed().as_secs_f64();
    tracing::info!(lock_released, "{daemon}: stopped after {seconds:.2} s");
    Ok(())
}

/// Releases the node lock if none of the daemons that it covers is running. The caller must have
/// locked the holder file.
pub(super) fn release_if_last(pod: &Pod, daemon: Daemon) -> Result<bool, LockError> {
    for other in Daemon::ALL {
        if other.node_lock_name() == daemon.node_lock_name()
            && pod.node.state_dir.is_daemon_locked(other)?
        {
            return Ok(false);
        }
    }
    pod.node_lock(daemon).release()
}

/// Waits until the daemon's lock is released. Returns `false` on timeout.
///
/// The socket file cannot be used for this, because the next daemon may already have recreated it.
async fn wait_for_exit(pod: &Pod, daemon: Daemon, limit: Duration) -> Result<bool, LockError> {
    let exited = poll(|| {
        let is_running = pod.node.state_dir.is_daemon_locked(daemon)?;
        if is_running {
            tracing::trace!("{daemon} is still running");
        }
        Ok((!is_running).then_some(()))
    });
    match timeout(limit, exited).await {
        Ok(result) => result.map(|()| true),
        Err(_) => Ok(false),
    }
}
