use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::Role::{Chassis, Gateway};
use ovn_chassis_api::names::SELECTORS_ANNOTATION;
use rstest::rstest;
use serde_json::{Value, from_value, json};

use super::Cause::{MassRemoval, SelectorEdit};
use super::*;
use crate::fixtures::chassis;
use crate::fixtures::time;
use crate::health::{Evidence, assess};
use crate::lifecycle::blocked_removal::explain_missing_confirmation;

type Outcome = (Role, Option<Cause>);

const GONE: Outcome = (Role::None, None);

fn blocked(role: Role, cause: Cause) -> Outcome {
    (role, Some(cause))
}

fn allowed(role: Role) -> Outcome {
    (role, None)
}

/// An OVNChassis that selects chassis by `n` and gateways by `g`, with these values.
fn selecting(n: &str, g: &str) -> OVNChassis {
    chassis(json!({"nodeSelector": {"n": n}, "gateway": {"nodeSelector": {"g": g}}}))
}

/// A node that got `role` from `n=a` and `g=a`, and now has the labels in `keys`.
fn node(chassis: &OVNChassis, role: Role, keys: &[&str], status: Value) -> AssessedNode {
    let recorded = Selectors::from_spec(&selecting("a", "a")).to_json();
    let labels: Value = keys.iter().map(|key| (*key, "a")).collect();
    let metadata = json!({"labels": labels, "annotations": {SELECTORS_ANNOTATION: recorded}});
    let spec = json!({"chassisName": "c", "nodeName": "a", "systemID": "id", "role": role});
    let chassis_node = from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap();
    let health = assess(Evidence {
        chassis_node: &chassis_node,
        is_node_deleted: false,
        pods: Some(&[]),
        southbound_since: None,
        now: time(0),
    });
    AssessedNode {
        chassis: Arc::new(chassis.clone()),
        chassis_node: Arc::new(chassis_node),
        node: Some(Arc::new(from_value(json!({"metadata": metadata})).unwrap())),
        health,
    }
}

fn unlabeled(role: Role, workloads: i32) -> AssessedNode {
    let status = json!({"workloads": workloads});
    node(&selecting("a", "a"), role, &[], status)
}

fn confirm(node: &mut AssessedNode, value: &str) {
    let annotations = Arc::make_mut(node.node.as_mut().unwrap()).annotations_mut();
    annotations.insert(ALLOW_LEAVING_ANNOTATION.to_owned(), value.to_owned());
}

fn outcomes(nodes: &[AssessedNode], recent_removals: usize) -> Vec<Outcome> {
    let nodes = nodes.iter().map(|node| NodeRoles::new(node, time(0)));
    let results = plan(&Vec::from_iter(nodes), recent_removals).into_iter();
    results.map(|result| (result.role, result.cause)).collect()
}

#[rstest]
#[case::unchanged("a", "a", &["n", "g"], allowed(Gateway))]
#[case::label_removed("a", "a", &["g"], GONE)]
#[case::typo("A", "a", &["n", "g"], blocked(Gateway, SelectorEdit))]
#[case::gateway_typo("a", "A", &["n", "g"], blocked(Gateway, SelectorEdit))]
#[case::typo_then_gateway_label_removed("A", "a", &["n"], blocked(Chassis, SelectorEdit))]
#[case::typo_then_label_removed("A", "a", &["g"], GONE)]
fn tells_edits_from_label_changes(
    #[case] n: &str,
    #[case] g: &str,
    #[case] keys: &[&str],
    #[case] expected: Outcome,
) {
    let node = node(&selecting(n, g), Gateway, keys, json!({"workloads": 1}));
    assert_eq!(outcomes(&[node], 0), [expected]);
}

