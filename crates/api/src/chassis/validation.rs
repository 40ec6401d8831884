//! CEL rules and schemas that are long or shared by several fields.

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
pub const ADDRESS_LIST: &str = concat!("self.matches('^", address!(), "(,", address!(), ")*$')");
/// An object name, which must be a DNS subdomain.
pub const OBJECT_NAME: &str =
    "self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253";

/// The pattern of a non-empty label value, and of a label key without its prefix.
macro_rules! label_name {
    () => {
        "[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?"
    };
}
/// The pattern of a label key. Its prefix is a DNS subdomain.
macro_rules! label_key {
    () => {
        concat!("([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?", label_name!())
    };
}
/// The keys and values of a selector are valid for labels. Others would silently match no node, and
/// the API server would reject them in a request for pods.
pub const LABELS: &str = concat!(
    "self.all(k, k.indexOf('/') <= 253 && k.matches('^",
    label_key!(),
    "$') && self[k].matches('^(",
    label_name!(),
    ")?$'))",
);
/// A string is a valid label key.
pub const LABEL_KEY: &str = concat!(
    "self.indexOf('/') <= 253 && self.matches('^",
    label_key!(),
    "$')"
);
/// Each item is a label value that is not empty.
pub const LABEL_VALUE_LIST: &str = concat!("self.all(v, v.matches('^", label_name!(), "$'))");

/// The keys of a map can be passed to ovs-vsctl without quoting.
pub const SETTING_KEYS: &str = "self.all(k, k.matches('^[A-Za-z0-9_.-]{1,128}$'))";

/// Each item is one token of the comma-separated `ovn-cms-options`.
pub const CMS_OPTION_SYNTAX: &str =
    "self.all(o, o.matches('^[A-Za-z0-9_.-]+(=[[:graph:]]+)?$') && !o.contains(','))";
/// No item is a token that another field manages.
pub const CMS_OPTIONS_UNRESERVED: &str =
    "!self.exists(o, o.matches('^(enable-chassis-as-gw|availability-zones)(=|$)'))";
/// No two items have the same name.
pub const CMS_OPTIONS_UNIQUE: &str =
    "self.all(a, self.exists_one(b, a.find('^[^=]*') == b.find('^[^=]*')))";

/// The keys of a map are valid keys of labels or annotations.
pub const METADATA_KEYS: &str = concat!(
    "self.all(k, k.indexOf('/') <= 253 && k.matches('^",
    label_key!(),
    "$'))",
);
/// The values of a map are valid label values.
pub const LABEL_VALUES: &str = concat!("self.all(k, self[k].matches('^(", label_name!(), ")?$'))");
/// No key is a label by which our controller or the DaemonSet controller identifies pods.
pub const POD_LABELS_UNRESERVED: &str = concat!(
    "!self.exists(k, k in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', ",
    "'app.kubernetes.io/component', 'app.kubernetes.io/managed-by', ",
    "'controller-revision-hash', 'pod-template-generation'])",
);

/// A hostname with exactly one placeholder.
pub const HOSTNAME_TEMPLATE: &str = concat!(
    "self.matches('^([A-Za-z0-9_][A-Za-z0-9_-]*[.]?)*[{](nodeName|shortName)[}]",
    "([.]?[A-Za-z0-9_-]+)*$')",
);
/// An image name without a tag or digest.
pub const IMAGE_REPOSITORY: &str = concat!(
    "self.matches('^[A-Za-z0-9][A-Za-z0-9._:/-]*$')",
    " && !self.matches(':[^/]*$') && size(self) <= 512",
);
/// No key of `external_ids` is one that another field manages.
pub const EXTERNAL_IDS_UNRESERVED: &str = concat!(
    "!self.exists(k, k.matches('^ovn-(remote|encap-type|encap-ip|bridge-mappings",
    "|bridge-datapath-type|cms-options)(-|$)'))",
);
/// The directory is outside the other volumes of the pods.
pub const DATABASE_DIRECTORY_UNRESERVED: &str =
    "!self.matches('^/(var/run|etc/ovn-chassis|opt/ovn-chassis)(/|$)')";

/// A transition rule for the whole OVNChassis. `orValue()` would exceed the API server's cost
/// budget.
pub const DATABASE_DIRECTORY_UNCHANGED: &str = concat!(
    "(has(self.spec.ovs) && has(self.spec.ovs.databaseDirectory)",
    " ? self.spec.ovs.databaseDirectory : '/var/lib/openvswitch') ==",
    " (has(oldSelf.spec.ovs) && has(oldSelf.spec.ovs.databaseDirectory)",
    " ? oldSelf.spec.ovs.databaseDirectory : '/var/lib/openvswitch')",
);
/// A transition rule for the whole OVNChassis.
pub const DATAPATH_TYPE_UNCHANGED: &str = "self.spec.datapathType == oldSelf.spec.datapathType";

/// The schema of a string map. The API server estimates the cost of CEL rules from these bounds;
/// the limits that users see are in the rules.
pub fn string_map<const MAX_LENGTH: usize>(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": { "type": "string", "maxLength": MAX_LENGTH },
    })
}

/// Builds the rule that rejects a field in sidecar mode. `is_set` is a CEL expression about the
/// spec, and `instead` says who is responsible for what the field would do.
pub fn needs_operator(field: &str, is_set: &str, instead: &str) -> kube::core::Rule {
    let message =
        format!("spec.{field} has no effect with spec.externalPods: remove it. {instead}");
    kube::core::Rule::new(format!("!has(self.externalPods) || !({is_set})"))
        .message(message.as_str())
}

/// Why the fields for the pods have no effect in sidecar mode.
pub const OWN_PODS: &str = "Your own DaemonSets define the pods";
/// Why the fields for Open vSwitch and OVN have no effect in sidecar mode.
pub const OWN_SETTINGS: &str = "The agent changes only enable-chassis-as-gw, so configure this \
    where you configure the rest of the node";
