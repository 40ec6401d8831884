//! Applies the disruption budget to the nodes of an OVNChassis.

use ovn_chassis_api::NodePhase;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_controller::gateway::cloud::Cloud;
use ovn_chassis_controller::provisioner::{NodeFields, Plan};
use ovn_chassis_runtime::k8s::call;

use super::fleet::Fleet;
use super::revisions::Revisions;
use crate::rollout::budget::{self, Decision, Limits};
use crate::rollout::member::RolloutMember;
use crate::rollout::pool::Pool;
use crate::rollout::stage::{self, Change, RolloutInputs, Stage, Target};

/// Decides the rollout slot and the settings of each node. Adds what the rollout is waiting for to
/// the condition in `revisions`.
pub fn plan(fleet: &Fleet<'_>, revisions: &mut Revisions) -> Plan {
    let inputs = read_inputs(fleet, revisions);
    let mut members = Vec::new();
    let mut applicants = Vec::new();
    for (member, decided) in fleet.members.iter().zip(&fleet.membership.members) {
        if member.rolling.phase != NodePhase::Gone {
            members.push(member);
            applicants.push(member.applicant(decided.decision.is_busy, &inputs));
        }
    }
    let limits = Limits {
        max_unavailable: fleet.max_unavailable(),
        trusted: revisions.trusted.clone(),
        neighbors: fleet.neighbors.clone(),
    };
    let cloud = &fleet.membership.cloud;
    let decisions = budget::plan(&applicants, &limits, &|id| cloud.predict_drain(id));

    let stable = &revisions.status.stable_settings;
    let mut stages = applicants
        .iter()
        .flat_map(|node| [node.rollout.pods, node.rollout.settings]);
    let mut plan = Plan {
        new_nodes: NodeFields {
            settings: Some(stable.clone()),
            ovn_remote_members: revisions.status.members(stable).cloned(),
            ..NodeFields::default()
        },
        depends_on_databases: stages.any(|stage| stage == Stage::Waiting || stage.holds_slot()),
        requeue_after: fleet.requeue_after,
        ..Plan::default()
    };

    let mut delays = Vec::from_iter(
        fleet
            .is_moving
            .then(|| "gateway ports are moving".to_owned()),
    );
    for (member, decision) in members.into_iter().zip(&decisions) {
        let fields = plan_fields(revisions, &inputs, member, decision);
        plan.members.insert(member.rolling.name.clone(), fields);
        delays.extend(format_delay(fleet, member, decision));
    }

    revisions.explain_delay(&delays);
    if let Some((change, nodes)) = find_stall(fleet, revisions) {
        revisions.report_stall(fleet.membership.chassis, change, &nodes);
    }
    plan
}

fn plan_fields(
    revisions: &Revisions,
    inputs: &RolloutInputs<'_>,
    member: &RolloutMember,
    decision: &Decision,
) -> NodeFields {
    let now = call::now();
    let current = &member.assessed.chassis_node.spec;
    let target = member.rolling.target(decision.slot);
    let new_settings = target.map(|target| revisions.settings(target));
    let servers = revisions
        .status
        .members(new_settings.unwrap_or(&current.settings));
    let kept_servers = current
        .ovn_remote_members
        .as_ref()
        .filter(|_| target.is_none());
    let rollout_slot = member.desired_slot(decision, inputs, now);

    NodeFields {
        settings: new_settings.cloned(),
        skip_verification: target == Some(Target::Forced),
        ovn_remote_members: servers.or(kept_servers).cloned(),
        proof_time: member.proof_time(rollout_slot.as_ref(), now),
        rollout_slot,
    }
}

fn read_inputs<'a>(fleet: &'a Fleet<'_>, revisions: &'a Revisions) -> RolloutInputs<'a> {
    RolloutInputs {
        settings_revision: &revisions.status.revision,
        pod_revision: &revisions.pod_revision,
        are_pods_forced: revisions.trusted.contains(&Change::Pods),
        standby_revisions: stage::standby_revisions(fleet.rolling_nodes()),
        southbound_available: fleet.southbound_available,
    }
}

/// Returns a change that waits for nodes which have it already, and what is wrong with those.
fn find_stall(fleet: &Fleet<'_>, revisions: &Revisions) -> Option<(Change, Vec<String>)> {
    let inputs = read_inputs(fleet, revisions);
    let members = fleet.members.iter();
    let nodes = Vec::from_iter(members.map(|member| member.progress(&inputs)));
    let pool = Pool::new(&nodes, fleet.max_unavailable(), &revisions.trusted);
    let mut changes = Change::ALL.into_iter();
    let change = changes.find(|change| pool.is_stalled(&nodes, *change))?;

    let mut causes = Vec::new();
    for (member, node) in fleet.members.iter().zip(&nodes) {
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
fn format_delay(fleet: &Fleet<'_>, member: &RolloutMember, decision: &Decision) -> Option<String> {
    decision.awaited_successors.first()?;
    let ids = decision.awaited_successors.iter();
    let names: Vec<_> = ids
        .map(|id| fleet.membership.cloud.display_name(id))
        .collect();
    Some(format!(
        "{} waits until {} is no longer parked or cordoned, and can take its gateway ports",
        member.rolling.name,
        format_name_list(&names)
    ))
}
