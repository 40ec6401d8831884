//! A node's preStop hooks and readiness, with real daemons, the agent and the controller.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rstest::rstest;
use serde_json::json;
use test_support::daemon::{Daemon, run};
use test_support::kube_api::POD;
use test_support::sidecar::pod_name;
use test_support::timers::{CLAIM_TIMEOUT, Timer};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT};
use test_support::{logs, poll_until, poll_until_true};

use crate::cli::{assert_command, assert_exit, spawn_in_namespace};
use crate::cordon::{PARK_ANNOTATION, annotate};
use crate::failover::report;
use crate::gateways::{
    bind_port, connect_to_physnet1, has_gateway_flag, patch_spec, wait_for_message,
};
use crate::make_before_break::{priorities, wait_lowered, wait_restored};
use crate::sidecar::{Cloud, ID, NODE};

/// A gateway that the test stands in for.
pub const OTHER: &str = "other";
const SHORT_RESPONSE_TIMEOUT: Timer = Timer::new("RESPONSE_TIMEOUT", 3000);

impl Cloud {
    /// The node hosts the port `lr0-p0`, which has these gateways.
    fn with_port(gateways: &[(&str, u32)]) -> Self {
        let mut cloud = Self::without_northd();
        cloud.install("chassis");
        cloud.start_agent();

        let world = &cloud.world;
        world.wait_gateway(NODE);
        world.wait_condition("Ready", "True", "AllReady");
        // Without BFD sessions, it would release the port.
        world
            .node(NODE)
            .call_ovn_controller(&["debug/pause"])
            .unwrap();
        world.central.seed_chassis(&[OTHER]);
        world.seed_gateway_ports("lr0", 1, gateways);
        bind_port(world, "lr0-p0", ID);
        wait_for_message(world, NODE, &["gatewayPorts"]);
        let file = world.node(NODE).run_dir.join("has-gateway-rows");
        poll_until_true("the agent to see the rows", DEFAULT_TIMEOUT, || {
            std::fs::read_to_string(&file).is_ok_and(|text| text == "true")
        });
        cloud
    }

    pub fn with_successor() -> Self {
        Self::with_port(&[(ID, 9), (OTHER, 6)])
    }

    /// Waits until the hook and the switch have exited cleanly. Returns the log of the switch.
    #[track_caller]
    pub fn wait_for_stop(&mut self, mut hook: Daemon) -> String {
        assert!(hook.wait(DEFAULT_TIMEOUT).success(), "{}", hook.log());
        assert!(self.vswitchd.wait(DEFAULT_TIMEOUT).success());
        self.vswitchd.log()
    }

    /// Starts the agent of a new pod, whose template runs these `ovs-vsctl` commands.
    fn replace_pod(&mut self, uid: &str, commands: &str) {
        let node = self.world.node_mut(NODE);
        node.agent = None;
        node.vsctl(&Vec::from_iter(
            ["init", "--"]
                .into_iter()
                .chain(commands.split_whitespace()),
        ));
        let agent = self.world.agent_command(&self.pod);
        self.world.node_mut(NODE).agent = Some(agent.env("POD_UID", uid).start());
    }

    fn list_physnet1(&self) {
        let mapping = json!({"physicalNetwork": "physnet1", "bridge": "br-ex"});
        patch_spec(&self.world, json!({"bridgeMappings": [mapping]}));
    }

    /// Waits until the agent has recorded a baseline for which `is_current` holds.
    #[track_caller]
    fn wait_for_baseline(&self, is_current: fn(&str) -> bool) {
        let file = self.world.node(NODE).run_dir.join("baseline");
        poll_until("the baseline", DEFAULT_TIMEOUT, || {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            is_current(&text).then_some(()).ok_or(text)
        });
    }

    pub fn map_physnet1(&self, id: &str) {
        let mapping = "other_config:ovn-bridge-mappings=\"physnet1:br-ex\"";
        self.world.central.sbctl(&["set", "chassis", id, mapping]);
    }

