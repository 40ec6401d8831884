//! A gateway keeps its ports when only `ovsdb-server` restarts, although `Interface.bfd_status` is
//! lost with that daemon.

use nix::sys::signal::Signal;
use test_support::central::{Central, Topology};

use crate::containers::{DATABASE_SCRIPT, start_database_behind_hook, start_switch};
use crate::node::{CONTROLLER, Node, OVSDB, VSWITCHD, appctl, kill_process, ofctl, wait_until};

const NODE_ADDRESS: &str = "192.0.2.1";
const PEER_ADDRESS: &str = "192.0.2.2";
const PEER_MAC: &str = "0a:00:00:00:00:02";

/// Returns the packets for the peer to the node, so that the BFD session of their tunnel comes up.
/// They get the peer's address as their source, because a tunnel may check both of its endpoints.
fn reflect_tunnel(node: &Node) {
    node.vsctl(&format!(
        "add-br br-phy -- set bridge br-phy other_config:hwaddr=\"{PEER_MAC}\" \
         -- set open . external_ids:ovn-encap-ip={NODE_ADDRESS}"
    ));
    let network = format!("{NODE_ADDRESS}/24");
    appctl(node, &["netdev-dummy/ip4addr", "br-phy", &network]);
    appctl(node, &["ovs/route/add", &network, "br-phy"]);
    appctl(node, &["tnl/neigh/set", "br-phy", PEER_ADDRESS, PEER_MAC]);
    let flow = format!("ip,actions=mod_nw_src:{PEER_ADDRESS},mod_nw_dst:{NODE_ADDRESS},in_port");
    ofctl(node, &["add-flow", "br-phy", &flow]);
}

/// Waits until `ovn-controller` has acted on the local database. It then copies `token` from there.
fn wait_for_controller(node: &Node, central: &Central, token: &str) {
    node.vsctl(&format!(
        "--no-wait set open . external_ids:ovn-cms-options={token}"
    ));
    wait_until("ovn-controller has read the database", || {
        let options = central.sbctl(&["get", "chassis", "id-1", "other_config:ovn-cms-options"]);
        options.contains(token)
    });
}

#[test]
fn gateway_keeps_its_ports() {
    let node = Node::new();
    let central = Central::start(Topology::default(), &node.path("logs"));
    central.sbctl(&["chassis-add", "peer", "geneve", PEER_ADDRESS]);
    central.seed_gateway_ports("router", 1, &[("id-1", 2), ("peer", 1)]);
    let mut database = start_database_behind_hook(&node);
    node.configure(&central.southbound.addresses());
    let switch = start_switch(&node, "exec SWITCH", &[]);
    reflect_tunnel(&node);
    let tls = central.client.ovs_arguments().join(" ");
    let script = format!("exec ovn-controller --pidfile {tls}");
    let controller = node.hook_start_in(&["env"], CONTROLLER, &script, &[]);
    controller.wait_for_log("Claiming lport cr-router-p0");
    node.vsctl("wait-until interface ovn-peer-0 bfd_status:state=up");
    wait_for_controller(&node, &central, "before");
    let offset = controller.log().len();

    // Both daemons reconnect at about the same time. The signals let ovn-controller win that race.
    let controller_pid = node.pid(CONTROLLER).unwrap();
    controller.signal_pid(controller_pid, Signal::SIGSTOP);
    kill_process(node.pid(OVSDB));
    assert_eq!(database.exit_code(), 137);
    let database = node.hook_start(OVSDB, DATABASE_SCRIPT, &[]);
    database.wait_for_log("restored the BFD status");
    switch.signal_pid(node.pid(VSWITCHD).unwrap(), Signal::SIGSTOP);
    controller.signal_pid(controller_pid, Signal::SIGCONT);

    wait_for_controller(&node, &central, "after");
    let log = controller.log().split_off(offset);
    assert!(!log.contains("Releasing lport"), "{log}");
}
