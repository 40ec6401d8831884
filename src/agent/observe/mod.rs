//! Reads the state of the node: its local database, its daemons and its host.

pub mod database;
pub mod host;
pub mod links;
pub mod ports;
pub mod probe;
pub mod snapshot;
pub mod workloads;
