//! The user-facing subcommands: their output and exit status.

use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use test_support::binaries::{ovn_chassis, tool};
use test_support::central::Topology;
use test_support::kube_api::{NODE, OVN_CHASSIS};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::cordon::wait_for_ports;
use crate::gateways::bind_port;
use crate::make_before_break::{move_ports, priorities, wait_lowered};

/// Starts the binary. Backtraces are enabled to check that errors still take one line.
pub fn spawn(world: &World, args: &str) -> Child {
    Command::new(ovn_chassis())
        .args(args.split(' '))
        .env("KUBECONFIG", &world.control_plane.admin_kubeconfig)
        .env("RUST_BACKTRACE", "1")
        .envs(world.timers.iter().map(|timer| timer.variable()))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

pub fn spawn_in_namespace(world: &World, args: &str) -> Child {
    spawn(world, &format!("{args} -n {}", world.namespace))
}

/// Returns the exit status, and standard output followed by standard error.
pub fn wait_for_output(child: Child) -> (i32, String) {
    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    (output.status.code().unwrap(), stdout + &stderr)
}

/// Runs the command in the world's namespace, and checks its exit status and output.
#[track_caller]
pub fn assert_command(world: &World, args: &str, code: i32, expected: &[&str]) -> String {
    assert_exit(spawn_in_namespace(world, args), code, expected)
}

#[track_caller]
pub fn assert_exit(child: Child, code: i32, expected: &[&str]) -> String {
    let (status, output) = wait_for_output(child);
    assert_eq!(status, code, "{output}");
    for fragment in expected {
        assert!(output.contains(fragment), "{fragment:?} not in {output}");
    }
    output
}

/// Creates two gateways. The first hosts the port `lr0-p0`, and the second is its successor.
fn gateway_pair(test: &str, nodes: [&str; 2]) -> (World, [String; 2]) {
    let world = World::ready(test, Topology::default().without_northd(), &nodes, &nodes);
    let ids = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&ids[0], &ids[1]]);
    world.seed_gateway_ports("lr0", 1, &[(&ids[0], 9), (&ids[1], 3)]);
    bind_port(&world, "lr0-p0", &ids[0]);
    (world, ids)
}

fn fetch_label(world: &World, node: &str, label: &str) -> Value {
    world.kube.get(NODE, "", node).unwrap()["metadata"]["labels"][label].clone()
}

#[test]
fn status_fails_without_the_databases() {
    let topology = Topology::default().without_northd();
    let mut world = World::ready("no-central", topology, &["isolated-a"], &[]);
    world.wait_applied("isolated-a");
    world.make_healthy("isolated-a");

    world.write_central_status(false);
    world.wait_condition("CentralReady", "False", "CentralNotReady");
    let expected = ["CentralNotReady", "cannot use its databases"];
    assert_command(&world, "status", 1, &expected);
}

#[test]
fn status_fails_without_a_controller() {
    let topology = Topology::default().without_northd();
    let mut world = World::ready("no-leader", topology, &["leaderless-a"], &[]);
    world.wait_applied("leaderless-a");
    world.make_healthy("leaderless-a");
    assert_command(&world, "status", 0, &[]);

    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    let expected = ["leaderless-a", "no controller is running", "may be stale"];
    assert_command(&world, "status", 1, &expected);

    // A leader that is killed does not release its Lease.
    world.start_controller(&["--lease-duration-seconds", "5"], &[]);
    world.wait_reconciled();
    assert_command(&world, "status", 0, &[]);
    world.controllers[1].kill();
    poll_until_true("the Lease to expire", DEFAULT_TIMEOUT, || {
        let (_, output) = wait_for_output(spawn_in_namespace(&world, "status"));
        output.contains("no controller is running")
    });
}

