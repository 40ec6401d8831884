//! Takes the gateway ports of one node away, or brings them back. Pure.
//!
//! The remaining steps of a move are not stored. Each reconcile calls [`Move::advance`], which runs
//! all of these steps against the current state of the databases. Step 1 proposes a transaction.
//! Steps 3 and 4 can withhold it, and steps 4 and 5 can delay the end of the move.
//!
//! | Step | Module | Question |
//! | --- | --- | --- |
//! | 1 | [`ports`], [`batches`] | Which priorities change next? None while a batch is in transit |
//! | 2 | [`claims`] | Has a gateway failed to claim its ports? Then the next plan avoids it |
//! | 3 | [`preconditions`] | May the next batch start, or does a node restart or compute flows? |
//! | 4 | [`transfers`] | Have the connections of the batch been copied? If they cannot be, step 3 blocks it |
//! | 5 | [`release`] | Once no batch is left: have the old gateways removed their flows? |
//!
//! The caller commits [`Decision::transaction`], and reports that with [`Move::record_commit`].
//! Ports that are cut off skip steps 3 and 4. The gateway that gets ports makes its
//! [`announcements`] independently.

pub mod announcements;
pub mod batches;
pub mod claims;
pub mod decision;
pub mod ports;
pub mod preconditions;
mod recipients;
pub mod release;
pub mod transaction;
pub mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{MoveState, NodePhase, ParkingCause, Role, TransferSummary};
use ovn_chassis_ovn::indexed::NotSynced;

use self::claims::{Bindings, CLAIM_TIMEOUT};
use self::decision::Decision;
use self::ports::{Leaving, PortStatus, PortTracker};
use self::preconditions::{BatchReadiness, ClusterActivity, Preconditions, is_forced};
use self::recipients::Recipients;
use self::release::Release;
use self::transaction::{Direction, Transaction};
use self::transfers::{Transfers, Wait};
use super::checks::networks;
use super::cloud::{AssessedNode, Cloud, Now};
use super::last_gateway;
use super::plan::{self, Source, failed_successors};
use super::wait::{POLL_INTERVAL, SLOW_POLL_INTERVAL, time_until};

/// The input of [`Move::advance`].
pub struct Input<'a, C> {
    pub cloud: &'a C,
    /// The node whose ports leave or return, and its system-id.
    pub node: &'a AssessedNode,
    pub id: &'a SystemId,
    pub source: &'a Source<'a, C>,
    /// Why the node has to be parked, if it has.
    pub parking: Option<ParkingCause>,
    /// The node is being removed and does not respond, so all ports move at once.
    pub is_lost: bool,
    pub now: Now,
}

/// What is kept about the moves of one node between decisions. A new leader starts without it.
#[derive(Clone, Debug, Default)]
pub struct Move {
    pub ports: PortTracker,
    pub preconditions: Preconditions,
    transfers: Transfers,
    release: Release,
    /// False until this leader's first complete decision.
    has_planned: bool,
    /// Since when the move cannot be planned.
    unplanned_since: Option<Instant>,
}

impl Move {
    /// Decides what the move does next. The decision is empty if no ports have to move.
    pub fn advance<C: Cloud>(&mut self, input: &Input<'_, C>) -> Decision {
        let stored = &input.node.chassis_node.lifecycle().placement;
        self.transfers
            .summary
            .restore(stored.last_transfer.as_ref());
        self.preconditions.stop_waiting(input.now.monotonic);
        let mut decision = Decision {
            failed_successors: input.source.failures.clone(),
            ..Decision::default()
        };

        match self.track_ports(input, &mut decision) {
            Ok(recipients) => {
                self.unplanned_since = None;
                self.check_claims(input, &mut decision);
                input.drop_unwanted_batch(&mut decision);
                self.check_preconditions(input, recipients.as_ref(), &mut decision);
                self.await_transfers(input, &mut decision);
                self.await_release(input, &mut decision);
                self.has_planned = true;
            }
            Err(error) => self.await_databases(input, &error, &mut decision),
        }

        if input.has_ended(&decision) {
            // Ports that find a successor later start a new move, with new limits for its waits.
            self.ports.end();
            self.preconditions = Preconditions::default();
            self.transfers.end_move(input.now.wall);
        }
        decision
    }

