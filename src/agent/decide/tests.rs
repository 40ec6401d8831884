use super::*;
use crate::agent::host::tests::address;
use std::collections::BTreeMap;

/// A chassis with little to apply.
pub fn spec() -> OVNChassisNodeSpec {
    OVNChassisNodeSpec {
        node_name: "node-a".into(),
        system_id: Some("id-a".into()),
        ovn_remote: Some("ssl:192.0.2.1:6642".into()),
        config_hash: "h1".into(),
        ..Default::default()
    }
}

pub fn wanted(spec: &OVNChassisNodeSpec) -> Wanted {
    read_spec(spec, "id-a", "192.0.2.9".into()).unwrap()
}

pub fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

pub fn database(external_ids: &[(&str, &str)]) -> LocalDatabase {
    let (id, ovs_version) = ("1".into(), Some("2.17.0".into()));
    LocalDatabase {
        id,
        external_ids: pairs(external_ids),
        ovs_version,
        ..Default::default()
    }
}

/// A database that holds the settings.
pub fn applied() -> LocalDatabase {
    let external_ids = database(&[
        ("system-id", "id-a"),
        ("hostname", "node-a"),
        ("ovn-remote", "ssl:192.0.2.1:6642"),
        ("ovn-remote-probe-interval", "0"),
        ("ovn-encap-type", "geneve"),
        ("ovn-encap-ip", "192.0.2.9"),
    ]);
    LocalDatabase {
        other_config: pairs(&[("n-revalidator-threads", "2")]),
        ..external_ids
    }
}

/// Each test changes what it is about.
impl Inputs {
    /// The settings in this database are ours already, and the daemons are well.
    fn of(database: LocalDatabase) -> Self {
        let mut inputs = Self {
            seen: Some(database),
            host_ip: "192.0.2.9".into(),
            ..Self::default()
        };
        inputs.record = Some(Record {
            database: "1".into(),
            ..Record::default()
        });
        inputs.object = OVNChassisNode::new("node-a", spec());
        (
            inputs.object.metadata.uid,
            inputs.object.metadata.generation,
        ) = (Some("uid-1".into()), Some(7));
        (inputs.probes.vswitchd, inputs.probes.ovn_controller) =
            (Ok("3.1.0".into()), Ok("connected".into()));
        inputs.probes.ovn_version = Some("23.03.1".into());
        inputs
    }

    fn applied() -> Self {
        Self::of(applied())
    }

    fn spec(&mut self) -> &mut OVNChassisNodeSpec {
        &mut self.object.spec
    }

    fn local(&mut self) -> &mut LocalDatabase {
        self.seen.as_mut().unwrap()
    }

    /// Somebody sets this in the node's database.
    fn set(&mut self, key: &str, value: &str) {
        self.local().external_ids.insert(key.into(), value.into());
    }

    /// The names of what is written now.
    fn writes(&self) -> Vec<String> {
        decide(self).change.names()
    }

    fn reports(&self) -> OVNChassisNodeStatus {
        decide(self).report.status
    }

    /// Hash and generation of the settings that are reported as applied.
    fn reports_applied(&self) -> Option<(String, i64)> {
        self.reports()
            .applied_hash
            .zip(self.reports().observed_generation)
    }

    /// One condition has this status and reason, and these words in its message.
    #[track_caller]
    fn says(&self, type_: &str, state: &str, words: &str) {
        let conditions = decide(self).report.conditions;
        let found = conditions
            .iter()
            .find(|condition| condition.type_ == type_)
            .unwrap();
        let status = if found.status { "True" } else { "False" };
        assert_eq!(format!("{status}/{}", found.reason), state, "{found:?}");
        assert!(found.message.contains(words), "{found:?}");
    }
}

