//! Plans where the gateway ports of a chassis go. Pure.
//!
//! [`Source`] reads the nodes and the databases. It rates each other gateway with [`peers`] and
//! [`failed_successors`], and lets [`successors`] choose among them for each port. A plan is made
//! anew for each decision, so it covers only what is left to do.

pub mod failed_successors;
pub mod hosted;
pub mod peers;
pub mod successors;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{MAX_QUOTE_BYTES, truncate_text};
use ovn_chassis_api::{FailedSuccessor, NodePhase, ProbeFailure};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::{GatewayPort, GatewayView};

use self::peers::{Availability, Peer, adjust_for_stop, availability};
use self::successors::{MoveCause, MovePlan, ReturnPlan, outranks, plan_move, plan_return};
use super::checks::networks::{self, read_mapped};
use super::checks::outage::{Hosts, Outage, find_outage};
use super::cloud::{AssessedNode, Cloud};
use super::parking::has_just_recovered;

/// A chassis whose ports may have to move.
pub struct Source<'a, C> {
    cloud: &'a C,
    id: &'a SystemId,
    now: Timestamp,
    /// See [`find_outage`].
    pub outage: Option<Outage>,
    /// The entries of `status.lifecycle.failedSuccessors` that still apply.
    pub failures: Vec<FailedSuccessor>,
    /// The failed probes of the networks whose uplink is up.
    probe_failures: Vec<ProbeFailure>,
    keeps_rows: bool,
    /// A preStop hook is about to stop its switch.
    is_stopping: bool,
    /// It forwards, and has recovered from its latest failure.
    forwards: bool,
    /// A move has begun and is not complete.
    is_moving: bool,
    /// No move is in progress, so a port that is bound nowhere is another chassis' concern.
    is_fully_parked: bool,
}

impl<'a, C: Cloud> Source<'a, C> {
    /// `id` is the system-id of `node`.
    pub fn new(cloud: &'a C, node: &AssessedNode, id: &'a SystemId, now: Timestamp) -> Self {
        let chassis_node = &node.chassis_node;
        let stored = &chassis_node.lifecycle().placement;
        let is_moving = stored.port_move.is_some() || !stored.failed_successors.is_empty();
        let is_fully_parked = chassis_node.phase() == NodePhase::Parked && !is_moving;
        let is_failing = stored.is_failing();
        let lost_networks = networks::find_lost(cloud, node);
        // A port that no gateway can serve is no reason to take the others away.
        let unmapped = networks::find_unmapped(cloud, node, id).into_iter();
        let unmapped = unmapped.filter(|port| port.can_move);
        let unmapped = unmapped.map(|port| port.network).collect();

        let mut probe_failures = stored.probe_failures.clone();
        probe_failures.retain(|ProbeFailure { network, .. }| {
            chassis_node.probe_failure(network).is_some()
                && !chassis_node.failed_networks().contains(network)
        });
        Self {
            cloud,
            id,
            now,
            outage: find_outage(node, lost_networks, unmapped, || {
                read_displaced(cloud, id).unwrap_or_default()
            }),
            failures: failed_successors::current_failures(cloud, node),
            probe_failures,
            keeps_rows: chassis_node.keeps_rows(),
            is_stopping: node.health.stop.is_some(),
            forwards: (node.health.forwards.is_yes() || node.health.is_new) && !is_failing,
            is_moving,
            is_fully_parked,
        }
    }

    /// Whether the ports did not arrive when they last returned to this chassis.
    pub fn has_failed_return(&self) -> bool {
        failed_successors::find_failure(&self.failures, self.id).is_some()
    }

    /// Plans what a drain of the chassis would do.
    ///
    /// # Errors
    ///
    /// Fails while the data that the plan needs has not been read from the databases.
    pub fn predict_drain(&self) -> Result<MovePlan, NotSynced> {
        self.plan(&BTreeSet::new(), false)
    }

    /// Plans the move of the ports. `moving` has those that were on the chassis earlier in the
    /// move.
    ///
    /// # Errors
    ///
    /// See [`Self::predict_drain`].
    pub fn plan_remaining(&self, moving: &BTreeSet<String>) -> Result<MovePlan, NotSynced> {
        self.plan(moving, self.keeps_rows)
    }

