//! The `OVNChassis` resource and its spec.

pub mod daemons;
pub mod databases;
pub mod external_pods;
pub mod networks;
mod phase;
pub mod revision;
pub mod rollout;
pub mod selectors;
pub mod status;
mod validation;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use derive_more::Display;
use k8s_openapi::api::core::v1::{Node, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use self::daemons::{ControllerSettings, ImageRef, OvsSettings};
use self::databases::{CentralEndpoints, CentralRef, NodeCertificates};
use self::external_pods::ExternalPods;
use self::networks::{BridgeMapping, EncapType};
use self::status::{NodeRecord, OVNChassisStatus, Role};
use self::validation::{
    CMS_OPTION_SYNTAX, CMS_OPTIONS_UNIQUE, CMS_OPTIONS_UNRESERVED, DATABASE_DIRECTORY_UNCHANGED,
    DATAPATH_TYPE_UNCHANGED, HOSTNAME_TEMPLATE, LABELS, OBJECT_NAME, OWN_PODS, OWN_SETTINGS,
    needs_operator, string_map,
};
use super::serialization::is_false;
use crate::names::{
    APP_NAME, COMPONENT_LABEL, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, DEFAULT_DATABASE_DIRECTORY,
    FINALIZER, INSTANCE_LABEL, NAME_LABEL, ObjectKey,
};

/// The desired state of a set of nodes that run Open vSwitch and ovn-controller as OVN chassis.
///
/// Nodes that match `nodeSelector` become chassis. Those that also match `gateway.nodeSelector`
/// become gateway chassis. Removing the labels from a node drains it.
#[skip_serializing_none]
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ovn.openstack.c5c3.io",
    version = "v1alpha1",
    kind = "OVNChassis",
    plural = "ovnchassis",
    shortname = "ovc",
    category = "ovn",
    namespaced,
    doc = "A set of nodes that run Open vSwitch and ovn-controller as OVN chassis.",
    status = "OVNChassisStatus",
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("size(self.metadata.name) <= 42")
        .message("metadata.name must have at most 42 characters, because Job names are derived \
            from it: use a shorter name"),
    validation = Rule::new(DATABASE_DIRECTORY_UNCHANGED)
        .message("spec.ovs.databaseDirectory is immutable: drain the nodes and move them to an \
            OVNChassis with the new directory"),
    validation = Rule::new(DATAPATH_TYPE_UNCHANGED)
        .message("spec.datapathType is immutable: drain the nodes and move them to an OVNChassis \
            with the new datapath"),
    printcolumn(name = "Desired", type_ = "integer", json_path = ".status.desiredNumberScheduled"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.numberReady"),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Maintenance",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"MaintenanceReady\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.centralRef) != has(self.central)")
    .message("set exactly one of spec.centralRef (the name of an OVNCentral) and spec.central \
        (addresses of the databases)"))]
#[x_kube(validation = Rule::new("!(has(self.nodeCertificates) && has(self.nodeClientSecretName))")
    .message("set at most one of spec.nodeCertificates (one certificate for each node) and \
        spec.nodeClientSecretName (one for all nodes)"))]
#[x_kube(validation = Rule::new("has(self.centralRef) == has(oldSelf.centralRef) && \
    (!has(self.centralRef) || self.centralRef.name == oldSelf.centralRef.name)")
    .message("spec.centralRef cannot be changed: drain the nodes, delete this OVNChassis and \
        create one with the other reference"))]
#[x_kube(validation = Rule::new("has(self.externalPods) == has(oldSelf.externalPods)")
    .message("spec.externalPods cannot be added or removed, because that changes who runs the \
        daemons: create another OVNChassis instead"))]
#[x_kube(validation = Rule::new("!has(self.externalPods) || self.deletionPolicy != 'Drain'")
    .message("spec.deletionPolicy cannot be Drain with spec.externalPods, because the controller \
        cannot stop your pods: drain the nodes before you delete the OVNChassis"))]
#[x_kube(validation = needs_operator("image", "has(self.image)", OWN_PODS))]
#[x_kube(validation = needs_operator("tolerations",
    "has(self.tolerations) && size(self.tolerations) > 0", OWN_PODS))]
