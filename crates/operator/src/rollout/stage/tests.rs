use ovn_chassis_api::Role;
use rstest::rstest;

use super::DaemonState::{NotReady, Ready, Unhealthy};
use super::*;
use crate::rollout::budget::{self, Limits};
use crate::rollout::pool;

fn pod(uid: &str, component: &str, ready: bool, created: i64) -> PodView {
    PodView {
        uid: uid.into(),
        component: component.into(),
        running: true,
        ready,
        unready: None,
        terminating: false,
        created: Timestamp::new(created, 0).ok(),
        revision: String::new(),
        template: String::new(),
    }
}

fn ovs(uid: &str, ready: bool, created: i64) -> PodView {
    pod(uid, COMPONENT_OVS, ready, created)
}

fn controller(uid: &str, ready: bool, created: i64) -> PodView {
    pod(uid, COMPONENT_OVN_CONTROLLER, ready, created)
}

/// An old `ovs` pod and its standby.
fn ovs_pair(prefix: &str) -> Vec<PodView> {
    vec![
        ovs(&format!("{prefix}-old"), true, 1),
        ovs(&format!("{prefix}-new"), false, 2),
    ]
}

fn node(name: &str, pods: Vec<PodView>, granted: &[&str]) -> RollingNode {
    RollingNode {
        name: name.into(),
        pods,
        phase: NodePhase::Active,
        has_rested: true,
        ovs: Ready,
        controller: Ready,
        granted: granted.iter().map(|uid| (*uid).to_owned()).collect(),
        ..RollingNode::default()
    }
}

fn with_ovs_standby(name: &str) -> RollingNode {
    node(name, ovs_pair(name), &[])
}

/// Node `a` with an old ovn-controller pod, its standby, and these `ovs` pods.
fn with_controller_standby(ovs_pods: Vec<PodView>, granted: &[&str]) -> RollingNode {
    let mut pods = vec![controller("c-old", true, 1), controller("c-new", false, 2)];
    pods.extend(ovs_pods);
    node("a", pods, granted)
}

fn gateway(node: RollingNode, phase: NodePhase, parked_for_rollout: bool) -> RollingNode {
    RollingNode {
        is_candidate: true,
        phase,
        parked_for_rollout,
        ..node
    }
}

/// Plans a rollout with one slot and formats the resulting grants as `node: uid uid, ...`.
fn plan_grants(nodes: &[RollingNode], southbound_available: bool) -> String {
    let inputs = RolloutInputs {
        standby_revisions: standby_revisions(nodes.iter()),
        southbound_available,
        ..RolloutInputs::default()
    };
    let budget_nodes: Vec<_> = nodes
        .iter()
        .map(|node| budget::Applicant {
            is_healthy: node.is_healthy(),
            rollout: pool::Progress {
                pods: node.pod_stage(&inputs),
                fitness: node.fitness_for_slot(),
                must_park_first: node.needs_parking(),
                ..pool::Progress::default()
            },
            ..budget::tests::node(Role::Chassis)
        })
        .collect();
    let limits = Limits {
        max_unavailable: 1,
        ..budget::tests::limits()
    };
    let decisions = budget::plan(&budget_nodes, &limits, &budget::tests::no_ports);

    let mut entries = Vec::new();
    for (node, decision) in nodes.iter().zip(decisions) {
        let grants = node.grants(southbound_available);
        if decision.slot.is_some() && !grants.is_empty() {
            entries.push(format!("{}: {}", node.name, grants.join(" ")));
        }
    }
    entries.join(", ")
}

#[track_caller]
fn assert_grants(node: &RollingNode, expected: &str) {
    assert_eq!(plan_grants(std::slice::from_ref(node), true), expected);
}

/// Checks the grants when a second node, `b`, is waiting for the slot.
#[track_caller]
fn assert_grants_with_next(first: &RollingNode, expected: &str) {
    let nodes = [first.clone(), with_ovs_standby("b")];
    assert_eq!(plan_grants(&nodes, true), expected);
}

#[test]
fn ovs_hands_over_first() {
    assert_grants(&with_controller_standby(ovs_pair("o"), &[]), "a: o-new");
    let granted = with_controller_standby(ovs_pair("o"), &["o-new"]);
    assert_grants(&granted, "a: o-new");

    let terminating = PodView {
        terminating: true,
        ..ovs("o-old", true, 1)
    };
    let pods = vec![terminating, ovs("o-new", true, 2)];
    assert_grants(&with_controller_standby(pods, &["o-new"]), "a: o-new");

    let not_ready = vec![ovs("o-new", false, 2)];
    assert_grants(&with_controller_standby(not_ready, &["o-new"]), "a: o-new");
}

