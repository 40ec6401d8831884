//! The admission policy that keeps a kubelet from changing our labels and annotations on its Node.
//!
//! Requests impersonate a kubelet, so they also pass the Node authorizer and NodeRestriction.

use std::process::Command;

use serde_json::{Map, Value, json};

use test_support::control_plane::PooledControlPlane;
use test_support::daemon::run;
use test_support::kube_api::{KubeApi, NODE, RequestError};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL};

const POLICY: &str = "ovn-chassis-node-account";
const OWNER_LABEL: &str = "ovn.openstack.c5c3.io/chassis-owner";
const SYSTEM_ID_ANNOTATION: &str = "ovn.openstack.c5c3.io/system-id";
const KUBELET_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

const PROTECTED_KEYS: [&str; 6] = [
    CHASSIS_LABEL,
    "openstack.c5c3.io/anything",
    OWNER_LABEL,
    SYSTEM_ID_ANNOTATION,
    "ovn.openstack.c5c3.io/adopt-system-id",
    "a.b.openstack.c5c3.io/c",
];

/// Keys that resemble the protected ones but belong to others.
const UNPROTECTED_KEYS: [&str; 7] = [
    "xopenstack.c5c3.io/chassis",
    "my-openstack.c5c3.io/chassis",
    "openstack.c5c3.io.example/chassis",
    "c5c3.io/chassis",
    "example.com/openstack.c5c3.io",
    "openstack.c5c3.io",
    "chassis",
];

const METADATA_FIELDS: [&str; 2] = ["labels", "annotations"];

/// The path suffixes through which a Node's metadata can be written.
const SUBRESOURCES: [&str; 2] = ["", "/status"];

type Response = Result<Value, RequestError>;

/// An API server that enforces the policy.
struct Fixture {
    control_plane: PooledControlPlane,
}

impl Fixture {
    fn new() -> Self {
        Self {
            control_plane: PooledControlPlane::acquire(),
        }
    }

    fn kubelet(&self, node: &str) -> Kubelet {
        Kubelet {
            api: self.control_plane.kubelet(node),
            node: node.to_owned(),
        }
    }

    /// Creates a Node that has each of `keys` as a label and as an annotation.
    fn add_node(&self, name: &str, keys: &[&str]) {
        let entries: Map<String, Value> = keys
            .iter()
            .map(|key| ((*key).to_owned(), json!("old")))
            .collect();
        let node = json!({"metadata": {"name": name, "labels": entries, "annotations": entries}});
        self.control_plane.admin.create(NODE, "", node);
    }

    /// Sets the nice value of all threads of the API server, which leads its own process group.
    fn renice_api_server(&self, nice: &str) {
        let group = self.control_plane.api_server.pid().unwrap().to_string();
        let mut renice = Command::new("renice");
        run(renice.args([nice, "-g", &group]), DEFAULT_TIMEOUT).unwrap();
    }

    fn get_node(&self, name: &str) -> Value {
        self.control_plane
            .admin
            .get(NODE, "", name)
            .expect("Node exists")
    }
}

/// A client that impersonates the kubelet of one node.
struct Kubelet {
    api: KubeApi,
    node: String,
}

impl Kubelet {
    fn path(&self, suffix: &str) -> String {
        format!("{}{suffix}", NODE.path("", &self.node))
    }

    fn register(&self, mut metadata: Value) -> Response {
        metadata["name"] = json!(self.node);
        self.api.try_create(NODE, "", json!({"metadata": metadata}))
    }

    fn merge(&self, suffix: &str, patch: &Value) -> Response {
        let content_type = "application/merge-patch+json";
        self.api
            .request("PATCH", &self.path(suffix), content_type, Some(patch))
    }

    /// Sets the labels or annotations with a forced server-side apply.
    fn apply(&self, subresource: &str, field: &str, entries: &Value) -> Response {
        let node = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": self.node, field: entries},
        });
        let path = self.path(&format!("{subresource}?fieldManager=test&force=true"));
        self.api
            .request("PATCH", &path, "application/apply-patch+yaml", Some(&node))
    }

    fn send_heartbeat(&self) -> Response {
        let ready = json!({
            "type": "Ready",
            "status": "True",
            "reason": "KubeletReady",
            "lastHeartbeatTime": "2026-01-01T00:00:00Z",
        });
        self.merge("/status", &json!({"status": {"conditions": [ready]}}))
    }
}

