//! `pre-stop`: how it stops a daemon, and how the daemon's container exits afterwards.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rstest::rstest;

use crate::containers::{
    lock_hook_of_switch, pre_stop, pre_stop_beside, spawn_pre_stop, start_database,
    start_database_behind_hook, start_switch, wait_for_exit,
};
use crate::node::{
    Node, OVSDB, VSWITCHD, appctl, find_process, flag, kill_process, ofctl, run, wait_until,
};

/// Longer than the timeout of any single query.
const BUSY_PERIOD: Duration = Duration::from_secs(4);
const WAITS_FOR_SIGTERM: &str = "waiting for SIGTERM";

#[test]
fn busy_switch_keeps_its_rules_and_tunnels() {
    let node = Node::new();
    let _database = start_database(&node);
    let mut old = start_switch(&node, "exec SWITCH", &[]);
    ofctl(&node, &["add-flow", "br-ex", "priority=77,actions=drop"]);
    node.vsctl("add-port br-int peer -- set interface peer type=dummy bfd:enable=true");
    appctl(&node, &["bfd/set-forwarding", "peer", "true"]);

    let pid = node.pid(VSWITCHD).unwrap();
    old.signal_pid(pid, Signal::SIGSTOP);
    let mut hook = spawn_pre_stop(&node, VSWITCHD);
    std::thread::sleep(BUSY_PERIOD);
    old.signal_pid(pid, Signal::SIGCONT);
    assert_eq!(hook.exit_code(), 0);
    wait_for_exit(&node, VSWITCHD);
    assert_eq!(old.terminate(), 0);

    let new = start_switch(&node, "exec SWITCH", &[]);
    new.wait_for_log("bridge br-ex: restored");
    assert!(ofctl(&node, &["dump-flows", "br-ex"]).contains("priority=77"));
    wait_until("the tunnel forwards", || {
        appctl(&node, &["bfd/show"]).contains("Forwarding: true")
    });
}

/// The kubelet starts all hooks of a pod at once, but on a busy node they begin seconds apart.
#[test]
fn database_waits_for_a_late_hook_of_the_switch() {
    let node = Node::new();
    let mut database = start_database_behind_hook(&node);
    node.vsctl("--no-wait add-br br-int -- add-br br-ex");
    let mut old = start_switch(&node, "exec SWITCH", &[]);
    ofctl(&node, &["add-flow", "br-ex", "priority=77,actions=drop"]);

    let mut database_hook = spawn_pre_stop(&node, OVSDB);
    std::thread::sleep(Duration::from_secs(10));
    pre_stop(&node, VSWITCHD);
    assert_eq!(database_hook.exit_code(), 0);
    wait_for_exit(&node, OVSDB);
    assert_eq!([old.terminate(), database.terminate()], [0, 0]);

    let _database = start_database_behind_hook(&node);
    let new = start_switch(&node, "exec SWITCH", &[]);
    new.wait_for_log("bridge br-ex: restored");
    assert!(ofctl(&node, &["dump-flows", "br-ex"]).contains("priority=77"));
}

/// The kubelet sends SIGTERM when the hook ends. A script's own `exit` could then override ours.
#[test]
fn hook_waits_for_a_busy_daemon_without_hook_start() {
    let node = Node::new();
    let mut database = start_database(&node);
    let pid = find_process(&database, OVSDB).unwrap();

    database.signal_pid(pid, Signal::SIGSTOP);
    let mut hook = spawn_pre_stop(&node, OVSDB);
    std::thread::sleep(BUSY_PERIOD);
    assert!(hook.is_running(), "{}", hook.log());

    database.signal_pid(pid, Signal::SIGCONT);
    assert_eq!(hook.exit_code(), 0);
    assert_eq!(database.exit_code(), 0);
}

#[test]
fn stops_a_daemon_in_another_cgroup() {
    let mount = run(Command::new("findmnt").args(["-fn", "-t", "cgroup2", "-o", "TARGET"]));
    let cgroup = tempfile::tempdir_in(mount.trim()).unwrap();
    let node = Node::new();
    let _database = start_database(&node);
    let mut container = start_switch(&node, "exec SWITCH", &[]);
    let pid = node.pid(VSWITCHD).unwrap();
    std::fs::write(cgroup.path().join("cgroup.procs"), pid.to_string()).unwrap();

    pre_stop(&node, VSWITCHD);
    assert_eq!(container.terminate(), 0);
    std::fs::remove_dir(cgroup.path()).unwrap();
}

/// containerd can fail to stop a container that exits by itself at the same time.
#[rstest]
#[case::exec("exec SWITCH", 0)]
#[case::script_fails("SWITCH; exit 3", 3)]
fn container_runs_until_sigterm(#[case] script: &str, #[case] exit_code: i32) {
    let node = Node::new();
    let _database = start_database(&node);
    let mut container = start_switch(&node, script, &[]);

    pre_stop(&node, VSWITCHD);
    wait_until("the command has exited", || {
        !container.is_running() || container.log().contains(WAITS_FOR_SIGTERM)
    });

    assert!(container.is_running());
    assert_eq!(flag(&node), "");
    assert_eq!(container.terminate(), exit_code);
    container.assert_logged("received SIGTERM");
}