    /// Records that [`Decision::transaction`] was committed.
    pub fn record_commit(&mut self, transaction: &Transaction, now: Instant) {
        self.preconditions.record_commit(transaction);
        self.ports.record_commit(transaction, now);
    }

    /// The new value of `status.lifecycle.lastTransfer`.
    pub fn transfer_summary(&self) -> Option<TransferSummary> {
        self.transfers.summary.status.clone()
    }

    /// Step 1: plans the rest of the move, and chooses the priority changes that are due. Returns
    /// the recipients of a return.
    fn track_ports<'a, C: Cloud>(
        &mut self,
        input: &Input<'a, C>,
        decision: &mut Decision,
    ) -> Result<Option<Recipients<'a, C>>, NotSynced> {
        let Input { cloud, id, .. } = *input;
        let chassis_node = &input.node.chassis_node;
        let phase = chassis_node.phase();
        let Some(direction) = select_direction(phase, chassis_node.spec.role, input.parking) else {
            self.preconditions = Preconditions::default();
            match phase {
                NodePhase::Parked => self.ports.suspend(),
                _ => self.ports.reset(),
            }
            return Ok(None);
        };
        if self.ports.set_direction(direction) {
            self.preconditions = Preconditions::default();
        }
        decision.moved_ports = self.count_moved_ports(input, direction);

        let mut bindings = Bindings::read(cloud, id);
        let now = input.now.monotonic;
        let recipients = match direction {
            Direction::Away => {
                let mut plan = input.source.plan_remaining(self.ports.names())?;
                if input.must_keep_last_gateway() {
                    // The successor of these ports went down after the drain was allowed to start.
                    // They wait for another one.
                    plan.bound.extend(plan.ports_without_successor());
                }
                let leaving = Leaving {
                    plan: decision.plan.insert(plan),
                    keeps_rows: chassis_node.keeps_rows(),
                    is_lowered: cloud.northbound(|index| index.is_lowered(id))?,
                    is_lost: input.is_lost,
                    time_left: input.time_left(),
                };
                decision.progress = self.ports.update_move(leaving, &bindings, now);
                None
            }
            Direction::Back => {
                let mut plan = plan::read_return_plan(cloud, id)?;
                let recipients = Recipients::read(cloud, id)?;
                recipients.defer_unmapped(&mut plan.restoration);
                if !bindings.unbound.is_empty() && input.is_another_moving() {
                    // A port that is bound nowhere is not down, but on its way to its connections.
                    for port in plan.restoration.iter().flat_map(|step| &step.ports) {
                        bindings.unbound.remove(port);
                    }
                }
                decision.progress = self.ports.update_return(&plan, &bindings, now);
                Some(recipients)
            }
        };
        decision.requeue = decision.progress.requeue;
        Ok(recipients)
    }

    fn count_moved_ports<C: Cloud>(&self, input: &Input<'_, C>, direction: Direction) -> usize {
        let has_arrived = |host: &&SystemId| (*host == input.id) == (direction == Direction::Back);
        let count = input.cloud.southbound(|index| {
            let ports = self.ports.names().iter();
            let hosts = ports.filter_map(|port| index.bound_chassis(port));
            hosts.filter(has_arrived).count()
        });
        count.unwrap_or_default()
    }

    /// Step 2: asks the gateways of late ports whether they are idle, and adds those that should
    /// have claimed them by now to the failed successors.
    fn check_claims<C: Cloud>(&mut self, input: &Input<'_, C>, decision: &mut Decision) {
        let now = input.now.monotonic;
        for (id, ports) in input.group_by_destination(decision, &decision.progress.late) {
            let claims = &mut self.ports.claims;
            let deadline = claims.find_deadline(input.cloud, &id, &mut decision.needs_request, now);
            let Some(deadline) = deadline else {
                continue;
            };
            match time_until(deadline, now) {
                Some(time_left) => decision.requeue.within(time_left),
                None => decision.progress.add_overdue(ports),
            }
        }

        let overdue = input.group_by_destination(decision, &decision.progress.overdue);
        let failures = &mut decision.failed_successors;
        failed_successors::add_failures(input.cloud, input.node, &overdue, failures);
    }

    /// Step 3: decides whether the batch that is due, if any, may start.
    fn check_preconditions<C: Cloud>(
        &mut self,
        input: &Input<'_, C>,
        recipients: Option<&Recipients<'_, C>>,
        decision: &mut Decision,
    ) {
        let progress = &decision.progress;
        let Some(batch) = progress.batch() else {
            // No planned restart may begin before the last change, such as an undo, has been
            // committed.
            let is_finishing = input.stored_state().is_some() && progress.transaction.is_some();
            let is_running =
                progress.is_in_transit || is_finishing || input.is_between_batches(decision);
            if is_running && !input.has_failed_job() {
                decision.state = Some(MoveState::Running);
                self.preconditions.sync_request.invalidate();
            } else {
                self.preconditions.interrupt();
            }
            return;
        };

        let (cloud, now) = (input.cloud, input.now.monotonic);
        let loss = match input.can_wait_for_connections() {
            true => self.transfers.find_obstacle(cloud, batch, now),
            false => None,
        };
        decision.readiness = match loss {
            Some(loss) => BatchReadiness::Blocked(loss),
            None => {
                let may_wait = !progress.is_out_of_time;
                self.preconditions
                    .check(cloud, input.node, recipients, batch, may_wait, now)
            }
        };
        decision.state = Some(MoveState::Running);
        match &decision.readiness {
            BatchReadiness::Ready => {}
            BatchReadiness::NeedsSyncRequest(ids) => {
                decision.needs_request.extend(ids.iter().cloned())
            }
            BatchReadiness::Busy(_, time_left) => decision.requeue.within(*time_left),
            BatchReadiness::Moves(_) | BatchReadiness::Restarts(_) => {
                self.ports.pace.interrupt();
                decision.requeue.within(POLL_INTERVAL);
            }
            BatchReadiness::Blocked(_) => {
                self.ports.pace.interrupt();
                self.preconditions.interrupt();
                decision.state = Some(MoveState::Blocked);
                decision.requeue.within(SLOW_POLL_INTERVAL);
            }
        }
    }

    /// Step 4: delays the next batch and the end of the move while the agents copy connections.
    fn await_transfers<C: Cloud>(&mut self, input: &Input<'_, C>, decision: &mut Decision) {
        let current = transfers::Input {
            id: input.id,
            is_enabled: input.node.chassis.transfers_connections(),
            can_wait: input.can_wait_for_connections(),
            time_until_stop: input.time_left(),
            readiness: &decision.readiness,
            now: input.now,
        };
        match self
            .transfers
            .update(input.cloud, current, &mut decision.progress)
        {
            None => return,
            Some(Wait::Pass(time_left, assignments)) => {
                decision.transfers = Some(assignments);
                decision.requeue.within(time_left);
            }
            Some(Wait::Retry) => {
                self.preconditions.sync_request.invalidate();
                decision.transfers = Some(Vec::new());
                decision.requeue.within(Duration::ZERO);
            }
        }
        decision.state = Some(MoveState::Running);
        decision.delay_end();
    }

    /// Step 5: delays the end of the move until the old gateways have removed their flows.
    fn await_release<C: Cloud>(&mut self, input: &Input<'_, C>, decision: &mut Decision) {
        let old_gateways = self.find_old_gateways(input, decision);
        self.release.add(old_gateways);

        let is_blocked = matches!(decision.readiness, BatchReadiness::Blocked(_));
        let has_next_batch = decision.progress.batch().is_some() && !is_blocked;
        let awaits_successor = decision.plan.iter().any(|plan| !plan.busy.is_empty());
        if !decision.progress.is_settled() || has_next_batch || awaits_successor {
            return;
        }
        if let Some(pending) = self.release.check(input.cloud, input.now.monotonic) {
            decision.requeue.within(pending.time_left);
            decision.release = Some(pending);
            // This tells a new leader that the move has not ended.
            decision.state = decision.state.or(input.stored_state());
            decision.delay_end();
        }
    }

    /// Returns the gateways that ports are leaving.
    fn find_old_gateways<C: Cloud>(
        &self,
        input: &Input<'_, C>,
        decision: &Decision,
    ) -> BTreeSet<SystemId> {
        let Input { cloud, id, .. } = *input;
        let is_inherited = !self.has_planned && input.stored_state().is_some();
        let starting = decision
            .transaction()
            .filter(|due| due.ports().next().is_some());

        if decision.is_leaving() {
            let has_left = is_inherited || starting.is_some() || decision.progress.is_in_transit;
            return BTreeSet::from_iter(has_left.then(|| id.clone()));
        }
        if is_inherited {
            // The previous leader may have taken ports from any of them.
            return cloud
                .northbound(|index| index.peers_of(id))
                .unwrap_or_default();
        }
        let hosts = starting.map(|transaction| transaction.read_hosts(cloud));
        let hosts = hosts.unwrap_or_default().into_values().flatten();
        hosts.filter(|host| host != id).collect()
    }

    /// While the databases cannot be read, a batch may be on its way, so the stored state is kept
    /// for a while. Then it is cleared: `Running` blocks planned restarts, and a restart may be
    /// what repairs the connection.
    fn await_databases<C: Cloud>(
        &mut self,
        input: &Input<'_, C>,
        error: &NotSynced,
        decision: &mut Decision,
    ) {
        let now = input.now.monotonic;
        let since = *self.unplanned_since.get_or_insert(now);
        let time_left = time_until(since + CLAIM_TIMEOUT.get(), now);

        self.ports.claims.restart_timeouts();
        decision.error = Some(error.to_string());
        decision.state = time_left.and(input.stored_state());
        decision.requeue.within(time_left);
    }
}

