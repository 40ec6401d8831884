//! The entrypoint, the preStop hook and the readiness probe of each daemon's container.
//!
//! None of them talks to the API server. `external` has the hooks for the user's own pods, and
//! `gateway` the wait for gateway ports, which both kinds of pods share.
//!
//! The rest of this comment is about the operator's pods. During a handover, the old and the new pod
//! of a node share a state directory: `host::claim` decides which pod acts, and `host::lock` tracks
//! which daemons are running.
//!
//! - `start` checks the image's binaries and its OVN version, waits for the node's certificate and
//!   takes the claim. It waits for the node's settings, takes the daemon's lock, removes stale
//!   files, prepares the database or the flows and starts the daemon. It keeps running until the
//!   preStop hook exits.
//! - `pre-stop` does nothing without the claim. It marks the daemon as stopping, lets a warm
//!   restart of the other daemon finish, sends `exit` and waits for the daemon's lock. The last
//!   daemon of the pod releases the claim.
//! - `ready` queries the daemons if the pod holds the claim. For a standby it checks the
//!   certificate and the binaries.

mod downgrade;
mod external;
mod gateway;
pub mod install;
mod migration;
mod openflow;
mod pre_stop;
mod ready;
mod reconnect;
mod start;
mod stop;
mod supervise;
mod takeover;
mod tunnels;

use std::process::ExitCode;

use ovn_chassis_runtime::ops::one_thread;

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
    /// With --external, runs the command after `--`, and keeps the kernel's flows until
    /// ovn-controller has installed new ones.
    ///
    /// Otherwise, waits until the pod holds the node's claim and the daemon's lock is free. Then creates or
    /// converts the database (ovsdb-server), or waits until it has a system-id and an ovn-remote
    /// (the other daemons). A daemon that crashes after more than a minute is restarted. If it
    /// crashes sooner, or twice in ten minutes, the container exits with the daemon's status.
    Start(start::StartArgs),
    /// Wait for the node's gateway ports to leave, then stop a daemon gracefully
    ///
    /// Takes at most 40 seconds more than --move-timeout. Exits with status 1 if the daemon cannot
    /// be stopped.
    PreStop(pre_stop::PreStopArgs),
    /// Check that the daemon responds, or that a standby could take over
    ///
    /// Exits within eight seconds: with status 0 if ready, otherwise with status 1 and the reason
    /// on stdout.
    #[command(hide = true)]
    Ready(ready::ReadyArgs),
    /// Copy conf.db to the run directory of Open vSwitch, to roll a migration back
    ///
    /// Run it in the node's ovs pod. The copy is refreshed when that pod stops, so it includes
    /// ports that are added in the meantime.
    Export(migration::ExportArgs),
}

/// Runs a hook and returns its exit code.
pub fn run(args: HookArgs) -> ExitCode {
    one_thread::run(async {
        match args.command {
            HookCommand::Start(args) => start::run(args).await,
            HookCommand::PreStop(args) => pre_stop::run(args).await.map(|()| ExitCode::SUCCESS),
            HookCommand::Ready(args) => Ok(ready::run(args).await),
            HookCommand::Export(args) => {
                migration::request_export(&args).map(|()| ExitCode::SUCCESS)
            }
        }
    })
}
