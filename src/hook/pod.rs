//! The node and the pod that a hook runs in, as flags and environment name them.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::claim::Claim;
use super::daemon::Daemon;
use super::lock::{LockError, PodUid, RunFolder};
use crate::ovs::rundir::RunDirs;

/// The folders that all pods of one node share.
#[derive(Debug, Clone, clap::Args)]
pub struct Node {
    #[command(flatten)]
    pub dirs: RunDirs,
    /// Claims, locks and grants of this node
    #[arg(
        long = "run-dir",
        env = "OVN_CHASSIS_RUN_DIR",
        default_value = "/run/ovn-chassis",
        value_name = "DIR"
    )]
    #[arg(value_parser = PathBufValueParser::new().map(RunFolder))]
    pub folder: RunFolder,
}

/// One pod on one node.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Pod {
    #[command(flatten)]
    pub node: Node,
    /// Where the agent keeps this node's own certificate: ovn-controller waits for it, and --tls-dir is not used
    #[arg(long, env = "OVN_CHASSIS_CERTIFICATE_DIR", value_name = "DIR")]
    pub certificate_dir: Option<PathBuf>,
    /// This pod's metadata.uid
    #[arg(long = "pod-uid", env = "POD_UID", value_name = "UID")]
    pub uid: PodUid,
}

impl Pod {
    /// Whether this pod's ovn-controller has to wait for the node's own certificate.
    pub fn lacks_certificate(&self) -> bool {
        self.certificate_dir
            .as_ref()
            .is_some_and(|folder| !folder.join("tls.key").exists())
    }

    pub fn claim(&self, daemon: Daemon) -> Claim {
        Claim::new(self.node.folder.clone(), daemon, self.uid.clone())
    }

    /// Whether this pod's pre-stop hook has told the daemon to end.
    pub fn is_stopping(&self, daemon: Daemon) -> Result<bool, LockError> {
        self.node.folder.is_stopping(daemon, &self.uid)
    }
}
