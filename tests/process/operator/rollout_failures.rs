//! Bad settings and bad images stop at the first node. The tests report in place of the agents, so
//! that they choose the result of each verification.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    DAEMON_SET, NAMESPACE, OVN_CENTRAL, OVN_CHASSIS, OVN_CHASSIS_NODE, POD,
};
use test_support::operator::PodReplacement;
use test_support::world::{DEFAULT_TIMEOUT, World, hash8};
use test_support::{poll_until, poll_until_true, timers};

use crate::gateways::bind_port;
use crate::gitops::check_health;
use crate::make_before_break::priorities;
use crate::simulated_agents::{applied_status, revision_of};

const FORCE: &str = "ovn.openstack.c5c3.io/force-revision";
const RETRY: &str = "ovn.openstack.c5c3.io/retry-revision";
const GOOD_IMAGE: &str = "registry.example/ovn-chassis:test";

fn mapping(network: &str, bridge: &str) -> Value {
    json!({"bridgeMappings": [{"physicalNetwork": network, "bridge": bridge}]})
}

fn patch_chassis(world: &World, patch: Value) {
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

fn annotate(world: &World, key: &str, value: &Value) {
    patch_chassis(world, json!({"metadata": {"annotations": {key: value}}}));
}

#[track_caller]
fn wait_until_used(world: &World, key: &str, value: &Value) {
    poll_until_true("the annotation to be used", DEFAULT_TIMEOUT, || {
        rollout(world)["usedAnnotations"][key] == *value
    });
    assert_eq!(
        world.chassis_object()["metadata"]["annotations"][key],
        *value
    );
}

fn spec(world: &World, node: &str) -> Value {
    world.chassis_node(node).unwrap_or_default()["spec"].take()
}

fn rollout(world: &World) -> Value {
    world.chassis_object()["status"]["rollout"].take()
}

/// Reports a healthy node with this result for the revision in its spec.
pub fn report(world: &World, node: &str, state: &str) {
    let chassis_node = world.chassis_node(node).unwrap();
    let mut status = applied_status(&chassis_node);
    let name = revision_of(&chassis_node);
    status["revision"] = json!({"name": name, "state": state, "message": "no patch port"});
    status["usedNetworks"] = json!(["ext"]);
    world.merge_node_status(node, status);
}

/// Sorts nodes in the order in which healthy compute nodes are updated.
fn in_update_order<const N: usize>(mut nodes: [&str; N]) -> [&str; N] {
    nodes.sort_by_key(|node| hash8(node));
    nodes
}

/// Starts a controller with active nodes that map the network `ext` to `br-ex`.
fn start(test: &str, nodes: &[&str], gateways: &[&str]) -> World {
    start_with(test, Topology::default().without_northd(), nodes, gateways)
}

fn start_with(test: &str, topology: Topology, nodes: &[&str], gateways: &[&str]) -> World {
    let mut world = World::with_operator(test, topology);
    world.create_chassis(mapping("ext", "br-ex"));
    world.start_controller(&[], &[]);
    for node in nodes {
        world.create_node_object(node, true, gateways.contains(node));
        poll_until_true("an active node", DEFAULT_TIMEOUT, || {
            let Some(chassis_node) = world.chassis_node(node) else {
                return false;
            };
            report(&world, node, "Verified");
            chassis_node["status"]["lifecycle"]["reason"] == "UpToDate"
        });
        poll_until_true("its entry in the status", DEFAULT_TIMEOUT, || {
            world.node_status(node).unwrap_or_default()["systemID"].is_string()
        });
    }
    world
}

#[track_caller]
fn wait_for_bridge(world: &World, node: &str, bridge: &str) {
    poll_until_true(&format!("{bridge} on {node}"), DEFAULT_TIMEOUT, || {
        spec(world, node)["bridgeMappings"][0]["bridge"] == bridge
    });
}

#[track_caller]
fn assert_never_had(world: &World, node: &str, text: &str) {
    let latest = world.chassis_node(node).unwrap();
    world.recorder.catch_up(OVN_CHASSIS_NODE, &latest);

    for version in world.recorder.object_history(OVN_CHASSIS_NODE, node) {
        let mappings = version.object["spec"]["bridgeMappings"].to_string();
        assert!(!mappings.contains(text), "{node} had {mappings}");
    }
}

#[test]
fn bad_settings_stop_at_first_node() {
    let [first, second, late] = in_update_order(["typo-a", "typo-b", "typo-c"]);
    let mut world = start("typo", &[first, second], &[]);

    patch_chassis(&world, json!({"spec": mapping("ext", "br-typo")}));
    wait_for_bridge(&world, first, "br-typo");
    report(&world, first, "Failed");
    let fragments = ["spec.bridgeMappings", first, "no patch port"];
    world.wait_condition_message("RolloutReady", "False", "SettingsFailed", &fragments);
    world.wait_condition("Ready", "False", "NotAllReady");
    poll_until_true("the event", DEFAULT_TIMEOUT, || {
        !world.events("RolloutFailed").is_empty()
    });
    wait_for_bridge(&world, first, "br-ex");
    report(&world, first, "Verified");

    // A new leader knows the last good revision.
    world.restart_controller();
    world.create_node_object(late, true, false);
    wait_for_bridge(&world, late, "br-ex");

    // A GitOps tool keeps the annotation in place, so each value must cause only one retry.
    let revision = rollout(&world)["revision"].as_str().unwrap().to_owned();
    let values = [
        revision.clone(),
        format!("{revision}.2"),
        format!("{revision}.3"),
    ];
    for pair in values.windows(2) {
        annotate(&world, RETRY, &json!(pair[0]));
        wait_for_bridge(&world, first, "br-typo");
        wait_until_used(&world, RETRY, &json!(pair[0]));
        report(&world, first, "Failed");
        wait_for_bridge(&world, first, "br-ex");
        report(&world, first, "Verified");
        let next = format!("{RETRY}={}", pair[1]);
        world.wait_condition_message("Stalled", "True", "SettingsFailed", &[&next]);
    }

    patch_chassis(&world, json!({"spec": mapping("ext", "br-new")}));
    for node in [first, second] {
        wait_for_bridge(&world, node, "br-new");
        world.wait_condition("Reconciling", "True", "RolloutProgressing");
        report(&world, node, "Verified");
    }
    wait_for_bridge(&world, late, "br-new");
    world.wait_condition("RolloutReady", "True", "RolloutComplete");
    // The new node gets its system-id only after its first report.
    poll_until_true("the spec to be applied", DEFAULT_TIMEOUT, || {
        report(&world, late, "Verified");
        check_health(&world.chassis_object()) == "Current"
    });
    assert_never_had(&world, second, "br-typo");
    assert_never_had(&world, late, "br-typo");
}

#[test]
fn used_network_is_removed_only_by_force() {
    let nodes = in_update_order(["used-a", "used-b"]);
    let world = start("used", &nodes, &[]);

    patch_chassis(&world, json!({"spec": mapping("other", "br-other")}));
    world.wait_condition_message("RolloutReady", "False", "NetworkInUse", &nodes);
    assert_never_had(&world, nodes[0], "other");

    // It would force that revision if the spec returned to it.
    let previous = rollout(&world)["stableRevision"].take();
    annotate(&world, FORCE, &previous);
    wait_until_used(&world, FORCE, &previous);

    annotate(&world, FORCE, &rollout(&world)["revision"]);
    for node in nodes {
        wait_for_bridge(&world, node, "br-other");
        assert_eq!(spec(&world, node)["skipVerification"], true);
        report(&world, node, "Verified");
    }

    patch_chassis(&world, json!({"spec": mapping("other", "br-next")}));
    wait_for_bridge(&world, nodes[0], "br-next");
    assert!(spec(&world, nodes[0])["skipVerification"].is_null());
    assert_never_had(&world, nodes[1], "br-next");
}

#[test]
fn gateway_is_parked_for_settings() {
    let compute = "parked-a";
    let gateway = "parked-b";
    let world = start("parked", &[compute, gateway], &[gateway]);
    let id = world.recorded_system_id(gateway);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), ("other", 3)]);
    bind_port(&world, "lr0-p0", &id);
    poll_until_true("the successor", DEFAULT_TIMEOUT, || {
        let chassis_node = world.chassis_node(gateway).unwrap();
        chassis_node["status"]["lifecycle"]["gatewayPorts"][0]["next"] == "other"
    });

    patch_chassis(&world, json!({"spec": mapping("ext", "br-new")}));
    super::rollout_order::wait_for_top_priority(&world, "lr0-p0", "other");
    assert_never_had(&world, gateway, "br-new");
    bind_port(&world, "lr0-p0", "other");
    wait_for_bridge(&world, gateway, "br-new");
    assert_never_had(&world, compute, "br-new");

    report(&world, gateway, "Verified");
    // The return of the port and the next update exclude each other, and either may be first.
    poll_until_true("both", DEFAULT_TIMEOUT, || {
        report(&world, compute, "Verified");
        let has_returned = priorities(&world, &id) == [9];
        if has_returned {
            bind_port(&world, "lr0-p0", &id);
        }
        has_returned && spec(&world, compute)["bridgeMappings"][0]["bridge"] == "br-new"
    });
}

