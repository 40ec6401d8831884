//! Measures the controller with N nodes, whose agents are simulated by one task.
//!
//! `make scale` runs this benchmark, which writes its results to `target/scale.json`. With
//! `ROLLOUT=1`, it runs the operator and also measures a rollout of settings, which takes minutes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use axum::http::Request;
use futures::StreamExt;
use kube::core::WatchEvent;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::daemon::read_cpu_seconds;
use test_support::kube_api::{KubeApi, LEASE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::world::{
    ALLOW_LEAVING_ANNOTATION, CHASSIS_LABEL, GATEWAY_LABEL, SYSTEM_NAMESPACE, World,
    find_node_status,
};
use test_support::{Mode, runtime};

use crate::simulated_agents::{MERGE_PATCH, simulate_agents};

const DEFAULT_NODE_COUNTS: &str = "100 1000 3000";
const GATEWAYS: usize = 20;
const DEFAULT_GATEWAY_PORTS: usize = 500;
const WRITE_SAMPLES: usize = 9;
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// Debug logs would distort the CPU figures.
pub const CONTROLLER_ENV: [(&str, &str); 1] = [("RUST_LOG", "info")];

const LEASE_DURATION: Duration = Duration::from_secs(15);
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(900);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(60);
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(180);
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(3600);
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the real agent of a gateway reports.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the controller may finish earlier work before its CPU time is sampled.
const IDLE_SETTLE_DELAY: Duration = Duration::from_secs(5);
const DRAIN_SETTLE_DELAY: Duration = Duration::from_secs(2);
const IDLE_SAMPLE_PERIOD: Duration = Duration::from_secs(10);

pub fn node_name(index: usize) -> String {
    format!("node-{index:05}")
}

/// Sends the heartbeats of the gateways, which would otherwise count as unreachable. Never returns.
pub async fn simulate_heartbeats(kube: KubeApi, namespace: String, gateways: usize) {
    for heartbeat in 1_i64.. {
        let patch = json!({"status": {"heartbeat": heartbeat}});
        for index in 0..gateways {
            let path = OVN_CHASSIS_NODE.path(&namespace, &node_name(index)) + "/status";
            let response = kube.send("PATCH", &path, MERGE_PATCH, Some(&patch));
            response.await.unwrap();
            tokio::time::sleep(HEARTBEAT_INTERVAL / gateways as u32).await;
        }
    }
}

/// Calls `send` for each index, with bounded concurrency.
fn for_each_concurrent(indices: Range<usize>, send: impl AsyncFn(usize)) {
    let requests = futures::stream::iter(indices)
        .for_each_concurrent(MAX_CONCURRENT_REQUESTS, |index| send(index));
    runtime().block_on(requests);
}

/// Polls at a given interval, because frequent large requests would distort the measurement.
#[track_caller]
fn poll_with_interval(
    what: &str,
    timeout: Duration,
    interval: Duration,
    is_done: impl Fn() -> bool,
) {
    let started = Instant::now();
    loop {
        std::thread::sleep(interval);
        if is_done() {
            return;
        }
        assert!(started.elapsed() < timeout, "timed out waiting for {what}");
    }
}

fn is_evacuated(chassis: &Value, node: &str) -> bool {
    find_node_status(chassis, node).is_some_and(|record| record["gatewayEvacuated"] == true)
}

fn annotate_chassis(world: &World, key: &str, value: usize) {
    let patch = json!({"metadata": {"annotations": {key: value.to_string()}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

fn count_lease_transitions(world: &World) -> i64 {
    let leases = world.kube.list(LEASE, SYSTEM_NAMESPACE, "");
    leases
        .iter()
        .filter_map(|lease| lease["spec"]["leaseTransitions"].as_i64())
        .sum()
}

/// Creates `count` chassis Nodes, of which the first [`GATEWAYS`] are gateways.
fn create_nodes(kube: &KubeApi, count: usize) {
    let path = NODE.path("", "");
    for_each_concurrent(0..count, async |index| {
        let mut labels = json!({CHASSIS_LABEL: "true"});
        if index < GATEWAYS {
            labels[GATEWAY_LABEL] = json!("true");
        }
        let node = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": node_name(index), "labels": labels},
        });
        kube.send("POST", &path, "application/json", Some(&node))
            .await
            .unwrap();
    });
}

/// Registers the gateways and gives each a router with its share of the `ports`. The next gateway
/// is its backup.
fn seed_routers(world: &World, ports: usize) {
    let ids: Vec<String> = (0..GATEWAYS)
        .map(|index| world.recorded_system_id(&node_name(index)))
        .collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    world.central.seed_chassis(&ids);

    for (index, id) in ids.iter().enumerate() {
        let backup = ids[(index + 1) % GATEWAYS];
        let router = format!("lr{index}");
        world.seed_gateway_ports(&router, ports / GATEWAYS, &[(id, 2), (backup, 1)]);
    }
}

/// Returns the time until all nodes are active.
fn measure_registration(world: &World, nodes: usize) -> Duration {
    let interval = Duration::from_millis(100 + nodes as u64 / 3);
    let started = Instant::now();
    poll_with_interval("all nodes", REGISTRATION_TIMEOUT, interval, || {
        let objects = world.kube.list(OVN_CHASSIS_NODE, &world.namespace, "");
        let active = objects
            .iter()
            .filter(|chassis_node| chassis_node["status"]["lifecycle"]["phase"] == "Active");
        active.count() == nodes
    });
    started.elapsed()
}

/// Returns the size of the OVNChassis as JSON, without its managed fields.
fn measure_object_kb(world: &World) -> usize {
    let mut object = world.chassis_object();
    object["metadata"]["managedFields"] = Value::Null;
    object.to_string().len() / 1024
}

/// Returns the fraction of a core that the idle controller uses.
fn measure_idle_cpu(pid: u32) -> f64 {
    std::thread::sleep(IDLE_SETTLE_DELAY);
    let before = read_cpu_seconds(pid);
    std::thread::sleep(IDLE_SAMPLE_PERIOD);
    (read_cpu_seconds(pid) - before) / IDLE_SAMPLE_PERIOD.as_secs_f64()
}

/// Returns how many OVNChassisNodes of compute nodes are written while nothing happens.
fn measure_idle_writes(world: &World) -> usize {
    let read_versions = || -> BTreeSet<String> {
        let objects = world.kube.list(OVN_CHASSIS_NODE, &world.namespace, "");
        let compute = objects
            .iter()
            .filter(|node| node["spec"]["role"] == "Chassis");
        compute
            .map(|node| node["metadata"]["resourceVersion"].to_string())
            .collect()
    };
    let before = read_versions();
    assert!(!before.is_empty(), "N must exceed {GATEWAYS}");
    std::thread::sleep(3 * HEARTBEAT_INTERVAL);
    read_versions().difference(&before).count()
}

/// Returns the median time of a write to the OVNChassis, which is a lower bound for a drain.
fn measure_write(world: &World) -> Duration {
    let mut samples = Vec::new();
    for sample in 0..WRITE_SAMPLES {
        let started = Instant::now();
        annotate_chassis(world, "test", sample);
        samples.push(started.elapsed());
    }
    samples.sort();
    samples[WRITE_SAMPLES / 2]
}

/// Removes the gateway label, with the confirmation that a second drain within an hour needs.
fn start_drain(world: &World, node: &str) {
    let annotations = json!({ALLOW_LEAVING_ANNOTATION: "gateway"});
    let labels = json!({GATEWAY_LABEL: null});
    let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
    world.kube.merge(NODE, "", node, patch);
}

/// Returns the time from removing the gateway label until the node is reported as evacuated.
///
/// This watches the OVNChassis as `kubectl wait` does, because polling it would cost the API server
/// more than the drain.
fn measure_drain(world: &World, node: &str) -> Duration {
    let chassis = world.chassis_object();
    let version = chassis["metadata"]["resourceVersion"].as_str().unwrap();
    let path = OVN_CHASSIS.path(&world.namespace, "");
    let uri = format!("{path}?watch=1&resourceVersion={version}");
    let request = Request::get(uri).body(Vec::new()).unwrap();
    let watch = world.kube.client.request_events::<Value>(request);
    let events = runtime().block_on(watch).unwrap();

    let started = Instant::now();
    start_drain(world, node);
    let evacuated = async {
        let mut events = pin!(events);
        while let Some(event) = events.next().await {
            if let Ok(WatchEvent::Modified(updated)) = event
                && is_evacuated(&updated, node)
            {
                return;
            }
        }
        panic!("the watch ended before node {node} was evacuated");
    };
    runtime()
        .block_on(async { tokio::time::timeout(DRAIN_TIMEOUT, evacuated).await })
        .expect("the drain completes");
    started.elapsed()
}

/// Returns the time until all nodes have verified a setting for which gateways are parked.
fn measure_rollout(world: &World) -> Duration {
    let patch = json!({"spec": {"ovs": {"otherConfig": {"max-idle": "20000"}}}});
    let started = Instant::now();
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    poll_with_interval(
        "the rollout",
        ROLLOUT_TIMEOUT,
        ROLLOUT_POLL_INTERVAL,
        || {
            let chassis = world.chassis_object();
            chassis["status"]["rollout"]["stableSettings"]["otherConfig"].is_object()
        },
    );
    let elapsed = started.elapsed();

    world.wait_condition("RolloutReady", "True", "RolloutComplete");
    elapsed
}

/// Returns the time that it takes to remove a fifth of the nodes at once.
fn measure_removal(world: &World, nodes: usize) -> Duration {
    let leaving = nodes / 5;
    let remaining = nodes - leaving;
    let annotations = json!({ALLOW_LEAVING_ANNOTATION: "chassis"});
    let labels = json!({CHASSIS_LABEL: null});
    let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});

    let started = Instant::now();
    for_each_concurrent(remaining..nodes, async |index| {
        let path = NODE.path("", &node_name(index));
        let response = world.kube.send("PATCH", &path, MERGE_PATCH, Some(&patch));
        response.await.unwrap();
    });
    poll_with_interval(
        "the removal",
        REMOVAL_TIMEOUT,
        REMOVAL_POLL_INTERVAL,
        || {
            let chassis = world.chassis_object();
            chassis["status"]["nodes"].as_array().map_or(0, Vec::len) == remaining
        },
    );
    started.elapsed()
}

/// Returns the time from the expiry of a killed leader's lease until the next leader drains a node.
fn measure_takeover(world: &mut World) -> Duration {
    let node = node_name(0);
    world.label(&node, &[(GATEWAY_LABEL, Some("true"))]);
    poll_with_interval("the gateway role", GATEWAY_TIMEOUT, POLL_INTERVAL, || {
        world.node_status(&node).unwrap_or_default()["gateway"] == true
    });

    let started = Instant::now();
    world.controllers[0].kill();
    // `start_controller` would delete the Lease.
    let successor = world.controller_command(&[], &CONTROLLER_ENV).start();
    world.controllers.push(successor);
    start_drain(world, &node);
    poll_with_interval("the drain", TAKEOVER_TIMEOUT, POLL_INTERVAL, || {
        is_evacuated(&world.chassis_object(), &node)
    });
    started.elapsed().saturating_sub(LEASE_DURATION)
}

/// Rounds to three decimal places.
fn round(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

fn seconds(duration: Duration) -> f64 {
    round(duration.as_secs_f64())
}

/// Runs all measurements in a cluster of this size. Returns one entry of `scale.json`.
fn measure(nodes: usize, ports: usize) -> Value {
    let has_rollout = std::env::var("ROLLOUT").is_ok_and(|value| value == "1");
    let mode = if has_rollout {
        Mode::Operator
    } else {
        Mode::Sidecar
    };
    let mut world = World::in_mode(mode, "scale", Topology::default().without_northd());
    world.create_chassis(json!({}));
    create_nodes(&world.kube, nodes);
    let agent_task = runtime().spawn(simulate_agents(world.kube.clone(), world.namespace.clone()));
    world.start_controller(&[], &CONTROLLER_ENV);
    let pid = world.controllers[0].pid().unwrap();

    let registration = measure_registration(&world, nodes);
    let heartbeats = simulate_heartbeats(world.kube.clone(), world.namespace.clone(), GATEWAYS);
    let heartbeat_task = runtime().spawn(heartbeats);
    let transitions_before = count_lease_transitions(&world);
    let status_kb = measure_object_kb(&world);
    let idle_cpu = measure_idle_cpu(pid);
    let write = measure_write(&world);

    seed_routers(&world, ports);
    let idle_writes = measure_idle_writes(&world);
    let rollout = has_rollout.then(|| measure_rollout(&world));
    std::thread::sleep(DRAIN_SETTLE_DELAY);
    let cpu_before = read_cpu_seconds(pid);
    let mut drains: Vec<_> = (0..GATEWAYS)
        .map(|index| measure_drain(&world, &node_name(index)))
        .collect();
    let cpu_per_drain = (read_cpu_seconds(pid) - cpu_before) / GATEWAYS as f64;
    drains.sort();

    let removal = measure_removal(&world, nodes);
    let lease_lost = count_lease_transitions(&world) - transitions_before;
    let rss_mb = world.controllers[0].memory_kb("VmRSS") / 1024;
    let takeover = measure_takeover(&mut world);
    for task in [agent_task, heartbeat_task] {
        assert!(!task.is_finished(), "the simulated agents have failed");
        task.abort();
    }

    json!({
        "n": nodes,
        "ports": ports,
        "lease_lost": lease_lost,
        "register_s": seconds(registration),
        "evacuated_p50_s": seconds(drains[GATEWAYS / 2 - 1]),
        "evacuated_p99_s": seconds(drains[GATEWAYS - 1]),
        "drain_cpu_s": round(cpu_per_drain),
        "rollout_s": rollout.map(seconds),
        "leave_s": seconds(removal),
        "idle_cpu": round(idle_cpu),
        "idle_writes": idle_writes,
        "takeover_s": seconds(takeover),
        "rss_mb": rss_mb,
        "status_kb": status_kb,
        "write_s": seconds(write),
    })
}

#[test]
#[ignore = "benchmark: run `make scale`"]
fn controller_benchmark() {
    let counts = match std::env::var("N") {
        Ok(counts) if !counts.is_empty() => counts,
        _ => DEFAULT_NODE_COUNTS.to_owned(),
    };
    let ports = match std::env::var("PORTS") {
        Ok(ports) => ports.parse().expect("PORTS is a number"),
        Err(_) => DEFAULT_GATEWAY_PORTS,
    };
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/scale.json");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();

    let mut results = Vec::new();
    for count in counts.split([' ', ',']).filter(|count| !count.is_empty()) {
        let result = measure(count.parse().expect("N is a list of numbers"), ports);
        println!("{result}");
        results.push(result);

        // Write after each size, so that an interrupted run keeps its results.
        let text = serde_json::to_string_pretty(&results).unwrap();
        std::fs::write(&path, text + "\n").unwrap();
    }
}
