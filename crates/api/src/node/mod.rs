//! The `OVNChassisNode` resource, the only channel between the controller and a node's agent.

pub mod announcement;
pub mod baseline;
pub mod gateway_flag;
pub mod lifecycle;
pub mod placement;
pub mod probe;
pub mod provisioned;
pub mod stop;
pub mod transfer;
pub mod tunnels;
pub mod update;
pub mod uplinks;

use std::net::IpAddr;
use std::sync::LazyLock;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use self::baseline::Baseline;
use self::gateway_flag::{GATEWAY_OPTION, GatewayFlag};
use self::lifecycle::Lifecycle;
use self::placement::ParkingCause;
use self::probe::{ProbeFailure, ProbeState, ProbeStatus};
use self::stop::{StopRequest, StopResponse};
use self::transfer::{MAX_TRANSFERS, TransferEndpoint, TransferResult};
use self::tunnels::{MAX_UNREACHABLE_PEERS, UnreachablePeer};
use self::update::{Change, NodeUpdate, PlannedRestart, UpdateHistory, UpdateStep};
use super::chassis::DatapathType;
use super::chassis::revision::{RevisionState, RevisionStatus, SharedSettings};
use super::chassis::status::{NodePhase, Role};
use super::serialization::is_false;
use crate::MAX_STATUS_NAME_LENGTH;
use crate::hash::sha256_hex;
use crate::lists::{format_count, truncate_text};
use crate::names::{FINALIZER, ObjectKey};
use crate::reason::Reason;

/// The desired state of one chassis node.
///
/// The controller writes `spec` and `status.lifecycle`, and the node's agent writes the rest of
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
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.lifecycle.phase"),
    printcolumn(name = "Role", type_ = "string", json_path = ".spec.role"),
    printcolumn(
        name = "Ports-Left",
        type_ = "integer",
        json_path = ".status.lifecycle.remainingBindings"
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
        name = "Update",
        type_ = "string",
        json_path = ".spec.currentUpdate.step",
        priority = "1"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.lifecycle.reason",
        priority = "1"
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.lifecycle.message",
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
    /// Whether the OVNChassis has `spec.externalPods`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub external: bool,
    /// The system-id under which the node registers. Unset until the agent has reported whether the
    /// node already has one.
    #[serde(rename = "systemID")]
    pub system_id: Option<String>,
    /// The role that the node's labels select, unless `blockedRemoval` is set: `Gateway`, `Chassis`
    /// or `None`.
    #[serde(default)]
    pub role: Role,
    /// Set while the node keeps a role that its labels no longer select.
    pub blocked_removal: Option<BlockedRemoval>,
    /// Set if the node lost its labels within an hour of another one. It then keeps its role until
    /// an administrator confirms the change, however long that takes.
    #[serde(default, skip_serializing_if = "is_false")]
    pub in_mass_removal: bool,
    /// When the node last gave up the gateway role, or left with workloads. Unset once it regains a
    /// role.
    pub removal_time: Option<Time>,
    #[serde(flatten)]
    pub gateway_flag: GatewayFlag,
    /// The Node's `status.nodeInfo.systemUUID`. Identifies a machine that rejoins under another
    /// name.
    pub machine: Option<String>,
    /// The Node's annotation `ovn.openstack.c5c3.io/uplinks`, which overrides the interfaces in
    /// `bridgeMappings`. The agent validates it.
    pub uplink_overrides: Option<String>,
    /// The Node's first `InternalIP`.
    #[serde(rename = "nodeIP")]
    pub node_ip: Option<String>,
    /// The Node's annotation `ovn.openstack.c5c3.io/hostname`, which overrides `hostnameTemplate`.
    /// The agent validates it.
    pub hostname_override: Option<String>,
    /// Whether the settings of a previous installation may be overwritten.
    #[serde(default, skip_serializing_if = "is_false")]
    pub overwrite_settings: bool,
    /// `spec.drain.transferConnections` of the OVNChassis.
    #[serde(default, skip_serializing_if = "is_false")]
    pub transfer_connections: bool,
    /// Datapath of the bridges.
    #[serde(default)]
    pub datapath_type: DatapathType,
    /// Hash of the settings that the agent applies.
    #[serde(default)]
    pub config_hash: String,
    /// OVN version of northd, such as `25.03.1`, for the condition `VersionsCompatible`.
    pub northd_version: Option<String>,
    /// Raft cluster ID of the Southbound database. When it changes, the agent lets `ovn-controller`
    /// accept the rebuilt database. It changes only once that has logical switches or routers.
    #[serde(rename = "southboundClusterID")]
    pub southbound_cluster_id: Option<String>,
    /// Set while a rollout updates the node.
    pub current_update: Option<NodeUpdate>,
    /// The results of the node's latest updates.
    #[serde(default, skip_serializing_if = "UpdateHistory::is_empty")]
    pub updates: UpdateHistory,
    /// Set if the node uses a per-node certificate for the Southbound database.
    pub certificate: Option<NodeCertificate>,
    /// The node's revision of the settings that all nodes share.
    #[serde(flatten)]
    pub settings: SharedSettings,
    /// The servers that `ovnRemote` currently resolves to, as a list with IP addresses. They are
    /// not part of the revision, and change without a verification. Defaults to `ovnRemote`.
    pub ovn_remote_members: Option<String>,
    /// Whether to apply this revision without verifying it, and never to revert it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub skip_verification: bool,
}

