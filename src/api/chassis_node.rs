//! The `OVNChassisNode` resource, the only channel between the controller and a node's agent.

use std::sync::LazyLock;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::chassis::DatapathType;
use super::chassis_status::{NodePhase, Role};
use super::revision::{RevisionState, RevisionStatus, SharedSettings};
use super::serialization::is_false;
use crate::model::conditions::node::{CONTROLLER_READY, HEALTH, OVS_READY};
use crate::model::lists::{format_count, truncate_text};
use crate::model::names::{FINALIZER, ObjectKey};
use crate::model::reason::Reason;

/// The desired state of one chassis node.
///
/// The controller writes `spec` and `status.drain`, and the node's agent writes the rest of
/// `status`. No other client should modify this object.
#[skip_serializing_none]
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ovn.openstack.c5c3.io",
    version = "v1alpha1",
    kind = "OVNChassisNode",
    shortname = "ocn",
    category = "ovn",
    namespaced,
    doc = "The desired and observed state of one chassis node. Managed by the controller and the \
        node's agent; do not edit.",
    status = "OVNChassisNodeStatus",
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("self.metadata.name == self.spec.nodeName")
        .message("metadata.name must equal spec.nodeName"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.drain.phase"),
    printcolumn(name = "Role", type_ = "string", json_path = ".spec.role"),
    printcolumn(
        name = "Bindings",
        type_ = "integer",
        json_path = ".status.drain.remainingBindings"
    ),
    printcolumn(
        name = "Applied",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Applied\")].status"
    ),
    printcolumn(
        name = "OVS",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"OVSReady\")].status"
    ),
    printcolumn(
        name = "Controller",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"ControllerReady\")].status"
    ),
    printcolumn(
        name = "Uplinks",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"UplinksReady\")].status"
    ),
    printcolumn(
        name = "Tunnels",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"TunnelsReady\")].status"
    ),
    printcolumn(
        name = "Checks",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"ChecksPassed\")].status"
    ),
    printcolumn(name = "Workloads", type_ = "integer", json_path = ".status.workloads"),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.drain.reason",
        priority = "1"
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.drain.message",
        priority = "1"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisNodeSpec {
    /// Name of the OVNChassis, in the same namespace, that owns the node.
    pub chassis_name: String,
    /// Name of the Node.
    pub node_name: String,
    /// The system-id under which the node registers. Unset until the agent has reported whether the
    /// node already has one.
    #[serde(rename = "systemID")]
    pub system_id: Option<String>,
    /// The role that the node's labels select, subject to the disruption budget and the drain
    /// policy: `Gateway`, `Chassis` or `None`.
    #[serde(default)]
    pub role: Role,
    /// Whether gateway traffic must be temporarily moved off the node.
    #[serde(default, skip_serializing_if = "is_false")]
    pub park: bool,
    /// Whether to set `enable-chassis-as-gw`.
    #[serde(default)]
    pub gateway: bool,
    /// The Node's `status.nodeInfo.systemUUID`. Identifies a machine that rejoins under another
    /// name.
    pub machine: Option<String>,
    /// The Node's annotation `ovn.openstack.c5c3.io/uplinks`, which overrides the interfaces in
    /// `bridgeMappings`. The agent validates it.
    pub uplink_overrides: Option<String>,
    /// The Node's first `InternalIP`.
    #[serde(rename = "nodeIP")]
    pub node_ip: Option<String>,
    /// Hostname of the chassis. If unset, a migrated chassis keeps its hostname and any other uses
    /// `nodeName`.
    pub hostname: Option<String>,
    /// Whether the settings of a previous installation may be overwritten.
    #[serde(default, skip_serializing_if = "is_false")]
    pub overwrite_settings: bool,
    /// Datapath of the bridges.
    #[serde(default)]
    pub datapath_type: DatapathType,
    /// Hash of the settings that the agent applies.
    #[serde(default)]
    pub config_hash: String,
    /// OVN version of northd, such as `25.03.1`, for the condition `VersionsCompatible`.
    pub northd_version: Option<String>,
    /// Set while the node has a rollout slot.
    pub handover: Option<Handover>,
    /// Set if the node uses a per-node certificate for the Southbound database.
    pub certificate: Option<NodeCertificate>,
    /// The node's revision of the settings that all nodes share.
    #[serde(flatten)]
    pub settings: SharedSettings,
    /// Whether to apply this revision without verifying it, and never to revert it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub skip_verification: bool,
}

impl OVNChassisNode {
    /// The key of the owning OVNChassis.
    pub fn owner(&self) -> ObjectKey {
        ObjectKey::new(
            self.metadata.namespace.clone().unwrap_or_default(),
            &self.spec.chassis_name,
        )
    }

    /// Whether it has an owner reference, which `--cascade=orphan` removes.
    pub fn has_owner(&self) -> bool {
        !self.owner_references().is_empty()
    }

    /// Whether the controller has stopped managing the node after `--cascade=orphan`.
    pub fn is_detached(&self) -> bool {
        !self.has_owner() && !self.has_finalizer()
    }

    /// Whether it has the controller's finalizer.
    pub fn has_finalizer(&self) -> bool {
        self.finalizers().iter().any(|name| name == FINALIZER)
    }

    /// `status.drain`. It is empty until the controller has written it.
    pub fn drain(&self) -> &DrainReport {
        static EMPTY: LazyLock<DrainReport> = LazyLock::new(DrainReport::default);
        self.status
            .as_ref()
            .and_then(|status| status.drain.as_ref())
            .unwrap_or(&EMPTY)
    }

    /// The current phase, or `Pending` if the controller has not written one.
    pub fn phase(&self) -> NodePhase {
        self.drain().phase.unwrap_or_default()
    }

    /// The reason for the current phase. `None` if it is unset or unknown to this version.
    pub fn reason(&self) -> Option<Reason> {
        self.drain().reason.as_ref()?.parse().ok()
    }

    /// Why the node's ports did not return to it, if it stays parked for that reason.
    pub fn failed_return(&self) -> Option<&String> {
        let id = self.spec.system_id.as_ref().filter(|_| !self.spec.park)?;
        let mut failures = self.drain().failed_successors.iter();
        Some(&failures.find(|failure| failure.system_id == *id)?.message)
    }

    /// Whether there is a [`Self::failed_return`].
    pub fn has_failed_return(&self) -> bool {
        self.failed_return().is_some()
    }

    /// The conditions that the agent last reported.
    pub fn conditions(&self) -> &[Condition] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.conditions)
    }

    /// The condition of the given type.
    pub fn condition(&self, type_: &str) -> Option<&Condition> {
        self.conditions()
            .iter()
            .find(|condition| condition.type_ == type_)
    }

    /// The settings in the node's local database. `None` before the agent's first report.
    pub fn observed(&self) -> Option<&ObservedSettings> {
        self.status.as_ref()?.observed.as_ref()
    }

    /// Whether the agent found `enable-chassis-as-gw` on the node.
    pub fn has_gateway_flag(&self) -> bool {
        self.observed().is_some_and(|observed| observed.gateway)
    }

    /// Whether the agent has applied settings with the current hash.
    pub fn has_current_settings(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.applied_hash.as_ref() == Some(&self.spec.config_hash))
    }

    /// Whether the agent reports the node as healthy with the current settings.
    pub fn is_ready(&self) -> bool {
        let state = self.revision_status().map(|revision| revision.state);
        let is_reverted = matches!(
            state,
            Some(RevisionState::Failed | RevisionState::Inconclusive)
        );
        self.has_current_settings() && !is_reverted && self.is_healthy()
    }

    /// Whether the daemons run, and the agent reports no failed uplinks or tunnels.
    pub fn is_healthy(&self) -> bool {
        self.is_condition_true(OVS_READY)
            && self.is_condition_true(CONTROLLER_READY)
            && self.health_failures().next().is_none()
    }

    /// The health conditions that are not true, starting with the most fundamental one.
    pub fn health_failures(&self) -> impl Iterator<Item = &Condition> {
        HEALTH
            .iter()
            .filter_map(|type_| self.condition(type_))
            .filter(|condition| condition.status != "True")
    }

    /// `status.failedNetworks`.
    pub fn failed_networks(&self) -> &[String] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.failed_networks)
    }

    /// `status.usedNetworks`.
    pub fn used_networks(&self) -> &[String] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.used_networks)
    }

    /// `status.passedBarrier`, or 0 if it is unset.
    pub fn passed_barrier(&self) -> i64 {
        let status = self.status.as_ref();
        status.and_then(|status| status.passed_barrier).unwrap_or(0)
    }

    /// `status.revision`.
    pub fn revision_status(&self) -> Option<&RevisionStatus> {
        self.status.as_ref()?.revision.as_ref()
    }

    fn is_condition_true(&self, type_: &str) -> bool {
        self.condition(type_)
            .is_some_and(|condition| condition.status == "True")
    }
}

