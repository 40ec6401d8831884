//! What RBAC and the admission policy allow an agent's token to do on a real API server.
//!
//! Tokens are bound to a pod on a node, like those the kubelet requests, so the API server adds the
//! node name to the user info. No controller runs: the tests create its objects themselves.

use serde_json::{Value, json};
use test_support::control_plane::PooledControlPlane;
use test_support::kube_api::{
    KubeApi, NAMESPACE, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, POD, ROLE_BINDING, RequestError,
    SECRET, SERVICE_ACCOUNT,
};
use test_support::poll_until;
use test_support::scratch::ScratchDir;
use test_support::sidecar::grant_permissions;
use test_support::world::{DEFAULT_TIMEOUT, World};

const CHASSIS: &str = "drain";
const AGENT_ACCOUNT: &str = "chassis";
const POLICY: &str = "ovn-chassis-agent-own-node";

type ApiResult = Result<Value, RequestError>;

/// An API server with two Nodes and two namespaces. Each namespace has an OVNChassis and the
/// ServiceAccount of its agents.
struct Fixture {
    control_plane: PooledControlPlane,
    directory: ScratchDir,
    /// The namespace of the agent under test. It has an OVNChassisNode for each Node.
    namespace: String,
    other_namespace: String,
    /// The node of the agent under test.
    node: String,
    other_node: String,
}

impl Fixture {
    fn new(test: &str) -> Self {
        let fixture = Self {
            control_plane: PooledControlPlane::acquire(),
            directory: ScratchDir::new(test),
            namespace: format!("{test}-home"),
            other_namespace: format!("{test}-other"),
            node: format!("{test}-a"),
            other_node: format!("{test}-b.example"),
        };

        for namespace in [&fixture.namespace, &fixture.other_namespace] {
            fixture.admin().create(NAMESPACE, "", named(namespace));
            fixture
                .admin()
                .create(SERVICE_ACCOUNT, namespace, named("default"));
            fixture.create_chassis(namespace);
        }
        for node in [&fixture.node, &fixture.other_node] {
            fixture.admin().create(NODE, "", named(node));
            fixture.create_chassis_node(&fixture.namespace, node);
        }
        fixture
    }

    fn admin(&self) -> &KubeApi {
        &self.control_plane.admin
    }

    /// Creates an OVNChassis, and the permissions of the example.
    fn create_chassis(&self, namespace: &str) {
        let object =
            json!({"metadata": {"name": CHASSIS}, "spec": World::chassis_spec(&json!({}))});
        self.admin().create(OVN_CHASSIS, namespace, object);
        grant_permissions(self.admin(), namespace);
    }

    fn create_chassis_node(&self, namespace: &str, node: &str) {
        self.admin()
            .create(OVN_CHASSIS_NODE, namespace, new_chassis_node(node));
    }

    /// Returns a client with a token of `account`, bound to a pod on `node` if one is given.
    fn client(&self, account: &str, node: Option<&str>) -> KubeApi {
        let mut request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"expirationSeconds": 3600},
        });
        if let Some(node) = node {
            let pod = json!({
                "metadata": {"generateName": "agent-"},
                "spec": {
                    "nodeName": node,
                    "serviceAccountName": account,
                    "containers": [{"name": "agent", "image": "none.example/agent"}],
                },
            });
            let pod = self.admin().create(POD, &self.namespace, pod);
            request["spec"]["boundObjectRef"] = json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "name": pod["metadata"]["name"],
                "uid": pod["metadata"]["uid"],
            });
        }

        let path = format!("{}/token", SERVICE_ACCOUNT.path(&self.namespace, account));
        let response = self
            .admin()
            .request("POST", &path, "application/json", Some(&request))
            .unwrap();
        let token = response["status"]["token"].as_str().unwrap();

        let file_name = format!("{account}-{}.kubeconfig", node.unwrap_or("none"));
        self.control_plane
            .kubeconfig(&self.directory.join(file_name), json!({"token": token}))
    }

    /// Returns the agent's client once its RoleBinding has reached the API server's cache.
    fn wait_for_agent_client(&self) -> KubeApi {
        let agent = self.client(AGENT_ACCOUNT, Some(&self.node));
        let status = json!({"observedGeneration": 0});

        poll_until("the RoleBinding to take effect", DEFAULT_TIMEOUT, || {
            patch_status(&agent, &self.namespace, &self.node, &status)
        });
        agent
    }

    /// Returns the OVNChassisNodes of `node` and `other_node`.
    fn fetch_chassis_nodes(&self) -> [Value; 2] {
        [&self.node, &self.other_node].map(|node| {
            self.admin()
                .get(OVN_CHASSIS_NODE, &self.namespace, node)
                .unwrap()
        })
    }
}

pub fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn new_chassis_node(node: &str) -> Value {
    let spec = json!({"chassisName": CHASSIS, "nodeName": node, "external": true});
    json!({"metadata": {"name": node}, "spec": spec})
}

