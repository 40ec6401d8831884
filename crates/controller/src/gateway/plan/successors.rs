//! Chooses a successor for each gateway port of a chassis, and the priority changes that make it
//! take over. A park, a drain and a failover use the same plan. It also plans the return. Pure.

mod routers;

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_ovn::northbound::priority::{Change, MIN_PRIORITY};
use ovn_chassis_ovn::northbound::{
    Candidate, GatewayPort, GatewayView, Step, find_overtaking, plan_lowering, plan_restoration,
};
use ovn_chassis_ovsdb::Uuid;

use super::peers::{Availability, NetworkFault, Peer};
use crate::gateway::checks::outage::{Hosts, Outage, is_cut_off};

/// Why the ports of a chassis move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveCause {
    /// The chassis keeps its rows, so ports without a good successor can stay.
    pub is_parking: bool,
    /// Its switch is about to stop, so any successor that works is better than none.
    pub is_stopping: bool,
    pub outage: Option<Outage>,
    /// The ports that it did not claim when they returned. They are cut off, as in an outage.
    pub not_returned: BTreeSet<String>,
    /// The chassis keeps its rows and still forwards, so it gets back the ports that nobody takes.
    pub may_undo: bool,
}

/// What happens to the gateway ports of a chassis when it stops hosting them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MovePlan {
    /// Ports that have yet to reach a successor. They are bound to the chassis, or have left it and
    /// are bound nowhere.
    pub bound: Vec<String>,
    /// Ports that no other chassis can take, keyed by the cause as it appears in messages, such as
    /// `without any gateway`.
    pub without_successor: BTreeMap<String, Vec<String>>,
    /// The unhealthy gateways that could otherwise take those ports, as `NODE: CAUSE`.
    pub faults: BTreeSet<String>,
    /// The chassis that can take each port, in order of preference. For a port in transit, the
    /// first is the one that has to claim it.
    pub successors: BTreeMap<String, Vec<SystemId>>,
    /// The busy chassis that ports in `bound` wait for, because no other chassis can take them.
    pub busy: BTreeSet<SystemId>,
    /// The chassis that get ports only because no other is left.
    pub last_resort: BTreeSet<SystemId>,
    /// The priority changes that make the successors take over.
    pub lowering: Vec<Step>,
    /// The part of `lowering` for the ports that are cut off. It must not be delayed.
    pub urgent: Vec<Step>,
    /// The ports in `bound` whose priorities have changed, and which a successor has yet to claim.
    pub in_transit: BTreeSet<String>,
    /// The priority changes that give the chassis back the ports whose move has no successor left.
    pub undo: Vec<Step>,
    /// The chassis has the highest priority for a port that others could take, so that port would
    /// return after a failover.
    pub would_fail_back: bool,
}

impl MovePlan {
    /// Returns the names of the ports that no other chassis can take.
    pub fn ports_without_successor(&self) -> Vec<String> {
        self.without_successor.values().flatten().cloned().collect()
    }

    /// Formats the ports without a successor, as in
    /// `1 port will be left without any gateway: lr0-p0`.
    pub fn format_without_successor(&self) -> String {
        let mut parts = Vec::new();
        for (cause, ports) in &self.without_successor {
            let number = format_count(ports.len(), "port");
            parts.push(format!(
                "{number} will be left {cause}: {}",
                format_name_list(ports)
            ));
        }
        parts.join("; ")
    }

    /// Marks the ports that are still bound to a lost node as having no successor. Their other
    /// gateways may be down too.
    pub fn mark_bound_without_successor(&mut self) {
        if self.bound.is_empty() {
            return;
        }

        let cause = "on a node that is gone, because no other gateway has taken over";
        let without_successor = self.without_successor.entry(cause.to_owned()).or_default();
        without_successor.append(&mut self.bound);
    }
}

