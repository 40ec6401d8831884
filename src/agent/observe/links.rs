//! Monitors the state of links, bindings and BFD sessions in the local database.
//!
//! These columns have their own monitors, so that a link or session that changes does not trigger
//! probes of the daemons. Statistics are not monitored, because they change all the time.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use ovn_chassis_ovsdb::{
    Client, Condition, Datum, MonitorRequest, Replica, Row, Uuid, ValueError, View,
};

use super::database::next_change;

/// The interface types whose link is monitored. Tunnels are left out: there may be thousands, and
/// their link is always up.
const LINK_TYPES: [&str; 10] = [
    "",
    "system",
    "internal",
    "patch",
    "tap",
    "afxdp",
    "dpdk",
    "dpdkvhostuser",
    "dpdkvhostuserclient",
    "dummy",
];
/// Linux drivers of virtual devices, which have no physical link (`status:driver_name`).
const VIRTUAL_DRIVERS: [&str; 3] = ["veth", "tun", "dummy"];
/// The state of a session until `ovs-vswitchd` has written one.
pub const UNKNOWN_BFD_STATE: &str = "unknown";

/// The ports through which packets may enter or leave the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// All bridges except the integration bridge, by name.
    pub bridges: BTreeMap<String, Bridge>,
    /// The `bfd_status:state` of each BFD session, by interface name.
    pub bfd_sessions: BTreeMap<String, String>,
    /// The logical port of each workload that is plugged in, and whether OVN has bound it here.
    pub workloads: BTreeMap<String, bool>,
    /// The logical ports whose interface has an error, as when a virtual machine has stopped.
    pub failed_workloads: BTreeSet<String>,
}

impl Links {
    /// Whether the bridge exists, and OVN has connected it to the integration bridge.
    pub fn has_localnet_port(&self, bridge: &str) -> bool {
        self.bridges
            .get(bridge)
            .is_some_and(|bridge| bridge.has_localnet_port)
    }
}

/// A bridge other than the integration bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bridge {
    /// Sorted by name. Excludes OVN's patch ports, workloads and the output ports of mirrors.
    pub ports: Vec<Port>,
    /// Whether OVN has connected the bridge to the integration bridge.
    pub has_localnet_port: bool,
}

/// A port with one interface, or an Open vSwitch bond.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Port {
    pub name: String,
    /// Sorted by name.
    pub interfaces: Vec<Interface>,
}

/// A row of the `Interface` table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub kind: InterfaceKind,
    pub link: Link,
}

/// The class of an interface, which determines whether it can be an uplink.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum InterfaceKind {
    /// A NIC, or a kernel bond or VLAN device.
    Physical,
    /// A veth, tap or tunnel, or a device of which `ovs-vswitchd` knows nothing.
    #[default]
    Other,
    /// A device of the host's own network stack.
    Internal,
    Patch {
        peer: String,
    },
}

/// The state of an interface (ovs-vswitchd.conf.db(5)).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Link {
    /// The interface is new, or `ovsdb-server` has restarted and lost the ephemeral columns.
    #[default]
    Unknown,
    Up,
    AdminDown,
    NoCarrier,
    /// A bond member with carrier, which is disabled because it receives no LACP packets.
    NoLacpPartner,
    /// `ovs-vswitchd` cannot use the device.
    Error(String),
}

/// Views of the link and BFD state.
#[derive(Debug, Clone)]
pub struct LinkMonitor {
    links: View,
    sessions: View,
}

