//! A cache of watched objects with read-your-writes consistency.
//!
//! Watches lag behind the API server, so responses to reads and writes are stored immediately and
//! older watch events are dropped. A stale event or response never resurrects a deleted object.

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

/// A statically typed resource that can be stored in a [`Cache`].
pub trait CachedResource:
    Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}
impl<K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static>
    CachedResource for K
{
}

/// A callback that receives the old and the new version of a changed object.
type OnChange<K> = Box<dyn Fn(Option<&K>, Option<&K>) + Send + Sync>;

/// A key in a cache's secondary index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexKey {
    /// The name of the Node that the object describes or runs on.
    Node(String),
    /// The OVNChassis that owns the object.
    Owner(ObjectKey),
    /// The system-id. `None` matches objects that have not been assigned one.
    SystemId(Option<String>),
    /// A Node's system UUID.
    Machine(String),
    /// A Node's internal IP address.
    Address(String),
}

/// An indexed store of the objects of one kind.
pub struct Cache<K: CachedResource> {
    store: Store<K>,
    state: Mutex<State<K>>,
    synced: watch::Sender<bool>,
    /// Drops unused fields to save memory.
    trim: fn(&mut K),
    index_by: fn(&K) -> Vec<IndexKey>,
    on_change: OnChange<K>,
}

struct State<K: CachedResource> {
    writer: Writer<K>,
    index: Links<IndexKey, ObjectKey>,
    tombstones: Tombstones,
    /// During a relist, the keys that were listed or written since it started.
    listed: Option<BTreeSet<ObjectKey>>,
    access_error: Option<String>,
}

/// Parses the resource version. API servers use increasing integers; anything else is treated as
/// the newest version.
fn version<K: Resource>(object: &K) -> u64 {
    object
        .resource_version()
        .and_then(|v| v.parse().ok())
        .unwrap_or(u64::MAX)
}

/// The UIDs of removed objects, each with the last resource version that is known to be stale.
///
/// An object that merely stopped matching the watch's selector can return with the same UID and a
/// newer version.
#[derive(Default)]
struct Tombstones {
    recent: BTreeMap<String, u64>,
    /// The previous generation, which is dropped when `recent` fills up again.
    older: BTreeMap<String, u64>,
}

impl Tombstones {
    /// Entries per generation. This exceeds the number of deletions that can happen while an event
    /// or a response is in flight.
    const MAX_ENTRIES: usize = 4096;

    fn add(&mut self, uid: Option<&String>, version: u64) {
        let Some(uid) = uid else { return };
        if self.recent.len() >= Self::MAX_ENTRIES {
            self.older = std::mem::take(&mut self.recent);
        }
        let known = self.recent.entry(uid.clone()).or_default();
        *known = version.max(*known);
    }

    fn covers<K: Resource>(&self, object: &K) -> bool {
        let Some(uid) = &object.meta().uid else {
            return false;
        };
        [&self.recent, &self.older]
            .iter()
            .filter_map(|generation| generation.get(uid))
            .any(|last| version(object) <= *last)
    }
}

impl<K: CachedResource> Cache<K> {
    /// Creates an empty cache. `on_change` runs after each change, outside the lock, and must not
    /// block.
    pub fn new(on_change: impl Fn(Option<&K>, Option<&K>) + Send + Sync + 'static) -> Self {
        let mut writer = Writer::default();
        // Mark the store as ready, so that readers never block. `synced` tracks the initial list.
        writer.apply_watcher_event(&Event::InitDone);
        let store = writer.as_reader();
        let state = State {
            writer,
            index: Links::new(),
            tombstones: Tombstones::default(),
            listed: None,
            access_error: None,
        };

        Self {
            store,
            state: Mutex::new(state),
            synced: watch::Sender::new(false),
            trim: |_| {},
            index_by: |_| Vec::new(),
            on_change: Box::new(on_change),
        }
    }

    /// Applies `trim` to each object before it is stored.
    pub fn with_trim(self, trim: fn(&mut K)) -> Self {
        Self { trim, ..self }
    }

