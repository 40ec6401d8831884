//! Keeps tunnels forwarding across a restart of `ovs-vswitchd` until their BFD sessions are up.
//!
//! New sessions start in the Down state, so the node would otherwise drop packets to its gateways.
//!
//! 1. The preStop hook saves the names of the tunnels that are forwarding.
//! 2. The new entrypoint forces these tunnels to forward. The agent does not clear
//!    `flow-restore-wait` before that. Each override is removed when the session comes up or times
//!    out.
//! 3. The agent reports Open vSwitch as not ready while any of these sessions is pending.
//!
//! One command overrides all tunnels. Those that were down lose their override again before the flag
//! is cleared, because their peers may be dead. Only the entrypoint of a container sets overrides:
//! the daemon dies with it, so an override never outlasts a crash.
//! A killed daemon leaves no list, and nothing is overridden.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::daemon::Daemon;
use super::node::LocalNode;
use super::openflow::STALE_SNAPSHOT_THRESHOLD;
use super::state_dir::{LockError, read_state, replace_state};
use super::warm_restart::{FLOW_TIMEOUT, uptime};
use crate::ovs::appctl::AppctlError;
use crate::ovs::openflow::has_created_bridges;
use crate::ovs::tunnels::{Session, fetch_sessions, override_all, remove_override};

/// State file with the tunnels that were forwarding when `ovs-vswitchd` was stopped, until they
/// forward again.
const FORWARDING_FILE: &str = "tunnels";
/// State file with the tunnels whose sessions the new `ovs-vswitchd` has to bring up.
const PENDING_FILE: &str = "tunnels.pending";
/// How long a session may take to come up after `flow-restore-wait`, which blocks BFD packets, is
/// cleared. The peer may have died in the meantime, and only the session can detect that.
const SESSION_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after a start a session that is down counts as pending. A gateway only resumes its role
/// afterwards, because a peer whose session is down would not send to it.
const PENDING_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// PID 1 has other work, so the remaining tunnels are left to the next poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

impl LocalNode {
    pub(crate) async fn fetch_bfd_sessions(
        &self,
    ) -> Result<BTreeMap<String, Session>, AppctlError> {
        fetch_sessions(&Daemon::OvsVswitchd.control_socket(&self.dirs)).await
    }

    /// Saves the list of forwarding tunnels before `ovs-vswitchd` stops. If the list of the
    /// previous restart has not been restored yet, it is kept, because the daemon's own state is
    /// incomplete.
    pub(crate) async fn save_tunnels_for_restart(
        &self,
        time_limit: Duration,
    ) -> anyhow::Result<()> {
        if self.is_tunnel_restore_pending() {
            return Ok(());
        }
        // The daemon may be busy for longer than the query would wait, as after a large move.
        Daemon::OvsVswitchd
            .call(&self.dirs, "version", time_limit)
            .await?;
        self.save_forwarding_tunnels().await
    }

    /// Records which tunnels are forwarding.
    pub(crate) async fn save_forwarding_tunnels(&self) -> anyhow::Result<()> {
        let names: Vec<String> = self
            .fetch_bfd_sessions()
            .await?
            .into_iter()
            .filter(|(_, session)| session.forwards)
            .map(|(name, _)| name)
            .collect();
        Ok(self.write_tunnel_list(FORWARDING_FILE, &names)?)
    }

    /// Returns the tunnels that forwarded before a recent restart and whose sessions are not up.
    ///
    /// This includes tunnels unknown to `ovs-vswitchd`, which may not have created them yet. Once
    /// all sessions have been up, the list is cleared, so that a peer that fails later does not
    /// count.
    pub async fn fetch_pending_tunnels(&self) -> Vec<String> {
        let mut names = self
            .read_tunnel_list(PENDING_FILE, PENDING_TIMEOUT)
            .unwrap_or_default();
        if !names.is_empty()
            && let Ok(current) = self.fetch_bfd_sessions().await
        {
            names.retain(|name| !is_session_up(current.get(name)));
            if names.is_empty()
                && let Err(error) = self.write_tunnel_list(PENDING_FILE, &[])
            {
                tracing::warn!("cannot clear the list of pending tunnels: {error}");
            }
        }
        names
    }

    /// Writes the machine's uptime in milliseconds, followed by one name per line.
    fn write_tunnel_list(&self, file: &str, names: &[String]) -> Result<(), LockError> {
        let mut text = format!("{}\n", uptime().as_millis());
        for name in names {
            text.push_str(name);
            text.push('\n');
        }
        replace_state(&self.state_dir.file(file), &text)
    }

