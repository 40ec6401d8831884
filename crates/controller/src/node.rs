//! Reconciles one OVNChassisNode.
//!
//! Each iteration observes the node, writes the settings of its phase, and takes the step that
//! [`phase::next`] chooses. It ends after the first write, and the next iteration observes the node
//! again. Every step is idempotent, so a new leader can resume from `status.lifecycle`, the
//! priorities in the Northbound database and the Jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use ovn_chassis_api::names::{OVERWRITE_ANNOTATION, UPLINKS_ANNOTATION};
use ovn_chassis_api::{Lifecycle, NodePhase, OVNChassisNode};
use ovn_chassis_ovn::OvnError;
use ovn_chassis_runtime::k8s::events::reference;
use ovn_chassis_runtime::k8s::nodes::{internal_ip, is_annotated};
use ovn_chassis_runtime::k8s::{KubeError, ObjectKey, Result, call, merge_patch};
use ovn_chassis_runtime::ops::{PolicyTimer, fail_point, format_error_chain};
use tokio::sync::MutexGuard;

use crate::context::Context;
use crate::gateway::cached_cloud::CachedCloud;
use crate::gateway::cloud::Cloud;
use crate::gateway::plan::Source;
use crate::health;
use crate::identity::hostname;
use crate::lifecycle::objects::{delete_chassis_node, patch_lifecycle};
use crate::lifecycle::observation::ObservedNode;
use crate::lifecycle::phase::Next;
use crate::lifecycle::state::NodeState;
use crate::lifecycle::transactions::TRANSACTION_RETRY_DELAY;
use crate::lifecycle::{jobs, messages, objects, orphan, phase, report, transactions};
use crate::provisioner::Provisioner;
use crate::provisioners::Provisioners;
use crate::resources::node::with_settings;

/// The maximum number of iterations per reconcile, so that a node that never converges does not
/// cause a busy loop.
const MAX_ITERATIONS: u32 = 50;
/// The time that a new leader gets to finish a phase that timed out while there was no leader.
const NEW_LEADER_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long a transient phase must last before its message is written. Most end sooner, which saves
/// the write.
const STATUS_MESSAGE_DELAY: Duration = Duration::from_secs(1);
/// How often `status.lifecycle.gatewayPorts` is recomputed if nothing triggers a reconcile.
const PORTS_REFRESH_INTERVAL: PolicyTimer =
    PolicyTimer::new("PORTS_REFRESH_INTERVAL", Duration::from_secs(30));
/// How often it is recomputed at most.
const MIN_PORTS_INTERVAL: Duration = Duration::from_secs(2);

/// How an iteration of [`reconcile`] ended.
enum Outcome {
    /// It wrote something, so the node has to be observed again.
    Changed,
    /// Nothing is left to do for now.
    Done(Action),
}

/// Reconciles a node until nothing is left to do.
///
/// # Errors
///
/// Returns the first API error other than a conflict. Failed OVSDB transactions are reported in the
/// status and retried instead.
pub async fn reconcile(
    ctx: &Context,
    provisioners: &Provisioners,
    chassis_node: Arc<OVNChassisNode>,
    state: &mut NodeState,
) -> Result<Action> {
    let key = ObjectKey::from_object(&*chassis_node);
    if !ctx.is_synced(&chassis_node.owner()) {
        return Ok(Action::await_change());
    }

    for _ in 0..MAX_ITERATIONS {
        let Some(chassis_node) = ctx.chassis_nodes.get(&key) else {
            return Ok(Action::await_change());
        };
        match reconcile_once(ctx, provisioners, chassis_node, state).await {
            Ok(Outcome::Changed) | Err(KubeError::Conflict { .. }) => {}
            Ok(Outcome::Done(action)) => return Ok(action),
            Err(error) => return Err(error),
        }
    }

    tracing::warn!(node = %key, "reconcile did not converge");
    Ok(Action::requeue(call::MAX_BACKOFF))
}

