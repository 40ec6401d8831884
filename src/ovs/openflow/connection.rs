//! An OpenFlow 1.5 connection to the management socket of a bridge.
//!
//! The integration bridge can have a million flows. `ovs-ofctl` holds all of them in memory before
//! it sends the first, and needs a process for each meter. This streams them instead.

use std::io::{self, BufRead};
use std::path::Path;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::wire::{self, Dump, InvalidLength};

/// A group with this many buckets fits into a message, because OVN's are far smaller than 1 KiB.
const SMALL_GROUP_BUCKETS: usize = 64;

/// A failed exchange with the switch.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("the OpenFlow connection failed: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    InvalidLength(#[from] InvalidLength),
    #[error("the bridge does not accept OpenFlow 1.5")]
    Version,
    #[error("ovs-vswitchd rejected an OpenFlow message, and logs the cause")]
    Rejected,
}

/// A connection to one bridge. The caller limits the time of each call.
pub struct Connection {
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Connection {
    /// Connects to the socket `BRIDGE.mgmt`.
    pub async fn open(socket: &Path) -> Result<Self, ConnectionError> {
        let (reader, mut writer) = UnixStream::connect(socket).await?.into_split();
        writer.write_all(&wire::hello()?).await?;

        // The switch's hello starts with the highest version that the bridge allows.
        let mut reader = BufReader::new(reader);
        let version = reader.fill_buf().await?.first();
        if version.is_some_and(|version| *version != wire::VERSION) {
            return Err(ConnectionError::Version);
        }
        Ok(Self { reader, writer })
    }

    /// Passes each entry of a dump to `visit`, and stops at its first error.
    pub async fn dump<E: From<ConnectionError>>(
        &mut self,
        dump: Dump,
        mut visit: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let request = dump.request().map_err(ConnectionError::from)?;
        let sent = self.writer.write_all(&request).await;
        sent.map_err(ConnectionError::from)?;

        loop {
            let (kind, body) = receive(&mut self.reader).await?;
            let reply = dump.parse_reply(kind, &body);
            let reply = reply.map_err(ConnectionError::from)?;
            reply.entries.into_iter().try_for_each(&mut visit)?;
            if reply.is_last {
                return Ok(());
            }
        }
    }

    /// Returns the number of flows in all tables. This is cheap however large they are.
    pub async fn count_flows(&mut self) -> Result<u64, ConnectionError> {
        let mut count = 0;
        let add_table = |entry: &[u8]| {
            count += u64::from(wire::parse_table_size(entry)?);
            Ok::<_, ConnectionError>(())
        };
        self.dump(Dump::TableSizes, add_table).await?;
        Ok(count)
    }

    /// Fails if a group does not fit into a message. Call this before [`Dump::Groups`].
    ///
    /// `ovs-vswitchd` aborts if another group follows such a group in a dump (`ofpmp_postappend` in
    /// `lib/ofp-msgs.c`). Asked for that group alone, it only sends a reply with a wrong length.
    pub async fn check_group_sizes(&mut self) -> Result<(), ConnectionError> {
        let mut large_groups = Vec::new();
        let add_group = |entry: &[u8]| {
            let (id, buckets) = wire::parse_group_size(entry)?;
            if buckets > SMALL_GROUP_BUCKETS {
                large_groups.push(id);
            }
            Ok::<_, ConnectionError>(())
        };
        self.dump(Dump::GroupStatistics, add_group).await?;

        for id in large_groups {
            let ignore = |_: &[u8]| Ok::<_, ConnectionError>(());
            self.dump(Dump::Group(id), ignore).await?;
        }
        // A wrong length shows only when the next message is read.
        self.send(io::empty()).await
    }

    /// Sends complete messages, and waits until the switch has accepted all of them.
    pub async fn send(&mut self, mut messages: impl BufRead) -> Result<(), ConnectionError> {
        let write = async {
            loop {
                let chunk = messages.fill_buf()?;
                if chunk.is_empty() {
                    return Ok(self.writer.write_all(&wire::barrier()?).await?);
                }
                let length = self.writer.write(chunk).await?;
                messages.consume(length);
            }
        };
        // The switch stops reading while its error messages are not read.
        let read = async {
            while receive(&mut self.reader).await?.0 != wire::BARRIER_REPLY {}
            Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }
}

/// Returns the type and the body of the next message.
async fn receive(reader: &mut BufReader<OwnedReadHalf>) -> Result<(u8, Vec<u8>), ConnectionError> {
    let mut header = [0; wire::HEADER_BYTES];
    reader.read_exact(&mut header).await?;
    let [version, kind, high, low, ..] = header;
    if version != wire::VERSION {
        // The previous message was longer than its header said.
        return Err(InvalidLength.into());
    }
    if kind == wire::ERROR {
        return Err(ConnectionError::Rejected);
    }

    let length = usize::from(u16::from_be_bytes([high, low]));
    let length = length.checked_sub(wire::HEADER_BYTES);
    let mut body = vec![0; length.ok_or(InvalidLength)?];
    reader.read_exact(&mut body).await?;
    Ok((kind, body))
}
