//! Reads the state of the cluster. This happens ten times per second, so it starts no process.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Deserializer, Value, json};
use test_support::central::Database;
use test_support::kube_api::condition;
use test_support::node::SimNode;

use super::cluster::{Cluster, Machine};
use super::pods::{PodPhase, Pods, REVISION_KEY, Rollout, Update};
use super::topology::{FOREIGN, GROUP_PORT, NODES, PORTS};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_CONDITIONS: [&str; 4] = [
    "OVSReady",
    "ControllerReady",
    "UplinksReady",
    "TunnelsReady",
];

/// What matters in the Open vSwitch database of a node.
pub struct LocalDatabase {
    external_ids: BTreeMap<String, String>,
    /// The `Port` row of the uplink, or null.
    uplink: Value,
}

impl LocalDatabase {
    fn read(node: &SimNode, machine: &Machine) -> Option<Self> {
        let socket = node.ovs_rundir.join("db.sock");
        let [root, ports] = select(&socket, "Open_vSwitch", ["Open_vSwitch", "Port"])?;
        let mut ports = ports.into_iter();
        let uplink = ports.find(|port| port["name"] == machine.uplink.name);
        Some(Self {
            external_ids: parse_map(&root.first()?["external_ids"]),
            uplink: uplink.unwrap_or_default(),
        })
    }

    fn external_id(&self, key: &str) -> &str {
        self.external_ids.get(key).map_or("", String::as_str)
    }
}

pub struct NodeState {
    /// The OVNChassisNode, or null.
    pub chassis_node: Value,
    pub system_id: String,
    pub is_registered: bool,
    /// See [`Machine::is_connected`].
    pub is_connected: bool,
    /// See [`Machine::is_impaired`].
    pub is_impaired: bool,
    pub is_terminating: bool,
    pub deleted_at: Option<Instant>,
    pub has_gateway_flag: bool,
    /// The revision in its Open vSwitch database.
    pub applied_revision: Option<usize>,
    /// Whether it can forward packets, regardless of what it reports.
    pub can_forward: bool,
    pub update: Update,
}

impl NodeState {
    /// Whether it can forward packets, and reports that.
    pub fn is_healthy(&self) -> bool {
        self.can_forward
            && !self.is_impaired
            && HEALTH_CONDITIONS.iter().all(|type_| {
                condition(&self.chassis_node, type_).is_some_and(|found| found["status"] == "True")
            })
    }

    /// Whether it is a healthy gateway that is neither parked nor being drained or updated.
    pub fn is_available(&self) -> bool {
        let spec = &self.chassis_node["spec"];
        self.is_healthy()
            && self.has_gateway_flag
            && spec["role"] == "Gateway"
            && self.chassis_node["status"]["lifecycle"]["parking"].is_null()
            && !self.update.is_in_progress
            && self.chassis_node["status"]["lifecycle"]["phase"] == "Active"
    }

    /// Whether it cannot forward packets, and reports a failed network.
    pub fn reports_lost_uplink(&self) -> bool {
        !self.can_forward && self.chassis_node["status"]["failedNetworks"][0].is_string()
    }
}

#[derive(Clone, Debug)]
pub struct PortState {
    /// The priority of each node that has a row.
    pub priorities: BTreeMap<&'static str, i64>,
    /// The node that the Southbound database shows the port on.
    pub bound_to: Option<&'static str>,
}

pub struct Snapshot {
    pub at: Instant,
    /// The OVNChassis.
    pub chassis: Value,
    /// The revision that the nodes should have.
    pub revision: usize,
    /// See [`Pods::read_rollout`].
    pub rollout: Result<Rollout, String>,
    pub nodes: BTreeMap<&'static str, NodeState>,
    pub ports: BTreeMap<&'static str, PortState>,
    /// The gateway rows of the nodes.
    pub own_rows: Vec<Value>,
    /// Everything that belongs to other clients, in all databases.
    pub foreign_data: BTreeSet<String>,
}

impl Snapshot {
    /// Returns `None` while a central database does not answer or has no leader.
    pub fn read(cluster: &mut Cluster<impl Pods>) -> Option<Self> {
        let world = &cluster.world;
        let [gateway_rows, group_rows] =
            select_from_leader(&world.central.northbound, ["Gateway_Chassis", "HA_Chassis"])?;
        let tables = ["Chassis", "Chassis_Private", "Encap", "Port_Binding"];
        let [chassis, private, encaps, bindings] =
            select_from_leader(&world.central.southbound, tables)?;

        let rows = [gateway_rows, group_rows].concat();
        let mut foreign_data: BTreeSet<_> = [&rows, &chassis, &private, &encaps]
            .into_iter()
            .flatten()
            .filter(|row| is_foreign(row))
            .map(Value::to_string)
            .collect();

        let mut nodes = BTreeMap::new();
        for name in NODES {
            let machine = cluster.machines.get_mut(name).unwrap();
            if let Some(database) = LocalDatabase::read(world.node(name), machine) {
                machine.database = Some(database);
            }
            let database = cluster.machines[name].database.as_ref()?;
            foreign_data.insert(format!("{name}: {}", database.external_id(FOREIGN)));
            foreign_data.insert(format!("{name}: {}", database.uplink));
            nodes.insert(name, read_node(cluster, name, database, &chassis));
        }

        let mut ports = BTreeMap::new();
        for port in PORTS {
            let state = PortState {
                priorities: find_priorities(port.name, &rows, &nodes),
                bound_to: find_binding(port.name, &bindings, &chassis, &nodes),
            };
            ports.insert(port.name, state);
        }

        let object = world.chassis_object();
        Some(Self {
            at: Instant::now(),
            revision: cluster.current_revision,
            rollout: cluster.pods.read_rollout(&object),
            chassis: object,
            nodes,
            ports,
            own_rows: rows.into_iter().filter(|row| !is_foreign(row)).collect(),
            foreign_data,
        })
    }