/// A per-node certificate. Contains no secrets: the private key never leaves the node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeCertificate {
    /// The issuer of the certificate. The agent requests a new certificate when this changes.
    pub issuer: String,
    /// PEM-encoded CA certificates of the database servers.
    pub authority: Option<String>,
    /// The most recently issued certificate, PEM-encoded.
    pub signed: Option<String>,
}

/// A rollout slot: permission to replace the node's pods, or to change its shared settings.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// Name of the settings revision that the slot is for. Unset if it is for pods.
    pub revision: Option<String>,
    /// When the node last got a grant or new settings.
    pub last_change_time: Option<Time>,
    /// UIDs of the pods that may become ready and take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub grants: Vec<String>,
    /// The failures that the node had before the handover, such as `TunnelsReady` or
    /// `UplinksReady/physnet1`. Any other failure stops the rollout.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 68))]
    pub prior_failures: Vec<String>,
}

/// The observed state of one chassis node.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisNodeStatus {
    /// Hash of the settings that the agent last applied.
    pub applied_hash: Option<String>,
    /// The generation of the spec that `appliedHash` corresponds to.
    pub observed_generation: Option<i64>,
    /// The settings in the node's local Open vSwitch database.
    pub observed: Option<ObservedSettings>,
    /// PEM-encoded PKCS #10 request for the certificate that the agent is waiting for, if any.
    pub certificate_request: Option<String>,
    /// The agent's latest observations: `Applied`, `OVSReady`, `ControllerReady`, `UplinksReady`,
    /// `TunnelsReady` and, with a per-node certificate, `CertificateReady`. `ChecksPassed` reports
    /// common misconfigurations; like `VersionsCompatible`, it is informational only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// The physical networks that the node needs but cannot reach, because their uplinks are down
    /// or missing. See the condition `UplinksReady`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_networks: Vec<String>,
    /// The physical networks that OVN has connected on this node, because a local workload or
    /// gateway port uses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used_networks: Vec<String>,
    /// The result of verifying the latest revision of the shared settings.
    pub revision: Option<RevisionStatus>,
    /// Versions of the daemons.
    pub versions: Option<NodeVersions>,
    /// Number of virtual machines on the node. They lose connectivity if the node stops being a
    /// chassis. Updated at most twice a minute, except that the first one is reported promptly.
    pub workloads: Option<i32>,
    /// The first 64 ports of these virtual machines: interfaces with `external_ids:iface-id` and
    /// `attached-mac` that are not of type `internal`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workload_ports: Vec<String>,
    /// The first 64 such interfaces of type `internal`. They belong to services on the host, like
    /// Octavia's `o-hm0`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub internal_ports: Vec<String>,
    /// The latest `drain.barrier` after which ovn-controller was idle.
    pub passed_barrier: Option<i64>,
    /// UID of the pod whose agent reported this status. If another pod has taken over since, the
    /// status is stale.
    pub reported_by: Option<String>,
    /// The node's lifecycle phase and drain progress. Written by the controller.
    pub drain: Option<DrainReport>,
}

