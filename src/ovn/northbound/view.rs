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
    /// The ports that list the chassis as a candidate or were requested by name, in the order in
    /// which they move: router ports, then external ports, each by name. An external port has few
    /// flows, so a batch size that suits those would be too large for routers.
    pub ports: Vec<GatewayPort>,
    /// The rows that were raised to take ports from the chassis.
    pub raised: Vec<Candidate>,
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
    use crate::ovn::northbound::Step;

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
                    markers: Markers::default(),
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
        from_ports(ports)
    }

    fn from_ports(ports: Vec<GatewayPort>) -> GatewayView {
        let rows: BTreeSet<_> = ports.iter().flat_map(|port| &port.candidates).collect();
        let (own, mut raised): (Vec<_>, Vec<_>) = rows
            .into_iter()
            .cloned()
            .partition(|row| row.chassis == "gw1".into());
        raised.retain(|row| row.markers.raise.is_some());

        GatewayView {
            chassis: "gw1".into(),
            own,
            references: vec![],
            ports,
            raised,
        }
    }

    /// Changes the rows as the commit of `steps` would.
    pub fn apply(view: &mut GatewayView, steps: &[Step]) {
        let changes = steps.iter().flat_map(|step| &step.changes);
        let rows: BTreeMap<_, _> = changes.map(|c| (c.old.row, &c.new)).collect();
        let ports = view.ports.iter().map(|port| {
            let candidates = port.candidates.iter();
            let candidates = candidates.map(|old| rows.get(&old.row).copied().unwrap_or(old));
            GatewayPort::new(port.uuid, port.name.clone(), candidates.cloned().collect())
        });
        *view = from_ports(ports.collect());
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
