use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::core::{ObjectList, WatchEvent};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, ProbeState, Role, TransferProblem};
use rstest::rstest;
use serde_json::{Value, json};

use super::*;

const LAST_SECOND: &str = "9999-12-31T23:59:59Z";

fn decoded<K: Decodable>(object: &Value) -> K {
    let Decoded(object) = serde_json::from_str(&object.to_string()).unwrap();
    object
}

fn paths(object: &impl ResourceExt) -> Vec<String> {
    let fields = unreadable_fields(object);
    fields.paths().map(str::to_owned).collect()
}

fn chassis_node() -> Value {
    json!({
        "metadata": {"name": "a", "namespace": "ns", "finalizers": ["f"]},
        "spec": {"chassisName": "c", "nodeName": "a", "role": "Gateway", "encapType": "vxlan"},
        "status": {"workloads": 1, "conditions": [], "lifecycle": {"phase": "Parked"}},
    })
}

#[test]
fn readable_object_is_unchanged() {
    let expected: OVNChassisNode = serde_json::from_value(chassis_node()).unwrap();
    assert_eq!(decoded::<OVNChassisNode>(&chassis_node()), expected);
}

#[rstest]
#[case::time("status", "conditions", json!([{"lastTransitionTime": LAST_SECOND}]))]
#[case::number("status", "workloads", json!(1_u64 << 40))]
#[case::flattened_enum("spec", "encapType", json!("future"))]
#[case::required("spec", "chassisName", json!(5))]
#[case::metadata("metadata", "deletionTimestamp", json!(LAST_SECOND))]
fn unreadable_field_spares_the_others(
    #[case] section: &str,
    #[case] name: &str,
    #[case] value: Value,
) {
    let mut object = chassis_node();
    object[section][name] = value;
    let node: OVNChassisNode = decoded(&object);

    assert_eq!(paths(&node), [format!("{section}.{name}")]);
    let spec_errors = unreadable_fields(&node).in_spec().describe();
    assert_eq!(spec_errors.is_some(), section == "spec");
    assert_eq!(node.finalizers(), ["f"]);
    assert_eq!(node.spec.role, Role::Gateway);
    assert_eq!(node.phase(), NodePhase::Parked);
}

#[test]
fn unknown_value_spares_the_rest_of_the_lifecycle() {
    let mut object = chassis_node();
    object["status"]["lifecycle"]["hasGatewayRows"] = json!(true);
    object["status"]["lifecycle"]["parking"] = json!({"cause": "Later"});
    let node: OVNChassisNode = decoded(&object);

    assert_eq!(paths(&node), ["status.lifecycle.parking"]);
    assert_eq!(node.phase(), NodePhase::Parked);
    assert!(node.lifecycle().placement.has_gateway_rows);
}

#[test]
fn unknown_result_spares_the_rest_of_a_report() {
    let mut object = chassis_node();
    object["status"]["probes"] = json!([{"network": "a", "target": "b", "state": "Later"}]);
    object["status"]["transferResults"] =
        json!([{"id": "a", "transferred": 1, "problem": "Later"}]);
    let node: OVNChassisNode = decoded(&object);

    assert_eq!(paths(&node), [""; 0]);
    assert_eq!(node.probes()[0].state, ProbeState::Unknown);
    assert_eq!(
        node.transfer_results()[0].problem,
        Some(TransferProblem::Unknown)
    );
}

#[test]
fn absent_fields_keep_the_defaults_of_the_api() {
    let chassis: OVNChassis = decoded(&json!({
        "spec": {"nodeSelector": {"a": "b"}},
        "status": {"numberReady": "all"},
    }));
    assert_eq!(paths(&chassis), ["status.numberReady"]);
    assert_ne!(chassis.spec.remote_probe_interval_ms, 0);
}

#[test]
fn missing_required_field_is_reported() {
    let chassis: OVNChassis = decoded(&json!({"metadata": {"name": "c"}, "spec": {}}));
    assert_eq!(chassis.name_any(), "c");
    assert_eq!(
        unreadable_fields(&chassis).in_spec().describe().unwrap(),
        "spec: missing field `nodeSelector`"
    );
}

