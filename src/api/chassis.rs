//! `OVNChassis`: what a user applies.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use derive_more::Display;
use k8s_openapi::api::core::v1::{Node, ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::validation::{
    CMS_OPTION_SYNTAX, CMS_OPTIONS_UNIQUE, CMS_OPTIONS_UNRESERVED, DATABASE_DIRECTORY_UNCHANGED,
    LABEL_VALUES, METADATA_KEYS, POD_LABELS_UNRESERVED,
};
use crate::model::names::{DEFAULT_DATABASE_DIRECTORY, FINALIZER};

/// A set of nodes that run Open vSwitch and ovn-controller as OVN chassis.
///
/// Nodes that carry the labels of `nodeSelector` become chassis; those that also carry the labels of
/// `gateway.nodeSelector` announce themselves as gateway chassis. Taking the labels away drains the node.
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
        .message("metadata.name must have at most 42 characters, because Job names are made of it: use a shorter name"),
    validation = Rule::new(DATABASE_DIRECTORY_UNCHANGED)
        .message("spec.ovs.databaseDirectory is immutable: drain the nodes and move them to an OVNChassis with the new directory"),
    printcolumn(name = "Desired", type_ = "integer", json_path = ".status.desiredNumberScheduled"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.numberReady"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Maintenance", type_ = "string", json_path = ".status.conditions[?(@.type==\"MaintenanceReady\")].reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.centralRef) != has(self.central)")
    .message("set exactly one of spec.centralRef (the name of an OVNCentral) and spec.central (addresses of the databases)"))]
#[x_kube(validation = Rule::new("!(has(self.nodeCertificates) && has(self.nodeClientSecretName))")
    .message("set at most one of spec.nodeCertificates (one certificate for each node) and spec.nodeClientSecretName (one for all nodes)"))]
#[x_kube(validation = Rule::new("has(self.centralRef) == has(oldSelf.centralRef) && (!has(self.centralRef) || self.centralRef.name == oldSelf.centralRef.name)")
    .message("spec.centralRef cannot be changed: drain the nodes, delete this OVNChassis and create one with the other reference"))]
pub struct OVNChassisSpec {
    /// The OVNCentral, in the same namespace, whose databases the chassis register with. Its name cannot be changed later.
    pub central_ref: Option<CentralRef>,

    /// Addresses of the databases, for clusters without an OVNCentral. Takes the place of `centralRef`.
    pub central: Option<CentralEndpoints>,

