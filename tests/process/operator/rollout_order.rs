//! Pods are replaced on one node at a time. The current update is stored in the OVNChassisNode, so
//! it survives a change of leader.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::binaries::ovn_chassis;
use test_support::central::Topology;
use test_support::daemon::DaemonCommand;
use test_support::kube_api::{DAEMON_SET, OVN_CHASSIS_NODE, POD};
use test_support::operator::PodReplacement;
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true, repository_root};

use crate::controller_crashes::collect_fail_points;
use crate::gateways::{bind_port, patch_spec};
use crate::make_before_break::{replace_leader, wait_for_crash};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// The fail points between the writes to a node's pods, in the order in which they are reached.
const FAIL_POINTS: [&str; 3] = ["replacement-created", "pod-deleted", "replacement-released"];

fn pod(world: &World, name: &str) -> Value {
    world.kube.get(POD, &world.namespace, name).unwrap()
}

#[track_caller]
fn assert_never_updated(world: &World, node: &str) {
    let latest = world.chassis_node(node).unwrap();
    world.recorder.catch_up(OVN_CHASSIS_NODE, &latest);
    for version in world.recorder.object_history(OVN_CHASSIS_NODE, node) {
        let update = &version.object["spec"]["currentUpdate"];
        assert!(update.is_null(), "{node} was updated: {update}");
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

#[test]
fn restart_replaces_the_pods_before_the_template() {
    let node = "restart-a";
    let mut world = World::ready_with_operator(
        "restart",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    let old = world.add_daemon_pod(node, "ovs");
    let unchanged = world.add_daemon_pod(node, "ovn-controller");
    world.fake_healthy_agent(node, &old);
    world.wait_reconciled();

    let name = format!("{}-ovs", world.chassis);
    let annotations = |world: &World| {
        let set = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
        set["spec"]["template"]["metadata"]["annotations"].clone()
    };
    let restart = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}});
    let patch = json!({"spec": {"template": {"metadata": restart}}});
    world.kube.merge(DAEMON_SET, &world.namespace, &name, patch);
    let before = annotations(&world);

    let new = world.start_replacement(node, "ovs");
    world.wait_condition_message("RolloutReady", "True", "RolloutProgressing", &[node]);
    let replacement = PodReplacement { old, new };
    world.wait_for_old_pod_deletion(&replacement);
    assert_eq!(annotations(&world), before);

    world.finish_replacement(node, &replacement);
    world.wait_condition("RolloutReady", "True", "RolloutComplete");
    poll_until_true("the DaemonSet to count the pod", DEFAULT_TIMEOUT, || {
        let set = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
        let generation =
            &set["metadata"]["annotations"]["deprecated.daemonset.template.generation"];
        pod(&world, &replacement.new)["metadata"]["labels"]["pod-template-generation"]
            == *generation
    });
    let metadata = pod(&world, &replacement.new)["metadata"].take();
    assert_eq!(annotations(&world), metadata["annotations"]);
    assert!(!world.is_deleted(&unchanged));
}

#[test]
fn update_survives_a_crash_after_each_write() {
    let node = "crash-a";
    let waiting = "crash-b";
    let topology = Topology::default().without_northd();
    let mut world = World::ready_with_operator("pod-crash", topology, &[node, waiting], &[]);
    let [created, deleted, released] = FAIL_POINTS;

    replace_leader(&mut world, Some(created));
    let old = world.add_outdated_pod(node, "ovs");
    wait_for_crash(&mut world);
    world.add_outdated_pod(waiting, "ovs");
    let new = world.start_replacement(node, "ovs");

    replace_leader(&mut world, Some(deleted));
    wait_for_crash(&mut world);
    // The old pod goes while no controller runs, so the DaemonSet creates another.
    world.force_delete_pod(&old);
    let old = world.add_daemon_pod(node, "ovs");

    replace_leader(&mut world, Some(released));
    wait_for_crash(&mut world);
    let replacement = PodReplacement { old, new };
    world.wait_for_old_pod_deletion(&replacement);

    replace_leader(&mut world, None);
    world.wait_reconciled();
    assert_never_updated(&world, waiting);
    assert_eq!(world.find_replacement(node, "ovs"), None);
    world.finish_replacement(node, &replacement);
    world.wait_for_replacement(waiting, "ovs");
}

