//! Keeps tunnels forwarding across a restart of `ovs-vswitchd` until their BFD sessions are up.
//!
//! New sessions start in the Down state, so the node would otherwise drop packets to its gateways.
//!
//! 1. The preStop hook saves the names of the tunnels that are forwarding.
//! 2. The new entrypoint forces these tunnels to forward. It removes each override when the session
//!    comes up or times out.
//! 3. The agent reports Open vSwitch as not ready while any of these sessions is pending.
//!
//! A tunnel that was down stays down, because its peer may be dead. Only PID 1 sets overrides: the
//! daemon dies with it, so an override never outlasts a crash. A killed daemon leaves no list, and
//! nothing is overridden.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::process::Child;
use tokio::time::{Instant, sleep};

use crate::host::daemon::Daemon;
use crate::host::lock::{LockError, read_state, replace_state};
use crate::host::pod::Node;
use crate::host::warm_restart::{FLOW_RESTORE_WAIT_TIMEOUT, uptime};
use crate::ovs::appctl::AppctlError;
use crate::ovs::tunnels::{Forwarding, Session, fetch_sessions, mark_sessions_up, set_forwarding};

/// State file with the tunnels that were forwarding when `ovs-vswitchd` was stopped.
const FORWARDING_FILE: &str = "tunnels";
/// State file with the tunnels whose sessions the new `ovs-vswitchd` has to bring up.
const PENDING_FILE: &str = "tunnels.awaited";
/// An older list of forwarding tunnels is ignored.
const STALE_LIST_THRESHOLD: Duration = Duration::from_secs(60);
/// How long a session may take to come up after `flow-restore-wait`, which blocks BFD packets, is
/// cleared. The peer may have died in the meantime, and only the session can detect that.
const SESSION_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after a start a session that is down counts as pending. A gateway only resumes its role
/// afterwards, because a peer whose session is down would not send to it.
const PENDING_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// PID 1 has other work, so the remaining tunnels are left to the next poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const OVSDB_LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
const OVSDB_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Short enough for the entrypoint to connect before `ovn-controller` does.
const OVSDB_CONNECT_INTERVAL: Duration = Duration::from_millis(1);

impl Node {
    async fn fetch_bfd_sessions(&self) -> Result<BTreeMap<String, Session>, AppctlError> {
        fetch_sessions(&Daemon::OvsVswitchd.control_socket(&self.dirs)).await
    }

