//! The one way to wait for a change of the notes in the run folder. Between restarts nobody writes there, and whoever waits
//! does nothing.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::lock::{LockError, RunFolder};

/// A waiter looks this often in any case: a note that gets too old changes no file.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// The same where the kernel has no watch left for us.
const LOOK_EVERY_WITHOUT_WATCH: Duration = Duration::from_secs(1);

/// Changes of the notes since this was made.
#[derive(Debug)]
pub struct Changes(Option<Receiver>);

impl Changes {
    /// Watches from now on. Make this first and read the notes then: so no change is missed.
    pub fn of(folder: &RunFolder) -> Self {
        let watched = watch(&folder.0);
        if let Err(error) = &watched {
            // fs.inotify.max_user_instances, as a rule.
            tracing::debug!(
                "notes are read once a second, because they cannot be watched: {error}"
            );
        }
        Self(watched.ok())
    }

    /// Returns after the next change, at once if there was one since the last call, and now and then without any.
    pub async fn next(&self) {
        match &self.0 {
            Some(events) => drop(timeout(LOOK_EVERY, next_event(events)).await),
            None => sleep(LOOK_EVERY_WITHOUT_WATCH).await,
        }
    }

    /// Waits until `is_so` returns true, for at most `bound`. Returns whether it did.
    pub(super) async fn until(
        &self,
        bound: Duration,
        mut is_so: impl FnMut() -> Result<bool, LockError>,
    ) -> Result<bool, LockError> {
        let deadline = Instant::now() + bound;
        while !is_so()? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            // Err: the last look.
            let _ = timeout_at(deadline, self.next()).await;
        }
        Ok(true)
    }
}

/// The kernel lets the events be read like a pipe.
fn watch(folder: &Path) -> std::io::Result<Receiver> {
    let watch = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    watch.add_watch(
        folder,
        AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_MODIFY,
    )?;
    Receiver::from_owned_fd_unchecked(OwnedFd::from(watch))
}

async fn next_event(events: &Receiver) {
    // Which file it was does not matter: whoever is woken reads what it needs. Err: a wake for nothing.
    let mut read = [0; 4096];
    while events.readable().await.is_ok() && events.try_read(&mut read).is_err() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_note_that_is_replaced_or_written_wakes_once() {
        let folder = tempfile::tempdir().unwrap();
        let changes = Changes::of(&RunFolder::at(folder.path()));
        let quiet = || async {
            timeout(Duration::from_millis(20), changes.next())
                .await
                .is_err()
        };
        assert!(quiet().await);
        std::fs::write(folder.path().join("new"), "held 1\n").unwrap();
        std::fs::rename(folder.path().join("new"), folder.path().join("note")).unwrap();
        changes.next().await;
        assert!(quiet().await);
        std::fs::write(folder.path().join("note"), "held 2\n").unwrap();
        changes.next().await;
        // A look is no change.
        std::fs::read(folder.path().join("note")).unwrap();
        assert!(quiet().await);
    }

    #[tokio::test]
    async fn without_a_watch_the_notes_are_read_all_the_same() {
        let changes = Changes::of(&RunFolder::at(Path::new("/nonexistent")));
        timeout(LOOK_EVERY / 2, changes.next()).await.unwrap();
    }
}
