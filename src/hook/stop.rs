//! Stops one daemon gracefully. The pre-stop hook uses this, and so does the entrypoint on SIGTERM.

use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, timeout, timeout_at};

use super::daemon::Daemon;
use super::lock::{LockError, poll};
use super::migration::{export_if_requested, prepare_export};
use super::pod::Pod;
use crate::ovs::appctl;

/// Timeout of the hook. The rest of the pod's 60 seconds is for SIGTERM and for the agent, which ends last.
const HOOK_BOUND: Duration = Duration::from_secs(40);
/// How long a daemon may take to accept the command. The claim is locked meanwhile, so this also bounds how long the
/// other hook waits.
const EXIT_CALL: Duration = Duration::from_secs(3);
/// How long to wait for the end before the command is sent once more. A daemon that was still starting has not heard
/// the first one.
const BEFORE_ASKING_AGAIN: Duration = Duration::from_secs(5);
/// A daemon that refuses connections is still starting, or just ending: ask again soon.
const BEFORE_ASKING_A_DEAF_ONE: Duration = Duration::from_millis(100);
/// Time that `ovsdb-server` reserves for its own stop while it waits for `ovs-vswitchd`.
const FOR_OVSDB_SERVER: Duration = Duration::from_secs(5);

/// `ovn-chassis hook pre-stop`.
#[derive(Debug, Clone, clap::Args)]
pub struct PreStopArgs {
    /// The daemon of this container
    daemon: Daemon,
    /// Upper bound of the whole hook, in seconds
    #[arg(long, default_value_t = HOOK_BOUND.as_secs(), value_parser = clap::value_parser!(u64).range(1..=600), value_name = "SECONDS")]
    within: u64,
    #[command(flatten)]
    pod: Pod,
}

/// Runs the hook.
pub(super) async fn run(args: PreStopArgs) -> anyhow::Result<()> {
    let PreStopArgs {
        daemon,
        within,
        pod,
    } = args;
    let deadline = Instant::now() + Duration::from_secs(within);
    let (folder, claim) = (&pod.node.folder, pod.claim(daemon));
    // A standby leaves without a trace: it has nothing to stop, and the sockets it can see are another pod's.
    if !claim.is_own()? {
        tracing::info!("{daemon}: another pod holds the claim; nothing to stop");
        return Ok(());
    }
    // The hook is a process of the pod: as long as it works, the pod's claim is no orphan.
    let _member = folder.join(&pod.uid)?;
    let _hook = timeout_at(deadline, poll(|| folder.try_lock_hook(daemon)))
        .await
        .with_context(|| {
            format!("{daemon} is still there: another run of this hook works on it")
        })??;
    {
        // Under the claim's lock, so that the entrypoint has either started the daemon already or will see the mark
        // and not start it.
        let _locked = claim.lock().await?;
        if !claim.is_own()? {
            return Ok(());
        }
        folder.set_stopping(daemon, Some(&pod.uid))?;
    }
    stop_daemon(
        &pod,
        daemon,
        deadline.saturating_duration_since(Instant::now()),
    )
    .await
}

