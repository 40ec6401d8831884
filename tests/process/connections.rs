//! The controller assigns the transfers of connections, and reports their results. The tests take
//! the role of the agents.

use serde_json::{Value, json};
use test_support::kube_api::NODE;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_until, poll_until_true};

use crate::cli::{assert_exit, spawn_in_namespace};
use crate::cordon::wait_for_phase;
use crate::docs_examples::{adapt_block, prepare_home, read_code_blocks, run_script};
use crate::failover::gateways;
use crate::gateways::{VACATED_SETTLE_PERIOD, patch_spec, wait_for_message};
use crate::make_before_break::{move_ports, priorities};
use crate::monitoring::scrape;

const NODES: [&str; 2] = ["transfer-a", "transfer-b"];
const PORT: &str = "lr0-p0";

fn first_transfer(world: &World, node: &str) -> Value {
    world.chassis_node(node).unwrap()["status"]["lifecycle"]["transfers"][0].clone()
}

/// Waits until the second node has a transfer with this action, and returns both of its ends.
fn wait_for_transfer(world: &World, action: &str) -> [Value; 2] {
    poll_until(action, DEFAULT_TIMEOUT, || {
        let [source, destination] = NODES.map(|node| first_transfer(world, node));
        match destination["action"] == action && source["id"] == destination["id"] {
            true => Ok([source, destination]),
            false => Err(destination),
        }
    })
}

/// Runs the documented commands that show the result of a move.
fn show_result(world: &World) -> String {
    prepare_home(world);
    let block = read_code_blocks("docs/connections.md", "sh").concat();
    let script = adapt_block(&block, &[("NODE", NODES[0])]);
    run_script(world, &script.replace("openstack", &world.namespace)).unwrap()
}

#[test]
fn move_waits_for_both_passes_and_reports_them() {
    let (world, [a, b]) = gateways("transfer", NODES);
    patch_spec(&world, json!({"drain": {"transferConnections": true}}));
    for (node, ip) in NODES.into_iter().zip(["192.0.2.1", "2001:db8::2"]) {
        let addresses = json!({"addresses": [{"type": "InternalIP", "address": ip}]});
        world.kube.merge_status(NODE, "", node, addresses);
        let endpoint = json!({"transferEndpoint": {"port": 9479, "fingerprint": node}});
        world.merge_node_status(node, endpoint);
        poll_until_true("the spec", DEFAULT_TIMEOUT, || {
            let spec = world.chassis_node(node).unwrap()["spec"].take();
            spec["nodeIP"] == ip && spec["transferConnections"] == true
        });
    }
    let report = |result| world.merge_node_status(NODES[1], json!({"transferResults": [result]}));

    let park = spawn_in_namespace(&world, "park transfer-a");
    let [source, destination] = wait_for_transfer(&world, "Replace");
    assert_eq!(source["address"], "[2001:db8::2]:9479");
    assert_eq!(source["fingerprint"], NODES[1]);
    assert_eq!(destination["address"], "192.0.2.1:9479");
    assert_eq!(destination["routers"], json!([format!("dp-{PORT}")]));
    wait_for_message(&world, NODES[0], &["transferring connections"]);
    assert_eq!(priorities(&world, &a), [9]);
    report(json!({"id": source["id"], "transferred": 7, "missed": 0}));

    move_ports(&world, &[PORT], &b);
    let [source, _] = wait_for_transfer(&world, "Add");
    assert_eq!(source["action"], "SendAndDelete");
    world.wait_reconciled_after(VACATED_SETTLE_PERIOD);
    wait_for_phase(&world, NODES[0], "MovingTraffic");
    report(json!({"id": source["id"], "transferred": 9, "missed": 2, "problem": "TableFull"}));

    let summary = "transferred 9 connections and missed 2; TableFull from transfer-a to transfer-b";
    assert_exit(park, 0, &[summary, "node/transfer-a parked"]);
    wait_for_message(&world, NODES[0], &[summary]);
    assert_eq!(world.events("ConnectionsNotTransferred").len(), 1);
    let output = show_result(&world);
    assert!(output.contains(summary), "{output}");
    assert!(output.contains(r#""transferred":9"#), "{output}");
    let metrics = scrape(&world);
    for (series, value) in [
        (r#"moved_connections_total{outcome="Transferred"}"#, 9.0),
        (r#"moved_connections_total{outcome="Missed"}"#, 2.0),
        (
            r#"connection_transfer_failures_total{reason="TableFull"}"#,
            1.0,
        ),
        (
            r#"connection_transfer_failures_total{reason="Unreachable"}"#,
            0.0,
        ),
    ] {
        assert_eq!(metrics[series], value, "{series}");
    }
    poll_until_true("the withdrawal", DEFAULT_TIMEOUT, || {
        NODES
            .iter()
            .all(|node| first_transfer(&world, node).is_null())
    });

    world.merge_node_status(NODES[1], json!({"transferEndpoint": null}));
    let unpark = spawn_in_namespace(&world, "unpark transfer-a");
    move_ports(&world, &[PORT], &a);
    assert_exit(
        unpark,
        0,
        &["transferred 0 connections, incomplete for 1 router; NotOffered"],
    );
}
