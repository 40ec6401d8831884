//! Runs the shell commands of the operator's pages, as a reader would.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{OVN_CHASSIS_NODE, POD};
use test_support::world::World;
use test_support::{Mode, runtime};

use crate::docs_examples::{
    OPERATOR_PAGES, check_spec_snippets, prepare_home, run_pages, with_simulation,
};
use crate::simulated_agents::simulate_agents;

/// Keeps an `ovs` pod on `node` while that has the owner label, and lets a replacement take over.
fn sync_pods(world: &World, node: &str) {
    let is_selected = world.owner_label(node).is_some();
    let name_of = |pod: &Value| pod["metadata"]["name"].as_str().unwrap().to_owned();
    let replacement = world.find_replacement(node, "ovs");
    if let Some(pod) = replacement.filter(|pod| pod["spec"]["nodeName"].is_null()) {
        world.run_pod(&name_of(&pod), node);
    }

    let mut pods = world
        .kube
        .list(POD, &world.namespace, "app.kubernetes.io/component=ovs");
    pods.retain(|pod| pod["spec"]["nodeName"] == node);
    pods.retain(|pod| {
        let is_running = is_selected && pod["metadata"]["deletionTimestamp"].is_null();
        if !is_running {
            world.force_delete_pod(&name_of(pod));
        }
        is_running
    });
    match pods.as_slice() {
        [] if is_selected => _ = world.add_daemon_pod(node, "ovs"),
        [pod] => {
            let report = json!({"status": {"reportedBy": pod["metadata"]["uid"]}});
            // The node may have left meanwhile.
            let _ =
                world
                    .kube
                    .try_merge(OVN_CHASSIS_NODE, &world.namespace, node, "status", &report);
        }
        _ => {}
    }
}

#[test]
fn commands_run_in_order() {
    let mut world =
        World::with_guide_names_in(Mode::Operator, Topology::default().without_northd());
    // Helm takes ownership of our objects, so no other test can reuse this API server.
    world.control_plane.discard_on_drop = true;
    prepare_home(&world);
    world.create_node_object("node-a", false, false);
    world.create_node_object("node-b", true, false);
    world.central.seed_chassis(&["leftover"]);
    world.start_controller(&[], &[]);
    let agent_task = runtime().spawn(simulate_agents(world.kube.clone(), world.namespace.clone()));

    let placeholders = [
        ("NODE", "node-b"),
        ("NAMESPACE", "openstack"),
        ("CHASSIS", "controlplane-chassis"),
        ("ID", "leftover"),
    ];
    let run_pods = || {
        for node in ["node-a", "node-b"] {
            sync_pods(&world, node);
        }
    };
    let output = with_simulation(run_pods, || {
        run_pages(&world, &OPERATOR_PAGES, &placeholders)
    });
    agent_task.abort();

    assert!(output.contains("2 of 2 nodes ready"), "{output}");
    let node_b = world.chassis_node("node-b").unwrap();
    assert_eq!(node_b["spec"]["overwriteSettings"], true);
}

#[test]
fn spec_snippets_are_valid() {
    let world = World::with_guide_names_in(Mode::Operator, Topology::default().without_northd());
    world.create_chassis(json!({}));
    let pages = ["docs/operator/settings.md", "docs/operator/security.md"];
    check_spec_snippets(&world, &pages);
}
