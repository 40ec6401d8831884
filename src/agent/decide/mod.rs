//! Compares the desired and the observed state of the node. Decides what to write and what to
//! report. Pure.

mod inputs;

use ovn_chassis_api::conditions::{ConditionSpec, node};
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::versions::BUILD_VERSION;
use ovn_chassis_api::{NodeVersions, OVNChassisNodeStatus, ObservedSettings};

use super::observe::database::LocalDatabase;
use crate::agent::apply::change::Plan;
use crate::agent::apply::setting::{CMS_OPTIONS, Setting};
use crate::agent::health::versions::OvnVersions;
use crate::agent::health::{self, UplinkSummary};
use crate::ovs::vsctl::DatabaseChange;
pub use inputs::Inputs;

/// The desired status of the OVNChassisNode.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// All fields except the conditions.
    pub status: OVNChassisNodeStatus,
    pub conditions: Vec<ConditionSpec<NodeReason>>,
    /// The UID of the OVNChassisNode that the report is about.
    pub uid: Option<String>,
    /// The `observedGeneration` of the conditions.
    pub generation: i64,
    /// Not part of the status.
    pub uplinks: Vec<UplinkSummary>,
}

impl Report {
    /// Whether both reports result in the same status.
    pub fn has_same_status(&self, other: &Self) -> bool {
        self.status == other.status
            && self.conditions == other.conditions
            && self.uid == other.uid
            && self.generation == other.generation
    }
}

/// The result of [`decide`].
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// The change to write. It is empty when the database is up to date.
    pub change: DatabaseChange,
    /// The change reverts drift.
    pub is_repair: bool,
    pub report: Report,
}

impl Inputs {
    /// Updates the state after a decision has been executed.
    pub fn commit(&mut self, decision: &Decision) {
        self.applied.record_status(&decision.report.status);
        if decision.is_repair {
            self.applied.record_repair(&decision.change);
        }
    }
}

/// Combines the plan for the local database with the report on the node.
pub fn decide(inputs: &Inputs, plan: Plan) -> Decision {
    let snapshot = &inputs.snapshot;
    let hash = &snapshot.chassis_node.spec.config_hash;
    let generation = snapshot
        .chassis_node
        .metadata
        .generation
        .unwrap_or_default();

    let mut status = observed_status(inputs);
    if plan.applied.status {
        status.applied_hash = Some(hash.clone());
        status.observed_generation = Some(generation);
    } else if snapshot.database_error.is_some()
        && let Some(last) = &inputs.applied.last_applied
    {
        // Applied settings stay applied while the database is unreachable.
        status.applied_hash.clone_from(&last.applied_hash);
        status.observed_generation = last.observed_generation;
    }

    let health = health::assess(snapshot, &inputs.health);
    status.failed_networks = health.failed_networks;
    status.unreachable_peers = health.unreachable_peers;

    let mut conditions = vec![plan.applied.into_condition(node::APPLIED)];
    conditions.extend(health.conditions);
    if snapshot.last_database.is_some() {
        conditions.push(
            inputs
                .problems
                .check_result()
                .into_condition(node::CHECKS_PASSED),
        );
    }
    conditions.extend(OvnVersions::from_snapshot(snapshot).condition());

    Decision {
        is_repair: inputs.applied.is_repair(hash, &plan.change, &status),
        change: plan.change,
        report: Report {
            status,
            conditions,
            uid: snapshot.chassis_node.metadata.uid.clone(),
            generation,
            uplinks: health.uplinks,
        },
    }
}

/// Returns the status fields that do not depend on the plan.
fn observed_status(inputs: &Inputs) -> OVNChassisNodeStatus {
    let snapshot = &inputs.snapshot;
    let database = snapshot.last_database.as_ref();
    // Prefer the daemon's response: the database has whatever a script last wrote there.
    let ovs_version = match &snapshot.probes.vswitchd {
        Ok(version) => Some(version.clone()),
        Err(_) => database.and_then(|database| database.ovs_version.clone()),
    };

    let mut status = OVNChassisNodeStatus {
        observed: database
            .map(|database| observed_settings(database, snapshot.system_id_file.as_deref())),
        versions: Some(NodeVersions {
            ovs: ovs_version,
            ovn: snapshot.probes.ovn_version.clone(),
            agent: Some(BUILD_VERSION.clone()),
        }),
        probes: inputs.gateway_probe_statuses(),
        stop_request: inputs.stop_request,
        workloads_unbound: snapshot.links.as_ref().is_some_and(|links| {
            !links.workloads.is_empty() && !links.workloads.values().any(|is_bound| *is_bound)
        }),
        ..OVNChassisNodeStatus::default()
    };
    if let Some(names) = &inputs.used_networks.names {
        status.used_networks = names.iter().cloned().collect();
    } else if let Some(reported) = &snapshot.chassis_node.status {
        status.used_networks.clone_from(&reported.used_networks);
    }
    if snapshot.chassis_node.transfers_connections() {
        status
            .transfer_endpoint
            .clone_from(&inputs.transfer_endpoint);
        status.transfer_results.clone_from(&inputs.transfer_results);
        status
            .failed_transfer_checks
            .clone_from(&inputs.failed_transfer_checks);
    }
    if let Some(workloads) = &snapshot.probes.workloads {
        status.workloads = Some(workloads.count);
        status.workload_ports.clone_from(&workloads.ports);
        status.internal_ports.clone_from(&workloads.internal_ports);
    }
    status
}

fn observed_settings(database: &LocalDatabase, system_id_file: Option<&str>) -> ObservedSettings {
    let system_id = database.external_id("system-id");
    // `ovn-controller` prefers the chassis-specific key.
    let cms_options = system_id
        .and_then(|id| database.external_id(&format!("{CMS_OPTIONS}-{id}")))
        .or(database.external_id(CMS_OPTIONS));
    let has_flag =
        cms_options.is_some_and(|options| Setting::Gateway.find_token(options).is_some());

    ObservedSettings {
        system_id: system_id
            .filter(|id| !id.is_empty())
            .or(system_id_file)
            .map(str::to_owned),
        gateway_flag: Some(has_flag),
        hostname: database.external_ids.get("hostname").cloned(),
        ovn_remote: database.external_ids.get("ovn-remote").cloned(),
        encap_type: database.external_ids.get("ovn-encap-type").cloned(),
        encap_ip: database.external_ids.get("ovn-encap-ip").cloned(),
        bridge_mappings: database.external_ids.get("ovn-bridge-mappings").cloned(),
        cms_options: database.external_ids.get(CMS_OPTIONS).cloned(),
    }
}

#[cfg(test)]
pub mod tests;