async fn reconcile_once(
    ctx: &Context,
    provisioners: &Provisioners,
    chassis_node: Arc<OVNChassisNode>,
    state: &mut NodeState,
) -> Result<Outcome> {
    let Some(chassis) = orphan::find_owner(ctx, &chassis_node) else {
        return orphan::clean_up(ctx, &chassis_node, state)
            .await
            .map(Outcome::Done);
    };
    // This also delays a deletion, because `deletionPolicy: Drain` may have been pruned.
    let Ok(provisioner) = provisioners.select(&chassis) else {
        return Ok(Outcome::Done(Action::await_change()));
    };
    if orphan::is_orphaned(ctx, &chassis, &chassis_node) {
        return orphan::clean_up(ctx, &chassis_node, state)
            .await
            .map(Outcome::Done);
    }
    state.orphaned_at = None;

    if objects::reset_unreadable_field(ctx, &chassis_node).await? {
        return Ok(Outcome::Changed);
    }

    let is_deleted_manually =
        chassis_node.metadata.deletion_timestamp.is_some() && !chassis.is_deleted();
    let is_steady = chassis_node.phase().is_steady();
    let may_release = is_steady && ctx.node_of(&chassis_node).is_some();
    if is_deleted_manually && may_release && chassis_node.has_finalizer() {
        // The chassis reconciler recreates it. While another finalizer delays the deletion, it
        // stays in use.
        delete_chassis_node(ctx, &chassis_node).await?;
        return Ok(Outcome::Changed);
    }

    let id_guard = match chassis_node.spec.system_id {
        None => Some(ctx.id_lock.lock().await),
        Some(_) => None,
    };
    let mut iteration = Iteration {
        ctx,
        provisioner,
        observed: ObservedNode::read(ctx, chassis, chassis_node, provisioner.missing_id(), state),
        state,
    };
    let result = iteration.run(id_guard).await;

    if let Err(error) = &result
        && error.needs_administrator()
    {
        iteration.observed.rejection = Some(messages::explain_rejection(error));
        iteration.update_status().await?;
    }
    result
}

/// One iteration of [`reconcile`]. Methods that return a `bool` report whether they wrote anything.
struct Iteration<'a> {
    ctx: &'a Context,
    provisioner: &'a dyn Provisioner,
    observed: ObservedNode,
    state: &'a mut NodeState,
}

