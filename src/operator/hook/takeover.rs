//! Waits until a daemon can start without disrupting what already runs on the node.
//!
//! The wait can last for days during a migration. The daemon's lock is not held meanwhile: the
//! probe and the preStop hook would take the other installation's daemon for ours.

use std::fs::File;
use std::time::Duration;

use ovn_chassis_api::lists::format_name_list;
use tokio::time::{Instant, sleep};

use super::migration::{self, Source};
use super::pod::Pod;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::{find_running, find_running_controller};
use crate::host::state_dir::{LOCK_POLL_INTERVAL, LockError};
use crate::operator::foreign::find_foreign_ovs;

/// An exiting daemon of our own can hold its pidfile slightly longer than our lock.
const PIDFILE_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Adds to the time without daemons during a migration.
const FOREIGN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const TUNNEL_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5);
/// How often a reported blocker is checked again.
pub(super) const BLOCKER_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the daemon's lock once no other instance runs and, for `ovsdb-server`, the current
/// database is in place. Returns `None` if the pod's preStop hook runs first.
pub(super) async fn acquire(pod: &Pod, daemon: Daemon) -> anyhow::Result<Option<File>> {
    let node = &pod.node;
    if node.state_dir.is_daemon_locked(daemon)? {
        tracing::info!("{daemon}: waiting for the previous instance to exit");
    }

    loop {
        wait_for_other_instances(node, daemon).await?;
        let source = match daemon {
            Daemon::OvsdbServer => Some(migration::find_source(node).await?),
            Daemon::OvsVswitchd | Daemon::OvnController => None,
        };
        if pod.is_stopping(daemon)? {
            return Ok(None);
        }
        if let Some(Source::NotFound { ports }) = &source {
            report_blocker(node, daemon, &missing_database_message(node, ports))?;
            sleep(BLOCKER_POLL_INTERVAL).await;
            continue;
        }
        let Some(lock) = node.state_dir.try_lock_daemon(daemon)? else {
            sleep(LOCK_POLL_INTERVAL).await;
            continue;
        };

        node.state_dir.write_blocker(daemon, None)?;
        if let Some(source) = &source {
            migration::adopt(node, source)?;
        }
        return Ok(Some(lock));
    }
}

async fn wait_for_other_instances(node: &LocalNode, daemon: Daemon) -> anyhow::Result<()> {
    let mut lock_released_at = Instant::now();
    let mut is_reported = false;
    let mut next_snapshot = Instant::now();

    loop {
        if node.state_dir.is_daemon_locked(daemon)? {
            tracing::trace!("{daemon} is still running");
            sleep(LOCK_POLL_INTERVAL).await;
            lock_released_at = Instant::now();
            continue;
        }
        let foreign = match daemon {
            Daemon::OvsdbServer => find_foreign_ovs(node).await?,
            Daemon::OvsVswitchd => find_running(daemon, &node.dirs).await?,
            Daemon::OvnController => find_running_controller(&node.dirs).await?,
        };
        let Some(foreign) = foreign else {
            if is_reported {
                node.state_dir.write_blocker(daemon, None)?;
            }
            return Ok(());
        };
        if lock_released_at.elapsed() < PIDFILE_RELEASE_TIMEOUT {
            sleep(LOCK_POLL_INTERVAL).await;
            continue;
        }

        if daemon == Daemon::OvsdbServer && Instant::now() >= next_snapshot {
            migration::disown_datapath(node)?;
            // Our preStop hook records the forwarding tunnels, but the other installation's
            // does not.
            if let Err(error) = node.save_forwarding_tunnels().await {
                tracing::debug!("cannot read the BFD state of the running ovs-vswitchd: {error}");
            }
            next_snapshot = Instant::now() + TUNNEL_SNAPSHOT_INTERVAL;
        }
        let message = format!(
            "{foreign} is running on this host; to migrate the node, delete its pod \
             or stop its service"
        );
        report_blocker(node, daemon, &message)?;
        is_reported = true;
        sleep(FOREIGN_POLL_INTERVAL).await;
    }
}

/// Tells the probe and the agent why the daemon does not start.
pub(super) fn report_blocker(
    node: &LocalNode,
    daemon: Daemon,
    message: &str,
) -> Result<(), LockError> {
    if node.state_dir.write_blocker(daemon, Some(message))? {
        tracing::warn!("{daemon} is waiting: {message}");
    }
    Ok(())
}

fn missing_database_message(node: &LocalNode, ports: &[String]) -> String {
    format!(
        "the kernel datapath has ports ({ports}) that are in neither {own} nor {previous}, and \
         starting Open vSwitch would unplug them. Copy the previous installation's conf.db to \
         {previous}. To discard the ports instead, reboot the node or run `ovs-dpctl del-if \
         ovs-system PORT...` in its ovs pod",
        ports = format_name_list(ports),
        own = node.dirs.conf_db().display(),
        previous = node.dirs.run_conf_db().display(),
    )
}
