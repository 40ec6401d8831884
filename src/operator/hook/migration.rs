//! Imports the database of a previous installation, and exports ours for a rollback.
//!
//! CobaltCore and openstack-helm keep `conf.db` in the run directory of Open vSwitch. It is the
//! only record of the VM ports and uplinks of a node: `ovs-vswitchd` removes every port from the
//! kernel datapath that its database does not list. The ports in the datapath therefore also tell
//! which of two databases is the current one.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};

use super::pod::Pod;
use super::schema::{copy_database, read_interface_names};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::state_dir::{LockError, read_state, read_uid, replace_state, write_uid};
use crate::ovs::datapath::{KERNEL_DATAPATH, remove_flow_restore_wait};

/// State file with the path of the database that the kernel datapath was configured from.
const ACTIVE_DATABASE: &str = "active-database";
/// State file with the UID of the pod that exports the database when it stops.
const EXPORT_REQUEST: &str = "export-request";

/// Which database `ovsdb-server` starts with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The one in the database directory, which is created if it is missing.
    Own,
    /// The one that a previous installation left in the run directory.
    Previous,
    /// The best candidate does not list these datapath ports, so a start would unplug them.
    NotFound { ports: Vec<String> },
}

/// The interface names in each database; `None` if the file is missing or damaged.
#[derive(Debug)]
struct Candidates {
    own: Option<BTreeSet<String>>,
    previous: Option<BTreeSet<String>>,
}

impl Candidates {
    /// `is_restart` means that our own daemons configured the datapath. A database that is lost
    /// then cannot be anywhere else, so waiting for it would not help.
    fn choose(&self, kernel_ports: &BTreeSet<String>, is_restart: bool) -> Source {
        let in_own = count_listed(kernel_ports, self.own.as_ref());
        let in_previous = count_listed(kernel_ports, self.previous.as_ref());

        let prefers_previous = match &self.previous {
            Some(_) if self.own.is_none() => true,
            // The init container of a stray pod creates an empty database.
            Some(names) => !names.is_empty() && in_previous >= in_own,
            None => false,
        };
        // A port can be deleted between the exits of the previous installation's two daemons. Its
        // database is accepted without that port, because waiting would prolong the downtime.
        if prefers_previous && (is_restart || kernel_ports.is_empty() || in_previous > 0) {
            return Source::Previous;
        }

        // The database directory may hold an old file that lists the uplink, but not the VMs.
        let ports: Vec<String> = match &self.own {
            Some(own) => kernel_ports.difference(own).cloned().collect(),
            None => kernel_ports.iter().cloned().collect(),
        };
        if is_restart || ports.is_empty() {
            Source::Own
        } else {
            Source::NotFound { ports }
        }
    }
}

fn count_listed(ports: &BTreeSet<String>, database: Option<&BTreeSet<String>>) -> usize {
    database.map_or(0, |names| names.intersection(ports).count())
}

/// Compares the databases on the node with the kernel datapath. Changes nothing.
pub(super) async fn find_source(node: &LocalNode) -> anyhow::Result<Source> {
    let own = node.dirs.conf_db();
    let kernel_ports = read_kernel_ports().context("cannot list the kernel datapath's ports")?;
    let is_restart = Path::new(&read_state(&node.state_dir.file(ACTIVE_DATABASE))?) == own;

    let previous = if has_previous_database(node) {
        read_interface_names(&node.dirs.run_conf_db()).await?
    } else if is_restart || kernel_ports.is_empty() {
        // Keeps `ovsdb-tool` out of the downtime of an ordinary rollout.
        return Ok(Source::Own);
    } else {
        None
    };
    let own = read_interface_names(&own).await?;
    Ok(Candidates { own, previous }.choose(&kernel_ports, is_restart))
}

/// Makes `source` the node's database. No `ovsdb-server` may be running.
///
/// The file in the run directory is renamed last: an interrupted import is repeated, and a
/// completed one never is.
pub(super) fn adopt(node: &LocalNode, source: &Source) -> anyhow::Result<()> {
    let own = node.dirs.conf_db();
    let previous = node.dirs.run_conf_db();

    if *source == Source::Previous {
        if own.exists() && fs::read(&own)? != fs::read(&previous)? {
            copy_database(&own, &own.with_added_extension("replaced"))?;
        }
        copy_database(&previous, &own.with_added_extension("imported"))?;
        copy_database(&previous, &own)?;
        add_extension(&previous, "imported")?;
        tracing::info!("imported {} into {}", previous.display(), own.display());
    } else if has_previous_database(node) {
        add_extension(&previous, "ignored")?;
        tracing::warn!(
            "{} is damaged, empty or outdated; renamed it to conf.db.ignored",
            previous.display()
        );
    }
    replace_state(
        &node.state_dir.file(ACTIVE_DATABASE),
        &own.to_string_lossy(),
    )?;
    Ok(())
}

/// Records that another installation configures the datapath, so our next start is a first start.
pub(super) fn disown_datapath(node: &LocalNode) -> Result<(), LockError> {
    replace_state(&node.state_dir.file(ACTIVE_DATABASE), "")
}