/// Ends `daemon`, if this pod holds its claim, and gives up the claim when no daemon of it is left. A second call finds the
/// daemon gone and changes nothing.
pub(super) async fn stop_daemon(pod: &Pod, daemon: Daemon, bound: Duration) -> anyhow::Result<()> {
    let begun = Instant::now();
    let deadline = begun + bound;
    let left = || deadline.saturating_duration_since(Instant::now());
    let (folder, claim) = (&pod.node.folder, pod.claim(daemon));
    if daemon == Daemon::OvsdbServer {
        // The other hook handles a hung ovs-vswitchd. Without this limit, no time would be left to stop ovsdb-server.
        let patience = bound
            .saturating_sub(FOR_OVSDB_SERVER)
            .max(bound.mul_f64(0.6));
        if !is_gone_within(pod, Daemon::OvsVswitchd, patience).await? {
            let waited = patience.as_secs_f64();
            tracing::warn!(
                "ovs-vswitchd is still there after {waited:.0} s; ovsdb-server goes first"
            );
        }
        if let Err(error) = prepare_export(pod).await {
            tracing::error!("flow-restore-wait may be left in the exported database: {error:#}");
        }
    } else if folder.is_running(daemon)?
        && claim.is_own()?
        && let Err(error) = prepare_hand_over(pod, daemon, bound).await
    {
        // A stop that costs packets is better than none.
        tracing::warn!("{daemon}: its hand-over is not in order: {error}");
    }
    // The kernel's flows stay, and so does the Chassis row. Never `--cleanup`, never a plain `exit` of
    // `ovn-controller`: either one takes the node off the network until the successor is up.
    let gently: &[&str] = if daemon == Daemon::OvnController {
        &["--restart"]
    } else {
        &[]
    };
    let mut last = "it was never asked".to_owned();
    loop {
        // What is sent under the claim's lock cannot reach a successor: the successor starts nothing before it has
        // taken the claim.
        if let Ok(locked) = timeout_at(deadline, claim.lock()).await {
            let locked = locked?;
            if !claim.is_own()? {
                tracing::info!("{daemon}: the claim has passed on; nothing to stop");
                return Ok(());
            }
            if !folder.is_running(daemon)? {
                if daemon == Daemon::OvsdbServer
                    && let Err(error) = export_if_requested(pod)
                {
                    tracing::error!("cannot refresh the exported database: {error:#}");
                }
                let released = if release_if_last(pod, daemon)? {
                    "; the claim is given up"
                } else {
                    ""
                };
                tracing::info!(
                    "{daemon}: gone after {:.2} s{released}",
                    begun.elapsed().as_secs_f64()
                );
                return Ok(());
            }
            let socket = daemon.control_socket(&pod.node.dirs);
            let answer = appctl::ask(&socket, "exit", gently, EXIT_CALL.min(left())).await;
            drop(locked);
            let ask_again = if answer.is_ok() {
                BEFORE_ASKING_AGAIN
            } else {
                BEFORE_ASKING_A_DEAF_ONE
            };
            last = answer.map_or_else(
                |error| error.to_string(),
                |_| "it accepted the command to exit".to_owned(),
            );
            if is_gone_within(pod, daemon, ask_again.min(left())).await? {
                continue;
            }
        }
        if Instant::now() >= deadline {
            bail!(
                "{daemon} is still there after {:.0} s ({last})",
                begun.elapsed().as_secs_f64()
            );
        }
    }
}

/// Waits for a warm restart of the other daemon, then records what the successor needs.
async fn prepare_hand_over(pod: &Pod, daemon: Daemon, bound: Duration) -> anyhow::Result<()> {
    pod.node.before_stop(daemon, bound).await?;
    // Without this list, the successor's tunnels drop packets until their BFD sessions are up.
    if daemon == Daemon::OvsVswitchd {
        pod.node.note_tunnels().await
    } else {
        Ok(())
    }
}

/// Gives up the claim when the daemon that ended was the last one beneath it. The caller has locked the claim.
pub(super) fn release_if_last(pod: &Pod, daemon: Daemon) -> Result<bool, LockError> {
    for other in Daemon::ALL
        .into_iter()
        .filter(|other| other.claim() == daemon.claim())
    {
        if pod.node.folder.is_running(other)? {
            return Ok(false);
        }
    }
    pod.claim(daemon).give_up()
}

/// Waits for the daemon's lock, which the daemon's own process holds to its very end. A vanished socket file would
/// prove nothing: the successor's may be there already.
async fn is_gone_within(pod: &Pod, daemon: Daemon, bound: Duration) -> Result<bool, LockError> {
    let gone = poll(|| Ok((!pod.node.folder.is_running(daemon)?).then_some(())));
    // Err: it is still there.
    timeout(bound, gone)
        .await
        .map_or(Ok(false), |gone| gone.map(|()| true))
}
