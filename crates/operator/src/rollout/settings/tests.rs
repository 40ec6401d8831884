use k8s_openapi::jiff::SignedDuration;
use ovn_chassis_api::{BridgeMapping, RevisionStatus};
use ovn_chassis_controller::fixtures::evidence;
use ovn_chassis_controller::health::assess;
use rstest::rstest;

use super::RevisionState::{Failed, Inconclusive, Verified, Verifying};
use super::*;

const OUTDATED: Update = Update::Outdated {
    affects_traffic: true,
    has_slot: false,
};

fn settings(network: &str, bridge: &str) -> SharedSettings {
    SharedSettings {
        bridge_mappings: vec![BridgeMapping {
            physical_network: network.into(),
            bridge: bridge.into(),
            interface: None,
            probe: None,
        }],
        ovn_remote: Some("tcp:192.0.2.1:6642".into()),
        ..SharedSettings::default()
    }
}

fn old() -> SharedSettings {
    settings("ext", "br-ex")
}

fn new() -> SharedSettings {
    settings("ext", "br-new")
}

fn new_remote() -> SharedSettings {
    SharedSettings {
        ovn_remote: Some("tcp:192.0.2.2:6642".into()),
        ..old()
    }
}

struct TestNode {
    chassis_node: OVNChassisNode,
    rolling: RollingNode,
}

/// A healthy node that reports `state` for `settings`.
fn node(settings: SharedSettings, state: RevisionState) -> TestNode {
    let mut chassis_node = OVNChassisNode::default();
    chassis_node.status.get_or_insert_default().revision = Some(RevisionStatus {
        name: settings.revision(),
        state,
        message: (state == Failed).then(|| "no patch port".to_owned()),
    });
    chassis_node.spec.settings = settings;
    let rolling = RollingNode {
        name: "a".into(),
        phase: NodePhase::Active,
        ovs: DaemonState::Ready,
        controller: DaemonState::Ready,
        ..RollingNode::default()
    };
    TestNode {
        chassis_node,
        rolling,
    }
}

impl TestNode {
    fn with_slot(mut self, seconds: i64) -> Self {
        self.rolling.has_settings_slot = true;
        self.rolling.slot_age = Some(SignedDuration::from_secs(seconds));
        self
    }

    fn down(mut self) -> Self {
        self.rolling.is_down = true;
        self
    }

    fn pending(mut self) -> Self {
        self.rolling.phase = NodePhase::Pending;
        self
    }

    fn with_controller(mut self, state: DaemonState) -> Self {
        self.rolling.controller = state;
        self
    }

    fn broken(self) -> Self {
        self.with_controller(DaemonState::Unhealthy)
    }
}

fn stored() -> RolloutStatus {
    RolloutStatus {
        stable_revision: old().revision(),
        stable_settings: old(),
        ..RolloutStatus::default()
    }
}

fn run_from(
    stored: Option<&RolloutStatus>,
    desired: &SharedSettings,
    nodes: &[TestNode],
    request: Override,
) -> (RolloutStatus, Vec<Update>) {
    let health = nodes.iter().map(|node| Assessment {
        has_run: true,
        ..assess(evidence(&node.chassis_node, 1000))
    });
    let health = Vec::from_iter(health);
    let nodes = nodes.iter().zip(&health).map(|(node, health)| Recipient {
        health,
        chassis_node: &node.chassis_node,
        rolling: &node.rolling,
        awaits_pods: false,
    });
    let nodes = Vec::from_iter(nodes);
    let name = desired.revision();
    let rollout = Rollout::new(desired, &name, &nodes, request);
    let status = rollout.advance(stored);
    let updates = rollout.plan(&status);
    (status, updates)
}

fn run(desired: &SharedSettings, nodes: &[TestNode]) -> (RolloutStatus, Vec<Update>) {
    run_from(Some(&stored()), desired, nodes, Override::None)
}

#[rstest]
#[case::waits(node(old(), Verified), OUTDATED)]
#[case::broken_node_waits_too(node(old(), Verified).broken(), OUTDATED)]
#[case::restart_or_outage(node(old(), Verified).with_controller(DaemonState::NotReady), Update::Deferred)]
#[case::verifies(node(new(), Verifying).with_slot(1), Update::Verifying)]
#[case::went_down(node(new(), Verifying).with_slot(1).down(), Update::Verifying)]
#[case::inconclusive(node(new(), Inconclusive).with_slot(900), Update::Verifying)]
#[case::verified(node(new(), Verified), Update::Verified)]
#[case::new_node_proves_nothing(node(new(), Verified).pending(), Update::None)]
#[case::new_node_stays_stable(node(old(), Verified).pending(), Update::None)]
#[case::returns(node(old(), Verifying).with_slot(1), Update::Verifying)]
#[case::rejects_stable(node(old(), Inconclusive).with_slot(1), OUTDATED)]
#[case::down(node(old(), Verified).down(), Update::None)]
#[case::superseded(node(new_remote(), Verifying).with_slot(1), Update::Apply(Target::Stable))]
fn plans_next_update(#[case] first: TestNode, #[case] expected: Update) {
    let (status, updates) = run(&new(), &[first, node(old(), Verified)]);
    assert_eq!(updates, [expected, OUTDATED]);
    assert_eq!((status.failure, status.stable_settings), (None, old()));
}

