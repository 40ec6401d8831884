//! The conditions `Reconciling` and `Stalled`, by which Flux and other users of kstatus wait for an
//! OVNChassis. Pure.
//!
//! Each condition is present only while it is True. They say whether the spec has been applied, and
//! not whether the nodes are healthy, so a later outage sets neither of them. kstatus also waits for
//! `Ready`, but the health checks in `docs/gitops.md` do not.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use ovn_chassis_api::conditions::chassis::{CENTRAL_READY, NODES_READY, RECONCILING, STALLED};
use ovn_chassis_api::conditions::{ConditionSpec, set_condition};
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_api::reason::{MissingNodesReason, Reason};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, Role};

use super::ChassisFacts;
use crate::health::DaemonState;

impl ChassisFacts<'_> {
    /// Updates the two conditions in `list`. `conditions` are those that make up `Ready`.
    pub(super) fn update_progress(
        &self,
        chassis: &OVNChassis,
        conditions: &[ConditionSpec],
        list: &mut Vec<Condition>,
        now: &Time,
    ) {
        let progress = find(chassis, self, conditions);
        set(list, progress.as_ref(), chassis.metadata.generation, now);
    }
}

/// Returns `Reconciling`, `Stalled` or neither.
fn find(
    chassis: &OVNChassis,
    facts: &ChassisFacts<'_>,
    conditions: &[ConditionSpec],
) -> Option<ConditionSpec> {
    if let Some(progress) = &facts.daemons.progress {
        return Some(progress.clone());
    }
    if was_applied(chassis) {
        return None;
    }

    let blocked = Reason::RemovalBlocked.as_str();
    if let Some(condition) = conditions.iter().find(|c| c.reason == blocked) {
        return Some(retype(condition, STALLED));
    }
    if let Some(condition) = conditions.iter().find(|c| prevents_progress(c)) {
        return Some(retype(condition, RECONCILING));
    }
    let names = list_pending(facts);
    (!names.is_empty()).then(|| ConditionSpec {
        type_: RECONCILING,
        status: true,
        reason: "DaemonSetProgressing",
        message: format!(
            "waiting for the daemons, the settings or the drain of {}",
            format_name_list(&names)
        ),
    })
}

/// Makes `progress` the only one of the two conditions in `list`.
pub fn set(
    list: &mut Vec<Condition>,
    progress: Option<&ConditionSpec>,
    generation: Option<i64>,
    now: &Time,
) {
    list.retain(|old| !is_progress(old) || progress.is_some_and(|new| new.type_ == old.type_));
    if let Some(condition) = progress {
        set_condition(list, condition, generation, now);
    }
}

/// Returns a True condition of this type, with the reason and the message of `cause`.
pub fn retype(cause: &ConditionSpec, type_: &'static str) -> ConditionSpec {
    ConditionSpec {
        type_,
        status: true,
        ..cause.clone()
    }
}

/// Whether the condition is `Reconciling` or `Stalled`.
pub fn is_progress(condition: &Condition) -> bool {
    [RECONCILING, STALLED].contains(&condition.type_.as_str())
}

/// Whether the stored status reports the current spec as applied.
fn was_applied(chassis: &OVNChassis) -> bool {
    let stored = chassis.status_or_default();
    stored.observed_generation == chassis.metadata.generation
        && !stored.conditions.iter().any(is_progress)
}

/// Whether the nodes cannot get the spec, or some selected nodes are unknown.
fn prevents_progress(condition: &ConditionSpec) -> bool {
    match condition.type_ {
        CENTRAL_READY => !condition.status,
        NODES_READY => condition.reason.parse::<MissingNodesReason>().is_ok(),
        _ => false,
    }
}

/// Names the nodes to wait for. If all nodes seem to be down, it names all of them, because the spec
/// may be the cause. For example, `spec.externalPods.selector` may match none of their pods.
fn list_pending(facts: &ChassisFacts<'_>) -> Vec<String> {
    let mut assessments = facts.health.values();
    let are_all_down = assessments.all(|health| health.absence.is_some());

    let nodes = facts.nodes.iter();
    let pending = nodes.filter(|node| are_all_down || is_pending(facts, node));
    pending.map(|node| node.spec.node_name.clone()).collect()
}

/// Whether the node has yet to run with the spec, or to leave. A node that has worked and is down
/// now does not count, because it catches up later.
fn is_pending(facts: &ChassisFacts<'_>, node: &OVNChassisNode) -> bool {
    let Some(health) = facts.health_of(node) else {
        return true;
    };
    let is_running = health.absence.is_none();
    if node.spec.role == Role::None {
        return is_running;
    }

    let is_new = node.phase() == NodePhase::Pending || !health.has_run;
    let are_daemons_ready = [health.ovs, health.controller] == [DaemonState::Ready; 2];
    let has_selected_role = node.spec.gateway_flag.is_set() == (node.spec.role == Role::Gateway)
        && node.spec.blocked_removal.is_none();
    let is_up_to_date = are_daemons_ready && node.has_current_settings() && has_selected_role;
    is_new || (is_running && !is_up_to_date)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures;
    use crate::health::assess;

    #[rstest]
    #[case::gateway(json!({"role": "Gateway", "gatewayFlag": true}), false)]
    #[case::compute_node(json!({"role": "Chassis"}), false)]
    #[case::new_gateway(json!({"role": "Gateway"}), true)]
    #[case::draining_gateway(json!({"role": "Chassis", "gatewayFlag": true}), true)]
    #[case::leaving_node(json!({"role": "None"}), true)]
    #[case::last_gateway(
        json!({
            "role": "Gateway",
            "gatewayFlag": true,
            "blockedRemoval": {"reason": "LastGateway", "message": ""},
        }),
        true
    )]
    fn waits_until_a_node_has_its_role(#[case] mut spec: Value, #[case] expected: bool) {
        spec["chassisName"] = json!("c");
        spec["nodeName"] = json!("a");
        let mut node = fixtures::node(&[], &[]);
        node.spec = serde_json::from_value(spec).unwrap();
        let status = node.status.as_mut().unwrap();
        status.applied_hash = Some(node.spec.config_hash.clone());
        status.lifecycle.as_mut().unwrap().phase = Some(NodePhase::Active);
        let health = assess(fixtures::evidence(&node, 0));
        let facts = ChassisFacts {
            health: [("a", &health)].into(),
            ..ChassisFacts::default()
        };

        assert_eq!(is_pending(&facts, &node), expected);
    }
}
