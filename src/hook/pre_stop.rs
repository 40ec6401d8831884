//! `hook pre-stop`: moves the gateway ports, saves what the next `ovs-vswitchd` needs, and
//! stops the daemons in order.
//!
//! It never sets `flow-restore-wait`, because the next pod may have nothing that clears it.

use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use super::exit::{
    CONNECT_RETRY_INTERVAL, EXIT_CALL_TIMEOUT, exit_arguments, save_switch_state, save_time_limit,
};
use super::gateway::{self, HOOK_START_TIMEOUT};
use super::marker;
use crate::host::changes::Changes;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::{find_lock_owner, find_running};
use crate::host::state_dir::{LOCK_POLL_INTERVAL, poll};
use crate::ovs::appctl;
use crate::ovs::rundir::RunDirs;

/// A daemon that runs in this container.
pub(super) struct Process {
    daemon: Daemon,
    dirs: RunDirs,
    pid: i32,
}

impl Process {
    /// Returns `None` if the daemon is not running, or runs in another container.
    pub(super) async fn find(dirs: &RunDirs, daemon: Daemon) -> anyhow::Result<Option<Self>> {
        let candidates = [dirs.clone(), dirs.with_shared_run_directory()];
        for dirs in candidates.clone() {
            if let Some(owner) = find_lock_owner(&daemon.pid_file(&dirs))? {
                let pid = owner.pid.filter(|pid| is_in_this_container(*pid));
                return Ok(pid.map(|pid| Self { daemon, dirs, pid }));
            }
        }
        for dirs in &candidates {
            // This fails if the container does not have the directory.
            if let Ok(Some(found)) = find_running(daemon, dirs).await {
                bail!("{found} has no pidfile in its run directory: start it with --pidfile");
            }
        }
        Ok(None)
    }

    /// Check this before each command. The control socket is found through the pidfile, which the
    /// next daemon may have taken over during any wait.
    fn is_running(&self) -> bool {
        let owner = find_lock_owner(&self.daemon.pid_file(&self.dirs));
        matches!(owner, Ok(Some(owner)) if owner.pid == Some(self.pid))
    }

