//! The context shared by the reconcilers: caches, the API client and in-memory state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use ovn_chassis_api::conditions::Explanation;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{OVNCentral, OVNChassis, OVNChassisNode, TransferProblem, TransferSummary};
use ovn_chassis_ovsdb::{ClientError, TlsMaterial};
use ovn_chassis_runtime::k8s::cache::UnreadableObject;
use ovn_chassis_runtime::k8s::{
    ApiServer, Cache, Events, IndexKey, KubeError, ObjectKey, Reconciler, Result, pods,
};
use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

use super::args::ControllerArgs;
use super::databases::{DatabaseClients, DatabaseConfig, Listener, SouthboundFacts};
use super::resources::ControllerImage;

/// Passed to every reconcile.
pub struct Context {
    pub settings: ControllerArgs,
    pub image: ControllerImage,
    pub api: ApiServer,
    pub events: Events,
    pub counters: Counters,
    /// When this process became the leader and started reconciling.
    pub leader_since: OnceLock<Instant>,
    /// Notified when [`Self::scopes`] may have changed.
    pub scopes_changed: Notify,
    /// The scopes whose caches have synced. `None` until the cluster-wide ones have.
    pub synced_scopes: watch::Sender<Option<BTreeSet<Scope>>>,
    pub nodes: Cache<Node>,
    pub chassis: Cache<OVNChassis>,
    pub chassis_nodes: Cache<OVNChassisNode>,
    pub jobs: Cache<Job>,
    /// The synced cache of each [`Scope::Pods`].
    pub pods: Mutex<BTreeMap<Scope, Arc<Cache<Pod>>>>,
    pub config_maps: Cache<ConfigMap>,
    pub centrals: Cache<OVNCentral>,
    pub chassis_reconciler: Arc<Reconciler>,
    pub node_reconciler: Arc<Reconciler>,
    pub reporter: Arc<Reconciler>,
    /// What the reporter could not write in its last attempt, by OVNChassisNode.
    pub rejections: Mutex<BTreeMap<ObjectKey, Rejections>>,
    /// Why `kubectl drain` would not wait for a gateway, by the name of its Node. `None` until the
    /// drain blockers have been listed.
    pub missing_blockers: Mutex<Option<BTreeMap<String, String>>>,
    pub database_listener: Listener,
    /// Held while assigning a system-id, because two nodes may report the same one.
    pub id_lock: tokio::sync::Mutex<()>,
    pub shared_states: Mutex<BTreeMap<ObjectKey, Arc<SharedState>>>,
}

/// The writes for one node that the API server has rejected, or has not answered.
#[derive(Clone, Default, PartialEq)]
pub struct Rejections {
    pub jobs: Option<Rejection>,
    pub node: Option<Rejection>,
}

impl Rejections {
    pub fn iter(&self) -> impl Iterator<Item = &Rejection> {
        self.jobs.iter().chain(&self.node)
    }
}

#[derive(Clone, PartialEq)]
pub struct Rejection {
    pub explanation: Explanation<Reason>,
    pub is_namespace_terminating: bool,
}

/// A part of the cluster that is watched for as long as it is in use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The objects other than pods in a namespace.
    Namespace(String),
    /// The pods of an OVNChassis, and their label selector.
    Pods(ObjectKey, String),
}

impl Scope {
    fn pods_of(chassis: &OVNChassis) -> Self {
        Self::Pods(ObjectKey::from_object(chassis), chassis.pod_selector())
    }
}

