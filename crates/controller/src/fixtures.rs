//! Objects for the unit tests of this crate, and of those that use it.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::conditions::node::HEALTH;
use ovn_chassis_api::names::COMPONENT_OVS;
use ovn_chassis_api::{Change, NodeUpdate, OVNChassis, OVNChassisNode, UpdateStep};
use ovn_chassis_runtime::k8s::pods::{PodView, Unready};
use serde_json::json;

use crate::health::Evidence;

/// Returns an OVNChassis as the API server would, with `spec` merged into a minimal spec.
pub fn chassis(spec: serde_json::Value) -> OVNChassis {
    let mut whole = serde_json::json!({
        "centralRef": {"name": "controlplane-ovn"},
        "nodeSelector": {"openstack.c5c3.io/chassis": "true"},
    });
    for (key, value) in spec.as_object().unwrap() {
        whole[key] = value.clone();
    }
    serde_json::from_value(serde_json::json!({
        "apiVersion": "ovn.openstack.c5c3.io/v1alpha1",
        "kind": "OVNChassis",
        "metadata": {"name": "controlplane-chassis", "namespace": "openstack", "uid": "0c1d"},
        "spec": whole,
    }))
    .unwrap()
}

pub fn time(seconds: i64) -> Timestamp {
    Timestamp::new(seconds, 0).unwrap()
}

/// A gateway with a declared uplink on `a` and a manual one on `b`. Each of `changes` has the form
/// `Type Status Reason`, and replaces a healthy condition. All changed at time 0.
pub fn node(changes: &[&str], failed: &[&str]) -> OVNChassisNode {
    let healthy = HEALTH.map(|type_| format!("{type_} True Fine"));
    let mut conditions = serde_json::Map::new();
    for condition in healthy.iter().map(String::as_str).chain(changes.to_vec()) {
        let words: Vec<_> = condition.split(' ').collect();
        let condition = json!({
            "type": words[0],
            "status": words[1],
            "reason": words[2],
            "message": words[2],
            "lastTransitionTime": time(0).to_string(),
        });
        conditions.insert(words[0].to_owned(), condition);
    }
    serde_json::from_value(json!({
        "metadata": {"name": "n"},
        "spec": {
            "chassisName": "c",
            "nodeName": "n",
            "role": "Gateway",
            "gatewayFlag": true,
            "bridgeMappings": [
                {"physicalNetwork": "a", "bridge": "br-a", "interface": "eth1"},
                {"physicalNetwork": "b", "bridge": "br-b"},
            ],
        },
        "status": {
            "conditions": Vec::from_iter(conditions.values()),
            "failedNetworks": failed,
            "heartbeat": 7,
            "lifecycle": {"hasGatewayRows": true},
        },
    }))
    .unwrap()
}

/// The evidence about a node without pods. The Southbound database has always been up.
pub fn evidence(chassis_node: &OVNChassisNode, now: i64) -> Evidence<'_> {
    Evidence {
        chassis_node,
        is_node_deleted: false,
        pods: Some(&[]),
        southbound_since: Some(time(0)),
        now: time(now),
    }
}

/// An `ovs` pod that is ready, or has not been since time 0.
pub fn pod(uid: &str, is_ready: bool, created: i64) -> PodView {
    let unready = Unready {
        grace_until: time(30),
        since: time(0),
        pod: uid.to_owned(),
    };
    PodView {
        uid: uid.to_owned(),
        component: COMPONENT_OVS.to_owned(),
        running: true,
        ready: is_ready,
        unready: (!is_ready).then_some(unready),
        terminating: false,
        stop_by: None,
        created: Some(time(created)),
        replacement: false,
    }
}

/// A planned restart of a node's pods that entered `step` at time 0.
pub fn planned_restart(step: UpdateStep) -> NodeUpdate {
    NodeUpdate {
        change: Change::Pods,
        revision: "r".to_owned(),
        step,
        step_time: Time(time(0)),
        park: false,
        prior_failures: Vec::new(),
    }
}
