//! The Helm chart, installed by a real helm.
use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use test_support::central::Shape;
use test_support::control_plane::ControlPlane;
use test_support::daemon::run;
use test_support::kube_api::{CRD, DAEMON_SET, NAMESPACE, OVN_CHASSIS, POD};
use test_support::proxy::ProxyMode;
use test_support::scratch::Folder;
use test_support::world::{GATEWAY_LABEL, SOON, SYSTEM_NAMESPACE, World};
use test_support::{binaries, until};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chart");

/// Runs helm as an administrator, for the release `ovn-chassis`.
fn helm(plane: &ControlPlane, verb: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(binaries::tool("helm"));
    command
        .args([verb, "ovn-chassis", "--namespace", SYSTEM_NAMESPACE])
        .args(arguments);
    run(
        command
            .env("KUBECONFIG", &plane.admin_kubeconfig)
            .env("HOME", &plane.folder),
        Duration::from_secs(120),
    )
}

/// What helm makes of the chart with these arguments, without an API server.
fn template(arguments: &[&str]) -> Result<String, String> {
    run(
        Command::new(binaries::tool("helm"))
            .args(["template", "ovn-chassis", CHART])
            .args(arguments),
        Duration::from_secs(60),
    )
}

/// The objects of one of the folders for kustomize, as they are in the cluster: name, uid, and whether they are being deleted.
fn installed(plane: &ControlPlane, folder: &str) -> String {
    let folder = format!("{}/manifests/{folder}", env!("CARGO_MANIFEST_DIR"));
    let fields = "{.kind} {.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp}";
    let list = format!("jsonpath={{range .items[*]}}{fields}{{\"\\n\"}}{{end}}");
    plane
        .kubectl(&["get", "-k", &folder, "--ignore-not-found", "-o", &list])
        .expect("kubectl get -k")
}

fn short_names(plane: &ControlPlane) -> Value {
    let crd = plane
        .admin
        .get(CRD, "", "ovnchassisnodes.ovn.openstack.c5c3.io")
        .expect("the CRD");
    crd["spec"]["names"]["shortNames"].clone()
}

#[test]
fn field57_an_upgrade_updates_the_crds_and_uninstalling_keeps_them_with_all_objects() {
    let plane = ControlPlane::start("cp-helm", &[]);
    run(
        Command::new(binaries::tool("helm")).args(["lint", "--strict", CHART]),
        Duration::from_secs(60),
    )
    .expect("helm lint");

    // An earlier version of the chart, whose CRD differs.
    let folder = Folder::new("chart");
    let older = folder.join("chart").display().to_string();
    run(
        Command::new("cp").args(["-r", CHART, &older]),
        Duration::from_secs(10),
    )
    .expect("a copy");
    let file = folder.join("chart/templates/kept/ovnchassisnodes.yaml");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("    - ocn\n"));
    fs::write(&file, text.replace("    - ocn\n", "    - older\n")).unwrap();
    helm(&plane, "install", &[&older, "--create-namespace"]).expect("helm install");
    assert_eq!(short_names(&plane), json!(["older"]));
    helm(&plane, "upgrade", &[CHART]).expect("helm upgrade");
    assert_eq!(short_names(&plane), json!(["ocn"]));
    helm(&plane, "rollback", &[]).expect("helm rollback");
    assert_eq!(short_names(&plane), json!(["older"]));
    helm(&plane, "upgrade", &[CHART]).expect("helm upgrade, once more");

    plane
        .admin
        .create(NAMESPACE, "", json!({"metadata": {"name": "openstack"}}));
    let spec = World::chassis_spec(&json!({}));
    let chassis = plane.admin.create(
        OVN_CHASSIS,
        "openstack",
        json!({"metadata": {"name": "drain"}, "spec": spec}),
    );
    let needed = installed(&plane, "crds");
    assert!(needed.lines().count() > 7, "{needed}");
    assert!(installed(&plane, "base").contains("Deployment ovn-chassis-controller"));

    helm(&plane, "uninstall", &[]).expect("helm uninstall");
    assert_eq!(installed(&plane, "base"), "");
    assert_eq!(installed(&plane, "crds"), needed);
    assert_eq!(
        plane.admin.get(OVN_CHASSIS, "openstack", "drain"),
        Some(chassis)
    );

    // No Deployment gets ready here. Helm removes an installation that failed, and again not what chassis need.
    let failing = [CHART, "--rollback-on-failure", "--timeout", "3s"];
    helm(&plane, "install", &failing).expect_err("an installation that fails");
    assert_eq!(
        [installed(&plane, "base"), installed(&plane, "crds")],
        ["", &needed]
    );

    helm(&plane, "install", &[CHART]).expect("helm install, once more");
    assert_eq!(installed(&plane, "crds"), needed);
}

