//! Converts entries from and to netlink attributes. Pure.
//!
//! The constants are those of `linux/netfilter/nfnetlink_conntrack.h` that the library lacks.

use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{DefaultNla, Emitable, NLA_F_NESTED, Nla, NlasIterator, Parseable};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute as Attribute, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple,
    Protocol as IpProtocol, Status, Tuple,
};

use crate::entry::{Connection, Entry, Flow, Protocol, TcpState};

const CTA_NAT_SRC: u16 = 6;
const CTA_NAT_DST: u16 = 13;
const CTA_ZONE: u16 = 18;
const CTA_LABELS: u16 = 22;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_PROTO: u16 = 3;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
const CTA_PROTOINFO_TCP_FLAGS_REPLY: u16 = 5;
const CTA_STATS_GLOBAL_ENTRIES: u16 = 1;
const CTA_STATS_GLOBAL_MAX_ENTRIES: u16 = 2;
const IP_CT_TCP_FLAG_WINDOW_SCALE: u8 = 0x01;
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
const TCP_MAX_WSCALE: u8 = 14;
/// `LAST_ACK`, `TIME_WAIT` and `CLOSE` of `enum tcp_conntrack`.
const TCP_CLOSED_STATES: [u8; 3] = [6, 7, 8];

/// The default of `nf_conntrack_tcp_timeout_established`, which is the longest. No peer can leave
/// an idle entry behind for longer.
const MAX_TIMEOUT_SECONDS: u32 = 5 * 24 * 3600;

/// The attributes and message types of one version of ICMP.
struct Icmp {
    protocol: IpProtocol,
    id_attribute: u16,
    type_attribute: u16,
    code_attribute: u16,
    echo_request: u8,
    echo_reply: u8,
}

impl Icmp {
    fn for_address(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self {
                protocol: IpProtocol::Icmp,
                id_attribute: 4,
                type_attribute: 5,
                code_attribute: 6,
                echo_request: 8,
                echo_reply: 0,
            },
            IpAddr::V6(_) => Self {
                protocol: IpProtocol::Ipv6Icmp,
                id_attribute: 7,
                type_attribute: 8,
                code_attribute: 9,
                echo_request: 128,
                echo_reply: 129,
            },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Original,
    Reply,
}

/// Returns the contents of the first item that is the given enum variant.
macro_rules! find {
    ($items:expr, $variant:path) => {
        $items.iter().find_map(|item| match item {
            $variant(value) => Some(value),
            _ => None,
        })
    };
}

/// Returns the value of an attribute that has `N` bytes, without decoding the others.
fn find_raw<const N: usize>(message: &[u8], kind: u16) -> Option<[u8; N]> {
    let mut attributes = NlasIterator::new(message).flatten();
    let found = attributes.find(|attribute| attribute.kind() == kind)?;
    found.value().try_into().ok()
}

/// Returns the zone of an entry, unless that is zone 0 or applies to only one direction.
pub fn parse_zone(message: &[u8]) -> Option<u16> {
    find_raw(message, CTA_ZONE).map(u16::from_be_bytes)
}

/// Returns the fraction of the table that is in use, given its statistics.
pub fn parse_usage(message: &[u8]) -> Option<f64> {
    let entries = u32::from_be_bytes(find_raw(message, CTA_STATS_GLOBAL_ENTRIES)?);
    match u32::from_be_bytes(find_raw(message, CTA_STATS_GLOBAL_MAX_ENTRIES)?) {
        0 => Some(0.0),
        limit => Some(f64::from(entries) / f64::from(limit)),
    }
}

pub fn parse_connection(message: &[u8]) -> Connection {
    parse_supported(message, &parse_attributes(message)).unwrap_or(Connection::Unsupported)
}

/// How an entry in the table relates to one of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    /// It does not exist, or has another translation.
    None,
    Current,
    /// It is in the same state, but the source has seen a packet since it was copied.
    ExpiresEarlier,
    /// It is open, and has more time left than that of the source.
    ExpiresLater,
}

/// Compares the entry in `message` with `entry`. The order of its tuples does not matter: the
/// kernel takes the server for the client if it saw that end first.
pub fn compare(message: &[u8], entry: &Entry) -> Match {
    let attributes = parse_attributes(message);
    let tuples = [
        find!(attributes, Attribute::CtaTupleOrig),
        find!(attributes, Attribute::CtaTupleReply),
    ];
    let flows = tuples.map(|tuple| Some(parse_tuple(tuple?)?.1));
    if !flows.contains(&Some(entry.original)) || !flows.contains(&Some(entry.translated.reversed()))
    {
        return Match::None;
    }

    match parse_supported(message, &attributes) {
        Some(Connection::Open(found)) if found.expires_before(entry) => Match::ExpiresEarlier,
        Some(Connection::Open(found)) if found.timeout > entry.timeout => Match::ExpiresLater,
        _ => Match::Current,
    }
}

