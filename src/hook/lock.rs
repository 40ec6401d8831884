//! The run folder of one node and the locks in it.
//!
//! ```text
//! members/<pod uid>            shared lock of every process of that pod; free = the pod has no process left
//! <claim>.claim                the holder's pod uid; its lock serialises every change of the claim
//! <daemon>.lock                held by the daemon process itself, from its start to its very end
//! <daemon>.stopping            pod uid whose pre-stop hook ran; its lock is held while that hook runs
//! <daemon>.hand-over           how far a warm restart of ovs-vswitchd or ovn-controller is (see `warm_restart`)
//! warm-restart.lock            held for each step of a warm restart
//! tunnels                      those that forwarded when ovs-vswitchd was told to end (see `tunnels`)
//! tunnels.awaited              those whose sessions a restarted ovs-vswitchd still has to bring up
//! <daemon>.blocker             why the entrypoint cannot start the daemon yet (see `takeover`)
//! active-database              the database that the datapath was configured from (see `migration`)
//! export-request               UID of the pod that exports the database when it stops
//! grants                       pod uids that may turn Ready as standby, written by the agent
//! ```
//!
//! No file that is locked is ever unlinked or replaced: its lock would protect nothing. All live in memory (`/run`).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::daemon::Daemon;

/// How often a lock is asked for again. `flock` has no deadline and a blocked thread cannot be called back, so
/// waiting with a bound means asking; a hundredth of a second is far below what a hand-over takes, and costs one
/// system call.
pub const LOCK_POLL: Duration = Duration::from_millis(10);

/// A file of the run folder could not be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
pub struct LockError {
    action: &'static str,
    path: PathBuf,
    source: Error,
}

/// Names the file and what was to be done with it.
fn io(action: &'static str, path: &Path) -> impl FnOnce(Error) -> LockError {
    move |source| LockError {
        action,
        path: path.to_owned(),
        source,
    }
}

/// The uid of a pod, safe as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct PodUid(String);

impl std::str::FromStr for PodUid {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_good = (1..=64).contains(&text.len())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_good.then(|| Self(text.to_owned())).ok_or_else(|| {
            format!(
                "POD_UID is {text:?}, expected 1 to 64 letters, digits and dashes (metadata.uid by the downward API)"
            )
        })
    }
}

/// The folder `/run/ovn-chassis` of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunFolder(pub(super) PathBuf);

impl RunFolder {
    /// The folder, which [`Self::join`] makes if it is missing.
    pub fn at(path: &Path) -> Self {
        Self(path.into())
    }

    /// A file in it: see the top of this module.
    pub(super) fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }

    /// Joins the pod's processes, until the returned file is closed.
    pub fn join(&self, pod: &PodUid) -> Result<File, LockError> {
        let members = self.file("members");
        fs::create_dir_all(&members).map_err(io("create", &members))?;
        let path = members.join(&pod.0);
        let file = open(&path)?;
        // Somebody may be testing the lock at this moment, for microseconds: wait.
        file.lock_shared().map_err(io("lock", &path))?;
        Ok(file)
    }

    /// True when a process of that pod is alive. Two callers at the same instant would take each other for that process, so callers hold the
    /// claim's lock.
    pub fn is_alive(&self, pod: &PodUid) -> Result<bool, LockError> {
        let path = self.file("members").join(&pod.0);
        Ok(path.exists() && try_lock(&path)?.is_none())
    }

    /// Takes the daemon's lock if it is free. Whoever owns the returned file owns the lock, also across a fork.
    pub fn try_lock_daemon(&self, daemon: Daemon) -> Result<Option<File>, LockError> {
        try_lock(&self.file(format!("{daemon}.lock")))
    }

    /// True when the daemon's process is alive (or about to be started).
    pub fn is_running(&self, daemon: Daemon) -> Result<bool, LockError> {
        is_locked(&self.file(format!("{daemon}.lock")))
    }

    fn stopping_file(&self, daemon: Daemon) -> PathBuf {
        self.file(format!("{daemon}.stopping"))
    }

    /// Takes the lock of the daemon's pre-stop hook if no other one runs.
    pub(super) fn try_lock_hook(&self, daemon: Daemon) -> Result<Option<File>, LockError> {
        try_lock(&self.stopping_file(daemon))
    }

    /// True while a pre-stop hook works on the daemon.
    pub(super) fn hook_runs(&self, daemon: Daemon) -> Result<bool, LockError> {
        is_locked(&self.stopping_file(daemon))
    }

    /// True when that pod's pre-stop hook was the last one to tell the daemon to end.
    pub fn is_stopping(&self, daemon: Daemon, pod: &PodUid) -> Result<bool, LockError> {
        Ok(read_uid(&self.stopping_file(daemon))?.as_ref() == Some(pod))
    }

    /// Notes the pod whose daemon is to end and not to be started again; None clears the note.
    pub(super) fn set_stopping(
        &self,
        daemon: Daemon,
        pod: Option<&PodUid>,
    ) -> Result<(), LockError> {
        write_uid(&self.stopping_file(daemon), pod)
    }

    /// Why the entrypoint cannot start `daemon` yet, as a message for the user.
    pub fn read_blocker(&self, daemon: Daemon) -> Option<String> {
        let message = read(&self.file(format!("{daemon}.blocker"))).ok()?;
        (!message.is_empty()).then_some(message)
    }

    /// Sets or clears the message of [`Self::read_blocker`]. Returns whether it changed.
    pub(super) fn write_blocker(
        &self,
        daemon: Daemon,
        message: Option<&str>,
    ) -> Result<bool, LockError> {
        if self.read_blocker(daemon).as_deref() == message {
            return Ok(false);
        }
        replace(
            &self.file(format!("{daemon}.blocker")),
            message.unwrap_or_default(),
        )?;
        Ok(true)
    }

    /// The pods that may turn Ready while another one works. No file means nobody.
    pub fn read_grants(&self) -> Result<Vec<PodUid>, LockError> {
        Ok(read(&self.file("grants"))?
            .lines()
            .filter_map(|line| line.trim().parse().ok())
            .collect())
    }

    /// Replaces the list of grants, and only when it differs.
    pub fn write_grants(&self, pods: &[PodUid]) -> Result<bool, LockError> {
        if self.read_grants()? == pods {
            return Ok(false);
        }
        replace(
            &self.file("grants"),
            &pods
                .iter()
                .map(|pod| format!("{pod}\n"))
                .collect::<String>(),
        )?;
        Ok(true)
    }
}

