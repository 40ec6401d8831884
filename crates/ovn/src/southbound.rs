//! Chassis registrations and gateway port bindings in the Southbound database.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::links::{Links, set_entry, set_link};
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::parse_bridge_mappings;
use ovn_chassis_ovsdb::{
    Client, Condition, MonitorRequest, Operation, Outcome, QueryError, Row, Settings, Uuid,
    ValueError, query,
};

use super::indexed::{Affected, Index};
use super::northbound::priority::MIN_PRIORITY;
use super::{OvnError, commit, fetch_if_supported};

/// A row of the `Chassis` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub uuid: Uuid,
    /// Often an FQDN, and not necessarily the name of the Kubernetes Node.
    pub hostname: String,
    /// The physical networks in the chassis' bridge mappings.
    pub networks: BTreeSet<String>,
    /// Those on which it sends from a MAC address of its own, instead of a router's.
    pub networks_with_mac: BTreeSet<String>,
}

/// Indexes chassis by name and tunnel address, and gateway ports by chassis.
#[derive(Debug, Default)]
pub struct ChassisIndex {
    registered: BTreeMap<SystemId, Registration>,
    names: BTreeMap<Uuid, SystemId>,
    /// `Chassis_Private` and `Encap` rows, which can outlive their `Chassis` row.
    dependent_rows: Links<SystemId, Uuid>,
    /// Chassis by tunnel IP address.
    addresses: BTreeMap<String, SystemId>,
    /// The `Chassis` row that each gateway port is bound to, by the port's Northbound name.
    ports: BTreeMap<String, Option<Uuid>>,
    ports_on: Links<Uuid, String>,
    unbound: BTreeSet<String>,
    /// The gateway ports that are bound, but whose `up` is false.
    installing: BTreeSet<String>,
    /// The `HA_Chassis` rows with the minimum priority, by `Chassis` row.
    lowest_rows: Links<Uuid, Uuid>,
    /// `options:northd_internal_version` by `SB_Global` row. There is at most one.
    northd_versions: BTreeMap<Uuid, String>,
    /// The name of the logical switch or router of each `Datapath_Binding` row.
    datapaths: BTreeMap<Uuid, Option<String>>,
    /// The `Datapath_Binding` row of each gateway port that belongs to a router.
    routers: BTreeMap<String, Uuid>,
}

/// Parses the physical networks of a mapping in `other_config`, or in `external_ids` for older
/// releases.
fn parse_physical_networks(row: &Row, key: &str) -> Result<BTreeSet<String>, ValueError> {
    let text = row
        .map_entry("other_config", key)?
        .or(row.map_entry("external_ids", key)?)
        .unwrap_or_default();
    let networks = parse_bridge_mappings(text).map(|(network, _)| network.to_owned());
    Ok(networks.collect())
}

impl Index for ChassisIndex {
    const DATABASE: &str = "Southbound";

    /// Excludes bindings other than gateway ports, and columns that change constantly.
    fn tables() -> BTreeMap<String, MonitorRequest> {
        let gateway_ports = MonitorRequest {
            any_of: ["chassisredirect", "external"]
                .map(|kind| Condition::equals("type", kind))
                .to_vec(),
            ..MonitorRequest::columns(&["logical_port", "chassis", "up", "datapath"])
        };
        let lowest_rows = MonitorRequest {
            any_of: vec![Condition::equals("priority", MIN_PRIORITY)],
            ..MonitorRequest::columns(&["chassis"])
        };
        BTreeMap::from([
            (
                "Chassis".to_owned(),
                MonitorRequest::columns(&["name", "hostname", "other_config", "external_ids"]),
            ),
            (
                "Chassis_Private".to_owned(),
                MonitorRequest::columns(&["name"]),
            ),
            (
                "Datapath_Binding".to_owned(),
                MonitorRequest::columns(&["external_ids"]),
            ),
            (
                "Encap".to_owned(),
                MonitorRequest::columns(&["chassis_name", "ip"]),
            ),
            ("HA_Chassis".to_owned(), lowest_rows),
            ("Port_Binding".to_owned(), gateway_ports),
            (
                "SB_Global".to_owned(),
                MonitorRequest::columns(&["options"]),
            ),
        ])
    }

    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        match table {
            "SB_Global" => self.set_global(uuid, row, present),
            "Datapath_Binding" => {
                let name = row.map_entry("external_ids", "name")?.map(str::to_owned);
                set_entry(&mut self.datapaths, uuid, name, present);
                Ok(Affected::default())
            }
            "Port_Binding" => self.set_binding(row, present),
            "HA_Chassis" => self.set_lowest_row(uuid, row, present),
            "Chassis" => self.set_chassis(uuid, row, present),
            "Encap" => self.set_encap(uuid, row, present),
            _ => self.set_chassis_private(uuid, row, present),
        }
    }
}

