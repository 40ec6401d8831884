//! `ovn-chassis hook`: the flags, and the choice between your own pods and those of the operator.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use ovn_chassis_runtime::ops::duration::seconds_in;
use ovn_chassis_runtime::ops::{Shutdown, one_thread};

use crate::hook::gateway::MAX_MOVE_SECONDS;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::state_dir::PodUid;
use crate::operator::hook::migration::{ExportArgs, request_export};
use crate::operator::hook::pod::Pod;
use crate::operator::hook::ready::ReadyArgs;
use crate::operator::hook::start::{OPERATOR_HEADING, StartOptions};
use crate::{hook, operator};

/// The pod's grace period has 60 seconds for the stop. The rest is for SIGTERM and the agent.
const HOOK_TIMEOUT_SECONDS: u32 = 40;

/// Commands that run inside the daemons' containers.
#[derive(Debug, Clone, clap::Args)]
pub struct HookArgs {
    #[command(subcommand)]
    command: HookCommand,
}

#[derive(Debug, Clone, clap::Subcommand)]
enum HookCommand {
    /// Run a daemon in the foreground, as PID 1 of its container
    ///
    /// Runs the command after `--`, which must start the daemon with --pidfile. Keeps the kernel's
    /// flows until ovn-controller has installed new ones.
    ///
    /// With --operator, waits until the pod holds the node lock and the daemon's lock is free. Then
    /// creates or converts the database (ovsdb-server), or waits until it has a system-id and an
    /// ovn-remote (the other daemons). A daemon that crashes after more than a minute is restarted.
    /// If it crashes sooner, or twice in ten minutes, the container exits with the daemon's status.
    Start(StartArgs),
    /// Wait for gateway ports to move, then stop a daemon gracefully
    ///
    /// Takes at most 60 seconds more than --move-timeout. Exits with status 1 if it fails to ask
    /// the daemon to stop.
    PreStop(PreStopArgs),
    /// Check that the daemon responds, or that a replacement pod could take over
    ///
    /// Exits within eight seconds: with status 0 if ready, otherwise with status 1 and the reason
    /// on stdout.
    #[command(hide = true)]
    Ready(ReadyArgs),
    /// Copy conf.db to the run directory of Open vSwitch, to roll a migration back
    ///
    /// Run it in the node's ovs pod. The copy is refreshed when that pod stops, so it includes
    /// ports that are added in the meantime.
    Export(ExportArgs),
}

/// Arguments of `ovn-chassis hook start`.
#[derive(Debug, Clone, clap::Args)]
struct StartArgs {
    /// The daemon of this container
    daemon: Daemon,
    #[command(flatten)]
    options: StartOptions,
    #[command(flatten)]
    pod: PodArgs,
    /// The container's command. With --operator, additional arguments for the daemon
    #[arg(last = true, value_name = "ARGS")]
    arguments: Vec<OsString>,
}

/// Arguments of `ovn-chassis hook pre-stop`.
#[derive(Debug, Clone, clap::Args)]
struct PreStopArgs {
    /// The daemon of this container
    daemon: Daemon,
    /// How long to wait for gateway ports to move, in seconds or such as 5m.
    /// The pod's terminationGracePeriodSeconds should be 60 more
    #[arg(long, default_value_t = 300, value_name = "DURATION")]
    #[arg(value_parser = seconds_in(1..=MAX_MOVE_SECONDS))]
    move_timeout: u32,
    /// Timeout of the stop after that, for tests
    #[arg(long, hide = true, default_value_t = HOOK_TIMEOUT_SECONDS, value_name = "DURATION")]
    #[arg(value_parser = seconds_in(1..=600))]
    timeout: u32,
    #[command(flatten)]
    pod: PodArgs,
}

/// The flags that `start` and `pre-stop` share.
#[derive(Debug, Clone, clap::Args)]
struct PodArgs {
    #[command(flatten)]
    node: LocalNode,
    /// This is one of the operator's pods
    #[arg(long, requires = "pod_uid", help_heading = OPERATOR_HEADING)]
    operator: bool,
    /// Directory in which ovn-controller waits for this node's certificate; overrides --tls-dir
    #[arg(long, env = "OVN_CHASSIS_CERTIFICATE_DIR", value_name = "DIR")]
    #[arg(help_heading = OPERATOR_HEADING)]
    certificate_dir: Option<PathBuf>,
    /// This pod's metadata.uid
    #[arg(long, env = "POD_UID", value_name = "UID")]
    #[arg(help_heading = OPERATOR_HEADING)]
    pod_uid: Option<PodUid>,
}

/// Whose pod a hook runs in.
enum PodKind {
    Operator(Pod),
    Sidecar(LocalNode),
}

impl PodArgs {
    fn kind(&self) -> PodKind {
        let mut node = self.node.clone();
        node.dirs.is_sidecar_mode = !self.operator;
        match self.pod_uid.clone().filter(|_| self.operator) {
            Some(uid) => PodKind::Operator(Pod {
                node,
                certificate_dir: self.certificate_dir.clone(),
                uid,
            }),
            None => PodKind::Sidecar(node),
        }
    }
}

/// Runs a hook and returns its exit code.
pub fn run(args: HookArgs) -> ExitCode {
    one_thread::run(async {
        match args.command {
            HookCommand::Start(args) => start(args).await,
            HookCommand::PreStop(args) => pre_stop(args).await.map(|()| ExitCode::SUCCESS),
            HookCommand::Ready(args) => Ok(operator::hook::ready::run(args).await),
            HookCommand::Export(args) => request_export(&args).map(|()| ExitCode::SUCCESS),
        }
    })
}

async fn start(args: StartArgs) -> anyhow::Result<ExitCode> {
    // This must come first: PID 1 ignores SIGTERM as long as it has no handler.
    let shutdown = Shutdown::on_signals().context("cannot install signal handlers")?;
    match args.pod.kind() {
        PodKind::Sidecar(node) => {
            hook::start::run(&node, args.daemon, &args.arguments, &shutdown).await
        }
        PodKind::Operator(pod) => {
            let args = operator::hook::start::StartArgs {
                daemon: args.daemon,
                options: args.options,
                daemon_arguments: args.arguments,
            };
            operator::hook::start::run(&pod, &args, &shutdown).await
        }
    }
}

async fn pre_stop(args: PreStopArgs) -> anyhow::Result<()> {
    let daemon = args.daemon;
    let move_timeout = Duration::from_secs(args.move_timeout.into());
    let stop_timeout = Duration::from_secs(args.timeout.into());
    match args.pod.kind() {
        PodKind::Sidecar(node) => {
            hook::pre_stop::run(&node, daemon, move_timeout, stop_timeout).await
        }
        PodKind::Operator(pod) => {
            operator::hook::pre_stop::run(&pod, daemon, move_timeout, stop_timeout).await
        }
    }
}
