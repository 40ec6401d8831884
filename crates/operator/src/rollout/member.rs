//! One node of an OVNChassis, as the rollout and the disruption budget see it. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{MoveState, NodePhase, ParkingCause, Role, RolloutSlot};
use ovn_chassis_controller::gateway::cloud::AssessedNode;
use ovn_chassis_controller::gateway::gate::Survey;
use ovn_chassis_controller::gateway::parking;
use ovn_chassis_controller::health::is_daemon;
use ovn_chassis_runtime::k8s::pods::PodView;

use super::budget::{self, Decision, Neighbor};
use super::stage::{Change, Fitness, RollingNode, RolloutInputs};
use super::{pool, settings};

/// A node that has an OVNChassisNode in this OVNChassis.
pub struct RolloutMember {
    pub assessed: AssessedNode,
    pub rolling: RollingNode,
    /// The system-id whose database rows belong to the node.
    pub id: Option<SystemId>,
}

/// Returns the rollout state of a node with these pods.
pub fn rolling_node(
    node: &AssessedNode,
    pods: Vec<PodView>,
    survey: &Survey,
    now: Timestamp,
) -> RollingNode {
    let chassis_node = &node.chassis_node;
    let health = &node.health;
    let phase = chassis_node.phase();
    let slot = chassis_node.spec.rollout_slot.as_ref();
    let changed_at = slot.and_then(|slot| slot.last_change_time.as_ref());

    let failures = health.list_failures();
    let prior_failures = slot.map(|slot| &slot.prior_failures);
    // A daemon that is down hides other failures, and causes some.
    let baseline = prior_failures.filter(|prior| !prior.iter().any(|failure| is_daemon(failure)));
    let is_new_failure = |failure| baseline.is_some_and(|prior| !prior.contains(failure));

    let is_candidate = chassis_node.is_candidate();
    let parked_for_rollout = slot.is_some_and(|slot| slot.park);
    let has_moved = parked_for_rollout && phase == NodePhase::Parked;

    RollingNode {
        name: node.name().to_owned(),
        pods,
        phase,
        is_candidate,
        parked_for_rollout,
        has_rested: !parked_for_rollout || has_rested(node, now),
        ovs: health.ovs,
        controller: health.controller,
        has_failures: failures.iter().any(|failure| !is_daemon(failure)),
        has_new_failure: failures.iter().any(is_new_failure),
        prior_fitness: prior_failures.map(|prior| match prior.is_empty() {
            true => Fitness::Healthy,
            false => Fitness::Broken,
        }),
        is_in_outage: false,
        reported_by: chassis_node.reported_by().cloned(),
        granted: slot.map(|slot| slot.grants.clone()).unwrap_or_default(),
        granted_revision: slot.and_then(|slot| slot.pod_revision.clone()),
        restarts_in_place: is_candidate && !has_moved && survey.find_obstacle(node).is_some(),
        is_blocked: chassis_node.lifecycle().placement.port_move == Some(MoveState::Blocked),
        // A node that does not follow anyway loses nothing by a handover, which may be the cure.
        awaits_move: survey.is_moving && health.follows.is_yes(),
        is_down: health.absence.is_some(),
        has_settings_slot: slot.is_some_and(|slot| slot.revision.is_some()),
        slot_age: changed_at.map(|time| now.duration_since(time.0)),
        proof_time: chassis_node.spec.proof_time.as_ref().map(|time| time.0),
        update: Default::default(),
    }
}

/// Returns the budget's view of a node of another OVNChassis, if it may host gateway ports.
pub fn neighbor(node: &AssessedNode) -> Option<Neighbor> {
    let spec = &node.chassis_node.spec;
    let id = spec.system_id.as_ref()?;
    node.chassis_node.is_candidate().then(|| Neighbor {
        id: SystemId::new(id),
        is_healthy: node.health.is_healthy(),
        has_slot: spec.rollout_slot.is_some(),
    })
}

