//! The gateway rows of a followed Northbound, found by the chassis that they name.
//!
//! The database tells each change row by row, so the work for one is the same however many ports there are.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::SystemId;
use crate::model::links::{Links, set_entry, set_link};
use crate::ovn::indexed::{Concerned, Index};
use crate::ovsdb::{Condition, Datum, Followed, Row, Uuid, ValueError};

use super::priority::{ORIGINAL, Originals, RAISED, RAISED_FOR, parse_original, parse_raised};
use super::view::{CANDIDATES, Candidate, GatewayPort, GatewayView};

/// A candidate's row, with the notes that a move of priorities left on it.
#[derive(Debug, Clone)]
struct Noted {
    candidate: Candidate,
    /// The priority that it had before it was lowered.
    original: Option<i64>,
    raised_for: Option<SystemId>,
    /// From where to where.
    raised: Option<(i64, i64)>,
}

/// A port or a group, with the rows that it refers to: a port to `Gateway_Chassis` rows and a group, a group to `HA_Chassis` rows.
#[derive(Debug, Clone)]
struct Holder {
    /// The name of a port; none for a group.
    port: Option<String>,
    holds: Vec<Uuid>,
}

fn linked<'a, K: Ord>(
    links: &'a Links<K, Uuid>,
    from: &K,
) -> impl Iterator<Item = Uuid> + use<'a, K> {
    links.get(from).into_iter().flatten().copied()
}

#[derive(Debug, Default)]
pub struct GatewayIndex {
    rows: BTreeMap<Uuid, Noted>,
    rows_of: Links<SystemId, Uuid>,
    raised_for: Links<SystemId, Uuid>,
    holders: BTreeMap<Uuid, Holder>,
    /// By what is held: a row or a group.
    held_by: Links<Uuid, Uuid>,
    ports_named: Links<String, Uuid>,
}

impl Index for GatewayIndex {
    const DATABASE: &str = "Northbound";

    /// Candidates, and only the ports and groups that have some.
    fn tables() -> BTreeMap<String, Followed> {
        let candidates = Followed::columns(&["chassis_name", "priority", "external_ids"]);
        let filled = |columns: &[&str], by: &[&str]| Followed {
            any_of: by
                .iter()
                .map(|column| Condition::differs(column, Datum::empty()))
                .collect(),
            ..Followed::columns(columns)
        };
        let both = ["gateway_chassis", "ha_chassis_group"];
        BTreeMap::from([
            ("Gateway_Chassis".to_owned(), candidates.clone()),
            ("HA_Chassis".to_owned(), candidates),
            (
                "HA_Chassis_Group".to_owned(),
                Followed::columns(&["ha_chassis"]),
            ),
            (
                "Logical_Router_Port".to_owned(),
                filled(&["name", "gateway_chassis", "ha_chassis_group"], &both),
            ),
            (
                "Logical_Switch_Port".to_owned(),
                filled(&["name", "ha_chassis_group"], &["ha_chassis_group"]),
            ),
        ])
    }

    /// Concerned are the chassis that a row names, and the other candidates of the same ports.
    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        is_there: bool,
    ) -> Result<Concerned, ValueError> {
        let before = (!is_there).then(|| self.around(uuid));
        if CANDIDATES.contains(&table) {
            let row = parse_candidate(table, uuid, row)?;
            set_link(
                &mut self.rows_of,
                row.candidate.chassis.clone(),
                uuid,
                is_there,
            );
            if let Some(other) = &row.raised_for {
                set_link(&mut self.raised_for, other.clone(), uuid, is_there);
            }
            set_entry(&mut self.rows, uuid, row, is_there);
        } else {
            let holder = parse_holder(table, row)?;
            for held in &holder.holds {
                set_link(&mut self.held_by, *held, uuid, is_there);
            }
            if let Some(name) = &holder.port {
                set_link(&mut self.ports_named, name.clone(), uuid, is_there);
            }
            set_entry(&mut self.holders, uuid, holder, is_there);
        }
        let chassis = before.unwrap_or_else(|| self.around(uuid));
        Ok(Concerned {
            chassis,
            ..Concerned::default()
        })
    }
}

impl GatewayIndex {
    /// The chassis of a row and those beside it; of a port or group, its candidates.
    fn around(&self, uuid: Uuid) -> BTreeSet<SystemId> {
        let mut found = BTreeSet::new();
        if let Some(row) = self.rows.get(&uuid) {
            found.insert(row.candidate.chassis.clone());
            found.extend(row.raised_for.clone());
        }
        let holders = linked(&self.held_by, &uuid).chain([uuid]);
        found.extend(
            holders
                .flat_map(|holder| self.candidates(holder))
                .map(|c| c.chassis),
        );
        found
    }

