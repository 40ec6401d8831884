//! The claim decides which pod runs the daemons of a node. There is one per DaemonSet.
//!
//! A claim is free if it was never taken, if its holder's preStop hook released it, or if its
//! holder has no process left. The lock on the claim file protects every change of holder, and
//! everything that must not overlap with one: starting a daemon and telling it to exit.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ovn_chassis_runtime::ops::PolicyTimer;
use tokio::time::timeout;

use super::changes::Changes;
use super::daemon::Daemon;
use super::lock::{
    LOCK_POLL_INTERVAL, LockError, PodUid, StateDir, poll, read_uid, try_lock, write_uid,
};

/// How long a holder without a running process keeps the claim. The kubelet restarts a crashed
/// container within a second or two the first time, and a standby must not take over in that
/// window.
const ORPHAN_GRACE_PERIOD: PolicyTimer =
    PolicyTimer::new("ORPHAN_GRACE_PERIOD", Duration::from_secs(3));
/// How often a standby checks that the holder still has a process.
const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One pod's handle to a claim.
#[derive(Debug, Clone)]
pub struct Claim {
    state_dir: StateDir,
    /// `None` for the claim of an agent that has no daemons.
    daemon: Option<Daemon>,
    pod: PodUid,
}

/// A holder that has no running process.
struct Orphan {
    holder: PodUid,
    since: Instant,
}

impl Claim {
    /// Returns `pod`'s handle to the claim that covers `daemon`.
    pub fn new(state_dir: StateDir, daemon: Daemon, pod: PodUid) -> Self {
        Self {
            state_dir,
            daemon: Some(daemon),
            pod,
        }
    }

    /// Returns `pod`'s handle to the claim that decides which agent acts beside external daemons.
    /// It is free as soon as its holder has no process left.
    pub fn for_agent(state_dir: StateDir, pod: PodUid) -> Self {
        Self {
            state_dir,
            daemon: None,
            pod,
        }
    }

    fn is_stopping(&self) -> Result<bool, LockError> {
        match self.daemon {
            Some(daemon) => self.state_dir.is_stopping(daemon, &self.pod),
            None => Ok(false),
        }
    }

    fn path(&self) -> PathBuf {
        let name = self.daemon.map_or("agent", Daemon::claim_name);
        self.state_dir.file(format!("{name}.claim"))
    }

    /// Reads the current holder. The result may be stale unless the claim is locked.
    pub fn holder(&self) -> Result<Option<PodUid>, LockError> {
        read_uid(&self.path())
    }

    /// Returns whether this pod holds the claim.
    pub fn is_held(&self) -> Result<bool, LockError> {
        Ok(self.holder()?.as_ref() == Some(&self.pod))
    }

    /// Locks the claim until the returned file is closed. It is held for a few seconds at most.
    pub(crate) async fn lock(&self) -> Result<File, LockError> {
        poll(|| try_lock(&self.path())).await
    }

    /// Releases the claim, and returns whether this pod held it. The claim must be locked.
    pub(crate) fn release(&self) -> Result<bool, LockError> {
        let is_held = self.is_held()?;
        if is_held {
            write_uid(&self.path(), None)?;
        }
        Ok(is_held)
    }

    /// Waits until this pod holds the claim, taking it when it becomes free.
    ///
    /// Returns `false` if this pod's preStop hook has run, which leaves the claim to a successor.
    pub async fn wait(&self) -> Result<bool, LockError> {
        let changes = Changes::watch(&self.state_dir);
        let mut orphan = None;
        let mut logged_holder = None;

        while !self.is_stopping()? {
            let holder = self.try_take(&mut orphan, Instant::now())?;
            if holder.as_ref() == Some(&self.pod) {
                tracing::info!("this pod ({}) holds the claim", self.pod);
                return Ok(true);
            }

            // Neither a released lock nor an exiting process causes an inotify event.
            let poll_interval = if holder.is_none() || orphan.is_some() {
                LOCK_POLL_INTERVAL
            } else {
                HOLDER_POLL_INTERVAL
            };
            if let Some(other) = &holder
                && logged_holder != holder
            {
                tracing::info!("standing by; pod {other} holds the claim");
                logged_holder = holder;
            }
            tracing::trace!("the claim is not free");
            let _ = timeout(poll_interval, changes.next()).await;
        }
        Ok(false)
    }

