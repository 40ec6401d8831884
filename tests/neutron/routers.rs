//! A router moves and returns together with the external ports of its networks.

use std::collections::BTreeMap;

use serde_json::json;
use test_support::kube_api::NODE;
use test_support::world::DEFAULT_TIMEOUT;
use test_support::{poll_until, poll_until_true};

use crate::fake_chassis;
use crate::scenario::{NODES, Scenario, wait_for_value};

#[test]
#[ignore = "needs Neutron; run by `make test-neutron`"]
fn router_moves_with_its_networks() {
    let mut scenario = Scenario::start();
    let router = scenario.routers[0].clone();
    let original = scenario.priorities(&router);
    let (id, _) = original.iter().max_by_key(|(_, rank)| **rank).unwrap();
    let index = scenario.system_ids.iter().position(|other| other == id);
    let node = NODES[index.unwrap()];

    // The last network is attached during the park. Until then, its group has priorities of its own.
    let [first, second, third] = [1, 2, 3].map(|n| {
        scenario
            .neutron
            .create_vlan_network(&format!("10.0.{n}.0/24"))
    });
    scenario.attach(&router, &first);
    let mut ports = Vec::from(
        [&first, &third].map(|(network, _)| scenario.neutron.create_bare_metal_port(network)),
    );
    scenario.wait_for_host(&ports[..1], id);

    for node in NODES {
        scenario.world.make_healthy(node);
    }
    scenario.set_parked(node, true);
    scenario.wait_for_phase(node, "Parked");
    assert_eq!(scenario.priorities(&router)[id], 0);
    assert_eq!(scenario.priorities(&first.0), scenario.priorities(&router));

    scenario.attach(&router, &second);
    scenario.attach(&router, &third);
    scenario.set_parked(node, false);
    scenario.wait_for_phase(node, "Active");
    for group in [&router, &first.0, &second.0, &third.0] {
        assert_eq!(scenario.priorities(group), original);
    }
    ports.push(scenario.neutron.create_bare_metal_port(&second.0));
    scenario.wait_for_host(&ports, id);
}

impl Scenario {
    /// Returns the priorities in the group of a router or network, by chassis name.
    fn priorities(&self, id: &str) -> BTreeMap<String, i64> {
        let central = &self.world.central;
        let name = format!("name=neutron-{id}");
        let find = ["--bare", "--columns=ha_chassis", "find", "ha_chassis_group"];
        let members = central.nbctl(&[&find[..], &[&name]].concat());

        let members = members.split_whitespace().map(|row| {
            let values = central.nbctl(&["get", "ha_chassis", row, "chassis_name", "priority"]);
            let (chassis, priority) = values.trim().split_once('\n').unwrap();
            (chassis.replace('"', ""), priority.parse().unwrap())
        });
        members.collect()
    }

    /// Connects a network to a router, and waits until Neutron has copied the priorities.
    fn attach(&self, router: &str, (network, subnet): &(String, String)) {
        self.neutron.add_router_interface(router, subnet);
        wait_for_value(
            "the copy",
            DEFAULT_TIMEOUT,
            &self.priorities(router),
            || self.priorities(network),
        );
    }

    fn set_parked(&self, node: &str, is_parked: bool) {
        let annotations = json!({"ovn.openstack.c5c3.io/park": is_parked.then_some("true")});
        let patch = json!({"metadata": {"annotations": annotations}});
        self.world.kube.merge(NODE, "", node, patch);
    }

    #[track_caller]
    fn wait_for_phase(&self, node: &str, phase: &str) {
        poll_until(phase, DEFAULT_TIMEOUT, || {
            let lifecycle = self.world.chassis_node(node).unwrap()["status"]["lifecycle"].take();
            (lifecycle["phase"] == phase).then_some(()).ok_or(lifecycle)
        });
    }

    #[track_caller]
    fn wait_for_host(&self, ports: &[String], id: &str) {
        let chassis = format!("chassis={}", fake_chassis::chassis_uuid(&self.world, id));
        let find = ["--columns=logical_port", "find", "port_binding", &chassis];
        poll_until_true("the external ports to be bound", DEFAULT_TIMEOUT, || {
            let bound = self.world.central.sbctl(&find);
            ports.iter().all(|port| bound.contains(port))
        });
    }
}
