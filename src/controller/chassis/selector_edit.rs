//! Keeps nodes with workloads in service when a selector edit deselects them. Pure.
//!
//! Removing a label names one node, whereas a selector affects all of them, so only the edit needs
//! a confirmation. [`Selectors`] tells the two apart.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::budget::{self, Hold, Limits};
use crate::api::{AllowLeaving, HoldReason, OVNChassis, OVNChassisNode, Role, Selectors};
use crate::k8s::pods::PodView;
use crate::model::lists::{format_count, format_name_list};
use crate::model::names::{ALLOW_LEAVING_ANNOTATION, COMPONENT_OVS, ObjectKey};

/// The effect of a selector edit on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The role that the node would have without the edit.
    role: Role,
    /// Describes what would lose its network. `None` if the node is known to host nothing.
    workloads: Option<String>,
}

impl Edit {
    /// Returns the edit that lowers the role of a node, if any. `pods` are those on the node.
    pub fn find(
        chassis: &OVNChassis,
        node: &Node,
        chassis_node: &OVNChassisNode,
        pods: &[PodView],
    ) -> Option<Self> {
        let desired = chassis.desired_role(node);
        if chassis.is_deleted() || desired >= chassis_node.spec.role {
            return None;
        }
        let selected = Selectors::for_node(chassis, node).role(node);
        let role = selected.min(chassis_node.spec.role);
        (role > desired).then(|| Self {
            role,
            workloads: describe_workloads(chassis_node, pods),
        })
    }
}

fn describe_workloads(chassis_node: &OVNChassisNode, pods: &[PodView]) -> Option<String> {
    let status = chassis_node.status.as_ref();
    let status = status.filter(|status| status.workloads.is_some());
    let items = status.map(|status| status.describe_workloads());
    let is_agent_down = !pods.is_empty()
        && !pods
            .iter()
            .any(|pod| pod.component == COMPONENT_OVS && pod.ready);

    match items {
        Some(items) if !items.is_empty() => Some(items.join(" and ")),
        Some(_) if !is_agent_down => None,
        _ => Some("an unknown number of virtual machines".to_owned()),
    }
}

/// Returns `status.allowLeaving`, which ties the annotation to the selectors that it was set for.
pub fn track_annotation(chassis: &OVNChassis) -> Option<AllowLeaving> {
    let annotation = chassis.annotations().get(ALLOW_LEAVING_ANNOTATION)?;
    let nodes = annotation.parse().ok()?;
    let current = Selectors::from_spec(chassis).hash();

    let status = chassis.status_or_default();
    let selectors = match &status.allow_leaving {
        Some(stored) if stored.nodes == nodes => {
            stored.selectors.clone().filter(|hash| *hash == current)
        }
        // The OVNChassis was created with the annotation, for example from a saved manifest.
        None if status.observed_generation.is_none() => None,
        _ => Some(current),
    };
    Some(AllowLeaving { nodes, selectors })
}

/// Restores the desired role of each node that must not leave, and returns the hold of each node.
/// `edits` has one entry per node.
pub fn protect(
    chassis: &OVNChassis,
    nodes: &mut [budget::Node],
    edits: Vec<Option<Edit>>,
    limits: &Limits,
) -> Vec<Option<Hold>> {
    let is_confirmed = track_annotation(chassis).is_some_and(|value| value.selectors.is_some());
    let confirmed = if is_confirmed {
        limits.allow_leaving
    } else {
        0
    };

    let counted = nodes.iter().filter(|node| !node.is_replaced);
    let leaving = counted.clone().filter(|node| node.role == Role::None);
    let deselected = counted.filter(|node| node.role.min(node.desired_role) == Role::None);
    let mut remaining = confirmed.saturating_sub(limits.recent_departures + leaving.count());
    let mut allow_leaving = limits.recent_departures + deselected.count();
    if !is_confirmed && allow_leaving == limits.allow_leaving {
        // Setting a leftover annotation to the same value would change nothing.
        allow_leaving += 1;
    }

    let mut holds = Vec::new();
    for (node, edit) in nodes.iter_mut().zip(edits) {
        node.has_unconfirmed_edit = edit.is_some() && confirmed == 0;
        let starts_leaving = node.starts_leaving();
        let hold = match edit {
            Some(Edit {
                role,
                workloads: Some(workloads),
            }) if starts_leaving && remaining == 0 => {
                node.desired_role = role;
                Some(Hold::SelectorChanged {
                    workloads,
                    command: format_command(chassis, allow_leaving),
                })
            }
            _ => None,
        };
        remaining = remaining.saturating_sub(starts_leaving.into());
        holds.push(hold);
    }
    holds
}

fn format_command(chassis: &OVNChassis, allow_leaving: usize) -> String {
    let ObjectKey { namespace, name } = ObjectKey::from_object(chassis);
    format!(
        "kubectl annotate --overwrite ovnchassis {name} -n {namespace} \
         {ALLOW_LEAVING_ANNOTATION}={allow_leaving}"
    )
}

/// Returns the message of `NodesReady` if nodes are held.
pub fn summarize(nodes: &[Arc<OVNChassisNode>]) -> Option<String> {
    let held: Vec<_> = nodes
        .iter()
        .filter(|node| node.hold_reason() == Some(HoldReason::SelectorChanged))
        .collect();
    let first = held.first()?;
    let names: Vec<_> = held.iter().map(|node| node.name_any()).collect();
    Some(format!(
        "keeping {} in service: {}. {}: {}",
        format_count(names.len(), "node"),
        format_name_list(&names),
        first.spec.node_name,
        first.spec.hold.as_ref()?.message
    ))
}

#[cfg(test)]
mod tests;
