//! An object that only reports cannot keep gateway ports from moving.

use std::net::TcpListener;

use ovn_chassis_api::names::{FORCE_DRAIN_ANNOTATION, SELECTORS_ANNOTATION};
use rstest::rstest;
use serde_json::{Value, json};
use test_support::kube_api::{CONFIG_MAP, Kind, NODE as NODE_KIND, POD};
use test_support::sidecar::pod_name;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, OWNER_LABEL, World};
use test_support::{logs, poll_until_true, scratch};

use crate::gateways::{
    bind_port, connect_to_physnet1, has_gateway_flag, single_gateway, wait_for_message,
};
use crate::make_before_break::{wait_lowered, wait_restored};
use crate::sidecar::{Cloud, ID, NODE};
use crate::sidecar_hooks::OTHER;

const WEBHOOKS: Kind = Kind::cluster_scoped(
    "admissionregistration.k8s.io/v1",
    "ValidatingWebhookConfiguration",
    "validatingwebhookconfigurations",
);
const WEBHOOK: &str = "reject.test.example";

fn webhook(name: &str, resources: &[&str], port: u16, condition: &str) -> Value {
    json!({
        "name": name,
        "clientConfig": {"url": format!("https://127.0.0.1:{port}")},
        "rules": [{
            "apiGroups": ["*"],
            "apiVersions": ["*"],
            "operations": ["*"],
            "resources": resources,
        }],
        "matchConditions": [{"name": "applies", "expression": condition}],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    })
}

/// Sends the controller's writes of `resources` to an admission webhook at `port`.
fn install_webhook(world: &World, resources: &[&str], port: u16) {
    let is_controller = "request.userInfo.username.endsWith(':ovn-chassis-controller')";
    // The API server loads both at once, so the second shows when the first is in effect.
    let webhooks = [
        webhook(WEBHOOK, resources, port, is_controller),
        webhook("probe.test.example", &["configmaps"], 1, "request.dryRun"),
    ];
    let configuration = json!({"metadata": {"name": WEBHOOK}, "webhooks": webhooks});
    world.kube.create(WEBHOOKS, "", configuration);
    wait_for_webhook(world, true);
}

fn wait_for_webhook(world: &World, is_in_effect: bool) {
    let path = format!("{}?dryRun=All", CONFIG_MAP.path(&world.namespace, ""));
    let probe = json!({"metadata": {"name": "probe"}});
    poll_until_true("the webhook to change", DEFAULT_TIMEOUT, || {
        let kube = &world.kube;
        let response = kube.request("POST", &path, "application/json", Some(&probe));
        response.is_err() == is_in_effect
    });
}

/// Removes what the controller has written to the Node and the ConfigMap, so that it tries again.
fn provoke_writes(world: &World) {
    let metadata =
        json!({"labels": {OWNER_LABEL: null}, "annotations": {SELECTORS_ANNOTATION: null}});
    world
        .kube
        .merge(NODE_KIND, "", NODE, json!({"metadata": metadata}));
    let name = format!("{}-nodes", world.chassis);
    world.kube.delete(CONFIG_MAP, &world.namespace, &name);
}

fn fail_over_and_back(cloud: &Cloud) {
    let world = &cloud.world;
    connect_to_physnet1(world);
    cloud.map_physnet1(OTHER);
    wait_lowered(world, ID);
    bind_port(world, "lr0-p0", OTHER);

    cloud.map_physnet1(ID);
    wait_restored(world, ID, &[9]);
    bind_port(world, "lr0-p0", ID);
}

/// Removes the chassis label, which also makes the DaemonSet delete the pod.
fn drain_by_hook(cloud: &mut Cloud) {
    let world = &cloud.world;
    world.label(NODE, &[(CHASSIS_LABEL, None)]);
    world.kube.delete(POD, &world.namespace, &pod_name(NODE));
    let hook = cloud.pre_stop("ovs-vswitchd").start();
    wait_lowered(world, ID);
    bind_port(world, "lr0-p0", OTHER);

    let log = cloud.wait_for_stop(hook);
    assert!(!log.contains("may have stayed"), "{log}");
}

fn wait_for_job_report(world: &World) {
    wait_for_message(world, NODE, &["Job openstack/", WEBHOOK]);
}

fn wait_for_event_report(world: &World) {
    logs::wait_for_count("failed to publish event", 1, || world.controllers[0].log());
}

fn wait_for_config_map_report(world: &World) {
    world.wait_condition_message("NodesReady", "False", "NodesError", &["ConfigMap"]);
}

fn wait_for_node_report(world: &World) {
    wait_for_message(world, NODE, &["patch Node", WEBHOOK]);
}

/// With `hangs`, the webhook accepts connections but never answers.
#[rstest]
#[case::jobs(&["jobs"], false, wait_for_job_report)]
#[case::job_status(&["jobs/status"], false, wait_for_job_report)]
#[case::events(&["events"], false, wait_for_event_report)]
#[case::config_map(&["configmaps"], false, wait_for_config_map_report)]
#[case::labels_and_annotations(&["nodes"], false, wait_for_node_report)]
#[case::no_answer(&["jobs", "events", "configmaps", "nodes"], true, wait_for_config_map_report)]
fn ports_move_despite(
    #[case] resources: &[&str],
    #[case] hangs: bool,
    #[case] wait_for_report: fn(&World),
) {
    let mut cloud = Cloud::with_successor();
    let port = scratch::free_port();
    let listener = hangs.then(|| TcpListener::bind(("127.0.0.1", port)).unwrap());
    install_webhook(&cloud.world, resources, port);
    provoke_writes(&cloud.world);

    fail_over_and_back(&cloud);
    drain_by_hook(&mut cloud);
    wait_for_report(&cloud.world);
    // While the ConfigMap hangs, the node may lose its role only after the hook has ended.
    assert!(hangs || !has_gateway_flag(&cloud.world, NODE));

    drop(listener);
    cloud.world.kube.delete(WEBHOOKS, "", WEBHOOK);
    wait_for_webhook(&cloud.world, false);
    cloud.delete_pod();
    cloud.world.wait_removed(NODE);
    assert_eq!(cloud.world.central.chassis_names(), [OTHER]);
}

#[test]
fn force_drain_does_not_outlast_its_drain() {
    let (world, _) = single_gateway("forced", NODE);
    install_webhook(&world, &["nodes"], scratch::free_port());
    let metadata =
        json!({"labels": {GATEWAY_LABEL: null}, "annotations": {FORCE_DRAIN_ANNOTATION: "true"}});
    world
        .kube
        .merge(NODE_KIND, "", NODE, json!({"metadata": metadata}));
    world.wait_evacuated(NODE);
    wait_for_node_report(&world);

    world.label(NODE, &[(GATEWAY_LABEL, Some("true"))]);
    poll_until_true("the drain to be called off", DEFAULT_TIMEOUT, || {
        world.job("evacuate", NODE).is_none()
    });
    world.kube.delete(WEBHOOKS, "", WEBHOOK);
    wait_for_webhook(&world, false);

    world.wait_gateway(NODE);
    let node = world.kube.get(NODE_KIND, "", NODE).unwrap();
    assert!(node["metadata"]["annotations"][FORCE_DRAIN_ANNOTATION].is_null());
}
