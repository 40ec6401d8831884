//! Everything outside the controller: the machines, their agents and pods, the API objects, and
//! OVN.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use ovn_chassis_api::conditions::{ConditionSpec, node as types, set_condition};
use ovn_chassis_api::names::{PARK_ANNOTATION, PARK_FORCED};
use ovn_chassis_api::{
    OVNChassis, OVNChassisNode, ProbeState, ProbeStatus, StopRequest, UnreachablePeer,
};
use ovn_chassis_runtime::k8s::pods::{PodView, Unready};
use serde_json::{from_value, json};

use super::database::{Databases, GATEWAYS, NETWORK, UNUSED_NETWORK, system_id};
use crate::fixtures::{pod, time};

pub const NODES: usize = 29;
pub const FAR_NODE: usize = NODES - 1;
pub const FOREIGN_CHASSIS: &str = "odd";
/// The most seconds by which a report is late.
pub const MAX_LAG: i64 = 3;
const RESTART_SECONDS: i64 = 6;
const MOVE_TIMEOUT_SECONDS: i64 = 300;
const HOOK_REPEAT_SECONDS: i64 = 5;
const HEARTBEAT_SECONDS: i64 = 10;
/// How long Kubernetes takes to mark the pods of a dead node as not ready.
const NODE_MONITOR_SECONDS: i64 = 40;
/// How long an agent takes to call lost BFD sessions a failure.
const TUNNEL_GRACE_SECONDS: i64 = 12;
const PROBE_FAILURE_SECONDS: i64 = 2;
const PROBE_SUCCESS_SECONDS: i64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Power,
    Uplink,
    /// The uplink of [`UNUSED_NETWORK`] is down.
    UnusedUplink,
    /// Its switch drops all frames, but keeps the carrier.
    Switch,
    Tunnels,
    /// It has no route to the compute node [`FAR_NODE`].
    Route,
    /// It cannot create the tunnel to [`FOREIGN_CHASSIS`].
    ForeignTunnel,
    /// `br-int` is empty, but BFD works.
    NoFlows,
    /// ovn-controller hangs.
    Hung,
    /// `ovn-match-northd-version` has paused ovn-controller.
    Paused,
    /// ovn-controller claims no port, and no report shows that.
    NoClaims,
    /// The agent cannot reach the API server.
    Unreachable,
    /// Open vSwitch cannot set up an interface that no traffic needs. Only in fixed histories.
    Interface,
    /// The main thread of ovs-vswitchd is blocked, but BFD works. Only in fixed histories.
    BusySwitch,
    /// All of its threads are blocked. Only in fixed histories.
    DeadSwitch,
    /// ovn-controller has exited. Only in fixed histories.
    Crashed,
}

pub const FAULTS: [Fault; 14] = {
    use Fault::*;
    [
        Power,
        Uplink,
        Uplink,
        UnusedUplink,
        Switch,
        Tunnels,
        Route,
        ForeignTunnel,
        NoFlows,
        Hung,
        Paused,
        NoClaims,
        Unreachable,
        Unreachable,
    ]
};

#[derive(Clone, Copy, Debug)]
pub enum Request {
    Park,
    ForcePark,
    Cordon,
    /// Ends all of the above.
    Release,
    RemoveLabel,
}

impl Request {
    pub const WEIGHTED: [Self; 10] = {
        use Request::*;
        [
            Park,
            Park,
            Park,
            Cordon,
            Cordon,
            Release,
            Release,
            Release,
            ForcePark,
            RemoveLabel,
        ]
    };
}

/// One node: what is true of it, and its API objects.
pub struct Machine {
    /// The second in which each current fault began, and the one in which it ends.
    pub faults: BTreeMap<Fault, (i64, i64)>,
    /// The second in which the current restart of its daemons began.
    pub restarting_since: Option<i64>,
    /// The second in which the preStop hook that is running began.
    stopping_since: Option<i64>,
    /// For how many seconds that hook waits.
    pub move_timeout: i64,
    /// The second in which a fault last began or ended.
    pub changed_at: i64,
    /// The last second in which its agent could not report.
    pub unreachable_at: i64,
    /// The last second in which a fault kept it out of sync.
    pub out_of_sync_at: i64,
    /// The last second in which it had a fault of its tunnels.
    pub cut_at: i64,
    pub lag: i64,
    report_at: Option<i64>,
    heartbeat_at: i64,
    /// `None` on a compute node.
    probe: Option<ProbeState>,
    pub probe_address: String,
    /// Whether its latest probe was answered, and the second in which that last changed.
    answers: (bool, i64),
    pub chassis_node: Arc<OVNChassisNode>,
    pub node: Arc<Node>,
    /// The first pod runs the daemons and the agent. A second one takes over if that is deleted.
    pub pods: Vec<PodView>,
    /// Whether the controller has been told that a second pod is about to take over.
    pub is_handover_announced: bool,
}

