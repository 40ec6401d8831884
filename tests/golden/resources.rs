//! Snapshots of the objects that the controller renders for the sample OVNChassis.

use insta::assert_snapshot;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::names::JobKind;
use ovn_chassis_api::{OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role};
use ovn_chassis_controller::resources::{ControllerImage, config_map, drain_blocker, jobs, node};
use ovn_chassis_operator::resources::{RenderContext, daemon_sets, rbac};
use serde::Serialize;

use crate::read;

const NODE_NAME: &str = "node-a";

fn to_yaml(object: &impl Serialize) -> String {
    format!("---\n{}", serde_saphyr::to_string(object).unwrap())
}

/// Returns the sample OVNChassis, with a UID as the API server would assign it.
fn sample_chassis() -> OVNChassis {
    let yaml = read("manifests/sample/ovnchassis.yaml");
    let mut chassis: OVNChassis = serde_saphyr::from_str(&yaml).unwrap();
    chassis.metadata.uid = Some("00000000-0000-4000-8000-000000000001".to_owned());
    chassis
}

fn sample_image() -> ControllerImage {
    ControllerImage {
        reference: "ovn-chassis:1".to_owned(),
        pull_policy: "Always".to_owned(),
        pull_secrets: ["registry".to_owned()].into(),
    }
}

fn sample_node(chassis: &OVNChassis) -> OVNChassisNode {
    let mut chassis_node =
        node::chassis_node(chassis, &NodeName::from(NODE_NAME), Role::Gateway, None);
    chassis_node.spec.settings.ovn_remote = Some("ssl:192.0.2.1:6642".to_owned());
    let spec = OVNChassisNodeSpec {
        node_ip: Some("192.0.2.11".to_owned()),
        system_id: Some("3f0e8cb1-52a2-4e2c-8d0a-2f6f1a1c9b11".to_owned()),
        gateway_flag: true.into(),
        ..chassis_node.spec
    };
    chassis_node.spec = node::with_settings(chassis, spec);
    chassis_node
}

fn sample_job(kind: JobKind) -> Job {
    let node = NodeName::from(NODE_NAME);
    jobs::job(&sample_chassis(), &sample_image(), 300, kind, &node)
}

#[test]
fn daemon_sets() {
    let chassis = sample_chassis();
    let context = RenderContext {
        image: sample_image(),
        central_image: None,
        node_client_secret: Some("ovn-client".to_owned()),
        api_server: None,
    };
    let ovs = daemon_sets::ovs_daemon_set(&chassis, &context);
    let ovn_controller = daemon_sets::ovn_controller_daemon_set(&chassis, &context);
    assert_snapshot!(to_yaml(&ovs) + &to_yaml(&ovn_controller));
}

#[test]
fn chassis_node() {
    let node = sample_node(&sample_chassis());
    assert_snapshot!(to_yaml(&node));
}

#[test]
fn nodes_config_map() {
    let chassis = sample_chassis();
    let node = sample_node(&chassis);
    let config_map = config_map::nodes_config_map(&chassis, [&node.spec]).unwrap();
    assert_snapshot!(to_yaml(&config_map));
}

#[test]
fn jobs() {
    let jobs = JobKind::ALL.map(|kind| to_yaml(&sample_job(kind)));
    assert_snapshot!(jobs.concat());
}

#[test]
fn failure_log_pod() {
    let mut job = sample_job(JobKind::Evacuate);
    job.metadata.uid = Some("00000000-0000-4000-8000-000000000002".to_owned());
    let pod = jobs::failure_log_pod(&job, &sample_image(), "Northbound database unreachable");
    assert_snapshot!(to_yaml(&pod));
}

#[test]
fn drain_blocker() {
    let mut controller = Deployment::default();
    controller.metadata.name = Some("ovn-chassis-controller".to_owned());
    controller.metadata.namespace = Some("ovn-chassis-system".to_owned());
    controller.metadata.uid = Some("00000000-0000-4000-8000-000000000003".to_owned());
    let mut budget = drain_blocker::disruption_budget(&controller, NODE_NAME);
    budget.metadata.uid = Some("00000000-0000-4000-8000-000000000004".to_owned());
    let pod = drain_blocker::pod(&budget, &sample_image(), NODE_NAME);
    assert_snapshot!(to_yaml(&budget) + &to_yaml(&pod));
}

#[test]
fn agent_rbac() {
    let chassis = sample_chassis();
    let service_account = rbac::agent_service_account(&chassis);
    let role_binding = rbac::agent_role_binding(&chassis);
    assert_snapshot!(to_yaml(&service_account) + &to_yaml(&role_binding));
}