#[x_kube(validation = needs_operator("seLinuxType", "has(self.seLinuxType)", OWN_PODS))]
#[x_kube(validation = needs_operator("updateStrategy", "has(self.updateStrategy)", OWN_PODS))]
#[x_kube(validation = needs_operator("controller", "has(self.controller)", OWN_PODS))]
#[x_kube(validation = needs_operator("nodeClientSecretName",
    "has(self.nodeClientSecretName)", OWN_PODS))]
#[x_kube(validation = needs_operator("nodeCertificates", "has(self.nodeCertificates)", OWN_PODS))]
#[x_kube(validation = needs_operator("ovs", "has(self.ovs)", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("encapCIDRs",
    "has(self.encapCIDRs) && size(self.encapCIDRs) > 0", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("availabilityZones",
    "has(self.availabilityZones) && size(self.availabilityZones) > 0", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("cmsOptions",
    "has(self.cmsOptions) && size(self.cmsOptions) > 0", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("hostnameTemplate",
    "has(self.hostnameTemplate)", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("encapType", "self.encapType != 'geneve'", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("datapathType",
    "self.datapathType != 'system'", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("remoteProbeIntervalMs",
    "self.remoteProbeIntervalMs != 60000", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("generateChassisMACs",
    "has(self.generateChassisMACs) && self.generateChassisMACs", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("gateway.cmsOptions",
    "has(self.gateway) && has(self.gateway.cmsOptions) && size(self.gateway.cmsOptions) > 0",
    OWN_SETTINGS))]
#[x_kube(validation = needs_operator("bridgeMappings[].interface",
    "has(self.bridgeMappings) && self.bridgeMappings.exists(m, has(m.interface))", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("central.southboundForNodes",
    "has(self.central) && has(self.central.southboundForNodes)", OWN_SETTINGS))]
#[x_kube(validation = needs_operator("centralRef.southboundForNodes",
    "has(self.centralRef) && has(self.centralRef.southboundForNodes)", OWN_SETTINGS))]
pub struct OVNChassisSpec {
    /// Reference to the OVNCentral, in the same namespace, whose databases the chassis register
    /// with. Exactly one of `centralRef` and `central` must be set. The name is immutable.
    pub central_ref: Option<CentralRef>,

    /// Addresses of the OVN databases, for clusters without an OVNCentral. Mutually exclusive with
    /// `centralRef`.
    pub central: Option<CentralEndpoints>,