impl Machine {
    fn new(index: usize) -> Self {
        let is_gateway = index < GATEWAYS;
        let name = system_id(index).to_string();
        let chassis_node = json!({
            "metadata": {"name": name},
            "spec": {
                "chassisName": "c",
                "nodeName": name,
                "systemID": name,
                "role": if is_gateway { "Gateway" } else { "Chassis" },
                "gatewayFlag": is_gateway,
                "bridgeMappings": [
                    {"physicalNetwork": NETWORK, "bridge": "br-ex"},
                    {"physicalNetwork": UNUSED_NETWORK, "bridge": "br-2"},
                ],
                "external": true,
            },
            "status": {"lifecycle": {"phase": "Active"}},
        });
        let labels = json!({"chassis": "true", "gateway": is_gateway.to_string()});
        let node = json!({"metadata": {"name": name, "labels": labels}, "spec": {}});
        let pod = PodView {
            component: "uid-of-a-daemon-set".to_owned(),
            ..pod(&format!("ovn-{name}"), true, -1000)
        };

        let mut machine = Self {
            faults: BTreeMap::new(),
            restarting_since: None,
            stopping_since: None,
            move_timeout: MOVE_TIMEOUT_SECONDS,
            changed_at: -100,
            unreachable_at: -100,
            out_of_sync_at: -100,
            cut_at: -100,
            lag: 0,
            report_at: None,
            heartbeat_at: 0,
            probe: is_gateway.then_some(ProbeState::Answered),
            probe_address: "203.0.113.1".to_owned(),
            answers: (true, -100),
            chassis_node: Arc::new(from_value(chassis_node).unwrap()),
            node: Arc::new(from_value(node).unwrap()),
            pods: vec![pod],
            is_handover_announced: false,
        };
        machine.report(0);
        machine
    }

    pub fn has(&self, faults: &[Fault]) -> bool {
        faults.iter().any(|fault| self.faults.contains_key(fault))
    }

    /// Whether the other nodes have a BFD session with it.
    pub fn is_alive(&self) -> bool {
        !self.has(&[Fault::Power, Fault::Tunnels, Fault::DeadSwitch])
            && self.restarting_since.is_none()
    }

    pub fn forwards(&self) -> bool {
        self.is_alive() && !self.has(&[Fault::Uplink, Fault::Switch, Fault::NoFlows])
    }

    pub fn is_in_sync(&self) -> bool {
        let faults = [
            Fault::Power,
            Fault::NoFlows,
            Fault::Hung,
            Fault::Paused,
            Fault::Crashed,
        ];
        !self.has(&faults) && self.restarting_since.is_none()
    }

    pub fn claims(&self) -> bool {
        self.is_in_sync() && !self.has(&[Fault::NoClaims])
    }

    pub fn can_report(&self) -> bool {
        !self.has(&[Fault::Power, Fault::Unreachable])
    }

    pub fn is_replacing_pod(&self) -> bool {
        self.pods.len() > 1 && self.is_handover_announced
    }

    /// Records a change, which the agent then reports.
    pub fn touch(&mut self, second: i64) {
        self.changed_at = second;
        self.report_at.get_or_insert(second + self.lag);
    }

