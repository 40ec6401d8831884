//! Fixed histories in which a rollout meets moves and faults.

use ovn_chassis_api::NodePhase;
use ovn_chassis_controller::model::connections;
use ovn_chassis_controller::model::world::{Fault, Request};
use rstest::rstest;

use super::{Event, ROLLOUT, Simulation};

/// Outlasts each of these histories.
const FOREVER: i64 = 3600;

fn is_updated(simulation: &Simulation, node: usize) -> bool {
    let machine = &simulation.world.machines[node];
    simulation.extension.is_updated(machine)
}

/// Runs a rollout until the second gateway is moving its ports to the first, and returns both.
fn roll_until_second_move() -> (Simulation, usize, usize) {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..], &[1, 0]].repeat(40));
    simulation.wait(1);
    simulation.apply(&ROLLOUT);
    loop {
        assert!(simulation.world.second < FOREVER);
        simulation.wait(1);
        for (first, second) in [(0, 1), (1, 0)] {
            if is_updated(&simulation, first)
                && simulation.phase(second) == NodePhase::MovingTraffic
            {
                return (simulation, first, second);
            }
        }
    }
}

#[rstest]
#[case::ovn_controller(Fault::Hung, 22)]
#[case::switch(Fault::BusySwitch, 60)]
fn busy_successor_does_not_reverse_the_move_of_a_rollout(
    #[case] fault: Fault,
    #[case] seconds: i64,
) {
    let (mut simulation, first, second) = roll_until_second_move();
    simulation.apply(&Event::Fail(first, fault, seconds));
    for _ in 0..seconds {
        simulation.wait(1);
        assert_eq!(simulation.phase(second), NodePhase::MovingTraffic);
    }
    simulation.wait(60);
    assert!(is_updated(&simulation, second));
}

#[rstest]
#[case::long_stall(Fault::BusySwitch, 160)]
#[case::uplink(Fault::Uplink, 30)]
fn rollout_moves_all_ports_once_the_successor_has_recovered(
    #[case] fault: Fault,
    #[case] seconds: i64,
) {
    let (mut simulation, first, second) = roll_until_second_move();
    simulation.apply(&Event::Fail(first, fault, seconds));
    while simulation.world.machines[second].restarting_since.is_none() {
        assert!(simulation.world.second < FOREVER, "the rollout has stopped");
        simulation.wait(1);
        let is_replacing_pod = simulation.world.machines[second].is_replacing_pod();
        assert!(!is_replacing_pod || simulation.count_ports(second) == 0);
    }
}

#[test]
fn ports_leave_before_a_stop_during_a_rollout() {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; 10]);
    connections::enable(&mut simulation.world);
    simulation.wait(5);
    simulation.apply(&ROLLOUT);

    assert_eq!(simulation.stop(0, 120).message, None);
    assert_eq!(simulation.count_ports(1), 10);
    let missing = simulation.connections.oldest_missing(&simulation.world);
    assert_eq!(missing, None);
    simulation.run(&[]).unwrap();
}

/// Node 1 stays parked with a port that only node 0 can take, minutes after its first move.
#[test]
fn later_move_waits_for_restarts_again() {
    let history = [
        (0, Event::Fail(0, Fault::Uplink, 70)),
        (1, ROLLOUT),
        (45, Event::Fail(4, Fault::Power, 4)),
        (0, Event::Fail(0, Fault::Hung, 200)),
        (10, Event::Ask(0, Request::Park)),
        (2, Event::Ask(1, Request::Park)),
        (20, Event::Lag(0, 1)),
        (20, Event::Ask(4, Request::Park)),
        (20, Event::Restart(1)),
        (45, ROLLOUT),
        (3, Event::Ask(0, Request::Release)),
    ];
    Simulation::default().run(&history).unwrap();
}

/// The move of node 1 is blocked when a port that has left it becomes unbound.
#[test]
fn blocked_move_still_redirects_an_unbound_port() {
    let history = [
        (10, ROLLOUT),
        (45, Event::Fail(1, Fault::NoClaims, 4)),
        (5, Event::Restart(2)),
        (20, Event::Fail(0, Fault::Power, 25)),
        (5, Event::Fail(1, Fault::Paused, 9)),
    ];
    Simulation::default().run(&history).unwrap();
}

/// Only node 0 has seen that node 4 claims nothing, and node 2 has to move one of the same ports.
#[test]
fn parked_gateways_agree_on_a_failed_successor() {
    let history = [
        (0, Event::Ask(2, Request::Park)),
        (0, Event::Fail(3, Fault::Hung, 200)),
        (0, Event::Fail(4, Fault::NoClaims, 600)),
        (0, Event::Fail(0, Fault::Power, 4)),
        (0, Event::Fail(1, Fault::Power, 9)),
        (3, Event::Fail(2, Fault::Switch, 600)),
        (45, Event::Restart(15)),
        (5, Event::Ask(1, Request::RemoveLabel)),
        (20, Event::Fail(0, Fault::NoFlows, 600)),
        (45, Event::RouterDown(600)),
        (5, ROLLOUT),
        (1, Event::Ask(3, Request::ForcePark)),
        (10, ROLLOUT),
    ];
    Simulation::default().run(&history).unwrap();
}

/// The first pod of node 0 is still terminating when the node is rolled back to its revision.
#[test]
fn gateway_that_loses_power_during_its_update_converges() {
    let history = [
        (0, Event::Fail(0, Fault::Uplink, 25)),
        (0, Event::NewLeader),
        (10, ROLLOUT),
        (2, Event::Fail(0, Fault::Power, 200)),
    ];
    Simulation::default().run(&history).unwrap();
}
