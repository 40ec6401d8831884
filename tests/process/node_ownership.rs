//! A node never takes over the system-id or tunnel address of another machine by accident.

use std::time::Duration;

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{NODE, OVN_CHASSIS};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::history;
use crate::node_removal::{monitor_chassis, remove_role_labels};
use crate::system_id::set_system_id;

const ADOPT_ANNOTATION: &str = "ovn.openstack.c5c3.io/adopt-system-id";

/// How long the controller postpones a status update that no drain waits for.
const STATUS_BATCH_DELAY: Duration = Duration::from_secs(1);

/// The system-id and host name of a chassis outside Kubernetes.
pub const EXTERNAL_ID: &str = "bare-metal";
const EXTERNAL_HOST: &str = "rack-9";

pub fn annotate(world: &World, node: &str, key: &str, value: &str) {
    let patch = json!({"metadata": {"annotations": {key: value}}});
    world.kube.merge(NODE, "", node, patch);
}

fn set_system_uuid(world: &World, node: &str, uuid: &str) {
    let status = json!({"nodeInfo": {
        "architecture": "",
        "bootID": "",
        "containerRuntimeVersion": "",
        "kernelVersion": "",
        "kubeProxyVersion": "",
        "kubeletVersion": "",
        "machineID": "",
        "operatingSystem": "",
        "osImage": "",
        "systemUUID": uuid,
    }});
    world.kube.merge_status(NODE, "", node, status);
}

/// Registers a chassis outside Kubernetes that hosts three gateway ports.
pub fn seed_external_chassis(world: &World) {
    world.central.seed_chassis(&[EXTERNAL_ID]);
    let hostname = format!("hostname={EXTERNAL_HOST}");
    world
        .central
        .sbctl(&["set", "chassis", EXTERNAL_ID, &hostname]);
    world.seed_gateway_ports("lr0", 3, &[(EXTERNAL_ID, 2)]);
}

/// Waits until the node's status reports that its system-id belongs to the external chassis.
#[track_caller]
pub fn wait_for_rejection(world: &World, node: &str) {
    let message = poll_until("the system-id to be rejected", DEFAULT_TIMEOUT, || {
        let drain = world.chassis_node(node).unwrap_or_default()["status"]["lifecycle"].clone();
        if drain["reason"] == "ForeignSystemID" {
            Ok(drain["message"].to_string())
        } else {
            Err(drain)
        }
    });
    for fragment in [EXTERNAL_ID, EXTERNAL_HOST, ADOPT_ANNOTATION] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }
}

#[test]
fn external_id_needs_a_confirmation() {
    let node = "adopt-id-a";
    let mut world = World::new("adopt-id", Topology::default().without_northd());
    world.create_chassis(json!({}));
    seed_external_chassis(&world);
    world.add_node(node, true, false);
    set_system_id(&world, node, EXTERNAL_ID);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    wait_for_rejection(&world, node);
    world.wait_condition_message("NodesReady", "False", "ForeignSystemID", &[EXTERNAL_ID]);

    // Removing the node leaves the rows of the external chassis in place.
    remove_role_labels(&world, node);
    world.wait_removed(node);
    assert_eq!(world.central.gateway_rows(), [EXTERNAL_ID; 3]);
    assert_eq!(world.central.chassis_names(), [EXTERNAL_ID]);

    world.label(node, &[(CHASSIS_LABEL, Some("true"))]);
    world.start_agent(node);
    annotate(&world, node, ADOPT_ANNOTATION, EXTERNAL_ID);

    world.wait_applied(node);
    assert_eq!(world.recorded_system_id(node), EXTERNAL_ID);
}

/// ovn-ic may register the system-id of a removed node as a remote chassis.
#[test]
fn remote_chassis_is_not_deleted() {
    let node = "remote-a";
    let world = World::ready("remote", Topology::default().without_northd(), &[node], &[]);
    let id = world.recorded_system_id(node);
    world.label(node, &[(CHASSIS_LABEL, None)]);
    world.wait_removed(node);
    let monitor = monitor_chassis(&world);

    world.central.seed_chassis(&[&id]);
    world
        .central
        .sbctl(&["set", "chassis", &id, "other_config:is-remote=true"]);

    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    world.wait_reconciled();
    assert_eq!(monitor.deletions(&id), 0);
}

