//! The end of a transfer that gets the entries.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use tokio::io::{AsyncBufRead, BufReader};
use tokio::net::TcpSocket;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::entry::Entry;
use crate::table::{MAX_INSERTED, Table};
use crate::transfer::{Counts, Host, OnConflict, Transfer};
use crate::walk::open_table;
use crate::wire::{self, Message};

const CONNECT_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(20))
    .with_max_delay(Duration::from_millis(200))
    .without_max_times();

/// Why a transfer is incomplete. The entries that have arrived stay.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error("the source did not accept the transfer")]
    Unreachable(#[source] io::Error),
    #[error("the transfer took too long")]
    TimedOut,
    #[error("the transfer was interrupted")]
    Interrupted(#[source] io::Error),
    #[error("the source has sent an invalid entry, or one for another zone")]
    InvalidEntry,
    #[error("the source cannot read its connection tracking table")]
    SourceUnavailable,
    #[error("the source lacks some of the zones")]
    SourceLacksZones,
    /// Only for a check. A transfer counts the entries that do not fit instead.
    #[error("the connection tracking table has no room for more entries")]
    TableFull,
    #[error("cannot use the connection tracking table")]
    Table(#[source] io::Error),
}

/// Copies the zones of `transfer` from its peer, and adds the results to `counts`. It never removes
/// an entry, except to replace it.
///
/// # Errors
///
/// See [`PullError`]. `counts` then has the entries that were handled before the error.
pub async fn pull(
    host: &Host,
    transfer: &Transfer,
    on_conflict: OnConflict,
    counts: &mut Counts,
) -> Result<(), PullError> {
    let mut receiver = Receiver::new(host, transfer, on_conflict, counts)?;
    let work = async {
        let stream = connect(host, transfer).await;
        receiver.run(stream.map_err(PullError::Unreachable)?).await
    };
    let result = timeout(transfer.timeout, work).await;
    result.unwrap_or(Err(PullError::TimedOut))
}

pub(crate) async fn connect(
    host: &Host,
    transfer: &Transfer,
) -> io::Result<impl AsyncBufRead + Unpin> {
    let mut last_error = io::Error::from(ErrorKind::TimedOut);
    let attempts = (|| connect_once(host, transfer))
        .retry(CONNECT_BACKOFF)
        .notify(|error, _| last_error = io::Error::new(error.kind(), error.to_string()));
    let result = timeout(host.limits.connect_timeout, attempts).await;
    result.unwrap_or(Err(last_error))
}

async fn connect_once(host: &Host, transfer: &Transfer) -> io::Result<impl AsyncBufRead + Unpin> {
    let socket = match host.address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(SocketAddr::new(host.address.ip(), 0))?;
    let stream = socket.connect(transfer.address).await?;
    let stream = host.identity.connect(stream, &transfer.fingerprint).await?;

    let mut stream = BufReader::new(stream);
    wire::write(&mut stream, &[&transfer.id]).await?;
    match wire::read(&mut stream).await? {
        Message::Accepted => Ok(stream),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Checks what the source sends, and inserts it.
pub(crate) struct Receiver<'a> {
    host: &'a Host,
    transfer: &'a Transfer,
    on_conflict: OnConflict,
    counts: &'a mut Counts,
    table: Table,
    /// The entries that have yet to be inserted, with the names of their zones.
    pending: Vec<(String, Entry)>,
    /// The same for the connections that have closed on the source.
    closed: Vec<(String, Entry)>,
}

impl<'a> Receiver<'a> {
    pub fn new(
        host: &'a Host,
        transfer: &'a Transfer,
        on_conflict: OnConflict,
        counts: &'a mut Counts,
    ) -> Result<Self, PullError> {
        Ok(Self {
            host,
            transfer,
            on_conflict,
            counts,
            table: open_table(host).map_err(PullError::Table)?,
            pending: Vec::new(),
            closed: Vec::new(),
        })
    }

    /// Reads the messages that follow [`Message::Accepted`].
    pub async fn run(&mut self, mut stream: impl AsyncBufRead + Unpin) -> Result<(), PullError> {
        loop {
            let message = wire::read(&mut stream).await;
            match message.map_err(PullError::Interrupted)? {
                Message::Entry { zone, entry } if self.is_valid(&zone, &entry) => {
                    self.pending.push((zone, entry));
                }
                Message::Closed { zone, entry } if self.is_valid(&zone, &entry) => {
                    self.closed.push((zone, entry));
                }
                Message::Entry { .. } | Message::Closed { .. } | Message::Accepted => {
                    return Err(PullError::InvalidEntry);
                }
                Message::Unavailable => return Err(PullError::SourceUnavailable),
                Message::End {
                    unsupported,
                    has_all_zones,
                } => {
                    self.counts.unsupported = self.counts.unsupported.saturating_add(unsupported);
                    self.update_table().map_err(PullError::Table)?;
                    if self.transfer.is_check() && !self.has_room().map_err(PullError::Table)? {
                        return Err(PullError::TableFull);
                    }
                    return has_all_zones
                        .then_some(())
                        .ok_or(PullError::SourceLacksZones);
                }
            }

            if self.pending.len() + self.closed.len() == MAX_INSERTED {
                self.update_table().map_err(PullError::Table)?;
                yield_now().await;
            }
        }
    }

    fn is_valid(&self, zone: &str, entry: &Entry) -> bool {
        self.transfer.zones.contains(zone) && entry.has_one_family()
    }

    fn find_zone(&self, name: &str) -> Option<u16> {
        self.host.zones.borrow().as_ref()?.number(name)
    }

    /// Looks up the zones only now, because a number may go to another zone during the transfer.
    fn update_table(&mut self) -> io::Result<()> {
        self.expire_closed()?;
        self.insert_pending()
    }

    /// Without this, the copy of a connection that closed on the source would stay for days.
    fn expire_closed(&mut self) -> io::Result<()> {
        let closed = std::mem::take(&mut self.closed).into_iter();
        let entries = closed.filter_map(|(name, entry)| Some((self.find_zone(&name)?, entry)));
        let entries = Vec::from_iter(entries);
        self.table.expire(&entries)
    }

    fn has_room(&mut self) -> io::Result<bool> {
        Ok(self.table.read_usage()? < self.host.limits.max_table_usage)
    }

    fn insert_pending(&mut self) -> io::Result<()> {
        let has_room = self.has_room()?;
        let mut entries = Vec::new();
        for (name, entry) in std::mem::take(&mut self.pending) {
            match self.find_zone(&name) {
                Some(zone) => entries.push((zone, entry)),
                None => self.counts.without_zone += 1,
            }
        }

        if self.on_conflict == OnConflict::Keep || !has_room {
            let total = entries.len();
            entries = self.table.refresh(entries)?;
            self.counts.present += (total - entries.len()) as u32;
        }
        if !has_room {
            self.counts.without_room += entries.len() as u32;
            return Ok(());
        }

        for result in self.table.insert(&entries, self.on_conflict)? {
            match result {
                Ok(()) => self.counts.copied += 1,
                Err(error) => match error.kind() {
                    ErrorKind::AlreadyExists => self.counts.conflicting += 1,
                    ErrorKind::OutOfMemory | ErrorKind::StorageFull => {
                        self.counts.without_room += 1
                    }
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }
}
