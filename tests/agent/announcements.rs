//! The agent announces MAC addresses through a real provider bridge.

use serde_json::{Value, json};
use test_support::poll_until_true;
use test_support::world::DEFAULT_TIMEOUT;

use crate::fixture::{Fixture, NODE};

fn request(fixture: &Fixture, announcements: Value) {
    let status = json!({"lifecycle": {"announcements": announcements}});
    fixture.world.merge_node_status(NODE, status);
}

#[test]
fn each_announcement_leaves_through_the_uplink_once() {
    let fixture = Fixture::applied("announce");
    let node = fixture.world.node(NODE);
    let _vswitchd = node.start_vswitchd();
    let capture = node.dir.join("uplink.pcap");
    fixture.vsctl(&format!(
        "add-br br-test -- set Bridge br-test datapath_type=dummy \
         -- add-port br-test uplink -- set Interface uplink type=dummy options:tx_pcap={} \
         -- add-port br-test patch -- set Interface patch type=dummy ofport_request=9 \
         -- set Port patch external_ids:ovn-localnet-port=provnet",
        capture.display()
    ));
    fixture.vsctl("wait-until Interface patch ofport=9");
    fixture.wait_condition("OVSReady", "True");
    // The source address, and what follows it.
    let count_frames = |last_byte: u8, ethertypes: &[u8]| {
        let pattern = [&[0xff, 0x0a, 0, 0, 0, 0, last_byte], ethertypes].concat();
        let frames = std::fs::read(&capture).unwrap_or_default();
        let windows = frames.windows(pattern.len());
        windows.filter(|window| *window == pattern).count()
    };

    let flat = json!({"localnetPort": "provnet", "mac": "0a:00:00:00:00:01"});
    let invalid = json!({"localnetPort": "provnet", "mac": "0a:00"});
    let other_segment = json!({"localnetPort": "elsewhere", "mac": "0a:00:00:00:00:02"});
    request(&fixture, json!([flat, invalid, other_segment]));
    poll_until_true("the untagged frame", DEFAULT_TIMEOUT, || {
        count_frames(1, &[0x80, 0x35]) > 0
    });

    let tagged = json!({"localnetPort": "provnet", "vlan": 300, "mac": "0a:00:00:00:00:03"});
    request(&fixture, json!([flat, tagged]));
    poll_until_true("the tagged frame", DEFAULT_TIMEOUT, || {
        count_frames(3, &[0x81, 0, 0x01, 0x2c, 0x80, 0x35]) > 0
    });
    assert_eq!([1, 2].map(|number| count_frames(number, &[])), [1, 0]);
}
