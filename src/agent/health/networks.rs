//! Tracks the uplink of each physical network, and computes the `UplinksReady` condition. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ovn_chassis_api::conditions::node::{self};
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{OVNChassisNode, OVNChassisNodeSpec, Role, parse_bridge_mappings};

use super::uplink::{UplinkQuery, UplinkState};
use crate::agent::apply::setting::Setting;
use crate::agent::check_result::CheckResult;
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::host::Address;
use crate::agent::observe::links::Links;

/// A failure is reported immediately, and any other change once it has lasted this long. This
/// limits the status updates that a flapping link causes.
pub(super) const STABLE_PERIOD: Duration = Duration::from_secs(5);

/// The uplink of one physical network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UplinkSummary {
    pub network: String,
    /// Whether the uplink can carry packets.
    pub is_up: bool,
    /// Whether OVN has connected the network's bridge, or the node is a gateway with an uplink.
    pub is_needed: bool,
    /// Whether OVN has connected the network's bridge.
    pub has_localnet_port: bool,
}

/// The networks that `ovn-controller` maps to bridges, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct Networks(BTreeMap<String, Network>);

#[derive(Debug, Clone, Default)]
struct Network {
    bridge: String,
    /// The reported state. It is unknown only until the first observation.
    state: UplinkState,
    /// A different state that is not reported yet, and when it was first observed.
    pending: Option<(UplinkState, Instant)>,
    interfaces: Vec<String>,
    /// Whether an uplink port has been seen on the bridge.
    had_port: bool,
    has_localnet_port: bool,
    is_needed: bool,
}

impl Network {
    /// Records an observation. Returns when it is due to be reported, if not yet.
    fn observe(&mut self, state: UplinkState, now: Instant) -> Option<Instant> {
        let pending = self.pending.take();
        if state == UplinkState::Unknown || state == self.state {
            return None;
        }

        let since = match pending {
            Some((pending, since)) if pending == state => since,
            _ => now,
        };
        let due_at = since + STABLE_PERIOD;
        let is_new_failure = state.is_failed() && !self.state.is_failed();
        // Only a network that `UplinksReady` already reports has its changes delayed.
        let is_reported = self.is_needed && self.state != UplinkState::Unknown;
        if is_reported && !is_new_failure && now < due_at {
            self.pending = Some((state, since));
            return Some(due_at);
        }
        self.state = state;
        None
    }

    /// Whether the node needs the network.
    ///
    /// A gateway port can be scheduled on a gateway at any time, so a gateway needs every network
    /// that should have an uplink. An unused mapping without one must not get the gateway parked.
    fn is_needed_by_node(&self, may_get_ports: bool, is_declared: bool) -> bool {
        let expects_uplink = is_declared || self.had_port || !self.interfaces.is_empty();
        self.has_localnet_port || (may_get_ports && expects_uplink)
    }
}

impl Networks {
    /// Restores the state from the condition in the status.
    pub(super) fn restore(chassis_node: &OVNChassisNode) -> Self {
        let reason = chassis_node
            .condition(node::UPLINKS_READY)
            .and_then(NodeReason::of);
        let mappings = chassis_node
            .observed()
            .and_then(|observed| observed.bridge_mappings.as_deref());

        let mut networks = BTreeMap::new();
        for (name, bridge) in parse_bridge_mappings(mappings.unwrap_or_default()) {
            let has_failed = chassis_node
                .failed_networks()
                .iter()
                .any(|failed| failed == name);
            let description = "the uplink had failed before the agent restarted".to_owned();
            let state = match reason {
                Some(NodeReason::UplinkMissing) if has_failed => UplinkState::Missing(description),
                _ if has_failed => UplinkState::Down(description),
                _ => UplinkState::Up,
            };
            let network = Network {
                bridge: bridge.to_owned(),
                state,
                is_needed: has_failed || reason == Some(NodeReason::UplinksUp),
                ..Network::default()
            };
            networks.insert(name.to_owned(), network);
        }
        Self(networks)
    }

