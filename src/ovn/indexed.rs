//! An index over a database that is followed: what it holds, and whom each change concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::model::ids::SystemId;
use crate::ovsdb::{Change, Client, ClientError, Fault, Followed, Row, Status, Uuid, ValueError};

/// Whom changes concern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Concerned {
    pub chassis: BTreeSet<SystemId>,
    /// Gateway ports, by their names in the Northbound.
    pub ports: BTreeSet<String>,
}

/// What an index is made of.
pub trait Index: Default + Send + Sync + 'static {
    /// The database, for people.
    const DATABASE: &str;

    fn tables() -> BTreeMap<String, Followed>;

    /// Adds the row, or removes it if `is_there` is false. Returns the chassis and ports that this concerns.
    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        is_there: bool,
    ) -> Result<Concerned, ValueError>;

    fn apply(&mut self, change: &Change, concerned: &mut Concerned) {
        let Change {
            table,
            uuid,
            old,
            new,
        } = change;
        for (row, is_there) in [(old, false), (new, true)] {
            match row
                .as_ref()
                .map(|row| self.set(table, *uuid, row, is_there))
            {
                Some(Ok(more)) => {
                    concerned.chassis.extend(more.chassis);
                    concerned.ports.extend(more.ports);
                }
                Some(Err(error)) => {
                    tracing::warn!(%table, %uuid, %error, "a {} row is not understood", Self::DATABASE);
                }
                None => {}
            }
        }
    }
}

struct State<I> {
    index: I,
    is_current: bool,
}

/// A database, and an index that a monitor keeps current.
pub struct Indexed<I> {
    pub client: Client,
    state: watch::Receiver<State<I>>,
}

impl<I: Index> Indexed<I> {
    /// Follows the tables. `tell` runs after each change and must not block.
    pub fn follow(
        client: &Client,
        tell: impl Fn(Concerned) + Send + 'static,
    ) -> Result<Self, ClientError> {
        let (sender, state) = watch::channel(State {
            index: I::default(),
            is_current: false,
        });
        let observer = move |news: Option<(&_, Vec<Change>)>| {
            let mut concerned = Concerned::default();
            sender.send_modify(|state| {
                state.is_current = news.is_some();
                for change in news.into_iter().flat_map(|(_, changes)| changes) {
                    state.index.apply(&change, &mut concerned);
                }
            });
            tell(concerned);
        };
        client.observe(I::tables(), Box::new(observer))?;
        Ok(Self {
            client: client.clone(),
            state,
        })
    }

    /// Reads the index; `None` while what the database holds is not known: never an old state.
    pub fn read<T>(&self, read: impl FnOnce(&I) -> T) -> Option<T> {
        let state = self.state.borrow();
        state.is_current.then(|| read(&state.index))
    }

    /// Reads the index, or tells people why it cannot be read.
    pub fn try_read<T>(&self, read: impl FnOnce(&I) -> T) -> Result<T, String> {
        let why = || {
            self.fault()
                .unwrap_or_else(|| format!("the {} database has not been read yet", I::DATABASE))
        };
        self.read(read).ok_or_else(why)
    }

    /// Whether the index shows what the database holds.
    pub fn is_synced(&self) -> bool {
        self.state.borrow().is_current
    }

    /// Whether a server answers but cannot be used: its cluster has no leader, or it lags.
    pub fn is_unfit(&self) -> bool {
        matches!(&*self.client.status().borrow(), Status::Away { fault, .. } if matches!(**fault, Fault::Unfit(_)))
    }

    /// What is wrong with the connection, for people. None also before the first attempt has ended.
    pub fn fault(&self) -> Option<String> {
        let Status::Away { endpoint, fault } = self.client.status().borrow().clone() else {
            return None;
        };
        (!matches!(*fault, Fault::NotYet))
            .then(|| format!("{} database: {endpoint}: {fault}", I::DATABASE))
    }

    /// Waits until the index is known and `wanted` holds. Says whether it does.
    pub async fn until(&self, deadline: Duration, wanted: impl Fn(&I) -> bool) -> bool {
        let mut state = self.state.clone();
        let holds = state.wait_for(|state| state.is_current && wanted(&state.index));
        matches!(timeout(deadline, holds).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::sync::Arc;

    /// The rows of a database, and the index over them.
    #[derive(Default)]
    pub struct Database<I> {
        rows: BTreeMap<Uuid, Arc<Row>>,
        pub index: I,
    }

    impl<I: Index> Database<I> {
        /// Changes a row, and says whom that concerns.
        pub fn put(&mut self, table: &str, number: u128, row: Option<Row>) -> Concerned {
            let (uuid, new) = (Uuid::from_u128(number), row.map(Arc::new));
            let old = self.rows.remove(&uuid);
            self.rows.extend(new.clone().map(|new| (uuid, new)));
            let mut concerned = Concerned::default();
            self.index.apply(
                &Change {
                    table: table.into(),
                    uuid,
                    old,
                    new,
                },
                &mut concerned,
            );
            concerned
        }
    }
}
