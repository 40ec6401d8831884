//! Builds the frames of a probe, and recognizes their answers.
//!
//! An ARP request has the sender address 0.0.0.0, from which no receiver learns anything (RFC 5227,
//! section 2.1.1). IPv6 has no such form: a solicitation from `::` makes a router that is starting
//! give up its address as a duplicate (RFC 4862, section 5.4.3). So it comes from the link-local
//! address that corresponds to the probe's MAC address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::icmpv6::{TYPE_NEIGHBOR_ADVERTISEMENT, TYPE_NEIGHBOR_SOLICITATION};
use etherparse::{
    ArpEthIpv4Packet, ArpOperation, EtherType, Ethernet2Slice, NetSlice, PacketBuilder,
    SlicedPacket, TransportSlice,
};

pub type Mac = [u8; 6];

/// Where the 802.1Q tag goes: after the two MAC addresses.
const TAG_OFFSET: usize = 12;
/// Receivers drop Neighbor Discovery messages with any other hop limit (RFC 4861, section 7.1).
const HOP_LIMIT: u8 = 255;
/// The type and the length of the Source Link-Layer Address option (RFC 4861, section 4.6.1).
const SOURCE_ADDRESS_OPTION: [u8; 2] = [1, 1];

/// One ARP request or Neighbor Solicitation.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub source: Mac,
    /// The MAC address of `target`. If it is unknown, the frame is broadcast or multicast.
    pub destination: Option<Mac>,
    pub target: IpAddr,
    pub vlan_id: Option<u16>,
}

impl Request {
    /// Returns the Ethernet frame.
    pub fn to_frame(self) -> Vec<u8> {
        let mut frame = Vec::new();
        // Building fails only if a payload is too long for its header.
        let _ = match self.target {
            IpAddr::V4(target) => self.write_arp(target, &mut frame),
            IpAddr::V6(target) => self.write_solicitation(target, &mut frame),
        };
        if let Some(id) = self.vlan_id {
            let tag = [EtherType::VLAN_TAGGED_FRAME.0, id].map(u16::to_be_bytes);
            frame.splice(TAG_OFFSET..TAG_OFFSET, tag.concat());
        }
        frame
    }

    fn write_arp(self, target: Ipv4Addr, frame: &mut Vec<u8>) -> Option<()> {
        let request = ArpEthIpv4Packet {
            operation: ArpOperation::REQUEST,
            sender_mac: self.source,
            sender_ipv4: Ipv4Addr::UNSPECIFIED.octets(),
            target_mac: Mac::default(),
            target_ipv4: target.octets(),
        };
        let ethernet = PacketBuilder::ethernet2(self.source, self.destination.unwrap_or([0xff; 6]));
        ethernet.arp(request.to_arp_packet()).write(frame).ok()
    }

    fn write_solicitation(self, target: Ipv6Addr, frame: &mut Vec<u8>) -> Option<()> {
        let (mac, address) = match self.destination {
            Some(mac) => (mac, target),
            None => solicited_node(target),
        };
        let payload = [&target.octets()[..], &SOURCE_ADDRESS_OPTION, &self.source].concat();
        PacketBuilder::ethernet2(self.source, mac)
            .ipv6(link_local(self.source), address.octets(), HOP_LIMIT)
            .icmpv6_raw(TYPE_NEIGHBOR_SOLICITATION, 0, [0; 4])
            .write(frame, &payload)
            .ok()
    }
}

/// The solicited-node multicast group of an address (RFC 4291, section 2.7.1, and RFC 2464,
/// section 7).
fn solicited_node(target: Ipv6Addr) -> (Mac, Ipv6Addr) {
    const PREFIX: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    let group = Ipv6Addr::from_bits(PREFIX.to_bits() | (target.to_bits() & 0xff_ffff));
    let [.., a, b, c, d] = group.octets();
    ([0x33, 0x33, a, b, c, d], group)
}

/// The link-local address with the modified EUI-64 identifier (RFC 4291, appendix A).
fn link_local([a, b, c, d, e, f]: Mac) -> [u8; 16] {
    let a = a ^ 0x02;
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a, b, c, 0xff, 0xfe, d, e, f]
}

/// Returns the MAC address of the sender if `frame` is an answer about `target`.
pub fn parse_answer(frame: &[u8], target: IpAddr) -> Option<Mac> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let is_answer = match (target, packet.net?, packet.transport) {
        (IpAddr::V4(target), NetSlice::Arp(arp), _) => {
            arp.operation() == ArpOperation::REPLY && arp.sender_protocol_addr() == target.octets()
        }
        (IpAddr::V6(target), _, Some(TransportSlice::Icmpv6(icmp))) => {
            icmp.type_u8() == TYPE_NEIGHBOR_ADVERTISEMENT
                && icmp.payload().starts_with(&target.octets())
        }
        _ => false,
    };
    let ethernet = Ethernet2Slice::from_slice_without_fcs(frame).ok()?;
    is_answer.then(|| ethernet.source())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn request(target: &str, vlan_id: Option<u16>) -> Request {
        Request {
            source: [0x0a, 1, 2, 3, 4, 0],
            destination: None,
            target: target.parse().unwrap(),
            vlan_id,
        }
    }

    #[rstest]
    fn tag_is_inserted(#[values("192.0.2.1", "2001:db8::1")] target: &str) {
        let frame = request(target, Some(4094)).to_frame();
        let packet = SlicedPacket::from_ethernet(&frame).unwrap();
        assert_eq!(packet.vlan_ids()[0].value(), 4094);
        assert!(packet.net.is_some());
    }

    #[rstest]
    fn request_is_no_answer(#[values("192.0.2.1", "2001:db8::1")] target: &str) {
        let request = request(target, None);
        let frame = request.to_frame();
        for length in 0..=frame.len() {
            assert_eq!(parse_answer(&frame[..length], request.target), None);
        }
    }
}
