//! Pods are replaced on one node at a time. The rollout slot is stored in the OVNChassisNode, so it
//! survives a change of leader.

use std::time::Duration;

use serde_json::{Value, json};

use crate::gateways::bind_port;
use test_support::central::Topology;
use test_support::kube_api::{DAEMON_SET, OVN_CHASSIS_NODE, POD};
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets the Ready condition of a running pod, as the kubelet would.
pub fn set_ready(world: &World, pod: &str, ready: bool) {
    let status = if ready { "True" } else { "False" };
    world.set_pod_status(pod, status, json!({"running": {}}));
}

/// Adds two pods of the DaemonSet `suffix` to a node, of which the newer one is a standby that is
/// not ready. Returns the names of the old and the new pod.
pub fn add_surge_pods(world: &World, node: &str, suffix: &str) -> (String, String) {
    let mut pods = [
        world.add_daemon_pod(node, suffix),
        world.add_daemon_pod(node, suffix),
    ];
    // Timestamps have a resolution of one second, and the UID breaks ties.
    pods.sort_by_key(|pod| {
        ["creationTimestamp", "uid"].map(|field| pod_metadata(world, pod, field))
    });

    let [old, new] = pods;
    set_ready(world, &new, false);
    (old, new)
}

fn pod_metadata(world: &World, pod: &str, field: &str) -> String {
    let pod = world.kube.get(POD, &world.namespace, pod).unwrap();
    pod["metadata"][field].as_str().unwrap().to_owned()
}

fn grants(chassis_node: &Value) -> &Value {
    &chassis_node["spec"]["rolloutSlot"]["grants"]
}

#[track_caller]
fn wait_for_grant(world: &World, node: &str) {
    poll_until_true(&format!("a grant for {node}"), DEFAULT_TIMEOUT, || {
        world.is_granted(node)
    });
}

#[track_caller]
fn assert_never_granted(world: &World, node: &str) {
    for version in world.recorder.object_history(OVN_CHASSIS_NODE, node) {
        let chassis_node = &version.object;
        assert!(
            grants(chassis_node).is_null(),
            "{node} got a grant: {chassis_node}"
        );
    }
}

/// Waits until `chassis` has the highest priority among the port's gateways.
#[track_caller]
pub fn wait_for_top_priority(world: &World, port: &str, chassis: &str) {
    poll_until(
        &format!("{port} to prefer {chassis}"),
        DEFAULT_TIMEOUT,
        || {
            let gateways = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
            let highest = gateways.lines().next().unwrap_or_default();
            if highest.contains(chassis) {
                Ok(())
            } else {
                Err(gateways)
            }
        },
    );
}