    /// Takes the claim if it is free or has been orphaned for [`ORPHAN_GRACE_PERIOD`].
    ///
    /// Returns the resulting holder, or `None` if another process has the claim locked.
    fn try_take(
        &self,
        orphan: &mut Option<Orphan>,
        now: Instant,
    ) -> Result<Option<PodUid>, LockError> {
        let Some(_lock) = try_lock(&self.path())? else {
            return Ok(None);
        };

        if let Some(holder) = self.holder()? {
            let since = match orphan.take() {
                Some(orphan) if orphan.holder == holder => orphan.since,
                _ => now,
            };
            if holder == self.pod || self.state_dir.is_alive(&holder)? {
                return Ok(Some(holder));
            }

            *orphan = Some(Orphan {
                holder: holder.clone(),
                since,
            });
            if self.daemon.is_some() && now.duration_since(since) < ORPHAN_GRACE_PERIOD.get() {
                return Ok(Some(holder));
            }
        }

        write_uid(&self.path(), Some(&self.pod))?;
        Ok(Some(self.pod.clone()))
    }
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;

    fn claim(dir: &TempDir, uid: &str) -> Claim {
        let state_dir = StateDir::new(dir.path());
        Claim::new(state_dir, Daemon::OvsVswitchd, uid.parse().unwrap())
    }

    fn takes_at(claim: &Claim, orphan: &mut Option<Orphan>, now: Instant) -> bool {
        let holder = claim.try_take(orphan, now).unwrap();
        holder.as_ref() == Some(&claim.pod)
    }

    fn takes(claim: &Claim) -> bool {
        takes_at(claim, &mut None, Instant::now())
    }

    #[test]
    fn live_holder_keeps_the_claim() {
        let dir = tempdir().unwrap();
        let active = claim(&dir, "a");
        let standby = claim(&dir, "b");
        let _member = active.state_dir.join(&active.pod).unwrap();
        assert!(takes(&active));
        assert!(takes(&active));

        let start = Instant::now();
        let mut orphan = None;
        for now in [start, start + Duration::from_secs(86_400)] {
            let holder = standby.try_take(&mut orphan, now).unwrap();
            assert_eq!(holder.as_ref(), Some(&active.pod));
        }

        assert!(!standby.release().unwrap());
        assert!(active.release().unwrap());
        assert!(!active.release().unwrap());
        assert!(takes(&standby));
    }

    #[test]
    fn restart_resets_the_grace_period() {
        let dir = tempdir().unwrap();
        let active = claim(&dir, "a");
        let standby = claim(&dir, "b");
        assert!(takes(&active));

        let start = Instant::now();
        let expiry = start + ORPHAN_GRACE_PERIOD.get();
        let just_before = expiry - Duration::from_millis(1);
        let mut orphan = None;
        assert!(!takes_at(&standby, &mut orphan, start));
        assert!(!takes_at(&standby, &mut orphan, just_before));

        let member = active.state_dir.join(&active.pod).unwrap();
        assert!(!takes_at(&standby, &mut orphan, expiry));

        drop(member);
        assert!(!takes_at(&standby, &mut orphan, expiry));
        assert!(takes_at(
            &standby,
            &mut orphan,
            expiry + ORPHAN_GRACE_PERIOD.get()
        ));
    }

    #[test]
    fn locked_claim_cannot_be_taken() {
        let dir = tempdir().unwrap();
        let standby = claim(&dir, "b");
        let lock = try_lock(&standby.path()).unwrap().unwrap();

        let holder = standby.try_take(&mut None, Instant::now());
        assert_eq!(holder.unwrap(), None);

        drop(lock);
        assert!(takes(&standby));
    }
}
