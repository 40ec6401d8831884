//! Operations of a `transact` request as data, and the check of every element of its reply.
//!
//! A refused transaction has a null top-level error. Its error is in the result list: at the operation's position, or
//! at the end if the commit failed. [`check_results`] reads every element.

use serde::Serialize;
use serde_json::{Value, json};
use thiserror::Error;

use super::error::ServerError;
use super::value::{Atom, Datum, Row, Uuid, ValueError};

/// One clause of a `where`; all clauses of one operation must hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Condition(String, &'static str, Datum);

impl Condition {
    pub fn equals(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "==", value.into())
    }

    pub fn differs(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "!=", value.into())
    }

    pub fn includes(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "includes", value.into())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Mutation(String, &'static str, Datum);

impl Mutation {
    /// Adds elements or pairs. A key that is there keeps its value.
    pub fn insert(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "insert", value.into())
    }

    pub fn add(column: &str, number: i64) -> Self {
        Self(column.to_owned(), "+=", number.into())
    }

    /// Takes elements, pairs or keys away.
    pub fn delete(column: &str, value: impl Into<Datum>) -> Self {
        Self(column.to_owned(), "delete", value.into())
    }
}

/// One operation of a transaction, as RFC 7047 section 5.2 writes it. Plans are lists of these: comparable and printable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Operation(Value);

impl Operation {
    pub fn select(table: &str, conditions: Vec<Condition>, columns: &[&str]) -> Self {
        Self(json!({"op": "select", "table": table, "where": conditions, "columns": columns}))
    }

    pub fn insert(table: &str, row: Row) -> Self {
        Self(json!({"op": "insert", "table": table, "row": row}))
    }

    /// Other operations of the transaction name the new row by [`Atom::NamedUuid`].
    pub fn insert_named(table: &str, name: &str, row: Row) -> Self {
        Self(json!({"op": "insert", "table": table, "uuid-name": name, "row": row}))
    }

    pub fn update(table: &str, conditions: Vec<Condition>, row: Row) -> Self {
        Self(json!({"op": "update", "table": table, "where": conditions, "row": row}))
    }

    pub fn mutate(table: &str, conditions: Vec<Condition>, mutations: Vec<Mutation>) -> Self {
        Self(json!({"op": "mutate", "table": table, "where": conditions, "mutations": mutations}))
    }

    pub fn delete(table: &str, conditions: Vec<Condition>) -> Self {
        Self(json!({"op": "delete", "table": table, "where": conditions}))
    }

    /// Fails the transaction at once unless exactly `rows` match `conditions` now, compared in `columns`.
    pub fn guard(
        table: &str,
        conditions: Vec<Condition>,
        columns: &[&str],
        rows: Vec<Row>,
    ) -> Self {
        Self(
            json!({"op": "wait", "table": table, "where": conditions, "columns": columns,
            "until": "==", "rows": rows, "timeout": 0}),
        )
    }

    /// A line for the database's log.
    pub fn comment(text: impl Into<String>) -> Self {
        Self(json!({"op": "comment", "comment": text.into()}))
    }

    /// The operation's name on the wire.
    pub fn name(&self) -> &str {
        self.0.get("op").and_then(Value::as_str).unwrap_or_default()
    }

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
    pub fn rows(&self) -> &[Row] {
        if let Self::Rows(rows) = self {
            rows
        } else {
            &[]
        }
    }

    pub fn count(&self) -> u64 {
        if let Self::Count(count) = self {
            *count
        } else {
            0
        }
    }
}

/// The server refused a transaction, or its reply is malformed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TransactError {
    #[error("{what} refused: {error}")]
    Refused { what: String, error: ServerError },
    #[error("reply not understood: {0}")]
    Malformed(String),
}

/// Returns the `params` of a `transact` as JSON text.
pub fn transact_params(database: &str, operations: &[Operation]) -> String {
    let operations: String = operations
        .iter()
        .map(|operation| format!(",{}", operation.0))
        .collect();
    format!("[{}{operations}]", json!(database))
}

/// Parses the `result` of a `transact`. Returns all outcomes, or an error that names the failed operation.
pub fn check_results(
    operations: &[Operation],
    result: Value,
) -> Result<Vec<Outcome>, TransactError> {
    let Value::Array(elements) = result else {
        return Err(TransactError::Malformed(
            ValueError::expected("a list", &result).to_string(),
        ));
    };
    let name = |number: usize| match operations.get(number) {
        Some(operation) => format!(
            "operation {number} ({} {})",
            operation.name(),
            operation.table()
        ),
        None => "commit".to_owned(),
    };
    // Look for an error first: the elements after a refused operation are null.
    for (number, element) in elements.iter().enumerate() {
        if element.get("error").is_some_and(|error| !error.is_null()) {
            return Err(TransactError::Refused {
                what: name(number),
                error: ServerError::parse(element),
            });
        }
    }
    if elements.len() != operations.len() {
        return Err(TransactError::Malformed(format!(
            "{} results for {}",
            elements.len(),
            operations.len()
        )));
    }
    let outcomes =
        operations
            .iter()
            .zip(elements)
            .enumerate()
            .map(|(number, (operation, element))| {
                let malformed =
                    |error| TransactError::Malformed(format!("{}: {error}", name(number)));
                parse_outcome(operation, element).map_err(malformed)
            });
    outcomes.collect()
}

fn parse_outcome(operation: &Operation, mut element: Value) -> Result<Outcome, ValueError> {
    let mut member = |name| element.get_mut(name).map(Value::take);
    match operation.name() {
        "select" => match member("rows") {
            Some(Value::Array(rows)) => rows
                .into_iter()
                .map(Row::parse)
                .collect::<Result<_, _>>()
                .map(Outcome::Rows),
            _ => Err(ValueError::new("no list of `rows`")),
        },
        "insert" => match member("uuid").map(Atom::parse) {
            Some(Ok(Atom::Uuid(uuid))) => Ok(Outcome::Inserted(uuid)),
            _ => Err(ValueError::new("no `uuid`")),
        },
        "update" | "mutate" | "delete" => {
            let count = member("count").as_ref().and_then(Value::as_u64);
            count
                .map(Outcome::Count)
                .ok_or_else(|| ValueError::new("no `count`"))
        }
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
    fn a_refusal_is_found_wherever_it_stands_and_an_odd_reply_is_no_success() {
        for (reply, message) in [
            (
                json!([{"error": "timed out", "details": "…"}, null, null]),
                "operation 0 (wait T) refused: timed out: …",
            ),
            // A commit that fails is an element more.
            (
                json!([{}, {"count": 3}, {"rows": []}, {"error": "constraint violation"}]),
                "commit refused: constraint violation",
            ),
            (
                json!(null),
                "reply not understood: expected a list, found null",
            ),
            (json!([]), "reply not understood: 0 results for 3"),
            (
                json!([{}, {"count": 1}]),
                "reply not understood: 2 results for 3",
            ),
            (
                json!([null, null, null]),
                "reply not understood: operation 1 (mutate T): no `count`",
            ),
            (
                json!([{}, {"count": -1}, {"rows": []}]),
                "reply not understood: operation 1 (mutate T): no `count`",
            ),
            (
                json!([{}, {"count": 1}, {"rows": [7]}]),
                "reply not understood: operation 2 (select T): expected a row as an object, found 7",
            ),
        ] {
            assert_eq!(
                check_results(&plan(), reply).unwrap_err().to_string(),
                message
            );
        }
    }
}
