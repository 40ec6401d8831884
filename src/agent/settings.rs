//! Flags and environment of the agent, read once.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::hook::lock::PodUid;
use crate::model::names::DEFAULT_DATABASE_DIRECTORY;
use crate::ovs::rundir::RunDirs;

/// Applies this node's settings to its Open vSwitch database and reports how the node is.
///
/// Watches the one OVNChassisNode of its node, writes through `ovs-vsctl` and only the keys that are its own, and
/// keeps the object's status current. Ends on SIGTERM. Works on with what it knows while the API server is away.
#[derive(Debug, Clone, clap::Args)]
pub struct AgentArgs {
    /// Name of this Node, which is also the name of its OVNChassisNode
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub(super) node_name: String,
    /// Namespace of the OVNChassisNode: that of the agent's pod
    #[arg(long, env = "POD_NAMESPACE", value_name = "NAMESPACE")]
    pub(super) namespace: String,
    /// Address that other chassis send their tunnel packets to, unless the node's settings name one
    #[arg(
        long,
        env = "HOST_IP",
        default_value = "",
        hide_default_value = true,
        value_name = "IP"
    )]
    pub(super) encap_ip: String,
    /// This pod's metadata.uid
    #[arg(long, env = "POD_UID", value_name = "UID")]
    pub(super) pod_uid: PodUid,
    /// Sockets and pid files of Open vSwitch
    #[arg(
        long,
        env = "OVS_RUNDIR",
        default_value = "/run/openvswitch",
        value_name = "DIR"
    )]
    pub(super) ovs_rundir: PathBuf,
    /// Socket and pid file of ovn-controller
    #[arg(
        long,
        env = "OVN_RUNDIR",
        default_value = "/run/ovn",
        value_name = "DIR"
    )]
    pub(super) ovn_rundir: PathBuf,
    /// Folder of conf.db, system-id.conf and the agent's own ovn-chassis.json; without it no system-id.conf is read
    #[arg(long, env = "OVS_DBDIR", value_name = "DIR")]
    pub(super) db_dir: Option<PathBuf>,
    /// Claims, locks and grants of this node
    #[arg(
        long,
        env = "OVN_CHASSIS_RUN_DIR",
        default_value = "/run/ovn-chassis",
        value_name = "DIR"
    )]
    pub(super) run_dir: PathBuf,
    /// Where /healthz, /readyz and /metrics are served once this pod is the active one
    #[arg(
        long,
        env = "OVN_CHASSIS_AGENT_METRICS_ADDR",
        default_value = "[::]:9478",
        value_name = "IP:PORT"
    )]
    pub(super) metrics_addr: SocketAddr,
}

impl AgentArgs {
    pub(super) fn dirs(&self) -> RunDirs {
        let database = self
            .db_dir
            .clone()
            .unwrap_or_else(|| PathBuf::from(DEFAULT_DATABASE_DIRECTORY));
        RunDirs {
            ovs: self.ovs_rundir.clone(),
            ovn: self.ovn_rundir.clone(),
            database,
        }
    }

    /// What the agent remembers of the database.
    pub(super) fn record_file(&self) -> PathBuf {
        self.db_dir
            .as_ref()
            .unwrap_or(&self.run_dir)
            .join("ovn-chassis.json")
    }
}
