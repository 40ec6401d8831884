//! Command-line flags and environment variables of the agent.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use ovn_chassis_api::names::DEFAULT_DATABASE_DIRECTORY;

use crate::host::state_dir::PodUid;
use crate::ovs::rundir::RunDirs;

/// Sets enable-chassis-as-gw in this node's Open vSwitch database, and reports the node's status.
///
/// Watches the node's OVNChassisNode, writes only the keys that it manages, using `ovs-vsctl`, and
/// keeps the status up to date. Works from its cache while the API server is unreachable. Exits on
/// SIGTERM.
#[derive(Debug, Clone, clap::Args)]
pub struct AgentArgs {
    /// This is one of the operator's pods: manage all settings of the node, and not only
    /// enable-chassis-as-gw
    #[arg(long)]
    pub(crate) operator: bool,
    /// Name of this Node, which is also the name of its OVNChassisNode
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub(super) node_name: String,
    /// Namespace of the OVNChassisNode and of the agent's pod
    #[arg(long, env = "POD_NAMESPACE", value_name = "NAMESPACE")]
    pub(super) namespace: String,
    /// Tunnel endpoint address, unless the OVNChassisNode specifies one
    #[arg(
        long,
        env = "HOST_IP",
        default_value = "",
        hide_default_value = true,
        value_name = "IP"
    )]
    pub(crate) encap_ip: String,
    /// This pod's metadata.uid
    #[arg(long, env = "POD_UID", value_name = "UID")]
    pub(crate) pod_uid: PodUid,
    /// Directory with the sockets and PID files of Open vSwitch
    #[arg(
        long,
        env = "OVS_RUNDIR",
        default_value = "/run/openvswitch",
        value_name = "DIR"
    )]
    pub(super) ovs_rundir: PathBuf,
    /// Directory with the socket and PID file of ovn-controller
    #[arg(
        long,
        env = "OVN_RUNDIR",
        default_value = "/run/ovn",
        value_name = "DIR"
    )]
    pub(super) ovn_rundir: PathBuf,
    /// Directory with conf.db, system-id.conf and ovn-chassis.json; if unset, system-id.conf is not
    /// read
    #[arg(long, env = "OVS_DBDIR", value_name = "DIR")]
    pub(crate) db_dir: Option<PathBuf>,
    /// Directory with this node's state files and locks
    #[arg(
        long,
        env = "OVN_CHASSIS_RUN_DIR",
        default_value = "/run/ovn-chassis",
        value_name = "DIR"
    )]
    pub(crate) run_dir: PathBuf,
    /// Address on which the active pod serves /healthz, /readyz and /metrics
    #[arg(
        long,
        env = "OVN_CHASSIS_AGENT_METRICS_ADDR",
        default_value = "[::]:9478",
        value_name = "IP:PORT"
    )]
    pub(super) metrics_addr: SocketAddr,
    /// TCP port on which a gateway sends connections to its successors
    /// (spec.drain.transferConnections)
    #[arg(
        long,
        env = "OVN_CHASSIS_TRANSFER_PORT",
        default_value = "9479",
        value_name = "PORT"
    )]
    pub(super) transfer_port: NonZeroU16,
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
            is_sidecar_mode: !self.operator,
        }
    }
}
