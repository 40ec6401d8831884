//! What the operator's entrypoints and hooks add to a warm restart, and that they take part in it.

use crate::network::Network;
use crate::node::{
    CONTROLLER, Node, OVSDB, VSWITCHD, appctl, fill_bridge, flag, ofctl, wait_until,
};

/// Returns the timestamp in the daemon's warm restart state.
fn phase_start_ms(node: &Node, daemon: &str) -> u64 {
    let state = node.restart_state(daemon);
    let (_phase, since) = state.trim().split_once(' ').unwrap();
    since.parse().unwrap()
}

#[test]
fn stop_waits_for_flow_install() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    fill_bridge(&node);
    let _controller = pod.start(CONTROLLER);
    wait_until("its start is recorded", || {
        node.restart_state(CONTROLLER)
            .starts_with("waiting-for-flows ")
    });

    // No agent reports the flows as installed, so the hook waits for half of its timeout.
    let hook = pod.pre_stop_with_timeout(VSWITCHD, 6);
    assert_eq!(hook.code, 0, "{}", hook.text);
    assert!(
        hook.text
            .contains("waiting for the warm restart of ovn-controller"),
        "{}",
        hook.text
    );
    assert!(phase_start_ms(&node, VSWITCHD) >= phase_start_ms(&node, CONTROLLER) + 3000);
    assert_eq!(node.pid(VSWITCHD), None);
    assert!(node.restart_state(VSWITCHD).starts_with("stopping "));
    assert_eq!(containers[1].terminate(), 0);

    // Only a start sets the flag.
    assert_eq!(flag(&node), "");
}

#[test]
fn next_switch_gets_the_flag_the_rules_and_the_tunnels() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    fill_bridge(&node);
    node.vsctl(
        "add-br br-ex -- add-port br-int peer -- set interface peer type=dummy bfd:enable=true",
    );
    ofctl(&node, &["add-flow", "br-ex", "priority=77,actions=drop"]);
    let control = node.path("ovs/ovs-vswitchd.ctl");
    let control = control.to_str().unwrap();
    appctl(
        &node,
        &["-t", control, "bfd/set-forwarding", "peer", "true"],
    );

    pod.pre_stop(VSWITCHD).assert(0, "stopped after");
    assert_eq!(containers[1].terminate(), 0);
    let switch = pod.start_as_pid_1(VSWITCHD, &[]);

    switch.wait_for_log("bridge br-ex: restored");
    assert!(ofctl(&node, &["dump-flows", "br-ex"]).contains("priority=77"));
    assert_eq!(flag(&node), "\"true\"");
    wait_until("the tunnel forwards", || {
        appctl(&node, &["-t", control, "bfd/show"]).contains("Forwarding: true")
    });
}

#[test]
fn userspace_datapath_needs_no_kernel_module() {
    let mut node = Node::new();
    let host = Network::new("no-module");
    node.network = Some(host.path());
    let pod = node.pod("pod-a");
    let _database = pod.start(OVSDB);
    let switch = pod.start(VSWITCHD);
    wait_until("the database responds", || {
        node.try_vsctl("--no-wait init").is_ok()
    });

    // Like the agent, create the bridge before the settings are complete.
    node.vsctl("--no-wait add-br br-int -- set bridge br-int datapath_type=netdev");
    node.configure("unix:/nonexistent");
    pod.wait_until_ready(VSWITCHD);

    let log = switch.log();
    assert!(!log.contains("kernel module openvswitch"), "{log}");
}

#[test]
fn wait_before_clear_does_not_pass_between_releases() {
    let key = "external_ids:ovn-ofctrl-wait-before-clear";
    let node = Node::new();
    let set_format_1 = || node.vsctl(&format!("--no-wait set open_vswitch . {key}=8000"));
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    set_format_1();
    pod.pre_stop(VSWITCHD).assert(0, "stopped after");
    assert_eq!(containers[1].terminate(), 0);

    let _switch = pod.start(VSWITCHD);
    pod.wait_until_ready(VSWITCHD);
    assert_eq!(node.setting(key), "");

    fill_bridge(&node);
    set_format_1();
    let _controller = pod.start(CONTROLLER);
    wait_until("ovn-controller runs", || node.pid(CONTROLLER).is_some());
    assert_eq!(node.setting(key), "\"300001\"");

    pod.pre_stop_with_timeout(CONTROLLER, 4)
        .assert(0, "stopped after");
    assert_eq!(node.setting(key), "");
}