    #[track_caller]
    fn wait_for_readiness(&self, expected: &str) {
        let agent = self.world.node(NODE).agent.as_ref().unwrap();
        let mut arguments = agent.command.arguments.iter();
        arguments.find(|argument| *argument == "--metrics-addr");
        let url = format!("http://{}/readyz", arguments.next().unwrap());

        poll_until(expected, DEFAULT_TIMEOUT, || {
            let mut curl = Command::new("curl");
            let text = run(curl.args(["-sw", "%{http_code}", &url]), DEFAULT_TIMEOUT);
            let text = text.unwrap_or_default();
            text.ends_with(expected).then_some(()).ok_or(text)
        });
    }
}

#[rstest]
#[case::pod_is_deleted(true)]
#[case::chassis_label_is_removed(false)]
fn daemons_run_until_the_port_has_left(#[case] keeps_label: bool) {
    let mut cloud = Cloud::with_successor();
    let world = &cloud.world;
    world.label(NODE, &[(CHASSIS_LABEL, keeps_label.then_some("true"))]);
    let path = POD.path(&world.namespace, &pod_name(NODE));
    world
        .control_plane
        .kubectl(&["delete", "--raw", &path])
        .unwrap();
    let mut controller_hook = cloud.pre_stop("ovn-controller").start();
    let mut hook = cloud.pre_stop("ovs-vswitchd").start();

    wait_lowered(world, ID);
    poll_until_true("the hook to ask again", DEFAULT_TIMEOUT, || {
        let status = &world.chassis_node(NODE).unwrap()["status"];
        status["lifecycle"]["stopResponse"]["observedGeneration"].as_i64() > Some(1)
    });
    logs::wait_for_next_run("waiting for the hook", || controller_hook.log());
    hook.assert_running();
    bind_port(world, "lr0-p0", OTHER);

    let log = cloud.wait_for_stop(hook);
    assert!(!log.contains("may have stayed"), "{log}");
    assert!(controller_hook.wait(DEFAULT_TIMEOUT).success());
    let world = &cloud.world;
    assert_eq!(has_gateway_flag(world, NODE), keeps_label);
    let agent = world.node(NODE).agent.as_ref().unwrap();
    assert!(
        agent.log().contains("recomputes its flows"),
        "the next pod restores them"
    );
    let lifecycle = &world.chassis_node(NODE).unwrap()["status"]["lifecycle"];
    assert!(lifecycle["holdDown"].is_null(), "a deletion is no failure");
}

#[test]
fn ports_leave_a_switch_that_does_not_respond() {
    let mut cloud = Cloud::with_successor();
    let pid = Pid::from_raw(cloud.vswitchd.pid().unwrap().try_into().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    let hook = cloud.pre_stop("ovs-vswitchd").start();
    poll_until_true("the request", DEFAULT_TIMEOUT, || {
        cloud.world.chassis_node(NODE).unwrap()["status"]["stopRequest"].is_object()
    });

    kill(pid, Signal::SIGCONT).unwrap();
    wait_lowered(&cloud.world, ID);
    bind_port(&cloud.world, "lr0-p0", OTHER);
    let log = cloud.wait_for_stop(hook);
    assert!(!log.contains("may have stayed"), "{log}");
}

/// The node would keep sending to the old gateway until its next pod runs.
#[rstest]
#[case::pod(&["ovn-controller", "ovs-vswitchd"])]
#[case::ovn_controller_alone(&["ovn-controller"])]
fn node_without_ports_stops_after_the_move_of_another(#[case] daemons: &[&str]) {
    let mut cloud = Cloud::without_northd();
    cloud.install("chassis");
    cloud.start_agent();
    let world = &mut cloud.world;
    world.add_node("mover", true, true);
    world.start_agent("mover");
    world.wait_gateway("mover");
    world.stop_agent("mover");
    report(world, "mover", &[]);
    world.wait_condition("Ready", "True", "AllReady");

    let id = world.recorded_system_id("mover");
    world.central.seed_chassis(&[&id, OTHER]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9), (OTHER, 6)]);
    bind_port(world, "lr0-p0", &id);
    annotate(world, "mover", PARK_ANNOTATION, Some("true"));
    wait_lowered(world, &id);

    let mut hooks = Vec::from_iter(daemons.iter().map(|daemon| cloud.pre_stop(daemon).start()));
    let lifecycle = || cloud.world.chassis_node(NODE).unwrap()["status"]["lifecycle"].take();
    poll_until_true("a hook to ask again", DEFAULT_TIMEOUT, || {
        hooks.iter_mut().for_each(Daemon::assert_running);
        lifecycle()["stopResponse"]["observedGeneration"].as_i64() > Some(1)
    });
    assert_eq!(lifecycle()["phase"], "Active");

    bind_port(&cloud.world, "lr0-p0", OTHER);
    for hook in &mut hooks {
        assert!(hook.wait(DEFAULT_TIMEOUT).success(), "{}", hook.log());
        assert!(!hook.log().contains("may have stayed"), "{}", hook.log());
    }
}

