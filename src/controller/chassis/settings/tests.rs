use rstest::rstest;
use serde_json::json;

use super::RevisionState::{Failed, Inconclusive, Verified, Verifying};
use super::*;
use crate::api::{BridgeMapping, RevisionStatus};
use crate::controller::health::assess;
use crate::controller::health::tests::evidence;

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
        self.rolling.slot_age = SignedDuration::from_secs(seconds);
        self
    }

    fn down(mut self) -> Self {
        self.rolling.is_down = true;
        self
    }

    fn reverting(mut self) -> Self {
        let status = self.chassis_node.status.as_mut().unwrap();
        status.revision.as_mut().unwrap().message = Some("crashed".into());
        self
    }

    fn pending(mut self) -> Self {
        self.rolling.phase = NodePhase::Pending;
        self
    }

    fn disconnected(mut self, seconds: i64) -> Self {
        let condition = json!({
            "type": CONTROLLER_READY,
            "status": "False",
            "reason": "NotConnected",
            "message": "",
            "lastTransitionTime": (now() - SignedDuration::from_secs(seconds)).to_string(),
        });
        let status = self.chassis_node.status.as_mut().unwrap();
        status.conditions = vec![serde_json::from_value(condition).unwrap()];
        self.rolling.controller = DaemonState::NotReady;
        self
    }
}

fn now() -> Timestamp {
    Timestamp::new(1000, 0).unwrap()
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
        ..assess(evidence(&node.chassis_node, now().as_second()))
    });
    let health = Vec::from_iter(health);
    let nodes = nodes.iter().zip(&health).map(|(node, health)| Node {
        health,
        chassis_node: &node.chassis_node,
        rolling: &node.rolling,
        awaits_pods: false,
    });
    let nodes = Vec::from_iter(nodes);
    let name = desired.revision();
    let rollout = Rollout::new(desired, &name, &nodes, request);
    let status = rollout.advance(stored);
    let updates = rollout.plan(&status, now());
    (status, updates)
}

fn run(desired: &SharedSettings, nodes: &[TestNode]) -> (RolloutStatus, Vec<Update>) {
    run_from(Some(&stored()), desired, nodes, Override::None)
}

#[rstest]
#[case::waits(node(old(), Verified), OUTDATED)]
#[case::verifies(node(new(), Verifying).with_slot(119), Update::Verifying)]
#[case::silent(node(new(), Verifying).with_slot(120), Update::None)]
#[case::reverts(node(new(), Verifying).reverting().down().with_slot(599), Update::Verifying)]
#[case::never_recovers(node(new(), Verifying).reverting().with_slot(600), Update::None)]
#[case::inconclusive(node(new(), Inconclusive).with_slot(900), Update::Verifying)]
#[case::verified(node(new(), Verified), Update::Verified)]
#[case::new_node_proves_nothing(node(new(), Verified).pending(), Update::None)]
#[case::new_node_stays_stable(node(old(), Verified).pending(), Update::None)]
#[case::returns(node(old(), Verifying).with_slot(1), Update::Verifying)]
#[case::parks(node(old(), Verifying).with_slot(0), OUTDATED)]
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

#[test]
fn stops_when_nodes_go_down() {
    let nodes = [(); 2].map(|()| node(new(), Verifying).down());
    assert!(run(&new(), &nodes[..1]).0.failure.is_none());
    assert!(run(&new(), &nodes).0.failure.is_some());
}

#[rstest]
#[case::correction(new_remote(), 15, Update::Apply(Target::Desired))]
#[case::leader_election(new_remote(), 3, Update::Deferred)]
#[case::unrelated_outage(new(), 900, Update::Deferred)]
fn disconnected_node_takes_only_a_fix(
    #[case] desired: SharedSettings,
    #[case] seconds: i64,
    #[case] expected: Update,
) {
    let nodes = [node(old(), Verified).disconnected(seconds)];
    assert_eq!(run(&desired, &nodes).1, [expected]);
}

