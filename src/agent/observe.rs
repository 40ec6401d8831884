//! Observes the node: the database through a monitor, the daemons through their control sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;

use super::host::{Address, read_addresses, read_missing_modules};
use super::workloads::Workloads;
use crate::hook::daemon::Daemon;
use crate::hook::foreign::{find_foreign_beside_ours, find_foreign_ovs, find_listener};
use crate::hook::pod::Node;
use crate::ovs::datapath::{INTEGRATION_BRIDGE, SET_BY_OVN_CONTROLLER, integration_bridge};
use crate::ovs::run::run;
use crate::ovs::rundir::RunDirs;
use crate::ovsdb::endpoint::Endpoint;
use crate::ovsdb::{
    Client, Condition, Datum, Endpoints, Followed, Operation, Outcome, Replica, Row, Settings,
    ValueError, View,
};

/// Longest wait for one answer of a daemon.
const ANSWER_BOUND: Duration = Duration::from_secs(5);
/// Probe intervals for a healthy and for an unhealthy node.
const PROBE_EVERY: Duration = Duration::from_secs(10);
const PROBE_EVERY_WHILE_NOT_WELL: Duration = Duration::from_secs(1);
/// Pause between two counts of the workloads.
const COUNT_EVERY: Duration = Duration::from_secs(30);
/// Delay between a change and the count. `ovs-vswitchd` first has to write the MTU of a new interface.
const COUNT_AFTER: Duration = Duration::from_secs(1);
/// How long `ovn-controller` has to be without a connection before the agent tries one itself, and the pause between two tries.
const TRY_SOUTHBOUND_EVERY: Duration = Duration::from_secs(15);
const TRY_SOUTHBOUND_FOR: Duration = Duration::from_secs(2);
/// The monitored rows are a few kilobytes. A message above this size is an error.
const FRAME_LIMIT: usize = 16 << 20;
/// The longest reconnect backoff. The local server restarts within a second.
const RECONNECT_MOST: Duration = Duration::from_secs(1);

/// The parts of the local database that the agent uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalDatabase {
    /// `_uuid` of the one row in `Open_vSwitch`: each database file has another one.
    pub id: String,
    /// `Open_vSwitch.external_ids`, all of them.
    pub external_ids: BTreeMap<String, String>,
    /// `Open_vSwitch.other_config`, all of it.
    pub other_config: BTreeMap<String, String>,
    /// `next_cfg`: every `ovs-vsctl` that waits for `ovs-vswitchd` counts it up.
    pub changes: i64,
    /// `other_config:flow-restore-wait` is true, and not what `ovn-controller` left there for the next boot.
    pub flow_restore_wait: bool,
    /// What `ovs-vswitchd` wrote about itself.
    pub ovs_version: Option<String>,
    /// Names of bridges and their `datapath_type`.
    pub bridges: BTreeMap<String, String>,
    /// `ovs-vswitchd` has no datapath for at least one bridge.
    pub lacks_datapath: bool,
    /// Bridges without a port in [`Self::ports`].
    pub without_ports: BTreeSet<String>,
    /// Name of the bridge that `ovn-controller` makes and programs.
    pub integration_bridge: String,
    /// Ports that people added, with what is needed to create them again. Ports on the integration bridge and ports of OVN are not
    /// among them.
    pub ports: BTreeMap<String, String>,
    /// A workload here is on a physical network, or behind a router to one: OVN made a port for that.
    pub has_physical_network: bool,
    /// Interfaces that `ovs-vswitchd` could not set up, and without which the chassis lacks a tunnel or a physical network. A
    /// workload's device that is gone is not among them.
    pub broken: Vec<BrokenInterface>,
}

/// An interface with an `error` (ovs-vswitchd.conf.db(5)).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokenInterface {
    pub name: String,
    /// `type`: `geneve`, `vxlan`, `internal` and so on; empty for a device of the host.
    pub kind: String,
    pub bridge: String,
    pub error: String,
}

