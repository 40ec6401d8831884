//! Everything that a revision changes on a node can be reverted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovn_chassis_api::{ProbeStatus, RevisionState, SharedSettings};
use serde_json::{Value, json};

use super::*;
use crate::agent::apply::setting::CMS_OPTIONS;
use crate::agent::decide::tests::spec;
use crate::agent::observe::ports::{BridgePort, PortOrigin};
use crate::operator::agent::uplinks::devices::Device;
use crate::operator::agent::uplinks::devices::tests::link;
use crate::operator::agent::uplinks::plan::watched_devices;
use crate::operator::agent::verification::verifier::UPDATE_INTERVAL;
use crate::ovs::vsctl::DatabaseChange;

/// A value for each field of a revision. All differ from [`first_settings`].
fn changes() -> Value {
    json!({
        "generateChassisMACs": true,
        "encapType": "vxlan",
        "encapCIDRs": ["10.20.0.0/24"],
        "availabilityZones": ["az-2"],
        "cmsOptions": ["rack=2"],
        "gatewayCMSOptions": ["enable-chassis-as-extport-host"],
        "hostnameTemplate": "{nodeName}.example",
        "externalIDs": {"ovn-monitor-all": "true"},
        "otherConfig": {"hw-offload": "true"},
        "revalidatorThreads": 4,
        "ovnRemote": "ssl:192.0.2.2:6642",
        "remoteProbeIntervalMs": 5000,
        "bridgeMappings": [],
    })
}

/// Like [`changes`], for the fields of a bridge mapping.
fn mapping_changes() -> Value {
    json!({
        "physicalNetwork": "other",
        "bridge": "br-other",
        "interface": "eth2",
        "probe": {"address": "203.0.113.1"},
    })
}

fn first_settings() -> Value {
    let mut settings = json!(spec().settings);
    let mapping = json!({"physicalNetwork": "ext", "bridge": "br-ex", "interface": "eth1"});
    settings["bridgeMappings"] = json!([mapping]);
    settings
}

/// Returns one revision for each field, which differs from [`first_settings`] in only that field.
fn revisions() -> Vec<(String, Value)> {
    let mut revisions = Vec::new();
    for (path, changes) in [("", changes()), ("/bridgeMappings/0", mapping_changes())] {
        for (field, value) in changes.as_object().unwrap() {
            let mut settings = first_settings();
            settings.pointer_mut(path).unwrap()[field] = value.clone();
            revisions.push((field.clone(), settings));
        }
    }
    revisions
}

/// A gateway with one workload, to which the decisions of the agent are applied.
struct Node {
    inputs: Case,
    spec: OVNChassisNodeSpec,
    now: Duration,
}

impl Node {
    fn new(database: LocalDatabase) -> Self {
        let mut inputs = Case::with_database(database);
        inputs.state.record = None;
        inputs.snapshot.links = Some(Links::default());
        inputs.snapshot.probes.is_frequent = true;
        inputs.snapshot.probes.addresses = vec![address("192.0.2.9"), address("10.20.0.9")];
        let spec = OVNChassisNodeSpec {
            gateway_flag: true.into(),
            overwrite_settings: true,
            ..spec()
        };

        let mut node = Self {
            inputs,
            spec,
            now: Duration::ZERO,
        };
        node.verify(&first_settings());
        node
    }

    /// Returns everything that the agent has set up.
    fn state(&self) -> (LocalDatabase, Vec<ProbeStatus>) {
        let mut database = self.inputs.snapshot.last_database.clone().unwrap();
        if let Some(options) = database.external_ids.get_mut(CMS_OPTIONS) {
            let mut tokens: Vec<&str> = options.split(',').collect();
            tokens.sort_unstable();
            *options = tokens.join(",");
        }
        (database, self.inputs.status().probes)
    }

    fn verify(&mut self, settings: &Value) {
        self.request(settings);
        assert_eq!(self.run(20, true), RevisionState::Verified);
    }

    /// Starts a revision, and runs until it is written.
    fn request(&mut self, settings: &Value) -> RevisionState {
        self.spec.settings = serde_json::from_value(settings.clone()).unwrap();
        self.run(2, true)
    }

