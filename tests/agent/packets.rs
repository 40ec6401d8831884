//! What workloads notice of a restart of `ovn-controller`.
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::fixture::{NODE, Stage};
use test_support::daemon::run;
use test_support::proxy::Line;
use test_support::until;
use test_support::world::SOON;

/// Two workloads on one logical switch. The second one takes what is for addresses that nobody knows.
struct Workloads<'a> {
    stage: &'a Stage,
    capture: std::path::PathBuf,
}

impl<'a> Workloads<'a> {
    fn new(stage: &'a Stage) -> Self {
        let node = stage.world.node(NODE);
        let capture = node.folder.join("p2.pcap");
        for port in ["p1", "p2"] {
            let iface = format!("external_ids:iface-id={port}");
            let capture = format!("options:tx_pcap={}", capture.display());
            let interface = [
                "--",
                "set",
                "interface",
                port,
                "type=dummy",
                &iface,
                &capture,
            ];
            let words = if port == "p2" {
                &interface[..]
            } else {
                &interface[..6]
            };
            node.vsctl(&[&["add-port", "br-int", port], words].concat());
        }
        let switch = [
            "ls-add", "sw", "--", "lsp-add", "sw", "p1", "--", "lsp-add", "sw", "p2",
        ];
        let addresses = [
            "--",
            "lsp-set-addresses",
            "p1",
            MAC,
            "--",
            "lsp-set-addresses",
            "p2",
            "unknown",
        ];
        stage
            .world
            .central
            .nbctl(&[&switch[..], &addresses].concat());
        Self { stage, capture }
    }

    /// One packet from the first to the second, to an address that stands for this connection: the datapath needs a flow of
    /// its own for each.
    fn send(&self, connection: u16) {
        let [high, low] = connection.to_be_bytes();
        let packet = format!(
            "eth(src={MAC},dst=0a:00:00:00:{high:02x}:{low:02x}),eth_type(0x0800),ipv4(src=192.0.2.1,dst=192.0.2.2,proto=17,\
             tos=0,ttl=64,frag=no),udp(src=1,dst=2)"
        );
        let control = self
            .stage
            .world
            .node(NODE)
            .ovs_rundir
            .join("ovs-vswitchd.ctl");
        let mut tool = Command::new("ovs-appctl");
        run(
            tool.arg("-t")
                .arg(control)
                .args(["netdev-dummy/receive", "p1", &packet]),
            SOON,
        )
        .unwrap();
    }

    /// How many packets of each connection arrived so far.
    fn arrived(&self) -> BTreeMap<u16, usize> {
        let mut arrived = BTreeMap::new();
        for window in std::fs::read(&self.capture).unwrap_or_default().windows(6) {
            if let [0x0a, 0, 0, 0, high, low] = window {
                *arrived
                    .entry(u16::from_be_bytes([*high, *low]))
                    .or_default() += 1;
            }
        }
        arrived
    }
}

const MAC: &str = "50:54:00:00:00:05";

#[test]
fn a_southbound_that_takes_seconds_to_answer_costs_no_packet_and_new_connections_work_within_a_second_of_the_restart()
 {
    let stage = Stage::applied_with_northd("agent-new");
    let node = stage.world.node(NODE);
    let _datapath = stage.start_vswitchd_as_process_1(&stage.pod_uid());
    // A cloud that counts its changes: each ovn-controller reports when it has all of them in.
    stage
        .world
        .central
        .nbctl(&["set", "NB_Global", ".", "nb_cfg=7"]);
    let starts_over = || {
        stage
            .agent_log()
            .matches("ovn-controller's start is over (FlowsAreIn)")
            .count()
    };
    let mut controller = stage.start_ovn_controller();
    until("the bridge is there", SOON, || {
        node.try_vsctl(&["br-exists", "br-int"])
    });
    let workloads = Workloads::new(&stage);
    until("the workloads reach each other", SOON, || {
        workloads.send(0);
        if workloads.arrived().contains_key(&0) {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });
    until("the first start is over", SOON, || {
        if starts_over() > 0 {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });

    let before = starts_over();
    controller.terminate(Duration::from_secs(15));
    let southbound = &stage.world.central.southbound;
    southbound.set_lines(Line::Stalled);
    let controller = stage.start_ovn_controller();
    let (mut begun, mut sent, mut last_answer) = (0, 0, Instant::now());
    let earlier = workloads.arrived()[&0];
    until("the flows are in", SOON, || {
        // One question and its answer at a time: each takes longer than tables have to stand still.
        let connected = controller.log().contains(": connected");
        if last_answer.elapsed() > Duration::from_millis(if connected { 2000 } else { 50 }) {
            southbound.set_lines(Line::Open);
            std::thread::sleep(Duration::from_millis(2));
            southbound.set_lines(Line::Stalled);
            last_answer = Instant::now();
        }
        begun += 1;
        workloads.send(begun);
        workloads.send(0);
        sent += 1;
        if starts_over() > before {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });
    let over = Instant::now();
    southbound.set_lines(Line::Open);
    let reported = node.vsctl(&[
        "--if-exists",
        "get",
        "bridge",
        "br-int",
        "external_ids:ovn-nb-cfg",
    ]);
    assert_eq!(reported.trim(), "\"7\"");
    let arrived = workloads.arrived();
    assert_eq!(
        arrived[&0] - earlier,
        sent,
        "packets of an established connection"
    );
    // Those that met tables that were not full; the last few of them speak for all, and a packet of each costs a process.
    let mut waiting: Vec<u16> = (1..=begun)
        .rev()
        .filter(|new| !arrived.contains_key(new))
        .collect();
    println!(
        "{} of {begun} new connections met tables that were not full",
        waiting.len()
    );
    waiting.truncate(3);
    until("new connections work", SOON, || {
        waiting
            .iter()
            .for_each(|connection| workloads.send(*connection));
        let arrived = workloads.arrived();
        waiting.retain(|connection| !arrived.contains_key(connection));
        if waiting.is_empty() {
            Ok(())
        } else {
            Err(format!("{waiting:?}"))
        }
    });
    assert!(
        over.elapsed() < Duration::from_secs(1),
        "{:?}",
        over.elapsed()
    );
}
