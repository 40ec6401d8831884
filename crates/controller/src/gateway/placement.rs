//! Decides, for one node, what to store about its gateway ports and which priorities to change.
//! Pure. The caller passes the time, and stores [`Placement::status`] before it acts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::names::FORCE_DRAIN_ANNOTATION;
use ovn_chassis_api::{
    LastGateway, MoveState, NodePhase, ParkingCause, PlacementStatus, ProbeState,
};
use ovn_chassis_runtime::k8s::nodes::is_annotated;
use ovn_chassis_runtime::ops::PolicyTimer;

use super::announcements::Arrivals;
use super::bfd;
use super::claims::CLAIM_TIMEOUT;
use super::cloud::{AssessedNode, Cloud, Now};
use super::gate::{self, Clearance};
use super::parking::{self, Findings};
use super::plans::{self, PlanError, Source};
use super::port_move::{Departure, PortMove, PortStatus, Progress, Tracking};
use super::release::{PendingRelease, Release};
use super::stop;
use super::successors::FailoverPlan;
use super::transaction::{Direction, Transaction};
use super::transfers::{self, Assignment, Transfers, Wait};
use super::undo;
use super::wait::time_until;
use super::witnesses::{Inquiries, find_witnesses};
use crate::health::DaemonState;

/// How long an agent may send no heartbeat. It sends one every ten seconds.
const HEARTBEAT_TIMEOUT: PolicyTimer =
    PolicyTimer::new("HEARTBEAT_TIMEOUT", Duration::from_secs(30));
/// How often to check while a restart is awaited. No event signals that one has taken too long.
const RESTART_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check a blocked move or a probe without answers. Both can last for days.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What is kept for one node between decisions. A new leader starts without it.
#[derive(Clone, Debug, Default)]
pub struct PlacementState {
    pub port_move: PortMove,
    transfers: Transfers,
    /// The latest `status.heartbeat`, and when it was first seen.
    heartbeat: Option<(i64, Instant)>,
    inquiries: Inquiries,
    arrivals: Arrivals,
    release: Release,
    /// Since when the move cannot be planned.
    unplanned_since: Option<Instant>,
}

/// The result of [`decide`].
#[derive(Debug, Default)]
pub struct Placement {
    pub status: PlacementStatus,
    /// The node must give up its ports at once.
    pub has_outage: bool,
    /// `None` while the ports do not have to leave, or the databases cannot be read.
    pub departure: Option<FailoverPlan>,
    /// How far the ports have moved, in either direction.
    pub progress: Progress,
    /// Whether the transaction in `progress` may be committed.
    pub clearance: Clearance,
    /// The chassis whose agents have to be asked to pass a barrier.
    pub unasked: BTreeSet<SystemId>,
    /// The move waits for a transfer of connections.
    pub is_transferring: bool,
    /// The transfers that have to be requested or withdrawn.
    pub assignments: Vec<Assignment>,
    /// Set while the end of the move waits for the old gateways.
    pub release: Option<PendingRelease>,
    /// The number of ports that have moved.
    pub moved_ports: usize,
    /// Why the move cannot be planned.
    pub error: Option<String>,
    /// When the result may change without an event that triggers a reconcile.
    pub requeue_after: Option<Duration>,
}

impl Placement {
    /// The priority changes to commit now.
    pub fn transaction(&self) -> Option<&Transaction> {
        let transaction = self.progress.transaction.as_ref();
        let cleared = transaction.filter(|_| self.clearance == Clearance::Granted);
        cleared.filter(|transaction| !(transaction.is_batch() && self.is_transferring))
    }

    /// Whether the move waits for other nodes, so that its deadline does not run.
    pub fn is_waiting_for_others(&self) -> bool {
        let mut plans = self.departure.iter();
        plans.any(|plan| !plan.busy.is_empty())
            || matches!(self.clearance, Clearance::Restarts(_) | Clearance::Busy(..))
            || self.is_transferring
            || self.release.is_some()
    }

