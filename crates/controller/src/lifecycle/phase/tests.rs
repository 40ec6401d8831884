use super::*;

/// A minimal model of a node, its labels and both databases.
#[derive(Clone, Debug)]
struct Model {
    phase: Phase,
    facts: Facts,
    /// `enable-chassis-as-gw` in the node's spec.
    flag_in_spec: bool,
    /// `enable-chassis-as-gw` as the agent has applied it.
    flag_on_node: bool,
    /// Whether other gateways take over the node's ports when they can.
    ports_move: bool,
}

impl Model {
    fn new(role: Role) -> Self {
        let facts = Facts {
            role,
            gateway_rows: GatewayRows::Absent,
            is_lowered: Some(false),
            ports: PortStatus::Vacated,
            registration_rows: Some(0),
            ..Facts::default()
        };
        let mut model = Self {
            phase: Phase::Pending,
            facts,
            flag_in_spec: false,
            flag_on_node: false,
            ports_move: true,
        };
        assert_eq!(model.settle(), Phase::Active);
        model
    }

    /// Runs one reconcile and applies its effects.
    fn reconcile(&mut self) {
        self.flag_in_spec = wants_gateway_flag(self.phase, &self.facts);
        self.observe();

        match next(self.phase, &self.facts) {
            Next::Enter(phase) => self.enter(phase),
            Next::Do(Work::ChangePriorities) => {
                self.facts.is_lowered = Some(self.phase != Phase::Returning);
            }
            Next::Do(Work::RemoveGatewayRows) => {
                self.facts.gateway_rows = GatewayRows::Absent;
                self.facts.is_lowered = Some(false);
                self.facts.is_confirmed = self.phase == Phase::RemovingRows;
            }
            Next::Do(Work::DeleteRegistration) => {
                assert_eq!(
                    self.facts.pods,
                    Some(0),
                    "ovn-controller would register again"
                );
                self.facts.registration_rows = Some(0);
                self.facts.is_confirmed = true;
            }
            Next::Wait(_) => self.run_other_components(),
        }
        self.observe();
    }

    /// Asserts the preconditions of a phase and enters it.
    fn enter(&mut self, phase: Phase) {
        let facts = &self.facts;
        assert!(facts.is_confirmed || !matches!(phase, Phase::Evacuated | Phase::Gone));

        match phase {
            Phase::ClearingFlag => {
                assert_ne!(facts.role, Role::Gateway);
                assert!(
                    facts.ports == PortStatus::Vacated || facts.is_lost,
                    "traffic must move first"
                );
            }
            Phase::Evacuated if !facts.is_lost => {
                assert!(!self.flag_on_node, "a CMS would recreate the rows");
                assert_eq!(facts.gateway_rows, GatewayRows::Absent);
                assert_eq!(facts.ports, PortStatus::Vacated);
            }
            Phase::Stopping if self.phase == Phase::Evacuated => {
                assert!(facts.is_status_current, "a client may wait for the result");
            }
            Phase::Stopping if self.phase.is_in_service() => {
                assert_eq!(
                    facts.gateway_rows,
                    GatewayRows::Absent,
                    "ports must move before the pods terminate"
                );
            }
            Phase::Deregistering => assert!(facts.pods == Some(0) && facts.is_status_current),
            Phase::Gone => {
                assert_eq!(facts.gateway_rows, GatewayRows::Absent);
                assert_eq!(facts.registration_rows, Some(0));
            }
            Phase::Active => assert_eq!(facts.is_lowered, Some(false), "traffic would not return"),
            _ => {}
        }

        self.phase = phase;
        self.facts.is_status_current = false;
        self.facts.is_confirmed = false;
    }

