//! The environment of one test: an API server, OVN databases, nodes, agents and controllers.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::central::{Central, Topology};
use crate::control_plane::{PooledControlPlane, base64};
use crate::daemon::{Daemon, DaemonCommand};
use crate::kube_api::{
    self, JOB, KubeApi, LEASE, NAMESPACE, NODE, OVN_CENTRAL, OVN_CHASSIS, OVN_CHASSIS_NODE, SECRET,
    SERVICE_ACCOUNT,
};
use crate::kubelet::{Component, run_blockers};
use crate::node::SimNode;
use crate::recorder::Recorder;
use crate::scratch::ScratchDir;
use crate::timers::{SHORT_TIMERS, Timer};
use crate::{Mode, binaries, scratch, sidecar};

pub const CHASSIS_LABEL: &str = "openstack.c5c3.io/chassis";
pub const ALLOW_LEAVING_ANNOTATION: &str = "ovn.openstack.c5c3.io/allow-leaving";
pub const GATEWAY_LABEL: &str = "openstack.c5c3.io/gateway";
pub const OWNER_LABEL: &str = "ovn.openstack.c5c3.io/chassis-owner";
/// The controller's image.
pub const IMAGE: &str = "registry.example/ovn-chassis:test";
/// The namespace of the controller's ServiceAccount and Lease, as in the manifests.
pub const SYSTEM_NAMESPACE: &str = "ovn-chassis-system";
/// The timeout for steps that normally take less than a second. It allows for a loaded machine.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Includes the trace lines, by which tests know that a loop has run.
pub const LOG_FILTER: &str = "info,ovn_chassis=trace";

pub(crate) const CONTROLLER_SERVICE_ACCOUNT: &str = "ovn-chassis-controller";
pub(crate) const CLIENT_SECRET: &str = "central-client";
const MAX_LABEL_VALUE_LENGTH: usize = 63;

/// Everything that one test runs. If the test fails, objects and logs are printed on drop.
// Fields are dropped in declaration order, so processes must come before what they use.
pub struct World {
    pub controllers: Vec<Daemon>,
    pub nodes: BTreeMap<String, SimNode>,
    pub(crate) pod_collector: Option<Component>,
    pub(crate) blocker_kubelet: Option<Component>,
    pub recorder: Recorder,
    pub central: Central,
    /// A client with administrator permissions.
    pub kube: KubeApi,
    pub namespace: String,
    /// The name of the OVNChassis.
    pub chassis: String,
    /// The name of the OVNCentral.
    pub central_name: String,
    pub dir: ScratchDir,
    pub control_plane: PooledControlPlane,
    /// The metrics port of each controller replica.
    pub metrics_ports: Vec<u16>,
    /// The mode of the objects and processes that are created from now on.
    pub mode: Mode,
    /// The timers of the controllers and agents that are started from now on. All others have their
    /// default length.
    pub timers: Vec<Timer>,
}

impl World {
    /// Creates a world in sidecar mode with databases and an OVNCentral, but no nodes, OVNChassis
    /// or controller.
    pub fn new(test: &str, topology: Topology) -> Self {
        Self::in_mode(Mode::Sidecar, test, topology)
    }

    pub fn in_mode(mode: Mode, test: &str, topology: Topology) -> Self {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Self::with_names(
            mode,
            id,
            topology,
            &format!("{test}-{id}"),
            "drain",
            "central",
        )
    }

    /// Like [`Self::new`], with the namespace and object names that the drain guide uses.
    pub fn with_guide_names(topology: Topology) -> Self {
        Self::with_guide_names_in(Mode::Sidecar, topology)
    }

    pub fn with_guide_names_in(mode: Mode, topology: Topology) -> Self {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(1000);
        Self::with_names(
            mode,
            NEXT_ID.fetch_add(1, Ordering::Relaxed),
            topology,
            "openstack",
            "controlplane-chassis",
            "controlplane-ovn",
        )
    }