    fn read_tunnel_list(&self, file: &str, max_age: Duration) -> Result<Vec<String>, LockError> {
        let text = read_state(&self.state_dir.file(file))?;
        Ok(parse_tunnel_list(&text, uptime(), max_age))
    }

    /// Returns the list of the previous `ovs-vswitchd`, and marks its tunnels as pending.
    fn begin_tunnel_restore(&self) -> Result<Vec<String>, LockError> {
        let names = self.read_tunnel_list(FORWARDING_FILE, STALE_SNAPSHOT_THRESHOLD)?;
        if !names.is_empty() {
            self.write_tunnel_list(PENDING_FILE, &names)?;
        }
        Ok(names)
    }

    /// Whether the tunnels of the previous `ovs-vswitchd` have yet to be forced to forward.
    pub fn is_tunnel_restore_pending(&self) -> bool {
        self.read_tunnel_list(FORWARDING_FILE, STALE_SNAPSHOT_THRESHOLD)
            .is_ok_and(|names| !names.is_empty())
    }

    fn finish_tunnel_restore(&self) {
        if self.is_tunnel_restore_pending()
            && let Err(error) = self.write_tunnel_list(FORWARDING_FILE, &[])
        {
            tracing::warn!("new connections may wait for the timeout of the restart: {error}");
        }
    }
}

