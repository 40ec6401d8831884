//! Extracts from the state of the node what the verifier compares with its baseline. Pure.

use std::collections::BTreeMap;

use ovn_chassis_api::conditions::ConditionSpec;
use ovn_chassis_api::reason::NodeReason;

use crate::agent::baseline::observation::collect_signals;
use crate::agent::baseline::signals::Signals;
use crate::agent::decide::Inputs;
use crate::agent::health::UplinkSummary;
use crate::host::warm_restart::Phase;
use crate::operator::agent::settings::plan::SettingsPlan;
use crate::operator::agent::uplinks::plan::{UplinkProblem, UplinkProblemKind};

/// How far the selected settings have been written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Progress {
    #[default]
    Pending,
    Written,
    /// They are invalid on this node, or the write failed.
    Rejected(String),
}

/// The state of the node under [`super::verifier::Verifier::settings`].
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub signals: Signals,
    pub progress: Progress,
    /// The daemons were probed after [`super::verifier::Verifier::needs_probes`] became true.
    pub is_fresh: bool,
    /// A daemon is being stopped on purpose.
    pub is_stopping: bool,
    /// Any daemon is restarting.
    pub is_restarting: bool,
    /// `ovs-vswitchd` is restarting, so the links, sessions and flows are incomplete.
    pub is_ovs_restarting: bool,
    /// `ovn-remote` in the local database.
    pub remote: Option<String>,
}

impl Observation {
    pub(super) fn is_steady(&self) -> bool {
        self.signals.is_ovs_running && self.signals.is_connected && !self.is_restarting
    }
}

/// What the rest of the agent has found under the settings in the snapshot.
pub struct Findings<'a> {
    pub inputs: &'a Inputs,
    pub plan: &'a SettingsPlan,
    pub uplink_problems: &'a [UplinkProblem],
    /// The conditions about the node's health and its versions.
    pub conditions: &'a [ConditionSpec<NodeReason>],
    pub uplinks: &'a [UplinkSummary],
}

/// Returns what the verifier needs to know.
pub fn build_observation(findings: &Findings<'_>) -> Observation {
    let snapshot = &findings.inputs.snapshot;
    let mut signals = collect_signals(findings.inputs, findings.conditions, findings.uplinks);
    signals.faults.extend(collect_faults(findings));

    let restarts = [snapshot.vswitchd_restart, snapshot.controller_restart];
    let is_stopping = restarts.contains(&Some(Phase::Stopping));
    let remote = snapshot
        .database()
        .and_then(|database| database.external_id("ovn-remote"));

    Observation {
        signals,
        progress: find_progress(findings.plan),
        is_fresh: snapshot.probes.is_frequent,
        is_stopping,
        is_restarting: is_stopping || restarts.contains(&Some(Phase::WaitingForFlows)),
        is_ovs_restarting: snapshot.is_vswitchd_restarting(),
        remote: remote.map(str::to_owned),
    }
}

fn find_progress(plan: &SettingsPlan) -> Progress {
    match plan.applied.reason {
        NodeReason::InvalidSettings | NodeReason::ApplyFailed => {
            Progress::Rejected(plan.applied.message.clone())
        }
        _ if plan.record.is_some() && plan.change.is_empty() => Progress::Written,
        _ => Progress::Pending,
    }
}

/// Returns the faults that only the operator knows of.
fn collect_faults(findings: &Findings<'_>) -> BTreeMap<String, String> {
    let plan = findings.plan;
    let mut faults = BTreeMap::new();
    if plan.applied.reason == NodeReason::BridgeMismatch {
        faults.insert(
            plan.applied.reason.to_string(),
            plan.applied.message.clone(),
        );
    }

    for problem in findings.uplink_problems {
        let Some(network) = &problem.network else {
            continue;
        };
        // A node need not have the interface of a network that it has never reached.
        let mut uplinks = findings.uplinks.iter();
        let is_relevant =
            uplinks.any(|uplink| uplink.network == *network && (uplink.is_needed || uplink.is_up));
        if is_relevant || problem.kind == UplinkProblemKind::Refused {
            faults.insert(format!("uplink of {network}"), problem.message.clone());
        }
    }
    faults
}
