//! Decides which nodes may leave, which may give up the gateway role, and whose pods are replaced next. Pure.
//!
//! The chassis reconciler asks [`admit`] and writes the answers into the nodes' specifications. From there on each node goes
//! its way alone ([`crate::controller::node::phase`]). What was admitted once stays so until the labels take it back: a later pass never stops
//! a node half-way.

use std::collections::BTreeSet;

use super::rollout::Stage;
use crate::api::Role;
use crate::controller::node::gateway_ports::PortsAround;
use crate::model::ids::SystemId;

/// One node of an OVNChassis.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// Its system-id. A node without one has no gateway ports.
    pub id: Option<SystemId>,
    /// What its labels ask for.
    pub asked: Role,
    /// What it is to be now (`spec.role`).
    pub role: Role,
    /// Its Node object is gone: it forwards nothing, so there is nothing to hold on to.
    pub is_gone: bool,
    /// It is gone, and its machine is there under another name.
    pub is_replaced: bool,
    /// It cannot take gateway ports over now, and will not before its own drain or move is done.
    pub is_busy: bool,
    /// A gateway that is to be without traffic even if nothing is rolled: a person wants it, or it is not healthy again.
    pub stays_parked: bool,
    /// An administrator wants it drained, whatever that cuts off.
    pub is_forced: bool,
    /// Its gateway traffic has to move before its new pods take over.
    pub must_park_first: bool,
    pub is_healthy: bool,
    pub stage: Stage,
}

/// What holds for the whole OVNChassis.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Nodes that left within the last hour and have not come back.
    pub left_lately: usize,
    /// Nodes that gave up the gateway role within the last hour and do not have it again.
    pub gave_up_lately: usize,
    /// `allow-leaving`: an administrator permits so many within the hour.
    pub allow_leaving: usize,
    /// `spec.drain.lastGateway`; `None` if the specification does not say.
    pub may_drain_last_gateway: Option<bool>,
    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub most_rolling: usize,
    /// The version pin has paused a gateway. It claims no ports until it is upgraded, so a rollout
    /// that waited for gateway traffic to move would never end.
    pub gateways_paused: bool,
}

/// Why a node does not get what its labels ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// These ports would be left without a gateway; none are named while that cannot be told.
    LastGateway(Vec<String>),
    /// These ports wait for these chassis.
    Successors(Vec<String>, BTreeSet<SystemId>),
    TooManyLeave,
}

/// What a node may do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    pub role: Role,
    /// It has to be without gateway traffic.
    pub must_park: bool,
    /// Its new pods may take over. On a gateway they do so once it is parked.
    pub may_take_over: bool,
    pub hold: Option<Hold>,
}

/// Decides for all nodes of an OVNChassis, in their order. `judge` says who could take the gateway ports of a chassis over; None
/// while that cannot be told. It is asked only about the few gateways for which it matters.
pub fn admit(
    nodes: &[Node],
    limits: &Limits,
    judge: &dyn Fn(&SystemId) -> Option<PortsAround>,
) -> Vec<Admitted> {
    let ports = |node: &Node| {
        node.id
            .as_ref()
            .map_or_else(|| Some(PortsAround::default()), judge)
    };
    let mut may_leave = may_leave(nodes, limits);
    let mut roll = Roll::of(nodes, limits);
    let gives_up =
        |node: &Node| node.role == Role::Gateway && node.asked < Role::Gateway && !node.is_gone;
    // Without a policy, a port's last gateway may go only if no other gateway gives up its role within the hour.
    let giving_up = limits.gave_up_lately + nodes.iter().filter(|node| gives_up(node)).count();
    let last_may_go = limits.may_drain_last_gateway.unwrap_or(giving_up <= 1);
    // Chassis that cannot take gateway ports over now, and those that are rolled.
    let mut busy: BTreeSet<_> = nodes
        .iter()
        .filter(|node| node.is_busy)
        .filter_map(|node| node.id.as_ref())
        .collect();
    let is_rolling = |node: &&Node| node.stage == Stage::TakingOver;
    let mut rolling: BTreeSet<_> = nodes
        .iter()
        .filter(is_rolling)
        .filter_map(|node| node.id.as_ref())
        .collect();

    let mut admitted = Vec::with_capacity(nodes.len());
    for node in nodes {
        let mut hold = None;
        if gives_up(node) {
            let ports = ports(node);
            hold = ports.as_ref().and_then(|ports| wait_for(ports, &busy));
            let stranded = ports.map(|ports| ports.stranded_names());
            if stranded.as_ref().is_none_or(|names| !names.is_empty())
                && !last_may_go
                && !node.is_forced
            {
                hold = Some(Hold::LastGateway(stranded.unwrap_or_default()));
            }
        }
        let leaves = node.asked == Role::None && node.role != Role::None && !node.is_replaced;
        if hold.is_none() && leaves {
            hold = (may_leave == 0 && !node.is_forced).then_some(Hold::TooManyLeave);
            may_leave = may_leave.saturating_sub(1);
        }
        let role = if hold.is_some() {
            node.role
        } else {
            node.asked
        };
        // No gateway is rolled while its only successors are drained or rolled: they would wait for each other.
        let has_successor =
            || ports(node).is_none_or(|ports| wait_for(&ports, &(&busy | &rolling)).is_none());
        let may_take_over = roll.admit(node, has_successor);
        if role < node.role {
            busy.extend(&node.id);
        }
        if may_take_over {
            rolling.extend(&node.id);
        }
        let parks_for_rollout = may_take_over && node.must_park_first && !limits.gateways_paused;
        let must_park = role == Role::Gateway && node.stays_parked || parks_for_rollout;
        admitted.push(Admitted {
            role,
            must_park,
            may_take_over,
            hold,
        });
    }
    admitted
}

