use std::collections::BTreeMap;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::northbound::GatewayView;
use ovn_chassis_ovn::northbound::fixtures::{apply, view};
use rstest::rstest;

use super::*;
use crate::gateway::plan::successors::tests::{plan_after_loss, plan_for, plan_with};
use crate::gateway::plan::successors::{MoveCause, plan_return};
use crate::health::RESTART_GRACE_PERIOD;

/// The node has the highest priority, and its port is bound to it.
fn bound() -> MovePlan {
    plan_for(&["gw1 2, gw2 1"], &["lrp-0"], false)
}

/// The port is bound elsewhere, and nothing would bring it back.
fn vacated() -> MovePlan {
    MovePlan::default()
}

fn draining(plan: &MovePlan) -> Leaving<'_> {
    Leaving {
        plan,
        keeps_rows: false,
        is_lowered: false,
        is_lost: false,
        time_left: None,
    }
}

fn parking(plan: &MovePlan) -> Leaving<'_> {
    Leaving {
        keeps_rows: true,
        ..draining(plan)
    }
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn begin(input: Leaving<'_>) -> Progress {
    PortTracker::default().update_move(input, &Bindings::default(), Instant::now())
}

/// The ports of `gw1`, and where OVN has bound them.
struct Gateway {
    northbound: GatewayView,
    hosts: BTreeMap<String, Option<SystemId>>,
    port_move: PortTracker,
    now: Instant,
}

impl Gateway {
    fn new(ports: &[&str]) -> Self {
        let mut gateway = Self {
            northbound: view(ports),
            hosts: BTreeMap::new(),
            port_move: PortTracker::default(),
            now: Instant::now(),
        };
        gateway.bind_by_priority();
        gateway
    }

    fn bind_by_priority(&mut self) {
        for port in &self.northbound.ports {
            let host = port.effective()[0].chassis.clone();
            self.hosts.insert(port.name.clone(), Some(host));
        }
    }

    fn ports_on(&self, host: Option<SystemId>) -> impl Iterator<Item = &String> {
        self.hosts
            .keys()
            .filter(move |port| self.hosts[*port] == host)
    }

    /// Runs one reconcile and commits its transaction.
    fn reconcile(&mut self, direction: Direction) -> Progress {
        let bindings = Bindings {
            unbound: self.ports_on(None).cloned().collect(),
            ..Bindings::default()
        };
        self.port_move.set_direction(direction);

        let progress = if direction == Direction::Back {
            let plan = plan_return(&self.northbound, &self.hosts);
            self.port_move.update_return(&plan, &bindings, self.now)
        } else {
            let bound = self.ports_on(Some("gw1".into())).chain(&bindings.unbound);
            let bound: Vec<_> = bound.map(String::as_str).collect();
            let plan = plan_with(&self.northbound, &bound, &MoveCause::default());
            let input = Leaving {
                is_lowered: self.northbound.own.iter().any(|row| row.is_lowered()),
                ..parking(&plan)
            };
            self.port_move.update_move(input, &bindings, self.now)
        };

        if let Some(transaction) = &progress.transaction {
            apply(&mut self.northbound, &transaction.steps);
            self.port_move.record_commit(transaction, self.now);
        }
        progress
    }

    /// Runs a move to its end. Returns the number of ports that each transaction moved.
    fn finish(&mut self, direction: Direction) -> Vec<usize> {
        let mut sizes = Vec::new();
        loop {
            let progress = self.reconcile(direction);
            match (progress.transaction, progress.requeue.delay) {
                (Some(transaction), _) => sizes.push(transaction.ports().count()),
                (None, Some(delay)) => self.now += delay,
                (None, None) => return sizes,
            }
            self.bind_by_priority();
        }
    }
}

#[test]
fn moves_in_batches_and_standby_rows_last() {
    let mut ports = vec!["gw2 9, gw1 5"; 2];
    ports.extend(["gw1 9, gw2 5"; 28]);
    let mut gateway = Gateway::new(&ports);

    assert_eq!(gateway.finish(Direction::Away), [1, 9, 9, 9, 0]);
    assert_eq!(
        gateway.reconcile(Direction::Away).status,
        PortStatus::Vacated
    );
    assert!(gateway.northbound.own.iter().all(|row| row.is_lowered()));

    assert_eq!(gateway.finish(Direction::Back), [1, 9, 9, 9, 0]);
    assert_eq!(
        gateway.reconcile(Direction::Back).status,
        PortStatus::Returned
    );
    assert_eq!(gateway.northbound, view(&ports));
}

