//! Removing a node deletes its rows from both databases, in any order of events and after failures.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{NODE, OVN_CHASSIS_NODE, POD};
use test_support::monitor::RowMonitor;
use test_support::sidecar::{pod_manifest, pod_name};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::gateways::bind_port;
use crate::history;

/// The Southbound tables in which ovn-controller registers a chassis.
const CHASSIS_TABLES: [&str; 3] = ["Chassis", "Chassis_Private", "Encap"];

/// Removes the chassis label and the gateway label in one request.
pub fn remove_role_labels(world: &World, node: &str) {
    world.label(node, &[(CHASSIS_LABEL, None), (GATEWAY_LABEL, None)]);
}

/// Monitors the names in the Southbound Chassis table.
pub fn monitor_chassis(world: &World) -> RowMonitor {
    let socket = &world.central.southbound.members[0].socket;
    RowMonitor::start(socket, "OVN_Southbound", "Chassis", "name")
}

/// Waits until the node is an active gateway that is not leaving.
#[track_caller]
pub fn wait_for_active_gateway(world: &World, node: &str) {
    poll_until("the node to be an active gateway", DEFAULT_TIMEOUT, || {
        let record = world.node_status(node).unwrap_or_default();
        if record["leaving"].is_null() && record["gateway"] == true && record["phase"] == "Active" {
            Ok(())
        } else {
            Err(record)
        }
    });
}

/// Starts one gateway that shares five ports with the chassis `foreign`. Returns its system-id.
fn start_gateway(test: &str, node: &str) -> (World, String) {
    let world = World::ready(test, Topology::default().without_northd(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 4, &[(&id, 2), ("foreign", 1)]);
    world.seed_ha_group("lr0", "group0", &[(&id, 2), ("foreign", 1)]);
    (world, id)
}

/// Waits until the node of [`start_gateway`] is removed, and asserts that only `foreign` remains.
#[track_caller]
fn assert_removed(world: &World, node: &str) {
    world.wait_removed(node);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");

    assert_eq!(world.central.gateway_rows(), ["foreign"; 5]);
    for table in ["chassis", "chassis_private", "encap"] {
        let names = world.central.southbound_names(table);
        assert_eq!(names, ["foreign"], "{table}");
    }

    let status = &world.chassis_object()["status"];
    assert!(status["nodes"].is_null(), "{status}");
    assert_eq!(status["desiredNumberScheduled"], 0);
    history::assert_invariants(world);
}

fn power_off(world: &mut World, node: &str) {
    let node = world.node_mut(node);
    node.agent.as_mut().unwrap().kill();
    node.database.kill();
}

/// Waits until the owner label is removed.
#[track_caller]
fn wait_for_owner_label_removal(world: &World, node: &str) {
    poll_until(
        "the owner label to be removed",
        DEFAULT_TIMEOUT,
        || match world.owner_label(node) {
            Some(owner) => Err(owner),
            None => Ok(()),
        },
    );
}

/// Waits for an Event with this reason whose message contains `fragment`. Returns the message.
#[track_caller]
fn wait_for_event(world: &World, reason: &str, fragment: &str) -> String {
    poll_until(
        &format!("a {reason} event about {fragment}"),
        DEFAULT_TIMEOUT,
        || {
            let events = world.events(reason);
            events
                .iter()
                .filter_map(|event| event["message"].as_str())
                .find(|message| message.contains(fragment))
                .map(str::to_owned)
                .ok_or_else(|| json!(events))
        },
    )
}

/// Returns, for each Southbound transaction that deleted from [`CHASSIS_TABLES`], those tables.
///
/// A standalone database file has one JSON record per transaction, in which a deleted row is
/// `null`. See ovsdb(5).
fn read_chassis_deletions(world: &World) -> Vec<Vec<&'static str>> {
    let member = &world.central.southbound.members[0];
    let file = std::fs::read_to_string(member.socket.with_extension("db")).unwrap();

    let mut transactions = Vec::new();
    for line in file.lines().filter(|line| line.starts_with('{')) {
        let record: Value = serde_json::from_str(line).unwrap();
        let tables: Vec<_> = CHASSIS_TABLES
            .into_iter()
            .filter(|table| has_deleted_row(&record[table]))
            .collect();
        if !tables.is_empty() {
            transactions.push(tables);
        }
    }
    transactions
}

fn has_deleted_row(table: &Value) -> bool {
    table
        .as_object()
        .is_some_and(|rows| rows.values().any(Value::is_null))
}

#[test]
fn both_labels_removed_at_once() {
    let node = "both-labels-a";
    let (world, _) = start_gateway("both-labels", node);

    remove_role_labels(&world, node);

    assert_removed(&world, node);
}