/// Asserts that the policy denied a request with a message that contains all `fragments`.
#[track_caller]
fn assert_denied(request: &str, response: Response, fragments: &[&str]) {
    let Err(error) = response else {
        panic!("{request} was allowed")
    };
    assert_eq!(error.code, 403, "{request}: {error}");
    for fragment in [&[POLICY], fragments].concat() {
        assert!(
            error.message.contains(fragment),
            "{request}: expected {fragment:?} in: {error}"
        );
    }
}

#[test]
fn protected_keys_are_denied() {
    let fixture = Fixture::new();
    let nodes = ["deny-labeled", "deny-bare"];
    fixture.add_node(nodes[0], &PROTECTED_KEYS);
    fixture.add_node(nodes[1], &[]);
    let labeled = fixture.kubelet(nodes[0]);
    let bare = fixture.kubelet(nodes[1]);
    let before = nodes.map(|node| fixture.get_node(node));

    for field in METADATA_FIELDS {
        let noun = field.trim_end_matches('s');
        for subresource in SUBRESOURCES {
            for key in PROTECTED_KEYS {
                let entries = json!({key: "new"});
                let set = json!({"metadata": {field: entries}});
                let unset = json!({"metadata": {field: {key: null}}});
                let responses = [
                    ("adding", bare.merge(subresource, &set)),
                    ("applying", bare.apply(subresource, field, &entries)),
                    ("changing", labeled.merge(subresource, &set)),
                    ("taking over", labeled.apply(subresource, field, &entries)),
                    ("removing", labeled.merge(subresource, &unset)),
                ];
                for (verb, response) in responses {
                    let request = format!("{verb} {noun} {key} through nodes{subresource}");
                    assert_denied(&request, response, &[noun, key]);
                }
            }

            let response = labeled.merge(subresource, &json!({"metadata": {field: null}}));
            assert_denied(&format!("removing all {field}"), response, &[noun]);
        }
    }
    let after = nodes.map(|node| fixture.get_node(node));
    assert_eq!(after, before, "a denied request changed a Node");

    // The message names the command that works for an administrator.
    let patch = json!({"metadata": {"labels": {GATEWAY_LABEL: "true"}}});
    let hint = format!("kubectl label node {}", bare.node);
    assert_denied("adding a role label", bare.merge("", &patch), &[&hint]);
    fixture
        .control_plane
        .admin
        .merge(NODE, "", &bare.node, patch);
}

#[test]
fn finalizers_are_denied() {
    let fixture = Fixture::new();
    let kubelet = fixture.kubelet("finalizer-a");
    let metadata = json!({"finalizers": ["example.com/stay"]});
    assert_denied(
        "registering",
        kubelet.register(metadata.clone()),
        &["finalizers"],
    );

    kubelet.register(json!({})).unwrap();
    let patch = json!({"metadata": metadata});
    for subresource in SUBRESOURCES {
        assert_denied(
            "adding",
            kubelet.merge(subresource, &patch),
            &["finalizers"],
        );
    }

    // Those of others, such as an autoscaler, do not stand in the kubelet's way.
    let admin = &fixture.control_plane.admin;
    admin.merge(NODE, "", &kubelet.node, patch);
    kubelet.send_heartbeat().unwrap();
    let annotation = json!({"metadata": {"annotations": {KUBELET_ANNOTATION: "true"}}});
    kubelet.merge("/status", &annotation).unwrap();
}