    fn observe(&mut self) {
        let facts = &mut self.facts;
        facts.needs_evacuation = self.flag_in_spec || self.flag_on_node;
        facts.is_applied = self.flag_in_spec == self.flag_on_node && facts.pods > Some(0);

        let is_returning = self.phase == Phase::Returning;
        let has_rows = facts.gateway_rows != GatewayRows::Absent;
        let is_moving_away = self.phase != Phase::Parked || facts.must_park;
        let should_lower = is_moving_away && has_rows && facts.is_lowered == Some(false);
        facts.ports = match facts.is_lowered {
            Some(true) if is_returning => PortStatus::Returning,
            _ if is_returning => PortStatus::Returned,
            _ if should_lower || !self.ports_move => PortStatus::Bound,
            _ => PortStatus::Vacated,
        };
        facts.has_priority_changes = match facts.ports {
            PortStatus::Returning => true,
            PortStatus::Returned => false,
            _ => should_lower,
        };
    }

    /// Simulates the agent, the pods, the CMS and the status writer while the controller waits.
    fn run_other_components(&mut self) {
        let facts = &mut self.facts;
        facts.is_status_current = true;
        facts.is_reported_evacuated =
            self.phase == Phase::Evacuated || self.phase.is_shutting_down();

        if !self.phase.is_shutting_down() && !facts.is_lost {
            facts.pods = Some(2);
            facts.registration_rows = Some(2);
            self.flag_on_node = self.flag_in_spec;
        } else {
            facts.pods = Some(0);
            self.flag_on_node = false;
        }

        if self.flag_on_node && facts.gateway_rows == GatewayRows::Absent {
            facts.gateway_rows = GatewayRows::Present;
        }
    }

