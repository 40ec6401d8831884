//! Renders the status of an OVNChassis from its OVNChassisNodes. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{selector_edit, versions};
use crate::api::{
    DepartedNode, NodePhase, NodeRecord, OVNChassis, OVNChassisNode, OVNChassisStatus, Role,
};
use crate::k8s::pods;
use crate::model::conditions::{ConditionSpec, chassis, maintenance, node, set_condition};
use crate::model::lists::{format_count, format_name_list, truncate_text};
use crate::model::reason::Reason;

/// Limit for any text that is copied from an agent's report.
const MAX_MESSAGE_BYTES: usize = 1024;
/// How long a node stays in `status.departed`.
const DEPARTED_RETENTION_PERIOD: SignedDuration = SignedDuration::from_hours(24);
const MAX_DEPARTED_NODES: usize = 1000;
const MAX_DEPARTED_RESULT_BYTES: usize = 256;

/// The reason and the message of a condition.
pub type Explanation = (&'static str, String);
/// `Ok` if the condition is True.
pub type Outcome = Result<Explanation, Explanation>;

/// The observations that the status is rendered from.
#[derive(Default)]
pub struct ChassisFacts {
    /// The OVNChassisNodes that are not `Gone`, sorted by name.
    pub nodes: Vec<Arc<OVNChassisNode>>,
    /// The OVNChassisNodes in the phase `Gone`.
    pub gone: Vec<Arc<OVNChassisNode>>,
    /// The stored entries of nodes whose OVNChassisNode was deleted and has yet to be recreated.
    pub retained_records: Vec<NodeRecord>,
    pub pods: Vec<Arc<Pod>>,
    /// Why pods cannot start, by node name.
    pub pod_failures: BTreeMap<String, String>,
    /// Why the central cannot be used.
    pub central_error: Option<Explanation>,
    pub client_secret: Option<String>,
    /// IP addresses by DNS name. `None` keeps the stored ones.
    pub resolved_addresses: Option<BTreeMap<String, Vec<String>>>,
    pub dns_warning: Option<String>,
    /// Selected nodes that another OVNChassis owns.
    pub owned_elsewhere: Vec<String>,
    /// Why Nodes cannot be listed.
    pub node_list_error: Option<String>,
    /// Nodes whose new ovn-controller is waiting for the Southbound database.
    pub waiting_for_southbound: Vec<String>,
    /// A message for each node whose agent's pod is not ready, so that its report may be stale.
    pub unready_pods: BTreeMap<String, String>,
    /// The condition `RolloutReady`.
    pub rollout: Option<Outcome>,
}

/// Why objects cannot be written or created, as messages for the status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteErrors {
    pub chassis_nodes: Option<String>,
    pub config_map: Option<String>,
    /// By the type of the condition that reports the error.
    pub daemon_sets: BTreeMap<&'static str, String>,
    pub pods: Vec<String>,
    /// The ServiceAccount and the RoleBinding of the agents.
    pub rbac: Option<String>,
}

/// The fields of a [`NodeRecord`] that users and the node reconciler wait for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct DrainState<'a> {
    name: &'a str,
    gateway: bool,
    gateway_evacuated: bool,
    leaving: bool,
}

impl<'a> From<&'a NodeRecord> for DrainState<'a> {
    fn from(record: &'a NodeRecord) -> Self {
        Self {
            name: &record.name,
            gateway: record.gateway,
            gateway_evacuated: record.gateway_evacuated,
            leaving: record.leaving,
        }
    }
}

/// Renders a node's entry in `status.nodes`. A node that is `Gone` has none.
pub fn render_record(node: &OVNChassisNode, stored: Option<&NodeRecord>) -> Option<NodeRecord> {
    let phase = node.phase();
    if phase == NodePhase::Gone {
        return None;
    }

    let is_gateway = (node.spec.gateway && node.has_gateway_flag()) || phase.is_evacuating();
    let was_gateway = stored.is_some_and(|record| record.gateway);
    let gateway_evacuated = node.drain().gateway_evacuated;
    let status = node.status.as_ref();
    let applied_hash = status.and_then(|status| status.applied_hash.as_ref());

    Some(NodeRecord {
        name: node.spec.node_name.clone(),
        system_id: node.spec.system_id.clone(),
        // This stays true until the evacuation is confirmed, so both fields change in one write.
        gateway: !gateway_evacuated && (is_gateway || was_gateway),
        config_hash: applied_hash.map(|hash| truncate_text(hash, MAX_MESSAGE_BYTES)),
        gateway_evacuated,
        leaving: node.spec.role == Role::None,
    })
}

/// Whether the stored entry reflects the node's current [`DrainState`].
pub fn is_record_current(node: &OVNChassisNode, stored: Option<&NodeRecord>) -> bool {
    let current = render_record(node, stored);
    current.as_ref().map(DrainState::from) == stored.map(DrainState::from)
}

