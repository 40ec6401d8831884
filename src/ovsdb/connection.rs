//! The task behind a client: picks an endpoint, connects, and moves bytes between socket and [`Session`].

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{debug, info, warn};

use super::endpoint::{Endpoint, Endpoints};
use super::error::Fault;
use super::frame::{FrameReader, Message};
use super::replica::Follower;
use super::session::{Answer, Pending, Session};
use super::tls::{Credentials, ServerNames, client_config, explain};

/// Calls sent and not yet answered.
const MOST_IN_FLIGHT: usize = 32;
/// The longest pause between two rounds that find no leader. An election takes about a second.
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// After this many rounds without a leader, the cluster has probably lost its quorum.
const MOST_ELECTION_ROUNDS: u32 = 10;
/// How long the monitors may take to receive their initial contents.
const SYNC_DEADLINE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct Settings {
    pub endpoints: Endpoints,
    pub database: String,
    pub credentials: Credentials,
    pub server_names: ServerNames,
    /// DNS names or IP addresses, one of which the server certificate must have. The first one is
    /// sent as SNI. Empty: the host of the endpoint.
    pub accepted_names: Vec<String>,
    /// The time to connect and to verify that the server is an up-to-date leader.
    pub connect_deadline: Duration,
    /// The client sends an echo after this much silence. It disconnects after twice as much.
    pub probe_interval: Duration,
    pub backoff_least: Duration,
    pub backoff_most: Duration,
    /// The maximum size of a message, in bytes.
    pub frame_limit: usize,
}

impl Settings {
    pub fn new(endpoints: Endpoints, database: &str) -> Self {
        Self {
            endpoints,
            database: database.to_owned(),
            credentials: watch::channel(None).1,
            server_names: ServerNames::Verify,
            accepted_names: Vec::new(),
            connect_deadline: Duration::from_secs(3),
            probe_interval: Duration::from_secs(5),
            backoff_least: Duration::from_millis(100),
            backoff_most: Duration::from_secs(8),
            frame_limit: 256 << 20,
        }
    }

    #[must_use]
    pub fn with_tls(self, credentials: Credentials, server_names: ServerNames) -> Self {
        Self {
            credentials,
            server_names,
            ..self
        }
    }
}

/// What the connection is doing.
#[derive(Debug, Clone, derive_more::Display)]
pub enum Status {
    /// The server is usable. `synced` is true when all monitors are up to date.
    #[display("connected to {endpoint}{}", if *synced { "" } else { ", reading its contents" })]
    Connected { endpoint: String, synced: bool },
    /// There is no connection. The fields describe the last attempt.
    #[display("{endpoint}: {fault}")]
    Away { endpoint: String, fault: Arc<Fault> },
}

