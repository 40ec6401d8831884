//! Finds out whether a failure has cut off ports of a gateway, so that they must move at once.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::NodePhase;
use ovn_chassis_api::ids::SystemId;

use crate::gateway::cloud::AssessedNode;
use crate::health::DaemonState;

/// The chassis that each port is bound to, if any.
pub type Hosts = BTreeMap<String, Option<SystemId>>;

/// A failure that cuts ports of a chassis off. They go to any chassis that can take them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// It cuts off all ports, not only those on `networks` and the `displaced` ones.
    pub is_total: bool,
    pub networks: BTreeSet<String>,
    /// The `networks` whose uplink has failed.
    pub uplinks: BTreeSet<String>,
    /// The `networks` that the chassis does not map. On those in neither set, only a probe has
    /// failed.
    pub unmapped: BTreeSet<String>,
    /// The node itself reports that it does not forward. Only then may its ports go to a successor
    /// that is restarting, or whose health is unknown.
    pub is_certain: bool,
    /// The ports that OVN has moved already, or that the chassis does not claim.
    pub displaced: Hosts,
}

impl Outage {
    /// Whether more than a failed probe shows that the port is cut off.
    pub fn affects_without_probes(&self, port: &str, network: Option<&String>) -> bool {
        self.is_total
            || self.displaced.contains_key(port)
            || is_cut_off(network, &self.uplinks)
            || is_cut_off(network, &self.unmapped)
    }
}

/// Returns whether a port on this physical network, if it has any, is cut off by the `failed` ones.
pub fn is_cut_off(network: Option<&String>, failed: &BTreeSet<String>) -> bool {
    network.is_some_and(|network| failed.contains(network))
}

/// Returns the failure for which a node must give up its ports at once, if any.
///
/// `lost_networks` is the result of [`super::networks::find_lost`]. `unmapped` has the networks of
/// its ports that only other gateways map.
///
/// `find_displaced` returns the ports that the node lacks although it has the highest priority.
/// They count only if the node's own health is also bad or unknown, so another chassis cannot get
/// it parked by claiming its ports.
pub fn find_outage(
    node: &AssessedNode,
    lost_networks: Option<BTreeSet<String>>,
    unmapped: BTreeSet<String>,
    find_displaced: impl FnOnce() -> Hosts,
) -> Option<Outage> {
    let health = &node.health;
    if !node.chassis.fails_over() || !node.chassis_node.may_host_ports() || health.is_new {
        return None;
    }

    // While it is unknown which networks the ports use, a failed network does not start a failover,
    // and a node that has already failed over stays parked.
    let mut networks = match lost_networks {
        Some(networks) => networks,
        None if node.chassis_node.lifecycle().placement.is_failing() => {
            health.failed_networks.clone()
        }
        None => BTreeSet::new(),
    };
    networks.extend(unmapped.iter().cloned());

    let may_have_lost_bfd = !health.forwards.is_yes() || health.ovs != DaemonState::Ready;
    let may_not_claim = !health.forwards.is_yes() || health.lasting_cause().is_some();
    // A busy node may be slow to claim the ports that return to it. The move has its own timeout
    // for that.
    let is_late = health.is_busy && node.chassis_node.phase() == NodePhase::Returning;
    let may_have_lost_ports = (may_have_lost_bfd || may_not_claim) && !is_late;
    let mut displaced = may_have_lost_ports.then(find_displaced).unwrap_or_default();
    displaced.retain(|_, host| match host {
        Some(_) => may_have_lost_bfd,
        None => may_not_claim,
    });

    // A port may remain bound to a dead node, if OVN has chosen a gateway that does not claim it.
    let has_moved = displaced.values().any(Option::is_some);
    let is_total = health.forwards.is_no() || (has_moved && !health.forwards.is_yes());
    let has_failed = is_total || !displaced.is_empty() || !networks.is_empty();
    let has_lost_network = health.is_current() && !networks.is_empty();
    let mut uplinks = networks.clone();
    uplinks.retain(|network| node.chassis_node.failed_networks().contains(network));
    has_failed.then(|| Outage {
        is_total,
        networks,
        uplinks,
        unmapped,
        is_certain: health.forwards.is_no() || (has_lost_network && displaced.is_empty()),
        displaced,
    })
}