    fn with_names(
        mode: Mode,
        id: usize,
        topology: Topology,
        namespace: &str,
        chassis: &str,
        central_name: &str,
    ) -> Self {
        let pooled = PooledControlPlane::acquire_for(mode);
        let directory = ScratchDir::new(&format!("w{id}"));
        let kube = pooled.admin.clone();
        prepare_namespace(&kube, namespace);
        prepare_namespace(&kube, SYSTEM_NAMESPACE);
        let mut pod_collector = None;
        if mode == Mode::Sidecar {
            sidecar::grant_permissions(&kube, namespace);
            pod_collector = Some(sidecar::collect_pods(kube.clone(), namespace.to_owned()));
        }

        let recorder = Recorder::start(&kube, namespace, &[OVN_CHASSIS, OVN_CHASSIS_NODE, JOB]);
        let central = Central::start_named(topology, directory.path(), central_name, namespace);
        let world = Self {
            controllers: Vec::new(),
            nodes: BTreeMap::new(),
            pod_collector,
            blocker_kubelet: Some(run_blockers(kube.clone())),
            recorder,
            central,
            kube,
            namespace: namespace.to_owned(),
            chassis: chassis.to_owned(),
            central_name: central_name.to_owned(),
            dir: directory,
            control_plane: pooled,
            metrics_ports: Vec::new(),
            mode,
            timers: SHORT_TIMERS.to_vec(),
        };

        world.write_client_secret(namespace, CLIENT_SECRET);
        let ovn_central = json!({"metadata": {"name": central_name}, "spec": {}});
        world.kube.create(OVN_CENTRAL, namespace, ovn_central);
        world.write_central_status(true);
        world
    }

    /// Creates a world with an OVNChassis, a controller and an agent on each of `nodes`, and waits
    /// until all settings are applied. `gateways` is a subset of `nodes`.
    pub fn ready(test: &str, topology: Topology, nodes: &[&str], gateways: &[&str]) -> Self {
        Self::new(test, topology).with_nodes(nodes, gateways)
    }

    /// Turns a new world into one like that of [`Self::ready`].
    pub fn with_nodes(mut self, nodes: &[&str], gateways: &[&str]) -> Self {
        self.create_chassis(json!({}));
        for name in nodes {
            self.add_node(name, true, gateways.contains(name));
        }

        self.start_controller(&[], &[]);
        for name in nodes {
            self.start_agent(name);
        }
        for name in nodes {
            self.wait_applied(name);
        }
        self
    }

    /// Returns the `data` of a Secret that holds the OVN client certificate.
    pub fn client_secret_data(&self) -> Value {
        let client = &self.central.client;
        json!({
            "tls.crt": read_base64(&client.certificate),
            "tls.key": read_base64(&client.key),
            "ca.crt": read_base64(&client.ca_certificate),
        })
    }

    /// Creates a Secret that holds the OVN client certificate.
    pub fn write_client_secret(&self, namespace: &str, name: &str) {
        let secret = json!({
            "metadata": {"name": name},
            "type": "Opaque",
            "data": self.client_secret_data(),
        });
        self.kube.create(SECRET, namespace, secret);
    }

    /// Publishes the database addresses and the `Ready` condition in the OVNCentral's status.
    pub fn write_central_status(&self, ready: bool) {
        let mut status = json!({
            "conditions": [{
                "type": "Ready",
                "status": if ready { "True" } else { "False" },
                "reason": "Test",
                "message": "set by the test",
            }],
            "northbound": {"internalDbAddress": self.central.northbound.addresses()},
            "southbound": {"internalDbAddress": self.central.southbound.addresses()},
            "clientSecretName": CLIENT_SECRET,
        });
        if let Some(relay) = &self.central.relay {
            status["relayAddress"] = json!(format!("ssl:127.0.0.1:{}", relay.proxy.port));
        }
        self.kube
            .merge_status(OVN_CENTRAL, &self.namespace, &self.central_name, status);
    }

    /// Returns the default OVNChassis spec, with top-level fields replaced by `overrides`.
    pub fn chassis_spec(overrides: &Value) -> Value {
        Self::chassis_spec_for(Mode::Sidecar, "central", overrides)
    }

