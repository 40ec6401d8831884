//! A fixture with one node, its agent, and the objects that the controller would create for it.

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use test_support::central::Topology;
use test_support::daemon::{CommandError, Daemon, DaemonCommand, run};
use test_support::kube_api::{self, OVN_CHASSIS_NODE, resource_version};
use test_support::logs::{wait_for_count, wait_for_next_run};
use test_support::namespaces::{UNSHARE, WITH_DATAPATH};
use test_support::sidecar::system_id;
use test_support::timers::Timer;
use test_support::world::{DEFAULT_TIMEOUT, LOG_FILTER, World};
use test_support::{binaries, poll_steadily_until, poll_until};

pub const NODE: &str = "node-a";

/// The flags with which `ovs-vswitchd` leaves the host's kernel alone.
pub const DUMMY_DATAPATH: [&str; 2] = ["--enable-dummy=system", "--disable-system"];

const WORKLOAD_PORTS: usize = 20;
/// Each ACL has two flows for each address.
const ADDRESSES_PER_ACL: usize = 50;

pub struct Fixture {
    pub world: World,
    /// The spec of a new OVNChassisNode, without the names.
    pub initial_spec: Value,
}

impl Fixture {
    /// A node that has its settings, but no agent and no OVNChassisNode.
    pub fn new(test: &str) -> Self {
        Self::with_central(test, Topology::default().without_northd())
    }

    fn with_central(test: &str, topology: Topology) -> Self {
        let mut world = World::new(test, topology);
        world.add_node(NODE, true, false);
        Self {
            world,
            initial_spec: json!({"external": true}),
        }
    }

    /// A node whose agent is running and has applied the initial spec.
    pub fn applied(test: &str) -> Self {
        Self::new(test).apply(&system_id(NODE))
    }

    /// Like [`Self::applied`], with `ovn-northd` to generate logical flows.
    pub fn applied_with_northd(test: &str) -> Self {
        Self::with_central(test, Topology::default()).apply(&system_id(NODE))
    }

    /// Creates the OVNChassisNode, starts the agent, and waits until it has applied the spec.
    pub fn apply(mut self, system_id: &str) -> Self {
        self.patch_spec(json!({"systemID": system_id}));
        self.world.start_agent(NODE);
        self.wait_applied();
        self
    }

    /// Creates or patches the OVNChassisNode and recomputes its `configHash`.
    pub fn patch_spec(&self, changes: Value) {
        let kube = &self.world.kube;
        let mut spec = self.initial_spec.clone();
        spec["chassisName"] = json!(self.world.chassis);
        spec["nodeName"] = json!(NODE);
        if let Some(chassis_node) = kube.get(OVN_CHASSIS_NODE, &self.world.namespace, NODE) {
            spec = chassis_node["spec"].clone();
        }

        for (key, value) in changes.as_object().unwrap() {
            spec[key] = value.clone();
        }
        spec["configHash"] = json!("");
        let text = spec.to_string();
        spec["configHash"] = json!(ovn_chassis_api::hash::sha256_hex(&text, 16));

        if kube
            .get(OVN_CHASSIS_NODE, &self.world.namespace, NODE)
            .is_some()
        {
            kube.merge(
                OVN_CHASSIS_NODE,
                &self.world.namespace,
                NODE,
                json!({"spec": spec}),
            );
        } else {
            let chassis_node = json!({"metadata": {"name": NODE}, "spec": spec});
            kube.create(OVN_CHASSIS_NODE, &self.world.namespace, chassis_node);
        }
    }

    /// Asks for the gateway flag, or for its removal as in a drain, and waits for the agent.
    #[track_caller]
    pub fn set_gateway(&self, is_gateway: bool) {
        let phase = if is_gateway { "Active" } else { "ClearingFlag" };
        let status = json!({"lifecycle": {"phase": phase}});
        self.world.merge_node_status(NODE, status);
        self.patch_spec(json!({"gatewayFlag": is_gateway}));
        self.wait_applied();
    }

    /// Maps the network `ext` to a new bridge `br-ex`, as a script of the user's would, and lists
    /// it in the spec.
    #[track_caller]
    pub fn map_network(&self, role: &str) {
        self.vsctl("add-br br-ex -- set open_vswitch . external_ids:ovn-bridge-mappings=ext:br-ex");
        let mappings = json!([{"physicalNetwork": "ext", "bridge": "br-ex"}]);
        self.patch_spec(json!({"role": role, "bridgeMappings": mappings}));
        self.wait_applied();
    }

    pub fn chassis_node(&self) -> Value {
        self.world
            .kube
            .get(OVN_CHASSIS_NODE, &self.world.namespace, NODE)
            .unwrap_or(Value::Null)
    }

    pub fn condition(&self, kind: &str) -> String {
        kube_api::format_condition(&self.chassis_node(), kind)
    }

