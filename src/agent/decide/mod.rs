//! Compares the desired and the observed state of the node. Decides what to write and what to
//! report. Pure.

pub mod inputs;

use super::observe::database::LocalDatabase;
use crate::agent::apply::plan::plan_settings;
use crate::agent::apply::record::Record;
use crate::agent::apply::setting::{CMS_OPTIONS, Setting};
use crate::agent::gateway_probe::plan::list_statuses;
use crate::agent::health::checks::Problems;
use crate::agent::health::versions::{OvnVersions, is_pinned};
use crate::agent::health::{self, DatapathSummary};
use crate::agent::verdict::Verdict;
pub use crate::agent::verification::observation::observe;
use crate::api::{NodeVersions, OVNChassisNodeStatus, ObservedSettings};
use crate::model::conditions::{ConditionSpec, node};
use crate::ovs::vsctl::DatabaseChange;
pub use inputs::{DatabaseError, Inputs};

/// The desired status of the OVNChassisNode.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// All fields except the conditions.
    pub status: OVNChassisNodeStatus,
    pub conditions: Vec<ConditionSpec>,
    /// The `observedGeneration` of the conditions.
    pub generation: i64,
    /// Not part of the status.
    pub datapath: DatapathSummary,
}

impl Report {
    /// Whether both reports result in the same status.
    pub fn has_same_status(&self, other: &Self) -> bool {
        self.status == other.status
            && self.conditions == other.conditions
            && self.generation == other.generation
    }
}

/// The result of [`decide`].
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// The change to write. It is empty when the database is up to date.
    pub change: DatabaseChange,
    /// The record to save before the change is written.
    pub record: Option<Record>,
    /// The change reverts drift.
    pub is_repair: bool,
    pub report: Report,
}

impl Inputs {
    /// Forgets the outcome of earlier writes, after the verifier has selected other settings.
    pub fn forget_writes(&mut self) {
        let hash = &self.chassis_node.spec.config_hash;
        self.last_applied
            .take_if(|last| last.applied_hash.as_ref() == Some(hash));
        self.repairs = 0;
        self.write_error = None;
    }

    /// Updates the state after a decision has been executed.
    pub fn commit(&mut self, decision: &Decision) {
        let status = &decision.report.status;
        if status.applied_hash.is_some() {
            if let Some(last) = &self.last_applied
                && last.applied_hash != status.applied_hash
            {
                self.repairs = 0;
            }
            self.last_applied = Some(status.clone());
        }

        if decision.is_repair {
            self.repairs = self.repairs.saturating_add(1);
            self.repaired = decision.change.names();
        }
    }
}

/// Returns the change, the record and the report for these inputs.
pub fn decide(inputs: &Inputs) -> Decision {
    let mut plan = plan_settings(inputs);
    if plan.applied.status && inputs.verifier.is_waiting() {
        let message = "waiting for the daemons to settle before new settings are applied";
        plan.applied = Verdict::new(false, "Applying", message);
    }
    let generation = inputs.chassis_node.metadata.generation.unwrap_or_default();

    let mut status = observed_status(inputs);
    if plan.applied.status {
        status.applied_hash = Some(inputs.chassis_node.spec.config_hash.clone());
        status.observed_generation = Some(generation);
    } else if inputs.database_error.is_some()
        && let Some(last) = &inputs.last_applied
    {
        // Applied settings stay applied while the database is unreachable.
        status.applied_hash.clone_from(&last.applied_hash);
        status.observed_generation = last.observed_generation;
    }

    // `appliedHash` stays set, because a drain waits for it and the role has been applied.
    if plan.applied.status
        && let Some(message) = inputs.verifier.describe_revert()
    {
        plan.applied = Verdict::new(false, "Reverted", message);
    }

    let record = plan.record.as_ref().or(inputs.record.as_ref());
    let health = health::assess(inputs, record);
    status.failed_networks = health.failed_networks;

    let mut conditions = vec![plan.applied.into_condition(node::APPLIED)];
    conditions.extend(health.conditions);
    if inputs.last_database.is_some() {
        conditions.push(checks_passed(&inputs.problems).into_condition(node::CHECKS_PASSED));
    }
    if let Some(certificate) = &inputs.certificate {
        conditions.push(certificate.condition.clone());
    }
    conditions.extend(ovn_versions(inputs).condition());

    Decision {
        is_repair: is_repair(inputs, &plan.change, &status),
        change: plan.change,
        record: plan
            .record
            .filter(|record| inputs.record.as_ref() != Some(record)),
        report: Report {
            status,
            conditions,
            generation,
            datapath: health.datapath,
        },
    }
}