impl LocalDatabase {
    /// Reads a view. A database without its one row is a database without settings.
    pub fn parse(replica: &Replica) -> Result<Self, ValueError> {
        let mut database = Self {
            integration_bridge: INTEGRATION_BRIDGE.to_owned(),
            ..Self::default()
        };
        if let Some((id, row)) = replica.table("Open_vSwitch").iter().next() {
            let owned = |map: Vec<(&str, &str)>| {
                map.into_iter()
                    .map(|(k, v)| (k.to_owned(), v.to_owned()))
                    .collect()
            };
            database.id = id.to_string();
            database.external_ids = owned(row.text_map("external_ids")?);
            database.other_config = owned(row.text_map("other_config")?);
            let is_for_the_next_boot =
                row.map_entry("external_ids", SET_BY_OVN_CONTROLLER)? == Some("true");
            database.flow_restore_wait = row.map_entry("other_config", "flow-restore-wait")?
                == Some("true")
                && !is_for_the_next_boot;
            database.ovs_version = row.optional_text("ovs_version")?.map(str::to_owned);
            database.changes = row.integer("next_cfg")?;
            database.integration_bridge = integration_bridge(row).to_owned();
        }
        for bridge in replica.table("Bridge").values() {
            database.parse_bridge(replica, bridge)?;
        }
        database.broken.sort();
        Ok(database)
    }

    /// The physical networks of this node and their bridges.
    pub fn bridge_mappings(&self) -> impl Iterator<Item = (&str, &str)> {
        let mappings = self
            .external_ids
            .get("ovn-bridge-mappings")
            .map(String::as_str)
            .unwrap_or_default();
        mappings
            .split(',')
            .filter_map(|mapping| mapping.trim().split_once(':'))
    }

    fn parse_bridge(&mut self, replica: &Replica, row: &Row) -> Result<(), ValueError> {
        let bridge = row.text("name")?;
        self.bridges
            .insert(bridge.to_owned(), row.text("datapath_type")?.to_owned());
        self.lacks_datapath |= row.text("datapath_version")?.is_empty();
        self.without_ports.insert(bridge.to_owned());
        let is_mapped = self.bridge_mappings().any(|(_, mapped)| mapped == bridge);
        for port in row
            .uuids("ports")?
            .into_iter()
            .filter_map(|id| replica.row("Port", id))
        {
            let (name, ids) = (port.text("name")?, port.text_map("external_ids")?);
            let interfaces = port.uuids("interfaces")?;
            let interfaces: Vec<&Row> = interfaces
                .iter()
                .filter_map(|id| replica.row("Interface", *id))
                .collect();
            self.has_physical_network |= ids.iter().any(|(key, _)| *key == "ovn-localnet-port");
            let is_ovns = ids.iter().any(|(key, _)| key.starts_with("ovn-"));
            if name != bridge && bridge != self.integration_bridge && !is_ovns {
                self.without_ports.remove(bridge);
                self.ports
                    .insert(name.to_owned(), describe_port(bridge, port, &interfaces)?);
            }
            for row in interfaces {
                let (name, kind) = (row.text("name")?, row.text("type")?);
                let matters =
                    is_mapped || name == bridge || matches!(kind, "geneve" | "vxlan" | "stt");
                let is_workloads = row.map_entry("external_ids", "iface-id")?.is_some();
                let error = row.optional_text("error")?.unwrap_or_default();
                if matters && !is_workloads && !error.is_empty() {
                    let [name, kind, bridge, error] =
                        [name, kind, bridge, error].map(str::to_owned);
                    self.broken.push(BrokenInterface {
                        name,
                        kind,
                        bridge,
                        error,
                    });
                }
            }
        }
        Ok(())
    }
}

