//! Child processes that can be paused, killed and restarted, and that never outlive the test.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::timers::Timer;

/// Makes an OVS or OVN daemon log to stderr only, which [`Daemon`] captures.
pub(crate) const LOG_TO_CONSOLE: [&str; 3] = ["-vconsole:info", "-vsyslog:off", "-vfile:off"];

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

struct SpawnRequest {
    command: Command,
    reply: Sender<io::Result<Child>>,
}

/// Spawns `command` from a thread that lives as long as the test binary.
///
/// The kernel sends the parent-death signal when the parent *thread* exits (prctl(2)), and a test's
/// thread exits with the test, while pooled servers must keep running.
fn spawn_from_static_thread(command: Command) -> io::Result<Child> {
    static SPAWNER: LazyLock<Sender<SpawnRequest>> = LazyLock::new(|| {
        let (sender, requests) = mpsc::channel::<SpawnRequest>();
        thread::Builder::new()
            .name("spawner".into())
            .spawn(move || {
                for mut request in requests {
                    let _ = request.reply.send(request.command.spawn());
                }
            })
            .expect("failed to start the spawner thread");
        sender
    });

    let (reply, response) = mpsc::channel();
    SPAWNER
        .send(SpawnRequest { command, reply })
        .expect("the spawner thread has exited");
    response.recv().expect("the spawner thread has exited")
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Describes how to start a [`Daemon`]. Unlike [`Command`], it can be cloned and edited.
#[derive(Clone, Debug)]
pub struct DaemonCommand {
    /// The name used in messages and for the log file.
    pub name: String,
    pub path: PathBuf,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The file that receives stdout and stderr.
    pub log: PathBuf,
}

impl DaemonCommand {
    /// Creates a command that logs to `<log_dir>/<name>.log`.
    pub fn new(name: &str, path: impl Into<PathBuf>, log_dir: &Path) -> Self {
        Self {
            name: name.into(),
            path: path.into(),
            arguments: Vec::new(),
            environment: Vec::new(),
            log: log_dir.join(format!("{name}.log")),
        }
    }

    pub fn arg(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    pub fn args<S: Into<String>>(mut self, arguments: impl IntoIterator<Item = S>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Adds a flag whose value is a path.
    pub fn path_arg(self, flag: &str, path: &Path) -> Self {
        self.arg(flag).arg(path.display().to_string())
    }

    pub fn env(mut self, key: &str, value: impl Into<String>) -> Self {
        self.environment.push((key.into(), value.into()));
        self
    }

    /// Sets policy timers of an `ovn-chassis` process.
    pub fn timers(mut self, timers: &[Timer]) -> Self {
        self.environment
            .extend(timers.iter().map(|timer| timer.variable()));
        self
    }

    /// Sets an environment variable whose value is a path.
    pub fn path_env(self, key: &str, path: &Path) -> Self {
        self.env(key, path.display().to_string())
    }

    pub fn start(self) -> Daemon {
        Daemon::start(self)
    }

    fn to_command(&self) -> io::Result<Command> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(&self.path)
            .args(&self.arguments)
            .envs(self.environment.iter().cloned())
            .env_remove("KUBERNETES_SERVICE_HOST")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0);
        Ok(command)
    }
}

/// A child process. Its process group is killed on drop.
pub struct Daemon {
    pub command: DaemonCommand,
    child: Option<Child>,
    exit_status: Option<ExitStatus>,
    paused: AtomicBool,
}

impl Daemon {
    pub fn start(daemon_command: DaemonCommand) -> Self {
        let mut daemon = Self {
            command: daemon_command,
            child: None,
            exit_status: None,
            paused: AtomicBool::new(false),
        };
        daemon.respawn();
        daemon
    }

    /// Starts the process after it has exited. Output is appended to the same log file.
    pub fn respawn(&mut self) {
        let name = &self.command.name;
        assert!(self.child.is_none(), "{name} is already running");

        let child = self
            .command
            .to_command()
            .and_then(spawn_from_static_thread)
            .unwrap_or_else(|error| panic!("failed to start {name}: {error}"));
        self.child = Some(child);
        self.exit_status = None;
        self.paused.store(false, Ordering::Relaxed);
    }

    /// Returns the PID, unless the process has been reaped.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns a memory figure of `/proc/PID/status` in KiB, such as `VmRSS`. See proc(5).
    pub fn memory_kb(&self, figure: &str) -> usize {
        let pid = self.pid().expect("the process is not running");
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let (_, value) = status.split_once(&format!("{figure}:")).unwrap();
        value.split_whitespace().next().unwrap().parse().unwrap()
    }

    /// Returns `true` if the test has neither killed nor paused the process.
    pub fn is_active(&self) -> bool {
        self.pid().is_some() && !self.paused.load(Ordering::Relaxed)
    }

    fn running_pid(&self) -> Pid {
        match &self.child {
            Some(child) => pid_of(child),
            None => panic!("{} is not running", self.command.name),
        }
    }

    /// Suspends the process group with `SIGSTOP`. Its connections stay open.
    pub fn pause(&self) {
        killpg(self.running_pid(), Signal::SIGSTOP).expect("failed to send SIGSTOP");
        self.paused.store(true, Ordering::Relaxed);
    }

    /// Resumes the process group with `SIGCONT`.
    pub fn resume(&self) {
        killpg(self.running_pid(), Signal::SIGCONT).expect("failed to send SIGCONT");
        self.paused.store(false, Ordering::Relaxed);
    }

    /// Sends `SIGKILL` to the process group and reaps the process.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = killpg(pid_of(&child), Signal::SIGKILL);
            self.exit_status = child.wait().ok();
        }
    }

    /// Sends `SIGTERM`.
    pub fn request_termination(&self) {
        kill(self.running_pid(), Signal::SIGTERM).expect("failed to send SIGTERM");
    }

    /// Sends `SIGTERM` and waits for the process to exit. Panics after `timeout`.
    #[track_caller]
    pub fn terminate(&mut self, timeout: Duration) -> ExitStatus {
        self.request_termination();
        self.wait(timeout)
    }

    /// Waits for the process to exit. Panics after `timeout`.
    #[track_caller]
    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            assert!(
                start.elapsed() < timeout,
                "{} did not exit within {timeout:?}; last log lines:\n{}",
                self.command.name,
                self.log_tail(40)
            );
            thread::sleep(EXIT_POLL_INTERVAL);
        }
    }

    /// Returns the exit status if the process has exited.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        if let Some(child) = &mut self.child
            && let Ok(Some(status)) = child.try_wait()
        {
            self.exit_status = Some(status);
            self.child = None;
        }
        self.exit_status
    }

    pub fn is_running(&mut self) -> bool {
        self.try_wait().is_none() && self.child.is_some()
    }

    /// Panics with the end of the log if the process has exited.
    #[track_caller]
    pub fn assert_running(&mut self) {
        if let Some(status) = self.try_wait() {
            panic!(
                "{} exited unexpectedly ({status}); last log lines:\n{}",
                self.command.name,
                self.log_tail(30)
            );
        }
    }

    /// Returns the signal that terminated a process, if any.
    pub fn termination_signal(status: ExitStatus) -> Option<i32> {
        status.signal()
    }

    /// Returns everything that the process has written to stdout and stderr.
    pub fn log(&self) -> String {
        let bytes = fs::read(&self.command.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the [`tail`] of the log.
    pub fn log_tail(&self, count: usize) -> String {
        tail(&self.log(), count)
    }
}

/// Returns the last `count` lines of a log. Trace lines are left out, as there are too many.
pub fn tail(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| !line.contains(" TRACE "))
        .collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Why [`run`] failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("{command}: {source}")]
    Io { command: String, source: io::Error },
    /// `output` is stdout followed by stderr.
    #[error("{command}: {status}: {output}")]
    Failed {
        command: String,
        status: ExitStatus,
        output: String,
    },
}

