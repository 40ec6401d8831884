//! An index of the Northbound gateway rows by chassis.
//!
//! It is updated row by row, so the cost of a change does not depend on the number of ports.

mod copies;
mod views;

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::links::{Links, linked, set_entry, set_link};
use ovn_chassis_ovsdb::{Change, Condition, Datum, MonitorRequest, Row, Uuid, ValueError};

use super::journal::Journal;
use super::priority::MIN_PRIORITY;
use super::topology::{Address, DATAPATH_TABLES, FOLLOWS_GATEWAY, Topology};
use super::view::{CANDIDATE_TABLES, Candidate, GatewayPort, Markers};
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
    /// `external_ids:neutron:router_id` of a group.
    router_id: Option<String>,
}

/// Maps chassis to their gateway rows, and those rows to groups and ports.
#[derive(Debug, Default)]
pub struct GatewayIndex {
    rows: BTreeMap<Uuid, Candidate>,
    rows_by_chassis: Links<SystemId, Uuid>,
    /// The rows that record an original priority.
    lowered: Links<SystemId, Uuid>,
    /// The rows that are not [`Candidate::is_lowered`].
    unlowered: Links<SystemId, Uuid>,
    raised_for: Links<SystemId, Uuid>,
    /// The number of ports and groups that list both chassis.
    peers: BTreeMap<SystemId, BTreeMap<SystemId, isize>>,
    parents: BTreeMap<Uuid, Parent>,
    /// Maps a candidate row or group to the ports and groups that reference it.
    referenced_by: Links<Uuid, Uuid>,
    ports_by_name: Links<String, Uuid>,
    /// By [`Parent::router_id`].
    groups_by_router: Links<String, Uuid>,
    /// The chassis that are lowered in each group, although its router has them restored.
    stale_copies: Links<Uuid, SystemId>,
    topology: Topology,
    journal: Journal,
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

    /// Of the ports, only those that have gateway chassis or follow them, or connect a switch to a
    /// router or to a physical network.
    fn tables() -> BTreeMap<String, MonitorRequest> {
        let candidates = MonitorRequest::columns(&["chassis_name", "priority", "external_ids"]);
        let both = ["gateway_chassis", "ha_chassis_group"];
        let router_port = [&["name", "peer", "mac", "options"][..], &both].concat();
        let mut router_ports = where_any_set(&router_port, &both);
        let follows = Condition::includes("options", Datum::map([(FOLLOWS_GATEWAY, "true")]));
        router_ports.any_of.push(follows);
        let switch_port = ["name", "type", "options", "tag", "ha_chassis_group"];
        let mut switch_ports = where_any_set(&switch_port, &["ha_chassis_group"]);
        let connections = ["localnet", "router"].map(|kind| Condition::equals("type", kind));
        switch_ports.any_of.extend(connections);
        let routers = MonitorRequest::columns(&["name", "ports", "options"]);
        let switches = MonitorRequest::columns(&["ports"]);

        BTreeMap::from([
            ("Logical_Router".to_owned(), routers),
            ("Logical_Switch".to_owned(), switches),
            ("Gateway_Chassis".to_owned(), candidates.clone()),
            ("HA_Chassis".to_owned(), candidates),
            (
                "HA_Chassis_Group".to_owned(),
                MonitorRequest::columns(&["ha_chassis", "external_ids"]),
            ),
            ("Logical_Router_Port".to_owned(), router_ports),
            ("Logical_Switch_Port".to_owned(), switch_ports),
        ])
    }

    fn apply(&mut self, change: &Change, affected: &mut Affected) {
        let mut ports = BTreeSet::from_iter(self.ports_using(&change.uuid).cloned());
        if DATAPATH_TABLES.contains(&&*change.table) {
            self.topology.update_datapath(change);
        } else {
            self.replace(change, affected);
        }
        self.update_stale_copies(change.uuid);

        ports.extend(self.ports_using(&change.uuid).cloned());
        for port in ports {
            self.journal.record(port);
        }
    }

    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        let port_type = (table == "Logical_Switch_Port").then(|| row.text("type"));
        let chassis = match port_type.transpose()? {
            Some("localnet") => {
                self.topology.set_localnet(uuid, row, present)?;
                self.journal.record_all();
                self.chassis_with_rows()
            }
            Some("router") => match self.topology.set_attachment(uuid, row, present)? {
                Some(port) if self.has_port(port) => {
                    self.journal.record(port.to_owned());
                    self.candidates_of(port)
                }
                // Each gateway of a router carries the traffic of its VLAN tenant networks.
                _ => self.chassis_with_rows(),
            },
            None if table == "Logical_Router_Port" => {
                match self.topology.set_router_port(uuid, row, present)? {
                    true => self.set_gateway_row(table, uuid, row, present)?,
                    false => BTreeSet::new(),
                }
            }
            _ => self.set_gateway_row(table, uuid, row, present)?,
        };
        Ok(Affected {
            chassis,
            ..Affected::default()
        })
    }
}

