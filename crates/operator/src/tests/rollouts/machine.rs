//! One node of the rollout model: its actual state, and a simulation of its kubelet, its agent and
//! the DaemonSet controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::conditions::node::{
    CONTROLLER_READY, OVS_READY, TUNNELS_READY, UPLINKS_READY,
};
use ovn_chassis_api::hash::hash8;
use ovn_chassis_api::{
    NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeStatus, RevisionState, RevisionStatus,
    SharedSettings,
};
use ovn_chassis_controller::fixtures::{evidence, node, time};
use ovn_chassis_controller::gateway::cloud::AssessedNode;
use ovn_chassis_controller::gateway::moves::preconditions::ClusterActivity;
use ovn_chassis_controller::gateway::parking::{self, Findings};
use ovn_chassis_controller::health::{Evidence, assess};
use ovn_chassis_runtime::k8s::pods::{PodView, Unready};
use serde_json::{from_value, json};

use crate::rollout::node::{NodePod, RolloutNode};
use crate::rollout::templates::COMPONENTS;

pub const INITIAL: &str = "initial";
const POD_START_SECONDS: i64 = 10;
const RESTART_SECONDS: i64 = 10;
const VERIFICATION_SECONDS: i64 = 20;
/// How long Kubernetes takes to mark a dead node and its pods as not ready.
const NODE_MONITOR_SECONDS: i64 = 40;
const LATE_HARM_SECONDS: i64 = 40;

/// What a revision does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Harmless,
    /// The tunnels fail on this percentage of the nodes, and no agent reverts that.
    Breaks(u32),
    /// The tunnels fail after the node's update has ended.
    BreaksLater,
    /// OVN releases the ports of the workloads. Everything else works.
    Unbinds,
    /// The node loses its connection to Kubernetes, and has to be repaired by hand.
    MakesUnreachable,
    /// The agent notices the harm, and reverts. Only settings can do that.
    Reverted,
    /// The image cannot be pulled.
    Unpullable,
    /// The image has an older OVN.
    Downgrades,
}

/// By revision name. Any other revision is harmless.
pub type Effects = BTreeMap<String, Effect>;

/// A fault that has nothing to do with a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Power,
    Uplink,
    /// The kubelet does nothing, and its pods are not ready. The daemons keep running.
    Kubelet,
    /// No image can be pulled.
    Registry,
    /// The container runtime never confirms that a pod has stopped.
    StuckPod,
    /// ovn-controller is not connected, so a verification reverts.
    Disconnected,
}

#[derive(Clone, Debug)]
pub struct SimPod {
    pub name: String,
    /// An index of [`COMPONENTS`].
    pub component: usize,
    /// The name of its revision, which is also the hash of its template.
    pub revision: String,
    pub is_replacement: bool,
    pub is_terminating: bool,
    created_at: i64,
    is_running: bool,
    cannot_pull: bool,
}

/// The pod that holds a node lock, its revision, and the second in which it took over.
#[derive(Clone, Debug)]
struct LockHolder {
    pod: String,
    revision: String,
    since: i64,
}

pub struct Machine {
    pub name: String,
    pub chassis_node: Arc<OVNChassisNode>,
    pub pods: Vec<SimPod>,
    /// The second in which each current fault began, and the one in which it ends.
    pub faults: BTreeMap<Fault, (i64, i64)>,
    pub has_workloads: bool,
    holders: [LockHolder; 2],
    /// The name of the settings in effect, and since when.
    applied: (String, i64),
    /// The settings that the agent has seen last, since when, and whether it has reverted them.
    requested: (String, i64, bool),
    created_pods: usize,
    /// Whether nothing is under way, so that the model may skip the node.
    pub is_idle: bool,
}

/// The settings with this name have another Southbound address.
pub const NEW_ADDRESS: &str = "new-address";
/// The settings with this name map a physical network of the same name.
pub const WITH_NETWORK: &str = "with-network";

pub fn settings_named(name: &str) -> SharedSettings {
    let port = if name == NEW_ADDRESS { 16642 } else { 6642 };
    let mapping =
        (name == WITH_NETWORK).then(|| json!({"physicalNetwork": name, "bridge": "br-ex"}));
    SharedSettings {
        bridge_mappings: Vec::from_iter(mapping.map(|mapping| from_value(mapping).unwrap())),
        hostname_template: Some(name.to_owned()),
        ovn_remote: Some(format!("tcp:192.0.2.1:{port}")),
        ..SharedSettings::default()
    }
}