fn affects_chassis(name: SystemId) -> Affected {
    Affected {
        chassis: [name].into(),
        ..Affected::default()
    }
}

impl ChassisIndex {
    fn set_global(&mut self, uuid: Uuid, row: &Row, present: bool) -> Result<Affected, ValueError> {
        if let Some(version) = row.map_entry("options", "northd_internal_version")? {
            set_entry(&mut self.northd_versions, uuid, version.to_owned(), present);
        }
        Ok(Affected::default())
    }

    fn set_binding(&mut self, row: &Row, present: bool) -> Result<Affected, ValueError> {
        let binding = row.text("logical_port")?;
        // `cr-lrp0` is the chassisredirect binding of the router port `lrp0`.
        let port = binding.strip_prefix("cr-").unwrap_or(binding).to_owned();
        let chassis = row.optional_uuid("chassis")?;

        set_entry(&mut self.ports, port.clone(), chassis, present);
        if port != binding
            && let Some(datapath) = row.optional_uuid("datapath")?
        {
            set_entry(&mut self.routers, port.clone(), datapath, present);
        }
        if let Some(chassis) = chassis {
            set_link(&mut self.ports_on, chassis, port.clone(), present);
        }
        if present && chassis.is_none() {
            self.unbound.insert(port.clone());
        } else {
            self.unbound.remove(&port);
        }
        if present && chassis.is_some() && row.optional_boolean("up")? == Some(false) {
            self.installing.insert(port.clone());
        } else {
            self.installing.remove(&port);
        }

        let name = chassis.and_then(|chassis| self.names.get(&chassis).cloned());
        Ok(Affected {
            chassis: name.into_iter().collect(),
            ports: [port].into(),
        })
    }

    fn set_lowest_row(
        &mut self,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        let Some(chassis) = row.optional_uuid("chassis")? else {
            return Ok(Affected::default());
        };
        set_link(&mut self.lowest_rows, chassis, uuid, present);
        let name = self.names.get(&chassis).cloned();
        Ok(name.map(affects_chassis).unwrap_or_default())
    }

    fn set_chassis(
        &mut self,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        let name = SystemId::new(row.text("name")?);
        set_entry(&mut self.names, uuid, name.clone(), present);

        // A deletion must not remove a newer row with the same name.
        let is_current_row = self
            .registered
            .get(&name)
            .is_some_and(|known| known.uuid == uuid);
        if present || is_current_row {
            let registration = Registration {
                uuid,
                hostname: row.text("hostname")?.to_owned(),
                networks: parse_physical_networks(row, "ovn-bridge-mappings")?,
                networks_with_mac: parse_physical_networks(row, "ovn-chassis-mac-mappings")?,
            };
            set_entry(&mut self.registered, name.clone(), registration, present);
        }
        Ok(affects_chassis(name))
    }

