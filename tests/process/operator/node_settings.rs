//! The settings that the agent writes to a node's Open vSwitch database, and those it preserves.

use ovn_chassis_api::OVNChassis;
use ovn_chassis_operator::resources::rbac;
use serde_json::{Map, Value, json};
use test_support::central::Topology;
use test_support::kube_api::{NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, ROLE_BINDING, SERVICE_ACCOUNT};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::cordon::wait_for_reason;
use crate::failover::report;
use crate::local_database::{
    count_writes, is_agent_running, monitor_external_ids, start_ovn_controller,
    wait_for_node_condition,
};

const CMS_OPTIONS: &str = "ovn-cms-options";
const GATEWAY_OPTION: &str = "enable-chassis-as-gw";

/// Settings that other software made before the agent started.
const FOREIGN_SETTINGS: [&str; 5] = [
    "external_ids:neutron-bridge-mappings=a:b",
    "external_ids:ovn-installed-ts=17",
    "external_ids:ovn-match-northd-version=true",
    "external_ids:note=\"two words, and a comma\"",
    "external_ids:ovn-cms-options=\"availability-zones=az1:az2,card-serial-number=0012,\
     enable-chassis-as-extport-host\"",
];

fn start_chassis(test: &str, node: &str) -> World {
    World::ready_with_operator(test, Topology::default().without_northd(), &[node], &[])
}

fn start_gateway(test: &str, node: &str) -> World {
    World::ready_with_operator(test, Topology::default().without_northd(), &[node], &[node])
}