#[rstest]
#[case::flows_pending(NotReady, Ready, None, "a: o-new")]
#[case::stale_report(Ready, Ready, Some("o-old"), "a: o-new")]
#[case::healthy(Ready, Ready, Some("o-new"), "a: o-new c-new")]
#[case::may_fix_controller(Ready, NotReady, None, "a: o-new c-new")]
#[case::may_fix_flows(Unhealthy, Ready, None, "a: o-new c-new")]
fn controller_follows_ovs(
    #[case] ovs_health: DaemonState,
    #[case] controller_health: DaemonState,
    #[case] reported_by: Option<&str>,
    #[case] expected: &str,
) {
    let node = RollingNode {
        ovs: ovs_health,
        controller: controller_health,
        reported_by: reported_by.map(str::to_owned),
        ..with_controller_standby(vec![ovs("o-new", true, 2)], &["o-new"])
    };
    assert_grants(&node, expected);
}

#[test]
fn unchanged_ovs_does_not_block() {
    let mut node = with_controller_standby(vec![ovs("o", false, 1)], &[]);
    node.ovs = NotReady;
    assert_grants(&node, "a: c-new");
}

#[test]
fn started_handover_finishes_first() {
    let started = with_controller_standby(ovs_pair("o"), &["c-new"]);
    assert_grants(&started, "a: c-new");

    let mut pods = ovs_pair("o");
    pods.push(controller("c-new", true, 2));
    assert_grants(&node("a", pods, &["c-new"]), "a: c-new o-new");
}

#[test]
fn fixed_image_gets_a_grant() {
    let pods = vec![
        ovs("o-new", true, 1),
        ovs("o-fix", false, 2),
        controller("c-new", true, 1),
        controller("c-fix", false, 2),
    ];
    let mut node = node("a", pods, &["o-new", "c-new"]);
    node.controller = NotReady;
    assert_grants(&node, "a: o-new c-new o-fix");
}

#[rstest]
#[case::not_ready(NotReady, None, "a: a-new")]
#[case::ready(Ready, None, "b: b-new")]
#[case::stale_report(Ready, Some("a-old"), "a: a-new")]
#[case::current_report(Ready, Some("a-new"), "b: b-new")]
fn releases_slot_when_healthy(
    #[case] controller_health: DaemonState,
    #[case] reported_by: Option<&str>,
    #[case] expected: &str,
) {
    let first = RollingNode {
        controller: controller_health,
        reported_by: reported_by.map(str::to_owned),
        ..node("a", vec![ovs("a-new", true, 2)], &["a-new"])
    };
    assert_grants_with_next(&first, expected);
}

#[test]
fn unhealthy_node_keeps_its_slot() {
    let pods = vec![ovs("a-new", true, 2), controller("c-new", true, 2)];
    let mut first = node("a", pods, &["a-new", "c-new"]);
    first.ovs = Unhealthy;
    first.has_new_failure = true;
    assert_grants_with_next(&first, "a: a-new c-new");

    first.pods.push(ovs("a-newer", false, 3));
    assert_grants_with_next(&first, "a: a-new c-new a-newer");
}

#[test]
fn deleted_standby_keeps_the_slot() {
    let first = node("a", vec![ovs("a-old", false, 1)], &["a-new"]);
    assert_grants_with_next(&first, "a: a-new");
}

#[test]
fn gateway_keeps_slot_until_unpark() {
    let updated = node("a", vec![ovs("a-new", true, 2)], &["a-new"]);
    let mut first = gateway(updated, NodePhase::Parked, true);
    first.has_rested = false;
    assert_grants_with_next(&first, "a: a-new");

    first.has_rested = true;
    assert_grants_with_next(&first, "b: b-new");
}

#[rstest]
#[case::parked_by_user(NodePhase::Parked, "a: a-new")]
#[case::draining(NodePhase::MovingTraffic, "b: b-new")]
fn slot_depends_on_phase(#[case] phase: NodePhase, #[case] expected: &str) {
    assert_grants_with_next(&gateway(with_ovs_standby("a"), phase, false), expected);
}

#[test]
fn standby_counts_only_with_a_slot() {
    assert!(gateway(with_ovs_standby("a"), NodePhase::Parked, false).is_settled());
    assert!(!gateway(with_ovs_standby("a"), NodePhase::Parked, true).is_settled());
}

#[test]
fn grant_needs_a_running_standby() {
    let mut node = with_ovs_standby("a");
    node.pods[1].running = false;
    assert_grants(&node, "");
    assert_grants_with_next(&node, "b: b-new");

    // An existing grant is not revoked.
    node.granted = vec!["a-new".into()];
    assert_grants(&node, "a: a-new");
}

#[test]
fn first_pod_needs_no_grant() {
    assert_grants(&node("a", vec![ovs("p", false, 1)], &[]), "");
}

#[test]
fn no_grant_while_ports_move() {
    let mut node = with_controller_standby(vec![ovs("o-new", true, 2)], &["o-new"]);
    node.awaits_move = true;
    assert_grants(&node, "a: o-new");
}

