//! Fixed histories, for behaviour that the invariants do not demand or random ones rarely reach.

use std::sync::Arc;

use ovn_chassis_api::{NodePhase, ParkingCause};
use rstest::rstest;

use super::{Event, Simulation};
use crate::model::database::GATEWAYS;
use crate::model::world::{FAR_NODE, Fault, NODES, Request};

/// Outlasts each of these histories.
const FOREVER: i64 = 3600;
/// How long a batch waits for idle daemons.
const IDLE_WAIT_SECONDS: i64 = 120;
/// Consecutive requests for node 0, and the node that gets its ports.
const MOVES: [(Request, usize); 3] = [
    (Request::Park, 1),
    (Request::Release, 0),
    (Request::RemoveLabel, 1),
];

impl Simulation {
    /// The host of the first port, whose gateways are the nodes 0 and 1.
    fn host(&self) -> Option<usize> {
        self.world.databases.ports[0].host
    }

    fn failed_tunnels(&self) -> Vec<String> {
        let tunnels = self.world.chassis.status_or_default().failed_tunnels.iter();
        tunnels.map(|tunnel| tunnel.describe()).collect()
    }

    pub fn with_slow_successor() -> Self {
        Self::with_successor_lag(45)
    }

    /// Node 0 has 100 ports, and their successor needs this long to become idle for each batch.
    pub fn with_successor_lag(seconds: i64) -> Self {
        let mut simulation = Self::with_ports(&[&[0, 1][..]; 100]);
        simulation.apply(&Event::Lag(1, seconds));
        simulation
    }

    /// Returns the sizes of the batches that arrive until `node` has at least `ports`.
    pub fn wait_for_ports(&mut self, node: usize, ports: usize) -> Vec<usize> {
        let mut sizes = Vec::new();
        while self.count_ports(node) < ports {
            assert!(self.world.second < FOREVER, "stuck after {sizes:?}");
            let before = self.count_ports(node);
            self.wait(1);
            sizes.push(self.count_ports(node) - before);
        }
        sizes.retain(|size| *size > 0);
        sizes
    }

    /// Runs until OVN prefers `node` for `port`, which it has yet to claim.
    pub fn wait_for_batch(&mut self, port: usize, node: usize) {
        while self.world.choice(port) != Some(node) {
            assert!(self.world.second < FOREVER);
            self.wait(1);
        }
    }

    /// A cloud with the default `spec.drain`, in which a cordon moves no ports.
    fn ignoring_cordons() -> Self {
        let mut simulation = Self::default();
        Arc::make_mut(&mut simulation.world.chassis).spec.drain =
            serde_json::from_value(serde_json::json!({"onCordon": "Ignore"})).unwrap();
        simulation
    }
}

#[test]
fn unclaimed_port_comes_back() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(10);
    assert_eq!(simulation.host(), None);

    simulation.wait(20);
    assert_eq!(simulation.host(), Some(0));
}

/// Node 0 shares only port 1 with node 1, and that port leaves first.
#[test]
fn gateway_that_has_failed_a_peer_gets_no_port() {
    let mut simulation = Simulation::with_ports(&[&[1, 2], &[0, 3, 1], &[0, 2]]);
    simulation.apply(&Event::Fail(2, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(1, Request::Park));
    simulation.wait(60);

    simulation.apply(&Event::Ask(0, Request::Park));
    for _ in 0..60 {
        simulation.wait(1);
        assert_eq!(simulation.world.choice(2), Some(0));
    }
    assert_eq!(simulation.world.databases.ports[1].host, Some(3));
}

#[test]
fn drain_waits_for_the_only_successor() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(0, Request::RemoveLabel));
    simulation.wait(120);

    assert_eq!(simulation.host(), None);
    assert_eq!(simulation.world.databases.ports[1].host, Some(0));

    simulation.world.machines[1].faults.clear();
    simulation.wait(60);
    assert_eq!(simulation.host(), Some(1));
    assert_eq!(simulation.phase(0), NodePhase::Evacuated);
}

