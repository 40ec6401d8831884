//! Writes the output of an OVNChassis: the nodes ConfigMap, the status, the agents' ServiceAccount
//! and the DaemonSets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::acceptance::accepted_status;
use super::{ChassisFacts, WriteErrors};
use crate::api::{OVNChassis, OVNChassisStatus, ReturnedRows, Role};
use crate::controller::context::Context;
use crate::controller::databases::DatabaseClients;
use crate::controller::drain::record::DrainState;
use crate::controller::resources::{config_map, rbac};
use crate::controller::status;
use crate::k8s::events::{reference, warning};
use crate::k8s::{
    Cache, IndexKey, KubeError, Namespaced, ObjectKey, Result, call, earliest, merge_patch,
};
use crate::model::conditions::chassis::{CONTROLLER_READY, OVS_READY};
use crate::model::ids::SystemId;
use crate::model::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use crate::ops::fail_point;
use crate::ovn::indexed::NotSynced;

/// The minimum time between status writes for a change that a client may be waiting for.
const MIN_STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum delay of any other change, so that many of them share one write.
const STATUS_BATCH_DELAY: Duration = Duration::from_secs(1);
/// How often a rejected write is retried, and how often the Events of a DaemonSet are read.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What [`write()`] keeps between reconciles.
#[derive(Default)]
pub struct State {
    /// Reported by the next status.
    pub errors: WriteErrors,
    /// By kind and name.
    applied: BTreeMap<String, AppliedObject>,
    last_write: Option<StatusWrite>,
    /// When the ConfigMap or the status became outdated.
    stale_since: Option<Instant>,
    events_read_at: Option<Instant>,
}

impl State {
    /// Whether a write of the ConfigMap and the status has started at or after `time`.
    pub fn has_written_since(&self, time: Instant) -> bool {
        self.last_write.is_some_and(|write| write.started >= time)
    }
}

struct AppliedObject {
    manifest: String,
    /// The [`revision`] that applying the manifest produced.
    revision: Value,
}

/// The timing of a write of the ConfigMap and the status.
#[derive(Clone, Copy)]
struct StatusWrite {
    started: Instant,
    duration: Duration,
}

/// Writes whatever has changed, and returns when to requeue the OVNChassis, if at all.
///
/// `daemon_sets` holds those of `ovs` and `ovn-controller`, if they are to be applied.
pub async fn write(
    ctx: &Context,
    chassis: &OVNChassis,
    facts: &ChassisFacts<'_>,
    daemon_sets: Option<[DaemonSet; 2]>,
    state: &mut State,
) -> Result<Option<Duration>> {
    let previous_errors = state.errors.clone();
    let mut writer = Writer {
        ctx,
        chassis,
        key: ObjectKey::from_object(chassis),
        facts,
        state,
    };

    let requeue_after = writer.write_status().await?;
    if chassis.orphans_nodes() {
        // Do not restore what the garbage collector deletes or orphans.
        return Ok(requeue_after);
    }

    writer.apply_rbac().await?;
    if let Some([ovs, controller]) = daemon_sets {
        writer.apply_daemon_set(OVS_READY, ovs).await?;
        writer
            .apply_daemon_set(CONTROLLER_READY, controller)
            .await?;
    }
    let pods_are_missing = writer.check_missing_pods().await;

    if state.errors != previous_errors {
        Ok(Some(earliest(MIN_STATUS_INTERVAL, requeue_after)))
    } else if state.errors != WriteErrors::default() || pods_are_missing {
        Ok(Some(earliest(RETRY_INTERVAL, requeue_after)))
    } else {
        Ok(requeue_after)
    }
}

/// Turns a rejection by the API server into a message for the status, so that it does not abort
/// the reconcile. Other errors are passed on.
pub fn rejection_message(result: Result<()>) -> Result<Option<String>> {
    match result {
        Ok(()) => Ok(None),
        Err(error) if error.is_rejection() => Ok(Some(error.to_string())),
        Err(error) => Err(error),
    }
}

struct Writer<'a> {
    ctx: &'a Context,
    chassis: &'a OVNChassis,
    key: ObjectKey,
    facts: &'a ChassisFacts<'a>,
    state: &'a mut State,
}

