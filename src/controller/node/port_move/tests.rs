use rstest::rstest;

use super::*;
use crate::controller::node::gateway_ports::tests::{plan_after_loss, plan_for};

/// The node has the highest priority, and its port is bound to it.
fn bound() -> FailoverPlan {
    plan_for(&["gw1 2, gw2 1"], &["lrp-0"], false)
}

/// The port is bound elsewhere, and nothing would bring it back.
fn vacated() -> FailoverPlan {
    FailoverPlan::default()
}

fn draining(plan: &FailoverPlan) -> Input<'_> {
    Input {
        plan,
        stays_gateway: false,
        is_lowered: false,
        wants_parking: false,
    }
}

fn parking(plan: &FailoverPlan) -> Input<'_> {
    Input {
        stays_gateway: true,
        wants_parking: true,
        ..draining(plan)
    }
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn progress(status: PortStatus, should_lower: bool, requeue_millis: Option<u64>) -> Progress {
    Progress {
        status,
        should_lower,
        requeue_after: requeue_millis.map(millis),
    }
}

#[test]
fn drain_lowers_immediately() {
    let actual = PortMove::default().update(draining(&bound()), Instant::now());
    assert_eq!(actual, progress(PortStatus::Bound, true, None));
}

#[test]
fn parking_lowers_after_settling() {
    let start = Instant::now();
    let mut port_move = PortMove::default();

    for (elapsed, should_lower, requeue) in [
        (0, false, Some(5000)),
        (4999, false, Some(1)),
        (5000, true, None),
    ] {
        let actual = port_move.update(parking(&bound()), start + millis(elapsed));
        assert_eq!(actual, progress(PortStatus::Bound, should_lower, requeue));
    }
}

#[rstest]
#[case::active("gw1 2, gw2 1", &["lrp-0"])]
#[case::standby("gw2 3, gw1 2, gw3 1", &[])]
fn uplink_loss_lowers_immediately(#[case] port: &str, #[case] bound: &[&str]) {
    let plan = plan_after_loss("physnet1", &[port], bound);
    let actual = PortMove::default().update(parking(&plan), Instant::now());
    assert!(actual.should_lower);
}

#[test]
fn flap_restarts_settle_period() {
    let start = Instant::now();
    let mut port_move = PortMove::default();

    for (elapsed, plan, expected) in [
        (0, bound(), progress(PortStatus::Bound, true, None)),
        (
            100,
            vacated(),
            progress(PortStatus::Settling, false, Some(1000)),
        ),
        (900, bound(), progress(PortStatus::Bound, true, None)),
        (
            1000,
            vacated(),
            progress(PortStatus::Settling, false, Some(1000)),
        ),
        (
            1999,
            vacated(),
            progress(PortStatus::Settling, false, Some(1)),
        ),
        (2000, vacated(), progress(PortStatus::Vacated, false, None)),
    ] {
        let actual = port_move.update(draining(&plan), start + millis(elapsed));
        assert_eq!(actual, expected, "after {elapsed} ms");
    }
}

#[rstest]
#[case::nothing_moved(false, progress(PortStatus::Vacated, false, None))]
#[case::lowered_by_previous_leader(true, progress(PortStatus::Settling, false, Some(1000)))]
fn settles_only_after_a_move(#[case] is_lowered: bool, #[case] expected: Progress) {
    let plan = vacated();
    let input = Input {
        is_lowered,
        ..draining(&plan)
    };
    assert_eq!(PortMove::default().update(input, Instant::now()), expected);
}

#[test]
fn failback_blocks_only_parking() {
    let plan = plan_for(&["gw1 2, gw2 1"], &[], false);
    let now = Instant::now();

    let parked = PortMove::default().update(parking(&plan), now);
    assert_eq!(parked, progress(PortStatus::WouldFailBack, true, None));

    let drained = PortMove::default().update(draining(&plan), now);
    assert_eq!(drained, progress(PortStatus::Vacated, false, None));
}

#[test]
fn polls_for_a_successor() {
    let now = Instant::now();

    let busy = plan_for(&["gw1 2, busy 1"], &["lrp-0"], false);
    let actual = PortMove::default().update(parking(&busy), now);
    assert_eq!(actual, progress(PortStatus::Bound, false, Some(1000)));
    let actual = PortMove::default().update(draining(&busy), now);
    assert_eq!(actual, progress(PortStatus::Bound, false, Some(1000)));

    let stranded = plan_for(&["gw1 2"], &["lrp-0"], true);
    let actual = PortMove::default().update(parking(&stranded), now);
    assert_eq!(actual, progress(PortStatus::Vacated, false, Some(10_000)));
}

#[test]
fn only_reset_forgets_ports() {
    let start = Instant::now();
    let mut port_move = PortMove::default();
    port_move.update(parking(&bound()), start);

    port_move.suspend();
    assert!(port_move.ports().contains("lrp-0"));
    let actual = port_move.update(parking(&bound()), start + BOUND_SETTLE_PERIOD.get());
    assert_eq!(actual, progress(PortStatus::Bound, false, Some(5000)));

    port_move.reset();
    assert_eq!(port_move, PortMove::default());
}

#[rstest]
#[case::moving(
    NodePhase::MovingTraffic,
    Role::Chassis,
    false,
    false,
    Tracking::Update
)]
#[case::leaving(NodePhase::Active, Role::None, false, false, Tracking::Update)]
#[case::active(NodePhase::Active, Role::Gateway, false, false, Tracking::Reset)]
#[case::parked(NodePhase::Parked, Role::Gateway, true, false, Tracking::Update)]
#[case::handover(NodePhase::Parked, Role::Gateway, true, true, Tracking::Suspend)]
#[case::unparking(NodePhase::Parked, Role::Gateway, false, false, Tracking::Suspend)]
#[case::clearing_flag(NodePhase::ClearingFlag, Role::None, false, false, Tracking::Reset)]
fn tracking_by_phase(
    #[case] phase: NodePhase,
    #[case] role: Role,
    #[case] must_park: bool,
    #[case] in_handover: bool,
    #[case] expected: Tracking,
) {
    assert_eq!(
        Tracking::for_node(phase, role, must_park, in_handover),
        expected
    );
}
