//! Field cases 35 to 37, 51 and 52: what belongs to another machine stays that machine's.
use std::time::Duration;

use serde_json::{Value, json};

use crate::history;
use test_support::central::Shape;
use test_support::kube_api::{CONFIG_MAP, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::monitor::RowMonitor;
use test_support::until;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, SOON, World};

const NOTED: &str = "ovn.openstack.c5c3.io/system-id";
const ADOPT: &str = "ovn.openstack.c5c3.io/adopt-system-id";

fn annotate(world: &World, node: &str, key: &str, value: &str) {
    world.kube.merge(
        NODE,
        "",
        node,
        json!({"metadata": {"annotations": {key: value}}}),
    );
}

/// Waits until the node's object says why it is left alone.
fn wait_refused(world: &World, node: &str, id: &str) {
    let said = until("the node's object to name the other host", SOON, || {
        let drain = world.chassis_node(node).unwrap_or_default()["status"]["drain"].clone();
        if drain["reason"] == "ForeignSystemID" {
            Ok(drain["message"].to_string())
        } else {
            Err(drain)
        }
    });
    for word in [id, "rack-9", ADOPT] {
        assert!(said.contains(word), "{word}: {said}");
    }
}

/// A machine outside Kubernetes: registered, with gateway ports.
fn seed_bare_metal(world: &World) {
    world.central.seed_chassis(&["bare-metal"]);
    world
        .central
        .sbctl(&["set", "chassis", "bare-metal", "hostname=rack-9"]);
    world.seed_gateway_ports("lr0", 3, &[("bare-metal", 2)]);
}

#[test]
fn field35_a_node_cannot_claim_the_id_of_a_machine_outside_kubernetes() {
    let mut world = World::new("field35", Shape::default().without_northd());
    world.create_chassis(json!({}));
    seed_bare_metal(&world);
    // By our own note, by its database, and by what stands in the ConfigMap while nobody leads.
    for node in ["field35-a", "field35-b", "field35-c"] {
        world.add_node(node, false, false);
    }
    annotate(&world, "field35-a", NOTED, "bare-metal");
    world.node("field35-b").vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "external_ids:system-id=bare-metal",
    ]);
    let view = json!({"metadata": {"name": format!("{}-nodes", world.chassis)}, "data": {"field35-c": "SYSTEM_ID=bare-metal\n"}});
    world.kube.create(CONFIG_MAP, &world.namespace, view);
    world.start_controller(&[], &[]);
    for node in ["field35-a", "field35-b", "field35-c"] {
        world.label(
            node,
            &[(CHASSIS_LABEL, Some("true")), (GATEWAY_LABEL, Some("true"))],
        );
        world.start_agent(node);
    }
    for node in ["field35-a", "field35-b"] {
        wait_refused(&world, node, "bare-metal");
        assert!(
            world.node(node).external_id("ovn-remote").is_empty(),
            "nothing is written on {node}"
        );
    }
    let condition = world.wait_condition("NodesReady", "False", "ForeignSystemID");
    assert!(
        condition["message"].to_string().contains("bare-metal"),
        "{condition}"
    );
    world.wait_applied("field35-c");
    assert_ne!(world.recorded_system_id("field35-c"), "bare-metal");

    for node in ["field35-a", "field35-b", "field35-c"] {
        world.label(node, &[(CHASSIS_LABEL, None), (GATEWAY_LABEL, None)]);
        world.wait_forgotten(node);
    }
    assert_eq!(world.central.gateway_rows(), ["bare-metal"; 3]);
    for table in ["chassis", "chassis_private", "encap"] {
        assert_eq!(
            world.central.southbound_names(table),
            ["bare-metal"],
            "{table}"
        );
    }
}

#[test]
fn field35_an_administrator_may_say_that_the_registration_is_the_nodes() {
    let mut world = World::new("field35-adopt", Shape::default().without_northd());
    world.create_chassis(json!({}));
    seed_bare_metal(&world);
    world.add_node("field35-d", true, false);
    world.node("field35-d").vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "external_ids:system-id=bare-metal",
    ]);
    world.start_controller(&[], &[]);
    world.start_agent("field35-d");
    wait_refused(&world, "field35-d", "bare-metal");
    annotate(&world, "field35-d", ADOPT, "bare-metal");
    world.wait_applied("field35-d");
    assert_eq!(world.recorded_system_id("field35-d"), "bare-metal");
}

