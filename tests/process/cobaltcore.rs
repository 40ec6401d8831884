//! Running beside CobaltCore's operator, with the commands of `docs/cobaltcore.md`.

use axum::http::Request;
use futures::StreamExt;
use serde_json::{Value, json};

use crate::docs_examples::{prepare_home, read_code_blocks, run_script};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, CRD, DAEMON_SET, JOB, KubeApi, OVN_CENTRAL, OVN_CHASSIS, RequestError, condition,
};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true, runtime};

const NODE: &str = "node-a";
const SYSTEM_ID: &str = "7d1f0c52-3b7e-4a55-9c0e-5a1d2e3f4b6c";
const CRD_NAME: &str = "ovnchassis.ovn.openstack.c5c3.io";
const CONFIRM_ANNOTATION: &str = "ovn.openstack.c5c3.io/confirm-spec";

/// Runs the page's shell block that contains `text`.
fn run_documented(world: &World, text: &str) {
    let blocks = read_code_blocks("docs/cobaltcore.md", "sh");
    let block = blocks.iter().find(|block| block.contains(text)).unwrap();
    run_script(world, block).unwrap();
}

/// Returns a world and a client with a token of the operator's ServiceAccount.
fn world_with_operator() -> (World, KubeApi) {
    let mut world = World::with_guide_names(Topology::default().without_northd());
    world.control_plane.discard_on_drop = true;
    prepare_home(&world);

    let script = "kubectl create namespace ovn-system
        kubectl create serviceaccount ovn-operator -n ovn-system
        kubectl create clusterrolebinding ovn-operator --clusterrole=cluster-admin \
            --serviceaccount=ovn-system:ovn-operator";
    run_script(&world, script).unwrap();
    let token = run_script(&world, "kubectl create token ovn-operator -n ovn-system").unwrap();
    let path = world.dir.join("operator.kubeconfig");
    let operator = world
        .control_plane
        .kubeconfig(&path, json!({"token": token.trim()}));
    (world, operator)
}

/// The fields and defaults of CobaltCore's OVNChassis.
fn cobaltcore_schema() -> Value {
    let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let list = json!({"type": "array", "items": any});
    let string = json!({"type": "string"});
    let integer = json!({"type": "integer"});
    let spec = json!({
        "centralRef": any,
        "nodeSelector": any,
        "gateway": any,
        "image": any,
        "jobs": any,
        "verticalAutoscaling": any,
        "fabric": any,
        "targetClusterRef": any,
        "tolerations": list,
        "bridgeMappings": list,
        "encapType": {"type": "string", "default": "geneve"},
        "remoteProbeIntervalMs": {"type": "integer", "default": 60000},
        "updateStrategy": {"type": "object", "default": {}, "properties": {
            "type": {"type": "string", "default": "RollingUpdate"},
            "maxUnavailable": {"x-kubernetes-int-or-string": true},
        }},
        "ovs": {"type": "object", "properties": {"resources": any, "revalidatorThreads": integer}},
        "controller": {"type": "object", "properties": {"resources": any}},
    });
    let status = json!({
        "conditions": list,
        "nodes": list,
        "installedImage": string,
        "clientSecretName": string,
        "observedGeneration": integer,
        "desiredNumberScheduled": integer,
        "numberReady": integer,
    });
    json!({"type": "object", "properties": {
        "spec": {"type": "object", "required": ["centralRef", "nodeSelector"], "properties": spec},
        "status": {"type": "object", "properties": status},
    }})
}

/// Replaces the whole CRD, as Flux does.
fn install_cobaltcore_crd(world: &World) {
    let mut crd = world.kube.get(CRD, "", CRD_NAME).unwrap();
    crd["metadata"]["labels"] = Value::Null;
    crd["metadata"]["annotations"] = Value::Null;
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = cobaltcore_schema();
    let path = CRD.path("", CRD_NAME);
    world
        .kube
        .request("PUT", &path, "application/json", Some(&crd))
        .unwrap();
    wait_for_schema(world, false);
}

/// Reinstalls our CRD as documented, and waits until the API server has closed the watches that
/// were opened before. Until then, they deliver objects that are pruned by the previous schema.
fn restore_our_crd(world: &World) {
    let uri = format!("{}?watch=1", OVN_CHASSIS.path(&world.namespace, ""));
    let request = Request::get(uri).body(Vec::new()).unwrap();
    let watch = world.kube.client.request_events::<Value>(request);
    let events = runtime().block_on(watch).unwrap();

    run_documented(world, "--reset-then-reuse-values");
    wait_for_schema(world, true);
    runtime()
        .block_on(async { tokio::time::timeout(DEFAULT_TIMEOUT, events.count()).await })
        .expect("the API server closes the old watches");
}