#[test]
fn each_trouble_shows_in_one_condition_with_its_cause() {
    #[track_caller]
    fn shows(type_: &str, state: &str, words: &str, change: fn(&mut Inputs)) {
        let mut case = Inputs::applied();
        change(&mut case);
        case.says(type_, state, words);
        let Decision { change, report, .. } = decide(&case);
        assert!(change.is_empty());
        assert!(
            report
                .conditions
                .iter()
                .all(|other| other.status || other.type_ == type_),
            "{report:?}"
        );
        // Also where other settings were in between: the generation is the one that they belong to.
        assert_eq!(case.reports_applied(), Some(("h1".into(), 7)));
        let versions = report.status.versions.unwrap();
        let of_daemon = case.probes.vswitchd.as_deref().unwrap_or("2.17.0");
        assert_eq!(
            (versions.ovs.as_deref(), versions.ovn.as_deref()),
            (Some(of_daemon), Some("23.03.1"))
        );
    }
    shows("Applied", "True/Applied", "", |_| {});
    shows("ChecksPassed", "True/NothingFound", "", |_| {});
    shows("ChecksPassed", "False/ProblemsFound", "no port", |case| {
        case.problems.said = vec!["no port".into()]
    });
    // The condition names the lost Southbound connection, even if the flows are overdue too.
    shows(
        "ControllerReady",
        "False/NotConnected",
        "database: no",
        |case| {
            (case.probes.ovn_controller, case.controller_restart) =
                (Ok("no".into()), Some(Phase::Overdue));
        },
    );
    // The condition is False from the stop of the old ovn-controller until the new flows are installed.
    shows("ControllerReady", "False/FlowsOnTheirWay", "", |case| {
        case.controller_restart = Some(Phase::Stopping)
    });
    shows("ControllerReady", "False/FlowsOnTheirWay", "", |case| {
        case.controller_restart = Some(Phase::Held)
    });
    shows("ControllerReady", "False/FlowsOverdue", "", |case| {
        case.controller_restart = Some(Phase::Overdue)
    });
    // The version comes from the daemon, not from the database.
    shows(
        "OVSReady",
        "True/Running",
        "Open vSwitch 3.1.0 runs",
        |case| case.vswitchd_restart = Some(Phase::Held),
    );
    shows(
        "OVSReady",
        "False/FlowRestoreOverdue",
        "3.1.0 runs",
        |case| case.vswitchd_restart = Some(Phase::Overdue),
    );
    shows("OVSReady", "False/FlowRestoreWait", "", |case| {
        case.local().flow_restore_wait = true
    });
    shows(
        "OVSReady",
        "False/NotAnswering",
        "answer: no answer",
        |case| case.probes.vswitchd = Err("no answer".into()),
    );
    shows(
        "OVSReady",
        "False/TunnelsOnTheirWay",
        "no BFD session yet: ovn-b-0, ovn-c-0",
        |case| {
            case.probes.tunnels_on_their_way = vec!["ovn-b-0".into(), "ovn-c-0".into()];
        },
    );
    shows(
        "OVSReady",
        "True/SchemaDiffers",
        "the database has schema 8.5.0, this image brings 8.3.1",
        |case| {
            case.probes.schemas = Some(["8.5.0".into(), "8.3.1".into()]);
        },
    );
}

#[test]
fn the_first_report_names_the_id_that_the_node_brings_and_writes_nothing() {
    let mut case = Inputs::of(LocalDatabase::default());
    case.spec().system_id = None;
    assert_eq!(case.reports().observed, Some(ObservedSettings::default()));
    for (in_database, id) in [(None, "from-file"), (Some("from-db"), "from-db")] {
        case.system_id_file = Some("from-file".into());
        case.local()
            .external_ids
            .extend(in_database.map(|id| ("system-id".to_owned(), id.to_owned())));
        assert_eq!(
            case.reports().observed.unwrap().system_id.as_deref(),
            Some(id)
        );
        case.says("Applied", "False/WaitingForSystemID", "");
        assert_eq!((case.writes(), case.reports_applied()), (vec![], None));
    }
}

