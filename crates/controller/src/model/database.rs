//! The gateway rows and bindings of the model, and the real indexes of them.

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::indexed::fixtures::Database;
use ovn_chassis_ovn::northbound::fixtures::switch_port;
use ovn_chassis_ovn::northbound::priority::MIN_PRIORITY;
use ovn_chassis_ovn::northbound::{Candidate, GatewayIndex, Step};
use ovn_chassis_ovn::southbound::ChassisIndex;
use ovn_chassis_ovsdb::{Datum, Row, Uuid};

/// The first nodes are the gateways.
pub const GATEWAYS: usize = 5;
pub const NETWORK: &str = "physnet1";
/// All gateways map it, and no port uses it.
pub const UNUSED_NETWORK: &str = "physnet2";

/// The gateways of each port, in order of priority.
const PORTS: [&[usize]; 10] = [
    &[0, 1],
    &[0, 1],
    &[0, 1, 2],
    &[0, 2, 1, 3, 4],
    &[1, 0],
    &[1, 0, 3],
    &[2, 3, 0],
    &[3, 4],
    &[4, 1, 0],
    &[4],
];

pub struct Port {
    pub name: String,
    /// By the index of the gateway.
    pub rows: Vec<(usize, Candidate)>,
    pub host: Option<usize>,
}

impl Port {
    /// The candidate with the highest priority among those that BFD shows as alive.
    pub fn choose(&self, is_alive: impl Fn(usize) -> bool) -> Option<usize> {
        let live = self.rows.iter().filter(|(node, _)| is_alive(*node));
        let best = live.min_by_key(|(node, row)| (-row.priority, *node));
        best.map(|(node, _)| *node)
    }
}

pub struct Databases {
    pub ports: Vec<Port>,
    pub northbound: Database<GatewayIndex>,
    pub southbound: Database<ChassisIndex>,
}

pub fn system_id(node: usize) -> SystemId {
    SystemId::new(format!("n{node:02}"))
}

fn row_number(port: usize, gateway: usize) -> u128 {
    (1000 + 10 * port + gateway) as u128
}

fn datapath_number(port: usize) -> u128 {
    (100_000 + port) as u128
}

impl Default for Databases {
    fn default() -> Self {
        Self::new(&PORTS)
    }
}

impl Databases {
    /// `ports` has the gateways of each port, in order of priority.
    pub fn new(ports: &[&[usize]]) -> Self {
        let mut databases = Self {
            ports: Vec::new(),
            northbound: Database::default(),
            southbound: Database::default(),
        };
        for gateway in 0..GATEWAYS {
            let mappings = [("ovn-bridge-mappings", "physnet1:br-ex,physnet2:br-2")];
            let row = Row::new()
                .with("name", system_id(gateway).as_str())
                .with("hostname", "")
                .with("other_config", Datum::map(mappings))
                .with("external_ids", Datum::map(mappings));
            databases
                .southbound
                .put("Chassis", gateway as u128, Some(row));
        }

        for (number, gateways) in ports.iter().enumerate() {
            let rows = gateways.iter().zip((1..=5).rev());
            let rows = rows.map(|(&gateway, priority)| {
                let row = Candidate {
                    priority,
                    chassis: system_id(gateway),
                    row: Uuid::from_u128(row_number(number, gateway)),
                    in_group: false,
                    markers: Default::default(),
                };
                (gateway, row)
            });
            databases.ports.push(Port {
                name: format!("lrp-{number}"),
                rows: rows.collect(),
                host: None,
            });
            let name = Datum::map([("name", number.to_string().as_str())]);
            let router = Some(Row::new().with("external_ids", name));
            databases
                .southbound
                .put("Datapath_Binding", datapath_number(number), router);
            databases.index_rows(number);
            databases.bind(number, Some(gateways[0]));
        }
        databases.connect_to_network();
        databases
    }

