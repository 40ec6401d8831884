//! The connections to the two databases of a central, and the transactions of a drain.
//!
//! Each transaction returns once the index shows its result, so the next pass does not repeat it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::model::ids::SystemId;
use crate::ovn::OvnError;
use crate::ovn::indexed::{Concerned, Index, Indexed};
use crate::ovn::northbound::{self, GatewayIndex, Lowering, PhysicalNetworks};
use crate::ovn::southbound::{self, ChassisIndex};
use crate::ovsdb::{Client, ClientError, Endpoints, ServerNames, Settings, TlsMaterial};

/// How long a query may take, and how long its answer counts as fresh.
const FRESH: Duration = Duration::from_secs(2);
/// How long known physical networks are used while they are fetched again. They seldom change.
const NETWORKS_VALID: Duration = Duration::from_secs(60);
/// How long the query for pins may take. They are only reported, so a drain does not wait long for them.
const PINS_DEADLINE: Duration = Duration::from_secs(1);

/// The servers of one database.
#[derive(Clone, Debug, PartialEq)]
pub struct Servers {
    pub endpoints: Endpoints,
    /// See [`Settings::accepted_names`].
    pub accepted_names: Vec<String>,
}

impl Servers {
    fn settings(&self, database: &str) -> Settings {
        Settings {
            accepted_names: self.accepted_names.clone(),
            ..Settings::new(self.endpoints.clone(), database)
        }
    }
}

/// How the databases are reached.
#[derive(Clone, Debug, PartialEq)]
pub struct Access {
    pub northbound: Servers,
    pub southbound: Servers,
    /// The Secret with the controller's certificate, and its namespace.
    pub client_secret: Option<String>,
    pub namespace: String,
}

pub enum Change {
    Northbound(Concerned),
    Southbound(Concerned),
    /// A connection came up or was lost, or a query was answered.
    Connection,
}

/// Called after each change. It must not block.
pub type Listener = Arc<dyn Fn(&Access, Change) + Send + Sync>;
type Notify = Arc<dyn Fn(Change) + Send + Sync>;

/// The connections to one central.
pub struct Link {
    pub northbound: Indexed<GatewayIndex>,
    pub southbound: Indexed<ChassisIndex>,
    pub access: Access,
    tls: watch::Sender<Option<TlsMaterial>>,
    networks: Arc<Mutex<Query<Arc<PhysicalNetworks>>>>,
    probe: Arc<Mutex<Query<bool>>>,
    notify: Notify,
}

/// A query for something that no monitor follows. It runs in the background, and its answer wakes the reconcilers.
#[derive(Default)]
struct Query<T> {
    answered_at: Option<Instant>,
    is_running: bool,
    answer: Option<T>,
}

fn follow<I: Index>(
    settings: Settings,
    notify: Notify,
    change: fn(Concerned) -> Change,
) -> Result<Indexed<I>, ClientError> {
    let client = Client::spawn(settings);
    let (mut status, on_status) = (client.status(), notify.clone());
    // The task ends with the client.
    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            on_status(Change::Connection);
        }
    });
    Indexed::follow(&client, move |concerned| notify(change(concerned)))
}

impl Link {
    /// Returns at once. The connections come up in the background.
    pub fn connect(
        access: &Access,
        tls: Option<TlsMaterial>,
        names: ServerNames,
        listener: Listener,
    ) -> Result<Arc<Self>, ClientError> {
        let (tls, own) = (watch::Sender::new(tls), access.clone());
        let notify: Notify = Arc::new(move |change| listener(&own, change));
        let settings = |to: &Servers, name| to.settings(name).with_tls(tls.subscribe(), names);
        let northbound = follow(
            settings(&access.northbound, "OVN_Northbound"),
            notify.clone(),
            Change::Northbound,
        )?;
        let southbound = follow(
            settings(&access.southbound, "OVN_Southbound"),
            notify.clone(),
            Change::Southbound,
        )?;
        let (networks, probe) = Default::default();
        Ok(Arc::new(Self {
            northbound,
            southbound,
            access: access.clone(),
            tls,
            networks,
            probe,
            notify,
        }))
    }

    /// Sets the certificate for the next connection. An open connection stays.
    pub fn use_certificate(&self, tls: Option<TlsMaterial>) {
        self.tls
            .send_if_modified(|now| std::mem::replace(now, tls) != *now);
    }

