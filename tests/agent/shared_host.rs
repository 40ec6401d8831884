//! Hosts that are not ours alone, and what is left after a power failure.
use std::process::Command;

use serde_json::json;

use crate::fixture::{NODE, Stage};
use test_support::daemon::{Daemon, Program, run};
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::until;
use test_support::world::SOON;

/// The `ovsdb-server` of another CNI on the usual socket, and its pid file.
fn start_cni(stage: &Stage) -> (Daemon, String) {
    let node = stage.world.node(NODE);
    let database = node.folder.join("cni.db");
    let schema = "/usr/share/openvswitch/vswitch.ovsschema";
    run(
        Command::new("ovsdb-tool")
            .arg("create")
            .arg(&database)
            .arg(schema),
        SOON,
    )
    .unwrap();
    let pid_file = node.ovs_rundir.join("cni.pid").display().to_string();
    let foreign = Program::new("cni", "ovsdb-server", &node.folder)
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
fn ovn_controller_in_the_ovs_run_directory_is_probed() {
    let mut stage = Stage::applied("agent-shared-rundir");
    let world = &mut stage.world;
    let node = world.nodes.get_mut(NODE).unwrap();
    let _vswitchd = node.start_vswitchd();
    node.ovn_rundir = node.ovs_rundir.clone();
    node.start_ovn_controller(&world.central);

    stage.wait_condition("ControllerReady", "True");
    assert!(stage.object()["status"]["versions"]["ovn"].is_string());
}

#[test]
fn field33_another_cni_that_comes_later_is_named_and_not_written_to() {
    let stage = Stage::applied("agent-field33-later");
    let _vswitchd = stage.world.node(NODE).start_vswitchd();
    stage.wait_condition("OVSReady", "True");
    let (foreign, pid_file) = start_cni(&stage);
    let shown = stage.wait_condition("OVSReady", "False/ForeignOpenVSwitch");
    assert!(
        shown.contains(&pid_file) && shown.contains(&foreign.pid().unwrap().to_string()),
        "{shown}"
    );
    stage.specify(json!({"encapType": "vxlan"}));
    stage.wait_applied();
    assert!(stage.external_ids().is_empty(), "the other database");
}

#[test]
fn field33_the_database_of_another_cni_is_never_written() {
    let mut stage = Stage::new("agent-field33");
    stage.world.node_mut(NODE).database.kill();
    let (foreign, pid_file) = start_cni(&stage);
    until("the other CNI's database", SOON, || {
        stage.world.node(NODE).try_vsctl(&["init"])
    });
    stage.set(&[
        "system-id=cni-1",
        "ovn-remote=\"tcp:192.0.2.50:6642\"",
        "ovn-bridge-mappings=\"p:br-p\"",
    ]);
    let before = stage.world.node(NODE).vsctl(&["list", "open_vswitch", "."]);
    stage.specify(json!({"systemID": "id-a", "gateway": true}));
    stage.world.start_agent(NODE);
    for condition in ["Applied", "OVSReady", "ControllerReady"] {
        let shown = stage.wait_condition(condition, "False/ForeignOpenVSwitch");
        assert!(
            shown.contains(&pid_file) && shown.contains(&foreign.pid().unwrap().to_string()),
            "{shown}"
        );
    }
    let ours = &mut stage.world.node_mut(NODE).database;
    ours.start_again();
    until("our ovsdb-server waits", SOON, || {
        let log = ours.log();
        if log.contains("is waiting") {
            Ok(())
        } else {
            Err(log)
        }
    });
    stage.specify(json!({"gateway": false}));
    stage.wait_condition("Applied", "False/ForeignOpenVSwitch");
    assert_eq!(
        stage.world.node(NODE).vsctl(&["list", "open_vswitch", "."]),
        before
    );
    assert_eq!(
        stage.object()["status"]["observed"],
        serde_json::Value::Null
    );

    // The node is moved over: the other one ends, ours begins.
    drop(foreign);
    stage.wait_applied();
    assert_eq!(stage.external_ids()["system-id"], "id-a");
}

#[test]
fn field58_a_host_that_others_used_since_it_left_keeps_their_settings() {
    let mut stage = Stage::applied("agent-field58-back");
    stage.world.node_mut(NODE).agent.as_mut().unwrap().kill();
    stage
        .world
        .kube
        .delete(OVN_CHASSIS_NODE, &stage.world.namespace, NODE);
    stage.set(&[
        "ovn-encap-ip=10.20.0.12",
        "ovn-bridge-mappings=\"physnet9:br-nine\"",
    ]);
    let before = stage.external_ids();
    stage.specify(json!({"systemID": "id-a"}));
    stage
        .world
        .node_mut(NODE)
        .agent
        .as_mut()
        .unwrap()
        .start_again();
    let shown = stage.wait_condition("Applied", "False/SettingsDiffer");
    assert!(
        shown.contains("10.20.0.12") && shown.contains("physnet9:br-nine"),
        "{shown}"
    );
    assert_eq!(stage.external_ids(), before);
}

#[test]
fn field49_a_lost_database_is_told_with_what_only_it_knew() {
    let mut stage = Stage::applied("agent-field49");
    let mapping = json!([{"physicalNetwork": "ext", "bridge": "br-ex"}]);
    stage.specify(json!({"bridgeMappings": mapping}));
    stage.wait_applied();
    let _vswitchd = stage.world.node(NODE).start_vswitchd();
    stage.world.node(NODE).vsctl(&["add-port", "br-ex", "eth1"]);
    stage.set(&["ovn-monitor-all=true"]);
    stage.wait_condition("OVSReady", "True/Running");
    let record = stage.world.node(NODE).run_dir.join("ovn-chassis.json");
    until("the port to be remembered", SOON, || {
        let text = std::fs::read_to_string(&record).unwrap_or_default();
        if text.contains("eth1") && text.contains("ovn-monitor-all") {
            Ok(())
        } else {
            Err(text)
        }
    });

    let node = stage.world.node_mut(NODE);
    node.database.kill();
    std::fs::write(node.folder.join("conf.db"), "").unwrap();
    node.database.start_again();
    let shown = stage.wait_condition("OVSReady", "False/DatabaseReplaced");
    assert!(
        shown.contains("port eth1 (on br-ex)") && shown.contains("external_ids:ovn-monitor-all"),
        "{shown}"
    );
    stage.wait_applied();
    assert_eq!(stage.external_ids()["system-id"], "id-a");

    stage.world.node(NODE).vsctl(&["add-port", "br-ex", "eth1"]);
    stage.wait_condition("OVSReady", "True/DatabaseReplaced");
    stage.set(&["ovn-monitor-all=true"]);
    stage.specify(json!({"encapType": "vxlan"}));
    stage.wait_condition("OVSReady", "True/Running");
}

#[test]
fn field49_changes_that_a_database_lost_are_told_until_a_person_forgets_them() {
    let mut stage = Stage::applied("agent-field49-older");
    let _vswitchd = stage.world.node(NODE).start_vswitchd();
    stage.wait_condition("OVSReady", "True/Running");
    let node = stage.world.node(NODE);
    let record = node.run_dir.join("ovn-chassis.json");
    let older = std::fs::read(node.folder.join("conf.db")).unwrap();
    // With a person's `ovs-vsctl`, which waits for ovs-vswitchd.
    let socket = format!("--db=unix:{}", node.ovs_rundir.join("db.sock").display());
    let bond = [
        "add-br",
        "br-p",
        "--",
        "add-bond",
        "br-p",
        "bond0",
        "eth1",
        "eth2",
        "tag=7",
        "lacp=active",
    ];
    run(
        Command::new("ovs-vsctl")
            .args([&socket, "--timeout=10"])
            .args(bond),
        SOON,
    )
    .unwrap();
    until("the port to be remembered", SOON, || {
        let text = std::fs::read_to_string(&record).unwrap_or_default();
        if text.contains("bond0") {
            Ok(())
        } else {
            Err(text)
        }
    });

    let node = stage.world.node_mut(NODE);
    node.database.kill();
    std::fs::write(node.folder.join("conf.db"), older).unwrap();
    node.database.start_again();
    let shown = stage.wait_condition("OVSReady", "False/DatabaseReplaced");
    for part in [
        "bridge br-p",
        "port bond0 (on br-p, interfaces eth1 eth2, tag 7, lacp active)",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    std::fs::remove_file(record).unwrap();
    stage.wait_condition("OVSReady", "True/Running");
}

#[test]
fn field55_a_tunnel_that_cannot_be_set_up_is_named_with_its_error() {
    let stage = Stage::applied("agent-field55");
    let _vswitchd = stage.world.node(NODE).start_vswitchd();
    stage.wait_condition("OVSReady", "True/Running");
    // A workload's device is the workload's matter.
    let workload = [
        "--",
        "set",
        "interface",
        "tap1",
        "type=geneve",
        "external_ids:iface-id=vm",
    ];
    let bridge = [
        "--may-exist",
        "add-br",
        "br-int",
        "--",
        "add-port",
        "br-int",
        "tap1",
    ];
    stage
        .world
        .node(NODE)
        .vsctl(&[&bridge[..], &workload].concat());
    let tunnel = ["--", "set", "interface", "ovn-b-0", "type=geneve"];
    stage.world.node(NODE).vsctl(
        &[
            &[
                "--may-exist",
                "add-br",
                "br-int",
                "--",
                "add-port",
                "br-int",
                "ovn-b-0",
            ],
            &tunnel[..],
        ]
        .concat(),
    );
    let shown = stage.wait_condition("OVSReady", "False/InterfaceError");
    assert!(
        shown.contains("ovn-b-0 on br-int: ")
            && shown.contains("remote_ip")
            && !shown.contains("tap1"),
        "{shown}"
    );
    stage
        .world
        .node(NODE)
        .vsctl(&["set", "interface", "ovn-b-0", "options:remote_ip=192.0.2.7"]);
    stage.wait_condition("OVSReady", "True/Running");
}

#[test]
fn virtual_machines_are_counted_and_other_ports_are_not() {
    let stage = Stage::applied("agent-workloads");
    until("the first count", SOON, || {
        let found = stage.object()["status"]["workloads"].clone();
        if found == 0 {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
    let with = |name: &str, ids: &[&str]| {
        let ids = ids.iter().map(|id| format!("external_ids:{id}"));
        let words = [
            "--may-exist",
            "add-br",
            "br-int",
            "--",
            "add-port",
            "br-int",
            name,
            "--",
            "set",
            "interface",
            name,
        ];
        let words: Vec<String> = words
            .iter()
            .map(|word| (*word).to_owned())
            .chain(ids)
            .collect();
        stage
            .world
            .node(NODE)
            .vsctl(&words.iter().map(String::as_str).collect::<Vec<_>>());
    };
    with(
        "tap-a",
        &["iface-id=a", "attached-mac=\"fa:16:3e:00:00:01\""],
    );
    with(
        "tap-b",
        &[
            "iface-id=b",
            "vm-uuid=vm-b",
            "attached-mac=\"fa:16:3e:00:00:02\"",
        ],
    );
    with("tap-b2", &["iface-id=b2", "vm-uuid=vm-b", "attached-mac=x"]);
    with("o-hm0", &["iface-id=health-manager", "attached-mac=x"]);
    stage
        .world
        .node(NODE)
        .vsctl(&["set", "interface", "o-hm0", "type=internal"]);
    with("ovnmeta", &["iface-id=ovnmeta-1"]);
    with("eth1", &["note=mine"]);
    until("two virtual machines", SOON, || {
        let found = stage.object()["status"]["workloads"].clone();
        if found == 2 {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
    let status = stage.object()["status"].take();
    assert_eq!(status["workloadPorts"], json!(["tap-a", "tap-b", "tap-b2"]));
    assert_eq!(status["internalPorts"], json!(["o-hm0"]));
}