#[test]
fn drain_and_undrain() {
    let mut world = World::ready(
        "by-command",
        Topology::default().without_northd(),
        &["command-a"],
        &["command-a"],
    );
    let id = world.recorded_system_id("command-a");
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2), ("foreign", 1)]);

    assert_command(
        &world,
        "drain command-a --gateway-only",
        0,
        &["node/command-a evacuated"],
    );
    assert_eq!(
        world.node_status("command-a").unwrap()["gatewayEvacuated"],
        json!(true)
    );
    assert_eq!(world.central.gateway_rows(), ["foreign", "foreign"]);
    assert_command(
        &world,
        "drain command-a --gateway-only",
        0,
        &["node/command-a already evacuated"],
    );
    assert_command(&world, "drain command-a", 0, &["node/command-a drained"]);
    assert!(world.node_status("command-a").is_none());
    assert_eq!(world.central.chassis_names(), ["foreign"]);

    let expected = ["node/command-a already drained from", " at 20"];
    assert_command(&world, "drain command-a", 0, &expected);

    // Both roles are restored, because the drain removed both.
    let undrain = spawn_in_namespace(&world, "undrain command-a");
    poll_until_true("the gateway label", DEFAULT_TIMEOUT, || {
        fetch_label(&world, "command-a", GATEWAY_LABEL) == "true"
    });
    world.start_agent("command-a");
    world.wait_gateway("command-a");
    assert_command(
        &world,
        "status",
        1,
        &["command-a  gateway", "1 node not ready", "command-a: "],
    );
    world.wait_applied("command-a");
    world.make_healthy("command-a");
    assert_exit(
        undrain,
        0,
        &["node/command-a undrained", "once the CMS assigns ports"],
    );
    assert_command(
        &world,
        "status command-a",
        0,
        &["command-a  gateway  Active  yes"],
    );
    assert_command(&world, "status -o wide", 0, &["SYSTEM-ID", &id]);
    let (_, output) = wait_for_output(spawn_in_namespace(&world, "status -o json"));
    let reported: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(reported[0]["systemID"], json!(id), "{reported}");
    assert_eq!(reported[0]["ready"], true, "{reported}");

    // A closed pipe does not abort the drain.
    world.start_agent("command-a");
    let line = format!(
        "set -o pipefail; '{}' drain command-a -n {} | true",
        ovn_chassis().display(),
        world.namespace
    );
    let mut command = Command::new("bash");
    command
        .args(["-c", &line])
        .env("KUBECONFIG", &world.control_plane.admin_kubeconfig);
    assert!(command.status().unwrap().success());
    assert!(world.node_status("command-a").is_none());
}

