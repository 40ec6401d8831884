//! Reconciles one OVNChassis: which nodes belong to it, which role each may have now, and whose
//! pods or settings are updated next.

mod membership;
mod ownership;
mod revisions;
mod specs;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::runtime::controller::Action;
use serde_json::json;

use self::membership::Membership;
use self::revisions::Revisions;
use crate::api::{NodePhase, OVNChassis};
use crate::controller::central::Connection;
use crate::controller::context::Context;
use crate::controller::gateway::unserved;
use crate::controller::status::ChassisFacts;
use crate::controller::status::{acceptance, output, suspension};
use crate::k8s::cache::ALL_NAMESPACES;
use crate::k8s::{ObjectKey, Result, earliest, finalizers_with};
use crate::model::reason::CentralReason;
use crate::ops::{PolicyTimer, fail_point};

/// The longest time between reconciles. No watch event signals that the API server has started or
/// stopped rejecting a request.
const RESYNC_INTERVAL: PolicyTimer = PolicyTimer::new("RESYNC_INTERVAL", Duration::from_secs(10));
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// What the reconciler keeps between runs. A new leader can start without it.
#[derive(Default)]
pub struct State {
    central: Connection,
    output: output::State,
    unserved_ports: unserved::Tracker,
}

/// Reconciles an OVNChassis.
///
/// A run that wrote no status then sleeps for as long as it took, so that a burst of changes is
/// handled by one further run.
pub async fn reconcile(
    ctx: &Context,
    chassis: Arc<OVNChassis>,
    state: &mut State,
) -> Result<Action> {
    if !ctx.is_synced(&ObjectKey::from_object(&*chassis).namespace) {
        return Ok(Action::await_change());
    }

    let started = Instant::now();
    let result = reconcile_lifecycle(ctx, &chassis, state).await;
    // The OVNChassis may have been deleted in the meantime.
    ctx.forget_deleted();

    if !state.output.has_written_since(started) {
        tokio::time::sleep(started.elapsed().min(MAX_DEBOUNCE_DELAY)).await;
    }
    result
}

/// Handles the finalizer and suspensions before the nodes.
async fn reconcile_lifecycle(
    ctx: &Context,
    shared: &Arc<OVNChassis>,
    state: &mut State,
) -> Result<Action> {
    let chassis = &**shared;
    if chassis.is_deleted()
        && ctx
            .chassis_nodes_of(&ObjectKey::from_object(chassis))
            .is_empty()
    {
        set_finalizer(ctx, chassis, false).await?;
        return Ok(Action::requeue(RESYNC_INTERVAL.get()));
    }

    if let Some(suspension) = acceptance::suspension(chassis) {
        suspension::report(ctx, chassis, &suspension).await?;
        return Ok(Action::requeue(RESYNC_INTERVAL.get()));
    }

    if !chassis.is_deleted() && !chassis.is_managed() {
        set_finalizer(ctx, chassis, true).await?;
        fail_point("finalizer-set");
        return Ok(Action::requeue(Duration::ZERO));
    }
    if ownership::is_orphaning(ctx, chassis) {
        return finish_orphaning(ctx, chassis, state).await;
    }
    ownership::adopt_nodes(ctx, chassis).await?;
    reconcile_nodes(ctx, shared, state).await
}

/// Handles `--cascade=orphan`, which overrides `spec.deletionPolicy`. No dependent is applied,
/// because that would restore its owner reference.
async fn finish_orphaning(
    ctx: &Context,
    chassis: &OVNChassis,
    state: &mut State,
) -> Result<Action> {
    // The node reconciler needs the databases to restore gateway priorities.
    state.central.connect(ctx, chassis).await;
    if ownership::orphan_nodes(ctx, chassis).await? {
        set_finalizer(ctx, chassis, false).await?;
    }
    Ok(Action::requeue(state.central.refresh(ctx, chassis).await))
}

async fn reconcile_nodes(
    ctx: &Context,
    chassis: &Arc<OVNChassis>,
    state: &mut State,
) -> Result<Action> {
    let key = ObjectKey::from_object(&**chassis);
    let (central, central_error) = state.central.connect(ctx, chassis).await;
    let pods = ctx.pods_of(&key);

    let mut membership = Membership::new(ctx, chassis, RESYNC_INTERVAL.get());
    membership.read_members(&pods);
    let owned_elsewhere = membership.find_new_nodes();
    let waiting_for_southbound = membership.probe_southbound();

    let known = membership.known_addresses();
    let address = central.as_ref().map(|central| {
        let ids = membership.running_ids();
        state
            .central
            .plan_address(ctx, chassis, central, &known, &ids)
    });
    let addresses = Vec::from_iter(address.into_iter().chain(known));

    let is_upgrading = matches!(central_error, Some((CentralReason::CentralUpgrading, _)));
    let mut revisions = Revisions::plan(
        &mut membership,
        &pods,
        central.as_ref(),
        addresses,
        is_upgrading,
    );
    if !chassis.orphans_nodes() && revisions.store(ctx, chassis).await? {
        return Ok(Action::requeue(Duration::ZERO));
    }

    let written = specs::write(&mut membership, &revisions).await;
    state.output.errors.chassis_nodes = output::rejection_message(written)?;
    revisions.explain_delay(&membership.delays);
    if let Some((change, nodes)) = specs::find_stall(&membership, &revisions) {
        revisions.report_stall(chassis, change, &nodes);
    }
    // The node reconciles that were just triggered may be queued on this thread. Let them run
    // before the rendering.
    tokio::task::yield_now().await;

    let chassis_nodes = ctx.chassis_nodes_of(&key);
    let retained_records = membership.retained_records(&chassis_nodes);
    let (gone, nodes) = chassis_nodes
        .into_iter()
        .partition(|node| node.phase() == NodePhase::Gone);
    let unserved_ports = state.unserved_ports.update(
        &membership.cloud,
        membership.members.iter().map(|member| &member.assessed),
        chassis.status_or_default().unserved_ports.as_ref(),
        Instant::now(),
    );
    let facts = ChassisFacts {
        central_error,
        resolved_addresses: central.is_some().then(|| state.central.dns.addresses()),
        address_warning: state.central.warning(),
        client_secret: central
            .as_ref()
            .and_then(|central| central.databases.client_secret.clone()),
        lease: Some(format!(
            "{}/{}",
            ctx.settings.lease_namespace, ctx.settings.lease_name
        )),
        node_list_error: ctx.nodes.access_error(ALL_NAMESPACES),
        unreadable: membership.unreadable_objects(),
        health: membership.health(),
        unserved_ports,
        rollout: Some(revisions.condition),
        nodes,
        gone,
        retained_records,
        pods,
        owned_elsewhere,
        waiting_for_southbound,
    };

    let daemon_sets = revisions.daemon_sets;
    let output_delay = output::write(ctx, chassis, &facts, daemon_sets, &mut state.output).await?;

    // This comes last, so that a slow response does not delay the status.
    let central_delay = state.central.refresh(ctx, chassis).await;
    membership.requeue_within(earliest(central_delay, output_delay));
    Ok(Action::requeue(membership.requeue_after))
}

async fn set_finalizer(ctx: &Context, chassis: &OVNChassis, is_present: bool) -> Result<()> {
    let patch = json!({ "metadata": { "finalizers": finalizers_with(chassis, is_present) } });
    ctx.api.patch(&ctx.chassis, chassis, patch).await
}
