//! The duties of PID 1 while its daemon runs: reaping orphans, turning SIGTERM into a graceful
//! shutdown, and keeping the container alive until the preStop hook has finished.

use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::StreamExt;
use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use ovn_chassis_runtime::ops::Shutdown;
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use signal_hook::consts::{SIGCHLD, SIGTERM};
use signal_hook_tokio::Signals;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::gateway::HOOK_START_TIMEOUT;
use super::reconnect::suspend_during_restarts;
use super::stop::{release_if_last, stop_daemon};
use super::tunnels::TunnelOverrides;
use crate::host::changes::Changes;
use crate::host::daemon::Daemon;
use crate::host::lock::LOCK_POLL_INTERVAL;
use crate::host::pod::{Node, Pod};

/// How long a daemon may take to stop after SIGTERM. A preStop hook that timed out leaves 20
/// seconds of the grace period, and the agent needs some of them.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a running preStop hook, whose own timeout is shorter.
const HOOK_EXIT_TIMEOUT: Duration = Duration::from_secs(45);
/// How long to wait for the kubelet's SIGTERM after the preStop hook has exited.
const SIGTERM_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a daemon exited.
pub(super) enum Exit {
    /// The preStop hook or a signal to PID 1 stopped it.
    Requested,
    /// It crashed, or another client stopped it. This pod still holds the claim.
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
    let is_switch = daemon == Daemon::OvsVswitchd;
    let status = wait_for_child(&pod.node, is_switch, &mut child, shutdown_requested).await?;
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

/// Waits for `child`, and reaps orphans meanwhile. Returns `None` if `interrupt` completes first,
/// which must not run child processes.
///
/// With `restores_switch`, this also carries out the warm restart of a new `ovs-vswitchd`.
pub(super) async fn wait_for_child(
    node: &Node,
    restores_switch: bool,
    child: &mut Child,
    interrupt: impl Future<Output = ()>,
) -> anyhow::Result<Option<ExitStatus>> {
    let pid = pid_of(child);
    // Tokio registers its own SIGCHLD action through signal-hook-registry, so both are notified.
    let mut sigchld = Signals::new([SIGCHLD]).context("cannot install the SIGCHLD handler")?;
    reap_orphans(pid);

    let mut interrupt = pin!(interrupt);
    // The restore, the watchdog and the tunnel checks run inside this loop rather than in tasks, so
    // that `reap_orphans` cannot reap their child processes.
    let mut restore = pin!(node.restore_openflow());
    let mut is_restoring = restores_switch;
    let mut next_check = restores_switch.then(Instant::now);
    let mut overrides = None;
    loop {
        tokio::select! {
            // Restore nothing for a child that has already exited.
            biased;
            status = child.wait() => return status.map(Some).context("cannot wait for the daemon"),
            () = &mut interrupt => return Ok(None),
            () = &mut restore, if is_restoring => is_restoring = false,
            _ = sigchld.next(), if !is_restoring => reap_orphans(pid),
            () = sleep_until(next_check) => {
                let overrides = overrides.get_or_insert_with(|| TunnelOverrides::load(node));
                let delay = check_warm_restart(node, overrides).await;
                next_check = delay.map(|delay| Instant::now() + delay);
            }
        }
    }
}

/// Returns `None` once the child has been reaped.
pub(super) fn pid_of(child: &Child) -> Option<Pid> {
    child.id()?.try_into().ok().map(Pid::from_raw)
}

/// Runs the watchdog of `flow-restore-wait`, and updates the tunnels. Returns the delay until the
/// next call, or `None` once the warm restart is over.
async fn check_warm_restart(node: &Node, overrides: &mut TunnelOverrides) -> Option<Duration> {
    let delays = [node.run_watchdog().await, overrides.reconcile(node).await];
    let delay = delays.into_iter().flatten().min();
    tracing::trace!(next_check = ?delay, "checked the warm restart");
    delay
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

    let _claim_lock = pod.claim(daemon).lock().await?;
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

    // The kubelet sends SIGTERM right after the hook. One that arrived earlier also counts.
    let _ = timeout(SIGTERM_TIMEOUT, shutdown.requested()).await;
    Ok(())
}

/// Reaps the orphans that PID 1 has inherited, but leaves the daemon to [`Child::wait`].
///
/// Must not be called while another child of ours runs, because it would steal its exit status.
fn reap_orphans(daemon_pid: Option<Pid>) {
    let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    loop {
        let pid = match waitid(Id::All, peek) {
            Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, _, _)) => pid,
            Err(Errno::EINTR) => continue,
            _ => return,
        };
        if Some(pid) == daemon_pid || waitpid(pid, Some(WaitPidFlag::WNOHANG)).is_err() {
            return;
        }
    }
}

/// Converts the status of an unexpected exit as a shell does, but never into success.
pub(super) fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.map(u8::try_from) {
        Some(Ok(code)) if code > 0 => ExitCode::from(code),
        _ => ExitCode::FAILURE,
    }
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

    #[test]
    fn propagates_the_exit_code() {
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), ExitCode::from(3));
        assert_eq!(exit_code(ExitStatus::from_raw(9)), ExitCode::from(137));
        assert_eq!(exit_code(ExitStatus::from_raw(0)), ExitCode::FAILURE);
    }
}
