//! Finds the uplink of a provider bridge, and decides whether it can carry packets. Pure.
//!
//! The first of these that exists is the uplink. If it has several ports, one that works suffices.
//!
//! 1. `spec.bridgeMappings[].interface`, which is unset in sidecar mode.
//! 2. The NICs, bonds and VLAN devices of the bridge, or else those of the nearest bridge to which
//!    patch ports lead.
//! 3. Other ports, such as veths. These come later because they stay up when a NIC beside them
//!    fails.
//! 4. The bridge's internal devices that have an address, through which the host routes.

use ovn_chassis_api::ids::as_argument;
use std::collections::{BTreeSet, VecDeque};

use ovn_chassis_api::lists::format_name_list;

use crate::agent::observe::host::Address;
use crate::agent::observe::links::{Bridge, Interface, InterfaceKind, Link, Links, Port};

/// Whether an uplink can carry packets. The strings describe the faults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum UplinkState {
    #[default]
    Unknown,
    Up,
    /// Some interfaces have failed, and others work.
    Degraded(String),
    Down(String),
    Missing(String),
}

impl UplinkState {
    pub(super) fn is_failed(&self) -> bool {
        matches!(self, Self::Down(_) | Self::Missing(_))
    }
}

/// The result of [`UplinkQuery::run`].
#[derive(Debug, Default)]
pub(super) struct Uplink {
    pub state: UplinkState,
    pub interfaces: Vec<String>,
    /// Whether a port other than an internal one is the uplink.
    pub has_port: bool,
}

/// What is known about one physical network.
pub(super) struct UplinkQuery<'a> {
    pub links: &'a Links,
    pub addresses: &'a [Address],
    pub bridge: &'a str,
    pub declared: Option<&'a str>,
    /// Whether the uplink was a port before. If so, an address on the bridge does not mean that the
    /// host routes the traffic, and rule 4 does not apply.
    pub had_port: bool,
    /// Whether bonds may still be looking for their LACP partners after a restart.
    pub is_negotiating: bool,
}

impl UplinkQuery<'_> {
    pub(super) fn run(&self) -> Uplink {
        let name = self.bridge;
        let Some(bridge) = self.links.bridges.get(name) else {
            return missing(format!("bridge {name} does not exist"));
        };

        let ports = self.find_ports(bridge);
        if !ports.is_empty() {
            return self.evaluate(&ports, true);
        }
        if let Some(declared) = self.declared {
            return missing(format!("{declared} is not a port of bridge {name}"));
        }

        let routed: Vec<&Port> = bridge
            .ports
            .iter()
            .filter(|port| self.has_address(port))
            .collect();
        if routed.is_empty() || self.had_port {
            return missing(format!(
                "bridge {name} has no uplink: run ovs-vsctl add-port {} DEVICE or, with the \
                 operator, set spec.bridgeMappings[].interface",
                as_argument(name, "BRIDGE")
            ));
        }
        self.evaluate(&routed, false)
    }

    fn has_address(&self, port: &Port) -> bool {
        self.addresses
            .iter()
            .any(|address| address.device == port.name)
    }

    /// Finds the uplink ports by rules 1 to 3 of the module documentation.
    fn find_ports<'a>(&'a self, bridge: &'a Bridge) -> Vec<&'a Port> {
        if let Some(declared) = self.declared
            && let Some(port) = find_port(bridge, declared)
        {
            return vec![port];
        }

        // A breadth-first search, so the candidates are sorted by distance.
        let mut candidates = Vec::new();
        let mut visited = BTreeSet::from([self.bridge]);
        let mut queue = VecDeque::from([(bridge, 0_usize)]);
        while let Some((bridge, distance)) = queue.pop_front() {
            for port in &bridge.ports {
                match port.interfaces.first().map(|interface| &interface.kind) {
                    None | Some(InterfaceKind::Internal) => {}
                    Some(InterfaceKind::Patch { peer }) => {
                        if let Some((name, next)) = find_bridge(self.links, peer)
                            && visited.insert(name)
                        {
                            queue.push_back((next, distance + 1));
                        }
                    }
                    Some(_) => candidates.push((port, distance)),
                }
            }
        }

        let nearest = candidates.iter().find(|(port, _)| is_physical(port));
        if let Some(&(_, nearest)) = nearest {
            candidates.retain(|(port, distance)| is_physical(port) && *distance == nearest);
        }
        candidates.into_iter().map(|(port, _)| port).collect()
    }

    /// Combines the link states of all interfaces of `ports` into the state of the uplink.
    fn evaluate(&self, ports: &[&Port], has_port: bool) -> Uplink {
        let interfaces: Vec<&Interface> = ports.iter().flat_map(|port| &port.interfaces).collect();
        let links: Vec<&Link> = interfaces.iter().map(|member| &member.link).collect();
        let faults: Vec<String> = interfaces
            .iter()
            .filter_map(|interface| self.format_fault(interface))
            .collect();
        let description = format_name_list(&faults);

        let state = if links.contains(&&Link::Up) {
            if faults.is_empty() {
                UplinkState::Up
            } else {
                UplinkState::Degraded(description)
            }
        } else if faults.len() < interfaces.len() {
            UplinkState::Unknown
        } else if links.iter().all(|link| matches!(link, Link::Error(_))) {
            UplinkState::Missing(description)
        } else {
            UplinkState::Down(description)
        };
        Uplink {
            state,
            interfaces: interfaces
                .iter()
                .map(|interface| interface.name.clone())
                .collect(),
            has_port,
        }
    }

    /// Returns `None` unless the interface is known to have failed.
    fn format_fault(&self, interface: &Interface) -> Option<String> {
        let name = &interface.name;
        match &interface.link {
            Link::Unknown | Link::Up => None,
            Link::NoLacpPartner if self.is_negotiating => None,
            Link::NoLacpPartner => Some(format!("{name} has no LACP partner")),
            Link::NoCarrier => Some(format!("{name} has no carrier")),
            Link::AdminDown => Some(format!("{name} is administratively down")),
            Link::Error(error) => Some(format!("{name} is unusable: {error}")),
        }
    }
}

fn missing(description: String) -> Uplink {
    Uplink {
        state: UplinkState::Missing(description),
        ..Uplink::default()
    }
}

/// Finds the port that has this name, or an interface with this name.
fn find_port<'a>(bridge: &'a Bridge, name: &str) -> Option<&'a Port> {
    bridge.ports.iter().find(|port| {
        port.name == name
            || port
                .interfaces
                .iter()
                .any(|interface| interface.name == name)
    })
}

fn find_bridge<'a>(links: &'a Links, interface: &str) -> Option<(&'a str, &'a Bridge)> {
    links
        .bridges
        .iter()
        .find(|(_, bridge)| find_port(bridge, interface).is_some())
        .map(|(name, bridge)| (name.as_str(), bridge))
}

fn is_physical(port: &Port) -> bool {
    let mut kinds = port.interfaces.iter().map(|interface| &interface.kind);
    port.interfaces.len() > 1 || kinds.any(|kind| *kind == InterfaceKind::Physical)
}