impl Writer<'_> {
    fn child_key(&self, suffix: &str) -> ObjectKey {
        ObjectKey::new(&self.key.namespace, self.key.resource_name(suffix))
    }

    /// Writes the ConfigMap and then the status, because a client that waits for the status may
    /// read the ConfigMap next. Returns when to try again if the write was postponed.
    async fn write_status(&mut self) -> Result<Option<Duration>> {
        let ctx = self.ctx;
        let current = self.chassis.status_or_default();
        let desired = self.desired_status();
        // A ConfigMap that has lost its owner counts as missing, so it is adopted again.
        let live_map = ctx.config_maps.get(&self.child_key("nodes"));
        let live_map = live_map.filter(|map| !map.owner_references().is_empty());

        if desired == *current && !self.config_map_needs_write(live_map.as_deref()) {
            self.state.stale_since = None;
            return Ok(None);
        }
        let delay = self.write_delay(current, &desired);
        if !delay.is_zero() {
            return Ok(Some(delay));
        }

        let started = Instant::now();
        let had_error = self.state.errors.config_map.is_some();
        self.state.errors.config_map = match self.write_config_map(live_map.as_deref()).await {
            Ok(message) => message,
            Err(error) => rejection_message(Err(error))?,
        };
        if self.state.errors.config_map.is_some() != had_error {
            // The status must be rendered again to reflect this.
            return Ok(Some(Duration::ZERO));
        }

        if let Some(patch) = merge_patch(current, &desired) {
            fail_point("before-status");
            let patch = json!({ "status": patch });
            ctx.api.patch(&ctx.chassis, self.chassis, patch).await?;
            fail_point("status-written");
        }
        for node in &desired.departed {
            if let Some(note) = node.describe_returned_rows()
                && !current.departed.contains(node)
            {
                let event = warning("DepartedChassisReturned", &note);
                ctx.events.publish_later(reference(self.chassis), event);
            }
        }

        self.state.last_write = Some(StatusWrite {
            started,
            duration: started.elapsed(),
        });
        self.state.stale_since = None;
        Ok(None)
    }

    fn desired_status(&self) -> OVNChassisStatus {
        let ctx = self.ctx;
        let databases = ctx.databases(&self.key);
        let now = call::now();

        let mut departed = status::departed_nodes(self.chassis, self.facts, now);
        for node in &mut departed {
            let id = SystemId::new(&node.system_id);
            let is_unused = ctx.chassis_nodes_with_id(&id).is_empty();
            let found = databases
                .as_ref()
                .and_then(|databases| find_rows(databases, &id).ok());
            node.returned = found.unwrap_or(node.returned).filter(|_| is_unused);
        }

        let status = status::render(self.chassis, self.facts, &self.state.errors, departed, now);
        accepted_status(self.chassis, status, now)
    }

    /// Returns how long to postpone a write, depending on how many nodes changed their drain state.
    fn write_delay(&mut self, old: &OVNChassisStatus, new: &OVNChassisStatus) -> Duration {
        let stale_since = self.state.stale_since.get_or_insert_with(Instant::now);
        let batch_delay = STATUS_BATCH_DELAY.saturating_sub(stale_since.elapsed());
        let (elapsed, write_duration) = match self.state.last_write {
            Some(write) => (write.started.elapsed(), write.duration),
            None => (Duration::MAX, Duration::ZERO),
        };

        // The factors limit the share of time spent writing to a fifth and a third.
        match count_drain_changes(old, new) {
            0 => (write_duration * 5)
                .saturating_sub(elapsed)
                .max(batch_delay),
            1 => MIN_STATUS_INTERVAL.saturating_sub(elapsed),
            _ => (write_duration * 3)
                .max(MIN_STATUS_INTERVAL)
                .saturating_sub(elapsed),
        }
    }

    fn config_map_needs_write(&self, live: Option<&ConfigMap>) -> bool {
        if self.state.errors.config_map.is_some() {
            let last_write = self.state.last_write;
            return last_write.is_none_or(|write| write.started.elapsed() >= RETRY_INTERVAL);
        }

        let specs = self.facts.nodes.iter().map(|node| &node.spec);
        match (live, config_map::nodes_config_map(self.chassis, specs)) {
            (Some(live), Ok(map)) => !has_same_data(live, &self.with_inherited_entries(map, live)),
            _ => true,
        }
    }

    /// Writes the keys that changed. Returns a message for the status if the ConfigMap cannot be
    /// rendered or belongs to another application.
    async fn write_config_map(&self, live: Option<&ConfigMap>) -> Result<Option<String>> {
        let api = &self.ctx.api;
        let cache = &self.ctx.config_maps;
        let specs = self.facts.nodes.iter().map(|node| &node.spec);
        let desired = match config_map::nodes_config_map(self.chassis, specs) {
            Ok(map) => map,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let key = ObjectKey::from_object(&desired);

        if live.is_none() {
            // A ConfigMap without our label may come from a backup or from a previous operator.
            // It is adopted if it holds only node entries.
            let existing = api.get::<ConfigMap>(&key).await?.unwrap_or_default();
            let mut entries = existing.data.iter().flatten();
            if entries.any(|(_, value)| !value.starts_with("SYSTEM_ID=")) {
                return Ok(Some(format!(
                    "ConfigMap {key} exists and is not managed by ovn-chassis: rename or delete it"
                )));
            }
            let adopted = self.with_inherited_entries(desired.clone(), &existing);
            self.ctx.check_owner(self.chassis).await?;
            cache.put(api.apply(&adopted).await?);
        }

        let Some(live) = cache.get(&key) else {
            return Ok(None);
        };
        let desired = self.with_inherited_entries(desired, &live);
        if !has_same_data(&live, &desired) {
            let patch = json!({ "data": merge_patch(&live.data, &desired.data) });
            api.patch(cache, &live, patch).await?;
            fail_point("nodes-view-written");
        }
        Ok(None)
    }

    fn with_inherited_entries(&self, map: ConfigMap, live: &ConfigMap) -> ConfigMap {
        config_map::with_inherited_entries(map, live, |name| self.awaits_chassis_node(name))
    }

    /// Whether a node is selected but has no OVNChassisNode yet. They are created in batches.
    fn awaits_chassis_node(&self, name: &str) -> bool {
        let node = self.ctx.nodes.get(&ObjectKey::new("", name));
        node.is_some_and(|node| self.chassis.desired_role(&node) != Role::None)
            && self
                .ctx
                .chassis_nodes
                .keys(&IndexKey::Node(name.into()))
                .is_empty()
    }

    /// Applies an object if its manifest or the live object has changed since the last apply.
    async fn apply<K: Namespaced>(&mut self, cache: &Cache<K>, object: &K) -> Result<()> {
        let key = format!("{} {}", K::kind(&()), object.name_any());
        let manifest = json!(object).to_string();
        if let Some(last) = self.state.applied.get(&key)
            && let Some(live) = cache.get(&ObjectKey::from_object(object))
            && last.manifest == manifest
            && last.revision == revision(&*live)
        {
            return Ok(());
        }

        self.ctx.check_owner(self.chassis).await?;
        let applied = self.ctx.api.apply(object).await?;
        let last = AppliedObject {
            manifest,
            revision: revision(&applied),
        };
        self.state.applied.insert(key, last);
        cache.put(applied);
        fail_point("object-applied");
        Ok(())
    }

    async fn apply_rbac(&mut self) -> Result<()> {
        let ctx = self.ctx;
        let account = rbac::agent_service_account(self.chassis);
        let account_error = rejection_message(self.apply(&ctx.service_accounts, &account).await)?;
        let binding = rbac::agent_role_binding(self.chassis);
        let binding_error = rejection_message(self.apply(&ctx.role_bindings, &binding).await)?;

        // The message may differ on each attempt. Keeping the first avoids status churn.
        match account_error.or(binding_error) {
            Some(message) => _ = self.state.errors.rbac.get_or_insert(message),
            None => self.state.errors.rbac = None,
        }
        Ok(())
    }

    /// Applies a DaemonSet. A rejection is reported in the condition of type `condition`.
    async fn apply_daemon_set(&mut self, condition: &'static str, set: DaemonSet) -> Result<()> {
        let key = ObjectKey::from_object(&set);
        let is_ours = self.ctx.daemon_sets.get(&key).is_some();

        let message = match self.apply(&self.ctx.daemon_sets, &set).await {
            Ok(()) => {
                self.state.errors.daemon_sets.remove(condition);
                return Ok(());
            }
            // The selector is immutable, so applying over another operator's DaemonSet fails.
            Err(error @ KubeError::Invalid { .. }) if !is_ours => format!(
                "{error}. If the DaemonSet belongs to another operator, stop that operator, run \
                 kubectl -n {} delete daemonset {} --cascade=orphan, and then delete its pods \
                 node by node. The new pods start once the old ones have terminated",
                key.namespace, key.name
            ),
            Err(error) if error.is_rejection() => error.to_string(),
            Err(error) => return Err(error),
        };

        // The message may differ on each attempt. Keeping the first avoids status churn.
        let errors = &mut self.state.errors.daemon_sets;
        errors.entry(condition).or_insert(message);
        Ok(())
    }

    /// Returns whether pods are missing, and records why Kubernetes does not create them. Causes
    /// such as a quota or an admission webhook appear only in the Events of the DaemonSet.
    async fn check_missing_pods(&mut self) -> bool {
        let incomplete: Vec<Arc<DaemonSet>> = [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER]
            .into_iter()
            .filter_map(|component| self.ctx.daemon_sets.get(&self.child_key(component)))
            .filter(|set| has_missing_pods(set))
            .collect();
        if incomplete.is_empty() {
            self.state.errors.pods.clear();
            return false;
        }
        let read_at = self.state.events_read_at;
        if read_at.is_some_and(|time| time.elapsed() < RETRY_INTERVAL) {
            return true;
        }

        let mut failures = Vec::new();
        for set in &incomplete {
            self.state.events_read_at = Some(Instant::now());
            match self.fetch_create_failure(set).await {
                Ok(failure) => failures.extend(failure),
                Err(error) => {
                    tracing::warn!(%error, "cannot list the Events of a DaemonSet");
                    return true;
                }
            }
        }
        self.state.errors.pods = failures;
        true
    }

    /// Returns the latest `FailedCreate` message, unless a pod has been created since.
    async fn fetch_create_failure(&self, set: &DaemonSet) -> Result<Option<String>> {
        let key = ObjectKey::from_object(set);
        let uid = set.uid().unwrap_or_default();
        let selector = format!("involvedObject.uid={uid},reason=FailedCreate");
        let events = self.ctx.api.list_events(&key, &selector).await?;

        let pods = self.facts.pods.iter();
        let last_pod_created = pods
            .filter(|pod| pod.owner_references().iter().any(|owner| owner.uid == uid))
            .filter_map(|pod| pod.creation_timestamp())
            .max();
        let message = events
            .into_iter()
            .filter(|event| event.last_timestamp >= last_pod_created)
            .max_by_key(|event| event.last_timestamp.clone())
            .and_then(|event| event.message);
        Ok(message.map(|message| format!("DaemonSet {}: {message}", key.name)))
    }
}