/// The API server takes a moment to serve a changed schema. Only ours defaults `datapathType`.
fn wait_for_schema(world: &World, is_ours: bool) {
    let path = format!("{}?dryRun=All", OVN_CHASSIS.path(&world.namespace, ""));
    let probe = json!({
        "apiVersion": OVN_CHASSIS.api_version,
        "kind": OVN_CHASSIS.kind,
        "metadata": {"name": "probe"},
        "spec": World::chassis_spec(&json!({})),
    });
    poll_until_true("the schema to be served", DEFAULT_TIMEOUT, || {
        let created = world
            .kube
            .request("POST", &path, "application/json", Some(&probe));
        created.is_ok_and(|created| created["spec"]["datapathType"].is_string() == is_ours)
    });
}

fn owned_by(owner: &Value, name: &str) -> Value {
    json!({"metadata": {"name": name, "ownerReferences": [{
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "controller": true,
        "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"],
    }]}})
}

fn cobaltcore_job(owner: &Value, name: &str) -> Value {
    let mut job = owned_by(owner, name);
    let containers = json!([{"name": "main", "image": "none.example/ovn"}]);
    job["spec"] =
        json!({"template": {"spec": {"restartPolicy": "Never", "containers": containers}}});
    job
}

fn true_condition(type_: &str) -> Value {
    json!({
        "type": type_,
        "status": "True",
        "reason": "Test",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

fn patch_chassis(world: &World, patch: Value) {
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

/// Returns whether the request was rejected by the chart's admission policy, the "fence".
fn is_fenced(result: Result<Value, RequestError>) -> bool {
    result.is_err_and(|error| error.message.contains("is managed by ovn-chassis"))
}

#[track_caller]
fn assert_fenced(result: Result<Value, RequestError>) {
    let description = format!("{result:?}");
    assert!(is_fenced(result), "{description}");
}

fn wait_for_ovs_daemon_set(world: &World) -> Value {
    let name = format!("{}-ovs", world.chassis);
    poll_until("the DaemonSet", DEFAULT_TIMEOUT, || {
        world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or("missing")
    })
}

/// Creates what CobaltCore's operator leaves behind: an OVNChassis with a status, a configured
/// node, the nodes' ConfigMap and a finished Job. Returns the OVNChassis as it was created.
fn create_cobaltcore_objects(world: &mut World, operator: &KubeApi) -> Value {
    let namespace = &world.namespace.clone();
    let name = &world.chassis.clone();
    let chassis = world.create_chassis(json!({
        "image": {"repository": "registry.example/ovn", "tag": "26.03", "pullPolicy": "Always"},
        "jobs": {"priorityClassName": "low"},
        "verticalAutoscaling": {"updateMode": "Off"},
        "ovs": {"resources": {"limits": {"cpu": 2}}},
    }));
    world.add_node(NODE, true, true);
    let system_id = format!("external_ids:system-id={SYSTEM_ID}");
    world
        .node(NODE)
        .vsctl(&["set", "Open_vSwitch", ".", &system_id]);

    let status = json!({
        "conditions": [true_condition("Ready"), true_condition("VPAReady")],
        "nodes": [{"name": NODE, "systemID": SYSTEM_ID, "gateway": true, "configHash": "0a1b2c3d"}],
    });
    operator.merge_status(OVN_CHASSIS, namespace, name, status);

    let map_name = &format!("{name}-nodes");
    let mut map = owned_by(&chassis, map_name);
    map["data"][NODE] = json!(format!(
        "SYSTEM_ID={SYSTEM_ID}\nGATEWAY=true\nBRIDGE_MAPPINGS=\nENCAP_TYPE=geneve\n"
    ));
    operator.create(CONFIG_MAP, namespace, map);

    let job_name = &world.job_name("apply", NODE);
    operator.create(JOB, namespace, cobaltcore_job(&chassis, job_name));
    let complete = json!({
        "startTime": "2026-01-01T00:00:00Z",
        "completionTime": "2026-01-01T00:00:00Z",
        "conditions": [true_condition("SuccessCriteriaMet"), true_condition("Complete")],
    });
    operator.merge_status(JOB, namespace, job_name, complete);
    chassis
}

#[test]
fn takes_over_behind_the_fence() {
    let (mut world, operator) = world_with_operator();
    let namespace = &world.namespace.clone();
    let name = &world.chassis.clone();
    install_cobaltcore_crd(&world);
    let chassis = create_cobaltcore_objects(&mut world, &operator);
    let job_name = &world.job_name("apply", NODE);
    let map_name = &format!("{name}-nodes");
    let map = world.kube.get(CONFIG_MAP, namespace, map_name).unwrap();

    run_documented(&world, "helm upgrade --install");
    wait_for_schema(&world, true);
    let write = json!({"status": {"numberReady": 1}});
    poll_until_true("the fence", DEFAULT_TIMEOUT, || {
        is_fenced(operator.try_merge(OVN_CHASSIS, namespace, name, "status", &write))
    });
    let disown = json!({"metadata": {"ownerReferences": null, "finalizers": null}});
    assert_fenced(operator.try_merge(OVN_CHASSIS, namespace, name, "", &disown));
    assert_fenced(operator.try_merge(CONFIG_MAP, namespace, map_name, "", &disown));
    assert_fenced(operator.try_delete(JOB, namespace, job_name));
    assert_fenced(operator.try_create(JOB, namespace, cobaltcore_job(&chassis, "new")));

    // It still reads the OVNChassis, and manages the OVNCentral and objects without an owner.
    assert_eq!(operator.list(OVN_CHASSIS, namespace, "").len(), 1);
    let central = operator.merge_status(
        OVN_CENTRAL,
        namespace,
        &world.central_name,
        json!({"observedGeneration": 1}),
    );
    operator.create(JOB, namespace, cobaltcore_job(&central, "backup"));
    operator.delete(JOB, namespace, "backup");
    operator.create(
        CONFIG_MAP,
        namespace,
        json!({"metadata": {"generateName": "unowned-"}}),
    );

    world.start_controller(&[], &[]);
    world.wait_condition_message(
        "SpecAccepted",
        "True",
        "Accepted",
        &["spec.jobs", "spec.verticalAutoscaling"],
    );
    world.wait_condition("NodesReady", "False", "NodesNotApplied");
    let adopted = world.kube.get(CONFIG_MAP, namespace, map_name).unwrap();
    assert_eq!(adopted["data"], map["data"], "the old pods still read it");
    for (field, value) in chassis["spec"].as_object().unwrap() {
        assert_eq!(world.chassis_object()["spec"][field], *value);
    }
    let pod = &wait_for_ovs_daemon_set(&world)["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(pod["initContainers"][0]["imagePullPolicy"], "IfNotPresent");

    // The operator's finished Job has a name that this drain needs.
    world.start_agent(NODE);
    world.wait_applied(NODE);
    assert_eq!(world.recorded_system_id(NODE), SYSTEM_ID);
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    world.wait_job("evacuate", NODE, "Complete");

    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    run_documented(&world, "kubectl delete");
    poll_until("the fence to be lifted", DEFAULT_TIMEOUT, || {
        operator.try_merge(OVN_CHASSIS, namespace, name, "status", &write)
    });

    // The operator's status writes drop unknown fields, so a second migration needs a confirmation.
    operator.merge_status(OVN_CHASSIS, namespace, name, json!({"schemaMarker": null}));
    run_documented(&world, "helm upgrade --install");
    poll_until_true("the fence", DEFAULT_TIMEOUT, || {
        is_fenced(operator.try_merge(OVN_CHASSIS, namespace, name, "status", &write))
    });
    world.controllers[0].respawn();
    world.wait_condition("SpecAccepted", "False", "ConfirmationRequired");
    run_documented(&world, CONFIRM_ANNOTATION);
}

#[test]
fn unsupported_chassis_are_skipped() {
    let (mut world, operator) = world_with_operator();
    let namespace = &world.namespace.clone();
    let fence = "helm template chart -s templates/cobaltcore-fence.yaml \
        --set cobaltcore.fence.serviceAccount=ovn-system/ovn-operator \
        --set 'cobaltcore.fence.except={openstack/bgp}' | kubectl apply -f -";
    run_script(&world, fence).unwrap();

    let unsupported = [
        ("a-remote", json!({"targetClusterRef": {"name": "edge"}})),
        (
            "bgp",
            json!({"fabric": {"peers": [{"asn": 65000}]}, "nodeSelector": {"bgp": "true"}}),
        ),
    ];
    for (name, fields) in &unsupported {
        let object = json!({"metadata": {"name": name}, "spec": World::chassis_spec(fields)});
        world.kube.create(OVN_CHASSIS, namespace, object);
    }
    world.create_chassis(json!({}));
    poll_until_true("the fence", DEFAULT_TIMEOUT, || {
        is_fenced(operator.try_merge(OVN_CHASSIS, namespace, &world.chassis, "status", &json!({})))
    });
    for (name, _) in &unsupported {
        operator.merge_status(
            OVN_CHASSIS,
            namespace,
            name,
            json!({"conditions": [true_condition("Ready")]}),
        );
    }
    let exempt = operator.get(OVN_CHASSIS, namespace, "bgp").unwrap();
    operator.create(JOB, namespace, cobaltcore_job(&exempt, "bgp-apply"));

    world.create_node_object(NODE, true, false);
    world.start_controller(&[], &[]);
    for (name, fields) in &unsupported {
        let chassis = poll_until("the condition", DEFAULT_TIMEOUT, || {
            match world.kube.get(OVN_CHASSIS, namespace, name) {
                Some(chassis) if condition(&chassis, "SpecAccepted").is_some() => Ok(chassis),
                _ => Err("missing"),
            }
        });
        assert_eq!(
            condition(&chassis, "SpecAccepted").unwrap()["reason"],
            "UnsupportedField"
        );
        assert_eq!(condition(&chassis, "Ready").unwrap()["status"], "True");
        assert!(chassis["metadata"]["finalizers"].is_null());
        for field in ["fabric", "targetClusterRef"] {
            assert_eq!(chassis["spec"][field], fields[field]);
        }
    }

    // The older OVNChassis has the same selector, but for another cluster.
    let node = poll_until("the OVNChassisNode", DEFAULT_TIMEOUT, || {
        world.chassis_node(NODE).ok_or("missing")
    });
    assert_eq!(node["spec"]["chassisName"], world.chassis);

    // The CLI is not confused by a node of the same name in that cluster.
    poll_until("the node's entry", DEFAULT_TIMEOUT, || {
        world.node_status(NODE).ok_or("missing")
    });
    let remote_nodes = json!({"nodes": [{"name": NODE}]});
    operator.merge_status(OVN_CHASSIS, namespace, "a-remote", remote_nodes);
    run_script(&world, &format!("ovn-chassis park {NODE}")).unwrap();
}

#[test]
fn pruned_spec_needs_confirmation() {
    let (mut world, _) = world_with_operator();
    run_documented(&world, "helm upgrade --install");
    let spec = json!({"ovs": {
        "externalIDs": {"ovn-monitor-all": "true"},
        "databaseDirectory": "/var/lib/ovs",
    }});
    world.create_chassis(spec.clone());
    world.add_node(NODE, true, false);
    world.start_controller(&[], &[]);
    world.start_agent(NODE);
    world.wait_applied(NODE);
    let node_before = world.chassis_node(NODE).unwrap();
    let daemon_set_before = wait_for_ovs_daemon_set(&world);

    install_cobaltcore_crd(&world);
    world.wait_condition_message(
        "SpecAccepted",
        "False",
        "CRDReplaced",
        &["spec.availabilityZones"],
    );
    world.wait_condition("Ready", "False", "NotAllReady");
    let error = run_script(&world, &format!("ovn-chassis drain {NODE}")).unwrap_err();
    assert!(error.to_string().contains("CRDReplaced"), "{error}");

    // Neither a premature confirmation, nor a restart, nor our CRD ends the suspension.
    patch_chassis(
        &world,
        json!({"metadata": {"annotations": {CONFIRM_ANNOTATION: "true"}}}),
    );
    poll_until_true("the annotation to be removed", DEFAULT_TIMEOUT, || {
        world.chassis_object()["metadata"]["annotations"][CONFIRM_ANNOTATION].is_null()
    });
    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    world.controllers[0].respawn();
    restore_our_crd(&world);
    assert_eq!(world.chassis_object()["spec"]["ovs"], json!({}));

    // A confirmation must not move the database.
    patch_chassis(
        &world,
        json!({"metadata": {"annotations": {CONFIRM_ANNOTATION: "true"}}}),
    );
    poll_until_true("the rejection", DEFAULT_TIMEOUT, || {
        !world.events("ConfirmationRejected").is_empty()
    });
    patch_chassis(&world, json!({"spec": spec}));
    run_documented(&world, CONFIRM_ANNOTATION);

    // The second time, no controller ever sees CobaltCore's CRD.
    world.controllers[0].terminate(DEFAULT_TIMEOUT);
    let ours = world.kube.get(CRD, "", CRD_NAME).unwrap();
    install_cobaltcore_crd(&world);
    patch_chassis(&world, json!({"spec": {"remoteProbeIntervalMs": 5000}}));
    world
        .kube
        .merge(CRD, "", CRD_NAME, json!({"spec": ours["spec"]}));
    wait_for_schema(&world, true);
    world.controllers[0].respawn();
    world.wait_condition("SpecAccepted", "False", "ConfirmationRequired");
    for (before, after) in [
        (node_before, world.chassis_node(NODE).unwrap()),
        (daemon_set_before, wait_for_ovs_daemon_set(&world)),
    ] {
        assert_eq!(
            before["metadata"]["generation"],
            after["metadata"]["generation"]
        );
    }

    patch_chassis(&world, json!({"spec": spec}));
    run_documented(&world, CONFIRM_ANNOTATION);
    world
        .node(NODE)
        .wait_external_id("ovn-remote-probe-interval", "5000");
    assert_eq!(world.node(NODE).external_id("ovn-monitor-all"), "true");
}
