//! After a restart of `ovs-vswitchd`, the node is ready once its BFD sessions are up again.

use crate::fixture::{Fixture, NODE};
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

#[test]
fn waits_for_bfd_sessions() {
    let fixture = Fixture::applied("agent-tunnels");
    let node = fixture.world.node(NODE);
    let vswitchd = fixture.start_vswitchd(&[]);
    fixture.wait_condition("OVSReady", "True/Running");

    // Avoid br-int: flow-restore-wait would wait for an ovn-controller, and none is running.
    for (bridge, port, peer) in [("br-near", "near", "far"), ("br-far", "far", "near")] {
        fixture.vsctl(&format!(
            "add-br {bridge} -- add-port {bridge} {port} -- set interface {port} type=patch \
             options:peer={peer} bfd:enable=true"
        ));
    }

    // One end comes up a packet before the other.
    poll_until("both ends of the session to be up", DEFAULT_TIMEOUT, || {
        let output = fixture.appctl(&["bfd/show"])?;
        if output.matches("Local Session State: up").count() == 2 {
            Ok(())
        } else {
            anyhow::bail!(output)
        }
    });

    fixture.stop_vswitchd(vswitchd);
    node.vsctl(&["--no-wait", "set", "interface", "far", "bfd:enable=false"]);
    let _vswitchd = fixture.start_vswitchd(&[]);
    fixture.wait_condition("OVSReady", "False/BFDSessionsPending");
    node.vsctl(&["--no-wait", "set", "interface", "far", "bfd:enable=true"]);
    fixture.wait_condition("OVSReady", "True/Running");

    // A peer that fails afterwards has nothing to do with the restart. The new bridge triggers a
    // probe of the daemons.
    fixture.vsctl("set interface far bfd:enable=false");
    fixture.vsctl("wait-until interface near bfd_status:state=down");
    let before = fixture.chassis_node();
    fixture.vsctl("add-br br-new");
    fixture.assert_status_unchanged(&before);
}
