//! One node and its pods, as a rollout sees them. Pure.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::names::{COMPONENT_LABEL, TEMPLATE_HASH_ANNOTATION};
use ovn_chassis_api::{
    Change, MoveState, NodePhase, NodeUpdate, OVNChassisNodeSpec, RevisionState, Role,
};
use ovn_chassis_controller::gateway::cloud::AssessedNode;
use ovn_chassis_controller::gateway::moves::preconditions::ClusterActivity;
use ovn_chassis_controller::gateway::parking;
use ovn_chassis_controller::health::{DaemonState, is_daemon};
use ovn_chassis_runtime::k8s::{nodes, pods};

use super::templates::{self, COMPONENTS, Templates};

/// Limit for a symptom that is copied from a node.
pub const MAX_SYMPTOM_BYTES: usize = 1024;

// The entries of `priorFailures` that are not conditions.
const DOWN: &str = "Down";
const WORKLOAD_BINDINGS: &str = "WorkloadBindings";

/// The health of a node, in the order in which nodes are updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthState {
    /// It has a lasting failure, which an update may correct.
    Broken,
    #[default]
    Healthy,
    /// A daemon is restarting, or is waiting for the Southbound database.
    Starting,
}

/// A pod of one of the two DaemonSets, or a replacement pod that they have not adopted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePod {
    pub name: String,
    pub uid: String,
    pub component: String,
    /// The hash of its template.
    pub template: String,
    pub is_replacement: bool,
    pub is_terminating: bool,
    /// A replacement pod is ready if it could take over.
    pub is_ready: bool,
    pub is_gated: bool,
    /// Why it cannot start.
    pub start_failure: Option<String>,
    /// The OVN version of a replacement pod with a default image.
    pub ovn_version: Option<String>,
}

impl NodePod {
    /// Returns `None` for a pod that has terminated, unless it is a replacement pod that we have to
    /// delete.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        let is_replacement = pods::is_replacement(pod);
        let is_terminating = pods::is_terminating(pod);
        if pods::is_terminated(pod) && (is_terminating || !is_replacement) {
            return None;
        }

        let is_ready = pods::is_ready(pod) && !pods::is_terminated(pod);
        let replacement = is_replacement.then_some(pod);
        let template = pod.annotations().get(TEMPLATE_HASH_ANNOTATION);
        Some(Self {
            name: pod.name_any(),
            uid: pod.uid()?,
            component: pod.labels().get(COMPONENT_LABEL)?.clone(),
            template: template.cloned().unwrap_or_default(),
            is_replacement,
            is_terminating,
            is_ready,
            is_gated: pods::is_gated(pod),
            start_failure: Some(pod).filter(|_| !is_ready).and_then(find_start_failure),
            ovn_version: replacement.and_then(pods::ovn_version).map(str::to_owned),
        })
    }
}

fn find_start_failure(pod: &Pod) -> Option<String> {
    let nominated = pod.status.as_ref()?.nominated_node_name.as_ref();
    if nominated.is_some() && pods::node_name(pod).is_none() {
        // The scheduler is preempting other pods for it.
        return None;
    }
    let has_ended = pods::is_terminated(pod).then(|| "it has terminated".to_owned());
    pods::start_failure(pod).or(has_ended)
}

/// A node that has an OVNChassisNode in this OVNChassis.
#[derive(Clone, Debug)]
pub struct RolloutNode {
    pub assessed: AssessedNode,
    /// The system-id whose database rows belong to the node.
    pub id: Option<SystemId>,
    pub pods: Vec<NodePod>,
    /// It cannot take over gateway ports until its own drain or traffic move has finished.
    pub is_busy: bool,
    /// Moving its ports would interrupt their traffic, so it is updated without being parked.
    pub restarts_in_place: bool,
    /// Its pods and settings must not be replaced now, because gateway ports are moving.
    pub awaits_move: bool,
    /// Its daemons are slow to respond while gateway ports are moving.
    pub is_busy_with_move: bool,
    /// Why the API server has just refused to create its replacement pod.
    pub rejection: Option<String>,
}