    /// All rows that a port or group holds, through its group as well.
    fn candidates(&self, holder: Uuid) -> Vec<Candidate> {
        let Some(holder) = self.holders.get(&holder) else {
            return Vec::new();
        };
        let of_groups = holder
            .holds
            .iter()
            .filter_map(|held| self.holders.get(held))
            .flat_map(|group| &group.holds);
        let rows = holder
            .holds
            .iter()
            .chain(of_groups)
            .filter_map(|row| self.rows.get(row));
        rows.map(|row| row.candidate.clone()).collect()
    }

    /// The chassis that are candidates for the gateway port with this name.
    pub fn candidates_of(&self, port: &str) -> BTreeSet<SystemId> {
        let ports = linked(&self.ports_named, &port.to_owned());
        ports
            .flat_map(|port| self.candidates(port))
            .map(|candidate| candidate.chassis)
            .collect()
    }

    /// How many rows name the chassis, or carry a note that they were raised for it.
    pub fn count(&self, chassis: &SystemId) -> usize {
        linked(&self.rows_of, chassis).count() + linked(&self.raised_for, chassis).count()
    }

    /// Whether its priority was lowered and not given back yet.
    pub fn is_lowered(&self, chassis: &SystemId) -> bool {
        self.raised_for.contains_key(chassis) || !self.originals(chassis).lowered.is_empty()
    }

    /// What it takes to give its priority back.
    pub fn originals(&self, chassis: &SystemId) -> Originals {
        let rows = |links| linked(links, chassis).filter_map(|row| self.rows.get(&row));
        let lowered =
            rows(&self.rows_of).filter_map(|row| Some((row.candidate.table(), row.original?)));
        let raised = rows(&self.raised_for).filter_map(|row| {
            let (from, to) = row.raised?;
            Some((row.candidate.table(), from, to))
        });
        Originals {
            lowered: lowered.collect(),
            raised: raised.collect(),
        }
    }

    /// The ports around a chassis, and those with these names whether or not a row of theirs names it.
    pub fn view(&self, chassis: &SystemId, named: &BTreeSet<String>) -> GatewayView {
        let rows = linked(&self.rows_of, chassis).filter_map(|row| self.rows.get(&row));
        let own: Vec<Candidate> = rows.map(|row| row.candidate.clone()).collect();
        let to = |row: Candidate| {
            linked(&self.held_by, &row.row).map(move |holder| (holder, row.clone()))
        };
        let references: Vec<_> = own.iter().cloned().flat_map(to).collect();
        let mut holders: BTreeSet<Uuid> = references
            .iter()
            .flat_map(|(holder, _)| linked(&self.held_by, holder).chain([*holder]))
            .collect();
        holders.extend(
            named
                .iter()
                .flat_map(|name| linked(&self.ports_named, name)),
        );
        let port = |uuid| {
            let name = self.holders.get(&uuid)?.port.clone()?;
            Some(GatewayPort::new(uuid, name, self.candidates(uuid)))
        };
        let mut ports: Vec<GatewayPort> = holders.into_iter().filter_map(port).collect();
        ports.sort_by(|a, b| a.name.cmp(&b.name).then(a.uuid.cmp(&b.uuid)));
        GatewayView {
            chassis: chassis.clone(),
            own,
            references,
            ports,
        }
    }
}

fn parse_candidate(table: &str, uuid: Uuid, row: &Row) -> Result<Noted, ValueError> {
    let candidate = Candidate {
        priority: row.integer("priority")?,
        chassis: SystemId::new(row.text("chassis_name")?),
        row: uuid,
        in_group: table == "HA_Chassis",
    };
    let note = |key| row.map_entry("external_ids", key);
    let (original, raised) = (
        note(ORIGINAL)?.and_then(parse_original),
        note(RAISED)?.and_then(parse_raised),
    );
    Ok(Noted {
        candidate,
        original,
        raised_for: note(RAISED_FOR)?.map(SystemId::new),
        raised,
    })
}

