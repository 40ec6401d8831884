//! Model tests in virtual time.
//!
//! [`placement`] adds rollouts to the controller's model of gateway placement. [`rollouts`] is a
//! model of its own, of bad revisions and large clouds.

mod placement;
mod rollouts;