impl RolloutNode {
    pub fn new(assessed: AssessedNode, pods: Vec<NodePod>, activity: &ClusterActivity) -> Self {
        let chassis_node = &assessed.chassis_node;
        let update = chassis_node.spec.current_update.as_ref();
        let is_parked = chassis_node.phase() == NodePhase::Parked;
        let has_moved = is_parked && update.is_some_and(|update| update.park);
        let may_move = chassis_node.may_host_ports() && !has_moved;
        Self {
            id: None,
            pods,
            is_busy: false,
            restarts_in_place: may_move && activity.find_obstacle(&assessed).is_some(),
            // A restart would delay the move only if ovn-controller is in sync with the Southbound
            // database. Otherwise the update goes ahead, because it may fix the node.
            awaits_move: activity.is_moving && assessed.health.follows_southbound(),
            is_busy_with_move: activity.has_recent_move && assessed.health.is_busy && !is_parked,
            rejection: None,
            assessed,
        }
    }

    pub fn name(&self) -> &str {
        self.assessed.name()
    }

    pub fn spec(&self) -> &OVNChassisNodeSpec {
        &self.assessed.chassis_node.spec
    }

    pub fn current_update(&self) -> Option<&NodeUpdate> {
        self.spec().current_update.as_ref()
    }

    pub fn phase(&self) -> NodePhase {
        self.assessed.chassis_node.phase()
    }

    /// Whether it has the gateway role, or hosts gateway ports without it.
    pub fn is_gateway(&self) -> bool {
        self.spec().role == Role::Gateway || self.assessed.chassis_node.may_host_ports()
    }

    pub fn has_workloads(&self) -> bool {
        let status = self.assessed.chassis_node.status.as_ref();
        status.is_some_and(|status| status.workloads > Some(0) && !status.workloads_unbound)
    }

    /// Whether it has never forwarded traffic with our settings.
    pub fn is_new(&self) -> bool {
        !self.assessed.health.has_run
            || self.phase() == NodePhase::Pending
            || self.spec().settings.ovn_remote.is_none()
    }

    /// Whether it is giving up a role, which must not wait for a rollout.
    pub fn is_draining(&self) -> bool {
        let spec = self.spec();
        spec.role == Role::None || (spec.gateway_flag.is_set() && spec.role < Role::Gateway)
    }

    /// Whether the node is unable to apply this kind of change. New pods need only the kubelet, and
    /// may fix an unreachable agent.
    pub fn is_down(&self, change: Change) -> bool {
        match change {
            Change::Pods => self
                .assessed
                .node
                .as_deref()
                .is_none_or(nodes::is_not_ready),
            Change::Settings => self.assessed.health.absence.is_some(),
        }
    }

    /// Whether it takes part in a rollout now. Otherwise it catches up later, if at all.
    pub fn is_eligible(&self, change: Change) -> bool {
        let cannot_verify = change == Change::Settings && self.is_new();
        !self.is_down(change) && !self.is_draining() && !cannot_verify
    }

    /// Whether none of its gateway ports are moving. A blocked move does not count, because it may
    /// be waiting for this rollout.
    pub fn has_no_running_move(&self) -> bool {
        let phase = self.phase();
        phase.is_steady() || phase == NodePhase::Parked || self.is_move_blocked()
    }

    pub fn is_move_blocked(&self) -> bool {
        let placement = &self.assessed.chassis_node.lifecycle().placement;
        placement.port_move == Some(MoveState::Blocked)
    }

