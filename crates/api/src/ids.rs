//! Newtypes that keep node names and system-ids apart.

use derive_more::{Display, From};
use serde::Serialize;

use super::hash::sha256_hex;
use super::lists::truncate_text;

/// The name of a Kubernetes Node: a DNS subdomain of up to 253 characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, From)]
#[from(&str)]
pub struct NodeName(String);

impl NodeName {
    /// Wraps a string without validating it.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of a chassis: `external_ids:system-id` in Open vSwitch and `Chassis.name` in the
/// Southbound database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, From)]
#[from(&str)]
pub struct SystemId(String);

/// A string that is not a valid [`SystemId`]. The variants hold the (truncated) string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseSystemIdError {
    #[error("invalid system-id \"\": must not be empty")]
    Empty,
    #[error("invalid system-id {0:?}: must have at most 253 characters")]
    TooLong(String),
    #[error("invalid system-id {0:?}: must consist of letters, digits, '-', '_' and '.'")]
    InvalidCharacter(String),
}

impl SystemId {
    /// The maximum length in bytes. OVN itself sets no limit.
    pub const MAX_LEN: usize = 253;

    /// Wraps a string without validating it.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses a system-id found on a node.
    ///
    /// # Errors
    ///
    /// OVN accepts any string. This rejects whitespace, quotes, commas, colons and control
    /// characters, because they would corrupt `KEY=value` lines and lists such as
    /// `ovn-cms-options`.
    pub fn parse(text: &str) -> Result<Self, ParseSystemIdError> {
        const MAX_QUOTED_BYTES: usize = 300;

        if text.is_empty() {
            return Err(ParseSystemIdError::Empty);
        }
        if text.len() > Self::MAX_LEN {
            return Err(ParseSystemIdError::TooLong(truncate_text(
                text,
                MAX_QUOTED_BYTES,
            )));
        }
        if !text.chars().all(is_id_character) {
            return Err(ParseSystemIdError::InvalidCharacter(text.to_owned()));
        }
        Ok(Self(text.to_owned()))
    }

    /// Derives a UUID from the UID of a Node, for a node that has no system-id yet.
    ///
    /// The UID is unique across clusters that share an OVN deployment, and a controller that
    /// crashes before recording the result derives the same one again.
    pub fn from_node_uid(uid: &str) -> Self {
        let hex = sha256_hex(&format!("ovn-chassis/system-id/{uid}"), 32);
        let [first, second, third, fourth, fifth] =
            [0..8, 8..12, 13..16, 17..20, 20..32].map(|range| hex.get(range).unwrap_or_default());

        // Set the version (8, custom) and variant of RFC 9562, so that UUID validators accept it.
        Self(format!("{first}-{second}-8{third}-a{fourth}-{fifth}"))
    }
}

fn is_id_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')
}

/// Returns a name for a command that users are asked to run, or `placeholder` if a shell or an option
/// parser would not take it literally. Any node can choose the names in a database.
pub fn as_argument<'a>(name: &'a str, placeholder: &'a str) -> &'a str {
    if is_hostname(name) && !name.starts_with('-') {
        name
    } else {
        placeholder
    }
}

/// Whether `text` is a valid chassis hostname: 1 to 253 letters, digits, `-`, `_` and `.`.
pub fn is_hostname(text: &str) -> bool {
    // OVN accepts either in `requested-chassis`, so the same syntax applies.
    SystemId::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_id_is_stable_uuid() {
        let id = SystemId::from_node_uid("6f1a");
        assert_eq!(id, SystemId::from_node_uid("6f1a"));
        assert_ne!(id, SystemId::from_node_uid("6f1b"));
        assert_eq!(id.as_str().len(), 36);
        assert_eq!(id.as_str().chars().filter(|c| *c == '-').count(), 4);
        assert_eq!(id.as_str().chars().nth(14), Some('8'));
        assert!(SystemId::parse(id.as_str()).is_ok());
    }

    #[test]
    fn error_quotes_invalid_id() {
        for bad in ["", "a b", "a,b", "a:b", "a\"b", "a\nb", &"x".repeat(254)] {
            assert!(
                SystemId::parse(bad)
                    .unwrap_err()
                    .to_string()
                    .contains(&format!("{bad:?}"))
            );
        }
        assert!(SystemId::parse("node-a.example_1").is_ok());
    }

    #[test]
    fn only_plain_names_become_arguments() {
        assert_eq!(as_argument("gw_0.example-1", "ID"), "gw_0.example-1");
        for name in [
            "",
            "a; reboot",
            "$(reboot)",
            "a -- destroy Chassis b",
            "--db",
            "a\n",
        ] {
            assert_eq!(as_argument(name, "ID"), "ID");
        }
    }
}
