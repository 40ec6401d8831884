//! Plans which uplinks to add, remove and set up, and which bridges to remove. Pure.
//!
//! - An interface is added only if the host does not depend on it. Until then, the port that it
//!   replaces stays.
//! - Only ports and bridges that the agent created are removed, and none of a bridge that the host
//!   or another client uses.
//! - No port or bridge changes while the node leaves or its annotation is invalid.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ovn_chassis_api::ids::as_argument;
use ovn_chassis_api::names::UPLINKS_ANNOTATION;
use ovn_chassis_api::{
    DatapathType, InvalidUplinks, OVNChassisNodeSpec, Role, parse_bridge_mappings,
};

use super::devices::{Device, HostUse, OVS_KIND, UplinkInputs};
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::ports::PortOrigin;
use crate::agent::observe::snapshot::Snapshot;
use crate::ovs::datapath::INTEGRATION_BRIDGE;
use crate::ovs::vsctl::UplinkChange;

/// Why a declared uplink is not in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UplinkProblem {
    /// The physical network. `None` if the problem affects all of them.
    pub network: Option<String>,
    pub kind: UplinkProblemKind,
    pub message: String,
}

/// The class of an [`UplinkProblem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UplinkProblemKind {
    InvalidAnnotation,
    /// The interface cannot be used, or not safely.
    Refused,
    /// The host has no such interface.
    NotFound,
}

/// Why an interface is not used. Each message follows a prefix like "uplink eth1 of physnet1".
#[derive(Debug, thiserror::Error)]
enum UplinkError {
    #[error(
        "does not exist on this node: correct spec.bridgeMappings, create the interface, or name \
         another one in the Node annotation {UPLINKS_ANNOTATION}"
    )]
    NotFound,
    #[error("cannot be validated, because the network devices are unreadable: see the agent's log")]
    Unreadable,
    #[error("is refused, because {0} and would lose connectivity: use another interface")]
    UsedByHost(HostUse),
    #[error("is refused, because it is enslaved to {0}: release it, or use another interface")]
    Enslaved(String),
    #[error("is refused, because the {kind} device {name} uses it: use another interface")]
    HasExclusiveUpper { kind: String, name: String },
    #[error("is refused, because it is not an Ethernet NIC, bond or VLAN device")]
    WrongKind,
    #[error("is refused, because it is an alternative name: use the name {0}")]
    AlternativeName(String),
    #[error("is refused, because its parent {0} is down: set {0} up in the host's configuration")]
    ParentDown(String),
    #[error(
        "is refused, because it belongs to port {port} of bridge {bridge}: use another interface, \
         or run `ovs-vsctl del-port {}`",
        as_argument(port, "PORT")
    )]
    OtherPort { port: String, bridge: String },
    #[error(
        "is refused, because a second uplink beside port {port} of bridge {bridge} could form a \
         loop: declare no interface, or run `ovs-vsctl del-port {}`",
        as_argument(port, "PORT")
    )]
    SecondUplink { port: String, bridge: String },
    #[error(
        "is refused, because port {port} would have to leave bridge {bridge}, and {reason}: if \
         that is safe, run `ovs-vsctl del-port {}`",
        as_argument(port, "PORT")
    )]
    Protected {
        port: String,
        bridge: String,
        reason: String,
    },
    #[error("is refused, because bridge {0} keeps it until its own new uplink is accepted")]
    StillNeeded(String),
    #[error(
        "has received the host address {0}, which does not work on a port of a bridge: remove the \
         address, or use another interface"
    )]
    GainedAddress(IpAddr),
    #[error("cannot be added: {0}")]
    WriteFailed(String),
    #[error("cannot be set up: {0}")]
    SetUpFailed(String),
}

/// A declared uplink.
#[derive(Debug, Clone, Copy)]
struct Uplink<'a> {
    network: &'a str,
    bridge: &'a str,
    interface: &'a str,
}

impl Uplink<'_> {
    /// Whether the interface is already a port of its bridge.
    fn is_attached(&self, database: &LocalDatabase) -> bool {
        let port = database.all_ports.get(self.interface);
        port.is_some_and(|port| port.bridge == self.bridge)
    }

    fn problem(&self, error: &UplinkError) -> UplinkProblem {
        let Self {
            network, interface, ..
        } = *self;
        UplinkProblem {
            network: Some(network.to_owned()),
            kind: match error {
                UplinkError::NotFound => UplinkProblemKind::NotFound,
                _ => UplinkProblemKind::Refused,
            },
            message: format!("uplink {interface} of {network} {error}"),
        }
    }
}

