//! Plans the settings of the local database and computes the `Applied` condition. Pure.

use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::names::OVERWRITE_ANNOTATION;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{OVNChassisNodeSpec, Role};

use super::bridges::{find_wrong_datapaths, plan_bridges, plan_change};
use super::desired::{
    InvalidSetting, choose_encap_ip, desired_settings, has_chassis_settings,
    without_equivalent_remote,
};
use super::hostname;
use super::record::{Record, find_differences};
use crate::agent::apply::change::{check_overrides, check_pending};
use crate::agent::apply::history::ApplyHistory;
use crate::agent::apply::setting::{DesiredSettings, Setting};
use crate::agent::check_result::CheckResult;
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::snapshot::Snapshot;
use crate::ovs::vsctl::{DatabaseChange, UplinkChange};

/// The inputs of [`plan_settings`].
pub struct SettingsInputs<'a> {
    pub snapshot: &'a Snapshot,
    pub history: &'a ApplyHistory,
    /// The record of this database or of the previous one.
    pub record: Option<&'a Record>,
    /// The pod's `status.hostIP` at startup.
    pub host_ip: &'a str,
    pub kernel_hostname: Option<&'a str>,
    /// Why our `ovsdb-server` does not start, if the datapath belongs to another installation.
    pub pending_takeover: Option<CheckResult>,
    /// What has to change about the uplinks, in the same transaction.
    pub uplinks: &'a UplinkChange,
    /// The settings are being verified, and may yet be reverted.
    pub is_verifying: bool,
}

/// The result of [`plan_settings`].
pub struct SettingsPlan {
    pub change: DatabaseChange,
    /// `None` while the agent does not manage the database.
    pub record: Option<Record>,
    pub applied: CheckResult,
}

impl SettingsPlan {
    /// A plan that leaves the database and the record untouched.
    pub fn skip(applied: CheckResult) -> Self {
        Self {
            change: DatabaseChange::default(),
            record: None,
            applied,
        }
    }

    pub fn invalid(message: String) -> Self {
        Self::skip(CheckResult::new(
            false,
            NodeReason::InvalidSettings,
            message,
        ))
    }
}

/// Returns what to write to the local database, and whether the settings are applied.
pub fn plan_settings(inputs: &SettingsInputs<'_>) -> SettingsPlan {
    let spec = &inputs.snapshot.chassis_node.spec;
    let uid = inputs
        .snapshot
        .chassis_node
        .metadata
        .uid
        .as_deref()
        .unwrap_or_default();
    let is_leaving = spec.role == Role::None;

    let Some(database) = inputs.snapshot.database() else {
        return SettingsPlan::skip(match inputs.pending_takeover.clone() {
            // A leaving node has nothing to remove from another installation's database.
            Some(result) => CheckResult {
                status: is_leaving,
                ..result
            },
            None => inputs.snapshot.explain_unreachable_database(),
        });
    };
    if let Some(fields) = &inputs.snapshot.unreadable_spec {
        return SettingsPlan::invalid(format!(
            "this version of the agent cannot read {fields}; the node keeps its settings"
        ));
    }
    let Some(system_id) = &spec.system_id else {
        let message = "waiting for the controller to assign a system-id";
        return SettingsPlan::skip(CheckResult::new(
            false,
            NodeReason::WaitingForSystemID,
            message,
        ));
    };

    let previous = inputs
        .record
        .filter(|record| record.is_valid(uid, database));
    let is_managed = previous.is_some_and(|record| record.manages(database));
    let mut record = plan_record(inputs, previous, database);
    let loses_gateway_flag = Setting::Gateway.find(database).is_some()
        && spec.gateway_flag.is_cleared()
        && !record.keeps_gateway_flag;
    let is_draining = is_leaving || loses_gateway_flag;

    let desired = plan_encap_ip(inputs, database, is_draining)
        .and_then(|encap_ip| desired_settings(spec, system_id, encap_ip));
    let mut desired = match desired {
        Ok(desired) => desired,
        Err(error) => {
            let mut plan = SettingsPlan::invalid(format!("{error}; the node keeps its settings"));
            let may_write =
                is_managed || spec.overwrite_settings || !has_chassis_settings(database);
            if matches!(error, InvalidSetting::NoAddressInCidrs { .. }) && may_write && !is_leaving
            {
                plan.change = plan_tunnel_bridges(inputs, database);
            }
            return plan;
        }
    };

    if !is_managed {
        let found = hostname::find_inherited(database, inputs.kernel_hostname);
        record.inherited_hostname = found.or(record.inherited_hostname);
    }
    let hostname_key = Setting::ExternalId("hostname".to_owned());
    match hostname::choose(spec, record.inherited_hostname.as_ref()) {
        Ok(name) => desired.insert(hostname_key, Some(name)),
        // An invalid hostname must not block a drain.
        Err(_) if is_draining => desired.remove(&hostname_key),
        Err(error) => return SettingsPlan::invalid(error.to_string()),
    };

    let extra = record.plan_extra_settings(spec, database);
    if !is_managed
        && !spec.overwrite_settings
        && let Some(result) = check_migration(inputs, database, &desired, &extra.conflicts)
    {
        return SettingsPlan::skip(result);
    }

    record.set_applied(uid, &desired);
    if record.keeps_gateway_flag {
        desired.insert(Setting::Gateway, Some(String::new()));
    }
    desired.extend(extra.desired);

    let mut change = plan_change(&desired, spec, database);
    let applied = check_pending(&change, inputs.history)
        .unwrap_or_else(|| check_applied(inputs, database, &desired, &record, &extra.conflicts));
    // `Applied` does not cover the uplinks, so that they cannot block a drain.
    change.uplinks = inputs.uplinks.clone();
    SettingsPlan {
        change,
        record: Some(record),
        applied,
    }
}

