//! The end of a transfer that has the entries.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use crate::entry::Connection;
use crate::table::Table;
use crate::tls::Identity;
use crate::transfer::{Host, Transfer};
use crate::wire::{self, Message};

/// A further connection from the same address ends the oldest one. Other processes on the peer
/// share its address, and must not keep it out with idle connections.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 4;
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Stream = BufReader<TlsStream<TcpStream>>;

/// Serves each of the `transfers` once, and only while it is listed. The port is closed while there
/// are none. Errors are logged.
pub async fn serve(host: Host, mut transfers: watch::Receiver<Vec<Transfer>>) -> Infallible {
    while transfers.wait_for(|all| !all.is_empty()).await.is_ok() {
        if let Err(error) = listen(&host, &mut transfers).await {
            let address = host.address;
            tracing::warn!("cannot listen on {address} to transfer connections: {error}");
            sleep(LISTEN_RETRY_INTERVAL).await;
        }
    }
    std::future::pending().await
}

/// Returns once no transfer is left.
async fn listen(host: &Host, transfers: &mut watch::Receiver<Vec<Transfer>>) -> io::Result<()> {
    let listener = TcpListener::bind(host.address).await?;
    let mut server = Server::default();
    server.set_transfers(transfers.borrow_and_update().clone());

    while !server.transfers.is_empty() {
        tokio::select! {
            biased;
            result = transfers.changed() => {
                result.map_err(io::Error::other)?;
                server.set_transfers(transfers.borrow_and_update().clone());
            }
            Some(result) = server.handshakes.join_next() => match result {
                Ok(Ok((stream, transfer))) => server.start_sending(host, stream, transfer),
                Ok(Err(error)) => tracing::debug!("rejected a connection: {error}"),
                Err(_) => {}
            },
            Some(_) = server.senders.join_next() => {}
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
    senders: JoinSet<()>,
    /// The transfers that have been accepted, by ID.
    started: BTreeMap<String, AbortHandle>,
}

impl Server {
    fn set_transfers(&mut self, transfers: Vec<Transfer>) {
        let is_withdrawn = |id: &String, _: &mut _| transfers.iter().all(|other| other.id != *id);
        for (_, sender) in self.started.extract_if(.., is_withdrawn) {
            sender.abort();
        }
        self.transfers = transfers;
    }

    fn is_pending(&self, transfer: &Transfer) -> bool {
        self.transfers.contains(transfer) && !self.started.contains_key(&transfer.id)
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

    fn start_sending(&mut self, host: &Host, mut stream: Stream, transfer: Transfer) {
        if !self.is_pending(&transfer) {
            return;
        }
        let id = transfer.id.clone();
        let host = host.clone();
        let sender = self.senders.spawn(async move {
            let result = timeout(transfer.timeout, send(&host, &transfer, &mut stream)).await;
            if let Err(error) = result.map_err(io::Error::from).flatten() {
                let peer = transfer.address.ip();
                tracing::warn!("cannot transfer connections to {peer}: {error}");
            }
        });
        self.started.insert(id, sender);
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

async fn send(host: &Host, transfer: &Transfer, stream: &mut Stream) -> io::Result<()> {
    wire::write(stream, &[Message::Accepted]).await?;
    let result = send_entries(host, transfer, stream).await;
    if result.is_err() {
        // This fails too if the connection is the cause.
        let _ = wire::write(stream, &[Message::Unavailable]).await;
    }
    result
}

async fn send_entries(host: &Host, transfer: &Transfer, stream: &mut Stream) -> io::Result<()> {
    let has_all_zones = match &*host.zones.borrow() {
        Some(zones) => transfer.zones.iter().all(|z| zones.number(z).is_some()),
        None => return Err(io::Error::other("the datapath is not the kernel's")),
    };
    // A number may go to another zone during the dump, so it is looked up each time.
    let select_zone = |number| {
        let zones = host.zones.borrow();
        transfer.zones.get(zones.as_ref()?.name(number)?).cloned()
    };

    let mut table = Table::open()?;
    table.start_dump()?;
    let mut unsupported = 0;
    while let Some(connections) = table.read_dump(select_zone)? {
        let mut messages = Vec::new();
        for (zone, connection) in connections {
            match connection {
                Connection::Open(entry) => messages.push(Message::Entry { zone, entry }),
                Connection::Unsupported => unsupported += 1,
                Connection::Inactive => {}
            }
        }
        wire::write(stream, &messages).await?;
        yield_now().await;
    }

    let end = Message::End {
        unsupported,
        has_all_zones,
    };
    wire::write(stream, &[end]).await
}
