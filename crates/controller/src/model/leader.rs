//! The two reconcilers without their I/O: the real decisions, written straight to the [`World`].

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{Lifecycle, NodePhase};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::GatewayIndex;
use ovn_chassis_ovn::southbound::ChassisIndex;
use serde_json::{from_value, json};

use super::database::{GATEWAYS, system_id};
use super::extension::{ChassisPass, Extension};
use super::invariants::Monitor;
use super::world::{NODES, World};
use crate::fixtures::time;
use crate::gateway::cloud::{AssessedNode, Cloud, Now};
use crate::gateway::placement::{self, PlacementState};
use crate::gateway::plan::Source;
use crate::health::{Evidence, assess};
use crate::lifecycle::phase::{self, Facts, GatewayRows, Next, Work};
use crate::lifecycle::roles;
use crate::status::tunnels;

const RESYNC_SECONDS: i64 = 10;
/// More writes within one second mean that the reconcilers do not converge.
const MAX_ROUNDS: usize = 100;

/// The world as a leader sees it.
pub struct View<'a> {
    pub world: &'a World,
    pub started_at: i64,
}

impl View<'_> {
    fn assess(&self, index: usize) -> AssessedNode {
        let machine = &self.world.machines[index];
        let mut node = machine.node.clone();
        if machine.is_not_ready(self.world.second) {
            let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
            Arc::make_mut(&mut node).status = from_value(status).unwrap();
        }
        AssessedNode {
            chassis: self.world.chassis.clone(),
            chassis_node: machine.chassis_node.clone(),
            node: Some(node),
            health: assess(Evidence {
                chassis_node: &machine.chassis_node,
                is_node_deleted: false,
                pods: Some(&machine.pods),
                southbound_since: Some(time(self.started_at)),
                now: self.world.now(),
            }),
        }
    }
}

fn monotonic_time(world: &World) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    *EPOCH + Duration::from_secs(world.second.unsigned_abs())
}

fn index_of(id: &SystemId) -> usize {
    id.as_str()[1..].parse().unwrap()
}

impl Cloud for View<'_> {
    fn node(&self, id: &SystemId) -> Option<AssessedNode> {
        Some(self.assess(index_of(id)))
    }

    fn nodes(&self) -> Vec<AssessedNode> {
        (0..NODES).map(|index| self.assess(index)).collect()
    }

    fn has_gateway_besides(&self, name: &str) -> bool {
        let machines = self.world.machines.iter();
        let mut specs = machines.map(|machine| &machine.chassis_node.spec);
        specs.any(|spec| spec.is_gateway() && spec.node_name != name)
    }

    fn northbound<T>(&self, read: impl FnOnce(&GatewayIndex) -> T) -> Result<T, NotSynced> {
        Ok(read(&self.world.databases.northbound.index))
    }

    fn southbound<T>(&self, read: impl FnOnce(&ChassisIndex) -> T) -> Result<T, NotSynced> {
        Ok(read(&self.world.databases.southbound.index))
    }

    fn display_name(&self, id: &SystemId) -> String {
        id.to_string()
    }
}

/// What a leader keeps for one gateway.
#[derive(Default)]
struct NodeState {
    placement: PlacementState,
    is_confirmed: bool,
    requeue_at: Option<i64>,
    heartbeat: i64,
}

#[derive(Default)]
pub struct Leader {
    started_at: i64,
    nodes: [NodeState; GATEWAYS],
    tunnels: tunnels::Tracker,
}

impl Leader {
    pub fn starting_at(second: i64) -> Self {
        Self {
            started_at: second,
            ..Self::default()
        }
    }

    /// Runs the reconciles that a change or a timer has triggered, until none writes anything.
    pub fn run(
        &mut self,
        world: &mut World,
        monitor: &mut Monitor,
        extension: &impl Extension,
    ) -> Result<(), String> {
        let age = world.second - self.started_at;
        if age < 0 {
            return Ok(());
        }
        world.has_changed |= age == 0;
        if age % RESYNC_SECONDS == 0 {
            self.reconcile_chassis(world, monitor, extension)?;
            self.report_tunnels(world);
        }

        for _ in 0..MAX_ROUNDS {
            let has_changed = std::mem::take(&mut world.has_changed);
            if has_changed {
                self.reconcile_chassis(world, monitor, extension)?;
            }
            for index in 0..GATEWAYS {
                let state = &self.nodes[index];
                let is_due = state.requeue_at.is_some_and(|due| due <= world.second);
                let heartbeat = world.machines[index].chassis_node.heartbeat();
                if has_changed || is_due || heartbeat != state.heartbeat {
                    self.reconcile_node(world, monitor, index)?;
                }
            }
            if !world.has_changed {
                return Ok(());
            }
        }
        Err("the reconcilers keep writing".to_owned())
    }

