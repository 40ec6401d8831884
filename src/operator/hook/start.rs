//! The entrypoint of a daemon's container.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use ovn_chassis_runtime::ops::{PolicyTimer, Shutdown};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::pod::Pod;
use super::ready::check_binaries;
use super::schema::prepare_database;
use super::supervise::{Exit, linger, supervise};
use super::{downgrade, takeover};
use crate::hook::child::exit_code;
use crate::host::daemon::Daemon;
use crate::host::warm_restart::uptime;
use crate::operator::foreign::remove_stale_files;
use crate::ovs::datapath::{is_configured, migrate_wait_before_clear, uses_kernel_datapath};
use crate::ovs::run::run as run_tool;
use crate::ovs::rundir::RunDirs;

const MIN_SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(250);
const SETTINGS_LOG_INTERVAL: Duration = Duration::from_secs(60);
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Even `--version` can be slow from a cold image on a busy node.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// OVS 3.1 creates no handler threads on a machine that booted less than ten seconds ago.
const VSWITCHD_BOOT_DELAY: Duration = Duration::from_secs(11);
/// A daemon that crashes after running this long is restarted in place. The kubelet would take
/// seconds, and `ovs-vswitchd` accepts no flows while `ovsdb-server` is down. An earlier crash
/// terminates the container, so that the kubelet counts the restart and backs off.
const STABLE_UPTIME_THRESHOLD: PolicyTimer =
    PolicyTimer::new("STABLE_UPTIME_THRESHOLD", Duration::from_secs(60));
/// A second crash within this time also terminates the container.
const CRASH_LOOP_THRESHOLD: Duration = Duration::from_secs(600);

/// The section of `--help` for the flags that have no effect without `--operator`.
pub const OPERATOR_HEADING: &str = "Options of the operator's pods";

/// The flags of `ovn-chassis hook start` in the operator's pods. The hidden one is for tests.
#[derive(Debug, Clone, clap::Args)]
pub struct StartOptions {
    /// Also listen on this TCP port of 127.0.0.1 (ovsdb-server)
    #[arg(long, value_name = "PORT")]
    #[arg(help_heading = OPERATOR_HEADING)]
    local_port: Option<u16>,
    /// Directory with tls.crt, tls.key and ca.crt, used if it has a key (ovn-controller)
    #[arg(long, default_value = "/etc/ovn-chassis/tls", value_name = "DIR")]
    #[arg(help_heading = OPERATOR_HEADING)]
    tls_dir: PathBuf,
    /// Start even if a previous installation ran a newer OVN (ovn-controller)
    #[arg(long)]
    #[arg(help_heading = OPERATOR_HEADING)]
    allow_downgrade: bool,
    /// Database schema to use instead of the image's (ovsdb-server)
    #[arg(long, hide = true, value_name = "FILE")]
    schema: Option<PathBuf>,
}

/// What to start.
pub struct StartArgs {
    pub daemon: Daemon,
    pub options: StartOptions,
    /// Additional arguments for the daemon.
    pub daemon_arguments: Vec<OsString>,
}

/// Starts and supervises the daemon, and returns the container's exit code.
pub async fn run(pod: &Pod, args: &StartArgs, shutdown: &Shutdown) -> anyhow::Result<ExitCode> {
    let daemon = args.daemon;
    let _member = pod.node.state_dir.join(&pod.uid)?;
    if pod.is_stopping(daemon)? {
        // The marker is stale: the kubelet does not start containers in a terminating pod.
        pod.node.state_dir.set_stopping(daemon, None)?;
    }

    let mut last_crash: Option<Instant> = None;
    loop {
        let child = tokio::select! {
            biased;
            () = shutdown.requested() => None,
            child = start(pod, args, last_crash.is_none()) => child?,
        };
        let Some(mut child) = child else {
            abort_start(pod, daemon, shutdown).await?;
            return Ok(ExitCode::SUCCESS);
        };

        let started_at = Instant::now();
        if daemon == Daemon::OvsdbServer {
            pod.node.restore_bfd_status(&mut child).await;
        }
        let status = match supervise(pod, daemon, child, shutdown).await? {
            Exit::Requested => return Ok(ExitCode::SUCCESS),
            Exit::Unexpected(status) => status,
        };

        let is_crash_loop = last_crash.is_some_and(|at| at.elapsed() < CRASH_LOOP_THRESHOLD);
        if is_crash_loop || started_at.elapsed() < STABLE_UPTIME_THRESHOLD.get() {
            return Ok(exit_code(status));
        }
        last_crash = Some(Instant::now());
        tracing::info!("{daemon}: restarting in place");
    }
}

