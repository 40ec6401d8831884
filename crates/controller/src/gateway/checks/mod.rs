//! What the controller finds out about a gateway beyond the report of its agent. Pure.
//!
//! The results of [`heartbeat`], [`probes`] and [`bfd`] are stored in `status.lifecycle`, where
//! [`crate::health`] reads them. [`networks`] and [`outage`] derive from the node's health which of
//! its ports are cut off. [`transfers`] shows whether its connections could follow its ports.

pub mod bfd;
pub mod heartbeat;
pub mod networks;
pub mod outage;
pub mod probes;
pub mod transfers;
