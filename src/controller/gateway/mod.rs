//! Decides where gateway ports go. `docs/architecture.md` has the rules. Everything but
//! [`cached_cloud`] is pure.
//!
//! [`placement::decide`] is the entry point for one node. It asks [`parking`] whether the node may
//! host ports, [`plans`] and [`successors`] where they can go, [`port_move`] which priority changes
//! are due, and [`gate`] whether they may be committed now.

pub mod barrier;
pub mod cached_cloud;
pub mod cloud;
pub mod gate;
pub mod pace;
pub mod parking;
pub mod placement;
pub mod plans;
pub mod port_move;
pub mod successors;
pub mod transaction;
pub mod undo;
pub mod unserved;
pub mod witnesses;