#[test]
fn a_cluster_that_was_installed_with_kustomize_can_go_on_with_helm() {
    let plane = ControlPlane::start("cp-kustomize", &[]);
    for folder in ["crds", "base"] {
        let folder = format!("{}/manifests/{folder}", env!("CARGO_MANIFEST_DIR"));
        plane
            .kubectl(&["apply", "--server-side", "-k", &folder])
            .expect("kubectl apply -k");
    }
    let before = ["crds", "base"].map(|folder| installed(&plane, folder));
    let image = "image.repository=registry.example/ovn-chassis";
    helm(
        &plane,
        "install",
        &[
            CHART,
            "--take-ownership",
            "--force-conflicts",
            "--set",
            image,
        ],
    )
    .expect("helm install");
    assert_eq!(
        ["crds", "base"].map(|folder| installed(&plane, folder)),
        before
    );
}

#[test]
fn a_mistake_in_the_values_is_named() {
    for (value, words) in [
        ("imge.tag=v1", &["imge"][..]),
        ("image.tag=1", &["/image/tag", "want string"]),
        (
            "cobaltcore.fence.serviceAccount=ovn-operator",
            &["/cobaltcore/fence/serviceAccount"],
        ),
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
        let refused = template(&["--set", value]).expect_err(value);
        assert!(
            words.iter().all(|word| refused.contains(word)),
            "{value}: {refused}"
        );
    }
}

/// `helm upgrade --reuse-values` ignores the defaults of the new chart version.
#[test]
fn renders_without_cobaltcore_values() {
    let manifests = template(&["--set", "cobaltcore=null"]).unwrap();
    assert!(!manifests.contains("cobaltcore-fence"));
}

#[test]
fn the_values_reach_the_controller() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let values = json!({
        "image": {"repository": "registry.example/a", "tag": "v1", "digest": digest},
        "ovsdbVerify": "chain", "logLevel": "debug", "extraArgs": ["--log-format=json"],
        "nodeSelector": {"a": "b"}, "tolerations": [{"operator": "Exists"}], "resources": {"limits": {"memory": "1Gi"}},
        "monitoring": {"enabled": true, "labels": {"release": "prometheus"}},
    });
    let values: Vec<String> = values
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(k, v)| ["--set-json".to_owned(), format!("{k}={v}")])
        .collect();
    let rendered = template(&values.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    let objects: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
    let of_kind = |kind: &str| {
        objects
            .iter()
            .find(|object| object["kind"] == kind)
            .expect("an object of this kind")
    };
    let pod = &of_kind("Deployment")["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    assert_eq!(container["image"], format!("registry.example/a@{digest}"));
    let arguments: Vec<_> = container["args"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
        .collect();
    assert_eq!(
        arguments[arguments.len() - 2..],
        ["--ovsdb-verify=chain", "--log-format=json"]
    );
    assert!(
        container["env"]
            .as_array()
            .unwrap()
            .contains(&json!({"name": "RUST_LOG", "value": "debug"}))
    );
    assert_eq!(container["resources"]["limits"], json!({"memory": "1Gi"}));
    assert_eq!(
        [&pod["nodeSelector"], &pod["tolerations"]],
        [&json!({"a": "b"}), &json!([{"operator": "Exists"}])]
    );
    for kind in ["PodMonitor", "PrometheusRule"] {
        assert_eq!(of_kind(kind)["metadata"]["labels"]["release"], "prometheus");
    }
    assert!(
        of_kind("PrometheusRule")["spec"]["groups"][0]["rules"]
            .as_array()
            .unwrap()
            .len()
            > 5
    );
    let dashboard = of_kind("ConfigMap")["data"]["ovn-chassis.json"]
        .as_str()
        .unwrap();
    assert!(
        serde_json::from_str::<Value>(dashboard).unwrap()["panels"]
            .as_array()
            .unwrap()
            .len()
            > 5
    );
}

#[test]
fn each_alert_fires_for_its_fault_and_for_nothing_else() {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts.yaml");
    run(
        Command::new(binaries::tool("promtool")).args(["test", "rules", tests]),
        Duration::from_secs(60),
    )
    .expect("promtool");
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    let (rules, tests) = (
        read(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/chart/files/alerts.yaml"
        )),
        read(tests),
    );
    for alert in rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        assert_eq!(
            tests.matches(&format!("alertname: {alert}")).count(),
            2,
            "{alert} needs a case in which it fires, and one in which not"
        );
    }
}

