//! The pod that a hook runs in.

use std::path::PathBuf;

use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::host::state_dir::{LockError, PodUid};

/// One pod on one node.
#[derive(Debug, Clone, clap::Args)]
pub struct Pod {
    #[command(flatten)]
    pub node: LocalNode,
    /// Directory in which ovn-controller waits for this node's certificate; overrides --tls-dir
    #[arg(long, env = "OVN_CHASSIS_CERTIFICATE_DIR", value_name = "DIR")]
    pub certificate_dir: Option<PathBuf>,
    /// This pod's metadata.uid
    #[arg(long = "pod-uid", env = "POD_UID", value_name = "UID")]
    pub uid: PodUid,
}

impl Pod {
    /// Returns whether this pod's ovn-controller has to wait for the node's own certificate.
    pub fn lacks_certificate(&self) -> bool {
        self.certificate_dir
            .as_ref()
            .is_some_and(|dir| !dir.join("tls.key").exists())
    }

    /// Returns this pod's handle to the node lock that covers `daemon`.
    pub fn node_lock(&self, daemon: Daemon) -> NodeLock {
        NodeLock::new(self.node.state_dir.clone(), daemon, self.uid.clone())
    }

    /// Returns whether this pod's preStop hook has marked the daemon as stopping.
    pub fn is_stopping(&self, daemon: Daemon) -> Result<bool, LockError> {
        self.node.state_dir.is_stopping(daemon, &self.uid)
    }
}
