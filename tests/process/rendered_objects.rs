//! A real API server accepts the rendered objects, and the pods meet their Pod Security Standard.

use k8s_openapi::api::batch::v1::Job;
use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::JobKind;
use ovn_chassis_controller::resources::{ControllerImage, jobs};
use serde::Serialize;
use serde_json::{Value, json};
use test_support::control_plane::PooledControlPlane;
use test_support::kube_api::{JOB, Kind, KubeApi, NAMESPACE, OVN_CHASSIS, POD, SERVICE_ACCOUNT};
use test_support::world::CHASSIS_LABEL;

const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests");
const MAX_NAME_LENGTH: usize = 42;

pub fn image() -> ControllerImage {
    ControllerImage {
        reference: "registry.example/ovn-chassis:1".to_owned(),
        pull_secrets: ["registry".to_owned()].into(),
        ..ControllerImage::default()
    }
}

/// Creates a namespace that enforces the Pod Security Standard `level`.
pub fn create_namespace(api: &KubeApi, name: &str, level: &str) {
    let labels = json!({"pod-security.kubernetes.io/enforce": level});
    let namespace = json!({"metadata": {"name": name, "labels": labels}});
    api.create(NAMESPACE, "", namespace);

    // There is no kube-controller-manager to create it.
    let account = json!({"metadata": {"name": "default"}});
    api.create(SERVICE_ACCOUNT, name, account);
}

/// Creates an OVNChassis with the longest valid name, to make derived names as long as possible.
pub fn create_chassis(api: &KubeApi, namespace: &str, mut spec: Value) -> OVNChassis {
    spec["centralRef"] = json!({"name": "central"});
    spec["nodeSelector"] = json!({CHASSIS_LABEL: "true"});
    let object = json!({"metadata": {"name": "c".repeat(MAX_NAME_LENGTH)}, "spec": spec});
    serde_json::from_value(api.create(OVN_CHASSIS, namespace, object)).unwrap()
}

pub fn render_job(chassis: &OVNChassis, kind: JobKind, node: &NodeName) -> Job {
    jobs::job(chassis, &image(), 300, kind, node)
}

/// Applies an object as the controller does, but with unknown fields as errors.
#[track_caller]
pub fn apply(api: &KubeApi, kind: Kind, object: &impl Serialize) -> Value {
    let mut object = serde_json::to_value(object).unwrap();
    object["apiVersion"] = json!(kind.api_version);
    object["kind"] = json!(kind.kind);

    let namespace = object["metadata"]["namespace"].as_str().unwrap();
    let name = object["metadata"]["name"].as_str().unwrap();
    let path = format!(
        "{}?fieldManager=ovn-chassis-controller&force=true&fieldValidation=Strict",
        kind.path(namespace, name)
    );
    let content_type = "application/apply-patch+yaml";
    api.request("PATCH", &path, content_type, Some(&object))
        .unwrap_or_else(|error| panic!("{} {name}: {error}", kind.kind))
}

/// The pod that prints why a Job failed runs in the user's namespace.
#[test]
fn failure_log_pod_is_restricted() {
    let control_plane = PooledControlPlane::acquire();
    let api = &control_plane.admin;
    let namespace = "log-pod-restricted";
    create_namespace(api, namespace, "restricted");
    let chassis = create_chassis(api, namespace, json!({}));
    let job = render_job(&chassis, JobKind::ChassisDel, &NodeName::from("node-a"));
    let job: Job = serde_json::from_value(apply(api, JOB, &job)).unwrap();

    let pod = jobs::failure_log_pod(&job, &image(), "no leader; $(HOME)");
    let pod = apply(api, POD, &pod);

    // `kubectl logs job/NAME` finds the pod through the Job's selector.
    let labels = job.spec.unwrap().selector.unwrap().match_labels.unwrap();
    let selector: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let selected = api.list(POD, namespace, &selector.join(","));
    assert_eq!(selected.len(), 1, "pods selected by {selector:?}");
    let metadata = &selected[0]["metadata"];
    assert_eq!(metadata["name"], pod["metadata"]["name"]);
    assert_eq!(
        metadata["ownerReferences"][0]["name"],
        job.metadata.name.unwrap()
    );
}

#[test]
fn controller_pod_is_restricted() {
    let control_plane = PooledControlPlane::acquire();
    let namespace = "controller-restricted";
    create_namespace(&control_plane.admin, namespace, "restricted");
    let yaml = control_plane
        .kubectl(&["kustomize", &format!("{MANIFESTS}/base")])
        .unwrap();
    let objects: Vec<Value> = serde_saphyr::from_multiple(&yaml).unwrap();
    let deployment = objects
        .iter()
        .find(|object| object["kind"] == "Deployment")
        .expect("the manifests contain a Deployment");
    assert_eq!(deployment["spec"]["replicas"], 2);

    let mut pod = deployment["spec"]["template"].clone();
    pod["metadata"]["generateName"] = json!("controller-");
    // The controller's ServiceAccount is in another namespace, and the standard ignores it.
    pod["spec"]["serviceAccountName"] = json!("default");

    control_plane.admin.create(POD, namespace, pod);
}

#[test]
fn manifests_apply_twice() {
    let mut control_plane = PooledControlPlane::acquire();
    control_plane.discard_on_drop = true;

    for directory in ["crds", "base", "crds", "base"] {
        let path = format!("{MANIFESTS}/{directory}");
        control_plane
            .kubectl(&["apply", "--server-side", "--validate=strict", "-k", &path])
            .unwrap();
    }
}
