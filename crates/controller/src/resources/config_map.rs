//! The `{chassis}-nodes` ConfigMap, which lists every node's settings for users and scripts. Agents
//! do not read it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use ovn_chassis_api::names::{MANAGED_BY, MANAGED_BY_LABEL, ObjectKey};
use ovn_chassis_api::{OVNChassis, OVNChassisNodeSpec, Role};

use super::metadata;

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

/// Whether the controller may take over an existing ConfigMap. It must hold only node entries, and
/// in sidecar mode it must be ours: somebody else's pods may configure their nodes from it.
pub fn is_adoptable(chassis: &OVNChassis, existing: &ConfigMap) -> bool {
    let manager = existing.labels().get(MANAGED_BY_LABEL);
    let is_ours = manager.is_some_and(|name| name == MANAGED_BY);
    let may_inherit = is_ours || chassis.spec.external_pods.is_none();
    let mut entries = existing.data.iter().flatten();
    entries.all(|(_, value)| may_inherit && value.starts_with("SYSTEM_ID="))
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
        node.gateway_flag.is_set(),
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
    use super::*;
    use crate::fixtures::chassis;
    use serde_json::json;

    fn node(name: &str) -> OVNChassisNodeSpec {
        serde_json::from_value(json!({
            "chassisName": "c",
            "nodeName": name,
            "systemID": "id-1",
            "gatewayFlag": true,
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

    #[test]
    fn sidecar_mode_adopts_no_foreign_entries() {
        let existing = ConfigMap {
            data: Some(
                [(
                    "a".to_owned(),
                    "SYSTEM_ID=1
"
                    .to_owned(),
                )]
                .into(),
            ),
            ..ConfigMap::default()
        };
        let pods = serde_json::json!({"externalPods": {"selector": {"matchLabels": {"a": "b"}}}});
        let sidecar = crate::fixtures::chassis(pods);

        assert!(is_adoptable(&OVNChassis::default(), &existing));
        assert!(!is_adoptable(&sidecar, &existing));
        assert!(is_adoptable(&sidecar, &ConfigMap::default()));
    }

    #[test]
    fn keeps_the_entries_of_each_release() {
        for stored in test_support::releases::stored("configmap.json") {
            let spec = stored.sibling("parked-node.json").json()["spec"].take();
            let entry = node_entry(&serde_json::from_value(spec).unwrap());

            let lines = |entry: &str| json!(Vec::from_iter(entry.lines()));
            let written = lines(stored.json()["data"]["node-a"].as_str().unwrap());
            stored.assert_whole("ConfigMap", &written, &lines(&entry), &[]);
        }
    }
}
