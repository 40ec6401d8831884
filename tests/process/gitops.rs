//! What Flux and Argo CD conclude from the status of an OVNChassis.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::gateways::patch_spec;
use crate::sidecar::{Cloud, selecting};
use crate::simulated_agents::{applied_status, simulate_agents};

const NODE: &str = "node-a";

/// Returns the status that kstatus computes for a custom resource.
fn kstatus(object: &Value) -> &'static str {
    let mut conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    let is_unready = conditions.any(|c| c["type"] == "Ready" && c["status"] != "True");
    match check_health(object) {
        "Current" if is_unready => "InProgress",
        status => status,
    }
}

/// Returns the result of the health checks in `docs/gitops.md`, in the terms of kstatus.
pub fn check_health(object: &Value) -> &'static str {
    let observed = &object["status"]["observedGeneration"];
    if !observed.is_null() && *observed != object["metadata"]["generation"] {
        return "InProgress";
    }
    let conditions = object["status"]["conditions"].as_array();
    for condition in conditions.into_iter().flatten() {
        match (condition["type"].as_str(), condition["status"].as_str()) {
            (Some("Reconciling"), Some("True")) => return "InProgress",
            (Some("Stalled"), Some("True")) => return "Failed",
            _ => {}
        }
    }
    "Current"
}

#[track_caller]
pub fn wait_for_health(world: &World, expected: &str) {
    poll_until(expected, DEFAULT_TIMEOUT, || {
        let object = world.chassis_object();
        let is_done = check_health(&object) == expected;
        is_done.then_some(()).ok_or(object["status"].to_string())
    });
}

#[test]
fn new_chassis_is_in_progress_until_its_daemons_work() {
    let mut world = World::new("kstatus", Topology::default().without_northd());
    world.create_node_object(NODE, true, false);
    world.create_chassis(json!({}));
    assert_eq!(kstatus(&world.chassis_object()), "InProgress");

    world.start_controller(&[], &[]);
    world.wait_condition_message("Reconciling", "True", "DaemonSetProgressing", &[NODE]);

    let agents = simulate_agents(world.kube.clone(), world.namespace.clone());
    let agents = test_support::runtime().spawn(agents);
    poll_until_true("kstatus to pass", DEFAULT_TIMEOUT, || {
        kstatus(&world.chassis_object()) == "Current"
    });

    // With our health checks, an outage does not keep a GitOps tool from applying the repair.
    world.write_central_status(false);
    world.wait_condition("CentralReady", "False", "CentralNotReady");
    assert_eq!(check_health(&world.chassis_object()), "Current");
    assert_eq!(kstatus(&world.chassis_object()), "InProgress");

    patch_spec(&world, json!({"drain": {"lastGateway": "Block"}}));
    world.wait_condition("Reconciling", "True", "CentralNotReady");
    world.write_central_status(true);
    wait_for_health(&world, "Current");
    agents.abort();
}

#[test]
fn edit_is_in_progress_until_the_agents_have_applied_it() {
    let mut world = World::new("kstatus-edit", Topology::default().without_northd());
    world.create_node_object(NODE, true, false);
    world.create_chassis(json!({}));
    world.start_controller(&[], &[]);
    let pod = world.ensure_pod(NODE);
    let report_until_current = || {
        poll_until_true("the spec to be applied", DEFAULT_TIMEOUT, || {
            if let Some(chassis_node) = world.chassis_node(NODE) {
                let mut status = applied_status(&chassis_node);
                status["reportedBy"] = pod["metadata"]["uid"].clone();
                world.merge_node_status(NODE, status);
            }
            check_health(&world.chassis_object()) == "Current"
        });
    };
    report_until_current();

    let select_gateways =
        |selector| patch_spec(&world, json!({"gateway": {"nodeSelector": selector}}));
    select_gateways(json!({GATEWAY_LABEL: null, CHASSIS_LABEL: "true"}));
    world.wait_condition_message("Reconciling", "True", "DaemonSetProgressing", &[NODE]);
    report_until_current();

    select_gateways(json!({"example.org/typo": "true"}));
    world.wait_condition("Stalled", "True", "RemovalBlocked");

    patch_spec(&world, json!({"fabric": {}}));
    world.wait_condition("Stalled", "True", "UnsupportedField");
    assert_eq!(check_health(&world.chassis_object()), "Failed");
}

#[test]
fn edit_that_selects_no_pods_stays_in_progress() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.start_agent();
    let world = &cloud.world;
    wait_for_health(world, "Current");

    patch_spec(world, selecting("typo"));
    world.wait_condition("NodesReady", "False", "PodsNotSelected");
    assert_eq!(check_health(&world.chassis_object()), "InProgress");

    patch_spec(world, selecting("chassis"));
    wait_for_health(world, "Current");
}