/// Plans the move of the gateway ports of `northbound.chassis`.
///
/// - `network_of`: the physical network that a port uses on the chassis.
/// - `bound`: the ports that are bound to the chassis, or have left it and are bound nowhere.
/// - `peers`: the other candidates that are registered in the Southbound database.
pub fn plan_move(
    northbound: &GatewayView,
    network_of: impl Fn(&GatewayPort) -> Option<String>,
    bound: &BTreeSet<String>,
    peers: &BTreeMap<SystemId, Peer>,
    cause: &MoveCause,
) -> MovePlan {
    let mut planner = Planner {
        chassis: &northbound.chassis,
        bound,
        peers,
        cause,
        missing_networks: BTreeMap::new(),
        failed_rows: BTreeSet::new(),
        urgent_rows: BTreeSet::new(),
        confirmed_rows: BTreeSet::new(),
        host_rows: BTreeSet::new(),
        bypassed_rows: BTreeSet::new(),
        splitting_rows: BTreeSet::new(),
        best_availability: BTreeMap::new(),
        plan: MovePlan::default(),
    };
    for port in &northbound.ports {
        planner.add_failures(port, network_of(port).as_ref());
    }
    planner.add_ports(&northbound.ports);

    planner.plan.lowering = plan_lowering(
        northbound,
        |port: &GatewayPort, candidate: &Candidate| planner.may_take_now(port, candidate),
        |port| bound.contains(&port.name),
    );

    let mut plan = planner.plan;
    for step in &plan.lowering {
        for port in &step.ports {
            plan.in_transit.remove(port);
        }
        let mut rows = step.changes.iter().map(|change| &change.old.row);
        if rows.any(|row| planner.urgent_rows.contains(row)) {
            plan.urgent.push(step.clone());
        }
    }
    if cause.may_undo && !plan.without_successor.is_empty() {
        plan.undo = plan_restoration(northbound, |port, _| {
            let lacks_successor = !plan.successors.contains_key(&port.name);
            lacks_successor && bound.contains(&port.name) && is_lowered(port, &northbound.chassis)
        });
        plan.undo.retain(|step| !step.ports.is_empty());
    }
    plan
}

fn is_lowered(port: &GatewayPort, chassis: &SystemId) -> bool {
    let mut rows = port.effective().into_iter();
    rows.any(|row| row.chassis == *chassis && row.is_lowered())
}

/// What is left to do until a chassis has its gateway ports back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReturnPlan {
    pub restoration: Vec<Step>,
    /// The ports that are unbound, or on a candidate that the chassis already outranks.
    pub absent: BTreeSet<String>,
}

/// Plans the return of the gateway ports of `northbound.chassis`. `hosts` has the chassis that each
/// port with a Southbound row is bound to.
pub fn plan_return(northbound: &GatewayView, hosts: &Hosts) -> ReturnPlan {
    let chassis = &northbound.chassis;
    let is_absent = |port: &GatewayPort, rows: Vec<&Candidate>| match hosts.get(&port.name) {
        Some(Some(host)) => outranks(&rows, chassis, host),
        // Otherwise it is another candidate that fails to claim the port.
        Some(None) => !rows
            .iter()
            .any(|row| outranks(&rows, &row.chassis, chassis)),
        None => false,
    };

    let restoration = plan_restoration(northbound, |port, changes: &[Change]| {
        is_absent(port, changes.iter().map(|change| &change.new).collect())
            || !find_overtaking(changes, chassis).is_empty()
    });
    let ports = northbound.ports.iter();
    let absent = ports.filter(|port| is_absent(port, port.effective()));
    ReturnPlan {
        restoration,
        absent: absent.map(|port| port.name.clone()).collect(),
    }
}

/// Whether `chassis` has a higher priority among the `rows` of a port than `other`.
pub fn outranks(rows: &[&Candidate], chassis: &SystemId, other: &SystemId) -> bool {
    let priority = |id: &SystemId| {
        let rows = rows.iter().filter(|row| row.chassis == *id);
        rows.map(|row| row.priority).max()
    };
    priority(chassis) > priority(other)
}

/// The working state of [`plan_move`].
struct Planner<'a> {
    chassis: &'a SystemId,
    bound: &'a BTreeSet<String>,
    peers: &'a BTreeMap<SystemId, Peer>,
    cause: &'a MoveCause,
    /// The rows of the candidates that lack the physical network of a port, with that network. All
    /// ports of an HA chassis group move together, so a successor needs the networks of all of
    /// them.
    missing_networks: BTreeMap<Uuid, String>,
    /// The rows of the candidates that have lost the uplink for one of the row's ports.
    failed_rows: BTreeSet<Uuid>,
    /// The rows of all candidates for the ports that are cut off.
    urgent_rows: BTreeSet<Uuid>,
    /// Those `urgent_rows` whose ports are known to be cut off from more than a failed probe.
    confirmed_rows: BTreeSet<Uuid>,
    /// The rows of the candidates to which OVN has moved a port already.
    host_rows: BTreeSet<Uuid>,
    /// The rows of the candidates whose port has been sent to another one.
    bypassed_rows: BTreeSet<Uuid>,
    /// The rows of the candidates that would separate a port from the others of its router.
    splitting_rows: BTreeSet<Uuid>,
    /// The availability of the best successor of each port.
    best_availability: BTreeMap<Uuid, Availability>,
    plan: MovePlan,
}

