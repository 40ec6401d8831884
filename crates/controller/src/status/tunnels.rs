//! Finds the tunnels that have failed although both of their ends run. They are only reported: the
//! fault may be anywhere on the path, so no move is known to help. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{FailedTunnel, MAX_FAILED_TUNNELS, Role};
use ovn_chassis_runtime::k8s::nodes::is_not_ready;

use crate::debounce::Debounce;
use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::health::RESTART_GRACE_PERIOD;

/// The names of a tunnel's ends, sorted. Two gateways both report the tunnel between them.
type Ends = [String; 2];

/// Tracks how long each tunnel has been down while the nodes at both ends were running.
///
/// A node that has lost power seems to run until Kubernetes notices, which takes 50 seconds
/// (`--node-monitor-grace-period`). A failure therefore counts only once it has lasted longer than
/// the grace period for a restart.
#[derive(Debug, Default)]
pub struct Tracker {
    debounce: Debounce<Ends>,
}

impl Tracker {
    /// Returns `status.failedTunnels` for an OVNChassis with these nodes. Those that are `stored`
    /// stay through restarts and changes of leader, until they recover or one end is absent.
    pub fn update<'a>(
        &mut self,
        cloud: &impl Cloud,
        nodes: impl Iterator<Item = &'a AssessedNode>,
        stored: &[FailedTunnel],
        now: Instant,
    ) -> Vec<FailedTunnel> {
        let listed: BTreeSet<_> = stored.iter().map(ends_of).collect();
        let gateways = nodes.filter(|node| node.chassis_node.may_host_ports());

        let mut failures = BTreeMap::new();
        for tunnel in gateways.flat_map(|node| find_failures(cloud, node, &listed)) {
            let known = failures.entry(ends_of(&tunnel)).or_insert(tunnel.clone());
            // The other end of a tunnel that cannot be created only sees that it is down.
            if tunnel.error.is_some() {
                *known = tunnel;
            }
        }
        let delay = RESTART_GRACE_PERIOD.get();
        let mut tunnels = self.debounce.update(failures, &listed, delay, now);

        // Every gateway reports the same invalid address. That must not hide other failures.
        tunnels.sort_by_key(|tunnel| tunnel.error.is_some());
        tunnels.truncate(MAX_FAILED_TUNNELS);
        tunnels
    }
}

fn ends_of(tunnel: &FailedTunnel) -> Ends {
    let mut ends = [tunnel.node.clone(), tunnel.peer.clone()];
    ends.sort();
    ends
}

/// Returns the failures in a gateway's report that are not explained by the state of the node at
/// either end.
fn find_failures(
    cloud: &impl Cloud,
    node: &AssessedNode,
    listed: &BTreeSet<Ends>,
) -> Vec<FailedTunnel> {
    let mut failures = Vec::new();
    for peer in node.chassis_node.unreachable_peers() {
        let id = SystemId::new(&peer.system_id);
        let tunnel = FailedTunnel {
            node: node.name().to_owned(),
            peer: cloud.display_name(&id),
            error: peer.error.clone(),
        };

        let is_listed = listed.contains(&ends_of(&tunnel));
        let is_live =
            |end: &AssessedNode| is_present(end) && (is_listed || should_have_tunnels(end));
        let is_unexplained = peer.error.is_some() || cloud.node(&id).as_ref().is_some_and(is_live);
        if is_live(node) && is_unexplained {
            failures.push(tunnel);
        }
    }
    failures
}

/// Whether the node runs and is not leaving.
fn is_present(node: &AssessedNode) -> bool {
    node.health.is_current()
        && node.chassis_node.spec.role != Role::None
        && !node.node.as_deref().is_some_and(is_not_ready)
}

/// A node that is not in sync with the Southbound database may not have created its tunnels yet. A
/// node that does not forward packets is reported separately.
fn should_have_tunnels(node: &AssessedNode) -> bool {
    node.health.in_sync.is_yes() && !node.health.forwards.is_no()
}