/// A port's bridge, and what `add-port` does not know by itself: the members of a bond, VLANs, the type of a device.
fn describe_port(bridge: &str, port: &Row, interfaces: &[&Row]) -> Result<String, ValueError> {
    let (mut details, mut members) = (Vec::new(), Vec::new());
    for row in interfaces {
        details.push(("type", row.text("type")?.to_owned()));
        members.push(row.text("name")?);
    }
    members.retain(|name| Ok(*name) != port.text("name"));
    members.sort_unstable();
    details.push(("interfaces", members.join(" ")));
    for column in ["tag", "trunks", "bond_mode", "lacp"] {
        if let Some(Datum::Set(atoms)) = port.get(column) {
            let values = atoms.iter().map(|atom| {
                serde_json::json!(atom)
                    .to_string()
                    .trim_matches('"')
                    .to_owned()
            });
            details.push((column, values.collect::<Vec<_>>().join(" ")));
        }
    }
    let details = details.iter().filter(|(_, values)| !values.is_empty());
    Ok(details.fold(bridge.to_owned(), |text, (what, values)| {
        format!("{text}, {what} {values}")
    }))
}

/// Connects to the local database and starts the monitor.
pub async fn follow_database(dirs: &RunDirs) -> anyhow::Result<(Client, View)> {
    let endpoints = dirs
        .db_remote()
        .parse()
        .context("the local database's socket")?;
    let mut settings = Settings::new(endpoints, "Open_vSwitch");
    settings.frame_limit = FRAME_LIMIT;
    settings.backoff_most = RECONNECT_MOST;
    let client = Client::spawn(settings);
    let mut interfaces = Followed::columns(&["name", "type", "error", "external_ids"]);
    // This skips workload interfaces. They have external_ids, and there may be thousands.
    let without_ids = Condition::equals("external_ids", Datum::Map(Vec::new()));
    interfaces.any_of = vec![Condition::differs("error", Datum::empty()), without_ids];
    let ports = [
        "name",
        "interfaces",
        "external_ids",
        "tag",
        "trunks",
        "bond_mode",
        "lacp",
    ];
    let tables = [
        (
            "Open_vSwitch",
            Followed::columns(&["external_ids", "other_config", "ovs_version", "next_cfg"]),
        ),
        (
            "Bridge",
            Followed::columns(&["name", "datapath_type", "datapath_version", "ports"]),
        ),
        ("Port", Followed::columns(&ports)),
        ("Interface", interfaces),
    ];
    let tables = tables
        .map(|(table, followed)| (table.to_owned(), followed))
        .into();
    let view = client.follow(tables).await.context("the local database")?;
    Ok((client, view))
}

/// Counts the virtual machines on this node again after a change of the database, with a pause between two counts.
pub async fn count_workloads(
    database: &Client,
    mut view: View,
    probes: &watch::Sender<Probes>,
) -> Infallible {
    let interfaces = [Operation::select(
        "Interface",
        Vec::new(),
        &["name", "type", "mtu", "external_ids"],
    )];
    loop {
        // Err: the database is away, and changes when it is back.
        if let Ok(outcomes) = database.transact(&interfaces, ANSWER_BOUND).await {
            let now = Workloads::parse(outcomes.iter().flat_map(Outcome::rows)).ok();
            probes.send_if_modified(|probes| {
                std::mem::replace(&mut probes.workloads, now.clone()) != now
            });
        }
        tokio::time::sleep(COUNT_EVERY).await;
        next_change(&mut view).await;
        tokio::time::sleep(COUNT_AFTER).await;
    }
}

/// Waits for the next database change. If the client is gone, this never returns, and the agent ends.
pub async fn next_change(view: &mut View) {
    if !view.changed().await {
        std::future::pending::<()>().await;
    }
}

/// Reads `system-id.conf`. Returns None unless the file holds exactly one line.
pub fn read_system_id_file(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let id = text.trim();
    (!id.is_empty() && !id.contains('\n')).then(|| id.to_owned())
}

