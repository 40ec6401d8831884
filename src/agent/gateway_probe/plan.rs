//! Decides what a gateway probes, and reports the results. Whether a missing answer is this node's
//! fault is for the controller to decide. Pure.

use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::{ProbeState, ProbeStatus, Role};

use super::history::{GatewayProbeResults, Target};
use crate::agent::health::HealthHistory;
use crate::agent::observe::snapshot::Snapshot;

/// Returns the probes of the settings in effect, if the node may host gateway ports.
fn configured_targets(snapshot: &Snapshot, health: &HealthHistory) -> Vec<Target> {
    let node = &snapshot.chassis_node;
    if node.spec.role != Role::Gateway && !node.may_host_ports() {
        return Vec::new();
    }

    let mut targets = Vec::new();
    for mapping in &node.spec.settings.bridge_mappings {
        let Some(probe) = &mapping.probe else {
            continue;
        };
        let network = &mapping.physical_network;
        // Nodes of different clusters may have the same name and share the network.
        let id = node.spec.system_id.as_ref().unwrap_or(&node.spec.node_name);
        let seed = sha256_hex(&format!("probe:{network}:{id}"), 8);
        targets.push(Target {
            network: network.clone(),
            probe: probe.clone(),
            interfaces: health.working_interfaces(network).to_vec(),
            mac_seed: u32::from_str_radix(&seed, 16).unwrap_or_default(),
        });
    }
    targets
}

/// Returns what to probe now.
pub fn plan_targets(snapshot: &Snapshot, health: &HealthHistory) -> Vec<Target> {
    let mut targets = configured_targets(snapshot, health);
    targets.retain(|target| !target.interfaces.is_empty());
    targets
}

/// Returns `status.probes`.
pub fn list_statuses(
    snapshot: &Snapshot,
    health: &HealthHistory,
    results: &GatewayProbeResults,
) -> Vec<ProbeStatus> {
    let statuses = configured_targets(snapshot, health)
        .into_iter()
        .map(|target| {
            let result = results.get(&target);
            ProbeStatus {
                state: result.map(|result| result.state).unwrap_or_default(),
                target: target.probe.to_string(),
                network: target.network,
            }
        });
    statuses.collect()
}

/// Describes the probes that cannot be sent or get no answer.
pub fn find_problems(results: &GatewayProbeResults, statuses: &[ProbeStatus]) -> Vec<String> {
    let mut problems = Vec::new();
    for (Target { network, .. }, result) in results {
        if let Some(error) = &result.error {
            problems.push(format!("cannot probe physical network {network}: {error}"));
        }
    }
    let unanswered = statuses
        .iter()
        .filter(|s| s.state == ProbeState::Unanswered);
    problems.extend(unanswered.map(ProbeStatus::describe_failure));
    problems
}
