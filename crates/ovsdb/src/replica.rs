//! A local copy of monitored tables, kept current by the server's updates.
//!
//! `monitor_cond_since` (ovsdb-server(7), since OVS 2.12) sends differences and omits default
//! values. Applying them requires the column types from the schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};

use super::operation::Condition;
use super::value::{Datum, Row, Uuid, ValueError, parse_uuid};

/// The columns and rows to monitor in one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MonitorRequest {
    pub columns: Vec<String>,
    /// A row is monitored if it matches any of these conditions. If empty, all rows are.
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    pub any_of: Vec<Condition>,
}

impl MonitorRequest {
    /// Requests `columns` of all rows.
    pub fn columns(columns: &[&str]) -> Self {
        Self {
            columns: columns.iter().map(|column| (*column).to_owned()).collect(),
            any_of: Vec::new(),
        }
    }
}

/// The parts of a column's type that are needed to apply updates.
#[derive(Debug)]
struct Column {
    /// The value of an omitted column.
    default: Datum,
    /// Whether the column holds at most one value, which an update replaces.
    is_scalar: bool,
}

impl Column {
    /// Parses a `<type>` (RFC 7047 section 3.2): an atomic type, or an object with `key`, `value`,
    /// `min` and `max`.
    fn parse(definition: &Value) -> Self {
        if definition.get("value").is_some() {
            return Self {
                default: Datum::Map(Vec::new()),
                is_scalar: false,
            };
        }

        let is_scalar = definition.get("max").is_none_or(|max| *max == 1);
        let is_optional = definition.get("min").is_some_and(|min| *min == 0);
        if !is_scalar || is_optional {
            return Self {
                default: Datum::empty(),
                is_scalar,
            };
        }

        let key = definition.get("key").unwrap_or(definition);
        let default = match key.get("type").unwrap_or(key).as_str() {
            Some("integer") => Datum::from(0),
            Some("boolean") => Datum::from(false),
            Some("uuid") => Datum::from(Uuid::nil()),
            _ => Datum::from(""),
        };
        Self { default, is_scalar }
    }

    /// Applies a difference, which replaces a scalar and toggles the elements of a set or map.
    fn merge(&self, current: &Datum, difference: &Datum) -> Datum {
        match (current, difference) {
            (Datum::Set(current), Datum::Set(changes)) if !self.is_scalar => {
                Datum::set(toggle(current, changes))
            }
            (Datum::Map(current), Datum::Map(changes)) => Datum::map(toggle(current, changes)),
            _ => difference.clone(),
        }
    }
}

/// Returns the symmetric difference of two sorted lists. Added elements come first, so that the
/// new value of a map key wins.
fn toggle<'a, T: Ord + Clone>(current: &'a [T], changes: &'a [T]) -> impl Iterator<Item = T> {
    let added = changes
        .iter()
        .filter(|element| current.binary_search(element).is_err());
    let kept = current
        .iter()
        .filter(|element| changes.binary_search(element).is_err());
    added.chain(kept).cloned()
}

type Columns = BTreeMap<String, Column>;

/// The rows of a table, by UUID.
pub type Table = BTreeMap<Uuid, Arc<Row>>;

/// A snapshot of the monitored tables. Clones are cheap because they share tables and rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replica {
    tables: BTreeMap<Arc<str>, Arc<Table>>,
}

static EMPTY_TABLE: Table = BTreeMap::new();

impl Replica {
    /// Returns the rows of a table. A table that is not monitored is empty.
    pub fn table(&self, name: &str) -> &Table {
        self.tables.get(name).map_or(&EMPTY_TABLE, |table| table)
    }

    /// Looks up a row by its UUID.
    pub fn row(&self, table: &str, uuid: Uuid) -> Option<&Row> {
        self.table(table).get(&uuid).map(AsRef::as_ref)
    }
}

/// A change to one row. An insertion has no `old` row, and a deletion has no `new` row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub table: Arc<str>,
    pub uuid: Uuid,
    pub old: Option<Arc<Row>>,
    pub new: Option<Arc<Row>>,
}

/// Receives every change, and `None` when the monitor loses sync. It must not block.
pub type Observer = Box<dyn FnMut(Option<(&Replica, Vec<Change>)>) + Send>;