    /// Labels of the nodes that become chassis. At least one.
    #[x_kube(validation = Rule::new("size(self) > 0")
        .message("spec.nodeSelector must hold at least one label, for example openstack.c5c3.io/chassis: \"true\""))]
    #[x_kube(validation = Rule::new("size(self) <= 16")
        .message("spec.nodeSelector must hold at most 16 labels: label the nodes with one label of their own instead"))]
    #[x_kube(validation = Rule::new(LABELS)
        .message("spec.nodeSelector must hold labels as nodes carry them: a key like openstack.c5c3.io/chassis, a value of at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "text_map::<256>")]
    pub node_selector: BTreeMap<String, String>,

    /// Which of the chassis are gateways. Unset: none.
    pub gateway: Option<GatewayRole>,

    /// Image that holds Open vSwitch and OVN. Unset: the image of this software, which holds both.
    pub image: Option<ImageRef>,

    /// Not needed: the pods tolerate every taint, and the way off a node is its label. Accepted for manifests that have it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.operator) || t.operator in ['', 'Equal', 'Exists'])")
        .message("spec.tolerations[].operator must be Exists or Equal"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.operator) || t.operator != 'Exists' || !has(t.value) || t.value == '')")
        .message("spec.tolerations[].value must be left out with operator: Exists, which tolerates every value"))]
    #[x_kube(validation = Rule::new("self.all(t, (has(t.key) && t.key != '') || (has(t.operator) && t.operator == 'Exists'))")
        .message("spec.tolerations[].key is needed with operator Equal; without a key set operator: Exists, which tolerates every taint"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.effect) || t.effect in ['', 'NoSchedule', 'PreferNoSchedule', 'NoExecute'])")
        .message("spec.tolerations[].effect must be NoSchedule, PreferNoSchedule or NoExecute, or left out for all of them"))]
    #[x_kube(validation = Rule::new("self.all(t, !has(t.tolerationSeconds) || (has(t.effect) && t.effect == 'NoExecute'))")
        .message("spec.tolerations[].tolerationSeconds goes with effect: NoExecute only: remove it or set the effect"))]
    pub tolerations: Vec<Toleration>,

    /// Physical networks and the bridges that reach them (`external_ids:ovn-bridge-mappings`). Missing bridges are created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.physicalNetwork == m.physicalNetwork))")
        .message("spec.bridgeMappings names a physical network twice: give each physicalNetwork one bridge"))]
    #[x_kube(validation = Rule::new("self.all(m, self.exists_one(n, n.bridge == m.bridge))")
        .message("spec.bridgeMappings names a bridge twice: give each physical network a bridge of its own"))]
    pub bridge_mappings: Vec<BridgeMapping>,

    /// Tunnel protocol (`external_ids:ovn-encap-type`).
    #[serde(default)]
    pub encap_type: EncapType,

    /// Networks for tunnels, as `10.20.0.0/24`: a node's own address in one of them becomes `external_ids:ovn-encap-ip`.
    /// Unset: the Node's `InternalIP`.
    #[serde(rename = "encapCIDRs", default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(c, isCIDR(c))")
        .message("spec.encapCIDRs must hold networks like 10.20.0.0/24 or 2001:db8::/64"))]
    pub encap_cidrs: Vec<String>,

    /// Availability zones of the nodes, as the CMS knows them: the token `availability-zones=` of `external_ids:ovn-cms-options`.
    /// Nodes of different zones need an OVNChassis for each. Unset: a token that is on the node stays as it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(r"self.all(zone, zone.matches('^[^\\s,:=]+( [^\\s,:=]+)*$'))")
        .message("spec.availabilityZones must hold names without ',', ':' and '=', which separate them in ovn-cms-options, and without blanks at their ends"))]
    pub availability_zones: Vec<String>,

    /// Extra tokens for `external_ids:ovn-cms-options` on every node, each `NAME` or `NAME=VALUE`.
    /// A token that is removed from this list is removed from the nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(CMS_OPTION_SYNTAX)
        .message("spec.cmsOptions must hold one NAME or NAME=VALUE per item, without commas or spaces, like enable-chassis-as-extport-host"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNRESERVED)
        .message("spec.cmsOptions must not hold enable-chassis-as-gw or availability-zones: use spec.gateway.nodeSelector and spec.availabilityZones"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNIQUE)
        .message("spec.cmsOptions must hold each option name only once"))]
    pub cms_options: Vec<String>,

    /// Hostname of each chassis (`external_ids:hostname`), such as `{nodeName}.example.org`. It
    /// must equal Nova's `host`, or ports do not bind. `{nodeName}` is the name of the Node,
    /// `{shortName}` the part before its first dot. The Node annotation
    /// `ovn.openstack.c5c3.io/hostname` overrides it. Unset: a migrated chassis keeps its
    /// hostname, and any other uses the name of its Node.
    #[schemars(length(max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^([A-Za-z0-9_][A-Za-z0-9_-]*[.]?)*[{](nodeName|shortName)[}]([.]?[A-Za-z0-9_-]+)*$')")
        .message("spec.hostnameTemplate must be a hostname (letters, digits, '-', '_' and '.') with exactly one {nodeName} or {shortName}, like {nodeName}.example.org"))]
    pub hostname_template: Option<String>,

    /// SELinux type of the node pods (`securityContext.seLinuxOptions.type`). Where the container
    /// runtime enforces SELinux, they need `spc_t` to write to host paths. Unset: the runtime's
    /// default.
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z][A-Za-z0-9_.-]{0,127}$')")
        .message("spec.seLinuxType must be an SELinux type like spc_t, without user, role or level: a letter, then at most 127 letters, digits, '_', '.' and '-'"))]
    pub se_linux_type: Option<String>,

    /// How pods are replaced when their template changes. Unset: hand-over rolls, over which the kernel goes on forwarding.
    pub update_strategy: Option<UpdateStrategy>,

    /// Milliseconds of silence after which ovn-controller probes the Southbound database
    /// (`external_ids:ovn-remote-probe-interval`); 0 turns probes off. OVN rounds values below 1000 up to it.
    #[serde(default = "default_probe_interval")]
    #[x_kube(validation = Rule::new("self == 0 || (self >= 1000 && self <= 3600000)")
        .message("spec.remoteProbeIntervalMs must be 0 (no probes) or between 1000 and 3600000 milliseconds"))]
    pub remote_probe_interval_ms: i64,

    /// The containers of ovsdb-server and ovs-vswitchd.
    pub ovs: Option<OvsSettings>,

    /// The container of ovn-controller.
    pub controller: Option<ControllerSettings>,

    /// Secret with the client certificate (`tls.crt`, `tls.key`, `ca.crt`) that nodes use for the Southbound database.
    /// Unset: the central's one, which with an OVNCentral opens the Northbound database as well.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.nodeClientSecretName must be the name of a Secret in the same namespace (lower case letters, digits, '-' and '.')"))]
    pub node_client_secret_name: Option<String>,

    /// Each node gets a client certificate of its own for the Southbound database, with its system-id as the common name. What
    /// the databases need for it: docs/security.md.
    pub node_certificates: Option<NodeCertificates>,

    /// Datapath of the bridges: `system` (kernel) or `netdev` (userspace, rolled by stopping first).
    #[serde(default)]
    pub datapath_type: DatapathType,

    /// What a drain may do.
    pub drain: Option<DrainPolicy>,

    /// What deleting this object does: `Orphan` leaves the rows in the databases, `Drain` lets each node leave first.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis that sets it.
    pub target_cluster_ref: Option<OpaqueObject>,

    /// Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis that sets it.
    pub fabric: Option<OpaqueObject>,

    /// Preserved for CobaltCore's operator and ignored: our Jobs do their work without pods.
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

    pub fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Whether it is deleted with the policy `Orphan`.
    pub fn orphans_nodes(&self) -> bool {
        self.is_deleted() && self.spec.deletion_policy == DeletionPolicy::Orphan
    }

    /// The role that the labels of a node ask for. Values must be equal: an empty one does not match `true`.
    pub fn role_of(&self, node: &Node) -> Role {
        let matches = |selector: &BTreeMap<String, String>| {
            !selector.is_empty()
                && selector
                    .iter()
                    .all(|(key, value)| node.labels().get(key) == Some(value))
        };
        match &self.spec.gateway {
            _ if self.is_deleted() || !matches(&self.spec.node_selector) => Role::None,
            Some(gateway) if matches(&gateway.node_selector) => Role::Gateway,
            _ => Role::Chassis,
        }
    }

    /// Whether a cordon moves the traffic of a gateway away.
    pub fn follows_cordon(&self) -> bool {
        self.spec
            .drain
            .as_ref()
            .is_some_and(|drain| drain.on_cordon == OnCordon::MoveGateways)
    }

    pub fn last_gateway(&self) -> Option<LastGateway> {
        self.spec.drain.as_ref()?.last_gateway
    }

    /// The status. It is empty until the controller has written one.
    pub fn shown(&self) -> &OVNChassisStatus {
        static EMPTY: LazyLock<OVNChassisStatus> = LazyLock::new(OVNChassisStatus::default);
        self.status.as_ref().unwrap_or(&EMPTY)
    }

    /// The entry of a node in `status.nodes`.
    pub fn entry(&self, node: &str) -> Option<&NodeRecord> {
        let entries = &self.shown().nodes;
        entries.get(
            entries
                .binary_search_by(|entry| entry.name.as_str().cmp(node))
                .ok()?,
        )
    }
}

