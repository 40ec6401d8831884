//! Reads which nodes belong to an OVNChassis, and their rollout state, from the caches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::hold_down::{HoldDown, UNPARK_DELAY};
use super::rollout::{self, Health, RollingNode};
use super::{settings, versions};
use crate::api::{NodeRecord, OVNChassis, OVNChassisNode, Role};
use crate::controller::central::OUTAGE_REPORT_THRESHOLD;
use crate::controller::context::Context;
use crate::controller::node::{facts, health};
use crate::controller::resources::daemon_sets;
use crate::k8s::cache::UnreadableObject;
use crate::k8s::events::{normal, reference, warning};
use crate::k8s::pods::{self, PodView};
use crate::k8s::{IndexKey, ObjectKey, call};
use crate::model::conditions::node::{CONTROLLER_READY, OVS_READY, TUNNELS_READY};
use crate::model::names::OWNER_LABEL;
use crate::model::reason::Reason;

/// The time between reconciles while a daemon that has taken over is not ready.
const NOT_READY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The start times of the periods that span several reconciles.
#[derive(Default)]
pub struct HealthTimers {
    /// When each parked gateway became healthy, by node name.
    healthy_since: BTreeMap<String, Instant>,
    /// The recent uplink failures of each gateway, by node name.
    hold_downs: BTreeMap<String, HoldDown>,
}

/// A node that has an OVNChassisNode in this OVNChassis.
pub struct Member {
    pub chassis_node: Arc<OVNChassisNode>,
    /// `None` if the Node was deleted.
    pub node: Option<Arc<Node>>,
    pub rolling: RollingNode,
    /// The hold-down time of a gateway, from the loss of an uplink until the failback.
    pub hold_down: Option<Duration>,
}

/// The nodes of an OVNChassis during one reconcile.
pub struct Membership<'a> {
    pub ctx: &'a Context,
    pub chassis: &'a OVNChassis,
    pub key: ObjectKey,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Nodes that need an OVNChassisNode, sorted by name.
    pub new_nodes: Vec<Arc<Node>>,
    /// False while new ovn-controller pods must wait for the Southbound database.
    pub southbound_available: bool,
    /// The time until the next reconcile, unless a change triggers one earlier.
    pub requeue_after: Duration,
}