    /// Indexes each object under the keys that `index_by` returns. See [`Self::find`].
    pub fn with_index(self, index_by: fn(&K) -> Vec<IndexKey>) -> Self {
        Self { index_by, ..self }
    }

    fn set_index(&self, state: &mut State<K>, object: &K, is_present: bool) {
        for by in (self.index_by)(object) {
            set_link(
                &mut state.index,
                by,
                ObjectKey::from_object(object),
                is_present,
            );
        }
    }

    /// Returns the sorted keys of the objects under an index key.
    pub fn keys(&self, by: &IndexKey) -> Vec<ObjectKey> {
        let state = self.state.lock();
        state.index.get(by).into_iter().flatten().cloned().collect()
    }

    /// Returns the objects under an index key, sorted by namespace and name.
    pub fn find(&self, by: &IndexKey) -> Vec<Arc<K>> {
        let state = self.state.lock();
        let keys = state.index.get(by).into_iter().flatten();
        keys.filter_map(|key| self.get(key)).collect()
    }

    /// Returns the underlying store, for a `kube::runtime::Controller`.
    pub fn store(&self) -> Store<K> {
        self.store.clone()
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.store.get(&key.reference())
    }

    /// Returns all objects in arbitrary order.
    pub fn all(&self) -> Vec<Arc<K>> {
        self.store.state()
    }

    /// Returns the error if the API server denies listing or watching this kind. The cache is stale
    /// for as long as it does.
    pub fn access_error(&self) -> Option<String> {
        self.state.lock().access_error.clone()
    }

    pub fn set_access_error(&self, error: Option<String>) {
        self.state.lock().access_error = error;
    }

    /// Whether the initial list is complete.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits until the initial list is complete.
    pub async fn wait_for_sync(&self) {
        // The sender lives as long as self.
        let _ = self.synced.subscribe().wait_for(|done| *done).await;
    }

    /// Stores an object from an API response or a watch event, unless it is stale.
    pub fn put(&self, mut object: K) {
        object.meta_mut().managed_fields = None;
        (self.trim)(&mut object);
        let key = ObjectKey::from_object(&object);

        let mut state = self.state.lock();
        if let Some(listed) = &mut state.listed {
            listed.insert(key.clone());
        }
        let old = self.get(&key);
        let is_stale = old
            .as_deref()
            .is_some_and(|old| version(old) >= version(&object));
        if is_stale || state.tombstones.covers(&object) {
            return;
        }

        if let Some(old) = &old {
            self.set_index(&mut state, old, false);
        }
        self.set_index(&mut state, &object, true);
        state.writer.apply_watcher_event(&Event::Apply(object));
        let new = self.get(&key);
        drop(state);
        (self.on_change)(old.as_deref(), new.as_deref());
    }

    /// Handles a `DELETED` watch event.
    pub fn remove(&self, object: &K) {
        let mut state = self.state.lock();
        state
            .tombstones
            .add(object.meta().uid.as_ref(), version(object));
        // Keep the cached object if it has been recreated since.
        let old = self
            .get(&ObjectKey::from_object(object))
            .filter(|old| version(&**old) <= version(object));
        self.evict(state, old.into_iter().collect());
    }

    /// Removes an object that is known to be deleted, and ignores all later events for its UID.
    pub fn remove_deleted(&self, object: &K) {
        let mut state = self.state.lock();
        let uid = object.meta().uid.as_ref();
        state.tombstones.add(uid, u64::MAX);
        let old = self
            .get(&ObjectKey::from_object(object))
            .filter(|old| old.meta().uid.as_ref() == uid);
        self.evict(state, old.into_iter().collect());
    }

    fn evict(&self, mut state: MutexGuard<'_, State<K>>, removed: Vec<Arc<K>>) {
        for old in &removed {
            self.set_index(&mut state, old, false);
            state
                .writer
                .apply_watcher_event(&Event::Delete((**old).clone()));
        }
        drop(state);
        for old in &removed {
            (self.on_change)(Some(old), None);
        }
    }

