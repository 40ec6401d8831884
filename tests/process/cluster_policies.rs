//! Clusters in which policies reject our objects, or other tools change them.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{JOB, Kind, RESOURCE_QUOTA};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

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
fn runs_when_jobs_are_rejected() {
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

    // Only a drain needs Jobs, and it reports their rejection.
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    world.wait_condition_message(
        "MaintenanceReady",
        "False",
        "MaintenanceError",
        &["exceeded quota"],
    );
    world
        .kube
        .delete(RESOURCE_QUOTA, &world.namespace, "no-jobs");
    world.wait_evacuated(NODE);
}
