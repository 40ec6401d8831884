//! Fixed histories with agents that transfer connections.

use ovn_chassis_api::{MoveState, NodePhase, TransferAction, TransferProblem, TransferSummary};
use rstest::rstest;

use super::{Event, Simulation};
use crate::model::connections::{CONNECT_SECONDS, enable};
use crate::model::invariants;
use crate::model::world::{Fault, Request};

/// How long the guide waits for a drain.
const DRAIN_SECONDS: i64 = 300;
/// How much time a move may lose in transfers that break off.
const LOST_SECONDS: i64 = 60;
/// The longest wait for one transfer after that.
const LIMIT_SECONDS: i64 = 15;
/// Until the next sync request has been answered, and the agents have seen the next transfer.
const SYNC_SECONDS: i64 = 3;

impl Simulation {
    fn with_transfers(mut self) -> Self {
        enable(&mut self.world);
        self.wait(5);
        self
    }

    /// Runs until the nodes are in `phase`, and returns the seconds that took.
    fn request(
        &mut self,
        nodes: &[usize],
        request: Request,
        phase: NodePhase,
        check: impl Fn(&Self),
    ) -> i64 {
        let start = self.world.second;
        // Each of up to 16 batches needs two answers of a slow agent: that it is idle, and its copy.
        let lag: i64 = self.world.machines.iter().map(|machine| machine.lag).sum();
        let deadline = start + DRAIN_SECONDS + 16 * 2 * lag;
        for node in nodes {
            self.apply(&Event::Ask(*node, request));
        }
        while nodes.iter().any(|node| self.phase(*node) != phase) {
            self.wait(1);
            check(self);
            assert!(self.world.second < deadline, "{request:?} is stuck");
        }
        self.world.second - start
    }

    fn park(&mut self) -> i64 {
        self.request(&[0], Request::Park, NodePhase::Parked, |_| {})
    }

    /// Goes on without the connections that cannot be copied.
    fn force_park(&mut self) -> i64 {
        self.request(&[0], Request::ForcePark, NodePhase::Parked, |_| {})
    }

    fn is_blocked(&self) -> bool {
        let placement = &self.world.machines[0].chassis_node.lifecycle().placement;
        placement.port_move == Some(MoveState::Blocked)
    }

    /// Runs until the move of the first gateway is blocked, which must take at most `seconds`.
    #[track_caller]
    fn wait_until_blocked(&mut self, seconds: i64) {
        for _ in 0..seconds {
            self.wait(1);
            if self.is_blocked() {
                return;
            }
        }
        panic!(
            "the move is not blocked:\n{}",
            self.world.history.join("\n")
        );
    }

    /// Drops all transfers, and runs until the gateways have noticed.
    fn raise_firewall(&mut self) {
        self.connections.is_blocked = true;
        self.wait(2 * CONNECT_SECONDS + SYNC_SECONDS);
    }

    fn park_until_first_batch(&mut self) {
        self.apply(&Event::Ask(0, Request::ForcePark));
        self.wait_for_batch(0, 1);
    }

    fn oldest_missing(&self) -> Option<i64> {
        self.connections.oldest_missing(&self.world)
    }

    fn summary(&self, node: usize) -> &TransferSummary {
        let placement = &self.world.machines[node].chassis_node.lifecycle().placement;
        placement.last_transfer.as_ref().unwrap()
    }

    fn problems(&self, node: usize) -> Vec<TransferProblem> {
        let failures = &self.summary(node).failures;
        failures.iter().map(|failure| failure.reason).collect()
    }
}

