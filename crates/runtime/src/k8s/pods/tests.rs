use super::*;
use serde_json::{Value, json};

fn pod(name: &str, status: Value) -> Pod {
    let metadata = json!({"name": name, "labels": {COMPONENT_LABEL: COMPONENT_OVS}});
    let spec = json!({"nodeName": "node-c", "containers": []});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
}

fn agent(name: &str, ready: &str, second: i64) -> Pod {
    let since = Timestamp::from_second(second).unwrap();
    let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": since});
    pod(name, json!({"conditions": [condition]}))
}

fn messages(pods: &[Pod]) -> Vec<String> {
    let views: Vec<_> = pods.iter().map(PodView::from_pod).collect();
    Vec::from_iter(unreachable_agent(
        &OVNChassisNode::default(),
        &views,
        Timestamp::from_second(100).unwrap(),
    ))
}

#[test]
fn common_image_ignores_sidecars() {
    let mut pod = agent("a", "True", 0);
    pod.annotations_mut()
        .insert(DEFAULT_CONTAINER_ANNOTATION.into(), "ovs-vswitchd".into());
    let containers = json!([
        {"name": "istio-proxy", "image": "proxy:1"},
        {"name": "ovs-vswitchd", "image": "ovn:1"},
    ]);
    pod.spec.as_mut().unwrap().containers = serde_json::from_value(containers).unwrap();
    trim(&mut pod);
    assert_eq!(common_image([&pod].into_iter()).as_deref(), Some("ovn:1"));
}

#[test]
fn agent_unreachable_after_grace() {
    let lines = messages(&[agent("a", "False", 10), agent("b", "False", 60)]);
    assert_eq!(
        lines,
        ["pod b has not been ready since 1970-01-01T00:01:00Z"]
    );
    let mut probed = agent("a", "False", 30);

    let container = json!({
        "name": "d",
        "image": "",
        "imageID": "",
        "ready": false,
        "restartCount": 0,
        "state": {"running": {}},
    });
    probed.status.as_mut().unwrap().container_statuses =
        Some(vec![serde_json::from_value(container).unwrap()]);
    assert!(
        messages(&[probed]).is_empty(),
        "kubelet was restarted a minute ago"
    );
    let mut controller = agent("c", "False", 10);
    controller
        .labels_mut()
        .insert(COMPONENT_LABEL.into(), "ovn-controller".into());
    for (pods, why) in [
        (
            vec![agent("a", "False", 10), agent("b", "False", 80)],
            "b is still within its grace period",
        ),
        (
            vec![agent("a", "False", 10), agent("b", "True", 10)],
            "b is ready",
        ),
        (
            vec![agent("b", "True", 10), agent("a", "False", 10)],
            "b is ready, and comes first",
        ),
        (vec![controller], "the pod runs no agent"),
    ] {
        assert!(messages(&pods).is_empty(), "{why}");
    }
}

fn container(state: &Value, last: &Value) -> Value {
    json!([{
        "name": "ovs-vswitchd",
        "image": "example/none:1",
        "imageID": "",
        "ready": false,
        "restartCount": 2,
        "state": state,
        "lastState": last,
    }])
}

fn start_failures(pods: &[Pod]) -> Vec<String> {
    pods.iter().filter_map(start_failure).collect()
}

fn waiting(reason: &str) -> Value {
    json!({"waiting": {"reason": reason}})
}

fn with_state(state: &Value) -> Value {
    json!({"containerStatuses": container(state, &Value::Null)})
}

fn terminated(finished_at: &str, exit_code: i32) -> Value {
    json!({"terminated": {
        "exitCode": exit_code,
        "startedAt": "2026-01-01T00:00:00Z",
        "finishedAt": finished_at,
    }})
}

fn container_failures(containers: Value) -> Vec<String> {
    start_failures(&[pod("a", json!({"containerStatuses": containers}))])
}

#[test]
fn describes_start_failures() {
    let last = json!({
        "terminated": {"exitCode": 1, "message": "the image cannot run ovs-vswitchd\n"},
    });
    let mut pulls = with_state(&waiting("PodInitializing"));
    pulls["initContainerStatuses"] = container(&waiting("ImagePullBackOff"), &Value::Null);
    let unschedulable =
        json!({"type": "PodScheduled", "status": "False", "message": "Too many pods."});
    let pods = [
        pod(
            "b",
            json!({"containerStatuses": container(&waiting("CrashLoopBackOff"), &last)}),
        ),
        pod("a", pulls),
        pod("a2", with_state(&waiting("ErrImagePull"))),
        pod("starts", with_state(&waiting("ContainerCreating"))),
        pod("runs", with_state(&json!({"running": {}}))),
        pod("new", json!({})),
        pod("waits", json!({"conditions": [unschedulable]})),
        pod(
            "config",
            with_state(
                &json!({"waiting": {"reason": "CreateContainerConfigError", "message": "x"}}),
            ),
        ),
        pod(
            "rejected",
            json!({"phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected"}),
        ),
        pod(
            "rebooted",
            json!({"phase": "Failed", "reason": "NodeShutdown", "message": "Pod was rejected"}),
        ),
    ];
    assert_eq!(
        start_failures(&pods),
        [
            "container ovs-vswitchd is in CrashLoopBackOff, last terminated with exit code 1: \
             the image cannot run ovs-vswitchd",
            "the image example/none:1 cannot be pulled: ImagePullBackOff",
            "the image example/none:1 cannot be pulled: ErrImagePull",
            "Unschedulable: Too many pods.",
            "container ovs-vswitchd is in CreateContainerConfigError: x",
            "OutOfcpu: Pod was rejected",
        ]
    );
}

#[test]
fn detects_crash_loop_while_running() {
    let running = json!({"running": {"startedAt": "2026-01-02T00:00:00Z"}});
    let crashed = terminated("2026-01-01T00:00:03Z", 1);
    let in_backoff = container_failures(container(&waiting("CrashLoopBackOff"), &crashed));
    assert_eq!(in_backoff.len(), 1);
    assert_eq!(
        container_failures(container(&running, &crashed)),
        in_backoff
    );
    assert_eq!(
        container_failures(container(&crashed, &Value::Null)),
        in_backoff
    );
    let mut once = container(&running, &crashed);
    once[0]["restartCount"] = json!(1);
    // A kill after a day of uptime, or a clean exit, is an ordinary restart.
    let killed = container(&running, &terminated("2026-01-02T00:00:00Z", 137));
    for healthy in [
        once,
        killed,
        container(&running, &terminated("2026-01-01T00:00:03Z", 0)),
    ] {
        assert!(container_failures(healthy.clone()).is_empty(), "{healthy}");
    }
}