    /// Returns the last answer, unless it is older than `valid`. Starts the query unless the answer is fresh.
    fn ask<T, F>(&self, query: &Arc<Mutex<Query<T>>>, valid: Duration, fetch: F) -> Option<T>
    where
        T: Clone + Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let mut last = query.lock();
        let age = last.answered_at.map_or(Duration::MAX, |at| at.elapsed());
        if !last.is_running && age >= FRESH {
            last.is_running = true;
            let (query, notify) = (query.clone(), self.notify.clone());
            tokio::spawn(async move {
                let answer = fetch.await;
                *query.lock() = Query {
                    answered_at: Some(Instant::now()),
                    is_running: false,
                    answer,
                };
                notify(Change::Connection);
            });
        }
        last.answer.clone().filter(|_| age < valid)
    }

    /// The physical network of each gateway port. None until they are known.
    pub fn networks(&self) -> Option<Arc<PhysicalNetworks>> {
        let client = self.northbound.client.clone();
        self.ask(&self.networks, NETWORKS_VALID, async move {
            let networks = northbound::fetch_networks(&client, FRESH).await;
            networks
                .inspect_err(|error| tracing::warn!(%error, "physical networks cannot be read"))
                .ok()
                .map(Arc::new)
        })
    }

    /// Whether the Southbound answered a moment ago. None until that is known. A dead connection looks alive for ten seconds.
    pub fn southbound_answers(&self) -> Option<bool> {
        if !self.southbound.is_synced() {
            return self.southbound.fault().map(|_| false);
        }
        let client = self.southbound.client.clone();
        self.ask(&self.probe, FRESH, async move {
            Some(client.transact(&[], FRESH).await.is_ok())
        })
    }

    pub async fn lower_priority(
        &self,
        lowering: &Lowering,
        deadline: Duration,
    ) -> Result<(), OvnError> {
        northbound::commit_lowering(&self.northbound.client, lowering, deadline).await?;
        self.northbound
            .until(FRESH, |index| index.is_lowered(&lowering.chassis))
            .await;
        Ok(())
    }

    pub async fn restore_priority(
        &self,
        id: &SystemId,
        deadline: Duration,
    ) -> Result<(), OvnError> {
        let originals = self.northbound.try_read(|index| index.originals(id))?;
        northbound::commit_restoration(&self.northbound.client, id, &originals, deadline).await?;
        self.northbound
            .until(FRESH, |index| !index.is_lowered(id))
            .await;
        Ok(())
    }

    /// Returns the number of removed rows. With `hold`, the transaction fails if a port has lost its successor meanwhile.
    pub async fn remove_gateway_rows(
        &self,
        id: &SystemId,
        hold: bool,
        deadline: Duration,
    ) -> Result<u64, OvnError> {
        let view = self
            .northbound
            .try_read(|index| index.view(id, &BTreeSet::new()))?;
        let guards = if hold {
            view.candidate_guards()
        } else {
            Vec::new()
        };
        let rows = northbound::commit_evacuation(&self.northbound.client, &view, &guards, deadline)
            .await?;
        self.northbound
            .until(FRESH, |index| index.count(id) == 0)
            .await;
        Ok(rows)
    }

    /// Returns the number of deleted rows.
    pub async fn delete_registration(
        &self,
        id: &SystemId,
        deadline: Duration,
    ) -> Result<u64, OvnError> {
        let seen = self
            .southbound
            .try_read(|index| Some(index.registered(id)?.uuid))?;
        let rows =
            southbound::commit_chassis_del(&self.southbound.client, id, seen, deadline).await?;
        self.southbound
            .until(FRESH, |index| index.count(id) == 0)
            .await;
        Ok(rows)
    }

    /// Describes the pins of a chassis: routers and ports that name it in their options. A drain does not move them.
    pub async fn fetch_pins(
        &self,
        id: &SystemId,
        hostname: Option<&str>,
    ) -> Result<Vec<String>, OvnError> {
        let names: Vec<&str> = [id.as_str()]
            .into_iter()
            .chain(hostname.filter(|name| *name != id.as_str()))
            .collect();
        let mut pins =
            northbound::fetch_pins(&self.northbound.client, &names, PINS_DEADLINE).await?;
        // `requested-chassis` may list several chassis. northd splits such a list in the Southbound.
        if let Some(chassis) = self
            .southbound
            .read(|index| Some(index.registered(id)?.uuid))
            .flatten()
        {
            const OPTION: &str = "Logical_Switch_Port options:requested-chassis";
            for port in
                southbound::fetch_requested(&self.southbound.client, chassis, PINS_DEADLINE).await?
            {
                if !pins.contains(&format!("{port} ({OPTION})")) {
                    pins.insert(format!("{port} (one of several in {OPTION})"));
                }
            }
        }
        Ok(pins.into_iter().collect())
    }
}
