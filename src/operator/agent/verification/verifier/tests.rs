use ovn_chassis_api::{BridgeMapping, EncapType, ProbeState, ProbeStatus};

use super::*;
use crate::agent::baseline::signals::Network;
use crate::agent::decide::tests::spec;
use crate::operator::agent::decide::tests::{Case, decide};
use RevisionState::{Failed, Inconclusive, Verified, Verifying};

/// A way to break the node.
type Fault = fn(&mut Observation);

const NO_FAULT: Fault = |_| {};
const DISCONNECTED: Fault = |node| node.signals.is_connected = false;
const OVS_DOWN: Fault = |node| node.signals.is_ovs_running = false;
const NO_BFD: Fault = |node| node.signals.has_bfd_session = false;
const NO_FLOWS: Fault = |node| node.signals.rules = Some(21);
const NO_OPENFLOW: Fault = |node| node.signals.openflow_connections = Some(0);
const NO_UPLINK: Fault = |node| network(node).has_uplink = false;
const NO_ANSWER: Fault = |node| network(node).probe.state = ProbeState::Unanswered;
const NO_PATCH_PORT: Fault = |node| network(node).has_patch_port = false;
const NO_BINDINGS: Fault = |node| {
    for is_bound in node.signals.workloads.values_mut() {
        *is_bound = false;
    }
};
/// The port of one workload is deleted, or has migrated.
const RELEASED: Fault = |node| _ = node.signals.workloads.insert("vm2".into(), false);
const UNPLUGGED: Fault = |node| _ = node.signals.workloads.remove("vm2");
const INVALID: Fault = |node| node.progress = Progress::Rejected("no address".into());

fn network(node: &mut Observation) -> &mut Network {
    node.signals.networks.values_mut().next().unwrap()
}

fn mapping(network: &str, bridge: &str) -> Vec<BridgeMapping> {
    vec![BridgeMapping {
        physical_network: network.into(),
        bridge: bridge.into(),
        interface: None,
        probe: None,
    }]
}

fn good() -> SharedSettings {
    SharedSettings {
        bridge_mappings: mapping("physnet1", "br-ex"),
        ..spec().settings
    }
}

/// A simulated node with two workloads.
struct Node {
    verifier: Verifier,
    spec: OVNChassisNodeSpec,
    now: Duration,
    /// Applies unless the [`good`] settings are in effect.
    effect: Fault,
    /// Applies under any settings.
    outage: Fault,
    reverts: usize,
}

impl Node {
    fn new() -> Self {
        let mut node = Self {
            verifier: Verifier::default(),
            spec: spec(),
            now: Duration::from_secs(1000),
            effect: NO_FAULT,
            outage: NO_FAULT,
            reverts: 0,
        };
        node.spec.settings = good();
        assert_eq!(node.run(1), Verified);
        node
    }

    /// A node that has begun to try another `encapType`.
    fn trying(effect: Fault) -> Self {
        let mut node = Self::new();
        node.spec.settings.encap_type = EncapType::Vxlan;
        node.effect = effect;
        assert_eq!(node.run(1), Verifying);
        assert!(!node.has_good_settings());
        node
    }

    fn change_remote(&mut self) {
        self.spec.settings.ovn_remote = Some("ssl:192.0.2.2:6642".into());
    }

    fn has_good_settings(&self) -> bool {
        self.verifier.settings() == Some(&good())
    }

    fn observe(&self) -> Observation {
        let settings = self.verifier.settings().unwrap_or(&self.spec.settings);
        let networks = settings.bridge_mappings.iter().map(|mapping| {
            let network = Network {
                bridge: mapping.bridge.clone(),
                has_patch_port: mapping.physical_network == "physnet1",
                has_uplink: mapping.bridge == "br-ex",
                probe: ProbeStatus {
                    network: mapping.physical_network.clone(),
                    target: "192.0.2.1".into(),
                    state: ProbeState::Answered,
                },
            };
            (mapping.physical_network.clone(), network)
        });
        let listed = networks
            .clone()
            .map(|(name, network)| (name, network.bridge));
        let mut observed = Observation {
            signals: Signals {
                is_ovs_running: true,
                is_controller_running: true,
                is_connected: true,
                networks: networks.collect(),
                listed_networks: listed.collect(),
                has_bfd_peers: true,
                has_bfd_session: true,
                rules: Some(454),
                openflow_connections: Some(4),
                workloads: [("vm1".into(), true), ("vm2".into(), true)].into(),
                ..Signals::default()
            },
            progress: Progress::Written,
            is_fresh: true,
            remote: good().ovn_remote,
            ..Observation::default()
        };
        if *settings != good() {
            (self.effect)(&mut observed);
        }
        (self.outage)(&mut observed);
        observed
    }

