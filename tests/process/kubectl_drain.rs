//! The real `kubectl drain`, with Kubernetes' disruption controller and garbage collector.

use ovn_chassis_controller::resources::drain_blocker;
use serde_json::{Value, json};
use test_support::daemon::{Daemon, DaemonCommand};
use test_support::kube_api::{DISRUPTION_BUDGET, EVENT, NODE, OVN_CHASSIS, POD, RESOURCE_QUOTA};
use test_support::proxy::ProxyMode;
use test_support::timers::{LAST_REPLICA_TIMEOUT, Timer};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, SYSTEM_NAMESPACE, World};
use test_support::{binaries, logs, poll_until, poll_until_true};

use crate::chart::{CHART, helm};
use crate::cluster_policies::forbid_creation;
use crate::confinement::IMAGE_VALUES;
use crate::cordon::{gateway_pair, wait_for_reason};
use crate::gateways::{bind_port, patch_spec};
use crate::make_before_break::wait_lowered;

const A: &str = "node-a";
const B: &str = "node-b";

/// Two gateways and the chart. [`A`] hosts the port `lr0-p0`, and [`B`] is its successor.
struct Cluster {
    _controller_manager: Daemon,
    world: World,
    a: String,
    b: String,
}

impl Cluster {
    fn new(test: &str) -> Self {
        let (mut world, [a, b]) = gateway_pair(test, [A, B], json!({}));
        world.control_plane.discard_on_drop = true;
        let adopt = [
            CHART,
            "--install",
            "--take-ownership",
            "--force-conflicts",
            IMAGE_VALUES,
        ];
        helm(&world.control_plane, "upgrade", &adopt).unwrap();

        let controller_manager = client_command(&world, "kube-controller-manager", "manager")
            .args(["--controllers=disruption,garbagecollector"])
            .args(["--leader-elect=false", "--secure-port=0"])
            .start();
        let cluster = Self {
            _controller_manager: controller_manager,
            world,
            a,
            b,
        };
        let restricted = "pod-security.kubernetes.io/enforce=restricted";
        cluster.kubectl(&["label", "namespace", SYSTEM_NAMESPACE, restricted]);
        cluster.wait_for_blocker(A);
        cluster.wait_for_blocker(B);
        cluster
    }

    fn kubectl(&self, arguments: &[&str]) -> String {
        self.world.control_plane.kubectl(arguments).unwrap()
    }

    fn set_drain_spec(&self, drain: Value) {
        patch_spec(&self.world, json!({"drain": drain}));
    }

    fn blocker(&self, node: &str) -> Option<Value> {
        self.world
            .kube
            .get(POD, SYSTEM_NAMESPACE, &drain_blocker::name(node))
    }

    #[track_caller]
    fn wait_for_blocker(&self, node: &str) {
        poll_until_true("a running blocker", DEFAULT_TIMEOUT, || {
            self.blocker(node)
                .is_some_and(|pod| pod["status"]["phase"] == "Running")
        });

        let kube = &self.world.kube;
        let name = drain_blocker::name(node);
        poll_until_true("the disruption controller", DEFAULT_TIMEOUT, || {
            let budget = kube.get(DISRUPTION_BUDGET, SYSTEM_NAMESPACE, &name);
            budget.is_some_and(|budget| budget["status"]["currentHealthy"] == 1)
        });
    }

    /// The selector skips the chassis pods, which have no DaemonSet here.
    fn start_drain(&self, node: &str) -> Daemon {
        client_command(&self.world, "kubectl", node)
            .args(["drain", node, "--ignore-daemonsets"])
            .arg("--pod-selector=app.kubernetes.io/managed-by")
            .start()
    }

    /// Starts a drain of [`A`], whose only successor has been drained before.
    fn start_blocked_drain(&self) -> Daemon {
        assert_finishes(self.start_drain(B));
        let drain = self.start_drain(A);
        wait_for_reason(&self.world, A, "Parked", "PortsNotMovable");
        self.assert_waits(&drain);
        drain
    }

