//! Applies the disruption budget to the specs of the OVNChassisNodes, and creates missing ones.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde_json::Value;

use super::membership::Membership;
use super::revisions::Revisions;
use crate::api::{NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role, RolloutStatus};
use crate::controller::context::Context;
use crate::controller::drain::guard::{self, Candidate, Cause, Verdict};
use crate::controller::drain::hold::{explain_hold, explain_verdict};
use crate::controller::gateway::cloud::Cloud;
use crate::controller::gateway::plans::Source;
use crate::controller::resources::node::{chassis_node, with_settings};
use crate::controller::rollout::budget::{self, Decision, Limits};
use crate::controller::rollout::member::Member;
use crate::controller::rollout::pool::Pool;
use crate::controller::rollout::stage::{self, Change, RolloutInputs, Stage, Target};
use crate::k8s::nodes::system_uuid;
use crate::k8s::{KubeError, Result, call, merge_patch};
use crate::model::ids::NodeName;
use crate::model::lists::format_name_list;
use crate::model::names::SYSTEM_ID_ANNOTATION;
use crate::ops::fail_point;

/// Keeps a large change from delaying the status.
const MAX_WRITES_PER_RECONCILE: usize = 200;
const MAX_CONCURRENT_WRITES: usize = 16;

/// Writes each member's role, the results of the guard and the rollout, and its shared settings.
/// Creates the missing OVNChassisNodes.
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
        .zip(apply_guard(membership))
        .filter(|(member, _)| member.rolling.phase != NodePhase::Gone)
        .collect();
    let inputs = read_inputs(membership, revisions);
    let decisions = apply_budget(membership, revisions, &inputs, &members);
    let delays = members.iter().map(|(member, _)| member).zip(&decisions);
    let delays = delays.filter_map(|(member, decision)| format_delay(membership, member, decision));
    let delays: Vec<_> = delays.collect();

    let patches = members
        .iter()
        .zip(decisions)
        .filter_map(|((member, verdict), decision)| {
            let spec = desired_spec(revisions, &inputs, member, *verdict, &decision)?;
            let patch = merge_patch(&member.assessed.chassis_node.spec, &spec)?;
            Some(patch_spec(ctx, &member.assessed.chassis_node, patch).boxed())
        });
    let creations = membership
        .new_nodes
        .iter()
        .map(|node| create_chassis_node(ctx, chassis, node, &revisions.status).boxed());
    let writes: Vec<_> = patches
        .chain(creations)
        .take(MAX_WRITES_PER_RECONCILE)
        .collect();
    let has_writes = !writes.is_empty();

    let results: Vec<_> = stream::iter(writes)
        .buffered(MAX_CONCURRENT_WRITES)
        .collect()
        .await;
    membership.delays.extend(delays);
    results.into_iter().collect::<Result<()>>()?;
    if has_writes {
        membership.requeue_within(Duration::ZERO);
    }
    Ok(())
}

fn read_inputs<'a>(membership: &'a Membership<'_>, revisions: &'a Revisions) -> RolloutInputs<'a> {
    RolloutInputs {
        settings_revision: &revisions.status.revision,
        pod_revision: &revisions.pod_revision,
        are_pods_forced: revisions.trusted.contains(&Change::Pods),
        standby_revisions: stage::standby_revisions(membership.rolling_nodes()),
        southbound_available: membership.southbound_available,
    }
}

/// Returns a change that waits for nodes which have it already, and what is wrong with those.
pub fn find_stall(
    membership: &Membership<'_>,
    revisions: &Revisions,
) -> Option<(Change, Vec<String>)> {
    let inputs = read_inputs(membership, revisions);
    let members = membership.members.iter();
    let nodes = Vec::from_iter(members.map(|member| member.progress(&inputs)));
    let pool = Pool::new(&nodes, membership.max_unavailable(), &revisions.trusted);
    let mut changes = Change::ALL.into_iter();
    let change = changes.find(|change| pool.is_stalled(&nodes, *change))?;

    let mut causes = Vec::new();
    for (member, node) in membership.members.iter().zip(&nodes) {
        if let Stage::Failed | Stage::Overdue | Stage::Relapsed | Stage::Unproven =
            node.stage(change)
        {
            let problem = member.assessed.health.problem().unwrap_or("no result");
            causes.push(format!("{} ({problem})", member.rolling.name));
        }
    }
    Some((change, causes))
}

/// Names the parked successors that the update of a gateway waits for, if there are any.
fn format_delay(
    membership: &Membership<'_>,
    member: &Member,
    decision: &Decision,
) -> Option<String> {
    decision.awaited_successors.first()?;
    let ids = decision.awaited_successors.iter();
    let names: Vec<_> = ids.map(|id| membership.cloud.display_name(id)).collect();
    Some(format!(
        "{} waits until {} is no longer parked or cordoned, and can take its gateway ports",
        member.rolling.name,
        format_name_list(&names)
    ))
}

