//! A cloneable handle to a background task that maintains the connection to one database.
//!
//! The task finds the Raft leader, reconnects with backoff, sends inactivity probes and resumes
//! monitors. A transaction waits for a connection until its timeout expires, and is never sent
//! after that. The task stops when the last handle is dropped.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use ovn_chassis_ovsdb::{Client, Operation, Settings};
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let settings = Settings::new("unix:/run/openvswitch/db.sock".parse()?, "Open_vSwitch");
//! let client = Client::spawn(settings);
//! let select = [Operation::select("Open_vSwitch", vec![], &["external_ids"])];
//! let outcomes = client.transact(&select, Duration::from_secs(5)).await?;
//! # Ok(()) }
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::connection::{self, Command, Settings, Status};
use super::error::{ConnectionError, ServerError};
use super::operation::{Operation, Outcome, TransactError, check_results, transact_params};
use super::replica::{Change, Monitor, MonitorRequest, Observer, Replica};

/// Further transactions wait for room in the queue until their timeout expires.
const MAX_QUEUED_COMMANDS: usize = 32;

/// The error of a [`Client`] request.
#[derive(Debug, Error)]
pub enum ClientError {
    /// There was no usable connection before the timeout. Nothing was sent.
    #[error("{database}: no usable connection to {endpoint}: {cause}")]
    Unavailable {
        database: String,
        endpoint: String,
        cause: Arc<ConnectionError>,
    },
    /// The request was sent and timed out. The server may have committed it.
    #[error(
    "{database}: no reply from {endpoint} within {} ms; \
     the transaction may have been committed",
    after.as_millis()
)]
    Timeout {
        database: String,
        endpoint: String,
        after: Duration,
    },
    /// The request was sent and the connection was lost. The server may have committed it.
    #[error(
        "{database}: connection to {endpoint} lost before the reply ({cause}); \
     the transaction may have been committed"
    )]
    ConnectionLost {
        database: String,
        endpoint: String,
        cause: Arc<ConnectionError>,
    },
    /// The server rejected the transaction, or its reply is malformed.
    #[error("{database} at {endpoint}: {source}")]
    Transact {
        database: String,
        endpoint: String,
        source: Box<TransactError>,
    },
}

impl ClientError {
    /// Returns the server's error if it rejected the transaction.
    pub fn server_error(&self) -> Option<&ServerError> {
        let Self::Transact { source, .. } = self else {
            return None;
        };
        match source.as_ref() {
            TransactError::Rejected { error, .. } => Some(error),
            TransactError::Malformed(_) => None,
        }
    }
}

/// A client for one database. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Client {
    database: String,
    commands: mpsc::Sender<Command>,
    status: watch::Receiver<Status>,
    /// Aborts the connection task when the last clone is dropped.
    _task: Arc<JoinSet<()>>,
}

impl Client {
    /// Creates a client that connects in the background.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn spawn(settings: Settings) -> Self {
        let (commands, command_receiver) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (status_sender, status) = watch::channel(Status::Disconnected {
            endpoint: settings.endpoints.to_string(),
            cause: Arc::new(ConnectionError::NotConnectedYet),
        });
        let database = settings.database.clone();

