//! Condenses the inputs and the node's health into what a trial compares. Pure.

use std::collections::BTreeMap;

use super::trial::{Network, Observation, Progress, Signals};
use crate::agent::apply::plan::{SettingsPlan, plan_settings};
use crate::agent::apply::setting::Setting;
use crate::agent::decide::inputs::Inputs;
use crate::agent::decide::ovn_versions;
use crate::agent::gateway_probe::plan::list_statuses;
use crate::agent::health::{self, NodeHealth};
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::links::Links;
use crate::agent::uplinks::plan::{UplinkProblemKind, find_problems};
use crate::host::warm_restart::Phase;
use crate::model::conditions::{node, versions};

/// Observes the node under the settings in `inputs.chassis_node`.
pub fn observe(inputs: &Inputs) -> Observation {
    let plan = plan_settings(inputs);
    let signals = match (inputs.database(), &inputs.links) {
        (Some(database), Some(links)) => collect_signals(inputs, database, links, &plan),
        _ => Signals::default(),
    };
    let restarts = [inputs.vswitchd_restart, inputs.controller_restart];
    let is_stopping = restarts.contains(&Some(Phase::Stopping));
    let remote = inputs
        .database()
        .and_then(|database| database.external_id("ovn-remote"));

    Observation {
        signals,
        progress: find_progress(&plan),
        is_fresh: inputs.probes.is_for_trial,
        is_stopping,
        is_restarting: is_stopping || restarts.contains(&Some(Phase::Held)),
        is_ovs_restarting: matches!(inputs.vswitchd_restart, Some(Phase::Stopping | Phase::Held)),
        remote: remote.map(str::to_owned),
    }
}

fn find_progress(plan: &SettingsPlan) -> Progress {
    match plan.applied.reason {
        "InvalidSettings" | "ApplyFailed" => Progress::Rejected(plan.applied.message.clone()),
        _ if plan.record.is_some() && plan.change.is_empty() => Progress::Written,
        _ => Progress::Pending,
    }
}

fn collect_signals(
    inputs: &Inputs,
    database: &LocalDatabase,
    links: &Links,
    plan: &SettingsPlan,
) -> Signals {
    let health = health::assess(inputs, None);
    let gateway_probes = list_statuses(inputs);
    let mut networks = BTreeMap::new();
    for (name, bridge) in database.bridge_mappings() {
        let mut uplinks = health.datapath.uplinks.iter();
        let probe = gateway_probes.iter().find(|probe| probe.network == name);
        let network = Network {
            bridge: bridge.to_owned(),
            has_patch_port: links.has_localnet_port(bridge),
            has_uplink: uplinks.any(|uplink| uplink.network == name && uplink.is_up),
            probe: probe.cloned().unwrap_or_default(),
        };
        networks.insert(name.to_owned(), network);
    }

    let probes = &inputs.probes;
    Signals {
        is_ovs_running: probes.vswitchd.is_ok(),
        is_controller_running: probes.ovn_controller.is_ok(),
        is_connected: probes.ovn_controller.as_deref() == Ok("connected"),
        is_gateway: Setting::Gateway.find(database).is_some(),
        networks,
        has_bfd_session: links.bfd_sessions.contains_key("up"),
        rules: probes.openflow.and_then(|counts| counts.rules),
        openflow_connections: probes.openflow.map(|counts| counts.connections),
        integration_bridge: database.integration_bridge.clone(),
        workloads: links.workloads.clone(),
        faults: collect_faults(inputs, plan, &health),
    }
}

fn collect_faults(
    inputs: &Inputs,
    plan: &SettingsPlan,
    health: &NodeHealth,
) -> BTreeMap<String, String> {
    let mut faults = BTreeMap::new();
    if plan.applied.reason == "BridgeMismatch" {
        faults.insert(plan.applied.reason.to_owned(), plan.applied.message.clone());
    }

    let pin = ovn_versions(inputs).condition();
    for condition in health.conditions.iter().chain(&pin) {
        if let "InterfaceError" | node::FLOW_RESTORE_WAIT | versions::PINNED = condition.reason {
            faults.insert(condition.reason.to_owned(), condition.message.clone());
        }
    }

    for problem in find_problems(inputs) {
        let Some(network) = problem.network else {
            continue;
        };
        // A node need not have the interface of a network that it has never reached.
        let mut uplinks = health.datapath.uplinks.iter();
        let is_relevant =
            uplinks.any(|uplink| uplink.network == network && (uplink.is_needed || uplink.is_up));
        if is_relevant || problem.kind == UplinkProblemKind::Refused {
            faults.insert(format!("uplink of {network}"), problem.message);
        }
    }
    faults
}
