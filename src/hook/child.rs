//! The duties of PID 1: reaping orphans, carrying out the warm restart of a new daemon, and
//! keeping the container running until the kubelet stops it.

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
use signal_hook::consts::SIGCHLD;
use signal_hook_tokio::Signals;
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::tunnels::TunnelOverrides;

/// How long a daemon may take to stop after SIGTERM. It is short, because the kubelet stops the
/// agent only after this container, and within the same grace period.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the kubelet's SIGTERM, which follows the preStop hook.
const SIGTERM_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for `child`, and reaps orphans meanwhile. Returns `None` if `interrupt` completes first.
/// That future must not run child processes, because they would be reaped as orphans.
///
/// This also carries out the warm restart of `daemon`, if that is given.
pub async fn wait_for_child(
    node: &LocalNode,
    daemon: Option<Daemon>,
    child: &mut Child,
    interrupt: impl Future<Output = ()>,
) -> anyhow::Result<Option<ExitStatus>> {
    let pid = pid_of(child);
    // Tokio registers its own SIGCHLD action through signal-hook-registry, so both are notified.
    let mut sigchld = Signals::new([SIGCHLD]).context("cannot install the SIGCHLD handler")?;
    reap_orphans(pid);

    let mut interrupt = pin!(interrupt);
    let is_switch = daemon == Some(Daemon::OvsVswitchd);
    // This task starts no child process. It returns whether the switch has got its old flows.
    let mut task = JoinSet::new();
    task.spawn(keep_flows(node.clone(), daemon));
    let mut has_flows = false;

    // The rules of other bridges, the watchdog and the tunnels are handled inside this loop rather
    // than in tasks, so that `reap_orphans` cannot reap their child processes.
    let mut restore = pin!(node.restore_openflow());
    let mut is_restoring = is_switch;
    let mut next_check = is_switch.then(Instant::now);
    let mut overrides = None;
    loop {
        tokio::select! {
            // Restore nothing for a child that has already exited.
            biased;
            status = child.wait() => return status.map(Some).context("cannot wait for the daemon"),
            () = &mut interrupt => return Ok(None),
            () = &mut restore, if is_restoring => is_restoring = false,
            // The flows count only once the other bridges have their rules too.
            Some(result) = task.join_next(), if !is_restoring => {
                has_flows = result.unwrap_or(false);
                if has_flows {
                    next_check = Some(Instant::now());
                }
            }
            _ = sigchld.next(), if !is_restoring => reap_orphans(pid),
            () = sleep_until(next_check) => {
                let overrides = overrides.get_or_insert_with(|| TunnelOverrides::load(node));
                let delay = check_warm_restart(node, overrides, has_flows).await;
                next_check = delay.map(|delay| Instant::now() + delay);
            }
        }
    }
}

/// Does the daemon's part in keeping the flows of the integration bridge. Returns whether it has
/// restored them.
async fn keep_flows(node: LocalNode, daemon: Option<Daemon>) -> bool {
    match daemon {
        Some(Daemon::OvsVswitchd) => return node.restore_flows().await,
        Some(Daemon::OvnController) => node.allow_flow_install().await,
        Some(Daemon::OvsdbServer) | None => {}
    }
    false
}

/// Keeps the container running after its preStop hook, until SIGTERM has arrived.
///
/// Before version 2.2, containerd can fail `StopContainer` with `ttrpc: closed` if the container
/// exits by itself during that call. The kubelet then takes the container for running, and does not
/// stop the pod's sidecars before the grace period has ended.
pub async fn wait_for_sigterm(shutdown: &Shutdown) {
    tracing::debug!("waiting for SIGTERM");
    let _ = timeout(SIGTERM_TIMEOUT, shutdown.requested()).await;
}

/// Returns `None` once the child has been reaped.
pub fn pid_of(child: &Child) -> Option<Pid> {
    child.id()?.try_into().ok().map(Pid::from_raw)
}

/// Updates the tunnels, and runs the watchdog of `flow-restore-wait`. Returns the delay until the
/// next call, or `None` once the warm restart is over.
async fn check_warm_restart(
    node: &LocalNode,
    overrides: &mut TunnelOverrides,
    has_flows: bool,
) -> Option<Duration> {
    let tunnel_delay = overrides.reconcile(node).await;
    let can_forward = has_flows && !node.is_tunnel_restore_pending();
    let delays = [tunnel_delay, node.run_watchdog(can_forward).await];
    let delay = delays.into_iter().flatten().min();
    tracing::trace!(next_check = ?delay, "checked the warm restart");
    delay
}

/// Reaps the orphans that PID 1 has inherited, but leaves the daemon to [`Child::wait`].
///
/// Must not be called while another child of ours runs, because it would steal its exit status.
pub fn reap_orphans(daemon_pid: Option<Pid>) {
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
pub fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.map(u8::try_from) {
        Some(Ok(code)) if code > 0 => ExitCode::from(code),
        _ => ExitCode::FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn propagates_the_exit_code() {
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), ExitCode::from(3));
        assert_eq!(exit_code(ExitStatus::from_raw(9)), ExitCode::from(137));
        assert_eq!(exit_code(ExitStatus::from_raw(0)), ExitCode::FAILURE);
    }
}
