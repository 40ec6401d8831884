//! Hosts shared with another Open vSwitch installation, and recovery from database loss.

use std::process::Command;

use serde_json::json;

use super::fixture::{applied_node, empty_node};
use crate::fixture::{Fixture, NODE};
use test_support::binaries;
use test_support::daemon::{Daemon, DaemonCommand, run};
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

/// Starts another CNI's `ovsdb-server` on the default socket. Also returns its PID file.
fn start_cni(fixture: &Fixture) -> (Daemon, String) {
    let node = fixture.world.node(NODE);
    let database = node.dir.join("cni.db");
    let schema = &binaries::schema("vswitch");
    run(
        Command::new("ovsdb-tool")
            .arg("create")
            .arg(&database)
            .arg(schema),
        DEFAULT_TIMEOUT,
    )
    .unwrap();
    let pid_file = node.ovs_rundir.join("cni.pid").display().to_string();
    let foreign = DaemonCommand::new("cni", "ovsdb-server", &node.dir)
        .arg(database.display().to_string())
        .arg(format!(
            "--remote=punix:{}",
            node.ovs_rundir.join("db.sock").display()
        ))
        .args([&format!("--pidfile={pid_file}"), "--unixctl=none"])
        .start();
    (foreign, pid_file)
}

#[test]
fn reports_cni_started_later() {
    let fixture = applied_node("agent-late-cni");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("OVSReady", "True");
    let (foreign, pid_file) = start_cni(&fixture);
    let condition = fixture.wait_condition("OVSReady", "False/ForeignOpenVSwitch");
    assert!(
        condition.contains(&pid_file) && condition.contains(&foreign.pid().unwrap().to_string()),
        "{condition}"
    );

    fixture.patch_spec(json!({"encapType": "vxlan"}));
    fixture.wait_applied();
    assert!(fixture.external_ids().is_empty(), "the other database");
}

#[test]
fn never_writes_foreign_database() {
    let mut fixture = empty_node("agent-other-cni");
    fixture.world.node_mut(NODE).database.kill();
    let (foreign, pid_file) = start_cni(&fixture);
    poll_until("the other CNI's database", DEFAULT_TIMEOUT, || {
        fixture.world.node(NODE).try_vsctl(&["init"])
    });

    fixture.set_external_ids(&[
        "system-id=cni-1",
        "ovn-remote=\"tcp:192.0.2.50:6642\"",
        "ovn-bridge-mappings=\"p:br-p\"",
    ]);
    let before = fixture
        .world
        .node(NODE)
        .vsctl(&["list", "open_vswitch", "."]);

    fixture.patch_spec(json!({"systemID": "id-a", "gatewayFlag": true}));
    fixture.world.start_agent(NODE);
    for condition in ["Applied", "OVSReady", "ControllerReady"] {
        let condition = fixture.wait_condition(condition, "False/ForeignOpenVSwitch");
        assert!(
            condition.contains(&pid_file)
                && condition.contains(&foreign.pid().unwrap().to_string()),
            "{condition}"
        );
    }
    let ours = &mut fixture.world.node_mut(NODE).database;
    ours.respawn();
    poll_until("our ovsdb-server waits", DEFAULT_TIMEOUT, || {
        let log = ours.log();
        if log.contains("is waiting") {
            Ok(())
        } else {
            Err(log)
        }
    });

    fixture.patch_spec(json!({"gatewayFlag": false}));
    fixture.wait_condition("Applied", "False/ForeignOpenVSwitch");
    assert_eq!(
        fixture
            .world
            .node(NODE)
            .vsctl(&["list", "open_vswitch", "."]),
        before
    );
    assert_eq!(
        fixture.chassis_node()["status"]["observed"],
        serde_json::Value::Null
    );

    // Migrate the node: once the other server exits, ours starts.
    drop(foreign);
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["system-id"], "id-a");
}

#[test]
fn rejoin_keeps_foreign_settings() {
    let mut fixture = applied_node("agent-rejoin");
    fixture.world.node_mut(NODE).agent.as_mut().unwrap().kill();
    fixture
        .world
        .kube
        .delete(OVN_CHASSIS_NODE, &fixture.world.namespace, NODE);

    fixture.set_external_ids(&[
        "ovn-encap-ip=10.20.0.12",
        "ovn-bridge-mappings=\"physnet9:br-nine\"",
    ]);
    let before = fixture.external_ids();

    fixture.patch_spec(json!({"systemID": "id-a"}));
    fixture
        .world
        .node_mut(NODE)
        .agent
        .as_mut()
        .unwrap()
        .respawn();
    let condition = fixture.wait_condition("Applied", "False/SettingsDiffer");
    assert!(
        condition.contains("10.20.0.12") && condition.contains("physnet9:br-nine"),
        "{condition}"
    );
    assert_eq!(fixture.external_ids(), before);
}

#[test]
fn reports_lost_database() {
    let mut fixture = applied_node("agent-db-loss");
    let mapping = json!([{"physicalNetwork": "ext", "bridge": "br-ex"}]);

    fixture.patch_spec(json!({"bridgeMappings": mapping}));
    fixture.wait_applied();
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.vsctl("add-port br-ex uplink -- set Interface uplink type=dummy");
    fixture.wait_condition("OVSReady", "True/Running");

    let node = fixture.world.node_mut(NODE);
    node.database.kill();
    std::fs::write(node.dir.join("conf.db"), "").unwrap();
    node.database.respawn();
    let condition = fixture.wait_condition("OVSReady", "True/DatabaseReplaced");
    assert!(condition.contains("conf.db.broken-N"), "{condition}");
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["system-id"], "id-a");

    // An uplink that was added by hand is missed as soon as OVN connects the bridge.
    fixture.vsctl(
        "add-port br-ex to-int external_ids:ovn-localnet-port=provnet -- set interface to-int \
         type=patch options:peer=to-ex",
    );
    let condition = fixture.wait_condition("UplinksReady", "False/UplinkMissing");
    assert!(condition.contains("br-ex has no uplink"), "{condition}");

    fixture.patch_spec(json!({"encapType": "vxlan"}));
    fixture.wait_condition("OVSReady", "True/Running");
}
