//! Taking over from an installation that keeps `conf.db` in the run directory, and rolling back.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::shared_host::Foreign;
use crate::network::{Network, ip};
use crate::node::{CONTROLLER, Container, Node, OVSDB, wait_until};

fn create_database_if_missing(node: &Node) {
    let database = node.path("ovs/conf.db");
    if !database.exists() {
        let status = Command::new("ovsdb-tool")
            .arg("create")
            .arg(database)
            .status();
        assert!(status.unwrap().success());
    }
}

/// Starts an `ovsdb-server` with the paths that CobaltCore uses.
fn start_predecessor(node: &Node) -> Foreign {
    create_database_if_missing(node);
    let directory = node.path("ovs").display().to_string();
    let arguments = [
        format!("{directory}/conf.db"),
        format!("--remote=punix:{directory}/db.sock"),
        format!("--pidfile={directory}/ovsdb-server.pid"),
        format!("--unixctl={directory}/ovsdb-server.ctl"),
    ];
    let server = Foreign::start(OVSDB, &arguments);
    node.configure("unix:/nonexistent");
    server
}

/// Starts an `ovn-controller` like openstack-helm, which mounts /run/openvswitch as /run/ovn.
fn start_previous_controller(node: &Node) -> Foreign {
    let directory = node.path("ovs").display().to_string();
    let arguments = [
        format!("OVN_RUNDIR={directory}"),
        CONTROLLER.to_owned(),
        format!("unix:{directory}/db.sock"),
        "--pidfile".to_owned(),
    ];
    let predecessor = Foreign::start("env", &arguments);
    let socket = node.path(&format!("ovs/ovn-controller.{}.ctl", predecessor.pid()));
    wait_until("the old ovn-controller runs", || socket.exists());
    predecessor
}

fn start(node: &Node, uid: &str) -> Container {
    let container = node.pod(uid).start(OVSDB);
    node.pod(uid).wait_until_ready(OVSDB);
    container
}

fn stop(node: &Node, uid: &str, mut container: Container) {
    assert_eq!(node.pod(uid).pre_stop(OVSDB).code, 0);
    assert_eq!(container.terminate(), 0);
}

fn plug(node: &Node, port: &str) {
    node.vsctl("--no-wait --may-exist add-br br-int");
    node.vsctl(&format!("--no-wait add-port br-int {port}"));
}

fn ports(node: &Node) -> String {
    node.vsctl("--retry list-ports br-int").replace('\n', " ")
}

#[test]
fn imports_once_after_the_predecessor_exits() {
    let node = Node::new();
    let predecessor = start_predecessor(&node);
    let ours = node.pod("first").start(OVSDB);
    ours.wait_for_log("another ovsdb-server");
    plug(&node, "tap1");
    let original = std::fs::read(node.path("ovs/conf.db")).unwrap();

    drop(predecessor);
    node.pod("first").wait_until_ready(OVSDB);
    assert_eq!(ports(&node), "tap1");

    plug(&node, "tap2");
    stop(&node, "first", ours);
    let _ours = start(&node, "second");
    assert_eq!(ports(&node), "tap1 tap2");
    assert_eq!(
        std::fs::read(node.path("etc/conf.db.imported")).unwrap(),
        original
    );
}

#[test]
fn waiting_pod_leaves_the_predecessor_alone() {
    let node = Node::new();
    let mut predecessor = start_predecessor(&node);
    plug(&node, "tap1");
    let pod = node.pod("waiting");
    let ours = pod.start(OVSDB);
    ours.wait_for_log("another ovsdb-server");

    let probe = pod.ready(OVSDB);
    assert_eq!(probe.code, 1);
    assert!(probe.text.contains("another ovsdb-server"), "{probe:?}");
    assert_eq!(pod.export().code, 1);
    stop(&node, "waiting", ours);

    assert_eq!(ports(&node), "tap1");
    assert!(predecessor.is_running());
}

#[test]
fn ports_survive_rollback_and_second_migration() {
    let node = Node::new();
    let ours = start(&node, "first");
    plug(&node, "tap1");

    for _ in 0..2 {
        assert_eq!(node.pod("first").export().code, 0);
    }
    plug(&node, "tap2");
    stop(&node, "first", ours);

    let predecessor = start_predecessor(&node);
    plug(&node, "tap3");
    drop(predecessor);

    let _ours = start(&node, "second");
    assert_eq!(ports(&node), "tap1 tap2 tap3");
}

