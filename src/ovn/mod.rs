//! What OVN's central databases mean to us: indexes of what is followed, and transactions as data.
//!
//! What is named `plan_…` is pure. A `fetch_…` or `commit_…` puts a plan through an OVSDB client; each has a deadline and may be
//! called again.

pub mod indexed;
pub mod northbound;
pub mod southbound;

use std::time::Duration;

use thiserror::Error;

use crate::ovsdb::{Client, ClientError, Operation, Outcome, ValueError};

/// Why a question or a transaction did not succeed.
#[derive(Debug, Error)]
pub enum OvnError {
    /// What the database holds is not known now.
    #[error("{0}")]
    Unread(String),
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The schema is not the one that we know. No later try can succeed.
    #[error("a row of the database is not understood: {0}")]
    Row(#[from] ValueError),
    /// Another writer changed what the transaction relied on, and nothing was done: look again.
    #[error("{what}: {source}")]
    Changed { what: String, source: ClientError },
}

/// Carries out a transaction that holds only for what was seen, and says how many rows it deleted. `changed` says what it means
/// that something is not as it was seen.
async fn commit(
    client: &Client,
    plan: &[Operation],
    deadline: Duration,
    changed: impl FnOnce() -> String,
) -> Result<u64, OvnError> {
    let outcomes =
        client
            .transact(plan, deadline)
            .await
            .map_err(|source| match refusal(&source) {
                // A `wait` that does not hold, or a row that somebody still refers to.
                Some("timed out" | "referential integrity violation") => OvnError::Changed {
                    what: changed(),
                    source,
                },
                _ => source.into(),
            })?;
    let deletions = plan
        .iter()
        .zip(&outcomes)
        .filter(|(operation, _)| operation.name() == "delete");
    Ok(deletions.map(|(_, outcome)| outcome.count()).sum())
}

fn refusal(error: &ClientError) -> Option<&str> {
    error.server_error().map(|refusal| refusal.name.as_str())
}

/// Asks for what older releases of OVN do not have: a table or column that the database does not know holds nothing.
async fn fetch_if_known(
    client: &Client,
    plan: &[Operation],
    deadline: Duration,
) -> Result<Vec<Outcome>, ClientError> {
    match client.transact(plan, deadline).await {
        Err(error) if matches!(refusal(&error), Some("unknown column" | "syntax error")) => {
            Ok(Vec::new())
        }
        answer => answer,
    }
}