    /// Connects all ports to a VLAN of [`NETWORK`].
    fn connect_to_network(&mut self) {
        const SWITCH: u128 = 200_000;
        let localnet = switch_port("provnet", "localnet", ("network_name", NETWORK));
        let routers = self.ports.iter();
        let routers = routers.map(|port| switch_port("", "router", ("router-port", &port.name)));

        let mut ports = Vec::new();
        for (row, number) in routers.chain([localnet.with("tag", 7)]).zip(SWITCH + 1..) {
            ports.push(Uuid::from_u128(number));
            self.northbound
                .put("Logical_Switch_Port", number, Some(row));
        }
        let switch = Row::new().with("ports", Datum::set(ports));
        self.northbound.put("Logical_Switch", SWITCH, Some(switch));
    }

    /// Makes a port the second gateway port of the router of port `other`.
    pub fn attach_to_router(&mut self, number: usize, other: usize) {
        let name = Datum::map([("name", other.to_string().as_str())]);
        let router = Some(Row::new().with("external_ids", name));
        self.southbound
            .put("Datapath_Binding", datapath_number(number), router);
    }

    pub fn bind(&mut self, number: usize, host: Option<usize>) {
        self.set_binding(number, host, true);
    }

    /// A port is up once its host has installed the flows.
    pub fn set_binding(&mut self, number: usize, host: Option<usize>, is_up: bool) {
        let port = &mut self.ports[number];
        port.host = host;
        let chassis = host.map(|host| Uuid::from_u128(host as u128));
        let row = Row::new()
            .with("logical_port", format!("cr-{}", port.name).as_str())
            .with("chassis", Datum::set(chassis))
            .with("datapath", Uuid::from_u128(datapath_number(number)))
            .with("up", is_up);
        let number = 100 + number as u128;
        self.southbound.put("Port_Binding", number, Some(row));
    }

    pub fn commit(&mut self, steps: &[Step]) {
        for change in steps.iter().flat_map(|step| &step.changes) {
            self.update_rows(|row| {
                if row.row == change.old.row {
                    row.clone_from(&change.new);
                }
            });
        }
    }

    /// Has the effect of `commit_evacuation`.
    pub fn evacuate(&mut self, id: &SystemId) {
        for number in 0..self.ports.len() {
            let rows = &mut self.ports[number].rows;
            rows.retain(|(_, row)| row.chassis != *id);
            self.index_rows(number);
        }
        self.update_rows(|row| {
            let raise = row.markers.raise.take_if(|raise| raise.on_behalf_of == *id);
            if let Some(mut raise) = raise
                && row.markers.original.is_some()
                && (raise.from, raise.to) == (MIN_PRIORITY, row.priority)
            {
                raise.on_behalf_of = row.chassis.clone();
                row.markers.raise = Some(raise);
            }
        });
    }

    fn update_rows(&mut self, update: impl Fn(&mut Candidate)) {
        for number in 0..self.ports.len() {
            let rows = &mut self.ports[number].rows;
            let before = rows.clone();
            rows.iter_mut().for_each(|(_, row)| update(row));
            if *rows != before {
                self.index_rows(number);
            }
        }
    }

    /// Passes a port and its rows to the indexes, as the monitors and ovn-northd would.
    fn index_rows(&mut self, number: usize) {
        let port = &self.ports[number];
        for gateway in 0..GATEWAYS {
            let row = port.rows.iter().find(|(node, _)| *node == gateway);
            let row = row.map(|(_, row)| row);
            let northbound = row.map(|row| {
                Row::new()
                    .with("chassis_name", row.chassis.as_str())
                    .with("priority", row.priority)
                    .with("external_ids", row.markers.to_datum())
            });
            let lowest = row.filter(|row| row.priority == MIN_PRIORITY);
            let lowest =
                lowest.map(|_| Row::new().with("chassis", Uuid::from_u128(gateway as u128)));

            let uuid = row_number(number, gateway);
            self.northbound.put("Gateway_Chassis", uuid, northbound);
            self.southbound.put("HA_Chassis", uuid, lowest);
        }

        let rows = Datum::set(port.rows.iter().map(|(_, row)| row.row));
        let row = Row::new()
            .with("name", port.name.as_str())
            .with("peer", Datum::empty())
            .with("mac", format!("0a:00:00:00:00:{number:02x}").as_str())
            .with("gateway_chassis", rows)
            .with("ha_chassis_group", Datum::empty());
        self.northbound
            .put("Logical_Router_Port", number as u128, Some(row));
    }
}
