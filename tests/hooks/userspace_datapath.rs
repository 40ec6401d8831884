//! `datapath_type=netdev`: the datapath is part of `ovs-vswitchd`, so a restart interrupts traffic.
//!
//! The test pings between network namespaces and does not need the kernel module.

use std::process::Command;

use serde_json::Value;
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

use crate::containers::{start_controller, start_database_behind_hook, stop};
use crate::network::{Network, ip};
use crate::node::{CONTROLLER, Container, Node, OVSDB, VSWITCHD, appctl, flag, run, wait_until};

const PING_SAMPLE_PERIOD: &str = "0.3s";

/// Two workloads, each connected to the node by a veth pair.
struct Workloads<'a> {
    node: &'a Node,
    networks: [Network; 2],
}

impl<'a> Workloads<'a> {
    fn new(node: &'a Node, host: &Network) -> Self {
        let networks = [Network::new("workload-1"), Network::new("workload-2")];
        for (number, network) in networks.iter().enumerate() {
            let port = format!("p{number}");
            let address = format!("192.0.2.{}/24", number + 1);
            ip(&[
                "link",
                "add",
                &port,
                "netns",
                host.name(),
                "type",
                "veth",
                "peer",
                "name",
                "eth0",
                "netns",
                network.name(),
            ]);
            ip(&["-n", host.name(), "link", "set", &port, "up"]);
            ip(&[
                "-n",
                network.name(),
                "address",
                "add",
                &address,
                "dev",
                "eth0",
            ]);
            ip(&["-n", network.name(), "link", "set", "eth0", "up"]);
        }
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/packet-loss/traffic.c");
        run(Command::new("gcc")
            .args(["-O2", "-o"])
            .arg(node.path("traffic"))
            .arg(source));
        Self { node, networks }
    }

    /// Pings the second workload from the first, until more than ten packets were sent. Returns the
    /// numbers of sent and lost packets.
    fn ping(&self) -> (u64, u64) {
        poll_until("enough pings to be sent", DEFAULT_TIMEOUT, || {
            let output = Command::new("timeout")
                .args([PING_SAMPLE_PERIOD, "nsenter"])
                .arg(format!("--net={}", self.networks[0].path().display()))
                .arg(self.node.path("traffic"))
                .args(["echo", "192.0.2.2", "10000"])
                .output()?;
            let report: Value = serde_json::from_slice(&output.stdout)?;
            let sent = report["sent"].as_u64().unwrap();
            anyhow::ensure!(sent > 10, "{report}");
            Ok((sent, report["lost"].as_u64().unwrap()))
        })
    }

    #[track_caller]
    fn wait_for_connectivity(&self) {
        wait_until("the workloads reach each other", || {
            let (_sent, lost) = self.ping();
            lost == 0
        });
    }
}

#[track_caller]
fn assert_userspace_datapath(node: &Node) {
    let datapaths = appctl(node, &["dpif/show"]);
    assert!(datapaths.starts_with("netdev@ovs-netdev:"), "{datapaths}");
}

fn start_switch(node: &Node) -> Container {
    let container = node.hook_start_in(&["env"], VSWITCHD, "exec ovs-vswitchd --pidfile", &[]);
    node.wait_for_bridges();
    container
}

#[test]
fn rollout_restores_connectivity() {
    let mut node = Node::new();
    let host = Network::new("node");
    node.network = Some(host.path());
    let workloads = Workloads::new(&node, &host);
    // A kernel datapath that no bridge uses is no reason for a warm restart.
    ip(&[
        "-n",
        host.name(),
        "link",
        "add",
        "ovs-system",
        "type",
        "veth",
    ]);

    let database = start_database_behind_hook(&node);
    node.vsctl("--no-wait add-br br-int -- set bridge br-int datapath_type=netdev");
    let switch = start_switch(&node);
    node.vsctl("add-port br-int p0 -- add-port br-int p1");
    workloads.wait_for_connectivity();
    assert_userspace_datapath(&node);
    let before = node.database();

    stop(&node, VSWITCHD, switch);
    stop(&node, OVSDB, database);

    // This also shows that the pings have no other path than the datapath.
    let (sent, lost) = workloads.ping();
    assert_eq!(lost, sent);

    let _database = start_database_behind_hook(&node);
    let _switch = start_switch(&node);

    // There are no kernel flows to preserve.
    assert_eq!(flag(&node), "");
    workloads.wait_for_connectivity();
    assert_eq!(node.database(), before);
    assert_userspace_datapath(&node);

    // Starting `ovn-controller` does not begin a warm restart of `ovs-vswitchd`.
    let _controller = start_controller(&node);
    wait_until("ovn-controller runs", || node.pid(CONTROLLER).is_some());
    assert_eq!(flag(&node), "");
    assert_eq!(node.restart_state(VSWITCHD), "");
}
