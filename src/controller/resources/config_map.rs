//! ConfigMap `{chassis}-nodes`: every node's settings, for people and scripts. Agents do not read it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;

use super::metadata;
use crate::api::{OVNChassis, OVNChassisNodeSpec, Role};
use crate::model::names::ObjectKey;

/// What the API accepts in one ConfigMap. Keys are counted too, so that the limit is met before the API's own.
const LIMIT_BYTES: usize = 1024 * 1024;

/// The view of all nodes, or why there is none.
pub fn nodes_config_map<'a>(
    chassis: &OVNChassis,
    nodes: impl IntoIterator<Item = &'a OVNChassisNodeSpec>,
) -> Result<ConfigMap, String> {
    let data: BTreeMap<String, String> = nodes
        .into_iter()
        .map(|node| (node.node_name.clone(), node_entry(node)))
        .collect();
    let name = ObjectKey::of(chassis).named("nodes");
    let bytes: usize = data
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if bytes > LIMIT_BYTES {
        return Err(format!(
            "ConfigMap {name} would hold {bytes} bytes for {} nodes and the limit is {LIMIT_BYTES}: the nodes work without it; \
             spread them over several OVNChassis to have the view back",
            data.len()
        ));
    }
    // Present even if empty: an apply then takes the last node's key away, and leaves the map to be read.
    Ok(ConfigMap {
        metadata: metadata(chassis, name, "nodes"),
        data: Some(data),
        ..ConfigMap::default()
    })
}

/// Keeps the entries of `live` for nodes whose system-id we do not know yet. `is_expected` says
/// whether a node that is missing from `map` will be added.
///
/// During a migration, CobaltCore's pods still configure their node from its entry when they start,
/// and its operator recovers the system-ids from there after a rollback.
pub fn with_inherited_entries(
    mut map: ConfigMap,
    live: &ConfigMap,
    is_expected: impl Fn(&str) -> bool,
) -> ConfigMap {
    let data = map.data.get_or_insert_default();
    for (name, inherited) in live.data.iter().flatten() {
        let is_pending = match data.get(name) {
            Some(entry) => !has_system_id(entry),
            None => is_expected(name),
        };
        if is_pending && has_system_id(inherited) {
            data.insert(name.clone(), inherited.clone());
        }
    }
    map
}

fn has_system_id(entry: &str) -> bool {
    entry
        .strip_prefix("SYSTEM_ID=")
        .is_some_and(|rest| !rest.starts_with('\n'))
}

/// One node's lines. `LEAVING=true` comes last, and only while the node leaves.
fn node_entry(node: &OVNChassisNodeSpec) -> String {
    // As `ovn-bridge-mappings` has them.
    let mappings: Vec<_> = node
        .bridge_mappings
        .iter()
        .map(|m| format!("{}:{}", m.physical_network, m.bridge))
        .collect();
    format!(
        "SYSTEM_ID={}\nGATEWAY={}\nBRIDGE_MAPPINGS={}\nENCAP_TYPE={}\n{}",
        node.system_id.as_deref().unwrap_or_default(),
        node.gateway,
        mappings.join(","),
        node.encap_type,
        if node.role == Role::None {
            "LEAVING=true\n"
        } else {
            ""
        },
    )
}

#[cfg(test)]
mod tests {
    use super::super::tests::chassis;
    use super::*;
    use serde_json::json;

    fn node(name: &str) -> OVNChassisNodeSpec {
        let mapping = |network, bridge| json!({"physicalNetwork": network, "bridge": bridge});
        serde_json::from_value(json!({
            "chassisName": "c",
            "nodeName": name,
            "systemID": "id-1",
            "gateway": true,
            "bridgeMappings": [mapping("public", "br-ex"), mapping("storage", "br-st")],
        }))
        .unwrap()
    }

    #[test]
    fn an_entry_has_its_lines_in_order_and_leaving_last_while_the_node_leaves() {
        let lines = "SYSTEM_ID=id-1\nGATEWAY=true\nBRIDGE_MAPPINGS=public:br-ex,storage:br-st\nENCAP_TYPE=geneve\n";
        let of = |role| node_entry(&OVNChassisNodeSpec { role, ..node("a") });
        assert_eq!(
            (of(Role::Gateway), of(Role::None)),
            (lines.to_owned(), format!("{lines}LEAVING=true\n"))
        );
    }

    #[test]
    fn the_map_stays_when_it_is_empty_and_says_with_figures_when_it_is_too_large() {
        let of = |nodes: &[_]| nodes_config_map(&chassis(json!({})), nodes);
        assert_eq!(of(&[]).unwrap().data, Some(BTreeMap::new()));
        let nodes: Vec<_> = (0..11_000).map(|i| node(&format!("node-{i:05}"))).collect();
        assert!(of(&nodes[..10_000]).is_ok());
        let error = of(&nodes).unwrap_err();
        for word in ["controlplane-chassis-nodes", "11000 nodes", "1048576"] {
            assert!(error.contains(word), "{error}");
        }
    }
}
