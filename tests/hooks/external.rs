//! The hooks in sidecar mode, around commands of the user's own. No agent runs.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rstest::rstest;
use test_support::timers::Timer;

use super::node::{
    Container, Node, OVSDB, UNSHARE, VSWITCHD, WITH_DATAPATH, find_process, kill_process, run,
    wait_until,
};
use super::warm_restart::flag;

const DATABASE: &str = "ovsdb-server $OVS_DBDIR/conf.db --remote=punix:db.sock --pidfile";
pub const SWITCH: &str = "ovs-vswitchd --pidfile --enable-dummy=system --disable-system";
/// Longer than the timeout of any single query.
const BUSY_PERIOD: Duration = Duration::from_secs(4);
const IS_SET: &str = "\"true\"";
const WAITS_FOR_SIGTERM: &str = "waiting for SIGTERM";

fn database_script() -> String {
    format!("ovsdb-tool create $OVS_DBDIR/conf.db; exec {DATABASE}")
}

/// Starts `ovsdb-server` as PID 1, with the database of a node that has run before.
pub fn start_database(node: &Node) -> Container {
    let database = node.pod("theirs").run_as_pid_1(&database_script());
    node.configure("unix:/nonexistent");
    node.vsctl("--no-wait add-br br-int -- add-br br-ex");
    database
}

fn start_database_behind_hook(node: &Node) -> Container {
    let script = database_script();
    let database = node.pod("theirs").start_external(OVSDB, &script, &[]);
    node.configure("unix:/nonexistent");
    node.vsctl("--no-wait add-br br-int");
    database
}

/// Acts as a preStop hook of `ovs-vswitchd` that runs until the result is dropped.
fn lock_hook_of_switch(node: &Node) -> File {
    let file = File::create(node.path("run/ovs-vswitchd.stopping")).unwrap();
    file.lock().unwrap();
    file
}

pub fn start_switch(node: &Node, script: &str, timers: &[Timer]) -> Container {
    let script = script.replace("SWITCH", SWITCH);
    let container = node.pod("theirs").start_external(VSWITCHD, &script, timers);
    node.wait_for_bridges();
    container
}

fn spawn_pre_stop(node: &Node, daemon: &str) -> Container {
    node.pod("theirs").spawn_pre_stop_with(daemon, &[])
}

#[track_caller]
pub fn pre_stop(node: &Node, daemon: &str) {
    let mut hook = spawn_pre_stop(node, daemon);
    assert_eq!(hook.exit_code(), 0, "{}", hook.log());
    wait_for_exit(node, daemon);
}

#[track_caller]
fn wait_for_exit(node: &Node, daemon: &str) {
    wait_until("the daemon has exited", || !node.pid_file(daemon).exists());
}

pub fn appctl(node: &Node, arguments: &[&str]) -> String {
    let mut command = Command::new("ovs-appctl");
    run(command.env("OVS_RUNDIR", node.path("ovs")).args(arguments))
}

pub fn ofctl(node: &Node, arguments: &[&str]) -> String {
    let mut command = Command::new("ovs-ofctl");
    run(command.env("OVS_RUNDIR", node.path("ovs")).args(arguments))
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

    let new = start_switch(&node, script, &[]);
    new.wait_for_log("bridge br-ex: restored");
    assert!(ofctl(&node, &["dump-flows", "br-ex"]).contains("priority=77"));
    assert_eq!(flag(&node), IS_SET);
}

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
    let _database = node.pod("next").run_as_pid_1(DATABASE);
    node.configure("unix:/nonexistent");
    assert_eq!(flag(&node), "");
}

#[test]
fn flag_is_removed_without_an_agent() {
    let node = Node::new();
    let _database = start_database(&node);

    let container = start_switch(&node, "exec SWITCH", &[Timer::new("WATCHDOG_TIMEOUT", 500)]);
    container.wait_for_end_of_restart();
    assert_eq!(flag(&node), "");
}

#[test]
fn command_may_start_the_database_itself() {
    let node = Node::new();
    let mut database = start_database(&node);
    pre_stop(&node, OVSDB);
    assert_eq!(database.exit_code(), 0);

    let script = format!("{DATABASE} & {SWITCH}");
    let timers = [Timer::new("WATCHDOG_TIMEOUT", 500)];
    let mut container = node
        .pod("theirs")
        .start_external(VSWITCHD, &script, &timers);
    container.wait_for_log("set flow-restore-wait");
    container.wait_for_end_of_restart();
    assert_eq!(flag(&node), "");
    assert_eq!(container.terminate(), 0);
}

#[test]
fn flag_is_removed_after_a_reboot() {
    let node = Node::new();
    let _database = start_database(&node);
    node.vsctl("--no-wait set open . other_config:flow-restore-wait=true");

    let pod = node.pod("theirs");
    let _container = pod.start_external_in(&["unshare", "--net"], VSWITCHD, SWITCH, &[]);
    node.wait_for_bridges();
    assert_eq!(flag(&node), "");
}

#[test]
fn script_notices_the_crash_of_a_detached_daemon() {
    let node = Node::new();
    let _database = start_database(&node);
    let wait = "tail --pid=$(cat $OVS_RUNDIR/ovs-vswitchd.pid) -f /dev/null";
    let script = format!("{SWITCH} --detach; echo started; {wait}; exit 3");
    let wrapper = [&WITH_DATAPATH[..], &UNSHARE].concat();
    let mut container = node
        .pod("theirs")
        .start_external_in(&wrapper, VSWITCHD, &script, &[]);
    container.wait_for_log("started");

    kill_process(find_process(&container, VSWITCHD));
    assert_eq!(container.exit_code(), 3);
}

#[test]
fn flag_is_removed_after_a_crash() {
    let node = Node::new();
    let _database = start_database(&node);
    let mut container = start_switch(&node, "exec SWITCH", &[]);

    kill_process(node.pid(VSWITCHD));
    assert_eq!(container.exit_code(), 137);
    assert_eq!(flag(&node), "");

    let mut container = node.pod("theirs").start_external(VSWITCHD, "exit 7", &[]);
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
    let _database = node.pod("next").run_as_pid_1(DATABASE);
    node.configure("unix:/nonexistent");
    assert_eq!(flag(&node), "");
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
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let _switch_hook = lock_hook_of_switch(&node);
    let mut hook = spawn_pre_stop(&node, OVSDB);
    hook.wait_for_log("waiting for the hook of ovs-vswitchd");

    kill_process(node.pid(OVSDB));

    assert_eq!(hook.exit_code(), 0);
    database.wait_for_log(WAITS_FOR_SIGTERM);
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

/// SIGTERM can overtake the hook's `exit`. A database that is gone has no reason to wait.
#[test]
fn container_of_the_database_exits_with_its_daemon() {
    let node = Node::new();
    let mut database = start_database_behind_hook(&node);
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let _switch_hook = lock_hook_of_switch(&node);

    database.signal(Signal::SIGTERM);
    database.wait_for_log("waiting for the hook of ovs-vswitchd");
    appctl(&node, &["-t", OVSDB, "exit"]);

    assert_eq!(database.exit_code(), 0);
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
    let pod = node.pod("theirs");
    run(Command::new("ovsdb-tool")
        .arg("create")
        .arg(node.path("etc/conf.db")));

    for _ in 0..10 {
        let mut container = pod.run_as_pid_1(&script.replace("DATABASE", DATABASE));
        node.configure("unix:/nonexistent");
        let pid = find_process(&container, OVSDB).unwrap();
        pod.pre_stop_beside(pid, OVSDB).assert(0, "");
        assert_eq!(container.exit_code(), 0);
    }
}