pub(super) enum Command {
    Transact {
        params: String,
        /// The task sets this before it sends, and the caller when it times out. Only the first one wins.
        is_taken: Arc<AtomicBool>,
        caller: oneshot::Sender<Answer>,
    },
    Follow(Follower),
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

struct Driver {
    settings: Settings,
    commands: mpsc::Receiver<Command>,
    status: watch::Sender<Status>,
    session: Session,
}

/// Runs until the last client handle is gone, which aborts the task.
pub(super) async fn run(
    settings: Settings,
    commands: mpsc::Receiver<Command>,
    status: watch::Sender<Status>,
) {
    let endpoints = settings.endpoints.clone();
    let session = Session::new(&settings.database);
    let mut driver = Driver {
        settings,
        commands,
        status,
        session,
    };
    let mut failed_rounds = 0;
    for (attempt, endpoint) in endpoints.iter().cycle().enumerate() {
        let Err(fault) = driver.serve(endpoint).await;
        let has_worked = driver.session.is_synced();
        let is_elsewhere = matches!(fault, Fault::Unfit(_));
        let round_is_over = (attempt + 1).is_multiple_of(endpoints.len());
        driver.report_away(endpoint, fault, round_is_over);
        if has_worked {
            // The next member may be the new leader already.
            failed_rounds = 0;
            if endpoints.len() > 1 {
                continue;
            }
        } else if !round_is_over {
            continue;
        }
        let (least, most) = (driver.settings.backoff_least, driver.settings.backoff_most);
        let pause = least.saturating_mul(1 << failed_rounds).min(most);
        failed_rounds = 16.min(failed_rounds + 1);
        let is_election = is_elsewhere && failed_rounds <= MOST_ELECTION_ROUNDS;
        tokio::select! {
            () = sleep(if is_election { pause.min(ELECTION_PAUSE) } else { pause }) => {}
            // New credentials may be what was missing.
            Ok(()) = driver.settings.credentials.changed() => {}
        }
    }
}

impl Driver {
    fn report_away(&mut self, endpoint: &Endpoint, fault: Fault, round_is_over: bool) {
        let unanswered = self.session.end();
        let (database, all) = (&self.settings.database, &self.settings.endpoints);
        if matches!(*self.status.borrow(), Status::Connected { .. }) {
            warn!(%database, %endpoint, %fault, "database connection lost");
        } else {
            debug!(%database, %endpoint, %fault, "database not reached");
        }
        let endpoint = if all.len() > 1 {
            format!("{endpoint} (last tried of {all})")
        } else {
            endpoint.to_string()
        };
        // Members may fail for different reasons. Only the last fault of a round is published.
        let is_news = match &*self.status.borrow() {
            Status::Away {
                endpoint: last,
                fault: said,
            } if !matches!(**said, Fault::NotYet) => {
                round_is_over && (*last != endpoint || said.to_string() != fault.to_string())
            }
            _ => true,
        };
        if is_news {
            self.status.send_replace(Status::Away {
                endpoint,
                fault: Arc::new(fault),
            });
        }
        // The callers read the fault from the status, so they must wake after its update.
        drop(unanswered);
    }

    fn report_connected(&self, endpoint: &Endpoint, synced: bool) {
        self.status.send_if_modified(|status| {
            if let Status::Connected { synced: before, .. } = status {
                return std::mem::replace(before, synced) != synced;
            }
            info!(database = %self.settings.database, %endpoint, "database connected");
            *status = Status::Connected {
                endpoint: endpoint.to_string(),
                synced,
            };
            true
        });
    }

