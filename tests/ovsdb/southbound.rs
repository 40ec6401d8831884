//! The chassis index and chassis deletion against a Southbound database.

use std::collections::BTreeSet;
use std::path::Path;

use ovn_chassis_ovn::OvnError;
use ovn_chassis_ovn::indexed::Indexed;
use ovn_chassis_ovn::southbound::{ChassisIndex, commit_chassis_del};
use ovn_chassis_ovsdb::{Atom, Client, Operation, Row, Uuid};
use test_support::ovsdb::{SOUTHBOUND, Server, Transport};

use super::{TIMEOUT, settings, wait_for_connection};

/// The tables that have rows for a chassis, and the column with its name.
const CHASSIS_TABLES: [(&str, &str); 3] = [
    ("Chassis", "name"),
    ("Chassis_Private", "name"),
    ("Encap", "chassis_name"),
];

async fn start_seeded(dir: &Path) -> (Server, Client) {
    let server = Server::standalone(dir, SOUTHBOUND, Transport::Tcp);
    for (chassis, ip) in [
        ("gw1", "192.0.2.1"),
        ("gw2", "192.0.2.2"),
        ("foreign.example", "192.0.2.3"),
    ] {
        server.ctl(&["chassis-add", chassis, "geneve,vxlan", ip]);
        server.ctl(&[
            "set",
            "Chassis",
            chassis,
            &format!("hostname={chassis}.host"),
        ]);
        server.ctl(&["create", "Chassis_Private", &format!("name={chassis}")]);
    }
    let client = Client::spawn(settings(&server.unix_remote(), SOUTHBOUND.name));
    wait_for_connection(&client).await;

    (server, client)
}

/// Creates a `Port_Binding` for each `(logical port, type, chassis name)`.
async fn bind_ports(server: &Server, client: &Client, ports: &[(&str, &str, &str)]) {
    let datapath =
        Operation::insert_named("Datapath_Binding", "dp", Row::new().with("tunnel_key", 1));
    let mut plan = vec![datapath];
    for (number, (port, kind, chassis)) in ports.iter().enumerate() {
        let chassis = server.find_uuid("Chassis", &format!("name={chassis}"));
        let row = Row::new()
            .with("logical_port", *port)
            .with("type", *kind)
            .with("tunnel_key", number as i64 + 1)
            .with("datapath", Atom::NamedUuid("dp".to_owned()))
            .with("chassis", chassis.parse::<Uuid>().unwrap());
        plan.push(Operation::insert("Port_Binding", row));
    }
    client.transact(&plan, TIMEOUT).await.unwrap();
}

async fn chassis_uuid(client: &Client, chassis: &str) -> Option<Uuid> {
    let index = Indexed::<ChassisIndex>::monitor(client, |_| {}).unwrap();
    assert!(index.wait_for(TIMEOUT, |_| true).await);
    index
        .read(|index| {
            index
                .registered(&chassis.into())
                .map(|registered| registered.uuid)
        })
        .unwrap()
}

fn ports_on(index: &ChassisIndex, chassis: &str) -> Vec<String> {
    Vec::from_iter(index.ports_on(&chassis.into()).clone())
}

/// Returns the rows of a chassis as a set, because the server lists them in hash order.
fn chassis_rows(server: &Server, chassis: &str) -> BTreeSet<String> {
    let mut rows = BTreeSet::new();
    for (table, column) in CHASSIS_TABLES {
        let output = server.ctl(&["find", table, &format!("{column}={chassis}")]);
        rows.extend(
            output
                .split_terminator("\n\n")
                .map(|row| row.trim().to_owned()),
        );
    }
    rows
}

/// Deletes the current registration of a chassis and returns the number of deleted rows.
pub async fn deregister(client: &Client, chassis: &str) -> u64 {
    let observed = chassis_uuid(client, chassis).await;
    commit_chassis_del(client, &chassis.into(), observed, TIMEOUT)
        .await
        .unwrap()
}

