//! Compares the desired and the observed state of the node. Decides what to write and what to report. Pure.

pub mod certificate;
pub mod change;
pub mod checks;
pub mod hostname;
pub mod record;
pub mod setting;
mod versions;
pub mod wanted;
pub mod warm_restart;

use crate::api::{
    NodeVersions, OVNChassisNode, OVNChassisNodeSpec, OVNChassisNodeStatus, ObservedSettings, Role,
};
use crate::hook::warm_restart::Phase;
use crate::model::conditions::{ConditionSpec, node};
use crate::model::lists::{count, some_of};
use crate::model::names::OVERWRITE_ANNOTATION;
use crate::ovs::vsctl::DatabaseChange;

use super::observe::{BrokenInterface, LocalDatabase, Probes};
use certificate::Kept;
use change::{find_overrides, find_wrong_datapaths, plan_change};
use checks::Problems;
use record::{Record, find_differences};
use setting::{CMS_OPTIONS, Setting};
use versions::{OvnVersions, is_pinned};
use wanted::{Wanted, choose_encap_ip, read_spec, without_equivalent_remote};

/// Everything a decision rests on.
#[derive(Debug, Default)]
pub struct Inputs {
    pub object: OVNChassisNode,
    /// What the local database holds, or held when it was last there.
    pub seen: Option<LocalDatabase>,
    /// Why the database is unreachable.
    pub away: Option<String>,
    /// The id in `system-id.conf`, for a node whose database has none.
    pub system_id_file: Option<String>,
    /// The pod's `status.hostIP` at its start.
    pub host_ip: String,
    /// The host's name according to the kernel.
    pub kernel_hostname: Option<String>,
    /// The record of this database or of the previous one.
    pub record: Option<Record>,
    pub probes: Probes,
    pub problems: Problems,
    /// None: the node has no certificate of its own.
    pub certificate: Option<Kept>,
    /// How far the last restarts of `ovs-vswitchd` and of `ovn-controller` are; none once the flows are in.
    pub vswitchd_restart: Option<Phase>,
    pub controller_restart: Option<Phase>,
    /// Why the last write of this change failed, if it did.
    pub fault: Option<String>,
    /// The last report whose settings were complete in the database.
    pub settled: Option<OVNChassisNodeStatus>,
    /// How often these settings were put back after somebody changed them, and what was put back last.
    pub repairs: u32,
    pub repaired: Vec<String>,
}

/// What the node's status should say.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// Everything but the conditions.
    pub status: OVNChassisNodeStatus,
    pub conditions: Vec<ConditionSpec>,
    /// The `observedGeneration` of the conditions.
    pub generation: i64,
}

/// What to do.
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

