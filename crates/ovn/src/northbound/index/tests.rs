use rstest::rstest;

use super::*;
use crate::indexed::fixtures::Database;
use crate::northbound::fixtures::switch_port;
use crate::northbound::plan_lowering;
use crate::northbound::priority::{ORIGINAL_PRIORITY_KEY, RAISED_FOR_KEY, RAISED_KEY};

fn candidate(chassis: &str, priority: i64, markers: &[(&str, &str)]) -> Option<Row> {
    let markers = Datum::map(markers.iter().copied());
    Some(
        Row::new()
            .with("chassis_name", chassis)
            .with("priority", priority)
            .with("external_ids", markers),
    )
}

fn uuid_set(numbers: &[u128]) -> Datum {
    Datum::set(numbers.iter().copied().map(Uuid::from_u128))
}

fn port(name: &str, rows: &[u128], group: &[u128]) -> Option<Row> {
    Some(
        Row::new()
            .with("name", name)
            .with("mac", format!("mac-of-{name}").as_str())
            .with("peer", Datum::empty())
            .with("gateway_chassis", uuid_set(rows))
            .with("ha_chassis_group", uuid_set(group)),
    )
}

fn external_port(name: &str, group: u128) -> Option<Row> {
    let row = switch_port(name, "external", ("", ""));
    Some(row.with("ha_chassis_group", uuid_set(&[group])))
}

fn localnet(network: &str) -> Option<Row> {
    Some(switch_port(network, "localnet", ("network_name", network)))
}

fn datapath(ports: &[u128]) -> Option<Row> {
    Some(Row::new().with("ports", uuid_set(ports)))
}

fn network_of(northbound: &Database<GatewayIndex>, port: &str, local: &str) -> Option<String> {
    let port = northbound.index.find_port(port).unwrap();
    port.network(&[local.to_owned()].into()).cloned()
}

/// Port `own` lists gw1 and gw2 directly; port `grouped` uses a group of gw1 and gw3.
fn seeded() -> Database<GatewayIndex> {
    let mut northbound = Database::default();
    northbound.put("Gateway_Chassis", 1, candidate("gw1", 5, &[]));
    northbound.put("Gateway_Chassis", 2, candidate("gw2", 9, &[]));
    northbound.put("HA_Chassis", 3, candidate("gw1", 7, &[]));
    northbound.put("HA_Chassis", 4, candidate("gw3", 8, &[]));
    let members = Datum::set([3, 4].map(Uuid::from_u128));
    northbound.put(
        "HA_Chassis_Group",
        20,
        Some(
            Row::new()
                .with("ha_chassis", members)
                .with("external_ids", Datum::map([("", "")])),
        ),
    );
    northbound.put("Logical_Router_Port", 10, port("own", &[1, 2], &[]));
    northbound.put("Logical_Router_Port", 11, port("grouped", &[], &[20]));
    northbound
}

#[test]
fn view_includes_extra_ports() {
    for (chassis, named, ports) in [
        ("gw1", None, ["grouped", "own"].as_slice()),
        ("gw3", Some("own"), &["grouped", "own"]),
        ("gw3", None, &["grouped"]),
    ] {
        let view = seeded().index.view(
            &chassis.into(),
            &named.into_iter().map(str::to_owned).collect(),
        );
        assert_eq!(
            view.ports
                .iter()
                .map(|port| port.name.as_str())
                .collect::<Vec<_>>(),
            ports
        );
        assert!(view.ports.iter().all(|port| port.candidates.len() == 2));
    }
}

#[test]
fn routers_move_before_external_ports() {
    let mut northbound = seeded();
    northbound.put("Logical_Router_Port", 11, None);
    northbound.put("Logical_Switch_Port", 12, external_port("external", 20));

    let view = northbound.index.view(&"gw1".into(), &BTreeSet::new());
    let steps = plan_lowering(&view, |_, _| Some(true), |_| true);
    let ports = Vec::from_iter(steps.iter().flat_map(|step| &step.ports));
    assert_eq!(ports, ["own", "external"]);
}

#[test]
fn change_affects_only_siblings() {
    let mut northbound = seeded();
    for (table, number, row, affected) in [
        (
            "Gateway_Chassis",
            2,
            candidate("gw2", 1, &[]),
            ["gw1", "gw2"],
        ),
        ("HA_Chassis", 4, None, ["gw1", "gw3"]),
        (
            "Logical_Router_Port",
            10,
            port("own", &[2], &[]),
            ["gw1", "gw2"],
        ),
    ] {
        assert_eq!(
            northbound.put(table, number, row).chassis,
            affected.map(SystemId::from).into()
        );
    }
    assert_eq!(
        northbound.index.candidates_of("own"),
        BTreeSet::from(["gw2".into()])
    );
}

#[test]
fn markers_track_lowered_priority() {
    let mut northbound = seeded();
    let gw2 = SystemId::from("gw2");
    northbound.put(
        "Gateway_Chassis",
        2,
        candidate("gw2", 0, &[(ORIGINAL_PRIORITY_KEY, "9")]),
    );
    assert!(northbound.index.is_lowered(&gw2) && !northbound.index.is_lowered(&"gw1".into()));

    northbound.put("Gateway_Chassis", 2, None);
    northbound.put(
        "Gateway_Chassis",
        1,
        candidate("gw1", 5, &[(RAISED_FOR_KEY, "gw2"), (RAISED_KEY, "1 to 5")]),
    );
    assert!(northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 1);

    northbound.put("Gateway_Chassis", 1, candidate("gw1", 5, &[]));
    assert!(!northbound.index.is_lowered(&gw2) && northbound.index.count(&gw2) == 0);
}

