//! The agent acknowledges a sync request only while both real daemons respond.

use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rstest::rstest;
use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::logs::wait_for_next_run;
use test_support::poll_until_true;
use test_support::world::DEFAULT_TIMEOUT;

fn request_sync(fixture: &Fixture, number: i64) {
    let status = json!({"lifecycle": {"syncGeneration": number}});
    fixture.world.merge_node_status(NODE, status);
}

fn is_acknowledged(fixture: &Fixture, number: i64) -> bool {
    fixture.chassis_node()["status"]["observedSyncGeneration"] == number
}

fn read_pid(rundir: &Path, daemon: &str) -> Pid {
    let pid = std::fs::read_to_string(rundir.join(format!("{daemon}.pid"))).unwrap();
    Pid::from_raw(pid.trim().parse().unwrap())
}

#[rstest]
#[case::ovn_controller("ovn-controller", "ControllerReady")]
#[case::vswitchd("ovs-vswitchd", "OVSReady")]
fn busy_daemon_delays_the_acknowledgement(#[case] daemon: &str, #[case] condition: &str) {
    let fixture = Fixture::applied(&format!("sync-{daemon}"));
    request_sync(&fixture, 1);
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("OVSReady", "True");
    assert!(!is_acknowledged(&fixture, 1));

    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True");
    poll_until_true("the first sync", DEFAULT_TIMEOUT, || {
        is_acknowledged(&fixture, 1)
    });
    let node = fixture.world.node(NODE);
    let rundir = match daemon {
        "ovn-controller" => &node.ovn_rundir,
        _ => &node.ovs_rundir,
    };
    let pid = read_pid(rundir, daemon);
    kill(pid, Signal::SIGSTOP).unwrap();
    request_sync(&fixture, 2);
    fixture.wait_condition(condition, "False/NotResponding");
    assert!(is_acknowledged(&fixture, 1));

    kill(pid, Signal::SIGCONT).unwrap();
    poll_until_true("the second sync", DEFAULT_TIMEOUT, || {
        is_acknowledged(&fixture, 2)
    });
}

/// Both daemons respond promptly while the switch receives a large bundle. A busy cloud may always
/// have a small one on its way.
#[rstest]
#[case::small(100, false)]
#[case::large(10_000, true)]
fn only_a_large_bundle_delays_the_acknowledgement(#[case] flows: usize, #[case] is_delayed: bool) {
    let fixture = Fixture::applied_with_northd(&format!("sync-bundle-{flows}"));
    let node = fixture.world.node(NODE);
    let vswitchd = node.start_vswitchd();
    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True");
    fixture.create_workloads(flows);

    // `ovn-controller` answers the control requests for the paused switch.
    let [switch_socket, controller_socket] = [
        (&node.ovs_rundir, "ovs-vswitchd"),
        (&node.ovn_rundir, "ovn-controller"),
    ]
    .map(|(rundir, daemon)| rundir.join(format!("{daemon}.{}.ctl", read_pid(rundir, daemon))));
    std::os::unix::fs::symlink(controller_socket, switch_socket).unwrap();
    vswitchd.pause();
    let change = ["--wait=sb", "acl-del", "secured"];
    fixture.world.central.nbctl(&change);
    wait_for_next_run("probed the daemons", || fixture.agent_log());

    request_sync(&fixture, 1);
    if is_delayed {
        wait_for_next_run("probed the daemons", || fixture.agent_log());
        assert!(!is_acknowledged(&fixture, 1));
        vswitchd.resume();
    }
    poll_until_true("the sync", DEFAULT_TIMEOUT, || is_acknowledged(&fixture, 1));
}

#[test]
fn ovn_controller_recomputes_once_for_a_request() {
    let fixture = Fixture::applied("sync-recompute");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    let _controller = fixture.start_ovn_controller();
    let count_recomputes = || fixture.agent_log().matches("recomputes its flows").count();

    for (generation, recompute_generation, expected) in
        [(1, None, 0), (3, Some(2), 1), (4, Some(2), 1)]
    {
        let lifecycle =
            json!({"syncGeneration": generation, "recomputeGeneration": recompute_generation});
        let status = json!({"lifecycle": lifecycle});
        fixture.world.merge_node_status(NODE, status);
        poll_until_true("the sync", DEFAULT_TIMEOUT, || {
            is_acknowledged(&fixture, generation)
        });
        assert_eq!(count_recomputes(), expected);
    }
}
