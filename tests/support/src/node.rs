//! A simulated chassis node: an Open vSwitch database and, on demand, the daemons that use it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::central::Central;
use crate::daemon::{CommandError, Daemon, DaemonCommand, LOG_TO_CONSOLE, run};
use crate::pki::TlsFiles;
use crate::world::DEFAULT_TIMEOUT;
use crate::{Mode, binaries, poll_until};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const OVSDB_TOOL_TIMEOUT: Duration = Duration::from_secs(10);

/// The directories and processes of one node.
pub struct SimNode {
    pub name: String,
    pub dir: PathBuf,
    /// The tunnel address, which the Southbound schema requires to be unique.
    pub encap_ip: String,
    /// Stands in for `/run/openvswitch`, and holds `db.sock`.
    pub ovs_rundir: PathBuf,
    /// Stands in for `/run/ovn`.
    pub ovn_rundir: PathBuf,
    /// The directory that the agent shares with the hooks.
    pub run_dir: PathBuf,
    /// With the operator, the `POD_UID` of `ovsdb-server` and of agents that are started from now
    /// on.
    pub pod_uid: String,
    pub database: Daemon,
    pub ovn_controller: Option<Daemon>,
    pub agent: Option<Daemon>,
}

impl SimNode {
    /// Starts the node's `ovsdb-server` on an empty database.
    pub fn start(name: &str, directory: PathBuf, mode: Mode) -> Self {
        let ovs_rundir = directory.join("ovs");
        let ovn_rundir = directory.join("ovn");
        let run_dir = directory.join("run");
        for path in [&ovs_rundir, &ovn_rundir, &run_dir] {
            fs::create_dir_all(path).expect("failed to create a node directory");
        }
        create_database(&directory.join("conf.db"));

        let pod_uid = "pod-1".to_owned();
        let database = match mode {
            Mode::Sidecar => plain_database(&directory, &ovs_rundir),
            // The operator's agent only writes to a database that its entrypoint has started.
            Mode::Operator => {
                DaemonCommand::new("ovsdb-server", binaries::ovn_chassis(), &directory)
                    .args(["hook", "start", "--operator", "ovsdb-server"])
                    .env("POD_UID", &pod_uid)
                    .path_env("OVS_RUNDIR", &ovs_rundir)
                    .path_env("OVN_RUNDIR", &ovn_rundir)
                    .path_env("OVS_DBDIR", &directory)
                    .path_env("OVN_CHASSIS_RUN_DIR", &run_dir)
            }
        };

        let node = Self {
            name: name.into(),
            dir: directory,
            encap_ip: next_encap_ip(),
            ovs_rundir,
            ovn_rundir,
            run_dir,
            pod_uid,
            database: database.start(),
            ovn_controller: None,
            agent: None,
        };
        node.wait_for_database();
        node
    }

    fn database_remote(&self) -> String {
        format!("unix:{}", self.ovs_rundir.join("db.sock").display())
    }

    fn wait_for_database(&self) {
        poll_until("the node's database", STARTUP_TIMEOUT, || {
            self.try_vsctl(&["init"])
        });
    }

    fn respawn_database(&mut self) {
        self.database.respawn();
        self.wait_for_database();
    }

    /// Restarts `ovsdb-server` as part of another pod.
    pub fn restart_database_in_pod(&mut self, pod_uid: &str) {
        self.database.kill();
        self.pod_uid = pod_uid.to_owned();
        for (key, value) in &mut self.database.command.environment {
            if key == "POD_UID" {
                *value = pod_uid.to_owned();
            }
        }
        self.respawn_database();
    }

    /// Replaces the database with an empty one, as after the loss of a disk.
    pub fn wipe_database(&mut self) {
        self.database.kill();
        let path = self.dir.join("conf.db");
        let _ = fs::remove_file(&path);
        let _ = fs::remove_file(self.dir.join(".conf.db.~lock~"));
        create_database(&path);
        self.respawn_database();
    }

    /// Runs `ovs-vsctl --no-wait` and returns its output, or a description of the failure.
    pub fn try_vsctl(&self, arguments: &[&str]) -> Result<String, CommandError> {
        let mut command = Command::new("ovs-vsctl");
        command
            .arg(format!("--db={}", self.database_remote()))
            .args(["--no-wait", "--timeout=10"])
            .args(arguments);
        run(&mut command, Duration::from_secs(12))
    }

