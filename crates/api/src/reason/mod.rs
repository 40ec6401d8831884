//! The reasons in a status. `docs/reference/conditions.md` explains each of them.

mod chassis;
mod node;
mod phase;

pub use chassis::{CentralReason, MaintenanceReason, MissingNodesReason, RolloutReason};
pub use node::NodeReason;
pub use phase::Reason;
