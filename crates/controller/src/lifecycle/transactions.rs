//! Runs the OVSDB transactions of the node reconciler.

use std::time::{Duration, Instant};

use ovn_chassis_api::{NodePhase, OVNChassisNode, ParkingCause};
use ovn_chassis_ovn::OvnError;
use ovn_chassis_ovn::southbound::commit_hostname;
use ovn_chassis_runtime::k8s::Result;
use ovn_chassis_runtime::k8s::events::{normal, reference};
use ovn_chassis_runtime::ops::{fail_point, format_error_chain};

use super::observation::ObservedNode;
use super::phase::Work;
use super::state::NodeState;
use crate::context::Context;
use crate::gateway::cached_cloud::ADDRESSES_UNKNOWN;
use crate::gateway::moves::transaction::{Direction, Transaction};
use crate::identity::holders;
use crate::identity::hostname;

/// The maximum duration of one transaction.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a failed transaction is retried.
pub const TRANSACTION_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time that a transaction gets even if its phase is about to time out.
const MIN_TRANSACTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum interval between two updates of one chassis' hostname.
const HOSTNAME_UPDATE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the transaction for `work`. `time_left` is the time until the phase times out.
pub async fn run(
    ctx: &Context,
    observed: &ObservedNode,
    state: &mut NodeState,
    work: Work,
    time_left: Duration,
) -> Result<(), OvnError> {
    // `phase::next` only requests work after the rows were read, so both are set.
    let (Some(databases), Some(id)) = (&observed.databases, &observed.id) else {
        return Ok(());
    };
    let name = &observed.name;
    let timeout = time_left.clamp(MIN_TRANSACTION_TIMEOUT, TRANSACTION_TIMEOUT);

    let event = match work {
        Work::ChangePriorities => {
            let Some(transaction) = observed.placement.port_move.transaction() else {
                return Ok(());
            };
            let is_lowering = transaction.direction == Direction::Away;
            if is_lowering {
                fail_point("before-lowering");
            }
            databases
                .change_priorities(id, &transaction.steps, timeout)
                .await?;
            fail_point(if is_lowering {
                "priority-lowered"
            } else {
                "priority-restored"
            });

            let port_move = &mut state.placement.port_move;
            port_move.record_commit(transaction, Instant::now());
            count_moves(ctx, observed, transaction);
            if !is_lowering || observed.facts.is_lowered == Some(true) {
                return Ok(());
            }
            let note = format!("lowering the gateway priority of node {name} to move its ports");
            normal("GatewayPriorityLowered", &note)
        }
        Work::RemoveGatewayRows => {
            let is_evacuation = observed.phase == NodePhase::RemovingRows;
            let require_successor = is_evacuation && observed.stays_as_last_gateway(ctx);
            fail_point("before-evacuation");
            let rows = databases
                .remove_gateway_rows(id, require_successor, timeout)
                .await?;
            fail_point("evacuated");

            // `Deregistering` needs a confirmation from the Southbound database instead.
            state.phase.is_confirmed = is_evacuation;
            if rows > 0 {
                tracing::info!(node = %name, %id, rows, "gateway rows removed");
                state.row_backoff.record_removal(Instant::now());
            }
            return Ok(());
        }
        Work::DeleteRegistration => {
            let rows = databases.delete_registration(id, timeout).await?;
            fail_point("deregistered");

            state.phase.is_confirmed = true;
            let note = format!("{rows} Southbound rows of node {name} ({id}) deleted");
            normal("ChassisDeregistered", &note)
        }
    };

    ctx.events
        .publish_later(reference(&*observed.chassis), event);
    Ok(())
}

fn count_moves(ctx: &Context, observed: &ObservedNode, transaction: &Transaction) {
    let placement = &observed.placement;
    let cause = match (transaction.direction, placement.cause()) {
        (Direction::Back, _) if observed.phase == NodePhase::Returning => "return",
        (Direction::Back, _) => "undo",
        _ if placement.has_outage => "failover",
        (_, None) => "drain",
        (_, Some(ParkingCause::Request | ParkingCause::Cordon)) => "park",
        (_, Some(ParkingCause::Restart)) => "restart",
        (_, Some(ParkingCause::Stop)) => "stop",
        (_, Some(ParkingCause::Failure | ParkingCause::HoldDown)) => "failover",
        (_, Some(ParkingCause::FailedReturn)) => "undo",
    };
    let ports = transaction.ports().count();
    tracing::info!(node = %observed.name, cause, ports, "changed gateway priorities");
    let counter = ctx.counters.port_moves.get_or_create(&[("cause", cause)]);
    counter.inc_by(ports as u64);
}

/// Restores the gateway priority of an orphaned node.
///
/// # Errors
///
/// Nothing else would restore the priority later, so this fails if it may be lowered and the
/// Northbound database is unreachable.
pub async fn restore_orphan_priority(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
) -> Result<(), OvnError> {
    let Some(id) = holders::owned_system_id(ctx, chassis_node) else {
        return Ok(());
    };
    let may_be_lowered = chassis_node.phase().may_be_lowered();

    let Some(databases) = ctx.databases(&chassis_node.owner()) else {
        if may_be_lowered {
            return Err(OvnError::NotConfigured(ADDRESSES_UNKNOWN.into()));
        }
        return Ok(());
    };

    let is_lowered = databases.northbound.read(|index| index.is_lowered(&id));
    if is_lowered.unwrap_or(may_be_lowered) {
        databases.restore_priority(&id, TRANSACTION_TIMEOUT).await?;
    }
    Ok(())
}

/// Updates the hostname in the Southbound database: see [`hostname::to_register`].
pub async fn sync_hostname(
    ctx: &Context,
    observed: &mut ObservedNode,
    state: &mut NodeState,
) -> Result<()> {
    let desired = hostname::to_register(&observed.chassis_node);
    let (Some(databases), Some(id), Some(desired)) = (&observed.databases, &observed.id, desired)
    else {
        return Ok(());
    };
    let row = databases
        .southbound
        .read(|index| index.registered(id).cloned());
    let Some(row) = row.flatten().filter(|row| row.hostname != desired) else {
        return Ok(());
    };

    let last_update = state.hostname_updated_at;
    if last_update.is_none_or(|at| at.elapsed() >= HOSTNAME_UPDATE_INTERVAL) {
        ctx.api
            .leadership
            .check("update the hostname of a chassis")?;
        state.hostname_updated_at = Some(Instant::now());

        let client = &databases.southbound.client;
        if let Err(error) = commit_hostname(client, &row, desired, TRANSACTION_TIMEOUT).await {
            let error = format_error_chain(&error);
            tracing::warn!(node = %observed.name, %error, "cannot update hostname");
        }
    }

    observed.requeue(HOSTNAME_UPDATE_INTERVAL);
    Ok(())
}