    /// Returns the registered node with the highest priority for a port. Among equals, one that can
    /// forward packets wins.
    pub fn preferred_gateway(&self, port: &str) -> Option<&'static str> {
        self.ports[port]
            .priorities
            .iter()
            .filter(|(node, _)| self.nodes[*node].is_registered)
            .max_by_key(|(node, priority)| (**priority, self.nodes[*node].can_forward))
            .map(|(node, _)| *node)
    }
}

fn read_node(
    cluster: &Cluster<impl Pods>,
    name: &str,
    database: &LocalDatabase,
    chassis: &[Value],
) -> NodeState {
    let machine = &cluster.machines[name];
    let chassis_node = cluster.world.chassis_node(name).unwrap_or_default();
    let system_id = database.external_id("system-id");
    let cms_options = database.external_id("ovn-cms-options");
    let applied_revision: Option<usize> = database.external_id(REVISION_KEY).parse().ok();

    let is_registered = chassis.iter().any(|row| row["name"] == system_id);
    let is_connected = machine.is_connected();
    let has_good_settings = applied_revision.is_some_and(|index| cluster.revisions[index].is_good);
    NodeState {
        update: cluster.pods.read_update(name, &chassis_node),
        chassis_node,
        system_id: system_id.to_owned(),
        is_registered,
        is_connected,
        is_impaired: machine.is_impaired(),
        is_terminating: matches!(machine.phase, PodPhase::Terminating | PodPhase::Stopped),
        deleted_at: machine.deleted_at,
        has_gateway_flag: cms_options.contains("enable-chassis-as-gw"),
        applied_revision,
        can_forward: is_registered && is_connected && machine.has_switch() && has_good_settings,
    }
}

fn find_priorities(
    port: &str,
    rows: &[Value],
    nodes: &BTreeMap<&'static str, NodeState>,
) -> BTreeMap<&'static str, i64> {
    let mut priorities = BTreeMap::new();
    for row in rows {
        // Only Gateway_Chassis rows have a name, which starts with that of their port.
        let row_name = row["name"].as_str().unwrap_or(GROUP_PORT);
        if row_name.starts_with(port)
            && let Some(node) = find_node(nodes, &row["chassis_name"])
        {
            priorities.insert(node, row["priority"].as_i64().unwrap());
        }
    }
    priorities
}

fn find_binding(
    port: &str,
    bindings: &[Value],
    chassis: &[Value],
    nodes: &BTreeMap<&'static str, NodeState>,
) -> Option<&'static str> {
    let name = format!("cr-{port}");
    let binding = bindings.iter().find(|row| row["logical_port"] == name)?;
    let host = chassis
        .iter()
        .find(|row| row["_uuid"] == binding["chassis"])?;
    find_node(nodes, &host["name"])
}

fn find_node(nodes: &BTreeMap<&'static str, NodeState>, id: &Value) -> Option<&'static str> {
    let (name, _) = nodes.iter().find(|(_, node)| *id == node.system_id)?;
    Some(name)
}

fn is_foreign(row: &Value) -> bool {
    let name = row["chassis_name"].as_str().or(row["name"].as_str());
    name.is_some_and(|name| name.starts_with(FOREIGN))
}

/// Parses an OVSDB map of strings, which has the form `["map", [[KEY, VALUE], ...]]`.
fn parse_map(value: &Value) -> BTreeMap<String, String> {
    let pairs = value[1].as_array().into_iter().flatten();
    pairs
        .filter_map(|pair| Some((pair[0].as_str()?.into(), pair[1].as_str()?.into())))
        .collect()
}

fn select_from_leader<const N: usize>(
    database: &Database,
    tables: [&str; N],
) -> Option<[Vec<Value>; N]> {
    let name = database.schema.database();
    let leader = database.members.iter().find(|member| {
        let [rows] = select(&member.socket, "_Server", ["Database"]).unwrap_or_default();
        rows.iter()
            .any(|row| row["name"] == name && row["leader"] == true && row["connected"] == true)
    })?;
    select(&leader.socket, name, tables)
}

/// Reads whole tables in one transaction. `_version` is left out, because it differs between the
/// members of a cluster.
fn select<const N: usize>(
    socket: &Path,
    database: &str,
    tables: [&str; N],
) -> Option<[Vec<Value>; N]> {
    let mut params = vec![json!(database)];
    params.extend(tables.map(|table| json!({"op": "select", "table": table, "where": []})));
    let request = json!({"id": 0, "method": "transact", "params": params});

    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(QUERY_TIMEOUT)).ok()?;
    stream.write_all(request.to_string().as_bytes()).ok()?;
    let mut replies = Deserializer::from_reader(BufReader::new(stream)).into_iter::<Value>();
    let reply = replies.next()?.ok()?;

    let mut results = Vec::new();
    for result in reply["result"].as_array()? {
        let mut rows = result["rows"].as_array()?.clone();
        for row in &mut rows {
            let columns = row.as_object_mut()?;
            columns.remove("_version");
            columns.sort_keys();
        }
        results.push(rows);
    }
    results.try_into().ok()
}