    /// Selects the nodes that become chassis. Must contain 1 to 16 labels.
    #[x_kube(validation = Rule::new("size(self) > 0")
        .message("spec.nodeSelector must contain at least one label, for example \
            openstack.c5c3.io/chassis: \"true\""))]
    #[x_kube(validation = Rule::new("size(self) <= 16")
        .message("spec.nodeSelector must contain at most 16 labels: give the nodes a dedicated \
            label instead"))]
    #[x_kube(validation = Rule::new(LABELS)
        .message("spec.nodeSelector must contain valid labels: a key like \
            openstack.c5c3.io/chassis, a value of at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "string_map::<256>")]
    pub node_selector: BTreeMap<String, String>,

    /// Selects the chassis that act as gateways. If unset, there are no gateways.
    pub gateway: Option<GatewayRole>,

    /// Selects sidecar mode: you run Open vSwitch, ovn-controller and the agent in your own
    /// DaemonSets, and ovn-chassis manages only the setting `enable-chassis-as-gw`. The fields
    /// for pods and node settings must then be unset. It cannot be added or removed later.
    pub external_pods: Option<ExternalPods>,

    /// Container image that provides Open vSwitch and OVN. Defaults to the image that the
    /// OVNCentral has last reported as installed, or else to the ovn-chassis image. A default is
    /// not rolled out if it has an older OVN than the nodes run.
    pub image: Option<ImageRef>,

    /// Accepted for compatibility with existing manifests. The pods already tolerate every taint;
    /// to take them off a node, remove the node's label.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.operator) || t.operator in ['', 'Equal', \
        'Exists'])")
        .message("spec.tolerations[].operator must be Exists or Equal"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.operator) || t.operator != 'Exists' || \
        !has(t.value) || t.value == '')")
        .message("spec.tolerations[].value must be empty with operator: Exists, which tolerates \
            every value"))]
    #[x_kube(validation = Rule::new("self.all(t, (has(t.key) && t.key != '') || (has(t.operator) \
        && t.operator == 'Exists'))")
        .message("spec.tolerations[].key is required with operator Equal; without a key set \
            operator: Exists, which tolerates every taint"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.effect) || t.effect in ['', 'NoSchedule', \
        'PreferNoSchedule', 'NoExecute'])")
        .message("spec.tolerations[].effect must be NoSchedule, PreferNoSchedule or NoExecute, or \
            empty to match all effects"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.tolerationSeconds) || (has(t.effect) && \
        t.effect == 'NoExecute'))")
        .message("spec.tolerations[].tolerationSeconds requires effect: NoExecute: remove it or \
            set the effect"))]
    pub tolerations: Vec<Toleration>,

    /// Maps physical networks to bridges (`external_ids:ovn-bridge-mappings`). Missing bridges are
    /// created. With `externalPods`, nothing is mapped or created, and a network needs an entry
    /// only for its `probe`, or to announce that a rollout removes or moves it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.physicalNetwork == \
        m.physicalNetwork))")
        .message("spec.bridgeMappings names a physical network twice: give each physicalNetwork \
            one bridge"))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.bridge == m.bridge))")
        .message("spec.bridgeMappings names a bridge twice: give each physical network a bridge of \
            its own"))]
    #[x_kube(validation = Rule::new("self.all(m, !has(m.interface) || self.exists_one(n, \
        n.bridge == m.interface || (has(n.interface) && n.interface == m.interface)))")
        .message("spec.bridgeMappings names an interface twice, or as a bridge: give each physical \
            network its own NIC, bond or VLAN device"))]
    pub bridge_mappings: Vec<BridgeMapping>,

    /// Whether to give each node a MAC address on each physical network
    /// (`external_ids:ovn-chassis-mac-mappings`), which distributed routing between VLAN tenant
    /// networks requires. The addresses are locally administered, and derived from the system-id.
    #[serde(
        rename = "generateChassisMACs",
        default,
        skip_serializing_if = "is_false"
    )]
    pub generate_chassis_macs: bool,

    /// Tunnel protocol (`external_ids:ovn-encap-type`): `geneve` or `vxlan`. Defaults to `geneve`.
    #[serde(default)]
    pub encap_type: EncapType,

    /// CIDRs of the tunnel networks, such as `10.20.0.0/24`. The node's address in one of them is
    /// used as `external_ids:ovn-encap-ip`. Defaults to using the Node's `InternalIP`.
    #[serde(rename = "encapCIDRs", default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(c, isCIDR(c))")
        .message("spec.encapCIDRs must contain networks like 10.20.0.0/24 or 2001:db8::/64"))]
    pub encap_cidrs: Vec<String>,

    /// Availability zones of the nodes, written as `availability-zones=` in
    /// `external_ids:ovn-cms-options`. Use a separate OVNChassis for nodes in different zones. If
    /// unset, an existing value on the node is preserved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(r"self.all(zone, zone.matches('^[^\\s,:=]+( [^\\s,:=]+)*$'))")
        .message("spec.availabilityZones must contain names without ',', ':' and '=', which \
            separate them in ovn-cms-options, and without leading or trailing spaces"))]
    pub availability_zones: Vec<String>,

    /// Additional entries for `external_ids:ovn-cms-options` on every node, each `NAME` or
    /// `NAME=VALUE`. Removing an entry from this list removes it from the nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(CMS_OPTION_SYNTAX)
        .message("spec.cmsOptions must contain one NAME or NAME=VALUE per item, without commas or \
            spaces, like enable-chassis-as-extport-host"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNRESERVED)
        .message("spec.cmsOptions must not contain enable-chassis-as-gw or availability-zones: use \
            spec.gateway.nodeSelector and spec.availabilityZones"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNIQUE)
        .message("spec.cmsOptions must contain each option name only once"))]
    pub cms_options: Vec<String>,

    /// Template for the hostname of each chassis (`external_ids:hostname`), such as
    /// `{nodeName}.example.org`. The result must equal Nova's `host`, or ports do not bind.
    /// `{nodeName}` is the name of the Node, and `{shortName}` the part before its first dot. The
    /// Node annotation `ovn.openstack.c5c3.io/hostname` takes precedence. If unset, a migrated
    /// chassis keeps its hostname and any other uses the name of its Node.
    #[schemars(length(max = 253))]
    #[x_kube(validation = Rule::new(HOSTNAME_TEMPLATE)
        .message("spec.hostnameTemplate must be a hostname (letters, digits, '-', '_' and '.') \
            with exactly one {nodeName} or {shortName}, like {nodeName}.example.org"))]
    pub hostname_template: Option<String>,

    /// SELinux type of the node pods (`securityContext.seLinuxOptions.type`). If the container
    /// runtime enforces SELinux, the pods need `spc_t` to write to host paths. Defaults to the
    /// runtime's default.
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z][A-Za-z0-9_.-]{0,127}$')")
        .message("spec.seLinuxType must be an SELinux type like spc_t, without user, role or \
            level: a letter, then at most 127 letters, digits, '_', '.' and '-'"))]
    pub se_linux_type: Option<String>,

    /// Strategy for replacing pods when their template changes. Defaults to a rolling update in
    /// which each new pod takes over from the old one while the kernel keeps forwarding.
    pub update_strategy: Option<UpdateStrategy>,

    /// Inactivity probe interval of ovn-controller's Southbound connection, in milliseconds
    /// (`external_ids:ovn-remote-probe-interval`). Must be 0, which disables probes, or between
    /// 1000 and 3600000. Defaults to 60000.
    #[serde(default = "default_probe_interval")]
    #[x_kube(validation = Rule::new("self == 0 || (self >= 1000 && self <= 3600000)")
        .message("spec.remoteProbeIntervalMs must be 0 (no probes) or between 1000 and 3600000 \
            milliseconds"))]
    pub remote_probe_interval_ms: i64,

    /// Settings of the ovsdb-server and ovs-vswitchd containers.
    pub ovs: Option<OvsSettings>,

    /// Settings of the ovn-controller container.
    pub controller: Option<ControllerSettings>,

    /// Name of the Secret with the client certificate (`tls.crt`, `tls.key`, `ca.crt`) that nodes
    /// use for the Southbound database. Defaults to the central's client Secret; that of an
    /// OVNCentral also grants access to the Northbound database.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.nodeClientSecretName must be the name of a Secret in the same namespace \
            (lower case letters, digits, '-' and '.')"))]
    pub node_client_secret_name: Option<String>,

    /// Issues each node its own client certificate for the Southbound database, with the system-id
    /// as the common name. Mutually exclusive with `nodeClientSecretName`. See
    /// docs/operator/security.md for the required database configuration.
    pub node_certificates: Option<NodeCertificates>,

    /// Datapath of the bridges: `system` (kernel) or `netdev` (userspace). With `netdev`, a rollout
    /// stops the old daemon before it starts the new one. Immutable. Defaults to `system`.
    #[serde(default)]
    pub datapath_type: DatapathType,

    /// Policy for draining gateways.
    pub drain: Option<DrainPolicy>,

    /// What happens when this object is deleted. `Orphan` leaves the rows in the OVN databases.
    /// `Drain` drains every node first, and is not allowed with `externalPods`. Neither applies to
    /// `kubectl delete --cascade=orphan`, which keeps the daemons running. Defaults to `Orphan`.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis that sets it.
    pub target_cluster_ref: Option<OpaqueObject>,

    /// Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis that sets it.
    pub fabric: Option<OpaqueObject>,

    /// Preserved for CobaltCore's operator and ignored, because the Jobs of ovn-chassis have no
    /// pods.
    pub jobs: Option<OpaqueObject>,

    /// Preserved for CobaltCore's operator and ignored. Use `ovs.resources` and
    /// `controller.resources` instead.
    pub vertical_autoscaling: Option<OpaqueObject>,
}