/// Returns a number below `limit` that depends only on `key`.
pub fn draw(key: &str, limit: u32) -> u32 {
    u32::from_str_radix(&hash8(key), 16).unwrap() % limit
}

impl Machine {
    pub fn new(name: String, is_gateway: bool, has_workloads: bool) -> Self {
        let mut chassis_node = node(&[], &[]);
        let role = if is_gateway { "Gateway" } else { "Chassis" };
        let spec =
            json!({"chassisName": "c", "nodeName": name, "role": role, "gatewayFlag": is_gateway});
        chassis_node.spec = from_value(spec).unwrap();
        chassis_node.spec.settings = settings_named(INITIAL);
        let status = chassis_node.status.as_mut().unwrap();
        status.lifecycle = from_value(json!({"phase": NodePhase::Active})).unwrap();
        status.versions = from_value(json!({"ovn": "26.03.1"})).unwrap();
        status.workloads = Some(has_workloads.into());

        let mut machine = Self {
            holders: [0, 1].map(|index| LockHolder {
                pod: format!("{name}-{index}"),
                revision: INITIAL.to_owned(),
                since: 0,
            }),
            name,
            chassis_node: Arc::new(chassis_node),
            pods: Vec::new(),
            faults: BTreeMap::new(),
            has_workloads,
            applied: (INITIAL.to_owned(), 0),
            requested: (INITIAL.to_owned(), 0, false),
            created_pods: 0,
            is_idle: false,
        };
        for component in [0, 1] {
            machine.create_pod(component, INITIAL, false, 0);
            machine.pods[component].is_running = true;
        }
        machine
    }

