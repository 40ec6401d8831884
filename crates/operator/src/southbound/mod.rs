//! Which Southbound servers the nodes connect to.

pub mod address;
pub mod candidates;
