//! Measures what a new router, a park and a failover cost the controller in a large cloud.
//!
//! `make bench-move-cost` runs this benchmark. The agents and OVN are simulated, and take no time.

mod cloud;

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;
use test_support::central::Topology;
use test_support::daemon::read_cpu_seconds;
use test_support::runtime;
use test_support::world::World;

use self::cloud::{Databases, transact};
use crate::cordon::{PARK_ANNOTATION, annotate};
use crate::failover::report;
use crate::scale::{CONTROLLER_ENV, node_name, simulate_heartbeats};

const GATEWAYS: usize = 6;
const NEW_ROUTERS: u32 = 10;
/// Longer than the controller delays its reports.
const SETTLE_DELAY: Duration = Duration::from_secs(3);
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn start_gateways() -> (World, Vec<String>) {
    let nodes = Vec::from_iter((0..GATEWAYS).map(node_name));
    let mut world = World::new("move-cost", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.start_controller(&[], &CONTROLLER_ENV);
    for node in &nodes {
        world.add_node(node, true, true);
        world.start_agent(node);
        world.wait_gateway(node);
        world.stop_agent(node);
        report(&world, node, &[]);
    }
    let ids = nodes.iter().map(|node| world.recorded_system_id(node));
    let ids = ids.collect();
    (world, ids)
}

/// Returns the milliseconds of CPU time that the controller uses during `work`.
fn measure_cpu(world: &World, work: impl FnOnce()) -> f64 {
    let pid = world.controllers[0].pid().unwrap();
    let before = read_cpu_seconds(pid);
    work();
    (read_cpu_seconds(pid) - before) * 1000.0
}

/// Plays OVN until a gateway has no ports. Returns how long that took, and the longest time that
/// the Northbound database needed to answer meanwhile.
fn wait_until_vacated(databases: &mut Databases, gateway: usize) -> (Duration, Duration) {
    let start = Instant::now();
    let mut longest_wait = Duration::ZERO;
    while databases.count_ports(gateway) > 0 {
        assert!(start.elapsed() < MOVE_TIMEOUT, "the ports do not move");
        sleep(POLL_INTERVAL);
        let sent_at = Instant::now();
        transact(&databases.northbound.client, &[]);
        longest_wait = longest_wait.max(sent_at.elapsed());
        databases.release_ports(gateway);
    }
    (start.elapsed(), longest_wait)
}

fn measure(routers: usize, vlans: i64) {
    let (world, ids) = start_gateways();
    let heartbeats = simulate_heartbeats(world.kube.clone(), world.namespace.clone(), GATEWAYS);
    let heartbeats = runtime().spawn(heartbeats);
    let mut databases = Databases::new(&world, &ids);
    (1..=vlans).for_each(|tag| databases.add_vlan(tag));
    (0..routers).for_each(|_| databases.add_router());
    sleep(2 * SETTLE_DELAY);

    let idle = measure_cpu(&world, || sleep(SETTLE_DELAY * NEW_ROUTERS));
    let busy = measure_cpu(&world, || {
        for _ in 0..NEW_ROUTERS {
            databases.add_router();
            sleep(SETTLE_DELAY);
        }
    });

    let ports = databases.count_ports(0);
    let park = measure_cpu(&world, || {
        annotate(&world, &node_name(0), PARK_ANNOTATION, Some("true"));
        wait_until_vacated(&mut databases, 0);
        sleep(SETTLE_DELAY);
    });
    println!(
        "{routers} routers, {vlans} VLANs: {} MiB; CPU: {:.1} ms/s when idle, {:.0} ms for a new \
         router, {:.2} ms for each of {ports} ports in a park",
        world.controllers[0].memory_kb("VmRSS") / 1024,
        idle / (SETTLE_DELAY * NEW_ROUTERS).as_secs_f64(),
        (busy - idle) / f64::from(NEW_ROUTERS),
        park / ports as f64,
    );

    let ports = databases.count_ports(3);
    report(&world, &node_name(3), &["physnet1"]);
    let (duration, longest_wait) = wait_until_vacated(&mut databases, 3);
    println!(
        "  failover of {ports} ports: {duration:.2?}; another client waits {longest_wait:.2?}"
    );
    heartbeats.abort();
}

/// Returns the numbers in an environment variable.
fn read_sizes(variable: &str, default: &str) -> Vec<u16> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let sizes = text.split_whitespace().map(|size| size.parse());
    let sizes: Result<_, _> = sizes.collect();
    sizes.unwrap_or_else(|_| panic!("{variable} must be a list of numbers"))
}

#[test]
#[ignore = "benchmark: run `make bench-move-cost`"]
fn benchmark() {
    for routers in read_sizes("ROUTERS", "500 5000") {
        for vlans in read_sizes("VLANS", "300") {
            measure(routers.into(), vlans.into());
        }
    }
}
