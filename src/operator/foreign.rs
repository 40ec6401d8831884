//! Finds *foreign* daemons: those that something other than the operator has started, such as a CNI
//! plugin or a host package.
//!
//! The operator's daemons ("ours" below) never start next to foreign ones. Two `ovsdb-server`
//! processes cannot share sockets or a database file, and `ovs-vswitchd` deletes every bridge that
//! its database does not list. The kernel datapath is shared by the whole network namespace, so
//! this also applies to an `ovs-vswitchd` with its own directories, as some CNIs and snaps have.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::{
    describe, find_datapath_user, find_listener, find_running, list_control_sockets,
    parse_listeners, read_socket_table,
};
use crate::ovs::rundir::RunDirs;

/// Describes a foreign daemon that blocks our `ovsdb-server`, which must not be running.
pub async fn find_foreign_ovs(node: &LocalNode) -> anyhow::Result<Option<String>> {
    let server = find_running(Daemon::OvsdbServer, &node.dirs).await?;

    // The foreign ovsdb-server may only be restarting. If ours took its place, the foreign
    // ovs-vswitchd would delete its bridges, so check for that one too. If our daemons have run
    // here, however, a running ovs-vswitchd is ours.
    let ours_ran_last = node.dirs.db_socket().exists() && !node.dirs.run_conf_db().exists();
    let ours_has_run = ours_ran_last || node.state_dir.is_daemon_locked(Daemon::OvsVswitchd)?;
    if server.is_some() || ours_has_run {
        return Ok(server);
    }
    find_running(Daemon::OvsVswitchd, &node.dirs).await
}

/// Describes a foreign Open vSwitch that started after ours, and either took over `db.sock` or
/// shares the kernel datapath.
pub async fn find_foreign_beside_ours(dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    let socket_table = read_socket_table();
    let socket = dirs.public_db_socket();

    // A path that was taken over has two listeners, and the older one is no longer reachable.
    let listeners = parse_listeners(&socket_table)
        .filter(|path| Path::new(path) == socket)
        .count();
    if listeners > 1 {
        let pid = find_listener(&socket).await.and_then(|owner| owner.pid);
        return describe(Daemon::OvsdbServer, dirs, pid, socket).map(Some);
    }
    Ok(find_datapath_user(dirs, &socket_table))
}

/// Removes the pidfile and control sockets of a dead daemon, and returns their paths.
///
/// No instance of the daemon may be running.
pub(crate) fn remove_stale_files(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = list_control_sockets(daemon, dirs)?;
    let pid_file = daemon.pid_file(dirs);
    if pid_file.exists() {
        paths.push(pid_file);
    }

    for path in &paths {
        fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(paths)
}
