//! Applies the disruption budget to the specs of the OVNChassisNodes, and creates missing ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::Value;

use super::budget::{self, Decision, Limits};
use super::membership::{Member, Membership};
use super::revisions::Revisions;
use super::rollout::{self, Change, Stage, Target};
use super::selector_edit::{self, Edit};
use super::settings::REVERT_TIMEOUT;
use crate::api::{
    Handover, LastGateway, NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role,
    SharedSettings,
};
use crate::controller::context::Context;
use crate::controller::node::{facts, health, hostname};
use crate::controller::resources::node::{chassis_node, with_settings};
use crate::k8s::nodes::{is_annotated, system_uuid};
use crate::k8s::{KubeError, ObjectKey, Result, call, merge_patch};
use crate::model::ids::NodeName;
use crate::model::names::{ALLOW_LEAVING_ANNOTATION, FORCE_DRAIN_ANNOTATION, SYSTEM_ID_ANNOTATION};
use crate::model::reason::Reason;
use crate::ops::fail_point;

/// How long a node counts against the budget after it left or gave up the gateway role.
const BUDGET_PERIOD: SignedDuration = SignedDuration::from_hours(1);
/// Keeps a large change from delaying the status.
const MAX_WRITES_PER_RECONCILE: usize = 200;
const MAX_CONCURRENT_WRITES: usize = 16;

/// Writes `role`, `park`, `handover` and the shared settings of each member, and creates the
/// missing OVNChassisNodes.
///
/// # Errors
///
/// Returns the first error in node order, so that every reconcile reports the same one.
pub async fn write(membership: &mut Membership<'_>, revisions: &Revisions) -> Result<()> {
    let ctx = membership.ctx;
    let chassis = membership.chassis;
    if chassis.orphans_nodes() {
        return Ok(());
    }

    let members: Vec<_> = membership
        .members
        .iter()
        .filter(|member| member.rolling.phase != NodePhase::Gone)
        .collect();
    let decisions = apply_budget(membership, &members);

    let patches = members
        .iter()
        .zip(decisions)
        .filter_map(|(member, decision)| {
            let spec = desired_spec(membership, revisions, member, &decision)?;
            let patch = merge_patch(&member.chassis_node.spec, &spec)?;
            Some(patch_spec(ctx, &member.chassis_node, patch).boxed())
        });
    let stable = revisions.settings(Target::Stable);
    let creations = membership
        .new_nodes
        .iter()
        .map(|node| create_chassis_node(ctx, chassis, node, stable).boxed());
    let writes: Vec<_> = patches
        .chain(creations)
        .take(MAX_WRITES_PER_RECONCILE)
        .collect();
    if writes.is_empty() {
        return Ok(());
    }

    let results: Vec<_> = stream::iter(writes)
        .buffered(MAX_CONCURRENT_WRITES)
        .collect()
        .await;
    results.into_iter().collect::<Result<()>>()?;
    membership.requeue_within(Duration::ZERO);
    Ok(())
}

/// Returns the new spec of a member, or `None` if it does not change.
fn desired_spec(
    membership: &Membership<'_>,
    revisions: &Revisions,
    member: &Member,
    decision: &Decision,
) -> Option<OVNChassisNodeSpec> {
    let current = &member.chassis_node.spec;
    let machine = member.node.as_deref().and_then(system_uuid);
    let machine = machine.or_else(|| current.machine.clone());
    let target = member.rolling.target(decision.slot);
    let handover = decision
        .slot
        .map(|change| desired_slot(membership, revisions, member, change));

    let is_unchanged = current.role == decision.role
        && current.park == decision.must_park
        && current.handover == handover
        && current.machine == machine;
    if is_unchanged && target.is_none() {
        return None;
    }

    let mut spec = OVNChassisNodeSpec {
        role: decision.role,
        park: decision.must_park,
        handover,
        machine,
        ..current.clone()
    };
    if let Some(target) = target {
        spec.settings = revisions.settings(target).clone();
        spec.skip_verification = target == Target::Forced;
        if let Some(node) = &member.node {
            spec.hostname = hostname::configured(&spec.settings, node);
        }
        spec = with_settings(membership.chassis, spec);
    }
    Some(spec)
}

/// Returns `spec.handover` of a member that keeps its rollout slot or gets one now.
///
/// A gateway's slot starts without grants or new settings, because its traffic must move first.
fn desired_slot(
    membership: &Membership<'_>,
    revisions: &Revisions,
    member: &Member,
    change: Change,
) -> Handover {
    let node = &member.chassis_node;
    let rolling = &member.rolling;
    let is_kept = match change {
        Change::Pods => !rolling.has_settings_slot,
        Change::Settings => rolling.settings_stage() == Stage::TakingOver,
    };
    let kept = node.spec.handover.clone().filter(|_| is_kept);
    let mut slot = kept.unwrap_or_else(|| Handover {
        revision: (change == Change::Settings).then(|| revisions.status.revision.clone()),
        prior_failures: health::list_prior_failures(node),
        ..Handover::default()
    });

    if change == Change::Pods {
        slot.grants = rolling.grants(membership.southbound_available);
    }
    let has_new_grant = slot.grants.iter().any(|uid| !rolling.granted.contains(uid));
    if has_new_grant || rolling.target(Some(change)).is_some() {
        slot.last_change_time = Some(Time(call::now()));
    }
    slot
}