    /// Records which tunnels are forwarding, before `ovs-vswitchd` stops.
    pub(super) async fn save_forwarding_tunnels(&self) -> anyhow::Result<()> {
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

    /// Writes the state of the BFD sessions that are up to a newly started `ovsdb-server`.
    ///
    /// `Interface.bfd_status` is ephemeral (ovs-vswitchd.conf.db(5)), and a running `ovs-vswitchd`
    /// only rewrites it a second later. An `ovn-controller` that reads it sooner considers the node
    /// disconnected and briefly releases its gateway ports.
    pub(super) async fn restore_bfd_status(&self, server: &mut Child) {
        // On error, ovs-vswitchd is not running, or it hangs and will write the status later.
        let current = self.fetch_bfd_sessions().await.unwrap_or_default();
        let up: Vec<&str> = current
            .iter()
            .filter(|(_, session)| session.is_up)
            .map(|(name, _)| name.as_str())
            .collect();
        if up.is_empty() {
            return;
        }

        let deadline = Instant::now() + OVSDB_LISTEN_TIMEOUT;
        while let Err(error) =
            mark_sessions_up(&self.dirs.db_socket(), &up, OVSDB_CALL_TIMEOUT).await
        {
            let is_starting =
                matches!(error, AppctlError::Connect(_)) && matches!(server.try_wait(), Ok(None));
            if !is_starting || Instant::now() >= deadline {
                tracing::warn!(
                    "cannot restore the BFD status; gateway ports may briefly move: {error}"
                );
                return;
            }
            sleep(OVSDB_CONNECT_INTERVAL).await;
        }
        tracing::info!("restored the BFD status of {} tunnels", up.len());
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

    /// Consumes the list of the previous `ovs-vswitchd`, and marks its tunnels as pending.
    fn take_forwarding_tunnels(&self) -> Result<Vec<String>, LockError> {
        let names = self.read_tunnel_list(FORWARDING_FILE, STALE_LIST_THRESHOLD)?;
        if !names.is_empty() {
            self.write_tunnel_list(FORWARDING_FILE, &[])?;
            self.write_tunnel_list(PENDING_FILE, &names)?;
        }
        Ok(names)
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

/// Returns the forwarding mode to set for a tunnel, or `None` to leave it unchanged.
///
/// `session` is `None` until `ovs-vswitchd` has created the tunnel. `released_for` is the time
/// since `flow-restore-wait` was cleared.
fn plan_override(session: Option<&Session>, released_for: Option<Duration>) -> Option<Forwarding> {
    let timed_out = released_for.is_some_and(|elapsed| elapsed >= SESSION_UP_TIMEOUT);
    if timed_out || is_session_up(session) {
        return Some(Forwarding::BySession);
    }
    match session {
        Some(session) if !session.forwards => Some(Forwarding::Always),
        _ => None,
    }
}

/// The BFD forwarding overrides of one `ovs-vswitchd` process.
#[derive(Debug)]
pub(super) struct TunnelOverrides {
    /// Tunnels that have not been returned to their BFD session yet.
    tunnels: Vec<String>,
    started_at: Instant,
    /// When `flow-restore-wait` was cleared.
    released_at: Option<Instant>,
}

impl TunnelOverrides {
    /// Takes over the tunnels that the previous `ovs-vswitchd` was forwarding on.
    pub(super) fn load(node: &Node) -> Self {
        let mut tunnels = node.take_forwarding_tunnels().unwrap_or_else(|error| {
            tracing::warn!(
                "cannot read the saved tunnels; they may drop packets until BFD is up: {error}"
            );
            Vec::new()
        });
        // Any other parent could die and leave behind a daemon that treats every peer as alive.
        if std::process::id() != 1 {
            tunnels.clear();
        }

        Self {
            tunnels,
            started_at: Instant::now(),
            released_at: None,
        }
    }

    /// Updates the overrides. Returns the delay until the next call, or `None` if none is left.
    pub(super) async fn reconcile(&mut self, node: &Node) -> Option<Duration> {
        if self.tunnels.is_empty() {
            return None;
        }

        let now = Instant::now();
        let is_held =
            node.read_flow_hold().is_some() && now - self.started_at < FLOW_RESTORE_WAIT_TIMEOUT;
        if !is_held {
            self.released_at.get_or_insert(now);
        }

        // This fails while ovs-vswitchd is starting or exiting.
        if let Ok(current) = node.fetch_bfd_sessions().await {
            let released_for = self.released_at.map(|released_at| now - released_at);
            self.apply(node, &current, released_for).await;
        }

        if self.tunnels.is_empty() {
            let seconds = self.started_at.elapsed().as_secs_f64();
            tracing::info!("removed all BFD forwarding overrides {seconds:.1} s after the start");
            return None;
        }
        // With a thousand tunnels, a poll can take longer than the interval.
        Some(POLL_INTERVAL.max(now.elapsed()))
    }

    async fn apply(
        &mut self,
        node: &Node,
        current: &BTreeMap<String, Session>,
        released_for: Option<Duration>,
    ) {
        let socket = Daemon::OvsVswitchd.control_socket(&node.dirs);
        let deadline = Instant::now() + POLL_TIMEOUT;

        for name in std::mem::take(&mut self.tunnels) {
            let session = current.get(&name);
            let forwarding = match plan_override(session, released_for) {
                Some(forwarding) if Instant::now() < deadline => forwarding,
                _ => {
                    self.tunnels.push(name);
                    continue;
                }
            };

            let removes_override = forwarding == Forwarding::BySession;
            if removes_override && !is_session_up(session) {
                tracing::warn!(
                    "tunnel {name}: BFD is still down after {} s; not forwarding until it is up",
                    SESSION_UP_TIMEOUT.as_secs()
                );
            }
            match set_forwarding(&socket, &name, forwarding).await {
                Ok(()) if removes_override => continue,
                Ok(()) => {}
                // The interface was deleted, and its override with it.
                Err(AppctlError::Rejected(_)) => continue,
                Err(error) => tracing::warn!("tunnel {name}: {error}"),
            }
            self.tunnels.push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const DOWN: Session = Session {
        forwards: false,
        is_up: false,
    };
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
    #[case::stale("100000\na", 160, &[])]
    #[case::before_reboot("100000\na", 50, &[])]
    #[case::empty("", 120, &[])]
    #[case::blank_line("\n", 120, &[])]
    #[case::no_names("100000", 120, &[])]
    #[case::no_timestamp("a\nb\n", 120, &[])]
    fn parses_tunnel_list(#[case] text: &str, #[case] now: u64, #[case] expected: &[&str]) {
        let names = parse_tunnel_list(text, Duration::from_secs(now), STALE_LIST_THRESHOLD);
        assert_eq!(names, expected);
    }

    #[rstest]
    #[case::not_created(None, None, None)]
    #[case::down(Some(DOWN), None, Some(Forwarding::Always))]
    #[case::forced(Some(FORCED), None, None)]
    #[case::before_timeout(Some(FORCED), Some(9), None)]
    #[case::up(Some(UP), Some(1), Some(Forwarding::BySession))]
    #[case::timed_out(Some(FORCED), Some(10), Some(Forwarding::BySession))]
    #[case::never_created(None, Some(10), Some(Forwarding::BySession))]
    #[case::up_while_held(Some(UP), None, Some(Forwarding::BySession))]
    fn overrides_until_up_or_timeout(
        #[case] session: Option<Session>,
        #[case] released_secs: Option<u64>,
        #[case] expected: Option<Forwarding>,
    ) {
        let released_for = released_secs.map(Duration::from_secs);
        assert_eq!(plan_override(session.as_ref(), released_for), expected);
    }

    #[test]
    fn fuzz_hook_state_files() {
        use crate::host::daemon::Daemon;
        use crate::host::lock::PodUid;
        use crate::host::warm_restart::Handover;

        let seeds = [
            "100000\novn-a-0\novn-b-0",
            "held 100000\n",
            "0a1b2c3d-0000-4000-8000-0123456789ab",
            "OVSDB JSON 35 0\n{\"Interface\":{\"1\":{\"name\":\"eth1\"}}}OVSDB JSON 2 0\n{}",
        ];
        let now = Duration::from_secs(120);
        test_support::fuzz::fuzz(&seeds, |contents| {
            let text = String::from_utf8_lossy(contents);
            let handover = Handover::parse(&text);
            let results = [
                !parse_tunnel_list(&text, now, STALE_LIST_THRESHOLD).is_empty(),
                handover.is_some_and(|handover| handover.is_in_flight(Daemon::OvsVswitchd, now)),
                text.parse::<PodUid>().is_ok(),
                !crate::ovs::schema::parse_interface_names(contents).is_empty(),
            ];
            results.contains(&true)
        });
    }
}
