//! What both ends know about a transfer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

use crate::tls::Identity;
use crate::zones::Zones;

/// This end of all transfers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Host {
    pub identity: Identity,
    /// Where it listens as a source. As a destination, it connects from the same IP address.
    pub address: SocketAddr,
    /// The current zones, or `None` if the host does not track connections in the kernel.
    pub zones: watch::Receiver<Option<Zones>>,
    pub limits: Limits,
}

/// The limits on the time and the table space that a transfer uses.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long each end waits for the other to connect. Either may learn of the transfer last.
    pub connect_timeout: Duration,
    /// How long a destination may accept no data. The other destinations wait meanwhile.
    pub write_timeout: Duration,
    /// Nothing is inserted while this fraction of `nf_conntrack_max` is in use. A full table would
    /// drop new connections in all zones, including those of the host itself.
    pub max_table_usage: f64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(6),
            write_timeout: Duration::from_secs(12),
            max_table_usage: 0.8,
        }
    }
}

/// The permission to copy some zones once, from or to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The same at both ends. It need not be secret.
    pub id: String,
    /// [`Host::address`] of the peer.
    pub address: SocketAddr,
    /// [`Identity::fingerprint`] of the peer.
    pub fingerprint: String,
    /// The names of the zones.
    pub zones: BTreeSet<String>,
    /// The time for the whole transfer.
    pub timeout: Duration,
    /// Set at a source that no longer has the traffic. It deletes the entries that it has sent, and
    /// tells the destination which connections have closed since the previous transfer.
    pub is_final: bool,
}

impl Transfer {
    /// A transfer without zones only shows whether one with zones could start. The source serves it
    /// any number of times, and does not walk its table for it.
    pub fn is_check(&self) -> bool {
        self.zones.is_empty()
    }
}

/// What to do if the destination has an entry with the same addresses and ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// The source has the traffic, so that entry is stale.
    Replace,
    /// The destination has the traffic, so that entry may be in use.
    Keep,
}

/// What has become of the source's open connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub copied: u32,
    /// The destination had them already.
    pub present: u32,
    /// The destination has another translation for their addresses and ports.
    pub conflicting: u32,
    /// They are neither TCP, UDP nor ICMP echo, or a helper has changed their sequence numbers.
    pub unsupported: u32,
    /// The destination lacks their zone.
    pub without_zone: u32,
    /// See [`Limits::max_table_usage`].
    pub without_room: u32,
}

impl Counts {
    /// The number of connections that the destination does not have.
    pub fn missed(&self) -> u32 {
        // The source reports the last one, so it can be any number.
        (self.conflicting + self.without_zone + self.without_room).saturating_add(self.unsupported)
    }
}
