//! The operator gives each node a system-id, and restores it when the node's database is lost.

use ovn_chassis_api::names::SYSTEM_ID_ANNOTATION;
use serde_json::json;
use test_support::central::Topology;
use test_support::kube_api::{CONFIG_MAP, NODE};
use test_support::poll_until;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::node_ownership::{EXTERNAL_ID, annotate, seed_external_chassis, wait_for_rejection};
use crate::node_removal::remove_role_labels;
use crate::system_id::set_system_id;

fn start_gateway(test: &str, node: &str) -> (World, String) {
    let world =
        World::ready_with_operator(test, Topology::default().without_northd(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    assert_eq!(world.node(node).system_id(), id);
    (world, id)
}

#[test]
fn survives_database_loss() {
    let name = "lost-db-a";
    let (mut world, id) = start_gateway("lost-db", name);

    world.node_mut(name).wipe_database();

    let node = world.node(name);
    node.wait_external_id("system-id", &id);
    poll_until("the other settings to be restored", DEFAULT_TIMEOUT, || {
        let options = node.external_id("ovn-cms-options");
        if options.contains("enable-chassis-as-gw") && !node.external_id("ovn-remote").is_empty() {
            Ok(())
        } else {
            Err(options)
        }
    });
    assert_eq!(world.recorded_system_id(name), id);
}

#[test]
fn survives_database_and_agent_loss() {
    let name = "lost-agent-a";
    let (mut world, id) = start_gateway("lost-agent", name);

    let node = world.node_mut(name);
    node.agent.as_mut().unwrap().kill();
    node.wipe_database();
    node.agent.as_mut().unwrap().respawn();

    node.wait_external_id("system-id", &id);
    assert_eq!(world.recorded_system_id(name), id);
}

/// Starts one chassis whose database already has a system-id.
fn start_with_existing_id(test: &str, node: &str, id: &str) -> World {
    let mut world = World::with_operator(test, Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, false);
    set_system_id(&world, node, id);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world
}

#[test]
fn existing_id_is_adopted() {
    let node = "existing-id-a";
    let id = "rack7.host-3";
    let world = start_with_existing_id("existing-id", node, id);

    world.wait_applied(node);
    assert_eq!(world.recorded_system_id(node), id);
    let object = world.kube.get(NODE, "", node).unwrap();
    let annotations = &object["metadata"]["annotations"];
    assert_eq!(annotations["ovn.openstack.c5c3.io/system-id"], id);

    // Once recorded, the system-id overrides later changes on the node.
    set_system_id(&world, node, "other");
    world.node(node).wait_external_id("system-id", id);
}

#[test]
fn external_id_is_rejected() {
    let mut world = World::with_operator("external-id", Topology::default().without_northd());
    world.create_chassis(json!({}));
    seed_external_chassis(&world);

    // Each node gets the system-id from another source before the controller starts.
    let by_annotation = "external-a";
    let by_database = "external-b";
    let by_config_map = "external-c";
    let nodes = [by_annotation, by_database, by_config_map];
    for node in nodes {
        world.add_node(node, false, false);
    }
    annotate(&world, by_annotation, SYSTEM_ID_ANNOTATION, EXTERNAL_ID);
    set_system_id(&world, by_database, EXTERNAL_ID);
    let config_map = json!({
        "metadata": {"name": format!("{}-nodes", world.chassis)},
        "data": {by_config_map: format!("SYSTEM_ID={EXTERNAL_ID}\n")},
    });
    world.kube.create(CONFIG_MAP, &world.namespace, config_map);

    world.start_controller(&[], &[]);
    for node in nodes {
        let roles = [(CHASSIS_LABEL, Some("true")), (GATEWAY_LABEL, Some("true"))];
        world.label(node, &roles);
        world.start_agent(node);
    }

    for node in [by_annotation, by_database] {
        wait_for_rejection(&world, node);
        let remote = world.node(node).external_id("ovn-remote");
        assert_eq!(remote, "", "{node} must not be configured");
    }
    let condition = world.wait_condition("NodesReady", "False", "ForeignSystemID");
    let message = condition["message"].to_string();
    assert!(message.contains(EXTERNAL_ID), "{message}");
    world.wait_applied(by_config_map);
    assert_ne!(world.recorded_system_id(by_config_map), EXTERNAL_ID);

    // Removing the nodes leaves the rows of the external chassis in place.
    for node in nodes {
        remove_role_labels(&world, node);
        world.wait_removed(node);
    }
    assert_eq!(world.central.gateway_rows(), [EXTERNAL_ID; 3]);
    for table in ["chassis", "chassis_private", "encap"] {
        let names = world.central.southbound_names(table);
        assert_eq!(names, [EXTERNAL_ID], "{table}");
    }
}
