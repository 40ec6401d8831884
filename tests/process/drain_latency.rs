//! Measures the time from removing the gateway label to `gatewayEvacuated: true`.
//!
//! `make bench` runs this benchmark. It reports latencies and asserts none.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{OVN_CHASSIS, resource_version};
use test_support::repository_root;
use test_support::world::{GATEWAY_LABEL, World, find_node_status};

const NAME: &str = "label-to-evacuated";
const NODE: &str = "bench-a";
const PORTS: usize = 20;
const DEFAULT_DRAINS: usize = 200;
/// How long a removal of rows that the controller has already started gets to commit.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// Drains a gateway whose ports are all active elsewhere, so that none has to move.
#[test]
#[ignore = "benchmark: run `make bench`"]
fn label_to_evacuated() {
    let drains = match std::env::var("OVN_CHASSIS_DRAINS") {
        Ok(value) => value.parse().unwrap_or(DEFAULT_DRAINS),
        Err(_) => DEFAULT_DRAINS,
    };
    let world = World::ready("bench", Topology::raft().without_northd(), &[NODE], &[NODE]);
    let id = world.recorded_system_id(NODE);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", PORTS, &[(&id, 2), ("foreign", 1)]);

    let mut latencies = Vec::with_capacity(drains);
    for _ in 0..drains {
        latencies.push(measure_drain(&world));
        restore_gateway(&world, &id);
    }

    latencies.sort();
    let p50 = percentile(&latencies, 50).as_secs_f64();
    let p99 = percentile(&latencies, 99).as_secs_f64();
    println!("{:<24} {:>6} {:>9} {:>9}", "name", "n", "p50_s", "p99_s");
    println!("{NAME:<24} {drains:>6} {p50:>9.3} {p99:>9.3}");
    save_result(json!({"name": NAME, "n": drains, "p50_s": p50, "p99_s": p99}));
}

fn measure_drain(world: &World) -> Duration {
    let version = resource_version(&world.chassis_object());

    let started = Instant::now();
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    // Use the arrival time of the watch event, so that polling adds nothing to the latency.
    let evacuated = world
        .recorder
        .wait_for("the evacuation", OVN_CHASSIS, version, |chassis| {
            is_evacuated(chassis, NODE)
        });
    evacuated.at - started
}

fn is_evacuated(chassis: &Value, node: &str) -> bool {
    find_node_status(chassis, node).is_some_and(|record| record["gatewayEvacuated"] == true)
}

/// Makes the node a gateway of all ports again.
fn restore_gateway(world: &World, id: &str) {
    create_rows(world, id);
    world.label(NODE, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(NODE);

    // The controller may have removed the rows again before it saw the label.
    std::thread::sleep(COMMIT_DELAY);
    let rows = world.central.gateway_rows();
    match rows.iter().filter(|chassis| *chassis == id).count() {
        PORTS => {}
        0 => create_rows(world, id),
        count => panic!("only {count} of {PORTS} rows are left"),
    }
}

/// Creates a Gateway_Chassis row for each port, in one transaction.
fn create_rows(world: &World, id: &str) {
    let ports: Vec<_> = (0..PORTS).map(|index| format!("lr0-p{index}")).collect();
    let arguments: Vec<_> = ports
        .iter()
        .flat_map(|port| ["--", "lrp-set-gateway-chassis", port, id, "2"])
        .collect();
    world.central.nbctl(&arguments);
}

/// Returns a percentile by the nearest-rank method.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted[rank - 1]
}

/// Replaces this benchmark's entry in target/bench.json and keeps the others.
fn save_result(result: Value) {
    let path = repository_root().join("target/bench.json");
    let contents = std::fs::read(&path).unwrap_or_default();
    let mut results: Vec<Value> = serde_json::from_slice(&contents).unwrap_or_default();
    results.retain(|other| other["name"] != result["name"]);
    results.push(result);

    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(
        &path,
        serde_json::to_string_pretty(&results).unwrap() + "\n",
    )
    .unwrap();
}