#[test]
fn controller_waits_for_southbound() {
    let waiting = with_controller_standby(vec![ovs("o", true, 1)], &[]);
    assert_eq!(nodes_needing_southbound([&waiting].into_iter()), ["a"]);
    assert_eq!(plan_grants(&[waiting], false), "");

    let started = with_controller_standby(vec![ovs("o", true, 1)], &["c-new"]);
    assert!(nodes_needing_southbound([&started].into_iter()).is_empty());
    assert_eq!(plan_grants(&[started], false), "a: c-new");
}

/// The running ovn-controller reinstalls the flows from memory.
#[test]
fn ovs_does_not_need_southbound() {
    let waiting = with_controller_standby(ovs_pair("o"), &[]);
    assert_eq!(plan_grants(&[waiting], false), "a: o-new");

    let updated = with_controller_standby(vec![ovs("o-new", true, 2)], &["o-new"]);
    assert_eq!(plan_grants(&[updated], false), "a: o-new");
}

#[test]
fn surges_for_an_unhealthy_node() {
    fn blocked_by(node: &RollingNode) -> usize {
        let mut other = with_controller_standby(vec![ovs("o", true, 1)], &[]);
        other.pods[1].revision = "fix".into();
        count_blocked_standbys(&[&other, node], COMPONENT_OVN_CONTROLLER)
    }

    let pods = vec![ovs("o-new", true, 2), controller("c", true, 1)];
    let mut failing = node("b", pods, &["o-new"]);
    failing.ovs = NotReady;
    assert_eq!(blocked_by(&failing), 0, "it may still recover");

    failing.ovs = Unhealthy;
    assert_eq!(blocked_by(&failing), 1);

    let mut up_to_date = failing.clone();
    up_to_date.pods[1].revision = "fix".into();
    assert_eq!(blocked_by(&up_to_date), 0, "a standby would not help");

    failing.pods.push(controller("c-fix", false, 2));
    assert_eq!(blocked_by(&failing), 0, "it has its standby");
}

#[rstest]
#[case::new_failure(true, "a: o-new")]
#[case::prior_failure(false, "b: b-new")]
fn only_new_failures_stop_rollout(#[case] has_new_failure: bool, #[case] expected: &str) {
    let updated = RollingNode {
        has_failures: true,
        has_new_failure,
        ..node("a", vec![ovs("o-new", true, 2)], &["o-new"])
    };
    assert_grants_with_next(&updated, expected);
}

#[test]
fn node_with_failures_goes_first() {
    let failed = RollingNode {
        has_failures: true,
        ..with_ovs_standby("b")
    };
    assert_eq!(
        plan_grants(&[with_ovs_standby("a"), failed], true),
        "b: b-new"
    );
}

#[test]
fn down_node_gets_no_slot() {
    let down = RollingNode {
        is_down: true,
        ..with_ovs_standby("a")
    };
    assert_grants_with_next(&down, "b: b-new");
}

#[rstest]
#[case::restarting(89, false, "r", Stage::Updating)]
#[case::failed(90, false, "r", Stage::Failed)]
#[case::corrected(90, false, "fix", Stage::Idle)]
#[case::outage_or_new_leader(90, true, "r", Stage::Failed)]
fn node_that_does_not_recover(
    #[case] seconds: i64,
    #[case] is_in_outage: bool,
    #[case] pod_revision: &str,
    #[case] expected: Stage,
) {
    let node = RollingNode {
        has_new_failure: true,
        is_in_outage,
        slot_age: Some(SignedDuration::from_secs(seconds)),
        granted_revision: Some("r".into()),
        ..node("a", vec![ovs("o-new", true, 2)], &["o-new"])
    };
    let inputs = RolloutInputs {
        pod_revision,
        ..RolloutInputs::default()
    };
    assert_eq!(node.pod_stage(&inputs), expected);
}

#[test]
fn settings_slot_is_released_before_pods() {
    let mut node = gateway(with_ovs_standby("a"), NodePhase::Active, false);
    node.has_settings_slot = true;
    assert_eq!(node.pod_stage(&RolloutInputs::default()), Stage::Idle);

    node.has_settings_slot = false;
    assert_eq!(node.pod_stage(&RolloutInputs::default()), Stage::Waiting);
    assert!(node.needs_parking());
}

#[rstest]
#[case::resting(Stage::Updating, |_: &mut RollingNode| {})]
#[case::rested(Stage::Proven, |node: &mut RollingNode| node.has_rested = true)]
#[case::not_updated(Stage::Proven, |node: &mut RollingNode| node.slot_age = None)]
fn verified_gateway_keeps_slot_until_unpark(
    #[case] expected: Stage,
    #[case] change: fn(&mut RollingNode),
) {
    let mut node = RollingNode {
        has_settings_slot: true,
        slot_age: Some(SignedDuration::from_secs(14)),
        has_rested: false,
        ..gateway(
            node("a", vec![ovs("o", true, 1)], &[]),
            NodePhase::Parked,
            true,
        )
    };
    change(&mut node);
    assert_eq!(node.settings_stage(Update::Verified), expected);
}
