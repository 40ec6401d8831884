//! The state directory that all pods of a node share, and the locks in it.
//!
//! | File | Content | Lock |
//! | --- | --- | --- |
//! | `members/UID` | | shared by the agent of that pod |
//! | `NAME.holder` | the UID of the pod that has the node lock | held while that changes |
//! | `DAEMON.lock` | | taken by `hook start`, and held until the daemon exits |
//! | `DAEMON.stopping` | | held while the daemon's preStop hook runs |
//! | `has-*`, `*stop-*` | see `stop_request` | |
//! | `reserve` | see `reserve` | |
//! | `ready` | the latest pod whose agent became ready | |
//! | `baseline` | what worked under that pod | |
//! | `DAEMON.restart` | the phase of a warm restart | |
//! | `ovn-controller.progress` | when a new `ovn-controller` was last seen computing its flows | |
//! | `warm-restart.lock` | | held for each step of a warm restart |
//! | `tunnels` | tunnels that forwarded when `ovs-vswitchd` stopped, until they do again | |
//! | `tunnels.pending` | tunnels whose BFD sessions are pending | |
//! | `flows`, `flows.pending` | see `integration_bridge` | |
//! | `openflow` | the rules of other bridges when `ovs-vswitchd` stopped | |
//! | `openflow.pending` | the same rules, until they are restored | |
//! | `openflow.error` | why rules were lost in the last restart | |
//!
//! A file that is used as a lock is never unlinked or replaced, because the lock would then protect
//! nothing. The directory is on a tmpfs (`/run`), so a reboot clears it.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::daemon::Daemon;
use super::reserve::write_with_reserve;

/// How often to retry a lock.
///
/// A blocking `flock` can neither time out nor be cancelled, so locks are polled. The interval is
/// negligible compared to the restart of a daemon, and each attempt is a single system call.
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An I/O error on a file in the state directory.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
pub struct LockError {
    action: &'static str,
    path: PathBuf,
    source: Error,
}

impl LockError {
    /// Whether the file system has no space left, which the agent reports as a failed check.
    pub fn is_storage_full(&self) -> bool {
        self.source.kind() == ErrorKind::StorageFull
    }
}

/// Returns a function that adds the action and the path to an I/O error.
fn io_error(action: &'static str, path: &Path) -> impl FnOnce(Error) -> LockError {
    move |source| LockError {
        action,
        path: path.to_owned(),
        source,
    }
}

/// A pod's UID, validated to be safe as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct PodUid(String);

/// The error of parsing a [`PodUid`].
#[derive(Debug, thiserror::Error)]
#[error("POD_UID is {0:?}, expected the pod's metadata.uid: 1 to 64 letters, digits and dashes")]
pub struct InvalidPodUid(String);

impl std::str::FromStr for PodUid {
    type Err = InvalidPodUid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let has_valid_characters = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        if !has_valid_characters || !(1..=64).contains(&text.len()) {
            return Err(InvalidPodUid(text.to_owned()));
        }
        Ok(Self(text.to_owned()))
    }
}

/// The state directory of a node, normally `/run/ovn-chassis`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDir(PathBuf);

