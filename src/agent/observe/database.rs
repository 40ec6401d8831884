//! Monitors the local Open vSwitch database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use ovn_chassis_api::parse_bridge_mappings;
use ovn_chassis_ovsdb::{
    Client, Condition, Datum, MonitorRequest, Replica, Row, Settings, ValueError, View,
};

use super::ports::{BridgePort, PortOrigin, is_created_by_agent};
use crate::ovs::datapath::{INTEGRATION_BRIDGE, MANAGED_FLOW_RESTORE_WAIT_KEY, integration_bridge};
use crate::ovs::rundir::RunDirs;

/// The monitored rows are a few kilobytes. A message above this size is an error.
const MAX_FRAME_SIZE: usize = 16 << 20;
/// The local server restarts within a second.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(1);

/// The parts of the local database that the agent uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalDatabase {
    /// The `_uuid` of the `Open_vSwitch` row, which identifies the database file.
    pub id: String,
    /// `Open_vSwitch.external_ids`.
    pub external_ids: BTreeMap<String, String>,
    /// `Open_vSwitch.other_config`.
    pub other_config: BTreeMap<String, String>,
    /// `other_config:flow-restore-wait` is true, unless `ovn-controller` set it for the next boot.
    pub flow_restore_wait: bool,
    /// `Open_vSwitch.ovs_version`.
    pub ovs_version: Option<String>,
    /// The `datapath_type` of each bridge, by name.
    pub bridges: BTreeMap<String, String>,
    /// The bridges that the agent created. In sidecar mode it creates none.
    pub created_bridges: BTreeSet<String>,
    /// The ports of all bridges, by name.
    pub all_ports: BTreeMap<String, BridgePort>,
    /// `ovs-vswitchd` has no datapath for at least one bridge.
    pub lacks_datapath: bool,
    /// The name of the bridge that `ovn-controller` creates and programs.
    pub integration_bridge: String,
    /// The bridge of each port that runs LACP, by port name.
    pub lacp_ports: BTreeMap<String, String>,
    /// OVN created a localnet patch port: a local workload is on a physical network or routed to
    /// one.
    pub has_physical_network: bool,
    /// The system-id of the chassis at the other end of each of OVN's tunnels, by tunnel name.
    pub tunnel_peers: BTreeMap<String, String>,
    /// Tunnels and bridge devices that `ovs-vswitchd` failed to set up.
    pub broken_interfaces: Vec<BrokenInterface>,
}

/// An interface with an `error` (ovs-vswitchd.conf.db(5)).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokenInterface {
    pub name: String,
    /// The `type` column, e.g. `geneve` or `internal`. Empty for a system device.
    pub kind: String,
    pub bridge: String,
    pub error: String,
}

impl LocalDatabase {
    /// Parses the monitored tables. A missing `Open_vSwitch` row is treated as empty.
    ///
    /// # Errors
    ///
    /// A column is missing or has an unexpected type.
    pub fn parse(replica: &Replica) -> Result<Self, ValueError> {
        let mut database = Self {
            integration_bridge: INTEGRATION_BRIDGE.to_owned(),
            ..Self::default()
        };
        if let Some((id, row)) = replica.table("Open_vSwitch").iter().next() {
            database.id = id.to_string();
            database.parse_root(row)?;
        }
        for bridge in replica.table("Bridge").values() {
            database.parse_bridge(replica, bridge)?;
        }
        database.broken_interfaces.sort();
        Ok(database)
    }

    /// Returns a value of `Open_vSwitch.external_ids`.
    pub fn external_id(&self, key: &str) -> Option<&str> {
        self.external_ids.get(key).map(String::as_str)
    }

    /// Returns the `(physical network, bridge)` pairs of `ovn-bridge-mappings`.
    pub fn bridge_mappings(&self) -> impl Iterator<Item = (&str, &str)> {
        parse_bridge_mappings(self.external_id("ovn-bridge-mappings").unwrap_or_default())
    }