impl<'a> Membership<'a> {
    /// Creates an empty membership, which [`Self::read_members`] fills.
    pub fn new(ctx: &'a Context, chassis: &'a OVNChassis, requeue_after: Duration) -> Self {
        Self {
            ctx,
            chassis,
            key: ObjectKey::from_object(chassis),
            members: Vec::new(),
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
    pub fn settings_nodes(&self) -> impl Iterator<Item = settings::Node<'_>> {
        self.members.iter().map(|member| settings::Node {
            chassis_node: &member.chassis_node,
            rolling: &member.rolling,
            awaits_pods: false,
        })
    }

    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub fn max_unavailable(&self) -> usize {
        daemon_sets::max_handovers(self.chassis, self.members.len() + self.new_nodes.len())
    }

    /// Reads the members and updates `timers`. `unreachable` has an entry for each node whose
    /// agent's pod is not ready.
    pub fn read_members(
        &mut self,
        pods: &[Arc<Pod>],
        unreachable: &BTreeMap<String, String>,
        timers: &mut HealthTimers,
    ) {
        let now = call::now();
        let is_synced = self
            .ctx
            .databases(&self.key)
            .is_some_and(|databases| databases.southbound.is_synced());
        let southbound_since = self.ctx.update_shared_state(&self.key, |shared| {
            shared.southbound_since = is_synced.then(|| shared.southbound_since.unwrap_or(now));
            shared.southbound_since
        });
        let previous = std::mem::take(timers);

        let mut pods_by_node = group_by_node(pods);
        let chassis_nodes = self.ctx.chassis_nodes_of(&self.key);
        let gateways_paused = chassis_nodes
            .iter()
            .any(|node| is_paused_gateway(node, &pods_by_node));

        for chassis_node in chassis_nodes {
            let name = chassis_node.spec.node_name.as_str();
            let node = self.ctx.node_of(&chassis_node);
            let mut rolling = RollingNode {
                is_down: node.is_none() || unreachable.contains_key(name),
                pods: pods_by_node.remove(name).unwrap_or_default(),
                gateways_paused,
                ..rolling_node(&chassis_node, southbound_since, now)
            };

            if chassis_node.spec.park && rolling.is_settled() {
                let since = previous.healthy_since.get(name).copied();
                let since = since.unwrap_or_else(Instant::now);
                timers.healthy_since.insert(name.to_owned(), since);
                match UNPARK_DELAY.get().checked_sub(since.elapsed()) {
                    Some(remaining) => self.requeue_within(remaining),
                    None => rolling.may_unpark = true,
                }
            }

            // No watch event signals that a daemon's grace period has expired.
            let is_not_ready = [rolling.ovs, rolling.controller].contains(&Health::NotReady);
            if is_not_ready && is_synced && !rolling.granted.is_empty() {
                self.requeue_within(NOT_READY_POLL_INTERVAL);
            }

            if rolling.has_settings_slot && rolling.parked_for_rollout {
                let age = rolling.slot_age.unsigned_abs();
                self.requeue_within(UNPARK_DELAY.get().checked_sub(age).unwrap_or(Duration::MAX));
            }

            let hold_down = self.update_hold_down(&chassis_node, &previous, timers);
            self.check_tunnel_address(&chassis_node);
            self.members.push(Member {
                node,
                chassis_node,
                rolling,
                hold_down,
            });
        }
        self.publish_hold_downs();
    }

    /// Records the state of a gateway's uplinks. Returns its hold-down time if it must stay parked.
    fn update_hold_down(
        &mut self,
        node: &OVNChassisNode,
        previous: &HealthTimers,
        timers: &mut HealthTimers,
    ) -> Option<Duration> {
        if !self.chassis.parks_on_uplink_failure() || !node.spec.gateway {
            return None;
        }
        let name = &node.spec.node_name;
        let now = Instant::now();
        let has_failed = health::must_fail_over(self.chassis, node);

        let hold_down = HoldDown::update(previous.hold_downs.get(name).copied(), has_failed, now)?;
        timers.hold_downs.insert(name.clone(), hold_down);
        self.requeue_within(hold_down.remaining(now)?);
        Some(hold_down.period())
    }

    /// Passes the hold-down times to the node reconciler, and reports failovers and failbacks.
    fn publish_hold_downs(&self) {
        let ctx = self.ctx;
        let current = self
            .members
            .iter()
            .filter_map(|member| Some((member.rolling.name.clone(), member.hold_down?)))
            .collect();
        let previous = ctx.update_shared_state(&self.key, |shared| {
            std::mem::replace(&mut shared.hold_downs, current)
        });

        for member in &self.members {
            let name = &member.rolling.name;
            let node = &member.chassis_node;
            if previous.get(name) == member.hold_down.as_ref() {
                continue;
            }
            ctx.node_reconciler
                .enqueue([ObjectKey::from_object(&**node)]);

            let event = if member.hold_down.is_some() {
                let cause = health::describe_uplinks(node);
                let note = format!("parking node {name}, which has lost an uplink: {cause}");
                warning("UplinkFailed", &note)
            } else if node.spec.gateway && node.failed_networks().is_empty() {
                let note = format!("the uplinks of node {name} are up, and its hold-down is over");
                normal("UplinkRecovered", &note)
            } else {
                continue;
            };
            ctx.events.publish_later(reference(self.chassis), event);
        }
    }

    /// Triggers the node reconciler if another chassis has taken or released the node's tunnel
    /// address. No watch event does that.
    fn check_tunnel_address(&self, chassis_node: &Arc<OVNChassisNode>) {
        let is_taken = facts::find_address_conflict(self.ctx, chassis_node).is_some();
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
        let waiting = rollout::nodes_needing_southbound(self.rolling_nodes());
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

type PodsByNode<'a> = BTreeMap<&'a str, Vec<PodView>>;

fn group_by_node(pods: &[Arc<Pod>]) -> PodsByNode<'_> {
    let mut by_node = PodsByNode::new();
    for pod in pods {
        if let Some(node) = pods::node_name(pod) {
            by_node
                .entry(node)
                .or_default()
                .push(PodView::from_pod(pod));
        }
    }
    by_node
}

fn is_paused_gateway(node: &OVNChassisNode, pods_by_node: &PodsByNode<'_>) -> bool {
    // The last report of a dead node must not disable parking for all others.
    let is_alive = pods_by_node
        .get(node.spec.node_name.as_str())
        .is_some_and(|pods| pods.iter().any(|pod| pod.ready));
    // The revision under test may be the cause, and the node must stay parked until it reverts.
    let slot = node.spec.handover.as_ref();
    let is_parked_for_settings = node.spec.park && slot.is_some_and(|slot| slot.revision.is_some());
    node.spec.gateway && is_alive && !is_parked_for_settings && versions::is_paused(node)
}

/// Returns the part of the rollout state that the OVNChassisNode holds.
fn rolling_node(
    node: &OVNChassisNode,
    southbound_since: Option<Timestamp>,
    now: Timestamp,
) -> RollingNode {
    let spec = &node.spec;
    let status = node.status.as_ref();
    let failures = health::list_failures(node);
    let has_blocking_failure = failures.iter().any(|failure| match &spec.handover {
        Some(handover) => !handover.prior_failures.contains(failure),
        None => failure == TUNNELS_READY,
    });

    let slot = spec.handover.as_ref();
    let changed_at = slot.and_then(|slot| slot.last_change_time.as_ref());

    RollingNode {
        has_settings_slot: slot.is_some_and(|slot| slot.revision.is_some()),
        slot_age: changed_at.map_or(SignedDuration::ZERO, |time| now.duration_since(time.0)),
        name: spec.node_name.clone(),
        phase: node.phase(),
        is_gateway: spec.gateway,
        parked_for_rollout: spec.park && spec.handover.is_some(),
        may_unpark: !spec.park,
        ovs: Health::from_condition(node.condition(OVS_READY), southbound_since, now),
        controller: Health::from_condition(node.condition(CONTROLLER_READY), southbound_since, now),
        has_failures: !failures.is_empty(),
        has_blocking_failure,
        reported_by: status.and_then(|status| status.reported_by.clone()),
        granted: spec.handover.clone().unwrap_or_default().grants,
        ..RollingNode::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pause_during_verification_keeps_parking() {
        let pod = json!({
            "spec": {"nodeName": "a", "containers": []},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let pods = [Arc::new(serde_json::from_value(pod).unwrap())];
        let pods_by_node = group_by_node(&pods);

        let mut node: OVNChassisNode = serde_json::from_value(json!({
            "metadata": {"name": "a"},
            "spec": {"chassisName": "c", "nodeName": "a", "gateway": true},
            "status": {"conditions": [{
                "type": "VersionsCompatible",
                "status": "False",
                "reason": "PausedByVersionPin",
                "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]},
        }))
        .unwrap();
        assert!(is_paused_gateway(&node, &pods_by_node));

        node.spec.park = true;
        node.spec.handover = serde_json::from_value(json!({"revision": "r"})).unwrap();
        assert!(!is_paused_gateway(&node, &pods_by_node));
    }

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
