//! A copy of some columns of some tables, kept current by the server's updates.
//!
//! `monitor_cond_since` (ovsdb-server(7), since OVS 2.12) sends differences and omits default values. The replica needs
//! the column types from the schema to apply them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};

use super::operation::Condition;
use super::value::{Datum, Row, Uuid, ValueError, parse_uuid};

/// What to follow of one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Followed {
    pub columns: Vec<String>,
    /// A row is followed if any of these holds; all rows if there are none.
    #[serde(rename = "where", skip_serializing_if = "Vec::is_empty")]
    pub any_of: Vec<Condition>,
}

impl Followed {
    pub fn columns(columns: &[&str]) -> Self {
        Self {
            columns: columns.iter().map(|column| (*column).to_owned()).collect(),
            any_of: Vec::new(),
        }
    }
}

/// A column's type, as far as updates depend on it.
#[derive(Debug)]
struct Column {
    /// The value of an omitted column.
    default: Datum,
    /// It holds at most one value, which a new one replaces.
    is_scalar: bool,
}

impl Column {
    /// Reads a `type` (RFC 7047 section 3.2): an atomic type, or an object with `key`, `value`, `min` and `max`.
    fn parse(definition: &Value) -> Self {
        if definition.get("value").is_some() {
            return Self {
                default: Datum::Map(Vec::new()),
                is_scalar: false,
            };
        }
        let is_scalar = definition.get("max").is_none_or(|max| *max == 1);
        if !is_scalar || definition.get("min").is_some_and(|min| *min == 0) {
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

    /// Applies a difference. It replaces a scalar, and toggles the elements of a set or the pairs of a map.
    fn merge(&self, held: &Datum, difference: &Datum) -> Datum {
        match (held, difference) {
            (Datum::Set(held), Datum::Set(changes)) if !self.is_scalar => {
                Datum::set(toggle(held, changes))
            }
            (Datum::Map(held), Datum::Map(changes)) => Datum::map(toggle(held, changes)),
            _ => difference.clone(),
        }
    }
}

/// Returns the elements that only one of two sorted lists has. Changes come first, so a key's new value wins.
fn toggle<'a, T: Ord + Clone>(held: &'a [T], changes: &'a [T]) -> impl Iterator<Item = T> {
    let added = changes
        .iter()
        .filter(|element| held.binary_search(element).is_err());
    let kept = held
        .iter()
        .filter(|element| changes.binary_search(element).is_err());
    added.chain(kept).cloned()
}

type Columns = BTreeMap<String, Column>;
pub type Table = BTreeMap<Uuid, Arc<Row>>;

/// The tables themselves. Cloning is cheap: snapshots share tables and rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replica {
    tables: BTreeMap<Arc<str>, Arc<Table>>,
}

static NO_ROWS: Table = BTreeMap::new();

impl Replica {
    pub fn table(&self, name: &str) -> &Table {
        self.tables.get(name).map_or(&NO_ROWS, |table| table)
    }

    pub fn row(&self, table: &str, uuid: Uuid) -> Option<&Row> {
        self.table(table).get(&uuid).map(AsRef::as_ref)
    }
}

/// One row's change. A row that is there for the first time has no `old`, one that is gone no `new`.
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
pub struct Follower {
    followed: BTreeMap<String, Followed>,
    observer: Observer,
    /// By table.
    columns: BTreeMap<String, Columns>,
    replica: Replica,
    /// The last transaction that the replica holds. The nil UUID asks the server for everything.
    last_transaction: Uuid,
    /// The replica holds what the server holds.
    pub is_synced: bool,
    /// What the observer has not been told yet.
    changes: Option<Vec<Change>>,
}

impl Follower {
    pub fn new(followed: BTreeMap<String, Followed>, observer: Observer) -> Self {
        Self {
            followed,
            observer,
            columns: BTreeMap::new(),
            replica: Replica::default(),
            last_transaction: Uuid::nil(),
            is_synced: false,
            changes: None,
        }
    }

    /// Passes pending changes to the observer, in order. They stay pending while the monitor is out of sync.
    pub fn tell(&mut self) {
        if self.is_synced
            && let Some(changes) = self.changes.take()
        {
            (self.observer)(Some((&self.replica, changes)));
        }
    }

