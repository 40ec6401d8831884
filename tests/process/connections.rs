//! The controller assigns the transfers of connections, and reports their results. The tests take
//! the role of the agents.

use serde_json::{Value, json};
use test_support::kube_api::NODE;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_until, poll_until_true};

use crate::cli::{assert_command, assert_exit, spawn_in_namespace};
use crate::cordon::wait_for_phase;
use crate::docs_examples::{adapt_block, prepare_home, read_code_blocks, run_script};
use crate::failover::gateways;
use crate::gateways::{VACATED_SETTLE_PERIOD, patch_spec, wait_for_message};
use crate::make_before_break::{move_ports, priorities, wait_lowered};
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

/// Returns the ID of the check that the two gateways then get.
fn offer_transfers(world: &World) -> Value {
    for (node, ip) in NODES.into_iter().zip(["192.0.2.1", "2001:db8::2"]) {
        let addresses = json!({"addresses": [{"type": "InternalIP", "address": ip}]});
        world.kube.merge_status(NODE, "", node, addresses);
        let endpoint = json!({"port": 9479, "fingerprint": node, "runsChecks": true});
        world.merge_node_status(node, json!({"transferEndpoint": endpoint}));
    }
    poll_until("the check", DEFAULT_TIMEOUT, || {
        let [a, b] = NODES.map(|node| {
            let lifecycle = &world.chassis_node(node).unwrap()["status"]["lifecycle"];
            lifecycle["transferChecks"][0]["id"].clone()
        });
        (a.is_string() && a == b).then_some(a).ok_or(b)
    })
}

#[test]
fn failed_check_shows_in_status_and_blocks_a_park() {
    let (world, [a, _]) = gateways("firewall", NODES);
    let failure =
        json!({"id": offer_transfers(&world), "transferred": 0, "problem": "Unreachable"});
    world.merge_node_status(NODES[1], json!({"failedTransferChecks": [failure]}));

    let cause = "Unreachable from transfer-a to transfer-b: allow TCP";
    let advice = [cause, "spec.drain.transferConnections"];
    world.wait_condition_message("GatewaysReady", "False", "TransferUnavailable", &advice);
    assert_command(&world, "status", 1, &advice);
    wait_for_message(&world, NODES[0], &["gatewayPorts"]);
    let preview = ["without their connections", cause];
    assert_command(&world, "drain transfer-a --dry-run", 0, &preview);

    let park = spawn_in_namespace(&world, "park transfer-a");
    let count = poll_until("the count", DEFAULT_TIMEOUT, || {
        let transfer = first_transfer(&world, NODES[0]);
        match transfer["action"] == "Count" {
            true => Ok(json!({"id": transfer["id"], "transferred": 0, "missed": 7})),
            false => Err(transfer),
        }
    });
    world.merge_node_status(NODES[0], json!({"transferResults": [count]}));
    assert_exit(
        park,
        3,
        &["7 connections cannot be copied", cause, "--force"],
    );
    assert_eq!(priorities(&world, &a), [9]);

    patch_spec(&world, json!({"drain": {"transferConnections": false}}));
    wait_lowered(&world, &a);
}

#[test]
fn move_waits_for_both_passes_and_reports_them() {
    let (world, [a, b]) = gateways("transfer", NODES);
    offer_transfers(&world);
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
