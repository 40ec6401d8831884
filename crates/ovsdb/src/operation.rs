//! The operations of a `transact` request, and the parsing of its reply.
//!
//! The reply to a rejected transaction has a null top-level error. The actual error is in the
//! result array: at the position of the failed operation, or appended if the commit failed.
//! [`check_results`] therefore inspects every element.

use serde::Serialize;
use serde_json::{Value, json};
use thiserror::Error;

use super::error::ServerError;
use super::value::{Atom, Datum, Row, Uuid, ValueError};

/// A clause of a `where` (RFC 7047 section 5.1). An operation applies to rows that match all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Condition(String, &'static str, Datum);

impl Condition {
    /// Matches rows whose `column` equals `value`.
    pub fn equals(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "==", value.into())
    }

    /// Matches rows whose `column` does not equal `value`.
    pub fn not_equals(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "!=", value.into())
    }

    /// Matches rows whose `column` contains all elements or pairs of `value`.
    pub fn includes(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "includes", value.into())
    }
}

/// An in-place change to a column (RFC 7047 section 5.1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Mutation(String, &'static str, Datum);

impl Mutation {
    /// Adds elements to a set or pairs to a map. An existing key keeps its value.
    pub fn insert(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "insert", value.into())
    }

    /// Adds `number` to an integer column.
    pub fn add(column: &str, number: i64) -> Self {
        Self(column.to_owned(), "+=", number.into())
    }

    /// Removes elements from a set, or pairs or keys from a map.
    pub fn delete(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "delete", value.into())
    }
}

/// One operation of a transaction (RFC 7047 section 5.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Operation(Value);

impl Operation {
    /// Reads `columns` of the matching rows.
    pub fn select(table: &str, conditions: Vec<Condition>, columns: &[&str]) -> Self {
        Self(json!({"op": "select", "table": table, "where": conditions, "columns": columns}))
    }

    /// Inserts a row.
    pub fn insert(table: &str, row: Row) -> Self {
        Self(json!({"op": "insert", "table": table, "row": row}))
    }

    /// Inserts a row that other operations can refer to with [`Atom::NamedUuid`].
    pub fn insert_named(table: &str, name: &str, row: Row) -> Self {
        Self(json!({"op": "insert", "table": table, "uuid-name": name, "row": row}))
    }

    /// Sets the columns of `row` in the matching rows.
    pub fn update(table: &str, conditions: Vec<Condition>, row: Row) -> Self {
        Self(json!({"op": "update", "table": table, "where": conditions, "row": row}))
    }

    /// Applies `mutations` to the matching rows.
    pub fn mutate(table: &str, conditions: Vec<Condition>, mutations: Vec<Mutation>) -> Self {
        Self(json!({"op": "mutate", "table": table, "where": conditions, "mutations": mutations}))
    }

    /// Deletes the matching rows.
    pub fn delete(table: &str, conditions: Vec<Condition>) -> Self {
        Self(json!({"op": "delete", "table": table, "where": conditions}))
    }

    /// Aborts the transaction unless `columns` of the matching rows are exactly `rows`.
    ///
    /// This is a `wait` with a zero timeout, so the server reports a mismatch as `timed out`.
    pub fn guard(
        table: &str,
        conditions: Vec<Condition>,
        columns: &[&str],
        rows: Vec<Row>,
    ) -> Self {
        Self(json!({
            "op": "wait",
            "table": table,
            "where": conditions,
            "columns": columns,
            "until": "==",
            "rows": rows,
            "timeout": 0,
        }))
    }

    /// Adds a comment to the transaction in the database log.
    pub fn comment(text: impl Into<String>) -> Self {
        Self(json!({"op": "comment", "comment": text.into()}))
    }

    /// Returns the `op` member, for example `select`.
    pub fn name(&self) -> &str {
        self.0.get("op").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the table name, which is empty for a comment.
    pub fn table(&self) -> &str {
        self.0
            .get("table")
            .and_then(Value::as_str)
            .unwrap_or_default()
    }
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Inserted(Uuid),
    Rows(Vec<Row>),
    Count(u64),
    Done,
}

impl Outcome {
    /// Returns the rows of a `select`. Empty for other operations.
    pub fn rows(&self) -> &[Row] {
        match self {
            Self::Rows(rows) => rows,
            _ => &[],
        }
    }

