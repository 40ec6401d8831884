use ovn_chassis_api::Role;
use rstest::rstest;

use super::Stage::{Failed, Overdue, Proven, Relapsed, Unproven, Updating, Waiting};
use super::*;
use crate::rollout::stage::Fitness::{self, Broken, Healthy, Unsettled};

/// A healthy node with this role.
pub fn node(role: Role) -> Applicant {
    Applicant {
        is_healthy: true,
        rollout: pool::Progress {
            has_gateway_role: role == Role::Gateway,
            must_park_first: role == Role::Gateway,
            ..pool::Progress::default()
        },
        ..Applicant::default()
    }
}

pub fn limits() -> Limits {
    Limits {
        max_unavailable: 4,
        trusted: Vec::new(),
        neighbors: Vec::new(),
    }
}

fn with_pods(mut node: Applicant, stage: Stage) -> Applicant {
    node.rollout.pods = stage;
    node
}

fn gateway(id: &str) -> Applicant {
    Applicant {
        id: Some(id.into()),
        ..node(Role::Gateway)
    }
}

pub fn no_ports(_: &SystemId) -> Option<FailoverPlan> {
    Some(FailoverPlan::default())
}

/// One port with these successors. Without any, the port is stranded.
fn port_with(successors: Vec<SystemId>) -> Option<FailoverPlan> {
    let mut ports = FailoverPlan::default();
    if successors.is_empty() {
        let stranded = vec!["port".into()];
        ports
            .stranded
            .insert("without any gateway".into(), stranded);
    } else {
        ports.successors.insert("port".into(), successors);
    }
    Some(ports)
}

/// `a` and `b` are each other's only successor.
fn mutual_successors(id: &SystemId) -> Option<FailoverPlan> {
    let other = if id.as_str() == "a" { "b" } else { "a" };
    port_with(vec![other.into()])
}

#[test]
fn rollout_waits_for_busy_successor() {
    let waiting = with_pods(gateway("b"), Waiting);
    let draining = Applicant {
        is_busy: true,
        ..gateway("a")
    };
    let rolling = with_pods(gateway("a"), Updating);

    for successor in [draining, rolling] {
        let decisions = plan(&[successor, waiting.clone()], &limits(), &mutual_successors);
        assert!(decisions[1].slot.is_none());
    }
}

/// The only successor of `a` is `b`, which is parked.
fn parked_successor(_: &SystemId) -> Option<FailoverPlan> {
    let mut ports = port_with(vec!["b".into()])?;
    ports.last_resort.insert("b".into());
    Some(ports)
}

#[rstest]
#[case::waits(Waiting, |_: &mut [Applicant; 2]| {}, None)]
#[case::gives_up_its_slot(Updating, |_: &mut [Applicant; 2]| {}, None)]
#[case::has_started(Updating, |nodes: &mut [Applicant; 2]| nodes[0].has_started = true, Some(true))]
#[case::successor_failed(Waiting, |nodes: &mut [Applicant; 2]| nodes[1].is_healthy = false, Some(true))]
#[case::in_place(Waiting, |nodes: &mut [Applicant; 2]| nodes[0].restarts_in_place = true, Some(false))]
fn rollout_waits_for_parked_successor(
    #[case] stage: Stage,
    #[case] change: fn(&mut [Applicant; 2]),
    #[case] must_park: Option<bool>,
) {
    let mut nodes = ["a", "b"].map(|id| Applicant {
        id: Some(id.into()),
        ..node(Role::Gateway)
    });
    nodes[0].rollout.pods = stage;
    change(&mut nodes);

    let decision = plan(&nodes, &limits(), &parked_successor).remove(0);
    assert_eq!(decision.slot.map(|_| decision.must_park), must_park);
    assert_eq!(decision.awaited_successors.is_empty(), must_park.is_some());
}

#[rstest]
#[case::parked("a", Waiting, false, false)]
#[case::rolling("a", Waiting, true, false)]
#[case::goes_first("a", Updating, true, true)]
#[case::yields("c", Updating, true, false)]
fn successor_in_another_chassis_counts(
    #[case] id: &str,
    #[case] stage: Stage,
    #[case] has_slot: bool,
    #[case] gets_slot: bool,
) {
    let gateway = Applicant {
        id: Some(id.into()),
        ..with_pods(node(Role::Gateway), stage)
    };
    let neighbor = Neighbor {
        id: "b".into(),
        is_healthy: true,
        has_slot,
    };
    let limits = Limits {
        neighbors: vec![neighbor],
        ..limits()
    };
    let decision = plan(&[gateway], &limits, &parked_successor).remove(0);
    assert_eq!(decision.slot.is_some(), gets_slot);
}

#[test]
fn no_slot_while_ports_move() {
    let waiting = Applicant {
        awaits_move: true,
        ..outdated(Role::Chassis)
    };
    assert_eq!(slots(&[waiting], &limits(), &no_ports), [None]);
}

/// Runs a whole rollout and returns how many nodes hand over in each wave.
fn wave_sizes(mut nodes: Vec<Applicant>) -> Vec<usize> {
    for node in &mut nodes {
        node.rollout.pods = Waiting;
    }

    let mut sizes = Vec::new();
    while nodes.iter().any(|node| node.rollout.pods == Waiting) {
        let decisions = plan(&nodes, &limits(), &no_ports);
        let wave: Vec<_> = (0..nodes.len())
            .filter(|&index| decisions[index].slot.is_some())
            .collect();
        for &index in &wave {
            nodes[index].rollout.pods = Updating;
        }

        let repeated = plan(&nodes, &limits(), &no_ports);
        let slots = repeated.iter().filter(|decision| decision.slot.is_some());
        assert_eq!(slots.count(), wave.len(), "planning again adds no node");

        for &index in &wave {
            nodes[index].rollout.pods = Proven;
        }
        sizes.push(wave.len());
    }
    sizes
}