/// An object that the API server stores without validating or pruning its fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OpaqueObject(#[schemars(schema_with = "opaque_object")] serde_json::Value);

fn opaque_object(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

impl OVNChassis {
    /// Parses `status.controllerLease`.
    pub fn controller_lease(&self) -> Option<ObjectKey> {
        let lease = self.status_or_default().controller_lease.as_ref()?;
        let (namespace, name) = lease.split_once('/')?;
        Some(ObjectKey::new(namespace, name))
    }

    /// Whether the controller has added its finalizer, which it does before it changes any node.
    pub fn is_managed(&self) -> bool {
        self.finalizers().iter().any(|name| name == FINALIZER)
    }

    /// Whether deletion has been requested.
    pub fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Whether the object is being deleted with the `Orphan` policy.
    pub fn orphans_nodes(&self) -> bool {
        self.is_deleted() && self.spec.deletion_policy == DeletionPolicy::Orphan
    }

    /// Whether it is being deleted with `--cascade=orphan`, and the garbage collector has yet to
    /// remove the owner references of its dependents.
    pub fn has_orphan_finalizer(&self) -> bool {
        self.is_deleted() && self.finalizers().iter().any(|name| name == "orphan")
    }

    /// The role that a node's labels select.
    pub fn desired_role(&self, node: &Node) -> Role {
        if self.is_deleted() || !selects(&self.spec.node_selector, node) {
            return Role::None;
        }

        match &self.spec.gateway {
            Some(gateway) if selects(&gateway.node_selector, node) => Role::Gateway,
            _ => Role::Chassis,
        }
    }

    /// The label selector of the pods that run the daemons and the agent.
    pub fn pod_selector(&self) -> String {
        match &self.spec.external_pods {
            Some(external) => external.selector.to_query(),
            None => format!(
                "{NAME_LABEL}={APP_NAME},{INSTANCE_LABEL}={},\
                 {COMPONENT_LABEL} in ({COMPONENT_OVS},{COMPONENT_OVN_CONTROLLER})",
                self.name_any()
            ),
        }
    }

    fn drain_policy(&self) -> DrainPolicy {
        self.spec.drain.clone().unwrap_or_default()
    }

    /// Whether cordoning a gateway moves its traffic away.
    pub fn parks_on_cordon(&self) -> bool {
        self.drain_policy().on_cordon != Some(OnCordon::Ignore)
    }

    /// Whether a planned move copies the connections of its routers.
    pub fn transfers_connections(&self) -> bool {
        self.drain_policy().transfer_connections != Some(false)
    }

    /// Whether a gateway that stops forwarding loses its ports.
    pub fn fails_over(&self) -> bool {
        self.drain_policy().on_failure == OnFailure::MoveGateways
    }

    /// The value of `spec.drain.lastGateway`. Its default depends on the nodes.
    pub fn last_gateway(&self) -> Option<LastGateway> {
        self.drain_policy().last_gateway
    }

    /// The status, or an empty one if the controller has not written it yet.
    pub fn status_or_default(&self) -> &OVNChassisStatus {
        static EMPTY: LazyLock<OVNChassisStatus> = LazyLock::new(OVNChassisStatus::default);
        self.status.as_ref().unwrap_or(&EMPTY)
    }

    /// The entry of a node in `status.nodes`.
    pub fn node_record(&self, node: &str) -> Option<&NodeRecord> {
        let records = &self.status_or_default().nodes;
        let index = records
            .binary_search_by(|record| record.name.as_str().cmp(node))
            .ok()?;
        records.get(index)
    }
}

/// Whether the node has every label of a non-empty selector. Values must match exactly.
pub(super) fn selects(selector: &BTreeMap<String, String>, node: &Node) -> bool {
    !selector.is_empty()
        && selector
            .iter()
            .all(|(key, value)| node.labels().get(key) == Some(value))
}

fn default_probe_interval() -> i64 {
    60_000
}

/// Selection and settings of the gateway chassis.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayRole {
    /// Selects the chassis that become gateways. Must contain 1 to 16 labels.
    #[x_kube(validation = Rule::new("size(self) > 0")
        .message("spec.gateway.nodeSelector must contain at least one label, for example \
            openstack.c5c3.io/gateway: \"true\""))]
    #[x_kube(validation = Rule::new("size(self) <= 16")
        .message("spec.gateway.nodeSelector must contain at most 16 labels: give the nodes a \
            dedicated label instead"))]
    #[x_kube(validation = Rule::new(LABELS)
        .message("spec.gateway.nodeSelector must contain valid labels: a key like \
            openstack.c5c3.io/gateway, a value of at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "string_map::<256>")]
    pub node_selector: BTreeMap<String, String>,
    /// Like `spec.cmsOptions`, but for gateways only. The entries are added and removed together
    /// with `enable-chassis-as-gw`, and override entries of the same name in `spec.cmsOptions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(CMS_OPTION_SYNTAX)
        .message("spec.gateway.cmsOptions must contain one NAME or NAME=VALUE per item, without \
            commas or spaces, like enable-chassis-as-extport-host"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNRESERVED)
        .message("spec.gateway.cmsOptions must not contain enable-chassis-as-gw or \
            availability-zones: use spec.gateway.nodeSelector and spec.availabilityZones"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNIQUE)
        .message("spec.gateway.cmsOptions must contain each option name only once"))]
    pub cms_options: Vec<String>,
}

