//! A snapshot of the API objects that describe one node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use ovn_chassis_api::names::{DRAINED_LABELS_ANNOTATION, PARK_ANNOTATION};
use ovn_chassis_api::{
    DeletionPolicy, Lifecycle, NodeRecord, OVNChassis, OVNChassisNode, RemovedNode, Role, Selectors,
};
use ovn_chassis_controller::health::{Assessment, Evidence, assess};
use ovn_chassis_runtime::k8s::ObjectKey;
use ovn_chassis_runtime::k8s::call::now;
use ovn_chassis_runtime::k8s::nodes::{is_annotated, is_cordoned};
use ovn_chassis_runtime::k8s::pods::PodView;

use super::output::CommandError;

/// Labels, or an equality-based selector.
pub type Labels = BTreeMap<String, String>;

/// Assesses a node as the controller does. Without `pods`, their readiness is not considered.
pub fn assess_node(chassis_node: &OVNChassisNode, pods: Option<&[PodView]>) -> Assessment {
    assess(Evidence {
        chassis_node,
        is_node_deleted: false,
        pods,
        southbound_since: Some(Timestamp::MIN),
        now: now(),
    })
}

/// A Node, its OVNChassisNode and its OVNChassis, as last seen.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub name: String,
    pub chassis: OVNChassis,
    /// The OVNChassis no longer exists, and `chassis` is its last known state.
    pub is_chassis_gone: bool,
    pub chassis_node: Option<OVNChassisNode>,
    pub node: Option<Node>,
}

impl NodeView {
    /// Updates the OVNChassisNode. One that belongs to another OVNChassis counts as absent.
    pub fn set_chassis_node(&mut self, chassis_node: Option<OVNChassisNode>) {
        let owner = self.chassis.name_any();
        self.chassis_node = chassis_node.filter(|node| node.spec.chassis_name == owner);
    }

    /// Updates the OVNChassis. `None` means that it was deleted.
    pub fn set_chassis(&mut self, chassis: Option<OVNChassis>) {
        match chassis {
            Some(chassis) => self.chassis = chassis,
            None => self.is_chassis_gone = true,
        }
    }

    /// The key of the OVNChassis.
    pub fn owner(&self) -> ObjectKey {
        ObjectKey::from_object(&self.chassis)
    }

    /// The node's entry in `status.nodes` of the OVNChassis.
    pub fn record(&self) -> Option<&NodeRecord> {
        self.chassis.node_record(&self.name)
    }

    /// The node's latest entry in `status.removedNodes` of the OVNChassis, unless it has rejoined.
    pub fn removal(&self) -> Option<&RemovedNode> {
        let status = self.chassis.status.as_ref()?;
        let has_rejoined = status.nodes.iter().any(|node| node.name == self.name);
        let latest = status
            .removed_nodes
            .iter()
            .rfind(|node| node.name == self.name);
        latest.filter(|_| !has_rejoined)
    }

    /// `status.lifecycle` of the OVNChassisNode, or the default if there is none.
    pub fn lifecycle(&self) -> Lifecycle {
        let chassis_node = self.chassis_node.as_ref();
        chassis_node
            .map(|node| node.lifecycle().clone())
            .unwrap_or_default()
    }

    /// The role that the Node's labels select.
    pub fn role(&self) -> Role {
        match &self.node {
            Some(node) => self.chassis.desired_role(node),
            None => Role::None,
        }
    }

    /// The selectors whose labels a drain removes. For a node that stays after a selector edit,
    /// these are the previous ones.
    pub fn selectors(&self) -> Selectors {
        match &self.node {
            Some(node) => Selectors::for_node(&self.chassis, node),
            None => Selectors::from_spec(&self.chassis),
        }
    }

    /// The labels of the Node. Empty if it does not exist.
    pub fn labels(&self) -> Labels {
        let node = self.node.as_ref();
        node.map(|node| node.labels().clone()).unwrap_or_default()
    }

    /// An annotation of the Node.
    pub fn annotation(&self, key: &str) -> Option<&String> {
        self.node.as_ref()?.annotations().get(key)
    }

    /// Whether the node has a role, or had one before it was drained.
    pub fn is_selected_or_drained(&self) -> bool {
        self.role() != Role::None || self.annotation(DRAINED_LABELS_ANNOTATION).is_some()
    }

    /// Whether the status lists the node as a gateway, which it does until it is evacuated.
    pub fn is_recorded_as_gateway(&self) -> bool {
        self.record().is_some_and(|record| record.serves_as_gateway)
    }

