//! Two pods on one node: the agent without the node lock writes nothing.

use serde_json::json;
use test_support::kube_api::POD;
use test_support::logs::wait_for_count;
use test_support::sidecar::pod_manifest;

use crate::fixture::{Fixture, NODE};

#[test]
fn only_lock_holder_writes() {
    let mut fixture = Fixture::applied("agent-two");
    let mut first = fixture.world.node_mut(NODE).agent.take().unwrap();
    let before = fixture.external_ids();

    // While the first agent is paused, neither writes, because its pod is still alive.
    first.pause();
    fixture.patch_spec(json!({"gatewayFlag": true}));
    let world = &fixture.world;
    let mut pod = pod_manifest(NODE);
    pod["metadata"]["name"] = json!("second");
    let pod = world.kube.create(POD, &world.namespace, pod);
    let mut command = world.agent_command(&pod);
    command.log.set_file_name("second-agent.log");
    let second = command.start();
    wait_for_count("waiting for the node lock", 1, || second.log());
    assert_eq!(fixture.external_ids(), before);

    first.kill();
    fixture.wait_applied();
    let log = second.log();
    assert!(log.contains("written: ovn-cms-options"), "{log}");
}
