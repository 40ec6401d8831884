//! The agent completes warm restarts once the flows are installed, and reports missing flows.

use std::fmt::Write;
use std::fs::File;

use crate::fixture::{Fixture, NODE};
use test_support::poll_until;
use test_support::timers::Timer;
use test_support::world::DEFAULT_TIMEOUT;

/// Creates the bridge as a restart finds it: configured, but without flows.
const ADD_BRIDGE: &str = "add-br br-int -- set bridge br-int fail-mode=secure";

#[track_caller]
fn wait_for_log(fixture: &Fixture, message: &str) {
    wait_for_log_after(fixture, message, 0);
}

/// Waits for `message` in the agent's log after the first `offset` bytes.
#[track_caller]
fn wait_for_log_after(fixture: &Fixture, message: &str, offset: usize) {
    poll_until(message, DEFAULT_TIMEOUT, || {
        if fixture.agent_log()[offset..].contains(message) {
            Ok(())
        } else {
            Err(fixture.agent_log())
        }
    });
}

fn ofctl(fixture: &Fixture, args: &[&str]) -> String {
    fixture.ofctl(args).unwrap()
}

#[test]
fn clears_flow_restore_wait() {
    let fixture = Fixture::applied("agent-flag");
    let vswitchd = fixture.start_vswitchd(&[]);
    let _controller = fixture.start_ovn_controller();
    wait_for_log(
        &fixture,
        "ovn-controller startup completed (FlowsInstalled)",
    );
    let offset = fixture.agent_log().len();
    fixture.stop_vswitchd(vswitchd);
    let vswitchd = fixture.start_vswitchd(&[]);
    wait_for_log_after(
        &fixture,
        "flow-restore-wait completed (FlowsInstalled)",
        offset,
    );
    fixture.wait_condition("OVSReady", "True/Running");
    assert!(ofctl(&fixture, &["dump-flows", "br-int", "table=0"]).contains("duration="));
    assert!(
        !vswitchd
            .log()
            .contains("the watchdog cleared flow-restore-wait"),
        "{}",
        vswitchd.log()
    );
}

#[test]
fn supports_custom_bridge_name() {
    let fixture = Fixture::applied("agent-bridge");

    fixture.set_external_ids(&["ovn-bridge=br-own"]);
    let _vswitchd = fixture.start_vswitchd(&[]);
    let _controller = fixture.start_ovn_controller();
    wait_for_log(
        &fixture,
        "ovn-controller startup completed (FlowsInstalled)",
    );
    fixture.wait_condition("ControllerReady", "True/Connected");
}

#[test]
fn handles_100k_flows() {
    let fixture = Fixture::applied("agent-many-flows");
    let node = fixture.world.node(NODE);
    fixture.vsctl(ADD_BRIDGE);
    let _vswitchd = fixture.start_vswitchd(&[]);
    fixture.wait_condition("OVSReady", "False/FlowRestoreWait");

    // The test takes the role of ovn-controller.
    let lock = File::create(node.run_dir.join("ovn-controller.lock")).unwrap();
    lock.lock().unwrap();
    let mut flows = String::from("table=0,priority=0,actions=drop\n");
    for number in 0..100_000_u32 {
        let address = std::net::Ipv4Addr::from(0x0a00_0000 + number);
        let table = 8 + number % 50;
        let metadata = number % 500;
        writeln!(
            flows,
            "cookie={number:#x},table={table},priority=100,ip,metadata={metadata:#x},\
             nw_dst={address},actions=load:{number:#x}->NXM_NX_REG0[],resubmit(,{})",
            table + 1
        )
        .unwrap();
    }
    let file = node.dir.join("flows");
    std::fs::write(&file, flows).unwrap();
    ofctl(
        &fixture,
        &[
            "--bundle",
            "add-flows",
            "br-int",
            &file.display().to_string(),
        ],
    );
    let started_at = std::time::Instant::now();
    ofctl(&fixture, &["dump-flows", "br-int"]);
    eprintln!("a dump of all flows takes {:?}", started_at.elapsed());
    wait_for_log(&fixture, "flow-restore-wait completed (FlowsInstalled)");
    let count = ofctl(&fixture, &["dump-aggregate", "br-int"]);
    assert!(count.contains("flow_count=100001"), "{count}");
}

/// The first flow of a running `ovn-controller` ends the wait, so it must come with all others.
#[test]
fn running_controller_refills_all_at_once() {
    let fixture = Fixture::applied_with_northd("agent-refill");
    let vswitchd = fixture.start_vswitchd(&[]);
    let _controller = fixture.start_ovn_controller();
    wait_for_log(
        &fixture,
        "ovn-controller startup completed (FlowsInstalled)",
    );
    fixture.create_workloads(5000);
    let flows = fixture.count_flows().unwrap();
    assert!(flows > 5000, "{flows}");

    let offset = fixture.agent_log().len();
    fixture.stop_vswitchd(vswitchd);
    let _vswitchd = fixture.start_vswitchd(&[]);
    assert_eq!(fixture.wait_for_first_flows(), flows);
    wait_for_log_after(
        &fixture,
        "flow-restore-wait completed (FlowsInstalled)",
        offset,
    );
}

#[test]
fn foreign_flows_do_not_end_the_wait() {
    let fixture = Fixture::applied("agent-foreign-flow");
    let node = fixture.world.node(NODE);
    // An ovn-controller that runs, but installs nothing.
    let lock = File::create(node.run_dir.join("ovn-controller.lock")).unwrap();
    lock.lock().unwrap();

    // Without `fail-mode=secure`, the switch adds a flow itself.
    fixture.vsctl("add-br br-int");
    let _vswitchd = fixture.start_vswitchd(&[Timer::new("WATCHDOG_TIMEOUT", 3000)]);
    fixture.wait_for_first_flows();
    ofctl(&fixture, &["add-flow", "br-int", "priority=9,actions=drop"]);

    fixture.wait_condition("OVSReady", "False/FlowRestoreOverdue");
}

#[test]
fn not_ready_until_flows_installed() {
    let fixture = Fixture::applied("agent-late");
    let node = fixture.world.node(NODE);
    fixture.vsctl(ADD_BRIDGE);
    let vswitchd = fixture.start_vswitchd(&[Timer::new("WATCHDOG_TIMEOUT", 1000)]);
    let condition = fixture.wait_condition("OVSReady", "False/FlowRestoreOverdue");
    assert!(
        vswitchd
            .log()
            .contains("the watchdog cleared flow-restore-wait"),
        "{}",
        vswitchd.log()
    );
    assert!(condition.contains("still missing"), "{condition}");
    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("OVSReady", "True/Running");
    fixture.wait_condition("ControllerReady", "True/Connected");

    // Simulate an overdue start of ovn-controller by writing its restart file.
    wait_for_log(
        &fixture,
        "ovn-controller startup completed (FlowsInstalled)",
    );
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    let now = uptime
        .split_whitespace()
        .next()
        .unwrap()
        .parse::<f64>()
        .unwrap();
    std::fs::write(
        node.run_dir.join("ovn-controller.restart"),
        format!("overdue {:.0}\n", now * 1000.0),
    )
    .unwrap();
    fixture.wait_condition("ControllerReady", "False/FlowsOverdue");
    ofctl(&fixture, &["del-flows", "br-int"]);
    ofctl(&fixture, &["add-flow", "br-int", "priority=0,actions=drop"]);
    fixture.wait_condition("ControllerReady", "True/Connected");
}
