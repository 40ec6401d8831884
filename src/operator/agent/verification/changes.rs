//! What a revision changes in the shared settings. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::SharedSettings;
use ovn_chassis_api::lists::{format_name_list, truncate_text};

use crate::agent::baseline::signals::SymptomKind;

/// Whether the change from `old` to `new` is a likely cause of a symptom that
/// [depends on the workloads](SymptomKind::depends_on_workloads).
pub(super) fn may_cause(kind: SymptomKind, old: &SharedSettings, new: &SharedSettings) -> bool {
    if old.ovn_remote != new.ovn_remote {
        return true;
    }
    let mut mappings = old.bridge_mappings.iter();
    let changes_mapping = mappings.any(|mapping| !new.bridge_mappings.contains(mapping));
    let changes_encap = old.encap_type != new.encap_type || old.encap_cidrs != new.encap_cidrs;
    match kind {
        SymptomKind::PatchPortLost => changes_mapping,
        SymptomKind::TunnelsLost => changes_mapping || changes_encap,
        _ => false,
    }
}

/// Lists the differences as `key: old -> new`.
pub(super) fn format_changes(old: &SharedSettings, new: &SharedSettings) -> String {
    let old = flatten(old);
    let new = flatten(new);
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();

    let mut changes = Vec::new();
    for key in keys {
        if old.get(key) != new.get(key) {
            let before = format_value(old.get(key));
            let after = format_value(new.get(key));
            changes.push(format!("{key}: {before} -> {after}"));
        }
    }
    format_name_list(&changes)
}

fn format_value(value: Option<&String>) -> String {
    const MAX_BYTES: usize = 100;
    truncate_text(value.map_or("unset", String::as_str), MAX_BYTES)
}

/// Returns one entry for each field, map key and physical network.
fn flatten(settings: &SharedSettings) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::new();
    for mapping in &settings.bridge_mappings {
        let value = match &mapping.interface {
            Some(interface) => format!("{} ({interface})", mapping.bridge),
            None => mapping.bridge.clone(),
        };
        let network = &mapping.physical_network;
        entries.insert(format!("bridgeMappings[{network}]"), value);
        if let Some(probe) = &mapping.probe {
            entries.insert(
                format!("bridgeMappings[{network}].probe"),
                probe.to_string(),
            );
        }
    }

    let fields = serde_json::json!(settings);
    for (field, value) in fields.as_object().into_iter().flatten() {
        if field == "bridgeMappings" {
            continue;
        }
        let Some(map) = value.as_object() else {
            entries.insert(field.clone(), value.to_string().replace('"', ""));
            continue;
        };
        for (key, value) in map {
            entries.insert(format!("{field}[{key}]"), value.to_string());
        }
    }
    entries
}