impl GatewayIndex {
    /// Returns the chassis that the row names and the other candidates of the same ports.
    fn set_gateway_row(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<BTreeSet<SystemId>, ValueError> {
        // A removed row's relations must be collected while it is still indexed.
        let before_removal = (!present).then(|| self.related_chassis(uuid));

        if CANDIDATE_TABLES.contains(&table) {
            self.set_candidate(parse_candidate(table, uuid, row)?, present);
        } else {
            self.set_parent(uuid, parse_parent(table, row)?, present);
        }
        Ok(before_removal.unwrap_or_else(|| self.related_chassis(uuid)))
    }

    fn set_candidate(&mut self, row: Candidate, present: bool) {
        let uuid = row.row;
        let lists = Vec::from_iter(linked(&self.referenced_by, &uuid).copied());
        self.count_peers(&lists, -1);

        let chassis = &row.chassis;
        set_link(&mut self.rows_by_chassis, chassis.clone(), uuid, present);
        if row.markers.original.is_some() {
            set_link(&mut self.lowered, chassis.clone(), uuid, present);
        }
        if !row.is_lowered() {
            set_link(&mut self.unlowered, chassis.clone(), uuid, present);
        }
        if let Some(other) = raised_for(&row) {
            set_link(&mut self.raised_for, other, uuid, present);
        }
        set_entry(&mut self.rows, uuid, row, present);
        self.count_peers(&lists, 1);
    }

    fn set_parent(&mut self, uuid: Uuid, parent: Parent, present: bool) {
        self.count_peers(&[uuid], -1);
        for child in &parent.children {
            set_link(&mut self.referenced_by, *child, uuid, present);
        }
        if let Some(name) = &parent.port {
            set_link(&mut self.ports_by_name, name.clone(), uuid, present);
        }
        if let Some(id) = &parent.router_id {
            set_link(&mut self.groups_by_router, id.clone(), uuid, present);
        }
        set_entry(&mut self.parents, uuid, parent, present);
        self.count_peers(&[uuid], 1);
    }

    /// Adds `amount` to the count of each pair of chassis in these ports or groups.
    fn count_peers(&mut self, lists: &[Uuid], amount: isize) {
        for list in lists.iter().filter_map(|list| self.parents.get(list)) {
            let rows = list.children.iter().filter_map(|row| self.rows.get(row));
            let members = BTreeSet::from_iter(rows.map(|row| &row.chassis));
            for &chassis in &members {
                let peers = self.peers.entry(chassis.clone()).or_default();
                for &peer in members.iter().filter(|peer| **peer != chassis) {
                    let count = peers.get(peer).unwrap_or(&0) + amount;
                    set_entry(peers, peer.clone(), count, count > 0);
                }
                if peers.is_empty() {
                    self.peers.remove(chassis);
                }
            }
        }
    }

    /// The chassis of a candidate row and its siblings, or the candidates of a port or group.
    fn related_chassis(&self, uuid: Uuid) -> BTreeSet<SystemId> {
        let mut found = BTreeSet::new();
        if let Some(row) = self.rows.get(&uuid) {
            found.insert(row.chassis.clone());
            found.extend(raised_for(row));
        }

        let parents = linked(&self.referenced_by, &uuid).chain([&uuid]);
        let rows = parents.flat_map(|parent| self.candidates(*parent));
        found.extend(rows.map(|row| row.chassis.clone()));
        found
    }

    /// The ports and groups that refer to a row, and the ports that use those groups.
    fn users_of(&self, row: &Uuid) -> impl Iterator<Item = &Uuid> + use<'_> {
        let parents = linked(&self.referenced_by, row);
        parents.flat_map(|parent| linked(&self.referenced_by, parent).chain([parent]))
    }

    /// The names of the ports that refer to a row, or the name of that row if it is a port.
    fn ports_using<'a>(&'a self, row: &'a Uuid) -> impl Iterator<Item = &'a String> {
        let users = self.users_of(row).chain([row]);
        users.filter_map(|user| self.parents.get(user)?.port.as_ref())
    }

    /// The candidates of a port or group, including those of the port's group.
    ///
    /// A port with a peer and a single chassis has none, because it is not meant to move. Neutron's
    /// BGP plugin connects each chassis to its main router in this way.
    fn candidates(&self, parent: Uuid) -> impl Iterator<Item = &Candidate> {
        let parent = self.parents.get(&parent);
        let children = parent.into_iter().flat_map(|parent| &parent.children);
        let groups = children.clone().filter_map(|child| self.parents.get(child));
        let rows = children.chain(groups.flat_map(|group| &group.children));
        let rows = rows.filter_map(|row| self.rows.get(row));

        let is_tied = parent.is_some_and(|port| port.has_peer) && rows.clone().count() == 1;
        rows.filter(move |_| !is_tied)
    }

