//! Clusters in which policies reject our objects.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{JOB, Kind, RESOURCE_QUOTA};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::cli::{assert_exit, spawn_in_namespace};
use crate::gateways::{bind_port, wait_for_message};
use crate::make_before_break::move_ports;

const NODE: &str = "node-a";

/// Creates the ResourceQuota `name`, which allows no new objects of `kind`, and waits until the API
/// server enforces it. That takes a dry run with `valid_spec`, because validation precedes quotas.
pub fn forbid_creation(world: &World, namespace: &str, name: &str, kind: Kind, valid_spec: Value) {
    let (group, _) = kind.api_version.split_once('/').unwrap();
    let none = json!({format!("count/{}.{group}", kind.plural): "0"});
    let quota = json!({"metadata": {"name": name}, "spec": {"hard": none}});
    world.kube.create(RESOURCE_QUOTA, namespace, quota);
    let status = json!({"hard": none, "used": none});
    world
        .kube
        .merge_status(RESOURCE_QUOTA, namespace, name, status);

    let path = format!("{}?dryRun=All", kind.path(namespace, ""));
    let probe = json!({
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "metadata": {"name": "probe"},
        "spec": valid_spec,
    });
    poll_until("the quota to be enforced", DEFAULT_TIMEOUT, || {
        let response = world
            .kube
            .request("POST", &path, "application/json", Some(&probe));
        match response {
            Err(error) if error.message.contains("exceeded quota") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn drain_finishes_under_a_quota_for_jobs() {
    let mut world = World::new("no-jobs", Topology::default().without_northd());
    let job_spec = json!({"template": {"spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "probe", "image": "none.example/probe"}],
    }}});
    forbid_creation(&world, &world.namespace, "no-jobs", JOB, job_spec);

    world.create_chassis(json!({}));
    world.add_node(NODE, true, true);
    world.start_controller(&[], &[]);
    world.start_agent(NODE);
    world.wait_gateway(NODE);

    // Only a drain needs Jobs. It reports their rejection, and goes on without them.
    let id = world.recorded_system_id(NODE);
    world.central.seed_chassis(&[&id, "other"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 2), ("other", 1)]);
    bind_port(&world, "lr0-p0", &id);
    let drain = spawn_in_namespace(&world, &format!("drain {NODE}"));
    world.wait_condition_message("MaintenanceReady", "True", "", &["exceeded quota"]);
    move_ports(&world, &["lr0-p0"], "other");

    assert_exit(drain, 0, &["drained"]);
    assert_eq!(world.central.chassis_names(), ["other"]);
    wait_for_message(&world, NODE, &["create Job", "exceeded quota"]);
}
