//! What works on the node, and what has stopped working since a baseline. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::{ProbeState, ProbeStatus};
use ovn_chassis_runtime::ops::PolicyTimer;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// How long new settings must run without a symptom. Other nodes have to react to some of them, as
/// to a new tunnel address, and BFD shows the result only seconds later.
pub const VERIFICATION_PERIOD: PolicyTimer =
    PolicyTimer::new("VERIFICATION_PERIOD", Duration::from_secs(15));
/// Losing fewer OpenFlow rules than this is not a symptom, even if it is more than half of them.
const MIN_LOST_RULES: u64 = 50;

/// What works on the node at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Signals {
    /// `ovsdb-server` and `ovs-vswitchd` respond.
    pub is_ovs_running: bool,
    pub is_controller_running: bool,
    /// `ovn-controller` is connected to the Southbound database.
    pub is_connected: bool,
    /// The node is a candidate for gateway ports. The alias is its name in format 1.
    #[serde(alias = "hasGatewayFlag")]
    pub has_gateway_rows: bool,
    /// Whether a logical switch or router is local to the node. `None` if that is unknown.
    pub has_datapaths: Option<bool>,
    /// The `external_ids` that decide which other chassis the node has tunnels to, and how.
    pub tunnel_settings: BTreeMap<String, String>,
    /// The bridge of each physical network in the OVNChassis.
    pub listed_networks: BTreeMap<String, String>,
    /// The mapped physical networks, by name.
    pub networks: BTreeMap<String, Network>,
    /// OVN has enabled BFD on a tunnel.
    pub has_bfd_peers: bool,
    /// One of those sessions is up.
    pub has_bfd_session: bool,
    /// The number of OpenFlow rules on all bridges. Only the operator's agent has these two counts.
    pub rules: Option<u64>,
    /// The number of OpenFlow connections to all bridges.
    pub openflow_connections: Option<u64>,
    pub integration_bridge: String,
    /// The logical port of each workload that is plugged in, and whether OVN has bound it here.
    pub workloads: BTreeMap<String, bool>,
    /// The logical ports whose device `ovs-vswitchd` cannot open.
    pub failed_workloads: BTreeSet<String>,
    /// Descriptions of other faults. A key stays the same while the details change.
    pub faults: BTreeMap<String, String>,
}

/// The state of one physical network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Network {
    pub bridge: String,
    pub has_patch_port: bool,
    pub has_uplink: bool,
    pub probe: ProbeStatus,
}

/// The ways in which a change can break a node, starting with the most fundamental one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SymptomKind {
    OvsDown,
    ControllerDown,
    NotApplied,
    Disconnected,
    OpenFlowDisconnected,
    Fault,
    FlowsLost,
    BindingLost,
    UplinkLost,
    PatchPortLost,
    TunnelsLost,
}

/// Something that worked before the change, and does not now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    pub kind: SymptomKind,
    pub message: String,
    /// The logical ports of [`SymptomKind::BindingLost`].
    ports: Vec<String>,
}

impl Symptom {
    pub fn new(kind: SymptomKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            ports: Vec::new(),
        }
    }

    /// Whether a revert has removed this symptom. `remaining` are the symptoms in `current`.
    pub fn is_resolved(&self, remaining: &[Self], current: &Signals) -> bool {
        match self.kind {
            // A port that was deleted or has migrated also loses its binding, and is unplugged
            // later. Only a binding that returns shows that the revision was the cause.
            SymptomKind::BindingLost => self.ports.iter().any(|port| current.is_bound(port)),
            kind => remaining.iter().all(|symptom| symptom.kind != kind),
        }
    }
}

impl SymptomKind {
    /// Whether the symptom also appears when a workload or a gateway port leaves the node.
    fn depends_on_workloads(self) -> bool {
        matches!(
            self,
            Self::FlowsLost | Self::PatchPortLost | Self::TunnelsLost
        )
    }
}

impl Signals {
    /// Whether the node may be forwarding traffic. If not, a revision has nothing to break.
    pub fn may_forward(&self) -> bool {
        let mut networks = self.networks.values();
        let uses_uplink = networks.any(|network| network.has_uplink && network.has_patch_port);
        self.is_ovs_running && (self.is_connected || uses_uplink)
    }

    /// Returns as short JSON what still applies after a reboot, which stops the workloads.
    pub fn format_for_reboot(&self) -> String {
        // Only the keys of the faults are compared.
        let faults = self.faults.keys().map(|key| (key.clone(), String::new()));
        let mut copy = json!(Self {
            workloads: BTreeMap::new(),
            failed_workloads: BTreeSet::new(),
            faults: faults.collect(),
            ..self.clone()
        });
        for (name, network) in &self.networks {
            if network.probe.state != ProbeState::Answered
                && let Some(networks) = copy.get_mut("networks")
                && let Some(Value::Object(fields)) = networks.get_mut(name)
            {
                fields.remove("probe");
            }
        }
        copy.to_string()
    }

