//! The numbers that one host has given to its zones. Pure.

use std::collections::BTreeMap;

/// Maps the names of zones, which are the same on all hosts, to this host's numbers.
///
/// It leaves out zone 0, which has the host's own connections, and numbers with several names. A
/// transfer of such a zone would affect connections that are not part of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zones {
    numbers: BTreeMap<String, u16>,
    names: BTreeMap<u16, String>,
}

impl Zones {
    pub fn number(&self, name: &str) -> Option<u16> {
        self.numbers.get(name).copied()
    }

    pub fn name(&self, number: u16) -> Option<&String> {
        self.names.get(&number)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, u16)> {
        self.numbers.iter().map(|(name, number)| (name, *number))
    }
}

impl<'a> FromIterator<(&'a str, u16)> for Zones {
    fn from_iter<T: IntoIterator<Item = (&'a str, u16)>>(all: T) -> Self {
        let mut by_number: BTreeMap<u16, Vec<&str>> = BTreeMap::new();
        for (name, number) in all {
            by_number.entry(number).or_default().push(name);
        }
        by_number.remove(&0);

        let mut zones = Self::default();
        for (number, names) in by_number {
            if let [name] = names[..] {
                zones.numbers.insert(name.to_owned(), number);
                zones.names.insert(number, name.to_owned());
            }
        }
        zones
    }
}
