//! Renders the status of an OVNChassis from its OVNChassisNodes. Pure.

pub mod acceptance;
mod conditions;
pub mod output;
mod pod_failures;
mod progress;
pub mod suspension;
pub mod tunnels;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use ovn_chassis_api::conditions::{ConditionSpec, Explanation, chassis, set_condition};
use ovn_chassis_api::reason::CentralReason;
use ovn_chassis_api::{
    FailedTunnel, NodePhase, NodeRecord, OVNChassis, OVNChassisNode, OVNChassisStatus, RemovedNode,
    Role, UnavailablePorts,
};
use ovn_chassis_runtime::k8s::cache::UnreadableObject;
use ovn_chassis_runtime::k8s::pods;

use super::lifecycle::guard;
use crate::health::{self, Assessment};
use crate::lifecycle::record::render_record;

/// How long a node stays in `status.removedNodes`. A backup that is restored may be weeks old.
const REMOVED_NODE_RETENTION_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
const MAX_REMOVED_NODES: usize = 1000;

/// The observations that the status is rendered from.
#[derive(Default)]
pub struct ChassisFacts<'a> {
    /// The OVNChassisNodes that are not `Gone`, sorted by name.
    pub nodes: Vec<Arc<OVNChassisNode>>,
    /// The OVNChassisNodes in the phase `Gone`.
    pub gone: Vec<Arc<OVNChassisNode>>,
    /// The stored entries of nodes whose OVNChassisNode was deleted and has yet to be recreated.
    pub retained_records: Vec<NodeRecord>,
    pub pods: Vec<Arc<Pod>>,
    /// Why the central cannot be used.
    pub central_error: Option<Explanation<CentralReason>>,
    pub client_secret: Option<String>,
    /// See [`OVNChassisStatus::controller_lease`].
    pub lease: Option<String>,
    /// IP addresses by DNS name. `None` keeps the stored ones.
    pub resolved_addresses: Option<BTreeMap<String, Vec<String>>>,
    /// Which DNS names cannot be resolved.
    pub address_warning: Option<String>,
    /// Selected nodes that another OVNChassis owns.
    pub owned_elsewhere: Vec<String>,
    /// Why Nodes cannot be listed.
    pub node_list_error: Option<String>,
    pub unreadable: Vec<UnreadableObject>,
    /// By node name. A node that has only just got its OVNChassisNode has no entry.
    pub health: BTreeMap<&'a str, &'a Assessment>,
    pub unavailable_ports: Option<UnavailablePorts>,
    pub failed_tunnels: Vec<FailedTunnel>,
    /// Why `kubectl drain` would not wait for a gateway, by node name.
    pub missing_blockers: BTreeMap<String, String>,
    pub daemons: DaemonReport,
}

/// What the provisioner reports about the daemons.
#[derive(Clone, Default)]
pub struct DaemonReport {
    /// Its own condition, which is part of `Ready`.
    pub condition: Option<ConditionSpec>,
    /// `Reconciling` or `Stalled`, until it has applied the spec to the nodes.
    pub progress: Option<ConditionSpec>,
    /// The image to report if the pods do not all run the same one.
    pub installed_image: Option<String>,
    /// Nodes whose new pods are waiting for the Southbound database.
    pub waiting_for_southbound: Vec<String>,
    /// Which Southbound servers the nodes do not get.
    pub address_warning: Option<String>,
    pub errors: DaemonErrors,
}

/// Why objects cannot be written or created, as messages for the status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteErrors {
    pub chassis_nodes: Option<String>,
    pub config_map: Option<String>,
}

/// Why the pods of the daemons cannot be created, as messages for the status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DaemonErrors {
    /// By the type of the condition that reports the error.
    pub daemon_sets: BTreeMap<&'static str, String>,
    pub pods: Vec<String>,
    /// The ServiceAccount and the RoleBinding of the agents.
    pub rbac: Option<String>,
}