impl Iteration<'_> {
    /// Brings the spec in line with the phase, then takes the step that
    /// [`phase::next`] chooses. `id_guard` is held until the system-id is written.
    async fn run(&mut self, id_guard: Option<MutexGuard<'_, ()>>) -> Result<Outcome> {
        let ctx = self.ctx;
        if self.sync_spec().await? {
            return Ok(Outcome::Changed);
        }
        drop(id_guard);

        if self.observed.needs_reporter {
            let key = ObjectKey::from_object(&*self.observed.chassis_node);
            ctx.reporter.enqueue([key]);
        }
        if self.clear_failure().await?
            || (!self.starts_failover() && self.sync_placement().await?)
            || self.sync_provisioner().await?
        {
            return Ok(Outcome::Changed);
        }
        transactions::sync_hostname(ctx, &mut self.observed, self.state).await?;

        let phase = self.observed.phase;
        let facts = &self.observed.facts;
        if phase == NodePhase::Gone && facts.is_status_current && !facts.awaits_reporter {
            delete_chassis_node(ctx, &self.observed.chassis_node).await?;
            return Ok(Outcome::Done(Action::await_change()));
        }
        // A drain stops once its Job has failed. A failover still proceeds, and so do the sync
        // requests that confirm a failed probe.
        let is_failing_over = phase == NodePhase::MovingTraffic
            && self.observed.placement.has_outage
            && self.observed.facts.has_priority_changes;
        let is_stopped =
            self.observed.chassis_node.lifecycle().failure.is_some() && !is_failing_over;
        let next = match is_stopped {
            true => Next::Wait("the failed Job to be deleted"),
            false => phase::next(phase, &self.observed.facts),
        };

        let name = &self.observed.name;
        match next {
            Next::Wait(_) if !self.observed.placement.assignments.is_empty() => {
                objects::assign_transfers(ctx, &self.observed.placement.assignments).await?;
                return Ok(Outcome::Changed);
            }
            Next::Wait(_) if !self.observed.placement.sync_requests.is_empty() => {
                self.request_sync().await?;
                return Ok(Outcome::Changed);
            }
            Next::Wait(_) if is_stopped => {
                self.update_status().await?;
                return Ok(Outcome::Done(self.observed.action()));
            }
            Next::Enter(next) => {
                self.enter(next).await?;
                return Ok(Outcome::Changed);
            }
            Next::Do(work) => {
                ctx.api
                    .leadership
                    .check(&format!("{work:?} of node {name}"))?;
                let time_left = self.time_left();
                let result = transactions::run(ctx, &self.observed, self.state, work, time_left);
                self.state.phase.last_error = result.await.err();

                let Some(error) = &self.state.phase.last_error else {
                    return Ok(Outcome::Changed);
                };
                let error = format_error_chain(error);
                tracing::warn!(node = %name, %error, "transaction failed, retrying");
                self.observed.requeue(TRANSACTION_RETRY_DELAY);
            }
            Next::Wait(what) => tracing::debug!(node = %name, %phase, "waiting for {what}"),
        }
        self.wait().await
    }

    /// Writes the settings of the current phase to the spec.
    async fn sync_spec(&self) -> Result<bool> {
        let observed = &self.observed;
        let chassis_node = &observed.chassis_node;
        if observed.phase.is_shutting_down() {
            return Ok(false);
        }

        let mut spec = chassis_node.spec.clone();
        let central = self.ctx.shared_state(&chassis_node.owner()).central.clone();
        let southbound = central.southbound;
        spec.northd_version = southbound.northd_version.or(spec.northd_version);
        spec.southbound_cluster_id = southbound.cluster_id.or(spec.southbound_cluster_id);

        // The agent may serve its health on this address.
        let node_ip = observed.node.as_deref().and_then(internal_ip);
        spec.node_ip = node_ip.or(spec.node_ip);

        // The agent applies nothing without a system-id, so these fields wait for one.
        if let Ok(id) = &observed.identity {
            spec.system_id = Some(id.to_string());
            spec.gateway_flag
                .set(phase::wants_gateway_flag(observed.phase, &observed.facts));

            if central.authority.is_some() {
                spec.certificate.get_or_insert_default().authority = central.authority;
            }
            if let Some(node) = &observed.node {
                spec.hostname_override = hostname::from_annotation(node);
                spec.uplink_overrides = node.annotations().get(UPLINKS_ANNOTATION).cloned();
                spec.overwrite_settings = is_annotated(node, OVERWRITE_ANNOTATION);
            }
        }

        let mut spec = with_settings(&observed.chassis, spec);
        let becomes_gateway = spec.gateway_flag.is_set() && !observed.facts.needs_evacuation;
        if becomes_gateway
            && health::awaited_uplinks(chassis_node, &spec, observed.facts.is_applied).is_some()
        {
            spec.gateway_flag.set(false);
            spec = with_settings(&observed.chassis, spec);
        }

        let Some(patch) = merge_patch(&chassis_node.spec, &spec) else {
            return Ok(false);
        };
        self.ctx.patch_spec(chassis_node, patch).await?;
        fail_point("settings-written");
        Ok(true)
    }

    /// Clears a drain failure once its Job is deleted or the role has changed.
    async fn clear_failure(&mut self) -> Result<bool> {
        let chassis_node = &self.observed.chassis_node;
        let Some(failure) = &chassis_node.lifecycle().failure else {
            return Ok(false);
        };
        let job_exists = self
            .observed
            .jobs
            .values()
            .any(|job| job.metadata.uid.as_ref() == Some(&failure.uid));
        if job_exists && failure.role == chassis_node.spec.role {
            return Ok(false);
        }

        let lifecycle = Lifecycle {
            failure: None,
            last_transition_time: Some(Time(self.observed.now)),
            ..chassis_node.lifecycle().clone()
        };
        patch_lifecycle(self.ctx, chassis_node, lifecycle).await?;

        self.state.phase.timeout_restarted_at = Some(Instant::now());
        self.state.phase.last_error = None;
        Ok(true)
    }

    /// Whether a failover is about to start. Traffic is down then, so the placement is stored
    /// together with the next phase, which saves one write.
    fn starts_failover(&self) -> bool {
        let observed = &self.observed;
        let next = phase::next(observed.phase, &observed.facts);
        observed.placement.has_outage
            && next == Next::Enter(NodePhase::MovingTraffic)
            && observed.chassis_node.lifecycle().failure.is_none()
    }

    /// Stores the placement, so that it survives this leader and the other nodes can see it.
    async fn sync_placement(&self) -> Result<bool> {
        let Self { ctx, observed, .. } = self;
        let stored = observed.chassis_node.lifecycle();
        if observed.placement.status == stored.placement {
            return Ok(false);
        }

        let lifecycle = Lifecycle {
            placement: observed.placement.status.clone(),
            ..stored.clone()
        };
        patch_lifecycle(ctx, &observed.chassis_node, lifecycle).await?;
        self.report_placement();
        Ok(true)
    }

    fn report_placement(&self) {
        if let Some(summary) = report::new_transfer_summary(&self.observed) {
            self.ctx.counters.count_transfer(summary);
        }
        for event in report::placement_events(&self.observed) {
            let chassis = reference(&*self.observed.chassis);
            self.ctx.events.publish_later(chassis, event);
        }
    }

    /// Sends a sync request to each agent that the placement waits for.
    async fn request_sync(&self) -> Result<()> {
        let cloud = CachedCloud::new(
            self.ctx,
            self.observed.chassis_node.owner(),
            self.observed.now,
        );
        for (id, must_recompute) in &self.observed.placement.sync_requests {
            let Some(node) = cloud.node(id).map(|node| node.chassis_node) else {
                continue;
            };
            let mut lifecycle = node.lifecycle().clone();
            lifecycle.request_sync(*must_recompute);
            patch_lifecycle(self.ctx, &node, lifecycle).await?;
        }
        Ok(())
    }

    async fn sync_provisioner(&mut self) -> Result<bool> {
        let observed = &mut self.observed;
        let sync = self
            .provisioner
            .sync_node(self.ctx, &observed.chassis, &observed.chassis_node);
        let Some(report) = sync.await? else {
            return Ok(true);
        };

        if let Some(time) = report.requeue_at {
            observed.requeue(time.duration_since(observed.now).unsigned_abs());
        }
        observed.provisioning_problem = report.problem;
        if report.may_have_unseen_pods {
            observed.facts.pods = None;
        }
        Ok(false)
    }

    /// Publishes the events of a new phase, then stores the phase.
    async fn enter(&mut self, next: NodePhase) -> Result<()> {
        let observed = &self.observed;
        tracing::info!(node = %observed.name, from = %observed.phase, to = %next, "entering phase");

        let pins = match next {
            NodePhase::Evacuated => self.fetch_pins().await,
            _ => Vec::new(),
        };
        let transition = report::entering(observed, next, &pins);

        for event in transition.events {
            let chassis = reference(&*observed.chassis);
            if event.reason == report::PORTS_WITHOUT_GATEWAY {
                // This event must survive a crash: once the rows are gone, the ports are unknown.
                self.ctx.events.publish(&chassis, &event).await;
            } else {
                self.ctx.events.publish_later(chassis, event);
            }
        }
        patch_lifecycle(self.ctx, &observed.chassis_node, transition.lifecycle).await?;
        self.report_placement();
        fail_point("phase-stored");

        self.record_transition(next);
        Ok(())
    }

    /// Fetches the objects that are pinned to the chassis. They are only reported, so an error does
    /// not stop the drain.
    async fn fetch_pins(&self) -> Vec<String> {
        let observed = &self.observed;
        let (Some(databases), Some(id)) = (&observed.databases, &observed.id) else {
            return Vec::new();
        };
        let settings = observed.chassis_node.observed();
        let hostname = settings.and_then(|settings| settings.hostname.as_deref());

        match databases.fetch_pins(id, hostname).await {
            Ok(pins) => pins,
            Err(error) => {
                let error = format_error_chain(&error);
                tracing::warn!(node = %observed.name, %error, "failed to read pinned objects");
                Vec::new()
            }
        }
    }

    /// Updates the metrics and the in-memory state after a transition to `next`.
    fn record_transition(&mut self, next: NodePhase) {
        let counters = &self.ctx.counters;
        let previous = self.observed.phase;
        counters
            .phases
            .get_or_create(&[("phase", previous.to_string())])
            .observe(self.observed.phase_age.as_secs_f64());

        if !previous.is_giving_up_ports() {
            self.state.drain_started_at = Some(Instant::now());
        } else if next == NodePhase::Evacuated {
            if let Some(started_at) = self.state.drain_started_at {
                counters.drains.observe(started_at.elapsed().as_secs_f64());
            }
            self.state.row_backoff.reset();
        }
    }

    /// Reports what the node is waiting for, or fails the drain if the phase has timed out.
    async fn wait(&mut self) -> Result<Outcome> {
        if let Some(job) = jobs::running(&self.observed.chassis_node, &self.observed.jobs) {
            let leader_age = self.ctx.leader_since.get().map(Instant::elapsed);
            let grace = NEW_LEADER_GRACE_PERIOD.saturating_sub(leader_age.unwrap_or_default());
            let time_left = self.time_left().max(grace);

            let failure_reason = match self.state.phase.last_error {
                // A retry cannot succeed against an unknown schema.
                Some(OvnError::Row(_)) => Some("TransactionRejected"),
                _ if time_left.is_zero() => Some("DeadlineExceeded"),
                _ => None,
            };
            if let Some(reason) = failure_reason {
                // The next iteration fails the Job.
                let lifecycle = report::failing(&self.observed, self.state, job, reason);
                patch_lifecycle(self.ctx, &self.observed.chassis_node, lifecycle).await?;
                return Ok(Outcome::Changed);
            }
            self.observed.requeue(time_left);
        }

        let phase_age = self.observed.phase_age;
        let is_long_lived = matches!(
            self.observed.phase,
            NodePhase::Active | NodePhase::Parked | NodePhase::Evacuated
        );
        if is_long_lived
            || self
                .observed
                .is_due_or_requeue(phase_age, STATUS_MESSAGE_DELAY)
        {
            self.update_status().await?;
        }
        Ok(Outcome::Done(self.observed.action()))
    }

    /// Returns the time until the current phase times out.
    fn time_left(&self) -> Duration {
        let elapsed = match self.state.phase.timeout_restarted_at {
            Some(restarted_at) => restarted_at.elapsed(),
            None => self.observed.phase_age,
        };
        self.ctx.settings.job_deadline().saturating_sub(elapsed)
    }

    /// Writes what the node is waiting for to `status.lifecycle`.
    async fn update_status(&mut self) -> Result<()> {
        let mut lifecycle = report::waiting(&self.observed, self.state);
        let chassis_node = &self.observed.chassis_node;
        if chassis_node.may_host_ports() || chassis_node.has_gateway_flag() {
            self.refresh_gateway_ports(&mut lifecycle);
        } else {
            lifecycle.gateway_ports.clear();
        }
        patch_lifecycle(self.ctx, &self.observed.chassis_node, lifecycle).await
    }

    /// Recomputes `gatewayPorts` at a limited rate. It is also recomputed periodically, because no
    /// event signals that the restart of a successor has taken too long.
    fn refresh_gateway_ports(&mut self, lifecycle: &mut Lifecycle) {
        let observed = &mut self.observed;
        if let Some(refreshed_at) = self.state.ports_refreshed_at
            && !observed.is_due_or_requeue(refreshed_at.elapsed(), MIN_PORTS_INTERVAL)
        {
            return;
        }

        let cloud = CachedCloud::new(self.ctx, observed.chassis_node.owner(), observed.now);
        let node = cloud.assess(observed.chassis.clone(), observed.chassis_node.clone());
        let ports = &mut self.state.hosted_ports;
        if let Some(id) = &observed.id
            && let Ok(_) = ports.update(&Source::new(&cloud, &node, id, observed.now))
        {
            if ports.is_provisional {
                observed.requeue(MIN_PORTS_INTERVAL);
            }
            lifecycle.gateway_ports = ports.by_successor(&cloud);
            self.state.ports_refreshed_at = Some(Instant::now());
            observed.requeue(PORTS_REFRESH_INTERVAL.get());
        } else {
            observed.requeue(MIN_PORTS_INTERVAL);
        }
    }
}
