//! The preStop hook of a daemon's container.

use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;

use super::pod::Pod;
use super::stop::stop_daemon;
use crate::hook::gateway;
use crate::host::daemon::Daemon;
use crate::host::state_dir::poll;

/// Runs the preStop hook.
pub async fn run(
    pod: &Pod,
    daemon: Daemon,
    move_timeout: Duration,
    stop_timeout: Duration,
) -> anyhow::Result<()> {
    let state_dir = &pod.node.state_dir;
    let node_lock = pod.node_lock(daemon);

    // A replacement pod has nothing to stop: the sockets that it can see belong to another pod.
    if !node_lock.is_held()? {
        tracing::info!("{daemon}: another pod holds the node lock; nothing to stop");
        return Ok(());
    }

    // The hook counts as a process of the pod, so the node lock is not orphaned while it runs.
    let _member = state_dir.join(&pod.uid)?;
    let _hook_lock = timeout(
        move_timeout + stop_timeout,
        poll(|| state_dir.try_lock_hook(daemon)),
    )
    .await
    .with_context(|| format!("timed out waiting for another preStop hook of {daemon}"))??;

    let _request = match daemon {
        Daemon::OvsVswitchd => Some(gateway::delay_switch(&pod.node, move_timeout).await),
        Daemon::OvnController => Some(gateway::delay_controller(&pod.node, move_timeout).await),
        Daemon::OvsdbServer => {
            gateway::wait_for_switch(&pod.node).await;
            None
        }
    };

    // While the holder file is locked, the entrypoint has either started the daemon already, or
    // will see the marker and not start it.
    let holder_guard = node_lock.lock_holder_file().await?;
    if !node_lock.is_held()? {
        return Ok(());
    }
    state_dir.set_stopping(daemon, Some(&pod.uid))?;
    drop(holder_guard);

    stop_daemon(pod, daemon, stop_timeout).await
}
