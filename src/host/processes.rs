//! Finds running daemons by their pidfiles and sockets, whoever has started them.
//!
//! The PID in a pidfile does not show that a daemon is alive: in a container's PID namespace it is
//! a small number that is reused after a restart. The daemons hold a POSIX record lock on their
//! pidfile instead, which the kernel reports across namespaces.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::net::if_::if_nametoindex;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::daemon::Daemon;
use super::node::LocalNode;
use crate::ovs::datapath::KERNEL_DATAPATH;
use crate::ovs::rundir::RunDirs;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Lists the Unix sockets of this network namespace, including those of other containers.
const SOCKET_TABLE: &str = "/proc/self/net/unix";
/// The `Flags` of a listening socket in [`SOCKET_TABLE`].
const LISTENING_FLAGS: &str = "00010000";

/// The process that listens on a socket or holds a lock.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    /// `None` if unknown, usually because the process is in another PID namespace.
    pub pid: Option<i32>,
}

/// A pidfile, socket or database that reveals a running process.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Evidence {
    path: PathBuf,
    pid: Option<i32>,
}

impl LocalNode {
    /// Whether the daemon is running, or that cannot be ruled out. The operator's daemons hold a
    /// lock in the state directory, but in sidecar mode a daemon only locks its pidfile.
    pub(crate) fn is_running(&self, daemon: Daemon) -> bool {
        if self.dirs.is_sidecar_mode {
            return !matches!(find_lock_owner(&daemon.pid_file(&self.dirs)), Ok(None));
        }
        self.state_dir.is_daemon_locked(daemon).unwrap_or(true)
    }
}

/// Describes a running `ovn-controller` in either run directory.
pub(crate) async fn find_running_controller(dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    if let Some(found) = find_running(Daemon::OvnController, dirs).await? {
        return Ok(Some(found));
    }
    find_running(Daemon::OvnController, &dirs.with_shared_run_directory()).await
}

/// Describes a running instance of `daemon`.
pub async fn find_running(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    let path = daemon.pid_file(dirs);
    if let Some(owner) = find_lock_owner(&path)? {
        let pid = owner.pid.or_else(|| read_pid(&path));
        return Ok(Some(format_running(daemon, &[Evidence { path, pid }])));
    }

    let mut sockets = list_control_sockets(daemon, dirs)?;
    if daemon == Daemon::OvsdbServer {
        sockets.push(dirs.public_db_socket());
    }
    for socket in sockets {
        if let Some(owner) = find_listener(&socket).await {
            return describe(daemon, dirs, owner.pid, socket).map(Some);
        }
    }

    match daemon {
        Daemon::OvsdbServer => find_database_user(dirs),
        Daemon::OvsVswitchd => Ok(find_datapath_user(dirs, &read_socket_table())),
        Daemon::OvnController => Ok(None),
    }
}

/// Returns the process that listens on `socket`, if there is one.
pub async fn find_listener(socket: &Path) -> Option<Owner> {
    let stream = match timeout(CONNECT_TIMEOUT, UnixStream::connect(socket)).await {
        Ok(Ok(stream)) => stream,
        // The backlog is full, so there is a listener, but it is busy.
        Ok(Err(error)) if error.kind() == ErrorKind::WouldBlock => {
            return Some(Owner { pid: None });
        }
        _ => return None,
    };

    let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
    Some(Owner {
        pid: pid.filter(|pid| *pid > 0),
    })
}

/// Returns the process that holds a record lock on `path`, if there is one.
pub(crate) fn find_lock_owner(path: &Path) -> anyhow::Result<Option<Owner>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| format!("cannot open {}", path.display()))?,
    };

    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_GETLK(&mut lock))
        .with_context(|| format!("cannot query the lock on {}", path.display()))?;
    if lock.l_type == libc::F_UNLCK as i16 {
        return Ok(None);
    }

    let pid = (lock.l_pid > 0).then_some(lock.l_pid);
    Ok(Some(Owner { pid }))
}

/// Describes an `ovsdb-server` that has either database file open.
fn find_database_user(dirs: &RunDirs) -> anyhow::Result<Option<String>> {
    for database in [dirs.conf_db(), dirs.run_conf_db()] {
        // ovsdb-server locks this file for as long as it has the database open.
        let name = database.file_name().unwrap_or_default().display();
        let lock_file = database.with_file_name(format!(".{name}.~lock~"));
        if find_lock_owner(&lock_file)?.is_some() {
            return describe(Daemon::OvsdbServer, dirs, None, database).map(Some);
        }
    }
    Ok(None)
}

/// Describes an `ovs-vswitchd` with another run directory, if the kernel datapath exists.
pub(crate) fn find_datapath_user(dirs: &RunDirs, socket_table: &str) -> Option<String> {
    if_nametoindex(KERNEL_DATAPATH).ok()?;
    let evidence = find_vswitchd_socket(socket_table, |name| dirs.ovs.join(name).exists())?;
    Some(format_running(Daemon::OvsVswitchd, &[evidence]))
}

/// Returns the first control socket of an `ovs-vswitchd` whose file name is not one of ours.
fn find_vswitchd_socket(socket_table: &str, is_ours: impl Fn(&str) -> bool) -> Option<Evidence> {
    parse_listeners(socket_table).find_map(|path| {
        let name = path.rsplit('/').next()?;
        if !is_control_socket(name, Daemon::OvsVswitchd) || is_ours(name) {
            return None;
        }
        Some(Evidence {
            path: path.into(),
            pid: name.split('.').nth(1).and_then(|pid| pid.parse().ok()),
        })
    })
}

