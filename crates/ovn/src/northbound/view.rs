//! A snapshot of one chassis' gateway ports and their failover candidates.
//!
//! A router port lists its candidates directly (`gateway_chassis`), through a group
//! (`ha_chassis_group`), or both during a CMS upgrade. An external switch port always uses a group.
//! Any number of ports can share a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovsdb::{Condition, Operation, Row, Uuid};

use super::topology::Localnet;

/// The tables that assign gateway chassis to ports.
pub(super) const CANDIDATE_TABLES: [&str; 2] = ["Gateway_Chassis", "HA_Chassis"];

/// A chassis that can host a gateway port. The live candidate with the highest priority is active.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    pub priority: i64,
    pub chassis: SystemId,
    /// Its row in `Gateway_Chassis` or `HA_Chassis`.
    pub row: Uuid,
    /// Whether the row is in `HA_Chassis`.
    pub in_group: bool,
    pub markers: Markers,
}

/// The earlier priorities that a row records in its `external_ids`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Markers {
    /// The priority before the row was lowered.
    pub original: Option<i64>,
    pub raise: Option<Raise>,
}

/// A row was raised so that it takes over from another chassis.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Raise {
    pub on_behalf_of: SystemId,
    pub from: i64,
    pub to: i64,
}

impl Candidate {
    /// The table that contains the row.
    pub fn table(&self) -> &'static str {
        if self.in_group {
            "HA_Chassis"
        } else {
            "Gateway_Chassis"
        }
    }

    /// A `where` clause that selects the row.
    pub(super) fn as_condition(&self) -> Vec<Condition> {
        vec![Condition::equals("_uuid", self.row)]
    }
}

/// A logical router port or external switch port with its gateway candidates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayPort {
    pub uuid: Uuid,
    pub name: String,
    /// Highest priority first.
    pub candidates: Vec<Candidate>,
    /// The `localnet` ports of the switch that it belongs or connects to.
    pub segments: Vec<Arc<Localnet>>,
    /// The `Logical_Router` row that it belongs to, or whose priorities its group is a copy of.
    pub router: Option<Uuid>,
    pub is_external: bool,
}

impl GatewayPort {
    /// Creates a port and sorts its candidates.
    pub fn new(uuid: Uuid, name: String, mut candidates: Vec<Candidate>) -> Self {
        // Break ties by name to keep the order deterministic.
        candidates.sort_by(|a, b| {
            b.priority
                .cmp(&a.priority)
                .then_with(|| a.chassis.cmp(&b.chassis))
        });
        Self {
            uuid,
            name,
            candidates,
            segments: Vec::new(),
            router: None,
            is_external: false,
        }
    }

    /// Its physical network, if it has any. A chassis without a bridge mapping for that network
    /// cannot host it. Of several segments, this returns the one that is among the `local` networks
    /// of a chassis, which maps at most one (ovn-architecture(7)).
    pub fn network(&self, local: &BTreeSet<String>) -> Option<&String> {
        let mut networks = self.segments.iter().map(|segment| &segment.network);
        let mapped = networks.clone().find(|network| local.contains(*network));
        mapped.or(networks.next())
    }

    /// The candidates other than `chassis`, highest priority first.
    pub fn others<'a>(&'a self, chassis: &'a SystemId) -> impl Iterator<Item = &'a Candidate> {
        self.candidates
            .iter()
            .filter(move |candidate| candidate.chassis != *chassis)
    }

    /// The port's direct candidates and those of its group, each sorted by descending priority.
    pub fn candidate_lists(&self) -> [Vec<&Candidate>; 2] {
        let (group, direct) = self
            .candidates
            .iter()
            .partition(|candidate| candidate.in_group);
        [direct, group]
    }

    /// The candidates that northd uses: the group takes precedence over the direct ones.
    pub fn effective(&self) -> Vec<&Candidate> {
        let [direct, group] = self.candidate_lists();
        if group.is_empty() { direct } else { group }
    }

    /// The effective candidates that could take over from `chassis`.
    pub fn successors(&self, chassis: &SystemId) -> Vec<&Candidate> {
        let mut successors = self.effective();
        successors.retain(|candidate| candidate.chassis != *chassis);
        successors
    }
}

/// The HA chassis group of a network, into which Neutron copies the priorities of its router. It
/// does that at any time, also during a move, and leaves out our markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCopy {
    pub router: Uuid,
    /// Whether any external port uses it.
    pub has_ports: bool,
    /// Each row, with the router's row for the same chassis.
    pub rows: Vec<(Candidate, Candidate)>,
}

/// The gateway configuration that involves one chassis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayView {
    pub chassis: SystemId,
    /// The rows that name the chassis.
    pub own: Vec<Candidate>,
    /// The ports and groups that refer to these rows.
    pub references: Vec<(Uuid, Candidate)>,
    /// The ports that list the chassis as a candidate or were requested by name, in the order in
    /// which they move: router ports, then external ports, each by name.
    pub ports: Vec<GatewayPort>,
    /// The rows that were raised to take ports from the chassis.
    pub raised: Vec<Candidate>,
    /// The copies of a router's priorities that list the chassis.
    pub copies: Vec<GroupCopy>,
}

impl GatewayView {
    /// Every other chassis that is a candidate for one of the ports.
    pub fn other_chassis(&self) -> BTreeSet<&SystemId> {
        self.ports
            .iter()
            .flat_map(|port| port.others(&self.chassis))
            .map(|candidate| &candidate.chassis)
            .collect()
    }

    /// Builds `wait` operations that abort the removal of the chassis' rows if a port's successor
    /// is no longer a candidate. `lastGateway: Block` depends on this. A row shared by ports is
    /// guarded once.
    pub fn candidate_guards(&self) -> Vec<Operation> {
        let successors: BTreeMap<Uuid, &Candidate> = self
            .ports
            .iter()
            .filter_map(|port| port.others(&self.chassis).next())
            .map(|candidate| (candidate.row, candidate))
            .collect();

        successors
            .into_values()
            .map(|candidate| {
                let expected = Row::new().with("chassis_name", candidate.chassis.as_str());
                Operation::guard(
                    candidate.table(),
                    candidate.as_condition(),
                    &["chassis_name"],
                    vec![expected],
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::northbound::fixtures::view;

    #[test]
    fn guards_each_successor_once() {
        let guards = view(&[
            "gw1 1, gw2 1",
            "gw1 1; group gw3 1",
            "gw1 1; group gw3 1",
            "gw1 1",
        ])
        .candidate_guards();
        let tables: Vec<&str> = guards.iter().map(Operation::table).collect();
        assert_eq!(tables, ["HA_Chassis", "Gateway_Chassis"]);
    }
}
