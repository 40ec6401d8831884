//! The OpenFlow 1.5 messages that copy the tables of one switch to another. Pure.
//!
//! An entry of a dump has the same match, instructions, buckets or bands as the message that adds
//! it (OpenFlow Switch Specification 1.5.1, sections 7.3.4 and 7.3.5). Only the fixed part is
//! rewritten, so this module needs to know none of OVN's actions. All integers are big-endian.

use crate::ovs::datapath::MARKER_COOKIE;

/// The length of `ofp_header`: version, type, length and transaction ID.
pub const HEADER_BYTES: usize = 8;
/// OpenFlow 1.5, which `ovn-controller` requires of the integration bridge.
pub const VERSION: u8 = 6;

const HELLO: u8 = 0;
pub const ERROR: u8 = 1;
const EXPERIMENTER: u8 = 4;
const FLOW_MOD: u8 = 14;
const GROUP_MOD: u8 = 15;
const MULTIPART_REQUEST: u8 = 18;
const MULTIPART_REPLY: u8 = 19;
const BARRIER_REQUEST: u8 = 20;
pub const BARRIER_REPLY: u8 = 21;
const METER_MOD: u8 = 29;
const BUNDLE_CONTROL: u8 = 33;
const BUNDLE_ADD: u8 = 34;

/// The Nicira extensions for the TLV map, each as a vendor ID and a subtype (`nicira-ext.h`).
const TLV_TABLE_MOD: [u8; 8] = [0, 0, 0x23, 0x20, 0, 0, 0, 24];
const TLV_TABLE_REQUEST: [u8; 8] = [0, 0, 0x23, 0x20, 0, 0, 0, 25];
const TLV_TABLE_REPLY: [u8; 8] = [0, 0, 0x23, 0x20, 0, 0, 0, 26];

/// The value for any port, any group and no buffer.
const ANY: [u8; 4] = [0xff; 4];
const ALL_TABLES: u8 = 0xff;
const EMPTY_MATCH: [u8; 8] = [0, 1, 0, 4, 0, 0, 0, 0];
/// The OXM header of `in_port`. Open vSwitch puts this field first in a match.
const IN_PORT: [u8; 4] = [0x80, 0, 0, 4];
/// Higher numbers are reserved, as for the bridge's own port.
const MAX_PORT: u32 = 0xffff_ff00;
/// The length to which OpenFlow truncates the name of a port.
pub const PORT_NAME_BYTES: usize = 15;

/// A complete OpenFlow message.
pub type Message = Vec<u8>;

/// A message that is shorter than its length fields say, or too long to be sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("an OpenFlow message has an invalid length, as it does for a group or flow above 64 KiB")]
pub struct InvalidLength;

/// What can be read from a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dump {
    Ports,
    TableSizes,
    TlvMap,
    Meters,
    GroupStatistics,
    /// The group with this ID.
    Group(u32),
    Groups,
    Flows,
}

/// One reply to a [`Dump`].
#[derive(Debug, Default)]
pub struct Reply<'a> {
    pub entries: Vec<&'a [u8]>,
    pub is_last: bool,
}

impl Dump {
    /// Returns the message that asks for this dump.
    pub fn request(self) -> Result<Message, InvalidLength> {
        let multipart =
            |kind: u8, body: &[u8]| encode(MULTIPART_REQUEST, &[&[0, kind], &[0; 6], body]);
        let all_flows = [
            &[ALL_TABLES, 0, 0, 0][..],
            &ANY,
            &ANY,
            &[0; 20],
            &EMPTY_MATCH,
        ]
        .concat();
        let all_groups = [0xff, 0xff, 0xff, 0xfc, 0, 0, 0, 0];
        let all = [ANY, [0; 4]].concat();

        match self {
            Self::TlvMap => encode(EXPERIMENTER, &[&TLV_TABLE_REQUEST]),
            Self::Flows => multipart(1, &all_flows),
            Self::TableSizes => multipart(3, &[]),
            Self::GroupStatistics => multipart(6, &all_groups),
            Self::Group(id) => multipart(7, &[id.to_be_bytes(), [0; 4]].concat()),
            Self::Groups => multipart(7, &all_groups),
            Self::Meters => multipart(10, &all),
            Self::Ports => multipart(13, &all),
        }
    }

    /// Splits the body of a message into entries. Another kind of message has none.
    pub fn parse_reply(self, kind: u8, body: &[u8]) -> Result<Reply<'_>, InvalidLength> {
        if kind == EXPERIMENTER && body.starts_with(&TLV_TABLE_REPLY) {
            let mappings = body.get(24..).ok_or(InvalidLength)?;
            return Ok(Reply {
                entries: mappings.chunks(8).collect(),
                is_last: true,
            });
        }
        if kind != MULTIPART_REPLY {
            return Ok(Reply::default());
        }

