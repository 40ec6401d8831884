//! The pod of `ovn-controller`: its node lock, its socket, and its suspension during a restart of
//! Open vSwitch.

use std::process::Command;

use test_support::timers::Timer;

use crate::node::{CONTROLLER, Container, Node, OVSDB, VSWITCHD, kill_process, wait_until};
use crate::southbound::Southbound;

#[test]
fn replacement_pod_takes_over_the_chassis() {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let old = node.pod("pod-a");
    let _ovs = [old.start(OVSDB), old.start(VSWITCHD)];
    let mut container = old.start(CONTROLLER);
    node.configure(&southbound.remote());
    wait_until("the node registers", || !southbound.chassis().is_empty());
    old.wait_until_ready(CONTROLLER);
    old.wait_until_ready(VSWITCHD);
    let row = southbound.chassis();
    let before = node.pids();

    let new = node.pod("pod-b");
    let _replacement = new.start(CONTROLLER);
    let hook = old.pre_stop(CONTROLLER);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert_eq!(container.terminate(), 0);
    new.wait_until_ready(CONTROLLER);
    assert_eq!(node.holder("ovn-controller"), "pod-b");
    assert_eq!(southbound.chassis(), row);

    // The ovs DaemonSet has its own node lock, so its daemons keep running.
    assert_eq!(node.pids()[..2], before[..2]);
    assert_ne!(node.pids()[2], before[2]);

    // The row also stays if no new pod starts.
    let mut last = new.start(CONTROLLER);
    assert_eq!(new.pre_stop(CONTROLLER).code, 0);
    assert_eq!(southbound.chassis(), row);
    last.terminate();
}

fn is_suspended(node: &Node) -> bool {
    let pid = node.pid(CONTROLLER).unwrap();
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.contains(") T ")
}

/// Starts all daemons, stops those of Open vSwitch, and returns the container of `ovn-controller`.
fn lose_open_vswitch(node: &Node, southbound: &Southbound, suspension_ms: u64) -> Container {
    let pod = node.pod("pod-a");
    let _ovs = [pod.start(OVSDB), pod.start(VSWITCHD)];
    node.configure(&southbound.remote());
    // A switch that starts after `br-int` was created would cause a suspension of its own.
    pod.wait_until_ready(VSWITCHD);
    let timer = Timer::new("SUSPENSION_TIMEOUT", suspension_ms);
    let controller = pod.start_with_timers(CONTROLLER, &[timer]);
    controller.wait_for_log("br-int.mgmt: connected");
    wait_until("the node registers", || !southbound.chassis().is_empty());

    // No agent runs, so the test reports that ovn-controller has started.
    std::fs::write(node.path("run/ovn-controller.restart"), "").unwrap();
    for daemon in [VSWITCHD, OVSDB] {
        assert_eq!(pod.pre_stop(daemon).code, 0);
    }
    controller.wait_for_log("suspended until");

    let log = controller.log();
    let (before, _) = log.split_once("suspended until").unwrap();
    assert!(
        before.contains("db.sock: connection "),
        "it must lose the database first:\n{log}"
    );
    controller
}

#[test]
fn controller_is_suspended_until_the_bridges_are_back() {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let controller = lose_open_vswitch(&node, &southbound, 600_000);
    wait_until("it has stopped", || is_suspended(&node));
    let before = controller.log().len();

    let new = node.pod("pod-b");
    let _ovs = [new.start(OVSDB), new.start(VSWITCHD)];
    wait_until("it reconnects", || {
        controller.log()[before..].contains("br-int.mgmt: connected")
    });
    let log = controller.log();
    assert!(!log[before..].contains("connection failed"), "{log}");
}

#[test]
fn controller_continues_without_a_new_switch() {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let controller = lose_open_vswitch(&node, &southbound, 200);

    controller.wait_for_log("continuing without bridges");
    wait_until("it answers", || is_connected(&node));
}

#[test]
fn suspended_controller_stops_gracefully() {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let mut controller = lose_open_vswitch(&node, &southbound, 600_000);
    let row = southbound.chassis();

    assert_eq!(controller.terminate(), 0);
    controller.assert_logged("exited (exit status: 0)");
    assert_eq!(southbound.chassis(), row);
    assert_eq!(node.holder("ovn-controller"), "");
}

#[test]
fn control_socket_has_a_stable_name() {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let pod = node.pod("pod-a");
    let _ovs = [pod.start(OVSDB), pod.start(VSWITCHD)];
    let mut container = pod.start(CONTROLLER);
    node.configure(&southbound.remote());
    pod.wait_until_ready(CONTROLLER);
    wait_until("ovn-controller is connected", || is_connected(&node));

    // A killed daemon leaves its socket behind, which must not block the next one.
    kill_process(node.pid(CONTROLLER));
    assert_eq!(container.exit_code(), 137);
    let _again = pod.start(CONTROLLER);
    pod.wait_until_ready(CONTROLLER);
    wait_until("ovn-controller is connected", || is_connected(&node));

    let sockets = std::fs::read_dir(node.path("ovn"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension() == Some("ctl".as_ref()))
        .count();
    assert!(sockets <= 2, "{sockets} sockets");
}

fn is_connected(node: &Node) -> bool {
    let output = Command::new("ovn-appctl")
        .arg("-t")
        .arg(node.path("ovn/ovn-controller.ctl"))
        .arg("connection-status")
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).trim() == "connected"
}
