//! Hundreds of random label changes violate no invariant, and the final state depends only on the
//! final labels.
use std::time::Duration;

use test_support::central::Topology;
use test_support::kube_api::NODE;
use test_support::monitor::RowMonitor;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, World};

use crate::gateways::has_gateway_flag;
use crate::history;

const NODES: [&str; 3] = ["flip-a", "flip-b", "flip-c"];
const DEFAULT_FLIPS: u64 = 240;
/// The delays between changes. About half of them are shorter than a reconcile.
const DELAYS_MS: [u64; 6] = [0, 5, 20, 60, 150, 400];
/// With fewer completed drains, a run has not exercised enough.
const MIN_EVACUATIONS: usize = 10;

const CHASSIS_ON: (&str, Option<&str>) = (CHASSIS_LABEL, Some("true"));
const CHASSIS_OFF: (&str, Option<&str>) = (CHASSIS_LABEL, None);
const GATEWAY_ON: (&str, Option<&str>) = (GATEWAY_LABEL, Some("true"));
const GATEWAY_OFF: (&str, Option<&str>) = (GATEWAY_LABEL, None);

/// A xorshift generator, so that a run can be repeated from its seed.
struct Rng(u64);

impl Rng {
    /// Returns a number in `0..bound`.
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % bound as u64) as usize
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn node_exists(world: &World, node: &str) -> bool {
    world.kube.get(NODE, "", node).is_some()
}

/// Makes one random change to `node` and returns a description of it.
fn change_node(world: &World, rng: &mut Rng, node: &str) -> String {
    if !node_exists(world, node) {
        let is_gateway = rng.below(3) > 0;
        world.create_node_object(node, true, is_gateway);
        return "created".to_owned();
    }

    let labels: &[_] = match rng.below(10) {
        0 | 1 => &[GATEWAY_OFF],
        2 | 3 => &[GATEWAY_ON],
        4 => &[CHASSIS_OFF],
        5 => &[CHASSIS_ON],
        6 => &[CHASSIS_OFF, GATEWAY_OFF],
        7 | 8 => &[CHASSIS_ON, GATEWAY_ON],
        _ => {
            world.kube.delete(NODE, "", node);
            return "deleted".to_owned();
        }
    };
    world.label(node, labels);
    format!("labeled {labels:?}")
}

/// Registers `node` and gives it ports, if it is currently a gateway.
///
/// A leaving node is skipped: its pods have terminated, so it could not register on a real cluster,
/// and nothing would delete the row.
fn seed_if_gateway(world: &World, node: &str, step: u64) {
    let object = world.kube.get(NODE, "", node).unwrap_or_default();
    let record = world.node_status(node).unwrap_or_default();
    let is_leaving =
        object["metadata"]["labels"][CHASSIS_LABEL] != "true" || record["leaving"] == true;
    if is_leaving || record["gateway"] != true {
        return;
    }
    let Some(id) = record["systemID"].as_str() else {
        return;
    };

    if !world.central.chassis_names().iter().any(|name| name == id) {
        world.central.seed_chassis(&[id]);
    }
    let router = format!("lr-{step}");
    let gateways = [(id, 5), ("foreign", 1)];
    world.seed_gateway_ports(&router, 2, &gateways);
    world.seed_ha_group(&router, &format!("group-{step}"), &gateways);
}

/// Removes all labels and checks that nothing of the nodes is left.
fn assert_unlabeled_nodes_are_removed(world: &World) {
    for node in NODES {
        if node_exists(world, node) {
            world.label(node, &[CHASSIS_OFF, GATEWAY_OFF]);
        }
    }
    for node in NODES {
        world.wait_removed(node);
    }
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");

    let rows = world.central.gateway_rows();
    assert!(rows.iter().all(|name| name == "foreign"), "{rows:?}");
    assert_eq!(world.central.chassis_names(), ["foreign"]);
    assert_eq!(
        world.chassis_object()["status"]["desiredNumberScheduled"],
        0
    );
}

/// Sets both labels and checks that all nodes become gateways.
fn assert_labeled_nodes_are_gateways(world: &World) {
    for node in NODES {
        if !node_exists(world, node) {
            world.create_node_object(node, false, false);
        }
        world.label(node, &[CHASSIS_ON, GATEWAY_ON]);
    }

    for node in NODES {
        world.wait_gateway(node);
        let record = world.node_status(node).unwrap();
        assert_eq!(record["gateway"], true, "{record}");
        assert!(record["gatewayEvacuated"].is_null(), "{record}");
        assert!(record["leaving"].is_null(), "{record}");
        assert!(has_gateway_flag(world, node));
    }
}

#[test]
fn random_label_changes_converge() {
    let default_seed = u64::from(std::process::id()) * 7919 + 1;
    let seed = env_number("OVN_CHASSIS_FLIP_SEED").unwrap_or(default_seed);
    let flips = env_number("OVN_CHASSIS_FLIPS").unwrap_or(DEFAULT_FLIPS);
    println!("to repeat this run, set OVN_CHASSIS_FLIP_SEED={seed}");
    let mut rng = Rng(seed);

    let world = World::ready("flip", Topology::default().without_northd(), &NODES, &NODES);
    let socket = &world.central.northbound.members[0].socket;
    let monitors = ["Gateway_Chassis", "HA_Chassis"]
        .map(|table| RowMonitor::start(socket, "OVN_Northbound", table, "chassis_name"));
    world.central.seed_chassis(&["foreign"]);

    for step in 0..flips {
        let node = rng.choose(&NODES);
        if step % 5 == 0 {
            seed_if_gateway(&world, node, step);
        }
        let change = change_node(&world, &mut rng, node);
        let delay = Duration::from_millis(rng.choose(&DELAYS_MS));
        println!("{step}: {node} {change}, waiting {delay:?}");
        std::thread::sleep(delay);
    }

    assert_unlabeled_nodes_are_removed(&world);
    assert_labeled_nodes_are_gateways(&world);
    history::assert_invariants(&world);
    let evacuations = history::assert_confirmed_first(&world, &monitors.each_ref());
    assert!(
        evacuations >= MIN_EVACUATIONS,
        "only {evacuations} drains completed"
    );
}