/// The gateways of port 6 are the nodes 2, 3 and 0.
#[rstest]
#[case::park(Request::Park, NodePhase::Parked)]
#[case::drain(Request::RemoveLabel, NodePhase::Evacuated)]
fn unclaimed_port_goes_to_the_next_gateway(#[case] request: Request, #[case] phase: NodePhase) {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(3, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(2, request));
    simulation.wait(10);
    assert_eq!(simulation.world.databases.ports[6].host, None);

    simulation.wait(60);
    assert_eq!(simulation.world.databases.ports[6].host, Some(0));
    assert_eq!(simulation.phase(2), phase);
}

/// Port 6 would move again when the cordoned node reboots.
#[test]
fn drain_avoids_a_cordoned_successor() {
    let mut simulation = Simulation::ignoring_cordons();
    simulation.apply(&Event::Ask(3, Request::Cordon));
    simulation.apply(&Event::Ask(2, Request::RemoveLabel));
    simulation.wait(30);
    assert_eq!(simulation.world.databases.ports[6].host, Some(0));
}

#[test]
fn only_the_annotation_parks_if_cordons_are_ignored() {
    let mut simulation = Simulation::ignoring_cordons();
    simulation.apply(&Event::Ask(0, Request::Cordon));
    simulation.wait(30);
    assert_eq!(simulation.host(), Some(0));

    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(30);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn parked_gateway_can_be_drained() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(30);
    assert_eq!(simulation.phase(0), NodePhase::Parked);

    simulation.apply(&Event::Ask(0, Request::RemoveLabel));
    simulation.wait(30);
    assert_eq!(simulation.phase(0), NodePhase::Evacuated);
    assert_eq!(simulation.host(), Some(1));
}

/// Node 0 is the first gateway of four ports, and fails after one of them is back.
#[test]
fn return_stops_if_the_node_fails() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(30);

    simulation.apply(&Event::Ask(0, Request::Release));
    for _ in 0..60 {
        if simulation.count_ports(0) == 0 {
            simulation.wait(1);
        }
    }
    assert_eq!(simulation.phase(0), NodePhase::Returning);

    simulation.apply(&Event::Fail(0, Fault::Uplink, FOREVER));
    simulation.wait(5);
    assert_eq!(simulation.phase(0), NodePhase::Parked);
    assert_eq!(simulation.count_ports(0), 0);
    for port in &simulation.world.databases.ports {
        assert_ne!(port.choose(|_| true), Some(0), "{}", port.name);
    }
}

#[test]
fn broken_interface_moves_no_port() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(0, Fault::Interface, FOREVER));
    simulation.wait(200);
    assert_eq!(simulation.host(), Some(0));
}

#[test]
fn broken_interfaces_do_not_prevent_a_failover() {
    let mut simulation = Simulation::default();
    for gateway in 0..GATEWAYS {
        simulation.apply(&Event::Fail(gateway, Fault::Interface, FOREVER));
    }
    simulation.wait(95);

    simulation.apply(&Event::Fail(0, Fault::Uplink, FOREVER));
    simulation.wait(3);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn continuous_restarts_delay_a_move_once() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Ask(0, Request::Park));
    for node in GATEWAYS..NODES {
        simulation.apply(&Event::Restart(node));
        simulation.wait(5);
    }

    assert_eq!(simulation.phase(0), NodePhase::Parked);
}

#[test]
fn every_batch_waits_for_a_slow_gateway() {
    let mut simulation = Simulation::with_slow_successor();
    for (request, target) in MOVES {
        simulation.apply(&Event::Ask(0, request));
        while simulation.count_ports(target) < 100 {
            let (second, ports) = (simulation.world.second, simulation.count_ports(target));
            simulation.wait_for_ports(target, ports + 1);
            let interval = simulation.world.second - second;
            assert!(interval >= 45, "{request:?}: {interval} s at {ports} ports");
        }
        simulation.wait(IDLE_WAIT_SECONDS);
    }
}

#[test]
fn each_move_waits_once_for_a_gateway_that_is_never_idle() {
    let mut simulation = Simulation::with_successor_lag(FOREVER);
    for (request, target) in MOVES {
        simulation.apply(&Event::Ask(0, request));
        simulation.wait(IDLE_WAIT_SECONDS);
        assert_eq!(simulation.count_ports(target), 0, "{request:?}");
        simulation.wait(20);
        assert_eq!(simulation.count_ports(target), 100, "{request:?}");
    }
}

