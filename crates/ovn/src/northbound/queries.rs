//! One-off queries for data that is not monitored: physical networks and chassis pinning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovn_chassis_ovsdb::{Client, Condition, Datum, Operation, Outcome, Uuid, ValueError};

use super::view::GatewayPort;
use crate::{OvnError, fetch_if_supported};

/// The physical networks of each gateway port, taken from the `localnet` ports of the switch that
/// the port belongs or connects to. A routed provider network has one for each segment.
///
/// A chassis without a bridge mapping for the port's network cannot host the port, whatever its
/// priority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PhysicalNetworks {
    /// Networks by the name of the connected router port.
    pub routed: BTreeMap<String, Vec<String>>,
    /// Networks by the UUID of the switch port.
    pub switched: BTreeMap<Uuid, Vec<String>>,
    /// The `localnet` ports through which each router port announces its addresses, by its name.
    /// A port with `options:disable_garp_rarp` has none.
    pub localnets: BTreeMap<String, Vec<Localnet>>,
}

/// A logical switch port of type `localnet`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Localnet {
    pub name: String,
    /// `options:network_name`.
    pub network: String,
    /// The VLAN ID, or `None` for a flat network.
    pub vlan: Option<i64>,
}

impl PhysicalNetworks {
    /// The physical network of `port`, if it has any. Of several segments, it returns the one that
    /// is among the `local` networks of a chassis, which maps at most one (ovn-architecture(7)).
    pub fn get(&self, port: &GatewayPort, local: &BTreeSet<String>) -> Option<&String> {
        let switched = self.switched.get(&port.uuid);
        let segments = switched.or_else(|| self.routed.get(&port.name))?;
        let segment = segments.iter().find(|network| local.contains(*network));
        segment.or(segments.first())
    }
}

/// Fetches the `localnet` ports, then the other ports of their switches.
pub async fn fetch_networks(
    client: &Client,
    timeout: Duration,
) -> Result<PhysicalNetworks, OvnError> {
    let columns = ["_uuid", "options", "name", "tag"];
    let select_localnets = [select_switch_ports("localnet", &columns)];
    let outcomes = client.transact(&select_localnets, timeout).await?;

    let mut localnets = BTreeMap::new();
    for row in outcomes.iter().flat_map(Outcome::rows) {
        if let Some(network) = row.map_entry("options", "network_name")? {
            let localnet = Localnet {
                name: row.text("name")?.to_owned(),
                network: network.to_owned(),
                vlan: row.optional_integer("tag")?,
            };
            localnets.insert(row.own_uuid()?, localnet);
        }
    }
    if localnets.is_empty() {
        return Ok(PhysicalNetworks::default());
    }

    // One operation per localnet port is affordable: a deployment has only a few.
    let mut plan = vec![select_switch_ports("router", &["_uuid", "options"])];
    for port in localnets.keys() {
        let has_port = vec![Condition::includes("ports", *port)];
        plan.push(Operation::select("Logical_Switch", has_port, &["ports"]));
    }

    let outcomes = client.transact(&plan, timeout).await?;
    Ok(parse_networks(&localnets, &outcomes)?)
}

fn select_switch_ports(port_type: &str, columns: &[&str]) -> Operation {
    let has_type = vec![Condition::equals("type", port_type)];
    Operation::select("Logical_Switch_Port", has_type, columns)
}

/// `outcomes` holds the switch ports of type `router`, followed by the switch of each localnet.
fn parse_networks(
    localnets: &BTreeMap<Uuid, Localnet>,
    outcomes: &[Outcome],
) -> Result<PhysicalNetworks, ValueError> {
    let mut by_port: BTreeMap<Uuid, Vec<&Localnet>> = BTreeMap::new();
    for (localnet, outcome) in localnets.values().zip(outcomes.iter().skip(1)) {
        for switch in outcome.rows() {
            for port in switch.uuids("ports")? {
                by_port.entry(port).or_default().push(localnet);
            }
        }
    }

    let mut networks = PhysicalNetworks::default();
    for (port, segments) in &by_port {
        networks.switched.insert(*port, name_networks(segments));
    }
    for peer in outcomes.first().map(Outcome::rows).unwrap_or_default() {
        let segments = by_port.get(&peer.own_uuid()?);
        let Some((segments, name)) = segments.zip(peer.map_entry("options", "router-port")?) else {
            continue;
        };
        networks
            .routed
            .insert(name.to_owned(), name_networks(segments));
        if peer.map_entry("options", "disable_garp_rarp")? != Some("true") {
            let segments = segments.iter().copied().cloned().collect();
            networks.localnets.insert(name.to_owned(), segments);
        }
    }
    Ok(networks)
}

