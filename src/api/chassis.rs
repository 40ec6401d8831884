//! The `OVNChassis` resource and its spec.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use derive_more::Display;
use k8s_openapi::api::core::v1::{Node, ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::chassis_status::{NodeRecord, OVNChassisStatus, Role};
use super::validation::{
    CMS_OPTION_SYNTAX, CMS_OPTIONS_UNIQUE, CMS_OPTIONS_UNRESERVED, DATABASE_DIRECTORY_UNCHANGED,
    DATABASE_DIRECTORY_UNRESERVED, EXTERNAL_IDS_UNRESERVED, HOSTNAME_TEMPLATE, IMAGE_REPOSITORY,
    LABEL_VALUES, METADATA_KEYS, POD_LABELS_UNRESERVED,
};
use crate::model::names::{DEFAULT_DATABASE_DIRECTORY, FINALIZER};

/// The desired state of a set of nodes that run Open vSwitch and ovn-controller as OVN chassis.
///
/// Nodes that match `nodeSelector` become chassis. Those that also match `gateway.nodeSelector`
/// become gateway chassis. Removing the labels from a node drains it.
#[skip_serializing_none]
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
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
    validation = Rule::new("size(self.metadata.name) <= 42")
        .message("metadata.name must have at most 42 characters, because Job names are derived \
            from it: use a shorter name"),
    validation = Rule::new(DATABASE_DIRECTORY_UNCHANGED)
        .message("spec.ovs.databaseDirectory is immutable: drain the nodes and move them to an \
            OVNChassis with the new directory"),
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

    /// Container image that provides Open vSwitch and OVN. Defaults to the ovn-chassis image, which
    /// includes both.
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
    /// created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.physicalNetwork == \
        m.physicalNetwork))")
        .message("spec.bridgeMappings names a physical network twice: give each physicalNetwork \
            one bridge"))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.bridge == m.bridge))")
        .message("spec.bridgeMappings names a bridge twice: give each physical network a bridge of \
            its own"))]
    pub bridge_mappings: Vec<BridgeMapping>,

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
    /// which each pod hands over to its replacement while the kernel keeps forwarding.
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
    /// as the common name. Mutually exclusive with `nodeClientSecretName`. See docs/security.md for
    /// the required database configuration.
    pub node_certificates: Option<NodeCertificates>,

    /// Datapath of the bridges: `system` (kernel) or `netdev` (userspace). With `netdev`, a rollout
    /// stops the old daemon before it starts the new one. Defaults to `system`.
    #[serde(default)]
    pub datapath_type: DatapathType,

    /// Policy for draining gateways.
    pub drain: Option<DrainPolicy>,

    /// What happens when this object is deleted. `Orphan` leaves the rows in the OVN databases.
    /// `Drain` drains every node first. Defaults to `Orphan`.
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

    /// Whether cordoning a gateway moves its traffic away.
    pub fn parks_on_cordon(&self) -> bool {
        self.spec
            .drain
            .as_ref()
            .is_some_and(|drain| drain.on_cordon == OnCordon::MoveGateways)
    }

    /// The value of `spec.drain.lastGateway`.
    pub fn last_gateway(&self) -> Option<LastGateway> {
        self.spec.drain.as_ref()?.last_gateway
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
fn selects(selector: &BTreeMap<String, String>, node: &Node) -> bool {
    !selector.is_empty()
        && selector
            .iter()
            .all(|(key, value)| node.labels().get(key) == Some(value))
}

/// A pattern for one OVSDB address: a DNS name, IPv4 address or bracketed IPv6 address, and a port
/// from 1 to 65535.
macro_rules! address {
    () => {
        concat!(
            r"(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):",
            "([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}",
            "|655[0-2][0-9]|6553[0-5])",
        )
    };
}
/// A comma-separated list of addresses. This is a single pattern because the API server estimates
/// the cost of `split()` from the longest possible list.
const ADDRESS_LIST: &str = concat!("self.matches('^", address!(), "(,", address!(), ")*$')");
/// An object name, which must be a DNS subdomain.
const OBJECT_NAME: &str = "self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253";
/// The keys and values of a selector are valid for labels. Others would silently match no node.
const LABELS: &str = concat!(
    "self.all(k, k.matches('^([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?/)?",
    "[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$')",
    " && self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))",
);

fn default_probe_interval() -> i64 {
    60_000
}

/// A reference to an OVNCentral.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CentralRef {
    /// Name of the OVNCentral in the same namespace.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.centralRef.name must be the name of an OVNCentral (lower case letters, \
            digits, '-' and '.')"))]
    pub name: String,
    /// Southbound address for the nodes, such as a listener with `role=ovn-controller`, as a
    /// comma-separated list of `ssl:HOST:PORT` or `tcp:HOST:PORT`. Defaults to the OVNCentral's
    /// `status.relayAddress` if set, and otherwise to its `status.southbound.internalDbAddress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.centralRef.southboundForNodes must be a comma-separated list like \
            ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642"))]
    pub southbound_for_nodes: Option<String>,
}

