//! Colliding Job names, OVNChassis that select the same node, and the deletion of an OVNChassis.

use std::collections::HashMap;

use rstest::rstest;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{NAMESPACE, NODE, OVN_CENTRAL, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::sidecar::grant_permissions;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World, hash8};
use test_support::{poll_until, poll_until_true};

use crate::gateways::wait_for_message;

/// The node that two OVNChassis select.
const SHARED_NODE: &str = "shared-a";

/// Returns a world in which all `nodes` are gateways.
fn world_with_gateways(test: &str, nodes: &[&str]) -> World {
    World::ready(test, Topology::default().without_northd(), nodes, nodes)
}

pub fn delete_chassis(world: &World) {
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
}

#[track_caller]
pub fn wait_for_chassis_deletion(world: &World) {
    poll_until_true("the OVNChassis to be deleted", DEFAULT_TIMEOUT, || {
        world.chassis_object().is_null()
    });
}

/// Finds two node names with the same Job names. A 32-bit hash collides after about 80,000 names.
fn find_colliding_names() -> [String; 2] {
    let mut names_by_hash = HashMap::new();
    for number in 0_u32.. {
        let name = format!("node-{number}");
        if let Some(other) = names_by_hash.insert(hash8(&name), name.clone()) {
            return [other, name];
        }
    }
    unreachable!("a 32-bit hash must collide")
}

/// Returns the name of the node that a Job belongs to.
fn job_node(job: &Value) -> &str {
    job["metadata"]["annotations"]["ovn.openstack.c5c3.io/node"]
        .as_str()
        .unwrap()
}

