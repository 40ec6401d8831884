//! The DaemonSet of `manifests/sidecar`, as the controller of Kubernetes would run it. It selects
//! nodes by the owner label, and has the default strategy: `RollingUpdate` with `maxUnavailable`
//! 1.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::NODE;
use test_support::sidecar::read_example;
use test_support::world::{OWNER_LABEL, World};

use super::cluster::Machine;
use super::kubelet::Pod;
use super::pods::{PodPhase, Pods, Revision, Rollout, Update};
use super::topology::{self, NODES};

/// What the DaemonSet has on one node.
#[derive(Default)]
struct Slot {
    pod: Option<Pod>,
    /// How many pods have been removed from the node.
    removed_pods: usize,
    /// The rollout has deleted the pod although it was available.
    is_chosen: bool,
    /// See [`Update::interruption`].
    interruption: Option<usize>,
}

impl Slot {
    fn live_pod(&self) -> Option<&Pod> {
        self.pod.as_ref().filter(|pod| !pod.is_terminating)
    }

    fn ready_pod(&self) -> Option<&Pod> {
        self.live_pod().filter(|pod| pod.ready_since.is_some())
    }

    fn is_available(&self, min_ready: Duration) -> bool {
        let Some(pod) = self.ready_pod() else {
            return false;
        };
        // The first pod stands for one that was ready long before the sequence.
        let is_original = self.removed_pods == 0 && !pod.has_lost_readiness;
        is_original || pod.ready_since.is_some_and(|at| at.elapsed() >= min_ready)
    }

    fn remove_pod(&mut self, world: &mut World, machine: &mut Machine) {
        if let Some(pod) = self.pod.take() {
            pod.remove(world);
            machine.forget_processes();
            self.removed_pods += 1;
            self.is_chosen = false;
        }
    }
}

pub struct DaemonSet {
    template: Revision,
    min_ready: Duration,
    slots: BTreeMap<&'static str, Slot>,
}

impl DaemonSet {
    fn slot(&mut self, node: &str) -> &mut Slot {
        self.slots.get_mut(node).unwrap()
    }

    /// Deletes an outdated pod if all pods are available, or if it is unavailable itself.
    fn roll_out(&mut self, world: &mut World, node: &'static str, machine: &mut Machine) {
        let slot = &self.slots[node];
        let pod = slot.live_pod();
        if pod.is_none_or(|pod| pod.revision == self.template.number) {
            return;
        }

        // Kubernetes does not count a pod that is unavailable already, as after a restart of its
        // agent. A user too sees a bad template reach such a node, so it is no canary.
        let is_available = slot.is_available(self.min_ready);
        let is_blocking = |(name, slot): (&&str, &Slot)| {
            !slot.is_available(self.min_ready) && (slot.pod.is_some() || is_selected(world, name))
        };
        if is_available && self.slots.iter().any(is_blocking) {
            return;
        }

        self.slot(node).is_chosen = is_available;
        self.delete(world, node, machine);
    }
}

impl Pods for DaemonSet {
    const COMMAND: &str = "make chaos";

    fn create_world(topology: Topology) -> World {
        let mut world = World::new("chaos", topology);
        world.keep_pods();
        world
    }

    fn install(world: &World, drain: Value, revision: &Revision) -> Self {
        let mapping = topology::bridge_mapping(revision);
        world.create_chassis(json!({"bridgeMappings": [mapping], "drain": drain}));

        let seconds = read_spec("daemonset.yaml")["minReadySeconds"].as_u64();
        Self {
            template: revision.clone(),
            min_ready: Duration::from_secs(seconds.unwrap()),
            slots: BTreeMap::from(NODES.map(|node| (node, Slot::default()))),
        }
    }

    fn configure(&mut self, _: &World, revision: &Revision) {
        self.template = revision.clone();
    }

    fn supervise(&mut self, world: &mut World, node: &'static str, machine: &mut Machine) {
        let is_selected = is_selected(world, node);
        if is_selected {
            self.roll_out(world, node, machine);
        } else {
            self.delete(world, node, machine);
        }

        let slot = self.slots.get_mut(node).unwrap();
        if let Some(pod) = &mut slot.pod {
            let is_running = pod.supervise(world);
            if pod.has_stopped_switch() {
                machine.phase = PodPhase::Stopped;
                slot.interruption = Some(slot.removed_pods);
            }
            if is_running {
                return;
            }
            slot.remove_pod(world, machine);
        }

        if !is_selected {
            machine.phase = PodPhase::Absent;
            return;
        }
        // The harness has started a database of its own.
        world.node_mut(node).database.kill();
        slot.pod = Some(Pod::start(world, node, &self.template));
        machine.connect_switch(world.node(node));
    }

    fn delete(&mut self, world: &mut World, node: &'static str, machine: &mut Machine) {
        if let Some(pod) = &mut self.slot(node).pod
            && !pod.is_terminating
        {
            pod.delete(world);
            machine.phase = PodPhase::Terminating;
        }
    }

    fn power_off(&mut self, world: &mut World, name: &'static str, machine: &mut Machine) {
        self.slot(name).remove_pod(world, machine);
        machine.phase = PodPhase::Absent;

        // These are in `/run`, which a boot clears.
        let node = world.node(name);
        for directory in [&node.run_dir, &node.ovs_rundir, &node.ovn_rundir] {
            fs::rename(directory, directory.with_extension("old")).unwrap();
            fs::create_dir(directory).unwrap();
            fs::remove_dir_all(directory.with_extension("old")).unwrap();
        }
    }

    fn read_update(&self, node: &str, _: &Value) -> Update {
        let slot = &self.slots[node];
        let template = &self.template;
        Update {
            is_in_progress: slot.ready_pod().is_none(),
            // A new pod always gets the current template, also after a deletion or on a node that
            // joins. That is so in any cluster, so only the choices of the rollout count.
            bad_revision: (slot.is_chosen && !template.is_good).then_some(template.number),
            accepted_revision: slot.ready_pod().map(|pod| pod.revision),
            interruption: slot.interruption,
        }
    }

    fn read_rollout(&self, _: &Value) -> Result<Rollout, String> {
        let mut slots = self.slots.values().filter(|slot| slot.pod.is_some());
        let is_complete = slots.all(|slot| {
            let pod = slot.ready_pod();
            pod.is_some_and(|pod| pod.revision == self.template.number)
        });
        match is_complete {
            true => Ok(Rollout::Complete),
            false => Ok(Rollout::Progressing),
        }
    }
}

fn is_selected(world: &World, node: &str) -> bool {
    let node = world.kube.get(NODE, "", node).unwrap_or_default();
    node["metadata"]["labels"][OWNER_LABEL].is_string()
}

/// Returns the spec of an object of the example.
fn read_spec(file: &str) -> Value {
    let mut object: Value = serde_saphyr::from_str(&read_example(file)).unwrap();
    object["spec"].take()
}
