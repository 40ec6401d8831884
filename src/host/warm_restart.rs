//! The steps of a warm restart, during which the kernel keeps forwarding.
//!
//! - `ovs-vswitchd` starts with `flow-restore-wait`, so the kernel keeps its flows until the
//!   OpenFlow tables are complete again.
//! - `ovn-controller` leaves the old flows in the tables until it has computed new ones. Before
//!   OVN 25.09, its entrypoint sees to that.
//!
//! A state file per daemon records the restart in progress, so that any later process can finish
//! it. Normally the agent does so as soon as the flows are installed, or the entrypoint of
//! `ovs-vswitchd` once it has restored the old ones. Otherwise a watchdog in that entrypoint
//! removes `flow-restore-wait` after a timeout. One lock serializes all steps.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::changes::Changes;
use super::computation::{Computation, SAMPLE_INTERVAL, Sample};
use super::daemon::Daemon;
use super::node::LocalNode;
use super::state_dir::{LockError, poll, read_state, replace_state, try_lock};
use crate::ovs::appctl::{AppctlError, ControllerUsage};
use crate::ovs::datapath::{self, MAX_COMPUTATION_TIME, WAIT_BEFORE_CLEAR_KEY};
use crate::ovs::openflow::connection::Connection;

/// How long a restart waits for its flows, not counting the time that a new `ovn-controller` spends
/// computing them.
pub const FLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// When the watchdog clears `flow-restore-wait`.
const WATCHDOG_TIMEOUT: PolicyTimer = PolicyTimer::new("WATCHDOG_TIMEOUT", FLOW_TIMEOUT);
/// A daemon that takes longer to answer is busy.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// State file with the [`uptime`] in milliseconds at which a new `ovn-controller` was last working.
const PROGRESS_FILE: &str = "ovn-controller.progress";
/// A daemon exits within this time, so an older [`Phase::Stopping`] is stale.
const TERMINATION_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// After one daemon has begun to stop, how long the other one waits for it to be started again.
const NEXT_START_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of a stop's timeout that is not spent on waiting for the other daemon's warm restart.
const RESERVED_STOP_PERIOD: Duration = Duration::from_secs(10);
/// How long a stalled database may delay the start of `ovs-vswitchd`.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Each step holds the lock for a few short calls.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether the other daemon's warm restart expired, and to retry changing the
/// flag.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The phase of a daemon's warm restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    /// The old daemon is being stopped. There is nothing to undo yet.
    Stopping,
    /// The new daemon is starting: `flow-restore-wait` is set, or `ovn-controller` has not
    /// installed its flows yet.
    WaitingForFlows,
    /// The wait timed out, and the flows are still missing.
    Overdue,
}

/// The state of a daemon's warm restart, stored as `PHASE MILLISECONDS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WarmRestart {
    /// The current phase.
    pub phase: Phase,
    /// The machine's [`uptime`] when the phase began. A reboot ends every warm restart.
    pub since: Duration,
}

impl WarmRestart {
    /// Returns the age of the phase. A start in the future predates a reboot and counts as expired.
    pub fn age(&self, now: Duration) -> Duration {
        now.checked_sub(self.since).unwrap_or(Duration::MAX)
    }

    /// Returns how long the restart has made no progress, given [`LocalNode::read_progress`].
    pub fn stalled_for(&self, progress_at: Duration, now: Duration) -> Duration {
        let since_progress = now.checked_sub(progress_at).unwrap_or(Duration::MAX);
        self.age(now).min(since_progress)
    }

    /// Returns whether this restart of `daemon` should still delay a stop of the other daemon.
    pub fn is_in_flight(&self, daemon: Daemon, now: Duration) -> bool {
        let max_age = match (self.phase, daemon) {
            (Phase::Overdue, _) => return false,
            (Phase::Stopping, _) => NEXT_START_TIMEOUT,
            (Phase::WaitingForFlows, Daemon::OvnController) => FLOW_TIMEOUT,
            // The running ovn-controller gets half of the timeout to install its flows. That leaves
            // the other half for the ovn-controller that replaces it.
            (Phase::WaitingForFlows, _) => FLOW_TIMEOUT / 2,
        };
        self.age(now) < max_age
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (phase, since) = text.trim().split_once(' ')?;
        Some(Self {
            phase: phase.parse().ok()?,
            since: Duration::from_millis(since.parse().ok()?),
        })
    }

