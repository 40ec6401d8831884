//! An index of the Northbound gateway rows by chassis.
//!
//! It is updated row by row, so the cost of a change does not depend on the number of ports.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::links::{Links, set_entry, set_link};
use ovn_chassis_ovsdb::{Condition, Datum, MonitorRequest, Row, Uuid, ValueError};

use super::priority::MIN_PRIORITY;
use super::view::{CANDIDATE_TABLES, Candidate, GatewayPort, GatewayView, Markers};
use crate::indexed::{Affected, Index};

/// A port, which references `Gateway_Chassis` rows and a group, or a group, which references
/// `HA_Chassis` rows.
#[derive(Debug, Clone)]
struct Parent {
    /// The port's name; `None` for a group.
    port: Option<String>,
    is_router_port: bool,
    /// It is a router port that connects directly to another router.
    has_peer: bool,
    children: Vec<Uuid>,
}

fn linked<'a, K: Ord>(
    links: &'a Links<K, Uuid>,
    from: &K,
) -> impl Iterator<Item = Uuid> + use<'a, K> {
    links.get(from).into_iter().flatten().copied()
}

/// Maps chassis to their gateway rows, and those rows to groups and ports.
#[derive(Debug, Default)]
pub struct GatewayIndex {
    rows: BTreeMap<Uuid, Candidate>,
    rows_by_chassis: Links<SystemId, Uuid>,
    raised_for: Links<SystemId, Uuid>,
    parents: BTreeMap<Uuid, Parent>,
    /// Maps a candidate row or group to the ports and groups that reference it.
    referenced_by: Links<Uuid, Uuid>,
    ports_by_name: Links<String, Uuid>,
}

/// Monitors `columns` of the rows in which at least one of `non_empty` is set.
fn where_any_set(columns: &[&str], non_empty: &[&str]) -> MonitorRequest {
    MonitorRequest {
        any_of: non_empty
            .iter()
            .map(|column| Condition::not_equals(column, Datum::empty()))
            .collect(),
        ..MonitorRequest::columns(columns)
    }
}

impl Index for GatewayIndex {
    const DATABASE: &str = "Northbound";

    /// All candidates and groups, but only the ports that have gateway chassis.
    fn tables() -> BTreeMap<String, MonitorRequest> {
        let candidates = MonitorRequest::columns(&["chassis_name", "priority", "external_ids"]);
        let both = ["gateway_chassis", "ha_chassis_group"];
        let router_port = ["name", "peer", "gateway_chassis", "ha_chassis_group"];

        BTreeMap::from([
            ("Gateway_Chassis".to_owned(), candidates.clone()),
            ("HA_Chassis".to_owned(), candidates),
            (
                "HA_Chassis_Group".to_owned(),
                MonitorRequest::columns(&["ha_chassis"]),
            ),
            (
                "Logical_Router_Port".to_owned(),
                where_any_set(&router_port, &both),
            ),
            (
                "Logical_Switch_Port".to_owned(),
                where_any_set(&["name", "ha_chassis_group"], &["ha_chassis_group"]),
            ),
        ])
    }

    /// A change affects the chassis that the row names and the other candidates of the same ports.
    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        // A removed row's relations must be collected while it is still indexed.
        let before_removal = (!present).then(|| self.related_chassis(uuid));

        if CANDIDATE_TABLES.contains(&table) {
            let row = parse_candidate(table, uuid, row)?;
            set_link(
                &mut self.rows_by_chassis,
                row.chassis.clone(),
                uuid,
                present,
            );
            if let Some(other) = raised_for(&row) {
                set_link(&mut self.raised_for, other, uuid, present);
            }
            set_entry(&mut self.rows, uuid, row, present);
        } else {
            let parent = parse_parent(table, row)?;
            for child in &parent.children {
                set_link(&mut self.referenced_by, *child, uuid, present);
            }
            if let Some(name) = &parent.port {
                set_link(&mut self.ports_by_name, name.clone(), uuid, present);
            }
            set_entry(&mut self.parents, uuid, parent, present);
        }

