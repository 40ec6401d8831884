//! Restarts that preserve the kernel's flows, and the watchdog that ends them without an agent.

use std::fs::File;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_support::timers::Timer;

use super::external::ofctl;
use super::node::{CONTROLLER, Node, OVSDB, Pod, VSWITCHD, kill_process, wait_until};

/// Long enough for a test to observe the flag.
const SHORT_WATCHDOG: Timer = Timer::new("WATCHDOG_TIMEOUT", 4000);

const WAIT_BEFORE_CLEAR: &str = "external_ids:ovn-ofctrl-wait-before-clear";

/// Returns the value of `column:key` in `record`, or an empty string if it is unset.
fn get(node: &Node, record: &str, key: &str) -> String {
    node.vsctl(&format!("--no-wait --if-exists get {record} {key}"))
}

pub fn flag(node: &Node) -> String {
    get(node, "open_vswitch .", "other_config:flow-restore-wait")
}

/// Starts and kills `ovn-controller`. Returns the [`WAIT_BEFORE_CLEAR`] that it ran with.
fn run_controller(node: &Node, pod: &Pod<'_>) -> String {
    let mut controller = pod.start(CONTROLLER);
    wait_until("ovn-controller runs", || node.pid(CONTROLLER).is_some());
    let value = get(node, "open_vswitch .", WAIT_BEFORE_CLEAR);

    kill_process(node.pid(CONTROLLER));
    assert_eq!(controller.exit_code(), 137);
    value
}

/// Returns the timestamp in the daemon's warm restart state.
fn phase_start_ms(node: &Node, daemon: &str) -> u64 {
    let state = restart_state(node, daemon);
    let (_phase, since) = state.trim().split_once(' ').unwrap();
    since.parse().unwrap()
}

pub fn restart_state(node: &Node, daemon: &str) -> String {
    std::fs::read_to_string(node.path("run").join(format!("{daemon}.restart"))).unwrap_or_default()
}

/// Creates the integration bridge with one flow, as `ovn-controller` would.
fn fill_bridge(node: &Node) {
    node.vsctl("--may-exist add-br br-int -- set bridge br-int fail-mode=secure");
    node.wait_for_bridges();
    ofctl(node, &["add-flow", "br-int", "priority=0,actions=drop"]);
}

#[test]
fn watchdog_clears_flow_restore_wait() {
    let node = Node::new();
    let pod = node.pod("pod-a");

    // On a node's first start there are no flows to preserve.
    let mut containers = pod.start_ovs();
    assert_eq!(flag(&node), "");
    assert_eq!(restart_state(&node, VSWITCHD), "");
    fill_bridge(&node);
    node.vsctl("--no-wait set open_vswitch . other_config:theirs=kept");

    // Some versions of ovn-controller leave this key behind, and then treat the flag as their own.
    let managed = "external_ids:ovn-managed-flow-restore-wait";
    node.vsctl(&format!(
        "--no-wait set open_vswitch . other_config:flow-restore-wait=true {managed}=true"
    ));

    // After an OOM kill no hook has run, but the next start still preserves the flows.
    kill_process(node.pid(VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);
    let again = pod.start_with_timers(VSWITCHD, &[SHORT_WATCHDOG]);
    wait_until("the daemon is back", || node.pid(VSWITCHD).is_some());
    assert_eq!(flag(&node), "\"true\"");
    assert_eq!(get(&node, "open_vswitch .", managed), "");
    assert!(
        restart_state(&node, VSWITCHD).starts_with("waiting-for-flows "),
        "{}",
        restart_state(&node, VSWITCHD)
    );
    wait_until("the watchdog clears the flag", || flag(&node).is_empty());
    wait_until("it is logged", || {
        again
            .log()
            .contains("the watchdog cleared flow-restore-wait")
    });
    assert!(restart_state(&node, VSWITCHD).starts_with("overdue "));
    assert_eq!(
        node.vsctl("--no-wait get open_vswitch . other_config"),
        "{theirs=kept}"
    );

    // The watchdog only acts once.
    let database = node.database();
    let line = restart_state(&node, VSWITCHD);
    again.wait_for_end_of_restart();
    assert_eq!(again.log().matches("the watchdog cleared").count(), 1);
    assert_eq!(restart_state(&node, VSWITCHD), line);
    assert_eq!(node.database(), database);
    pod.wait_until_ready(VSWITCHD);
}

#[test]
fn stop_waits_for_flow_install() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    fill_bridge(&node);
    let _controller = pod.start(CONTROLLER);
    wait_until("its start is recorded", || {
        restart_state(&node, CONTROLLER).starts_with("waiting-for-flows ")
    });

    // No agent reports the flows as installed, so the hook waits for half of its timeout.
    let hook = pod.pre_stop_with_timeout(VSWITCHD, 6);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert!(
        hook.text
            .contains("waiting for the warm restart of ovn-controller"),
        "{}",
        hook.text
    );
    assert!(phase_start_ms(&node, VSWITCHD) >= phase_start_ms(&node, CONTROLLER) + 3000);
    assert_eq!(node.pid(VSWITCHD), None);
    assert!(restart_state(&node, VSWITCHD).starts_with("stopping "));
    assert_eq!(containers[1].terminate(), 0);

    // Only a start sets the flag.
    assert_eq!(flag(&node), "");
}

#[test]
fn controller_start_keeps_old_flows() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _ovs = pod.start_ovs();

    // The first start of a node has nothing to wait for.
    assert_eq!(run_controller(&node, &pod), "");
    fill_bridge(&node);

    assert_eq!(run_controller(&node, &pod), "\"300001\"");

    // A value that a killed container has left does not delay the filling of empty tables.
    ofctl(&node, &["del-flows", "br-int"]);
    assert_eq!(run_controller(&node, &pod), "");

    // An administrator's value is kept.
    node.vsctl(&format!(
        "--no-wait set open_vswitch . {WAIT_BEFORE_CLEAR}=20000"
    ));
    assert_eq!(run_controller(&node, &pod), "\"20000\"");
    fill_bridge(&node);
    assert_eq!(run_controller(&node, &pod), "\"20000\"");
    pod.start(CONTROLLER).wait_for_log("even with partial ones");
}

#[test]
fn stalled_database_keeps_kernel_flows() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    fill_bridge(&node);
    kill_process(node.pid(VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);

    // The lock blocks the entrypoint between its first query and its first write.
    let lock = File::create(node.path("run").join("warm-restart.lock")).unwrap();
    lock.lock().unwrap();
    let again = pod.start(VSWITCHD);
    wait_until("the database has answered", || {
        again.log().contains("removed stale file")
    });
    let database = Pid::from_raw(node.pid(OVSDB).unwrap());
    kill(database, Signal::SIGSTOP).unwrap();
    drop(lock);
    wait_until("a request has timed out", || {
        again.log().contains("cannot set flow-restore-wait")
    });
    kill(database, Signal::SIGCONT).unwrap();

    wait_until("the daemon is back", || node.pid(VSWITCHD).is_some());
    assert_eq!(flag(&node), "\"true\"");
}
