use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_controller::fixtures::evidence;
use ovn_chassis_controller::health::{DaemonState, assess};
use rstest::rstest;

use super::*;

fn templates(hash: &str) -> Templates {
    let template = json!({
        "metadata": {"annotations": {TEMPLATE_HASH_ANNOTATION: hash}},
        "spec": {"containers": [{"name": "main", "image": hash}]},
    });
    [("ovs".to_owned(), serde_json::from_value(template).unwrap())].into()
}

/// A pod that was created at time 0. `state` is `Ready`, `Running`, or the reason why it waits.
fn pod(hash: &str, state: &str) -> Arc<Pod> {
    let container = match state {
        "Ready" | "Running" => json!({"running": {}}),
        reason => json!({"waiting": {"reason": reason}}),
    };
    let ready = if state == "Ready" { "True" } else { "False" };
    let pod = json!({
        "metadata": {
            "uid": hash,
            "creationTimestamp": "1970-01-01T00:00:00Z",
            "labels": {COMPONENT_LABEL: "ovs"},
            "annotations": {TEMPLATE_HASH_ANNOTATION: hash},
        },
        "spec": {"nodeName": "a", "containers": [{"name": "main", "image": hash}]},
        "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "containerStatuses": [{"name": "main", "state": container}],
        },
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

/// The rollout from `old` to `new`, with one node.
struct Case {
    chassis_node: OVNChassisNode,
    rolling: RollingNode,
    pods: Vec<Arc<Pod>>,
}

impl Case {
    fn new(states: &[&str]) -> Self {
        let pods: Vec<_> = states.iter().map(|state| pod("new", state)).collect();
        let rolling = RollingNode {
            name: "a".into(),
            pods: pods.iter().map(|pod| PodView::from_pod(pod)).collect(),
            ovs: DaemonState::Ready,
            controller: DaemonState::Ready,
            ..RollingNode::default()
        };
        Self {
            chassis_node: OVNChassisNode::default(),
            rolling,
            pods,
        }
    }

    fn advance(&self, seconds: i64) -> PodRollout {
        let mut status = PodRollout::default();
        set_stable(&mut status, &templates("old"));
        self.advance_from(status, seconds)
    }

    fn advance_from(&self, status: PodRollout, seconds: i64) -> PodRollout {
        let node = Recipient {
            chassis_node: &self.chassis_node,
            health: &assess(evidence(&self.chassis_node, seconds)),
            rolling: &self.rolling,
            awaits_pods: false,
        };
        let rollout = Rollout {
            desired: &templates("new"),
            live: &templates("new"),
            nodes: &[node],
            pods: &self.pods,
            request: Override::None,
            now: Timestamp::new(seconds, 0).unwrap(),
        };
        rollout.advance(status)
    }
}

#[rstest]
#[case::first_pull(&["ErrImagePull"], 19, false)]
#[case::unpullable(&["ImagePullBackOff"], 20, true)]
#[case::crashing(&["CrashLoopBackOff"], 0, true)]
#[case::slow(&["ContainerCreating"], 599, false)]
#[case::never_runs(&["ContainerCreating"], 600, true)]
#[case::waits_for_grant(&["Running"], 9000, false)]
#[case::silent_kubelets(&["ImagePullBackOff", "ContainerCreating", "ContainerCreating"], 20, true)]
#[case::one_of_many(&["ImagePullBackOff", "Running", "Running"], 20, false)]
fn fails_if_pods_cannot_start(#[case] states: &[&str], #[case] now: i64, #[case] fails: bool) {
    let status = Case::new(states).advance(now);
    let change = status.failure.as_ref().map(|failure| &*failure.change);
    assert_eq!(change, fails.then_some("image new"));
    assert_eq!(stable(&status), templates("old"));
}

#[rstest]
#[case::works("Ready", templates("new"))]
#[case::has_never_worked("Running", Templates::new())]
fn first_template_needs_a_ready_pod(#[case] state: &str, #[case] expected: Templates) {
    let status = Case::new(&[state]).advance_from(PodRollout::default(), 0);
    assert_eq!(stable(&status), expected);
}

#[test]
fn healthy_node_proves_template() {
    assert_eq!(stable(&Case::new(&["Ready"]).advance(0)), templates("new"));
}

#[rstest]
#[case::broke(90, true, true)]
#[case::may_recover(89, true, false)]
#[case::was_broken(90, false, false)]
fn fails_if_node_does_not_recover(
    #[case] age: i64,
    #[case] has_new_failure: bool,
    #[case] fails: bool,
) {
    let mut case = Case::new(&["Ready"]);
    case.rolling.ovs = DaemonState::Unhealthy;
    case.rolling.granted = vec!["new".into()];
    case.rolling.slot_age = Some(SignedDuration::from_secs(age));
    case.rolling.has_new_failure = has_new_failure;

    let status = case.advance(1000);
    assert_eq!(status.failure.is_some(), fails);
    assert_eq!(stable(&status), templates("old"));
}

#[rstest]
#[case::may_recover(89, false)]
#[case::broke(90, true)]
fn userspace_datapath_fails_without_grant(#[case] age: i64, #[case] fails: bool) {
    let mut case = Case::new(&["Ready"]);
    case.chassis_node.spec.datapath_type = DatapathType::Netdev;
    case.rolling.ovs = DaemonState::Unhealthy;
    assert_eq!(case.advance(age).failure.is_some(), fails);
}

#[rstest]
#[case::runs_elsewhere("Running", false)]
#[case::starts_elsewhere("ContainerCreating", false)]
#[case::runs_nowhere("CrashLoopBackOff", true)]
fn broken_node_does_not_fail_template(#[case] state: &str, #[case] fails: bool) {
    let mut case = Case::new(&["CrashLoopBackOff"]);
    case.rolling.is_down = true;
    let mut other = Pod::clone(&pod("new", state));
    other.spec.as_mut().unwrap().node_name = Some("b".into());
    case.pods.push(other.into());
    assert_eq!(case.advance(0).failure.is_some(), fails);
}

#[rstest]
#[case::older("Running", "25.03.0", true)]
#[case::older_but_proven_by_a_new_node("Ready", "25.03.0", true)]
#[case::same("Running", "26.03.1", false)]
#[case::newer("Running", "26.09.0", false)]
fn fails_if_ovn_is_older(#[case] state: &str, #[case] version: &str, #[case] fails: bool) {
    let mut case = Case::new(&[state]);
    case.chassis_node.status =
        serde_json::from_value(json!({"versions": {"ovn": "26.03.1"}})).unwrap();
    let terminated = json!({"exitCode": 0, "message": format!("ovn-controller {version}\n")});
    let reporter = json!([{"name": "ovn-version", "state": {"terminated": terminated}}]);
    let pod_status = Arc::make_mut(&mut case.pods[0]).status.as_mut().unwrap();
    pod_status.init_container_statuses = serde_json::from_value(reporter).unwrap();

    let status = case.advance(0);
    assert_eq!(status.failure.is_some(), fails);
    assert_eq!(stable(&status), templates("old"));
}

#[test]
fn running_image_is_not_new() {
    let current = templates("new");
    let known = [&current, &current];
    assert!(has_new_image(&templates("old"), known, &[]));
    assert!(!has_new_image(
        &templates("old"),
        known,
        &[pod("old", "Ready")]
    ));
}