    #[track_caller]
    pub fn wait_condition(&self, kind: &str, prefix: &str) -> String {
        poll_until(
            &format!("{kind} to start with {prefix}"),
            DEFAULT_TIMEOUT,
            || {
                let condition = self.condition(kind);
                if condition.starts_with(&format!("{kind}={prefix}")) {
                    Ok(condition)
                } else {
                    Err(condition)
                }
            },
        )
    }

    /// Waits until the agent reports the current spec as applied.
    #[track_caller]
    pub fn wait_applied(&self) {
        poll_until("the settings to be applied", DEFAULT_TIMEOUT, || {
            let chassis_node = self.chassis_node();
            let spec = &chassis_node["spec"];
            let status = &chassis_node["status"];
            let is_applied = status["appliedHash"] == spec["configHash"]
                && status["observedGeneration"] == chassis_node["metadata"]["generation"];
            if is_applied {
                Ok(())
            } else {
                Err(format!("{spec} {status}"))
            }
        });
    }

    pub fn external_ids(&self) -> serde_json::Map<String, Value> {
        let text = self.vsctl("-f json --columns=external_ids list open_vswitch");
        let table: Value = serde_json::from_str(text.trim()).unwrap();
        let pairs = table["data"][0][0][1]
            .as_array()
            .cloned()
            .unwrap_or_default();
        pairs
            .into_iter()
            .map(|pair| (pair[0].as_str().unwrap().to_owned(), pair[1].clone()))
            .collect()
    }

    /// Waits until the status reports this number of virtual machines.
    #[track_caller]
    pub fn wait_workloads(&self, count: u32) {
        poll_until(&format!("{count} workloads"), DEFAULT_TIMEOUT, || {
            let found = self.chassis_node()["status"]["workloads"].take();
            if found == count { Ok(()) } else { Err(found) }
        });
    }

    /// Runs `ovs-vsctl` with whitespace-separated args.
    pub fn vsctl(&self, command: &str) -> String {
        let args: Vec<&str> = command.split_whitespace().collect();
        self.world.node(NODE).vsctl(&args)
    }

    /// Sets `key=value` pairs in `Open_vSwitch.external_ids`.
    pub fn set_external_ids(&self, pairs: &[&str]) {
        let pairs = pairs
            .iter()
            .map(|pair| format!("external_ids:{pair}"))
            .collect::<Vec<_>>();
        let args: Vec<&str> = ["set", "open_vswitch", "."]
            .into_iter()
            .chain(pairs.iter().map(String::as_str))
            .collect();
        self.world.node(NODE).vsctl(&args);
    }

    /// Runs `ovs-appctl` against `ovs-vswitchd`.
    pub fn appctl(&self, args: &[&str]) -> Result<String, CommandError> {
        // The name of the socket has the PID, unless the daemon got `--unixctl`.
        let rundir = &self.world.node(NODE).ovs_rundir;
        let mut socket = rundir.join("ovs-vswitchd.ctl");
        if !socket.exists() {
            let pid = std::fs::read_to_string(rundir.join("ovs-vswitchd.pid")).unwrap_or_default();
            socket = rundir.join(format!("ovs-vswitchd.{}.ctl", pid.trim()));
        }

        let mut command = Command::new("ovs-appctl");
        run(command.arg("-t").arg(socket).args(args), DEFAULT_TIMEOUT)
    }

    /// Runs `ovs-ofctl`.
    pub fn ofctl(&self, args: &[&str]) -> Result<String, CommandError> {
        let mut command = Command::new("ovs-ofctl");
        command.env("OVS_RUNDIR", &self.world.node(NODE).ovs_rundir);
        run(command.args(args), DEFAULT_TIMEOUT)
    }

    /// Creates local ports with a security group that needs about `flows` flows.
    pub fn create_workloads(&self, flows: usize) {
        let mut commands = vec!["ls-add tenant".to_owned(), "pg-add secured".to_owned()];
        let mut ports = String::new();
        for n in 1..=WORKLOAD_PORTS {
            self.vsctl(&format!(
                "add-port br-int vm{n} -- set interface vm{n} external_ids:iface-id=vm{n}"
            ));
            commands.push(format!("lsp-add tenant vm{n}"));
            commands.push(format!("lsp-set-addresses vm{n} dynamic"));
            ports += &format!(" vm{n}");
        }
        commands.push("set Logical_Switch tenant other_config:subnet=192.168.0.0/24".to_owned());
        commands.push(format!("pg-set-ports secured{ports}"));

        for acl in 0..flows / ADDRESSES_PER_ACL / 2 {
            let [high, low] = u16::try_from(acl).unwrap().to_be_bytes();
            let addresses = (1..=ADDRESSES_PER_ACL).map(|n| format!("10.{high}.{low}.{n}"));
            let addresses = Vec::from_iter(addresses).join(",");
            commands.push(format!(
                "acl-add secured to-lport 1002 ip4.src=={{{addresses}}}&&tcp.dst==22 allow-related"
            ));
        }

        let command_line = format!("--wait=hv {}", commands.join(" -- "));
        let arguments = Vec::from_iter(command_line.split_whitespace());
        self.world.central.nbctl(&arguments);
        self.world.central.nbctl(&["--wait=hv", "sync"]);
    }