    fn set_chassis_private(
        &mut self,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<Affected, ValueError> {
        let name = SystemId::new(row.text("name")?);
        set_link(&mut self.dependent_rows, name.clone(), uuid, present);
        Ok(affects_chassis(name))
    }

    fn set_encap(&mut self, uuid: Uuid, row: &Row, present: bool) -> Result<Affected, ValueError> {
        let name = SystemId::new(row.text("chassis_name")?);
        set_link(&mut self.dependent_rows, name.clone(), uuid, present);

        let ip = row.text("ip")?;
        if present {
            self.addresses.insert(ip.to_owned(), name.clone());
        } else if self.addresses.get(ip) == Some(&name) {
            self.addresses.remove(ip);
        }
        Ok(affects_chassis(name))
    }

    /// The OVN version of northd, such as `25.03.1`. None if northd has never run.
    pub fn northd_version(&self) -> Option<String> {
        const MAX_LENGTH: usize = 64;
        // The format is `VERSION-SCHEMA-ACTIONS.MINOR`.
        let version = self.northd_versions.values().next()?.split('-').next()?;
        Some(truncate_text(version, MAX_LENGTH))
    }

    /// Whether northd has written a logical switch or router.
    pub fn has_datapaths(&self) -> bool {
        !self.datapaths.is_empty()
    }

    /// The chassis' row, if it is registered.
    pub fn registered(&self, chassis: &SystemId) -> Option<&Registration> {
        self.registered.get(chassis)
    }

    /// The number of rows of the chassis in `Chassis`, `Chassis_Private` and `Encap`.
    pub fn count(&self, chassis: &SystemId) -> usize {
        usize::from(self.registered.contains_key(chassis))
            + self.dependent_rows.get(chassis).map_or(0, BTreeSet::len)
    }

    /// The chassis that has this tunnel address.
    pub fn chassis_by_encap_ip(&self, ip: &str) -> Option<&SystemId> {
        self.addresses.get(ip)
    }

    /// The gateway ports bound to the chassis.
    pub fn ports_on(&self, chassis: &SystemId) -> &BTreeSet<String> {
        let known = self.registered.get(chassis);
        let ports = known.and_then(|known| self.ports_on.get(&known.uuid));
        ports.unwrap_or(const { &BTreeSet::new() })
    }

    /// The chassis that a gateway port is bound to.
    pub fn bound_chassis(&self, port: &str) -> Option<&SystemId> {
        self.names.get(self.ports.get(port)?.as_ref()?)
    }

    /// The name of the logical router that a gateway port belongs to. An external port has none.
    pub fn router_of(&self, port: &str) -> Option<&String> {
        self.datapaths.get(self.routers.get(port)?)?.as_ref()
    }

    /// Whether the port has a binding without a chassis.
    pub fn is_unbound(&self, port: &str) -> bool {
        self.unbound.contains(port)
    }

    /// The gateway ports that have a binding without a chassis.
    pub fn unbound_ports(&self) -> impl Iterator<Item = &String> {
        self.unbound.iter()
    }

    /// The gateway ports whose chassis has claimed them, but has not installed their flows. See
    /// `up` in the `Port_Binding` table of ovn-sb(5).
    pub fn installing_ports(&self) -> &BTreeSet<String> {
        &self.installing
    }

    /// The number of the chassis' `HA_Chassis` rows that have the minimum priority.
    pub fn count_lowest_rows(&self, chassis: &SystemId) -> usize {
        let known = self.registered.get(chassis);
        let rows = known.and_then(|known| self.lowest_rows.get(&known.uuid));
        rows.map_or(0, BTreeSet::len)
    }
}

/// Deletes the `Chassis`, `Chassis_Private` and `Encap` rows of a chassis, and returns the number
/// of deleted rows. Succeeds if some or all of them are already gone.
///
/// `observed` is the `Chassis` row that the caller saw, if any. A chassis that has registered again
/// since has a different row and is alive, so the transaction fails with a conflict.
pub async fn commit_chassis_del(
    client: &Client,
    name: &SystemId,
    observed: Option<Uuid>,
    timeout: Duration,
) -> Result<u64, OvnError> {
    let rows = observed
        .iter()
        .map(|chassis| Row::new().with("_uuid", *chassis))
        .collect();
    let mut plan = vec![Operation::guard(
        "Chassis",
        has_name("name", name),
        &["_uuid"],
        rows,
    )];

    if let Some(chassis) = observed {
        // Once the chassis reference is cleared, two rows of the same multicast group collide in
        // the table's index, and the server would reject the deletion forever.
        plan.push(Operation::delete(
            "IGMP_Group",
            vec![Condition::equals("chassis", chassis)],
        ));
    }
    plan.extend([
        // Delete the chassis first, because it references its Encap rows.
        Operation::delete("Chassis", has_name("name", name)),
        Operation::delete("Chassis_Private", has_name("name", name)),
        Operation::delete("Encap", has_name("chassis_name", name)),
        Operation::comment(format!("ovn-chassis: delete chassis {name}")),
    ]);

    commit(client, &plan, timeout, || {
        format!(
            "chassis {name} registered again while it was being deleted; \
                     is its ovn-controller still running?"
        )
    })
    .await
}

fn has_name(column: &str, chassis: &SystemId) -> Vec<Condition> {
    vec![Condition::equals(column, chassis.as_str())]
}

/// Sets the hostname of a chassis. Changes nothing if the row was renamed or replaced since it was
/// read. Returns the number of updated rows.
pub async fn commit_hostname(
    client: &Client,
    observed: &Registration,
    hostname: &str,
    timeout: Duration,
) -> Result<u64, OvnError> {
    let unchanged = vec![
        Condition::equals("_uuid", observed.uuid),
        Condition::equals("hostname", observed.hostname.as_str()),
    ];
    let plan = [
        Operation::update("Chassis", unchanged, Row::new().with("hostname", hostname)),
        Operation::comment(format!("ovn-chassis: set hostname {hostname}")),
    ];
    commit(client, &plan, timeout, || "the chassis changed".to_owned()).await
}

/// Fetches the names of the ports that request the chassis as their main or an additional chassis.
/// The result is empty on OVN releases without these columns.
pub async fn fetch_requested(
    client: &Client,
    chassis: Uuid,
    timeout: Duration,
) -> Result<BTreeSet<String>, OvnError> {
    let plan = ["requested_chassis", "requested_additional_chassis"].map(|column| {
        Operation::select(
            "Port_Binding",
            vec![Condition::includes(column, chassis)],
            &["logical_port"],
        )
    });
    let outcomes = fetch_if_supported(client, &plan, timeout).await?;
    let ports = outcomes
        .iter()
        .flat_map(Outcome::rows)
        .map(|row| Ok(row.text("logical_port")?.to_owned()));
    ports.collect()
}

/// Returns the names of all Chassis rows on one server, which need not be the leader.
pub async fn fetch_chassis_names(settings: &Settings) -> Result<BTreeSet<SystemId>, QueryError> {
    let plan = [Operation::select("Chassis", Vec::new(), &["name"])];
    let outcomes = query(settings, &plan).await?;
    let rows = outcomes.iter().flat_map(Outcome::rows);
    let names = rows.filter_map(|row| row.text("name").ok());
    Ok(names.map(SystemId::new).collect())
}

#[cfg(test)]
mod tests {
    use ovn_chassis_ovsdb::Datum;

