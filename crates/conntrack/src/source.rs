//! The end of a transfer that has the entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::tls::Identity;
use crate::transfer::{Host, Transfer};
use crate::walk::{self, Destination, Stream};
use crate::wire::{self, Message};

/// A further connection from the same address ends the oldest one. Other processes on the peer
/// share its address, and must not keep it out with idle connections.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 4;
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Serves each of the `transfers` once, and only while it is listed. The port is closed while there
/// are none. Errors are logged.
///
/// Transfers that are listed together share one walk of the table. It starts once all of their
/// destinations have connected, or the first has waited for [`crate::Limits::connect_timeout`].
pub async fn serve(host: Host, mut transfers: watch::Receiver<Vec<Transfer>>) -> Infallible {
    let mut logged = None;
    while transfers.wait_for(|all| !all.is_empty()).await.is_ok() {
        let Err(error) = listen(&host, &mut transfers).await else {
            logged = None;
            continue;
        };
        if logged.replace(error.kind()) != Some(error.kind()) {
            let address = host.address;
            tracing::warn!("cannot listen on {address} to transfer connections: {error}");
        }
        sleep(LISTEN_RETRY_INTERVAL).await;
    }
    std::future::pending().await
}

/// Returns once no transfer is left.
async fn listen(host: &Host, transfers: &mut watch::Receiver<Vec<Transfer>>) -> io::Result<()> {
    let listener = TcpListener::bind(host.address).await?;
    let mut server = Server::default();
    server.set_transfers(transfers.borrow_and_update().clone());

    while !server.transfers.is_empty() {
        let walk_at = server.schedule_walk(host);
        tokio::select! {
            biased;
            result = transfers.changed() => {
                result.map_err(io::Error::other)?;
                server.set_transfers(transfers.borrow_and_update().clone());
            }
            Some(result) = server.handshakes.join_next() => match result {
                Ok(Ok((stream, transfer))) => server.accept(host, stream, transfer).await,
                Ok(Err(error)) => tracing::debug!("rejected a connection: {error}"),
                Err(_) => {}
            },
            () = sleep_until(walk_at.unwrap_or_else(Instant::now)), if walk_at.is_some() => {
                let destinations = std::mem::take(&mut server.waiting);
                server.walks.spawn(walk::run(host.clone(), destinations, transfers.clone()));
            }
            Some(_) = server.walks.join_next() => {}
            result = listener.accept() => {
                let (stream, address) = result?;
                server.start_handshake(host, stream, address.ip());
            }
        }
    }
    Ok(())
}

#[derive(Default)]
struct Server {
    transfers: Vec<Transfer>,
    handshakes: JoinSet<io::Result<(Stream, Transfer)>>,
    handshakes_by_address: BTreeMap<IpAddr, VecDeque<AbortHandle>>,
    /// The IDs of the transfers that have been accepted.
    accepted: BTreeSet<String>,
    /// Those whose walk has yet to start, in the order in which they connected.
    waiting: Vec<Destination>,
    walks: JoinSet<()>,
}

impl Server {
    fn set_transfers(&mut self, transfers: Vec<Transfer>) {
        let is_listed = |id: &String| transfers.iter().any(|other| other.id == *id);
        self.accepted.retain(is_listed);
        self.waiting.retain(|peer| is_listed(&peer.transfer.id));
        self.transfers = transfers;
    }

    fn is_pending(&self, transfer: &Transfer) -> bool {
        self.transfers.contains(transfer) && !self.accepted.contains(&transfer.id)
    }

    /// Returns when to start the walk for the destinations that are waiting, if there are any.
    fn schedule_walk(&self, host: &Host) -> Option<Instant> {
        let connected_at = self.waiting.first()?.connected_at;
        let is_expected = |other: &Transfer| self.is_pending(other) && !other.is_check();
        match self.transfers.iter().any(is_expected) {
            true => Some(connected_at + host.limits.connect_timeout),
            false => Some(connected_at),
        }
    }

    /// Closes the connection unread, unless a transfer to that address is pending.
    fn start_handshake(&mut self, host: &Host, stream: TcpStream, address: IpAddr) {
        let transfers = self.transfers.iter();
        let expected = transfers.filter(|t| t.address.ip() == address && self.is_pending(t));
        let expected = Vec::from_iter(expected.cloned());
        if expected.is_empty() {
            return tracing::debug!("rejected a connection from {address}");
        }

        let handshake = authenticate(host.identity.clone(), stream, expected);
        let handshake = timeout(host.limits.connect_timeout, handshake);
        let running = self.handshakes_by_address.entry(address).or_default();
        running.retain(|task| !task.is_finished());
        running.push_back(self.handshakes.spawn(async { handshake.await? }));
        if running.len() > MAX_HANDSHAKES_PER_ADDRESS
            && let Some(oldest) = running.pop_front()
        {
            oldest.abort();
        }
    }

    async fn accept(&mut self, host: &Host, mut stream: Stream, transfer: Transfer) {
        if !self.is_pending(&transfer) {
            return;
        }

        // The send buffer is empty, so these writes do not wait for the peer.
        if transfer.is_check() {
            let _ = wire::write(&mut stream, &[Message::Accepted, answer_check(host)]).await;
        } else if wire::write(&mut stream, &[Message::Accepted]).await.is_ok() {
            self.accepted.insert(transfer.id.clone());
            self.waiting.push(Destination::new(transfer, stream));
        }
    }
}

fn answer_check(host: &Host) -> Message {
    match walk::open_table(host).and_then(|mut table| table.read_usage()) {
        Ok(_) => Message::End {
            unsupported: 0,
            has_all_zones: true,
        },
        Err(_) => Message::Unavailable,
    }
}

/// Returns which of the `expected` transfers the client asks for, if it has the key for that.
async fn authenticate(
    identity: Identity,
    stream: TcpStream,
    expected: Vec<Transfer>,
) -> io::Result<(Stream, Transfer)> {
    let fingerprints = expected.iter().map(|transfer| transfer.fingerprint.clone());
    let (stream, fingerprint) = identity.accept(stream, fingerprints.collect()).await?;
    let mut stream = BufReader::new(stream);
    let id: String = wire::read(&mut stream).await?;

    let mut expected = expected.into_iter();
    let transfer = expected.find(|t| t.id == id && t.fingerprint == fingerprint);
    Ok((stream, transfer.ok_or(ErrorKind::PermissionDenied)?))
}
