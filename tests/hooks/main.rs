//! Tests the hooks against real `ovsdb-server`, `ovs-vswitchd` and `ovn-controller` processes.
//!
//! Each test has its own directories and a userspace datapath. No agent runs. Tests assert on what
//! a user can observe: running processes, exit codes, logs and database contents.
//!
//! The tests are in sidecar mode, except those in `operator`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod chassis;
mod containers;
mod database_restart;
mod integration_bridge;
mod network;
mod node;
mod openflow;
mod operator;
mod pre_stop;
mod southbound;
mod start;
mod tunnels;
mod userspace_datapath;
mod warm_restart;
