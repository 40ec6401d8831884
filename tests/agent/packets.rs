//! Packet loss during a restart of `ovn-controller`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fixture::{Fixture, NODE};
use test_support::proxy::ProxyMode;
use test_support::timers::IDLE_PERIOD;
use test_support::world::DEFAULT_TIMEOUT;
use test_support::{poll_steadily_until, poll_until};

const MAC: &str = "50:54:00:00:00:05";

/// Two workloads on one logical switch. The second receives packets for unknown addresses.
struct Workloads<'a> {
    fixture: &'a Fixture,
    capture: std::path::PathBuf,
}

impl<'a> Workloads<'a> {
    fn new(fixture: &'a Fixture) -> Self {
        let node = fixture.world.node(NODE);
        let capture = node.dir.join("p2.pcap");
        fixture.vsctl("add-port br-int p1 -- set interface p1 type=dummy external_ids:iface-id=p1");
        fixture.vsctl(&format!(
            "add-port br-int p2 -- set interface p2 type=dummy external_ids:iface-id=p2 \
             options:tx_pcap={}",
            capture.display()
        ));
        poll_until("ovs-vswitchd to add both ports", DEFAULT_TIMEOUT, || {
            let command = "wait-until interface p1 ofport>0 -- wait-until interface p2 ofport>0";
            node.try_vsctl(&Vec::from_iter(command.split_whitespace()))
        });

        let command = format!(
            "ls-add sw -- lsp-add sw p1 -- lsp-add sw p2 -- lsp-set-addresses p1 {MAC} -- \
             lsp-set-addresses p2 unknown"
        );
        let args: Vec<&str> = command.split_whitespace().collect();
        fixture.world.central.nbctl(&args);
        Self { fixture, capture }
    }

    /// Sends one packet from the first workload to the second. Each connection has its own
    /// destination MAC, so that it needs its own datapath flow.
    fn send(&self, connection: u16) {
        let [high, low] = connection.to_be_bytes();
        let packet = format!(
            "eth(src={MAC},dst=0a:00:00:00:{high:02x}:{low:02x}),eth_type(0x0800),\
             ipv4(src=192.0.2.1,dst=192.0.2.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)"
        );
        let args = ["netdev-dummy/receive", "p1", &packet];
        self.fixture.appctl(&args).unwrap();
    }

    /// Counts the packets received so far, by connection.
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

fn count_completed_starts(fixture: &Fixture) -> usize {
    fixture
        .agent_log()
        .matches("ovn-controller startup completed (FlowsInstalled)")
        .count()
}

#[test]
fn slow_southbound_loses_no_packets() {
    let mut fixture = Fixture::applied_with_northd("agent-new");
    fixture.world.use_default_timer(IDLE_PERIOD);
    let node = fixture.world.node(NODE);
    let _datapath = fixture.start_vswitchd(&[]);

    let mut controller = fixture.start_ovn_controller();
    poll_until("br-int exists", DEFAULT_TIMEOUT, || {
        node.try_vsctl(&["br-exists", "br-int"])
    });
    let workloads = Workloads::new(&fixture);
    poll_until("the workloads reach each other", DEFAULT_TIMEOUT, || {
        workloads.send(0);
        if workloads.arrived().contains_key(&0) {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });
    poll_until("the first start completes", DEFAULT_TIMEOUT, || {
        if count_completed_starts(&fixture) > 0 {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });

    let before = count_completed_starts(&fixture);
    controller.terminate(Duration::from_secs(15));
    let southbound = &fixture.world.central.southbound;
    southbound.set_proxy_mode(ProxyMode::Slow(Duration::from_secs(1)));
    let controller = fixture.start_ovn_controller();
    let mut connections = 0;
    let mut sent = 0;
    let earlier = workloads.arrived()[&0];
    poll_steadily_until("the flows are installed", DEFAULT_TIMEOUT, || {
        connections += 1;
        workloads.send(connections);
        workloads.send(0);
        sent += 1;
        if count_completed_starts(&fixture) > before {
            Ok(())
        } else {
            Err(controller.log_tail(5))
        }
    });

    let arrived = workloads.arrived();
    assert_eq!(
        arrived[&0] - earlier,
        sent,
        "packets of an established connection"
    );

    let lost = (1..=connections).filter(|new| !arrived.contains_key(new));
    assert_eq!(Vec::from_iter(lost), [0_u16; 0], "new connections");
}
