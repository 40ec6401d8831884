//! Settings that the agent can manage: keys of `external_ids` and `other_config` in the
//! `Open_vSwitch` row, and tokens of `ovn-cms-options`. Other keys and tokens are preserved byte
//! for byte. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::OVNChassisNodeSpec;
use ovn_chassis_api::hash::sha256_hex;
use serde::{Deserialize, Serialize};

use crate::agent::observe::database::LocalDatabase;

/// The only key that is shared with other clients, token by token.
pub const CMS_OPTIONS: &str = "ovn-cms-options";
/// Marks the chassis as a candidate for gateway ports.
const GATEWAY_TOKEN: &str = "enable-chassis-as-gw";
/// Prefix of the colon-separated list of availability zones.
const ZONES_PREFIX: &str = "availability-zones=";
/// The `other_config` key for `spec.ovs.revalidatorThreads`.
const REVALIDATOR_THREADS: &str = "n-revalidator-threads";
const DEFAULT_REVALIDATOR_THREADS: &str = "2";
/// The `external_ids` key for `spec.generateChassisMACs`.
const CHASSIS_MAC_MAPPINGS: &str = "ovn-chassis-mac-mappings";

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
            Self::Gateway => (token.trim() == GATEWAY_TOKEN).then(String::new),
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
            Self::Gateway => GATEWAY_TOKEN,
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

    /// Whether the value is only our default. An existing value on the node then takes precedence.
    pub fn is_default(&self, spec: &OVNChassisNodeSpec) -> bool {
        spec.settings.revalidator_threads.is_none()
            && matches!(self, Self::OtherConfig(key) if key == REVALIDATOR_THREADS)
    }
}

/// The name of a token `NAME` or `NAME=VALUE`.
fn option_name(token: &str) -> &str {
    token.split_once('=').map_or(token, |(name, _)| name).trim()
}

/// Joins the zones in sorted order, so that equal sets compare equal.
fn join_zones<'a>(zones: impl Iterator<Item = &'a str>) -> String {
    let sorted: BTreeSet<&str> = zones.map(str::trim).collect();
    Vec::from_iter(sorted).join(":")
}

/// Returns the optional settings of the spec. Another client may already have set them on the node.
pub fn extra_settings(spec: &OVNChassisNodeSpec) -> BTreeMap<Setting, String> {
    let mut settings = BTreeMap::new();
    for (key, value) in &spec.settings.external_ids {
        settings.insert(Setting::ExternalId(key.clone()), value.clone());
    }
    for (key, value) in &spec.settings.other_config {
        settings.insert(Setting::OtherConfig(key.clone()), value.clone());
    }
    if let Some(mappings) = format_chassis_macs(spec) {
        settings.insert(Setting::ExternalId(CHASSIS_MAC_MAPPINGS.into()), mappings);
    }

    let threads = match spec.settings.revalidator_threads {
        Some(count) => count.to_string(),
        None => DEFAULT_REVALIDATOR_THREADS.to_owned(),
    };
    settings.insert(Setting::OtherConfig(REVALIDATOR_THREADS.into()), threads);

    if !spec.settings.availability_zones.is_empty() {
        let zones = join_zones(spec.settings.availability_zones.iter().map(String::as_str));
        settings.insert(Setting::AvailabilityZones, zones);
    }
    let gateway_options = spec.settings.gateway_cms_options.iter();
    let gateway_options = gateway_options.filter(|_| spec.gateway);
    for token in spec.settings.cms_options.iter().chain(gateway_options) {
        let name = option_name(token).to_owned();
        settings.insert(Setting::CmsOption(name), token.clone());
    }
    settings
}

/// Formats `ovn-chassis-mac-mappings` (see ovn-controller(8)), if the spec asks for it.
fn format_chassis_macs(spec: &OVNChassisNodeSpec) -> Option<String> {
    if !spec.settings.generate_chassis_macs || spec.settings.bridge_mappings.is_empty() {
        return None;
    }
    let system_id = spec.system_id.as_ref()?;
    let mappings: Vec<String> = spec
        .settings
        .bridge_mappings
        .iter()
        .map(|mapping| &mapping.physical_network)
        .map(|network| format!("{network}:{}", derive_mac(system_id, network)))
        .collect();
    Some(mappings.join(","))
}

/// Derives a locally administered unicast address. It must be the same in every release, or an
/// upgrade changes the addresses of all nodes.
fn derive_mac(system_id: &str, network: &str) -> String {
    let mut mac = "0e".to_owned();
    let digits = sha256_hex(&format!("{network}:{system_id}"), 10);
    for (position, digit) in digits.chars().enumerate() {
        if position % 2 == 0 {
            mac.push(':');
        }
        mac.push(digit);
    }
    mac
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
