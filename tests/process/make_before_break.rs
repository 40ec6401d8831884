//! A gateway's traffic goes before its role does: priorities first, the move seen in the Southbound, then flag and rows.
use std::time::Duration;

use serde_json::{Value, json};

use crate::controller_crashes::end_lease;
use crate::cordon::get_well;
use crate::gateways::{bind, lead_outside, register_with_network};
use crate::history;
use test_support::central::Shape;
use test_support::kube_api::{OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::proxy::ProxyMode;
use test_support::world::{GATEWAY_LABEL, SOON, World};
use test_support::{until, until_true};

/// Priority and notes of a chassis' rows in one table, sorted.
fn rows(world: &World, table: &str, chassis: &str) -> Vec<(i64, String)> {
    let condition = format!("chassis_name={chassis}");
    let arguments = [
        "--format=csv",
        "--data=bare",
        "--no-headings",
        "--columns=priority,external_ids",
        "find",
        table,
    ];
    let text = world
        .central
        .nbctl(&[&arguments[..], &[&condition]].concat());
    let parse = |line: &str| {
        let (priority, notes) = line.split_once(',').unwrap();
        (
            priority.trim().parse().unwrap(),
            notes.trim_matches('"').to_owned(),
        )
    };
    let mut rows: Vec<_> = text.lines().map(parse).collect();
    rows.sort();
    rows
}

pub fn priorities(world: &World, chassis: &str) -> Vec<i64> {
    ["gateway_chassis", "ha_chassis"]
        .iter()
        .flat_map(|t| rows(world, t, chassis))
        .map(|(p, _)| p)
        .collect()
}

fn has_notes(world: &World) -> bool {
    let text = |table| {
        world
            .central
            .nbctl(&["--columns=external_ids", "list", table])
    };
    (text("gateway_chassis") + &text("ha_chassis")).contains("ovn-chassis")
}

pub fn wait_lowered(world: &World, chassis: &str) {
    until("the priority to be lowered", SOON, || {
        let all = priorities(world, chassis);
        if all.iter().all(|p| *p == 0) {
            Ok(())
        } else {
            Err(format!("{all:?}"))
        }
    });
}

pub fn wait_restored(world: &World, chassis: &str, wanted: &[i64]) {
    until("the priorities to be what they were", SOON, || {
        let all = priorities(world, chassis);
        if all == wanted && !has_notes(world) {
            Ok(())
        } else {
            Err(format!("{all:?}"))
        }
    });
}

fn flag(world: &World, node: &str) -> bool {
    world
        .node(node)
        .external_id("ovn-cms-options")
        .contains("enable-chassis-as-gw")
}

/// A gateway with a port of its own rows, one behind a shared group, and one whose other candidate stands at 0.
fn seeded(test: &str, node: &str) -> (World, String) {
    let world = World::ready(test, Shape::default().without_northd(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&id, 4), ("other", 0)]);
    world.seed_ha_group("lr2", "group", &[(&id, 7), ("other", 2)]);
    bind_all(&world, &id);
    (world, id)
}

/// The ports of [`seeded`] go there.
fn bind_all(world: &World, chassis: &str) {
    ["lr0-p0", "lr1-p0", "group-port"]
        .iter()
        .for_each(|port| bind(world, port, chassis));
}

/// Two gateways, each the other's successor, with a port on either.
fn seeded_pair(test: &str, nodes: [&str; 2]) -> (World, [String; 2]) {
    let world = World::ready(test, Shape::default().without_northd(), &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 4), (&b, 8)]);
    bind(&world, "lr0-p0", &a);
    bind(&world, "lr1-p0", &b);
    (world, [a, b])
}

