//! Running beside CobaltCore's operator, with the commands of `docs/operator/cobaltcore.md`.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, CRD, DAEMON_SET, JOB, KubeApi, OVN_CENTRAL, OVN_CHASSIS, RequestError, condition,
};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{Mode, poll_until, poll_until_true};

use crate::crd_protection::{CHASSIS_CRD, is_protected, lift_protection};
use crate::docs_examples::{prepare_home, read_code_blocks, run_script};
use crate::gateways::patch_spec;

const NODE: &str = "node-a";
const SYSTEM_ID: &str = "7d1f0c52-3b7e-4a55-9c0e-5a1d2e3f4b6c";

/// Runs the page's shell block that contains `text`.
fn run_documented(world: &World, text: &str) {
    let blocks = read_code_blocks("docs/operator/cobaltcore.md", "sh");
    let block = blocks.iter().find(|block| block.contains(text)).unwrap();
    run_script(world, block).unwrap();
}

/// Returns a world and a client with a token of the operator's ServiceAccount.
fn world_with_operator() -> (World, KubeApi) {
    let mut world =
        World::with_guide_names_in(Mode::Operator, Topology::default().without_northd());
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

/// Returns the installed CRD with CobaltCore's schema and without our metadata.
fn cobaltcore_crd(world: &World) -> Value {
    let mut crd = world.kube.get(CRD, "", CHASSIS_CRD).unwrap();
    let version = crd["metadata"]["resourceVersion"].take();
    crd["metadata"] = json!({"name": CHASSIS_CRD, "resourceVersion": version});
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = cobaltcore_schema();
    crd
}

/// Replaces the whole CRD, as Flux's `CreateReplace` does.
fn replace_crd(world: &World) -> Result<Value, RequestError> {
    let path = CRD.path("", CHASSIS_CRD);
    let crd = cobaltcore_crd(world);
    world
        .kube
        .request("PUT", &path, "application/json", Some(&crd))
}

/// Replaces the schema with a server-side apply, which keeps our label.
fn apply_crd(world: &World) -> Result<Value, RequestError> {
    let path = format!(
        "{}?fieldManager=other&force=true",
        CRD.path("", CHASSIS_CRD)
    );
    let crd = cobaltcore_crd(world);
    world
        .kube
        .request("PATCH", &path, "application/apply-patch+yaml", Some(&crd))
}

/// The API server takes a moment to serve a changed schema. Only ours defaults `datapathType`.
fn wait_for_schema(world: &World, is_ours: bool) {
    let path = format!("{}?dryRun=All", OVN_CHASSIS.path(&world.namespace, ""));
    let probe = json!({
        "apiVersion": OVN_CHASSIS.api_version,
        "kind": OVN_CHASSIS.kind,
        "metadata": {"name": "probe"},
        "spec": World::operator_chassis_spec(&json!({})),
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

/// Returns whether the request was rejected by the chart's admission policy.
fn is_denied(result: Result<Value, RequestError>) -> bool {
    result.is_err_and(|error| error.message.contains("is managed by ovn-chassis"))
}

#[track_caller]
fn assert_denied(result: Result<Value, RequestError>) {
    let description = format!("{result:?}");
    assert!(is_denied(result), "{description}");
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
fn takes_over_from_a_running_operator() {
    let (mut world, operator) = world_with_operator();
    let namespace = &world.namespace.clone();
    let name = &world.chassis.clone();
    lift_protection(&world.control_plane, CHASSIS_CRD);
    replace_crd(&world).unwrap();
    wait_for_schema(&world, false);
    let chassis = create_cobaltcore_objects(&mut world, &operator);
    let job_name = &world.job_name("apply", NODE);
    let map_name = &format!("{name}-nodes");
    let map = world.kube.get(CONFIG_MAP, namespace, map_name).unwrap();

    run_documented(&world, "helm upgrade --install");
    wait_for_schema(&world, true);
    let write = json!({"status": {"numberReady": 1}});
    poll_until_true("the admission policy", DEFAULT_TIMEOUT, || {
        is_denied(operator.try_merge(OVN_CHASSIS, namespace, name, "status", &write))
    });
    let disown = json!({"metadata": {"ownerReferences": null, "finalizers": null}});
    assert_denied(operator.try_merge(OVN_CHASSIS, namespace, name, "", &disown));
    assert_denied(operator.try_merge(CONFIG_MAP, namespace, map_name, "", &disown));
    assert_denied(operator.try_delete(JOB, namespace, job_name));
    assert_denied(operator.try_create(JOB, namespace, cobaltcore_job(&chassis, "new")));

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
    poll_until("the removal of the policy", DEFAULT_TIMEOUT, || {
        operator.try_merge(OVN_CHASSIS, namespace, name, "status", &write)
    });
}

#[test]
fn unsupported_chassis_are_skipped() {
    let (mut world, operator) = world_with_operator();
    let namespace = &world.namespace.clone();
    let install_policy = "helm template chart -s templates/cobaltcore-policy.yaml \
        --set cobaltcore.admissionPolicy.serviceAccount=ovn-system/ovn-operator \
        --set 'cobaltcore.admissionPolicy.except={openstack/bgp}' | kubectl apply -f -";
    run_script(&world, install_policy).unwrap();

    let unsupported = [
        ("a-remote", json!({"targetClusterRef": {"name": "edge"}})),
        (
            "bgp",
            json!({"fabric": {"peers": [{"asn": 65000}]}, "nodeSelector": {"bgp": "true"}}),
        ),
    ];
    for (name, fields) in &unsupported {
        let object =
            json!({"metadata": {"name": name}, "spec": World::operator_chassis_spec(fields)});
        world.kube.create(OVN_CHASSIS, namespace, object);
    }
    world.create_chassis(json!({}));
    poll_until_true("the admission policy", DEFAULT_TIMEOUT, || {
        is_denied(operator.try_merge(OVN_CHASSIS, namespace, &world.chassis, "status", &json!({})))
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
    let remote_nodes = json!({"nodes": [{"name": NODE, "fabric": true}]});
    let remote = operator.merge_status(OVN_CHASSIS, namespace, "a-remote", remote_nodes);
    assert_eq!(remote["status"]["nodes"][0]["fabric"], true);
    run_script(&world, &format!("ovn-chassis park {NODE}")).unwrap();
}

#[test]
fn crd_is_replaced_only_on_request() {
    let (mut world, _) = world_with_operator();
    run_documented(&world, "helm upgrade --install");
    let spec = json!({"ovs": {"externalIDs": {"ovn-monitor-all": "true"}}});
    let created = world.create_chassis(spec.clone());

    for result in [replace_crd(&world), apply_crd(&world)] {
        let error = result.map(drop).unwrap_err();
        assert!(error.message.contains("spec.upgrade.crds"), "{error}");
    }
    assert_eq!(world.chassis_object(), created);

    // The return to CobaltCore.
    run_documented(&world, "kubectl delete");
    run_documented(&world, "kubectl label crd");
    replace_crd(&world).unwrap();
    wait_for_schema(&world, false);
    patch_spec(&world, json!({"remoteProbeIntervalMs": 5000}));
    assert_eq!(world.chassis_object()["spec"]["ovs"], json!({}));

    // The second migration.
    run_documented(&world, "templates/kept");
    wait_for_schema(&world, true);
    patch_spec(&world, spec);
    run_documented(&world, "helm upgrade --install");
    assert!(is_protected(&world.control_plane, CHASSIS_CRD));

    world.add_node(NODE, true, false);
    world.start_controller(&[], &[]);
    world.start_agent(NODE);
    world.node(NODE).wait_external_id("ovn-monitor-all", "true");
}
