//! Where the daemons of one node keep their sockets, pid files and database.

use std::path::PathBuf;

use crate::model::names::DEFAULT_DATABASE_DIRECTORY;

/// A longer chain of symbolic links counts as a loop.
const MOST_LINKS: usize = 8;

/// The folders that all daemons of a node share. Every path is derived from these, so that a test can move them all.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct RunDirs {
    /// Sockets and pid files of Open vSwitch
    #[arg(
        long = "ovs-rundir",
        env = "OVS_RUNDIR",
        default_value = "/run/openvswitch",
        value_name = "DIR"
    )]
    pub ovs: PathBuf,
    /// Socket and pid file of ovn-controller
    #[arg(
        long = "ovn-rundir",
        env = "OVN_RUNDIR",
        default_value = "/run/ovn",
        value_name = "DIR"
    )]
    pub ovn: PathBuf,
    /// Folder of conf.db
    #[arg(
        long = "db-dir",
        env = "OVS_DBDIR",
        default_value = DEFAULT_DATABASE_DIRECTORY,
        value_name = "DIR"
    )]
    pub database: PathBuf,
}

impl RunDirs {
    /// The socket on which only an `ovsdb-server` of ours listens. Everything of ours uses this one, so that nothing of ours
    /// ever reads or changes the database of another Open vSwitch on the same host.
    pub fn db_socket(&self) -> PathBuf {
        self.ovs.join("ovn-chassis-db.sock")
    }

    /// The socket that everybody else uses. On a host that is not ours alone it may be another CNI's.
    pub fn public_db_socket(&self) -> PathBuf {
        self.ovs.join("db.sock")
    }

    /// [`RunDirs::db_socket`] as a connection method.
    pub fn db_remote(&self) -> String {
        format!("unix:{}", self.db_socket().display())
    }

    /// The database file itself: Debian's package leaves a link to `/var/lib/openvswitch` in `/etc/openvswitch`.
    pub fn conf_db(&self) -> PathBuf {
        let mut file = self.database.join("conf.db");
        for _ in 0..MOST_LINKS {
            let Ok(target) = std::fs::read_link(&file) else {
                break;
            };
            file = file.with_file_name("").join(target);
        }
        file
    }

    /// Where CobaltCore and openstack-helm keep the database.
    pub fn run_conf_db(&self) -> PathBuf {
        self.ovs.join("conf.db")
    }

    /// The directories as openstack-helm uses them: its `ovn-controller` has the pidfile and the
    /// control socket in the run directory of Open vSwitch.
    pub fn with_shared_run_directory(&self) -> Self {
        Self {
            ovn: self.ovs.clone(),
            ..self.clone()
        }
    }

    /// The file in which distributions keep an id for this machine.
    pub fn system_id_conf(&self) -> PathBuf {
        self.database.join("system-id.conf")
    }
}