    /// Returns the mappings that `ovn-controller` uses. It prefers the chassis-specific key.
    pub fn effective_bridge_mappings(&self) -> impl Iterator<Item = (&str, &str)> {
        let mappings = self
            .external_id("system-id")
            .and_then(|id| self.external_id(&format!("ovn-bridge-mappings-{id}")))
            .or(self.external_id("ovn-bridge-mappings"));
        parse_bridge_mappings(mappings.unwrap_or_default())
    }

    /// Returns the `datapath_type` of a bridge, or the default if that is empty.
    pub fn datapath_type(&self, bridge: &str) -> Option<&str> {
        let kind = self.bridges.get(bridge)?;
        Some(if kind.is_empty() { "system" } else { kind })
    }

    /// Returns the names and details of the ports with this origin.
    pub fn ports_from(&self, origin: PortOrigin) -> impl Iterator<Item = (&str, &BridgePort)> {
        self.all_ports
            .iter()
            .filter(move |(_, port)| port.origin == origin)
            .map(|(name, port)| (name.as_str(), port))
    }

    fn parse_root(&mut self, row: &Row) -> Result<(), ValueError> {
        self.external_ids = parse_map(row, "external_ids")?;
        self.other_config = parse_map(row, "other_config")?;

        let is_for_next_boot =
            row.map_entry("external_ids", MANAGED_FLOW_RESTORE_WAIT_KEY)? == Some("true");
        let is_set = row.map_entry("other_config", "flow-restore-wait")? == Some("true");
        self.flow_restore_wait = is_set && !is_for_next_boot;

        self.ovs_version = row.optional_text("ovs_version")?.map(str::to_owned);
        self.integration_bridge = integration_bridge(row).to_owned();
        Ok(())
    }

    fn parse_bridge(&mut self, replica: &Replica, row: &Row) -> Result<(), ValueError> {
        let bridge = row.text("name")?;
        let datapath_type = row.text("datapath_type")?;
        self.bridges
            .insert(bridge.to_owned(), datapath_type.to_owned());
        self.lacks_datapath |= row.text("datapath_version")?.is_empty();
        if is_created_by_agent(row)? {
            self.created_bridges.insert(bridge.to_owned());
        }

        for id in row.uuids("ports")? {
            if let Some(port) = replica.row("Port", id) {
                self.parse_port(replica, bridge, port)?;
            }
        }
        Ok(())
    }

    fn parse_port(
        &mut self,
        replica: &Replica,
        bridge: &str,
        port: &Row,
    ) -> Result<(), ValueError> {
        let name = port.text("name")?;
        let external_ids = port.text_map("external_ids")?;
        let interfaces: Vec<&Row> = port
            .uuids("interfaces")?
            .into_iter()
            .filter_map(|id| replica.row("Interface", id))
            .collect();

        self.has_physical_network |= external_ids
            .iter()
            .any(|(key, _)| *key == "ovn-localnet-port");

        if let Some(id) = port.map_entry("external_ids", "ovn-chassis-id")?
            && let Some(peer) = parse_tunnel_peer(id)
        {
            self.tunnel_peers.insert(name.to_owned(), peer.to_owned());
        }
        if matches!(port.optional_text("lacp")?, Some("active" | "passive")) {
            self.lacp_ports.insert(name.to_owned(), bridge.to_owned());
        }
        if name != bridge {
            let parsed = BridgePort::parse(bridge, port, &interfaces)?;
            self.all_ports.insert(name.to_owned(), parsed);
        }

        for interface in interfaces {
            self.parse_interface(bridge, interface)?;
        }
        Ok(())
    }

    fn parse_interface(&mut self, bridge: &str, row: &Row) -> Result<(), ValueError> {
        let name = row.text("name")?;
        let kind = row.text("type")?;
        let is_workload = row.map_entry("external_ids", "iface-id")?.is_some();
        let error = row.optional_text("error")?.unwrap_or_default();
        if is_workload || error.is_empty() {
            return Ok(());
        }

        let is_tunnel = matches!(kind, "geneve" | "vxlan" | "stt");
        if is_tunnel || name == bridge {
            self.broken_interfaces.push(BrokenInterface {
                name: name.to_owned(),
                kind: kind.to_owned(),
                bridge: bridge.to_owned(),
                error: error.to_owned(),
            });
        }
        Ok(())
    }
}

