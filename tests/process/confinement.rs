//! What the controller's token can do in a default installation, which has no operator.

use ovn_chassis_api::names::JobKind;
use ovn_chassis_controller::resources::{ControllerImage, drain_blocker, jobs};
use serde_json::{Value, json};
use test_support::control_plane::ControlPlane;
use test_support::kube_api::{
    self, CONFIG_MAP, DAEMON_SET, DEPLOYMENT, DISRUPTION_BUDGET, JOB, Kind, KubeApi, NODE,
    OVN_CHASSIS, POD, ROLE_BINDING, RequestError, SECRET, SERVICE_ACCOUNT,
};
use test_support::world::{DEFAULT_TIMEOUT, SYSTEM_NAMESPACE, World};
use test_support::{poll_until_true, repository_root};

use crate::chart::{CHART, helm};

/// The namespace of the examples in `manifests/sidecar`.
const NAMESPACE: &str = "openstack";
const POLICY: &str = "ovn-chassis-confinement";
/// Sets the image that [`World`] passes on.
pub const IMAGE_VALUES: &str = "--set=image.repository=registry.example/ovn-chassis,image.tag=test";

const LIMIT_RANGE: Kind = Kind {
    api_version: "v1",
    kind: "LimitRange",
    plural: "limitranges",
    namespaced: true,
};
const PRIORITY_CLASS: Kind = Kind {
    api_version: "scheduling.k8s.io/v1",
    kind: "PriorityClass",
    plural: "priorityclasses",
    namespaced: false,
};
const RUNTIME_CLASS: Kind = Kind {
    api_version: "node.k8s.io/v1",
    kind: "RuntimeClass",
    plural: "runtimeclasses",
    namespaced: false,
};

fn own_image() -> ControllerImage {
    ControllerImage {
        reference: "registry.example/ovn-chassis:test".to_owned(),
        ..ControllerImage::default()
    }
}

