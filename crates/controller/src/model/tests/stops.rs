//! Fixed histories in which the kubelet stops a gateway, and its preStop hook waits for the ports.

use ovn_chassis_api::{NodePhase, ParkingCause};
use rstest::rstest;

use super::{Event, Simulation};
use crate::fixtures::time;
use crate::model::connections::enable;
use crate::model::world::{Fault, Request};

const PORTS: usize = 10;

/// Node 0 hosts all ports, and node 1 is their only other gateway.
fn two_gateways() -> Simulation {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; PORTS]);
    enable(&mut simulation.world);
    simulation.wait(5);
    simulation
}

impl Simulation {
    /// Returns the seconds until the node is in `phase`.
    pub fn wait_for_phase(&mut self, node: usize, phase: NodePhase) -> usize {
        let seconds = (0..600).position(|_| {
            self.wait(1);
            self.phase(node) == phase
        });
        seconds.expect("the phase is not reached")
    }
}

#[rstest]
#[case::healthy_successor(None)]
#[case::parked_successor(Some(Event::Ask(1, Request::Park)))]
#[case::cordoned_successor(Some(Event::Ask(1, Request::Cordon)))]
#[case::restarting_successor(Some(Event::Restart(1)))]
#[case::drain(Some(Event::Ask(0, Request::RemoveLabel)))]
fn ports_leave_before_the_stop(#[case] event: Option<Event>) {
    let mut simulation = two_gateways();
    event.inspect(|event| simulation.apply(event));

    assert_eq!(simulation.stop(0, 120).message, None);
    assert_eq!(simulation.count_ports(1), PORTS);
    assert_eq!(
        simulation.connections.oldest_missing(&simulation.world),
        None
    );
    simulation.run(&[]).unwrap();
}

#[test]
fn gateway_without_ports_stops_at_once() {
    assert_eq!(two_gateways().stop(1, 1).message, None);
}

#[rstest]
#[case::no_successor(Event::Fail(1, Fault::Uplink, 600), 2, "without a healthy gateway")]
#[case::both_stop(Event::Stop(1), 1, "n01: it is being stopped")]
#[case::blocked(Event::Fail(9, Fault::Paused, 600), 2, "ovn-match-northd-version")]
#[case::not_claimed(Event::Fail(1, Fault::NoClaims, 600), 40, "did not claim")]
fn hook_does_not_wait_in_vain(#[case] event: Event, #[case] seconds: i64, #[case] cause: &str) {
    let mut simulation = two_gateways();
    simulation.apply(&event);

    let message = simulation.stop(0, seconds).message.unwrap();
    assert!(message.contains(cause), "{message}");
    simulation.run(&[]).unwrap();
}

#[rstest]
fn drain_that_cannot_finish_does_not_delay_the_stop(
    #[values(Fault::Uplink, Fault::NoClaims)] fault: Fault,
) {
    let mut simulation = two_gateways();
    simulation.apply(&Event::Ask(0, Request::RemoveLabel));
    simulation.wait(1);
    simulation.apply(&Event::Fail(1, fault, 600));

    assert!(simulation.stop(0, 40).message.unwrap().contains("n01"));
}

#[test]
fn gateway_in_its_hold_down_is_a_successor() {
    let mut simulation = two_gateways();
    for _ in 0..5 {
        simulation.apply(&Event::Fail(1, Fault::Uplink, 4));
        simulation.wait(15);
    }

    assert_eq!(simulation.stop(0, 60).message, None);
    assert_eq!(simulation.count_ports(1), PORTS);
    let cause = simulation.world.machines[1].chassis_node.parking_cause();
    assert_eq!(cause, Some(ParkingCause::HoldDown));
}

/// As in the rolling update of a DaemonSet, the second gateway stops during the restart, hold-down
/// or return of the first.
#[test]
fn gateways_stop_one_after_the_other() {
    for delay in (3..45).step_by(3) {
        let mut simulation = two_gateways();
        simulation.stop(0, 60);
        simulation.wait(delay);

        assert_eq!(simulation.stop(1, 90).message, None, "after {delay} s");
        assert_eq!(simulation.count_ports(0), PORTS, "after {delay} s");
        let missing = simulation.connections.oldest_missing(&simulation.world);
        assert_eq!(missing, None, "after {delay} s");
    }
}

#[test]
fn node_that_keeps_stopping_stays_parked_for_longer() {
    let mut simulation = two_gateways();
    let [first, second, third] = [(); 3].map(|()| {
        simulation.stop(0, 60);
        let seconds = simulation.wait_for_phase(0, NodePhase::Returning);
        simulation.wait_for_phase(0, NodePhase::Active);
        seconds
    });
    assert_eq!([second - first, third - second], [15, 30]);
}

/// Node 0 hosts this many ports. Node 1 takes two seconds to report that it is idle.
fn slow_gateways(ports: usize) -> Simulation {
    let mut simulation = Simulation::with_ports(&vec![&[0, 1][..]; ports]);
    simulation.apply(&Event::Lag(1, 2));
    simulation.wait(5);
    simulation
}

