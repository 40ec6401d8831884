//! `ovn-chassis drain` and its kind, as a person types them.
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::cordon::get_well;
use crate::gateways::bind;
use crate::make_before_break::{priorities, wait_lowered};
use test_support::binaries::{ovn_chassis, tool};
use test_support::central::Shape;
use test_support::kube_api::{NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use test_support::until;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, SOON, World};

/// Starts the command. A machine of a developer: backtraces are asked for.
fn start(world: &World, words: &str) -> Child {
    let mut command = Command::new(ovn_chassis());
    command
        .args(words.split(' '))
        .env("KUBECONFIG", &world.lane.admin_kubeconfig)
        .env("RUST_BACKTRACE", "1");
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// The exit code, and all that it printed.
fn end(child: Child) -> (i32, String) {
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8(bytes).unwrap())
        .concat();
    (output.status.code().unwrap(), text)
}

/// Runs the command in the world's namespace, and checks its exit code and what it says.
#[track_caller]
fn typed(world: &World, words: &str, code: i32, expected: &[&str]) -> String {
    ended(
        start(world, &format!("{words} -n {}", world.namespace)),
        code,
        expected,
    )
}

#[track_caller]
fn ended(child: Child, code: i32, expected: &[&str]) -> String {
    let (ended, said) = end(child);
    assert!(
        ended == code && expected.iter().all(|words| said.contains(words)),
        "{ended} is not {code}, or {expected:?}: {said}"
    );
    said
}

/// The daemons of a node whose settings are applied run. The agent ends: it finds no datapath here.
fn make_ready(world: &mut World, node: &str) {
    world.wait_applied(node);
    world.node_mut(node).agent.as_mut().unwrap().kill();
    let condition = |kind| json!({"type": kind, "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let conditions = ["Applied", "OVSReady", "ControllerReady"].map(condition);
    world.kube.merge_status(
        OVN_CHASSIS_NODE,
        &world.namespace,
        node,
        json!({"conditions": conditions, "reportedBy": null}),
    );
}

/// Waits until the node's object tells which ports it carries, by who would take them over.
fn wait_ports(world: &World, node: &str, wanted: Value) {
    // They are written at most twice a minute.
    until(&format!("the ports of {node}"), SOON * 2, || {
        let told =
            world.chassis_node(node).unwrap_or_default()["status"]["drain"]["gatewayPorts"].clone();
        if told == wanted {
            Ok(())
        } else {
            Err(told.to_string())
        }
    });
}

/// Two gateways. The port `lr0-p0` is on the first one, and the second one is next.
fn pair(test: &str, nodes: [&str; 2]) -> (World, [String; 2]) {
    let world = World::ready(test, Shape::default().without_northd(), &nodes, &nodes);
    let ids = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&ids[0], &ids[1]]);
    world.seed_gateway_ports("lr0", 1, &[(&ids[0], 9), (&ids[1], 3)]);
    bind(&world, "lr0-p0", &ids[0]);
    (world, ids)
}

fn label(world: &World, node: &str, label: &str) -> Value {
    world.kube.get(NODE, "", node).unwrap()["metadata"]["labels"][label].clone()
}

