//! Protects against the accidental removal of nodes, by deciding which nodes keep a role that they
//! are no longer selected for. Pure.
//!
//! A role is *in use* if it is the gateway role, or the chassis role of a node with workloads or
//! gateway rows. A node gives up such a role only if its own labels changed, and no other node has
//! done the same within an hour. Anything else may be a mistake, so an administrator has to confirm
//! it.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, ALLOW_LEAVING_CHASSIS, ALLOW_LEAVING_GATEWAY, SYSTEM_ID_ANNOTATION,
};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, Role, Selectors};

use crate::gateway::cloud::AssessedNode;

/// After one node has given up a role in use, the next one needs a confirmation for this long.
const MASS_REMOVAL_WINDOW: SignedDuration = SignedDuration::from_hours(1);

/// Why the removal of a role needs a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    SelectorEdit,
    MassRemoval,
}

/// The role that a node may have now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllowedRole {
    pub role: Role,
    /// Set if `role` is higher than the selected one.
    pub cause: Option<Cause>,
    /// Whether changing to `role` removes a role that is in use.
    pub removes_role_in_use: bool,
}

/// The current and the requested roles of one node, and whether it is in use.
#[derive(Clone, Debug, Default)]
pub struct NodeRoles {
    /// Its current `spec.role`.
    role: Role,
    /// The role that the selectors give it.
    selected: Role,
    /// The role that it would have if no selector had been edited.
    labeled: Role,
    /// The lowest role that an administrator has confirmed.
    confirmed: Option<Role>,
    /// It has workloads or gateway rows, or that is unknown.
    is_chassis_in_use: bool,
    /// See [`ovn_chassis_api::OVNChassisNodeSpec::in_mass_removal`].
    in_mass_removal: bool,
    /// See [`has_recent_removal`].
    has_recent_removal: bool,
}

impl NodeRoles {
    pub fn new(assessed: &AssessedNode, now: Timestamp) -> Self {
        let chassis = &assessed.chassis;
        let chassis_node = &assessed.chassis_node;
        let role = chassis_node.spec.role;
        let node = assessed.node.as_deref();
        let Some(node) = node.filter(|_| !chassis.is_deleted()) else {
            // Deleting the Node or the OVNChassis is an explicit request.
            return Self {
                role: Role::None,
                selected: Role::None,
                labeled: Role::None,
                ..Self::default()
            };
        };

        let selected = chassis.desired_role(node);
        let labeled = if selected < role {
            Selectors::for_node(chassis, node).role(node).min(role)
        } else {
            selected
        };
        Self {
            role,
            selected,
            labeled,
            confirmed: read_confirmation(node),
            is_chassis_in_use: !list_hosted(assessed).is_empty(),
            in_mass_removal: chassis_node.spec.in_mass_removal,
            has_recent_removal: has_recent_removal(chassis_node, now),
        }
    }

    /// Whether it would give up a role in use by going from one role to the other.
    fn would_lose_role_in_use(&self, from: Role, to: Role) -> bool {
        to < from && (from == Role::Gateway || self.is_chassis_in_use)
    }

    fn is_unlabeled(&self) -> bool {
        self.would_lose_role_in_use(self.role, self.labeled)
    }

    fn allowed_role(&self, is_mass_removal: bool) -> AllowedRole {
        let is_one_of_many = is_mass_removal || self.in_mass_removal;
        let (kept, cause) = if self.is_unlabeled() && is_one_of_many {
            (self.role, Some(Cause::MassRemoval))
        } else if self.would_lose_role_in_use(self.labeled, self.selected) {
            (self.labeled, Some(Cause::SelectorEdit))
        } else {
            (self.selected, None)
        };

        let confirmed = self.confirmed.unwrap_or(kept);
        let role = kept.min(confirmed).max(self.selected);
        AllowedRole {
            role,
            cause: cause.filter(|_| role > self.selected),
            removes_role_in_use: self.would_lose_role_in_use(self.role, role),
        }
    }
}

/// Returns the allowed role of each node. `recent_removals` comes from [`count_recent_removals`].
pub fn plan(nodes: &[NodeRoles], recent_removals: usize) -> Vec<AllowedRole> {
    let removals = nodes
        .iter()
        .filter(|node| node.has_recent_removal || node.is_unlabeled());
    let is_mass_removal = removals.count() + recent_removals > 1;
    nodes
        .iter()
        .map(|node| node.allowed_role(is_mass_removal))
        .collect()
}

/// Counts the nodes in use that have left within [`MASS_REMOVAL_WINDOW`], and have not returned.
pub fn count_recent_removals(
    chassis: &OVNChassis,
    is_member: impl Fn(&str) -> bool,
    now: Timestamp,
) -> usize {
    let removed = chassis.status_or_default().removed_nodes.iter();
    removed
        .filter(|node| node.in_use && node.time.0 > now - MASS_REMOVAL_WINDOW)
        .filter(|node| !is_member(&node.name))
        .count()
}

/// Whether the node gave up a role in use within [`MASS_REMOVAL_WINDOW`].
pub fn has_recent_removal(node: &OVNChassisNode, now: Timestamp) -> bool {
    let time = node.spec.removal_time.as_ref();
    time.is_some_and(|time| time.0 > now - MASS_REMOVAL_WINDOW)
}

/// Describes what keeps the node's chassis role in use. A node that has been registered may have
/// workloads, unless it has a current count. That includes one of an earlier OVNChassis.
pub fn list_hosted(node: &AssessedNode) -> Vec<String> {
    let chassis_node = &node.chassis_node;
    let mut annotations = node.node.iter().map(|node| node.annotations());
    let was_registered = chassis_node.spec.system_id.is_some()
        || annotations.any(|all| all.contains_key(SYSTEM_ID_ANNOTATION));

    let status = chassis_node.status.as_ref();
    let counted = status.filter(|status| status.workloads.is_some());
    let mut items = match counted.filter(|_| node.health.absence.is_none()) {
        Some(status) => status.describe_workloads(),
        None if was_registered => vec!["an unknown number of virtual machines".to_owned()],
        None => Vec::new(),
    };

    // The rows of a pending node may not have been read yet, so its flag stands in for them.
    let may_have_rows =
        chassis_node.phase() == NodePhase::Pending && chassis_node.has_gateway_flag();
    if may_have_rows || chassis_node.lifecycle().placement.has_gateway_rows {
        items.push("gateway ports".to_owned());
    }
    items
}

fn read_confirmation(node: &Node) -> Option<Role> {
    match node.annotations().get(ALLOW_LEAVING_ANNOTATION)?.as_str() {
        ALLOW_LEAVING_GATEWAY => Some(Role::Chassis),
        ALLOW_LEAVING_CHASSIS => Some(Role::None),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
