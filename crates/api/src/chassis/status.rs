//! The status of an `OVNChassis`, and the roles and phases of its nodes.

use std::collections::BTreeMap;

use derive_more::Display;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::rollout::RolloutStatus;
use crate::ids::as_argument;
use crate::serialization::is_false;

/// The observed state of an OVNChassis.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisStatus {
    /// The latest observations: `SpecAccepted`, `CentralReady`, `NodesReady`, `OVSReady`,
    /// `ControllerReady`, `UplinksReady`, `TunnelsReady`, `GatewaysReady`, `MaintenanceReady`,
    /// `RolloutReady`, `ObjectsReadable`, and `Ready`, which summarizes them. `VersionsCompatible`
    /// is a warning and does not affect `Ready`. `Reconciling` and `Stalled` are present only while
    /// they are True.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// The generation of the spec that this status reflects.
    pub observed_generation: Option<i64>,
    /// The Lease of the controller that writes this status, as `NAMESPACE/NAME`. The status is
    /// stale while that Lease is not being renewed.
    pub controller_lease: Option<String>,
    /// The image that all ready pods run.
    pub installed_image: Option<String>,
    /// Number of nodes that should run the daemons.
    #[serde(default)]
    pub desired_number_scheduled: i32,
    /// Number of nodes that are healthy and whose settings are applied.
    #[serde(default)]
    pub number_ready: i32,
    /// Name of a Secret in the same namespace with a client certificate for the databases. Other
    /// pods may mount it. This is the central's own Secret, so a new certificate appears in it
    /// before the controller has tested it.
    pub client_secret_name: Option<String>,
    /// Last known IP addresses of each DNS name in the database addresses. They stay in use while
    /// the name cannot be resolved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resolved_addresses: BTreeMap<String, Vec<String>>,
    /// One entry per node, sorted by name. An entry is removed once the node has left. See the
    /// OVNChassisNode of the same name for details.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub nodes: Vec<NodeRecord>,
    /// Nodes that were removed within the last 30 days. Used to detect if their rows reappear.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    #[schemars(length(max = 1000))]
    pub removed_nodes: Vec<RemovedNode>,
    /// The gateway ports that are bound nowhere, or to a node that does not forward.
    pub unavailable_ports: Option<UnavailablePorts>,
    /// Up to 64 tunnels that are down between two running nodes, or that cannot be created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_FAILED_TUNNELS))]
    pub failed_tunnels: Vec<FailedTunnel>,
    /// The desired, the last good and any failed revision of the settings and of the pods.
    pub rollout: Option<RolloutStatus>,
}

/// A summary of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeRecord {
    /// Name of the Node.
    pub name: String,
    /// The system-id under which the node registers in the Southbound database.
    #[serde(rename = "systemID", default, skip_serializing_if = "Option::is_none")]
    pub system_id: Option<String>,
    /// Whether the node is a gateway according to its last applied settings. Remains true until the
    /// databases confirm that it is drained.
    #[serde(rename = "gateway", default, skip_serializing_if = "is_false")]
    pub serves_as_gateway: bool,
    /// Hash of the settings that the node last applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
    /// Whether the databases confirmed that the node has no gateway assignments left.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway_evacuated: bool,
    /// Preserved for CobaltCore's operator, which sets it while the node may have fabric devices.
    #[serde(default, skip_serializing_if = "is_false")]
    pub fabric: bool,
    /// Whether the node is being deregistered because it lost its chassis label or was deleted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub leaving: bool,
}

/// The role of a node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum Role {
    /// The node is not, or no longer, a chassis.
    None,
    #[default]
    Chassis,
    Gateway,
}

impl Role {
    /// Whether a node with this role keeps its gateway rows, if it has any. The host of an external
    /// port has them without being a gateway, whereas a former gateway loses them.
    pub fn keeps_rows(self, is_or_was_gateway: bool) -> bool {
        match self {
            Self::Gateway => true,
            Self::Chassis => !is_or_was_gateway,
            Self::None => false,
        }
    }
}

