use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis::model::ids::SystemId;
use ovn_chassis::ovn::OvnError;
use ovn_chassis::ovn::indexed::Indexed;
use ovn_chassis::ovn::northbound::{
    Candidate, GatewayIndex, GatewayPort, GatewayView, commit_evacuation, commit_lowering,
    commit_restoration, fetch_pins, plan_lowering,
};
use ovn_chassis::ovsdb::{Atom, Client, Datum, Row};
use serde_json::Value;

use super::launch::{NORTHBOUND, Server, Transport};
use super::{PATIENCE, connected, settings};

fn gw1() -> SystemId {
    "gw1".into()
}

/// A cloud of two writers' worth: ports with rows of their own, ports behind groups, a port with both, a group that two
/// ports share, an external port, and chassis that are none of ours.
fn seed(server: &Server) {
    server.ctl(&["lr-add", "lr0", "--", "ls-add", "ls0"]);
    for number in 0..6 {
        let mac = format!("00:00:00:00:01:{number:02x}");
        let net = format!("10.0.{number}.1/24");
        server.ctl(&["lrp-add", "lr0", &format!("lrp{number}"), &mac, &net]);
    }
    for (port, chassis, priority) in [
        ("lrp0", "gw1", "3"),
        ("lrp0", "gw2", "2"),
        ("lrp0", "foreign.example", "1"),
        ("lrp1", "gw1", "1"),
        ("lrp2", "gw2", "1"),
        ("lrp3", "gw1", "5"),
    ] {
        server.ctl(&["lrp-set-gateway-chassis", port, chassis, priority]);
    }
    for (group, chassis, priority) in [
        ("shared", "gw1", "9"),
        ("shared", "gw3", "8"),
        ("own", "gw1", "1"),
        ("foreign", "gw3", "1"),
    ] {
        if !server
            .ctl(&["ha-chassis-group-list"])
            .contains(&format!("({group})"))
        {
            server.ctl(&["ha-chassis-group-add", group]);
        }
        server.ctl(&["ha-chassis-group-add-chassis", group, chassis, priority]);
    }
    let uuid = |group: &str| {
        server
            .ctl(&[
                "--bare",
                "--columns=_uuid",
                "find",
                "HA_Chassis_Group",
                &format!("name={group}"),
            ])
            .trim()
            .to_owned()
    };
    for (port, group) in [("lrp3", "shared"), ("lrp4", "shared"), ("lrp5", "own")] {
        server.ctl(&[
            "set",
            "Logical_Router_Port",
            port,
            &format!("ha_chassis_group={}", uuid(group)),
        ]);
    }
    let group = format!("ha_chassis_group={}", uuid("shared"));
    server.ctl(&[
        "lsp-add",
        "ls0",
        "ext0",
        "--",
        "lsp-set-type",
        "ext0",
        "external",
    ]);
    server.ctl(&[
        "set",
        "Logical_Switch_Port",
        "ext0",
        &group,
        "external_ids:\"neutron:device_owner\"=baremetal",
    ]);
}

async fn seeded(folder: &std::path::Path) -> (Server, Client) {
    let server = Server::standalone(folder, NORTHBOUND, Transport::Tcp);
    seed(&server);
    let client = Client::spawn(settings(&server.unix(), "OVN_Northbound"));
    connected(&client).await;
    (server, client)
}

async fn follow(client: &Client) -> Indexed<GatewayIndex> {
    let index = Indexed::follow(client, |_| {}).unwrap();
    assert!(index.until(PATIENCE, |_| true).await);
    index
}

async fn view_of(client: &Client, chassis: &SystemId) -> GatewayView {
    follow(client)
        .await
        .read(|index| index.view(chassis, &BTreeSet::new()))
        .unwrap()
}

/// Takes a chassis out as it stands there now.
pub async fn evacuate(client: &Client, chassis: &SystemId) -> Result<u64, OvnError> {
    commit_evacuation(client, &view_of(client, chassis).await, &[], PATIENCE).await
}

