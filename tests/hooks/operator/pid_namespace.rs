//! Entrypoints that run as PID 1 of their own PID namespace, where PIDs are small and get reused.

use nix::sys::signal::Signal;
use test_support::timers::Timer;

use super::pod::Pod;
use crate::node::{CONTROLLER, Container, Node, OVSDB, VSWITCHD, entrypoint_pid, find_entrypoint};

/// Returns the daemon's PID inside its namespace.
fn namespaced_pid(node: &Node, daemon: &str) -> u32 {
    let text = std::fs::read_to_string(node.pid_file(daemon)).unwrap();
    text.trim().parse().unwrap()
}

fn start_all(node: &Node, pod: &Pod<'_>) -> [Container; 3] {
    // No agent ends the warm restart, for which the preStop hook of ovn-controller would wait.
    let timers = [Timer::new("WATCHDOG_TIMEOUT", 1000)];
    let containers =
        [OVSDB, VSWITCHD, CONTROLLER].map(|daemon| pod.start_as_pid_1(daemon, &timers));
    node.configure("unix:/nonexistent");

    for daemon in [OVSDB, VSWITCHD, CONTROLLER] {
        pod.wait_until_ready(daemon);
    }
    containers
}

#[test]
fn recovers_from_killed_pid_1() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = start_all(&node, &pod);

    for daemon in [OVSDB, VSWITCHD, CONTROLLER] {
        assert!(namespaced_pid(&node, daemon) < 200, "{daemon}");
    }

    for container in &mut containers {
        container.signal_pid(entrypoint_pid(container), Signal::SIGKILL);
        container.exit_code();
    }

    // Killed daemons leave their pidfiles. PID 1 is certain to exist in the next container.
    for daemon in [OVSDB, VSWITCHD, CONTROLLER] {
        assert!(node.pid_file(daemon).exists(), "{daemon}");
        std::fs::write(node.pid_file(daemon), "1\n").unwrap();
    }
    let mut containers = start_all(&node, &pod);
    assert!(
        containers
            .iter()
            .all(|container| container.log().contains("removed stale file"))
    );

    for daemon in [CONTROLLER, VSWITCHD, OVSDB] {
        let hook = pod.pre_stop(daemon);
        assert_eq!(hook.code, 0, "{}", hook.text);
    }

    for container in &mut containers {
        // The first containers may have exited while the other hooks ran.
        if let Some(pid) = find_entrypoint(container) {
            container.signal_pid(pid, Signal::SIGTERM);
        }
        assert_eq!(container.exit_code(), 0);
    }
    assert_eq!(node.holder("ovs"), "");
    assert_eq!(node.holder("ovn-controller"), "");
}
