//! A cache of watched objects that is never older than our own writes.
//!
//! A watch lags. The API server's answer to a read or a write goes into the cache at once, and older events are dropped. An
//! object that was deleted does not come back with an event or an answer from before.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use kube::runtime::reflector::Store;
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::Event;
use kube::{Resource, ResourceExt};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::model::links::{Links, set_link};
use crate::model::names::ObjectKey;

/// A kind that can be kept.
pub trait Kept:
    Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}
impl<K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static> Kept
    for K
{
}

/// Called after each change with what was and what is.
type OnChange<K> = Box<dyn Fn(Option<&K>, Option<&K>) + Send + Sync>;

/// A key of a cache's index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum By {
    /// The name of the Node that an object is about, or runs on.
    Node(String),
    /// The OVNChassis that an object belongs to.
    Owner(ObjectKey),
    /// The system-id. `None` finds the objects that wait for one.
    Id(Option<String>),
    Machine(String),
    Address(String),
}

/// Objects of one kind.
pub struct Cache<K: Kept> {
    store: Store<K>,
    state: Mutex<State<K>>,
    synced: watch::Sender<bool>,
    /// Takes away what nobody reads: most of a Node or a pod.
    trim: fn(&mut K),
    index_by: fn(&K) -> Vec<By>,
    on_change: OnChange<K>,
}

struct State<K: Kept> {
    writer: Writer<K>,
    index: Links<By, ObjectKey>,
    gone: Tombstones,
    /// Keys that a list under way has shown so far, or that we wrote since it began.
    listed: Option<BTreeSet<ObjectKey>>,
    refusal: Option<String>,
}

/// Resource versions are numbers that grow in every API server there is; one that is not counts as new.
fn version<K: Resource>(object: &K) -> u64 {
    object
        .resource_version()
        .and_then(|v| v.parse().ok())
        .unwrap_or(u64::MAX)
}

/// What is gone, by uid, and the version up to which it stays so: an object that only left the watch's selector comes back
/// under the same uid with a newer one.
#[derive(Default)]
struct Tombstones {
    recent: BTreeMap<String, u64>,
    /// Those before them. They are forgotten when `recent` is full again.
    older: BTreeMap<String, u64>,
}

impl Tombstones {
    /// Most entries in each half: more objects than are deleted while an event or an answer is on its way.
    const MOST: usize = 4096;

    fn add(&mut self, uid: Option<&String>, version: u64) {
        let Some(uid) = uid else { return };
        if self.recent.len() >= Self::MOST {
            self.older = std::mem::take(&mut self.recent);
        }
        let known = self.recent.entry(uid.clone()).or_default();
        *known = version.max(*known);
    }

    fn cover<K: Resource>(&self, object: &K) -> bool {
        let Some(uid) = &object.meta().uid else {
            return false;
        };
        [&self.recent, &self.older]
            .iter()
            .any(|gone| gone.get(uid).is_some_and(|last| version(object) <= *last))
    }
}

impl<K: Kept> Cache<K> {
    /// An empty cache; `on_change` runs after each change, outside the lock, and must not block.
    pub fn new(on_change: impl Fn(Option<&K>, Option<&K>) + Send + Sync + 'static) -> Self {
        let mut writer = Writer::default();
        // Readers do not wait for the store: whether the first list is complete is told by `synced`.
        writer.apply_watcher_event(&Event::InitDone);
        let store = writer.as_reader();
        let state = State {
            writer,
            index: Links::new(),
            gone: Tombstones::default(),
            listed: None,
            refusal: None,
        };
        let (synced, on_change) = (watch::Sender::new(false), Box::new(on_change));
        Self {
            store,
            state: Mutex::new(state),
            synced,
            trim: |_| {},
            index_by: |_| Vec::new(),
            on_change,
        }
    }

    /// Keeps only what `trim` leaves of each object.
    pub fn trimmed(self, trim: fn(&mut K)) -> Self {
        Self { trim, ..self }
    }