/// Addresses of the OVN databases.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.clientSecretName) || !(self.northbound.contains('ssl:') \
    || self.southbound.contains('ssl:'))")
    .message("spec.central.clientSecretName is required for ssl: addresses: name a Secret with \
        tls.crt, tls.key and ca.crt"))]
pub struct CentralEndpoints {
    /// Address of the Northbound database, as a comma-separated list of `ssl:HOST:PORT` or
    /// `tcp:HOST:PORT` (see ovsdb(7)).
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.northbound must be a comma-separated list like \
            ssl:192.0.2.1:6641,ssl:[2001:db8::1]:6641"))]
    pub northbound: String,
    /// Address of the Southbound database, in the same format as `northbound`. Nodes receive it as
    /// `ovn-remote`, with DNS names resolved by the controller.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.southbound must be a comma-separated list like \
            ssl:192.0.2.1:6642,ssl:[2001:db8::1]:6642"))]
    pub southbound: String,
    /// Southbound address for the nodes, such as a relay or a listener with `role=ovn-controller`.
    /// Defaults to `southbound`.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.southboundForNodes must be a comma-separated list like \
            ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642"))]
    pub southbound_for_nodes: Option<String>,
    /// Name of a Secret in the same namespace with `tls.crt`, `tls.key` and `ca.crt`. Required for
    /// `ssl:` addresses.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.central.clientSecretName must be the name of a Secret in the same namespace \
            (lower case letters, digits, '-' and '.')"))]
    pub client_secret_name: Option<String>,
}

/// Settings for per-node client certificates.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeCertificates {
    /// The cert-manager issuer that signs the certificates. The Southbound servers must trust its
    /// CA, and the Northbound servers must not.
    pub issuer_ref: IssuerRef,
    /// Lifetime of a certificate, such as `720h`. Must be at least one hour. The databases do not
    /// support revocation, so a stolen key remains usable for this long. The agent renews the
    /// certificate after two thirds of its lifetime. Defaults to cert-manager's default of 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= \
        duration('1h')")
        .message("spec.nodeCertificates.duration must be a duration of at least one hour, like \
            720h"))]
    pub duration: Option<String>,
}

/// A reference to a cert-manager issuer.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{kind}.{group}/{name}")]
pub struct IssuerRef {
    /// Name of the issuer. An `Issuer` must be in the namespace of the OVNChassis.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.nodeCertificates.issuerRef.name must be the name of an issuer (lower case \
            letters, digits, '-' and '.')"))]
    pub name: String,
    /// Kind of the issuer: `Issuer`, `ClusterIssuer` or that of an external issuer. Defaults to
    /// `Issuer`.
    #[serde(default = "default_issuer_kind")]
    #[schemars(length(max = 63))]
    pub kind: String,
    /// API group of the issuer. Defaults to `cert-manager.io`.
    #[serde(default = "default_issuer_group")]
    #[schemars(length(max = 253))]
    pub group: String,
}

fn default_issuer_kind() -> String {
    "Issuer".to_owned()
}

fn default_issuer_group() -> String {
    "cert-manager.io".to_owned()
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

/// A container image. Exactly one of `tag` and `digest` must be set.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("has(self.tag) != has(self.digest)")
    .message("spec.image needs exactly one of tag and digest"))]