/// Returns the nodes that have left and not rejoined, oldest first.
pub fn departed_nodes(
    chassis: &OVNChassis,
    facts: &ChassisFacts,
    is_replaced: impl Fn(&OVNChassisNode) -> bool,
    now: Timestamp,
) -> Vec<DepartedNode> {
    let stored = chassis.status_or_default().departed.iter();
    let mut by_name: BTreeMap<_, _> = stored.map(|node| (&node.name, node.clone())).collect();

    for node in facts.nodes.iter().chain(&facts.gone) {
        let name = &node.spec.node_name;
        let Some(system_id) = &node.spec.system_id else {
            continue;
        };
        let stored = by_name.remove(name);
        if node.phase() != NodePhase::Gone {
            continue;
        }

        let result = node.drain().result.as_ref();
        let departed = match stored {
            Some(stored) if stored.system_id == *system_id => stored,
            _ => DepartedNode {
                name: name.clone(),
                system_id: system_id.clone(),
                time: Time(now),
                gateway: node.drain().gateway_evacuated,
                replaced: is_replaced(node),
                result: result.map(|result| truncate_text(result, MAX_DEPARTED_RESULT_BYTES)),
                returned: false,
            },
        };
        by_name.insert(name, departed);
    }

    // The disruption budget counts these entries, so none expires while it holds a node.
    let mut reasons = facts.nodes.iter().filter_map(|node| node.reason());
    let has_hold = reasons.any(|r| {
        matches!(
            r,
            Reason::DisruptionBudgetExceeded | Reason::LastGateway | Reason::SelectorChanged
        )
    });
    let mut departed: Vec<_> = by_name
        .into_values()
        .filter(|node| has_hold || node.returned || node.time.0 > now - DEPARTED_RETENTION_PERIOD)
        .collect();

    // The API server stores whole seconds.
    departed.sort_by_key(|node| node.time.0.as_second());
    departed.split_off(departed.len().saturating_sub(MAX_DEPARTED_NODES))
}

/// Describes a chassis that registered again after its node left. It is reported but not deleted,
/// because another host may be using the system-id by now.
pub fn format_returned(node: &DepartedNode) -> String {
    let name = &node.name;
    let id = &node.system_id;
    format!(
        "node {name} left, but its chassis {id} is registered again. If the registration is \
         stale, stop ovn-controller on that machine, then run ovn-sbctl chassis-del {id}"
    )
}

/// Renders the whole status. Fields that cannot be observed now keep their stored values.
pub fn render(
    chassis: &OVNChassis,
    facts: &ChassisFacts,
    errors: &WriteErrors,
    departed: Vec<DepartedNode>,
    now: Timestamp,
) -> OVNChassisStatus {
    let stored = chassis.status_or_default();
    let generation = chassis.metadata.generation;
    let desired_nodes: Vec<_> = facts.desired_nodes().collect();

    let pod_failures = facts.pod_failures.iter();
    let errors = WriteErrors {
        pods: pod_failures
            .map(|(node, cause)| format!("{node}: {cause}"))
            .chain(errors.pods.clone())
            .collect(),
        ..errors.clone()
    };

    let mut conditions = stored.conditions.clone();
    let mut updates = facts.conditions(&errors, &departed);
    match versions::summarize(&desired_nodes) {
        Some(condition) => updates.push(condition),
        None => conditions.retain(|condition| condition.type_ != chassis::VERSIONS_COMPATIBLE),
    }
    for update in &updates {
        set_condition(&mut conditions, update, generation, &Time(now));
    }

    let ready_nodes = facts
        .desired_nodes()
        .filter(|node| node.is_ready() && !facts.unready_pods.contains_key(&node.spec.node_name));
    let image = pods::common_image(facts.pods.iter().map(Arc::as_ref));
    let client_secret = facts.client_secret.as_ref();
    let addresses = facts.resolved_addresses.as_ref();

    OVNChassisStatus {
        observed_generation: generation,
        installed_image: image.or_else(|| stored.installed_image.clone()),
        desired_number_scheduled: desired_nodes.len().try_into().unwrap_or(i32::MAX),
        number_ready: ready_nodes.count().try_into().unwrap_or(i32::MAX),
        client_secret_name: client_secret
            .or(stored.client_secret_name.as_ref())
            .cloned(),
        resolved_addresses: addresses.unwrap_or(&stored.resolved_addresses).clone(),
        nodes: facts.records(chassis),
        conditions,
        departed,
        allow_leaving: selector_edit::track_annotation(chassis),
        rollout: stored.rollout.clone(),
        schema_marker: stored.schema_marker,
    }
}

impl ChassisFacts {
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

