//! Debounces the state of the uplinks and tunnels, also across restarts. Pure.

use std::time::{Duration, Instant};

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_api::conditions::node::{self};
use ovn_chassis_api::reason::NodeReason;

use super::networks::Networks;
use super::peers::Peers;
use super::tunnels::Tunnels;
use crate::agent::observe::snapshot::Snapshot;

/// How long a bond may take to find its LACP partner again after a restart of `ovs-vswitchd`.
pub(super) const LACP_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// What the agent remembers of earlier observations.
#[derive(Debug, Clone, Default)]
pub struct HealthHistory {
    /// Whether the results of the previous agent have been loaded from the status.
    is_restored: bool,
    /// Whether this agent has seen `ovs-vswitchd` respond.
    has_seen_vswitchd: bool,
    /// Whether this agent or a previous one has observed the datapath.
    pub(super) is_observed: bool,
    was_restarting: bool,
    restarted_at: Option<Instant>,
    pub(super) networks: Networks,
    pub(super) tunnels: Tunnels,
    pub(super) peers: Peers,
}

impl HealthHistory {
    /// Records the current observations. Returns the time at which a condition will change even if
    /// the observations do not.
    pub fn update(&mut self, snapshot: &Snapshot, now: Instant) -> Option<Instant> {
        if !self.is_restored {
            self.restore(&snapshot.chassis_node, now);
        }

        let is_restarting = is_ovs_interrupted(snapshot);
        if is_restarting || self.was_restarting {
            self.restarted_at = Some(now);
        }
        self.was_restarting = is_restarting;
        if is_restarting {
            self.tunnels.restart_grace_period();
            self.peers = Peers::restore(&self.peers.unreachable, now);
        }
        let reports_peers = snapshot.chassis_node.may_host_ports();
        if !reports_peers {
            self.peers = Peers::default();
        }

        self.has_seen_vswitchd |= snapshot.probes.vswitchd.is_ok();
        if !self.has_seen_vswitchd {
            return None;
        }
        let database = snapshot.database()?;
        let links = snapshot.links.as_ref()?;
        self.is_observed = true;

        let lacp_due_at = self
            .restarted_at
            .map(|at| at + LACP_GRACE_PERIOD)
            .filter(|due_at| now < *due_at);
        let is_negotiating = lacp_due_at.is_some();
        let spec = &snapshot.chassis_node.spec;
        let addresses = &snapshot.probes.addresses;
        let networks_due_at =
            self.networks
                .update(spec, database, links, addresses, is_negotiating, now);
        if is_restarting {
            return networks_due_at;
        }

        let sessions = &links.bfd_sessions;
        let tunnels_due_at = self.tunnels.update(sessions, &snapshot.chassis_node, now);
        let peers_due_at = match reports_peers {
            true => self.peers.update(database, links, now),
            false => None,
        };
        [lacp_due_at, networks_due_at, tunnels_due_at, peers_due_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Describes the missing uplinks of networks that the node does not need yet.
    pub fn find_unused_missing_uplinks(&self) -> Vec<String> {
        self.networks.find_unused_missing()
    }

    /// Whether the node needs a physical network.
    pub fn is_needed(&self, network: &str) -> bool {
        self.networks.is_needed(network)
    }

    /// The interfaces of a physical network's uplink. Empty if it has failed.
    pub fn working_interfaces(&self, network: &str) -> &[String] {
        self.networks.working_interfaces(network)
    }

    fn restore(&mut self, chassis_node: &OVNChassisNode, now: Instant) {
        self.is_restored = true;
        self.is_observed = chassis_node
            .condition(node::TUNNELS_READY)
            .is_some_and(|condition| !NodeReason::NotObserved.matches(condition));
        if self.is_observed {
            self.networks = Networks::restore(chassis_node);
            self.tunnels = Tunnels::restore(chassis_node);
            self.peers = Peers::restore(chassis_node.unreachable_peers(), now);
        }
    }
}

/// Whether Open vSwitch is down, or does not process LACP and BFD packets yet.
fn is_ovs_interrupted(snapshot: &Snapshot) -> bool {
    snapshot.probes.vswitchd.is_err()
        || snapshot.is_vswitchd_restarting()
        || snapshot
            .database()
            .is_none_or(|database| database.flow_restore_wait)
}
