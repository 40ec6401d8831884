//! The steps of a warm restart, during which the kernel keeps forwarding. Hooks, entrypoints and the agent call them. A watchdog
//! limits how long a restart lasts.
//!
//! ```text
//! ovs-vswitchd      starts with flow-restore-wait: the kernel's flows stay until the bridge's tables are full again
//! ovn-controller    leaves the old flows in the tables until it has new ones, and is noted as on its way until these are
//!                   in, so that ovs-vswitchd does not restart meanwhile
//! ```
//!
//! One short file for each of the two says what is in flight, so that whoever comes later can end it. The agent ends it
//! as soon as what it observes allows; process 1 of `ovs-vswitchd`'s container takes the flag away when its time is
//! over. Each step happens under one lock.

use std::fs::File;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, timeout, timeout_at};

use super::changes::Changes;
use super::daemon::Daemon;
use super::lock::{LockError, poll, read, replace, try_lock};
use super::pod::Node;
use crate::ovs::datapath;

/// `flow-restore-wait` is never on for longer.
pub const FLAG_AT_MOST: Duration = Duration::from_secs(60);
/// The flows of a started `ovn-controller` hold nothing up for longer.
pub const ARRIVAL_AT_MOST: Duration = Duration::from_secs(40);
/// A pod terminates within this time. An older `stopping` note is stale.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// A standby starts its daemon within this time. The other daemon does not wait longer for it.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(5);
/// Time that a stop reserves for itself while it waits for the other daemon's hand-over.
const FOR_THE_STOP_ITSELF: Duration = Duration::from_secs(10);
/// How long a step waits for another one. Each is a few short calls.
const STEP_BOUND: Duration = Duration::from_secs(10);
/// How often a stop looks whether the time of the other daemon's hand-over is over, and a flag that stays is tried
/// again.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How far the warm restart of a daemon is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Phase {
    /// The old daemon is told to end; nothing has to be undone.
    Stopping,
    /// The new one starts: `flow-restore-wait` is on, or the flows of `ovn-controller` are not in yet.
    Held,
    /// The wait timed out, and the flows are still missing.
    Overdue,
}

/// State of one daemon's warm restart: the one line of its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandOver {
    pub phase: Phase,
    /// When the phase began, as uptime of the machine. A reboot ends every warm restart.
    pub since: Duration,
}

impl HandOver {
    /// Returns the age of the phase. A start in the future is from before a reboot and counts as expired.
    pub fn age(&self, now: Duration) -> Duration {
        now.checked_sub(self.since).unwrap_or(Duration::MAX)
    }

    /// True while the other daemon should stay up.
    pub fn is_in_flight(&self, daemon: Daemon, now: Duration) -> bool {
        let bound = match (self.phase, daemon) {
            (Phase::Overdue, _) => return false,
            (Phase::Stopping, _) => SUCCESSOR_WITHIN,
            (Phase::Held, Daemon::OvnController) => ARRIVAL_AT_MOST,
            // This ovn-controller gets half of the time to install flows. The other half is for its successor.
            (Phase::Held, _) => FLAG_AT_MOST / 2,
        };
        self.age(now) < bound
    }

    fn parse(text: &str) -> Option<Self> {
        let (phase, since) = text.trim().split_once(' ')?;
        Some(Self {
            phase: phase.parse().ok()?,
            since: Duration::from_millis(since.parse().ok()?),
        })
    }

    fn text(self) -> String {
        format!("{} {}\n", self.phase, self.since.as_millis())
    }
}

/// The machine's uptime, which no clock change moves, in whole hundredths of a second: a program of an earlier version
/// reads it from `/proc/uptime`, and must not meet a note of the future.
pub fn uptime() -> Duration {
    // Err: never, Linux has had this clock for long.
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map(Duration::from)
        .unwrap_or_default();
    Duration::from_millis(now.as_millis() as u64 / 10 * 10)
}

impl Node {
    /// Reads the daemon's restart state. A stale `stopping` note is ignored: the stop failed, or no successor started.
    pub fn read(&self, daemon: Daemon) -> Option<HandOver> {
        let hand_over =
            HandOver::parse(&read(&self.folder.file(format!("{daemon}.hand-over"))).ok()?)?;
        let is_old = hand_over.age(uptime()) >= ENDS_WITHIN;
        (hand_over.phase != Phase::Stopping || !is_old).then_some(hand_over)
    }

