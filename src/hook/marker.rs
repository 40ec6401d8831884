//! Tells `hook start` that the preStop hook of its container has begun.
//!
//! The marker is an empty file beside the daemon's pidfile. Unlike the state directory, that place
//! is also writable in a container that does not run as root.

use std::fs::{self, File};
use std::path::PathBuf;

use crate::host::daemon::Daemon;
use crate::ovs::rundir::RunDirs;

fn path(dirs: &RunDirs, daemon: Daemon) -> PathBuf {
    daemon.pid_file(dirs).with_extension("pre-stop")
}

/// The pidfile of `ovn-controller` may be in either run directory.
fn possible_paths(dirs: &RunDirs, daemon: Daemon) -> [PathBuf; 2] {
    [
        path(dirs, daemon),
        path(&dirs.with_shared_run_directory(), daemon),
    ]
}

/// Creates the marker. `dirs` must be those in which the daemon has its pidfile.
pub(super) fn create(dirs: &RunDirs, daemon: Daemon) {
    // This fails if the hook has run before.
    let _ = File::create_new(path(dirs, daemon));
}

pub(super) fn exists(dirs: &RunDirs, daemon: Daemon) -> bool {
    possible_paths(dirs, daemon)
        .iter()
        .any(|path| path.exists())
}

/// Removes the marker of a previous container.
pub(super) fn remove(dirs: &RunDirs, daemon: Daemon) {
    for path in possible_paths(dirs, daemon) {
        // This fails if there is none.
        let _ = fs::remove_file(path);
    }
}