/// Whether the hold-down time is over, or is not going to start. In that case the node stays parked
/// without its slot.
fn has_rested(node: &AssessedNode, now: Timestamp) -> bool {
    let parking = node.chassis_node.lifecycle().placement.parking.as_ref();
    let will_rest =
        node.chassis_node.can_be_parked() && (parking::is_fit(node) || node.health.is_restarting);
    !will_rest || parking.is_some_and(|parking| parking.has_rested(now))
}

impl RolloutMember {
    /// `is_busy` is the result of [`ovn_chassis_controller::drain::roles`].
    pub fn applicant(&self, is_busy: bool, inputs: &RolloutInputs<'_>) -> budget::Applicant {
        let placement = &self.assessed.chassis_node.lifecycle().placement;
        let rolling = &self.rolling;

        let may_return = placement.parking.as_ref().is_none_or(|parking| {
            let is_ending = matches!(
                parking.cause,
                ParkingCause::Rollout | ParkingCause::HoldDown
            );
            is_ending && parking.until.is_some()
        });
        let is_away = matches!(rolling.phase, NodePhase::Parked | NodePhase::Returning);

        budget::Applicant {
            id: self.id.clone(),
            is_busy,
            is_returning: is_away && may_return && !rolling.is_blocked,
            restarts_in_place: rolling.restarts_in_place,
            awaits_move: rolling.awaits_move,
            has_started: rolling.has_started(),
            is_healthy: rolling.is_healthy(),
            rollout: self.progress(inputs),
        }
    }

    pub fn recipient(&self) -> settings::Recipient<'_> {
        settings::Recipient {
            chassis_node: &self.assessed.chassis_node,
            health: &self.assessed.health,
            rolling: &self.rolling,
            awaits_pods: false,
        }
    }

    pub fn progress(&self, inputs: &RolloutInputs<'_>) -> pool::Progress {
        let rolling = &self.rolling;
        pool::Progress {
            pods: rolling.pod_stage(inputs),
            settings: rolling.settings_stage(rolling.update),
            fitness: rolling.fitness_for_slot(),
            has_gateway_role: self.assessed.chassis_node.spec.role == Role::Gateway,
            must_park_first: rolling.needs_parking(),
        }
    }

    /// Returns `spec.proofTime`, given the node's next slot.
    pub fn proof_time(&self, slot: Option<&RolloutSlot>, now: Timestamp) -> Option<Time> {
        let spec = &self.assessed.chassis_node.spec;
        let is_kept =
            slot.is_some_and(|slot| slot.revision.is_some() == self.rolling.has_settings_slot);
        if !self.rolling.has_started() || is_kept {
            return spec.proof_time.clone();
        }
        self.rolling.is_healthy().then_some(Time(now))
    }

    /// Returns `spec.rolloutSlot`.
    ///
    /// A gateway's slot starts without grants or new settings, because its traffic must move first.
    pub fn desired_slot(
        &self,
        decision: &Decision,
        inputs: &RolloutInputs<'_>,
        now: Timestamp,
    ) -> Option<RolloutSlot> {
        let change = decision.slot?;
        let rolling = &self.rolling;
        let is_kept = match change {
            Change::Pods => !rolling.has_settings_slot,
            Change::Settings => rolling.settings_stage(rolling.update).holds_slot(),
        };
        let kept = self.assessed.chassis_node.spec.rollout_slot.clone();
        let mut slot = kept.filter(|_| is_kept).unwrap_or_else(|| RolloutSlot {
            revision: (change == Change::Settings).then(|| inputs.settings_revision.to_owned()),
            prior_failures: self.assessed.health.list_failures(),
            ..RolloutSlot::default()
        });

        slot.park = decision.must_park;
        if change == Change::Pods {
            slot.grants = rolling.grants(inputs.southbound_available);
        }
        let has_new_grant = slot.grants.iter().any(|uid| !rolling.granted.contains(uid));
        if has_new_grant {
            slot.pod_revision = Some(inputs.pod_revision.to_owned());
        }
        if has_new_grant || rolling.target(Some(change)).is_some() {
            slot.last_change_time = Some(Time(now));
        }
        Some(slot)
    }
}
