//! Indexes over, and transactions on, the OVN Northbound and Southbound databases.
//!
//! `plan_*` functions are pure. `fetch_*` and `commit_*` functions perform I/O through an OVSDB
//! client; they take a timeout and are safe to retry.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

pub mod indexed;
pub mod northbound;
pub mod southbound;

use std::time::Duration;

use ovn_chassis_ovsdb::{
    Client, ClientError, Operation, Outcome, ServerError, ServerErrorKind, ValueError,
};
use thiserror::Error;

use self::indexed::NotSynced;

/// A failed query or transaction.
#[derive(Debug, Error)]
pub enum OvnError {
    /// The contents of the database are currently unknown.
    #[error(transparent)]
    NotSynced(#[from] NotSynced),
    /// No connection to the database is configured.
    #[error("{0}")]
    NotConfigured(String),
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The database has an unexpected schema. Retrying does not help.
    #[error("failed to parse a database row: {0}")]
    Row(#[from] ValueError),
    /// Another client changed rows that the transaction depends on, so it was aborted. Plan it
    /// again from the current state.
    #[error("{context}: {source}")]
    Conflict {
        context: String,
        source: ClientError,
    },
}

/// Commits a guarded transaction and returns the number of deleted rows.
///
/// `describe_conflict` provides the message if a concurrent change aborts the transaction.
async fn commit(
    client: &Client,
    plan: &[Operation],
    timeout: Duration,
    describe_conflict: impl FnOnce() -> String,
) -> Result<u64, OvnError> {
    let outcomes = match client.transact(plan, timeout).await {
        Ok(outcomes) => outcomes,
        Err(source) if is_conflict(&source) => {
            return Err(OvnError::Conflict {
                context: describe_conflict(),
                source,
            });
        }
        Err(source) => return Err(source.into()),
    };

    let deleted = plan
        .iter()
        .zip(&outcomes)
        .filter(|(operation, _)| operation.name() == "delete")
        .map(|(_, outcome)| outcome.count())
        .sum();
    Ok(deleted)
}

/// Runs a query on tables or columns that older OVN releases lack. Returns no results if the server
/// does not know them.
async fn fetch_if_supported(
    client: &Client,
    plan: &[Operation],
    timeout: Duration,
) -> Result<Vec<Outcome>, ClientError> {
    match client.transact(plan, timeout).await {
        Err(error) if is_unsupported(&error) => Ok(Vec::new()),
        result => result,
    }
}

/// Whether a `wait` operation failed or a deleted row is still referenced.
fn is_conflict(error: &ClientError) -> bool {
    matches!(
        server_error_kind(error),
        Some(ServerErrorKind::TimedOut | ServerErrorKind::ReferentialIntegrityViolation)
    )
}

/// Whether the request names a column or table that is not in the server's schema.
fn is_unsupported(error: &ClientError) -> bool {
    matches!(
        server_error_kind(error),
        Some(ServerErrorKind::UnknownColumn | ServerErrorKind::SyntaxError)
    )
}

fn server_error_kind(error: &ClientError) -> Option<ServerErrorKind> {
    error.server_error().map(ServerError::kind)
}
