//! Makes `kubectl drain` wait until a node's gateway ports have moved.
//!
//! A drain ignores DaemonSet pods. So each gateway runs a *drain blocker*: an idle pod whose
//! PodDisruptionBudget forbids its eviction. The cordon parks the node, and the blocker is deleted
//! once [`plan`] finds that the ports have left.
//!
//! This loop is separate from the node reconciler, so that a slow or rejected request for a pod
//! cannot delay a failover.

mod plan;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::runtime::events::Event;
use kube::runtime::watcher::Config;
use kube::{Client, Resource, ResourceExt};
use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_api::names::{APP_NAME, COMPONENT_LABEL, NAME_LABEL, NODE_ANNOTATION};
use ovn_chassis_runtime::k8s::events::{normal, warning};
use ovn_chassis_runtime::k8s::watch::{OnMissingKind, Watches};
use ovn_chassis_runtime::k8s::{Cache, KubeError, ObjectKey, Result, call, nodes, pods};
use ovn_chassis_runtime::ops::{PolicyTimer, format_error_chain};
use tokio::time::{sleep, timeout};

use self::plan::Plan;
use crate::context::Context;
use crate::gateway::cached_cloud::CachedCloud;
use crate::provisioners::Provisioners;
use crate::resources::drain_blocker as manifests;
use crate::triggers::enqueue_all_chassis;
use crate::watches::selected_pods;

/// How often the caches are checked. `kubectl drain` retries every five seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two attempts to create the pod of one node.
const CREATE_INTERVAL: Duration = Duration::from_secs(10);
/// How often an unchanged event is repeated. Events expire, and a drain may wait for days.
const EVENT_INTERVAL: Duration = Duration::from_secs(300);
/// How long the last replica delays its exit for drains that are waiting. It must fit into the
/// Deployment's `terminationGracePeriodSeconds`.
const LAST_REPLICA_TIMEOUT: PolicyTimer =
    PolicyTimer::new("LAST_REPLICA_TIMEOUT", Duration::from_secs(270));

/// The name of the controller's Deployment.
const DEPLOYMENT: &str = "ovn-chassis-controller";

/// The drain blockers of all nodes. They are in the controller's namespace.
pub struct DrainBlockers {
    ctx: Arc<Context>,
    provisioners: Arc<Provisioners>,
    pods: Cache<Pod>,
    budgets: Cache<PodDisruptionBudget>,
    /// The pods of the controller.
    replicas: Cache<Pod>,
    /// When this process was asked to exit.
    stopping_since: OnceLock<Instant>,
}

/// The latest requests for one node.
#[derive(Default)]
struct History {
    created_at: Option<Instant>,
    /// Why that attempt failed.
    error: Option<String>,
    /// The note and the time of the last event.
    event: Option<(Option<String>, Instant)>,
}

impl DrainBlockers {
    /// Creates the caches, which [`Self::run`] fills.
    pub fn new(ctx: Arc<Context>, provisioners: Arc<Provisioners>) -> Self {
        Self {
            ctx,
            provisioners,
            pods: Cache::new(|_, _| ()).with_trim(pods::trim),
            budgets: Cache::new(|_, _| ()),
            replicas: Cache::new(|_, _| ()).with_trim(pods::trim),
            stopping_since: OnceLock::new(),
        }
    }

    /// Watches the blockers, and reconciles them once this process is the leader.
    pub async fn run(self: Arc<Self>, client: Client) -> Infallible {
        let namespace = &self.ctx.settings.lease_namespace;
        let blockers = format!("{NAME_LABEL}={}", manifests::APP_NAME);
        let replicas = format!("{NAME_LABEL}={APP_NAME},{COMPONENT_LABEL}=controller");
        let budgets = Config::default().labels(&blockers);

        let wait = OnMissingKind::Wait;
        let mut watches = Watches::new(client);
        watches.add_in(namespace, &self.budgets, &budgets, wait);
        watches.add_in(namespace, &self.pods, &selected_pods(&blockers), wait);
        watches.add_in(namespace, &self.replicas, &selected_pods(&replicas), wait);

        let reconciling = async {
            self.ctx.api.leadership.wait_until_leader().await;
            let mut histories = BTreeMap::new();
            loop {
                self.reconcile(&mut histories).await;
                sleep(POLL_INTERVAL).await;
            }
        };
        watches.when_synced(reconciling).await
    }

