//! Hosts shared with another Open vSwitch installation, and recovery from database loss.

use std::process::Command;

use serde_json::json;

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
fn reports_cni_started_later() {
    let fixture = Fixture::applied("agent-late-cni");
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
    let mut fixture = Fixture::new("agent-other-cni");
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

    fixture.patch_spec(json!({"systemID": "id-a", "gateway": true}));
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

    fixture.patch_spec(json!({"gateway": false}));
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
    let mut fixture = Fixture::applied("agent-rejoin");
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
    let mut fixture = Fixture::applied("agent-db-loss");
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

fn add_port(fixture: &Fixture, name: &str, external_ids: &[&str]) {
    let columns: Vec<String> = external_ids
        .iter()
        .map(|id| format!("external_ids:{id}"))
        .collect();
    fixture.vsctl(&format!(
        "--may-exist add-br br-int -- add-port br-int {name} -- set interface {name} {}",
        columns.join(" ")
    ));
}

#[test]
fn counts_only_virtual_machines() {
    let fixture = Fixture::applied("agent-workloads");
    fixture.wait_workloads(0);

    add_port(
        &fixture,
        "tap-a",
        &["iface-id=a", "attached-mac=\"fa:16:3e:00:00:01\""],
    );
    add_port(
        &fixture,
        "tap-b",
        &[
            "iface-id=b",
            "vm-uuid=vm-b",
            "attached-mac=\"fa:16:3e:00:00:02\"",
        ],
    );
    add_port(
        &fixture,
        "tap-b2",
        &["iface-id=b2", "vm-uuid=vm-b", "attached-mac=x"],
    );
    add_port(
        &fixture,
        "o-hm0",
        &["iface-id=health-manager", "attached-mac=x"],
    );
    fixture
        .world
        .node(NODE)
        .vsctl(&["set", "interface", "o-hm0", "type=internal"]);
    add_port(&fixture, "ovnmeta", &["iface-id=ovnmeta-1"]);
    add_port(&fixture, "eth1", &["note=mine"]);

    fixture.wait_workloads(2);
    let status = fixture.chassis_node()["status"].take();
    assert_eq!(status["workloadPorts"], json!(["tap-a", "tap-b", "tap-b2"]));
    assert_eq!(status["internalPorts"], json!(["o-hm0"]));
}