fn has_missing_pods(set: &DaemonSet) -> bool {
    set.status.as_ref().is_some_and(|status| {
        status.updated_number_scheduled.unwrap_or(0) < status.desired_number_scheduled
    })
}

/// Returns which rows a chassis has, if any.
fn find_rows(
    databases: &DatabaseClients,
    id: &SystemId,
) -> Result<Option<ReturnedRows>, NotSynced> {
    let southbound = &databases.southbound;
    if southbound.try_read(|index| index.registered(id).is_some())? {
        return Ok(Some(ReturnedRows::Registration));
    }
    let has_rows = databases.northbound.try_read(|index| index.count(id) > 0)?;
    Ok(has_rows.then_some(ReturnedRows::GatewayRows))
}

fn count_drain_changes(old: &OVNChassisStatus, new: &OVNChassisStatus) -> usize {
    let old: BTreeSet<_> = old.nodes.iter().map(DrainState::from).collect();
    let new: BTreeSet<_> = new.nodes.iter().map(DrainState::from).collect();
    let removed = old.difference(&new).count();
    let added = new.difference(&old).count();
    removed.max(added)
}

/// A value that changes when an object is edited or recreated, but not when only its status does.
fn revision<K: Namespaced>(object: &K) -> Value {
    let meta = object.meta();
    match meta.generation {
        Some(generation) => json!([meta.uid, generation, meta.labels, meta.owner_references]),
        None => json!(meta.resource_version),
    }
}

/// Treats missing and empty data as equal, because the API server omits an empty map.
fn has_same_data(a: &ConfigMap, b: &ConfigMap) -> bool {
    a.data.iter().flatten().eq(b.data.iter().flatten())
}
