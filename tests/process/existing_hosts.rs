//! Nodes that were in use before they got the chassis label, and nodes whose addresses are not the obvious ones.
use serde_json::json;

use test_support::central::Shape;
use test_support::kube_api::{self, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::until;
use test_support::world::{SOON, World};

/// A world with one node whose database holds this already.
fn used(test: &str, node: &str, settings: &[&str], spec: serde_json::Value) -> World {
    let mut world = World::new(test, Shape::default().without_northd());
    world.create_chassis(spec);
    world.add_node(node, true, false);
    let pairs: Vec<String> = settings
        .iter()
        .map(|pair| format!("external_ids:{pair}"))
        .collect();
    let words: Vec<&str> = ["set", "open_vswitch", "."]
        .into_iter()
        .chain(pairs.iter().map(String::as_str))
        .collect();
    world.node(node).vsctl(&words);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world
}

#[track_caller]
fn wait_applied_says(world: &World, node: &str, words: &[&str]) -> String {
    until("the condition Applied", SOON, || {
        let object = world
            .kube
            .get(OVN_CHASSIS_NODE, &world.namespace, node)
            .unwrap_or_default();
        let shown = kube_api::show_condition(&object, "Applied");
        if words.iter().all(|word| shown.contains(word)) {
            Ok(shown)
        } else {
            Err(shown)
        }
    })
}

#[track_caller]
pub fn wait_external_id(world: &World, node: &str, key: &str, wanted: &str) {
    until(&format!("{key} of {node}"), SOON, || {
        let found = world.node(node).external_id(key);
        if found == wanted {
            Ok(())
        } else {
            Err(format!("{found:?} instead of {wanted:?}"))
        }
    });
}

#[test]
fn field58_settings_of_an_earlier_installation_stay_until_the_administrator_agrees() {
    let node = "field58-a";
    let settings = [
        "system-id=earlier",
        "hostname=a.example",
        "ovn-encap-ip=10.20.0.12",
        "ovn-bridge-mappings=\"physnet9:br-nine\"",
    ];
    let world = used("field58", node, &settings, json!({}));
    let before = world.node(node).vsctl(&["list", "open_vswitch"]);
    let differences = [
        "SettingsDiffer",
        "10.20.0.12",
        "physnet9:br-nine",
        "overwrite-settings",
    ];
    wait_applied_says(&world, node, &differences);
    assert_eq!(world.node(node).vsctl(&["list", "open_vswitch"]), before);

    // One is put into the specification, the administrator agrees to the others.
    let mapping = json!([{"physicalNetwork": "physnet9", "bridge": "br-nine"}]);
    world.kube.merge(
        OVN_CHASSIS,
        &world.namespace,
        &world.chassis,
        json!({"spec": {"bridgeMappings": mapping}}),
    );
    until("one difference less", SOON, || {
        let object = world
            .kube
            .get(OVN_CHASSIS_NODE, &world.namespace, node)
            .unwrap_or_default();
        let shown = kube_api::show_condition(&object, "Applied");
        if shown.contains("10.20.0.12") && !shown.contains("br-nine") {
            Ok(())
        } else {
            Err(shown)
        }
    });
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "10.20.0.12");
    let agreed =
        json!({"metadata": {"annotations": {"ovn.openstack.c5c3.io/overwrite-settings": "true"}}});
    world.kube.merge(NODE, "", node, agreed);
    world.wait_applied(node);
    assert_eq!(
        world.node(node).external_id("ovn-encap-ip"),
        world.node(node).encap_ip
    );
    assert_eq!(world.node(node).system_id(), "earlier");
    assert_eq!(world.node(node).external_id("hostname"), "a.example");

    // From now on they are ours: a change needs no consent, also after the annotation is gone.
    world.kube.merge(
        NODE,
        "",
        node,
        json!({"metadata": {"annotations": {"ovn.openstack.c5c3.io/overwrite-settings": null}}}),
    );
    world.kube.merge(
        OVN_CHASSIS,
        &world.namespace,
        &world.chassis,
        json!({"spec": {"encapType": "vxlan"}}),
    );
    wait_external_id(&world, node, "ovn-encap-type", "vxlan");
}

#[test]
fn field60_the_tunnel_address_follows_the_nodes_own() {
    let node = "field60-a";
    let world = used("field60", node, &["note=mine"], json!({}));
    world.wait_applied(node);
    assert_eq!(
        world.node(node).external_id("ovn-encap-ip"),
        world.node(node).encap_ip
    );
    for address in ["192.0.2.21", "2001:db8::21"] {
        let addresses = json!([{"type": "Hostname", "address": node}, {"type": "InternalIP", "address": address}]);
        world
            .kube
            .merge_status(NODE, "", node, json!({"addresses": addresses}));
        wait_external_id(&world, node, "ovn-encap-ip", address);
    }
    // A Node that has none for a moment changes nothing.
    world
        .kube
        .merge_status(NODE, "", node, json!({"addresses": []}));
    world.kube.merge(
        OVN_CHASSIS,
        &world.namespace,
        &world.chassis,
        json!({"spec": {"encapType": "vxlan"}}),
    );
    wait_external_id(&world, node, "ovn-encap-type", "vxlan");
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "2001:db8::21");
}

#[test]
fn field34_tunnels_use_the_address_inside_the_networks_that_are_named() {
    let node = "field34-a";
    let world = used(
        "field34",
        node,
        &["note=mine"],
        json!({"encapCIDRs": ["127.0.0.0/16"]}),
    );
    world.wait_applied(node);
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "127.0.0.1");
    let networks = json!({"spec": {"encapCIDRs": ["198.51.100.0/24"]}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, networks);
    wait_applied_says(
        &world,
        node,
        &["Applied=False", "198.51.100.0/24", "127.0.0.1"],
    );
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "127.0.0.1");
}

#[test]
fn field42_a_report_that_is_too_long_is_refused_whatever_its_field() {
    let node = "field42-a";
    let world = World::ready("field42", Shape::default().without_northd(), &[node], &[]);
    let long = "x".repeat(400_000);
    let condition = |message: &str, reason: &str| json!({"type": "Applied", "status": "True", "reason": reason, "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let many: Vec<_> = (0..5000).map(|n| json!({"type": format!("T{n}"), "status": "True", "reason": "R", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"})).collect();
    for status in [
        json!({"observed": {"systemID": long}}),
        json!({"observed": {"hostname": long}}),
        json!({"observed": {"cmsOptions": long}}),
        json!({"observed": {"bridgeMappings": long}}),
        json!({"versions": {"ovs": long}}),
        json!({"appliedHash": long}),
        json!({"reportedBy": long}),
        json!({"conditions": [condition(&long, "Applied")]}),
        json!({"conditions": [condition("", &long)]}),
        json!({"conditions": many}),
    ] {
        let answer = world.kube.try_merge(
            OVN_CHASSIS_NODE,
            &world.namespace,
            node,
            "status",
            &json!({"status": status}),
        );
        let refused = answer.expect_err("a report of 400,000 characters was taken");
        assert_eq!(
            refused.code,
            422,
            "{}",
            &refused.message[..refused.message.len().min(300)]
        );
    }
}