#[test]
fn field07_a_database_that_went_away_keeps_what_was_seen_and_claims_no_new_generation() {
    let mut case = Inputs::applied();
    case.remember(&decide(&case));
    case.object.metadata.generation = Some(8);
    case.away = Some("connection refused".into());
    assert_eq!(
        case.reports().observed.unwrap().system_id.as_deref(),
        Some("id-a")
    );
    assert_eq!(
        (case.writes(), case.reports_applied()),
        (vec![], Some(("h1".into(), 7)))
    );
    // One that was never seen is not reported as empty.
    case.seen = None;
    assert_eq!(case.reports().observed, None);
    for type_ in ["Applied", "OVSReady"] {
        case.says(type_, "False/DatabaseAway", "connection refused");
    }
}

#[test]
fn a_change_under_way_claims_nothing() {
    let mut case = Inputs::applied();
    case.remember(&decide(&case));
    (case.spec().gateway, case.spec().config_hash) = (true, "h2".into());
    assert_eq!(
        (case.writes(), decide(&case).is_repair),
        (vec!["ovn-cms-options".to_owned()], false)
    );
    assert_eq!(case.reports_applied(), None);
    case.says("Applied", "False/Applying", "");
    case.fault = Some("`ovs-vsctl …` ended with exit status: 1: no row".into());
    case.says("Applied", "False/ApplyFailed", "no row");
}

#[test]
fn drift_is_a_repair_and_is_told_until_the_settings_change() {
    let mut case = Inputs::applied();
    case.remember(&decide(&case));
    case.set("ovn-remote", "tcp:198.51.100.1:6642");
    let decision = decide(&case);
    assert_eq!(
        (decision.change.names(), decision.is_repair),
        (vec!["ovn-remote".to_owned()], true)
    );
    case.remember(&decision);
    case.seen = Some(applied());
    case.says(
        "Applied",
        "True/DriftRepaired",
        "changed on the node and set back 1 time, last: ovn-remote",
    );
    case.spec().config_hash = "h2".into();
    case.remember(&decide(&case));
    case.says("Applied", "True/Applied", "");
}

#[test]
fn a_tunnel_address_that_follows_the_nodes_own_is_no_drift() {
    let mut case = Inputs::applied();
    case.spec().encap_cidrs = vec!["192.0.2.0/24".into()];
    case.probes.addresses = vec![address("192.0.2.9")];
    case.remember(&decide(&case));
    case.probes.addresses = vec![address("192.0.2.10")];
    assert_eq!(
        (case.writes(), decide(&case).is_repair),
        (vec!["ovn-encap-ip".to_owned()], false)
    );
    case.set("ovn-encap-ip", "198.51.100.1");
    assert!(decide(&case).is_repair);
}

#[test]
fn an_override_is_reported_and_never_claimed_as_applied() {
    let mut case = Inputs::applied();
    case.set("ovn-cms-options-id-a", "enable-chassis-as-gw");
    assert!(
        case.reports().observed.unwrap().gateway,
        "a drain waits until it is gone"
    );
    assert_eq!((case.writes(), case.reports_applied()), (vec![], None));
    case.says(
        "Applied",
        "False/Overridden",
        "ovn-cms-options-id-a=enable-chassis-as-gw",
    );
}

#[test]
fn unresolved_remote_is_no_difference() {
    let mut case = Inputs::applied();
    case.record = None;
    case.spec().unresolved_remote = Some("ssl:sb-0.sb.ovn.svc:6642,ssl:sb-1.sb.ovn:6642".into());

    case.set(
        "ovn-remote",
        "ssl:sb-1.sb.ovn.svc.cluster.local:6642,ssl:sb-0.sb.ovn.svc:6642",
    );
    assert_eq!(case.writes(), ["ovn-remote"]);

    for other in [
        "ssl:sb-0.sb.other.svc:6642,ssl:sb-1.sb.ovn:6642",
        "ssl:sb-0.sb.ovn.svc:16642,ssl:sb-1.sb.ovn:6642",
        "nonsense",
    ] {
        case.set("ovn-remote", other);
        case.says("Applied", "False/SettingsDiffer", other);
    }
}

