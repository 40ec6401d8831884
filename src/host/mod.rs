//! What the agent and the hooks share on a node: the state directory, the node lock, and the steps
//! of a warm restart.
//!
//! In sidecar mode, the user's own pods run the daemons. With `--operator`, the operator's pods
//! do. In both modes, the container's entrypoint is `ovn-chassis hook start`, which runs the
//! daemon as its child.

mod bfd_status;
pub mod changes;
pub mod computation;
pub mod daemon;
mod integration_bridge;
pub mod node;
pub mod node_lock;
mod openflow;
pub mod processes;
pub mod reserve;
pub mod state_dir;
mod stop_request;
pub(crate) mod tunnels;
pub mod warm_restart;