    /// The chassis whose agents have to be asked to pass a barrier, each with whether its
    /// ovn-controller has to recompute its flows first.
    pub fn barrier_requests(&self) -> BTreeMap<&SystemId, bool> {
        let mut requests = BTreeMap::from_iter(self.unasked.iter().map(|id| (id, false)));
        let released = self.release.iter().flat_map(|pending| &pending.unasked);
        requests.extend(released.map(|id| (id, true)));
        requests
    }

    /// Keeps a move from ending although its ports have arrived.
    fn delay_end(&mut self) {
        self.progress.status = match self.progress.status {
            PortStatus::Vacated => PortStatus::Settling,
            PortStatus::Returned => PortStatus::Returning,
            status => status,
        };
    }

    /// Why the node is parked, if it is.
    pub fn cause(&self) -> Option<ParkingCause> {
        Some(self.status.parking.as_ref()?.cause)
    }

    fn requeue(&mut self, delay: Option<Duration>) {
        self.requeue_after = self.requeue_after.into_iter().chain(delay).min();
    }
}

/// Decides on the node whose database rows have the name `id`.
///
/// `is_lost` tells that the node leaves and is no longer waited for.
pub fn decide(
    cloud: &impl Cloud,
    node: &AssessedNode,
    id: &SystemId,
    is_lost: bool,
    state: &mut PlacementState,
    now: Now,
) -> Placement {
    let source = Source::new(cloud, node, id, now.wall);
    let findings = Findings {
        has_outage: source.outage.is_some(),
        has_failed_return: source.has_failed_return(),
    };
    let (parking, hold_down) = parking::decide(node, findings, now.wall);

    let stored = &node.chassis_node.lifecycle().placement;
    let has_rows = cloud.northbound(|index| index.count(id) > 0);
    let mut placement = Placement {
        status: PlacementStatus {
            has_gateway_rows: has_rows.unwrap_or(stored.has_gateway_rows),
            missed_heartbeat: None,
            probe_failures: Vec::new(),
            lost_bfd: bfd::has_lost_sessions(cloud, node, id),
            parking,
            hold_down,
            port_move: None,
            failed_successors: source.failures.clone(),
            announcements: state.arrivals.update(cloud, node, id, now.monotonic),
            last_transfer: None,
            stop_response: None,
        },
        has_outage: findings.has_outage,
        assignments: Vec::from_iter(transfers::plan_withdrawal(cloud, &node.chassis_node)),
        ..Placement::default()
    };
    placement.requeue(state.arrivals.time_to_expiry(now.monotonic));
    check_heartbeat(node, &mut placement, state, now.monotonic);
    check_probes(cloud, node, &mut placement, state);
    schedule_parking(node, &mut placement, now.wall);

    let mut mover = Mover {
        cloud,
        node,
        id,
        source,
        is_lost,
        port_move: &mut state.port_move,
        now: now.monotonic,
    };
    let result = mover.advance(&mut placement);
    if state.transfers.summary.status.is_none() {
        state
            .transfers
            .summary
            .status
            .clone_from(&stored.last_transfer);
    }
    if result.is_ok() {
        mover.await_transfers(&mut placement, &mut state.transfers, now);
        mover.await_release(&mut placement, &mut state.release);
    }
    if mover.has_ended(&placement, result.is_ok()) {
        state.port_move.end();
        state.transfers.end_move(now.wall);
    }
    placement.status.last_transfer = state.transfers.summary.status.clone();

    placement.error = result.err().map(|error| error.to_string());
    answer_stop_request(node, &mut placement, &state.port_move, now.monotonic);
    if placement.error.is_none() {
        state.unplanned_since = None;
        return placement;
    }

    state.port_move.claims.restart_timeouts();
    // A batch may be on its way. But the rollout that it holds up may be the cure for the error.
    let since = *state.unplanned_since.get_or_insert(now.monotonic);
    let time_left = time_until(since + CLAIM_TIMEOUT.get(), now.monotonic);
    placement.status.port_move = time_left.and(stored.port_move);
    placement.requeue(time_left);
    placement
}

