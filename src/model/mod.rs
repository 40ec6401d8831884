//! Ids, names, labels and condition reasons: pure data that every other layer may use.

pub mod certificates;
pub mod conditions;
pub mod hash;
pub mod ids;
pub mod links;
pub mod lists;
pub mod names;
pub mod reason;
pub mod remotes;
pub mod service_names;
pub mod versions;
