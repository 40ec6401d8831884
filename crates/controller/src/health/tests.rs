use ovn_chassis_api::UpdateStep;
use rstest::rstest;

use super::*;
use crate::fixtures::{evidence, node, planned_restart, pod, time};

/// Formats whether the node forwards and whether it is in sync.
fn summarize(evidence: Evidence<'_>) -> String {
    let health = assess(evidence);
    let word = |answer: &Answer| match answer {
        Answer::Yes => "yes",
        Answer::No(_) => "no",
        Answer::Unknown(_) => "unknown",
    };
    let in_sync = match health.is_restarting {
        true => "restarting",
        false => word(&health.in_sync),
    };
    format!("{} {in_sync}", word(&health.forwards))
}

const HUNG: &str = "ControllerReady False NotResponding";
const UPLINK_DOWN: &str = "UplinksReady False UplinkDown";

#[rstest]
#[case::healthy(&[], 0, "yes yes")]
#[case::computing(&[HUNG], 89, "yes restarting")]
#[case::hung(&[HUNG], 90, "yes no")]
#[case::clock_ahead(&[HUNG], -3600, "yes no")]
#[case::kernel_keeps_flows(&["OVSReady False FlowRestoreWait"], 59, "yes restarting")]
#[case::no_flows(&["OVSReady False FlowRestoreOverdue"], 0, "no no")]
#[case::old_flows(&["ControllerReady False FlowsOverdue"], 0, "yes no")]
#[case::no_vswitchd(&["OVSReady False NotRunning"], 90, "no no")]
#[case::no_database(&["OVSReady False DatabaseUnreachable"], 90, "unknown no")]
#[case::broken_interface(&["OVSReady False InterfaceError"], 90, "unknown yes")]
#[case::held_back(&["ControllerReady False Regression"], 0, "unknown yes")]
#[case::no_tunnels(&["TunnelsReady False BFDSessionsDown"], 0, "no yes")]
#[case::sessions_lost(&["TunnelsReady True BFDSessionsLost"], 0, "unknown yes")]
#[case::paused(&["VersionsCompatible False NorthdVersionMismatch"], 0, "yes no")]
#[case::older(&["VersionsCompatible False OlderThanNorthd"], 0, "yes yes")]
#[case::old_uplink_works(&["UplinksReady False UplinkRefused"], 0, "yes yes")]
fn answers_from_the_report(#[case] changes: &[&str], #[case] now: i64, #[case] expected: &str) {
    assert_eq!(summarize(evidence(&node(changes, &[]), now)), expected);
}

#[rstest]
#[case::busy_gateway(true, false, "unknown no")]
#[case::dead_gateway(true, true, "no no")]
#[case::compute_node(false, false, "no no")]
fn switch_that_does_not_respond(
    #[case] has_gateway_rows: bool,
    #[case] lost_bfd: bool,
    #[case] expected: &str,
) {
    let mut node = node(&["OVSReady False NotResponding"], &[]);
    let lifecycle = node.status.as_mut().unwrap().lifecycle.as_mut().unwrap();
    lifecycle.placement.has_gateway_rows = has_gateway_rows;
    lifecycle.placement.lost_bfd = lost_bfd;
    assert_eq!(summarize(evidence(&node, 90)), expected);
}

#[test]
fn network_fails_without_being_listed() {
    let health = assess(evidence(&node(&[UPLINK_DOWN], &["unlisted"]), 0));
    assert!(health.works());
    assert_eq!(
        health.list_failures(),
        ["UplinksReady", "UplinksReady/unlisted"]
    );
    assert_eq!(health.problem(), Some("UplinkDown"));
}

#[rstest]
#[case(Some(0), 14, DaemonState::NotReady, true)]
#[case(Some(0), 15, DaemonState::Unhealthy, true)]
#[case(None, 400, DaemonState::NotReady, true)]
#[case(Some(400), 414, DaemonState::NotReady, true)]
#[case(Some(400), 490, DaemonState::Unhealthy, false)]
fn failures_age_only_with_the_southbound_database(
    #[case] southbound_since: Option<i64>,
    #[case] now: i64,
    #[case] state: DaemonState,
    #[case] is_restarting: bool,
) {
    let node = node(&["ControllerReady False NotConnected"], &[]);
    let health = assess(Evidence {
        southbound_since: southbound_since.map(time),
        ..evidence(&node, now)
    });
    assert_eq!(
        (health.controller, health.is_restarting),
        (state, is_restarting)
    );
}

#[test]
fn reconnect_does_not_excuse_a_hung_daemon() {
    let node = node(&[HUNG], &[]);
    let evidence = Evidence {
        southbound_since: Some(time(400)),
        ..evidence(&node, 401)
    };
    assert_eq!(summarize(evidence), "yes no");
}

