//! Keeps a migration from downgrading OVN.
//!
//! The controller refuses a downgrade before it deletes the old pod. In a migration that pod is
//! not ours, so the entrypoint of `ovn-controller` waits instead. The node keeps its flows.

use std::path::PathBuf;
use std::time::Duration;

use ovn_chassis_api::versions::{is_downgrade, parse_version_output};
use tokio::process::Command;
use tokio::time::sleep;

use super::takeover::{BLOCKER_POLL_INTERVAL, report_blocker};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::state_dir::{LockError, read_state, replace_state};
use crate::ovs::run::run as run_tool;

const DAEMON: Daemon = Daemon::OvnController;

/// Waits while the image has an older OVN than the `ovn-controller` of the previous installation,
/// even if that has exited in the meantime. `timeout` applies to each query of a version.
pub(super) async fn wait_while_downgrade(
    node: &LocalNode,
    timeout: Duration,
) -> anyhow::Result<()> {
    let mut previous = fetch_previous_version(node, timeout).await?;
    if previous.is_empty() {
        return Ok(());
    }
    let output = run_tool(Command::new(DAEMON.as_ref()).arg("--version"), timeout).await?;
    let own = parse_version_output(&output).unwrap_or_default();

    while is_downgrade(&previous, own) {
        let message = format!(
            "the image would downgrade OVN from {previous} to {own}: set spec.image to an image \
             with OVN {previous}, or to this one if the downgrade is intended"
        );
        report_blocker(node, DAEMON, &message)?;
        tracing::trace!("the image is too old");
        sleep(BLOCKER_POLL_INTERVAL).await;
        previous = fetch_previous_version(node, timeout).await?;
    }
    node.state_dir.write_blocker(DAEMON, None)?;
    Ok(())
}

/// Ends the migration, once our `ovn-controller` is about to start.
pub(super) fn forget_previous_version(node: &LocalNode) -> Result<(), LockError> {
    replace_state(&state_file(node), "")
}

/// Returns the version of the previous installation's `ovn-controller`, and records it while that
/// runs. The result is empty outside a migration.
async fn fetch_previous_version(node: &LocalNode, timeout: Duration) -> Result<String, LockError> {
    let is_ours_running = || node.state_dir.is_daemon_locked(DAEMON);
    if !is_ours_running()?
        && let Ok(reply) = DAEMON.call_any_instance(&node.dirs, "version", timeout).await
        && let Some(version) = parse_version_output(&reply)
        // Ours may have started just before the call.
        && !is_ours_running()?
    {
        replace_state(&state_file(node), version)?;
    }
    read_state(&state_file(node))
}

fn state_file(node: &LocalNode) -> PathBuf {
    node.state_dir.file("previous-ovn-version")
}