    fn write(&self, daemon: Daemon, hand_over: Option<HandOver>) -> Result<(), LockError> {
        if self.read(daemon) == hand_over {
            return Ok(());
        }
        let text = hand_over.map(HandOver::text).unwrap_or_default();
        replace(&self.folder.file(format!("{daemon}.hand-over")), &text)
    }

    fn note(&self, daemon: Daemon, phase: Phase) -> Result<(), LockError> {
        self.write(
            daemon,
            Some(HandOver {
                phase,
                since: uptime(),
            }),
        )
    }

    /// Takes the lock that serializes the steps. After a timeout the step runs without it, because a stuck process must not block
    /// the removal of the flag.
    async fn step(&self) -> Result<Option<File>, LockError> {
        let path = self.folder.file("warm-restart.lock");
        timeout(STEP_BOUND, poll(|| try_lock(&path)))
            .await
            .ok()
            .transpose()
    }

    /// Right before `ovs-vswitchd` starts: sets the flag, unless there are no flows in the kernel to keep. True when it is set.
    pub(super) async fn hold_flows(&self) -> anyhow::Result<bool> {
        let _step = self.step().await?;
        datapath::forget_old_flows(&self.dirs).await?;
        if datapath::is_in_kernel(&self.dirs).await? != Some(true) {
            self.write(Daemon::OvsVswitchd, None)?;
            return Ok(false);
        }
        // The note comes first. If this process dies in between, the agent clears a note without a flag within seconds. A flag without
        // a note would stay for a minute.
        self.note(Daemon::OvsVswitchd, Phase::Held)?;
        datapath::set_flow_restore_wait(&self.dirs).await?;
        Ok(true)
    }

    /// Takes the flag away. `overdue` stays in the file until the flows are in, for the agent to report.
    pub async fn release_flows(&self, overdue: bool) -> anyhow::Result<()> {
        let _step = self.step().await?;
        let before = self.read(Daemon::OvsVswitchd);
        // The note comes first: the agent reads it when the database changes. If it cannot be written, the flag is removed all the
        // same.
        if overdue && let Err(error) = self.note_overdue(Daemon::OvsVswitchd) {
            tracing::warn!("that the flows are overdue will not be reported: {error}");
        }
        // A vswitchd that is away cannot take anything up; it finds the flag gone when it starts.
        let wait = self.folder.is_running(Daemon::OvsVswitchd)?;
        if let Err(error) = datapath::remove_flow_restore_wait(&self.dirs, wait).await {
            self.write(Daemon::OvsVswitchd, before)?;
            return Err(error.into());
        }
        if !overdue {
            self.write(Daemon::OvsVswitchd, None)?;
        }
        Ok(())
    }

    fn held(&self) -> Option<HandOver> {
        self.read(Daemon::OvsVswitchd)
            .filter(|hand_over| hand_over.phase == Phase::Held)
    }

    /// Removes the flag if the entrypoint set it and then did not start `ovs-vswitchd`.
    pub(super) async fn give_up_flows(&self) {
        if self.held().is_some()
            && !self.folder.is_running(Daemon::OvsVswitchd).unwrap_or(true)
            && let Err(error) = self.release_flows(false).await
        {
            tracing::warn!("flow-restore-wait may be left on for the next start: {error}");
        }
    }

    /// The watchdog in process 1 of the `ovs-vswitchd` container: removes the flag after `at_most`. Returns the next pause, or
    /// None once our flag is gone. Only the next start sets it again.
    pub(super) async fn limit_flag(&self, at_most: Duration) -> Option<Duration> {
        let left = at_most.saturating_sub(self.held()?.age(uptime()));
        if !left.is_zero() {
            return Some(left);
        }
        let bound = at_most.as_secs_f64();
        match self.release_flows(true).await {
            Ok(()) => tracing::warn!(
                "flow-restore-wait was on for {bound:.0} s: the watchdog took it away"
            ),
            Err(error) => {
                tracing::error!("flow-restore-wait is on for {bound:.0} s and stays: {error}")
            }
        }
        Some(LOOK_EVERY)
    }

    /// Keeps the time of the start: the flows may have come since.
    fn note_overdue(&self, daemon: Daemon) -> Result<(), LockError> {
        let held = self
            .read(daemon)
            .filter(|hand_over| hand_over.phase != Phase::Stopping);
        // The start time is unknown if we did not set the flag. Flows of any age count then.
        let since = held.map_or(Duration::ZERO, |hand_over| hand_over.since);
        self.write(
            daemon,
            Some(HandOver {
                phase: Phase::Overdue,
                since,
            }),
        )
    }

