//! The agent alone: a real API server that knows our kinds, roles and policy, a real node database, and a test that
//! plays the controller.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test may panic: that is how it fails"
)]

mod checks;
mod failures;
mod fixture;
mod idle;
mod packets;
mod restarts;
mod settings;
mod shared_host;
mod tunnels;
mod two_agents;
