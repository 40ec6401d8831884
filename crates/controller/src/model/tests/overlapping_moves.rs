//! Fixed histories in which node 1 moves ports while they return to node 0, as in a rolling update,
//! or in reboots one after the other.

use ovn_chassis_api::NodePhase;
use rstest::rstest;

use super::{Event, Simulation};
use crate::model::connections::enable;
use crate::model::world::{Fault, Request};

const STOP: Event = Event::Stop(1);
const CORDON: Event = Event::Ask(1, Request::Cordon);

/// Node 0 has begun to take back 60 ports that have these gateways, which lasts over two minutes.
/// Node 1 also has 10 of its own.
fn long_return(gateways: &[usize]) -> Simulation {
    let ports = [vec![gateways; 60], vec![&[1, 0][..]; 10]].concat();
    let mut simulation = Simulation::with_ports(&ports);
    enable(&mut simulation.world);
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait_for_phase(0, NodePhase::Parked);
    simulation.apply(&Event::Lag(0, 15));
    simulation.apply(&Event::Ask(0, Request::Release));
    simulation.wait_for_phase(0, NodePhase::Returning);
    simulation
}

impl Simulation {
    /// Runs until the next batch has been committed. Returns where OVN sends each of its ports.
    fn wait_for_next_batch(&mut self) -> Vec<(usize, usize)> {
        let start = self.world.second;
        loop {
            assert!(self.world.second < start + 60, "no batch starts");
            self.wait(1);
            let ports = self.world.databases.ports.iter().enumerate();
            let batch = Vec::from_iter(ports.filter_map(|(number, port)| {
                let choice = self.world.choice(number)?;
                (port.host != Some(choice)).then_some((number, choice))
            }));
            if !batch.is_empty() {
                return batch;
            }
        }
    }

    /// Lets the gateway of a batch claim it late. Only that one has the connections.
    fn assert_late_batch_arrives(&mut self, batch: &[(usize, usize)]) {
        self.apply(&Event::Fail(batch[0].1, Fault::Hung, 5));
        for _ in 0..6 {
            self.wait(1);
            for &(port, gateway) in batch {
                assert_eq!(self.world.choice(port), Some(gateway), "port {port}");
            }
        }
    }

    fn assert_ends_without_loss(&mut self) {
        self.apply(&Event::Lag(0, 0));
        self.run(&[]).unwrap();
        assert_eq!(self.connections.oldest_missing(&self.world), None);
    }
}

#[rstest]
fn stop_goes_before_a_return(
    #[values(&[0, 1][..], &[0, 1, 2])] gateways: &[usize],
    #[values(0, 25, 40)] delay: i64,
) {
    const HOOK_SECONDS: i64 = 100;
    let mut simulation = long_return(gateways);
    simulation.wait(delay);

    let deadline = simulation.world.second + HOOK_SECONDS;
    simulation.world.machines[1].move_timeout = HOOK_SECONDS;
    simulation.apply(&STOP);
    simulation.wait(2);
    simulation.world.history.clear();
    while simulation.count_ports(1) > 0 {
        simulation.wait(1);
        assert!(simulation.world.second < deadline);
    }

    let history = simulation.world.history.join("\n");
    assert!(!history.contains("commits (Back, true)"), "{history}");
    simulation.assert_ends_without_loss();
}

#[rstest]
fn return_takes_no_port_that_is_on_its_way_elsewhere(#[values(STOP, CORDON)] event: Event) {
    let mut simulation = long_return(&[0, 1, 2]);
    simulation.apply(&event);

    let batch = simulation.wait_for_next_batch();
    assert_eq!(batch, [(0, 2)]);
    simulation.assert_late_batch_arrives(&batch);
    simulation.assert_ends_without_loss();
}

#[rstest]
fn port_that_is_returning_is_not_sent_elsewhere(#[values(STOP, CORDON)] event: Event) {
    let mut simulation = long_return(&[0, 1, 2]);
    simulation.wait_for_ports(0, 1);
    let batch = simulation.wait_for_next_batch();
    // The move of node 1 begins before it has released that batch.
    simulation.apply(&Event::Fail(1, Fault::Hung, 3));
    simulation.apply(&event);

    simulation.assert_late_batch_arrives(&batch);
    simulation.assert_ends_without_loss();
}

#[test]
fn port_on_its_way_to_one_gateway_returns_to_another_with_its_connections() {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]);
    enable(&mut simulation.world);
    for node in [0, 1] {
        simulation.apply(&Event::Ask(node, Request::Park));
        simulation.wait_for_phase(node, NodePhase::Parked);
    }
    simulation.connections.duration = 5;
    simulation.apply(&Event::Lag(1, 15));
    simulation.apply(&Event::Ask(1, Request::Release));
    assert_eq!(simulation.wait_for_next_batch(), [(0, 1)]);

    // Newer connections have missed the first copy.
    let start = simulation.world.second - 20;
    simulation.apply(&Event::Fail(1, Fault::Hung, 10));
    simulation.apply(&Event::Ask(0, Request::Release));
    simulation.wait_for_ports(0, 1);
    let missing = simulation.connections.oldest_missing(&simulation.world);
    assert!(missing.is_none_or(|second| second >= start), "{missing:?}");
}
