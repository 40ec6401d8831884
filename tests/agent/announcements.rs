//! The agent announces MAC addresses through a real provider bridge.

use serde_json::{Value, json};
use test_support::daemon::Daemon;
use test_support::poll_until_true;
use test_support::world::DEFAULT_TIMEOUT;

use crate::fixture::{Fixture, NODE};

const RARP: [u8; 2] = [0x80, 0x35];

/// A provider bridge with two localnet ports. It tags the frames from `tenant` with VLAN 7.
struct Provider {
    vswitchd: Daemon,
    fixture: Fixture,
}

impl Provider {
    fn new(test: &str) -> Self {
        let fixture = Fixture::applied(test);
        let node = fixture.world.node(NODE);
        let vswitchd = node.start_vswitchd();
        fixture.vsctl(&format!(
            "add-br br-test -- set Bridge br-test datapath_type=dummy \
             -- add-port br-test uplink -- set Interface uplink type=dummy options:tx_pcap={} \
             -- add-port br-test patch -- set Interface patch type=dummy ofport_request=9 \
             -- set Port patch external_ids:ovn-localnet-port=provnet \
             -- add-port br-test patch2 tag=7 -- set Interface patch2 type=dummy \
             -- set Port patch2 external_ids:ovn-localnet-port=tenant",
            node.dir.join("uplink.pcap").display()
        ));
        fixture.vsctl("wait-until Interface patch ofport=9");
        fixture.wait_condition("OVSReady", "True");
        Self { vswitchd, fixture }
    }

    fn request(&self, announcements: Value) {
        let status = json!({"lifecycle": {"announcements": announcements}});
        self.fixture.world.merge_node_status(NODE, status);
    }

    /// Returns the offsets in the uplink's capture of the frames with this source address, and with
    /// these bytes after it.
    fn find_frames(&self, last_byte: u8, ethertypes: &[u8]) -> Vec<usize> {
        let pattern = [&[0xff, 0x0a, 0, 0, 0, 0, last_byte], ethertypes].concat();
        let capture = self.fixture.world.node(NODE).dir.join("uplink.pcap");
        let frames = std::fs::read(capture).unwrap_or_default();
        let offsets = 0..frames.len();
        offsets
            .filter(|at| frames[*at..].starts_with(&pattern))
            .collect()
    }

    fn count_frames(&self, last_byte: u8) -> usize {
        self.find_frames(last_byte, &[]).len()
    }

    fn wait_for_frame(&self, last_byte: u8, ethertypes: &[u8]) {
        poll_until_true(&format!("frame {last_byte}"), DEFAULT_TIMEOUT, || {
            !self.find_frames(last_byte, ethertypes).is_empty()
        });
    }
}

fn announcement(localnet_port: &str, last_byte: u8) -> Value {
    json!({"localnetPort": localnet_port, "mac": format!("0a:00:00:00:00:{last_byte:02x}")})
}

#[test]
fn announcements_leave_through_the_uplink_once_and_in_order() {
    let provider = Provider::new("announce");

    let flat = announcement("provnet", 1);
    let invalid = json!({"localnetPort": "provnet", "mac": "0a:00"});
    let other_segment = announcement("elsewhere", 2);
    let tenant = announcement("tenant", 4);
    provider.request(json!([tenant, flat, invalid, other_segment]));
    provider.wait_for_frame(1, &RARP);
    provider.wait_for_frame(4, &[0x81, 0, 0, 7, 0x80, 0x35]);
    assert!(provider.find_frames(4, &[]) < provider.find_frames(1, &[]));

    let tagged = json!({"localnetPort": "provnet", "vlan": 300, "mac": "0a:00:00:00:00:03"});
    provider.request(json!([flat, tagged]));
    provider.wait_for_frame(3, &[0x81, 0, 0x01, 0x2c, 0x80, 0x35]);
    assert_eq!([1, 2].map(|byte| provider.count_frames(byte)), [1, 0]);
}

/// The port may have moved on by then, and the frame would draw its traffic to this gateway.
#[test]
fn busy_switch_sends_no_expired_announcement() {
    let provider = Provider::new("announce-late");

    provider.vswitchd.pause();
    provider.request(json!([
        announcement("provnet", 1),
        announcement("tenant", 2)
    ]));
    poll_until_true("the announcements expire", DEFAULT_TIMEOUT, || {
        provider.fixture.agent_log().contains("cannot announce")
    });
    provider.vswitchd.resume();

    provider.request(json!([announcement("provnet", 3)]));
    provider.wait_for_frame(3, &RARP);
    assert_eq!([1, 2].map(|byte| provider.count_frames(byte)), [0, 0]);
}

#[test]
fn every_bridge_with_an_unusable_patch_port_is_logged() {
    let provider = Provider::new("announce-broken");
    provider.fixture.vsctl(
        "add-br br-other -- set Bridge br-other datapath_type=dummy \
         -- add-port br-other broken -- set Interface broken type=unknown \
         -- set Port broken external_ids:ovn-localnet-port=other \
         -- set Interface patch2 type=unknown",
    );
    for interface in ["broken", "patch2"] {
        let command = format!("wait-until Interface {interface} ofport=-1");
        provider.fixture.vsctl(&command);
    }

    provider.request(json!([
        announcement("other", 1),
        announcement("tenant", 2),
        announcement("provnet", 3)
    ]));
    provider.wait_for_frame(3, &RARP);
    for bridge in ["br-other", "br-test"] {
        let warning = format!("on {bridge}: 1 of them are for a patch port without an OpenFlow");
        poll_until_true(&warning, DEFAULT_TIMEOUT, || {
            provider.fixture.agent_log().contains(&warning)
        });
    }
}