#[tokio::test]
async fn the_view_names_ports_candidates_and_who_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, client) = seeded(folder.path()).await;
    let view = view_of(&client, &gw1()).await;
    let ports: Vec<(&str, Vec<&str>)> = view
        .ports
        .iter()
        .map(|port| {
            (
                port.name.as_str(),
                port.candidates
                    .iter()
                    .map(|found| found.chassis.as_str())
                    .collect(),
            )
        })
        .collect();
    assert_eq!(
        ports,
        [
            ("ext0", vec!["gw1", "gw3"]),
            ("lrp0", vec!["gw1", "gw2", "foreign.example"]),
            ("lrp1", vec!["gw1"]),
            ("lrp3", vec!["gw1", "gw3", "gw1"]),
            ("lrp4", vec!["gw1", "gw3"]),
            ("lrp5", vec!["gw1"]),
        ]
    );
    let alone = view
        .ports
        .iter()
        .filter(|port| port.others(&gw1()).next().is_none());
    let alone: Vec<&str> = alone.map(|port| port.name.as_str()).collect();
    assert_eq!(alone, ["lrp1", "lrp5"]);
    assert_eq!(view.own.iter().filter(|row| row.in_group).count(), 2);
    assert_eq!(view.own.len(), 5);
    let none = view_of(&client, &"stranger".into()).await;
    assert!(none.ports.is_empty() && none.own.is_empty());
}

/// Every cell of the database but the chassis' own rows and the references to them: what must be the same afterwards.
fn all_but(server: &Server, chassis: &str) -> BTreeMap<String, Datum> {
    let mut cells = BTreeMap::new();
    let mut ours = Vec::new();
    for line in server.dump().lines() {
        let table: Value = serde_json::from_str(line).unwrap();
        let headings = table["headings"].as_array().unwrap();
        for data in table["data"].as_array().unwrap() {
            let columns = headings
                .iter()
                .map(|heading| heading.as_str().unwrap().to_owned());
            let row = Row::parse(
                columns
                    .zip(data.as_array().unwrap().iter().cloned())
                    .collect(),
            )
            .unwrap();
            if row.text("chassis_name") == Ok(chassis) {
                ours.push(Atom::Uuid(row.own_uuid().unwrap()));
                continue;
            }
            for (column, datum) in row.iter().filter(|(column, _)| *column != "_version") {
                cells.insert(
                    format!("{} {} {column}", table["caption"], row.own_uuid().unwrap()),
                    datum.clone(),
                );
            }
        }
    }
    for datum in cells.values_mut() {
        if let Datum::Set(atoms) = datum {
            atoms.retain(|atom| !ours.contains(atom));
        }
    }
    cells
}

#[tokio::test]
async fn an_evacuation_takes_ours_and_nothing_else_and_the_second_does_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let before = all_but(&server, "gw1");
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 5);
    // Read back by other programs.
    for table in ["Gateway_Chassis", "HA_Chassis"] {
        assert_eq!(server.ctl(&["find", table, "chassis_name=gw1"]), "");
    }
    assert!(before.len() > 100, "the comparison sees too little");
    assert_eq!(all_but(&server, "gw1"), before);
    let dump = server.dump();
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 0);
    assert_eq!(server.dump(), dump, "the second run wrote");
}

#[tokio::test]
async fn field24_a_row_added_after_the_look_refuses_the_commit_and_the_next_look_finds_it() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let seen = view_of(&client, &gw1()).await;
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw1", "7"]);
    let before = server.dump();
    let refused = commit_evacuation(&client, &seen, &[], PATIENCE)
        .await
        .unwrap_err();
    assert!(matches!(refused, OvnError::Changed { .. }), "{refused}");
    assert_eq!(server.dump(), before, "a refused evacuation wrote");
    // Nor is a view believed that shows nothing.
    let nothing = GatewayView {
        chassis: gw1(),
        own: vec![],
        references: vec![],
        ports: vec![],
    };
    let refused = commit_evacuation(&client, &nothing, &[], PATIENCE)
        .await
        .unwrap_err();
    assert!(matches!(refused, OvnError::Changed { .. }), "{refused}");
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 6);
}

#[tokio::test]
async fn a_row_removed_after_the_look_is_simply_gone() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let seen = view_of(&client, &gw1()).await;
    server.ctl(&[
        "lrp-del-gateway-chassis",
        "lrp0",
        "gw1",
        "--",
        "lrp-del",
        "lrp1",
    ]);
    assert_eq!(
        commit_evacuation(&client, &seen, &[], PATIENCE)
            .await
            .unwrap(),
        3
    );
    assert!(view_of(&client, &gw1()).await.own.is_empty());
}