    /// Asserts that an eviction is refused after the controller has seen the current state.
    #[track_caller]
    fn assert_waits(&self, drain: &Daemon) {
        self.wait_reconciled();
        let refusal = "would violate the pod's disruption budget";
        let count = drain.log().matches(refusal).count();
        logs::wait_for_count(refusal, count + 1, || drain.log());
    }

    #[track_caller]
    fn wait_reconciled(&self) {
        let controller = self.world.controllers.last().unwrap();
        logs::wait_for_next_run("drain blockers reconciled", || controller.log());
    }

    /// Waits for an event about a `kind` that contains `text`, and returns its message.
    #[track_caller]
    fn wait_for_event(&self, kind: &str, reason: &str, text: &str) -> String {
        poll_until(reason, DEFAULT_TIMEOUT, || {
            let mut events = self.world.kube.list(EVENT, "", "");
            events.retain(|event| event["reason"] == reason);
            events.retain(|event| event["involvedObject"]["kind"] == kind);
            let mut messages = events.iter().filter_map(|event| event["message"].as_str());
            let message = messages.find(|message| message.contains(text));
            message.map(str::to_owned).ok_or(json!(events))
        })
    }

    #[track_caller]
    fn wait_for_missing_blocker(&self, cause: &str) {
        let (condition, reason) = ("GatewaysReady", "DrainBlockerMissing");
        self.world
            .wait_condition_message(condition, "False", reason, &[A, cause]);
    }

    #[track_caller]
    fn wait_for_no_blockers(&self) {
        poll_until_true("the blockers to be deleted", DEFAULT_TIMEOUT, || {
            let budgets = self.world.kube.list(DISRUPTION_BUDGET, "", "");
            budgets.is_empty() && self.blocker(A).is_none() && self.blocker(B).is_none()
        });
    }

    /// Sends SIGTERM to the controller, and waits until it has decided to stay.
    fn evict_last_replica(&self) {
        let controller = self.world.controllers.last().unwrap();
        controller.request_termination();
        logs::wait_for_count("no other replica is scheduled", 1, || controller.log());
    }
}

fn client_command(world: &World, tool: &str, log_name: &str) -> DaemonCommand {
    DaemonCommand::new(log_name, binaries::tool(tool), world.dir.path())
        .path_arg("--kubeconfig", &world.control_plane.admin_kubeconfig)
        .path_env("HOME", world.dir.path())
}

#[track_caller]
fn assert_finishes(mut process: Daemon) {
    assert!(process.wait(DEFAULT_TIMEOUT).success(), "{}", process.log());
}

#[test]
fn waits_for_a_successor_and_for_the_ports() {
    let mut cluster = Cluster::new("evict");
    let drain = cluster.start_blocked_drain();

    cluster.kubectl(&["uncordon", B]);
    cluster.world.make_healthy(B);
    wait_lowered(&cluster.world, &cluster.a);
    cluster.assert_waits(&drain);

    bind_port(&cluster.world, "lr0-p0", &cluster.b);
    assert_finishes(drain);

    cluster.wait_for_blocker(B);
    helm(&cluster.world.control_plane, "uninstall", &[]).unwrap();
    cluster.wait_for_no_blockers();
}

#[test]
fn event_says_why_and_how_to_go_on() {
    let cluster = Cluster::new("evict-event");
    let drain = cluster.start_blocked_drain();
    let cause = "no other gateway can take: lr0-p0";
    cluster.wait_for_event("Node", "DrainBlocked", cause);
    let message = cluster.wait_for_event("Pod", "DrainBlocked", cause);

    cluster
        .world
        .central
        .southbound
        .set_proxy_mode(ProxyMode::Cut);
    cluster.wait_for_event("Pod", "DrainBlocked", "cannot determine");
    cluster.assert_waits(&drain);

    let (_, command) = message.split_once("run: kubectl ").unwrap();
    let (command, _) = command.split_once(')').unwrap();
    cluster.kubectl(&Vec::from_iter(command.split(' ')));
    assert_finishes(drain);
    cluster.wait_reconciled();
    assert_eq!(cluster.blocker(A), None);
    cluster.wait_for_missing_blocker("gets none while it is cordoned");
}

