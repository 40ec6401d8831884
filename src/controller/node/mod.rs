//! Reconciles one node: read the facts, write the settings of its phase, ask [`phase::next`], do the work, store the phase.
//!
//! A pass ends after the first step that writes, and the next pass reads the facts again. Every piece of work may be done
//! twice, so a new leader reads the phase and goes on.

pub mod certificates;
pub mod facts;
pub mod gateway_ports;
pub mod hostname;
pub mod identity;
pub mod jobs;
pub mod phase;
pub mod report;

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::{batch::v1::Job, core::v1::Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::runtime::events::Event;
use serde_json::json;

use self::facts::{Memory, Observation};
use self::jobs::Step;
use self::phase::{Next, Work};
use crate::api::{DrainFailure, DrainReport, LastGateway, NodePhase, OVNChassisNode};
use crate::controller::context::Context;
use crate::controller::resources::{jobs::cause_pod, jobs::job, node::with_settings};
use crate::k8s::events::{normal, reference, warning};
use crate::k8s::jobs::{completed, failed, started};
use crate::k8s::nodes::{internal_ip, is_annotated};
use crate::k8s::{ClusterError, NEVER, NOW, ObjectKey, Result, call, difference};
use crate::model::names::{
    self, FORCE_DRAIN_ANNOTATION, JobKind, OWNER_ANNOTATION, OWNER_LABEL, SYSTEM_ID_ANNOTATION,
};
use crate::ops::{chain, step};
use crate::ovn::OvnError;
use crate::ovn::southbound::commit_hostname;

/// Most passes without a pause. A node that never settles must not keep the processor busy.
const MOST_PASSES: u32 = 50;
/// How long one transaction may take, and how soon a failed one is repeated.
const TRANSACTION: Duration = Duration::from_secs(10);
const TRY_AGAIN: Duration = Duration::from_millis(500);
/// Minimum interval between two updates of one chassis' hostname in the Southbound database.
const HOSTNAME_UPDATE_INTERVAL: Duration = Duration::from_secs(5);
/// Time that a new leader has for a drain whose deadline passed while nobody led.
const NEW_LEADER: Duration = Duration::from_secs(5);
/// How long a passing phase lasts before its message is written. Most end sooner, which saves the write.
const BRIEF: Duration = Duration::from_secs(1);
/// How often `status.drain.gatewayPorts` is computed, and how soon again while the databases cannot tell.
const PORTS_PERIOD: Duration = Duration::from_secs(30);
const PORTS_UNKNOWN: Duration = Duration::from_secs(2);

/// Repeats passes until there is nothing to do. Returns the time until the next one.
pub async fn reconcile(
    ctx: &Context,
    object: Arc<OVNChassisNode>,
    memory: &mut Memory,
) -> Result<Duration> {
    let key = ObjectKey::of(&*object);
    for _ in 0..MOST_PASSES {
        let Some(object) = ctx.objects.get(&key) else {
            return Ok(NEVER);
        };
        match pass(ctx, object, memory).await {
            Ok(NOW) | Err(ClusterError::Conflict { .. }) => {}
            result => return result,
        }
    }
    tracing::warn!(node = %key, "does not settle");
    Ok(call::LONGEST_PAUSE)
}

async fn pass(ctx: &Context, object: Arc<OVNChassisNode>, memory: &mut Memory) -> Result<Duration> {
    let chassis = ctx.chassis.get(&object.owner()).filter(|chassis| {
        let owner = object.owner_references().first();
        owner.is_none_or(|owner| chassis.metadata.uid.as_ref() == Some(&owner.uid))
    });
    // This also delays a deletion, because `deletionPolicy: Drain` may have been pruned.
    if let Some(chassis) = &chassis
        && ctx.suspension(chassis).is_some()
    {
        return Ok(NEVER);
    }
    let Some(chassis) = chassis.filter(|chassis| !chassis.orphans_nodes()) else {
        return orphan(ctx, &object, memory).await;
    };
    let is_deleted_by_hand = object.metadata.deletion_timestamp.is_some() && !chassis.is_deleted();
    if is_deleted_by_hand && object.phase().is_steady() && ctx.node_of(&object).is_some() {
        // The chassis reconciler creates a new one.
        return delete_object(ctx, &object).await;
    }
    let id_lock = if object.spec.system_id.is_none() {
        Some(ctx.id_lock.lock().await)
    } else {
        None
    };
    let mut pass = Pass {
        ctx,
        seen: facts::observe(ctx, chassis, object, memory),
        memory,
    };
    let result = pass.advance(id_lock).await;
    if let Some(refusal) = result
        .as_ref()
        .err()
        .filter(|error| error.needs_administrator())
    {
        // A namespace that is being deleted takes no Jobs, so no drain can run in it.
        if pass.seen.chassis.is_deleted()
            && refusal
                .to_string()
                .contains("because it is being terminated")
        {
            return orphan(ctx, &pass.seen.object, pass.memory).await;
        }
        pass.report(Some(refusal)).await?;
    }
    result
}

/// Removes what is ours after the OVNChassis was deleted with `Orphan`, or vanished. The database rows stay.
async fn orphan(ctx: &Context, object: &OVNChassisNode, memory: &mut Memory) -> Result<Duration> {
    let since = *memory.orphaned_at.get_or_insert_with(Instant::now);
    ctx.api.claim.check("restore a gateway priority")?;
    if let Err(error) = restore_orphan(ctx, object).await {
        let may_connect =
            ctx.link(&object.owner()).is_some() || ctx.chassis.get(&object.owner()).is_some();
        if may_connect && since.elapsed() < ctx.settings.job_deadline() {
            return store(ctx, object, report::restoring(object))
                .await
                .map(|()| TRY_AGAIN);
        }
        let note = report::not_restored(object, &chain(&error));
        tracing::warn!("{note}");
        ctx.events
            .publish(
                &reference(object),
                &warning("GatewayPriorityNotRestored", &note),
            )
            .await;
    }
    unmark_node(ctx, object).await?;
    for job in facts::jobs_of(ctx, object)
        .values()
        .filter(|job| jobs::is_for(job, object))
    {
        ctx.api.delete(&ctx.jobs, job).await?;
    }
    delete_object(ctx, object).await
}

/// Gives a gateway its priority back. Nobody else would, so this fails while the Northbound cannot be read.
async fn restore_orphan(ctx: &Context, object: &OVNChassisNode) -> Result<(), OvnError> {
    let (Some(id), link) = (facts::own_id(ctx, object), ctx.link(&object.owner())) else {
        return Ok(());
    };
    let may_be_lowered = object.phase().is_evacuating() || object.phase() == NodePhase::Parked;
    match link {
        Some(link)
            if link
                .northbound
                .read(|index| index.is_lowered(&id))
                .unwrap_or(may_be_lowered) =>
        {
            link.restore_priority(&id, TRANSACTION).await
        }
        None if may_be_lowered => Err(OvnError::Unread(facts::NO_ADDRESSES.into())),
        _ => Ok(()),
    }
}

/// Removes the owner label from the Node, which ends its pods. The system-id stays for its return. Returns whether it wrote.
async fn unmark_node(ctx: &Context, object: &OVNChassisNode) -> Result<bool> {
    let is_marked = |node: &Arc<Node>| {
        node.labels().get(OWNER_LABEL) == Some(&object.owner().owner_label_value())
    };
    let Some(node) = ctx.node_of(object).filter(is_marked) else {
        return Ok(false);
    };
    let annotations = json!({ OWNER_ANNOTATION: null, FORCE_DRAIN_ANNOTATION: null });
    let metadata = json!({ "labels": { OWNER_LABEL: null }, "annotations": annotations });
    ctx.api
        .patch_node(&ctx.nodes, &node, metadata)
        .await
        .map(|()| true)
}

/// Writes `status.drain`, on condition that the object is still the one that the pass has read.
async fn store(ctx: &Context, object: &OVNChassisNode, drain: DrainReport) -> Result<()> {
    let Some(patch) = difference(object.drain(), &report::bounded(drain)) else {
        return Ok(());
    };
    ctx.api
        .patch(
            &ctx.objects,
            object,
            json!({ "status": { "drain": patch } }),
        )
        .await
}

async fn delete_object(ctx: &Context, object: &OVNChassisNode) -> Result<Duration> {
    ctx.api
        .patch(
            &ctx.objects,
            object,
            json!({ "metadata": { "finalizers": null } }),
        )
        .await?;
    ctx.api.delete(&ctx.objects, object).await.map(|()| NEVER)
}

/// One pass over a node. The functions that return a `bool` say whether they wrote something.
struct Pass<'a> {
    ctx: &'a Context,
    seen: Observation,
    memory: &'a mut Memory,
}

