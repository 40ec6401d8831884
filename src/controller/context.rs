//! What both reconcilers share: the caches, the API server, and what they tell each other in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, ServiceAccount};
use k8s_openapi::api::rbac::v1::RoleBinding;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use serde_json::{Value, json};

use super::databases::{Access, Link, Listener};
use super::resources::OwnImage;
use super::settings::ControllerArgs;
use crate::api::{CertificateRequest, OVNCentral, OVNChassis, OVNChassisNode};
use crate::controller::chassis::acceptance::{self, Suspension};
use crate::controller::chassis::budget::Hold;
use crate::k8s::{ApiServer, By, Cache, ClusterError, Events, ObjectKey, Reconciler, Result, pods};
use crate::model::ids::SystemId;
use crate::ovsdb::{ClientError, TlsMaterial};

pub struct Context {
    pub settings: ControllerArgs,
    pub image: OwnImage,
    pub api: ApiServer,
    pub events: Events,
    pub counters: Counters,
    /// When the reconcilers began to run.
    pub leads_since: OnceLock<Instant>,
    pub nodes: Cache<Node>,
    pub chassis: Cache<OVNChassis>,
    pub objects: Cache<OVNChassisNode>,
    pub jobs: Cache<Job>,
    pub pods: Cache<Pod>,
    pub config_maps: Cache<ConfigMap>,
    pub daemon_sets: Cache<DaemonSet>,
    pub service_accounts: Cache<ServiceAccount>,
    pub role_bindings: Cache<RoleBinding>,
    /// The installed OVNChassis CRD.
    pub crd: Cache<CustomResourceDefinition>,
    /// The paths of our fields that this CRD lacks.
    pub pruned_fields: Mutex<Vec<String>>,
    pub centrals: Cache<OVNCentral>,
    pub certificate_requests: Cache<CertificateRequest>,
    pub chassis_reconciler: Arc<Reconciler>,
    pub node_reconciler: Arc<Reconciler>,
    pub database_listener: Listener,
    /// Held while a node gets its system-id, because two nodes may claim the same one.
    pub id_lock: tokio::sync::Mutex<()>,
    pub shared: Mutex<BTreeMap<ObjectKey, Arc<Shared>>>,
}

