//! In-memory indexes that an OVSDB monitor keeps up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovsdb::{
    Change, Client, ClientError, ConnectionError, MonitorRequest, Row, Status, Uuid, ValueError,
};
use tokio::sync::watch;

/// The chassis and ports affected by a database update.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Affected {
    pub chassis: BTreeSet<SystemId>,
    /// Gateway ports, by Northbound name.
    pub ports: BTreeSet<String>,
}

/// An index cannot be read because it is not in sync with its database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotSynced {
    /// The connection is down. Holds the database, the endpoint and the cause.
    #[error("{0}")]
    Disconnected(String),
    /// The initial contents of the named database have not arrived.
    #[error("the {0} database has not been read yet")]
    Pending(&'static str),
}

/// A data structure that is maintained incrementally from row updates.
pub trait Index: Default + Send + Sync + 'static {
    /// The name of the database in messages.
    const DATABASE: &str;

    /// The tables, columns and rows to monitor.
    fn tables() -> BTreeMap<String, MonitorRequest>;

    /// Adds the row, or removes it if `present` is false. Returns the affected chassis and ports.
    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError>;

    /// Applies the change of a row and extends `affected`.
    fn apply(&mut self, change: &Change, affected: &mut Affected) {
        self.replace(change, affected);
    }

    /// Removes the old version of a row and adds the new one. Rows that cannot be parsed are logged
    /// and skipped.
    fn replace(&mut self, change: &Change, affected: &mut Affected) {
        for (row, present) in [(&change.old, false), (&change.new, true)] {
            let Some(row) = row else {
                continue;
            };

            match self.set(&change.table, change.uuid, row, present) {
                Ok(by_row) => {
                    affected.chassis.extend(by_row.chassis);
                    affected.ports.extend(by_row.ports);
                }
                Err(error) => tracing::warn!(
                    table = %change.table,
                    uuid = %change.uuid,
                    %error,
                    "failed to parse a {} row",
                    Self::DATABASE
                ),
            }
        }
    }
}

struct State<I> {
    index: I,
    is_synced: bool,
}

/// A database client together with an index of the monitored rows.
pub struct Indexed<I> {
    pub client: Client,
    state: watch::Receiver<State<I>>,
}

impl<I: Index> Indexed<I> {
    /// Starts monitoring the index's tables. `on_change` runs after each update and must not block.
    pub fn monitor(
        client: &Client,
        on_change: impl Fn(Affected) + Send + 'static,
    ) -> Result<Self, ClientError> {
        let (sender, state) = watch::channel(State {
            index: I::default(),
            is_synced: false,
        });

        let observer = move |update: Option<(&_, Vec<Change>)>| {
            let mut affected = Affected::default();
            sender.send_modify(|state| {
                state.is_synced = update.is_some();
                for change in update.into_iter().flat_map(|(_, changes)| changes) {
                    state.index.apply(&change, &mut affected);
                }
            });
            on_change(affected);
        };

        client.observe(I::tables(), Box::new(observer))?;
        Ok(Self {
            client: client.clone(),
            state,
        })
    }

    /// Reads the index. Returns `None` while it is out of sync, so callers never see stale data.
    pub fn read<T>(&self, read: impl FnOnce(&I) -> T) -> Option<T> {
        let state = self.state.borrow();
        state.is_synced.then(|| read(&state.index))
    }

    /// Like [`Self::read`], but reports why the index is out of sync.
    pub fn try_read<T>(&self, read: impl FnOnce(&I) -> T) -> Result<T, NotSynced> {
        self.read(read)
            .ok_or_else(|| match self.connection_error() {
                Some(error) => NotSynced::Disconnected(error),
                None => NotSynced::Pending(I::DATABASE),
            })
    }

    /// Whether the index is in sync with the database.
    pub fn is_synced(&self) -> bool {
        self.state.borrow().is_synced
    }

    /// Returns the ID of the Raft cluster that the client is connected to, if it is one.
    pub fn cluster_id(&self) -> Option<Uuid> {
        match &*self.client.status().borrow() {
            Status::Connected { cluster_id, .. } => *cluster_id,
            Status::Disconnected { .. } => None,
        }
    }

    /// Whether the server is reachable but has no Raft leader or lags behind its cluster.
    pub fn is_server_unusable(&self) -> bool {
        match &*self.client.status().borrow() {
            Status::Disconnected { cause, .. } => {
                matches!(**cause, ConnectionError::Unusable(_))
            }
            _ => false,
        }
    }

    /// Describes why the connection is down. Returns `None` while connected and before the first
    /// attempt has finished.
    pub fn connection_error(&self) -> Option<String> {
        let Status::Disconnected { endpoint, cause } = self.client.status().borrow().clone() else {
            return None;
        };
        if matches!(*cause, ConnectionError::NotConnectedYet) {
            return None;
        }

        Some(format!("{} database: {endpoint}: {cause}", I::DATABASE))
    }

    /// Waits until the index is in sync and satisfies `predicate`. Returns false on timeout.
    pub async fn wait_for(&self, timeout: Duration, predicate: impl Fn(&I) -> bool) -> bool {
        let mut state = self.state.clone();
        let satisfied = state.wait_for(|state| state.is_synced && predicate(&state.index));
        matches!(tokio::time::timeout(timeout, satisfied).await, Ok(Ok(_)))
    }
}

/// For the unit tests of this crate, and of those that use it.
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures {
    use super::*;
    use std::sync::Arc;

    /// A fake database that feeds row changes into an index.
    #[derive(Default)]
    pub struct Database<I> {
        rows: BTreeMap<Uuid, Arc<Row>>,
        pub index: I,
    }

    impl<I: Index> Database<I> {
        /// Inserts, replaces or (with `None`) deletes a row.
        pub fn put(&mut self, table: &str, number: u128, row: Option<Row>) -> Affected {
            let uuid = Uuid::from_u128(number);
            let new = row.map(Arc::new);
            let old = self.rows.remove(&uuid);
            self.rows.extend(new.clone().map(|new| (uuid, new)));

            let change = Change {
                table: table.into(),
                uuid,
                old,
                new,
            };
            let mut affected = Affected::default();
            self.index.apply(&change, &mut affected);
            affected
        }
    }
}
