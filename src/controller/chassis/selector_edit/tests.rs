use rstest::rstest;
use serde_json::{Value, from_value, json};

use super::*;
use crate::controller::chassis::budget::tests::{limits, node};
use crate::controller::resources::tests::chassis;
use crate::model::names::SELECTORS_ANNOTATION;

/// An OVNChassis that selects chassis by `n` and gateways by `g`, with these values.
fn selecting(n: &str, g: &str) -> OVNChassis {
    let spec = json!({"nodeSelector": {"n": n}, "gateway": {"nodeSelector": {"g": g}}});
    let mut chassis = chassis(spec);
    chassis.status.get_or_insert_default().observed_generation = Some(1);
    chassis
}

/// Finds the edit for a gateway that was selected by `n=a` and `g=a`.
fn find(chassis: &OVNChassis, labels: Value, status: Value, pods: &[PodView]) -> Option<Edit> {
    let recorded = Selectors::from_spec(&selecting("a", "a")).to_json();
    let metadata = json!({"labels": labels, "annotations": {SELECTORS_ANNOTATION: recorded}});
    let node = from_value(json!({"metadata": metadata})).unwrap();
    let spec = json!({"chassisName": "c", "nodeName": "a", "role": "Gateway"});
    let chassis_node = from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap();
    Edit::find(chassis, &node, &chassis_node, pods)
}

fn annotate(chassis: &mut OVNChassis, value: usize) {
    let annotations = chassis.annotations_mut();
    annotations.insert(ALLOW_LEAVING_ANNOTATION.to_owned(), value.to_string());
}

fn store_status(chassis: &mut OVNChassis) {
    let allow_leaving = track_annotation(chassis);
    chassis.status.get_or_insert_default().allow_leaving = allow_leaving;
}

/// Protects three deselected gateways with virtual machines. Returns the command for each held one.
fn held(chassis: &OVNChassis, recent_departures: usize) -> Vec<String> {
    let deselected = budget::Node {
        desired_role: Role::None,
        ..node(Role::Gateway)
    };
    let edit = Edit {
        role: Role::Gateway,
        workloads: Some("1 virtual machine".to_owned()),
    };
    let limits = Limits {
        recent_departures,
        allow_leaving: track_annotation(chassis).map_or(0, |value| value.nodes as usize),
        ..limits()
    };
    let mut nodes = vec![deselected; 3];
    let holds = protect(chassis, &mut nodes, vec![Some(edit); 3], &limits);

    let mut commands = Vec::new();
    for (node, hold) in nodes.iter().zip(holds) {
        assert_eq!(node.desired_role == Role::Gateway, hold.is_some());
        if let Some(Hold::SelectorChanged { command, .. }) = hold {
            commands.push(command);
        }
    }
    commands
}

#[rstest]
#[case::unchanged("a", "a", json!({"n": "a", "g": "a"}), None)]
#[case::label_removed("a", "a", json!({"g": "a"}), None)]
#[case::typo("A", "a", json!({"n": "a", "g": "a"}), Some(Role::Gateway))]
#[case::gateway_typo("a", "A", json!({"n": "a", "g": "a"}), Some(Role::Gateway))]
#[case::typo_then_gateway_label_removed("A", "a", json!({"n": "a"}), Some(Role::Chassis))]
#[case::typo_then_label_removed("A", "a", json!({"g": "a"}), None)]
#[case::relabeled("b", "a", json!({"n": "b", "g": "a"}), None)]
fn tells_edits_from_label_changes(
    #[case] n: &str,
    #[case] g: &str,
    #[case] labels: Value,
    #[case] expected: Option<Role>,
) {
    let edit = find(&selecting(n, g), labels, json!({}), &[]);
    assert_eq!(edit.map(|edit| edit.role), expected);
}

#[rstest]
#[case::empty(json!({"workloads": 0}), true, false)]
#[case::machines(json!({"workloads": 2}), true, true)]
#[case::internal_port(json!({"workloads": 0, "internalPorts": ["o-hm0"]}), true, true)]
#[case::not_reported(json!({}), true, true)]
#[case::agent_down(json!({"workloads": 0}), false, true)]
fn only_a_current_count_proves_a_node_empty(
    #[case] status: Value,
    #[case] ready: bool,
    #[case] expected: bool,
) {
    let pod = PodView {
        component: COMPONENT_OVS.to_owned(),
        ready,
        ..PodView::from_pod(&Default::default())
    };
    let edit = find(&selecting("A", "a"), json!({"n": "a"}), status, &[pod]);
    assert_eq!(edit.unwrap().workloads.is_some(), expected);
}

#[test]
fn annotation_limits_departures() {
    let mut chassis = selecting("A", "a");
    assert_eq!(held(&chassis, 0).len(), 3);
    assert!(held(&chassis, 2)[0].ends_with("allow-leaving=5"));

    annotate(&mut chassis, 2);
    assert_eq!(held(&chassis, 0).len(), 1);
    assert_eq!(held(&chassis, 2).len(), 3);
}

#[test]
fn leftover_annotation_confirms_nothing() {
    let mut chassis = selecting("b", "a");
    annotate(&mut chassis, 3);
    store_status(&mut chassis);

    // Not even a return to the selector that it once confirmed.
    for value in ["A", "b"] {
        chassis.spec = selecting(value, "a").spec;
        let commands = held(&chassis, 0);
        assert_eq!(commands.len(), 3);
        assert!(commands[0].ends_with("allow-leaving=4"));
        store_status(&mut chassis);
    }

    annotate(&mut chassis, 4);
    assert!(held(&chassis, 0).is_empty());
}

#[test]
fn annotation_of_new_object_confirms_nothing() {
    let mut chassis = selecting("A", "a");
    chassis.status = None;
    annotate(&mut chassis, 3);
    assert_eq!(held(&chassis, 0).len(), 3);
}
