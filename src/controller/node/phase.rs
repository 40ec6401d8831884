//! The life of one node as a chassis: the phase it is in, and what takes it to the next one.
//!
//! The phase is stored in `OVNChassisNode.status.drain.phase`. It is the only record of how far a node has come: a new leader reads it and goes on.
//! [`next`] is a pure function of the stored phase and of what can be observed now. Every piece of work may safely be done twice.
//!
//! ```text
//! Pending ──► Active ──► MovingTraffic ──► ClearingFlag ──► RemovingRows ──► Evacuated
//!              ▲  │            │                                                 │
//!              └──┼─ Parked ◄──┘ a rollout or a cordon                           │
//!                 └──────────────────────► Stopping ◄────────────────────────────┘
//!                                             └─► Deregistering ──► Gone      the node leaves
//! ```
//!
//! A former gateway that remains a chassis stays in `Evacuated`. If the gateway label returns before `Stopping`, the node goes to
//! `Parked`. If the chassis label returns in `Stopping` or `Deregistering`, it goes to `Pending`.
//!
//! What concerns several nodes at once is decided before, when the chassis reconciler writes `spec.role` and `spec.park`: whether a last gateway may go,
//! how many nodes may leave together, whose turn it is in a roll.

use crate::api::{NodePhase as Phase, Role};

/// What can be observed of one node. `None` means "cannot be read now", never "nothing there".
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// `spec.role`: what the labels ask for, as far as it may happen now.
    pub role: Role,
    /// `spec.park`: a gateway that has to be without traffic for now.
    pub must_park: bool,
    /// The node is a gateway: its settings or the status say so, or it leaves and was one before this controller had it.
    pub is_gateway: bool,
    /// The agent has applied the settings that belong to this phase (see [`announces_gateway`]).
    pub applied: bool,
    /// The node leaves and is not waited for any more: its Node is deleted, or its agent does not answer in `ClearingFlag`.
    pub is_lost: bool,
    /// The status of the OVNChassis shows the node as it is now.
    pub is_shown: bool,
    /// The status (still) calls the node evacuated.
    pub looks_evacuated: bool,
    /// Pods of the two DaemonSets that are still on the node.
    pub pods: usize,
    /// Northbound rows (`Gateway_Chassis`, `HA_Chassis`) that name the chassis. Rows that another writer puts back again and again are reported and do not count.
    pub gateway_rows: Option<usize>,
    /// A transaction in this phase has confirmed that no row is left: in the Northbound, or in `Deregistering` in the Southbound. The followed tables
    /// may be a moment old.
    pub is_confirmed: bool,
    /// Some Northbound rows of the chassis have a lower priority than before its traffic was moved.
    pub is_lowered: Option<bool>,
    /// A lower priority would move ports away that are here, or keep those away that would return to a parked node.
    /// A cordoned gateway gets no ports from another cordoned one.
    pub can_lower: bool,
    /// Gateway ports that still have to move. Ports that no other chassis can take do not count.
    /// It stays at least 1 while a port may still come back, for example because its binding flaps.
    pub movable_ports: Option<usize>,
    /// Southbound rows (`Chassis`, `Chassis_Private`) of the chassis. A node without a system-id has none.
    pub registration_rows: Option<usize>,
}

/// Work on the databases. Each is one guarded transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Put the chassis' priority below the others'.
    LowerPriority,
    /// Give the chassis the priority back that it had before.
    RestorePriority,
    /// Remove the chassis from the Northbound's gateway rows.
    RemoveGatewayRows,
    /// Delete the chassis from the Southbound.
    DeleteRegistration,
}

/// What to do about a node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Store this phase and look again.
    Enter(Phase),
    /// Do this and look again.
    Do(Work),
    /// Nothing to do until something changes. The text completes "waits for …".
    Wait(&'static str),
}

