//! The gateway probe, against a router that is a network namespace of the real kernel.

use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::network::{Device, Namespace, ip};
use test_support::world::DEFAULT_TIMEOUT;
use test_support::{poll_until, poll_until_true};

/// Makes the node a gateway that probes `address`.
fn configure(fixture: &Fixture, uplink: &str, address: &str) {
    fixture.map_network("Gateway");
    fixture.vsctl(&format!("add-port br-ex {uplink}"));
    ip(&format!("link set {uplink} up"));

    let probe = json!({"address": address});
    let mapping = json!({"physicalNetwork": "ext", "bridge": "br-ex", "probe": probe});
    fixture.patch_spec(json!({"bridgeMappings": [mapping]}));
}

#[track_caller]
fn wait_for_state(fixture: &Fixture, state: &str) {
    poll_until(state, DEFAULT_TIMEOUT, || {
        let status = fixture.chassis_node()["status"].take();
        anyhow::ensure!(status["probes"][0]["state"] == state, "{status}");
        Ok(())
    });
}

#[test]
fn arp_leaves_no_trace() {
    let _uplink = Device::veth("oct-arp");
    let router = Namespace::behind("oct-arp");
    router.ip("address add 192.0.2.1/24 dev eth0");
    let fixture = Fixture::applied("agent-arp");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();

    configure(&fixture, "oct-arp", "192.0.2.1");
    wait_for_state(&fixture, "Answered");
    assert_eq!(router.ip("-4 neighbor show nud all").trim(), "");

    router.ip("address del 192.0.2.1/24 dev eth0");
    wait_for_state(&fixture, "Unanswered");
    let problem = "physical network ext: 192.0.2.1 does not answer the probe";
    poll_until_true("the warning", DEFAULT_TIMEOUT, || {
        fixture.condition("ChecksPassed").contains(problem)
    });
    // Only the controller can tell whose fault that is.
    fixture.wait_condition("UplinksReady", "True");

    // Another router takes over.
    router.ip("link set eth0 address 02:00:00:00:00:02");
    router.ip("address add 192.0.2.1/24 dev eth0");
    wait_for_state(&fixture, "Answered");

    fixture.patch_spec(json!({"role": "Chassis"}));
    poll_until_true("the probe to stop", DEFAULT_TIMEOUT, || {
        fixture.chassis_node()["status"]["probes"].is_null()
    });
}

#[test]
fn solicitations_let_a_router_start() {
    let _uplink = Device::veth("oct-ndp");
    let router = Namespace::behind("oct-ndp");
    let fixture = Fixture::applied("agent-ndp");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    configure(&fixture, "oct-ndp", "2001:db8::ab:cdef");
    wait_for_state(&fixture, "Unanswered");

    // The router checks for a duplicate while it is being probed.
    router.ip("address add 2001:db8::ab:cdef/64 dev eth0");
    wait_for_state(&fixture, "Answered");
}
