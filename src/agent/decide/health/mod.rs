//! The definition of a healthy node: its daemons run, it is connected to the Southbound database,
//! it reaches the physical networks that it needs, and its tunnels work.
//!
//! [`HealthHistory::update`] debounces the observations, and [`assess`] turns them into conditions.
//! A state that is unknown, as during a restart of the daemons, leaves the last verdict in place. A
//! message changes only with this node's own state, so a peer that fails causes no status update.

mod daemons;
mod networks;
mod tunnels;
mod uplink;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::inputs::Inputs;
use super::record::Record;
use super::uplinks::find_problems;
use super::verdict::Verdict;
use crate::hook::warm_restart::Phase;
use crate::model::conditions::ConditionSpec;
use crate::model::conditions::node::{self, NOT_OBSERVED};
pub(super) use daemons::database_unreachable;
use networks::Networks;
use tunnels::Tunnels;

/// How long a bond may take to find its LACP partner again after a restart of `ovs-vswitchd`.
const LACP_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// The result of [`assess`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeHealth {
    /// One condition for each type in [`node::HEALTH`].
    pub conditions: [ConditionSpec; 4],
    /// The physical networks that the node needs but cannot reach, sorted by name.
    pub failed_networks: Vec<String>,
    pub datapath: DatapathSummary,
}

/// The facts behind `UplinksReady` and `TunnelsReady`. They are not part of the status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatapathSummary {
    /// The mapped physical networks whose state is known, sorted by name.
    pub uplinks: Vec<UplinkSummary>,
    /// The number of BFD sessions by state: `up`, `init`, `down`, `admin_down` or `unknown`. A
    /// state without sessions is absent.
    pub bfd_sessions: BTreeMap<String, usize>,
}

/// The uplink of one physical network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UplinkSummary {
    pub network: String,
    /// Names in the `Interface` table. For an Open vSwitch bond, these are its members.
    pub interfaces: Vec<String>,
    /// Whether the uplink can carry packets.
    pub is_up: bool,
    /// Whether the node is a gateway, or OVN has connected the network's bridge.
    pub is_needed: bool,
    /// Whether OVN has connected the network's bridge.
    pub has_localnet_port: bool,
}

/// What the agent remembers of earlier observations.
#[derive(Debug, Clone, Default)]
pub struct HealthHistory {
    /// Whether the verdicts of the previous agent have been loaded from the status.
    is_restored: bool,
    /// Whether this agent has seen `ovs-vswitchd` respond.
    has_seen_vswitchd: bool,
    /// Whether this agent or a previous one has observed the datapath.
    is_observed: bool,
    was_restarting: bool,
    restarted_at: Option<Instant>,
    networks: Networks,
    tunnels: Tunnels,
}

impl HealthHistory {
    /// Records the current observations. Returns when a verdict changes if they stay the same.
    pub fn update(&mut self, inputs: &Inputs, now: Instant) -> Option<Instant> {
        if !self.is_restored {
            self.restore(inputs);
        }

        let is_restarting = is_restarting(inputs);
        if is_restarting || self.was_restarting {
            self.restarted_at = Some(now);
        }
        self.was_restarting = is_restarting;
        if is_restarting {
            self.tunnels.restart_grace_period();
        }

        self.has_seen_vswitchd |= inputs.probes.vswitchd.is_ok();
        if !self.has_seen_vswitchd {
            return None;
        }
        let database = inputs.database()?;
        let links = inputs.links.as_ref()?;
        self.is_observed = true;

        let lacp_due_at = self
            .restarted_at
            .map(|at| at + LACP_GRACE_PERIOD)
            .filter(|due_at| now < *due_at);
        let is_negotiating = lacp_due_at.is_some();
        let networks_due_at = self
            .networks
            .update(inputs, database, links, is_negotiating, now);
        if is_restarting {
            return networks_due_at;
        }

        let node_name = &inputs.object.spec.node_name;
        let tunnels_due_at = self.tunnels.update(&links.bfd_sessions, node_name, now);
        [lacp_due_at, networks_due_at, tunnels_due_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Describes the missing uplinks of networks that the node does not need yet.
    pub fn find_unused_missing_uplinks(&self) -> Vec<String> {
        self.networks.find_unused_missing()
    }

    fn restore(&mut self, inputs: &Inputs) {
        self.is_restored = true;
        let object = &inputs.object;
        self.is_observed = object
            .condition(node::TUNNELS_READY)
            .is_some_and(|condition| condition.reason != NOT_OBSERVED);
        if self.is_observed {
            self.networks = Networks::restore(object);
            self.tunnels = Tunnels::restore(object);
        }
    }
}

/// Whether Open vSwitch is down, or does not process LACP and BFD packets yet.
fn is_restarting(inputs: &Inputs) -> bool {
    inputs.probes.vswitchd.is_err()
        || matches!(inputs.vswitchd_restart, Some(Phase::Stopping | Phase::Held))
        || inputs
            .database()
            .is_none_or(|database| database.flow_restore_wait)
}

/// Returns the health of the node.
pub fn assess(inputs: &Inputs, record: Option<&Record>) -> NodeHealth {
    let history = &inputs.health;
    let (uplinks, tunnels) = if history.is_observed {
        (history.networks.verdict(), history.tunnels.verdict())
    } else {
        (not_observed(), not_observed())
    };
    let uplinks = history
        .networks
        .add_problems(uplinks, find_problems(inputs));
    let bfd_sessions = inputs.links.as_ref().map(|links| &links.bfd_sessions);

    NodeHealth {
        conditions: [
            daemons::ovs_ready(inputs, record).into_condition(node::OVS_READY),
            daemons::controller_ready(inputs).into_condition(node::CONTROLLER_READY),
            uplinks.into_condition(node::UPLINKS_READY),
            tunnels.into_condition(node::TUNNELS_READY),
        ],
        failed_networks: history.networks.failed(),
        datapath: DatapathSummary {
            uplinks: history.networks.summarize(),
            bfd_sessions: bfd_sessions.cloned().unwrap_or_default(),
        },
    }
}

fn not_observed() -> Verdict {
    Verdict::new(true, NOT_OBSERVED, "ovs-vswitchd has not run yet")
}

#[cfg(test)]
mod tests;