/// Computes the new record. While a revision is being verified, the record keeps the original
/// values of the settings that it takes over from other clients.
fn plan_record(
    inputs: &SettingsInputs<'_>,
    previous: Option<&Record>,
    database: &LocalDatabase,
) -> Record {
    let spec = &inputs.snapshot.chassis_node.spec;
    let Some(mut previous) = previous.cloned() else {
        return Record::next(None, database, spec);
    };
    let owned = &mut previous.owned;
    previous
        .original_values
        .release_restored(owned, spec, database);

    let mut record = Record::next(Some(&previous), database, spec);
    if inputs.is_verifying {
        let taking_over = record.owned.difference(&previous.owned);
        record.original_values.remember(taking_over, spec, database);
    } else {
        record.original_values.forget_verified(spec);
    }
    record
}

/// Plans the bridges and uplinks of a node that has no tunnel address yet, because the host may be
/// waiting to put that address on one of them. Removes nothing, as the old mappings still apply.
fn plan_tunnel_bridges(inputs: &SettingsInputs<'_>, database: &LocalDatabase) -> DatabaseChange {
    let mut uplinks = inputs.uplinks.clone();
    uplinks.remove_bridges.clear();
    if !uplinks.remove_ports.is_empty() {
        uplinks = UplinkChange::default();
    }
    DatabaseChange {
        bridges: plan_bridges(&inputs.snapshot.chassis_node.spec, database),
        uplinks,
        ..DatabaseChange::default()
    }
}

/// Chooses the encap IP. A draining node falls back to its current one, because the loss of its
/// tunnel network may be the reason for the drain.
fn plan_encap_ip(
    inputs: &SettingsInputs<'_>,
    database: &LocalDatabase,
    is_draining: bool,
) -> Result<String, InvalidSetting> {
    let spec = &inputs.snapshot.chassis_node.spec;
    let current = database.external_id("ovn-encap-ip");
    let chosen = choose_encap_ip(
        spec,
        inputs.host_ip,
        &inputs.snapshot.probes.addresses,
        current,
    );
    match (chosen, current) {
        (Err(_), Some(current)) if is_draining => Ok(current.to_owned()),
        (chosen, _) => chosen,
    }
}

/// Returns the reason not to take over the database of an earlier installation, if any.
fn check_migration(
    inputs: &SettingsInputs<'_>,
    database: &LocalDatabase,
    desired: &DesiredSettings,
    conflicts: &[String],
) -> Option<CheckResult> {
    let spec = &inputs.snapshot.chassis_node.spec;
    let remote = database.external_ids.get("ovn-remote");
    let compared = without_equivalent_remote(desired, &inputs.snapshot.chassis_node, remote);
    let mut differences = find_differences(&compared, database);
    differences.extend_from_slice(conflicts);

    if !differences.is_empty() {
        if spec.role == Role::None {
            let message = "this node leaves with the settings of an earlier installation; \
                nothing was written";
            return Some(CheckResult::new(true, NodeReason::SettingsDiffer, message));
        }
        let summary = "this node has settings of an earlier installation, and nothing was written";
        return Some(settings_differ(summary, &differences, spec));
    }

    if spec.settings.ovn_remote.is_none() && remote.is_some() {
        let message = "the Southbound address is not known yet; until then this node keeps the \
            settings of an earlier installation";
        return Some(CheckResult::new(
            false,
            NodeReason::WaitingForCentral,
            message,
        ));
    }
    None
}

/// Computes the `Applied` condition when nothing is left to write.
fn check_applied(
    inputs: &SettingsInputs<'_>,
    database: &LocalDatabase,
    desired: &DesiredSettings,
    record: &Record,
    conflicts: &[String],
) -> CheckResult {
    let spec = &inputs.snapshot.chassis_node.spec;

    if let Some(result) = check_overrides(desired, database) {
        return result;
    }

    let mismatches = find_wrong_datapaths(spec, database);
    if !mismatches.is_empty() {
        let message = format!(
            "{}; changing it tears the bridge down, so an administrator has to do it",
            mismatches.join("; ")
        );
        return CheckResult::new(false, NodeReason::BridgeMismatch, message);
    }

    if !conflicts.is_empty() && spec.role != Role::None {
        let summary = "values set by another client were kept; everything else is applied";
        return settings_differ(summary, conflicts, spec);
    }
    if spec.settings.ovn_remote.is_none() {
        let message =
            "the Southbound address is not known yet; everything except ovn-remote is applied";
        return CheckResult::new(false, NodeReason::WaitingForCentral, message);
    }
    if inputs.history.repairs > 0 {
        let times = format_count(inputs.history.repairs as usize, "time");
        let keys = inputs.history.repaired.join(", ");
        let message = format!("drift repaired {times}, last: {keys}");
        return CheckResult::new(true, NodeReason::DriftRepaired, message);
    }
    if record.keeps_gateway_flag {
        let message = "the settings are applied; the existing enable-chassis-as-gw is kept until \
            this node has had the gateway label once";
        return CheckResult::new(true, NodeReason::GatewayFlagKept, message);
    }
    CheckResult::new(true, NodeReason::Applied, "the settings are applied")
}

fn settings_differ(
    summary: &str,
    differences: &[String],
    spec: &OVNChassisNodeSpec,
) -> CheckResult {
    let message = format!(
        "{summary}: {}. Put the values to keep into the OVNChassis, or allow the change: kubectl \
         annotate node {} {OVERWRITE_ANNOTATION}=true",
        differences.join("; "),
        spec.node_name
    );
    CheckResult::new(false, NodeReason::SettingsDiffer, message)
}