    /// Returns the number of rows that an `update`, `mutate` or `delete` matched, otherwise 0.
    pub fn count(&self) -> u64 {
        match self {
            Self::Count(count) => *count,
            _ => 0,
        }
    }
}

/// The server rejected a transaction, or its reply is malformed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TransactError {
    /// `stage` names the failed operation, the commit, or the transaction as a whole.
    #[error("{stage} rejected: {error}")]
    Rejected { stage: String, error: ServerError },
    #[error("malformed reply: {0}")]
    Malformed(ValueError),
}

/// Returns the `params` of a `transact` as JSON text.
pub fn transact_params(database: &str, operations: &[Operation]) -> String {
    let operations: String = operations
        .iter()
        .map(|operation| format!(",{}", operation.0))
        .collect();
    format!("[{}{operations}]", json!(database))
}

/// Parses the `result` of a `transact` into one outcome per operation.
///
/// # Errors
///
/// Fails if any element is an error, or if the elements do not correspond to `operations`.
pub fn check_results(
    operations: &[Operation],
    result: Value,
) -> Result<Vec<Outcome>, TransactError> {
    let Value::Array(elements) = result else {
        return Err(TransactError::Malformed(ValueError::expected(
            "a list", &result,
        )));
    };

    // Look for an error first, because the elements after a failed operation are null.
    for (index, element) in elements.iter().enumerate() {
        if element.get("error").is_some_and(|error| !error.is_null()) {
            return Err(TransactError::Rejected {
                stage: describe_stage(operations, index),
                error: ServerError::parse(element),
            });
        }
    }
    if elements.len() != operations.len() {
        let message = format!(
            "{} results for {} operations",
            elements.len(),
            operations.len()
        );
        return Err(TransactError::Malformed(ValueError::new(message)));
    }

    let mut outcomes = Vec::with_capacity(operations.len());
    for (index, (operation, element)) in operations.iter().zip(elements).enumerate() {
        let outcome = parse_outcome(operation, element).map_err(|error| {
            TransactError::Malformed(error.within(describe_stage(operations, index)))
        })?;
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Describes the part of the transaction that produced the result element at `index`.
fn describe_stage(operations: &[Operation], index: usize) -> String {
    match operations.get(index) {
        Some(operation) => format!(
            "operation {index} ({} {})",
            operation.name(),
            operation.table()
        ),
        None => "commit".to_owned(),
    }
}

fn parse_outcome(operation: &Operation, mut element: Value) -> Result<Outcome, ValueError> {
    match operation.name() {
        "select" => {
            let Some(Value::Array(rows)) = element.get_mut("rows") else {
                return Err(ValueError::new("no list of `rows`"));
            };
            let rows = rows.drain(..).map(Row::parse).collect::<Result<_, _>>()?;
            Ok(Outcome::Rows(rows))
        }
        "insert" => match element.get_mut("uuid").map(Value::take).map(Atom::parse) {
            Some(Ok(Atom::Uuid(uuid))) => Ok(Outcome::Inserted(uuid)),
            _ => Err(ValueError::new("no `uuid`")),
        },
        "update" | "mutate" | "delete" => match element.get("count").and_then(Value::as_u64) {
            Some(count) => Ok(Outcome::Count(count)),
            None => Err(ValueError::new("no `count`")),
        },
        _ => Ok(Outcome::Done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Vec<Operation> {
        vec![
            Operation::guard("T", vec![], &["n"], vec![Row::new().with("n", 1)]),
            Operation::mutate("T", vec![], vec![Mutation::delete("refs", Datum::empty())]),
            Operation::select("T", vec![], &["_uuid"]),
        ]
    }

    #[test]
    fn reports_failed_or_malformed_reply() {
        for (reply, message) in [
            (
                json!([{"error": "timed out", "details": "…"}, null, null]),
                "operation 0 (wait T) rejected: timed out: …",
            ),
            // A failed commit appends an element.
            (
                json!([{}, {"count": 3}, {"rows": []}, {"error": "constraint violation"}]),
                "commit rejected: constraint violation",
            ),
            (json!(null), "malformed reply: expected a list, found null"),
            (json!([]), "malformed reply: 0 results for 3 operations"),
            (
                json!([{}, {"count": 1}]),
                "malformed reply: 2 results for 3 operations",
            ),
            (
                json!([null, null, null]),
                "malformed reply: operation 1 (mutate T): no `count`",
            ),
            (
                json!([{}, {"count": -1}, {"rows": []}]),
                "malformed reply: operation 1 (mutate T): no `count`",
            ),
            (
                json!([{}, {"count": 1}, {"rows": [7]}]),
                "malformed reply: operation 2 (select T): expected a row as an object, found 7",
            ),
        ] {
            assert_eq!(
                check_results(&plan(), reply).unwrap_err().to_string(),
                message
            );
        }
    }
}
