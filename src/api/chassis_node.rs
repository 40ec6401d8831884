//! `OVNChassisNode`: the only channel between the controller and one node's agent.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::chassis::{BridgeMapping, DatapathType, EncapType, NodePhase, Role, is_false};
use crate::model::conditions::node::{CONTROLLER_READY, OVS_READY};
use crate::model::lists::{count, cut};
use crate::model::{names::ObjectKey, reason::Reason};

/// What one node is to be, and what it is.
///
/// The controller writes `spec` and `status.drain`; the node's agent writes the rest of `status`. Nobody else writes.
#[skip_serializing_none]
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ovn.openstack.c5c3.io",
    version = "v1alpha1",
    kind = "OVNChassisNode",
    shortname = "ocn",
    category = "ovn",
    namespaced,
    doc = "What one chassis node is to be, and what it is. Written by the controller and the node's agent; not for editing.",
    status = "OVNChassisNodeStatus",
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("self.metadata.name == self.spec.nodeName")
        .message("metadata.name must equal spec.nodeName"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.drain.phase"),
    printcolumn(name = "Role", type_ = "string", json_path = ".spec.role"),
    printcolumn(name = "Bindings", type_ = "integer", json_path = ".status.drain.remainingBindings"),
    printcolumn(name = "Applied", type_ = "string", json_path = ".status.conditions[?(@.type==\"Applied\")].status"),
    printcolumn(name = "OVS", type_ = "string", json_path = ".status.conditions[?(@.type==\"OVSReady\")].status"),
    printcolumn(name = "Controller", type_ = "string", json_path = ".status.conditions[?(@.type==\"ControllerReady\")].status"),
    printcolumn(name = "Checks", type_ = "string", json_path = ".status.conditions[?(@.type==\"ChecksPassed\")].status"),
    printcolumn(name = "Workloads", type_ = "integer", json_path = ".status.workloads"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.drain.reason", priority = "1"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.drain.message", priority = "1"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisNodeSpec {
    /// Name of the OVNChassis, in the same namespace, that owns the node.
    pub chassis_name: String,
    /// Name of the Node.
    pub node_name: String,
    /// The id under which the node registers. Unset until it is known: a node may bring one along.
    #[serde(rename = "systemID")]
    pub system_id: Option<String>,
    /// `Gateway`, `Chassis` or `None`: what the labels ask for, as far as it may happen now.
    #[serde(default)]
    pub role: Role,
    /// A gateway that has to be without gateway traffic for the time being.
    #[serde(default, skip_serializing_if = "is_false")]
    pub park: bool,
    /// Announce `enable-chassis-as-gw`.
    #[serde(default)]
    pub gateway: bool,
    /// The machine (`status.nodeInfo.systemUUID` of the Node): it may come back under another name.
    pub machine: Option<String>,
    /// Physical networks and their bridges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub bridge_mappings: Vec<BridgeMapping>,
    /// Tunnel protocol.
    #[serde(default)]
    pub encap_type: EncapType,
    /// The Node's first `InternalIP`.
    #[serde(rename = "nodeIP")]
    pub node_ip: Option<String>,
    /// The tunnel address is the node's own in one of these networks. Empty: `nodeIP`.
    #[serde(rename = "encapCIDRs", default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub encap_cidrs: Vec<String>,
    /// Availability zones, in the order of the alphabet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub availability_zones: Vec<String>,
    /// Extra tokens of `ovn-cms-options`. Of two with the same name, the later one applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub cms_options: Vec<String>,
    /// The configured hostname. Unset: the one from before a migration, or else `nodeName`.
    pub hostname: Option<String>,
    /// More keys of `external_ids`.
    #[serde(
        rename = "externalIDs",
        default,
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub external_ids: BTreeMap<String, String>,
    /// More keys of `other_config`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_config: BTreeMap<String, String>,
    /// Threads that check and expire the flows of the datapath. Unset: 2, unless the node has another number already.
    pub revalidator_threads: Option<i64>,
    /// The administrator agrees that settings of an earlier installation are overwritten.
    #[serde(default, skip_serializing_if = "is_false")]
    pub overwrite_settings: bool,
    /// Where ovn-controller finds the Southbound database. Unset while the central is not ready.
    pub ovn_remote: Option<String>,
    /// `ovnRemote` before its DNS names were resolved. On a migrated node, this value does not
    /// count as a differing setting.
    pub unresolved_remote: Option<String>,
    /// Milliseconds of silence after which ovn-controller probes the Southbound database.
    #[serde(default)]
    pub remote_probe_interval_ms: i64,
    /// Datapath of the bridges.
    #[serde(default)]
    pub datapath_type: DatapathType,
    /// Hash over everything above that the agent applies.
    #[serde(default)]
    pub config_hash: String,
    /// OVN version of northd, such as `25.03.1`, for the condition `VersionsCompatible`.
    pub northd_version: Option<String>,
    /// It is the node's turn in a rollout: which standby pods may take over.
    pub handover: Option<Handover>,
    /// The node has a certificate of its own for the Southbound database.
    pub certificate: Option<NodeCertificate>,
}

impl OVNChassisNode {
    /// The key of its OVNChassis.
    pub fn owner(&self) -> ObjectKey {
        ObjectKey::new(
            self.metadata.namespace.clone().unwrap_or_default(),
            &self.spec.chassis_name,
        )
    }

    /// `status.drain`. It is empty until the controller has written it.
    pub fn drain(&self) -> &DrainReport {
        static EMPTY: LazyLock<DrainReport> = LazyLock::new(DrainReport::default);
        self.status
            .as_ref()
            .and_then(|status| status.drain.as_ref())
            .unwrap_or(&EMPTY)
    }

    pub fn phase(&self) -> NodePhase {
        self.drain().phase.unwrap_or_default()
    }

    /// Why the node is in its phase. None if no reason is written yet, or only a newer version knows it.
    pub fn reason(&self) -> Option<Reason> {
        self.drain().reason.as_ref()?.parse().ok()
    }

    /// The conditions that the agent reported last.
    pub fn conditions(&self) -> &[Condition] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.conditions)
    }

    pub fn condition(&self, type_: &str) -> Option<&Condition> {
        self.conditions()
            .iter()
            .find(|condition| condition.type_ == type_)
    }

    /// What the node's own database holds. None before the agent's first report.
    pub fn observed(&self) -> Option<&ObservedSettings> {
        self.status.as_ref()?.observed.as_ref()
    }

    /// Whether the agent found `enable-chassis-as-gw` on the node.
    pub fn has_gateway_flag(&self) -> bool {
        self.observed().is_some_and(|observed| observed.gateway)
    }

    /// Whether the agent has applied settings with the current hash.
    pub fn has_settings(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.applied_hash.as_ref() == Some(&self.spec.config_hash))
    }

    /// Whether the agent reports that the daemons run with the current settings.
    pub fn is_ready(&self) -> bool {
        let is_true = |type_| {
            self.condition(type_)
                .is_some_and(|condition| condition.status == "True")
        };
        self.has_settings() && is_true(OVS_READY) && is_true(CONTROLLER_READY)
    }
}

