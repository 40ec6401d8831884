//! A model of rollouts on compute nodes: random revisions and faults in virtual time.
//!
//! The real decisions drive simulated agents and pods. The invariants judge by what each revision
//! really does to a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ovn_chassis_api::conditions::node::{TUNNELS_READY, UPLINKS_READY};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, RevisionState, RevisionStatus};
use ovn_chassis_api::{RolloutStatus, SharedSettings};
use ovn_chassis_controller::fixtures::{chassis, evidence, node, pod, time};
use ovn_chassis_controller::gateway::cloud::AssessedNode;
use ovn_chassis_controller::gateway::gate::Survey;
use ovn_chassis_controller::health::{Evidence, assess};
use ovn_chassis_runtime::k8s::pods::PodView;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use crate::rollout::budget::{self, Limits};
use crate::rollout::member::{RolloutMember, rolling_node};
use crate::rollout::settings::{self, Override};
use crate::rollout::stage::{Change, RolloutInputs, Target, standby_revisions};

const NODES: usize = 12;
const MAX_UNAVAILABLE: usize = 3;
const TICK_SECONDS: i64 = 10;
const VERIFICATION_SECONDS: i64 = 20;
/// A failure that has lasted this long must have stopped the rollout.
const REACTION_SECONDS: i64 = 120;
const CONVERGENCE_SECONDS: i64 = 3600;
const FOREVER: i64 = 1_000_000;

/// What a revision does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Harmless,
    /// The agent notices the harm and reverts. Only settings can do that.
    Reverted,
    /// The tunnels fail, and the agent does not notice.
    Breaks,
    /// Like `Breaks`, but only on the second half of the nodes.
    BreaksLate,
    /// The node goes down until it gets another revision.
    Silences,
}

#[derive(Clone, Debug)]
enum Event {
    Change(Change, usize),
    /// The node is down for this many seconds.
    Down(usize, i64),
    /// The node has no uplink for this many seconds.
    Broken(usize, i64),
}

const EFFECTS: [Effect; 5] = [
    Effect::Harmless,
    Effect::Breaks,
    Effect::BreaksLate,
    Effect::Reverted,
    Effect::Silences,
];

fn any_event() -> impl Strategy<Value = Event> {
    let duration = || select(&[30, 200, 900, FOREVER][..]);
    prop_oneof![
        3 => (0..EFFECTS.len()).prop_map(|effect| Event::Change(Change::Settings, effect)),
        2 => (0..3_usize).prop_map(|effect| Event::Change(Change::Pods, effect)),
        // The last nodes stay well, so that there is always one to prove a revision.
        2 => (0..NODES - 2, duration()).prop_map(|(node, seconds)| Event::Down(node, seconds)),
        2 => (0..NODES - 2, duration()).prop_map(|(node, seconds)| Event::Broken(node, seconds)),
    ]
}

fn settings_named(name: &str) -> SharedSettings {
    SharedSettings {
        cms_options: vec![name.to_owned()],
        ovn_remote: Some("tcp:192.0.2.1:6642".to_owned()),
        ..SharedSettings::default()
    }
}

struct Machine {
    chassis_node: OVNChassisNode,
    pods: Vec<PodView>,
    /// The name of the settings in effect.
    applied: String,
    /// The settings that the agent has seen last, and since when.
    requested: (String, i64),
    down_until: i64,
    broken_until: i64,
    /// The revision that broke the working node, and when.
    harmed: Option<(String, i64)>,
}

impl Machine {
    fn new(index: usize) -> Self {
        let mut chassis_node = node(&[], &[]);
        chassis_node.spec = serde_json::from_value(json!({
            "chassisName": "c",
            "nodeName": format!("n{index:02}"),
        }))
        .unwrap();
        chassis_node.spec.settings = settings_named("initial");
        let status = chassis_node.status.as_mut().unwrap();
        status.lifecycle = serde_json::from_value(json!({"phase": NodePhase::Active})).unwrap();
        Self {
            chassis_node,
            pods: vec![pod_named("initial", true, 0)],
            applied: "initial".to_owned(),
            requested: ("initial".to_owned(), -VERIFICATION_SECONDS),
            down_until: 0,
            broken_until: 0,
            harmed: None,
        }
    }