fn set_image(world: &World, tag: Option<&str>) {
    let image = tag.map(|tag| json!({"repository": "ovn", "tag": tag}));
    patch_chassis(world, json!({"spec": {"image": image}}));
}

fn template(world: &World, component: &str) -> Value {
    let name = format!("{}-{component}", world.chassis);
    let set = world.kube.get(DAEMON_SET, &world.namespace, &name);
    set.unwrap_or_default()["spec"]["template"].take()
}

#[track_caller]
fn wait_for_image(world: &World, expected: &str) {
    for component in ["ovs", "ovn-controller"] {
        poll_until(&format!("image {expected}"), DEFAULT_TIMEOUT, || {
            let image = template(world, component)["spec"]["containers"][0]["image"].clone();
            (image == expected).then_some(()).ok_or(image)
        });
    }
}

#[test]
fn certificate_stays_until_no_node_uses_tls() {
    const PLAINTEXT: &str = "tcp:192.0.2.1:6642";
    let node = "plaintext-a";
    let world = start("plaintext", &[node], &[]);
    let mounts_certificate = || {
        let template = template(&world, "ovn-controller");
        template.to_string().contains("secretName")
    };

    let central = json!({"southboundForNodes": PLAINTEXT});
    patch_chassis(&world, json!({"spec": {"centralRef": central}}));
    world.wait_condition_message("RolloutReady", "True", "", &["Southbound address"]);
    assert!(mounts_certificate());

    poll_until_true("the new address", DEFAULT_TIMEOUT, || {
        spec(&world, node)["ovnRemote"] == PLAINTEXT
    });
    report(&world, node, "Verified");
    poll_until_true("the mount to be removed", DEFAULT_TIMEOUT, || {
        !mounts_certificate()
    });
}

