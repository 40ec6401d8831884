//! The background task of a client. It selects an endpoint, connects, and moves bytes between the
//! socket and the [`Session`].

use std::convert::Infallible;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_rustls::TlsConnector;
use tracing::{debug, info, warn};

use super::endpoint::{Endpoint, Endpoints};
use super::error::ConnectionError;
use super::frame::{FrameReader, Message};
use super::replica::Monitor;
use super::session::{PendingRequest, Reply, Session};
use super::tls::{Credentials, ServerVerification, TlsError, client_config};
use super::value::Uuid;

/// The maximum number of requests that await a reply.
const MAX_IN_FLIGHT: usize = 32;
/// Caps the backoff while the cluster has no leader. An election takes about a second.
const MAX_ELECTION_BACKOFF: Duration = Duration::from_millis(500);
/// After this many rounds without a leader, the cluster has probably lost its quorum.
const MAX_ELECTION_ROUNDS: u32 = 10;
/// How long monitors may take to receive their initial contents.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BUFFER_SIZE: usize = 64 << 10;

/// The configuration of a [`Client`](super::Client).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The servers to try, in order.
    pub endpoints: Endpoints,
    /// The schema name, for example `OVN_Northbound`.
    pub database: String,
    /// Required for `ssl:` endpoints.
    pub credentials: Credentials,
    pub verification: ServerVerification,
    /// DNS names or IP addresses, one of which the server certificate must have. The first one is
    /// sent as SNI. If empty, the host of the endpoint is used.
    pub accepted_names: Vec<String>,
    /// The time allowed to connect and to verify that the server is an up-to-date leader.
    pub connect_timeout: Duration,
    /// The client sends an echo request after this much inactivity, and disconnects after twice
    /// as much.
    pub probe_interval: Duration,
    /// The delay after the first failed round over all endpoints. It doubles with each round.
    pub min_backoff: Duration,
    /// The maximum delay between two rounds.
    pub max_backoff: Duration,
    /// The maximum size of a received message, in bytes.
    pub max_frame_size: usize,
}

impl Settings {
    /// Returns the default settings, without TLS credentials.
    pub fn new(endpoints: Endpoints, database: &str) -> Self {
        Self {
            endpoints,
            database: database.to_owned(),
            credentials: watch::channel(None).1,
            verification: ServerVerification::Verify,
            accepted_names: Vec::new(),
            connect_timeout: Duration::from_secs(3),
            probe_interval: Duration::from_secs(5),
            min_backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(8),
            max_frame_size: 256 << 20,
        }
    }

    /// Sets the credentials and the verification mode for `ssl:` endpoints.
    #[must_use]
    pub fn with_tls(self, credentials: Credentials, verification: ServerVerification) -> Self {
        Self {
            credentials,
            verification,
            ..self
        }
    }
}

/// The status of a client's connection.
#[derive(Debug, Clone)]
pub enum Status {
    /// The server is usable.
    Connected {
        endpoint: String,
        /// `None` for a standalone server.
        cluster_id: Option<Uuid>,
        /// Whether all monitors are up to date.
        synced: bool,
    },
    /// There is no connection. The fields describe the last attempt.
    Disconnected {
        endpoint: String,
        cause: Arc<ConnectionError>,
    },
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connected {
                endpoint, synced, ..
            } => {
                let suffix = if *synced { "" } else { ", syncing" };
                write!(f, "connected to {endpoint}{suffix}")
            }
            Self::Disconnected { endpoint, cause } => write!(f, "{endpoint}: {cause}"),
        }
    }
}

/// A request from a client handle to the task.
pub(super) enum Command {
    Transact {
        params: String,
        /// Set by the task before it sends the request, and by the caller when it times out.
        /// Whichever comes first decides whether the request is sent.
        claimed: Arc<AtomicBool>,
        reply_sender: oneshot::Sender<Reply>,
    },
    Monitor(Monitor),
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The delay between rounds of connection attempts. A round tries each endpoint once.
struct ReconnectBackoff {
    delays: ExponentialBackoff,
    max_delay: Duration,
    failed_rounds: u32,
}

impl ReconnectBackoff {
    fn new(settings: &Settings) -> Self {
        let max_delay = settings.max_backoff;
        let delays = ExponentialBuilder::new()
            .with_min_delay(settings.min_backoff.min(max_delay))
            .with_max_delay(max_delay)
            .without_max_times()
            .build();
        Self {
            delays,
            max_delay,
            failed_rounds: 0,
        }
    }