    use super::*;
    use crate::indexed::fixtures::Database;

    /// A `Chassis` row with the given bridge mappings in `other_config` and `external_ids`.
    fn chassis(name: &str, other_config: &str, external_ids: &str) -> Option<Row> {
        let row = Row::new()
            .with("name", name)
            .with("hostname", name)
            .with("other_config", mappings(other_config))
            .with("external_ids", mappings(external_ids));
        Some(row)
    }

    fn mappings(value: &str) -> Datum {
        Datum::map((!value.is_empty()).then_some(("ovn-bridge-mappings", value)))
    }

    fn binding(chassis: u128) -> Option<Row> {
        Some(
            Row::new()
                .with("logical_port", "cr-lrp0")
                .with("datapath", Uuid::from_u128(20))
                .with("chassis", Uuid::from_u128(chassis))
                .with("up", true),
        )
    }

    #[test]
    fn port_move_affects_both_chassis() {
        let mut southbound = Database::<ChassisIndex>::default();
        southbound.put("Chassis", 1, chassis("gw1", "", ""));
        southbound.put("Chassis", 2, chassis("gw2", "", ""));
        southbound.put("Port_Binding", 10, binding(1));
        assert_eq!(
            *southbound.index.ports_on(&"gw1".into()),
            BTreeSet::from(["lrp0".to_owned()])
        );

        let moved = southbound.put("Port_Binding", 10, binding(2));
        assert_eq!(moved.chassis, BTreeSet::from(["gw1".into(), "gw2".into()]));
        let index = southbound.index;
        assert_eq!(index.ports_on(&"gw1".into()).len(), 0);
        assert_eq!(index.ports_on(&"gw2".into()).len(), 1);
        assert!(!index.is_unbound("lrp0") && !index.is_unbound("unknown"));
    }

    #[test]
    fn reads_mappings_from_both_columns() {
        let mappings = "physnet1:br-ex,physnet2:br-two,,ignored:br-three";
        for row in [chassis("gw1", mappings, ""), chassis("gw1", "", mappings)] {
            let mut southbound = Database::<ChassisIndex>::default();
            southbound.put("Chassis", 1, row);
            let found = &southbound.index.registered(&"gw1".into()).unwrap().networks;
            assert_eq!(
                *found,
                BTreeSet::from(["physnet1".to_owned(), "physnet2".to_owned()])
            );
        }
    }

    #[test]
    fn counts_leftover_rows() {
        let mut southbound = Database::<ChassisIndex>::default();
        southbound.put("Chassis", 1, chassis("gw1", "", ""));
        southbound.put("Chassis_Private", 2, Some(Row::new().with("name", "gw1")));
        southbound.put(
            "Encap",
            3,
            Some(
                Row::new()
                    .with("chassis_name", "gw1")
                    .with("ip", "192.0.2.1"),
            ),
        );
        assert_eq!(southbound.index.count(&"gw1".into()), 3);
        assert_eq!(
            southbound.index.chassis_by_encap_ip("192.0.2.1"),
            Some(&"gw1".into())
        );

        southbound.put("Chassis", 1, None);
        southbound.put("Encap", 3, None);
        assert_eq!(southbound.index.count(&"gw1".into()), 1);
        assert_eq!(southbound.index.chassis_by_encap_ip("192.0.2.1"), None);
    }
}
