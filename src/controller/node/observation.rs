//! Collects everything that one reconcile knows about a node. Nothing here blocks or writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;

use super::barrier::Passage;
use super::facts::{self, ADDRESSES_UNKNOWN, AddressConflict, PlanError};
use super::gateway_ports::FailoverPlan;
use super::health;
use super::identity::IdentityError;
use super::jobs::Jobs;
use super::phase::{Facts, GatewayRows, PortStatus};
use super::port_move::{Departure, Direction, PortMove, Progress, Tracking};
use super::row_backoff::RowBackoff;
use super::state::NodeState;
use super::undo;
use crate::api::{FailedSuccessor, LastGateway, NodePhase, OVNChassis, OVNChassisNode, Role};
use crate::controller::chassis::budget::Hold;
use crate::controller::chassis::status::is_record_current;
use crate::controller::context::Context;
use crate::controller::databases::DatabaseClients;
use crate::k8s::nodes::is_annotated;
use crate::k8s::{call, earliest, pods};
use crate::model::conditions::node::APPLIED;
use crate::model::ids::{NodeName, SystemId};
use crate::model::names::FORCE_DRAIN_ANNOTATION;

/// A snapshot of one node, taken at the start of a reconcile.
pub struct Observation {
    /// The input of [`super::phase::next`].
    pub facts: Facts,
    pub name: NodeName,
    pub chassis_node: Arc<OVNChassisNode>,
    pub chassis: Arc<OVNChassis>,
    /// `None` once the Node is deleted.
    pub node: Option<Arc<Node>>,
    pub jobs: Jobs,
    /// The names of the DaemonSet pods that are still on the node.
    pub pods: Vec<String>,
    /// Why pods cannot start on the node.
    pub pod_failure: Option<String>,
    pub now: Timestamp,
    pub phase: NodePhase,
    /// How long the node has been in its phase.
    pub phase_age: Duration,
    /// The system-id that the node has or may be assigned.
    pub identity: Result<SystemId, IdentityError>,
    /// The system-id whose database rows belong to the node: see [`facts::owned_system_id`].
    pub id: Option<SystemId>,
    pub databases: Option<Arc<DatabaseClients>>,
    /// `None` while the ports do not have to move, or the databases cannot be read.
    pub failover: Option<FailoverPlan>,
    /// How far the ports have moved, in either direction.
    pub progress: Progress,
    /// Whether the transaction in `progress` may be committed.
    pub passage: Passage,
    /// The names of the nodes that `passage` waits for.
    pub awaited_nodes: Vec<String>,
    /// The entries of `status.drain.failedSuccessors` that still apply.
    pub failed_successors: Vec<FailedSuccessor>,
    /// The number of gateway ports that are bound to the node.
    pub bindings: Option<usize>,
    /// The number of ports that have moved, by the node that hosts them now.
    pub moved_ports: BTreeMap<String, usize>,
    /// Why the databases cannot be read.
    pub database_error: Option<String>,
    /// Why the node keeps a role whose label was removed.
    pub hold: Option<Hold>,
    /// Whether this leader has evaluated the disruption budget. Until then, `hold` is unknown.
    pub is_budget_evaluated: bool,
    pub address_conflict: Option<AddressConflict>,
    /// Why the node's certificate is not signed.
    pub certificate_error: Option<String>,
    /// The user has cordoned or parked the gateway.
    pub wants_parking: bool,
    /// The gateway must give up its ports because it has lost an uplink.
    pub has_lost_uplink: bool,
    /// The hold-down time, from the loss of an uplink until the failback.
    pub hold_down: Option<Duration>,
    /// The node is waiting for the central or another gateway, so its timeout does not run.
    is_blocked: bool,
    /// The delay until the next reconcile, unless an event triggers one earlier.
    requeue_after: Option<Duration>,
}

