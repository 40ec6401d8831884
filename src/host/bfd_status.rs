//! Keeps a gateway's ports in place when only `ovsdb-server` restarts.

use std::time::Duration;

use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::node::LocalNode;
use crate::ovs::appctl::AppctlError;
use crate::ovs::tunnels::mark_sessions_up;

const OVSDB_LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
const OVSDB_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Short enough for the entrypoint to connect before `ovn-controller` does.
const OVSDB_CONNECT_INTERVAL: Duration = Duration::from_millis(1);

impl LocalNode {
    /// Writes the state of the BFD sessions that are up to a newly started `ovsdb-server`.
    ///
    /// `Interface.bfd_status` is ephemeral (ovs-vswitchd.conf.db(5)), and a running `ovs-vswitchd`
    /// only rewrites it a second later. An `ovn-controller` that reads it sooner considers the node
    /// disconnected and briefly releases its gateway ports.
    pub(crate) async fn restore_bfd_status(&self, server: &mut Child) {
        // On error, ovs-vswitchd is not running, or it hangs and will write the status later.
        let current = self.fetch_bfd_sessions().await.unwrap_or_default();
        let up: Vec<&str> = current
            .iter()
            .filter(|(_, session)| session.is_up)
            .map(|(name, _)| name.as_str())
            .collect();
        if up.is_empty() {
            return;
        }

        let deadline = Instant::now() + OVSDB_LISTEN_TIMEOUT;
        while let Err(error) =
            mark_sessions_up(&self.dirs.db_socket(), &up, OVSDB_CALL_TIMEOUT).await
        {
            let is_starting =
                matches!(error, AppctlError::Connect(_)) && matches!(server.try_wait(), Ok(None));
            if !is_starting || Instant::now() >= deadline {
                tracing::warn!(
                    "cannot restore the BFD status; gateway ports may briefly move: {error}"
                );
                return;
            }
            sleep(OVSDB_CONNECT_INTERVAL).await;
        }
        tracing::info!("restored the BFD status of {} tunnels", up.len());
    }
}