/// Node 0 is also the backup gateway of 50 ports, which do not count.
#[test]
fn new_leader_divides_the_remaining_ports_anew() {
    let ports = [vec![&[0, 1][..]; 181], vec![&[2, 0][..]; 50]].concat();
    let mut simulation = Simulation::with_ports(&ports);
    for (request, target) in [(Request::Park, 1), (Request::Release, 0)] {
        simulation.apply(&Event::Ask(0, request));
        let sizes = simulation.wait_for_ports(target, 133);
        assert_eq!(sizes, [&[1][..], &[12; 11]].concat());

        simulation.apply(&Event::NewLeader);
        assert_eq!(simulation.wait_for_ports(target, 181), [1, 10, 10, 9, 9, 9]);
    }
}

#[test]
fn blocked_move_still_waits_for_idle_daemons_afterwards() {
    let mut simulation = Simulation::with_slow_successor();
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(50);
    simulation.apply(&Event::Fail(GATEWAYS, Fault::Paused, 240));
    simulation.wait(250);
    assert_eq!(simulation.count_ports(1), 1);

    simulation.wait(10 * 50);
    assert_eq!(simulation.count_ports(1), 100);
}

#[test]
fn end_of_the_waits_takes_no_ports_from_a_hung_gateway() {
    let mut simulation = Simulation::with_successor_lag(FOREVER);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(IDLE_WAIT_SECONDS - 5);
    let ports = simulation.count_ports(0);
    assert_ne!(ports, 0);

    simulation.apply(&Event::Fail(0, Fault::Hung, FOREVER));
    simulation.wait(240);
    assert_eq!(simulation.count_ports(0), ports);
}

#[test]
fn late_claim_of_a_busy_gateway_is_not_a_failure() {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]);
    for (request, target) in [(Request::Park, 1), (Request::Release, 0)] {
        simulation.apply(&Event::Ask(0, request));
        simulation.wait_for_batch(0, target);
        simulation.apply(&Event::Fail(target, Fault::Hung, 60));
        for _ in 0..70 {
            simulation.wait(1);
            assert_eq!(simulation.world.choice(0), Some(target), "{request:?}");
        }
        assert_eq!(simulation.host(), Some(target));
    }
}

#[rstest]
#[case::alone(&[0])]
#[case::with_its_peer(&[0, 1])]
fn busy_switch_keeps_its_ports(#[case] nodes: &[usize]) {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]);
    simulation.wait(1);
    for node in nodes {
        simulation.apply(&Event::Fail(*node, Fault::BusySwitch, 160));
    }
    for _ in 0..200 {
        simulation.wait(1);
        assert_eq!(
            [0, 1].map(|node| simulation.phase(node)),
            [NodePhase::Active; 2]
        );
    }
    assert_eq!(simulation.host(), Some(0));
}

#[test]
fn busy_switch_gets_no_ports() {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]);
    simulation.apply(&Event::Fail(1, Fault::BusySwitch, FOREVER));
    simulation.wait(100);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(10);
    assert_eq!(simulation.host(), Some(2));
}

/// OVN moves no port of node 1, so only the BFD sessions of its peer show that it is dead.
#[rstest]
#[case::active(0, 2)]
#[case::backup(1, 92)]
fn dead_switch_fails_over(#[case] node: usize, #[case] seconds: i64) {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]);
    simulation.apply(&Event::Fail(node, Fault::DeadSwitch, FOREVER));
    simulation.wait(seconds);
    let gateway = &simulation.world.machines[node].chassis_node;
    assert_eq!(gateway.parking_cause(), Some(ParkingCause::Failure));
}

/// Node 1 is too busy to release the port, and node 0 too busy to claim it.
#[test]
fn busy_switch_does_not_end_its_return() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(30);
    simulation.apply(&Event::Ask(0, Request::Release));
    simulation.wait_for_batch(0, 0);
    for (node, fault) in [(0, Fault::BusySwitch), (0, Fault::Hung), (1, Fault::Hung)] {
        simulation.apply(&Event::Fail(node, fault, 30));
    }

    for _ in 0..40 {
        simulation.wait(1);
        assert_eq!(simulation.world.choice(0), Some(0));
    }
    assert_eq!(simulation.host(), Some(0));
}

