//! Southbound: who is registered and reaches which physical network, where gateway ports sit, and how a registration is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::indexed::{Concerned, Index};
use super::{OvnError, commit, fetch_if_known};
use crate::model::ids::SystemId;
use crate::model::links::{Links, set_entry, set_link};
use crate::model::lists::cut;
use crate::ovsdb::{Client, Condition, Followed, Operation, Outcome, Row, Uuid, ValueError};

/// A chassis that is registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registered {
    pub uuid: Uuid,
    /// What OVN calls the host: often an FQDN, not the Kubernetes node's name.
    pub hostname: String,
    /// Physical networks that it has a bridge for.
    pub networks: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub struct ChassisIndex {
    registered: BTreeMap<SystemId, Registered>,
    names: BTreeMap<Uuid, SystemId>,
    /// `Chassis_Private` and `Encap` rows; they may be what others left of a registration.
    belongings: Links<SystemId, Uuid>,
    /// Which chassis has a tunnel address.
    addresses: BTreeMap<String, SystemId>,
    /// Gateway ports by their names in the Northbound, and the row of the chassis that has each.
    ports: BTreeMap<String, Option<Uuid>>,
    ports_on: Links<Uuid, String>,
    /// `options:northd_internal_version` by `SB_Global` row. There is at most one.
    northd_versions: BTreeMap<Uuid, String>,
}

/// From `other_config`, where ovn-controller writes it, or from `external_ids`, where older ones did.
fn bridge_mappings(row: &Row) -> Result<BTreeSet<String>, ValueError> {
    const KEY: &str = "ovn-bridge-mappings";
    let text = row
        .map_entry("other_config", KEY)?
        .or(row.map_entry("external_ids", KEY)?)
        .unwrap_or_default();
    let networks = text
        .split(',')
        .filter_map(|pair| pair.split_once(':'))
        .map(|(network, _)| network.trim());
    Ok(networks.map(str::to_owned).collect())
}

impl Index for ChassisIndex {
    const DATABASE: &str = "Southbound";

    /// Only the gateway ports among all bindings, and nothing that changes by itself.
    fn tables() -> BTreeMap<String, Followed> {
        let gateway_ports = Followed {
            any_of: ["chassisredirect", "external"]
                .map(|kind| Condition::equals("type", kind))
                .to_vec(),
            ..Followed::columns(&["logical_port", "chassis"])
        };
        BTreeMap::from([
            (
                "Chassis".to_owned(),
                Followed::columns(&["name", "hostname", "other_config", "external_ids"]),
            ),
            ("Chassis_Private".to_owned(), Followed::columns(&["name"])),
            (
                "Encap".to_owned(),
                Followed::columns(&["chassis_name", "ip"]),
            ),
            ("Port_Binding".to_owned(), gateway_ports),
            ("SB_Global".to_owned(), Followed::columns(&["options"])),
        ])
    }

    fn set(
        &mut self,
        table: &str,
        uuid: Uuid,
        row: &Row,
        is_there: bool,
    ) -> Result<Concerned, ValueError> {
        if table == "SB_Global" {
            if let Some(version) = row.map_entry("options", "northd_internal_version")? {
                set_entry(
                    &mut self.northd_versions,
                    uuid,
                    version.to_owned(),
                    is_there,
                );
            }
            return Ok(Concerned::default());
        }
        if table == "Port_Binding" {
            let binding = row.text("logical_port")?;
            // `cr-lrp0` is the binding of the router port `lrp0`.
            let port = binding.strip_prefix("cr-").unwrap_or(binding).to_owned();
            let chassis = row.optional_uuid("chassis")?;
            set_entry(&mut self.ports, port.clone(), chassis, is_there);
            if let Some(chassis) = chassis {
                set_link(&mut self.ports_on, chassis, port.clone(), is_there);
            }
            let carrier = chassis.and_then(|chassis| self.names.get(&chassis).cloned());
            return Ok(Concerned {
                chassis: carrier.into_iter().collect(),
                ports: [port].into(),
            });
        }
        let name = SystemId::new(row.text(if table == "Encap" {
            "chassis_name"
        } else {
            "name"
        })?);
        if table == "Chassis" {
            set_entry(&mut self.names, uuid, name.clone(), is_there);
            // Another row may have the name by now.
            if is_there
                || self
                    .registered
                    .get(&name)
                    .is_some_and(|known| known.uuid == uuid)
            {
                let (hostname, networks) =
                    (row.text("hostname")?.to_owned(), bridge_mappings(row)?);
                set_entry(
                    &mut self.registered,
                    name.clone(),
                    Registered {
                        uuid,
                        hostname,
                        networks,
                    },
                    is_there,
                );
            }
        } else {
            set_link(&mut self.belongings, name.clone(), uuid, is_there);
        }
        if table == "Encap" {
            let ip = row.text("ip")?;
            if is_there {
                self.addresses.insert(ip.to_owned(), name.clone());
            } else if self.addresses.get(ip) == Some(&name) {
                self.addresses.remove(ip);
            }
        }
        Ok(Concerned {
            chassis: [name].into(),
            ..Concerned::default()
        })
    }
}

