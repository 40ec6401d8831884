//! OVSDB values as RFC 7047 section 5.1 writes them: atoms, sets, maps, rows.
//!
//! A bare atom and a set of one element are the same value, so both become a [`Datum::Set`]. A caller reads a column by
//! its type, for example with [`Row::text`] or [`Row::uuids`].

use std::fmt;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use thiserror::Error;
pub use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// What was expected where, and what was found instead.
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

/// Shortens foreign text to one line for a message.
pub(super) fn excerpt(text: &str) -> String {
    const LIMIT: usize = 80;
    match text.char_indices().nth(LIMIT) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

pub(super) fn parse_uuid(text: &str) -> Result<Uuid, ValueError> {
    let wrong = |_| {
        ValueError(format!(
            "`{}` is not a UUID; expected 8-4-4-4-12 hexadecimal digits",
            excerpt(text)
        ))
    };
    text.parse().map(Hyphenated::into_uuid).map_err(wrong)
}

/// One element. There are no real numbers: no column that we read holds one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Atom {
    Integer(i64),
    Boolean(bool),
    String(String),
    Uuid(Uuid),
    /// The name that an `insert` of the same transaction gave its row. Servers never send it.
    NamedUuid(String),
}

impl Atom {
    pub fn parse(value: Value) -> Result<Self, ValueError> {
        if let Value::String(text) = value {
            return Ok(Self::String(text));
        }
        match (
            value.as_i64(),
            value.as_bool(),
            value.as_array().map(Vec::as_slice),
        ) {
            (Some(number), ..) => Ok(Self::Integer(number)),
            (_, Some(flag), _) => Ok(Self::Boolean(flag)),
            (.., Some([Value::String(tag), Value::String(text)])) if tag == "uuid" => {
                parse_uuid(text).map(Self::Uuid)
            }
            _ => Err(ValueError::expected(
                "a string, an integer, a boolean or [\"uuid\", …]",
                &value,
            )),
        }
    }

    fn as_text(&self) -> Option<&str> {
        if let Self::String(text) = self {
            Some(text)
        } else {
            None
        }
    }

    fn as_integer(&self) -> Option<i64> {
        if let Self::Integer(number) = self {
            Some(*number)
        } else {
            None
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        if let Self::Boolean(flag) = self {
            Some(*flag)
        } else {
            None
        }
    }

    fn as_uuid(&self) -> Option<Uuid> {
        if let Self::Uuid(uuid) = self {
            Some(*uuid)
        } else {
            None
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
    pub fn empty() -> Self {
        Self::Set(Vec::new())
    }

    pub fn set(atoms: impl IntoIterator<Item = impl Into<Atom>>) -> Self {
        let mut atoms: Vec<Atom> = atoms.into_iter().map(Into::into).collect();
        atoms.sort();
        atoms.dedup();
        Self::Set(atoms)
    }

    /// If a key repeats, its first value counts.
    pub fn map(pairs: impl IntoIterator<Item = (impl Into<Atom>, impl Into<Atom>)>) -> Self {
        let mut pairs: Vec<(Atom, Atom)> = pairs
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        pairs.sort_by(|one, other| one.0.cmp(&other.0));
        pairs.dedup_by(|later, earlier| later.0 == earlier.0);
        Self::Map(pairs)
    }

    pub fn parse(mut value: Value) -> Result<Self, ValueError> {
        match value.as_array_mut().map(Vec::as_mut_slice) {
            Some([Value::String(tag), Value::Array(elements)]) if tag == "set" => Ok(Self::set(
                elements
                    .drain(..)
                    .map(Atom::parse)
                    .collect::<Result<Vec<_>, _>>()?,
            )),
            Some([Value::String(tag), Value::Array(elements)]) if tag == "map" => Ok(Self::map(
                elements
                    .drain(..)
                    .map(parse_pair)
                    .collect::<Result<Vec<_>, _>>()?,
            )),
            _ => Ok(Self::Set(vec![Atom::parse(value)?])),
        }
    }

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

/// Some columns of one row, sorted by name. We request few columns, so a list is smaller and faster than a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row(Vec<(String, Datum)>);

/// Returns an atom's value if it has the expected type.
type Read<'a, T> = fn(&'a Atom) -> Option<T>;

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl Row {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn with(mut self, column: impl Into<String>, value: impl Into<Datum>) -> Self {
        self.insert(column.into(), value.into());
        self
    }

    /// Sets or replaces a column.
    pub fn insert(&mut self, column: String, value: Datum) {
        let at = self.0.partition_point(|(name, _)| *name < column);
        match self.0.get_mut(at) {
            Some((name, held)) if *name == column => *held = value,
            _ => self.0.insert(at, (column, value)),
        }
    }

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

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Datum)> {
        self.0
            .iter()
            .map(|(column, datum)| (column.as_str(), datum))
    }

    pub fn get(&self, column: &str) -> Option<&Datum> {
        self.0
            .iter()
            .find(|(name, _)| name == column)
            .map(|(_, datum)| datum)
    }

    fn wrong(&self, column: &str, expected: &str) -> ValueError {
        let found = self.get(column).map_or_else(
            || "no such column".to_owned(),
            |datum| excerpt(&json!(datum).to_string()),
        );
        ValueError(format!(
            "column `{column}`: expected {expected}, found {found}"
        ))
    }

    /// Reads a column that holds at most one value.
    fn optional<'a, T>(
        &'a self,
        column: &str,
        kind: &str,
        read: Read<'a, T>,
    ) -> Result<Option<T>, ValueError> {
        let found = match self.get(column) {
            Some(Datum::Set(atoms)) if atoms.is_empty() => return Ok(None),
            Some(Datum::Set(atoms)) if atoms.len() == 1 => atoms.first().and_then(read),
            _ => None,
        };
        found
            .map(Some)
            .ok_or_else(|| self.wrong(column, &format!("at most one {kind}")))
    }

    /// Reads a column that holds one value.
    fn one<'a, T>(&'a self, column: &str, kind: &str, read: Read<'a, T>) -> Result<T, ValueError> {
        self.optional(column, kind, read)?
            .ok_or_else(|| self.wrong(column, &format!("one {kind}")))
    }