pub fn cluster_role_ref(name: &str) -> Value {
    json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name})
}

fn patch_status(api: &KubeApi, namespace: &str, node: &str, status: &Value) -> ApiResult {
    let patch = json!({"status": status});
    api.try_merge(OVN_CHASSIS_NODE, namespace, node, "status", &patch)
}

/// Sends a forced server-side apply, as the agent does.
fn apply(
    api: &KubeApi,
    namespace: &str,
    node: &str,
    subresource: &str,
    mut chassis_node: Value,
) -> ApiResult {
    chassis_node["apiVersion"] = json!(OVN_CHASSIS_NODE.api_version);
    chassis_node["kind"] = json!(OVN_CHASSIS_NODE.kind);
    chassis_node["metadata"] = json!({"name": node});

    let path = format!(
        "{}{subresource}?fieldManager=ovn-chassis-agent&force=true",
        OVN_CHASSIS_NODE.path(namespace, node)
    );
    let content_type = "application/apply-patch+yaml";
    api.request("PATCH", &path, content_type, Some(&chassis_node))
}

fn apply_status(api: &KubeApi, namespace: &str, node: &str, status: &Value) -> ApiResult {
    apply(api, namespace, node, "/status", json!({"status": status}))
}

#[track_caller]
fn assert_error(result: ApiResult, code: u16, expected: &str) {
    let error = result.expect_err("the request should be rejected");
    assert_eq!(error.code, code, "{error}");
    assert!(
        error.message.contains(expected),
        "{expected:?} not in {error}"
    );
}

/// Asserts that RBAC rejected the request.
#[track_caller]
pub fn assert_forbidden(result: ApiResult) {
    assert_error(result, 403, "forbidden");
}

/// Asserts that the admission policy rejected the request with the `expected` message.
#[track_caller]
fn assert_denied(result: ApiResult, expected: &str) {
    assert_error(result, 422, expected);
}

#[test]
fn agent_writes_only_own_status() {
    let fixture = Fixture::new("rbac-agent");
    let namespace = &fixture.namespace;
    let node = &fixture.node;
    let agent = fixture.wait_for_agent_client();

    let chassis_node = agent.try_get(OVN_CHASSIS_NODE, namespace, node).unwrap();
    assert_eq!(chassis_node["metadata"]["name"], node.as_str());
    let report = json!({
        "appliedHash": "0123456789abcdef",
        "observedGeneration": 1,
        "observed": {"systemID": "id-a"},
    });
    let written = apply_status(&agent, namespace, node, &report).unwrap();
    assert_eq!(written["status"]["observed"]["systemID"], "id-a");

    // The agent's next report preserves the controller's fields.
    let drain = json!({"lifecycle": {"phase": "MovingTraffic", "remainingBindings": 3}});
    patch_status(fixture.admin(), namespace, node, &drain).unwrap();
    apply_status(&agent, namespace, node, &report).unwrap();
    let before = fixture.fetch_chassis_nodes();
    assert_eq!(before[0]["status"]["lifecycle"]["phase"], "MovingTraffic");

    assert_policy_restricts_agent(&fixture, &agent);
    assert_rbac_restricts_agent(&fixture, &agent);
    assert_eq!(fixture.fetch_chassis_nodes(), before);
}

/// The policy protects the status of other nodes, and `status.lifecycle` of the agent's own node.
fn assert_policy_restricts_agent(fixture: &Fixture, agent: &KubeApi) {
    let namespace = &fixture.namespace;
    let node = &fixture.node;

    let status = json!({"observedGeneration": 7});
    assert_denied(
        patch_status(agent, namespace, &fixture.other_node, &status),
        "may not write the status of OVNChassisNode",
    );
    assert_denied(
        apply_status(agent, namespace, &fixture.other_node, &status),
        &format!("the agent of node {node} may not write"),
    );

    let expected = "an agent may not change it";
    for drain in [
        json!({"phase": "Evacuated"}),
        json!({"remainingBindings": 0}),
        Value::Null,
    ] {
        let status = json!({"lifecycle": drain});
        assert_denied(patch_status(agent, namespace, node, &status), expected);
    }
    let status = json!({"lifecycle": {"phase": "Evacuated"}});
    assert_denied(apply_status(agent, namespace, node, &status), expected);
}