    fn run(&mut self, seconds: u64) -> RevisionState {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            if !self.verifier.update(&self.spec, self.observe(), self.now) {
                self.now += UPDATE_INTERVAL;
            } else if matches!(self.verifier.phase, Phase::Reverting(..)) {
                self.reverts += 1;
            }
        }
        self.verifier.status().unwrap().state
    }

    fn restart_agent(&mut self, downtime_seconds: u64) {
        let saved = serde_json::to_string(&self.verifier).unwrap();
        self.verifier = serde_json::from_str(&saved).unwrap();
        self.now += Duration::from_secs(downtime_seconds);
    }

    fn message(&self) -> String {
        self.verifier.status().unwrap().message.unwrap()
    }
}

#[test]
fn good_revision_is_final() {
    let mut node = Node::trying(NO_FAULT);
    assert_eq!(node.run(13), Verifying);
    assert_eq!(node.run(2), Verified);

    node.effect = NO_FLOWS;
    node.restart_agent(1);
    assert_eq!(node.run(600), Verified);
    assert_eq!(node.reverts, 0);
}

#[test]
fn reverts_each_symptom() {
    let refused: Fault = |node| node.signals.faults = [("a".into(), "refused".into())].into();
    let other_bridge: Fault = |node| node.signals.integration_bridge = "br-other".into();
    for (effect, expected) in [
        (OVS_DOWN, "Open vSwitch stopped"),
        (NO_BFD, "no BFD session"),
        (NO_FLOWS, "from 454 to 21"),
        (NO_BINDINGS, "binding of 2 workload ports, such as vm1"),
        (NO_OPENFLOW, "lost its OpenFlow connections"),
        (NO_UPLINK, "physnet1 lost its uplink"),
        (NO_ANSWER, "192.0.2.1 does not answer"),
        (NO_PATCH_PORT, "patch port"),
        (INVALID, "no address"),
        (refused, "refused"),
        (other_bridge, "no longer manages"),
    ] {
        let mut node = Node::trying(effect);
        node.run(12);
        assert!(node.has_good_settings(), "{expected}");
        assert_eq!(node.run(4), Failed, "{expected}");
        let message = node.message();
        assert!(message.contains(expected), "{message}");
        assert!(message.ends_with("encapType: geneve -> vxlan"), "{message}");
    }
}

#[test]
fn mistyped_mapping_fails() {
    for (network, bridge, expected) in [
        ("physnet1", "br-ext", "[physnet1]: br-ex -> br-ext"),
        ("physnet", "br-ex", "[physnet1]: br-ex -> unset"),
    ] {
        let mut node = Node::new();
        node.spec.settings.bridge_mappings = mapping(network, bridge);
        assert_eq!(node.run(20), Failed);
        assert!(node.message().contains(expected), "{}", node.message());
    }
}

#[test]
fn networks_may_be_added_and_removed() {
    let mut node = Node::new();
    node.spec.settings.bridge_mappings = mapping("physnet2", "br-two");
    assert_eq!(node.run(16), Verified);
}

#[test]
fn failure_lasts_until_spec_changes() {
    let mut node = Node::trying(NO_FLOWS);
    node.run(20);
    node.restart_agent(1);
    assert_eq!(node.run(3600), Failed);
    assert_eq!(node.reverts, 1);

    let bad = std::mem::replace(&mut node.spec.settings, good());
    assert_eq!(node.run(1), Verified);
    node.spec.settings = bad;
    assert_eq!(node.run(1), Verifying);
}

