//! What the controller tells an agent about `enable-chassis-as-gw`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The entry of `ovn-cms-options` that marks a chassis as a candidate for gateway ports.
pub const GATEWAY_OPTION: &str = "enable-chassis-as-gw";

/// The fields of a node's spec that say whether it has the gateway flag.
#[skip_serializing_none]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayFlag {
    /// Whether to set `enable-chassis-as-gw`. If this is unset, the node keeps what it has.
    #[serde(rename = "gatewayFlag")]
    value: Option<bool>,
    /// The same value in an object of format 1.
    #[serde(rename = "gateway")]
    #[schemars(skip)]
    format_1: Option<bool>,
}

impl GatewayFlag {
    /// Whether the node must have the flag. `None` if the spec does not say.
    pub fn get(self) -> Option<bool> {
        self.value.or(self.format_1)
    }

    /// Whether the spec says that the node must have the flag.
    pub fn is_set(self) -> bool {
        self.get() == Some(true)
    }

    /// Whether the spec says that the node must not have the flag.
    pub fn is_cleared(self) -> bool {
        self.get() == Some(false)
    }

    /// Changes the value under each name that the object has, so that they never disagree.
    pub fn set(&mut self, value: bool) {
        self.value = Some(value);
        self.format_1 = self.format_1.and(self.value);
    }

    /// Returns the value under its oldest name alone, so that a migration changes no hash.
    pub(super) fn as_first_stored(self) -> Self {
        Self {
            value: self.value.filter(|_| self.format_1.is_none()),
            ..self
        }
    }
}

impl From<bool> for GatewayFlag {
    fn from(value: bool) -> Self {
        Self {
            value: Some(value),
            format_1: None,
        }
    }
}