/// Returns the bridges that must exist.
pub fn desired_bridges(spec: &OVNChassisNodeSpec) -> BTreeSet<&str> {
    let mut bridges: BTreeSet<&str> = spec
        .settings
        .bridge_mappings
        .iter()
        .map(|mapping| mapping.bridge.as_str())
        .collect();
    if spec.datapath_type == DatapathType::Netdev {
        // ovn-controller would create it with the kernel datapath.
        bridges.insert(INTEGRATION_BRIDGE);
    }
    bridges
}

fn declared_uplinks(spec: &OVNChassisNodeSpec) -> Result<Vec<Uplink<'_>>, InvalidUplinks> {
    let interfaces = spec.declared_uplinks()?;
    let uplinks = spec.settings.bridge_mappings.iter().filter_map(|mapping| {
        Some(Uplink {
            network: &mapping.physical_network,
            bridge: &mapping.bridge,
            interface: interfaces.get(mapping.physical_network.as_str())?,
        })
    });
    Ok(uplinks.collect())
}

/// Returns the names of the devices that the plans depend on.
pub fn watched_devices(snapshot: &Snapshot) -> BTreeSet<String> {
    let spec = &snapshot.chassis_node.spec;
    let mut names = BTreeSet::new();
    for uplink in declared_uplinks(spec).unwrap_or_default() {
        names.insert(uplink.interface);
    }
    if let Some(database) = &snapshot.last_database {
        for (name, port) in database.ports_from(PortOrigin::Agent) {
            names.extend([name, port.bridge.as_str()]);
        }
        names.extend(unused_bridges(spec, database));
    }
    names.into_iter().map(str::to_owned).collect()
}

/// The bridges that the agent created and that are no longer mapped.
fn unused_bridges<'a>(spec: &OVNChassisNodeSpec, database: &'a LocalDatabase) -> Vec<&'a str> {
    let mut used = desired_bridges(spec);
    used.extend([INTEGRATION_BRIDGE, database.integration_bridge.as_str()]);

    // `ovn-controller` prefers the chassis-specific key.
    let system_id = spec.system_id.as_deref().unwrap_or_default();
    let overrides = database.external_id(&format!("ovn-bridge-mappings-{system_id}"));
    used.extend(parse_bridge_mappings(overrides.unwrap_or_default()).map(|(_, bridge)| bridge));

    let created = database.created_bridges.iter().map(String::as_str);
    created.filter(|bridge| !used.contains(bridge)).collect()
}

/// Plans the uplinks, assuming that the mappings of the spec are applied in the same transaction.
pub fn plan_uplinks(snapshot: &Snapshot, observed: &UplinkInputs) -> UplinkPlan {
    let Some(database) = &snapshot.last_database else {
        return UplinkPlan::default();
    };
    let planner = Planner {
        snapshot,
        observed,
        database,
    };
    planner.plan()
}

/// The result of [`plan_uplinks`].
#[derive(Default)]
pub struct UplinkPlan {
    /// The ports and bridges to add and remove.
    pub change: UplinkChange,
    /// At most one problem per declared uplink, or one for an invalid annotation.
    pub problems: Vec<UplinkProblem>,
}

struct Planner<'a> {
    snapshot: &'a Snapshot,
    observed: &'a UplinkInputs,
    database: &'a LocalDatabase,
}