/// The controller runs beside the API server here; a Pod object of the chart's making stands for its own.
#[test]
fn pull_policy_and_pull_secrets_reach_the_daemon_sets_and_the_pod_that_prints_a_cause() {
    const NODE: &str = "private-a";
    let mut world = World::new("private", Shape::default().without_northd());
    let secret = "imagePullSecrets[0].name=registry";
    let rendered = template(&[
        "--namespace",
        SYSTEM_NAMESPACE,
        "--set",
        secret,
        "--set",
        "image.pullPolicy=Never",
    ])
    .unwrap();
    let objects: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
    let deployment = objects
        .iter()
        .find(|object| object["kind"] == "Deployment")
        .expect("a Deployment");
    let mut own = deployment["spec"]["template"].clone();
    own["metadata"]["name"] = json!("controller-of-private");
    // A service mesh injects its proxy as the first container.
    let proxy =
        json!({"name": "proxy", "image": "mesh.example/proxy", "imagePullPolicy": "Always"});
    own["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .insert(0, proxy);
    world.kube.create(POD, SYSTEM_NAMESPACE, own);

    world.create_chassis(json!({"image": {"repository": "registry.example/ovn", "tag": "v1"}}));
    world.add_node(NODE, true, true);
    world.start_controller(
        &["--job-deadline-seconds", "3"],
        &[("POD_NAME", "controller-of-private")],
    );
    world.start_agent(NODE);
    world.wait_applied(NODE);
    let pulls_as_told = |pod: &Value| {
        assert_eq!(pod["imagePullSecrets"], json!([{"name": "registry"}]));
        let containers = ["initContainers", "containers"]
            .map(|key| pod[key].as_array().cloned().unwrap_or_default());
        for container in containers.concat() {
            assert_eq!(
                container["imagePullPolicy"], "Never",
                "{}",
                container["name"]
            );
        }
    };
    for suffix in ["ovs", "ovn-controller"] {
        let name = format!("{}-{suffix}", world.chassis);
        let set = until("the DaemonSet", SOON, || {
            world
                .kube
                .get(DAEMON_SET, &world.namespace, &name)
                .ok_or("none")
        });
        pulls_as_told(&set["spec"]["template"]["spec"]);
    }

    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);
    world.central.northbound.set_lines(ProxyMode::Cut);
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    let job = world.wait_job("evacuate", NODE, "Failed");
    let selector = format!(
        "batch.kubernetes.io/controller-uid={}",
        job["metadata"]["uid"].as_str().unwrap()
    );
    let pods = world.kube.list(POD, &world.namespace, &selector);
    assert_eq!(pods.len(), 1, "pods of the failed Job");
    pulls_as_told(&pods[0]["spec"]);
}
