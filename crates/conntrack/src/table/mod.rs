//! The connection tracking table of the current network namespace.

#[cfg(target_os = "linux")]
mod attributes;
#[cfg(target_os = "linux")]
mod netlink;
#[cfg(not(target_os = "linux"))]
mod unsupported;

#[cfg(target_os = "linux")]
pub use netlink::Table;
#[cfg(not(target_os = "linux"))]
pub use unsupported::Table;

/// The most entries for one call. All responses must fit into the socket's default buffer.
pub const MAX_INSERTED: usize = 32;
