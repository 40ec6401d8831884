//! Errors returned by a server, and errors of the connection to it.

use std::io;
use std::time::Duration;

use serde_json::Value;
use thiserror::Error;

use super::tls::TlsError;
use super::value::{ValueError, excerpt};

/// Error details end up in status conditions, so they are truncated.
const MAX_DETAILS_CHARS: usize = 400;

/// An `<error>` returned by the server (RFC 7047 section 3.1).
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct ServerError {
    /// The `error` member, for example `timed out`.
    pub name: String,
    /// The name and the `details` member, truncated for display.
    pub text: String,
}

/// The server errors that callers handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerErrorKind {
    /// The condition of a `wait` operation was not met (RFC 7047 section 5.2.6).
    TimedOut,
    /// The commit would violate a constraint of the schema, such as a unique index.
    ConstraintViolation,
    /// The commit would leave a strong reference to a row that does not exist.
    ReferentialIntegrityViolation,
    /// The request is malformed. `ovsdb-server` also reports unknown tables this way.
    SyntaxError,
    /// The request refers to a column that is not in the schema.
    UnknownColumn,
    Other,
}

impl ServerError {
    /// Parses a bare string, or an object with `error` and optional `details`.
    pub fn parse(value: &Value) -> Self {
        let name = match value.get("error").unwrap_or(value) {
            Value::String(name) => name.clone(),
            _ => value.to_string(),
        };

        let mut text = excerpt(&name);
        if let Some(details) = value.get("details").and_then(Value::as_str) {
            text.push_str(": ");
            text.extend(details.chars().take(MAX_DETAILS_CHARS));
        }
        Self { name, text }
    }

    /// Classifies the error by its name.
    pub fn kind(&self) -> ServerErrorKind {
        match self.name.as_str() {
            "timed out" => ServerErrorKind::TimedOut,
            "constraint violation" => ServerErrorKind::ConstraintViolation,
            "referential integrity violation" => ServerErrorKind::ReferentialIntegrityViolation,
            "syntax error" => ServerErrorKind::SyntaxError,
            "unknown column" => ServerErrorKind::UnknownColumn,
            _ => ServerErrorKind::Other,
        }
    }
}

/// Why there is currently no usable connection to a database.
#[derive(Debug, Error)]
pub enum ConnectionError {
    /// No connection attempt has failed yet.
    #[error("not connected yet")]
    NotConnectedYet,
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("no usable connection within {} ms", .0.as_millis())]
    ConnectTimeout(Duration),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the server closed the connection")]
    Closed,
    #[error("connection lost: {0}")]
    Io(#[source] io::Error),
    #[error("no response to the inactivity probe after {} ms", .0.as_millis())]
    InactivityTimeout(Duration),
    #[error("monitors did not sync within {} ms", .0.as_millis())]
    SyncTimeout(Duration),
    #[error("the server has no database `{0}`")]
    UnknownDatabase(String),
    /// The server responds, but its data may be stale. Another cluster member may be usable.
    #[error("{0}")]
    Unusable(UnusableReason),
    #[error("the server rejected a schema or monitor request: {0}")]
    Rejected(#[from] ServerError),
    #[error("protocol error: {0}")]
    Frame(#[source] ValueError),
    #[error("invalid data from the server: {0}")]
    Value(#[from] ValueError),
    #[error("the server canceled a monitor")]
    MonitorCanceled,
}

/// Why a server may have stale data, according to its `_Server` database (ovsdb-server(5)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnusableReason {
    #[error("the server is a relay, not a cluster member")]
    Relay,
    #[error("the server is disconnected from its cluster")]
    Partitioned,
    #[error("the server is a follower, not the leader")]
    Follower,
    #[error("the server is stale: its Raft index is {index}, but {highest_seen} was already seen")]
    Stale { index: i64, highest_seen: i64 },
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_all_error_forms() {
        let full = json!({"error": "constraint violation", "details": "why"});
        for (sent, name, text) in [
            (json!("timed out"), "timed out", "timed out"),
            (full, "constraint violation", "constraint violation: why"),
            (json!([1]), "[1]", "[1]"),
        ] {
            let error = ServerError::parse(&sent);
            assert_eq!(error.name, name);
            assert_eq!(error.text, text);
        }
    }
}
