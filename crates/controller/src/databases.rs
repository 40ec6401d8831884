//! The connections to a central's Northbound and Southbound databases, and the transactions of a
//! drain.
//!
//! Each transaction waits until the local index reflects its result, so that the next reconcile
//! does not repeat it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::OvnError;
use ovn_chassis_ovn::indexed::{Affected, Index, Indexed};
use ovn_chassis_ovn::northbound::{self, GatewayIndex, Step};
use ovn_chassis_ovn::southbound::{self, ChassisIndex};
use ovn_chassis_ovsdb::{
    Client, ClientError, Endpoints, ServerVerification, Settings, TlsMaterial,
};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long the Southbound database may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the result of a probe is used.
const PROBE_LIFETIME: Duration = Duration::from_secs(2);
/// How long a transaction waits for its result to appear in the index.
const INDEX_UPDATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the queries for routers and ports that are pinned to a chassis. The result is only
/// reported, so it must not delay a drain.
const PINS_TIMEOUT: Duration = Duration::from_secs(1);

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

/// How to connect to both databases.
#[derive(Clone, Debug, PartialEq)]
pub struct DatabaseConfig {
    pub northbound: Servers,
    pub southbound: Servers,
    /// The name of the Secret with the controller's client certificate.
    pub client_secret: Option<String>,
    /// The namespace of that Secret.
    pub namespace: String,
}

/// A change that the reconcilers may have to react to.
pub enum Change {
    Northbound(Affected),
    Southbound(Affected),
    /// A connection was established or lost, or a probe has ended.
    Connection,
}

/// Called after each change. Must not block.
pub type Listener = Arc<dyn Fn(&DatabaseConfig, Change) + Send + Sync>;
type Notify = Arc<dyn Fn(Change) + Send + Sync>;

/// What the agents need to know about the Southbound database, which they do not read.
#[derive(Clone, Default, PartialEq)]
pub struct SouthboundFacts {
    /// The OVN version of ovn-northd, such as `25.03.1`. `None` if it has never run.
    pub northd_version: Option<String>,
    /// The ID of the Raft cluster, once that has logical datapaths. An `ovn-controller` that
    /// connects any earlier removes the flows of its node.
    pub cluster_id: Option<String>,
}

/// The monitored connections to both databases of one central.
pub struct DatabaseClients {
    pub northbound: Indexed<GatewayIndex>,
    pub southbound: Indexed<ChassisIndex>,
    pub config: DatabaseConfig,
    tls: watch::Sender<Option<TlsMaterial>>,
    probe: Arc<Mutex<Probe>>,
    notify: Notify,
}

/// An empty transaction on the Southbound database.
#[derive(Clone, Copy, Default)]
enum Probe {
    #[default]
    NotStarted,
    Running,
    /// When it ended, and whether it succeeded.
    Finished(Instant, bool),
}

/// Connects to a database and monitors it into an index.
fn monitor<I: Index>(
    settings: Settings,
    notify: Notify,
    change: fn(Affected) -> Change,
) -> Result<Indexed<I>, ClientError> {
    let client = Client::spawn(settings);

    let mut status = client.status();
    let on_status = notify.clone();
    // The task exits when the client is dropped.
    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            on_status(Change::Connection);
        }
    });

    Indexed::monitor(&client, move |rows| notify(change(rows)))
}

impl DatabaseClients {
    /// Returns `None` while the Southbound database cannot be read.
    pub fn southbound_facts(&self) -> Option<SouthboundFacts> {
        // Read first: a new ID is then never paired with the rows of the previous cluster.
        let cluster_id = self.southbound.cluster_id();
        self.southbound.read(|index| SouthboundFacts {
            northd_version: index.northd_version(),
            cluster_id: cluster_id
                .filter(|_| index.has_datapaths())
                .map(|id| id.to_string()),
        })
    }

    /// Returns immediately. The connections are established in the background.
    pub fn connect(
        config: &DatabaseConfig,
        tls: Option<TlsMaterial>,
        names: ServerVerification,
        listener: Listener,
    ) -> Result<Arc<Self>, ClientError> {
        let tls = watch::Sender::new(tls);
        let listener_config = config.clone();
        let notify: Notify = Arc::new(move |change| listener(&listener_config, change));

        let settings = config
            .northbound
            .settings("OVN_Northbound")
            .with_tls(tls.subscribe(), names);
        let northbound = monitor(settings, notify.clone(), Change::Northbound)?;

        let settings = config
            .southbound
            .settings("OVN_Southbound")
            .with_tls(tls.subscribe(), names);
        let southbound = monitor(settings, notify.clone(), Change::Southbound)?;

        Ok(Arc::new(Self {
            northbound,
            southbound,
            config: config.clone(),
            tls,
            probe: Arc::default(),
            notify,
        }))
    }