/// One address: the host a name, an IPv4 address or an IPv6 address in brackets, the port 1 to 65535.
macro_rules! address {
    () => {
        concat!(
            r"(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):",
            "([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])",
        )
    };
}
/// A comma-separated list of them, in one pattern: the API server reckons a split as dear as its longest list.
const ADDRESS_LIST: &str = concat!("self.matches('^", address!(), "(,", address!(), ")*$')");
/// Name of an object: a DNS subdomain.
const OBJECT_NAME: &str = "self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253";
/// Keys and values of a selector are those of labels; others would match no node, without a word.
const LABELS: &str = concat!(
    "self.all(k, k.matches('^([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$')",
    " && self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))",
);

/// `skip_serializing_if` for booleans: false is left out, so that a jsonpath prints an empty string.
pub(crate) fn is_false(value: &bool) -> bool {
    !*value
}

fn default_probe_interval() -> i64 {
    60_000
}

/// Names an OVNCentral.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CentralRef {
    /// Name of the OVNCentral in the same namespace.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.centralRef.name must be the name of an OVNCentral (lower case letters, digits, '-' and '.')"))]
    pub name: String,
    /// Southbound address for the nodes, such as a listener with `role=ovn-controller`:
    /// comma-separated `ssl:HOST:PORT` or `tcp:HOST:PORT`. Unset: the OVNCentral's
    /// `status.relayAddress`, or else its `status.southbound.internalDbAddress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.centralRef.southboundForNodes must be a comma-separated list like ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642"))]
    pub southbound_for_nodes: Option<String>,
}

