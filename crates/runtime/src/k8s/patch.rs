//! JSON merge patches (RFC 7386) that contain only changed fields, so that concurrent writes to
//! other fields are preserved.

use kube::ResourceExt;
use ovn_chassis_api::names::FINALIZER;
use serde::Serialize;
use serde_json::{Map, Value};

/// Returns the finalizers of an object with or without ours. Those of other controllers stay, if
/// the patch that writes the list has the resource version as a precondition.
pub fn finalizers_with(object: &impl ResourceExt, has_ours: bool) -> Vec<&str> {
    let finalizers = object.finalizers().iter().map(String::as_str);
    finalizers
        .filter(|finalizer| *finalizer != FINALIZER)
        .chain(has_ours.then_some(FINALIZER))
        .collect()
}

/// Returns the merge patch that turns `old` into `new`, or `None` if they are equal.
pub fn merge_patch<T: Serialize + PartialEq>(old: &T, new: &T) -> Option<Value> {
    if old == new {
        return None;
    }

    // Serializing our API types cannot fail.
    let old = serde_json::to_value(old).unwrap_or_default();
    let new = serde_json::to_value(new).unwrap_or_default();
    diff(&old, &new)
}

fn diff(old: &Value, new: &Value) -> Option<Value> {
    if old == new {
        return None;
    }
    let (Value::Object(before), Value::Object(after)) = (old, new) else {
        return Some(new.clone());
    };

    let mut patch = Map::new();
    for key in before.keys().filter(|key| !after.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    for (key, value) in after {
        let change = match before.get(key) {
            Some(previous) => diff(previous, value),
            None => Some(value.clone()),
        };
        if let Some(change) = change {
            patch.insert(key.clone(), change);
        }
    }
    Some(Value::Object(patch))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn contains_only_changed_fields() {
        let old = json!({"same": [1], "gone": 1, "deep": {"a": 1, "b": 2}});
        let new = json!({"same": [1], "deep": {"a": 1, "b": 3}, "new": {"c": 1}});
        assert_eq!(
            merge_patch(&old, &new),
            Some(json!({"gone": null, "deep": {"b": 3}, "new": {"c": 1}}))
        );
        assert_eq!(merge_patch(&old, &old), None);
    }
}