/// Cleans up in a pod that terminates before its daemon has started.
async fn abort_start(pod: &Pod, daemon: Daemon, shutdown: &Shutdown) -> anyhow::Result<()> {
    tracing::info!("{daemon}: not starting because the pod is terminating");
    let is_held = pod.node_lock(daemon).is_held().unwrap_or(false);
    if daemon == Daemon::OvsVswitchd && is_held && !pod.node.is_running(daemon) {
        pod.node.cancel_flow_restore_wait().await;
    }
    linger(pod, daemon, shutdown).await
}

/// Prepares and starts the daemon. Returns `None` if this pod's preStop hook runs first.
///
/// Cancel-safe: the next start repairs any partial work.
async fn start(pod: &Pod, args: &StartArgs, is_first_start: bool) -> anyhow::Result<Option<Child>> {
    let daemon = args.daemon;

    // These steps run before the node lock is taken, so that a pod with an unusable image or
    // without a certificate never takes over from a working one.
    if is_first_start {
        check_binaries(daemon, COMMAND_TIMEOUT).await?;
    }
    if daemon == Daemon::OvnController && !args.options.allow_downgrade {
        downgrade::wait_while_downgrade(&pod.node, COMMAND_TIMEOUT).await?;
    }
    wait_for_certificate(pod).await;

    while pod.node_lock(daemon).wait().await? {
        if daemon != Daemon::OvsdbServer {
            wait_for_settings(pod, daemon).await;
        }
        let Some(lock) = takeover::acquire(pod, daemon).await? else {
            break;
        };

        prepare(pod, args).await?;
        if let Some(child) = spawn(pod, args, lock).await? {
            return Ok(Some(child));
        }
    }
    Ok(None)
}

/// Only blocks on the first start after a boot, or after the node's system-id has changed.
async fn wait_for_certificate(pod: &Pod) {
    if pod.lacks_certificate() {
        tracing::info!(
            "waiting for this node's own certificate; see the conditions of its OVNChassisNode"
        );
    }
    while pod.lacks_certificate() {
        sleep(CERTIFICATE_POLL_INTERVAL).await;
    }
}

/// Waits until the database has the node's identity.
///
/// Only blocks on a node's first start. Later starts use the stored settings, even if the API
/// server is unreachable.
async fn wait_for_settings(pod: &Pod, daemon: Daemon) {
    let since = Instant::now();
    while timeout(SETTINGS_LOG_INTERVAL, poll_settings(&pod.node.dirs, since))
        .await
        .is_err()
    {
        tracing::info!("{daemon}: still waiting for system-id and ovn-remote in the database");
    }
}

async fn poll_settings(dirs: &RunDirs, since: Instant) {
    while !is_configured(dirs).await {
        tracing::trace!("the settings are incomplete");
        // Poll quickly at first: during a pod replacement, ovsdb-server is back within 100 ms.
        let interval = since.elapsed() / 20;
        sleep(interval.clamp(MIN_SETTINGS_POLL_INTERVAL, MAX_SETTINGS_POLL_INTERVAL)).await;
    }
}

/// Removes stale files and prepares the database or the flows. The daemon's lock must be held.
async fn prepare(pod: &Pod, args: &StartArgs) -> anyhow::Result<()> {
    let daemon = args.daemon;
    for path in remove_stale_files(daemon, &pod.node.dirs)? {
        tracing::info!("{daemon}: removed stale file {}", path.display());
    }

    // Some versions of a running `ovn-controller` would also wait before they fill a new switch.
    if daemon != Daemon::OvsdbServer
        && let Err(error) = migrate_wait_before_clear(&pod.node.dirs).await
    {
        tracing::warn!("ovn-controller may install its flows at the wrong time: {error}");
    }

    match daemon {
        Daemon::OvsdbServer => {
            prepare_database(&pod.node.dirs.conf_db(), args.options.schema.as_deref()).await?;
        }
        Daemon::OvsVswitchd => prepare_vswitchd(pod, args).await,
        Daemon::OvnController => {
            downgrade::forget_previous_version(&pod.node)?;
            if let Err(error) = pod.node.begin_flow_install().await {
                tracing::warn!(
                    "a restart of ovs-vswitchd will not wait for ovn-controller's flows: {error}"
                );
            }
        }
    }
    Ok(())
}