fn condition(kind: &str, status: &str, reason: &str) -> Value {
    json!({
        "type": kind,
        "status": status,
        "reason": reason,
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

/// Kills the node's agent and reports this `OVSReady` condition on behalf of the agent in `pod`.
fn report_ovs_ready(world: &mut World, node: &str, pod: &str, status: &str, reason: &str) {
    world.node_mut(node).agent.as_mut().unwrap().kill();
    let report = json!({
        "conditions": [
            condition("OVSReady", status, reason),
            condition("ControllerReady", "True", "Connected"),
        ],
        "reportedBy": pod_metadata(world, pod, "uid"),
    });
    world.merge_node_status(node, report);
}

#[test]
fn slot_survives_leader_change() {
    let unhealthy = "slot-a";
    let waiting = "slot-b";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("slot", topology, &[unhealthy, waiting], &[]);
    let (old, new) = add_surge_pods(&world, unhealthy, "ovs");
    wait_for_grant(&world, unhealthy);
    // The agent in the new pod never reports, so the node has no result.
    report_ovs_ready(&mut world, unhealthy, &old, "True", "Running");
    set_ready(&world, &new, true);
    world.force_delete_pod(&old);
    add_surge_pods(&world, waiting, "ovs");

    world.controllers[0].kill();
    world.start_controller(&[], &[]);
    // Once it has added a node, the new leader has reconciled the OVNChassis.
    world.add_node("slot-c", true, false);
    world.start_agent("slot-c");
    world.wait_applied("slot-c");

    assert!(world.is_granted(unhealthy));
    assert_never_granted(&world, waiting);
    let versions = world.recorder.object_history(OVN_CHASSIS_NODE, unhealthy);
    let first_granted = versions
        .iter()
        .position(|version| grants(&version.object).is_array())
        .unwrap();
    for version in &versions[first_granted..] {
        let chassis_node = &version.object;
        assert!(
            grants(chassis_node).is_array(),
            "grant was revoked: {chassis_node}"
        );
    }
}

#[test]
fn failed_drain_blocks_no_other_node() {
    let gateway = "stuck-gateway";
    let compute = "stuck-compute";
    let mut world = World::new("stuck", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(gateway, true, true);
    world.add_node(compute, true, false);
    world.start_controller(&["--job-deadline-seconds", "3"], &[]);
    world.start_agent(gateway);
    world.start_agent(compute);
    world.wait_applied(gateway);
    world.wait_applied(compute);
    let id = world.recorded_system_id(gateway);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    bind_port(&world, "lr0-p0", &id);

    // The drain fails because no other chassis claims the port.
    world.label(gateway, &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", gateway, "Failed");
    world.wait_condition("MaintenanceReady", "False", "MaintenanceJobFailed");

    add_surge_pods(&world, gateway, "ovs");
    let name = format!("{}-ovs", world.chassis);
    poll_until(
        "maxSurge to allow a second standby",
        DEFAULT_TIMEOUT,
        || {
            let daemon_set = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
            let max_surge =
                daemon_set["spec"]["updateStrategy"]["rollingUpdate"]["maxSurge"].clone();
            if max_surge == 2 {
                Ok(())
            } else {
                Err(max_surge)
            }
        },
    );
    add_surge_pods(&world, compute, "ovs");

    wait_for_grant(&world, compute);
    assert_never_granted(&world, gateway);
}

/// A new ovn-controller may install the missing flows, so the node that holds the slot gets it.
#[test]
fn missing_flows_allow_second_grant() {
    let unhealthy = "flows-a";
    let waiting = "flows-b";
    let topology = Topology::default().without_northd();
    let mut world = World::ready("flows", topology, &[unhealthy, waiting], &[]);
    world.node_mut(unhealthy).agent.as_mut().unwrap().kill();
    crate::rollout_failures::report(&world, unhealthy, "Verified");
    world.wait_reconciled();
    let (old, new) = add_surge_pods(&world, unhealthy, "ovs");
    wait_for_grant(&world, unhealthy);
    set_ready(&world, &new, true);
    world.force_delete_pod(&old);
    report_ovs_ready(&mut world, unhealthy, &new, "False", "FlowRestoreOverdue");

    add_surge_pods(&world, waiting, "ovs");
    let (_, ovn_controller) = add_surge_pods(&world, unhealthy, "ovn-controller");

    let uid = json!(pod_metadata(&world, &ovn_controller, "uid"));
    poll_until(
        "a grant for the new ovn-controller pod",
        DEFAULT_TIMEOUT,
        || {
            let granted = grants(&world.chassis_node(unhealthy).unwrap()).clone();
            match granted.as_array() {
                Some(uids) if uids.contains(&uid) => Ok(()),
                _ => Err(granted),
            }
        },
    );
    assert_never_granted(&world, waiting);
}

#[test]
fn waits_for_unreachable_southbound() {
    assert_waits_for_southbound("sb-cut", ProxyMode::Cut);
}

/// The controller's connection is still open, so only a request reveals the outage.
#[test]
fn waits_for_stalled_southbound() {
    assert_waits_for_southbound("sb-stalled", ProxyMode::Stalled);
}

/// Without the Southbound database, a new ovn-controller would start without its flows.
fn assert_waits_for_southbound(test: &str, outage: ProxyMode) {
    let node = "deferred-a";
    let world = World::ready(test, Topology::default().without_northd(), &[node], &[]);

    world.central.southbound.set_proxy_mode(outage);
    add_surge_pods(&world, node, "ovn-controller");
    let condition = world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    let message = condition["message"].to_string();
    for fragment in ["Southbound", node] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }
    assert_never_granted(&world, node);

    world.central.southbound.set_proxy_mode(ProxyMode::Open);
    wait_for_grant(&world, node);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn held_gateway_is_updated() {
    let node = "held-a";
    let mut world = World::new("held", Topology::default().without_northd());
    world.create_chassis(json!({"drain": {"lastGateway": "Hold"}}));
    world.add_node(node, true, true);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world.wait_applied(node);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("movable", 1, &[(&id, 9), ("other", 3)]);
    world.seed_gateway_ports("sole", 1, &[(&id, 4)]);
    bind_port(&world, "movable-p0", &id);
    bind_port(&world, "sole-p0", &id);

    // The drain is held because the node is the last gateway of one port.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");

    // The rollout parks the node before the handover.
    let (old, new) = add_surge_pods(&world, node, "ovs");
    wait_for_top_priority(&world, "movable-p0", "other");
    bind_port(&world, "movable-p0", "other");
    wait_for_grant(&world, node);
    set_ready(&world, &new, true);
    world.force_delete_pod(&old);
    report_ovs_ready(&mut world, node, &new, "True", "Running");

    // Afterwards the node is unparked, and its drain is still held.
    wait_for_top_priority(&world, "movable-p0", &id);
    poll_until_true("the rollout slot to be released", DEFAULT_TIMEOUT, || {
        grants(&world.chassis_node(node).unwrap()).is_null()
    });
    let record = world.node_status(node).unwrap();
    assert_eq!(record["reason"], "LastGateway", "{record}");
    assert_eq!(record["gateway"], true, "{record}");
}

/// A new leader may find two gateways that are moving their ports to each other, for example if two
/// administrators drained them or they belong to different OVNChassis.
#[test]
fn mutual_drains_do_not_deadlock() {
    let nodes = ["mutual-a", "mutual-b"];
    let mut world = World::ready(
        "mutual",
        Topology::default().without_northd(),
        &nodes,
        &nodes,
    );
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&a, &b]);
    world.seed_gateway_ports("of-a", 1, &[(&a, 2), (&b, 1)]);
    world.seed_gateway_ports("of-b", 1, &[(&b, 2), (&a, 1)]);
    bind_port(&world, "of-a-p0", &a);
    bind_port(&world, "of-b-p0", &b);

    world.controllers[0].terminate(SHUTDOWN_TIMEOUT);
    for node in nodes {
        world.label(node, &[(GATEWAY_LABEL, None)]);
        let patch = json!({"spec": {"role": "Chassis"}});
        world
            .kube
            .merge(OVN_CHASSIS_NODE, &world.namespace, node, patch);
        let status = json!({"lifecycle": {"phase": "MovingTraffic"}});
        world.merge_node_status(node, status);
    }
    world.start_controller(&[], &[]);

    // The gateway with the lower system-id moves its port first.
    let port = if a < b { "of-a-p0" } else { "of-b-p0" };
    let successor = a.max(b);
    wait_for_top_priority(&world, port, &successor);
    bind_port(&world, port, &successor);
    for node in nodes {
        world.wait_evacuated(node);
    }
}
