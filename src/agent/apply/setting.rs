//! Settings that the agent can manage: keys of `external_ids` and `other_config` in the
//! `Open_vSwitch` row, and tokens of `ovn-cms-options`. Other keys and tokens are preserved byte
//! for byte. Sidecar mode manages only [`Setting::Gateway`]. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::GATEWAY_OPTION;
use serde::{Deserialize, Serialize};

use crate::agent::observe::database::LocalDatabase;

/// The only key that is shared with other clients, token by token.
pub const CMS_OPTIONS: &str = "ovn-cms-options";
/// Prefix of the colon-separated list of availability zones.
const ZONES_PREFIX: &str = "availability-zones=";

/// The desired value of each managed setting. `None` means that it must be absent.
pub type DesiredSettings = BTreeMap<Setting, Option<String>>;

/// A key or token that the agent can manage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "camelCase")]
pub enum Setting {
    /// A key of `external_ids`.
    #[strum(to_string = "external_ids:{0}")]
    ExternalId(String),
    /// A key of `other_config`.
    #[strum(to_string = "other_config:{0}")]
    OtherConfig(String),
    /// The token `availability-zones=` of `ovn-cms-options`.
    #[strum(to_string = "availability-zones in ovn-cms-options")]
    AvailabilityZones,
    /// The token `enable-chassis-as-gw` of `ovn-cms-options`. Its value is empty.
    #[strum(to_string = "enable-chassis-as-gw in ovn-cms-options")]
    Gateway,
    /// Any other token of `ovn-cms-options`, by name. Its value is the whole token.
    #[strum(to_string = "{0} in ovn-cms-options")]
    CmsOption(String),
}

impl Setting {
    /// Returns the current value in the database.
    pub fn find(&self, database: &LocalDatabase) -> Option<String> {
        match self {
            Self::ExternalId(key) => database.external_ids.get(key).cloned(),
            Self::OtherConfig(key) => database.other_config.get(key).cloned(),
            token => token.find_token(database.external_ids.get(CMS_OPTIONS)?),
        }
    }

    /// Returns the value of this token in a comma-separated list of options.
    pub fn find_token(&self, options: &str) -> Option<String> {
        options.split(',').find_map(|token| self.parse_token(token))
    }

    fn parse_token(&self, token: &str) -> Option<String> {
        match self {
            Self::AvailabilityZones => token
                .trim()
                .strip_prefix(ZONES_PREFIX)
                .map(|zones| join_zones(zones.split(':'))),
            Self::Gateway => (token.trim() == GATEWAY_OPTION).then(String::new),
            Self::CmsOption(name) => (option_name(token) == name).then(|| token.trim().to_owned()),
            _ => None,
        }
    }

    /// Returns `options` with this token set to `value`, or removed if `value` is `None`.
    ///
    /// Preserves the order and spelling of other tokens. Returns `None` if no token is left, not
    /// even an empty one.
    pub fn replace_token(&self, options: Option<&str>, value: Option<&str>) -> Option<String> {
        let current = options.and_then(|options| self.find_token(options));
        if current.as_deref() == value {
            return options.map(str::to_owned);
        }

        let others: Vec<&str> = options
            .into_iter()
            .flat_map(|options| options.split(','))
            .filter(|token| self.parse_token(token).is_none())
            .collect();
        let Some(value) = value else {
            return (!others.is_empty()).then(|| others.join(","));
        };

        let others = others.join(",");
        let prefix = match self {
            Self::Gateway => GATEWAY_OPTION,
            Self::AvailabilityZones => ZONES_PREFIX,
            _ => "",
        };
        let separator = if others.is_empty() || others.ends_with(',') {
            ""
        } else {
            ","
        };
        Some(format!("{others}{separator}{prefix}{value}"))
    }
}

/// The name of a token `NAME` or `NAME=VALUE`.
pub fn option_name(token: &str) -> &str {
    token.split_once('=').map_or(token, |(name, _)| name).trim()
}

/// Joins the zones in sorted order, so that equal sets compare equal.
pub fn join_zones<'a>(zones: impl Iterator<Item = &'a str>) -> String {
    let sorted: BTreeSet<&str> = zones.map(str::trim).collect();
    Vec::from_iter(sorted).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_gateway_token() {
        for (before, desired, after) in [
            (None, true, Some("enable-chassis-as-gw")),
            (None, false, None),
            (Some(""), true, Some("enable-chassis-as-gw")),
            (Some(""), false, Some("")),
            (Some("enable-chassis-as-gw"), false, None),
            (
                Some("enable-chassis-as-gw"),
                true,
                Some("enable-chassis-as-gw"),
            ),
            (
                Some("zones=az-1:az-2"),
                true,
                Some("zones=az-1:az-2,enable-chassis-as-gw"),
            ),
            (
                Some("enable-chassis-as-gw,card-serial-number=X1"),
                false,
                Some("card-serial-number=X1"),
            ),
            (Some("b,enable-chassis-as-gw,a"), false, Some("b,a")),
            (
                Some("enable-chassis-as-gw,a,enable-chassis-as-gw"),
                false,
                Some("a"),
            ),
            (
                Some(" a , enable-chassis-as-gw ,  b"),
                false,
                Some(" a ,  b"),
            ),
            // Only whole tokens match.
            (
                Some("enable-chassis-as-gw-extra"),
                false,
                Some("enable-chassis-as-gw-extra"),
            ),
            (
                Some("not-enable-chassis-as-gw"),
                true,
                Some("not-enable-chassis-as-gw,enable-chassis-as-gw"),
            ),
            (Some("a,"), true, Some("a,enable-chassis-as-gw")),
        ] {
            let found = Setting::Gateway.replace_token(before, desired.then_some(""));
            assert_eq!(found.as_deref(), after, "{before:?}");
        }
    }

    #[test]
    fn replaces_only_zones_token() {
        for (before, desired, after) in [
            (None, Some("az-1"), Some("availability-zones=az-1")),
            (
                Some(" a ,b=2"),
                Some("az-1:az-2"),
                Some(" a ,b=2,availability-zones=az-1:az-2"),
            ),
            (
                Some("availability-zones=az-9,a"),
                Some("az-1"),
                Some("a,availability-zones=az-1"),
            ),
            // The order of the zones is irrelevant.
            (
                Some("availability-zones=az-2:az-1,b"),
                Some("az-1:az-2"),
                Some("availability-zones=az-2:az-1,b"),
            ),
            (Some("a,availability-zones=az-1,b"), None, Some("a,b")),
            (Some("availability-zones=az-1"), None, None),
        ] {
            let found = Setting::AvailabilityZones.replace_token(before, desired);
            assert_eq!(found.as_deref(), after, "{before:?}");
        }
    }
}
