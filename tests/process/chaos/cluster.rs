//! Runs the processes of a chaos test, and performs the actions on them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use test_support::central::{Database, Schema, Topology};
use test_support::daemon::{Daemon, run};
use test_support::kube_api::NODE;
use test_support::node::SimNode;
use test_support::ovsdb::{SOUTHBOUND, Server, Transport};
use test_support::poll_until;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use super::actions::{Action, Fault, Labels, Settings};
use super::pods::{PodPhase, Pods, Revision, find_control_socket, find_process};
use super::snapshot::LocalDatabase;
use super::topology::{self, NODES, Switch, Uplink};

const PARK_ANNOTATION: &str = "ovn.openstack.c5c3.io/park";
/// Long enough for the other members to elect a leader.
const MEMBER_RESTART_DELAY: Duration = Duration::from_secs(3);
/// These end with the `ovn-controller` that has them.
const DAEMON_FAULTS: [Fault; 2] = [Fault::Hang, Fault::NoClaims];
const APPCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// What the test has done to one node.
#[derive(Default)]
pub struct Machine {
    pub phase: PodPhase,
    pub uplink: Uplink,
    is_uplink_cut: bool,
    /// Its current faults, and when each one ends.
    faults: BTreeMap<Fault, Instant>,
    /// Set while its agent is killed.
    agent_restart_at: Option<Instant>,
    pub deleted_at: Option<Instant>,
    /// What its database held when it last answered. It stops with the pod.
    pub database: Option<LocalDatabase>,
}

impl Machine {
    /// Whether it has a pod, and its uplink and its tunnels work.
    pub fn is_connected(&self) -> bool {
        self.phase != PodPhase::Absent
            && !self.is_uplink_cut
            && !self.has(&[Fault::Tunnels, Fault::Switch])
    }

    pub fn has_switch(&self) -> bool {
        matches!(self.phase, PodPhase::Running | PodPhase::Terminating)
    }

    /// Whether its agent is killed or its `ovn-controller` is out of sync.
    pub fn is_impaired(&self) -> bool {
        self.has(&DAEMON_FAULTS) || self.agent_restart_at.is_some()
    }

    /// Gives a new `ovs-vswitchd` the state that real devices would have kept.
    pub fn connect_switch(&mut self, node: &SimNode) {
        topology::configure_tunnel_address(node);
        poll_until("the uplink", DEFAULT_TIMEOUT, || {
            self.uplink.set_carrier(node, !self.is_uplink_cut)
        });
        self.phase = PodPhase::Running;
    }

    /// Ends the faults of processes whose pod is gone.
    pub fn forget_processes(&mut self) {
        self.agent_restart_at = None;
        self.faults
            .retain(|fault, _| !DAEMON_FAULTS.contains(fault));
    }

