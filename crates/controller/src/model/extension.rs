//! How the tests of another crate add a [provisioner](crate::provisioner) to the model.

use std::convert::Infallible;
use std::fmt::Debug;
use std::ops::ControlFlow;

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;

use super::invariants::Monitor;
use super::world::World;
use crate::gateway::cloud::AssessedNode;
use crate::gateway::plan::successors::MovePlan;
use crate::lifecycle::roles::Decision;

/// A provisioner's events, decisions and invariants.
pub trait Extension {
    type Event: Clone + Debug;

    /// Adapts a new world, which is in sidecar mode.
    fn new(world: &mut World) -> Self;

    fn apply(&mut self, _world: &World, _event: &Self::Event) {}

    /// Takes its part in the chassis reconciler, before the roles are written. `Break` starts the
    /// reconcile again.
    fn reconcile(&self, _: &mut World, _: ChassisPass<'_>) -> Result<ControlFlow<()>, String> {
        Ok(ControlFlow::Continue(()))
    }

    /// Is called when a history has ended, and all its faults with it.
    fn repair(&mut self) {}

    /// Checks that its own work has ended.
    fn check_converged(&self, _world: &World) -> Result<(), String> {
        Ok(())
    }
}

/// What the chassis reconciler has read and decided. Nodes are in the order of their indexes.
pub struct ChassisPass<'a> {
    pub nodes: Vec<AssessedNode>,
    pub roles: &'a [Decision],
    pub southbound_since: Timestamp,
    /// Returns where a drain would move the ports of a chassis.
    pub predict_drain: &'a dyn Fn(&World, &SystemId) -> Option<MovePlan>,
    pub monitor: &'a Monitor,
}

/// Sidecar mode, which adds nothing.
pub struct Sidecar;

impl Extension for Sidecar {
    type Event = Infallible;

    fn new(_: &mut World) -> Self {
        Self
    }
}
