use std::sync::Arc;

use rstest::rstest;
use serde_json::{from_value, json};

use super::*;
use crate::fixtures::chassis;
use crate::fixtures::{evidence, node, time};
use crate::gateway::checks::outage::{Hosts, find_outage};
use crate::health::assess;

const NO_TUNNELS: &str = "TunnelsReady False BFDSessionsDown";
const SESSIONS_LOST: &str = "TunnelsReady True BFDSessionsLost";
const HUNG: &str = "ControllerReady False NotResponding";

/// A gateway whose placement is stored between decisions.
#[derive(Default)]
struct Gateway {
    stored: PlacementStatus,
    is_requested: bool,
    now: i64,
}

impl Gateway {
    fn assess(&self, conditions: &[&str]) -> AssessedNode {
        let mut chassis_node = node(conditions, &[]);
        let lifecycle = chassis_node.status.as_mut().unwrap().lifecycle.as_mut();
        lifecycle.unwrap().placement = self.stored.clone();
        let annotations = json!({PARK_ANNOTATION: self.is_requested.to_string()});
        let node = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
        AssessedNode {
            chassis: Arc::new(chassis(json!({}))),
            health: assess(evidence(&chassis_node, self.now)),
            chassis_node: Arc::new(chassis_node),
            node: Some(Arc::new(node)),
        }
    }

    /// Decides after `seconds`, when the node reports `conditions`.
    fn decide(&mut self, seconds: i64, conditions: &[&str]) -> Option<ParkingCause> {
        self.now += seconds;
        let node = self.assess(conditions);
        let findings = Findings {
            has_outage: find_outage(&node, None, [].into(), Hosts::new).is_some(),
            has_failed_return: false,
        };
        (self.stored.parking, self.stored.hold_down) = decide(&node, findings, time(self.now));
        Some(self.stored.parking.as_ref()?.cause)
    }
}

#[rstest]
#[case::doubles_up_to_a_bound(&[0, 1, 1, 1, 1, 1], &[15, 30, 60, 120, 240, 240])]
#[case::decays(&[0, 1, 1, 600, 1200], &[15, 30, 60, 60, 30])]
#[case::is_forgotten(&[0, 600], &[15, 15])]
fn hold_down_damps_flaps(#[case] gaps: &[i64], #[case] expected: &[i64]) {
    let mut gateway = Gateway::default();
    let periods = gaps.iter().map(|gap| {
        gateway.decide(*gap, &[NO_TUNNELS]);
        gateway.decide(0, &[NO_TUNNELS]);
        gateway.decide(0, &[]);
        let until = gateway.stored.parking.clone().unwrap().until.unwrap();
        until.0.as_second() - gateway.now
    });
    assert_eq!(Vec::from_iter(periods), expected);
}

#[test]
fn node_must_work_for_the_whole_hold_down() {
    let mut gateway = Gateway::default();
    assert_eq!(gateway.decide(0, &[HUNG]), None);
    assert_eq!(
        gateway.decide(0, &[NO_TUNNELS]),
        Some(ParkingCause::Failure)
    );
    assert_eq!(gateway.decide(900, &[HUNG]), Some(ParkingCause::Failure));

    for (seconds, conditions) in [(0, &[][..]), (14, &[SESSIONS_LOST]), (1, &[]), (14, &[])] {
        let cause = gateway.decide(seconds, conditions);
        assert_eq!(cause, Some(ParkingCause::HoldDown));
    }
    assert_eq!(gateway.decide(1, &[]), None);
}

#[rstest]
#[case::hold_down_over(&[], None)]
#[case::rebooting(&[HUNG], Some(ParkingCause::HoldDown))]
#[case::failed(&[NO_TUNNELS], Some(ParkingCause::Failure))]
fn request_hides_other_causes(#[case] conditions: &[&str], #[case] next: Option<ParkingCause>) {
    let mut gateway = Gateway {
        is_requested: true,
        ..Gateway::default()
    };
    assert_eq!(gateway.decide(0, conditions), Some(ParkingCause::Request));
    gateway.is_requested = false;
    assert_eq!(gateway.decide(15, conditions), next);
}

#[rstest]
#[case::no_evidence(&[], true, false)]
#[case::slow_to_claim(&[HUNG], true, false)]
#[case::sessions_lost(&[SESSIONS_LOST], true, true)]
#[case::vswitchd_crashed(&["OVSReady False NotRunning"], true, true)]
#[case::nothing_moved(&[SESSIONS_LOST], false, false)]
fn displaced_ports_need_evidence_from_the_node(
    #[case] conditions: &[&str],
    #[case] has_moved: bool,
    #[case] expected: bool,
) {
    let node = Gateway::default().assess(conditions);
    let displaced = has_moved.then(|| ("lrp".to_owned(), Some("other".into())));
    let outage = find_outage(&node, None, [].into(), || displaced.into_iter().collect());
    assert_eq!(outage.is_some(), expected);
}

#[rstest]
#[case::about_to_claim(&[], false)]
#[case::computing(&[HUNG], false)]
#[case::paused(&["VersionsCompatible False NorthdVersionMismatch"], true)]
fn unclaimed_ports_need_evidence_from_the_node(
    #[case] conditions: &[&str],
    #[case] expected: bool,
) {
    let node = Gateway::default().assess(conditions);
    let outage = find_outage(&node, None, [].into(), || [("lrp".to_owned(), None)].into());
    assert_eq!(outage.is_some(), expected);
}