    fn view<'a>(&self, world: &'a World) -> View<'a> {
        let started_at = self.started_at;
        View { world, started_at }
    }

    fn report_tunnels(&mut self, world: &mut World) {
        let cloud = self.view(world);
        let gateways = Vec::from_iter((0..GATEWAYS).map(|index| cloud.assess(index)));
        let stored = &world.chassis.status_or_default().failed_tunnels;
        let now = monotonic_time(world);
        let failed = self.tunnels.update(&cloud, gateways.iter(), stored, now);
        if failed != *stored {
            let chassis = Arc::make_mut(&mut world.chassis);
            chassis.status.get_or_insert_default().failed_tunnels = failed;
        }
    }

    fn reconcile_chassis(
        &self,
        world: &mut World,
        monitor: &Monitor,
        extension: &impl Extension,
    ) -> Result<(), String> {
        let predict_drain = |world: &World, id: &SystemId| {
            let cloud = self.view(world);
            let source = Source::new(&cloud, &cloud.node(id)?, id, world.now());
            source.predict_drain().ok()
        };
        let cloud = self.view(world);
        let nodes = cloud.nodes();
        let requests = nodes.iter().enumerate().map(|(index, node)| {
            roles::Request::new(&cloud, node, Some(system_id(index)), node.selected_role())
        });
        let lookup = |id: &SystemId| predict_drain(world, id);
        let roles = roles::plan(&Vec::from_iter(requests), &lookup);

        let pass = ChassisPass {
            nodes,
            roles: &roles,
            southbound_since: time(self.started_at),
            predict_drain: &predict_drain,
            monitor,
        };
        if extension.reconcile(world, pass)?.is_break() {
            return self.reconcile_chassis(world, monitor, extension);
        }

        for (index, decision) in roles.iter().enumerate() {
            let chassis_node = &mut world.machines[index].chassis_node;
            if chassis_node.spec.role != decision.role {
                Arc::make_mut(chassis_node).spec.role = decision.role;
                world.log(format_args!("node {index}: {:?}", decision.role));
                world.has_changed = true;
            }
        }
        Ok(())
    }

    /// Takes one step for a gateway.
    fn reconcile_node(
        &mut self,
        world: &mut World,
        monitor: &mut Monitor,
        index: usize,
    ) -> Result<(), String> {
        let now = Now {
            wall: world.now(),
            monotonic: monotonic_time(world),
        };
        let id = system_id(index);
        let cloud = self.view(world);
        let node = cloud.assess(index);
        let chassis_node = &node.chassis_node;

        let state = &mut self.nodes[index];
        let placement = placement::decide(&cloud, &node, &id, false, &mut state.placement, now);
        let delay = placement.requeue.delay.map(|delay| delay.as_secs() as i64);
        state.requeue_at = delay.map(|delay| world.second + delay.max(1));
        state.heartbeat = chassis_node.heartbeat();

        let northbound = &world.databases.northbound.index;
        let mut facts = Facts {
            role: chassis_node.spec.role,
            needs_evacuation: chassis_node.spec.gateway_flag.is_set(),
            is_applied: world.machines[index].can_report(),
            is_status_current: true,
            is_confirmed: state.is_confirmed,
            is_lowered: Some(northbound.is_lowered(&id)),
            gateway_rows: match northbound.count(&id) {
                0 => GatewayRows::Absent,
                _ => GatewayRows::Present,
            },
            ..Facts::default()
        };
        facts.add_placement(&placement);

        let phase = chassis_node.phase();
        let wants_flag = phase::wants_gateway_flag(phase, &facts);
        // The status of the OVNChassis keeps a node a gateway until it is evacuated.
        facts.needs_evacuation |= phase.is_giving_up_ports() && !chassis_node.keeps_rows();
        if wants_flag != chassis_node.spec.gateway_flag.is_set() {
            let machine = &mut world.machines[index];
            Arc::make_mut(&mut machine.chassis_node)
                .spec
                .gateway_flag
                .set(wants_flag);
            world.has_changed = true;
            return Ok(());
        }
        if placement.status != chassis_node.lifecycle().placement {
            let status = &placement.status;
            let failures = Vec::from_iter(status.failed_successors.iter().map(|f| &f.system_id));
            let summary = (
                placement.cause(),
                status.port_move,
                status.missed_heartbeat,
                failures,
                &status.probe_failures,
            );
            world.log(format_args!("node {index}: {summary:?}"));
            lifecycle(world, index).placement = placement.status;
            return Ok(());
        }

        let port_move = &mut state.placement.port_move;
        match phase::next(phase, &facts) {
            Next::Enter(next) => {
                world.log(format_args!("node {index}: {next}"));
                lifecycle(world, index).phase = Some(next);
                state.is_confirmed = false;
            }
            Next::Do(Work::ChangePriorities) => {
                let transaction = placement.port_move.transaction().unwrap();
                monitor.commit(world, index, transaction)?;
                port_move.record_commit(transaction, now.monotonic);
            }
            Next::Do(_) => {
                world.databases.evacuate(&id);
                world.has_changed = true;
                state.is_confirmed = phase == NodePhase::RemovingRows;
            }
            Next::Wait(_) if !placement.assignments.is_empty() => {
                for (node, transfers) in placement.assignments {
                    let index = index_of(&SystemId::new(&node.spec.node_name));
                    lifecycle(world, index).transfers = transfers;
                }
            }
            Next::Wait(_) => {
                for (id, must_recompute) in &placement.sync_requests {
                    lifecycle(world, index_of(id)).request_sync(*must_recompute);
                }
            }
        }
        Ok(())
    }
}

/// Returns `status.lifecycle` of a node for a write.
fn lifecycle(world: &mut World, index: usize) -> &mut Lifecycle {
    world.has_changed = true;
    world.machines[index]
        .status()
        .lifecycle
        .get_or_insert_default()
}