#[test]
fn southbound_members_change_at_once() {
    let nodes = ["members-a", "members-b", "members-c"];
    let topology = Topology::raft().without_northd();
    let world = start_with("members", topology, &nodes, &nodes[..1]);
    let ids = nodes.map(|node| world.recorded_system_id(node));
    world
        .central
        .seed_chassis(&ids.each_ref().map(String::as_str));
    let all = world.central.southbound.addresses();
    let servers: Vec<_> = all.split(',').collect();
    let set_address = |servers: &[&str]| {
        let central = json!({"southboundForNodes": servers.join(",")});
        patch_chassis(&world, json!({"spec": {"centralRef": central}}));
    };
    let wait_for_members = |servers: &[&str]| {
        poll_until_true("the members", DEFAULT_TIMEOUT, || {
            let mut nodes = nodes.iter();
            nodes.all(|node| spec(&world, node)["ovnRemoteMembers"] == servers.join(","))
        });
    };

    // A failed revision stays failed. Leaders and followers both count as new members.
    patch_chassis(&world, json!({"spec": mapping("ext", "br-typo")}));
    wait_for_bridge(&world, nodes[0], "br-typo");
    report(&world, nodes[0], "Failed");
    wait_for_bridge(&world, nodes[0], "br-ex");
    report(&world, nodes[0], "Verified");
    let failure = rollout(&world)["failure"].take();
    for members in [&servers[..1], &servers[..2], &servers[1..], &servers[..]] {
        set_address(members);
        wait_for_members(members);
        assert_eq!(rollout(&world)["failure"], failure);
    }
    for node in &nodes[1..] {
        let versions = world.recorder.object_history(OVN_CHASSIS_NODE, node);
        assert!(
            versions
                .iter()
                .all(|v| v.object["spec"]["currentUpdate"].is_null())
        );
    }

    // A server without our rows goes to one node first.
    patch_chassis(&world, json!({"spec": mapping("ext", "br-ex")}));
    let northbound = world.central.northbound.addresses();
    let wrong = [servers[0], northbound.split(',').next().unwrap()];
    set_address(&wrong);
    poll_until_true("the first node", DEFAULT_TIMEOUT, || {
        spec(&world, nodes[0])["ovnRemoteMembers"] == wrong.join(",")
    });
    world.wait_reconciled();
    assert_eq!(spec(&world, nodes[1])["ovnRemote"], all);
}