impl Observation {
    /// Observes a node, and advances the timers in `state`.
    pub fn read(
        ctx: &Context,
        chassis: Arc<OVNChassis>,
        chassis_node: Arc<OVNChassisNode>,
        state: &mut NodeState,
    ) -> Self {
        let now = call::now();
        let shared = ctx.shared_state(&chassis_node.owner());
        let node = ctx.node_of(&chassis_node);
        let node_name = &chassis_node.spec.node_name;

        let pods = ctx
            .pods_on(&chassis_node)
            .iter()
            .filter(|pod| !pods::is_terminated(pod))
            .map(|pod| pod.name_any())
            .collect();
        let database_error = match &shared.databases {
            Some(_) => shared.central.problem.clone(),
            None => Some(ADDRESSES_UNKNOWN.to_owned()),
        };
        let are_databases_unusable = match &shared.databases {
            Some(databases) => {
                databases.northbound.is_server_unusable()
                    || databases.southbound.is_server_unusable()
            }
            None => true,
        };

        let mut observation = Self {
            facts: Facts::default(),
            name: NodeName::new(node_name),
            jobs: facts::find_jobs(ctx, &chassis_node),
            pods,
            pod_failure: shared.pod_failures.get(node_name).cloned(),
            phase: chassis_node.phase(),
            phase_age: state.phase.sync(&chassis_node, now),
            identity: facts::resolve_system_id(ctx, &chassis_node, node.as_deref()),
            id: facts::owned_system_id(ctx, &chassis_node),
            databases: shared.databases.clone(),
            failover: None,
            progress: Progress::default(),
            passage: Passage::default(),
            awaited_nodes: Vec::new(),
            failed_successors: undo::current_failures(&chassis_node, |id| facts::describe(ctx, id)),
            bindings: None,
            moved_ports: BTreeMap::new(),
            database_error,
            is_budget_evaluated: shared.held.is_some(),
            hold: shared
                .held
                .as_ref()
                .and_then(|held| held.get(node_name).cloned()),
            address_conflict: facts::find_address_conflict(ctx, &chassis_node),
            certificate_error: None,
            wants_parking: facts::gateway_wants_parking(ctx, &chassis_node),
            has_lost_uplink: health::must_fail_over(&chassis, &chassis_node),
            hold_down: shared.hold_downs.get(node_name).copied(),
            is_blocked: shared.central.problem.is_some() || are_databases_unusable,
            requeue_after: None,
            now,
            node,
            chassis,
            chassis_node,
        };
        observation.facts.is_confirmed = state.phase.is_confirmed || observation.id.is_none();

        // Each of these uses facts that the previous ones have set.
        observation.read_rows(&mut state.row_backoff);
        observation.read_objects(Duration::from_secs(ctx.settings.dead_agent_wait_seconds));
        observation.read_ports(ctx, &mut state.port_move);

        state.phase.set_blocked(observation.is_blocked);
        state.phase.record_progress(state.port_move.progressed_at());
        observation
    }

    /// Returns whether the node stays a gateway, and has lost an uplink or is in its hold-down.
    pub fn is_parked_for_uplink(&self) -> bool {
        self.facts.role == Role::Gateway && (self.has_lost_uplink || self.hold_down.is_some())
    }

    /// Requests another reconcile after `delay` at the latest.
    pub fn requeue(&mut self, delay: Duration) {
        self.requeue_after = Some(earliest(delay, self.requeue_after));
    }

    /// Returns the action that satisfies all calls of [`Self::requeue`].
    pub fn action(&self) -> Action {
        match self.requeue_after {
            Some(delay) => Action::requeue(delay),
            None => Action::await_change(),
        }
    }

    /// Returns whether `elapsed` has reached `period`. If not, requests a reconcile for that time.
    pub fn is_due_or_requeue(&mut self, elapsed: Duration, period: Duration) -> bool {
        if elapsed >= period {
            return true;
        }
        self.requeue(period - elapsed);
        false
    }