    pub fn text(&self, column: &str) -> Result<&str, ValueError> {
        self.one(column, "string", Atom::as_text)
    }

    pub fn optional_text(&self, column: &str) -> Result<Option<&str>, ValueError> {
        self.optional(column, "string", Atom::as_text)
    }

    pub fn integer(&self, column: &str) -> Result<i64, ValueError> {
        self.one(column, "integer", Atom::as_integer)
    }

    pub fn optional_integer(&self, column: &str) -> Result<Option<i64>, ValueError> {
        self.optional(column, "integer", Atom::as_integer)
    }

    pub fn boolean(&self, column: &str) -> Result<bool, ValueError> {
        self.one(column, "boolean", Atom::as_boolean)
    }

    /// The row's own `_uuid`.
    pub fn own_uuid(&self) -> Result<Uuid, ValueError> {
        self.one("_uuid", "UUID", Atom::as_uuid)
    }

    pub fn optional_uuid(&self, column: &str) -> Result<Option<Uuid>, ValueError> {
        self.optional(column, "UUID", Atom::as_uuid)
    }

    pub fn uuids(&self, column: &str) -> Result<Vec<Uuid>, ValueError> {
        let uuids = match self.get(column) {
            Some(Datum::Set(atoms)) => atoms.iter().map(Atom::as_uuid).collect(),
            _ => None,
        };
        uuids.ok_or_else(|| self.wrong(column, "a set of UUIDs"))
    }

    /// The pairs of a map of strings.
    pub fn text_map(&self, column: &str) -> Result<Vec<(&str, &str)>, ValueError> {
        let pairs = match self.get(column) {
            Some(Datum::Map(pairs)) => pairs
                .iter()
                .map(|(key, value)| key.as_text().zip(value.as_text()))
                .collect(),
            _ => None,
        };
        pairs.ok_or_else(|| self.wrong(column, "a map of strings"))
    }

    /// The value of one key in a map of strings.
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

    const ONE: &str = "5f1f2f3c-0000-4000-8000-0123456789ab";

    #[test]
    fn uuid_reads_back_as_written() {
        assert_eq!(parse_uuid(ONE).unwrap().to_string(), ONE);
        for wrong in [
            "",
            "5f1f2f3c",
            "5f1f2f3c-0000-4000-8000-0123456789ag",
            "5f1f2f3c00000-4000-8000-0123456789ab",
        ] {
            let message = parse_uuid(wrong).unwrap_err().to_string();
            assert!(message.contains("8-4-4-4-12"), "{message}");
        }
    }

    #[test]
    fn a_scalar_and_a_set_of_one_are_the_same_value() {
        let bare = Datum::parse(json!(["uuid", ONE])).unwrap();
        let set = Datum::parse(json!(["set", [["uuid", ONE]]])).unwrap();
        assert_eq!(bare, set);
        assert_eq!(json!(set), json!(["uuid", ONE]));
    }

    #[test]
    fn columns_of_each_kind() {
        let options = json!(["map", [["chassis", "b"], ["a", "c"]]]);
        let columns = json!({"options": options, "none": ["set", []], "name": "lrp0", "priority": 5, "up": true});
        let row = Row::parse(columns).unwrap();
        assert_eq!(
            (
                row.map_entry("options", "chassis"),
                row.map_entry("options", "x")
            ),
            (Ok(Some("b")), Ok(None))
        );
        assert_eq!(
            (row.optional_uuid("none"), row.text("name")),
            (Ok(None), Ok("lrp0"))
        );
        assert_eq!(
            (row.integer("priority"), row.boolean("up")),
            (Ok(5), Ok(true))
        );
    }

    #[test]
    fn a_wrong_column_names_itself_what_was_found_and_what_is_expected() {
        let row = Row::parse(json!({"name": 7})).unwrap();
        assert_eq!(
            row.text("name").unwrap_err().to_string(),
            "column `name`: expected at most one string, found 7"
        );
        assert_eq!(
            row.integer("other").unwrap_err().to_string(),
            "column `other`: expected at most one integer, found no such column"
        );
        let wrong = Row::parse(json!({"x": ["set", [["uuid", "nonsense"]]]}))
            .unwrap_err()
            .to_string();
        assert!(
            wrong.starts_with("column `x`: `nonsense` is not a UUID"),
            "{wrong}"
        );
    }

    #[test]
    fn an_integer_beyond_64_bits_is_refused() {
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
        fn any_json_is_a_value_or_a_message(value in any_json()) {
            match Datum::parse(value) {
                Ok(datum) => prop_assert_eq!(Datum::parse(json!(datum)).unwrap(), datum),
                Err(error) => prop_assert!(error.to_string().len() < 600),
            }
        }

        #[test]
        fn any_text_is_a_uuid_or_a_message(text in ".{0,60}") {
            if let Ok(uuid) = parse_uuid(&text) {
                prop_assert_eq!(uuid.to_string(), text.to_lowercase());
            }
        }
    }
}
