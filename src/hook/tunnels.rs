//! Keeps tunnels forwarding across a restart of `ovs-vswitchd`, until their BFD sessions are up. New sessions start as Down, so
//! the node would otherwise drop packets to its gateways.
//!
//! ```text
//! pre-stop hook                 writes the names of the tunnels that forward (`tunnels`)
//! ovs-vswitchd's entrypoint     takes the names, and while flow-restore-wait is on lets these tunnels forward
//!                               then, one by one: the session is up, or its time is over -> the session decides again
//! agent                         Open vSwitch is not ready before these sessions are up, or their time is over
//! ```
//!
//! A tunnel that was down stays down, because its peer may be dead. Only process 1 forces forwarding. The daemon dies with
//! process 1, so the override never outlasts a crash. A killed daemon leaves no list, and nothing is forced.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::daemon::Daemon;
use super::lock::{LockError, read, replace};
use super::pod::Node;
use super::warm_restart::{FLAG_AT_MOST, Phase, uptime};
use crate::ovs::appctl::AppctlError;
use crate::ovs::tunnels::{Forwarding, Session, sessions, set_forwarding, tell_up};

/// Names of the tunnels that forwarded when `ovs-vswitchd` was told to end.
const FORWARDING: &str = "tunnels";
/// Those of them whose sessions its successor still has to bring up.
const AWAITED: &str = "tunnels.awaited";
/// An older list is ignored.
const NAMES_ARE_FRESH_FOR: Duration = Duration::from_secs(60);
/// How long a session may take to come up once `flow-restore-wait` is off, which is when its packets pass. The far end may
/// have died meanwhile, and only the session would tell.
const UP_WITHIN: Duration = Duration::from_secs(10);
/// How long after a start a session that is not up yet counts as on its way. A gateway's role comes back only then: a peer
/// whose session is down would not send to it.
const AWAITED_FOR: Duration = Duration::from_secs(90);
/// How often to look, while there is something to look for.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time limit of one poll. Process 1 has other work, so the next poll does the rest.
const LOOK_AT_MOST: Duration = Duration::from_secs(2);
/// How long a new `ovsdb-server` may take to listen, and to answer.
const LISTENS_WITHIN: Duration = Duration::from_secs(5);
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// This is short, so that the entrypoint connects before `ovn-controller` does.
const CONNECT_EVERY: Duration = Duration::from_millis(1);

impl Node {
    async fn sessions(&self) -> Result<BTreeMap<String, Session>, AppctlError> {
        sessions(&Daemon::OvsVswitchd.control_socket(&self.dirs)).await
    }

    /// Records which tunnels forward, before `ovs-vswitchd` stops.
    pub(super) async fn note_tunnels(&self) -> anyhow::Result<()> {
        let forwarding = self
            .sessions()
            .await?
            .into_iter()
            .filter(|(_, session)| session.forwards);
        Ok(self.write_names(FORWARDING, forwarding.map(|(name, _)| name).collect())?)
    }

    /// The tunnels that forwarded before the last restart and have no session yet, for as long as that may still be its
    /// doing. One that `ovs-vswitchd` does not know counts: it may not have come that far.
    pub async fn tunnels_on_their_way(&self) -> Vec<String> {
        let mut names = self.read_names(AWAITED, AWAITED_FOR).unwrap_or_default();
        if !names.is_empty()
            && let Ok(sessions) = self.sessions().await
        {
            names.retain(|name| !sessions.get(name).is_some_and(|session| session.is_up));
        }
        names
    }

    /// Tells an `ovsdb-server` that was just started which tunnels are up. Where no `ovs-vswitchd` runs, none is.
    ///
    /// `Interface.bfd_status` is kept in memory alone (ovs-vswitchd.conf.db(5)), and an `ovs-vswitchd` that outlived
    /// the server before writes it again a second later. An `ovn-controller` that reads sooner takes its node for cut
    /// off and gives up the gateway ports for a moment.
    pub(super) async fn tell_tunnels(&self, server: &mut Child) {
        // Err: there is no ovs-vswitchd, or it hangs and will say what it knows when it is back.
        let sessions = self.sessions().await.unwrap_or_default();
        let up: Vec<&String> = sessions
            .iter()
            .filter(|(_, session)| session.is_up)
            .map(|(name, _)| name)
            .collect();
        if up.is_empty() {
            return;
        }
        let deadline = Instant::now() + LISTENS_WITHIN;
        while let Err(error) = tell_up(&self.dirs.db_socket(), &up, ANSWERS_WITHIN).await {
            let comes =
                matches!(error, AppctlError::Connect(_)) && matches!(server.try_wait(), Ok(None));
            if !comes || Instant::now() >= deadline {
                tracing::warn!(
                    "cannot tell ovsdb-server which tunnels are up; gateway ports of this node may move for a moment: {error}"
                );
                return;
            }
            sleep(CONNECT_EVERY).await;
        }
        tracing::info!(
            "the new ovsdb-server knows of {} tunnels that are up",
            up.len()
        );
    }

    /// Writes the machine's uptime and the names, a line each.
    fn write_names(&self, file: &str, names: Vec<String>) -> Result<(), LockError> {
        let now = uptime().as_millis().to_string();
        let text: String = [now]
            .into_iter()
            .chain(names)
            .map(|line| line + "\n")
            .collect();
        replace(&self.folder.file(file), &text)
    }

    fn read_names(&self, file: &str, fresh_for: Duration) -> Result<Vec<String>, LockError> {
        Ok(fresh_names(
            &read(&self.folder.file(file))?,
            uptime(),
            fresh_for,
        ))
    }
}