        let chassis = before_removal.unwrap_or_else(|| self.related_chassis(uuid));
        Ok(Affected {
            chassis,
            ..Affected::default()
        })
    }
}

impl GatewayIndex {
    /// The chassis of a candidate row and its siblings, or the candidates of a port or group.
    fn related_chassis(&self, uuid: Uuid) -> BTreeSet<SystemId> {
        let mut found = BTreeSet::new();
        if let Some(row) = self.rows.get(&uuid) {
            found.insert(row.chassis.clone());
            found.extend(raised_for(row));
        }

        let parents = linked(&self.referenced_by, &uuid).chain([uuid]);
        found.extend(
            parents
                .flat_map(|parent| self.candidates(parent))
                .map(|c| c.chassis),
        );
        found
    }

    /// The candidates of a port or group, including those of the port's group.
    ///
    /// A port with a peer and a single chassis has none, because it is not meant to move. Neutron's
    /// BGP plugin connects each chassis to its main router in this way.
    fn candidates(&self, parent: Uuid) -> Vec<Candidate> {
        let Some(parent) = self.parents.get(&parent) else {
            return Vec::new();
        };

        let group_members = parent
            .children
            .iter()
            .filter_map(|child| self.parents.get(child))
            .flat_map(|group| &group.children);
        let rows = parent
            .children
            .iter()
            .chain(group_members)
            .filter_map(|row| self.rows.get(row));
        let is_tied = parent.has_peer && rows.clone().count() == 1;
        rows.filter(|_| !is_tied).cloned().collect()
    }

    /// Whether the chassis is a candidate for any port.
    pub fn is_candidate(&self, chassis: &SystemId) -> bool {
        let parents = |child| linked(&self.referenced_by, &child);
        let direct = linked(&self.rows_by_chassis, chassis).flat_map(parents);
        let all = direct.flat_map(|parent| parents(parent).chain([parent]));
        let mut ports = all.filter_map(|uuid| self.port(uuid));
        ports.any(|port| !port.candidates.is_empty())
    }

    /// Whether there is a gateway port of this name. It may have no candidates.
    pub fn has_port(&self, port: &str) -> bool {
        self.ports_by_name.contains_key(port)
    }

    /// The candidate chassis of the named gateway port.
    pub fn candidates_of(&self, port: &str) -> BTreeSet<SystemId> {
        let ports = linked(&self.ports_by_name, &port.to_owned());
        ports
            .flat_map(|port| self.candidates(port))
            .map(|candidate| candidate.chassis)
            .collect()
    }

    /// The rows among which OVN chooses the host of the named gateway port.
    pub fn effective_rows(&self, port: &str) -> Vec<Candidate> {
        let port = linked(&self.ports_by_name, &port.to_owned()).find_map(|uuid| self.port(uuid));
        port.iter()
            .flat_map(GatewayPort::effective)
            .cloned()
            .collect()
    }

    /// Whether every candidate of the named gateway port has the minimum priority.
    pub fn are_all_lowest(&self, port: &str) -> bool {
        linked(&self.ports_by_name, &port.to_owned())
            .flat_map(|port| self.candidates(port))
            .all(|candidate| candidate.priority == MIN_PRIORITY)
    }

    /// A row that makes the chassis a candidate for the named gateway port.
    pub fn row_of(&self, port: &str, chassis: &SystemId) -> Option<Candidate> {
        linked(&self.ports_by_name, &port.to_owned())
            .flat_map(|port| self.candidates(port))
            .find(|candidate| candidate.chassis == *chassis)
    }

    /// All chassis that are a candidate for some port.
    pub fn chassis_with_rows(&self) -> BTreeSet<SystemId> {
        self.rows_by_chassis.keys().cloned().collect()
    }

