//! Writes the output of an OVNChassis: the nodes ConfigMap and the status.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{OVNChassis, OVNChassisStatus, ReturnedRows, Role};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::{IndexKey, ObjectKey, Result, call, earliest, merge_patch};
use ovn_chassis_runtime::ops::fail_point;
use serde_json::json;

use super::acceptance::accepted_status;
use super::{ChassisFacts, WriteErrors};
use crate::context::Context;
use crate::databases::DatabaseClients;
use crate::lifecycle::record::DrainState;
use crate::resources::config_map;
use crate::status;

/// The minimum time between status writes for a change that a client may be waiting for.
pub const MIN_STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum delay of any other change, so that many of them share one write.
const STATUS_BATCH_DELAY: Duration = Duration::from_secs(1);
/// How often a rejected write is retried.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What [`write()`] keeps between reconciles.
#[derive(Default)]
pub struct State {
    /// Reported by the next status.
    pub errors: WriteErrors,
    last_write: Option<StatusWrite>,
    /// When the ConfigMap or the status became outdated.
    stale_since: Option<Instant>,
}

impl State {
    /// Whether a write of the ConfigMap and the status has started at or after `time`.
    pub fn has_written_since(&self, time: Instant) -> bool {
        self.last_write.is_some_and(|write| write.started >= time)
    }
}

/// The timing of a write of the ConfigMap and the status.
#[derive(Clone, Copy)]
struct StatusWrite {
    started: Instant,
    duration: Duration,
}

/// Writes whatever has changed, and returns when to requeue the OVNChassis, if at all.
pub async fn write(
    ctx: &Context,
    chassis: &OVNChassis,
    facts: &ChassisFacts<'_>,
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
    if state.errors != previous_errors {
        Ok(Some(earliest(MIN_STATUS_INTERVAL, requeue_after)))
    } else if state.errors != WriteErrors::default() {
        Ok(Some(earliest(RETRY_INTERVAL, requeue_after)))
    } else {
        Ok(requeue_after)
    }
}

/// Turns a rejection by the API server into a message for the status, so that it does not abort
/// the reconcile. Other errors are passed on.
pub fn rejection_message<T>(result: Result<T>) -> Result<Option<String>> {
    match result {
        Ok(_) => Ok(None),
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
    /// Writes the ConfigMap and then the status, because a client that waits for the status may
    /// read the ConfigMap next. Returns when to try again if the write was postponed.
    async fn write_status(&mut self) -> Result<Option<Duration>> {
        let ctx = self.ctx;
        let current = self.chassis.status_or_default();
        let desired = self.desired_status();
        // A ConfigMap that has lost its owner counts as missing, so it is adopted again.
        let map_key = ObjectKey::new(&self.key.namespace, self.key.resource_name("nodes"));
        let live_map = ctx.config_maps.get(&map_key);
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
            Err(error) if error.is_stale() => return Err(error),
            Err(error) => Some(error.to_string()),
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
        for node in &desired.removed_nodes {
            if let Some(note) = node.describe_returned_rows()
                && !current.removed_nodes.contains(node)
            {
                let event = warning("RemovedChassisReturned", &note);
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

        let mut removed_nodes = status::removed_nodes(self.chassis, self.facts, now);
        for node in &mut removed_nodes {
            let id = SystemId::new(&node.system_id);
            let is_unused = ctx.chassis_nodes_with_id(&id).is_empty();
            let found = databases
                .as_ref()
                .and_then(|databases| find_rows(databases, &id).ok());
            node.returned = found.unwrap_or(node.returned).filter(|_| is_unused);
        }

        let status = status::render(
            self.chassis,
            self.facts,
            &self.state.errors,
            removed_nodes,
            now,
        );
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
            let existing = api.get::<ConfigMap>(&key).await?.unwrap_or_default();
            if !config_map::is_adoptable(self.chassis, &existing) {
                return Ok(Some(format!(
                    "ConfigMap {key} exists and is not managed by ovn-chassis: rename or delete it, \
                     or give the OVNChassis another name"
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

/// Treats missing and empty data as equal, because the API server omits an empty map.
fn has_same_data(a: &ConfigMap, b: &ConfigMap) -> bool {
    a.data.iter().flatten().eq(b.data.iter().flatten())
}
