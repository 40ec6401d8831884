//! One walk of the source's table, which serves several transfers.
//!
//! The kernel visits every entry of the host even for a dump of one zone, so the cost of a walk
//! does not depend on how many zones it selects.

use std::collections::BTreeSet;
use std::io;

use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tokio_rustls::server::TlsStream;

use crate::entry::Connection;
use crate::table::Table;
use crate::transfer::{Host, Transfer};
use crate::wire::{self, Message};

pub type Stream = BufReader<TlsStream<TcpStream>>;

/// An entry of the table, with the number and the name of its zone.
struct Row {
    zone: u16,
    zone_name: String,
    connection: Connection,
}

/// A peer whose transfer has been accepted.
pub struct Destination {
    pub transfer: Transfer,
    pub connected_at: Instant,
    /// `None` once a write has failed.
    stream: Option<Stream>,
    unsupported: u32,
}

impl Destination {
    pub fn new(transfer: Transfer, stream: Stream) -> Self {
        Self {
            transfer,
            connected_at: Instant::now(),
            stream: Some(stream),
            unsupported: 0,
        }
    }

    fn wants(&self, zone_name: &str) -> bool {
        self.stream.is_some() && self.transfer.zones.contains(zone_name)
    }

    async fn send_rows(&mut self, host: &Host, rows: &[Row]) {
        let mut messages = Vec::new();
        for row in rows {
            if !self.wants(&row.zone_name) {
                continue;
            }
            let zone = row.zone_name.clone();
            match row.connection.clone() {
                Connection::Open(entry) => messages.push(Message::Entry { zone, entry }),
                Connection::Closed(entry) if self.transfer.is_final => {
                    messages.push(Message::Closed { zone, entry });
                }
                Connection::Unsupported => self.unsupported += 1,
                Connection::Closed(_) | Connection::Inactive => {}
            }
        }
        self.send(host, &messages).await;
    }

    /// A failure closes only this connection.
    async fn send(&mut self, host: &Host, messages: &[Message]) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let age = self.connected_at.elapsed();
        let time_left = self.transfer.timeout.saturating_sub(age);
        let limit = time_left.min(host.limits.write_timeout);

        let result = timeout(limit, wire::write(stream, messages)).await;
        if let Err(error) = result.map_err(io::Error::from).flatten() {
            let peer = self.transfer.address.ip();
            tracing::warn!("cannot transfer connections to {peer}: {error}");
            self.stream = None;
        }
    }
}

/// Sends each destination the entries of its zones, as long as its transfer is among the `offers`.
/// Errors are logged.
pub async fn run(
    host: Host,
    mut destinations: Vec<Destination>,
    offers: watch::Receiver<Vec<Transfer>>,
) {
    let start = Instant::now();
    let result = send_table(&host, &mut destinations, &offers).await;
    let count = destinations.len();
    let duration = start.elapsed();
    match &result {
        Ok(()) => tracing::info!("read the connections for {count} transfers in {duration:.1?}"),
        Err(error) => tracing::warn!("cannot read the connections: {error}"),
    }

    for destination in &mut destinations {
        let last = match result {
            Ok(()) => Message::End {
                unsupported: destination.unsupported,
                has_all_zones: has_zones(&host, &destination.transfer.zones),
            },
            Err(_) => Message::Unavailable,
        };
        destination.send(&host, &[last]).await;
    }
}

/// Opens the table, if it has the connections of the host's datapath.
pub fn open_table(host: &Host) -> io::Result<Table> {
    if host.zones.borrow().is_none() {
        return Err(io::Error::other("the datapath is not the kernel's"));
    }
    Table::open()
}

/// Counts the open connections that a transfer of these zones would copy.
///
/// # Errors
///
/// Fails if the table cannot be read.
pub async fn count(zones: &BTreeSet<u16>) -> io::Result<usize> {
    let mut dump = Table::open()?;
    dump.start_dump()?;

    let mut count = 0;
    while let Some(rows) = dump.read_dump(|zone| zones.contains(&zone))? {
        let is_open = |(_, connection): &&_| matches!(connection, Connection::Open(_));
        count += rows.iter().filter(is_open).count();
        yield_now().await;
    }
    Ok(count)
}

async fn send_table(
    host: &Host,
    destinations: &mut Vec<Destination>,
    offers: &watch::Receiver<Vec<Transfer>>,
) -> io::Result<()> {
    let mut deletions = open_table(host)?;
    let mut dump = open_table(host)?;
    dump.start_dump()?;

    loop {
        destinations.retain(|peer| peer.stream.is_some() && is_offered(offers, &peer.transfer));
        if destinations.is_empty() {
            return Ok(());
        }
        let Some(rows) = read_rows(host, &mut dump, destinations)? else {
            return Ok(());
        };
        for destination in destinations.iter_mut() {
            destination.send_rows(host, &rows).await;
        }
        delete_sent(&mut deletions, rows, destinations)?;
        yield_now().await;
    }
}

/// Returns the next part of the dump, or `None` after the last.
fn read_rows(
    host: &Host,
    dump: &mut Table,
    destinations: &[Destination],
) -> io::Result<Option<Vec<Row>>> {
    // A number may go to another zone during the dump, so it is looked up each time.
    let zones = host.zones.borrow();
    let find_name = |number| zones.as_ref()?.name(number);
    let is_wanted = |name: &String| destinations.iter().any(|peer| peer.wants(name));
    let Some(connections) = dump.read_dump(|zone| find_name(zone).is_some_and(is_wanted))? else {
        return Ok(None);
    };

    let rows = connections.into_iter().filter_map(|(zone, connection)| {
        Some(Row {
            zone,
            zone_name: find_name(zone)?.clone(),
            connection,
        })
    });
    Ok(Some(rows.collect()))
}

/// The source will not see these connections close. If it kept them, it would send them as open
/// connections the next time that the zone leaves it.
fn delete_sent(table: &mut Table, rows: Vec<Row>, destinations: &[Destination]) -> io::Result<()> {
    let mut entries = Vec::new();
    for row in rows {
        let mut peers = destinations.iter();
        if let Connection::Open(entry) = row.connection
            && peers.any(|peer| peer.transfer.is_final && peer.wants(&row.zone_name))
        {
            entries.push((row.zone, entry));
        }
    }
    table.delete(&entries)
}

fn is_offered(offers: &watch::Receiver<Vec<Transfer>>, transfer: &Transfer) -> bool {
    offers.borrow().iter().any(|offer| offer.id == transfer.id)
}

fn has_zones(host: &Host, names: &BTreeSet<String>) -> bool {
    let zones = host.zones.borrow();
    let has_zone = |name: &String| zones.as_ref().and_then(|all| all.number(name)).is_some();
    names.iter().all(has_zone)
}
