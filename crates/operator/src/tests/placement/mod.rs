//! Rollouts of pods in the controller's model of gateway placement.

mod scenarios;

use std::ops::ControlFlow;
use std::sync::Arc;

use ovn_chassis_api::{NodeFields, RolloutStatus, UpdateStep};
use ovn_chassis_controller::fixtures::pod;
use ovn_chassis_controller::gateway::moves::preconditions::ClusterActivity;
use ovn_chassis_controller::model;
use ovn_chassis_controller::model::database::{GATEWAYS, system_id};
use ovn_chassis_controller::model::extension::{ChassisPass, Extension};
use ovn_chassis_controller::model::histories::{self, any_event, any_history, check_histories};
use ovn_chassis_controller::model::invariants::{Monitor, is_known_in_sync};
use ovn_chassis_controller::model::world::{Fault, Machine, World};
use ovn_chassis_runtime::k8s::pods::PodView;
use proptest::prelude::*;

use super::rollouts::cloud::templates_named;
use super::rollouts::machine::INITIAL;
use crate::rollout::node::{NodePod, RolloutNode};
use crate::rollout::targets::Inputs;
use crate::rollout::templates::{self, Templates};
use crate::rollout::update::PodAction;
use crate::rollout::{self, Plan};

type Event = model::Event<Rollout>;
type Simulation = model::Simulation<Operator>;

/// Each has a rollout, which takes several times as long to simulate.
const HISTORIES: u32 = 55;
const ROLLOUT: Event = Event::Extension(Rollout);

/// The template of the `ovs` pods changes.
#[derive(Clone, Debug)]
struct Rollout;

struct Operator {
    /// The templates of the desired revision.
    desired: Templates,
    initial: Templates,
}

impl Extension for Operator {
    type Event = Rollout;

    fn new(world: &mut World) -> Self {
        Arc::make_mut(&mut world.chassis).spec.external_pods = None;
        for machine in &mut world.machines {
            let spec = &mut Arc::make_mut(&mut machine.chassis_node).spec;
            spec.external = false;
            spec.settings.ovn_remote = Some("tcp:192.0.2.1:6642".to_owned());
            machine.pods = vec![new_pod(INITIAL, -1000)];
            machine.status().reported_by = Some(machine.pods[0].uid.clone());
        }
        Self {
            desired: templates_named(INITIAL),
            initial: templates_named(INITIAL),
        }
    }

    fn apply(&mut self, world: &World, _: &Rollout) {
        self.desired = templates_named(&format!("pod-{}", world.second));
    }

    fn reconcile(
        &self,
        world: &mut World,
        pass: ChassisPass<'_>,
    ) -> Result<ControlFlow<()>, String> {
        let monitor = pass.monitor;
        let plan = self.plan(world, pass);
        if world.chassis.status_or_default().rollout.as_ref() != Some(&plan.status) {
            let chassis = Arc::make_mut(&mut world.chassis);
            chassis.status.get_or_insert_default().rollout = Some(plan.status);
            return Ok(ControlFlow::Break(()));
        }

        for (index, next) in plan.nodes.iter().enumerate() {
            for action in &next.pod_actions {
                self.act(world, index, action, &plan.status);
            }
            write_spec(world, monitor, index, &next.fields)?;
        }
        Ok(ControlFlow::Continue(()))
    }

    fn repair(&mut self) {
        if self.desired != self.initial {
            // A fault may have stopped the rollout, or may be about to.
            self.desired = templates_named(&format!("{}-again", name_of(&self.desired)));
        }
    }

    fn check_converged(&self, world: &World) -> Result<(), String> {
        for (index, machine) in world.machines.iter().enumerate() {
            let update = &machine.chassis_node.spec.current_update;
            if machine.pods.len() != 1 || !self.is_updated(machine) || update.is_some() {
                let state = (update, machine.pods.len());
                return Err(format!("node {index} has not been updated: {state:?}"));
            }
        }
        Ok(())
    }
}

impl Operator {
    fn is_updated(&self, machine: &Machine) -> bool {
        revision_of(&machine.pods[0]) == name_of(&self.desired)
    }