    pub(crate) fn chassis_spec_for(mode: Mode, central: &str, overrides: &Value) -> Value {
        let mut spec = json!({
            "centralRef": {"name": central},
            "nodeSelector": {CHASSIS_LABEL: "true"},
            "gateway": {"nodeSelector": {GATEWAY_LABEL: "true"}},
        });
        if mode == Mode::Sidecar {
            spec["externalPods"] = json!({"selector": {"matchLabels": {"app": "chassis"}}});
        }
        for (key, value) in overrides.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        spec
    }

    /// Creates the OVNChassis. See [`Self::chassis_spec`] for `overrides`.
    pub fn create_chassis(&self, overrides: Value) -> Value {
        let chassis = json!({
            "metadata": {"name": self.chassis},
            "spec": Self::chassis_spec_for(self.mode, &self.central_name, &overrides),
        });
        self.kube.create(OVN_CHASSIS, &self.namespace, chassis)
    }

    /// Lets a drain remove the last gateway of a port.
    pub fn let_last_gateway_leave(&self) {
        let patch = json!({"spec": {"drain": {"lastGateway": "Proceed"}}});
        self.kube
            .merge(OVN_CHASSIS, &self.namespace, &self.chassis, patch);
    }

    /// Creates a Node and starts its Open vSwitch database, but no agent. In sidecar mode, it also
    /// writes the node's settings.
    pub fn add_node(&mut self, name: &str, chassis: bool, gateway: bool) {
        self.create_node_object(name, chassis, gateway);
        if !self.nodes.contains_key(name) {
            let directory = self.dir.join(format!("n{}", self.nodes.len()));
            let node = SimNode::start(name, directory, self.mode);
            if self.mode == Mode::Sidecar {
                self.configure_node(&node);
            }
            self.nodes.insert(name.into(), node);
        }
    }

    /// Creates a Node with the chassis and gateway labels as requested.
    pub fn create_node_object(&self, name: &str, chassis: bool, gateway: bool) {
        let hostname: String = name.chars().take(MAX_LABEL_VALUE_LENGTH).collect();
        let mut labels = json!({"kubernetes.io/hostname": hostname.trim_end_matches(['.', '-'])});
        if chassis {
            labels[CHASSIS_LABEL] = json!("true");
        }
        if gateway {
            labels[GATEWAY_LABEL] = json!("true");
        }

        let node = json!({"metadata": {"name": name, "labels": labels}});
        self.kube.create(NODE, "", node);
    }

    /// Sets (`Some`) and removes (`None`) labels of a Node in a single request.
    pub fn label(&self, node: &str, labels: &[(&str, Option<&str>)]) {
        self.kube.label_node(node, labels);
    }

    /// Changes labels, and confirms that the node leaves even if others have.
    pub fn label_confirmed(&self, node: &str, labels: &[(&str, Option<&str>)]) {
        let labels: Value = labels.iter().copied().collect();
        let annotations = json!({ALLOW_LEAVING_ANNOTATION: "chassis"});
        let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
        self.kube.merge(NODE, "", node, patch);
    }

    pub fn node(&self, name: &str) -> &SimNode {
        self.nodes
            .get(name)
            .unwrap_or_else(|| panic!("unknown node {name}"))
    }

    pub fn node_mut(&mut self, name: &str) -> &mut SimNode {
        self.nodes
            .get_mut(name)
            .unwrap_or_else(|| panic!("unknown node {name}"))
    }

    /// Gives `timer` its default length in the processes that are started from now on.
    pub fn use_default_timer(&mut self, timer: Timer) {
        self.timers.retain(|other| other.name != timer.name);
    }

    /// Sets `timer` in the processes that are started from now on.
    pub fn use_timer(&mut self, timer: Timer) {
        self.use_default_timer(timer);
        self.timers.push(timer);
    }

    /// Starts another controller replica and returns its index. If no other is running, it becomes
    /// the leader without waiting for the Lease to expire.
    pub fn start_controller(&mut self, arguments: &[&str], environment: &[(&str, &str)]) -> usize {
        if !self.controllers.iter_mut().any(Daemon::is_running) {
            self.delete_lease();
        }
        let command = self.controller_command(arguments, environment);
        self.controllers.push(command.start());
        self.controllers.len() - 1
    }