    fn report(&mut self, type_: &str, is_well: bool, second: i64) {
        let conditions = &mut self.chassis_node.status.as_mut().unwrap().conditions;
        let condition = conditions.iter_mut().find(|c| c.type_ == type_).unwrap();
        let status = if is_well { "True" } else { "False" };
        if condition.status != status {
            condition.status = status.to_owned();
            condition.last_transition_time = Time(time(second));
        }
    }

    fn has_settings(&self, name: &str) -> bool {
        self.chassis_node.spec.settings.cms_options == [name]
    }
}

fn pod_named(name: &str, is_ready: bool, second: i64) -> PodView {
    PodView {
        revision: name.to_owned(),
        ..pod(name, is_ready, second)
    }
}

struct Cloud {
    second: i64,
    chassis: Arc<OVNChassis>,
    machines: Vec<Machine>,
    effects: BTreeMap<String, Effect>,
    settings: String,
    pods: String,
    status: Option<RolloutStatus>,
    /// The nodes that worked when they got a revision, by its name.
    recipients: BTreeMap<String, BTreeSet<usize>>,
}

impl Cloud {
    fn new() -> Self {
        Self {
            second: 1000,
            chassis: Arc::new(chassis(json!({}))),
            machines: (0..NODES).map(Machine::new).collect(),
            effects: [("initial".to_owned(), Effect::Harmless)].into(),
            settings: "initial".to_owned(),
            pods: "initial".to_owned(),
            status: None,
            recipients: BTreeMap::new(),
        }
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Change(change, effect) => {
                let name = format!("revision-{}", self.effects.len());
                self.effects.insert(name.clone(), EFFECTS[effect]);
                match change {
                    Change::Pods => self.pods = name,
                    Change::Settings => self.settings = name,
                }
            }
            Event::Down(node, seconds) => self.machines[node].down_until = self.second + seconds,
            Event::Broken(node, seconds) => {
                self.machines[node].broken_until = self.second + seconds;
            }
        }
    }

    fn breaks(&self, name: &str, index: usize) -> bool {
        match self.effects[name] {
            Effect::Breaks => true,
            Effect::BreaksLate => index >= NODES / 2,
            _ => false,
        }
    }

    fn is_down(&self, index: usize) -> bool {
        let machine = &self.machines[index];
        let requested = &machine.chassis_node.spec.settings.cms_options[0];
        machine.down_until > self.second || self.effects[requested] == Effect::Silences
    }

    fn has_tunnels(&self, index: usize) -> bool {
        let machine = &self.machines[index];
        !self.breaks(&machine.applied, index) && !self.breaks(&machine.pods[0].revision, index)
    }

    fn works(&self, index: usize) -> bool {
        let has_uplink = self.machines[index].broken_until <= self.second;
        has_uplink && self.has_tunnels(index) && !self.is_down(index)
    }

    /// Acts as the kubelet, the DaemonSet controller and the agent of a node.
    fn run_machine(&mut self, index: usize) {
        let second = self.second;
        let is_down = self.is_down(index);
        let machine = &mut self.machines[index];
        let running = &machine.pods[0];
        machine.pods[0] = pod_named(&running.uid, !is_down, running.created.unwrap().as_second());
        if is_down {
            // The DaemonSet controller deletes a superseded standby without the kubelet.
            for standby in &mut machine.pods[1..] {
                standby.terminating |= standby.revision != self.pods;
            }
            return;
        }
        machine.pods.retain(|pod| !pod.terminating);

        let slot = machine
            .chassis_node
            .spec
            .rollout_slot
            .clone()
            .unwrap_or_default();
        if let Some(standby) = machine.pods.get(1)
            && slot.grants.contains(&standby.uid)
        {
            machine.pods = vec![pod_named(&standby.uid, true, second)];
        } else {
            machine
                .pods
                .retain(|pod| pod.ready || pod.revision == self.pods);
            if machine.pods.iter().all(|pod| pod.revision != self.pods) {
                machine.pods.push(pod_named(&self.pods, false, second + 1));
            }
        }

        let settings = &machine.chassis_node.spec.settings;
        let name = &settings.cms_options[0];
        if machine.requested.0 != *name {
            machine.requested = (name.clone(), second);
        }
        let state = if second < machine.requested.1 + VERIFICATION_SECONDS {
            RevisionState::Verifying
        } else if self.effects[name] == Effect::Reverted {
            RevisionState::Failed
        } else {
            RevisionState::Verified
        };
        if self.effects[name] != Effect::Reverted {
            machine.applied.clone_from(name);
        }
        machine.chassis_node.status.as_mut().unwrap().revision = Some(RevisionStatus {
            name: settings.revision(),
            state,
            message: None,
        });

        let has_tunnels = self.has_tunnels(index);
        let machine = &mut self.machines[index];
        machine.report(TUNNELS_READY, has_tunnels, second);
        machine.report(UPLINKS_READY, machine.broken_until <= second, second);
        if has_tunnels {
            machine.harmed = None;
        }
    }

    fn read_members(&self) -> Vec<RolloutMember> {
        let now = time(self.second);
        let members = self.machines.iter().map(|machine| {
            let assessed = AssessedNode {
                chassis: self.chassis.clone(),
                chassis_node: Arc::new(machine.chassis_node.clone()),
                node: Some(Arc::default()),
                health: assess(Evidence {
                    pods: Some(&machine.pods),
                    ..evidence(&machine.chassis_node, self.second)
                }),
            };
            let survey = Survey::new([&assessed]);
            RolloutMember {
                rolling: rolling_node(&assessed, machine.pods.clone(), &survey, now),
                id: None,
                assessed,
            }
        });
        members.collect()
    }

    fn reconcile(&mut self) -> Result<(), String> {
        let mut members = self.read_members();
        let desired = settings_named(&self.settings);
        let name = desired.revision();
        let nodes = Vec::from_iter(members.iter().map(RolloutMember::recipient));
        let rollout = settings::Rollout::new(&desired, &name, &nodes, Override::None);
        let status = rollout.advance(self.status.as_ref());
        let updates = rollout.plan(&status);
        for (member, update) in members.iter_mut().zip(updates) {
            member.rolling.update = update;
        }

        let pod_revision = self.pods.clone();
        let inputs = RolloutInputs {
            settings_revision: &name,
            pod_revision: &pod_revision,
            are_pods_forced: false,
            standby_revisions: standby_revisions(members.iter().map(|member| &member.rolling)),
            southbound_available: true,
        };
        let is_good = status.stable_revision == name;
        let limits = Limits {
            max_unavailable: MAX_UNAVAILABLE,
            trusted: Vec::from_iter(is_good.then_some(Change::Settings)),
            ..budget::tests::limits()
        };
        let nodes = members
            .iter()
            .map(|member| member.applicant(false, &inputs));
        let decisions = budget::plan(&Vec::from_iter(nodes), &limits, &budget::tests::no_ports);

        for (index, (member, decision)) in members.iter().zip(decisions).enumerate() {
            let slot = member.desired_slot(&decision, &inputs, time(self.second));
            let mut grants = slot.iter().flat_map(|slot| &slot.grants);
            if grants.any(|uid| !member.rolling.granted.contains(uid)) {
                self.check_start(index, &pod_revision)?;
            }
            match member.rolling.target(decision.slot) {
                Some(Target::Stable) => {
                    self.machines[index].chassis_node.spec.settings =
                        status.stable_settings.clone();
                }
                Some(_) if slot.is_none() => return Err(format!("node {index} has no slot")),
                Some(_) => {
                    if !is_good {
                        self.check_start(index, &desired.cms_options[0])?;
                    }
                    self.machines[index].chassis_node.spec.settings = desired.clone();
                }
                None => {}
            }
            let spec = &mut self.machines[index].chassis_node.spec;
            spec.proof_time = member.proof_time(slot.as_ref(), time(self.second));
            spec.rollout_slot = slot;
        }

        let stable = &status.stable_settings.cms_options[0];
        if !matches!(self.effects[stable], Effect::Harmless | Effect::BreaksLate) {
            return Err(format!("{stable} has become the last good revision"));
        }
        self.status = Some(status);
        Ok(())
    }

    /// Checks that a node may get a revision now.
    fn check_start(&mut self, index: usize, name: &str) -> Result<(), String> {
        for (other, machine) in self.machines.iter().enumerate() {
            let is_stopped = machine.harmed.as_ref().is_some_and(|(cause, since)| {
                cause == name && self.second >= since + REACTION_SECONDS
            });
            if is_stopped && !self.is_down(other) {
                return Err(format!(
                    "node {index} gets {name}, which broke node {other}"
                ));
            }
        }
        let is_new_slot = self.machines[index]
            .chassis_node
            .spec
            .rollout_slot
            .is_none();
        if is_new_slot && self.count_recent_slots() >= MAX_UNAVAILABLE {
            return Err(format!("node {index} exceeds maxUnavailable"));
        }
        if !self.works(index) {
            return Ok(());
        }

        if self.breaks(name, index) {
            self.machines[index].harmed = Some((name.to_owned(), self.second));
        }
        let recipients = self.recipients.entry(name.to_owned()).or_default();
        recipients.insert(index);
        let harms_all = !matches!(self.effects[name], Effect::Harmless | Effect::BreaksLate);
        if harms_all && recipients.len() > 2 {
            return Err(format!("{name} has reached working nodes {recipients:?}"));
        }
        Ok(())
    }

    /// Counts the working nodes whose update has begun too recently to have a result.
    fn count_recent_slots(&self) -> usize {
        let working = (0..NODES).filter(|index| self.works(*index));
        working
            .filter_map(|index| self.machines[index].chassis_node.spec.rollout_slot.as_ref())
            .filter(|slot| {
                let duration = match slot.revision {
                    Some(_) => VERIFICATION_SECONDS,
                    None => TICK_SECONDS,
                };
                slot.last_change_time > Some(Time(time(self.second - duration)))
            })
            .count()
    }

    fn advance(&mut self, seconds: i64) -> Result<(), String> {
        for _ in 0..seconds / TICK_SECONDS {
            self.second += TICK_SECONDS;
            (0..NODES).for_each(|index| self.run_machine(index));
            self.reconcile()?;
        }
        Ok(())
    }

    /// Whether the settings are the last good ones, and every node that is up has both revisions.
    fn has_converged(&self) -> bool {
        let status = self.status.as_ref().unwrap();
        let mut up = (0..NODES).filter(|index| !self.is_down(*index));
        status.stable_settings.cms_options == [self.settings.as_str()]
            && up.all(|index| {
                let machine = &self.machines[index];
                let is_updated = machine.has_settings(&self.settings) && machine.pods.len() == 1;
                is_updated && machine.chassis_node.spec.rollout_slot.is_none()
            })
    }

    /// Runs the events, each after its delay in seconds. Then rolls out harmless revisions, while
    /// the nodes that have failed for good stay as they are.
    fn run(&mut self, history: &[(i64, Event)]) -> Result<(), String> {
        self.advance(TICK_SECONDS)?;
        for (delay, event) in history {
            self.advance(*delay)?;
            self.apply(event);
        }
        self.advance(1500)?;

        self.apply(&Event::Change(Change::Pods, 0));
        self.apply(&Event::Change(Change::Settings, 0));
        for _ in 0..CONVERGENCE_SECONDS / TICK_SECONDS {
            self.advance(TICK_SECONDS)?;
            if self.has_converged() {
                return Ok(());
            }
        }
        let slots = self.machines.iter().map(|machine| {
            let spec = &machine.chassis_node.spec;
            (
                &spec.settings.cms_options,
                machine.pods.len(),
                &spec.rollout_slot,
            )
        });
        Err(format!(
            "a correction is stuck: {:?}",
            Vec::from_iter(slots)
        ))
    }
}

#[test]
fn bad_revisions_stop_and_corrections_arrive() {
    let delay = select(&[0, 10, 30, 100, 700][..]);
    super::check_histories(vec((delay, any_event()), 1..10), |history| {
        let mut cloud = Cloud::new();
        let result = cloud.run(history);
        result.map_err(|violation| format!("at {}: {violation}", cloud.second))
    });
}

#[test]
fn superseded_standby_lends_no_proof() {
    let history = [
        (0, Event::Change(Change::Pods, 0)),
        (30, Event::Down(4, 30)),
        (10, Event::Change(Change::Pods, 1)),
    ];
    Cloud::new().run(&history).unwrap();
}
