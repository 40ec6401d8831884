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
    cache.start_list("ns");
    cache.put(object("b", "2", 10));
    cache.finish_list("ns");
    cache.start_list("ns");
    cache.finish_list("ns");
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
    cache.start_list("ns");
    cache.put(object("b", "2", 2));
    cache.finish_list("ns");
    assert_eq!(contents(&cache), [("b".into(), 2)]);
    assert!(cache.is_synced("ns"));
}

fn list(cache: &Cache<ConfigMap>, objects: impl IntoIterator<Item = ConfigMap>) {
    cache.start_list(ALL_NAMESPACES);
    for object in objects {
        cache.put_listed(object);
    }
    cache.finish_list(ALL_NAMESPACES);
}

#[test]
fn list_replaces_later_versions_and_deletions() {
    let cache = Cache::new(|_, _| {});
    cache.put(object("changed", "1", 90));
    cache.put(object("created", "2", 91));
    cache.remove_deleted(&object("deleted", "3", 92));

    list(
        &cache,
        [object("changed", "1", 5), object("deleted", "3", 6)],
    );
    cache.put(object("changed", "1", 7));
    cache.put(object("deleted", "3", 8));

    let mut restored = contents(&cache);
    restored.sort();
    assert_eq!(restored, [("changed".into(), 7), ("deleted".into(), 8)]);
}

#[test]
fn list_keeps_writes_that_overtake_it() {
    let cache = Cache::new(|_, _| {});
    list(&cache, [object("a", "1", 1), object("b", "2", 2)]);

    cache.start_list("ns");
    cache.put(object("a", "1", 3));
    cache.remove_deleted(&object("b", "2", 2));
    cache.put_listed(object("a", "1", 1));
    cache.put_listed(object("b", "2", 2));
    cache.finish_list("ns");
    assert_eq!(contents(&cache), [("a".into(), 3)]);
}

#[test]
fn dropped_response_does_not_protect_a_later_version() {
    let cache = Cache::new(|_, _| {});
    cache.put(object("a", "1", 90));
    cache.start_list("ns");
    cache.put(object("a", "1", 5));
    cache.put_listed(object("a", "1", 5));
    assert_eq!(contents(&cache), [("a".into(), 5)]);
}

#[test]
fn equal_version_counts_only_if_it_differs() {
    let changes = Arc::new(Mutex::new(0));
    let counter = changes.clone();
    let cache = Cache::new(move |_, _| *counter.lock() += 1);
    cache.put(object("a", "1", 7));
    list(&cache, [object("a", "1", 7)]);
    assert_eq!(*changes.lock(), 1);

    let unpruned = ConfigMap {
        immutable: Some(true),
        ..object("a", "1", 7)
    };
    cache.put(unpruned.clone());
    assert_eq!(*cache.all()[0], unpruned);
}

#[test]
fn namespaces_are_independent() {
    let cache = Cache::new(|_, _| {});
    cache.put(object("a", "1", 1));
    cache.start_list("other");
    cache.finish_list("other");
    assert!(!cache.is_synced("ns"));

    cache.forget("other");
    assert!(!cache.is_synced("other"));
    assert_eq!(contents(&cache), [("a".into(), 1)]);
    cache.forget("ns");
    assert!(contents(&cache).is_empty());
}

#[test]
fn one_node_cannot_fill_the_cache() {
    let cache = Cache::new(|_, _| {})
        .with_index(|map: &ConfigMap| vec![IndexKey::Node(map.name_any()[..1].into())]);
    for number in 0..100 {
        cache.put(object(&format!("a{number}"), &number.to_string(), 1));
    }
    cache.put(object("a0", "0", 2));
    cache.put(object("b0", "100", 3));

    let kept = contents(&cache);
    assert_eq!(kept.len(), MAX_OBJECTS_PER_NODE + 1);
    assert!(kept.contains(&("a0".into(), 2)) && kept.contains(&("b0".into(), 3)));
}
