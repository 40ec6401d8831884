//! The fields of an `OVNChassis` that configure the daemons and their image.

use std::collections::BTreeMap;

use derive_more::Display;
use k8s_openapi::api::core::v1::ResourceRequirements;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::validation::{
    DATABASE_DIRECTORY_UNRESERVED, EXTERNAL_IDS_UNRESERVED, IMAGE_REPOSITORY, LABEL_VALUES,
    METADATA_KEYS, POD_LABELS_UNRESERVED, SETTING_KEYS, string_map,
};

/// The default of [`OvsSettings::socket_group`].
pub const DEFAULT_SOCKET_GROUP: i64 = 42424;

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

/// Settings of `ovn-controller`.
#[skip_serializing_none]
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerSettings {
    /// Compute resources of `ovn-controller`. Unless `cpu` or `memory` is specified, it requests
    /// 100m and 128Mi.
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
    /// Compute resources of the containers. Unless `cpu` or `memory` is specified, `ovs-vswitchd`
    /// requests 100m and 64Mi, and `ovsdb-server` 10m and 16Mi.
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
    /// `ovn-monitor-all: "true"` (see ovn-controller(8)). A key of the form `KEY-SYSTEM_ID`
    /// applies to one node only. Removing a key from this map removes it from the nodes.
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
    #[x_kube(validation = Rule::new("!('ovn-chassis-mac-mappings' in self)")
        .message("spec.ovs.externalIDs must not contain ovn-chassis-mac-mappings, because each \
            node needs its own MAC addresses: set spec.generateChassisMACs, or use one key \
            ovn-chassis-mac-mappings-SYSTEM_ID per node"))]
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