/// The second batch has one port for node 1, which is busy, and one for node 2, which is broken.
#[test]
fn each_successor_of_a_batch_has_its_own_timeout() {
    let mut simulation = Simulation::with_ports(&[&[0, 1], &[0, 1], &[0, 2]]);
    simulation.apply(&Event::Fail(2, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait_for_batch(1, 1);
    simulation.apply(&Event::Fail(1, Fault::Hung, 60));

    simulation.wait(25);
    assert_eq!(simulation.world.databases.ports[2].host, Some(0));
    assert_eq!(simulation.world.choice(1), Some(1));
}

#[rstest]
#[case::stays_busy(Fault::Hung, 95)]
#[case::has_exited(Fault::Crashed, 25)]
fn gateway_that_cannot_claim_is_passed_over(#[case] fault: Fault, #[case] seconds: i64) {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait_for_batch(0, 1);
    simulation.apply(&Event::Fail(1, fault, FOREVER));
    simulation.wait(seconds);
    assert_eq!(simulation.host(), Some(2));
}

#[test]
fn gateway_announces_the_ports_that_move_to_it() {
    let mut simulation = Simulation::with_ports(&[&[0, 1], &[1, 0]]);
    let list = |simulation: &Simulation, node: usize| {
        let placement = &simulation.world.machines[node]
            .chassis_node
            .lifecycle()
            .placement;
        Vec::from_iter(
            placement
                .announcements
                .iter()
                .map(|a| (a.mac.clone(), a.vlan)),
        )
    };
    for (request, target) in [(Request::Park, 1), (Request::Release, 0)] {
        simulation.apply(&Event::Ask(0, request));
        simulation.wait_for_batch(0, target);
        assert_eq!(list(&simulation, target), []);

        simulation.wait(1);
        let expected = ("0a:00:00:00:00:00".to_owned(), Some(7));
        assert_eq!(list(&simulation, target), [expected]);
        assert_eq!(list(&simulation, 1 - target), []);
        simulation.wait(5);
        assert_eq!(list(&simulation, target), []);
    }
}

#[rstest]
fn move_ends_once_the_old_gateway_has_recomputed_its_flows(
    #[values(false, true)] changes_leader: bool,
) {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2][..]; 10]);
    simulation.apply(&Event::Lag(0, 3));
    simulation.apply(&Event::Lag(1, 3));
    for (request, phase, old) in [
        (Request::Park, NodePhase::Parked, 0),
        (Request::Release, NodePhase::Active, 1),
    ] {
        simulation.apply(&Event::Ask(0, request));
        if changes_leader {
            simulation.wait_for_batch(9, 1 - old);
            simulation.apply(&Event::NewLeader);
        }
        while simulation.phase(0) != phase {
            assert!(simulation.world.second < FOREVER);
            simulation.wait(1);
        }
        let node = &simulation.world.machines[old].chassis_node;
        let recomputed = node.lifecycle().recompute_generation;
        assert_eq!(
            recomputed,
            Some(node.observed_sync_generation()),
            "{request:?}"
        );
        assert_eq!(recomputed, node.lifecycle().sync_generation, "{request:?}");
    }
    let bystander = simulation.world.machines[2].chassis_node.lifecycle();
    assert_eq!(bystander.recompute_generation.is_some(), changes_leader);
}

/// Each restart begins before the successor has answered its sync request.
#[test]
fn restarts_with_breaks_leave_time_for_batches() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Lag(1, 3));
    simulation.apply(&Event::Ask(0, Request::Park));
    for _ in 0..20 {
        simulation.apply(&Event::Restart(GATEWAYS));
        simulation.wait(7);
    }
    assert_eq!(simulation.phase(0), NodePhase::Parked);
}

#[test]
fn unused_network_neither_parks_nor_disqualifies() {
    let mut simulation = Simulation::default();
    for gateway in [0, 1] {
        simulation.apply(&Event::Fail(gateway, Fault::UnusedUplink, FOREVER));
        simulation.wait(30);
        assert_eq!(simulation.host(), Some(0));
    }
    for (request, host) in [(Request::Park, 1), (Request::Release, 0)] {
        simulation.apply(&Event::Ask(0, request));
        simulation.wait(30);
        assert_eq!(simulation.host(), Some(host));
    }
}

