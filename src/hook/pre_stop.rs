//! The preStop hook of a daemon's container.

use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;

use super::stop::stop_daemon;
use super::{external, gateway};
use crate::host::daemon::Daemon;
use crate::host::lock::poll;
use crate::host::pod::{Pod, PodArgs, PodKind};

/// The pod's grace period has 60 seconds for the stop. The rest is for SIGTERM and the agent.
const HOOK_TIMEOUT: Duration = Duration::from_secs(40);

/// Arguments of `ovn-chassis hook pre-stop`.
#[derive(Debug, Clone, clap::Args)]
pub struct PreStopArgs {
    /// The daemon of this container
    daemon: Daemon,
    /// How long to wait for the gateway ports to leave (ovs-vswitchd). The pod's
    /// terminationGracePeriodSeconds should be 60 more
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=gateway::MAX_MOVE_SECONDS))]
    move_timeout: u64,
    /// Timeout of the stop after that, for tests
    #[arg(long, hide = true, default_value_t = HOOK_TIMEOUT.as_secs(), value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    #[command(flatten)]
    pod: PodArgs,
}

/// Runs the preStop hook.
pub(super) async fn run(args: PreStopArgs) -> anyhow::Result<()> {
    let daemon = args.daemon;
    let move_timeout = Duration::from_secs(args.move_timeout);
    let stop_timeout = Duration::from_secs(args.timeout);
    match args.pod.kind() {
        PodKind::Managed(pod) => run_managed(&pod, daemon, move_timeout, stop_timeout).await,
        PodKind::External(node) => {
            external::stop::run(&node, daemon, move_timeout, stop_timeout).await
        }
    }
}

async fn run_managed(
    pod: &Pod,
    daemon: Daemon,
    move_timeout: Duration,
    stop_timeout: Duration,
) -> anyhow::Result<()> {
    let state_dir = &pod.node.state_dir;
    let claim = pod.claim(daemon);

    // A standby has nothing to stop: the sockets that it can see belong to another pod.
    if !claim.is_held()? {
        tracing::info!("{daemon}: another pod holds the claim; nothing to stop");
        return Ok(());
    }

    // The hook counts as a process of the pod, so the claim is not orphaned while it runs.
    let _member = state_dir.join(&pod.uid)?;
    let _hook_lock = timeout(
        move_timeout + stop_timeout,
        poll(|| state_dir.try_lock_hook(daemon)),
    )
    .await
    .with_context(|| format!("timed out waiting for another preStop hook of {daemon}"))??;

    let mut _request = None;
    if daemon == Daemon::OvsVswitchd {
        _request = Some(gateway::move_ports(&pod.node, move_timeout).await);
    } else if gateway::may_host_ports(&pod.node) {
        gateway::wait_for_switch(&pod.node).await;
    }

    // With the claim locked, the entrypoint has either started the daemon already, or will see the
    // marker and not start it.
    let claim_lock = claim.lock().await?;
    if !claim.is_held()? {
        return Ok(());
    }
    state_dir.set_stopping(daemon, Some(&pod.uid))?;
    drop(claim_lock);

    stop_daemon(pod, daemon, stop_timeout).await
}