fn name_networks(segments: &[&Localnet]) -> Vec<String> {
    let names = segments.iter().map(|localnet| localnet.network.clone());
    names.collect()
}

/// The tables and `options` keys that pin a row to a chassis. A value that lists several chassis
/// does not match, because such a port is not pinned to any one of them.
const PINNING_OPTIONS: [(&str, &str); 3] = [
    ("Logical_Router", "chassis"),
    ("Logical_Switch_Port", "requested-chassis"),
    ("Logical_Switch_Port", "l2gateway-chassis"),
];

/// Fetches the rows that are pinned to a chassis, formatted as `NAME (TABLE options:KEY)`.
///
/// Pins are deliberate, so they are reported but never changed. OVN accepts a system-id or a
/// hostname in these options; pass both in `names`.
pub async fn fetch_pins(
    client: &Client,
    names: &[&str],
    timeout: Duration,
) -> Result<BTreeSet<String>, OvnError> {
    let queries: Vec<_> = names
        .iter()
        .flat_map(|name| PINNING_OPTIONS.map(|(table, key)| (table, key, *name)))
        .collect();
    let plan: Vec<_> = queries
        .iter()
        .map(|&(table, key, name)| {
            let is_pinned = Condition::includes("options", Datum::map([(key, name)]));
            Operation::select(table, vec![is_pinned], &["name"])
        })
        .collect();
    let outcomes = client.transact(&plan, timeout).await?;

    let mut pins = BTreeSet::new();
    for ((table, key, _), outcome) in queries.iter().zip(&outcomes) {
        for row in outcome.rows() {
            pins.insert(format!("{} ({table} options:{key})", row.text("name")?));
        }
    }

    // This table was added in OVN 22.12.
    let plan: Vec<_> = names
        .iter()
        .map(|name| {
            let names_chassis = vec![Condition::equals("chassis", *name)];
            Operation::select("Chassis_Template_Var", names_chassis, &["chassis"])
        })
        .collect();
    let outcomes = fetch_if_supported(client, &plan, timeout).await?;
    for row in outcomes.iter().flat_map(Outcome::rows) {
        pins.insert(format!(
            "{} (Chassis_Template_Var chassis)",
            row.text("chassis")?
        ));
    }
    Ok(pins)
}

#[cfg(test)]
mod tests {
    use ovn_chassis_ovsdb::Row;

    use super::*;

    fn segment(network: &str) -> Localnet {
        Localnet {
            network: network.to_owned(),
            ..Localnet::default()
        }
    }

    #[test]
    fn external_port_uses_switch_network() {
        let [localnet, port, elsewhere] = [1, 2, 3].map(Uuid::from_u128);
        let switch = Row::new().with("ports", Datum::set([localnet, port]));
        let outcomes = [Outcome::Rows(vec![]), Outcome::Rows(vec![switch])];
        let networks = parse_networks(
            &BTreeMap::from([(localnet, segment("physnet1"))]),
            &outcomes,
        )
        .unwrap();

        let network_by_port = [port, elsewhere].map(|uuid| {
            let port = GatewayPort::new(uuid, "ext".into(), vec![]);
            networks.get(&port, &BTreeSet::new()).cloned()
        });
        assert_eq!(network_by_port, [Some("physnet1".to_owned()), None]);
    }

    #[test]
    fn port_uses_the_segment_of_its_chassis() {
        let [first, second, port] = [1, 2, 3].map(Uuid::from_u128);
        let switch = Row::new().with("ports", Datum::set([first, second, port]));
        let outcomes = [vec![], vec![switch.clone()], vec![switch]].map(Outcome::Rows);
        let localnets = [(first, segment("rack1")), (second, segment("rack2"))].into();
        let networks = parse_networks(&localnets, &outcomes).unwrap();

        let port = GatewayPort::new(port, "ext".into(), vec![]);
        for segment in ["rack1", "rack2"].map(str::to_owned) {
            let mapped = ["other".to_owned(), segment.clone()].into();
            assert_eq!(networks.get(&port, &mapped), Some(&segment));
        }
    }
}
