//! The agent writes to a node's Open vSwitch database only to change something, also after outages.

use test_support::central::Topology;
use test_support::kube_api::{self};
use test_support::monitor::RowMonitor;
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::gateways::{has_gateway_flag, single_gateway};

/// Waits until a condition of the OVNChassisNode, formatted as `type=status/reason: message`,
/// contains all `fragments`.
#[track_caller]
pub fn wait_for_node_condition(world: &World, node: &str, kind: &str, fragments: &[&str]) {
    poll_until(
        &format!("condition {kind} with {fragments:?}"),
        DEFAULT_TIMEOUT,
        || {
            let chassis_node = world.chassis_node(node).unwrap_or_default();
            let text = kube_api::format_condition(&chassis_node, kind);
            if fragments.iter().all(|fragment| text.contains(fragment)) {
                Ok(())
            } else {
                Err(text)
            }
        },
    );
}

pub fn monitor_external_ids(world: &World, node: &str) -> RowMonitor {
    let socket = world.node(node).ovs_rundir.join("db.sock");
    RowMonitor::start(&socket, "Open_vSwitch", "Open_vSwitch", "external_ids")
}

pub fn count_writes(monitor: &RowMonitor) -> usize {
    let changes = monitor.changes();
    changes
        .iter()
        .filter(|change| change.action == "new")
        .count()
}

/// The harness never restarts a process, so a running agent is still the original one.
pub fn is_agent_running(world: &mut World, node: &str) -> bool {
    world.node_mut(node).agent.as_mut().unwrap().is_running()
}

pub fn start_ovn_controller(world: &mut World, node: &str) {
    let node = world.nodes.get_mut(node).unwrap();
    node.start_ovn_controller(&world.central);
}

#[test]
fn agent_survives_ovsdb_restart() {
    let node = "db-restart-a";
    let mut world = World::ready(
        "db-restart",
        Topology::default().without_northd(),
        &[node],
        &[],
    );

    let database = &mut world.node_mut(node).database;
    database.kill();
    database.respawn();
    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);

    world.wait_gateway(node);
    assert!(has_gateway_flag(&world, node));
    assert!(is_agent_running(&mut world, node));
}

#[test]
fn southbound_outage_is_only_reported() {
    let name = "sb-outage-a";
    let mut world = World::ready("sb-outage", Topology::default(), &[name], &[name]);
    start_ovn_controller(&mut world, name);
    let id = world.recorded_system_id(name);
    poll_until_true("the chassis to register", DEFAULT_TIMEOUT, || {
        world.central.chassis_names() == [id.as_str()]
    });
    let settings = world.node(name).vsctl(&["list", "open_vswitch"]);

    world.central.southbound.set_proxy_mode(ProxyMode::Cut);
    wait_for_node_condition(&world, name, "ControllerReady", &["ControllerReady=False"]);
    world.central.southbound.set_proxy_mode(ProxyMode::Open);

    assert!(is_agent_running(&mut world, name));
    let node = world.node_mut(name);
    assert!(node.ovn_controller.as_mut().unwrap().is_running());
    assert_eq!(node.vsctl(&["list", "open_vswitch"]), settings);
}

#[test]
fn restarted_agent_writes_nothing() {
    let node = "agent-restart-a";
    let (mut world, _) = single_gateway("agent-restart", node);
    let monitor = monitor_external_ids(&world, node);

    let agent = world.node_mut(node).agent.as_mut().unwrap();
    agent.kill();
    agent.respawn();

    // Applying a change proves that the new agent has reconciled.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    assert_eq!(count_writes(&monitor), 1, "only the requested change");
}