    /// The nodes that are not leaving.
    fn desired_nodes(&self) -> impl Iterator<Item = &OVNChassisNode> {
        self.nodes
            .iter()
            .map(Arc::as_ref)
            .filter(|node| node.spec.role != Role::None)
    }

    fn conditions(&self, errors: &WriteErrors, departed: &[DepartedNode]) -> Vec<ConditionSpec> {
        let ovs = self.daemons_ready(errors, node::OVS_READY);
        let controller = self.daemons_ready(errors, node::CONTROLLER_READY);
        let maintenance = self.maintenance_ready(errors, departed);

        let mut conditions = vec![
            condition(chassis::CENTRAL_READY, self.central_ready()),
            condition(chassis::NODES_READY, self.nodes_ready(errors)),
            condition(chassis::OVS_READY, ovs),
            condition(chassis::CONTROLLER_READY, controller),
            self.health_condition(chassis::UPLINKS_READY),
            self.health_condition(chassis::TUNNELS_READY),
            condition(chassis::MAINTENANCE_READY, maintenance),
        ];
        let rollout = self.rollout.clone();
        conditions.extend(rollout.map(|outcome| condition(chassis::ROLLOUT_READY, outcome)));
        conditions.push(condition(chassis::READY, all_ready(&conditions)));
        conditions
    }

    fn central_ready(&self) -> Outcome {
        if let Some(error) = &self.central_error {
            return Err(error.clone());
        }
        let message = self.dns_warning.clone().unwrap_or_default();
        Ok(("CentralResolved", message))
    }

    fn nodes_ready(&self, errors: &WriteErrors) -> Outcome {
        if let Some(error) = &self.node_list_error {
            let message = format!(
                "Nodes cannot be listed, so label changes are not detected: {error}; grant the \
                 controller this permission"
            );
            return Err(("NodeListError", message));
        }
        if let Some(error) = errors.chassis_nodes.as_ref().or(errors.config_map.as_ref()) {
            return Err(("NodesError", error.clone()));
        }
        if let Some(message) = selector_edit::summarize(&self.nodes) {
            return Err((Reason::SelectorChanged.as_str(), message));
        }
        if !self.owned_elsewhere.is_empty() {
            let message = format!(
                "ignoring nodes owned by another OVNChassis: {}; narrow spec.nodeSelector or \
                 delete the other OVNChassis",
                format_name_list(&self.owned_elsewhere)
            );
            return Err(("NodeOwnedElsewhere", message));
        }

        for reason in [
            Reason::ForeignSystemID,
            Reason::DuplicateSystemID,
            Reason::InvalidSystemID,
            Reason::TunnelAddressTaken,
        ] {
            if let Some(node) = self.nodes.iter().find(|node| node.reason() == Some(reason)) {
                let message = node.drain().message.clone().unwrap_or_default();
                return Err((reason.as_str(), message));
            }
        }

        let pending: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| has_pending_settings(node))
            .map(|node| node.spec.node_name.clone())
            .collect();
        if !pending.is_empty() {
            let number = format_count(pending.len(), "node");
            let names = format_name_list(&pending);
            let message = format!("settings are not applied on {number}: {names}");
            return Err(("NodesNotApplied", message));
        }