impl LinkMonitor {
    /// Starts the monitors.
    pub async fn start(client: &Client) -> anyhow::Result<Self> {
        let interfaces = MonitorRequest {
            any_of: Vec::from(LINK_TYPES.map(|kind| Condition::equals("type", kind))),
            ..MonitorRequest::columns(&[
                "name",
                "type",
                "options",
                "external_ids",
                "status",
                "error",
                "admin_state",
                "link_state",
                "lacp_current",
            ])
        };
        let mirrors = MonitorRequest::columns(&["output_port"]);
        let links = [("Interface".into(), interfaces), ("Mirror".into(), mirrors)];
        let links = client.monitor(links.into()).await;

        let sessions = MonitorRequest {
            any_of: vec![Condition::includes("bfd", Datum::map([("enable", "true")]))],
            ..MonitorRequest::columns(&["name", "bfd_status"])
        };
        let sessions = [("Interface".into(), sessions)];
        let sessions = client.monitor(sessions.into()).await;

        Ok(Self {
            links: links.context("cannot monitor the links")?,
            sessions: sessions.context("cannot monitor the BFD sessions")?,
        })
    }

    /// Waits for the next change.
    pub async fn changed(&mut self) {
        tokio::select! {
            () = next_change(&mut self.links) => {}
            () = next_change(&mut self.sessions) => {}
        }
    }

    /// Combines the state with the bridges and ports in `settings`, the replica of the main
    /// monitor. Returns `None` while a monitor is not in sync.
    ///
    /// # Errors
    ///
    /// A column is missing or has an unexpected type.
    pub fn read(
        &self,
        settings: &Replica,
        integration_bridge: &str,
    ) -> Result<Option<Links>, ValueError> {
        let (Some(links), Some(sessions)) = (self.links.current(), self.sessions.current()) else {
            return Ok(None);
        };

        let mut bridges = BTreeMap::new();
        for row in settings.table("Bridge").values() {
            let name = row.text("name")?;
            if name != integration_bridge {
                bridges.insert(name.to_owned(), parse_bridge(settings, &links, row)?);
            }
        }
        Ok(Some(Links {
            bridges,
            bfd_sessions: parse_sessions(&sessions)?,
            workloads: parse_workloads(&links)?,
            failed_workloads: parse_failed_workloads(&links)?,
        }))
    }
}

fn parse_sessions(sessions: &Replica) -> Result<BTreeMap<String, String>, ValueError> {
    let mut states = BTreeMap::new();
    for row in sessions.table("Interface").values() {
        let state = row.map_entry("bfd_status", "state")?;
        let state = state.unwrap_or(UNKNOWN_BFD_STATE);
        states.insert(row.text("name")?.to_owned(), state.to_owned());
    }
    Ok(states)
}

/// `ovn-controller` sets `ovn-installed` once a port has its flows, and removes it when it releases
/// the port. An interface with an error has no device, and so is not plugged in.
fn parse_workloads(links: &Replica) -> Result<BTreeMap<String, bool>, ValueError> {
    let mut workloads = BTreeMap::new();
    for row in links.table("Interface").values() {
        if let Some(port) = row.map_entry("external_ids", "iface-id")?
            && parse_error(row)?.is_none()
        {
            let is_bound = row.map_entry("external_ids", "ovn-installed")? == Some("true");
            // A stale interface may name the same port.
            *workloads.entry(port.to_owned()).or_default() |= is_bound;
        }
    }
    Ok(workloads)
}

fn parse_failed_workloads(links: &Replica) -> Result<BTreeSet<String>, ValueError> {
    let mut ports = BTreeSet::new();
    for row in links.table("Interface").values() {
        if parse_error(row)?.is_some() {
            ports.extend(
                row.map_entry("external_ids", "iface-id")?
                    .map(str::to_owned),
            );
        }
    }
    Ok(ports)
}

fn parse_bridge(settings: &Replica, links: &Replica, row: &Row) -> Result<Bridge, ValueError> {
    let mut mirror_outputs = BTreeSet::new();
    for mirror in links.table("Mirror").values() {
        mirror_outputs.extend(mirror.optional_uuid("output_port")?);
    }

    let mut bridge = Bridge::default();
    for id in row.uuids("ports")? {
        let Some(port) = settings.row("Port", id) else {
            continue;
        };
        if is_localnet_port(port)? {
            bridge.has_localnet_port = true;
        } else if !mirror_outputs.contains(&id) {
            bridge.ports.extend(parse_port(settings, links, port)?);
        }
    }
    bridge.ports.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(bridge)
}