#[test]
fn chassis_label_removed_first() {
    let node = "chassis-first-a";
    let (world, _) = start_gateway("chassis-first", node);

    world.label(node, &[(CHASSIS_LABEL, None)]);

    world.wait_job("evacuate", node, "Complete");
    assert_removed(&world, node);
}

#[test]
fn gateway_label_removed_first() {
    let node = "gateway-first-a";
    let (world, _) = start_gateway("gateway-first", node);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    poll_until(
        "the agent to clear the gateway flag",
        DEFAULT_TIMEOUT,
        || {
            let phase = world.chassis_node(node).unwrap()["status"]["lifecycle"]["phase"].clone();
            if phase == "RemovingRows" || phase == "Evacuated" {
                Ok(())
            } else {
                Err(phase)
            }
        },
    );
    world.label(node, &[(CHASSIS_LABEL, None)]);

    assert_removed(&world, node);
}

#[test]
fn node_deleted() {
    let node = "node-deleted-a";
    let (world, _) = start_gateway("node-deleted", node);

    world.kube.delete(NODE, "", node);

    assert_removed(&world, node);
}

#[test]
fn node_deleted_during_drain() {
    let node = "mid-drain-a";
    let (world, _) = start_gateway("mid-drain", node);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.kube.delete(NODE, "", node);

    assert_removed(&world, node);
}

#[test]
fn deregistration_waits_for_pods() {
    let node = "pods-first-a";
    let (mut world, id) = start_gateway("pods-first", node);
    world.keep_pods();
    let mut second = pod_manifest(node);
    second["metadata"]["name"] = json!("second");
    world.kube.create(POD, &world.namespace, second);
    let pods = [pod_name(node), "second".to_owned()];
    let monitor = monitor_chassis(&world);

    remove_role_labels(&world, node);
    wait_for_owner_label_removal(&world, node);
    for pod in &pods {
        world.wait_reconciled();
        assert_eq!(monitor.deletions(&id), 0, "pod {pod} still exists");
        assert_eq!(world.node_status(node).unwrap()["leaving"], true);
        world.force_delete_pod(pod);
    }

    assert_removed(&world, node);
    assert_eq!(monitor.deletions(&id), 1);
}

#[test]
fn returned_chassis_is_only_reported() {
    let node = "returned-a";
    let (mut world, id) = start_gateway("returned", node);
    world.kube.delete(NODE, "", node);
    assert_removed(&world, node);
    let monitor = monitor_chassis(&world);

    // Either the node's ovn-controller is still running, or another machine now has this system-id.
    world.central.seed_chassis(&[&id]);

    let condition = world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    let message = condition["message"].to_string();
    for fragment in [node, &id, "stop ovn-controller", "chassis-del"] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }
    wait_for_event(&world, "RemovedChassisReturned", &id);

    // Deleting the chassis would interrupt the traffic of whatever runs there.
    world.wait_reconciled();
    assert_eq!(monitor.deletions(&id), 0);

    // An administrator runs the command from the message.
    world.central.sbctl(&["chassis-del", &id]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");

    // Another machine takes the node's name, and a Northbound snapshot of the old one is restored.
    world.node_mut(node).agent = None;
    world.node(node).set_external_ids(&[("system-id", "new")]);
    world.create_node_object(node, true, false);
    world.start_agent(node);
    world.wait_applied(node);
    world.seed_gateway_ports("restored", 1, &[(&id, 1)]);
    let fragments = [node, &format!("lrp-del-gateway-chassis PORT {id}")];
    world.wait_condition_message(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &fragments,
    );
    assert!(world.central.gateway_rows().contains(&id));
}

#[test]
fn orphaned_chassis_is_deleted() {
    let node = "no-private-a";
    let (world, id) = start_gateway("no-private", node);
    let uuid = world.central.sbctl(&[
        "--bare",
        "--no-headings",
        "--columns=_uuid",
        "find",
        "chassis_private",
        &format!("name={id}"),
    ]);
    world
        .central
        .sbctl(&["destroy", "chassis_private", uuid.trim()]);

    remove_role_labels(&world, node);

    assert_removed(&world, node);
}

#[test]
fn orphaned_private_row_is_deleted() {
    let node = "only-private-a";
    let (world, id) = start_gateway("only-private", node);
    world.central.sbctl(&["--", "destroy", "chassis", &id]);

    remove_role_labels(&world, node);

    assert_removed(&world, node);
}

#[test]
fn deregistration_is_one_transaction() {
    let node = "atomic-a";
    let (world, _) = start_gateway("atomic", node);

    remove_role_labels(&world, node);

    assert_removed(&world, node);
    assert_eq!(read_chassis_deletions(&world), [CHASSIS_TABLES]);
}