        let has_more = read_u16(body, 2)? & 1 != 0;
        let mut rest = body.get(8..).ok_or(InvalidLength)?;
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let entry = match self {
                Self::TableSizes => rest.split_off(..24).ok_or(InvalidLength)?,
                Self::Ports => take_padded(&mut rest, 4)?,
                _ => take_padded(&mut rest, 0)?,
            };
            entries.push(entry);
        }
        Ok(Reply {
            entries,
            is_last: !has_more,
        })
    }
}

/// Returns the message that adds an entry of [`Dump::TlvMap`].
pub fn add_tlv_mapping(entry: &[u8]) -> Result<Message, InvalidLength> {
    encode(EXPERIMENTER, &[&TLV_TABLE_MOD, &[0; 8], entry])
}

/// Returns the message that adds an entry of [`Dump::Meters`]. A bundle cannot contain it.
pub fn add_meter(entry: &[u8]) -> Result<Message, InvalidLength> {
    let after_length = entry.get(2..).ok_or(InvalidLength)?;
    encode(METER_MOD, &[&[0; 2], after_length])
}

/// Returns the message that adds an entry of [`Dump::Groups`] to the bundle.
pub fn add_group(entry: &[u8]) -> Result<Message, InvalidLength> {
    let (fixed, buckets) = entry.split_first_chunk::<16>().ok_or(InvalidLength)?;
    let type_id_and_length = &fixed[2..12];
    let message = encode(GROUP_MOD, &[&[0; 2], type_id_and_length, &ANY, buckets])?;
    add_to_bundle(&message)
}

/// An entry of [`Dump::Flows`], without its statistics.
pub struct Flow<'a> {
    /// `ofp_flow_desc` up to the match.
    fixed: &'a [u8; 24],
    fields: &'a [u8],
    instructions: &'a [u8],
}

impl<'a> Flow<'a> {
    pub fn parse(entry: &'a [u8]) -> Result<Self, InvalidLength> {
        let (fixed, mut rest) = entry.split_first_chunk().ok_or(InvalidLength)?;
        let fields = take_padded(&mut rest, 2)?;
        let _statistics = take_padded(&mut rest, 2)?;
        Ok(Self {
            fixed,
            fields,
            instructions: rest,
        })
    }

    /// The port whose packets this flow admits to the pipeline, if it is such a flow of table 0.
    pub fn ingress_port(&self) -> Option<u32> {
        let value = self.fields.get(4..)?.strip_prefix(&IN_PORT)?;
        let port = u32::from_be_bytes(*value.first_chunk()?);
        let table = self.fixed[4];
        (table == 0 && port < MAX_PORT).then_some(port)
    }

    /// Returns the message that adds the flow to the bundle.
    pub fn add(&self) -> Result<Message, InvalidLength> {
        let table = self.fixed[4];
        let priority = &self.fixed[6..8];
        let timeouts = &self.fixed[8..12];
        let flags_and_importance = &self.fixed[12..16];
        let cookie = &self.fixed[16..];
        let parts = [
            cookie,
            &[0; 8],
            &[table, 0],
            timeouts,
            priority,
            &ANY,
            &ANY,
            &ANY,
            flags_and_importance,
            self.fields,
            self.instructions,
        ];
        add_to_bundle(&encode(FLOW_MOD, &parts)?)
    }
}

/// Returns the message that adds a flow with [`MARKER_COOKIE`] to the bundle. It is in table 0 and
/// matches a `metadata` that no packet has.
pub fn marker_flow() -> Result<Message, InvalidLength> {
    let mut fixed = [0; 24];
    fixed[16..].copy_from_slice(&MARKER_COOKIE.to_be_bytes());
    let fields = [[0, 1, 0, 16, 0x80, 0, 4, 8], [0xff; 8]].concat();
    let flow = Flow {
        fixed: &fixed,
        fields: &fields,
        instructions: &[],
    };
    flow.add()
}

/// Returns the number and the name of an entry of [`Dump::Ports`].
pub fn parse_port(entry: &[u8]) -> Result<(u32, &[u8]), InvalidLength> {
    let number = entry.first_chunk().ok_or(InvalidLength)?;
    let padded_name = entry.get(16..32).ok_or(InvalidLength)?;
    let name = padded_name.split(|byte| *byte == 0).next();
    Ok((u32::from_be_bytes(*number), name.unwrap_or_default()))
}

/// Returns the number of flows in an entry of [`Dump::TableSizes`].
pub fn parse_table_size(entry: &[u8]) -> Result<u32, InvalidLength> {
    let count = entry.get(4..).and_then(<[u8]>::first_chunk);
    Ok(u32::from_be_bytes(*count.ok_or(InvalidLength)?))
}

