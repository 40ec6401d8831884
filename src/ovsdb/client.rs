//! A client of one database: a cheap handle in front of a task that keeps the connection.
//!
//! The task follows the leader, reconnects with backoff, exchanges echoes and resumes monitors. A call waits for a
//! connection until its deadline. A call that times out in the queue is never sent. The task ends when the last handle
//! is dropped.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use ovn_chassis::ovsdb::{Client, Operation, Settings};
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
use tokio::time::timeout;

use super::connection::{self, Command, Settings, Status};
use super::error::{Fault, ServerError};
use super::operation::{Operation, Outcome, TransactError, check_results, transact_params};
use super::replica::{Followed, Follower, Observer, Replica};

/// The length of the call queue. Further calls wait for room until their deadline.
const QUEUE: usize = 32;

#[derive(Debug, Error)]
pub enum ClientError {
    /// No usable connection until the deadline. Nothing was sent.
    #[error("{database}: no usable connection to {endpoint}: {fault}")]
    Unavailable {
        database: String,
        endpoint: String,
        fault: Arc<Fault>,
    },
    /// The request was sent and timed out. The server may have committed it.
    #[error("{database}: no answer from {endpoint} within {} ms; it may have been done or not", after.as_millis())]
    Deadline {
        database: String,
        endpoint: String,
        after: Duration,
    },
    /// The request was sent and the connection was lost. The server may have committed it.
    #[error(
        "{database}: connection to {endpoint} lost before the answer ({fault}); it may have been done or not"
    )]
    Lost {
        database: String,
        endpoint: String,
        fault: Arc<Fault>,
    },
    /// The server refused the transaction, or its reply is malformed.
    #[error("{database} at {endpoint}: {source}")]
    Refused {
        database: String,
        endpoint: String,
        source: Box<TransactError>,
    },
}

impl ClientError {
    /// What the server said, if it refused.
    pub fn server_error(&self) -> Option<&ServerError> {
        let Self::Refused { source, .. } = self else {
            return None;
        };
        if let TransactError::Refused { error, .. } = &**source {
            Some(error)
        } else {
            None
        }
    }
}

/// The handle. Clones share one connection.
#[derive(Debug, Clone)]
pub struct Client {
    database: String,
    commands: mpsc::Sender<Command>,
    status: watch::Receiver<Status>,
    /// Ends with the last handle.
    _task: Arc<JoinSet<()>>,
}

impl Client {
    /// Starts the task; needs a tokio runtime. Returns at once: the connection comes up in the background.
    pub fn spawn(settings: Settings) -> Self {
        let (commands, queue) = mpsc::channel(QUEUE);
        let away = Status::Away {
            endpoint: settings.endpoints.to_string(),
            fault: Arc::new(Fault::NotYet),
        };
        let (publish, status) = watch::channel(away);
        let database = settings.database.clone();
        let mut task = JoinSet::new();
        task.spawn(connection::run(settings, queue, publish));
        Self {
            database,
            commands,
            status,
            _task: Arc::new(task),
        }
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns the current or last endpoint, and the connection's fault.
    fn state(&self) -> (String, Arc<Fault>) {
        match &*self.status.borrow() {
            Status::Connected { endpoint, .. } => (endpoint.clone(), Arc::new(Fault::NotYet)),
            Status::Away { endpoint, fault } => (endpoint.clone(), fault.clone()),
        }
    }

    /// Runs a transaction and returns the outcome of each operation.
    pub async fn transact(
        &self,
        operations: &[Operation],
        deadline: Duration,
    ) -> Result<Vec<Outcome>, ClientError> {
        let is_taken = Arc::new(AtomicBool::new(false));
        let (caller, answer) = oneshot::channel();
        let params = transact_params(&self.database, operations);
        let command = Command::Transact {
            params,
            is_taken: is_taken.clone(),
            caller,
        };
        let exchange = async {
            // Err: the task has ended, and the answer will not come.
            let _ = self.commands.send(command).await;
            answer.await
        };
        let answer = timeout(deadline, exchange).await;
        let (database, (endpoint, fault)) = (self.database.clone(), self.state());
        let result = match answer {
            Ok(Ok(Ok(result))) => check_results(operations, result),
            Ok(Ok(Err(error))) => Err(TransactError::Refused {
                what: "transaction".to_owned(),
                error,
            }),
            Ok(Err(_)) => {
                return Err(ClientError::Lost {
                    database,
                    endpoint,
                    fault,
                });
            }
            Err(_) if is_taken.swap(true, Ordering::AcqRel) => {
                return Err(ClientError::Deadline {
                    database,
                    endpoint,
                    after: deadline,
                });
            }
            Err(_) => {
                return Err(ClientError::Unavailable {
                    database,
                    endpoint,
                    fault,
                });
            }
        };
        result.map_err(|source| ClientError::Refused {
            database,
            endpoint,
            source: Box::new(source),
        })
    }

    /// Follows tables as long as this client lives. [`View::current`] returns None until the view is complete, and while
    /// there is no connection.
    pub async fn follow(&self, tables: BTreeMap<String, Followed>) -> Result<View, ClientError> {
        let (publish, view) = watch::channel(None);
        let observer = move |news: Option<(&Replica, _)>| {
            publish.send_replace(news.map(|(replica, _)| Arc::new(replica.clone())));
        };
        self.observe(tables, Box::new(observer))?;
        Ok(View(view))
    }

    /// Follows tables and passes each changed row to `observer`. This avoids copies of large tables.
    pub fn observe(
        &self,
        tables: BTreeMap<String, Followed>,
        observer: Observer,
    ) -> Result<(), ClientError> {
        self.commands
            .try_send(Command::Follow(Follower::new(tables, observer)))
            .map_err(|_| {
                let (endpoint, fault) = self.state();
                ClientError::Unavailable {
                    database: self.database.clone(),
                    endpoint,
                    fault,
                }
            })
    }
}

/// A followed part of the database.
#[derive(Debug, Clone)]
pub struct View(watch::Receiver<Option<Arc<Replica>>>);

impl View {
    /// Returns the current contents, or `None` while the monitor is out of sync.
    pub fn current(&self) -> Option<Arc<Replica>> {
        self.0.borrow().clone()
    }

    /// Waits for the next change. Returns false once the client is gone.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    /// Waits until the view is known and `wanted` holds.
    pub async fn until(
        &mut self,
        deadline: Duration,
        wanted: impl Fn(&Replica) -> bool,
    ) -> Option<Arc<Replica>> {
        let fulfilled = self
            .0
            .wait_for(|view| view.as_ref().is_some_and(|replica| wanted(replica)));
        timeout(deadline, fulfilled).await.ok()?.ok()?.clone()
    }
}