/// Starts a controller with a healthy node that runs both pods, and returns their names.
fn start_with_pods(test: &str, node: &str) -> (World, [String; 2]) {
    let mut world = start(test, &[node], &[]);
    let pods = ["ovs", "ovn-controller"].map(|component| world.add_daemon_pod(node, component));
    for pod in &pods {
        world.fake_healthy_agent(node, pod);
    }
    world.wait_reconciled();
    (world, pods)
}

#[test]
fn image_that_cannot_start_touches_nothing() {
    let node = "image-a";
    let (world, pods) = start_with_pods("image", node);
    let original = template(&world, "ovs");

    set_image(&world, Some("bad"));
    let replacement = world.wait_for_replacement(node, "ovs");
    let waiting = json!({"waiting": {"reason": "InvalidImageName"}});
    world.set_pod_status(&replacement, "False", waiting);
    let fragments = ["ovn:bad", node, "InvalidImageName"];
    world.wait_condition_message("RolloutReady", "False", "PodsFailed", &fragments);
    assert_eq!(template(&world, "ovs"), original);

    set_image(&world, None);
    world.wait_condition("RolloutReady", "True", "RolloutComplete");
    poll_until_true("no replacement pod", DEFAULT_TIMEOUT, || {
        let replacements = ["ovs", "ovn-controller"].map(|name| world.find_replacement(node, name));
        replacements == [None, None]
    });
    assert!(!pods.iter().any(|pod| world.is_deleted(pod)));
}

#[test]
fn rejected_replacement_is_reported() {
    let node = "rejected-a";
    let (world, pods) = start_with_pods("rejected", node);
    let level = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    world.kube.merge(NAMESPACE, "", &world.namespace, level);

    set_image(&world, Some("new"));
    let fragments = [node, "violates PodSecurity"];
    world.wait_condition_message("RolloutReady", "False", "PodsFailed", &fragments);
    assert!(!pods.iter().any(|pod| world.is_deleted(pod)));
}

#[test]
fn node_that_breaks_is_rolled_back() {
    let node = "back-a";
    let (mut world, [old_ovs, old_controller]) = start_with_pods("back", node);
    world.use_timer(timers::RESTART_GRACE_PERIOD);
    world.controllers[0].kill();
    world.start_controller(&[], &[]);
    let original = template(&world, "ovs");

    set_image(&world, Some("bad"));
    let [ovs, controller] =
        [("ovs", old_ovs), ("ovn-controller", old_controller)].map(|(name, old)| {
            let new = world.start_replacement(node, name);
            PodReplacement { old, new }
        });
    world.finish_replacement(node, &ovs);
    world.wait_for_old_pod_deletion(&controller);
    report_disconnected(&world, node);
    let fragments = ["ovn:bad", node, "not connected", RETRY];
    world.wait_condition_message("RolloutReady", "False", "PodsFailed", &fragments);

    // The failure outlives the leader.
    world.controllers[1].kill();
    world.start_controller(&[], &[]);
    let back = [("ovs", ovs), ("ovn-controller", controller)].map(|(name, bad)| {
        let new = world.start_replacement(node, name);
        let pod = world.kube.get(POD, &world.namespace, &new).unwrap();
        assert_eq!(pod["spec"]["containers"][0]["image"], GOOD_IMAGE);
        PodReplacement { old: bad.new, new }
    });
    for replacement in &back {
        world.finish_replacement(node, replacement);
    }
    world.wait_for_step(node, "");
    world.wait_condition("RolloutReady", "False", "PodsFailed");
    assert_eq!(template(&world, "ovs"), original);

    annotate(&world, RETRY, &rollout(&world)["pods"]["revision"]);
    world.wait_for_replacement(node, "ovs");
}

fn report_disconnected(world: &World, node: &str) {
    let mut status = applied_status(&world.chassis_node(node).unwrap());
    let conditions = status["conditions"].as_array_mut().unwrap().iter_mut();
    for condition in conditions.filter(|condition| condition["type"] == "ControllerReady") {
        condition["status"] = json!("False");
        condition["message"] = json!("not connected");
    }
    world.merge_node_status(node, status);
}

#[test]
fn revert_works_without_central() {
    let mut world = start("revert", &[], &[]);
    wait_for_image(&world, GOOD_IMAGE);
    let original = template(&world, "ovn-controller");
    set_image(&world, Some("bad"));
    wait_for_image(&world, "ovn:bad");

    world
        .kube
        .delete(OVN_CENTRAL, &world.namespace, &world.central_name);
    world.wait_condition("CentralReady", "False", "CentralNotFound");
    world.restart_controller();
    set_image(&world, None);

    wait_for_image(&world, GOOD_IMAGE);
    assert_eq!(template(&world, "ovn-controller"), original);
}
