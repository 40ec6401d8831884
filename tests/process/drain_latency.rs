//! Measures the time from removing the gateway label to `gatewayEvacuated: true`.
//!
//! `make bench` runs these benchmarks. They report latencies and assert none.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{OVN_CHASSIS, resource_version};
use test_support::world::{GATEWAY_LABEL, World, find_node_status};
use test_support::{poll_until_true, repository_root};

use crate::chaos::cluster::Cluster;
use crate::chaos::topology::NODES;

const NAME: &str = "label-to-evacuated";
const NODE: &str = "bench-a";
const PORTS: usize = 20;
const DEFAULT_DRAINS: usize = 200;
/// How long a removal of rows that the controller has already started gets to commit.
const COMMIT_DELAY: Duration = Duration::from_millis(20);
/// The number of ports that are active on the gateway in [`paced_drain`].
const ROUTERS: usize = 300;
const MOVE_TIMEOUT: Duration = Duration::from_secs(900);

/// Drains a gateway that hosts ports, with real daemons. The baseline moves all ports in one
/// transaction, which is faster but interrupts each of them for the whole time.
#[test]
#[ignore = "benchmark: run `make bench`"]
fn paced_drain() {
    let mut cluster = Cluster::start();
    poll_until_true("the pods", MOVE_TIMEOUT, || {
        cluster.supervise();
        cluster
            .machines
            .values()
            .all(|machine| machine.is_running())
    });
    let world = &cluster.world;
    let [active, standby, _] = NODES.map(|node| {
        world.wait_gateway(node);
        world.recorded_system_id(node)
    });
    world.central.northbound.raise_election_timer();
    world.central.southbound.raise_election_timer();
    create_routers(world, &active, &standby);
    wait_for_ports(world, &active);

    let started = Instant::now();
    for_each_router(world, |n| {
        format!("lrp-set-gateway-chassis gw{n} {active} 0")
    });
    wait_for_ports(world, &standby);
    let baseline = started.elapsed().as_secs_f64();
    for_each_router(world, |n| {
        format!("lrp-set-gateway-chassis gw{n} {active} 30")
    });
    wait_for_ports(world, &active);

    let started = Instant::now();
    world.label(NODES[0], &[(GATEWAY_LABEL, None)]);
    poll_until_true("the evacuation", MOVE_TIMEOUT, || {
        is_evacuated(&world.chassis_object(), NODES[0])
    });
    let paced = started.elapsed().as_secs_f64();
    wait_for_ports(world, &standby);

    println!("drain of {ROUTERS} active ports: {paced:.1} s, in one transaction: {baseline:.1} s");
    save_result(json!({"name": "paced-drain", "ours_s": paced, "baseline_s": baseline}));
}

/// Runs one `ovn-nbctl` command for each router, all in one transaction.
fn for_each_router(world: &World, command: impl Fn(usize) -> String) {
    let commands = Vec::from_iter((0..ROUTERS).map(command)).join(" -- ");
    let arguments = Vec::from_iter(commands.split_whitespace());
    world.central.nbctl(&arguments);
}

/// Creates routers with an SNAT rule and a gateway port on the provider network.
fn create_routers(world: &World, active: &str, standby: &str) {
    for_each_router(world, |n| {
        let [high, low] = u16::try_from(n).unwrap().to_be_bytes();
        let address = format!("100.65.{high}.{low}");
        format!(
            "lr-add r{n} -- set Logical_Router r{n} options:dynamic_neigh_routers=true -- \
             lrp-add r{n} gw{n} 02:00:00:01:{high:02x}:{low:02x} {address}/10 -- \
             lsp-add provider to-r{n} -- lsp-set-type to-r{n} router -- \
             lsp-set-options to-r{n} router-port=gw{n} -- \
             lr-nat-add r{n} snat {address} 10.0.0.0/24 -- \
             lrp-set-gateway-chassis gw{n} {active} 30 -- lrp-set-gateway-chassis gw{n} {standby} 20"
        )
    });
}

/// Waits until the chassis hosts the ports of all routers, and has installed their flows.
fn wait_for_ports(world: &World, id: &str) {
    let find = |table: &str, column: &str, condition: &[&str]| {
        let command = ["--bare", "--columns", column, "find", table];
        world.central.sbctl(&[&command, condition].concat())
    };
    poll_until_true("the ports", MOVE_TIMEOUT, || {
        let uuid = find("Chassis", "_uuid", &[&format!("name={id}")]);
        let chassis = format!("chassis=[{}]", uuid.trim());
        let ports = find("Port_Binding", "logical_port", &[&chassis, "up=true"]);
        ports.matches("cr-gw").count() == ROUTERS
    });
}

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