impl StateDir {
    /// Wraps the path of the directory. [`Self::join`] creates it if it is missing.
    pub fn new(path: &Path) -> Self {
        Self(path.into())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of a file in the directory.
    pub(crate) fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// Registers this process as a member of `pod` until the returned file is closed.
    pub fn join(&self, pod: &PodUid) -> Result<File, LockError> {
        let members = self.file("members");
        fs::create_dir_all(&members).map_err(io_error("create", &members))?;
        let path = members.join(&pod.0);
        let file = open(&path)?;
        // Blocking is fine: `is_alive` holds the exclusive lock for microseconds only.
        file.lock_shared().map_err(io_error("lock", &path))?;
        Ok(file)
    }

    /// Returns whether `pod` has a running process.
    ///
    /// The caller must have locked the holder file of the node lock. Two concurrent callers would
    /// otherwise mistake each other for that process.
    pub fn is_alive(&self, pod: &PodUid) -> Result<bool, LockError> {
        let path = self.file("members").join(&pod.0);
        Ok(path.exists() && try_lock(&path)?.is_none())
    }

    fn daemon_lock_file(&self, daemon: Daemon) -> PathBuf {
        self.file(format!("{daemon}.lock"))
    }

    /// Takes the daemon's lock if it is free. A child that inherits the file inherits the lock.
    pub fn try_lock_daemon(&self, daemon: Daemon) -> Result<Option<File>, LockError> {
        try_lock(&self.daemon_lock_file(daemon))
    }

    /// Returns whether `hook start` runs the daemon, or is about to start it.
    pub fn is_daemon_locked(&self, daemon: Daemon) -> Result<bool, LockError> {
        is_locked(&self.daemon_lock_file(daemon))
    }

    /// Returns whether `hook start` has run the daemon since the boot.
    pub(crate) fn was_daemon_locked(&self, daemon: Daemon) -> bool {
        self.daemon_lock_file(daemon).exists()
    }

    fn stopping_file(&self, daemon: Daemon) -> PathBuf {
        self.file(format!("{daemon}.stopping"))
    }

    /// Takes the lock of the daemon's preStop hook, unless another instance is running.
    pub(crate) fn try_lock_hook(&self, daemon: Daemon) -> Result<Option<File>, LockError> {
        try_lock(&self.stopping_file(daemon))
    }

    /// Returns whether the daemon's preStop hook is running.
    pub(crate) fn is_hook_running(&self, daemon: Daemon) -> Result<bool, LockError> {
        is_locked(&self.stopping_file(daemon))
    }

    /// Returns whether the last preStop hook that ran for the daemon was that of `pod`.
    pub fn is_stopping(&self, daemon: Daemon, pod: &PodUid) -> Result<bool, LockError> {
        Ok(read_uid(&self.stopping_file(daemon))?.as_ref() == Some(pod))
    }

    /// Marks `pod`'s daemon as stopping, so that it is not restarted. `None` clears the marker.
    pub(crate) fn set_stopping(
        &self,
        daemon: Daemon,
        pod: Option<&PodUid>,
    ) -> Result<(), LockError> {
        write_uid(&self.stopping_file(daemon), pod)
    }
}

/// Calls `attempt` every [`LOCK_POLL_INTERVAL`] until it returns a value or fails.
pub(crate) async fn poll<T>(
    mut attempt: impl FnMut() -> Result<Option<T>, LockError>,
) -> Result<T, LockError> {
    loop {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

/// Opens a file for reading and writing, creating it if it is missing.
fn open(path: &Path) -> Result<File, LockError> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(io_error("open", path))
}

/// Takes the exclusive lock on a file if it is free. Closing the returned file releases it.
pub(crate) fn try_lock(path: &Path) -> Result<Option<File>, LockError> {
    let file = open(path)?;
    Ok(was_acquired(file.try_lock(), path)?.then_some(file))
}

/// Returns whether any process holds the exclusive lock on a file.
///
/// This briefly takes a shared lock. Concurrent checks therefore do not affect each other, and a
/// process that wants the exclusive lock retries.
fn is_locked(path: &Path) -> Result<bool, LockError> {
    if !path.exists() {
        return Ok(false);
    }
    // Read access is enough, so a container that does not run as root can check too.
    let file = File::open(path).map_err(io_error("open", path))?;
    Ok(!was_acquired(file.try_lock_shared(), path)?)
}

fn was_acquired(result: Result<(), TryLockError>, path: &Path) -> Result<bool, LockError> {
    match result {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(source)) => Err(io_error("lock", path)(source)),
    }
}

/// Reads a state file. A missing file reads as empty.
pub(crate) fn read_state(path: &Path) -> Result<String, LockError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(io_error("read", path)),
    }
}

/// Replaces a state file atomically.
pub(crate) fn replace_state(path: &Path, text: &str) -> Result<(), LockError> {
    let temporary = path.with_added_extension("new");
    let result = write_with_reserve(&temporary, text).and_then(|()| fs::rename(&temporary, path));
    if result.is_err() {
        // Truncating it in the next attempt would raise an inotify event, and so cause another one.
        let _ = fs::remove_file(&temporary);
    }
    result.map_err(io_error("write", path))
}

/// Reads a pod UID from a state file.
///
/// Invalid content reads as `None`, so a writer that was killed leaves a node lock free, not stuck.
pub(crate) fn read_uid(path: &Path) -> Result<Option<PodUid>, LockError> {
    Ok(read_state(path)?.trim().parse().ok())
}

/// Writes a pod UID to a state file, or empties it. Writes in place, as the file may be locked.
pub(crate) fn write_uid(path: &Path, pod: Option<&PodUid>) -> Result<(), LockError> {
    let text = pod.map(|pod| format!("{pod}\n")).unwrap_or_default();
    write_with_reserve(path, &text).map_err(io_error("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uid(text: &str) -> PodUid {
        text.parse().unwrap()
    }

    #[test]
    fn pod_uid_is_a_safe_file_name() {
        for invalid in ["", "../x", "a b", "a/b", &"x".repeat(65)] {
            let error = invalid.parse::<PodUid>().unwrap_err();
            assert!(error.to_string().starts_with("POD_UID is"), "{invalid}");
        }
        assert_eq!(uid("0b1c-9").to_string(), "0b1c-9");
    }

    #[test]
    fn corrupt_uid_reads_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ovs.holder");
        fs::write(&path, "a b").unwrap();
        assert_eq!(read_uid(&path).unwrap(), None);
    }
}