/// Decides what to do about a node.
pub fn next(phase: Phase, facts: &Facts) -> Next {
    use Next::{Do, Enter, Wait};
    use Phase::*;
    const NORTHBOUND: Next = Wait("the Northbound database");
    const SOUTHBOUND: Next = Wait("the Southbound database");
    const OTHER_GATEWAYS: Next = Wait("other gateways to take over the node's ports");

    let (leaves, stays_gateway) = (facts.role == Role::None, facts.role == Role::Gateway);
    let keeps_traffic = stays_gateway && !facts.must_park;

    match phase {
        Pending | Active if facts.is_gateway && !keeps_traffic => Enter(MovingTraffic),
        Pending | Active if leaves && facts.gateway_rows != Some(0) => Enter(RemovingRows),
        Pending | Active if leaves => Enter(Stopping),
        // Whoever had the node before did not give it its priority back.
        Pending if stays_gateway && facts.is_lowered == Some(true) => Enter(Parked),
        Pending if facts.applied => Enter(Active),
        Pending => Wait("the node's agent"),
        Active => Wait("a change"),

        MovingTraffic if keeps_traffic => Enter(Parked),
        MovingTraffic | Parked if facts.can_lower && !keeps_traffic => Do(Work::LowerPriority),
        MovingTraffic => match facts.movable_ports {
            Some(0) if stays_gateway => Enter(Parked),
            Some(0) => Enter(ClearingFlag),
            _ if facts.is_lost => Enter(ClearingFlag),
            Some(_) => OTHER_GATEWAYS,
            None => SOUTHBOUND,
        },

        Parked if !stays_gateway => Enter(MovingTraffic),
        Parked if facts.must_park => Wait("the end of the rollout or of the cordon"),
        Parked => match facts.is_lowered {
            Some(false) => Enter(Active),
            Some(true) => Do(Work::RestorePriority),
            None => NORTHBOUND,
        },

        ClearingFlag | RemovingRows | Evacuated if stays_gateway => Enter(Parked),
        ClearingFlag if facts.applied || facts.is_lost => Enter(RemovingRows),
        ClearingFlag => Wait("the node's agent to remove enable-chassis-as-gw"),

        RemovingRows => match facts.gateway_rows {
            Some(rows) if rows > 0 || !facts.is_confirmed => Do(Work::RemoveGatewayRows),
            // The status shows `gateway: true` first. One write then turns that off and `gatewayEvacuated` on.
            Some(_) if !facts.is_shown => Wait("the status to show the gateway role"),
            Some(_) if facts.movable_ports == Some(0) || facts.is_lost => Enter(Evacuated),
            Some(_) => OTHER_GATEWAYS,
            None => NORTHBOUND,
        },

        // Whoever waits for the drain must be able to see its result before the node disappears.
        Evacuated if leaves && facts.is_shown => Enter(Stopping),
        // Another writer of the Northbound put rows back.
        Evacuated if facts.gateway_rows.is_some_and(|rows| rows > 0) => Do(Work::RemoveGatewayRows),
        Evacuated => Wait("a change"),

        Stopping | Deregistering if !leaves => Enter(Pending),
        Stopping if facts.pods > 0 => Wait("the node's pods to end"),
        Stopping if !facts.is_shown => Wait("the status to show that the node leaves"),
        Stopping => Enter(Deregistering),

        Deregistering if facts.pods > 0 => Enter(Stopping),
        Deregistering => match (facts.gateway_rows, facts.registration_rows) {
            (None, _) => NORTHBOUND,
            (Some(0), Some(0)) if facts.is_confirmed => Enter(Gone),
            (Some(0), Some(_)) => Do(Work::DeleteRegistration),
            (Some(0), None) => SOUTHBOUND,
            (Some(_), _) => Do(Work::RemoveGatewayRows),
        },
        Gone => Wait("the status to drop the node; then its object is deleted"),
    }
}

