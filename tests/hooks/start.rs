//! `hook start` as PID 1 of a container: the user's command, signals, exit codes and orphans.

use std::process::Command;

use nix::sys::signal::Signal;
use test_support::namespaces::{UNSHARE, WITH_DATAPATH};
use test_support::timers::Timer;

use crate::containers::{
    DATABASE, DATABASE_SCRIPT, SWITCH, lock_hook_of_switch, pre_stop, pre_stop_beside,
    start_database, start_database_behind_hook, start_switch,
};
use crate::node::{
    Container, Node, OVSDB, VSWITCHD, appctl, entrypoint_pid, find_process, flag, kill_process,
    wait_until,
};

#[test]
fn command_may_start_the_database_itself() {
    let node = Node::new();
    let mut database = start_database(&node);
    pre_stop(&node, OVSDB);
    assert_eq!(database.exit_code(), 0);

    let script = format!("{DATABASE} & {SWITCH}");
    let timers = [Timer::new("WATCHDOG_TIMEOUT", 500)];
    let mut container = node.hook_start(VSWITCHD, &script, &timers);
    container.wait_for_log("set flow-restore-wait");
    container.wait_for_end_of_restart();
    assert_eq!(flag(&node), "");
    assert_eq!(container.terminate(), 0);
}

#[test]
fn script_notices_the_crash_of_a_detached_daemon() {
    let node = Node::new();
    let _database = start_database(&node);
    let wait = "tail --pid=$(cat $OVS_RUNDIR/ovs-vswitchd.pid) -f /dev/null";
    let script = format!("{SWITCH} --detach; echo started; {wait}; exit 3");
    let wrapper = [&WITH_DATAPATH[..], &UNSHARE].concat();
    let mut container = node.hook_start_in(&wrapper, VSWITCHD, &script, &[]);
    container.wait_for_log("started");

    kill_process(find_process(&container, VSWITCHD));
    assert_eq!(container.exit_code(), 3);
}

#[test]
fn script_gets_sigterm_only_after_the_daemon_has_exited() {
    let node = Node::new();
    let _database = start_database(&node);
    let trap = "trap 'ovs-appctl exit --cleanup || echo too late' TERM";
    let mut container = start_switch(&node, &format!("{trap}; SWITCH & sleep 600"), &[]);

    assert_eq!(container.terminate(), 0);
    container.assert_logged("too late");
}

/// SIGTERM can overtake the hook's `exit`. A database that is gone has no reason to wait.
#[test]
fn container_of_the_database_exits_with_its_daemon() {
    let node = Node::new();
    let mut database = start_database_behind_hook(&node);
    node.vsctl("--no-wait add-br br-int");
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let _switch_hook = lock_hook_of_switch(&node);

    database.signal(Signal::SIGTERM);
    database.wait_for_log("waiting for the hook of ovs-vswitchd");
    appctl(&node, &["-t", OVSDB, "exit"]);

    assert_eq!(database.exit_code(), 0);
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

#[test]
fn reaps_orphans() {
    let node = Node::new();
    let mut database = node.hook_start_in(&UNSHARE, OVSDB, DATABASE_SCRIPT, &[]);
    node.configure("unix:/nonexistent");
    let entrypoint = entrypoint_pid(&database);
    let inside = entrypoint.to_string();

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
    pre_stop_beside(&node, entrypoint, OVSDB).assert(0, "");
    database.signal_pid(entrypoint, Signal::SIGTERM);
    assert_eq!(database.exit_code(), 0);
}