/// Addresses of the two databases.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.clientSecretName) || !(self.northbound.contains('ssl:') || self.southbound.contains('ssl:'))")
    .message("spec.central.clientSecretName is needed for ssl: addresses: name a Secret with tls.crt, tls.key and ca.crt"))]
pub struct CentralEndpoints {
    /// Northbound database, comma-separated `ssl:HOST:PORT` or `tcp:HOST:PORT` (ovsdb(7)).
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.northbound must be a comma-separated list like ssl:192.0.2.1:6641,ssl:[2001:db8::1]:6641"))]
    pub northbound: String,
    /// Southbound database, in the same syntax. Nodes get it as `ovn-remote`, with DNS names
    /// resolved by the controller.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.southbound must be a comma-separated list like ssl:192.0.2.1:6642,ssl:[2001:db8::1]:6642"))]
    pub southbound: String,
    /// The Southbound database as nodes reach it: a relay, or a connection with `role=ovn-controller`. Unset: `southbound`.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new(ADDRESS_LIST)
        .message("spec.central.southboundForNodes must be a comma-separated list like ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642"))]
    pub southbound_for_nodes: Option<String>,
    /// Secret in the same namespace with `tls.crt`, `tls.key` and `ca.crt`. Needed with `ssl:`.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.central.clientSecretName must be the name of a Secret in the same namespace (lower case letters, digits, '-' and '.')"))]
    pub client_secret_name: Option<String>,
}

/// Who signs the nodes' certificates.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeCertificates {
    /// The cert-manager issuer that signs the certificates. The Southbound servers have to trust its CA; the Northbound servers must not.
    pub issuer_ref: IssuerRef,
    /// Lifetime of a certificate, for example `720h`. A stolen key works for that long: the databases cannot revoke it. The
    /// agent renews it after two thirds. Unset: what cert-manager gives, 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1h')")
        .message("spec.nodeCertificates.duration must be a time of at least one hour, like 720h"))]
    pub duration: Option<String>,
}

/// Names an issuer of cert-manager.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{kind}.{group}/{name}")]
pub struct IssuerRef {
    /// Its name. An `Issuer` is in the namespace of the OVNChassis.
    #[x_kube(validation = Rule::new(OBJECT_NAME)
        .message("spec.nodeCertificates.issuerRef.name must be the name of an issuer (lower case letters, digits, '-' and '.')"))]
    pub name: String,
    /// `Issuer`, `ClusterIssuer`, or the kind of another operator's issuer.
    #[serde(default = "default_issuer_kind")]
    #[schemars(length(max = 63))]
    pub kind: String,
    /// API group of that kind.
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

