use std::collections::BTreeMap;

use ovn_chassis_api::SharedSettings;
use ovn_chassis_api::{OVNChassisNode, OVNChassisNodeSpec};

use super::*;
use crate::agent::apply::gateway_flag::plan_gateway_flag;
use crate::agent::observe::snapshot::DatabaseError;
use crate::host::warm_restart::Phase;
use crate::ovs::appctl::AppctlError;

/// A minimal spec.
pub fn spec() -> OVNChassisNodeSpec {
    OVNChassisNodeSpec {
        node_name: "node-a".into(),
        system_id: Some("id-a".into()),
        gateway_flag: false.into(),
        config_hash: "h1".into(),
        settings: SharedSettings {
            ovn_remote: Some("ssl:192.0.2.1:6642".into()),
            ..Default::default()
        },
        ..Default::default()
    }
}

pub fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

pub fn database(external_ids: &[(&str, &str)]) -> LocalDatabase {
    LocalDatabase {
        id: "1".into(),
        external_ids: pairs(external_ids),
        ovs_version: Some("2.17.0".into()),
        ..Default::default()
    }
}

/// A database to which [`spec`] has been applied.
pub fn applied() -> LocalDatabase {
    let base = database(&[
        ("system-id", "id-a"),
        ("hostname", "node-a"),
        ("ovn-remote", "ssl:192.0.2.1:6642"),
        ("ovn-remote-probe-interval", "0"),
        ("ovn-encap-type", "geneve"),
        ("ovn-encap-ip", "192.0.2.9"),
    ]);
    LocalDatabase {
        other_config: pairs(&[("n-revalidator-threads", "2")]),
        ..base
    }
}

pub fn decide_sidecar(inputs: &Inputs) -> Decision {
    decide(inputs, plan_gateway_flag(&inputs.snapshot, &inputs.applied))
}

/// Asserts a condition's `Status/Reason` and a substring of its message.
#[track_caller]
pub fn assert_condition(decision: &Decision, type_: &str, state: &str, fragment: &str) {
    let conditions = &decision.report.conditions;
    let found = conditions
        .iter()
        .find(|condition| condition.type_ == type_)
        .unwrap();
    let status = if found.status { "True" } else { "False" };
    assert_eq!(format!("{status}/{}", found.reason), state, "{found:?}");
    assert!(found.message.contains(fragment), "{found:?}");
}

/// Shorthands for setting up and checking a test case.
impl Inputs {
    /// A healthy node.
    pub fn with_database(database: LocalDatabase) -> Self {
        let mut inputs = Self::default();
        inputs.snapshot.last_database = Some(database);
        inputs.snapshot.chassis_node = OVNChassisNode::new("node-a", spec());
        inputs.snapshot.chassis_node.metadata.uid = Some("uid-1".into());
        inputs.snapshot.chassis_node.metadata.generation = Some(7);
        inputs.snapshot.probes.vswitchd = Ok("3.1.0".into());
        inputs.snapshot.probes.ovn_controller = Ok("connected".into());
        inputs.snapshot.probes.ovn_version = Some("23.03.1".into());
        inputs
    }

    pub fn applied() -> Self {
        Self::with_database(applied())
    }

    pub fn spec_mut(&mut self) -> &mut OVNChassisNodeSpec {
        &mut self.snapshot.chassis_node.spec
    }

    pub fn database_mut(&mut self) -> &mut LocalDatabase {
        self.snapshot.last_database.as_mut().unwrap()
    }

    /// Sets a key of `external_ids`, as another client would.
    pub fn set(&mut self, key: &str, value: &str) {
        self.database_mut()
            .external_ids
            .insert(key.into(), value.into());
    }

    /// The names of the keys that would be written.
    fn writes(&self) -> Vec<String> {
        decide_sidecar(self).change.names()
    }

    fn status(&self) -> OVNChassisNodeStatus {
        decide_sidecar(self).report.status
    }

    /// Hash and generation of the settings that are reported as applied.
    fn applied_revision(&self) -> Option<(String, i64)> {
        self.status()
            .applied_hash
            .zip(self.status().observed_generation)
    }

    #[track_caller]
    fn assert_condition(&self, type_: &str, state: &str, fragment: &str) {
        assert_condition(&decide_sidecar(self), type_, state, fragment);
    }
}