    async fn wait_for_exit(&self) {
        while self.is_running() {
            sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// Runs `work`, but cancels it once the daemon is gone.
    pub(super) async fn while_running(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            () = work => {}
            () = self.wait_for_exit() => {}
        }
    }

    /// Sends `exit` until the daemon is gone. The caller limits the time.
    pub(super) async fn stop(&self) {
        let arguments = exit_arguments(self.daemon);
        while self.is_running() {
            let socket = self.daemon.control_socket(&self.dirs);
            // This fails while the daemon is still starting, or already exiting.
            let _ = appctl::send_command(&socket, "exit", arguments, EXIT_CALL_TIMEOUT).await;
            sleep(CONNECT_RETRY_INTERVAL).await;
        }
    }

    /// Like `exit`, this preserves the kernel's flows and the Chassis row.
    pub(super) fn kill(&self) {
        // This fails if the daemon has just exited.
        let _ = kill(Pid::from_raw(self.pid), Signal::SIGKILL);
    }

    /// Arranges for `exit` to be sent as soon as this hook has ended. Without `hook start`, the
    /// daemon's exit usually ends the container. That would kill a running hook, which the kubelet
    /// reports as a failure.
    async fn stop_after_hook(&self) {
        let arguments = exit_arguments(self.daemon);
        while self.is_running() {
            let socket = self.daemon.control_socket(&self.dirs);
            match appctl::send_command_at_exit(&socket, "exit", arguments).await {
                Ok(()) => return,
                Err(error) => tracing::debug!("{}: {error}", socket.display()),
            }
            sleep(CONNECT_RETRY_INTERVAL).await;
        }
    }
}

/// Whether a process shares our cgroup or our mounts. With `hostPID`, the daemons of the next pod
/// are visible too. A script may move its daemon to another cgroup, as openstack-helm does for DPDK.
fn is_in_this_container(pid: i32) -> bool {
    ["cgroup", "mountinfo"].iter().any(|file| {
        let read = |process: &str| std::fs::read(format!("/proc/{process}/{file}")).ok();
        read(&pid.to_string()) == read("self")
    })
}

/// Runs the hook. `stop_timeout` begins once the gateway ports have moved.
pub async fn run(
    node: &LocalNode,
    daemon: Daemon,
    move_timeout: Duration,
    stop_timeout: Duration,
) -> anyhow::Result<()> {
    let Some(process) = Process::find(&node.dirs, daemon).await? else {
        tracing::info!("{daemon}: not running in this container; nothing to stop");
        return Ok(());
    };
    marker::create(&process.dirs, daemon);

    match daemon {
        Daemon::OvsVswitchd => prepare_switch(node, &process, move_timeout, stop_timeout).await,
        Daemon::OvsdbServer => process.while_running(prepare_database(node)).await,
        Daemon::OvnController => {
            let preparation = prepare_controller(node, move_timeout);
            process.while_running(preparation).await;
        }
    }

    // A script that handles SIGTERM may send its own `exit`, which overrides ours if the daemon is
    // too busy to read ours first. So wait until the daemon responds. That is not necessary if
    // `hook start` runs it, and thus holds the daemon's lock, because `hook start` delays the
    // signal.
    if !node.state_dir.is_daemon_locked(daemon).unwrap_or(false) {
        let _ = daemon.call(&process.dirs, "version", stop_timeout).await;
    }
    timeout(HOOK_START_TIMEOUT, process.stop_after_hook())
        .await
        .with_context(|| format!("cannot connect to {daemon}: start it without --unixctl"))
}

async fn prepare_switch(
    node: &LocalNode,
    process: &Process,
    move_timeout: Duration,
    stop_timeout: Duration,
) {
    let daemon = Daemon::OvsVswitchd;
    // A kubelet that restarts runs the hook again, beside the first one.
    let is_second_hook = node.state_dir.is_hook_running(daemon).unwrap_or(false);
    if is_second_hook {
        tracing::info!("{daemon}: another preStop hook is running; waiting for it");
    }
    let lock = poll(|| node.state_dir.try_lock_hook(daemon));
    let _hook_lock = match timeout(move_timeout + stop_timeout, lock).await {
        Ok(Ok(lock)) => lock,
        Ok(Err(error)) => {
            let cause = format!("{error}; mount the host's /run/ovn-chassis, and run as root");
            return gateway::report(node, Some(cause));
        }
        Err(_) => return,
    };

    // The first hook has sent `exit`, unless it was killed.
    let exit = timeout(EXIT_CALL_TIMEOUT, process.wait_for_exit());
    if is_second_hook && exit.await.is_ok() {
        return;
    }

    let _request = gateway::delay_switch(node, move_timeout).await;
    let (state, flows) = tokio::join!(
        save_switch_state(node, stop_timeout),
        node.save_flows(save_time_limit(stop_timeout))
    );
    if let Err(error) = state.and(flows) {
        tracing::warn!("{daemon}: cannot save its state: {error}");
    }

    // A database in this container has no hook of its own, and may exit together with the switch.
    if let Ok(Some(_)) = Process::find(&node.dirs, Daemon::OvsdbServer).await {
        node.cancel_flow_restore_wait().await;
    }
}

async fn prepare_controller(node: &LocalNode, move_timeout: Duration) {
    // Without access to the run directory, the request would get no response.
    match poll(|| node.state_dir.try_lock_hook(Daemon::OvnController)).await {
        Ok(_hook_lock) => drop(gateway::delay_controller(node, move_timeout).await),
        Err(error) => {
            tracing::warn!("{error}; mount the host's /run/ovn-chassis, and run as root");
            gateway::wait_for_switch(node).await;
        }
    }
}

/// Waits until `ovs-vswitchd` no longer needs the database. If `ovs-vswitchd` was still waiting for
/// its flows, this is the last chance to remove `flow-restore-wait`.
pub(super) async fn prepare_database(node: &LocalNode) {
    gateway::wait_for_switch(node).await;
    node.cancel_flow_restore_wait().await;

    // Removing the flag fails unless this container runs as root. In that case, wait for the
    // entrypoint of ovs-vswitchd to remove it.
    if node.read_flow_restore_wait().is_some() {
        let changes = Changes::watch(&node.state_dir);
        let is_removed = || Ok(node.read_flow_restore_wait().is_none());
        let _ = changes.wait_until(HOOK_START_TIMEOUT, is_removed).await;
    }
}