    pub fn create_pod(
        &mut self,
        component: usize,
        revision: &str,
        is_replacement: bool,
        second: i64,
    ) {
        self.pods.push(SimPod {
            name: format!("{}-{}", self.name, self.created_pods),
            component,
            revision: revision.to_owned(),
            is_replacement,
            is_terminating: false,
            created_at: second,
            is_running: false,
            cannot_pull: false,
        });
        self.created_pods += 1;
    }

    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains_key(&fault)
    }

    pub fn fail(&mut self, fault: Fault, second: i64, seconds: i64) {
        self.faults.insert(fault, (second, second + seconds));
        self.is_idle = false;
    }

    pub fn is_gateway(&self) -> bool {
        self.chassis_node.spec.gateway_flag.is_set()
    }

    /// The revisions of its two running daemons and of its settings, and since when it has them.
    fn revisions(&self) -> [(&str, i64); 3] {
        let [ovs, controller] = &self.holders;
        [
            (&ovs.revision, ovs.since),
            (&controller.revision, controller.since),
            (&self.applied.0, self.applied.1),
        ]
    }

    pub fn runs(&self, revision: &str) -> bool {
        self.revisions().iter().any(|(name, _)| *name == revision)
    }

    pub fn runs_only(&self, pods: &str, settings: &str) -> bool {
        self.revisions().map(|(name, _)| name) == [pods, pods, settings]
    }

    pub fn is_restarting(&self, second: i64) -> bool {
        let mut holders = self.holders.iter();
        holders.any(|holder| second < holder.since + RESTART_SECONDS)
    }

    /// Returns the revisions that harm the node now, and how.
    pub fn harms<'a>(&self, effects: &'a Effects, second: i64) -> BTreeMap<&'a String, Effect> {
        let harms = self.revisions().into_iter().filter_map(|(name, since)| {
            let (name, effect) = effects.get_key_value(name)?;
            let is_harmed = match effect {
                Effect::Breaks(percent) => draw(&format!("{name} {}", self.name), 100) < *percent,
                Effect::BreaksLater => second >= since + LATE_HARM_SECONDS,
                Effect::Unbinds => self.has_workloads,
                Effect::MakesUnreachable | Effect::Downgrades => true,
                Effect::Harmless | Effect::Reverted | Effect::Unpullable => false,
            };
            is_harmed.then_some((name, *effect))
        });
        harms.collect()
    }

    /// Gives a node that a revision has cut off the initial pods and settings again.
    pub fn repair(&mut self, second: i64) {
        self.pods
            .iter_mut()
            .for_each(|pod| pod.is_terminating = true);
        self.applied = (INITIAL.to_owned(), second);
        for holder in &mut self.holders {
            holder.revision = INITIAL.to_owned();
        }
        self.faults.remove(&Fault::Power);
        self.is_idle = false;
    }

    /// Lets time pass. `last_good` is the revision of the DaemonSets' templates.
    pub fn run(&mut self, second: i64, effects: &Effects, last_good: &str) {
        let ended = self.faults.extract_if(.., |_, (_, end)| *end <= second);
        if Vec::from_iter(ended)
            .iter()
            .any(|(fault, _)| *fault == Fault::Power)
        {
            self.boot(second);
        }
        self.run_daemon_sets(second, last_good);
        if self.has(Fault::Power) {
            return;
        }

        if !self.has(Fault::Kubelet) {
            self.run_kubelet(second, effects);
        }
        self.verify_settings(second, effects);
        let harms = Vec::from_iter(self.harms(effects, second).into_values());
        if harms.contains(&Effect::MakesUnreachable) {
            self.fail(Fault::Power, second, i64::from(i32::MAX));
        } else {
            self.report(second, &harms);
        }

        let changes = self.revisions().map(|(_, since)| since);
        let changed_at = changes.into_iter().chain([self.requested.1]).max().unwrap();
        self.is_idle = self.faults.is_empty()
            && second > changed_at + LATE_HARM_SECONDS
            && self.pods.len() == 2
            && self
                .pods
                .iter()
                .all(|pod| pod.is_running && !pod.is_terminating)
            && self.chassis_node.phase() == NodePhase::Active
            && self.chassis_node.spec.current_update.is_none();
    }

    /// The pods start in any order, so a replacement pod may take the node lock.
    fn boot(&mut self, second: i64) {
        for (component, holder) in self.holders.iter_mut().enumerate() {
            let pods = self.pods.iter().filter(|pod| pod.component == component);
            if let Some(pod) = pods.rev().find(|pod| pod.is_running && !pod.is_terminating) {
                holder.pod.clone_from(&pod.name);
                holder.revision.clone_from(&pod.revision);
            }
            holder.since = second;
        }
    }

    /// Keeps one pod of each DaemonSet, other than the replacement pods: the oldest.
    fn run_daemon_sets(&mut self, second: i64, last_good: &str) {
        for component in [0, 1] {
            let is_owned = |pod: &SimPod| pod.component == component && !pod.is_replacement;
            if !self.pods.iter().any(is_owned) {
                self.create_pod(component, last_good, false, second);
            }
            let live = self.pods.iter_mut();
            let live = live.filter(|pod| is_owned(pod) && !pod.is_terminating);
            live.skip(1).for_each(|pod| pod.is_terminating = true);
        }
    }

    fn run_kubelet(&mut self, second: i64, effects: &Effects) {
        let has_registry = !self.has(Fault::Registry);
        for pod in self.pods.iter_mut().filter(|pod| !pod.is_running) {
            let is_unpullable = effects.get(&pod.revision) == Some(&Effect::Unpullable);
            pod.cannot_pull = is_unpullable || (!has_registry && pod.revision != INITIAL);
            pod.is_running = !pod.cannot_pull && second >= pod.created_at + POD_START_SECONDS;
        }

        for (component, holder) in self.holders.iter_mut().enumerate() {
            let pods = self.pods.iter().filter(|pod| pod.component == component);
            let mut candidates = pods.filter(|pod| pod.is_running && !pod.is_terminating);
            if candidates.clone().all(|pod| pod.name != holder.pod)
                && let Some(successor) = candidates.next()
            {
                *holder = LockHolder {
                    pod: successor.name.clone(),
                    revision: successor.revision.clone(),
                    since: second,
                };
            }
        }
        if !self.has(Fault::StuckPod) {
            self.pods.retain(|pod| !pod.is_terminating);
        }
    }

    fn verify_settings(&mut self, second: i64, effects: &Effects) {
        let spec = &self.chassis_node.spec;
        let name = spec.settings.hostname_template.clone().unwrap();
        if self.requested.0 != name {
            self.requested = (name.clone(), second, false);
        }

        let is_verifying = second < self.requested.1 + VERIFICATION_SECONDS;
        let has_symptom =
            effects.get(&name) == Some(&Effect::Reverted) || self.has(Fault::Disconnected);
        self.requested.2 |= is_verifying && has_symptom && name != self.applied.0;
        self.requested.2 &= !spec.skip_verification;
        if !self.requested.2 && self.applied.0 != name {
            self.applied = (name, second);
        }

        let state = match self.requested.2 {
            _ if is_verifying => RevisionState::Verifying,
            true => RevisionState::Failed,
            false => RevisionState::Verified,
        };
        self.status().revision = Some(RevisionStatus {
            name: self.chassis_node.spec.settings.revision(),
            state,
            message: (state == RevisionState::Failed).then(|| "it was reverted".to_owned()),
        });
    }

    fn status(&mut self) -> &mut OVNChassisNodeStatus {
        let chassis_node = Arc::make_mut(&mut self.chassis_node);
        chassis_node.status.as_mut().unwrap()
    }

    fn report(&mut self, second: i64, harms: &[Effect]) {
        let [ovs, controller] = self.holders.clone();
        let is_up = |holder: &LockHolder| second >= holder.since + RESTART_SECONDS;
        let has_tunnels = !harms
            .iter()
            .any(|harm| matches!(harm, Effect::Breaks(_) | Effect::BreaksLater));
        let conditions = [
            (OVS_READY, is_up(&ovs)),
            (
                CONTROLLER_READY,
                is_up(&controller) && !self.has(Fault::Disconnected),
            ),
            (TUNNELS_READY, has_tunnels),
            (UPLINKS_READY, !self.has(Fault::Uplink)),
        ];

        let status = self.status();
        status.reported_by = Some(ovs.pod);
        status.controller_pod = Some(controller.pod);
        status.workloads_unbound = harms.contains(&Effect::Unbinds);
        for (type_, is_well) in conditions {
            let mut all = status.conditions.iter_mut();
            let condition = all.find(|condition| condition.type_ == type_).unwrap();
            let value = if is_well { "True" } else { "False" };
            if condition.status != value {
                condition.status = value.to_owned();
                condition.message = format!("{type_} is {value}");
                condition.last_transition_time = Time(time(second));
            }
        }
    }

    /// Parks and unparks a gateway, whose ports move at once.
    pub fn place(&mut self, assessed: &AssessedNode, second: i64) {
        let findings = Findings {
            has_outage: false,
            has_failed_return: false,
        };
        let (parking, _) = parking::decide(assessed, findings, time(second));
        let lifecycle = self.status().lifecycle.as_mut().unwrap();
        lifecycle.phase = Some(match parking {
            Some(_) => NodePhase::Parked,
            None => NodePhase::Active,
        });
        lifecycle.placement.parking = parking;
    }

    /// Returns what the controller sees of the node.
    pub fn view(&self, chassis: &Arc<OVNChassis>, effects: &Effects, second: i64) -> RolloutNode {
        let died_at = self.faults.get(&Fault::Power).map(|(since, _)| *since);
        let noticed_at = died_at.map(|since| since + NODE_MONITOR_SECONDS);
        let noticed_at = noticed_at.filter(|noticed_at| *noticed_at <= second);
        let restarted_at = self.faults.get(&Fault::Kubelet).map(|(since, _)| *since);

        let mut views = Vec::new();
        let mut pods = Vec::new();
        for pod in &self.pods {
            let starting = (!pod.is_running).then_some((pod.created_at, 30));
            let unready = noticed_at.map(|since| (since, 30));
            let unready = unready
                .or(restarted_at.map(|since| (since, 75)))
                .or(starting);
            let is_older = effects.get(&pod.revision) == Some(&Effect::Downgrades);
            views.push(PodView {
                uid: pod.name.clone(),
                component: COMPONENTS[pod.component].to_owned(),
                running: pod.is_running,
                ready: unready.is_none(),
                unready: unready.map(|(since, grace)| Unready {
                    grace_until: time(since + grace),
                    since: time(since),
                    pod: pod.name.clone(),
                }),
                terminating: pod.is_terminating,
                stop_by: None,
                created: Some(time(pod.created_at)),
                replacement: pod.is_replacement,
            });
            pods.push(NodePod {
                name: pod.name.clone(),
                uid: pod.name.clone(),
                component: COMPONENTS[pod.component].to_owned(),
                template: pod.revision.clone(),
                is_replacement: pod.is_replacement,
                is_terminating: pod.is_terminating,
                is_ready: unready.is_none(),
                is_gated: false,
                start_failure: pod.cannot_pull.then(|| "ImagePullBackOff".to_owned()),
                ovn_version: (is_older && pod.is_running).then(|| "25.03.0".to_owned()),
            });
        }

        let not_ready = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
        let node: Node = noticed_at.map_or_else(Node::default, |_| from_value(not_ready).unwrap());
        let assessed = AssessedNode {
            chassis: chassis.clone(),
            chassis_node: self.chassis_node.clone(),
            node: Some(Arc::new(node)),
            health: assess(Evidence {
                pods: Some(&views),
                ..evidence(&self.chassis_node, second)
            }),
        };
        RolloutNode {
            id: Some(self.name.as_str().into()),
            ..RolloutNode::new(assessed, pods, &ClusterActivity::default())
        }
    }
}