#[tokio::test]
async fn index_tracks_gateway_bindings() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let ports = [
        ("cr-lrp0", "chassisredirect", "gw1"),
        ("cr-lrp1", "chassisredirect", "gw1"),
        ("cr-lrp2", "chassisredirect", "gw2"),
        ("vm0", "", "gw1"),
    ];
    let index = Indexed::<ChassisIndex>::monitor(&client, |_| {}).unwrap();
    bind_ports(&server, &client, &ports).await;

    assert!(
        index
            .wait_for(TIMEOUT, |index| ports_on(index, "gw1") == ["lrp0", "lrp1"])
            .await
    );
    // One Chassis, one Chassis_Private and two Encap rows.
    assert_eq!(index.read(|index| index.count(&"gw1".into())), Some(4));

    let gw2 = server.find_uuid("Chassis", "name=gw2");
    server.ctl(&["set", "Port_Binding", "cr-lrp0", &format!("chassis={gw2}")]);
    assert!(
        index
            .wait_for(TIMEOUT, |index| ports_on(index, "gw1") == ["lrp1"]
                && ports_on(index, "gw2") == ["lrp0", "lrp2"])
            .await
    );
}

#[tokio::test]
async fn deletion_is_exact_and_idempotent() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    bind_ports(
        &server,
        &client,
        &[
            ("cr-lrp0", "chassisredirect", "gw1"),
            ("cr-lrp1", "chassisredirect", "gw2"),
        ],
    )
    .await;
    let others = ["gw2", "foreign.example"];
    let before = others.map(|chassis| chassis_rows(&server, chassis));

    // One Chassis, one Chassis_Private and two Encap rows.
    assert_eq!(deregister(&client, "gw1").await, 4);
    assert_eq!(chassis_rows(&server, "gw1"), BTreeSet::new());
    assert_eq!(others.map(|chassis| chassis_rows(&server, chassis)), before);
    let chassis =
        server.ctl_line("--bare --columns=chassis find Port_Binding logical_port=cr-lrp0");
    assert_eq!(chassis.trim(), "", "a weak reference remains");

    let dump = server.dump();
    assert_eq!(deregister(&client, "gw1").await, 0);
    assert_eq!(server.dump(), dump, "the second run changed data");
}

#[tokio::test]
async fn deletes_multicast_members() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    bind_ports(&server, &client, &[("vm0", "", "gw1")]).await;

    let datapath = server.find_uuid("Datapath_Binding", "tunnel_key=1");
    for chassis in ["gw1", "gw2", "foreign.example"] {
        let chassis = server.find_uuid("Chassis", &format!("name={chassis}"));
        server.ctl_line(&format!(
            "create IGMP_Group address=239.0.0.1 datapath={datapath} chassis={chassis}"
        ));
    }
    for chassis in ["gw1", "gw2"] {
        assert_eq!(deregister(&client, chassis).await, 5, "{chassis}");
    }
    let remaining = server.ctl(&["--bare", "--columns=chassis", "list", "IGMP_Group"]);
    assert_eq!(
        remaining.trim(),
        server.find_uuid("Chassis", "name=foreign.example")
    );
}

#[tokio::test]
async fn deletes_partial_registration() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    server.ctl(&["destroy", "Chassis_Private", "gw1"]);
    assert_eq!(deregister(&client, "gw1").await, 3);
    server.ctl(&["destroy", "Chassis", "gw2"]);
    deregister(&client, "gw2").await;
    for chassis in ["gw1", "gw2"] {
        assert_eq!(
            server.ctl(&["find", "Chassis_Private", &format!("name={chassis}")]),
            ""
        );
        assert_eq!(
            server.ctl(&["find", "Encap", &format!("chassis_name={chassis}")]),
            ""
        );
    }
}

#[tokio::test]
async fn keeps_reregistered_chassis() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let observed = chassis_uuid(&client, "gw1").await;
    server.ctl(&["chassis-del", "gw1"]);
    server.ctl(&["chassis-add", "gw1", "geneve", "192.0.2.1"]);
    for observed in [observed, None] {
        let error = commit_chassis_del(&client, &"gw1".into(), observed, TIMEOUT)
            .await
            .unwrap_err();
        assert!(matches!(error, OvnError::Conflict { .. }), "{error}");
    }
    assert!(chassis_uuid(&client, "gw1").await.is_some());
}
