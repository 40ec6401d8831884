//! A single configuration mistake does not take the network down, and the status reports it.

use std::time::Duration;

use serde_json::json;
use test_support::central::Topology;
use test_support::control_plane::ControlPlane;
use test_support::kube_api::{
    CONFIG_MAP, NODE, OVN_CENTRAL, OVN_CHASSIS, OVN_CHASSIS_NODE, SECRET,
};
use test_support::proxy::ProxyMode;
use test_support::sidecar::system_id;
use test_support::world::{
    ALLOW_LEAVING_ANNOTATION, CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World,
};
use test_support::{poll_until, poll_until_true};

use crate::cordon::annotate;
use crate::crd_protection::{NODE_CRD, lift_protection};
use crate::gateways::{patch_spec, single_gateway};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

#[track_caller]
fn wait_for_chassis_count(world: &World, count: usize) {
    poll_until(
        &format!("{count} registered chassis"),
        DEFAULT_TIMEOUT,
        || {
            let names = world.central.chassis_names();
            if names.len() == count {
                Ok(())
            } else {
                Err(format!("{names:?}"))
            }
        },
    );
}

/// Starts a world with registered `nodes`. The test reports on their behalf, because there are too
/// many to run an agent for each.
fn world_without_agents(test: &str, nodes: &[String]) -> World {
    let mut world = World::new(test, Topology::default().without_northd());
    world.create_chassis(json!({}));
    for node in nodes {
        world.create_node_object(node, true, false);
    }

    world.start_controller(&["--dead-agent-wait-seconds", "1"], &[]);
    for node in nodes {
        let pod = world.ensure_pod(node);
        poll_until_true("the OVNChassisNode", DEFAULT_TIMEOUT, || {
            world.chassis_node(node).is_some()
        });
        let status = json!({
            "observed": {"systemID": system_id(node)},
            "reportedBy": pod["metadata"]["uid"],
            "workloads": 0,
        });
        world.merge_node_status(node, status);
    }
    for node in nodes {
        poll_until_true(&format!("the system-id of {node}"), DEFAULT_TIMEOUT, || {
            world.node_status(node).unwrap_or_default()["systemID"].is_string()
        });
        world.central.seed_chassis(&[&system_id(node)]);
    }
    world
}

#[test]
fn mass_unlabeling_keeps_workloads() {
    let nodes: Vec<_> = (0..12).map(|index| format!("mass-{index:02}")).collect();
    let mut world = world_without_agents("mass", &nodes);
    let (used, _) = nodes.split_at(4);
    for node in used {
        world.merge_node_status(node, json!({"workloads": 1}));
    }

    // The first node looks like an ordinary drain, and empty nodes are free to go.
    world.label(&used[0], &[(CHASSIS_LABEL, None)]);
    world.wait_removed(&used[0]);
    for node in &nodes[1..] {
        world.label(node, &[(CHASSIS_LABEL, None)]);
    }
    wait_for_chassis_count(&world, 3);
    let command = format!("node {} {ALLOW_LEAVING_ANNOTATION}=chassis", used[1]);
    let fragments = ["3 nodes", "1 virtual machine", &command];
    world.wait_condition_message("NodesReady", "False", "RemovalBlocked", &fragments);

    annotate(&world, &used[1], ALLOW_LEAVING_ANNOTATION, Some("chassis"));
    world.wait_removed(&used[1]);
    world.merge_node_status(&used[2], json!({"workloads": 0}));
    world.wait_removed(&used[2]);

    // The last one stays when the others are forgotten, also under a new leader.
    world.controllers[0].kill();
    let status = json!({"removedNodes": null});
    world
        .kube
        .merge_status(OVN_CHASSIS, &world.namespace, &world.chassis, status);
    world.start_controller(&[], &[]);
    world.wait_reconciled();
    assert_eq!(
        world.chassis_node(&used[3]).unwrap()["spec"]["role"],
        "Chassis"
    );

    world.label(&used[3], &[(CHASSIS_LABEL, Some("true"))]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

/// Returns whether the API server prunes `spec.machine` from an OVNChassisNode.
fn is_field_pruned(world: &World, node: &str) -> bool {
    let output = world.control_plane.kubectl(&[
        "patch",
        "ovnchassisnode",
        node,
        "-n",
        &world.namespace,
        "--type=merge",
        "-p",
        r#"{"spec":{"machine":"true"}}"#,
        "--dry-run=server",
        "-o",
        "jsonpath={.spec.machine}",
    ]);
    !output.unwrap().contains("true")
}

#[test]
fn outdated_crds_are_reported() {
    let node = "old-crds-a";
    let world = World::ready(
        "old-crds",
        Topology::default().without_northd(),
        &[node],
        &[node],
    );

    // Install CRDs that lack `spec.machine`, and prune unknown fields as those of 0.1.0 do.
    lift_protection(&world.control_plane, NODE_CRD);
    let crds = ControlPlane::crds();
    let (before, rest) = crds.split_once("              machine:\n").unwrap();
    let (_, after) = rest.split_once("                type: string\n").unwrap();
    let (chassis_crd, before) = before.split_once("name: ovnchassisnodes.").unwrap();
    let node_crd = format!("name: ovnchassisnodes.{before}{after}");
    let node_crd = node_crd.replace("unknown-fields: true", "unknown-fields: null");
    world
        .control_plane
        .apply_crds(&format!("{chassis_crd}{node_crd}"));
    poll_until_true("the API server to prune the field", DEFAULT_TIMEOUT, || {
        is_field_pruned(&world, node)
    });

    let machine = json!({"nodeInfo": {"systemUUID": "0a1b2c3d"}});
    world.kube.merge_status(NODE, "", node, machine);
    world.wait_condition_message(
        "NodesReady",
        "False",
        "NodesError",
        &["OVNChassisNode", "apply the CRDs of this version"],
    );

    world.control_plane.apply_crds(&crds);
    world.wait_condition("NodesReady", "True", "NodesRendered");
}

#[test]
fn foreign_config_map_is_untouched() {
    let node = "map-taken-a";
    let mut world = World::new("map-taken", Topology::default().without_northd());
    world.create_chassis(json!({}));
    let name = format!("{}-nodes", world.chassis);
    let manifest = json!({"metadata": {"name": name}, "data": {"inventory": "keep me"}});
    let foreign = world.kube.create(CONFIG_MAP, &world.namespace, manifest);
    world.add_node(node, true, false);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world.wait_applied(node);

    world.wait_condition_message(
        "NodesReady",
        "False",
        "NodesError",
        &[&name, "rename or delete it"],
    );
    let current = world.kube.get(CONFIG_MAP, &world.namespace, &name).unwrap();
    assert_eq!(
        current["metadata"]["resourceVersion"],
        foreign["metadata"]["resourceVersion"]
    );

    world.kube.delete(CONFIG_MAP, &world.namespace, &name);
    world.wait_condition("NodesReady", "True", "NodesRendered");
}

#[test]
fn gateways_stay_without_central() {
    let nodes = ["no-central-a", "no-central-b"];
    let mut world = World::ready(
        "no-central",
        Topology::default().without_northd(),
        &nodes,
        &nodes,
    );
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 2), (&b, 1)]);
    patch_spec(&world, json!({"drain": {"lastGateway": "Block"}}));

    world.controllers[0].terminate(SHUTDOWN_TIMEOUT);
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    for node in nodes {
        world.label_confirmed(node, &[(GATEWAY_LABEL, None)]);
    }
    world.start_controller(&[], &[]);
    world.wait_condition_message(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["both databases can be read"],
    );
    for node in nodes {
        assert_eq!(world.chassis_node(node).unwrap()["spec"]["role"], "Gateway");
    }

    // One gateway is drained once the controller can see that the other one remains.
    world.central.northbound.set_proxy_mode(ProxyMode::Open);
    poll_until("one gateway to be left", DEFAULT_TIMEOUT, || {
        let rows = world.central.gateway_rows();
        if rows.len() == 1 {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    });
}