impl OVNChassisNodeSpec {
    /// Whether the node is a gateway, is about to become one, or has yet to give up its flag.
    pub fn is_gateway(&self) -> bool {
        self.role == Role::Gateway || self.gateway_flag.is_set()
    }

    /// The value for `external_ids:ovn-remote`.
    pub fn southbound_servers(&self) -> Option<&String> {
        let members = self.ovn_remote_members.as_ref();
        members.or(self.settings.ovn_remote.as_ref())
    }

    /// Hashes the settings that the agent applies into 16 hexadecimal digits. All other fields are
    /// excluded, so that changing them does not make the agent apply its settings again.
    ///
    /// The hash must be stable across releases, or an upgrade reconfigures every node. See
    /// the `chassis_node` snapshot in `tests/golden`.
    pub fn compute_config_hash(&self) -> String {
        let applied = Self {
            chassis_name: String::new(),
            node_name: String::new(),
            role: Role::default(),
            blocked_removal: None,
            in_mass_removal: false,
            removal_time: None,
            gateway_flag: self.gateway_flag.as_first_stored(),
            machine: None,
            node_ip: self
                .node_ip
                .clone()
                .filter(|_| self.settings.encap_cidrs.is_empty()),
            current_update: None,
            updates: Default::default(),
            northd_version: None,
            southbound_cluster_id: None,
            certificate: None,
            transfer_connections: false,
            config_hash: String::new(),
            ..self.clone()
        };
        // Serializing strings, numbers, booleans and lists cannot fail.
        let text = serde_json::to_string(&applied).unwrap_or_default();
        sha256_hex(&text, 16)
    }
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

    /// `status.lifecycle`. It is empty until the controller has written it.
    pub fn lifecycle(&self) -> &Lifecycle {
        static EMPTY: LazyLock<Lifecycle> = LazyLock::new(Lifecycle::default);
        self.status
            .as_ref()
            .and_then(|status| status.lifecycle.as_ref())
            .unwrap_or(&EMPTY)
    }

    /// The current phase, or `Pending` if the controller has not written one.
    pub fn phase(&self) -> NodePhase {
        self.lifecycle().phase.unwrap_or_default()
    }

    /// The reason for the current phase. `None` if it is unset or unknown to this version.
    pub fn reason(&self) -> Option<Reason> {
        self.lifecycle().reason.as_ref()?.parse().ok()
    }

    /// Whether the node may host gateway ports: it is a gateway, or it has gateway rows without
    /// that role, as the host of an external port may.
    pub fn may_host_ports(&self) -> bool {
        let has_rows = self.lifecycle().placement.has_gateway_rows;
        self.spec.gateway_flag.is_set() || (has_rows && !self.phase().forbids_gateway_flag())
    }

    /// Whether its gateway rows, if it has any, stay. Otherwise a drain removes them.
    pub fn keeps_rows(&self) -> bool {
        let is_or_was_gateway =
            self.spec.gateway_flag.is_set() || self.phase().forbids_gateway_flag();
        self.spec.role.keeps_rows(is_or_was_gateway)
    }

    /// Whether the node hosts gateway ports or soon may, and is not being drained.
    pub fn can_be_parked(&self) -> bool {
        self.spec.role == Role::Gateway || (self.keeps_rows() && self.may_host_ports())
    }

    /// Why the node is parked, if it is.
    pub fn parking_cause(&self) -> Option<ParkingCause> {
        Some(self.lifecycle().placement.parking.as_ref()?.cause)
    }

    /// Why the node's ports did not return to it, if it stays parked for that reason.
    pub fn failed_return(&self) -> Option<&String> {
        let id = self.spec.system_id.as_ref()?;
        let mut failures = self.lifecycle().placement.failed_successors.iter();
        Some(&failures.find(|failure| failure.system_id == *id)?.message)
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

    /// Whether the node may run a chassis other than that of `spec.systemID`, whose ports nothing
    /// moves. Only external daemons can: ours start with the system-id that they are given.
    pub fn may_run_unknown_chassis(&self) -> bool {
        let reported = self.observed().and_then(|found| found.system_id.as_ref());
        let has_changed = reported.is_some_and(|id| self.spec.system_id.as_ref() != Some(id));
        self.spec.external && (self.spec.system_id.is_none() || has_changed)
    }

    /// Whether the agent found `enable-chassis-as-gw` on the node.
    pub fn has_gateway_flag(&self) -> bool {
        self.observed()
            .is_some_and(ObservedSettings::has_gateway_flag)
    }

    /// Whether the agent has applied settings with the current hash.
    pub fn has_current_settings(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.applied_hash.as_ref() == Some(&self.spec.config_hash))
    }

