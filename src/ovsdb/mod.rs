//! An OVSDB client (RFC 7047). Knows neither OVN nor Kubernetes.
//!
//! These modules do no I/O: [`value`], [`operation`], [`error`], [`frame`], [`endpoint`], [`replica`] and `session`.
//! The task in `connection` owns the socket and uses [`tls`]. [`client`] is the handle to that task.

pub mod client;
mod connection;
pub mod endpoint;
pub mod error;
pub mod frame;
pub mod operation;
pub mod replica;
mod session;
pub mod tls;
pub mod value;

pub use client::{Client, ClientError, View};
pub use connection::{Settings, Status};
pub use endpoint::Endpoints;
pub use error::{Fault, ServerError};
pub use operation::{Condition, Mutation, Operation, Outcome, TransactError};
pub use replica::{Change, Followed, Observer, Replica};
pub use tls::{Credentials, ServerNames, TlsMaterial};
pub use value::{Atom, Datum, Row, Uuid, ValueError};
