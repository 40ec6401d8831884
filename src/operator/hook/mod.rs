//! The entrypoint, the preStop hook and the readiness probe of each daemon in the operator's pods.
//!
//! During a pod replacement, the old and the new pod of a node share a state directory:
//! `host::node_lock` decides which pod acts, and `host::state_dir` tracks which daemons are
//! running.
//!
//! - `start` checks the image's binaries and its OVN version, waits for the node's certificate and
//!   takes the node lock. It waits for the node's settings, takes the daemon's lock, removes stale
//!   files, prepares the database or the flows and starts the daemon. It keeps running until the
//!   preStop hook exits.
//! - `pre-stop` does nothing without the node lock. It marks the daemon as stopping, lets a warm
//!   restart of the other daemon finish, sends `exit` and waits for the daemon's lock. The last
//!   daemon of the pod releases the node lock.
//! - `ready` queries the daemons if the pod holds the node lock. For a replacement pod it checks
//!   the certificate and the binaries.

mod command_line;
mod downgrade;
pub mod migration;
pub mod pod;
pub mod pre_stop;
pub mod ready;
mod reconnect;
pub mod schema;
pub mod start;
mod stop;
mod supervise;
mod takeover;