/// Holds a gateway if some of its ports have only `busy` successors.
fn wait_for(ports: &PortsAround, busy: &BTreeSet<&SystemId>) -> Option<Hold> {
    let waiting = || {
        ports
            .successors
            .iter()
            .filter(|(_, successors)| successors.iter().all(|id| busy.contains(id)))
    };
    let names: Vec<String> = waiting().map(|(port, _)| port.clone()).collect();
    (!names.is_empty())
        .then(|| Hold::Successors(names, waiting().flat_map(|(_, of)| of.clone()).collect()))
}

/// How many more nodes may leave: a quarter of all within an hour, or three.
fn may_leave(nodes: &[Node], limits: &Limits) -> usize {
    let counted = || nodes.iter().filter(|node| !node.is_replaced);
    let allowed = ((counted().count() + limits.left_lately) / 4)
        .max(3)
        .max(limits.allow_leaving);
    let gone_or_going =
        limits.left_lately + counted().filter(|node| node.role == Role::None).count();
    allowed.saturating_sub(gone_or_going)
}

/// One node hands over first. Then as many at a time as have the new pods already, up to `maxUnavailable`. A node that does not get
/// healthy keeps its place. Gateways go one at a time, and nodes that were not healthy before go last.
struct Roll {
    still_allowed: usize,
    gateway_is_rolling: bool,
    healthy_ones_wait: bool,
}

impl Roll {
    fn of(nodes: &[Node], limits: &Limits) -> Self {
        let updated = nodes.iter().filter(|node| node.stage == Stage::New).count();
        let rolling = nodes.iter().filter(|node| node.stage == Stage::TakingOver);
        Self {
            still_allowed: updated
                .clamp(1, limits.most_rolling.max(1))
                .saturating_sub(rolling.clone().count()),
            gateway_is_rolling: rolling.clone().any(|node| node.must_park_first),
            healthy_ones_wait: nodes
                .iter()
                .any(|node| node.stage == Stage::Waiting && node.is_healthy),
        }
    }