    fn next_delay(&mut self, awaiting_leader: bool) -> Duration {
        let delay = self.delays.next().unwrap_or(self.max_delay);
        self.failed_rounds = self.failed_rounds.saturating_add(1);
        if awaiting_leader && self.failed_rounds <= MAX_ELECTION_ROUNDS {
            delay.min(MAX_ELECTION_BACKOFF)
        } else {
            delay
        }
    }
}

/// Connects and reconnects until the task is aborted.
pub(super) async fn run(
    settings: Settings,
    commands: mpsc::Receiver<Command>,
    status: watch::Sender<Status>,
) {
    let endpoints = settings.endpoints.clone();
    let session = Session::new(&settings.database);
    let mut backoff = ReconnectBackoff::new(&settings);
    let mut driver = Driver {
        settings,
        commands,
        status,
        session,
    };

    for (attempt, endpoint) in endpoints.iter().cycle().enumerate() {
        let Err(error) = driver.serve(endpoint).await;
        let was_synced = driver.session.is_synced();
        let awaiting_leader = matches!(error, ConnectionError::Unusable(_));
        let is_last_of_round = (attempt + 1).is_multiple_of(endpoints.len());
        driver.report_disconnected(endpoint, error, is_last_of_round);

        if was_synced {
            backoff = ReconnectBackoff::new(&driver.settings);
            // The next member may already be the new leader.
            if endpoints.len() > 1 {
                continue;
            }
        } else if !is_last_of_round {
            continue;
        }

        tokio::select! {
            () = sleep(backoff.next_delay(awaiting_leader)) => {}
            // New credentials may fix the error, so retry immediately.
            Ok(()) = driver.settings.credentials.changed() => {}
        }
    }
}

/// The state that persists across connections.
struct Driver {
    settings: Settings,
    commands: mpsc::Receiver<Command>,
    status: watch::Sender<Status>,
    session: Session,
}

impl Driver {
    fn report_disconnected(
        &mut self,
        endpoint: &Endpoint,
        error: ConnectionError,
        is_last_of_round: bool,
    ) {
        let pending_requests = self.session.reset();

        let database = &self.settings.database;
        if matches!(*self.status.borrow(), Status::Connected { .. }) {
            warn!(%database, %endpoint, %error, "database connection lost");
        } else {
            debug!(%database, %endpoint, %error, "failed to connect to database");
        }

        let endpoints = &self.settings.endpoints;
        let endpoint = if endpoints.len() > 1 {
            format!("{endpoint} (last tried of {endpoints})")
        } else {
            endpoint.to_string()
        };

        // Members may fail for different reasons. To keep the status stable, only the last error
        // of a round replaces an earlier one.
        let should_publish = match &*self.status.borrow() {
            Status::Disconnected {
                endpoint: last_endpoint,
                cause: last_error,
            } if !matches!(**last_error, ConnectionError::NotConnectedYet) => {
                let changed =
                    *last_endpoint != endpoint || last_error.to_string() != error.to_string();
                is_last_of_round && changed
            }
            _ => true,
        };
        if should_publish {
            self.status.send_replace(Status::Disconnected {
                endpoint,
                cause: Arc::new(error),
            });
        }

        // Callers read the error from the status, so they must wake up after it is updated.
        drop(pending_requests);
    }

    fn report_connected(&self, endpoint: &Endpoint, synced: bool) {
        self.status.send_if_modified(|status| {
            if let Status::Connected {
                synced: current, ..
            } = status
            {
                return std::mem::replace(current, synced) != synced;
            }
            info!(database = %self.settings.database, %endpoint, "database connected");
            *status = Status::Connected {
                endpoint: endpoint.to_string(),
                cluster_id: self.session.cluster_id,
                synced,
            };
            true
        });
    }

    /// Connects and transfers bytes until the connection fails.
    ///
    /// One loop serves both directions: a blocked write must not delay reads, and a long reply
    /// must not delay an echo.
    async fn serve(&mut self, endpoint: &Endpoint) -> Result<Infallible, ConnectionError> {
        let Settings {
            connect_timeout,
            probe_interval,
            ..
        } = self.settings;
        let inactivity_timeout = probe_interval * 2;

        let connect_deadline = Instant::now() + connect_timeout;
        let stream = timeout_at(connect_deadline, connect(endpoint, &self.settings))
            .await
            .map_err(|_| ConnectionError::ConnectTimeout(connect_timeout))??;
        let (mut reader, mut writer) = tokio::io::split(stream);

        let mut frames = FrameReader::new(self.settings.max_frame_size);
        let mut buffer = vec![0_u8; READ_BUFFER_SIZE];
        let mut needs_flush = false;
        let mut last_received = Instant::now();
        let mut probe_sent = false;
        let mut sync_deadline = last_received + SYNC_TIMEOUT;
        self.session.start();

        loop {
            let is_usable = self.session.is_usable;
            let is_synced = self.session.is_synced();
            if is_usable {
                self.report_connected(endpoint, is_synced);
            }

            let has_capacity = is_usable && self.session.count_pending() < MAX_IN_FLIGHT;
            let (unsent, _) = self.session.outgoing.as_slices();
            let has_unsent = !unsent.is_empty();

            tokio::select! {
                result = reader.read(&mut buffer) => {
                    let length = result.map_err(|error| classify_io_error(error, endpoint))?;
                    if length == 0 {
                        return Err(ConnectionError::Closed);
                    }
                    last_received = Instant::now();
                    probe_sent = false;
                    frames.push(buffer.get(..length).unwrap_or_default());
                    self.process_frames(&mut frames)?;
                }
                result = write_or_flush(&mut writer, unsent), if has_unsent || needs_flush => {
                    let length = result.map_err(|error| classify_io_error(error, endpoint))?;
                    if has_unsent && length == 0 {
                        return Err(ConnectionError::Closed);
                    }
                    needs_flush = has_unsent;
                    self.session.consume_outgoing(length);
                }
                Some(command) = self.commands.recv(), if has_capacity && !has_unsent => {
                    if matches!(command, Command::Monitor(_)) {
                        sync_deadline = Instant::now() + SYNC_TIMEOUT;
                    }
                    self.handle_command(command);
                }
                () = sleep_until(connect_deadline), if !is_usable => {
                    return Err(ConnectionError::ConnectTimeout(connect_timeout));
                }
                () = sleep_until(sync_deadline), if is_usable && !is_synced => {
                    return Err(ConnectionError::SyncTimeout(SYNC_TIMEOUT));
                }
                () = sleep_until(last_received + probe_interval), if !probe_sent => {
                    probe_sent = true;
                    self.session.send(PendingRequest::Echo, "echo", "[]");
                }
                () = sleep_until(last_received + inactivity_timeout), if probe_sent => {
                    return Err(ConnectionError::InactivityTimeout(inactivity_timeout));
                }
            }
        }
    }