    fn plan(&self, world: &World, pass: ChassisPass<'_>) -> Plan {
        let activity = ClusterActivity::new(&pass.nodes);
        let nodes = pass.nodes.into_iter().enumerate();
        let nodes = Vec::from_iter(nodes.map(|(index, node)| RolloutNode {
            id: Some(system_id(index)),
            is_busy: pass.roles[index].is_busy,
            ..RolloutNode::new(node, node_pods(&world.machines[index]), &activity)
        }));
        let inputs = Inputs {
            chassis: &world.chassis,
            settings: &world.machines[0].chassis_node.spec.settings,
            templates: &self.desired,
            live_templates: &self.initial,
            is_image_blocked: false,
            max_unavailable: 8,
            other_gateways: &[],
            southbound_since: Some(pass.southbound_since),
            southbound_responds: true,
            now: world.now(),
        };
        let lookup = |id: &_| (pass.predict_drain)(world, id);
        rollout::plan(inputs, &nodes, &lookup, &ToString::to_string)
    }

    /// Writes to the pods of a node.
    fn act(&self, world: &mut World, index: usize, action: &PodAction, status: &RolloutStatus) {
        let pods = &mut world.machines[index].pods;
        match action {
            PodAction::CreateReplacement { revision, .. } => {
                let templates = match Some(revision) == status.pods.revision.as_ref() {
                    true => &self.desired,
                    false => &templates::stable(&status.pods),
                };
                pods.push(PodView {
                    replacement: true,
                    ..new_pod(name_of(templates), world.second)
                });
            }
            PodAction::Delete(name) if pods[0].uid == *name => pods[0].terminating = true,
            PodAction::Delete(name) => pods.retain(|pod| pod.uid != *name),
            PodAction::Adopt(_) => pods.iter_mut().for_each(|pod| pod.replacement = false),
            PodAction::Ungate(_) => {}
        }
        world.has_changed = true;
    }
}

fn name_of(templates: &Templates) -> &str {
    templates::hash(&templates["ovs"])
}

/// The UID includes the time, because a rollback may put two pods of one revision on a node.
fn new_pod(revision: &str, second: i64) -> PodView {
    pod(&format!("{revision}@{second}"), true, second)
}

fn revision_of(pod: &PodView) -> &str {
    pod.uid.split_once('@').unwrap().0
}

/// Returns the pods of a node as a rollout sees them.
fn node_pods(machine: &Machine) -> Vec<NodePod> {
    let pods = machine.pods.iter().map(|pod| NodePod {
        name: pod.uid.clone(),
        uid: pod.uid.clone(),
        component: pod.component.clone(),
        template: revision_of(pod).to_owned(),
        is_replacement: pod.replacement,
        is_terminating: pod.terminating,
        is_ready: pod.ready && !machine.has(&[Fault::Power]),
        ..NodePod::default()
    });
    pods.collect()
}

/// Writes the operator's fields of a node, and checks that a working node starts no pod replacement
/// while a batch is on its way.
fn write_spec(
    world: &mut World,
    monitor: &Monitor,
    index: usize,
    fields: &NodeFields,
) -> Result<(), String> {
    if fields.are_in(&world.machines[index].chassis_node.spec) {
        return Ok(());
    }
    let update = fields.current_update.as_ref();
    if index < GATEWAYS {
        let summary = update.map(|update| (update.step, update.park));
        world.log(format_args!("node {index}: update {summary:?}"));
    }

    let machine = &mut world.machines[index];
    let was_replacing_pod = machine.is_replacing_pod();
    fields.copy_to(&mut Arc::make_mut(&mut machine.chassis_node).spec);
    machine.is_handover_announced =
        update.is_some_and(|update| update.step == UpdateStep::ReplacingOVS);
    world.has_changed = true;

    let has_started = !was_replacing_pod && machine.is_replacing_pod();
    if has_started && is_known_in_sync(world, index) && monitor.has_ports_in_transit(world) {
        return Err(format!("node {index} replaces its pod while ports move"));
    }
    Ok(())
}

#[test]
fn ports_stay_on_nodes_that_forward() {
    let event = prop_oneof![22 => any_event(), 1 => Just(ROLLOUT)];
    let history = any_history(event).prop_filter("the controller's tests cover it", |history| {
        let mut events = history.events.iter();
        events.any(|(_, event)| matches!(event, Event::Extension(Rollout)))
    });
    check_histories(HISTORIES, history, histories::run::<Operator>);
}