impl ChassisIndex {
    /// The OVN version of northd, such as `25.03.1`. None if northd has never run.
    pub fn northd_version(&self) -> Option<String> {
        const MAX_LENGTH: usize = 64;
        // The format is `VERSION-SCHEMA-ACTIONS.MINOR`.
        let version = self.northd_versions.values().next()?.split('-').next()?;
        Some(cut(version, MAX_LENGTH))
    }

    pub fn registered(&self, chassis: &SystemId) -> Option<&Registered> {
        self.registered.get(chassis)
    }

    /// Rows of the chassis in `Chassis`, `Chassis_Private` and `Encap`.
    pub fn count(&self, chassis: &SystemId) -> usize {
        usize::from(self.registered.contains_key(chassis))
            + self.belongings.get(chassis).map_or(0, BTreeSet::len)
    }

    /// The chassis that has this tunnel address.
    pub fn with_address(&self, ip: &str) -> Option<&SystemId> {
        self.addresses.get(ip)
    }

    /// Gateway ports on the chassis.
    pub fn ports_on(&self, chassis: &SystemId) -> BTreeSet<String> {
        self.registered
            .get(chassis)
            .and_then(|known| self.ports_on.get(&known.uuid))
            .cloned()
            .unwrap_or_default()
    }

    /// The chassis that carries a gateway port.
    pub fn carrier(&self, port: &str) -> Option<&SystemId> {
        self.names.get(self.ports.get(port)?.as_ref()?)
    }

    /// Whether a port is known and on no chassis.
    pub fn is_nowhere(&self, port: &str) -> bool {
        self.ports.get(port) == Some(&None)
    }
}

/// Takes a registration away, and says how many rows went: those of `Chassis`, `Chassis_Private` and `Encap`, which belong together
/// by the chassis' name, also where others left only some of them. Nothing to do is success.
///
/// `seen` is the row of `Chassis` that the decision was made for; none if only the others are left. A chassis that has registered
/// again since is another row, and alive.
pub async fn commit_chassis_del(
    client: &Client,
    name: &SystemId,
    seen: Option<Uuid>,
    deadline: Duration,
) -> Result<u64, OvnError> {
    let named = |column: &str| vec![Condition::equals(column, name.as_str())];
    let rows = seen
        .iter()
        .map(|chassis| Row::new().with("_uuid", *chassis))
        .collect();
    let mut plan = vec![Operation::guard("Chassis", named("name"), &["_uuid"], rows)];
    if let Some(chassis) = seen {
        // Without their chassis, two rows of one multicast group are the same to the table's index. The server would refuse the
        // deletion for ever.
        plan.push(Operation::delete(
            "IGMP_Group",
            vec![Condition::equals("chassis", chassis)],
        ));
    }
    plan.extend([
        // The chassis first: it holds the encapsulations by reference.
        Operation::delete("Chassis", named("name")),
        Operation::delete("Chassis_Private", named("name")),
        Operation::delete("Encap", named("chassis_name")),
        Operation::comment(format!("ovn-chassis: delete chassis {name}")),
    ]);
    let changed = || {
        format!(
            "chassis {name} registered again while it was being deleted; is its ovn-controller still running?"
        )
    };
    commit(client, &plan, deadline, changed).await
}

