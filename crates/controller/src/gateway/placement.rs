//! Decides, for one node, what to store about its gateway ports and which priorities to change.
//! Pure. The caller passes the time, and stores [`Placement::status`] before it acts.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{ParkingCause, PlacementStatus};

use super::checks::heartbeat::Heartbeat;
use super::checks::probes::ProbeCheck;
use super::checks::{self, bfd};
use super::cloud::{AssessedNode, Cloud, Now};
use super::moves::announcements::Arrivals;
use super::moves::decision::Decision;
use super::moves::transfers::{self, Assignment};
use super::moves::{self, Move};
use super::parking::{self, Findings};
use super::plan::Source;
use super::stop;
use super::wait::Requeue;

/// What is kept for one node between decisions. A new leader starts without it.
#[derive(Clone, Debug, Default)]
pub struct PlacementState {
    heartbeat: Heartbeat,
    probes: ProbeCheck,
    arrivals: Arrivals,
    pub port_move: Move,
}

/// The result of [`decide`].
#[derive(Debug, Default)]
pub struct Placement {
    pub status: PlacementStatus,
    /// The node must give up its ports at once.
    pub has_outage: bool,
    /// The physical networks of those ports that it does not map.
    pub unmapped_networks: Vec<String>,
    pub port_move: Decision,
    /// The chassis whose agents have to be sent a sync request, each with whether its
    /// ovn-controller has to recompute its flows first.
    pub sync_requests: BTreeMap<SystemId, bool>,
    /// The transfers of connections that have to be requested or withdrawn.
    pub assignments: Vec<Assignment>,
    pub requeue: Requeue,
}

impl Placement {
    /// Why the node is parked, if it is.
    pub fn cause(&self) -> Option<ParkingCause> {
        Some(self.status.parking.as_ref()?.cause)
    }
}

/// Decides on the node whose database rows have the name `id`. See [`moves::Input`] for `is_lost`.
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

    let port_move = state.port_move.advance(&moves::Input {
        cloud,
        node,
        id,
        source: &source,
        parking: parking.as_ref().map(|parking| parking.cause),
        is_lost,
        now,
    });

    let chassis_node = &node.chassis_node;
    let has_rows = cloud.northbound(|index| index.count(id) > 0);
    let has_rows = has_rows.unwrap_or(chassis_node.lifecycle().placement.has_gateway_rows);
    let time = now.monotonic;
    let mut requeue = port_move.requeue;
    let mut needs_request = port_move.needs_request.clone();
    let (transfer_checks, transfer_failure) = checks::transfers::check(cloud, node, id);
    let mut status = PlacementStatus {
        has_gateway_rows: has_rows,
        missed_heartbeat: state
            .heartbeat
            .check(chassis_node, has_rows, time, &mut requeue),
        probe_failures: state
            .probes
            .check(cloud, node, &mut needs_request, &mut requeue),
        lost_bfd: bfd::has_lost_sessions(cloud, node, id),
        parking,
        hold_down,
        port_move: port_move.state,
        failed_successors: port_move.failed_successors.clone(),
        announcements: state.arrivals.update(cloud, id, time, &mut requeue),
        last_transfer: state.port_move.transfer_summary(),
        transfer_checks,
        transfer_failure,
        stop_response: None,
    };
    parking::schedule(node, &status, now.wall, &mut requeue);

    let current = stop::Input {
        has_gateway_rows: has_rows,
        decision: &port_move,
        is_northd_down: state.port_move.ports.claims.is_northd_down(time),
    };
    status.stop_response = stop::respond(cloud, node, &current, &mut requeue);

    let unmapped = source.outage.iter().flat_map(|outage| &outage.unmapped);
    let withdrawal = || Vec::from_iter(transfers::plan_withdrawal(cloud, chassis_node));
    Placement {
        status,
        has_outage: findings.has_outage,
        unmapped_networks: unmapped.cloned().collect(),
        sync_requests: list_sync_requests(needs_request, &port_move),
        assignments: port_move.transfers.clone().unwrap_or_else(withdrawal),
        port_move,
        requeue,
    }
}

fn list_sync_requests(
    needs_request: BTreeSet<SystemId>,
    port_move: &Decision,
) -> BTreeMap<SystemId, bool> {
    let mut requests = BTreeMap::from_iter(needs_request.into_iter().map(|id| (id, false)));
    let old_gateways = port_move
        .release
        .iter()
        .flat_map(|pending| &pending.needs_request);
    requests.extend(old_gateways.map(|id| (id.clone(), true)));
    requests
}