    fn process_frames(&mut self, frames: &mut FrameReader) -> Result<(), ConnectionError> {
        while let Some(frame) = frames.next_frame().map_err(ConnectionError::Frame)? {
            let message = Message::parse(&frame).map_err(ConnectionError::Frame)?;
            self.session.receive(message)?;
        }
        self.session.notify_observers();
        Ok(())
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Transact {
                params,
                claimed,
                reply_sender,
            } => {
                let timed_out = claimed.swap(true, Ordering::AcqRel);
                if !timed_out {
                    self.session
                        .send(PendingRequest::Transact(reply_sender), "transact", params);
                }
            }
            Command::Monitor(monitor) => self.session.add_monitor(monitor),
        }
    }
}

/// Writes some of `bytes`, or flushes if there are none. Returns the number of bytes written.
///
/// Doing only one of the two per call makes this cancel safe.
async fn write_or_flush(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<usize> {
    if bytes.is_empty() {
        writer.flush().await?;
        return Ok(0);
    }
    writer.write(bytes).await
}

pub(super) fn classify_io_error(error: io::Error, endpoint: &Endpoint) -> ConnectionError {
    let tls_error = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls_error {
        Some(tls_error) => TlsError::from_rustls(tls_error, endpoint).into(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => ConnectionError::Closed,
        None => ConnectionError::Io(error),
    }
}

pub(super) async fn connect(
    endpoint: &Endpoint,
    settings: &Settings,
) -> Result<Box<dyn Stream>, ConnectionError> {
    match endpoint {
        Endpoint::Unix(path) => {
            let stream = UnixStream::connect(path)
                .await
                .map_err(ConnectionError::Connect)?;
            Ok(Box::new(stream))
        }
        Endpoint::Tcp { host, port } => Ok(Box::new(connect_tcp(host, *port).await?)),
        Endpoint::Ssl { host, port } => {
            let server_name = parse_server_name(settings.accepted_names.first().unwrap_or(host))?;
            let connector = tls_connector(settings, &server_name)?;
            let tcp = connect_tcp(host, *port).await?;
            let stream = connector
                .connect(server_name, tcp)
                .await
                .map_err(|error| classify_io_error(error, endpoint))?;
            Ok(Box::new(stream))
        }
    }
}

fn tls_connector(
    settings: &Settings,
    server_name: &ServerName<'static>,
) -> Result<TlsConnector, TlsError> {
    let material = settings.credentials.borrow().clone();
    let material = material.ok_or(TlsError::MissingCredentials)?;

    // No certificate can match a malformed name, so those are skipped.
    let other_names = settings
        .accepted_names
        .iter()
        .skip(1)
        .filter_map(|name| parse_server_name(name).ok());
    let mut accepted_names = vec![server_name.clone()];
    accepted_names.extend(other_names);

    client_config(&material, settings.verification, accepted_names).map(TlsConnector::from)
}

fn parse_server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned()).map_err(TlsError::InvalidServerName)
}

async fn connect_tcp(host: &str, port: u16) -> Result<TcpStream, ConnectionError> {
    let stream = TcpStream::connect((host, port))
        .await
        .map_err(ConnectionError::Connect)?;
    // Requests are small and latency-sensitive, so disable Nagle's algorithm.
    stream.set_nodelay(true).map_err(ConnectionError::Connect)?;
    Ok(stream)
}
