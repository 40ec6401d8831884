//! Reads which nodes belong to an OVNChassis, and their rollout state, from the caches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;

use crate::api::{NodeRecord, OVNChassis, OVNChassisNode, Role, SouthboundAddress};
use crate::controller::central::OUTAGE_REPORT_THRESHOLD;
use crate::controller::context::Context;
use crate::controller::gateway::cached_cloud::CachedCloud;
use crate::controller::gateway::gate::Survey;
use crate::controller::health::{Assessment, DaemonState};
use crate::controller::identity::holders;
use crate::controller::resources::daemon_sets;
use crate::controller::rollout::budget::Neighbor;
use crate::controller::rollout::member::{Member, neighbor, rolling_node};
use crate::controller::rollout::settings;
use crate::controller::rollout::stage::{self, RollingNode};
use crate::k8s::cache::UnreadableObject;
use crate::k8s::{IndexKey, ObjectKey, call, pods};
use crate::model::ids::SystemId;
use crate::model::names::OWNER_LABEL;
use crate::model::reason::Reason;

/// The time between reconciles while a daemon that has taken over is not ready.
const NOT_READY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes of an OVNChassis during one reconcile.
pub struct Membership<'a> {
    pub ctx: &'a Context,
    pub chassis: &'a Arc<OVNChassis>,
    pub key: ObjectKey,
    pub cloud: CachedCloud<'a>,
    /// Sorted by name.
    pub members: Vec<Member>,
    pub neighbors: Vec<Neighbor>,
    /// Nodes that need an OVNChassisNode, sorted by name.
    pub new_nodes: Vec<Arc<Node>>,
    /// False while new ovn-controller pods must wait for the Southbound database.
    pub southbound_available: bool,
    /// What the rollout is waiting for, as parts of a message.
    pub delays: Vec<String>,
    /// The time until the next reconcile, unless a change triggers one earlier.
    pub requeue_after: Duration,
}

impl<'a> Membership<'a> {
    /// Creates an empty membership, which [`Self::read_members`] fills.
    pub fn new(ctx: &'a Context, chassis: &'a Arc<OVNChassis>, requeue_after: Duration) -> Self {
        let key = ObjectKey::from_object(&**chassis);
        let now = call::now();
        let databases = ctx.databases(&key);
        let is_synced = databases.is_some_and(|databases| databases.southbound.is_synced());
        ctx.update_shared_state(&key, |shared| {
            shared.southbound_since = is_synced.then(|| shared.southbound_since.unwrap_or(now));
        });

        Self {
            ctx,
            chassis,
            cloud: CachedCloud::new(ctx, key.clone(), now),
            key,
            delays: Vec::new(),
            members: Vec::new(),
            neighbors: Vec::new(),
            new_nodes: Vec::new(),
            southbound_available: true,
            requeue_after,
        }
    }

    /// Schedules the next reconcile no later than `delay` from now.
    pub fn requeue_within(&mut self, delay: Duration) {
        self.requeue_after = self.requeue_after.min(delay);
    }

    /// Whether the node has an OVNChassisNode in this OVNChassis.
    pub fn contains(&self, name: &str) -> bool {
        self.members
            .binary_search_by(|member| member.rolling.name.as_str().cmp(name))
            .is_ok()
    }

    /// Whether the node is a member, or is about to become one.
    pub fn is_member_or_new(&self, name: &str) -> bool {
        let position = self
            .new_nodes
            .binary_search_by_key(&Some(name), |node| node.metadata.name.as_deref());
        position.is_ok() || self.contains(name)
    }

    /// Returns the unreadable objects in the namespace, and the unreadable Nodes of the members.
    pub fn unreadable_objects(&self) -> Vec<UnreadableObject> {
        let mut objects = self.ctx.unreadable_objects();
        objects.retain(|UnreadableObject { kind, key, .. }| match kind.as_str() {
            "Node" => self.contains(&key.name),
            _ => key.namespace.is_empty() || key.namespace == self.key.namespace,
        });
        objects
    }

    /// Iterates over the rollout state of the members.
    pub fn rolling_nodes(&self) -> impl Iterator<Item = &RollingNode> {
        self.members.iter().map(|member| &member.rolling)
    }

