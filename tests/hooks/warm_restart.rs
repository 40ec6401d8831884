//! Restarts that preserve the kernel's flows, and the watchdog that ends them without an agent.

use std::fs::File;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rstest::rstest;
use test_support::timers::Timer;

use crate::containers::{
    DATABASE, SWITCH, pre_stop, start_controller, start_database, start_database_behind_hook,
    start_switch, stop,
};
use crate::node::{
    CONTROLLER, Container, Node, OVSDB, VSWITCHD, fill_bridge, find_process, flag, kill_process,
    ofctl, wait_until,
};

/// Long enough for a test to observe the flag.
const SHORT_WATCHDOG: Timer = Timer::new("WATCHDOG_TIMEOUT", 4000);

const IS_SET: &str = "\"true\"";
const WAIT_BEFORE_CLEAR: &str = "external_ids:ovn-ofctrl-wait-before-clear";

/// Starts Open vSwitch without bridges. Returns the containers of the database and the switch.
fn start_new_node(node: &Node) -> (Container, Container) {
    let database = start_database_behind_hook(node);
    let switch = start_switch(node, "exec SWITCH", &[]);
    wait_until("the switch runs", || node.pid(VSWITCHD).is_some());
    (database, switch)
}

/// Starts `ovn-controller`, and kills its container. Returns the [`WAIT_BEFORE_CLEAR`] that it ran
/// with.
fn run_controller(node: &Node) -> String {
    let mut controller = start_controller(node);
    wait_until("ovn-controller runs", || node.pid(CONTROLLER).is_some());
    let value = node.setting(WAIT_BEFORE_CLEAR);

    controller.signal(Signal::SIGKILL);
    controller.exit_code();
    kill_process(node.pid(CONTROLLER));
    wait_until("it has exited", || node.pid(CONTROLLER).is_none());
    value
}

#[rstest]
#[case::exec("exec SWITCH")]
#[case::background("SWITCH & wait")]
#[case::detached("SWITCH --detach --monitor; sleep 600")]
fn restarts_warm_and_leaves_the_settings_alone(#[case] script: &str) {
    let node = Node::new();
    let _database = start_database(&node);
    node.vsctl("--no-wait set open . external_ids:ovn-ofctrl-wait-before-clear=8000");
    let before = node.database();
    let mut old = start_switch(&node, script, &[]);
    assert_eq!(flag(&node), IS_SET);
    ofctl(&node, &["add-flow", "br-ex", "priority=77,actions=drop"]);

    pre_stop(&node, VSWITCHD);
    pre_stop(&node, VSWITCHD);
    assert_eq!(old.terminate(), 0);
    assert_eq!(
        node.database(),
        before,
        "the next pod may not have our hooks"
    );

    let mut new = start_switch(&node, script, &[]);
    new.wait_for_log("bridge br-ex: restored");
    assert!(ofctl(&node, &["dump-flows", "br-ex"]).contains("priority=77"));
    assert_eq!(flag(&node), IS_SET);
    assert_eq!(new.terminate(), 0);
}

#[test]
fn flag_is_removed_from_a_database_that_exits_with_the_switch() {
    let node = Node::new();
    let mut database = start_database(&node);
    let pid = find_process(&database, OVSDB).unwrap();
    let mut container = start_switch(&node, &format!("SWITCH; kill -KILL {pid}"), &[]);
    assert_eq!(flag(&node), IS_SET);

    pre_stop(&node, VSWITCHD);
    wait_until("the database has exited", || !database.is_running());
    assert_eq!(container.terminate(), 0);
    let _database = node.run_as_pid_1(DATABASE);
    node.configure("unix:/nonexistent");
    assert_eq!(flag(&node), "");
}

#[test]
fn flag_is_removed_after_a_reboot() {
    let node = Node::new();
    let _database = start_database(&node);
    node.vsctl("--no-wait set open . other_config:flow-restore-wait=true");

    let _container = node.hook_start_in(&["unshare", "--net"], VSWITCHD, SWITCH, &[]);
    node.wait_for_bridges();
    assert_eq!(flag(&node), "");
}

#[test]
fn flag_is_removed_after_a_crash() {
    let node = Node::new();
    let _database = start_database(&node);
    let mut container = start_switch(&node, "exec SWITCH", &[]);

    kill_process(node.pid(VSWITCHD));
    assert_eq!(container.exit_code(), 137);
    assert_eq!(flag(&node), "");

    let mut container = node.hook_start(VSWITCHD, "exit 7", &[]);
    assert_eq!(container.exit_code(), 7);
    assert_eq!(flag(&node), "");
}

