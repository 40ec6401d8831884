//! Names of the objects that belong to an OVNChassis, and the labels and annotations they carry.

use std::fmt;

use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};

use super::hash::hash8;
use super::ids::NodeName;

/// On a Node: which OVNChassis owns it. Both DaemonSets select on it, so a node has at most one pod of each.
pub const OWNER_LABEL: &str = "ovn.openstack.c5c3.io/chassis-owner";
/// On a Node: `namespace/name` of the OVNChassis that owns it, for people.
pub const OWNER_ANNOTATION: &str = "ovn.openstack.c5c3.io/owner";
/// On a Node: the system-id recorded for it, so that it survives the loss of every other record.
pub const SYSTEM_ID_ANNOTATION: &str = "ovn.openstack.c5c3.io/system-id";
/// On a Node, by an administrator: the system-id that the node brings along is its own.
pub const ADOPT_ANNOTATION: &str = "ovn.openstack.c5c3.io/adopt-system-id";
/// On a Node, by an administrator: the chassis' hostname. Overrides `spec.hostnameTemplate`.
pub const HOSTNAME_ANNOTATION: &str = "ovn.openstack.c5c3.io/hostname";
/// On an OVNChassis, by an administrator: so many nodes may leave within an hour.
pub const ALLOW_LEAVING_ANNOTATION: &str = "ovn.openstack.c5c3.io/allow-leaving";
/// On an OVNChassis, by an administrator: the spec is complete again after a CRD replacement.
pub const CONFIRM_SPEC_ANNOTATION: &str = "ovn.openstack.c5c3.io/confirm-spec";
/// On a pod: its main container, which need not be the first after a sidecar was injected.
pub const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";
/// On a Node: its administrator agrees that settings of an earlier installation are overwritten.
pub const OVERWRITE_ANNOTATION: &str = "ovn.openstack.c5c3.io/overwrite-settings";
/// On a Node, by a person: its gateway traffic moves away for the time being.
pub const PARK_ANNOTATION: &str = "ovn.openstack.c5c3.io/park";
/// On a Node, by a person: it is drained although ports lose their last gateway. The controller takes it away after the drain.
pub const FORCE_DRAIN_ANNOTATION: &str = "ovn.openstack.c5c3.io/force-drain";
/// On a Node: the labels that `ovn-chassis drain` took away, as JSON, for `undrain`.
pub const DRAINED_LABELS_ANNOTATION: &str = "ovn.openstack.c5c3.io/drained-labels";
/// On a Job: the full name of the node whose hash is in the Job's name.
pub const NODE_ANNOTATION: &str = "ovn.openstack.c5c3.io/node";
/// On a failed Job: gateway ports that are still on the node, or that have no gateway left.
pub const PORTS_ANNOTATION: &str = "ovn.openstack.c5c3.io/ports-without-gateway";
/// On an OVNChassis and on an OVNChassisNode: held until our labels, rows and objects are gone.
pub const FINALIZER: &str = "ovn.openstack.c5c3.io/ovn-chassis";
/// `spec.managedBy` of our Jobs: Kubernetes' own Job controller leaves them alone.
pub const JOB_MANAGED_BY: &str = "ovn.openstack.c5c3.io/ovn-chassis";
/// Field manager of the agent's server-side applies.
pub const AGENT_FIELD_MANAGER: &str = "ovn-chassis-agent";
/// Field manager of the controller's server-side applies.
pub const CONTROLLER_FIELD_MANAGER: &str = "ovn-chassis-controller";

/// `app.kubernetes.io/name` of everything we create.
pub const APP_NAME: &str = "ovn-chassis";
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
pub const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
pub const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// `app.kubernetes.io/managed-by` of everything the controller creates.
pub const MANAGED_BY: &str = "ovn-chassis-controller";
/// `app.kubernetes.io/component` of the pods of the two DaemonSets.
pub const COMPONENT_OVS: &str = "ovs";
pub const COMPONENT_OVN_CONTROLLER: &str = "ovn-controller";

/// The host directory of `conf.db` unless `spec.ovs.databaseDirectory` names another one.
pub const DEFAULT_DATABASE_DIRECTORY: &str = "/var/lib/openvswitch";

/// Namespace (empty for cluster-scoped kinds) and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    pub fn of<K: Resource>(object: &K) -> Self {
        Self::new(object.namespace().unwrap_or_default(), object.name_any())
    }

    pub fn reference<K: Resource<DynamicType = ()>>(&self) -> ObjectRef<K> {
        let reference = ObjectRef::new(&self.name);
        if self.namespace.is_empty() {
            reference
        } else {
            reference.within(&self.namespace)
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// Names of what belongs to the OVNChassis with this key.
impl ObjectKey {
    /// Value of [`OWNER_LABEL`]: 42 characters of name, a dash and eight digits fit the 63 of a label value.
    pub fn owner_label_value(&self) -> String {
        format!("{}-{}", self.name, hash8(&self.to_string()))
    }

    /// What there is once for each OVNChassis: the DaemonSets, the account of the agents, the ConfigMap `nodes`.
    pub fn named(&self, component: &str) -> String {
        format!("{}-{component}", self.name)
    }

    /// The CertificateRequest of one node.
    pub fn certificate_request(&self, node: &NodeName) -> String {
        format!("{}-certificate-{}", self.name, hash8(node.as_str()))
    }

    /// The Job of one kind for one node.
    pub fn job(&self, kind: JobKind, node: &NodeName) -> String {
        format!("{}-{kind}-{}", self.name, hash8(node.as_str()))
    }
}

/// The three pieces of work that have a Job as their handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum JobKind {
    Apply,
    Evacuate,
    ChassisDel,
}

impl JobKind {
    pub const ALL: [JobKind; 3] = [JobKind::Apply, JobKind::Evacuate, JobKind::ChassisDel];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field14_every_name_fits_with_the_longest_chassis_and_node_names() {
        let chassis = ObjectKey::new("n".repeat(63), "c".repeat(42));
        let node = NodeName::new(format!("{}.{}", "a".repeat(100), "b".repeat(152)));
        for kind in JobKind::ALL {
            assert!(chassis.job(kind, &node).len() <= 63, "{kind}");
        }
        assert!(chassis.owner_label_value().len() <= 63);
        assert!(chassis.named(COMPONENT_OVN_CONTROLLER).len() <= 63);
    }

    #[test]
    fn same_name_in_two_namespaces_gives_two_owner_labels() {
        assert_ne!(
            ObjectKey::new("a", "x").owner_label_value(),
            ObjectKey::new("b", "x").owner_label_value()
        );
    }
}
