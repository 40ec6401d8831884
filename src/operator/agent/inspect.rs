//! Reads the [`Installation`] from the host and from this pod's image.

use std::convert::Infallible;

use ovn_chassis_api::versions::parse_version_output;
use ovn_chassis_ovsdb::View;
use tokio::process::Command;
use tokio::sync::watch;

use super::installation::Installation;
use crate::agent::observe::database::next_change;
use crate::agent::observe::probe::{Probes, QUERY_TIMEOUT};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::find_listener;
use crate::operator::foreign::{find_foreign_beside_ours, find_foreign_ovs};
use crate::ovs::run::run;

/// Inspects the node as often as its daemons are probed, and publishes changed results.
pub async fn inspect_installation(
    node: &LocalNode,
    mut view: View,
    mut probes: watch::Receiver<Probes>,
    publish: watch::Sender<Option<Installation>>,
) -> Infallible {
    loop {
        let interval = probes.borrow_and_update().interval();
        let previous = publish.borrow().clone().unwrap_or_default();
        let (image_ovn_version, foreign) = tokio::join!(
            read_image_ovn_version(&previous),
            detect_foreign_ovs(node, &previous)
        );
        let installation = Some(Installation {
            image_ovn_version,
            foreign,
            ovsdb_blocker: node.state_dir.read_blocker(Daemon::OvsdbServer),
            controller_blocker: node.state_dir.read_blocker(Daemon::OvnController),
        });
        publish.send_if_modified(|current| std::mem::replace(current, installation) != *current);

        // The sender outlives this loop, so `changed` cannot fail.
        tokio::select! {
            () = next_change(&mut view) => {}
            _ = probes.changed() => {}
            () = tokio::time::sleep(interval) => {}
        }
    }
}

async fn detect_foreign_ovs(node: &LocalNode, previous: &Installation) -> Option<String> {
    let is_ours_running = node.state_dir.is_daemon_locked(Daemon::OvsdbServer);
    if !is_ours_running.unwrap_or(false) {
        return find_foreign_ovs(node).await.ok()?;
    }
    if find_listener(&node.dirs.db_socket()).await.is_some() {
        return find_foreign_beside_ours(&node.dirs).await.ok()?;
    }
    // The lock is held but nothing listens: our entrypoint is running the same check.
    previous.foreign.clone()
}

async fn read_image_ovn_version(previous: &Installation) -> Option<String> {
    if previous.image_ovn_version.is_some() {
        return previous.image_ovn_version.clone();
    }
    let mut command = Command::new("ovn-controller");
    let output = run(command.arg("--version"), QUERY_TIMEOUT).await.ok()?;
    parse_version_output(&output).map(str::to_owned)
}