/// Datapath of the bridges.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum DatapathType {
    #[default]
    System,
    Netdev,
}

/// The strategy for replacing pods.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.maxUnavailable) || self.type == 'RollingUpdate'")
    .message("spec.updateStrategy.maxUnavailable requires type RollingUpdate: remove it or set \
        type: RollingUpdate"))]
pub struct UpdateStrategy {
    /// Type of the strategy. With `RollingUpdate`, the default, the controller replaces the pods.
    /// With `OnDelete`, a node gets new pods when you delete its old ones, and nothing checks them.
    #[serde(rename = "type", default)]
    pub type_: UpdateStrategyType,
    /// Maximum number of nodes that get new pods or settings at the same time, as a number or a
    /// percentage. A rollout starts with one node and speeds up while the updated nodes stay
    /// healthy. Gateways are updated one at a time. Defaults to 5%, and at least one node.
    // Without `default`, the schema would mark the field as required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "int_or_string")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : \
        self.matches('^([1-9][0-9]?|100)%$')")
        .message("spec.updateStrategy.maxUnavailable must be a number above 0 or a percentage from \
            1% to 100%: with 0 no pod would ever be replaced"))]
    pub max_unavailable: Option<IntOrString>,
}

fn int_or_string(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "x-kubernetes-int-or-string": true })
}

