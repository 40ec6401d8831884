//! Command-line flags and environment variables of the agent.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use ovn_chassis_api::names::DEFAULT_DATABASE_DIRECTORY;

use crate::host::state_dir::PodUid;
use crate::ovs::rundir::RunDirs;

const METRICS_PORT: u16 = 9478;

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
    /// The node's address, for --metrics-addr; with --operator, also the tunnel endpoint unless the
    /// OVNChassisNode specifies one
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
    /// This pod's label controller-revision-hash; after a reboot, a pod is held back only if that
    /// has changed, or else its UID
    #[arg(long, env = "POD_REVISION", value_name = "HASH")]
    pod_revision: Option<String>,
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
    /// Address on which the active pod serves /healthz, /readyz and /metrics; if unset, port 9478
    /// of HOST_IP, or else of the Node's InternalIP
    #[arg(long, env = "OVN_CHASSIS_AGENT_METRICS_ADDR", value_name = "IP:PORT")]
    metrics_addr: Option<SocketAddr>,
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
    /// Returns a name for the template of this pod. A missing label is an empty variable.
    pub(super) fn template(&self) -> String {
        let revision = self.pod_revision.clone().filter(|hash| !hash.is_empty());
        revision.unwrap_or_else(|| self.pod_uid.to_string())
    }

    /// Returns where to serve health and metrics, once that is known. A gateway has addresses on
    /// external networks too, so the default is never a wildcard.
    pub(super) fn metrics_address(&self, node_ip: Option<IpAddr>) -> Option<SocketAddr> {
        let ip = self.encap_ip.parse().ok().or(node_ip);
        let default = ip.map(|ip| SocketAddr::new(ip, METRICS_PORT));
        self.metrics_addr.or(default)
    }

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