    /// `status.failedNetworks`.
    pub fn failed_networks(&self) -> &[String] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.failed_networks)
    }

    /// `status.probes`.
    pub fn probes(&self) -> &[ProbeStatus] {
        self.status.as_ref().map_or(&[], |status| &status.probes)
    }

    /// The entry of `status.probes` for a physical network.
    pub fn probe(&self, network: &str) -> Option<&ProbeStatus> {
        self.probes().iter().find(|probe| probe.network == network)
    }

    /// The entry of `status.lifecycle.probeFailures` for a physical network, unless it is outdated.
    pub fn probe_failure(&self, network: &str) -> Option<&ProbeFailure> {
        let is_answered = self.probe(network)?.state == ProbeState::Answered;
        let mut failures = self.lifecycle().placement.probe_failures.iter();
        failures.find(|failure| failure.network == network && !is_answered)
    }

    /// `status.usedNetworks`.
    pub fn used_networks(&self) -> &[String] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.used_networks)
    }

    /// `status.unreachablePeers`.
    pub fn unreachable_peers(&self) -> &[UnreachablePeer] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.unreachable_peers)
    }

    /// `status.observedSyncGeneration`, or 0 if it is unset.
    pub fn observed_sync_generation(&self) -> i64 {
        let status = self.status.as_ref();
        status
            .and_then(|status| status.observed_sync_generation)
            .unwrap_or(0)
    }

    /// `status.stopRequest`.
    pub fn stop_request(&self) -> Option<StopRequest> {
        self.status.as_ref()?.stop_request
    }

    /// `status.lifecycle.stopResponse`, unless that is for an earlier run of the hook.
    pub fn stop_response(&self) -> Option<&StopResponse> {
        let response = self.lifecycle().placement.stop_response.as_ref()?;
        (response.id == self.stop_request()?.id).then_some(response)
    }

    /// Whether the node's agent has to take part in transfers of connections.
    pub fn transfers_connections(&self) -> bool {
        self.spec.transfer_connections && self.may_host_ports()
    }

    /// `spec.nodeIP`.
    pub fn ip(&self) -> Option<IpAddr> {
        self.spec.node_ip.as_ref()?.parse().ok()
    }

    /// `status.transferEndpoint`, while the node takes part in transfers.
    pub fn transfer_endpoint(&self) -> Option<&TransferEndpoint> {
        let endpoint = self.status.as_ref()?.transfer_endpoint.as_ref();
        endpoint.filter(|_| self.transfers_connections())
    }

    /// `status.failedTransferChecks`.
    pub fn failed_transfer_checks(&self) -> &[TransferResult] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.failed_transfer_checks)
    }

    /// `status.transferResults`.
    pub fn transfer_results(&self) -> &[TransferResult] {
        self.status
            .as_ref()
            .map_or(&[], |status| &status.transfer_results)
    }

    /// `status.revision`.
    pub fn revision_status(&self) -> Option<&RevisionStatus> {
        self.status.as_ref()?.revision.as_ref()
    }

    /// Whether the agent has restored its previous settings.
    pub fn has_reverted_settings(&self) -> bool {
        let state = self.revision_status().map(|revision| revision.state);
        matches!(
            state,
            Some(RevisionState::Failed | RevisionState::Inconclusive)
        )
    }

    /// Whether the operator needs the node's gateway ports to be elsewhere.
    pub fn must_park_for_restart(&self) -> bool {
        self.spec
            .current_update
            .as_ref()
            .is_some_and(|update| update.park)
    }

    /// The state of the operator's restart of the node, if there is one.
    pub fn planned_restart(&self) -> Option<PlannedRestart> {
        let update = self.spec.current_update.as_ref()?;
        let since = update.step_time.0;
        let state = self.revision_status().map(|revision| revision.state);
        let is_applying = !self.has_current_settings() || state == Some(RevisionState::Verifying);

        Some(match (update.step, update.change) {
            (UpdateStep::Staging, _) => return None,
            (UpdateStep::Parking, _) => PlannedRestart::Imminent,
            (UpdateStep::Verifying, Change::Settings) if is_applying => {
                PlannedRestart::Running(since)
            }
            (UpdateStep::Verifying, _) => PlannedRestart::Recovering(since),
            (UpdateStep::ReplacingOVS | UpdateStep::ReplacingController, _) => {
                PlannedRestart::Running(since)
            }
        })
    }

    /// `status.heartbeat`, or 0 if it is unset.
    pub fn heartbeat(&self) -> i64 {
        let status = self.status.as_ref();
        status.and_then(|status| status.heartbeat).unwrap_or(0)
    }

    /// `status.reportedBy`.
    pub fn reported_by(&self) -> Option<&String> {
        self.status.as_ref()?.reported_by.as_ref()
    }

    /// Whether the agent reports that the pod with this UID runs some of the node's daemons.
    pub fn is_served_by(&self, uid: &str) -> bool {
        self.status.as_ref().is_some_and(|status| {
            [&status.reported_by, &status.controller_pod]
                .into_iter()
                .any(|pod| pod.as_deref() == Some(uid))
        })
    }
}

