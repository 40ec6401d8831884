//! The readiness probe of one daemon's container: local health only, or a standby's permission.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::future::try_join_all;
use tokio::process::Command;
use tokio::time::timeout;

use super::changes::Changes;
use super::daemon::Daemon;
use super::pod::Pod;
use crate::ops::chain;
use crate::ovs::run::run as run_tool;

/// Timeout of the whole probe.
const PROBE_BOUND: Duration = Duration::from_secs(8);
/// Timeout of one call to a daemon.
const ANSWER_BOUND: Duration = Duration::from_millis(2500);
/// Timeout of a standby's program check. The node may be busy.
const PROGRAMS_BOUND: Duration = Duration::from_secs(5);
/// How long a probe waits for a grant. Kubelet probes a standby every ten seconds: without this wait a rollout
/// loses five seconds at each pod on average.
const GRANT_WITHIN: Duration = Duration::from_secs(6);

/// `ovn-chassis hook ready`.
#[derive(Debug, Clone, clap::Args)]
pub struct ReadyArgs {
    /// The daemon of this container
    daemon: Daemon,
    #[command(flatten)]
    pod: Pod,
}

/// Runs the probe and prints the result. Kubelet copies stdout into its event.
pub(super) async fn run(args: ReadyArgs) -> ExitCode {
    let verdict = timeout(PROBE_BOUND, judge(&args.pod, args.daemon)).await;
    match verdict.unwrap_or_else(|_| Err(anyhow!("no answer within {} s", PROBE_BOUND.as_secs()))) {
        Ok(how) => {
            println!("{}: {how}", args.daemon);
            ExitCode::SUCCESS
        }
        Err(why) => {
            println!("{}: not ready: {}", args.daemon, chain(why.as_ref()));
            ExitCode::FAILURE
        }
    }
}

/// Returns the probe's message. An error means not ready.
async fn judge(pod: &Pod, daemon: Daemon) -> anyhow::Result<String> {
    let holder = pod.claim(daemon).holder()?;
    if holder.as_ref() == Some(&pod.uid) {
        let answers = try_join_all(answers_for(daemon).iter().map(|one| ask(pod, *one))).await?;
        return Ok(format!("answers: {}", answers.join(", ")));
    }
    if pod.lacks_certificate() {
        bail!("waits for this node's own certificate");
    }
    let holder = holder.context("nobody holds the claim yet")?;
    let is_granted = || Ok(pod.node.folder.read_grants()?.contains(&pod.uid));
    if !Changes::of(&pod.node.folder)
        .until(GRANT_WITHIN, is_granted)
        .await?
    {
        bail!(
            "stands by: pod {holder} works, and the controller has not let this pod take over yet"
        );
    }
    try_join_all(
        answers_for(daemon)
            .iter()
            .map(|one| check_programs(*one, PROGRAMS_BOUND)),
    )
    .await?;
    Ok(format!("stands by for pod {holder}, granted"))
}

/// The daemons whose health this container's probe tells. Each probe is a process that kubelet starts in a container, so the
/// `ovs` pod has one for both of its daemons.
fn answers_for(daemon: Daemon) -> &'static [Daemon] {
    match daemon {
        Daemon::OvsVswitchd => &[Daemon::OvsdbServer, Daemon::OvsVswitchd],
        Daemon::OvsdbServer => &[Daemon::OvsdbServer],
        Daemon::OvnController => &[Daemon::OvnController],
    }
}

/// Returns the version line of one of this pod's daemons.
async fn ask(pod: &Pod, daemon: Daemon) -> anyhow::Result<String> {
    if let Some(blocker) = pod.node.folder.read_blocker(daemon) {
        bail!("{daemon} is waiting: {blocker}");
    }
    if !pod.node.folder.is_running(daemon)? {
        bail!(
            "{daemon} is not started; before its first start it waits for the settings of this node"
        );
    }
    let answer = daemon.ask(&pod.node.dirs, "version", ANSWER_BOUND).await;
    let answer = answer.with_context(|| format!("{daemon} does not answer"))?;
    Ok(answer.lines().next().unwrap_or_default().to_owned())
}

/// Runs all programs that the container needs, in parallel. A broken image fails here, before it takes over.
pub(super) async fn check_programs(daemon: Daemon, deadline: Duration) -> anyhow::Result<()> {
    let checks = daemon.programs().iter().map(|program| async move {
        let answer = run_tool(Command::new(program).arg("--version"), deadline).await;
        answer.with_context(|| format!("the image cannot run {program}"))
    });
    try_join_all(checks).await.map(|_| ())
}
