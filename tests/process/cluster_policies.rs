//! Clusters in which policies reject our objects, or other tools change them.

use serde_json::{Value, json};

use test_support::central::Topology;
use test_support::kube_api::{
    CONFIG_MAP, DAEMON_SET, JOB, Kind, OVN_CHASSIS, RESOURCE_QUOTA, ROLE_BINDING, SERVICE_ACCOUNT,
};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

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

/// Fetches an object without the metadata that the API server maintains.
fn fetch_content(world: &World, kind: Kind, name: &str) -> Option<Value> {
    let mut object = world.kube.get(kind, &world.namespace, name)?;
    object["metadata"] = json!({
        "labels": object["metadata"]["labels"],
        "ownerReferences": object["metadata"]["ownerReferences"],
    });
    Some(object)
}

#[test]
fn owned_objects_are_restored() {
    let world = World::ready(
        "restored",
        Topology::default().without_northd(),
        &[NODE],
        &[],
    );
    let pod_edit = json!({"spec": {"template": {"spec": {"hostNetwork": false}}}});
    assert_restored(&world, ROLE_BINDING, "agent", json!({"subjects": []}));
    assert_restored(
        &world,
        CONFIG_MAP,
        "nodes",
        json!({"data": {NODE: "edited"}}),
    );
    assert_restored(&world, DAEMON_SET, "ovs", pod_edit.clone());
    assert_restored(&world, DAEMON_SET, "ovn-controller", pod_edit);

    // The agent has its permissions again.
    let edit = json!({"spec": {"encapType": "vxlan"}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, edit);
    world.node(NODE).wait_external_id("ovn-encap-type", "vxlan");
    world.wait_applied(NODE);

    // Last, because deleting it invalidates the agent's token.
    assert_restored(
        &world,
        SERVICE_ACCOUNT,
        "agent",
        json!({"automountServiceAccountToken": true}),
    );
}

/// Edits, unlabels, disowns and deletes an object, and waits for its restoration after each.
fn assert_restored(world: &World, kind: Kind, suffix: &str, edit: Value) {
    let name = format!("{}-{suffix}", world.chassis);
    let original = poll_until(&name, DEFAULT_TIMEOUT, || {
        fetch_content(world, kind, &name).ok_or("missing")
    });

    for patch in [
        Some(edit),
        Some(json!({"metadata": {"labels": null}})),
        Some(json!({"metadata": {"ownerReferences": null}})),
        None,
    ] {
        let what = format!("{} {name} to be restored after {patch:?}", kind.kind);
        match patch {
            Some(patch) => {
                world.kube.merge(kind, &world.namespace, &name, patch);
            }
            None => world.kube.delete(kind, &world.namespace, &name),
        }
        poll_until_true(&what, DEFAULT_TIMEOUT, || {
            fetch_content(world, kind, &name).as_ref() == Some(&original)
        });
    }
}
