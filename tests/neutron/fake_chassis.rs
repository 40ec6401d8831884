//! Simulates the Southbound writes of ovn-controller: chassis registration and port bindings.
//!
//! Real ovn-controllers would bind nothing here, because BFD needs a datapath between them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ovn_chassis_ovsdb::{
    Client, Condition, Datum, Endpoints, MonitorRequest, Operation, Replica, Row, Settings, Uuid,
    View,
};
use test_support::node::SimNode;
use test_support::runtime;
use test_support::world::World;
use tokio::task::JoinHandle;

const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// A background task that is aborted on drop.
pub struct TaskGuard(JoinHandle<()>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn connect(socket: &Path, database: &str) -> Client {
    let endpoints: Endpoints = format!("unix:{}", socket.display()).parse().unwrap();
    let _guard = runtime().enter();
    Client::spawn(Settings::new(endpoints, database))
}

fn connect_southbound(world: &World) -> Client {
    let socket = &world.central.southbound.members[0].socket;
    connect(socket, "OVN_Southbound")
}

async fn monitor(client: &Client, tables: &[(&str, &[&str])]) -> View {
    let requests: BTreeMap<_, _> = tables
        .iter()
        .map(|(table, columns)| ((*table).to_owned(), MonitorRequest::columns(columns)))
        .collect();
    client.monitor(requests).await.unwrap()
}

/// Returns the UUID of a Southbound `Chassis` row.
pub fn chassis_uuid(world: &World, system_id: &str) -> String {
    let condition = format!("name={system_id}");
    let arguments = ["--bare", "--columns=_uuid", "find", "chassis", &condition];
    world.central.sbctl(&arguments).trim().to_owned()
}

/// Registers the node as a chassis, and keeps its `other_config` in sync with the node's database.
pub fn register(world: &World, node: &SimNode) -> TaskGuard {
    // The chassis gets no hostname. Neutron would store a record of the host, which competes with
    // its other database writes.
    let system_id = node.system_id();
    world.central.seed_chassis(&[&system_id]);
    let reference = format!("chassis={}", chassis_uuid(world, &system_id));
    world
        .central
        .sbctl(&["set", "chassis_private", &system_id, &reference]);

    let southbound = connect_southbound(world);
    let local = connect(&node.ovs_rundir.join("db.sock"), "Open_vSwitch");
    TaskGuard(runtime().spawn(sync_other_config(local, southbound, system_id)))
}

async fn sync_other_config(local: Client, southbound: Client, system_id: String) {
    let mut view = monitor(&local, &[("Open_vSwitch", &["external_ids"])]).await;
    let mut written = None;
    while view.changed().await {
        let Some(replica) = view.current() else {
            continue;
        };
        let Some(row) = replica.table("Open_vSwitch").values().next() else {
            continue;
        };

        let mut config = Vec::new();
        for key in ["ovn-cms-options", "ovn-bridge-mappings"] {
            if let Ok(Some(value)) = row.map_entry("external_ids", key) {
                config.push((key.to_owned(), value.to_owned()));
            }
        }
        if written.as_ref() == Some(&config) {
            continue;
        }

        let update = Operation::update(
            "Chassis",
            vec![Condition::equals("name", system_id.as_str())],
            Row::new().with("other_config", Datum::map(config.clone())),
        );
        if southbound
            .transact(&[update], TRANSACTION_TIMEOUT)
            .await
            .is_ok()
        {
            written = Some(config);
        }
    }
}

/// Keeps every gateway port bound to the highest-priority chassis of its HA chassis group.
pub fn bind_gateway_ports(world: &World) -> TaskGuard {
    TaskGuard(runtime().spawn(sync_bindings(connect_southbound(world))))
}

async fn sync_bindings(southbound: Client) {
    let tables: [(&str, &[&str]); 3] = [
        ("HA_Chassis_Group", &["ha_chassis"]),
        ("HA_Chassis", &["chassis", "priority"]),
        ("Port_Binding", &["type", "chassis", "ha_chassis_group"]),
    ];
    let mut view = monitor(&southbound, &tables).await;
    while view.changed().await {
        let Some(replica) = view.current() else {
            continue;
        };
        let updates: Vec<Operation> = replica
            .table("Port_Binding")
            .iter()
            .filter_map(|(uuid, port)| plan_binding(&replica, *uuid, port))
            .collect();
        if !updates.is_empty() {
            // The transaction fails if a row was deleted meanwhile. That update triggers a retry.
            let _ = southbound.transact(&updates, TRANSACTION_TIMEOUT).await;
        }
    }
}

/// Returns the update for a gateway port that is bound to the wrong chassis.
fn plan_binding(replica: &Replica, uuid: Uuid, port: &Row) -> Option<Operation> {
    if !matches!(port.text("type"), Ok("chassisredirect" | "external")) {
        return None;
    }
    let group = port.optional_uuid("ha_chassis_group").ok()?;
    let desired = group.and_then(|group| highest_priority_chassis(replica, group));
    if port.optional_uuid("chassis").ok()? == desired {
        return None;
    }

    let chassis = desired.map_or_else(Datum::empty, |chassis| Datum::set([chassis]));
    Some(Operation::update(
        "Port_Binding",
        vec![Condition::equals("_uuid", uuid)],
        Row::new()
            .with("chassis", chassis)
            .with("up", desired.is_some()),
    ))
}

fn highest_priority_chassis(replica: &Replica, group: Uuid) -> Option<Uuid> {
    let group = replica.row("HA_Chassis_Group", group)?;
    let members = group.uuids("ha_chassis").ok()?;
    let (_, chassis) = members
        .into_iter()
        .filter_map(|member| {
            let row = replica.row("HA_Chassis", member)?;
            let priority = row.integer("priority").ok()?;
            let chassis = row.optional_uuid("chassis").ok()??;
            Some((priority, chassis))
        })
        .max()?;
    Some(chassis)
}