#[test]
fn a_node_is_drained_and_put_back_by_one_command_each() {
    let mut world = World::ready(
        "by-command",
        Shape::default().without_northd(),
        &["command-a"],
        &["command-a"],
    );
    let id = world.recorded_system_id("command-a");
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2), ("foreign", 1)]);

    typed(
        &world,
        "drain command-a --gateway-only",
        0,
        &["gateway duties are evacuated: 2 Northbound rows removed"],
    );
    assert_eq!(
        world.record("command-a").unwrap()["gatewayEvacuated"],
        json!(true)
    );
    assert_eq!(world.central.gateway_rows(), ["foreign", "foreign"]);
    typed(
        &world,
        "drain command-a --gateway-only",
        0,
        &["gateway duties are evacuated already"],
    );
    typed(
        &world,
        "drain command-a",
        0,
        &[
            "deregistered and forgotten",
            "conf.db and the bridges br-int",
        ],
    );
    assert!(world.record("command-a").is_none());
    assert_eq!(world.central.chassis_names(), ["foreign"]);

    let expected = [
        "command-a: is no chassis of",
        "nothing to do. It left at 20",
        "2 Northbound rows removed",
    ];
    typed(&world, "drain command-a", 0, &expected);

    // Both roles come back, because a drain took both.
    let undrain = start(&world, &format!("undrain command-a -n {}", world.namespace));
    until("the gateway label", SOON, || {
        if label(&world, "command-a", GATEWAY_LABEL) == "true" {
            Ok(())
        } else {
            Err("no")
        }
    });
    world.wait_gateway("command-a");
    typed(
        &world,
        "status",
        1,
        &["command-a  gateway", "1 node not ready", "command-a: "],
    );
    make_ready(&mut world, "command-a");
    ended(
        undrain,
        0,
        &[
            "is ready, and its settings are applied",
            "once the CMS has given it rows",
        ],
    );
    typed(
        &world,
        "status command-a",
        0,
        &["command-a  gateway  Active  yes"],
    );
    typed(&world, "status -o wide", 0, &["SYSTEM-ID", &id]);
    let (_, said) = end(start(
        &world,
        &format!("status -o json -n {}", world.namespace),
    ));
    let told: Value = serde_json::from_str(&said).unwrap();
    assert_eq!(
        (&told[0]["systemID"], &told[0]["ready"]),
        (&json!(id), &json!(true)),
        "{told}"
    );

    // Nobody reads what it says.
    world.start_agent("command-a");
    let line = format!(
        "set -o pipefail; '{}' drain command-a -n {} | true",
        ovn_chassis().display(),
        world.namespace
    );
    let mut command = Command::new("bash");
    command
        .args(["-c", &line])
        .env("KUBECONFIG", &world.lane.admin_kubeconfig);
    assert!(command.status().unwrap().success());
    assert!(world.record("command-a").is_none());
}