/// Sets the hostname of a chassis. Changes nothing if the row was renamed or replaced since it was
/// read. Returns the number of updated rows.
pub async fn commit_hostname(
    client: &Client,
    seen: &Registered,
    hostname: &str,
    timeout: Duration,
) -> Result<u64, OvnError> {
    let unchanged = vec![
        Condition::equals("_uuid", seen.uuid),
        Condition::equals("hostname", seen.hostname.as_str()),
    ];
    let plan = [
        Operation::update("Chassis", unchanged, Row::new().with("hostname", hostname)),
        Operation::comment(format!("ovn-chassis: set hostname {hostname}")),
    ];
    commit(client, &plan, timeout, || "the chassis changed".to_owned()).await
}

/// Ports that are requested on a chassis, alone or among others, by name; none if the Southbound is of an OVN that does not tell.
pub async fn fetch_requested(
    client: &Client,
    chassis: Uuid,
    deadline: Duration,
) -> Result<BTreeSet<String>, OvnError> {
    let plan = ["requested_chassis", "requested_additional_chassis"].map(|column| {
        Operation::select(
            "Port_Binding",
            vec![Condition::includes(column, chassis)],
            &["logical_port"],
        )
    });
    let outcomes = fetch_if_known(client, &plan, deadline).await?;
    let ports = outcomes
        .iter()
        .flat_map(Outcome::rows)
        .map(|row| Ok(row.text("logical_port")?.to_owned()));
    ports.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ovn::indexed::tests::Database;
    use crate::ovsdb::Datum;

    /// With these bridge mappings where newer releases write them, and where older ones did.
    fn chassis(name: &str, newer: &str, older: &str) -> Option<Row> {
        let mappings =
            |text: &str| Datum::map((!text.is_empty()).then_some(("ovn-bridge-mappings", text)));
        let row = Row::new().with("name", name).with("hostname", name);
        Some(
            row.with("other_config", mappings(newer))
                .with("external_ids", mappings(older)),
        )
    }

    #[test]
    fn ports_are_found_on_their_chassis_and_a_move_concerns_both() {
        let mut southbound = Database::<ChassisIndex>::default();
        southbound.put("Chassis", 1, chassis("gw1", "", ""));
        southbound.put("Chassis", 2, chassis("gw2", "", ""));
        let on = |number| {
            Some(
                Row::new()
                    .with("logical_port", "cr-lrp0")
                    .with("chassis", Uuid::from_u128(number)),
            )
        };
        southbound.put("Port_Binding", 10, on(1));
        assert_eq!(
            southbound.index.ports_on(&"gw1".into()),
            BTreeSet::from(["lrp0".to_owned()])
        );
        let moved = southbound.put("Port_Binding", 10, on(2));
        assert_eq!(moved.chassis, BTreeSet::from(["gw1".into(), "gw2".into()]));
        let index = southbound.index;
        assert_eq!(
            (
                index.ports_on(&"gw1".into()).len(),
                index.ports_on(&"gw2".into()).len()
            ),
            (0, 1)
        );
        assert!(!index.is_nowhere("lrp0") && !index.is_nowhere("unknown"));
    }

    #[test]
    fn networks_are_read_from_where_either_version_writes_them() {
        let mappings = "physnet1:br-ex, physnet2:br-two";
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
    fn what_is_left_of_a_registration_counts() {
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
        let seen = |index: &ChassisIndex| {
            (
                index.count(&"gw1".into()),
                index.with_address("192.0.2.1").cloned(),
            )
        };
        assert_eq!(seen(&southbound.index), (3, Some("gw1".into())));
        southbound.put("Chassis", 1, None);
        southbound.put("Encap", 3, None);
        assert_eq!(seen(&southbound.index), (1, None));
    }
}
