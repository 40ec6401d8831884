//! Nodes that already had OVS settings when they were labeled, and the choice of tunnel address.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{self, NODE};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::gateways::patch_spec;

const OVERWRITE_ANNOTATION: &str = "ovn.openstack.c5c3.io/overwrite-settings";

/// Starts a world with one node whose Open_vSwitch table already has `external_ids`.
fn world_with_existing_host(test: &str, node: &str, external_ids: &[&str], spec: Value) -> World {
    let mut world = World::with_operator(test, Topology::default().without_northd());
    world.create_chassis(spec);
    world.add_node(node, true, false);
    for pair in external_ids {
        let column = format!("external_ids:{pair}");
        world
            .node(node)
            .vsctl(&["set", "open_vswitch", ".", &column]);
    }
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world
}

/// Returns the node's `Applied` condition as `type=status/reason: message`.
fn applied_condition(world: &World, node: &str) -> String {
    let chassis_node = world.chassis_node(node).unwrap_or_default();
    kube_api::format_condition(&chassis_node, "Applied")
}

#[track_caller]
fn wait_for_applied_condition(world: &World, node: &str, fragments: &[&str]) {
    poll_until(
        &format!("an Applied condition with {fragments:?}"),
        DEFAULT_TIMEOUT,
        || {
            let condition = applied_condition(world, node);
            if fragments
                .iter()
                .all(|fragment| condition.contains(fragment))
            {
                Ok(())
            } else {
                Err(condition)
            }
        },
    );
}

/// Waits until `external_ids:{key}` in the node's Open_vSwitch table is `expected`.
#[track_caller]
pub fn wait_external_id(world: &World, node: &str, key: &str, expected: &str) {
    poll_until(
        &format!("{key} of {node} to be {expected:?}"),
        DEFAULT_TIMEOUT,
        || {
            let actual = world.node(node).external_id(key);
            if actual == expected {
                Ok(())
            } else {
                Err(actual)
            }
        },
    );
}

fn annotate_overwrite(world: &World, node: &str, value: Option<&str>) {
    let patch = json!({"metadata": {"annotations": {OVERWRITE_ANNOTATION: value}}});
    world.kube.merge(NODE, "", node, patch);
}

fn set_addresses(world: &World, node: &str, addresses: Value) {
    let status = json!({"addresses": addresses});
    world.kube.merge_status(NODE, "", node, status);
}

#[test]
fn overwriting_needs_annotation() {
    let node = "existing-a";
    let external_ids = [
        "system-id=earlier",
        "hostname=a.example",
        "ovn-encap-ip=10.20.0.12",
        "ovn-bridge-mappings=\"physnet9:br-nine\"",
    ];
    let world = world_with_existing_host("existing", node, &external_ids, json!({}));
    let host = world.node(node);
    let original = host.vsctl(&["list", "open_vswitch"]);

    wait_for_applied_condition(
        &world,
        node,
        &[
            "SettingsDiffer",
            "10.20.0.12",
            "physnet9:br-nine",
            "overwrite-settings",
        ],
    );
    assert_eq!(host.vsctl(&["list", "open_vswitch"]), original);

    // The administrator copies the bridge mapping into the spec.
    let mapping = json!({"physicalNetwork": "physnet9", "bridge": "br-nine"});
    patch_spec(&world, json!({"bridgeMappings": [mapping]}));
    poll_until("only the tunnel address to differ", DEFAULT_TIMEOUT, || {
        let condition = applied_condition(&world, node);
        if condition.contains("10.20.0.12") && !condition.contains("br-nine") {
            Ok(())
        } else {
            Err(condition)
        }
    });
    assert_eq!(host.external_id("ovn-encap-ip"), "10.20.0.12");

    // The rest may be overwritten.
    annotate_overwrite(&world, node, Some("true"));
    world.wait_applied(node);
    assert_eq!(host.external_id("ovn-encap-ip"), host.encap_ip);
    assert_eq!(host.system_id(), "earlier");
    assert_eq!(host.external_id("hostname"), "a.example");

    // The agent now owns the settings, so later changes need no annotation.
    annotate_overwrite(&world, node, None);
    patch_spec(&world, json!({"encapType": "vxlan"}));
    wait_external_id(&world, node, "ovn-encap-type", "vxlan");
}

#[test]
fn encap_ip_follows_node_address() {
    let node = "address-a";
    let world = world_with_existing_host("address", node, &["note=mine"], json!({}));
    let host = world.node(node);
    world.wait_applied(node);
    assert_eq!(host.external_id("ovn-encap-ip"), host.encap_ip);

    for address in ["192.0.2.21", "2001:db8::21"] {
        let addresses = json!([
            {"type": "Hostname", "address": node},
            {"type": "InternalIP", "address": address},
        ]);
        set_addresses(&world, node, addresses);
        wait_external_id(&world, node, "ovn-encap-ip", address);
    }

    // A Node without addresses keeps the last one. The later spec change shows that the agent has
    // applied its settings again.
    set_addresses(&world, node, json!([]));
    patch_spec(&world, json!({"encapType": "vxlan"}));
    wait_external_id(&world, node, "ovn-encap-type", "vxlan");
    assert_eq!(host.external_id("ovn-encap-ip"), "2001:db8::21");
}

#[test]
fn encap_cidrs_select_address() {
    let node = "cidrs-a";
    let spec = json!({"encapCIDRs": ["127.0.0.0/16"]});
    let world = world_with_existing_host("cidrs", node, &["note=mine"], spec);
    world.wait_applied(node);
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "127.0.0.1");

    patch_spec(&world, json!({"encapCIDRs": ["198.51.100.0/24"]}));
    wait_for_applied_condition(
        &world,
        node,
        &["Applied=False", "198.51.100.0/24", "127.0.0.1"],
    );
    assert_eq!(world.node(node).external_id("ovn-encap-ip"), "127.0.0.1");
}
