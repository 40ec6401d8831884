//! Tests the agent against a real API server, with our CRDs, RBAC and admission policy, and a real
//! Open vSwitch database. The tests take the role of the controller.
//!
//! The tests are in sidecar mode, except those in `operator`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod announcements;
mod checks;
mod failures;
mod fixture;
mod full_run_directory;
mod gateway_flag;
mod gateway_probe;
mod health;
mod metrics;
mod operator;
mod other_releases;
mod packets;
mod resource_usage;
mod restarts;
mod sync_requests;
mod transfers;
mod tunnels;
mod two_agents;
mod workloads;