    /// Sets the facts about the node's rows in both databases.
    fn read_rows(&mut self, backoff: &mut RowBackoff) {
        let Some(id) = &self.id else {
            // A node without a system-id has no rows, unless it claims an unverified one.
            if !matches!(self.identity, Err(IdentityError::SouthboundNotSynced)) {
                self.facts.gateway_rows = GatewayRows::Absent;
                self.facts.registration_rows = Some(0);
            }
            self.facts.is_lowered = Some(false);
            self.facts.ports = PortStatus::Vacated;
            self.bindings = Some(0);
            return;
        };
        let Some(databases) = &self.databases else {
            return;
        };

        let northbound = databases
            .northbound
            .read(|index| (index.count(id), index.is_lowered(id)));
        if let Some((rows, is_lowered)) = northbound {
            self.facts.gateway_rows = match rows {
                0 => GatewayRows::Absent,
                _ => GatewayRows::Present,
            };
            self.facts.is_lowered = Some(is_lowered);
        }

        let southbound = databases
            .southbound
            .read(|index| (index.count(id), index.ports_on(id).len()));
        if let Some((rows, bindings)) = southbound {
            self.facts.registration_rows = Some(rows);
            self.bindings = Some(bindings);
        }

        let now = Instant::now();
        backoff.reset_if_expired(now);
        if self.facts.gateway_rows == GatewayRows::Present
            && let Some(delay) = backoff.remaining_delay(self.phase, now)
        {
            self.facts.gateway_rows = GatewayRows::BackingOff;
            self.requeue(delay);
        }
    }

    /// Sets the facts that come from Kubernetes objects. A leaving node that does not respond
    /// counts as lost after `agent_timeout`.
    fn read_objects(&mut self, agent_timeout: Duration) {
        let chassis_node = &self.chassis_node;
        let spec = &chassis_node.spec;
        let entry = self.chassis.node_record(&spec.node_name);
        let leaves = spec.role == Role::None;
        let is_clearing_flag = self.phase == NodePhase::ClearingFlag;

        // The node was a gateway before this controller adopted it, and never had the gateway
        // label. Its traffic has to move first, too.
        let is_adopted_gateway = self.phase <= NodePhase::Active
            && chassis_node.has_gateway_flag()
            && self.facts.gateway_rows == GatewayRows::Present;
        let is_reported_gateway = entry.is_some_and(|entry| entry.gateway);

        let facts = &mut self.facts;
        facts.role = spec.role;
        // A failover does not wait for the chassis reconciler to write `spec.park`.
        facts.must_park = spec.park || self.has_lost_uplink || chassis_node.has_failed_return();
        facts.pods = self.pods.len();
        facts.is_gateway = spec.gateway || (leaves && is_adopted_gateway) || is_reported_gateway;
        facts.is_applied =
            is_applied(chassis_node) || (is_clearing_flag && has_cleared_flag(chassis_node));
        facts.is_status_current = is_record_current(chassis_node, entry);
        facts.is_reported_evacuated = entry.is_some_and(|entry| entry.gateway_evacuated);

        let is_unresponsive = self.node.is_none() || (is_clearing_flag && !facts.is_applied);
        if leaves && is_unresponsive {
            self.facts.is_lost = self.is_due_or_requeue(self.phase_age, agent_timeout);
        }
    }

    /// Sets the facts about the gateway ports, in the phases in which they have to move.
    fn read_ports(&mut self, ctx: &Context, port_move: &mut PortMove) {
        let (Some(databases), Some(id)) = (self.databases.clone(), self.id.clone()) else {
            return;
        };
        let spec = &self.chassis_node.spec;
        let only_for_handover = spec.handover.is_some() && !self.has_lost_uplink;
        let must_park = self.facts.must_park;
        let direction =
            match Tracking::for_node(self.phase, spec.role, must_park, only_for_handover) {
                Tracking::Update(direction) => direction,
                Tracking::Suspend => return port_move.suspend(),
                Tracking::Reset => return port_move.reset(),
            };
        port_move.set_direction(direction);

        for port in port_move.ports() {
            let host = databases
                .southbound
                .read(|index| index.bound_chassis(port).cloned());
            if let Some(host) = host.flatten()
                && (host == id) == (direction == Direction::Back)
            {
                *self
                    .moved_ports
                    .entry(facts::display_name(ctx, &host))
                    .or_default() += 1;
            }
        }

        let progress = match direction {
            Direction::Away => self.read_departure(ctx, &databases, &id, port_move),
            Direction::Back => read_return(&databases, &id, port_move),
        };
        match progress {
            Ok(progress) => self.progress = progress,
            Err(error) => {
                self.database_error = Some(error.to_string());
                return port_move.restart_timeouts();
            }
        }

        let transaction = self.progress.transaction.as_ref();
        if let Some(batch) = transaction.filter(|transaction| transaction.is_batch()) {
            let passed = facts::read_passed_barriers(ctx, &databases, &batch.steps);
            self.passage = port_move.barrier.check(&passed, Instant::now());
        }

        self.facts.ports = self.progress.status;
        self.facts.has_priority_changes = transaction.is_some() && self.passage == Passage::Passed;
        if let Passage::Wait(ids, delay) = self.passage.clone() {
            self.awaited_nodes = ids.iter().map(|id| facts::display_name(ctx, id)).collect();
            self.requeue(delay);
        }
        if let Some(delay) = self.progress.requeue_after {
            self.requeue(delay);
        }
    }

