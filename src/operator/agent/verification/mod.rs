//! Verifies new settings on the node, and reverts those that break it.

mod changes;
pub mod observation;
pub mod store;
pub mod verifier;