#[test]
fn deletion_leaves_no_links() {
    let mut northbound = seeded();
    for (table, number) in [
        ("Logical_Router_Port", 10),
        ("Logical_Router_Port", 11),
        ("HA_Chassis_Group", 20),
        ("Gateway_Chassis", 1),
        ("Gateway_Chassis", 2),
        ("HA_Chassis", 3),
        ("HA_Chassis", 4),
    ] {
        northbound.put(table, number, None);
    }

    let index = northbound.index;
    assert!(index.referenced_by.is_empty());
    assert!(index.rows_by_chassis.is_empty());
    assert!(index.ports_by_name.is_empty());
    assert!(index.peers.is_empty());
}

#[test]
fn peers_share_a_list() {
    let mut northbound = seeded();
    let peers = |index: &GatewayIndex| Vec::from_iter(index.peers_of(&"gw1".into()));
    assert_eq!(peers(&northbound.index), ["gw2".into(), "gw3".into()]);

    northbound.put("Gateway_Chassis", 2, candidate("gw3", 9, &[]));
    northbound.put("HA_Chassis", 4, None);
    assert_eq!(peers(&northbound.index), ["gw3".into()]);

    northbound.put("Logical_Router_Port", 10, port("own", &[1], &[]));
    assert_eq!(peers(&northbound.index), []);
}

/// The rows of one transaction arrive in any order.
#[rstest]
fn ports_use_the_network_of_their_switch(#[values(false, true)] is_reversed: bool) {
    let mut northbound = seeded();
    let attachment = switch_port("peer", "router", ("router-port", "own"));
    let mut rows = [
        ("Logical_Switch", 30, datapath(&[31, 32, 33])),
        ("Logical_Switch_Port", 31, localnet("physnet1")),
        ("Logical_Switch_Port", 32, Some(attachment)),
        ("Logical_Switch_Port", 33, external_port("external", 20)),
    ];
    if is_reversed {
        rows.reverse();
    }
    for (table, number, row) in rows {
        northbound.put(table, number, row);
    }
    for port in ["own", "external"] {
        assert_eq!(network_of(&northbound, port, "").unwrap(), "physnet1");
    }
    assert_eq!(network_of(&northbound, "grouped", ""), None);

    northbound.put("Logical_Switch", 40, datapath(&[31, 32]));
    northbound.put("Logical_Switch", 30, datapath(&[33]));
    assert_eq!(network_of(&northbound, "own", "").unwrap(), "physnet1");
    assert_eq!(network_of(&northbound, "external", ""), None);
}

#[test]
fn port_uses_the_segment_of_its_chassis() {
    let mut northbound = seeded();
    northbound.put("Logical_Switch", 30, datapath(&[31, 32, 33]));
    northbound.put("Logical_Switch_Port", 31, localnet("rack1"));
    northbound.put("Logical_Switch_Port", 32, localnet("rack2"));
    northbound.put("Logical_Switch_Port", 33, external_port("external", 20));

    for rack in ["rack1", "rack2"] {
        assert_eq!(network_of(&northbound, "external", rack).unwrap(), rack);
    }
}

/// The router of port `own` also has the port `vlan`, which follows it.
fn with_tenant_network() -> Database<GatewayIndex> {
    let mut northbound = seeded();
    northbound.put("Logical_Router_Port", 12, port("vlan", &[], &[]));
    northbound.put("Logical_Router", 40, datapath(&[10, 12]));

    for (number, name) in [(50, "own"), (60, "vlan"), (70, "grouped")] {
        let peer = switch_port("peer", "router", ("router-port", name));
        northbound.put("Logical_Switch_Port", number + 1, Some(peer));
        northbound.put("Logical_Switch_Port", number + 2, localnet(name));
        let switch = datapath(&[number + 1, number + 2]);
        northbound.put("Logical_Switch", number, switch);
    }
    northbound
}

fn addresses(northbound: &Database<GatewayIndex>) -> Vec<String> {
    let addresses = northbound.index.addresses("own");
    Vec::from_iter(addresses.map(|address| format!("{} on {}", address.mac, address.localnet.name)))
}

#[test]
fn addresses_on_vlan_tenant_networks_move_with_the_gateway_port() {
    let northbound = with_tenant_network();

    let expected = ["mac-of-own on own", "mac-of-vlan on vlan"];
    assert_eq!(addresses(&northbound), expected);
    assert!(!northbound.index.has_port("vlan"));
}

#[test]
fn nothing_follows_one_of_several_gateway_ports() {
    let mut northbound = with_tenant_network();
    northbound.put("Logical_Router", 40, datapath(&[10, 11, 12]));

    assert_eq!(addresses(&northbound), ["mac-of-own on own"]);
}

#[test]
fn switch_port_can_decline_announcements() {
    let mut northbound = with_tenant_network();
    let options = [("router-port", "own"), ("disable_garp_rarp", "true")];
    let row = switch_port("peer", "router", options[0]).with("options", Datum::map(options));
    let affected = northbound.put("Logical_Switch_Port", 51, Some(row));

    assert_eq!(addresses(&northbound), ["mac-of-vlan on vlan"]);
    assert_eq!(affected.chassis, ["gw1".into(), "gw2".into()].into());
}

#[test]
fn router_can_decline_announcements() {
    let mut northbound = with_tenant_network();

    for (is_disabled, expected) in [("true", 0), ("false", 2)] {
        let options = Datum::map([("disable_garp_rarp", is_disabled)]);
        let router = datapath(&[10, 12]).map(|row| row.with("options", options));
        northbound.put("Logical_Router", 40, router);
        assert_eq!(addresses(&northbound).len(), expected);
    }
}
