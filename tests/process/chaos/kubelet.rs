//! Runs a pod of `manifests/sidecar/daemonset.yaml`, as the kubelet would.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use test_support::binaries;
use test_support::daemon::{Daemon, DaemonCommand};
use test_support::kube_api::POD;
use test_support::sidecar::{pod_manifest, system_id};
use test_support::world::{LOG_FILTER, World};

use super::pods::{REVISION_KEY, Revision};

const DAEMONS: [&str; 3] = ["ovsdb-server", "ovs-vswitchd", "ovn-controller"];
const PROBE_PERIOD: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The container of a daemon.
struct Container {
    name: &'static str,
    entrypoint: Daemon,
    /// The preStop hook, while it runs.
    hook: Option<Daemon>,
}

impl Container {
    /// Sends `SIGTERM` once the hook has ended, even if it has failed. A hook ends with its
    /// container.
    fn continue_termination(&mut self) {
        if !self.entrypoint.is_running() {
            self.hook = None;
        } else if self.hook.take_if(|hook| !hook.is_running()).is_some() {
            self.entrypoint.request_termination();
        }
    }
}

/// A pod on a node. Its agent is the one of the [`SimNode`](test_support::node::SimNode).
pub struct Pod {
    name: String,
    node: &'static str,
    pub revision: usize,
    containers: Vec<Container>,
    pub is_terminating: bool,
    is_agent_stopping: bool,
    /// The PID of the agent, if it has passed its readiness probe.
    ready_agent: Option<u32>,
    probed_at: Instant,
    pub ready_since: Option<Instant>,
    pub has_lost_readiness: bool,
    /// The container statuses that the API server has.
    reported: Value,
}

impl Pod {
    /// Creates the pod, and starts its containers.
    pub fn start(world: &mut World, node: &'static str, revision: &Revision) -> Self {
        let mut manifest = pod_manifest(node);
        manifest["metadata"]["name"].take();
        manifest["metadata"]["generateName"] = json!("chassis-");
        let spec = &mut manifest["spec"];
        let image = spec["containers"][0]["image"].take();
        spec["initContainers"] =
            json!([{"name": "agent", "image": image, "restartPolicy": "Always"}]);
        spec["containers"] = json!(DAEMONS.map(|name| json!({"name": name, "image": image})));
        spec["terminationGracePeriodSeconds"] = json!(360);
        let object = world.kube.create(POD, &world.namespace, manifest);

        world.node_mut(node).agent = Some(world.agent_command(&object).start());
        let containers = DAEMONS.map(|name| Container {
            name,
            entrypoint: entrypoint(world, node, name, revision).start(),
            hook: None,
        });
        Self {
            name: object["metadata"]["name"].as_str().unwrap().to_owned(),
            node,
            revision: revision.number,
            containers: containers.into(),
            is_terminating: false,
            is_agent_stopping: false,
            ready_agent: None,
            probed_at: Instant::now(),
            ready_since: None,
            has_lost_readiness: false,
            reported: Value::Null,
        }
    }

    /// Deletes the pod, and starts all of its preStop hooks at once.
    pub fn delete(&mut self, world: &World) {
        self.is_terminating = true;
        world.kube.delete(POD, &world.namespace, &self.name);
        for container in &mut self.containers {
            container.hook = Some(world.pre_stop(self.node, container.name).start());
        }
    }

    /// Kills whatever still runs, and removes the pod from the API server.
    pub fn remove(mut self, world: &mut World) {
        self.containers.clear();
        world.node_mut(self.node).agent = None;
        world.force_delete_pod(&self.name);
    }

    /// Whether the preStop hook of `ovs-vswitchd` has ended, which stops that daemon.
    pub fn has_stopped_switch(&self) -> bool {
        let mut containers = self.containers.iter();
        self.is_terminating && containers.any(|c| c.name == "ovs-vswitchd" && c.hook.is_none())
    }

    /// Probes or stops the containers, and reports their state. Returns whether any still runs.
    /// Panics if a daemon has exited by itself.
    pub fn supervise(&mut self, world: &mut World) -> bool {
        let agent = world.node_mut(self.node).agent.as_mut().unwrap();
        for container in &mut self.containers {
            if self.is_terminating {
                container.continue_termination();
            } else {
                container.entrypoint.assert_running();
            }
        }

        // A sidecar stops after all other containers.
        let has_daemons = self.containers.iter().any(|c| c.entrypoint.pid().is_some());
        if !has_daemons && !self.is_agent_stopping && agent.is_running() {
            self.is_agent_stopping = true;
            agent.request_termination();
        }

        let has_agent = agent.is_running();
        self.probe(agent);
        self.report(world, has_agent);
        has_daemons || has_agent
    }