/// The type of an update strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UpdateStrategyType {
    #[default]
    RollingUpdate,
    OnDelete,
}

impl OVNChassisSpec {
    /// The host directory of `conf.db`.
    pub fn database_directory(&self) -> &str {
        self.ovs
            .as_ref()
            .and_then(|ovs| ovs.database_directory.as_deref())
            .unwrap_or(DEFAULT_DATABASE_DIRECTORY)
    }
}

/// Policy for draining gateways.
// The API server stores the defaults of a schema, and they then look like the user's choice.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainPolicy {
    /// What to do if a drain, or `kubectl drain`, would leave ports without a working gateway.
    /// `Block` waits before anything is removed. `Proceed` reports the ports and continues.
    /// Defaults to `Block`, except for the only gateway node and while this object is being
    /// deleted.
    pub last_gateway: Option<LastGateway>,
    /// What to do when a gateway is cordoned (`kubectl cordon`, `kubectl drain`). `MoveGateways`
    /// moves its traffic to other gateways until the node is uncordoned and healthy, and keeps its
    /// gateway rows and registration. `kubectl drain` waits until the traffic has moved. `Ignore`
    /// does nothing. Defaults to `MoveGateways`.
    pub on_cordon: Option<OnCordon>,
    /// What to do when a gateway stops forwarding, for example because it has lost an uplink.
    /// `MoveGateways` immediately moves its traffic to healthy gateways, and moves it back after a
    /// hold-down time. `Ignore` only reports the failure. Defaults to `MoveGateways`.
    #[serde(default)]
    pub on_failure: OnFailure,
    /// Whether a planned move copies the NAT and load balancer connections of each router to its
    /// new gateway, so that they survive. Gateways listen on TCP port 9479 for that. If it fails,
    /// a park, a cordon or a return waits. Defaults to `true`.
    pub transfer_connections: Option<bool>,
}

/// What happens to the traffic of a gateway that has stopped forwarding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnFailure {
    Ignore,
    #[default]
    MoveGateways,
}

/// What happens to the gateway traffic of a cordoned node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnCordon {
    Ignore,
    MoveGateways,
}

/// What happens when the last gateway of a port is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LastGateway {
    Proceed,
    Block,
}

/// What happens when an OVNChassis is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    #[default]
    Orphan,
    Drain,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{from_value, json};

    use super::*;

    #[rstest]
    #[case("true", "true", Role::Gateway)]
    #[case("true", "false", Role::Chassis)]
    #[case("", "true", Role::None)]
    fn other_label_values_remove_roles(
        #[case] chassis: &str,
        #[case] gateway: &str,
        #[case] expected: Role,
    ) {
        let spec =
            json!({"nodeSelector": {"n": "true"}, "gateway": {"nodeSelector": {"g": "true"}}});
        let owner = OVNChassis::new("c", from_value(spec).unwrap());
        let node = json!({"metadata": {"labels": {"n": chassis, "g": gateway}}});
        assert_eq!(owner.desired_role(&from_value(node).unwrap()), expected);
    }
}