#[test]
fn drain_fails_if_label_is_restored() {
    let (world, _) = gateway_pair("canceled", ["canceled-a", "canceled-b"]);
    // The port never fails over, so the drain keeps waiting.
    let drain = spawn_in_namespace(&world, "drain canceled-a");
    poll_until("the drain to start", DEFAULT_TIMEOUT, || {
        let record = world.node_status("canceled-a").unwrap_or_default();
        if record["reason"] == "MovingTraffic" {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
    assert_command(
        &world,
        "park canceled-a",
        1,
        &["ovn-chassis drain canceled-a --gateway-only"],
    );

    world.label("canceled-a", &[(GATEWAY_LABEL, Some("true"))]);
    assert_exit(
        drain,
        1,
        &["canceled-a: another client restored its gateway label"],
    );
}

#[test]
fn wrong_arguments_print_one_line() {
    let world = World::ready(
        "mistyped",
        Topology::default().without_northd(),
        &["mistyped-a"],
        &[],
    );
    let namespace = &world.namespace;
    // This node is not a chassis and was never drained.
    world.create_node_object("mistyped-c", false, false);
    world.label("mistyped-c", &[("rack", Some("c"))]);

    for (args, code, expected) in [
        (
            format!("undrain -l rack=c -n {namespace}"),
            0,
            "node/mistyped-c skipped: not a chassis",
        ),
        (
            format!("undrain node/mistyped-b -n {namespace}"),
            1,
            " node/mistyped-b not found",
        ),
        (
            format!("drain mistyped-b -n {namespace}"),
            1,
            "node/mistyped-b not found",
        ),
        (
            format!("undrain mistyped-b -n {namespace}"),
            1,
            "node/mistyped-b not found",
        ),
        (
            format!("drain -l x=y -n {namespace}"),
            1,
            "no Node matches the selector x=y",
        ),
        (
            format!("drain mistyped-a -n {namespace} -c none"),
            1,
            &format!("none not found in namespace {namespace}; available: {namespace}/"),
        ),
        (
            format!("undrain mistyped-a -n {namespace}-b"),
            1,
            "kubectl get ovnchassis -A",
        ),
        (
            format!("status mistyped-b -n {namespace}"),
            1,
            "node/mistyped-b is not a chassis of",
        ),
        (
            format!("ports lr9 -n {namespace}"),
            1,
            "gateway port lr9 not found",
        ),
        (
            format!("drain mistyped-a -n {namespace} --label x"),
            2,
            "label x is not in the gateway or chassis selector",
        ),
        (
            format!("drain mistyped-a -n {namespace} --gateway-only"),
            0,
            "not a gateway of",
        ),
        (
            format!("park mistyped-a -n {namespace}"),
            0,
            "not a gateway",
        ),
    ] {
        let output = assert_exit(spawn(&world, &args), code, &[expected]);
        assert_eq!(output.lines().count(), 1, "{args}: {output}");
    }

    // A second OVNChassis does not make a plain worker ambiguous.
    let mut other = world.chassis_object()["spec"].clone();
    other["nodeSelector"] = json!({"pool": "other"});
    world.kube.create(
        OVN_CHASSIS,
        namespace,
        json!({"metadata": {"name": "other"}, "spec": other}),
    );
    assert_exit(
        spawn(&world, "undrain -l rack=c"),
        0,
        &["node/mistyped-c skipped: not a chassis"],
    );

    // Usage errors.
    for args in [
        "drain",
        "drain a -l b=c",
        "drain a --timeout soon",
        "park",
        "undrain -l ",
    ] {
        assert_exit(spawn(&world, args), 2, &["error: ", "--help"]);
    }
}

#[test]
fn disruptive_drain_needs_force() {
    let mut world = World::ready(
        "disruptive",
        Topology::default().without_northd(),
        &["cut-a"],
        &["cut-a"],
    );
    let block = json!({"spec": {"drain": {"lastGateway": "Block"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, block);
    let id = world.recorded_system_id("cut-a");
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9)]);

    // The port is not bound yet, so only the controller can detect the disruption.
    assert_command(
        &world,
        "drain cut-a",
        3,
        &["1 port would be left without a gateway: lr0-p0"],
    );
    assert_eq!(
        fetch_label(&world, "cut-a", GATEWAY_LABEL),
        "true",
        "a rejected drain must not proceed later"
    );

    bind_port(&world, "lr0-p0", &id);
    wait_for_ports(&world, "cut-a", json!([{"count": 1, "ports": ["lr0-p0"]}]));
    world.stop_agent("cut-a");
    world.merge_node_status(
        "cut-a",
        json!({"workloads": 2, "workloadPorts": ["tap1", "tap2"], "internalPorts": ["o-hm0"]}),
    );
    let disruptions = [
        "1 gateway port that no other gateway can take: lr0-p0",
        "2 virtual machines (tap1, tap2)",
        "1 internal port (o-hm0)",
    ];
    assert_command(&world, "drain cut-a --dry-run", 0, &disruptions);
    assert_command(&world, "ports lr0-p0", 0, &["lr0-p0  cut-a  <none>"]);
    assert_command(&world, "drain cut-a", 3, &disruptions);
    assert_eq!(priorities(&world, &id), [9]);
    assert_eq!(fetch_label(&world, "cut-a", CHASSIS_LABEL), "true");

    world.start_agent("cut-a");
    let expected = [
        "disconnecting from node/cut-a: 1 gateway port",
        "1 port without a working gateway now: lr0-p0",
        "node/cut-a drained",
    ];
    assert_command(&world, "drain cut-a --force", 0, &expected);
    assert!(world.central.gateway_rows().is_empty());
}

#[test]
fn drain_stops_at_last_gateway() {
    let (world, [a, b]) = gateway_pair("several", ["several-a", "several-b"]);
    wait_for_ports(
        &world,
        "several-a",
        json!([{"next": "several-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    assert_command(
        &world,
        "drain several-a several-b --dry-run",
        0,
        &[
            "would move 1 gateway port to several-b, which is also drained",
            "would move the ports it takes over from several-a",
        ],
    );

    let drain = spawn_in_namespace(&world, &format!("drain -l {GATEWAY_LABEL}=true"));
    wait_lowered(&world, &a);
    bind_port(&world, "lr0-p0", &b);
    let expected = [
        "node/several-a drained",
        "several-b: 1 gateway port that no other",
        "undrain several-a",
    ];
    assert_exit(drain, 3, &expected);
    assert_eq!(world.central.gateway_rows(), [b]);
    assert_eq!(fetch_label(&world, "several-b", GATEWAY_LABEL), "true");
}

#[test]
fn park_survives_interruptions() {
    let (mut world, [a, b]) = gateway_pair("parked", ["parked-a", "parked-b"]);
    wait_for_ports(
        &world,
        "parked-a",
        json!([{"next": "parked-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    assert_command(
        &world,
        "ports",
        0,
        &["PORT    NODE      SUCCESSOR", "lr0-p0  parked-a  parked-b"],
    );

    let expected = [
        "parked-a: MovingTraffic",
        "To resume, run the same command again",
        "To undo, run: ovn-chassis unpark parked-a -n ",
    ];
    assert_command(&world, "park parked-a --timeout 2s", 124, &expected);

    // Remove the annotation, so that its return shows that the next command has started.
    let annotation = "ovn.openstack.c5c3.io/park";
    world.kube.merge(
        NODE,
        "",
        "parked-a",
        json!({"metadata": {"annotations": {annotation: null}}}),
    );
    let park = spawn_in_namespace(&world, "park parked-a");
    poll_until_true("the annotation", DEFAULT_TIMEOUT, || {
        let node = world.kube.get(NODE, "", "parked-a").unwrap();
        node["metadata"]["annotations"][annotation] == "true"
    });
    kill(Pid::from_raw(park.id() as i32), Signal::SIGINT).unwrap();
    assert_exit(
        park,
        130,
        &["interrupted", "To undo, run: ovn-chassis unpark parked-a"],
    );

    bind_port(&world, "lr0-p0", &b);
    assert_command(&world, "park parked-a", 0, &["node/parked-a parked"]);
    // Rebooting the second gateway now would disconnect the port.
    assert_command(
        &world,
        "park parked-b",
        3,
        &["parked-b: Parked", "no other gateway can take: lr0-p0"],
    );

    for node in ["parked-a", "parked-b"] {
        world.make_healthy(node);
    }
    let unpark = spawn_in_namespace(&world, "unpark parked-a parked-b");
    move_ports(&world, &["lr0-p0"], &a);
    assert_exit(
        unpark,
        0,
        &["node/parked-a unparked", "node/parked-b unparked"],
    );
    assert_eq!(priorities(&world, &a), [9]);
    assert_eq!(priorities(&world, &b), [3]);
}

#[test]
fn drain_reports_orphaned_node() {
    let (world, [a, _]) = gateway_pair("orphaned", ["orphaned-a", "orphaned-b"]);
    let drain = spawn_in_namespace(&world, "drain orphaned-a");
    wait_lowered(&world, &a);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    assert_exit(
        drain,
        1,
        &[
            "was deleted with deletionPolicy Orphan",
            &format!("ovn-sbctl chassis-del {a}"),
        ],
    );
    assert!(world.central.chassis_names().contains(&a));
}

/// Starts `kubectl ovn-chassis` with the world's directory on the `PATH`, and no kubeconfig.
fn spawn_plugin(world: &World, args: &[&str]) -> Child {
    let directory = world.dir.path();
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    Command::new(tool("kubectl"))
        .arg("ovn-chassis")
        .args(args)
        .env("PATH", path)
        .env("HOME", directory)
        .env_remove("KUBECONFIG")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
fn works_as_kubectl_plugin() {
    let world = World::ready(
        "plugin",
        Topology::default().without_northd(),
        &["plugin-a"],
        &[],
    );
    std::os::unix::fs::symlink(ovn_chassis(), world.dir.join("kubectl-ovn_chassis")).unwrap();
    let config = world.control_plane.admin_kubeconfig.display().to_string();

    assert_exit(
        spawn_plugin(
            &world,
            &["status", "--kubeconfig", &config, "--context", "test"],
        ),
        1,
        &["plugin-a"],
    );
    assert_exit(
        spawn_plugin(
            &world,
            &["status", "--kubeconfig", &config, "--context", "other"],
        ),
        1,
        &["other"],
    );
    let other = world.dir.join("other.kubeconfig");
    world
        .control_plane
        .kubeconfig_as(&other, "unprivileged", &[]);
    assert_exit(
        spawn_plugin(
            &world,
            &["status", "--kubeconfig", &other.display().to_string()],
        ),
        1,
        &["specify it with -n"],
    );
    assert_exit(
        spawn_plugin(&world, &["completion", "bash"]),
        0,
        &["complete -F", "--gateway-only"],
    );
}