    /// A container that restarts is not ready until it passes the probe again.
    fn probe(&mut self, agent: &Daemon) {
        self.ready_agent.take_if(|pid| agent.pid() != Some(*pid));
        if self.is_agent_stopping || self.probed_at.elapsed() < PROBE_PERIOD {
            return;
        }
        self.probed_at = Instant::now();

        let Ok(response) = request_readiness(agent) else {
            return;
        };
        if response.split_whitespace().nth(1) == Some("200") {
            self.ready_agent = agent.pid();
            return;
        }
        // The example's `failureThreshold` would hide this for longer than a sequence takes.
        assert!(
            self.ready_agent.is_none(),
            "the pod on {} is no longer ready: {response}",
            self.node
        );
    }

    fn report(&mut self, world: &World, has_agent: bool) {
        let is_agent_ready = self.ready_agent.is_some();
        let mut is_ready = is_agent_ready;
        let mut daemons = Vec::new();
        for container in &self.containers {
            let is_running = container.entrypoint.pid().is_some();
            is_ready &= is_running;
            daemons.push(container_status(container.name, is_running, is_running));
        }
        let mut status = json!({
            "phase": "Running",
            "initContainerStatuses": [container_status("agent", has_agent, is_agent_ready)],
            "containerStatuses": daemons,
        });
        if status == self.reported {
            return;
        }

        let is_first = std::mem::replace(&mut self.reported, status.clone()).is_null();
        if is_first || is_ready != self.ready_since.is_some() {
            self.has_lost_readiness |= self.ready_since.is_some();
            self.ready_since = is_ready.then(Instant::now);
            let now = Timestamp::try_from(SystemTime::now()).unwrap();
            status["conditions"] = json!([{
                "type": "Ready",
                "status": if is_ready { "True" } else { "False" },
                "lastTransitionTime": now.to_string(),
            }]);
        }
        let namespace = &world.namespace;
        world.kube.merge_status(POD, namespace, &self.name, status);
    }
}

fn container_status(name: &str, is_running: bool, is_ready: bool) -> Value {
    let state = match is_running {
        true => json!({"running": {}}),
        false => json!({"terminated": {"exitCode": 0}}),
    };
    json!({
        "name": name,
        "image": "",
        "imageID": "",
        "ready": is_ready,
        "restartCount": 0,
        "state": state,
    })
}

/// Returns the agent's HTTP response to `/readyz`.
fn request_readiness(agent: &Daemon) -> anyhow::Result<String> {
    let mut arguments = agent.command.arguments.iter();
    arguments.find(|argument| *argument == "--metrics-addr");
    let mut stream = TcpStream::connect(arguments.next().unwrap())?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    anyhow::ensure!(!response.is_empty(), "the agent has closed the connection");
    Ok(response)
}

/// Returns `hook start` with the command of a daemon's container.
fn entrypoint(world: &World, name: &str, daemon: &str, revision: &Revision) -> DaemonCommand {
    let node = world.node(name);
    let options = "--pidfile -vsyslog:off";
    let script = match daemon {
        "ovsdb-server" => format!(
            "exec ovsdb-server {}/conf.db --remote=punix:$OVS_RUNDIR/db.sock {options}",
            node.dir.display()
        ),
        "ovs-vswitchd" => {
            format!("exec ovs-vswitchd --enable-dummy=system --disable-system {options}")
        }
        _ => format!(
            "ovs-vsctl --retry --no-wait init -- set Open_vSwitch . \
             external_ids:system-id={id} external_ids:hostname={name} \
             external_ids:ovn-encap-type=geneve external_ids:ovn-encap-ip={address} \
             external_ids:ovn-bridge-mappings={network}:{bridge} \
             'external_ids:ovn-remote=\"{remote}\"' external_ids:{REVISION_KEY}={number}
             exec ovn-controller {tls} {options}",
            id = system_id(name),
            address = node.encap_ip,
            network = revision.network,
            bridge = revision.bridge,
            remote = revision.remote,
            number = revision.number,
            tls = world.central.client.ovs_arguments().join(" "),
        ),
    };

    DaemonCommand::new(daemon, binaries::ovn_chassis(), &node.dir)
        .args(["hook", "start", daemon, "--"])
        // As in a container, the command ends with the entrypoint.
        .args(["setpriv", "--pdeathsig", "KILL", "sh", "-ec", &script])
        .path_env("OVS_RUNDIR", &node.ovs_rundir)
        .path_env("OVN_RUNDIR", &node.ovn_rundir)
        .path_env("OVN_CHASSIS_RUN_DIR", &node.run_dir)
        .env("RUST_LOG", LOG_FILTER)
}
