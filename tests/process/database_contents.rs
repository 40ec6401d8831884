//! Removing a node deletes its own rows from both databases and changes nothing else.
//!
//! The databases are dumped and compared with OVN's own tools.

use serde_json::{Value, json};
use test_support::central::{Central, Topology};
use test_support::poll_until;
use test_support::scratch::ScratchDir;
use test_support::sidecar::pod_name;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

/// A column that holds the name of a chassis.
struct NameColumn {
    table: &'static str,
    column: &'static str,
}

const NORTHBOUND_COLUMNS: [NameColumn; 2] = [
    NameColumn {
        table: "Gateway_Chassis",
        column: "chassis_name",
    },
    NameColumn {
        table: "HA_Chassis",
        column: "chassis_name",
    },
];

const SOUTHBOUND_COLUMNS: [NameColumn; 3] = [
    NameColumn {
        table: "Chassis",
        column: "name",
    },
    NameColumn {
        table: "Chassis_Private",
        column: "name",
    },
    NameColumn {
        table: "Encap",
        column: "chassis_name",
    },
];

/// One table in the JSON output of `ovsdb-client dump`.
#[derive(Clone, Debug, PartialEq, serde::Deserialize)]
struct Table {
    caption: String,
    headings: Vec<String>,
    data: Vec<Vec<Value>>,
}

impl Table {
    fn name(&self) -> &str {
        self.caption.trim_end_matches(" table")
    }

    fn column_index(&self, column: &str) -> usize {
        self.headings
            .iter()
            .position(|name| name == column)
            .unwrap()
    }
}

fn parse_dump(dump: &str) -> Vec<Table> {
    dump.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
        .collect()
}

fn dump_northbound(central: &Central) -> Vec<Table> {
    parse_dump(&central.northbound.dump(""))
}

/// Dumps the Southbound database, blanking the columns that OVN itself keeps updating.
fn dump_southbound(central: &Central) -> Vec<Table> {
    let mut tables = parse_dump(&central.southbound.dump(""));
    for table in &mut tables {
        for row in &mut table.data {
            for (cell, column) in row.iter_mut().zip(&table.headings) {
                if is_volatile(column) {
                    *cell = Value::Null;
                }
            }
        }
    }
    tables
}

fn is_volatile(column: &str) -> bool {
    column.starts_with("nb_cfg")
        || matches!(column, "sb_cfg" | "connections" | "is_connected" | "status")
}

/// Returns `tables` without the rows of `chassis`, and without any references to those rows.
fn without_chassis(tables: &[Table], columns: &[NameColumn], chassis: &str) -> Vec<Table> {
    let mut tables = tables.to_vec();

    let mut removed = Vec::new();
    for table in &mut tables {
        let Some(name) = columns.iter().find(|name| name.table == table.name()) else {
            continue;
        };
        let name_index = table.column_index(name.column);
        let uuid_index = table.column_index("_uuid");
        table.data.retain(|row| {
            let is_match = row[name_index] == chassis;
            if is_match {
                removed.push(row[uuid_index].clone());
            }
            !is_match
        });
    }
    assert!(!removed.is_empty(), "the dump has no row of {chassis}");

    for table in &mut tables {
        for cell in table.data.iter_mut().flatten() {
            remove_references(cell, &removed);
        }
    }
    tables
}

/// Removes `uuids` from a cell. Like OVSDB, writes a set with one element as that element.
fn remove_references(cell: &mut Value, uuids: &[Value]) {
    if uuids.contains(cell) {
        *cell = json!(["set", []]);
        return;
    }
    if cell[0] != "set" {
        return;
    }

    let mut members = cell[1].as_array().cloned().unwrap_or_default();
    let original_len = members.len();
    members.retain(|member| !uuids.contains(member));
    if members.len() == original_len {
        return;
    }
    *cell = match members.as_slice() {
        [member] => member.clone(),
        _ => json!(["set", members]),
    };
}

/// Returns the UUIDs of the Northbound rows that match all `conditions`.
fn find_rows(central: &Central, table: &str, conditions: &[&str]) -> Vec<String> {
    let mut arguments = vec!["--bare", "--no-headings", "--columns=_uuid", "find", table];
    arguments.extend(conditions);
    let output = central.nbctl(&arguments);
    output.split_whitespace().map(str::to_owned).collect()
}

/// Registers two chassis of another cloud that shares the database, one of them with `hostname`.
fn seed_foreign_chassis(central: &Central, hostname: &str) {
    central.sbctl(&["chassis-add", "foreign-1", "geneve", "192.0.2.1"]);
    central.sbctl(&["chassis-add", "foreign-2", "vxlan", "192.0.2.2"]);
    central.sbctl(&[
        "set",
        "chassis",
        "foreign-1",
        &format!("hostname={hostname}"),
        "other_config:ovn-cms-options=enable-chassis-as-gw,az=1",
    ]);
    central.sbctl(&["create", "chassis_private", "name=foreign-1", "nb_cfg=7"]);
    central.sbctl(&["create", "chassis_private", "name=foreign-2"]);
}

