//! The life of a node: how it joins, is parked, gives up a role, and leaves.
//!
//! [`guard`] and [`roles`] decide whether it may give up a role. [`phase`] chooses each step from
//! the facts in [`observation`], and [`transactions`] changes the databases. [`report`] shows
//! the progress in the status, and [`reporter`] in the [`jobs`] and on the Node.

pub mod blocked_removal;
pub mod guard;
pub mod job_sync;
pub mod jobs;
pub mod messages;
pub mod node_metadata;
pub mod objects;
pub mod observation;
pub mod orphan;
pub mod phase;
pub mod record;
pub mod report;
pub mod reporter;
pub mod roles;
pub mod row_backoff;
pub mod state;
pub mod transactions;
