//! Map operations shared by the indexes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

/// A multimap. Keys without values are removed.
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

/// Inserts the entry, or removes it if `present` is false.
pub fn set_entry<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: K, value: V, present: bool) {
    if present {
        entries.insert(key, value);
    } else {
        entries.remove(&key);
    }
}

/// Returns the values of a key.
pub fn linked<'a, K, Q, V>(
    links: &'a Links<K, V>,
    from: &Q,
) -> impl ExactSizeIterator<Item = &'a V> + Clone + use<'a, K, Q, V>
where
    K: Ord + Borrow<Q>,
    Q: Ord + ?Sized,
{
    links.get(from).map(BTreeSet::iter).unwrap_or_default()
}