    fn serialize(self) -> String {
        format!("{} {}\n", self.phase, self.since.as_millis())
    }
}

/// Returns the machine's uptime, which is unaffected by changes to the system clock.
pub fn uptime() -> Duration {
    // Every supported kernel has this clock.
    clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map(Duration::from)
        .unwrap_or_default()
}

/// An ID that changes with each boot, and so tells whether a stored [`uptime`] is still valid.
/// Empty if it cannot be read.
pub fn read_boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

impl LocalNode {
    fn restart_file(&self, daemon: Daemon) -> PathBuf {
        self.state_dir.file(format!("{daemon}.restart"))
    }

    /// Reads the state of the daemon's warm restart.
    ///
    /// A stale [`Phase::Stopping`] is ignored: the stop failed, or no new daemon started.
    pub fn read_restart(&self, daemon: Daemon) -> Option<WarmRestart> {
        let text = read_state(&self.restart_file(daemon)).ok()?;
        let restart = WarmRestart::parse(&text)?;
        if restart.phase == Phase::Stopping && restart.age(uptime()) >= TERMINATION_GRACE_PERIOD {
            return None;
        }
        Some(restart)
    }

    /// Reads the state of `ovs-vswitchd`'s restart if it is in [`Phase::WaitingForFlows`].
    pub(crate) fn read_flow_restore_wait(&self) -> Option<WarmRestart> {
        self.read_restart(Daemon::OvsVswitchd)
            .filter(|restart| restart.phase == Phase::WaitingForFlows)
    }

    /// Reads the [`uptime`] at which a new `ovn-controller` was last seen computing its flows.
    pub fn read_progress(&self) -> Duration {
        let text = read_state(&self.state_dir.file(PROGRESS_FILE)).unwrap_or_default();
        Duration::from_millis(text.trim().parse().unwrap_or_default())
    }

    fn record_progress(&self) {
        let text = format!("{}\n", uptime().as_millis());
        if let Err(error) = replace_state(&self.state_dir.file(PROGRESS_FILE), &text) {
            tracing::debug!("the restart may time out early: {error}");
        }
    }

    fn write_restart(&self, daemon: Daemon, restart: Option<WarmRestart>) -> Result<(), LockError> {
        if self.read_restart(daemon) == restart {
            return Ok(());
        }
        let text = restart.map(WarmRestart::serialize).unwrap_or_default();
        replace_state(&self.restart_file(daemon), &text)
    }

    fn enter_phase(&self, daemon: Daemon, phase: Phase) -> Result<(), LockError> {
        let since = uptime();
        self.write_restart(daemon, Some(WarmRestart { phase, since }))
    }

    /// Enters [`Phase::Overdue`] but keeps the start time, so that the agent still recognizes the
    /// flows that were installed since then as new.
    fn mark_overdue(&self, daemon: Daemon) -> Result<(), LockError> {
        let since = match self.read_restart(daemon) {
            Some(restart) if restart.phase != Phase::Stopping => restart.since,
            // The start time is unknown if we did not set the flag, so flows of any age count.
            _ => Duration::ZERO,
        };
        let phase = Phase::Overdue;
        self.write_restart(daemon, Some(WarmRestart { phase, since }))
    }