/// Returns the new spec of a member, or `None` if it does not change.
fn desired_spec(
    revisions: &Revisions,
    inputs: &RolloutInputs<'_>,
    member: &Member,
    verdict: Verdict,
    decision: &Decision,
) -> Option<OVNChassisNodeSpec> {
    let chassis_node = &member.assessed.chassis_node;
    let current = &chassis_node.spec;
    let machine = member.assessed.node.as_deref().and_then(system_uuid);
    let machine = machine.or_else(|| current.machine.clone());
    let target = member.rolling.target(decision.slot);
    let hold = decision.hold.as_ref().map(explain_hold);
    let hold = hold.or_else(|| explain_verdict(verdict, &member.assessed, member.selected_role()));
    let in_mass_departure = verdict.cause == Some(Cause::MassDeparture);
    let rollout_slot = member.desired_slot(decision, inputs, call::now());

    let settings = target.map_or(&current.settings, |target| revisions.settings(target));
    let members = revisions.status.members(settings);
    let members = members.or(current
        .ovn_remote_members
        .as_ref()
        .filter(|_| target.is_none()));

    let is_unchanged = current.role == decision.role
        && current.hold == hold
        && current.in_mass_departure == in_mass_departure
        && current.rollout_slot == rollout_slot
        && current.machine == machine
        && current.ovn_remote_members.as_ref() == members;
    if is_unchanged && target.is_none() {
        return None;
    }

    let mut spec = OVNChassisNodeSpec {
        role: decision.role,
        hold,
        in_mass_departure,
        proof_time: member.proof_time(rollout_slot.as_ref(), call::now()),
        rollout_slot,
        machine,
        ovn_remote_members: members.cloned(),
        ..current.clone()
    };
    if spec.role > current.role {
        spec.departure_time = None;
    } else if spec.role < current.role && verdict.is_departure {
        spec.departure_time = Some(Time(call::now()));
    }
    if let Some(target) = target {
        spec.settings = settings.clone();
        spec.skip_verification = target == Target::Forced;
    }
    Some(with_settings(&member.assessed.chassis, spec))
}

async fn patch_spec(ctx: &Context, node: &OVNChassisNode, patch: Value) -> Result<()> {
    let releases_slot = patch.get("rolloutSlot").is_some_and(Value::is_null);
    match ctx.patch_spec(node, patch).await {
        Ok(()) => {
            if releases_slot {
                ctx.counters.node_updates.inc();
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
    rollout: &RolloutStatus,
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
    desired.spec.settings = rollout.stable_settings.clone();
    desired.spec.ovn_remote_members = rollout.members(&rollout.stable_settings).cloned();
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

/// Returns the verdict of the guard for each member.
fn apply_guard(membership: &Membership<'_>) -> Vec<Verdict> {
    let now = call::now();
    let members = membership.members.iter();
    let candidates = Vec::from_iter(members.map(|member| Candidate::new(&member.assessed, now)));
    let is_member = |name: &str| membership.is_member_or_new(name);
    let recent_departures = guard::count_departed(membership.chassis, is_member, now);
    guard::plan(&candidates, recent_departures)
}

/// Returns the decision of the disruption budget for each member.
fn apply_budget(
    membership: &Membership<'_>,
    revisions: &Revisions,
    inputs: &RolloutInputs<'_>,
    members: &[(&Member, Verdict)],
) -> Vec<Decision> {
    let nodes: Vec<_> = members
        .iter()
        .map(|(member, verdict)| member.applicant(verdict.role, inputs))
        .collect();
    let limits = Limits {
        last_gateway: membership.chassis.last_gateway(),
        max_unavailable: membership.max_unavailable(),
        trusted: revisions.trusted.clone(),
        neighbors: membership.neighbors.clone(),
    };
    let decisions = budget::plan(&nodes, &limits, &|id| {
        let cloud = &membership.cloud;
        let source = Source::new(cloud, &cloud.node(id)?, id, call::now());
        source.predict_drain().ok()
    });

    let is_rolling_out = nodes
        .iter()
        .flat_map(|node| [node.rollout.pods, node.rollout.settings])
        .any(|stage| stage == Stage::Waiting || stage.holds_slot());
    let has_holds = decisions.iter().any(|decision| decision.hold.is_some());
    membership
        .ctx
        .update_shared_state(&membership.key, |shared| {
            shared.depends_on_databases = is_rolling_out || has_holds;
        });
    decisions
}
