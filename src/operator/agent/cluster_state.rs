//! Lets `ovn-controller` accept another cluster of the Southbound database.
//!
//! It remembers the highest Raft index that it has seen, even across remotes, and rejects a cluster
//! with a lower one as stale. See `sb-cluster-state-reset` in ovn-controller(8).

use std::convert::Infallible;

use ovn_chassis_ovsdb::View;
use tokio::sync::watch;

use crate::agent::observe::database::next_change;
use crate::agent::observe::probe::{Probes, QUERY_TIMEOUT, read_external_id};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;

const COMMAND: &str = "sb-cluster-state-reset";

/// Sends the command whenever `ovn-remote` or `cluster_id` may have come to mean another cluster.
pub async fn reset_cluster_state(
    node: &LocalNode,
    mut view: View,
    mut probes: watch::Receiver<Probes>,
    mut cluster_id: watch::Receiver<Option<String>>,
) -> Infallible {
    let mut known = None;
    loop {
        let latest = probes.borrow_and_update().clone();
        let id = cluster_id.borrow_and_update().clone();
        if let Some(remote) = read_external_id(&view, "ovn-remote") {
            let current = Southbound {
                remote,
                cluster_id: id,
            };
            reset_if_needed(node, &latest, current, &mut known).await;
        }

        // The senders outlive this loop, so `changed` cannot fail.
        tokio::select! {
            () = next_change(&mut view) => {}
            _ = probes.changed() => {}
            _ = cluster_id.changed() => {}
            () = tokio::time::sleep(latest.interval()) => {}
        }
    }
}

/// What identifies the database that `ovn-controller` connects to.
struct Southbound {
    /// The value of `ovn-remote`.
    remote: String,
    cluster_id: Option<String>,
}

impl Southbound {
    /// Whether the database was rebuilt, or the two addresses have no server in common.
    fn may_differ_from(&self, other: &Self) -> bool {
        let other_endpoints: Vec<&str> = other.remote.split(',').collect();
        let mut endpoints = self.remote.split(',');
        self.cluster_id != other.cluster_id
            || !endpoints.any(|endpoint| other_endpoints.contains(&endpoint))
    }
}

async fn reset_if_needed(
    node: &LocalNode,
    probes: &Probes,
    current: Southbound,
    known: &mut Option<Southbound>,
) {
    if probes.ovn_controller.is_err() {
        return;
    }

    let may_be_other_cluster = match known {
        Some(known) => current.may_differ_from(known),
        // The previous agent may have been killed right after the change.
        None => probes.is_disconnected(),
    };
    if may_be_other_cluster
        && let Err(error) = Daemon::OvnController
            .call_any_instance(&node.dirs, COMMAND, QUERY_TIMEOUT)
            .await
    {
        tracing::warn!("cannot reset the Southbound cluster state: {error}");
        return;
    }
    *known = Some(current);
}
