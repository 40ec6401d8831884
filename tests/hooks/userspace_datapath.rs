//! `datapathType: netdev`: the datapath is part of `ovs-vswitchd`, so a restart interrupts traffic
//! and the new pod only starts after the old one has terminated.
//!
//! The test pings between network namespaces and does not need the kernel module.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::node::{
    CONTROLLER, Container, Node, OVSDB, Pod, VSWITCHD, appctl, assert_stays, run, wait_until,
};
use super::warm_restart::{flag, handover};

const PING_SAMPLE_PERIOD: Duration = Duration::from_millis(300);

/// A network namespace that is deleted on drop.
pub struct Network(String);

impl Network {
    pub fn new(name: &str) -> Self {
        let name = format!("{name}-{}", std::process::id());
        ip(&["netns", "add", &name]);
        ip(&["-n", &name, "link", "set", "lo", "up"]);
        Self(name)
    }

    pub fn name(&self) -> &str {
        &self.0
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.0)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = Command::new("ip")
            .args(["netns", "delete", &self.0])
            .status();
    }
}

#[track_caller]
pub fn ip(arguments: &[&str]) {
    run(Command::new("ip").args(arguments));
}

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
                "link", "add", &port, "netns", &host.0, "type", "veth", "peer", "name", "eth0",
                "netns", &network.0,
            ]);
            ip(&["-n", &host.0, "link", "set", &port, "up"]);
            ip(&["-n", &network.0, "address", "add", &address, "dev", "eth0"]);
            ip(&["-n", &network.0, "link", "set", "eth0", "up"]);
        }
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/packet-loss/traffic.c");
        run(Command::new("gcc")
            .args(["-O2", "-o"])
            .arg(node.path("traffic"))
            .arg(source));
        Self { node, networks }
    }

    /// Starts pinging the second workload from the first, a hundred times per second.
    fn start_ping(&self) -> Child {
        Command::new("nsenter")
            .arg(format!("--net={}", self.networks[0].path().display()))
            .arg(self.node.path("traffic"))
            .args(["echo", "192.0.2.2", "10000"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Stops the ping, and returns the numbers of sent and lost packets.
    fn stop_ping(ping: Child) -> (u64, u64) {
        kill(Pid::from_raw(ping.id() as i32), Signal::SIGTERM).unwrap();
        let output = ping.wait_with_output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        (
            report["sent"].as_u64().unwrap(),
            report["lost"].as_u64().unwrap(),
        )
    }

    #[track_caller]
    fn wait_for_connectivity(&self) {
        wait_until("the workloads reach each other", || {
            let ping = self.start_ping();
            std::thread::sleep(PING_SAMPLE_PERIOD);
            let (sent, lost) = Self::stop_ping(ping);
            sent > 10 && lost == 0
        });
    }
}

#[track_caller]
fn assert_userspace_datapath(node: &Node) {
    let datapaths = appctl(node, &["dpif/show"]);
    assert!(datapaths.starts_with("netdev@ovs-netdev:"), "{datapaths}");
}

fn start(pod: &Pod<'_>) -> [Container; 2] {
    [pod.start(OVSDB), pod.start(VSWITCHD)]
}

#[test]
fn rollout_restores_connectivity() {
    let mut node = Node::new();
    let host = Network::new("node");
    node.network = Some(host.path());
    let workloads = Workloads::new(&node, &host);

    let old = node.pod("pod-a");
    let mut containers = start(&old);
    wait_until("the database responds", || {
        node.try_vsctl("--no-wait init").is_ok()
    });

    // Like the agent, create the bridge before the settings are complete.
    node.vsctl("--no-wait add-br br-int -- set bridge br-int datapath_type=netdev");
    node.configure("unix:/nonexistent");
    old.wait_until_ready(VSWITCHD);
    node.vsctl("add-port br-int p0 -- add-port br-int p1");
    workloads.wait_for_connectivity();
    assert_userspace_datapath(&node);
    let database = node.database();

    // With `maxSurge: 0`, the old pod terminates before the new one starts.
    let ping = workloads.start_ping();

    for daemon in [VSWITCHD, OVSDB] {
        let hook = old.pre_stop(daemon);
        assert_eq!(hook.code, 0, "{}", hook.text);
    }

    for container in &mut containers {
        assert_eq!(container.terminate(), 0);
    }
    let new = node.pod("pod-b");
    let running = start(&new);
    new.wait_until_ready(VSWITCHD);

    // There are no kernel flows to preserve.
    assert_eq!(flag(&node), "");

    for vswitchd in [&containers[1], &running[1]] {
        assert!(
            !vswitchd.log().contains("kernel module openvswitch"),
            "{}",
            vswitchd.log()
        );
    }
    workloads.wait_for_connectivity();
    let (sent, lost) = Workloads::stop_ping(ping);
    eprintln!("the rollout lost {lost} of {sent} pings");
    assert!(sent > lost);
    assert_eq!(node.database(), database);
    assert_userspace_datapath(&node);

    // Starting `ovn-controller` does not begin a handover of `ovs-vswitchd`.
    let _controller = new.start(CONTROLLER);
    wait_until("ovn-controller runs", || node.pid(CONTROLLER).is_some());
    assert_stays("nothing is held", Duration::from_millis(500), || {
        flag(&node).is_empty() && handover(&node, VSWITCHD).is_empty()
    });
}
