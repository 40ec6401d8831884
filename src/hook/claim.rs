//! Which pod runs the daemons of a node: one claim per DaemonSet, passed from pod to pod.
//!
//! A claim is free when nobody ever took it, when its holder's pre-stop hook gave it up, or when no process of its
//! holder is left. Each change happens under the lock of the claim's file, and so does everything that must not
//! overlap with a change: the start of a daemon, and telling a daemon to exit.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::changes::Changes;
use super::daemon::Daemon;
use super::lock::{LOCK_POLL, LockError, PodUid, RunFolder, poll, read_uid, try_lock, write_uid};

/// How often a standby looks whether the holder still has a process.
const HOLDER_CHECK: Duration = Duration::from_millis(500);

/// One claim as seen by one pod.
#[derive(Debug, Clone)]
pub struct Claim {
    folder: RunFolder,
    daemon: Daemon,
    pod: PodUid,
}

impl Claim {
    /// The claim that `daemon` runs under, for `pod`.
    pub fn new(folder: RunFolder, daemon: Daemon, pod: PodUid) -> Self {
        Self {
            folder,
            daemon,
            pod,
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.file(format!("{}.claim", self.daemon.claim()))
    }

    /// The pod that has the claim. Without a lock this is good for a look, not for acting on it.
    pub fn holder(&self) -> Result<Option<PodUid>, LockError> {
        read_uid(&self.path())
    }

    /// Whether this pod has it.
    pub fn is_own(&self) -> Result<bool, LockError> {
        Ok(self.holder()?.as_ref() == Some(&self.pod))
    }

    /// Locks the claim: nobody else reads it to act on it, or changes it, until the file is closed. Waits for whoever
    /// has it locked, which is for a few seconds at most.
    pub(super) async fn lock(&self) -> Result<File, LockError> {
        poll(|| try_lock(&self.path())).await
    }

    /// Gives the claim up, if it is this pod's. The caller has locked it.
    pub(super) fn give_up(&self) -> Result<bool, LockError> {
        let is_own = self.is_own()?;
        if is_own {
            write_uid(&self.path(), None)?;
        }
        Ok(is_own)
    }

    /// Waits until this pod holds the claim, taking it if it is free. False: the pod's pre-stop hook ran, and a successor is to
    /// find the claim free.
    ///
    /// A holder without a living process is given `orphan_grace` to come back: kubelet restarts a container that ended for the
    /// first time within a second or two, and a standby that was never granted must not use that moment to take over.
    pub async fn wait(&self, orphan_grace: Duration) -> Result<bool, LockError> {
        let changes = Changes::of(&self.folder);
        let (mut orphan, mut said) = (None, None);
        while !self.folder.is_stopping(self.daemon, &self.pod)? {
            let holder = self.try_take(orphan_grace, &mut orphan, Instant::now())?;
            if holder.as_ref() == Some(&self.pod) {
                tracing::info!("this pod ({}) holds the claim", self.pod);
                return Ok(true);
            }
            // Neither a lock that is freed nor the end of a process changes a note.
            let ask_again = if holder.is_none() || orphan.is_some() {
                LOCK_POLL
            } else {
                HOLDER_CHECK
            };
            if let Some(other) = &holder
                && said != holder
            {
                tracing::info!("standing by; pod {other} holds the claim");
                said = holder;
            }
            // Err: nothing changed, and it is time to ask again.
            let _ = timeout(ask_again, changes.next()).await;
        }
        Ok(false)
    }

    /// Takes the claim if it is free or orphaned for long enough, and says who has it then. `None` means that somebody works on
    /// the claim at this moment: ask again. `orphan` is the holder that has no process, and since when.
    fn try_take(
        &self,
        orphan_grace: Duration,
        orphan: &mut Option<(PodUid, Instant)>,
        now: Instant,
    ) -> Result<Option<PodUid>, LockError> {
        let Some(_lock) = try_lock(&self.path())? else {
            return Ok(None);
        };
        if let Some(holder) = self.holder()? {
            let since = orphan
                .take()
                .filter(|(known, _)| *known == holder)
                .map_or(now, |(_, since)| since);
            if holder == self.pod || self.folder.is_alive(&holder)? {
                return Ok(Some(holder));
            }
            *orphan = Some((holder.clone(), since));
            if now.duration_since(since) < orphan_grace {
                return Ok(Some(holder));
            }
        }
        write_uid(&self.path(), Some(&self.pod))?;
        Ok(Some(self.pod.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(3);

    /// The claims of the pods `a` and `b` on one node.
    fn claims() -> (tempfile::TempDir, RunFolder, Claim, Claim) {
        let keep = tempfile::tempdir().unwrap();
        let folder = RunFolder::at(keep.path());
        let claim =
            |uid: &str| Claim::new(folder.clone(), Daemon::OvsVswitchd, uid.parse().unwrap());
        let (a, b) = (claim("a"), claim("b"));
        (keep, folder, a, b)
    }

    /// Whether the pod has the claim after it tried to take it.
    fn takes(claim: &Claim) -> bool {
        claim
            .try_take(GRACE, &mut None, Instant::now())
            .unwrap()
            .as_ref()
            == Some(&claim.pod)
    }

    #[test]
    fn a_living_holder_keeps_it_until_it_gives_it_up_itself() {
        let (_keep, folder, a, b) = claims();
        let now = Instant::now();
        let _alive = folder.join(&a.pod).unwrap();
        assert!(takes(&a) && takes(&a));
        let mut orphan = None;
        for later in [0, 86_400] {
            let holder = b
                .try_take(GRACE, &mut orphan, now + Duration::from_secs(later))
                .unwrap();
            assert_eq!(holder.as_ref(), Some(&a.pod));
        }
        assert!(
            !b.give_up().unwrap(),
            "a standby cannot give up what it does not hold"
        );
        assert!(a.give_up().unwrap() && !a.give_up().unwrap());
        assert!(takes(&b));
    }

    #[test]
    fn field09_a_container_restarted_in_its_own_pod_starts_the_grace_again() {
        let (_keep, folder, a, b) = claims();
        let now = Instant::now();
        assert!(takes(&a));
        let mut orphan = None;
        let mut is_taken_after = |later| {
            b.try_take(GRACE, &mut orphan, now + later)
                .unwrap()
                .as_ref()
                == Some(&b.pod)
        };
        assert!(
            !is_taken_after(Duration::ZERO) && !is_taken_after(GRACE - Duration::from_millis(1))
        );
        let back = folder.join(&a.pod).unwrap();
        assert!(!is_taken_after(GRACE));
        drop(back);
        assert!(!is_taken_after(GRACE));
        assert!(is_taken_after(GRACE * 2));
    }

    #[test]
    fn nobody_takes_a_claim_that_is_being_worked_on() {
        let (_keep, _, a, b) = claims();
        let locked = try_lock(&a.path()).unwrap().unwrap();
        assert_eq!(b.try_take(GRACE, &mut None, Instant::now()).unwrap(), None);
        drop(locked);
        assert!(takes(&b));
    }
}