/// Which chassis are gateways.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayRole {
    /// Labels that make a chassis a gateway. At least one.
    #[x_kube(validation = Rule::new("size(self) > 0")
        .message("spec.gateway.nodeSelector must hold at least one label, for example openstack.c5c3.io/gateway: \"true\""))]
    #[x_kube(validation = Rule::new("size(self) <= 16")
        .message("spec.gateway.nodeSelector must hold at most 16 labels: label the nodes with one label of their own instead"))]
    #[x_kube(validation = Rule::new(LABELS)
        .message("spec.gateway.nodeSelector must hold labels as nodes carry them: a key like openstack.c5c3.io/gateway, a value of at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "text_map::<256>")]
    pub node_selector: BTreeMap<String, String>,
    /// Like `spec.cmsOptions`, for gateways only: the tokens are added and removed together with
    /// `enable-chassis-as-gw`. They override tokens of the same name in `spec.cmsOptions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 255)))]
    #[x_kube(validation = Rule::new(CMS_OPTION_SYNTAX)
        .message("spec.gateway.cmsOptions must hold one NAME or NAME=VALUE per item, without commas or spaces, like enable-chassis-as-extport-host"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNRESERVED)
        .message("spec.gateway.cmsOptions must not hold enable-chassis-as-gw or availability-zones: use spec.gateway.nodeSelector and spec.availabilityZones"))]
    #[x_kube(validation = Rule::new(CMS_OPTIONS_UNIQUE)
        .message("spec.gateway.cmsOptions must hold each option name only once"))]
    pub cms_options: Vec<String>,
}

/// An image by tag or by digest.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("has(self.tag) != has(self.digest)")
    .message("spec.image needs exactly one of tag and digest"))]
pub struct ImageRef {
    /// Registry and path, without tag or digest.
    #[x_kube(validation = Rule::new(r"self.matches('^[A-Za-z0-9][A-Za-z0-9._:/-]*$') && !self.matches(':[^/]*$') && size(self) <= 512")
        .message("spec.image.repository must be a registry and path without a tag: put the tag into spec.image.tag"))]
    pub repository: String,
    /// For example `24.03`.
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$')")
        .message("spec.image.tag must be an image tag: letters, digits, '_', '.' and '-', at most 128"))]
    pub tag: Option<String>,
    /// `sha256:` and 64 hexadecimal digits.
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

/// A physical network and the bridge that reaches it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeMapping {
    /// Name of the physical network, as in the Northbound's `network_name`.
    #[schemars(length(max = 256))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$')")
        .message("spec.bridgeMappings[].physicalNetwork must be 1 to 64 letters, digits, '_', '.' and '-', and not start with '.' or '-'"))]
    pub physical_network: String,
    /// Name of the bridge. Linux allows 15 characters; `br-int` is OVN's own.
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && self != 'br-int'")
        .message("spec.bridgeMappings[].bridge must be 1 to 15 letters, digits, '_', '.' and '-', not start with '.' or '-', and not be br-int, which is OVN's own"))]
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

/// How pods are replaced.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.maxUnavailable) || self.type == 'RollingUpdate'")
    .message("spec.updateStrategy.maxUnavailable goes with type RollingUpdate only: remove it or set type: RollingUpdate"))]
pub struct UpdateStrategy {
    /// `RollingUpdate` or `OnDelete`.
    #[serde(rename = "type", default)]
    pub type_: UpdateStrategyType,
    /// How many nodes may hand over to their new pods at the same time: a number or a percentage (unset: 5%, at least one).
    /// A roll begins with one node and gets faster while all goes well; gateways go one at a time.
    // The default is for the schema, which would ask for the field otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "int_or_string")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : self.matches('^([1-9][0-9]?|100)%$')")
        .message("spec.updateStrategy.maxUnavailable must be a number above 0 or a percentage from 1% to 100%: with 0 no pod would ever be replaced"))]
    pub max_unavailable: Option<IntOrString>,
}

/// The API server estimates the cost of a rule from these bounds. The limits that users see are in the rules.
fn text_map<const LONGEST: usize>(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object", "maxProperties": 64, "additionalProperties": { "type": "string", "maxLength": LONGEST }
    })
}

fn int_or_string(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "x-kubernetes-int-or-string": true })
}

/// Kind of roll.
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
    /// Requests and limits. Where they name no `cpu`, `ovn-controller` requests 100m.
    pub resources: Option<ResourceRequirements>,
    /// Log level of `ovn-controller`: `err`, `warn`, `info` or `dbg`.
    /// A change starts a rollout. Unset: `info`.
    pub log_level: Option<LogLevel>,
    /// Extra labels of the `ovn-controller` pods. A change starts a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.controller.podLabels must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[x_kube(validation = Rule::new(LABEL_VALUES)
        .message("spec.controller.podLabels must have values of at most 63 letters, digits, '-', '_' and '.' that start and end with a letter or digit"))]
    #[x_kube(validation = Rule::new(POD_LABELS_UNRESERVED)
        .message("spec.controller.podLabels may hold any label except those that identify the pods: app.kubernetes.io/name, /instance, /component and /managed-by, controller-revision-hash and pod-template-generation"))]
    #[schemars(schema_with = "text_map::<256>")]
    pub pod_labels: BTreeMap<String, String>,
    /// Extra annotations of the `ovn-controller` pods. A change starts a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.controller.podAnnotations must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "text_map::<2048>")]
    pub pod_annotations: BTreeMap<String, String>,
}

