//! Ports with gateway duties around one chassis: who else could take them, and which would be left with nobody.
//!
//! A router port names its candidates itself (`gateway_chassis`) or through a group (`ha_chassis_group`), during a CMS
//! upgrade both; an external switch port through a group only. A group can stand behind any number of ports.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::SystemId;
use crate::ovsdb::{Condition, Operation, Row, Uuid};

/// Tables whose rows name a chassis as a candidate.
pub(super) const CANDIDATES: [&str; 2] = ["Gateway_Chassis", "HA_Chassis"];

/// A chassis that may carry a port's gateway duties; the highest priority that lives does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    pub priority: i64,
    pub chassis: SystemId,
    /// Its row in `Gateway_Chassis` or `HA_Chassis`.
    pub row: Uuid,
    pub in_group: bool,
}

impl Candidate {
    pub fn table(&self) -> &'static str {
        if self.in_group {
            "HA_Chassis"
        } else {
            "Gateway_Chassis"
        }
    }

    /// Picks its row.
    pub(super) fn as_condition(&self) -> Vec<Condition> {
        vec![Condition::equals("_uuid", self.row)]
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayPort {
    pub uuid: Uuid,
    pub name: String,
    /// Highest priority first.
    pub candidates: Vec<Candidate>,
}

impl GatewayPort {
    pub fn new(uuid: Uuid, name: String, mut candidates: Vec<Candidate>) -> Self {
        // Among equals by name, so that two looks at the same rows give the same view.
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

    /// The rows of its own and those of its group, each list with its own order, highest priority first.
    pub fn lists(&self) -> [Vec<&Candidate>; 2] {
        let of = |in_group: bool| {
            self.candidates
                .iter()
                .filter(|c| c.in_group == in_group)
                .collect()
        };
        [of(false), of(true)]
    }

    /// The candidates that northd goes by: the group's where there is one, else the port's own.
    pub fn effective(&self) -> Vec<&Candidate> {
        let [own, group] = self.lists();
        if group.is_empty() { own } else { group }
    }

    /// Those of them that could take over from `chassis`.
    pub fn successors(&self, chassis: &SystemId) -> Vec<&Candidate> {
        let mut successors = self.effective();
        successors.retain(|candidate| candidate.chassis != *chassis);
        successors
    }
}

/// All ports that have `chassis` among their candidates, or are asked for by name, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayView {
    pub chassis: SystemId,
    /// The rows that name the chassis.
    pub own: Vec<Candidate>,
    /// The ports and groups that refer to these rows.
    pub references: Vec<(Uuid, Candidate)>,
    pub ports: Vec<GatewayPort>,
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

    /// `wait` guards that hold the evacuation to what was seen: every candidate that was to take over is still one. For
    /// `lastGateway: Hold`, where that is what the decision relied on. One guard for each row that stands in for a port.
    pub fn candidate_guards(&self) -> Vec<Operation> {
        let first = self
            .ports
            .iter()
            .filter_map(|port| port.others(&self.chassis).next());
        let stand_ins: BTreeMap<Uuid, &Candidate> =
            first.map(|candidate| (candidate.row, candidate)).collect();
        let guard = |candidate: &Candidate| {
            let seen = vec![Row::new().with("chassis_name", candidate.chassis.as_str())];
            Operation::guard(
                candidate.table(),
                candidate.as_condition(),
                &["chassis_name"],
                seen,
            )
        };
        stand_ins.into_values().map(guard).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The ports around `gw1`. `gw1 4, gw2 0; group gw1 2` is a port with two rows of its own and a group with one member. All
    /// ports have the same group.
    pub fn view(ports: &[&str]) -> GatewayView {
        let mut own = BTreeSet::new();
        let port = |(number, lists): (usize, &&str)| {
            let mut candidates = Vec::new();
            for list in lists.split("; ") {
                let in_group = list.starts_with("group ");
                for (at, candidate) in list.trim_start_matches("group ").split(", ").enumerate() {
                    let (chassis, priority) = candidate.split_once(' ').unwrap();
                    let row =
                        Uuid::from_u128(if in_group { at } else { 10 * (number + 1) + at } as u128);
                    let priority = priority.parse().unwrap();
                    candidates.push(Candidate {
                        priority,
                        chassis: chassis.into(),
                        row,
                        in_group,
                    });
                }
            }
            own.extend(
                candidates
                    .iter()
                    .filter(|candidate| candidate.chassis == "gw1".into())
                    .cloned(),
            );
            GatewayPort::new(
                Uuid::from_u128(1000 + number as u128),
                format!("lrp-{number}"),
                candidates,
            )
        };
        let ports = ports.iter().enumerate().map(port).collect();
        GatewayView {
            chassis: "gw1".into(),
            own: own.into_iter().collect(),
            references: vec![],
            ports,
        }
    }

    #[test]
    fn guards_name_each_stand_in_once() {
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