pub(crate) fn read_socket_table() -> String {
    fs::read_to_string(SOCKET_TABLE).unwrap_or_default()
}

/// Returns the paths of all listening sockets. They may belong to other mount namespaces.
pub(crate) fn parse_listeners(socket_table: &str) -> impl Iterator<Item = &str> {
    socket_table.lines().filter_map(|line| {
        let mut columns = line.split_whitespace();
        let flags = columns.nth(3)?;
        let path = columns.nth(3)?;
        (flags == LISTENING_FLAGS).then_some(path)
    })
}

/// Describes a running daemon by its pidfile, or else by the `open_file` that revealed it.
///
/// A CNI may give the pidfile any name. If `pid` is unknown, every locked pidfile is listed.
pub(crate) fn describe(
    daemon: Daemon,
    dirs: &RunDirs,
    pid: Option<i32>,
    open_file: PathBuf,
) -> anyhow::Result<String> {
    let standard_pid_files = Daemon::ALL.map(|other| other.pid_file(dirs));
    let mut evidence = Vec::new();

    for path in list_files(daemon.run_dir(dirs), |name| name.ends_with(".pid"))? {
        if standard_pid_files.contains(&path) {
            continue;
        }
        let Some(recorded_pid) = read_pid(&path) else {
            continue;
        };
        let is_match = match pid {
            Some(pid) => pid == recorded_pid,
            None => find_lock_owner(&path)?.is_some(),
        };
        if is_match {
            let pid = Some(recorded_pid);
            evidence.push(Evidence { path, pid });
        }
    }

    if evidence.is_empty() {
        let path = pid.and_then(read_pidfile_argument).unwrap_or(open_file);
        evidence.push(Evidence { path, pid });
    }
    evidence.sort();
    Ok(format_running(daemon, &evidence))
}

fn format_running(daemon: Daemon, evidence: &[Evidence]) -> String {
    let processes: Vec<String> = evidence
        .iter()
        .map(|Evidence { path, pid }| match pid {
            Some(pid) => format!("process {pid}, {}", path.display()),
            None => format!("process of another container, {}", path.display()),
        })
        .collect();
    format!("another {daemon} ({})", processes.join("; "))
}

/// Returns the `--pidfile` argument of a process.
fn read_pidfile_argument(pid: i32) -> Option<PathBuf> {
    let cmdline = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    cmdline
        .split('\0')
        .find_map(|argument| argument.strip_prefix("--pidfile="))
        .map(PathBuf::from)
}

fn read_pid(pid_file: &Path) -> Option<i32> {
    fs::read_to_string(pid_file).ok()?.trim().parse().ok()
}

fn list_files(directory: &Path, matches: impl Fn(&str) -> bool) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)
        .and_then(|entries| entries.collect::<io::Result<Vec<_>>>())
        .with_context(|| format!("cannot list {}", directory.display()))?;
    Ok(entries
        .iter()
        .filter(|entry| entry.file_name().to_str().is_some_and(&matches))
        .map(fs::DirEntry::path)
        .collect())
}

pub(crate) fn list_control_sockets(daemon: Daemon, dirs: &RunDirs) -> anyhow::Result<Vec<PathBuf>> {
    list_files(daemon.run_dir(dirs), |name| is_control_socket(name, daemon))
}

/// Matches `DAEMON.ctl` and `DAEMON.PID.ctl`.
fn is_control_socket(name: &str, daemon: Daemon) -> bool {
    let infix = name
        .strip_prefix(daemon.as_ref())
        .and_then(|rest| rest.strip_suffix(".ctl"));
    match infix {
        None => false,
        Some("") => true,
        Some(infix) => infix
            .strip_prefix('.')
            .is_some_and(|pid| pid.parse::<u32>().is_ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOCKETS: &str = "\
Num       RefCount Protocol Flags    Type St Inode Path
00000000579c9a48: 00000003 00000000 00000000 0001 03 44699 /var/run/cni/ovs-vswitchd.12.ctl
000000002eeab2ba: 00000002 00000000 00010000 0001 01 42235 /var/run/cni/db.sock
00000000a04cb28d: 00000003 00000000 00000000 0001 03 1073790
00000000d6724de6: 00000002 00000000 00010000 0001 01 42329 /run/openvswitch/ovs-vswitchd.ctl
00000000d6724de7: 00000002 00000000 00010000 0001 01 42330 /var/run/cni/ovs-vswitchd.12.ctl
";

    #[test]
    fn finds_socket_in_other_directory() {
        let found = find_vswitchd_socket(SOCKETS, |name| name == "ovs-vswitchd.ctl").unwrap();
        assert_eq!(found.path, Path::new("/var/run/cni/ovs-vswitchd.12.ctl"));
        assert_eq!(found.pid, Some(12));
    }

    #[test]
    fn ignores_our_own_sockets() {
        let ours = ["ovs-vswitchd.ctl", "ovs-vswitchd.12.ctl"];
        let found = find_vswitchd_socket(SOCKETS, |name| ours.contains(&name));
        assert_eq!(found, None);
    }
}