/// A node's own certificate and what belongs to it. None of this is secret: the key never leaves the node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeCertificate {
    /// Who signs it. The agent asks for another certificate when this changes.
    pub issuer: String,
    /// CA certificates of the databases' servers, in PEM.
    pub authority: Option<String>,
    /// The certificate that was signed last, in PEM.
    pub signed: Option<String>,
}

/// Leave for standby pods to take over from the active ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// UIDs of the pods that may turn Ready and take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub grants: Vec<String>,
}

/// What the node is.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisNodeStatus {
    /// Hash of the settings that the agent applied last.
    pub applied_hash: Option<String>,
    /// Generation of the specification that `appliedHash` belongs to.
    pub observed_generation: Option<i64>,
    /// What the node's own database says.
    pub observed: Option<ObservedSettings>,
    /// The signing request (PKCS #10, in PEM) for the certificate that the agent waits for. Unset: it waits for none.
    pub certificate_request: Option<String>,
    /// `Applied`, `OVSReady`, `ControllerReady`, `CertificateReady` for a node with a certificate of its own, and `ChecksPassed`, which names common mistakes and on which nothing depends.
    /// `VersionsCompatible` is also only a warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// Versions of the daemons.
    pub versions: Option<NodeVersions>,
    /// Number of virtual machines on the node. They lose their network with the node's chassis
    /// role. Counted at most twice a minute.
    pub workloads: Option<i32>,
    /// The first 64 ports of these virtual machines: interfaces with `external_ids:iface-id` and
    /// `attached-mac` that are not of type `internal`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workload_ports: Vec<String>,
    /// The first 64 such interfaces of type `internal`. They belong to services on the host, like
    /// Octavia's `o-hm0`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub internal_ports: Vec<String>,
    /// UID of the pod whose agent says all this. Once another pod has taken over, it is about one that is gone.
    pub reported_by: Option<String>,
    /// Where the node is on its way; written by the controller.
    pub drain: Option<DrainReport>,
}

