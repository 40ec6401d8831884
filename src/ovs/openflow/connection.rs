//! An OpenFlow 1.5 connection to the management socket of a bridge.
//!
//! The integration bridge can have a million flows. `ovs-ofctl` holds all of them in memory before
//! it sends the first, and needs a process for each meter. This streams them instead.

use std::io::{self, BufRead};
use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::wire::{self, Dump, InvalidLength};

/// A failed exchange with the switch.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("the OpenFlow connection failed: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    InvalidLength(#[from] InvalidLength),
    #[error("the bridge does not accept OpenFlow 1.5")]
    Version,
    #[error("ovs-vswitchd sent a malformed reply, as it does for a group or flow above 64 KiB")]
    Malformed,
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
        Ok(Self {
            reader: BufReader::new(reader),
            writer,
        })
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
        return Err(match kind {
            wire::HELLO => ConnectionError::Version,
            _ => ConnectionError::Malformed,
        });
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
