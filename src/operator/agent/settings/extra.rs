//! The optional settings of a spec, which another client may have set already. Pure.

use std::collections::BTreeMap;

use ovn_chassis_api::hash::sha256_hex;
use ovn_chassis_api::{OVNChassisNodeSpec, Role};

use crate::agent::apply::setting::{Setting, join_zones, option_name};

/// The `other_config` key for `spec.ovs.revalidatorThreads`.
const REVALIDATOR_THREADS: &str = "n-revalidator-threads";
const DEFAULT_REVALIDATOR_THREADS: &str = "2";
/// The `external_ids` key for `spec.generateChassisMACs`.
const CHASSIS_MAC_MAPPINGS: &str = "ovn-chassis-mac-mappings";

impl Setting {
    /// Whether the value is only our default. An existing value on the node then takes precedence.
    pub fn is_default(&self, spec: &OVNChassisNodeSpec) -> bool {
        spec.settings.revalidator_threads.is_none()
            && matches!(self, Self::OtherConfig(key) if key == REVALIDATOR_THREADS)
    }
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
    let is_gateway = spec
        .gateway_flag
        .get()
        .unwrap_or(spec.role == Role::Gateway);
    let gateway_options = gateway_options.filter(|_| is_gateway);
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
