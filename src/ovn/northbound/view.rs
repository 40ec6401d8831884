//! A snapshot of one chassis' gateway ports and their failover candidates.
//!
//! A router port lists its candidates directly (`gateway_chassis`), through a group
//! (`ha_chassis_group`), or both during a CMS upgrade. An external switch port always uses a group.
//! Any number of ports can share a group.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::SystemId;
use crate::ovsdb::{Condition, Operation, Row, Uuid};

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
    /// The earlier priority, if the current one is the result of raising the row.
    pub raised_from: Option<i64>,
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
        }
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

/// The gateway configuration that involves one chassis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayView {
    pub chassis: SystemId,
    /// The rows that name the chassis.
    pub own: Vec<Candidate>,
    /// The ports and groups that refer to these rows.
    pub references: Vec<(Uuid, Candidate)>,
    /// The ports that list the chassis as a candidate or were requested by name, sorted by name.
    pub ports: Vec<GatewayPort>,
    /// The lowered rows of parked gateways that were raised to take ports from the chassis.
    pub parked_successors: Vec<Candidate>,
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

    /// Builds `wait` operations that abort an evacuation if a port's successor is no longer a
    /// candidate. `lastGateway: Hold` depends on this. A row shared by ports is guarded once.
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
pub(crate) mod tests {
    use super::*;

    fn parse_port(number: usize, spec: &str) -> GatewayPort {
        let mut candidates = Vec::new();
        for list in spec.split("; ") {
            let in_group = list.starts_with("group ");
            let first_row = if in_group { 0 } else { 10 * (number + 1) };

            for (offset, entry) in list.trim_start_matches("group ").split(", ").enumerate() {
                let (chassis, priority) = entry.split_once(' ').unwrap();
                candidates.push(Candidate {
                    priority: priority.parse().unwrap(),
                    chassis: chassis.into(),
                    row: Uuid::from_u128((first_row + offset) as u128),
                    in_group,
                    raised_from: None,
                });
            }
        }

        let uuid = Uuid::from_u128(1000 + number as u128);
        GatewayPort::new(uuid, format!("lrp-{number}"), candidates)
    }

    /// Builds the view of `gw1`. The spec `gw1 4, gw2 0; group gw1 2` describes a port with two
    /// direct candidates and a group with one member. All ports share the same group.
    pub fn view(specs: &[&str]) -> GatewayView {
        let ports: Vec<_> = specs
            .iter()
            .enumerate()
            .map(|(number, spec)| parse_port(number, spec))
            .collect();
        let own: BTreeSet<_> = ports
            .iter()
            .flat_map(|port| &port.candidates)
            .filter(|candidate| candidate.chassis == "gw1".into())
            .cloned()
            .collect();

        GatewayView {
            parked_successors: Vec::new(),
            chassis: "gw1".into(),
            own: own.into_iter().collect(),
            references: vec![],
            ports,
        }
    }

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