#[test]
fn field36_an_id_that_an_interconnection_daemon_registers_again_is_reported_only() {
    let world = World::ready(
        "field36",
        Shape::default().without_northd(),
        &["field36-a"],
        &[],
    );
    let id = world.recorded_system_id("field36-a");
    world.label("field36-a", &[(CHASSIS_LABEL, None)]);
    world.wait_forgotten("field36-a");
    let registrations = RowMonitor::start(
        &world.central.southbound.members[0].socket,
        "OVN_Southbound",
        "Chassis",
        "name",
    );
    world.central.seed_chassis(&[&id]);
    world
        .central
        .sbctl(&["set", "chassis", &id, "other_config:is-remote=true"]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(registrations.deletions(&id), 0);
}

#[test]
fn field37_a_node_moves_from_one_chassis_object_to_another_without_a_warning() {
    let world = World::ready(
        "field37",
        Shape::default().without_northd(),
        &["field37-a"],
        &[],
    );
    let id = world.recorded_system_id("field37-a");
    world.central.seed_chassis(&[&id]);
    let spec = World::chassis_spec(&json!({"nodeSelector": {"rack": "2"}, "gateway": null}));
    world.kube.create(
        OVN_CHASSIS,
        &world.namespace,
        json!({"metadata": {"name": "second"}, "spec": spec}),
    );
    world.label("field37-a", &[(CHASSIS_LABEL, None), ("rack", Some("2"))]);
    until("the node to belong to the other OVNChassis", SOON, || {
        let object = world
            .kube
            .get(OVN_CHASSIS_NODE, &world.namespace, "field37-a")
            .unwrap_or(Value::Null);
        let owner = object["metadata"]["ownerReferences"][0]["name"].clone();
        if owner == "second" && object["spec"]["systemID"] == json!(id) {
            Ok(())
        } else {
            Err(object)
        }
    });
    // Its ovn-controller registers again.
    world.central.seed_chassis(&[&id]);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(world.events("DepartedChassisReturned"), [] as [Value; 0]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn field51_a_machine_under_a_new_name_takes_its_registration_over() {
    let mut world = World::ready(
        "field51",
        Shape::default().without_northd(),
        &["field51-a"],
        &["field51-a"],
    );
    let machine = |world: &World, node: &str| {
        world.kube.merge_status(
            NODE,
            "",
            node,
            json!({"nodeInfo": node_info("4c4c4544-0042")}),
        );
    };
    machine(&world, "field51-a");
    let id = world.recorded_system_id("field51-a");
    until("the machine to be known", SOON, || {
        let spec = world.chassis_node("field51-a").unwrap_or_default()["spec"].clone();
        if spec["machine"] == "4c4c4544-0042" {
            Ok(())
        } else {
            Err(spec)
        }
    });
    world.central.seed_chassis(&[&id]);
    world
        .central
        .sbctl(&["set", "chassis", &id, "hostname=field51-a"]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);
    let registrations = RowMonitor::start(
        &world.central.southbound.members[0].socket,
        "OVN_Southbound",
        "Chassis",
        "name",
    );

    // The same database comes up under another name.
    world.node_mut("field51-a").agent.as_mut().unwrap().kill();
    world.add_node("field51-new", true, true);
    machine(&world, "field51-new");
    world.node("field51-new").vsctl(&[
        "set",
        "open_vswitch",
        ".",
        &format!("external_ids:system-id={id}"),
    ]);
    world.start_agent("field51-new");
    world.wait_condition("NodesReady", "False", "DuplicateSystemID");
    world.kube.delete(NODE, "", "field51-a");
    world.wait_applied("field51-new");
    assert_eq!(world.recorded_system_id("field51-new"), id);
    world.wait_forgotten("field51-a");
    assert_eq!(registrations.deletions(&id), 0, "no gap");
    assert_eq!(world.central.gateway_rows(), [id.as_str(); 2]);
    history::assert_holds(&world);
}

#[test]
fn field52_two_nodes_with_one_tunnel_address_are_told_apart() {
    let mut world = World::new("field52", Shape::default().without_northd());
    world.create_chassis(json!({}));
    for node in ["field52-a", "field52-b"] {
        world.add_node(node, true, false);
        world.node_mut(node).encap_ip = "192.0.2.77".into();
    }
    world.start_controller(&[], &[]);
    world.start_agent("field52-a");
    world.wait_applied("field52-a");
    let id = world.recorded_system_id("field52-a");
    let private = format!("name={id}");
    world.central.sbctl(&[
        "chassis-add",
        &id,
        "geneve",
        "192.0.2.77",
        "--",
        "create",
        "chassis_private",
        &private,
    ]);
    world.start_agent("field52-b");
    let condition = world.wait_condition("NodesReady", "False", "TunnelAddressTaken");
    let message = condition["message"].to_string();
    for word in ["field52-b", "192.0.2.77", &id, "chassis-del"] {
        assert!(message.contains(word), "{word}: {message}");
    }
    // It was only a leftover.
    world.central.sbctl(&["chassis-del", &id]);
    world.wait_condition("NodesReady", "True", "");
}

#[test]
fn field52_a_former_gateway_says_that_its_tunnel_address_is_taken() {
    let world = World::ready(
        "field52-former",
        Shape::default().without_northd(),
        &["former-a"],
        &["former-a"],
    );
    world.label("former-a", &[(test_support::world::GATEWAY_LABEL, None)]);
    world.wait_evacuated("former-a");
    world.central.sbctl(&[
        "chassis-add",
        "leftover",
        "geneve",
        &world.node("former-a").encap_ip,
    ]);
    world.wait_said(
        "NodesReady",
        "False",
        "TunnelAddressTaken",
        &["former-a", "chassis-del leftover"],
    );
    world.central.sbctl(&["chassis-del", "leftover"]);
    world.wait_condition("NodesReady", "True", "");
}

fn node_info(machine: &str) -> Value {
    let empty = [
        "architecture",
        "bootID",
        "containerRuntimeVersion",
        "kernelVersion",
        "kubeProxyVersion",
        "kubeletVersion",
    ];
    let mut info: Value = empty
        .into_iter()
        .chain(["machineID", "operatingSystem", "osImage"])
        .map(|k| (k.to_owned(), json!("")))
        .collect();
    info["systemUUID"] = json!(machine);
    info
}
