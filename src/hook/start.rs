//! The entrypoint of one daemon's container.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::daemon::Daemon;
use super::foreign::remove_dead_files;
use super::pod::Pod;
use super::ready::check_programs;
use super::supervise::{exit_code, linger, supervise};
use super::takeover;
use super::warm_restart::{FLAG_AT_MOST, uptime};
use crate::ops::Shutdown;
use crate::ovs::datapath::{is_configured, is_in_kernel};
use crate::ovs::run::run as run_tool;
use crate::ovs::rundir::RunDirs;
use crate::ovs::schema::prepare_database;

/// How often to ask the database for the settings: at first, and when they are missing for long.
const SETTINGS_POLL: Duration = Duration::from_millis(50);
const SETTINGS_POLL_AT_LAST: Duration = Duration::from_millis(250);
const CERTIFICATE_POLL: Duration = Duration::from_millis(500);
/// A program of a cold image on a busy node may take its time to answer `--version`.
const PROGRAM_BOUND: Duration = Duration::from_secs(30);
/// How often to log that the daemon waits for the settings.
const SAY_EVERY: Duration = Duration::from_secs(60);
/// OVS 3.1 computes no handler threads on a machine that booted less than ten seconds ago.
const UPTIME_FOR_VSWITCHD: Duration = Duration::from_secs(11);
/// A daemon that ran for so long is started again in its container when it crashes: kubelet would take seconds, and without
/// `ovsdb-server` `ovs-vswitchd` takes no flows. One that crashes sooner ends its container: kubelet counts the restart and makes
/// growing pauses.
const STEADY_AFTER: Duration = Duration::from_secs(60);
/// A second crash within this time ends the container, too.
const CRASHES_APART: Duration = Duration::from_secs(600);

/// `ovn-chassis hook start`.
#[derive(Debug, Clone, clap::Args)]
pub struct StartArgs {
    /// The daemon of this container
    daemon: Daemon,
    /// How long the holder of the claim may be without any process before a standby takes over, in milliseconds
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u64).range(0..=600_000), value_name = "MS")]
    orphan_grace_ms: u64,
    /// Another database schema than the image's own (ovsdb-server)
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Also listen on this TCP port of 127.0.0.1 (ovsdb-server)
    #[arg(long, value_name = "PORT")]
    local_port: Option<u16>,
    /// How long flow-restore-wait may be on (ovs-vswitchd), in milliseconds; for tests
    #[arg(long, hide = true, default_value_t = FLAG_AT_MOST.as_secs() * 1000, value_name = "MS")]
    flow_restore_wait_at_most_ms: u64,
    /// Folder with tls.crt, tls.key and ca.crt (ovn-controller); used when it holds them
    #[arg(long, default_value = "/etc/ovn-chassis/tls", value_name = "DIR")]
    tls_dir: PathBuf,
    /// How long a daemon has to have run to be started again in its container when it ends by itself, in milliseconds; for tests
    #[arg(long, hide = true, default_value_t = STEADY_AFTER.as_secs() * 1000, value_name = "MS")]
    steady_after_ms: u64,
    #[command(flatten)]
    pod: Pod,
    /// More arguments for the daemon itself
    #[arg(last = true, value_name = "DAEMON_ARGS")]
    daemon_arguments: Vec<OsString>,
}