fn patch_spec(world: &World, spec: Value) {
    let patch = json!({"spec": spec});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

fn read_external_ids(world: &World, node: &str) -> Map<String, Value> {
    let output = world.node(node).vsctl(&[
        "--format=json",
        "--columns=external_ids",
        "list",
        "open_vswitch",
    ]);
    let table: Value = serde_json::from_str(output.trim()).unwrap();

    // The only cell is `["map", [[key, value], ...]]`.
    let pairs = table["data"][0][0][1].as_array().unwrap();
    pairs
        .iter()
        .map(|pair| (pair[0].as_str().unwrap().to_owned(), pair[1].clone()))
        .collect()
}

fn has_gateway_option(world: &World, node: &str) -> bool {
    let options = world.node(node).external_id(CMS_OPTIONS);
    options.split(',').any(|option| option == GATEWAY_OPTION)
}

#[track_caller]
fn wait_for_gateway_option(world: &World, node: &str, is_set: bool) {
    poll_until_true(
        &format!("{GATEWAY_OPTION} to be {is_set}"),
        DEFAULT_TIMEOUT,
        || has_gateway_option(world, node) == is_set,
    );
}

/// Waits until `other_config` of the Southbound Chassis row contains all `entries`.
#[track_caller]
fn wait_for_chassis_config(world: &World, id: &str, entries: &[&str]) {
    poll_until(
        &format!("other_config with {entries:?}"),
        DEFAULT_TIMEOUT,
        || {
            let arguments = ["--columns=other_config", "list", "chassis", id];
            let config = world.central.try_sbctl(&arguments)?;
            if entries.iter().all(|entry| config.contains(entry)) {
                Ok(())
            } else {
                anyhow::bail!(config)
            }
        },
    );
}

#[test]
fn foreign_settings_are_preserved() {
    let node = "preserved-a";
    let mut world = World::with_operator("preserved", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, false);
    let arguments = [&["set", "open_vswitch", "."], &FOREIGN_SETTINGS[..]].concat();
    world.node(node).vsctl(&arguments);
    let mut foreign_ids = read_external_ids(&world, node);
    let foreign_options = foreign_ids.remove(CMS_OPTIONS).unwrap();
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world.wait_applied(node);

    for (is_gateway, encap_type, probe_interval) in [
        (true, "vxlan", 5000),
        (false, "vxlan", 6000),
        (true, "geneve", 7000),
        (false, "geneve", 8000),
    ] {
        world.label(node, &[(GATEWAY_LABEL, is_gateway.then_some("true"))]);
        let spec = json!({"encapType": encap_type, "remoteProbeIntervalMs": probe_interval});
        patch_spec(&world, spec);
        world
            .node(node)
            .wait_external_id("ovn-remote-probe-interval", &probe_interval.to_string());
        wait_for_gateway_option(&world, node, is_gateway);

        let ids = read_external_ids(&world, node);
        assert_eq!(ids["ovn-encap-type"], encap_type);
        for (key, value) in &foreign_ids {
            assert_eq!(ids.get(key), Some(value), "{key} in {ids:?}");
        }
        let mut options: Vec<_> = ids[CMS_OPTIONS].as_str().unwrap().split(',').collect();
        options.retain(|option| *option != GATEWAY_OPTION);
        assert_eq!(foreign_options, options.join(","), "{ids:?}");
    }
}

#[test]
fn new_mapping_changes_one_key() {
    const KEY: &str = "ovn-bridge-mappings";
    let name = "mapping-a";
    let world = start_chassis("mapping", name);
    let node = world.node(name);
    let first = json!({"physicalNetwork": "physnet1", "bridge": "br-one"});
    let second = json!({"physicalNetwork": "physnet2", "bridge": "br-two"});
    patch_spec(&world, json!({"bridgeMappings": [first]}));
    node.wait_external_id(KEY, "physnet1:br-one");
    let mut expected = read_external_ids(&world, name);

    patch_spec(&world, json!({"bridgeMappings": [first, second]}));

    let mappings = "physnet1:br-one,physnet2:br-two";
    node.wait_external_id(KEY, mappings);
    expected[KEY] = json!(mappings);
    assert_eq!(read_external_ids(&world, name), expected);
    let bridges = node.vsctl(&["list-br"]);
    for bridge in ["br-one", "br-two"] {
        assert!(bridges.contains(bridge), "{bridges}");
    }
}

#[test]
fn gateway_label_needs_no_restart() {
    let node = "toggle-a";
    let mut world = start_chassis("toggle", node);

    for is_gateway in [true, false, true, false] {
        world.label(node, &[(GATEWAY_LABEL, is_gateway.then_some("true"))]);
        wait_for_gateway_option(&world, node, is_gateway);
    }

    assert!(is_agent_running(&mut world, node));
}

#[test]
fn writes_only_to_repair_drift() {
    let name = "drift-a";
    let world = start_chassis("drift", name);
    let monitor = monitor_external_ids(&world, name);

    // Neither change affects the node's settings.
    let patch = json!({"metadata": {"labels": {"touched": "yes"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    let patch = json!({"metadata": {"labels": {"second-address": "192.0.2.77"}}});
    world.kube.merge(NODE, "", name, patch);
    world.wait_reconciled();
    world.wait_agent_reconciled(name);
    assert_eq!(count_writes(&monitor), 0);

    let node = world.node(name);
    let drift = "external_ids:ovn-encap-type=vxlan";
    node.vsctl(&["set", "open_vswitch", ".", drift]);
    node.wait_external_id("ovn-encap-type", "geneve");
    let fragments = ["DriftRepaired", "ovn-encap-type"];
    wait_for_node_condition(&world, name, "Applied", &fragments);

    poll_until_true("the monitor to report both writes", DEFAULT_TIMEOUT, || {
        count_writes(&monitor) >= 2
    });
    world.wait_reconciled();
    world.wait_agent_reconciled(name);
    assert_eq!(count_writes(&monitor), 2, "the drift and one repair");
}

#[test]
fn agent_works_without_controller() {
    const CONFIG_HASH: &str = "0123456789abcdef";
    let node = "alone-a";
    let mut world = World::with_operator("agent-alone", Topology::default().without_northd());

    // Create the objects that the controller would.
    let chassis: OVNChassis = serde_json::from_value(world.create_chassis(json!({}))).unwrap();
    let account = json!(rbac::agent_service_account(&chassis));
    let binding = json!(rbac::agent_role_binding(&chassis));
    world
        .kube
        .create(SERVICE_ACCOUNT, &world.namespace, account);
    world.kube.create(ROLE_BINDING, &world.namespace, binding);
    world.add_node(node, true, false);
    let remote = world.central.southbound.addresses();
    let chassis_node = json!({
        "metadata": {"name": node},
        "spec": {
            "chassisName": world.chassis,
            "nodeName": node,
            "systemID": "alone-id",
            "gatewayFlag": true,
            "ovnRemote": remote,
            "configHash": CONFIG_HASH,
            "remoteProbeIntervalMs": 7000,
        },
    });
    world
        .kube
        .create(OVN_CHASSIS_NODE, &world.namespace, chassis_node);

    world.start_agent(node);

    poll_until("the agent to report its status", DEFAULT_TIMEOUT, || {
        let chassis_node = world.chassis_node(node).unwrap();
        let status = &chassis_node["status"];
        let is_current = status["observedGeneration"] == chassis_node["metadata"]["generation"];
        if is_current && status["appliedHash"] == CONFIG_HASH {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    let ids = read_external_ids(&world, node);
    assert_eq!(ids["system-id"], "alone-id");
    assert_eq!(ids["ovn-remote"], remote);
    assert_eq!(ids["ovn-remote-probe-interval"], "7000");
    assert_eq!(ids[CMS_OPTIONS], GATEWAY_OPTION);
}

#[test]
fn custom_settings_are_set_and_unset() {
    let node = "custom-a";
    let mut world = World::ready_with_operator("custom", Topology::default(), &[node], &[]);
    let id = world.recorded_system_id(node);
    start_ovn_controller(&mut world, node);

    // A key with a system-id as its suffix applies to that chassis only.
    let mac_mappings = format!("ovn-chassis-mac-mappings-{id}");
    let spec = json!({
        "availabilityZones": ["az-2", "az-1"],
        "ovs": {
            "externalIDs": {"ovn-monitor-all": "true", mac_mappings: "physnet1:aa:bb:cc:dd:ee:ff"},
            "otherConfig": {"max-idle": "5000"},
        },
    });
    patch_spec(&world, spec);
    let configured = [
        r#"ovn-cms-options="availability-zones=az-1:az-2""#,
        r#"ovn-monitor-all="true""#,
        r#"ovn-chassis-mac-mappings="physnet1:aa:bb:cc:dd:ee:ff""#,
    ];
    wait_for_chassis_config(&world, &id, &configured);
    world.wait_applied(node);

    patch_spec(&world, json!({"availabilityZones": null, "ovs": null}));
    let defaults = [
        r#"ovn-cms-options="""#,
        r#"ovn-monitor-all="false""#,
        r#"ovn-chassis-mac-mappings="""#,
    ];
    wait_for_chassis_config(&world, &id, &defaults);
    let other_config = world
        .node(node)
        .vsctl(&["get", "open_vswitch", ".", "other_config"]);
    assert!(!other_config.contains("max-idle"), "{other_config}");
}

#[test]
fn conflict_does_not_block_drain() {
    let name = "conflict-a";
    let world = start_gateway("conflict", name);
    let node = world.node(name);
    node.vsctl(&["set", "open_vswitch", ".", "other_config:max-idle=5000"]);
    let spec = json!({"ovs": {"otherConfig": {"max-idle": "7000"}}});
    patch_spec(&world, spec);
    let fragments = ["SettingsDiffer", "max-idle is 5000"];
    wait_for_node_condition(&world, name, "Applied", &fragments);

    world.label(name, &[(GATEWAY_LABEL, None)]);

    world.wait_evacuated(name);
    let max_idle = node.vsctl(&["get", "open_vswitch", ".", "other_config:max-idle"]);
    assert_eq!(max_idle.trim(), "\"5000\"");
}

#[test]
fn drains_without_tunnel_network() {
    let node = "no-tunnel-a";
    let world = start_gateway("no-tunnel", node);
    assert_eq!(world.node(node).external_id(CMS_OPTIONS), GATEWAY_OPTION);
    patch_spec(&world, json!({"encapCIDRs": ["198.51.100.0/24"]}));
    wait_for_node_condition(&world, node, "Applied", &["InvalidSettings"]);

    world.label(node, &[(GATEWAY_LABEL, None)]);

    world.wait_evacuated(node);
    assert_eq!(world.node(node).external_id(CMS_OPTIONS), "");
}

#[test]
fn gateway_waits_for_declared_uplink() {
    let node = "first-a";
    let mut world = World::with_operator("first", Topology::default().without_northd());
    let mapping = json!({"physicalNetwork": "physnet1", "bridge": "br-1", "interface": "absent0"});
    world.create_chassis(json!({"bridgeMappings": [mapping]}));
    world.add_node(node, true, true);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    wait_for_reason(&world, node, "Active", "WaitingForUplinks");
    assert!(!has_gateway_option(&world, node));

    world.stop_agent(node);
    report(&world, node, &[]);
    wait_for_reason(&world, node, "Active", "SettingsChanged");
    world.node_mut(node).agent.as_mut().unwrap().respawn();
    world.wait_gateway(node);

    // The missing uplink does not block the node's own drain.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
}
