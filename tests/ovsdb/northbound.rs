//! The gateway index, evacuation and priority changes against a Northbound database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::OvnError;
use ovn_chassis_ovn::indexed::Indexed;
use ovn_chassis_ovn::northbound::{
    Candidate, GatewayIndex, GatewayView, commit_evacuation, commit_steps, fetch_pins,
    plan_lowering, plan_restoration,
};
use ovn_chassis_ovsdb::{Atom, Client, Datum, Row};
use serde_json::Value;
use test_support::ovsdb::{NORTHBOUND, Server, Transport};

use super::{TIMEOUT, settings, wait_for_connection};

fn gw1() -> SystemId {
    "gw1".into()
}

/// Creates ports with `Gateway_Chassis` rows, ports with an `HA_Chassis_Group`, a port with both,
/// a shared group, an external port, and unmanaged chassis.
fn seed(server: &Server) {
    server.ctl(&["lr-add", "lr0", "--", "ls-add", "ls0"]);
    for number in 0..6 {
        let mac = format!("00:00:00:00:01:{number:02x}");
        let network = format!("10.0.{number}.1/24");
        server.ctl(&["lrp-add", "lr0", &format!("lrp{number}"), &mac, &network]);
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

    for group in ["shared", "own", "foreign"] {
        server.ctl(&["ha-chassis-group-add", group]);
    }
    for (group, chassis, priority) in [
        ("shared", "gw1", "9"),
        ("shared", "gw3", "8"),
        ("own", "gw1", "1"),
        ("foreign", "gw3", "1"),
    ] {
        server.ctl(&["ha-chassis-group-add-chassis", group, chassis, priority]);
    }

    for (port, group) in [("lrp3", "shared"), ("lrp4", "shared"), ("lrp5", "own")] {
        let group = server.find_uuid("HA_Chassis_Group", &format!("name={group}"));
        server.ctl_line(&format!(
            "set Logical_Router_Port {port} ha_chassis_group={group}"
        ));
    }

    let group = server.find_uuid("HA_Chassis_Group", "name=shared");
    server.ctl_line("lsp-add ls0 ext0 -- lsp-set-type ext0 external");
    server.ctl(&[
        "set",
        "Logical_Switch_Port",
        "ext0",
        &format!("ha_chassis_group={group}"),
        "external_ids:\"neutron:device_owner\"=baremetal",
    ]);
}

async fn start_seeded(dir: &Path) -> (Server, Client) {
    let server = Server::standalone(dir, NORTHBOUND, Transport::Tcp);
    seed(&server);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    (server, client)
}

async fn synced_index(client: &Client) -> Indexed<GatewayIndex> {
    let index = Indexed::monitor(client, |_| {}).unwrap();
    assert!(index.wait_for(TIMEOUT, |_| true).await);
    index
}

async fn fetch_view(client: &Client, chassis: &SystemId) -> GatewayView {
    synced_index(client)
        .await
        .read(|index| index.view(chassis, &BTreeSet::new()))
        .unwrap()
}

/// Evacuates a chassis based on a fresh view, and returns the number of removed rows.
pub async fn evacuate(client: &Client, chassis: &SystemId) -> Result<u64, OvnError> {
    commit_evacuation(client, &fetch_view(client, chassis).await, &[], TIMEOUT).await
}

#[tokio::test]
async fn view_lists_ports_and_candidates() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, client) = start_seeded(dir.path()).await;

    let view = fetch_view(&client, &gw1()).await;
    let ports: Vec<(&str, Vec<&str>)> = view
        .ports
        .iter()
        .map(|port| {
            (
                port.name.as_str(),
                port.candidates
                    .iter()
                    .map(|candidate| candidate.chassis.as_str())
                    .collect(),
            )
        })
        .collect();
    assert_eq!(
        ports,
        [
            ("lrp0", vec!["gw1", "gw2", "foreign.example"]),
            ("lrp1", vec!["gw1"]),
            ("lrp3", vec!["gw1", "gw3", "gw1"]),
            ("lrp4", vec!["gw1", "gw3"]),
            ("lrp5", vec!["gw1"]),
            ("ext0", vec!["gw1", "gw3"]),
        ]
    );
    let without_standby = view
        .ports
        .iter()
        .filter(|port| port.others(&gw1()).next().is_none());
    let without_standby: Vec<&str> = without_standby.map(|port| port.name.as_str()).collect();
    assert_eq!(without_standby, ["lrp1", "lrp5"]);
    assert_eq!(view.own.iter().filter(|row| row.in_group).count(), 2);
    assert_eq!(view.own.len(), 5);

    let unknown = fetch_view(&client, &"unknown".into()).await;
    assert!(unknown.ports.is_empty() && unknown.own.is_empty());
}

