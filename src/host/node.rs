//! The node that this process runs on.

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::state_dir::StateDir;
use crate::ovs::rundir::RunDirs;

/// Gives access to this node's daemons and state files, through directories that its pods share.
#[derive(Debug, Clone, clap::Args)]
pub struct LocalNode {
    #[command(flatten)]
    pub dirs: RunDirs,
    /// Directory with this node's state files and locks
    #[arg(
        long = "run-dir",
        env = "OVN_CHASSIS_RUN_DIR",
        default_value = "/run/ovn-chassis",
        value_name = "DIR"
    )]
    #[arg(value_parser = PathBufValueParser::new().map(|path| StateDir::new(&path)))]
    pub state_dir: StateDir,
}
