//! Decides which gateways may give up their role now. Pure.
//!
//! The chassis reconciler writes the result to `spec.role` of the OVNChassisNodes. Each node then
//! proceeds on its own (see [`super::phase`]). A decision is only reversed if the node's labels are
//! restored, so a later reconcile never stops a node halfway.

use std::collections::BTreeSet;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::names::FORCE_DRAIN_ANNOTATION;
use ovn_chassis_api::{MoveState, NodePhase, Role};
use ovn_chassis_runtime::k8s::nodes::is_annotated;

use super::blocked_removal::{Obstacle, check_gateway_removal};
use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::last_gateway;
use crate::gateway::plan::successors::MovePlan;

/// A node, and the role that it asks for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// A node without a system-id has no gateway ports that could be moved.
    id: Option<SystemId>,
    /// It may have gateway ports under another system-id.
    has_unknown_system_id: bool,
    /// The role that its labels select, as far as [`super::guard`] allows.
    desired_role: Role,
    /// Its current `spec.role`.
    role: Role,
    /// The Node was deleted. It forwards no traffic, so there is nothing to protect.
    is_deleted: bool,
    /// See [`Decision::is_busy`].
    is_busy: bool,
    /// An administrator forces its drain, whatever that disconnects.
    is_forced: bool,
    /// It keeps its role rather than leave a port without a gateway.
    stays_as_last_gateway: bool,
}

impl Request {
    /// `desired_role` is the role that [`super::guard`] allows.
    pub fn new(
        cloud: &impl Cloud,
        assessed: &AssessedNode,
        id: Option<SystemId>,
        desired_role: Role,
    ) -> Self {
        let chassis_node = &assessed.chassis_node;
        let spec = &chassis_node.spec;
        let phase = chassis_node.phase();
        let placement = &chassis_node.lifecycle().placement;
        let node = assessed.node.as_deref();

        let is_parked_or_gone = matches!(phase, NodePhase::Parked | NodePhase::Gone);
        let is_in_transition =
            !is_parked_or_gone && (placement.parking.is_some() || !phase.is_steady());
        let is_blocked = placement.port_move == Some(MoveState::Blocked);
        let is_losing_gateway_role = spec.gateway_flag.is_set() && spec.role < Role::Gateway;

        let gives_up_role = spec.role == Role::Gateway && desired_role < Role::Gateway;

        Self {
            id,
            stays_as_last_gateway: gives_up_role && last_gateway::blocks_drain(cloud, assessed),
            has_unknown_system_id: chassis_node.may_run_unknown_chassis(),
            desired_role,
            role: spec.role,
            is_deleted: node.is_none(),
            is_busy: (is_in_transition && !is_blocked) || is_losing_gateway_role,
            is_forced: node.is_some_and(|node| is_annotated(node, FORCE_DRAIN_ANNOTATION)),
        }
    }

    fn gives_up_gateway_role(&self) -> bool {
        self.role == Role::Gateway && self.desired_role < Role::Gateway && !self.is_deleted
    }
}

/// The role that a node may have now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub role: Role,
    /// Set if `role` is not the one that it asked for.
    pub obstacle: Option<Obstacle>,
    /// It cannot take over gateway ports until its own drain or traffic move has finished.
    pub is_busy: bool,
}

/// Returns the possible successors for the gateway ports of a chassis, or `None` if unknown.
pub type PortLookup<'a> = &'a dyn Fn(&SystemId) -> Option<MovePlan>;

/// Returns one decision per node. If two gateways are each other's successor, the one that comes
/// first in `nodes` is drained first.
///
/// `lookup` is called only for the gateways that ask to give up their role.
pub fn plan(nodes: &[Request], lookup: PortLookup<'_>) -> Vec<Decision> {
    let busy_nodes = nodes.iter().filter(|node| node.is_busy);
    let mut busy: BTreeSet<_> = busy_nodes.filter_map(|node| node.id.as_ref()).collect();

    let mut decisions = Vec::new();
    for node in nodes {
        let mut obstacle = None;
        if node.gives_up_gateway_role() {
            let ports = node.id.as_ref().map_or(Some(MovePlan::default()), lookup);
            let may_lack_successor = !node.stays_as_last_gateway;
            obstacle = match node.has_unknown_system_id && !node.is_forced {
                true => Some(Obstacle::UnknownSystemId),
                false => check_gateway_removal(ports, may_lack_successor, &busy),
            };
        }

        let role = match obstacle {
            Some(_) => node.role,
            None => node.desired_role,
        };
        let is_busy = node.is_busy || role < node.role;
        if is_busy {
            busy.extend(&node.id);
        }
        decisions.push(Decision {
            role,
            obstacle,
            is_busy,
        });
    }
    decisions
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn unlabeled_gateway(id: &str) -> Request {
        Request {
            id: Some(id.into()),
            desired_role: Role::Chassis,
            role: Role::Gateway,
            ..Request::default()
        }
    }

    /// `a` and `b` are each other's only successor.
    fn mutual_successors(id: &SystemId) -> Option<MovePlan> {
        let other = if id.as_str() == "a" { "b" } else { "a" };
        let mut ports = MovePlan::default();
        ports.successors.insert("port".into(), vec![other.into()]);
        Some(ports)
    }

    fn planned_roles(nodes: &[Request], lookup: PortLookup<'_>) -> Vec<Role> {
        let decisions = plan(nodes, lookup);
        decisions.iter().map(|decision| decision.role).collect()
    }

    #[rstest]
    #[case::proceed(false, false, Role::Chassis)]
    #[case::block(true, false, Role::Gateway)]
    #[case::deleted(true, true, Role::Chassis)]
    fn follows_last_gateway_policy(
        #[case] stays_as_last_gateway: bool,
        #[case] is_deleted: bool,
        #[case] expected: Role,
    ) {
        let node = Request {
            is_deleted,
            stays_as_last_gateway,
            ..unlabeled_gateway("a")
        };
        assert_eq!(planned_roles(&[node], &|_| None), [expected]);
    }

    #[rstest]
    #[case::blocked(false, Role::Gateway)]
    #[case::forced(true, Role::Chassis)]
    fn unknown_chassis_is_not_evacuated(#[case] is_forced: bool, #[case] expected: Role) {
        let node = Request {
            id: None,
            has_unknown_system_id: true,
            is_forced,
            ..unlabeled_gateway("a")
        };
        assert_eq!(planned_roles(&[node], &|_| None), [expected]);
    }

    #[test]
    fn drains_mutual_successors_in_order() {
        let mut nodes = ["a", "b"].map(unlabeled_gateway);
        let decisions = plan(&nodes, &mutual_successors);
        assert_eq!(decisions[0].role, Role::Chassis);
        assert!(decisions[0].is_busy);
        assert_eq!(decisions[1].role, Role::Gateway);
        let obstacle = Obstacle::BusySuccessors(vec!["port".into()], ["a".into()].into());
        assert_eq!(decisions[1].obstacle, Some(obstacle));

        nodes[0].role = Role::Chassis;
        nodes[0].is_busy = true;
        let roles = planned_roles(&nodes, &mutual_successors);
        assert_eq!(roles, [Role::Chassis, Role::Gateway]);

        // Once the first is evacuated, the second has no successor to wait for.
        let roles = planned_roles(&nodes, &|_| Some(MovePlan::default()));
        assert_eq!(roles, [Role::Chassis, Role::Chassis]);
    }
}