#[test]
fn only_the_hook_of_this_container_delays_its_exit() {
    let node = Node::new();
    let _database = start_database(&node);
    let mut old = start_switch(&node, "exec SWITCH", &[]);
    pre_stop(&node, VSWITCHD);
    assert_eq!(old.terminate(), 0);

    let script = "trap 'rm $OVS_RUNDIR/ovs-vswitchd.pid' EXIT; SWITCH";
    let mut new = start_switch(&node, script, &[]);
    kill_process(node.pid(VSWITCHD));

    assert_eq!(new.exit_code(), 137);
    assert!(!new.log().contains(WAITS_FOR_SIGTERM));
}

#[test]
fn hook_ends_if_its_daemon_crashes() {
    let node = Node::new();
    let database = start_database_behind_hook(&node);
    node.vsctl("--no-wait add-br br-int");
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let _switch_hook = lock_hook_of_switch(&node);
    let mut hook = spawn_pre_stop(&node, OVSDB);
    hook.wait_for_log("waiting for the hook of ovs-vswitchd");

    kill_process(node.pid(OVSDB));

    assert_eq!(hook.exit_code(), 0);
    database.wait_for_log(WAITS_FOR_SIGTERM);
}

#[test]
fn hook_does_not_stop_the_next_daemon() {
    let node = Node::new();
    let script = "ovsdb-tool create $OVS_DBDIR/conf.db; DATABASE; exec DATABASE";
    let _database = node.hook_start(OVSDB, script, &[]);
    node.configure("unix:/nonexistent");
    node.vsctl("--no-wait add-br br-int");
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let _switch_hook = lock_hook_of_switch(&node);
    let mut hook = spawn_pre_stop(&node, OVSDB);
    hook.wait_for_log("waiting for the hook of ovs-vswitchd");

    // The hook does not see the time without a daemon.
    hook.signal(Signal::SIGSTOP);
    let first = node.pid(OVSDB);
    kill_process(first);
    wait_until("the next daemon runs", || {
        node.pid(OVSDB).is_some_and(|pid| Some(pid) != first)
    });
    node.configure("unix:/nonexistent");
    let next = node.pid(OVSDB);
    hook.signal(Signal::SIGCONT);

    assert_eq!(hook.exit_code(), 0);
    node.vsctl("show");
    assert_eq!(node.pid(OVSDB), next);
}

/// A kubelet that restarts runs the hook again.
#[test]
fn second_hook_leaves_the_stop_to_the_first() {
    let node = Node::new();
    let _database = start_database(&node);
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let first_hook = lock_hook_of_switch(&node);
    let mut second_hook = spawn_pre_stop(&node, VSWITCHD);
    second_hook.wait_for_log("another preStop hook is running");

    appctl(&node, &["exit"]);
    drop(first_hook);

    assert_eq!(second_hook.exit_code(), 0);
    assert!(!second_hook.log().contains("may have stayed"));
}

/// A shell that runs `hook start` without `exec` does not pass the signal on.
#[test]
fn container_exits_if_sigterm_does_not_arrive() {
    let node = Node::new();
    let mut container = start_database_behind_hook(&node);

    pre_stop(&node, OVSDB);

    assert_eq!(container.exit_code(), 0);
    container.assert_logged(WAITS_FOR_SIGTERM);
}

#[test]
fn runs_and_stops_without_the_state_directory() {
    let node = Node::new();
    std::fs::remove_dir(node.path("run")).unwrap();
    let _database = start_database(&node);
    let container = start_switch(&node, "exec SWITCH", &[]);
    container.wait_for_log("mount the host's /run/ovn-chassis");
    assert_eq!(flag(&node), "");

    pre_stop(&node, VSWITCHD);
    container.assert_logged("gateway ports may have stayed");
}

/// The kernel kills all processes of a container when its PID 1 exits.
#[rstest]
#[case::daemon_is_pid_1("exec DATABASE")]
#[case::shell_is_pid_1("DATABASE & wait")]
fn exit_of_the_daemon_does_not_kill_its_hook(#[case] script: &str) {
    let node = Node::new();
    run(Command::new("ovsdb-tool")
        .arg("create")
        .arg(node.path("etc/conf.db")));

    for _ in 0..10 {
        let mut container = node.run_as_pid_1(script);
        node.configure("unix:/nonexistent");
        let pid = find_process(&container, OVSDB).unwrap();
        pre_stop_beside(&node, pid, OVSDB).assert(0, "");
        assert_eq!(container.exit_code(), 0);
    }
}
