//! A simulated node: its directories, its pods and their processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_support::daemon::{self, CommandError};
use test_support::logs;
use test_support::timers::{DEAD_HOLDER_GRACE_PERIOD, Timer};
use test_support::world::LOG_FILTER;

pub const OVSDB: &str = "ovsdb-server";
pub const VSWITCHD: &str = "ovs-vswitchd";
pub const CONTROLLER: &str = "ovn-controller";

const BINARY: &str = env!("CARGO_BIN_EXE_ovn-chassis");
pub const UNSHARE: [&str; 5] = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// Runs a command in a network namespace that seems to have a kernel datapath.
pub const WITH_DATAPATH: [&str; 6] = [
    "unshare",
    "--net",
    "sh",
    "-c",
    r#"ip link add ovs-system type veth && exec "$@""#,
    "sh",
];
/// Long enough for a loaded machine. A passing test never reaches it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Makes an entrypoint restart its daemon in place, however briefly that has run.
pub const RESTART_IN_PLACE: Timer = Timer::new("STABLE_UPTIME_THRESHOLD", 0);

/// The preStop script, installed the way the init container does it for `spec.image`.
static PRE_STOP_SCRIPT: LazyLock<PathBuf> = LazyLock::new(|| {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hooks-install");
    run(Command::new(BINARY).arg("install").arg(&dir));
    dir.join("hooks/pre-stop")
});

pub struct Node {
    root: tempfile::TempDir,
    /// A directory that is prepended to the pods' `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The network namespace of the daemons. Without one, they use dummy devices.
    pub network: Option<PathBuf>,
    /// If set, new pods wait for the node's certificate in this directory.
    pub certificate_dir: Option<PathBuf>,
    /// The containers' `runAsGroup`.
    pub group: u32,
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
            certificate_dir: None,
            group: 0,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub fn pod<'a>(&'a self, uid: &'a str) -> Pod<'a> {
        Pod { node: self, uid }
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

    /// Writes the node's settings, as the agent would.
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

#[derive(Clone, Copy)]
pub struct Pod<'a> {
    node: &'a Node,
    pub uid: &'a str,
}

/// The result of running a hook.
#[derive(Debug)]
pub struct Outcome {
    pub code: i32,
    /// Standard output, followed by standard error.
    pub text: String,
}

impl Outcome {
    fn capture(command: &mut Command) -> Self {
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

impl Pod<'_> {
    /// Builds a command with this pod's environment.
    ///
    /// Nothing else is inherited, which shows that the hooks need no API server.
    fn command(&self, executable: &Path) -> Command {
        let node = self.node;
        let mut path = std::env::var("PATH").unwrap();
        if let Some(bin_dir) = &node.bin_dir {
            path = format!("{}:{path}", bin_dir.display());
        }

        let mut command = Command::new(executable);
        command
            .env_clear()
            .env("PATH", path)
            .envs(std::env::vars().filter(|(name, _)| name == "OVS_PKGDATADIR"))
            .env("POD_UID", self.uid)
            .env("OVS_RUNDIR", node.path("ovs"))
            .env("OVN_RUNDIR", node.path("ovn"))
            .env("OVS_DBDIR", node.path("etc"))
            .env("OVN_CHASSIS_RUN_DIR", node.path("run"));
        if let Some(dir) = &node.certificate_dir {
            command.env("OVN_CHASSIS_CERTIFICATE_DIR", dir);
        }
        command
    }

    fn hook(&self, name: &str) -> Command {
        let mut command = self.command(Path::new(BINARY));
        command.args(["hook", name]);
        command
    }

    fn spawn(&self, command: &mut Command, log_name: &str) -> Container {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let log = self
            .node
            .path(&format!("logs/{number:04}-{}-{log_name}", self.uid));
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

    /// Runs a shell script in its own PID namespace, without our entrypoint.
    pub fn run_as_pid_1(&self, script: &str) -> Container {
        let mut command = self.command(Path::new("sh"));
        self.start_container("script", wrap(&UNSHARE, command.args(["-c", script])))
    }

    /// Runs a shell script behind `hook start`, on a host that has a kernel datapath.
    pub fn start_external(&self, daemon: &str, script: &str, timers: &[Timer]) -> Container {
        self.start_external_in(&WITH_DATAPATH, daemon, script, timers)
    }

    /// `wrapper` is a command such as `unshare`.
    pub fn start_external_in(
        &self,
        wrapper: &[&str],
        daemon: &str,
        script: &str,
        timers: &[Timer],
    ) -> Container {
        let mut command = self.hook("start");
        command
            .args([daemon, "--", "sh", "-c", script])
            .env_remove("POD_UID")
            .env("RUST_LOG", LOG_FILTER)
            .envs(timers.iter().map(|timer| timer.variable()));
        self.start_container(daemon, wrap(wrapper, &command))
    }

    /// Runs the preStop hook of a sidecar mode pod in the namespaces of a process.
    pub fn pre_stop_beside(&self, pid: i32, daemon: &str) -> Outcome {
        let nsenter = ["nsenter", "--pid", "--mount", "--target", &pid.to_string()];
        let mut hook = self.command(&PRE_STOP_SCRIPT);
        Outcome::capture(&mut wrap(&nsenter, hook.arg(daemon)))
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

    fn start_container(&self, daemon: &str, mut command: Command) -> Container {
        if let Some(network) = &self.node.network {
            let name = network.file_name().unwrap().to_str().unwrap();
            command = wrap(&["ip", "netns", "exec", name], &command);
        }
        self.spawn(command.gid(self.node.group), daemon)
    }

    /// Starts both containers of the `ovs` pod and waits until they are ready and the bridges exist.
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
        Outcome::capture(self.command(&PRE_STOP_SCRIPT).args(["--operator", daemon]))
    }

    pub fn pre_stop_with_timeout(&self, daemon: &str, seconds: u64) -> Outcome {
        let timeout = format!("--timeout={seconds}");
        Outcome::capture(
            self.command(&PRE_STOP_SCRIPT)
                .args(["--operator", daemon, &timeout]),
        )
    }

    /// Starts the preStop hook in the background.
    pub fn spawn_pre_stop(&self, daemon: &str) -> Container {
        self.spawn_pre_stop_with(daemon, &["--operator"])
    }

    pub fn spawn_pre_stop_with(&self, daemon: &str, flags: &[&str]) -> Container {
        let log_name = format!("{daemon}-pre-stop");
        let mut command = self.command(&PRE_STOP_SCRIPT);
        command.args(flags).arg(daemon);
        self.spawn(command.env("RUST_LOG", LOG_FILTER), &log_name)
    }

    pub fn export(&self) -> Outcome {
        Outcome::capture(&mut self.hook("export"))
    }

    pub fn ready(&self, daemon: &str) -> Outcome {
        Outcome::capture(self.hook("ready").arg(daemon))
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
fn wrap(wrapper: &[&str], command: &Command) -> Command {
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

/// Runs `ovs-appctl` against `ovs-vswitchd`.
pub fn appctl(node: &Node, arguments: &[&str]) -> String {
    run(Command::new("timeout")
        .args(["10", "ovs-appctl", "-t"])
        .arg(node.path("ovs/ovs-vswitchd.ctl"))
        .args(arguments))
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