/// Why a node keeps a role that its labels no longer select.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedRemoval {
    /// Machine-readable reason why the removal is blocked.
    pub reason: BlockedRemovalReason,
    /// Human-readable details, and how to unblock the removal.
    pub message: String,
    /// Up to 64 of the gateway ports that cannot move.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
}

/// Why the removal of a node's role is blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BlockedRemovalReason {
    LastGateway,
    SuccessorBusy,
    RemovalBlocked,
}

impl From<BlockedRemovalReason> for Reason {
    fn from(reason: BlockedRemovalReason) -> Self {
        match reason {
            BlockedRemovalReason::LastGateway => Self::LastGateway,
            BlockedRemovalReason::SuccessorBusy => Self::SuccessorBusy,
            BlockedRemovalReason::RemovalBlocked => Self::RemovalBlocked,
        }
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

/// The observed state of one chassis node.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisNodeStatus {
    /// Hash of the settings that the agent last applied.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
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
    /// The result of each `bridgeMappings[].probe`, if the node may host gateway ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub probes: Vec<ProbeStatus>,
    /// The physical networks that OVN has connected on this node, because a local workload or
    /// gateway port uses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used_networks: Vec<String>,
    /// The chassis to which a tunnel has not worked for ten seconds, if the node may host gateway
    /// ports. Includes nodes that are switched off. Lists the 64 most recent failures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_UNREACHABLE_PEERS))]
    pub unreachable_peers: Vec<UnreachablePeer>,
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
    /// Set if ports of workloads are plugged in, but OVN has bound none of them to the node.
    #[serde(default, skip_serializing_if = "is_false")]
    pub workloads_unbound: bool,
    /// The latest `lifecycle.syncGeneration` after which ovn-controller and ovs-vswitchd were idle,
    /// and `probes` was current.
    pub observed_sync_generation: Option<i64>,
    /// Set while the preStop hook of ovs-vswitchd or ovn-controller runs.
    pub stop_request: Option<StopRequest>,
    /// Set with `spec.transferConnections`, if the node may host gateway ports.
    pub transfer_endpoint: Option<TransferEndpoint>,
    /// The results of those `lifecycle.transfers` in which the node has received or counted
    /// connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_TRANSFERS))]
    pub transfer_results: Vec<TransferResult>,
    /// Those `lifecycle.transferChecks` in which the node could not have received connections,
    /// twice in a row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_TRANSFERS))]
    pub failed_transfer_checks: Vec<TransferResult>,
    /// What worked under the last pod that was ready. Set only in sidecar mode.
    pub baseline: Option<Baseline>,
    /// Incremented every ten seconds while `lifecycle.hasGatewayRows` is set.
    pub heartbeat: Option<i64>,
    /// UID of the pod whose agent reported this status. If another pod has taken over since, the
    /// status is stale.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub reported_by: Option<String>,
    /// UID of the pod whose ovn-controller `ControllerReady` is about. Unset in sidecar mode.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub controller_pod: Option<String>,
    /// The node's lifecycle phase and drain progress. Written by the controller.
    pub lifecycle: Option<Lifecycle>,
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
    /// Whether the options that `ovn-controller` uses contain `enable-chassis-as-gw`. If this is
    /// unset, `cmsOptions` decides.
    pub gateway_flag: Option<bool>,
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

impl ObservedSettings {
    /// Whether the node has `enable-chassis-as-gw`.
    pub fn has_gateway_flag(&self) -> bool {
        self.gateway_flag.unwrap_or_else(|| {
            let mut options = self.cms_options.iter().flat_map(|all| all.split(','));
            options.any(|option| option.trim() == GATEWAY_OPTION)
        })
    }
}

/// Versions of the software on the node.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeVersions {
    /// Version of Open vSwitch.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub ovs: Option<String>,
    /// Version of OVN.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub ovn: Option<String>,
    /// Version of the agent.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub agent: Option<String>,
}