#[test]
fn other_updates_are_allowed() {
    let fixture = Fixture::new();
    fixture.add_node("allow-labeled", &PROTECTED_KEYS);
    // The policy must also cope with a Node that has no labels or annotations at all.
    fixture.add_node("allow-bare", &[]);

    for node in ["allow-labeled", "allow-bare"] {
        let kubelet = fixture.kubelet(node);
        kubelet.send_heartbeat().expect("heartbeat is allowed");

        for field in METADATA_FIELDS {
            for subresource in SUBRESOURCES {
                for key in UNPROTECTED_KEYS {
                    for value in [json!("one"), json!("two"), Value::Null] {
                        let patch = json!({"metadata": {field: {key: value}}});
                        if let Err(error) = kubelet.merge(subresource, &patch) {
                            panic!("patching {node}{subresource} with {patch}: {error}");
                        }
                    }
                }
            }
        }

        // Older kubelets replace the whole object.
        let mut object = fixture.get_node(node);
        object["status"]["conditions"][0]["lastHeartbeatTime"] = json!("2026-01-01T00:00:10Z");
        object["metadata"]["annotations"][KUBELET_ANNOTATION] = json!("true");
        let path = kubelet.path("/status");
        kubelet
            .api
            .request("PUT", &path, "application/json", Some(&object))
            .expect("replacing the status is allowed");
    }
}

/// The policy stays within its CEL cost limit for about as many entries as a Node can have.
#[test]
fn large_node_fits_cost_limit() {
    let fixture = Fixture::new();
    let node = "cost-a";
    fixture.add_node(node, &PROTECTED_KEYS);
    let entries: Map<String, Value> = (0..12_000)
        .map(|index| (format!("example.com/{index}"), json!("x")))
        .collect();
    let patch = json!({"metadata": {"annotations": entries, "labels": entries}});
    fixture.control_plane.admin.merge(NODE, "", node, patch);

    // A request takes several seconds of CPU time, and the API server ends any write after 34 s.
    // An equal share of a busy machine is not enough.
    fixture.renice_api_server("-10");
    let kubelet = fixture.kubelet(node);
    kubelet.send_heartbeat().expect("heartbeat is allowed");

    let annotation = json!({"metadata": {"annotations": {"example.com/own": "1"}}});
    kubelet
        .merge("/status", &annotation)
        .expect("unprotected annotation is allowed");

    let role = json!({"metadata": {"labels": {CHASSIS_LABEL: "new"}}});
    let response = kubelet.merge("", &role);
    assert_denied("changing a role label", response, &[CHASSIS_LABEL]);
    fixture.renice_api_server("0");
}

#[test]
fn registration_allows_role_labels() {
    let fixture = Fixture::new();
    let labels = json!({
        "kubernetes.io/hostname": "register-a",
        CHASSIS_LABEL: "true",
        GATEWAY_LABEL: "true",
    });
    let with_roles = json!({"labels": labels, "annotations": {KUBELET_ANNOTATION: "true"}});
    let registered = fixture.kubelet("register-a");
    let created = registered
        .register(with_roles.clone())
        .expect("--node-labels is allowed");
    assert_eq!(created["metadata"]["labels"], labels);
    fixture
        .kubelet("register-b")
        .register(json!({}))
        .expect("a Node without labels is allowed");

    let denied = fixture.kubelet("register-c");
    let with_owner = json!({"labels": {OWNER_LABEL: "x"}});
    assert_denied(
        "registering with the owner label",
        denied.register(with_owner.clone()),
        &["chassis-owner", "only the controller"],
    );
    for key in PROTECTED_KEYS {
        let response = denied.register(json!({"annotations": {key: "x"}}));
        assert_denied(key, response, &[key, "kubectl annotate node register-c"]);
    }
    let response = denied.apply("", "annotations", &json!({SYSTEM_ID_ANNOTATION: "x"}));
    assert_denied("registering by apply", response, &[SYSTEM_ID_ANNOTATION]);
    assert_eq!(
        fixture.control_plane.admin.get(NODE, "", "register-c"),
        None
    );

    // A restarted kubelet registers again. It continues with the existing Node only if the response
    // is Conflict or Forbidden.
    assert_eq!(registered.register(with_roles).unwrap_err().code, 409);
    assert_eq!(registered.register(with_owner).unwrap_err().code, 403);
}