#[rstest]
#[case::several_successors(Simulation::default(), &[0])]
#[case::two_moves_to_one_successor(Simulation::with_ports(&[&[0, 1][..], &[2, 1]].repeat(9)), &[0, 2])]
#[case::slow_successor(Simulation::with_slow_successor(), &[0])]
fn connections_arrive_before_their_ports(#[case] simulation: Simulation, #[case] nodes: &[usize]) {
    let mut simulation = simulation.with_transfers();
    for (request, phase) in [
        (Request::Park, NodePhase::Parked),
        (Request::Release, NodePhase::Active),
        (Request::RemoveLabel, NodePhase::Evacuated),
    ] {
        let start = simulation.world.second;
        simulation.request(nodes, request, phase, |simulation| {
            assert!(
                simulation
                    .oldest_missing()
                    .is_none_or(|second| second > start)
            );
        });

        assert_eq!(simulation.oldest_missing(), None, "{request:?}");
        assert_eq!(simulation.problems(nodes[0]), []);
    }
    invariants::check_converged(&simulation.world).unwrap();
}

#[test]
fn answer_after_the_end_of_the_wait_starts_no_new_one() {
    let mut simulation = Simulation::with_successor_lag(125).with_transfers();
    simulation.connections.duration = 10;
    simulation.apply(&Event::Ask(0, Request::ForcePark));
    simulation.wait_for_ports(1, 1);

    simulation.wait(DRAIN_SECONDS);
    assert_eq!(simulation.count_ports(1), 100);
}

#[test]
fn old_gateway_walks_its_table_once_per_batch() {
    let ports = [&[0, 1][..], &[0, 2]].repeat(40);
    let mut simulation = Simulation::with_ports(&ports).with_transfers();
    simulation.park();

    // One port, then eight batches, and the second copy of the last.
    assert_eq!(simulation.connections.walks.len(), 10);
    assert_eq!(simulation.oldest_missing(), None);
    assert_eq!(simulation.connections.count_on(0), 0);
    assert_eq!(simulation.summary(0).incomplete_routers, 0);
}

/// The gateways of port 6 are the nodes 2, 3 and 0.
#[test]
fn connections_follow_an_unclaimed_port() {
    let mut simulation = Simulation::default().with_transfers();
    simulation.apply(&Event::Fail(3, Fault::NoClaims, 3600));
    simulation.request(&[2], Request::Park, NodePhase::Parked, |_| {});

    assert_eq!(simulation.world.databases.ports[6].host, Some(0));
    assert_eq!(simulation.oldest_missing(), None);
}

#[rstest]
#[case::older(
    |s: &mut Simulation| s.world.machines[1].status().transfer_endpoint = None,
    TransferProblem::NotOffered,
    0
)]
#[case::unreachable(
    |s: &mut Simulation| s.connections.is_blocked = true,
    TransferProblem::Unreachable,
    2 * (CONNECT_SECONDS + SYNC_SECONDS)
)]
#[case::slow(
    |s: &mut Simulation| s.connections.duration = 3600,
    TransferProblem::TimedOut,
    LOST_SECONDS + LIMIT_SECONDS + 3 * SYNC_SECONDS
)]
#[case::stuck(
    |s: &mut Simulation| s.connections.is_stuck = true,
    TransferProblem::TimedOut,
    LOST_SECONDS + LIMIT_SECONDS + 3 * SYNC_SECONDS
)]
fn failing_peer_delays_a_forced_move_for_a_limited_time(
    #[case] fail: fn(&mut Simulation),
    #[case] problem: TransferProblem,
    #[case] max_delay: i64,
) {
    let ports = [&[0, 1][..]; 100];
    let mut simulation = Simulation::with_ports(&ports).with_transfers();
    fail(&mut simulation);

    let delay = simulation.force_park() - Simulation::with_ports(&ports).park();
    assert!(delay <= max_delay, "{delay}");
    assert_eq!(simulation.count_ports(1), 100);
    assert_eq!(simulation.problems(0), [problem]);
    assert_eq!(simulation.summary(0).incomplete_routers, 100);
}

#[rstest]
#[case::few_routers(3, 50)]
#[case::many_routers(100, 10)]
fn slow_transfers_complete(#[case] routers: usize, #[case] seconds: i64) {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]].repeat(routers)).with_transfers();
    simulation.connections.duration = seconds;

    simulation.park();
    assert_eq!(simulation.problems(0), []);
    assert_eq!(simulation.oldest_missing(), None);
}