#[test]
fn override_is_never_reverted() {
    for seconds in [1, 7, 60] {
        let mut node = Node::trying(NO_FLOWS);
        node.run(seconds);
        node.spec.skip_verification = true;
        assert_eq!(node.run(1), Verified);
        node.spec.skip_verification = false;
        assert_eq!(node.run(60), Verified);
        assert!(!node.has_good_settings());
    }
}

#[test]
fn late_collapse_after_reconnect_fails() {
    let mut node = Node::trying(DISCONNECTED);
    node.run(10);
    node.effect = NO_FAULT;
    node.run(9);
    node.effect = NO_FLOWS;
    assert_eq!(node.run(10), Failed);
}

#[test]
fn flapping_connection_fails() {
    let mut node = Node::new();
    node.change_remote();
    for _ in 0..16 {
        node.effect = DISCONNECTED;
        node.run(1);
        node.effect = NO_FAULT;
        node.run(5);
    }
    assert_eq!(node.run(1), Failed);
}

#[test]
fn election_is_no_failure() {
    let mut node = Node::trying(NO_FAULT);
    node.outage = DISCONNECTED;
    node.run(12);
    node.outage = NO_FAULT;
    assert_eq!(node.run(16), Verified);
    assert_eq!(node.reverts, 0);
}

#[test]
fn database_outage_is_retried() {
    let mut node = Node::trying(NO_FAULT);
    node.outage = DISCONNECTED;
    node.run(25);
    node.outage = NO_FAULT;
    assert_eq!(node.run(5), Inconclusive);
    assert_eq!(node.run(35), Verified);
}

#[test]
fn outage_does_not_hide_wrong_remote() {
    let mut node = Node::new();
    node.outage = DISCONNECTED;
    node.run(2);
    node.effect = DISCONNECTED;
    node.change_remote();
    assert_ne!(node.run(1000), Verified);
    assert!((3..8).contains(&node.reverts), "{}", node.reverts);

    node.outage = NO_FAULT;
    assert_eq!(node.run(700), Failed);
}

#[test]
fn unrelated_fault_is_inconclusive() {
    let mut node = Node::trying(NO_FAULT);
    node.outage = NO_UPLINK;
    assert_eq!(node.run(60), Inconclusive);
    assert!(node.has_good_settings());
    assert_eq!(node.run(30), Verified);
}

#[test]
fn removed_workloads_are_no_failure() {
    let one_left: Fault = |node| {
        NO_PATCH_PORT(node);
        NO_FLOWS(node);
        UNPLUGGED(node);
    };
    let all_left: Fault = |node| {
        NO_BFD(node);
        node.signals.workloads.clear();
    };
    for outage in [one_left, all_left] {
        let mut node = Node::trying(NO_FAULT);
        node.outage = outage;
        assert_eq!(node.run(16), Verified);
    }
}

#[test]
fn removed_workload_explains_tunnels_if_revision_does_not() {
    let mut node = Node::new();
    node.spec
        .settings
        .bridge_mappings
        .extend(mapping("physnet2", "br-2"));
    node.run(1);
    node.outage = |node| {
        NO_BFD(node);
        UNPLUGGED(node);
    };
    assert_eq!(node.run(16), Verified);
    assert_eq!(node.reverts, 0);
}

#[test]
fn removed_workload_does_not_hide_failure() {
    let mut node = Node::trying(NO_BFD);
    node.outage = UNPLUGGED;
    assert_eq!(node.run(20), Failed);
}

#[test]
fn port_may_be_released_before_it_is_unplugged() {
    for (seconds, reverts) in [(9, 0), (12, 1), (600, 1)] {
        let mut node = Node::trying(NO_FAULT);
        node.outage = RELEASED;
        assert_ne!(node.run(seconds), Failed);
        node.outage = UNPLUGGED;
        assert_eq!(node.run(80), Verified);
        assert_eq!(node.reverts, reverts);
    }
}

#[test]
fn removed_workload_does_not_hide_lost_bindings() {
    for outage in [RELEASED, UNPLUGGED] {
        let mut node = Node::trying(NO_BINDINGS);
        node.outage = outage;
        node.run(11);
        node.restart_agent(1);
        assert_eq!(node.run(5), Failed);
    }
}

#[test]
fn new_workload_need_not_be_bound() {
    let mut node = Node::trying(|node| _ = node.signals.workloads.insert("vm3".into(), false));
    assert_eq!(node.run(16), Verified);
}

