//! What runs around one daemon of the chassis: its entrypoint, its pre-stop hook, its readiness probe.
//!
//! Nothing here needs the API server or the agent. Two pods of one node share the run folder while one hands over to
//! the other; [`claim`] says which of the two acts, [`lock`] says which daemon is alive, and everything else follows
//! from these two.
//!
//! - `start` checks the programs, waits for the node's certificate, and takes the claim. It waits for the settings and takes the
//!   daemon's lock. Then it removes stale files, prepares the database or the flows, and starts the daemon. It stays until the
//!   pre-stop hook has ended.
//! - `pre-stop` does nothing without the claim. It marks the daemon as stopping and lets a warm restart of the other daemon
//!   finish. Then it sends `exit` and waits for the daemon's lock. The last daemon of the pod gives up the claim.
//! - `ready` asks the daemons if the pod has the claim. Otherwise it asks for the certificate, the grant and the programs.

pub mod changes;
pub mod claim;
pub mod daemon;
pub mod foreign;
pub mod install;
pub mod lock;
mod migration;
pub mod pod;
mod ready;
mod start;
mod stop;
mod supervise;
mod takeover;
mod tunnels;
pub mod warm_restart;

use std::process::ExitCode;

use crate::ops::one_thread;

/// `ovn-chassis hook`: entrypoint, pre-stop hook and readiness probe of the daemons' containers.
#[derive(Debug, Clone, clap::Args)]
pub struct HookArgs {
    #[command(subcommand)]
    command: HookCommand,
}

#[derive(Debug, Clone, clap::Subcommand)]
enum HookCommand {
    /// Process 1 of a daemon's container: waits for its turn, prepares, and runs the daemon in the foreground
    ///
    /// Waits until the pod holds the node's claim and the daemon's lock is free; makes or converts the database
    /// (ovsdb-server) or waits until the database has a system-id and an ovn-remote (the others); removes what a dead
    /// predecessor left. A daemon that ends by itself after more than a minute is started again; one that ends sooner, or
    /// twice in ten minutes, ends the container with its exit code. Asked to end, it ends with 0.
    Start(start::StartArgs),
    /// Ends the daemon the gentle way, in order, within 40 seconds; does nothing if another pod holds the claim
    ///
    /// Exit codes: 0 the daemon is gone, or was not ours to stop; 1 it is still there when the time is over.
    PreStop(stop::PreStopArgs),
    /// Readiness probe: the pod's daemon answers, or the pod stands by with working programs and is granted
    ///
    /// Exit codes: 0 ready; 1 not ready, with the reason on stdout. Ends within eight seconds.
    Ready(ready::ReadyArgs),
    /// Copy conf.db to the run directory of Open vSwitch, to roll a migration back
    ///
    /// Run it in the node's ovs pod. The copy is refreshed when that pod stops, so it includes ports
    /// that are added in the meantime.
    Export(migration::ExportArgs),
}

/// Runs one hook to its end. The exit code is the hook's.
pub fn run(args: HookArgs) -> ExitCode {
    one_thread::run(async {
        match args.command {
            HookCommand::Start(args) => start::run(args).await,
            HookCommand::PreStop(args) => stop::run(args).await.map(|()| ExitCode::SUCCESS),
            HookCommand::Export(args) => {
                migration::request_export(&args).map(|()| ExitCode::SUCCESS)
            }
            HookCommand::Ready(args) => Ok(ready::run(args).await),
        }
    })
}
