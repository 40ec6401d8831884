//! One node and its pods, as a rollout sees them. Pure.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::names::{COMPONENT_LABEL, TEMPLATE_HASH_ANNOTATION};
use ovn_chassis_api::{
    Change, MoveState, NodePhase, OVNChassisNodeSpec, RevisionState, Role, RolloutSlot,
};
use ovn_chassis_controller::gateway::cloud::AssessedNode;
use ovn_chassis_controller::gateway::moves::gate::Survey;
use ovn_chassis_controller::gateway::parking;
use ovn_chassis_controller::health::{DaemonState, is_daemon};
use ovn_chassis_runtime::k8s::{nodes, pods};

use super::templates::{self, COMPONENTS, Templates};

/// Limit for a symptom that is copied from a node.
pub const MAX_SYMPTOM_BYTES: usize = 1024;

// The entries of `priorFailures` that are not conditions.
const DOWN: &str = "Down";
const WORKLOAD_BINDINGS: &str = "WorkloadBindings";

/// The health of a node, in the order in which nodes get a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// It has a lasting failure, which an update may correct.
    Broken,
    #[default]
    Healthy,
    /// A daemon is restarting, or is waiting for the Southbound database.
    Unsettled,
}

/// A pod of one of the two DaemonSets, or a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePod {
    pub name: String,
    pub uid: String,
    pub component: String,
    /// The hash of its template.
    pub template: String,
    pub is_standby: bool,
    pub is_terminating: bool,
    /// A standby is ready if it could take over.
    pub is_ready: bool,
    pub is_gated: bool,
    /// Why it cannot start.
    pub start_failure: Option<String>,
    /// The OVN version of a standby with a default image.
    pub ovn_version: Option<String>,
}

impl NodePod {
    /// Returns `None` for a pod that has terminated, unless it is a standby that we have to delete.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        let is_standby = pods::is_standby(pod);
        let is_terminating = pods::is_terminating(pod);
        if pods::is_terminated(pod) && (is_terminating || !is_standby) {
            return None;
        }

