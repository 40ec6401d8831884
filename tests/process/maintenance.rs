//! Runs the commands of docs/maintenance.md and docs/drain.md in order, as an administrator would.

use serde_json::json;
use test_support::central::Topology;
use test_support::kube_api::NODE;
use test_support::runtime;
use test_support::world::World;

use crate::docs_examples::{prepare_home, read_code_blocks, run_script, with_simulation};
use crate::gateways::bind_port;
use crate::simulated_agents::simulate_agents;

const NODES: [&str; 3] = ["node-a", "node-b", "node-c"];
const PORTS: [&str; 2] = ["lr0-p0", "lr1-p0"];

/// Runs the shell blocks of both pages and returns their output.
fn run_pages(world: &World) -> String {
    let mut outputs = Vec::new();
    let pages = ["docs/maintenance.md", "docs/drain.md"];
    for block in pages.map(|page| read_code_blocks(page, "sh")).concat() {
        if block.contains("undrain node-a") {
            // The replacement machine joins the cluster.
            world.create_node_object("node-a", false, false);
        }
        // The chassis pods have no DaemonSet here.
        let block = block.replace("--ignore-daemonsets", "--pod-selector=app!=chassis");
        outputs.push(run_script(world, &block).unwrap_or_else(|error| panic!("{error}")));
    }
    outputs.join("\n")
}

/// Returns the chassis with the highest priority for `port`, or an empty string if it has none.
fn preferred_chassis(world: &World, port: &str) -> String {
    let rows = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
    let row_name = rows.split_whitespace().next().unwrap_or_default();
    let suffix = row_name.strip_prefix(port).unwrap_or_default();
    suffix.trim_start_matches(['-', '_']).to_owned()
}

#[test]
fn commands_work_as_documented() {
    let mut world = World::with_guide_names(Topology::default().without_northd());
    prepare_home(&world);
    world.create_chassis(json!({}));
    for node in NODES {
        world.create_node_object(node, true, true);
    }
    world.start_controller(&[], &[]);
    let agent_task = runtime().spawn(simulate_agents(world.kube.clone(), world.namespace.clone()));
    for node in NODES {
        world.wait_applied(node);
    }

    let [a, b, c] = NODES.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, &c]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 3), (&b, 2), (&c, 1)]);
    world.seed_gateway_ports("lr1", 1, &[(&b, 2), (&c, 1)]);
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    world.kube.merge_status(NODE, "", "node-a", ready);

    let mut bindings = PORTS.map(|port| (port, String::new()));
    let bind_ports = || {
        for (port, bound_to) in &mut bindings {
            let preferred = preferred_chassis(&world, port);
            if !preferred.is_empty() && preferred != *bound_to {
                bind_port(&world, port, &preferred);
                *bound_to = preferred;
            }
        }
    };
    let output = with_simulation(bind_ports, || run_pages(&world));
    agent_task.abort();

    for expected in [
        "node/node-a parked",
        "node/node-a unparked",
        "node/node-a drained",
        "node/node-a undrained",
        "node/node-b drained",
        "exit code 3",
        "disconnecting from node/node-c: 2 gateway ports that no other gateway can take: \
         lr0-p0, lr1-p0",
        "node/node-c drained",
    ] {
        assert!(output.contains(expected), "{expected:?} is not in {output}");
    }
    assert!(world.central.gateway_rows().is_empty());
    assert!(world.central.chassis_names().is_empty());
}