    /// Marks the start of a (re)list.
    pub fn start_list(&self) {
        self.state.lock().listed = Some(BTreeSet::new());
    }

    /// Marks the end of a (re)list and removes the objects that it did not include.
    pub fn finish_list(&self) {
        let mut state = self.state.lock();
        let listed = state.listed.take().unwrap_or_default();
        let mut removed = self.all();
        removed.retain(|object| !listed.contains(&ObjectKey::from_object(&**object)));
        for old in &removed {
            state
                .tombstones
                .add(old.meta().uid.as_ref(), version(&**old));
        }
        self.evict(state, removed);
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

    fn contents(cache: &Cache<ConfigMap>) -> Vec<(String, u64)> {
        cache
            .all()
            .iter()
            .map(|o| (o.name_any(), version(&**o)))
            .collect()
    }

    #[test]
    fn drops_stale_events() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.put(object("a", "1", 5));
        assert_eq!(contents(&cache), [("a".into(), 7)]);
    }

    #[test]
    fn index_tracks_changes() {
        fn count(cache: &Cache<ConfigMap>, version: &str) -> usize {
            cache.keys(&IndexKey::SystemId(Some(version.into()))).len()
        }
        let cache = Cache::new(|_, _| {})
            .with_index(|map: &ConfigMap| vec![IndexKey::SystemId(map.resource_version())]);

        for version in [7, 8, 7] {
            cache.put(object("a", "1", version));
        }
        assert_eq!(count(&cache, "7"), 0);
        assert_eq!(count(&cache, "8"), 1);

        cache.remove(&object("a", "1", 9));
        assert_eq!(count(&cache, "7"), 0);
        assert_eq!(count(&cache, "8"), 0);
    }

    #[test]
    fn ignores_events_after_delete() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove_deleted(&object("a", "1", 7));
        cache.put(object("a", "1", 8));
        assert!(contents(&cache).is_empty());

        // The object is recreated with a new UID.
        cache.put(object("a", "2", 9));
        cache.remove(&object("a", "1", 8));
        assert_eq!(contents(&cache), [("a".into(), 9)]);
    }

    #[test]
    fn ignores_responses_after_delete() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove(&object("a", "1", 9));
        // The response to an earlier request arrives after the DELETED event.
        cache.put(object("a", "1", 7));
        assert!(contents(&cache).is_empty());
        cache.start_list();
        cache.put(object("b", "2", 10));
        cache.finish_list();
        cache.start_list();
        cache.finish_list();
        cache.put(object("b", "2", 10));
        assert!(contents(&cache).is_empty());
    }

    #[test]
    fn object_can_reenter_selector() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 7));
        cache.remove(&object("a", "1", 8));
        cache.put(object("a", "1", 9));
        assert_eq!(contents(&cache), [("a".into(), 9)]);

        // The DELETED event arrives after the write that made the object match again.
        cache.remove(&object("a", "1", 8));
        assert_eq!(contents(&cache), [("a".into(), 9)]);
    }

    #[test]
    fn tombstones_are_bounded() {
        let mut tombstones = Tombstones::default();
        let capacity = 2 * Tombstones::MAX_ENTRIES;
        for uid in 0..=capacity {
            tombstones.add(Some(&uid.to_string()), 1);
        }

        assert!(tombstones.recent.len() + tombstones.older.len() <= capacity);
        assert!(!tombstones.covers(&object("a", "0", 1)));
        assert!(tombstones.covers(&object("a", &capacity.to_string(), 1)));
    }

    #[test]
    fn relist_drops_unseen_objects() {
        let cache = Cache::new(|_, _| {});
        cache.put(object("a", "1", 1));
        cache.start_list();
        cache.put(object("b", "2", 2));
        cache.finish_list();
        assert_eq!(contents(&cache), [("b".into(), 2)]);
        assert!(cache.is_synced());
    }
}
