//! The sequences of [`crate::chaos`], with the operator rolling out the settings.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::daemon::Daemon;
use test_support::kube_api::{POD, condition, format_condition};
use test_support::world::World;

use crate::chaos::cluster::Machine;
use crate::chaos::pods::{PodPhase, Pods, REVISION_KEY, Revision, Rollout, Update};
use crate::chaos::{run_selected_sequences, run_sequence, topology};
use crate::gateways::patch_spec;

/// The pods of one node. They start and stop at once, without hooks.
struct NodePods {
    names: [String; 2],
    _vswitchd: Daemon,
}

/// Runs pods on the nodes that have the owner label. Only the settings are rolled out.
#[derive(Default)]
struct Operator {
    pods: BTreeMap<&'static str, NodePods>,
    bad_revisions: BTreeSet<usize>,
}

impl Operator {
    fn start_pods(&mut self, world: &mut World, name: &'static str, machine: &mut Machine) {
        let names = ["ovs", "ovn-controller"].map(|suffix| world.add_daemon_pod(name, suffix));
        let ovs_pod = world.kube.get(POD, &world.namespace, &names[0]);
        let uid = ovs_pod.unwrap()["metadata"]["uid"].take();

        let node = world.nodes.get_mut(name).unwrap();
        node.restart_database_in_pod(uid.as_str().unwrap());
        let pods = NodePods {
            names,
            _vswitchd: node.start_vswitchd(),
        };
        self.pods.insert(name, pods);
        machine.connect_switch(node);
        node.start_ovn_controller(&world.central);
        world.start_agent(name);
    }
}

impl Pods for Operator {
    const COMMAND: &str = "make chaos OPERATOR=1";

    fn create_world(topology: Topology) -> World {
        World::with_operator("chaos", topology)
    }

    fn install(world: &World, drain: Value, revision: &Revision) -> Self {
        world.create_chassis(json!({"drain": drain}));
        let mut operator = Self::default();
        operator.configure(world, revision);
        operator
    }

    fn configure(&mut self, world: &World, revision: &Revision) {
        if !revision.is_good {
            self.bad_revisions.insert(revision.number);
        }
        // A `tcp:` address would change the pod template, and nothing replaces pods here.
        assert!(revision.remote.starts_with("ssl:"));
        let spec = json!({
            "bridgeMappings": [topology::bridge_mapping(revision)],
            "centralRef": {"southboundForNodes": revision.remote},
            "ovs": {"externalIDs": {REVISION_KEY: revision.number.to_string()}},
        });
        patch_spec(world, spec);
    }

    fn supervise(&mut self, world: &mut World, node: &'static str, machine: &mut Machine) {
        if world.owner_label(node).is_none() {
            self.power_off(world, node, machine);
        } else if !self.pods.contains_key(node) {
            self.start_pods(world, node, machine);
        }
    }

    fn delete(&mut self, world: &mut World, node: &'static str, machine: &mut Machine) {
        self.power_off(world, node, machine);
    }

    fn power_off(&mut self, world: &mut World, name: &'static str, machine: &mut Machine) {
        let node = world.node_mut(name);
        node.agent = None;
        node.ovn_controller = None;
        let pods = self.pods.remove(name).map(|pods| pods.names);
        for pod in pods.into_iter().flatten() {
            world.force_delete_pod(&pod);
        }
        machine.forget_processes();
        machine.phase = PodPhase::Absent;
    }

    fn read_update(&self, _: &str, chassis_node: &Value) -> Update {
        let spec = &chassis_node["spec"];
        let revision = spec["externalIDs"][REVISION_KEY].as_str();
        let revision = revision.map(|text| text.parse().unwrap());
        let bad_revision = revision.filter(|number| self.bad_revisions.contains(number));
        Update {
            is_in_progress: !spec["currentUpdate"].is_null(),
            bad_revision,
            accepted_revision: None,
            interruption: bad_revision,
        }
    }

    fn read_rollout(&self, chassis: &Value) -> Result<Rollout, String> {
        if chassis["status"]["observedGeneration"] != chassis["metadata"]["generation"] {
            return Ok(Rollout::Progressing);
        }
        match condition(chassis, "RolloutReady").and_then(|found| found["reason"].as_str()) {
            Some("RolloutProgressing") => Ok(Rollout::Progressing),
            Some("RolloutComplete") => Ok(Rollout::Complete),
            _ => Err(format_condition(chassis, "RolloutReady")),
        }
    }
}

// Choose a new seed when the generator changes.
#[test]
#[ignore = "takes minutes: run `make test-full`"]
fn bad_bridge_then_election_park_and_crashes() {
    run_sequence::<Operator>(246636);
}

#[test]
#[ignore = "takes minutes: run `make chaos OPERATOR=1`"]
fn selected_sequences() {
    run_selected_sequences::<Operator>();
}