#[test]
fn failure_stops_until_corrected() {
    let nodes = [
        node(new(), Failed),
        node(new(), Verifying),
        node(new(), Verified),
        node(old(), Verified),
    ];
    let (failed, updates) = run(&new(), &nodes);
    let back = Update::Apply(Target::Stable);
    assert_eq!(updates, [back, back, Update::None, Update::None]);
    let failure = failed.failure.as_ref().unwrap();
    assert_eq!(failure.change, "spec.bridgeMappings");
    assert_eq!(failure.symptom, "no patch port");

    for (desired, request, expected) in [
        (new(), Override::None, Update::None),
        (new(), Override::Retry, OUTDATED),
        (new(), Override::Force, Update::Apply(Target::Forced)),
        (new_remote(), Override::None, OUTDATED),
    ] {
        let (status, updates) = run_from(Some(&failed), &desired, &nodes[3..], request);
        assert_eq!(updates, [expected], "{request:?}");
        assert_eq!(status.failure.is_some(), expected == Update::None);
    }
}

#[test]
fn down_node_does_not_block() {
    let nodes = [node(new(), Verified), node(old(), Verified).down()];
    let (status, updates) = run(&new(), &nodes);
    assert_eq!(status.stable_settings, new());
    assert_eq!(updates[1], Update::Apply(Target::Stable));

    assert_eq!(run(&new(), &nodes[1..]).0.stable_settings, old());
}

#[rstest]
#[case::proof(vec![], true)]
#[case::broken_node_is_awaited(vec![node(old(), Verified).broken()], false)]
#[case::working_node_is_awaited(vec![node(old(), Verified)], false)]
#[case::result_is_awaited(vec![node(new(), Verifying).with_slot(599)], false)]
#[case::one_timeout(vec![overdue()], true)]
#[case::two_timeouts(vec![overdue(), overdue()], false)]
fn becomes_good_with_proof(#[case] mut nodes: Vec<TestNode>, #[case] is_good: bool) {
    nodes.push(node(new(), Verified));
    assert_eq!(run(&new(), &nodes).0.stable_settings == new(), is_good);
}

fn overdue() -> TestNode {
    node(new(), Verifying).with_slot(600)
}

#[test]
fn broken_node_proves_nothing() {
    let nodes = [node(new(), Verified).broken()];
    assert_eq!(run(&new(), &nodes).0.stable_settings, old());
}

#[test]
fn failure_after_verification_stops() {
    let mut first = node(new(), Verified).with_slot(90).broken();
    first.rolling.has_new_failure = true;
    let (status, updates) = run(&new(), &[first, node(old(), Verified)]);
    assert!(status.failure.is_some());
    assert_eq!(updates, [Update::Apply(Target::Stable), Update::None]);
}

#[rstest]
#[case::unrelated(new(), Update::Deferred)]
#[case::new_address(new_remote(), OUTDATED)]
fn relay_outage_admits_only_an_address(#[case] desired: SharedSettings, #[case] expected: Update) {
    let mut node = node(old(), Verified).broken();
    node.rolling.is_in_outage = true;
    assert_eq!(run(&desired, &[node]).1, [expected]);
}

#[test]
fn down_node_uses_no_network() {
    let mut user = node(old(), Verified).down();
    user.chassis_node.status.as_mut().unwrap().used_networks = vec!["ext".into()];
    let (_, updates) = run(&settings("other", "br-ex"), &[node(old(), Verified), user]);
    assert_eq!(updates, [OUTDATED, Update::None]);
}

#[test]
fn holds_removal_of_used_network() {
    let mut user = node(old(), Verified);
    user.chassis_node.status.as_mut().unwrap().used_networks = vec!["ext".into()];
    let nodes = [node(old(), Verified), user];
    let renamed = settings("typo", "br-ex");

    assert_eq!(run(&renamed, &nodes).1, [Update::None; 2]);
    assert_eq!(run(&renamed, &nodes[..1]).1, [OUTDATED]);
    let (_, updates) = run_from(Some(&stored()), &renamed, &nodes, Override::Force);
    assert_eq!(updates, [Update::Apply(Target::Forced); 2]);
}

#[test]
fn adopts_settings_of_most_nodes() {
    let nodes = [old(), new(), old()].map(|settings| node(settings, Verified));
    let (status, _) = run_from(None, &new_remote(), &nodes, Override::None);
    assert_eq!(status.stable_settings, old());
}

#[test]
fn force_reaches_only_the_late_failure() {
    let nodes = [node(old(), Failed), node(old(), Verified)];
    let (_, updates) = run_from(Some(&stored()), &old(), &nodes, Override::Force);
    assert_eq!(updates, [Update::Apply(Target::Forced), Update::Verified]);
}
