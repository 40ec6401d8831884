//! Finds an Open vSwitch on this host that somebody else runs: another CNI, a host package, another operator's pod.
//!
//! Two `ovsdb-server` cannot share the sockets and the database file, and an `ovs-vswitchd` that meets another database deletes
//! the bridges that this one does not hold. The kernel's datapath is one for the whole network namespace, so that holds for an
//! `ovs-vswitchd` with folders of its own, too, as some CNIs and snaps have it. So ours never starts beside a foreign one.
//!
//! In a pod without the host's pid namespace a pid file holds a small number of the pod's own namespace (1, 7, 9).
//! After a restart that number is alive again as something else, so "the pid exists" proves nothing. The daemons hold a
//! POSIX record lock on their pid file for as long as they live, which the kernel reports across namespaces.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::net::if_::if_nametoindex;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::daemon::Daemon;
use super::pod::Node;
use crate::ovs::datapath::KERNEL_DATAPATH;
use crate::ovs::rundir::RunDirs;

/// A listener accepts a connection at once.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// The sockets of this network namespace, also those of other containers.
const SOCKETS: &str = "/proc/self/net/unix";

/// Finds a foreign daemon that blocks the start of our `ovsdb-server`. Our server must not be running.
pub async fn find_foreign_ovs(node: &Node) -> anyhow::Result<Option<String>> {
    let server = find_foreign(Daemon::OvsdbServer, &node.dirs).await?;
    // The foreign `ovsdb-server` may only be restarting. If ours took its place, the foreign `ovs-vswitchd` would delete its bridges. So
    // that one is looked for, too, unless ours has run here: then a running `ovs-vswitchd` is ours.
    let ran_last = node.dirs.db_socket().exists() && !node.dirs.run_conf_db().exists();
    let has_run_here = ran_last || node.folder.is_running(Daemon::OvsVswitchd)?;
    if server.is_some() || has_run_here {
        Ok(server)
    } else {
        find_foreign(Daemon::OvsVswitchd, &node.dirs).await
    }
}

/// Finds a foreign `ovn-controller` in either run directory. Ours must not be running.
pub(super) async fn find_foreign_controller(dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    if let Some(foreign) = find_foreign(Daemon::OvnController, dirs).await? {
        return Ok(Some(foreign));
    }
    find_foreign(Daemon::OvnController, &dirs.with_shared_run_directory()).await
}

/// Names a living daemon of this kind. The caller knows that it is not ours.
pub async fn find_foreign(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    let pid_file = daemon.pid_file(dirs);
    if let Some(pid) = lock_owner(&pid_file)? {
        let pid = pid.or_else(|| read_number(&pid_file));
        return Ok(Some(say(daemon, vec![(pid_file, pid)])));
    }
    let mut sockets = control_sockets(daemon, dirs)?;
    if daemon == Daemon::OvsdbServer {
        sockets.push(dirs.public_db_socket());
    }
    for socket in sockets {
        if let Some(pid) = find_listener(&socket).await {
            return describe(daemon, dirs, pid, socket).map(Some);
        }
    }
    match daemon {
        Daemon::OvsdbServer => {
            for database in [dirs.conf_db(), dirs.run_conf_db()] {
                if lock_owner(&lock_file(&database))?.is_some() {
                    return describe(daemon, dirs, None, database).map(Some);
                }
            }
            Ok(None)
        }
        Daemon::OvsVswitchd => Ok(find_on_our_datapath(dirs, &read_sockets())),
        Daemon::OvnController => Ok(None),
    }
}

/// Finds a foreign Open vSwitch that started after ours. It took over `db.sock`, or it shares the kernel datapath.
pub async fn find_foreign_beside_ours(dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    let sockets = read_sockets();
    let public = dirs.public_db_socket();
    // A path that is taken over has two listeners, of which the older one is not reached any more.
    if listeners(&sockets)
        .filter(|path| Path::new(path) == public)
        .count()
        > 1
    {
        let pid = find_listener(&public).await.flatten();
        return describe(Daemon::OvsdbServer, dirs, pid, public).map(Some);
    }
    Ok(find_on_our_datapath(dirs, &sockets))
}