    /// Returns the command for the next controller replica, which has a token of the controller's
    /// ServiceAccount.
    pub fn controller_command(
        &mut self,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> DaemonCommand {
        let index = self.controllers.len();
        let name = format!("controller{index}");

        let kubeconfig = self.dir.join(format!("{name}.kubeconfig"));
        let token = self.request_token(SYSTEM_NAMESPACE, CONTROLLER_SERVICE_ACCOUNT, None);
        self.control_plane
            .kubeconfig(&kubeconfig, json!({"token": token}));

        let metrics_port = scratch::free_port();
        self.metrics_ports.push(metrics_port);

        let mut command = DaemonCommand::new(&name, binaries::ovn_chassis(), self.dir.path())
            .arg("controller")
            .args(["--lease-namespace", SYSTEM_NAMESPACE])
            .args(["--identity", &format!("replica-{index}")])
            .args(["--metrics-addr", &format!("127.0.0.1:{metrics_port}")])
            .args(["--image", IMAGE])
            .path_env("KUBECONFIG", &kubeconfig)
            .timers(&self.timers)
            .env("RUST_LOG", LOG_FILTER);
        if self.mode == Mode::Operator {
            command = command.arg("--operator");
        }
        if !arguments.contains(&"--dead-agent-wait-seconds") {
            command = command.args(["--dead-agent-wait-seconds", "3"]);
        }
        for (key, value) in environment {
            command = command.env(key, *value);
        }
        command.args(arguments.iter().copied())
    }

    /// Deletes the Lease of a dead controller, so that the next need not wait for it to expire.
    pub fn delete_lease(&self) {
        for lease in self.kube.list(LEASE, SYSTEM_NAMESPACE, "") {
            let name = lease["metadata"]["name"].as_str().unwrap_or_default();
            self.kube.delete(LEASE, SYSTEM_NAMESPACE, name);
        }
    }

    /// Shuts the first controller replica down gracefully and starts it again.
    pub fn restart_controller(&mut self) {
        self.controllers[0].terminate(DEFAULT_TIMEOUT);
        self.controllers[0].respawn();
    }

    /// Starts or replaces the node's agent, with a token that is bound to a pod on that node.
    pub fn start_agent(&mut self, name: &str) {
        let pod = match self.mode {
            Mode::Sidecar => self.ensure_pod(name),
            Mode::Operator => self.create_agent_pod(name),
        };
        self.node_mut(name).agent = None;
        self.node_mut(name).agent = Some(self.agent_command(&pod).start());
    }

    /// Kills the node's agent, if it has one, so that the test can report on its behalf.
    pub fn stop_agent(&mut self, name: &str) {
        let node = self.nodes.get_mut(name);
        if let Some(agent) = node.and_then(|node| node.agent.as_mut()) {
            agent.kill();
        }
    }

    /// Returns the command for an agent with the node and the ServiceAccount of `pod`.
    pub fn agent_command(&self, pod: &Value) -> DaemonCommand {
        let name = pod["spec"]["nodeName"].as_str().unwrap_or_default();
        let service_account = pod["spec"]["serviceAccountName"].as_str();
        let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let service_account = service_account.unwrap_or_default();
        let token = self.request_token(&self.namespace, service_account, Some(pod));

        let node = self.node(name);
        let kubeconfig = node.dir.join("agent.kubeconfig");
        self.control_plane
            .kubeconfig(&kubeconfig, json!({"token": token}));

        let metrics_address = format!("127.0.0.1:{}", scratch::free_port());
        let command = DaemonCommand::new("agent", binaries::ovn_chassis(), &node.dir)
            .arg("agent")
            .args(["--node-name", name])
            .args(["--namespace", &self.namespace])
            .path_arg("--ovs-rundir", &node.ovs_rundir)
            .path_arg("--ovn-rundir", &node.ovn_rundir)
            .path_arg("--run-dir", &node.run_dir)
            .args(["--metrics-addr", &metrics_address])
            .path_env("KUBECONFIG", &kubeconfig)
            .env("POD_NAME", pod_name)
            .env("POD_NAMESPACE", &self.namespace)
            .env("NODE_NAME", name)
            .timers(&self.timers)
            .env("RUST_LOG", LOG_FILTER);
        match self.mode {
            Mode::Sidecar => {
                let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
                command.env("POD_UID", uid)
            }
            Mode::Operator => command
                .arg("--operator")
                .env("POD_UID", &node.pod_uid)
                .env("HOST_IP", &node.encap_ip),
        }
    }

    /// Reports the node as healthy on behalf of its agent.
    ///
    /// A real agent is killed first. It finds no datapath here and would overwrite the status.
    pub fn make_healthy(&mut self, node: &str) {
        self.stop_agent(node);
        self.report_healthy(node, json!({}));
    }

    /// Merges `status` and the conditions of a healthy node into the node's status.
    pub(crate) fn report_healthy(&self, node: &str, mut status: Value) {
        let conditions = ["Applied", "OVSReady", "ControllerReady"].map(|condition_type| {
            json!({
                "type": condition_type,
                "status": "True",
                "reason": "Test",
                "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            })
        });
        status["conditions"] = json!(conditions);
        self.merge_node_status(node, status);
        self.report_idle(node);
    }

    /// Stands in for the node's agent, which must be stopped, as one that answers all future sync
    /// requests and offers no transfers.
    pub fn report_idle(&self, node: &str) {
        let status = json!({"observedSyncGeneration": i32::MAX, "transferEndpoint": null});
        self.merge_node_status(node, status);
    }

    /// Merges `status` into the status of a node's OVNChassisNode.
    pub fn merge_node_status(&self, node: &str, status: Value) {
        self.kube
            .merge_status(OVN_CHASSIS_NODE, &self.namespace, node, status);
    }

    fn print_diagnostics(&self) {
        for kind in [OVN_CHASSIS, OVN_CHASSIS_NODE, JOB] {
            let Ok(list) = self.kube.try_get(kind, &self.namespace, "") else {
                continue;
            };
            for object in list["items"].as_array().into_iter().flatten() {
                eprintln!(
                    "--- {} {}: spec {} status {}",
                    kind.kind, object["metadata"]["name"], object["spec"], object["status"]
                );
            }
        }

        for controller in &self.controllers {
            let name = &controller.command.name;
            eprintln!("--- log of {name}:\n{}", controller.log_tail(60));
        }
        for (name, node) in &self.nodes {
            if let Some(agent) = &node.agent {
                eprintln!("--- log of the agent on {name}:\n{}", agent.log_tail(25));
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_diagnostics();
            return;
        }
        self.controllers.clear();
        for node in self.nodes.values_mut() {
            node.agent = None;
        }
    }
}

fn prepare_namespace(kube: &KubeApi, namespace: &str) {
    if kube.get(NAMESPACE, "", namespace).is_none() {
        kube.create(NAMESPACE, "", json!({"metadata": {"name": namespace}}));
    }

    // The API server rejects pods without this ServiceAccount, and kube-controller-manager, which
    // would create it, is not running.
    let service_account = json!({"metadata": {"name": "default"}});
    kube.delete(SERVICE_ACCOUNT, namespace, "default");
    kube.create(SERVICE_ACCOUNT, namespace, service_account);
}

fn read_base64(path: &Path) -> String {
    base64(&fs::read(path).expect("failed to read a TLS file"))
}

/// Returns the first eight hex digits of the SHA-256 of `name`, as the drain guide computes them.
pub fn hash8(name: &str) -> String {
    Sha256::digest(name.as_bytes())
        .iter()
        .take(4)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Finds the node's entry in `status.nodes` of an OVNChassis.
pub fn find_node_status<'a>(chassis: &'a Value, node: &str) -> Option<&'a Value> {
    chassis["status"]["nodes"]
        .as_array()?
        .iter()
        .find(|entry| entry["name"] == node)
}

/// Returns `true` if the Job has a condition of this type with status `True`.
pub fn job_has_condition(job: &Value, condition_type: &str) -> bool {
    kube_api::condition(job, condition_type).is_some_and(|condition| condition["status"] == "True")
}