impl CommandError {
    /// Returns the exit code, unless the command did not start or was killed.
    pub fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Io { .. } => None,
            Self::Failed { status, .. } => status.code(),
        }
    }
}

/// Runs a command to completion and returns its stdout. It is killed after `timeout`.
///
/// # Errors
///
/// Fails if the command cannot be started or does not exit with status 0.
pub fn run(command: &mut Command, timeout: Duration) -> Result<String, CommandError> {
    let command_line = format!("{command:?}");
    let io_error = |source| CommandError::Io {
        command: command_line.clone(),
        source,
    };
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(io_error)?;

    let pid = pid_of(&child);
    let (cancel_watchdog, cancelled) = mpsc::channel::<()>();
    thread::spawn(move || {
        if cancelled.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    });
    let output = child.wait_with_output().map_err(io_error)?;
    drop(cancel_watchdog);

    let stdout = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(CommandError::Failed {
            command: command_line,
            status: output.status,
            output: format!("{stdout}{stderr}"),
        });
    }
    Ok(stdout.into_owned())
}

/// Returns the user and system CPU time of a process.
pub fn read_cpu_seconds(pid: u32) -> f64 {
    /// `USER_HZ`, the unit of the CPU times in proc(5).
    const TICKS_PER_SECOND: f64 = 100.0;

    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // The command name is in parentheses and may contain spaces.
    let (_, after_command) = stat.rsplit_once(')').unwrap();
    let fields: Vec<_> = after_command.split_whitespace().collect();
    let user_ticks: f64 = fields[11].parse().unwrap();
    let system_ticks: f64 = fields[12].parse().unwrap();
    (user_ticks + system_ticks) / TICKS_PER_SECOND
}
