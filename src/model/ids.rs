//! One type per kind of id, so that a node's name never stands where a system-id belongs.

use std::ops::Range;

use derive_more::{Display, From};
use serde::Serialize;

use super::hash::sha256_hex;
use super::lists::cut;

/// The name of a Kubernetes Node: a DNS subdomain of up to 253 characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, From)]
#[from(&str)]
pub struct NodeName(String);

impl NodeName {
    /// Wraps a text that is known to be valid.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What OVN calls a chassis' `system-id` and the Southbound database `Chassis.name`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, From)]
#[from(&str)]
pub struct SystemId(String);

impl SystemId {
    /// Longest id that is accepted; OVN sets no limit, an OpenFlow or ConfigMap line should have one.
    pub const MAX_LEN: usize = 253;

    /// Wraps a text that is known to be valid.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses an id that a node brought along, or says why it cannot be one.
    ///
    /// OVN takes any string; whitespace, quotes, commas, colons and controls are refused because they
    /// cannot stand in `KEY=value` lines or in `ovn-cms-options` style lists without changing their meaning.
    pub fn parse(text: &str) -> Result<Self, String> {
        let refuse = |expected| {
            Err(format!(
                "system-id {:?} is not usable: {expected}",
                cut(text, 300)
            ))
        };
        if text.is_empty() {
            return refuse("it must not be empty");
        }
        if text.len() > Self::MAX_LEN {
            return refuse("it must have at most 253 characters");
        }
        if !text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        {
            return refuse("it must consist of letters, digits, '-', '_' and '.'");
        }
        Ok(Self(text.to_owned()))
    }

    /// The id of a node that has none yet: a UUID made from the Node object's uid.
    ///
    /// The uid is unique across clusters that share one OVN, and a controller that crashes before it records
    /// the id arrives at the same one again.
    pub fn from_node_uid(uid: &str) -> Self {
        let hex = sha256_hex(&format!("ovn-chassis/system-id/{uid}"), 32);
        let part = |range: Range<usize>| hex.get(range).unwrap_or_default();
        // Version 8 (RFC 9562: custom) and the RFC's variant, so that tools that check a UUID accept it.
        Self(format!(
            "{}-{}-8{}-a{}-{}",
            part(0..8),
            part(8..12),
            part(13..16),
            part(17..20),
            part(20..32)
        ))
    }
}

/// Whether the text can be the hostname of a chassis: 1 to 253 letters, digits, `-`, `_` and `.`.
pub fn is_hostname(text: &str) -> bool {
    // OVN accepts either in `requested-chassis`, so the same syntax applies.
    SystemId::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_system_id_is_a_stable_uuid() {
        let id = SystemId::from_node_uid("6f1a");
        assert_eq!(id, SystemId::from_node_uid("6f1a"));
        assert_ne!(id, SystemId::from_node_uid("6f1b"));
        assert_eq!(id.as_str().len(), 36);
        assert_eq!(id.as_str().chars().filter(|c| *c == '-').count(), 4);
        assert_eq!(id.as_str().chars().nth(14), Some('8'));
        assert!(SystemId::parse(id.as_str()).is_ok());
    }

    #[test]
    fn ids_that_break_a_line_or_a_list_are_refused_with_what_was_found() {
        for bad in ["", "a b", "a,b", "a:b", "a\"b", "a\nb", &"x".repeat(254)] {
            assert!(
                SystemId::parse(bad)
                    .unwrap_err()
                    .contains(&format!("{bad:?}"))
            );
        }
        assert!(SystemId::parse("node-a.example_1").is_ok());
    }
}
