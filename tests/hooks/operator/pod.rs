//! The operator's pods. A pod is a UID and the processes that run with it.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::namespaces::UNSHARE;
use test_support::timers::{DEAD_HOLDER_GRACE_PERIOD, Timer};
use test_support::world::LOG_FILTER;

use crate::node::{CONTROLLER, Container, Node, OVSDB, Outcome, VSWITCHD, wait_until, wrap};

/// Makes an entrypoint restart its daemon in place, however briefly that has run.
pub const RESTART_IN_PLACE: Timer = Timer::new("STABLE_UPTIME_THRESHOLD", 0);

impl Node {
    pub fn pod<'a>(&'a self, uid: &'a str) -> Pod<'a> {
        Pod {
            node: self,
            uid,
            certificate_dir: None,
            group: 0,
        }
    }

    pub fn pids(&self) -> Vec<Option<i32>> {
        [OVSDB, VSWITCHD, CONTROLLER]
            .iter()
            .map(|daemon| self.pid(daemon))
            .collect()
    }

    pub fn holder(&self, node_lock: &str) -> String {
        std::fs::read_to_string(self.path("run").join(format!("{node_lock}.holder")))
            .unwrap_or_default()
            .trim()
            .to_owned()
    }

    /// Returns the schema version of the running database.
    pub fn schema_version(&self) -> String {
        let socket = format!("unix:{}", self.path("ovs/db.sock").display());
        let output = Command::new("ovsdb-client")
            .args(["get-schema-version", &socket, "Open_vSwitch"])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Reads every file in the state directory.
    pub fn state_files(&self) -> BTreeMap<PathBuf, String> {
        fn read(dir: &Path, into: &mut BTreeMap<PathBuf, String>) {
            for entry in std::fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    read(&path, into);
                } else {
                    into.insert(path.clone(), std::fs::read_to_string(&path).unwrap());
                }
            }
        }
        let mut files = BTreeMap::new();
        read(&self.path("run"), &mut files);
        files
    }
}

#[derive(Clone, Copy)]
pub struct Pod<'a> {
    node: &'a Node,
    pub uid: &'a str,
    /// If set, the pod waits for the node's certificate in this directory.
    pub certificate_dir: Option<&'a Path>,
    /// The containers' `runAsGroup`.
    pub group: u32,
}

impl Pod<'_> {
    fn add_environment(&self, mut command: Command) -> Command {
        command.env("POD_UID", self.uid);
        if let Some(dir) = self.certificate_dir {
            command.env("OVN_CHASSIS_CERTIFICATE_DIR", dir);
        }
        command
    }

    fn hook(&self, name: &str) -> Command {
        self.add_environment(self.node.hook_command(name))
    }

    fn pre_stop_command(&self) -> Command {
        let mut command = self.add_environment(self.node.pre_stop_command());
        command.arg("--operator");
        command
    }

    fn start_container(&self, daemon: &str, command: Command) -> Container {
        let mut command = self.node.in_network(command);
        let log_name = format!("{}-{daemon}", self.uid);
        self.node.spawn(command.gid(self.group), &log_name)
    }

    /// Starts the entrypoint of a daemon's container.
    pub fn start(&self, daemon: &str) -> Container {
        self.start_with(daemon, &[])
    }

    pub fn start_with(&self, daemon: &str, flags: &[&str]) -> Container {
        self.start_container(daemon, self.entrypoint(daemon, flags, &[]))
    }

    pub fn start_with_timers(&self, daemon: &str, timers: &[Timer]) -> Container {
        self.start_container(daemon, self.entrypoint(daemon, &[], timers))
    }

    /// Starts the entrypoint in its own PID namespace, as a container runtime does.
    pub fn start_as_pid_1(&self, daemon: &str, timers: &[Timer]) -> Container {
        let entrypoint = self.entrypoint(daemon, &[], timers);
        self.start_container(daemon, wrap(&UNSHARE, &entrypoint))
    }

    fn entrypoint(&self, daemon: &str, flags: &[&str], timers: &[Timer]) -> Command {
        let mut command = self.hook("start");
        command
            .args(["--operator", daemon])
            .args(flags)
            .arg("--")
            .env("RUST_LOG", LOG_FILTER)
            .envs([DEAD_HOLDER_GRACE_PERIOD.variable()])
            .envs(timers.iter().map(|timer| timer.variable()));
        if daemon == VSWITCHD && self.node.network.is_none() {
            // Use dummy devices, so that the host's kernel is left alone.
            command.args(["--enable-dummy=system", "--disable-system"]);
        }
        command
    }

    /// Starts both containers of the `ovs` pod and waits until they and their bridges are ready.
    #[track_caller]
    pub fn start_ovs(&self) -> Vec<Container> {
        let database = self.start(OVSDB);
        let datapath = self.start(VSWITCHD);
        self.node.configure("unix:/nonexistent");
        self.wait_until_ready(OVSDB);
        self.wait_until_ready(VSWITCHD);
        self.node.wait_for_bridges();
        vec![database, datapath]
    }

    #[track_caller]
    pub fn wait_until_ready(&self, daemon: &str) {
        wait_until(&format!("{daemon} of pod {} is ready", self.uid), || {
            self.ready(daemon).code == 0
        });
    }

    pub fn pre_stop(&self, daemon: &str) -> Outcome {
        Outcome::capture(self.pre_stop_command().arg(daemon))
    }

    pub fn pre_stop_with_timeout(&self, daemon: &str, seconds: u64) -> Outcome {
        let timeout = format!("--timeout={seconds}");
        Outcome::capture(self.pre_stop_command().args([daemon, &timeout]))
    }

    /// Starts the preStop hook in the background.
    pub fn spawn_pre_stop(&self, daemon: &str) -> Container {
        let mut command = self.pre_stop_command();
        command.arg(daemon).env("RUST_LOG", LOG_FILTER);
        let log_name = format!("{}-{daemon}-pre-stop", self.uid);
        self.node.spawn(&mut command, &log_name)
    }

    pub fn export(&self) -> Outcome {
        Outcome::capture(&mut self.hook("export"))
    }

    pub fn ready(&self, daemon: &str) -> Outcome {
        Outcome::capture(self.hook("ready").arg(daemon))
    }
}
