//! The nodes get the IP addresses of the Southbound database's Service.

use test_support::central::Topology;
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::service_names::{
    set_southbound, southbound_remotes, start_controller, use_service_names, write_records,
};

#[track_caller]
fn wait_for_remote(world: &World, node: &str, hosts: &[&str]) {
    world
        .node(node)
        .wait_external_id("ovn-remote", &southbound_remotes(world, hosts));
}

#[test]
fn dns_changes_and_outage() {
    let mut world = World::with_operator("dns", Topology::default().without_northd());
    let (mut dns, full_name) = use_service_names(&world);

    // The previous installation left the unresolved name on the node.
    world.add_node("dns-a", true, true);
    let previous = format!(
        "external_ids:ovn-remote={}",
        southbound_remotes(&world, &[&full_name])
    );
    world
        .node("dns-a")
        .vsctl(&["set", "open_vswitch", ".", &previous]);
    start_controller(&mut world);
    world.start_agent("dns-a");
    wait_for_remote(&world, "dns-a", &["127.0.0.1"]);
    world.wait_gateway("dns-a");

    // The addresses are sorted, so shuffled answers do not change the setting.
    write_records(&world, &["127.0.0.10", "::1", "127.0.0.1", "127.0.0.9"]);
    let sorted = ["127.0.0.1", "127.0.0.9", "127.0.0.10", "[::1]"];
    wait_for_remote(&world, "dns-a", &sorted);

    // An unknown name does not reach the node.
    set_southbound(&world, &["missing"]);
    world.wait_condition_message("CentralReady", "False", "AddressNotResolved", &["missing"]);
    wait_for_remote(&world, "dns-a", &sorted);

    // One member without a record does not block the others.
    write_records(&world, &["127.0.0.1"]);
    set_southbound(&world, &["missing", &full_name]);
    wait_for_remote(&world, "dns-a", &["127.0.0.1"]);
    world.wait_condition_message("CentralReady", "True", "CentralResolved", &["missing"]);

    // Without DNS, a new leader still adds a node.
    dns.kill();
    world.restart_controller();
    world.wait_condition_message(
        "CentralReady",
        "True",
        "CentralResolved",
        &["last known", &full_name],
    );
    world.add_node("dns-b", true, false);
    world.start_agent("dns-b");
    world.wait_applied("dns-b");
    world
        .nodes
        .get_mut("dns-b")
        .unwrap()
        .start_ovn_controller(&world.central);
    poll_until("ovn-controller to register", DEFAULT_TIMEOUT, || {
        world.central.chassis_names().pop().ok_or("no chassis")
    });
}