#[test]
fn dead_node_leaves_all_ha_groups() {
    let node = "dead-node-a";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("dead-node", topology, &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    // The node is the only member of every tenth group.
    for group in 0..100 {
        let mut members = vec![(id.as_str(), 2)];
        if group % 10 != 0 {
            members.push(("foreign", 1));
        }
        world.seed_ha_group("lr0", &format!("group{group}"), &members);
    }

    power_off(&mut world, node);
    world.kube.delete(NODE, "", node);

    world.wait_removed(node);
    assert_eq!(world.central.gateway_rows(), ["foreign"; 90]);
    assert!(world.central.chassis_names().is_empty());
    let message = wait_for_event(&world, "PortsWithoutGateway", "group0-port");
    assert!(message.contains(" 10 ports will be left"), "{message}");
    history::assert_invariants(&world);
}

#[test]
fn dead_gateway_pair_is_removed() {
    let nodes = ["dead-pair-a", "dead-pair-b"];
    let topology = Topology::default().without_northd();
    let mut world = World::ready("dead-pair", topology, &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 2), (&b, 1)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 1), (&b, 2)]);
    bind_port(&world, "lr0-p0", &a);
    bind_port(&world, "lr1-p0", &b);

    // Each is the other's only successor, so the ports never move.
    for node in nodes {
        power_off(&mut world, node);
    }
    for node in nodes {
        world.kube.delete(NODE, "", node);
    }

    for node in nodes {
        world.wait_removed(node);
    }
    assert!(world.central.gateway_rows().is_empty());
    assert!(world.central.chassis_names().is_empty());
    for port in ["lr0-p0", "lr1-p0"] {
        wait_for_event(&world, "PortsWithoutGateway", port);
    }
    history::assert_invariants(&world);
}

#[test]
fn dead_agent_does_not_block_removal() {
    let node = "dead-agent-a";
    let (mut world, _) = start_gateway("dead-agent", node);
    world.stop_agent(node);

    remove_role_labels(&world, node);

    assert_removed(&world, node);
}

#[test]
fn relabeling_cancels_removal() {
    let node = "relabel-a";
    let (mut world, id) = start_gateway("relabel", node);
    world.keep_pods();
    remove_role_labels(&world, node);
    poll_until_true("the node to be leaving", DEFAULT_TIMEOUT, || {
        world.node_status(node).unwrap_or_default()["leaving"] == true
    });

    let roles = [(CHASSIS_LABEL, Some("true")), (GATEWAY_LABEL, Some("true"))];
    world.label(node, &roles);

    wait_for_active_gateway(&world, node);
    world.wait_applied(node);
    assert_eq!(world.recorded_system_id(node), id);
    assert!(world.owner_label(node).is_some());
    history::assert_invariants(&world);
}

#[test]
fn removal_survives_lost_chassis_node() {
    let node = "stray-a";
    let (mut world, id) = start_gateway("stray", node);
    world
        .central
        .sbctl(&["set", "chassis", &id, "hostname=stray-a.example"]);

    // The labels and the OVNChassisNode are removed while the controller is down.
    world.controllers[0].kill();
    remove_role_labels(&world, node);
    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    let patch = json!({"metadata": {"finalizers": null}});
    let patched = world
        .kube
        .try_merge(OVN_CHASSIS_NODE, &world.namespace, node, "", &patch);
    if let Err(error) = patched {
        assert_eq!(error.code, 404, "{error}");
    }
    world.start_controller(&[], &[]);

    wait_for_owner_label_removal(&world, node);
    assert_removed(&world, node);
}

#[test]
fn other_finalizers_are_kept() {
    const OTHER: &str = "backup.example/hold";
    let node = "held-a";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("held", topology, &[node], &[node]);
    let finalizers = || world.chassis_node(node).unwrap()["metadata"]["finalizers"].take();
    let set_finalizers = |all: Value| {
        let patch = json!({"metadata": {"finalizers": all}});
        let kube = &world.kube;
        kube.merge(OVN_CHASSIS_NODE, &world.namespace, node, patch);
    };
    set_finalizers(json!([finalizers()[0], OTHER]));

    // An object that was deleted by hand stays in use for as long as it exists.
    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    poll_until_true("our finalizer to be removed", DEFAULT_TIMEOUT, || {
        finalizers() == json!([OTHER])
    });
    remove_role_labels(&world, node);
    poll_until_true("the node to leave", DEFAULT_TIMEOUT, || {
        world.node_status(node).is_none()
    });
    world.wait_reconciled();
    assert_eq!(finalizers(), json!([OTHER]));

    world.label(node, &[(CHASSIS_LABEL, Some("true"))]);
    set_finalizers(Value::Null);
    world.start_agent(node);
    world.wait_applied(node);
}
