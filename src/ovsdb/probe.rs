//! Tests credentials on a new connection.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connection::{Settings, classify_io_error, connect};
use super::endpoint::Endpoint;
use super::error::ConnectionError;
use super::frame::{FrameReader, Message};

/// RFC 7047 section 4.1.1. Followers and relays answer it too.
const REQUEST: &[u8] = br#"{"method":"list_dbs","params":[],"id":0}"#;
const MAX_REPLY_BYTES: usize = 4096;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to one server and waits for the reply to a request.
///
/// The handshake alone proves nothing: in TLS 1.3, the client completes it before the server has
/// checked the client certificate (RFC 8446 section 4.4.2.4).
///
/// # Errors
///
/// Returns [`ConnectionError::Tls`] if either side rejects the certificate of the other.
pub async fn probe(endpoint: &Endpoint, settings: &Settings) -> Result<(), ConnectionError> {
    timeout(PROBE_TIMEOUT, exchange(endpoint, settings))
        .await
        .map_err(|_| ConnectionError::ConnectTimeout(PROBE_TIMEOUT))?
}

async fn exchange(endpoint: &Endpoint, settings: &Settings) -> Result<(), ConnectionError> {
    let mut stream = connect(endpoint, settings).await?;
    // If the server has closed the connection, its alert is still readable and says why.
    if stream.write_all(REQUEST).await.is_ok() {
        let _ = stream.flush().await;
    }

    let mut frames = FrameReader::new(MAX_REPLY_BYTES);
    let mut buffer = [0_u8; 512];
    loop {
        let result = stream.read(&mut buffer).await;
        let length = result.map_err(|error| classify_io_error(error, endpoint))?;
        if length == 0 {
            return Err(ConnectionError::Closed);
        }
        frames.push(buffer.get(..length).unwrap_or_default());
        if let Some(frame) = frames.next_frame().map_err(ConnectionError::Frame)? {
            Message::parse(&frame).map_err(ConnectionError::Frame)?;
            return Ok(());
        }
    }
}