    /// The other chassis that are candidates for the same ports as `chassis`.
    pub fn peers_of(&self, chassis: &SystemId) -> BTreeSet<SystemId> {
        let rows = linked(&self.rows_by_chassis, chassis);
        let mut peers: BTreeSet<_> = rows.flat_map(|row| self.related_chassis(row)).collect();
        peers.remove(chassis);
        peers
    }

    /// Whether the row still exists as it was observed.
    pub fn is_unchanged(&self, candidate: &Candidate) -> bool {
        self.rows.get(&candidate.row) == Some(candidate)
    }

    /// The number of rows that name the chassis or were raised on its behalf.
    pub fn count(&self, chassis: &SystemId) -> usize {
        linked(&self.rows_by_chassis, chassis).count() + linked(&self.raised_for, chassis).count()
    }

    /// Whether the chassis' priority was lowered and has not been restored.
    pub fn is_lowered(&self, chassis: &SystemId) -> bool {
        let mut own = self.linked_rows(&self.rows_by_chassis, chassis);
        self.raised_for.contains_key(chassis) || own.any(|row| row.markers.original.is_some())
    }

    /// Takes a snapshot of the ports that list the chassis as a candidate, plus `extra_ports`.
    pub fn view(&self, chassis: &SystemId, extra_ports: &BTreeSet<String>) -> GatewayView {
        let own: Vec<Candidate> = self
            .linked_rows(&self.rows_by_chassis, chassis)
            .cloned()
            .collect();

        let mut references = Vec::new();
        let mut parents = BTreeSet::new();
        for candidate in &own {
            for parent in linked(&self.referenced_by, &candidate.row) {
                references.push((parent, candidate.clone()));
                parents.insert(parent);
                // If the parent is a group, add the ports that use it.
                parents.extend(linked(&self.referenced_by, &parent));
            }
        }
        for name in extra_ports {
            parents.extend(linked(&self.ports_by_name, name));
        }

        let mut ports: Vec<GatewayPort> = parents
            .into_iter()
            .filter_map(|uuid| self.port(uuid))
            .collect();
        ports.sort_by(|a, b| a.name.cmp(&b.name));
        ports.sort_by_cached_key(|port| !self.is_router_port(port.uuid));

        let raised = self.linked_rows(&self.raised_for, chassis);
        GatewayView {
            chassis: chassis.clone(),
            own,
            references,
            ports,
            raised: raised.cloned().collect(),
        }
    }

    fn linked_rows(
        &self,
        links: &Links<SystemId, Uuid>,
        chassis: &SystemId,
    ) -> impl Iterator<Item = &Candidate> {
        linked(links, chassis).filter_map(|uuid| self.rows.get(&uuid))
    }

    fn is_router_port(&self, uuid: Uuid) -> bool {
        let parent = self.parents.get(&uuid);
        parent.is_some_and(|parent| parent.is_router_port)
    }

    /// Returns `None` if `uuid` is a group or unknown.
    fn port(&self, uuid: Uuid) -> Option<GatewayPort> {
        let name = self.parents.get(&uuid)?.port.clone()?;
        Some(GatewayPort::new(uuid, name, self.candidates(uuid)))
    }
}

/// Returns the chassis on whose behalf a row was raised.
fn raised_for(row: &Candidate) -> Option<SystemId> {
    let raise = row.markers.raise.as_ref()?;
    Some(raise.on_behalf_of.clone())
}

fn parse_candidate(table: &str, uuid: Uuid, row: &Row) -> Result<Candidate, ValueError> {
    Ok(Candidate {
        priority: row.integer("priority")?,
        chassis: SystemId::new(row.text("chassis_name")?),
        row: uuid,
        in_group: table == "HA_Chassis",
        markers: Markers::parse(row)?,
    })
}