/// One monitor and its replica. It outlives a connection, so the monitor can resume.
pub struct Monitor {
    requests: BTreeMap<String, MonitorRequest>,
    observer: Observer,
    /// The column types, by table name.
    columns: BTreeMap<String, Columns>,
    replica: Replica,
    /// The ID of the last applied transaction. The nil UUID requests the full contents.
    last_transaction: Uuid,
    /// Whether the replica is up to date with the server.
    pub is_synced: bool,
    /// Changes that have not been passed to the observer yet.
    changes: Option<Vec<Change>>,
}

impl Monitor {
    /// Creates a monitor with an empty replica. `requests` is keyed by table name.
    pub fn new(requests: BTreeMap<String, MonitorRequest>, observer: Observer) -> Self {
        Self {
            requests,
            observer,
            columns: BTreeMap::new(),
            replica: Replica::default(),
            last_transaction: Uuid::nil(),
            is_synced: false,
            changes: None,
        }
    }

    /// Passes pending changes to the observer, in order. Does nothing while out of sync.
    pub fn notify_observer(&mut self) {
        if self.is_synced
            && let Some(changes) = self.changes.take()
        {
            (self.observer)(Some((&self.replica, changes)));
        }
    }

    /// Marks the replica as stale. The rows stay, because the monitor may resume.
    pub fn mark_stale(&mut self) {
        if std::mem::take(&mut self.is_synced) {
            (self.observer)(None);
        }
    }

    /// Loads the types of the monitored columns.
    ///
    /// # Errors
    ///
    /// Fails if the schema lacks a requested table or column.
    pub fn load_schema(&mut self, schema: &Value) -> Result<(), ValueError> {
        for (table, request) in &self.requests {
            let Some(definitions) = schema.pointer(&format!("/tables/{table}/columns")) else {
                return Err(ValueError::new(format!(
                    "the server's schema has no table `{table}`"
                )));
            };

            let columns = self.columns.entry(table.clone()).or_default();
            for column in &request.columns {
                let Some(definition) = definitions.pointer(&format!("/{column}/type")) else {
                    return Err(ValueError::new(format!(
                        "the server's schema has no column `{column}` in table `{table}`"
                    )));
                };
                columns.insert(column.clone(), Column::parse(definition));
            }
        }
        Ok(())
    }

    /// Returns the `params` of the `monitor_cond_since` request that starts or resumes the monitor.
    pub fn request_params(&self, database: &str, id: usize) -> Value {
        let tables: Value = self
            .requests
            .iter()
            .map(|(table, request)| (table.clone(), json!([request])))
            .collect();
        json!([database, id, tables, self.last_transaction.to_string()])
    }

    /// Applies the `monitor_cond_since` reply. If the server could not resume the monitor, the
    /// reply replaces the contents of the replica.
    pub fn handle_reply(&mut self, mut reply: Value) -> Result<(), ValueError> {
        let Some([Value::Bool(is_resumed), Value::String(transaction), updates]) =
            reply.as_array_mut().map(Vec::as_mut_slice)
        else {
            return Err(ValueError::new("malformed monitor_cond_since reply"));
        };

        if !*is_resumed {
            self.clear();
        }
        self.apply(updates.take(), transaction)?;
        self.is_synced = true;
        Ok(())
    }

    /// Applies an `update3` notification, which is only valid after the reply.
    pub fn handle_update(&mut self, updates: Value, transaction: &str) -> Result<(), ValueError> {
        if !self.is_synced {
            return Err(ValueError::new("update received before the monitor reply"));
        }
        self.apply(updates, transaction)
    }

    /// Removes all rows and records their deletion for the observer.
    fn clear(&mut self) {
        let changes = self.changes.get_or_insert_default();
        for (name, table) in std::mem::take(&mut self.replica.tables) {
            for (uuid, row) in table.iter() {
                changes.push(Change {
                    table: name.clone(),
                    uuid: *uuid,
                    old: Some(row.clone()),
                    new: None,
                });
            }
        }
    }