/// Runs the container.
pub(super) async fn run(args: StartArgs) -> anyhow::Result<ExitCode> {
    // This comes first. Without a handler, process 1 ignores SIGTERM until the grace period ends.
    let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;
    let (daemon, pod) = (args.daemon, &args.pod);
    let _member = pod.node.folder.join(&pod.uid)?;
    if pod.is_stopping(daemon)? {
        // The mark is stale: kubelet does not start containers in a terminating pod.
        pod.node.folder.set_stopping(daemon, None)?;
    }
    let mut last_crash: Option<Instant> = None;
    loop {
        let started = tokio::select! {
            biased;
            () = shutdown.requested() => None,
            started = start(pod, &args, last_crash.is_none()) => started?,
        };
        let Some(mut child) = started else {
            tracing::info!("{daemon}: the pod ends before the daemon was started");
            if daemon == Daemon::OvsVswitchd && pod.claim(daemon).is_own().unwrap_or(false) {
                pod.node.give_up_flows().await;
            }
            linger(pod, daemon, &shutdown).await?;
            return Ok(ExitCode::SUCCESS);
        };
        let begun = Instant::now();
        if daemon == Daemon::OvsdbServer {
            pod.node.tell_tunnels(&mut child).await;
        }
        let flag_at_most = Duration::from_millis(args.flow_restore_wait_at_most_ms);
        let Some(status) = supervise(pod, daemon, child, &shutdown, flag_at_most).await? else {
            return Ok(ExitCode::SUCCESS);
        };
        let is_first = last_crash
            .replace(Instant::now())
            .is_none_or(|last| last.elapsed() >= CRASHES_APART);
        if !is_first || begun.elapsed() < Duration::from_millis(args.steady_after_ms) {
            return Ok(exit_code(status));
        }
        tracing::info!("{daemon}: starts again in its container");
    }
}

/// Prepares and starts the daemon. Returns None if this pod's pre-stop hook runs first. Cancel-safe: the next start repairs any
/// partial work.
async fn start(pod: &Pod, args: &StartArgs, is_first: bool) -> anyhow::Result<Option<Child>> {
    let daemon = args.daemon;
    if is_first {
        // The check comes before the claim, so a broken image never takes over from a working pod.
        check_programs(daemon, PROGRAM_BOUND).await?;
    }
    // A pod without a certificate must not take over either.
    wait_for_certificate(pod).await;
    while pod
        .claim(daemon)
        .wait(Duration::from_millis(args.orphan_grace_ms))
        .await?
    {
        if daemon != Daemon::OvsdbServer {
            wait_until_configured(pod, daemon).await;
        }
        let Some(lock) = takeover::acquire(pod, daemon).await? else {
            break;
        };
        for path in remove_dead_files(daemon, &pod.node.dirs)? {
            tracing::info!("{daemon}: removed the stale {}", path.display());
        }
        match daemon {
            Daemon::OvsdbServer => {
                prepare_database(&pod.node.dirs.conf_db(), args.schema.as_deref()).await?
            }
            Daemon::OvsVswitchd => before_vswitchd(pod, args).await,
            Daemon::OvnController => {
                if let Err(error) = pod.node.expect_flows().await {
                    tracing::warn!(
                        "a restart of ovs-vswitchd will not wait for the flows of this ovn-controller: {error}"
                    );
                }
            }
        }
        let child = spawn(pod, args, lock).await?;
        if child.is_some() {
            return Ok(child);
        }
    }
    Ok(None)
}

/// Only the first start after a boot waits, and one on a node whose system-id has changed.
async fn wait_for_certificate(pod: &Pod) {
    if pod.lacks_certificate() {
        tracing::info!(
            "waiting for this node's own certificate: the conditions of its OVNChassisNode say what is missing"
        );
    }
    while pod.lacks_certificate() {
        sleep(CERTIFICATE_POLL).await;
    }
}

/// Waits until the database knows who this node is. Only the first start of a node waits: later ones find what the
/// database holds, with or without an API server.
async fn wait_until_configured(pod: &Pod, daemon: Daemon) {
    let begun = Instant::now();
    let configured = async || {
        while !is_configured(&pod.node.dirs).await {
            // In a hand-over the server is there within a tenth of a second.
            sleep((begun.elapsed() / 20).clamp(SETTINGS_POLL, SETTINGS_POLL_AT_LAST)).await;
        }
    };
    while timeout(SAY_EVERY, configured()).await.is_err() {
        tracing::info!("{daemon}: still waiting for system-id and ovn-remote in the database");
    }
}

