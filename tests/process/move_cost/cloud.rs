//! Routers and VLAN networks like those of Neutron, and a stand-in for OVN that binds their ports.

use std::collections::BTreeMap;
use std::time::Duration;

use ovn_chassis_ovn::indexed::Indexed;
use ovn_chassis_ovn::northbound::GatewayIndex;
use ovn_chassis_ovsdb::{
    Atom, Client, Condition, Datum, Mutation, Operation, Outcome, Row, Settings, Uuid,
};
use test_support::runtime;
use test_support::world::World;

const TIMEOUT: Duration = Duration::from_secs(120);
const CANDIDATES: usize = 3;

pub struct Databases {
    pub northbound: Indexed<GatewayIndex>,
    southbound: Client,
    /// The system-id and the `Chassis` row of each gateway.
    gateways: Vec<(String, Uuid)>,
    external: Uuid,
    /// The `Port_Binding` row of each gateway port, and the gateway that it is bound to.
    bindings: BTreeMap<String, (Uuid, usize)>,
}

fn named(name: impl Into<String>) -> Atom {
    Atom::NamedUuid(name.into())
}

/// Returns the UUID of the row that the last operation has inserted, if it has.
pub fn transact(client: &Client, plan: &[Operation]) -> Option<Uuid> {
    match runtime()
        .block_on(client.transact(plan, TIMEOUT))
        .unwrap()
        .pop()
    {
        Some(Outcome::Inserted(uuid)) => Some(uuid),
        _ => None,
    }
}

fn switch_port(name: &str, port_type: &str, option: (&str, &str)) -> Row {
    Row::new()
        .with("name", name)
        .with("type", port_type)
        .with("options", Datum::map([option]))
}

fn plan_switch(name: &str, port: Row) -> [Operation; 2] {
    let switch = Row::new().with("ports", named(name));
    [
        Operation::insert_named("Logical_Switch_Port", name, port),
        Operation::insert("Logical_Switch", switch),
    ]
}

impl Databases {
    /// Registers the gateways with two physical networks, and creates an external network on the
    /// first.
    pub fn new(world: &World, ids: &[String]) -> Self {
        let _guard = runtime().enter();
        let central = &world.central;
        let connect = |sockets: String, database| {
            Client::spawn(Settings::new(sockets.parse().unwrap(), database))
        };
        let northbound = connect(central.northbound.sockets(), "OVN_Northbound");

        let gateways = ids.iter().map(|id| {
            let mappings = "other_config:ovn-bridge-mappings=\"physnet1:br-1,physnet2:br-2\"";
            central.seed_chassis(&[id]);
            central.sbctl(&["set", "chassis", id, mappings]);
            let uuid = central.sbctl(&["get", "chassis", id, "_uuid"]);
            (id.clone(), uuid.trim().parse().unwrap())
        });
        let localnet = switch_port("external", "localnet", ("network_name", "physnet1"));
        Self {
            external: transact(&northbound, &plan_switch("external", localnet)).unwrap(),
            northbound: Indexed::monitor(&northbound, |_| {}).unwrap(),
            southbound: connect(central.southbound.sockets(), "OVN_Southbound"),
            gateways: gateways.collect(),
            bindings: BTreeMap::new(),
        }
    }

    pub fn add_vlan(&self, tag: i64) {
        let port = switch_port(
            &format!("vlan{tag}"),
            "localnet",
            ("network_name", "physnet2"),
        );
        let plan = plan_switch("vlan", port.with("tag", tag));
        transact(&self.northbound.client, &plan);
    }

    pub fn add_switch(&self) {
        let plan = [Operation::insert("Logical_Switch", Row::new())];
        transact(&self.northbound.client, &plan);
    }

    /// Adds a router with one tenant network. The routers start on each gateway in turn.
    pub fn add_router(&mut self) {
        let number = self.bindings.len();
        let host = number % self.gateways.len();
        let port = format!("lrp-{number:05}");
        transact(&self.northbound.client, &self.plan_router(number, &port));

        let key = 1 + number as i64;
        let datapath = Row::new().with("tunnel_key", key);
        let binding = Row::new()
            .with("logical_port", format!("cr-{port}").as_str())
            .with("type", "chassisredirect")
            .with("mac", "0a:00:00:00:00:01 100.64.0.1/16")
            .with("datapath", named("router"))
            .with("tunnel_key", key)
            .with("chassis", self.gateways[host].1)
            .with("up", true);
        let plan = [
            Operation::insert_named("Datapath_Binding", "router", datapath),
            Operation::insert("Port_Binding", binding),
        ];
        let uuid = transact(&self.southbound, &plan).unwrap();
        self.bindings.insert(port, (uuid, host));
    }

    fn plan_router(&self, number: usize, port: &str) -> Vec<Operation> {
        let id = number.to_string();
        let mut plan = Vec::new();
        for group in ["router", "network"] {
            let members = (0..CANDIDATES).map(|rank| {
                let (chassis, _) = &self.gateways[(number + rank) % self.gateways.len()];
                let row = Row::new()
                    .with("chassis_name", chassis.as_str())
                    .with("priority", (CANDIDATES - rank) as i64);
                let name = format!("{group}{rank}");
                plan.push(Operation::insert_named("HA_Chassis", &name, row));
                named(name)
            });
            let row = Row::new()
                .with("name", format!("{group}-{id}").as_str())
                .with("ha_chassis", Datum::set(members))
                .with("external_ids", Datum::map([("neutron:router_id", &*id)]));
            plan.push(Operation::insert_named("HA_Chassis_Group", group, row));
        }

        let inside = format!("{port}-inside");
        let [peer, inside_peer] = [port, &inside]
            .map(|name| switch_port(&format!("to-{name}"), "router", ("router-port", name)));
        let outside = Row::new()
            .with("name", port)
            .with("ha_chassis_group", named("router"));
        let inside = Row::new().with("name", inside.as_str());
        for (name, row) in [("outside", outside), ("inside", inside)] {
            let row = row.with("networks", "10.0.0.1/24");
            plan.push(Operation::insert_named("Logical_Router_Port", name, row));
        }
        let router = Row::new()
            .with("name", format!("neutron-{id}").as_str())
            .with("ports", Datum::set([named("outside"), named("inside")]));
        plan.extend(plan_switch("tenant", inside_peer));
        plan.extend([
            Operation::insert("Logical_Router", router),
            Operation::insert_named("Logical_Switch_Port", "peer", peer),
            Operation::mutate(
                "Logical_Switch",
                vec![Condition::equals("_uuid", self.external)],
                vec![Mutation::insert("ports", named("peer"))],
            ),
        ]);
        plan
    }

    pub fn count_ports(&self, gateway: usize) -> usize {
        let hosts = self.bindings.values();
        hosts.filter(|(_, host)| *host == gateway).count()
    }

    /// Binds each port of a gateway to the candidate with the highest priority.
    pub fn release_ports(&mut self, gateway: usize) {
        let mut plan = Vec::new();
        self.northbound.read(|index| {
            let bindings = self.bindings.iter_mut();
            for (port, (uuid, host)) in bindings.filter(|(_, (_, host))| *host == gateway) {
                let best = index.effective_rows(port).remove(0).chassis;
                let mut gateways = self.gateways.iter();
                *host = gateways.position(|(id, _)| id == best.as_str()).unwrap();
                if *host != gateway {
                    let binding = vec![Condition::equals("_uuid", *uuid)];
                    let claim = Row::new().with("chassis", self.gateways[*host].1);
                    plan.push(Operation::update("Port_Binding", binding, claim));
                }
            }
        });
        transact(&self.southbound, &plan);
    }
}
