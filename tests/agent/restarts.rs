//! The agent ends restarts of `ovs-vswitchd` by what it sees of the flows, and says so for as long as they are away.
use std::fmt::Write;
use std::fs::File;
use std::process::Command;

use crate::fixture::{NODE, Stage};
use test_support::daemon::run;
use test_support::until;
use test_support::world::SOON;

/// As a restart finds it; its flows are gone with the daemon before.
const ADD_BRIDGE: [&str; 7] = [
    "add-br",
    "br-int",
    "--",
    "set",
    "bridge",
    "br-int",
    "fail-mode=secure",
];

#[track_caller]
fn until_agent_says(stage: &Stage, what: &str) {
    until_agent_says_again(stage, what, 0);
}

/// Waits for a line behind the first `known` bytes of the log.
#[track_caller]
fn until_agent_says_again(stage: &Stage, what: &str, known: usize) {
    until(what, SOON, || {
        if stage.agent_log()[known..].contains(what) {
            Ok(())
        } else {
            Err(stage.agent_log())
        }
    });
}

fn ofctl(stage: &Stage, arguments: &[&str]) -> String {
    let mut tool = Command::new("ovs-ofctl");
    run(
        tool.env("OVS_RUNDIR", &stage.world.node(NODE).ovs_rundir)
            .args(arguments),
        SOON,
    )
    .unwrap()
}

#[test]
fn flow_restore_wait_ends_when_the_flows_of_a_running_ovn_controller_are_back_in() {
    let stage = Stage::applied("agent-flag");
    let pod = stage.pod_uid();
    let vswitchd = stage.start_vswitchd_as_process_1(&pod);
    let _controller = stage.start_ovn_controller();
    until_agent_says(&stage, "ovn-controller's start is over (FlowsAreIn)");
    let known = stage.agent_log().len();
    stage.stop_vswitchd(&pod, vswitchd);
    let vswitchd = stage.start_vswitchd_as_process_1(&pod);
    until_agent_says_again(&stage, "flow-restore-wait is over (FlowsAreIn)", known);
    stage.wait_condition("OVSReady", "True/Running");
    assert!(ofctl(&stage, &["dump-flows", "br-int", "table=0"]).contains("duration="));
    assert!(
        !vswitchd.log().contains("the watchdog took it away"),
        "{}",
        vswitchd.log()
    );
}

#[test]
fn the_flows_are_found_in_a_bridge_of_another_name() {
    let stage = Stage::applied("agent-bridge");
    stage.set(&["ovn-bridge=br-own"]);
    let _vswitchd = stage.start_vswitchd_as_process_1(&stage.pod_uid());
    let _controller = stage.start_ovn_controller();
    until_agent_says(&stage, "ovn-controller's start is over (FlowsAreIn)");
    stage.wait_condition("ControllerReady", "True/Connected");
}

#[test]
fn a_hundred_thousand_flows_are_found_in_as_fast_as_a_few() {
    let stage = Stage::applied("agent-many-flows");
    let node = stage.world.node(NODE);
    node.vsctl(&ADD_BRIDGE);
    let _vswitchd = stage.start_vswitchd_as_process_1(&stage.pod_uid());
    stage.wait_condition("OVSReady", "False/FlowRestoreWait");

    // This test is the ovn-controller.
    let lock = File::create(node.run_dir.join("ovn-controller.lock")).unwrap();
    lock.lock().unwrap();
    let mut flows = String::from("table=0,priority=0,actions=resubmit(,8)\n");
    for number in 0..100_000_u32 {
        let address = std::net::Ipv4Addr::from(0x0a00_0000 + number);
        let (table, metadata) = (8 + number % 50, number % 500);
        writeln!(flows, "cookie={number:#x},table={table},priority=100,ip,metadata={metadata:#x},nw_dst={address},actions=load:{number:#x}->NXM_NX_REG0[],resubmit(,{})", table + 1).unwrap();
    }
    let file = node.folder.join("flows");
    std::fs::write(&file, flows).unwrap();
    ofctl(
        &stage,
        &[
            "--bundle",
            "add-flows",
            "br-int",
            &file.display().to_string(),
        ],
    );
    let begun = std::time::Instant::now();
    ofctl(&stage, &["dump-flows", "br-int"]);
    eprintln!("a dump of all flows takes {:?}", begun.elapsed());
    until_agent_says(&stage, "flow-restore-wait is over (FlowsAreIn)");
    let count = ofctl(&stage, &["dump-aggregate", "br-int"]);
    assert!(count.contains("flow_count=100001"), "{count}");
}

#[test]
fn field05_a_node_whose_flows_never_came_is_not_ready_until_they_do() {
    let stage = Stage::applied("agent-late");
    let node = stage.world.node(NODE);
    node.vsctl(&ADD_BRIDGE);
    let vswitchd =
        stage.start_vswitchd_for(&stage.pod_uid(), &["--flow-restore-wait-at-most-ms=1000"]);
    let shown = stage.wait_condition("OVSReady", "False/FlowRestoreOverdue");
    assert!(
        vswitchd.log().contains("the watchdog took it away"),
        "{}",
        vswitchd.log()
    );
    assert!(shown.contains("still are not"), "{shown}");
    let _controller = stage.start_ovn_controller();
    stage.wait_condition("OVSReady", "True/Running");
    stage.wait_condition("ControllerReady", "True/Connected");

    // The same for a start of ovn-controller; its time is over by what is noted.
    until_agent_says(&stage, "ovn-controller's start is over (FlowsAreIn)");
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    let now = uptime
        .split_whitespace()
        .next()
        .unwrap()
        .parse::<f64>()
        .unwrap();
    std::fs::write(
        node.run_dir.join("ovn-controller.hand-over"),
        format!("overdue {:.0}\n", now * 1000.0),
    )
    .unwrap();
    stage.wait_condition("ControllerReady", "False/FlowsOverdue");
    ofctl(&stage, &["del-flows", "br-int"]);
    ofctl(&stage, &["add-flow", "br-int", "priority=0,actions=drop"]);
    stage.wait_condition("ControllerReady", "True/Connected");
}