fn parse_holder(table: &str, row: &Row) -> Result<Holder, ValueError> {
    if table == "HA_Chassis_Group" {
        return Ok(Holder {
            port: None,
            holds: row.uuids("ha_chassis")?,
        });
    }
    let mut holds = if table == "Logical_Router_Port" {
        row.uuids("gateway_chassis")?
    } else {
        Vec::new()
    };
    holds.extend(row.optional_uuid("ha_chassis_group")?);
    Ok(Holder {
        port: Some(row.text("name")?.to_owned()),
        holds,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ovn::indexed::tests::Database;

    fn candidate(chassis: &str, priority: i64, notes: &[(&str, &str)]) -> Option<Row> {
        let notes = Datum::map(notes.iter().copied());
        Some(
            Row::new()
                .with("chassis_name", chassis)
                .with("priority", priority)
                .with("external_ids", notes),
        )
    }

    fn port(name: &str, rows: &[u128], group: &[u128]) -> Option<Row> {
        let set = |all: &[u128]| Datum::set(all.iter().map(|number| Uuid::from_u128(*number)));
        Some(
            Row::new()
                .with("name", name)
                .with("gateway_chassis", set(rows))
                .with("ha_chassis_group", set(group)),
        )
    }

    /// Port `own` with rows of gw1 and gw2; port `grouped` behind a group of gw1 and gw3.
    fn seeded() -> Database<GatewayIndex> {
        let mut northbound = Database::default();
        northbound.put("Gateway_Chassis", 1, candidate("gw1", 5, &[]));
        northbound.put("Gateway_Chassis", 2, candidate("gw2", 9, &[]));
        northbound.put("HA_Chassis", 3, candidate("gw1", 7, &[]));
        northbound.put("HA_Chassis", 4, candidate("gw3", 8, &[]));
        let members = Datum::set([3, 4].map(Uuid::from_u128));
        northbound.put(
            "HA_Chassis_Group",
            20,
            Some(Row::new().with("ha_chassis", members)),
        );
        northbound.put("Logical_Router_Port", 10, port("own", &[1, 2], &[]));
        northbound.put("Logical_Router_Port", 11, port("grouped", &[], &[20]));
        northbound
    }

    #[test]
    fn a_view_has_the_ports_around_a_chassis_and_those_that_are_asked_for_by_name() {
        for (chassis, named, ports) in [
            ("gw1", None, ["grouped", "own"].as_slice()),
            ("gw3", Some("own"), &["grouped", "own"]),
            ("gw3", None, &["grouped"]),
        ] {
            let view = seeded().index.view(
                &chassis.into(),
                &named.into_iter().map(str::to_owned).collect(),
            );
            assert_eq!(
                view.ports
                    .iter()
                    .map(|port| port.name.as_str())
                    .collect::<Vec<_>>(),
                ports
            );
            assert!(view.ports.iter().all(|port| port.candidates.len() == 2));
        }
    }

    #[test]
    fn a_change_concerns_the_other_candidates_of_the_same_port_and_nobody_else() {
        let mut northbound = seeded();
        for (table, number, row, concerned) in [
            (
                "Gateway_Chassis",
                2,
                candidate("gw2", 1, &[]),
                ["gw1", "gw2"],
            ),
            ("HA_Chassis", 4, None, ["gw1", "gw3"]),
            (
                "Logical_Router_Port",
                10,
                port("own", &[2], &[]),
                ["gw1", "gw2"],
            ),
        ] {
            assert_eq!(
                northbound.put(table, number, row).chassis,
                concerned.map(SystemId::from).into()
            );
        }
        assert_eq!(
            northbound.index.candidates_of("own"),
            BTreeSet::from(["gw2".into()])
        );
    }

    #[test]
    fn notes_tell_whose_priority_is_lowered_until_they_are_gone() {
        let mut northbound = seeded();
        let gw2 = SystemId::from("gw2");
        northbound.put(
            "Gateway_Chassis",
            2,
            candidate("gw2", 0, &[(ORIGINAL, "9")]),
        );
        assert!(northbound.index.is_lowered(&gw2) && !northbound.index.is_lowered(&"gw1".into()));
        assert_eq!(
            northbound.index.originals(&gw2).lowered,
            BTreeSet::from([("Gateway_Chassis", 9)])
        );
        northbound.put("Gateway_Chassis", 2, None);
        northbound.put(
            "Gateway_Chassis",
            1,
            candidate("gw1", 5, &[(RAISED_FOR, "gw2"), (RAISED, "1 to 5")]),
        );
        assert!(northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 1);
        assert_eq!(
            northbound.index.originals(&gw2).raised,
            BTreeSet::from([("Gateway_Chassis", 1, 5)])
        );
        northbound.put("Gateway_Chassis", 1, candidate("gw1", 5, &[]));
        assert!(!northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 0);
    }

    #[test]
    fn nothing_is_left_of_what_is_gone() {
        let mut northbound = seeded();
        for (table, number) in [
            ("Logical_Router_Port", 10),
            ("Logical_Router_Port", 11),
            ("HA_Chassis_Group", 20),
        ] {
            northbound.put(table, number, None);
        }
        for number in 1..=4 {
            northbound.put(
                if number < 3 {
                    "Gateway_Chassis"
                } else {
                    "HA_Chassis"
                },
                number,
                None,
            );
        }
        let index = northbound.index;
        assert!(
            index.held_by.is_empty() && index.rows_of.is_empty() && index.ports_named.is_empty()
        );
    }
}