    /// Unless the requested revision `works`, the workload has no binding while it is in effect.
    fn run(&mut self, seconds: u64, works: bool) -> RevisionState {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.observe(works);
            let observed = self.inputs.state.observe(&self.inputs);
            if !self
                .inputs
                .state
                .verifier
                .update(&self.spec, observed, self.now)
            {
                self.execute();
                self.now += UPDATE_INTERVAL;
            }
        }
        self.inputs.state.verifier.status().unwrap().state
    }

    fn observe(&mut self, works: bool) {
        let Case { inputs, state } = &mut self.inputs;
        let settings = state.verifier.settings().unwrap_or(&self.spec.settings);
        let is_bound = works || *settings != self.spec.settings;
        inputs.snapshot.chassis_node.spec = OVNChassisNodeSpec {
            settings: settings.clone(),
            ..self.spec.clone()
        };
        inputs.snapshot.links.as_mut().unwrap().workloads = [("vm".into(), is_bound)].into();

        let links = [(1, link(1, "eth1")), (2, link(2, "eth2"))].into();
        state.uplinks.devices = watched_devices(&inputs.snapshot)
            .into_iter()
            .map(|name| (name.clone(), Device::find(&links, &name)))
            .collect();
    }

    fn execute(&mut self) {
        let (decision, record) = self.inputs.state.decide(&self.inputs);
        self.inputs.state.record = record.or(self.inputs.state.record.take());
        let database = self.inputs.database_mut();
        let DatabaseChange {
            expect: _,
            add,
            external_ids,
            other_config,
            bridges,
            uplinks,
        } = decision.change;

        database.external_ids.extend(add);
        write(&mut database.external_ids, external_ids);
        write(&mut database.other_config, other_config);
        for port in uplinks.remove_ports {
            database.all_ports.remove(&port);
        }
        for bridge in uplinks.remove_bridges {
            database.bridges.remove(&bridge);
            database.created_bridges.remove(&bridge);
        }
        for bridge in bridges.into_keys() {
            database.bridges.insert(bridge.clone(), String::new());
            database.created_bridges.insert(bridge);
        }
        for (name, bridge) in uplinks.add_ports {
            let port = BridgePort {
                bridge,
                origin: PortOrigin::Agent,
                members: Vec::new(),
                may_be_uplink: true,
            };
            database.all_ports.insert(name, port);
        }
    }

    /// Lets a revision fail, and checks that the node is as before. Returns whether the revision
    /// had changed anything.
    fn assert_reverts(&mut self, field: &str, settings: &Value) -> bool {
        let before = self.state();
        let stable = json!(self.spec.settings);
        self.request(settings);
        let has_changed = self.state() != before;

        assert_eq!(self.run(20, false), RevisionState::Failed, "{field}");
        assert_eq!(self.state(), before, "{field}");

        // The controller answers a failure with the previous revision.
        assert_eq!(self.request(&stable), RevisionState::Verified, "{field}");
        assert_eq!(self.state(), before, "{field}");
        has_changed
    }
}

fn write(map: &mut BTreeMap<String, String>, changes: BTreeMap<String, Option<String>>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

/// A migrated chassis, on which another client has set the keys that [`changes`] sets. Some of them
/// already have that value.
fn migrated_database() -> LocalDatabase {
    let mut database = applied();
    let options = "availability-zones=az-1,rack=1,enable-chassis-as-extport-host";
    database.external_ids.extend(pairs(&[
        ("hostname", "old.example"),
        ("ovn-monitor-all", "false"),
        ("ovn-chassis-mac-mappings", "ext:02:00:00:00:00:01"),
        (CMS_OPTIONS, options),
    ]));
    database.other_config = pairs(&[("hw-offload", "true"), ("n-revalidator-threads", "6")]);
    database
}

fn keys(object: &Value) -> BTreeSet<String> {
    object.as_object().unwrap().keys().cloned().collect()
}

#[test]
fn every_field_is_reverted() {
    let fields = keys(&json!(schemars::schema_for!(SharedSettings))["properties"]);
    assert_eq!(fields, keys(&changes()), "a field has no test value");
    let fields = keys(&json!(schemars::schema_for!(BridgeMapping))["properties"]);
    assert_eq!(
        fields,
        keys(&mapping_changes()),
        "a field has no test value"
    );

    for (field, settings) in revisions() {
        let mut node = Node::new(database(&[]));
        let has_changed = node.assert_reverts(&field, &settings);
        assert!(has_changed, "the agent itself must apply {field}");

        node.verify(&settings);
        node.assert_reverts(&field, &first_settings());

        Node::new(migrated_database()).assert_reverts(&field, &settings);
    }
}

#[test]
fn key_of_verified_revision_leaves_with_the_spec() {
    let mut node = Node::new(migrated_database());
    let mut settings = first_settings();
    settings["externalIDs"] = json!({"ovn-monitor-all": "true"});
    node.verify(&settings);

    node.verify(&first_settings());
    assert_eq!(node.state().0.external_id("ovn-monitor-all"), None);
}