impl Pass<'_> {
    /// Writes the settings that belong to the phase.
    async fn write_settings(&self) -> Result<bool> {
        let Observation {
            object,
            chassis,
            node,
            phase,
            facts,
            identity,
            ..
        } = &self.seen;
        if *phase >= NodePhase::Stopping {
            return Ok(false);
        }
        let mut spec = object.spec.clone();
        let central = self.ctx.shared(&object.owner()).central.clone();
        spec.northd_version = central.northd_version.or(spec.northd_version);
        // The agent applies nothing without an id, so these fields wait for it.
        if let Ok(id) = identity {
            spec.system_id = Some(id.to_string());
            spec.gateway = phase::announces_gateway(*phase, facts);
            // The nodes keep their `ovn-remote` until the controller has read the Southbound of the new central.
            let first_remote = central.ovn_remote.filter(|_| spec.ovn_remote.is_none());
            if let Some(remote) = central.proven_remote.or(first_remote) {
                spec.ovn_remote = Some(remote.resolved);
                spec.unresolved_remote = remote.unresolved;
            }
            if central.authority.is_some() {
                spec.certificate.get_or_insert_default().authority = central.authority;
            }
            if let Some(node) = node {
                spec.node_ip = internal_ip(node).or(spec.node_ip);
                spec.hostname = hostname::configured(chassis, node);
                spec.overwrite_settings = is_annotated(node, names::OVERWRITE_ANNOTATION);
            }
        }
        let Some(patch) = difference(&object.spec, &with_settings(chassis, spec)) else {
            return Ok(false);
        };
        self.ctx.patch_spec(object, patch).await?;
        step("settings-written");
        Ok(true)
    }

    /// Brings the settings and the other objects in line with the phase, then takes the step that [`phase::next`] chooses.
    async fn advance(
        &mut self,
        id_lock: Option<tokio::sync::MutexGuard<'_, ()>>,
    ) -> Result<Duration> {
        if self.write_settings().await? {
            return Ok(NOW);
        }
        drop(id_lock);
        if self.mark_node().await?
            || self.clear_failure().await?
            || self.sync_certificate().await?
            || self.sync_jobs().await?
        {
            return Ok(NOW);
        }
        self.sync_hostname().await?;
        let (name, phase) = (self.seen.name.clone(), self.seen.phase);
        if phase == NodePhase::Gone && self.seen.facts.is_shown {
            return delete_object(self.ctx, &self.seen.object).await;
        }
        if self.seen.object.drain().failure.is_some() {
            return self.report(None).await.map(|()| NEVER);
        }
        match phase::next(phase, &self.seen.facts) {
            Next::Enter(next) => return self.enter(next).await.map(|()| NOW),
            Next::Do(work) => {
                self.ctx
                    .api
                    .claim
                    .check(&format!("{work:?} of node {name}"))?;
                self.memory.phase.last_error = self.work(work).await.err();
                let Some(error) = &self.memory.phase.last_error else {
                    return Ok(NOW);
                };
                tracing::warn!(node = %name, error = %chain(error), "trying again");
                self.seen.requeue(TRY_AGAIN);
            }
            Next::Wait(what) => tracing::debug!(node = %name, %phase, "waits for {what}"),
        }
        self.wait().await
    }

    /// Runs one transaction.
    async fn work(&mut self, work: Work) -> Result<(), OvnError> {
        // `phase::next` asks for work only after rows were read, so link and id are there.
        let Observation {
            link: Some(link),
            id: Some(id),
            name,
            ..
        } = &self.seen
        else {
            return Ok(());
        };
        let deadline = self.time_left().clamp(TRY_AGAIN, TRANSACTION);
        match work {
            Work::LowerPriority => {
                let Some(lowering) = self.seen.ports.as_ref().and_then(|p| p.lowering.as_ref())
                else {
                    return Ok(());
                };
                step("before-lowering");
                link.lower_priority(lowering, deadline).await?;
                step("priority-lowered");
                let note = format!(
                    "gateway ports of node {name} move: its priority goes below the other chassis'"
                );
                self.publish(normal("GatewayPriorityLowered", &note));
            }
            Work::RestorePriority => {
                link.restore_priority(id, deadline).await?;
                step("priority-restored");
                self.publish(normal(
                    "GatewayPriorityRestored",
                    &format!("node {name} has its priority back"),
                ));
            }
            Work::RemoveGatewayRows => {
                let is_evacuation = self.seen.phase == NodePhase::RemovingRows;
                let hold =
                    is_evacuation && self.seen.chassis.last_gateway() == Some(LastGateway::Hold);
                step("before-evacuation");
                let rows = link.remove_gateway_rows(id, hold, deadline).await?;
                step("evacuated");
                // `Deregistering` needs the confirmation of the Southbound instead.
                self.memory.phase.is_confirmed = is_evacuation;
                if rows > 0 {
                    tracing::info!(node = %name, %id, rows, "gateway rows removed");
                    self.memory.phase.rows += rows;
                    self.memory.removals.push(Instant::now());
                }
            }
            Work::DeleteRegistration => {
                let rows = link.delete_registration(id, deadline).await?;
                step("deregistered");
                self.memory.phase.is_confirmed = true;
                self.memory.phase.rows += rows;
                let note = format!("{rows} Southbound rows of node {name} ({id}) deleted");
                self.publish(normal("ChassisDeregistered", &note));
            }
        }
        Ok(())
    }

    /// Publishes the events of a new phase, then stores it.
    async fn enter(&mut self, next: NodePhase) -> Result<()> {
        let Observation {
            name,
            phase,
            object,
            chassis,
            age,
            ..
        } = &self.seen;
        tracing::info!(node = %name, from = %phase, to = %next, "enters a phase");
        let mut pins = Vec::new();
        if let (NodePhase::Evacuated, Some(link), Some(id)) = (next, &self.seen.link, &self.seen.id)
        {
            match link
                .fetch_pins(
                    id,
                    object
                        .observed()
                        .and_then(|observed| observed.hostname.as_deref()),
                )
                .await
            {
                Ok(found) => pins = found,
                Err(error) => {
                    tracing::warn!(node = %name, error = %chain(&error), "pins cannot be read")
                }
            }
        }
        let (drain, events) = report::entering(&self.seen, self.memory, next, &pins);
        for event in events {
            match event.reason.as_str() {
                // This one must survive a crash. Once the rows are gone, nobody can name the ports.
                report::PORTS_WITHOUT_GATEWAY => {
                    self.ctx
                        .events
                        .publish(&reference(&**chassis), &event)
                        .await
                }
                _ => self.publish(event),
            }
        }
        store(self.ctx, &self.seen.object, drain).await?;
        step("phase-stored");
        self.ctx
            .counters
            .phases
            .get_or_create(&[("phase", phase.to_string())])
            .observe(age.as_secs_f64());
        if !phase.is_evacuating() {
            self.memory.drain_began = Some(Instant::now());
        } else if next == NodePhase::Evacuated {
            self.memory.drain_began.inspect(|began| {
                self.ctx
                    .counters
                    .drains
                    .observe(began.elapsed().as_secs_f64())
            });
            self.memory.removals.clear();
        }
        Ok(())
    }

    /// Reports what the node waits for, or marks the drain as failed if the phase has passed its deadline.
    async fn wait(&mut self) -> Result<Duration> {
        if let Some(job) = jobs::running(&self.seen.object, &self.seen.jobs) {
            let led = self
                .ctx
                .leads_since
                .get()
                .map(Instant::elapsed)
                .unwrap_or_default();
            let left = self.time_left().max(NEW_LEADER.saturating_sub(led));
            // No later attempt can understand an unknown schema.
            let is_final = matches!(self.memory.phase.last_error, Some(OvnError::Row(_)));
            if is_final || left.is_zero() {
                let reason = if is_final {
                    "WorkRefused"
                } else {
                    "DeadlineExceeded"
                };
                // The next pass makes the Job fail.
                let drain = report::failing(&self.seen, self.memory, job, reason);
                return store(self.ctx, &self.seen.object, drain)
                    .await
                    .map(|()| NOW);
            }
            self.seen.requeue(left);
        }
        let may_last = matches!(
            self.seen.phase,
            NodePhase::Active | NodePhase::Parked | NodePhase::Evacuated
        );
        if may_last || self.seen.due_or_requeue(self.seen.age, BRIEF) {
            self.report(None).await?;
        }
        Ok(self.seen.again)
    }

    fn time_left(&self) -> Duration {
        let used = self
            .memory
            .phase
            .deadline_from
            .map_or(self.seen.age, |from| from.elapsed());
        self.ctx.settings.job_deadline().saturating_sub(used)
    }

    /// Ends a failure once its Job is deleted or the role has changed.
    async fn clear_failure(&mut self) -> Result<bool> {
        let Observation {
            object, jobs, now, ..
        } = &self.seen;
        let stands = |failure: &DrainFailure| {
            failure.role == object.spec.role
                && jobs
                    .values()
                    .any(|job| job.metadata.uid.as_ref() == Some(&failure.uid))
        };
        if object.drain().failure.as_ref().is_none_or(stands) {
            return Ok(false);
        }
        let last_transition_time = Some(Time(*now));
        store(
            self.ctx,
            object,
            DrainReport {
                failure: None,
                last_transition_time,
                ..object.drain().clone()
            },
        )
        .await?;
        (
            self.memory.phase.deadline_from,
            self.memory.phase.last_error,
        ) = (Some(Instant::now()), None);
        Ok(true)
    }

    /// Writes into `status.drain` what the node waits for. `refusal` is a request that the API server refused.
    async fn report(&mut self, refusal: Option<&ClusterError>) -> Result<()> {
        let Some(mut drain) = report::waiting(&self.seen, self.memory, refusal) else {
            return Ok(());
        };
        if !self.seen.object.spec.gateway && !self.seen.object.has_gateway_flag() {
            drain.gateway_ports.clear();
        } else if self
            .memory
            .ports_at
            .is_none_or(|at| self.seen.due_or_requeue(at.elapsed(), PORTS_PERIOD))
        {
            // The successors change with the health of other nodes, and that does not wake this node.
            let ports = facts::gateway_ports(self.ctx, &self.seen);
            self.seen.requeue(if ports.is_some() {
                PORTS_PERIOD
            } else {
                PORTS_UNKNOWN
            });
            if let Some(ports) = ports {
                (drain.gateway_ports, self.memory.ports_at) = (ports, Some(Instant::now()));
            }
        }
        store(self.ctx, &self.seen.object, drain).await
    }

    fn publish(&self, event: Event) {
        self.ctx
            .events
            .publish_later(reference(&*self.seen.chassis), event);
    }

    /// Keeps the owner label and the system-id on the Node for as long as its pods are needed.
    async fn mark_node(&self) -> Result<bool> {
        let Observation {
            object,
            chassis,
            phase,
            node: Some(node),
            ..
        } = &self.seen
        else {
            return Ok(false);
        };
        if *phase >= NodePhase::Stopping {
            return unmark_node(self.ctx, object).await;
        }
        let (label, noted) = (
            object.owner().owner_label_value(),
            node.annotations().get(SYSTEM_ID_ANNOTATION),
        );
        let id = object.spec.system_id.as_ref().or(noted);
        // `force-drain` counts for one drain. It stays if the labels already ask for the next step.
        let is_drained =
            *phase == NodePhase::Evacuated && chassis.role_of(node) == object.spec.role;
        let metadata = if is_drained && node.annotations().contains_key(FORCE_DRAIN_ANNOTATION) {
            json!({ "annotations": { FORCE_DRAIN_ANNOTATION: null } })
        } else if node.labels().get(OWNER_LABEL) != Some(&label) || noted != id {
            let annotations =
                json!({ OWNER_ANNOTATION: object.owner().to_string(), SYSTEM_ID_ANNOTATION: id });
            json!({ "labels": { OWNER_LABEL: label }, "annotations": annotations })
        } else {
            return Ok(false);
        };
        self.ctx
            .api
            .patch_node(&self.ctx.nodes, node, metadata)
            .await
            .map(|()| true)
    }

    /// Updates the hostname in the Southbound database: see [`hostname::to_register`].
    async fn sync_hostname(&mut self) -> Result<()> {
        let seen = &self.seen;
        let wanted = hostname::to_register(&seen.object);
        let (Some(link), Some(id), Some(wanted)) = (&seen.link, &seen.id, wanted) else {
            return Ok(());
        };
        let row = link.southbound.read(|index| index.registered(id).cloned());
        let Some(row) = row.flatten().filter(|row| row.hostname != wanted) else {
            return Ok(());
        };

        let last_update = self.memory.hostname_updated_at;
        if last_update.is_none_or(|at| at.elapsed() >= HOSTNAME_UPDATE_INTERVAL) {
            self.ctx
                .api
                .claim
                .check("update the hostname of a chassis")?;
            self.memory.hostname_updated_at = Some(Instant::now());
            let client = &link.southbound.client;
            if let Err(error) = commit_hostname(client, &row, wanted, TRANSACTION).await {
                tracing::warn!(node = %seen.name, error = %chain(&error), "cannot update hostname");
            }
        }
        self.seen.requeue(HOSTNAME_UPDATE_INTERVAL);
        Ok(())
    }

    async fn sync_certificate(&mut self) -> Result<bool> {
        let seen = &mut self.seen;
        let Some(wait) = certificates::sync(self.ctx, &seen.chassis, &seen.object).await? else {
            return Ok(true);
        };
        seen.requeue(
            wait.until
                .map_or(NEVER, |until| until.duration_since(seen.now).unsigned_abs()),
        );
        seen.lacks_certificate = wait.why;
        Ok(false)
    }

    async fn sync_jobs(&self) -> Result<bool> {
        let Observation {
            object,
            chassis,
            name,
            jobs,
            ..
        } = &self.seen;
        let steps = jobs::plan(object, chassis.entry(name.as_str()), jobs);
        let results =
            futures::future::join_all(steps.iter().map(|(kind, step)| self.sync_job(*kind, step)))
                .await;
        // The first error counts, so each pass reports the same one.
        results.into_iter().collect::<Result<()>>()?;
        if steps
            .iter()
            .any(|(_, step)| matches!(step, Step::Complete(_)))
        {
            step("job-complete");
        }
        Ok(!steps.is_empty())
    }

    async fn sync_job(&self, kind: JobKind, step: &Step) -> Result<()> {
        let Some(job) = self.seen.jobs.get(&kind) else {
            return self.create_job(kind).await;
        };
        let patch = match step {
            Step::Create => return Ok(()),
            Step::Delete => return self.ctx.api.delete(&self.ctx.jobs, job).await,
            Step::Start => started(self.seen.now),
            Step::Complete(message) => completed(job, self.seen.now, message),
            Step::Fail(failure) => return self.fail_job(job, failure).await,
        };
        self.ctx.api.patch(&self.ctx.jobs, job, patch).await
    }

    async fn create_job(&self, kind: JobKind) -> Result<()> {
        let Context {
            api,
            image,
            settings,
            ..
        } = self.ctx;
        let job = job(
            &self.seen.chassis,
            image,
            settings.job_deadline_seconds,
            kind,
            &self.seen.name,
        );
        self.ctx.jobs.put(match api.create(&job).await {
            Err(error @ ClusterError::AlreadyExists { .. }) => {
                match api.get::<Job>(&ObjectKey::of(&job)).await? {
                    // It is ours, and not in the cache yet.
                    Some(found) if jobs::node_of(&found).is_some() => found,
                    Some(found) if jobs::is_leftover(&found, &self.seen.chassis) => {
                        return api.delete(&self.ctx.jobs, &found).await;
                    }
                    _ => return Err(error),
                }
            }
            created => created?,
        });
        step("job-created");
        Ok(())
    }

    /// The condition `Failed` comes last, because whoever sees it looks for the cause next.
    async fn fail_job(&self, job: &Job, failure: &DrainFailure) -> Result<()> {
        let Context {
            api, jobs, image, ..
        } = self.ctx;
        let ports =
            Some(self.seen.object.drain().ports.join("\n")).filter(|ports| !ports.is_empty());
        let metadata = json!({ "annotations": { names::PORTS_ANNOTATION: ports } });
        // A failed Job must not expire, because its deletion means "try again".
        api.patch(
            jobs,
            job,
            json!({ "metadata": metadata, "spec": { "ttlSecondsAfterFinished": null } }),
        )
        .await?;
        let Some(job) = &jobs.get(&ObjectKey::of(job)) else {
            return Ok(());
        };
        match api.create(&cause_pod(job, image, &failure.message)).await {
            Ok(_) | Err(ClusterError::AlreadyExists { .. }) => {}
            // The Job, the status and the event still name the cause.
            Err(error) if error.is_refusal() => tracing::warn!(%error, "no pod prints the cause"),
            Err(error) => return Err(error),
        }
        let note = report::job_failed(failure, &self.seen.name);
        tracing::warn!("{note}");
        self.ctx
            .events
            .publish(
                &reference(&*self.seen.chassis),
                &warning("ChassisMaintenanceJobFailed", &note),
            )
            .await;
        api.patch(
            jobs,
            job,
            failed(job, self.seen.now, &failure.reason, &failure.message),
        )
        .await
    }
}
