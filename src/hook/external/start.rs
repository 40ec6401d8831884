//! `start --external`: runs the user's command, and makes the start of its daemon a warm restart.
//!
//! The daemon's arguments, sockets and database are the command's concern. The command runs even if
//! the warm restart cannot be prepared.

use std::ffi::OsString;
use std::fs::File;
use std::pin::pin;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::StreamExt;
use futures::future::maybe_done;
use nix::net::if_::if_nametoindex;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use ovn_chassis_runtime::ops::Shutdown;
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use signal_hook::consts::SIGCHLD;
use signal_hook_tokio::Signals;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::stop::{Process, prepare_database, remove_flow_restore_wait};
use crate::hook::supervise::{STOP_TIMEOUT, check_warm_restart, exit_code, reap_orphans};
use crate::hook::tunnels::TunnelOverrides;
use crate::host::daemon::Daemon;
use crate::host::lock::{LOCK_POLL_INTERVAL, poll};
use crate::host::pod::Node;
use crate::ovs::datapath::{KERNEL_DATAPATH, uses_kernel_datapath};
use crate::ovs::tunnels::remove_all_overrides;

/// How long the command is delayed for a database that does not answer. The command itself may be
/// what starts it, as with `ovs-ctl`. The preparation then goes on beside it.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `command` until it exits or SIGTERM arrives, and returns the container's exit code.
pub(in crate::hook) async fn run(
    node: &Node,
    daemon: Daemon,
    command: &[OsString],
    shutdown: &Shutdown,
) -> anyhow::Result<ExitCode> {
    let mut daemon_lock = None;
    let mut child = None;
    let result = tokio::select! {
        biased;
        () = shutdown.requested() => Ok(None),
        status = supervise(node, daemon, command, &mut daemon_lock, &mut child) => status.map(Some),
    };

    if matches!(result, Ok(None)) {
        stop_daemon(node, daemon).await;
    }
    if daemon == Daemon::OvsVswitchd && daemon_lock.is_some() {
        abandon_warm_restart(node).await;
    }

    match (result?, child) {
        (Some(status), _) if !status.success() => return Ok(exit_code(status)),
        (None, Some(child)) => stop_command(child).await,
        _ => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts the command and waits for it. The caller keeps `daemon_lock` and `child`, so that it can
/// cancel this at any point and clean up.
async fn supervise(
    node: &Node,
    daemon: Daemon,
    command: &[OsString],
    daemon_lock: &mut Option<File>,
    child: &mut Option<Child>,
) -> anyhow::Result<ExitStatus> {
    let (program, arguments) = command
        .split_first()
        .context("--external needs the container's command after `--`")?;
    let mut sigchld = Signals::new([SIGCHLD]).context("cannot install the SIGCHLD handler")?;

    let mut preparation = pin!(maybe_done(prepare(node, daemon, daemon_lock)));
    if timeout(DATABASE_TIMEOUT, &mut preparation).await.is_err() {
        let socket = node.dirs.db_socket();
        tracing::warn!(
            "{daemon}: {} does not answer, or the previous daemon still runs; starting anyway",
            socket.display()
        );
    }

    let spawned = Command::new(program)
        .args(arguments)
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot run {}", program.display()))?;
    let child = child.insert(spawned);
    let pid = pid_of(child);

    let mut restore = pin!(node.restore_openflow());
    let mut is_preparing = true;
    let mut is_restoring = false;
    let mut next_check = None;
    let mut overrides = None;
    loop {
        tokio::select! {
            status = child.wait() => return status.context("cannot wait for the command"),
            () = &mut preparation, if is_preparing => {
                is_preparing = false;
                if let Some(Err(error)) = preparation.as_mut().take_output() {
                    tracing::error!("{daemon}: cannot keep the flows, expect packet loss: {error:#}");
                }
                is_restoring = daemon == Daemon::OvsVswitchd;
                next_check = is_restoring.then(Instant::now);
            }
            () = &mut restore, if is_restoring => is_restoring = false,
            // The restore runs child processes, whose exit status this would take.
            _ = sigchld.next(), if !is_restoring => reap_orphans(pid),
            () = sleep_until(next_check) => {
                let overrides = overrides.get_or_insert_with(|| TunnelOverrides::load(node));
                let delay = check_warm_restart(node, overrides).await;
                next_check = delay.map(|delay| Instant::now() + delay);
            }
        }
    }
}

fn pid_of(child: &Child) -> Option<i32> {
    child.id()?.try_into().ok()
}

/// Waits for the previous daemon to exit and for the database, and then begins the warm restart.
async fn prepare(node: &Node, daemon: Daemon, lock: &mut Option<File>) -> anyhow::Result<()> {
    if daemon == Daemon::OvsdbServer {
        return Ok(());
    }
    let taken = poll(|| node.state_dir.try_lock_daemon(daemon)).await;
    *lock = Some(taken.context("mount the host's /run/ovn-chassis, and run as root")?);

    while node.is_running(daemon) {
        sleep(LOCK_POLL_INTERVAL).await;
    }
    while uses_kernel_datapath(&node.dirs).await.is_err() {
        sleep(LOCK_POLL_INTERVAL).await;
    }

    if daemon == Daemon::OvnController {
        return Ok(node.begin_flow_install().await?);
    }
    node.prepare_openflow_restore();
    if if_nametoindex(KERNEL_DATAPATH).is_err() {
        // After a boot there are no flows to keep, and the host may need a bridge to reach OVN.
        return node.release_flows(false).await;
    }
    if node.hold_flows().await? {
        tracing::info!("set flow-restore-wait until ovn-controller installs its flows");
    }
    Ok(())
}

/// Undoes what is left of a warm restart.
async fn abandon_warm_restart(node: &Node) {
    remove_flow_restore_wait(node).await;
    // This fails unless the command has left the daemon running in the background.
    let _ = remove_all_overrides(&Daemon::OvsVswitchd.control_socket(&node.dirs)).await;
}

/// Stops the daemon before the command gets the signal. A script that handles SIGTERM may otherwise
/// delete the kernel's flows or the Chassis row.
async fn stop_daemon(node: &Node, daemon: Daemon) {
    let Ok(Some(process)) = Process::find(&node.dirs, daemon).await else {
        return;
    };
    if daemon == Daemon::OvsdbServer {
        prepare_database(node).await;
    }
    if timeout(STOP_TIMEOUT, process.stop()).await.is_err() {
        tracing::error!("{daemon}: does not exit; sending SIGKILL");
        process.kill();
    }
}

/// Signals the whole process group, because a shell does not pass signals on.
async fn stop_command(mut child: Child) {
    let Some(group) = pid_of(&child).map(Pid::from_raw) else {
        return;
    };
    // These calls fail if the processes have exited.
    let _ = killpg(group, Signal::SIGTERM);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        let _ = killpg(group, Signal::SIGKILL);
    }
}
