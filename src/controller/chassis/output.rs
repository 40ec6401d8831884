//! Writes the output of an OVNChassis: the ConfigMap, the status, the agents' account and the DaemonSets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{ConfigMap, Event};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::acceptance::accepted_status;
use super::status::{self, ChassisFacts, Faults, drain_state};
use crate::api::{OVNChassis, OVNChassisStatus, Role};
use crate::controller::context::Context;
use crate::controller::node::facts::is_replaced;
use crate::controller::resources::{RenderContext, config_map, daemon_sets, rbac};
use crate::k8s::events::{reference, warning};
use crate::k8s::{
    By, Cache, ClusterError, NEVER, NOW, Namespaced, ObjectKey, Result, call, difference,
};
use crate::model::conditions::chassis::{CONTROLLER_READY, OVS_READY};
use crate::model::ids::SystemId;
use crate::model::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use crate::ops::step;

/// Least time between two writes of the status, for a change that somebody may wait for.
const SOON: Duration = Duration::from_millis(200);
/// Least delay of any other change. Many changes then share one write.
const LATER: Duration = Duration::from_secs(1);
/// How often a refused write is repeated, and how often the events of a DaemonSet are read.
const WHILE_REFUSED: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Memory {
    /// The next status shows them.
    pub faults: Faults,
    /// What was applied last, by kind and name: the manifest and the resulting [`revision`].
    applied: BTreeMap<String, (String, Value)>,
    /// When the last write of ConfigMap and status began, and how long it took.
    pub written: Option<(Instant, Duration)>,
    /// Since when they are out of date.
    stale_since: Option<Instant>,
    events_read_at: Option<Instant>,
}

/// Writes what has changed. Returns the time until the next pass.
pub async fn render(
    ctx: &Context,
    chassis: &OVNChassis,
    facts: &ChassisFacts,
    daemon_sets: Option<RenderContext>,
    memory: &mut Memory,
) -> Result<Duration> {
    let before = memory.faults.clone();
    let mut output = Output {
        ctx,
        chassis,
        key: ObjectKey::of(chassis),
        facts,
        memory,
    };
    let again = output.write_status().await?;
    if chassis.orphans_nodes() {
        // Do not restore what the garbage collector deletes or orphans.
        return Ok(again);
    }
    let account = refusal(
        output
            .apply(&ctx.service_accounts, &rbac::agent_service_account(chassis))
            .await,
    )?;
    let binding = refusal(
        output
            .apply(&ctx.role_bindings, &rbac::agent_role_binding(chassis))
            .await,
    )?;
    // The text of a refusal may differ each time. The first one stays.
    output.memory.faults.account = account
        .or(binding)
        .map(|text| before.account.clone().unwrap_or(text));
    if let Some(sets) = daemon_sets {
        output
            .apply_daemon_set(OVS_READY, daemon_sets::ovs_daemon_set(chassis, &sets))
            .await?;
        output
            .apply_daemon_set(
                CONTROLLER_READY,
                daemon_sets::ovn_controller_daemon_set(chassis, &sets),
            )
            .await?;
    }
    let lacks_pods = output.read_refused_pods().await;
    Ok(match &memory.faults {
        faults if *faults != before => again.min(SOON),
        faults if *faults != Faults::default() || lacks_pods => again.min(WHILE_REFUSED),
        _ => again,
    })
}

/// Turns a refusal of the API server into a text for the status. A refused request must not stop the rest of a pass.
pub fn refusal<T>(result: Result<T>) -> Result<Option<String>> {
    result.map(|_| None).or_else(|error| {
        if error.is_refusal() {
            Ok(Some(error.to_string()))
        } else {
            Err(error)
        }
    })
}

struct Output<'a> {
    ctx: &'a Context,
    chassis: &'a OVNChassis,
    key: ObjectKey,
    facts: &'a ChassisFacts,
    memory: &'a mut Memory,
}