impl Planner<'_> {
    fn plan(&self) -> UplinkPlan {
        let spec = &self.snapshot.chassis_node.spec;
        if spec.role == Role::None {
            return UplinkPlan::default();
        }
        let uplinks = match declared_uplinks(spec) {
            Ok(uplinks) => uplinks,
            Err(error) => {
                return UplinkPlan {
                    change: UplinkChange::default(),
                    problems: vec![invalid_annotation(&error)],
                };
            }
        };

        let mut errors = self.find_errors(&uplinks);
        let mut change = self.plan_change(&uplinks, &errors);
        if let Some((failed, error)) = &self.observed.failed_change
            && *failed == change
        {
            for bridge in failed.add_ports.values() {
                errors.insert(bridge, UplinkError::WriteFailed(error.clone()));
            }
            change = UplinkChange::default();
        }

        let mut problems = Vec::new();
        for uplink in &uplinks {
            let error = errors
                .remove(uplink.bridge)
                .or_else(|| self.check_attached(uplink).err());
            problems.extend(error.map(|error| uplink.problem(&error)));
        }
        UplinkPlan { change, problems }
    }

    /// Returns the bridges whose ports must stay as they are, each with the reason.
    fn find_errors<'a>(&self, uplinks: &[Uplink<'a>]) -> BTreeMap<&'a str, UplinkError> {
        let mut errors = BTreeMap::new();
        for uplink in uplinks {
            if let Err(error) = self.check(uplink) {
                errors.insert(uplink.bridge, error);
            }
        }

        // A bridge that keeps its old port blocks the one that wants that port, and so on.
        while let Some((bridge, error)) = self.find_blocked_bridge(uplinks, &errors) {
            errors.insert(bridge, error);
        }
        errors
    }

    /// Finds a bridge that is not in `errors`, but whose uplink is a port of one that is.
    fn find_blocked_bridge<'a>(
        &self,
        uplinks: &[Uplink<'a>],
        errors: &BTreeMap<&str, UplinkError>,
    ) -> Option<(&'a str, UplinkError)> {
        for uplink in uplinks {
            if let Some(port) = self.database.all_ports.get(uplink.interface)
                && errors.contains_key(port.bridge.as_str())
                && !errors.contains_key(uplink.bridge)
            {
                return Some((uplink.bridge, UplinkError::StillNeeded(port.bridge.clone())));
            }
        }
        None
    }

    fn plan_change(
        &self,
        uplinks: &[Uplink],
        errors: &BTreeMap<&str, UplinkError>,
    ) -> UplinkChange {
        let mut change = UplinkChange::default();
        for uplink in uplinks {
            if !errors.contains_key(uplink.bridge) && !uplink.is_attached(self.database) {
                let bridge = uplink.bridge.to_owned();
                change.add_ports.insert(uplink.interface.to_owned(), bridge);
            }
        }

        for (name, port) in self.database.ports_from(PortOrigin::Agent) {
            let bridge = port.bridge.as_str();
            let is_declared = uplinks
                .iter()
                .any(|uplink| uplink.interface == name && uplink.bridge == bridge);
            if !is_declared
                && !errors.contains_key(bridge)
                && self.removal_blocker(bridge).is_none()
            {
                change.remove_ports.insert(name.to_owned());
            }
        }

        for bridge in unused_bridges(&self.snapshot.chassis_node.spec, self.database) {
            if self.removal_blocker(bridge).is_none() {
                change.remove_bridges.insert(bridge.to_owned());
            }
        }
        change
    }

    /// Checks that the uplink can become the only one of its bridge.
    fn check(&self, uplink: &Uplink) -> Result<(), UplinkError> {
        if !uplink.is_attached(self.database) {
            self.check_other_ports(uplink)?;
            self.check_device(uplink.interface)?;
        }
        for (name, port) in self.database.ports_from(PortOrigin::Agent) {
            let is_replaced = port.bridge == uplink.bridge && name != uplink.interface;
            let is_moved = port.bridge != uplink.bridge && name == uplink.interface;
            if (is_replaced || is_moved)
                && let Some(reason) = self.removal_blocker(&port.bridge)
            {
                return Err(UplinkError::Protected {
                    port: name.to_owned(),
                    bridge: port.bridge.clone(),
                    reason,
                });
            }
        }
        Ok(())
    }

    /// Checks the uplink against the bridges and against the ports of other clients.
    fn check_other_ports(&self, uplink: &Uplink) -> Result<(), UplinkError> {
        let interface = uplink.interface;
        if self.database.bridges.contains_key(interface)
            || desired_bridges(&self.snapshot.chassis_node.spec).contains(interface)
        {
            return Err(UplinkError::WrongKind);
        }

        for (name, port) in &self.database.all_ports {
            let has_interface = name == interface || port.members.iter().any(|m| m == interface);
            if has_interface && port.origin != PortOrigin::Agent {
                return Err(UplinkError::OtherPort {
                    port: name.clone(),
                    bridge: port.bridge.clone(),
                });
            }
        }
        for (name, port) in self.database.ports_from(PortOrigin::Foreign) {
            if port.bridge == uplink.bridge && port.may_be_uplink {
                return Err(UplinkError::SecondUplink {
                    port: name.to_owned(),
                    bridge: port.bridge.clone(),
                });
            }
        }
        Ok(())
    }

    /// Checks that the host can do without the device, and that Open vSwitch can use it.
    fn check_device(&self, name: &str) -> Result<(), UplinkError> {
        let device = self.device(name)?;
        if let Some(host_use) = &device.host_use {
            return Err(UplinkError::UsedByHost(host_use.clone()));
        }
        if !device.link.is_ethernet || device.link.kind == OVS_KIND {
            return Err(UplinkError::WrongKind);
        }
        if device.link.name != name {
            return Err(UplinkError::AlternativeName(device.link.name.clone()));
        }
        // The kernel datapath may still hold a port that the database has lost.
        if let Some(master) = &device.master
            && master.kind != OVS_KIND
        {
            return Err(UplinkError::Enslaved(master.name.clone()));
        }
        if let Some(upper) = device.exclusive_upper() {
            return Err(UplinkError::HasExclusiveUpper {
                kind: upper.kind.clone(),
                name: upper.name.clone(),
            });
        }
        match device.down_parent() {
            Some(parent) => Err(UplinkError::ParentDown(parent.name.clone())),
            None => Ok(()),
        }
    }

    /// Checks an uplink that is already a port. An error is reported, but the port stays.
    fn check_attached(&self, uplink: &Uplink) -> Result<(), UplinkError> {
        if let Some(error) = self.observed.set_up_errors.get(uplink.interface) {
            return Err(UplinkError::SetUpFailed(error.clone()));
        }
        let port = self.database.all_ports.get(uplink.interface);
        if port.is_none_or(|port| port.origin != PortOrigin::Agent) {
            return Ok(());
        }

        let device = match self.device(uplink.interface) {
            Err(UplinkError::Unreadable) => return Ok(()),
            device => device?,
        };
        // After a boot, a device may autoconfigure an IPv6 address before `ovs-vswitchd` takes it.
        match device.link.host_addresses().find(IpAddr::is_ipv4) {
            Some(ip) => Err(UplinkError::GainedAddress(ip)),
            None => Ok(()),
        }
    }

    /// Returns the reason why neither the bridge nor its ports may be removed, if there is one.
    fn removal_blocker(&self, bridge: &str) -> Option<String> {
        let mut foreign = self.database.ports_from(PortOrigin::Foreign);
        if let Some((name, _)) = foreign.find(|(_, port)| port.bridge == bridge) {
            return Some(format!("another client has added port {name} to it"));
        }

        match self.device(bridge) {
            // The userspace datapath uses a tap device. Any other device merely has the same name.
            Ok(device) if [OVS_KIND, "tun"].contains(&device.link.kind.as_str()) => {
                device.host_use.as_ref().map(HostUse::to_string)
            }
            Err(UplinkError::Unreadable) => Some("the host's addresses are unreadable".to_owned()),
            // After a boot, the host assigns the address only once the device exists.
            Err(_) if self.snapshot.probes.vswitchd.is_err() => {
                Some("its addresses are unknown until ovs-vswitchd runs".to_owned())
            }
            _ => None,
        }
    }

    fn device(&self, name: &str) -> Result<&Device, UplinkError> {
        let lookup = self.observed.devices.get(name);
        let device = lookup.ok_or(UplinkError::Unreadable)?;
        device.as_ref().ok_or(UplinkError::NotFound)
    }
}