    /// Whether a user has asked for the node to be parked.
    pub fn has_park_annotation(&self) -> bool {
        let node = self.node.as_ref();
        node.is_some_and(|node| is_annotated(node, PARK_ANNOTATION))
    }

    /// Whether the node is cordoned and `spec.drain.onCordon` parks it for that.
    pub fn is_parked_by_cordon(&self) -> bool {
        self.chassis.parks_on_cordon() && self.node.as_ref().is_some_and(is_cordoned)
    }

    /// The health of the node, if it has an OVNChassisNode.
    pub fn health(&self) -> Option<Assessment> {
        Some(assess_node(self.chassis_node.as_ref()?, None))
    }

    /// Whether the node has the gateway role, or gateway rows without it.
    pub fn may_host_ports(&self) -> bool {
        let mut chassis_node = self.chassis_node.iter();
        let is_host = self.role() == Role::Chassis && !self.is_recorded_as_gateway();
        self.role() == Role::Gateway || (is_host && chassis_node.any(|node| node.can_be_parked()))
    }

    /// Fails if the controller would not find the node's gateway ports.
    pub fn check_identity(&self) -> Result<(), CommandError> {
        let mut chassis_node = self.chassis_node.iter();
        if !chassis_node.any(|node| node.may_run_unknown_chassis()) {
            return Ok(());
        }
        Err(CommandError::Rejected(format!(
            "node/{}: its gateway ports would not be moved, because its system-id is not accepted \
             or has changed. Correct what ovn-chassis status shows, or use --force",
            self.name
        )))
    }

    /// Whether the agent is unreachable, or the Node's `Ready` condition is False or Unknown.
    pub fn is_down(&self) -> bool {
        if self.health().is_some_and(|health| health.absence.is_some()) {
            return true;
        }
        let Some(status) = self.node.as_ref().and_then(|node| node.status.as_ref()) else {
            return false;
        };
        let mut conditions = status.conditions.iter().flatten();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status != "True")
    }

    /// Whether the node has an OVNChassisNode or an entry in the status of the OVNChassis.
    pub fn is_member(&self) -> bool {
        self.chassis_node.is_some() || (!self.is_chassis_gone && self.record().is_some())
    }

    /// Whether the OVNChassis was deleted without removing the node from the databases.
    pub fn is_orphaned(&self) -> bool {
        let is_deleted = self.is_chassis_gone || self.chassis.metadata.deletion_timestamp.is_some();
        is_deleted
            && self.chassis.spec.deletion_policy == DeletionPolicy::Orphan
            && self.removal().is_none()
    }
}

#[cfg(test)]
mod fixtures {
    use serde_json::{Value, from_value, json};

    use super::*;

    impl NodeView {
        /// Node `a` with these labels. Its OVNChassis selects chassis by `n` and gateways by `g`.
        pub fn labeled(keys: &[&str]) -> Self {
            let labels: BTreeMap<_, _> = keys.iter().map(|key| (key, "true")).collect();
            let node = json!({"metadata": {"name": "a", "labels": labels}});
            let chassis = json!({
                "metadata": {"name": "c"},
                "spec": {"nodeSelector": {"n": "true"}, "gateway": {"nodeSelector": {"g": "true"}}},
                "status": {},
            });
            Self {
                name: "a".into(),
                chassis: from_value(chassis).unwrap(),
                is_chassis_gone: false,
                chassis_node: None,
                node: Some(from_value(node).unwrap()),
            }
        }

        /// Sets the node's entry in the status of the OVNChassis.
        pub fn with_record(mut self, record: Value) -> Self {
            self.chassis.status = from_value(json!({"nodes": [record]})).unwrap();
            self
        }

        /// Adds an OVNChassisNode with this status.
        pub fn with_status(mut self, status: Value) -> Self {
            let chassis_node = json!({
                "metadata": {"name": "a"},
                "spec": {"chassisName": "c", "nodeName": "a"},
                "status": status,
            });
            self.chassis_node = Some(from_value(chassis_node).unwrap());
            self
        }

        pub fn node_mut(&mut self) -> &mut Node {
            self.node.as_mut().unwrap()
        }

        pub fn annotate(&mut self, key: &str, value: &str) {
            let annotations = self.node_mut().annotations_mut();
            annotations.insert(key.to_owned(), value.to_owned());
        }
    }
}