/// Returns every cell of the database, except the rows of `chassis` and references to them.
fn cells_except(server: &Server, chassis: &str) -> BTreeMap<String, Datum> {
    let mut cells = BTreeMap::new();
    let mut excluded = Vec::new();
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
                excluded.push(Atom::Uuid(row.own_uuid().unwrap()));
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
            atoms.retain(|atom| !excluded.contains(atom));
        }
    }
    cells
}

#[tokio::test]
async fn evacuation_is_exact_and_idempotent() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let before = cells_except(&server, "gw1");
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 5);

    // Verify the result independently, with ovn-nbctl.
    for table in ["Gateway_Chassis", "HA_Chassis"] {
        assert_eq!(server.ctl(&["find", table, "chassis_name=gw1"]), "");
    }
    assert!(before.len() > 100, "the snapshot is incomplete");
    assert_eq!(cells_except(&server, "gw1"), before);

    let dump = server.dump();
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 0);
    assert_eq!(server.dump(), dump, "the second run changed data");
}

#[tokio::test]
async fn added_row_aborts_evacuation() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let stale_view = fetch_view(&client, &gw1()).await;
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw1", "7"]);
    let before = server.dump();
    let error = commit_evacuation(&client, &stale_view, &[], TIMEOUT)
        .await
        .unwrap_err();
    assert!(matches!(error, OvnError::Conflict { .. }), "{error}");
    assert_eq!(server.dump(), before, "a rejected evacuation changed data");

    // An empty view is guarded in the same way.
    let empty_view = GatewayView {
        chassis: gw1(),
        own: vec![],
        references: vec![],
        ports: vec![],
        raised: vec![],
        copies: vec![],
    };
    let error = commit_evacuation(&client, &empty_view, &[], TIMEOUT)
        .await
        .unwrap_err();
    assert!(matches!(error, OvnError::Conflict { .. }), "{error}");
    assert_eq!(evacuate(&client, &gw1()).await.unwrap(), 6);
}

#[tokio::test]
async fn evacuation_ignores_removed_row() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let stale_view = fetch_view(&client, &gw1()).await;
    server.ctl_line("lrp-del-gateway-chassis lrp0 gw1 -- lrp-del lrp1");
    assert_eq!(
        commit_evacuation(&client, &stale_view, &[], TIMEOUT)
            .await
            .unwrap(),
        3
    );
    assert!(fetch_view(&client, &gw1()).await.own.is_empty());
}

#[tokio::test]
async fn lost_standby_aborts_evacuation() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let view = fetch_view(&client, &gw1()).await;
    server.ctl(&["lrp-del-gateway-chassis", "lrp0", "gw2"]);
    let error = commit_evacuation(&client, &view, &view.candidate_guards(), TIMEOUT)
        .await
        .unwrap_err();
    assert!(
        matches!(error, OvnError::Conflict { .. }) && error.to_string().contains("timed out"),
        "{error}"
    );
    let view = fetch_view(&client, &gw1()).await;
    assert_eq!(view.own.len(), 5);
    commit_evacuation(&client, &view, &view.candidate_guards(), TIMEOUT)
        .await
        .unwrap();
}

#[tokio::test]
async fn index_sees_recreated_rows() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    let index = synced_index(&client).await;
    assert!(
        index
            .wait_for(TIMEOUT, |index| index.count(&gw1()) == 5)
            .await
    );
    evacuate(&client, &gw1()).await.unwrap();
    assert!(
        index
            .wait_for(TIMEOUT, |index| index.count(&gw1()) == 0)
            .await
    );
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw1", "7"]);
    assert!(
        index
            .wait_for(TIMEOUT, |index| index.count(&gw1()) == 1)
            .await
    );
    assert_eq!(fetch_view(&client, &gw1()).await.ports.len(), 1);
}