#[test]
fn pending_blocker_is_reported() {
    let (mut world, _) = gateway_pair("evict-pending", [A, B], json!({}));
    world.set_blockers_running(false);
    let name = drain_blocker::name(A);
    poll_until_true("the blocker", DEFAULT_TIMEOUT, || {
        world.kube.get(POD, SYSTEM_NAMESPACE, &name).is_some()
    });
    world.kube.delete(POD, SYSTEM_NAMESPACE, &name);

    let fragments = [A, "kubectl describe pod", &name];
    world.wait_condition_message("GatewaysReady", "False", "DrainBlockerMissing", &fragments);

    world.set_blockers_running(true);
    for node in [A, B] {
        world.make_healthy(node);
    }
    world.wait_condition("GatewaysReady", "True", "PortsAvailable");
}

#[test]
fn port_without_another_gateway_obeys_last_gateway() {
    let cluster = Cluster::new("evict-last");
    let world = &cluster.world;
    world.seed_gateway_ports("lr1", 1, &[(&cluster.b, 9)]);
    bind_port(world, "lr1-p0", &cluster.b);

    let drain = cluster.start_drain(B);
    cluster.wait_for_event("Pod", "DrainBlocked", "can take: lr1-p0");
    cluster.assert_waits(&drain);

    cluster.set_drain_spec(json!({"lastGateway": "Proceed"}));
    assert_finishes(drain);

    // A single gateway has nothing to wait for.
    cluster.set_drain_spec(json!({"lastGateway": null}));
    world.kube.delete(NODE, "", B);
    cluster.wait_for_no_blockers();
}

