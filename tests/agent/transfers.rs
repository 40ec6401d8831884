//! Two agents transfer connections. They share the host's table, and have different zones in it.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::daemon::{read_cpu_seconds, run};
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::sidecar::system_id;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_steadily_until, poll_until, poll_until_true};

use crate::fixture::{Fixture, NODE};

const NODES: [&str; 2] = [NODE, "node-b"];
/// The destination of all entries, so that no others are deleted.
const SERVER: &str = "198.51.100.66";

fn sh(script: &str) -> String {
    run(Command::new("sh").args(["-c", script]), DEFAULT_TIMEOUT).unwrap()
}

struct Gateways {
    world: World,
    /// Unique to the test. It selects the addresses and the zones.
    number: usize,
}

impl Gateways {
    fn start(test: &str, number: usize) -> Self {
        let mut world = Fixture::new(test).world;
        world.add_node(NODES[1], true, false);
        let mut gateways = Self { world, number };
        gateways.delete_entries();

        for (index, node) in NODES.into_iter().enumerate() {
            let [snat, dnat] = gateways.zones(index);
            let spec = json!({
                "chassisName": gateways.world.chassis,
                "nodeName": node,
                "external": true,
                "systemID": system_id(node),
                "nodeIP": gateways.ip(index),
                "gatewayFlag": true,
                "transferConnections": true,
            });
            let world = &mut gateways.world;
            let object = json!({"metadata": {"name": node}, "spec": spec});
            world
                .kube
                .create(OVN_CHASSIS_NODE, &world.namespace, object);
            let bridge = format!(
                "add-br br-int -- set Bridge br-int external_ids:ct-zone-lr0_snat={snat} \
                 external_ids:ct-zone-lr0_dnat={dnat}"
            );
            world.node(node).vsctl(&Vec::from_iter(bridge.split(' ')));
            world.start_agent(node);
        }
        poll_until_true("the endpoints", DEFAULT_TIMEOUT, || {
            (0..2).all(|index| gateways.status(index)["transferEndpoint"].is_object())
        });
        gateways
    }

    fn ip(&self, index: usize) -> String {
        format!("127.66.{}.{}", self.number, index + 1)
    }

    fn zones(&self, index: usize) -> [usize; 2] {
        [0, 1].map(|zone| 60000 + 4 * self.number + 2 * index + zone)
    }

    fn status(&self, index: usize) -> Value {
        self.world.chassis_node(NODES[index]).unwrap()["status"].take()
    }

    /// Adds entries with SNAT to a zone. Returns the seconds that conntrack(8) took for it.
    fn seed(&self, zone: usize, count: usize) -> f64 {
        let lines = (1..=count).map(|port| {
            format!(
                "-I -w {zone} -t 600 -u SEEN_REPLY,ASSURED -s 10.0.0.1 -d {SERVER} -p tcp \
                 --sport {port} --dport 80 --state ESTABLISHED -n 203.0.113.1:{port}\n"
            )
        });
        let file = self.world.node(NODE).dir.join("entries");
        std::fs::write(&file, String::from_iter(lines)).unwrap();

        let start = Instant::now();
        sh(&format!("conntrack -R {}", file.display()));
        start.elapsed().as_secs_f64()
    }

    fn count_entries(&self, index: usize) -> [usize; 2] {
        let count = |zone| sh(&format!("conntrack -L -w {zone} 2>/dev/null | wc -l"));
        self.zones(index)
            .map(|zone| count(zone).trim().parse().unwrap())
    }

    fn delete_entries(&self) {
        for zone in [self.zones(0), self.zones(1)].concat() {
            sh(&format!(
                "conntrack -D -w {zone} -d {SERVER} >/dev/null || true"
            ));
        }
    }

    /// Assigns a transfer from the first gateway to the second, which learns of it first. Returns
    /// its result.
    fn transfer(&self, id: &str, action: &str) -> Value {
        let sending = match action {
            "Add" => "SendAndDelete",
            _ => "Send",
        };
        for (index, peer, action) in [(1, 0, action), (0, 1, sending)] {
            let endpoint = self.status(peer)["transferEndpoint"].take();
            let transfer = json!({
                "id": id,
                "moveOf": "id-a",
                "action": action,
                "timeoutSeconds": 60,
                "address": format!("{}:{}", self.ip(peer), endpoint["port"]),
                "fingerprint": endpoint["fingerprint"],
                "routers": ["lr0"],
            });
            let status = json!({"lifecycle": {"transfers": [transfer]}});
            self.world.merge_node_status(NODES[index], status);
        }
        poll_steadily_until("the result", DEFAULT_TIMEOUT, || {
            let result = self.status(1)["transferResults"][0].clone();
            if result["id"] == id {
                Ok(result)
            } else {
                Err(result)
            }
        })
    }

