//! The `{chassis}-nodes` ConfigMap, which lists every node's settings for users and scripts. Agents
//! do not read it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;

use super::metadata;
use crate::api::{OVNChassis, OVNChassisNodeSpec, Role};
use crate::model::names::ObjectKey;

/// The API server's size limit for a ConfigMap. We count the keys as well, so that our check fails
/// before the API server's does.
const MAX_BYTES: usize = 1024 * 1024;

/// The nodes do not fit into one ConfigMap.
#[derive(Debug, thiserror::Error)]
#[error(
    "ConfigMap {name} would hold {bytes} bytes for {nodes} nodes, but the limit is {MAX_BYTES}. \
     The nodes work without it; to restore it, spread them over several OVNChassis"
)]
pub struct ConfigMapTooLarge {
    name: String,
    bytes: usize,
    nodes: usize,
}

/// Builds the ConfigMap with one entry per node.
pub fn nodes_config_map<'a>(
    chassis: &OVNChassis,
    nodes: impl IntoIterator<Item = &'a OVNChassisNodeSpec>,
) -> Result<ConfigMap, ConfigMapTooLarge> {
    let data: BTreeMap<String, String> = nodes
        .into_iter()
        .map(|node| (node.node_name.clone(), node_entry(node)))
        .collect();
    let name = ObjectKey::from_object(chassis).resource_name("nodes");
    let bytes: usize = data
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if bytes > MAX_BYTES {
        let nodes = data.len();
        return Err(ConfigMapTooLarge { name, bytes, nodes });
    }

    // Set `data` even if it is empty, so that server-side apply removes the last node's key.
    Ok(ConfigMap {
        metadata: metadata(chassis, name, "nodes"),
        data: Some(data),
        ..ConfigMap::default()
    })
}

/// Keeps the entries of `live` for nodes whose system-id we do not know yet. `is_expected` reports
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

/// Formats the entry of one node. A leaving node has an additional last line, `LEAVING=true`.
fn node_entry(node: &OVNChassisNodeSpec) -> String {
    // The format of `ovn-bridge-mappings`.
    let mappings: Vec<_> = node
        .settings
        .bridge_mappings
        .iter()
        .map(|m| format!("{}:{}", m.physical_network, m.bridge))
        .collect();
    format!(
        "SYSTEM_ID={}\nGATEWAY={}\nBRIDGE_MAPPINGS={}\nENCAP_TYPE={}\n{}",
        node.system_id.as_deref().unwrap_or_default(),
        node.gateway,
        mappings.join(","),
        node.settings.encap_type,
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
        serde_json::from_value(json!({
            "chassisName": "c",
            "nodeName": name,
            "systemID": "id-1",
            "gateway": true,
            "bridgeMappings": [
                {"physicalNetwork": "public", "bridge": "br-ex"},
                {"physicalNetwork": "storage", "bridge": "br-st"},
            ],
        }))
        .unwrap()
    }

    #[test]
    fn formats_entry() {
        let lines = "SYSTEM_ID=id-1\nGATEWAY=true\n\
                     BRIDGE_MAPPINGS=public:br-ex,storage:br-st\nENCAP_TYPE=geneve\n";
        let mut node = node("a");

        node.role = Role::Gateway;
        assert_eq!(node_entry(&node), lines);

        node.role = Role::None;
        assert_eq!(node_entry(&node), format!("{lines}LEAVING=true\n"));
    }

    #[test]
    fn empty_map_has_data() {
        let map = nodes_config_map(&chassis(json!({})), &[]).unwrap();
        assert_eq!(map.data, Some(BTreeMap::new()));
    }

    #[test]
    fn rejects_oversized_map() {
        let chassis = chassis(json!({}));
        let nodes: Vec<_> = (0..11_000).map(|i| node(&format!("node-{i:05}"))).collect();
        assert!(nodes_config_map(&chassis, &nodes[..10_000]).is_ok());

        let error = nodes_config_map(&chassis, &nodes).unwrap_err().to_string();
        for word in ["controlplane-chassis-nodes", "11000 nodes", "1048576"] {
            assert!(error.contains(word), "{error}");
        }
    }
}
