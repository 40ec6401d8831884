//! The preStop hook and the entrypoint for sidecar mode, in which the user's own command starts
//! each daemon. Neither talks to the API server.
//!
//! `pre_stop` waits for the gateway ports to leave, and then stops the daemon. `start` keeps the
//! kernel's flows until the new daemons have installed theirs. Each of the two also works without
//! the other, and without the state directory. A daemon counts as running while its pidfile is
//! locked.

pub(crate) mod child;
pub(crate) mod exit;
pub(crate) mod gateway;
pub mod install;
mod marker;
pub(crate) mod pre_stop;
pub(crate) mod start;
