//! The agent of one node: applies the OVNChassisNode to the local database, and reports the node's state.
//!
//! ```text
//! observe   the OVNChassisNode (one watch), the local database (one monitor), the daemons (their control sockets)
//! decide    what differs, what to write, what to report                                            pure: decide/
//! act       one ovs-vsctl, only while this pod holds the claim
//! report    server-side apply of the status, when it says something new
//! ```
//!
//! The agent connects only to the node's own database. While the API server is unreachable, it works from its cache.

mod certificate;
mod decide;
mod host;
pub mod metrics;
mod observe;
mod report;
mod settings;
mod warm_restart;
mod work;
mod workloads;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;

use crate::hook::changes::Changes;
use crate::hook::claim::Claim;
use crate::hook::daemon::Daemon;
use crate::hook::lock::{LockError, RunFolder};
use crate::hook::pod::Node;
use crate::k8s::connect;
use crate::ops::{Health, Metrics, Shutdown, chain, http, one_thread};
use metrics::AgentMetrics;

pub use settings::AgentArgs;

/// How long the holder of the claim may be without a process before this pod takes the claim. The entrypoints use the same time.
const ORPHAN_GRACE: Duration = Duration::from_secs(3);
/// How often to retry a port that is in use. The previous pod's agent holds the port until that pod ends.
const BIND_EVERY: Duration = Duration::from_secs(1);

/// Runs the agent until SIGTERM.
pub fn run(args: AgentArgs) -> ExitCode {
    one_thread::run(async {
        let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;
        tokio::select! {
            () = shutdown.requested() => Ok(ExitCode::SUCCESS),
            result = run_for_ever(&args) => match result? {},
        }
    })
}

/// Works while this pod holds the claim, and stands by otherwise.
async fn run_for_ever(args: &AgentArgs) -> anyhow::Result<Infallible> {
    let node = Node {
        dirs: args.dirs(),
        folder: RunFolder::at(&args.run_dir),
    };
    // Shows the other pods that this one has a living process.
    let _alive = node.folder.join(&args.pod_uid)?;
    let claim = Claim::new(
        node.folder.clone(),
        Daemon::OvsdbServer,
        args.pod_uid.clone(),
    );
    let changes = Changes::of(&node.folder);
    let lost = async || {
        while claim.is_own()? {
            changes.next().await;
        }
        Ok::<_, LockError>(())
    };
    let (health, metrics) = (Health::default(), Metrics::default());
    let own = AgentMetrics::register(&metrics);
    loop {
        while !claim.wait(ORPHAN_GRACE).await? {
            // The pre-stop hook ran: the pod ends, unless one of its containers starts again.
            changes.next().await;
        }
        tracing::info!("node {}: active", args.node_name);
        let client = connect().await?;
        tokio::select! {
            result = work::work(args, client, &node, &claim, &health, &own) => match result? {},
            lost = lost() => {
                lost?;
                tracing::info!("node {}: the claim has passed on", args.node_name);
            }
            never = serve(args.metrics_addr, &health, &metrics) => match never {},
        }
    }
}

/// Serves health and metrics. A port that is taken does not hold up the work.
async fn serve(address: SocketAddr, health: &Health, metrics: &Metrics) -> Infallible {
    let mut said = false;
    loop {
        match http::bind(address).await {
            Ok(listener) => break http::serve(listener, health.clone(), metrics.clone()).await,
            Err(error) if !said => {
                tracing::warn!("{}; trying again every second", chain(error.as_ref()));
                said = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_EVERY).await;
    }
}
