//! Supervises a daemon: turns SIGTERM into a graceful shutdown, and keeps the container alive until
//! the preStop hook has finished.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use ovn_chassis_runtime::ops::Shutdown;
use signal_hook::consts::SIGTERM;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::pod::Pod;
use super::reconnect::suspend_during_restarts;
use super::stop::{release_if_last, stop_daemon};
use crate::hook::child::{STOP_TIMEOUT, pid_of, reap_orphans, wait_for_child, wait_for_sigterm};
use crate::hook::gateway::HOOK_START_TIMEOUT;
use crate::host::changes::Changes;
use crate::host::daemon::Daemon;
use crate::host::state_dir::LOCK_POLL_INTERVAL;

/// How long to wait for a running preStop hook, whose own timeout is shorter.
const HOOK_EXIT_TIMEOUT: Duration = Duration::from_secs(45);

/// Why a daemon exited.
pub(super) enum Exit {
    /// The preStop hook or a signal to PID 1 stopped it.
    Requested,
    /// It crashed, or another client stopped it. This pod still holds the node lock.
    Unexpected(ExitStatus),
}

/// Runs until the daemon exits.
///
/// For `ovs-vswitchd`, this also restores the saved OpenFlow rules, and runs the watchdog of
/// `flow-restore-wait`. `ovn-controller` is suspended while it has nothing to connect to.
pub(super) async fn supervise(
    pod: &Pod,
    daemon: Daemon,
    mut child: Child,
    shutdown: &Shutdown,
) -> anyhow::Result<Exit> {
    let pid = pid_of(&child);
    // This ends any suspension when it completes, because a suspended daemon could not answer `exit`.
    let shutdown_requested = async {
        match pid.filter(|_| daemon == Daemon::OvnController) {
            Some(pid) => tokio::select! {
                never = suspend_during_restarts(pod, pid) => match never {},
                () = shutdown.requested() => {}
            },
            None => shutdown.requested().await,
        }
    };
    let status = wait_for_child(&pod.node, Some(daemon), &mut child, shutdown_requested).await?;
    let Some(status) = status else {
        stop_on_signal(pod, daemon, &mut child).await?;
        return Ok(Exit::Requested);
    };

    let is_stopping = Changes::watch(&pod.node.state_dir)
        .wait_until(hook_start_timeout(status), || pod.is_stopping(daemon))
        .await?;
    if !is_stopping {
        tracing::error!("{daemon}: exited unexpectedly: {status}");
        return Ok(Exit::Unexpected(status));
    }

    tracing::info!("{daemon}: stopped by the preStop hook ({status})");
    linger(pod, daemon, shutdown).await?;
    Ok(Exit::Requested)
}

/// Returns how long to wait for a preStop hook after the daemon has exited.
///
/// A daemon that crashed is restarted immediately. One that was asked to exit may belong to a
/// terminating pod, whose hook the kubelet is about to start in this container.
fn hook_start_timeout(status: ExitStatus) -> Duration {
    if status.success() || status.signal() == Some(SIGTERM) {
        HOOK_START_TIMEOUT
    } else {
        Duration::ZERO
    }
}

/// Handles SIGTERM while the daemon is still running, because the preStop hook failed or never ran.
///
/// The signal is never forwarded: some versions react by deleting the flows or the Chassis row. A
/// graceful shutdown preserves both, and so does the SIGKILL that follows if it fails.
async fn stop_on_signal(pod: &Pod, daemon: Daemon, child: &mut Child) -> anyhow::Result<()> {
    tracing::info!("{daemon}: still running at shutdown; stopping it");
    if let Err(error) = stop_daemon(pod, daemon, STOP_TIMEOUT).await {
        tracing::error!("{daemon}: {error}; sending SIGKILL");
    }

    // This fails if the daemon has already exited.
    let _ = child.start_kill();
    if let Ok(Ok(status)) = timeout(STOP_TIMEOUT, child.wait()).await {
        tracing::info!("{daemon}: exited ({status})");
    }

    let _holder_guard = pod.node_lock(daemon).lock_holder_file().await?;
    release_if_last(pod, daemon)?;
    Ok(())
}

/// Waits until this pod's preStop hook has exited and SIGTERM has arrived.
///
/// If PID 1 exited earlier, the hook would be killed and the kubelet would report it as failed.
pub(super) async fn linger(pod: &Pod, daemon: Daemon, shutdown: &Shutdown) -> anyhow::Result<()> {
    let deadline = Instant::now() + HOOK_EXIT_TIMEOUT;
    while pod.is_stopping(daemon)?
        && pod.node.state_dir.is_hook_running(daemon)?
        && Instant::now() < deadline
    {
        reap_orphans(None);
        sleep(LOCK_POLL_INTERVAL).await;
    }

    wait_for_sigterm(shutdown).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use signal_hook::consts::{SIGKILL, SIGSEGV};

    use super::*;

    #[rstest]
    #[case::success(0, HOOK_START_TIMEOUT)]
    #[case::sigterm(SIGTERM, HOOK_START_TIMEOUT)]
    #[case::sigkill(SIGKILL, Duration::ZERO)]
    #[case::sigsegv(SIGSEGV, Duration::ZERO)]
    #[case::failure(1 << 8, Duration::ZERO)]
    fn waits_for_hook_unless_crashed(#[case] wait_status: i32, #[case] expected: Duration) {
        let status = ExitStatus::from_raw(wait_status);
        assert_eq!(hook_start_timeout(status), expected);
    }
}
