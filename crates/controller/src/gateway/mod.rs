//! Decides where gateway ports go. `docs/architecture.md` has the rules. Everything but
//! [`cached_cloud`] is pure.
//!
//! [`placement::decide`] is the entry point for one node. It asks [`parking`] whether the node may
//! host ports, [`plans`] and [`successors`] where they can go, [`port_move`] which priority changes
//! are due, and [`gate`] whether they may be committed now. [`stop`] answers a preStop hook that
//! waits for the move.
//!
//! One move, from the drain's point of view. Each step is one iteration of the node reconciler,
//! which calls [`placement::decide`], copies the result with `Facts::add_placement`, and asks
//! `drain::phase::next` what to do:
//!
//! | The [`placement::Placement`] has | The phase is | Next step |
//! | --- | --- | --- |
//! | `status.parking`, or the node loses its role | `Active` | Enter `MovingTraffic` |
//! | `unasked`, the agents that [`gate`] waits for | `MovingTraffic` | Request their [`barrier`] |
//! | `assignments`, before and after each batch | `MovingTraffic` | Request these [`transfers`] |
//! | `transaction()`, the next of the [`batches`] | `MovingTraffic` | Lower these priorities |
//! | `progress.status` `Bound` | `MovingTraffic` | Wait for the [`claims`], or [`undo`] |
//! | `progress.status` `Vacated` | `MovingTraffic` | Enter `Parked`, or `ClearingFlag` in a drain |
//!
//! The way back takes the same steps in `Returning`, and ends with `Returned`.

pub mod announcements;
pub mod barrier;
pub mod batches;
pub mod bfd;
pub mod cached_cloud;
pub mod claims;
pub mod cloud;
pub mod gate;
pub mod networks;
pub mod parking;
pub mod placement;
pub mod plans;
pub mod port_move;
pub mod release;
pub mod stop;
pub mod successors;
pub mod transaction;
pub mod transfers;
pub mod undo;
pub mod unserved;
pub mod wait;
pub mod witnesses;
