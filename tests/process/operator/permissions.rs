//! What the controller's token can do in addition with the operator.

use ovn_chassis_api::OVNChassis;
use ovn_chassis_operator::resources::rbac;
use serde_json::json;
use test_support::central::Topology;
use test_support::kube_api::{KubeApi, OVN_CHASSIS, POD, ROLE_BINDING, SECRET};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::agent_rbac::{assert_forbidden, cluster_role_ref, named};

#[test]
fn operator_changes_only_its_own_objects() {
    let mut world = World::with_operator("rbac-operator", Topology::default().without_northd());
    world.create_chassis(json!({}));
    // This writes the kubeconfig.
    world.controller_command(&[], &[]);
    let controller = KubeApi::from_kubeconfig(&world.dir.join("controller0.kubeconfig"));
    let namespace = &world.namespace;

    world.kube.create(SECRET, namespace, named("probe"));
    let path = format!("{}?dryRun=All", SECRET.path(namespace, "probe"));
    poll_until("the policies to be enforced", DEFAULT_TIMEOUT, || {
        let response = controller.request("DELETE", &path, "application/json", None);
        response.err().ok_or("the request is admitted")
    });

    // It may write only its own copies of the certificates.
    let labels = json!({"app.kubernetes.io/managed-by": "ovn-chassis-controller"});
    let copy = json!({"metadata": {"name": "a-node-tls", "labels": labels}});
    let mut token = copy.clone();
    token["type"] = json!("kubernetes.io/service-account-token");
    token["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "default"});
    assert_forbidden(controller.try_create(SECRET, namespace, token));
    assert_forbidden(controller.try_create(SECRET, namespace, named("a-node-tls")));
    controller.try_create(SECRET, namespace, copy).unwrap();
    world.kube.create(SECRET, namespace, named("foreign"));
    assert_forbidden(controller.try_delete(SECRET, namespace, "foreign"));

    // It may change and delete only its own pods.
    for (name, labels) in [("own", labels), ("foreign", json!({}))] {
        let containers = json!([{"name": "main", "image": "none.example/pod"}]);
        let pod = json!({
            "metadata": {"name": name, "labels": labels},
            "spec": {"containers": containers},
        });
        world.kube.create(POD, namespace, pod);
    }
    let labels = json!({"app.kubernetes.io/managed-by": "ovn-chassis-controller"});
    let labels = json!({"metadata": {"labels": labels}});
    assert_forbidden(controller.try_merge(POD, namespace, "foreign", "", &labels));
    assert_forbidden(controller.try_delete(POD, namespace, "foreign"));
    controller.try_delete(POD, namespace, "own").unwrap();

    // It may bind the agents' role, with the OVNChassis as the owner, and no other role.
    let admin_binding = json!({
        "metadata": {"name": "admin"},
        "roleRef": cluster_role_ref("cluster-admin"),
        "subjects": [],
    });
    assert_forbidden(controller.try_create(ROLE_BINDING, namespace, admin_binding));

    let chassis = controller
        .try_get(OVN_CHASSIS, namespace, &world.chassis)
        .unwrap();
    let chassis: OVNChassis = serde_json::from_value(chassis).unwrap();
    let mut agent_binding = serde_json::to_value(rbac::agent_role_binding(&chassis)).unwrap();
    agent_binding["metadata"]["name"] = json!("second");
    controller
        .try_create(ROLE_BINDING, namespace, agent_binding)
        .unwrap();
}