#[test]
fn deleting_both_objects_deregisters() {
    let node = "both-gone-a";
    let mut world = World::ready(
        "both-gone",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);

    world.controllers[0].terminate(SHUTDOWN_TIMEOUT);
    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    world.kube.delete(NODE, "", node);
    world.start_controller(&["--dead-agent-wait-seconds", "1"], &[]);

    wait_for_chassis_count(&world, 0);
}

/// Sets the address of `database` (`northbound` or `southbound`) in the OVNCentral's status.
fn set_database_address(world: &World, database: &str, address: &str) {
    let status = json!({database: {"internalDbAddress": address}});
    world
        .kube
        .merge_status(OVN_CENTRAL, &world.namespace, &world.central_name, status);
}

#[test]
fn unreachable_address_is_reported() {
    // An address reserved for documentation (RFC 5737), where nothing answers.
    const UNREACHABLE: &str = "ssl:192.0.2.1:6641";
    let node = "unreachable-a";
    let world = World::ready(
        "unreachable",
        Topology::default().without_northd(),
        &[node],
        &[],
    );

    set_database_address(&world, "northbound", UNREACHABLE);
    let condition = world.wait_condition("CentralReady", "False", "");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains(UNREACHABLE), "{message}");

    world.write_central_status(true);
    world.wait_condition("CentralReady", "True", "");
}

#[test]
fn broken_certificate_is_not_used() {
    const SECRET_NAME: &str = "central-client";
    let node = "truncated-a";
    let (world, id) = single_gateway("truncated", node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);

    let valid = world.client_secret_data();
    let truncated = &valid["tls.crt"].as_str().unwrap()[..400];
    let patch = json!({"data": {"tls.crt": truncated}});
    world
        .kube
        .merge(SECRET, &world.namespace, SECRET_NAME, patch);
    let condition = world.wait_condition("CentralReady", "False", "");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains(SECRET_NAME), "{message}");
    assert!(message.contains("tls.crt"), "{message}");

    // The last valid certificate stays in use, for new connections too.
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    world.central.northbound.set_proxy_mode(ProxyMode::Open);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    assert!(world.central.gateway_rows().is_empty());

    let patch = json!({"data": valid});
    world
        .kube
        .merge(SECRET, &world.namespace, SECRET_NAME, patch);
    world.wait_condition("CentralReady", "True", "");
}