#[rstest]
#[case::empty(json!({"workloads": 0}), false, false)]
#[case::machines(json!({"workloads": 2}), false, true)]
#[case::internal_port(json!({"workloads": 0, "internalPorts": ["o-hm0"]}), false, true)]
#[case::gateway_rows(json!({"workloads": 0, "lifecycle": {"hasGatewayRows": true}}), false, true)]
#[case::not_reported(json!({}), false, true)]
#[case::agent_down(json!({"workloads": 0}), true, true)]
fn node_is_empty_only_with_a_current_count(
    #[case] status: Value,
    #[case] is_down: bool,
    #[case] is_blocked: bool,
) {
    let mut node = node(&selecting("A", "a"), Chassis, &["n"], status);
    node.health.absence = is_down.then(String::new);
    assert_eq!(outcomes(&[node], 0)[0].1.is_some(), is_blocked);
}

#[rstest]
#[case::unknown_count(
    Chassis,
    json!({"lifecycle": {"hasGatewayRows": true}}),
    "it hosts an unknown number of virtual machines and gateway ports."
)]
#[case::empty_gateway(Gateway, json!({"workloads": 0}), "it is a gateway.")]
fn message_says_what_is_in_use(#[case] role: Role, #[case] status: Value, #[case] usage: &str) {
    let mut node = node(&selecting("A", "a"), role, &["n", "g"], status);
    confirm(&mut node, "gateway");
    let results = plan(&[NodeRoles::new(&node, time(0))], 0);

    let removal = explain_missing_confirmation(results[0], &node).unwrap();
    assert!(removal.message.contains(usage), "{}", removal.message);
}

#[test]
fn blocks_all_nodes_in_use_that_leave_together() {
    let nodes = [(Gateway, 0), (Chassis, 1), (Chassis, 0)];
    let nodes = nodes.map(|(role, workloads)| unlabeled(role, workloads));
    let gateway = blocked(Gateway, MassRemoval);
    let compute = blocked(Chassis, MassRemoval);
    assert_eq!(outcomes(&nodes, 0), [gateway, compute, GONE]);
    assert_eq!(outcomes(&nodes[1..], 1), [compute, GONE]);
    assert_eq!(outcomes(&nodes[1..], 0), [GONE, GONE]);
}

#[rstest]
#[case::within_the_hour(-3000, true)]
#[case::earlier(-4000, false)]
fn evacuation_counts_for_an_hour(#[case] second: i64, #[case] is_blocked: bool) {
    let mut evacuated = node(&selecting("a", "a"), Chassis, &["n"], json!({}));
    let spec = &mut Arc::make_mut(&mut evacuated.chassis_node).spec;
    spec.removal_time = Some(Time(time(second)));
    let results = outcomes(&[evacuated, unlabeled(Gateway, 0)], 0);
    assert_eq!(results[1].1.is_some(), is_blocked);
}

#[test]
fn removal_stays_blocked_after_an_hour() {
    let mut node = unlabeled(Gateway, 0);
    Arc::make_mut(&mut node.chassis_node).spec.in_mass_removal = true;
    assert_eq!(outcomes(&[node], 0), [blocked(Gateway, MassRemoval)]);
}

#[rstest]
#[case("gateway", blocked(Chassis, SelectorEdit))]
#[case("chassis", GONE)]
#[case("true", blocked(Gateway, SelectorEdit))]
fn confirmation_names_the_role(#[case] value: &str, #[case] expected: Outcome) {
    let status = json!({"workloads": 1});
    let mut node = node(&selecting("A", "a"), Gateway, &["n", "g"], status);
    confirm(&mut node, value);
    assert_eq!(outcomes(&[node], 0), [expected]);
}

#[test]
fn confirmation_alone_removes_no_role() {
    let mut node = node(&selecting("a", "a"), Gateway, &["n", "g"], json!({}));
    confirm(&mut node, "chassis");
    assert_eq!(outcomes(&[node], 5), [allowed(Gateway)]);
}

#[test]
fn deleted_nodes_are_neither_blocked_nor_counted() {
    let mut nodes = [0; 3].map(|_| unlabeled(Gateway, 1));
    nodes[0].node = None;
    nodes[1].node = None;
    assert_eq!(outcomes(&nodes, 0), [GONE; 3]);
}