/// Returns the ID and the number of buckets of an entry of [`Dump::GroupStatistics`].
pub fn parse_group_size(entry: &[u8]) -> Result<(u32, usize), InvalidLength> {
    let id = entry.get(4..).and_then(<[u8]>::first_chunk);
    let id = u32::from_be_bytes(*id.ok_or(InvalidLength)?);
    let bucket_counters = entry.get(40..).ok_or(InvalidLength)?;
    Ok((id, bucket_counters.len() / 16))
}

/// The first message on a connection.
pub fn hello() -> Result<Message, InvalidLength> {
    encode(HELLO, &[])
}

/// The switch answers this after it has handled all earlier messages.
pub fn barrier() -> Result<Message, InvalidLength> {
    encode(BARRIER_REQUEST, &[])
}

/// Opens the bundle. The switch discards it if the connection closes before [`commit_bundle`].
pub fn open_bundle() -> Result<Message, InvalidLength> {
    encode(BUNDLE_CONTROL, &[&bundle_header(0)])
}

/// Applies all messages of the bundle, or none.
pub fn commit_bundle() -> Result<Message, InvalidLength> {
    encode(BUNDLE_CONTROL, &[&bundle_header(4)])
}

fn add_to_bundle(message: &[u8]) -> Result<Message, InvalidLength> {
    encode(BUNDLE_ADD, &[&bundle_header(0), message])
}

/// The ID of the only bundle, the type of the request, and the flags "atomic" and "ordered".
fn bundle_header(request: u8) -> [u8; 8] {
    [0, 0, 0, 0, 0, request, 0, 3]
}

fn encode(kind: u8, parts: &[&[u8]]) -> Result<Message, InvalidLength> {
    let length = HEADER_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
    let [high, low] = u16::try_from(length).or(Err(InvalidLength))?.to_be_bytes();

    let mut message = Vec::with_capacity(length);
    message.extend_from_slice(&[VERSION, kind, high, low, 0, 0, 0, 0]);
    for part in parts {
        message.extend_from_slice(part);
    }
    Ok(message)
}

fn read_u16(bytes: &[u8], offset: usize) -> Result<u16, InvalidLength> {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    Ok(u16::from_be_bytes(*field.ok_or(InvalidLength)?))
}

/// Removes a structure from `bytes`, together with its padding to a multiple of eight bytes.
fn take_padded<'a>(bytes: &mut &'a [u8], length_offset: usize) -> Result<&'a [u8], InvalidLength> {
    let length = usize::from(read_u16(bytes, length_offset)?).next_multiple_of(8);
    let structure = bytes.split_off(..length);
    structure.filter(|_| length > 0).ok_or(InvalidLength)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reply with one flow, `table=0,priority=100,in_port=7,actions=drop`.
    fn reply() -> Vec<u8> {
        let multipart = [0, 1, 0, 0, 0, 0, 0, 0];
        let fixed = [0, 48, 0, 0, 0, 0, 0, 100];
        let fields = [0, 1, 0, 12, 0x80, 0, 0, 4, 0, 0, 0, 7, 0, 0, 0, 0];
        let statistics = [0, 0, 0, 4, 0, 0, 0, 0];
        [&multipart[..], &fixed, &[0; 16], &fields, &statistics].concat()
    }

    #[test]
    fn finds_the_port_of_a_flow() {
        let body = reply();
        let reply = Dump::Flows.parse_reply(MULTIPART_REPLY, &body).unwrap();
        assert!(reply.is_last);
        let flow = Flow::parse(reply.entries[0]).unwrap();
        assert_eq!(flow.ingress_port(), Some(7));
    }

    #[test]
    fn rejects_a_truncated_or_empty_entry() {
        let mut empty = reply();
        empty[9] = 0;
        for body in [&reply()[..40], &empty] {
            let result = Dump::Flows.parse_reply(MULTIPART_REPLY, body);
            assert_eq!(result.unwrap_err(), InvalidLength);
        }
    }

    #[test]
    fn fuzz_openflow_replies() {
        test_support::fuzz::fuzz(&[reply()], |body| {
            let Ok(reply) = Dump::Flows.parse_reply(MULTIPART_REPLY, body) else {
                return false;
            };
            reply.entries.iter().any(|entry| {
                let _ = (add_group(entry), add_meter(entry), parse_port(entry));
                let _ = parse_group_size(entry);
                Flow::parse(entry)
                    .is_ok_and(|flow| flow.ingress_port().is_some() && flow.add().is_ok())
            })
        });
    }
}
