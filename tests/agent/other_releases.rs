//! The agent beside a controller and a CRD of another release.

use serde_json::{Value, json};
use test_support::kube_api::{CRD, OVN_CHASSIS_NODE};
use test_support::poll_until_true;
use test_support::sidecar::system_id;
use test_support::world::DEFAULT_TIMEOUT;

use crate::fixture::{Fixture, NODE};

#[test]
fn reports_what_an_older_crd_can_store() {
    let mut fixture = Fixture::new("agent-older-crd");
    fixture.world.control_plane.discard_on_drop = true;
    fixture.patch_spec(json!({}));
    let world = &fixture.world;
    let name = "ovnchassisnodes.ovn.openstack.c5c3.io";
    let spec = world.kube.get(CRD, "", name).unwrap()["spec"].to_string();
    let spec = spec.replace("unknown-fields\":true", "unknown-fields\":null");
    let mut spec: Value = serde_json::from_str(&spec).unwrap();
    let schema = "/versions/0/schema/openAPIV3Schema/properties/status/properties/observed";
    let observed = spec.pointer_mut(schema).unwrap();
    observed["properties"]
        .as_object_mut()
        .unwrap()
        .remove("gatewayFlag");
    let label = json!({"ovn.openstack.c5c3.io/protected-by": "older"});
    world.kube.merge(
        CRD,
        "",
        name,
        json!({"metadata": {"labels": label}, "spec": spec}),
    );
    poll_until_true("the older CRD to be served", DEFAULT_TIMEOUT, || {
        let status = json!({"observed": {"gatewayFlag": true}});
        let stored = world
            .kube
            .merge_status(OVN_CHASSIS_NODE, &world.namespace, NODE, status);
        stored["status"]["observed"] == json!({})
    });

    let fixture = fixture.apply(&system_id(NODE));
    fixture.set_gateway(true);

    let observed = fixture.chassis_node()["status"]["observed"].take();
    assert_eq!(observed["cmsOptions"], "enable-chassis-as-gw");
    assert_eq!(observed["gatewayFlag"], Value::Null);
    fixture.assert_status_unchanged(&fixture.chassis_node());
}

#[test]
fn sends_heartbeats_beside_a_later_controller() {
    let fixture = Fixture::applied("agent-later");
    let lifecycle = json!({"phase": "Later", "hasGatewayRows": true, "later": 1});
    fixture
        .world
        .merge_node_status(NODE, json!({"lifecycle": lifecycle}));

    poll_until_true("a heartbeat", DEFAULT_TIMEOUT, || {
        fixture.chassis_node()["status"]["heartbeat"].is_number()
    });
    assert_eq!(fixture.chassis_node()["status"]["lifecycle"], lifecycle);
}
