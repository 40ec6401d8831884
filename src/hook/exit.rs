//! How a daemon is stopped so that the node keeps forwarding.

use std::time::Duration;

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;

/// The timeout of one `exit` command.
pub const EXIT_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A daemon that refuses connections is still starting or already exiting.
pub const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time that saving the state of a busy `ovs-vswitchd` may delay its stop.
const SAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the arguments of `exit` that preserve the kernel's flows and the Chassis row.
///
/// Both `--cleanup` and a plain `exit` of `ovn-controller` would take the node off the network
/// until the next daemon is up.
pub fn exit_arguments(daemon: Daemon) -> &'static [&'static str] {
    match daemon {
        Daemon::OvnController => &["--restart"],
        Daemon::OvsdbServer | Daemon::OvsVswitchd => &[],
    }
}

/// Returns how much of `time_left` may be spent on saving. The rest is for the daemon to exit.
pub fn save_time_limit(time_left: Duration) -> Duration {
    SAVE_TIMEOUT.min(time_left / 2)
}

/// Saves what the next `ovs-vswitchd` restores. `time_left` is the time for the whole stop.
pub async fn save_switch_state(node: &LocalNode, time_left: Duration) -> anyhow::Result<()> {
    let time_limit = save_time_limit(time_left);
    let (openflow, tunnels) = tokio::join!(
        node.save_openflow(time_limit),
        // Without this list, the next daemon's tunnels drop packets until their BFD sessions are up.
        node.save_tunnels_for_restart(time_limit)
    );
    openflow.and(tunnels)
}