/// Log level of a daemon, as ovs-appctl(8) names it.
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
    /// Requests and limits. Where they name no `cpu`, `ovs-vswitchd` requests 100m, `ovsdb-server` 10m.
    pub resources: Option<ResourceRequirements>,
    /// Id of the group that may use the sockets in /run/openvswitch, besides root. Unset: 42424, as which Neutron's and Nova's
    /// pods run.
    #[x_kube(validation = Rule::new("self >= 0 && self <= 2147483647")
        .message("spec.ovs.socketGroup must be the number of a group, from 0 (root alone) to 2147483647"))]
    pub socket_group: Option<i64>,
    /// Host directory of `conf.db`. Immutable. Defaults to /var/lib/openvswitch. A database that a
    /// previous installation left in /run/openvswitch is imported into it.
    #[schemars(length(max = 200))]
    #[x_kube(validation = Rule::new("self == '/run/openvswitch' || self.matches('^/(var|etc|opt|srv|mnt|data)(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$')")
        .message("spec.ovs.databaseDirectory must be /run/openvswitch or a directory below /var, /etc, /opt, /srv, /mnt or /data, made of letters, digits, '_', '.' and '-', without a trailing slash"))]
    #[x_kube(validation = Rule::new("!self.matches('^/(var/run|etc/ovn-chassis|opt/ovn-chassis)(/|$)')")
        .message("spec.ovs.databaseDirectory must be outside /var/run, /etc/ovn-chassis and /opt/ovn-chassis, which the pods use for other volumes"))]
    pub database_directory: Option<String>,
    /// TCP port on which `ovsdb-server` also listens, on 127.0.0.1 only. os-vif connects to 6640 by
    /// default. The listener has no authentication. Unset: no listener.
    #[x_kube(validation = Rule::new("self >= 1024 && self <= 65535 && self != 9478")
        .message("spec.ovs.localPort must be a port from 1024 to 65535 other than the agent's 9478, usually 6640"))]
    pub local_port: Option<i32>,
    /// Threads of `ovs-vswitchd` that check and expire the flows of the datapath (`other_config:n-revalidator-threads`,
    /// ovs-vswitchd.conf.db(5)). Unset: 2, and a node that has another number already keeps it.
    #[x_kube(validation = Rule::new("self >= 1 && self <= 1024")
        .message("spec.ovs.revalidatorThreads must be a number from 1 to 1024"))]
    pub revalidator_threads: Option<i64>,
    /// More keys for `external_ids` in the `Open_vSwitch` table of each node, such as `ovn-monitor-all: "true"` (ovn-controller(8)).
    /// What must differ between nodes, such as `ovn-chassis-mac-mappings`, takes a key for each: `KEY-SYSTEM_ID`. A key that
    /// leaves this map leaves the nodes.
    #[serde(
        rename = "externalIDs",
        default,
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[x_kube(validation = Rule::new(SETTING_KEYS)
        .message("spec.ovs.externalIDs must have keys of 1 to 128 letters, digits, '_', '.' and '-'"))]
    #[x_kube(validation = Rule::new("!self.exists(k, k.matches('^ovn-(remote|encap-type|encap-ip|bridge-mappings|bridge-datapath-type|cms-options)(-|$)'))")
        .message("spec.ovs.externalIDs must not hold what other fields set: for ovn-remote use spec.centralRef or spec.central, for ovn-remote-probe-interval spec.remoteProbeIntervalMs, for ovn-encap-type spec.encapType, for ovn-encap-ip spec.encapCIDRs, for ovn-bridge-mappings spec.bridgeMappings, for ovn-bridge-datapath-type spec.datapathType, for ovn-cms-options spec.cmsOptions, spec.availabilityZones and spec.gateway"))]
    #[x_kube(validation = Rule::new("!self.exists(k, k in ['system-id', 'hostname', 'rundir', 'ovn-bridge', 'ovn-ofctrl-wait-before-clear', 'ovn-managed-flow-restore-wait'])")
        .message("spec.ovs.externalIDs must not hold system-id, hostname, rundir, ovn-bridge, ovn-ofctrl-wait-before-clear or ovn-managed-flow-restore-wait: they identify the node or belong to restarts of its daemons, and are set for you; for hostname use spec.hostnameTemplate"))]
    #[schemars(schema_with = "text_map::<1024>")]
    pub external_ids: BTreeMap<String, String>,
    /// More keys for `other_config` in the `Open_vSwitch` table of each node, such as `hw-offload: "true"` or `max-idle: "10000"`
    /// (ovs-vswitchd.conf.db(5), which also says which of them need a restart of `ovs-vswitchd`). A key that leaves this map leaves the nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(SETTING_KEYS)
        .message("spec.ovs.otherConfig must have keys of 1 to 128 letters, digits, '_', '.' and '-'"))]
    #[x_kube(validation = Rule::new("!('n-revalidator-threads' in self)")
        .message("spec.ovs.otherConfig must not hold n-revalidator-threads: use spec.ovs.revalidatorThreads"))]
    #[x_kube(validation = Rule::new("!self.exists(k, k in ['flow-restore-wait', 'vlan-limit'] || k.startsWith('ovn-chassis-idx-'))")
        .message("spec.ovs.otherConfig must not hold flow-restore-wait, vlan-limit or ovn-chassis-idx-…: they belong to restarts of the daemons and to ovn-controller, and are set for you"))]
    #[schemars(schema_with = "text_map::<1024>")]
    pub other_config: BTreeMap<String, String>,
    /// Log level of `ovsdb-server` and `ovs-vswitchd`: `err`, `warn`, `info` or `dbg`.
    /// A change starts a rollout. Unset: `info`.
    pub log_level: Option<LogLevel>,
    /// Extra labels of the `ovs` pods. A change starts a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.ovs.podLabels must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[x_kube(validation = Rule::new(LABEL_VALUES)
        .message("spec.ovs.podLabels must have values of at most 63 letters, digits, '-', '_' and '.' that start and end with a letter or digit"))]
    #[x_kube(validation = Rule::new(POD_LABELS_UNRESERVED)
        .message("spec.ovs.podLabels may hold any label except those that identify the pods: app.kubernetes.io/name, /instance, /component and /managed-by, controller-revision-hash and pod-template-generation"))]
    #[schemars(schema_with = "text_map::<256>")]
    pub pod_labels: BTreeMap<String, String>,
    /// Extra annotations of the `ovs` pods. A change starts a rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(METADATA_KEYS)
        .message("spec.ovs.podAnnotations must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "text_map::<2048>")]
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

/// Keys that ovs-vsctl takes as they are.
const SETTING_KEYS: &str = "self.all(k, k.matches('^[A-Za-z0-9_.-]{1,128}$'))";

/// The group of [`OvsSettings::socket_group`] if none is named.
pub const DEFAULT_SOCKET_GROUP: i64 = 42424;

/// What a drain may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainPolicy {
    /// When ports would be left without any gateway: `Proceed` names them and goes on, `Hold` stops before anything is taken away.
    /// Unset: a single gateway may go; when several lose their role within an hour, ports keep their last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_gateway: Option<LastGateway>,
    /// What a cordon (`kubectl cordon`, `kubectl drain`) means to a gateway. `MoveGateways`: its traffic moves to other gateways
    /// until the node is uncordoned and healthy; its rows and its registration stay. `Ignore`: nothing.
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

/// What deleting an OVNChassis does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    #[default]
    Orphan,
    Drain,
}