#[test]
fn userspace_datapath_starts_once_the_old_pod_is_gone() {
    let node = "netdev-a";
    let mut world = World::with_operator("netdev", Topology::default().without_northd());
    world.create_chassis(json!({"datapathType": "netdev"}));
    world.add_node(node, true, false);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world.wait_applied(node);

    let old = world.add_outdated_pod(node, "ovs");
    let new = poll_until("the new pod", DEFAULT_TIMEOUT, || {
        let pods = world
            .kube
            .list(POD, &world.namespace, "app.kubernetes.io/component=ovs");
        let mut names = pods
            .iter()
            .filter_map(|pod| pod["metadata"]["name"].as_str());
        names
            .find(|name| *name != old)
            .map(str::to_owned)
            .ok_or("there is none")
    });
    let replacement = PodReplacement { old, new };
    world.wait_for_old_pod_deletion(&replacement);
    world.wait_reconciled();
    let is_gated = || pod(&world, &replacement.new)["spec"]["schedulingGates"].is_array();
    assert!(is_gated());

    world.force_delete_pod(&replacement.old);
    poll_until_true("the gate to be removed", DEFAULT_TIMEOUT, || !is_gated());
}

#[test]
fn pod_that_cannot_be_scheduled_is_replaced() {
    let node = "small-a";
    let mut world = World::with_operator("small", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.create_node_object(node, true, false);
    world.start_controller(&[], &[]);
    let name = world.add_daemon_pod(node, "ovs");
    let labels = pod(&world, &name)["metadata"]["labels"].take();
    world.force_delete_pod(&name);

    crate::pod_status::add_unschedulable_pod(&world, node, &labels);
    world.wait_for_replacement(node, "ovs");
}

/// In a migration, a replacement pod that has the node lock is not ready while it waits for the old
/// daemon.
#[test]
fn replacement_with_the_node_lock_need_not_be_ready() {
    let node = "claim-a";
    let mut world =
        World::ready_with_operator("claim", Topology::default().without_northd(), &[node], &[]);
    let old = world.add_outdated_pod(node, "ovn-controller");
    let new = world.wait_for_replacement(node, "ovn-controller");
    world.fake_healthy_agent(node, &new);
    world.wait_for_old_pod_deletion(&PodReplacement { old, new });
}

#[test]
fn leaving_node_loses_its_replacement_pod() {
    let node = "leaving-a";
    let mut world = World::ready_with_operator(
        "leaving",
        Topology::default().without_northd(),
        &[node],
        &[],
    );
    world.add_outdated_pod(node, "ovs");
    let replacement = world.wait_for_replacement(node, "ovs");

    patch_spec(&world, json!({"nodeSelector": {"other": "true"}}));
    poll_until_true("its deletion", DEFAULT_TIMEOUT, || {
        world.is_deleted(&replacement)
    });
}

#[test]
fn failed_drain_blocks_no_other_node() {
    let gateway = "stuck-gateway";
    let compute = "stuck-compute";
    let mut world = World::with_operator("stuck", Topology::default().without_northd());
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

    world.add_outdated_pod(gateway, "ovs");
    let replacement = world.stage(compute, "ovs");
    world.wait_for_old_pod_deletion(&replacement);
    assert_never_updated(&world, gateway);
}

/// A new ovn-controller may install the missing flows.
#[test]
fn missing_flows_do_not_block_ovn_controller() {
    let node = "flows-a";
    let mut world =
        World::ready_with_operator("flows", Topology::default().without_northd(), &[node], &[]);
    let old = world.add_outdated_pod(node, "ovs");
    let controller = world.stage(node, "ovn-controller");
    let new = world.start_replacement(node, "ovs");
    let ovs = PodReplacement { old, new };
    world.wait_for_old_pod_deletion(&ovs);
    world.wait_reconciled();
    assert!(!world.is_deleted(&controller.old));

    let overdue = json!({
        "type": "OVSReady",
        "status": "False",
        "reason": "FlowRestoreOverdue",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let reporter = pod(&world, &ovs.new)["metadata"]["uid"].take();
    world.merge_node_status(
        node,
        json!({"conditions": [overdue], "reportedBy": reporter}),
    );
    world.wait_for_old_pod_deletion(&controller);
}

#[test]
fn waits_for_unreachable_southbound() {
    assert_waits_for_southbound("sb-cut", "ovs", ProxyMode::Cut);
}

/// The controller's connection is still open, so only a request reveals the outage.
#[test]
fn waits_for_stalled_southbound() {
    assert_waits_for_southbound("sb-stalled", "ovn-controller", ProxyMode::Stalled);
}

/// Without the Southbound database, ovn-controller computes no flows for either new daemon.
fn assert_waits_for_southbound(test: &str, component: &str, outage: ProxyMode) {
    let node = "deferred-a";
    let mut world =
        World::ready_with_operator(test, Topology::default().without_northd(), &[node], &[]);

    world.central.southbound.set_proxy_mode(outage);
    let replacement = world.stage(node, component);
    let condition = world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    let message = condition["message"].to_string();
    for fragment in ["Southbound", node] {
        assert!(message.contains(fragment), "{fragment}: {message}");
    }
    assert!(!world.is_deleted(&replacement.old));

    world.central.southbound.set_proxy_mode(ProxyMode::Open);
    world.finish_replacement(node, &replacement);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn gateway_with_a_blocked_drain_is_updated() {
    let node = "lastgw-a";
    let mut world = World::with_operator("lastgw", Topology::default().without_northd());
    world.create_chassis(json!({"drain": {"lastGateway": "Block"}}));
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

    // The drain is blocked because the node is the last gateway of one port.
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");

    // The rollout parks the node before it replaces the pod.
    let replacement = world.stage(node, "ovs");
    wait_for_top_priority(&world, "movable-p0", "other");
    bind_port(&world, "movable-p0", "other");
    world.finish_replacement(node, &replacement);

    // Afterwards the node is unparked, and its drain is still blocked.
    wait_for_top_priority(&world, "movable-p0", &id);
    world.wait_for_step(node, "");
    let record = world.node_status(node).unwrap();
    assert_eq!(record["reason"], "LastGateway", "{record}");
    assert_eq!(record["gateway"], true, "{record}");
}

/// A new leader may find two gateways that are moving their ports to each other, for example if two
/// administrators drained them or they belong to different OVNChassis.
#[test]
fn mutual_drains_do_not_deadlock() {
    let nodes = ["mutual-a", "mutual-b"];
    let mut world = World::ready_with_operator(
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

#[test]
fn watch_shows_the_end_of_a_rollout() {
    let node = "watched-a";
    let mut world =
        World::ready_with_operator("watch", Topology::default().without_northd(), &[node], &[]);
    let replacement = world.stage(node, "ovs");
    world.wait_condition("RolloutReady", "True", "RolloutProgressing");

    let watch = DaemonCommand::new("watch", ovn_chassis(), &world.node(node).dir)
        .args(["status", "--watch", "-n", &world.namespace])
        .path_env("KUBECONFIG", &world.control_plane.admin_kubeconfig)
        .start();
    let wait_for = |line| poll_until_true(line, DEFAULT_TIMEOUT, || watch.log().contains(line));
    wait_for("RolloutProgressing");

    world.finish_replacement(node, &replacement);
    wait_for("RolloutComplete");
}

#[test]
fn node_joins_after_a_crash_between_two_objects() {
    const FAIL_POINT: &str = "object-applied";
    let node = "apply-a";
    let mut world = World::with_operator("apply", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, true);
    world.start_controller(&[], &[("OVN_CHASSIS_FAIL_POINT", FAIL_POINT)]);
    wait_for_crash(&mut world);

    replace_leader(&mut world, None);
    world.start_agent(node);
    world.wait_gateway(node);

    let mut untested = BTreeSet::new();
    collect_fail_points(
        &repository_root().join("crates/operator/src"),
        &mut untested,
    );
    untested.retain(|name| name != FAIL_POINT && !FAIL_POINTS.contains(&name.as_str()));
    assert!(untested.is_empty(), "no test crashes at {untested:?}");
}
