//! A blocking, untyped Kubernetes client.
//!
//! Tests use JSON so that they see what the API server stores, not what our types deserialize.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use axum::http::Request;
use kube::config::Kubeconfig;
use serde_json::{Value, json};

use crate::runtime;

pub(crate) const JSON: &str = "application/json";
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A resource type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub plural: &'static str,
    pub namespaced: bool,
}

const OVN_API: &str = "ovn.openstack.c5c3.io/v1alpha1";

pub const NAMESPACE: Kind = Kind::cluster_scoped("v1", "Namespace", "namespaces");
pub const NODE: Kind = Kind::cluster_scoped("v1", "Node", "nodes");
pub const CRD: Kind = Kind::cluster_scoped(
    "apiextensions.k8s.io/v1",
    "CustomResourceDefinition",
    "customresourcedefinitions",
);
pub const POD: Kind = Kind::namespaced("v1", "Pod", "pods");
pub const SECRET: Kind = Kind::namespaced("v1", "Secret", "secrets");
pub const CONFIG_MAP: Kind = Kind::namespaced("v1", "ConfigMap", "configmaps");
pub const EVENT: Kind = Kind::namespaced("v1", "Event", "events");
pub const SERVICE_ACCOUNT: Kind = Kind::namespaced("v1", "ServiceAccount", "serviceaccounts");
pub const RESOURCE_QUOTA: Kind = Kind::namespaced("v1", "ResourceQuota", "resourcequotas");
pub const ROLE: Kind = Kind::namespaced("rbac.authorization.k8s.io/v1", "Role", "roles");
pub const ROLE_BINDING: Kind = Kind::namespaced(
    "rbac.authorization.k8s.io/v1",
    "RoleBinding",
    "rolebindings",
);
pub const JOB: Kind = Kind::namespaced("batch/v1", "Job", "jobs");
pub const DAEMON_SET: Kind = Kind::namespaced("apps/v1", "DaemonSet", "daemonsets");
pub const DEPLOYMENT: Kind = Kind::namespaced("apps/v1", "Deployment", "deployments");
pub const DISRUPTION_BUDGET: Kind =
    Kind::namespaced("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets");
pub const LEASE: Kind = Kind::namespaced("coordination.k8s.io/v1", "Lease", "leases");
pub const OVN_CHASSIS: Kind = Kind::namespaced(OVN_API, "OVNChassis", "ovnchassis");
pub const OVN_CHASSIS_NODE: Kind = Kind::namespaced(OVN_API, "OVNChassisNode", "ovnchassisnodes");
pub const OVN_CENTRAL: Kind = Kind::namespaced(OVN_API, "OVNCentral", "ovncentrals");

impl Kind {
    const fn namespaced(
        api_version: &'static str,
        kind: &'static str,
        plural: &'static str,
    ) -> Self {
        Self {
            api_version,
            kind,
            plural,
            namespaced: true,
        }
    }

    pub const fn cluster_scoped(
        api_version: &'static str,
        kind: &'static str,
        plural: &'static str,
    ) -> Self {
        Self {
            namespaced: false,
            ..Self::namespaced(api_version, kind, plural)
        }
    }

    /// Returns the URL path of an object. An empty `name` selects the collection, and an empty
    /// `namespace` selects all namespaces.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let has_group = self.api_version.contains('/');
        let root = if has_group { "/apis" } else { "/api" };

        let mut segments = vec![root, self.api_version];
        if self.namespaced && !namespace.is_empty() {
            segments.extend(["namespaces", namespace]);
        }
        segments.push(self.plural);
        if !name.is_empty() {
            segments.push(name);
        }
        segments.join("/")
    }
}

/// A failed request.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// The HTTP status code, or 0 if there was no response.
    pub code: u16,
    pub message: String,
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code, self.message)
    }
}

/// A client for one user. Methods named `try_*` return errors; their counterparts panic.
#[derive(Clone)]
pub struct KubeApi {
    pub client: kube::Client,
}