/// The phase of a node in its lifecycle.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display,
)]
pub enum NodePhase {
    /// The agent has not applied the node's initial settings yet.
    #[default]
    Pending,
    /// The node has its desired role. Changing its settings does not change the phase.
    Active,
    /// Gateway ports are moving to other gateways. The node still advertises itself as a gateway.
    MovingTraffic,
    /// The node keeps its gateway rows but hosts no gateway traffic.
    Parked,
    /// The node's priorities are being restored, and its gateway ports are moving back.
    Returning,
    /// The agent is removing `enable-chassis-as-gw`, so that the CMS does not recreate the node's
    /// gateway rows.
    ClearingFlag,
    /// The node's gateway rows are being removed from the Northbound database.
    RemovingRows,
    /// Both databases confirmed that the node has no gateway assignments.
    Evacuated,
    /// The node's pods are terminating. A running ovn-controller would immediately recreate a
    /// deleted registration.
    Stopping,
    /// The chassis is being deleted from the Southbound database.
    Deregistering,
    /// The databases no longer refer to the node. Its OVNChassisNode can be deleted.
    Gone,
}

/// A node that was deregistered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RemovedNode {
    /// Name of the Node.
    pub name: String,
    /// The system-id whose rows were deleted.
    #[serde(rename = "systemID")]
    pub system_id: String,
    /// Time at which the rows were deleted.
    pub time: Time,
    /// Whether the node was drained as a gateway before it left.
    #[serde(rename = "gateway", default, skip_serializing_if = "is_false")]
    pub was_gateway: bool,
    /// Whether it left as a gateway or with workloads. For an hour, the next such node then needs a
    /// confirmation to leave.
    #[serde(default, skip_serializing_if = "is_false")]
    pub in_use: bool,
    /// Which rows of the chassis exist again, for example after a backup was restored: its
    /// `Registration` in the Southbound database, or else `GatewayRows` in the Northbound database.
    /// They are not deleted, because they may belong to another host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<ReturnedRows>,
}

/// Rows of a removed chassis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ReturnedRows {
    Registration,
    GatewayRows,
}

impl RemovedNode {
    /// Describes the rows that have returned, and how to remove them.
    pub fn describe_returned_rows(&self) -> Option<String> {
        let name = &self.name;
        let id = as_argument(&self.system_id, "ID");
        Some(match self.returned? {
            ReturnedRows::Registration => format!(
                "node {name} left, but its chassis {id} is registered again. If the registration \
                 is stale, stop ovn-controller on that machine, then run ovn-sbctl chassis-del {id}"
            ),
            ReturnedRows::GatewayRows => format!(
                "node {name} left, but gateway ports list its chassis {id} again, as after a \
                 restore of the Northbound database. Reschedule these ports in the CMS, or remove \
                 the rows with ovn-nbctl lrp-del-gateway-chassis PORT {id} and ovn-nbctl \
                 ha-chassis-group-remove-chassis GROUP {id}"
            ),
        })
    }
}

/// The `maxItems` of `status.failedTunnels`.
pub const MAX_FAILED_TUNNELS: usize = 64;

/// A tunnel that does not work.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedTunnel {
    /// The gateway that reports the failure.
    pub node: String,
    /// The node at the other end, or the system-id of a chassis that is not managed.
    pub peer: String,
    /// Why Open vSwitch cannot create the tunnel. Unset if its BFD session is down.
    pub error: Option<String>,
}

impl FailedTunnel {
    /// Describes the tunnel and its failure.
    pub fn describe(&self) -> String {
        let Self { node, peer, error } = self;
        match error {
            Some(error) => format!("{node} cannot create its tunnel to {peer} ({error})"),
            None => format!("the tunnel between {node} and {peer} is down"),
        }
    }
}

/// Gateway ports that have carried no traffic for at least 20 seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnavailablePorts {
    /// Number of ports.
    pub count: i32,
    /// Up to 256 of the ports. Those with `foreign` set come last.
    #[schemars(length(max = 256))]
    pub ports: Vec<UnavailablePort>,
}

/// A gateway port that is bound nowhere, or to a node that does not forward.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnavailablePort {
    /// Name of the port in the Northbound database.
    pub name: String,
    /// The node that it is bound to, if any.
    pub node: Option<String>,
    /// Whether no node of this OVNChassis is among its gateway chassis.
    #[serde(default, skip_serializing_if = "is_false")]
    pub foreign: bool,
}

impl UnavailablePort {
    /// Describes the port and why it carries no traffic.
    pub fn describe(&self) -> String {
        match &self.node {
            Some(node) => format!("{} (on {node}, which does not forward)", self.name),
            None => format!("{} (bound nowhere)", self.name),
        }
    }
}