pub struct ImageRef {
    /// Registry and path of the image, without a tag or digest.
    #[x_kube(validation = Rule::new(IMAGE_REPOSITORY)
        .message("spec.image.repository must be a registry and path without a tag: put the tag \
            into spec.image.tag"))]
    pub repository: String,
    /// Image tag, such as `24.03`.
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$')")
        .message("spec.image.tag must be an image tag: letters, digits, '_', '.' and '-', at most \
            128"))]
    pub tag: Option<String>,
    /// Image digest: `sha256:` followed by 64 hexadecimal digits.
    #[x_kube(validation = Rule::new("self.matches('^sha256:[0-9a-f]{64}$')")
        .message("spec.image.digest must be sha256: followed by 64 lower case hexadecimal digits"))]
    pub digest: Option<String>,
    /// Pull policy for this image. Defaults to that of the controller's image. With `Always`, the
    /// daemons cannot restart while the registry is unreachable.
    #[serde(rename = "pullPolicy")]
    pub pull_policy: Option<PullPolicy>,
}

/// A container's `imagePullPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl ImageRef {
    /// `repository:tag` or `repository@digest`.
    pub fn reference(&self) -> String {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => format!("{}@{digest}", self.repository),
            (None, Some(tag)) => format!("{}:{tag}", self.repository),
            (None, None) => self.repository.clone(),
        }
    }
}

/// Maps a physical network to a bridge.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeMapping {
    /// Name of the physical network, as in the `network_name` option of a localnet port.
    #[schemars(length(max = 256))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$')")
        .message("spec.bridgeMappings[].physicalNetwork must be 1 to 64 letters, digits, '_', '.' \
            and '-', and not start with '.' or '-'"))]
    pub physical_network: String,
    /// Name of the bridge. At most 15 characters. `br-int` is reserved for OVN.
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && self != \
        'br-int'")
        .message("spec.bridgeMappings[].bridge must be 1 to 15 letters, digits, '_', '.' and '-', \
            not start with '.' or '-', and not be br-int, which is reserved for OVN"))]
    pub bridge: String,
}

/// Tunnel protocol between chassis.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum EncapType {
    #[default]
    Geneve,
    Vxlan,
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
    /// Type of the strategy: `RollingUpdate` or `OnDelete`. Defaults to `RollingUpdate`.
    #[serde(rename = "type", default)]
    pub type_: UpdateStrategyType,
    /// Maximum number of nodes that hand over to new pods at the same time, as a number or a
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

/// The schema of a string map. The API server estimates the cost of CEL rules from these bounds;
/// the limits that users see are in the rules.
fn string_map<const MAX_LENGTH: usize>(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": { "type": "string", "maxLength": MAX_LENGTH },
    })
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

/// Settings of `ovn-controller`.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerSettings {
    /// Compute resources of `ovn-controller`. If no `cpu` is specified, it requests 100m.
    pub resources: Option<ResourceRequirements>,
    /// Log level of `ovn-controller`: `err`, `warn`, `info` or `dbg`. Changing it triggers a
    /// rollout. Defaults to `info`.
    pub log_level: Option<LogLevel>,
    /// Additional labels for the `ovn-controller` pods. Changing them triggers a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.controller.podLabels must have keys like example.org/name: an optional DNS \
            prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[x_kube(validation = Rule::new(LABEL_VALUES)
        .message("spec.controller.podLabels must have values of at most 63 letters, digits, '-', \
            '_' and '.' that start and end with a letter or digit"))]
    #[x_kube(validation = Rule::new(POD_LABELS_UNRESERVED)
        .message("spec.controller.podLabels may contain any label except those that identify the \
            pods: app.kubernetes.io/name, /instance, /component and /managed-by, \
            controller-revision-hash and pod-template-generation"))]
    #[schemars(schema_with = "string_map::<256>")]
    pub pod_labels: BTreeMap<String, String>,
    /// Additional annotations for the `ovn-controller` pods. Changing them triggers a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.controller.podAnnotations must have keys like example.org/name: an optional \
            DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "string_map::<2048>")]
    pub pod_annotations: BTreeMap<String, String>,
}