fn fresh_names(text: &str, now: Duration, fresh_for: Duration) -> Vec<String> {
    let mut lines = text.lines();
    let since = lines
        .next()
        .and_then(|line| line.parse().ok())
        .map(Duration::from_millis);
    // A time in the future is from before a reboot.
    let is_fresh = since
        .and_then(|since| now.checked_sub(since))
        .is_some_and(|age| age < fresh_for);
    lines.filter(|_| is_fresh).map(str::to_owned).collect()
}

/// What to tell `ovs-vswitchd` about one tunnel, if anything. `released_for`: how long `flow-restore-wait` has been off;
/// `session`: none while `ovs-vswitchd` does not know it. Pure.
fn decide(session: Option<&Session>, released_for: Option<Duration>) -> Option<Forwarding> {
    let is_over = released_for.is_some_and(|released| released >= UP_WITHIN);
    if is_over || session.is_some_and(|session| session.is_up) {
        return Some(Forwarding::BySession);
    }
    session
        .is_some_and(|session| !session.forwards)
        .then_some(Forwarding::Always)
}

/// The tunnels of one `ovs-vswitchd`, kept by its parent.
#[derive(Debug)]
pub(super) struct Tunnels {
    /// Tunnels that do not follow their BFD session yet.
    kept: Vec<String>,
    begun: Instant,
    released: Option<Instant>,
}

impl Tunnels {
    /// Consumes the list of the previous `ovs-vswitchd`, and marks these tunnels as awaited.
    pub(super) fn take(node: &Node) -> Self {
        let taken = node
            .read_names(FORWARDING, NAMES_ARE_FRESH_FOR)
            .and_then(|names| {
                if !names.is_empty() {
                    node.write_names(FORWARDING, Vec::new())?;
                    node.write_names(AWAITED, names.clone())?;
                }
                Ok(names)
            });
        let names = taken.unwrap_or_else(|error| {
            tracing::warn!(
                "cannot read which tunnels forwarded; they may drop packets until their BFD sessions are up: {error}"
            );
            Vec::new()
        });
        // Any other parent could die and leave a daemon behind that takes every far end for alive.
        let kept = if std::process::id() == 1 {
            names
        } else {
            Vec::new()
        };
        Self {
            kept,
            begun: Instant::now(),
            released: None,
        }
    }

    /// Updates the overrides. Returns the next pause, or None once every tunnel follows its BFD session.
    pub(super) async fn look(&mut self, node: &Node) -> Option<Duration> {
        if self.kept.is_empty() {
            return None;
        }
        let now = Instant::now();
        let is_held = node
            .read(Daemon::OvsVswitchd)
            .is_some_and(|note| note.phase == Phase::Held);
        if self.released.is_none() && (!is_held || now - self.begun >= FLAG_AT_MOST) {
            self.released = Some(now);
        }
        // Err: it is not that far yet, or is about to end.
        if let Ok(sessions) = node.sessions().await {
            self.take_steps(
                node,
                &sessions,
                self.released.map(|released| now - released),
            )
            .await;
        }
        if self.kept.is_empty() {
            let after = self.begun.elapsed().as_secs_f64();
            tracing::info!("the tunnels' sessions decide again, {after:.1} s after the start");
            return None;
        }
        // With a thousand tunnels a look takes long.
        Some(LOOK_EVERY.max(now.elapsed()))
    }

    async fn take_steps(
        &mut self,
        node: &Node,
        sessions: &BTreeMap<String, Session>,
        released_for: Option<Duration>,
    ) {
        let socket = Daemon::OvsVswitchd.control_socket(&node.dirs);
        let begun = Instant::now();
        for name in std::mem::take(&mut self.kept) {
            let session = sessions.get(&name);
            let step = decide(session, released_for).filter(|_| begun.elapsed() < LOOK_AT_MOST);
            let Some(forwarding) = step else {
                self.kept.push(name);
                continue;
            };
            let is_over = forwarding == Forwarding::BySession;
            if is_over && !session.is_some_and(|session| session.is_up) {
                let bound = UP_WITHIN.as_secs();
                tracing::warn!(
                    "tunnel {name}: no session within {bound} s; packets pass only once its BFD session is up"
                );
            }
            match set_forwarding(&socket, &name, forwarding).await {
                Ok(()) if is_over => continue,
                Ok(()) => {}
                // The interface is gone, and its override with it. A new interface of that name has none.
                Err(AppctlError::Refused(_)) => continue,
                Err(error) => tracing::warn!("tunnel {name}: {error}"),
            }
            self.kept.push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fresh_names_count() {
        let names = |text, now| fresh_names(text, Duration::from_secs(now), NAMES_ARE_FRESH_FOR);
        assert_eq!(names("100000\na\nb", 120), ["a", "b"]);
        // Too old, or noted before a reboot.
        for now in [160, 50] {
            assert!(names("100000\na", now).is_empty());
        }
        for text in ["", "\n", "100000", "a\nb\n"] {
            assert!(names(text, 120).is_empty(), "{text:?}");
        }
    }

    #[test]
    fn a_tunnel_forwards_until_its_session_is_up_or_its_time_is_over() {
        let session = |forwards, is_up| Session { forwards, is_up };
        let (down, kept, up) = (
            session(false, false),
            session(true, false),
            session(true, true),
        );
        let (always, by_session) = (Some(Forwarding::Always), Some(Forwarding::BySession));
        // (its session, seconds since flow-restore-wait is off, what to say)
        for (session, released, said) in [
            (None, None, None),
            (Some(&down), None, always),
            (Some(&kept), None, None),
            (Some(&kept), Some(9), None),
            (Some(&up), Some(1), by_session),
            (Some(&kept), Some(10), by_session),
            (None, Some(10), by_session),
            (Some(&up), None, by_session),
        ] {
            assert_eq!(
                decide(session, released.map(Duration::from_secs)),
                said,
                "{session:?} {released:?}"
            );
        }
    }
}