#[test]
fn unreachable_peer_in_one_batch_does_not_end_the_transfers() {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; 9]).with_transfers();
    simulation.connections.is_blocked = true;
    simulation.park_until_first_batch();
    simulation.connections.is_blocked = false;

    simulation.park();
    assert_eq!(simulation.problems(0), [TransferProblem::Unreachable]);
    assert!(simulation.summary(0).transferred > 0);
}

#[test]
fn successor_that_stalls_in_every_transfer_still_gets_the_ports() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 20;
    simulation.apply(&Event::Ask(0, Request::ForcePark));
    for _ in 0..10 {
        simulation.wait(15);
        simulation.apply(&Event::Fail(1, Fault::Hung, 5));
    }

    assert_eq!(simulation.count_ports(1), 1);
    assert_eq!(simulation.problems(0), [TransferProblem::TimedOut]);
}

#[rstest]
#[case::park(Event::Ask(0, Request::Park))]
#[case::stop(Event::Stop(0))]
fn copies_that_a_busy_successor_interrupts_are_repeated(#[case] event: Event) {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 20;
    simulation.apply(&event);
    for _ in 0..2 {
        simulation.wait(15);
        simulation.apply(&Event::Fail(1, Fault::Hung, 5));
    }
    while simulation.count_ports(1) == 0 {
        assert!(!simulation.is_blocked());
        assert!(simulation.world.second < DRAIN_SECONDS);
        simulation.wait(1);
    }

    simulation.wait_for_phase(0, NodePhase::Parked);
    assert_eq!(simulation.problems(0), []);
}

#[rstest]
fn successor_that_stalls_in_every_transfer_gets_the_ports_before_a_stop(
    #[values(45, 60, 120, 300)] move_timeout: i64,
) {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 20;
    simulation.world.machines[0].move_timeout = move_timeout;
    simulation.apply(&Event::Stop(0));

    let has_moved = (1..move_timeout).any(|second| {
        simulation.wait(1);
        if second % 15 == 0 {
            simulation.apply(&Event::Fail(1, Fault::Hung, 5));
        }
        simulation.count_ports(1) == 1
    });
    assert!(has_moved);
}

#[test]
fn unreachable_successor_is_replaced_before_its_transfer_times_out() {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]).with_transfers();
    simulation.connections.duration = 5;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    simulation.apply(&Event::Fail(1, Fault::Unreachable, 3600));

    simulation.wait(60);
    assert_eq!(simulation.count_ports(2), 1);
    assert_eq!(simulation.oldest_missing(), None);
}

/// After a failover, it would replace entries that are in use.
#[rstest]
#[case::unpark(Event::Ask(0, Request::Release))]
#[case::failover(Event::Fail(0, Fault::Uplink, 3600))]
fn first_pass_ends_with_its_batch(#[case] event: Event) {
    let is_replacing = |simulation: &Simulation| {
        let node = &simulation.world.machines[1].chassis_node;
        let mut transfers = node.lifecycle().transfers.iter();
        transfers.any(|transfer| transfer.action == TransferAction::Replace)
    };
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 3600;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    assert!(is_replacing(&simulation));

    simulation.apply(&event);
    simulation.wait(4);
    assert!(!is_replacing(&simulation));
}

#[test]
fn failure_that_a_retry_makes_up_for_is_not_reported() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.is_blocked = true;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(CONNECT_SECONDS + 2 * SYNC_SECONDS);
    simulation.connections.is_blocked = false;

    simulation.park();
    assert_eq!(simulation.oldest_missing(), None);
    assert_eq!(simulation.problems(0), []);
}

/// The new gateway may have reset connections before the second pass brought them.
#[test]
fn second_pass_does_not_hide_an_incomplete_first() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.problem = Some(TransferProblem::TimedOut);
    simulation.park_until_first_batch();
    simulation.connections.problem = None;

    simulation.park();
    assert_eq!(simulation.problems(0), [TransferProblem::TimedOut]);
    assert_ne!(simulation.connections.count_on(0), 0);
}

