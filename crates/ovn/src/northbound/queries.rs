//! One-off queries for data that is not monitored: physical networks and chassis pinning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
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
    /// The segments by the name of the connected router port.
    pub routed: BTreeMap<String, Vec<Arc<Localnet>>>,
    /// The segments by the UUID of the switch port.
    pub switched: BTreeMap<Uuid, Vec<Arc<Localnet>>>,
    /// The router ports whose switch port has `options:disable_garp_rarp`.
    pub unannounced: BTreeSet<String>,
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
        let mut networks = segments.iter().map(|segment| &segment.network);
        let mapped = networks.clone().find(|network| local.contains(*network));
        mapped.or(networks.next())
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
            localnets.insert(row.own_uuid()?, Arc::new(localnet));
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
    localnets: &BTreeMap<Uuid, Arc<Localnet>>,
    outcomes: &[Outcome],
) -> Result<PhysicalNetworks, ValueError> {
    let mut networks = PhysicalNetworks::default();
    for (localnet, outcome) in localnets.values().zip(outcomes.iter().skip(1)) {
        for switch in outcome.rows() {
            for port in switch.uuids("ports")? {
                let segments = networks.switched.entry(port).or_default();
                segments.push(localnet.clone());
            }
        }
    }

    for peer in outcomes.first().map(Outcome::rows).unwrap_or_default() {
        let segments = networks.switched.get(&peer.own_uuid()?);
        let Some((segments, name)) = segments.zip(peer.map_entry("options", "router-port")?) else {
            continue;
        };
        networks.routed.insert(name.to_owned(), segments.clone());
        if peer.map_entry("options", "disable_garp_rarp")? == Some("true") {
            networks.unannounced.insert(name.to_owned());
        }
    }
    Ok(networks)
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

    fn segment(network: &str) -> Arc<Localnet> {
        Arc::new(Localnet {
            network: network.to_owned(),
            ..Localnet::default()
        })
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
    fn router_port_can_decline_announcements() {
        let [localnet, first, second] = [1, 2, 3].map(Uuid::from_u128);
        let peers = [(first, "quiet", "true"), (second, "loud", "false")];
        let peers = peers.map(|(uuid, name, is_disabled)| {
            let options = [("router-port", name), ("disable_garp_rarp", is_disabled)];
            let row = Row::new().with("_uuid", uuid);
            row.with("options", Datum::map(options))
        });
        let switch = Row::new().with("ports", Datum::set([localnet, first, second]));
        let outcomes = [peers.to_vec(), vec![switch]].map(Outcome::Rows);
        let localnets = [(localnet, segment("physnet1"))].into();
        let networks = parse_networks(&localnets, &outcomes).unwrap();

        assert_eq!(Vec::from_iter(networks.routed.keys()), ["loud", "quiet"]);
        assert_eq!(Vec::from_iter(networks.unannounced), ["quiet"]);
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