/// Neutron's BGP plugin connects its main router to a router on each chassis in this way.
#[test]
fn port_that_is_tied_to_its_chassis_blocks_no_drain() {
    let cluster = Cluster::new("evict-bgp");
    let (world, b) = (&cluster.world, &cluster.b);
    let commands = format!(
        "lr-add main -- lrp-add main to-b 02:00:00:00:0b:01 fe80::1/64 peer=to-main \
         -- --id=@row create ha_chassis chassis_name={b} priority=10 \
         -- --id=@group create ha_chassis_group name=bgp-b ha_chassis=@row \
         -- set logical_router_port to-b ha_chassis_group=@group"
    );
    world.central.nbctl(&Vec::from_iter(commands.split(' ')));
    bind_port(world, "to-b", b);
    assert_finishes(cluster.start_drain(B));

    cluster.kubectl(&["uncordon", B]);
    cluster.wait_for_blocker(B);
    world.central.nbctl(&["lr-del", "lr0"]);
    cluster.wait_for_no_blockers();
    world.label(B, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(B);
}

#[test]
fn row_of_a_chassis_that_no_longer_exists_is_no_other_gateway() {
    let cluster = Cluster::new("evict-stale");
    let world = &cluster.world;
    cluster.set_drain_spec(json!({"lastGateway": "Proceed"}));
    world.seed_gateway_ports("lr1", 1, &[(&cluster.b, 9), ("removed", 5)]);
    world.seed_gateway_ports("lr2", 1, &[(&cluster.b, 9), (&cluster.a, 5)]);
    for port in ["lr1-p0", "lr2-p0"] {
        bind_port(world, port, &cluster.b);
    }

    // One of our gateways counts even without a Chassis row, as during a reboot.
    world.central.sbctl(&["chassis-del", &cluster.a]);
    let drain = cluster.start_drain(B);
    cluster.wait_for_event("Pod", "DrainBlocked", "can take: lr1-p0, lr2-p0");
    cluster.assert_waits(&drain);

    world.central.nbctl(&["lr-del", "lr2"]);
    assert_finishes(drain);

    // A gateway with no other than such peers has nothing to wait for.
    cluster.kubectl(&["uncordon", B]);
    cluster.wait_for_blocker(B);
    world.central.nbctl(&["lr-del", "lr0"]);
    cluster.wait_for_no_blockers();
}

#[test]
fn dead_node_does_not_block() {
    let mut cluster = Cluster::new("evict-dead");
    cluster.world.make_healthy(A);
    let drain = cluster.start_blocked_drain();

    // Only the kubelet has failed.
    let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    cluster.world.kube.merge_status(NODE, "", A, status);
    cluster.assert_waits(&drain);

    cluster.world.controllers[0].kill();
    cluster
        .world
        .use_timer(Timer::new("HEARTBEAT_TIMEOUT", 500));
    cluster.world.start_controller(&[], &[]);
    assert_finishes(drain);
}

#[test]
fn last_replica_finishes_the_move() {
    let mut cluster = Cluster::new("evict-replica");
    let drain = cluster.start_drain(A);
    wait_lowered(&cluster.world, &cluster.a);

    cluster.evict_last_replica();
    cluster.assert_waits(&drain);

    bind_port(&cluster.world, "lr0-p0", &cluster.b);
    assert_finishes(drain);
    assert_finishes(cluster.world.controllers.remove(0));
    cluster.wait_for_no_blockers();
}

#[test]
fn only_the_last_replica_ends_the_wait() {
    let mut cluster = Cluster::new("evict-leader");
    let kube = cluster.world.kube.clone();
    let labels = json!({
        "app.kubernetes.io/name": "ovn-chassis",
        "app.kubernetes.io/component": "controller",
    });
    let spec = cluster.blocker(B).unwrap()["spec"].take();
    let replica = json!({"metadata": {"name": "replica-1", "labels": labels}, "spec": spec});
    kube.create(POD, SYSTEM_NAMESPACE, replica);
    let drain = cluster.start_blocked_drain();

    cluster.world.controllers[0].terminate(DEFAULT_TIMEOUT);
    cluster.world.use_timer(LAST_REPLICA_TIMEOUT);
    cluster.world.start_controller(&[], &[]);
    cluster.assert_waits(&drain);

    cluster.evict_last_replica();
    assert_finishes(drain);
}

#[test]
fn blockers_exist_while_a_cordon_moves_ports() {
    let cluster = Cluster::new("evict-objects");
    let kube = cluster.world.kube.clone();
    let failed = json!({"phase": "Failed"});
    kube.merge_status(POD, SYSTEM_NAMESPACE, &drain_blocker::name(A), failed);
    cluster.wait_for_blocker(A);

    cluster.set_drain_spec(json!({"onCordon": "Ignore"}));
    cluster.wait_for_no_blockers();

    forbid_creation(
        &cluster.world,
        SYSTEM_NAMESPACE,
        "none",
        DISRUPTION_BUDGET,
        json!({}),
    );
    cluster.set_drain_spec(json!({"onCordon": null}));
    cluster.wait_for_event("Node", "DrainBlockerFailed", "exceeded quota");
    cluster.wait_for_missing_blocker("exceeded quota");
    kube.delete(RESOURCE_QUOTA, SYSTEM_NAMESPACE, "none");
    cluster.wait_for_blocker(A);

    // This suspends the OVNChassis.
    patch_spec(&cluster.world, json!({"fabric": {}}));
    cluster.wait_for_no_blockers();

    patch_spec(&cluster.world, json!({"fabric": null}));
    cluster.wait_for_blocker(A);
    kube.delete(
        OVN_CHASSIS,
        &cluster.world.namespace,
        &cluster.world.chassis,
    );
    cluster.wait_for_no_blockers();
}

#[test]
fn pause_runs_until_it_is_terminated() {
    let directory = tempfile::tempdir().unwrap();
    let mut pause = DaemonCommand::new("pause", binaries::ovn_chassis(), directory.path())
        .args(["pause", "--", "explanation"])
        .start();
    logs::wait_for_count("explanation", 1, || pause.log());

    pause.assert_running();
    assert!(pause.terminate(DEFAULT_TIMEOUT).success());
}