impl OVNChassisNodeStatus {
    /// Describes what loses its network if the node leaves: one item for the virtual machines and
    /// one for the internal ports, where there are any.
    pub fn describe_workloads(&self) -> Vec<String> {
        let mut items = Vec::new();
        if let Some(number) = self.workloads.filter(|number| *number > 0) {
            let machines = count(number.unsigned_abs() as usize, "virtual machine");
            items.push(machines + &port_list(&self.workload_ports));
        }
        if !self.internal_ports.is_empty() {
            let ports = count(self.internal_ports.len(), "internal port");
            items.push(ports + &port_list(&self.internal_ports));
        }
        items
    }
}

/// Formats names as ` (tap1, tap2)`, cut to a few lines. Empty if there are none.
fn port_list(names: &[String]) -> String {
    const MAX_BYTES: usize = 256;
    if names.is_empty() {
        return String::new();
    }
    format!(" ({})", cut(&names.join(", "), MAX_BYTES))
}

/// `Open_vSwitch.external_ids` as far as they matter here.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ObservedSettings {
    /// `system-id`; unset when the database holds none.
    #[serde(rename = "systemID")]
    pub system_id: Option<String>,
    /// `enable-chassis-as-gw` is among `ovn-cms-options`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway: bool,
    /// `hostname`.
    pub hostname: Option<String>,
    /// `ovn-remote`.
    pub ovn_remote: Option<String>,
    /// `ovn-encap-type`.
    pub encap_type: Option<String>,
    /// `ovn-encap-ip`.
    #[serde(rename = "encapIP")]
    pub encap_ip: Option<String>,
    /// `ovn-bridge-mappings`.
    pub bridge_mappings: Option<String>,
    /// `ovn-cms-options`, whole.
    pub cms_options: Option<String>,
}

/// Versions of what runs on the node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeVersions {
    /// Of Open vSwitch.
    pub ovs: Option<String>,
    /// Of OVN.
    pub ovn: Option<String>,
    /// Of the agent.
    pub agent: Option<String>,
}

/// Where the node is on its way.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainReport {
    /// The phase.
    pub phase: Option<NodePhase>,
    /// Why, in one word.
    pub reason: Option<String>,
    /// Why, for people.
    pub message: Option<String>,
    /// Gateway ports whose binding is still on the node.
    pub remaining_bindings: Option<i32>,
    /// Ports that it is about, at most 64 of them: those that are still here, or that are left without any gateway.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// The gateway ports that a gateway carries now, by who would take them over. At most 1,000 names in all; written at most
    /// twice a minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateway_ports: Vec<GatewayPorts>,
    /// When the phase last changed.
    pub last_transition_time: Option<Time>,
    /// Both databases confirmed that the node has no gateway duties; until it has the role again.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway_evacuated: bool,
    /// What the last drain did, for people, as `1 port moved to node-b, 2 Northbound rows removed`.
    pub result: Option<String>,
    /// What went wrong. Nothing is tried again before its Job is deleted or the labels change.
    pub failure: Option<DrainFailure>,
}

/// Gateway ports with one successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewayPorts {
    /// The node that would take them over, or the system-id of a chassis that is no node. Unset: nobody could.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// How many.
    pub count: i32,
    /// Their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    pub ports: Vec<String>,
}

/// A drain that failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainFailure {
    /// Name of the Job that stands for it.
    pub job: String,
    /// Its uid: another Job of the same name is a new try.
    pub uid: String,
    /// Why, in one word.
    pub reason: String,
    /// Why, for people.
    pub message: String,
    /// What the node was to be then.
    #[serde(default)]
    pub role: Role,
}