#[test]
fn rollout_starts_slowly() {
    let chassis = vec![node(Role::Chassis); 16];
    assert_eq!(wave_sizes(chassis), [1, 1, 2, 4, 4, 4]);
    assert_eq!(wave_sizes(vec![node(Role::Gateway); 4]), [1, 1, 1, 1]);
}

/// `earlier` are the nodes that have had their turn. The expected slots are those of a healthy and
/// a broken node that wait.
#[rstest]
#[case::broken_node_goes_first(&[], [false, true])]
#[case::first_result_is_awaited(&[(Updating, Healthy)], [false, false])]
#[case::proof_widens_the_wave(&[(Proven, Healthy), (Proven, Healthy)], [true, true])]
#[case::only_proof_does(&[(Proven, Healthy), (Unproven, Broken)], [false, true])]
#[case::late_failure_stops(&[(Proven, Healthy), (Proven, Healthy), (Failed, Healthy)], [false, false])]
#[case::one_relapse(&[(Relapsed, Broken)], [false, true])]
#[case::two_relapses(&[(Proven, Healthy), (Relapsed, Broken), (Relapsed, Broken)], [false, false])]
#[case::one_timeout(&[(Overdue, Healthy)], [false, true])]
#[case::two_timeouts(&[(Proven, Healthy), (Overdue, Healthy), (Overdue, Healthy)], [false, false])]
#[case::two_stay_broken(&[(Unproven, Broken), (Overdue, Broken)], [true, false])]
#[case::until_proof(&[(Unproven, Broken), (Unproven, Broken), (Proven, Healthy)], [false, true])]
fn assigns_slots_by_results(#[case] earlier: &[(Stage, Fitness)], #[case] expected: [bool; 2]) {
    let waiting = [(Waiting, Healthy), (Waiting, Broken)];
    let nodes = in_stages(waiting.iter().chain(earlier));
    let decisions = plan(&nodes, &limits(), &no_ports);
    assert_eq!(
        [0, 1].map(|index| decisions[index].slot.is_some()),
        expected
    );
}

fn in_stages<'a>(stages: impl IntoIterator<Item = &'a (Stage, Fitness)>) -> Vec<Applicant> {
    let nodes = stages.into_iter().map(|(stage, fitness)| {
        let mut node = with_pods(node(Role::Chassis), *stage);
        node.rollout.fitness = *fitness;
        node
    });
    nodes.collect()
}

#[test]
fn gateways_take_turns_without_parking() {
    let mut gateway = with_pods(node(Role::Gateway), Waiting);
    gateway.rollout.must_park_first = false;
    assert_eq!(wave_sizes(vec![gateway; 4]), [1, 1, 1, 1]);
}

#[test]
fn restarting_node_goes_last() {
    let nodes = in_stages(&[(Waiting, Unsettled), (Waiting, Healthy)]);
    let expected = [None, Some(Change::Pods)];
    assert_eq!(slots(&nodes, &limits(), &no_ports), expected);
}

#[test]
fn silent_gateway_stops_the_rollout() {
    let nodes = [Overdue, Waiting].map(|stage| with_pods(node(Role::Gateway), stage));
    assert_eq!(
        slots(&nodes, &limits(), &no_ports),
        [Some(Change::Pods), None]
    );
}

#[test]
fn forced_pods_pass_a_failed_node() {
    let nodes = in_stages(&[(Failed, Healthy), (Waiting, Healthy)]);
    let limits = Limits {
        trusted: vec![Change::Pods],
        ..limits()
    };
    assert_eq!(slots(&nodes, &limits, &no_ports), [Some(Change::Pods); 2]);
}

fn outdated(role: Role) -> Applicant {
    let mut node = node(role);
    node.rollout.settings = Waiting;
    node
}

fn slots(nodes: &[Applicant], limits: &Limits, lookup: PortLookup<'_>) -> Vec<Option<Change>> {
    let decisions = plan(nodes, limits, lookup);
    decisions.iter().map(|decision| decision.slot).collect()
}

#[rstest]
#[case::with_successor(port_with(vec!["b".into()]), 1)]
#[case::without_successor(port_with(Vec::new()), 0)]
#[case::ports_unknown(None, 0)]
fn settings_start_on_a_gateway(#[case] ports: Option<FailoverPlan>, #[case] first: usize) {
    let mut nodes = [outdated(Role::Chassis), outdated(Role::Gateway)];
    nodes[1].id = Some("a".into());
    let mut expected = [None; 2];
    expected[first] = Some(Change::Settings);
    assert_eq!(slots(&nodes, &limits(), &|_| ports.clone()), expected);
}

#[test]
fn changes_share_max_unavailable() {
    let mut nodes = vec![outdated(Role::Chassis); 3];
    nodes[0].rollout.pods = Updating;
    let both = [Some(Change::Pods), Some(Change::Settings), None];
    assert_eq!(slots(&nodes, &limits(), &no_ports), both);

    let limits = Limits {
        max_unavailable: 1,
        ..limits()
    };
    let only_pods = [Some(Change::Pods), None, None];
    assert_eq!(slots(&nodes, &limits, &no_ports), only_pods);

    nodes[0].rollout.pods = Overdue;
    assert_eq!(slots(&nodes, &limits, &no_ports), both);
}