    /// Takes the lock that serializes the steps.
    ///
    /// Returns `None` on timeout. The step then runs without the lock, because a stuck process must
    /// not prevent the flag from being cleared.
    async fn lock_warm_restart(&self) -> Result<Option<File>, LockError> {
        let path = self.state_dir.file("warm-restart.lock");
        match timeout(LOCK_TIMEOUT, poll(|| try_lock(&path))).await {
            Ok(lock) => lock.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Sets `flow-restore-wait` before `ovs-vswitchd` starts, unless there are no kernel flows to
    /// preserve. A failure is only logged.
    ///
    /// This waits for a stalled database. Without the flag, the daemon would delete the kernel's
    /// flows as soon as the database responds again. Waiting loses no time, because the daemon
    /// cannot work without its database.
    pub(crate) async fn begin_flow_restore_wait(&self) {
        let mut result = self.try_begin_flow_restore_wait().await;
        if let Err(error) = &result {
            tracing::warn!("cannot set flow-restore-wait yet: {error}");
            let deadline = Instant::now() + DATABASE_TIMEOUT;
            while datapath::uses_kernel_datapath(&self.dirs).await.is_err()
                && Instant::now() < deadline
            {
                sleep(POLL_INTERVAL).await;
            }
            result = self.try_begin_flow_restore_wait().await;
        }

        match result {
            Ok(true) => {
                tracing::info!("set flow-restore-wait until the switch has its flows")
            }
            Ok(false) => tracing::info!("no kernel flows to preserve"),
            Err(error) => {
                tracing::warn!("cannot set flow-restore-wait, expect packet loss: {error}")
            }
        }
    }

    /// Returns whether the flag was set.
    async fn try_begin_flow_restore_wait(&self) -> anyhow::Result<bool> {
        let _lock = self.lock_warm_restart().await?;
        if datapath::uses_kernel_datapath(&self.dirs).await? != Some(true) {
            self.write_restart(Daemon::OvsVswitchd, None)?;
            return Ok(false);
        }

        // Write the state file first, in case this process dies in between. The agent removes a
        // leftover file within seconds, but a leftover `flow-restore-wait` only after a minute.
        self.enter_phase(Daemon::OvsVswitchd, Phase::WaitingForFlows)?;
        datapath::set_flow_restore_wait(&self.dirs).await?;
        Ok(true)
    }

    /// Clears `flow-restore-wait`.
    ///
    /// If `overdue`, the state stays [`Phase::Overdue`] until the flows are installed, so that the
    /// agent can report it.
    pub async fn end_flow_restore_wait(&self, overdue: bool) -> anyhow::Result<()> {
        let _lock = self.lock_warm_restart().await?;
        let previous = self.read_restart(Daemon::OvsVswitchd);

        // Write the state first, because the agent reads it when the database changes. The flag is
        // cleared even if this fails.
        if overdue && let Err(error) = self.mark_overdue(Daemon::OvsVswitchd) {
            tracing::warn!("cannot record that the flows are overdue: {error}");
        }

        // Only a running ovs-vswitchd can acknowledge the change.
        let wait = self.is_running(Daemon::OvsVswitchd);
        if let Err(error) = datapath::remove_flow_restore_wait(&self.dirs, wait).await {
            self.write_restart(Daemon::OvsVswitchd, previous)?;
            return Err(error.into());
        }

        if !overdue {
            self.write_restart(Daemon::OvsVswitchd, None)?;
        }
        Ok(())
    }

    /// Clears `flow-restore-wait` if the entrypoint has set it, because the pod stops before the
    /// flows are installed. The next pod may have nothing that clears it.
    pub(crate) async fn cancel_flow_restore_wait(&self) {
        if self.read_flow_restore_wait().is_none() {
            return;
        }
        if let Err(error) = self.end_flow_restore_wait(false).await {
            tracing::warn!("flow-restore-wait may still be set at the next start: {error}");
        }
    }

    /// Clears `flow-restore-wait` if the switch `can_forward` with restored flows, or else once the
    /// restart has stalled for [`WATCHDOG_TIMEOUT`].
    ///
    /// Returns the delay until the next call, or `None` once the flag is cleared. Only the next
    /// start sets it again.
    pub(crate) async fn run_watchdog(&self, can_forward: bool) -> Option<Duration> {
        let timeout = WATCHDOG_TIMEOUT.get();
        let restart = self.read_flow_restore_wait()?;
        if can_forward {
            match self.end_flow_restore_wait(false).await {
                Ok(()) => tracing::info!("cleared flow-restore-wait: the flows are restored"),
                Err(error) => tracing::warn!("cannot clear flow-restore-wait yet: {error}"),
            }
            return Some(POLL_INTERVAL);
        }

        let remaining = timeout.saturating_sub(restart.stalled_for(self.read_progress(), uptime()));
        if !remaining.is_zero() {
            return Some(remaining);
        }

        let seconds = timeout.as_secs_f64();
        match self.end_flow_restore_wait(true).await {
            Ok(()) => tracing::warn!("the watchdog cleared flow-restore-wait after {seconds:.0} s"),
            Err(error) => {
                tracing::error!("cannot clear flow-restore-wait after {seconds:.0} s: {error}");
            }
        }
        Some(POLL_INTERVAL)
    }

    /// Preserves the old flows and records the restart, before `ovn-controller` starts.
    pub(crate) async fn begin_flow_install(&self) -> Result<(), LockError> {
        if let Err(error) = self.delay_flow_install().await {
            tracing::warn!("ovn-controller may clear the old flows too early: {error}");
        }

        let _lock = self.lock_warm_restart().await?;
        self.enter_phase(Daemon::OvnController, Phase::WaitingForFlows)
    }

    /// Delays it only if there are flows to keep, in the kernel or in the tables.
    async fn delay_flow_install(&self) -> Result<(), AppctlError> {
        let is_restarting = self.read_flow_restore_wait().is_some();
        if !is_restarting && !datapath::may_have_flows(&self.dirs).await? {
            return datapath::remove_wait_before_clear(&self.dirs).await;
        }
        if let Some(value) = datapath::set_wait_before_clear(&self.dirs).await? {
            tracing::warn!(
                "external_ids:{WAIT_BEFORE_CLEAR_KEY} is {value}, so OVN before 25.09 replaces the \
                 old flows after that many milliseconds, even with partial ones; remove the key to \
                 make it wait until they are complete"
            );
        }
        Ok(())
    }

    /// Waits until the new `ovn-controller` has computed its flows, and then lets it install them.
    /// Meanwhile, it keeps both restarts from timing out, for at most [`MAX_COMPUTATION_TIME`].
    ///
    /// Starts no child process.
    pub(crate) async fn allow_flow_install(&self) {
        let mut computation = Computation::default();
        let mut previous_flows = None;
        let mut deadline = None;
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let sample = self.sample_controller().await;
            computation.record(sample);
            if sample.is_working() {
                let now = Instant::now();
                if now < *deadline.get_or_insert(now + MAX_COMPUTATION_TIME) {
                    self.record_progress();
                }
            }

            if previous_flows.is_none() {
                let count = timeout(QUERY_TIMEOUT, self.count_flows()).await;
                previous_flows = count.ok().and_then(Result::ok);
            }
            if !previous_flows.is_some_and(|flows| computation.is_finished(flows)) {
                continue;
            }
            match datapath::remove_wait_before_clear(&self.dirs).await {
                Ok(()) => return tracing::info!("ovn-controller has computed its flows"),
                Err(error) => tracing::debug!("cannot end the wait of ovn-controller: {error}"),
            }
        }
    }

    /// Asks `ovn-controller` how far it has come with its flows.
    pub async fn sample_controller(&self) -> Sample {
        let call =
            |command| Daemon::OvnController.call_any_instance(&self.dirs, command, QUERY_TIMEOUT);
        match tokio::try_join!(call("connection-status"), call("memory/show")) {
            Ok((status, usage)) => Sample::Answered {
                is_connected: status == "connected",
                usage: ControllerUsage::parse(&usage),
            },
            Err(AppctlError::NoReply(_)) => Sample::Busy,
            Err(_) => Sample::Absent,
        }
    }

    /// Returns the number of flows in the integration bridge.
    async fn count_flows(&self) -> anyhow::Result<u64> {
        let bridge = datapath::fetch_integration_bridge(&self.dirs).await?;
        let mut switch = Connection::open(&self.dirs.openflow_socket(&bridge)).await?;
        Ok(switch.count_flows().await?)
    }

    /// Records that the flows of `ovn-controller` are installed, or that they are `overdue`.
    pub async fn finish_flow_install(&self, overdue: bool) -> anyhow::Result<()> {
        let _lock = self.lock_warm_restart().await?;
        if overdue {
            self.mark_overdue(Daemon::OvnController)?;
        } else {
            self.write_restart(Daemon::OvnController, None)?;
        }
        Ok(())
    }

    /// Waits for a warm restart of the other daemon to finish, then marks `daemon` as stopping.
    ///
    /// The daemon that is marked first goes first, so the two cannot deadlock. Only the operator's
    /// pods call this.
    pub(crate) async fn begin_stop(
        &self,
        daemon: Daemon,
        stop_timeout: Duration,
    ) -> Result<(), LockError> {
        let other = if daemon == Daemon::OvnController {
            Daemon::OvsVswitchd
        } else {
            Daemon::OvnController
        };
        let deadline = Instant::now() + other_restart_timeout(stop_timeout);
        let changes = Changes::watch(&self.state_dir);
        let mut is_logged = false;

        loop {
            let lock = self.lock_warm_restart().await?;
            let is_blocked = self
                .read_restart(other)
                .is_some_and(|restart| restart.is_in_flight(other, uptime()));
            if !is_blocked || Instant::now() >= deadline {
                return self.enter_phase(daemon, Phase::Stopping);
            }
            drop(lock);

            if !is_logged {
                tracing::info!("{daemon}: waiting for the warm restart of {other}");
                is_logged = true;
            }
            // The other warm restart can expire without any file changing.
            let next_poll = deadline.min(Instant::now() + POLL_INTERVAL);
            let _ = timeout_at(next_poll, changes.next()).await;
        }
    }
}

/// Returns how much of `stop_timeout` may be spent on waiting for the other daemon's warm restart.
fn other_restart_timeout(stop_timeout: Duration) -> Duration {
    stop_timeout
        .saturating_sub(RESERVED_STOP_PERIOD)
        .max(stop_timeout.mul_f64(0.5))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Checks a warm restart that began at an uptime of 100 seconds.
    fn in_flight_at(phase: Phase, daemon: Daemon, now: u64) -> bool {
        let since = Duration::from_secs(100);
        WarmRestart { phase, since }.is_in_flight(daemon, Duration::from_secs(now))
    }

    #[test]
    fn state_round_trips() {
        let since = Duration::from_millis(12_345);
        for phase in [Phase::Stopping, Phase::WaitingForFlows, Phase::Overdue] {
            let restart = WarmRestart { phase, since };
            assert_eq!(WarmRestart::parse(&restart.serialize()), Some(restart));
        }
    }

    #[test]
    fn ignores_malformed_state() {
        for text in ["", "waiting-for-flows", "waiting-for-flows x", "other 5"] {
            assert_eq!(WarmRestart::parse(text), None);
        }
    }

    #[rstest]
    #[case(Phase::Stopping, Daemon::OvsVswitchd, 105)]
    #[case(Phase::Stopping, Daemon::OvnController, 105)]
    #[case(Phase::WaitingForFlows, Daemon::OvnController, 160)]
    #[case(Phase::WaitingForFlows, Daemon::OvsVswitchd, 130)]
    fn restart_expires(#[case] phase: Phase, #[case] daemon: Daemon, #[case] expiry: u64) {
        assert!(in_flight_at(phase, daemon, expiry - 1));
        assert!(!in_flight_at(phase, daemon, expiry));
    }

    #[test]
    fn overdue_restart_does_not_block() {
        assert!(!in_flight_at(Phase::Overdue, Daemon::OvsVswitchd, 100));
    }

    #[test]
    fn reboot_ends_the_restart() {
        assert!(!in_flight_at(
            Phase::WaitingForFlows,
            Daemon::OvsVswitchd,
            5
        ));
    }

    #[rstest]
    #[case(40, 30)]
    #[case(6, 3)]
    fn reserves_time_for_the_stop(#[case] stop_secs: u64, #[case] wait_secs: u64) {
        let timeout = other_restart_timeout(Duration::from_secs(stop_secs));
        assert_eq!(timeout, Duration::from_secs(wait_secs));
    }

    #[test]
    fn reads_the_restart_of_each_release() {
        for stored in test_support::releases::stored("run/ovs-vswitchd.restart") {
            let restart = WarmRestart::parse(&stored.text()).unwrap();
            assert_eq!(restart.serialize(), stored.text());
        }
    }
}