/// Removes the pid file and the control sockets that a dead predecessor left, and returns what went. The caller knows
/// that no such daemon lives.
pub(super) fn remove_dead_files(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Vec<PathBuf>> {
    let mut left = control_sockets(daemon, dirs)?;
    left.extend(Some(daemon.pid_file(dirs)).filter(|file| file.exists()));
    for path in &left {
        fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(left)
}

fn read_sockets() -> String {
    fs::read_to_string(SOCKETS).unwrap_or_default()
}

/// Where somebody listens in this network namespace, by the kernel's list. A path is as the process sees it, and may lead nowhere
/// here.
fn listeners(sockets: &str) -> impl Iterator<Item = &str> {
    const LISTENS: &str = "00010000";
    sockets.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let (flags, path) = (words.nth(3)?, words.nth(3)?);
        (flags == LISTENS).then_some(path)
    })
}

/// An `ovs-vswitchd` with a folder of its own, if the kernel forwards for any.
fn find_on_our_datapath(dirs: &RunDirs, sockets: &str) -> Option<String> {
    if_nametoindex(KERNEL_DATAPATH).ok()?;
    let (path, pid) = find_elsewhere(sockets, |name| dirs.ovs.join(name).exists())?;
    Some(say(Daemon::OvsVswitchd, vec![(path.into(), pid)]))
}

/// The first control socket of an `ovs-vswitchd` that is not in our folder, and its process.
fn find_elsewhere(
    sockets: &str,
    is_in_our_folder: impl Fn(&str) -> bool,
) -> Option<(&str, Option<i32>)> {
    listeners(sockets).find_map(|path| {
        let name = path.rsplit('/').next()?;
        let is_theirs = is_control_socket(name, Daemon::OvsVswitchd) && !is_in_our_folder(name);
        is_theirs.then(|| {
            (
                path,
                name.split('.')
                    .nth(1)
                    .and_then(|number| number.parse().ok()),
            )
        })
    })
}

/// Some(pid) if somebody listens there; the pid is unknown if it belongs to another pid namespace.
pub async fn find_listener(socket: &Path) -> Option<Option<i32>> {
    let stream = match timeout(CONNECT_WITHIN, UnixStream::connect(socket))
        .await
        .ok()?
    {
        // Its queue is full: somebody listens, and is busy.
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Some(None),
        stream => stream.ok()?,
    };
    Some(
        stream
            .peer_cred()
            .ok()
            .and_then(|peer| peer.pid())
            .filter(|pid| *pid > 0),
    )
}

/// Names the daemon by its pid file if there is one in the run folder: a CNI may give it any name. Several where the
/// kernel does not tell them apart: processes of other containers.
fn describe(
    daemon: Daemon,
    dirs: &RunDirs,
    pid: Option<i32>,
    held: PathBuf,
) -> anyhow::Result<String> {
    let others = Daemon::ALL.map(|other| other.pid_file(dirs));
    let mut found_by = Vec::new();
    let pid_files = list(daemon.folder(dirs), |name| name.ends_with(".pid"))?;
    for path in pid_files.into_iter().filter(|file| !others.contains(file)) {
        let number = read_number(&path);
        if number.is_some() && (number == pid || (pid.is_none() && lock_owner(&path)?.is_some())) {
            found_by.push((path, number));
        }
    }
    if found_by.is_empty() {
        found_by.push((pid.and_then(pid_file_of).unwrap_or(held), pid));
    }
    found_by.sort();
    Ok(say(daemon, found_by))
}

