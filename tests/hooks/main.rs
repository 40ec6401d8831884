//! Tests the hooks against real `ovsdb-server`, `ovs-vswitchd` and `ovn-controller` processes.
//!
//! Each test has its own directories and a userspace datapath. A "pod" is a UID and the processes
//! that run with it. Tests assert on what a user can observe: running processes, exit codes, logs
//! and database contents.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod chassis;
mod external;
mod integration_bridge;
mod migration;
mod node;
mod openflow;
mod pid_namespace;
mod shared_host;
mod start;
mod stop;
mod tunnels;
mod two_pods;
mod userspace_datapath;
mod warm_restart;