/// Describes why the node `id` could not carry its ports if its priorities were restored now. This
/// is stricter than a return, because no failover can follow.
///
/// # Errors
///
/// Fails while the data that a return needs has not been read from the databases.
pub fn find_return_obstacle(
    cloud: &impl Cloud,
    node: &AssessedNode,
    id: &SystemId,
) -> Result<Option<String>, NotSynced> {
    let chassis_node = &node.chassis_node;
    let failure = chassis_node.failed_return().map(String::as_str);
    let has_failed = chassis_node.lifecycle().placement.is_failing();
    let plan = plan::read_return_plan(cloud, id)?;
    let lost_networks = networks::find_possibly_lost(cloud, node);
    let is_unfit = !node.health.works() || !lost_networks.is_empty();
    let problem = (node.health.problem().filter(|_| is_unfit).or(failure))
        .or(has_failed.then_some("it has stopped forwarding"))
        .or(node.health.stop.map(|_| "it is being stopped"));
    if let Some(problem) = problem {
        return Ok(Some(problem.to_owned()));
    }

    Ok(Recipients::read(cloud, id)?.describe_ineligible(&plan.restoration))
}

/// Returns where the ports of a node have to move, if anywhere.
fn select_direction(
    phase: NodePhase,
    role: Role,
    parking: Option<ParkingCause>,
) -> Option<Direction> {
    use NodePhase::*;

    match phase {
        MovingTraffic | RemovingRows => Some(Direction::Away),
        Pending | Active if role == Role::None => Some(Direction::Away),
        // A planned restart of the daemons is in progress, which a move would have to wait for.
        Parked if parking == Some(ParkingCause::Restart) => None,
        // The ports that had no successor may have one now, and the CMS may have added others.
        Parked if parking.is_some() => Some(Direction::Away),
        Returning => Some(Direction::Back),
        Pending | Active | Parked | ClearingFlag | Evacuated | Stopping | Deregistering | Gone => {
            None
        }
    }
}