    fn plan(&self, moving: &BTreeSet<String>, is_parking: bool) -> Result<MovePlan, NotSynced> {
        let cloud = self.cloud;
        let bound = self.read_bound_ports(moving);
        // Another client may have removed the gateway row of a port that is still bound to the
        // chassis, so ports are also looked up by name.
        let view = cloud.northbound(|index| match &bound {
            // A park changes a lowered row again only for a port that has yet to leave.
            Ok(bound) if is_parking => index.remaining_view(self.id, bound),
            _ => {
                let names = bound.iter().flatten().chain(moving).cloned().collect();
                index.view(self.id, &names)
            }
        })?;

        // Nothing can move without another candidate, so a restart proceeds without the Southbound.
        let is_only_candidate = !view.own.is_empty() && view.other_chassis().is_empty();
        let bound = if is_only_candidate && moving.is_empty() {
            bound.unwrap_or_default()
        } else {
            bound?
        };

        let basis = self.read_basis(&view, &bound, is_parking)?;
        Ok(basis.plan(&view, &bound))
    }

    fn read_basis(
        &self,
        view: &GatewayView,
        bound: &BTreeSet<String>,
        is_parking: bool,
    ) -> Result<Basis, NotSynced> {
        // The failed successors of a peer also count if the view has none of its ports.
        let mut others = self.cloud.northbound(|index| index.peers_of(self.id))?;
        others.extend(view.other_chassis().into_iter().cloned());
        Ok(Basis {
            peers: self.read_peers(&others, is_parking),
            own_networks: read_mapped(self.cloud, self.id).unwrap_or_default(),
            cause: MoveCause {
                is_parking,
                is_stopping: self.is_stopping,
                may_undo: self.keeps_rows && self.outage.is_none() && self.forwards,
                outage: self.outage.clone(),
                not_returned: self.find_not_returned(bound),
            },
        })
    }

    /// Returns those `ports` that are bound nowhere because their return has failed.
    fn find_not_returned(&self, ports: &BTreeSet<String>) -> BTreeSet<String> {
        if !self.has_failed_return() {
            return BTreeSet::new();
        }
        let unbound = self.cloud.southbound(|index| {
            let unbound = ports.iter().filter(|port| index.is_unbound(port));
            unbound.cloned().collect()
        });
        unbound.unwrap_or_default()
    }

    /// Returns the ports that are bound to the chassis, or have left it and are bound nowhere.
    fn read_bound_ports(&self, moving: &BTreeSet<String>) -> Result<BTreeSet<String>, NotSynced> {
        let (mut bound, mut unbound) = self.cloud.southbound(|index| {
            let unbound: Vec<_> = index.unbound_ports().cloned().collect();
            (index.ports_on(self.id).clone(), unbound)
        })?;

        let has_failed_return = self.has_failed_return();
        let is_displaced =
            |port: &String| self.outage.iter().any(|o| o.displaced.contains_key(port));
        self.cloud.northbound(|index| {
            unbound.retain(|port| match index.row_of(port, self.id) {
                _ if is_displaced(port) => true,
                // OVN may have chosen this chassis among several parked ones.
                Some(_) if self.outage.is_some() && index.are_all_lowest(port) => true,
                _ if self.is_fully_parked => false,
                // Another gateway is sending the port here.
                Some(row) if row.is_raised_from_minimum() => false,
                Some(row) if has_failed_return && !row.is_lowered() => true,
                // A previous leader has moved it.
                Some(row) if moving.is_empty() => {
                    (self.keeps_rows || self.is_moving) && row.is_lowered()
                }
                _ => moving.contains(port),
            });
        })?;
        bound.extend(unbound);
        Ok(bound)
    }

    /// Returns those of the other candidates that are registered.
    fn read_peers(
        &self,
        others: &BTreeSet<SystemId>,
        is_parking: bool,
    ) -> BTreeMap<SystemId, Peer> {
        let mut peers = BTreeMap::new();
        let mut failures = self.failures.clone();
        for id in others {
            let Some(networks) = read_mapped(self.cloud, id) else {
                continue;
            };
            let peer = peers.entry(id.clone()).or_insert(Peer {
                networks,
                ..Peer::default()
            });
            let Some(node) = self.cloud.node(id) else {
                continue;
            };

            // Two gateways that move their ports at the same time must not wait for each other. A
            // drain takes precedence over a park. Of two drains, the one with the smaller system-id
            // goes first.
            let must_yield = !is_parking && (node.chassis_node.keeps_rows() || self.id < id);
            let format = |cause| truncate_text(&node.format_cause(cause), MAX_QUOTE_BYTES);
            peer.failed_networks = networks::find_possibly_lost(self.cloud, &node);
            let has_lost_network = !peer.failed_networks.is_empty();
            peer.availability = availability(&node, has_lost_network, must_yield, self.now);
            peer.problem = node.health.problem().map(format);
            peer.has_just_recovered = !has_lost_network && has_just_recovered(&node, self.now);
            peer.is_returning = node.chassis_node.phase() == NodePhase::Returning;
            if self.is_stopping {
                adjust_for_stop(&node, peer);
            }

            // Use the peer's failed successors too. Otherwise the two gateways could send a port
            // back and forth between chassis that do not claim it.
            let placement = &node.chassis_node.lifecycle().placement;
            if placement.parking.is_some() || placement.port_move.is_some() {
                failures.extend_from_slice(&placement.failed_successors);
            }
        }

        let if_failed = match self.keeps_rows {
            true => Availability::Unknown,
            false => Availability::Overdue,
        };
        for failure in failures {
            if let Some(peer) = peers.get_mut(&SystemId::new(failure.system_id)) {
                peer.availability = peer.availability.max(if_failed);
                peer.problem = Some(failure.message);
            }
        }
        for (id, peer) in &mut peers {
            self.apply_probe_failures(id, peer);
        }
        peers
    }

