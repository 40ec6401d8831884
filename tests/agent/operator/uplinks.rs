//! Declared uplinks, with real network devices. The agent shares the host's network namespace, so
//! each test has its own device names and addresses.

use serde_json::json;

use super::fixture::{applied_node, empty_node};
use crate::fixture::{Fixture, NODE, lock_host_addresses};
use test_support::network::{Device, ip};
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

fn declare(fixture: &Fixture, bridge: &str, interface: &str) {
    let mapping = json!({"physicalNetwork": "ext", "bridge": bridge, "interface": interface});
    fixture.patch_spec(json!({"bridgeMappings": [mapping]}));
}

#[track_caller]
fn wait_ports(fixture: &Fixture, bridge: &str, expected: &str) {
    poll_until(&format!("{expected} on {bridge}"), DEFAULT_TIMEOUT, || {
        let node = fixture.world.node(NODE);
        let ports = node.try_vsctl(&["list-ports", bridge])?;
        anyhow::ensure!(ports.trim() == expected, ports);
        Ok(())
    });
}

#[test]
fn uplink_follows_spec_and_device() {
    let mut fixture = applied_node("agent-uplink");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    declare(&fixture, "br-typo", "oct-late");
    fixture.wait_applied();
    let late = Device::veth("oct-late");
    wait_ports(&fixture, "br-typo", "oct-late");
    late.wait_up();

    declare(&fixture, "br-ex", "oct-late");
    wait_ports(&fixture, "br-ex", "oct-late");
    assert_eq!(fixture.vsctl("list-br").trim(), "br-ex");

    // An uplink that was set down manually stays down, even after an agent restart.
    ip("link set oct-late down");
    let agent = fixture.world.node_mut(NODE).agent.as_mut().unwrap();
    agent.kill();
    agent.respawn();
    fixture.patch_spec(json!({"encapType": "vxlan"}));
    fixture.wait_applied();
    assert!(!late.is_up());

    drop(late);
    let recreated = Device::veth("oct-late");
    recreated.wait_up();

    let other = Device::veth("oct-other");
    declare(&fixture, "br-ex", "oct-other");
    wait_ports(&fixture, "br-ex", "oct-other");
    other.wait_up();

    fixture.world.node_mut(NODE).wipe_database();
    wait_ports(&fixture, "br-ex", "oct-other");
}

#[test]
fn refuses_interfaces_in_use() {
    let _lock = lock_host_addresses();
    let _devices = ["oct-ok", "oct-addr", "oct-lower", "oct-bgp", "oct-slave"].map(Device::veth);
    let _upper = Device::create(
        "oct-vx",
        "link add name oct-vx type vxlan id 3301 dev oct-lower dstport 4789",
    );
    let _bridge = Device::create("oct-br", "link add name oct-br type bridge");
    ip("address add 198.18.35.1/24 dev oct-addr");
    ip("address add 198.18.36.1/24 dev oct-vx");
    ip("address add 169.254.35.1/24 dev oct-ok");
    ip("link set oct-bgp up");
    ip("route add 2001:db8:35::/64 via fe80::1 dev oct-bgp");
    ip("link set oct-slave master oct-br");

    let fixture = applied_node("agent-refused");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    declare(&fixture, "br-ex", "oct-ok");
    wait_ports(&fixture, "br-ex", "oct-ok");

    for (interface, cause) in [
        ("oct-addr", "198.18.35.1 on oct-addr"),
        ("oct-lower", "198.18.36.1 on oct-vx"),
        ("oct-bgp", "routes through oct-bgp"),
        ("oct-slave", "enslaved to oct-br"),
    ] {
        declare(&fixture, "br-ex", interface);
        fixture.wait_applied();
        let condition = fixture.wait_condition("UplinksReady", "False/UplinkRefused");
        assert!(condition.contains(cause), "{condition}");
        assert_eq!(fixture.vsctl("list-ports br-ex").trim(), "oct-ok");
    }

    ip("link set oct-slave nomaster");
    wait_ports(&fixture, "br-ex", "oct-slave");
}

#[test]
fn tunnel_address_on_provider_bridge() {
    let _lock = lock_host_addresses();
    let _uplink = Device::veth("oct-encap");
    let mut fixture = empty_node("agent-encap-bridge");
    fixture.patch_spec(json!({"systemID": "id-a", "encapCIDRs": ["198.18.37.0/24"]}));
    declare(&fixture, "oct-br-ex", "oct-encap");
    fixture.world.start_agent(NODE);
    wait_ports(&fixture, "oct-br-ex", "oct-encap");

    // The device that the userspace datapath would create.
    let _bridge = Device::create("oct-br-ex", "tuntap add oct-br-ex mode tap");
    ip("address add 198.18.37.1/24 dev oct-br-ex");
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["ovn-encap-ip"], "198.18.37.1");

    fixture.patch_spec(json!({"bridgeMappings": []}));
    fixture.wait_applied();
    assert_eq!(fixture.vsctl("list-ports oct-br-ex").trim(), "oct-encap");
}
