//! The agent counts the virtual machines on its node.

use serde_json::json;

use crate::fixture::{Fixture, NODE};

fn add_port(fixture: &Fixture, name: &str, external_ids: &[&str]) {
    let columns: Vec<String> = external_ids
        .iter()
        .map(|id| format!("external_ids:{id}"))
        .collect();
    fixture.vsctl(&format!(
        "--may-exist add-br br-int -- add-port br-int {name} -- set interface {name} {}",
        columns.join(" ")
    ));
}

#[test]
fn counts_only_virtual_machines() {
    let fixture = Fixture::applied("agent-workloads");
    fixture.wait_workloads(0);

    add_port(
        &fixture,
        "tap-a",
        &["iface-id=a", "attached-mac=\"fa:16:3e:00:00:01\""],
    );
    add_port(
        &fixture,
        "tap-b",
        &[
            "iface-id=b",
            "vm-uuid=vm-b",
            "attached-mac=\"fa:16:3e:00:00:02\"",
        ],
    );
    add_port(
        &fixture,
        "tap-b2",
        &["iface-id=b2", "vm-uuid=vm-b", "attached-mac=x"],
    );
    add_port(
        &fixture,
        "o-hm0",
        &["iface-id=health-manager", "attached-mac=x"],
    );
    fixture
        .world
        .node(NODE)
        .vsctl(&["set", "interface", "o-hm0", "type=internal"]);
    add_port(&fixture, "ovnmeta", &["iface-id=ovnmeta-1"]);
    add_port(&fixture, "eth1", &["note=mine"]);

    fixture.wait_workloads(2);
    let status = fixture.chassis_node()["status"].take();
    assert_eq!(status["workloadPorts"], json!(["tap-a", "tap-b", "tap-b2"]));
    assert_eq!(status["internalPorts"], json!(["o-hm0"]));
}