/// What the daemons answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probes {
    /// The version that `ovs-vswitchd` itself says it is, or why there is no answer.
    pub vswitchd: Result<String, String>,
    /// `connection-status` of `ovn-controller`, or why there is no answer.
    pub ovn_controller: Result<String, String>,
    pub ovn_version: Option<String>,
    /// The version of `ovn-controller` in this pod's image, whether or not it runs.
    pub image_ovn_version: Option<String>,
    /// Versions of the database's schema: what runs, and what this image would make.
    pub schemas: Option<[String; 2]>,
    /// Tunnels that forwarded before the last restart of `ovs-vswitchd` and whose BFD sessions are not up yet.
    pub tunnels_on_their_way: Vec<String>,
    /// A foreign Open vSwitch. It blocks the start of ours, or it started after ours.
    pub foreign: Option<String>,
    /// Why the entrypoint of `ovsdb-server` is waiting.
    pub ovsdb_blocker: Option<String>,
    /// Why the entrypoint of `ovn-controller` is waiting.
    pub controller_blocker: Option<String>,
    /// The addresses of this node, in the kernel's order, those that may move to another node last.
    pub addresses: Vec<Address>,
    /// Kernel modules for Open vSwitch that are not loaded. Not all of them are needed.
    pub missing_modules: Vec<&'static str>,
    /// Why this node can connect to none of the Southbound's addresses.
    pub southbound: Option<String>,
    /// None before the first count.
    pub workloads: Option<Workloads>,
}

impl Default for Probes {
    /// Before the first answer.
    fn default() -> Self {
        let not_yet = || Err("it was not asked yet".to_owned());
        Self {
            vswitchd: not_yet(),
            ovn_controller: not_yet(),
            ovn_version: None,
            image_ovn_version: None,
            schemas: None,
            tunnels_on_their_way: Vec::new(),
            foreign: None,
            ovsdb_blocker: None,
            controller_blocker: None,
            addresses: Vec::new(),
            missing_modules: Vec::new(),
            southbound: None,
            workloads: None,
        }
    }
}

impl Probes {
    fn all_well(&self) -> bool {
        self.vswitchd.is_ok()
            && self.ovn_controller.as_deref() == Ok("connected")
            && self.tunnels_on_their_way.is_empty()
    }
}