/// Whether `ovn-controller` created the port to reach a physical network (ovn-controller(8)).
fn is_localnet_port(port: &Row) -> Result<bool, ValueError> {
    let external_ids = port.text_map("external_ids")?;
    Ok(external_ids
        .iter()
        .any(|(key, _)| matches!(*key, "ovn-localnet-port" | "ovn-l2gateway-port")))
}

/// Returns `None` for the port of a workload.
fn parse_port(settings: &Replica, links: &Replica, row: &Row) -> Result<Option<Port>, ValueError> {
    let name = row.text("name")?;
    let ids = row.uuids("interfaces")?;
    // Only a bond stops forwarding without an LACP partner, and only if it has no fallback.
    let has_fallback = row.map_entry("other_config", "lacp-fallback-ab")? == Some("true");
    let requires_lacp = ids.len() > 1 && !has_fallback;

    let mut interfaces = Vec::new();
    for id in ids {
        match links.row("Interface", id) {
            Some(row) if row.map_entry("external_ids", "iface-id")?.is_some() => return Ok(None),
            Some(row) => interfaces.push(parse_interface(row, requires_lacp)?),
            None => interfaces.push(parse_unmonitored(settings, id, name)?),
        }
    }
    interfaces.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Some(Port {
        name: name.to_owned(),
        interfaces,
    }))
}

fn parse_interface(row: &Row, requires_lacp: bool) -> Result<Interface, ValueError> {
    let link = parse_link(row, requires_lacp)?;
    let driver = row.map_entry("status", "driver_name")?.unwrap_or_default();
    let kind = match row.text("type")? {
        "internal" => InterfaceKind::Internal,
        "patch" => {
            let peer = row.map_entry("options", "peer")?.unwrap_or_default();
            InterfaceKind::Patch { peer: peer.into() }
        }
        _ if VIRTUAL_DRIVERS.contains(&driver) => InterfaceKind::Other,
        _ if matches!(link, Link::Unknown | Link::Error(_)) => InterfaceKind::Other,
        _ => InterfaceKind::Physical,
    };
    Ok(Interface {
        name: row.text("name")?.to_owned(),
        kind,
        link,
    })
}

fn parse_error(row: &Row) -> Result<Option<Link>, ValueError> {
    let error = row.optional_text("error")?.filter(|text| !text.is_empty());
    Ok(error.map(|text| Link::Error(text.to_owned())))
}

fn parse_link(row: &Row, requires_lacp: bool) -> Result<Link, ValueError> {
    if let Some(error) = parse_error(row)? {
        return Ok(error);
    }

    let is_admin_down = row.optional_text("admin_state")? == Some("down");
    let is_lacp_lost = row.get("lacp_current") == Some(&Datum::from(false));
    Ok(match row.optional_text("link_state")? {
        None => Link::Unknown,
        Some("up") if requires_lacp && is_lacp_lost => Link::NoLacpPartner,
        Some("up") => Link::Up,
        Some(_) if is_admin_down => Link::AdminDown,
        Some(_) => Link::NoCarrier,
    })
}

/// Describes an interface that the link monitor lacks: a tunnel, or one that was just added or
/// removed and for which the two monitors briefly disagree.
fn parse_unmonitored(settings: &Replica, id: Uuid, port: &str) -> Result<Interface, ValueError> {
    let link = match settings.row("Interface", id) {
        Some(row) if LINK_TYPES.contains(&row.text("type")?) => Link::Unknown,
        Some(row) => parse_error(row)?.unwrap_or(Link::Up),
        None => Link::Unknown,
    };
    Ok(Interface {
        name: port.to_owned(),
        kind: InterfaceKind::Other,
        link,
    })
}
