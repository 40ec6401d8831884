//! Tests the controller while a real Neutron also writes to the Northbound database.
//!
//! `make test-neutron` installs Neutron and runs this suite.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod fake_chassis;
mod gateway_lifecycle;
mod routers;
mod scenario;
mod server;
mod transactions;
