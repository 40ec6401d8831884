//! Paths of the daemons' sockets, pidfiles and database.

use std::path::PathBuf;

use ovn_chassis_api::names::DEFAULT_DATABASE_DIRECTORY;

/// A longer chain of symbolic links counts as a loop.
const MAX_SYMLINKS: usize = 8;

/// The directories shared by a node's daemons. All paths derive from them, so tests can relocate
/// everything.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct RunDirs {
    /// Directory of the Open vSwitch sockets and pidfiles
    #[arg(
        long = "ovs-rundir",
        env = "OVS_RUNDIR",
        default_value = "/run/openvswitch",
        value_name = "DIR"
    )]
    pub ovs: PathBuf,
    /// Directory of the ovn-controller socket and pidfile
    #[arg(
        long = "ovn-rundir",
        env = "OVN_RUNDIR",
        default_value = "/run/ovn",
        value_name = "DIR"
    )]
    pub ovn: PathBuf,
    /// Directory of conf.db
    #[arg(
        long = "db-dir",
        env = "OVS_DBDIR",
        default_value = DEFAULT_DATABASE_DIRECTORY,
        value_name = "DIR"
    )]
    pub database: PathBuf,
    /// True in sidecar mode. The user's pods run the daemons then, and `ovsdb-server` has no
    /// private socket.
    #[arg(skip)]
    pub is_sidecar_mode: bool,
}

impl RunDirs {
    /// The database socket that the agent and the hooks use. In sidecar mode, this is
    /// [`Self::public_db_socket`]. The operator's `ovsdb-server` has a private socket, so that its
    /// clients never touch the database of another Open vSwitch on the same host.
    pub fn db_socket(&self) -> PathBuf {
        if self.is_sidecar_mode {
            return self.public_db_socket();
        }
        self.ovs.join("ovn-chassis-db.sock")
    }

    /// The standard socket that other clients use. On a shared host it may belong to a CNI plugin.
    pub fn public_db_socket(&self) -> PathBuf {
        self.ovs.join("db.sock")
    }

    /// [`RunDirs::db_socket`] as a connection method.
    pub fn db_remote(&self) -> String {
        format!("unix:{}", self.db_socket().display())
    }

    /// The OpenFlow management socket of a bridge.
    pub fn openflow_socket(&self, bridge: &str) -> PathBuf {
        self.ovs.join(format!("{bridge}.mgmt"))
    }

    /// The database file with symbolic links resolved. Debian's package, for example, links from
    /// `/etc/openvswitch` to `/var/lib/openvswitch`.
    pub fn conf_db(&self) -> PathBuf {
        let mut file = self.database.join("conf.db");
        for _ in 0..MAX_SYMLINKS {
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

    /// The file in which distribution packages store the system-id.
    pub fn system_id_conf(&self) -> PathBuf {
        self.database.join("system-id.conf")
    }
}