#[test]
fn export_drops_flow_restore_wait() {
    let node = Node::new();
    let ours = start(&node, "first");
    node.configure("unix:/nonexistent");
    let flag = "other_config:flow-restore-wait=true";
    node.vsctl(&format!("--no-wait set open_vswitch . {flag}"));
    assert_eq!(node.pod("first").export().code, 0);
    stop(&node, "first", ours);

    let _predecessor = start_predecessor(&node);
    let other_config = node.vsctl("get open_vswitch . other_config");
    assert_eq!(other_config, "{}");
}

#[test]
fn imports_a_database_with_an_incomplete_last_record() {
    let node = Node::new();
    let predecessor = start_predecessor(&node);
    plug(&node, "tap1");
    plug(&node, "tap2");
    drop(predecessor);
    let log = std::fs::read(node.path("ovs/conf.db")).unwrap();
    std::fs::write(node.path("ovs/conf.db"), &log[..log.len() - 10]).unwrap();

    let _ours = start(&node, "first");
    assert_eq!(ports(&node), "tap1");
}

#[test]
fn waits_for_ovn_controller_in_the_ovs_run_directory() {
    let node = Node::new();
    let _server = start(&node, "ovs");
    node.configure("unix:/nonexistent");

    let predecessor = start_previous_controller(&node);

    let ours = node.pod("first").start(CONTROLLER);
    ours.wait_for_log("another ovn-controller");
    assert_eq!(node.pid(CONTROLLER), None);

    drop(predecessor);
    node.pod("first").wait_until_ready(CONTROLLER);
}

#[test]
fn older_ovn_waits_unless_the_downgrade_is_allowed() {
    let mut node = Node::new();
    let _database = start(&node, "first");
    node.configure("unix:/nonexistent");
    let predecessor = start_previous_controller(&node);

    // This image only claims to be old.
    let script = node.path(CONTROLLER);
    let text = "#!/bin/sh\n[ $1 = --version ] && exec echo ovn-controller 21.06.0\n\
        PATH=${PATH#*:} exec ovn-controller \"$@\"\n";
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
    node.bin_dir = Some(node.path(""));

    let mut first = node.pod("first").start(CONTROLLER);
    first.wait_for_log("would downgrade OVN");
    drop(predecessor);
    assert_eq!(first.terminate(), 0);

    // A pod that has never seen the predecessor waits too.
    let mut second = node.pod("second").start(CONTROLLER);
    second.wait_for_next_run("the image is too old");
    node.pod("second")
        .ready(CONTROLLER)
        .assert(1, "to 21.06.0: set spec.image");
    assert_eq!(node.pid(CONTROLLER), None);
    assert_eq!(second.terminate(), 0);

    let _third = node
        .pod("third")
        .start_with(CONTROLLER, &["--allow-downgrade"]);
    node.pod("third").wait_until_ready(CONTROLLER);
}

#[test]
fn stray_empty_database_is_not_imported() {
    let node = Node::new();
    let ours = start(&node, "first");
    plug(&node, "tap1");
    create_database_if_missing(&node);
    stop(&node, "first", ours);

    let _ours = start(&node, "second");
    assert_eq!(ports(&node), "tap1");
}

#[test]
fn first_start_waits_for_the_database_of_live_ports() {
    let mut node = Node::new();
    let predecessor = start_predecessor(&node);
    plug(&node, "tap1");
    drop(predecessor);
    std::fs::rename(node.path("ovs/conf.db"), node.path("elsewhere.db")).unwrap();

    // A Linux bridge lists its ports in sysfs as the datapath does, and needs no kernel module.
    let network = Network::new("live-ports");
    let name = network.name();
    ip(&["-n", name, "link", "add", "ovs-system", "type", "bridge"]);
    ip(&[
        "-n",
        name,
        "link",
        "add",
        "tap1",
        "master",
        "ovs-system",
        "type",
        "veth",
    ]);
    node.network = Some(network.path());

    let ours = node.pod("first").start(OVSDB);
    ours.wait_for_log("the kernel datapath has ports (tap1)");
    assert!(!node.path("etc/conf.db").exists());

    std::fs::rename(node.path("elsewhere.db"), node.path("ovs/conf.db")).unwrap();
    node.pod("first").wait_until_ready(OVSDB);
    assert_eq!(ports(&node), "tap1");
}
