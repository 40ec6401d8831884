//! The preStop hooks of a pod that is not replaced.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::node::{CONTROLLER, Node, OVSDB, VSWITCHD, kill_process, wait_until};

#[test]
fn stops_daemons_idempotently() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();

    for daemon in [VSWITCHD, OVSDB] {
        let hook = pod.pre_stop(daemon);
        assert_eq!(hook.code, 0, "{}", hook.text);
        assert_eq!(node.pid(daemon), None);
    }
    assert_eq!(node.holder("ovs"), "");

    // PID 1 outlives the hook and waits for the kubelet's SIGTERM.
    assert!(
        containers
            .iter_mut()
            .all(|container| container.is_running())
    );
    let after = node.state_files();

    for daemon in [VSWITCHD, OVSDB] {
        let again = pod.pre_stop(daemon);
        assert_eq!(again.code, 0, "{}", again.text);
    }
    assert_eq!(node.state_files(), after);

    for container in &mut containers {
        assert_eq!(container.terminate(), 0);
        container.assert_logged("stopped by the preStop hook");
    }
}

#[test]
fn container_exits_without_sigterm() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut database = pod.start(OVSDB);
    pod.wait_until_ready(OVSDB);
    assert_eq!(pod.pre_stop(OVSDB).code, 0);
    assert_eq!(database.exit_code(), 0);
}

#[test]
fn ovsdb_server_stops_last() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _containers = pod.start_ovs();
    let mut hook = pod.spawn_pre_stop(OVSDB);
    hook.wait_for_next_run("ovs-vswitchd is still running");
    assert!(node.pid(OVSDB).is_some() && hook.is_running());
    assert_eq!(node.holder("ovs"), "pod-a");
    assert_eq!(pod.pre_stop(VSWITCHD).code, 0);
    assert_eq!(hook.exit_code(), 0);
    assert_eq!(node.pid(OVSDB), None);
    assert_eq!(node.holder("ovs"), "");
}

#[test]
fn concurrent_hooks_release_the_node_lock() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _containers = pod.start_ovs();
    let mut hooks = [pod.spawn_pre_stop(OVSDB), pod.spawn_pre_stop(VSWITCHD)];

    for hook in &mut hooks {
        assert_eq!(hook.exit_code(), 0, "{}", hook.log());
    }
    assert_eq!(node.pids(), [None, None, None]);
    assert_eq!(node.holder("ovs"), "");
}

#[test]
fn succeeds_if_daemon_has_exited() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();

    kill_process(node.pid(VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);
    let hook = pod.pre_stop(VSWITCHD);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert_eq!(pod.pre_stop(OVSDB).code, 0);
    assert_eq!(node.holder("ovs"), "");
}

/// The daemon gets SIGTERM from elsewhere just before the kubelet starts the hook in its container.
#[test]
fn container_waits_for_hook_after_daemon_has_exited() {
    for daemon in [VSWITCHD, CONTROLLER] {
        let node = Node::new();
        let pod = node.pod("pod-a");
        let _database = pod.start(OVSDB);
        let mut container = pod.start(daemon);
        node.configure("unix:/nonexistent");
        pod.wait_until_ready(daemon);

        kill(Pid::from_raw(node.pid(daemon).unwrap()), Signal::SIGTERM).unwrap();
        wait_until("the daemon has exited", || node.pid(daemon).is_none());
        let hook = pod.pre_stop(daemon);

        assert_eq!(hook.code, 0, "{}", hook.text);
        container.wait_for_log("stopped by the preStop hook");
        assert_eq!(container.terminate(), 0);
    }
}

#[test]
fn succeeds_without_state() {
    let node = Node::new();
    let hook = node.pod("pod-a").pre_stop(OVSDB);
    assert_eq!(hook.code, 0, "{}", hook.text);
}

#[test]
fn sigterm_stops_gracefully() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    containers[1].signal(Signal::SIGTERM);
    assert_eq!(containers[1].exit_code(), 0);

    // ovs-vswitchd would log it if the signal had been forwarded.
    assert!(
        !containers[1].log().contains("terminating with signal"),
        "{}",
        containers[1].log()
    );
    assert_eq!(node.pid(VSWITCHD), None);
    assert_eq!(node.holder("ovs"), "pod-a");
    assert_eq!(containers[0].terminate(), 0);
    assert_eq!(node.pids(), [None, None, None]);
    assert_eq!(node.holder("ovs"), "");
}

#[test]
fn hung_daemon_is_killed_after_sigterm() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    let stuck = node.pid(VSWITCHD).unwrap();
    kill(Pid::from_raw(stuck), Signal::SIGSTOP).unwrap();
    pod.ready(VSWITCHD)
        .assert(1, "ovs-vswitchd is not responding");
    let hook = pod.pre_stop_with_timeout(VSWITCHD, 2);
    assert_eq!(hook.code, 1);
    assert!(
        hook.text.contains("ovs-vswitchd is still running after"),
        "{}",
        hook.text
    );
    assert_eq!(node.pid(VSWITCHD), Some(stuck));
    assert_eq!(containers[1].terminate(), 0);
    assert_eq!(node.pid(VSWITCHD), None);
    assert_eq!(pod.pre_stop(OVSDB).code, 0);
    assert_eq!(node.holder("ovs"), "");
}

#[test]
fn hung_vswitchd_does_not_block_ovsdb() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _containers = pod.start_ovs();
    let stuck = Pid::from_raw(node.pid(VSWITCHD).unwrap());
    kill(stuck, Signal::SIGSTOP).unwrap();
    let hook = pod.pre_stop_with_timeout(OVSDB, 5);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert_eq!(node.pid(OVSDB), None);

    // ovs-vswitchd is still running, so the pod keeps the node lock.
    assert_eq!(node.holder("ovs"), "pod-a");
    kill(stuck, Signal::SIGKILL).unwrap();
    wait_until("ovs-vswitchd has exited", || node.pid(VSWITCHD).is_none());
    assert_eq!(pod.pre_stop(VSWITCHD).code, 0);
    assert_eq!(node.holder("ovs"), "");
}

#[test]
fn handles_many_ports_without_devices() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _containers = pod.start_ovs();
    let mut command = "--no-wait add-br br-x".to_owned();

    for index in 0..500 {
        // This datapath cannot create devices of type dpdk.
        command += &format!(" -- add-port br-x tap{index} -- set interface tap{index} type=dpdk");
    }
    node.vsctl(&command);

    // The daemon may be too busy to respond, but the probe itself must not run into its timeout.
    let probe = pod.ready(VSWITCHD);
    assert!(
        !probe.text.contains("not ready: timed out"),
        "{}",
        probe.text
    );
    pod.wait_until_ready(VSWITCHD);

    for daemon in [VSWITCHD, OVSDB] {
        let hook = pod.pre_stop(daemon);
        assert_eq!(hook.code, 0, "{}", hook.text);
    }
}
