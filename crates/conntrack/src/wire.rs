//! The messages inside the TLS connection: one JSON value per line.
//!
//! The destination sends the ID of the transfer as a string. The source responds with [`Message`]s,
//! or closes the connection if it does not know that transfer.

use std::io::{self, ErrorKind};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::entry::Entry;

/// The ALPN name (RFC 7301). Any change to the messages needs a new one.
pub const PROTOCOL: &[u8] = b"ovn-chassis-conntrack/1";
const MAX_LINE_BYTES: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Message {
    /// The first message.
    Accepted,
    Entry {
        zone: String,
        entry: Entry,
    },
    /// See [`crate::entry::Connection::Closed`].
    Closed {
        zone: String,
        entry: Entry,
    },
    /// The last message, if the source cannot read its table.
    Unavailable,
    /// The last message otherwise.
    End {
        unsupported: u32,
        has_all_zones: bool,
    },
}

/// Reads one line. Fails with [`ErrorKind::InvalidData`] if it is too long or not a `T`.
pub async fn read<T: DeserializeOwned>(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<T> {
    let mut line = Vec::new();
    let mut limited = stream.take(MAX_LINE_BYTES as u64);
    limited.read_until(b'\n', &mut line).await?;
    if line.len() < MAX_LINE_BYTES && !line.ends_with(b"\n") {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    // The error of the parser would quote the peer in our log.
    let invalid = |_| io::Error::new(ErrorKind::InvalidData, "invalid message");
    serde_json::from_slice(&line).map_err(invalid)
}

/// Writes one line for each value.
pub async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    values: &[impl Serialize],
) -> io::Result<()> {
    let mut lines = Vec::new();
    for value in values {
        serde_json::to_writer(&mut lines, value)?;
        lines.push(b'\n');
    }
    stream.write_all(&lines).await?;
    stream.flush().await
}
