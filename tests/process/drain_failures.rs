//! A blocked drain fails at its deadline, reports the cause, and does not affect other nodes.

use std::sync::mpsc::{TryRecvError, channel};

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{self, JOB, POD};
use test_support::proxy::ProxyMode;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::history;

/// Starts a world in which all `nodes` are gateways and Jobs have the given deadline.
fn start_gateways(
    test: &str,
    nodes: &[&str],
    deadline_seconds: &str,
    environment: &[(&str, &str)],
) -> World {
    let mut world = World::new(test, Topology::default().without_northd());
    world.create_chassis(json!({}));
    for node in nodes {
        world.add_node(node, true, true);
    }
    world.start_controller(&["--job-deadline-seconds", deadline_seconds], environment);
    for node in nodes {
        world.start_agent(node);
    }
    for node in nodes {
        world.wait_applied(node);
    }
    world
}

fn delete_job(world: &World, kind: &str, node: &str) {
    let name = world.job_name(kind, node);
    world.kube.delete(JOB, &world.namespace, &name);
}

/// Waits for the pod that `kubectl logs job/NAME` would pick: one that matches the Job's selector.
fn wait_for_log_pod(world: &World, job: &Value) -> Value {
    let labels = job["spec"]["selector"]["matchLabels"].as_object().unwrap();
    assert!(!labels.is_empty(), "empty selector: {}", job["spec"]);
    let requirements: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap()))
        .collect();
    let selector = requirements.join(",");

    poll_until("the pod that logs the failure", DEFAULT_TIMEOUT, || {
        let pods = world.kube.list(POD, &world.namespace, &selector);
        pods.into_iter().next().ok_or("no pod matches the selector")
    })
}

fn mentions_northbound(text: &str) -> bool {
    text.contains("127.0.0.1") || text.to_lowercase().contains("northbound")
}

/// Checks how a failed evacuate Job shows up in the Job, the status, the events and the logs.
fn assert_failure_reported(world: &World, node: &str, job: &Value) {
    assert_eq!(
        job["spec"]["managedBy"],
        "ovn.openstack.c5c3.io/ovn-chassis"
    );
    assert!(
        job["spec"]["ttlSecondsAfterFinished"].is_null(),
        "a failed Job must stay until the user deletes it"
    );
    let failed = kube_api::condition(job, "Failed").unwrap();
    assert_eq!(failed["reason"], "DeadlineExceeded", "{failed}");
    assert!(
        mentions_northbound(failed["message"].as_str().unwrap()),
        "{failed}"
    );

    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceJobFailed");
    let message = condition["message"].as_str().unwrap();
    assert!(
        message.contains(&world.job_name("evacuate", node)),
        "{message}"
    );
    assert!(message.contains(node), "{message}");
    world.wait_condition("Ready", "False", "");
    poll_until_true("the warning event", DEFAULT_TIMEOUT, || {
        !world.events("ChassisMaintenanceJobFailed").is_empty()
    });

    let record = world.node_status(node).unwrap();
    assert_eq!(record["gateway"], true, "{record}");
    assert!(record["gatewayEvacuated"].is_null(), "{record}");
    assert_eq!(record["reason"], "JobFailed", "{record}");

    let pod = wait_for_log_pod(world, job);
    assert!(mentions_northbound(&pod["spec"].to_string()), "{pod}");
    let owner = &pod["metadata"]["ownerReferences"][0];
    assert_eq!(owner["kind"], "Job");
    assert_eq!(owner["uid"], job["metadata"]["uid"]);
}

fn drain_during_northbound_outage(outage: ProxyMode) {
    let node = "nb-outage-a";
    let world = start_gateways("nb-outage", &[node], "3", &[]);
    let id = world.recorded_system_id(node);
    world.seed_gateway_ports("lr0", 3, &[(&id, 1)]);
    let connections = world.connections("OVN_Northbound");

    world.central.northbound.set_proxy_mode(outage);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    let failed_job = world.wait_job("evacuate", node, "Failed");
    assert_failure_reported(&world, node, &failed_job);

    // Cut the connections first, so that a transaction buffered in a stalled one is discarded.
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    world.central.northbound.set_proxy_mode(ProxyMode::Open);
    world.wait_connected("OVN_Northbound", connections);

    // The drain is not retried until the user deletes the Job.
    world.wait_reconciled();
    let job = world.job("evacuate", node).unwrap();
    assert_eq!(
        job["metadata"]["resourceVersion"],
        failed_job["metadata"]["resourceVersion"]
    );
    assert!(world.central.gateway_rows().contains(&id));

    delete_job(&world, "evacuate", node);
    let job = world.wait_job("evacuate", node, "Complete");
    assert_eq!(job["spec"]["ttlSecondsAfterFinished"], 24 * 3600);
    world.wait_evacuated(node);
    assert!(world.central.gateway_rows().is_empty());
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
    history::assert_invariants(&world);
}

#[test]
fn unreachable_northbound_fails_job() {
    drain_during_northbound_outage(ProxyMode::Cut);
}

#[test]
fn stalled_northbound_fails_job() {
    drain_during_northbound_outage(ProxyMode::Stalled);
}