#[test]
fn each_failure_sets_one_condition() {
    #[track_caller]
    fn assert_reports(type_: &str, state: &str, fragment: &str, change: fn(&mut Inputs)) {
        let mut case = Inputs::applied();
        change(&mut case);
        case.assert_condition(type_, state, fragment);
        let Decision { change, report, .. } = decide_sidecar(&case);
        assert!(change.is_empty());
        assert!(
            report
                .conditions
                .iter()
                .all(|other| other.status || other.type_ == type_),
            "{report:?}"
        );
        // The reported generation is the one that the settings belong to.
        assert_eq!(case.applied_revision(), Some(("h1".into(), 7)));
        let versions = report.status.versions.unwrap();
        let ovs_version = case.snapshot.probes.vswitchd.as_deref().unwrap_or("2.17.0");
        assert_eq!(versions.ovs.as_deref(), Some(ovs_version));
        assert_eq!(versions.ovn.as_deref(), Some("23.03.1"));
    }
    assert_reports("Applied", "True/Applied", "", |_| {});
    assert_reports("ChecksPassed", "True/NoProblemsFound", "", |_| {});
    assert_reports("ChecksPassed", "False/ProblemsFound", "no port", |case| {
        case.problems.reported = vec!["no port".into()]
    });
    // The condition names the lost Southbound connection, even if the flows are overdue too.
    assert_reports(
        "ControllerReady",
        "False/NotConnected",
        "database: no",
        |case| {
            case.snapshot.probes.ovn_controller = Ok("no".into());
            case.snapshot.controller_restart = Some(Phase::Overdue);
        },
    );
    // The condition is False from the stop of the old ovn-controller until the new flows are
    // installed.
    assert_reports("ControllerReady", "False/FlowsPending", "", |case| {
        case.snapshot.controller_restart = Some(Phase::Stopping)
    });
    assert_reports("ControllerReady", "False/FlowsPending", "", |case| {
        case.snapshot.controller_restart = Some(Phase::WaitingForFlows)
    });
    assert_reports("ControllerReady", "False/FlowsOverdue", "", |case| {
        case.snapshot.controller_restart = Some(Phase::Overdue)
    });
    // The version comes from the daemon, not from the database.
    assert_reports(
        "OVSReady",
        "True/Running",
        "Open vSwitch 3.1.0 is running",
        |case| case.snapshot.vswitchd_restart = Some(Phase::WaitingForFlows),
    );
    assert_reports(
        "OVSReady",
        "False/FlowRestoreOverdue",
        "3.1.0 is running",
        |case| case.snapshot.vswitchd_restart = Some(Phase::Overdue),
    );
    assert_reports("OVSReady", "False/FlowRestoreWait", "", |case| {
        case.database_mut().flow_restore_wait = true
    });
    assert_reports(
        "OVSReady",
        "False/NotResponding",
        "responding: timed out",
        |case| case.snapshot.probes.vswitchd = Err(AppctlError::NoReply("timed out".into()).into()),
    );
    assert_reports(
        "OVSReady",
        "False/BFDSessionsPending",
        "no BFD session yet",
        |case| {
            case.snapshot.probes.pending_tunnels = vec!["ovn-b-0".into(), "ovn-c-0".into()];
        },
    );
}

#[test]
fn reports_existing_system_id() {
    let mut case = Inputs::with_database(LocalDatabase::default());
    case.spec_mut().system_id = None;
    let nothing = ObservedSettings {
        gateway_flag: Some(false),
        ..ObservedSettings::default()
    };
    assert_eq!(case.status().observed, Some(nothing));
    for (in_database, id) in [(None, "from-file"), (Some("from-db"), "from-db")] {
        case.snapshot.system_id_file = Some("from-file".into());
        case.database_mut()
            .external_ids
            .extend(in_database.map(|id| ("system-id".to_owned(), id.to_owned())));
        assert_eq!(
            case.status().observed.unwrap().system_id.as_deref(),
            Some(id)
        );
        case.assert_condition("Applied", "False/WaitingForSystemID", "");
        assert!(case.writes().is_empty());
        assert_eq!(case.applied_revision(), None);
    }
}

#[test]
fn outage_keeps_last_status() {
    let mut case = Inputs::applied();
    case.commit(&decide_sidecar(&case));
    case.snapshot.chassis_node.metadata.generation = Some(8);
    case.snapshot.database_error = Some(DatabaseError::NotConnected("db.sock".into()));
    assert_eq!(
        case.status().observed.unwrap().system_id.as_deref(),
        Some("id-a")
    );
    assert!(case.writes().is_empty());
    assert_eq!(case.applied_revision(), Some(("h1".into(), 7)));
    // A database that was never reachable is not reported as empty.
    case.snapshot.last_database = None;
    assert_eq!(case.status().observed, None);
    for type_ in ["Applied", "OVSReady"] {
        case.assert_condition(
            type_,
            "False/DatabaseUnreachable",
            "no connection to db.sock",
        );
    }
}

#[test]
fn pending_change_is_not_applied() {
    let mut case = Inputs::applied();
    case.commit(&decide_sidecar(&case));
    case.spec_mut().gateway_flag.set(true);
    case.spec_mut().config_hash = "h2".into();
    assert_eq!(case.writes(), vec!["ovn-cms-options".to_owned()]);
    assert!(!decide_sidecar(&case).is_repair);
    assert_eq!(case.applied_revision(), None);
    case.assert_condition("Applied", "False/Applying", "");
    case.applied.write_error = Some("`ovs-vsctl …` exited with status: 1: no row".into());
    case.assert_condition("Applied", "False/ApplyFailed", "no row");
}

#[test]
fn override_keeps_the_flag_from_taking_effect() {
    let mut case = Inputs::applied();
    case.spec_mut().gateway_flag.set(true);
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    case.set("ovn-cms-options-id-a", "rack=1");
    assert!(
        !case.status().observed.unwrap().has_gateway_flag(),
        "ovn-controller prefers the key of its chassis"
    );
    assert!(case.writes().is_empty());
    assert_eq!(case.applied_revision(), None);
    case.assert_condition("Applied", "False/Overridden", "ovn-cms-options-id-a=rack=1");
}