impl<C: Cloud> Input<'_, C> {
    /// Ends a move that is no longer wanted after the batch that is on its way.
    fn drop_unwanted_batch(&self, decision: &mut Decision) {
        // The ports of a node that is about to be unparked would only have to come back.
        let is_needless = decision.is_leaving() && self.is_parking_over();
        let progress = &mut decision.progress;
        if is_needless || self.has_failed_job() {
            progress.transaction.take_if(|due| due.is_batch());
        }
        if is_needless && !progress.is_in_transit {
            progress.status = PortStatus::Vacated;
        }
    }

    /// The time until the node's daemons stop, if its ports have to leave before that.
    fn time_left(&self) -> Option<Duration> {
        let health = &self.node.health;
        health.stop.and(health.time_until_stop)
    }

    fn stored_state(&self) -> Option<MoveState> {
        self.node.chassis_node.lifecycle().placement.port_move
    }

    /// Whether the move goes on as soon as a successor has computed its flows.
    fn is_between_batches(&self, decision: &Decision) -> bool {
        let successors = decision.plan.iter().flat_map(|plan| &plan.busy);
        let mut nodes = successors.filter_map(|id| self.cloud.node(id));
        self.stored_state() == Some(MoveState::Running)
            && nodes.any(|node| node.health.is_computing())
    }

    fn is_another_moving(&self) -> bool {
        let nodes = self.cloud.nodes();
        let others = nodes.iter().filter(|node| node.name() != self.node.name());
        ClusterActivity::new(others).is_moving
    }

    /// A drain whose Job has failed starts no further batch.
    fn has_failed_job(&self) -> bool {
        self.node.chassis_node.lifecycle().failure.is_some()
    }

    /// Whether the node stays a gateway, and at most its hold-down time keeps it parked.
    fn is_parking_over(&self) -> bool {
        let is_ending = matches!(self.parking, None | Some(ParkingCause::HoldDown));
        is_ending && self.node.chassis_node.keeps_rows()
    }

    /// Whether this is a drain that must wait rather than leave ports without a gateway.
    fn must_keep_last_gateway(&self) -> bool {
        let chassis_node = &self.node.chassis_node;
        let is_draining =
            chassis_node.phase() == NodePhase::MovingTraffic && !chassis_node.keeps_rows();
        is_draining && last_gateway::blocks_drain(self.cloud, self.node)
    }

    /// Whether the ports had better stay than move without their connections. That is so in a park,
    /// a cordon, a restart by the operator and a return, unless the node fails or stops meanwhile.
    fn can_wait_for_connections(&self) -> bool {
        use ParkingCause::{Cordon, Request, Restart};

        let node = self.node;
        let is_planned = matches!(self.parking, None | Some(Request | Cordon | Restart));
        let must_leave = !node.chassis_node.keeps_rows()
            || is_forced(node)
            || node.health.stop.is_some()
            || self.source.outage.is_some();
        node.chassis.transfers_connections() && is_planned && !must_leave
    }

    /// Whether no port is left to move, or the move is abandoned.
    fn has_ended(&self, decision: &Decision) -> bool {
        let chassis_node = &self.node.chassis_node;
        let must_leave = self.parking.is_some() || !chassis_node.keeps_rows();
        let turns_around = must_leave && chassis_node.phase() == NodePhase::Returning;
        let is_complete = decision.error.is_none() && decision.progress.remaining.is_empty();
        is_complete || turns_around || self.has_failed_job()
    }

    /// Groups ports in transit by the chassis that has to claim them.
    fn group_by_destination(
        &self,
        decision: &Decision,
        ports: &[String],
    ) -> BTreeMap<SystemId, Vec<String>> {
        let mut by_chassis: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for port in ports {
            let chassis = match &decision.plan {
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

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::Direction::{Away, Back};
    use super::NodePhase::*;
    use super::ParkingCause::{HoldDown, Restart};
    use super::*;

    #[rstest]
    #[case::gateway(Active, Role::Gateway, None, None)]
    #[case::former_gateway(Active, Role::None, None, Some(Away))]
    #[case::draining(MovingTraffic, Role::None, None, Some(Away))]
    #[case::parked(Parked, Role::Gateway, Some(HoldDown), Some(Away))]
    #[case::restart(Parked, Role::Gateway, Some(Restart), None)]
    #[case::unparking(Parked, Role::Gateway, None, None)]
    #[case::returning(Returning, Role::Gateway, None, Some(Back))]
    #[case::clearing_flag(ClearingFlag, Role::None, None, None)]
    fn direction_follows_the_phase(
        #[case] phase: NodePhase,
        #[case] role: Role,
        #[case] parking: Option<ParkingCause>,
        #[case] expected: Option<Direction>,
    ) {
        assert_eq!(select_direction(phase, role, parking), expected);
    }
}