fn parse_parent(table: &str, row: &Row) -> Result<Parent, ValueError> {
    if table == "HA_Chassis_Group" {
        return Ok(Parent {
            port: None,
            is_router_port: false,
            has_peer: false,
            children: row.uuids("ha_chassis")?,
        });
    }

    let is_router_port = table == "Logical_Router_Port";
    let mut children = if is_router_port {
        row.uuids("gateway_chassis")?
    } else {
        Vec::new()
    };
    children.extend(row.optional_uuid("ha_chassis_group")?);
    Ok(Parent {
        port: Some(row.text("name")?.to_owned()),
        is_router_port,
        has_peer: is_router_port && row.optional_text("peer")?.is_some(),
        children,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::indexed::fixtures::Database;
    use crate::northbound::plan_lowering;
    use crate::northbound::priority::{ORIGINAL_PRIORITY_KEY, RAISED_FOR_KEY, RAISED_KEY};

    fn candidate(chassis: &str, priority: i64, markers: &[(&str, &str)]) -> Option<Row> {
        let markers = Datum::map(markers.iter().copied());
        Some(
            Row::new()
                .with("chassis_name", chassis)
                .with("priority", priority)
                .with("external_ids", markers),
        )
    }

    fn uuid_set(numbers: &[u128]) -> Datum {
        Datum::set(numbers.iter().copied().map(Uuid::from_u128))
    }

    fn port(name: &str, rows: &[u128], group: &[u128]) -> Option<Row> {
        Some(
            Row::new()
                .with("name", name)
                .with("peer", Datum::empty())
                .with("gateway_chassis", uuid_set(rows))
                .with("ha_chassis_group", uuid_set(group)),
        )
    }

    /// Port `own` lists gw1 and gw2 directly; port `grouped` uses a group of gw1 and gw3.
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
    fn view_includes_extra_ports() {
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
    fn routers_move_before_external_ports() {
        let mut northbound = seeded();
        northbound.put("Logical_Router_Port", 11, None);
        northbound.put("Logical_Switch_Port", 12, port("external", &[], &[20]));

        let view = northbound.index.view(&"gw1".into(), &BTreeSet::new());
        let steps = plan_lowering(&view, |_, _| Some(true), |_| true);
        let ports = Vec::from_iter(steps.iter().flat_map(|step| &step.ports));
        assert_eq!(ports, ["own", "external"]);
    }

    #[test]
    fn change_affects_only_siblings() {
        let mut northbound = seeded();
        for (table, number, row, affected) in [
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
                affected.map(SystemId::from).into()
            );
        }
        assert_eq!(
            northbound.index.candidates_of("own"),
            BTreeSet::from(["gw2".into()])
        );
    }

    #[test]
    fn markers_track_lowered_priority() {
        let mut northbound = seeded();
        let gw2 = SystemId::from("gw2");
        northbound.put(
            "Gateway_Chassis",
            2,
            candidate("gw2", 0, &[(ORIGINAL_PRIORITY_KEY, "9")]),
        );
        assert!(northbound.index.is_lowered(&gw2) && !northbound.index.is_lowered(&"gw1".into()));

        northbound.put("Gateway_Chassis", 2, None);
        northbound.put(
            "Gateway_Chassis",
            1,
            candidate("gw1", 5, &[(RAISED_FOR_KEY, "gw2"), (RAISED_KEY, "1 to 5")]),
        );
        assert!(northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 1);

        northbound.put("Gateway_Chassis", 1, candidate("gw1", 5, &[]));
        assert!(!northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 0);
    }

    #[test]
    fn deletion_leaves_no_links() {
        let mut northbound = seeded();
        for (table, number) in [
            ("Logical_Router_Port", 10),
            ("Logical_Router_Port", 11),
            ("HA_Chassis_Group", 20),
            ("Gateway_Chassis", 1),
            ("Gateway_Chassis", 2),
            ("HA_Chassis", 3),
            ("HA_Chassis", 4),
        ] {
            northbound.put(table, number, None);
        }

        let index = northbound.index;
        assert!(index.referenced_by.is_empty());
        assert!(index.rows_by_chassis.is_empty());
        assert!(index.ports_by_name.is_empty());
    }
}