    fn read_departure(
        &mut self,
        ctx: &Context,
        databases: &DatabaseClients,
        id: &SystemId,
        port_move: &mut PortMove,
    ) -> Result<Progress, PlanError> {
        let wants_parking = self.wants_parking || self.is_parked_for_uplink();
        let mut plan =
            facts::read_failover_plan(ctx, databases, id, port_move.ports(), wants_parking)?;

        let stays_gateway = self.facts.role == Role::Gateway;
        if self.phase == NodePhase::MovingTraffic && !stays_gateway && self.holds_last_gateway() {
            // The successor of these ports went down after the drain was allowed to start. They
            // wait for another one.
            plan.bound.extend(plan.stranded_names());
        }

        let input = Departure {
            plan: &plan,
            stays_gateway,
            is_lowered: self.facts.is_lowered == Some(true),
            is_lost: self.facts.is_lost,
            wants_parking,
        };
        let bindings = facts::read_bindings(databases, id);
        let progress = port_move.update_departure(input, &bindings, Instant::now());

        self.is_blocked |= !plan.busy.is_empty();
        self.failover = Some(plan);
        Ok(progress)
    }

    /// Returns the ports that were not claimed in time, by the chassis that should have done so.
    pub fn unclaimed_ports(&self) -> BTreeMap<SystemId, Vec<String>> {
        let mut by_chassis: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for port in &self.progress.unclaimed {
            let chassis = match &self.failover {
                Some(plan) => plan.successors.get(port).and_then(|ids| ids.first()),
                None => self.id.as_ref(),
            };
            if let Some(chassis) = chassis {
                by_chassis
                    .entry(chassis.clone())
                    .or_default()
                    .push(port.clone());
            }
        }
        by_chassis
    }

    /// Returns whether a drain must wait rather than leave ports without a gateway.
    fn holds_last_gateway(&self) -> bool {
        let Some(node) = &self.node else {
            return false;
        };
        self.chassis.last_gateway() == Some(LastGateway::Hold)
            && !is_annotated(node, FORCE_DRAIN_ANNOTATION)
    }
}

fn read_return(
    databases: &DatabaseClients,
    id: &SystemId,
    port_move: &mut PortMove,
) -> Result<Progress, PlanError> {
    let plan = facts::read_return_plan(databases, id)?;
    let bindings = facts::read_bindings(databases, id);
    Ok(port_move.update_return(&plan, &bindings, Instant::now()))
}

/// Returns whether the agent has applied the current generation of the spec.
fn is_applied(chassis_node: &OVNChassisNode) -> bool {
    let status = chassis_node.status.as_ref();
    let Some(generation) = status.and_then(|status| status.observed_generation) else {
        return false;
    };
    chassis_node.has_current_settings() && chassis_node.metadata.generation == Some(generation)
}

/// Returns whether the agent has removed the gateway flag. A drain does not wait for other
/// settings that the agent cannot apply.
fn has_cleared_flag(chassis_node: &OVNChassisNode) -> bool {
    let is_current = chassis_node
        .condition(APPLIED)
        .is_some_and(|applied| applied.observed_generation == chassis_node.metadata.generation);
    let is_cleared = chassis_node
        .observed()
        .is_some_and(|observed| !observed.gateway);

    is_current && !chassis_node.spec.gateway && is_cleared
}
