//! The Helm chart, rendered and installed by a real `helm`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::control_plane::ControlPlane;
use test_support::daemon::{CommandError, run};
use test_support::kube_api::{CRD, NAMESPACE, OVN_CHASSIS};
use test_support::scratch::ScratchDir;
use test_support::world::{DEFAULT_TIMEOUT, SYSTEM_NAMESPACE, World};
use test_support::{binaries, poll_until_true};

use crate::crd_protection::{CHASSIS_CRD, NODE_CRD, SCHEMA, is_protected, lift_protection};

pub const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chart");
const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests");
const ALERT_RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chart/files/alerts.yaml");
const ALERT_TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts.yaml");

/// For `helm` commands that change a release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);
/// For commands that need no API server.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a `helm` subcommand on the release `ovn-chassis` as an administrator.
pub fn helm(
    control_plane: &ControlPlane,
    subcommand: &str,
    args: &[&str],
) -> Result<String, CommandError> {
    let mut command = Command::new(binaries::tool("helm"));
    command
        .args([subcommand, "ovn-chassis", "--namespace", SYSTEM_NAMESPACE])
        .args(args)
        .env("KUBECONFIG", &control_plane.admin_kubeconfig)
        .env("HOME", &control_plane.dir);
    run(&mut command, RELEASE_TIMEOUT)
}

fn helm_template(args: &[&str]) -> Result<String, CommandError> {
    let mut command = Command::new(binaries::tool("helm"));
    command.args(["template", "ovn-chassis", CHART]).args(args);
    run(&mut command, COMMAND_TIMEOUT)
}

pub fn render_objects(args: &[&str]) -> Vec<Value> {
    serde_saphyr::from_multiple(&helm_template(args).unwrap()).unwrap()
}

#[track_caller]
pub fn find_kind<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
    objects
        .iter()
        .find(|object| object["kind"] == kind)
        .unwrap_or_else(|| panic!("no {kind} was rendered"))
}

/// Lists the objects of a kustomization in `manifests/` that exist in the cluster, one per line,
/// with kind, name, UID and deletion timestamp.
fn list_installed(control_plane: &ControlPlane, kustomization: &str) -> String {
    let directory = format!("{MANIFESTS}/{kustomization}");
    let fields = "{.kind} {.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp}";
    let output = format!("jsonpath={{range .items[*]}}{fields}{{\"\\n\"}}{{end}}");
    control_plane
        .kubectl(&["get", "-k", &directory, "--ignore-not-found", "-o", &output])
        .unwrap()
}

/// Returns whether the installed OVNChassisNode CRD has `spec.machine`.
fn has_newer_field(control_plane: &ControlPlane) -> bool {
    let crd = control_plane.admin.get(CRD, "", NODE_CRD).unwrap();
    let pointer = format!("{SCHEMA}/properties/spec/properties/machine");
    crd.pointer(&pointer).is_some()
}

/// Writes the chart of an older version, whose CRD lacks `spec.machine`, and returns its path.
fn write_older_chart(directory: &ScratchDir) -> String {
    let chart = directory.join("chart").display().to_string();
    run(
        Command::new("cp").args(["-r", CHART, &chart]),
        COMMAND_TIMEOUT,
    )
    .unwrap();

    let path = directory.join("chart/templates/kept/ovnchassisnodes.yaml");
    let crd = fs::read_to_string(&path).unwrap();
    let version = concat!("ovn-chassis-", env!("CARGO_PKG_VERSION"));
    let crd = crd.replace(version, "ovn-chassis-0.0.1");
    let (before, rest) = crd.split_once("              machine:\n").unwrap();
    let (_, after) = rest.split_once("                type: string\n").unwrap();
    fs::write(&path, format!("{before}{after}")).unwrap();
    chart
}

#[test]
fn passes_helm_lint() {
    let mut command = Command::new(binaries::tool("helm"));
    command.args(["lint", "--strict", CHART]);
    run(&mut command, COMMAND_TIMEOUT).unwrap();
}