#[test]
fn hook_of_the_database_removes_the_flag() {
    let node = Node::new();
    let mut database = start_database(&node);
    let _container = start_switch(&node, "exec SWITCH", &[]);
    assert_eq!(flag(&node), IS_SET);

    pre_stop(&node, OVSDB);
    assert_eq!(database.exit_code(), 0);
    let _database = node.run_as_pid_1(DATABASE);
    node.configure("unix:/nonexistent");
    assert_eq!(flag(&node), "");
}

#[test]
fn watchdog_clears_flow_restore_wait() {
    let node = Node::new();

    // On a node's first start there are no flows to preserve.
    let (_database, mut switch) = start_new_node(&node);
    assert_eq!(flag(&node), "");
    assert_eq!(node.restart_state(VSWITCHD), "");
    fill_bridge(&node);
    node.vsctl("--no-wait set open_vswitch . other_config:theirs=kept");

    // Some versions of ovn-controller leave this key behind, and then treat the flag as their own.
    let managed = "external_ids:ovn-managed-flow-restore-wait";
    node.vsctl(&format!(
        "--no-wait set open_vswitch . other_config:flow-restore-wait=true {managed}=true"
    ));

    // After an OOM kill no hook has run, but the next start still preserves the flows.
    kill_process(node.pid(VSWITCHD));
    assert_eq!(switch.exit_code(), 137);
    let again = node.hook_start(VSWITCHD, "exec SWITCH", &[SHORT_WATCHDOG]);
    wait_until("the daemon is back", || node.pid(VSWITCHD).is_some());
    assert_eq!(flag(&node), IS_SET);
    assert_eq!(node.setting(managed), "");
    assert!(
        node.restart_state(VSWITCHD)
            .starts_with("waiting-for-flows "),
        "{}",
        node.restart_state(VSWITCHD)
    );
    wait_until("the watchdog clears the flag", || flag(&node).is_empty());
    wait_until("it is logged", || {
        again
            .log()
            .contains("the watchdog cleared flow-restore-wait")
    });
    assert!(node.restart_state(VSWITCHD).starts_with("overdue "));
    assert_eq!(
        node.vsctl("--no-wait get open_vswitch . other_config"),
        "{theirs=kept}"
    );

    // The watchdog only acts once.
    let database = node.database();
    let line = node.restart_state(VSWITCHD);
    again.wait_for_end_of_restart();
    assert_eq!(again.log().matches("the watchdog cleared").count(), 1);
    assert_eq!(node.restart_state(VSWITCHD), line);
    assert_eq!(node.database(), database);
}

#[test]
fn controller_start_keeps_old_flows() {
    let node = Node::new();
    let _ovs = start_new_node(&node);

    // The first start of a node has nothing to wait for.
    assert_eq!(run_controller(&node), "");
    fill_bridge(&node);

    assert_eq!(run_controller(&node), "\"300001\"");

    // A value that a killed container has left does not delay the filling of empty tables.
    ofctl(&node, &["del-flows", "br-int"]);
    assert_eq!(run_controller(&node), "");

    // An administrator's value is kept.
    node.vsctl(&format!(
        "--no-wait set open_vswitch . {WAIT_BEFORE_CLEAR}=20000"
    ));
    assert_eq!(run_controller(&node), "\"20000\"");
    fill_bridge(&node);
    assert_eq!(run_controller(&node), "\"20000\"");
    start_controller(&node).wait_for_log("even with partial ones");
}

#[test]
fn stalled_database_keeps_kernel_flows() {
    let node = Node::new();
    let (_database, switch) = start_new_node(&node);
    fill_bridge(&node);
    node.vsctl("add-br br-ex");
    stop(&node, VSWITCHD, switch);

    // The lock blocks the entrypoint between its first query and its first write.
    let lock = File::create(node.path("run").join("warm-restart.lock")).unwrap();
    lock.lock().unwrap();
    let again = node.hook_start(VSWITCHD, "exec SWITCH", &[]);
    wait_until("the database has answered", || {
        node.path("run/openflow.pending").exists()
    });
    let database = Pid::from_raw(node.pid(OVSDB).unwrap());
    kill(database, Signal::SIGSTOP).unwrap();
    drop(lock);
    wait_until("a request has timed out", || {
        again.log().contains("cannot set flow-restore-wait")
    });
    kill(database, Signal::SIGCONT).unwrap();

    wait_until("the daemon is back", || node.pid(VSWITCHD).is_some());
    assert_eq!(flag(&node), IS_SET);
}
