//! `hook start`: runs the user's command, and makes the start of its daemon a warm restart.
//!
//! The daemon's arguments, sockets and database are left to the command. The command runs even if
//! the warm restart cannot be prepared.

use std::ffi::OsString;
use std::fs::File;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::maybe_done;
use nix::net::if_::if_nametoindex;
use nix::sys::signal::{Signal, killpg};
use ovn_chassis_runtime::ops::Shutdown;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::child::{STOP_TIMEOUT, exit_code, pid_of, wait_for_child, wait_for_sigterm};
use super::marker;
use super::pre_stop::{Process, prepare_database};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::state_dir::{LOCK_POLL_INTERVAL, poll};
use crate::ovs::datapath::{KERNEL_DATAPATH, remove_wait_before_clear, uses_kernel_datapath};
use crate::ovs::tunnels::remove_all_overrides;

/// How long the command is delayed for a database that does not answer. The command itself may be
/// what starts it, as with `ovs-ctl`. The preparation then continues while the command runs.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `command` until it exits or SIGTERM arrives, and returns the container's exit code.
pub async fn run(
    node: &LocalNode,
    daemon: Daemon,
    command: &[OsString],
    shutdown: &Shutdown,
) -> anyhow::Result<ExitCode> {
    marker::remove(&node.dirs, daemon);

    let mut daemon_lock = None;
    let mut child = None;
    let started = tokio::select! {
        biased;
        () = shutdown.requested() => Ok(None),
        child = start(node, daemon, command, &mut daemon_lock, &mut child) => child.map(Some),
    };
    let result = match started {
        Ok(Some(child)) => wait_for_child(node, Some(daemon), child, shutdown.requested()).await,
        Ok(None) => Ok(None),
        Err(error) => Err(error),
    };

    if matches!(result, Ok(None)) {
        stop_daemon(node, daemon).await;
    }
    if daemon_lock.is_some() {
        abandon_warm_restart(node, daemon).await;
    }

    let Some(status) = result? else {
        if let Some(child) = child {
            stop_command(child).await;
        }
        return Ok(ExitCode::SUCCESS);
    };

    // Without a preStop hook, the command has failed, and the kubelet should restart it at once.
    drop(daemon_lock);
    if marker::exists(&node.dirs, daemon) {
        wait_for_sigterm(shutdown).await;
    }

    if status.success() {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(exit_code(status))
}

/// Begins the warm restart, and starts the command. The caller keeps `daemon_lock` and `child`, so
/// that it can cancel this at any point and clean up.
async fn start<'a>(
    node: &LocalNode,
    daemon: Daemon,
    command: &[OsString],
    daemon_lock: &mut Option<File>,
    child: &'a mut Option<Child>,
) -> anyhow::Result<&'a mut Child> {
    if daemon == Daemon::OvsdbServer {
        let child = child.insert(spawn(command)?);
        node.restore_bfd_status(child).await;
        return Ok(child);
    }

    if daemon == Daemon::OvnController {
        node.wait_for_flow_restore().await;
    }

    let mut waiting = pin!(maybe_done(wait_for_node(node, daemon, daemon_lock)));
    if timeout(DATABASE_TIMEOUT, &mut waiting).await.is_err() {
        let socket = node.dirs.db_socket();
        tracing::warn!(
            "{daemon}: {} does not answer, or the previous daemon still runs; starting anyway",
            socket.display()
        );
        let child = child.insert(spawn(command)?);
        wait_for_child(node, None, child, &mut waiting).await?;
    }

    let prepared = match waiting.take_output() {
        Some(Ok(())) => begin_warm_restart(node, daemon).await,
        Some(Err(error)) => Err(error),
        // The command has already exited.
        None => Ok(()),
    };
    if let Err(error) = prepared {
        tracing::error!("{daemon}: cannot keep the flows, expect packet loss: {error:#}");
    }
    match child {
        Some(child) => Ok(child),
        None => Ok(child.insert(spawn(command)?)),
    }
}

fn spawn(command: &[OsString]) -> anyhow::Result<Child> {
    let (program, arguments) = command
        .split_first()
        .context("put the container's command after `--`")?;
    Command::new(program)
        .args(arguments)
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot run {}", program.display()))
}

/// Takes the daemon's lock, and waits for the previous daemon to exit and for the database.
async fn wait_for_node(
    node: &LocalNode,
    daemon: Daemon,
    lock: &mut Option<File>,
) -> anyhow::Result<()> {
    let taken = poll(|| node.state_dir.try_lock_daemon(daemon)).await;
    *lock = Some(taken.context("mount the host's /run/ovn-chassis, and run as root")?);

    // Poll quickly at first: a script may start the switch right after the database.
    let since = Instant::now();
    let interval = || (since.elapsed() / 1000).clamp(LOCK_POLL_INTERVAL, MAX_POLL_INTERVAL);
    while node.is_running(daemon) {
        sleep(interval()).await;
    }
    while uses_kernel_datapath(&node.dirs).await.is_err() {
        sleep(interval()).await;
    }
    Ok(())
}

async fn begin_warm_restart(node: &LocalNode, daemon: Daemon) -> anyhow::Result<()> {
    if daemon == Daemon::OvnController {
        return Ok(node.begin_flow_install().await?);
    }
    node.prepare_openflow_restore();
    if if_nametoindex(KERNEL_DATAPATH).is_err() {
        // After a boot there are no flows to keep, and the host may need a bridge to reach OVN.
        return node.end_flow_restore_wait(false).await;
    }
    node.begin_flow_restore_wait().await;
    Ok(())
}

/// Undoes what is left of a warm restart.
async fn abandon_warm_restart(node: &LocalNode, daemon: Daemon) {
    if daemon == Daemon::OvnController {
        // This fails if the database has exited first. The next `hook start` then removes the key.
        let _ = remove_wait_before_clear(&node.dirs).await;
        return;
    }

    node.cancel_flow_restore();
    node.cancel_flow_restore_wait().await;
    // This fails unless the command has left the daemon running in the background.
    let _ = remove_all_overrides(&Daemon::OvsVswitchd.control_socket(&node.dirs)).await;
}

/// Stops the daemon before the command gets the signal. A script that handles SIGTERM may otherwise
/// delete the kernel's flows or the Chassis row.
async fn stop_daemon(node: &LocalNode, daemon: Daemon) {
    let Ok(Some(process)) = Process::find(&node.dirs, daemon).await else {
        return;
    };
    if daemon == Daemon::OvsdbServer {
        // The preStop hook may have sent `exit` just before the signal.
        process.while_running(prepare_database(node)).await;
    }
    if timeout(STOP_TIMEOUT, process.stop()).await.is_err() {
        tracing::error!("{daemon}: does not exit; sending SIGKILL");
        process.kill();
    }
}

/// Signals the whole process group, because a shell does not pass signals on.
async fn stop_command(mut child: Child) {
    let Some(group) = pid_of(&child) else {
        return;
    };
    // These calls fail if the processes have exited.
    let _ = killpg(group, Signal::SIGTERM);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        let _ = killpg(group, Signal::SIGKILL);
    }
}