#[test]
fn crds_are_upgraded_and_kept() {
    let control_plane = ControlPlane::start("cp-helm", &[]);
    let directory = ScratchDir::new("chart");
    let older_chart = write_older_chart(&directory);

    helm(
        &control_plane,
        "install",
        &[&older_chart, "--create-namespace"],
    )
    .unwrap();
    assert!(!has_newer_field(&control_plane));
    poll_until_true("the policy to be enforced", DEFAULT_TIMEOUT, || {
        is_protected(&control_plane, NODE_CRD)
    });

    helm(&control_plane, "upgrade", &[CHART]).unwrap();
    assert!(has_newer_field(&control_plane));
    helm(&control_plane, "rollback", &[]).unwrap();
    assert!(!has_newer_field(&control_plane));
    assert!(is_protected(&control_plane, NODE_CRD));

    lift_protection(&control_plane, CHASSIS_CRD);
    helm(&control_plane, "upgrade", &[CHART]).unwrap();
    assert!(is_protected(&control_plane, CHASSIS_CRD));

    let namespace = json!({"metadata": {"name": "openstack"}});
    control_plane.admin.create(NAMESPACE, "", namespace);
    let chassis = json!({"metadata": {"name": "drain"}, "spec": World::chassis_spec(&json!({}))});
    let chassis = control_plane
        .admin
        .create(OVN_CHASSIS, "openstack", chassis);
    let kept = list_installed(&control_plane, "crds");
    assert!(kept.lines().count() > 7, "{kept}");
    assert!(list_installed(&control_plane, "base").contains("Deployment ovn-chassis-controller"));

    helm(&control_plane, "uninstall", &[]).unwrap();
    assert_eq!(list_installed(&control_plane, "base"), "");
    assert_eq!(list_installed(&control_plane, "crds"), kept);
    assert_eq!(
        control_plane.admin.get(OVN_CHASSIS, "openstack", "drain"),
        Some(chassis)
    );
    assert!(is_protected(&control_plane, CHASSIS_CRD));

    // The Deployment never becomes ready here. Removing the failed release keeps the same objects.
    let args = [CHART, "--rollback-on-failure", "--timeout", "3s"];
    helm(&control_plane, "install", &args).unwrap_err();
    assert_eq!(list_installed(&control_plane, "base"), "");
    assert_eq!(list_installed(&control_plane, "crds"), kept);

    helm(&control_plane, "install", &[CHART]).unwrap();
    assert_eq!(list_installed(&control_plane, "crds"), kept);
}

#[test]
fn adopts_kustomize_installation() {
    let control_plane = ControlPlane::start("cp-kustomize", &[]);
    let kustomizations = ["crds", "base"];
    for name in kustomizations {
        let directory = format!("{MANIFESTS}/{name}");
        control_plane
            .kubectl(&["apply", "--server-side", "-k", &directory])
            .unwrap();
    }
    let before = kustomizations.map(|name| list_installed(&control_plane, name));

    let args = [
        CHART,
        "--take-ownership",
        "--force-conflicts",
        "--set",
        "image.repository=registry.example/ovn-chassis",
    ];
    helm(&control_plane, "install", &args).unwrap();

    let after = kustomizations.map(|name| list_installed(&control_plane, name));
    assert_eq!(after, before);
}

#[test]
fn rejects_invalid_values() {
    for (value, expected) in [
        ("imge.tag=v1", &["imge"][..]),
        ("image.tag=1", &["/image/tag", "want string"]),
        (
            "cobaltcore.admissionPolicy.serviceAccount=ovn-operator",
            &["/cobaltcore/admissionPolicy/serviceAccount"],
        ),
        (
            r"podLabels.app\.kubernetes\.io/name=a",
            &["app.kubernetes.io/name"],
        ),
        (
            r"monitoring.labels.app\.kubernetes\.io/name=a",
            &["app.kubernetes.io/name"],
        ),
        // Helm removes a value that is set to null, together with its default.
        ("ovsdbVerify=null", &["missing", "ovsdbVerify"]),
        // The controller would take this for the name of a module, and log nothing.
        ("logLevel=verbose", &["/logLevel", "debug|trace"]),
        ("resources.limit.memory=1Gi", &["/resources", "'limit'"]),
        ("image.digest=abc", &["/image/digest"]),
        (
            "image.pullPolicy=always",
            &["/image/pullPolicy", "'Always'"],
        ),
        (
            "imagePullSecrets={registry}",
            &["/imagePullSecrets/0", "want object"],
        ),
        ("ovsdbVerify=none", &["/ovsdbVerify", "'name'", "'chain'"]),
    ] {
        let error = helm_template(&["--set", value]).expect_err(value);
        let error = error.to_string();
        for fragment in expected {
            assert!(error.contains(fragment), "{fragment:?} not in {error}");
        }
    }
}