impl Output<'_> {
    /// Writes the ConfigMap and then the status, because whoever waits for the status may read the ConfigMap next.
    async fn write_status(&mut self) -> Result<Duration> {
        let (ctx, before, status) = (self.ctx, self.chassis.shown(), self.status());
        let live = ctx.config_maps.get(&ObjectKey::new(
            &self.key.namespace,
            self.key.named("nodes"),
        ));
        // A map that has lost its owner is adopted again.
        let live = live.filter(|live| !live.owner_references().is_empty());
        let map = || {
            config_map::nodes_config_map(
                self.chassis,
                self.facts.nodes.iter().map(|node| &node.spec),
            )
            .map_err(|error| error.to_string())
        };
        let is_map_due = || match self.memory.faults.config_map {
            Some(_) => self
                .memory
                .written
                .is_none_or(|(at, _)| at.elapsed() >= WHILE_REFUSED),
            None => live.as_ref().zip(map().ok()).is_none_or(|(live, map)| {
                !has_same_data(live, &self.with_inherited_entries(map, live))
            }),
        };
        if status == *before && !is_map_due() {
            self.memory.stale_since = None;
            return Ok(NEVER);
        }
        let delay = self.delay(before, &status);
        if !delay.is_zero() {
            return Ok(delay);
        }
        let begun = Instant::now();
        let fault = self
            .write_config_map(live.as_deref(), map())
            .await
            .or_else(|error| refusal::<()>(Err(error)))?;
        if fault.is_some() != std::mem::replace(&mut self.memory.faults.config_map, fault).is_some()
        {
            // The status has to be rendered again.
            return Ok(NOW);
        }
        if let Some(patch) = difference(before, &status) {
            step("before-status");
            ctx.api
                .patch(&ctx.chassis, self.chassis, json!({ "status": patch }))
                .await?;
            step("status-written");
        }
        for node in status
            .departed
            .iter()
            .filter(|node| node.returned && !before.departed.contains(node))
        {
            let event = warning("DepartedChassisReturned", &status::say_returned(node));
            ctx.events.publish_later(reference(self.chassis), event);
        }
        (self.memory.written, self.memory.stale_since) = (Some((begun, begun.elapsed())), None);
        Ok(NEVER)
    }

    fn status(&self) -> OVNChassisStatus {
        let (ctx, link, now) = (self.ctx, self.ctx.link(&self.key), call::now());
        let mut departed =
            status::departed(self.chassis, self.facts, |node| is_replaced(ctx, node), now);
        for node in &mut departed {
            let id = SystemId::new(&node.system_id);
            let is_registered = link
                .as_ref()
                .and_then(|link| link.southbound.read(|sb| sb.registered(&id).is_some()));
            node.returned =
                is_registered.unwrap_or(node.returned) && ctx.objects_with_id(&id).is_empty();
        }
        let status = status::status(self.chassis, self.facts, &self.memory.faults, departed, now);
        accepted_status(self.chassis, status, now)
    }

    /// How long a write waits, by the number of nodes whose drain state changed. `took * 3` keeps two thirds of the time free of writes.
    fn delay(&mut self, old: &OVNChassisStatus, new: &OVNChassisStatus) -> Duration {
        let [old, new] = [old, new].map(|status| {
            status
                .nodes
                .iter()
                .map(drain_state)
                .collect::<BTreeSet<_>>()
        });
        let stale = self
            .memory
            .stale_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        let (since, took) = self
            .memory
            .written
            .map_or((NEVER, NOW), |(at, took)| (at.elapsed(), took));
        match old
            .difference(&new)
            .count()
            .max(new.difference(&old).count())
        {
            0 => (took * 5)
                .saturating_sub(since)
                .max(LATER.saturating_sub(stale)),
            1 => SOON.saturating_sub(since),
            _ => SOON.max(took * 3).saturating_sub(since),
        }
    }

    /// Writes the keys that changed. Returns why the ConfigMap cannot be written, if it cannot.
    async fn write_config_map(
        &self,
        live: Option<&ConfigMap>,
        map: Result<ConfigMap, String>,
    ) -> Result<Option<String>> {
        let Context {
            api, config_maps, ..
        } = self.ctx;
        let Ok(map) = map else { return Ok(map.err()) };
        let key = ObjectKey::of(&map);
        if live.is_none() {
            // A map without our label may come from a backup or from a previous operator. It is
            // ours if it holds only nodes.
            let found = api.get::<ConfigMap>(&key).await?.unwrap_or_default();
            let mut entries = found.data.iter().flatten();
            if entries.any(|(_, text)| !text.starts_with("SYSTEM_ID=")) {
                let advice = "rename or delete it; it is left untouched";
                return Ok(Some(format!(
                    "ConfigMap {key} exists and is not ours: {advice}"
                )));
            }
            let map = self.with_inherited_entries(map.clone(), &found);
            config_maps.put(api.apply(&map).await?);
        }
        let Some(live) = config_maps.get(&key) else {
            return Ok(None);
        };
        let map = self.with_inherited_entries(map, &live);
        if !has_same_data(&live, &map) {
            api.patch(
                config_maps,
                &live,
                json!({ "data": difference(&live.data, &map.data) }),
            )
            .await?;
            step("nodes-view-written");
        }
        Ok(None)
    }

    fn with_inherited_entries(&self, map: ConfigMap, live: &ConfigMap) -> ConfigMap {
        config_map::with_inherited_entries(map, live, |name| self.awaits_object(name))
    }

    /// Whether a node is selected but has no OVNChassisNode yet. They are created in batches.
    fn awaits_object(&self, name: &str) -> bool {
        let node = self.ctx.nodes.get(&ObjectKey::new("", name));
        node.is_some_and(|node| self.chassis.role_of(&node) != Role::None)
            && self.ctx.objects.keys(&By::Node(name.into())).is_empty()
    }

    /// Applies an object if its manifest or the live object has changed since the last apply.
    async fn apply<K: Namespaced>(&mut self, cache: &Cache<K>, object: &K) -> Result<()> {
        let key = format!("{} {}", K::kind(&()), object.name_any());
        let manifest = json!(object).to_string();
        if let Some((last_manifest, last_revision)) = self.memory.applied.get(&key)
            && let Some(live) = cache.get(&ObjectKey::of(object))
            && *last_manifest == manifest
            && *last_revision == revision(&*live)
        {
            return Ok(());
        }

        let applied = self.ctx.api.apply(object).await?;
        self.memory
            .applied
            .insert(key, (manifest, revision(&applied)));
        cache.put(applied);
        step("object-applied");
        Ok(())
    }

    /// `condition` shows a refusal of the API server.
    async fn apply_daemon_set(&mut self, condition: &'static str, set: DaemonSet) -> Result<()> {
        let key @ ObjectKey { namespace, name } = &ObjectKey::of(&set);
        let live = self.ctx.daemon_sets.get(key);
        let fault = match self.apply(&self.ctx.daemon_sets, &set).await {
            // The cache holds only our DaemonSets. Another operator's refuses our selector.
            Err(error @ ClusterError::Invalid { .. }) if live.is_none() => format!(
                "{error}. If it is another operator's, it is left alone: stop that operator, delete the DaemonSet without its pods (kubectl -n \
                 {namespace} delete daemonset {name} --cascade=orphan), then delete the pods node by node: ours start where they have ended"
            ),
            Err(error) if error.is_refusal() => error.to_string(),
            applied => {
                applied?;
                self.memory.faults.daemon_sets.remove(condition);
                return Ok(());
            }
        };
        // The text of a refusal may differ each time. The first one stays.
        self.memory
            .faults
            .daemon_sets
            .entry(condition)
            .or_insert(fault);
        Ok(())
    }

    /// Reads why Kubernetes creates no pods (a quota, a webhook). Only the DaemonSet's events say it. Returns whether pods are missing.
    async fn read_refused_pods(&mut self) -> bool {
        let lacking = [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER].map(|component| {
            let set = self.ctx.daemon_sets.get(&ObjectKey::new(
                &self.key.namespace,
                self.key.named(component),
            ))?;
            let status = set.status.as_ref()?;
            (status.updated_number_scheduled.unwrap_or(0) < status.desired_number_scheduled)
                .then_some(set)
        });
        let lacks_pods = lacking.iter().any(Option::is_some);
        if lacks_pods
            && self
                .memory
                .events_read_at
                .is_some_and(|at| at.elapsed() < WHILE_REFUSED)
        {
            return true;
        }
        let mut refused = Vec::new();
        for set in lacking.iter().flatten() {
            self.memory.events_read_at = Some(Instant::now());
            let (key, uid) = (ObjectKey::of(&**set), set.uid().unwrap_or_default());
            let events = self
                .ctx
                .api
                .list(
                    &key,
                    &format!("involvedObject.uid={uid},reason=FailedCreate"),
                )
                .await;
            let events = events
                .inspect_err(|error| tracing::warn!(%error, "cannot tell why pods are missing"));
            let Ok(events) = events else { return true };
            let last = events
                .into_iter()
                .max_by_key(|event: &Event| event.last_timestamp.clone());
            // A newer pod shows that the cause is gone.
            let pods = self
                .facts
                .pods
                .iter()
                .filter(|pod| pod.owner_references().iter().any(|owner| owner.uid == uid));
            let last = last.filter(|last| {
                last.last_timestamp >= pods.filter_map(|pod| pod.creation_timestamp()).max()
            });
            refused.extend(
                last.and_then(|event| event.message)
                    .map(|why| format!("DaemonSet {}: {why}", key.name)),
            );
        }
        self.memory.faults.pods = refused;
        lacks_pods
    }
}

/// A value that changes when an object is edited or recreated, but not when only its status does.
fn revision<K: Namespaced>(object: &K) -> Value {
    let meta = object.meta();
    match meta.generation {
        Some(generation) => json!([meta.uid, generation, meta.labels, meta.owner_references]),
        None => json!(meta.resource_version),
    }
}

/// The API server leaves out empty data.
fn has_same_data(one: &ConfigMap, other: &ConfigMap) -> bool {
    one.data.iter().flatten().eq(other.data.iter().flatten())
}
