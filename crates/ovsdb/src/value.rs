//! OVSDB values (RFC 7047 section 5.1): atoms, sets, maps and rows.
//!
//! A bare atom and a set of one element are the same value, so both become a [`Datum::Set`].
//! Columns are read with typed accessors such as [`Row::text`] and [`Row::uuids`], which return a
//! [`ValueError`] if the column is missing or has a different type.

use std::fmt;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use thiserror::Error;
pub use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// A value does not have the expected type or format.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[error("{0}")]
pub struct ValueError(String);

impl ValueError {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub(super) fn expected(expected: &str, found: &Value) -> Self {
        Self(format!(
            "expected {expected}, found {}",
            excerpt(&found.to_string())
        ))
    }

    /// Adds the location to the message.
    pub(super) fn within(self, place: impl fmt::Display) -> Self {
        Self(format!("{place}: {}", self.0))
    }
}

/// Truncates untrusted text for use in an error message.
pub(super) fn excerpt(text: &str) -> String {
    const MAX_CHARS: usize = 80;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

pub(super) fn parse_uuid(text: &str) -> Result<Uuid, ValueError> {
    text.parse().map(Hyphenated::into_uuid).map_err(|_| {
        ValueError(format!(
            "`{}` is not a UUID; expected 8-4-4-4-12 hexadecimal digits",
            excerpt(text)
        ))
    })
}

/// A scalar value. The `real` type is not supported, because no column in use has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Atom {
    Integer(i64),
    Boolean(bool),
    String(String),
    Uuid(Uuid),
    /// The `uuid-name` of a row inserted by the same transaction. Servers never send it.
    NamedUuid(String),
}

impl Atom {
    /// Parses an `<atom>`.
    pub fn parse(value: Value) -> Result<Self, ValueError> {
        match value {
            Value::String(text) => Ok(Self::String(text)),
            Value::Bool(flag) => Ok(Self::Boolean(flag)),
            Value::Number(ref number) if let Some(integer) = number.as_i64() => {
                Ok(Self::Integer(integer))
            }
            Value::Array(ref pair)
                if let [Value::String(tag), Value::String(text)] = pair.as_slice()
                    && tag == "uuid" =>
            {
                parse_uuid(text).map(Self::Uuid)
            }
            _ => Err(ValueError::expected(
                "a string, an integer, a boolean or [\"uuid\", …]",
                &value,
            )),
        }
    }

    fn as_text(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    fn as_integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        match self {
            Self::Boolean(flag) => Some(*flag),
            _ => None,
        }
    }

    fn as_uuid(&self) -> Option<Uuid> {
        match self {
            Self::Uuid(uuid) => Some(*uuid),
            _ => None,
        }
    }
}

impl Serialize for Atom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Integer(number) => number.serialize(serializer),
            Self::Boolean(flag) => flag.serialize(serializer),
            Self::String(text) => text.serialize(serializer),
            Self::Uuid(uuid) => ("uuid", format_args!("{uuid}")).serialize(serializer),
            Self::NamedUuid(name) => ("named-uuid", name).serialize(serializer),
        }
    }
}

macro_rules! atom_from {
    ($($value:ty => $kind:ident),*) => {
        $(impl From<$value> for Atom {
            fn from(value: $value) -> Self {
                Self::$kind(value.into())
            }
        })*
    };
}
atom_from!(&str => String, String => String, i64 => Integer, bool => Boolean, Uuid => Uuid);

/// The value of one column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Datum {
    /// Sorted, without duplicates. A scalar is a set of one element.
    Set(Vec<Atom>),
    /// Sorted by key, keys unique.
    Map(Vec<(Atom, Atom)>),
}

impl Datum {
    /// Returns the empty set, which also represents an unset optional value.
    pub fn empty() -> Self {
        Self::Set(Vec::new())
    }

    /// Creates a set, removing duplicates.
    pub fn set(atoms: impl IntoIterator<Item = impl Into<Atom>>) -> Self {
        let mut atoms: Vec<Atom> = atoms.into_iter().map(Into::into).collect();
        atoms.sort();
        atoms.dedup();
        Self::Set(atoms)
    }

    /// Creates a map. If a key is repeated, its first value wins.
    pub fn map(pairs: impl IntoIterator<Item = (impl Into<Atom>, impl Into<Atom>)>) -> Self {
        let mut pairs: Vec<(Atom, Atom)> = pairs
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        pairs.sort_by(|left, right| left.0.cmp(&right.0));
        pairs.dedup_by(|later, earlier| later.0 == earlier.0);
        Self::Map(pairs)
    }

    /// Parses a `<value>`: an atom, a set or a map.
    pub fn parse(mut value: Value) -> Result<Self, ValueError> {
        match value.as_array_mut().map(Vec::as_mut_slice) {
            Some([Value::String(tag), Value::Array(elements)]) if tag == "set" => {
                let atoms: Result<Vec<_>, _> = elements.drain(..).map(Atom::parse).collect();
                Ok(Self::set(atoms?))
            }
            Some([Value::String(tag), Value::Array(elements)]) if tag == "map" => {
                let pairs: Result<Vec<_>, _> = elements.drain(..).map(parse_pair).collect();
                Ok(Self::map(pairs?))
            }
            _ => Ok(Self::Set(vec![Atom::parse(value)?])),
        }
    }