#[tokio::test]
async fn a_guard_on_the_other_candidates_stops_an_evacuation_whose_ground_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let view = view_of(&client, &gw1()).await;
    server.ctl(&["lrp-del-gateway-chassis", "lrp0", "gw2"]);
    let refused = commit_evacuation(&client, &view, &view.candidate_guards(), PATIENCE)
        .await
        .unwrap_err();
    assert!(
        matches!(refused, OvnError::Changed { .. }) && refused.to_string().contains("timed out"),
        "{refused}"
    );
    let view = view_of(&client, &gw1()).await;
    assert_eq!(view.own.len(), 5);
    commit_evacuation(&client, &view, &view.candidate_guards(), PATIENCE)
        .await
        .unwrap();
}

#[tokio::test]
async fn rows_that_come_back_show_in_the_followed_view() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    let index = follow(&client).await;
    assert!(
        index
            .until(PATIENCE, |index| index.count(&gw1()) == 5)
            .await
    );
    evacuate(&client, &gw1()).await.unwrap();
    assert!(
        index
            .until(PATIENCE, |index| index.count(&gw1()) == 0)
            .await
    );
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw1", "7"]);
    assert!(
        index
            .until(PATIENCE, |index| index.count(&gw1()) == 1)
            .await
    );
    assert_eq!(view_of(&client, &gw1()).await.ports.len(), 1);
}

#[tokio::test]
async fn one_that_was_raised_and_then_lowered_itself_gets_back_what_it_had_at_first() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    for (chassis, priority) in [("gw1", "3"), ("poor", "2"), ("gw3", "1")] {
        server.ctl(&["lrp-set-gateway-chassis", "lrp2", chassis, priority]);
    }
    let before = server.ctl(&["lrp-get-gateway-chassis", "lrp2"]);
    for (goes, able) in [("gw1", ["gw2", "gw3"].as_slice()), ("gw2", &["gw3"])] {
        let view = view_of(&client, &goes.into()).await;
        let may_take =
            |_: &GatewayPort, other: &Candidate| Some(able.contains(&other.chassis.as_str()));
        let lowering = plan_lowering(&view, may_take, |_| true).unwrap();
        assert!(
            lowering
                .raised()
                .any(|(other, _)| other.chassis == able[0].into()),
            "above the one that must not have it"
        );
        commit_lowering(&client, &lowering, PATIENCE).await.unwrap();
    }
    for comes_back in ["gw1", "gw2"] {
        let chassis = SystemId::from(comes_back);
        let originals = follow(&client)
            .await
            .read(|index| index.originals(&chassis))
            .unwrap();
        commit_restoration(&client, &chassis, &originals, PATIENCE)
            .await
            .unwrap();
    }
    assert_eq!(server.ctl(&["lrp-get-gateway-chassis", "lrp2"]), before);
    assert!(!server.dump().contains("ovn-chassis-"), "a note is left");
}

#[tokio::test]
async fn pins_are_found_by_id_and_by_hostname() {
    let folder = tempfile::tempdir().unwrap();
    let (server, client) = seeded(folder.path()).await;
    server.ctl(&[
        "lr-add",
        "lr-pinned",
        "--",
        "set",
        "Logical_Router",
        "lr-pinned",
        "options:chassis=gw1",
    ]);
    server.ctl(&[
        "lsp-add",
        "ls0",
        "vm0",
        "--",
        "lsp-set-options",
        "vm0",
        "requested-chassis=gw1.example",
    ]);
    server.ctl(&[
        "lsp-add",
        "ls0",
        "l2gw",
        "--",
        "lsp-set-options",
        "l2gw",
        "l2gateway-chassis=gw1",
        "network_name=x",
    ]);
    server.ctl(&[
        "create",
        "Chassis_Template_Var",
        "chassis=gw1",
        "variables:a=b",
    ]);
    server.ctl(&[
        "lsp-add",
        "ls0",
        "vm1",
        "--",
        "lsp-set-options",
        "vm1",
        "requested-chassis=gw2",
    ]);
    let pins = fetch_pins(&client, &["gw1", "gw1.example"], PATIENCE)
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(pins),
        [
            "gw1 (Chassis_Template_Var chassis)",
            "l2gw (Logical_Switch_Port options:l2gateway-chassis)",
            "lr-pinned (Logical_Router options:chassis)",
            "vm0 (Logical_Switch_Port options:requested-chassis)",
        ]
    );
    assert!(
        fetch_pins(&client, &["gw3"], PATIENCE)
            .await
            .unwrap()
            .is_empty()
    );
}
