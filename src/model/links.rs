//! The maps that indexes are made of.

use std::collections::{BTreeMap, BTreeSet};

/// From one thing to several others.
pub type Links<K, V> = BTreeMap<K, BTreeSet<V>>;

/// Adds the link, or removes it if `is_linked` is false.
pub fn set_link<K: Ord, V: Ord>(links: &mut Links<K, V>, from: K, to: V, is_linked: bool) {
    if is_linked {
        links.entry(from).or_default().insert(to);
    } else if let Some(all) = links.get_mut(&from) {
        all.remove(&to);
        if all.is_empty() {
            links.remove(&from);
        }
    }
}

/// Adds the entry, or removes it if `is_there` is false.
pub fn set_entry<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: K, value: V, is_there: bool) {
    if is_there {
        entries.insert(key, value);
    } else {
        entries.remove(&key);
    }
}
