//! A simulated node: its directories, its database and its processes.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_support::daemon::{self, CommandError};
use test_support::logs;

pub const OVSDB: &str = "ovsdb-server";
pub const VSWITCHD: &str = "ovs-vswitchd";
pub const CONTROLLER: &str = "ovn-controller";

const BINARY: &str = env!("CARGO_BIN_EXE_ovn-chassis");
/// Longer than the wait of a hook whose daemon stops alone. A passing test never reaches it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The preStop script, installed the way the init container does it.
static PRE_STOP_SCRIPT: LazyLock<PathBuf> = LazyLock::new(|| {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hooks-install");
    run(Command::new(BINARY).arg("install").arg(&dir));
    dir.join("hooks/pre-stop")
});

pub struct Node {
    root: tempfile::TempDir,
    /// A directory that is prepended to the pods' `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The network namespace of the containers.
    pub network: Option<PathBuf>,
}

impl Node {
    pub fn new() -> Self {
        // Install up front, so that copying the binary does not delay a hook in mid-test.
        LazyLock::force(&PRE_STOP_SCRIPT);

        let root = tempfile::Builder::new().prefix("node").tempdir().unwrap();
        for name in ["ovs", "ovn", "etc", "run", "logs"] {
            std::fs::create_dir(root.path().join(name)).unwrap();
        }
        Self {
            root,
            bin_dir: None,
            network: None,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Returns the PID in the daemon's pidfile, if that process is running.
    pub fn pid(&self, daemon: &str) -> Option<i32> {
        let text = std::fs::read_to_string(self.pid_file(daemon)).ok()?;
        let pid = text.trim().parse().ok()?;
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let is_zombie = stat.contains(") Z ");
        (name.trim() == daemon && !is_zombie).then_some(pid)
    }

    pub fn pid_file(&self, daemon: &str) -> PathBuf {
        let dir = if daemon == CONTROLLER { "ovn" } else { "ovs" };
        self.path(dir).join(format!("{daemon}.pid"))
    }

    /// Runs `ovs-vsctl` with whitespace-separated arguments. Returns its trimmed stdout.
    pub fn try_vsctl(&self, arguments: &str) -> Result<String, CommandError> {
        let mut command = Command::new("ovs-vsctl");
        command
            .arg(format!("--db=unix:{}", self.path("ovs/db.sock").display()))
            .arg("--timeout=10")
            .args(arguments.split_whitespace());
        let output = daemon::run(&mut command, Duration::from_secs(20))?;
        Ok(output.trim().to_owned())
    }

    #[track_caller]
    pub fn vsctl(&self, arguments: &str) -> String {
        self.try_vsctl(arguments)
            .unwrap_or_else(|error| panic!("ovs-vsctl {arguments}: {error}"))
    }

    /// Writes the node's settings, as a script of the user's would.
    pub fn configure(&self, remote: &str) {
        wait_until("the database responds", || {
            self.try_vsctl("--no-wait init").is_ok()
        });
        self.vsctl(&format!(
            "--no-wait set open_vswitch . external_ids:ovn-remote=\"{remote}\" \
             external_ids:system-id=id-1 external_ids:ovn-encap-type=geneve \
             external_ids:ovn-encap-ip=127.0.0.1 external_ids:theirs=kept"
        ));
    }

    /// Waits until `ovs-vswitchd` has created the bridges. It answers the probe before that.
    #[track_caller]
    pub fn wait_for_bridges(&self) {
        for bridge in self.vsctl("list-br").lines() {
            let socket = self.path(&format!("ovs/{bridge}.mgmt"));
            wait_until(&format!("{bridge} accepts OpenFlow connections"), || {
                UnixStream::connect(&socket).is_ok()
            });
        }
    }

    /// Dumps the settings, bridges, ports and interfaces, which a restart must not change.
    pub fn database(&self) -> String {
        let tables = [
            self.dump_table("open_vswitch", "external_ids,other_config"),
            self.dump_table("bridge", "_uuid,name,ports,external_ids"),
            self.dump_table("port", "_uuid,name,interfaces"),
            self.dump_table("interface", "_uuid,name,type,options"),
        ];
        tables.join("\n---\n")
    }

    fn dump_table(&self, table: &str, columns: &str) -> String {
        let text = self.vsctl(&format!("--no-wait --columns={columns} list {table}"));
        // Rows are listed in hash order, so sort them.
        let rows: BTreeSet<&str> = text.split("\n\n").map(str::trim).collect();
        Vec::from_iter(rows).join("\n\n")
    }

    /// Returns the value of `column:key` in the `Open_vSwitch` table, or an empty string.
    pub fn setting(&self, key: &str) -> String {
        self.vsctl(&format!("--no-wait --if-exists get open_vswitch . {key}"))
    }

    /// Returns the phase of the daemon's warm restart, and when it began.
    pub fn restart_state(&self, daemon: &str) -> String {
        std::fs::read_to_string(self.path(&format!("run/{daemon}.restart"))).unwrap_or_default()
    }

    /// Builds a command with the environment of a container.
    ///
    /// Nothing else is inherited, which shows that the hooks need no API server.
    pub fn command(&self, executable: &Path) -> Command {
        let mut path = std::env::var("PATH").unwrap();
        if let Some(bin_dir) = &self.bin_dir {
            path = format!("{}:{path}", bin_dir.display());
        }

        let mut command = Command::new(executable);
        command
            .env_clear()
            .env("PATH", path)
            .envs(std::env::vars().filter(|(name, _)| name == "OVS_PKGDATADIR"))
            .env("OVS_RUNDIR", self.path("ovs"))
            .env("OVN_RUNDIR", self.path("ovn"))
            .env("OVS_DBDIR", self.path("etc"))
            .env("OVN_CHASSIS_RUN_DIR", self.path("run"));
        command
    }

    pub fn hook_command(&self, name: &str) -> Command {
        let mut command = self.command(Path::new(BINARY));
        command.args(["hook", name]);
        command
    }

    pub fn pre_stop_command(&self) -> Command {
        self.command(&PRE_STOP_SCRIPT)
    }

    /// Makes a command run in the network namespace of the containers.
    pub fn in_network(&self, command: Command) -> Command {
        let Some(network) = &self.network else {
            return command;
        };
        let name = network.file_name().unwrap().to_str().unwrap();
        wrap(&["ip", "netns", "exec", name], &command)
    }

    pub fn spawn(&self, command: &mut Command, log_name: &str) -> Container {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let log = self.path(&format!("logs/{number:04}-{log_name}"));
        let file = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Container {
            child,
            log,
            status: None,
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for daemon in [CONTROLLER, VSWITCHD, OVSDB] {
            if let Some(pid) = self.pid(daemon) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        if std::thread::panicking() {
            for entry in std::fs::read_dir(self.path("logs")).unwrap() {
                let path = entry.unwrap().path();
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                let tail: Vec<&str> = text.lines().rev().take(25).collect();
                eprintln!("--- {}", path.display());
                for line in tail.iter().rev() {
                    eprintln!("{line}");
                }
            }
        }
    }
}

/// The result of running a hook.
#[derive(Debug)]
pub struct Outcome {
    pub code: i32,
    /// Standard output, followed by standard error.
    pub text: String,
}

impl Outcome {
    pub fn capture(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        Self {
            code: output.status.code().unwrap_or(-1),
            text: format!("{stdout}{stderr}"),
        }
    }

    #[track_caller]
    pub fn assert(&self, code: i32, message: &str) {
        assert_eq!(self.code, code, "{}", self.text);
        assert!(self.text.contains(message), "{}", self.text);
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

/// Prefixes `command` with a wrapper such as `unshare`.
pub fn wrap(wrapper: &[&str], command: &Command) -> Command {
    let mut wrapped = Command::new(wrapper[0]);
    wrapped
        .args(&wrapper[1..])
        .arg(command.get_program())
        .args(command.get_args())
        .env_clear();
    wrapped.envs(
        command
            .get_envs()
            .filter_map(|(key, value)| Some((key, value?))),
    );
    wrapped
}

/// A process that a test started: an entrypoint or a hook.
pub struct Container {
    child: Child,
    log: PathBuf,
    status: Option<ExitStatus>,
}

impl Container {
    pub fn is_running(&mut self) -> bool {
        self.status = self.status.or_else(|| self.child.try_wait().unwrap());
        self.status.is_none()
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal_pid(&self, pid: i32, signal: Signal) {
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    /// Waits for the process to exit. Returns its exit code, or the negated signal number.
    #[track_caller]
    pub fn exit_code(&mut self) -> i32 {
        wait_until("the process exits", || !self.is_running());
        let status = self.status.unwrap();
        status.code().unwrap_or_else(|| -status.signal().unwrap())
    }

    /// Sends SIGTERM, as the kubelet does after the hook, and returns the exit code.
    #[track_caller]
    pub fn terminate(&mut self) -> i32 {
        if self.is_running() {
            self.signal(Signal::SIGTERM);
        }
        self.exit_code()
    }

    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }

    /// Waits until the loop that logs `text` has run again.
    #[track_caller]
    pub fn wait_for_next_run(&self, text: &str) {
        logs::wait_for_next_run(text, || self.log());
    }

    /// Waits until the entrypoint of `ovs-vswitchd` has no watchdog or tunnel left to look after.
    #[track_caller]
    pub fn wait_for_end_of_restart(&self) {
        self.wait_for_log("checked the warm restart next_check=None");
    }

    #[track_caller]
    pub fn assert_logged(&self, text: &str) {
        let log = self.log();
        assert!(log.contains(text), "{text:?} is not in the log:\n{log}");
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Returns the host PID of the process in `container` that runs `binary`.
pub fn find_process(container: &Container, binary: &str) -> Option<i32> {
    let mut pending = vec![container.id().to_string()];
    while let Some(pid) = pending.pop() {
        if std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim() == binary)
        {
            return pid.parse().ok();
        }
        let children =
            std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        pending.extend(children.split_whitespace().map(str::to_owned));
    }
    None
}

/// Polls until `condition` holds, and panics on timeout.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub fn kill_process(pid: Option<i32>) {
    kill(
        Pid::from_raw(pid.expect("a running process")),
        Signal::SIGKILL,
    )
    .unwrap();
}

pub fn appctl(node: &Node, arguments: &[&str]) -> String {
    let mut command = Command::new("ovs-appctl");
    run(command.env("OVS_RUNDIR", node.path("ovs")).args(arguments))
}

pub fn ofctl(node: &Node, arguments: &[&str]) -> String {
    let mut command = Command::new("ovs-ofctl");
    run(command.env("OVS_RUNDIR", node.path("ovs")).args(arguments))
}

/// Returns the value of `flow-restore-wait`, or an empty string.
pub fn flag(node: &Node) -> String {
    node.setting("other_config:flow-restore-wait")
}

/// Creates the integration bridge with one flow, as `ovn-controller` would.
pub fn fill_bridge(node: &Node) {
    node.vsctl("--may-exist add-br br-int -- set bridge br-int fail-mode=secure");
    node.wait_for_bridges();
    ofctl(node, &["add-flow", "br-int", "priority=0,actions=drop"]);
}

/// Returns the host PID of the entrypoint of a container that has its own PID namespace.
pub fn entrypoint_pid(container: &Container) -> i32 {
    find_entrypoint(container).expect("PID 1 is running")
}

pub fn find_entrypoint(container: &Container) -> Option<i32> {
    let path = format!("/proc/{0}/task/{0}/children", container.id());
    let children = std::fs::read_to_string(path).ok()?;
    Some(children.split_whitespace().next()?.parse().unwrap())
}