#[test]
fn report_counts_until_a_heartbeat_is_missed() {
    let mut node = node(&["TunnelsReady False BFDSessionsDown"], &[]);
    let status = node.status.as_mut().unwrap();
    status
        .lifecycle
        .as_mut()
        .unwrap()
        .placement
        .missed_heartbeat = Some(7);
    assert_eq!(summarize(evidence(&node, 0)), "unknown unknown");

    node.status.as_mut().unwrap().heartbeat = Some(8);
    assert_eq!(summarize(evidence(&node, 0)), "no yes");
}

#[rstest]
#[case::gateway(true, "no no")]
#[case::compute_node(false, "unknown unknown")]
fn pod_readiness_stands_in_for_heartbeats(#[case] has_rows: bool, #[case] expected: &str) {
    let mut node = node(&["OVSReady False FlowRestoreOverdue"], &[]);
    let lifecycle = node.status.as_mut().unwrap().lifecycle.as_mut().unwrap();
    lifecycle.placement.has_gateway_rows = has_rows;
    let evidence = Evidence {
        pods: Some(&[pod("p", false, -100)]),
        ..evidence(&node, 30)
    };
    assert_eq!(summarize(evidence), expected);
    assert!(!assess(evidence).is_healthy());
}

#[test]
fn only_a_report_makes_a_node_new() {
    let mut node = node(
        &[HUNG, "OVSReady False X", "TunnelsReady True NotObserved"],
        &[],
    );
    assert!(assess(evidence(&node, 0)).is_new);

    // The conditions are dropped if they cannot be decoded.
    node.status.as_mut().unwrap().conditions.clear();
    assert!(!assess(evidence(&node, 0)).is_new);
    assert_eq!(summarize(evidence(&node, 0)), "unknown unknown");
}

#[rstest]
#[case(UpdateStep::Staging, 0, "yes yes")]
#[case(UpdateStep::ReplacingOVS, 89, "yes restarting")]
#[case(UpdateStep::ReplacingOVS, 90, "yes yes")]
fn waiting_replacement_pod_is_not_a_restart(
    #[case] step: UpdateStep,
    #[case] now: i64,
    #[case] result: &str,
) {
    let mut node = node(&[], &[]);
    node.spec.current_update = Some(planned_restart(step));
    let replacement = PodView {
        replacement: true,
        ..pod("new", false, 0)
    };
    let evidence = Evidence {
        pods: Some(&[pod("old", true, 0), replacement]),
        ..evidence(&node, now)
    };
    assert_eq!(summarize(evidence), result);
}

#[rstest]
#[case("old", "yes restarting")]
#[case("new", "yes yes")]
fn replaced_pod_may_stay_terminating(#[case] reporter: &str, #[case] expected: &str) {
    let mut node = node(&[], &[]);
    node.status.as_mut().unwrap().reported_by = Some(reporter.to_owned());
    let old = PodView {
        terminating: true,
        ..pod("old", true, 0)
    };
    let evidence = Evidence {
        pods: Some(&[old, pod("new", true, 1)]),
        ..evidence(&node, 1000)
    };
    assert_eq!(summarize(evidence), expected);
}

#[rstest]
#[case(89, "unknown restarting")]
#[case(90, "unknown unknown")]
fn slow_pod_is_a_restart(#[case] now: i64, #[case] expected: &str) {
    let mut node = node(&[], &[]);
    node.status.as_mut().unwrap().lifecycle = None;
    let evidence = Evidence {
        pods: Some(&[pod("p", false, 0)]),
        ..evidence(&node, now)
    };
    assert_eq!(summarize(evidence), expected);
}

#[test]
fn deleted_pod_is_a_restart() {
    let node = node(&[], &[]);
    let terminating = PodView {
        terminating: true,
        ..pod("p", true, 0)
    };
    let evidence = Evidence {
        pods: Some(&[terminating]),
        ..evidence(&node, 0)
    };
    assert_eq!(summarize(evidence), "yes restarting");
}

#[rstest]
#[case::up("UplinksReady True UplinksUp", &[], false)]
#[case::manual_uplink_down(UPLINK_DOWN, &["b"], false)]
#[case::declared_uplink_down(UPLINK_DOWN, &["a"], true)]
#[case::not_observed("UplinksReady True NotObserved", &[], true)]
#[case::refused("UplinksReady False UplinkRefused", &[], true)]
fn first_announcement_needs_declared_uplinks(
    #[case] condition: &str,
    #[case] failed: &[&str],
    #[case] expected: bool,
) {
    let mut node = node(&[condition], failed);
    assert_eq!(awaited_uplinks(&node, &node.spec, false), None);

    node.spec.gateway_flag.set(false);
    assert_eq!(awaited_uplinks(&node, &node.spec, true).is_some(), expected);
    assert!(awaited_uplinks(&node, &node.spec, false).is_some());

    let mut undeclared = node.spec.clone();
    undeclared.uplink_overrides = Some("a=".to_owned());
    assert_eq!(awaited_uplinks(&node, &undeclared, false), None);
}