    /// Lets the gateway `index` check the other one.
    fn assign_check(&self, index: usize) {
        let peer = 1 - index;
        let endpoint = self.status(peer)["transferEndpoint"].take();
        let check = json!({
            "id": "check",
            "address": format!("{}:{}", self.ip(peer), endpoint["port"]),
            "fingerprint": endpoint["fingerprint"],
        });
        let status = json!({"lifecycle": {"transferChecks": [check]}});
        self.world.merge_node_status(NODES[index], status);
    }

    #[track_caller]
    fn wait_for_check(&self, index: usize, problem: Value) {
        poll_until("the result of the check", DEFAULT_TIMEOUT, || {
            let failures = self.status(index)["failedTransferChecks"].take();
            let is_reported = failures[0]["problem"] == problem;
            is_reported.then_some(()).ok_or(failures)
        });
    }

    /// Returns how many connections the first gateway reports for a router.
    fn count(&self, router: &str) -> Value {
        let count = json!({
            "id": router,
            "moveOf": "id-a",
            "action": "Count",
            "timeoutSeconds": 60,
            "address": "",
            "fingerprint": "",
            "routers": [router],
        });
        let status = json!({"lifecycle": {"transfers": [count]}});
        self.world.merge_node_status(NODE, status);
        poll_until("the count", DEFAULT_TIMEOUT, || {
            let result = self.status(0)["transferResults"][0].clone();
            let missed = result["missed"].clone();
            (result["id"] == router).then_some(missed).ok_or(result)
        })
    }

    fn is_listening(&self) -> bool {
        !sh(&format!("ss -Hltn src {}", self.ip(0)))
            .trim()
            .is_empty()
    }
}

impl Drop for Gateways {
    fn drop(&mut self) {
        self.delete_entries();
    }
}

#[test]
fn successor_gets_both_zones_of_a_router() {
    let gateways = Gateways::start("agent-transfer", 1);
    let [snat, dnat] = gateways.zones(0);
    gateways.seed(snat, 3);
    assert!(!gateways.is_listening());

    let result = gateways.transfer("first", "Replace");
    assert_eq!(
        result,
        json!({"id": "first", "transferred": 3, "missed": 0})
    );
    gateways.seed(dnat, 2);
    assert_eq!(gateways.transfer("second", "Add")["transferred"], 5);
    assert_eq!(gateways.count_entries(1), [3, 2]);
    assert_eq!(gateways.count_entries(0), [0, 0]);
    assert!(gateways.is_listening());

    for node in NODES {
        let status = json!({"lifecycle": {"transfers": null}});
        gateways.world.merge_node_status(node, status);
    }
    poll_until_true("the end of the transfers", DEFAULT_TIMEOUT, || {
        !gateways.is_listening() && gateways.status(1)["transferResults"].is_null()
    });
}

#[test]
fn result_says_why_connections_are_missing() {
    let gateways = Gateways::start("agent-no-transfer", 2);
    gateways.seed(gateways.zones(0)[0], 3);

    for (node, change, mut expected) in [
        (
            NODES[1],
            "external_ids:ct-zone-lr0_snat=0",
            json!({"transferred": 0, "missed": 3, "problem": "ZoneMissing"}),
        ),
        (
            NODES[0],
            "datapath_type=netdev",
            json!({"transferred": 0, "problem": "ConntrackUnavailable"}),
        ),
    ] {
        gateways
            .world
            .node(node)
            .vsctl(&["set", "Bridge", "br-int", change]);
        expected["id"] = json!(node);
        assert_eq!(gateways.transfer(node, "Replace"), expected);
    }
}

#[test]
#[ignore = "a benchmark: make bench-transfer"]
fn duration_and_memory() {
    const ENTRIES: usize = 100_000;
    let gateways = Gateways::start("agent-transfer-time", 3);
    let agents = NODES.map(|node| gateways.world.node(node).agent.as_ref().unwrap());
    let seconds = gateways
        .zones(0)
        .map(|zone| gateways.seed(zone, ENTRIES / 2));
    println!(
        "baseline, conntrack -R of {ENTRIES} entries: {:.2} s",
        seconds.iter().sum::<f64>()
    );
    println!(
        "baseline, idle agents: {:?} kB",
        agents.map(|agent| agent.memory_kb("VmRSS"))
    );

    for (id, action) in [
        ("first", "Replace"),
        ("again", "Replace"),
        ("second", "Add"),
    ] {
        let start = Instant::now();
        let result = gateways.transfer(id, action);
        let duration = start.elapsed();
        let peaks = agents.map(|agent| agent.memory_kb("VmHWM"));
        println!("{result}: {duration:.2?}, peak of source and destination: {peaks:?} kB");
        assert_eq!(result["transferred"], ENTRIES);
    }
}

