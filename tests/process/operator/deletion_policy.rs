//! `deletionPolicy: Drain`, which removes the nodes of an OVNChassis that is deleted.

use serde_json::json;
use test_support::Mode;
use test_support::central::Topology;
use test_support::kube_api::{NAMESPACE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::world::World;

use crate::chassis_ownership::{delete_chassis, wait_for_chassis_deletion};
use crate::cli::{assert_exit, spawn_in_namespace};
use crate::cordon::gateway_pair_in;
use crate::gateways::{bind_port, patch_spec};
use crate::make_before_break::wait_lowered;
use crate::workload_protection::check_orphan_cascade;

#[test]
fn drain_survives_chassis_deletion() {
    let (world, [a, b]) = gateway_pair_in(
        Mode::Operator,
        "leaves-all",
        ["leaves-a", "leaves-b"],
        json!({}),
    );
    let policy = json!({"spec": {"deletionPolicy": "Drain"}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, policy);

    let drain = spawn_in_namespace(&world, "drain leaves-a");
    wait_lowered(&world, &a);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    bind_port(&world, "lr0-p0", &b);
    assert_exit(
        drain,
        0,
        &["node/leaves-a drained", "conf.db and the bridges br-int"],
    );
    assert!(!world.central.chassis_names().contains(&a));
}

#[test]
fn drain_policy_removes_rows() {
    let nodes = ["policy-a", "policy-b"];
    let topology = Topology::default().without_northd();
    let world = World::ready_with_operator("drain-policy", topology, &nodes, &["policy-a"]);
    patch_spec(&world, json!({"deletionPolicy": "Drain"}));
    let ids = nodes.map(|node| world.recorded_system_id(node));
    for id in &ids {
        world.central.seed_chassis(&[id]);
    }
    world.seed_gateway_ports("lr0", 2, &[(&ids[0], 2), ("foreign", 1)]);

    delete_chassis(&world);
    wait_for_chassis_deletion(&world);

    assert!(world.central.chassis_names().is_empty());
    assert_eq!(world.central.gateway_rows(), ["foreign", "foreign"]);
}

/// With `--cascade=foreground`, the garbage collector deletes the OVNChassisNodes immediately.
#[test]
fn drain_policy_survives_cascade() {
    let node = "cascade-a";
    let mut world = World::ready_with_operator(
        "cascade",
        Topology::default().without_northd(),
        &[node],
        &[node],
    );
    patch_spec(&world, json!({"deletionPolicy": "Drain"}));
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 2)]);

    world.controllers[0].kill();
    delete_chassis(&world);
    world.kube.delete(OVN_CHASSIS_NODE, &world.namespace, node);
    world.start_controller(&[], &[]);
    wait_for_chassis_deletion(&world);

    assert!(world.central.chassis_names().is_empty());
    assert!(world.central.gateway_rows().is_empty());
    assert_eq!(world.owner_label(node), None);
}

#[test]
fn drain_policy_allows_namespace_deletion() {
    let node = "terminating-a";
    let world = World::ready_with_operator(
        "terminating",
        Topology::default().without_northd(),
        &[node],
        &[node],
    );
    patch_spec(&world, json!({"deletionPolicy": "Drain"}));

    world.kube.delete(NAMESPACE, "", &world.namespace);
    delete_chassis(&world);
    wait_for_chassis_deletion(&world);

    assert_eq!(world.owner_label(node), None);
}

#[test]
fn orphan_cascade_overrides_the_drain_policy() {
    check_orphan_cascade(Mode::Operator, json!({"deletionPolicy": "Drain"}));
}