    /// Returns the number of flows in `br-int`.
    pub fn count_flows(&self) -> Result<usize, String> {
        let reply = self.ofctl(&["dump-aggregate", "br-int"]);
        let reply = reply.map_err(|error| error.to_string())?;
        let (_, count) = reply.split_once("flow_count=").unwrap();
        Ok(count.trim().parse().unwrap())
    }

    /// Waits until `br-int` has flows, and returns how many.
    pub fn wait_for_first_flows(&self) -> usize {
        poll_steadily_until("the flows", DEFAULT_TIMEOUT, || match self.count_flows() {
            Ok(0) => Err("the bridge is empty".to_owned()),
            result => result,
        })
    }

    /// Returns the command `ovn-chassis hook` behind `wrapper`, which is a command such as `env`.
    pub fn hook(&self, log_name: &str, wrapper: &[&str]) -> DaemonCommand {
        let node = self.world.node(NODE);
        DaemonCommand::new(log_name, wrapper[0], &node.dir)
            .args(wrapper[1..].iter().copied())
            .arg(binaries::ovn_chassis().display().to_string())
            .arg("hook")
            .env("RUST_LOG", LOG_FILTER)
            .path_env("OVS_RUNDIR", &node.ovs_rundir)
            .path_env("OVN_RUNDIR", &node.ovn_rundir)
            .path_env("OVN_CHASSIS_RUN_DIR", &node.run_dir)
    }

    /// Starts `ovs-vswitchd` behind `hook start`, as PID 1 on a host with a kernel datapath.
    pub fn start_vswitchd(&self, timers: &[Timer]) -> Daemon {
        let wrapper = [&UNSHARE[..], &WITH_DATAPATH].concat();
        self.hook("ovs-vswitchd", &wrapper)
            .args(["start", "ovs-vswitchd", "--", "ovs-vswitchd", "--pidfile"])
            .args(DUMMY_DATAPATH)
            .timers(timers)
            .start()
    }

    /// Stops the container as the kubelet does: preStop hook, then SIGTERM.
    pub fn stop_vswitchd(&self, mut container: Daemon) {
        let mut hook = self.world.pre_stop(NODE, "ovs-vswitchd").start();
        assert!(hook.wait(DEFAULT_TIMEOUT).success(), "{}", hook.log());

        // `unshare` does not pass the signal on.
        let group = Pid::from_raw(container.pid().unwrap().cast_signed());
        killpg(group, Signal::SIGTERM).unwrap();
        container.wait(DEFAULT_TIMEOUT);
    }

    /// Starts `ovn-controller` behind `hook start`. It dies with that, as in a container.
    pub fn start_ovn_controller(&self) -> Daemon {
        self.hook("ovn-controller", &["env"])
            .args(["start", "ovn-controller", "--"])
            .args(["setpriv", "--pdeathsig=KILL", "ovn-controller", "--pidfile"])
            .args(self.world.central.client.ovs_arguments())
            .timers(&self.world.timers)
            .start()
    }

    pub fn agent_log(&self) -> String {
        self.world.node(NODE).agent.as_ref().unwrap().log()
    }

    /// Restarts `ovsdb-server`, and waits until the agent has connected to it again.
    pub fn restart_database(&mut self) {
        let connected = "database connected";
        let before = self.agent_log().matches(connected).count();
        let database = &mut self.world.node_mut(NODE).database;
        database.kill();
        database.respawn();
        wait_for_count(connected, before + 1, || self.agent_log());
    }

    /// Asserts that the status has not changed since the OVNChassisNode was `before`, once the
    /// agent has probed the daemons again and has reconciled the result.
    #[track_caller]
    pub fn assert_status_unchanged(&self, before: &Value) {
        wait_for_next_run("probed the daemons", || self.agent_log());
        self.world.wait_agent_reconciled(NODE);

        // The history also shows a change that was undone.
        let recorder = &self.world.recorder;
        recorder.catch_up(OVN_CHASSIS_NODE, &self.chassis_node());
        for version in recorder.object_history(OVN_CHASSIS_NODE, NODE) {
            if version.resource_version() > resource_version(before) {
                assert_eq!(version.object["status"], before["status"]);
            }
        }
    }
}

/// Every agent sees the addresses of the host, and reconciles when they change. A test that changes
/// them, or needs them to stay the same, holds this lock from its first line.
pub fn lock_host_addresses() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