/// Loads the kernel module and sets `flow-restore-wait`, right before `ovs-vswitchd` starts.
async fn before_vswitchd(pod: &Pod, args: &StartArgs) {
    if let Some(left) = UPTIME_FOR_VSWITCHD.checked_sub(uptime()) {
        tracing::info!(
            "the machine booted just now: ovs-vswitchd waits for {:.1} s",
            left.as_secs_f64()
        );
        sleep(left).await;
    }
    let asked_without = args
        .daemon_arguments
        .iter()
        .any(|argument| argument == "--disable-system");
    // A node's first start finds the bridge as well if it is to be in user space: it comes with the settings.
    let in_user_space = matches!(is_in_kernel(&pod.node.dirs).await, Ok(Some(false)));
    if !asked_without && !in_user_space && !Path::new("/sys/module/openvswitch").exists() {
        // The kernel loads it by itself when the datapath is first asked for, unless the host forbids that; a failure
        // here decides nothing.
        let mut load = Command::new("modprobe");
        if let Err(error) = run_tool(
            load.args(["-a", "openvswitch", "vport-geneve"]),
            PROGRAM_BOUND,
        )
        .await
        {
            tracing::warn!("the kernel module openvswitch is not loaded yet: {error}");
        }
    }
    match pod.node.hold_flows().await {
        Ok(true) => tracing::info!("flow-restore-wait is set until ovn-controller's flows are in"),
        Ok(false) => tracing::info!("there are no flows in the kernel to keep"),
        Err(error) => {
            tracing::warn!("flow-restore-wait is not set, this start loses packets: {error}")
        }
    }
}

/// Starts the daemon, under the claim's lock: from here on either the hook sees a daemon to stop, or the entrypoint
/// saw the hook's mark. None: the hook came first, or the claim went to another pod while this one prepared.
async fn spawn(pod: &Pod, args: &StartArgs, lock: File) -> anyhow::Result<Option<Child>> {
    let (daemon, dirs) = (args.daemon, &pod.node.dirs);
    let claim = pod.claim(daemon);
    let _locked = claim.lock().await?;
    if !claim.is_own()? || pod.is_stopping(daemon)? {
        return Ok(None);
    }
    let tls = Some(pod.certificate_dir.as_deref().unwrap_or(&args.tls_dir))
        .filter(|tls| tls.join("tls.key").exists());
    prepare_process(daemon);
    let listener = args
        .local_port
        .map(|port| format!("--remote=ptcp:{port}:127.0.0.1"));
    let child = Command::new(daemon.as_ref())
        .args(daemon.arguments(dirs, tls))
        .args(listener)
        .args(&args.daemon_arguments)
        .env("OVS_RUNDIR", &dirs.ovs)
        .env("OVN_RUNDIR", &dirs.ovn)
        .env("OVS_DBDIR", &dirs.database)
        // The daemon holds the lock as its standard input, which it never reads. So the lock is released exactly when the daemon
        // exits, even if this entrypoint dies first.
        .stdin(lock)
        .spawn()
        .with_context(|| format!("cannot start {daemon}"))?;
    tracing::info!(
        "{daemon}: started as process {}",
        child.id().unwrap_or_default()
    );
    if let Err(error) = link_control_socket(daemon, dirs, child.id().unwrap_or_default()) {
        tracing::warn!("{daemon}: cannot link its control socket: {error}");
    }
    Ok(Some(child))
}

/// Makes the control socket available as `DAEMON.PID.ctl`, which ovs-appctl(8) derives from the
/// pidfile, and as `DAEMON.ctl`, which also works from other containers.
fn link_control_socket(daemon: Daemon, dirs: &RunDirs, pid: u32) -> std::io::Result<()> {
    let numbered = format!("{daemon}.{pid}.ctl");
    if daemon == Daemon::OvnController {
        symlink(numbered, daemon.plain_socket(dirs))
    } else {
        symlink(format!("{daemon}.ctl"), dirs.ovs.join(numbered))
    }
}

/// Sets the file limit and the umask that the daemon inherits.
fn prepare_process(daemon: Daemon) {
    // Container runtimes start processes with a soft limit of 1,024 open files; ovs-vswitchd needs three for each bridge.
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!("{daemon}: the limit of open files stays as it is: {error}");
    }
    if daemon != Daemon::OvnController {
        // The sockets of Open vSwitch are for the container's group too: `spec.ovs.socketGroup`.
        umask(Mode::S_IRWXO);
    }
}