#[test]
fn without_a_central_the_rest_is_applied_and_the_remote_stays() {
    let mut case = Inputs::applied();
    (case.spec().ovn_remote, case.spec().gateway) = (None, true);
    assert_eq!(case.writes(), ["ovn-cms-options"]);
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    case.says("Applied", "False/WaitingForCentral", "");
    assert_eq!((case.writes(), case.reports_applied()), (vec![], None));
}

#[test]
fn a_node_that_is_not_ours_yet_leaves_without_a_change() {
    let mut foreign = Inputs::applied();
    foreign.away = Some("connection refused".into());
    foreign.probes.foreign =
        Some("another ovsdb-server (process 7, /run/openvswitch/cni.pid)".into());
    let mut differs = Inputs::of(database(&[
        ("ovn-encap-ip", "10.20.0.12"),
        ("ovn-cms-options", "enable-chassis-as-gw"),
    ]));
    differs.record = None;
    for mut case in [foreign, differs] {
        assert_eq!(case.reports_applied(), None);
        case.spec().role = Role::None;
        assert_eq!((case.writes(), decide(&case).record), (vec![], None));
        assert_eq!(case.reports_applied(), Some(("h1".into(), 7)));
    }
}

#[test]
fn a_node_leaves_or_ends_as_a_gateway_also_when_its_tunnel_network_is_gone() {
    let mut case = Inputs::applied();
    case.spec().encap_cidrs = vec!["10.20.0.0/24".into()];
    case.says("Applied", "False/InvalidSettings", "");
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    for role in [Role::Chassis, Role::None] {
        case.spec().role = role;
        assert_eq!(case.writes(), ["ovn-cms-options"]);
    }
}

#[test]
fn field58_a_host_that_others_used_since_it_left_keeps_their_settings() {
    let mut case = Inputs::applied();
    case.record = decide(&case).record;
    case.spec().remote_probe_interval_ms = 5000;
    // By `ovs-ctl`, when the host boots.
    case.set("hostname", "node-a.example");
    case.object.metadata.uid = Some("uid-2".into());
    assert_eq!(
        case.writes(),
        ["hostname", "ovn-remote-probe-interval"],
        "nobody else used it"
    );

    case.set("ovn-encap-ip", "10.20.0.12");
    assert_eq!((case.writes(), decide(&case).record), (vec![], None));
    case.says("Applied", "False/SettingsDiffer", "10.20.0.12");
    case.object.metadata.uid = Some("uid-1".into());
    assert!(
        case.writes().contains(&"ovn-encap-ip".to_owned()),
        "drift on a node that never left"
    );
}

#[test]
fn a_named_setting_that_somebody_else_set_before_stays_and_holds_nothing_else_up() {
    let mut case = Inputs::applied();
    case.local()
        .other_config
        .insert("hw-offload".into(), "false".into());
    case.spec().other_config = pairs(&[("hw-offload", "true")]);
    case.spec().external_ids = pairs(&[("ovn-monitor-all", "true")]);
    assert_eq!(case.writes(), ["ovn-monitor-all"]);
    case.set("ovn-monitor-all", "true");
    let words = "applied: other_config:hw-offload is false, would become true. Put the values to keep into the OVNChassis, or allow the change: kubectl annotate node node-a";
    case.says("Applied", "False/SettingsDiffer", words);

    case.spec().overwrite_settings = true;
    assert_eq!(case.writes(), ["hw-offload"]);
    // From then on it is ours, with or without the consent, and goes with its key.
    case.record = decide(&case).record;
    case.spec().overwrite_settings = false;
    assert_eq!(case.writes(), ["hw-offload"]);
    case.spec().other_config.clear();
    assert_eq!(
        decide(&case).change.other_config,
        [("hw-offload".to_owned(), None)].into()
    );
}