#[test]
fn dead_uplink_takes_only_a_fix() {
    let mut broken = node(old(), Verified);
    broken.chassis_node.status.as_mut().unwrap().failed_networks = vec!["ext".into()];
    let nodes = [broken];
    assert_eq!(run(&new(), &nodes).1, [Update::Apply(Target::Desired)]);
    assert_eq!(run(&new_remote(), &nodes).1, [OUTDATED]);
}

#[test]
fn peer_of_first_node_waits() {
    let desired = SharedSettings {
        encap_cidrs: vec!["192.0.2.0/24".into()],
        ..old()
    };
    let mut peer = node(old(), Verified).disconnected(15);
    peer.chassis_node.status.as_mut().unwrap().conditions[0].type_ = TUNNELS_READY.into();
    peer.rolling.controller = DaemonState::Ready;
    let nodes = [peer, node(desired.clone(), Verifying).with_slot(20)];

    assert_eq!(run(&desired, &nodes).1, [OUTDATED, Update::Verifying]);
    let (_, updates) = run(&desired, &nodes[..1]);
    assert_eq!(updates, [Update::Apply(Target::Desired)]);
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
fn upgrade_keeps_hostname_template() {
    let desired = SharedSettings {
        hostname_template: Some("{shortName}".into()),
        ..old()
    };
    let (status, _) = run_from(None, &desired, &[node(old(), Verified)], Override::None);
    assert_eq!(status.stable_settings, desired);
}

#[rstest]
#[case::held("typo", Update::None)]
#[case::untested("ext", OUTDATED)]
fn address_arrives_without_other_changes(#[case] network: &str, #[case] next: Update) {
    let desired = with_remote(&settings(network, "br-new"), &new_remote());
    let mut user = node(old(), Verified).disconnected(15);
    user.chassis_node.status.as_mut().unwrap().used_networks = vec!["ext".into()];
    let mut nodes = [user, node(new_remote(), Verifying)];
    let (status, updates) = run(&desired, &nodes);
    assert_eq!(updates[0], Update::Apply(Target::StableWithNewRemote));
    assert!(matches!(updates[1], Update::None | Update::Deferred));
    assert_eq!(status.stable_settings, old());

    nodes[1] = node(new_remote(), Verified);
    let (status, updates) = run(&desired, &nodes);
    assert_eq!(updates, [Update::Apply(Target::StableWithNewRemote), next]);
    assert_eq!(status.stable_settings, new_remote());
}

#[test]
fn relay_outage_admits_only_a_fix() {
    let mut nodes = [old(), new()].map(|settings| node(settings, Verified).disconnected(900));
    for node in &mut nodes {
        node.rolling.controller = DaemonState::Unhealthy;
    }
    assert_eq!(run(&new(), &nodes).1, [Update::Deferred, Update::None]);
    assert_eq!(run(&old(), &nodes).1, [Update::None, OUTDATED]);

    let mut fix = old();
    fix.external_ids
        .insert("ovn-monitor-all".into(), "true".into());
    assert_eq!(run(&fix, &nodes[..1]).1, [OUTDATED]);
}

#[rstest]
#[case(599, Update::Verifying)]
#[case(600, Update::None)]
fn proven_revision_passes_inconclusive_node(#[case] seconds: i64, #[case] expected: Update) {
    let nodes = [
        node(new(), Inconclusive).with_slot(seconds),
        node(new(), Verified),
    ];
    assert_eq!(run(&new(), &nodes).1, [expected, Update::Verified]);
}

#[test]
fn force_reaches_only_the_late_failure() {
    let nodes = [node(old(), Failed), node(old(), Verified)];
    let (_, updates) = run_from(Some(&stored()), &old(), &nodes, Override::Force);
    assert_eq!(updates, [Update::Apply(Target::Forced), Update::Verified]);
}