#[test]
fn values_reach_the_manifests() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let values = json!({
        "image": {"repository": "registry.example/a", "tag": "v1", "digest": digest},
        "ovsdbVerify": "chain",
        "logLevel": "debug",
        "extraArgs": ["--log-format=json"],
        "replicas": 3,
        "podLabels": {"team": "network"},
        "podAnnotations": {"note": "true"},
        "priorityClassName": "",
        "affinity": {"podAffinity": {}},
        "networkPolicy": {"enabled": false},
        "nodeSelector": {"a": "b"},
        "tolerations": [{"operator": "Exists"}],
        "resources": {"limits": {"memory": "1Gi"}},
        "monitoring": {"enabled": true, "labels": {"release": "prometheus"}},
    });
    let mut flags = Vec::new();
    for (key, value) in values.as_object().unwrap() {
        flags.push(format!("--set-json={key}={value}"));
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let objects = render_objects(&flags);

    assert!(
        objects
            .iter()
            .all(|object| object["kind"] != "NetworkPolicy")
    );
    let deployment = &find_kind(&objects, "Deployment")["spec"];
    assert_eq!(deployment["replicas"], 3);
    let metadata = &deployment["template"]["metadata"];
    assert_eq!(metadata["labels"]["team"], "network");
    assert_eq!(metadata["annotations"]["note"], "true");

    let pod = &deployment["template"]["spec"];
    assert_eq!(pod["priorityClassName"], Value::Null);
    assert_eq!(pod["affinity"], json!({"podAffinity": {}}));
    assert_eq!(pod["nodeSelector"], json!({"a": "b"}));
    assert_eq!(pod["tolerations"], json!([{"operator": "Exists"}]));

    let container = &pod["containers"][0];
    assert_eq!(container["image"], format!("registry.example/a@{digest}"));
    assert_eq!(container["resources"]["limits"], json!({"memory": "1Gi"}));
    let args = container["args"].as_array().unwrap();
    assert_eq!(
        args[args.len() - 2..],
        ["--ovsdb-verify=chain", "--log-format=json"]
    );
    let env = container["env"].as_array().unwrap();
    assert!(env.contains(&json!({"name": "RUST_LOG", "value": "debug"})));

    for kind in ["PodMonitor", "PrometheusRule"] {
        let labels = &find_kind(&objects, kind)["metadata"]["labels"];
        assert_eq!(labels["release"], "prometheus");
    }
    let rules = &find_kind(&objects, "PrometheusRule")["spec"]["groups"][0]["rules"];
    assert!(rules.as_array().unwrap().len() > 5);

    let dashboard = &find_kind(&objects, "ConfigMap")["data"]["ovn-chassis.json"];
    let dashboard: Value = serde_json::from_str(dashboard.as_str().unwrap()).unwrap();
    assert!(dashboard["panels"].as_array().unwrap().len() > 5);
}

#[test]
fn alerts_pass_promtool_tests() {
    let mut command = Command::new(binaries::tool("promtool"));
    command.args(["test", "rules", ALERT_TESTS]);
    run(&mut command, COMMAND_TIMEOUT).unwrap();

    let rules = fs::read_to_string(ALERT_RULES).unwrap();
    let alerts: Vec<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    assert!(!alerts.is_empty());

    let tests = fs::read_to_string(ALERT_TESTS).unwrap();
    for alert in alerts {
        // A test without `exp_alerts` fits on one line.
        let is_silent = tests.contains(&format!("{{alertname: {alert},"));
        let fires = tests.contains(&format!("- alertname: {alert}\n"));
        assert!(
            is_silent && fires,
            "{alert} needs one test in which it fires and one in which it does not"
        );
    }
}
