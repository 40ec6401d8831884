//! The agent passes a barrier only while a real `ovn-controller` responds.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::poll_until_true;
use test_support::world::DEFAULT_TIMEOUT;

fn request_barrier(fixture: &Fixture, number: i64) {
    let status = json!({"lifecycle": {"barrier": number}});
    fixture.world.merge_node_status(NODE, status);
}

fn has_passed(fixture: &Fixture, number: i64) -> bool {
    fixture.chassis_node()["status"]["passedBarrier"] == number
}

#[test]
fn busy_ovn_controller_holds_the_barrier() {
    let fixture = Fixture::applied("agent-barrier");
    request_barrier(&fixture, 1);
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("OVSReady", "True");
    assert!(!has_passed(&fixture, 1));

    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True");
    poll_until_true("the first barrier", DEFAULT_TIMEOUT, || {
        has_passed(&fixture, 1)
    });
    let pid_file = fixture
        .world
        .node(NODE)
        .ovn_rundir
        .join("ovn-controller.pid");
    let pid = std::fs::read_to_string(pid_file).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    request_barrier(&fixture, 2);
    fixture.wait_condition("ControllerReady", "False/NotResponding");
    assert!(has_passed(&fixture, 1));

    kill(pid, Signal::SIGCONT).unwrap();
    poll_until_true("the second barrier", DEFAULT_TIMEOUT, || {
        has_passed(&fixture, 2)
    });
}