/// Returns the chassis of a tunnel ID, which is `CHASSIS@REMOTE_IP%LOCAL_IP` (`controller/encaps.c`).
/// An ambiguous ID is returned whole, so that no chassis can pose as another.
fn parse_tunnel_peer(id: &str) -> Option<&str> {
    let (chassis, addresses) = id.split_once('@')?;
    Some(if addresses.contains('@') { id } else { chassis })
}

fn parse_map(row: &Row, column: &str) -> Result<BTreeMap<String, String>, ValueError> {
    Ok(row
        .text_map(column)?
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect())
}

/// Connects to the local database and starts the monitor.
pub async fn monitor_database(dirs: &RunDirs) -> anyhow::Result<(Client, View)> {
    let endpoints = dirs
        .db_remote()
        .parse()
        .context("invalid socket path of the local database")?;
    let mut settings = Settings::new(endpoints, "Open_vSwitch");
    settings.max_frame_size = MAX_FRAME_SIZE;
    settings.max_backoff = MAX_RECONNECT_BACKOFF;
    let client = Client::spawn(settings);

    let view = client
        .monitor(monitor_requests())
        .await
        .context("cannot monitor the local database")?;
    Ok((client, view))
}

fn monitor_requests() -> BTreeMap<String, MonitorRequest> {
    let root = MonitorRequest::columns(&["external_ids", "other_config", "ovs_version"]);
    let bridges = MonitorRequest::columns(&[
        "name",
        "datapath_type",
        "datapath_version",
        "ports",
        "external_ids",
    ]);
    let ports =
        MonitorRequest::columns(&["name", "interfaces", "external_ids", "lacp", "other_config"]);

    // Skip healthy workload interfaces. They have `external_ids`, and there may be thousands.
    let interfaces = MonitorRequest {
        any_of: vec![
            Condition::not_equals("error", Datum::empty()),
            Condition::equals("external_ids", Datum::Map(Vec::new())),
        ],
        ..MonitorRequest::columns(&["name", "type", "error", "external_ids"])
    };

    BTreeMap::from([
        ("Open_vSwitch".to_owned(), root),
        ("Bridge".to_owned(), bridges),
        ("Port".to_owned(), ports),
        ("Interface".to_owned(), interfaces),
    ])
}

/// Reads only the `Open_vSwitch` row, so the cost does not grow with the number of ports. `id` and the
/// fields for bridges and ports stay empty. Returns `None` while the database is unavailable.
pub fn read_settings(view: &View) -> Option<LocalDatabase> {
    let replica = view.current()?;
    let root = replica.table("Open_vSwitch").values().next()?;
    let mut settings = LocalDatabase::default();
    settings.parse_root(root).ok()?;
    Some(settings)
}

/// Waits for the next database change. Never returns if the client has terminated; the reconcile
/// loop then exits the agent.
pub async fn next_change(view: &mut View) {
    if !view.changed().await {
        std::future::pending::<()>().await;
    }
}

/// Reads `system-id.conf`. Returns `None` unless the file has exactly one line.
pub fn read_system_id_file(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let id = text.trim();
    (!id.is_empty() && !id.contains('\n')).then(|| id.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_id_names_one_chassis() {
        assert_eq!(parse_tunnel_peer("a@192.0.2.2%192.0.2.1"), Some("a"));
        assert_eq!(parse_tunnel_peer("a@1@bad"), Some("a@1@bad"));
        assert_eq!(parse_tunnel_peer("flow"), None);
    }

    #[test]
    fn system_id_file_has_one_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("system-id.conf");
        assert_eq!(read_system_id_file(&path), None);
        for (text, id) in [("abc\n", Some("abc")), ("\n", None), ("a\nb\n", None)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read_system_id_file(&path).as_deref(), id);
        }
    }
}
