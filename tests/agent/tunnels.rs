//! After a restart of `ovs-vswitchd` the node is ready when the sessions of its tunnels are up again.
use crate::fixture::{NODE, Stage};
use test_support::daemon::run;
use test_support::until;
use test_support::world::SOON;

#[test]
fn a_tunnel_that_forwarded_before_a_restart_is_waited_for_and_named_until_its_session_is_up() {
    let stage = Stage::applied("agent-tunnels");
    let node = stage.world.node(NODE);
    let pod = stage.pod_uid();
    let vswitchd = stage.start_vswitchd_as_process_1(&pod);
    stage.wait_condition("OVSReady", "True/Running");
    // Not br-int: there is no ovn-controller here whose flows a flag would wait for.
    for (bridge, port, peer) in [("br-near", "near", "far"), ("br-far", "far", "near")] {
        let peer = format!("options:peer={peer}");
        let port = [
            "add-port",
            bridge,
            port,
            "--",
            "set",
            "interface",
            port,
            "type=patch",
            &peer,
            "bfd:enable=true",
        ];
        node.vsctl(&[&["add-br", bridge, "--"], &port[..]].concat());
    }
    let control = node
        .ovs_rundir
        .join("ovs-vswitchd.ctl")
        .display()
        .to_string();
    // One end is up a packet before the other.
    until("both ends of the session to be up", SOON, || {
        let shown = run(
            std::process::Command::new("ovs-appctl").args(["-t", &control, "bfd/show"]),
            SOON,
        )?;
        if shown.matches("Local Session State: up").count() == 2 {
            Ok(())
        } else {
            Err(shown)
        }
    });

    stage.stop_vswitchd(&pod, vswitchd);
    node.vsctl(&["--no-wait", "set", "interface", "far", "bfd:enable=false"]);
    let _vswitchd = stage.start_vswitchd_as_process_1(&pod);
    let shown = stage.wait_condition("OVSReady", "False/TunnelsOnTheirWay");
    assert!(shown.ends_with("no BFD session yet: far, near"), "{shown}");
    node.vsctl(&["--no-wait", "set", "interface", "far", "bfd:enable=true"]);
    stage.wait_condition("OVSReady", "True/Running");
}