    /// The candidates of the named gateway port.
    fn rows_of(&self, port: &str) -> impl Iterator<Item = &Candidate> {
        linked(&self.ports_by_name, port).flat_map(|port| self.candidates(*port))
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Whether the chassis is a candidate for any port.
    pub fn is_candidate(&self, chassis: &SystemId) -> bool {
        self.ports_of(chassis)
            .any(|port| !port.candidates.is_empty())
    }

    /// The ports that refer to a row of the chassis, once for each such row.
    pub fn ports_of(&self, chassis: &SystemId) -> impl Iterator<Item = GatewayPort> {
        let users = linked(&self.rows_by_chassis, chassis).flat_map(|row| self.users_of(row));
        users.filter_map(|uuid| self.port(*uuid))
    }

    /// Whether there is a gateway port of this name. It may have no candidates.
    pub fn has_port(&self, port: &str) -> bool {
        self.ports_by_name.contains_key(port)
    }

    /// The named gateway port.
    pub fn find_port(&self, name: &str) -> Option<GatewayPort> {
        linked(&self.ports_by_name, name).find_map(|uuid| self.port(*uuid))
    }

    /// The MAC addresses that move with the named gateway port.
    pub fn addresses(&self, name: &str) -> impl Iterator<Item = Address<'_>> {
        linked(&self.ports_by_name, name).flat_map(|port| self.topology.addresses(*port))
    }

    /// The candidate chassis of the named gateway port.
    pub fn candidates_of(&self, port: &str) -> BTreeSet<SystemId> {
        self.rows_of(port).map(|row| row.chassis.clone()).collect()
    }

    /// The rows among which OVN chooses the host of the named gateway port.
    pub fn effective_rows(&self, port: &str) -> Vec<Candidate> {
        let port = self.find_port(port);
        let rows = port.iter().flat_map(GatewayPort::effective);
        rows.cloned().collect()
    }

    /// Whether every candidate of the named gateway port has the minimum priority.
    pub fn are_all_lowest(&self, port: &str) -> bool {
        self.rows_of(port).all(|row| row.priority == MIN_PRIORITY)
    }

    /// A row that makes the chassis a candidate for the named gateway port.
    pub fn row_of(&self, port: &str, chassis: &SystemId) -> Option<&Candidate> {
        self.rows_of(port).find(|row| row.chassis == *chassis)
    }

    /// All chassis that are a candidate for some port.
    pub fn chassis_with_rows(&self) -> BTreeSet<SystemId> {
        self.rows_by_chassis.keys().cloned().collect()
    }

    /// The other chassis that are candidates for the same ports as `chassis`.
    pub fn peers_of(&self, chassis: &SystemId) -> BTreeSet<SystemId> {
        let peers = self.peers.get(chassis).into_iter();
        peers.flat_map(BTreeMap::keys).cloned().collect()
    }

    /// Whether the row still exists as it was observed.
    pub fn is_unchanged(&self, candidate: &Candidate) -> bool {
        self.rows.get(&candidate.row) == Some(candidate)
    }

    /// The number of rows that name the chassis or were raised on its behalf.
    pub fn count(&self, chassis: &SystemId) -> usize {
        linked(&self.rows_by_chassis, chassis).len() + linked(&self.raised_for, chassis).len()
    }

    /// Whether the chassis' priority was lowered and has not been restored.
    pub fn is_lowered(&self, chassis: &SystemId) -> bool {
        self.lowered.contains_key(chassis)
            || self.raised_for.contains_key(chassis)
            || self.stale_copies.values().any(|all| all.contains(chassis))
    }

    fn is_router_port(&self, uuid: Uuid) -> bool {
        let parent = self.parents.get(&uuid);
        parent.is_some_and(|parent| parent.is_router_port)
    }

    /// Returns `None` if `uuid` is a group or unknown.
    fn port(&self, uuid: Uuid) -> Option<GatewayPort> {
        let parent = self.parents.get(&uuid)?;
        let rows = self.candidates(uuid).cloned();
        let mut port = GatewayPort::new(uuid, parent.port.clone()?, rows.collect());

        port.router = self.router_of(uuid);
        if parent.is_router_port {
            port.segments
                .extend(self.topology.routed(&port.name).cloned());
        } else {
            port.segments.extend(self.topology.switched(uuid).cloned());
            port.is_external = true;
        }
        Some(port)
    }

    /// See [`GatewayPort::router`].
    fn router_of(&self, port: Uuid) -> Option<Uuid> {
        let parent = self.parents.get(&port)?;
        match parent.is_router_port {
            true => self.topology.owner_of(port),
            false => self.linked_router(*parent.children.first()?),
        }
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
            router_id: row
                .map_entry("external_ids", "neutron:router_id")?
                .map(str::to_owned),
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
        router_id: None,
    })
}

#[cfg(test)]
mod tests;
