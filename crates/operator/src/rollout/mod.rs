//! How new pods and settings reach the nodes. `docs/rollouts.md` has the rules.
//!
//! [`settings`] and [`templates`] judge the desired revisions, and [`stage`] says how far each node
//! is with them. [`pool`] derives the number of free slots, and [`budget`] assigns them.

pub mod budget;
pub mod member;
pub mod pool;
pub mod settings;
pub mod stage;
pub mod templates;