/// Returns the change, the record and the report for these inputs.
pub fn decide(inputs: &Inputs) -> Decision {
    let (change, record, said) = judge_settings(inputs);
    let hash = &inputs.object.spec.config_hash;
    let generation = inputs.object.metadata.generation.unwrap_or_default();
    let seen = inputs.seen.as_ref();
    let observed =
        seen.map(|database| observed_settings(database, inputs.system_id_file.as_deref()));
    let settled = inputs.settled.as_ref();
    // A tunnel address that nobody touched changes because the node has another one now.
    let encap_ip = observed.as_ref().map(|observed| &observed.encap_ip);
    let has_settled_ip = settled
        .and_then(|settled| settled.observed.as_ref())
        .map(|then| &then.encap_ip)
        == encap_ip;
    let is_drift = |name: &String| name != "ovn-encap-ip" || !has_settled_ip;
    let is_repair = settled.is_some_and(|settled| settled.applied_hash.as_ref() == Some(hash))
        && change.names().iter().any(is_drift);
    let (applied_hash, observed_generation) = match settled {
        _ if said.0 => (Some(hash.clone()), Some(generation)),
        // Applied settings stay applied while the database is unreachable.
        Some(settled) if inputs.away.is_some() => {
            (settled.applied_hash.clone(), settled.observed_generation)
        }
        _ => (None, None),
    };
    let mut conditions = vec![
        (node::APPLIED, said),
        (
            node::OVS_READY,
            judge_ovs(inputs, record.as_ref().or(inputs.record.as_ref())),
        ),
        (node::CONTROLLER_READY, judge_controller(inputs)),
    ];
    conditions.extend(seen.map(|_| (node::CHECKS_PASSED, judge_checks(&inputs.problems.said))));
    let conditions = conditions
        .into_iter()
        .map(|(type_, (status, reason, message))| ConditionSpec {
            type_,
            status,
            reason,
            message,
        });
    let conditions = conditions
        .chain(inputs.certificate.iter().map(|kept| kept.condition.clone()))
        .chain(ovn_versions(inputs).condition())
        .collect();
    let versions = NodeVersions {
        // The daemon's own answer: the database holds what some script last wrote there, or nothing.
        ovs: inputs
            .probes
            .vswitchd
            .clone()
            .ok()
            .or_else(|| seen.and_then(|database| database.ovs_version.clone())),
        ovn: inputs.probes.ovn_version.clone(),
        agent: Some(env!("CARGO_PKG_VERSION").to_owned()),
    };
    let workloads = inputs.probes.workloads.as_ref();
    let status = OVNChassisNodeStatus {
        applied_hash,
        observed_generation,
        observed,
        certificate_request: inputs
            .certificate
            .as_ref()
            .and_then(|kept| kept.request.clone()),
        versions: Some(versions),
        workloads: workloads.map(|found| found.count),
        workload_ports: workloads.map_or_else(Vec::new, |found| found.ports.clone()),
        internal_ports: workloads.map_or_else(Vec::new, |found| found.internal_ports.clone()),
        ..OVNChassisNodeStatus::default()
    };
    let record = record.filter(|record| inputs.record.as_ref() != Some(record));
    Decision {
        change,
        record,
        is_repair,
        report: Report {
            status,
            conditions,
            generation,
        },
    }
}

impl Inputs {
    /// Returns the database only while it is reachable. The agent never plans a write from stale contents.
    pub fn database(&self) -> Option<&LocalDatabase> {
        self.seen.as_ref().filter(|_| self.away.is_none())
    }

    /// Whether our `ovsdb-server` is waiting because the datapath belongs to another installation.
    fn is_takeover_pending(&self) -> bool {
        self.away.is_some()
            && (self.probes.foreign.is_some() || self.probes.ovsdb_blocker.is_some())
    }

    /// Remembers a decision whose change, if any, was carried out.
    pub fn remember(&mut self, decision: &Decision) {
        let status = &decision.report.status;
        if status.applied_hash.is_some() {
            if self
                .settled
                .as_ref()
                .is_some_and(|settled| settled.applied_hash != status.applied_hash)
            {
                // New settings reset the repair count.
                self.repairs = 0;
            }
            self.settled = Some(status.clone());
        }
        if decision.is_repair {
            self.repairs = self.repairs.saturating_add(1);
            self.repaired = decision.change.names();
        }
    }
}