    /// Like [`Self::try_vsctl`], but panics on failure.
    #[track_caller]
    pub fn vsctl(&self, arguments: &[&str]) -> String {
        self.try_vsctl(arguments)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns a value of `Open_vSwitch.external_ids`, or an empty string if the key is not set.
    pub fn external_id(&self, key: &str) -> String {
        let column = format!("external_ids:{key}");
        let value = self.vsctl(&["--if-exists", "get", "open_vswitch", ".", &column]);
        value.trim().trim_matches('"').to_owned()
    }

    /// Sets keys of `Open_vSwitch.external_ids`.
    #[track_caller]
    pub fn set_external_ids(&self, pairs: &[(&str, &str)]) {
        let pairs = pairs.iter();
        let settings: Vec<_> = pairs
            .map(|(key, value)| format!("external_ids:{key}={value:?}"))
            .collect();
        let mut arguments = vec!["set", "open_vswitch", "."];
        arguments.extend(settings.iter().map(String::as_str));
        self.vsctl(&arguments);
    }

    #[track_caller]
    pub fn wait_external_id(&self, key: &str, expected: &str) {
        poll_until(&format!("{key}={expected}"), DEFAULT_TIMEOUT, || {
            let value = self.external_id(key);
            if value == expected {
                Ok(())
            } else {
                Err(value)
            }
        });
    }

    pub fn system_id(&self) -> String {
        self.external_id("system-id")
    }

    /// Returns the paths at which the agent stores the per-node certificate.
    pub fn tls_files(&self) -> TlsFiles {
        let directory = self.run_dir.join("tls");
        TlsFiles {
            certificate: directory.join("tls.crt"),
            key: directory.join("tls.key"),
            ca_certificate: directory.join("ca.crt"),
        }
    }

    /// Starts `ovs-vswitchd` with the dummy datapath, which needs no kernel module.
    pub fn start_vswitchd(&self) -> Daemon {
        let pidfile = self.ovs_rundir.join("ovs-vswitchd.pid");
        let control = self.ovs_rundir.join("ovs-vswitchd.ctl");
        DaemonCommand::new("ovs-vswitchd", "ovs-vswitchd", &self.dir)
            .arg(self.database_remote())
            .arg(format!("--pidfile={}", pidfile.display()))
            .arg(format!("--unixctl={}", control.display()))
            .args(["--enable-dummy=system", "--disable-system"])
            .args(LOG_TO_CONSOLE)
            .path_env("OVS_RUNDIR", &self.ovs_rundir)
            .start()
    }

    /// Starts `ovn-controller`. It registers the chassis as soon as the node's database holds its
    /// settings, even without `ovs-vswitchd`.
    pub fn start_ovn_controller(&mut self, central: &Central) {
        let pidfile = self.ovn_rundir.join("ovn-controller.pid");
        let daemon = DaemonCommand::new("ovn-controller", "ovn-controller", &self.dir)
            .arg(self.database_remote())
            .arg(format!("--pidfile={}", pidfile.display()))
            .args(central.client.ovs_arguments())
            .args(LOG_TO_CONSOLE)
            .path_env("OVS_RUNDIR", &self.ovs_rundir)
            .path_env("OVN_RUNDIR", &self.ovn_rundir)
            .start();
        self.ovn_controller = Some(daemon);
    }

    /// Stops `ovn-controller` with `exit --restart`, as the preStop hook does.
    pub fn stop_ovn_controller(&mut self) {
        self.call_ovn_controller(&["exit", "--restart"])
            .expect("failed to stop ovn-controller");
        if let Some(mut daemon) = self.ovn_controller.take() {
            daemon.wait(EXIT_TIMEOUT);
        }
    }

    /// Sends a command to `ovn-controller`, if the node has one.
    pub fn call_ovn_controller(&self, arguments: &[&str]) -> Result<(), CommandError> {
        let Some(daemon) = &self.ovn_controller else {
            return Ok(());
        };
        let pid = daemon.pid().expect("ovn-controller is not running");

        let mut command = Command::new("ovn-appctl");
        command
            .args(["--timeout=5", "-t"])
            .arg(self.ovn_rundir.join(format!("ovn-controller.{pid}.ctl")))
            .args(arguments);
        run(&mut command, Duration::from_secs(6)).map(drop)
    }
}

fn plain_database(directory: &Path, ovs_rundir: &Path) -> DaemonCommand {
    let socket = ovs_rundir.join("db.sock");
    let pidfile = ovs_rundir.join("ovsdb-server.pid");
    DaemonCommand::new("ovsdb-server", "ovsdb-server", directory)
        .arg(directory.join("conf.db").display().to_string())
        .arg(format!("--remote=punix:{}", socket.display()))
        .arg(format!("--pidfile={}", pidfile.display()))
        .args(LOG_TO_CONSOLE)
        .path_env("OVS_RUNDIR", ovs_rundir)
}

fn next_encap_ip() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("127.1.{}.{}", number / 250, number % 250 + 1)
}

fn create_database(path: &Path) {
    let mut command = Command::new("ovsdb-tool");
    command
        .arg("create")
        .arg(path)
        .arg(binaries::schema("vswitch"));
    run(&mut command, OVSDB_TOOL_TIMEOUT).expect("failed to create the database");
}
