//! Questions that no followed table answers: which physical network a gateway port reaches, and what is pinned to a chassis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::view::GatewayPort;
use crate::ovn::{OvnError, fetch_if_known};
use crate::ovsdb::{Client, Condition, Datum, Operation, Outcome, Uuid, ValueError};

/// Over which physical network each gateway port reaches the outside: that of the `localnet` port of the switch that it stands on or
/// leads to. A chassis without a bridge for that network is no gateway for the port, whatever its priority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PhysicalNetworks {
    /// By the name of the router port that leads there.
    pub routed: BTreeMap<String, String>,
    /// By the switch port that stands there.
    pub switched: BTreeMap<Uuid, String>,
}

impl PhysicalNetworks {
    pub fn of(&self, port: &GatewayPort) -> Option<&String> {
        self.switched
            .get(&port.uuid)
            .or_else(|| self.routed.get(&port.name))
    }
}

/// Asks first for the `localnet` ports, then for what stands beside them.
pub async fn fetch_networks(
    client: &Client,
    deadline: Duration,
) -> Result<PhysicalNetworks, OvnError> {
    let is_localnet = vec![Condition::equals("type", "localnet")];
    let localnets = [Operation::select(
        "Logical_Switch_Port",
        is_localnet,
        &["_uuid", "options"],
    )];
    // Each with its physical network.
    let mut networks = BTreeMap::new();
    for row in client
        .transact(&localnets, deadline)
        .await?
        .iter()
        .flat_map(Outcome::rows)
    {
        if let Some(network) = row.map_entry("options", "network_name")? {
            networks.insert(row.own_uuid()?, network.to_owned());
        }
    }
    if networks.is_empty() {
        return Ok(PhysicalNetworks::default());
    }
    // Every switch port that leads to a router, and the switches on which the localnets stand, one question each: a cloud has a few.
    let is_router = vec![Condition::equals("type", "router")];
    let switch = |port: &Uuid| {
        Operation::select(
            "Logical_Switch",
            vec![Condition::includes("ports", *port)],
            &["ports"],
        )
    };
    let mut plan = vec![Operation::select(
        "Logical_Switch_Port",
        is_router,
        &["_uuid", "options"],
    )];
    plan.extend(networks.keys().map(switch));
    Ok(parse_networks(
        &networks,
        &client.transact(&plan, deadline).await?,
    )?)
}

fn parse_networks(
    localnets: &BTreeMap<Uuid, String>,
    outcomes: &[Outcome],
) -> Result<PhysicalNetworks, ValueError> {
    let mut networks = PhysicalNetworks::default();
    for (network, outcome) in localnets.values().zip(outcomes.iter().skip(1)) {
        for switch in outcome.rows() {
            networks.switched.extend(
                switch
                    .uuids("ports")?
                    .into_iter()
                    .map(|port| (port, network.clone())),
            );
        }
    }
    for peer in outcomes.first().map(Outcome::rows).unwrap_or_default() {
        if let Some(network) = networks.switched.get(&peer.own_uuid()?)
            && let Some(name) = peer.map_entry("options", "router-port")?
        {
            networks.routed.insert(name.to_owned(), network.clone());
        }
    }
    Ok(networks)
}

/// Tables whose `options` name a chassis, and the key. An option that lists several chassis matches none of them: such a port is
/// not pinned to one.
const OPTIONS: [(&str, &str); 3] = [
    ("Logical_Router", "chassis"),
    ("Logical_Switch_Port", "requested-chassis"),
    ("Logical_Switch_Port", "l2gateway-chassis"),
];

/// What keeps traffic on a chassis and is no gateway row, each as `NAME (TABLE options:KEY)`. It is found and reported, never changed:
/// whoever set it knows why. OVN takes the system-id or the hostname in these options, so a chassis may have two names here.
pub async fn fetch_pins(
    client: &Client,
    names: &[&str],
    deadline: Duration,
) -> Result<BTreeSet<String>, OvnError> {
    let questions: Vec<_> = names
        .iter()
        .flat_map(|name| OPTIONS.map(|(table, key)| (table, key, *name)))
        .collect();
    let select = |(table, key, name): &(&str, &str, &str)| {
        Operation::select(
            table,
            vec![Condition::includes("options", Datum::map([(*key, *name)]))],
            &["name"],
        )
    };
    let outcomes = client
        .transact(&questions.iter().map(select).collect::<Vec<_>>(), deadline)
        .await?;
    let mut pins = BTreeSet::new();
    for ((table, key, _), outcome) in questions.iter().zip(&outcomes) {
        for row in outcome.rows() {
            pins.insert(format!("{} ({table} options:{key})", row.text("name")?));
        }
    }
    // The table exists from OVN 22.12 on.
    let variables = |name: &&str| {
        Operation::select(
            "Chassis_Template_Var",
            vec![Condition::equals("chassis", *name)],
            &["chassis"],
        )
    };
    let outcomes = fetch_if_known(
        client,
        &names.iter().map(variables).collect::<Vec<_>>(),
        deadline,
    )
    .await?;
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
    use super::*;
    use crate::ovsdb::Row;

    #[test]
    fn an_external_port_has_the_network_of_the_switch_that_it_stands_on() {
        let [localnet, port, elsewhere] = [1, 2, 3].map(Uuid::from_u128);
        let switch = Row::new().with("ports", Datum::set([localnet, port]));
        let outcomes = [Outcome::Rows(vec![]), Outcome::Rows(vec![switch])];
        let networks = parse_networks(
            &BTreeMap::from([(localnet, "physnet1".to_owned())]),
            &outcomes,
        )
        .unwrap();
        let network = |uuid| {
            networks
                .of(&GatewayPort::new(uuid, "ext".into(), vec![]))
                .cloned()
        };
        assert_eq!(
            [port, elsewhere].map(network),
            [Some("physnet1".to_owned()), None]
        );
    }
}
