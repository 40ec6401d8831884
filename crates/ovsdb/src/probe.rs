//! Single requests on a new connection, which any server answers, whether or not it is the leader.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connection::{Settings, classify_io_error, connect};
use super::endpoint::Endpoint;
use super::error::ConnectionError;
use super::frame::{FrameReader, Message};
use super::operation::{Operation, Outcome, TransactError, check_results, transact_params};

/// RFC 7047 section 4.1.1. Followers and relays answer it too.
const REQUEST: &[u8] = br#"{"method":"list_dbs","params":[],"id":0}"#;
const MAX_REPLY_BYTES: usize = 4 << 20;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A failed [`query`].
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    Transact(#[from] TransactError),
    /// The server has rejected the request, for example because it lacks the database.
    #[error("the server does not serve {0}")]
    NotServed(String),
}

/// Connects to one server and waits for the reply to a request.
///
/// The handshake alone proves nothing: in TLS 1.3, the client completes it before the server has
/// checked the client certificate (RFC 8446 section 4.4.2.4).
///
/// # Errors
///
/// Returns [`ConnectionError::Tls`] if either side rejects the certificate of the other.
pub async fn probe(endpoint: &Endpoint, settings: &Settings) -> Result<(), ConnectionError> {
    request(endpoint, settings, REQUEST).await?;
    Ok(())
}

/// Runs read-only operations on the first server of `settings`. A follower may have stale data.
pub async fn query(settings: &Settings, plan: &[Operation]) -> Result<Vec<Outcome>, QueryError> {
    let endpoint = settings.endpoints.first().ok_or(ConnectionError::Closed)?;
    let params = transact_params(&settings.database, plan);
    let message = format!(r#"{{"method":"transact","params":{params},"id":0}}"#);
    match request(endpoint, settings, message.as_bytes()).await? {
        Message::Reply {
            result,
            error: None,
            ..
        } => Ok(check_results(plan, result)?),
        _ => Err(QueryError::NotServed(settings.database.clone())),
    }
}

async fn request(
    endpoint: &Endpoint,
    settings: &Settings,
    message: &[u8],
) -> Result<Message, ConnectionError> {
    timeout(PROBE_TIMEOUT, exchange(endpoint, settings, message))
        .await
        .map_err(|_| ConnectionError::ConnectTimeout(PROBE_TIMEOUT))?
}

async fn exchange(
    endpoint: &Endpoint,
    settings: &Settings,
    message: &[u8],
) -> Result<Message, ConnectionError> {
    let mut stream = connect(endpoint, settings).await?;
    // If the server has closed the connection, its alert is still readable and says why.
    if stream.write_all(message).await.is_ok() {
        let _ = stream.flush().await;
    }

    let mut frames = FrameReader::new(MAX_REPLY_BYTES);
    let mut buffer = [0_u8; 4096];
    loop {
        let result = stream.read(&mut buffer).await;
        let length = result.map_err(|error| classify_io_error(error, endpoint))?;
        if length == 0 {
            return Err(ConnectionError::Closed);
        }
        frames.push(buffer.get(..length).unwrap_or_default());
        if let Some(frame) = frames.next_frame().map_err(ConnectionError::Frame)? {
            return Message::parse(&frame).map_err(ConnectionError::Frame);
        }
    }
}
