//! Runs the processes of a chaos test, as the kubelets would, and performs the actions on them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::central::{Database, Schema, Topology};
use test_support::daemon::Daemon;
use test_support::kube_api::{NODE, POD};
use test_support::ovsdb::{SOUTHBOUND, Server, Transport};
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, World};

use super::actions::{Action, Fault, Labels, Settings};
use super::topology::{self, NODES, ROUTER_ADDRESS, Switch, Uplink};
use crate::gateways::patch_spec;

const PARK_ANNOTATION: &str = "ovn.openstack.c5c3.io/park";
/// The key in `spec.ovs.externalIDs` whose value is an index into [`Cluster::revisions`].
pub const REVISION_KEY: &str = "chaos-revision";
/// Long enough for the other members to elect a leader.
const MEMBER_RESTART_DELAY: Duration = Duration::from_secs(3);

/// What the test has done to one node.
#[derive(Default)]
pub struct Machine {
    pods: Vec<String>,
    vswitchd: Option<Daemon>,
    pub uplink: Uplink,
    is_uplink_cut: bool,
    /// Its current faults, and when each one ends.
    faults: BTreeMap<Fault, Instant>,
    pub deleted_at: Option<Instant>,
}

impl Machine {
    pub fn is_running(&self) -> bool {
        !self.pods.is_empty()
    }

    /// Whether its daemons run and its uplink and its tunnels work.
    pub fn is_connected(&self) -> bool {
        self.is_running() && !self.is_uplink_cut && !self.has(&[Fault::Tunnels, Fault::Switch])
    }