impl OVNChassisNodeStatus {
    /// Describes what loses its network if the node leaves: one item for the virtual machines and
    /// one for the internal ports, where there are any.
    pub fn describe_workloads(&self) -> Vec<String> {
        let mut items = Vec::new();
        if let Some(number) = self.workloads.filter(|number| *number > 0) {
            let machines = format_count(number.unsigned_abs() as usize, "virtual machine");
            items.push(machines + &format_port_list(&self.workload_ports));
        }
        if !self.internal_ports.is_empty() {
            let ports = format_count(self.internal_ports.len(), "internal port");
            items.push(ports + &format_port_list(&self.internal_ports));
        }
        items
    }
}

/// Formats names as ` (tap1, tap2)`, cut to a few lines. Empty if there are none.
fn format_port_list(names: &[String]) -> String {
    const MAX_BYTES: usize = 256;
    if names.is_empty() {
        return String::new();
    }
    format!(" ({})", truncate_text(&names.join(", "), MAX_BYTES))
}

/// The relevant `external_ids` of the node's `Open_vSwitch` row.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ObservedSettings {
    /// The value of `system-id`, if any.
    #[serde(rename = "systemID")]
    pub system_id: Option<String>,
    /// Whether `ovn-cms-options` contains `enable-chassis-as-gw`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway: bool,
    /// The value of `hostname`.
    pub hostname: Option<String>,
    /// The value of `ovn-remote`.
    pub ovn_remote: Option<String>,
    /// The value of `ovn-encap-type`.
    pub encap_type: Option<String>,
    /// The value of `ovn-encap-ip`.
    #[serde(rename = "encapIP")]
    pub encap_ip: Option<String>,
    /// The value of `ovn-bridge-mappings`.
    pub bridge_mappings: Option<String>,
    /// The full value of `ovn-cms-options`.
    pub cms_options: Option<String>,
}