/// A path is a pid file, or else the socket or the file that the process holds. The number of a process is unknown if
/// it belongs to another container and has no pid file here.
fn say(daemon: Daemon, found_by: Vec<(PathBuf, Option<i32>)>) -> String {
    let processes = found_by.iter().map(|(path, pid)| {
        let pid = pid.map_or_else(|| "of another container".to_owned(), |pid| pid.to_string());
        format!("process {pid}, {}", path.display())
    });
    format!(
        "another {daemon} ({})",
        processes.collect::<Vec<_>>().join("; ")
    )
}

/// Returns the `--pidfile` argument of the process.
fn pid_file_of(pid: i32) -> Option<PathBuf> {
    let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    words
        .split('\0')
        .find_map(|word| word.strip_prefix("--pidfile="))
        .map(PathBuf::from)
}

fn read_number(pid_file: &Path) -> Option<i32> {
    fs::read_to_string(pid_file).ok()?.trim().parse().ok()
}

/// The file that `ovsdb-server` locks for as long as it has the database open.
fn lock_file(database: &Path) -> PathBuf {
    database.with_file_name(format!(
        ".{}.~lock~",
        database.file_name().unwrap_or_default().display()
    ))
}

/// Some(pid) if a living process holds a record lock on this file; the pid is unknown if it belongs to another pid
/// namespace.
fn lock_owner(path: &Path) -> anyhow::Result<Option<Option<i32>>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| format!("cannot open {}", path.display()))?,
    };
    let mut question = libc::flock {
        l_type: libc::F_WRLCK as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_GETLK(&mut question))
        .with_context(|| format!("cannot ask for the lock of {}", path.display()))?;
    Ok((question.l_type != libc::F_UNLCK as i16)
        .then_some(Some(question.l_pid).filter(|pid| *pid > 0)))
}

/// The files of a folder whose names pass.
fn list(folder: &Path, passes: impl Fn(&str) -> bool) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let entries = entries.with_context(|| format!("cannot list {}", folder.display()))?;
    let passing = entries
        .iter()
        .filter(|entry| entry.file_name().to_str().is_some_and(&passes));
    Ok(passing.map(fs::DirEntry::path).collect())
}

fn control_sockets(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Vec<PathBuf>> {
    list(daemon.folder(dirs), |name| is_control_socket(name, daemon))
}

/// `<daemon>.ctl`, or `<daemon>.<pid>.ctl` of those that choose their own name.
fn is_control_socket(name: &str, daemon: Daemon) -> bool {
    let middle = name
        .strip_prefix(daemon.as_ref())
        .and_then(|rest| rest.strip_suffix(".ctl"));
    middle.is_some_and(|middle| {
        middle.is_empty()
            || middle
                .strip_prefix('.')
                .is_some_and(|n| n.parse::<u32>().is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field33_who_listens_in_another_folder_is_found_and_who_has_ended_is_not() {
        let sockets = "Num       RefCount Protocol Flags    Type St Inode Path
00000000579c9a48: 00000003 00000000 00000000 0001 03 44699 /var/run/cni/ovs-vswitchd.12.ctl
000000002eeab2ba: 00000002 00000000 00010000 0001 01 42235 /var/run/cni/db.sock
00000000a04cb28d: 00000003 00000000 00000000 0001 03 1073790
00000000d6724de6: 00000002 00000000 00010000 0001 01 42329 /run/openvswitch/ovs-vswitchd.ctl
00000000d6724de7: 00000002 00000000 00010000 0001 01 42330 /var/run/cni/ovs-vswitchd.12.ctl
";
        let found = |ours: &[&str]| find_elsewhere(sockets, |name| ours.contains(&name));
        assert_eq!(
            found(&["ovs-vswitchd.ctl"]),
            Some(("/var/run/cni/ovs-vswitchd.12.ctl", Some(12)))
        );
        assert_eq!(found(&["ovs-vswitchd.ctl", "ovs-vswitchd.12.ctl"]), None);
    }
}