fn parse_attributes(message: &[u8]) -> Vec<Attribute> {
    let attributes = NlasIterator::new(message).flatten();
    attributes.flat_map(|raw| Attribute::parse(&raw)).collect()
}

fn parse_supported(message: &[u8], attributes: &[Attribute]) -> Option<Connection> {
    let status = find!(attributes, Attribute::CtaStatus)?;
    if !status.contains(Status::SeenReply) {
        return Some(Connection::Inactive);
    }

    let (protocol, original) = parse_tuple(find!(attributes, Attribute::CtaTupleOrig)?)?;
    let (_, reply) = parse_tuple(find!(attributes, Attribute::CtaTupleReply)?)?;
    let mut is_closed = false;
    let protocol = match protocol {
        IpProtocol::Tcp => {
            let info = find!(find!(attributes, Attribute::CtaProtoInfo)?, ProtoInfo::TCP)?;
            let scales = [
                *find!(info, ProtoInfoTCP::OriginalWindowScale)?,
                *find!(info, ProtoInfoTCP::ReplyWindowScale)?,
            ];
            let state = *find!(info, ProtoInfoTCP::State)?;
            is_closed = TCP_CLOSED_STATES.contains(&state);
            match TcpState::from_number(state) {
                Some(state) => Protocol::Tcp(state, scales),
                None if is_closed => Protocol::Tcp(TcpState::Established, scales),
                None => return Some(Connection::Inactive),
            }
        }
        IpProtocol::Udp => Protocol::Udp,
        IpProtocol::Icmp | IpProtocol::Ipv6Icmp => Protocol::Echo,
        _ => return None,
    };

    let entry = Entry {
        protocol,
        original,
        translated: reply.reversed(),
        timeout: *find!(attributes, Attribute::CtaTimeout)?,
        is_assured: status.contains(Status::Assured),
        mark: find!(attributes, Attribute::CtaMark).copied().unwrap_or(0),
        labels: find_raw(message, CTA_LABELS),
    };
    if is_closed {
        return Some(Connection::Closed(entry));
    }
    (!status.contains(Status::SeqAdjust)).then_some(Connection::Open(entry))
}

fn parse_tuple(tuple: &[Tuple]) -> Option<(IpProtocol, Flow)> {
    let addresses = find!(tuple, Tuple::Ip)?;
    let source = *find!(addresses, IPTuple::SourceAddress)?;
    let destination = *find!(addresses, IPTuple::DestinationAddress)?;

    let fields = find!(tuple, Tuple::Proto)?;
    let protocol = *find!(fields, ProtoTuple::Protocol)?;
    let icmp = Icmp::for_address(source);
    let [source_port, destination_port] = match protocol == icmp.protocol {
        true => [parse_echo_id(&encode(fields), &icmp)?; 2],
        false => [
            *find!(fields, ProtoTuple::SourcePort)?,
            *find!(fields, ProtoTuple::DestinationPort)?,
        ],
    };

    let flow = Flow {
        source: SocketAddr::new(source, source_port),
        destination: SocketAddr::new(destination, destination_port),
    };
    Some((protocol, flow))
}

fn parse_echo_id(fields: &[u8], icmp: &Icmp) -> Option<u16> {
    let [kind] = find_raw(fields, icmp.type_attribute)?;
    let [code] = find_raw(fields, icmp.code_attribute)?;
    let id = u16::from_be_bytes(find_raw(fields, icmp.id_attribute)?);
    ([icmp.echo_request, icmp.echo_reply].contains(&kind) && code == 0).then_some(id)
}

/// Builds the attributes that select whichever entry has the packets of `entry` in one direction.
/// They always have a tuple: a deletion without one would flush the table.
pub fn build_key(zone: u16, entry: &Entry, direction: Direction) -> Vec<Attribute> {
    let flow = match direction {
        Direction::Original => entry.original,
        Direction::Reply => entry.translated.reversed(),
    };
    vec![
        Attribute::Other(raw(CTA_ZONE, zone.to_be_bytes())),
        Attribute::CtaTupleOrig(build_tuple(entry.protocol, flow, direction)),
    ]
}

/// Builds the attributes that create `entry`.
pub fn build_entry(zone: u16, entry: &Entry) -> Vec<Attribute> {
    let mut status = Status::Confirmed | Status::SeenReply;
    status.set(Status::Assured, entry.is_assured);
    // The kernel translates packets only if it has derived the reply tuple from the NAT attributes.
    let reply = build_tuple(entry.protocol, entry.original.reversed(), Direction::Reply);

    let mut attributes = build_key(zone, entry, Direction::Original);
    attributes.extend([
        Attribute::CtaTupleReply(reply),
        Attribute::CtaStatus(status),
        build_timeout(entry),
        Attribute::CtaMark(entry.mark),
    ]);
    if entry.translated != entry.original {
        attributes.extend(build_translation(entry));
    }
    if let Protocol::Tcp(state, scales) = entry.protocol {
        attributes.push(build_tcp_info(state, scales));
    }
    if let Some(labels) = entry.labels {
        attributes.push(Attribute::Other(raw(CTA_LABELS, labels)));
    }
    attributes
}

