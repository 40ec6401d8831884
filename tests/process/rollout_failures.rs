//! Bad settings and bad images stop at the first node. The tests report in place of the agents, so
//! that they choose the result of each verification.

use serde_json::{Value, json};

use crate::gateways::bind_port;
use crate::rollout_order::{add_surge_pods, set_ready};
use crate::scale::{applied_status, revision_of};
use test_support::central::Topology;
use test_support::kube_api::{DAEMON_SET, OVN_CENTRAL, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{poll_until, poll_until_true, timers};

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

/// Starts a controller with active nodes that map the network `ext` to `br-ex`.
fn start(test: &str, nodes: &[&str], gateways: &[&str]) -> World {
    start_with(test, Topology::default().without_northd(), nodes, gateways)
}

fn start_with(test: &str, topology: Topology, nodes: &[&str], gateways: &[&str]) -> World {
    let mut world = World::new(test, topology);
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
    let first = "typo-a";
    let second = "typo-b";
    let late = "typo-c";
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

    annotate(&world, RETRY, &rollout(&world)["revision"]);
    wait_for_bridge(&world, first, "br-typo");
    assert!(world.chassis_object()["metadata"]["annotations"][RETRY].is_null());
    report(&world, first, "Failed");
    wait_for_bridge(&world, first, "br-ex");
    report(&world, first, "Verified");

    patch_chassis(&world, json!({"spec": mapping("ext", "br-new")}));
    for node in [first, second] {
        wait_for_bridge(&world, node, "br-new");
        report(&world, node, "Verified");
    }
    wait_for_bridge(&world, late, "br-new");
    world.wait_condition("RolloutReady", "True", "RolloutComplete");
    assert_never_had(&world, second, "br-typo");
    assert_never_had(&world, late, "br-typo");
}

#[test]
fn used_network_is_removed_only_by_force() {
    let nodes = ["used-a", "used-b"];
    let world = start("used", &nodes, &[]);

    patch_chassis(&world, json!({"spec": mapping("other", "br-other")}));
    world.wait_condition_message("RolloutReady", "False", "NetworkInUse", &nodes);
    assert_never_had(&world, nodes[0], "other");

    // It would force that revision if the spec returned to it.
    annotate(&world, FORCE, &rollout(&world)["stableRevision"]);
    poll_until_true("the annotation to be removed", DEFAULT_TIMEOUT, || {
        world.chassis_object()["metadata"]["annotations"][FORCE].is_null()
    });

    annotate(&world, FORCE, &rollout(&world)["revision"]);
    for node in nodes {
        wait_for_bridge(&world, node, "br-other");
        assert_eq!(spec(&world, node)["skipVerification"], true);
        report(&world, node, "Verified");
    }

    patch_chassis(&world, json!({"spec": mapping("other", "br-next")}));
    wait_for_bridge(&world, nodes[0], "br-next");
    assert!(spec(&world, nodes[0])["skipVerification"].is_null());
    assert!(world.chassis_object()["metadata"]["annotations"][FORCE].is_null());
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
    crate::rollout_order::wait_for_top_priority(&world, "lr0-p0", "other");
    assert_never_had(&world, gateway, "br-new");
    bind_port(&world, "lr0-p0", "other");
    wait_for_bridge(&world, gateway, "br-new");
    assert_never_had(&world, compute, "br-new");

    report(&world, gateway, "Verified");
    wait_for_bridge(&world, compute, "br-new");
    report(&world, compute, "Verified");
    crate::rollout_order::wait_for_top_priority(&world, "lr0-p0", &id);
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
                .all(|v| v.object["spec"]["rolloutSlot"].is_null())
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

#[test]
fn bad_image_is_withdrawn() {
    let node = "image-a";
    let mut world = start("image", &[node], &[]);
    world.add_daemon_pod(node, "ovs");
    world.add_daemon_pod(node, "ovn-controller");
    poll_until_true("a stable pod revision", DEFAULT_TIMEOUT, || {
        rollout(&world)["pods"]["stableRevision"].is_string()
    });
    let original = template(&world, "ovs");

    set_image(&world, Some("bad"));
    wait_for_image(&world, "ovn:bad");
    // Unlike a failed pull, this has no grace period.
    let waiting = json!({"waiting": {"reason": "InvalidImageName"}});
    let standby = world.add_pod(node, "ovs", "False", waiting);
    let fragments = ["ovn:bad", node, "InvalidImageName"];
    world.wait_condition_message("RolloutReady", "False", "PodsFailed", &fragments);
    wait_for_image(&world, GOOD_IMAGE);
    assert_eq!(template(&world, "ovs"), original);
    world.force_delete_pod(&standby);

    // The failure outlives its pod and the leader.
    world.restart_controller();
    world.create_node_object("image-b", true, false);
    wait_for_bridge(&world, "image-b", "br-ex");
    assert!(rollout(&world)["pods"]["failure"].is_object());

    annotate(&world, RETRY, &rollout(&world)["pods"]["revision"]);
    wait_for_image(&world, "ovn:bad");
}

#[test]
fn late_failure_stops_pods() {
    let nodes = ["late-a", "late-b", "late-c", "late-d"];
    let [first, second, failing, last] = nodes;
    let mut world = start("late", &nodes, &[]);
    let strategy = json!({"updateStrategy": {"maxUnavailable": 3}});
    patch_chassis(&world, json!({"spec": strategy}));
    world.use_timer(timers::RESTART_GRACE_PERIOD);
    world.controllers[0].kill();
    world.start_controller(&[], &[]);

    for node in [first, second, failing] {
        let (old, new) = add_surge_pods(&world, node, "ovs");
        poll_until_true("a grant", DEFAULT_TIMEOUT, || world.is_granted(node));
        if node == failing {
            report_disconnected(&world, node);
        }
        set_ready(&world, &new, true);
        world.force_delete_pod(&old);
    }
    let fragments = [failing, "not connected", FORCE];
    world.wait_condition_message("RolloutReady", "False", "RolloutStalled", &fragments);
    add_surge_pods(&world, last, "ovs");
    world.wait_reconciled();
    assert!(!world.is_granted(last));

    annotate(&world, FORCE, &rollout(&world)["pods"]["revision"]);
    poll_until_true("a grant", DEFAULT_TIMEOUT, || world.is_granted(last));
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