#[rstest]
#[case::many_batches(None)]
#[case::restart_of_another_node(Some(Event::Fail(9, Fault::Crashed, 600)))]
fn ports_leave_within_the_time_of_the_hook(#[case] event: Option<Event>) {
    let mut simulation = slow_gateways(90);
    event.inspect(|event| simulation.apply(event));
    simulation.world.machines[0].move_timeout = 20;

    assert_eq!(simulation.stop(0, 20).message, None);
    assert_eq!(simulation.count_ports(1), 90);
}

#[test]
fn new_leader_ends_the_move_within_the_time_of_the_hook() {
    for delay in (2..30).step_by(2) {
        let mut simulation = slow_gateways(160);
        simulation.apply(&Event::Lag(1, 6));
        simulation.world.machines[0].move_timeout = 40;
        simulation.apply(&Event::Stop(0));
        simulation.wait(delay);
        simulation.apply(&Event::NewLeader);

        simulation.wait(40 - delay);
        assert_eq!(simulation.count_ports(1), 160, "after {delay} s");
    }
}

#[test]
fn ports_leave_in_time_although_each_batch_keeps_a_gateway_busy() {
    let mut simulation = slow_gateways(90);
    let deadline = simulation.world.second + 100;
    simulation.world.machines[0].move_timeout = 100;
    simulation.apply(&Event::Stop(0));

    let mut moved = 0;
    while moved < 90 {
        simulation.wait_for_ports(1, moved + 1);
        moved = simulation.count_ports(1);
        simulation.apply(&Event::Fail(0, Fault::Hung, 25));
    }
    // The last batch takes as long as the others.
    assert!(simulation.world.second + 25 < deadline);
}

#[test]
fn wait_for_a_restart_does_not_count_as_a_slow_batch() {
    let mut simulation = slow_gateways(90);
    simulation.apply(&Event::Stop(0));
    simulation.wait_for_ports(1, 1);
    simulation.apply(&Event::Fail(9, Fault::Crashed, 70));

    let sizes = simulation.wait_for_ports(1, 90);
    assert_eq!(sizes.iter().max(), Some(&10));
}

#[rstest]
fn hook_waits_for_the_move_of_another_while_a_gateway_is_busy(#[values(1, 2)] busy: usize) {
    let mut simulation = Simulation::with_ports(&[vec![&[0, 1][..]; 40], vec![&[1, 2]]].concat());
    simulation.apply(&Event::Lag(1, 10));
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(2);
    simulation.apply(&Event::Stop(2));
    simulation.wait_for_ports(1, 1);
    simulation.apply(&Event::Fail(busy, Fault::Hung, 20));

    simulation.stop(2, 120);
    assert_eq!(simulation.count_ports(0), 0);
}

#[test]
fn node_without_ports_waits_for_the_move_of_another() {
    let mut simulation = slow_gateways(40);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    assert!(simulation.count_ports(0) > 0);

    simulation.stop(4, 60);
    assert_eq!(simulation.count_ports(1), 40);
    assert_eq!(simulation.phase(4), NodePhase::Active);
}

#[test]
fn move_pauses_before_a_hook_gives_up() {
    let mut simulation = slow_gateways(90);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    simulation.world.machines[4].move_timeout = 20;
    simulation.apply(&Event::Stop(4));
    simulation.wait(2);

    let moved = simulation.count_ports(1);
    simulation.wait(20);
    assert_eq!(simulation.count_ports(1), moved);
    simulation.wait_for_phase(0, NodePhase::Parked);
    assert!(moved < simulation.count_ports(1));
}

#[test]
fn long_move_pauses_for_each_hook_that_gives_up() {
    let mut simulation = slow_gateways(160);
    simulation.apply(&Event::Lag(1, 10));
    simulation.apply(&Event::Ask(0, Request::Park));
    for node in 4..10 {
        let ports = simulation.count_ports(1);
        simulation.wait_for_ports(1, ports + 1);
        simulation.world.machines[node].move_timeout = 25;
        simulation.apply(&Event::Stop(node));
        simulation.wait(2);

        let moved = simulation.count_ports(1);
        simulation.wait(25);
        assert_eq!(simulation.count_ports(1), moved, "node {node}");
    }
}

#[rstest]
#[case::own_move(0, Some("the pod's grace period is about to end"))]
#[case::move_of_another(4, None)]
fn hook_ends_within_the_grace_period(#[case] node: usize, #[case] message: Option<&str>) {
    let mut simulation = slow_gateways(90);
    simulation.apply(&Event::Fail(1, Fault::NoClaims, 600));
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    let deadline = time(simulation.world.second + 5);
    simulation.world.machines[node].pods[0].stop_by = Some(deadline);

    assert_eq!(simulation.stop(node, 5).message.as_deref(), message);
}
