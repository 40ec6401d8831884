use std::collections::BTreeSet;

use ovn_chassis::ovn::OvnError;
use ovn_chassis::ovn::indexed::Indexed;
use ovn_chassis::ovn::southbound::{ChassisIndex, commit_chassis_del};
use ovn_chassis::ovsdb::{Client, Operation, Row, Uuid};

use super::launch::{SOUTHBOUND, Server, Transport};
use super::{PATIENCE, connected, settings};

async fn seeded(folder: &std::path::Path) -> (Server, Client) {
    let server = Server::standalone(folder, SOUTHBOUND, Transport::Tcp);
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
    let client = Client::spawn(settings(&server.unix(), "OVN_Southbound"));
    connected(&client).await;
    (server, client)
}

async fn bind(server: &Server, client: &Client, ports: &[(&str, &str, &str)]) {
    let datapath =
        Operation::insert_named("Datapath_Binding", "dp", Row::new().with("tunnel_key", 1));
    let mut plan = vec![datapath];
    for (number, (port, kind, chassis)) in ports.iter().enumerate() {
        let uuid = server.ctl(&[
            "--bare",
            "--columns=_uuid",
            "find",
            "Chassis",
            &format!("name={chassis}"),
        ]);
        let mut row = Row::new()
            .with("logical_port", *port)
            .with("type", *kind)
            .with("tunnel_key", number as i64 + 1)
            .with(
                "datapath",
                ovn_chassis::ovsdb::Atom::NamedUuid("dp".to_owned()),
            );
        row.insert(
            "chassis".to_owned(),
            uuid.trim()
                .parse::<ovn_chassis::ovsdb::Uuid>()
                .unwrap()
                .into(),
        );
        plan.push(Operation::insert("Port_Binding", row));
    }
    client.transact(&plan, PATIENCE).await.unwrap();
}

async fn registration(client: &Client, chassis: &str) -> Option<Uuid> {
    let index = Indexed::<ChassisIndex>::follow(client, |_| {}).unwrap();
    assert!(index.until(PATIENCE, |_| true).await);
    index
        .read(|index| {
            index
                .registered(&chassis.into())
                .map(|registered| registered.uuid)
        })
        .unwrap()
}

/// Deletes a chassis as it stands there now, and says how many rows went.
pub async fn deregister(client: &Client, chassis: &str) -> u64 {
    let seen = registration(client, chassis).await;
    commit_chassis_del(client, &chassis.into(), seen, PATIENCE)
        .await
        .unwrap()
}

#[tokio::test]
async fn gateway_bindings_are_followed_from_chassis_to_chassis() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let ports = [
        ("cr-lrp0", "chassisredirect", "gw1"),
        ("cr-lrp1", "chassisredirect", "gw1"),
        ("cr-lrp2", "chassisredirect", "gw2"),
        ("vm0", "", "gw1"),
    ];
    let index = Indexed::<ChassisIndex>::follow(&client, |_| {}).unwrap();
    bind(&server, &client, &ports).await;
    let on = |index: &ChassisIndex, chassis: &str| Vec::from_iter(index.ports_on(&chassis.into()));
    assert!(
        index
            .until(PATIENCE, |index| on(index, "gw1") == ["lrp0", "lrp1"])
            .await
    );
    // The registration, its private half and two encapsulations.
    assert_eq!(index.read(|index| index.count(&"gw1".into())), Some(4));
    let gw2 = server.ctl(&["--bare", "--columns=_uuid", "find", "Chassis", "name=gw2"]);
    server.ctl(&[
        "set",
        "Port_Binding",
        "cr-lrp0",
        &format!("chassis={}", gw2.trim()),
    ]);
    assert!(
        index
            .until(PATIENCE, |index| on(index, "gw1") == ["lrp1"]
                && on(index, "gw2") == ["lrp0", "lrp2"])
            .await
    );
}

#[tokio::test]
async fn a_deletion_takes_all_of_one_chassis_and_nothing_of_others_and_the_second_does_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    bind(
        &server,
        &client,
        &[
            ("cr-lrp0", "chassisredirect", "gw1"),
            ("cr-lrp1", "chassisredirect", "gw2"),
        ],
    )
    .await;
    let others = |server: &Server| {
        ["gw2", "foreign.example"].map(|name| {
            // Which of several rows is listed first says nothing: a table's order is that of its hash buckets.
            let rows = |table: &str, by: &str| {
                let text = server.ctl(&["find", table, &format!("{by}={name}")]);
                text.split("\n\n")
                    .map(|row| row.trim().to_owned())
                    .collect::<BTreeSet<_>>()
            };
            [
                rows("Chassis", "name"),
                rows("Chassis_Private", "name"),
                rows("Encap", "chassis_name"),
            ]
        })
    };
    let before = others(&server);
    assert_eq!(
        deregister(&client, "gw1").await,
        4,
        "the chassis, its private half and two encapsulations"
    );
    for (table, by) in [
        ("Chassis", "name"),
        ("Chassis_Private", "name"),
        ("Encap", "chassis_name"),
    ] {
        assert_eq!(server.ctl(&["find", table, &format!("{by}=gw1")]), "");
    }
    assert_eq!(others(&server), before);
    let chassis = server.ctl(&[
        "--bare",
        "--columns=chassis",
        "find",
        "Port_Binding",
        "logical_port=cr-lrp0",
    ]);
    assert_eq!(chassis.trim(), "", "a weak reference was left");
    let dump = server.dump();
    assert_eq!(deregister(&client, "gw1").await, 0);
    assert_eq!(server.dump(), dump, "the second run wrote");
}

#[tokio::test]
async fn field38_members_of_one_multicast_group_leave_one_after_the_other() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    bind(&server, &client, &[("vm0", "", "gw1")]).await;
    let uuid = |table: &str, what: &str| {
        server
            .ctl(&["--bare", "--columns=_uuid", "find", table, what])
            .trim()
            .to_owned()
    };
    let datapath = uuid("Datapath_Binding", "tunnel_key=1");
    for chassis in ["gw1", "gw2", "foreign.example"] {
        let chassis = uuid("Chassis", &format!("name={chassis}"));
        let row = [
            "address=239.0.0.1".to_owned(),
            format!("datapath={datapath}"),
            format!("chassis={chassis}"),
        ];
        server.ctl(&["create", "IGMP_Group", &row[0], &row[1], &row[2]]);
    }
    for chassis in ["gw1", "gw2"] {
        assert_eq!(deregister(&client, chassis).await, 5, "{chassis}");
    }
    let left = server.ctl(&["--bare", "--columns=chassis", "list", "IGMP_Group"]);
    assert_eq!(left.trim(), uuid("Chassis", "name=foreign.example"));
}

#[tokio::test]
async fn field17_half_deleted_pairs_are_healed() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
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
async fn field16_a_chassis_that_registered_again_since_the_look_is_not_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let seen = registration(&client, "gw1").await;
    server.ctl(&["chassis-del", "gw1"]);
    server.ctl(&["chassis-add", "gw1", "geneve", "192.0.2.1"]);
    for seen in [seen, None] {
        let refused = commit_chassis_del(&client, &"gw1".into(), seen, PATIENCE)
            .await
            .unwrap_err();
        assert!(matches!(refused, OvnError::Changed { .. }), "{refused}");
    }
    assert!(registration(&client, "gw1").await.is_some());
}