#[test]
fn last_gateway_stops_and_names_its_port() {
    let mut cloud = Cloud::with_port(&[(ID, 9)]);
    let log = cloud.wait_for_stop(cloud.pre_stop("ovs-vswitchd").start());

    let cause = "without any gateway: lr0-p0";
    assert!(log.contains(cause), "{log}");
    wait_for_message(&cloud.world, NODE, &["stops before", cause]);
}

#[rstest]
#[case::agent("the agent does not answer", |cloud: &mut Cloud| {
    cloud.world.node_mut(NODE).agent = None;
})]
#[case::controller("the controller does not answer", |cloud: &mut Cloud| {
    cloud.world.controllers.clear();
})]
#[case::ovn_controller("ovn-controller is not running", |cloud: &mut Cloud| {
    cloud.world.node_mut(NODE).ovn_controller = None;
})]
fn stops_without(#[case] cause: &str, #[case] remove: fn(&mut Cloud)) {
    let mut cloud = Cloud::with_successor();
    remove(&mut cloud);
    let hook = cloud.pre_stop("ovs-vswitchd");
    let log = cloud.wait_for_stop(hook.timers(&[SHORT_RESPONSE_TIMEOUT]).start());
    assert!(log.contains(cause), "{log}");

    cloud.start_agent();
    let agent = cloud.world.node(NODE).agent.as_ref().unwrap();
    poll_until_true("the agent to log it", DEFAULT_TIMEOUT, || {
        agent.log().contains(cause)
    });
}

#[test]
fn stops_if_the_controller_dies_during_the_move() {
    let mut cloud = Cloud::with_successor();
    let hook = cloud.pre_stop("ovs-vswitchd");
    let hook = hook.timers(&[SHORT_RESPONSE_TIMEOUT]).start();
    wait_lowered(&cloud.world, ID);
    cloud.world.controllers.clear();

    let log = cloud.wait_for_stop(hook);
    assert!(log.contains("the controller does not answer"), "{log}");
}

#[test]
fn stops_at_the_move_timeout() {
    let mut cloud = Cloud::with_successor();
    let hook = cloud.pre_stop("ovs-vswitchd").arg("--move-timeout=1");
    let log = cloud.wait_for_stop(hook.start());
    assert!(log.contains("--move-timeout has expired"), "{log}");
}

#[test]
fn pod_becomes_ready_once_and_stays_ready() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.start_agent();
    cloud.wait_for_readiness("200");

    let remote = "external_ids:ovn-remote=\"tcp:127.0.0.1:1\"";
    cloud.world.node(NODE).vsctl(&["set", "open", ".", remote]);
    cloud.wait_node_condition("ControllerReady", &["False"]);
    cloud.wait_for_readiness("200");
    cloud.start_agent();
    cloud.wait_for_readiness("200");

    cloud.replace_pod("next", "");
    cloud.wait_for_readiness("not connected to the Southbound database\n503");
}

