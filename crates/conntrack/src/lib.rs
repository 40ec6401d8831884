//! Copies the kernel's connection tracking entries of some zones from one host to another.
//!
//! Both hosts are told about a [`Transfer`] by someone whom they trust. The source then calls
//! [`serve`], and the destination [`pull`]:
//!
//! ```text
//! destination                              source
//!     │ ── TLS 1.3, both keys pinned ───────► │
//!     │ ── the ID of the transfer ──────────► │  walks its table, once for all transfers
//!     │ ◄── zone name and entry, repeated ─── │
//!  inserts them into its own zone of that name
//! ```
//!
//! Neither end trusts the other beyond the zones of the transfer. Entries are streamed, so the
//! memory does not grow with their number. Both ends need Linux and `CAP_NET_ADMIN`.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

mod destination;
mod entry;
mod source;
mod table;
mod tls;
mod transfer;
mod walk;
mod wire;
mod zones;

pub use destination::{PullError, pull};
pub use source::serve;
pub use tls::Identity;
pub use transfer::{Counts, Host, Limits, OnConflict, Transfer};
pub use walk::count;
pub use zones::Zones;

#[cfg(test)]
mod tests;
