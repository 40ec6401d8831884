//! Decides where gateway ports go. Everything but [`cached_cloud`] is pure.
//!
//! OVN binds a gateway port to the live chassis with the highest priority in the port's
//! `Gateway_Chassis` or `HA_Chassis` rows. So the controller moves a port by lowering the priority
//! of its gateway in the Northbound database, and watches the Southbound database for the result. A
//! *parked* node keeps these rows, and a *drained* one loses them afterwards.
//!
//! [`placement::decide`] is the entry point for one node. It reads the cluster through [`cloud`]:
//!
//! | Module | Question |
//! | --- | --- |
//! | [`checks`] | Has the node failed, and which of its ports does that cut off? |
//! | [`parking`] | May it host ports? |
//! | [`plan`] | If not, which gateway gets each port? |
//! | [`last_gateway`] | If none can, does the node have to stay? |
//! | [`moves`] | What is the next step of that move, or of the return? |
//! | [`stop`] | May a preStop hook that waits for the move go on? |
//!
//! # A park
//!
//! The node reconciler (`node.rs`) repeats this: call [`placement::decide`], store its status if
//! that has changed, ask `lifecycle::phase::next` for the next action, and take it. Each action is one
//! write, after which it starts over. It stops when it has to wait for an event or a timeout.
//!
//! In the order of time, where 2 to 5 are repeated for each batch:
//!
//! | | The [`placement::Placement`] has | Action |
//! | --- | --- | --- |
//! | 1 | `status.parking` | Enter the phase `MovingTraffic` |
//! | 2 | `sync_requests` | Ask these agents whether their daemons are idle |
//! | 3 | `assignments` | Tell these agents to transfer connections |
//! | 4 | `port_move.transaction()` | Lower the priorities of one batch of ports |
//! | 5 | ports in transit | Wait until their successors have claimed them |
//! | 6 | `port_move.transaction()` | Lower the rows in which the node is only a backup |
//! | 7 | the port status `Settling` | Finish the transfers, and have leftover flows removed |
//! | 8 | the port status `Vacated` | Enter `Parked`, or `ClearingFlag` in a drain |
//!
//! If several are due, a transaction or a new phase goes first, then `assignments`.
//!
//! The way back takes the same steps in the phase `Returning`, and ends with the port status
//! `Returned`. [`unavailable`] only reports on ports. `docs/reference/timeouts.md` lists all waits.

pub mod cached_cloud;
pub mod checks;
pub mod cloud;
pub mod last_gateway;
pub mod moves;
pub mod parking;
pub mod placement;
pub mod plan;
pub mod stop;
pub mod sync_request;
pub mod unavailable;
pub mod wait;