async fn restore(client: &Client, chassis: &str) {
    let view = fetch_view(client, &chassis.into()).await;
    let steps = plan_restoration(&view, |_, _| false);
    commit_steps(client, &view.chassis, &steps, TIMEOUT)
        .await
        .unwrap();
}

#[tokio::test]
async fn concurrent_change_aborts_steps() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;
    let view = fetch_view(&client, &gw1()).await;
    let steps = plan_lowering(&view, |_, _| Some(true), |_| true);

    server.ctl(&["lrp-set-gateway-chassis", "lrp0", "gw2", "77"]);
    let before = server.dump();
    let error = commit_steps(&client, &gw1(), &steps, TIMEOUT)
        .await
        .unwrap_err();
    assert!(matches!(error, OvnError::Conflict { .. }), "{error}");
    assert_eq!(server.dump(), before);
}

#[tokio::test]
async fn restores_raised_then_lowered() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    for (chassis, priority) in [("gw1", "3"), ("ineligible", "2"), ("gw3", "1")] {
        server.ctl(&["lrp-set-gateway-chassis", "lrp2", chassis, priority]);
    }
    let before = server.ctl(&["lrp-get-gateway-chassis", "lrp2"]);
    for (leaving, eligible) in [("gw1", ["gw2", "gw3"].as_slice()), ("gw2", &["gw3"])] {
        let view = fetch_view(&client, &leaving.into()).await;
        let lowering = plan_lowering(
            &view,
            |_, other| Some(eligible.contains(&other.chassis.as_str())),
            |_| true,
        );
        let mut changes = lowering.iter().flat_map(|step| &step.changes);
        assert!(
            changes.any(|change| change.is_effective() && change.old.chassis == eligible[0].into()),
            "the successor must be raised above the ineligible chassis"
        );
        commit_steps(&client, &view.chassis, &lowering, TIMEOUT)
            .await
            .unwrap();
    }

    for returning in ["gw1", "gw2"] {
        restore(&client, returning).await;
    }
    assert_eq!(server.ctl(&["lrp-get-gateway-chassis", "lrp2"]), before);
    assert!(!server.dump().contains("ovn-chassis-"), "a marker remains");
}

#[tokio::test]
async fn restores_parked_successor_after_evacuation() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw1", "20"]);
    server.ctl(&["lrp-set-gateway-chassis", "lrp2", "gw2", "30"]);

    // gw2 is parked, and then has to take the port from gw1, which leaves.
    for (leaving, successor) in [("gw2", "gw1"), ("gw1", "gw2")] {
        let view = fetch_view(&client, &leaving.into()).await;
        let is_successor = |_: &_, other: &Candidate| Some(other.chassis.as_str() == successor);
        let lowering = plan_lowering(&view, is_successor, |_| true);
        commit_steps(&client, &view.chassis, &lowering, TIMEOUT)
            .await
            .unwrap();
    }
    evacuate(&client, &gw1()).await.unwrap();

    restore(&client, "gw2").await;
    let priorities = server.ctl(&["lrp-get-gateway-chassis", "lrp2"]);
    assert!(priorities.trim().ends_with(" 30"), "{priorities}");
    assert!(!server.dump().contains("ovn-chassis-"), "a marker remains");
}

#[tokio::test]
async fn finds_pins_by_id_and_hostname() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start_seeded(dir.path()).await;

    server.ctl_line("lr-add lr-pinned -- set Logical_Router lr-pinned options:chassis=gw1");
    server.ctl_line("lsp-add ls0 vm0 -- lsp-set-options vm0 requested-chassis=gw1.example");
    server.ctl_line(
        "lsp-add ls0 l2gw \
         -- lsp-set-options l2gw l2gateway-chassis=gw1 network_name=x",
    );
    server.ctl_line("create Chassis_Template_Var chassis=gw1 variables:a=b");
    server.ctl_line("lsp-add ls0 vm1 -- lsp-set-options vm1 requested-chassis=gw2");

    let pins = fetch_pins(&client, &["gw1", "gw1.example"], TIMEOUT)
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
        fetch_pins(&client, &["gw3"], TIMEOUT)
            .await
            .unwrap()
            .is_empty()
    );
}