    /// Marks the replica as stale. The rows stay, because the monitor may resume.
    pub fn lose_sync(&mut self) {
        if std::mem::take(&mut self.is_synced) {
            (self.observer)(None);
        }
    }

    /// Reads the types of the followed columns. A missing table or column is an error, not an empty result.
    pub fn read_schema(&mut self, schema: &Value) -> Result<(), ValueError> {
        let lacks = |what| ValueError::new(format!("the server's schema has no {what}"));
        for (table, followed) in &self.followed {
            let definitions = schema.pointer(&format!("/tables/{table}/columns"));
            let definitions = definitions.ok_or_else(|| lacks(format!("table `{table}`")))?;
            let columns = self.columns.entry(table.clone()).or_default();
            for column in &followed.columns {
                let definition = definitions.pointer(&format!("/{column}/type"));
                let definition = definition
                    .ok_or_else(|| lacks(format!("column `{column}` in table `{table}`")))?;
                columns.insert(column.clone(), Column::parse(definition));
            }
        }
        Ok(())
    }

    /// The parameters of the request that starts or resumes the monitor.
    pub fn request(&self, database: &str, id: usize) -> Value {
        let tables: Value = self
            .followed
            .iter()
            .map(|(table, followed)| (table.clone(), json!([followed])))
            .collect();
        json!([database, id, tables, self.last_transaction.to_string()])
    }

    /// Takes the reply to that request. A monitor that cannot be resumed starts from nothing.
    pub fn accept_reply(&mut self, mut reply: Value) -> Result<(), ValueError> {
        let Some([Value::Bool(is_resumed), Value::String(transaction), updates]) =
            reply.as_array_mut().map(Vec::as_mut_slice)
        else {
            return Err(ValueError::new(
                "a monitor_cond_since reply without its three parts",
            ));
        };
        if !*is_resumed {
            self.start_over();
        }
        self.apply(updates.take(), transaction)?;
        self.is_synced = true;
        Ok(())
    }

    /// Takes an `update3`. The server sends none before the reply.
    pub fn accept_update(&mut self, updates: Value, transaction: &str) -> Result<(), ValueError> {
        if !self.is_synced {
            return Err(ValueError::new("an update of a monitor that has not begun"));
        }
        self.apply(updates, transaction)
    }