/// Arguments of `ovn-chassis hook export`.
#[derive(Debug, Clone, clap::Args)]
pub struct ExportArgs {
    #[command(flatten)]
    pod: Pod,
}

/// Exports the database now, and again when this pod stops.
pub fn request_export(ExportArgs { pod }: &ExportArgs) -> anyhow::Result<()> {
    let node = &pod.node;
    ensure!(
        is_serving_database(pod)?,
        "this pod does not run the node's ovsdb-server: use the node's active ovs pod. \
         A node that has not been migrated needs no export"
    );
    write_uid(&node.state_dir.file(EXPORT_REQUEST), Some(&pod.uid))?;
    export_if_requested(pod)
}

/// Removes `flow-restore-wait` from a database that is about to be exported. The previous
/// installation would never remove it, and its `ovs-vswitchd` would install no datapath flows.
pub(super) async fn prepare_export(pod: &Pod) -> anyhow::Result<()> {
    if is_export_requested(pod)? && is_serving_database(pod)? {
        remove_flow_restore_wait(&pod.node.dirs, false).await?;
    }
    Ok(())
}

/// Copies the database into the run directory if [`request_export`] ran in this pod.
pub(super) fn export_if_requested(pod: &Pod) -> anyhow::Result<()> {
    let own = pod.node.dirs.conf_db();
    let target = pod.node.dirs.run_conf_db();

    if is_export_requested(pod)? && !is_same_file(&own, &target) {
        copy_database(&own, &target)?;
        tracing::info!("exported {} to {}", own.display(), target.display());
    }
    Ok(())
}

fn is_export_requested(pod: &Pod) -> Result<bool, LockError> {
    let requester = read_uid(&pod.node.state_dir.file(EXPORT_REQUEST))?;
    Ok(requester.as_ref() == Some(&pod.uid))
}

fn is_serving_database(pod: &Pod) -> Result<bool, LockError> {
    let daemon = Daemon::OvsdbServer;
    Ok(pod.node_lock(daemon).is_held()? && pod.node.state_dir.is_daemon_locked(daemon)?)
}

fn has_previous_database(node: &LocalNode) -> bool {
    let previous = node.dirs.run_conf_db();
    previous.is_file() && !is_same_file(&previous, &node.dirs.conf_db())
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    let (Ok(left), Ok(right)) = (left.metadata(), right.metadata()) else {
        return false;
    };
    left.dev() == right.dev() && left.ino() == right.ino()
}

fn add_extension(path: &Path, extension: &str) -> anyhow::Result<()> {
    fs::rename(path, path.with_added_extension(extension))
        .with_context(|| format!("cannot rename {}", path.display()))
}

/// The host devices that are attached to the kernel datapath: taps, veths, NICs and bonds.
///
/// Internal ports and tunnel devices are not included, because `ovs-vswitchd` creates those itself.
fn read_kernel_ports() -> io::Result<BTreeSet<String>> {
    let mut ports = BTreeSet::new();
    let entries = match Path::new("/sys/class/net").join(KERNEL_DATAPATH).read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ports),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if let Some(port) = name.to_string_lossy().strip_prefix("lower_")
            && !is_tunnel_device(port)
        {
            ports.insert(port.to_owned());
        }
    }
    Ok(ports)
}

/// Tunnels of one type share a device such as `genev_sys_6081` or `gre_sys`.
fn is_tunnel_device(name: &str) -> bool {
    name.split('_').nth(1) == Some("sys")
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn names(list: &str) -> BTreeSet<String> {
        list.split_whitespace().map(str::to_owned).collect()
    }

    fn not_found() -> Source {
        Source::NotFound {
            ports: vec!["tap1".to_owned()],
        }
    }

    #[rstest]
    #[case::new_node("", None, None, Source::Own)]
    #[case::first_migration("tap1", None, Some("tap1"), Source::Previous)]
    #[case::settings_only("", None, Some(""), Source::Previous)]
    #[case::second_migration("tap1", Some("tap1"), Some("tap1"), Source::Previous)]
    #[case::outdated_export("tap1 tap2", Some("tap1 tap2"), Some("tap1"), Source::Own)]
    #[case::stray_empty_database("", Some("br-int"), Some(""), Source::Own)]
    #[case::host_package("tap1", Some("tap1"), None, Source::Own)]
    #[case::port_deleted_at_exit("tap1 tap2", None, Some("tap2"), Source::Previous)]
    #[case::old_host_package("eth1 tap1", Some("eth1"), None, not_found())]
    #[case::no_database("tap1", None, None, not_found())]
    #[case::unrelated_databases("tap1", Some("br-int"), Some(""), not_found())]
    fn first_start(
        #[case] kernel_ports: &str,
        #[case] own: Option<&str>,
        #[case] previous: Option<&str>,
        #[case] expected: Source,
    ) {
        let candidates = Candidates {
            own: own.map(names),
            previous: previous.map(names),
        };
        assert_eq!(candidates.choose(&names(kernel_ports), false), expected);
    }

    #[test]
    fn restart_does_not_wait_for_a_lost_database() {
        let candidates = Candidates {
            own: None,
            previous: None,
        };
        assert_eq!(candidates.choose(&names("tap1"), true), Source::Own);
    }
}