/// Probes the daemons periodically and publishes changed results. A database change or a restart step triggers a probe at once.
pub async fn probe_daemons(
    node: &Node,
    mut view: View,
    mut restarts: watch::Receiver<()>,
    publish: &watch::Sender<Probes>,
) -> Infallible {
    let dirs = &node.dirs;
    // When a connection to the Southbound was tried last, or when `ovn-controller` lost its own.
    let mut tried: Option<Instant> = None;
    loop {
        restarts.mark_unchanged();
        let mut probes = publish.borrow().clone();
        let (status, version);
        (
            probes.vswitchd,
            status,
            version,
            probes.schemas,
            probes.tunnels_on_their_way,
            probes.foreign,
        ) = tokio::join!(
            ask_version(Daemon::OvsVswitchd, dirs),
            Daemon::OvnController.ask_any_instance(dirs, "connection-status", ANSWER_BOUND),
            ask_version(Daemon::OvnController, dirs),
            read_schemas(dirs, &probes),
            node.tunnels_on_their_way(),
            look_for_foreign(node, &probes)
        );
        (probes.ovn_controller, probes.ovn_version) =
            (status.map_err(|error| error.to_string()), version.ok());
        if probes
            .ovn_controller
            .as_ref()
            .is_ok_and(|status| status != "connected")
        {
            if tried.get_or_insert_with(Instant::now).elapsed() >= TRY_SOUTHBOUND_EVERY {
                probes.southbound = try_southbound(&view).await;
                tried = Some(Instant::now());
            }
        } else {
            // An `ovn-controller` that does not run says nothing about the addresses.
            (probes.southbound, tried) = (None, None);
        }
        probes.ovsdb_blocker = node.folder.read_blocker(Daemon::OvsdbServer);
        probes.controller_blocker = node.folder.read_blocker(Daemon::OvnController);
        if probes.image_ovn_version.is_none() {
            probes.image_ovn_version = read_image_ovn_version().await;
        }
        probes.addresses = read_addresses();
        probes.missing_modules = read_missing_modules();
        let pause = if probes.all_well() {
            PROBE_EVERY
        } else {
            PROBE_EVERY_WHILE_NOT_WELL
        };
        publish.send_if_modified(|last| {
            // `count_workloads` may have updated this during the probe.
            probes.workloads.clone_from(&last.workloads);
            std::mem::replace(last, probes.clone()) != probes
        });
        tokio::select! {
            () = next_change(&mut view) => {}
            _ = restarts.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Why no address of the Southbound can be reached.
async fn try_southbound(view: &View) -> Option<String> {
    let replica = view.current()?;
    let settings = replica.table("Open_vSwitch").values().next()?;
    let remote: Endpoints = settings
        .map_entry("external_ids", "ovn-remote")
        .ok()??
        .parse()
        .ok()?;
    let tries = remote.iter().map(|endpoint| async move {
        let (Endpoint::Tcp { host, port } | Endpoint::Ssl { host, port }) = endpoint else {
            return None;
        };
        match timeout(
            TRY_SOUTHBOUND_FOR,
            TcpStream::connect((host.as_str(), *port)),
        )
        .await
        {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(format!("{endpoint} ({error})")),
            Err(_) => Some(format!("{endpoint} (no answer)")),
        }
    });
    let faults: Option<Vec<String>> = join_all(tries).await.into_iter().collect();
    Some(faults?.join(", "))
}

/// Looks for a foreign Open vSwitch. If the lock of our `ovsdb-server` is taken and nobody listens, its entrypoint is looking, too: the
/// last result stays.
async fn look_for_foreign(node: &Node, before: &Probes) -> Option<String> {
    let found = if !node.folder.is_running(Daemon::OvsdbServer).unwrap_or(false) {
        find_foreign_ovs(node).await.ok()
    } else if find_listener(&node.dirs.db_socket()).await.is_some() {
        find_foreign_beside_ours(&node.dirs).await.ok()
    } else {
        return before.foreign.clone();
    };
    found.flatten()
}

async fn ask_version(daemon: Daemon, dirs: &RunDirs) -> Result<String, String> {
    let answer = daemon
        .ask_any_instance(dirs, "version", ANSWER_BOUND)
        .await
        .map_err(|error| error.to_string())?;
    parse_version(&answer).ok_or_else(|| "its version is empty".to_owned())
}

async fn read_image_ovn_version() -> Option<String> {
    let output = run(
        Command::new("ovn-controller").arg("--version"),
        ANSWER_BOUND,
    )
    .await;
    parse_version(&output.ok()?)
}

/// "ovn-controller 23.03.1" or "ovs-vswitchd (Open vSwitch) 3.1.0", and more lines: the last word of the first.
fn parse_version(text: &str) -> Option<String> {
    text.lines()
        .next()?
        .split_whitespace()
        .next_back()
        .map(str::to_owned)
}

/// Returns the schema versions of the database and of the image. They are read once: only a new image changes them, and a new
/// image starts a new agent.
async fn read_schemas(dirs: &RunDirs, before: &Probes) -> Option<[String; 2]> {
    if before.schemas.is_some() {
        return before.schemas.clone();
    }
    let image = run(
        Command::new("ovsdb-tool").arg("schema-version"),
        ANSWER_BOUND,
    )
    .await
    .ok()?;
    let ask = ["get-schema-version", &dirs.db_remote(), "Open_vSwitch"];
    let database = run(Command::new("ovsdb-client").args(ask), ANSWER_BOUND)
        .await
        .ok()?;
    Some([database, image].map(|version| version.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_the_last_word_of_the_first_line() {
        assert_eq!(
            parse_version("ovn-controller 23.03.1\nOpen vSwitch Library 3.1.0\n").as_deref(),
            Some("23.03.1")
        );
        assert_eq!(
            parse_version("ovs-vswitchd (Open vSwitch) 3.1.0").as_deref(),
            Some("3.1.0")
        );
        assert_eq!(parse_version(""), None);
    }

    #[test]
    fn a_system_id_file_is_one_line_or_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("system-id.conf");
        assert_eq!(read_system_id_file(&path), None);
        for (text, id) in [("abc\n", Some("abc")), ("\n", None), ("a\nb\n", None)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read_system_id_file(&path).as_deref(), id);
        }
    }
}
