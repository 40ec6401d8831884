//! The containers of a user's pod: shell scripts, with or without `hook start`, and their preStop
//! hooks.

use std::fs::File;
use std::path::Path;

use test_support::namespaces::{UNSHARE, WITH_DATAPATH};
use test_support::timers::Timer;
use test_support::world::LOG_FILTER;

use crate::node::{CONTROLLER, Container, Node, OVSDB, Outcome, VSWITCHD, wait_until, wrap};

pub const DATABASE: &str = "ovsdb-server $OVS_DBDIR/conf.db --remote=punix:db.sock --pidfile";
pub const SWITCH: &str = "ovs-vswitchd --pidfile --enable-dummy=system --disable-system";
/// The script of the database's container, as in `manifests/sidecar`.
pub const DATABASE_SCRIPT: &str =
    "[ -e $OVS_DBDIR/conf.db ] || ovsdb-tool create $OVS_DBDIR/conf.db
    exec DATABASE";

/// Replaces the words `DATABASE` and `SWITCH` with the commands of these daemons.
fn expand(script: &str) -> String {
    script
        .replace("DATABASE", DATABASE)
        .replace("SWITCH", SWITCH)
}

impl Node {
    /// Runs a script behind `hook start`, on a host that has a kernel datapath.
    pub fn hook_start(&self, daemon: &str, script: &str, timers: &[Timer]) -> Container {
        self.hook_start_in(&WITH_DATAPATH, daemon, script, timers)
    }

    /// `wrapper` is a command such as `unshare`.
    pub fn hook_start_in(
        &self,
        wrapper: &[&str],
        daemon: &str,
        script: &str,
        timers: &[Timer],
    ) -> Container {
        let mut command = self.hook_command("start");
        command
            .args([daemon, "--", "sh", "-c", &expand(script)])
            .env("RUST_LOG", LOG_FILTER)
            .envs(timers.iter().map(|timer| timer.variable()));
        self.spawn(&mut self.in_network(wrap(wrapper, &command)), daemon)
    }

    /// Runs a script in its own PID namespace, without `hook start`.
    pub fn run_as_pid_1(&self, script: &str) -> Container {
        let mut command = self.command(Path::new("sh"));
        command.args(["-c", &expand(script)]);
        self.spawn(&mut self.in_network(wrap(&UNSHARE, &command)), "script")
    }
}

/// Starts `ovsdb-server` as PID 1, with the database of a node that has run before.
pub fn start_database(node: &Node) -> Container {
    let database = node.run_as_pid_1(DATABASE_SCRIPT);
    node.configure("unix:/nonexistent");
    node.vsctl("--no-wait add-br br-int -- add-br br-ex");
    database
}

/// Starts `ovsdb-server` behind `hook start`, and adds no bridge.
pub fn start_database_behind_hook(node: &Node) -> Container {
    let database = node.hook_start(OVSDB, DATABASE_SCRIPT, &[]);
    node.configure("unix:/nonexistent");
    database
}

/// Runs a script that starts `ovs-vswitchd` behind `hook start`, and waits for the bridges.
pub fn start_switch(node: &Node, script: &str, timers: &[Timer]) -> Container {
    let container = node.hook_start(VSWITCHD, script, timers);
    node.wait_for_bridges();
    container
}

/// Starts `ovn-controller` behind `hook start`.
pub fn start_controller(node: &Node) -> Container {
    node.hook_start_in(&["env"], CONTROLLER, "exec ovn-controller --pidfile", &[])
}

/// Starts the preStop hook in the background.
pub fn spawn_pre_stop(node: &Node, daemon: &str) -> Container {
    let mut command = node.pre_stop_command();
    command.arg(daemon).env("RUST_LOG", LOG_FILTER);
    node.spawn(&mut command, &format!("{daemon}-pre-stop"))
}

/// Runs the preStop hook in the namespaces of a process.
pub fn pre_stop_beside(node: &Node, pid: i32, daemon: &str) -> Outcome {
    let nsenter = ["nsenter", "--pid", "--mount", "--target", &pid.to_string()];
    Outcome::capture(&mut wrap(&nsenter, node.pre_stop_command().arg(daemon)))
}

/// Runs the preStop hook, and waits for the daemon to exit.
#[track_caller]
pub fn pre_stop(node: &Node, daemon: &str) {
    let mut hook = spawn_pre_stop(node, daemon);
    assert_eq!(hook.exit_code(), 0, "{}", hook.log());
    wait_for_exit(node, daemon);
}

/// Stops a container as the kubelet does: preStop hook, then SIGTERM.
#[track_caller]
pub fn stop(node: &Node, daemon: &str, mut container: Container) {
    pre_stop(node, daemon);
    assert_eq!(container.terminate(), 0);
}

#[track_caller]
pub fn wait_for_exit(node: &Node, daemon: &str) {
    wait_until("the daemon has exited", || !node.pid_file(daemon).exists());
}

/// Acts as a preStop hook of `ovs-vswitchd` that runs until the result is dropped.
pub fn lock_hook_of_switch(node: &Node) -> File {
    let file = File::create(node.path("run/ovs-vswitchd.stopping")).unwrap();
    file.lock().unwrap();
    file
}
