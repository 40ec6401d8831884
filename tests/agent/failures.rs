//! Outages of the local database, the daemons and the API server.

use std::time::Duration;

use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::poll_until;
use test_support::sidecar::system_id;
use test_support::world::DEFAULT_TIMEOUT;

#[test]
fn reconnects_to_local_database() {
    let mut fixture = Fixture::applied("agent-db-restart");
    fixture.wait_condition("OVSReady", "False/NotRunning");
    let before = fixture.chassis_node();
    fixture.restart_database();
    fixture.assert_status_unchanged(&before);

    fixture.world.node_mut(NODE).database.kill();
    let condition = fixture.wait_condition("OVSReady", "False/DatabaseUnreachable");
    assert!(condition.contains("db.sock"), "{condition}");
    assert_eq!(
        fixture.chassis_node()["status"]["observed"]["systemID"],
        system_id(NODE)
    );

    fixture.patch_spec(json!({"gatewayFlag": true}));
    fixture.world.node_mut(NODE).database.respawn();
    fixture.wait_applied();
    assert_eq!(
        fixture.external_ids()["ovn-cms-options"],
        "enable-chassis-as-gw"
    );
}

#[test]
fn reports_southbound_outage() {
    let mut fixture = Fixture::applied("agent-sb-outage");
    fixture.wait_condition("ControllerReady", "False/NotRunning");
    let world = &mut fixture.world;
    world
        .nodes
        .get_mut(NODE)
        .unwrap()
        .start_ovn_controller(&world.central);
    fixture.wait_condition("ControllerReady", "True/Connected");
    poll_until("the OVN version", DEFAULT_TIMEOUT, || {
        let versions = fixture.chassis_node()["status"]["versions"].clone();
        if versions["ovn"].is_string() {
            Ok(())
        } else {
            Err(versions.to_string())
        }
    });
    fixture
        .world
        .central
        .southbound
        .set_proxy_mode(test_support::proxy::ProxyMode::Cut);
    fixture.wait_condition("ControllerReady", "False/NotConnected");
    assert!(
        fixture.condition("Applied").starts_with("Applied=True"),
        "{}",
        fixture.condition("Applied")
    );
    fixture
        .world
        .central
        .southbound
        .set_proxy_mode(test_support::proxy::ProxyMode::Open);
    fixture.wait_condition("ControllerReady", "True/Connected");
}

#[test]
fn ignores_next_boot_restore_wait() {
    let fixture = Fixture::applied("agent-next-boot");
    let node = fixture.world.node(NODE);
    let _vswitchd = node.start_vswitchd();
    fixture.wait_condition("OVSReady", "True/Running");
    let flag = "other_config:flow-restore-wait=true";
    let marker = "external_ids:ovn-managed-flow-restore-wait=true";
    node.vsctl(&["--no-wait", "set", "open_vswitch", ".", flag]);
    fixture.wait_condition("OVSReady", "False/FlowRestoreWait");
    node.vsctl(&["--no-wait", "set", "open_vswitch", ".", marker]);
    fixture.wait_condition("OVSReady", "True/Running");
}

#[test]
fn reports_version_of_the_running_daemon() {
    let fixture = Fixture::applied("agent-version");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();

    // As in a pod, nothing writes ovs_version, so the version comes from the daemon.
    let version = fixture.world.node(NODE).vsctl(&["--version"]);
    let version = version
        .lines()
        .next()
        .and_then(|line| line.split_whitespace().next_back())
        .unwrap();
    let condition = fixture.wait_condition("OVSReady", "True/Running");
    assert!(
        condition.contains(&format!("Open vSwitch {version} is running")),
        "{condition}"
    );
    poll_until("the version in the status", DEFAULT_TIMEOUT, || {
        let versions = fixture.chassis_node()["status"]["versions"].clone();
        if versions["ovs"] == version {
            Ok(())
        } else {
            Err(versions.to_string())
        }
    });
}

#[test]
fn exits_cleanly_on_sigterm() {
    let mut fixture = Fixture::applied("agent-term");
    let agent = fixture.world.node_mut(NODE).agent.as_mut().unwrap();
    let status = agent.terminate(Duration::from_secs(10));
    assert!(status.success(), "{status}");
}