#[test]
fn revalidators_are_two_unless_the_node_or_the_specification_says_otherwise() {
    let mut case = Inputs::applied();
    let threads = |case: &Inputs| {
        decide(case)
            .change
            .other_config
            .get("n-revalidator-threads")
            .cloned()
            .flatten()
    };
    case.local().other_config.clear();
    assert_eq!(threads(&case).as_deref(), Some("2"));
    case.local().other_config = pairs(&[("n-revalidator-threads", "6")]);
    assert!(case.writes().is_empty());
    case.says("Applied", "True/Applied", "");
    case.spec().revalidator_threads = Some(4);
    case.says("Applied", "False/SettingsDiffer", "");
    case.spec().overwrite_settings = true;
    assert_eq!(threads(&case).as_deref(), Some("4"));
}

#[test]
fn field58_a_named_setting_counts_among_those_of_an_earlier_installation() {
    let mut case = Inputs::of(database(&[("ovn-monitor-all", "false")]));
    case.record = None;
    case.spec().external_ids = pairs(&[("ovn-monitor-all", "true")]);
    assert_eq!((case.writes(), decide(&case).record), (vec![], None));
    case.says(
        "Applied",
        "False/SettingsDiffer",
        "external_ids:ovn-monitor-all is false, would become true",
    );
}

/// A chassis of another installation that the agent sees for the first time.
fn migrated(hostname: &str) -> Inputs {
    let mut case = Inputs::applied();
    case.record = None;
    case.set("hostname", hostname);
    case
}

fn written(case: &Inputs, key: &str) -> Option<String> {
    decide(case).change.external_ids.remove(key).flatten()
}

#[test]
fn inherited_hostname_survives_database_loss() {
    let mut case = migrated("old.example");
    case.says("Applied", "True/Applied", "");
    case.record = decide(&case).record;

    case.seen = Some(database(&[]));
    case.local().id = "2".into();
    assert_eq!(written(&case, "hostname").unwrap(), "old.example");

    case.spec().system_id = Some("id-of-a-clone".into());
    assert_eq!(written(&case, "hostname").unwrap(), "node-a");
}

#[test]
fn migration_keeps_implicit_hostname() {
    let mut case = migrated("");
    case.kernel_hostname = Some("kernel.example".into());
    assert_eq!(written(&case, "hostname").unwrap(), "kernel.example");
}

#[test]
fn renaming_during_migration_needs_consent() {
    let mut case = migrated("old.example");
    case.spec().hostname = Some("new.example".into());
    case.says("Applied", "False/SettingsDiffer", "hostname is old.example");
    case.spec().overwrite_settings = true;
    assert_eq!(written(&case, "hostname").unwrap(), "new.example");
}

#[test]
fn empty_value_does_not_block_migration() {
    let mut case = migrated("node-a");
    case.set("ovn-bridge-mappings", "");
    assert_eq!(case.writes(), ["ovn-bridge-mappings"]);
}

#[test]
fn invalid_hostname_does_not_block_drain() {
    let mut case = Inputs::applied();
    case.spec().hostname = Some("a,b".into());
    case.says("Applied", "False/InvalidSettings", "c5c3.io/hostname");
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    assert_eq!(case.writes(), ["ovn-cms-options"]);
}

#[test]
fn foreign_cms_option_needs_consent() {
    let mut case = Inputs::applied();
    case.set("ovn-cms-options", "rack=1,rack-unit=7");
    case.spec().cms_options = vec!["rack=2".into()];
    case.says("Applied", "False/SettingsDiffer", "would become rack=2");
    case.spec().overwrite_settings = true;
    assert_eq!(
        written(&case, "ovn-cms-options").unwrap(),
        "rack-unit=7,rack=2"
    );
}