/// RBAC protects everything but the status, as well as other namespaces and other kinds.
fn assert_rbac_restricts_agent(fixture: &Fixture, agent: &KubeApi) {
    let namespace = &fixture.namespace;
    let node = &fixture.node;

    let spec = json!({"spec": {"gatewayFlag": true}});
    let labels = json!({"metadata": {"labels": {"x": "y"}}});
    assert_forbidden(agent.try_merge(OVN_CHASSIS_NODE, namespace, node, "", &spec));
    assert_forbidden(agent.try_merge(OVN_CHASSIS_NODE, namespace, node, "", &labels));
    assert_forbidden(apply(agent, namespace, node, "", spec));
    assert_forbidden(agent.try_delete(OVN_CHASSIS_NODE, namespace, node));
    assert_forbidden(agent.try_create(OVN_CHASSIS_NODE, namespace, new_chassis_node("x")));

    let status = json!({"observedGeneration": 7});
    assert_forbidden(agent.try_get(OVN_CHASSIS_NODE, &fixture.other_namespace, node));
    assert_forbidden(patch_status(agent, &fixture.other_namespace, node, &status));

    let gateway_label = json!({"metadata": {"labels": {"openstack.c5c3.io/gateway": "true"}}});
    assert_forbidden(agent.try_get(SECRET, namespace, ""));
    assert_forbidden(agent.try_get(SECRET, namespace, "ovn-client"));
    assert_forbidden(agent.try_get(NODE, "", ""));
    assert_forbidden(agent.try_merge(NODE, "", node, "", &gateway_label));
    assert_forbidden(agent.try_get(POD, namespace, ""));
    assert_forbidden(agent.try_get(OVN_CHASSIS, namespace, CHASSIS));
}

#[test]
fn policy_limits_broad_role_binding() {
    let fixture = Fixture::new("rbac-broad");
    let Fixture {
        namespace,
        other_namespace,
        node,
        other_node,
        ..
    } = &fixture;
    fixture.create_chassis_node(other_namespace, node);
    fixture.wait_for_agent_client();

    // An administrator also binds the agents' role in the other namespace, and to other accounts.
    let subjects = [AGENT_ACCOUNT, "second-agent", "monitoring"]
        .map(|name| json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}));
    let binding = json!({
        "metadata": {"name": "too-broad"},
        "roleRef": cluster_role_ref("ovn-chassis-agent"),
        "subjects": subjects,
    });
    for target in [namespace, other_namespace] {
        fixture
            .admin()
            .create(ROLE_BINDING, target, binding.clone());
    }
    for account in ["second-agent", "monitoring"] {
        fixture
            .admin()
            .create(SERVICE_ACCOUNT, namespace, named(account));
    }
    let agent = fixture.client(AGENT_ACCOUNT, Some(node));
    poll_until("the RoleBinding to take effect", DEFAULT_TIMEOUT, || {
        agent.try_get(OVN_CHASSIS_NODE, other_namespace, node)
    });

    let status = json!({"observedGeneration": 7});
    assert_denied(patch_status(&agent, other_namespace, node, &status), POLICY);

    let unbound = fixture.client(AGENT_ACCOUNT, None);
    assert_denied(
        patch_status(&unbound, namespace, node, &status),
        "is bound to no node",
    );

    let other_agent = fixture.client(AGENT_ACCOUNT, Some(other_node));
    assert_denied(patch_status(&other_agent, namespace, node, &status), POLICY);

    // Any ServiceAccount of the namespace may be that of the user's pods, but not of the operator's.
    let monitoring = fixture.client("monitoring", Some(node));
    patch_status(&monitoring, namespace, node, &status).unwrap();
    let managed = json!({"spec": {"external": null}});
    fixture
        .admin()
        .merge(OVN_CHASSIS_NODE, namespace, node, managed);
    for account in ["second-agent", "monitoring"] {
        let client = fixture.client(account, Some(node));
        assert_denied(
            patch_status(&client, namespace, node, &status),
            "only system:serviceaccount:",
        );
    }

    patch_status(&other_agent, namespace, other_node, &status).unwrap();
}

#[test]
fn controller_has_least_privilege() {
    let fixture = Fixture::new("rbac-controller");
    let namespace = &fixture.namespace;
    let node = &fixture.node;
    fixture.wait_for_agent_client();

    let kubeconfig = fixture.directory.join("controller.kubeconfig");
    fixture.control_plane.kubeconfig_as(
        &kubeconfig,
        "system:serviceaccount:ovn-chassis-system:ovn-chassis-controller",
        &["system:serviceaccounts", "system:authenticated"],
    );
    let controller = KubeApi::from_kubeconfig(&kubeconfig);

    let drain = json!({"lifecycle": {"phase": "MovingTraffic"}});
    patch_status(&controller, namespace, node, &drain).unwrap();
    let spec = json!({"spec": {"gatewayFlag": true}});
    controller
        .try_merge(OVN_CHASSIS_NODE, namespace, node, "", &spec)
        .unwrap();
    let owner = json!({"metadata": {"labels": {"ovn.openstack.c5c3.io/chassis-owner": "x"}}});
    controller.try_merge(NODE, "", node, "", &owner).unwrap();

    assert_forbidden(controller.try_get(SECRET, namespace, ""));
    assert_forbidden(controller.try_create(NODE, "", named("x")));
    assert_forbidden(controller.try_delete(NODE, "", node));
    assert_forbidden(controller.try_delete(OVN_CHASSIS, namespace, CHASSIS));
}