    /// Returns once this process may exit. The last replica must leave no blocker behind, because
    /// nobody would delete it. A drain may have evicted it from the only node that it can run on.
    pub async fn prepare_exit(&self) {
        self.stopping_since.get_or_init(Instant::now);
        let must_wait = || self.is_last_replica() && !self.budgets.all().is_empty();
        if must_wait() {
            tracing::info!("no other replica is scheduled: exiting once no drain blocker is left");
        }

        let waiting = async {
            while must_wait() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let limit = LAST_REPLICA_TIMEOUT.get() + call::REQUEST_TIMEOUT;
        if timeout(limit, waiting).await.is_err() {
            tracing::warn!("failed to delete the drain blockers");
        }
    }

    fn is_last_replica(&self) -> bool {
        !self.replicas.all().iter().any(|pod| {
            let is_other = pod.name_any() != self.ctx.settings.identity;
            is_other && pods::node_name(pod).is_some() && is_alive(pod)
        })
    }

    async fn reconcile(&self, histories: &mut BTreeMap<String, History>) {
        let plans = self.plan_all();
        histories.retain(|node, _| plans.contains_key(node));

        for node in self.nodes_with_blocker() {
            if !plans.contains_key(&node)
                && let Err(error) = self.delete(&node).await
            {
                let error = format_error_chain(&error);
                tracing::warn!(%node, %error, "failed to delete the drain blocker");
            }
        }

        let started_at = Instant::now();
        let mut missing = BTreeMap::new();
        for (node, (plan, chassis_node)) in &plans {
            let history = histories.entry(node.clone()).or_default();
            // Hundreds of new pods must not delay the next deletion.
            if *plan == Plan::Create && started_at.elapsed() < POLL_INTERVAL {
                self.ensure(node, history).await;
            }

            let hosts_ports = !chassis_node.lifecycle().gateway_ports.is_empty();
            let is_needed = *plan == Plan::Create || (hosts_ports && self.is_cordoned(node));
            if let Some(cause) = self.explain_absence(node, history).filter(|_| is_needed) {
                missing.insert(node.clone(), cause);
            } else if self.is_blocking(node) {
                self.publish(node, self.explain_wait(chassis_node), history);
            }
        }
        let previous = self.ctx.missing_blockers.lock().replace(missing.clone());
        if previous != Some(missing) {
            enqueue_all_chassis(&self.ctx);
        }
        if !plans.is_empty() {
            tracing::trace!("drain blockers reconciled");
        }
    }

    /// Returns the nodes that may have a blocker, by name.
    fn plan_all(&self) -> BTreeMap<String, (Plan, Arc<OVNChassisNode>)> {
        let mut plans = BTreeMap::new();
        for chassis_node in self.ctx.chassis_nodes.all() {
            let plan = self.plan(&chassis_node);
            if plan != Plan::Delete {
                plans.insert(chassis_node.spec.node_name.clone(), (plan, chassis_node));
            }
        }

        if let Some(since) = self.stopping_since.get()
            && self.is_last_replica()
        {
            let has_time = since.elapsed() < LAST_REPLICA_TIMEOUT.get();
            plans.retain(|node, _| has_time && self.is_blocking(node));
        }
        plans
    }

    fn plan(&self, chassis_node: &Arc<OVNChassisNode>) -> Plan {
        if !chassis_node.may_host_ports() {
            return Plan::Delete;
        }
        let owner = chassis_node.owner();
        let Some(chassis) = self.ctx.chassis.get(&owner) else {
            return Plan::Delete;
        };

        // The ports of a suspended OVNChassis do not move.
        let is_suspended = self.provisioners.select(&chassis).is_err();
        if !chassis.parks_on_cordon() || chassis.orphans_nodes() || is_suspended {
            return Plan::Delete;
        }

        let cloud = CachedCloud::new(&self.ctx, owner, call::now());
        plan::decide(&cloud, &cloud.assess(chassis, chassis_node.clone()))
    }

    fn key(&self, node: &str) -> ObjectKey {
        ObjectKey::new(&self.ctx.settings.lease_namespace, manifests::name(node))
    }

    fn nodes_with_blocker(&self) -> Vec<String> {
        let budgets = self.budgets.all();
        let annotations = budgets.iter().map(|budget| budget.annotations());
        let nodes = annotations.filter_map(|annotations| annotations.get(NODE_ANNOTATION));
        nodes.cloned().collect()
    }

    /// Whether the node is cordoned, and a drain would have to wait for its blocker.
    fn is_blocking(&self, node: &str) -> bool {
        let pod = self.pods.get(&self.key(node));
        pod.as_deref().is_some_and(is_alive) && self.is_cordoned(node)
    }

    fn is_cordoned(&self, node: &str) -> bool {
        let node = self.ctx.nodes.get(&ObjectKey::new("", node));
        node.as_deref().is_some_and(nodes::is_cordoned)
    }

    /// Creates what is missing of a blocker.
    async fn ensure(&self, node: &str, history: &mut History) {
        let key = self.key(node);
        let has_pod = self.pods.get(&key).as_deref().is_some_and(is_alive);
        let mut last_attempt = history.created_at.iter();
        if (has_pod && self.budgets.get(&key).is_some())
            || last_attempt.any(|time| time.elapsed() < CREATE_INTERVAL)
        {
            return;
        }

        history.created_at = Some(Instant::now());
        let error = self.create(node).await.err();
        history.error = error.map(|error| format_error_chain(&error));
        if let Some(error) = &history.error {
            let note =
                format!("kubectl drain may not wait for the gateway ports of {node}: {error}");
            self.publish(node, warning("DrainBlockerFailed", &note), history);
        }
    }

    /// Describes why a drain would not wait for the node's blocker, if it would not. Eviction
    /// ignores the PodDisruptionBudget of a pod that is pending.
    fn explain_absence(&self, node: &str, history: &History) -> Option<String> {
        let key = self.key(node);
        let pod = self.pods.get(&key).filter(|pod| is_alive(pod));
        match pod.filter(|_| self.budgets.get(&key).is_some()) {
            Some(pod) if pods::PodView::from_pod(&pod).ready => None,
            Some(_) => Some(format!(
                "its drain blocker is not ready: run kubectl describe pod -n {} {}",
                key.namespace, key.name
            )),
            None if self.is_cordoned(node) => {
                Some("it has no drain blocker, and gets none while it is cordoned".to_owned())
            }
            None => Some(match &history.error {
                Some(error) => format!("its drain blocker cannot be created: {error}"),
                None => "it has no drain blocker yet".to_owned(),
            }),
        }
    }

    async fn create(&self, node: &str) -> Result<()> {
        let api = &self.ctx.api;
        let key = self.key(node);
        // It has terminated, as in a node shutdown, or has lost its owner.
        if let Some(pod) = self.pods.get(&key) {
            api.delete(&self.pods, &pod).await?;
        }

        let budget = match self.budgets.get(&key) {
            Some(budget) => budget,
            None => {
                let budget = manifests::disruption_budget(&self.fetch_deployment().await?, node);
                let budget = api.create(&budget).await?;
                self.budgets.put(budget.clone());
                Arc::new(budget)
            }
        };

        let pod = manifests::pod(&budget, &self.ctx.image, node);
        self.pods.put(api.create(&pod).await?);
        Ok(())
    }

    async fn fetch_deployment(&self) -> Result<Deployment> {
        let key = ObjectKey::new(&self.ctx.settings.lease_namespace, DEPLOYMENT);
        let what = format!("get Deployment {key}");
        let deployment = self.ctx.api.get(&key).await?;
        deployment.ok_or(KubeError::NotFound { what })
    }

    /// Deletes the PodDisruptionBudget. The garbage collector then deletes the pod.
    async fn delete(&self, node: &str) -> Result<()> {
        let Some(budget) = self.budgets.get(&self.key(node)) else {
            return Ok(());
        };
        tracing::info!(%node, "deleting the drain blocker");
        self.ctx.api.delete(&self.budgets, &budget).await
    }

    fn explain_wait(&self, chassis_node: &OVNChassisNode) -> Event {
        let ObjectKey { namespace, name } = self.key(&chassis_node.spec.node_name);
        let message = chassis_node.lifecycle().message.as_deref();
        // The message comes last, because a long note is truncated.
        let note = format!(
            "kubectl drain waits for the node's gateway ports (to go on without moving them, run: \
             kubectl delete pod -n {namespace} {name}): {}",
            message.unwrap_or("parking the node")
        );
        normal("DrainBlocked", &note)
    }

    /// Publishes an event about the Node, and about the pod that `kubectl drain` names.
    fn publish(&self, node: &str, event: Event, history: &mut History) {
        if let Some((note, time)) = &history.event
            && *note == event.note
            && time.elapsed() < EVENT_INTERVAL
        {
            return;
        }
        history.event = Some((event.note.clone(), Instant::now()));

        let events = &self.ctx.events;
        if let Some(pod) = self.pods.get(&self.key(node)) {
            let note = event.note.as_deref().unwrap_or_default();
            let copy = Event {
                type_: event.type_,
                ..normal(&event.reason, note)
            };
            events.publish_later(pod.object_ref(&()), copy);
        }
        if let Some(node) = self.ctx.nodes.get(&ObjectKey::new("", node)) {
            events.publish_later(node.object_ref(&()), event);
        }
    }
}

fn is_alive(pod: &Pod) -> bool {
    !pods::is_terminating(pod) && !pods::is_terminated(pod)
}
