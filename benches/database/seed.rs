//! Fills databases with the rows that Neutron would create in a large cloud.

use std::ops::Range;

use ovn_chassis_ovsdb::{Atom, Client, Datum, Operation, Outcome, Row, Settings, Uuid};
use test_support::ovsdb::{Database, SOUTHBOUND, Server};

use crate::TIMEOUT;

/// The number of gateway chassis.
const CHASSIS_COUNT: usize = 50;
/// The number of `Gateway_Chassis` rows per router port.
const CANDIDATES_PER_PORT: usize = 3;
/// The number of ports inserted per transaction.
const BATCH_SIZE: usize = 500;

/// Returns a deterministic UUID that looks random. Each `kind` has its own sequence.
fn uuid(kind: u128, number: usize) -> Uuid {
    let mixed = (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
        ^ (kind << 120);
    Uuid::from_u128(mixed)
}

fn chassis(number: usize) -> String {
    uuid(1, number % CHASSIS_COUNT).to_string()
}

/// Returns the name of the chassis that the benchmark removes.
pub fn leaving_chassis() -> String {
    chassis(0)
}

fn named(name: &str) -> Atom {
    Atom::NamedUuid(name.to_owned())
}

/// Inserts `size` router ports (Northbound) or VM port bindings (Southbound).
pub async fn fill(server: &Server, database: Database, size: usize) {
    let client = Client::spawn(Settings::new(
        server.unix_remote().parse().unwrap(),
        database.name,
    ));
    let is_southbound = database == SOUTHBOUND;
    if is_southbound {
        client.transact(&plan_chassis(), TIMEOUT).await.unwrap();
    }
    for start in (0..size).step_by(BATCH_SIZE) {
        let numbers = start..(start + BATCH_SIZE).min(size);
        let plan = if is_southbound {
            plan_vm_bindings(numbers)
        } else {
            plan_router_ports(numbers)
        };
        client.transact(&plan, TIMEOUT).await.unwrap();
    }
}

/// Inserts one router, its ports, and their `Gateway_Chassis` rows.
fn plan_router_ports(numbers: Range<usize>) -> Vec<Operation> {
    let mut plan = Vec::new();
    let mut ports = Vec::new();
    let router = uuid(2, numbers.start);
    for number in numbers {
        let name = format!("lrp-{}", uuid(3, number));
        let mut rows = Vec::new();
        for candidate in 0..CANDIDATES_PER_PORT {
            let chassis_name = chassis(number * CANDIDATES_PER_PORT + candidate);
            let row = Row::new()
                .with("name", format!("{name}_{chassis_name}"))
                .with("chassis_name", chassis_name)
                .with("priority", candidate as i64 + 1);
            let label = format!("g{number}x{candidate}");
            plan.push(Operation::insert_named("Gateway_Chassis", &label, row));
            rows.push(named(&label));
        }
        let mut port = Row::new().with("name", name).with(
            "mac",
            format!(
                "fa:16:3e:{:02x}:{:02x}:{:02x}",
                number >> 16 & 255,
                number >> 8 & 255,
                number & 255
            ),
        );
        port.insert(
            "networks".to_owned(),
            format!("10.{}.{}.1/24", number >> 8 & 255, number & 255).into(),
        );
        port.insert("gateway_chassis".to_owned(), Datum::set(rows));
        port.insert(
            "external_ids".to_owned(),
            Datum::map([
                (
                    "neutron:network_name",
                    format!("neutron-{}", uuid(4, number)),
                ),
                ("neutron:revision_number", "4".to_owned()),
                ("neutron:router_name", router.to_string()),
                ("neutron:subnet_ids", uuid(5, number).to_string()),
            ]),
        );
        let label = format!("p{number}");
        plan.push(Operation::insert_named("Logical_Router_Port", &label, port));
        ports.push(named(&label));
    }
    let mut row = Row::new().with("name", format!("neutron-{router}"));
    row.insert("ports".to_owned(), Datum::set(ports));
    plan.push(Operation::insert("Logical_Router", row));
    plan
}

/// Inserts an `Encap`, a `Chassis` and a `Chassis_Private` row for each chassis, in that order.
fn plan_chassis() -> Vec<Operation> {
    let mut plan = Vec::new();
    for number in 0..CHASSIS_COUNT {
        let name = chassis(number);
        let encap = Row::new()
            .with("type", "geneve")
            .with("ip", format!("192.0.2.{}", number + 1))
            .with("chassis_name", name.as_str());
        plan.push(Operation::insert_named(
            "Encap",
            &format!("e{number}"),
            encap,
        ));

        let mut row = Row::new()
            .with("name", name.as_str())
            .with("hostname", format!("net-{number:02}.cloud.example"));
        row.insert("encaps".to_owned(), named(&format!("e{number}")).into());
        let label = format!("c{number}");
        plan.push(Operation::insert_named("Chassis", &label, row));

        let mut private = Row::new().with("name", name);
        private.insert("chassis".to_owned(), named(&label).into());
        plan.push(Operation::insert("Chassis_Private", private));
    }
    plan
}

/// Inserts one datapath and its VM port bindings, none of which is bound to a chassis.
fn plan_vm_bindings(numbers: Range<usize>) -> Vec<Operation> {
    let key = numbers.start / BATCH_SIZE + 1;
    let datapath = Row::new().with("tunnel_key", key as i64);
    let mut plan = vec![Operation::insert_named("Datapath_Binding", "dp", datapath)];
    for (key, number) in numbers.enumerate() {
        let port = uuid(6, number);

        let mut row = Row::new()
            .with("logical_port", port.to_string())
            .with("tunnel_key", key as i64 + 1)
            .with("datapath", named("dp"))
            .with(
                "mac",
                format!(
                    "fa:16:3e:00:{:02x}:{:02x} 10.0.{}.{}",
                    number >> 8 & 255,
                    number & 255,
                    number >> 8 & 255,
                    number & 255
                ),
            );
        row.insert(
            "external_ids".to_owned(),
            Datum::map([
                ("neutron:device_id", uuid(7, number).to_string()),
                ("neutron:network_name", format!("neutron-{}", uuid(4, key))),
                ("neutron:port_name", String::new()),
                ("neutron:project_id", uuid(8, number % 100).to_string()),
            ]),
        );
        plan.push(Operation::insert("Port_Binding", row));
    }
    plan
}

/// Binds each port of [`plan_router_ports`] to its highest-priority chassis, as OVN would.
pub async fn fill_gateway_bindings(server: &Server, size: usize) {
    let client = Client::spawn(Settings::new(
        server.unix_remote().parse().unwrap(),
        SOUTHBOUND.name,
    ));
    let registered = client.transact(&plan_chassis(), TIMEOUT).await.unwrap();
    // The `Chassis` row is the second of the three rows per chassis.
    let mut rows = Vec::new();
    for outcome in registered.iter().skip(1).step_by(3) {
        let Outcome::Inserted(uuid) = outcome else {
            panic!("unexpected outcome {outcome:?}");
        };
        rows.push(*uuid);
    }

    for start in (0..size).step_by(BATCH_SIZE) {
        let datapath = Row::new().with("tunnel_key", (start / BATCH_SIZE + 1) as i64);
        let mut plan = vec![Operation::insert_named("Datapath_Binding", "dp", datapath)];
        for (key, number) in (start..(start + BATCH_SIZE).min(size)).enumerate() {
            let mut row = Row::new()
                .with("logical_port", format!("cr-lrp-{}", uuid(3, number)))
                .with("type", "chassisredirect")
                .with("tunnel_key", key as i64 + 1)
                .with("datapath", named("dp"));
            row.insert(
                "chassis".to_owned(),
                Atom::Uuid(
                    rows[(number * CANDIDATES_PER_PORT + CANDIDATES_PER_PORT - 1) % CHASSIS_COUNT],
                )
                .into(),
            );
            plan.push(Operation::insert("Port_Binding", row));
        }
        client.transact(&plan, TIMEOUT).await.unwrap();
    }
}