#[test]
fn waits_for_planned_restart() {
    let mut node = Node::trying(NO_FAULT);
    node.outage = |node| {
        OVS_DOWN(node);
        node.is_stopping = true;
        node.is_restarting = true;
    };
    node.run(20);
    node.outage = |node| {
        NO_FLOWS(node);
        node.is_restarting = true;
    };
    assert_eq!(node.run(40), Verifying);
    node.outage = NO_FAULT;
    assert_eq!(node.run(16), Verified);
}

#[test]
fn controller_crash_does_not_delay_revert() {
    let mut node = Node::trying(|node| {
        NO_FLOWS(node);
        node.is_restarting = true;
    });
    assert_eq!(node.run(12), Failed);
}

#[test]
fn endless_restart_is_inconclusive() {
    let mut node = Node::trying(|node| node.is_restarting = true);
    assert_eq!(node.run(ATTEMPT_TIMEOUT.as_secs()), Inconclusive);
    assert!(node.has_good_settings());
}

#[test]
fn crashed_daemon_may_recover_late() {
    let mut node = Node::trying(OVS_DOWN);
    node.outage = OVS_DOWN;
    assert_eq!(node.run(300), Verifying);
    assert!(node.has_good_settings());
    node.outage = NO_FAULT;
    assert_eq!(node.run(5), Failed);
}

#[test]
fn baseline_waits_for_election() {
    let mut node = Node::new();
    // Nothing updates the verifier of an idle node.
    node.now += Duration::from_secs(60);
    node.outage = DISCONNECTED;
    node.effect = NO_BFD;
    node.spec.settings.encap_type = EncapType::Vxlan;
    node.run(5);
    assert!(node.has_good_settings());
    node.outage = NO_FAULT;
    assert_eq!(node.run(20), Failed);
}

#[test]
fn short_wait_is_not_reported() {
    let mut node = Node::new();
    assert!(!node.verifier.is_starting(node.now));

    node.outage = DISCONNECTED;
    node.spec.settings.encap_type = EncapType::Vxlan;
    node.run(1);
    assert!(node.verifier.is_starting(node.now));

    node.run(1);
    assert!(node.verifier.is_waiting());
    assert!(!node.verifier.is_starting(node.now));
}

#[test]
fn broken_node_accepts_correction() {
    for outage in [
        OVS_DOWN,
        DISCONNECTED,
        NO_UPLINK,
        NO_BFD,
        NO_FLOWS,
        NO_BINDINGS,
    ] {
        let mut node = Node::new();
        node.outage = outage;
        node.run(60);
        node.change_remote();
        node.run(1);
        assert!(!node.has_good_settings());
        assert_eq!(node.run(15), Verified);
    }
}

#[test]
fn idle_node_is_verified_at_once() {
    let mut node = Node::new();
    node.outage = OVS_DOWN;
    node.run(60);
    node.change_remote();
    assert_eq!(node.run(1), Verified);

    node.effect = INVALID;
    node.spec.settings.encap_type = EncapType::Vxlan;
    assert_eq!(node.run(1), Inconclusive);
}

#[test]
fn next_revision_keeps_baseline() {
    let mut node = Node::trying(NO_FLOWS);
    node.change_remote();
    assert_eq!(node.run(15), Failed);
    assert!(node.has_good_settings());
}

#[test]
fn new_agent_finishes_verification() {
    for downtime in [1, 600] {
        let mut node = Node::trying(NO_FLOWS);
        node.restart_agent(downtime);
        assert_eq!(node.run(15), Failed);
    }
}

#[test]
fn agent_downtime_does_not_time_out_verification() {
    let mut node = Node::trying(NO_FAULT);
    node.restart_agent(ATTEMPT_TIMEOUT.as_secs());
    node.outage = DISCONNECTED;
    node.run(2);
    node.outage = NO_FAULT;
    assert_eq!(node.run(16), Verified);
    assert_eq!(node.reverts, 0);
}

