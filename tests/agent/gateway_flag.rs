//! The only setting that the agent manages: `enable-chassis-as-gw` in `ovn-cms-options`.

use serde_json::{Value, json};
use test_support::logs::wait_for_count;
use test_support::sidecar::system_id;

use crate::fixture::{Fixture, NODE};

const FLAG: &str = "enable-chassis-as-gw";

#[test]
fn applies_changes_then_idles() {
    let fixture = Fixture::applied("agent-quick");
    for is_gateway in [true, false, true] {
        fixture.set_gateway(is_gateway);
        let observed = fixture.chassis_node()["status"]["observed"]["gatewayFlag"].take();
        assert_eq!(observed.as_bool().unwrap_or_default(), is_gateway);
    }
    fixture.assert_status_unchanged(&fixture.chassis_node());
}

#[test]
fn repairs_without_api_server() {
    let mut fixture = Fixture::applied("agent-no-api");
    fixture.set_gateway(true);
    fixture.world.control_plane.api_server.pause();

    fixture.set_external_ids(&["ovn-cms-options=theirs"]);
    let node = fixture.world.node(NODE);
    node.wait_external_id("ovn-cms-options", &format!("theirs,{FLAG}"));
    fixture.world.control_plane.api_server.resume();
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(condition.contains("has changed it back"), "{condition}");

    fixture.set_gateway(false);
    assert_eq!(fixture.external_ids()["ovn-cms-options"], "theirs");
    let agent = fixture.world.node_mut(NODE).agent.as_mut().unwrap();
    agent.assert_running();
}

#[test]
fn reports_chassis_override() {
    let fixture = Fixture::applied("agent-override");
    fixture.set_gateway(true);
    let key = format!("ovn-cms-options-{}", system_id(NODE));
    let setting = format!("{key}=theirs");

    fixture.set_external_ids(&[&setting]);
    let condition = fixture.wait_condition("Applied", "False/Overridden");
    assert!(condition.contains(&setting), "{condition}");
    assert_eq!(fixture.chassis_node()["status"]["appliedHash"], Value::Null);
    assert_eq!(fixture.external_ids()[&key], "theirs");

    fixture.vsctl(&format!("remove open_vswitch . external_ids {key}"));
    fixture.wait_applied();
}

#[test]
fn rejects_a_chassis_without_external_pods() {
    let fixture = Fixture::applied("agent-wrong-mode");
    let before = fixture.external_ids();

    fixture.patch_spec(json!({"external": false, "gatewayFlag": true}));
    // The admission policy does not let this agent write the status of such a node.
    wait_for_count("has no spec.externalPods", 1, || fixture.agent_log());
    assert_eq!(fixture.external_ids(), before);

    fixture.patch_spec(json!({"external": true}));
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["ovn-cms-options"], FLAG);
}