    /// Iterates over the members as the rollouts of settings and templates see them.
    pub fn recipients(&self) -> impl Iterator<Item = settings::Recipient<'_>> {
        self.members.iter().map(Member::recipient)
    }

    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub fn max_unavailable(&self) -> usize {
        daemon_sets::max_handovers(self.chassis, self.members.len() + self.new_nodes.len())
    }

    /// Returns the system-ids of the members whose daemons have run.
    pub fn running_ids(&self) -> BTreeSet<SystemId> {
        let members = self.members.iter();
        let running = members.filter(|member| member.assessed.health.has_run);
        running.filter_map(|member| member.id.clone()).collect()
    }

    /// Returns `status.rollout.southbound`. If that is lost, the nodes still have their address.
    pub fn known_addresses(&self) -> Vec<SouthboundAddress> {
        if let Some(rollout) = &self.chassis.status_or_default().rollout {
            return rollout.southbound.clone();
        }
        let address = self.members.iter().find_map(|member| {
            let spec = &member.assessed.chassis_node.spec;
            Some(SouthboundAddress {
                written: spec.settings.ovn_remote.clone()?,
                edited: spec.settings.ovn_remote.clone()?,
                members: spec.southbound_servers()?.clone(),
            })
        });
        Vec::from_iter(address)
    }

    /// Returns the health of the members by node name.
    pub fn health(&self) -> BTreeMap<&str, &Assessment> {
        let nodes = self.members.iter().map(|member| &member.assessed);
        nodes.map(|node| (node.name(), &node.health)).collect()
    }

    /// Reads the members. `pods` are those of the OVNChassis.
    pub fn read_members(&mut self, pods: &[Arc<Pod>]) {
        let ctx = self.ctx;
        let now = call::now();
        let mut pods_by_node = pods::group_by_node(pods.iter().map(Arc::as_ref));

        let mut nodes = Vec::new();
        for chassis_node in ctx.chassis_nodes_of(&self.key) {
            let pods = pods_by_node.remove(chassis_node.spec.node_name.as_str());
            let pods = pods.unwrap_or_default();
            let chassis = self.chassis.clone();
            let node = self.cloud.assess_with_pods(chassis, chassis_node, &pods);
            nodes.push((node, pods));
        }
        let others = self.cloud.other_nodes();
        self.neighbors = others.iter().filter_map(neighbor).collect();
        let survey = Survey::new(nodes.iter().map(|(node, _)| node).chain(&others));
        if survey.is_moving {
            self.delays.push("gateway ports are moving".to_owned());
        }

        let southbound_since = ctx.shared_state(&self.key).southbound_since;
        for (assessed, pods) in nodes {
            let chassis_node = &assessed.chassis_node;
            let rolling = rolling_node(&assessed, pods, &survey, now);

            // No watch event signals that a grace period or a hold-down time has expired.
            let is_not_ready = [rolling.ovs, rolling.controller].contains(&DaemonState::NotReady);
            if is_not_ready && southbound_since.is_some() && !rolling.granted.is_empty() {
                self.requeue_within(NOT_READY_POLL_INTERVAL);
            }
            if let Some(parking) = &chassis_node.lifecycle().placement.parking
                && let Some(until) = &parking.until
                && let Ok(time_left) = until.0.duration_since(now).try_into()
            {
                self.requeue_within(time_left);
            }

            self.check_tunnel_address(chassis_node);
            self.members.push(Member {
                id: holders::owned_system_id(ctx, chassis_node),
                assessed,
                rolling,
            });
        }

        let is_outage = stage::is_southbound_outage(self.rolling_nodes(), southbound_since, now);
        for member in &mut self.members {
            member.rolling.is_in_outage = is_outage;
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

    /// Finds the selected nodes that are not members yet. Returns those that another OVNChassis
    /// owns, formatted with their owner.
    pub fn find_new_nodes(&mut self) -> Vec<String> {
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
        let mut owned_elsewhere = Vec::new();
        for node in self.ctx.nodes.all() {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            if self.contains(name) || !self.needs_chassis_node(&node, &owner_label) {
                continue;
            }
            match self.find_owner(&node, &oldest_first) {
                Some(owner) if owner != self.key => {
                    let owner_exists = self.ctx.chassis.get(&owner).is_some();
                    owned_elsewhere.push(format_owned_node(name, &owner, owner_exists));
                }
                _ => self.new_nodes.push(node),
            }
        }
        self.new_nodes.sort_by_cached_key(|node| node.name_any());
        owned_elsewhere.sort();
        owned_elsewhere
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

    /// Probes the Southbound database if an ovn-controller standby is waiting for a grant. Returns
    /// the waiting nodes if the probe failed.
    pub fn probe_southbound(&mut self) -> Vec<String> {
        let waiting = stage::nodes_needing_southbound(self.rolling_nodes());
        if waiting.is_empty() {
            return Vec::new();
        }

        // `None` while the probe has no result yet.
        let is_reachable = match self.ctx.databases(&self.key) {
            Some(databases) => databases.is_southbound_responsive(),
            None => Some(false),
        };
        if is_reachable != Some(true) {
            self.southbound_available = false;
            self.requeue_within(OUTAGE_REPORT_THRESHOLD);
        }

        if is_reachable == Some(false) {
            waiting
        } else {
            Vec::new()
        }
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
