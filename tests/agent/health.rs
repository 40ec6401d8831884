//! The health conditions follow the links, bonds and BFD sessions of a real `ovs-vswitchd`.

use serde_json::{Value, json};

use crate::fixture::{Fixture, NODE};
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

fn set_link(fixture: &Fixture, interface: &str, state: &str) {
    let args = ["netdev-dummy/set-admin-state", interface, state];
    fixture.appctl(&args).unwrap();
}

fn failed_networks(fixture: &Fixture) -> Value {
    fixture.chassis_node()["status"]["failedNetworks"].take()
}

#[test]
fn reports_uplink_of_used_network() {
    let mut fixture = Fixture::applied("agent-uplink");
    fixture.map_network("Chassis");
    fixture.wait_condition("UplinksReady", "True/NotObserved");

    fixture.vsctl("add-port br-ex eth1 -- set interface eth1 type=dummy external_ids:rack=7");
    fixture.vsctl(
        "add-port br-ex span -- set interface span type=dummy -- --id=@p get port span -- \
         --id=@m create mirror name=m select-all=true output-port=@p -- \
         set bridge br-ex mirrors=@m",
    );
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("UplinksReady", "True/NoUplinksNeeded");

    fixture.vsctl(
        "add-port br-ex to-int external_ids:ovn-localnet-port=provnet -- set interface to-int \
         type=patch options:peer=to-ex",
    );
    fixture.wait_condition("UplinksReady", "True/UplinksUp");

    // The link state is lost with ovsdb-server, and must be monitored again afterwards.
    let before = fixture.chassis_node();
    fixture.restart_database();
    fixture.assert_status_unchanged(&before);

    set_link(&fixture, "eth1", "down");
    let condition = fixture.wait_condition("UplinksReady", "False/UplinkDown");
    assert!(condition.contains("ext: eth1 is"), "{condition}");
    assert_eq!(failed_networks(&fixture), json!(["ext"]));

    set_link(&fixture, "eth1", "up");
    fixture.wait_condition("UplinksReady", "True/UplinksUp");
    assert_eq!(failed_networks(&fixture), Value::Null);

    fixture.vsctl("del-port eth1");
    fixture.wait_condition("UplinksReady", "False/UplinkMissing");
    fixture.wait_condition("OVSReady", "True");
}

#[test]
fn reports_lost_lacp_partner_and_bfd_peers() {
    let fixture = Fixture::applied("agent-lacp-bfd");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.map_network("Gateway");

    // Nothing is connected to these interfaces.
    fixture.vsctl(
        "add-bond br-ex bond0 eth1 eth2 lacp=passive -- set interface eth1 type=dummy -- \
         set interface eth2 type=dummy",
    );
    fixture.vsctl("--may-exist add-br br-int");
    for tunnel in ["ovn-b-0", "ovn-c-0"] {
        fixture.vsctl(&format!(
            "add-port br-int {tunnel} -- set interface {tunnel} type=dummy bfd:enable=true"
        ));
    }
    fixture.wait_condition("TunnelsReady", "False/BFDSessionsDown");
    poll_until("the bond to be reported", DEFAULT_TIMEOUT, || {
        let condition = fixture.condition("UplinksReady");
        if condition.contains("eth1 has no LACP partner, eth2 has no LACP partner") {
            Ok(())
        } else {
            Err(condition)
        }
    });

    fixture.vsctl("del-port ovn-c-0 -- set port bond0 other_config:lacp-fallback-ab=true");
    fixture.wait_condition("TunnelsReady", "True/TunnelsUp");
    fixture.wait_condition("UplinksReady", "True/UplinksUp");
}

#[test]
fn gateway_reports_failed_tunnels_and_stays_ready() {
    let fixture = Fixture::applied("agent-peers");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.patch_spec(json!({"role": "Gateway", "gatewayFlag": true}));

    fixture.vsctl("--may-exist add-br br-int");
    for (peer, address) in [("far", "192.0.2.7"), ("odd", "192.0.2.999")] {
        fixture.vsctl(&format!(
            "add-port br-int ovn-{peer}-0 external_ids:ovn-chassis-id={peer}@{address}%192.0.2.1 \
             -- set interface ovn-{peer}-0 type=geneve options:remote_ip={address} bfd:enable=true"
        ));
    }
    // A name that is too long for the CRD must not keep the agent from reporting.
    fixture.vsctl(&format!(
        "add-port br-int ovn-long-0 external_ids:ovn-chassis-id={}@bad -- \
         set interface ovn-long-0 type=geneve options:remote_ip=bad",
        "x".repeat(300)
    ));

    let expected = [
        json!({"systemID": "far"}),
        json!({"systemID": "odd", "error": "ovn-odd-0: bad geneve 'remote_ip'"}),
    ];
    let peers = poll_until("all peers to be listed", DEFAULT_TIMEOUT, || {
        let peers = fixture.chassis_node()["status"]["unreachablePeers"].take();
        let complete = peers.as_array().filter(|peers| peers.len() == 3);
        complete.cloned().ok_or(peers.to_string())
    });
    assert!(
        expected.iter().all(|peer| peers.contains(peer)),
        "{peers:?}"
    );
    fixture.wait_condition("OVSReady", "True/Running");
}

/// The downgrade warning and the end of `flow-restore-wait` depend on its answers.
#[test]
fn probes_shared_run_directory() {
    let mut fixture = Fixture::applied("agent-shared-rundir");
    let world = &mut fixture.world;
    let node = world.nodes.get_mut(NODE).unwrap();
    let _vswitchd = node.start_vswitchd();
    node.ovn_rundir = node.ovs_rundir.clone();
    node.start_ovn_controller(&world.central);

    fixture.wait_condition("ControllerReady", "True");
    assert!(fixture.chassis_node()["status"]["versions"]["ovn"].is_string());
}

#[test]
fn reports_tunnel_error() {
    let fixture = Fixture::applied("agent-tunnel-error");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("OVSReady", "True/Running");

    // Errors of workload interfaces do not affect the node's readiness.
    fixture.vsctl(
        "--may-exist add-br br-int -- add-port br-int tap1 -- set interface tap1 type=geneve \
         external_ids:iface-id=vm",
    );
    fixture.vsctl("add-port br-int ovn-b-0 -- set interface ovn-b-0 type=geneve");
    let condition = fixture.wait_condition("OVSReady", "False/InterfaceError");
    assert!(
        condition.contains("ovn-b-0 on br-int: ")
            && condition.contains("remote_ip")
            && !condition.contains("tap1"),
        "{condition}"
    );
    fixture
        .world
        .node(NODE)
        .vsctl(&["set", "interface", "ovn-b-0", "options:remote_ip=192.0.2.7"]);
    fixture.wait_condition("OVSReady", "True/Running");
}