#[test]
fn a_drain_ends_with_a_word_when_somebody_puts_the_label_back() {
    let (world, _) = pair("called-off", ["called-off-a", "called-off-b"]);
    // Nobody takes the port over.
    let drain = start(
        &world,
        &format!("drain called-off-a -n {}", world.namespace),
    );
    until("the drain to be under way", SOON, || {
        let record = world.record("called-off-a").unwrap_or_default();
        if record["reason"] == "MovingTraffic" {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
    typed(
        &world,
        "park called-off-a",
        1,
        &["ovn-chassis drain called-off-a --gateway-only"],
    );
    world.label("called-off-a", &[(GATEWAY_LABEL, Some("true"))]);
    ended(
        drain,
        1,
        &["called-off-a: its gateway label was put back meanwhile"],
    );
}

#[test]
fn a_name_that_is_wrong_gets_one_line_that_says_so() {
    let world = World::ready(
        "mistyped",
        Shape::default().without_northd(),
        &["mistyped-a"],
        &[],
    );
    let namespace = &world.namespace;
    // No chassis, and never drained.
    world.create_node_object("mistyped-c", false, false);
    world.label("mistyped-c", &[("rack", Some("c"))]);
    for (words, code, expected) in [
        (
            format!("undrain -l rack=c -n {namespace}"),
            0,
            "mistyped-c: skipped, it is no chassis",
        ),
        (
            format!("drain mistyped-b -n {namespace}"),
            1,
            "there is no Node mistyped-b",
        ),
        (
            format!("undrain mistyped-b -n {namespace}"),
            1,
            "there is no Node mistyped-b",
        ),
        (
            format!("drain -l x=y -n {namespace}"),
            1,
            "no Node has the labels x=y",
        ),
        (
            format!("drain mistyped-a -n {namespace} -c none"),
            1,
            &format!("none in namespace {namespace}, only {namespace}/"),
        ),
        (
            format!("undrain mistyped-a -n {namespace}-b"),
            1,
            "kubectl get ovnchassis -A",
        ),
        (
            format!("status mistyped-b -n {namespace}"),
            1,
            "node mistyped-b is no chassis of",
        ),
        (
            format!("ports lr9 -n {namespace}"),
            1,
            "no node is known to carry the gateway port lr9",
        ),
        (
            format!("drain mistyped-a -n {namespace} --label x"),
            2,
            "label x is not in the gateway or chassis selector",
        ),
        (
            format!("drain mistyped-a -n {namespace} --gateway-only"),
            0,
            "is no gateway of",
        ),
        (
            format!("park mistyped-a -n {namespace}"),
            0,
            "is no gateway",
        ),
    ] {
        let said = ended(start(&world, &words), code, &[expected]);
        assert_eq!(said.lines().count(), 1, "{words}: {said}");
    }
    // Another OVNChassis is no reason to ask which one is meant for a plain worker.
    let mut other = world.chassis_object()["spec"].clone();
    other["nodeSelector"] = json!({"pool": "other"});
    world.kube.create(
        OVN_CHASSIS,
        namespace,
        json!({"metadata": {"name": "other"}, "spec": other}),
    );
    ended(
        start(&world, "undrain -l rack=c"),
        0,
        &["mistyped-c: skipped, it is no chassis"],
    );
    for words in [
        "drain",
        "drain a -l b=c",
        "drain a --timeout soon",
        "park",
        "undrain -l ",
    ] {
        ended(start(&world, words), 2, &["error: ", "--help"]);
    }
}

#[test]
fn field41_what_would_be_cut_off_is_said_first_and_stays_unless_forced() {
    let mut world = World::ready(
        "cut-off",
        Shape::default().without_northd(),
        &["cut-a"],
        &["cut-a"],
    );
    let hold = json!({"spec": {"drain": {"lastGateway": "Hold"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, hold);
    let id = world.recorded_system_id("cut-a");
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 9)]);
    // The port is on nobody yet, so it is the controller that finds it.
    typed(
        &world,
        "drain cut-a",
        3,
        &["1 port would be left without a gateway: lr0-p0"],
    );
    assert_eq!(
        label(&world, "cut-a", GATEWAY_LABEL),
        "true",
        "what was refused is not done later"
    );
    bind(&world, "lr0-p0", &id);
    wait_ports(&world, "cut-a", json!([{"count": 1, "ports": ["lr0-p0"]}]));
    world.node_mut("cut-a").agent.as_mut().unwrap().kill();
    world.kube.merge_status(
        OVN_CHASSIS_NODE,
        &world.namespace,
        "cut-a",
        json!({"workloads": 2, "workloadPorts": ["tap1", "tap2"], "internalPorts": ["o-hm0"]}),
    );
    let cut_off = [
        "1 gateway port that no other gateway can take: lr0-p0",
        "2 virtual machines (tap1, tap2)",
        "1 internal port (o-hm0)",
    ];
    typed(&world, "drain cut-a --dry-run", 0, &cut_off);
    typed(&world, "ports lr0-p0", 0, &["lr0-p0  cut-a       nobody"]);
    typed(&world, "drain cut-a", 3, &cut_off);
    assert!(
        priorities(&world, &id) == [9] && label(&world, "cut-a", CHASSIS_LABEL) == "true",
        "nothing was changed"
    );
    world.start_agent("cut-a");
    let said = [
        "cut off: cut-a: 1 gateway port",
        "1 port without a working gateway now: lr0-p0",
        "and forgotten",
    ];
    typed(&world, "drain cut-a --force", 0, &said);
    assert!(world.central.gateway_rows().is_empty());
}

#[test]
fn several_nodes_go_one_after_the_other_and_the_last_gateway_stays() {
    let (world, [a, b]) = pair("several", ["several-a", "several-b"]);
    wait_ports(
        &world,
        "several-a",
        json!([{"next": "several-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    typed(
        &world,
        "drain several-a several-b --dry-run",
        0,
        &[
            "moves: 1 gateway port: to several-b, which is drained, too",
            "moves: what it takes over from several-a",
        ],
    );
    let drain = start(
        &world,
        &format!("drain -l {GATEWAY_LABEL}=true -n {}", world.namespace),
    );
    wait_lowered(&world, &a);
    bind(&world, "lr0-p0", &b);
    let said = [
        "several-a: deregistered and forgotten: 1 port moved to several-b",
        "several-b: 1 gateway port that no other",
        "undrain several-a",
    ];
    ended(drain, 3, &said);
    assert_eq!(world.central.gateway_rows(), [b]);
    assert_eq!(label(&world, "several-b", GATEWAY_LABEL), "true");
}

#[test]
fn a_gateway_is_parked_and_a_command_that_ends_early_says_where_it_stands() {
    let (mut world, [a, b]) = pair("parked", ["parked-a", "parked-b"]);
    wait_ports(
        &world,
        "parked-a",
        json!([{"next": "parked-b", "count": 1, "ports": ["lr0-p0"]}]),
    );
    typed(
        &world,
        "ports",
        0,
        &[
            "PORT    CARRIED BY  TAKES OVER",
            "lr0-p0  parked-a    parked-b",
        ],
    );

    let stands = [
        "parked-a: MovingTraffic",
        "To go back: ovn-chassis unpark parked-a -n ",
    ];
    typed(&world, "park parked-a --timeout 2s", 124, &stands);
    let annotation = "ovn.openstack.c5c3.io/park";
    world.kube.merge(
        NODE,
        "",
        "parked-a",
        json!({"metadata": {"annotations": {annotation: null}}}),
    );
    let park = start(&world, &format!("park parked-a -n {}", world.namespace));
    until("the annotation", SOON, || {
        let annotations =
            world.kube.get(NODE, "", "parked-a").unwrap()["metadata"]["annotations"].clone();
        if annotations[annotation] == "true" {
            Ok(())
        } else {
            Err(annotations.to_string())
        }
    });
    kill(Pid::from_raw(park.id() as i32), Signal::SIGINT).unwrap();
    ended(
        park,
        130,
        &["interrupted", "To go back: ovn-chassis unpark parked-a"],
    );

    bind(&world, "lr0-p0", &b);
    typed(
        &world,
        "park parked-a",
        0,
        &["its gateway traffic is on other gateways"],
    );
    // Whoever reboots this one now cuts the port off.
    typed(
        &world,
        "park parked-b",
        3,
        &["parked-b: Parked", "no other gateway can take: lr0-p0"],
    );
    ["parked-a", "parked-b"]
        .iter()
        .for_each(|node| get_well(&mut world, node));
    typed(
        &world,
        "unpark parked-a parked-b",
        0,
        &["parked-a: it is the gateway", "parked-b: it is the gateway"],
    );
    assert_eq!(
        (priorities(&world, &a), priorities(&world, &b)),
        (vec![9], vec![3])
    );
}

#[test]
fn field40_a_drain_whose_chassis_is_deleted_says_what_is_left() {
    let (world, [a, _]) = pair("orphaned", ["orphaned-a", "orphaned-b"]);
    let drain = start(&world, &format!("drain orphaned-a -n {}", world.namespace));
    wait_lowered(&world, &a);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    ended(
        drain,
        1,
        &[
            "was deleted before this was done",
            &format!("ovn-sbctl chassis-del {a}"),
        ],
    );
    assert!(world.central.chassis_names().contains(&a));
}

#[test]
fn a_drain_whose_chassis_is_deleted_with_its_nodes_ends_well() {
    let (world, [a, b]) = pair("leaves-all", ["leaves-a", "leaves-b"]);
    let policy = json!({"spec": {"deletionPolicy": "Drain"}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, policy);
    let drain = start(&world, &format!("drain leaves-a -n {}", world.namespace));
    wait_lowered(&world, &a);
    world
        .kube
        .delete(OVN_CHASSIS, &world.namespace, &world.chassis);
    bind(&world, "lr0-p0", &b);
    ended(drain, 0, &["deregistered and forgotten"]);
    assert!(!world.central.chassis_names().contains(&a));
}

#[test]
fn kubectl_finds_the_command_and_it_takes_kubectls_flags() {
    let world = World::ready(
        "plugin",
        Shape::default().without_northd(),
        &["plugin-a"],
        &[],
    );
    std::os::unix::fs::symlink(ovn_chassis(), world.folder.join("kubectl-ovn_chassis")).unwrap();
    let path = format!(
        "{}:{}",
        world.folder.path().display(),
        std::env::var("PATH").unwrap()
    );
    let config = world.lane.admin_kubeconfig.display().to_string();
    let plugin = |arguments: &[&str]| {
        let mut command = Command::new(tool("kubectl"));
        command
            .args(["ovn-chassis"])
            .args(arguments)
            .env("PATH", &path)
            .env("HOME", world.folder.path())
            .env_remove("KUBECONFIG");
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    ended(
        plugin(&["status", "--kubeconfig", &config, "--context", "test"]),
        1,
        &["plugin-a"],
    );
    ended(
        plugin(&["status", "--kubeconfig", &config, "--context", "other"]),
        1,
        &["other"],
    );
    let other = world.folder.join("other.kubeconfig");
    world.lane.kubeconfig_as(&other, "somebody", &[]);
    ended(
        plugin(&["status", "--kubeconfig", &other.display().to_string()]),
        1,
        &["name it with -n"],
    );
    ended(
        plugin(&["completion", "bash"]),
        0,
        &["complete -F", "--gateway-only"],
    );
}