/// Returns the nodes that have left, oldest first, except those whose system-id is in use again.
pub fn removed_nodes(
    chassis: &OVNChassis,
    facts: &ChassisFacts<'_>,
    now: Timestamp,
) -> Vec<RemovedNode> {
    let stored = chassis.status_or_default().removed_nodes.iter();
    let mut by_id: BTreeMap<_, _> = stored.map(|node| (&node.system_id, node.clone())).collect();

    for node in facts.nodes.iter().chain(&facts.gone) {
        let name = &node.spec.node_name;
        let Some(system_id) = &node.spec.system_id else {
            continue;
        };
        let stored = by_id.remove(system_id);
        if node.phase() != NodePhase::Gone {
            continue;
        }

        let entry = stored.unwrap_or_else(|| RemovedNode {
            name: name.clone(),
            system_id: system_id.clone(),
            time: Time(now),
            was_gateway: node.lifecycle().gateway_evacuated,
            in_use: guard::has_recent_removal(node, now),
            returned: None,
        });
        by_id.insert(system_id, entry);
    }

    let mut removed_nodes: Vec<_> = by_id
        .into_values()
        .filter(|node| node.returned.is_some() || node.time.0 > now - REMOVED_NODE_RETENTION_PERIOD)
        .collect();

    // The API server stores whole seconds.
    removed_nodes.sort_by_key(|node| node.time.0.as_second());
    removed_nodes.split_off(removed_nodes.len().saturating_sub(MAX_REMOVED_NODES))
}

/// Renders the whole status. Fields that cannot be observed now keep their stored values.
pub fn render(
    chassis: &OVNChassis,
    facts: &ChassisFacts<'_>,
    errors: &WriteErrors,
    removed_nodes: Vec<RemovedNode>,
    now: Timestamp,
) -> OVNChassisStatus {
    let stored = chassis.status_or_default();
    let generation = chassis.metadata.generation;
    let desired_nodes: Vec<_> = facts.desired_nodes().collect();

    let pod_failures = pod_failures::by_node(&facts.pods);

    let mut conditions = stored.conditions.clone();
    let mut updates = facts.conditions(errors, &pod_failures, &removed_nodes);
    match versions::summarize(&desired_nodes) {
        Some(condition) => updates.push(condition),
        None => conditions.retain(|condition| condition.type_ != chassis::VERSIONS_COMPATIBLE),
    }
    for update in &updates {
        set_condition(&mut conditions, update, generation, &Time(now));
    }
    facts.update_progress(chassis, &updates, &mut conditions, &Time(now));

    let ready_nodes = facts.desired_nodes().filter(|node| {
        let assessment = facts.health_of(node);
        assessment.is_some_and(|assessment| health::is_ready(node, assessment))
    });
    let image = pods::common_image(facts.pods.iter().map(Arc::as_ref));
    let image = image.or_else(|| facts.daemons.installed_image.clone());
    let client_secret = facts.client_secret.as_ref();
    let addresses = facts.resolved_addresses.as_ref();

    OVNChassisStatus {
        observed_generation: generation,
        controller_lease: facts.lease.clone(),
        installed_image: image.or_else(|| stored.installed_image.clone()),
        desired_number_scheduled: desired_nodes.len().try_into().unwrap_or(i32::MAX),
        number_ready: ready_nodes.count().try_into().unwrap_or(i32::MAX),
        client_secret_name: client_secret
            .or(stored.client_secret_name.as_ref())
            .cloned(),
        resolved_addresses: addresses.unwrap_or(&stored.resolved_addresses).clone(),
        nodes: facts.records(chassis),
        conditions,
        removed_nodes,
        unavailable_ports: facts.unavailable_ports.clone(),
        failed_tunnels: facts.failed_tunnels.clone(),
        // Keep the part of the status that the provisioner writes itself.
        ..stored.clone()
    }
}

impl ChassisFacts<'_> {
    /// Renders `status.nodes`, sorted by name.
    fn records(&self, chassis: &OVNChassis) -> Vec<NodeRecord> {
        let mut records: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| render_record(node, chassis.node_record(&node.spec.node_name)))
            .chain(self.retained_records.iter().cloned())
            .collect();
        records.sort_by(|a, b| a.name.cmp(&b.name));
        records
    }

    fn health_of(&self, node: &OVNChassisNode) -> Option<&Assessment> {
        self.health.get(node.spec.node_name.as_str()).copied()
    }

    /// The nodes that are not leaving.
    fn desired_nodes(&self) -> impl Iterator<Item = &OVNChassisNode> {
        self.nodes
            .iter()
            .map(Arc::as_ref)
            .filter(|node| node.spec.role != Role::None)
    }
}
