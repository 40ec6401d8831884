//! The agent completes the warm restarts that the operator's entrypoints begin.

use test_support::logs::wait_for_count;
use test_support::world::DEFAULT_TIMEOUT;

use super::fixture::applied_node;

#[test]
fn agent_and_entrypoints_complete_a_restart() {
    let fixture = applied_node("agent-operator-flag");
    let uid = fixture.pod_uid();
    let pod = fixture.pod(&uid);
    let vswitchd = pod.start_vswitchd();
    let _controller = fixture.pod("pod-ovn").start_ovn_controller();
    let started = "ovn-controller startup completed (FlowsInstalled)";
    wait_for_count(started, 1, || fixture.agent_log());

    let completed = "flow-restore-wait completed (FlowsInstalled)";
    let before = fixture.agent_log().matches(completed).count();
    let mut hook = pod.start_pre_stop("ovs-vswitchd");
    assert!(hook.wait(DEFAULT_TIMEOUT).success(), "{}", hook.log());
    drop(vswitchd);
    let _vswitchd = pod.start_vswitchd();

    wait_for_count(completed, before + 1, || fixture.agent_log());
    fixture.wait_condition("OVSReady", "True/Running");
}