fn answer_stop_request(
    node: &AssessedNode,
    placement: &mut Placement,
    port_move: &PortMove,
    now: Instant,
) {
    let is_northd_down = port_move.claims.is_northd_down(now);
    let obstacle = match &placement.clearance {
        Clearance::Blocked(obstacle) => Some(obstacle.as_str()),
        _ => is_northd_down.then_some("ovn-northd does not process the new priorities"),
    };
    // The return of another gateway also takes ports from this one, and then their last connections.
    let has_transfers = !node.chassis_node.lifecycle().transfers.is_empty();
    let current = stop::Move {
        status: &placement.status,
        plan: placement.departure.as_ref(),
        ports: placement.progress.status,
        is_transferring: placement.is_transferring || has_transfers,
        obstacle,
        error: placement.error.as_deref(),
    };
    placement.status.stop_response = stop::respond(node, &current);
}

/// Marks the latest heartbeat as missed once it is too old.
///
/// The mark is stored only if the object is unchanged, so a watch that is stuck expires nothing.
fn check_heartbeat(
    node: &AssessedNode,
    placement: &mut Placement,
    state: &mut PlacementState,
    now: Instant,
) {
    if !placement.status.has_gateway_rows {
        state.heartbeat = None;
        return;
    }

    let heartbeat = node.chassis_node.heartbeat();
    state.heartbeat.take_if(|(seen, _)| *seen != heartbeat);
    let (_, seen_at) = *state.heartbeat.get_or_insert((heartbeat, now));
    let time_left = time_until(seen_at + HEARTBEAT_TIMEOUT.get(), now);

    let stored = node.chassis_node.lifecycle().placement.missed_heartbeat;
    let is_missed = time_left.is_none() || stored == Some(heartbeat);
    placement.status.missed_heartbeat = is_missed.then_some(heartbeat);
    placement.requeue(time_left);
}

/// Marks the probes that fail only on this node. The assessment reads the stored mark.
fn check_probes(
    cloud: &impl Cloud,
    node: &AssessedNode,
    placement: &mut Placement,
    state: &mut PlacementState,
) {
    let testimony = find_witnesses(cloud, node, &state.inquiries);
    state.inquiries = testimony.inquiries;
    placement.unasked = testimony.unasked;

    // Only the gateways that share a port with the node trigger its reconcile.
    let mut probes = node.chassis_node.probes().iter();
    if probes.any(|probe| probe.state == ProbeState::Unanswered) || !testimony.failures.is_empty() {
        placement.requeue(Some(BLOCKED_POLL_INTERVAL));
    }
    placement.status.probe_failures = testimony.failures;
}

/// Requests another decision for the times at which [`parking::decide`] may have another result.
fn schedule_parking(node: &AssessedNode, placement: &mut Placement, now: Timestamp) {
    let parking = placement.status.parking.as_ref();
    let until = parking.and_then(|parking| parking.until.as_ref());
    let time_left = until.and_then(|until| until.0.duration_since(now).try_into().ok());

    let health = &node.health;
    let may_fail = placement.status.has_gateway_rows && health.ovs != DaemonState::Ready;
    if health.is_restarting && (may_fail || parking.is_some()) {
        placement.requeue(Some(RESTART_POLL_INTERVAL));
    }
    placement.requeue(time_left);
}

/// The part of [`decide`] that moves ports.
struct Mover<'a, C> {
    cloud: &'a C,
    node: &'a AssessedNode,
    id: &'a SystemId,
    source: Source<'a, C>,
    is_lost: bool,
    port_move: &'a mut PortMove,
    now: Instant,
}