        let is_ready = pods::is_ready(pod) && !pods::is_terminated(pod);
        let standby = is_standby.then_some(pod);
        let template = pod.annotations().get(TEMPLATE_HASH_ANNOTATION);
        Some(Self {
            name: pod.name_any(),
            uid: pod.uid()?,
            component: pod.labels().get(COMPONENT_LABEL)?.clone(),
            template: template.cloned().unwrap_or_default(),
            is_standby,
            is_terminating,
            is_ready,
            is_gated: pods::is_gated(pod),
            start_failure: Some(pod).filter(|_| !is_ready).and_then(find_start_failure),
            ovn_version: standby.and_then(pods::ovn_version).map(str::to_owned),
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
    /// Moving its ports would cut their traffic, so it is updated without that.
    pub restarts_in_place: bool,
    /// It must not start a handover, because gateway ports are moving.
    pub awaits_move: bool,
    /// Its daemons are slow to respond while gateway ports are moving.
    pub is_busy_with_move: bool,
    /// Why the API server has just refused to create its standby.
    pub rejection: Option<String>,
}

impl RolloutNode {
    pub fn new(assessed: AssessedNode, pods: Vec<NodePod>, survey: &Survey) -> Self {
        let chassis_node = &assessed.chassis_node;
        let slot = chassis_node.spec.rollout_slot.as_ref();
        let is_parked = chassis_node.phase() == NodePhase::Parked;
        let has_moved = is_parked && slot.is_some_and(|slot| slot.park);
        let may_move = chassis_node.is_candidate() && !has_moved;
        Self {
            id: None,
            pods,
            is_busy: false,
            restarts_in_place: may_move && survey.find_obstacle(&assessed).is_some(),
            // A node that does not follow anyway loses nothing by a handover, which may be the cure.
            awaits_move: survey.is_moving && assessed.health.follows.is_yes(),
            is_busy_with_move: survey.has_recent_move && assessed.health.is_busy && !is_parked,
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

    pub fn slot(&self) -> Option<&RolloutSlot> {
        self.spec().rollout_slot.as_ref()
    }

    pub fn phase(&self) -> NodePhase {
        self.assessed.chassis_node.phase()
    }

    /// Whether it has the gateway role, or hosts gateway ports without it.
    pub fn is_gateway(&self) -> bool {
        self.spec().role == Role::Gateway || self.assessed.chassis_node.is_candidate()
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
        spec.role == Role::None || (spec.gateway && spec.role < Role::Gateway)
    }

    /// Whether nothing on the node would act on the change. Pods need only the kubelet, and may be
    /// the cure for a silent agent.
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
    pub fn takes_part(&self, change: Change) -> bool {
        let cannot_verify = change == Change::Settings && self.is_new();
        !self.is_down(change) && !self.is_draining() && !cannot_verify
    }

    /// Whether its ports are not in the middle of a move. A blocked one may be waiting for this
    /// very rollout.
    pub fn is_at_rest(&self) -> bool {
        let phase = self.phase();
        phase.is_steady() || phase == NodePhase::Parked || self.is_move_blocked()
    }

    pub fn is_move_blocked(&self) -> bool {
        let placement = &self.assessed.chassis_node.lifecycle().placement;
        placement.port_move == Some(MoveState::Blocked)
    }

    pub fn fitness(&self) -> Fitness {
        let health = &self.assessed.health;
        let daemons = [health.ovs, health.controller];
        // A pod that cannot be scheduled has no agent to report that.
        let mut pods = self.pods.iter();
        let cannot_start = pods.any(|pod| !pod.is_standby && pod.start_failure.is_some());
        if health.absence.is_some() || cannot_start || daemons.contains(&DaemonState::Unhealthy) {
            Fitness::Broken
        } else if daemons.contains(&DaemonState::NotReady) {
            Fitness::Unsettled
        } else if health.faults.is_empty() && health.failed_networks.is_empty() {
            Fitness::Healthy
        } else {
            Fitness::Broken
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.fitness() == Fitness::Healthy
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

    /// Whether it worked with the `prior` failures, and has another one now.
    pub fn has_broken_since(&self, prior: &[String]) -> bool {
        let mut failures = self.list_failures().into_iter();
        has_worked(prior) && failures.any(|failure| !prior.contains(&failure))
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

    /// Iterates over the pods of a component that are not terminating, including standbys.
    pub fn live_pods(&self, component: &str) -> impl Iterator<Item = &NodePod> {
        let pods = self.pods.iter();
        pods.filter(move |pod| pod.component == component && !pod.is_terminating)
    }

    /// Whether a standby could take over, or has. It then need not be ready: in a migration, it
    /// waits for the previous installation. Nor can a gated one be, before the old pod is gone.
    pub fn can_take_over(&self, standby: &NodePod) -> bool {
        standby.is_ready || standby.is_gated || self.is_served_by(standby)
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
        pods.any(|pod| !pod.is_standby && pod.template != hash)
    }

    /// Like [`Self::has_outdated_pod`], for either component.
    pub fn has_outdated_pods(&self, templates: &Templates) -> bool {
        let mut components = COMPONENTS.into_iter();
        components.any(|component| self.has_outdated_pod(component, templates))
    }
}

/// Whether a node with these failures can show that a revision does harm. A daemon that is down
/// hides other failures, and causes some.
pub fn has_worked(failures: &[String]) -> bool {
    let mut failures = failures.iter();
    !failures.any(|failure| is_daemon(failure) || failure == DOWN)
}

/// A gateway of another OVNChassis that uses the same databases.
#[derive(Clone, Debug)]
pub struct Neighbor {
    pub id: SystemId,
    pub is_healthy: bool,
    pub has_slot: bool,
}

impl Neighbor {
    /// Returns `None` unless the node may host gateway ports.
    pub fn from_node(node: &AssessedNode) -> Option<Self> {
        let spec = &node.chassis_node.spec;
        let id = spec.system_id.as_ref()?;
        node.chassis_node.is_candidate().then(|| Self {
            id: SystemId::new(id),
            is_healthy: can_host_ports(node),
            has_slot: spec.rollout_slot.is_some(),
        })
    }
}

/// Whether a gateway is healthy, apart from failed networks for which it is not parked.
pub fn can_host_ports(node: &AssessedNode) -> bool {
    node.health.is_healthy() || parking::is_fit(node)
}