    fn settle(&mut self) -> Phase {
        for _ in 0..100 {
            self.reconcile();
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
fn drained_gateway_returns() {
    let mut model = Model::new(Role::Gateway);
    assert_eq!(model.settle_as(Role::Chassis), Phase::Evacuated);
    assert_eq!(model.settle_as(Role::Gateway), Phase::Active);
    assert_eq!(model.facts.gateway_rows, GatewayRows::Present);
    assert!(model.flag_in_spec && model.flag_on_node);
}

#[test]
fn parked_gateway_keeps_its_rows() {
    let mut model = Model::new(Role::Gateway);
    assert_eq!(model.settle_parked(true), Phase::Parked);
    assert_eq!(model.facts.gateway_rows, GatewayRows::Present);
    assert_eq!(model.facts.ports, PortStatus::Vacated);

    // Another client restores the priority.
    model.facts.is_lowered = Some(false);
    model.settle();
    assert_eq!(model.facts.ports, PortStatus::Vacated);

    assert_eq!(model.settle_parked(false), Phase::Active);
}

#[test]
fn host_of_external_ports_is_parked_without_a_drain() {
    let mut model = Model::new(Role::Chassis);
    model.facts.gateway_rows = GatewayRows::Present;
    assert_eq!(model.settle_parked(true), Phase::Parked);
    assert_eq!(model.facts.is_lowered, Some(true));
    assert!(!model.flag_in_spec);

    assert_eq!(model.settle_parked(false), Phase::Active);
    assert_eq!(model.facts.gateway_rows, GatewayRows::Present);
}

#[test]
fn restores_leftover_priority() {
    for phase in [Phase::Pending, Phase::Active] {
        let mut model = Model::new(Role::Gateway);
        model.phase = phase;
        model.facts.is_lowered = Some(true);

        assert_eq!(model.settle(), Phase::Active);
        assert_eq!(model.facts.is_lowered, Some(false));
    }
}

#[test]
fn parked_gateway_can_be_drained() {
    let mut model = Model::new(Role::Gateway);
    model.settle_parked(true);
    assert_eq!(model.settle_as(Role::Chassis), Phase::Evacuated);
}

#[test]
fn restored_label_keeps_node() {
    let mut model = Model::new(Role::Gateway);
    model.facts.role = Role::None;
    while model.phase != Phase::Deregistering {
        model.reconcile();
    }
    assert_eq!(model.settle_as(Role::Gateway), Phase::Active);
}

#[test]
fn restored_label_does_not_wait_for_the_reporter() {
    let facts = Facts {
        role: Role::Gateway,
        awaits_reporter: true,
        ..Facts::default()
    };
    for phase in [Phase::ClearingFlag, Phase::RemovingRows] {
        assert_eq!(next(phase, &facts), Next::Enter(Phase::Parked), "{phase}");
    }
}

#[test]
fn lost_gateway_always_leaves() {
    for ports_move in [true, false] {
        let mut model = Model::new(Role::Gateway);
        model.facts.is_lost = true;
        model.ports_move = ports_move;
        assert_eq!(model.settle_as(Role::None), Phase::Gone);
    }
}

#[test]
fn non_gateway_skips_evacuated() {
    let mut model = Model::new(Role::Chassis);
    model.facts.role = Role::None;
    while model.phase != Phase::Gone {
        assert_ne!(model.phase, Phase::Evacuated);
        model.reconcile();
    }
}

#[test]
fn removal_waits_for_northbound() {
    let mut model = Model::new(Role::Chassis);
    model.facts.gateway_rows = GatewayRows::Unknown;
    model.settle_as(Role::None);
    assert_eq!(model.facts.pods, Some(2));
    assert_eq!(model.facts.registration_rows, Some(2));

    model.facts.gateway_rows = GatewayRows::Absent;
    assert_eq!(model.settle(), Phase::Gone);
}

#[test]
fn rows_in_backoff_do_not_block() {
    let facts = Facts {
        role: Role::None,
        gateway_rows: GatewayRows::BackingOff,
        ports: PortStatus::Vacated,
        pods: Some(0),
        registration_rows: Some(0),
        is_confirmed: true,
        is_status_current: true,
        ..Facts::default()
    };
    assert_eq!(
        next(Phase::RemovingRows, &facts),
        Next::Enter(Phase::Evacuated)
    );
    assert_eq!(next(Phase::Deregistering, &facts), Next::Enter(Phase::Gone));

    let facts = Facts {
        role: Role::Chassis,
        ..facts
    };
    assert!(matches!(next(Phase::Evacuated, &facts), Next::Wait(_)));
}

/// A linear congruential generator, so that every run checks the same sequences.
struct Lcg(u64);

impl Lcg {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// Roles change at random, and other clients write too. The preconditions in [`Model::enter`] must
/// hold throughout, and the node must end up in its requested role.
#[test]
fn converges_after_random_changes() {
    const ROLES: [Role; 3] = [Role::None, Role::Chassis, Role::Gateway];
    let mut random = Lcg(1);

    for _ in 0..50_000 {
        let mut model = Model::new(Role::Gateway);
        for _ in 0..random.below(60) {
            match random.below(10) {
                0 => model.facts.role = ROLES[random.below(3) as usize],
                1 => model.facts.must_park = random.below(2) == 0,
                2 if model.phase != Phase::Gone => model.facts.gateway_rows = GatewayRows::Present,
                3 if matches!(model.phase, Phase::Stopping | Phase::Deregistering) => {
                    model.facts.pods = Some(1);
                }
                _ => model.reconcile(),
            }
        }

        let phase = model.settle_parked(false);
        match model.facts.role {
            Role::None => assert_eq!(phase, Phase::Gone),
            // The label returned too late. The node starts over with a new OVNChassisNode.
            _ if phase == Phase::Gone => {}
            Role::Chassis if phase == Phase::Active => assert!(!model.flag_on_node),
            Role::Chassis => {
                assert_eq!(phase, Phase::Evacuated);
                assert_eq!(model.facts.gateway_rows, GatewayRows::Absent);
            }
            Role::Gateway => {
                assert_eq!(phase, Phase::Active);
                assert!(model.flag_on_node);
                assert_eq!(model.facts.is_lowered, Some(false));
            }
        }
    }
}
