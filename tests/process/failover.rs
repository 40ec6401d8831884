//! Gateway ports leave a node that loses an uplink, and never move to an unhealthy one.

use std::process::Command;

use rstest::rstest;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::daemon::run;
use test_support::kube_api::{NODE, OVN_CENTRAL};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true, timers};

use crate::chassis_ownership::{delete_chassis, wait_for_chassis_deletion};
use crate::cli::{assert_command, assert_exit, spawn_in_namespace};
use crate::cordon::{PARK_ANNOTATION, annotate, wait_for_ports, wait_for_reason};
use crate::gateways::{
    bind_port, connect_to_physnet1, has_gateway_flag, patch_spec, wait_for_message,
};
use crate::make_before_break::{priorities, wait_lowered, wait_restored};

pub fn condition(type_: &str, reason: &str, failure: Option<&str>) -> Value {
    json!({
        "type": type_,
        "status": if failure.is_some() { "False" } else { "True" },
        "reason": reason,
        "message": failure.unwrap_or_default(),
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

/// Reports on behalf of the node's agent. `failed` holds physical networks, or `tunnels`.
pub fn report(world: &World, node: &str, failed: &[&str]) {
    let (tunnels, networks): (Vec<&str>, Vec<&str>) =
        failed.iter().partition(|name| **name == "tunnels");
    let uplinks = match networks.first() {
        Some(_) => condition("UplinksReady", "UplinkDown", Some("no carrier")),
        None => condition("UplinksReady", "UplinksUp", None),
    };
    let conditions = [
        condition("OVSReady", "Test", None),
        condition("ControllerReady", "Test", None),
        uplinks,
        condition(
            "TunnelsReady",
            "Test",
            tunnels.first().map(|_| "BFD is down"),
        ),
    ];
    let status = json!({"conditions": conditions, "failedNetworks": networks});
    world.report_idle(node);
    world.merge_node_status(node, status);
}

/// Creates healthy gateways with two physical networks and stopped agents. The first hosts the port
/// `lr0-p0` on `physnet1`. Their priorities are 9, 6 and 3.
pub fn gateways<const N: usize>(test: &str, nodes: [&str; N]) -> (World, [String; N]) {
    let mut world = World::new(test, Topology::default().without_northd());
    // These tests take several steps during a hold-down.
    world.use_default_timer(timers::UNPARK_DELAY);
    world.create_chassis(json!({}));
    world.start_controller(&[], &[]);
    for node in nodes {
        world.add_node(node, true, true);
        let mappings = ("ovn-bridge-mappings", "physnet1:br-1,physnet2:br-2");
        world.node(node).set_external_ids(&[mappings]);
        world.start_agent(node);
    }
    for node in nodes {
        world.wait_gateway(node);
        world.stop_agent(node);
        report(&world, node, &[]);
    }

    let ids = nodes.map(|node| world.recorded_system_id(node));
    let mappings = "other_config:ovn-bridge-mappings=\"physnet1:br-1,physnet2:br-2\"";
    let candidates: Vec<_> = ids.iter().map(String::as_str).zip([9, 6, 3]).collect();
    world
        .central
        .seed_chassis(&ids.each_ref().map(String::as_str));
    for id in &ids {
        world.central.sbctl(&["set", "chassis", id, mappings]);
    }
    world.seed_gateway_ports("lr0", 1, &candidates);
    connect_to_physnet1(&world);
    bind_port(&world, "lr0-p0", &ids[0]);
    (world, ids)
}

#[track_caller]
fn wait_for_priorities(world: &World, ids: &[&str], expected: &[i64]) {
    poll_until("the priorities", DEFAULT_TIMEOUT, || {
        let actual: Vec<_> = ids.iter().flat_map(|id| priorities(world, id)).collect();
        if actual == expected {
            Ok(())
        } else {
            Err(format!("{actual:?}"))
        }
    });
}

#[test]
fn uplink_loss_fails_over_and_back() {
    let (world, [a, b]) = gateways("failover", ["over-a", "over-b"]);

    report(&world, "over-a", &["physnet1"]);
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    wait_for_reason(&world, "over-a", "Parked", "GatewayFailed");
    let cause = "over-a: no carrier";
    world.wait_condition_message("UplinksReady", "False", "NodesUnhealthy", &[cause]);
    assert_command(
        &world,
        "status",
        1,
        &["node/over-a: UplinkDown: no carrier"],
    );
    assert_command(&world, "unpark over-a", 1, &["no carrier"]);

    // The agent reports a repair only after some seconds.
    annotate(&world, "over-a", PARK_ANNOTATION, Some("true"));
    let unpark = spawn_in_namespace(&world, "unpark over-a");
    poll_until_true("unpark to start waiting", DEFAULT_TIMEOUT, || {
        let node = world.kube.get(NODE, "", "over-a").unwrap();
        node["metadata"]["annotations"][PARK_ANNOTATION].is_null()
    });
    wait_for_reason(&world, "over-a", "Parked", "GatewayFailed");
    report(&world, "over-a", &[]);
    wait_for_message(&world, "over-a", &["has stayed healthy for 15s"]);
    assert_eq!(priorities(&world, &a), [0]);
    wait_restored(&world, &a, &[9]);
    wait_for_message(&world, "over-a", &["hold-down is over"]);
    bind_port(&world, "lr0-p0", &a);
    assert_exit(unpark, 0, &["node/over-a unparked"]);
    assert_eq!(
        world.chassis_node("over-a").unwrap()["spec"]["gatewayFlag"],
        true
    );
}

/// Nothing would move the ports away again.
#[rstest]
#[case::healthy(&[], 9)]
#[case::dead_uplink(&["physnet1"], 0)]
#[case::dead_uplink_that_no_port_uses(&["physnet2"], 9)]
fn deleted_chassis_returns_ports_only_to_a_working_gateway(
    #[case] failed: &[&str],
    #[case] priority: i64,
) {
    let (world, [a, b]) = gateways("orphaned", ["orphaned-a", "orphaned-b"]);
    let park = spawn_in_namespace(&world, "park orphaned-a");
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    assert_exit(park, 0, &[]);
    report(&world, "orphaned-a", failed);
    world.wait_condition_message("MaintenanceReady", "True", "MaintenanceDeferred", &[]);
    world.wait_reconciled();

    delete_chassis(&world);
    wait_for_chassis_deletion(&world);

    assert_eq!(priorities(&world, &a), [priority]);
    for node in ["orphaned-a", "orphaned-b"] {
        assert!(world.owner_label(node).is_some(), "the daemons select it");
    }
}

/// Neutron gives an SR-IOV port gateways without regard to their bridge mappings.
#[test]
fn port_on_a_network_that_no_gateway_maps_blocks_no_drain() {
    let (world, [a, b]) = gateways("sriov", ["sriov-a", "sriov-b"]);
    let mappings = "other_config:ovn-bridge-mappings=physnet1\\:br-1";
    world.central.sbctl(&["set", "chassis", &b, mappings]);
    let network = ["lsp-set-options", "wire", "network_name=sriov1"];
    world.central.nbctl(&network);
    world.wait_reconciled();

    world.label("sriov-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &a);
}

#[test]
fn new_leader_fails_over_during_central_upgrade() {
    let (mut world, [a, _]) = gateways("upgrading", ["upgrading-a", "upgrading-b"]);
    let namespace = &world.namespace;
    let name = &world.central_name;
    let spec = json!({"spec": {"image": {"repository": "registry.example/ovn", "tag": "new"}}});
    world.kube.merge(OVN_CENTRAL, namespace, name, spec);
    let status = json!({
        "installedImage": "registry.example/ovn:old",
        "conditions": [condition("Ready", "Upgrading", Some("a member is restarting"))],
    });
    world
        .kube
        .merge_status(OVN_CENTRAL, namespace, name, status);
    world.wait_condition("CentralReady", "False", "CentralUpgrading");

    world.restart_controller();
    report(&world, "upgrading-a", &["physnet1"]);
    wait_lowered(&world, &a);
}

#[test]
fn carrier_loss_moves_ports() {
    let (mut world, [a, _]) = gateways("carrier", ["carrier-a", "carrier-b"]);
    let node = world.node_mut("carrier-a");
    for (bridge, port) in [("br-1", "eth1"), ("br-2", "eth2")] {
        let command = format!(
            "add-br {bridge} -- add-port {bridge} {port} -- set interface {port} type=dummy"
        );
        node.vsctl(&command.split(' ').collect::<Vec<_>>());
    }
    let _vswitchd = node.start_vswitchd();
    node.agent.as_mut().unwrap().respawn();
    let control = node.ovs_rundir.join("ovs-vswitchd.ctl");
    poll_until("the uplinks to be reported", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node("carrier-a").unwrap()["status"].to_string();
        if status.contains("uplinks are up") {
            Ok(())
        } else {
            Err(status)
        }
    });
    assert_eq!(priorities(&world, &a), [9]);

    let mut appctl = Command::new("ovs-appctl");
    appctl.arg("-t").arg(control);
    appctl.args(["netdev-dummy/set-admin-state", "eth1", "down"]);
    run(&mut appctl, DEFAULT_TIMEOUT).unwrap();
    wait_lowered(&world, &a);
    wait_for_message(&world, "carrier-a", &["physnet1: eth1"]);
    assert!(has_gateway_flag(&world, "carrier-a"));
}

/// Connects the inside of the router to `physnet2`, and reports that network as used on `gateway`.
fn add_vlan_tenant_network(world: &World, gateway: &str) {
    let commands = [
        "lrp-add lr0 lr0-inside 0a:00:00:00:00:99 192.168.99.1/24",
        "ls-add tenant",
        "lsp-add tenant tenant-lr0",
        "lsp-set-type tenant-lr0 router",
        "lsp-set-options tenant-lr0 router-port=lr0-inside",
        "lsp-add tenant tenant-wire",
        "lsp-set-type tenant-wire localnet",
        "lsp-set-options tenant-wire network_name=physnet2",
    ];
    let transaction = commands.join(" -- ");
    world.central.nbctl(&Vec::from_iter(transaction.split(' ')));
    world.merge_node_status(gateway, json!({"usedNetworks": ["physnet2"]}));
}

#[test]
fn failed_network_counts_once_a_router_uses_it() {
    let (world, [a, b]) = gateways("unused", ["unused-a", "unused-b"]);

    report(&world, "unused-b", &["physnet2"]);
    world.wait_condition_message("UplinksReady", "False", "NodesUnhealthy", &["unused-b"]);
    let park = spawn_in_namespace(&world, "park unused-a");
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    assert_exit(park, 0, &["node/unused-a parked"]);
    assert_eq!(
        world.chassis_node("unused-b").unwrap()["status"]["lifecycle"]["holdDown"],
        Value::Null
    );

    add_vlan_tenant_network(&world, "unused-b");
    wait_for_reason(&world, "unused-b", "Parked", "GatewayFailed");
}

#[test]
fn ports_follow_the_working_uplink() {
    let (world, [a, b]) = gateways("switch", ["switch-a", "switch-b"]);
    add_vlan_tenant_network(&world, "switch-b");

    // Even a standby gives way. When both have lost the uplink, the port stays.
    report(&world, "switch-b", &["physnet1"]);
    wait_lowered(&world, &b);
    report(&world, "switch-a", &["physnet1"]);
    wait_for_message(&world, "switch-a", &["lr0-p0", "switch-b: no carrier"]);
    assert_eq!(priorities(&world, &a), [9]);

    // A gateway that is parked for another network takes the port.
    report(&world, "switch-b", &["physnet2"]);
    wait_for_priorities(&world, &[&a, &b], &[0, 1]);
    bind_port(&world, "lr0-p0", &b);

    // So does one in its hold-down.
    report(&world, "switch-b", &["physnet1"]);
    report(&world, "switch-a", &[]);
    wait_for_priorities(&world, &[&a, &b], &[1, 0]);
    bind_port(&world, "lr0-p0", &a);

    // The original priorities survive all of this.
    patch_spec(&world, json!({"drain": {"onFailure": "Ignore"}}));
    wait_restored(&world, &a, &[9]);
    wait_restored(&world, &b, &[6]);
}

#[test]
fn unhealthy_gateway_is_no_successor() {
    let (world, [a, b, c]) = gateways("successor", ["next-a", "next-b", "next-c"]);

    report(&world, "next-b", &["tunnels"]);
    let ports = json!([{"next": "next-c", "count": 1, "ports": ["lr0-p0"]}]);
    wait_for_ports(&world, "next-a", ports);

    report(&world, "next-c", &["physnet1", "physnet2"]);
    let faults = "next-b: BFD is down, next-c: no carrier";
    let ports = json!([{"message": faults, "count": 1, "ports": ["lr0-p0"]}]);
    wait_for_ports(&world, "next-a", ports);
    assert_command(&world, "ports", 0, &["<none>", faults]);
    assert_command(&world, "drain next-a --dry-run", 0, &[faults]);
    assert_command(&world, "park next-a", 3, &["lr0-p0", faults]);
    assert_eq!(priorities(&world, &a), [9]);

    // The only healthy gateway gets the port. The one without tunnels is parked as well.
    report(&world, "next-c", &[]);
    report(&world, "next-a", &["physnet1"]);
    wait_for_priorities(&world, &[&a, &b, &c], &[0, 0, 3]);
}

/// Reports the state of a probe of `physnet1`.
fn report_probe(world: &World, node: &str, state: &str) {
    let probe = json!({"network": "physnet1", "target": "192.0.2.1", "state": state});
    let status = json!({"probes": [probe], "observedSyncGeneration": null});
    world.merge_node_status(node, status);
}

/// Waits until the node's agent gets a sync request, and returns its generation.
fn wait_for_sync_request(world: &World, node: &str) -> i64 {
    poll_until("a sync request", DEFAULT_TIMEOUT, || {
        let status = world.chassis_node(node).unwrap()["status"].take();
        status["lifecycle"]["syncGeneration"].as_i64().ok_or(status)
    })
}

#[test]
fn failed_probe_moves_ports_only_to_a_gateway_with_answers() {
    let nodes = ["probe-a", "probe-b", "probe-c"];
    let (world, [a, b, c]) = gateways("probe", nodes);
    for node in nodes {
        report_probe(&world, node, "Answered");
    }

    // Both others report answers, but only the last one has had any since.
    report_probe(&world, "probe-a", "Unanswered");
    wait_for_sync_request(&world, "probe-b");
    let status = json!({"observedSyncGeneration": wait_for_sync_request(&world, "probe-c")});
    assert_eq!(priorities(&world, &a), [9]);
    world.merge_node_status("probe-c", status);
    wait_for_priorities(&world, &[&a, &b, &c], &[0, 6, 7]);
    let cause = "probe-a: physical network physnet1: 192.0.2.1 does not answer the probe";
    world.wait_condition_message("UplinksReady", "False", "NodesUnhealthy", &[cause]);

    report_probe(&world, "probe-b", "Unanswered");
    report_probe(&world, "probe-c", "Unanswered");
    let cause = "192.0.2.1 does not answer the probe of any gateway";
    world.wait_condition_message("GatewaysReady", "False", "ProbeUnanswered", &[cause]);
    world.wait_condition_message("UplinksReady", "True", "NodesHealthy", &[]);
    assert_command(&world, "status", 1, &[cause]);
}
