mod revert;

use std::ops::{Deref, DerefMut};
use std::time::Instant;

use ovn_chassis_api::{BridgeMapping, OVNChassisNodeSpec, OVNChassisNodeStatus, Role};
use rstest::rstest;

use super::State;
use crate::agent::apply::setting::DesiredSettings;
use crate::agent::decide::tests::{applied, assert_condition, database, pairs};
use crate::agent::decide::{Decision, Inputs};
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::host::tests::address;
use crate::agent::observe::links::{Interface, InterfaceKind, Link, Links, Port};
use crate::agent::observe::snapshot::DatabaseError;
use crate::operator::agent::settings::desired::desired_settings;
use crate::operator::agent::settings::record::Record;

pub fn desired(spec: &OVNChassisNodeSpec) -> DesiredSettings {
    desired_settings(spec, "id-a", "192.0.2.9".into()).unwrap()
}

/// Everything that a decision of the operator's agent depends on.
pub struct Case {
    inputs: Inputs,
    pub state: State,
}

impl Deref for Case {
    type Target = Inputs;

    fn deref(&self) -> &Inputs {
        &self.inputs
    }
}

impl DerefMut for Case {
    fn deref_mut(&mut self) -> &mut Inputs {
        &mut self.inputs
    }
}

pub fn decide(case: &Case) -> Decision {
    case.state.decide(case).0
}

impl Case {
    /// A healthy node whose database the agent already manages.
    fn with_database(database: LocalDatabase) -> Self {
        let record = Record {
            database: "1".into(),
            ..Record::default()
        };
        let state = State {
            host_ip: "192.0.2.9".into(),
            record: Some(record),
            ..State::default()
        };
        let inputs = Inputs::with_database(database);
        Self { inputs, state }
    }

    pub fn applied() -> Self {
        Self::with_database(applied())
    }

    pub fn commit(&mut self, decision: &Decision) {
        self.inputs.commit(decision);
    }

    fn new_record(&self) -> Option<Record> {
        self.state.decide(self).1
    }

    /// The names of the keys that would be written.
    pub fn writes(&self) -> Vec<String> {
        decide(self).change.names()
    }

    fn status(&self) -> OVNChassisNodeStatus {
        decide(self).report.status
    }

    /// Hash and generation of the settings that are reported as applied.
    fn applied_revision(&self) -> Option<(String, i64)> {
        let status = self.status();
        status.applied_hash.zip(status.observed_generation)
    }

    #[track_caller]
    pub fn assert_condition(&self, type_: &str, state: &str, fragment: &str) {
        assert_condition(&decide(self), type_, state, fragment);
    }
}

#[test]
fn writes_nothing_without_a_system_id() {
    let mut case = Case::with_database(LocalDatabase::default());
    case.spec_mut().system_id = None;
    case.assert_condition("Applied", "False/WaitingForSystemID", "");
    assert!(case.writes().is_empty());
}

#[rstest]
#[case::not_found(
    Role::Gateway,
    "ext=eth9",
    "False/UplinkMissing",
    "eth9 of ext does not"
)]
#[case::not_needed(Role::Chassis, "ext=eth9", "True/NoUplinksNeeded", "")]
#[case::refused(
    Role::Chassis,
    "ext=br-ex",
    "False/UplinkRefused",
    "br-ex of ext is refused"
)]
#[case::invalid(Role::Chassis, "ext", "False/InvalidAnnotation", "")]
fn bad_declaration_fails_no_network(
    #[case] role: Role,
    #[case] annotation: &str,
    #[case] state: &str,
    #[case] fragment: &str,
) {
    let mut case = Case::with_database(database(&[("ovn-bridge-mappings", "ext:br-ex")]));
    let spec = case.spec_mut();
    spec.role = role;
    spec.uplink_overrides = Some(annotation.into());
    spec.settings.bridge_mappings = vec![BridgeMapping {
        physical_network: "ext".into(),
        bridge: "br-ex".into(),
        interface: Some("eth1".into()),
        probe: None,
    }];
    case.state.uplinks.devices.insert("eth9".into(), None);

    let interface = Interface {
        name: "eth1".into(),
        kind: InterfaceKind::Physical,
        link: Link::Up,
    };
    let mut links = Links::default();
    links.bridges.entry("br-ex".into()).or_default().ports = vec![Port {
        name: "eth1".into(),
        interfaces: vec![interface],
    }];
    case.snapshot.links = Some(links);
    case.update_health(Instant::now());

    case.assert_condition("UplinksReady", state, fragment);
    assert!(case.status().failed_networks.is_empty());
}