/// What was observed and done.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OVNChassisStatus {
    /// `SpecAccepted`, `CentralReady`, `NodesReady`, `OVSReady`, `ControllerReady`, `MaintenanceReady` and `Ready`, which sums them up.
    /// `VersionsCompatible` is a warning and does not affect `Ready`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// Generation of the specification that the conditions speak of.
    pub observed_generation: Option<i64>,
    /// Image that every ready pod runs.
    pub installed_image: Option<String>,
    /// Nodes that should run the daemons.
    #[serde(default)]
    pub desired_number_scheduled: i32,
    /// Nodes whose daemons run and whose settings are applied.
    #[serde(default)]
    pub number_ready: i32,
    /// Secret with a client certificate for the databases, in the same namespace: other pods may mount it.
    pub client_secret_name: Option<String>,
    /// Last known IP addresses of each DNS name in the database addresses. They stay in use while
    /// the name cannot be resolved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resolved_addresses: BTreeMap<String, Vec<String>>,
    /// One entry for each node, sorted by name; gone once the node is forgotten. The OVNChassisNode of the same name says more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub nodes: Vec<NodeRecord>,
    /// Nodes that left within a day, so that a registration that comes back is noticed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    #[schemars(length(max = 1000))]
    pub departed: Vec<DepartedNode>,
    /// Set when the spec is accepted. Other CRDs of this name lack the field, so its loss shows
    /// that the object was pruned.
    #[serde(default, skip_serializing_if = "is_false")]
    pub schema_marker: bool,
}