    /// Records the state of the uplinks. Returns when the next change is due to be reported.
    pub(super) fn update(
        &mut self,
        spec: &OVNChassisNodeSpec,
        database: &LocalDatabase,
        links: &Links,
        addresses: &[Address],
        is_negotiating: bool,
        now: Instant,
    ) -> Option<Instant> {
        let declared = spec.declared_uplinks().unwrap_or_default();
        let may_get_ports = spec.role == Role::Gateway || Setting::Gateway.find(database).is_some();

        let mut previous = std::mem::take(&mut self.0);
        let mut due_times = Vec::new();
        for (name, bridge) in database.effective_bridge_mappings() {
            let mut network = previous.remove(name).unwrap_or_default();
            if network.bridge != bridge {
                bridge.clone_into(&mut network.bridge);
                network.had_port = false;
            }

            let query = UplinkQuery {
                links,
                addresses,
                bridge,
                declared: declared.get(name).copied(),
                had_port: network.had_port,
                is_negotiating,
            };
            let uplink = query.run();
            // An internal port looks like any other until its interface is known.
            network.had_port |= uplink.has_port && uplink.state != UplinkState::Unknown;
            network.interfaces = uplink.interfaces;
            due_times.extend(network.observe(uplink.state, now));

            network.has_localnet_port = links.has_localnet_port(bridge);
            let is_declared = declared.contains_key(name);
            network.is_needed = network.is_needed_by_node(may_get_ports, is_declared);
            self.0.entry(name.to_owned()).or_insert(network);
        }
        due_times.into_iter().min()
    }

    fn needed(&self) -> impl Iterator<Item = (&String, &Network)> {
        self.0.iter().filter(|(_, network)| network.is_needed)
    }

    pub(super) fn is_needed(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|network| network.is_needed)
    }

    pub(super) fn working_interfaces(&self, name: &str) -> &[String] {
        let network = self
            .0
            .get(name)
            .filter(|network| !network.state.is_failed());
        network.map_or(&[], |network| &network.interfaces)
    }

    /// The names of the needed networks whose uplink has failed.
    pub(super) fn failed(&self) -> Vec<String> {
        self.needed()
            .filter(|(_, network)| network.state.is_failed())
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub(super) fn find_unused_missing(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, network) in &self.0 {
            if let UplinkState::Missing(fault) = &network.state
                && !network.is_needed
            {
                problems.push(format!(
                    "workloads could not reach the physical network {name}: {fault}"
                ));
            }
        }
        problems
    }

    pub(super) fn summarize(&self) -> Vec<UplinkSummary> {
        self.0
            .iter()
            .filter(|(_, network)| network.state != UplinkState::Unknown)
            .map(|(name, network)| UplinkSummary {
                network: name.clone(),
                is_up: !network.state.is_failed(),
                is_needed: network.is_needed,
                has_localnet_port: network.has_localnet_port,
            })
            .collect()
    }

    /// Computes the `UplinksReady` condition from the needed networks.
    pub(super) fn check_result(&self) -> CheckResult {
        let mut reason = None;
        let mut failures = Vec::new();
        let mut working = Vec::new();
        for (name, network) in self.needed() {
            let (network_reason, fault) = match &network.state {
                UplinkState::Up => {
                    working.push(name.clone());
                    continue;
                }
                UplinkState::Degraded(fault) => {
                    working.push(format!("{name} (degraded: {fault})"));
                    continue;
                }
                // The network does not count as failed, but the node must not become a gateway yet.
                UplinkState::Unknown => (
                    NodeReason::UplinkDown,
                    "waiting for the state of the uplink",
                ),
                UplinkState::Down(fault) => (NodeReason::UplinkDown, fault.as_str()),
                UplinkState::Missing(fault) => (NodeReason::UplinkMissing, fault.as_str()),
            };
            reason.get_or_insert(network_reason);
            failures.push(format!("physical network {name}: {fault}"));
        }

        if let Some(reason) = reason {
            return CheckResult::new(false, reason, failures.join("; "));
        }
        if working.is_empty() {
            let message = "the node uses no physical network";
            return CheckResult::new(true, NodeReason::NoUplinksNeeded, message);
        }
        let message = format!("uplinks are up: {}", format_name_list(&working));
        CheckResult::new(true, NodeReason::UplinksUp, message)
    }
}