/// Returns the names in a list, or none if it is malformed or stale.
fn parse_tunnel_list(text: &str, now: Duration, max_age: Duration) -> Vec<String> {
    let mut lines = text.lines();
    let Some(Ok(written_at)) = lines.next().map(str::parse) else {
        return Vec::new();
    };

    // A timestamp in the future is from before a reboot.
    match now.checked_sub(Duration::from_millis(written_at)) {
        Some(age) if age < max_age => lines.map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

fn is_session_up(session: Option<&Session>) -> bool {
    session.is_some_and(|session| session.is_up)
}

/// Whether a tunnel that forwarded before the restart no longer needs its override.
/// `flag_cleared_for` is the time since `flow-restore-wait` was cleared.
fn ends_override(session: Option<&Session>, flag_cleared_for: Option<Duration>) -> bool {
    is_session_up(session) || flag_cleared_for.is_some_and(|elapsed| elapsed >= SESSION_UP_TIMEOUT)
}

/// The BFD forwarding overrides of one `ovs-vswitchd` process.
#[derive(Debug)]
pub(crate) struct TunnelOverrides {
    /// The tunnels that forwarded before the restart, and so need an override.
    previous: BTreeSet<String>,
    /// The tunnels that are forced to forward. `None` until the daemon has created them.
    overridden: Option<Vec<String>>,
    started_at: Instant,
    /// When `flow-restore-wait` was cleared.
    flag_cleared_at: Option<Instant>,
}

impl TunnelOverrides {
    /// Takes over the tunnels that the previous `ovs-vswitchd` was forwarding on.
    pub(crate) fn load(node: &LocalNode) -> Self {
        let mut previous = node.begin_tunnel_restore().unwrap_or_else(|error| {
            tracing::warn!(
                "cannot read the saved tunnels; they may drop packets until BFD is up: {error}"
            );
            Vec::new()
        });
        // If the daemon outlived this process, nobody would remove the overrides, and dead peers
        // would look alive. So this must be the container's main process, as sidecar mode assumes.
        if std::process::id() != 1 && !node.dirs.is_sidecar_mode {
            previous.clear();
        }

        Self {
            previous: BTreeSet::from_iter(previous),
            overridden: None,
            started_at: Instant::now(),
            flag_cleared_at: None,
        }
    }

    /// Updates the overrides. Returns the delay until the next call, or `None` if none is left.
    pub(crate) async fn reconcile(&mut self, node: &LocalNode) -> Option<Duration> {
        if self.previous.is_empty() {
            node.finish_tunnel_restore();
            return None;
        }

        let now = Instant::now();
        let is_waiting_for_flows = node.read_flow_restore_wait().is_some_and(|restart| {
            restart.stalled_for(node.read_progress(), uptime()) < FLOW_TIMEOUT
        });
        if !is_waiting_for_flows {
            self.flag_cleared_at.get_or_insert(now);
        }

        // This fails while ovs-vswitchd is starting or exiting.
        if let Err(error) = self.apply(node).await {
            tracing::debug!("cannot update the BFD forwarding overrides: {error}");
        }

        if self.overridden.as_ref().is_some_and(Vec::is_empty) {
            self.previous.clear();
            let seconds = self.started_at.elapsed().as_secs_f64();
            tracing::info!("removed all BFD forwarding overrides {seconds:.1} s after the start");
            return None;
        }
        // With a thousand tunnels, a poll can take longer than the interval.
        Some(POLL_INTERVAL.max(now.elapsed()))
    }

    /// Overrides all tunnels once, and then removes the overrides that are not needed.
    async fn apply(&mut self, node: &LocalNode) -> Result<(), AppctlError> {
        let socket = Daemon::OvsVswitchd.control_socket(&node.dirs);
        if self.overridden.is_none() {
            if !has_created_bridges(&socket).await {
                return Ok(());
            }
            override_all(&socket).await?;
        }

        let sessions = fetch_sessions(&socket).await?;
        let overridden = self
            .overridden
            .get_or_insert_with(|| sessions.keys().cloned().collect());
        let flag_cleared_for = self.flag_cleared_at.map(|at| at.elapsed());
        let deadline = Instant::now() + POLL_TIMEOUT;

        for name in std::mem::take(overridden) {
            let session = sessions.get(&name);
            let has_forwarded = self.previous.contains(&name);
            let is_due = !has_forwarded || ends_override(session, flag_cleared_for);
            if !is_due || Instant::now() >= deadline {
                overridden.push(name);
                continue;
            }

            if has_forwarded && !is_session_up(session) {
                tracing::warn!(
                    "tunnel {name}: BFD is still down after {} s; not forwarding until it is up",
                    SESSION_UP_TIMEOUT.as_secs()
                );
            }
            match remove_override(&socket, &name).await {
                // An interface that was deleted has lost its override too.
                Ok(()) | Err(AppctlError::Rejected(_)) => {}
                Err(error) => {
                    tracing::warn!("tunnel {name}: {error}");
                    overridden.push(name);
                }
            }
        }

        if overridden.iter().all(|name| self.previous.contains(name)) {
            node.finish_tunnel_restore();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const FORCED: Session = Session {
        forwards: true,
        is_up: false,
    };
    const UP: Session = Session {
        forwards: true,
        is_up: true,
    };

    #[rstest]
    #[case::fresh("100000\na\nb", 120, &["a", "b"])]
    #[case::stale("100000\na", 1000, &[])]
    #[case::before_reboot("100000\na", 50, &[])]
    #[case::empty("", 120, &[])]
    #[case::blank_line("\n", 120, &[])]
    #[case::no_names("100000", 120, &[])]
    #[case::no_timestamp("a\nb\n", 120, &[])]
    fn parses_tunnel_list(#[case] text: &str, #[case] now: u64, #[case] expected: &[&str]) {
        let names = parse_tunnel_list(text, Duration::from_secs(now), STALE_SNAPSHOT_THRESHOLD);
        assert_eq!(names, expected);
    }

    #[rstest]
    #[case::forced(Some(FORCED), None, false)]
    #[case::before_timeout(Some(FORCED), Some(9), false)]
    #[case::up(Some(UP), Some(1), true)]
    #[case::timed_out(Some(FORCED), Some(10), true)]
    #[case::deleted(None, Some(10), true)]
    #[case::up_while_waiting_for_flows(Some(UP), None, true)]
    fn overrides_until_up_or_timeout(
        #[case] session: Option<Session>,
        #[case] cleared_secs: Option<u64>,
        #[case] expected: bool,
    ) {
        let flag_cleared_for = cleared_secs.map(Duration::from_secs);
        assert_eq!(ends_override(session.as_ref(), flag_cleared_for), expected);
    }

    #[test]
    fn fuzz_hook_state_files() {
        use crate::host::daemon::Daemon;
        use crate::host::state_dir::PodUid;
        use crate::host::warm_restart::WarmRestart;

        let seeds = [
            "100000\novn-a-0\novn-b-0",
            "waiting-for-flows 100000\n",
            "0a1b2c3d-0000-4000-8000-0123456789ab",
        ];
        let now = Duration::from_secs(120);
        test_support::fuzz::fuzz(&seeds, |contents| {
            let text = String::from_utf8_lossy(contents);
            let restart = WarmRestart::parse(&text);
            let results = [
                !parse_tunnel_list(&text, now, STALE_SNAPSHOT_THRESHOLD).is_empty(),
                restart.is_some_and(|restart| restart.is_in_flight(Daemon::OvsVswitchd, now)),
                text.parse::<PodUid>().is_ok(),
            ];
            results.contains(&true)
        });
    }

    #[test]
    fn reads_the_list_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{FORWARDING_FILE}")) {
            let names = parse_tunnel_list(&stored.text(), Duration::MAX, Duration::MAX);
            assert_eq!(names.len(), 2, "{}", stored.path.display());
        }
    }
}