    /// Returns `true` if the set or map has no elements.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Set(atoms) => atoms.is_empty(),
            Self::Map(pairs) => pairs.is_empty(),
        }
    }
}

impl Serialize for Datum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Set(atoms) if let [single] = atoms.as_slice() => single.serialize(serializer),
            Self::Set(atoms) => ("set", atoms).serialize(serializer),
            Self::Map(pairs) => ("map", pairs).serialize(serializer),
        }
    }
}

fn parse_pair(mut pair: Value) -> Result<(Atom, Atom), ValueError> {
    match pair.as_array_mut().map(Vec::as_mut_slice) {
        Some([key, value]) => Ok((Atom::parse(key.take())?, Atom::parse(value.take())?)),
        _ => Err(ValueError::expected("a [key, value] pair", &pair)),
    }
}

impl<A: Into<Atom>> From<A> for Datum {
    fn from(atom: A) -> Self {
        Self::Set(vec![atom.into()])
    }
}

/// Some columns of a row, sorted by name. With few columns, a `Vec` is smaller and faster than a
/// map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row(Vec<(String, Datum)>);

/// Returns an atom's value if it has the expected type.
type Extractor<'a, T> = fn(&'a Atom) -> Option<T>;

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl Row {
    /// Creates a row without columns.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the row with `column` set to `value`.
    #[must_use]
    pub fn with(mut self, column: impl Into<String>, value: impl Into<Datum>) -> Self {
        self.insert(column.into(), value.into());
        self
    }

    /// Sets or replaces a column.
    pub fn insert(&mut self, column: String, value: Datum) {
        let index = self.0.partition_point(|(name, _)| *name < column);
        match self.0.get_mut(index) {
            Some((name, current)) if *name == column => *current = value,
            _ => self.0.insert(index, (column, value)),
        }
    }

    /// Parses a `<row>`.
    pub fn parse(value: Value) -> Result<Self, ValueError> {
        let Value::Object(members) = value else {
            return Err(ValueError::expected("a row as an object", &value));
        };
        let mut row = Self(Vec::with_capacity(members.len()));
        for (column, value) in members {
            let datum = Datum::parse(value)
                .map_err(|error| error.within(format_args!("column `{column}`")))?;
            row.insert(column, datum);
        }
        Ok(row)
    }

    /// Iterates over the columns in order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Datum)> {
        self.0
            .iter()
            .map(|(column, datum)| (column.as_str(), datum))
    }

    /// Returns the untyped value of a column.
    pub fn get(&self, column: &str) -> Option<&Datum> {
        self.0
            .iter()
            .find(|(name, _)| name == column)
            .map(|(_, datum)| datum)
    }

    fn type_error(&self, column: &str, expected: &str) -> ValueError {
        let found = match self.get(column) {
            Some(datum) => excerpt(&json!(datum).to_string()),
            None => "no such column".to_owned(),
        };
        ValueError(format!(
            "column `{column}`: expected {expected}, found {found}"
        ))
    }

    /// Reads a column that holds at most one value.
    fn optional<'a, T>(
        &'a self,
        column: &str,
        kind: &str,
        read: Extractor<'a, T>,
    ) -> Result<Option<T>, ValueError> {
        let found = match self.get(column) {
            Some(Datum::Set(atoms)) if atoms.is_empty() => return Ok(None),
            Some(Datum::Set(atoms)) if atoms.len() == 1 => atoms.first().and_then(read),
            _ => None,
        };
        found
            .map(Some)
            .ok_or_else(|| self.type_error(column, &format!("at most one {kind}")))
    }

    /// Reads a column that holds one value.
    fn required<'a, T>(
        &'a self,
        column: &str,
        kind: &str,
        read: Extractor<'a, T>,
    ) -> Result<T, ValueError> {
        self.optional(column, kind, read)?
            .ok_or_else(|| self.type_error(column, &format!("one {kind}")))
    }

    /// Reads a string column.
    pub fn text(&self, column: &str) -> Result<&str, ValueError> {
        self.required(column, "string", Atom::as_text)
    }

    /// Reads an optional string column.
    pub fn optional_text(&self, column: &str) -> Result<Option<&str>, ValueError> {
        self.optional(column, "string", Atom::as_text)
    }

    /// Reads an integer column.
    pub fn integer(&self, column: &str) -> Result<i64, ValueError> {
        self.required(column, "integer", Atom::as_integer)
    }

    /// Reads an optional integer column.
    pub fn optional_integer(&self, column: &str) -> Result<Option<i64>, ValueError> {
        self.optional(column, "integer", Atom::as_integer)
    }

    /// Reads a boolean column.
    pub fn boolean(&self, column: &str) -> Result<bool, ValueError> {
        self.required(column, "boolean", Atom::as_boolean)
    }

    /// Reads an optional boolean column.
    pub fn optional_boolean(&self, column: &str) -> Result<Option<bool>, ValueError> {
        self.optional(column, "boolean", Atom::as_boolean)
    }

    /// Reads the `_uuid` column.
    pub fn own_uuid(&self) -> Result<Uuid, ValueError> {
        self.required("_uuid", "UUID", Atom::as_uuid)
    }

    /// Reads an optional UUID column.
    pub fn optional_uuid(&self, column: &str) -> Result<Option<Uuid>, ValueError> {
        self.optional(column, "UUID", Atom::as_uuid)
    }

    /// Reads a set of UUIDs.
    pub fn uuids(&self, column: &str) -> Result<Vec<Uuid>, ValueError> {
        let uuids = match self.get(column) {
            Some(Datum::Set(atoms)) => atoms.iter().map(Atom::as_uuid).collect(),
            _ => None,
        };
        uuids.ok_or_else(|| self.type_error(column, "a set of UUIDs"))
    }

    /// Reads a map of strings, sorted by key.
    pub fn text_map(&self, column: &str) -> Result<Vec<(&str, &str)>, ValueError> {
        let pairs = match self.get(column) {
            Some(Datum::Map(pairs)) => pairs
                .iter()
                .map(|(key, value)| key.as_text().zip(value.as_text()))
                .collect(),
            _ => None,
        };
        pairs.ok_or_else(|| self.type_error(column, "a map of strings"))
    }

    /// Looks up `key` in a map of strings.
    pub fn map_entry(&self, column: &str, key: &str) -> Result<Option<&str>, ValueError> {
        Ok(self
            .text_map(column)?
            .into_iter()
            .find(|(name, _)| *name == key)
            .map(|(_, value)| value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const UUID: &str = "5f1f2f3c-0000-4000-8000-0123456789ab";

    #[test]
    fn parses_only_hyphenated_uuids() {
        assert_eq!(parse_uuid(UUID).unwrap().to_string(), UUID);
        for invalid in [
            "",
            "5f1f2f3c",
            "5f1f2f3c-0000-4000-8000-0123456789ag",
            "5f1f2f3c00000-4000-8000-0123456789ab",
        ] {
            let message = parse_uuid(invalid).unwrap_err().to_string();
            assert!(message.contains("8-4-4-4-12"), "{message}");
        }
    }

    #[test]
    fn scalar_equals_singleton_set() {
        let bare = Datum::parse(json!(["uuid", UUID])).unwrap();
        let set = Datum::parse(json!(["set", [["uuid", UUID]]])).unwrap();
        assert_eq!(bare, set);
        assert_eq!(json!(set), json!(["uuid", UUID]));
    }

    #[test]
    fn reads_typed_columns() {
        let options = json!(["map", [["chassis", "b"], ["a", "c"]]]);
        let row = Row::parse(json!({
            "options": options,
            "none": ["set", []],
            "name": "lrp0",
            "priority": 5,
            "up": true,
        }))
        .unwrap();

        assert_eq!(row.map_entry("options", "chassis"), Ok(Some("b")));
        assert_eq!(row.map_entry("options", "x"), Ok(None));
        assert_eq!(row.optional_uuid("none"), Ok(None));
        assert_eq!(row.text("name"), Ok("lrp0"));
        assert_eq!(row.integer("priority"), Ok(5));
        assert_eq!(row.boolean("up"), Ok(true));
    }

    #[test]
    fn type_errors_name_the_column() {
        let row = Row::parse(json!({"name": 7})).unwrap();
        assert_eq!(
            row.text("name").unwrap_err().to_string(),
            "column `name`: expected at most one string, found 7"
        );
        assert_eq!(
            row.integer("other").unwrap_err().to_string(),
            "column `other`: expected at most one integer, found no such column"
        );
        let message = Row::parse(json!({"x": ["set", [["uuid", "nonsense"]]]}))
            .unwrap_err()
            .to_string();
        assert!(
            message.starts_with("column `x`: `nonsense` is not a UUID"),
            "{message}"
        );
    }

    #[test]
    fn rejects_integer_overflow() {
        assert!(Datum::parse(json!(u64::MAX)).is_err());
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            ".{0,40}".prop_map(Value::from),
            prop_oneof![Just("set"), Just("map"), Just("uuid")].prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 48, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Value::Array),
                prop::collection::vec((".{0,8}", inner), 0..4)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn datum_round_trips(value in any_json()) {
            match Datum::parse(value) {
                Ok(datum) => prop_assert_eq!(Datum::parse(json!(datum)).unwrap(), datum),
                Err(error) => prop_assert!(error.to_string().len() < 600),
            }
        }

        #[test]
        fn uuid_round_trips(text in ".{0,60}") {
            if let Ok(uuid) = parse_uuid(&text) {
                prop_assert_eq!(uuid.to_string(), text.to_lowercase());
            }
        }
    }
}