    /// Whether a workload or the gateway rows of the baseline `self` have left the node.
    pub fn has_lost_users(&self, current: &Self) -> bool {
        let mut workloads = self.workloads.keys();
        workloads.any(|port| !current.workloads.contains_key(port))
            || (self.has_gateway_rows && !current.has_gateway_rows)
    }

    /// Whether a symptom is no fault, given that users have left and `self` is the current state. A
    /// symptom that the change `may_have_caused` counts while any user is left.
    pub fn is_explained_by_lost_users(&self, kind: SymptomKind, may_have_caused: bool) -> bool {
        let is_unused = !self.has_bound_workload() && !self.has_gateway_rows;
        kind.depends_on_workloads() && (is_unused || !may_have_caused)
    }

    fn has_bound_workload(&self) -> bool {
        self.workloads.values().any(|is_bound| *is_bound)
    }

    fn is_bound(&self, port: &str) -> bool {
        self.workloads.get(port) == Some(&true)
    }

    /// Finds a daemon that ran in the baseline `self`, but not in `current`.
    pub fn find_stopped_daemon(&self, current: &Self) -> Option<Symptom> {
        if self.is_ovs_running && !current.is_ovs_running {
            let message = "Open vSwitch stopped responding";
            return Some(Symptom::new(SymptomKind::OvsDown, message));
        }
        if self.is_controller_running && !current.is_controller_running {
            let message = "ovn-controller stopped responding";
            return Some(Symptom::new(SymptomKind::ControllerDown, message));
        }
        None
    }

    /// Finds what worked in the baseline `self`, but not in `current`: one symptom per kind.
    pub fn find_losses(&self, current: &Self) -> Vec<Symptom> {
        let mut symptoms = Vec::new();
        if self.is_connected && current.is_controller_running && !current.is_connected {
            let message = "ovn-controller lost its connection to the Southbound database";
            symptoms.push(Symptom::new(SymptomKind::Disconnected, message));
        }
        symptoms.extend(self.find_lost_openflow_connections(current));
        symptoms.extend(self.find_new_fault(current));
        if let Some(name) = self.find_degraded_network(current, |network| network.has_uplink) {
            let message = format!("the physical network {name} lost its uplink");
            symptoms.push(Symptom::new(SymptomKind::UplinkLost, message));
        } else if let Some((name, bridge)) = self.find_lost_mapping(current) {
            let message = format!("{name}:{bridge} is no longer in ovn-bridge-mappings");
            symptoms.push(Symptom::new(SymptomKind::UplinkLost, message));
        } else if let Some(probe) = self.find_lost_answers(current) {
            symptoms.push(Symptom::new(
                SymptomKind::UplinkLost,
                probe.describe_failure(),
            ));
        }

        // The rest is derived from the Southbound database. Without a connection it was stale.
        if !self.is_connected {
            return symptoms;
        }
        symptoms.extend(self.find_lost_flows(current));
        symptoms.extend(self.find_lost_bindings(current));
        if let Some(name) = self.find_degraded_network(current, |network| network.has_patch_port) {
            let message = format!("OVN removed the patch port to the physical network {name}");
            symptoms.push(Symptom::new(SymptomKind::PatchPortLost, message));
        }
        // Under the same settings, a node has no peers left only if they were drained.
        let expects_sessions =
            current.has_bfd_peers || self.tunnel_settings != current.tunnel_settings;
        if self.has_bfd_session && expects_sessions && !current.has_bfd_session {
            let message = "no BFD session of the tunnels is up any more";
            symptoms.push(Symptom::new(SymptomKind::TunnelsLost, message));
        }
        symptoms
    }

    fn find_lost_flows(&self, current: &Self) -> Option<Symptom> {
        if let (Some(before), Some(after)) = (self.rules, current.rules)
            && after < before / 2
            && before - after >= MIN_LOST_RULES
        {
            let message = format!("the number of OpenFlow rules fell from {before} to {after}");
            return Some(Symptom::new(SymptomKind::FlowsLost, message));
        }
        let is_lost = self.has_datapaths == Some(true) && current.has_datapaths == Some(false);
        let message = "the Southbound database has no logical switch or router for this node";
        is_lost.then(|| Symptom::new(SymptomKind::FlowsLost, message))
    }

    /// Finds the workloads that were bound, and are now plugged in without a binding.
    fn find_lost_bindings(&self, current: &Self) -> Option<Symptom> {
        let plugged = current.workloads.keys();
        let lost = plugged.filter(|port| self.is_bound(port) && !current.is_bound(port));
        let ports: Vec<String> = lost.cloned().collect();

        let example = ports.first()?;
        let count = format_count(ports.len(), "workload port");
        Some(Symptom {
            kind: SymptomKind::BindingLost,
            message: format!("OVN removed the binding of {count}, such as {example}"),
            ports,
        })
    }

