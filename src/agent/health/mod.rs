//! The definition of a healthy node: its daemons run, it is connected to the Southbound database,
//! it reaches the physical networks that it needs, and its tunnels work. Pure.
//!
//! [`Inputs::update_health`] debounces the observations, and [`assess`] turns them into conditions.
//! A state that is unknown, as during a restart of the daemons, leaves the last verdict in place. A
//! message changes only with this node's own state, so a peer that fails causes no status update.

pub mod checks;
mod daemons;
mod history;
mod networks;
mod tunnels;
mod uplink;
pub mod used_networks;
pub mod versions;

use std::collections::BTreeMap;
use std::time::Instant;

use super::apply::record::Record;
use super::decide::inputs::Inputs;
use super::uplinks::plan::{UplinkProblem, UplinkProblemKind, find_problems};
use super::verdict::Verdict;
use crate::host::warm_restart::Phase;
use crate::model::conditions::ConditionSpec;
use crate::model::conditions::node::{self, NOT_OBSERVED};
pub use daemons::database_unreachable;
pub use history::HealthHistory;
use history::Observation;
pub use networks::UplinkSummary;
use networks::{Networks, UPLINK_MISSING};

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

impl Inputs {
    /// Records the current observations in [`Self::health`]. Returns when to do so again.
    pub fn update_health(&mut self, now: Instant) -> Option<Instant> {
        let mut history = std::mem::take(&mut self.health);
        let observation = Observation {
            chassis_node: &self.chassis_node,
            database: self.database(),
            links: self.links.as_ref(),
            probes: &self.probes,
            is_restarting: is_restarting(self),
        };
        let due_at = history.update(&observation, now);
        self.health = history;
        due_at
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
    let uplinks = add_problems(&history.networks, uplinks, find_problems(inputs));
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

/// Makes `verdict` False if a declared uplink has a problem, and prepends the problems to its
/// message. An interface that does not exist counts only if the node needs its network.
fn add_problems(networks: &Networks, verdict: Verdict, problems: Vec<UplinkProblem>) -> Verdict {
    let mut reason = None;
    let mut messages = Vec::new();
    for problem in problems {
        let is_needed = problem
            .network
            .is_some_and(|name| networks.is_needed(&name));
        reason.get_or_insert(match problem.kind {
            UplinkProblemKind::InvalidAnnotation => "InvalidAnnotation",
            UplinkProblemKind::Refused => "UplinkRefused",
            UplinkProblemKind::NotFound if is_needed => UPLINK_MISSING,
            UplinkProblemKind::NotFound => continue,
        });
        messages.push(problem.message);
    }

    let Some(reason) = reason else {
        return verdict;
    };
    if !verdict.status {
        messages.push(verdict.message);
    }
    Verdict::new(false, reason, messages.join("; "))
}

fn not_observed() -> Verdict {
    Verdict::new(true, NOT_OBSERVED, "ovs-vswitchd has not run yet")
}

#[cfg(test)]
mod tests;