    /// Ends faults and restarts, and updates the pods. Returns whether the pods have changed.
    fn advance(&mut self, second: i64) -> bool {
        let ended = self.faults.extract_if(.., |_, (_, end)| *end <= second);
        for (fault, _) in Vec::from_iter(ended) {
            self.touch(second);
            if matches!(fault, Fault::Power | Fault::NoClaims) {
                self.restarting_since = Some(second);
            }
        }
        if self.age_of(Fault::Tunnels, second) == Some(TUNNEL_GRACE_SECONDS) {
            self.report_at.get_or_insert(second);
        }
        if !self.can_report() {
            self.unreachable_at = second;
        }
        if self.has(&[Fault::Hung, Fault::Paused, Fault::NoFlows]) {
            self.out_of_sync_at = second;
        }
        if self.has(&[Fault::Tunnels, Fault::Route, Fault::ForeignTunnel]) {
            self.cut_at = second;
        }

        self.run_hook(second);
        if let Some(age) = self.age_of(Fault::Power, second) {
            self.restarting_since = None;
            return age == NODE_MONITOR_SECONDS && self.set_pod_ready(false, second);
        }
        match self.restarting_since {
            None if self.pods[0].terminating && self.can_report() => {
                self.restarting_since = Some(second);
                self.touch(second);
                false
            }
            Some(since) if second >= since + RESTART_SECONDS => {
                self.restarting_since = None;
                self.touch(second);
                if self.pods[0].terminating {
                    self.pods.remove(0);
                }
                self.set_pod_ready(true, second)
            }
            _ => false,
        }
    }

    /// Restarts the daemons once the preStop hook has nothing left to wait for.
    fn run_hook(&mut self, second: i64) {
        let Some(since) = self.stopping_since else {
            return;
        };
        let mut response = self.chassis_node.stop_response().into_iter();
        let is_allowed = response.any(|response| response.id == since && response.allowed);
        let has_failed = !self.can_report() || self.restarting_since.is_some();
        if is_allowed || has_failed || second >= since + self.move_timeout {
            self.stopping_since = None;
            self.restarting_since.get_or_insert(second);
            self.touch(second);
        } else if (second - since) % HOOK_REPEAT_SECONDS == 0 {
            self.report_at.get_or_insert(second + self.lag);
        }
    }

    fn age_of(&self, fault: Fault, second: i64) -> Option<i64> {
        Some(second - self.faults.get(&fault)?.0)
    }

    /// Whether Kubernetes has noticed that it is off.
    pub fn is_not_ready(&self, second: i64) -> bool {
        self.age_of(Fault::Power, second) >= Some(NODE_MONITOR_SECONDS)
    }

    fn set_pod_ready(&mut self, is_ready: bool, second: i64) -> bool {
        let pod = &mut self.pods[0];
        pod.ready = is_ready;
        pod.unready = (!is_ready).then(|| Unready {
            grace_until: time(second + 30),
            since: time(second),
            pod: pod.uid.clone(),
        });
        true
    }

    fn run_probe(&mut self, second: i64, is_router_up: bool) {
        let Some(previous) = self.probe else {
            return;
        };
        let is_answered = is_router_up && !self.has(&[Fault::Power, Fault::Uplink, Fault::Switch]);
        if is_answered != self.answers.0 {
            self.answers = (is_answered, second);
        }

        let state = match (is_answered, second - self.answers.1) {
            _ if self.has(&[Fault::Uplink]) || self.restarting_since.is_some() => {
                ProbeState::Unknown
            }
            (false, PROBE_FAILURE_SECONDS..) => ProbeState::Unanswered,
            (true, PROBE_SUCCESS_SECONDS..) => ProbeState::Answered,
            (true, _) if previous == ProbeState::Unanswered => ProbeState::Unknown,
            _ => previous,
        };
        if self.probe.replace(state) != Some(state) {
            self.report_at.get_or_insert(second + self.lag);
        }
    }

    /// Lets the agent write what is due. Returns whether that is more than a heartbeat.
    fn run_agent(&mut self, second: i64) -> bool {
        let node = &self.chassis_node;
        let sync_generation = node.lifecycle().sync_generation.unwrap_or(0);
        let is_idle = !self.has(&[Fault::Hung, Fault::BusySwitch, Fault::Crashed])
            && self.restarting_since.is_none();
        let is_current = self.answers.0 || self.probe != Some(ProbeState::Answered);
        let answers_sync_request =
            sync_generation != node.observed_sync_generation() && is_idle && is_current;
        if answers_sync_request {
            self.report_at.get_or_insert(second + self.lag);
        }
        if !self.can_report() {
            return false;
        }

        if node.lifecycle().placement.has_gateway_rows && second >= self.heartbeat_at {
            self.heartbeat_at = second + HEARTBEAT_SECONDS;
            let heartbeat = node.heartbeat() + 1;
            self.status().heartbeat = Some(heartbeat);
        }
        if self.report_at.take_if(|due| *due <= second).is_none() {
            return false;
        }
        if answers_sync_request {
            self.status().observed_sync_generation = Some(sync_generation);
        }
        self.report(second);
        true
    }

