//! Reads which nodes belong to an OVNChassis from the caches, and decides their roles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::names::OWNER_LABEL;
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{NodeRecord, OVNChassis, OVNChassisNode, Role};
use ovn_chassis_runtime::k8s::cache::UnreadableObject;
use ovn_chassis_runtime::k8s::pods::PodView;
use ovn_chassis_runtime::k8s::{IndexKey, ObjectKey, call, pods};

use super::context::Context;
use super::gateway::cached_cloud::CachedCloud;
use super::gateway::cloud::AssessedNode;
use super::health::Assessment;
use super::identity::holders;
use super::lifecycle::guard::{self, AllowedRole, NodeRoles};
use super::lifecycle::roles;

/// A node that has an OVNChassisNode in this OVNChassis.
pub struct Member {
    pub assessed: AssessedNode,
    pub pods: Vec<PodView>,
    /// The system-id whose database rows belong to the node.
    pub id: Option<SystemId>,
    /// The role that [`guard`] allows, without regard to whether the gateway ports can move.
    pub allowed: AllowedRole,
    /// The role that it gets.
    pub decision: roles::Decision,
}

/// The nodes of an OVNChassis during one reconcile.
pub struct Membership<'a> {
    pub ctx: &'a Context,
    pub chassis: &'a Arc<OVNChassis>,
    pub key: ObjectKey,
    pub cloud: CachedCloud<'a>,
    /// The pods of the OVNChassis.
    pub pods: Vec<Arc<Pod>>,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Nodes that need an OVNChassisNode, sorted by name.
    pub new_nodes: Vec<Arc<Node>>,
    /// The selected nodes that another OVNChassis owns, formatted with their owner.
    pub owned_elsewhere: Vec<String>,
}

impl<'a> Membership<'a> {
    /// Reads the nodes of an OVNChassis, and decides their roles.
    pub fn read(ctx: &'a Context, chassis: &'a Arc<OVNChassis>, pods: Vec<Arc<Pod>>) -> Self {
        let key = ObjectKey::from_object(&**chassis);
        let now = call::now();
        let databases = ctx.databases(&key);
        let is_synced = databases.is_some_and(|databases| databases.southbound.is_synced());
        ctx.update_shared_state(&key, |shared| {
            shared.southbound_since = is_synced.then(|| shared.southbound_since.unwrap_or(now));
        });

        let mut membership = Self {
            ctx,
            chassis,
            cloud: CachedCloud::new(ctx, key.clone(), now),
            pods,
            key,
            members: Vec::new(),
            new_nodes: Vec::new(),
            owned_elsewhere: Vec::new(),
        };
        membership.read_members();
        membership.find_new_nodes();
        membership.decide_roles();
        membership
    }

    /// Whether the node has an OVNChassisNode in this OVNChassis.
    fn contains(&self, name: &str) -> bool {
        self.members
            .binary_search_by(|member| member.assessed.name().cmp(name))
            .is_ok()
    }

    /// Whether the node is a member, or is about to become one.
    fn is_member_or_new(&self, name: &str) -> bool {
        let position = self
            .new_nodes
            .binary_search_by_key(&Some(name), |node| node.metadata.name.as_deref());
        position.is_ok() || self.contains(name)
    }

    /// Selects the objects in the namespace, and the Nodes of the members.
    pub fn select_own(&self, mut objects: Vec<UnreadableObject>) -> Vec<UnreadableObject> {
        objects.retain(|UnreadableObject { kind, key, .. }| match kind.as_str() {
            "Node" => self.contains(&key.name),
            _ => key.namespace.is_empty() || key.namespace == self.key.namespace,
        });
        objects
    }

    /// Returns the health of the members by node name.
    pub fn health(&self) -> BTreeMap<&str, &Assessment> {
        let nodes = self.members.iter().map(|member| &member.assessed);
        nodes.map(|node| (node.name(), &node.health)).collect()
    }

    /// Returns the time until the next hold-down ends. No watch event signals that.
    pub fn next_unpark(&self) -> Option<Duration> {
        let now = call::now();
        let times_left = self.members.iter().filter_map(|member| {
            let placement = &member.assessed.chassis_node.lifecycle().placement;
            let until = placement.parking.as_ref()?.until.as_ref()?;
            until.0.duration_since(now).try_into().ok()
        });
        times_left.min()
    }

    fn read_members(&mut self) {
        let mut pods_by_node = pods::group_by_node(self.pods.iter().map(Arc::as_ref));
        for chassis_node in self.ctx.chassis_nodes_of(&self.key) {
            self.check_tunnel_address(&chassis_node);
            let id = holders::owned_system_id(self.ctx, &chassis_node);
            let pods = pods_by_node.remove(chassis_node.spec.node_name.as_str());
            let pods = pods.unwrap_or_default();
            let chassis = self.chassis.clone();

            self.members.push(Member {
                assessed: self
                    .cloud
                    .assess_with_pods(chassis, chassis_node, Some(&pods)),
                pods,
                id,
                allowed: AllowedRole::default(),
                decision: roles::Decision::default(),
            });
        }
    }

