//! The difference between two states of an object, as a merge patch (RFC 7386): what others write is left alone.

use serde::Serialize;
use serde_json::{Map, Value};

/// What makes `new` of `old`; None if they are the same.
pub fn difference<T: Serialize + PartialEq>(old: &T, new: &T) -> Option<Value> {
    if old == new {
        return None;
    }
    // Our kinds hold nothing that JSON cannot.
    let [old, new] = [old, new].map(|state| serde_json::to_value(state).unwrap_or_default());
    between(&old, &new)
}

fn between(old: &Value, new: &Value) -> Option<Value> {
    if old == new {
        return None;
    }
    let (Value::Object(before), Value::Object(after)) = (old, new) else {
        return Some(new.clone());
    };
    let gone = before
        .keys()
        .filter(|key| !after.contains_key(*key))
        .map(|key| (key.clone(), Value::Null));
    let changed = after.iter().filter_map(|(key, value)| {
        let change = before
            .get(key)
            .map_or_else(|| Some(value.clone()), |before| between(before, value));
        Some((key.clone(), change?))
    });
    Some(Value::Object(gone.chain(changed).collect::<Map<_, _>>()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_differs_is_written() {
        let old = json!({"same": [1], "gone": 1, "deep": {"a": 1, "b": 2}});
        let new = json!({"same": [1], "deep": {"a": 1, "b": 3}, "new": {"c": 1}});
        assert_eq!(
            difference(&old, &new),
            Some(json!({"gone": null, "deep": {"b": 3}, "new": {"c": 1}}))
        );
        assert_eq!(difference(&old, &old), None);
    }
}
