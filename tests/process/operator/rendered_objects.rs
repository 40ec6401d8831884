//! A real API server accepts the operator's objects, and applying them is idempotent.

use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::JobKind;
use ovn_chassis_api::{OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role};
use ovn_chassis_controller::resources::{config_map, node};
use ovn_chassis_operator::resources::{RenderContext, daemon_sets, rbac};
use serde_json::{Value, json};
use test_support::control_plane::PooledControlPlane;
use test_support::kube_api::{
    CONFIG_MAP, DAEMON_SET, JOB, KubeApi, OVN_CHASSIS, OVN_CHASSIS_NODE, POD, ROLE_BINDING,
    SERVICE_ACCOUNT,
};

use crate::rendered_objects::{apply, create_chassis, create_namespace, image, render_job};

fn context() -> RenderContext {
    RenderContext {
        image: image(),
        node_client_secret: Some("ovn-client".to_owned()),
        ..RenderContext::default()
    }
}

fn render_chassis_node(chassis: &OVNChassis, name: &NodeName) -> OVNChassisNode {
    let mut chassis_node =
        node::chassis_node(chassis, name, Role::None, Some("machine".to_owned()));
    chassis_node.spec.settings.ovn_remote = Some("ssl:192.0.2.1:6642".to_owned());
    let spec = OVNChassisNodeSpec {
        node_ip: Some("192.0.2.11".to_owned()),
        overwrite_settings: true,
        system_id: Some("id-1".to_owned()),
        gateway_flag: true.into(),
        ..chassis_node.spec
    };
    chassis_node.spec = node::with_settings(chassis, spec);
    let time = "2026-01-01T00:00:00Z";
    let update = json!({"change": "Pods", "revision": "r", "step": "Staging", "stepTime": time});
    chassis_node.spec.current_update = serde_json::from_value(update).unwrap();
    chassis_node
}

/// Applies every object of an OVNChassis with one node. Returns the stored objects.
fn apply_all(api: &KubeApi, chassis: &OVNChassis, node: &NodeName) -> Vec<Value> {
    let chassis_node = render_chassis_node(chassis, node);
    let config_map = config_map::nodes_config_map(chassis, [&chassis_node.spec]).unwrap();
    let ovs = daemon_sets::ovs_daemon_set(chassis, &context());
    let ovn_controller = daemon_sets::ovn_controller_daemon_set(chassis, &context());

    let mut stored = vec![
        apply(api, SERVICE_ACCOUNT, &rbac::agent_service_account(chassis)),
        apply(api, ROLE_BINDING, &rbac::agent_role_binding(chassis)),
        apply(api, DAEMON_SET, &ovs),
        apply(api, DAEMON_SET, &ovn_controller),
        apply(api, CONFIG_MAP, &config_map),
        apply(api, OVN_CHASSIS_NODE, &chassis_node),
    ];
    for kind in JobKind::ALL {
        let job = apply(api, JOB, &render_job(chassis, kind, node));
        // An API server without the JobManagedBy feature gate would drop this field.
        assert_eq!(
            job["spec"]["managedBy"],
            "ovn.openstack.c5c3.io/ovn-chassis"
        );
        stored.push(job);
    }
    stored
}

#[track_caller]
fn assert_no_token_automount(pod: &Value) {
    for container in pod["spec"]["containers"].as_array().unwrap() {
        for mount in container["volumeMounts"].as_array().unwrap() {
            let name = mount["name"].as_str().unwrap();
            assert!(!name.starts_with("kube-api-access"), "{container}");
        }
    }
}

#[test]
fn apply_is_idempotent() {
    let control_plane = PooledControlPlane::acquire();
    let api = &control_plane.admin;
    let node = NodeName::new(format!("{}.example", "n".repeat(200)));
    let variants = [
        ("rendered-default", json!({})),
        ("rendered-netdev", json!({"datapathType": "netdev"})),
        (
            "rendered-ondelete",
            json!({"updateStrategy": {"type": "OnDelete"}}),
        ),
        (
            "rendered-custom",
            json!({
                "updateStrategy": {"maxUnavailable": "25%"},
                "image": {"repository": "registry.example/ovn", "tag": "24.03"},
                "tolerations": [{"key": "a", "operator": "Exists", "effect": "NoSchedule"}],
                "ovs": {"resources": {"requests": {"cpu": "250m"}, "limits": {"memory": "1Gi"}}},
                "bridgeMappings": [{"physicalNetwork": "physnet1", "bridge": "br-ex"}],
            }),
        ),
    ];

    for (namespace, spec) in variants {
        create_namespace(api, namespace, "privileged");
        let chassis = create_chassis(api, namespace, spec);

        let first = apply_all(api, &chassis, &node);
        let second = apply_all(api, &chassis, &node);

        // The objects include their resourceVersion, which any write would change.
        assert_eq!(first, second, "{namespace}");
    }
}

#[test]
fn daemon_pods_are_accepted() {
    let control_plane = PooledControlPlane::acquire();
    let api = &control_plane.admin;
    let namespace = "pods-privileged";
    create_namespace(api, namespace, "privileged");

    for spec in [json!({}), json!({"datapathType": "netdev"})] {
        let chassis = create_chassis(api, namespace, spec);
        apply(api, SERVICE_ACCOUNT, &rbac::agent_service_account(&chassis));
        for daemon_set in [
            daemon_sets::ovs_daemon_set(&chassis, &context()),
            daemon_sets::ovn_controller_daemon_set(&chassis, &context()),
        ] {
            let mut pod = json!(daemon_set.spec.unwrap().template);
            pod["metadata"]["generateName"] = json!("daemon-");
            let pod = api.create(POD, namespace, pod);
            assert_no_token_automount(&pod);
        }
        api.delete(OVN_CHASSIS, namespace, &chassis.metadata.name.unwrap());
    }
}