async fn patch_spec(ctx: &Context, node: &OVNChassisNode, patch: Value) -> Result<()> {
    let completes_handover = patch.get("handover").is_some_and(Value::is_null);
    match ctx.patch_spec(node, patch).await {
        Ok(()) => {
            if completes_handover {
                ctx.counters.handovers.inc();
            }
            Ok(())
        }
        // The next reconcile sees the newer version.
        Err(error) if error.is_stale() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Creates the OVNChassisNode of a node.
///
/// If an earlier one was deleted by hand, the node starts with its previous role and system-id.
/// Only the disruption budget removes a role.
async fn create_chassis_node(
    ctx: &Context,
    chassis: &OVNChassis,
    node: &Node,
    settings: &SharedSettings,
) -> Result<()> {
    let name = node.name_any();
    let previous = chassis.node_record(&name).cloned().unwrap_or_default();
    let previous_role = if previous.gateway {
        Role::Gateway
    } else {
        Role::Chassis
    };
    let role = chassis.desired_role(node).max(previous_role);

    let mut desired = chassis_node(chassis, &NodeName::new(name), role, system_uuid(node));
    let annotated_id = node.annotations().get(SYSTEM_ID_ANNOTATION);
    desired.spec.system_id = previous.system_id.filter(|id| annotated_id == Some(id));
    desired.spec.settings = settings.clone();
    desired.spec = with_settings(chassis, desired.spec);

    match ctx.api.create(&desired).await {
        Ok(created) => ctx.chassis_nodes.put(created),
        // Another OVNChassis in the namespace created it first.
        Err(KubeError::AlreadyExists { .. }) => {}
        Err(error) => return Err(error),
    }
    fail_point("node-object-created");
    Ok(())
}

/// Plans the disruption budget and passes the resulting holds to the node reconciler.
fn apply_budget(membership: &Membership<'_>, members: &[&Member]) -> Vec<Decision> {
    let ctx = membership.ctx;
    let key = &membership.key;
    let previous = ctx.shared_state(key);

    let new_revisions = rollout::standby_revisions(members.iter().map(|member| &member.rolling));
    let mut nodes: Vec<_> = members
        .iter()
        .map(|member| budget_node(membership, member, &new_revisions))
        .collect();
    let limits = read_limits(membership);
    let edits = find_selector_edits(membership.chassis, members);
    let protected = selector_edit::protect(membership.chassis, &mut nodes, edits, &limits);
    let mut decisions = budget::plan(&nodes, &limits, &|id| {
        facts::read_failover_plan(
            ctx,
            previous.databases.as_ref()?,
            id,
            &BTreeSet::new(),
            false,
        )
        .ok()
    });
    for (decision, hold) in decisions.iter_mut().zip(protected) {
        decision.hold = decision.hold.take().or(hold);
    }

    let previous_holds = previous.held.as_ref();
    let mut holds = BTreeMap::new();
    let mut changed = Vec::new();
    for (member, decision) in members.iter().zip(&decisions) {
        let name = &member.rolling.name;
        if let Some(hold) = &decision.hold {
            holds.insert(name.clone(), hold.clone());
        }
        if previous_holds.is_none_or(|holds| holds.get(name) != decision.hold.as_ref()) {
            changed.push(ObjectKey::new(&key.namespace, name));
        }
    }

    let is_rolling_out = nodes
        .iter()
        .flat_map(|node| [node.stage, node.settings_stage])
        .any(|stage| matches!(stage, Stage::Waiting | Stage::TakingOver));
    ctx.update_shared_state(key, |shared| {
        shared.depends_on_databases = is_rolling_out || !holds.is_empty();
        shared.held = Some(holds);
    });
    ctx.node_reconciler.enqueue(changed);
    decisions
}

fn find_selector_edits(chassis: &OVNChassis, members: &[&Member]) -> Vec<Option<Edit>> {
    members
        .iter()
        .map(|member| {
            let node = member.node.as_deref()?;
            Edit::find(chassis, node, &member.chassis_node, &member.rolling.pods)
        })
        .collect()
}

fn budget_node(
    membership: &Membership<'_>,
    member: &Member,
    new_revisions: &BTreeSet<&str>,
) -> budget::Node {
    let chassis = membership.chassis;
    let spec = &member.chassis_node.spec;
    let rolling = &member.rolling;
    let node = member.node.as_deref();

    let is_in_transition =
        rolling.phase != NodePhase::Parked && (spec.park || !rolling.phase.is_steady());
    let is_losing_gateway_role = spec.gateway && spec.role < Role::Gateway;
    let parking_requested = node.is_some_and(|node| facts::wants_parking(chassis, node));
    let is_recovering =
        spec.role == Role::Gateway && (!rolling.may_unpark || member.hold_down.is_some());
    let id = facts::owned_system_id(membership.ctx, &member.chassis_node);
    let has_failed = |id| facts::read_faults(membership.ctx, id).node.is_some();
    let has_relapsed = rolling.phase == NodePhase::Returning && id.as_ref().is_some_and(has_failed);
    let stays_parked = parking_requested || is_recovering || has_relapsed;
    let may_return =
        spec.role == Role::Gateway && !stays_parked && !member.chassis_node.has_failed_return();
    let is_overdue = rolling.has_settings_slot && rolling.slot_age >= REVERT_TIMEOUT;

    budget::Node {
        id,
        desired_role: node.map_or(Role::None, |node| chassis.desired_role(node)),
        role: spec.role,
        is_deleted: node.is_none(),
        is_replaced: node.is_none() && facts::is_replaced(membership.ctx, &member.chassis_node),
        is_busy: is_in_transition || is_losing_gateway_role,
        stays_parked,
        is_returning: may_return
            && matches!(rolling.phase, NodePhase::Parked | NodePhase::Returning),
        is_forced: node.is_some_and(|node| is_annotated(node, FORCE_DRAIN_ANNOTATION)),
        has_unconfirmed_edit: false,
        must_park_first: rolling.needs_parking(),
        is_healthy: rolling.is_healthy(),
        stage: rolling.stage(membership.southbound_available, new_revisions),
        settings_stage: rolling.settings_stage(),
        is_stuck: rolling.is_down || is_overdue,
    }
}

fn read_limits(membership: &Membership<'_>) -> Limits {
    let chassis = membership.chassis;
    let departures_since = period_start(membership, Reason::DisruptionBudgetExceeded)
        .min(period_start(membership, Reason::SelectorChanged));
    let evacuations_since = period_start(membership, Reason::LastGateway);
    let mut recent_departures = 0;
    let mut recent_evacuations = 0;

    for member in &membership.members {
        let node = &member.chassis_node;
        if node.phase() == NodePhase::Gone && !facts::is_replaced(membership.ctx, node) {
            recent_departures += 1;
        }
        if gave_up_gateway_role(node, evacuations_since) {
            recent_evacuations += 1;
        }
    }

    for departed in &chassis.status_or_default().departed {
        if membership.is_member_or_new(&departed.name) {
            continue;
        }
        if !departed.replaced && departed.time.0 > departures_since {
            recent_departures += 1;
        }
        if departed.gateway && departed.time.0 > evacuations_since {
            recent_evacuations += 1;
        }
    }

    Limits {
        recent_departures,
        recent_evacuations,
        allow_leaving: allowed_departures(chassis),
        may_drain_last_gateway: chassis
            .last_gateway()
            .map(|policy| policy == LastGateway::Proceed),
        max_unavailable: membership.max_unavailable(),
        gateways_paused: membership.rolling_nodes().any(|node| node.gateways_paused),
    }
}

/// Returns the time from which disruptions count against the limit that reports `hold`.
///
/// Nothing expires while that limit holds a node. Otherwise a wrong selector would remove more
/// nodes every hour.
fn period_start(membership: &Membership<'_>, hold: Reason) -> Timestamp {
    let mut members = membership.members.iter();
    if members.any(|member| member.chassis_node.reason() == Some(hold)) {
        Timestamp::MIN
    } else {
        call::now() - BUDGET_PERIOD
    }
}

/// Whether the node is giving up the gateway role, or did so after `since`.
fn gave_up_gateway_role(node: &OVNChassisNode, since: Timestamp) -> bool {
    if node.spec.role == Role::Gateway {
        return false;
    }
    if (NodePhase::MovingTraffic..=NodePhase::RemovingRows).contains(&node.phase()) {
        return true;
    }
    let drain = node.drain();
    let transition = drain.last_transition_time.as_ref();
    drain.gateway_evacuated && transition.is_none_or(|time| time.0 > since)
}

fn allowed_departures(chassis: &OVNChassis) -> usize {
    // Deleting the OVNChassis is a request to remove all of its nodes.
    if chassis.is_deleted() {
        return usize::MAX;
    }
    let annotation = chassis.annotations().get(ALLOW_LEAVING_ANNOTATION);
    annotation.and_then(|value| value.parse().ok()).unwrap_or(0)
}