        if self.desired_nodes().next().is_none() {
            let message = "no node matches spec.nodeSelector".to_owned();
            return Err(("NoMatchingNodes", message));
        }
        Ok(("NodesRendered", format_count(self.nodes.len(), "node")))
    }

    /// Aggregates the nodes' conditions of one type into the OVNChassis condition of that type.
    fn daemons_ready(&self, errors: &WriteErrors, type_: &str) -> Outcome {
        if let Some(error) = errors.daemon_sets.get(type_) {
            return Err(("DaemonSetError", error.clone()));
        }

        let total = format_count(self.desired_nodes().count(), "node");
        let failures: Vec<_> = self
            .desired_nodes()
            .filter_map(|node| self.daemon_failure(node, type_))
            .collect();
        if failures.is_empty() {
            return Ok(("DaemonSetReady", total));
        }

        let reason = if errors.pods.is_empty() {
            "DaemonSetProgressing"
        } else {
            "DaemonSetError"
        };
        let details = format_name_list(&failures);
        let message = format!("not ready on {} of {total}: {details}", failures.len());
        Err((reason, message))
    }

    /// Aggregates a condition that only counts once a node has reported it as not true. A node that
    /// does not report is covered by `OVSReady`.
    fn health_condition(&self, type_: &'static str) -> ConditionSpec {
        let mut failures = Vec::new();
        for node in self.desired_nodes() {
            if let Some(failure) = node.health_failures().find(|c| c.type_ == type_) {
                let message = truncate_text(&failure.message, MAX_MESSAGE_BYTES);
                failures.push(format!("{}: {message}", node.spec.node_name));
            }
        }
        if failures.is_empty() {
            return condition(type_, Ok(("NodesHealthy", String::new())));
        }

        let total = format_count(self.desired_nodes().count(), "node");
        let details = format_name_list(&failures);
        let message = format!("not ready on {} of {total}: {details}", failures.len());
        condition(type_, Err(("NodesUnhealthy", message)))
    }

    /// Describes why a node's daemon is not ready, or returns `None` if it is.
    fn daemon_failure(&self, node: &OVNChassisNode, type_: &str) -> Option<String> {
        let name = &node.spec.node_name;
        let unready_pod = self.unready_pods.get(name);
        let message = match (node.condition(type_), unready_pod) {
            (Some(condition), _) if condition.status == "True" => unready_pod?.clone(),
            // The agent's message is more specific than the readiness of its pod.
            (Some(condition), _) => truncate_text(&condition.message, MAX_MESSAGE_BYTES),
            (None, Some(pod_message)) => format!("not reported yet; {pod_message}"),
            (None, None) => "not reported yet".to_owned(),
        };

        Some(match self.pod_failures.get(name) {
            Some(cause) => format!("{name}: {message}; {cause}"),
            None => format!("{name}: {message}"),
        })
    }

    /// Reports the most severe state of all nodes. Maintenance in progress is not an outage, so
    /// the condition stays True for it.
    fn maintenance_ready(&self, errors: &WriteErrors, departed: &[DepartedNode]) -> Outcome {
        use maintenance::{DEFERRED, ERROR, IDLE, JOB_FAILED, RUNNING};

        let mut states: Vec<Explanation> = self
            .nodes
            .iter()
            .filter_map(|node| maintenance_state(node))
            .collect();
        if !self.waiting_for_southbound.is_empty() {
            let message = format!(
                "the rollout of ovn-controller is waiting for the Southbound database: {}",
                format_name_list(&self.waiting_for_southbound)
            );
            states.push((DEFERRED, message));
        }
        for node in departed.iter().filter(|node| node.returned) {
            states.push((DEFERRED, format_returned(node)));
        }
        let rejections = errors.rbac.iter().chain(errors.daemon_sets.values());
        for message in rejections.chain(&errors.pods) {
            states.push((ERROR, message.clone()));
        }

        let worst = [ERROR, JOB_FAILED, RUNNING, DEFERRED]
            .into_iter()
            .find(|candidate| states.iter().any(|(reason, _)| reason == candidate))
            .unwrap_or(IDLE);
        let messages: Vec<_> = states
            .into_iter()
            .filter(|(reason, _)| *reason == worst)
            .map(|(_, message)| message)
            .collect();

        match worst {
            ERROR | JOB_FAILED => Err((worst, format_name_list(&messages))),
            _ => Ok((worst, format_name_list(&messages))),
        }
    }
}

fn condition(type_: &'static str, outcome: Outcome) -> ConditionSpec {
    let status = outcome.is_ok();
    let (Ok((reason, message)) | Err((reason, message))) = outcome;
    ConditionSpec {
        type_,
        status,
        reason,
        message,
    }
}

fn all_ready(conditions: &[ConditionSpec]) -> Outcome {
    let failing: Vec<_> = conditions
        .iter()
        .filter(|condition| !condition.status)
        .map(|condition| condition.type_)
        .collect();
    if failing.is_empty() {
        return Ok(("AllReady", String::new()));
    }
    let message = format!("unmet conditions: {}", failing.join(", "));
    Err(("NotAllReady", message))
}

fn has_pending_settings(node: &OVNChassisNode) -> bool {
    // A new node has no reason yet.
    matches!(
        node.reason(),
        None | Some(Reason::WaitingForAgent | Reason::SettingsChanged)
    )
}

/// Returns a node's contribution to `MaintenanceReady`, if any.
fn maintenance_state(node: &OVNChassisNode) -> Option<Explanation> {
    let reason = node.reason().map_or(maintenance::IDLE, Reason::maintenance);
    let handover = describe_unready_handover(node);
    if reason == maintenance::IDLE && handover.is_none() {
        return None;
    }

    let name = &node.spec.node_name;
    let drain_message = node.drain().message.clone();
    let details: Vec<_> = drain_message.into_iter().chain(handover).collect();
    if details.is_empty() {
        return Some((reason, name.clone()));
    }
    Some((reason, format!("{name}: {}", details.join("; "))))
}

fn describe_unready_handover(node: &OVNChassisNode) -> Option<String> {
    let slot = node.spec.handover.as_ref();
    slot.filter(|slot| slot.revision.is_none())?;
    let condition = node.health_failures().next()?;
    let message = truncate_text(&condition.message, MAX_MESSAGE_BYTES);
    Some(format!("the new pods are not ready yet: {message}"))
}

#[cfg(test)]
mod tests;