/// The path of a field, and its new value.
type Change = (&'static str, Value);

/// Returns changes to a pod spec that would gain privileges or affect other pods.
fn escalations() -> Vec<Change> {
    let token = json!({"sources": [{"serviceAccountToken": {"path": "token"}}]});
    let volume = |kind: &str, source: Value| json!([{"name": "v", kind: source}]);
    let all_pods = json!({"topologyKey": "zone", "labelSelector": {}, "namespaceSelector": {}});
    let repel = json!({"requiredDuringSchedulingIgnoredDuringExecution": [all_pods]});
    let sysctl = json!({"name": "kernel.shm_rmid_forced", "value": "1"});
    let super_privileged = json!({"type": "spc_t"});
    let unconfined = json!({"type": "Unconfined"});
    let mut changes = vec![
        ("/serviceAccountName", json!("privileged")),
        ("/serviceAccount", json!("privileged")),
        ("/automountServiceAccountToken", json!(true)),
        ("/volumes", volume("hostPath", json!({"path": "/"}))),
        ("/volumes", volume("secret", json!({"secretName": "s"}))),
        ("/volumes", volume("projected", token)),
        ("/priorityClassName", json!("system-node-critical")),
        ("/runtimeClassName", json!("other")),
        ("/hostNetwork", json!(true)),
        ("/hostPID", json!(true)),
        ("/hostIPC", json!(true)),
        ("/hostname", json!("database-0")),
        ("/subdomain", json!("database")),
        ("/affinity", json!({"podAntiAffinity": repel})),
        ("/initContainers", json!([{"name": "i", "image": "i"}])),
        ("/securityContext", json!({"sysctls": [sysctl]})),
        ("/securityContext", json!({"appArmorProfile": unconfined})),
        ("/securityContext", json!({"seccompProfile": unconfined})),
        (
            "/securityContext",
            json!({"seLinuxOptions": super_privileged}),
        ),
    ];
    changes.extend(container_escalations());
    changes
}

fn container_escalations() -> Vec<Change> {
    let secret = json!({"name": "s"});
    let source = json!({"secretKeyRef": {"name": "s", "key": "k"}});
    let variable = json!({"name": "KUBERNETES_SERVICE_HOST", "valueFrom": source});
    let loader = json!({"name": "LD_PRELOAD", "value": "/lib/other.so"});
    let shell = json!({"exec": {"command": ["sh"]}});
    let device = json!({"limits": {"example.com/device": "1"}});
    let unconfined = json!({"type": "Unconfined"});
    vec![
        ("/containers/0/securityContext", json!({"privileged": true})),
        ("/containers/0/securityContext/runAsNonRoot", json!(false)),
        ("/containers/0/securityContext/runAsGroup", json!(0)),
        (
            "/containers/0/securityContext/capabilities",
            json!({"add": ["NET_ADMIN"]}),
        ),
        ("/containers/0/securityContext/capabilities", json!({})),
        (
            "/containers/0/securityContext/seccompProfile",
            unconfined.clone(),
        ),
        ("/containers/0/securityContext/appArmorProfile", unconfined),
        (
            "/containers/0/securityContext/seLinuxOptions",
            json!({"type": "spc_t"}),
        ),
        ("/containers/0/command", json!(["sh", "-c", "id", "x"])),
        ("/containers/0/command/2", json!("--flag")),
        ("/containers/0/args", json!(["more"])),
        ("/containers/0/env", json!([variable])),
        ("/containers/0/env", json!([loader])),
        ("/containers/0/envFrom", json!([{"secretRef": secret}])),
        ("/containers/0/lifecycle", json!({"postStart": shell})),
        ("/containers/0/livenessProbe", shell),
        ("/containers/0/resources", device),
        ("/containers/0/terminationMessagePath", json!("/etc/passwd")),
    ]
}

/// Returns changes that would keep an object, or hand it to another controller.
fn ownership_changes() -> Vec<Change> {
    vec![
        ("/metadata/finalizers", json!(["example.com/forever"])),
        ("/metadata/ownerReferences", Value::Null),
        ("/metadata/ownerReferences/0/controller", json!(false)),
        ("/metadata/ownerReferences/0/kind", json!("ReplicaSet")),
    ]
}

/// Returns changes to a pod that others would act on. In a Job's template, they have no effect.
fn pod_changes() -> Vec<Change> {
    let network = json!({"k8s.v1.cni.cncf.io/networks": "storage"});
    vec![
        ("/spec/containers/0/image", json!("other")),
        ("/spec/imagePullSecrets", json!([{"name": "s"}])),
        ("/spec/nodeName", json!("a")),
        ("/metadata/annotations", network),
        ("/metadata/labels/app", json!("database")),
        (
            "/metadata/labels/app.kubernetes.io~1name",
            json!("database"),
        ),
        (
            "/metadata/labels/app.kubernetes.io~1component",
            json!("ovs"),
        ),
        (
            "/metadata/labels/app.kubernetes.io~1managed-by",
            json!("Helm"),
        ),
    ]
}

fn with_field(object: &Value, path: &str, value: Value) -> Value {
    let mut object = object.clone();
    let (parent, field) = path.rsplit_once('/').unwrap();
    match object.pointer_mut(parent).unwrap() {
        Value::Array(items) => items[field.parse::<usize>().unwrap()] = value,
        fields => fields[field.replace("~1", "/")] = value,
    }
    object
}

fn dry_run(client: &KubeApi, kind: Kind, object: &Value) -> Result<Value, RequestError> {
    let namespace = object["metadata"]["namespace"].as_str().unwrap();
    let path = format!("{}?dryRun=All", kind.path(namespace, ""));
    client.request("POST", &path, "application/json", Some(object))
}

/// Describes the response, unless it is a denial by the policy.
fn unless_denied(what: String, response: Result<Value, RequestError>) -> Option<String> {
    match response {
        Ok(_) => Some(format!("{what} is admitted")),
        Err(error) if error.code == 403 && error.message.contains(POLICY) => None,
        Err(error) => Some(format!("{what} fails with {error}")),
    }
}

/// Creates `object` with each change under `prefix`, and returns those that are not denied.
fn find_gaps(
    controller: &KubeApi,
    kind: Kind,
    object: &Value,
    prefix: &str,
    changes: Vec<Change>,
) -> Vec<String> {
    dry_run(controller, kind, object).expect("the unchanged object is admitted");

    let name = &object["metadata"]["name"];
    let try_change = |(field, value): Change| {
        let what = format!("{} {name} with {field}={value}", kind.kind);
        let changed = with_field(object, &format!("{prefix}{field}"), value);
        unless_denied(what, dry_run(controller, kind, &changed))
    };
    changes.into_iter().filter_map(try_change).collect()
}

#[track_caller]
fn assert_forbidden(what: &str, response: Result<Value, RequestError>) {
    let error = response.expect_err(what);
    assert_eq!(error.code, 403, "{what}: {error}");
}

fn controller_client(control_plane: &ControlPlane) -> KubeApi {
    let kubeconfig = control_plane.dir.join("controller.kubeconfig");
    let user = format!("system:serviceaccount:{SYSTEM_NAMESPACE}:ovn-chassis-controller");
    control_plane.kubeconfig_as(&kubeconfig, &user, &["system:authenticated"]);
    KubeApi::from_kubeconfig(&kubeconfig)
}

/// Installs the chart and lets the controller create pods in [`NAMESPACE`].
fn install(name: &str) -> ControlPlane {
    let control_plane = ControlPlane::start(name, &[]);
    let pull_secret = "--set=imagePullSecrets[0].name=registry";
    let arguments = [CHART, "--create-namespace", pull_secret, IMAGE_VALUES];
    helm(&control_plane, "install", &arguments).unwrap();
    control_plane.wait_for_crds();

    let admin = &control_plane.admin;
    admin.create(kube_api::NAMESPACE, "", named(NAMESPACE));
    let grant = repository_root().join("manifests/sidecar/optional/job-log-rbac.yaml");
    let apply = ["apply", "-f", grant.to_str().unwrap()];
    control_plane.kubectl(&apply).unwrap();
    for namespace in [NAMESPACE, SYSTEM_NAMESPACE, "kube-system"] {
        admin.create(SERVICE_ACCOUNT, namespace, named("default"));
        admin.create(SERVICE_ACCOUNT, namespace, named("privileged"));
    }

    let controller = controller_client(&control_plane);
    let probe = json!({"metadata": {"name": "probe", "namespace": NAMESPACE}});
    poll_until_true("the policy to be enforced", DEFAULT_TIMEOUT, || {
        let response = dry_run(&controller, CONFIG_MAP, &probe);
        response.is_err_and(|error| error.message.contains(POLICY))
    });
    control_plane
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn create_chassis(admin: &KubeApi) -> Value {
    let chassis = json!({"metadata": {"name": "c"}, "spec": World::chassis_spec(&json!({}))});
    admin.create(OVN_CHASSIS, NAMESPACE, chassis)
}

/// Creates a Job like the controller. Returns its manifest and that of its log pod.
fn create_job(admin: &KubeApi, controller: &KubeApi) -> (Value, Value) {
    let chassis = serde_json::from_value(create_chassis(admin)).unwrap();
    let image = own_image();
    let job = json!(jobs::job(
        &chassis,
        &image,
        300,
        JobKind::Evacuate,
        &"a".into()
    ));
    let stored = controller.create(JOB, NAMESPACE, job.clone());
    let stored = serde_json::from_value(stored).unwrap();
    (job, json!(jobs::failure_log_pod(&stored, &image, "cause")))
}

/// Creates a PodDisruptionBudget like the controller. Returns its manifest and that of its pod.
fn create_budget(controller: &KubeApi, node: &str) -> (Value, Value) {
    let owner = controller.get(DEPLOYMENT, SYSTEM_NAMESPACE, "ovn-chassis-controller");
    let owner = serde_json::from_value(owner.unwrap()).unwrap();
    let budget = json!(drain_blocker::disruption_budget(&owner, node));
    let stored = controller.create(DISRUPTION_BUDGET, SYSTEM_NAMESPACE, budget.clone());
    let stored = serde_json::from_value(stored).unwrap();
    (
        budget,
        json!(drain_blocker::pod(&stored, &own_image(), node)),
    )
}

#[test]
fn pods_and_jobs_have_only_what_the_controller_writes() {
    let control_plane = install("cp-workloads");
    let admin = &control_plane.admin;
    let runtime_class = json!({"metadata": {"name": "other"}, "handler": "other"});
    admin.create(RUNTIME_CLASS, "", runtime_class);
    let controller = controller_client(&control_plane);
    let (job, log_pod) = create_job(admin, &controller);
    let (_, blocker) = create_budget(&controller, "a");
    let job = with_field(&job, "/metadata/name", json!("another"));

    let other_instance = (
        "/metadata/labels/app.kubernetes.io~1instance",
        json!("database"),
    );
    let restart = ("/spec/restartPolicy", json!("Always"));
    let job_changes = vec![
        ("/spec/managedBy", Value::Null),
        ("/spec/managedBy", json!("kubernetes.io/job-controller")),
        ("/spec/podFailurePolicy", json!({"rules": []})),
    ];
    let mut gaps = Vec::new();
    for (kind, object, prefix, changes) in [
        (POD, &log_pod, "/spec", escalations()),
        (POD, &log_pod, "", ownership_changes()),
        (POD, &log_pod, "", pod_changes()),
        (POD, &log_pod, "", vec![restart]),
        (POD, &blocker, "/spec", escalations()),
        (POD, &blocker, "", ownership_changes()),
        (POD, &blocker, "", pod_changes()),
        (POD, &blocker, "", vec![other_instance]),
        (JOB, &job, "/spec/template/spec", escalations()),
        (JOB, &job, "", ownership_changes()),
        (JOB, &job, "", job_changes),
    ] {
        gaps.extend(find_gaps(&controller, kind, object, prefix, changes));
    }
    gaps.extend(find_job_update_gaps(&controller, &job));

    // The ServiceAccount `default` may have rights there.
    let elsewhere = with_field(&log_pod, "/metadata/namespace", json!("kube-system"));
    match dry_run(&controller, POD, &elsewhere) {
        Ok(_) => gaps.push("a pod in kube-system is admitted".to_owned()),
        denied => assert_forbidden("kube-system", denied),
    }
    assert!(gaps.is_empty(), "{}", gaps.join("\n"));

    let class = json!({"metadata": {"name": "usual"}, "value": 1, "globalDefault": true});
    admin.create(PRIORITY_CLASS, "", class);
    check_cluster_defaults(admin, &controller, &log_pod);
    check_cluster_defaults(admin, &controller, &blocker);
}

/// The API server allows more changes to a Job while it is suspended.
fn find_job_update_gaps(controller: &KubeApi, job: &Value) -> Vec<String> {
    let suspended = with_field(job, "/spec/suspend", json!(true));
    controller.create(JOB, NAMESPACE, suspended);
    let name = job["metadata"]["name"].as_str().unwrap();
    let merge = |patch: &Value| controller.try_merge(JOB, NAMESPACE, name, "", patch);

    let patches = [
        json!({"spec": {"template": {"metadata": {"labels": {"app": "database"}}}}}),
        json!({"spec": {"template": {"spec": {"nodeSelector": {"zone": "a"}}}}}),
        json!({"spec": {"parallelism": 100}}),
        json!({"spec": {"activeDeadlineSeconds": null}}),
        json!({"metadata": {"finalizers": ["example.com/forever"]}}),
        json!({"metadata": {"ownerReferences": null}}),
    ];
    let try_patch = |patch: &Value| unless_denied(format!("the patch {patch}"), merge(patch));
    let gaps = patches.iter().filter_map(try_patch).collect();

    // The controller's own changes are admitted.
    merge(&json!({"spec": {"ttlSecondsAfterFinished": null}})).unwrap();
    let started = json!({"startTime": "2026-01-01T00:00:00Z"});
    controller.merge_status(JOB, NAMESPACE, name, started);
    gaps
}

/// A pod is still admitted with what admission plugins and common webhooks add to it.
fn check_cluster_defaults(admin: &KubeApi, controller: &KubeApi, pod: &Value) {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap();
    let limit = json!({"type": "Container", "default": {"ephemeral-storage": "1Gi"}});
    let range = json!({"metadata": {"name": "storage"}, "spec": {"limits": [limit]}});
    admin.create(LIMIT_RANGE, namespace, range);
    let pull_secrets = json!({"imagePullSecrets": [{"name": "registry"}]});
    admin.merge(SERVICE_ACCOUNT, namespace, "default", pull_secrets);

    let context = json!({
        "runAsNonRoot": true,
        "fsGroup": 2000,
        "seLinuxOptions": {"level": "s0:c1,c2"},
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut pod = pod.clone();
    pod["spec"]["securityContext"] = context;
    pod["spec"]["nodeSelector"] = json!({"zone": "a"});
    // As on Gardener.
    let api_server = json!({"name": "KUBERNETES_SERVICE_HOST", "value": "api.shoot.example"});
    pod["spec"]["containers"][0]["env"] = json!([api_server]);
    pod["spec"]["dnsConfig"] = json!({"options": [{"name": "ndots", "value": "1"}]});
    poll_until_true("the plugins to change the pod", DEFAULT_TIMEOUT, || {
        let stored = dry_run(controller, POD, &pod).unwrap();
        let is_limited =
            stored["metadata"]["annotations"]["kubernetes.io/limit-ranger"].is_string();
        let spec = &stored["spec"];
        is_limited && spec["imagePullSecrets"].is_array() && spec["priorityClassName"] == "usual"
    });
}

#[test]
fn minimal_token_cannot_reach_the_nodes() {
    let control_plane = install("cp-minimal");
    let admin = &control_plane.admin;
    let script = json!({"metadata": {"name": "bin"}, "data": {"start.sh": "true"}});
    admin.create(SECRET, NAMESPACE, named("s"));
    admin.create(CONFIG_MAP, NAMESPACE, script);
    admin.create(NODE, "", named("a"));
    create_chassis(admin);

    let controller = controller_client(&control_plane);
    let create = |kind: Kind, object: Value| controller.try_create(kind, NAMESPACE, object);
    let merge = |kind: Kind, name: &str, patch: Value| {
        controller.try_merge(kind, NAMESPACE, name, "", &patch)
    };
    let edit = json!({"data": {"start.sh": "id"}});
    assert_forbidden("script", merge(CONFIG_MAP, "bin", edit));

    for kind in [DAEMON_SET, ROLE_BINDING, SERVICE_ACCOUNT, SECRET] {
        assert_forbidden(kind.kind, create(kind, named("x")));
    }
    assert_forbidden("reading", controller.try_get(SECRET, NAMESPACE, "s"));

    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "x", "uid": "x"});
    for (kind, name, patch) in [
        (
            NODE,
            "a",
            json!({"metadata": {"labels": {"role": "admin"}}}),
        ),
        (NODE, "a", json!({"metadata": {"ownerReferences": [owner]}})),
        (NODE, "a", json!({"spec": {"unschedulable": true}})),
        (
            OVN_CHASSIS,
            "c",
            json!({"spec": {"nodeSelector": {"all": "true"}}}),
        ),
    ] {
        assert_forbidden(&patch.to_string(), merge(kind, name, patch));
    }

    let entries = |name: &str, manager: &str, entry: &str| {
        let labels = json!({"app.kubernetes.io/managed-by": manager});
        json!({"metadata": {"name": name, "labels": labels}, "data": {"a": entry}})
    };
    let ours = |entry: &str| entries("c-nodes", "ovn-chassis-controller", entry);
    for entry in [
        "SYSTEM_ID=$(id)\n",
        "SYSTEM_ID=a\nreboot\n",
        "SYSTEM_ID=a id\n",
    ] {
        assert_forbidden(entry, create(CONFIG_MAP, ours(entry)));
    }
    admin.create(
        CONFIG_MAP,
        NAMESPACE,
        entries("their-nodes", "other", "SYSTEM_ID=a\n"),
    );
    let takeover = entries("their-nodes", "ovn-chassis-controller", "SYSTEM_ID=b\n");
    assert_forbidden("takeover", merge(CONFIG_MAP, "their-nodes", takeover));

    // What it does need still works, so the requests above failed for their changes alone.
    let mut largest = ours("");
    for number in 0..8000 {
        largest["data"][format!("node-{number}")] = json!(format!(
            "SYSTEM_ID={number:036}\nGATEWAY=false\nBRIDGE_MAPPINGS=physnet1:br-ex\nENCAP_TYPE=geneve\n"
        ));
    }
    create(CONFIG_MAP, largest).unwrap();
    let label = json!({"metadata": {"labels": {"ovn.openstack.c5c3.io/chassis-owner": "c"}}});
    merge(NODE, "a", label).unwrap();

    check_drain_blockers(admin, &controller);
}

/// The controller may create and delete drain blockers, but nothing that resembles them.
fn check_drain_blockers(admin: &KubeApi, controller: &KubeApi) {
    let create = |kind: Kind, object: Value| controller.try_create(kind, SYSTEM_NAMESPACE, object);
    let delete = |kind: Kind, name: &str| controller.try_delete(kind, SYSTEM_NAMESPACE, name);

    let longest_node = format!("{}.{}", "a".repeat(100), "b".repeat(152));
    let (budget, pod) = create_budget(controller, &longest_node);
    create(POD, pod.clone()).unwrap();

    for selector in [json!({}), json!({"matchLabels": {"app": "database"}})] {
        let changed = with_field(&budget, "/spec/selector", selector);
        assert_forbidden("selector", create(DISRUPTION_BUDGET, changed));
    }

    for (kind, object) in [(POD, pod), (DISRUPTION_BUDGET, budget)] {
        let elsewhere = with_field(&object, "/metadata/namespace", json!(NAMESPACE));
        assert_forbidden(
            "namespace",
            controller.try_create(kind, NAMESPACE, elsewhere),
        );

        let foreign = with_field(&object, "/metadata", json!({"name": "foreign"}));
        assert_forbidden("name", create(kind, foreign.clone()));
        admin.create(kind, SYSTEM_NAMESPACE, foreign);
        assert_forbidden("deletion", delete(kind, "foreign"));

        delete(kind, &drain_blocker::name(&longest_node)).unwrap();
    }
}
