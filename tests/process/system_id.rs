//! A node keeps its system-id when any of our records is lost.

use serde_json::json;
use test_support::central::Topology;
use test_support::kube_api::{CONFIG_MAP, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::poll_until;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::history;
use crate::node_removal::{remove_role_labels, wait_for_active_gateway};

/// Writes a system-id to the node's Open vSwitch database.
pub fn set_system_id(world: &World, node: &str, id: &str) {
    let setting = format!("external_ids:system-id=\"{id}\"");
    world
        .node(node)
        .vsctl(&["set", "open_vswitch", ".", &setting]);
}

/// Starts one gateway. Returns its system-id.
fn start_gateway(test: &str, node: &str) -> (World, String) {
    let world = World::ready(test, Topology::default().without_northd(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    assert_eq!(world.node(node).system_id(), id);
    (world, id)
}

/// Asserts that both the OVNChassis status and the node's database have this system-id.
#[track_caller]
fn assert_system_id(world: &World, node: &str, id: &str) {
    assert_eq!(world.recorded_system_id(node), id);
    assert_eq!(world.node(node).system_id(), id);
}

fn config_map_name(world: &World) -> String {
    format!("{}-nodes", world.chassis)
}

fn clear_status_nodes(world: &World) {
    let status = json!({"nodes": null});
    world
        .kube
        .merge_status(OVN_CHASSIS, &world.namespace, &world.chassis, status);
}

#[test]
fn survives_config_map_or_status_loss() {
    let node = "lost-status-a";
    let (world, id) = start_gateway("lost-status", node);

    let name = config_map_name(&world);
    world.kube.delete(CONFIG_MAP, &world.namespace, &name);
    poll_until("the ConfigMap to be recreated", DEFAULT_TIMEOUT, || {
        let config_map = world.kube.get(CONFIG_MAP, &world.namespace, &name);
        let entry = config_map.unwrap_or_default()["data"][node].to_string();
        if entry.contains(&format!("SYSTEM_ID={id}")) {
            Ok(())
        } else {
            Err(entry)
        }
    });

    clear_status_nodes(&world);
    poll_until("status.nodes to be restored", DEFAULT_TIMEOUT, || {
        let record = world.node_status(node).unwrap_or_default();
        if record["systemID"] == id && record["gateway"] == true {
            Ok(())
        } else {
            Err(record)
        }
    });
    assert_eq!(world.node(node).system_id(), id);
}

#[test]
fn survives_loss_of_all_records() {
    let node = "lost-all-a";
    let (mut world, id) = start_gateway("lost-all", node);

    // Only the Node's annotation and the node's database still have the system-id.
    world.controllers[0].kill();
    let config_map = config_map_name(&world);
    world.kube.delete(CONFIG_MAP, &world.namespace, &config_map);
    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    clear_status_nodes(&world);
    world.start_controller(&[], &[]);

    world.wait_applied(node);
    assert_system_id(&world, node, &id);
}

#[test]
fn recreated_node_has_no_stale_rows() {
    let node = "recreated-a";
    let (mut world, id) = start_gateway("recreated", node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);

    world.kube.delete(NODE, "", node);
    world.wait_removed(node);
    assert!(world.central.chassis_names().is_empty());
    assert!(world.central.gateway_rows().is_empty());

    world.create_node_object(node, true, true);
    world.start_agent(node);
    world.wait_applied(node);
    assert_eq!(world.recorded_system_id(node), world.node(node).system_id());
    let nodes = &world.chassis_object()["status"]["nodes"];
    assert_eq!(nodes.as_array().map(Vec::len), Some(1), "{nodes}");
    history::assert_invariants(&world);
}

#[test]
fn survives_immediate_node_recreation() {
    let node = "replaced-a";
    let (mut world, id) = start_gateway("replaced", node);
    world.keep_pods();

    world.kube.delete(NODE, "", node);
    world.create_node_object(node, true, true);

    wait_for_active_gateway(&world, node);
    assert_system_id(&world, node, &id);
}

#[test]
fn duplicate_id_is_rejected() {
    let first = "twin-a";
    let second = "twin-b";
    let mut world = World::new("duplicate-id", Topology::default().without_northd());
    world.create_chassis(json!({}));
    for node in [first, second] {
        world.add_node(node, true, false);
        set_system_id(&world, node, "twin");
    }
    world.start_controller(&[], &[]);
    world.start_agent(first);
    world.wait_applied(first);

    world.start_agent(second);
    poll_until("a message that names both nodes", DEFAULT_TIMEOUT, || {
        let reports = [
            world.chassis_object()["status"]["conditions"].to_string(),
            world.node_status(second).unwrap_or_default().to_string(),
        ];
        let names_both = reports
            .iter()
            .any(|report| report.contains(first) && report.contains(second));
        if names_both {
            Ok(())
        } else {
            Err(reports.join(" "))
        }
    });
    let chassis_node = world.chassis_node(second).unwrap();
    assert_ne!(chassis_node["spec"]["systemID"], "twin", "{chassis_node}");
    assert_eq!(world.recorded_system_id(first), "twin");

    // Fixing the system-id on the second node is sufficient.
    set_system_id(&world, second, "twin-two");
    world.wait_applied(second);
    assert_eq!(world.recorded_system_id(second), "twin-two");
}

/// Rows are matched by system-id, never by node name or host name.
#[test]
fn same_hostname_chassis_is_kept() {
    let node = "namesake-a";
    let fqdn = "namesake-a.rack.example";
    let (world, id) = start_gateway("namesake", node);
    for (chassis, hostname) in [(id.as_str(), fqdn), ("bare-metal", node), (node, fqdn)] {
        world.central.seed_chassis(&[chassis]);
        let setting = format!("hostname={hostname}");
        world.central.sbctl(&["set", "chassis", chassis, &setting]);
    }
    world.seed_gateway_ports("lr0", 2, &[("bare-metal", 3), (node, 2), (&id, 1)]);

    remove_role_labels(&world, node);

    world.wait_removed(node);
    assert_eq!(world.central.chassis_names(), ["bare-metal", node]);
    assert_eq!(
        world.central.gateway_rows(),
        ["bare-metal", "bare-metal", node, node]
    );
}

#[test]
fn long_and_dotted_node_names_drain() {
    // 253 characters, the maximum for a DNS subdomain name.
    let longest = [
        "a".repeat(63),
        "b".repeat(63),
        "c".repeat(63),
        "d".repeat(61),
    ]
    .join(".");
    let nodes = ["node.with.dots", longest.as_str()];
    let world = World::ready(
        "names",
        Topology::default().without_northd(),
        &nodes,
        &nodes,
    );
    world.let_last_gateway_leave();

    for (index, node) in nodes.into_iter().enumerate() {
        let id = world.recorded_system_id(node);
        world.central.seed_chassis(&[&id]);
        world.seed_gateway_ports(&format!("lr{index}"), 1, &[(&id, 2)]);

        world.label_confirmed(node, &[(GATEWAY_LABEL, None)]);
        world.wait_job("apply", node, "Complete");
        world.wait_job("evacuate", node, "Complete");

        world.label(node, &[(CHASSIS_LABEL, None)]);
        world.wait_job("chassis-del", node, "Complete");
        world.wait_removed(node);
    }
    assert!(world.central.chassis_names().is_empty());
    history::assert_invariants(&world);
}