/// The metrics that the reconcilers update.
#[derive(Clone)]
pub struct Counters {
    pub phases: Family<[(&'static str, String); 1], Histogram>,
    pub drains: Histogram,
    pub port_moves: Family<[(&'static str, &'static str); 1], Counter>,
    pub connections: Family<[(&'static str, &'static str); 1], Counter>,
    pub transfer_failures: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Counters {
    /// Exports every series with 0. Otherwise Prometheus would not see its first increase.
    pub fn initialize_transfers(&self) {
        self.count_transfer(&TransferSummary::default());
        for reason in TransferProblem::ALL {
            let labels = [("reason", reason.into())];
            self.transfer_failures.get_or_create(&labels).inc_by(0);
        }
    }

    /// Counts the connections and the problems of one move.
    pub fn count_transfer(&self, summary: &TransferSummary) {
        for (outcome, count) in [
            ("Transferred", summary.transferred),
            ("Missed", summary.missed),
        ] {
            let counter = self.connections.get_or_create(&[("outcome", outcome)]);
            counter.inc_by(count.unsigned_abs());
        }
        for failure in &summary.failures {
            let labels = [("reason", failure.reason.into())];
            self.transfer_failures.get_or_create(&labels).inc();
        }
    }
}

/// The in-memory state of one OVNChassis that both reconcilers use. A new leader rebuilds it.
#[derive(Clone, Default)]
pub struct SharedState {
    /// The connections to its OVN databases.
    pub databases: Option<Arc<DatabaseClients>>,
    pub central: CentralForNodes,
    /// The expiry of each client certificate as a Unix timestamp, by Secret name.
    pub certificate_expiries: BTreeMap<String, i64>,
    /// The names of the Secrets whose new certificates are not in use yet.
    pub pending_certificates: BTreeSet<String>,
    /// When the Southbound database became readable.
    pub southbound_since: Option<Timestamp>,
    /// Whether a database change may affect a role or the plan of the provisioner.
    pub depends_on_databases: bool,
}

/// What the node reconciler needs to know about the central.
#[derive(Clone, Default, PartialEq)]
pub struct CentralForNodes {
    /// Why the central cannot be used.
    pub problem: Option<String>,
    /// The databases' CA certificate, for nodes with their own certificates. Those must not read a
    /// Secret that contains a private key.
    pub authority: Option<String>,
    /// The last result of [`DatabaseClients::southbound_facts`].
    pub southbound: SouthboundFacts,
}

impl Context {
    /// Returns the OVNCentral that `spec.centralRef` names, if it exists.
    pub fn central_of(&self, chassis: &OVNChassis) -> Option<Arc<OVNCentral>> {
        let name = &chassis.spec.central_ref.as_ref()?.name;
        self.centrals
            .get(&ObjectKey::new(chassis.namespace()?, name))
    }

    /// Returns the namespaces that have an OVNChassis or an OVNChassisNode, and the pods of each
    /// OVNChassis.
    pub fn scopes(&self) -> BTreeSet<Scope> {
        let chassis = self.chassis.all();
        let nodes = self.chassis_nodes.all();
        let of_chassis = chassis.iter().filter_map(|chassis| chassis.namespace());
        let of_nodes = nodes.iter().filter_map(|node| node.namespace());
        let namespaces = of_chassis.chain(of_nodes).map(Scope::Namespace);
        let pods = chassis.iter().map(|chassis| Scope::pods_of(chassis));
        namespaces.chain(pods).collect()
    }

    /// Whether an OVNChassis and its nodes may be reconciled. Until the caches have synced, an
    /// object that has not been listed yet would look deleted.
    pub fn is_synced(&self, chassis: &ObjectKey) -> bool {
        let namespace = Scope::Namespace(chassis.namespace.clone());
        let pods = self
            .chassis
            .get(chassis)
            .map(|found| Scope::pods_of(&found));
        let synced = self.synced_scopes.borrow();
        let mut needed = pods.iter().chain([&namespace]);
        needed.all(|scope| synced.as_ref().is_some_and(|all| all.contains(scope)))
    }

    /// Returns the objects in all caches that have unreadable fields.
    pub fn unreadable_objects(&self) -> Vec<UnreadableObject> {
        let pods: Vec<_> = self.pods.lock().values().cloned().collect();
        [
            self.chassis.unreadable(),
            self.chassis_nodes.unreadable(),
            self.nodes.unreadable(),
            self.centrals.unreadable(),
            pods.iter().flat_map(|cache| cache.unreadable()).collect(),
            self.jobs.unreadable(),
            self.config_maps.unreadable(),
        ]
        .concat()
    }

    /// Returns a snapshot of the shared state of an OVNChassis.
    pub fn shared_state(&self, chassis: &ObjectKey) -> Arc<SharedState> {
        self.shared_states
            .lock()
            .get(chassis)
            .cloned()
            .unwrap_or_default()
    }

    /// Updates the shared state of an OVNChassis. `update` runs under a lock and must not block.
    pub fn update_shared_state<T>(
        &self,
        chassis: &ObjectKey,
        update: impl FnOnce(&mut SharedState) -> T,
    ) -> T {
        let mut states = self.shared_states.lock();
        update(Arc::make_mut(states.entry(chassis.clone()).or_default()))
    }

    /// Drops the state of each deleted OVNChassis that has no nodes left to clean up, closing its
    /// connections.
    pub fn forget_deleted(&self) {
        self.shared_states.lock().retain(|key, _| {
            self.chassis.get(key).is_some()
                || !self
                    .chassis_nodes_of(key)
                    .iter()
                    .all(|node| node.is_detached())
        });
    }

    /// Checks with the API server that the OVNChassis may be set as the owner of an object.
    ///
    /// The cache may not show a deletion with `--cascade=orphan` yet. The garbage collector would
    /// delete a dependent whose owner reference was restored.
    ///
    /// # Errors
    ///
    /// Fails with a conflict, and updates the cache, if it has been deleted since it was read.
    pub async fn check_owner(&self, chassis: &OVNChassis) -> Result<()> {
        let key = ObjectKey::from_object(chassis);
        match self.api.get::<OVNChassis>(&key).await? {
            Some(live)
                if live.uid() == chassis.uid()
                    && live.is_deleted() == chassis.is_deleted()
                    && !live.has_orphan_finalizer() =>
            {
                return Ok(());
            }
            Some(live) => self.chassis.put(live),
            None => self.chassis.remove_deleted(chassis),
        }
        let what = format!("get OVNChassis {key}");
        Err(KubeError::Conflict { what })
    }

    /// Returns what the reporter could not write for a node.
    pub fn rejections_of(&self, chassis_node: &OVNChassisNode) -> Rejections {
        let key = ObjectKey::from_object(chassis_node);
        self.rejections
            .lock()
            .get(&key)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the database connections of an OVNChassis.
    pub fn databases(&self, chassis: &ObjectKey) -> Option<Arc<DatabaseClients>> {
        self.shared_state(chassis).databases.clone()
    }

    /// Connects an OVNChassis to its databases. OVNChassis with equal configs share connections.
    pub fn connect(
        &self,
        chassis: &ObjectKey,
        config: &DatabaseConfig,
        tls: Option<TlsMaterial>,
    ) -> Result<(), ClientError> {
        let mut states = self.shared_states.lock();
        let existing = states
            .values()
            .flat_map(|state| &state.databases)
            .find(|databases| databases.config == *config);
        let databases = match existing {
            Some(databases) => databases.clone(),
            None => DatabaseClients::connect(
                config,
                tls.clone(),
                self.settings.ovsdb_verify,
                self.database_listener.clone(),
            )?,
        };

        databases.set_certificate(tls);
        Arc::make_mut(states.entry(chassis.clone()).or_default()).databases = Some(databases);
        Ok(())
    }

    /// Enqueues the OVNChassisNodes under an index key.
    pub fn enqueue_nodes(&self, by: IndexKey) {
        self.node_reconciler.enqueue(self.chassis_nodes.keys(&by));
    }

    /// Returns the OVNChassisNodes of an OVNChassis, sorted by name.
    pub fn chassis_nodes_of(&self, chassis: &ObjectKey) -> Vec<Arc<OVNChassisNode>> {
        self.chassis_nodes.find(&IndexKey::Owner(chassis.clone()))
    }

    /// Returns the OVNChassisNodes with a system-id. There are two while a renamed machine takes
    /// over its previous id.
    pub fn chassis_nodes_with_id(&self, id: &SystemId) -> Vec<Arc<OVNChassisNode>> {
        self.chassis_nodes
            .find(&IndexKey::SystemId(Some(id.to_string())))
    }

    /// Returns the Node of an OVNChassisNode, or `None` if it has been deleted.
    pub fn node_of(&self, chassis_node: &OVNChassisNode) -> Option<Arc<Node>> {
        self.nodes
            .get(&ObjectKey::new("", &chassis_node.spec.node_name))
    }

    /// Returns the pods of an OVNChassis on one node that have not terminated. `None` while they are
    /// being listed, as after an edit of their selector.
    pub fn pods_on(&self, chassis: &OVNChassis, node: &str) -> Option<Vec<Arc<Pod>>> {
        let mut pods = self.pod_cache(chassis)?.find(&IndexKey::Node(node.into()));
        pods.retain(|pod| !pods::is_terminated(pod));
        Some(pods)
    }

    /// Like [`Self::pods_on`], for all nodes. The pods are sorted by name.
    pub fn pods_of(&self, chassis: &OVNChassis) -> Option<Vec<Arc<Pod>>> {
        let mut pods = self.pod_cache(chassis)?.all();
        pods.retain(|pod| !pods::is_terminated(pod));
        pods.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        Some(pods)
    }

    /// Returns the cache of all pods of an OVNChassis, including those that have terminated.
    pub fn pod_cache(&self, chassis: &OVNChassis) -> Option<Arc<Cache<Pod>>> {
        self.pods.lock().get(&Scope::pods_of(chassis)).cloned()
    }

    /// Patches the spec of an OVNChassisNode.
    ///
    /// # Errors
    ///
    /// See [`Self::patch_chassis_node`].
    pub async fn patch_spec(&self, chassis_node: &OVNChassisNode, patch: Value) -> Result<()> {
        self.patch_chassis_node(chassis_node, json!({ "spec": patch }))
            .await
    }

    /// Applies a merge patch that changes an OVNChassisNode.
    ///
    /// # Errors
    ///
    /// Also fails if the API server prunes the entire patch because the CRD is outdated.
    pub async fn patch_chassis_node(
        &self,
        chassis_node: &OVNChassisNode,
        patch: Value,
    ) -> Result<()> {
        self.api
            .patch(&self.chassis_nodes, chassis_node, patch)
            .await?;

        let key = ObjectKey::from_object(chassis_node);
        let is_unchanged = self
            .chassis_nodes
            .get(&key)
            .is_some_and(|latest| latest.resource_version() == chassis_node.resource_version());
        if is_unchanged {
            return Err(KubeError::Invalid {
                what: format!("patch OVNChassisNode {key}"),
                message: "the installed CRD lacks a field: apply the CRDs of this version".into(),
            });
        }
        Ok(())
    }
}