    /// Marks each network on which the chassis' probe has failed as failed on the peer too, unless
    /// the peer is known to reach the probe's target.
    fn apply_probe_failures(&self, id: &SystemId, peer: &mut Peer) {
        for ProbeFailure {
            network,
            reachable_from,
        } in &self.probe_failures
        {
            if !reachable_from.iter().any(|other| other == id.as_str()) {
                let name = self.cloud.display_name(id);
                let problem = format!("{name}: no answer to a probe of physical network {network}");
                peer.problem.get_or_insert(problem);
                peer.failed_networks.insert(network.clone());
            }
        }
    }
}

/// What a plan depends on, besides the ports.
#[derive(Debug, PartialEq, Eq)]
struct Basis {
    peers: BTreeMap<SystemId, Peer>,
    own_networks: BTreeSet<String>,
    cause: MoveCause,
}

impl Basis {
    fn plan(&self, view: &GatewayView, bound: &BTreeSet<String>) -> MovePlan {
        // If none of a port's gateways maps its network, as with SR-IOV, any of them will do.
        let network_of = |port: &GatewayPort| {
            let network = port.network(&self.own_networks)?;
            let others = port.others(&view.chassis);
            let others = others.filter_map(|row| Some(&self.peers.get(&row.chassis)?.networks));
            let mut mappings = others.chain([&self.own_networks]);
            let is_mapped = mappings.any(|mapped| mapped.contains(network));
            is_mapped.then(|| network.clone())
        };
        plan_move(view, network_of, bound, &self.peers, &self.cause)
    }
}

/// Returns the host of each port that has a Southbound row.
fn read_hosts(cloud: &impl Cloud, view: &GatewayView) -> Result<Hosts, NotSynced> {
    cloud.southbound(|index| {
        let mut hosts = Hosts::new();
        for port in &view.ports {
            let host = index.bound_chassis(&port.name);
            if host.is_some() || index.is_unbound(&port.name) {
                hosts.insert(port.name.clone(), host.cloned());
            }
        }
        hosts
    })
}

/// Returns the ports that are not bound to the chassis although it has the highest priority.
fn read_displaced(cloud: &impl Cloud, id: &SystemId) -> Result<Hosts, NotSynced> {
    // With a lowered row, the chassis can only miss a port that is bound nowhere.
    let mut unbound: BTreeSet<_> =
        cloud.southbound(|index| index.unbound_ports().cloned().collect())?;
    let view = cloud.northbound(|index| {
        unbound.retain(|port| index.row_of(port, id).is_some());
        index.remaining_view(id, &unbound)
    })?;
    let mut hosts = read_hosts(cloud, &view)?;
    let is_registered = |id: &SystemId| read_mapped(cloud, id).is_some();
    let displaced = view.ports.iter().filter_map(|port| {
        let host = hosts.remove(&port.name)?;
        let rows = port.effective();
        let is_outranked = rows
            .iter()
            .any(|row| outranks(&rows, &row.chassis, id) && is_registered(&row.chassis));
        // A port whose host has been lowered or drained is on its way to the chassis.
        let is_missing = host.as_ref().is_none_or(|host| {
            let mut kept = rows.iter().filter(|row| !row.is_lowered());
            kept.any(|row| row.chassis == *host) && outranks(&rows, id, host)
        });
        (is_missing && !is_outranked).then(|| (port.name.clone(), host))
    });
    Ok(displaced.collect())
}

/// Plans the return of a chassis' gateway ports.
///
/// # Errors
///
/// Fails while a database cannot be read.
pub fn read_return_plan(cloud: &impl Cloud, id: &SystemId) -> Result<ReturnPlan, NotSynced> {
    let view = cloud.northbound(|index| index.view(id, &BTreeSet::new()))?;
    Ok(plan_return(&view, &read_hosts(cloud, &view)?))
}
