//! Graceful shutdown of a daemon, used by the preStop hook and by the entrypoint on SIGTERM.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, timeout, timeout_at};

use super::migration::{export_if_requested, prepare_export};
use crate::host::daemon::Daemon;
use crate::host::foreign::{find_foreign, find_lock_owner};
use crate::host::lock::{LOCK_POLL_INTERVAL, LockError, PodUid, poll};
use crate::host::pod::{Node, Pod};
use crate::ovs::appctl;
use crate::ovs::rundir::RunDirs;

/// Leaves the rest of the pod's 60-second grace period for SIGTERM and the agent, which exits last.
const HOOK_TIMEOUT: Duration = Duration::from_secs(40);
/// The claim is locked during the `exit` call, so this also limits how long the other hook waits.
const EXIT_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// An accepted `exit` is repeated, because a daemon that was still starting may have missed it.
const EXIT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A daemon that refuses connections is still starting or already exiting.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The part of the timeout that is reserved for `ovsdb-server` while it waits for `ovs-vswitchd`.
const OVSDB_SERVER_STOP_PERIOD: Duration = Duration::from_secs(5);

/// Arguments of `ovn-chassis hook pre-stop`.
#[derive(Debug, Clone, clap::Args)]
pub struct PreStopArgs {
    /// The daemon of this container
    daemon: Daemon,
    /// Timeout of the whole hook, for tests
    #[arg(long, hide = true, default_value_t = HOOK_TIMEOUT.as_secs(), value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Stop a daemon that was not started by `hook start`. It must run with --pidfile
    #[arg(long)]
    external: bool,
    /// This pod's metadata.uid
    #[arg(long, env = "POD_UID", value_name = "UID")]
    #[arg(required_unless_present = "external")]
    pod_uid: Option<PodUid>,
    #[command(flatten)]
    node: Node,
}

/// Runs the preStop hook.
pub(super) async fn run(args: PreStopArgs) -> anyhow::Result<()> {
    let timeout = Duration::from_secs(args.timeout);
    let deadline = Instant::now() + timeout;
    let daemon = args.daemon;
    let Some(uid) = args.pod_uid.filter(|_| !args.external) else {
        return stop_external(&args.node.dirs, daemon, timeout).await;
    };
    let pod = &Pod {
        node: args.node,
        certificate_dir: None,
        uid,
    };
    let state_dir = &pod.node.state_dir;
    let claim = pod.claim(daemon);

    // A standby has nothing to stop: the sockets that it can see belong to another pod.
    if !claim.is_held()? {
        tracing::info!("{daemon}: another pod holds the claim; nothing to stop");
        return Ok(());
    }

    // The hook counts as a process of the pod, so the claim is not orphaned while it runs.
    let _member = state_dir.join(&pod.uid)?;
    let _hook_lock = timeout_at(deadline, poll(|| state_dir.try_lock_hook(daemon)))
        .await
        .with_context(|| format!("timed out waiting for another preStop hook of {daemon}"))??;

    // With the claim locked, the entrypoint has either started the daemon already, or will see the
    // marker and not start it.
    let claim_lock = claim.lock().await?;
    if !claim.is_held()? {
        return Ok(());
    }
    state_dir.set_stopping(daemon, Some(&pod.uid))?;
    drop(claim_lock);

    stop_daemon(pod, daemon, remaining(deadline)).await
}

