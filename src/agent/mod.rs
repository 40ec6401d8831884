//! The agent, which runs on every node. It sets the gateway flag in the local Open vSwitch database,
//! reports the node's health, and takes part in the moves of gateway ports.
//!
//! ```text
//! observe   watch the OVNChassisNode and the local database, and probe the daemons
//! decide    compute the change and the status (pure, see `decide`)
//! act       run one ovs-vsctl, but only while this pod holds the node lock
//! report    update the status with server-side apply if it has changed
//! ```
//!
//! Start with `reconcile`, which has that loop and the tasks beside it. The only database that the
//! agent uses is the node's own. While the API server is unreachable, it works from its cache.

mod announcements;
pub(crate) mod apply;
mod args;
pub(crate) mod baseline;
pub(crate) mod check_result;
pub(crate) mod configurator;
pub(crate) mod decide;
mod gateway_probe;
pub(crate) mod health;
pub mod metrics;
pub(crate) mod observe;
mod reconcile;
mod report;
mod restart;
mod stop_requests;
mod sync_requests;
mod transfers;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use baseline::readiness::Readiness;
use configurator::Configurator;
use futures::future::OptionFuture;
use metrics::AgentMetrics;
use ovn_chassis_runtime::k8s::connect;
use ovn_chassis_runtime::ops::{Health, Metrics, Shutdown, format_error_chain, http, one_thread};
use tokio::sync::watch;

use crate::host::changes::Changes;
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::host::state_dir::{LockError, StateDir};

pub use args::AgentArgs;

/// How often to retry a port that is in use. The previous pod's agent holds it until it exits.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the agent until SIGTERM.
pub(crate) fn run<C: Configurator>(args: AgentArgs) -> ExitCode {
    one_thread::run(async {
        let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;
        tokio::select! {
            () = shutdown.requested() => Ok(ExitCode::SUCCESS),
            result = run_forever::<C>(&args) => match result? {},
        }
    })
}

/// Reconciles while this pod holds the node lock, and waits for the lock otherwise.
async fn run_forever<C: Configurator>(args: &AgentArgs) -> anyhow::Result<Infallible> {
    let node = LocalNode {
        dirs: args.dirs(),
        state_dir: StateDir::new(&args.run_dir),
    };
    // Shows other pods that this one has a running process.
    let _alive = node.state_dir.join(&args.pod_uid)?;
    let node_lock = C::node_lock(args, &node);
    let changes = Changes::watch(&node.state_dir);
    let health = Health::default();
    let mut readiness = (!args.operator)
        .then(|| Readiness::new(&node.state_dir, &args.pod_uid, args.template(), &health));
    let metrics = Metrics::default();
    let agent_metrics = AgentMetrics::register(&metrics);

    loop {
        while !node_lock.wait().await? {
            // Never in sidecar mode. In the operator's pods, the preStop hook releases the lock.
            // The pod then terminates, unless one of its containers restarts.
            changes.next().await;
        }
        tracing::info!("node {}: active", args.node_name);
        let client = connect().await?;

        let readiness = readiness.as_mut();
        let (publish_ip, node_ip) = watch::channel(None);
        let reconciler = reconcile::run::<C>(
            args,
            client,
            &node,
            &node_lock,
            readiness,
            &agent_metrics,
            publish_ip,
        );
        tokio::select! {
            result = reconciler => match result? {},
            result = wait_for_lock_loss(&node_lock, &changes) => {
                result?;
                tracing::info!("node {}: lost the node lock", args.node_name);
            }
            never = serve(args, node_ip, &health, &metrics) => match never {},
        }
    }
}

async fn wait_for_lock_loss(node_lock: &NodeLock, changes: &Changes) -> Result<(), LockError> {
    while node_lock.is_held()? {
        changes.next().await;
    }
    Ok(())
}

/// Serves health and metrics on the node's current address.
async fn serve(
    args: &AgentArgs,
    mut node_ip: watch::Receiver<Option<IpAddr>>,
    health: &Health,
    metrics: &Metrics,
) -> Infallible {
    loop {
        let address = args.metrics_address(*node_ip.borrow_and_update());
        let server = OptionFuture::from(address.map(|at| serve_at(at, health, metrics)));
        tokio::select! {
            Some(never) = server => match never {},
            Ok(_) = node_ip.wait_for(|ip| args.metrics_address(*ip) != address) => {}
            else => return std::future::pending().await,
        }
    }
}

/// Retries in the background while the port is in use.
async fn serve_at(address: SocketAddr, health: &Health, metrics: &Metrics) -> Infallible {
    let mut has_warned = false;
    loop {
        match http::bind(address).await {
            Ok(listener) => break http::serve(listener, health.clone(), metrics.clone()).await,
            Err(error) if !has_warned => {
                tracing::warn!(
                    "{}; retrying every second",
                    format_error_chain(error.as_ref())
                );
                has_warned = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}