    /// Connects and transfers bytes until the connection fails. One loop serves both directions: a blocked write must
    /// not delay reads, and a long reply must not delay an echo.
    async fn serve(&mut self, endpoint: &Endpoint) -> Result<Infallible, Fault> {
        let Settings {
            connect_deadline,
            probe_interval,
            ..
        } = self.settings;
        let fit_by = Instant::now() + connect_deadline;
        let connected = timeout_at(fit_by, connect(endpoint, &self.settings)).await;
        let stream = connected.map_err(|_| Fault::ConnectDeadline(connect_deadline))??;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut frames = FrameReader::new(self.settings.frame_limit);
        let mut chunk = vec![0_u8; 64 << 10];
        let mut must_flush = false;
        let mut heard = Instant::now();
        let mut is_probed = false;
        let mut synced_by = heard + SYNC_DEADLINE;
        self.session.begin();
        loop {
            let (is_fit, is_synced) = (self.session.is_fit, self.session.is_synced());
            if is_fit {
                self.report_connected(endpoint, is_synced);
            }
            let takes_commands = is_fit && self.session.count_pending() < MOST_IN_FLIGHT;
            let (unsent, _) = self.session.outgoing.as_slices();
            let has_unsent = !unsent.is_empty();
            tokio::select! {
                read = reader.read(&mut chunk) => {
                    let length = read.map_err(|error| io_fault(error, endpoint))?;
                    if length == 0 {
                        return Err(Fault::Closed);
                    }
                    (heard, is_probed) = (Instant::now(), false);
                    frames.push(chunk.get(..length).unwrap_or_default());
                    while let Some(frame) = frames.next_frame().map_err(Fault::Frame)? {
                        self.session.receive(Message::parse(&frame).map_err(Fault::Frame)?)?;
                    }
                    self.session.tell();
                }
                // Write and flush are separate steps, so a cancellation between them loses nothing.
                wrote = async {
                    if has_unsent { writer.write(unsent).await } else { writer.flush().await.map(|()| 0) }
                }, if has_unsent || must_flush => {
                    let length = wrote.map_err(|error| io_fault(error, endpoint))?;
                    if has_unsent && length == 0 {
                        return Err(Fault::Closed);
                    }
                    must_flush = has_unsent;
                    self.session.sent(length);
                }
                Some(command) = self.commands.recv(), if takes_commands && !has_unsent => match command {
                    Command::Transact { params, is_taken, caller } => {
                        if !is_taken.swap(true, Ordering::AcqRel) {
                            self.session.send(Pending::Caller(caller), "transact", params);
                        }
                    }
                    Command::Follow(follower) => {
                        synced_by = Instant::now() + SYNC_DEADLINE;
                        self.session.follow(follower);
                    }
                },
                () = sleep_until(fit_by), if !is_fit => return Err(Fault::ConnectDeadline(connect_deadline)),
                () = sleep_until(synced_by), if is_fit && !is_synced => return Err(Fault::Unsynced(SYNC_DEADLINE)),
                () = sleep_until(heard + probe_interval), if !is_probed => {
                    is_probed = true;
                    self.session.send(Pending::Echo, "echo", "[]");
                }
                () = sleep_until(heard + probe_interval * 2), if is_probed => {
                    return Err(Fault::Silent(probe_interval * 2));
                }
            }
        }
    }
}

fn io_fault(error: io::Error, endpoint: &Endpoint) -> Fault {
    match error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
    {
        Some(tls) => explain(tls, endpoint),
        None if error.kind() == io::ErrorKind::UnexpectedEof => Fault::Closed,
        None => Fault::Io(error),
    }
}

async fn connect(endpoint: &Endpoint, settings: &Settings) -> Result<Box<dyn Stream>, Fault> {
    match endpoint {
        Endpoint::Unix(path) => Ok(Box::new(
            UnixStream::connect(path).await.map_err(Fault::Connect)?,
        )),
        Endpoint::Tcp { host, port } => Ok(Box::new(connect_tcp(host, *port).await?)),
        Endpoint::Ssl { host, port } => {
            let material = settings.credentials.borrow().clone();
            let missing = || {
                Fault::Tls("the address says `ssl:`, but no certificate is configured".to_owned())
            };
            let name = parse_server_name(settings.accepted_names.first().unwrap_or(host))?;
            // No certificate can match a malformed name, so those are skipped.
            let others = settings
                .accepted_names
                .iter()
                .skip(1)
                .flat_map(|name| parse_server_name(name));
            let accepted = std::iter::once(name.clone()).chain(others).collect();
            let config = client_config(
                &material.ok_or_else(missing)?,
                settings.server_names,
                accepted,
            )?;
            let tcp = connect_tcp(host, *port).await?;
            let stream = tokio_rustls::TlsConnector::from(config)
                .connect(name, tcp)
                .await;
            Ok(Box::new(stream.map_err(|error| io_fault(error, endpoint))?))
        }
    }
}

fn parse_server_name(name: &str) -> Result<ServerName<'static>, Fault> {
    ServerName::try_from(name.to_owned()).map_err(|error| Fault::Tls(error.to_string()))
}

async fn connect_tcp(host: &str, port: u16) -> Result<TcpStream, Fault> {
    let stream = TcpStream::connect((host, port))
        .await
        .map_err(Fault::Connect)?;
    // Requests are small and each waits for its answer.
    stream.set_nodelay(true).map_err(Fault::Connect)?;
    Ok(stream)
}
