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
const PARKED: usize = 0;
const FAILED: usize = 3;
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

/// Returns the milliseconds of CPU time that the controller uses for a new router.
fn measure_new_router(world: &World, databases: &mut Databases, vacated: &[usize]) -> f64 {
    let idle = measure_cpu(world, || sleep(SETTLE_DELAY * NEW_ROUTERS));
    let busy = measure_cpu(world, || {
        for _ in 0..NEW_ROUTERS {
            databases.add_router();
            sleep(SETTLE_DELAY);
            for gateway in vacated {
                databases.release_ports(*gateway);
            }
        }
    });
    (busy - idle) / f64::from(NEW_ROUTERS)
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

/// Tenant networks without a router fill the cloud up to `switches`.
fn measure(routers: usize, vlans: i64, switches: usize) {
    let (world, ids) = start_gateways();
    let heartbeats = simulate_heartbeats(world.kube.clone(), world.namespace.clone(), GATEWAYS);
    let heartbeats = runtime().spawn(heartbeats);
    let mut databases = Databases::new(&world, &ids);
    (1..=vlans).for_each(|tag| databases.add_vlan(tag));
    (0..routers).for_each(|_| databases.add_router());
    (routers + vlans as usize..switches).for_each(|_| databases.add_switch());
    sleep(2 * SETTLE_DELAY);

    let new_router = measure_new_router(&world, &mut databases, &[]);
    let ports = databases.count_ports(PARKED);
    let park = measure_cpu(&world, || {
        annotate(&world, &node_name(PARKED), PARK_ANNOTATION, Some("true"));
        wait_until_vacated(&mut databases, PARKED);
        sleep(SETTLE_DELAY);
    });
    println!(
        "{routers} routers, {vlans} VLANs: {} MiB; CPU: {new_router:.0} ms for a new router, \
         {:.2} ms for each of {ports} ports in a park, {:.0} ms for a new router after that",
        world.controllers[0].memory_kb("VmRSS") / 1024,
        park / ports as f64,
        measure_new_router(&world, &mut databases, &[PARKED]),
    );

    let ports = databases.count_ports(FAILED);
    report(&world, &node_name(FAILED), &["physnet1"]);
    let (duration, longest_wait) = wait_until_vacated(&mut databases, FAILED);
    sleep(SETTLE_DELAY);
    println!(
        "  failover of {ports} ports: {duration:.2?}; another client waits {longest_wait:.2?}; \
         CPU: {:.0} ms for a new router after that",
        measure_new_router(&world, &mut databases, &[PARKED, FAILED]),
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
            for switches in read_sizes("SWITCHES", "0") {
                measure(routers.into(), vlans.into(), switches.into());
            }
        }
    }
}