    fn admit(&mut self, node: &Node, has_successor: impl FnOnce() -> bool) -> bool {
        if node.stage != Stage::Waiting {
            return node.stage == Stage::TakingOver;
        }
        let may_begin = self.still_allowed > 0
            && (node.is_healthy || !self.healthy_ones_wait)
            && (!node.must_park_first || !self.gateway_is_rolling && has_successor());
        if may_begin {
            self.still_allowed -= 1;
            self.gateway_is_rolling |= node.must_park_first;
        }
        may_begin
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn node(role: Role) -> Node {
        Node {
            asked: role,
            role,
            must_park_first: role == Role::Gateway,
            is_healthy: true,
            ..Node::default()
        }
    }

    /// A gateway whose label is gone.
    fn asked_to_go(id: &str) -> Node {
        Node {
            id: Some(id.into()),
            asked: Role::Chassis,
            ..node(Role::Gateway)
        }
    }

    fn nobodys(_: &SystemId) -> Option<PortsAround> {
        Some(PortsAround::default())
    }

    fn unknown(_: &SystemId) -> Option<PortsAround> {
        None
    }

    /// One port that only these can take; without any it is left without a gateway.
    fn taken_by(successors: Vec<SystemId>) -> Option<PortsAround> {
        let mut ports = PortsAround::default();
        if successors.is_empty() {
            ports
                .stranded
                .insert("without any gateway".into(), vec!["port".into()]);
        } else {
            ports.successors.insert("port".into(), successors);
        }
        Some(ports)
    }

    fn each_others(id: &SystemId) -> Option<PortsAround> {
        taken_by(vec![if id.as_str() == "a" {
            "b".into()
        } else {
            "a".into()
        }])
    }

    fn roles(admitted: &[Admitted]) -> Vec<Role> {
        admitted.iter().map(|admitted| admitted.role).collect()
    }

    pub fn limits() -> Limits {
        Limits {
            left_lately: 0,
            gave_up_lately: 0,
            allow_leaving: 0,
            may_drain_last_gateway: None,
            most_rolling: 4,
            gateways_paused: false,
        }
    }

    /// Looks again and again, as if whoever may leave were gone at once. Says how many are left.
    fn left_after_a_typo(mut nodes: Vec<Node>, mut limits: Limits) -> usize {
        for node in &mut nodes {
            node.asked = Role::None;
        }
        for _ in 0..100 {
            let (before, mut admitted) =
                (nodes.len(), admit(&nodes, &limits, &nobodys).into_iter());
            nodes.retain(|_| admitted.next().unwrap().role != Role::None);
            limits.left_lately += before - nodes.len();
        }
        nodes.len()
    }

    #[test]
    fn a_typo_costs_a_quarter_of_the_nodes_or_three() {
        assert_eq!(
            left_after_a_typo(vec![node(Role::Chassis); 100], limits()),
            75
        );
        assert_eq!(left_after_a_typo(vec![node(Role::Chassis); 5], limits()), 2);
        assert_eq!(left_after_a_typo(vec![node(Role::Chassis); 3], limits()), 0);
        assert_eq!(
            left_after_a_typo(
                vec![node(Role::Chassis); 100],
                Limits {
                    allow_leaving: 90,
                    ..limits()
                }
            ),
            10
        );
    }

    #[test]
    fn who_leaves_already_counts_and_is_not_stopped() {
        let mut nodes = vec![
            Node {
                asked: Role::None,
                ..node(Role::Chassis)
            };
            8
        ];
        for node in &mut nodes[..3] {
            node.role = Role::None;
        }
        let roles = roles(&admit(&nodes, &limits(), &nobodys));
        assert_eq!(
            (&roles[..3], &roles[3..]),
            (&[Role::None; 3][..], &[Role::Chassis; 5][..])
        );
    }

    #[test]
    fn a_replaced_node_leaves_at_once_and_does_not_count() {
        let mut nodes = vec![
            Node {
                asked: Role::None,
                ..node(Role::Chassis)
            };
            5
        ];
        (nodes[4].is_gone, nodes[4].is_replaced) = (true, true);
        let roles = roles(&admit(&nodes, &limits(), &nobodys));
        assert_eq!(
            roles,
            [
                Role::None,
                Role::None,
                Role::None,
                Role::Chassis,
                Role::None
            ]
        );
    }

    #[test]
    fn a_single_last_gateway_may_go_and_several_may_not() {
        let role = |nodes: &[Node], policy| {
            let limits = Limits {
                may_drain_last_gateway: policy,
                ..limits()
            };
            admit(nodes, &limits, &unknown)[0].role
        };
        let two = ["a", "b"].map(asked_to_go);
        assert_eq!(role(&two[..1], None), Role::Chassis);
        assert_eq!(role(&two[..1], Some(false)), Role::Gateway);
        assert_eq!(role(&two, None), Role::Gateway);
        assert_eq!(role(&two, Some(true)), Role::Chassis);
        let gone = two.map(|node| Node {
            is_gone: true,
            ..node
        });
        assert_eq!(
            role(&gone, Some(false)),
            Role::Chassis,
            "nothing is left to hold on to"
        );
    }

    #[test]
    fn two_gateways_that_have_only_each_other_go_one_after_the_other() {
        let mut nodes = ["a", "b"].map(asked_to_go);
        let admitted = admit(&nodes, &limits(), &each_others);
        assert_eq!(roles(&admitted), [Role::Chassis, Role::Gateway]);
        assert_eq!(
            admitted[1].hold,
            Some(Hold::Successors(vec!["port".into()], ["a".into()].into()))
        );
        (nodes[0].role, nodes[0].is_busy) = (Role::Chassis, true);
        assert_eq!(
            roles(&admit(&nodes, &limits(), &each_others)),
            [Role::Chassis, Role::Gateway]
        );
        // The first one is out: nobody is left for the second.
        assert_eq!(
            roles(&admit(&nodes, &limits(), &nobodys)),
            [Role::Chassis, Role::Chassis]
        );
    }

    #[test]
    fn a_gateway_is_not_rolled_while_its_only_successor_is_drained_or_rolled() {
        let [drained, other] = ["a", "b"].map(asked_to_go);
        let waits = Node {
            asked: Role::Gateway,
            stage: Stage::Waiting,
            ..other
        };
        let rolled = Node {
            asked: Role::Gateway,
            stage: Stage::TakingOver,
            ..drained.clone()
        };
        for successor in [drained, rolled] {
            assert!(!admit(&[successor, waits.clone()], &limits(), &each_others)[1].may_take_over);
        }
    }

    #[test]
    fn a_gateway_is_parked_for_a_person_without_a_roll() {
        let parked = Node {
            stays_parked: true,
            ..node(Role::Gateway)
        };
        assert!(admit(&[parked], &limits(), &nobodys)[0].must_park);
    }

    #[test]
    fn an_administrator_drains_a_last_gateway_and_more_nodes_than_look_right() {
        let forced = Node {
            is_forced: true,
            ..asked_to_go("a")
        };
        let policy = Limits {
            may_drain_last_gateway: Some(false),
            ..limits()
        };
        assert_eq!(roles(&admit(&[forced], &policy, &unknown)), [Role::Chassis]);
        let forced = Node {
            asked: Role::None,
            is_forced: true,
            ..node(Role::Chassis)
        };
        assert_eq!(
            roles(&admit(&vec![forced; 9], &limits(), &nobodys)),
            [Role::None; 9]
        );
    }

    /// How many take over in each wave, until all have the new pods.
    fn waves(mut nodes: Vec<Node>) -> Vec<usize> {
        let mut waves = Vec::new();
        for node in &mut nodes {
            node.stage = Stage::Waiting;
        }
        while nodes.iter().any(|node| node.stage == Stage::Waiting) {
            let admitted = admit(&nodes, &limits(), &nobodys);
            for (node, admitted) in nodes.iter_mut().zip(&admitted) {
                node.stage = if admitted.may_take_over {
                    Stage::TakingOver
                } else {
                    node.stage
                };
            }
            let again = admit(&nodes, &limits(), &nobodys)
                .iter()
                .filter(|admitted| admitted.may_take_over)
                .count();
            let wave = nodes
                .iter_mut()
                .filter(|node| node.stage == Stage::TakingOver);
            let size = wave.map(|node| node.stage = Stage::New).count();
            assert_eq!(size, again, "a second look lets nobody else in");
            waves.push(size);
        }
        waves
    }

    #[test]
    fn a_roll_begins_with_one_node_and_gets_faster() {
        assert_eq!(waves(vec![node(Role::Chassis); 16]), [1, 1, 2, 4, 4, 4]);
        assert_eq!(waves(vec![node(Role::Gateway); 4]), [1, 1, 1, 1]);
    }

    #[test]
    fn who_failed_before_or_after_its_turn_holds_up_as_few_as_is_safe() {
        use Stage::{New, TakingOver, Waiting};
        for (stages, is_healthy, wanted, why) in [
            (
                vec![TakingOver, Waiting, Waiting],
                true,
                [true, false],
                "a new version that fails at once reaches no other",
            ),
            (
                vec![TakingOver, Waiting, New, New, New, New],
                true,
                [true, true],
                "a single failure later stops nobody",
            ),
            (
                vec![Waiting, Waiting],
                false,
                [false, true],
                "one that was not healthy before goes last",
            ),
            (
                vec![Waiting, New],
                false,
                [true, false],
                "and is not forgotten",
            ),
        ] {
            let mut nodes: Vec<_> = stages
                .into_iter()
                .map(|stage| Node {
                    stage,
                    ..node(Role::Chassis)
                })
                .collect();
            nodes[0].is_healthy = is_healthy;
            let admitted = admit(&nodes, &limits(), &nobodys);
            assert_eq!(
                [admitted[0].may_take_over, admitted[1].may_take_over],
                wanted,
                "{why}"
            );
        }
    }

    #[test]
    fn all_gateway_labels_removed_at_once_leave_one_gateway() {
        let mut nodes = ["a", "b", "c"].map(asked_to_go);
        let mut limits = limits();
        for _ in 0..10 {
            let gateways = nodes.iter().filter(|node| node.role == Role::Gateway);
            let ids: Vec<SystemId> = gateways.filter_map(|node| node.id.clone()).collect();
            let others = |id: &SystemId| {
                taken_by(ids.iter().filter(|other| *other != id).cloned().collect())
            };
            let admitted = admit(&nodes, &limits, &others);
            for (node, admitted) in nodes.iter_mut().zip(admitted) {
                limits.gave_up_lately +=
                    usize::from(node.role == Role::Gateway && admitted.role < Role::Gateway);
                node.role = admitted.role;
            }
        }
        assert_eq!(
            nodes
                .iter()
                .filter(|node| node.role == Role::Gateway)
                .count(),
            1
        );
    }
}