#[test]
fn deep_nesting_fails_no_list_and_no_watch() {
    let nested = r#"{"f:a":"#.repeat(5000) + "{}" + &"}".repeat(5000);
    let managed = format!(r#"[{{"time":"{LAST_SECOND}","fieldsV1":{nested}}}]"#);
    let job = format!(r#"{{"metadata":{{"name":"a","managedFields":{managed}}}}}"#);

    let list = format!(r#"{{"kind":"JobList","items":[{job},{{"metadata":{{"name":"b"}}}}]}}"#);
    let list: ObjectList<Decoded<Job>> = serde_json::from_str(&list).unwrap();
    let names: Vec<_> = list.iter().map(ResourceExt::name_any).collect();
    assert_eq!(names, ["a", "b"]);

    let event = format!(r#"{{"type":"ADDED","object":{job}}}"#);
    let event: WatchEvent<Decoded<Job>> = serde_json::from_str(&event).unwrap();
    assert!(matches!(event, WatchEvent::Added(job) if paths(&job).is_empty()));
}

#[test]
fn unused_fields_are_not_read() {
    let node: Node = decoded(&json!({
        "metadata": {"name": "a", "finalizers": ["f"]},
        "spec": {"unschedulable": true, "podCIDRs": 1},
    }));
    assert_eq!(paths(&node), [""; 0]);
    assert_eq!(node.metadata.finalizers, None);
    assert_eq!(node.spec.unwrap().unschedulable, Some(true));
}

#[test]
fn size_limit_spares_labels() {
    let large = "x".repeat(MAX_KUBELET_FIELD_BYTES);
    let pod: Pod = decoded(&json!({
        "metadata": {"labels": {"a": large}},
        "status": {"phase": "Running", "message": large},
    }));
    assert_eq!(paths(&pod), ["status.message"]);
    assert!(pod.labels().contains_key("a"));
    assert_eq!(pod.status.unwrap().message, None);

    let event: Event = decoded(&json!({"reason": "Failed", "message": large}));
    assert_eq!(event.reason.unwrap(), "Failed");
    assert_eq!(event.message, None);
}

#[test]
fn errors_are_short_and_cannot_be_forged() {
    let mut object = chassis_node();
    object["metadata"]["annotations"] = json!({UNREADABLE_ANNOTATION: r#"{"spec.role":"x"}"#});
    assert_eq!(paths(&decoded::<OVNChassisNode>(&object)), [""; 0]);

    object["status"]["workloads"] = json!("x".repeat(10_000));
    let fields = unreadable_fields(&decoded::<OVNChassisNode>(&object));
    assert!(fields.describe().unwrap().len() < 2 * MAX_ERROR_BYTES);
}

/// Any JSON object must be decoded as any kind, and the result must be safe to interpret.
#[test]
fn fuzz_objects() {
    use ovn_chassis_api::certificates::parse_request;
    use test_support::pki::request;

    use crate::k8s::{nodes, pods};

    let time = "2026-12-30T21:59:59Z";
    let mut reported = chassis_node();
    reported["status"]["certificateRequest"] =
        json!(request(&[(rcgen::DnType::CommonName, "a")], |_| {}));
    let run = json!({"exitCode": 1, "startedAt": time, "finishedAt": time});
    let pod_or_node = json!({
        "metadata": {"creationTimestamp": time, "labels": {"app.kubernetes.io/component": "ovs"}},
        "spec": {"nodeName": "a", "containers": [{"name": "main"}]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": time}],
            "containerStatuses": [{"restartCount": 2, "state": {"terminated": run}}],
        },
    });

    test_support::fuzz::fuzz_text(&[reported.to_string(), pod_or_node.to_string()], |text| {
        if serde_json::from_str::<serde_json::Map<_, _>>(text).is_err() {
            return false;
        }
        let Decoded::<OVNChassis>(_) = serde_json::from_str(text).unwrap();
        let Decoded::<Node>(node) = serde_json::from_str(text).unwrap();
        nodes::internal_ip(&node);

        let Decoded::<Pod>(pod) = serde_json::from_str(text).unwrap();
        pods::start_failure(&pod);

        let Decoded::<OVNChassisNode>(node) = serde_json::from_str(text).unwrap();
        let views = [pods::PodView::from_pod(&pod)];
        pods::unreachable_agent(&node, &views, time.parse().unwrap());
        let status = node.status.unwrap_or_default();
        status.describe_workloads();
        let _ = parse_request(&status.certificate_request.unwrap_or_default(), "a");
        true
    });
}

fn contents<K: Decodable>(object: &K) -> Value {
    assert_eq!(paths(object), [""; 0]);
    json!([json!(object)["spec"], json!(object)["status"]])
}

#[test]
fn reads_the_objects_of_each_release() {
    for stored in test_support::releases::stored("ovnchassis.json") {
        let object = stored.json();
        let written = json!([object["spec"], object["status"]]);
        let reread = contents(&decoded::<OVNChassis>(&object));
        stored.assert_whole("OVNChassis", &written, &reread, &[]);
    }

    for (file, phase) in [
        ("parked-node.json", NodePhase::Parked),
        ("active-node.json", NodePhase::Active),
    ] {
        for stored in test_support::releases::stored(file) {
            let object = stored.json();
            let mut node: OVNChassisNode = decoded(&object);
            assert_eq!(node.phase(), phase);
            assert!(node.spec.gateway_flag.is_set());
            let mut spec = node.spec.clone();
            spec.gateway_flag.set(true);
            assert_eq!(spec.compute_config_hash(), spec.config_hash);

            let observed = node.status.as_mut().unwrap().observed.as_mut().unwrap();
            observed.gateway_flag = Some(observed.has_gateway_flag());
            let written = json!([object["spec"], object["status"]]);
            let moves = [("/observed/gateway", "/observed/gatewayFlag")];
            stored.assert_whole("OVNChassisNode", &written, &contents(&node), &moves);
        }
    }
}