pub fn build_timeout(entry: &Entry) -> Attribute {
    Attribute::CtaTimeout(entry.timeout.min(MAX_TIMEOUT_SECONDS))
}

fn build_tuple(protocol: Protocol, flow: Flow, direction: Direction) -> Vec<Tuple> {
    let with_ports = |protocol| {
        vec![
            ProtoTuple::Protocol(protocol),
            ProtoTuple::SourcePort(flow.source.port()),
            ProtoTuple::DestinationPort(flow.destination.port()),
        ]
    };
    let fields = match protocol {
        Protocol::Tcp(..) => with_ports(IpProtocol::Tcp),
        Protocol::Udp => with_ports(IpProtocol::Udp),
        Protocol::Echo => build_echo(flow.source, direction),
    };
    let addresses = vec![
        IPTuple::SourceAddress(flow.source.ip()),
        IPTuple::DestinationAddress(flow.destination.ip()),
    ];
    vec![Tuple::Ip(addresses), Tuple::Proto(fields)]
}

fn build_echo(source: SocketAddr, direction: Direction) -> Vec<ProtoTuple> {
    let icmp = Icmp::for_address(source.ip());
    let kind = match direction {
        Direction::Original => icmp.echo_request,
        Direction::Reply => icmp.echo_reply,
    };
    vec![
        ProtoTuple::Protocol(icmp.protocol),
        ProtoTuple::Other(raw(icmp.id_attribute, source.port().to_be_bytes())),
        ProtoTuple::Other(raw(icmp.type_attribute, [kind])),
        ProtoTuple::Other(raw(icmp.code_attribute, [0])),
    ]
}

/// Pins both ends, even one that is not translated. Otherwise the kernel would resolve a conflict
/// by choosing another port for it.
fn build_translation(entry: &Entry) -> [Attribute; 2] {
    let mut destination = entry.translated.destination;
    if entry.protocol == Protocol::Echo && destination.ip() == entry.original.destination.ip() {
        // Either step can change the identifier. This entry must not become one with DNAT.
        destination = entry.original.destination;
    }
    [
        build_nat(CTA_NAT_DST, destination),
        build_nat(CTA_NAT_SRC, entry.translated.source),
    ]
}

/// A range without a maximum has only its minimum.
fn build_nat(kind: u16, target: SocketAddr) -> Attribute {
    let address = match target.ip() {
        IpAddr::V4(address) => raw(CTA_NAT_V4_MINIP, address.octets()),
        IpAddr::V6(address) => raw(CTA_NAT_V6_MINIP, address.octets()),
    };
    let port = raw(CTA_PROTONAT_PORT_MIN, target.port().to_be_bytes());
    Attribute::Other(nest(kind, &[address, nest(CTA_NAT_PROTO, &[port])]))
}

/// Netlink does not carry the sequence windows, so the entry must not enforce them. The kernel
/// still learns them, to tell whether data is unacknowledged, which shortens the timeout.
fn build_tcp_info(state: TcpState, scales: [u8; 2]) -> Attribute {
    let flags_and_mask = [IP_CT_TCP_FLAG_BE_LIBERAL | IP_CT_TCP_FLAG_WINDOW_SCALE; 2];
    let [original, reply] = scales.map(|scale| scale.min(TCP_MAX_WSCALE));
    Attribute::CtaProtoInfo(vec![ProtoInfo::TCP(vec![
        ProtoInfoTCP::State(state as u8),
        ProtoInfoTCP::OriginalWindowScale(original),
        ProtoInfoTCP::ReplyWindowScale(reply),
        ProtoInfoTCP::Other(raw(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flags_and_mask)),
        ProtoInfoTCP::Other(raw(CTA_PROTOINFO_TCP_FLAGS_REPLY, flags_and_mask)),
    ])])
}

fn raw(kind: u16, value: impl Into<Vec<u8>>) -> DefaultNla {
    DefaultNla::new(kind, value.into())
}

fn nest(kind: u16, children: &[DefaultNla]) -> DefaultNla {
    raw(kind | NLA_F_NESTED, encode(children))
}

fn encode(attributes: &[impl Nla]) -> Vec<u8> {
    let mut bytes = vec![0; attributes.buffer_len()];
    attributes.emit(&mut bytes);
    bytes
}
