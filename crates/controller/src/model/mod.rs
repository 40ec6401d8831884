//! A model test of gateway placement: random requests and faults in virtual time.
//!
//! [`world`] models the nodes in sidecar mode, their agents and OVN. `leader` drives the real
//! assessment, role, placement and phase functions against it, and [`invariants`] checks the actual
//! state of the model, not the reported one. [`histories`] generates the events, and `tests` has
//! the test cases. `make model` runs more histories, and random ones.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

pub mod connections;
pub mod database;
pub mod extension;
pub mod histories;
pub mod invariants;
pub(crate) mod leader;
pub mod world;

use ovn_chassis_api::{NodePhase, StopResponse};

use self::connections::Connections;
use self::database::Databases;
use self::extension::Extension;
use self::invariants::Monitor;
use self::leader::Leader;
use self::world::{Fault, Request, World};

/// Enough for all gateways to restart in turn, each with the longest hold-down time.
const CONVERGENCE_SECONDS: i64 = 3600;

/// Something that happens to the cloud. Nodes are given by their index.
#[derive(Clone, Debug)]
pub enum Event<X> {
    /// A fault begins, and ends after this many seconds.
    Fail(usize, Fault, i64),
    /// The node's daemons are restarted without warning.
    Restart(usize),
    /// The same, after the preStop hook has waited for the gateway's ports.
    Stop(usize),
    /// From now on, the node's reports are this many seconds late.
    Lag(usize, i64),
    /// The upstream router answers no probe for this many seconds.
    RouterDown(i64),
    /// For this many seconds, a flood follows the first port from gateway to gateway.
    Flood(i64),
    Ask(usize, Request),
    NewLeader,
    /// An event of the [`Extension`].
    Extension(X),
}

pub struct Simulation<E> {
    pub world: World,
    pub connections: Connections,
    pub extension: E,
    leader: Leader,
    monitor: Monitor,
}

impl<E: Extension> Default for Simulation<E> {
    fn default() -> Self {
        let mut world = World::default();
        Self {
            extension: E::new(&mut world),
            world,
            connections: Connections::default(),
            leader: Leader::default(),
            monitor: Monitor::default(),
        }
    }
}

impl<E: Extension> Simulation<E> {
    /// `ports` has the gateways of each port, in order of priority.
    pub fn with_ports(ports: &[&[usize]]) -> Self {
        let mut simulation = Self::default();
        simulation.world.databases = Databases::new(ports);
        simulation
    }

    fn tick(&mut self) -> Result<(), String> {
        self.world.tick();
        self.connections.tick(&mut self.world);
        self.leader
            .run(&mut self.world, &mut self.monitor, &self.extension)?;
        invariants::check_failure_causes(&self.world)?;
        invariants::check_tunnels(&self.world)?;
        self.monitor.check_ports(&self.world)
    }

    fn advance(&mut self, seconds: i64) -> Result<(), String> {
        (0..seconds).try_for_each(|_| self.tick())
    }

    pub fn wait(&mut self, seconds: i64) {
        self.advance(seconds).unwrap();
    }

    pub fn apply(&mut self, event: &Event<E::Event>) {
        let world = &mut self.world;
        match *event {
            Event::Fail(node, fault, seconds) => world.fail(node, fault, seconds),
            Event::Restart(node) => world.restart(node),
            Event::Stop(node) => world.stop(node),
            Event::Lag(node, seconds) => world.machines[node].lag = seconds,
            Event::RouterDown(seconds) => world.router_up_at = world.second + seconds,
            Event::Flood(seconds) => world.flood_ends_at = world.second + seconds,
            Event::Ask(node, request) => world.ask(node, request),
            Event::NewLeader => self.leader = Leader::starting_at(world.second + 5),
            Event::Extension(ref event) => {
                self.extension.apply(world, event);
                world.has_changed = true;
            }
        }
    }

    /// Runs the events, each after its delay in seconds. Then ends all faults and requests.
    pub fn run(&mut self, history: &[(i64, Event<E::Event>)]) -> Result<(), String> {
        for (delay, event) in history {
            self.advance(*delay)?;
            self.world.log(format_args!("{event:?}"));
            self.apply(event);
        }
        self.advance(200)?;

        self.world.repair();
        self.extension.repair();
        for _ in 0..CONVERGENCE_SECONDS {
            self.tick()?;
            if self.check_converged().is_ok() {
                break;
            }
        }
        self.check_converged()
    }

    fn check_converged(&self) -> Result<(), String> {
        invariants::check_converged(&self.world)?;
        self.extension.check_converged(&self.world)
    }

    /// Starts the node's hook, and runs until the stop is allowed. That must take at most
    /// `seconds`.
    #[track_caller]
    pub fn stop(&mut self, node: usize, seconds: i64) -> StopResponse {
        self.apply(&Event::Stop(node));
        for _ in 0..seconds {
            self.wait(1);
            let response = self.world.machines[node].chassis_node.stop_response();
            if let Some(response) = response.filter(|response| response.allowed) {
                return response.clone();
            }
        }
        panic!("the hook still waits:\n{}", self.world.history.join("\n"));
    }

    pub fn phase(&self, node: usize) -> NodePhase {
        self.world.machines[node].chassis_node.phase()
    }

    pub fn count_ports(&self, node: usize) -> usize {
        let ports = self.world.databases.ports.iter();
        ports.filter(|port| port.host == Some(node)).count()
    }
}

#[cfg(test)]
mod tests;