#[test]
fn field20_a_port_whose_row_somebody_took_away_is_waited_for_while_it_sits_here() {
    let (world, id) = seeded("mbb-taken", "mbb-t");
    world
        .central
        .nbctl(&["lrp-del-gateway-chassis", "lr0-p0", &id]);
    world.label("mbb-t", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    ["lr1-p0", "group-port"]
        .iter()
        .for_each(|port| bind(&world, port, "other"));
    std::thread::sleep(Duration::from_secs(3));
    assert!(flag(&world, "mbb-t"), "lr0-p0 is still here");
    bind(&world, "lr0-p0", "other");
    world.wait_evacuated("mbb-t");
}

#[test]
fn field20_traffic_moves_before_the_flag_goes_and_the_rows_last() {
    let (world, id) = seeded("mbb", "mbb-a");
    world.label("mbb-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    assert_eq!(
        rows(&world, "gateway_chassis", &id)
            .iter()
            .map(|(_, n)| n.clone())
            .collect::<Vec<_>>(),
        ["ovn-chassis-priority=4", "ovn-chassis-priority=9"]
    );
    assert_eq!(
        priorities(&world, "other"),
        [1, 3, 2],
        "the one at 0 was raised, the others were not touched"
    );
    for kind in ["apply", "evacuate"] {
        until_true("the Jobs to be there at once", SOON, || {
            world.job(kind, "mbb-a").is_some()
        });
    }
    let remaining = |wanted: i64| {
        until(&format!("{wanted} bindings in the status"), SOON, || {
            let record = world.record("mbb-a").unwrap_or(Value::Null);
            if record["remainingBindings"] == json!(wanted) {
                Ok(())
            } else {
                Err(record.to_string())
            }
        });
    };
    remaining(3);
    bind(&world, "lr0-p0", "other");
    bind(&world, "lr1-p0", "other");
    remaining(1);
    let record = world.record("mbb-a").unwrap();
    assert_eq!(
        (&record["phase"], &record["reason"]),
        (&json!("MovingTraffic"), &json!("MovingTraffic")),
        "{record}"
    );
    assert!(
        record["message"].as_str().unwrap().contains("group-port"),
        "{record}"
    );
    assert!(flag(&world, "mbb-a"), "the flag is still on");

    let moved = std::time::Instant::now();
    bind(&world, "group-port", "other");
    world.wait_evacuated("mbb-a");
    world.wait_job("evacuate", "mbb-a", "Complete");
    let off = world
        .recorder
        .of(OVN_CHASSIS_NODE, "mbb-a")
        .into_iter()
        .find(|v| v.object["status"]["drain"]["phase"] == "ClearingFlag");
    assert!(
        off.unwrap().at >= moved + Duration::from_millis(900),
        "one sighting is no proof"
    );
    assert!(!flag(&world, "mbb-a"));
    assert_eq!(world.central.gateway_rows(), ["other"; 3]);
    assert_eq!(
        (priorities(&world, "other"), has_notes(&world)),
        (vec![1, 3, 2], false),
        "nothing moves twice"
    );
    history::assert_holds(&world);
}

#[test]
fn field20_a_binding_that_flaps_keeps_the_flag_on() {
    let (world, id) = seeded("mbb-flap", "mbb-f");
    world.label("mbb-f", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind_all(&world, "other");
    bind(&world, "lr0-p0", &id);
    std::thread::sleep(Duration::from_millis(1500));
    assert!(flag(&world, "mbb-f") && world.record("mbb-f").unwrap()["gateway"] == json!(true));
    // On nobody is not there either.
    let binding = world.central.sbctl(&[
        "--bare",
        "--columns=_uuid",
        "find",
        "port_binding",
        "logical_port=cr-lr0-p0",
    ]);
    world
        .central
        .sbctl(&["clear", "port_binding", binding.trim(), "chassis"]);
    std::thread::sleep(Duration::from_millis(1500));
    assert!(
        flag(&world, "mbb-f"),
        "a port that has left and not arrived"
    );
    bind_all(&world, "other");
    world.wait_evacuated("mbb-f");
}

#[test]
fn a_label_that_comes_back_in_the_middle_finds_every_priority_as_it_was() {
    let (world, id) = seeded("mbb-back", "mbb-b");
    let (before, others) = (priorities(&world, &id), priorities(&world, "other"));
    world.label("mbb-b", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    world.label("mbb-b", &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &before);
    assert_eq!(priorities(&world, "other"), others);
    until_true("the Jobs to be gone", SOON, || {
        world.job("evacuate", "mbb-b").is_none()
    });
    assert!(flag(&world, "mbb-b"));
    world.wait_gateway("mbb-b");

    // What somebody else chose meanwhile stands.
    world.label("mbb-b", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind(&world, "lr0-p0", "other");
    world
        .central
        .nbctl(&["ha-chassis-group-add-chassis", "group", &id, "5"]);
    world.label("mbb-b", &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &[4, 9, 5]);
    history::assert_holds(&world);
}

#[test]
fn two_gateways_that_are_each_others_successor_both_come_to_their_end() {
    let nodes = ["mbb-two-a", "mbb-two-b"];
    let (world, [a, b]) = seeded_pair("mbb-two", nodes);
    let proceed = json!({"spec": {"drain": {"lastGateway": "Proceed"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, proceed);
    let mut at = [("lr0-p0", a.clone()), ("lr1-p0", b.clone())];
    nodes
        .iter()
        .for_each(|node| world.label(node, &[(GATEWAY_LABEL, None)]));
    until("both to be evacuated", SOON, || {
        // What northd and ovn-controller do: the chassis with the highest priority has the port.
        for (port, chassis) in &mut at {
            let candidates = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
            let best = candidates.lines().next().map(|line| {
                if line.contains(&a) {
                    a.clone()
                } else {
                    b.clone()
                }
            });
            if let Some(best) = best.filter(|best| best != chassis) {
                bind(&world, port, &best);
                *chassis = best;
            }
        }
        let done = |node: &str| {
            world
                .record(node)
                .is_some_and(|r| r["gatewayEvacuated"] == json!(true))
        };
        if nodes.iter().all(|node| done(node)) {
            Ok(())
        } else {
            Err(nodes.map(|n| world.show_record(n)).join("; "))
        }
    });
    assert!(
        world.central.gateway_rows().is_empty() && !has_notes(&world),
        "{:?}",
        world.central.gateway_rows()
    );
    history::assert_holds(&world);
}

#[test]
fn who_holds_a_drain_up_by_a_drain_of_its_own_is_named() {
    let (world, [a, b]) = seeded_pair("mbb-behind", ["mbb-behind-a", "mbb-behind-b"]);
    world.label("mbb-behind-b", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &b);
    world.label("mbb-behind-a", &[(GATEWAY_LABEL, None)]);
    until("the message to name port and chassis", SOON, || {
        let message = world.record("mbb-behind-a").unwrap_or_default()["message"].to_string();
        let named = [
            "lr0-p0",
            &format!("the drain or rollout of chassis {b} must"),
        ]
        .iter()
        .all(|w| message.contains(w));
        if named { Ok(()) } else { Err(message) }
    });
    // The other one keeps its role after all: nothing holds this one up any more.
    world.label("mbb-behind-b", &[(GATEWAY_LABEL, Some("true"))]);
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    world.wait_evacuated("mbb-behind-a");
    history::assert_holds(&world);
}

#[test]
fn field21_a_port_goes_to_the_gateway_that_reaches_its_network_and_not_to_the_next_in_line() {
    let world = World::ready(
        "mbb-net",
        Shape::default().without_northd(),
        &["mbb-net-a"],
        &["mbb-net-a"],
    );
    let id = world.recorded_system_id("mbb-net-a");
    register_with_network(
        &world,
        &[
            (&id, "physnet1"),
            ("poor", "physnet2"),
            ("rich", "physnet1"),
        ],
    );
    world.seed_gateway_ports("lr0", 1, &[(&id, 3), ("poor", 2), ("rich", 1)]);
    lead_outside(&world);
    bind(&world, "lr0-p0", &id);
    let all = || {
        [id.as_str(), "poor", "rich"]
            .map(|chassis| priorities(&world, chassis))
            .concat()
    };
    world.label("mbb-net-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    assert_eq!(
        all(),
        [0, 2, 3],
        "above the one that must not have it, which is not touched"
    );
    world.label("mbb-net-a", &[(GATEWAY_LABEL, Some("true"))]);
    wait_restored(&world, &id, &[3]);
    assert_eq!(all(), [3, 2, 1]);

    world.label("mbb-net-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind(&world, "lr0-p0", "rich");
    world.wait_evacuated("mbb-net-a");
    assert_eq!(
        (priorities(&world, "rich"), has_notes(&world)),
        (vec![3], false),
        "nothing moves twice"
    );
    assert_eq!(
        world.record("mbb-net-a").unwrap()["message"],
        Value::Null,
        "no port is left without a gateway"
    );
    history::assert_holds(&world);
}

#[test]
fn no_port_moves_to_a_gateway_whose_pods_are_being_replaced() {
    const NODES: [&str; 2] = ["mbb-busy-a", "mbb-busy-b"];
    let mut world = World::ready(
        "mbb-busy",
        Shape::default().without_northd(),
        &NODES,
        &NODES,
    );
    let [a, b] = NODES.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 9), (&b, 3)]);
    world.seed_gateway_ports("lr1", 1, &[(&a, 8), (&b, 3), ("other", 1)]);
    ["lr0-p0", "lr1-p0"]
        .iter()
        .for_each(|port| bind(&world, port, &a));
    let old = world.add_daemon_pod(NODES[1], "ovs");
    // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
    std::thread::sleep(Duration::from_millis(1100));
    let new = world.add_standby_pod(NODES[1], "ovs");
    until_true("its grant", SOON, || world.is_granted(NODES[1]));

    world.label(NODES[0], &[(GATEWAY_LABEL, None)]);
    until(
        "the third one to be raised, and the port without a third one to stay",
        SOON,
        || {
            let all = (
                priorities(&world, &a),
                priorities(&world, &b),
                priorities(&world, "other"),
            );
            if all == (vec![0, 9], vec![3, 3], vec![4]) {
                Ok(())
            } else {
                Err(format!("{all:?}"))
            }
        },
    );
    bind(&world, "lr1-p0", "other");
    crate::gateways::wait_said(
        &world,
        NODES[0],
        &[
            "lr0-p0",
            &format!("the drain or rollout of chassis {b} must"),
        ],
    );

    world.kubelet_says(&new, "True", json!({"running": {}}));
    world.end_pod(&old);
    world.agent_is_well(NODES[1], &new);
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    world.wait_evacuated(NODES[0]);
    history::assert_holds(&world);
}

#[test]
fn a_leader_that_dies_in_the_middle_leaves_everything_to_the_next_one_in_the_rows() {
    for (number, step) in ["before-lowering", "priority-lowered"]
        .into_iter()
        .enumerate()
    {
        let node = format!("mbb-die-{number}");
        let mut world = World::new("mbb-die", Shape::default().without_northd());
        world.create_chassis(json!({}));
        world.add_node(&node, true, true);
        world.start_controller(&[], &[("OVN_CHASSIS_STOP_AT", step)]);
        world.start_agent(&node);
        world.wait_applied(&node);
        let id = world.recorded_system_id(&node);
        world.central.seed_chassis(&[&id, "other"]);
        world.seed_gateway_ports("lr0", 2, &[(&id, 9), ("other", 0)]);
        bind(&world, "lr0-p0", &id);
        world.label(&node, &[(GATEWAY_LABEL, None)]);
        until_true("the leader to die", SOON, || {
            !world.controllers[0].is_running()
        });
        let started = world.job("evacuate", &node).unwrap()["status"]["startTime"].clone();
        world.start_controller(&[], &[]);
        wait_lowered(&world, &id);
        assert!(flag(&world, &node));
        bind(&world, "lr0-p0", "other");
        world.wait_evacuated(&node);
        let job = world.wait_job("evacuate", &node, "Complete");
        assert_eq!(
            job["status"]["startTime"], started,
            "the count goes on, it does not begin again"
        );
        assert_eq!(
            (world.central.gateway_rows(), has_notes(&world)),
            (vec!["other".to_owned(); 2], false)
        );
        history::assert_holds(&world);
    }
}

#[test]
fn field20_a_new_leader_calls_nothing_evacuated_before_it_has_seen_the_southbound() {
    const NODE: &str = "mbb-blind";
    let mut world = World::new("mbb-blind", Shape::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(NODE, true, true);
    world.start_controller(&[], &[("OVN_CHASSIS_STOP_AT", "evacuated")]);
    world.start_agent(NODE);
    world.wait_applied(NODE);
    let id = world.recorded_system_id(NODE);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 3), ("other", 9)]);
    bind(&world, "lr0-p0", "other");
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    until_true("the leader to die", SOON, || {
        !world.controllers[0].is_running()
    });
    assert_eq!(world.central.gateway_rows(), ["other"]);

    bind(&world, "lr0-p0", &id);
    world.central.southbound.set_lines(ProxyMode::Cut);
    next_leader(&mut world, "");
    crate::gateways::wait_said(
        &world,
        NODE,
        &["waiting for the Southbound", "Southbound database"],
    );
    world.central.southbound.set_lines(ProxyMode::Open);
    crate::gateways::wait_said(&world, NODE, &["waiting for the Southbound", "lr0-p0"]);
    assert_eq!(world.record(NODE).unwrap()["gatewayEvacuated"], Value::Null);
    bind(&world, "lr0-p0", "other");
    world.wait_evacuated(NODE);
    history::assert_holds(&world);
}

#[test]
fn field20_nobody_waits_for_a_gateway_that_is_not_registered() {
    let world = World::ready(
        "mbb-dead",
        Shape::default().without_northd(),
        &["mbb-d"],
        &["mbb-d"],
    );
    let id = world.recorded_system_id("mbb-d");
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("dead", 3)]);
    bind(&world, "lr0-p0", &id);
    world.label("mbb-d", &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated("mbb-d");
    crate::gateways::wait_said(&world, "mbb-d", &["lr0-p0", "registered"]);
}

#[test]
fn pins_that_no_evacuation_moves_are_named() {
    let world = World::ready("pins", Shape::default(), &["pins-a"], &["pins-a"]);
    let id = world.recorded_system_id("pins-a");
    world.central.seed_chassis(&[&id, "elsewhere"]);
    world.central.nbctl(&[
        "lr-add",
        "pinned",
        "--",
        "set",
        "logical_router",
        "pinned",
        &format!("options:chassis={id}"),
    ]);
    let list = format!("options:requested-chassis=\"elsewhere,{id}\"");
    world.central.nbctl(&[
        "ls-add",
        "sw",
        "--",
        "lsp-add",
        "sw",
        "vm",
        "--",
        "set",
        "logical_switch_port",
        "vm",
        &list,
    ]);
    until("northd to resolve the list", SOON, || {
        let columns = "--columns=requested_additional_chassis";
        let text =
            world
                .central
                .sbctl(&["--bare", columns, "find", "port_binding", "logical_port=vm"]);
        if text.trim().is_empty() {
            Err(text)
        } else {
            Ok(())
        }
    });
    world.label("pins-a", &[(GATEWAY_LABEL, None)]);
    crate::gateways::wait_said(
        &world,
        "pins-a",
        &["pinned", "options:chassis", "vm", "one of several"],
    );
    world.wait_evacuated("pins-a");
    let record = world.record("pins-a").unwrap();
    assert!(
        record["message"].as_str().unwrap().contains("vm"),
        "it stays said: {record}"
    );
}

#[test]
fn a_gateways_pod_is_rolled_between_two_planned_moves_of_its_role() {
    let (mut world, id) = seeded("mbb-roll", "mbb-r");
    let before = priorities(&world, &id);
    let old = world.add_daemon_pod("mbb-r", "ovs");
    // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
    std::thread::sleep(Duration::from_millis(1100));
    let new = world.add_standby_pod("mbb-r", "ovs");
    wait_lowered(&world, &id);
    assert!(
        !world.is_granted("mbb-r"),
        "no grant while the ports are here"
    );
    bind_all(&world, "other");
    until_true("the grant", SOON, || world.is_granted("mbb-r"));
    assert!(
        flag(&world, "mbb-r") && world.record("mbb-r").unwrap()["gateway"] == json!(true),
        "it stays a gateway"
    );

    // The successor works alone, and its agent says that all is well.
    world.kubelet_says(&new, "True", json!({"running": {}}));
    world.end_pod(&old);
    assert!(
        priorities(&world, &id).iter().all(|p| *p == 0),
        "not back before it has settled"
    );
    world.agent_is_well("mbb-r", &new);
    wait_restored(&world, &id, &before);
    until_true("the turn to end", SOON, || !world.is_granted("mbb-r"));
}

/// The leader dies, if it has not yet, and another one leads at once, to die at `step` itself if that names one.
fn next_leader(world: &mut World, step: &str) {
    world.controllers.last_mut().unwrap().kill();
    end_lease(world);
    world.start_controller(&[], &[("OVN_CHASSIS_STOP_AT", step)]);
}

fn wait_dead(world: &mut World) {
    until_true("the leader to die", SOON, || {
        !world.controllers.last_mut().unwrap().is_running()
    });
}

#[test]
fn leaders_that_die_all_through_a_gateways_roll_lose_no_priority() {
    const NODE: &str = "mbb-heirs";
    let (mut world, id) = seeded("mbb-heirs", NODE);
    let (before, others) = (priorities(&world, &id), priorities(&world, "other"));
    next_leader(&mut world, "priority-lowered");
    let old = world.add_daemon_pod(NODE, "ovs");
    // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
    std::thread::sleep(Duration::from_millis(1100));
    let new = world.add_standby_pod(NODE, "ovs");
    wait_dead(&mut world);
    wait_lowered(&world, &id);

    next_leader(&mut world, "");
    bind_all(&world, "other");
    until_true("the grant", SOON, || world.is_granted(NODE));
    world.controllers.last_mut().unwrap().kill();
    world.kubelet_says(&new, "True", json!({"running": {}}));
    world.end_pod(&old);
    world.agent_is_well(NODE, &new);

    next_leader(&mut world, "priority-restored");
    wait_dead(&mut world);
    next_leader(&mut world, "");
    until_true("the turn to end", SOON, || !world.is_granted(NODE));
    wait_restored(&world, &id, &before);
    assert_eq!(priorities(&world, "other"), others);
    assert!(flag(&world, NODE));
}

#[test]
fn a_roll_that_is_undone_gives_the_gateway_its_role_back() {
    const NODE: &str = "mbb-undone";
    let (mut world, id) = seeded("mbb-undone", NODE);
    let (before, others) = (priorities(&world, &id), priorities(&world, "other"));
    get_well(&mut world, NODE);
    for was_granted in [false, true] {
        // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
        std::thread::sleep(Duration::from_millis(1100));
        let new = world.add_standby_pod(NODE, "ovs");
        wait_lowered(&world, &id);
        if was_granted {
            bind_all(&world, "other");
            until_true("the grant", SOON, || world.is_granted(NODE));
        }
        world.end_pod(&new);
        wait_restored(&world, &id, &before);
        assert_eq!(
            priorities(&world, "other"),
            others,
            "granted: {was_granted}"
        );
        until_true("the turn to end", SOON, || !world.is_granted(NODE));
    }
}

#[test]
fn an_image_that_cannot_be_pulled_takes_no_role_away() {
    const NODE: &str = "mbb-image-a";
    let (mut world, id) = seeded("mbb-image", NODE);
    let before = priorities(&world, &id);
    world.add_daemon_pod(NODE, "ovs");
    // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
    std::thread::sleep(Duration::from_millis(1100));
    let new = world.add_pod(
        NODE,
        "ovs",
        "False",
        json!({"waiting": {"reason": "ImagePullBackOff"}}),
    );
    world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    // Once another node is settled the controller has looked at this one too.
    world.add_node("mbb-image-b", true, false);
    world.start_agent("mbb-image-b");
    world.wait_applied("mbb-image-b");
    assert_eq!(priorities(&world, &id), before);
    world.kubelet_says(&new, "False", json!({"running": {}}));
    wait_lowered(&world, &id);
}

#[test]
fn field39_traffic_does_not_go_to_a_cordoned_gateway() {
    let nodes = ["field39-a", "field39-b", "field39-c"];
    let world = World::ready("field39", Shape::default().without_northd(), &nodes, &nodes);
    let [a, b, c] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b, &c]);
    world.seed_gateway_ports("lr0", 1, &[(&a, 3), (&b, 2), (&c, 1)]);
    bind(&world, "lr0-p0", &a);
    world.kube.merge(
        test_support::kube_api::NODE,
        "",
        "field39-b",
        json!({"spec": {"unschedulable": true}}),
    );
    world.label("field39-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &a);
    assert!(
        priorities(&world, &c) > priorities(&world, &b),
        "it would move again when that one is rebooted"
    );
    bind(&world, "lr0-p0", &c);
    world.wait_evacuated("field39-a");
}

/// A library that puts the wall clock five minutes back as soon as a file is there.
fn clock_that_steps_back(folder: &std::path::Path) -> (String, std::path::PathBuf) {
    let (source, library, stepped) = (
        folder.join("clock.c"),
        folder.join("clock.so"),
        folder.join("stepped-back"),
    );
    let code = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && access(getenv("STEPPED_BACK"), F_OK) == 0) time->tv_sec -= 300;
    return result;
}
"#;
    std::fs::write(&source, code).unwrap();
    let mut compiler = std::process::Command::new("cc");
    let built = compiler
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&source)
        .status()
        .unwrap();
    assert!(built.success());
    (library.display().to_string(), stepped)
}

#[test]
fn field47_a_clock_that_steps_back_delays_no_drain() {
    let mut world = World::new("field47", Shape::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node("field47-a", true, true);
    let (library, stepped) = clock_that_steps_back(&world.node("field47-a").folder);
    let file = stepped.display().to_string();
    world.start_controller(&[], &[("LD_PRELOAD", &library), ("STEPPED_BACK", &file)]);
    world.start_agent("field47-a");
    world.wait_applied("field47-a");
    let id = world.recorded_system_id("field47-a");
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    bind(&world, "lr0-p0", &id);
    world.label("field47-a", &[(GATEWAY_LABEL, None)]);
    wait_lowered(&world, &id);
    bind(&world, "lr0-p0", "other");
    std::fs::write(&stepped, "").unwrap();
    world.wait_evacuated("field47-a");
    world.wait_job("evacuate", "field47-a", "Complete");
}
