//! What a server refuses, and why there is no usable connection to one.

use std::io;
use std::time::Duration;

use serde_json::Value;
use thiserror::Error;

use super::value::{ValueError, excerpt};

/// An `error` of the server with its `details`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct ServerError {
    /// The error as RFC 7047 section 3.1 and ovsdb-server(7) write it, for example `timed out`.
    pub name: String,
    pub text: String,
}

impl ServerError {
    /// Reads an error in any of the forms servers use: a bare string, or an object with `error` and `details`.
    pub fn parse(value: &Value) -> Self {
        let member = |name| value.get(name).and_then(Value::as_str);
        let name = value
            .as_str()
            .or_else(|| member("error"))
            .map_or_else(|| value.to_string(), str::to_owned);
        let mut text = excerpt(&name);
        if let Some(details) = member("details") {
            text.push_str(": ");
            // A server's prose is worth more than one line, but not a megabyte of a status message.
            text.extend(details.chars().take(400));
        }
        Self { name, text }
    }
}

/// Why there is no usable connection to a database right now.
#[derive(Debug, Error)]
pub enum Fault {
    #[error("not connected yet")]
    NotYet,
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("no usable connection within {} ms", .0.as_millis())]
    ConnectDeadline(Duration),
    /// What is wrong with a certificate, and with whose.
    #[error("{0}")]
    Tls(String),
    #[error("the server closed the connection")]
    Closed,
    #[error("connection lost: {0}")]
    Io(#[source] io::Error),
    #[error("no answer for {} ms, not even to an echo", .0.as_millis())]
    Silent(Duration),
    #[error("its contents were not complete within {} ms", .0.as_millis())]
    Unsynced(Duration),
    #[error("the server holds no database `{0}`")]
    NoDatabase(String),
    /// The server answers, but its state is no ground for a decision. Another member of its cluster may be the right one.
    #[error("{0}")]
    Unfit(String),
    #[error("the server refuses to say what it holds: {0}")]
    Refused(#[from] ServerError),
    #[error("the server sends {0}")]
    Frame(#[source] ValueError),
    #[error("what the server sends is not understood: {0}")]
    Value(#[from] ValueError),
    #[error("the server took back the monitor of its contents")]
    MonitorCanceled,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_three_forms_of_an_error() {
        let full = json!({"error": "constraint violation", "details": "why"});
        for (sent, name, text) in [
            (json!("timed out"), "timed out", "timed out"),
            (full, "constraint violation", "constraint violation: why"),
            (json!([1]), "[1]", "[1]"),
        ] {
            let error = ServerError::parse(&sent);
            assert_eq!((error.name.as_str(), error.text.as_str()), (name, text));
        }
    }
}
