//! Settings of the local database that may be ours: keys of the two maps in the row `Open_vSwitch`, and tokens of
//! `ovn-cms-options`. Everybody else's keys and tokens stay as they are to the byte.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::agent::observe::LocalDatabase;
use crate::api::OVNChassisNodeSpec;

/// The one key that we share with others, token by token.
pub const CMS_OPTIONS: &str = "ovn-cms-options";
/// Announces that the node takes gateway ports.
const GATEWAY_TOKEN: &str = "enable-chassis-as-gw";
/// Begins the token with the availability zones, which a colon separates.
const ZONES: &str = "availability-zones=";
/// The key of `spec.ovs.revalidatorThreads`, and its value where the specification names none.
const REVALIDATORS: (&str, &str) = ("n-revalidator-threads", "2");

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
            token => token.find_among(database.external_ids.get(CMS_OPTIONS)?),
        }
    }

    /// The value of this token among the options.
    pub fn find_among(&self, options: &str) -> Option<String> {
        options.split(',').find_map(|token| self.parse_token(token))
    }

    fn parse_token(&self, token: &str) -> Option<String> {
        match self {
            Self::AvailabilityZones => token
                .trim()
                .strip_prefix(ZONES)
                .map(|zones| join_zones(zones.split(':'))),
            Self::Gateway => (token.trim() == GATEWAY_TOKEN).then(String::new),
            Self::CmsOption(name) => (option_name(token) == name).then(|| token.trim().to_owned()),
            _ => None,
        }
    }

    /// The options with this token as it should be. Order and spelling of the others stay. None: no other element is left, not even
    /// an empty one.
    pub fn put_among(&self, options: Option<&str>, value: Option<&str>) -> Option<String> {
        if options
            .and_then(|options| self.find_among(options))
            .as_deref()
            == value
        {
            return options.map(str::to_owned);
        }
        let others = options.into_iter().flat_map(|options| options.split(','));
        let others: Vec<&str> = others
            .filter(|token| self.parse_token(token).is_none())
            .collect();
        let Some(value) = value else {
            return (!others.is_empty()).then(|| others.join(","));
        };
        let others = others.join(",");
        let prefix = match self {
            Self::Gateway => GATEWAY_TOKEN,
            Self::AvailabilityZones => ZONES,
            _ => "",
        };
        let separator = if others.is_empty() || others.ends_with(',') {
            ""
        } else {
            ","
        };
        Some(format!("{others}{separator}{prefix}{value}"))
    }

    /// Whether the value is only our default. An existing value on the node then takes precedence.
    pub fn is_default(&self, spec: &OVNChassisNodeSpec) -> bool {
        spec.revalidator_threads.is_none()
            && matches!(self, Self::OtherConfig(key) if key == REVALIDATORS.0)
    }
}

/// The name of a token `NAME` or `NAME=VALUE`.
fn option_name(token: &str) -> &str {
    token.split_once('=').map_or(token, |(name, _)| name).trim()
}

/// The zones as the token holds them. Their order means nothing.
fn join_zones<'a>(zones: impl Iterator<Item = &'a str>) -> String {
    zones
        .map(str::trim)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect::<Vec<_>>()
        .join(":")
}

/// Settings that the specification names one by one, with their values. Others may have set the same ones on the node before.
pub fn named_settings(spec: &OVNChassisNodeSpec) -> BTreeMap<Setting, String> {
    let (threads, default) = REVALIDATORS;
    let threads = (
        threads.to_owned(),
        spec.revalidator_threads
            .map_or(default.to_owned(), |count| count.to_string()),
    );
    let zones = spec.availability_zones.iter().map(String::as_str);
    let zones = (!spec.availability_zones.is_empty())
        .then(|| (Setting::AvailabilityZones, join_zones(zones)));
    let external_ids = spec
        .external_ids
        .clone()
        .into_iter()
        .map(|(key, value)| (Setting::ExternalId(key), value));
    let other_config = spec.other_config.clone().into_iter().chain([threads]);
    let cms_options = spec.cms_options.iter().map(|token| {
        (
            Setting::CmsOption(option_name(token).to_owned()),
            token.clone(),
        )
    });
    external_ids
        .chain(other_config.map(|(key, value)| (Setting::OtherConfig(key), value)))
        .chain(zones)
        .chain(cms_options)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field26_only_our_token_changes() {
        for (before, wanted, after) in [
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
            // A longer word is another token.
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
            let found = Setting::Gateway.put_among(before, wanted.then_some(""));
            assert_eq!(found.as_deref(), after, "{before:?}");
        }
    }

    #[test]
    fn zones_are_one_token_of_their_own() {
        for (before, wanted, after) in [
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
            // Another order is the same.
            (
                Some("availability-zones=az-2:az-1,b"),
                Some("az-1:az-2"),
                Some("availability-zones=az-2:az-1,b"),
            ),
            (Some("a,availability-zones=az-1,b"), None, Some("a,b")),
            (Some("availability-zones=az-1"), None, None),
        ] {
            let found = Setting::AvailabilityZones.put_among(before, wanted);
            assert_eq!(found.as_deref(), after, "{before:?}");
        }
    }
}