    /// Decides the role of each member. A role is only removed if no confirmation is missing, and
    /// if the node's gateway ports can move.
    fn decide_roles(&mut self) {
        let now = call::now();
        let members = self.members.iter();
        let node_roles =
            Vec::from_iter(members.map(|member| NodeRoles::new(&member.assessed, now)));
        let is_member = |name: &str| self.is_member_or_new(name);
        let recent_removals = guard::count_recent_removals(self.chassis, is_member, now);
        let allowed_roles = guard::plan(&node_roles, recent_removals);

        let requests = self
            .members
            .iter()
            .zip(&allowed_roles)
            .map(|(member, allowed)| {
                roles::Request::new(
                    &self.cloud,
                    &member.assessed,
                    member.id.clone(),
                    allowed.role,
                )
            });
        let lookup = |id: &SystemId| self.cloud.predict_drain(id);
        let decisions = roles::plan(&Vec::from_iter(requests), &lookup);

        let results = allowed_roles.into_iter().zip(decisions);
        for (member, (allowed, decision)) in self.members.iter_mut().zip(results) {
            member.allowed = allowed;
            member.decision = decision;
        }
    }

    /// Triggers the node reconciler if another chassis has taken or released the node's tunnel
    /// address. No watch event does that.
    fn check_tunnel_address(&self, chassis_node: &Arc<OVNChassisNode>) {
        let is_taken = holders::find_address_conflict(self.ctx, chassis_node).is_some();
        let is_reported = chassis_node.reason() == Some(Reason::TunnelAddressTaken);
        if is_taken != is_reported {
            let key = ObjectKey::from_object(&**chassis_node);
            self.ctx.node_reconciler.enqueue([key]);
        }
    }

    /// Finds the selected nodes that are not members yet.
    fn find_new_nodes(&mut self) {
        let mut oldest_first = self.ctx.chassis.all();
        // With `targetClusterRef`, the selector refers to the nodes of another cluster.
        oldest_first.retain(|chassis| chassis.spec.target_cluster_ref.is_none());
        oldest_first.sort_by_key(|chassis| {
            (
                chassis.creation_timestamp(),
                ObjectKey::from_object(&**chassis),
            )
        });

        let owner_label = self.key.owner_label_value();
        for node in self.ctx.nodes.all() {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            if self.contains(name) || !self.needs_chassis_node(&node, &owner_label) {
                continue;
            }
            match self.find_owner(&node, &oldest_first) {
                Some(owner) if owner != self.key => {
                    let owner_exists = self.ctx.chassis.get(&owner).is_some();
                    let text = format_owned_node(name, &owner, owner_exists);
                    self.owned_elsewhere.push(text);
                }
                _ => self.new_nodes.push(node),
            }
        }
        self.new_nodes.sort_by_cached_key(|node| node.name_any());
        self.owned_elsewhere.sort();
    }

    /// Returns the stored entries of the nodes that still belong to the OVNChassis, but are missing
    /// from `current`, which is sorted by name. A new OVNChassisNode inherits its role and
    /// system-id from that entry.
    pub fn retained_records(&self, current: &[Arc<OVNChassisNode>]) -> Vec<NodeRecord> {
        let mut retained = Vec::new();
        for record in &self.chassis.status_or_default().nodes {
            let name = &record.name;
            let position = current.binary_search_by(|node| node.spec.node_name.cmp(name));
            if position.is_err() && self.is_member_or_new(name) {
                retained.push(record.clone());
            }
        }
        retained
    }

    fn needs_chassis_node(&self, node: &Node, owner_label: &String) -> bool {
        if self.chassis.desired_role(node) != Role::None {
            return true;
        }
        // A node that has our label but lost its OVNChassisNode needs a new one in order to leave.
        !self.chassis.is_deleted() && node.labels().get(OWNER_LABEL) == Some(owner_label)
    }

    /// Returns the OVNChassis that has an OVNChassisNode for the node, or else the oldest one that
    /// selects it.
    fn find_owner(&self, node: &Node, oldest_first: &[Arc<OVNChassis>]) -> Option<ObjectKey> {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        if let Some(chassis_node) = self
            .ctx
            .chassis_nodes
            .find(&IndexKey::Node(name.into()))
            .first()
        {
            return Some(chassis_node.owner());
        }
        oldest_first
            .iter()
            .find(|chassis| chassis.desired_role(node) != Role::None)
            .map(|chassis| ObjectKey::from_object(&**chassis))
    }
}

/// Formats a node that belongs to another OVNChassis, for the message of `NodesReady`.
fn format_owned_node(name: &str, owner: &ObjectKey, owner_exists: bool) -> String {
    let hint = if owner_exists {
        ""
    } else {
        ", which was deleted: create it again under that name"
    };
    format!("{name} (OVNChassis {owner}{hint})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_recreating_deleted_owner() {
        let owner = ObjectKey::new("ovn", "old");
        assert_eq!(
            format_owned_node("a", &owner, true),
            "a (OVNChassis ovn/old)"
        );
        assert_eq!(
            format_owned_node("a", &owner, false),
            "a (OVNChassis ovn/old, which was deleted: create it again under that name)"
        );
    }
}