/// Whether the node's settings announce it as a gateway. The node reconciler writes them before it asks [`next`]; from `Stopping` on it writes none.
pub fn announces_gateway(phase: Phase, facts: &Facts) -> bool {
    match phase {
        // Only `ClearingFlag` takes the flag away. It is set again only after the status has cleared `gatewayEvacuated`.
        Phase::Pending | Phase::Active | Phase::Parked => {
            facts.is_gateway || (facts.role == Role::Gateway && !facts.looks_evacuated)
        }
        Phase::MovingTraffic => true,
        Phase::ClearingFlag | Phase::RemovingRows | Phase::Evacuated => false,
        Phase::Stopping | Phase::Deregistering | Phase::Gone => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node, its labels and both databases, as simple as the rules allow.
    #[derive(Clone, Debug)]
    struct World {
        phase: Phase,
        facts: Facts,
        /// `enable-chassis-as-gw` in the settings, and on the node.
        flag: (bool, bool),
        /// Other gateways do take the node's ports when they can.
        ports_move: bool,
    }

    impl World {
        fn new(role: Role) -> Self {
            let facts = Facts {
                role,
                gateway_rows: Some(0),
                is_lowered: Some(false),
                movable_ports: Some(0),
                registration_rows: Some(0),
                ..Facts::default()
            };
            let mut world = Self {
                phase: Phase::Pending,
                facts,
                flag: (false, false),
                ports_move: true,
            };
            assert_eq!(world.settle(), Phase::Active);
            world
        }

        /// One look at the node, and what comes of it.
        fn look(&mut self) {
            self.flag.0 = announces_gateway(self.phase, &self.facts);
            self.observe();
            match next(self.phase, &self.facts) {
                Next::Enter(phase) => self.enter(phase),
                Next::Do(Work::LowerPriority) => self.facts.is_lowered = Some(true),
                Next::Do(Work::RestorePriority) => self.facts.is_lowered = Some(false),
                Next::Do(Work::RemoveGatewayRows) => {
                    (self.facts.gateway_rows, self.facts.is_lowered) = (Some(0), Some(false));
                    self.facts.is_confirmed = self.phase == Phase::RemovingRows;
                }
                Next::Do(Work::DeleteRegistration) => {
                    assert_eq!(self.facts.pods, 0, "the registration would be back at once");
                    (self.facts.registration_rows, self.facts.is_confirmed) = (Some(0), true);
                }
                Next::Wait(_) => self.others_act(),
            }
            self.observe();
        }

        /// What must be true whenever a phase begins.
        fn enter(&mut self, phase: Phase) {
            let facts = &self.facts;
            assert!(facts.is_confirmed || !matches!(phase, Phase::Evacuated | Phase::Gone));
            match phase {
                Phase::ClearingFlag => {
                    assert_ne!(facts.role, Role::Gateway);
                    assert!(
                        facts.movable_ports == Some(0) || facts.is_lost,
                        "traffic moves first"
                    );
                }
                Phase::Evacuated if !facts.is_lost => {
                    assert!(!self.flag.1, "a CMS would give the rows back");
                    assert_eq!(
                        (facts.gateway_rows, facts.movable_ports),
                        (Some(0), Some(0))
                    );
                }
                Phase::Stopping if self.phase == Phase::Evacuated => {
                    assert!(facts.is_shown, "somebody waits to read it")
                }
                Phase::Stopping if self.phase <= Phase::Active => {
                    assert_eq!(
                        facts.gateway_rows,
                        Some(0),
                        "its ports move before its pods end"
                    )
                }
                Phase::Deregistering => assert!(facts.pods == 0 && facts.is_shown),
                Phase::Gone => assert_eq!(
                    (facts.gateway_rows, facts.registration_rows),
                    (Some(0), Some(0))
                ),
                Phase::Active => assert_eq!(
                    facts.is_lowered,
                    Some(false),
                    "its traffic would not come back"
                ),
                _ => {}
            }
            self.phase = phase;
            (self.facts.is_shown, self.facts.is_confirmed) = (false, false);
        }

        fn observe(&mut self) {
            let facts = &mut self.facts;
            facts.is_gateway = self.flag.0 || self.flag.1;
            facts.applied = self.flag.0 == self.flag.1 && facts.pods > 0;
            facts.can_lower = facts.gateway_rows != Some(0) && facts.is_lowered == Some(false);
            facts.movable_ports = Some(if facts.can_lower || !self.ports_move {
                3
            } else {
                0
            });
        }

        /// Agent, pods, CMS and status writer, while the controller has nothing to do.
        fn others_act(&mut self) {
            let facts = &mut self.facts;
            facts.is_shown = true;
            facts.looks_evacuated = self.phase >= Phase::Evacuated;
            let runs = self.phase < Phase::Stopping && !facts.is_lost;
            facts.pods = if runs { 2 } else { 0 };
            if runs {
                facts.registration_rows = Some(2);
                self.flag.1 = self.flag.0;
            } else {
                self.flag.1 = false;
            }
            if self.flag.1 && facts.gateway_rows == Some(0) {
                facts.gateway_rows = Some(3);
            }
        }

        fn settle(&mut self) -> Phase {
            for _ in 0..100 {
                self.look();
            }
            self.phase
        }

        fn settle_as(&mut self, role: Role) -> Phase {
            self.facts.role = role;
            self.settle()
        }

        fn settle_parked(&mut self, must_park: bool) -> Phase {
            self.facts.must_park = must_park;
            self.settle()
        }
    }

    #[test]
    fn a_gateway_is_drained_and_comes_back() {
        let mut world = World::new(Role::Gateway);
        assert_eq!(world.settle_as(Role::Chassis), Phase::Evacuated);
        assert_eq!(world.settle_as(Role::Gateway), Phase::Active);
        assert_eq!(
            (world.facts.gateway_rows, world.flag),
            (Some(3), (true, true))
        );
    }

    #[test]
    fn a_parked_gateway_keeps_its_rows_and_gets_its_traffic_back() {
        let mut world = World::new(Role::Gateway);
        assert_eq!(world.settle_parked(true), Phase::Parked);
        assert_eq!(
            (world.facts.gateway_rows, world.facts.movable_ports),
            (Some(3), Some(0))
        );
        world.facts.is_lowered = Some(false); // Another writer gave it the priority back.
        world.settle();
        assert_eq!(world.facts.movable_ports, Some(0));
        assert_eq!(world.settle_parked(false), Phase::Active);
    }

    #[test]
    fn a_priority_that_was_left_low_is_raised() {
        let mut world = World::new(Role::Gateway);
        (world.phase, world.facts.is_lowered) = (Phase::Pending, Some(true));
        assert_eq!(
            (world.settle(), world.facts.is_lowered),
            (Phase::Active, Some(false))
        );
    }

    #[test]
    fn a_parked_gateway_can_be_drained() {
        let mut world = World::new(Role::Gateway);
        world.settle_parked(true);
        assert_eq!(world.settle_as(Role::Chassis), Phase::Evacuated);
    }

    #[test]
    fn a_label_that_comes_back_in_time_keeps_the_node() {
        let mut world = World::new(Role::Gateway);
        world.facts.role = Role::None;
        while world.phase != Phase::Deregistering {
            world.look();
        }
        assert_eq!(world.settle_as(Role::Gateway), Phase::Active);
    }

    #[test]
    fn a_dead_gateway_is_given_up_whether_or_not_others_take_its_ports() {
        for ports_move in [true, false] {
            let mut world = World::new(Role::Gateway);
            (world.facts.is_lost, world.ports_move) = (true, ports_move);
            assert_eq!(world.settle_as(Role::None), Phase::Gone);
        }
    }

    #[test]
    fn a_chassis_that_was_no_gateway_is_never_called_evacuated() {
        let mut world = World::new(Role::Chassis);
        world.facts.role = Role::None;
        while world.phase != Phase::Gone {
            assert_ne!(world.phase, Phase::Evacuated);
            world.look();
        }
    }

    #[test]
    fn nothing_is_deleted_while_the_northbound_cannot_be_read() {
        let mut world = World::new(Role::Chassis);
        world.facts.gateway_rows = None;
        world.settle_as(Role::None);
        assert_eq!(
            (world.facts.pods, world.facts.registration_rows),
            (2, Some(2))
        );
        world.facts.gateway_rows = Some(0);
        assert_eq!(world.settle(), Phase::Gone);
    }

    /// Roles change at any moment and in any order, and others write too. What [`World::enter`] asserts holds all the way, and the end is always right.
    #[test]
    fn whatever_happens_the_node_ends_as_what_it_is_to_be() {
        let mut seed = 1_u64;
        let mut random = move |below: u64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..50_000 {
            let mut world = World::new(Role::Gateway);
            for _ in 0..random(60) {
                match random(10) {
                    0 => {
                        world.facts.role =
                            [Role::None, Role::Chassis, Role::Gateway][random(3) as usize]
                    }
                    1 => world.facts.must_park = random(2) == 0,
                    2 if world.phase != Phase::Gone => world.facts.gateway_rows = Some(1),
                    3 if matches!(world.phase, Phase::Stopping | Phase::Deregistering) => {
                        world.facts.pods = 1
                    }
                    _ => world.look(),
                }
            }
            world.facts.must_park = false;
            let end = world.settle();
            match world.facts.role {
                Role::None => assert_eq!(end, Phase::Gone),
                _ if end == Phase::Gone => {} // The label came back too late: a new object begins a new life.
                Role::Chassis if end == Phase::Active => assert!(!world.flag.1),
                Role::Chassis => {
                    assert_eq!((end, world.facts.gateway_rows), (Phase::Evacuated, Some(0)))
                }
                Role::Gateway => assert!(
                    end == Phase::Active && world.flag.1 && world.facts.is_lowered == Some(false)
                ),
            }
        }
    }
}