fn invalid_annotation(error: &InvalidUplinks) -> UplinkProblem {
    UplinkProblem {
        network: None,
        kind: UplinkProblemKind::InvalidAnnotation,
        message: format!(
            "the Node annotation {UPLINKS_ANNOTATION} is invalid, so the node keeps its uplinks: \
             {error}"
        ),
    }
}

/// The result of [`plan_activation`]. Both fields map device names to their `ifindex`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ActivationPlan {
    /// The devices to set up now.
    pub set_up: BTreeMap<String, u32>,
    /// The devices that have been up, to pass to the next call.
    pub activated: BTreeMap<String, u32>,
}

/// Plans to bring up each uplink once, after it has been added to its bridge. An uplink that goes
/// down later was set down on purpose. A recreated device has a new index, and is set up again.
pub fn plan_activation(
    snapshot: &Snapshot,
    observed: &UplinkInputs,
    activated: &BTreeMap<String, u32>,
) -> ActivationPlan {
    let mut plan = ActivationPlan {
        activated: activated.clone(),
        ..ActivationPlan::default()
    };
    let Some(database) = snapshot.database() else {
        return plan;
    };
    let devices = &observed.devices;
    plan.activated.retain(|name, _| {
        database.all_ports.contains_key(name) && !matches!(devices.get(name), Some(None))
    });

    let uplinks = declared_uplinks(&snapshot.chassis_node.spec).unwrap_or_default();
    let declared = uplinks
        .iter()
        .filter(|uplink| uplink.is_attached(database))
        .map(|uplink| uplink.interface);
    let created = database.ports_from(PortOrigin::Agent).map(|(name, _)| name);
    for name in declared.chain(created) {
        let Some(Some(device)) = devices.get(name) else {
            continue;
        };
        let index = device.link.index;
        if device.link.is_up {
            plan.activated.insert(name.to_owned(), index);
        } else if plan.activated.get(name) != Some(&index)
            && device.down_parent().is_none()
            && !observed.set_up_errors.contains_key(name)
        {
            plan.set_up.insert(name.to_owned(), index);
        }
    }
    plan
}

#[cfg(test)]
mod tests;
