//! A real Neutron as the second writer of the Northbound (field case 24): run by `make test-neutron`, which installs it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test may panic: that is how it fails"
)]

mod chassis_side;
mod second_writer;
mod server;
mod transactions;
