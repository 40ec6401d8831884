//! Entrypoints that run as PID 1 of their own PID namespace, where PIDs are small and get reused.

use std::process::Command;

use nix::sys::signal::Signal;
use test_support::timers::Timer;

use super::node::{CONTROLLER, Container, Node, OVSDB, Pod, VSWITCHD, wait_until};

/// Returns the daemon's PID inside its namespace.
fn namespaced_pid(node: &Node, daemon: &str) -> u32 {
    let text = std::fs::read_to_string(node.pid_file(daemon)).unwrap();
    text.trim().parse().unwrap()
}

/// Returns the host PID of the entrypoint.
fn entrypoint_pid(container: &Container) -> i32 {
    find_entrypoint(container).expect("PID 1 is running")
}

fn find_entrypoint(container: &Container) -> Option<i32> {
    let path = format!("/proc/{0}/task/{0}/children", container.id());
    let children = std::fs::read_to_string(path).ok()?;
    Some(children.split_whitespace().next()?.parse().unwrap())
}

fn pid_namespace(pid: &str) -> Option<std::path::PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

/// Returns `/proc/PID/stat` of every process in the container.
fn process_stats(container: &Container) -> Vec<String> {
    let own = pid_namespace(&entrypoint_pid(container).to_string()).unwrap();
    let mut found = Vec::new();

    for entry in std::fs::read_dir("/proc").unwrap() {
        let pid = entry.unwrap().file_name().into_string().unwrap();
        if pid.bytes().all(|byte| byte.is_ascii_digit())
            && pid_namespace(&pid).as_ref() == Some(&own)
        {
            found.push(std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default());
        }
    }
    found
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

#[test]
fn reaps_orphans() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut database = pod.start_as_pid_1(OVSDB, &[]);
    pod.wait_until_ready(OVSDB);
    let inside = entrypoint_pid(&database).to_string();

    // Create orphans, as a killed hook does.
    for _ in 0..5 {
        let status = Command::new("nsenter")
            .args([
                "-t",
                &inside,
                "-p",
                "sh",
                "-c",
                "(sleep 0.05; exit 3) & exit 0",
            ])
            .status();
        assert!(status.unwrap().success());
    }
    wait_until("only PID 1 and the daemon are left", || {
        let all = process_stats(&database);
        all.len() == 2 && all.iter().all(|stat| !stat.contains(") Z "))
    });
    let hook = pod.pre_stop(OVSDB);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert_eq!(database.exit_code(), 0);
}