        let mut task = JoinSet::new();
        task.spawn(connection::run(settings, command_receiver, status_sender));
        Self {
            database,
            commands,
            status,
            _task: Arc::new(task),
        }
    }

    /// Subscribes to the status of the connection.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns the current or last endpoint, and the connection error to report for it.
    fn endpoint_and_error(&self) -> (String, Arc<ConnectionError>) {
        match &*self.status.borrow() {
            Status::Connected { endpoint, .. } => {
                (endpoint.clone(), Arc::new(ConnectionError::NotConnectedYet))
            }
            Status::Disconnected { endpoint, cause } => (endpoint.clone(), cause.clone()),
        }
    }

    /// Runs a transaction and returns the outcome of each operation.
    ///
    /// `timeout` includes the time spent waiting for a connection.
    ///
    /// # Errors
    ///
    /// After [`ClientError::Timeout`] or [`ClientError::ConnectionLost`], the transaction may
    /// still have been committed. It is never retried automatically.
    pub async fn transact(
        &self,
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<Vec<Outcome>, ClientError> {
        let claimed = Arc::new(AtomicBool::new(false));
        let (reply_sender, reply_receiver) = oneshot::channel();
        let command = Command::Transact {
            params: transact_params(&self.database, operations),
            claimed: claimed.clone(),
            reply_sender,
        };
        let exchange = async {
            // If the task has stopped, this drops `reply_sender` and the receiver reports it.
            let _ = self.commands.send(command).await;
            reply_receiver.await
        };
        let response = tokio::time::timeout(timeout, exchange).await;

        let database = self.database.clone();
        let (endpoint, cause) = self.endpoint_and_error();
        let Ok(received) = response else {
            // Claiming the command keeps the task from sending it later.
            let was_sent = claimed.swap(true, Ordering::AcqRel);
            if was_sent {
                return Err(ClientError::Timeout {
                    database,
                    endpoint,
                    after: timeout,
                });
            }
            return Err(ClientError::Unavailable {
                database,
                endpoint,
                cause,
            });
        };
        let Ok(reply) = received else {
            return Err(ClientError::ConnectionLost {
                database,
                endpoint,
                cause,
            });
        };

        let outcomes = match reply {
            Ok(result) => check_results(operations, result),
            Err(error) => Err(TransactError::Rejected {
                stage: "transaction".to_owned(),
                error,
            }),
        };
        outcomes.map_err(|source| ClientError::Transact {
            database,
            endpoint,
            source: Box::new(source),
        })
    }

    /// Monitors `tables` for the lifetime of the client and returns a view of their contents.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Unavailable`] if the command queue is full.
    pub async fn monitor(
        &self,
        tables: BTreeMap<String, MonitorRequest>,
    ) -> Result<View, ClientError> {
        let (sender, receiver) = watch::channel(None);
        self.observe(
            tables,
            Box::new(move |update: Option<(&Replica, Vec<Change>)>| {
                sender.send_replace(update.map(|(replica, _)| Arc::new(replica.clone())));
            }),
        )?;
        Ok(View(receiver))
    }

    /// Monitors `tables` and passes changed rows to `observer`, which avoids copying large tables.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Unavailable`] if the command queue is full.
    pub fn observe(
        &self,
        tables: BTreeMap<String, MonitorRequest>,
        observer: Observer,
    ) -> Result<(), ClientError> {
        let command = Command::Monitor(Monitor::new(tables, observer));
        self.commands.try_send(command).map_err(|_| {
            let (endpoint, cause) = self.endpoint_and_error();
            ClientError::Unavailable {
                database: self.database.clone(),
                endpoint,
                cause,
            }
        })
    }
}

/// A read handle to the monitored tables of a database.
#[derive(Debug, Clone)]
pub struct View(watch::Receiver<Option<Arc<Replica>>>);

impl View {
    /// Returns the current contents, or `None` before the initial sync and while disconnected.
    pub fn current(&self) -> Option<Arc<Replica>> {
        self.0.borrow().clone()
    }

    /// Waits for the next change. Returns `false` if the client has been dropped.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    /// Waits until the view is in sync and satisfies `predicate`.
    ///
    /// Returns `None` on timeout or if the client has been dropped.
    pub async fn wait_for(
        &mut self,
        timeout: Duration,
        predicate: impl Fn(&Replica) -> bool,
    ) -> Option<Arc<Replica>> {
        let satisfied = self
            .0
            .wait_for(|replica| replica.as_deref().is_some_and(&predicate));
        match tokio::time::timeout(timeout, satisfied).await {
            Ok(Ok(replica)) => replica.clone(),
            Ok(Err(_)) | Err(_) => None,
        }
    }
}