    /// Without these connections the existing flows stay, but `ovn-controller` claims no ports.
    fn find_lost_openflow_connections(&self, current: &Self) -> Option<Symptom> {
        let before = self.openflow_connections?;
        let after = current.openflow_connections?;
        // Other programs may have connections too.
        let is_lost = current.is_connected && after < before / 2;
        let message = "ovn-controller lost its OpenFlow connections to the integration bridge";
        is_lost.then(|| Symptom::new(SymptomKind::OpenFlowDisconnected, message))
    }

    fn find_new_fault(&self, current: &Self) -> Option<Symptom> {
        if !self.workloads.is_empty() && self.integration_bridge != current.integration_bridge {
            let message = format!(
                "ovn-controller no longer manages {}, which has the ports of the workloads",
                self.integration_bridge
            );
            return Some(Symptom::new(SymptomKind::Fault, message));
        }
        if let Some(example) = self.find_failed_workloads(current) {
            let message =
                format!("Open vSwitch lost the devices of all workloads, such as {example}");
            return Some(Symptom::new(SymptomKind::Fault, message));
        }
        let mut faults = current.faults.iter();
        let (_, message) = faults.find(|(key, _)| !self.faults.contains_key(*key))?;
        Some(Symptom::new(SymptomKind::Fault, message))
    }

    /// Returns one of the workloads, if several have lost their device and none is left. A virtual
    /// machine that stops loses its device too, so a single one shows no fault.
    fn find_failed_workloads<'a>(&self, current: &'a Self) -> Option<&'a String> {
        let ports = current.failed_workloads.iter();
        let mut failed = ports.filter(|port| self.is_bound(port));
        let example = failed.next()?;
        (failed.next().is_some() && !current.has_bound_workload()).then_some(example)
    }

    /// Finds the probe of a network that had answers, even if those came from another address.
    fn find_lost_answers<'a>(&self, current: &'a Self) -> Option<&'a ProbeStatus> {
        let mut probes = current.networks.values().map(|network| &network.probe);
        probes.find(|probe| {
            let before = self.networks.get(&probe.network);
            probe.state == ProbeState::Unanswered
                && before.is_some_and(|before| before.probe.state == ProbeState::Answered)
        })
    }

    /// Finds a mapping that has changed although the OVNChassis does not say so, or that has another
    /// name although OVN still uses the old one. OVN may take minutes to remove the patch port.
    fn find_lost_mapping(&self, current: &Self) -> Option<(&str, &str)> {
        for (name, before) in &self.networks {
            let bridge = current.networks.get(name).map(|network| &network.bridge);
            let listed = current.listed_networks.get(name);
            let is_listed = listed.is_some() || self.listed_networks.contains_key(name);
            let is_cut_off = before.has_patch_port && self.find_renamed(current, before).is_some();
            let is_announced = is_listed && bridge == listed && !is_cut_off;
            let is_intended = bridge == Some(&before.bridge) || is_announced;
            let matters = before.has_patch_port || (before.has_uplink && is_listed);
            if matters && !is_intended {
                return Some((name, &before.bridge));
            }
        }
        None
    }

    /// Finds the network that `current` maps to the bridge of `before` under a new name.
    fn find_renamed<'a>(&self, current: &'a Self, before: &Network) -> Option<&'a Network> {
        let networks = current.networks.iter();
        networks
            .filter(|(name, _)| !self.networks.contains_key(*name))
            .map(|(_, network)| network)
            .find(|network| network.bridge == before.bridge)
    }

    /// Keeps the networks that `earlier` has as listed, while they are mapped. A user removes a
    /// network from the OVNChassis before the pods change.
    pub fn keep_listed_networks(&mut self, earlier: &Self) {
        for (name, bridge) in &earlier.listed_networks {
            if self.networks.contains_key(name) && !self.listed_networks.contains_key(name) {
                self.listed_networks.insert(name.clone(), bridge.clone());
            }
        }
    }

    /// Finds a network that has lost `property`. A network that is gone together with its bridge
    /// was removed on purpose. If only the name is gone, it may have been mistyped.
    fn find_degraded_network(
        &self,
        current: &Self,
        property: fn(&Network) -> bool,
    ) -> Option<&str> {
        for (name, before) in &self.networks {
            let renamed = self.find_renamed(current, before);
            let after = current.networks.get(name).or(renamed);
            if property(before) && after.is_some_and(|after| !property(after)) {
                return Some(name);
            }
        }
        None
    }
}
