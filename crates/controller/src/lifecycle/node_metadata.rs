//! Plans the label and the annotations that the controller keeps on a Node. Pure.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, FORCE_DRAIN_ANNOTATION, OWNER_LABEL, SELECTORS_ANNOTATION,
    SYSTEM_ID_ANNOTATION,
};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, Selectors};
use serde_json::{Value, json};

/// Returns the next merge patch for the Node's `metadata`, if it needs one. The owner label, the
/// system-id and the selectors stay for as long as its pods are needed.
pub fn plan(chassis: &OVNChassis, chassis_node: &OVNChassisNode, node: &Node) -> Option<Value> {
    let phase = chassis_node.phase();
    if phase.is_shutting_down() {
        return plan_release(chassis_node, node);
    }

    // `force-drain` applies to one drain. It stays if the labels already request the next step.
    let has_selected_role = chassis.desired_role(node) >= chassis_node.spec.role;
    let is_drained = phase == NodePhase::Evacuated && has_selected_role;
    if is_drained && node.annotations().contains_key(FORCE_DRAIN_ANNOTATION) {
        return Some(json!({ "annotations": { FORCE_DRAIN_ANNOTATION: null } }));
    }
    if has_selected_role && node.annotations().contains_key(ALLOW_LEAVING_ANNOTATION) {
        // If the annotation stayed, it would confirm a later removal by accident. The resource
        // version keeps this patch from deleting a confirmation that has just been added.
        return Some(json!({
            "resourceVersion": node.resource_version(),
            "annotations": { ALLOW_LEAVING_ANNOTATION: null },
        }));
    }

    let label = chassis_node.owner().owner_label_value();
    let annotated_id = node.annotations().get(SYSTEM_ID_ANNOTATION);
    let id = chassis_node.spec.system_id.as_ref().or(annotated_id);
    let selectors = Selectors::for_node(chassis, node).to_json();
    let is_current = node.labels().get(OWNER_LABEL) == Some(&label)
        && annotated_id == id
        && node.annotations().get(SELECTORS_ANNOTATION) == Some(&selectors);

    (!is_current).then(|| {
        json!({
            "labels": { OWNER_LABEL: label },
            "annotations": { SELECTORS_ANNOTATION: selectors, SYSTEM_ID_ANNOTATION: id },
        })
    })
}

/// Returns the patch for a Node whose OVNChassis is deleted. In sidecar mode, the owner label stays,
/// because the user's daemons may select it. So do the selectors, which protect the node from a
/// mistake in a new OVNChassis.
pub fn plan_orphaning(chassis_node: &OVNChassisNode, node: &Node) -> Option<Value> {
    let release = plan_release(chassis_node, node)?;
    if !chassis_node.spec.external || chassis_node.phase().is_shutting_down() {
        return Some(release);
    }
    Some(json!({ "annotations": { ALLOW_LEAVING_ANNOTATION: null, FORCE_DRAIN_ANNOTATION: null } }))
}

/// Returns the patch that removes the owner label, if the Node has it. That terminates the pods
/// which select on it. The system-id annotation stays in case the node returns.
fn plan_release(chassis_node: &OVNChassisNode, node: &Node) -> Option<Value> {
    let label = chassis_node.owner().owner_label_value();
    (node.labels().get(OWNER_LABEL) == Some(&label)).then(|| {
        json!({
            "labels": { OWNER_LABEL: null },
            "annotations": {
                SELECTORS_ANNOTATION: null,
                ALLOW_LEAVING_ANNOTATION: null,
                FORCE_DRAIN_ANNOTATION: null,
            },
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_metadata_of_each_release() {
        for stored in test_support::releases::stored("node.json") {
            let chassis = serde_json::from_value(stored.sibling("ovnchassis.json").json()).unwrap();
            let parked = serde_json::from_value(stored.sibling("parked-node.json").json()).unwrap();
            let node = serde_json::from_value(stored.json()).unwrap();

            let patch = plan(&chassis, &parked, &node);
            let may_change = stored.release.has_older_format("Node annotations");
            assert!(patch.is_none() || may_change, "{patch:?}");
        }
    }
}