impl KubeApi {
    pub fn from_kubeconfig(path: &Path) -> Self {
        runtime().block_on(async {
            let kubeconfig = Kubeconfig::read_from(path).expect("failed to read the kubeconfig");
            let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default())
                .await
                .expect("invalid kubeconfig");
            config.connect_timeout = Some(CONNECT_TIMEOUT);

            let client = kube::Client::try_from(config).expect("failed to create the client");
            Self { client }
        })
    }

    /// Sends a request and returns the response body.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> Result<Value, RequestError> {
        runtime().block_on(self.send(method, path, content_type, body))
    }

    /// The async version of [`Self::request`].
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> Result<Value, RequestError> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", content_type)
            .body(body.into_bytes())
            .expect("invalid request");

        match tokio::time::timeout(REQUEST_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(kube::Error::Api(status))) => Err(RequestError {
                code: status.code,
                message: status.message.clone(),
            }),
            Ok(Err(error)) => Err(RequestError {
                code: 0,
                message: format!("{method} {path}: {error}"),
            }),
            Err(_) => Err(RequestError {
                code: 0,
                message: format!("{method} {path}: timed out after {REQUEST_TIMEOUT:?}"),
            }),
        }
    }

    pub fn try_get(&self, kind: Kind, namespace: &str, name: &str) -> Result<Value, RequestError> {
        self.request("GET", &kind.path(namespace, name), JSON, None)
    }

    /// Returns the object, or `None` if it does not exist.
    #[track_caller]
    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<Value> {
        match self.try_get(kind, namespace, name) {
            Ok(object) => Some(object),
            Err(error) if error.code == 404 => None,
            Err(error) => panic!("failed to get {} {namespace}/{name}: {error}", kind.kind),
        }
    }

    /// Lists the objects that match `label_selector`, which may be empty.
    #[track_caller]
    pub fn list(&self, kind: Kind, namespace: &str, label_selector: &str) -> Vec<Value> {
        let selector = label_selector
            .replace('=', "%3D")
            .replace('/', "%2F")
            .replace(',', "%2C");
        let path = format!("{}?labelSelector={selector}", kind.path(namespace, ""));

        let mut list = self
            .request("GET", &path, JSON, None)
            .unwrap_or_else(|error| panic!("failed to list {}: {error}", kind.plural));
        match list["items"].take() {
            Value::Array(items) => items,
            _ => Vec::new(),
        }
    }

    /// Creates an object, filling in its `apiVersion` and `kind`.
    pub fn try_create(
        &self,
        kind: Kind,
        namespace: &str,
        mut object: Value,
    ) -> Result<Value, RequestError> {
        object["apiVersion"] = json!(kind.api_version);
        object["kind"] = json!(kind.kind);
        self.request("POST", &kind.path(namespace, ""), JSON, Some(&object))
    }

    #[track_caller]
    pub fn create(&self, kind: Kind, namespace: &str, object: Value) -> Value {
        self.try_create(kind, namespace, object)
            .unwrap_or_else(|error| panic!("failed to create {}: {error}", kind.kind))
    }

    /// Applies a JSON merge patch to an object, or to its `subresource` if that is not empty.
    pub fn try_merge(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch: &Value,
    ) -> Result<Value, RequestError> {
        let mut path = kind.path(namespace, name);
        if !subresource.is_empty() {
            path = format!("{path}/{subresource}");
        }
        self.request("PATCH", &path, MERGE_PATCH, Some(patch))
    }

    #[track_caller]
    pub fn merge(&self, kind: Kind, namespace: &str, name: &str, patch: Value) -> Value {
        match self.try_merge(kind, namespace, name, "", &patch) {
            Ok(object) => object,
            Err(error) => panic!("failed to patch {} {namespace}/{name}: {error}", kind.kind),
        }
    }

    /// Merges `status` into the object's status.
    #[track_caller]
    pub fn merge_status(&self, kind: Kind, namespace: &str, name: &str, status: Value) -> Value {
        let patch = json!({"status": status});
        match self.try_merge(kind, namespace, name, "status", &patch) {
            Ok(object) => object,
            Err(error) => panic!(
                "failed to patch the status of {} {namespace}/{name}: {error}",
                kind.kind
            ),
        }
    }

    pub fn try_delete(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<Value, RequestError> {
        let options = json!({"propagationPolicy": "Background"});
        self.request("DELETE", &kind.path(namespace, name), JSON, Some(&options))
    }

    /// Deletes the object if it exists.
    #[track_caller]
    pub fn delete(&self, kind: Kind, namespace: &str, name: &str) {
        if let Err(error) = self.try_delete(kind, namespace, name)
            && error.code != 404
        {
            panic!("failed to delete {} {namespace}/{name}: {error}", kind.kind);
        }
    }

    /// Sets (`Some`) and removes (`None`) labels of a Node in a single request.
    #[track_caller]
    pub fn label_node(&self, node: &str, labels: &[(&str, Option<&str>)]) {
        let labels: Value = labels.iter().copied().collect();
        self.merge(NODE, "", node, json!({"metadata": {"labels": labels}}));
    }
}

/// Finds a condition in the object's status.
pub fn condition<'a>(object: &'a Value, condition_type: &str) -> Option<&'a Value> {
    object["status"]["conditions"]
        .as_array()?
        .iter()
        .find(|condition| condition["type"] == condition_type)
}

/// Formats a condition as `type=status/reason: message`.
pub fn format_condition(object: &Value, condition_type: &str) -> String {
    let Some(condition) = condition(object, condition_type) else {
        return format!("no condition {condition_type}");
    };
    let [status, reason, message] =
        ["status", "reason", "message"].map(|field| condition[field].as_str().unwrap_or("?"));
    format!("{condition_type}={status}/{reason}: {message}")
}

/// Returns the object's `resourceVersion`, which the API server takes from the revision of etcd.
#[track_caller]
pub fn resource_version(object: &Value) -> u64 {
    let version = object["metadata"]["resourceVersion"].as_str();
    version
        .and_then(|version| version.parse().ok())
        .expect("the object has no resourceVersion")
}