#[test]
fn flood_moves_the_ports_once_per_hold_down_at_most() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Flood(FOREVER));
    let mut failovers = 0;
    for _ in 0..180 {
        let host = simulation.host();
        simulation.wait(1);
        failovers += i32::from(simulation.host() != host);
    }
    assert!((1..=180 / 15).contains(&failovers), "{failovers}");
}

#[rstest]
#[case::probe(Fault::Switch, 0)]
#[case::carrier(Fault::Uplink, 1)]
#[case::flows(Fault::NoFlows, 1)]
fn only_a_failed_probe_waits_for_the_hold_down(#[case] fault: Fault, #[case] host: usize) {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::Switch, 10));
    simulation.wait(17);
    simulation.apply(&Event::Fail(0, fault, FOREVER));
    simulation.wait(10);
    assert_eq!(simulation.host(), Some(host));

    simulation.wait(10);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn failed_probe_waits_only_for_the_first_hold_down() {
    let mut simulation = Simulation::default();
    // The hold-down time grows to four minutes.
    for _ in 0..5 {
        simulation.apply(&Event::Fail(1, Fault::Uplink, 5));
        simulation.wait(15);
    }
    for other in 2..GATEWAYS {
        simulation.apply(&Event::Fail(other, Fault::Uplink, FOREVER));
    }

    simulation.apply(&Event::Fail(0, Fault::Switch, FOREVER));
    simulation.wait(15);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn new_probe_address_on_other_gateways_is_no_recovery() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(0, Fault::Switch, FOREVER));
    simulation.wait(10);
    assert_eq!(simulation.host(), Some(1));

    for machine in &mut simulation.world.machines[1..GATEWAYS] {
        machine.probe_address = "203.0.113.2".to_owned();
        machine.touch(simulation.world.second);
    }
    simulation.wait(60);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn missed_claim_does_not_prevent_a_failover_by_probe() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(60);
    assert_eq!(simulation.host(), Some(0));

    // No report shows this recovery.
    simulation.world.machines[1].faults.clear();
    simulation.apply(&Event::Fail(0, Fault::Switch, FOREVER));
    simulation.wait(10);
    assert_eq!(simulation.host(), Some(1));
}

#[test]
fn probe_failure_remains_while_the_other_gateways_are_unreachable() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(0, Fault::Switch, FOREVER));
    simulation.wait(10);
    for gateway in 1..GATEWAYS {
        simulation.apply(&Event::Fail(gateway, Fault::Unreachable, FOREVER));
    }
    simulation.wait(90);

    let gateway = &simulation.world.machines[0].chassis_node;
    assert_eq!(gateway.parking_cause(), Some(ParkingCause::Failure));
}

/// All gateways of port 2 have failed, and node 0 begins to restart.
#[test]
fn failed_gateways_do_not_pass_a_port_back_and_forth() {
    let history = [
        (0, Event::Ask(1, Request::Park)),
        (0, Event::Fail(0, Fault::Tunnels, 200)),
        (0, Event::Fail(0, Fault::NoClaims, 70)),
        (5, Event::Fail(1, Fault::Hung, 70)),
        (1, Event::Fail(2, Fault::Uplink, 70)),
    ];
    Simulation::default().run(&history).unwrap();
}

#[test]
fn late_claim_is_forgotten_after_the_recovery() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Fail(0, Fault::Uplink, 40));
    simulation.wait(30);

    // No report shows this recovery.
    simulation.world.machines[1].faults.clear();
    simulation.wait(120);
    let drain = simulation.world.machines[0].chassis_node.lifecycle();
    assert_eq!(drain.phase, Some(NodePhase::Active));
    assert_eq!(drain.placement.failed_successors, []);
}