#[test]
fn node_changes_owner_without_warning() {
    let node = "new-owner-a";
    let mut world = World::ready(
        "new-owner",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    let spec = World::chassis_spec(&json!({"nodeSelector": {"rack": "2"}, "gateway": null}));
    let second = json!({"metadata": {"name": "second"}, "spec": spec});
    world.kube.create(OVN_CHASSIS, &world.namespace, second);

    world.label(node, &[(CHASSIS_LABEL, None), ("rack", Some("2"))]);
    poll_until_true("the new OVNChassisNode", DEFAULT_TIMEOUT, || {
        world.chassis_node(node).unwrap_or_default()["spec"]["chassisName"] == "second"
    });
    world.start_agent(node);
    poll_until(
        "the second OVNChassis to own the node",
        DEFAULT_TIMEOUT,
        || {
            let chassis_node = world.chassis_node(node).unwrap_or_default();
            let owner = &chassis_node["metadata"]["ownerReferences"][0]["name"];
            if owner == "second" && chassis_node["spec"]["systemID"] == id {
                Ok(())
            } else {
                Err(chassis_node)
            }
        },
    );

    // The node's ovn-controller registers again.
    world.reconcile_rows_of(&id, || world.central.seed_chassis(&[&id]));
    world.wait_reconciled_after(STATUS_BATCH_DELAY);
    let removed_nodes = &world.chassis_object()["status"]["removedNodes"];
    assert!(removed_nodes[0]["returned"].is_null(), "{removed_nodes}");
    assert_eq!(world.events("RemovedChassisReturned"), [] as [Value; 0]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn renamed_machine_keeps_its_chassis() {
    const SYSTEM_UUID: &str = "4c4c4544-0042";
    let old = "renamed-old";
    let new = "renamed-new";
    let mut world = World::ready(
        "renamed",
        Topology::default().without_northd(),
        &[old],
        &[old],
    );
    set_system_uuid(&world, old, SYSTEM_UUID);
    let id = world.recorded_system_id(old);
    poll_until("the system UUID to be recorded", DEFAULT_TIMEOUT, || {
        let spec = world.chassis_node(old).unwrap_or_default()["spec"].clone();
        if spec["machine"] == SYSTEM_UUID {
            Ok(())
        } else {
            Err(spec)
        }
    });
    world.central.seed_chassis(&[&id]);
    let hostname = format!("hostname={old}");
    world.central.sbctl(&["set", "chassis", &id, &hostname]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);
    let monitor = monitor_chassis(&world);

    // The machine comes back with the same system-id under another node name.
    world.stop_agent(old);
    world.add_node(new, true, true);
    set_system_uuid(&world, new, SYSTEM_UUID);
    set_system_id(&world, new, &id);
    world.start_agent(new);
    world.wait_condition("NodesReady", "False", "DuplicateSystemID");

    world.kube.delete(NODE, "", old);
    world.wait_applied(new);
    assert_eq!(world.recorded_system_id(new), id);
    world.wait_removed(old);
    assert_eq!(monitor.deletions(&id), 0, "the Chassis row must stay");
    assert_eq!(world.central.gateway_rows(), [id.as_str(); 2]);
    history::assert_invariants(&world);
}

#[test]
fn duplicate_encap_ip_is_reported() {
    const ENCAP_IP: &str = "192.0.2.77";
    let first = "same-ip-a";
    let second = "same-ip-b";
    let mut world = World::new("same-ip", Topology::default().without_northd());
    world.create_chassis(json!({}));
    for node in [first, second] {
        world.add_node(node, true, false);
        world
            .node(node)
            .set_external_ids(&[("ovn-encap-ip", ENCAP_IP)]);
    }
    world.start_controller(&[], &[]);
    world.start_agent(first);
    world.wait_applied(first);
    let id = world.recorded_system_id(first);
    let name = format!("name={id}");
    let add_chassis = ["chassis-add", &id, "geneve", ENCAP_IP];
    let add_private = ["--", "create", "chassis_private", &name];
    world.central.sbctl(&[add_chassis, add_private].concat());

    world.start_agent(second);
    let condition = world.wait_condition("NodesReady", "False", "TunnelAddressTaken");
    let message = condition["message"].to_string();
    for fragment in [second, ENCAP_IP, &id, "chassis-del"] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }

    // The command from the message resolves the conflict.
    world.central.sbctl(&["chassis-del", &id]);
    world.wait_condition("NodesReady", "True", "");
}

#[test]
fn evacuated_node_reports_ip_conflict() {
    let node = "former-a";
    let topology = Topology::default().without_northd();
    let world = World::ready("former-gateway", topology, &[node], &[node]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);

    let encap_ip = &world.node(node).encap_ip;
    world
        .central
        .sbctl(&["chassis-add", "leftover", "geneve", encap_ip]);
    let fragments = [node, "chassis-del leftover"];
    world.wait_condition_message("NodesReady", "False", "TunnelAddressTaken", &fragments);

    world.central.sbctl(&["chassis-del", "leftover"]);
    world.wait_condition("NodesReady", "True", "");
}