#[test]
fn old_gateway_keeps_the_entries_of_a_router_with_another_port_on_it() {
    let mut simulation = Simulation::with_ports(&[&[0, 1], &[0]]).with_transfers();
    simulation.world.databases.attach_to_router(1, 0);
    simulation.connections.duration = 5;
    simulation.park_until_first_batch();
    simulation.wait(2);

    let transfers = &simulation.world.machines[0]
        .chassis_node
        .lifecycle()
        .transfers;
    let receiver = &simulation.world.machines[1]
        .chassis_node
        .lifecycle()
        .transfers;
    assert_eq!(receiver[0].action, TransferAction::Add);
    assert_eq!(transfers[0].action, TransferAction::Send);
}

#[test]
fn old_gateway_stops_deleting_if_the_port_comes_back() {
    let is_deleting = |simulation: &Simulation| {
        let node = &simulation.world.machines[0].chassis_node;
        let mut transfers = node.lifecycle().transfers.iter();
        transfers.any(|transfer| transfer.action == TransferAction::SendAndDelete)
    };
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 20;
    simulation.park_until_first_batch();
    simulation.wait(2);
    assert!(is_deleting(&simulation));

    simulation.apply(&Event::Fail(1, Fault::Uplink, 3600));
    simulation.wait(3);
    assert_eq!(simulation.count_ports(0), 1);
    assert!(!is_deleting(&simulation));
}

#[test]
fn batch_gets_another_copy_if_its_successor_changes() {
    let mut simulation = Simulation::with_ports(&[&[0, 1, 2]]).with_transfers();
    simulation.connections.duration = 10;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    simulation.apply(&Event::Ask(1, Request::Cordon));

    simulation.wait_for_batch(0, 2);
    assert_ne!(simulation.connections.count_on(2), 0);
}

#[test]
fn first_pass_counts_without_a_second() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.park_until_first_batch();
    simulation.world.machines[1].status().transfer_endpoint = None;

    simulation.park();
    assert_eq!(simulation.problems(0), [TransferProblem::NotOffered]);
    assert!(simulation.summary(0).transferred > 0);
}

#[test]
fn new_leader_reports_earlier_failures() {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; 9]).with_transfers();
    simulation.connections.is_blocked = true;
    simulation.apply(&Event::Ask(0, Request::ForcePark));
    while simulation.count_ports(1) == 0 {
        simulation.wait(1);
    }
    simulation.connections.is_blocked = false;
    simulation.apply(&Event::NewLeader);

    simulation.park();
    assert_eq!(simulation.problems(0), [TransferProblem::Unreachable]);
}

#[test]
fn failover_waits_for_no_transfer() {
    let mut simulation = Simulation::default().with_transfers();
    simulation.connections.duration = 3600;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    assert_eq!(simulation.count_ports(0), 4);

    simulation.apply(&Event::Fail(0, Fault::Uplink, 3600));
    simulation.wait(2);
    assert_eq!(simulation.count_ports(0), 0);
}

/// The successor answered its sync request before the transfer, so that answer is stale when the
/// transfer ends.
#[test]
fn successor_that_becomes_unreachable_in_a_transfer_gets_no_ports() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.connections.duration = 5;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait(4);
    simulation.apply(&Event::Fail(1, Fault::Unreachable, 3600));
    simulation.apply(&Event::Fail(1, Fault::Uplink, 3600));

    simulation.wait(DRAIN_SECONDS);
    assert_eq!(simulation.count_ports(0), 1);
}

#[test]
fn chassis_that_steals_a_port_gets_no_transfer() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.park_until_first_batch();

    let Simulation {
        world,
        leader,
        monitor,
        extension,
        ..
    } = &mut simulation;
    world.databases.bind(0, Some(2));
    world.has_changed = true;
    leader.run(world, monitor, extension).unwrap();
    assert_eq!(world.machines[2].chassis_node.lifecycle().transfers, []);
}

