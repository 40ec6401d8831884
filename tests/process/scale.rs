//! What N nodes cost the controller, with one task that answers for all agents. `make scale` runs it and writes target/scale.json.
use std::path::Path;
use std::time::{Duration, Instant};

use futures::StreamExt;
use kube::core::WatchEvent;
use serde_json::{Value, json};

use test_support::central::Shape;
use test_support::kube_api::{KubeApi, LEASE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::runtime;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, World, record_in};

const GATEWAYS: usize = 20;
const LEASE_S: f64 = 15.0;

const MERGE: &str = "application/merge-patch+json";

fn name_of(number: usize) -> String {
    format!("node-{number:05}")
}

/// CPU seconds and resident kB of a process.
fn cost(pid: u32) -> (f64, u64) {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    let ticks = |i: usize| {
        fields
            .get(i)
            .and_then(|f| f.parse::<f64>().ok())
            .unwrap_or(0.0)
    };
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let resident = status.lines().find_map(|l| {
        l.strip_prefix("VmRSS:")?
            .trim()
            .split(' ')
            .next()?
            .parse()
            .ok()
    });
    ((ticks(11) + ticks(12)) / 100.0, resident.unwrap_or(0))
}

/// Everybody's agent: applies at once what the object asks for.
pub async fn agents(kube: KubeApi, namespace: String) {
    let (client, path) = (kube.client.clone(), OVN_CHASSIS_NODE.path(&namespace, ""));
    let mut from = "0".to_owned();
    loop {
        let uri = format!(
            "{path}?watch=1&allowWatchBookmarks=true&timeoutSeconds=280&resourceVersion={from}"
        );
        let watch = axum::http::Request::get(uri).body(Vec::new()).unwrap();
        let Ok(stream) = client.request_events::<Value>(watch).await else {
            tokio::time::sleep(Duration::from_millis(200)).await;
            continue;
        };
        let mut stream = std::pin::pin!(stream);
        while let Some(Ok(event)) = stream.next().await {
            let object = match event {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => object,
                WatchEvent::Deleted(_) => continue,
                WatchEvent::Bookmark(bookmark) => {
                    from = bookmark.metadata.resource_version;
                    continue;
                }
                WatchEvent::Error(_) => {
                    from = "0".into();
                    break;
                }
            };
            from = object["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or("0")
                .to_owned();
            if object["status"]["observedGeneration"] == object["metadata"]["generation"] {
                continue;
            }
            let (one, report) = (
                format!(
                    "{path}/{}/status",
                    object["metadata"]["name"].as_str().unwrap()
                ),
                report(&object),
            );
            let kube = kube.clone();
            tokio::spawn(async move {
                let _ = kube.send("PATCH", &one, MERGE, Some(&report)).await;
            });
        }
    }
}

fn report(object: &Value) -> Value {
    let condition = |kind| json!({"type": kind, "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let conditions = ["Applied", "OVSReady", "ControllerReady", "ChecksPassed"].map(condition);
    let mut observed = json!({"gateway": object["spec"]["gateway"]});
    if object["spec"]["systemID"].is_string() {
        observed["systemID"] = object["spec"]["systemID"].clone();
    }
    json!({"status": {"appliedHash": object["spec"]["configHash"], "observedGeneration": object["metadata"]["generation"], "observed": observed, "conditions": conditions}})
}

/// Sends one request for each number, 16 at a time. `make` returns its path and body.
fn for_each(
    kube: &KubeApi,
    numbers: std::ops::Range<usize>,
    (method, content_type): (&str, &str),
    make: impl Fn(usize) -> (String, Value),
) {
    let send = async |number| {
        let (path, body) = make(number);
        kube.send(method, &path, content_type, Some(&body))
            .await
            .unwrap();
    };
    runtime().block_on(futures::stream::iter(numbers).for_each_concurrent(16, send));
}

fn wait_for(what: &str, limit_s: u64, mut is_so: impl FnMut() -> bool) -> f64 {
    let begun = Instant::now();
    while !is_so() {
        assert!(
            begun.elapsed() < Duration::from_secs(limit_s),
            "{what} took more than {limit_s} s"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    begun.elapsed().as_secs_f64()
}

fn is_evacuated(world: &World, node: &str) -> bool {
    world
        .record(node)
        .is_some_and(|record| record["gatewayEvacuated"] == true)
}

/// Takes the gateway label away. Returns the seconds until a watch of the OVNChassis, as `kubectl wait` has one, shows that the
/// node is evacuated: to fetch the object again and again would cost the API server more than the drain.
fn drain(world: &World, node: &str) -> f64 {
    let before = world.chassis_object();
    let from = before["metadata"]["resourceVersion"].as_str().unwrap();
    let path = OVN_CHASSIS.path(&world.namespace, "");
    let watch = axum::http::Request::get(format!("{path}?watch=1&resourceVersion={from}"))
        .body(Vec::new())
        .unwrap();
    let events = runtime()
        .block_on(world.kube.client.request_events::<Value>(watch))
        .unwrap();
    let begun = Instant::now();
    world.label(node, &[(GATEWAY_LABEL, None)]);
    let is_evacuated =
        |chassis: &Value| record_in(chassis, node).is_some_and(|r| r["gatewayEvacuated"] == true);
    runtime().block_on(async {
        let mut events = std::pin::pin!(events);
        let shown = async {
            while let Some(event) = events.next().await {
                if matches!(event, Ok(WatchEvent::Modified(object)) if is_evacuated(&object)) {
                    return;
                }
            }
            panic!("the watch ended before node {node} was evacuated");
        };
        tokio::time::timeout(Duration::from_secs(120), shown)
            .await
            .expect("a drain");
    });
    begun.elapsed().as_secs_f64()
}

fn transitions(world: &World) -> i64 {
    let leases = world.kube.list(LEASE, "ovn-chassis-system", "");
    leases
        .iter()
        .filter_map(|lease| lease["spec"]["leaseTransitions"].as_i64())
        .sum()
}

fn measure(n: usize) -> Value {
    let mut world = World::new("scale", Shape::default().without_northd());
    world.create_chassis(json!({"drain": {"lastGateway": "Proceed"}}));
    for_each(&world.kube, 0..n, ("POST", "application/json"), |number| {
        let mut labels = json!({CHASSIS_LABEL: "true"});
        if number < GATEWAYS {
            labels[GATEWAY_LABEL] = json!("true");
        }
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name_of(number), "labels": labels}});
        (NODE.path("", ""), node)
    });
    let agents = runtime().spawn(agents(world.kube.clone(), world.namespace.clone()));
    let quiet = [("RUST_LOG", "info")];
    world.start_controller(&[], &quiet);
    let pid = world.controllers[0].pid().unwrap();
    let register_s = wait_for("the registration", 900, || {
        std::thread::sleep(Duration::from_millis(100 + n as u64 / 3));
        let objects = world.kube.list(OVN_CHASSIS_NODE, &world.namespace, "");
        objects
            .iter()
            .filter(|object| object["status"]["drain"]["phase"] == "Active")
            .count()
            == n
    });
    let before_lost = transitions(&world);
    let status_kb = {
        let mut object = world.chassis_object();
        object["metadata"]["managedFields"] = Value::Null;
        object.to_string().len() / 1024
    };
    std::thread::sleep(Duration::from_secs(5));
    let before = cost(pid).0;
    std::thread::sleep(Duration::from_secs(10));
    let idle_cpu = (cost(pid).0 - before) / 10.0;

    // What the API server needs for any change of an object of this size: no drain can be faster.
    let mut writes: Vec<f64> = (0..9)
        .map(|number| {
            let change = json!({"metadata": {"annotations": {"test": number.to_string()}}});
            let begun = Instant::now();
            world
                .kube
                .merge(OVN_CHASSIS, &world.namespace, &world.chassis, change);
            begun.elapsed().as_secs_f64()
        })
        .collect();
    writes.sort_by(f64::total_cmp);

    let ids: Vec<String> = (0..GATEWAYS)
        .map(|g| world.recorded_system_id(&name_of(g)))
        .collect();
    world
        .central
        .seed_chassis(&ids.iter().map(String::as_str).collect::<Vec<_>>());
    for g in 0..GATEWAYS {
        world.seed_gateway_ports(
            &format!("lr{g}"),
            25,
            &[(&ids[g], 2), (&ids[(g + 1) % GATEWAYS], 1)],
        );
    }
    std::thread::sleep(Duration::from_secs(2));
    let before = cost(pid).0;
    let mut drains: Vec<f64> = (0..GATEWAYS).map(|g| drain(&world, &name_of(g))).collect();
    let drain_cpu_s = (cost(pid).0 - before) / GATEWAYS as f64;
    drains.sort_by(f64::total_cmp);

    let leaving = n / 5;
    let allow = json!({"metadata": {"annotations": {"ovn.openstack.c5c3.io/allow-leaving": leaving.to_string()}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, allow);
    let begun = Instant::now();
    for_each(&world.kube, n - leaving..n, ("PATCH", MERGE), |number| {
        let unlabel = json!({"metadata": {"labels": {CHASSIS_LABEL: null}}});
        (NODE.path("", &name_of(number)), unlabel)
    });
    wait_for("leaving", 600, || {
        std::thread::sleep(Duration::from_millis(200));
        world.chassis_object()["status"]["nodes"]
            .as_array()
            .map_or(0, Vec::len)
            == n - leaving
    });
    let leave_s = begun.elapsed().as_secs_f64();
    let lease_lost = transitions(&world) - before_lost;
    let rss_mb = cost(pid).1 / 1024;

    // One more gateway, for the next leader.
    let last = name_of(0);
    world.label(&last, &[(GATEWAY_LABEL, Some("true"))]);
    wait_for("the role to be back", 60, || {
        world.record(&last).is_some_and(|r| r["gateway"] == true)
    });
    let begun = Instant::now();
    world.controllers[0].kill();
    world.start_controller(&[], &quiet);
    world.label(&last, &[(GATEWAY_LABEL, None)]);
    wait_for("the drain by the next leader", 180, || {
        is_evacuated(&world, &last)
    });
    let takeover_s = (begun.elapsed().as_secs_f64() - LEASE_S).max(0.0);
    agents.abort();
    let round = |value: f64| (value * 1000.0).round() / 1000.0;
    json!({
        "n": n, "lease_lost": lease_lost, "register_s": round(register_s),
        "evacuated_p50_s": round(drains[GATEWAYS / 2 - 1]), "evacuated_p99_s": round(drains[GATEWAYS - 1]),
        "drain_cpu_s": round(drain_cpu_s), "leave_s": round(leave_s), "idle_cpu": round(idle_cpu),
        "takeover_s": round(takeover_s), "rss_mb": rss_mb, "status_kb": status_kb,
        "write_s": round(writes[writes.len() / 2]),
    })
}

#[test]
#[ignore = "a measurement: `make scale`"]
fn scale_of_the_controller() {
    let numbers = std::env::var("N")
        .ok()
        .filter(|n| !n.is_empty())
        .unwrap_or_else(|| "100 1000 3000".into());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/scale.json");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut rows = Vec::new();
    for n in numbers.split([' ', ',']).filter(|n| !n.is_empty()) {
        let row = measure(n.parse().expect("N is a list of numbers"));
        println!("{row}");
        rows.push(row);
        // After each one: a run that ends early keeps what it has.
        std::fs::write(&path, serde_json::to_string_pretty(&rows).unwrap() + "\n").unwrap();
    }
}