    pub fn status(&mut self) -> &mut ovn_chassis_api::OVNChassisNodeStatus {
        let node = Arc::make_mut(&mut self.chassis_node);
        node.status.get_or_insert_default()
    }

    fn report(&mut self, second: i64) {
        let failure = |fault, reason| self.has(&[fault]).then_some(reason);
        let restart = self.restarting_since.map(|_| "FlowRestoreWait");
        let tunnels = match self.age_of(Fault::Tunnels, second) {
            Some(TUNNEL_GRACE_SECONDS..) => Some("BFDSessionsDown"),
            age => age.map(|_| "BFDSessionsLost"),
        };
        let no_flows = failure(Fault::NoFlows, "FlowRestoreOverdue");
        let interface = failure(Fault::Interface, "InterfaceError");
        let is_unresponsive = self.has(&[Fault::BusySwitch, Fault::DeadSwitch]);
        let unresponsive = is_unresponsive.then_some("NotResponding");
        let networks = [
            failure(Fault::Uplink, NETWORK),
            failure(Fault::UnusedUplink, UNUSED_NETWORK),
        ];
        let failed_networks = Vec::from_iter(networks.into_iter().flatten().map(str::to_owned));
        let reasons = [
            (
                types::OVS_READY,
                unresponsive.or(restart).or(no_flows).or(interface),
            ),
            (
                types::CONTROLLER_READY,
                failure(Fault::Hung, "NotResponding").or(failure(Fault::Crashed, "NotRunning")),
            ),
            (
                types::UPLINKS_READY,
                failed_networks.first().map(|_| "UplinkDown"),
            ),
            (types::TUNNELS_READY, tunnels),
            (
                types::VERSIONS_COMPATIBLE,
                failure(Fault::Paused, "NorthdVersionMismatch"),
            ),
        ];
        let probe = self.probe.map(|state| ProbeStatus {
            network: NETWORK.to_owned(),
            target: self.probe_address.clone(),
            state,
        });
        let reporter = self.pods[0].uid.clone();
        let has_rows = self.chassis_node.lifecycle().placement.has_gateway_rows;
        let stop_request = self.stopping_since.map(|id| StopRequest {
            id,
            generation: 1,
            seconds_left: (id + self.move_timeout - second).try_into().ok(),
            keeps_ports: Some(!has_rows),
        });

        let status = self.status();
        status.stop_request = stop_request;
        status.failed_networks = failed_networks;
        status.probes = Vec::from_iter(probe);
        status.reported_by = Some(reporter);
        for (type_, reason) in reasons {
            let condition = ConditionSpec {
                type_,
                status: reason.is_none_or(|reason| reason == "BFDSessionsLost"),
                reason: reason.unwrap_or("Fine"),
                message: String::new(),
            };
            set_condition(
                &mut status.conditions,
                &condition,
                None,
                &Time(time(second)),
            );
        }
    }
}

pub struct World {
    pub second: i64,
    pub chassis: Arc<OVNChassis>,
    pub machines: Vec<Machine>,
    pub databases: Databases,
    /// The second from which on the router answers probes.
    pub router_up_at: i64,
    /// Until this second, whichever gateway hosts the first port has the fault `Switch`.
    pub flood_ends_at: i64,
    /// Something that the controller watches has changed, other than a heartbeat.
    pub has_changed: bool,
    /// What has happened, for the message of a failure.
    pub history: Vec<String>,
}

impl Default for World {
    fn default() -> Self {
        let spec = json!({
            "externalPods": {"selector": {"matchLabels": {"app": "ovn"}}},
            "nodeSelector": {"chassis": "true"},
            "gateway": {"nodeSelector": {"gateway": "true"}},
        });
        let chassis = json!({"metadata": {"name": "c"}, "spec": spec});
        Self {
            second: 0,
            chassis: Arc::new(from_value(chassis).unwrap()),
            machines: (0..NODES).map(Machine::new).collect(),
            databases: Databases::default(),
            router_up_at: -100,
            flood_ends_at: 0,
            has_changed: true,
            history: Vec::new(),
        }
    }
}

impl World {
    pub fn now(&self) -> Timestamp {
        time(self.second)
    }

    pub fn log(&mut self, text: Arguments<'_>) {
        self.history.push(format!("{:4} {text}", self.second));
    }