    /// Keeps the old flows and records the restart, right before `ovn-controller` starts.
    pub(super) async fn expect_flows(&self) -> Result<(), LockError> {
        if let Err(error) = datapath::keep_old_flows(&self.dirs).await {
            tracing::warn!(
                "ovn-controller may empty the tables before it has new flows, and lose packets: {error}"
            );
        }
        if let Err(error) = datapath::forget_nb_cfg(&self.dirs).await {
            tracing::warn!("the flows of this start may be taken for complete too early: {error}");
        }
        let _step = self.step().await?;
        self.note(Daemon::OvnController, Phase::Held)
    }

    /// Records that the flows of `ovn-controller` are installed, or that they are `overdue`.
    pub async fn flows_arrived(&self, overdue: bool) -> anyhow::Result<()> {
        let _step = self.step().await?;
        let noted = if overdue {
            self.note_overdue(Daemon::OvnController)
        } else {
            self.write(Daemon::OvnController, None)
        };
        Ok(noted?)
    }

    /// Before `ovs-vswitchd` or `ovn-controller` is told to end: lets a hand-over of the other one finish, within a bound, and notes
    /// this one. Whoever notes first goes first, so neither waits for the other for ever.
    pub(super) async fn before_stop(
        &self,
        daemon: Daemon,
        bound: Duration,
    ) -> Result<(), LockError> {
        let other = if daemon == Daemon::OvnController {
            Daemon::OvsVswitchd
        } else {
            Daemon::OvnController
        };
        let deadline = Instant::now() + patience_for_the_other(bound);
        let changes = Changes::of(&self.folder);
        let mut said = false;
        loop {
            let step = self.step().await?;
            let in_flight = self
                .read(other)
                .is_some_and(|hand_over| hand_over.is_in_flight(other, uptime()));
            if !in_flight || Instant::now() >= deadline {
                return self.note(daemon, Phase::Stopping);
            }
            drop(step);
            if !said {
                tracing::info!("{daemon}: waits for the hand-over of {other}");
                said = true;
            }
            // Err: nothing changed, but its time may be over.
            let _ = timeout_at(deadline.min(Instant::now() + LOOK_EVERY), changes.next()).await;
        }
    }
}

/// How long a stop that has this much time waits for the other daemon's hand-over.
fn patience_for_the_other(bound: Duration) -> Duration {
    bound
        .saturating_sub(FOR_THE_STOP_ITSELF)
        .max(bound.mul_f64(0.5))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hand_over_is_one_line_and_anything_else_is_none() {
        for phase in [Phase::Stopping, Phase::Held, Phase::Overdue] {
            let hand_over = HandOver {
                phase,
                since: Duration::from_millis(12_345),
            };
            assert_eq!(HandOver::parse(&hand_over.text()), Some(hand_over));
        }
        for text in ["", "held", "held x", "other 5"] {
            assert_eq!(HandOver::parse(text), None);
        }
    }

    #[test]
    fn the_other_daemon_waits_only_as_long_as_it_makes_sense() {
        let at = |phase| HandOver {
            phase,
            since: Duration::from_secs(100),
        };
        let in_flight =
            |phase, daemon, now| at(phase).is_in_flight(daemon, Duration::from_secs(now));
        // (phase, daemon, first second in which nobody waits any more)
        for (phase, daemon, over) in [
            (Phase::Stopping, Daemon::OvsVswitchd, 105),
            (Phase::Stopping, Daemon::OvnController, 105),
            (Phase::Held, Daemon::OvnController, 140),
            (Phase::Held, Daemon::OvsVswitchd, 130),
        ] {
            assert!(
                in_flight(phase, daemon, over - 1) && !in_flight(phase, daemon, over),
                "{phase:?} {daemon}"
            );
        }
        assert!(!in_flight(Phase::Overdue, Daemon::OvsVswitchd, 100));
        // A short hook keeps half for itself.
        assert_eq!(
            patience_for_the_other(Duration::from_secs(40)),
            Duration::from_secs(30)
        );
        assert_eq!(
            patience_for_the_other(Duration::from_secs(6)),
            Duration::from_secs(3)
        );
        // Noted before a reboot.
        assert!(!in_flight(Phase::Held, Daemon::OvsVswitchd, 5));
    }
}
