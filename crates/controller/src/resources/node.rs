//! Builds the OVNChassisNode of a node.

use kube::ResourceExt;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::FINALIZER;
use ovn_chassis_api::{
    NodeCertificate, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role, SharedSettings,
};

use super::metadata;

/// Returns the settings that all nodes share, without the Southbound address.
///
/// Bridge mappings and availability zones are sorted. OVN ignores their order, so reordering them
/// must not count as a change.
pub fn shared_settings(chassis: &OVNChassis) -> SharedSettings {
    let mut spec = chassis.spec.clone();
    spec.bridge_mappings.sort();
    spec.availability_zones.sort();
    let gateway_options = spec.gateway.map(|gateway| gateway.cms_options);
    let ovs = spec.ovs.unwrap_or_default();

    SharedSettings {
        bridge_mappings: spec.bridge_mappings,
        generate_chassis_macs: spec.generate_chassis_macs,
        encap_type: spec.encap_type,
        encap_cidrs: spec.encap_cidrs,
        availability_zones: spec.availability_zones,
        cms_options: spec.cms_options,
        gateway_cms_options: gateway_options.unwrap_or_default(),
        hostname_template: spec.hostname_template,
        external_ids: ovs.external_ids,
        other_config: ovs.other_config,
        revalidator_threads: ovs.revalidator_threads,
        remote_probe_interval_ms: spec.remote_probe_interval_ms,
        ovn_remote: None,
    }
}

/// Returns `spec` with its `configHash`, and with the fields of the OVNChassis that every node gets
/// at once. Its shared settings are kept.
pub fn with_settings(chassis: &OVNChassis, spec: OVNChassisNodeSpec) -> OVNChassisNodeSpec {
    let certificate = chassis.spec.node_certificates.as_ref().map(|config| {
        let issuer = config.issuer_ref.to_string();
        let previous = spec.certificate.unwrap_or_default();
        // A new issuer has to sign a new certificate.
        let signed = previous.signed.filter(|_| previous.issuer == issuer);
        NodeCertificate {
            issuer,
            authority: previous.authority,
            signed,
        }
    });

    let mut spec = OVNChassisNodeSpec {
        external: chassis.spec.external_pods.is_some(),
        datapath_type: chassis.spec.datapath_type,
        transfer_connections: chassis.transfers_connections(),
        certificate,
        ..spec
    };
    spec.config_hash = spec.compute_config_hash();
    spec
}

/// Builds a new OVNChassisNode. The agent applies its settings once it has a system-id.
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
        gateway_flag: false.into(),
        machine,
        settings: shared_settings(chassis),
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
    use ovn_chassis_api::UpdateStep;
    use serde_json::json;

    use super::*;
    use crate::fixtures::chassis;

    fn hash(spec: serde_json::Value, before: &OVNChassisNodeSpec) -> String {
        let chassis = chassis(spec);
        let spec = OVNChassisNodeSpec {
            settings: shared_settings(&chassis),
            ..before.clone()
        };
        with_settings(&chassis, spec).config_hash
    }

    #[test]
    fn hash_ignores_other_fields() {
        let new = OVNChassisNodeSpec::default();
        let base = hash(json!({}), &new);
        let current_update = Some(crate::fixtures::planned_restart(UpdateStep::Staging));
        for same in [
            OVNChassisNodeSpec {
                role: Role::None,
                blocked_removal: serde_json::from_value(
                    json!({"reason": "LastGateway", "message": ""}),
                )
                .unwrap(),
                ..Default::default()
            },
            OVNChassisNodeSpec {
                current_update,
                machine: Some("m".to_owned()),
                ..Default::default()
            },
        ] {
            assert_eq!(hash(json!({}), &same), base);
        }
        let transfer = json!({"drain": {"transferConnections": true}});
        assert_eq!(hash(transfer, &new), base);
        assert_eq!(
            hash(json!({"tolerations": [{"operator": "Exists"}]}), &new),
            base
        );
    }

    #[test]
    fn hash_ignores_list_order() {
        let mappings = ["a", "b"].map(|name| json!({"physicalNetwork": name, "bridge": name}));
        let zones = [json!("az-1"), json!("az-2")];
        let spec = OVNChassisNodeSpec::default();

        for (field, [a, b]) in [("bridgeMappings", mappings), ("availabilityZones", zones)] {
            let forward = hash(json!({field: [a, b]}), &spec);
            let reversed = hash(json!({field: [b, a]}), &spec);
            assert_eq!(forward, reversed, "{field}");
        }
    }
}
