//! Process 1 while its daemon runs: reaps, turns SIGTERM into a gentle stop, and stays until the hook has done its
//! work.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::changes::Changes;
use super::daemon::Daemon;
use super::lock::LOCK_POLL;
use super::pod::Pod;
use super::stop::{release_if_last, stop_daemon};
use super::tunnels::Tunnels;
use crate::ops::Shutdown;
use crate::ops::one_thread::sleep_until;

/// How long a daemon that nobody stopped before SIGTERM gets. After a hook that used up its 40 seconds the pod has 20
/// left; this leaves room for the agent.
const AFTER_SIGTERM: Duration = Duration::from_secs(10);
/// How long to stay for a hook that runs. The hook has a shorter bound of its own.
const LINGER_FOR_HOOK: Duration = Duration::from_secs(45);
/// How long to stay for a hook that may be about to begin, after the daemon was told to end by somebody else.
const PATIENCE_FOR_HOOK: Duration = Duration::from_secs(5);
/// How long to stay for kubelet's SIGTERM after the hook has ended.
const LINGER_FOR_SIGTERM: Duration = Duration::from_secs(5);

/// Runs until the daemon has ended. Returns how, if it did so by itself: the claim is still this pod's then. Takes
/// `flow-restore-wait` away `flag_at_most` after it was set.
pub(super) async fn supervise(
    pod: &Pod,
    daemon: Daemon,
    mut child: Child,
    shutdown: &Shutdown,
    flag_at_most: Duration,
) -> anyhow::Result<Option<ExitStatus>> {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let mut children =
        signal(SignalKind::child()).context("cannot listen for the end of processes")?;
    // When to check `flow-restore-wait` and the tunnels next. The checks run inside this loop, so that `reap_orphans` cannot reap
    // their child processes.
    let mut next_look = (daemon == Daemon::OvsVswitchd).then(Instant::now);
    let mut tunnels = None;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status.with_context(|| format!("cannot wait for {daemon}"))?,
            _ = children.recv() => reap_orphans(pid),
            () = shutdown.requested() => {
                end_on_signal(pod, daemon, &mut child).await?;
                return Ok(None);
            }
            () = sleep_until(next_look) => {
                let tunnels = tunnels.get_or_insert_with(|| Tunnels::take(&pod.node));
                let pauses = [pod.node.limit_flag(flag_at_most).await, tunnels.look(&pod.node).await];
                next_look = pauses.into_iter().flatten().min().map(|pause| Instant::now() + pause);
            }
        }
    };
    let changes = Changes::of(&pod.node.folder);
    if changes
        .until(patience_after(status), || pod.is_stopping(daemon))
        .await?
    {
        tracing::info!("{daemon}: ended ({status}) on its hook's word");
        linger(pod, daemon, shutdown).await?;
        return Ok(None);
    }
    tracing::error!("{daemon}: ended by itself: {status}");
    Ok(Some(status))
}

/// A daemon that crashed or was killed is started again at once. One that was told to end may belong to a pod that is
/// being deleted, whose hook kubelet is just starting in this container.
fn patience_after(status: ExitStatus) -> Duration {
    let told = status.success() || status.signal() == Some(nix::libc::SIGTERM);
    if told {
        PATIENCE_FOR_HOOK
    } else {
        Duration::ZERO
    }
}

/// Handles SIGTERM while the daemon still runs: no hook ran, or it failed. The signal is never forwarded, because some versions
/// then delete the flows or the Chassis row. The daemon gets the hook's graceful stop, then SIGKILL if that fails. Both keep the
/// flows and the row.
async fn end_on_signal(pod: &Pod, daemon: Daemon, child: &mut Child) -> anyhow::Result<()> {
    tracing::info!("{daemon}: asked to end while the daemon runs");
    if let Err(error) = stop_daemon(pod, daemon, AFTER_SIGTERM).await {
        tracing::error!("{daemon}: {error}; it is killed");
    }
    // Err: it has ended already, which is what is wanted.
    let _ = child.start_kill();
    if let Ok(Ok(status)) = timeout(AFTER_SIGTERM, child.wait()).await {
        tracing::info!("{daemon}: ended ({status})");
    }
    let _locked = pod.claim(daemon).lock().await?;
    release_if_last(pod, daemon)?;
    Ok(())
}

/// Stays until this pod's pre-stop hook has ended and SIGTERM has come: a container whose process 1 leaves takes its running
/// hook with it, and kubelet calls that a failed hook.
pub(super) async fn linger(pod: &Pod, daemon: Daemon, shutdown: &Shutdown) -> anyhow::Result<()> {
    let deadline = Instant::now() + LINGER_FOR_HOOK;
    while pod.is_stopping(daemon)?
        && pod.node.folder.hook_runs(daemon)?
        && Instant::now() < deadline
    {
        reap_orphans(None);
        sleep(LOCK_POLL).await;
    }
    // Kubelet sends SIGTERM right after the hook; one that came during the hook counts too.
    let _ = timeout(LINGER_FOR_SIGTERM, shutdown.requested()).await;
    Ok(())
}

/// Reaps the orphans that process 1 inherits. The daemon is left to its own waiter.
///
/// Only called while no tool of our own runs, so that nobody's exit status is taken away.
fn reap_orphans(daemon: Option<i32>) {
    loop {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let pid = match waitid(Id::All, peek) {
            Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, _, _)) => pid,
            Err(Errno::EINTR) => continue,
            _ => return,
        };
        if Some(pid.as_raw()) == daemon || waitpid(pid, Some(WaitPidFlag::WNOHANG)).is_err() {
            return;
        }
    }
}

/// The daemon's own code, or 128 + the signal, as a shell says it. Never 0: a daemon that ends unasked is a failure.
pub(super) fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal))
        .unwrap_or(1);
    u8::try_from(code)
        .ok()
        .filter(|code| *code > 0)
        .map_or(ExitCode::FAILURE, ExitCode::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_daemon_that_was_told_to_end_is_waited_for_its_hook() {
        let after = |raw| patience_after(ExitStatus::from_raw(raw));
        assert_eq!(after(0), PATIENCE_FOR_HOOK);
        assert_eq!(after(nix::libc::SIGTERM), PATIENCE_FOR_HOOK);
        assert_eq!(after(nix::libc::SIGKILL), Duration::ZERO);
        assert_eq!(after(nix::libc::SIGSEGV), Duration::ZERO);
        assert_eq!(after(1 << 8), Duration::ZERO);
    }

    #[test]
    fn the_exit_code_is_the_daemons() {
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), ExitCode::from(3));
        assert_eq!(exit_code(ExitStatus::from_raw(9)), ExitCode::from(137));
        assert_eq!(exit_code(ExitStatus::from_raw(0)), ExitCode::FAILURE);
    }
}