/// Status, reason and message of a condition.
type Said = (bool, &'static str, String);

/// What to write, what to remember of the database, and the condition `Applied`. Nothing is remembered of a database whose
/// settings are not ours (yet).
fn judge_settings(inputs: &Inputs) -> (DatabaseChange, Option<Record>, Said) {
    let untouched =
        |status, reason, message| (DatabaseChange::default(), None, (status, reason, message));
    let spec = &inputs.object.spec;
    let uid = inputs.object.metadata.uid.as_deref().unwrap_or_default();
    let leaves = spec.role == Role::None;
    let Some(database) = inputs.database() else {
        let (_, reason, message) = say_away(inputs);
        // A node that leaves has nothing of ours to take out of somebody else's database.
        return untouched(leaves && inputs.is_takeover_pending(), reason, message);
    };
    let Some(system_id) = &spec.system_id else {
        let message =
            "no system-id is decided for this node yet; the controller does so after this report";
        return untouched(false, "WaitingForSystemID", message.to_owned());
    };
    let before = inputs
        .record
        .as_ref()
        .filter(|record| record.is_valid(uid, database));
    let mut record = Record::next(before, database, spec);
    let loses_flag =
        Setting::Gateway.find(database).is_some() && !spec.gateway && !record.keeps_gateway_flag;
    let current_ip = database
        .external_ids
        .get("ovn-encap-ip")
        .map(String::as_str);
    // A node may leave, or be a gateway no more, because its tunnel network is gone.
    let last_ip = current_ip
        .filter(|_| leaves || loses_flag)
        .map(str::to_owned);
    let encap_ip = choose_encap_ip(spec, &inputs.host_ip, &inputs.probes.addresses, current_ip)
        .or_else(|error| last_ip.ok_or(error));
    let mut wanted = match encap_ip.and_then(|encap_ip| read_spec(spec, system_id, encap_ip)) {
        Ok(wanted) => wanted,
        Err(error) => {
            let message = format!("{error}; nothing was written, the node keeps its settings");
            return untouched(false, "InvalidSettings", message);
        }
    };
    if !before.is_some_and(|record| record.is_ours(database)) {
        let found = hostname::find_inherited(database, inputs.kernel_hostname.as_deref());
        record.inherited_hostname = found.or(record.inherited_hostname);
    }
    let hostname_key = Setting::ExternalId("hostname".to_owned());
    match hostname::choose(spec, record.inherited_hostname.as_ref()) {
        Ok(name) => wanted.insert(hostname_key, Some(name.to_owned())),
        // An invalid hostname must not block a drain.
        Err(_) if leaves || loses_flag => wanted.remove(&hostname_key),
        Err(error) => return untouched(false, "InvalidSettings", error.to_string()),
    };
    let (named, of_others) = record.judge_named(spec, database);
    if !before.is_some_and(|record| record.is_ours(database)) && !spec.overwrite_settings {
        let remote = database.external_ids.get("ovn-remote");
        let compared = without_equivalent_remote(&wanted, &inputs.object, remote);
        let differences = [find_differences(&compared, database), of_others.clone()].concat();
        if !differences.is_empty() && leaves {
            let message = "this node leaves with the settings of an earlier installation; nothing was written";
            return untouched(true, node::SETTINGS_DIFFER, message.to_owned());
        }
        if !differences.is_empty() {
            let what = "this node has settings of an earlier installation, and nothing was written";
            return untouched(
                false,
                node::SETTINGS_DIFFER,
                say_differences(what, &differences, spec),
            );
        }
        if spec.ovn_remote.is_none() && database.external_ids.contains_key("ovn-remote") {
            let message = "the central's address is not known yet; until then this node keeps the settings of an earlier installation";
            return untouched(false, "WaitingForCentral", message.to_owned());
        }
    }
    record.note_applied(uid, &wanted);
    if record.keeps_gateway_flag {
        wanted.insert(Setting::Gateway, Some(String::new()));
    }
    wanted.extend(named);
    let change = plan_change(&wanted, spec, database);
    let said = if change.is_empty() {
        judge_applied(inputs, database, &wanted, &record, &of_others)
    } else if let Some(fault) = &inputs.fault {
        (false, "ApplyFailed", fault.clone())
    } else {
        (false, "Applying", format!("being written: {change}"))
    };
    (change, Some(record), said)
}

/// Builds the condition `Applied` when nothing is left to write.
fn judge_applied(
    inputs: &Inputs,
    database: &LocalDatabase,
    wanted: &Wanted,
    record: &Record,
    of_others: &[String],
) -> Said {
    let overrides = find_overrides(wanted, database);
    if !overrides.is_empty() {
        let message = format!(
            "ovn-controller prefers these keys of Open_vSwitch.external_ids to ours: {}; remove them with `ovs-vsctl remove open_vswitch . external_ids KEY`",
            overrides.join(", ")
        );
        return (false, "Overridden", message);
    }
    let spec = &inputs.object.spec;
    let mismatches = find_wrong_datapaths(spec, database);
    if !mismatches.is_empty() {
        let message = format!(
            "{}; a change tears the bridge down, so it is left to a person",
            mismatches.join("; ")
        );
        return (false, "BridgeMismatch", message);
    }
    if !of_others.is_empty() && spec.role != Role::None {
        let what =
            "somebody else set this on the node before, and it stays; everything else is applied";
        return (
            false,
            node::SETTINGS_DIFFER,
            say_differences(what, of_others, spec),
        );
    }
    if spec.ovn_remote.is_none() {
        let message = "the central's address is not known yet; ovn-remote stays as it is, everything else is applied";
        return (false, "WaitingForCentral", message.to_owned());
    }
    match inputs.repairs {
        0 if record.keeps_gateway_flag => {
            let message = "the local database holds the settings; enable-chassis-as-gw was there before, and stays until this node has had the gateway label once";
            (true, "GatewayFlagKept", message.to_owned())
        }
        0 => (
            true,
            "Applied",
            "the local database holds the settings".to_owned(),
        ),
        times => {
            let what = inputs.repaired.join(", ");
            let times = count(times as usize, "time");
            (
                true,
                "DriftRepaired",
                format!("changed on the node and set back {times}, last: {what}"),
            )
        }
    }
}

fn say_differences(what: &str, differences: &[String], spec: &OVNChassisNodeSpec) -> String {
    format!(
        "{what}: {}. Put the values to keep into the OVNChassis, or allow the change: kubectl annotate node {} {OVERWRITE_ANNOTATION}=true",
        differences.join("; "),
        spec.node_name
    )
}

/// Why the database is away.
fn say_away(inputs: &Inputs) -> Said {
    if let Some(foreign) = &inputs.probes.foreign {
        let message = format!(
            "{foreign} runs on this host, and nothing there was changed; to move this node over, end that Open vSwitch first"
        );
        return (false, "ForeignOpenVSwitch", message);
    }
    if let Some(blocker) = &inputs.probes.ovsdb_blocker {
        return (false, "DatabaseNotFound", blocker.clone());
    }
    (
        false,
        "DatabaseAway",
        format!(
            "ovsdb-server does not answer: {}",
            inputs.away.as_deref().unwrap_or_default()
        ),
    )
}

fn judge_ovs(inputs: &Inputs, record: Option<&Record>) -> Said {
    let Some(database) = inputs.database() else {
        return say_away(inputs);
    };
    let probes = &inputs.probes;
    if let Some(foreign) = &probes.foreign {
        let message = format!(
            "{foreign} was started on this host beside ours, and each breaks the other's bridges: end it, then delete this node's ovs pod"
        );
        return (false, "ForeignOpenVSwitch", message);
    }
    let version = match &probes.vswitchd {
        Ok(version) => version,
        Err(fault) => {
            return (
                false,
                "NotAnswering",
                format!("ovs-vswitchd does not answer: {fault}"),
            );
        }
    };
    if database.flow_restore_wait {
        let message = "other_config:flow-restore-wait is set: ovs-vswitchd forwards what the kernel knows and learns nothing new";
        return (false, node::FLOW_RESTORE_WAIT, message.to_owned());
    }
    let runs = |status, reason, more: String| {
        (status, reason, format!("Open vSwitch {version} runs{more}"))
    };
    if !probes.tunnels_on_their_way.is_empty() {
        let tunnels = some_of(&probes.tunnels_on_their_way);
        let more = format!(
            "; tunnels that forwarded before its restart and have no BFD session yet: {tunnels}"
        );
        return runs(false, "TunnelsOnTheirWay", more);
    }
    if inputs.vswitchd_restart == Some(Phase::Overdue) {
        let more = "; other_config:flow-restore-wait was taken away before ovn-controller's flows were in, and they still are not: see ControllerReady, and the logs of this pod";
        return runs(false, node::FLOW_RESTORE_OVERDUE, more.to_owned());
    }
    if !database.broken.is_empty() {
        let describe = |broken: &BrokenInterface| {
            format!("{} on {}: {}", broken.name, broken.bridge, broken.error)
        };
        let broken: Vec<String> = database.broken.iter().map(describe).collect();
        return runs(
            false,
            "InterfaceError",
            format!(", but cannot set up {}", some_of(&broken)),
        );
    }
    if let Some(record) = record
        && let Some(message) = record.say_lost(&inputs.object.spec)
    {
        let lacks_port = record
            .lost
            .keys()
            .any(|thing| thing.starts_with("port ") || thing.starts_with("bridge "));
        return runs(!lacks_port, "DatabaseReplaced", format!("; {message}"));
    }
    match &probes.schemas {
        Some([database, image]) if database != image => runs(
            true,
            "SchemaDiffers",
            format!("; the database has schema {database}, this image brings {image}"),
        ),
        _ => runs(true, "Running", String::new()),
    }
}

fn judge_controller(inputs: &Inputs) -> Said {
    if inputs.is_takeover_pending() {
        return say_away(inputs);
    }
    if let Some(blocker) = &inputs.probes.controller_blocker {
        return (false, "ForeignOVNController", blocker.clone());
    }
    match &inputs.probes.ovn_controller {
        Ok(status) if status == "connected" => match inputs.controller_restart {
            // The condition is False as soon as the old daemon stops, because the controller may make a ready node a gateway.
            Some(Phase::Stopping | Phase::Held) => {
                let message =
                    "ovn-controller is being restarted; its flows are on their way into br-int";
                (false, "FlowsOnTheirWay", message.to_owned())
            }
            Some(Phase::Overdue) => {
                let message = "ovn-controller is connected to the Southbound database; its flows are not in br-int since its last start: see the logs of its pod (with ovn-match-northd-version it waits for a northd of its own version)";
                (false, "FlowsOverdue", message.to_owned())
            }
            None => (
                true,
                "Connected",
                "ovn-controller is connected to the Southbound database".to_owned(),
            ),
        },
        Ok(status) => {
            let message = format!("ovn-controller says about the Southbound database: {status}");
            (false, "NotConnected", message)
        }
        Err(fault) => (
            false,
            "NotAnswering",
            format!("ovn-controller does not answer: {fault}"),
        ),
    }
}

fn ovn_versions(inputs: &Inputs) -> OvnVersions<'_> {
    let spec = &inputs.object.spec;
    let external_ids = inputs
        .seen
        .as_ref()
        .map_or(&spec.external_ids, |database| &database.external_ids);
    OvnVersions {
        image: inputs.probes.image_ovn_version.as_deref(),
        running: inputs.probes.ovn_version.as_deref(),
        northd: spec.northd_version.as_deref(),
        is_waiting: inputs.is_takeover_pending() || inputs.probes.controller_blocker.is_some(),
        is_pinned: is_pinned(external_ids),
    }
}

fn judge_checks(problems: &[String]) -> Said {
    match problems {
        [] => (
            true,
            "NothingFound",
            "no common mistake was found on this node".to_owned(),
        ),
        problems => (false, "ProblemsFound", problems.join("; ")),
    }
}

fn observed_settings(database: &LocalDatabase, system_id_file: Option<&str>) -> ObservedSettings {
    let get = |key: &str| database.external_ids.get(key).cloned();
    // `ovn-controller` prefers the key for this chassis.
    let preferred = get("system-id")
        .and_then(|id| get(&format!("{CMS_OPTIONS}-{id}")))
        .or_else(|| get(CMS_OPTIONS));
    ObservedSettings {
        system_id: get("system-id")
            .filter(|id| !id.is_empty())
            .or_else(|| system_id_file.map(str::to_owned)),
        gateway: preferred.is_some_and(|options| Setting::Gateway.find_among(&options).is_some()),
        hostname: get("hostname"),
        ovn_remote: get("ovn-remote"),
        encap_type: get("ovn-encap-type"),
        encap_ip: get("ovn-encap-ip"),
        bridge_mappings: get("ovn-bridge-mappings"),
        cms_options: get(CMS_OPTIONS),
    }
}

#[cfg(test)]
mod tests;
