//! What one node is to be.

use super::metadata;
use crate::api::{NodeCertificate, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role};
use crate::model::hash::sha256_hex;
use crate::model::ids::NodeName;
use crate::model::names::FINALIZER;
use kube::ResourceExt;

/// A node's specification with the settings of its OVNChassis that its agent is to apply now.
///
/// Mappings and zones are sorted: their order means nothing to OVN, and must not look like a change.
pub fn with_settings(chassis: &OVNChassis, spec: OVNChassisNodeSpec) -> OVNChassisNodeSpec {
    let mut settings = chassis.spec.clone();
    settings.bridge_mappings.sort();
    settings.availability_zones.sort();
    if let Some(gateway) = settings.gateway.filter(|_| spec.gateway) {
        settings.cms_options.extend(gateway.cms_options);
    }
    let ovs = settings.ovs.unwrap_or_default();
    let certificate = settings.node_certificates.map(|asked| {
        let (issuer, before) = (
            asked.issuer_ref.to_string(),
            spec.certificate.unwrap_or_default(),
        );
        // Another issuer signs another one.
        let signed = before.signed.filter(|_| before.issuer == issuer);
        NodeCertificate {
            issuer,
            authority: before.authority,
            signed,
        }
    });
    let mut spec = OVNChassisNodeSpec {
        bridge_mappings: settings.bridge_mappings,
        encap_type: settings.encap_type,
        encap_cidrs: settings.encap_cidrs,
        availability_zones: settings.availability_zones,
        cms_options: settings.cms_options,
        external_ids: ovs.external_ids,
        other_config: ovs.other_config,
        revalidator_threads: ovs.revalidator_threads,
        remote_probe_interval_ms: settings.remote_probe_interval_ms,
        datapath_type: settings.datapath_type,
        certificate,
        ..spec
    };
    spec.config_hash = config_hash(&spec);
    spec
}

/// Sixteen hexadecimal digits over the settings that the agent applies. All other fields are left out: they
/// must not make a node apply anything again. If this function gives other hashes than before, every node of every cluster applies
/// its settings again on an upgrade: see `tests/golden/node.yaml`.
fn config_hash(spec: &OVNChassisNodeSpec) -> String {
    let applied = OVNChassisNodeSpec {
        chassis_name: String::new(),
        node_name: String::new(),
        role: Role::default(),
        park: false,
        machine: None,
        node_ip: spec.node_ip.clone().filter(|_| spec.encap_cidrs.is_empty()),
        handover: None,
        northd_version: None,
        certificate: None,
        config_hash: String::new(),
        ..spec.clone()
    };
    // Strings, numbers, booleans and lists of them: JSON can hold them all, so this cannot fail.
    let text = serde_json::to_string(&applied).unwrap_or_default();
    sha256_hex(&text, 16)
}

/// A node's object as it begins. Its agent applies the settings once they name its id.
pub fn chassis_node(
    chassis: &OVNChassis,
    node: &NodeName,
    role: Role,
    machine: Option<String>,
) -> OVNChassisNode {
    let spec = OVNChassisNodeSpec {
        chassis_name: chassis.name_any(),
        node_name: node.to_string(),
        role,
        machine,
        ..OVNChassisNodeSpec::default()
    };
    let mut metadata = metadata(chassis, node.to_string(), "node");
    metadata.finalizers = Some(vec![FINALIZER.to_owned()]);
    OVNChassisNode {
        metadata,
        spec: with_settings(chassis, spec),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::chassis;
    use super::*;
    use crate::api::Handover;
    use serde_json::json;

    fn hash(spec: serde_json::Value, before: &OVNChassisNodeSpec) -> String {
        with_settings(&chassis(spec), before.clone()).config_hash
    }

    #[test]
    fn what_the_agent_does_not_apply_leaves_the_hash_alone() {
        let new = OVNChassisNodeSpec::default();
        let base = hash(json!({}), &new);
        let handover = Some(Handover {
            grants: vec!["uid".to_owned()],
        });
        for same in [
            OVNChassisNodeSpec {
                role: Role::None,
                park: true,
                ..Default::default()
            },
            OVNChassisNodeSpec {
                handover,
                machine: Some("m".to_owned()),
                ..Default::default()
            },
        ] {
            assert_eq!(hash(json!({}), &same), base);
        }
        assert_eq!(
            hash(json!({"tolerations": [{"operator": "Exists"}]}), &new),
            base
        );
    }

    #[test]
    fn the_order_of_mappings_is_no_change() {
        let mapping = |name: &str| json!({"physicalNetwork": name, "bridge": name});
        let zones = ("availabilityZones", json!("az-1"), json!("az-2"));
        for (field, one, other) in [("bridgeMappings", mapping("a"), mapping("b")), zones] {
            let of = |values: [&serde_json::Value; 2]| {
                hash(json!({field: values}), &OVNChassisNodeSpec::default())
            };
            assert_eq!(of([&one, &other]), of([&other, &one]), "{field}");
        }
    }
}