/// Asks every [`LOCK_POLL`] until there is an answer.
pub(super) async fn poll<T>(
    mut ask: impl FnMut() -> Result<Option<T>, LockError>,
) -> Result<T, LockError> {
    loop {
        if let Some(answer) = ask()? {
            return Ok(answer);
        }
        sleep(LOCK_POLL).await;
    }
}

/// Opens a file of the run folder for reading and writing, making it if it is missing.
fn open(path: &Path) -> Result<File, LockError> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(io("open", path))
}

/// Takes a file's lock if it is free, until the returned file is closed.
pub(super) fn try_lock(path: &Path) -> Result<Option<File>, LockError> {
    let file = open(path)?;
    Ok(was_free(file.try_lock(), path)?.then_some(file))
}

/// Whether somebody holds the exclusive lock. The check takes a shared lock for an instant: checks do not disturb
/// each other, and whoever wants the exclusive lock asks again.
fn is_locked(path: &Path) -> Result<bool, LockError> {
    Ok(path.exists() && !was_free(open(path)?.try_lock_shared(), path)?)
}

fn was_free(tried: Result<(), TryLockError>, path: &Path) -> Result<bool, LockError> {
    match tried {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(source)) => Err(io("lock", path)(source)),
    }
}

/// What a file holds; nothing if there is none.
pub(super) fn read(path: &Path) -> Result<String, LockError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(io("read", path)),
    }
}

/// Replaces a file as a whole: nobody reads half of it.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), LockError> {
    let fresh = path.with_added_extension("new");
    fs::write(&fresh, text)
        .and_then(|()| fs::rename(&fresh, path))
        .map_err(io("write", path))
}

/// The pod named in a file, if there is one. What is no uid names nobody: a writer that was killed half-way leaves a claim
/// that is free, not one that is stuck.
pub(super) fn read_uid(path: &Path) -> Result<Option<PodUid>, LockError> {
    Ok(read(path)?.trim().parse().ok())
}

/// Writes the pod's name into a file, or empties it. The file stays the same one: it is locked.
pub(super) fn write_uid(path: &Path, pod: Option<&PodUid>) -> Result<(), LockError> {
    fs::write(path, pod.map(|pod| format!("{pod}\n")).unwrap_or_default())
        .map_err(io("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(text: &str) -> PodUid {
        text.parse().unwrap()
    }

    #[test]
    fn a_pod_uid_is_a_plain_file_name() {
        for bad in ["", "../x", "a b", "a/b", &"x".repeat(65)] {
            assert!(
                bad.parse::<PodUid>().unwrap_err().starts_with("POD_UID is"),
                "{bad}"
            );
        }
        assert_eq!(pod("0b1c-9").to_string(), "0b1c-9");
    }

    #[test]
    fn a_half_written_uid_names_nobody() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x");
        std::fs::write(&path, [0x61, 0x20, 0x62]).unwrap();
        assert_eq!(read_uid(&path).unwrap(), None);
    }

    #[test]
    fn grants_are_replaced_as_a_whole_and_only_when_they_differ() {
        let folder = tempfile::tempdir().unwrap();
        let run = RunFolder::at(folder.path());
        assert_eq!(run.read_grants().unwrap(), []);
        assert!(run.write_grants(&[pod("a"), pod("b")]).unwrap());
        assert!(!run.write_grants(&[pod("a"), pod("b")]).unwrap());
        assert_eq!(run.read_grants().unwrap(), [pod("a"), pod("b")]);
        assert!(run.write_grants(&[]).unwrap());
        assert_eq!(run.read_grants().unwrap(), []);
    }
}
