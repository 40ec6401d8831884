//! Missing, invalid and foreign objects are reported in the status, and the controller recovers
//! once they are fixed.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::control_plane::base64;
use test_support::kube_api::{CONFIG_MAP, JOB, OVN_CENTRAL, SECRET};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::gateways::wait_for_message;
use crate::history;

const NODE: &str = "node-a";
const CENTRAL: &str = "central";
const CLIENT_SECRET: &str = "central-client";

/// Returns a world with one gateway whose agent is not running yet.
fn world_without_agent(test: &str) -> World {
    let mut world = World::new(test, Topology::default().without_northd());
    world.add_node(NODE, true, true);
    world.start_controller(&[], &[]);
    world.create_chassis(json!({}));
    world
}

fn world_with_gateway(test: &str) -> World {
    World::ready(test, Topology::default().without_northd(), &[NODE], &[NODE])
}

fn patch_central_status(world: &World, status: Value) {
    world
        .kube
        .merge_status(OVN_CENTRAL, &world.namespace, CENTRAL, status);
}

fn patch_client_secret(world: &World, data: Value) {
    let patch = json!({"data": data});
    world
        .kube
        .merge(SECRET, &world.namespace, CLIENT_SECRET, patch);
}

/// Waits until `CentralReady` is False with a message that contains all `fragments`.
#[track_caller]
fn wait_for_central_error(world: &World, fragments: &[&str]) {
    world.wait_condition_message("CentralReady", "False", "", fragments);
}

/// Checks that the node can be configured and drained.
fn assert_recovers(mut world: World) {
    world.wait_condition("CentralReady", "True", "");
    world.start_agent(NODE);
    world.wait_applied(NODE);

    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(NODE);
    history::assert_invariants(&world);
}

#[test]
fn reports_missing_central() {
    let world = world_without_agent("no-central");
    let kube = &world.kube;
    let original = kube.get(OVN_CENTRAL, &world.namespace, CENTRAL).unwrap();

    kube.delete(OVN_CENTRAL, &world.namespace, CENTRAL);
    wait_for_central_error(&world, &["OVNCentral central does not exist"]);
    world.wait_condition("Ready", "False", "");

    let central = json!({"metadata": {"name": CENTRAL}, "spec": {}});
    kube.create(OVN_CENTRAL, &world.namespace, central);
    patch_central_status(&world, original["status"].clone());
    assert_recovers(world);
}

#[test]
fn reports_unready_central() {
    let world = world_without_agent("unready-central");

    world.write_central_status(false);
    wait_for_central_error(&world, &["OVNCentral central is not Ready"]);

    world.write_central_status(true);
    assert_recovers(world);
}

#[test]
fn reports_invalid_client_secret() {
    let world = world_without_agent("bad-secret");

    world.kube.delete(SECRET, &world.namespace, CLIENT_SECRET);
    wait_for_central_error(&world, &["Secret", CLIENT_SECRET]);

    let authority = &world.central.authority;
    let expired = authority.identity_expiring("client", None, 2021);
    let secret = json!({
        "metadata": {"name": CLIENT_SECRET},
        "data": {
            "tls.crt": base64(expired.certificate.as_bytes()),
            "tls.key": base64(expired.key.as_bytes()),
            "ca.crt": base64(authority.certificate.as_bytes()),
        },
    });
    world.kube.create(SECRET, &world.namespace, secret);
    wait_for_central_error(&world, &[CLIENT_SECRET, "expired"]);

    let malformed_pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for (key, content) in [
        ("tls.crt", "not a certificate"),
        ("tls.key", ""),
        ("ca.crt", malformed_pem),
    ] {
        let mut data = world.client_secret_data();
        data[key] = json!(base64(content.as_bytes()));
        patch_client_secret(&world, data);
        wait_for_central_error(&world, &[CLIENT_SECRET, key]);
    }

    patch_client_secret(&world, world.client_secret_data());
    assert_recovers(world);
}

#[test]
fn reports_foreign_job() {
    let world = world_with_gateway("foreign-job");
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);

    let name = world.job_name("evacuate", NODE);
    let pod_spec = json!({
        "restartPolicy": "Never",
        "containers": [{"name": "x", "image": "none.example/x"}],
    });
    let job = json!({
        "metadata": {"name": name},
        "spec": {"template": {"spec": pod_spec}, "suspend": true},
    });
    let before = world.kube.create(JOB, &world.namespace, job);

    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    wait_for_message(&world, NODE, &[&name, "rename or delete it"]);
    world.wait_evacuated(NODE);
    let after = world.job("evacuate", NODE).unwrap();
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(after["status"], before["status"]);
    assert!(world.central.gateway_rows().is_empty());
}

#[test]
fn config_map_edits_are_reverted() {
    let world = world_with_gateway("edited-map");
    let kube = &world.kube;
    let name = format!("{}-nodes", world.chassis);
    let original = kube.get(CONFIG_MAP, &world.namespace, &name).unwrap();

    for data in [
        json!({NODE: "SYSTEM_ID=stolen\nGATEWAY=false\nLEAVING=true\n"}),
        json!({NODE: null}),
        json!({"ghost": "SYSTEM_ID=x"}),
        json!({NODE: "\u{0}not=a line"}),
    ] {
        kube.merge(CONFIG_MAP, &world.namespace, &name, json!({"data": data}));
        poll_until("the ConfigMap to be restored", DEFAULT_TIMEOUT, || {
            let current = kube.get(CONFIG_MAP, &world.namespace, &name).unwrap();
            if current["data"] == original["data"] {
                Ok(())
            } else {
                Err(current["data"].to_string())
            }
        });
    }

    // The controller did not act on any of the edits.
    let record = world.node_status(NODE).unwrap();
    assert_eq!(record["gateway"], true, "{record}");
    assert!(record["leaving"].is_null(), "{record}");
    assert!(world.job("evacuate", NODE).is_none());
}

#[test]
fn rejects_certificate_of_another_service() {
    let mut world = World::new(
        "impostor",
        Topology::default().with_relay().without_northd(),
    );
    // The relay serves the same database, with a certificate from the same CA.
    let relay_port = world.central.relay.as_ref().unwrap().proxy.port;
    let relay = format!("ssl:127.0.0.1:{relay_port}");
    patch_central_status(&world, json!({"southbound": {"internalDbAddress": relay}}));
    world.create_chassis(json!({}));
    world.start_controller(&[], &[]);

    let expected = format!("central-sb.{}.svc.cluster.local", world.namespace);
    world.wait_condition_message(
        "CentralReady",
        "False",
        "DatabaseNotReachable",
        &["is not valid for", &expected],
    );

    world.write_central_status(true);
    world.wait_connected("OVN_Southbound", 0);
    world.wait_condition("CentralReady", "True", "CentralResolved");
}