    fn has(&self, faults: &[Fault]) -> bool {
        faults.iter().any(|fault| self.faults.contains_key(fault))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Process {
    Controller,
    Member(Schema, usize),
}

// Fields are dropped in declaration order, and the world owns the directory of the others.
pub struct Cluster<P> {
    pub pods: P,
    pub machines: BTreeMap<&'static str, Machine>,
    switch: Switch,
    empty_southbound: Server,
    pub world: World,
    /// All revisions so far, by number.
    pub revisions: Vec<Revision>,
    /// The number of the one that the nodes should have.
    pub current_revision: usize,
    /// The killed processes, and when each one restarts.
    killed: Vec<(Process, Instant)>,
}

impl<P: Pods> Cluster<P> {
    /// Starts the databases and the controller, and labels all nodes as gateways.
    pub fn start() -> Self {
        let mut world = P::create_world(Topology::raft().with_relay());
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
        let transport = Transport::Tls(&world.central.authority);
        let empty_southbound = Server::standalone(&directory, SOUTHBOUND, transport);
        empty_southbound.ctl(&["init"]);

        // With this policy, only the deletion of a Node asks for a port to lose its last gateway.
        // The nodes forward in userspace, so they cannot transfer connections.
        let drain = json!({"lastGateway": "Block", "transferConnections": false});
        let revision = initial_revision(&world);
        let pods = P::install(&world, drain, &revision);
        world.start_controller(&[], &[]);
        Self {
            pods,
            machines,
            switch,
            empty_southbound,
            world,
            revisions: vec![revision],
            current_revision: 0,
            killed: Vec::new(),
        }
    }

    pub fn perform(&mut self, action: Action) {
        match action {
            Action::Label(node, labels) => self.label(node, labels),
            Action::DeleteNode(node) => {
                let machine = self.machines.get_mut(node).unwrap();
                self.pods.power_off(&mut self.world, node, machine);
                self.world.kube.delete(NODE, "", node);
                machine.deleted_at = Some(Instant::now());
            }
            Action::DeletePod(node) => self.delete_pod(node),
            Action::Park(node) => self.annotate(node, json!({PARK_ANNOTATION: "true"})),
            Action::Unpark(node) => self.annotate(node, json!({PARK_ANNOTATION: null})),
            Action::CutUplink(node) => self.set_carrier(node, false),
            Action::RestoreUplink(node) => self.set_carrier(node, true),
            Action::Configure(settings) => {
                self.revisions.push(self.build_revision(settings));
                self.configure(self.revisions.len() - 1);
            }
            Action::AwaitRollout => {}
            Action::KillController(downtime) => self.kill(Process::Controller, downtime),
            Action::KillAgent(node, downtime) => self.kill_agent(node, downtime),
            Action::KillLeader(schema) => self.kill_leader(schema),
            Action::Fail(node, fault, duration) => self.start_fault(node, fault, duration),
        }
    }

    fn start_fault(&mut self, name: &str, fault: Fault, duration: Duration) {
        let node = self.world.node(name);
        match fault {
            Fault::Hang => signal_ovn_controller(node, Signal::SIGSTOP),
            Fault::NoClaims => pause_ovn_controller(node),
            Fault::Tunnels => self.switch.set_blocked(name, true),
            Fault::Switch => self.machines[name].uplink.set_blocked(true),
        }

        let machine = self.machine(name);
        if machine.phase != PodPhase::Absent || !DAEMON_FAULTS.contains(&fault) {
            machine.faults.insert(fault, Instant::now() + duration);
        }
    }

    /// Ends the faults of a node that are due at `now`.
    fn end_faults(&mut self, name: &'static str, now: Instant) {
        let mut due = self.machine(name).faults.clone();
        due.retain(|_, until| *until <= now);
        for fault in due.into_keys() {
            match fault {
                Fault::Hang => signal_ovn_controller(self.world.node(name), Signal::SIGCONT),
                Fault::NoClaims => {
                    // The fault lasts until the pod is gone.
                    self.delete_pod(name);
                    continue;
                }
                Fault::Tunnels => self.switch.set_blocked(name, false),
                Fault::Switch => self.machines[name].uplink.set_blocked(false),
            }
            self.machine(name).faults.remove(&fault);
        }
    }

    /// Returns to the latest good revision, as `kubectl rollout undo` does.
    pub fn restore_good_settings(&mut self) {
        let mut revisions = self.revisions.iter();
        let number = revisions.rposition(|revision| revision.is_good);
        self.configure(number.unwrap());
    }

    /// Restarts killed processes when they are due, and starts and stops pods. Panics if the
    /// controller or an agent has exited by itself.
    pub fn supervise(&mut self) {
        let now = Instant::now();
        let due: Vec<_> = self.killed.extract_if(.., |(_, at)| *at <= now).collect();
        for (process, _) in due {
            if process == Process::Controller {
                self.world.delete_lease();
            }
            self.daemon(process).respawn();
        }

        for node in NODES {
            self.end_faults(node, now);
            self.supervise_agent(node, now);
            let machine = self.machines.get_mut(node).unwrap();
            self.pods.supervise(&mut self.world, node, machine);
        }
        let controller = self.daemon(Process::Controller);
        if controller.is_active() {
            controller.assert_running();
        }
    }

    fn supervise_agent(&mut self, node: &str, now: Instant) {
        let machine = self.machines.get_mut(node).unwrap();
        let Some(agent) = &mut self.world.node_mut(node).agent else {
            return;
        };
        match machine.agent_restart_at {
            // The kubelet restarts no container of a pod that is terminating.
            Some(at) if at <= now && machine.phase == PodPhase::Running => {
                machine.agent_restart_at = None;
                agent.respawn();
            }
            None if machine.has_switch() => agent.assert_running(),
            _ => {}
        }
    }

    fn delete_pod(&mut self, node: &'static str) {
        let machine = self.machines.get_mut(node).unwrap();
        self.pods.delete(&mut self.world, node, machine);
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
        let machine = self.machines.get_mut(node).unwrap();
        machine.is_uplink_cut = !is_up;
        let result = machine.uplink.set_carrier(self.world.node(node), is_up);
        // The next switch gets the carrier when it starts.
        if machine.phase == PodPhase::Running {
            result.unwrap();
        }
    }

    fn build_revision(&self, settings: Settings) -> Revision {
        let mut revision = Revision {
            number: self.revisions.len(),
            is_good: settings.is_good(),
            ..initial_revision(&self.world)
        };
        match settings {
            Settings::Initial => {}
            Settings::BypassRelay => revision.remote = self.world.central.southbound.addresses(),
            Settings::MisspelledBridge => revision.bridge = "br-ext",
            Settings::MisspelledNetwork => revision.network = "physnet",
            Settings::ClosedSouthboundPort => revision.remote = "ssl:127.0.0.1:1".to_owned(),
            Settings::EmptySouthbound => revision.remote = self.empty_southbound.remote(),
        }
        revision
    }

    fn configure(&mut self, number: usize) {
        self.current_revision = number;
        self.pods.configure(&self.world, &self.revisions[number]);
    }

    fn database(&mut self, schema: Schema) -> &mut Database {
        match schema {
            Schema::Northbound => &mut self.world.central.northbound,
            Schema::Southbound => &mut self.world.central.southbound,
        }
    }

    fn daemon(&mut self, process: Process) -> &mut Daemon {
        match process {
            Process::Controller => &mut self.world.controllers[0],
            Process::Member(schema, index) => &mut self.database(schema).members[index].daemon,
        }
    }

    fn kill(&mut self, process: Process, downtime: Duration) {
        let daemon = self.daemon(process);
        if daemon.is_active() {
            daemon.kill();
            self.killed.push((process, Instant::now() + downtime));
        }
    }

    fn kill_agent(&mut self, node: &str, downtime: Duration) {
        if let Some(agent) = &mut self.world.node_mut(node).agent
            && agent.is_active()
        {
            agent.kill();
            self.machine(node).agent_restart_at = Some(Instant::now() + downtime);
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

fn initial_revision(world: &World) -> Revision {
    let relay = world.central.relay.as_ref().unwrap();
    Revision {
        number: 0,
        is_good: true,
        network: "physnet1",
        bridge: "br-ex",
        remote: format!("ssl:127.0.0.1:{}", relay.proxy.port),
    }
}

/// Does nothing if the daemon does not run.
fn signal_ovn_controller(node: &SimNode, signal: Signal) {
    if let Some(pid) = find_process(&node.ovn_rundir, "ovn-controller") {
        let _ = kill(pid, signal);
    }
}

/// Does nothing if the daemon hangs or has only just been started.
fn pause_ovn_controller(node: &SimNode) {
    let socket = find_control_socket(&node.ovn_rundir, "ovn-controller");
    let mut appctl = Command::new("ovn-appctl");
    appctl.arg("-t").arg(socket).arg("debug/pause");
    let _ = run(&mut appctl, APPCTL_TIMEOUT);
}