    /// Sets the client certificate for future connections. Open connections are unaffected.
    pub fn set_certificate(&self, tls: Option<TlsMaterial>) {
        self.tls
            .send_if_modified(|current| std::mem::replace(current, tls) != *current);
    }

    /// Whether the Southbound database responded to a recent probe, or `None` if that is unknown.
    /// The next probe then runs in the background.
    ///
    /// The connection state is not enough: a dead connection takes ten seconds to detect.
    pub fn is_southbound_responsive(&self) -> Option<bool> {
        if !self.southbound.is_synced() {
            return self.southbound.connection_error().map(|_| false);
        }
        let mut probe = self.probe.lock();
        match *probe {
            Probe::Running => return None,
            Probe::Finished(at, result) if at.elapsed() < PROBE_LIFETIME => return Some(result),
            Probe::Finished(..) | Probe::NotStarted => *probe = Probe::Running,
        }

        let client = self.southbound.client.clone();
        let probe = self.probe.clone();
        let notify = self.notify.clone();
        tokio::spawn(async move {
            let result = client.transact(&[], PROBE_TIMEOUT).await;
            *probe.lock() = Probe::Finished(Instant::now(), result.is_ok());
            notify(Change::Connection);
        });
        None
    }

    /// Commits priority changes that were planned for a chassis.
    pub async fn change_priorities(
        &self,
        id: &SystemId,
        steps: &[Step],
        timeout: Duration,
    ) -> Result<(), OvnError> {
        northbound::commit_steps(&self.northbound.client, id, steps, timeout).await?;
        let mut changes = steps.iter().flat_map(|step| &step.changes);
        let changed = changes.find(|change| change.is_effective());
        self.northbound
            .wait_for(INDEX_UPDATE_TIMEOUT, |index| {
                changed.is_none_or(|change| !index.is_unchanged(&change.old))
            })
            .await;
        Ok(())
    }

    /// Restores all original gateway priorities of a chassis at once.
    pub async fn restore_priority(&self, id: &SystemId, timeout: Duration) -> Result<(), OvnError> {
        let view = self
            .northbound
            .try_read(|index| index.view(id, &BTreeSet::new()))?;
        let steps = northbound::plan_restoration(&view, |_, _| false);
        self.change_priorities(id, &steps, timeout).await
    }

    /// Removes the gateway rows of a chassis and returns their number.
    ///
    /// With `require_successor`, the transaction fails if a port has lost its successor meanwhile.
    pub async fn remove_gateway_rows(
        &self,
        id: &SystemId,
        require_successor: bool,
        timeout: Duration,
    ) -> Result<u64, OvnError> {
        let view = self
            .northbound
            .try_read(|index| index.view(id, &BTreeSet::new()))?;
        let guards = if require_successor {
            view.candidate_guards()
        } else {
            Vec::new()
        };
        let rows =
            northbound::commit_evacuation(&self.northbound.client, &view, &guards, timeout).await?;
        self.northbound
            .wait_for(INDEX_UPDATE_TIMEOUT, |index| index.count(id) == 0)
            .await;
        Ok(rows)
    }

    /// Deletes a chassis from the Southbound database and returns the number of deleted rows.
    pub async fn delete_registration(
        &self,
        id: &SystemId,
        timeout: Duration,
    ) -> Result<u64, OvnError> {
        let uuid = self
            .southbound
            .try_read(|index| Some(index.registered(id)?.uuid))?;
        let rows =
            southbound::commit_chassis_del(&self.southbound.client, id, uuid, timeout).await?;
        self.southbound
            .wait_for(INDEX_UPDATE_TIMEOUT, |index| index.count(id) == 0)
            .await;
        Ok(rows)
    }

    /// Describes the routers and ports that are pinned to a chassis through their options. A drain
    /// does not move them.
    pub async fn fetch_pins(
        &self,
        id: &SystemId,
        hostname: Option<&str>,
    ) -> Result<Vec<String>, OvnError> {
        let mut names = vec![id.as_str()];
        names.extend(hostname.filter(|name| *name != id.as_str()));
        let mut pins =
            northbound::fetch_pins(&self.northbound.client, &names, PINS_TIMEOUT).await?;

        // `requested-chassis` may list several chassis. ovn-northd expands such a list in the
        // Southbound database.
        let chassis = self
            .southbound
            .read(|index| Some(index.registered(id)?.uuid))
            .flatten();
        if let Some(chassis) = chassis {
            const OPTION: &str = "Logical_Switch_Port options:requested-chassis";
            let client = &self.southbound.client;
            for port in southbound::fetch_requested(client, chassis, PINS_TIMEOUT).await? {
                if !pins.contains(&format!("{port} ({OPTION})")) {
                    pins.insert(format!("{port} (one of several in {OPTION})"));
                }
            }
        }
        Ok(pins.into_iter().collect())
    }
}