#[test]
fn baseline_survives_a_reboot() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    let uplink = "add-br br-ex -- add-port br-ex eth1 -- set interface eth1 type=dummy";
    let mapping = "set open . external_ids:ovn-bridge-mappings=physnet1:br-ex";
    cloud.replace_pod("first", &format!("{uplink} -- {mapping}"));
    cloud.world.wait_gateway(NODE);
    poll_until("the copy of the baseline", DEFAULT_TIMEOUT, || {
        let copy = &cloud.world.chassis_node(NODE).unwrap()["status"]["baseline"];
        let has_uplink = copy["signals"].to_string().contains(r#"hasUplink\":true"#);
        has_uplink.then_some(()).ok_or(copy.clone())
    });
    let reboot = |cloud: &mut Cloud, uid, commands| {
        cloud.world.node_mut(NODE).agent = None;
        for file in ["baseline", "ready"] {
            let _ = std::fs::remove_file(cloud.world.node(NODE).run_dir.join(file));
        }
        cloud.replace_pod(uid, commands);
    };

    // The second reboot is that of a node at which the rollout has stopped.
    for commands in ["del-port eth1", ""] {
        reboot(&mut cloud, "typo", commands);
        cloud.wait_for_readiness("on the node\n503");
    }

    // The template of this pod has worked, so the fault is the node's own.
    reboot(&mut cloud, "first", "");
    cloud.wait_for_readiness("200");
}