    /// Lets [`Self::find`] find each object by the keys that `index_by` returns.
    pub fn indexed(self, index_by: fn(&K) -> Vec<By>) -> Self {
        Self { index_by, ..self }
    }

    fn set_index(&self, state: &mut State<K>, object: &K, is_there: bool) {
        for by in (self.index_by)(object) {
            set_link(&mut state.index, by, ObjectKey::of(object), is_there);
        }
    }

    /// The names of the objects that the index finds, sorted.
    pub fn keys(&self, by: &By) -> Vec<ObjectKey> {
        self.state
            .lock()
            .index
            .get(by)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// The objects that the index finds, sorted by name.
    pub fn find(&self, by: &By) -> Vec<Arc<K>> {
        self.state
            .lock()
            .index
            .get(by)
            .into_iter()
            .flatten()
            .filter_map(|key| self.get(key))
            .collect()
    }

    /// What a `kube::runtime::Controller` reads.
    pub fn store(&self) -> Store<K> {
        self.store.clone()
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.store.get(&key.reference())
    }

    /// All objects, in no order.
    pub fn all(&self) -> Vec<Arc<K>> {
        self.store.state()
    }

    /// Why the API server refuses to list or watch this kind. While it does, the cache is out of date.
    pub fn refusal(&self) -> Option<String> {
        self.state.lock().refusal.clone()
    }

    pub fn set_refusal(&self, refusal: Option<String>) {
        self.state.lock().refusal = refusal;
    }

    /// Whether the first list is complete.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Returns once the first list is complete.
    pub async fn synced(&self) {
        // The sender lives as long as self.
        let _ = self.synced.subscribe().wait_for(|done| *done).await;
    }

    /// Takes the answer to our own write, or an event of the watch. Older states are dropped.
    pub fn put(&self, mut object: K) {
        object.meta_mut().managed_fields = None;
        (self.trim)(&mut object);
        let key = ObjectKey::of(&object);
        let mut state = self.state.lock();
        if let Some(listed) = &mut state.listed {
            listed.insert(key.clone());
        }
        let old = self.get(&key);
        if state.gone.cover(&object)
            || old
                .as_ref()
                .is_some_and(|old| version(&**old) >= version(&object))
        {
            return;
        }
        old.iter()
            .for_each(|old| self.set_index(&mut state, old, false));
        self.set_index(&mut state, &object, true);
        state.writer.apply_watcher_event(&Event::Apply(object));
        let new = self.get(&key);
        drop(state);
        (self.on_change)(old.as_deref(), new.as_deref());
    }

    /// The watch says that the object is gone.
    pub fn remove(&self, object: &K) {
        let mut state = self.state.lock();
        state.gone.add(object.meta().uid.as_ref(), version(object));
        // Already there again, and we know the newer one.
        let old = self
            .get(&ObjectKey::of(object))
            .filter(|old| version(&**old) <= version(object));
        self.forget(state, old.into_iter().collect());
    }

    /// We deleted the object: it is gone now, whatever late events say.
    pub fn remove_deleted(&self, object: &K) {
        let mut state = self.state.lock();
        let uid = object.meta().uid.as_ref();
        state.gone.add(uid, u64::MAX);
        let old = self
            .get(&ObjectKey::of(object))
            .filter(|old| old.meta().uid.as_ref() == uid);
        self.forget(state, old.into_iter().collect());
    }

    fn forget(&self, mut state: MutexGuard<'_, State<K>>, gone: Vec<Arc<K>>) {
        for old in &gone {
            self.set_index(&mut state, old, false);
            state
                .writer
                .apply_watcher_event(&Event::Delete((**old).clone()));
        }
        drop(state);
        for old in &gone {
            (self.on_change)(Some(old), None);
        }
    }

    /// A new list begins.
    pub fn list_begins(&self) {
        self.state.lock().listed = Some(BTreeSet::new());
    }

    /// The list is complete: what it did not show is gone.
    pub fn list_ends(&self) {
        let mut state = self.state.lock();
        let listed = state.listed.take().unwrap_or_default();
        let mut gone = self.all();
        gone.retain(|object| !listed.contains(&ObjectKey::of(&**object)));
        gone.iter()
            .for_each(|old| state.gone.add(old.meta().uid.as_ref(), version(&**old)));
        self.forget(state, gone);
        self.synced.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    fn object(name: &str, uid: &str, version: u64) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.namespace = Some("ns".into());
        object.metadata.name = Some(name.into());
        object.metadata.uid = Some(uid.into());
        object.metadata.resource_version = Some(version.to_string());
        object
    }

    fn seen(cache: &Cache<ConfigMap>) -> Vec<(String, u64)> {
        cache
            .all()
            .iter()
            .map(|o| (o.name_any(), version(&**o)))
            .collect()
    }

    #[test]
    fn an_event_older_than_our_own_write_is_dropped() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.put(object("a", "1", 5));
        assert_eq!(seen(&cache), [("a".into(), 7)]);
    }