#[rstest]
#[case::firewall(|s: &mut Simulation| s.raise_firewall(), 2 * SYNC_SECONDS)]
#[case::new_firewall(
    |s: &mut Simulation| s.connections.is_blocked = true,
    2 * CONNECT_SECONDS + 4 * SYNC_SECONDS
)]
#[case::full_table(
    |s: &mut Simulation| s.connections.problem = Some(TransferProblem::TableFull),
    3 * SYNC_SECONDS
)]
fn planned_move_waits_for_a_repair(
    #[case] fail: fn(&mut Simulation),
    #[case] seconds: i64,
    #[values(Request::Park, Request::Cordon)] request: Request,
) {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; 9]).with_transfers();
    fail(&mut simulation);
    simulation.apply(&Event::Ask(0, request));
    simulation.wait_until_blocked(seconds);
    simulation.wait(100);
    assert_eq!(simulation.count_ports(0), 9);

    simulation.connections.is_blocked = false;
    simulation.connections.problem = None;
    simulation.request(&[0], request, NodePhase::Parked, |_| {});
    assert_eq!(simulation.oldest_missing(), None);
    assert_eq!(simulation.problems(0), []);
}

#[test]
fn return_waits_for_a_repair_and_then_goes_on_at_once() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.park();
    simulation.raise_firewall();
    simulation.apply(&Event::Ask(0, Request::Release));
    simulation.wait(1000);
    assert_eq!(simulation.count_ports(1), 1);

    simulation.connections.is_blocked = false;
    simulation.wait(4 * SYNC_SECONDS);
    assert_eq!(simulation.count_ports(0), 1);
    assert_eq!(simulation.oldest_missing(), None);
}

#[test]
fn routers_without_connections_move_despite_a_firewall() {
    let mut simulation = Simulation::with_ports(&[&[0, 1][..]; 9]).with_transfers();
    simulation.connections.is_idle = true;
    simulation.raise_firewall();

    simulation.park();
    assert_eq!(simulation.count_ports(1), 9);
}

#[test]
fn old_agent_that_cannot_count_may_have_connections() {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    let status = simulation.world.machines[0].status();
    status.transfer_endpoint.as_mut().unwrap().runs_checks = None;
    simulation.connections.is_idle = true;
    simulation.raise_firewall();

    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait_until_blocked(2 * CONNECT_SECONDS + 4 * SYNC_SECONDS);
}

#[rstest]
#[case::hook(Event::Stop(0))]
#[case::failover(Event::Fail(0, Fault::Uplink, 3600))]
#[case::removed_label(Event::Ask(0, Request::RemoveLabel))]
#[case::forced_park(Event::Ask(0, Request::ForcePark))]
fn move_that_cannot_wait_goes_on_at_once(
    #[case] event: Event,
    #[values(false, true)] is_parked: bool,
) {
    let mut simulation = Simulation::with_ports(&[&[0, 1]]).with_transfers();
    simulation.raise_firewall();
    if is_parked {
        simulation.apply(&Event::Ask(0, Request::Park));
        simulation.wait_until_blocked(2 * SYNC_SECONDS);
    }

    simulation.apply(&event);
    simulation.wait(CONNECT_SECONDS - 1);
    assert_eq!(simulation.count_ports(1), 1);
}

/// Its entries would stay for days, because it does not see the connections close.
#[test]
fn blocked_batch_is_not_copied_to_its_other_successor() {
    let ports = [&[0, 1][..], &[0, 1], &[0, 2]];
    let mut simulation = Simulation::with_ports(&ports).with_transfers();
    simulation.world.machines[2].status().transfer_endpoint = None;
    simulation.apply(&Event::Ask(0, Request::Park));
    simulation.wait_until_blocked(30);
    assert_eq!(simulation.count_ports(1), 1);

    // Only the router that has moved adds entries, one per second.
    let before = simulation.connections.count_on(1);
    simulation.wait(100);
    assert_eq!(simulation.connections.count_on(1), before + 100);
}