    fn start_over(&mut self) {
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
            return Err(ValueError::new("updates that are no object"));
        };
        for (name, rows) in tables {
            let (Some(columns), Value::Object(rows)) = (self.columns.get(&name), rows) else {
                return Err(ValueError::new(format!(
                    "updates of table `{name}`, which was not asked for"
                )));
            };
            let name: Arc<str> = name.into();
            let table = Arc::make_mut(self.replica.tables.entry(name.clone()).or_default());
            // Deletions go first: one update may delete a row and insert another with the same name.
            let (gone, others): (Vec<_>, Vec<_>) = rows
                .into_iter()
                .partition(|(_, change)| change.get("delete").is_some());
            for (uuid, change) in gone.into_iter().chain(others) {
                let uuid = parse_uuid(&uuid)?;
                let old = table.get(&uuid).cloned();
                let new = change_row(columns, old.as_deref(), change)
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

/// A row after a change; none if that deletes it.
fn change_row(
    columns: &Columns,
    old: Option<&Row>,
    change: Value,
) -> Result<Option<Row>, ValueError> {
    let first = if let Value::Object(change) = change {
        change.into_iter().next()
    } else {
        None
    };
    let Some((kind, value)) = first else {
        return Err(ValueError::new("a change that says nothing"));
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
                if let (Some(column), Some(held)) = (columns.get(name), old.get(name)) {
                    row.insert(name.to_owned(), column.merge(held, difference));
                }
            }
            Ok(Some(row))
        }
        ("modify", None) => Err(ValueError::new("a change of a row that was never sent")),
        ("delete", _) => Ok(None),
        _ => Err(ValueError::new(
            "a change that is none of initial, insert, modify and delete",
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

    fn following(table: &str, columns: &[&str]) -> Follower {
        Follower::new(
            BTreeMap::from([(table.to_owned(), Followed::columns(columns))]),
            Box::new(|_| {}),
        )
    }

    /// One that has got this reply.
    fn follower(is_resumed: bool, updates: Value) -> Follower {
        let mut follower = following("T", &["name", "number", "maybe", "set", "map"]);
        follower.read_schema(&schema()).unwrap();
        follower
            .accept_reply(json!([is_resumed, TXN, updates]))
            .unwrap();
        follower
    }

    fn row(follower: &Follower, uuid: &str) -> Option<Value> {
        follower
            .replica
            .row("T", uuid.parse().unwrap())
            .map(|row| json!(row))
    }

    #[test]
    fn left_out_columns_hold_their_defaults() {
        let f = follower(
            false,
            json!({"T": {A: {"initial": {"set": ["set", [1, 2]]}}}}),
        );
        assert_eq!(
            row(&f, A).unwrap(),
            json!({"name": "", "number": 0, "maybe": ["set", []], "set": ["set", [1, 2]], "map": ["map", []]})
        );
    }

    #[test]
    fn differences_of_each_shape() {
        let first = json!({"T": {A: {"initial": {"name": "x", "maybe": "y", "set": ["set", [1, 2]],
            "map": ["map", [["k", "v"], ["l", "w"]]]}}}});
        let mut f = follower(false, first);
        let mut update = |change: Value| {
            f.accept_update(json!({"T": {A: change}}), TXN).unwrap();
            row(&f, A)
        };
        let change = json!({"modify": {"name": "z", "maybe": ["set", []], "set": ["set", [2, 3]],
            "map": ["map", [["k", "v"], ["l", "changed"], ["new", "n"]]]}});
        assert_eq!(
            update(change).unwrap(),
            json!({"name": "z", "number": 0, "maybe": ["set", []], "set": ["set", [1, 3]],
                   "map": ["map", [["l", "changed"], ["new", "n"]]]})
        );
        // One element taken out of a set comes as a bare atom.
        assert_eq!(
            update(json!({"modify": {"set": 3}}))
                .unwrap()
                .get("set")
                .unwrap(),
            &json!(1)
        );
        assert_eq!(update(json!({"delete": null})), None);
    }

    #[test]
    fn changes_are_told_once_in_order_and_only_while_the_replica_is_current() {
        let (tell, told) = std::sync::mpsc::channel();
        let mut f = follower(true, json!({}));
        f.observer = Box::new(move |news: Option<(&Replica, Vec<Change>)>| {
            let is_there = |change: Change| change.new.is_some();
            tell.send(
                news.map(|(_, changes)| changes.into_iter().map(is_there).collect::<Vec<_>>()),
            )
            .unwrap();
        });
        f.accept_update(json!({"T": {B: {"insert": {}}}}), TXN)
            .unwrap();
        f.lose_sync();
        f.tell();
        assert_eq!(told.try_iter().collect::<Vec<_>>(), [None]);
        // The end of a row comes before its successor.
        f.accept_reply(json!([true, TXN, {"T": {A: {"insert": {}}, B: {"delete": null}}}]))
            .unwrap();
        f.tell();
        f.tell();
        assert_eq!(
            told.try_iter().collect::<Vec<_>>(),
            [Some(vec![true, false, true])]
        );
    }

    #[test]
    fn nonsense_is_an_error_and_no_view() {
        for wrong in [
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
                follower(true, json!({}))
                    .accept_update(wrong.clone(), TXN)
                    .is_err(),
                "{wrong}"
            );
        }
        assert!(
            follower(true, json!({}))
                .accept_reply(json!([true]))
                .is_err()
        );
        let too_early = following("T", &[]).accept_update(json!({}), TXN);
        assert!(too_early.is_err());
    }

    #[test]
    fn a_table_or_column_that_the_schema_lacks_is_named() {
        let fault = |table, columns: &[&str]| {
            following(table, columns)
                .read_schema(&schema())
                .unwrap_err()
                .to_string()
        };
        assert_eq!(fault("X", &[]), "the server's schema has no table `X`");
        assert_eq!(
            fault("T", &["y"]),
            "the server's schema has no column `y` in table `T`"
        );
    }
}