#[rstest]
#[case::wrong_name("physnet")]
#[case::empty_entry(",physnet1")]
fn new_pod_is_ready_once_everything_works_again(#[case] typo: &str) {
    let map = |network| format!("set open . external_ids:ovn-bridge-mappings={network}:br-ex");
    let has_uplink = |baseline: &str| baseline.contains(r#""hasUplink":true"#);
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.list_physnet1();
    let uplink = "add-br br-ex -- add-port br-ex eth1 -- set interface eth1 type=dummy";
    cloud.replace_pod("first", &format!("{uplink} -- {}", map("physnet1")));
    cloud.world.wait_gateway(NODE);
    cloud.wait_for_baseline(has_uplink);

    cloud.replace_pod("typo", &map(typo));
    let loss = "physnet1:br-ex is no longer in ovn-bridge-mappings";
    cloud.wait_node_condition("ControllerReady", &["False", "Regression", loss]);
    cloud.wait_for_readiness("on the node\n503");
    assert_command(&cloud.world, "status", 1, &[loss]);

    cloud.replace_pod(
        "second-typo",
        &format!("del-port eth1 -- {}", map("physnet1")),
    );
    cloud.wait_node_condition("ControllerReady", &["physnet1 lost its uplink"]);
    cloud.replace_pod(
        "undone",
        "add-port br-ex eth1 -- set interface eth1 type=dummy",
    );
    cloud.wait_for_readiness("200");

    cloud.replace_pod("intended", "del-port eth1");
    cloud.wait_node_condition("ControllerReady", &["physnet1 lost its uplink"]);
    std::fs::remove_file(cloud.world.node(NODE).run_dir.join("baseline")).unwrap();
    cloud.wait_for_readiness("200");

    cloud.wait_for_baseline(|baseline| baseline.contains(r#""hasUplink":false"#));
    cloud.replace_pod("old-fault", "");
    cloud.wait_for_readiness("200");
}

#[test]
fn only_the_next_pod_may_drop_a_network_that_left_the_list() {
    let is_listed = |baseline: &str| baseline.contains(r#""listedNetworks":{"physnet1""#);
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.list_physnet1();
    let mapping = "add-br br-ex -- set open . external_ids:ovn-bridge-mappings=physnet1:br-ex";
    cloud.replace_pod("first", mapping);
    cloud.wait_for_baseline(is_listed);

    cloud.world.node_mut(NODE).agent = None;
    patch_spec(&cloud.world, json!({"bridgeMappings": []}));
    poll_until_true("the node's spec to follow", DEFAULT_TIMEOUT, || {
        let node = cloud.world.chassis_node(NODE).unwrap();
        !node["spec"].to_string().contains("physnet1")
    });
    cloud.replace_pod("first", "set open . external_ids:ovn-transport-zones=zone");
    cloud.wait_for_baseline(|baseline| baseline.contains("ovn-transport-zones"));
    cloud.wait_for_baseline(is_listed);

    cloud.replace_pod("next", "");
    cloud.wait_for_baseline(|baseline| baseline.contains(r#""listedNetworks":{}"#));
}

#[test]
fn pod_that_moves_one_bridge_to_another_datapath_is_held_back() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.world.central.nbctl(&Vec::from_iter(
        "ls-add public -- lsp-add public vm1 -- lsp-add public wire -- \
         set Logical_Switch_Port wire type=localnet options:network_name=physnet1"
            .split_whitespace(),
    ));
    cloud.replace_pod(
        "first",
        "add-br br-ex -- set open . external_ids:ovn-bridge-mappings=physnet1:br-ex -- \
         --may-exist add-br br-int -- \
         add-port br-int vm1 -- set interface vm1 type=dummy external_ids:iface-id=vm1",
    );
    cloud.wait_for_baseline(|baseline| baseline.contains(r#""hasPatchPort":true"#));

    cloud.replace_pod("userspace", "set bridge br-ex datapath_type=netdev");
    cloud.wait_node_condition("ControllerReady", &["Regression", "datapath_type"]);
}

#[test]
fn pod_in_which_all_workloads_fail_is_held_back() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    let mut plug = Vec::new();
    cloud.world.central.nbctl(&["ls-add", "tenant"]);
    for name in ["vm1", "vm2"] {
        cloud.world.central.nbctl(&["lsp-add", "tenant", name]);
        plug.push(format!(
            "add-port br-int {name} -- set interface {name} type=dummy \
             external_ids:iface-id={name}"
        ));
    }
    cloud.replace_pod(
        "first",
        &format!("--may-exist add-br br-int -- {}", plug.join(" -- ")),
    );
    cloud.wait_for_baseline(|baseline| baseline.contains(r#"{"vm1":true,"vm2":true}"#));

    // The switch has no such devices, as in a pod without `hostNetwork`.
    let unplug = "set interface vm1 type=dpdk -- set interface vm2 type=dpdk";
    cloud.replace_pod("broken", unplug);
    cloud.wait_node_condition("ControllerReady", &["Regression", "such as vm1"]);
}

#[test]
fn port_leaves_a_gateway_without_its_network_until_that_is_mapped() {
    let cloud = Cloud::with_successor();
    let world = &cloud.world;
    connect_to_physnet1(world);
    cloud.map_physnet1(OTHER);

    let cause = "its ovn-bridge-mappings lack physical network physnet1";
    wait_lowered(world, ID);
    wait_for_message(world, NODE, &["has stopped forwarding", cause]);
    bind_port(world, "lr0-p0", OTHER);

    wait_for_message(world, NODE, &["do not move for now", cause]);
    assert_eq!(priorities(world, ID), [0]);
    cloud.map_physnet1(ID);
    wait_restored(world, ID, &[9]);
}

#[test]
fn port_that_no_gateway_can_serve_is_reported() {
    let mut cloud = Cloud::with_successor();
    cloud.world.use_timer(CLAIM_TIMEOUT);
    cloud.world.restart_controller();
    connect_to_physnet1(&cloud.world);
    cloud.list_physnet1();

    let world = &cloud.world;
    world.wait_condition_message("GatewaysReady", "False", "PortsUnavailable", &["lr0-p0"]);
    assert_eq!(priorities(world, ID), [9]);
}

#[test]
fn other_ports_return_to_a_gateway_that_lacks_one_network() {
    let cloud = Cloud::with_successor();
    let world = &cloud.world;
    world.seed_gateway_ports("lr1", 1, &[(ID, 8), (OTHER, 6)]);
    bind_port(world, "lr1-p0", ID);
    let park = spawn_in_namespace(world, &format!("park {NODE}"));
    let wait_for_priorities = |expected: [i64; 2]| {
        poll_until("the priorities", DEFAULT_TIMEOUT, || {
            let mut actual = priorities(world, ID);
            actual.sort();
            (actual == expected)
                .then_some(())
                .ok_or(format!("{actual:?}"))
        });
    };
    wait_for_priorities([0, 8]);
    bind_port(world, "lr0-p0", OTHER);
    wait_for_priorities([0, 0]);
    bind_port(world, "lr1-p0", OTHER);
    assert_exit(park, 0, &["parked"]);

    connect_to_physnet1(world);
    cloud.map_physnet1(OTHER);
    let unpark = spawn_in_namespace(world, &format!("unpark {NODE}"));
    wait_for_priorities([0, 8]);
    bind_port(world, "lr1-p0", ID);
    assert_exit(unpark, 1, &["lack physical network physnet1"]);
    wait_for_priorities([0, 8]);
}