    pub fn health_state(&self) -> HealthState {
        let health = &self.assessed.health;
        let daemons = [health.ovs, health.controller];
        // A pod that cannot be scheduled has no agent to report that.
        let mut pods = self.pods.iter();
        let cannot_start = pods.any(|pod| !pod.is_replacement && pod.start_failure.is_some());
        if health.absence.is_some() || cannot_start || daemons.contains(&DaemonState::Unhealthy) {
            HealthState::Broken
        } else if daemons.contains(&DaemonState::NotReady) {
            HealthState::Starting
        } else if health.faults.is_empty() && health.failed_networks.is_empty() {
            HealthState::Healthy
        } else {
            HealthState::Broken
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.health_state() == HealthState::Healthy
    }

    /// Names its failures as in `priorFailures`.
    pub fn list_failures(&self) -> Vec<String> {
        let health = &self.assessed.health;
        let mut failures = health.list_failures();
        if health.absence.is_some() {
            failures.push(DOWN.to_owned());
        }
        if self.has_unbound_workloads() {
            failures.push(WORKLOAD_BINDINGS.to_owned());
        }
        failures
    }

    fn has_unbound_workloads(&self) -> bool {
        let status = self.assessed.chassis_node.status.as_ref();
        status.is_some_and(|status| status.workloads_unbound)
    }

    /// Whether its daemons were up despite the `prior` failures, and it has a new failure now.
    pub fn has_broken_since(&self, prior: &[String]) -> bool {
        let mut failures = self.list_failures().into_iter();
        had_working_daemons(prior) && failures.any(|failure| !prior.contains(&failure))
    }

    /// Describes what is wrong with the node.
    pub fn describe_failure(&self) -> String {
        let health = &self.assessed.health;
        let fault = health.faults.first().map(|fault| fault.message.as_str());
        let unbound = "OVN has bound none of its workloads";
        let unbound = self.has_unbound_workloads().then_some(unbound);
        let cause = fault.or(health.absence.as_deref()).or(unbound);
        let cause = cause.or(health.uplink_failure()).unwrap_or("no details");
        truncate_text(cause, MAX_SYMPTOM_BYTES)
    }

    /// What its agent reports about the settings revision with this name.
    pub fn verification(&self, revision: &str) -> RevisionState {
        let report = self.assessed.chassis_node.revision_status();
        let report = report.filter(|report| report.name == revision);
        report.map_or(RevisionState::Verifying, |report| report.state)
    }

    /// The details of its agent's latest verification.
    pub fn verification_message(&self) -> Option<String> {
        let report = self.assessed.chassis_node.revision_status()?;
        Some(truncate_text(report.message.as_ref()?, MAX_SYMPTOM_BYTES))
    }

    /// Iterates over the pods of a component that are not terminating, including replacement pods.
    pub fn live_pods(&self, component: &str) -> impl Iterator<Item = &NodePod> {
        let pods = self.pods.iter();
        pods.filter(move |pod| pod.component == component && !pod.is_terminating)
    }

    /// Whether a replacement pod could take over, or already has. Two kinds of pod qualify without
    /// being ready: one that has taken over but waits for a previous installation to exit, and one
    /// whose scheduling gate stays until the old pod is gone.
    pub fn can_take_over(&self, replacement: &NodePod) -> bool {
        replacement.is_ready || replacement.is_gated || self.is_served_by(replacement)
    }

    /// Whether the agent reports that the pod runs its daemons.
    pub fn is_served_by(&self, pod: &NodePod) -> bool {
        self.assessed.chassis_node.is_served_by(&pod.uid)
    }

    /// Whether the component's DaemonSet has a pod here that is not from `templates`.
    pub fn has_outdated_pod(&self, component: &str, templates: &Templates) -> bool {
        let Some(hash) = templates.get(component).map(templates::hash) else {
            return false;
        };
        let mut pods = self.live_pods(component);
        pods.any(|pod| !pod.is_replacement && pod.template != hash)
    }

    /// Like [`Self::has_outdated_pod`], for either component.
    pub fn has_outdated_pods(&self, templates: &Templates) -> bool {
        let mut components = COMPONENTS.into_iter();
        components.any(|component| self.has_outdated_pod(component, templates))
    }
}

/// Whether a node with these failures had working daemons. Otherwise later failures cannot be
/// attributed to a revision, because a daemon that is down hides some failures and causes others.
pub fn had_working_daemons(failures: &[String]) -> bool {
    let mut failures = failures.iter();
    !failures.any(|failure| is_daemon(failure) || failure == DOWN)
}

/// A gateway of another OVNChassis that uses the same databases.
#[derive(Clone, Debug)]
pub struct OtherGateway {
    pub id: SystemId,
    pub is_healthy: bool,
    pub is_updating: bool,
}

impl OtherGateway {
    /// Returns `None` unless the node may host gateway ports.
    pub fn from_node(node: &AssessedNode) -> Option<Self> {
        let spec = &node.chassis_node.spec;
        let id = spec.system_id.as_ref()?;
        node.chassis_node.may_host_ports().then(|| Self {
            id: SystemId::new(id),
            is_healthy: can_host_ports(node),
            is_updating: spec.current_update.is_some(),
        })
    }
}

/// Whether a gateway is healthy, apart from failed networks for which it is not parked.
pub fn can_host_ports(node: &AssessedNode) -> bool {
    node.health.is_healthy() || parking::is_operational(node)
}