#[test]
fn check_reports_a_fault_and_its_repair() {
    let gateways = Gateways::start("agent-check", 6);
    gateways.assign_check(1);
    gateways.wait_for_check(1, json!("Unreachable"));

    gateways.assign_check(0);
    gateways.wait_for_check(1, Value::Null);
    // The check must not delay a transfer, or use it up.
    gateways.seed(gateways.zones(0)[0], 3);
    assert_eq!(gateways.transfer("real", "Replace")["transferred"], 3);

    let source = gateways.world.node(NODE);
    source.vsctl(&["set", "Bridge", "br-int", "datapath_type=netdev"]);
    for index in [0, 1] {
        gateways.wait_for_check(index, json!("ConntrackUnavailable"));
    }
}

#[test]
fn count_covers_the_zones_of_its_routers() {
    let gateways = Gateways::start("agent-count", 7);
    let zones = gateways.zones(1).map(|zone| zone.to_string());
    gateways.world.node(NODE).vsctl(&[
        "set",
        "Bridge",
        "br-int",
        &format!("external_ids:ct-zone-idle_snat={}", zones[0]),
        &format!("external_ids:ct-zone-idle_dnat={}", zones[1]),
    ]);
    gateways.seed(gateways.zones(0)[0], 3);

    assert_eq!(gateways.count("lr0"), 3);
    assert_eq!(gateways.count("idle"), 0);
    assert_eq!(gateways.count("unnamed"), 3, "any zone may be its own");
}

/// The entries are in zones that do not move. `nf_conntrack_max` limits their number.
#[test]
#[ignore = "a benchmark: make bench-transfer"]
fn duration_of_a_walk() {
    const ENTRIES_PER_ZONE: usize = 50_000;
    const FIRST_ZONE: usize = 61000;
    let limit = sh("sysctl -n net.netfilter.nf_conntrack_max");
    let entries = (limit.trim().parse::<usize>().unwrap() / 2).min(1_000_000);
    let zones = FIRST_ZONE..FIRST_ZONE + entries / ENTRIES_PER_ZONE;
    let gateways = Gateways::start("agent-walk-time", 5);
    for zone in zones.clone() {
        gateways.seed(zone, ENTRIES_PER_ZONE);
    }

    for id in ["first", "second", "third"] {
        let start = Instant::now();
        let count = sh("conntrack -L 2>/dev/null | wc -l");
        let baseline = start.elapsed();
        let start = Instant::now();
        gateways.transfer(id, "Replace");
        let duration = start.elapsed();
        let count = count.trim();
        println!("walk of {count} entries: {duration:.2?}, baseline, conntrack -L: {baseline:.2?}");
    }
    sh(&format!("conntrack -D -d {SERVER} >/dev/null"));
}

#[test]
#[ignore = "a benchmark: make bench-transfer"]
fn idle_cost() {
    const PERIOD: Duration = Duration::from_secs(60);
    let gateways = Gateways::start("agent-transfer-idle", 4);
    gateways.seed(gateways.zones(0)[0], 10_000);
    let world = &gateways.world;
    let patch = json!({"spec": {"transferConnections": false}});
    world
        .kube
        .merge(OVN_CHASSIS_NODE, &world.namespace, NODES[1], patch);
    poll_until_true("the end of the offer", DEFAULT_TIMEOUT, || {
        gateways.status(1)["transferEndpoint"].is_null()
    });

    let sample = |node| {
        let pid = world.node(node).agent.as_ref().unwrap().pid().unwrap();
        (read_cpu_seconds(pid), world.chassis_node(node))
    };
    let before = NODES.map(sample);
    std::thread::sleep(PERIOD);
    for (index, field) in ["on", "off"].into_iter().enumerate() {
        let (cpu_before, object_before) = &before[index];
        let (cpu, object) = sample(NODES[index]);
        println!(
            "idle for {PERIOD:?} with the field {field}: {:.2} s of CPU, object written: {}",
            cpu - cpu_before,
            object != *object_before
        );
    }
}