#[rstest]
fn unclaimed_port_blocks_the_others(
    #[values(Direction::Away, Direction::Back)] direction: Direction,
) {
    let mut gateway = Gateway::new(&["gw1 9, gw2 5"; 3]);
    if direction == Direction::Back {
        gateway.finish(Direction::Away);
    }
    gateway.reconcile(direction);
    gateway.hosts.insert("lrp-0".to_owned(), None);
    assert_eq!(gateway.reconcile(direction).overdue, [""; 0]);

    gateway.now += RESTART_GRACE_PERIOD.get();
    let progress = gateway.reconcile(direction);
    assert_eq!(progress.transaction, None);
    assert_eq!(progress.overdue, ["lrp-0"]);
    assert_eq!(progress.remaining.len(), 3);
}

#[test]
fn new_leader_waits_for_the_previous_batch() {
    let mut gateway = Gateway::new(&["gw1 9, gw2 5"; 3]);
    gateway.reconcile(Direction::Away);
    gateway.port_move = PortTracker::default();
    assert_eq!(gateway.reconcile(Direction::Away).transaction, None);

    gateway.bind_by_priority();
    assert_eq!(gateway.finish(Direction::Away), [1, 1]);
}

#[test]
fn unbound_ports_move_at_once() {
    let mut gateway = Gateway::new(&["gw1 9, gw2 5"; 3]);
    gateway.hosts.insert("lrp-1".to_owned(), None);
    gateway.hosts.insert("lrp-2".to_owned(), None);
    assert_eq!(gateway.finish(Direction::Away), [2, 1]);
}

#[test]
fn failover_has_no_batches() {
    let ports = ["gw1 2, gw2 1", "gw1 2, gw2 1", "gw2 3, gw1 2, gw3 1"];
    let plan = plan_after_loss("physnet1", &ports, &["lrp-0", "lrp-1"]);
    assert_eq!(begin(parking(&plan)).transaction.unwrap().steps.len(), 3);

    let plan = plan_for(&ports, &["lrp-0", "lrp-1"], false);
    let lost = Leaving {
        is_lost: true,
        ..draining(&plan)
    };
    assert_eq!(begin(lost).transaction.unwrap().steps.len(), 3);
}

#[test]
fn flap_restarts_settle_period() {
    let start = Instant::now();
    let mut port_move = PortTracker::default();

    for (elapsed, plan, expected) in [
        (0, bound(), PortStatus::Bound),
        (100, vacated(), PortStatus::Settling),
        (900, bound(), PortStatus::Bound),
        (1000, vacated(), PortStatus::Settling),
        (1999, vacated(), PortStatus::Settling),
        (2000, vacated(), PortStatus::Vacated),
    ] {
        let now = start + millis(elapsed);
        let actual = port_move.update_move(draining(&plan), &Bindings::default(), now);
        assert_eq!(actual.status, expected, "after {elapsed} ms");
        assert_eq!(
            actual.requeue.delay.is_some(),
            expected == PortStatus::Settling
        );
    }
}

#[rstest]
#[case::nothing_moved(false, PortStatus::Vacated)]
#[case::lowered_by_previous_leader(true, PortStatus::Settling)]
fn settles_only_after_a_move(#[case] is_lowered: bool, #[case] expected: PortStatus) {
    let plan = vacated();
    let input = Leaving {
        is_lowered,
        ..draining(&plan)
    };
    assert_eq!(begin(input).status, expected);
}

#[test]
fn failback_blocks_only_parking() {
    let plan = plan_for(&["gw1 2, gw2 1"], &[], false);

    let parked = begin(parking(&plan));
    assert_eq!(parked.status, PortStatus::WouldFailBack);
    assert!(parked.transaction.is_some());

    let drained = begin(draining(&plan));
    assert_eq!(drained.status, PortStatus::Vacated);
    assert_eq!(drained.transaction, None);
}

#[test]
fn polls_for_a_successor() {
    let busy = plan_for(&["gw1 2, busy 1"], &["lrp-0"], false);
    for input in [parking(&busy), draining(&busy)] {
        let progress = begin(input);
        assert_eq!(progress.status, PortStatus::Bound);
        assert_eq!(progress.transaction, None);
        assert_eq!(progress.requeue.delay, Some(POLL_INTERVAL));
    }

    let without_successor = plan_for(&["gw1 2"], &["lrp-0"], true);
    let progress = begin(parking(&without_successor));
    assert_eq!(progress.status, PortStatus::Vacated);
    assert_eq!(progress.requeue.delay, Some(SLOW_POLL_INTERVAL));
}

#[test]
fn only_reset_forgets_ports() {
    let mut gateway = Gateway::new(&["gw1 9, gw2 5"]);
    gateway.reconcile(Direction::Away);

    gateway.port_move.suspend();
    assert!(gateway.port_move.names().contains("lrp-0"));
    gateway.port_move.reset();
    assert_eq!(gateway.port_move, PortTracker::default());
}