/// Loads the kernel module, selects the OpenFlow rules to restore and sets `flow-restore-wait`.
async fn prepare_vswitchd(pod: &Pod, args: &StartArgs) {
    if let Some(delay) = VSWITCHD_BOOT_DELAY.checked_sub(uptime()) {
        let seconds = delay.as_secs_f64();
        tracing::info!("the machine has just booted; delaying ovs-vswitchd by {seconds:.1} s");
        sleep(delay).await;
    }

    let is_kernel_disabled = args
        .daemon_arguments
        .iter()
        .any(|argument| argument == "--disable-system");
    // This also works on a node's first start: a userspace bridge is created with the settings.
    let is_userspace = matches!(uses_kernel_datapath(&pod.node.dirs).await, Ok(Some(false)));
    if !is_kernel_disabled && !is_userspace {
        load_kernel_module().await;
    }

    pod.node.prepare_openflow_restore();
    pod.node.begin_flow_restore_wait().await;
}

/// A failure is not fatal: the kernel loads the module on demand, unless the host forbids that.
async fn load_kernel_module() {
    if Path::new("/sys/module/openvswitch").exists() {
        return;
    }

    let mut modprobe = Command::new("modprobe");
    modprobe.args(["-a", "openvswitch", "vport-geneve"]);
    if let Err(error) = run_tool(&mut modprobe, COMMAND_TIMEOUT).await {
        tracing::warn!("the kernel module openvswitch is not loaded yet: {error}");
    }
}

/// Spawns the daemon. Returns `None` if the preStop hook has run or the node lock has been lost.
///
/// The holder file is locked meanwhile, so either the hook finds a daemon to stop, or this function
/// finds the hook's marker.
async fn spawn(pod: &Pod, args: &StartArgs, daemon_lock: File) -> anyhow::Result<Option<Child>> {
    let daemon = args.daemon;
    let dirs = &pod.node.dirs;
    let node_lock = pod.node_lock(daemon);

    let _holder_guard = node_lock.lock_holder_file().await?;
    if !node_lock.is_held()? || pod.is_stopping(daemon)? {
        return Ok(None);
    }

    let tls_dir = pod
        .certificate_dir
        .as_deref()
        .unwrap_or(&args.options.tls_dir);
    let tls_dir = tls_dir.join("tls.key").exists().then_some(tls_dir);
    let local_remote = args
        .options
        .local_port
        .map(|port| format!("--remote=ptcp:{port}:127.0.0.1"));

    set_inherited_attributes(daemon);
    let child = Command::new(daemon.as_ref())
        .args(daemon.arguments(dirs, tls_dir))
        .args(local_remote)
        .args(&args.daemon_arguments)
        .env("OVS_RUNDIR", &dirs.ovs)
        .env("OVN_RUNDIR", &dirs.ovn)
        .env("OVS_DBDIR", &dirs.database)
        // The daemon holds the lock as its standard input, which it never reads. The lock is
        // therefore released exactly when the daemon exits, even if the entrypoint dies first.
        .stdin(daemon_lock)
        .spawn()
        .with_context(|| format!("cannot start {daemon}"))?;

    let pid = child.id().unwrap_or_default();
    tracing::info!("{daemon}: started with PID {pid}");
    if let Err(error) = link_control_socket(daemon, dirs, pid) {
        tracing::warn!("{daemon}: cannot link its control socket: {error}");
    }
    Ok(Some(child))
}

/// Makes the control socket available as `DAEMON.PID.ctl`, which ovs-appctl(8) derives from the
/// pidfile, and as `DAEMON.ctl`, which also works from other containers.
fn link_control_socket(daemon: Daemon, dirs: &RunDirs, pid: u32) -> std::io::Result<()> {
    let name_with_pid = format!("{daemon}.{pid}.ctl");
    if daemon == Daemon::OvnController {
        symlink(name_with_pid, daemon.stable_socket(dirs))
    } else {
        symlink(format!("{daemon}.ctl"), dirs.ovs.join(name_with_pid))
    }
}

/// Sets the open file limit and the umask that the daemon inherits.
fn set_inherited_attributes(daemon: Daemon) {
    // Container runtimes set a soft limit of 1,024 files, and ovs-vswitchd needs three per bridge.
    let result = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = result {
        tracing::warn!("{daemon}: cannot raise the open file limit: {error}");
    }

    if daemon != Daemon::OvnController {
        // Give the container's group (`spec.ovs.socketGroup`) access to the sockets.
        umask(Mode::S_IRWXO);
    }
}