/// What is recorded of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeRecord {
    /// Name of the Node.
    pub name: String,
    /// The id under which the node registers in the Southbound database.
    #[serde(rename = "systemID", default, skip_serializing_if = "Option::is_none")]
    pub system_id: Option<String>,
    /// The node holds gateway duties: what it last applied, held at true until an evacuation is confirmed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway: bool,
    /// Hash of the settings that the node last applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
    /// The databases confirmed that no gateway duty is left on the node.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway_evacuated: bool,
    /// The node lost its chassis label, or is gone, and is being deregistered.
    #[serde(default, skip_serializing_if = "is_false")]
    pub leaving: bool,
}

/// What the labels ask a node to be, as far as it may happen now.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum Role {
    /// No chassis (any more).
    None,
    #[default]
    Chassis,
    Gateway,
}

/// How far a node has come.
// Their order counts: phases are compared.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    Display,
)]
pub enum NodePhase {
    /// The agent has not applied the node's first settings yet.
    #[default]
    Pending,
    /// The node has the role that it is to have. A change of its settings does not change the phase.
    Active,
    /// Other gateways take over the node's gateway ports. The node still announces itself as a gateway.
    MovingTraffic,
    /// The node has the gateway role but carries no gateway traffic. It gets its priority back before it is active again.
    Parked,
    /// The agent removes `enable-chassis-as-gw`. Otherwise a CMS would give the node its rows back.
    ClearingFlag,
    /// The rows that make the chassis a gateway are removed from the Northbound database.
    RemovingRows,
    /// Both databases confirmed that the node has no gateway duties.
    Evacuated,
    /// The daemons' pods end. A registration that is deleted while ovn-controller runs is back within milliseconds.
    Stopping,
    /// The chassis' rows are deleted from the Southbound database.
    Deregistering,
    /// The databases hold nothing of the node. Its object may be deleted.
    Gone,
}

impl NodePhase {
    /// Whether no drain or move of gateway traffic is under way, and the node is not parked.
    pub fn is_steady(self) -> bool {
        matches!(self, Self::Pending | Self::Active | Self::Evacuated)
    }

    /// Whether the node is losing its gateway duties.
    pub fn is_evacuating(self) -> bool {
        matches!(
            self,
            Self::MovingTraffic | Self::ClearingFlag | Self::RemovingRows
        )
    }
}

/// A node that was deregistered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DepartedNode {
    /// Name the Node had.
    pub name: String,
    /// The id whose rows were deleted.
    #[serde(rename = "systemID")]
    pub system_id: String,
    /// When they were deleted.
    pub time: Time,
    /// It had been drained as a gateway before it left.
    #[serde(default, skip_serializing_if = "is_false")]
    pub gateway: bool,
    /// Its machine is there under another name. Such a node does not count towards the number that may leave within an hour.
    #[serde(default, skip_serializing_if = "is_false")]
    pub replaced: bool,
    /// What its drain did, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub result: Option<String>,
    /// The registration came back since. It is left alone: it may be somebody else's by now.
    #[serde(default, skip_serializing_if = "is_false")]
    pub returned: bool,
}