/// Versions of the software on the node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeVersions {
    /// Version of Open vSwitch.
    pub ovs: Option<String>,
    /// Version of OVN.
    pub ovn: Option<String>,
    /// Version of the agent.
    pub agent: Option<String>,
}

/// The lifecycle phase and drain progress of a node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainReport {
    /// The current phase.
    pub phase: Option<NodePhase>,
    /// Machine-readable, CamelCase reason for the phase.
    pub reason: Option<String>,
    /// Human-readable details about the phase.
    pub message: Option<String>,
    /// Number of gateway ports that are still bound to the node.
    pub remaining_bindings: Option<i32>,
    /// Up to 64 affected ports: those still bound to the node, or those left without a gateway.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// The gateway ports that the node currently hosts, grouped by successor. Lists at most 1,000
    /// names in total. Updated at most every two seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateway_ports: Vec<GatewayPorts>,
    /// Incremented before gateway ports move from or to the node. They move once the agent has
    /// copied the number to `passedBarrier`.
    pub barrier: Option<i64>,
    /// The chassis that did not claim the ports of the current move, which was therefore undone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_successors: Vec<FailedSuccessor>,
    /// Time of the last phase change.
    pub last_transition_time: Option<Time>,
    /// Whether both databases confirmed that the node has no gateway assignments. Reset when the
    /// node becomes a gateway again.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway_evacuated: bool,
    /// Human-readable summary of the last drain, such as `1 port moved to node-b, 2 Northbound rows
    /// removed`.
    pub result: Option<String>,
    /// Set if the drain failed. It is not retried until its Job is deleted or the node's labels
    /// change.
    pub failure: Option<DrainFailure>,
}

/// Gateway ports that have the same successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewayPorts {
    /// The node that would take over the ports, or the system-id of a chassis that is not a node.
    /// Unset if there is no successor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// If there is no successor because other gateways are unhealthy, their names and the causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Number of ports.
    pub count: i32,
    /// Names of the ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    pub ports: Vec<String>,
}

/// A chassis that did not claim gateway ports. It is tried again once `park` or `health` changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailedSuccessor {
    /// The system-id of the chassis. It is the node's own if its ports did not return.
    #[serde(rename = "systemID")]
    pub system_id: String,
    /// Human-readable name of the chassis, and the ports.
    pub message: String,
    /// The node's `spec.park` at that time.
    #[serde(default, skip_serializing_if = "is_false")]
    pub park: bool,
    /// Hash of the health that the chassis reported at that time.
    pub health: String,
}

/// A failed drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainFailure {
    /// Name of the Job that represents the drain.
    pub job: String,
    /// UID of the Job. A new Job with the same name is a new attempt.
    pub uid: String,
    /// Machine-readable, CamelCase reason for the failure.
    pub reason: String,
    /// Human-readable details about the failure.
    pub message: String,
    /// The node's desired role at the time of the failure.
    #[serde(default)]
    pub role: Role,
}
