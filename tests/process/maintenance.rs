//! The commands of docs/maintenance.md, in their order, as an operator copies them.
use serde_json::json;

use crate::docs_examples::{blocks, prepare_home, shell, with_nodes};
use crate::scale::agents;
use test_support::central::Shape;
use test_support::kube_api::NODE;
use test_support::runtime;
use test_support::world::World;

const NODES: [&str; 3] = ["node-a", "node-b", "node-c"];
const PORTS: [&str; 2] = ["lr0-p0", "lr1-p0"];

#[test]
fn the_commands_of_the_maintenance_page_do_what_it_says() {
    let mut world = World::as_in_the_guide(Shape::default().without_northd());
    prepare_home(&world);
    world.create_chassis(json!({}));
    NODES
        .iter()
        .for_each(|node| world.create_node_object(node, true, true));
    world.start_controller(&[], &[]);
    let agents = runtime().spawn(agents(world.kube.clone(), world.namespace.clone()));
    NODES.iter().for_each(|node| world.wait_applied(node));
    let [a, b, c] = NODES.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, &c]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 3), (&b, 2), (&c, 1)]);
    world.seed_gateway_ports("lr1", 1, &[(&b, 2), (&c, 1)]);
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    world.kube.merge_status(NODE, "", "node-a", ready);

    let run = |block: &String| {
        if block.contains("undrain node-a") {
            // The new machine has joined.
            world.create_node_object("node-a", false, false);
        }
        shell(&world, block).unwrap_or_else(|error| panic!("{error}"))
    };
    let read = || {
        blocks("docs/maintenance.md", "sh")
            .iter()
            .map(run)
            .collect()
    };
    let said: Vec<String> = with_nodes(&world, &NODES, &PORTS, read);
    agents.abort();
    let all = said.join("\n");
    for words in [
        "node/node-a parked",
        "node/node-a unparked",
        "node/node-a drained",
        "node/node-a undrained",
        "node/node-b drained",
        "exit code 3",
        "disconnecting from node/node-c: 2 gateway ports that no other gateway can take: lr0-p0, lr1-p0",
        "node/node-c drained",
    ] {
        assert!(all.contains(words), "{words:?} is not in {all}");
    }
    assert!(world.central.gateway_rows().is_empty() && world.central.chassis_names().is_empty());
}