    pub fn tick(&mut self) {
        self.second += 1;
        self.run_flood();
        for machine in &mut self.machines {
            self.has_changed |= machine.advance(self.second);
            machine.run_probe(self.second, self.second >= self.router_up_at);
            self.has_changed |= machine.run_agent(self.second);
        }
        let dead = Vec::from_iter((0..NODES).filter(|node| !self.machines[*node].is_alive()));
        for gateway in 0..GATEWAYS {
            self.report_peers(gateway, &dead);
        }
        self.run_ovn();
    }

    /// Lets a gateway report its failed tunnels at once, which a real agent does after ten seconds.
    fn report_peers(&mut self, gateway: usize, dead: &[usize]) {
        let machine = &self.machines[gateway];
        let mut down = match machine.is_alive() {
            true => dead.to_vec(),
            false => Vec::from_iter((0..NODES).filter(|peer| *peer != gateway)),
        };
        if machine.has(&[Fault::BusySwitch, Fault::DeadSwitch]) {
            return;
        }
        if machine.has(&[Fault::Route]) && !down.contains(&FAR_NODE) {
            down.push(FAR_NODE);
        }

        let mut peers = Vec::from_iter(down.into_iter().map(|peer| UnreachablePeer {
            system_id: system_id(peer).to_string(),
            error: None,
        }));
        if machine.has(&[Fault::ForeignTunnel]) {
            peers.push(UnreachablePeer {
                system_id: FOREIGN_CHASSIS.to_owned(),
                error: Some("bad address".to_owned()),
            });
        }

        if machine.can_report() && machine.chassis_node.unreachable_peers() != peers {
            self.machines[gateway].status().unreachable_peers = peers;
        }
    }

    fn run_flood(&mut self) {
        let host = self.databases.ports[0].host;
        let Some(host) = host.filter(|_| self.second < self.flood_ends_at) else {
            return;
        };
        match self.machines[host].faults.get_mut(&Fault::Switch) {
            Some((_, end)) => *end = (self.second + 1).max(*end),
            None => self.fail(host, Fault::Switch, 1),
        }
    }

    /// The gateway that OVN wants to host a port.
    pub fn choice(&self, port: usize) -> Option<usize> {
        self.databases.ports[port].choose(|node| self.machines[node].is_alive())
    }

    /// The chosen gateway claims a port if it can. Otherwise the previous one releases it if it
    /// can.
    fn run_ovn(&mut self) {
        for port in 0..self.databases.ports.len() {
            let host = self.databases.ports[port].host;
            let choice = self.choice(port);
            let next = match choice {
                Some(choice) if self.machines[choice].claims() => Some(choice),
                _ => {
                    host.filter(|host| Some(*host) == choice || !self.machines[*host].is_in_sync())
                }
            };
            if next != host {
                self.log(format_args!("port {port} is bound to {next:?}"));
                self.databases.bind(port, next);
                self.has_changed = true;
            }
        }
    }

    pub fn fail(&mut self, node: usize, fault: Fault, seconds: i64) {
        let machine = &mut self.machines[node];
        let period = (self.second, self.second + seconds);
        machine.faults.entry(fault).or_insert(period);
        machine.touch(self.second);
    }

    pub fn restart(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.restarting_since.get_or_insert(self.second);
        machine.touch(self.second);
    }

    pub fn stop(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.stopping_since.get_or_insert(self.second);
        machine.touch(self.second);
    }

    pub fn ask(&mut self, node: usize, request: Request) {
        let node = Arc::make_mut(&mut self.machines[node].node);
        let mut annotate = |value: &str| {
            let annotations = node.annotations_mut();
            annotations.insert(PARK_ANNOTATION.to_owned(), value.to_owned());
        };
        match request {
            Request::Park => annotate("true"),
            Request::ForcePark => annotate(PARK_FORCED),
            Request::Cordon => node.spec.as_mut().unwrap().unschedulable = Some(true),
            Request::Release => {
                node.annotations_mut().clear();
                node.spec.as_mut().unwrap().unschedulable = None;
            }
            Request::RemoveLabel => _ = node.labels_mut().remove("gateway"),
        }
        self.has_changed = true;
    }

    /// Ends all faults and requests. Removed labels stay removed.
    pub fn repair(&mut self) {
        self.log(format_args!("repair"));
        self.router_up_at = self.router_up_at.min(self.second);
        self.flood_ends_at = 0;
        for node in 0..NODES {
            self.ask(node, Request::Release);
            for (_, end) in self.machines[node].faults.values_mut() {
                *end = self.second;
            }
        }
    }
}