#[test]
fn verification_continues_after_reboot() {
    let mut node = Node::trying(NO_FLOWS);
    node.restart_agent(0);
    node.now = Duration::from_secs(20);
    node.verifier.resume_after_reboot(node.now);
    node.outage = OVS_DOWN;
    node.run(30);
    assert_eq!(node.reverts, 0);
    node.outage = NO_FAULT;
    assert_eq!(node.run(15), Failed);
}

#[test]
fn abandoned_attempt_is_not_reverted() {
    let mut node = Node::trying(NO_FLOWS);
    node.restart_agent(ABANDONED_ATTEMPT_TIMEOUT.as_secs());
    assert_eq!(node.run(1), Verified);
}

#[test]
fn revert_restores_inherited_remote() {
    let mut node = Node::new();
    node.spec.settings.ovn_remote = None;
    assert_eq!(node.run(16), Verified);
    node.change_remote();
    node.effect = DISCONNECTED;
    assert_eq!(node.run(20), Failed);
    assert!(node.has_good_settings());
}

#[test]
fn members_need_no_verification_and_survive_a_revert() {
    let servers = |node: &Node| {
        let mut spec = node.spec.clone();
        node.verifier.select(&mut spec);
        spec.southbound_servers().cloned().unwrap()
    };
    let mut node = Node::new();
    node.spec.ovn_remote_members = Some("ssl:192.0.2.7:6642".into());
    assert_eq!(node.run(1), Verified);

    node.change_remote();
    node.spec.ovn_remote_members = Some("ssl:192.0.2.8:6642".into());
    node.effect = DISCONNECTED;
    assert_eq!(node.run(1), Verifying);
    assert_eq!(servers(&node), "ssl:192.0.2.8:6642");
    assert_eq!(node.run(20), Failed);
    assert_eq!(servers(&node), "ssl:192.0.2.7:6642");
}

#[test]
fn reverted_node_still_applies_role() {
    let mut node = Node::trying(NO_FLOWS);
    node.run(20);
    let mut inputs = Case::applied();
    inputs.state.verifier = node.verifier;
    assert_eq!(inputs.state.observe(&inputs).progress, Progress::Written);

    let report = decide(&inputs).report;
    assert_eq!(report.conditions[0].reason.to_string(), "Reverted");
    assert_eq!(report.status.applied_hash.as_deref(), Some("h1"));

    inputs.spec_mut().gateway_flag.set(true);
    assert_eq!(inputs.writes(), ["ovn-cms-options"]);
}

#[test]
fn extreme_values_in_the_file_only_delay_a_retry() {
    let mut node = Node::trying(NO_FAULT);
    node.verifier = Verifier {
        phase: Phase::Inconclusive(String::new()),
        since: Duration::MAX,
        attempts: u32::MAX,
        updated_at: None,
        ..node.verifier
    };
    assert_eq!(node.run(590), Inconclusive);
    assert_eq!(node.run(60), Verified);
}

/// Continues from whatever the files next to `conf.db` hold, as a new agent does.
#[test]
fn fuzz_agent_state_files() {
    use crate::agent::decide::tests::{applied, database};
    use crate::operator::agent::settings::record::Record;

    let mut node = Node::trying(NO_FLOWS);
    node.outage = NO_FLOWS;
    let mut seeds = Vec::new();
    for _ in 0..70 {
        seeds.push(serde_json::to_string(&node.verifier).unwrap());
        node.run(1);
    }
    seeds.dedup();
    let replaced = Record::next(None, &database(&[("custom", "1")]), &spec());
    let record = Record::next(Some(&replaced), &applied(), &spec());
    seeds.push(serde_json::to_string(&record).unwrap());

    test_support::fuzz::fuzz(&seeds, |contents| {
        let record = serde_json::from_slice::<Record>(contents).ok();
        let verifier = serde_json::from_slice::<Verifier>(contents).ok();
        let is_accepted = record.is_some() || verifier.is_some();

        let mut inputs = Case::applied();
        inputs.state.record = record;
        inputs.state.verifier = verifier.unwrap_or_default();
        for seconds in [1000, 1001, 1100, 9000] {
            let now = Duration::from_secs(seconds);
            inputs.state.verifier.is_starting(now);
            inputs
                .state
                .verifier
                .update(&node.spec, node.observe(), now);
            decide(&inputs);
        }
        is_accepted
    });
}