/// Creates every kind of reference to a row of chassis `a`, mixed with rows of other chassis.
fn seed_northbound(central: &Central, a: &str, b: &str) {
    central.seed_gateway_ports("lr0", 20, &[(a, 20), (b, 10), ("foreign-1", 5)]);
    central.seed_gateway_ports("lr1", 3, &[("foreign-1", 2), ("foreign-2", 1)]);
    central.seed_gateway_ports("lr2", 2, &[(a, 1)]);
    central.seed_ha_group("lr0", "mixed", &[(a, 3), (b, 2), ("foreign-2", 1)]);
    central.seed_ha_group("lr1", "theirs", &[("foreign-1", 2), ("foreign-2", 1)]);
    central.seed_ha_group("lr2", "ours-alone", &[(a, 1)]);

    // Share one row between two ports and one between two groups, so that removing a single
    // reference is not enough. ovn-nbctl names a Gateway_Chassis row `{port}-{chassis}`.
    let rows = find_rows(central, "gateway_chassis", &[&format!("name=lr2-p0-{a}")]);
    central.nbctl(&[
        "add",
        "logical_router_port",
        "lr2-p1",
        "gateway_chassis",
        &rows[0],
    ]);
    let rows = find_rows(
        central,
        "ha_chassis",
        &[&format!("chassis_name={a}"), "priority=3"],
    );
    central.nbctl(&[
        "add",
        "ha_chassis_group",
        "ours-alone",
        "ha_chassis",
        &rows[0],
    ]);
}

#[test]
fn removal_deletes_only_own_rows() {
    let nodes = ["contents-a.example", "contents-b"];
    let leaving = nodes[0];
    // Without ovn-northd, only our controller and ovn-controller write to the databases.
    let topology = Topology::raft().without_northd();
    let mut world = World::ready("contents", topology, &nodes, &nodes);
    let [a, b] = nodes.map(|node| world.recorded_system_id(node));
    world.keep_pods();
    world.let_last_gateway_leave();

    for node in world.nodes.values_mut() {
        node.start_ovn_controller(&world.central);
    }
    seed_foreign_chassis(&world.central, leaving);
    seed_northbound(&world.central, &a, &b);
    poll_until("both chassis to register", DEFAULT_TIMEOUT, || {
        let names = world.central.southbound_names("chassis_private");
        if names.contains(&a) && names.contains(&b) {
            Ok(())
        } else {
            Err(format!("{names:?}"))
        }
    });
    let northbound = without_chassis(&dump_northbound(&world.central), &NORTHBOUND_COLUMNS, &a);
    let southbound = without_chassis(&dump_southbound(&world.central), &SOUTHBOUND_COLUMNS, &a);

    world.label(leaving, &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", leaving, "Complete");
    assert_eq!(dump_northbound(&world.central), northbound);
    assert!(!world.central.gateway_rows().contains(&a));

    world.label(leaving, &[(CHASSIS_LABEL, None)]);
    poll_until("the owner label to be removed", DEFAULT_TIMEOUT, || {
        world.owner_label(leaving).map_or(Ok(()), Err)
    });
    world.node_mut(leaving).stop_ovn_controller();
    world.force_delete_pod(&pod_name(leaving));
    world.wait_removed(leaving);
    assert_eq!(dump_southbound(&world.central), southbound);
    assert_eq!(dump_northbound(&world.central), northbound);
}

/// Validates [`without_chassis`] by removing a chassis with ovn-nbctl and ovn-sbctl.
#[test]
fn expected_dump_matches_ovn_tools() {
    let directory = ScratchDir::new("contents-tools");
    let central = Central::start(Topology::default().without_northd(), directory.path());
    central.sbctl(&["chassis-add", "a", "geneve", "192.0.2.8"]);
    central.sbctl(&["create", "chassis_private", "name=a"]);
    seed_foreign_chassis(&central, "a");
    seed_northbound(&central, "a", "b");
    let northbound = dump_northbound(&central);
    let southbound = dump_southbound(&central);

    for (table, parent_table) in [
        ("gateway_chassis", "logical_router_port"),
        ("ha_chassis", "ha_chassis_group"),
    ] {
        let parents = find_rows(&central, parent_table, &[]);
        for row in find_rows(&central, table, &["chassis_name=a"]) {
            for parent in &parents {
                central.nbctl(&["remove", parent_table, parent, table, &row]);
            }
        }
    }
    central.sbctl(&["chassis-del", "a"]);

    assert_eq!(
        dump_northbound(&central),
        without_chassis(&northbound, &NORTHBOUND_COLUMNS, "a")
    );
    let remaining = dump_southbound(&central);
    assert_eq!(
        remaining,
        without_chassis(&southbound, &SOUTHBOUND_COLUMNS, "a")
    );
    assert_ne!(remaining, southbound);
}
