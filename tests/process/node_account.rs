//! What a node's own account may write on its Node: heartbeats, labels and annotations of others, none of ours.
//!
//! The API server judges as for a kubelet: Node authorizer, NodeRestriction, and our admission policy.
use serde_json::{Value, json};

use test_support::control_plane::Lane;
use test_support::kube_api::{KubeApi, NODE, Refused};
use test_support::scratch::Folder;
use test_support::until;
use test_support::world::SOON;

const POLICY: &str = "ovn-chassis-node-account";
const OURS: [&str; 6] = [
    "openstack.c5c3.io/chassis",
    "openstack.c5c3.io/anything",
    "ovn.openstack.c5c3.io/chassis-owner",
    "ovn.openstack.c5c3.io/system-id",
    "ovn.openstack.c5c3.io/adopt-system-id",
    "a.b.openstack.c5c3.io/c",
];
/// Keys that look like ours.
const FOREIGN: [&str; 7] = [
    "xopenstack.c5c3.io/chassis",
    "my-openstack.c5c3.io/chassis",
    "openstack.c5c3.io.example/chassis",
    "c5c3.io/chassis",
    "example.com/openstack.c5c3.io",
    "openstack.c5c3.io",
    "chassis",
];
const MAPS: [&str; 2] = ["labels", "annotations"];
const PARTS: [&str; 2] = ["", "/status"];

/// An API server in which the policy is in force.
struct Scene {
    lane: Lane,
    folder: Folder,
}

impl Scene {
    fn new(test: &str) -> Self {
        let scene = Self {
            lane: Lane::take(),
            folder: Folder::new(test),
        };
        let node = format!("{test}-first");
        scene
            .lane
            .admin
            .create(NODE, "", json!({"metadata": {"name": node}}));
        let kubelet = scene.account_of(&node);
        until("the policy to be in force", SOON, || {
            let label = json!({"metadata": {"labels": {OURS[0]: "true"}}});
            let path = format!("{}?dryRun=All", NODE.path("", &node));
            match kubelet.request("PATCH", &path, "application/merge-patch+json", Some(&label)) {
                Err(refused) if refused.message.contains(POLICY) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        scene
    }

    /// The API as the kubelet of this node sees it.
    fn account_of(&self, node: &str) -> KubeApi {
        let file = self.folder.join(format!("{node}.kubeconfig"));
        self.lane.kubeconfig_as(
            &file,
            &format!("system:node:{node}"),
            &["system:nodes", "system:authenticated"],
        );
        KubeApi::from_kubeconfig(&file)
    }

    /// A Node that has all these keys as labels and as annotations.
    fn add_node(&self, name: &str, keys: &[&str]) {
        let entries: serde_json::Map<String, Value> = keys
            .iter()
            .map(|key| ((*key).into(), json!("old")))
            .collect();
        let metadata = json!({"name": name, "labels": entries, "annotations": entries});
        self.lane
            .admin
            .create(NODE, "", json!({ "metadata": metadata }));
    }

    fn stored(&self, node: &str) -> Value {
        self.lane
            .admin
            .get(NODE, "", node)
            .expect("the Node is there")
    }
}

fn merge(api: &KubeApi, node: &str, part: &str, patch: Value) -> Result<Value, Refused> {
    let path = format!("{}{part}", NODE.path("", node));
    api.request("PATCH", &path, "application/merge-patch+json", Some(&patch))
}

fn apply(
    api: &KubeApi,
    node: &str,
    part: &str,
    map: &str,
    entries: Value,
) -> Result<Value, Refused> {
    let object =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node, map: entries}});
    let path = format!("{}{part}?fieldManager=test&force=true", NODE.path("", node));
    api.request(
        "PATCH",
        &path,
        "application/apply-patch+yaml",
        Some(&object),
    )
}

#[track_caller]
fn refused(what: &str, answer: Result<Value, Refused>, words: &[&str]) {
    let Err(refused) = answer else {
        panic!("{what} was allowed")
    };
    assert_eq!(refused.code, 403, "{what}: {refused}");
    for word in [&[POLICY], words].concat() {
        assert!(
            refused.message.contains(word),
            "{what}: the message lacks {word:?}: {refused}"
        );
    }
}

#[test]
fn a_node_changes_none_of_our_labels_and_annotations() {
    let scene = Scene::new("node-ours");
    let (with, without) = ("node-ours-with", "node-ours-without");
    scene.add_node(with, &OURS);
    scene.add_node(without, &[]);
    let [has, lacks] = [with, without].map(|node| scene.account_of(node));
    let before = [with, without].map(|node| scene.stored(node));
    for (map, part) in MAPS.iter().flat_map(|map| PARTS.map(|part| (*map, part))) {
        let one = map.trim_end_matches('s');
        for key in OURS {
            let what = |verb: &str| format!("{verb} the {one} {key} by nodes{part}");
            let says = [one, key];
            let entry = |value: Value| json!({"metadata": {map: {key: value}}});
            refused(
                &what("adding"),
                merge(&lacks, without, part, entry(json!("new"))),
                &says,
            );
            refused(
                &what("applying"),
                apply(&lacks, without, part, map, json!({key: "new"})),
                &says,
            );
            refused(
                &what("changing"),
                merge(&has, with, part, entry(json!("new"))),
                &says,
            );
            refused(
                &what("taking over"),
                apply(&has, with, part, map, json!({key: "new"})),
                &says,
            );
            refused(
                &what("removing"),
                merge(&has, with, part, entry(Value::Null)),
                &says,
            );
        }
        refused(
            "removing all",
            merge(&has, with, part, json!({"metadata": {map: null}})),
            &[one],
        );
    }
    assert_eq!(
        [with, without].map(|node| scene.stored(node)),
        before,
        "what was refused changed something"
    );

    let label = json!({"metadata": {"labels": {"openstack.c5c3.io/gateway": "true"}}});
    refused(
        "a role",
        merge(&lacks, without, "", label.clone()),
        &[&format!("kubectl label node {without}")],
    );
    merge(&scene.lane.admin, without, "", label).expect("an administrator gives the role");
}