#[test]
fn job_name_collision_is_harmless() {
    let [first, second] = find_colliding_names();
    let world = world_with_gateways("collision", &[&first, &second]);
    world.let_last_gateway_leave();
    let first_id = world.recorded_system_id(&first);
    let second_id = world.recorded_system_id(&second);
    world.seed_gateway_ports("lr0", 2, &[(&first_id, 2), (&second_id, 1)]);

    // The second node does not mistake the first node's Job for its own.
    world.label(&first, &[(GATEWAY_LABEL, None)]);
    let job = world.wait_job("evacuate", &first, "Complete");
    assert_eq!(job_node(&job), first);
    world.wait_evacuated(&first);
    let record = world.node_status(&second).unwrap();
    assert_eq!(record["gateway"], true, "{record}");
    assert!(record["gatewayEvacuated"].is_null(), "{record}");
    assert_eq!(world.central.gateway_rows(), [second_id.as_str(); 2]);

    // It is drained although the Job name is taken.
    world.label_confirmed(&second, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(&second);
    assert!(world.central.gateway_rows().is_empty());
    let job = world.job("evacuate", &first).unwrap();
    assert_eq!(job_node(&job), first);

    for node in [&first, &second] {
        world.label(node, &[(CHASSIS_LABEL, None)]);
    }
    for node in [&first, &second] {
        world.wait_removed(node);
    }
}

/// Creates a namespace with an OVNCentral that points to the world's databases.
fn create_second_namespace(world: &World) -> String {
    let kube = &world.kube;
    let namespace = format!("{}-two", world.namespace);
    kube.create(NAMESPACE, "", json!({"metadata": {"name": namespace}}));
    grant_permissions(kube, &namespace);
    world.write_client_secret(&namespace, "central-client");
    let central = json!({"metadata": {"name": "central"}, "spec": {}});
    kube.create(OVN_CENTRAL, &namespace, central);

    // The server certificates do not name the Services of this namespace.
    let original = kube.get(OVN_CENTRAL, &world.namespace, "central").unwrap();
    let status = original["status"]
        .to_string()
        .replace("127.0.0.1", "localhost");
    let status = serde_json::from_str(&status).unwrap();
    kube.merge_status(OVN_CENTRAL, &namespace, "central", status);
    namespace
}

/// Creates a second OVNChassis in `namespace`, and checks that it takes over [`SHARED_NODE`] only
/// after the first one is deleted.
fn assert_takeover(world: &World, namespace: &str) {
    let kube = &world.kube;
    let id = world.recorded_system_id(SHARED_NODE);
    let first_label = world.owner_label(SHARED_NODE).unwrap();
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);

    let spec = World::chassis_spec(&json!({"drain": {"transferConnections": false}}));
    let second = json!({"metadata": {"name": "second"}, "spec": spec});
    kube.create(OVN_CHASSIS, namespace, second);
    let owner = format!("{}/{}", world.namespace, world.chassis);
    let second = poll_until(
        "the second OVNChassis to report the owner",
        DEFAULT_TIMEOUT,
        || {
            let second = kube.get(OVN_CHASSIS, namespace, "second").unwrap();
            let conditions = second["status"]["conditions"].to_string();
            if conditions.contains(&owner) {
                Ok(second)
            } else {
                Err(conditions)
            }
        },
    );

    assert!(second["status"]["nodes"].is_null(), "{}", second["status"]);
    assert_eq!(world.owner_label(SHARED_NODE), Some(first_label));
    let chassis_node = world.chassis_node(SHARED_NODE).unwrap();
    assert_eq!(chassis_node["spec"]["transferConnections"], true);
    assert_eq!(world.central.gateway_rows().len(), 2);
    if namespace != world.namespace {
        assert_eq!(kube.get(OVN_CHASSIS_NODE, namespace, SHARED_NODE), None);
    }

    delete_chassis(world);
    poll_until(
        "the second OVNChassis to own the node",
        DEFAULT_TIMEOUT,
        || match world.owner_label(SHARED_NODE) {
            Some(label) if label.starts_with("second-") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    poll_until_true("the new OVNChassisNode", DEFAULT_TIMEOUT, || {
        kube.get(OVN_CHASSIS_NODE, namespace, SHARED_NODE)
            .is_some_and(|node| node["spec"]["chassisName"] == "second")
    });
    // A takeover does not evacuate the node.
    assert_eq!(world.central.gateway_rows().len(), 2);
}

#[test]
fn takeover_in_same_namespace() {
    let world = world_with_gateways("takeover-same", &[SHARED_NODE]);
    assert_takeover(&world, &world.namespace);
}

#[test]
fn takeover_from_other_namespace() {
    let world = world_with_gateways("takeover-other", &[SHARED_NODE]);
    let namespace = create_second_namespace(&world);
    assert_takeover(&world, &namespace);
}

#[test]
fn orphan_policy_keeps_rows() {
    let node = "orphan-a";
    let world = world_with_gateways("orphan", &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);

    delete_chassis(&world);
    wait_for_chassis_deletion(&world);

    // A DaemonSet may select either label, so both stay.
    assert!(world.owner_label(node).is_some());
    let object = world.kube.get(NODE, "", node).unwrap();
    assert_eq!(object["metadata"]["labels"][CHASSIS_LABEL], "true");
    assert_eq!(world.central.chassis_names(), [id]);
    assert_eq!(world.central.gateway_rows().len(), 2);
}

#[rstest]
#[case::wrong_selector(json!({"nodeSelector": {CHASSIS_LABEL: "yes"}}), Some("true"), "selector")]
#[case::lost_labels(json!({}), None, "lost their labels")]
fn recreated_chassis_stops_no_daemons(
    #[case] spec: Value,
    #[case] label: Option<&str>,
    #[case] cause: &str,
) {
    let nodes = ["again-a", "again-b"];
    let world = world_with_gateways("again", &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.seed_gateway_ports("lr0", 1, &[(&a, 2), (&b, 1)]);
    delete_chassis(&world);
    wait_for_chassis_deletion(&world);

    for node in nodes {
        world.label(node, &[(CHASSIS_LABEL, label)]);
    }
    world.create_chassis(spec);
    for node in nodes {
        world.wait_applied(node);
    }
    world.wait_condition_message("NodesReady", "False", "RemovalBlocked", &nodes);
    for node in nodes {
        wait_for_message(&world, node, &[cause, "gateway ports"]);
    }
    assert!(nodes.iter().all(|node| world.owner_label(node).is_some()));
    assert_eq!(world.central.gateway_rows().len(), 2);
}