/// The metrics that the reconcilers update.
#[derive(Clone)]
pub struct Counters {
    pub phases: Family<[(&'static str, String); 1], Histogram>,
    pub drains: Histogram,
    pub handovers: Counter,
}

/// What is known of one OVNChassis in memory only. A new leader finds it out again.
#[derive(Clone, Default)]
pub struct Shared {
    /// The connections to its databases.
    pub link: Option<Arc<Link>>,
    pub central: CentralForNodes,
    /// When the client certificates expire, in seconds of Unix time, by the names of their Secrets.
    pub expiries: BTreeMap<String, i64>,
    /// cert-manager is not installed. No node asks for a certificate before this time.
    pub no_cert_manager_until: Option<Timestamp>,
    /// Why nodes keep a role that their labels took away, by name. None until this leader has decided.
    pub held: Option<BTreeMap<String, Hold>>,
    /// Why pods cannot start, by node name.
    pub pod_failures: BTreeMap<String, String>,
    /// A change in the databases may change what [`crate::controller::chassis::budget`] allows.
    pub depends_on_databases: bool,
}

/// What the node reconciler needs to know of the central.
#[derive(Clone, Default, PartialEq)]
pub struct CentralForNodes {
    /// Why it cannot be used.
    pub problem: Option<String>,
    pub ovn_remote: Option<NodeRemote>,
    /// `ovn-remote` of the last central whose Southbound the controller has read.
    pub proven_remote: Option<NodeRemote>,
    /// The CA of the databases, for nodes with their own certificates. They must not read a Secret that holds a key.
    pub authority: Option<String>,
    /// The last version that northd published in the Southbound.
    pub northd_version: Option<String>,
}

/// The Southbound address list for the nodes.
#[derive(Clone, PartialEq)]
pub struct NodeRemote {
    pub resolved: String,
    /// The list as configured, if it has DNS names.
    pub unresolved: Option<String>,
}

impl Context {
    /// Why the reconcilers must not act on this state of an OVNChassis, if they must not.
    pub fn suspension(&self, chassis: &OVNChassis) -> Option<Suspension> {
        acceptance::suspension(chassis, &self.pruned_fields.lock())
    }

    pub fn shared(&self, chassis: &ObjectKey) -> Arc<Shared> {
        self.shared.lock().get(chassis).cloned().unwrap_or_default()
    }

    /// Changes what is shared of an OVNChassis. `change` must not block.
    pub fn share<T>(&self, chassis: &ObjectKey, change: impl FnOnce(&mut Shared) -> T) -> T {
        change(Arc::make_mut(
            self.shared.lock().entry(chassis.clone()).or_default(),
        ))
    }

    /// Forgets each OVNChassis that is gone with all of its nodes. This closes its connections.
    pub fn forget_deleted(&self) {
        self.shared
            .lock()
            .retain(|key, _| self.chassis.get(key).is_some() || !self.objects_of(key).is_empty());
    }

    pub fn link(&self, chassis: &ObjectKey) -> Option<Arc<Link>> {
        self.shared(chassis).link.clone()
    }

    /// Connects an OVNChassis to its databases. All OVNChassis with the same access share one link.
    pub fn connect(
        &self,
        chassis: &ObjectKey,
        access: &Access,
        tls: Option<TlsMaterial>,
    ) -> Result<(), ClientError> {
        let mut all = self.shared.lock();
        let link = match all
            .values()
            .flat_map(|shared| &shared.link)
            .find(|link| link.access == *access)
        {
            Some(link) => link.clone(),
            None => Link::connect(
                access,
                tls.clone(),
                self.settings.ovsdb_verify,
                self.database_listener.clone(),
            )?,
        };
        link.use_certificate(tls);
        Arc::make_mut(all.entry(chassis.clone()).or_default()).link = Some(link);
        Ok(())
    }

    /// Wakes the nodes whose objects the index finds.
    pub fn wake_nodes(&self, by: By) {
        self.node_reconciler.wake(self.objects.keys(&by));
    }

    /// The objects of an OVNChassis' nodes, sorted by name.
    pub fn objects_of(&self, chassis: &ObjectKey) -> Vec<Arc<OVNChassisNode>> {
        self.objects.find(&By::Owner(chassis.clone()))
    }

    /// The objects with a system-id. There are two while a renamed machine takes its id over.
    pub fn objects_with_id(&self, id: &SystemId) -> Vec<Arc<OVNChassisNode>> {
        self.objects.find(&By::Id(Some(id.to_string())))
    }

    /// The Node of an object. None once it is deleted.
    pub fn node_of(&self, object: &OVNChassisNode) -> Option<Arc<Node>> {
        self.nodes.get(&ObjectKey::new("", &object.spec.node_name))
    }

    /// The pods of the DaemonSets on a node, in the namespace of its object.
    pub fn pods_on(&self, object: &OVNChassisNode) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.find(&By::Node(object.spec.node_name.clone()));
        pods.retain(|pod| pod.metadata.namespace == object.metadata.namespace);
        pods
    }

    /// The pods of an OVNChassis' DaemonSets that may run.
    pub fn pods_of(&self, chassis: &ObjectKey) -> Vec<Arc<Pod>> {
        self.pods
            .find(&By::Owner(chassis.clone()))
            .into_iter()
            .filter(|pod| !pods::is_over(pod))
            .collect()
    }

    /// Patches the specification of a node's object. It is an error if the API server drops the whole change.
    pub async fn patch_spec(&self, object: &OVNChassisNode, patch: Value) -> Result<()> {
        self.api
            .patch(&self.objects, object, json!({ "spec": patch }))
            .await?;
        let key = ObjectKey::of(object);
        if self
            .objects
            .get(&key)
            .is_some_and(|now| now.resource_version() == object.resource_version())
        {
            let message = "the installed CRD lacks a field: apply the CRDs of this version".into();
            return Err(ClusterError::Invalid {
                what: format!("change OVNChassisNode {key}"),
                message,
            });
        }
        Ok(())
    }
}