    fn apply(&mut self, updates: Value, transaction: &str) -> Result<(), ValueError> {
        let changes = self.changes.get_or_insert_default();
        // The monitor must not resume from a partly applied update.
        self.last_transaction = Uuid::nil();
        let Value::Object(tables) = updates else {
            return Err(ValueError::new("table updates are not an object"));
        };

        for (name, rows) in tables {
            let (Some(columns), Value::Object(rows)) = (self.columns.get(&name), rows) else {
                return Err(ValueError::new(format!(
                    "unexpected update for table `{name}`"
                )));
            };
            let name: Arc<str> = name.into();
            let table = Arc::make_mut(self.replica.tables.entry(name.clone()).or_default());

            // Delete first: one update may replace a row with another of the same name.
            let (deletions, others): (Vec<_>, Vec<_>) = rows
                .into_iter()
                .partition(|(_, change)| change.get("delete").is_some());
            for (uuid, change) in deletions.into_iter().chain(others) {
                let uuid = parse_uuid(&uuid)?;
                let old = table.get(&uuid).cloned();
                let new = apply_row_update(columns, old.as_deref(), change)
                    .map_err(|error| error.within(format_args!("table `{name}`, row {uuid}")))?
                    .map(Arc::new);
                match &new {
                    Some(row) => table.insert(uuid, row.clone()),
                    None => table.remove(&uuid),
                };
                changes.push(Change {
                    table: name.clone(),
                    uuid,
                    old,
                    new,
                });
            }
        }

        self.last_transaction = parse_uuid(transaction)?;
        Ok(())
    }
}