/// Stops `daemon` if this pod holds its claim, and releases the claim after the last daemon.
///
/// Idempotent. Fails if the daemon is still running after `timeout`.
pub(super) async fn stop_daemon(
    pod: &Pod,
    daemon: Daemon,
    timeout: Duration,
) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let deadline = started_at + timeout;
    let claim = pod.claim(daemon);
    prepare_stop(pod, daemon, timeout).await?;

    let mut last_attempt = "the exit command was never sent".to_owned();
    loop {
        // A command that is sent with the claim locked cannot reach a successor, which starts
        // nothing before it has taken the claim.
        if let Ok(claim_lock) = timeout_at(deadline, claim.lock()).await {
            let claim_lock = claim_lock?;
            if !claim.is_held()? {
                tracing::info!("{daemon}: this pod no longer holds the claim; nothing to stop");
                return Ok(());
            }
            if !pod.node.state_dir.is_running(daemon)? {
                return finish_stop(pod, daemon, started_at);
            }

            let socket = daemon.control_socket(&pod.node.dirs);
            let call_timeout = EXIT_CALL_TIMEOUT.min(remaining(deadline));
            let reply =
                appctl::send_command(&socket, "exit", exit_arguments(daemon), call_timeout).await;
            drop(claim_lock);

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

/// Returns the arguments of `exit` that preserve the kernel's flows and the Chassis row.
///
/// Both `--cleanup` and a plain `exit` of `ovn-controller` would take the node off the network
/// until the successor is up.
fn exit_arguments(daemon: Daemon) -> &'static [&'static str] {
    match daemon {
        Daemon::OvnController => &["--restart"],
        Daemon::OvsdbServer | Daemon::OvsVswitchd => &[],
    }
}

/// Waits for the daemons that must go first, and records what the successor needs.
async fn prepare_stop(pod: &Pod, daemon: Daemon, timeout: Duration) -> Result<(), LockError> {
    if daemon == Daemon::OvsdbServer {
        return prepare_ovsdb_server_stop(pod, timeout).await;
    }

    let is_running_here = pod.node.state_dir.is_running(daemon)? && pod.claim(daemon).is_held()?;
    if is_running_here && let Err(error) = prepare_handover(pod, daemon, timeout).await {
        // Stopping with packet loss is better than not stopping.
        tracing::warn!("{daemon}: cannot prepare the handover: {error}");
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

async fn prepare_handover(pod: &Pod, daemon: Daemon, timeout: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    pod.node.begin_handover(daemon, timeout).await?;
    if daemon != Daemon::OvsVswitchd {
        return Ok(());
    }

    let (openflow, tunnels) = tokio::join!(
        // The other half of the time is left for the daemon to exit.
        pod.node.save_openflow(remaining(deadline) / 2),
        // Without this list, the successor's tunnels drop packets until their BFD sessions are up.
        pod.node.hand_over_tunnels()
    );
    openflow.and(tunnels)
}

/// Runs after the daemon has exited. The claim must be locked.
fn finish_stop(pod: &Pod, daemon: Daemon, started_at: Instant) -> anyhow::Result<()> {
    if daemon == Daemon::OvsdbServer
        && let Err(error) = export_if_requested(pod)
    {
        tracing::error!("cannot refresh the exported database: {error:#}");
    }

    let claim_released = release_if_last(pod, daemon)?;
    let seconds = started_at.elapsed().as_secs_f64();
    tracing::info!(claim_released, "{daemon}: stopped after {seconds:.2} s");
    Ok(())
}

/// Releases the claim if none of the daemons that it covers is running. The claim must be locked.
pub(super) fn release_if_last(pod: &Pod, daemon: Daemon) -> Result<bool, LockError> {
    for other in Daemon::ALL {
        if other.claim_name() == daemon.claim_name() && pod.node.state_dir.is_running(other)? {
            return Ok(false);
        }
    }
    pod.claim(daemon).release()
}

/// Waits until the daemon's lock is released. Returns `false` on timeout.
///
/// The socket file cannot be used for this, because the successor may already have recreated it.
async fn wait_for_exit(pod: &Pod, daemon: Daemon, limit: Duration) -> Result<bool, LockError> {
    let exited = poll(|| {
        let is_running = pod.node.state_dir.is_running(daemon)?;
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

/// Stops a daemon that somebody else's entrypoint started. Only the lock on its pidfile shows that
/// it runs.
///
/// This does not set `flow-restore-wait`: without our entrypoint, nothing would be sure to clear it.
async fn stop_external(dirs: &RunDirs, daemon: Daemon, timeout: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    let shared = dirs.with_shared_run_directory();
    let is_shared = find_foreign(daemon, dirs).await?.is_none();
    let dirs = if is_shared { &shared } else { dirs };

    let Some(owner) = find_lock_owner(&daemon.pid_file(dirs))? else {
        if let Some(found) = find_foreign(daemon, dirs).await? {
            bail!("{found} has no pidfile in its run directory: start it with --pidfile");
        }
        tracing::info!("{daemon}: not running; nothing to stop");
        return Ok(());
    };
    let Some(pid) = owner.pid.filter(|pid| is_in_this_container(*pid)) else {
        tracing::info!("{daemon}: runs in another container; nothing to stop");
        return Ok(());
    };

    let vswitchd = Daemon::OvsVswitchd.pid_file(dirs);
    if daemon == Daemon::OvsdbServer
        && !wait_for_unlock(&vswitchd, None, vswitchd_timeout(timeout)).await?
    {
        tracing::warn!("ovs-vswitchd is still running; stopping ovsdb-server");
    }

    // The socket is found by the pidfile, which a successor may have taken over during any wait.
    let pid_file = daemon.pid_file(dirs);
    let mut retry_interval = Duration::ZERO;
    let mut last_attempt = "the exit command was never sent".to_owned();
    while !wait_for_unlock(&pid_file, Some(pid), retry_interval).await? {
        if Instant::now() >= deadline {
            let seconds = timeout.as_secs();
            bail!("{daemon} is still running after {seconds} s ({last_attempt})");
        }

        let socket = daemon.control_socket(dirs);
        let call_timeout = EXIT_CALL_TIMEOUT.min(remaining(deadline));
        let reply =
            appctl::send_command(&socket, "exit", exit_arguments(daemon), call_timeout).await;
        (retry_interval, last_attempt) = match reply {
            // The exit of PID 1 would kill this hook, which the kubelet reports as a failure.
            Ok(_) if pid == 1 => return Ok(()),
            Ok(_) => (
                EXIT_RETRY_INTERVAL,
                "it accepted the exit command".to_owned(),
            ),
            Err(error) => (CONNECT_RETRY_INTERVAL, error.to_string()),
        };
        retry_interval = retry_interval.min(remaining(deadline));
    }
    tracing::info!("{daemon}: stopped");
    Ok(())
}

/// Whether a process is in our cgroup. With `hostPID`, the daemons of the next pod are visible too.
fn is_in_this_container(pid: i32) -> bool {
    let cgroup = |process: &str| std::fs::read(format!("/proc/{process}/cgroup")).ok();
    cgroup(&pid.to_string()) == cgroup("self")
}

/// Waits until the process `pid`, or any if that is `None`, no longer holds the lock on a pidfile.
/// Returns `false` on timeout.
async fn wait_for_unlock(
    pid_file: &Path,
    pid: Option<i32>,
    limit: Duration,
) -> anyhow::Result<bool> {
    let deadline = Instant::now() + limit;
    while find_lock_owner(pid_file)?.is_some_and(|owner| pid.is_none() || owner.pid == pid) {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        tracing::trace!("{} is still locked", pid_file.display());
        tokio::time::sleep(LOCK_POLL_INTERVAL).await;
    }
    Ok(true)
}