/// The first gateways of port 2 are the nodes 0, 1 and 2.
#[test]
fn unreachable_gateway_keeps_the_port_that_bfd_moved_to_it() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(1, Fault::Unreachable, FOREVER));
    simulation.wait(45);
    simulation.apply(&Event::Fail(0, Fault::Power, FOREVER));
    simulation.wait(65);
    assert_eq!(simulation.world.databases.ports[2].host, Some(1));
}

/// The gateways of port 6 are the nodes 2, 3 and 0.
#[test]
fn new_leader_redirects_the_unclaimed_port_of_a_drain() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(3, Fault::NoClaims, FOREVER));
    simulation.apply(&Event::Ask(2, Request::RemoveLabel));
    simulation.wait(10);
    simulation.apply(&Event::NewLeader);
    simulation.wait(90);
    assert_eq!(simulation.world.databases.ports[6].host, Some(0));
}

/// Node 0 comes back without its uplink, and its agent becomes unreachable before it can report
/// that.
#[test]
fn return_does_not_pass_a_port_to_an_unreachable_gateway() {
    let history = [
        (0, Event::Fail(3, Fault::Power, 25)),
        (0, Event::Fail(0, Fault::Power, 9)),
        (0, Event::Fail(1, Fault::Switch, 25)),
        (3, Event::Fail(0, Fault::Uplink, 200)),
        (1, Event::Fail(0, Fault::Unreachable, 70)),
        (1, Event::Fail(5, Fault::Unreachable, 200)),
    ];
    Simulation::default().run(&history).unwrap();
}

/// Node 1 accepts only node 3 for port 5, because node 0 is not known to reach the target of its
/// failed probe. Node 3 has lost its tunnels, and prefers node 0.
#[test]
fn port_is_not_sent_twice_to_a_gateway_that_passes_it_on() {
    let history = [
        (0, Event::Fail(0, Fault::NoFlows, 9)),
        (0, Event::Fail(0, Fault::Unreachable, 9)),
        (0, Event::Fail(1, Fault::Switch, 9)),
        (0, Event::Fail(3, Fault::Tunnels, 9)),
    ];
    Simulation::default().run(&history).unwrap();
}

/// The gateways of port 2 are the nodes 0, 1 and 2. Node 2 cannot show its recovery, because the
/// router is down, and node 0 is the last gateway in its `reachableFrom`.
#[test]
fn probe_failure_ends_when_the_last_answered_gateway_loses_its_uplink() {
    let history = [
        (0, Event::Fail(2, Fault::Switch, 25)),
        (5, Event::Fail(0, Fault::Uplink, 200)),
        (0, Event::Ask(1, Request::RemoveLabel)),
        (0, Event::RouterDown(200)),
    ];
    Simulation::default().run(&history).unwrap();
}

#[test]
fn lost_route_is_reported_beside_a_dead_node() {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(GATEWAYS, Fault::Power, FOREVER));
    simulation.apply(&Event::Fail(0, Fault::Route, 200));
    simulation.wait(100);
    let expected = ["the tunnel between n00 and n28 is down"];
    assert_eq!(simulation.failed_tunnels(), expected);

    simulation.apply(&Event::NewLeader);
    simulation.apply(&Event::Restart(FAR_NODE));
    simulation.wait(20);
    assert_eq!(simulation.failed_tunnels(), expected);
    assert_eq!(simulation.host(), Some(0));

    simulation.wait(100);
    assert!(simulation.failed_tunnels().is_empty());
}

#[rstest]
fn reboot_is_no_failed_tunnel(
    #[values(0, FAR_NODE)] node: usize,
    #[values(30, 60, 300)] seconds: i64,
) {
    let mut simulation = Simulation::default();
    simulation.apply(&Event::Fail(node, Fault::Power, seconds));
    for _ in 0..seconds + 100 {
        simulation.wait(1);
        assert!(simulation.failed_tunnels().is_empty());
    }
}

#[test]
fn invalid_foreign_address_does_not_prevent_a_park() {
    let mut simulation = Simulation::default();
    for gateway in 0..GATEWAYS {
        simulation.apply(&Event::Fail(gateway, Fault::ForeignTunnel, FOREVER));
    }
    simulation.wait(100);
    assert_eq!(simulation.failed_tunnels().len(), GATEWAYS);

    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(10);
    assert_eq!(simulation.host(), Some(1));
}
