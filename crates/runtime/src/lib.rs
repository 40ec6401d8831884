//! What the agent, the controller and the CLI need in order to run as Kubernetes clients and as
//! processes. Nothing here knows about Open vSwitch or OVN.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

pub mod k8s;
pub mod ops;