    fn has(&self, faults: &[Fault]) -> bool {
        faults.iter().any(|fault| self.faults.contains_key(fault))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Process {
    Controller,
    Agent(&'static str),
    Member(Schema, usize),
}

// Fields are dropped in declaration order, and the world owns the directory of the others.
pub struct Cluster {
    pub machines: BTreeMap<&'static str, Machine>,
    switch: Switch,
    empty_southbound: Server,
    pub world: World,
    /// All settings that the spec has had.
    pub revisions: Vec<Settings>,
    /// The killed processes, and when each one restarts.
    killed: Vec<(Process, Instant)>,
}

impl Cluster {
    /// Starts the databases and the controller, and labels all nodes as gateways.
    pub fn start() -> Self {
        let mut world = World::with_operator("chaos", Topology::raft().with_relay());
        // The timers have to suit real daemons, and are part of what is tested.
        world.timers.clear();
        topology::create_logical_network(&world);
        let switch = Switch::start(&world);
        let machines = BTreeMap::from(NODES.map(|name| (name, Machine::default())));
        for (index, name) in NODES.into_iter().enumerate() {
            world.add_node(name, true, true);
            switch.connect(world.node_mut(name), index + 1, &machines[name].uplink);
        }
        let directory = world.dir.join("empty");
        // A `tcp:` address would change the pod template, and nothing replaces pods here.
        let transport = Transport::Tls(&world.central.authority);
        let empty_southbound = Server::standalone(&directory, SOUTHBOUND, transport);
        empty_southbound.ctl(&["init"]);

        // With this policy, only the deletion of a Node asks for a port to lose its last gateway.
        world.create_chassis(json!({"drain": {"lastGateway": "Block"}}));
        let mut cluster = Self {
            machines,
            switch,
            empty_southbound,
            world,
            revisions: Vec::new(),
            killed: Vec::new(),
        };
        cluster.perform(Action::Configure(Settings::Initial));
        cluster.world.start_controller(&[], &[]);
        cluster
    }

    pub fn perform(&mut self, action: Action) {
        match action {
            Action::Label(node, labels) => self.label(node, labels),
            Action::DeleteNode(node) => {
                self.stop_pods(node);
                self.world.kube.delete(NODE, "", node);
                self.machine(node).deleted_at = Some(Instant::now());
            }
            Action::Park(node) => self.annotate(node, json!({PARK_ANNOTATION: "true"})),
            Action::Unpark(node) => self.annotate(node, json!({PARK_ANNOTATION: null})),
            Action::CutUplink(node) => self.set_carrier(node, false),
            Action::RestoreUplink(node) => self.set_carrier(node, true),
            Action::Configure(settings) => {
                self.revisions.push(settings);
                self.write_settings(self.revisions.len() - 1);
            }
            Action::AwaitRollout => {}
            Action::KillController(downtime) => self.kill(Process::Controller, downtime),
            Action::KillAgent(node, downtime) => self.kill(Process::Agent(node), downtime),
            Action::KillLeader(schema) => self.kill_leader(schema),
            Action::Fail(node, fault, duration) => {
                self.start_fault(node, fault);
                let faults = &mut self.machine(node).faults;
                faults.insert(fault, Instant::now() + duration);
            }
        }
    }

    /// Whether the node's agent is killed or its `ovn-controller` is out of sync.
    pub fn is_impaired(&self, node: &str) -> bool {
        let mut killed = self.killed.iter();
        self.machines[node].has(&[Fault::Hang, Fault::NoClaims])
            || killed.any(|(process, _)| matches!(process, Process::Agent(name) if *name == node))
    }

    fn start_fault(&self, name: &str, fault: Fault) {
        let node = self.world.node(name);
        match fault {
            Fault::Hang => node.ovn_controller.iter().for_each(Daemon::pause),
            // This fails if the daemon hangs or has only just been started.
            Fault::NoClaims => _ = node.call_ovn_controller(&["debug/pause"]),
            Fault::Tunnels => self.switch.set_blocked(name, true),
            Fault::Switch => self.machines[name].uplink.set_blocked(true),
        }
    }

    /// Ends the faults of a node that are due at `now`.
    fn end_faults(&mut self, name: &'static str, now: Instant) {
        let faults = &mut self.machine(name).faults;
        let due: Vec<_> = faults.extract_if(.., |_, until| *until <= now).collect();
        for (fault, _) in due {
            let node = self.world.node(name);
            match fault {
                Fault::Hang => node.ovn_controller.iter().for_each(Daemon::resume),
                Fault::NoClaims => self.stop_pods(name),
                Fault::Tunnels => self.switch.set_blocked(name, false),
                Fault::Switch => self.machines[name].uplink.set_blocked(false),
            }
        }
    }

    /// Reverts the spec to the latest good settings.
    pub fn restore_good_settings(&self) {
        let mut revisions = self.revisions.iter();
        self.write_settings(revisions.rposition(|settings| settings.is_good()).unwrap());
    }

    /// Restarts killed processes when they are due, and runs pods on the nodes that have the owner
    /// label. Panics if the controller or an agent has exited by itself.
    pub fn supervise(&mut self) {
        let now = Instant::now();
        let due: Vec<_> = self.killed.extract_if(.., |(_, at)| *at <= now).collect();
        for (process, _) in due {
            if process == Process::Controller {
                self.world.delete_lease();
            }
            self.daemon(process).unwrap().respawn();
        }

        for node in NODES {
            self.end_faults(node, now);
            if self.world.owner_label(node).is_some() {
                self.start_pods(node);
            } else {
                self.stop_pods(node);
            }
            self.assert_running(Process::Agent(node));
        }
        self.assert_running(Process::Controller);
    }

    fn machine(&mut self, node: &str) -> &mut Machine {
        self.machines.get_mut(node).unwrap()
    }

    fn label(&self, node: &str, labels: Labels) {
        let is_chassis = matches!(labels, Labels::Both | Labels::ChassisOnly);
        let is_gateway = matches!(labels, Labels::Both | Labels::GatewayOnly);
        if self.world.kube.get(NODE, "", node).is_none() {
            self.world.create_node_object(node, is_chassis, is_gateway);
            return;
        }
        let labels = [
            (CHASSIS_LABEL, is_chassis.then_some("true")),
            (GATEWAY_LABEL, is_gateway.then_some("true")),
        ];
        self.world.label_confirmed(node, &labels);
    }

    fn annotate(&self, node: &str, annotations: Value) {
        if self.world.kube.get(NODE, "", node).is_some() {
            let patch = json!({"metadata": {"annotations": annotations}});
            self.world.kube.merge(NODE, "", node, patch);
        }
    }

    fn set_carrier(&mut self, node: &str, is_up: bool) {
        self.machine(node).is_uplink_cut = !is_up;
        if self.machine(node).is_running() {
            let uplink = &self.machines[node].uplink;
            uplink.set_carrier(self.world.node(node), is_up);
        }
    }

    fn write_settings(&self, revision: usize) {
        let mut mapping = json!({
            "physicalNetwork": "physnet1",
            "bridge": "br-ex",
            "probe": {"address": ROUTER_ADDRESS},
        });
        let mut remote = None;
        match self.revisions[revision] {
            Settings::Initial => {}
            Settings::BypassRelay => remote = Some(self.world.central.southbound.addresses()),
            Settings::MisspelledBridge => mapping["bridge"] = json!("br-ext"),
            Settings::MisspelledNetwork => mapping["physicalNetwork"] = json!("physnet"),
            Settings::ClosedSouthboundPort => remote = Some("ssl:127.0.0.1:1".to_owned()),
            Settings::EmptySouthbound => remote = Some(self.empty_southbound.remote()),
        }
        let spec = json!({
            "bridgeMappings": [mapping],
            "centralRef": {"southboundForNodes": remote},
            "ovs": {"externalIDs": {REVISION_KEY: revision.to_string()}},
        });
        patch_spec(&self.world, spec);
    }

    fn start_pods(&mut self, name: &str) {
        if self.machine(name).is_running() {
            return;
        }
        let world = &mut self.world;
        let machine = self.machines.get_mut(name).unwrap();
        for component in ["ovs", "ovn-controller"] {
            machine.pods.push(world.add_daemon_pod(name, component));
        }
        let ovs_pod = world.kube.get(POD, &world.namespace, &machine.pods[0]);
        let uid = ovs_pod.unwrap()["metadata"]["uid"].take();

        let node = world.nodes.get_mut(name).unwrap();
        node.restart_database_in_pod(uid.as_str().unwrap());
        machine.vswitchd = Some(node.start_vswitchd());
        topology::configure_tunnel_address(node);
        machine.uplink.set_carrier(node, !machine.is_uplink_cut);
        node.start_ovn_controller(&world.central);
        world.start_agent(name);
    }

    fn stop_pods(&mut self, name: &'static str) {
        let node = self.world.node_mut(name);
        node.agent = None;
        node.ovn_controller = None;
        self.machine(name).vswitchd = None;
        self.killed
            .retain(|(process, _)| *process != Process::Agent(name));
        for pod in std::mem::take(&mut self.machine(name).pods) {
            self.world.force_delete_pod(&pod);
        }
    }

    fn database(&mut self, schema: Schema) -> &mut Database {
        match schema {
            Schema::Northbound => &mut self.world.central.northbound,
            Schema::Southbound => &mut self.world.central.southbound,
        }
    }

    /// Returns `None` for the agent of a node without pods.
    fn daemon(&mut self, process: Process) -> Option<&mut Daemon> {
        match process {
            Process::Controller => self.world.controllers.first_mut(),
            Process::Agent(node) => self.world.node_mut(node).agent.as_mut(),
            Process::Member(schema, index) => {
                Some(&mut self.database(schema).members[index].daemon)
            }
        }
    }

    fn assert_running(&mut self, process: Process) {
        if let Some(daemon) = self.daemon(process)
            && daemon.is_active()
        {
            daemon.assert_running();
        }
    }

    fn kill(&mut self, process: Process, downtime: Duration) {
        if let Some(daemon) = self.daemon(process)
            && daemon.is_active()
        {
            daemon.kill();
            self.killed.push((process, Instant::now() + downtime));
        }
    }

    /// Does nothing if the cluster would lose its quorum.
    fn kill_leader(&mut self, schema: Schema) {
        let database = self.database(schema);
        let mut members = database.members.iter();
        if members.all(|member| member.daemon.is_active()) {
            let leader = database.leader();
            self.kill(Process::Member(schema, leader), MEMBER_RESTART_DELAY);
        }
    }
}
