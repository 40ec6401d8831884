//! Serde predicates that several API types share.

/// `skip_serializing_if` for booleans. False is omitted, so that a JSONPath query prints nothing.
pub fn is_false(value: &bool) -> bool {
    !*value
}