impl Planner<'_> {
    fn add_failures(&mut self, port: &GatewayPort, network: Option<&String>) {
        let outage = self.cause.outage.as_ref();
        let is_confirmed = outage
            .is_some_and(|own| own.affects_without_probes(&port.name, network))
            || self.cause.not_returned.contains(&port.name);
        let is_urgent =
            is_confirmed || outage.is_some_and(|own| is_cut_off(network, &own.networks));
        let host = outage.and_then(|own| own.displaced.get(&port.name)?.as_ref());
        let is_redirected = is_urgent && is_lowered(port, self.chassis);
        let destination = self.destination(port);

        for candidate in port.others(self.chassis) {
            let peer = self.peers.get(&candidate.chassis);
            match peer.and_then(|peer| peer.find_fault(network)) {
                Some(NetworkFault::Failed) => _ = self.failed_rows.insert(candidate.row),
                Some(NetworkFault::Unmapped(network)) => {
                    self.missing_networks.insert(candidate.row, network.clone());
                }
                None => {}
            }
            if is_urgent {
                self.urgent_rows.insert(candidate.row);
            }
            if is_confirmed {
                self.confirmed_rows.insert(candidate.row);
            }
            if host == Some(&candidate.chassis) {
                self.host_rows.insert(candidate.row);
            }
            if is_redirected && destination != Some(candidate.row) {
                self.bypassed_rows.insert(candidate.row);
            }
        }
    }

    fn add_port(&mut self, port: &GatewayPort) {
        let candidates = port.successors(self.chassis);
        let mut successors = candidates.clone();
        successors.retain(|candidate| self.can_take(candidate));
        successors.sort_by_key(|c| (self.must_await_stability(port, c), self.availability(c)));
        let Some(best) = successors.first().map(|first| self.availability(first)) else {
            self.add_port_without_successor(port, &candidates);
            return;
        };
        self.best_availability.insert(port.uuid, best);

        let mut preferred = successors.clone();
        preferred.retain(|candidate| self.may_take_now(port, candidate) == Some(true));

        // Among equal priorities, OVN may choose either chassis.
        let mut effective = port.effective().into_iter();
        let own = effective.find(|candidate| candidate.chassis == *self.chassis);
        if let Some(own) = own
            && let Some(successor) = preferred.first()
            && own.priority >= successor.priority
            && !own.is_raised_from_minimum()
        {
            self.plan.would_fail_back = true;
        }

        if self.bound.contains(&port.name) {
            self.plan.bound.push(port.name.clone());
            if preferred.is_empty() {
                self.plan.busy.extend(system_ids(&successors));
            } else if best != Availability::Available {
                self.plan.last_resort.extend(system_ids(&preferred));
            }
            // A successor that has become busy since the lowering must still claim the port in
            // time.
            let is_outranked =
                |own: &Candidate| own.priority == MIN_PRIORITY && !preferred.is_empty();
            if own.is_some_and(|own| own.is_lowered() || is_outranked(own)) {
                self.plan.in_transit.insert(port.name.clone());
                let destination = self.destination(port);
                successors.sort_by_key(|c| !(preferred.contains(c) && destination == Some(c.row)));
            }
        }
        self.plan
            .successors
            .insert(port.name.clone(), system_ids(&successors));
    }

    fn add_port_without_successor(&mut self, port: &GatewayPort, candidates: &[&Candidate]) {
        let is_candidate = port
            .candidates
            .iter()
            .any(|own| own.chassis == *self.chassis);
        // Parking removes no rows, so it only affects the ports that are bound to the chassis.
        let is_affected = !self.cause.is_parking || self.bound.contains(&port.name);
        if !is_candidate || !is_affected {
            return;
        }

        let missing_network = candidates
            .iter()
            .find(|candidate| self.availability(candidate) != Availability::Unregistered)
            .and_then(|candidate| self.missing_networks.get(&candidate.row));
        let faults: Vec<_> = candidates
            .iter()
            .filter_map(|candidate| self.fault(candidate).cloned())
            .collect();
        let is_parked = candidates
            .iter()
            .any(|candidate| self.availability(candidate) == Availability::LastResort);
        let is_split = candidates
            .iter()
            .any(|candidate| self.splitting_rows.contains(&candidate.row));

        let cause = match missing_network {
            _ if !faults.is_empty() => {
                format!("without a healthy gateway ({})", format_name_list(&faults))
            }
            Some(network) => format!("without a gateway that reaches physical network {network}"),
            None if candidates.is_empty() => "without any gateway".to_owned(),
            None if is_split => "without a gateway that can take its whole router".to_owned(),
            None if is_parked => "without a gateway that is not cordoned or parked".to_owned(),
            None => "without a gateway that is registered".to_owned(),
        };
        self.plan.faults.extend(faults);
        self.plan
            .without_successor
            .entry(cause)
            .or_default()
            .push(port.name.clone());
    }

    fn availability(&self, candidate: &Candidate) -> Availability {
        let peer = self.peers.get(&candidate.chassis);
        peer.map_or(Availability::Unregistered, |peer| peer.availability)
    }

    /// Returns the failure that keeps a candidate from taking its port, if any.
    fn fault(&self, candidate: &Candidate) -> Option<&String> {
        let peer = self.peers.get(&candidate.chassis)?;
        let has_failed =
            peer.availability >= Availability::Unknown || self.failed_rows.contains(&candidate.row);
        peer.problem.as_ref().filter(|_| has_failed)
    }

    /// Returns whether the candidate's port cannot stay on the chassis.
    fn must_leave(&self, candidate: &Candidate) -> bool {
        self.urgent_rows.contains(&candidate.row)
            || self.cause.is_stopping
            || !self.cause.is_parking
    }

    /// Returns whether a candidate can take its port, now or once it is no longer busy.
    fn can_take(&self, candidate: &Candidate) -> bool {
        let row = &candidate.row;
        let is_acceptable = match self.availability(candidate) {
            Availability::Available
            | Availability::Busy
            | Availability::Restarting
            | Availability::Overdue => true,
            // Two parked chassis would pass a port back and forth forever. A port that is cut off
            // does not come back.
            Availability::LastResort => self.must_leave(candidate),
            Availability::Unknown => {
                self.host_rows.contains(row) || self.is_worth_trying(candidate)
            }
            Availability::Unhealthy | Availability::Unregistered => false,
        };
        is_acceptable
            && !self.missing_networks.contains_key(row)
            && !self.failed_rows.contains(row)
            && !self.splitting_rows.contains(row)
    }

    /// Returns whether a candidate that is restarting, or whose health is unknown, may get its
    /// port. The port must be known to be cut off, so that the move cannot make things worse. It
    /// must also not be on its way to another chassis, where the candidate's own failover may have
    /// sent it.
    fn is_worth_trying(&self, candidate: &Candidate) -> bool {
        let mut outage = self.cause.outage.iter();
        self.urgent_rows.contains(&candidate.row)
            && !self.bypassed_rows.contains(&candidate.row)
            && outage.all(|own| own.is_certain)
    }

    /// Returns whether a port that is cut off must wait for a candidate that has just recovered. A
    /// traffic flood or an ARP policer makes the probe fail on whichever gateway has the ports, so
    /// they would otherwise move every few seconds.
    fn must_await_stability(&self, port: &GatewayPort, candidate: &Candidate) -> bool {
        let peer = self.peers.get(&candidate.chassis);
        peer.is_some_and(|peer| peer.has_just_recovered)
            && self.bound.contains(&port.name)
            && self.urgent_rows.contains(&candidate.row)
            && !self.confirmed_rows.contains(&candidate.row)
    }

    /// Returns the row of the candidate that the port has been sent to already, if any.
    fn destination(&self, port: &GatewayPort) -> Option<Uuid> {
        let mut candidates = port.successors(self.chassis).into_iter();
        let first = candidates.find(|other| self.peers.contains_key(&other.chassis))?;
        let is_returning = self.peers[&first.chassis].is_returning
            && outranks(&port.effective(), &first.chassis, self.chassis);
        (is_returning || is_lowered(port, self.chassis)).then_some(first.row)
    }

    /// Returns whether a candidate may take a port now, or `None` if OVN skips it anyway.
    fn may_take_now(&self, port: &GatewayPort, candidate: &Candidate) -> Option<bool> {
        let availability = self.availability(candidate);
        let is_best = self.best_availability.get(&port.uuid) == Some(&availability);

        let is_eligible = match availability {
            Availability::Unregistered => return None,
            // In these two cases, the port would move a second time.
            _ if self.host_rows.contains(&candidate.row) => true,
            Availability::LastResort | Availability::Busy | Availability::Restarting
                if self.destination(port) == Some(candidate.row) =>
            {
                true
            }
            _ if self.must_await_stability(port, candidate) => false,
            Availability::Available => true,
            Availability::LastResort | Availability::Overdue | Availability::Unknown => is_best,
            Availability::Busy => is_best && self.urgent_rows.contains(&candidate.row),
            Availability::Restarting => is_best && self.is_worth_trying(candidate),
            Availability::Unhealthy => false,
        };
        Some(is_eligible && self.can_take(candidate))
    }
}

fn system_ids(candidates: &[&Candidate]) -> Vec<SystemId> {
    candidates
        .iter()
        .map(|candidate| candidate.chassis.clone())
        .collect()
}

/// Formats ports that have yet to move, and the busy chassis that they wait for.
pub fn format_waiting(ports: &[String], busy: &BTreeSet<SystemId>) -> String {
    let waiting = format!(
        "{}: {}",
        format_count(ports.len(), "gateway port"),
        format_name_list(ports)
    );
    if busy.is_empty() {
        return waiting;
    }

    let busy: Vec<_> = busy.iter().map(|id| format!("chassis {id}")).collect();
    format!(
        "{waiting}; the drain, restart or hold-down of {} must finish first",
        format_name_list(&busy)
    )
}

#[cfg(test)]
pub(crate) mod tests;
