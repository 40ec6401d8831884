//! The node and the pod that a hook runs in, parsed from flags and the environment.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::claim::Claim;
use super::daemon::Daemon;
use super::lock::{LockError, PodUid, StateDir};
use crate::ovs::rundir::RunDirs;

/// The directories that all pods of one node share.
#[derive(Debug, Clone, clap::Args)]
pub struct Node {
    #[command(flatten)]
    pub dirs: RunDirs,
    /// Directory with this node's claims and locks
    #[arg(
        long = "run-dir",
        env = "OVN_CHASSIS_RUN_DIR",
        default_value = "/run/ovn-chassis",
        value_name = "DIR"
    )]
    #[arg(value_parser = PathBufValueParser::new().map(|path| StateDir::new(&path)))]
    pub state_dir: StateDir,
}

/// One pod on one node.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Pod {
    #[command(flatten)]
    pub node: Node,
    /// Directory in which ovn-controller waits for this node's certificate; overrides --tls-dir
    #[arg(long, env = "OVN_CHASSIS_CERTIFICATE_DIR", value_name = "DIR")]
    pub certificate_dir: Option<PathBuf>,
    /// This pod's metadata.uid
    #[arg(long = "pod-uid", env = "POD_UID", value_name = "UID")]
    pub uid: PodUid,
}

/// The flags of a hook that also works for daemons in the user's own pods.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PodArgs {
    /// The daemon is started by your own command. It must run with --pidfile
    #[arg(long)]
    external: bool,
    #[command(flatten)]
    node: Node,
    /// Directory in which ovn-controller waits for this node's certificate; overrides --tls-dir
    #[arg(long, env = "OVN_CHASSIS_CERTIFICATE_DIR", value_name = "DIR")]
    certificate_dir: Option<PathBuf>,
    /// This pod's metadata.uid
    #[arg(long, env = "POD_UID", value_name = "UID")]
    #[arg(required_unless_present = "external")]
    pod_uid: Option<PodUid>,
}

/// Whose pod a hook runs in.
pub(crate) enum PodKind {
    Managed(Pod),
    External(Node),
}

impl PodArgs {
    pub fn kind(&self) -> PodKind {
        let mut node = self.node.clone();
        node.dirs.is_external = self.external;
        match self.pod_uid.clone().filter(|_| !self.external) {
            Some(uid) => PodKind::Managed(Pod {
                node,
                certificate_dir: self.certificate_dir.clone(),
                uid,
            }),
            None => PodKind::External(node),
        }
    }
}

impl Pod {
    /// Returns whether this pod's ovn-controller has to wait for the node's own certificate.
    pub fn lacks_certificate(&self) -> bool {
        self.certificate_dir
            .as_ref()
            .is_some_and(|dir| !dir.join("tls.key").exists())
    }

    /// Returns this pod's handle to the claim that covers `daemon`.
    pub fn claim(&self, daemon: Daemon) -> Claim {
        Claim::new(self.node.state_dir.clone(), daemon, self.uid.clone())
    }

    /// Returns whether this pod's preStop hook has marked the daemon as stopping.
    pub fn is_stopping(&self, daemon: Daemon) -> Result<bool, LockError> {
        self.node.state_dir.is_stopping(daemon, &self.uid)
    }
}