#[test]
fn next_leader_finishes_overdue_job() {
    let node = "overdue-a";
    let fail_point = ("OVN_CHASSIS_FAIL_POINT", "before-evacuation");
    let mut world = start_gateways("overdue", &[node], "3", &[fail_point]);
    let id = world.recorded_system_id(node);
    world.seed_gateway_ports("lr0", 3, &[(&id, 1)]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    poll_until_true("the leader to crash", DEFAULT_TIMEOUT, || {
        !world.controllers[0].is_running()
    });

    let start_time = world.job("evacuate", node).unwrap()["status"]["startTime"].take();
    let started: Timestamp = start_time.as_str().unwrap().parse().unwrap();
    poll_until_true("the Job's deadline to pass", DEFAULT_TIMEOUT, || {
        Timestamp::now().duration_since(started).as_secs() > 4
    });

    world.start_controller(&["--job-deadline-seconds", "3"], &[]);
    let job = world.wait_job("evacuate", node, "Complete");
    assert_eq!(
        job["status"]["startTime"], start_time,
        "the Job must not be recreated"
    );
    world.wait_evacuated(node);
    assert!(world.central.gateway_rows().is_empty());
    history::assert_invariants(&world);
}

#[test]
fn unreachable_southbound_fails_job() {
    let node = "sb-outage-a";
    let world = start_gateways("sb-outage", &[node], "3", &[]);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
    let connections = world.connections("OVN_Southbound");

    world.central.southbound.set_proxy_mode(ProxyMode::Cut);
    world.label(node, &[(CHASSIS_LABEL, None)]);
    world.wait_job("chassis-del", node, "Failed");
    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceJobFailed");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains("chassis-del"), "{message}");
    assert_eq!(world.recorded_system_id(node), id);

    world.central.southbound.set_proxy_mode(ProxyMode::Open);
    world.wait_connected("OVN_Southbound", connections);
    delete_job(&world, "chassis-del", node);
    world.wait_removed(node);
    assert!(world.central.chassis_names().is_empty());
    history::assert_invariants(&world);
}

#[test]
fn job_deleted_mid_reconcile_is_retried() {
    let node = "retry-a";
    let world = start_gateways("retry", &[node], "1", &[]);
    let id = world.recorded_system_id(node);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);
    world.central.northbound.set_proxy_mode(ProxyMode::Cut);
    world.label(node, &[(GATEWAY_LABEL, None)]);

    let world = &world;
    std::thread::scope(|scope| {
        // Dropping the sender stops the thread, even if the test panics.
        let (_stop_on_drop, stopped) = channel::<()>();
        // Every update of the Node triggers a reconcile, which fetches the node's Jobs.
        scope.spawn(move || {
            for revision in 0_u64.. {
                world.label(node, &[("revision", Some(&revision.to_string()))]);
                if stopped.try_recv() == Err(TryRecvError::Disconnected) {
                    return;
                }
            }
        });

        for _ in 0..5 {
            let failed = world.wait_job("evacuate", node, "Failed");
            delete_job(world, "evacuate", node);
            poll_until_true("a new Job", DEFAULT_TIMEOUT, || {
                world
                    .job("evacuate", node)
                    .is_some_and(|job| job["metadata"]["uid"] != failed["metadata"]["uid"])
            });
        }
    });
    history::assert_invariants(world);
}

fn drain(world: &World, node: &str) {
    world.label_confirmed(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);
}

#[track_caller]
fn assert_not_evacuated(world: &World, node: &str) {
    let record = world.node_status(node).unwrap();
    assert!(record["gatewayEvacuated"].is_null(), "{record}");
}

#[test]
fn failed_job_blocks_no_other_drain() {
    let nodes = ["isolated-a", "isolated-b"];
    let [stuck, healthy] = nodes;
    let mut world = start_gateways("isolated", &nodes, "4", &[]);
    world.let_last_gateway_leave();
    for node in nodes {
        let id = world.recorded_system_id(node);
        world.seed_gateway_ports(&format!("lr-{node}"), 2, &[(&id, 2)]);
    }

    world.node_mut(stuck).agent.as_ref().unwrap().pause();
    world.label_confirmed(stuck, &[(GATEWAY_LABEL, None)]);
    drain(&world, healthy);

    let job = world.wait_job("apply", stuck, "Failed");
    let message = kube_api::condition(&job, "Failed").unwrap()["message"].to_string();
    assert!(message.contains(stuck), "{message}");
    assert!(message.contains("agent"), "{message}");

    world.label(healthy, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(healthy);
    drain(&world, healthy);
    assert_not_evacuated(&world, stuck);

    // The drain resumes once the agent is back and the failed Job is deleted.
    world.node_mut(stuck).agent.as_ref().unwrap().resume();
    delete_job(&world, "apply", stuck);
    world.wait_evacuated(stuck);
    history::assert_invariants(&world);
}

#[test]
fn down_node_blocks_no_other_drain() {
    let nodes = ["node-down-a", "node-down-b"];
    let [down, healthy] = nodes;
    // The deadline is longer than the test's timeouts, so the first drain stays pending throughout.
    let mut world = start_gateways("node-down", &nodes, "300", &[]);
    world.stop_agent(down);
    world.node_mut(down).database.kill();
    world.label(down, &[(GATEWAY_LABEL, None)]);
    poll_until_true("the first drain to start", DEFAULT_TIMEOUT, || {
        world.job("apply", down).is_some()
    });

    let id = world.recorded_system_id(healthy);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);
    drain(&world, healthy);
    assert_not_evacuated(&world, down);
}