    #[test]
    fn the_index_follows_changes_and_deletions() {
        let cache =
            Cache::new(|_, _| {}).indexed(|map: &ConfigMap| vec![By::Id(map.resource_version())]);
        let found = || ["7", "8"].map(|version| cache.keys(&By::Id(Some(version.into()))).len());
        [7, 8, 7]
            .into_iter()
            .for_each(|version| cache.put(object("a", "1", version)));
        assert_eq!(found(), [0, 1]);
        cache.remove(&object("a", "1", 9));
        assert_eq!(found(), [0, 0]);
    }

    #[test]
    fn what_we_deleted_does_not_come_back_with_a_late_event() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove_deleted(&object("a", "1", 7));
        cache.put(object("a", "1", 8));
        assert!(seen(&cache).is_empty());
        // Created again: another uid.
        cache.put(object("a", "2", 9));
        cache.remove(&object("a", "1", 8));
        assert_eq!(seen(&cache), [("a".into(), 9)]);
    }

    #[test]
    fn what_others_deleted_does_not_come_back_with_an_answer_from_before() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove(&object("a", "1", 9));
        // Asked for before it was deleted, answered after the watch said so.
        cache.put(object("a", "1", 7));
        assert!(seen(&cache).is_empty());
        cache.list_begins();
        cache.put(object("b", "2", 10));
        cache.list_ends();
        cache.list_begins();
        cache.list_ends();
        cache.put(object("b", "2", 10));
        assert!(seen(&cache).is_empty());
    }

    #[test]
    fn what_only_left_the_selector_comes_back_when_it_changes() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove(&object("a", "1", 8));
        cache.put(object("a", "1", 9));
        assert_eq!(seen(&cache), [("a".into(), 9)]);
        // The event comes after our own write that brought it back.
        cache.remove(&object("a", "1", 8));
        assert_eq!(seen(&cache), [("a".into(), 9)]);
    }

    #[test]
    fn only_so_many_of_those_that_are_gone_are_remembered() {
        let mut gone = Tombstones::default();
        let most = 2 * Tombstones::MOST;
        (0..=most).for_each(|uid| gone.add(Some(&uid.to_string()), 1));
        assert!(gone.recent.len() + gone.older.len() <= most);
        assert!(
            !gone.cover(&object("a", "0", 1)) && gone.cover(&object("a", &most.to_string(), 1))
        );
    }

    #[test]
    fn a_new_list_drops_what_it_does_not_show_but_not_what_we_wrote_meanwhile() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 1));
        cache.list_begins();
        cache.put(object("b", "2", 2));
        cache.list_ends();
        assert_eq!(seen(&cache), [("b".into(), 2)]);
        assert!(cache.is_synced());
    }
}
