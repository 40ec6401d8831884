//! Extracts from the state of the node what is compared with the baseline. Pure.

use std::collections::BTreeMap;

use ovn_chassis_api::conditions::ConditionSpec;
use ovn_chassis_api::reason::NodeReason;

use super::signals::{Network, Signals};
use crate::agent::decide::Inputs;
use crate::agent::health::UplinkSummary;
use crate::agent::observe::database::LocalDatabase;

/// The keys of [`Signals::tunnel_settings`] (ovn-controller(8)).
const TUNNEL_SETTINGS: [&str; 5] = [
    "system-id",
    "ovn-remote",
    "ovn-encap-ip",
    "ovn-encap-type",
    "ovn-transport-zones",
];

/// Returns what works now, given the node's `conditions` and `uplinks`. Nothing does while the
/// local database is unreachable.
pub fn collect_signals(
    inputs: &Inputs,
    conditions: &[ConditionSpec<NodeReason>],
    uplinks: &[UplinkSummary],
) -> Signals {
    let snapshot = &inputs.snapshot;
    let (Some(database), Some(links)) = (snapshot.database(), &snapshot.links) else {
        return Signals::default();
    };

    let gateway_probes = inputs.gateway_probe_statuses();
    let mut networks = BTreeMap::new();
    for (name, bridge) in database.effective_bridge_mappings() {
        let mut uplinks = uplinks.iter();
        let probe = gateway_probes.iter().find(|probe| probe.network == name);
        let network = Network {
            bridge: bridge.to_owned(),
            has_patch_port: links.has_localnet_port(bridge),
            has_uplink: uplinks.any(|uplink| uplink.network == name && uplink.is_up),
            probe: probe.cloned().unwrap_or_default(),
        };
        networks.insert(name.to_owned(), network);
    }

    let mut tunnel_settings = database.external_ids.clone();
    tunnel_settings.retain(|key, _| TUNNEL_SETTINGS.contains(&key.as_str()));
    let chassis_node = &snapshot.chassis_node;
    let mappings = chassis_node.spec.settings.bridge_mappings.iter();
    let listed_networks =
        mappings.map(|mapping| (mapping.physical_network.clone(), mapping.bridge.clone()));
    let mut faults = collect_faults(conditions);
    faults.extend(collect_datapath_faults(database, &networks));
    let probes = &snapshot.probes;
    Signals {
        is_ovs_running: probes.vswitchd.is_ok(),
        is_controller_running: probes.ovn_controller.is_ok(),
        is_connected: probes.ovn_controller.as_deref() == Ok("connected"),
        has_gateway_rows: chassis_node.lifecycle().placement.has_gateway_rows,
        has_datapaths: probes.has_datapaths,
        tunnel_settings,
        listed_networks: listed_networks.collect(),
        networks,
        has_bfd_peers: !links.bfd_sessions.is_empty(),
        has_bfd_session: links.bfd_sessions.values().any(|state| state == "up"),
        rules: probes.openflow.and_then(|counts| counts.rules),
        openflow_connections: probes.openflow.map(|counts| counts.connections),
        integration_bridge: database.integration_bridge.clone(),
        workloads: links.workloads.clone(),
        failed_workloads: links.failed_workloads.clone(),
        faults,
    }
}

fn collect_faults(conditions: &[ConditionSpec<NodeReason>]) -> BTreeMap<String, String> {
    let mut faults = BTreeMap::new();
    for condition in conditions {
        if let NodeReason::InterfaceError
        | NodeReason::FlowRestoreWait
        | NodeReason::NorthdVersionMismatch = condition.reason
        {
            faults.insert(condition.reason.to_string(), condition.message.clone());
        }
    }
    faults
}

/// A patch port connects only bridges of the same datapath type. Its `error` column is not used,
/// because `ovs-vswitchd` clears that whenever the database changes.
fn collect_datapath_faults(
    database: &LocalDatabase,
    networks: &BTreeMap<String, Network>,
) -> BTreeMap<String, String> {
    let integration_bridge = &database.integration_bridge;
    let expected = database.datapath_type(integration_bridge);

    let mut faults = BTreeMap::new();
    for network in networks.values() {
        let bridge = &network.bridge;
        if network.has_patch_port && database.datapath_type(bridge) != expected {
            let message = format!("{bridge} and {integration_bridge} differ in datapath_type");
            faults.insert(format!("datapath of {bridge}"), message);
        }
    }
    faults
}
