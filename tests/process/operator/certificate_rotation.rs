//! Rotation of the nodes' client certificate, which never drops a working one.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::control_plane::base64;
use test_support::kube_api::{DAEMON_SET, OVN_CHASSIS, SECRET};
use test_support::pki::CertificateAuthority;
use test_support::poll_until_true;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

fn node_copy(world: &World) -> Value {
    let name = format!("{}-node-tls", world.chassis);
    let secret = world.kube.get(SECRET, &world.namespace, &name);
    secret.unwrap_or_default()["data"].take()
}

#[track_caller]
fn wait_for_node_copy(world: &World, data: &Value) {
    poll_until_true("the nodes' certificate", DEFAULT_TIMEOUT, || {
        node_copy(world) == *data
    });
}

/// Puts a new certificate from `authority` into the central's Secret, and returns its data.
fn issue_certificate(world: &World, authority: &CertificateAuthority) -> Value {
    let identity = authority.identity("client", None);
    let mut data = world.client_secret_data();
    data["tls.crt"] = json!(base64(identity.certificate.as_bytes()));
    data["tls.key"] = json!(base64(identity.key.as_bytes()));
    let patch = json!({"data": data});
    world
        .kube
        .merge(SECRET, &world.namespace, "central-client", patch);
    data
}

/// Replaces the controller, whose successor reads the Secrets at once.
fn replace_controller(world: &mut World) {
    world.controllers.last_mut().unwrap().kill();
    world.start_controller(&[], &[]);
}

#[test]
fn untested_certificate_stays_pending() {
    let node = "held-a";
    let topology = Topology::default().without_northd();
    let mut world = World::ready_with_operator("held", topology, &[node], &[node]);
    let id = world.recorded_system_id(node);
    world.seed_gateway_ports("lr0", 1, &[(&id, 2), ("foreign", 1)]);
    let original = world.client_secret_data();
    let name = format!("{}-ovn-controller", world.chassis);
    let daemon_set = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
    let template = daemon_set["spec"]["template"].to_string();
    assert!(template.contains("drain-node-tls"), "{template}");

    // Even a new controller has a working certificate, and restores the nodes' copy with it.
    issue_certificate(&world, &CertificateAuthority::new("wrong"));
    replace_controller(&mut world);
    let reason = "ClientCertificateRejected";
    world.wait_condition_message("CentralReady", "False", reason, &["central-client"]);
    assert_eq!(node_copy(&world), original);
    world
        .kube
        .delete(SECRET, &world.namespace, "drain-node-tls");
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    wait_for_node_copy(&world, &original);
    poll_until_true("the event", DEFAULT_TIMEOUT, || {
        !world.events(reason).is_empty()
    });

    let renewed = issue_certificate(&world, &world.central.authority);
    replace_controller(&mut world);
    wait_for_node_copy(&world, &renewed);
    world.wait_condition("CentralReady", "True", "");
    let latest = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
    assert_eq!(latest["spec"], daemon_set["spec"]);
}

#[test]
fn unreachable_address_needs_override() {
    let mut world = World::with_operator("untested", Topology::default().without_northd());
    let central = json!({"name": world.central_name, "southboundForNodes": "ssl:127.0.0.1:1"});
    world.create_chassis(json!({"centralRef": central}));
    let foreign = json!({"metadata": {"name": "drain-node-tls"}});
    world.kube.create(SECRET, &world.namespace, foreign);
    world.start_controller(&[], &[]);

    world.wait_condition("CentralReady", "False", "ClientSecretWriteError");
    assert!(node_copy(&world).is_null());
    world
        .kube
        .delete(SECRET, &world.namespace, "drain-node-tls");
    wait_for_node_copy(&world, &world.client_secret_data());

    let renewed = issue_certificate(&world, &world.central.authority);
    replace_controller(&mut world);
    let condition = world.wait_condition("CentralReady", "False", "ClientCertificateUnverified");
    assert_eq!(node_copy(&world), world.client_secret_data());

    let message = condition["message"].as_str().unwrap();
    let (_, annotation) = message.rsplit_once(' ').unwrap();
    let (key, value) = annotation.split_once('=').unwrap();
    let patch = json!({"metadata": {"annotations": {key: value}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    wait_for_node_copy(&world, &renewed);
}
