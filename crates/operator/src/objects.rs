//! Applies the DaemonSets and the agents' ServiceAccount of an OVNChassis.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::ResourceExt;
use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::conditions::chassis::{CONTROLLER_READY, OVS_READY};
use ovn_chassis_controller::context::Context;
use ovn_chassis_controller::status::DaemonErrors;
use ovn_chassis_controller::status::output::{
    MIN_STATUS_INTERVAL, RETRY_INTERVAL, rejection_message,
};
use ovn_chassis_runtime::k8s::{Cache, KubeError, Namespaced, ObjectKey, Result};
use ovn_chassis_runtime::ops::fail_point;
use serde_json::{Value, json};

use crate::resources::rbac;
use crate::rollout::templates::COMPONENTS;

/// The objects that [`apply`] has created.
pub struct Caches {
    pub daemon_sets: Cache<DaemonSet>,
    pub service_accounts: Cache<ServiceAccount>,
    pub role_bindings: Cache<RoleBinding>,
}

impl Caches {
    /// Returns those of the two DaemonSets that exist.
    pub fn daemon_sets_of(&self, chassis: &OVNChassis) -> impl Iterator<Item = Arc<DaemonSet>> {
        let key = ObjectKey::from_object(chassis);
        COMPONENTS.into_iter().filter_map(move |component| {
            let name = key.resource_name(component);
            self.daemon_sets.get(&ObjectKey::new(&key.namespace, name))
        })
    }
}

/// What [`apply`] keeps between reconciles.
#[derive(Default)]
pub struct State {
    /// Reported by the next status.
    pub errors: DaemonErrors,
    /// By kind and name.
    applied: BTreeMap<String, AppliedObject>,
    events_read_at: Option<Instant>,
}

struct AppliedObject {
    manifest: String,
    /// The [`revision`] that applying the manifest produced.
    revision: Value,
}

/// Applies whatever has changed, and returns when to requeue the OVNChassis, if at all.
///
/// `daemon_sets` holds those of `ovs` and `ovn-controller`, if they are to be applied.
pub async fn apply(
    ctx: &Context,
    caches: &Caches,
    chassis: &OVNChassis,
    pods: &[Arc<Pod>],
    daemon_sets: Option<[DaemonSet; 2]>,
    state: &mut State,
) -> Result<Option<Duration>> {
    if chassis.orphans_nodes() {
        // Do not restore what the garbage collector deletes or orphans.
        return Ok(None);
    }

    let previous_errors = state.errors.clone();
    let mut writer = Writer {
        ctx,
        caches,
        chassis,
        pods,
        state,
    };
    writer.apply_rbac().await?;
    if let Some([ovs, controller]) = daemon_sets {
        writer.apply_daemon_set(OVS_READY, ovs).await?;
        writer
            .apply_daemon_set(CONTROLLER_READY, controller)
            .await?;
    }
    let pods_are_missing = writer.check_missing_pods().await;

    if state.errors != previous_errors {
        return Ok(Some(MIN_STATUS_INTERVAL));
    }
    let must_retry = state.errors != DaemonErrors::default() || pods_are_missing;
    Ok(must_retry.then_some(RETRY_INTERVAL))
}

struct Writer<'a> {
    ctx: &'a Context,
    caches: &'a Caches,
    chassis: &'a OVNChassis,
    pods: &'a [Arc<Pod>],
    state: &'a mut State,
}

impl Writer<'_> {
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
        let caches = self.caches;
        let account = rbac::agent_service_account(self.chassis);
        let account_error =
            rejection_message(self.apply(&caches.service_accounts, &account).await)?;
        let binding = rbac::agent_role_binding(self.chassis);
        let binding_error = rejection_message(self.apply(&caches.role_bindings, &binding).await)?;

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
        let is_ours = self.caches.daemon_sets.get(&key).is_some();

        let message = match self.apply(&self.caches.daemon_sets, &set).await {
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
        let incomplete: Vec<Arc<DaemonSet>> = self
            .caches
            .daemon_sets_of(self.chassis)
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

        let pods = self.pods.iter();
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
    set.status
        .as_ref()
        .is_some_and(|status| status.current_number_scheduled < status.desired_number_scheduled)
}

/// A value that changes when an object is edited or recreated, but not when only its status does.
fn revision<K: Namespaced>(object: &K) -> Value {
    let meta = object.meta();
    match meta.generation {
        Some(generation) => json!([meta.uid, generation, meta.labels, meta.owner_references]),
        None => json!(meta.resource_version),
    }
}