#[test]
fn override_blocks_applied() {
    let mut case = Case::applied();
    case.set("ovn-cms-options-id-a", "enable-chassis-as-gw");
    assert!(
        case.status().observed.unwrap().has_gateway_flag(),
        "a drain waits until it is gone"
    );
    assert!(case.writes().is_empty());
    assert_eq!(case.applied_revision(), None);
    case.assert_condition(
        "Applied",
        "False/Overridden",
        "ovn-cms-options-id-a=enable-chassis-as-gw",
    );
}

#[test]
fn reports_drift_until_spec_changes() {
    let mut case = Case::applied();
    case.commit(&decide(&case));
    case.set("ovn-remote", "tcp:198.51.100.1:6642");
    let decision = decide(&case);
    assert_eq!(decision.change.names(), vec!["ovn-remote".to_owned()]);
    assert!(decision.is_repair);
    case.commit(&decision);
    case.snapshot.last_database = Some(applied());
    case.assert_condition(
        "Applied",
        "True/DriftRepaired",
        "drift repaired 1 time, last: ovn-remote",
    );
    case.spec_mut().config_hash = "h2".into();
    case.commit(&decide(&case));
    case.assert_condition("Applied", "True/Applied", "");
}

#[test]
fn new_node_address_is_not_drift() {
    let mut case = Case::applied();
    case.spec_mut().settings.encap_cidrs = vec!["192.0.2.0/24".into()];
    case.snapshot.probes.addresses = vec![address("192.0.2.9")];
    case.commit(&decide(&case));
    case.snapshot.probes.addresses = vec![address("192.0.2.10")];
    assert_eq!(case.writes(), vec!["ovn-encap-ip".to_owned()]);
    assert!(!decide(&case).is_repair);
    case.set("ovn-encap-ip", "198.51.100.1");
    assert!(decide(&case).is_repair);
}

#[test]
fn unresolved_remote_is_no_difference() {
    let mut case = Case::applied();
    case.state.record = None;
    case.spec_mut().ovn_remote_members = case.spec_mut().settings.ovn_remote.take();
    case.spec_mut().settings.ovn_remote =
        Some("ssl:sb-0.sb.ovn.svc:6642,ssl:sb-1.sb.ovn:6642".into());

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
        case.assert_condition("Applied", "False/SettingsDiffer", other);
    }
}

#[test]
fn keeps_remote_without_central() {
    let mut case = Case::applied();
    case.spec_mut().settings.ovn_remote = None;
    case.spec_mut().gateway_flag.set(true);
    assert_eq!(case.writes(), ["ovn-cms-options"]);
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    case.assert_condition("Applied", "False/WaitingForCentral", "");
    assert!(case.writes().is_empty());
    assert_eq!(case.applied_revision(), None);
}

#[test]
fn unmanaged_node_leaves_untouched() {
    let mut foreign = Case::applied();
    foreign.snapshot.database_error = Some(DatabaseError::NotConnected("db.sock".into()));
    foreign.state.installation.foreign =
        Some("another ovsdb-server (process 7, /run/openvswitch/cni.pid)".into());
    let mut differs = Case::with_database(database(&[
        ("ovn-encap-ip", "10.20.0.12"),
        ("ovn-cms-options", "enable-chassis-as-gw"),
    ]));
    differs.state.record = None;
    for mut case in [foreign, differs] {
        assert_eq!(case.applied_revision(), None);
        case.spec_mut().role = Role::None;
        assert!(case.writes().is_empty());
        assert_eq!(case.new_record(), None);
        assert_eq!(case.applied_revision(), Some(("h1".into(), 7)));
    }
}

#[test]
fn drains_without_tunnel_network() {
    let mut case = Case::applied();
    case.spec_mut().settings.encap_cidrs = vec!["10.20.0.0/24".into()];
    case.assert_condition("Applied", "False/InvalidSettings", "");
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    for role in [Role::Chassis, Role::None] {
        case.spec_mut().role = role;
        assert_eq!(case.writes(), ["ovn-cms-options"]);
    }
}

#[test]
fn rejoin_keeps_foreign_settings() {
    let mut case = Case::applied();
    case.state.record = case.new_record();
    case.spec_mut().settings.remote_probe_interval_ms = 5000;
    // `ovs-ctl` does this when the host boots.
    case.set("hostname", "node-a.example");
    case.snapshot.chassis_node.metadata.uid = Some("uid-2".into());
    assert_eq!(
        case.writes(),
        ["hostname", "ovn-remote-probe-interval"],
        "no other installation used the host"
    );

    case.set("ovn-encap-ip", "10.20.0.12");
    assert!(case.writes().is_empty());
    assert_eq!(case.new_record(), None);
    case.assert_condition("Applied", "False/SettingsDiffer", "10.20.0.12");
    case.snapshot.chassis_node.metadata.uid = Some("uid-1".into());
    assert!(
        case.writes().contains(&"ovn-encap-ip".to_owned()),
        "drift on a node that never left"
    );
}

