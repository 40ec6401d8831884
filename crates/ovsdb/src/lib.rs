//! An OVSDB client (RFC 7047), independent of OVN and Kubernetes.
//!
//! [`Client`] is a handle to a background task that owns the socket. The protocol itself is
//! implemented without I/O in [`value`], [`operation`], [`frame`], [`replica`] and `session`.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

pub mod client;
mod connection;
pub mod endpoint;
pub mod error;
pub mod frame;
pub mod operation;
mod probe;
pub mod replica;
mod session;
pub mod tls;
pub mod value;

pub use client::{Client, ClientError, View};
pub use connection::{Settings, Status};
pub use endpoint::{Endpoints, ParseEndpointError};
pub use error::{ConnectionError, ServerError, ServerErrorKind, UnusableReason};
pub use operation::{Condition, Mutation, Operation, Outcome, TransactError};
pub use probe::{QueryError, probe, query};
pub use replica::{Change, MonitorRequest, Observer, Replica};
pub use tls::{Credentials, ServerVerification, TlsError, TlsMaterial};
pub use value::{Atom, Datum, Row, Uuid, ValueError};