impl<C: Cloud> Mover<'_, C> {
    fn advance(&mut self, placement: &mut Placement) -> Result<(), PlanError> {
        let Some(direction) = self.start_tracking(placement) else {
            return Ok(());
        };
        placement.moved_ports = self.count_moved_ports(direction);
        self.port_move.gate.stop_waiting(self.now);
        self.port_move.primary_ports = plans::read_primary_ports(self.cloud, self.id)?;

        let bindings = plans::read_bindings(self.cloud, self.id);
        placement.progress = match direction {
            Direction::Away => {
                let plan = placement.departure.insert(self.plan_departure()?);
                let is_lowered = self.cloud.northbound(|index| index.is_lowered(self.id))?;
                let input = Departure {
                    plan,
                    keeps_rows: self.node.chassis_node.keeps_rows(),
                    is_lowered,
                    is_lost: self.is_lost,
                };
                self.port_move.update_departure(input, &bindings, self.now)
            }
            Direction::Back => {
                let plan = plans::read_return_plan(self.cloud, self.id)?;
                self.port_move.update_return(&plan, &bindings, self.now)
            }
        };
        placement.requeue(placement.progress.requeue_after);

        self.check_claims(placement);
        self.check_batch(placement);
        Ok(())
    }

    /// Returns the direction in which the ports have to move, if they do.
    fn start_tracking(&mut self, placement: &Placement) -> Option<Direction> {
        let chassis_node = &self.node.chassis_node;
        let is_parked = placement.status.parking.is_some();
        let in_handover = placement.cause() == Some(ParkingCause::Rollout);
        let role = chassis_node.spec.role;

        match Tracking::for_node(chassis_node.phase(), role, is_parked, in_handover) {
            Tracking::Update(direction) => {
                self.port_move.set_direction(direction);
                return Some(direction);
            }
            Tracking::Suspend => self.port_move.suspend(),
            Tracking::Reset => self.port_move.reset(),
        }
        None
    }

    fn count_moved_ports(&self, direction: Direction) -> usize {
        let count = self.cloud.southbound(|index| {
            let ports = self.port_move.ports().iter();
            let hosts = ports.filter_map(|port| index.bound_chassis(port));
            hosts
                .filter(|host| (*host == self.id) == (direction == Direction::Back))
                .count()
        });
        count.unwrap_or_default()
    }

    fn plan_departure(&self) -> Result<FailoverPlan, PlanError> {
        let mut plan = self.source.plan_departure(self.port_move.ports())?;
        if self.holds_last_gateway() {
            // The successor of these ports went down after the drain was allowed to start. They
            // wait for another one.
            plan.bound.extend(plan.stranded_names());
        }
        Ok(plan)
    }

    /// Returns whether this is a drain that must wait rather than leave ports without a gateway.
    fn holds_last_gateway(&self) -> bool {
        let chassis_node = &self.node.chassis_node;
        let is_draining =
            chassis_node.phase() == NodePhase::MovingTraffic && !chassis_node.keeps_rows();
        let mut node = self.node.node.iter();
        is_draining
            && self.node.chassis.last_gateway() == LastGateway::Hold
            && node.any(|node| !is_annotated(node, FORCE_DRAIN_ANNOTATION))
    }

    /// Decides whether the batch that is due, if any, may start.
    fn check_batch(&mut self, placement: &mut Placement) {
        let chassis_node = &self.node.chassis_node;
        let has_failed = chassis_node.lifecycle().failure.is_some();
        // The ports of a node that is about to be unparked would only have to come back.
        let is_ending = placement
            .cause()
            .is_none_or(|cause| cause == ParkingCause::HoldDown);
        let is_needless = is_ending && chassis_node.keeps_rows() && placement.departure.is_some();
        let is_stopped = has_failed || is_needless;
        let progress = &mut placement.progress;
        progress.transaction.take_if(|t| t.is_batch() && is_stopped);
        if is_needless && !progress.is_in_transit {
            progress.status = PortStatus::Vacated;
        }

        let Some(batch) = progress.transaction.as_ref().filter(|t| t.is_batch()) else {
            // The end of a move is stored only after its last change, such as an undo.
            let was_moving = chassis_node.lifecycle().placement.port_move.is_some();
            let is_finishing = was_moving && progress.transaction.is_some();
            let is_running = (progress.is_in_transit || is_finishing) && !has_failed;
            placement.status.port_move = is_running.then_some(MoveState::Running);
            if !is_running {
                self.port_move.gate.interrupt();
            }
            return;
        };

        let gate = &mut self.port_move.gate;
        placement.clearance = gate.check(self.cloud, self.node, batch, self.now);
        if let Clearance::Ask(ids) = &placement.clearance {
            placement.unasked.extend(ids.iter().cloned());
        }
        let (state, delay) = match &placement.clearance {
            Clearance::Granted | Clearance::Ask(_) => (MoveState::Running, None),
            Clearance::Busy(_, delay) => (MoveState::Running, Some(*delay)),
            Clearance::Restarts(_) => (MoveState::Running, Some(RESTART_POLL_INTERVAL)),
            Clearance::Blocked(_) => (MoveState::Blocked, Some(BLOCKED_POLL_INTERVAL)),
        };
        placement.status.port_move = Some(state);
        placement.requeue(delay);
    }

    /// Holds the next batch and the end of the move while the agents transfer connections.
    fn await_transfers(&mut self, placement: &mut Placement, transfers: &mut Transfers, now: Now) {
        let input = transfers::Move {
            id: self.id,
            is_enabled: self.node.chassis.transfers_connections(),
            clearance: &placement.clearance,
            now,
        };
        match transfers.update(self.cloud, input, &mut placement.progress) {
            None => return,
            Some(Wait::Pass(time_left, assignments)) => {
                placement.assignments = assignments;
                placement.requeue(Some(time_left));
            }
            Some(Wait::Barrier) => {
                self.port_move.gate.barrier.invalidate();
                placement.requeue(Some(Duration::ZERO));
            }
        }

        placement.is_transferring = true;
        placement.status.port_move = Some(MoveState::Running);
        placement.delay_end();
    }

    /// Holds the end of the move until the old gateways have removed the flows of its ports.
    fn await_release(&self, placement: &mut Placement, release: &mut Release) {
        let progress = &placement.progress;
        let leaving = placement
            .transaction()
            .filter(|due| due.ports().next().is_some());
        if placement.departure.is_some() && (leaving.is_some() || progress.is_in_transit) {
            release.add([self.id.clone()]);
        } else if let Some(transaction) = leaving {
            let hosts = gate::read_hosts(self.cloud, transaction).into_iter();
            release.add(hosts.filter(|host| host != self.id));
        }

        let is_blocked = matches!(placement.clearance, Clearance::Blocked(_));
        let has_next_batch = progress.batch().is_some() && !is_blocked;
        if progress.is_settled() && !has_next_batch {
            placement.release = release.check(self.cloud, self.now);
        }
        if let Some(time_left) = placement.release.as_ref().map(|pending| pending.time_left) {
            placement.requeue(time_left);
            placement.delay_end();
        }
    }

    /// Returns whether the move is over. `is_planned` tells that the databases were read.
    fn has_ended(&self, placement: &Placement, is_planned: bool) -> bool {
        let chassis_node = &self.node.chassis_node;
        let must_leave = placement.status.parking.is_some() || !chassis_node.keeps_rows();
        let turns_around = must_leave && chassis_node.phase() == NodePhase::Returning;
        let is_complete = is_planned && placement.progress.remaining.is_empty();
        is_complete || turns_around || chassis_node.lifecycle().failure.is_some()
    }

    /// Asks the gateways of late ports whether they are idle, and adds those that should have
    /// claimed ports by now to the failed successors.
    fn check_claims(&mut self, placement: &mut Placement) {
        let late = self.group_by_destination(placement, &placement.progress.late);
        for (id, ports) in late {
            let claims = &mut self.port_move.claims;
            let Some(deadline) =
                claims.check_gateway(self.cloud, &id, &mut placement.unasked, self.now)
            else {
                continue;
            };
            match time_until(deadline, self.now) {
                Some(time_left) => placement.requeue(Some(time_left)),
                None => placement.progress.add_unclaimed(ports),
            }
        }

        let unclaimed = self.group_by_destination(placement, &placement.progress.unclaimed);
        let failures = &mut placement.status.failed_successors;
        undo::add_failures(self.cloud, self.node, &unclaimed, failures);
    }

    /// Groups ports in transit by the chassis that has to claim them.
    fn group_by_destination(
        &self,
        placement: &Placement,
        ports: &[String],
    ) -> BTreeMap<SystemId, Vec<String>> {
        let mut by_chassis: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for port in ports {
            let chassis = match &placement.departure {
                Some(plan) => plan.successors.get(port).and_then(|ids| ids.first()),
                None => Some(self.id),
            };
            if let Some(chassis) = chassis {
                let ports = by_chassis.entry(chassis.clone()).or_default();
                ports.push(port.clone());
            }
        }
        by_chassis
    }
}