/// Log level of a daemon (see ovs-appctl(8)).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum LogLevel {
    Err,
    Warn,
    Info,
    Dbg,
}

/// Settings of `ovsdb-server` and `ovs-vswitchd`.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OvsSettings {
    /// Compute resources of the containers. If no `cpu` is specified, `ovs-vswitchd` requests 100m
    /// and `ovsdb-server` requests 10m.
    pub resources: Option<ResourceRequirements>,
    /// ID of the group that may use the sockets in /run/openvswitch, in addition to root. Defaults
    /// to 42424, the group of the Neutron and Nova pods.
    #[x_kube(validation = Rule::new("self >= 0 && self <= 2147483647")
        .message("spec.ovs.socketGroup must be a group ID from 0 (root only) to 2147483647"))]
    pub socket_group: Option<i64>,
    /// Host directory of `conf.db`. Immutable. Defaults to /var/lib/openvswitch. A database that a
    /// previous installation left in /run/openvswitch is imported into it.
    #[schemars(length(max = 200))]
    #[x_kube(validation = Rule::new("self == '/run/openvswitch' || \
        self.matches('^/(var|etc|opt|srv|mnt|data)(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$')")
        .message("spec.ovs.databaseDirectory must be /run/openvswitch or a directory below /var, \
            /etc, /opt, /srv, /mnt or /data, made of letters, digits, '_', '.' and '-', without a \
            trailing slash"))]
    #[x_kube(validation = Rule::new(DATABASE_DIRECTORY_UNRESERVED)
        .message("spec.ovs.databaseDirectory must be outside /var/run, /etc/ovn-chassis and \
            /opt/ovn-chassis, which the pods use for other volumes"))]
    pub database_directory: Option<String>,
    /// TCP port on which `ovsdb-server` additionally listens, on 127.0.0.1 only. os-vif connects to
    /// 6640 by default. The listener has no authentication. If unset, there is no TCP listener.
    #[x_kube(validation = Rule::new("self >= 1024 && self <= 65535 && self != 9478")
        .message("spec.ovs.localPort must be a port from 1024 to 65535 other than the agent's \
            9478, usually 6640"))]
    pub local_port: Option<i32>,
    /// Number of revalidator threads of `ovs-vswitchd` (`other_config:n-revalidator-threads`, see
    /// ovs-vswitchd.conf.db(5)). If unset, an existing value on the node is preserved, and other
    /// nodes use 2.
    #[x_kube(validation = Rule::new("self >= 1 && self <= 1024")
        .message("spec.ovs.revalidatorThreads must be a number from 1 to 1024"))]
    pub revalidator_threads: Option<i64>,
    /// Additional `external_ids` for the `Open_vSwitch` table of each node, such as
    /// `ovn-monitor-all: "true"` (see ovn-controller(8)). For values that differ between nodes,
    /// such as `ovn-chassis-mac-mappings`, use one key of the form `KEY-SYSTEM_ID` per node.
    /// Removing a key from this map removes it from the nodes.
    #[serde(
        rename = "externalIDs",
        default,
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[x_kube(validation = Rule::new(SETTING_KEYS)
        .message("spec.ovs.externalIDs must have keys of 1 to 128 letters, digits, '_', '.' and \
            '-'"))]
    #[x_kube(validation = Rule::new(EXTERNAL_IDS_UNRESERVED)
        .message("spec.ovs.externalIDs must not contain keys that other fields set: for ovn-remote \
            use spec.centralRef or spec.central, for ovn-remote-probe-interval \
            spec.remoteProbeIntervalMs, for ovn-encap-type spec.encapType, for ovn-encap-ip \
            spec.encapCIDRs, for ovn-bridge-mappings spec.bridgeMappings, for \
            ovn-bridge-datapath-type spec.datapathType, for ovn-cms-options spec.cmsOptions, \
            spec.availabilityZones and spec.gateway"))]
    #[x_kube(validation = Rule::new("!self.exists(k, k in ['system-id', 'hostname', 'rundir', \
        'ovn-bridge', 'ovn-ofctrl-wait-before-clear', 'ovn-managed-flow-restore-wait'])")
        .message("spec.ovs.externalIDs must not contain system-id, hostname, rundir, ovn-bridge, \
            ovn-ofctrl-wait-before-clear or ovn-managed-flow-restore-wait: they identify the node \
            or control daemon restarts, and are managed automatically; for hostname use \
            spec.hostnameTemplate"))]
    #[schemars(schema_with = "string_map::<1024>")]
    pub external_ids: BTreeMap<String, String>,
    /// Additional `other_config` for the `Open_vSwitch` table of each node, such as `hw-offload:
    /// "true"` or `max-idle: "10000"`. See ovs-vswitchd.conf.db(5) for the keys that require a
    /// restart of `ovs-vswitchd`. Removing a key from this map removes it from the nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(SETTING_KEYS)
        .message("spec.ovs.otherConfig must have keys of 1 to 128 letters, digits, '_', '.' and \
            '-'"))]
    #[x_kube(validation = Rule::new("!('n-revalidator-threads' in self)")
        .message("spec.ovs.otherConfig must not contain n-revalidator-threads: use \
            spec.ovs.revalidatorThreads"))]
    #[x_kube(validation = Rule::new("!self.exists(k, k in ['flow-restore-wait', 'vlan-limit'] || \
        k.startsWith('ovn-chassis-idx-'))")
        .message("spec.ovs.otherConfig must not contain flow-restore-wait, vlan-limit or \
            ovn-chassis-idx-…: they control daemon restarts or belong to ovn-controller, and are \
            managed automatically"))]
    #[schemars(schema_with = "string_map::<1024>")]
    pub other_config: BTreeMap<String, String>,
    /// Log level of `ovsdb-server` and `ovs-vswitchd`: `err`, `warn`, `info` or `dbg`. Changing it
    /// triggers a rollout. Defaults to `info`.
    pub log_level: Option<LogLevel>,
    /// Additional labels for the `ovs` pods. Changing them triggers a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.ovs.podLabels must have keys like example.org/name: an optional DNS prefix, \
            then at most 63 letters, digits, '-', '_' and '.'"))]
    #[x_kube(validation = Rule::new(LABEL_VALUES)
        .message("spec.ovs.podLabels must have values of at most 63 letters, digits, '-', '_' and \
            '.' that start and end with a letter or digit"))]
    #[x_kube(validation = Rule::new(POD_LABELS_UNRESERVED)
        .message("spec.ovs.podLabels may contain any label except those that identify the pods: \
            app.kubernetes.io/name, /instance, /component and /managed-by, \
            controller-revision-hash and pod-template-generation"))]
    #[schemars(schema_with = "string_map::<256>")]
    pub pod_labels: BTreeMap<String, String>,
    /// Additional annotations for the `ovs` pods. Changing them triggers a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.ovs.podAnnotations must have keys like example.org/name: an optional DNS \
            prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "string_map::<2048>")]
    pub pod_annotations: BTreeMap<String, String>,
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