/// Applies a `<row-update2>` and returns the new row, or `None` if the row is deleted.
fn apply_row_update(
    columns: &Columns,
    old: Option<&Row>,
    change: Value,
) -> Result<Option<Row>, ValueError> {
    let first = match change {
        Value::Object(members) => members.into_iter().next(),
        _ => None,
    };
    let Some((kind, value)) = first else {
        return Err(ValueError::new("empty row update"));
    };

    match (kind.as_str(), old) {
        ("initial" | "insert", _) => {
            let mut row = Row::parse(value)?;
            for (name, column) in columns {
                if row.get(name).is_none() {
                    row.insert(name.clone(), column.default.clone());
                }
            }
            Ok(Some(row))
        }
        ("modify", Some(old)) => {
            let mut row = old.clone();
            for (name, difference) in Row::parse(value)?.iter() {
                if let (Some(column), Some(current)) = (columns.get(name), old.get(name)) {
                    row.insert(name.to_owned(), column.merge(current, difference));
                }
            }
            Ok(Some(row))
        }
        ("modify", None) => Err(ValueError::new("update modifies an unknown row")),
        ("delete", _) => Ok(None),
        _ => Err(ValueError::new(
            "row update is not one of initial, insert, modify or delete",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "00000000-0000-0000-0000-00000000000a";
    const B: &str = "00000000-0000-0000-0000-00000000000b";
    const TXN: &str = "00000000-0000-0000-0000-0000000000ff";

    fn schema() -> Value {
        json!({"tables": {"T": {"columns": {
            "name": {"type": "string"},
            "number": {"type": {"key": {"type": "integer"}}},
            "maybe": {"type": {"key": "string", "min": 0, "max": 1}},
            "set": {"type": {"key": "integer", "min": 0, "max": "unlimited"}},
            "map": {"type": {"key": "string", "value": "string", "min": 0, "max": "unlimited"}},
        }}}})
    }

    fn new_monitor(table: &str, columns: &[&str]) -> Monitor {
        Monitor::new(
            BTreeMap::from([(table.to_owned(), MonitorRequest::columns(columns))]),
            Box::new(|_| {}),
        )
    }

    /// Returns a monitor that has received a reply with these `updates`.
    fn synced_monitor(is_resumed: bool, updates: Value) -> Monitor {
        let mut monitor = new_monitor("T", &["name", "number", "maybe", "set", "map"]);
        monitor.load_schema(&schema()).unwrap();
        monitor
            .handle_reply(json!([is_resumed, TXN, updates]))
            .unwrap();
        monitor
    }

    fn row(monitor: &Monitor, uuid: &str) -> Option<Value> {
        monitor
            .replica
            .row("T", uuid.parse().unwrap())
            .map(|row| json!(row))
    }

    #[test]
    fn omitted_columns_get_defaults() {
        let updates = json!({"T": {A: {"initial": {"set": ["set", [1, 2]]}}}});
        let monitor = synced_monitor(false, updates);
        let expected = json!({
            "name": "",
            "number": 0,
            "maybe": ["set", []],
            "set": ["set", [1, 2]],
            "map": ["map", []],
        });
        assert_eq!(row(&monitor, A), Some(expected));
    }

    /// Applies an update to row `A` and returns the result.
    fn update(monitor: &mut Monitor, change: Value) -> Option<Value> {
        monitor
            .handle_update(json!({"T": {A: change}}), TXN)
            .unwrap();
        row(monitor, A)
    }

    #[test]
    fn applies_differences() {
        let initial = json!({"initial": {
            "name": "x",
            "maybe": "y",
            "set": ["set", [1, 2]],
            "map": ["map", [["k", "v"], ["l", "w"]]],
        }});
        let mut monitor = synced_monitor(false, json!({"T": {A: initial}}));

        let change = json!({"modify": {
            "name": "z",
            "maybe": ["set", []],
            "set": ["set", [2, 3]],
            "map": ["map", [["k", "v"], ["l", "changed"], ["new", "n"]]],
        }});
        let expected = json!({
            "name": "z",
            "number": 0,
            "maybe": ["set", []],
            "set": ["set", [1, 3]],
            "map": ["map", [["l", "changed"], ["new", "n"]]],
        });
        assert_eq!(update(&mut monitor, change), Some(expected));

        // A difference of one element is sent as a bare atom.
        let row = update(&mut monitor, json!({"modify": {"set": 3}})).unwrap();
        assert_eq!(row["set"], 1);

        assert_eq!(update(&mut monitor, json!({"delete": null})), None);
    }

    #[test]
    fn notifies_once_and_only_in_sync() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let mut monitor = synced_monitor(true, json!({}));
        monitor.observer = Box::new(move |update: Option<(&Replica, Vec<Change>)>| {
            let row_exists: Option<Vec<bool>> = update
                .map(|(_, changes)| changes.iter().map(|change| change.new.is_some()).collect());
            sender.send(row_exists).unwrap();
        });

        monitor
            .handle_update(json!({"T": {B: {"insert": {}}}}), TXN)
            .unwrap();
        monitor.mark_stale();
        monitor.notify_observer();
        assert_eq!(Vec::from_iter(receiver.try_iter()), [None]);

        // Within one update, deletions are reported before insertions.
        let updates = json!({"T": {A: {"insert": {}}, B: {"delete": null}}});
        monitor.handle_reply(json!([true, TXN, updates])).unwrap();
        monitor.notify_observer();
        monitor.notify_observer();
        assert_eq!(
            Vec::from_iter(receiver.try_iter()),
            [Some(vec![true, false, true])]
        );
    }

    #[test]
    fn rejects_malformed_updates() {
        for malformed in [
            json!({"U": {A: {"initial": {}}}}),
            json!({"T": {"no uuid": {"initial": {}}}}),
            json!({"T": {A: {"modify": {"name": "never sent"}}}}),
            json!({"T": {A: {"exploded": {}}}}),
            json!({"T": {A: {}}}),
            json!({"T": {A: 7}}),
            json!({"T": []}),
            json!([]),
        ] {
            assert!(
                synced_monitor(true, json!({}))
                    .handle_update(malformed.clone(), TXN)
                    .is_err(),
                "{malformed}"
            );
        }
        assert!(
            synced_monitor(true, json!({}))
                .handle_reply(json!([true]))
                .is_err()
        );
        let too_early = new_monitor("T", &[]).handle_update(json!({}), TXN);
        assert!(too_early.is_err());
    }

    #[test]
    fn reports_missing_table_or_column() {
        let error = new_monitor("X", &[]).load_schema(&schema()).unwrap_err();
        assert_eq!(error.to_string(), "the server's schema has no table `X`");

        let error = new_monitor("T", &["y"]).load_schema(&schema()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the server's schema has no column `y` in table `T`"
        );
    }
}