#[test]
fn a_node_goes_on_with_everything_else() {
    let scene = Scene::new("node-else");
    let heartbeat = |time: &str| {
        let condition = json!({"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": time});
        json!({"status": {"conditions": [condition]}})
    };
    // One with our labels, one whose maps are missing.
    scene.add_node("node-else-with", &OURS);
    scene.add_node("node-else-bare", &[]);
    for node in ["node-else-with", "node-else-bare"] {
        let kubelet = scene.account_of(node);
        merge(&kubelet, node, "/status", heartbeat("2026-01-01T00:00:00Z")).expect("a heartbeat");
        for (map, part) in MAPS.iter().flat_map(|map| PARTS.map(|part| (*map, part))) {
            for key in FOREIGN {
                for value in [json!("one"), json!("two"), Value::Null] {
                    merge(
                        &kubelet,
                        node,
                        part,
                        json!({"metadata": {map: {key: value}}}),
                    )
                    .unwrap_or_else(|e| panic!("{node}: {map} {key}={value} by nodes{part}: {e}"));
                }
            }
        }
        // The whole object, as older kubelets write it.
        let mut object = scene.stored(node);
        object["status"]["conditions"][0]["lastHeartbeatTime"] = json!("2026-01-01T00:00:10Z");
        object["metadata"]["annotations"]["volumes.kubernetes.io/controller-managed-attach-detach"] =
            json!("true");
        let path = format!("{}/status", NODE.path("", node));
        kubelet
            .request("PUT", &path, "application/json", Some(&object))
            .expect("an update of the whole object");
    }

    // As many entries as Kubernetes takes cost the policy less than its limit.
    let node = "node-else-crowded";
    scene.add_node(node, &OURS);
    let many: serde_json::Map<String, Value> = (0..12_000)
        .map(|n| (format!("example.com/{n}"), json!("x")))
        .collect();
    merge(
        &scene.lane.admin,
        node,
        "",
        json!({"metadata": {"annotations": many, "labels": many}}),
    )
    .expect("many entries");
    let kubelet = scene.account_of(node);
    merge(&kubelet, node, "/status", heartbeat("2026-01-01T00:00:00Z"))
        .expect("a heartbeat of a crowded Node");
    merge(
        &kubelet,
        node,
        "/status",
        json!({"metadata": {"annotations": {"example.com/own": "1"}}}),
    )
    .expect("an annotation of a crowded Node");
    refused(
        "a role",
        merge(
            &kubelet,
            node,
            "",
            json!({"metadata": {"labels": {OURS[0]: "new"}}}),
        ),
        &[OURS[0]],
    );
}

#[test]
fn a_node_registers_with_labels_and_without_what_only_others_write() {
    let scene = Scene::new("node-new");
    let register = |node: &str, metadata: Value| {
        let mut metadata = metadata;
        metadata["name"] = json!(node);
        scene
            .account_of(node)
            .try_create(NODE, "", json!({ "metadata": metadata }))
    };
    let roles = json!({
        "kubernetes.io/hostname": "node-new-a", "openstack.c5c3.io/chassis": "true", "openstack.c5c3.io/gateway": "true",
    });
    let own = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
    let with_roles = json!({"labels": roles, "annotations": own});
    let created = register("node-new-a", with_roles.clone()).expect("a kubelet with --node-labels");
    assert_eq!(created["metadata"]["labels"], roles);
    register("node-new-b", json!({})).expect("a kubelet without labels");

    let owner = json!({"labels": {"ovn.openstack.c5c3.io/chassis-owner": "x"}});
    refused(
        "the controller's label",
        register("node-new-c", owner.clone()),
        &["chassis-owner", "only the controller"],
    );
    for key in OURS {
        let annotated = json!({"annotations": {key: "x"}});
        refused(
            key,
            register("node-new-c", annotated),
            &[key, "kubectl annotate node node-new-c"],
        );
    }
    let applied = apply(
        &scene.account_of("node-new-c"),
        "node-new-c",
        "",
        "annotations",
        json!({OURS[3]: "x"}),
    );
    refused("registering by apply", applied, &[OURS[3]]);
    assert_eq!(scene.lane.admin.get(NODE, "", "node-new-c"), None);

    // A kubelet that starts again registers again. Only these two answers let it go on with the Node that exists.
    assert_eq!(register("node-new-a", with_roles).unwrap_err().code, 409);
    assert_eq!(register("node-new-a", owner).unwrap_err().code, 403);
}