/// The keys of a map can be passed to ovs-vsctl without quoting.
const SETTING_KEYS: &str = "self.all(k, k.matches('^[A-Za-z0-9_.-]{1,128}$'))";

/// The default of [`OvsSettings::socket_group`].
pub const DEFAULT_SOCKET_GROUP: i64 = 42424;

/// Policy for draining gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainPolicy {
    /// What to do if a drain would leave ports without a gateway. `Proceed` reports the ports and
    /// continues. `Hold` stops before anything is removed. If unset, the drain of a single gateway
    /// proceeds, but ports keep their last gateway when several gateways lose their role within an
    /// hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_gateway: Option<LastGateway>,
    /// What to do when a gateway is cordoned (`kubectl cordon`, `kubectl drain`). `MoveGateways`
    /// moves its traffic to other gateways until the node is uncordoned and healthy, and keeps its
    /// gateway rows and registration. `Ignore` does nothing. Defaults to `Ignore`.
    #[serde(default)]
    pub on_cordon: OnCordon,
}

/// What happens to the gateway traffic of a cordoned node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnCordon {
    #[default]
    Ignore,
    MoveGateways,
}

/// What happens when the last gateway of a port is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LastGateway {
    Proceed,
    Hold,
}

/// What happens when an OVNChassis is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    #[default]
    Orphan,
    Drain,
}