#[test]
fn conflict_blocks_only_its_key() {
    let mut case = Case::applied();
    case.database_mut()
        .other_config
        .insert("hw-offload".into(), "false".into());
    case.spec_mut().settings.other_config = pairs(&[("hw-offload", "true")]);
    case.spec_mut().settings.external_ids = pairs(&[("ovn-monitor-all", "true")]);
    assert_eq!(case.writes(), ["ovn-monitor-all"]);
    case.set("ovn-monitor-all", "true");
    let fragment = "applied: other_config:hw-offload is false, would become true. Put the values \
        to keep into the OVNChassis, or allow the change: kubectl annotate node node-a";
    case.assert_condition("Applied", "False/SettingsDiffer", fragment);

    case.spec_mut().overwrite_settings = true;
    assert_eq!(case.writes(), ["hw-offload"]);
    // The agent now owns the key, even without the annotation, and removes it with the spec entry.
    case.state.record = case.new_record();
    case.spec_mut().overwrite_settings = false;
    assert_eq!(case.writes(), ["hw-offload"]);
    case.spec_mut().settings.other_config.clear();
    assert_eq!(
        decide(&case).change.other_config,
        [("hw-offload".to_owned(), None)].into()
    );
}

fn written_threads(case: &Case) -> Option<String> {
    decide(case)
        .change
        .other_config
        .remove("n-revalidator-threads")?
}

#[test]
fn defaults_to_two_revalidators() {
    let mut case = Case::applied();
    case.database_mut().other_config.clear();
    assert_eq!(written_threads(&case).as_deref(), Some("2"));
    case.database_mut().other_config = pairs(&[("n-revalidator-threads", "6")]);
    assert!(case.writes().is_empty());
    case.assert_condition("Applied", "True/Applied", "");
    case.spec_mut().settings.revalidator_threads = Some(4);
    case.assert_condition("Applied", "False/SettingsDiffer", "");
    case.spec_mut().overwrite_settings = true;
    assert_eq!(written_threads(&case).as_deref(), Some("4"));
}

#[test]
fn conflict_blocks_migration() {
    let mut case = Case::with_database(database(&[("ovn-monitor-all", "false")]));
    case.state.record = None;
    case.spec_mut().settings.external_ids = pairs(&[("ovn-monitor-all", "true")]);
    assert!(case.writes().is_empty());
    assert_eq!(case.new_record(), None);
    case.assert_condition(
        "Applied",
        "False/SettingsDiffer",
        "external_ids:ovn-monitor-all is false, would become true",
    );
}

/// A chassis of another installation that the agent sees for the first time.
fn migrated(hostname: &str) -> Case {
    let mut case = Case::applied();
    case.state.record = None;
    case.set("hostname", hostname);
    case
}

fn written(case: &Case, key: &str) -> Option<String> {
    decide(case).change.external_ids.remove(key).flatten()
}

#[test]
fn inherited_hostname_survives_database_loss() {
    let mut case = migrated("old.example");
    case.assert_condition("Applied", "True/Applied", "");
    case.state.record = case.new_record();

    case.snapshot.last_database = Some(database(&[]));
    case.database_mut().id = "2".into();
    assert_eq!(written(&case, "hostname").unwrap(), "old.example");

    case.spec_mut().system_id = Some("id-of-a-clone".into());
    assert_eq!(written(&case, "hostname").unwrap(), "node-a");
}

#[test]
fn migration_keeps_implicit_hostname() {
    let mut case = migrated("");
    case.state.kernel_hostname = Some("kernel.example".into());
    assert_eq!(written(&case, "hostname").unwrap(), "kernel.example");
}

#[test]
fn renaming_during_migration_needs_consent() {
    let mut case = migrated("old.example");
    case.spec_mut().hostname_override = Some("new.example".into());
    case.assert_condition("Applied", "False/SettingsDiffer", "hostname is old.example");
    case.spec_mut().overwrite_settings = true;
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
    let mut case = Case::applied();
    case.spec_mut().hostname_override = Some("a,b".into());
    case.assert_condition("Applied", "False/InvalidSettings", "c5c3.io/hostname");
    case.set("ovn-cms-options", "enable-chassis-as-gw");
    assert_eq!(case.writes(), ["ovn-cms-options"]);
}

#[test]
fn foreign_cms_option_needs_consent() {
    let mut case = Case::applied();
    case.set("ovn-cms-options", "rack=1,rack-unit=7");
    case.spec_mut().settings.cms_options = vec!["rack=2".into()];
    case.assert_condition("Applied", "False/SettingsDiffer", "would become rack=2");
    case.spec_mut().overwrite_settings = true;
    assert_eq!(
        written(&case, "ovn-cms-options").unwrap(),
        "rack-unit=7,rack=2"
    );
}