/// Whether the change restores settings that were already applied.
fn is_repair(inputs: &Inputs, change: &DatabaseChange, status: &OVNChassisNodeStatus) -> bool {
    let Some(last) = &inputs.last_applied else {
        return false;
    };
    if last.applied_hash.as_ref() != Some(&inputs.chassis_node.spec.config_hash) {
        return false;
    }

    // If no other client touched the encap IP, it changes because the node's address did.
    let last_ip = last.observed.as_ref().map(|observed| &observed.encap_ip);
    let current_ip = status.observed.as_ref().map(|observed| &observed.encap_ip);
    // Uplinks also change when devices do, so they do not count.
    change
        .setting_names()
        .iter()
        .any(|name| name != "ovn-encap-ip" || last_ip != current_ip)
}

/// Returns the status fields that do not depend on the plan.
fn observed_status(inputs: &Inputs) -> OVNChassisNodeStatus {
    let database = inputs.last_database.as_ref();
    // Prefer the daemon's response: the database has whatever a script last wrote there.
    let ovs_version = match &inputs.probes.vswitchd {
        Ok(version) => Some(version.clone()),
        Err(_) => database.and_then(|database| database.ovs_version.clone()),
    };

    let mut status = OVNChassisNodeStatus {
        observed: database
            .map(|database| observed_settings(database, inputs.system_id_file.as_deref())),
        versions: Some(NodeVersions {
            ovs: ovs_version,
            ovn: inputs.probes.ovn_version.clone(),
            agent: Some(env!("CARGO_PKG_VERSION").to_owned()),
        }),
        revision: inputs.verifier.status(),
        probes: list_statuses(inputs),
        ..OVNChassisNodeStatus::default()
    };
    if let Some(names) = &inputs.used_networks.names {
        status.used_networks = names.iter().cloned().collect();
    } else if let Some(reported) = &inputs.chassis_node.status {
        status.used_networks.clone_from(&reported.used_networks);
    }
    if let Some(certificate) = &inputs.certificate {
        status.certificate_request.clone_from(&certificate.request);
    }
    if let Some(workloads) = &inputs.probes.workloads {
        status.workloads = Some(workloads.count);
        status.workload_ports.clone_from(&workloads.ports);
        status.internal_ports.clone_from(&workloads.internal_ports);
    }
    status
}

pub fn ovn_versions(inputs: &Inputs) -> OvnVersions<'_> {
    let spec = &inputs.chassis_node.spec;
    let external_ids = match &inputs.last_database {
        Some(database) => &database.external_ids,
        None => &spec.settings.external_ids,
    };
    OvnVersions {
        image: inputs.probes.image_ovn_version.as_deref(),
        running: inputs.probes.ovn_version.as_deref(),
        northd: spec.northd_version.as_deref(),
        is_waiting: inputs.is_takeover_pending() || inputs.probes.controller_blocker.is_some(),
        is_pinned: is_pinned(external_ids),
    }
}

fn checks_passed(problems: &Problems) -> Verdict {
    if problems.reported.is_empty() {
        Verdict::new(true, "NoProblemsFound", "no known misconfiguration found")
    } else {
        Verdict::new(false, "ProblemsFound", problems.reported.join("; "))
    }
}

fn observed_settings(database: &LocalDatabase, system_id_file: Option<&str>) -> ObservedSettings {
    let system_id = database.external_id("system-id");
    // `ovn-controller` prefers the chassis-specific key.
    let cms_options = system_id
        .and_then(|id| database.external_id(&format!("{CMS_OPTIONS}-{id}")))
        .or(database.external_id(CMS_OPTIONS));

    ObservedSettings {
        system_id: system_id
            .filter(|id| !id.is_empty())
            .or(system_id_file)
            .map(str::to_owned),
        gateway: cms_options.is_some_and(|options| Setting::Gateway.find_token(options).is_some()),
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
